//! Reads single keys for requests, and pages of rows for anti-entropy.
//!
//! The result of reading a key is this node's *vote* in a quorum, a `StoredKey`:
//!
//! | the key's row | vote |
//! |---|---|
//! | is intact | `Found(envelope)` |
//! | does not exist | `Missing` |
//! | is damaged or unreadable | `Unknown(None)` |
//! | is in a partition that may lack acknowledged writes | `Unknown`, with the envelope if there is one |
//!
//! [`StoredKey::Unknown`] does not count towards the quorum, so lost data is never taken for a missing key (S3).
//!
//! `read` is the main path. It looks in the cache of recent values (`read_cached`), and then fetches the row from the
//! engine (`row`), checks it (`verified`), and makes it a vote (`as_vote`). No read sees a write that is still in the
//! engine's queue.
//!
//! A *page* is the rows that one call of a scan returns. A row's key begins with the key's token, so a range of tokens
//! is a range of rows.

use std::convert::Infallible;

use bytes::Bytes;
use rondo_ring::Token;

use super::rows::heads::{EngineRow, HeadRead};
use super::{StoreCore, StoreError, StoredKey};
use crate::Key;
use crate::engine::{Engine, EngineError, Keyspace};
use crate::versions::{Generation, Object};

/// The number of rows per scan of the engine.
const ROWS_AT_ONCE: usize = 256;
/// An envelope up to this size is copied into the cache, so that it does not keep its whole table block in memory. A
/// larger one is nearly all of its block, and needs no copy.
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

