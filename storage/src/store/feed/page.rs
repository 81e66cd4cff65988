//! Reads a page of a bucket's change feed from this disk, for the coordinator of a watch.
//!
//! Each change has an *entry* under a *stamp*, the time at which this disk stored it. The reader continues after the
//! last stamp of a page, so no entry may later appear at or below that stamp (S11). But a write takes its stamp some
//! time before its entry is stored. Say a write has taken the stamp 98, and is still in flight:
//!
//! 1. [`ChangeFeed::promise`] takes the stamp 100, and queues a durable promise that all later stamps are higher, even
//!    after a restart.
//! 2. The caller waits for the writes in flight. They include the write with the stamp 98, and the write that stores
//!    the promise.
//! 3. [`ChangeFeed::page`] reads the entries. The page is complete up to 100, or up to its last entry if it is full.
//!
//! The *ledger* assigns the stamps and stores the promise. It also has a *record* for each bucket, which says from
//! which stamp on the entries are complete. The entries are rows of `Keyspace::Names`, sorted by bucket, kind and
//! stamp:
//!
//! - `Write` and `Expiry` entries are in every page.
//! - A `Copy` entry stands for a row that came from another replica, as in a refill, without its original stamp. There
//!   can be very many, and the reader has usually got those changes from the other replicas. So a page has them only
//!   for the partitions that the request names.
//! - A `Mark` says that a partition has got copies. It lets a page list those partitions without reading the copies.
//!
//! A page also says what it may lack. If this disk has lost its entries up to the stamp 50, `since` is 50. A reader
//! that asks for the changes after 40 must then get those from 41 to 50 from the other replicas.

use std::collections::BTreeSet;

use bytes::Bytes;
use rondo_ring::{Epoch, PartitionId, PartitionSet, Token};
use serde::{Deserialize, Serialize};

use super::entries::{self, BucketEntries, EntryKind};
use super::{ChangeFeed, DRIFT_US_MAX, horizon_us};
use crate::engine::{EngineError, Keyspace, Rows};
use crate::store::{EarlierWrites, StoreError, Ttl};

/// The number of entries of one kind that are read for a page. It is exceeded only by entries that have the same stamp
/// as the last one.
const ENTRIES_MAX: usize = 500;
/// Once the entries of one kind have this size, no further one is read.
const BYTES_MAX: usize = 128 << 10;
/// The number of marks that are read for a page. A mark says that rows of one partition were copied. If there are more,
/// the page reports copies in all partitions.
pub(super) const MARKS_MAX: usize = 16 << 10;

/// A request for a page of the change feed on one disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedRequest {
    /// The name of the bucket.
    pub bucket: String,
    /// When the bucket's feed was turned on, in µs since 1970. A disk that knows a different time refuses the request.
    pub began_us: u64,
    /// The page begins after this stamp.
    pub after: u64,
    /// The highest stamp that the reader has seen on any member.
    ///
    /// The reader keeps one position for all disks. If another disk has reached 500 and this one only 480, a new entry
    /// here at 490 would lie behind that position. So the disk raises its later stamps above `floor`. It does so only
    /// up to [`DRIFT_US_MAX`] (a minute) beyond its clock, so that one wrong clock does not spread.
    pub floor: u64,
    /// A stamp that most members have reached, or nearly so. It works like `floor`, but applies however far it is ahead
    /// of the disk's clock. That brings the stamps together again after most clocks were set back.
    pub agreed: u64,
    /// The epoch of the topology with which the coordinator chose the replicas.
    pub planned: Epoch,
    /// The partitions for which the page should also have the rows that were copied from other replicas. Sorted.
    pub copies: Vec<PartitionId>,
}

/// A write, a copy or an expiry on this disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedChange {
    /// The time at which the change was stored, in µs since 1970, or a later time.
    pub stamp: u64,
    /// The key in the bucket.
    pub key: String,
    /// The envelope of the object's summary.
    pub summary: Bytes,
    /// For an expiry, its time in µs since 1970.
    pub expired_us: Option<u64>,
}

