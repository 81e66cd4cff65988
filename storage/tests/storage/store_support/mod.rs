//! Helpers for the tests of the store: a clock that can be set, writes in one line, and recorded acknowledgements.
#![allow(dead_code, reason = "each test file uses some of the helpers")]

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use proptest::test_runner::{RngAlgorithm, TestRng};
use rondo_ring::{ClusterVersion, Epoch, PartitionCount, PartitionId};
use rondo_storage::Key;
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::engine::{Durability, Engine, EngineError, MemoryEngine};
use rondo_storage::store::{
    BlindPut, Change, DataDirectory, DirectoryError, IoMode, MergeOutcome, Rebuild, StartVerdict, Store, StoreError,
    StoreOptions, Updated, WallClock, WriteCallback,
};
use rondo_storage::versions::{ActorId, CausalContext, Conflict, Metadata, Object};

/// Operations without a plan, which every fence accepts.
pub(crate) const ANY: Epoch = Epoch::ANY;
/// A time in 2025, in µs.
pub(crate) const NOW_US: u64 = 1_750_000_000_000_000;

/// A wall clock that can be set, and a steady clock on which time passes only on request.
pub(crate) struct TestClock {
    now_us: AtomicU64,
    steady_ms: AtomicU64,
}

impl TestClock {
    pub(crate) fn at(now_us: u64) -> Arc<Self> {
        Arc::new(Self { now_us: now_us.into(), steady_ms: AtomicU64::new(0) })
    }

    pub(crate) fn set(&self, now_us: u64) {
        self.now_us.store(now_us, Ordering::SeqCst);
    }

    pub(crate) fn pass(&self, time: Duration) {
        self.steady_ms.fetch_add(time.as_millis() as u64, Ordering::SeqCst);
    }
}

impl WallClock for TestClock {
    fn now_us(&self) -> u64 {
        self.now_us.load(Ordering::SeqCst)
    }

    fn steady(&self) -> Duration {
        Duration::from_millis(self.steady_ms.load(Ordering::SeqCst))
    }
}

/// A random generator that returns the same numbers in every run.
pub(crate) fn rng() -> TestRng {
    TestRng::deterministic_rng(RngAlgorithm::ChaCha)
}

pub(crate) fn q(partitions: u16) -> PartitionCount {
    PartitionCount::new(partitions).unwrap()
}

pub(crate) fn key(name: &str) -> Key {
    Key::new("fruit", name).unwrap()
}

pub(crate) fn store_over(engine: &Arc<MemoryEngine>, actor: u64) -> Store {
    store_at(engine, &TestClock::at(NOW_US), actor)
}

pub(crate) fn store_at(engine: &Arc<MemoryEngine>, clock: &Arc<TestClock>, actor: u64) -> Store {
    store_on(engine.clone(), clock.clone(), actor)
}

pub(crate) fn store_on(engine: Arc<dyn Engine>, clock: Arc<TestClock>, actor: u64) -> Store {
    Store::over(engine, clock, ActorId(actor), q(8))
}

/// The store at the cluster version that users have. Every test runs at it, unless it names another one.
pub(crate) fn upgraded(store: Store) -> Store {
    store.follow_cluster_version(ClusterVersion::HIGHEST);
    store
}

/// A store in a cluster that is held at this version.
pub(crate) fn store_held_at(version: ClusterVersion, engine: &Arc<MemoryEngine>, clock: &Arc<TestClock>) -> Store {
    Store::over_at(version, engine.clone(), clock.clone(), ActorId(1), q(8))
}

/// A blind overwrite. The functions below change one field each.
pub(crate) fn put(value: &str) -> Change {
    Change {
        context: None,
        blind: BlindPut::Overwrite,
        conflict: Conflict::Siblings,
        condition: None,
        value: Some(Bytes::copy_from_slice(value.as_bytes())),
        metadata: Metadata::default(),
        ttl: None,
        siblings_max: 100,
        edit: None,
        attempt: Default::default(),
        findings: Default::default(),
        further_versions: None,
        durability: Durability::Fsync,
    }
}

pub(crate) fn sibling(value: &str) -> Change {
    Change { blind: BlindPut::Sibling, ..put(value) }
}

pub(crate) fn after(context: &CausalContext, value: &str) -> Change {
    Change { context: Some(context.clone()), ..put(value) }
}

pub(crate) fn delete() -> Change {
    Change { value: None, ..put("") }
}

/// Records the acknowledgements of several writes.
#[derive(Clone, Default)]
pub(crate) struct WriteResults(Arc<Mutex<Vec<Result<(), EngineError>>>>);

