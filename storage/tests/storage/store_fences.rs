//! S5: once a topology is installed, no older plan is carried out, and no write that was accepted before is still on
//! its way.

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use std::sync::Arc;

use crate::engine_hooks::{Hooks, hooked};
use crate::store_support::*;
use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::{Epoch, NodeId, PartitionId, PartitionSet};
use rondo_storage::engine::{Durability, Engine, EngineError, Keyspace, MemoryEngine};
use rondo_storage::store::{Fence, IoMode, ListRange, StartVerdict, Store, StoreError, StoredKey, Updated};

/// Fences for all partitions that accept this epoch and later ones.
fn fences(from: u64) -> impl Iterator<Item = (PartitionId, Fence)> {
    (0..8).map(move |partition| (PartitionId(partition), Fence { from: Epoch(from), upto: Epoch::ANY }))
}

/// A client's write that was planned with this epoch.
fn planned(store: &Store, epoch: u64, acks: &WriteResults) -> Result<Updated, StoreError> {
    store.update(&key("a"), &put("1"), &[], Epoch(epoch), IoMode::Blocking, || Some(acks.done()))
}

#[test]
fn s5_a_write_is_waited_for_or_refused() {
    let engine = Arc::new(MemoryEngine::new());
    let store = store_over(&engine, 1);
    store.partitions().install(Epoch(1), fences(1)).unwrap();
    engine.hold();
    let (early, late) = (WriteResults::default(), WriteResults::default());
    let first = planned(&store, 1, &early).unwrap();
    let earlier = store.partitions().raise_fences(Epoch(2), fences(2)).unwrap();
    assert!(!store.are_done(earlier));
    assert_eq!(planned(&store, 1, &late).unwrap_err(), StoreError::Moved);
    let again =
        store.merge(&key("a"), &first.object, Durability::Fsync, Epoch(1), IoMode::Blocking, |_| Some(late.done()));
    assert_eq!(again, Err(StoreError::Moved), "nothing would be written, but it must not be acknowledged either");
    planned(&store, 2, &late).unwrap();
    assert_eq!(engine.waiting(), 2);
    engine.step();
    assert_eq!((early.take(), late.take()), (vec![Ok(())], vec![]));
    assert!(store.are_done(earlier), "a later write must not delay the installation");
    engine.release();
    assert_eq!(late.take(), [Ok(())]);
}

#[test]
fn s5_an_installation_returns_after_the_writes_before_it() {
    let engine = Arc::new(MemoryEngine::new());
    let store = store_over(&engine, 1);
    store.partitions().install(Epoch(1), fences(1)).unwrap();
    engine.hold();
    let acks = WriteResults::default();
    planned(&store, 1, &acks).unwrap();
    std::thread::scope(|scope| {
        let store = &store;
        let installations =
            [2, 3].map(|epoch| scope.spawn(move || store.partitions().install(Epoch(epoch), fences(epoch))));
        while store.read(&key("a"), Epoch(2)).is_ok() {
            std::thread::yield_now();
        }
        let are_waiting = installations.iter().all(|installation| !installation.is_finished());
        engine.release();
        installations.into_iter().for_each(|installation| installation.join().unwrap().unwrap());
        assert!(are_waiting, "an installation returned while the write was still in the queue");
    });
    assert_eq!(acks.take(), [Ok(())]);
    assert_eq!(store.read(&key("a"), Epoch(2)), Err(StoreError::Moved), "the order of the installations is not known");
    assert!(store.read(&key("a"), Epoch(3)).is_ok());
}

/// A node that reads do not ask takes no write of a newer topology before it has installed it.
#[test]
fn s5_a_plan_can_be_too_new() {
    let store = store_over(&Arc::default(), 1);
    let fence = |upto| (0..8).map(move |p| (PartitionId(p), Fence { from: Epoch(1), upto: Epoch(upto) }));
    store.partitions().install(Epoch(4), fence(4)).unwrap();
    let acks = WriteResults::default();
    assert_eq!(planned(&store, 5, &acks).unwrap_err(), StoreError::Moved);
    assert_eq!(store.read(&key("a"), Epoch(5)), Ok(StoredKey::Missing));
    store.partitions().install(Epoch(5), fence(5)).unwrap();
    planned(&store, 5, &acks).unwrap();
}

/// An engine in which something can happen while an operation reads a row.
struct Interruptible {
    engine: MemoryEngine,
    interruption: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

impl Interruptible {
    fn open() -> (Arc<Self>, Arc<Store>) {
        let engine = Arc::new(Self { engine: MemoryEngine::new(), interruption: Mutex::default() });
        let store = store_on(hooked(engine.clone()), TestClock::at(NOW_US), 1);
        store.partitions().install(Epoch(1), fences(1)).unwrap();
        (engine, Arc::new(store))
    }

    /// Calls `act` once, before the next row is read.
    fn interrupt(&self, act: impl FnOnce() + Send + 'static) {
        *self.interruption.lock() = Some(Box::new(act));
    }
}

impl Hooks for Interruptible {
    fn inner(&self) -> &dyn Engine {
        &self.engine
    }

    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let interruption = self.interruption.lock().take();
        interruption.into_iter().for_each(|act| act());
        self.engine.get(keyspace, key)
    }
}

