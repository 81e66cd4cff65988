//! Tallies at each level, also while replicas change.

use super::*;

fn n(n: u8) -> ReplicationFactor {
    ReplicationFactor::new(n).unwrap()
}

fn nodes(count: u128) -> Vec<NodeId> {
    (1..=count).map(NodeId).collect()
}

/// Nodes 1–3 are in zone a, 4–5 in b, 6 in c.
fn zone_of(node: NodeId) -> &'static str {
    match node.0 {
        1..=3 => "a",
        4..=5 => "b",
        _ => "c",
    }
}

fn quorum(n_: u8, level: ConsistencyLevel, replicas: u128) -> Quorum {
    Quorum::new(n(n_), level, &nodes(replicas), zone_of, "a")
}

#[test]
fn required_for_every_n_and_word() {
    for n_ in 1..=9 {
        let required = |level| quorum(n_, level, u128::from(n_)).required();
        assert_eq!(required(ConsistencyLevel::One), 1);
        assert_eq!(required(ConsistencyLevel::All), n_);
        assert_eq!(required(ConsistencyLevel::Quorum), n_ / 2 + 1);
        assert!((1..=n_).all(|count| required(ConsistencyLevel::Count(count)) == count));
    }
}

/// C2, C4: a replica counts once, even if it replies again. Other nodes never count.
#[test]
fn a_node_counts_once() {
    let mut tally = quorum(3, ConsistencyLevel::Count(2), 3);
    tally.ack(NodeId(1));
    tally.ack(NodeId(1));
    tally.ack(NodeId(9));
    assert_eq!((tally.acked(), tally.decision()), (1, Decision::Undecided));
    tally.fail(NodeId(1));
    tally.fail(NodeId(2));
    tally.ack(NodeId(2));
    assert_eq!((tally.acked(), tally.decision()), (1, Decision::Undecided));
    tally.ack(NodeId(3));
    assert_eq!((tally.acked(), tally.decision()), (2, Decision::Satisfied));
}

#[test]
fn it_is_impossible_as_soon_as_too_many_failed() {
    let mut tally = quorum(5, ConsistencyLevel::Quorum, 5);
    tally.fail(NodeId(1));
    tally.fail(NodeId(2));
    assert_eq!(tally.decision(), Decision::Undecided);
    tally.fail(NodeId(3));
    assert_eq!(tally.decision(), Decision::Impossible);
}

#[test]
fn a_small_cluster_meets_what_its_nodes_can() {
    assert_eq!(quorum(3, ConsistencyLevel::Count(2), 1).decision(), Decision::Impossible);
    for (level, members, required) in [
        (ConsistencyLevel::Quorum, 1, 1),
        (ConsistencyLevel::Quorum, 2, 2),
        (ConsistencyLevel::All, 2, 2),
        (ConsistencyLevel::Quorum, 0, 1),
    ] {
        let tally = quorum(3, level, members);
        let expected = if members == 0 { Decision::Impossible } else { Decision::Undecided };
        assert_eq!((tally.required(), tally.decision(), tally.n()), (required, expected, 3));
    }
}

#[test]
fn a_local_quorum_counts_only_its_zone() {
    let mut tally = quorum(6, ConsistencyLevel::LocalQuorum, 6);
    assert_eq!(tally.required(), 2);
    [4, 5, 6, 1].into_iter().for_each(|node| tally.ack(NodeId(node)));
    assert_eq!((tally.decision(), tally.acked()), (Decision::Undecided, 4));
    tally.fail(NodeId(2));
    assert_eq!(tally.decision(), Decision::Undecided);
    tally.ack(NodeId(3));
    assert_eq!(tally.decision(), Decision::Satisfied);
}

#[test]
fn a_zone_without_replicas_takes_a_majority_of_all() {
    let replicas = nodes(3);
    let tally = Quorum::new(n(3), ConsistencyLevel::LocalQuorum, &replicas, zone_of, "z");
    assert_eq!(tally.required(), 2);
}

#[test]
fn each_quorum_takes_a_majority_in_every_zone() {
    let mut tally = quorum(6, ConsistencyLevel::EachQuorum, 6);
    assert_eq!(tally.required(), 2 + 2 + 1);
    [1, 2, 3, 4, 5].into_iter().for_each(|node| tally.ack(NodeId(node)));
    assert_eq!(tally.decision(), Decision::Undecided);
    let mut failed = tally.clone();
    failed.fail(NodeId(6));
    assert_eq!(failed.decision(), Decision::Impossible);
    tally.ack(NodeId(6));
    assert_eq!(tally.decision(), Decision::Satisfied);
}

