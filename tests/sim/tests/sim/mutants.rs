//! Tests of the checkers: each breaks one invariant on purpose and expects its checker to notice.
//!
//! A voter that forgets its votes is not here. It does harm only if two members propose at once, which they hardly ever do
//! in a whole cluster. `gossip/tests/gossip/decisions` finds it. A hint that is hidden from the owners is tested beside
//! `antientropy/src/stability.rs`.

use rondo_sim::invariants::{moves, ownership, planned, read_your_writes, reaping, successors};
use rondo_sim::run::run_kind;
use rondo_sim::{Kind, Mutant};

use crate::search::find;

/// Runs the mutant in clusters whose members stay the same, until a run violates the invariant.
#[track_caller]
fn is_found(mutant: Mutant, invariant: &str) {
    is_found_in(Kind::Fixed, mutant, invariant);
}

/// Runs the mutant in clusters whose members change, until a run violates the invariant.
#[track_caller]
fn is_found_while_moving(mutant: Mutant, invariant: &str) {
    is_found_in(Kind::Moving, mutant, invariant);
}

/// Runs the mutant in clusters whose members change all the time, until a run violates the invariant.
#[track_caller]
fn is_found_in_a_rush(mutant: Mutant, invariant: &str) {
    is_found_in(Kind::Rushed, mutant, invariant);
}

#[track_caller]
fn is_found_in(kind: Kind, mutant: Mutant, invariant: &str) {
    is_found_from(0, kind, mutant, invariant);
}

/// Begins with a later seed, for defects that do harm in few runs. If a change of the simulator makes this fail, look for
/// another seed.
#[track_caller]
fn is_found_from(first: u64, kind: Kind, mutant: Mutant, invariant: &str) {
    find(first, mutant, invariant, |seed, mutant| run_kind(kind, seed, mutant, false));
}

#[test]
fn acknowledgements_before_the_disk_has_it_lose_writes() {
    is_found(Mutant::AcknowledgesTooEarly, "no acknowledged write is lost");
}

#[test]
fn a_storage_instance_that_forgot_reuses_dots() {
    is_found(Mutant::ReusesDots, "a dot is never used twice");
}

#[test]
fn tombstones_filtered_before_the_merge_bring_deleted_values_back() {
    is_found(Mutant::FiltersTombstones, "no resurrection");
}

#[test]
fn objects_without_their_history_have_false_siblings() {
    is_found(Mutant::ForgetsWhatWasReplaced, "no false sibling");
}

#[test]
fn one_vote_is_no_quorum() {
    is_found(Mutant::ReadsOne, "R + W > N means read-your-writes");
}

#[test]
fn a_context_that_is_not_looked_at_is_seen() {
    is_found(Mutant::IgnoresContexts, "the context of a read is honoured");
}

#[test]
fn values_of_other_keys_are_phantoms() {
    is_found(Mutant::MixesUpKeys, "no phantom");
}

#[test]
fn a_write_that_is_said_to_be_nowhere_is_a_phantom() {
    is_found(Mutant::DeniesWrites, "no phantom");
}

#[test]
fn an_answer_that_never_comes_is_missed() {
    is_found(Mutant::SwallowsAnswers, "every request is answered by its deadline, once");
}

#[test]
fn an_answer_that_comes_twice_is_seen() {
    is_found(Mutant::AnswersTwice, "every request is answered by its deadline, once");
}

#[test]
fn replicas_that_are_never_repaired_stay_different() {
    is_found(Mutant::NeverHeals, "replicas become equal");
}

#[test]
fn a_page_without_its_last_key_makes_a_listing_incomplete() {
    is_found(Mutant::ListsTooLittle, "a listing is complete");
}

#[test]
fn hints_that_are_never_delivered_are_left_over() {
    is_found(Mutant::KeepsHints, "hints are drained");
}

#[test]
fn a_voter_that_is_counted_twice_decides_two_successors() {
    is_found_while_moving(Mutant::CountsVotesTwice, successors::NAME);
}

#[test]
fn a_write_that_only_the_old_owners_have_is_missed_after_the_move() {
    is_found_in_a_rush(Mutant::OldOwnersSuffice, read_your_writes::NAME);
}

#[test]
fn a_receiver_that_has_not_copied_everything_lacks_writes() {
    is_found_while_moving(Mutant::CompletesTooEarly, read_your_writes::NAME);
}

#[test]
fn an_owner_that_has_given_up_a_partition_does_not_know_new_writes() {
    is_found_in_a_rush(Mutant::ServesOldReaders, read_your_writes::NAME);
}

#[test]
fn a_write_that_has_passed_the_fence_before_it_is_counted_is_missed() {
    is_found_in_a_rush(Mutant::ComparesFenceFirst, read_your_writes::NAME);
}

#[test]
fn an_epoch_that_the_request_was_not_planned_with_passes_the_fence() {
    is_found_in_a_rush(Mutant::StampsWhenSending, read_your_writes::NAME);
}

#[test]
fn one_member_that_is_away_stops_a_move_that_waits_for_all() {
    is_found_while_moving(Mutant::WaitsForEverybody, moves::NAME);
}

#[test]
fn a_planned_change_fails_requests_if_replicas_do_not_name_the_present_owners() {
    is_found_while_moving(Mutant::RefusesMoved, planned::NAME);
}

#[test]
fn anti_entropy_of_all_partitions_gives_nodes_what_they_do_not_own() {
    is_found_while_moving(Mutant::CopiesEverything, ownership::NAME);
}

#[test]
fn a_source_that_never_removes_its_rows_holds_what_it_does_not_own() {
    is_found_while_moving(Mutant::NeverRemoves, ownership::NAME);
}

#[test]
fn an_owner_that_takes_what_was_replaced_brings_it_back() {
    is_found_from(936, Kind::Reaping, Mutant::TakesWhatWasReplaced, "no resurrection");
}

#[test]
fn owners_that_do_not_compare_their_data_lose_writes() {
    is_found_from(1_818, Kind::Reaping, Mutant::SkipsRounds, "no acknowledged write is lost");
}

#[test]
fn owners_that_never_agree_keep_dead_rows() {
    is_found_while_moving(Mutant::NeverSettles, reaping::NAME);
}

#[test]
fn a_refilled_owner_that_was_told_nothing_brings_old_values_back() {
    is_found_from(182, Kind::Reaping, Mutant::TellsNothing, "no resurrection");
}

#[test]
fn a_new_owner_with_an_old_context_throws_away_what_it_is_sent() {
    is_found_from(626, Kind::Moving, Mutant::KeepsOldContexts, "no acknowledged write is lost");
}

#[test]
fn a_resize_whose_owners_copy_nothing_loses_writes() {
    is_found_from(178, Kind::Resizing, Mutant::CompletesTooEarly, "no acknowledged write is lost");
}

#[test]
fn former_owners_that_never_shed_keep_what_is_not_theirs() {
    is_found_in(Kind::Resizing, Mutant::NeverSheds, ownership::NAME);
}
