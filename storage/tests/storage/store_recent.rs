//! The cache of recent values never returns an older value than the engine (E3).

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use std::collections::VecDeque;
use std::sync::Arc;

use crate::engine_hooks::{Hooks, hooked};
use crate::store_support::*;
use bytes::Bytes;
use parking_lot::Mutex;
use rondo_storage::engine::{Batch, BatchCallback, Durability, Engine, EngineError, Keyspace, MemoryEngine};
use rondo_storage::store::{IoMode, StartVerdict, Store, StoreOptions};

/// Publishes a batch, and calls its `done`, only on request. An engine that commits groups publishes several before it
/// calls the first `done`.
#[derive(Default)]
struct SteppedEngine {
    engine: MemoryEngine,
    submitted: Mutex<VecDeque<(u64, Batch, Durability, BatchCallback)>>,
    published: Mutex<VecDeque<(BatchCallback, Result<(), EngineError>)>>,
    /// Called once, after the next read of an object and before its result is returned.
    during_get: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

impl SteppedEngine {
    fn publish(&self) {
        let (generation, batch, durability, done) = self.submitted.lock().pop_front().unwrap();
        let (sender, receiver) = std::sync::mpsc::channel();
        self.engine
            .submit(generation, batch, durability, Box::new(move |result| sender.send(result).unwrap()))
            .unwrap();
        self.published.lock().push_back((done, receiver.recv().unwrap()));
    }

    fn call_back(&self) {
        let (done, result) = self.published.lock().pop_front().unwrap();
        done(result);
    }
}

impl Hooks for SteppedEngine {
    fn inner(&self) -> &dyn Engine {
        &self.engine
    }

    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let found = self.engine.get(keyspace, key);
        let meanwhile = if keyspace == Keyspace::Objects { self.during_get.lock().take() } else { None };
        meanwhile.into_iter().for_each(|meanwhile| meanwhile());
        found
    }

    fn submit(
        &self,
        generation: u64,
        batch: Batch,
        durability: Durability,
        done: BatchCallback,
    ) -> Result<(), EngineError> {
        self.submitted.lock().push_back((generation, batch, durability, done));
        Ok(())
    }
}

/// A store over such an engine, with these writes of the key `a` in the queue.
fn store_with_queue(machine: &Machine, queued: &[&str]) -> (Store, Arc<SteppedEngine>) {
    let engine = Arc::new(SteppedEngine::default());
    let opened = hooked(engine.clone());
    let store =
        Store::open_with(machine.directory().unwrap(), &StoreOptions::default(), machine.clock.clone(), move |_| {
            Ok(opened.clone())
        })
        .map(upgraded)
        .unwrap();
    store.begin(StartVerdict::Confirmed, q(8)).unwrap();
    for value in queued {
        store
            .update(&key("a"), &put(value), &[], ANY, IoMode::Blocking, || Some(WriteResults::default().done()))
            .unwrap();
    }
    (store, engine)
}

/// Writes of a key are published together. Between their callbacks a reader must not get an earlier one.
#[test]
fn e3_a_read_never_goes_back_in_time() {
    let machine = Machine::new();
    let (store, engine) = store_with_queue(&machine, &["1", "2", "3"]);
    (0..3).for_each(|_| engine.publish());
    for _ in 0..3 {
        assert_eq!(values(&store, &key("a")), ["3"]);
        engine.call_back();
    }
    assert_eq!(values(&store, &key("a")), ["3"]);
}

/// A read begins while a write is in the queue, and ends after that write is done. What the read has found is outdated, so
/// it must not get into the cache: the next write would build on it, and this one would be lost.
#[test]
fn e3_a_slow_read_does_not_hide_a_write() {
    let machine = Machine::new();
    let (store, engine) = store_with_queue(&machine, &["1", "2"]);
    engine.publish();
    engine.call_back();
    let finishes = engine.clone();
    *engine.during_get.lock() = Some(Box::new(move || {
        finishes.publish();
        finishes.call_back();
    }));
    assert_eq!(values(&store, &key("a")), ["1"]);
    assert_eq!(values(&store, &key("a")), ["2"]);
}
