//! Keys that need a client's write: their siblings are very large, or their row could not be decoded.
//!
//! Each has a mark in [`Keyspace::Meta`] with the digest of its row. The mark goes once the row has changed. A row that
//! was stored under a higher limit gets its mark after it is next read.
//!
//! A row that cannot be decoded would hold up every move and backup of its partition. So it is set aside, and the partition is
//! refilled as after any other damage.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::{Epoch, Token};
use smallvec::SmallVec;

use crate::Key;
use crate::engine::{Durability, Keyspace, Write};
use crate::store::partitions::merkle::ReplacedRow;
use crate::store::partitions::summary::Head;
use crate::store::partitions::summary::Summary;
use crate::store::rows::index::IndexChange;
use crate::store::write::{Cause, QueuedRow, StoredState};
use crate::store::{Inner, IoMode, LARGE_ROW_BYTES, Rebuild, Recovery, StoreError};
use crate::versions::counted_siblings_bytes;

/// The beginning of the marks. The row key of the object follows.
const MARK: &[u8] = b"troubled/";
const MARKS_END: &[u8] = b"troubled0";
/// The same for the bytes of a row that was set aside.
const ASIDE: &[u8] = b"aside/";
/// At most this many keys are named or set aside. If more rows cannot be decoded, the program may be at fault.
const KEYS_MAX: usize = 64;
/// Even a good disk takes a while for a row above this size.
const BULKY_BYTES: usize = 8 << 20;
/// The pause between two reviews of the marks.
const PAUSE_SECONDS: u64 = 5;

/// What is wrong with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyTrouble {
    /// Its row is above [`Recovery::large_key_bytes`].
    Large,
    /// Its row was set aside, and no other replica has sent one yet.
    Undecodable,
}

#[derive(Default)]
pub(in crate::store) struct TroubledKeys {
    /// The marked keys at the last review.
    marked: Mutex<Vec<(Key, KeyTrouble)>>,
    /// The rows that the next review sets aside.
    undecodable: Mutex<BTreeSet<Bytes>>,
    /// The large rows that were read since the last review. They may lack a mark.
    large: Mutex<BTreeSet<Bytes>>,
    /// The last bulky rows that requests have read, and those for whose writes much JSON had to be read.
    bulky: Mutex<VecDeque<Token>>,
}

impl TroubledKeys {
    pub(in crate::store) fn note_bulky(&self, key: &Key) {
        let mut bulky = self.bulky.lock();
        bulky.retain(|token| *token != key.token());
        bulky.push_front(key.token());
        bulky.truncate(KEYS_MAX);
    }

    pub(in crate::store) fn note_undecodable(&self, row: &[u8]) {
        keep_for_review(&self.undecodable, row);
    }
}

fn keep_for_review(rows: &Mutex<BTreeSet<Bytes>>, row: &[u8]) {
    let mut rows = rows.lock();
    if rows.len() < KEYS_MAX {
        rows.insert(Bytes::copy_from_slice(row));
    }
}

/// The mark of a large row with this digest, or of one that is set aside.
pub(in crate::store) fn mark(row: &[u8], digest: Option<u64>) -> Write {
    entry(MARK, row, Some(digest.into_iter().flat_map(u64::to_le_bytes).collect()))
}

fn entry(prefix: &[u8], row: &[u8], value: Option<Bytes>) -> Write {
    Write { keyspace: Keyspace::Meta, key: [prefix, row].concat().into(), value }
}

impl Recovery<'_> {
    /// Whether a request has lately found the key's row so large that slow work on it says nothing about the disk.
    pub fn is_bulky(&self, key: &Key) -> bool {
        self.inner.troubled.bulky.lock().contains(&key.token())
    }

    /// The size above which a key with siblings is reported.
    pub fn large_key_bytes(&self) -> usize {
        self.inner.large_key_bytes()
    }

    /// The first keys that need a client's write, as of a few seconds ago. Never waits for the disk.
    pub fn troubled_keys(&self) -> Vec<(Key, KeyTrouble)> {
        self.inner.troubled.marked.lock().clone()
    }
}

impl Inner {
    /// Half of the limit. One value is at most the other half, so a key is reported before a write to it is refused.
    fn large_key_bytes(&self) -> usize {
        self.siblings_bytes_max.load(Ordering::Relaxed).min(LARGE_ROW_BYTES) / 2
    }

    /// Notes the size of a row that is written or read. Returns whether it should have a mark.
    pub(in crate::store) fn note_row(&self, key: &Key, envelope: &[u8]) -> bool {
        let siblings_bytes = counted_siblings_bytes(envelope);
        self.sibling_sizes.note(key, siblings_bytes);
        envelope.len() > LARGE_ROW_BYTES || siblings_bytes.is_some_and(|bytes| bytes > self.large_key_bytes())
    }

    pub(in crate::store) fn note_read(&self, key: &Key, envelope: &[u8]) {
        if envelope.len() > BULKY_BYTES {
            self.troubled.note_bulky(key);
        }
        if self.note_row(key, envelope) {
            keep_for_review(&self.troubled.large, key.row());
        }
    }

    /// Reviews the marks if the second `due` has come.
    pub(super) fn review_step(self: &Arc<Self>, due: &mut u64) -> Rebuild {
        if self.seconds.now() >= *due {
            *due = self.seconds.now() + PAUSE_SECONDS;
            if let Err(error) = self.review() {
                tracing::debug!(%error, "troubled keys are reviewed later");
            }
        }
        Rebuild::Finished
    }

