//! Partitions that are copied from far sources.

use rondo_antientropy::AntiEntropyRequest;
use rondo_antientropy::transfer::TransferAction;
use rondo_ring::topology::Change;

use crate::moves::{Cluster, Fault, id, index};
use crate::transfer::filled;
use crate::world::key;

const LOST: usize = 2;

fn lose(cluster: &mut Cluster) {
    cluster.down.insert(LOST);
    cluster.decide(&[Change::Remove(id(LOST))]);
}

#[test]
fn a_near_source_comes_before_a_far_one() {
    let mut cluster = filled(8, 100);
    cluster.far = vec![0];
    lose(&mut cluster);
    cluster.install(3);
    cluster.update(3);
    let mut choices = 0;
    while let Some(TransferAction::Run(exchange)) = cluster.movers[3].transfers.next(Default::default()) {
        let handovers = cluster.topology.handovers(exchange.subject().0);
        if handovers.iter().any(|it| it.receiver == id(3) && it.sources.len() > 1) {
            assert_eq!(index(exchange.peer()), 1);
            choices += 1;
        }
    }
    assert!(choices > 0);
}

/// A8.
#[test]
fn a_far_source_sends_its_leaves_only_if_it_differs() {
    let mut cluster = filled(8, 400);
    cluster.far = (0..4).collect();
    let rare = (1_000..).map(key).find(|key| cluster.replicas(key.row()).contains(&LOST)).unwrap();
    let before = cluster.replicas(rare.row());
    let last_source = before.iter().copied().filter(|replica| *replica != LOST).max().unwrap();
    cluster.world.put(&[last_source, LOST], &rare, Some(b"two copies"));
    let differing = cluster.topology.current().partition_of(rare.token());
    lose(&mut cluster);
    cluster.settle(|_, request| {
        assert!(!matches!(request, AntiEntropyRequest::Leaves { partition, .. } if *partition != differing));
        Fault::None
    });
    let receiver = (0..4).find(|node| !before.contains(node)).unwrap();
    assert!(cluster.world.rows(receiver) == cluster.owned(receiver));
}
