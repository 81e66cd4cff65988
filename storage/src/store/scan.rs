//! Reads of single keys, and of pages of rows for anti-entropy.

use std::convert::Infallible;

use bytes::Bytes;
use rondo_ring::Token;

use super::rows::heads::{EngineRow, Found};
use super::{StoreCore, StoreError, Stored};
use crate::Key;
use crate::engine::{Engine, EngineError, Keyspace};
use crate::versions::{Generation, Object};

/// The number of rows per scan of the engine.
const ROWS_AT_ONCE: usize = 256;
/// A larger envelope enters the cache without a copy, because it is nearly all of its block.
const COPIED_BYTES_MAX: usize = 1 << 20;

/// Where a call may read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoMode {
    /// Memory only. The call never waits for the disk, or for a lock whose holder may wait for the disk. It returns
    /// [`StoreError::NeedsDisk`] instead, and also if it would have to read much JSON.
    NonBlocking,
    /// Memory and disk. The call may wait.
    Blocking,
}

/// A page of rows in the order of their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanPage {
    /// Row keys ([`Key::row`](crate::Key::row)) and envelopes with valid checksums.
    pub rows: Vec<(Bytes, Bytes)>,
    /// True if no rows follow.
    pub complete: bool,
    /// The row after which the next page begins: the last one examined. If it was damaged, it is not in `rows`.
    pub last: Option<Bytes>,
    /// The number of damaged rows, which are not in `rows`.
    pub damaged: usize,
}

/// The range of rows between two tokens, both inclusive, that follow `after`.
pub(super) fn bounds(first: Token, last: Token, after: Option<&[u8]>) -> (Vec<u8>, Option<Vec<u8>>) {
    let from = match after {
        Some(after) => [after, &[0]].concat(),
        None => first.0.to_be_bytes().to_vec(),
    };
    let to = last.0.checked_add(1).map(|next| next.to_be_bytes().to_vec());
    (from, to)
}

impl StoreCore {
    /// Reads a key. A row that cannot be read, or that may be older than an acknowledged write, is unknown (S3).
    pub(super) fn read(&self, key: &Key, mode: IoMode) -> Option<Stored> {
        let look_up = || self.row(key, mode).map(Found::<Infallible, _>::Row);
        let Found::Row(stored) = self.read_cached(key, look_up)?;
        Some(stored)
    }

    /// Takes a key from the cache of recent values, or else calls `look_up` and adds the row to the cache.
    pub(super) fn read_cached<T>(
        &self,
        key: &Key,
        look_up: impl FnOnce() -> Option<Found<T, EngineRow>>,
    ) -> Option<Found<T>> {
        tracing::trace!(target: "rondo::step", "read {key:?}");
        if let Some(envelope) = self.writes.value_cache.get(key.row()) {
            return Some(Found::Row(self.counted(key, Stored::Found(envelope))));
        }

        let moment = self.writes.value_cache.is_enabled().then(|| self.writes.stripes.version(key.token())).flatten();
        let found = match look_up()? {
            Found::InSummary(answer) => return Some(Found::InSummary(answer)),
            Found::Row(row) => self.verified(row),
        };

        if let (Some(moment), Stored::Found(envelope)) = (moment, &found) {
            // Copies, because the row may be a slice of a network buffer, and the envelope a slice of a table block.
            let row = Bytes::copy_from_slice(key.row());
            let copy =
                if envelope.len() > COPIED_BYTES_MAX { envelope.clone() } else { Bytes::copy_from_slice(envelope) };
            self.writes.stripes.if_unchanged(key.token(), moment, || self.writes.value_cache.put(row, copy));
        }
        Some(Found::Row(self.counted(key, found)))
    }

    /// Like [`read`](Self::read), for calls that read many keys once. It bypasses the cache, so that frequently read
    /// values stay there.
    pub(super) fn read_uncached(&self, key: &Key) -> Stored {
        self.row(key, IoMode::Blocking).map_or(Stored::Unknown(None), |row| self.stored_as(key, row))
    }

    /// What a row from the engine counts as in a request.
    pub(super) fn stored_as(&self, key: &Key, row: EngineRow) -> Stored {
        self.counted(key, self.verified(row))
    }

