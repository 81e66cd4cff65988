//! Tracks the *troubled* keys, which the node reports to operators because they need a client's write.
//!
//! There are two kinds. For each such key, the store keeps a *mark* in [`Keyspace::Meta`], its bookkeeping, so that the
//! report survives a restart:
//!
//! - **Large.** The key's siblings exceed a size limit, until a client replaces them with one value. The mark is
//!   written together with the row, or after the next read if the row was stored under a higher limit. It holds the
//!   row's digest, so any later change of the row makes it outdated.
//! - **Undecodable.** Such a row would hold up every move and backup of its partition. So it is *set aside*: its bytes
//!   move to [`Keyspace::Meta`], the key gets an empty mark, and the partition is refilled from the other replicas. The
//!   mark is outdated once the key has a row again.
//!
//! ```text
//! troubled/<row key>  ->  the digest of a large row, or nothing for an undecodable one
//! aside/<row key>     ->  the bytes of an undecodable row
//! ```
//!
//! A read that finds either kind of row only notes it in memory. Every five seconds, a background *review* writes the
//! missing marks, removes the outdated ones, and updates the list of keys that operators see.
//!
//! For example, a key collects too many siblings. The write that takes it over the limit also stores the mark, and the
//! next review reports the key. A client then replaces the siblings. The review after that finds that the row has
//! changed, and removes the mark.
//!
//! In the code, a variable named `row` is a *row key*, the key under which the engine stores the object.
//!
//! Apart from that, this file remembers *bulky* keys, whose rows take long to read or parse even on a good disk. They
//! are not troubled and have no mark. They are noted so that a slow request for one of them is not taken as a sign of a
//! failing disk.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::{Epoch, Token};
use smallvec::SmallVec;

use crate::Key;
use crate::engine::{Durability, Engine, Keyspace, Write};
use crate::store::partitions::merkle::ReplacedRow;
use crate::store::partitions::summary::Head;
use crate::store::partitions::summary::ScanFacts;
use crate::store::rows::index::IndexChange;
use crate::store::rows::sibling_sizes::SiblingLimits;
use crate::store::write::{Cause, QueuedRow, StoredState};
use crate::store::{IoMode, Rebuild, Recovery, StoreError};

/// The prefix of the marks. The row key of the object follows.
const MARK: &[u8] = b"troubled/";
/// The first key after the marks.
const MARKS_END: &[u8] = b"troubled0";
/// The prefix under which the bytes of an undecodable row are kept. The row key of the object follows.
const ASIDE: &[u8] = b"aside/";
/// At most this many keys are reported or set aside. If more rows cannot be decoded, the cause may be a bug and not the
/// disk, so they are left in place.
const KEYS_MAX: usize = 64;
/// A row above this size is *bulky*: even a good disk takes a while for it.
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

/// What the store knows of troubled and bulky keys in memory.
#[derive(Default)]
pub(in crate::store) struct TroubledKeys {
    /// The marked keys at the last review.
    marked: Mutex<Vec<(Key, KeyTrouble)>>,
    /// The rows that the next review sets aside.
    undecodable: Mutex<BTreeSet<Bytes>>,
    /// The large rows that were read since the last review. They may lack a mark.
    large: Mutex<BTreeSet<Bytes>>,
    /// The tokens of the last bulky rows that requests have read, and of rows whose writes had to parse much JSON. The
    /// most recent comes first.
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

    /// Notes the size of a row that was read from the engine. `envelope` is the encoded object.
    pub(in crate::store) fn note_read(&self, siblings: &SiblingLimits, key: &Key, envelope: &[u8]) {
        if envelope.len() > BULKY_BYTES {
            self.note_bulky(key);
        }
        // `note_row` remembers the size of the siblings, and returns whether the row is large enough to be reported.
        if siblings.note_row(key, envelope) {
            keep_for_review(&self.large, key.row());
        }
    }

