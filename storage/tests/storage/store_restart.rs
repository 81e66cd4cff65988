//! S2 across restarts: the storage instance of each start, and whether its reads count
//! (`docs/internals/versions.md#storage-instances`).

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use std::sync::Arc;

use crate::engine_hooks::{Hooks, hooked};
use crate::engine_support::copy_dir;
use crate::store_support::*;
use bytes::Bytes;
use proptest::prelude::Rng;
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::engine::{Durability, Engine, EngineError, EngineStatus, MemoryEngine};
use rondo_storage::store::{
    Change, IoMode, NodeStart, PartitionSyncStatus, ReportedDisk, StartVerdict, Store, StoreError, StoreOptions,
    StoredKey, assess_start,
};
use rondo_storage::versions::ActorId;

/// What a peer remembers after the node has reported this start but no write.
fn start_of(store: &Store) -> ReportedDisk {
    ReportedDisk { start: store.directory().unwrap().start(), durable: 0 }
}

fn evaluated(store: &Store, seen: &[Option<ReportedDisk>]) -> StartVerdict {
    assess_start(&store.directory().unwrap().starts(), seen.iter().copied())
}

#[test]
fn nothing_is_served_before_the_start_is_judged() {
    let machine = Machine::new();
    let store = machine.open();
    assert_eq!(refused(&store, &key("a"), put("1")), StoreError::NotBegun);
    assert_eq!(store.stored(&key("a")), StoredKey::Unknown(None));
    assert_eq!(evaluated(&store, &[]), StartVerdict::Confirmed, "a new directory needs no peer");
    store.begin(StartVerdict::Confirmed, q(8)).unwrap();
    assert_eq!(store.stored(&key("a")), StoredKey::Missing);
    assert!(store.recovery().untrusted().is_empty());
    write(&store, &key("a"), put("1"));
}

#[test]
fn a_confirmed_start_after_a_clean_end_goes_on_as_the_same_instance() {
    let machine = Machine::new();
    let store = machine.start(StartVerdict::Confirmed);
    let first = write(&store, &key("a"), put("1"));
    let announced = start_of(&store);
    machine.stop(store);

    machine.clock.set(NOW_US - 3_600_000_000);
    let store = machine.open();
    assert_eq!(evaluated(&store, &[Some(announced)]), StartVerdict::Confirmed);
    store.begin(StartVerdict::Confirmed, q(8)).unwrap();
    assert_eq!(store.actor(), announced.start.instance);
    for name in ["a", "never written before"] {
        let later = write(&store, &key(name), put("2"));
        assert_eq!(later.dot.actor, first.dot.actor);
        assert!(later.dot.counter > first.dot.counter, "the counters increase although the clock went back an hour");
    }
}

#[test]
fn after_a_crash_the_instance_is_new_and_reads_count() {
    for loss in [CrashLoss::Process, CrashLoss::Power] {
        let machine = Machine::new();
        let store = machine.start(StartVerdict::Confirmed);
        let before = write(&store, &key("a"), put("1"));
        store.tick();
        let announced = start_of(&store);
        machine.crash(store, loss);

        let store = machine.open();
        let verdict = evaluated(&store, &[Some(announced)]);
        assert_eq!(verdict, StartVerdict::Confirmed);
        store.begin(verdict, q(8)).unwrap();
        assert_ne!(store.actor(), before.dot.actor);
        assert_eq!(values(&store, &key("a")), ["1"]);
        assert!(store.recovery().untrusted().is_empty(), "a crash loses no acknowledged write");
        // The peers saw the new instance with this start's counter, which confirms the next start.
        let announced = start_of(&store);
        machine.crash(store, loss);
        assert_eq!(evaluated(&machine.open(), &[Some(announced)]), StartVerdict::Confirmed);
    }
}

/// Other replicas had received and acknowledged the object, but here it was lost in the queue. After the restart, the
/// next write of the key must not cover it.
#[test]
fn a_write_lost_in_a_crash_is_not_covered_by_the_next() {
    let machine = Machine::new();
    let peer = store_over(&Arc::new(MemoryEngine::new()), 99);
    let store = machine.start(StartVerdict::Confirmed);
    let engine = machine.engine.lock().clone();
    engine.hold();
    let lost = store
        .update(&key("a"), &put("acknowledged by other owners"), &[], ANY, IoMode::Blocking, || {
            Some(WriteResults::default().done())
        })
        .unwrap();
    merge(&peer, &key("a"), &lost.object);
    machine.crash(store, CrashLoss::Process);

    let store = machine.start(StartVerdict::Confirmed);
    let next = write(&store, &key("a"), put("later"));
    merge(&peer, &key("a"), &next.object);
    assert_eq!(values(&peer, &key("a")), ["acknowledged by other owners", "later"]);
}

