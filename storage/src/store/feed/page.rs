//! Reads the kept changes of a bucket after a stamp.

use std::collections::BTreeSet;

use bytes::Bytes;
use rondo_ring::{Epoch, PartitionId, PartitionSet, Token};
use serde::{Deserialize, Serialize};

use super::entries::{self, Entries, Kind};
use super::{ChangeFeed, DRIFT_US_MAX, horizon_us};
use crate::engine::{EngineError, Keyspace, Rows};
use crate::store::{EarlierWrites, StoreError, Ttl};

/// The number of entries of one kind that are read for a page. Only those with the stamp of the last one follow.
const ENTRIES_MAX: usize = 500;
/// The size of these entries after which no further one is read.
const BYTES_MAX: usize = 128 << 10;
/// With more marks than this, a page says that rows of all partitions were copied.
pub(super) const MARKS_MAX: usize = 16 << 10;

/// A question for the kept changes on one disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedRequest {
    /// The name of the bucket.
    pub bucket: String,
    /// [`FeedStart::began_us`](super::FeedStart::began_us). A disk with another rule does not answer.
    pub began_us: u64,
    /// The page begins after this stamp.
    pub after: u64,
    /// Later entries are to have stamps above this one.
    pub floor: u64,
    /// A stamp that most members have reached, or nearly so. Unlike the floor, it counts however far it is ahead of the clock.
    pub agreed: u64,
    /// The epoch of the topology that names the replicas.
    pub planned: Epoch,
    /// The partitions whose copies are wanted too, sorted.
    pub copies: Vec<PartitionId>,
}

/// A write, a copy or an expiry on this disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedChange {
    /// The time at which it was stored, in µs since 1970, or a later one.
    pub stamp: u64,
    /// The key in the bucket.
    pub key: String,
    /// The envelope of the object's summary.
    pub summary: Bytes,
    /// For an expiry, its time in µs since 1970.
    pub expired_us: Option<u64>,
}

/// The answer to a [`FeedRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedPage {
    /// The disk has all its changes with a higher stamp.
    pub since: u64,
    /// Up to this stamp, all replicas of some keys may have lost writes.
    pub gap_upto: u64,
    /// The page has all changes up to this stamp. The last page can have later ones too.
    pub upto: u64,
    /// Whether more changes are there already.
    pub has_more: bool,
    /// The partitions in which the disk may lack writes, or that have moved on since the question was planned. Sorted.
    pub untrusted: Vec<PartitionId>,
    /// The partitions that may have copies after the stamp of the question. Sorted.
    pub copied: Vec<PartitionId>,
    /// The changes, in the order of their stamps.
    pub changes: Vec<FeedChange>,
}

/// A stamp that no later entry gets (S11).
#[derive(Clone, Copy, Debug)]
pub struct Promise {
    /// The page can be read once these [are done](crate::store::Store::are_done).
    pub earlier: EarlierWrites,
    upto: u64,
    generation: u64,
}

