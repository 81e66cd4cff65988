//! Counts the sizes of the buckets with a quota from their rows, in the background, while clients write.
//!
//! Writes keep these sizes up to date, but miss the rows from before the quota, and can be wrong after a crash. A
//! *round* counts every partition once, one after the other and page by page. At the end of a partition, its sums
//! replace the sizes that were tracked for it.
//!
//! A write to a row that has been counted adjusts the sum. A write to a later row is left to the page that will read
//! the row. But that page misses a write which is still queued when it is read. So each page takes these steps:
//!
//! 1. It is *opened*: from now on, writes to later rows record their new sizes in a list.
//! 2. It waits until the writes that began before are done.
//! 3. It reads the rows. Where the list has a row too, the size in the list counts.
//!
//! For example, the rows up to `f` have been counted, and the open page will cover `g` to `m`. A write that grows `c`
//! from 10 to 30 bytes adds 20 to the sum. Writes to `h` and `x` go into the list. When the page is added, `h` counts
//! with its listed size, whether or not the read saw that write, and `x` is left to a later page.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rondo_ring::{PartitionCount, PartitionId};

use super::{QuotaSizes, Tallies};
use crate::Key;
use crate::engine::{EngineError, Keyspace, ValueOrSummary};
use crate::store::RowPart;
use crate::store::partitions::summary::Head;
use crate::store::rows::prefetch::prefetch;
use crate::store::scan::bounds;
use crate::store::{EarlierWrites, Rebuild, StoreError};

/// The limits of a page.
const PAGE_ROWS: usize = 1_024;
const PAGE_BYTES: usize = 4 << 20;

/// The state of the background count.
#[derive(Default)]
pub(super) struct Counter {
    /// Whether all partitions must be counted again.
    is_due: AtomicBool,
    /// Locked during each call of `count`.
    schedule: Mutex<Schedule>,
    /// The partition in `current`, encoded by [`tag_of`], or 0 before the first count. It lets the writes to other
    /// partitions avoid the lock of `current`. It is not cleared when a count ends, so a match is only a hint.
    counting: AtomicU32,
    /// The count of the partition that is under way, if any.
    current: Mutex<Option<PartitionCounter>>,
}

/// The progress of the round.
#[derive(Default)]
struct Schedule {
    /// The partition that is counted next. A new round goes on from here, so all partitions get their turn, however
    /// often quotas are added.
    next: u16,
    /// The number of partitions that the round has yet to count. 0 if no round is running.
    left: u16,
    /// The losses when the round began. `None` before the first round, and after an error.
    losses: Option<Losses>,
    /// The writes that the open page waits for (step 2). `None` between two calls means that the next opens a page.
    awaited: Option<EarlierWrites>,
}

/// Evidence that the store has lost writes. If it changes, the tracked sizes may be wrong, and another round is due.
#[derive(PartialEq)]
struct Losses {
    /// Changes when a write fails.
    engine_generation: u64,
    /// The partitions that await a refill. The list changes when rows are lost.
    untrusted: Vec<PartitionId>,
}

/// The count of one partition.
pub(super) struct PartitionCounter {
    partition: PartitionId,
    /// The buckets that had a quota when this count began, each with its tracked sizes.
    tallies: Arc<Tallies>,
    /// The last row that `sums` includes. `None` before the first page, and after the empty page that ends the count.
    through: Option<Bytes>,
    /// The bytes so far, by bucket.
    sums: BTreeMap<String, u64>,
    /// The list of step 1: the new sizes of the rows after `through` that have been written since the page was opened.
    /// `None` while no page is open.
    written: Option<RowSizes>,
}

/// What each row adds to the size of its bucket, by row key.
type RowSizes = BTreeMap<Bytes, u64>;

/// A page that has been read.
struct SizePage {
    sizes: RowSizes,
    /// The last row that was read. `None` if the partition has no more rows.
    last_row: Option<Bytes>,
}

/// Encodes a partition as a number that is never 0.
fn tag_of(partition: PartitionId) -> u32 {
    u32::from(partition.0) + 1
}

impl Counter {
    /// Asks for all partitions to be counted again.
    pub(super) fn request_round(&self) {
        self.is_due.store(true, Ordering::SeqCst);
    }

