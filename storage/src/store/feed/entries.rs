//! The rows of kept changes in [`Keyspace::Names`] (docs/internals/formats.md).

use bytes::Bytes;
use rondo_ring::PartitionId;

use super::FeedChange;
use crate::engine::{Damage, Keyspace, Write};
use crate::versions::Object;

/// The first byte of all these rows. No bucket begins with it.
const FIRST: u8 = 2;
/// The row of the [`Ledger`](super::Ledger). It comes before those of all buckets.
pub(super) const LEDGER: &[u8] = &[FIRST, 0];
/// The rows of all buckets are from the first key on, and before the second.
pub(super) const BUCKETS: [&[u8]; 2] = [&[FIRST, 1], &[FIRST + 1]];
/// The copies of a partition within this time share a mark, in µs.
const MARK_US: u64 = 1 << 26;
/// Precedes a [`Kind`] and a key. The value is the stamp of the key's last entry that `upkeep` has met.
const LATEST: u8 = b'l';
/// Precedes a key. The value is the stamp with which its row has moved here. It goes with that row.
const ARRIVAL: u8 = b'a';
/// The row of the bucket's [`Record`](super::ledger::Record).
const RECORD: u8 = b'r';

/// What the entries of one range are about. Each range is in the order of the stamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    Write = b'w',
    Expiry = b'e',
    /// A row that has come from another replica without its origin. Most have not changed for long, so readers skip them if they can.
    Copy = b'c',
    /// Rows of a partition were copied shortly before this stamp.
    Mark = b'm',
}

/// The rows of one bucket.
#[derive(Clone, Debug)]
pub(super) struct Entries(Vec<u8>);

impl Entries {
    pub(super) fn of(bucket: &str) -> Self {
        Self([&[FIRST], bucket.as_bytes(), &[0]].concat())
    }

    /// The bucket that a row belongs to.
    pub(super) fn bucket_of(row: &[u8]) -> Option<&str> {
        std::str::from_utf8(row.get(1..)?.split(|byte| *byte == 0).next()?).ok()
    }

    /// The range of all rows.
    pub(super) fn all(&self) -> [Bytes; 2] {
        [self.row(&[]), self.row(&[&[u8::MAX]])]
    }

    /// The range of the entries with `after < stamp <= upto`.
    pub(super) fn between(&self, kind: Kind, after: u64, upto: u64) -> [Bytes; 2] {
        [after, upto.max(after)].map(|stamp| self.entry(kind, stamp.saturating_add(1), &[]))
    }

    pub(super) fn entry(&self, kind: Kind, stamp: u64, name: &[u8]) -> Bytes {
        self.row(&[&[kind as u8], &stamp.to_be_bytes(), name])
    }

    pub(super) fn latest(&self, kind: Kind, name: &[u8]) -> Bytes {
        self.row(&[&[LATEST, kind as u8], name])
    }

    pub(super) fn arrival(&self, name: &[u8]) -> Bytes {
        self.row(&[&[ARRIVAL], name])
    }

    pub(super) fn record(&self) -> Bytes {
        self.row(&[&[RECORD]])
    }

    /// The stamp and the name in the row of an entry.
    pub(super) fn parts<'a>(&self, entry: &'a [u8]) -> Option<(u64, &'a [u8])> {
        let (stamp, name) = entry.get(self.0.len() + 1..)?.split_first_chunk()?;
        Some((u64::from_be_bytes(*stamp), name))
    }

    pub(super) fn change(&self, kind: Kind, stamp: u64, key: &str, object: Object, expired_us: Option<u64>) -> Write {
        let value = [&expired_us.unwrap_or(0).to_le_bytes()[..], &object.summary().encode()].concat();
        write(self.entry(kind, stamp, key.as_bytes()), Some(value.into()))
    }

    pub(super) fn read_change(&self, entry: &[u8], value: &Bytes) -> Option<FeedChange> {
        let ((stamp, name), expired_us) = (self.parts(entry)?, u64::from_le_bytes(*value.first_chunk()?));
        let (key, summary) = (std::str::from_utf8(name).ok()?.to_owned(), value.slice(size_of::<u64>()..));
        Some(FeedChange { stamp, key, summary, expired_us: (expired_us > 0).then_some(expired_us) })
    }

    pub(super) fn mark_of_copy(&self, stamp: u64, partition: PartitionId) -> Write {
        write(self.entry(Kind::Mark, stamp | (MARK_US - 1), &partition.0.to_be_bytes()), Some(stamp_value(stamp)))
    }

    /// The stamp of the last copy that a mark stands for. The marks of release 0.3.0 have only the end of their time.
    pub(super) fn time_of(&self, mark: &[u8], value: &[u8]) -> Option<u64> {
        read_stamp(value).or(Some(self.parts(mark)?.0))
    }

    pub(super) fn read_mark(&self, entry: &[u8]) -> Option<PartitionId> {
        Some(PartitionId(u16::from_be_bytes(*self.parts(entry)?.1.first_chunk()?)))
    }

    fn row(&self, parts: &[&[u8]]) -> Bytes {
        let mut row = self.0.clone();
        parts.iter().for_each(|part| row.extend_from_slice(part));
        row.into()
    }
}

pub(super) fn write(key: Bytes, value: Option<Bytes>) -> Write {
    Write { keyspace: Keyspace::Names, key, value }
}

pub(super) fn stamp_value(stamp: u64) -> Bytes {
    Bytes::copy_from_slice(&stamp.to_le_bytes())
}

pub(super) fn read_stamp(value: &[u8]) -> Option<u64> {
    value.first_chunk().copied().map(u64::from_le_bytes)
}

/// Whether the damage may concern kept changes.
pub(super) fn are_hit_by(damage: &Damage) -> bool {
    damage.keyspace == Keyspace::Names
        && *damage.first < *BUCKETS[1]
        && damage.last.as_ref().is_none_or(|last| *LEDGER <= **last)
}
