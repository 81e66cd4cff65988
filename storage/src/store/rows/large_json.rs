//! Keeps the parsing of large JSON values off the worker threads, which serve many connections and must not wait (S4).
//!
//! Every write calls [`TroubledKeys::check_json`] once it has read the stored row. If the write is non-blocking and
//! would parse much JSON, it is refused as [`StoreError::NeedsDisk`], and the caller repeats it on a disk thread.
//!
//! The method belongs to `TroubledKeys` because that type remembers the *bulky* keys, whose large values make requests
//! slow even on a healthy disk.

use bytes::Bytes;

use crate::Key;
use crate::store::recovery::troubled_keys::TroubledKeys;
use crate::store::write::{KeyAccess, StoredState};
use crate::store::{Change, IoMode, StoreError};
use crate::versions::document::LARGE_JSON_BYTES;

/// What a write brings to a row.
#[derive(Clone, Copy)]
pub(in crate::store) enum WriteInput<'a> {
    /// A client's request. `None` for the read of a register, which brings no change but may store the current version
    /// again.
    Change(Option<&'a Change>),
    /// The object of another node.
    Envelope(&'a Bytes),
}

impl TroubledKeys {
    /// Refuses a [non-blocking](IoMode::NonBlocking) write that has to parse much JSON, for an edit, a condition, a
    /// document or an index. The key is noted as [bulky](crate::store::Recovery::is_bulky), so that the repeated write
    /// gets more time.
    pub(in crate::store) fn check_json(
        &self,
        access: &KeyAccess<'_>,
        key: &Key,
        state: &StoredState,
        input: WriteInput<'_>,
        mode: IoMode,
    ) -> Result<(), StoreError> {
        let (input_bytes, input_reads_json) = match input {
            WriteInput::Change(Some(change)) => (change.value_bytes(), change.reads_json()),
            WriteInput::Change(None) => (0, false),
            WriteInput::Envelope(envelope) => (envelope.len(), false),
        };
        let stored_bytes = match state {
            StoredState::Found { envelope, .. } => envelope.len(),
            _ => 0,
        };

        // `access` is the key's lock. Its `gate` has the bucket's rule, and `indexing` is set if the bucket has
        // indexes.
        let reads_json = input_reads_json || access.gate.holds_documents() || access.indexing.is_some();
        let is_large = input_bytes.max(stored_bytes) > LARGE_JSON_BYTES;
        if !reads_json || !is_large {
            return Ok(());
        }

        self.note_bulky(key);
        match mode {
            IoMode::NonBlocking => Err(StoreError::NeedsDisk),
            IoMode::Blocking => Ok(()),
        }
    }
}
