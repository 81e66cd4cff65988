//! Tests of the driver with a store in memory.

use super::*;
use crate::request::disk::Disk;
use crate::time::SystemClock;
use rondo_coordinator::{Bucket, ConsistencyLevel, Origin, QuorumKind, ReplicaRequest, ReplyTo};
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

    fn probe_owners(&self, _: &Key, _: NodeId, _: &[NodeId]) {}

    fn pace_of(&self, _: NodeId) -> Duration {
        Duration::ZERO
    }

    fn step_down(&self) {}

    fn pace(&self) -> Duration {
        Duration::ZERO
    }
}

/// The memory engine acknowledges before `update` returns. The disk's writer can do the same.
#[tokio::test]
async fn an_acknowledgement_that_overtakes_its_update_counts() {
    let (one, this) = (ReplicationFactor::new(1).unwrap(), NodeId(1));
    let partitions = PartitionCount::new(8).unwrap();
    let store = Store::over(Arc::new(MemoryEngine::new()), Arc::new(SystemClock), ActorId(1), partitions);
    let layout = Layout::found(vec![Member { id: this, zone: "z".into(), weight: 1 }], partitions, one).unwrap();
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
        replies: Budget::new(1 << 20),
        hedges: HedgeBudget::default(),
        hedged_total: Arc::default(),
        commits: Arc::default(),
        buckets: Arc::new(Buckets::new(Bucket { n: one, ..Bucket::default() })),
        elections: Arc::default(),
        evaluators: Arc::default(),
        transactions: Arc::default(),
        drain: Arc::default(),
        slow: None,
    });
    let request = WriteRequest {
        key: Key::new("fruit", "apple").unwrap(),
        change: rondo_storage::store::Change {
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
            beside: None,
            durability: rondo_storage::engine::Durability::Fsync,
        },
        n: one.into(),
        w: ConsistencyLevel::Count(1),
        quorum: QuorumKind::Strict,
        deadline: driver.clock.now() + Duration::from_secs(5),
        origin: Origin::Client { write_id: NonZeroU64::MIN },
        locality: Default::default(),
    };
    let answer = driver.write(request, &view, None).await.result.unwrap();
    assert_eq!((answer.acks, answer.n), (1, 1));
}
