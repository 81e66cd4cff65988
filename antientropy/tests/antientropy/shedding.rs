//! A replica removes the rows of buckets whose N is too small to reach it.

use std::time::Duration;

use rondo_antientropy::Transfers;
use rondo_antientropy::transfer::TransferAction;
use rondo_ring::topology::TopologyFacts;
use rondo_ring::{Epoch, Liveness, PartitionCount, PartitionId, Replication, ReplicationFactor, Topology, View};

use crate::moves::{Cluster, id, member};

/// Rows from an earlier time have missed deletes.
#[test]
fn a_replica_sheds_a_bucket_before_it_receives_it() {
    let [one, three] = [1, 3].map(|n| ReplicationFactor::new(n).unwrap());
    let bootstrapped =
        Topology::bootstrap((0..3).map(member).collect(), PartitionCount::new(8).unwrap(), three).unwrap();
    let factors = [("b".into(), Replication { before: one, after: three })].into();
    let installed = (0..3).map(|at| (id(at), bootstrapped.epoch())).collect();
    let filling = bootstrapped.advance(&TopologyFacts { factors, installed, ..TopologyFacts::default() }).unwrap();

    let (mut transfers, mut shed) = (Transfers::new(id(0), Epoch(1)), Vec::new());
    while !transfers.may_install(&filling, three) {
        let Some(TransferAction::Shed(partition, buckets)) = transfers.next(Duration::ZERO) else {
            panic!("nothing is shed")
        };
        assert!(buckets.contains("b", one) && !buckets.contains("other", three));
        transfers.on_removed(partition);
        shed.push(partition);
    }
    let is_later = |partition: &PartitionId| bootstrapped.read_slot_of(*partition, id(0)) != Some(0);
    assert_eq!(shed, (0..8).map(PartitionId).filter(is_later).collect::<Vec<_>>());
}

#[test]
fn after_a_start_a_replica_sheds_narrow_buckets_once_and_reports_no_move() {
    let [one, three] = [1, 3].map(|n| ReplicationFactor::new(n).unwrap());
    let cluster = Cluster::new(4, 4, 8);
    let (topology, store) = (cluster.topology.clone(), &cluster.world.nodes[0].store);
    let view = View::new(id(0), topology.clone(), |_| Liveness::Up);
    let (mut transfers, mut shed) = (Transfers::new(id(0), topology.epoch()), Vec::new());
    assert!(transfers.may_install(&topology, one));
    for now in (0..60).map(Duration::from_secs) {
        transfers.update(store, &view, three);
        while let Some(TransferAction::Shed(partition, buckets)) = transfers.next(now) {
            assert!(now >= Duration::from_secs(10) && buckets.contains("b", one) && !buckets.contains("other", three));
            assert!(transfers.progress(now).leaving.is_empty());
            transfers.on_removed(partition);
            shed.push(partition);
        }
    }
    let is_later = |partition: &PartitionId| topology.read_slot_of(*partition, id(0)) > Some(0);
    assert!(!shed.is_empty());
    assert_eq!(shed, (0..8).map(PartitionId).filter(is_later).collect::<Vec<_>>());
}