#[test]
fn an_unconfirmed_start_is_a_new_instance_whose_reads_count() {
    let machine = Machine::new();
    let store = machine.start(StartVerdict::Confirmed);
    write(&store, &key("a"), put("1"));
    let before = store.actor();
    machine.stop(store);
    let store = machine.open();
    assert_eq!(evaluated(&store, &[None]), StartVerdict::Unconfirmed);
    store.begin(StartVerdict::Unconfirmed, q(8)).unwrap();
    assert_ne!(store.actor(), before);
    assert_eq!(values(&store, &key("a")), ["1"]);
    assert!(matches!(store.stored(&key("a")), StoredKey::Found(_)));
}

#[test]
fn an_old_copy_of_the_directory_is_found_out() {
    let machine = Machine::new();
    let store = machine.start(StartVerdict::Confirmed);
    write(&store, &key("a"), put("old"));
    machine.stop(store);
    let old = Machine::new();
    copy_dir(&machine.dir.path().join("data"), &old.dir.path().join("data"));
    *old.engine.lock() = Arc::new(machine.engine.lock().crash(CrashLoss::Process));
    *machine.engine.lock() = Arc::new(old.engine.lock().crash(CrashLoss::Process));
    *old.engine.lock() = Arc::new(machine.engine.lock().crash(CrashLoss::Process));
    *machine.engine.lock() = Arc::new(MemoryEngine::new());

    // The node continues without the copy for two starts and reports them to its peer.
    let copied = old.open();
    let last = ReportedDisk { start: NodeStart { counter: 3, instance: ActorId(2) }, durable: 0 };
    let verdict = evaluated(&copied, &[Some(last)]);
    assert_eq!(verdict, StartVerdict::Stale { highest_seen: 3 });
    let before = copied.directory().unwrap().start().instance;
    copied.begin(verdict, q(8)).unwrap();
    assert_ne!(copied.actor(), before);
    assert_eq!(copied.recovery().untrusted().len(), 8);
    let StoredKey::Unknown(Some(read)) = copied.stored(&key("a")) else { panic!("a read from an old copy counts") };
    assert_eq!(values_of(&rondo_storage::versions::Object::decode(&read).unwrap()), ["old"]);
    assert_eq!(copied.stored(&key("never")), StoredKey::Unknown(None));

    // The next start of the copy can be confirmed, and its partitions stay distrusted.
    let announced = start_of(&copied);
    copied.recovery().trust(&[q(8).partition_of(key("a").token())], PartitionSyncStatus::Complete).unwrap();
    old.stop(copied);
    let reopened = old.open();
    assert_eq!(evaluated(&reopened, &[Some(announced)]), StartVerdict::Confirmed);
    reopened.begin(StartVerdict::Confirmed, q(8)).unwrap();
    assert!(matches!(reopened.stored(&key("a")), StoredKey::Found(_)));
    assert_eq!((reopened.recovery().untrusted().len(), reopened.status().untrusted_partitions), (7, 7));
    for partition in reopened.recovery().untrusted() {
        reopened.recovery().trust(&[partition], PartitionSyncStatus::Complete).unwrap();
    }
    assert_eq!(reopened.stored(&key("never")), StoredKey::Missing);
}

#[test]
fn an_engine_behind_the_mark_lost_acknowledged_writes() {
    for clean in [false, true] {
        let machine = Machine::new();
        let store = machine.start(StartVerdict::Confirmed);
        write(&store, &key("a"), put("1"));
        let older = machine.engine.lock().crash(CrashLoss::Process);
        *machine.engine.lock() = Arc::new(older.crash(CrashLoss::Process));
        drop(store);
        let store = machine.start(StartVerdict::Confirmed);
        let before = store.actor();
        write(&store, &key("b"), put("2"));
        // The first tick finds out what is durable, and the second one writes it into the mark.
        store.tick();
        store.tick();
        if clean {
            machine.stop(store)
        } else {
            machine.crash(store, CrashLoss::Process)
        }

        *machine.engine.lock() = Arc::new(older.crash(CrashLoss::Process));
        let store = machine.start(StartVerdict::Confirmed);
        assert_ne!(store.actor(), before);
        assert_eq!(store.recovery().untrusted().len(), 8, "clean: {clean}");
        assert!(matches!(store.stored(&key("a")), StoredKey::Unknown(Some(_))));
        drop(store);
        let store = machine.start(StartVerdict::Confirmed);
        assert_eq!(store.recovery().untrusted().len(), 8, "the next start must remember the loss");
    }
}

/// An engine after a power loss. Its published number is that of the last record on disk.
struct CutTo(Arc<MemoryEngine>, u64);

impl Hooks for CutTo {
    fn inner(&self) -> &dyn Engine {
        &*self.0
    }

    fn status(&self) -> EngineStatus {
        EngineStatus { published: self.1, ..self.0.status() }
    }
}