/// The response to a [`FeedRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedPage {
    /// The disk still has all its entries with a stamp above this one. Earlier ones may be lost or too old to be kept,
    /// although another replica may have them.
    pub since: u64,
    /// Up to this stamp, all replicas of some keys may have lost writes. Unlike with `since`, no other replica can make
    /// up for that, so a reader that resumes from before it has a gap.
    pub gap_upto: u64,
    /// The page has all changes up to this stamp, and the next request continues after it. If `has_more` is false, the
    /// page can also have some later changes, which the next page then repeats.
    pub upto: u64,
    /// Whether the disk already has changes for another page.
    pub has_more: bool,
    /// The partitions in which the disk may lack writes, or that have moved since the request was planned. Sorted.
    pub untrusted: Vec<PartitionId>,
    /// The partitions that may have received copies after [`FeedRequest::after`]. Sorted.
    pub copied: Vec<PartitionId>,
    /// The changes, in the order of their stamps.
    pub changes: Vec<FeedChange>,
}

/// The promise that no later entry gets a certain stamp or a lower one (S11).
#[derive(Clone, Copy, Debug)]
pub struct StampPromise {
    /// The page can be read once these writes [are done](crate::store::Store::are_done).
    pub earlier: EarlierWrites,
    /// The promised stamp.
    upto: u64,
    /// The engine's generation when the promise was queued. Every failed write raises it. If it has changed, the
    /// promise may not be on disk.
    generation: u64,
}

/// The settings of a bucket's feed, as this disk knows them.
struct Retention {
    /// How long changes are kept.
    keep: Ttl,
    /// Changes up to this time may be gone even within `keep`, because the retention was shorter then or disks were
    /// lost. In µs since 1970.
    after_us: u64,
}

/// The first rows of a range.
struct FirstRows {
    rows: Rows,
    has_more: bool,
}