    /// Tells the count that a row's size goes from `before` to `after`. If the row's partition is being counted,
    /// returns the lock of that count. The caller holds it while it adjusts the tracked size, so that the count cannot
    /// replace that size in between.
    pub(super) fn note_write(
        &self,
        partition: PartitionId,
        key: &Key,
        before: u64,
        after: u64,
    ) -> Option<MutexGuard<'_, Option<PartitionCounter>>> {
        if self.counting.load(Ordering::SeqCst) != tag_of(partition) {
            return None;
        }
        let mut current = self.current.lock();
        let count = current.as_mut().filter(|count| count.partition == partition)?;

        let is_counted = count.through.as_ref().is_some_and(|through| key.row() <= through);
        if is_counted {
            let sum = count.sums.entry(key.bucket().into()).or_default();
            *sum = (*sum + after).saturating_sub(before);
        } else if let Some(written) = &mut count.written {
            written.insert(Bytes::copy_from_slice(key.row()), after);
        }
        Some(current)
    }

    /// Opens the next page, and begins the count of the partition if this is its first page.
    fn open_page(&self, partition: PartitionId, tallies: Arc<Tallies>) {
        let mut current = self.current.lock();
        let count = current.get_or_insert_with(|| PartitionCounter::new(partition, tallies));
        count.written = Some(RowSizes::new());
        self.counting.store(tag_of(partition), Ordering::SeqCst);
    }
}

impl PartitionCounter {
    fn new(partition: PartitionId, tallies: Arc<Tallies>) -> Self {
        Self { partition, tallies, through: None, sums: BTreeMap::new(), written: None }
    }

    /// Adds the open page to the sums, and closes it.
    fn add(&mut self, page: SizePage) {
        let SizePage { mut sizes, last_row } = page;

        // A write since the page was opened takes precedence. A row beyond the page is left to a later page.
        for (row, bytes) in self.written.take().unwrap_or_default() {
            let is_in_page = last_row.as_ref().is_none_or(|last_row| row <= *last_row);
            if is_in_page {
                sizes.insert(row, bytes);
            }
        }

        for (row, bytes) in sizes {
            let Ok(key) = Key::from_row(row) else { continue };
            *self.sums.entry(key.bucket().into()).or_default() += bytes;
        }
        self.through = last_row;
    }
}

impl Schedule {
    fn advance(&mut self, partitions: PartitionCount) {
        self.next = (self.next + 1) % partitions.get();
        self.left -= 1;
    }
}