    fn review(self: &Arc<Self>) -> Result<(), StoreError> {
        let large = std::mem::take(&mut *self.troubled.large.lock());
        for key in large.into_iter().flat_map(Key::from_row) {
            self.mark_if_large(&key)?;
        }

        let mut marked = Vec::new();
        for (mark, value) in self.engine.scan(Keyspace::Meta, MARK, Some(MARKS_END), KEYS_MAX)? {
            let Ok(key) = Key::from_row(Bytes::copy_from_slice(&mark[MARK.len()..])) else { continue };
            if self.keep_or_unmark(&key)? {
                marked.push((key, if value.is_empty() { KeyTrouble::Undecodable } else { KeyTrouble::Large }));
            }
        }
        let room = KEYS_MAX - marked.len();
        self.publish(marked);

        let rows = std::mem::take(&mut *self.troubled.undecodable.lock());
        rows.into_iter().flat_map(Key::from_row).take(room).try_for_each(|key| self.set_aside(&key))
    }

    /// Also logs each key that has become large since the last review.
    fn publish(&self, marked: Vec<(Key, KeyTrouble)>) {
        let before = std::mem::replace(&mut *self.troubled.marked.lock(), marked.clone());
        for entry @ (key, trouble) in &marked {
            if *trouble == KeyTrouble::Large && !before.contains(entry) {
                tracing::warn!(
                    bucket = key.bucket(),
                    key = key.key(),
                    bytes = self.engine.size(key.row(), Head::bytes_in),
                    "a key has very large siblings: read it, and write back a single value with its context"
                );
            }
        }
    }

    fn mark_if_large(self: &Arc<Self>, key: &Key) -> Result<(), StoreError> {
        let access = self.access(key, Epoch::ANY, IoMode::Blocking)?;

        // A client may have resolved the siblings since they were read. A queued write brings its own mark.
        let is_queued = access.stripe.latest(key, access.session.generation).is_some();
        if is_queued || self.sibling_sizes.get(key).is_none() || !self.is_large(key) {
            return Ok(());
        }

        let Some(digest) = self.stored_digest(key)? else { return Ok(()) };
        let mark = mark(key.row(), Some(digest));
        if self.engine.get(Keyspace::Meta, &mark.key)? == mark.value {
            return Ok(());
        }
        self.write_entries(SmallVec::from([mark]), access.session.generation, Durability::Interval)
    }

    fn is_large(&self, key: &Key) -> bool {
        self.engine.size(key.row(), Head::bytes_in).is_none_or(|bytes| bytes > self.large_key_bytes())
    }

    /// Reads no large value.
    fn stored_digest(&self, key: &Key) -> Result<Option<u64>, StoreError> {
        let row = key.row();
        let found = self.engine.scan_summaries(row, Some(&[row, &[0][..]].concat()), 1)?;
        Ok(found.first().and_then(|(_, scanned)| Summary::of(scanned)).map(|summary| summary.digest))
    }

    /// Removes the mark if the row has changed, belongs to other nodes, or is within a limit that was raised. Returns whether
    /// it stays.
    fn keep_or_unmark(self: &Arc<Self>, key: &Key) -> Result<bool, StoreError> {
        let serving = self.serving.get().ok_or(StoreError::NotBegun)?;
        let (access, row) = (self.access(key, Epoch::ANY, IoMode::Blocking)?, key.row());
        if access.stripe.latest(key, access.session.generation).is_some() {
            return Ok(true);
        }
        let digest = self.stored_digest(key)?;
        let (present, partition) = (mark(row, digest), serving.trees.partitions().partition_of(key.token()));
        let is_here = digest.is_some() || serving.stable.owns(partition, key.bucket());
        let is_troubled = digest.is_none() || self.is_large(key);
        if is_here && is_troubled && self.engine.get(Keyspace::Meta, &present.key)? == present.value {
            return Ok(true);
        }
        let removals = SmallVec::from([entry(MARK, row, None), entry(ASIDE, row, None)]);
        self.write_entries(removals, access.session.generation, Durability::Interval).map(|()| false)
    }

    fn set_aside(self: &Arc<Self>, key: &Key) -> Result<(), StoreError> {
        let access = self.access(key, Epoch::ANY, IoMode::Blocking)?;
        let StoredState::Unreadable = self.stored_state(&access, key, IoMode::Blocking)? else { return Ok(()) };
        let aside = entry(ASIDE, key.row(), self.engine.get(Keyspace::Objects, key.row())?);
        tracing::error!(
            ?key,
            "a row cannot be decoded: it is set aside, and the other replicas will refill its partition"
        );
        self.record_lost_row(key)?;
        // If this write fails, the removal fails too (E6).
        self.write_entries(
            SmallVec::from([mark(key.row(), None), aside]),
            access.session.generation,
            Durability::Interval,
        )?;
        let (replaced, durability, index) = (ReplacedRow::Unreadable, Durability::Fsync, IndexChange::default());
        let (object, hints, cause) = (Bytes::new(), SmallVec::new(), Cause::Upkeep);
        self.commit(access, key, QueuedRow { replaced, object, durability, hints, index, cause }, Box::new(drop))
    }
}
