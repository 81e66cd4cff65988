//! G26: a member that the cluster has forgotten hands over rows that no one has copied.

use std::sync::Arc;

use rondo_ring::topology::Change;
use rondo_ring::{ClusterVersion, ReplicationFactor};
use rondo_storage::Key;

use crate::moves::{Cluster, id, member};
use crate::transfer::{NEW, all_well, copies};

const FORGOTTEN: usize = 5;

#[test]
fn each_row_reaches_all_its_replicas_also_those_whose_copy_is_complete() {
    let mut cluster = Cluster::new(4, 6, 8);
    Arc::make_mut(&mut cluster.topology).set_cluster_version(ClusterVersion::FORMER_MEMBERS);
    let keys_of = |(bucket, n)| (0..50).map(move |number| (Key::new(bucket, &number.to_string()).unwrap(), n));
    let keys = Vec::from_iter([("n1", 1), ("fruit", 3)].into_iter().flat_map(keys_of));
    keys.iter().for_each(|(key, _)| cluster.world.put(&[FORGOTTEN], key, Some(b"the only copy")));
    cluster.decide(&[Change::Join(member(NEW))]);
    assert!(!copies(&cluster, NEW).is_empty());
    (0..6).for_each(|at| cluster.install(at));
    (0..6).for_each(|at| cluster.work(at, &mut all_well));
    for (key, n) in &keys {
        let partition = cluster.topology.current().partition_of(key.token());
        let replicas = cluster.topology.placement(partition, ReplicationFactor::new(*n).unwrap());
        for (at, node) in cluster.world.nodes.iter().enumerate() {
            assert_eq!(node.store.row(key.row()).unwrap().is_some(), replicas.takes_writes(id(at)), "{key:?} at {at}");
        }
    }
}
