//! Memtables: the rows that are not in a table yet, in key order. The writer thread inserts rows, readers look them up,
//! and the flush thread writes them to tables.
//!
//! Each *version* of a row has the sequence number of the batch of writes that made it. A new version replaces the
//! previous one, which is freed at once. So a memtable grows with the number of its keys, not with that of writes.
//!
//! The exception is a version that a running scan needs. A scan reads at a fixed sequence number, its *snapshot*. A
//! version that is visible at one of the [`Snapshots`] is kept. The first write of the row after that scan frees it.
//!
//! A memtable is divided into *parts* by the first bits of the keys. Each part has its own lock, which is held for one
//! row or a few. Keys of objects begin with a hash, so they are spread evenly over the parts, and a part fits into the
//! processor's cache.

mod key;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{Bound, Range};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use smallvec::SmallVec;

use self::key::{AsMemKey, MemKey, MemKeyRef, head_of};
use super::row::{Row, RowSource};
use crate::{Keyspace, Order, Write};

/// Number of key bits that select the part, if the keys are spread evenly.
const PARTS_BITS: u32 = 10;
/// Number of rows that a scan copies from a part at a time.
const CHUNK_ROWS: usize = 64;

/// What one batch has written to a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RowVersion {
    /// The sequence number of the batch.
    pub(super) sequence: u64,
    /// `None`: the row was removed.
    pub(super) value: Option<Bytes>,
}

impl RowVersion {
    fn bytes(&self) -> u64 {
        (size_of::<Self>() + self.value.as_ref().map_or(0, Bytes::len)) as u64
    }
}

/// How the keys of a keyspace are distributed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyDistribution {
    /// The first bits of the keys are as good as random.
    Uniform,
    /// The keys may all begin alike, so the memtable has a single part.
    Unknown,
}

impl KeyDistribution {
    fn of(keyspace: Keyspace) -> Self {
        if keyspace == Keyspace::Objects { Self::Uniform } else { Self::Unknown }
    }

    fn parts_bits(self) -> u32 {
        match self {
            Self::Uniform => PARTS_BITS,
            Self::Unknown => 0,
        }
    }
}

/// The rows of one keyspace, which is one of the engine's four separate maps. Only one thread at a time may write.
pub(super) struct Memtable {
    /// In key order. The number of parts is a power of two.
    parts: Box<[RwLock<Part>]>,
    bytes: AtomicU64,
    highest_sequence: AtomicU64,
}

type Part = BTreeMap<MemKey, Versions>;

/// The sequence numbers at which running scans read, by keyspace. The lock is held while a batch is inserted into the
/// memtables and made visible to readers, so that no scan sees only a part of it.
pub(super) type Snapshots = Mutex<[Vec<u64>; 4]>;

impl Memtable {
    pub(super) fn new(distribution: KeyDistribution) -> Self {
        let part_count = 1_usize << distribution.parts_bits();
        let parts = (0..part_count).map(|_| RwLock::default()).collect();
        Self { parts, bytes: AtomicU64::new(0), highest_sequence: AtomicU64::new(0) }
    }

    /// Inserts a version of a row. Previous versions are kept only if one of the `snapshots` needs them. The value is
    /// stored without a copy.
    pub(super) fn insert(&self, key: Bytes, version: RowVersion, snapshots: &[u64]) {
        let sequence = version.sequence;
        let mut added_bytes = version.bytes();
        let key = MemKey::new(key);

        // A key's `head` is its first eight bytes as a number.
        let mut part = self.parts[self.part_of(key.head)].write();
        let obsolete = match part.entry(key) {
            Entry::Occupied(mut row) => row.get_mut().replace(version, snapshots),
            Entry::Vacant(slot) => {
                added_bytes += (size_of::<(MemKey, Versions)>() + slot.key().key.len()) as u64;
                slot.insert(Versions { latest: version, older: Vec::new() });
                SmallVec::new()
            }
        };
        drop(part);

        let freed_bytes = obsolete.iter().map(RowVersion::bytes).sum();
        self.bytes.fetch_add(added_bytes, Ordering::Relaxed);
        self.bytes.fetch_sub(freed_bytes, Ordering::Relaxed);
        self.highest_sequence.fetch_max(sequence, Ordering::Relaxed);
    }

