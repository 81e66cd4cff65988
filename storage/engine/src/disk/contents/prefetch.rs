//! Asks the disk for many rows at once, before a loop reads them one by one.
//!
//! A lookup needs up to four blocks, and each one tells where the next is: a part of the index, the block with the row, a part
//! of a value table's index, and the large value. So each of these steps is taken for all keys before the next one.
//!
//! Errors are ignored here. The read that follows meets them again, and reports them.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::NeedsValue;
use crate::disk::core::ScanLimits;
use crate::disk::levels::Levels;
use crate::disk::row::{IoMode, ReadError, Row};
use crate::disk::table::{Table, TableBlock, request_blocks};
use crate::disk::values::{Reference, Values};

/// The most reads that one caller has in progress. More would delay the reads of clients, which share the disk's queue.
const READS_AT_ONCE: usize = 128;
/// The most bytes of large values that one call loads. On a small node, more could leave the page cache before they are read.
const VALUE_BYTES_MAX: usize = 8 << 20;

/// A key, and the table that probably has it.
type Lookup<'a> = (&'a Table, &'a [u8]);

/// Loads the rows of these keys into the page cache. The last reads may still be in progress when it returns.
pub(in crate::disk) fn prefetch(levels: &Levels, values: &Values, keys: &[&[u8]], needs_value: NeedsValue) {
    let mut bytes_left = VALUE_BYTES_MAX;
    let mut last_requested: Option<TableBlock<'_>> = None;

    for keys in keys.chunks(READS_AT_ONCE) {
        // Disks answer roughly in order, so the earlier reads are done when the last one is.
        if let Some((table, block)) = last_requested {
            table.wait_for(block);
        }

        let lookups: Vec<Lookup<'_>> = keys.iter().filter_map(|key| Some((levels.likely_table(key)?, *key))).collect();
        last_requested = request_blocks(blocks_of(&lookups));

        if values.tables.is_empty() {
            continue;
        }

        let rows: Vec<Row> = keys.iter().filter_map(|key| levels.get(key, IoMode::Blocking).ok()?).collect();
        last_requested = request_values(values, &rows, needs_value, &mut bytes_left);
    }
}

/// Like [`prefetch`], but loads no large value.
pub(in crate::disk) fn prefetch_rows<'k>(levels: &Levels, keys: impl IntoIterator<Item = &'k Bytes>) {
    let keys: Vec<&[u8]> = keys.into_iter().map(|key| &key[..]).collect();
    prefetch(levels, &Values::default(), &keys, |_| false);
}

/// Returns the block of each key. Waits for the parts of the indexes.
fn blocks_of<'a>(lookups: &[(&'a Table, &[u8])]) -> Vec<TableBlock<'a>> {
    let parts = lookups.iter().filter_map(|&(table, key)| Some((table, table.missing_index_part(key)?)));
    request_blocks(parts.collect());

    lookups.iter().filter_map(|&(table, key)| Some((table, table.block_of(key)?))).collect()
}

/// Asks for the large values that these rows refer to, as far as `bytes_left` allows. Returns the last of their blocks.
fn request_values<'a, 'r>(
    values: &'a Values,
    rows: impl IntoIterator<Item = &'r Row>,
    needs_value: NeedsValue,
    bytes_left: &mut usize,
) -> Option<TableBlock<'a>> {
    let mut blocks = Vec::new();
    let mut moved = Vec::new();

    for row in rows {
        let Ok(Some((reference, summary))) = Reference::of(row) else { continue };
        let Some(table) = values.table_of(reference).filter(|_| needs_value(&summary)) else { continue };
        let Some(left) = bytes_left.checked_sub(reference.place.len as usize) else { break };
        *bytes_left = left;

        if table.info.id == reference.origin {
            blocks.push((table, reference.place));
        } else {
            // The value has been rewritten to another table, and only its index knows the place.
            moved.push((table, &row.key[..]));
        }
    }

    blocks.extend(blocks_of(&moved));
    request_blocks(blocks)
}

/// The rows of a scan. Before it returns a reference, it asks the disk for that value and for those of the next rows.
pub(in crate::disk) struct PrefetchedValues<'a, I> {
    rows: I,
    values: &'a Values,
    /// Rows that were taken from `rows`, and whose values were requested.
    ahead: VecDeque<Result<Row, ReadError>>,
    /// How many more rows and bytes the scan can use. Nothing beyond them is requested.
    rows_left: usize,
    bytes_left: usize,
}

impl<'a, I> PrefetchedValues<'a, I> {
    pub(in crate::disk) fn new(rows: I, values: &'a Values, limits: ScanLimits) -> Self {
        let bytes_left = limits.bytes.min(VALUE_BYTES_MAX);
        Self { rows, values, ahead: VecDeque::new(), rows_left: limits.rows, bytes_left }
    }
}

impl<I: Iterator<Item = Result<Row, ReadError>>> Iterator for PrefetchedValues<'_, I> {
    type Item = I::Item;

    fn next(&mut self) -> Option<Self::Item> {
        let next = match self.ahead.pop_front() {
            Some(next) => next,
            None => self.read_next()?,
        };

        if next.as_ref().is_ok_and(|row| row.value.is_some()) {
            self.rows_left = self.rows_left.saturating_sub(1);
        }
        Some(next)
    }
}

impl<I: Iterator<Item = Result<Row, ReadError>>> PrefetchedValues<'_, I> {
    fn read_next(&mut self) -> Option<Result<Row, ReadError>> {
        let next = self.rows.next()?;
        if !next.as_ref().is_ok_and(|row| row.is_reference) {
            return Some(next);
        }

        let further = self.rows_left.min(READS_AT_ONCE).saturating_sub(1);
        self.ahead.extend(self.rows.by_ref().take(further));

        let rows = next.iter().chain(self.ahead.iter().flatten());
        request_values(self.values, rows, |_| true, &mut self.bytes_left);
        Some(next)
    }
}
