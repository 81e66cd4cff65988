//! Loads the rows that a loop is about to read into the page cache, many at a time. Otherwise the loop would wait for
//! the disk once for each key.
//!
//! The engine stores a large value apart from its key, with a small summary beside the key. If the summary contains the
//! row's [`Head`], the object without its values, a loop that needs no values does not have to load them.

use bytes::Bytes;

use crate::engine::{Engine, NeedsValue};
use crate::store::Store;
use crate::store::partitions::summary::Head;

/// How much of each row a loop reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowPart {
    /// The row with its values.
    Whole,
    /// The row without its values, where that is stored separately.
    Head,
}

impl Store {
    /// Loads rows ([`Key::row`](crate::Key::row)) into the page cache, many at a time. May wait for the disk, and
    /// changes no result.
    pub fn prefetch<'a>(&self, rows: impl IntoIterator<Item = &'a Bytes>, part: RowPart) {
        prefetch(&*self.core.engine, rows, part);
    }
}

/// See [`Store::prefetch`].
pub(in crate::store) fn prefetch<'a>(engine: &dyn Engine, rows: impl IntoIterator<Item = &'a Bytes>, part: RowPart) {
    // The engine calls this with the summary of each large row, to decide whether to load the value too.
    let needs_value: NeedsValue = match part {
        RowPart::Whole => |_| true,
        RowPart::Head => |summary| !Head::is_in(summary),
    };

    let rows: Vec<Bytes> = rows.into_iter().cloned().collect();
    engine.prefetch(&rows, needs_value);
}
