//! Keys that need a client's write: their siblings are very large, or their row could not be decoded.
//!
//! Each has a mark in [`Keyspace::Meta`] with the digest of its row. The mark goes once the row has changed. A row that
//! was stored under a higher limit gets its mark after it is next read.
//!
//! A row that cannot be decoded would hold up every move and backup of its partition. So it is set aside, and the partition is
//! refilled as after any other damage.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::{Epoch, Token};
use smallvec::SmallVec;

use crate::Key;
use crate::engine::{Durability, Engine, Keyspace, Write};
use crate::store::partitions::merkle::ReplacedRow;
use crate::store::partitions::summary::Head;
use crate::store::partitions::summary::Summary;
use crate::store::rows::index::IndexChange;
use crate::store::rows::sibling_sizes::SiblingLimits;
use crate::store::write::{Cause, QueuedRow, StoredState};
use crate::store::{IoMode, Rebuild, Recovery, StoreError};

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

    /// Notes the size of a row that was read from the engine.
    pub(in crate::store) fn note_read(&self, siblings: &SiblingLimits, key: &Key, envelope: &[u8]) {
        if envelope.len() > BULKY_BYTES {
            self.note_bulky(key);
        }
        if siblings.note_row(key, envelope) {
            keep_for_review(&self.large, key.row());
        }
    }

    /// Also logs each key that has become large since the last review.
    fn publish(&self, engine: &dyn Engine, marked: Vec<(Key, KeyTrouble)>) {
        let before = std::mem::replace(&mut *self.marked.lock(), marked.clone());
        for entry @ (key, trouble) in &marked {
            if *trouble == KeyTrouble::Large && !before.contains(entry) {
                tracing::warn!(
                    bucket = key.bucket(),
                    key = key.key(),
                    bytes = engine.size(key.row(), Head::bytes_in),
                    "a key has very large siblings: read it, and write back a single value with its context"
                );
            }
        }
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
        self.core.recovery.troubled.bulky.lock().contains(&key.token())
    }

    /// The size above which a key with siblings is reported.
    pub fn large_key_bytes(&self) -> usize {
        self.core.siblings.large_key_bytes()
    }

    /// The first keys that need a client's write, as of a few seconds ago. Never waits for the disk.
    pub fn troubled_keys(&self) -> Vec<(Key, KeyTrouble)> {
        self.core.recovery.troubled.marked.lock().clone()
    }

    /// Reviews the marks if the second `due` has come.
    pub(super) fn review_step(&self, due: &mut u64) -> Rebuild {
        if self.core.clock.seconds() >= *due {
            *due = self.core.clock.seconds() + PAUSE_SECONDS;
            if let Err(error) = self.review() {
                tracing::debug!(%error, "troubled keys are reviewed later");
            }
        }
        Rebuild::Finished
    }

    fn review(&self) -> Result<(), StoreError> {
        let large = std::mem::take(&mut *self.core.recovery.troubled.large.lock());
        for key in large.into_iter().flat_map(Key::from_row) {
            self.mark_if_large(&key)?;
        }

        let mut marked = Vec::new();
        for (mark, value) in self.core.engine.scan(Keyspace::Meta, MARK, Some(MARKS_END), KEYS_MAX)? {
            let Ok(key) = Key::from_row(Bytes::copy_from_slice(&mark[MARK.len()..])) else { continue };
            if self.keep_or_unmark(&key)? {
                marked.push((key, if value.is_empty() { KeyTrouble::Undecodable } else { KeyTrouble::Large }));
            }
        }
        let room = KEYS_MAX - marked.len();
        self.core.recovery.troubled.publish(&*self.core.engine, marked);

        let rows = std::mem::take(&mut *self.core.recovery.troubled.undecodable.lock());
        rows.into_iter().flat_map(Key::from_row).take(room).try_for_each(|key| self.set_aside(&key))
    }

    fn mark_if_large(&self, key: &Key) -> Result<(), StoreError> {
        let access = self.core.access(key, Epoch::ANY, IoMode::Blocking)?;

        // A client may have resolved the siblings since they were read. A queued write brings its own mark.
        let is_queued = access.stripe.latest(key, access.session.generation).is_some();
        if is_queued || !self.core.siblings.were_large(key) || !self.is_large(key) {
            return Ok(());
        }

        let Some(digest) = stored_digest(&*self.core.engine, key)? else { return Ok(()) };
        let mark = mark(key.row(), Some(digest));
        if self.core.engine.get(Keyspace::Meta, &mark.key)? == mark.value {
            return Ok(());
        }
        self.core.write_entries(SmallVec::from([mark]), access.session.generation, Durability::Interval)
    }

    fn is_large(&self, key: &Key) -> bool {
        self.core
            .engine
            .size(key.row(), Head::bytes_in)
            .is_none_or(|bytes| bytes > self.core.siblings.large_key_bytes())
    }

    /// Removes the mark if the row has changed, belongs to other nodes, or is within a limit that was raised. Returns whether
    /// it stays.
    fn keep_or_unmark(&self, key: &Key) -> Result<bool, StoreError> {
        let serving = self.core.serving()?;
        let (access, row) = (self.core.access(key, Epoch::ANY, IoMode::Blocking)?, key.row());
        if access.stripe.latest(key, access.session.generation).is_some() {
            return Ok(true);
        }
        let digest = stored_digest(&*self.core.engine, key)?;
        let (present, partition) = (mark(row, digest), serving.trees.partitions().partition_of(key.token()));
        let is_here = digest.is_some() || serving.stable.owns(partition, key.bucket());
        let is_troubled = digest.is_none() || self.is_large(key);
        if is_here && is_troubled && self.core.engine.get(Keyspace::Meta, &present.key)? == present.value {
            return Ok(true);
        }
        let removals = SmallVec::from([entry(MARK, row, None), entry(ASIDE, row, None)]);
        self.core.write_entries(removals, access.session.generation, Durability::Interval).map(|()| false)
    }

    fn set_aside(&self, key: &Key) -> Result<(), StoreError> {
        let access = self.core.access(key, Epoch::ANY, IoMode::Blocking)?;
        let StoredState::Unreadable = self.core.stored_state(&access, key, IoMode::Blocking)? else { return Ok(()) };
        let aside = entry(ASIDE, key.row(), self.core.engine.get(Keyspace::Objects, key.row())?);
        tracing::error!(
            ?key,
            "a row cannot be decoded: it is set aside, and the other replicas will refill its partition"
        );
        self.core.record_lost_row(key)?;
        // If this write fails, the removal fails too (E6).
        self.core.write_entries(
            SmallVec::from([mark(key.row(), None), aside]),
            access.session.generation,
            Durability::Interval,
        )?;
        let (replaced, durability, index) = (ReplacedRow::Unreadable, Durability::Fsync, IndexChange::default());
        let (object, hints, cause) = (Bytes::new(), SmallVec::new(), Cause::Upkeep);
        self.core.commit(access, key, QueuedRow { replaced, object, durability, hints, index, cause }, Box::new(drop))
    }
}

/// Reads no large value.
fn stored_digest(engine: &dyn Engine, key: &Key) -> Result<Option<u64>, StoreError> {
    let row = key.row();
    let found = engine.scan_summaries(row, Some(&[row, &[0][..]].concat()), 1)?;
    Ok(found.first().and_then(|(_, scanned)| Summary::of(scanned)).map(|summary| summary.digest))
}
