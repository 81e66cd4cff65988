//! An observer learns of the writes on this disk.

use std::sync::Arc;

use bytes::Bytes;

use crate::store::Store;

/// Learns of all writes of objects, in the order of their publication. What is copied from another owner to fill a
/// partition, and what expires, is no write.
pub trait WriteObserver: Send + Sync {
    /// Called on the writer's thread before the write is acknowledged, with the row of the key and the new envelope. Must
    /// not block, and must not call the store.
    fn written(&self, row: &Bytes, envelope: &Bytes);
}

impl Store {
    /// Sets the observer of all further writes. A second call does nothing.
    pub fn observe(&self, observer: Arc<dyn WriteObserver>) {
        // An observer that is there already stays.
        let _ = self.inner.observer.set(observer);
    }
}
