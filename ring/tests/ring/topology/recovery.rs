//! Recovery of a cluster that lost most of its members.

use std::collections::BTreeSet;

use rondo_ring::topology::{Change, Role, TopologyFacts};
use rondo_ring::{ClusterVersion, NodeId, Phase, Topology};

use super::{all_done, cluster, in_phase, member, settle};
use crate::common::{n, node, partitions};

fn nodes(numbers: &[usize]) -> BTreeSet<NodeId> {
    numbers.iter().map(|number| node(*number)).collect()
}

#[test]
fn survivors_continue_and_lost_partitions_are_named() {
    let start = cluster(7, 64);
    let survivors = nodes(&[1, 4]);
    let recovery = start.recover(&survivors, 77).unwrap();
    let survives = |p| start.current().replicas(p).iter().any(|replica| survivors.contains(replica));
    let lost: Vec<_> = partitions(start.current()).filter(|p| !survives(*p)).collect();
    assert!(!lost.is_empty() && recovery.lost == lost);

    let topology = recovery.topology;
    assert_eq!((topology.epoch().recovery(), topology.epoch().version(), topology.recovery_id()), (1, 2, 77));
    assert!(topology.epoch() > start.epoch() && topology.voters().iter().all(|voter| survivors.contains(voter)));
    assert!(partitions(start.current()).all(|p| topology.placement(p, n(3)).since == topology.epoch()));
    assert!(topology.members().iter().all(|m| (m.role == Role::Normal) == survivors.contains(&m.id)));
    let end = settle(topology).pop().unwrap();
    assert_eq!(end.members().iter().map(|m| m.id).collect::<BTreeSet<_>>(), survivors);
}

#[test]
fn two_recoveries_contradict_each_other() {
    let start = cluster(4, 8);
    let one = start.recover(&nodes(&[0, 1]), 1).unwrap().topology;
    let other = start.recover(&nodes(&[2, 3]), 2).unwrap().topology;
    assert!(one.contradicts(&other) && !one.contradicts(&start) && !one.contradicts(&settle(one.clone())[1]));
    assert!(start.recover(&BTreeSet::new(), 3).is_err() && start.recover(&nodes(&[9]), 3).is_err());
    assert!(one.recover(&nodes(&[0, 3]), 3).is_err(), "a lost member is no survivor");
}

/// The old replicas of a partition have all of its data until the move has ended.
#[test]
fn a_partition_goes_back_to_the_side_with_more_survivors() {
    let start = cluster(3, 8);
    let join = TopologyFacts { changes: vec![Change::Join(member(3, "here"))], ..all_done(&start) };
    let admitted: Topology = start.advance(&join).unwrap();
    let filling = admitted.advance(&all_done(&admitted)).unwrap();
    let filled = filling.advance(&all_done(&filling)).unwrap();
    let moving = in_phase(&filled, Phase::Filled);
    assert!(!moving.is_empty());
    let topology = filled.recover(&nodes(&[0]), 1).unwrap().topology;
    for partition in partitions(start.current()).filter(|p| moving.contains(&p.0)) {
        assert!(topology.placement(partition, n(3)).read_set().contains(&node(0)), "it has a copy of {partition:?}");
    }
    assert!(filled.recover(&nodes(&[0]), 1).unwrap().lost.is_empty());
}

/// T12, for every two recoveries in a row of five members.
#[test]
fn a_loss_is_recorded_for_exactly_the_factors_that_have_lost_a_majority() {
    let mut start = cluster(5, 8);
    assert!(start.recover(&nodes(&[0]), 1).unwrap().topology.losses().is_empty(), "an earlier release would drop it");
    start.set_cluster_version(ClusterVersion::LOSSES);
    let of = |bits: usize| BTreeSet::from_iter((0..5).filter(|number| bits >> number & 1 == 1).map(node));
    let recover = |before: &Topology, survivors: &BTreeSet<NodeId>| {
        let after = before.recover(survivors, 7).unwrap().topology;
        for n in (1..=5).map(n) {
            let is_lost = |p| {
                let replicas = before.placement(p, n).read_set();
                replicas.iter().filter(|replica| !survivors.contains(replica)).count() > replicas.len() / 2
            };
            let has_lost = partitions(before.current()).any(is_lost);
            assert_eq!(after.last_loss(n), if has_lost { after.epoch().recovery() } else { before.last_loss(n) });
        }
        let settled = settle(after.clone()).pop().unwrap();
        assert_eq!(settled.losses(), after.losses());
        assert_eq!(serde_json::from_slice::<Topology>(&serde_json::to_vec(&settled).unwrap()).unwrap(), settled);
        settled
    };
    for first in 1..32 {
        let settled = recover(&start, &of(first));
        (1..32).filter(|second| second & first == *second).for_each(|second| _ = recover(&settled, &of(second)));
    }
}

#[test]
fn partitions_without_a_majority_move_in_large_steps() {
    let mut start = cluster(4, 1024);
    start.set_cluster_version(ClusterVersion::HIGHEST);
    let filling = |survivors: &[usize]| {
        let recovered = start.recover(&nodes(survivors), 1).unwrap().topology;
        let facts = TopologyFacts { factors_in_force: [n(3)].into(), ..all_done(&recovered) };
        in_phase(&recovered.advance(&facts).unwrap(), Phase::Filling).len()
    };
    assert_eq!(filling(&[0]), Topology::FILLING_MAX);
    assert!(filling(&[0, 1, 2]) <= 3 * Topology::FILLING_USUAL);
}
