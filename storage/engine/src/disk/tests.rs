//! Tests that need access to the internals of the engine.

use std::fs;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use super::core::Snapshot;
use super::*;
use crate::Write;

fn small() -> EngineOptions {
    EngineOptions { log_segment_bytes: 64 << 10, log_bytes_max: 256 << 10, ..EngineOptions::default() }
}

fn open(dir: &Path, options: &EngineOptions) -> DiskEngine {
    DiskEngine::open(dir, options).unwrap()
}

fn batch(key: &str, value: &str) -> Batch {
    let (key, value) = (Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(value.as_bytes()));
    Batch::from_vec(vec![Write { keyspace: Keyspace::Objects, key, value: Some(value) }])
}

/// Writes a batch and waits for its result.
fn commit(engine: &DiskEngine, batch: Batch, durability: Durability) -> Result<(), EngineError> {
    let (done, result) = mpsc::channel();
    let done = Box::new(move |outcome| done.send(outcome).unwrap());
    engine.submit(engine.generation(), batch, durability, done)?;
    result.recv().unwrap()
}

fn has(engine: &DiskEngine, key: &str) -> bool {
    engine.get(Keyspace::Objects, key.as_bytes()).unwrap().is_some()
}

fn until(engine: &DiskEngine, what: &str, mut holds: impl FnMut(&EngineStatus) -> bool) {
    let (_open, nothing) = mpsc::channel::<()>();
    for _ in 0..600 {
        if holds(&engine.status()) {
            return;
        }
        assert_eq!(nothing.recv_timeout(Duration::from_millis(100)), Err(mpsc::RecvTimeoutError::Timeout));
    }
    panic!("timed out waiting for {what}: {:?}", engine.status());
}

#[test]
fn e6_the_writer_fails_a_batch_that_was_queued_before_a_failure() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path(), &small());
    let (done, result) = mpsc::channel();
    let done: BatchCallback = Box::new(move |outcome| done.send(outcome).unwrap());
    engine.core.generation.fetch_add(1, Ordering::SeqCst);
    let pending = QueuedBatch {
        claim: SpaceClaim::new(&Batch::new(), 0, BatchPurpose::Upkeep),
        batch: batch("stale", "value"),
        generation: 0,
        durability: Durability::Fsync,
        is_copy: false,
        bytes: 0,
        done,
    };
    engine.queue.send(Command::Batch(pending)).unwrap();
    assert_eq!(result.recv().unwrap(), Err(super::super::stale()));
    assert!(!has(&engine, "stale"));
}

#[test]
fn interval_writes_are_answered_before_and_synced_within_the_interval() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path(), &EngineOptions { sync_interval_ms: 60_000, ..EngineOptions::default() });
    for round in 0..20 {
        commit(&engine, batch(&format!("key {round}"), "value"), Durability::Interval).unwrap();
    }
    assert_eq!(engine.status().fsyncs_total, 0);
    engine.close().unwrap();
    assert_eq!(engine.status().fsyncs_total, 1, "close syncs the log");
    drop(engine);

    let engine = open(dir.path(), &EngineOptions { sync_interval_ms: 10, ..EngineOptions::default() });
    commit(&engine, batch("soon", "value"), Durability::Interval).unwrap();
    until(&engine, "a sync", |status| status.fsyncs_total == 1);
}

#[test]
fn an_engine_at_rest_gives_the_memory_of_its_memtables_back() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path(), &EngineOptions::default());
    let value = "v".repeat(64 << 10);
    for number in 0..40 {
        commit(&engine, batch(&format!("key {number}"), &value), Durability::Interval).unwrap();
    }
    assert!(engine.status().memtable_bytes > 2 << 20);
    until(&engine, "empty memtables", |status| status.memtable_bytes < 1 << 20);
    assert!(has(&engine, "key 0") && has(&engine, "key 39"));
}

#[test]
fn an_engine_with_few_writes_or_on_a_full_disk_keeps_no_spare_segments() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path(), &EngineOptions { log_bytes_max: 1 << 20, ..small() });
    let spares = || fs::read_dir(dir.path().join("spare")).map_or(0, Iterator::count);
    let write = |len| commit(&engine, batch("key", &"v".repeat(len)), Durability::Interval).unwrap();
    let make_spares = || {
        until(&engine, "spares", |_| {
            (0..3).for_each(|_| write(30 << 10));
            spares() > 3
        });
    };
    make_spares();
    engine.set_reserve(u64::MAX);
    until(&engine, "no spares on a full disk", |_| {
        write(30 << 10);
        spares() == 0
    });
    engine.set_reserve(0);
    make_spares();
    until(&engine, "no spares during a trickle of writes", |_| {
        write(1);
        spares() == 0
    });
}

