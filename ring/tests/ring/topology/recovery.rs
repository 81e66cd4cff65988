//! Recovery of a cluster that lost most of its members.

use std::collections::BTreeSet;

use rondo_ring::topology::{Change, Facts, Role};
use rondo_ring::{NodeId, Phase, Topology};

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
    let survives = |p| start.current().owners(p).iter().any(|owner| survivors.contains(owner));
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

/// The old owners of a partition have all of its data until the move has ended.
#[test]
fn a_partition_goes_back_to_the_side_with_more_survivors() {
    let start = cluster(3, 8);
    let join = Facts { changes: vec![Change::Join(member(3, "here"))], ..all_done(&start) };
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