    /// False if this node may lack acknowledged writes of the key (S3).
    pub(super) fn reads_count(&self, key: &Key) -> bool {
        self.serving.get().is_some() && self.is_trusted(key.token(), key.bucket())
    }

    /// Reads the published envelope of a row. The row key may come from a peer.
    pub(super) fn published_row(&self, row: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.engine.get(Keyspace::Objects, row) {
            Ok(Some(envelope)) if Object::decode(&envelope).is_err() => {
                self.counters.note_damage();
                Err(StoreError::Damaged)
            }
            Ok(found) => Ok(found),
            Err(error) => Err(self.counters.damaged_or(error)),
        }
    }

    fn counted(&self, key: &Key, found: Stored) -> Stored {
        let bucket = key.bucket();
        let has_ended = |envelope: &Bytes| Generation::of(envelope) < self.buckets.gate(bucket).generation();
        let found =
            if matches!(&found, Stored::Found(envelope) if has_ended(envelope)) { Stored::Missing } else { found };
        match found {
            counted if self.reads_count(key) => counted,
            Stored::Found(envelope) => Stored::Unknown(Some(envelope)),
            _ => Stored::Unknown(None),
        }
    }

    /// Checks the envelope of a row.
    fn verified(&self, row: EngineRow) -> Stored {
        match row {
            Ok(None) => Stored::Missing,
            Ok(Some(envelope)) if Object::decode(&envelope).is_ok() => Stored::Found(envelope),
            Ok(Some(_)) | Err(EngineError::Damaged(_)) => {
                self.counters.note_damage();
                Stored::Unknown(None)
            }
            Err(_) => Stored::Unknown(None),
        }
    }

    /// `None` only if the disk has to be read and `mode` does not allow it.
    pub(super) fn row(&self, key: &Key, mode: IoMode) -> Option<EngineRow> {
        let row = match mode {
            IoMode::NonBlocking => self.engine.get_from_memory(Keyspace::Objects, key.row())?,
            IoMode::Blocking => self.engine.get(Keyspace::Objects, key.row()),
        };
        row.iter().flatten().for_each(|envelope| self.recovery.troubled.note_read(&self.siblings, key, envelope));
        Some(row)
    }

    pub(super) fn scan(
        &self,
        (first, last): (Token, Token),
        after: Option<&[u8]>,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<ScanPage, StoreError> {
        let mut page = ScanPage::default();
        let (mut from, to) = bounds(first, last, after);
        let mut bytes = 0;
        while page.rows.len() < rows_max && bytes < bytes_max {
            let wanted = (rows_max - page.rows.len()).min(ROWS_AT_ONCE);
            let rows = self.engine.scan_bytes(Keyspace::Objects, &from, to.as_deref(), wanted, bytes_max - bytes);
            let rows = rows.map_err(|error| self.counters.damaged_or(error))?;
            if rows.is_empty() {
                page.complete = true;
                break;
            }
            for (row, envelope) in rows {
                if bytes >= bytes_max {
                    break;
                }
                page.last = Some(row.clone());
                match Object::decode(&envelope) {
                    Ok(_) => {
                        bytes += row.len() + envelope.len();
                        page.rows.push((row, envelope));
                    }
                    Err(_) => {
                        page.damaged += 1;
                        self.recovery.troubled.note_undecodable(&row);
                        self.counters.note_damage();
                    }
                }
            }
            from = page.last.as_ref().map_or(from, |last| [last, &[0][..]].concat());
        }
        Ok(page)
    }

    /// Whether reads of a bucket count in the partition of this token.
    pub(super) fn is_trusted(&self, token: Token, bucket: &str) -> bool {
        let n = || self.serving.get().map_or(u8::MAX, |serving| serving.stable.n_of(bucket));
        self.recovery.eligibility.covers_bucket(token, n)
    }
}

/// Whether the engine has no objects. False if it cannot be read.
pub(super) fn has_no_objects(engine: &dyn Engine) -> bool {
    engine.scan(Keyspace::Objects, &[], None, 1).is_ok_and(|rows| rows.is_empty())
}
