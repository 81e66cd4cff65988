//! G16: an operator recovers a cluster that has lost a majority of its voters.

use std::collections::BTreeSet;

use rondo_gossip::decisions::{Decided, DecisionRequest, DecisionResponse, Decisions, Outcome, RecoveryId};
use rondo_ring::NodeId;

use crate::decisions::cluster::Cluster;
use crate::decisions::topology::Topology;

fn ids<const N: usize>(ids: [u128; N]) -> Vec<NodeId> {
    ids.map(NodeId).to_vec()
}

/// Nodes of a cluster whose voters are 1 to 5.
fn of_five<const N: usize>(nodes: [u128; N]) -> Cluster<Topology> {
    Cluster::new(&Topology::bootstrapped(ids([1, 2, 3, 4, 5])), nodes)
}

impl Cluster<Topology> {
    /// Begins a recovery at `node` with these survivors as voters. `random` is the recovery's random number.
    fn recover<const N: usize>(&mut self, node: u128, survivors: [u128; N], random: u64) -> &mut Self {
        let (now, decisions) = (self.now, self.node(node));
        let recovery = RecoveryId { count: decisions.state().recovery.count + 1, random };
        let value = decisions.known().recovered(ids(survivors), recovery);
        decisions.recover(value, ids(survivors).into_iter().collect(), now);
        self
    }

    /// Proposes an unchanged successor. Returns whether it was decided.
    fn decides(&mut self, node: u128) -> bool {
        let known = self.known(node).clone();
        let value = known.successor(known.voters.clone(), 1_000 + known.epoch);
        self.node(node).propose(value.clone());
        self.run();
        self.outcome(node) == Outcome::Chosen(value)
    }
}

#[test]
fn survivors_go_on_after_a_recovery_and_a_lost_node_hears_of_it() {
    let mut cluster = of_five([4, 5, 6]);
    assert!(!cluster.decides(4), "two of five voters are no majority");
    cluster.recover(4, [4, 5, 6], 77).run();
    assert!(matches!(cluster.outcome(4), Outcome::Chosen(value) if value.recovery.random == 77));
    assert!(cluster.decides(5));

    let (id, lost) = of_five([1]).nodes.pop_first().unwrap();
    cluster.nodes.insert(id, lost);
    let (now, position) = (cluster.now, cluster.known(4).position());
    cluster.node(1).hear(NodeId(4), position, now).unwrap();
    cluster.run();
    assert_eq!(cluster.known(1), cluster.known(4));
    assert_eq!(cluster.conflicts, []);
}

#[test]
fn a_recovery_that_one_survivor_misses_has_no_effect() {
    let mut cluster = of_five([1, 2, 3, 4]);
    cluster.recover(4, [4, 5], 77).run();
    assert_eq!(cluster.outcome(4), Outcome::Unconfirmed(BTreeSet::from([NodeId(5)])));
    assert!(cluster.decides(4), "the majority was not lost, and goes on");
    assert_eq!(cluster.known(4).recovery, RecoveryId::default());
}

#[test]
fn a_recovery_from_an_old_value_ends_with_the_later_one() {
    let mut cluster = of_five([1, 2, 3, 4]);
    let old = cluster.nodes.remove(&NodeId(4)).unwrap();
    assert!(cluster.decides(1));
    cluster.nodes.insert(NodeId(4), old);
    cluster.recover(4, [3, 4], 77).run();
    assert_eq!(cluster.outcome(4), Outcome::Chosen(cluster.known(3).clone()));
    assert_eq!(cluster.known(4).recovery, RecoveryId::default());
}

#[test]
fn of_two_recoveries_with_a_common_survivor_at_most_one_takes_effect() {
    let mut cluster = of_five([4, 5]);
    cluster.recover(4, [4, 5], 77).recover(5, [4, 5], 78).run();
    for (node, other) in [(4, 5), (5, 4)] {
        assert_eq!(cluster.outcome(node), Outcome::Unconfirmed(BTreeSet::from([NodeId(other)])));
    }
    assert_eq!(cluster.conflicts.len(), 2, "both operators are told");
    cluster.recover(5, [4, 5], 79).run();
    assert!(matches!(cluster.outcome(5), Outcome::Chosen(value) if value.recovery.random == 79));
    assert_eq!(cluster.known(4), cluster.known(5));
}

#[test]
fn two_halves_that_were_recovered_apart_refuse_each_other_until_a_further_recovery() {
    let mut cluster = of_five([1, 2]);
    cluster.recover(1, [1, 2], 77).run();
    let mut other = of_five([3, 4]);
    other.recover(3, [3, 4], 78).run();
    assert!(other.decides(3), "a higher epoch is no reason to give way");
    cluster.nodes.append(&mut other.nodes);

    let (now, position) = (cluster.now, cluster.known(3).position());
    let conflict = cluster.node(1).hear(NodeId(3), position, now).unwrap_err();
    assert!(conflict.to_string().contains("epoch 2 of recovery 1 (000000000000004d)"), "{conflict}");
    cluster.run();
    assert_ne!(cluster.known(1).recovery, cluster.known(3).recovery);

    cluster.recover(1, [1, 2, 3, 4], 79).run();
    assert!([1, 2, 3, 4].into_iter().all(|node| cluster.known(node).recovery.random == 79));
    assert!(cluster.decides(4));
}

#[test]
fn a_recovery_makes_nodes_with_old_disks_vote() {
    let mut cluster = of_five([1, 2, 3, 4, 5]);
    cluster.nodes.values_mut().for_each(Decisions::distrust_disk);
    assert!(!cluster.decides(1), "no node has all its votes");
    cluster.recover(1, [1, 2, 3, 4, 5], 77).run();
    assert!(cluster.nodes.values().all(Decisions::votes));
    assert!(cluster.decides(1));
}

#[test]
fn a_ballot_ends_when_its_proposer_agrees_to_a_recovery() {
    let mut cluster = of_five([1, 2, 3]);
    let known = cluster.known(1).clone();
    cluster.node(1).propose(known.successor(known.voters.clone(), 1));
    let recovery = RecoveryId { count: 1, random: 77 };
    assert_eq!(
        cluster.node(1).handle(DecisionRequest::Recover { after: known.position(), recovery }),
        DecisionResponse::Accepted
    );
    cluster.run();
    assert_eq!(cluster.outcome(1), Outcome::NoMajority, "the recovery would replace this decision");
    assert!(cluster.decides(1), "a recovery that was abandoned stops nothing");
}