impl ChangeFeed<'_> {
    /// Chooses the stamp up to which the page for a request will be complete. May wait for the disk.
    pub fn promise(&self, request: &FeedRequest) -> Result<StampPromise, StoreError> {
        let core = self.core;
        let ledger = &core.buckets.ledger;
        let retention = self.retention(request)?;

        // `save` queues the ledger's state for the disk, and returns the engine's *generation*, which rises with each
        // failed write. This first call is for a side effect: the ledger learns the present generation. `record` may
        // write, and the engine rejects a write that names an old one.
        let mut state = ledger.state.lock();
        state.save(core)?;
        // Creates the bucket's record if it is missing. It must exist before the stamp is chosen.
        state.record(core, &request.bucket, request.began_us)?;

        let now_us = core.clock.now_us();
        // The promised stamp must reach this disk's clock, the other members' stamps (`request.floor` and
        // `request.agreed`), and the time from which the feed keeps changes (`after_us`).
        let accepted_floor = request.floor.min(now_us.saturating_add(DRIFT_US_MAX));
        let floor = accepted_floor.max(request.agreed).max(retention.after_us);

        let is_far_behind = request.agreed > ledger.last_stamp().max(now_us).saturating_add(DRIFT_US_MAX);
        if is_far_behind {
            // Rare: this disk's clock and stamps are over a minute behind most members. Readers resume from those
            // members' stamps, so they may have skipped this disk's entries. The entries are therefore declared lost,
            // which raises `FeedPage::since`.
            state.note_entries_lost_upto(request.agreed);
        }

        let upto = ledger.next_stamp(now_us.max(floor));
        state.promise(upto);
        let generation = state.save(core)?;

        // A write is in flight before it takes its stamp, so these include all unfinished writes with a lower stamp.
        let earlier = core.writes.in_flight.earlier();
        Ok(StampPromise { earlier, upto, generation })
    }

    /// Reads the page for a request. It reads only entries after the request's stamp, and no objects. Waits for the
    /// disk.
    pub fn page(&self, request: &FeedRequest, promise: StampPromise) -> Result<FeedPage, StoreError> {
        let core = self.core;
        // Fail if the caller has not waited for the earlier writes, or if a write has failed since, which may have been
        // the promise.
        if !core.writes.in_flight.are_done(promise.earlier) || core.engine.generation() != promise.generation {
            return Err(EngineError::Write("the stamp of the page is not on the disk".into()).into());
        }

        let mut untrusted = BTreeSet::from_iter(self.untrusted_partitions(request)?);
        let copied = self.copied_partitions(request)?;
        let mut page = FeedPage { upto: promise.upto, copied, ..FeedPage::default() };

        self.add_entries(&mut page, request, EntryKind::Write)?;
        self.add_entries(&mut page, request, EntryKind::Expiry)?;
        if !request.copies.is_empty() {
            self.add_entries(&mut page, request, EntryKind::Copy)?;
        }

        // If one kind of entry has ended the page early, the later entries of the other kinds belong to the next page.
        if page.has_more {
            page.changes.retain(|change| change.stamp <= page.upto);
        }
        page.changes.sort_by_key(|change| change.stamp);

        // Entries may have been lost or removed during the reads. So check the partitions a second time, and compute
        // `since` only now.
        untrusted.extend(self.untrusted_partitions(request)?);
        page.untrusted = Vec::from_iter(untrusted);

        let mut state = core.buckets.ledger.state.lock();
        let retention = self.retention(request)?;
        let record = state.record(core, &request.bucket, request.began_us)?;

        // `since` is the latest of four limits:
        //
        // - `record.since`: the bucket's entries on this disk are complete only after it.
        // - `damaged_upto`: the entries of any bucket may have been lost up to it.
        // - `after_us`: the bucket's settings do not promise older changes.
        // - `horizon_us`: older entries are past the retention time `keep`, and may have been removed.
        let lost_upto = record.since.max(state.stamps.damaged_upto);
        let retained_after = retention.after_us.max(horizon_us(retention.keep, core.clock.now_us()));
        page.since = lost_upto.max(retained_after);
        page.gap_upto = state.gap_of(&request.bucket);
        Ok(page)
    }

    /// The settings of the bucket's feed. Fails with `OtherGeneration` if this disk has no feed for the bucket, or one
    /// that began at another time than the request names. That error is unrelated to the engine's generation.
    fn retention(&self, request: &FeedRequest) -> Result<Retention, StoreError> {
        let rule = self.core.buckets.gate(&request.bucket).rule;
        match rule.keep_changes {
            Some(keep) if rule.feed_start.began_us == request.began_us => {
                Ok(Retention { keep, after_us: rule.feed_start.after_us })
            }
            _ => Err(StoreError::OtherGeneration),
        }
    }

    /// The partitions in which this disk may lack writes, or that have moved since the request was planned. Fails if
    /// the feed's own rows are damaged.
    fn untrusted_partitions(&self, request: &FeedRequest) -> Result<Vec<PartitionId>, StoreError> {
        if self.core.engine.damage().iter().any(entries::are_hit_by) {
            return Err(StoreError::Damaged);
        }

        let partitions = self.core.partitions()?;
        // Both checks apply to a whole partition, so any of its tokens will do. `is_trusted` means that no acknowledged
        // write is missing here, and `accepts_read` that the partition has not moved since `planned`.
        let is_trusted = |partition: &PartitionId| {
            let (first_token, _) = partitions.tokens(*partition);
            self.core.is_trusted(first_token, &request.bucket) && self.core.accepts_read(first_token, request.planned)
        };
        Ok((0..partitions.get()).map(PartitionId).filter(|partition| !is_trusted(partition)).collect())
    }

    /// The partitions that may have received copies after the request's stamp, according to their marks.
    fn copied_partitions(&self, request: &FeedRequest) -> Result<Vec<PartitionId>, StoreError> {
        let entries = BucketEntries::of(&request.bucket);
        let partitions = self.core.partitions()?;

        let marks = self.read_first(entries.between(EntryKind::Mark, request.after, u64::MAX), MARKS_MAX)?;
        if marks.has_more {
            return Ok((0..partitions.get()).map(PartitionId).collect());
        }

        let mut copied = PartitionSet::empty(partitions);
        for partition in marks.rows.iter().filter_map(|(mark, _)| entries.partition_of_mark(mark)) {
            copied.insert(partition);
        }
        Ok(copied.iter().collect())
    }

    /// Adds the first entries of one kind to the page. If there are more, the page ends with the last one added.
    fn add_entries(&self, page: &mut FeedPage, request: &FeedRequest, kind: EntryKind) -> Result<(), StoreError> {
        let entries = BucketEntries::of(&request.bucket);
        let partitions = self.core.partitions()?;

        let range = entries.between(kind, request.after, u64::MAX);
        let FirstRows { mut rows, has_more } = self.read_first(range, ENTRIES_MAX)?;
        // A page must not end in the middle of one stamp's entries.
        if has_more && let Some((last, _)) = rows.last() {
            rows.extend(self.rest_of_stamp(&entries, kind, last)?);
        }

        let decoded = rows.iter().map(|(entry, value)| entries.read_change(entry, value));
        let mut changes = decoded.collect::<Option<Vec<_>>>().ok_or(StoreError::Damaged)?;

        // If there are more entries, end the page at the last one that was read, but never beyond the promised stamp.
        // With a promise of 100:
        //
        // - The last entry has 90. The page ends at 90, and there is another page.
        // - The last entry has 105. All entries up to 100 were read, so the page keeps that end. An entry with 103 can
        //   still appear, and a next page that began after 105 would skip it.
        if has_more
            && let Some(last) = changes.last()
            && last.stamp <= page.upto
        {
            page.has_more = true;
            page.upto = last.stamp;
        }

        if kind == EntryKind::Copy {
            changes.retain(|change| {
                let token = Token::of(request.bucket.as_bytes(), change.key.as_bytes());
                request.copies.binary_search(&partitions.partition_of(token)).is_ok()
            });
        }
        page.changes.append(&mut changes);
        Ok(())
    }

    /// Reads the entries that follow `entry` and have the same stamp. Rows that moved here from different sources can
    /// share a stamp, and the next page would skip them, because it begins after that stamp.
    fn rest_of_stamp(&self, entries: &BucketEntries, kind: EntryKind, entry: &[u8]) -> Result<Rows, StoreError> {
        let (stamp, _) = entries.stamp_and_name(entry).ok_or(StoreError::Damaged)?;
        // Appending a zero byte gives the first key after `entry`.
        let from = [entry, &[0]].concat();
        let next_stamp = entries.entry_row(kind, stamp.saturating_add(1), &[]);

        let rows = self.core.engine.scan_bytes(Keyspace::Names, &from, Some(&next_stamp), usize::MAX, usize::MAX);
        rows.map_err(|error| self.core.counters.damaged_or(error))
    }

    /// Reads the first rows of a range, up to `rows_max` and `BYTES_MAX`, and finds out whether any follow.
    fn read_first(&self, [from, to]: [Bytes; 2], rows_max: usize) -> Result<FirstRows, StoreError> {
        let engine = &self.core.engine;
        let store_error = |error| self.core.counters.damaged_or(error);

        let rows = engine.scan_bytes(Keyspace::Names, &from, Some(&to), rows_max, BYTES_MAX).map_err(store_error)?;
        let Some((last, _)) = rows.last() else { return Ok(FirstRows { rows, has_more: false }) };

        let after_last = [last, &[0][..]].concat();
        let next = engine.scan(Keyspace::Names, &after_last, Some(&to), 1).map_err(store_error)?;
        Ok(FirstRows { rows, has_more: !next.is_empty() })
    }
}
