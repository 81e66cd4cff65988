//! Tests of the driver with a store in memory.

use super::*;
use crate::request::disk::Disk;
use crate::request::replica;
use crate::time::SystemClock;
use rondo_coordinator::message::Refusal;
use rondo_coordinator::{
    Bucket, ConsistencyLevel, ForwardedWrite, Origin, QuorumKind, ReplicaReply, ReplicaRequest, ReplyTo,
};
use rondo_peers::Arrival;
use rondo_ring::{Layout, Liveness, Member, PartitionCount, PartitionId, ReplicationFactor};
use rondo_storage::engine::MemoryEngine;
use rondo_storage::store::{Fence, Store};
use rondo_storage::versions::ActorId;
use std::num::NonZeroU64;

struct NoReplicas;

impl Replicas for NoReplicas {
    fn send(&self, to: NodeId, _: ReplicaRequest, _: Epoch, _: Option<&Trace>, _: Now, _: ReplyTo) {
        panic!("unexpected request to {to:?}");
    }

    fn read_p95(&self, _: NodeId) -> Option<Duration> {
        None
    }

    fn is_silent(&self, _: NodeId) -> bool {
        false
    }

    fn probe_replicas(&self, _: &Key, _: NodeId, _: &[NodeId]) {}

    fn pace_of(&self, _: NodeId) -> Duration {
        Duration::ZERO
    }

    fn step_down(&self) {}

    fn pace(&self) -> Duration {
        Duration::ZERO
    }
}

/// The driver of the only node of a cluster.
fn single_node() -> (Arc<Driver>, Arc<View>) {
    single_node_with(Bucket::default())
}

/// The same, where every bucket has these properties.
fn single_node_with(properties: Bucket) -> (Arc<Driver>, Arc<View>) {
    let (one, this) = (ReplicationFactor::new(1).unwrap(), NodeId(1));
    let partitions = PartitionCount::new(8).unwrap();
    let store = Store::over(Arc::new(MemoryEngine::new()), Arc::new(SystemClock), ActorId(1), partitions);
    let layout = Layout::bootstrap(vec![Member { id: this, zone: "z".into(), weight: 1 }], partitions, one).unwrap();
    let view = Arc::new(View::of_layout(this, Arc::new(layout), |_| Liveness::Up));
    let fence = |partition| (PartitionId(partition), Fence::of(view.topology(), PartitionId(partition), this));
    store.partitions().install(view.topology().epoch(), (0..partitions.get()).map(fence)).unwrap();
    let (store, clock) = (Arc::new(store), Clock::start());
    let disk = Disk::start(store.clone(), clock, Duration::from_secs(60), tokio::runtime::Handle::current()).unwrap();
    let driver = Arc::new(Driver {
        local: LocalStore::new(store, disk),
        acks: Acknowledgements::start(),
        replicas: Arc::new(NoReplicas),
        newest_view: Arc::new(|| None),
        clock,
        options: CoordinatorOptions::default(),
        pages: Pages::new(1),
        replies: MemoryBudget::new(1 << 20),
        forwarded_writes: MemoryBudget::new(1 << 20),
        hedges: HedgeBudget::default(),
        hedged_total: Arc::default(),
        commits: Arc::default(),
        buckets: Arc::new(Buckets::new(Bucket { n: one, ..properties })),
        elections: Arc::default(),
        evaluators: Arc::default(),
        transactions: Arc::default(),
        drain: Arc::default(),
        slow: None,
    });
    (driver, view)
}

fn put() -> rondo_storage::store::Change {
    rondo_storage::store::Change {
        context: None,
        blind: rondo_storage::store::BlindPut::Overwrite,
        conflict: rondo_storage::versions::Conflict::Siblings,
        condition: None,
        value: Some("red".into()),
        metadata: rondo_storage::versions::Metadata::default(),
        ttl: None,
        siblings_max: 100,
        edit: None,
        attempt: Default::default(),
        findings: Default::default(),
        further_versions: None,
        durability: rondo_storage::engine::Durability::Fsync,
    }
}

/// The memory engine acknowledges before `update` returns. The disk's writer can do the same.
#[tokio::test]
async fn an_acknowledgement_that_overtakes_its_update_counts() {
    let (driver, view) = single_node();
    let request = WriteRequest {
        key: Key::new("fruit", "apple").unwrap(),
        change: put(),
        n: ReplicationFactor::new(1).unwrap().into(),
        w: ConsistencyLevel::Count(1),
        quorum: QuorumKind::Strict,
        deadline: driver.clock.now() + Duration::from_secs(5),
        origin: Origin::Client { write_id: NonZeroU64::MIN },
        locality: Default::default(),
    };
    let answer = driver.write(request, &view, None).await.result.unwrap();
    assert_eq!((answer.acks, answer.n), (1, 1));
}

async fn forward(driver: &Arc<Driver>, view: &Arc<View>, key: &Key) -> ReplicaReply {
    let write = ForwardedWrite {
        key: key.clone(),
        change: put(),
        n: ReplicationFactor::new(1).unwrap(),
        w: ConsistencyLevel::Count(1),
        quorum: QuorumKind::Strict,
        remaining_ms: 60_000,
        start_within_ms: 2_000,
        is_first: true,
        is_local: false,
    };
    let request = ReplicaRequest::Forward(Box::new(write));
    let remaining = Duration::from_secs(60);
    let arrival = Arrival { planned: Epoch::ANY, remaining, travelled: Duration::ZERO, trace: None };

    let (sender, replied) = tokio::sync::oneshot::channel();
    let reply = Box::new(move |result| drop(sender.send(result)));
    replica::receive(driver, Some(view.clone()), NodeId(2), request, arrival, reply);
    replied.await.unwrap().unwrap()
}

#[tokio::test]
async fn a_forwarded_write_needs_memory_for_large_siblings() {
    let (driver, view) = single_node();
    let (large, small) = (Key::new("b", "large").unwrap(), Key::new("b", "small").unwrap());
    driver.local.store().sibling_sizes().note(&large, Some(8 << 20));

    let of_another_write = driver.forwarded_writes.reservation(None);
    assert!(of_another_write.resize_at_once(24 << 20));
    assert!(matches!(forward(&driver, &view, &large).await, ReplicaReply::Refused(Refusal::Busy)));
    assert!(matches!(forward(&driver, &view, &small).await, ReplicaReply::Forwarded(Ok(_))));

    drop(of_another_write);
    assert!(matches!(forward(&driver, &view, &large).await, ReplicaReply::Forwarded(Ok(_))));
    assert_eq!(driver.forwarded_writes.reserved(), 0);
}

/// A node that is cut off from the others never learns that the fence was lifted.
#[tokio::test(start_paused = true)]
async fn a_lasting_fence_fails_a_strict_read_and_only_delays_a_sloppy_one() {
    let mut fenced = Bucket::default();
    fenced.state.fence = Some(7);
    let (driver, _) = single_node_with(fenced);
    let n = driver.buckets.first_n("fruit");
    let timeout = Duration::from_secs(3);

    let start = driver.clock.now();
    let sloppy = driver.n_after_fence("fruit", n, QuorumKind::Sloppy, start + timeout).await;
    assert_eq!(sloppy, Ok(n));
    assert!((timeout / 3..timeout / 2).contains(&(driver.clock.now() - start)));

    let strict = driver.n_after_fence("fruit", n, QuorumKind::Strict, driver.clock.now() + timeout).await;
    assert!(strict.is_err(), "{strict:?}");
}