#[test]
fn the_mark_never_runs_ahead_of_the_disk() {
    let machine = Machine::new();
    let store = machine.start(StartVerdict::Confirmed);
    let lazy = |value: &str| Change { durability: Durability::Interval, ..put(value) };
    let mut on_disk = 0;
    for n in 0..20 {
        write(&store, &key("a"), lazy(&n.to_string()));
        if n % 5 == 0 {
            store.tick();
            on_disk = store.status().engine.published;
        }
    }
    // Barriers that are never written, and ticks that send them.
    let engine = machine.engine.lock().clone();
    engine.hold();
    store
        .update(&key("a"), &lazy("queued"), &[], ANY, IoMode::Blocking, || Some(WriteResults::default().done()))
        .unwrap();
    store.tick();
    store.tick();
    assert!(on_disk < store.status().engine.published, "the test proves nothing: everything was on disk");
    machine.crash(store, CrashLoss::Power);

    let open = |on_disk: u64| {
        let engine = Arc::new(machine.engine.lock().crash(CrashLoss::Power));
        let store = Store::open_with(
            machine.directory().unwrap(),
            &StoreOptions::default(),
            machine.clock.clone(),
            move |_| Ok(hooked(Arc::new(CutTo(engine.clone(), on_disk)))),
        )
        .map(upgraded)
        .unwrap();
        store.begin(StartVerdict::Confirmed, q(8)).unwrap();
        store.recovery().untrusted().len()
    };
    assert_eq!(open(on_disk), 0, "a power loss does not lose durable writes");
    assert_eq!(open(on_disk - 2), 8, "a number below the last barrier is a loss");
}

#[test]
fn an_idle_store_writes_nothing() {
    let machine = Machine::new();
    let store = machine.start(StartVerdict::Confirmed);
    write(&store, &key("a"), put("1"));
    store.tick();
    let published = store.status().engine.published;
    (0..10).for_each(|_| store.tick());
    assert_eq!(store.status().engine.published, published);
}

#[test]
fn notes_of_the_node_are_kept() {
    let machine = Machine::new();
    let store = machine.open();
    assert_eq!(store.get_meta("buckets").unwrap(), None);
    let acks = WriteResults::default();
    store.put_meta("buckets", Bytes::from_static(b"all"), acks.done()).unwrap();
    assert_eq!(acks.take(), [Ok(())]);
    machine.crash(store, CrashLoss::Power);
    assert_eq!(machine.open().get_meta("buckets").unwrap().unwrap(), "all");
}

/// Many starts with random clocks, failed writes, lost objects, crashes and clean shutdowns. No dot may be used twice.
#[test]
fn s2_dots_are_unique_across_any_history() {
    let mut rng = rng();
    for _ in 0..10 {
        let machine = Machine::new();
        let mut dots = Vec::new();
        for _ in 0..12 {
            let mut announced = Vec::new();
            let store = machine.open();
            let verdict = evaluated(&store, &announced);
            store.begin(verdict, q(8)).unwrap();
            announced.push(Some(start_of(&store)));
            for _ in 0..rng.next_u32() % 12 {
                machine.clock.set(NOW_US + u64::from(rng.next_u32()));
                if rng.next_u32().is_multiple_of(6) {
                    machine.engine.lock().fail_next(EngineError::Write("injected".into()));
                }
                if rng.next_u32().is_multiple_of(9) {
                    machine.engine.lock().wipe();
                }
                if let Ok(updated) = store
                    .update(&key("a"), &put("x"), &[], ANY, IoMode::Blocking, || Some(WriteResults::default().done()))
                {
                    dots.push(updated.dot);
                }
            }
            match rng.next_u32() % 3 {
                0 => machine.crash(store, CrashLoss::Process),
                1 => machine.crash(store, CrashLoss::Power),
                _ => machine.stop(store),
            }
        }
        let count = dots.len();
        dots.sort();
        dots.dedup();
        assert!(count > 20 && dots.len() == count, "{} of {count} dots are different", dots.len());
    }
}

#[test]
fn a_sync_covers_the_merges_before_it() {
    let object = write(&store_over(&Arc::new(MemoryEngine::new()), 2), &key("a"), put("1")).object;
    for fails in [false, true] {
        let engine = Arc::new(MemoryEngine::new());
        let store = store_over(&engine, 1);
        engine.hold();
        let (merged, synced) = (WriteResults::default(), WriteResults::default());
        let done = merged.done();
        store.merge(&key("a"), &object, Durability::Interval, ANY, IoMode::Blocking, |_| Some(done)).unwrap();
        store.sync(synced.done()).unwrap();
        if fails {
            engine.fail_next(EngineError::DiskFull);
        }
        engine.step();
        assert_eq!(synced.take(), [], "the merge is done, but not on disk");
        engine.release();
        let expected = if fails { Err(EngineError::DiskFull) } else { Ok(()) };
        assert_eq!((merged.take(), synced.take()), (vec![expected.clone()], vec![expected]));
        let crashed = Arc::new(engine.crash(CrashLoss::Power));
        assert_eq!(values(&store_over(&crashed, 3), &key("a")).is_empty(), fails);
    }
}
