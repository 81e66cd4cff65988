//! Helpers for the tests of the engine.
#![allow(dead_code, reason = "each test file uses some of the helpers")]

use std::sync::mpsc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rondo_storage_engine::{Batch, Durability, Engine, EngineError, EngineOptions, Keyspace, Write};

/// Options with which a few hundred rows cause many flushes and compactions, and reuse the log's files many times.
pub(crate) fn tiny() -> EngineOptions {
    EngineOptions {
        cache_bytes: 1 << 20,
        memtable_bytes: 8 << 10,
        table_bytes: 16 << 10,
        log_segment_bytes: 16 << 10,
        log_bytes_max: 256 << 10,
        ..EngineOptions::default()
    }
}

/// Waits for the engine's background threads.
#[track_caller]
pub(crate) fn eventually(what: &str, holds: impl FnMut() -> bool) {
    within(20, what, holds);
}

/// Like [`eventually`], for work that takes longer.
#[track_caller]
pub(crate) fn within(seconds: u64, what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(seconds);
    while !holds() {
        assert!(Instant::now() < deadline, "{what}: not within {seconds} s");
        std::thread::park_timeout(Duration::from_millis(1));
    }
}

/// Creates a write that sets a row.
pub(crate) fn put(keyspace: Keyspace, key: &str, value: &str) -> Write {
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    Write { keyspace, key: bytes(key), value: Some(bytes(value)) }
}

/// Creates a write that removes a row.
pub(crate) fn del(keyspace: Keyspace, key: &str) -> Write {
    Write { value: None, ..put(keyspace, key, "") }
}

/// Writes a batch and waits until it is on disk.
pub(crate) fn commit<E: Engine + ?Sized>(engine: &E, batch: Batch) -> Result<(), EngineError> {
    commit_with(engine, batch, Durability::Fsync)
}

/// Writes a batch and waits for its result.
pub(crate) fn commit_with<E: Engine + ?Sized>(
    engine: &E,
    batch: Batch,
    durability: Durability,
) -> Result<(), EngineError> {
    let (done, result) = mpsc::channel();
    let done = Box::new(move |outcome| done.send(outcome).expect("the test waits for the result"));
    engine.submit(engine.generation(), batch, durability, done)?;
    result.recv().expect("`done` is called for every accepted batch")
}

/// Reads a number from the environment, which makes a test run longer.
pub(crate) fn from_env(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap_or_else(|_| panic!("{name} is not a number")))
}

/// Copies a directory with everything in it. Fails if a store has it open, because its files would change during the copy.
pub(crate) fn copy_dir(from: &std::path::Path, to: &std::path::Path) {
    if let Ok(lock) = std::fs::File::open(from.join("LOCK")) {
        // The child process of another test holds the lock for a moment, between fork and exec.
        within(10, "the store in the copied directory ends", || lock.try_lock().is_ok());
        lock.unlock().expect("the lock can be released");
    }

    std::fs::create_dir_all(to).expect("the target directory can be created");
    for entry in std::fs::read_dir(from).expect("the directory can be read") {
        let path = entry.expect("the directory can be read").path();
        let target = to.join(path.file_name().expect("an entry has a name"));
        if path.is_dir() {
            copy_dir(&path, &target);
        } else {
            std::fs::copy(&path, &target).expect("the file can be copied");
        }
    }
}
