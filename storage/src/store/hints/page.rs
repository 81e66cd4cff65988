//! Reads hints: page by page for a target, or all at once for a key.

use bytes::Bytes;
use rondo_ring::{Epoch, NodeId, Token};

use super::{Hint, HintPage, KeyHints, ROWS_AT_ONCE, row};
use crate::Key;
use crate::engine::Keyspace;
use crate::store::{Hints, StoreError, Stored};
use crate::versions::Object;

impl Hints<'_> {
    /// Returns the hints for a node that follow the row key `after`. The page ends at `rows_max` hints or once it has
    /// `bytes_max` bytes.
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
                page.last = Some(row.slice(size_of::<NodeId>()..));
                bytes += row.len() + value.len();
                from = [&row, &[0][..]].concat();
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
        has_some || visited.is_err()
    }

    /// Visits the key of each hint from one token through another, once for each target. Fails if there are more than `max`.
    pub(in crate::store) fn visit_keys(
        &self,
        (first, last): (Token, Token),
        max: usize,
        mut visit: impl FnMut(&Key),
    ) -> Result<(), StoreError> {
        if !self.account.is_certain() {
            return Err(StoreError::Damaged);
        }
        let mut left = max;
        for (target, _) in self.account.counts() {
            let mut from = row::row_of(target, &first.0.to_be_bytes());
            // The name of a bucket follows the token, and never begins with this byte.
            let to = row::row_of(target, &[&last.0.to_be_bytes()[..], &[0xff]].concat());
            loop {
                let rows = self.core.engine.scan(Keyspace::Hints, &from, Some(&to), ROWS_AT_ONCE);
                let rows = rows.map_err(|error| self.core.counters.damaged_or(error))?;
                let Some((end, _)) = rows.last() else { break };
                from = [end, &[0][..]].concat().into();
                left = left.checked_sub(rows.len()).ok_or(StoreError::HintsFull)?;
                rows.iter().filter_map(|(row, _)| row::names(row)).for_each(|(_, key)| visit(&key));
            }
        }
        Ok(())
    }

    /// Reads the published hints for a key, for a request. Needs one look-up for each node that has hints. For
    /// `planned`, see [`Store::read`](crate::store::Store::read).
    pub fn read(&self, key: &Key, planned: Epoch) -> Result<KeyHints, StoreError> {
        self.core.unless_moved(key, planned, self.stored(key))
    }

    /// The published hints for a key, whatever the topology. For inspections and tests.
    pub fn stored(&self, key: &Key) -> KeyHints {
        let core = self.core;
        let mut hinted = KeyHints { stored: Stored::Missing, targets: Vec::new() };
        let (mut merged, mut found, mut lacks_some) = (Object::default(), None, !self.account.is_certain());
        for (target, _) in self.account.counts() {
            let value = match core.engine.get(Keyspace::Hints, &row::row_of(target, key.row())) {
                Ok(None) => continue,
                Ok(Some(value)) => row::decode(&value).ok_or(StoreError::Damaged),
                Err(error) => Err(core.counters.damaged_or(error)),
            };
            hinted.targets.push(target);
            match value {
                Ok(held) => {
                    merged.merge(held.object);
                    found = Some(match found {
                        None => held.envelope,
                        Some(_) => merged.encode(),
                    });
                }
                Err(_) => lacks_some = true,
            }
        }
        hinted.stored = match (found, lacks_some) {
            (found, true) => Stored::Unknown(found),
            (Some(envelope), false) => Stored::Found(envelope),
            (None, false) => Stored::Missing,
        };
        hinted
    }
}

fn hint_of(row: &Bytes, value: &Bytes) -> Option<Hint> {
    let (_, key) = row::names(row)?;
    let held = row::decode(value)?;
    Some(Hint { key, digest: Object::digest(&held.envelope)?, object: held.envelope, since_us: held.since_us })
}
