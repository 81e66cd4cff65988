//! Counts the rows of the buckets with a quota, one partition at a time, while clients write.
//!
//! A write behind the position of the count adjusts its sum. A write ahead of it is left to the page that will read the row. That
//! leaves the writes which are still queued when their page is read. So a page first opens a list for the writes that follow, then
//! waits for all earlier ones, and then reads. The list takes precedence over what it has read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rondo_ring::{PartitionCount, PartitionId};

use super::{Sizes, Tallies};
use crate::Key;
use crate::engine::{EngineError, Keyspace, Scanned};
use crate::store::RowPart;
use crate::store::partitions::summary::Head;
use crate::store::rows::prefetch::prefetch;
use crate::store::scan::bounds;
use crate::store::{EarlierWrites, Rebuild, StoreError};

/// The limits of a page.
const PAGE_ROWS: usize = 1_024;
const PAGE_BYTES: usize = 4 << 20;

#[derive(Default)]
pub(super) struct Counter {
    /// Whether all partitions must be counted again.
    is_due: AtomicBool,
    /// Locked during a step.
    schedule: Mutex<Schedule>,
    /// One more than the partition of the pass, or 0. Writes of other partitions need not lock the pass.
    counting: AtomicU32,
    pass: Mutex<Option<Pass>>,
}

#[derive(Default)]
struct Schedule {
    /// A round that begins anew goes on from here. So all partitions get their turn, however often quotas are added.
    next: u16,
    left: u16,
    /// The engine's generation and the untrusted partitions when the round began. A failed write changes the first, and lost rows
    /// the second. Both make the sizes wrong. `None` before the first round.
    premises: Option<(u64, Vec<PartitionId>)>,
    /// The writes that the open page waits for.
    awaited: Option<EarlierWrites>,
}

/// The count of one partition.
pub(super) struct Pass {
    partition: PartitionId,
    tallies: Arc<Tallies>,
    /// The last row in `sums`.
    through: Option<Bytes>,
    sums: BTreeMap<String, u64>,
    /// The new sizes of later rows, while a page is open.
    written: Option<RowSizes>,
}

type RowSizes = BTreeMap<Bytes, u64>;

impl Counter {
    pub(super) fn begin_anew(&self) {
        self.is_due.store(true, Ordering::SeqCst);
    }

    /// Tells the pass of a write. Returns its lock if it is about this partition.
    pub(super) fn note(
        &self,
        partition: PartitionId,
        key: &Key,
        before: u64,
        after: u64,
    ) -> Option<MutexGuard<'_, Option<Pass>>> {
        if self.counting.load(Ordering::SeqCst) != u32::from(partition.0) + 1 {
            return None;
        }
        let mut guard = self.pass.lock();
        let pass = guard.as_mut().filter(|pass| pass.partition == partition)?;
        if Some(key.row()) <= pass.through.as_ref() {
            let sum = pass.sums.entry(key.bucket().into()).or_default();
            *sum = (*sum + after).saturating_sub(before);
        } else if let Some(written) = &mut pass.written {
            written.insert(Bytes::copy_from_slice(key.row()), after);
        }
        Some(guard)
    }

    fn open_page(&self, partition: PartitionId, tallies: Arc<Tallies>) {
        let mut pass = self.pass.lock();
        let new = || Pass { partition, tallies, through: None, sums: BTreeMap::new(), written: None };
        pass.get_or_insert_with(new).written = Some(RowSizes::new());
        self.counting.store(u32::from(partition.0) + 1, Ordering::SeqCst);
    }
}

impl Pass {
    /// Adds a page. `last` is its last row, or `None` if it is the last page.
    fn add(&mut self, mut page: RowSizes, last: Option<Bytes>) {
        let written = self.written.take().into_iter().flatten();
        page.extend(written.filter(|(row, _)| last.as_ref().is_none_or(|last| row <= last)));
        for (key, bytes) in page.into_iter().filter_map(|(row, bytes)| Some((Key::from_row(row).ok()?, bytes))) {
            *self.sums.entry(key.bucket().into()).or_default() += bytes;
        }
        self.through = last;
    }
}

impl Schedule {
    fn advance(&mut self, partitions: PartitionCount) {
        (self.next, self.left) = ((self.next + 1) % partitions.get(), self.left - 1);
    }
}