/// The fence is raised while a write reads the object that it changes. If the write had been compared with the fence
/// before it was counted as in flight, the topology would count as installed, and the write would follow.
#[test]
fn s5_no_write_slips_through_between_the_comparison_and_the_queue() {
    let (engine, store) = Interruptible::open();
    let is_installed = Arc::new(Mutex::new(None));
    let (raising, result) = (store.clone(), is_installed.clone());
    engine.interrupt(move || {
        let earlier = raising.partitions().raise_fences(Epoch(2), fences(2)).unwrap();
        *result.lock() = Some(raising.are_done(earlier));
    });
    let written = planned(&store, 1, &WriteResults::default());
    assert!(written.is_err() || *is_installed.lock() == Some(false), "the topology was installed before the write");
}

/// The partition moves on and is removed while a read is about to look for its row.
#[test]
fn s5_a_read_does_not_miss_what_was_removed_meanwhile() {
    let (engine, store) = Interruptible::open();
    write(&store, &key("a"), put("1"));
    let moving = store.clone();
    engine.interrupt(move || {
        moving.partitions().install(Epoch(2), fences(2)).unwrap();
        remove(&moving, q(8).partition_of(key("a").token()));
    });
    assert_eq!(store.read(&key("a"), Epoch(1)), Err(StoreError::Moved));
    assert_eq!(store.read(&key("a"), Epoch(2)), Ok(StoredKey::Missing));
}

#[test]
fn s5_a_start_accepts_no_plan_before_an_installation() {
    let machine = Machine::new();
    let store = machine.start(StartVerdict::Confirmed);
    store.partitions().install(Epoch(7), fences(5)).unwrap();
    planned(&store, 5, &WriteResults::default()).unwrap();
    machine.stop(store);

    let store = machine.open();
    assert_eq!(store.partitions().install(Epoch(7), fences(5)), Err(StoreError::NotBegun));
    store.begin(StartVerdict::Confirmed, q(8)).unwrap();
    assert_eq!(store.read(&key("a"), Epoch(7)), Err(StoreError::Moved));
    assert_eq!(planned(&store, 7, &WriteResults::default()).unwrap_err(), StoreError::Moved);
    assert_eq!(values(&store, &key("a")), ["1"], "operations without a plan are accepted");
    store.partitions().install(Epoch(7), fences(5)).unwrap();
    assert!(matches!(store.read(&key("a"), Epoch(5)), Ok(StoredKey::Found(_))));
}

/// A fallback coordinates writes too. Its hints are delivered according to the topology that it has installed.
#[test]
fn s5_holds_for_writes_that_are_kept_as_hints() {
    let engine = Arc::new(MemoryEngine::new());
    let store = store_over(&engine, 1);
    store.partitions().install(Epoch(2), fences(2)).unwrap();
    engine.hold();
    let acks = WriteResults::default();
    let hinted = |epoch| store.hints().update(&key("a"), &put("1"), &[NodeId(7)], Epoch(epoch), || Some(acks.done()));
    assert_eq!(hinted(1).unwrap_err(), StoreError::Moved);
    hinted(2).unwrap();
    let earlier = store.partitions().raise_fences(Epoch(3), fences(3)).unwrap();
    assert!(!store.are_done(earlier));
    engine.release();
    assert!(store.are_done(earlier));
    assert_eq!(acks.take(), [Ok(())]);
    assert_eq!(store.hints().read(&key("a"), Epoch(2)), Err(StoreError::Moved));
    assert_eq!(store.hints().read(&key("a"), Epoch(3)).unwrap().targets, [NodeId(7)]);
}

#[test]
fn s5_a_listing_does_not_cover_partitions_that_moved() {
    let store = store_over(&Arc::default(), 1);
    store.partitions().install(Epoch(1), fences(1)).unwrap();
    write(&store, &key("a"), put("1"));
    let moved = q(8).partition_of(key("a").token());
    store.partitions().install(Epoch(2), fences(2).filter(|(partition, _)| *partition == moved)).unwrap();
    let mut partitions = PartitionSet::empty(q(8));
    (0..8).for_each(|partition| partitions.insert(PartitionId(partition)));
    let range =
        ListRange { bucket: "fruit".into(), selection: Default::default(), after: None, partitions, keys: vec![] };
    let page = |epoch| store.list(&range, Epoch(epoch), 10, 1 << 20).unwrap();
    assert_eq!((page(1).rows, page(1).untrusted.iter().collect::<Vec<_>>()), (vec![], vec![moved]));
    assert_eq!((page(2).rows.len(), page(2).untrusted.len()), (1, 0));
}

/// The same holds for a node that is in the table, but too late in the order for the key's bucket.
#[test]
fn s5_a_plan_can_be_too_new_for_one_bucket() {
    let (store, acks) = (store_over(&Arc::default(), 1), WriteResults::default());
    store.stability().follow_places((0..8).map(|partition| (PartitionId(partition), Some(2))));
    store.partitions().install(Epoch(4), fences(1)).unwrap();
    for (n, epoch, is_accepted) in [(3, 5, true), (2, 5, false), (2, 4, true)] {
        store.stability().follow_replication(&[(String::new(), n)].into()).unwrap();
        assert_eq!(planned(&store, epoch, &acks).is_ok(), is_accepted, "N = {n}, planned with {epoch}");
    }
}