/// The row keys between two tokens, both inclusive, that follow `after`: the first key, and the exclusive end. The end
/// is `None` at the end of the ring.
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
    /// Returns `None` only if the disk has to be read and `mode` does not allow it.
    pub(super) fn read(&self, key: &Key, mode: IoMode) -> Option<StoredKey> {
        // This look-up always returns the whole row, never `HeadRead::InSummary`. `Infallible` rules out that variant,
        // so the `let` below needs no `else`.
        let look_up = || self.row(key, mode).map(HeadRead::<Infallible, _>::Row);
        let HeadRead::Row(stored) = self.read_cached(key, look_up)?;
        Some(stored)
    }

    /// Takes a key from the cache of recent values, or else calls `look_up` and adds the row to the cache.
    ///
    /// What happens depends on the result of `look_up`:
    ///
    /// - `HeadRead::Row` has the engine's row. It is checked, cached, and returned as a vote.
    /// - `HeadRead::InSummary` comes from a caller that needs no values, and has found its answer (a `T`) in the
    ///   *summary* of a large row: the envelope without the values. It is passed on unchanged.
    /// - `None` means that the disk would have to be read. It is passed on too.
    pub(super) fn read_cached<T>(
        &self,
        key: &Key,
        look_up: impl FnOnce() -> Option<HeadRead<T, EngineRow>>,
    ) -> Option<HeadRead<T>> {
        tracing::trace!(target: "rondo::step", "read {key:?}");
        if let Some(envelope) = self.writes.value_cache.get(key.row()) {
            return Some(HeadRead::Row(self.as_vote(key, StoredKey::Found(envelope))));
        }

        // A write during the read could put a newer value into the cache, which this read must not replace. Each
        // *stripe*, the keys that share a write lock, has a version that changes with every write. So the row is cached
        // only if the version is the same before and after. `stripe_version` is `None`, and nothing is cached, if a
        // write in the stripe is queued already.
        let stripe_version =
            if self.writes.value_cache.is_enabled() { self.writes.stripes.version(key.token()) } else { None };

        let stored = match look_up()? {
            HeadRead::InSummary(result) => return Some(HeadRead::InSummary(result)),
            HeadRead::Row(row) => self.verified(row),
        };

        if let Some(stripe_version) = stripe_version
            && let StoredKey::Found(envelope) = &stored
        {
            // Copy both. The key may be a slice of a network buffer, and the envelope a slice of a table block, which
            // the cache would otherwise keep in memory.
            let row = Bytes::copy_from_slice(key.row());
            let copy =
                if envelope.len() > COPIED_BYTES_MAX { envelope.clone() } else { Bytes::copy_from_slice(envelope) };
            self.writes.stripes.if_unchanged(key.token(), stripe_version, || self.writes.value_cache.put(row, copy));
        }

        Some(HeadRead::Row(self.as_vote(key, stored)))
    }

    /// Like [`read`](Self::read), for calls that read many keys once. It bypasses the cache, so that frequently read
    /// values stay there.
    pub(super) fn read_uncached(&self, key: &Key) -> StoredKey {
        match self.row(key, IoMode::Blocking) {
            Some(row) => self.stored_as(key, row),
            None => StoredKey::Unknown(None),
        }
    }

    /// Checks a row from the engine, and turns it into this node's vote on the key.
    pub(super) fn stored_as(&self, key: &Key, row: EngineRow) -> StoredKey {
        self.as_vote(key, self.verified(row))
    }

    /// Whether this node's reads of the key count in a quorum. False while the node is starting (`serving` is not set),
    /// or if it may lack acknowledged writes of the key (S3).
    pub(super) fn reads_count(&self, key: &Key) -> bool {
        self.serving.get().is_some() && self.is_trusted(key.token(), key.bucket())
    }

    /// Reads the envelope under a raw row key, which may come from a peer. Unlike `read`, this makes no vote: it
    /// ignores the cache and whether the partition is trusted, and reports damage as an error. *Published* means that
    /// queued writes are not seen.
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

    /// Turns what is on the disk into this node's vote on the key.
    fn as_vote(&self, key: &Key, mut stored: StoredKey) -> StoredKey {
        // A bucket's generation rises when its mode changes. A row of an earlier generation no longer exists for
        // clients (S10). `gate` is the store's record of the bucket.
        if let StoredKey::Found(envelope) = &stored
            && Generation::of(envelope) < self.buckets.gate(key.bucket()).generation()
        {
            stored = StoredKey::Missing;
        }

        if self.reads_count(key) {
            return stored;
        }
        match stored {
            StoredKey::Found(envelope) => StoredKey::Unknown(Some(envelope)),
            _ => StoredKey::Unknown(None),
        }
    }

    /// Checks the envelope of a row.
    fn verified(&self, row: EngineRow) -> StoredKey {
        match row {
            Ok(None) => StoredKey::Missing,
            Ok(Some(envelope)) if Object::decode(&envelope).is_ok() => StoredKey::Found(envelope),
            Ok(Some(_)) | Err(EngineError::Damaged(_)) => {
                self.counters.note_damage();
                StoredKey::Unknown(None)
            }
            Err(_) => StoredKey::Unknown(None),
        }
    }

    /// Reads a key's row from the engine. `None` only if the disk has to be read and `mode` does not allow it.
    pub(super) fn row(&self, key: &Key, mode: IoMode) -> Option<EngineRow> {
        let row = match mode {
            IoMode::NonBlocking => self.engine.get_from_memory(Keyspace::Objects, key.row())?,
            IoMode::Blocking => self.engine.get(Keyspace::Objects, key.row()),
        };

        if let Ok(Some(envelope)) = &row {
            // Remembers very large rows, so that they can be reported to operators.
            self.recovery.troubled.note_read(&self.siblings, key, envelope);
        }
        Some(row)
    }

    /// Returns the rows between two tokens, both inclusive, that follow the row key `after`. The page ends at
    /// `rows_max` rows, or once it has `bytes_max` bytes.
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
                        // Background work then moves the row aside, and has the partition refilled.
                        self.recovery.troubled.note_undecodable(&row);
                        self.counters.note_damage();
                    }
                }
            }

            // Appending a zero byte gives the smallest key after the last one.
            if let Some(last) = &page.last {
                from = [last, &[0][..]].concat();
            }
        }
        Ok(page)
    }

    /// Whether this node has every write that it has acknowledged for this bucket in the partition of this token.
    pub(super) fn is_trusted(&self, token: Token, bucket: &str) -> bool {
        // A partition can be trusted in part: its refill may have finished only for the buckets with up to some N. Only
        // then is this closure called for the bucket's N. Before the store serves, N is unknown, and the highest is the
        // safe guess.
        let replication_factor = || match self.serving.get() {
            Some(serving) => serving.stable.n_of(bucket),
            None => u8::MAX,
        };
        self.recovery.eligibility.trusts_token_for_n(token, replication_factor)
    }
}

/// Whether the engine has no objects. False if it cannot be read.
pub(super) fn has_no_objects(engine: &dyn Engine) -> bool {
    engine.scan(Keyspace::Objects, &[], None, 1).is_ok_and(|rows| rows.is_empty())
}
