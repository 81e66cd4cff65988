//! The topology of a cluster as the decided value.

use std::collections::BTreeSet;

use rondo_gossip::decisions::{Decided, Decisions, Position, RecoverRefused, RecoveryId};
use rondo_ring::topology::{Change, ChangeRefused, Recovery, Role, TopologyFacts};
use rondo_ring::{Epoch, NodeId, PartitionCount, ReplicationFactor, Topology, TopologyMember};

use crate::decisions::cluster::Cluster;

fn nodes<const N: usize>(ids: [u128; N]) -> BTreeSet<NodeId> {
    ids.map(NodeId).into()
}

fn n(n: u8) -> ReplicationFactor {
    ReplicationFactor::new(n).unwrap()
}

/// The members 1 to `members`, with N = 3.
fn bootstrapped(members: u128) -> Topology {
    let member = |id| TopologyMember {
        id: NodeId(id),
        name: format!("n{id}"),
        zone: "here".into(),
        weight: 1,
        role: Role::Normal,
    };
    Topology::bootstrap((1..=members).map(member).collect(), PartitionCount::new(16).unwrap(), n(3)).unwrap()
}

fn change(change: Change) -> TopologyFacts {
    TopologyFacts { changes: vec![change], ..TopologyFacts::default() }
}

/// Recovers the cluster at `node` without these members, which are down.
fn recover<const N: usize>(
    cluster: &mut Cluster<Topology>,
    node: u128,
    lost: [u128; N],
    random: u64,
) -> Result<Recovery, RecoverRefused> {
    let (now, lost) = (cluster.now, nodes(lost));
    let recovery = cluster.node(node).recover_without(&lost, &lost, random, "ada", now)?;
    cluster.run();
    cluster.outcome(node).of_recovery(recovery)
}

#[test]
fn a_position_has_the_recovery_and_the_epoch() {
    let bootstrapped = bootstrapped(3);
    assert_eq!(bootstrapped.position(), Position { recovery: RecoveryId::default(), epoch: Epoch(1) });
    assert_eq!(Position::NONE.compare(bootstrapped.position()), Ok(std::cmp::Ordering::Less));
    let recovered = bootstrapped.recover(&nodes([1, 2]), 77).unwrap().topology;
    assert_eq!(recovered.position().recovery, RecoveryId { count: 1, random: 77 });
    assert_eq!(recovered.members().len(), 3);
}

#[test]
fn the_driver_widens_the_table_while_nothing_moves() {
    let mut cluster = Cluster::new(&bootstrapped(3), [1, 2, 3]);
    let facts = change(Change::Replicas(n(5)));
    cluster.nodes.values_mut().for_each(|node| node.drive(&facts));
    assert!(cluster.node(1).is_proposing() && !cluster.node(2).is_proposing());
    cluster.run();
    assert!((1..=3).all(|node| (cluster.known(node).n(), cluster.known(node).epoch()) == (n(5), Epoch(2))));
    assert_eq!(cluster.known(1).current().replicas(rondo_ring::PartitionId(7)).len(), 3);
    cluster.node(1).drive(&facts);
    assert!(!cluster.node(1).is_proposing(), "nothing is left to decide");

    let down = TopologyFacts { down: nodes([1]), ..change(Change::Replicas(n(6))) };
    cluster.node(2).drive(&down);
    assert!(cluster.node(2).is_proposing(), "the next voter takes over");
}

#[test]
fn the_driver_proposes_a_change_that_moves_data() {
    let mut cluster = Cluster::new(&bootstrapped(5), [1, 2, 3]);
    cluster.node(1).drive(&change(Change::Leave(NodeId(5))));
    cluster.run();
    assert_eq!(cluster.known(2).member(NodeId(5)).unwrap().role, Role::Leaving);
    assert!(cluster.known(2).next().is_some());
}

/// G14
#[test]
fn an_old_disk_votes_again_after_a_renewal_that_changes_nothing_else() {
    let mut cluster = Cluster::new(&bootstrapped(3), [1, 2, 3]);
    cluster.node(2).distrust_disk();
    cluster.node(2).assess_disk(nodes([1, 3]), &nodes([]));
    assert!(!cluster.node(2).votes());
    cluster.nodes.values_mut().for_each(Decisions::renew);
    assert!(!cluster.node(1).is_proposing(), "a node that votes needs no renewal");
    cluster.run();
    assert!(cluster.node(2).votes());
    assert_eq!(Some(cluster.known(1)), bootstrapped(3).renewed().as_ref());
}

/// G14
#[test]
fn a_disk_is_confirmed_by_all_that_are_up_and_a_majority() {
    let is_confirmed = |reported: BTreeSet<NodeId>, down: BTreeSet<NodeId>| {
        let mut node = Decisions::new(NodeId(1), rondo_gossip::decisions::AcceptorState::new(bootstrapped(3)), 1);
        node.assess_disk(reported, &down);
        node.votes()
    };
    assert!(is_confirmed(nodes([2, 3]), nodes([])));
    assert!(!is_confirmed(nodes([2]), nodes([])), "node 3 may remember more");
    assert!(is_confirmed(nodes([2]), nodes([3])), "a dead member must not keep others from voting");
    assert!(!is_confirmed(nodes([]), nodes([2, 3])));
}

/// G16
#[test]
fn a_recovery_can_be_repeated_after_one_that_had_no_effect() {
    let mut cluster = Cluster::new(&bootstrapped(5), [1, 2]);
    assert_eq!(recover(&mut cluster, 2, [4, 5], 77), Err(RecoverRefused::Unconfirmed(nodes([3]))));
    assert_eq!(cluster.known(2), &bootstrapped(5));
    let recovery = recover(&mut cluster, 2, [3, 4, 5], 78).unwrap();
    assert!([1, 2].iter().all(|&node| *cluster.known(node) == recovery.topology));
    assert_eq!((recovery.topology.epoch().recovery(), recovery.topology.recovery_id()), (2, 78));
    assert!(!recovery.lost.is_empty(), "some partitions were only on the lost members");
}

/// G16
#[test]
fn a_recovery_that_cannot_succeed_holds_up_no_other_decision() {
    let mut cluster = Cluster::new(&bootstrapped(5), [1, 2, 3]);
    let (now, down) = (cluster.now, nodes([4, 5]));
    cluster.node(1).drive(&TopologyFacts { down: down.clone(), ..change(Change::Remove(NodeId(4))) });
    let refused = cluster.node(1).recover_without(&nodes([5]), &down, 77, "ada", now);
    assert_eq!(refused, Err(RecoverRefused::Unconfirmed(nodes([4]))));
    cluster.run();
    assert_eq!(cluster.known(2).member(NodeId(4)).unwrap().role, Role::Lost);
    assert!(cluster.node(1).recover_without(&nodes([5]), &down, 78, "ada", now).is_ok(), "a lost member is not asked");
}

#[test]
fn only_members_that_are_down_can_be_given_up() {
    let mut cluster = Cluster::new(&bootstrapped(3), [1]);
    let mut refusal =
        |lost, down| cluster.node(1).recover_without(&lost, &down, 77, "ada", std::time::Duration::ZERO).unwrap_err();
    assert_eq!(refusal(nodes([1, 2, 3]), nodes([2, 3])), RecoverRefused::Alive(NodeId(1)));
    assert_eq!(refusal(nodes([9]), nodes([])), RecoverRefused::Members(ChangeRefused::NotAMember(NodeId(9))));
}
