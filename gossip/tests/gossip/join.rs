//! An empty node joins a formed cluster (G10).

#![allow(clippy::unwrap_used, reason = "a test")]

use std::time::Duration;

use rondo_gossip::bootstrap::{Admission, BootstrapRecord};
use rondo_gossip::{Bootstrap, BootstrapState, Message, NodeInfo};
use rondo_ring::topology::{Change, TopologyFacts};
use rondo_ring::{ClusterVersion, Compatibility, NodeId, PartitionCount, ReplicationFactor, Topology};

pub(crate) fn info(id: u128) -> NodeInfo {
    NodeInfo {
        id: NodeId(id),
        name: format!("n{id}"),
        zone: "z".into(),
        weight: 1,
        peer_addr: format!("host{id}:1"),
        peer_socket: None,
        client_addr: format!("host{id}:2"),
        version: "test".into(),
        incarnation: 1,
        instance: 0,
        start: 0,
        disk_used_bytes: 0,
        disk_available_bytes: 0,
        heartbeat: 0,
    }
}

pub(crate) fn bootstrap_record(cluster: u128) -> BootstrapRecord {
    let members: Vec<NodeInfo> = (1..=3).map(info).collect();
    let in_topology = members.iter().map(NodeInfo::topology_member).collect();
    let (partitions, n) = (PartitionCount::new(16).unwrap(), ReplicationFactor::new(3).unwrap());
    let layout = Topology::bootstrap(in_topology, partitions, n).unwrap().current().as_ref().clone();
    BootstrapRecord { cluster, proposer: NodeId(1), members, layout, version: ClusterVersion::FIRST }
}

fn admission(cluster: u128, joined: &[Change]) -> Message {
    let bootstrap_record = bootstrap_record(cluster);
    let bootstrapped = bootstrap_record.topology().unwrap();
    let topology = bootstrapped
        .advance(&TopologyFacts { changes: joined.to_vec(), ..TopologyFacts::default() })
        .unwrap_or(bootstrapped);
    let members = (1..=4).map(info).collect();
    Message::Admitted(Box::new(Admission { bootstrap_record, topology, members }))
}

/// An empty node that has heard of cluster 7 from its seed.
fn newcomer() -> Bootstrap {
    let mut node = Bootstrap::new(info(4), None, vec!["seed:1".into()], BootstrapState::Free);
    node.handle(NodeId(1), Message::Formed(Box::new(bootstrap_record(7))), Duration::ZERO);
    node
}

#[test]
fn a_new_node_asks_at_every_address_until_the_topology_names_it() {
    let mut node = newcomer();
    assert!(node.waiting_for().contains("admission"), "{}", node.waiting_for());
    let requests = node.tick(Duration::from_secs(1), 9);
    let addresses: Vec<&str> = requests.iter().map(|request| request.address.as_str()).collect();
    assert_eq!(addresses, ["host1:1", "host2:1", "host3:1", "seed:1"]);
    let join = Message::Join(Box::new(info(4)), ClusterVersion::FIRST);
    assert!(requests.iter().all(|request| request.message == join));

    node.reply(NodeId(1), &join, Message::Declined("the voters have not decided".into()), Duration::from_secs(1));
    assert!(node.waiting_for().ends_with("the voters have not decided"));
    for too_early in [admission(7, &[]), admission(8, &[Change::Join(info(4).topology_member())])] {
        node.reply(NodeId(1), &join, too_early, Duration::from_secs(1));
        assert_eq!((node.state(), node.admission()), (&BootstrapState::Free, None));
    }
    node.reply(NodeId(1), &join, admission(7, &[Change::Join(info(4).topology_member())]), Duration::from_secs(1));
    assert_eq!(node.formed().unwrap().cluster, 7);
    assert!(node.admission().unwrap().topology.member(NodeId(4)).is_some());
    assert_eq!(node.tick(Duration::from_secs(9), 9), [], "it does not repeat the founders' commit");
}

/// It may know a cluster that was never formed, or one that it must not leave.
#[test]
fn a_node_that_is_bound_to_a_bootstrap_does_not_ask() {
    let mut node = Bootstrap::new(info(1), None, vec![], BootstrapState::Accepted(Box::new(bootstrap_record(6))));
    node.handle(NodeId(2), Message::Formed(Box::new(bootstrap_record(7))), Duration::ZERO);
    let requests = node.tick(Duration::from_secs(1), 9);
    assert!(requests.iter().all(|request| !matches!(request.message, Message::Join(..))));
}

#[test]
fn losses_travel_with_and_without_regions() {
    let bootstrap_record = BootstrapRecord { version: ClusterVersion::LOSSES, ..bootstrap_record(7) };
    let plain = bootstrap_record.topology().unwrap();
    let facts = TopologyFacts { changes: vec![Change::Regions("eu=3".parse().unwrap())], ..TopologyFacts::default() };
    for before in [plain.advance(&facts).unwrap(), plain] {
        let topology = before.recover(&[NodeId(1)].into(), 7).unwrap().topology;
        assert!(!topology.losses().is_empty());
        let admitted = Message::Admitted(Box::new(Admission {
            bootstrap_record: bootstrap_record.clone(),
            topology,
            members: vec![],
        }));
        assert_eq!(Message::decode(&admitted.encode()), Ok(admitted));
    }
}

#[test]
fn a_new_member_learns_from_which_release_its_cluster_came() {
    for (version, compatibility) in [(9, Compatibility::Release4), (10, Compatibility::Current)] {
        let bootstrap_record = BootstrapRecord { version: ClusterVersion(version), ..bootstrap_record(7) };
        let mut topology = bootstrap_record.topology().unwrap();
        topology.raise_cluster_version(ClusterVersion::HIGHEST);
        assert_eq!(topology.compatibility(), compatibility);

        let admitted = Message::Admitted(Box::new(Admission { bootstrap_record, topology, members: vec![] }));
        assert_eq!(Message::decode(&admitted.encode()), Ok(admitted));
    }
}

/// Release 0.2.0 reads the formats 8 and 9.
#[test]
fn regions_travel_only_between_nodes_that_know_them() {
    let join = Message::Join(Box::new(NodeInfo { zone: "us/a".into(), ..info(4) }), ClusterVersion::REGIONS);
    assert_eq!(join.encode()[0], 10);
    let bootstrap_record = BootstrapRecord { version: ClusterVersion::REGIONS, ..bootstrap_record(7) };
    let facts = TopologyFacts { changes: vec![Change::Regions("eu=3".parse().unwrap())], ..TopologyFacts::default() };
    let topology = bootstrap_record.topology().unwrap().advance(&facts).unwrap();
    let admitted = Message::Admitted(Box::new(Admission { bootstrap_record, topology, members: Vec::new() }));
    let bytes = admitted.encode();
    assert!(Message::decode(bytes.strip_suffix(b"\x01\x02eu\x03").unwrap()).is_err(), "regions without places");
    for message in [join, admitted] {
        assert_eq!(Message::decode(&message.encode()), Ok(message));
    }
}