    /// Returns the latest version of a row.
    pub(super) fn get(&self, key: &[u8]) -> Option<RowVersion> {
        self.get_at(key, u64::MAX)
    }

    /// Returns the version that a row had at `snapshot`.
    pub(super) fn get_at(&self, key: &[u8], snapshot: u64) -> Option<RowVersion> {
        let key = MemKeyRef::new(key);
        let part = self.parts[self.part_of(key.head)].read();

        let versions = part.get(&key as &dyn AsMemKey)?;
        versions.at(snapshot).cloned()
    }

    /// Returns the rows with `from <= key < to` in order, as they were at `snapshot`. Removed rows are included.
    pub(super) fn source<'a>(&'a self, from: &[u8], to: Option<&[u8]>, snapshot: u64) -> RowSource<'a> {
        self.source_in(Order::Ascending, from, to, snapshot)
    }

    /// Like [`source`](Self::source), in either order.
    pub(super) fn source_in<'a>(
        &'a self,
        order: Order,
        from: &[u8],
        to: Option<&[u8]>,
        snapshot: u64,
    ) -> RowSource<'a> {
        let first_part = self.part_of(head_of(from));
        let end_part = match to {
            Some(to) => self.part_of(head_of(to)) + 1,
            None => self.parts.len(),
        };

        let rows = MemtableIter {
            memtable: self,
            order,
            parts: first_part..end_part,
            from: Bound::Included(Bytes::copy_from_slice(from)),
            to: to.map(Bytes::copy_from_slice),
            snapshot,
            chunk: Vec::new().into_iter(),
        };
        Box::new(rows.map(Ok))
    }

    /// Returns about `count` evenly spaced keys, and the number of rows that each one stands for.
    pub(super) fn sample(&self, count: usize) -> (Vec<Bytes>, usize) {
        let rows: usize = self.parts.iter().map(|part| part.read().len()).sum();
        let step = rows.div_ceil(count).max(1);

        let mut keys = Vec::new();
        let mut rows_in_earlier_parts = 0_usize;
        for part in &self.parts {
            let part = part.read();

            // Every `step`th row of the whole memtable is taken, so the count continues from the earlier parts.
            let rows_to_skip = rows_in_earlier_parts.next_multiple_of(step) - rows_in_earlier_parts;
            let sampled = part.keys().skip(rows_to_skip).step_by(step);
            keys.extend(sampled.map(|mem_key| mem_key.key.clone()));

            rows_in_earlier_parts += part.len();
        }
        (keys, step)
    }

    /// Returns the size of keys, values and their bookkeeping in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of the last batch; 0 if there is none.
    pub(super) fn highest_sequence(&self) -> u64 {
        self.highest_sequence.load(Ordering::Relaxed)
    }

    /// Returns the index of the part for a key that begins with the eight bytes `head`.
    fn part_of(&self, head: u64) -> usize {
        let bits = self.parts.len().trailing_zeros();

        // With a single part, the shift is by 64 bits, which `checked_shr` refuses.
        let index = head.checked_shr(u64::BITS - bits).unwrap_or(0);
        usize::try_from(index).expect("invariant: there are few parts")
    }
}

/// One memtable per keyspace. They are filled and flushed together, so that a batch is in the tables completely or not
/// at all.
pub(super) struct Memtables([Memtable; 4]);

impl Memtables {
    pub(super) fn new() -> Self {
        Self(Keyspace::ALL.map(|keyspace| Memtable::new(KeyDistribution::of(keyspace))))
    }

    pub(super) fn of(&self, keyspace: Keyspace) -> &Memtable {
        &self.0[keyspace as usize]
    }

    /// Inserts a write. `snapshots` are those of its keyspace.
    pub(super) fn insert(&self, sequence: u64, write: Write, snapshots: &[u64]) {
        let version = RowVersion { sequence, value: write.value };
        self.of(write.keyspace).insert(write.key, version, snapshots);
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.iter().map(Memtable::bytes).sum()
    }

    /// Returns the number of the last batch; 0 if there is none.
    pub(super) fn highest_sequence(&self) -> u64 {
        self.0.iter().map(Memtable::highest_sequence).max().unwrap_or(0)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.highest_sequence() == 0
    }
}

