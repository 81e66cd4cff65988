//! Tests of the order in which the replicas of a key lead.

use std::sync::Arc;

use rondo_ring::topology::Role;
use rondo_ring::{
    Epoch, Measurements, PartitionCount, Phase, ReplicationFactor, Responsiveness, Token, Topology, TopologyMember,
};

use super::*;
use crate::message::{MovedReplicas, ZonedNode};

const QUORUM: QuorumPurpose = QuorumPurpose::Write(ConsistencyLevel::Quorum);

/// What a node believes of another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Seen {
    Well,
    Suspect,
    Stalled,
    Silent,
    Down,
}
use Seen::{Down, Silent, Stalled, Suspect, Well};

/// The plan of node 9, which is no replica. The replicas are numbered by rank, and each is seen as given. With `receivers`, the last ones
/// only take writes, in place of the first ones.
fn plan(seen: &[Seen], receivers: usize) -> Plan {
    let member =
        |id| TopologyMember { id: NodeId(id), name: id.to_string(), zone: "z".into(), weight: 1, role: Role::Normal };
    let n = ReplicationFactor::new((seen.len() - receivers) as u8).unwrap();
    let topology = Topology::bootstrap((0..10).map(member).collect(), PartitionCount::new(16).unwrap(), n).unwrap();

    let nodes = || (0..seen.len() as u128).map(NodeId);
    let is = |node: NodeId, state| seen.get(node.0 as usize) == Some(&state);
    let liveness = |node| match () {
        () if is(node, Down) => Liveness::Down,
        () if is(node, Suspect) || is(node, Silent) => Liveness::Suspect,
        () => Liveness::Up,
    };
    let measurements = Measurements {
        lagging: nodes().filter(|node| is(*node, Stalled)).map(|node| (node, Responsiveness::Stalled)).collect(),
        silent: nodes().filter(|node| is(*node, Silent)).collect(),
        ..Measurements::default()
    };
    let view = View::new(NodeId(9), crate::at_highest_version(topology), liveness).with_measurements(measurements);

    let zoned = Vec::from_iter(nodes().map(|node| ZonedNode { node, zone: "z".into() }));
    let replicas = MovedReplicas {
        refused: Epoch::ANY,
        since: Epoch::ANY,
        phase: Phase::Filling,
        read_set: zoned[..seen.len() - receivers].to_vec(),
        other_set: if receivers == 0 { Vec::new() } else { zoned[receivers..].to_vec() },
        n: None,
    };
    Plan::as_reported(Plan::new(&Arc::new(view), Token(0), n, QUORUM).scope, &replicas)
}

fn leader(seen: &[Seen]) -> u128 {
    plan(seen, 0).leaders()[0].0
}

/// C22
#[test]
fn a_slow_replica_leads_if_the_majority_needs_it() {
    for slow in [Suspect, Stalled] {
        assert_eq!(leader(&[slow, Well]), 0);

        assert_eq!(leader(&[slow, Well, Well]), 1);
        for other in [Suspect, Stalled, Silent, Down] {
            assert_eq!(leader(&[slow, Well, other]), 0);
        }

        assert_eq!(leader(&[slow, Down, Well, Well, Well]), 2);
        assert_eq!(leader(&[slow, Down, Down, Well, Well]), 0);
        assert_eq!(leader(&[slow, slow, slow, Well, Well]), 0);
    }
}

#[test]
fn a_slow_replica_takes_over_from_a_silent_one() {
    assert_eq!(leader(&[Silent, Suspect, Well]), 1);
    assert_eq!(leader(&[Silent, Well, Down]), 0, "it may only have paused");
    assert_eq!(leader(&[Silent, Silent, Well, Down, Down]), 2, "there is no majority to wait for");
}

/// C22
#[test]
fn a_replica_stays_if_either_majority_of_a_move_needs_it() {
    // The partition moves from 0, 1 and 2 to 1, 2 and 3.
    assert_eq!(plan(&[Silent, Well, Well, Well], 1).leaders()[0], NodeId(1));
    let moving = plan(&[Well, Suspect, Well, Down], 1);
    assert!(moving.needs(NodeId(1), VotesToLead::Majority, &moving.scope.view));
}

/// C22
#[test]
fn the_replicas_that_are_passed_over_can_be_spared_together() {
    const STATES: [Seen; 5] = [Well, Suspect, Stalled, Silent, Down];
    for (replicas, receivers) in [(2, 0), (3, 0), (4, 1), (5, 0)] {
        for number in 0..STATES.len().pow(replicas) {
            let seen = Vec::from_iter((0..replicas).map(|rank| STATES[number / STATES.len().pow(rank) % STATES.len()]));
            let plan = plan(&seen, receivers);
            let replicas = plan.write_set().map(|replica| replica.node);
            let avoided = Vec::from_iter(
                replicas.filter(|node| plan.passes_over(*node, VotesToLead::Majority, &plan.scope.view)),
            );
            assert!(plan.can_spare(&avoided), "{seen:?}");
        }
    }
}

#[test]
fn a_successor_has_the_pace_of_the_slowest_vote_that_it_needs() {
    let pace = |seen: &[Seen]| {
        let plan = plan(seen, 0);
        plan.pace_without(NodeId(0), &plan.scope.view, |node| Duration::from_millis(node.0 as u64)).as_millis()
    };
    assert_eq!(pace(&[Well; 3]), 2);
    assert_eq!(pace(&[Well; 5]), 3);
    assert_eq!(pace(&[Well, Down, Well, Well, Well]), 4);
}
