//! Each test gives the nodes a defect, and expects the checker of an invariant to notice. The name of a mutant leads to its
//! place in the code.
//!
//! A scripted mutant takes one run, and CI checks it. A mutant that shows only with some seeds is left to `make mutants`,
//! because any change of the nodes can make its search much longer.
//!
//! A voter that forgets its votes is not here. It does harm only if two members propose at once, which they hardly ever do
//! in a whole cluster. `gossip/tests/gossip/decisions` finds it. A hint that is hidden from the replicas is tested beside
//! `antientropy/src/stability.rs`. The mutants of the rules of a row need no seed: `storage/versions/tests/versions/orders.rs` finds them.
//! Those of transactions that need a rare order are in `coordinator/tests/coordinator/transactions.rs`.
//! A replica that follows two leaders loses a write in fewer than one run of a hundred, so `storage/tests/storage/store_registers.rs` tests L7.

#![allow(clippy::print_stdout, reason = "shows which seed found a mutant")]

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use rondo_sim::clients::{contract, followers, ledger, locality, modes, queries, registers, transactions};
use rondo_sim::invariants::*;
use rondo_sim::kinds::Kind;
use rondo_sim::operator::{catalogue, long_cuts, recovery, upgrades};
use rondo_sim::{Setup, advised, conditions, deaths, pairs, rankings, run, sickness, slowness};

use crate::{scenes, seeds};

