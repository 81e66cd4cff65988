//! Avoids reading large values that an operation does not need.
//!
//! For a large row, the engine stores a small *summary* beside the key, and can return it without reading the row.
//! Usually the summary is the row's [`Head`]: its digest, its size, and the object without its values. Two kinds of
//! operation need no more than that:
//!
//! - A read that asks this replica only for the digest, to compare it with another replica's.
//! - A write that removes all of the old values. To replace a value of 10 MB, it needs the old dots, but not the bytes.
//!
//! A *short* summary has little more than the digest, so it serves only the read. A row has one if its head is too
//! long, or if it was stored before the cluster version allowed heads.
//!
//! Whenever the summary is not enough, the whole row is read, and the caller handles it as usual.

use bytes::Bytes;
use rondo_ring::Epoch;
use rondo_simulation::reached;

use crate::Key;
use crate::engine::{EngineError, ValueOrSummary};
use crate::store::partitions::summary::{Head, ScanFacts};
use crate::store::write::KeyAccess;
use crate::store::{IoMode, Store, StoreCore, StoreError, StoredKey};
use crate::versions::{Generation, Object};

/// The result of a read that may not need the values.
#[derive(Debug)]
pub enum HeadRead<T, Row = StoredKey> {
    /// The summary of a large row was enough.
    InSummary(T),
    /// The row itself was read.
    Row(Row),
}

/// The envelope of a row, as the engine returns it.
pub(in crate::store) type EngineRow = Result<Option<Bytes>, EngineError>;

/// What a write does with the values that the row has.
#[derive(Clone, Copy)]
pub(in crate::store) enum OldValues<'a> {
    /// The write may read or keep them.
    Needed,
    /// The write merges this object, and so removes the values that the object has replaced.
    ReplacedBy(&'a Object),
    /// The write drops the values that had expired at this time, in µs since 1970.
    ExpiredAt(u64),
}

impl Store {
    /// Like [`read`](Self::read), for a request that needs only the row's digest.
    ///
    /// Fails with `NeedsDisk` if the answer is not in memory and `mode` is `NonBlocking`.
    pub fn read_digest(&self, key: &Key, planned: Epoch, mode: IoMode) -> Result<HeadRead<u64>, StoreError> {
        let core = &self.core;
        let look_up = || core.summary_or_row(key, mode, |summary| core.digest_for_request(key, summary));

        // `look_up` is called only if the row is not in the cache of recent values.
        let found = core.read_cached(key, look_up).ok_or(StoreError::NeedsDisk)?;
        // Fails if the key's replicas have changed since the epoch `planned`, with which the request was planned.
        core.unless_moved(key, planned, found)
    }

    /// The approximate size of a key's row. A large row is not read, because its head records its size
    /// (`Head::bytes_in`). `None` if the size cannot be read, as when it is not in memory and `mode` is `NonBlocking`.
    pub fn size(&self, key: &Key, mode: IoMode) -> Option<usize> {
        let engine = &self.core.engine;
        if let Some(envelope) = self.core.writes.value_cache.get(key.row()) {
            return Some(envelope.len());
        }

        match mode {
            IoMode::NonBlocking => engine.size_from_memory(key.row(), Head::bytes_in),
            IoMode::Blocking => engine.size(key.row(), Head::bytes_in),
        }
    }
}

