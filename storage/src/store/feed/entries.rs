//! The layout of the change feed's rows in [`Keyspace::Names`]. docs/internals/formats.md has the byte tables.
//!
//! The feed lists a bucket's changes in the order in which this disk stored them, so that a watch can resume. Each
//! change has an *entry* under a *stamp*, the time of storing in µs since 1970. A stamp is big-endian in a row key, so
//! each kind of entry is sorted by time.
//!
//! Say a key was written at 09:00 on another replica, and its row reaches this disk at 12:00:
//!
//! - If it moves here with its partition and brings its stamp, it is an *arrival*. It gets an ordinary write entry
//!   under 09:00, so a watch that has passed that time does not see it again.
//! - If it comes without a stamp, as in a refill, it is a *copy*. It gets a copy entry under 12:00. A refill makes very
//!   many of those, so readers ask for them by partition. A *mark* tells them that a partition has got copies at about
//!   12:00, without a scan of the copy entries.
//!
//! A write only adds an entry. The background job `upkeep` later removes the key's previous entry, which it finds
//! through the key's `lw` or `le` row.
//!
//! The row keys of one bucket begin with the byte 2, the bucket's name and a zero byte. They continue like this:
//!
//! | rest of the row key | meaning |
//! |---|---|
//! | `w`, `e` or `c`, stamp, key | an entry: the key was written, expired or was copied |
//! | `m`, stamp, partition | a mark: the partition has entries of copies shortly before the stamp |
//! | `lw` or `le`, key | the stamp of the key's latest write or expiry that `upkeep` has processed |
//! | `a`, key | the stamp of the key's arrival, to pass on if the key moves again |
//! | `r` | the bucket's *record*: how far `upkeep` has come, and from which stamp on the entries are complete |

use bytes::Bytes;
use rondo_ring::PartitionId;

use super::FeedChange;
use crate::engine::{Damage, Keyspace, Write};
use crate::versions::Object;

/// The first byte of all rows of the feed. No bucket name begins with it.
const FIRST_BYTE: u8 = 2;
/// The row of the [`Ledger`](super::Ledger), which assigns the stamps. It comes before the rows of all buckets.
pub(super) const LEDGER_ROW: &[u8] = &[FIRST_BYTE, 0];
/// Where the rows of the buckets begin (inclusive).
pub(super) const BUCKETS_START: &[u8] = &[FIRST_BYTE, 1];
/// Where the rows of the buckets end (exclusive).
pub(super) const BUCKETS_END: &[u8] = &[FIRST_BYTE + 1];

/// The copies of a partition within one interval of this length (about 67 s) share a mark.
const MARK_INTERVAL_US: u64 = 1 << 26;

const LATEST_TAG: u8 = b'l';
const ARRIVAL_TAG: u8 = b'a';
const RECORD_TAG: u8 = b'r';

/// What an entry records. Each kind has its own range of rows, in the order of the stamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum EntryKind {
    Write = b'w',
    Expiry = b'e',
    /// A row came from another replica without the time of its last change. Most such rows have not changed for a long
    /// time, so readers skip them if they can.
    Copy = b'c',
    /// Rows of a partition were copied shortly before this stamp.
    Mark = b'm',
}

/// Builds and parses the feed's rows for one bucket.
#[derive(Clone, Debug)]
pub(super) struct BucketEntries {
    prefix: Vec<u8>,
}

impl BucketEntries {
    pub(super) fn of(bucket: &str) -> Self {
        Self { prefix: [&[FIRST_BYTE], bucket.as_bytes(), &[0]].concat() }
    }

    /// The bucket that a row belongs to.
    pub(super) fn bucket_of(row: &[u8]) -> Option<&str> {
        let name = row.get(1..)?.split(|byte| *byte == 0).next()?;
        std::str::from_utf8(name).ok()
    }

    /// The start and the exclusive end of all rows of the bucket.
    pub(super) fn all(&self) -> [Bytes; 2] {
        [self.row(&[]), self.row(&[&[u8::MAX]])]
    }

    /// The start and the exclusive end of the entries with `after < stamp <= upto`.
    pub(super) fn between(&self, kind: EntryKind, after: u64, upto: u64) -> [Bytes; 2] {
        let first_above = |stamp: u64| self.entry_row(kind, stamp.saturating_add(1), &[]);
        [first_above(after), first_above(upto.max(after))]
    }

    /// The row key of an entry. `name` is the key that changed, or the partition of a mark.
    pub(super) fn entry_row(&self, kind: EntryKind, stamp: u64, name: &[u8]) -> Bytes {
        self.row(&[&[kind as u8], &stamp.to_be_bytes(), name])
    }

