//! Tests of what only the engine in memory can do.

use std::sync::Arc;

use super::*;

fn put(key: &'static str, value: &'static str) -> Batch {
    Batch::from_vec(vec![Write {
        keyspace: Keyspace::Objects,
        key: Bytes::from_static(key.as_bytes()),
        value: Some(Bytes::from_static(value.as_bytes())),
    }])
}

type Outcomes = Arc<Mutex<Vec<Result<(), EngineError>>>>;

fn results() -> (Outcomes, impl Fn() -> BatchCallback) {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let to = Arc::clone(&seen);
    (seen, move || {
        let to = Arc::clone(&to);
        Box::new(move |result| to.lock().push(result))
    })
}

fn value(engine: &MemoryEngine, key: &str) -> Option<Bytes> {
    engine.get(Keyspace::Objects, key.as_bytes()).unwrap()
}

#[test]
fn a_held_batch_is_not_there_until_its_step() {
    let engine = MemoryEngine::new();
    let (seen, done) = results();
    engine.hold();
    engine.submit(0, put("a", "1"), Durability::Fsync, done()).unwrap();
    engine.submit(0, put("b", "2"), Durability::Fsync, done()).unwrap();
    assert_eq!((value(&engine, "a"), engine.waiting()), (None, 2));
    assert!(engine.step());
    assert_eq!((value(&engine, "a").is_some(), value(&engine, "b")), (true, None));
    engine.release();
    assert!(value(&engine, "b").is_some());
    assert_eq!(*seen.lock(), [Ok(()), Ok(())]);
}

#[test]
fn e6_a_batch_queued_behind_a_failure_fails_with_it() {
    let engine = MemoryEngine::new();
    let (seen, done) = results();
    engine.hold();
    engine.fail_next(EngineError::DiskFull);
    engine.submit(0, put("a", "1"), Durability::Fsync, done()).unwrap();
    engine.submit(0, put("b", "2"), Durability::Fsync, done()).unwrap();
    engine.release();
    assert_eq!(*seen.lock(), [Err(EngineError::DiskFull), Err(EngineError::DiskFull)]);
    assert_eq!((engine.generation(), engine.status().failing), (1, true));
    assert_eq!(engine.submit(0, put("c", "3"), Durability::Fsync, done()), Err(super::super::stale()));
    engine.submit(1, put("c", "3"), Durability::Fsync, done()).unwrap();
    assert_eq!((value(&engine, "a"), value(&engine, "b")), (None, None));
    assert!(value(&engine, "c").is_some() && !engine.status().failing);
}

#[test]
fn a_power_cut_takes_what_no_sync_followed() {
    let engine = MemoryEngine::new();
    let (_, done) = results();
    engine.submit(0, put("a", "old"), Durability::Fsync, done()).unwrap();
    engine.submit(0, put("a", "new"), Durability::Interval, done()).unwrap();
    engine.submit(0, put("b", "new"), Durability::Interval, done()).unwrap();
    assert_eq!(value(&engine.crash(CrashLoss::Process), "a").unwrap(), "new");
    let after = engine.crash(CrashLoss::Power);
    assert_eq!((value(&after, "a").unwrap(), value(&after, "b")), (Bytes::from_static(b"old"), None));
    assert_eq!(engine.get(Keyspace::Objects, b"a"), Err(EngineError::Closed));
}

#[test]
fn damage_is_unknown_until_it_is_written_over() {
    let engine = MemoryEngine::new();
    let (_, done) = results();
    engine.submit(0, put("a", "1"), Durability::Fsync, done()).unwrap();
    engine.damage_row(Keyspace::Objects, b"a");
    assert!(matches!(engine.get(Keyspace::Objects, b"a"), Err(EngineError::Damaged(_))));
    assert!(matches!(engine.scan(Keyspace::Objects, b"", None, 9), Err(EngineError::Damaged(_))));
    engine.submit(0, put("a", "2"), Durability::Fsync, done()).unwrap();
    assert_eq!(value(&engine, "a").unwrap(), "2");
}

#[test]
fn damage_that_is_given_up_is_missing() {
    let engine = MemoryEngine::new();
    let (_, done) = results();
    for key in ["a", "b", "c"] {
        engine.submit(0, put(key, "1"), Durability::Fsync, done()).unwrap();
    }
    engine.damage_row(Keyspace::Objects, b"b");
    let found = engine.damage();
    assert_eq!(found, [Damage::of_row(Keyspace::Objects, "b".into())]);
    engine.give_up(&found[0]);
    assert!(engine.damage().is_empty() && value(&engine, "b").is_none());
    assert_eq!(engine.scan(Keyspace::Objects, b"", None, 9).unwrap().len(), 2);
}

#[test]
fn a_disk_that_answers_no_read_loses_nothing() {
    let engine = MemoryEngine::new();
    let (_, done) = results();
    engine.submit(0, put("a", "1"), Durability::Fsync, done()).unwrap();
    engine.refuse_reads();
    assert!(matches!(engine.get(Keyspace::Objects, b"a"), Err(EngineError::Read(_))));
    assert_eq!(engine.get_from_memory(Keyspace::Objects, b"a"), None);
    engine.answer_reads();
    assert!(engine.damage().is_empty() && value(&engine, "a").is_some());
}