impl Sizes<'_> {
    /// Counts the next page, if a count is due. Waits for the disk. After an error, the partition keeps its sizes until the next round.
    pub fn count(&self) -> Result<Rebuild, StoreError> {
        let (core, counter) = (self.core, &self.table.counter);
        let Some(partitions) = core.serving.get().map(|serving| serving.trees.partitions()) else {
            return Ok(Rebuild::Finished);
        };
        let schedule = &mut *counter.schedule.lock();
        let premises = Some((core.engine.generation(), core.recovery.eligibility.untrusted()));
        if counter.is_due.swap(false, Ordering::SeqCst) || schedule.left == 0 && schedule.premises != premises {
            (schedule.left, schedule.premises) = (partitions.get(), premises);
        }
        if schedule.left == 0 || self.is_empty() {
            (*counter.pass.lock(), schedule.awaited) = (None, None);
            return Ok(Rebuild::Finished);
        }
        let awaited = *schedule.awaited.get_or_insert_with(|| {
            counter.open_page(PartitionId(schedule.next), self.table.tallies.load_full());
            core.writes.in_flight.earlier()
        });
        if !core.writes.in_flight.are_done(awaited) {
            return Ok(Rebuild::Waiting);
        }
        schedule.awaited = None;
        self.count_page(schedule, partitions).map(|()| Rebuild::Advanced)
    }

    fn count_page(&self, schedule: &mut Schedule, partitions: PartitionCount) -> Result<(), StoreError> {
        let open = self.table.counter.pass.lock().as_ref().map(|pass| (pass.through.clone(), pass.tallies.clone()));
        let (through, tallies) = open.expect("invariant: a page is open");
        let (first, last) = partitions.tokens(PartitionId(schedule.next));
        let read = self.read_page(bounds(first, last, through.as_deref()), &tallies);
        let mut guard = self.table.counter.pass.lock();
        // If the buckets have changed, the pass has missed rows and writes. It begins again.
        let Some(mut pass) = guard.take().filter(|_| Arc::ptr_eq(&tallies, &self.table.tallies.load())) else {
            return Ok(());
        };
        let (page, last) = read.inspect_err(|_| {
            schedule.advance(partitions);
            schedule.premises = None;
        })?;
        pass.add(page, last);
        if pass.through.is_some() {
            *guard = Some(pass);
            return Ok(());
        }
        for (name, (_, tally)) in tallies.iter() {
            self.table
                .change_size(&self.core.clock, tally, pass.partition, |_| pass.sums.get(name).copied().unwrap_or(0));
        }
        schedule.advance(partitions);
        Ok(())
    }

    /// Returns the sizes of the rows that count, and the last row that was read. Large values of other buckets are not read.
    fn read_page(
        &self,
        (from, to): (Vec<u8>, Option<Vec<u8>>),
        tallies: &Tallies,
    ) -> Result<(RowSizes, Option<Bytes>), EngineError> {
        let (engine, mut page, mut last, mut bytes) = (&self.core.engine, RowSizes::new(), None, 0);
        let rows = engine.scan_summaries(&from, to.as_deref(), PAGE_ROWS)?;

        let mut without_length = Vec::new();
        for (row, scanned) in &rows {
            let is_short_summary = matches!(scanned, Scanned::Summary(summary) if !Head::is_in(summary));
            if is_short_summary && Key::from_row(row.clone()).is_ok_and(|key| tallies.contains_key(key.bucket())) {
                without_length.push(row);
            }
        }
        prefetch(&*self.core.engine, without_length, RowPart::Whole);

        for (row, scanned) in rows {
            if bytes >= PAGE_BYTES {
                break;
            }
            last = Some(row.clone());
            let Ok(key) = Key::from_row(row.clone()) else { continue };
            let Some((footprint, _)) = tallies.get(key.bucket()) else { continue };
            let length = match scanned {
                Scanned::Value(envelope) => envelope.len(),
                Scanned::Summary(summary) => match Head::bytes_in(&summary) {
                    Some(length) => length,
                    None => engine.get(Keyspace::Objects, &row)?.map_or(0, |envelope| envelope.len()),
                },
            };
            bytes += length;
            page.insert(row, footprint.bytes(&key, length));
        }
        Ok((page, last))
    }
}