impl QuotaSizes<'_> {
    /// Counts the next page, if a count is due. Waits for the disk. After an error, the partition keeps its sizes until
    /// the next round.
    ///
    /// The result says when to call again: at once (`Advanced`), a little later because earlier writes are still queued
    /// (`Waiting`), or not for now (`Finished`).
    pub fn count(&self) -> Result<Rebuild, StoreError> {
        let core = self.core;
        let counter = &self.table.counter;
        // The number of partitions is not known until the store serves.
        let Some(serving) = core.serving.get() else { return Ok(Rebuild::Finished) };
        let partitions = serving.trees.partitions();

        let schedule = &mut *counter.schedule.lock();
        let losses =
            Losses { engine_generation: core.engine.generation(), untrusted: core.recovery.eligibility.untrusted() };

        // `request_round` begins a new round at once. A loss does so only after the running round has ended.
        let is_requested = counter.is_due.swap(false, Ordering::SeqCst);
        let is_outdated = schedule.left == 0 && schedule.losses.as_ref() != Some(&losses);
        if is_requested || is_outdated {
            schedule.left = partitions.get();
            schedule.losses = Some(losses);
        }

        // There is nothing to do if no round is running, or no bucket has a quota.
        if schedule.left == 0 || self.is_empty() {
            *counter.current.lock() = None;
            schedule.awaited = None;
            return Ok(Rebuild::Finished);
        }

        // Steps 1 and 2: open a page unless one is open, and wait for the writes that began before.
        let awaited = match schedule.awaited {
            Some(awaited) => awaited,
            None => {
                counter.open_page(PartitionId(schedule.next), self.table.tallies.load_full());
                core.writes.in_flight.earlier()
            }
        };
        if !core.writes.in_flight.are_done(awaited) {
            schedule.awaited = Some(awaited);
            return Ok(Rebuild::Waiting);
        }
        schedule.awaited = None;

        self.count_page(schedule, partitions)?;
        Ok(Rebuild::Advanced)
    }

    /// Step 3: reads the open page and adds it to the count. After the partition's last page, replaces its sizes.
    fn count_page(&self, schedule: &mut Schedule, partitions: PartitionCount) -> Result<(), StoreError> {
        let counter = &self.table.counter;
        let (through, tallies) = {
            let current = counter.current.lock();
            let count = current.as_ref().expect("invariant: a page is open");
            (count.through.clone(), count.tallies.clone())
        };

        // Writes need the lock, so it is not held while the disk is read.
        let (first_token, last_token) = partitions.tokens(PartitionId(schedule.next));
        let (from, to) = bounds(first_token, last_token, through.as_deref());
        let read = self.read_page(&from, to.as_deref(), &tallies);

        // The count is taken out, and is put back only if it goes on.
        let mut current = counter.current.lock();
        let Some(mut count) = current.take() else { return Ok(()) };

        // `tallies` is replaced when the set of buckets changes. The count has then missed rows and writes, so it is
        // dropped, and the partition begins again.
        if !Arc::ptr_eq(&tallies, &self.table.tallies.load()) {
            return Ok(());
        }

        match read {
            Ok(page) => count.add(page),
            Err(error) => {
                // The partition is skipped, and another round follows this one.
                schedule.advance(partitions);
                schedule.losses = None;
                return Err(error.into());
            }
        }

        let has_more_pages = count.through.is_some();
        if has_more_pages {
            *current = Some(count);
            return Ok(());
        }

        // The partition is complete. Its sums replace the tracked sizes, while the lock still keeps writes out.
        for (name, bucket) in tallies.iter() {
            let counted_bytes = count.sums.get(name).copied().unwrap_or(0);
            self.table.change_size(&self.core.clock, &bucket.tally, count.partition, |_| counted_bytes);
        }
        schedule.advance(partitions);
        Ok(())
    }

    /// Reads the sizes of the next rows that belong to buckets with a quota. For a large value the scan returns only a
    /// summary, so the large values of other buckets are not read.
    fn read_page(&self, from: &[u8], to: Option<&[u8]>, tallies: &Tallies) -> Result<SizePage, EngineError> {
        let engine = &self.core.engine;
        let rows = engine.scan_summaries(from, to, PAGE_ROWS)?;

        // A summary tells the length of its row only if it has a `Head`, which older summaries lack. Without one, the
        // whole row has to be read below, so load those rows into the page cache together.
        let mut without_length = Vec::new();
        for (row, scanned) in &rows {
            let lacks_length = matches!(scanned, ValueOrSummary::Summary(summary) if !Head::is_in(summary));
            if lacks_length && Key::from_row(row.clone()).is_ok_and(|key| tallies.contains_key(key.bucket())) {
                without_length.push(row);
            }
        }
        prefetch(&**engine, without_length, RowPart::Whole);

        let mut page = SizePage { sizes: RowSizes::new(), last_row: None };
        let mut page_bytes = 0;
        for (row, scanned) in rows {
            if page_bytes >= PAGE_BYTES {
                break;
            }
            page.last_row = Some(row.clone());

            let Ok(key) = Key::from_row(row.clone()) else { continue };
            let Some(bucket) = tallies.get(key.bucket()) else { continue };

            let length = match scanned {
                ValueOrSummary::Value(envelope) => envelope.len(),
                ValueOrSummary::Summary(summary) => match Head::bytes_in(&summary) {
                    Some(length) => length,
                    None => engine.get(Keyspace::Objects, &row)?.map_or(0, |envelope| envelope.len()),
                },
            };
            page_bytes += length;
            // `footprint` turns the length of the row into the bytes that count against the quota.
            page.sizes.insert(row, bucket.footprint.bytes(&key, length));
        }
        Ok(page)
    }
}
