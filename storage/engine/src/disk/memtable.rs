//! The rows of a keyspace that are not in a table yet, in key order.
//!
//! A new version of a row replaces the previous one, which is freed at once. So a memtable grows with the number of its
//! keys, not with the number of writes. Only versions that a running scan reads are kept ([`Snapshots`]), until the row
//! is written again.
//!
//! A memtable is divided into parts by the first bits of the keys. Each part has its own lock, which is held for one
//! row or a few. Keys of objects begin with their token, so they are spread evenly over the parts, and a part fits into
//! the processor's cache.

use std::borrow::Borrow;
use std::cmp;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{Bound, Range};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use smallvec::SmallVec;

use super::row::{Row, Source};
use crate::{Keyspace, Order, Write};

/// Number of key bits that select the part, if the keys are spread evenly.
const PARTS_BITS: u32 = 10;
/// Number of rows that a scan copies from a part at a time.
const CHUNK_ROWS: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RowVersion {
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

/// The rows of one keyspace. Only one thread at a time may write.
pub(super) struct Memtable {
    parts: Box<[RwLock<Part>]>,
    bytes: AtomicU64,
    highest_sequence: AtomicU64,
}

type Part = BTreeMap<MemKey, Versions>;

/// The sequence numbers at which running scans read, by keyspace. The lock is held while a batch is inserted into the
/// memtables and published, so that no scan begins in between.
pub(super) type Snapshots = Mutex<[Vec<u64>; 4]>;

impl Memtable {
    pub(super) fn new(distribution: KeyDistribution) -> Self {
        let parts = (0..1_usize << distribution.parts_bits()).map(|_| RwLock::default()).collect();
        Self { parts, bytes: AtomicU64::new(0), highest_sequence: AtomicU64::new(0) }
    }

    /// Inserts a version of a row. Previous versions are kept only if one of the `snapshots` needs them. The value is
    /// stored without a copy.
    pub(super) fn insert(&self, key: Bytes, version: RowVersion, snapshots: &[u64]) {
        let sequence = version.sequence;
        let mut added = version.bytes();
        let useless = {
            let name = MemKey { head: head_of(&key), key };
            let mut part = self.parts[self.part_of(name.head)].write();
            match part.entry(name) {
                Entry::Occupied(mut there) => there.get_mut().replace(version, snapshots),
                Entry::Vacant(free) => {
                    added += (size_of::<(MemKey, Versions)>() + free.key().key.len()) as u64;
                    free.insert(Versions { latest: version, older: Vec::new() });
                    SmallVec::new()
                }
            }
        };
        self.bytes.fetch_add(added, Ordering::Relaxed);
        self.bytes.fetch_sub(useless.iter().map(RowVersion::bytes).sum(), Ordering::Relaxed);
        self.highest_sequence.fetch_max(sequence, Ordering::Relaxed);
    }

    /// Returns the latest version of a row.
    pub(super) fn get(&self, key: &[u8]) -> Option<RowVersion> {
        self.get_at(key, u64::MAX)
    }

    /// Returns the version that a row had at `snapshot`.
    pub(super) fn get_at(&self, key: &[u8], snapshot: u64) -> Option<RowVersion> {
        let head = head_of(key);
        let part = self.parts[self.part_of(head)].read();
        part.get(&MemKeyRef { head, key } as &dyn AsMemKey)?.at(snapshot).cloned()
    }

    /// Returns the rows with `from <= key < to` in order, as they were at `snapshot`. Removed rows are included.
    pub(super) fn source<'a>(&'a self, from: &[u8], to: Option<&[u8]>, snapshot: u64) -> Source<'a> {
        self.source_in(Order::Ascending, from, to, snapshot)
    }

    /// Like [`source`](Self::source), in either order.
    pub(super) fn source_in<'a>(&'a self, order: Order, from: &[u8], to: Option<&[u8]>, snapshot: u64) -> Source<'a> {
        let parts = self.part_of(head_of(from))..to.map_or(self.parts.len(), |to| self.part_of(head_of(to)) + 1);
        let (from, to) = (Bound::Included(Bytes::copy_from_slice(from)), to.map(Bytes::copy_from_slice));
        let walk = MemtableIter { memtable: self, order, parts, from, to, snapshot, chunk: Vec::new().into_iter() };
        Box::new(walk.map(Ok))
    }

    /// Returns about `count` keys at equal distances, and the number of rows that each stands for.
    pub(super) fn sample(&self, count: usize) -> (Vec<Bytes>, usize) {
        let rows: usize = self.parts.iter().map(|part| part.read().len()).sum();
        let (step, mut keys, mut passed) = (rows.div_ceil(count).max(1), Vec::new(), 0_usize);
        for part in &self.parts {
            let part = part.read();
            let first = passed.next_multiple_of(step) - passed;
            keys.extend(part.keys().skip(first).step_by(step).map(|name| name.key.clone()));
            passed += part.len();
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

    fn part_of(&self, head: u64) -> usize {
        let bits = self.parts.len().trailing_zeros();
        usize::try_from(head.checked_shr(u64::BITS - bits).unwrap_or(0)).expect("invariant: there are few parts")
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
        self.of(write.keyspace).insert(write.key, RowVersion { sequence, value: write.value }, snapshots);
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

/// A key, with its first eight bytes as a number. They are enough to tell nearly all keys of objects apart.
#[derive(PartialEq, Eq)]
struct MemKey {
    head: u64,
    key: Bytes,
}

/// Returns the first eight bytes of a key as a big-endian number.
fn head_of(key: &[u8]) -> u64 {
    let mut head = [0; 8];
    let len = key.len().min(8);
    head[..len].copy_from_slice(&key[..len]);
    u64::from_be_bytes(head)
}

/// A borrowed key for a lookup.
struct MemKeyRef<'a> {
    head: u64,
    key: &'a [u8],
}

/// The common order of [`MemKey`] and [`MemKeyRef`], which is the byte order of the keys.
trait AsMemKey {
    fn mem_key(&self) -> (u64, &[u8]);
}

impl AsMemKey for MemKey {
    fn mem_key(&self) -> (u64, &[u8]) {
        (self.head, &self.key)
    }
}

impl AsMemKey for MemKeyRef<'_> {
    fn mem_key(&self) -> (u64, &[u8]) {
        (self.head, self.key)
    }
}

impl Ord for dyn AsMemKey + '_ {
    fn cmp(&self, other: &Self) -> cmp::Ordering {
        self.mem_key().cmp(&other.mem_key())
    }
}

