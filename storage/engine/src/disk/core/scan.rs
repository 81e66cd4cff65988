//! Reads one page of a key range, for the scan methods of [`Engine`](crate::Engine).
//!
//! A scan takes a [`Snapshot`], so that the whole page shows one published state, and merges the rows of all memtables
//! and tables in key order.
//!
//! A removed row stays in the tables as a marker until they are merged, and a scan has to step over it. That is slow
//! if, say, a queue has finished and removed `job-0001` to `job-9000`, and each listing begins at `job-`. In
//! [`Keyspace::Names`], which serves listings, the first scan therefore remembers such a long run of removed rows as a
//! *gap* ([`EmptyRange`]). A later scan that meets `job-0001` finds the gap, and continues behind `job-9000`. When a
//! key within a gap is written, the writer splits the gap.
//!
//! A large value is stored apart from its row, which has only a reference to it and a short *summary*.

use std::sync::Arc;

use bytes::Bytes;

use super::{Core, Snapshot};
use crate::disk::contents::PrefetchedValues;
use crate::disk::gaps::{EmptyRange, GapFinder};
use crate::disk::row::IoMode;
use crate::{EngineError, Keyspace, Order, ScanPart, ValueOrSummary};

/// A scan ends at the first of these limits.
#[derive(Clone, Copy)]
pub(in crate::disk) struct ScanLimits {
    /// The number of rows returned.
    pub(in crate::disk) rows: usize,
    /// The size of the values returned.
    pub(in crate::disk) bytes: usize,
    /// The number of rows examined, including removed ones. It bounds the work on removed rows, which never fill a
    /// page, and is checked only at those.
    pub(in crate::disk) examined: usize,
}

impl ScanLimits {
    /// True if a page of this many rows and bytes is complete.
    fn is_page_full(self, rows: usize, bytes: usize) -> bool {
        rows == self.rows || bytes >= self.bytes
    }
}

impl Core {
    /// Returns the first rows with `from <= key < to`, in `order`. Without `to`, the range has no upper end.
    ///
    /// If the limit on examined rows ends the scan, the page may be short or empty although more rows follow. Its
    /// `stopped_at` then has the key after which to continue.
    pub(in crate::disk) fn scan(
        &self,
        keyspace: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        limits: ScanLimits,
    ) -> Result<ScanPart, EngineError> {
        let mut page = ScanPart::default();
        let mut page_bytes = 0;
        // `contents` are the memtables and tables, and `snapshot.number` is the last batch that this scan sees.
        //
        // The finder takes the snapshot and copies the known gaps in one step, so that they agree. It also collects
        // the runs of removed rows that this scan meets, and the long ones become gaps when it is dropped.
        let (mut gap_finder, (snapshot, contents)) = GapFinder::begin(&self.gaps, || Snapshot::take(self, keyspace));

        // Each pass of this loop reads until it runs into a known gap. The next pass begins behind that gap.
        let mut reached_gap: Option<Arc<EmptyRange>> = None;
        loop {
            let skipped_gap = reached_gap.take();
            let (from, to) = match (&skipped_gap, order) {
                (None, _) => (from, to),
                (Some(gap), Order::Ascending) => (&gap.to[..], to),
                (Some(gap), Order::Descending) => (from, Some(&gap.from[..])),
            };
            if limits.rows == 0 || is_empty_range(from, to) {
                return Ok(page);
            }

            let rows = contents.scan(keyspace, from, to, order, snapshot.number);
            // The wrapper asks the disk for large values ahead of the loop.
            let mut rows = PrefetchedValues::new(rows, &contents.values, limits);

            while reached_gap.is_none() {
                let Some(row) = rows.next() else { return Ok(page) };
                let row = row?;
                page.examined += 1;

                let key = row.key.clone();
                // Follows a reference to its large value. `None` means that the row is removed.
                let value = contents.values.read(row, IoMode::Blocking)?;
                if keyspace == Keyspace::Names {
                    let is_removed = value.is_none();
                    // `meet` notes the row, and returns the known gap that contains it, if there is one.
                    reached_gap = gap_finder.meet(&key, is_removed);
                }

                if let Some(value) = value {
                    page_bytes += value.len();
                    page.rows.push((key, value));
                    if limits.is_page_full(page.rows.len(), page_bytes) {
                        return Ok(page);
                    }
                } else if page.examined >= limits.examined {
                    page.stopped_at = Some(key);
                    return Ok(page);
                }
            }
        }
    }

    /// Like an ascending [`scan`](Self::scan) of the objects, but returns the summary of a large value instead of
    /// reading the value.
    pub(in crate::disk) fn scan_summaries(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        limits: ScanLimits,
    ) -> Result<Vec<(Bytes, ValueOrSummary)>, EngineError> {
        let mut page = Vec::new();
        let mut page_bytes = 0;
        if limits.rows == 0 || is_empty_range(from, to) {
            return Ok(page);
        }

        let (snapshot, contents) = Snapshot::take(self, Keyspace::Objects);
        for row in contents.scan(Keyspace::Objects, from, to, Order::Ascending, snapshot.number) {
            let row = row?;
            let key = row.key.clone();
            let Some(scanned) = contents.values.summary(row, IoMode::Blocking)? else {
                // The row was removed.
                continue;
            };

            let (ValueOrSummary::Value(bytes) | ValueOrSummary::Summary(bytes)) = &scanned;
            page_bytes += bytes.len();
            page.push((key, scanned));
            if limits.is_page_full(page.len(), page_bytes) {
                break;
            }
        }
        Ok(page)
    }
}

fn is_empty_range(from: &[u8], to: Option<&[u8]>) -> bool {
    to.is_some_and(|to| to <= from)
}