    /// Replaces the list of marked keys, and logs each key that has become large since the last review.
    fn publish(&self, engine: &dyn Engine, marked: Vec<(Key, KeyTrouble)>) {
        let before = std::mem::replace(&mut *self.marked.lock(), marked.clone());

        for entry in &marked {
            let (key, trouble) = entry;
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

/// The write that marks a large row with this digest. Without a digest, it marks a row that is set aside.
pub(in crate::store) fn mark(row: &[u8], digest: Option<u64>) -> Write {
    let value = match digest {
        Some(digest) => Bytes::copy_from_slice(&digest.to_le_bytes()),
        None => Bytes::new(),
    };
    meta_write(MARK, row, Some(value))
}

fn meta_write(prefix: &[u8], row: &[u8], value: Option<Bytes>) -> Write {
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

    /// Up to 64 keys that need a client's write, as of a few seconds ago. Never waits for the disk.
    pub fn troubled_keys(&self) -> Vec<(Key, KeyTrouble)> {
        self.core.recovery.troubled.marked.lock().clone()
    }

    /// Reviews the marks if the clock has reached `due`, in seconds, and then sets `due` to the time of the next
    /// review.
    ///
    /// This is a step of the store's background loop. It always returns `Finished`, which means that there is nothing
    /// more to do for now.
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
        let troubled = &self.core.recovery.troubled;

        let large_rows = std::mem::take(&mut *troubled.large.lock());
        for key in large_rows.into_iter().flat_map(Key::from_row) {
            self.mark_if_large(&key)?;
        }

        let marked = self.review_marks()?;
        // Rows are set aside only while fewer than `KEYS_MAX` keys are marked.
        let room = KEYS_MAX - marked.len();
        troubled.publish(&*self.core.engine, marked);

        let undecodable_rows = std::mem::take(&mut *troubled.undecodable.lock());
        for key in undecodable_rows.into_iter().flat_map(Key::from_row).take(room) {
            self.set_aside(&key)?;
        }
        Ok(())
    }

    /// Goes through up to `KEYS_MAX` marks, removes the outdated ones, and returns the keys of the others.
    fn review_marks(&self) -> Result<Vec<(Key, KeyTrouble)>, StoreError> {
        let mut marked = Vec::new();
        for (mark, digest) in self.core.engine.scan(Keyspace::Meta, MARK, Some(MARKS_END), KEYS_MAX)? {
            let row = Bytes::copy_from_slice(&mark[MARK.len()..]);
            let Ok(key) = Key::from_row(row) else { continue };

            if self.keep_or_unmark(&key)? {
                let trouble = if digest.is_empty() { KeyTrouble::Undecodable } else { KeyTrouble::Large };
                marked.push((key, trouble));
            }
        }
        Ok(marked)
    }

    /// Gives a row that a read has found to be large its mark, unless the row has shrunk or already has the mark.
    fn mark_if_large(&self, key: &Key) -> Result<(), StoreError> {
        // `access` locks the key against writes. `Epoch::ANY` makes that succeed under any topology.
        //
        // `access.session.generation` is a number that rises with each failed write of the engine. A write that names
        // an outdated generation is refused, so no mark is stored if what was read here may have been lost.
        let access = self.core.access(key, Epoch::ANY, IoMode::Blocking)?;

        // `stripe.latest` finds a write of the key that the engine has yet to store. Such a write brings its own mark.
        let is_queued = access.stripe.latest(key, access.session.generation).is_some();
        if is_queued {
            return Ok(());
        }

        // A client may have resolved the siblings since they were read. So the key must still have siblings of some
        // size (`were_large`, from memory, and false for a single value), and its stored row must still be above the
        // limit (`is_large`).
        if !self.core.siblings.were_large(key) || !self.is_large(key) {
            return Ok(());
        }

        let Some(digest) = stored_digest(&*self.core.engine, key)? else { return Ok(()) };
        let mark = mark(key.row(), Some(digest));
        let is_marked = self.core.engine.get(Keyspace::Meta, &mark.key)? == mark.value;
        if is_marked {
            return Ok(());
        }
        self.core.write_entries(SmallVec::from([mark]), access.session.generation, Durability::Interval)
    }

    /// Whether the key's row is above the limit. A row of unknown size counts as large.
    fn is_large(&self, key: &Key) -> bool {
        // `Head::bytes_in` takes the size from the row's summary, so the large value is not read.
        let row_bytes = self.core.engine.size(key.row(), Head::bytes_in);
        row_bytes.is_none_or(|bytes| bytes > self.core.siblings.large_key_bytes())
    }

    /// Removes the mark if the row has changed, belongs to other nodes, or is within a limit that was raised. Returns
    /// whether the mark stays.
    fn keep_or_unmark(&self, key: &Key) -> Result<bool, StoreError> {
        let serving = self.core.serving()?;
        let access = self.core.access(key, Epoch::ANY, IoMode::Blocking)?;
        let row = key.row();

        // The engine does not show a queued write yet, so the decision is left to the next review.
        let is_queued = access.stripe.latest(key, access.session.generation).is_some();
        if is_queued {
            return Ok(true);
        }

        // The two kinds of troubled keys:
        //
        // - A key with a row (`Some`) stays troubled while the row is large.
        // - A key without one (`None`) had its row set aside. It stays troubled while this node is one of its replicas.
        let digest = stored_digest(&*self.core.engine, key)?;
        let partition = serving.trees.partitions().partition_of(key.token());
        let is_troubled = match digest {
            Some(_) => self.is_large(key),
            None => serving.stable.owns(partition, key.bucket()),
        };

        // If the stored mark differs from the one that the row would get now, the row has changed. That includes a row
        // that was set aside and has been refilled: its stored mark is empty, but it now has a digest.
        let expected = mark(row, digest);
        if is_troubled && self.core.engine.get(Keyspace::Meta, &expected.key)? == expected.value {
            return Ok(true);
        }

        let removals = SmallVec::from([meta_write(MARK, row, None), meta_write(ASIDE, row, None)]);
        self.core.write_entries(removals, access.session.generation, Durability::Interval)?;
        Ok(false)
    }

    /// Moves a row that still cannot be decoded out of the objects, and marks its key.
    fn set_aside(&self, key: &Key) -> Result<(), StoreError> {
        let access = self.core.access(key, Epoch::ANY, IoMode::Blocking)?;
        let StoredState::Unreadable = self.core.stored_state(&access, key, IoMode::Blocking)? else { return Ok(()) };
        let row_bytes = self.core.engine.get(Keyspace::Objects, key.row())?;

        tracing::error!(
            ?key,
            "a row cannot be decoded: it is set aside, and the other replicas will refill its partition"
        );
        // From here on, reads of the partition do not count in a quorum until it has been refilled.
        self.core.record_lost_row(key)?;

        // The copy is queued before the removal. If the copy fails, the engine fails the removal too (E6), so the bytes
        // are never lost.
        let writes = SmallVec::from([mark(key.row(), None), meta_write(ASIDE, key.row(), row_bytes)]);
        self.core.write_entries(writes, access.session.generation, Durability::Interval)?;

        // An empty `object` removes the row. `Cause::Upkeep` keeps the removal from being reported to watches.
        let removal = QueuedRow {
            replaced: ReplacedRow::Unreadable,
            object: Bytes::new(),
            durability: Durability::Fsync,
            hints: SmallVec::new(),
            index: IndexChange::default(),
            cause: Cause::Upkeep,
        };
        self.core.commit(access, key, removal, Box::new(drop))
    }
}

/// The digest of the key's row. It scans for the row's summary, because a `get` would read the large value too.
fn stored_digest(engine: &dyn Engine, key: &Key) -> Result<Option<u64>, StoreError> {
    let row = key.row();
    let next_row = [row, &[0][..]].concat();
    let rows = engine.scan_summaries(row, Some(&next_row), 1)?;

    let Some((_, scanned)) = rows.first() else { return Ok(None) };
    Ok(ScanFacts::of(scanned).map(|summary| summary.digest))
}