/// Rows are replaced, removed, flushed and merged before a running scan reads them.
#[test]
fn a_scan_under_way_keeps_what_it_will_read() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path(), &EngineOptions { memtable_bytes: 256 << 10, table_bytes: 64 << 10, ..small() });
    let write = |turn: usize, value: Option<Bytes>| {
        let (new, write) =
            (Some(Bytes::from_static(b"after")), |key, value| Write { keyspace: Keyspace::Objects, key, value });
        let writes = (0..200_u8).flat_map(|number| {
            let again = write(Bytes::from(vec![number, number, turn as u8 % 3]), value.clone());
            [again, write(Bytes::from(vec![number, 0xFF, turn as u8]), new.clone())]
        });
        commit(&engine, writes.collect(), Durability::Interval).unwrap();
    };
    (0..3).for_each(|turn| write(turn, Some(Bytes::from_static(b"before"))));
    assert_eq!(engine.status().flushes_total, 0, "all versions went to one memtable");
    let (snapshot, contents) = Snapshot::take(&*engine.core, Keyspace::Objects);
    let mut turn = 3;
    until(&engine, "merged tables", |status| {
        (0..10).for_each(|_| {
            write(turn, None);
            turn += 1;
        });
        status.compactions_total > 1 && turn > 20
    });
    let rows: Vec<_> =
        contents.scan(Keyspace::Objects, &[], None, Order::Ascending, snapshot.number).map(Result::unwrap).collect();
    let (new, old): (Vec<_>, Vec<_>) = rows.iter().partition(|row| row.key[1] == 0xFF);
    assert_eq!((new.len(), old.len()), (600, 600));
    assert!(old.iter().all(|row| row.value.as_ref().unwrap() == "before"));
    drop(snapshot);
    assert!(engine.core.snapshots.lock().iter().all(Vec::is_empty));
    let left = engine.scan(Keyspace::Objects, &[], None, usize::MAX).unwrap();
    assert!(left.iter().all(|(_, value)| value == "after"));
}

/// A range of many removed rows is examined in parts, so that no call takes long.
#[test]
fn a_scan_can_stop_among_removed_rows() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path(), &EngineOptions::default());
    let key = |number: usize| Bytes::from(format!("{number:04}"));
    let write = |numbers: std::ops::Range<usize>, value: Option<Bytes>| {
        let writes = numbers.map(|n| Write { keyspace: Keyspace::Names, key: key(n), value: value.clone() });
        commit(&engine, writes.collect(), Durability::Interval).unwrap();
    };
    write(0..1_000, Some(Bytes::new()));
    write(1..999, None);
    let (mut from, mut found, mut parts) = (key(0), Vec::new(), 0);
    loop {
        let ScanPart { rows, stopped_at, .. } =
            engine.scan_part(Keyspace::Names, &from, b"z", Order::Ascending, 10, 100).unwrap();
        let last = stopped_at.or(rows.last().map(|(key, _)| key.clone()));
        found.extend(rows.into_iter().map(|(key, _)| key));
        let Some(last) = last else { break };
        (from, parts) = ([&last[..], &[0]].concat().into(), parts + 1);
    }
    assert_eq!(found, [key(0), key(999)]);
    assert!(parts >= 10, "{parts}");
}

/// Rows, newer rows and removals lie in memtables and in tables of several levels.
#[test]
fn a_descending_scan_has_the_rows_of_an_ascending_one() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path(), &EngineOptions { memtable_bytes: 64 << 10, ..EngineOptions::default() });
    let mut random = rondo_ring::Random::new(1);
    let key = |number: u64| Bytes::from([&(number * 13).to_be_bytes()[6..], &[b'k'; 300]].concat());
    for keyspace in [Keyspace::Objects, Keyspace::Names] {
        for _ in 0..100 {
            let write = |_| {
                let value = (random.below(4) > 0).then(|| Bytes::from(random.below(1_000).to_string()));
                Write { keyspace, key: key(random.below(5_000)), value }
            };
            commit(&engine, (0..100).map(write).collect(), Durability::Interval).unwrap();
        }
        until(&engine, "merged tables", |status| status.compactions_total > 0);
        for _ in 0..50 {
            let (from, to, limit) = (key(random.below(5_000)), key(random.below(5_000)), 1 + random.index(2_000));
            let all = engine.scan(keyspace, &from, Some(&to), usize::MAX).unwrap();
            let part = engine.scan_part(keyspace, &from, &to, Order::Descending, limit, usize::MAX).unwrap();
            assert!(part.rows.into_iter().eq(all.into_iter().rev().take(limit)));
        }
    }
}