/// The versions of one row.
struct Versions {
    latest: RowVersion,
    /// Versions that running scans still need, newest first.
    older: Vec<RowVersion>,
}

impl Versions {
    /// Adds a new latest version. Returns the versions that none of the `snapshots` needs any more.
    fn replace(&mut self, latest: RowVersion, snapshots: &[u64]) -> SmallVec<RowVersion, 1> {
        let previous = std::mem::replace(&mut self.latest, latest);
        if snapshots.is_empty() && self.older.is_empty() {
            return SmallVec::from([previous]);
        }

        let candidates = std::iter::once(previous).chain(std::mem::take(&mut self.older));
        let mut obsolete = SmallVec::new();
        let mut newer_sequence = self.latest.sequence;

        for version in candidates {
            // A version is visible from its own sequence number until that of the next newer version.
            let visible_at = version.sequence..newer_sequence;
            newer_sequence = version.sequence;

            if snapshots.iter().any(|snapshot| visible_at.contains(snapshot)) {
                self.older.push(version);
            } else {
                obsolete.push(version);
            }
        }
        obsolete
    }

    /// Returns the version that is visible at `snapshot`.
    fn at(&self, snapshot: u64) -> Option<&RowVersion> {
        if self.latest.sequence <= snapshot {
            return Some(&self.latest);
        }
        self.older.iter().find(|version| version.sequence <= snapshot)
    }
}

/// Iterates over a key range of a memtable. It copies a chunk of rows at a time, so it holds no lock between calls, and
/// the writer can go on inserting.
struct MemtableIter<'a> {
    memtable: &'a Memtable,
    order: Order,
    /// The parts that may have more rows.
    parts: Range<usize>,
    /// The lower end of the keys that are left. An ascending scan raises it after each chunk.
    from: Bound<Bytes>,
    /// The exclusive upper end of the keys that are left, if there is one. A descending scan lowers it after each
    /// chunk.
    to: Option<Bytes>,
    snapshot: u64,
    /// The rows that were copied and have not been returned yet.
    chunk: std::vec::IntoIter<Row>,
}

impl MemtableIter<'_> {
    /// Copies the next chunk, which may be empty. Returns false at the end.
    fn take_chunk(&mut self) -> bool {
        let mut later_parts = self.parts.clone();
        let Some(part_index) = next_in(self.order, &mut later_parts) else { return false };

        // The bounds are `dyn AsMemKey`, which lets the map compare its own keys with borrowed ones.
        let from = self.from.as_ref().map(|key| MemKeyRef::new(key));
        let to = self.to.as_deref().map(MemKeyRef::new);
        let lower_bound = from.as_ref().map(|from| from as &dyn AsMemKey);
        let upper_bound = match &to {
            Some(to) => Bound::Excluded(to as &dyn AsMemKey),
            None => Bound::Unbounded,
        };

        let part = self.memtable.parts[part_index].read();
        let mut rows = part.range::<dyn AsMemKey, _>((lower_bound, upper_bound));
        let mut chunk = Vec::new();
        let mut last_key = None;

        for _ in 0..CHUNK_ROWS {
            let Some((mem_key, versions)) = next_in(self.order, &mut rows) else {
                // This part is finished.
                self.parts = later_parts;
                break;
            };

            // A row that was first written after the snapshot has no version for it.
            if let Some(version) = versions.at(self.snapshot) {
                chunk.push(Row::new(mem_key.key.clone(), version.value.clone()));
            }
            last_key = Some(&mem_key.key);
        }

        // The next chunk begins behind the last key of this one.
        if let Some(last_key) = last_key.cloned() {
            match self.order {
                Order::Ascending => self.from = Bound::Excluded(last_key),
                Order::Descending => self.to = Some(last_key),
            }
        }

        self.chunk = chunk.into_iter();
        true
    }
}

/// Takes the first or the last of `items`, whichever comes next in `order`.
fn next_in<I: DoubleEndedIterator>(order: Order, items: &mut I) -> Option<I::Item> {
    match order {
        Order::Ascending => items.next(),
        Order::Descending => items.next_back(),
    }
}

impl Iterator for MemtableIter<'_> {
    type Item = Row;

    fn next(&mut self) -> Option<Row> {
        loop {
            if let Some(row) = self.chunk.next() {
                return Some(row);
            }
            if !self.take_chunk() {
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests;