impl StoreCore {
    /// Reads a key's summary, and returns what `extract` finds in it. If the row has no summary, or `extract` returns
    /// `None`, it reads the row. `None` only if the disk has to be read and `mode` does not allow it.
    pub(in crate::store) fn summary_or_row<T>(
        &self,
        key: &Key,
        mode: IoMode,
        extract: impl FnOnce(&Bytes) -> Option<T>,
    ) -> Option<HeadRead<T, EngineRow>> {
        let scanned = match mode {
            IoMode::NonBlocking => self.engine.get_summary_from_memory(key.row())?,
            IoMode::Blocking => self.engine.get_summary(key.row()),
        };

        match scanned {
            Ok(Some(ValueOrSummary::Summary(summary))) => match extract(&summary) {
                Some(extracted) => Some(HeadRead::InSummary(extracted)),
                None => self.row(key, mode).map(HeadRead::Row),
            },
            Ok(Some(ValueOrSummary::Value(envelope))) => {
                // Note the row's size, so that a key with too many or too large siblings is reported.
                self.recovery.troubled.note_read(&self.siblings, key, &envelope);
                Some(HeadRead::Row(Ok(Some(envelope))))
            }
            Ok(None) => Some(HeadRead::Row(Ok(None))),
            Err(error) => Some(HeadRead::Row(Err(error))),
        }
    }

    /// The head in a summary, if the summary has one and it counts as this node's vote in a quorum (`can_vote`).
    /// Otherwise the caller must read the row.
    pub(in crate::store) fn head_for_request(&self, key: &Key, summary: &Bytes) -> Option<Head> {
        Head::decode(summary).filter(|head| self.can_vote(key, head.object.generation))
    }

    /// Like [`head_for_request`](Self::head_for_request), for only the digest, which a short summary has too.
    fn digest_for_request(&self, key: &Key, summary: &Bytes) -> Option<u64> {
        if Head::is_in(summary) {
            return self.head_for_request(key, summary).map(|head| head.digest);
        }

        // A short summary does not name the row's generation, so assume the oldest. It then counts only if the bucket
        // has never begun another.
        let summary = ScanFacts::decode(summary)?;
        if !self.can_vote(key, Generation::FIRST) {
            return None;
        }
        Some(summary.digest)
    }

    /// Whether a row of this generation can be reported as it is stored, as this node's vote in a quorum.
    ///
    /// Two rare cases rule that out, and are left to the code that reads whole rows:
    ///
    /// - The bucket has since changed between eventual and linearizable, which begins a new *generation*. The row then
    ///   no longer exists for clients, and is reported as missing.
    /// - This node does not serve yet, or may have lost acknowledged writes of the key (`reads_count` is false). The
    ///   row is then reported as unknown.
    fn can_vote(&self, key: &Key, generation: Generation) -> bool {
        generation >= self.buckets.gate(key.bucket()).generation() && self.reads_count(key)
    }

    /// Reads the published row for a write, or only its head if the write removes all of its values.
    ///
    /// The *published* row is the one that reads see. `access` holds the key's lock. Its `gate` has the bucket's
    /// current generation, and its `indexing` the bucket's secondary indexes. `None` only if the disk has to be read
    /// and `mode` does not allow it.
    pub(in crate::store) fn head_or_row_for_write(
        &self,
        access: &KeyAccess<'_>,
        key: &Key,
        old_values: OldValues<'_>,
        mode: IoMode,
    ) -> Option<HeadRead<Head, EngineRow>> {
        // To remove a key's entries from an index, a write must know the fields of the old values.
        if matches!(old_values, OldValues::Needed) || access.indexing.is_some() {
            return self.row(key, mode).map(HeadRead::Row);
        }

        self.summary_or_row(key, mode, |summary| {
            let head = Head::decode(summary)?;
            // Rarely, the bucket has changed between eventual and linearizable, and the row is from the other side of
            // that change. The write then needs the whole row. The generations show this, except for a change below
            // cluster version 7, which began no new generation. `has_ended` recognises that case: the bucket is
            // linearizable, but the row is not a register.
            let is_current = head.object.generation == access.gate.generation() && !access.gate.has_ended(&head.object);
            if !is_current || !old_values.are_all_removed(&head.object) {
                return None;
            }

            reached("writes on the head of a row");
            Some(head)
        })
    }
}

impl OldValues<'_> {
    fn are_all_removed(self, held: &Object) -> bool {
        match self {
            Self::Needed => false,
            Self::ReplacedBy(newer) => held.is_replaced_by(newer),
            Self::ExpiredAt(until_us) => held.has_only_expired_values(until_us),
        }
    }
}
