//! Finds the registers on this disk that have an [intent](crate::versions::intent): a transaction's lock on the key,
//! with the change that the transaction wants to make.
//!
//! Each such register has an entry in [`Keyspace::Meta`], which is written in the same batch as its row. So the sweeper
//! that resolves abandoned transactions, and backups, can find all intents without a scan of the objects.

use bytes::Bytes;
use rondo_ring::Epoch;

use super::rows::index::{INTENTS_END, MARK_ROW, intent_row, row_of_intent};
use super::write::StoredState;
use super::{IoMode, Registers, StoreError};
use crate::Key;
use crate::engine::Keyspace;
use crate::versions::intent::Lock;

impl Registers<'_> {
    /// Returns the keys after `after` that have an intent on this disk, in the order of their rows. There are fewer
    /// than `count` only if no more follow. Waits for the disk.
    pub fn intents(&self, after: Option<&Key>, count: usize) -> Result<Vec<(Key, Lock)>, StoreError> {
        self.intents_where(after, count, |_| true)
    }

    /// Like [`intents`](Self::intents), but returns only the keys that `is_wanted` accepts. The others do not count
    /// towards `count`.
    pub fn intents_where(
        &self,
        after: Option<&Key>,
        count: usize,
        is_wanted: impl Fn(&Key) -> bool,
    ) -> Result<Vec<(Key, Lock)>, StoreError> {
        // Appending a zero byte to a key gives the smallest key after it.
        let mut from = match after {
            Some(key) => [&intent_row(key.row())[..], &[0]].concat(),
            None => intent_row(&[]).to_vec(),
        };

        let mut found = Vec::new();
        while found.len() < count {
            let entries = self.core.engine.scan(Keyspace::Meta, &from, Some(INTENTS_END), count - found.len())?;
            let Some((last, _)) = entries.last() else { break };
            from = [last, &[0][..]].concat();

            for (entry, _) in &entries {
                if let Some((key, lock)) = self.intent_of(entry)?
                    && is_wanted(&key)
                {
                    found.push((key, lock));
                }
            }
        }
        Ok(found)
    }

    /// A number that changes whenever this disk stores the intent of a writing transaction. `None` if it never has.
    ///
    /// A backup compares this number, the *mark*, from before and after its copy, to learn whether such a transaction
    /// ran meanwhile. Transactions that only read or check keys do not count. Waits for the disk.
    pub fn mark(&self) -> Result<Option<u64>, StoreError> {
        let row = self.core.engine.get(Keyspace::Meta, MARK_ROW)?;
        Ok(row.and_then(|row| row.first_chunk().copied()).map(u64::from_le_bytes))
    }

    /// Whether the key now has the intent of a transaction that may change keys. Waits for the disk.
    pub fn has_changing_intent(&self, key: &Key) -> Result<bool, StoreError> {
        // Locks the key. `Epoch::ANY` marks work that was planned with no topology, and so is never refused as
        // outdated.
        let access = self.core.access(key, Epoch::ANY, IoMode::Blocking)?;
        let stored = self.core.stored_state(&access, key, IoMode::Blocking)?;

        let StoredState::Found { object, .. } = stored else { return Ok(false) };
        Ok(object.intent().is_some_and(|intent| intent.changes_keys()))
    }

    /// Looks up the intent that an entry stands for. If the row has no intent, the entry is removed. Such an entry is
    /// left over when a row is lost, or is replaced without being read.
    fn intent_of(&self, entry: &Bytes) -> Result<Option<(Key, Lock)>, StoreError> {
        let Ok(key) = Key::from_row(row_of_intent(entry)) else {
            self.core.remove_entry(entry, self.core.engine.generation())?;
            return Ok(None);
        };

        let access = self.core.access(&key, Epoch::ANY, IoMode::Blocking)?;
        // A row from before the bucket last changed its mode (`has_ended`) does not count.
        let lock = match self.core.stored_state(&access, &key, IoMode::Blocking)? {
            StoredState::Found { object, .. } if !access.gate.has_ended(&object) => {
                object.intent().map(|intent| intent.lock.clone())
            }
            // The entry of a damaged row can go too, because the repair of the row writes it again.
            _ => None,
        };

        let Some(lock) = lock else {
            self.core.remove_entry(entry, access.session.generation)?;
            return Ok(None);
        };
        Ok(Some((key.clone(), lock)))
    }
}