impl PartialOrd for dyn AsMemKey + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn AsMemKey + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.mem_key() == other.mem_key()
    }
}

impl Eq for dyn AsMemKey + '_ {}

impl Ord for MemKey {
    fn cmp(&self, other: &Self) -> cmp::Ordering {
        self.mem_key().cmp(&other.mem_key())
    }
}

impl PartialOrd for MemKey {
    fn partial_cmp(&self, other: &Self) -> Option<cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl<'a> Borrow<dyn AsMemKey + 'a> for MemKey {
    fn borrow(&self) -> &(dyn AsMemKey + 'a) {
        self
    }
}

struct Versions {
    latest: RowVersion,
    /// Versions that running scans still need, newest first.
    older: Vec<RowVersion>,
}

impl Versions {
    /// Replaces the latest version. Returns versions that are no longer needed.
    fn replace(&mut self, latest: RowVersion, snapshots: &[u64]) -> SmallVec<RowVersion, 1> {
        let before = std::mem::replace(&mut self.latest, latest);
        if snapshots.is_empty() && self.older.is_empty() {
            return SmallVec::from([before]);
        }
        let mut until = self.latest.sequence;
        let is_needed = |version: &RowVersion| {
            let shown = version.sequence..std::mem::replace(&mut until, version.sequence);
            snapshots.iter().any(|snapshot| shown.contains(snapshot))
        };
        let older = std::mem::take(&mut self.older);
        let (needed, useless): (Vec<_>, Vec<_>) = std::iter::once(before).chain(older).partition(is_needed);
        self.older = needed;
        useless.into()
    }

    fn at(&self, snapshot: u64) -> Option<&RowVersion> {
        std::iter::once(&self.latest).chain(&self.older).find(|version| version.sequence <= snapshot)
    }
}

/// Iterates over a memtable in order, a chunk of rows at a time.
struct MemtableIter<'a> {
    memtable: &'a Memtable,
    order: Order,
    /// The parts and the keys that are left.
    parts: Range<usize>,
    from: Bound<Bytes>,
    to: Option<Bytes>,
    snapshot: u64,
    chunk: std::vec::IntoIter<Row>,
}

impl MemtableIter<'_> {
    /// Copies the next chunk, which may be empty. Returns false at the end.
    fn take_chunk(&mut self) -> bool {
        let (is_ascending, mut later) = (self.order == Order::Ascending, self.parts.clone());
        let Some(part) = (if is_ascending { later.next() } else { later.next_back() }) else { return false };
        let sought = |key| MemKeyRef { head: head_of(key), key };
        let (from, to) = (self.from.as_ref().map(|key| sought(key)), self.to.as_deref().map(sought));
        let from = from.as_ref().map(|from| from as &dyn AsMemKey);
        let to = to.as_ref().map_or(Bound::Unbounded, |to| Bound::Excluded(to as &dyn AsMemKey));
        let (mut chunk, mut seen, mut last) = (Vec::new(), 0, None);
        let part = self.memtable.parts[part].read();
        let mut rows = part.range::<dyn AsMemKey, _>((from, to));
        let rows = std::iter::from_fn(|| if is_ascending { rows.next() } else { rows.next_back() });
        for (name, row) in rows.take(CHUNK_ROWS) {
            seen += 1;
            chunk.extend(row.at(self.snapshot).map(|it| Row::new(name.key.clone(), it.value.clone())));
            last = Some(&name.key);
        }
        if seen < CHUNK_ROWS {
            self.parts = later;
        }
        match last.cloned() {
            Some(last) if is_ascending => self.from = Bound::Excluded(last),
            Some(last) => self.to = Some(last),
            None => {}
        }
        self.chunk = chunk.into_iter();
        true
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
