//! Lets the layers above the store keep small, named records in the engine. They are local to this node and are never
//! replicated. Each is a row of [`Keyspace::Meta`] under the prefix `node/`.

use bytes::Bytes;
use smallvec::SmallVec;

use crate::engine::{Durability, EngineError, Keyspace, Write};
use crate::store::{Store, WriteCallback};

impl Store {
    /// Reads a small, durable record of the node by name. Works before [`begin`](Self::begin) too.
    pub fn get_meta(&self, name: &str) -> Result<Option<Bytes>, EngineError> {
        self.core.engine.get(Keyspace::Meta, &note_row(name))
    }

    /// Queues the write of such a record, with an fsync. `done` receives the result.
    pub fn put_meta(&self, name: &str, value: Bytes, done: WriteCallback) -> Result<(), EngineError> {
        let row = Write { keyspace: Keyspace::Meta, key: note_row(name), value: Some(value) };
        // The engine refuses a batch of an older generation, a number that rises with each failed write. This write
        // builds on no other, so it takes the current one.
        self.core.engine.submit(self.core.engine.generation(), SmallVec::from([row]), Durability::Fsync, done)
    }
}

fn note_row(name: &str) -> Bytes {
    Bytes::from([b"node/", name.as_bytes()].concat())
}
