//! Finds the rows with an [intent](crate::versions::intent), by their entries in [`Keyspace::Meta`].

use bytes::Bytes;
use rondo_ring::Epoch;

use super::rows::index::{INTENTS_END, MARK_ROW, intent_row, row_of_intent};
use super::write::StoredState;
use super::{IoMode, Registers, StoreError};
use crate::Key;
use crate::engine::Keyspace;
use crate::versions::intent::Lock;

impl Registers<'_> {
    /// The keys after `after` that have an intent on this disk, in the order of their rows. Fewer than `count` only if there are no
    /// more. Waits for the disk.
    pub fn intents(&self, after: Option<&Key>, count: usize) -> Result<Vec<(Key, Lock)>, StoreError> {
        let mut from =
            after.map_or_else(|| intent_row(&[]).to_vec(), |key| [&intent_row(key.row())[..], &[0]].concat());
        let mut found = Vec::new();
        while found.len() < count {
            let entries = self.core.engine.scan(Keyspace::Meta, &from, Some(INTENTS_END), count - found.len())?;
            let Some((last, _)) = entries.last() else { break };
            from = [last, &[0][..]].concat();
            for (entry, _) in &entries {
                found.extend(self.intent_of(entry)?);
            }
        }
        Ok(found)
    }

    /// A number that changes whenever this disk stores a row whose intent changes keys. `None` if it never has. A backup compares
    /// the marks from before and after its copy. Waits for the disk.
    pub fn mark(&self) -> Result<Option<u64>, StoreError> {
        let row = self.core.engine.get(Keyspace::Meta, MARK_ROW)?;
        Ok(row.and_then(|row| row.first_chunk().copied()).map(u64::from_le_bytes))
    }

    /// Whether this disk has such an intent for the key now. Waits for the disk.
    pub fn has_changing_intent(&self, key: &Key) -> Result<bool, StoreError> {
        let access = self.core.access(key, Epoch::ANY, IoMode::Blocking)?;
        let stored = self.core.stored_state(&access, key, IoMode::Blocking)?;
        Ok(matches!(stored, StoredState::Found { object, .. } if object.intent().is_some_and(|it| it.changes_keys())))
    }

    /// The intent that an entry stands for. An entry whose row has none is removed: the row was lost, or replaced unread.
    fn intent_of(&self, entry: &Bytes) -> Result<Option<(Key, Lock)>, StoreError> {
        let Ok(key) = Key::from_row(row_of_intent(entry)) else {
            return self.core.remove_entry(entry, self.core.engine.generation()).map(|()| None);
        };
        let access = self.core.access(&key, Epoch::ANY, IoMode::Blocking)?;
        let lock = match self.core.stored_state(&access, &key, IoMode::Blocking)? {
            StoredState::Found { object, .. } if !access.gate.has_ended(&object) => {
                object.intent().map(|intent| intent.lock.clone())
            }
            // The repair of a damaged row writes its entry again.
            _ => None,
        };
        if lock.is_none() {
            self.core.remove_entry(entry, access.session.generation)?;
        }
        Ok(lock.map(|lock| (key.clone(), lock)))
    }
}