impl WriteResults {
    pub(crate) fn done(&self) -> WriteCallback {
        let acks = self.clone();
        Box::new(move |result| acks.0.lock().push(result))
    }

    pub(crate) fn take(&self) -> Vec<Result<(), EngineError>> {
        std::mem::take(&mut self.0.lock())
    }
}

/// Performs a write that must be acknowledged before the call returns.
pub(crate) fn write(store: &Store, key: &Key, change: Change) -> Updated {
    let acks = WriteResults::default();
    let updated = store.update(key, &change, &[], ANY, IoMode::Blocking, || Some(acks.done())).unwrap();
    assert_eq!(acks.take(), [Ok(())]);
    updated
}

pub(crate) fn refused(store: &Store, key: &Key, change: Change) -> StoreError {
    let acks = WriteResults::default();
    let error = store.update(key, &change, &[], ANY, IoMode::Blocking, || Some(acks.done())).unwrap_err();
    assert_eq!(acks.take(), [], "done must not be called on an error");
    error
}

/// Performs a replica's write that must be acknowledged before the call returns.
pub(crate) fn merge(store: &Store, key: &Key, object: &Bytes) -> MergeOutcome {
    let acks = WriteResults::default();
    let merged = store.merge(key, object, Durability::Fsync, ANY, IoMode::Blocking, |_| Some(acks.done())).unwrap();
    assert_eq!(acks.take(), [Ok(())]);
    merged
}

/// Removes all rows of a partition.
pub(crate) fn remove(store: &Store, partition: PartitionId) {
    let mut removal = store.partitions().remove(partition);
    while removal.advance().unwrap() != Rebuild::Finished {}
}

pub(crate) fn object(store: &Store, key: &Key) -> Object {
    Store::decode(&store.stored(key)).unwrap_or_default()
}

/// Runs the maintenance of a number of seconds: a tick, then the background work.
pub(crate) fn seconds(store: &Store, count: usize) {
    for _ in 0..count {
        store.tick();
        for _ in 0..1_000 {
            if store.recovery().rebuild() != Rebuild::Advanced {
                break;
            }
        }
    }
}

/// The values of all siblings, sorted.
pub(crate) fn values(store: &Store, key: &Key) -> Vec<String> {
    values_of(&object(store, key))
}

pub(crate) fn values_of(object: &Object) -> Vec<String> {
    let text = |value: &Bytes| String::from_utf8(value.to_vec()).unwrap();
    let mut values: Vec<_> = object.siblings.iter().filter_map(|s| s.value.as_ref().map(text)).collect();
    values.sort();
    values
}

/// A data directory, and an engine in memory that outlives the store, like the files of a disk engine.
pub(crate) struct Machine {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) engine: Mutex<Arc<MemoryEngine>>,
    pub(crate) clock: Arc<TestClock>,
    pub(crate) partitions: PartitionCount,
}

impl Machine {
    pub(crate) fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            engine: Mutex::default(),
            clock: TestClock::at(NOW_US),
            partitions: q(8),
        }
    }

    pub(crate) fn directory(&self) -> Result<Arc<DataDirectory>, DirectoryError> {
        DataDirectory::open(&self.dir.path().join("data")).map(Arc::new)
    }

    /// Opens the store without serving.
    pub(crate) fn open(&self) -> Store {
        let options = StoreOptions { reserve_bytes: Some(0), ..Default::default() };
        let engine = self.engine.lock().clone();
        let opened = Store::open_with(self.directory().unwrap(), &options, self.clock.clone(), move |path| {
            fs::create_dir_all(path).unwrap();
            Ok(engine.clone() as Arc<dyn Engine>)
        });
        upgraded(opened.unwrap())
    }

    pub(crate) fn start(&self, verdict: StartVerdict) -> Store {
        let store = self.open();
        store.begin(verdict, self.partitions).unwrap();
        store.registers().set_leased_factors([]);
        store
    }

    /// Replaces the engine with what the next process finds, and drops the store like a killed process.
    pub(crate) fn crash(&self, store: Store, loss: CrashLoss) {
        let mut engine = self.engine.lock();
        let next = engine.crash(loss);
        *engine = Arc::new(next);
        drop(store);
        // Writes that never finish keep the store and its lock alive. A killed process would lose the lock.
        fs::remove_file(self.dir.path().join("data/LOCK")).unwrap();
    }

    /// Shuts the store down cleanly.
    pub(crate) fn stop(&self, store: Store) {
        store.close().unwrap();
        self.crash(store, CrashLoss::Power);
    }
}
