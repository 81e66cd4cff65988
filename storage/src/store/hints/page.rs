//! Reads stored hints: page by page for hinted handoff, by key for a sloppy read, and by range of tokens for a listing.
//!
//! A hint's *target* is the node that it is kept for. The hint's row key is the target followed by the object's row
//! key:
//!
//! ```text
//! target | token | bucket | key
//!          `-- object's row key
//! ```
//!
//! So the hints for one target are one range, whereas the hints for one key take a look-up for each target.
//!
//! The list of targets comes from `self.account`, which counts each target's hints in memory. While some hints are
//! damaged, that list may be incomplete, and `is_certain` is false.

use bytes::Bytes;
use rondo_ring::{Epoch, NodeId, Token};

use super::{Hint, HintPage, KeyHints, ROWS_AT_ONCE, row};
use crate::Key;
use crate::engine::Keyspace;
use crate::store::{Hints, StoreError, StoredKey};
use crate::versions::Object;

impl Hints<'_> {
    /// Returns the hints for `target` whose objects' row keys are above `after`. That is the `last` of the previous
    /// page, or `None` for the first page.
    ///
    /// The page ends at `rows_max` hints or once it has `bytes_max` bytes. It is marked `complete` only if a scan has
    /// found no further row. A hint that cannot be decoded is skipped, and counted as damage.
    pub fn page(
        &self,
        target: NodeId,
        after: Option<&[u8]>,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<HintPage, StoreError> {
        let mut page = HintPage::default();
        let (mut from, to) = row::bounds(target, after);
        let mut bytes = 0;

        while page.hints.len() < rows_max && bytes < bytes_max {
            let wanted = (rows_max - page.hints.len()).min(ROWS_AT_ONCE);
            let rows = self.core.engine.scan(Keyspace::Hints, &from, to.as_deref(), wanted);
            let rows = rows.map_err(|error| self.core.counters.damaged_or(error))?;
            if rows.is_empty() {
                page.complete = true;
                break;
            }

            for (row, value) in rows {
                if bytes >= bytes_max {
                    break;
                }

                // Cutting off the target leaves the object's row key.
                page.last = Some(row.slice(size_of::<NodeId>()..));
                // Appending a zero byte gives the smallest row key after the last one.
                from = [&row, &[0][..]].concat();
                bytes += row.len() + value.len();

                match hint_of(&row, &value) {
                    Some(hint) => page.hints.push(hint),
                    None => self.core.counters.note_damage(),
                }
            }
        }
        Ok(page)
    }

    /// Whether a hint for a key of this bucket may be here. Waits for the disk.
    pub fn may_have_some_of(&self, bucket: &str) -> bool {
        const EXAMINED_MAX: usize = 100_000;

        let mut has_some = false;
        let visited = self.visit_keys((Token(0), Token(u64::MAX)), EXAMINED_MAX, |key| {
            has_some |= key.bucket() == bucket;
        });

        // If not all hints could be examined, one of the others may be for the bucket.
        has_some || visited.is_err()
    }

    /// Visits the key of each hint between two tokens, both inclusive. A key is visited once for each of its targets.
    /// Fails with `HintsFull` if there are more than `max` hints, which says nothing about the disk space here. Also
    /// fails if some hints cannot be read.
    pub(in crate::store) fn visit_keys(
        &self,
        (first, last): (Token, Token),
        max: usize,
        mut visit: impl FnMut(&Key),
    ) -> Result<(), StoreError> {
        if !self.account.is_certain() {
            return Err(StoreError::Damaged);
        }

        let mut remaining = max;
        for (target, _) in self.account.counts() {
            // The name of a bucket follows the token, and never begins with 0xff. So `to` is above all keys of `last`.
            let mut from = row::hint_key(target, &first.0.to_be_bytes());
            let to = row::hint_key(target, &[&last.0.to_be_bytes()[..], &[0xff]].concat());

            loop {
                let rows = self.core.engine.scan(Keyspace::Hints, &from, Some(&to), ROWS_AT_ONCE);
                let rows = rows.map_err(|error| self.core.counters.damaged_or(error))?;
                let Some((last_row, _)) = rows.last() else { break };
                from = [last_row, &[0][..]].concat().into();

                remaining = remaining.checked_sub(rows.len()).ok_or(StoreError::HintsFull)?;
                for (_, key) in rows.iter().filter_map(|(row, _)| row::target_and_key(row)) {
                    visit(&key);
                }
            }
        }
        Ok(())
    }

    /// Reads and merges the hints for a key, for a sloppy read. Hints that are still in the engine's write queue are
    /// not seen.
    ///
    /// `planned` is the epoch of the topology with which the coordinator chose the replicas. The read fails if the
    /// partition has moved since.
    pub fn read(&self, key: &Key, planned: Epoch) -> Result<KeyHints, StoreError> {
        self.core.unless_moved(key, planned, self.stored(key))
    }

    /// Like `read`, but without the check of the topology.
    pub fn stored(&self, key: &Key) -> KeyHints {
        let core = self.core;
        let mut targets = Vec::new();
        let mut merged = Object::default();
        let mut envelope = None;
        let mut lacks_some = !self.account.is_certain();

        for (target, _) in self.account.counts() {
            let hint = match core.engine.get(Keyspace::Hints, &row::hint_key(target, key.row())) {
                Ok(None) => continue,
                Ok(Some(value)) => row::decode(&value).ok_or(StoreError::Damaged),
                Err(error) => Err(core.counters.damaged_or(error)),
            };
            targets.push(target);

            let Ok(hint) = hint else {
                lacks_some = true;
                continue;
            };

            // A single hint is returned as it is stored. Only a merge of several has to be encoded.
            merged.merge(hint.object);
            envelope = if envelope.is_none() { Some(hint.envelope) } else { Some(merged.encode()) };
        }

        let stored = match envelope {
            // Rare: some hint may exist that cannot be read. The result still has the merge of the others.
            _ if lacks_some => StoredKey::Unknown(envelope),
            Some(envelope) => StoredKey::Found(envelope),
            None => StoredKey::Missing,
        };
        KeyHints { stored, targets }
    }
}

/// Decodes a hint's row for delivery. `None` if it is damaged.
fn hint_of(row: &Bytes, value: &Bytes) -> Option<Hint> {
    let (_, key) = row::target_and_key(row)?;
    let stored = row::decode(value)?;
    let digest = Object::digest(&stored.envelope)?;
    Some(Hint { key, digest, object: stored.envelope, since_us: stored.since_us })
}
