//! Keeps work on much JSON from the threads that must not wait (S4).

use bytes::Bytes;

use crate::Key;
use crate::store::recovery::troubled_keys::TroubledKeys;
use crate::store::write::{KeyAccess, StoredState};
use crate::store::{Change, IoMode, StoreError};
use crate::versions::document::LARGE_JSON_BYTES;

/// What a write brings to a row.
#[derive(Clone, Copy)]
pub(in crate::store) enum Sent<'a> {
    /// A client's request. The read of a register has no change, but may write its version again.
    Change(Option<&'a Change>),
    /// The object of another node.
    Envelope(&'a Bytes),
}

impl TroubledKeys {
    /// Refuses a [non-blocking](IoMode::NonBlocking) write for which much JSON has to be read: for an edit, a condition, a document or an index.
    /// The key then [is bulky](crate::store::Recovery::is_bulky), so that the thread which repeats the write gets enough time.
    pub(in crate::store) fn check_json(
        &self,
        access: &KeyAccess<'_>,
        key: &Key,
        state: &StoredState,
        sent: Sent<'_>,
        mode: IoMode,
    ) -> Result<(), StoreError> {
        let (sent_bytes, needs_json) = match sent {
            Sent::Change(Some(change)) => (change.value_bytes(), change.reads_json()),
            Sent::Change(None) => (0, false),
            Sent::Envelope(envelope) => (envelope.len(), false),
        };
        let stored_bytes = if let StoredState::Found { envelope, .. } = state { envelope.len() } else { 0 };
        let reads_json = needs_json || access.gate.holds_documents() || access.indexing.is_some();
        if !reads_json || sent_bytes.max(stored_bytes) <= LARGE_JSON_BYTES {
            return Ok(());
        }
        self.note_bulky(key);
        if mode == IoMode::NonBlocking { Err(StoreError::NeedsDisk) } else { Ok(()) }
    }
}