impl ChangeFeed<'_> {
    /// Prepares the answer to a question. May wait for the disk.
    pub fn promise(&self, question: &FeedRequest) -> Result<Promise, StoreError> {
        let (core, (_, after_us)) = (self.core, self.period(question)?);
        let mut state = core.buckets.ledger.state.lock();
        state.save(core)?;
        state.record(core, &question.bucket, question.began_us)?;
        let now_us = core.clock.now_us();
        let floor = question.floor.min(now_us.saturating_add(DRIFT_US_MAX)).max(question.agreed).max(after_us);
        if question.agreed > core.buckets.ledger.last().max(now_us).saturating_add(DRIFT_US_MAX) {
            state.skip_to(question.agreed);
        }
        let upto = core.buckets.ledger.next_stamp(now_us.max(floor));
        state.promise(upto);
        let generation = state.save(core)?;
        // A write is in flight before it takes its stamp.
        Ok(Promise { earlier: core.writes.in_flight.earlier(), upto, generation })
    }

    /// Answers a question. It reads only entries that follow the question's stamp, and no object. Waits for the disk.
    pub fn page(&self, question: &FeedRequest, promise: Promise) -> Result<FeedPage, StoreError> {
        let core = self.core;
        if !core.writes.in_flight.are_done(promise.earlier) || core.engine.generation() != promise.generation {
            return Err(EngineError::Write("the stamp of the page is not on the disk".into()).into());
        }
        let mut untrusted = BTreeSet::from_iter(self.untrusted_for(question)?);
        let mut page = FeedPage { upto: promise.upto, copied: self.copied(question)?, ..FeedPage::default() };
        let copies = (!question.copies.is_empty()).then_some(Kind::Copy);
        for kind in [Kind::Write, Kind::Expiry].into_iter().chain(copies) {
            self.add_entries(&mut page, question, kind)?;
        }
        let upto = if page.has_more { page.upto } else { u64::MAX };
        page.changes.retain(|change| change.stamp <= upto);
        page.changes.sort_by_key(|change| change.stamp);
        // All this is read last, because entries may have been lost or removed while they were read.
        untrusted.extend(self.untrusted_for(question)?);
        let (mut state, (keep, after_us)) = (core.buckets.ledger.state.lock(), self.period(question)?);
        let since = state.record(core, &question.bucket, question.began_us)?.since.max(state.stamps.damaged_upto);
        let since = since.max(after_us).max(horizon_us(keep, core.clock.now_us()));
        Ok(FeedPage { since, gap_upto: state.gap_of(&question.bucket), untrusted: Vec::from_iter(untrusted), ..page })
    }

    /// How long the bucket keeps changes, and the time up to which they may be gone.
    fn period(&self, question: &FeedRequest) -> Result<(Ttl, u64), StoreError> {
        let rule = self.core.buckets.gate(&question.bucket).rule;
        let keep = rule.keep_changes.filter(|_| rule.feed_start.began_us == question.began_us);
        keep.map(|keep| (keep, rule.feed_start.after_us)).ok_or(StoreError::OtherGeneration)
    }

    fn untrusted_for(&self, question: &FeedRequest) -> Result<Vec<PartitionId>, StoreError> {
        if self.core.engine.damage().iter().any(entries::are_hit_by) {
            return Err(StoreError::Damaged);
        }
        let partitions = self.core.partitions()?;
        let counts = |partition: &PartitionId| {
            let (first, _) = partitions.tokens(*partition);
            self.core.is_trusted(first, &question.bucket) && self.core.accepts_read(first, question.planned)
        };
        Ok((0..partitions.get()).map(PartitionId).filter(|partition| !counts(partition)).collect())
    }

    fn copied(&self, question: &FeedRequest) -> Result<Vec<PartitionId>, StoreError> {
        let (entries, partitions) = (Entries::of(&question.bucket), self.core.partitions()?);
        let (marks, has_more) = self.read_entries(entries.between(Kind::Mark, question.after, u64::MAX), MARKS_MAX)?;
        let mut copied = PartitionSet::empty(partitions);
        match has_more {
            true => (0..partitions.get()).for_each(|partition| copied.insert(PartitionId(partition))),
            false => marks.iter().filter_map(|(mark, _)| entries.read_mark(mark)).for_each(|it| copied.insert(it)),
        }
        Ok(copied.iter().collect())
    }

    /// Adds the first entries of one kind. If there are more, the page ends with them.
    fn add_entries(&self, page: &mut FeedPage, question: &FeedRequest, kind: Kind) -> Result<(), StoreError> {
        let (entries, partitions) = (Entries::of(&question.bucket), self.core.partitions()?);
        let (mut rows, has_more) = self.read_entries(entries.between(kind, question.after, u64::MAX), ENTRIES_MAX)?;
        if let Some((last, _)) = rows.last().filter(|_| has_more) {
            rows.extend(self.with_the_same_stamp(&entries, kind, last)?);
        }
        let changes = rows.iter().map(|(entry, value)| entries.read_change(entry, value));
        let mut changes = changes.collect::<Option<Vec<_>>>().ok_or(StoreError::Damaged)?;
        // Stamps beyond the promise are from a clock that was ahead. The page cannot go on after them.
        if let Some(last) = changes.last().filter(|_| has_more) {
            page.has_more |= last.stamp <= page.upto;
            page.upto = page.upto.min(last.stamp);
        }
        let partition =
            |change: &FeedChange| partitions.partition_of(Token::of(question.bucket.as_bytes(), change.key.as_bytes()));
        changes.retain(|change| kind != Kind::Copy || question.copies.binary_search(&partition(change)).is_ok());
        page.changes.append(&mut changes);
        Ok(())
    }

    /// The entries that follow one with the same stamp. Rows from different sources can share one, and the next page begins after it.
    fn with_the_same_stamp(&self, entries: &Entries, kind: Kind, entry: &[u8]) -> Result<Rows, StoreError> {
        let (stamp, _) = entries.parts(entry).ok_or(StoreError::Damaged)?;
        let (from, [to, _]) = ([entry, &[0]].concat(), entries.between(kind, stamp, stamp));
        let rows = self.core.engine.scan_bytes(Keyspace::Names, &from, Some(&to), usize::MAX, usize::MAX);
        rows.map_err(|error| self.core.counters.damaged_or(error))
    }

    /// Returns the first rows of a range, and whether more may follow.
    fn read_entries(&self, [from, to]: [Bytes; 2], rows_max: usize) -> Result<(Rows, bool), StoreError> {
        let rows = self.core.engine.scan_bytes(Keyspace::Names, &from, Some(&to), rows_max, BYTES_MAX);
        let rows = rows.map_err(|error| self.core.counters.damaged_or(error))?;
        let Some((last, _)) = rows.last() else { return Ok((rows, false)) };
        let next = self.core.engine.scan(Keyspace::Names, &[last, &[0][..]].concat(), Some(&to), 1);
        Ok((rows, !next.map_err(|error| self.core.counters.damaged_or(error))?.is_empty()))
    }
}
