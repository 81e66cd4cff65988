//! Seeds that once found a defect. Any change of the node's timing changes what a seed does, so each defect also has the
//! test or the mutant that is named here.

/// Of the kind `fixed`.
pub(crate) const FIXED: &[u64] = &[
    // A fallback that answered twice no longer counted as one: `a_stand_in_counts_for_one_owner`.
    56, 270, // Hints waited for 30 s: `a_pass_that_found_nothing_for_a_node_that_is_there_is_repeated_soon`.
    133,
    // A row that no client read stayed damaged: `a_damaged_table_is_found_by_a_scrub_given_up_and_written_anew`.
    1037, // Other faults left no turn for the loss of a disk, so the run was vacuous.
    267,
];

/// Of the kind `moving`.
pub(crate) const MOVING: &[u64] = &[
    // A node waited for the rows of a lost member: `a8_a_lost_source_is_replaced_by_all_other_old_owners`.
    1621, // A dead node was never declared down: `accusations_whose_messages_were_lost_are_repeated`.
    6132, // A write stayed on one node: `no_hint_goes_to_an_owner_that_hands_the_key_over`.
    3956,
];

/// Of the kind `resizing`.
pub(crate) const RESIZING: &[u64] = &[
    // A write kept the votes of owners that had shed the bucket: `a_receiver_that_begins_anew_acknowledges_anew`.
    955, // A read kept the vote of the remaining owner: `a_read_keeps_no_vote_if_n_changes`.
    963, // A paused member had a node admitted that had left: `old_requests_to_join_that_arrive_at_once_do_not_count`.
    518, // A node on an old disk exits once, and the run must go on: `an_old_copy_of_a_node_outdoes_its_own_past`.
    912,
];

/// Of the kind `registers`. The mutants that violate linearizability guard the rules of that protocol.
pub(crate) const REGISTERS: &[u64] = &[
    8, 45, 55, 59, 79, 117, 119, 219, 327,
    // A read asked an owner that had left: `a_read_hears_from_the_last_owner_that_the_others_have_left`.
    571,
];

/// Of the kind `links`. A second link broke while a connection was still silent after the first, which cut a node off.
pub(crate) const LINKS: &[u64] = &[882, 1081];

/// Of the kind `mixed`.
pub(crate) const MIXED: &[u64] = &[
    // After two old disks no bucket could change: `the_members_go_on_after_most_voters_had_old_disks`.
    372, 734,
    // The only owner of a register took a request for late after a pause, and the coordinator did not ask it again.
    2471, 2489, // After two old disks the members could not change: the mutant "waits for lost votes".
    582,
    // A fallback coordinated although all owners were up: `late_owners_get_a_second_turn_before_this_node_takes_their_place`.
    1724,
    // A slow disk made a request on a register fail: `a_leader_that_stays_behind_the_topology_asks_another_owner`.
    4573,
];

/// Of the scene `renewals`. Two renewals have the same expiry time, and the check must not take one for the other.
pub(crate) const RENEWALS: &[u64] = &[25, 176];