/// The name of a scene, and the function that draws it.
type Scene = (&'static str, Kind);

/// Most runs until a checker must have noticed. Any change of the node's timing changes what a seed does, so a
/// mutant's first seed is only a short cut. One that shows in every hundredth run is missed once in 20,000 searches.
const TRIES: u64 = 1_000;

/// Whether the real code passes. Mutants with the same scene and seed share that run.
fn passes(scene: &'static str, setup: Setup) -> bool {
    type Verdict = Arc<OnceLock<bool>>;
    static VERDICTS: Mutex<BTreeMap<(&str, u64), Verdict>> = Mutex::new(BTreeMap::new());
    let verdict = VERDICTS.lock().entry((scene, setup.seed)).or_default().clone();
    *verdict.get_or_init(|| run(setup).violations.is_empty())
}

/// Many mutants keep the cluster from coming to rest, and the usual wait for that is long.
fn shortened(setup: Setup) -> Setup {
    Setup { rests_within: Duration::from_secs(12), ..setup }
}

fn violates(mutant: &'static str, setup: Setup, invariant: &'static str) -> bool {
    let report = run(Setup { mutant, ends_with: invariant, ..setup });
    report.violations.iter().any(|violation| violation.invariant == invariant)
}

/// Runs the mutant from the seed `first` on, until it violates the invariant. The real code must pass with that seed.
fn find(mutant: &'static str, (scene, kind): Scene, first: u64, invariant: &'static str) {
    for seed in (first..first + TRIES).filter(|&seed| violates(mutant, shortened(kind(seed)), invariant)) {
        if passes(scene, shortened(kind(seed))) {
            return println!("{mutant:?}: seed {seed}, after {} others", seed - first);
        }
        // The cluster may only need more time to come to rest. Then this seed says nothing of the mutant.
        let real = run(Setup { is_readable: true, ..kind(seed) });
        assert!(real.violations.is_empty(), "{}\n{scene} {seed}: {:#?}", real.lines.join("\n"), real.violations);
    }
    panic!("{mutant:?} was not found in {TRIES} runs");
}

/// Checks a mutant that its scene shows with any seed. It tries one seed, or as many as `RONDO_SIM_SEEDS` says.
fn show(mutant: &'static str, (scene, kind): Scene, invariant: &'static str) {
    for setup in seeds::first(kind, 1) {
        let seed = setup.seed;
        assert!(violates(mutant, shortened(setup), invariant), "{scene} {seed} does not show {mutant:?}");
        assert!(
            passes(scene, shortened(kind(seed))),
            "{scene} {seed} also fails without the mutant: {:#?}",
            run(shortened(kind(seed))).violations
        );
    }
}

macro_rules! scripted {
    ($($test:ident: $mutant:literal, $kind:ident, $invariant:path;)*) => {$(
        #[test]
        fn $test() {
            show($mutant, (stringify!($kind), scenes::$kind), $invariant);
        }
    )*};
}

macro_rules! searched {
    ($($test:ident: $mutant:literal, $kind:ident $seed:literal, $invariant:path;)*) => {
        mod manual_search {
            use super::*;
            $(
                #[test]
                #[ignore = "searches many seeds: `make mutants`"]
                fn $test() {
                    find($mutant, (stringify!($kind), scenes::$kind), $seed, $invariant);
                }
            )*
        }
    };
}

scripted! {
    acknowledges_failed_writes: "acknowledges failed writes", failing_commits, acknowledged::NAME;
    reuses_instances: "reuses instances", cut_off, dots::NAME;
    forgets_what_was_replaced: "forgets what was replaced", cut_off, false_siblings::NAME;
    reads_one: "reads one", cut_off, read_your_writes::NAME;
    denies_writes: "denies writes", cut_off, phantoms::NAME;
    swallows_answers: "swallows answers", cut_off, answers::NAME;
    answers_twice: "answers twice", cut_off, answers::NAME;
    judges_only_where_nominated: "judges a key only where it was nominated", rankings, rankings::NAME;
    keeps_hints: "keeps hints", cut_off, hints::NAME;
    never_refills: "never refills", old_disks, convergence::NAME;
    believes_its_disk: "believes its disk", old_disks, read_your_writes::NAME;
    copies_nothing: "copies nothing", join_with_many_reads, read_your_writes::NAME;
    waits_for_everybody: "waits for everybody", join_during_an_absence, moves::NAME;
    copies_everything: "copies everything", join, ownership::NAME;
    never_settles: "never settles", join, reaping::NAME;
    skips_rounds: "skips rounds", missed_writes, acknowledged::NAME;
    never_sheds: "never sheds", shrinking, ownership::NAME;
    awaits_lost_members: "awaits lost members", double_loss, moves::NAME;
    gives_up_majorities: "gives up majorities", removal_of_an_only_replica, read_your_writes::NAME;
    keeps_no_changes_of_copies: "keeps no changes of copies", followed_moves, followers::NAME;
    moves_rows_without_their_origins: "moves rows without their origins", followed_moves, followers::NO_REPLAY;
    takes_writes_of_other_modes: "takes writes of other modes", frequent_new_modes, modes::NAME;
    ignores_the_fence_of_a_bucket: "ignores the fence of a bucket", new_modes, modes::NAME;
    keeps_reset_buckets: "keeps the entries of reset buckets", resets, catalogue::HAS_ROOM;
    takes_over_no_registry: "takes over no registry", upgraded_registers, catalogue::NAME;
    takes_over_the_latest_mode: "takes over the latest mode", split_registries, catalogue::NAME;
    takes_over_no_revocation: "takes over no revocation", split_registries, catalogue::NAME;
    keeps_deleted_registers: "keeps deleted registers", deleted_registers, reaping::NAME;
    begins_each_round_at_zero: "begins each round at zero", restored_registers, registers::UNIQUE_ETAGS;
    keeps_no_order_in_a_batch: "keeps no order in a batch", batches, contract::NAME;
    waits_for_stalled_nodes: "waits for stalled nodes", stutter, sickness::PROMPT;
    leads_with_a_sick_disk: "leads with a sick disk", hung_disk, sickness::PROMPT;
    passes_over_needed_nodes: "passes over needed nodes", dead_and_slow, pairs::SERVED;
    ignores_other_evaluators: "ignores other evaluators", races_beside_a_full_disk, conditions::ONE_WINNER;
    evaluates_while_it_stops: "evaluates while it stops", races_through_restarts, conditions::ONE_WINNER;
    spares_the_reserve: "spares the reserve", full, sickness::READABLE;
    fails_slow_leaders: "takes slow for silent", all_disks_slow, slowness::SERVED;
    drops_without_asking_on_lists: "drops without asking", contended_lists, transactions::SERIALIZABLE;
    releases_the_primary_early_on_lists: "releases the primary early", contended_lists, transactions::SERIALIZABLE;
    prepares_in_spite_of_a_receipt_on_lists: "prepares in spite of a receipt", contended_lists, transactions::SERIALIZABLE;
    refuses_a_retry_at_one_key: "refuses a retry at one key", busy_stock, transactions::ANSWERED;
    waits_anew_for_each_intent: "waits anew for each intent", deaths, deaths::FREED;
    sweeps_no_intents: "sweeps no intents", deaths, transactions::NO_INTENT;
}

searched! {
    notes_no_gaps: "notes no gaps", followed_old_disks 1, followers::NAME;
    answers_at_the_commit: "answers at the commit", contended_lists 0, transactions::LISTED;
    queues_writes_behind_a_slow_sync: "queues writes behind a slow sync", dead_and_slow 0, pairs::SERVED;
    ignores_what_peers_say: "ignores what peers say of their disks", slow_and_hung 0, pairs::SERVED;
    keeps_an_outdated_order: "keeps an outdated order of leaders", slow_and_hung 147, pairs::SERVED;
    takes_over_again_and_again: "takes over again and again", slow_and_hung 79, pairs::SERVED;
    filters_tombstones: "filters tombstones", cut_off 9, resurrection::NAME;
    ignores_contexts: "ignores contexts", slow_replicas 2, contexts::NAME;
    mixes_up_keys: "mixes up keys", cut_off 2, phantoms::NAME;
    lists_too_little: "lists too little", cut_off 0, listings::NAME;
    counts_votes_twice: "counts votes twice", split_voters 12, successors::NAME;
    names_no_new_replicas: "names no new owners", busy_leave 6, planned::NAME;
    never_removes: "never removes", join 1, ownership::NAME;
    keeps_old_contexts: "keeps old contexts", slow_join 1, acknowledged::NAME;
    old_replicas_suffice: "old owners suffice", hurried_moves_of_one_replica 7, read_your_writes::NAME;
    serves_old_readers: "serves old readers", hurried_moves_of_one_replica 1, read_your_writes::NAME;
    compares_the_fence_first: "compares the fence first", hurried_moves 25, read_your_writes::NAME;
    stamps_the_newest_epoch: "stamps the newest epoch", hurried_moves 3, read_your_writes::NAME;
    tells_nothing: "tells nothing", old_disks_after_reaping 7, resurrection::NAME;
    copies_nothing_in_a_resize: "copies nothing", widening 0, read_your_writes::NAME;
    forgets_a_wider_table: "forgets the replicas of a wider table", narrower_table 0, moves::NAME;
    promises_at_once: "promises at once", competing_leaders 4, registers::NAME;
    judges_alone: "judges alone", competing_leaders 1, registers::NAME;
    stretches_leases: "stretches leases", leaders_cut_off 2, registers::NAME;
    accepts_from_any_leader: "accepts from any leader", competing_leaders 19, registers::NAME;
    pledges_too_early: "pledges too early", upgrade 28, upgrades::KNOWN_BY_ALL;
    copies_one_replica_for_a_wider_set: "copies one replica for a wider set", wider_table 15, registers::NAME;
    forgets_deletes_when_n_grows: "forgets deletes when n grows", old_disks_after_a_resize 14, resurrection::NAME;
    writes_below_reaped_registers: "writes below reaped registers", reaped_registers 386, registers::NAME;
    reads_no_copies: "reads no copies", followed_refills 0, followers::NAME;
    depends_on_all_members: "depends on all members", followed_cuts 8, followers::GETS_THROUGH;
    follows_only_its_clock: "follows only its clock", followed_jumps 6, followers::NAME;
    deposes_new_leaders: "deposes new leaders", far_concurrent_versions 14, moves::NAME;
    reaps_kept_deletes: "reaps kept deletes", followed_moves 9, followers::NAME;
    gossips_the_catalogue: "gossips the catalogue", competing_operators 17, catalogue::NAME;
    looks_only_before_the_fence: "looks only before the fence", new_modes 0, modes::NAME;
    keeps_the_generation: "keeps the generation", new_modes 10, modes::NAME;
    drops_late_writes: "drops late writes", new_modes 3, modes::NAME;
    keeps_abandoned_fences: "keeps abandoned fences", interrupted_new_modes 3, modes::NAME;
    keeps_its_own_ended_hints: "keeps its own hints of ended generations", new_modes_and_a_loss 0, hints::NAME;
    follows_the_earlier_clock: "follows the earlier clock", starting_clocks 138, contract::NAME;
    amends_no_catalogue: "amends no catalogue", forked_catalogue 4, catalogue::NAME;
    counts_in_the_site_of_the_judge: "counts in the site of the judge", far_zones 72, contract::NAME;
    renews_at_the_common_judge: "renews at the common judge", far_zones 0, locality::NAME;
    marks_no_local_overwrite: "marks no local overwrite", far_zones 11, overwrites::NAME;
    trusts_half_a_copy: "trusts half a copy", replaced_in_a_cut 0, long_cuts::FINDS;
    counts_generations: "counts generations", forks 3, ledger::NAME;
    gives_up_forgotten_members: "gives up forgotten members", forks 2, ledger::NAME;
    awaits_first_records: "awaits first records", death_at_the_admission 0, advised::WAY_OUT;
    awaits_earlier_refills: "awaits earlier refills", two_damages 1, recovery::INDEPENDENT;
    waits_for_lost_votes: "waits for lost votes", old_disks_before_a_join 1, moves::NAME;
    forgets_leavers_at_once: "forgets leavers at once", writes_during_a_leave 28, planned::NAME;
    releases_leavers_with_hints: "releases leavers with hints", restarted_leavers 24, hints::NAME;
    edits_without_reading: "edits without reading", edits 4, contract::NAME;
    repeats_increments: "repeats increments", upgraded_counters 9, contract::NAME;
    takes_a_retry_for_instant: "takes a retry for instant", forgetful_counter 282, contract::NAME;
    counts_on_after_a_crash: "reuses instances", edits_and_failing_commits 4, contract::NAME;
    repeats_without_reading: "repeats without reading", racing 0, contract::NAME;
    keeps_no_order_in_a_batch_of_registers: "keeps no order in a batch", register_batches 0, contract::NAME;
    writes_for_the_former_n: "writes for the former N", first_writes 271, read_your_writes::NAME;
    reads_for_the_former_n: "reads for the former N", first_writes_on_slow_links 83, read_your_writes::NAME;
    shows_every_overwrite: "shows every overwrite", hot_key 0, overwrites::NAME;
    overwrites_without_a_majority: "overwrites without a majority", hot_key 0, overwrites::HIDDEN;
    believes_entries: "believes the entries of an index", queried_edits 6, queries::NAME;
    searches_an_unfinished_index: "searches an unfinished index", queried_edits 184, queries::NAME;
    forgets_where_keys_were: "forgets where keys were", large_rankings 1, rankings::NAME;
    builds_no_index: "builds no index", queried_edits 0, queries::NAME;
    awaits_silent_replicas: "awaits silent replicas when outvoted", leaders_behind_a_broken_link 28, registers::SERVED;
    writes_pass_intents_on_lists: "writes pass intents", contended_lists 1, transactions::SERIALIZABLE;
    writes_pass_intents_on_accounts: "writes pass intents", contended_accounts 0, transactions::BALANCED;
    commits_without_its_primary_on_lists: "commits without its primary", delayed_lists 3, transactions::SERIALIZABLE;
    drops_without_asking_on_accounts: "drops without asking", contended_accounts 0, transactions::BALANCED;
    reads_pass_intents_on_lists: "reads pass intents", contended_lists 1, transactions::SERIALIZABLE;
    reads_pass_intents_on_accounts: "reads pass intents", contended_accounts 2, transactions::BALANCED;
    reads_several_keys_once_on_lists: "reads several keys once", contended_lists 1, transactions::SERIALIZABLE;
    reads_several_keys_once_on_accounts: "reads several keys once", contended_accounts 1, transactions::BALANCED;
    releases_the_primary_early_on_accounts: "releases the primary early", contended_accounts 0, transactions::BALANCED;
    prepares_in_spite_of_a_receipt_on_accounts: "prepares in spite of a receipt", contended_accounts 0, transactions::BALANCED;
    waits_with_higher_keys: "waits with higher keys", contended_lists 4, transactions::SERVED;
    leaves_intents_at_the_deadline: "leaves intents at the deadline", contended_lists 1, transactions::SERVED;
}

/// The mutant lets `remove` give up the only copies, as a recovery does. None of them is back after their replica has returned.
/// The real code refuses the removal, and has all of them again.
#[test]
fn a_member_that_was_given_up_brings_nothing_back() {
    let only_copies = |report: &rondo_sim::Report| {
        ["only copies on absent members", "only copies that came back"].map(|what| report.happened[what])
    };
    for seed in 0..2 {
        let report = run(Setup { mutant: "gives up majorities", ..scenes::removal_of_an_only_replica(seed) });
        let lost: Vec<_> = report.violations.iter().filter(|it| it.invariant == acknowledged::NAME).collect();
        assert!(!lost.is_empty(), "{}", report.complaint());
        // Only the loss may show. A node that stayed away would violate a further invariant.
        for violation in &report.violations {
            let names_a_lost_write = |dot| lost.iter().any(|loss| loss.what.contains(dot));
            let shows_the_loss = match violation.invariant {
                acknowledged::NAME | read_your_writes::NAME => true,
                contexts::NAME => violation.what.rsplit("does not cover ").next().is_some_and(names_a_lost_write),
                _ => false,
            };
            assert!(shows_the_loss, "{violation}\n{}", report.complaint());
        }
        let [absent, back] = only_copies(&report);
        assert!(absent > 1 && back == 0, "{back} of {absent} are back");
    }
    let [absent, back] = only_copies(&run(scenes::removal_of_an_only_replica(0)));
    assert!(absent > 1 && back == absent, "{back} of {absent} are back");
}

/// The seeds make the second branch shorter than the first, as long, and longer.
#[test]
fn either_branch_of_the_catalogue_ends_with_the_modes_and_revocations_of_both() {
    let summary = rondo_sim::many::run_all((2..6).map(scenes::forked_catalogue), |_| {});
    summary.check(&["reads answered"]);
    assert!(summary.happened.contains_key("amendments proposed"), "{summary:?}");
}
