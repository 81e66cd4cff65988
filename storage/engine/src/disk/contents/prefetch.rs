//! Asks the disk for many rows at once, before a loop reads them one by one. The loop then finds them in the page
//! cache, and does not wait for the disk once for each row. Scans, the replay at a start, the background threads and
//! [`Engine::prefetch`](crate::Engine::prefetch) use this.
//!
//! A lookup reads up to four blocks, and each one tells where the next is:
//! 1. a part of the table's index;
//! 2. the block with the row. For a large value, the row has only a *reference* into a separate *value table*;
//! 3. a part of the value table's index;
//! 4. the large value.
//!
//! The blocks of one key cannot be requested together, so each step is taken for all keys before the next step.
//!
//! Errors are ignored here. The read that follows meets them again, and reports them.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::NeedsValue;
use crate::disk::core::ScanLimits;
use crate::disk::levels::Levels;
use crate::disk::row::{IoMode, ReadError, Row};
use crate::disk::table::{Table, TableBlock, request_blocks};
use crate::disk::values::{ValueReference, Values};

/// The most reads that one caller has in progress. More would delay the reads of clients, which share the disk's queue.
const READS_AT_ONCE: usize = 128;
/// The most bytes of large values that one call loads. On a small node, more could leave the page cache before they are
/// read.
const VALUE_BYTES_MAX: usize = 8 << 20;

/// The table that probably has a key, and that key.
type Lookup<'a> = (&'a Table, &'a [u8]);

/// Loads the rows of these keys into the page cache, and the large values for which `needs_value` is true. That
/// function gets the short summary that is stored with the reference. The last reads may still be in progress when
/// `prefetch` returns.
pub(in crate::disk) fn prefetch(levels: &Levels, values: &Values, keys: &[&[u8]], needs_value: NeedsValue) {
    let mut bytes_left = VALUE_BYTES_MAX;
    let mut last_requested: Option<TableBlock<'_>> = None;

    for chunk in keys.chunks(READS_AT_ONCE) {
        // Wait for the previous chunk. Disks respond roughly in order, so its earlier reads are done when its last one
        // is.
        if let Some((table, block)) = last_requested {
            table.wait_for(block);
        }

        let lookups: Vec<Lookup<'_>> = chunk.iter().filter_map(|key| Some((levels.likely_table(key)?, *key))).collect();
        // `request_blocks` starts the reads without waiting for them, and returns the last block that it has requested.
        last_requested = request_blocks(blocks_of(&lookups));

        if values.tables.is_empty() {
            continue;
        }

        // Only the rows tell where their large values are, so they have to be read now.
        let rows: Vec<Row> = chunk.iter().filter_map(|key| levels.get(key, IoMode::Blocking).ok()?).collect();
        last_requested = request_values(values, &rows, needs_value, &mut bytes_left);
    }
}

/// Like [`prefetch`], but loads no large value.
pub(in crate::disk) fn prefetch_rows<'k>(levels: &Levels, keys: impl IntoIterator<Item = &'k Bytes>) {
    let keys: Vec<&[u8]> = keys.into_iter().map(|key| &key[..]).collect();
    prefetch(levels, &Values::default(), &keys, |_| false);
}

/// Returns the block that has each key. This needs parts of the tables' indexes: it requests the missing ones together,
/// and waits for them.
fn blocks_of<'a>(lookups: &[(&'a Table, &[u8])]) -> Vec<TableBlock<'a>> {
    let index_parts = lookups.iter().filter_map(|&(table, key)| Some((table, table.missing_index_part(key)?)));
    request_blocks(index_parts.collect());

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
        let Ok(Some((reference, summary))) = ValueReference::of(row) else { continue };
        let Some(table) = values.table_of(reference) else { continue };
        if !needs_value(&summary) {
            continue;
        }

        let value_bytes = reference.place.len as usize;
        if value_bytes > *bytes_left {
            break;
        }
        *bytes_left -= value_bytes;

        // A reference names the table that the value was first written to, and the value's block in that table.
        if table.info.id == reference.origin {
            blocks.push((table, reference.place));
        } else {
            // The value has been rewritten to another table, and only that table's index knows its block.
            moved.push((table, &row.key[..]));
        }
    }

    blocks.extend(blocks_of(&moved));
    request_blocks(blocks)
}

/// Wraps the rows of a scan. Before it returns a row with a reference, it asks the disk for that row's large value and
/// for the large values of the next rows.
pub(in crate::disk) struct PrefetchedValues<'a, I> {
    rows: I,
    values: &'a Values,
    /// Rows that were taken from `rows`, and whose values were requested.
    ahead: VecDeque<Result<Row, ReadError>>,
    /// How many more rows the scan can return. No value beyond them is requested.
    rows_left: usize,
    /// How many more bytes of values may be requested.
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

        // A removed row does not count towards the scan's limit.
        if next.as_ref().is_ok_and(|row| row.value.is_some()) {
            self.rows_left = self.rows_left.saturating_sub(1);
        }
        Some(next)
    }
}

impl<I: Iterator<Item = Result<Row, ReadError>>> PrefetchedValues<'_, I> {
    /// Takes the next row from `rows`. If it has a reference, this also reads ahead and requests the values.
    fn read_next(&mut self) -> Option<Result<Row, ReadError>> {
        let next = self.rows.next()?;
        let is_reference = next.as_ref().is_ok_and(|row| row.is_reference);
        if !is_reference {
            return Some(next);
        }

        // `next` is the first of the rows to request.
        let rows_ahead = self.rows_left.min(READS_AT_ONCE).saturating_sub(1);
        self.ahead.extend(self.rows.by_ref().take(rows_ahead));

        let readable_rows = std::iter::once(&next).chain(&self.ahead).filter_map(|row| row.as_ref().ok());
        request_values(self.values, readable_rows, |_| true, &mut self.bytes_left);
        Some(next)
    }
}