/// Rows in a table survive the loss of the log. The rows of the same batch in another keyspace must survive it too.
#[test]
fn e1_a_batch_is_in_tables_whole_or_not_at_all() {
    let dir = tempfile::tempdir().unwrap();
    let options = EngineOptions { memtable_bytes: 64 << 10, sync_interval_ms: 60_000, ..EngineOptions::default() };
    let engine = open(dir.path(), &options);
    for written in 0..400 {
        let key = Bytes::from(format!("key {written:06}"));
        let object = Write { keyspace: Keyspace::Objects, key: key.clone(), value: Some(Bytes::from(vec![7; 1_000])) };
        let name = Write { keyspace: Keyspace::Names, key, value: Some(Bytes::new()) };
        commit(&engine, Batch::from_vec(vec![object, name]), Durability::Interval).unwrap();
    }
    until(&engine, "tables", |status| status.flushes_total > 1);
    drop(engine);
    for segment in fs::read_dir(log_dir(dir.path())).unwrap() {
        fs::remove_file(segment.unwrap().path()).unwrap();
    }
    let engine = open(dir.path(), &options);
    let keys = |keyspace| {
        let rows = engine.scan(keyspace, b"", None, usize::MAX).unwrap();
        rows.into_iter().map(|(key, _)| key).collect::<Vec<_>>()
    };
    let (objects, names) = (keys(Keyspace::Objects), keys(Keyspace::Names));
    assert!(objects.len() > 10, "{} objects are left", objects.len());
    assert_eq!(objects, names);
}

/// The callbacks of the store hold the engine. The last callback may run after all other handles were dropped.
#[test]
fn the_last_handle_may_be_dropped_on_the_writers_own_thread() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Arc::new(open(dir.path(), &small()));
    let (done, dropped) = mpsc::channel();
    let (held, go) = (Arc::clone(&engine), Arc::new(std::sync::Barrier::new(2)));
    let wait = Arc::clone(&go);
    let last = Box::new(move |outcome| {
        wait.wait();
        drop(held);
        done.send(outcome).unwrap();
    });
    engine.submit(0, batch("last", "value"), Durability::Fsync, last).unwrap();
    drop(engine);
    go.wait();
    dropped.recv_timeout(Duration::from_secs(20)).unwrap().unwrap();
    assert!(has(&open(dir.path(), &small()), "last"));
}

/// Removals and the rows that they hide take space until both are merged.
#[test]
fn the_space_of_removed_rows_is_given_back() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path(), &EngineOptions { memtable_bytes: 256 << 10, table_bytes: 64 << 10, ..small() });
    let key = |number: u32| Bytes::from(number.wrapping_mul(0x9E37_79B9).to_be_bytes().to_vec());
    let write = |value: fn(u32) -> Option<Bytes>| {
        for number in 0..4_000 {
            let write = Write { keyspace: Keyspace::Objects, key: key(number), value: value(number) };
            commit(&engine, Batch::from_vec(vec![write]), Durability::Interval).unwrap();
        }
    };
    // Random values, which do not compress.
    write(|number| {
        let mut random = rondo_ring::Random::new(number.into());
        Some((0..125).flat_map(|_| random.bits().to_le_bytes()).collect())
    });
    until(&engine, "tables", |status| status.table_bytes > 3 << 20);
    write(|_| None);
    // These writes cause a flush of what is still in memory.
    let filler = Write { keyspace: Keyspace::Meta, key: key(0), value: Some(Bytes::from(vec![7; 300 << 10])) };
    (0..2).for_each(|_| commit(&engine, Batch::from_vec(vec![filler.clone()]), Durability::Interval).unwrap());
    until(&engine, "free space", |status| status.table_bytes < 600 << 10);
}
