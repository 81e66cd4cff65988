//! An engine that passes its calls on to another one, and lets a test step in. The tests of `node/server` use it too.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use rondo_storage::engine::{
    Batch, BatchCallback, Durability, Engine, EngineError, EngineStatus, Keyspace, Order, Rows, ScanPart,
};

/// The calls of an engine that a test can replace or observe.
pub(crate) trait Hooks: Send + Sync + 'static {
    /// The engine that gets all other calls.
    fn inner(&self) -> &dyn Engine;

    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.inner().get(keyspace, key)
    }

    /// By default nothing is in memory, so every read of a row passes [`get`](Self::get).
    fn get_from_memory(&self, _: Keyspace, _key: &[u8]) -> Option<Result<Option<Bytes>, EngineError>> {
        None
    }

    fn submit(&self, generation: u64, batch: Batch, mode: Durability, done: BatchCallback) -> Result<(), EngineError> {
        self.inner().submit(generation, batch, mode, done)
    }

    fn status(&self) -> EngineStatus {
        self.inner().status()
    }

    /// Follows each scan, with the number of rows that it has examined if the engine tells that.
    fn on_scan(&self, _: Keyspace, _examined: Option<usize>) {}
}

/// Returns an engine with these hooks.
pub(crate) fn hooked(hooks: Arc<dyn Hooks>) -> Arc<dyn Engine> {
    Arc::new(Hooked(hooks))
}

struct Hooked(Arc<dyn Hooks>);

impl Engine for Hooked {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.0.get(keyspace, key)
    }

    fn get_from_memory(&self, keyspace: Keyspace, key: &[u8]) -> Option<Result<Option<Bytes>, EngineError>> {
        self.0.get_from_memory(keyspace, key)
    }

    fn scan_bytes(
        &self,
        keyspace: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Rows, EngineError> {
        self.0.inner().scan_bytes(keyspace, from, to, limit, bytes_max).inspect(|_| self.0.on_scan(keyspace, None))
    }

    fn scan_part(
        &self,
        keyspace: Keyspace,
        from: &[u8],
        to: &[u8],
        order: Order,
        limit: usize,
        examined_max: usize,
    ) -> Result<ScanPart, EngineError> {
        let part = self.0.inner().scan_part(keyspace, from, to, order, limit, examined_max);
        part.inspect(|part| self.0.on_scan(keyspace, Some(part.examined)))
    }

    fn generation(&self) -> u64 {
        self.0.inner().generation()
    }

    fn submit(&self, generation: u64, batch: Batch, mode: Durability, done: BatchCallback) -> Result<(), EngineError> {
        self.0.submit(generation, batch, mode, done)
    }

    fn checkpoint(&self, dir: &Path) -> Result<(), EngineError> {
        self.0.inner().checkpoint(dir)
    }

    fn status(&self) -> EngineStatus {
        self.0.status()
    }

    fn end_threads(&self) {
        self.0.inner().end_threads();
    }

    fn close(&self) -> Result<(), EngineError> {
        self.0.inner().close()
    }
}