    /// The row with the stamp of a key's latest entry of this kind that `upkeep` has processed.
    pub(super) fn latest_row(&self, kind: EntryKind, name: &[u8]) -> Bytes {
        self.row(&[&[LATEST_TAG, kind as u8], name])
    }

    /// The row with the stamp that a key had when it moved here. It is removed together with the key's own row.
    pub(super) fn arrival_row(&self, name: &[u8]) -> Bytes {
        self.row(&[&[ARRIVAL_TAG], name])
    }

    pub(super) fn record_row(&self) -> Bytes {
        self.row(&[&[RECORD_TAG]])
    }

    /// The reverse of [`entry_row`](Self::entry_row).
    pub(super) fn stamp_and_name<'a>(&self, entry: &'a [u8]) -> Option<(u64, &'a [u8])> {
        let after_kind = entry.get(self.prefix.len() + 1..)?;
        let (stamp, name) = after_kind.split_first_chunk()?;
        Some((u64::from_be_bytes(*stamp), name))
    }

    /// The write that adds an entry. Its value is the time of the expiry or 0, followed by the object's summary.
    pub(super) fn put_change(
        &self,
        kind: EntryKind,
        stamp: u64,
        key: &str,
        object: Object,
        expired_us: Option<u64>,
    ) -> Write {
        let expired_us = expired_us.unwrap_or(0).to_le_bytes();
        let value = [&expired_us[..], &object.summary().encode()].concat();
        put(self.entry_row(kind, stamp, key.as_bytes()), value.into())
    }

    /// Decodes what [`put_change`](Self::put_change) has written. `None` if the row is damaged.
    pub(super) fn read_change(&self, entry: &[u8], value: &Bytes) -> Option<FeedChange> {
        let (stamp, name) = self.stamp_and_name(entry)?;
        let expired_us = u64::from_le_bytes(*value.first_chunk()?);

        Some(FeedChange {
            stamp,
            key: std::str::from_utf8(name).ok()?.to_owned(),
            summary: value.slice(size_of::<u64>()..),
            expired_us: (expired_us > 0).then_some(expired_us),
        })
    }

    /// The write that marks a copy. The row key has the end of the stamp's interval (`MARK_INTERVAL_US`), so all copies
    /// in that interval share one row. Its value is the stamp of the last copy.
    pub(super) fn put_copy_mark(&self, stamp: u64, partition: PartitionId) -> Write {
        let interval_end = stamp | (MARK_INTERVAL_US - 1);
        put_stamp(self.entry_row(EntryKind::Mark, interval_end, &partition.0.to_be_bytes()), stamp)
    }

    /// The stamp of the last copy that a mark stands for.
    pub(super) fn stamp_of_mark(&self, mark: &[u8], value: &[u8]) -> Option<u64> {
        let (interval_end, _) = self.stamp_and_name(mark)?;

        // The marks of release 0.3.0 have no value.
        Some(read_stamp(value).unwrap_or(interval_end))
    }

    pub(super) fn partition_of_mark(&self, mark: &[u8]) -> Option<PartitionId> {
        let (_, partition) = self.stamp_and_name(mark)?;
        Some(PartitionId(u16::from_be_bytes(*partition.first_chunk()?)))
    }

    fn row(&self, parts: &[&[u8]]) -> Bytes {
        let mut row = self.prefix.clone();
        for part in parts {
            row.extend_from_slice(part);
        }
        row.into()
    }
}

pub(super) fn put(row: Bytes, value: Bytes) -> Write {
    Write { keyspace: Keyspace::Names, key: row, value: Some(value) }
}

pub(super) fn delete(row: Bytes) -> Write {
    Write { keyspace: Keyspace::Names, key: row, value: None }
}

/// The write that stores a stamp as the value of a row.
pub(super) fn put_stamp(row: Bytes, stamp: u64) -> Write {
    put(row, Bytes::copy_from_slice(&stamp.to_le_bytes()))
}

pub(super) fn read_stamp(value: &[u8]) -> Option<u64> {
    value.first_chunk().copied().map(u64::from_le_bytes)
}

/// Whether the damaged range overlaps the rows of the feed.
pub(super) fn are_hit_by(damage: &Damage) -> bool {
    damage.keyspace == Keyspace::Names
        && *damage.first < *BUCKETS_END
        && damage.last.as_ref().is_none_or(|last| *LEDGER_ROW <= **last)
}