/// A write while node 3 hands the partition to node 6: two replicas that stay satisfy both sets.
#[test]
fn a_replica_that_stays_counts_in_both_sets() {
    let joint = |level| {
        let mut tally = quorum(3, level, 3);
        tally.add_set(n(3), level, &[NodeId(1), NodeId(2), NodeId(6)], zone_of, "a");
        tally
    };
    let after = |level, acks: &[u128]| {
        let mut tally = joint(level);
        acks.iter().for_each(|&node| tally.ack(NodeId(node)));
        (tally.decision(), tally.acked())
    };
    assert_eq!(after(ConsistencyLevel::Quorum, &[1, 2]), (Decision::Satisfied, 2));
    assert_eq!(after(ConsistencyLevel::Quorum, &[1, 3]), (Decision::Undecided, 2), "the new owners lack a vote");
    assert_eq!(after(ConsistencyLevel::Quorum, &[1, 6]), (Decision::Undecided, 1), "the old owners lack a vote");
    assert_eq!(after(ConsistencyLevel::Quorum, &[1, 3, 6]), (Decision::Satisfied, 2));
    assert_eq!(after(ConsistencyLevel::All, &[1, 2, 3]), (Decision::Undecided, 3));
    assert_eq!(after(ConsistencyLevel::EachQuorum, &[1, 2]), (Decision::Undecided, 2), "zone c has a new owner");
    let mut tally = joint(ConsistencyLevel::Quorum);
    [1, 3].into_iter().for_each(|node| tally.ask(NodeId(node)));
    assert!(tally.wants(NodeId(2)) && tally.wants(NodeId(6)));
    [2, 3].into_iter().for_each(|node| tally.fail(NodeId(node)));
    assert_eq!(tally.decision(), Decision::Impossible);
}

#[test]
fn no_more_replicas_are_wanted_than_needed() {
    let mut tally = quorum(3, ConsistencyLevel::Count(2), 3);
    tally.ask(NodeId(1));
    assert!(tally.wants(NodeId(2)));
    tally.ask(NodeId(2));
    assert!(!tally.wants(NodeId(3)) && tally.could_use(NodeId(3)));
    tally.fail(NodeId(2));
    assert!(tally.wants(NodeId(3)) && !tally.wants(NodeId(2)));
}
/// The partition moves on from nodes 1, 2, 3 to 1, 2, 6. A vote counts as long as its replica does.
#[test]
fn votes_outlive_the_set_that_they_were_cast_in() {
    let of = |replicas: &[u128]| {
        let replicas: Vec<NodeId> = replicas.iter().copied().map(NodeId).collect();
        Quorum::new(n(3), ConsistencyLevel::All, &replicas, zone_of, "a")
    };
    let mut before = of(&[1, 2, 3]);
    before.ask(NodeId(1));
    [2, 3].into_iter().for_each(|node| before.ack(NodeId(node)));
    let mut after = of(&[1, 2, 6]);
    after.take_over(&before);
    assert_eq!((after.acked(), after.is_open(NodeId(1)), after.is_open(NodeId(6))), (1, false, true));
    after.reopen(NodeId(2));
    assert_eq!((after.acked(), after.is_open(NodeId(2))), (0, true));
}

/// Node 6 keeps a hint for node 3, and becomes a replica itself.
#[test]
fn a_fallback_that_becomes_a_replica_counts_once() {
    let mut before = quorum(3, ConsistencyLevel::Count(2), 3);
    before.fail(NodeId(3));
    before.add_fallback(NodeId(3), NodeId(6));
    let mut after = Quorum::new(n(3), ConsistencyLevel::Count(2), &nodes(3), zone_of, "a");
    after.add_set(n(3), ConsistencyLevel::Count(2), &[NodeId(1), NodeId(2), NodeId(6)], zone_of, "a");
    after.take_over(&before);
    after.ack(NodeId(6));
    after.ack(NodeId(1));
    assert_eq!((after.acked(), after.decision()), (2, Decision::Undecided), "the new owners lack a vote");
    after.ack(NodeId(2));
    assert_eq!(after.decision(), Decision::Satisfied);
}
