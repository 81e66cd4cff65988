//! Merges several sorted sources of rows into one sorted stream, in which each key has only its newest row. Scans,
//! flushes and compactions use it to read memtables and tables as one.

use std::iter::Peekable;

use super::row::{ReadError, Row, RowSource};
use crate::Order;

/// Returns each key once. If several sources have a key, the row of the first source is used.
pub(super) struct MergeIterator<'a> {
    /// Newest first.
    sources: Vec<Peekable<RowSource<'a>>>,
    order: Order,
}

impl<'a> MergeIterator<'a> {
    /// Merges sources whose keys ascend. The newest source must come first.
    pub(super) fn new(sources: impl IntoIterator<Item = RowSource<'a>>) -> Self {
        Self::in_order(Order::Ascending, sources)
    }

    /// Like [`new`](Self::new), for sources that all have this order.
    pub(super) fn in_order(order: Order, sources: impl IntoIterator<Item = RowSource<'a>>) -> Self {
        Self { sources: sources.into_iter().map(Iterator::peekable).collect(), order }
    }

    /// Returns the index of the source from which the next item comes, or `None` if all have ended.
    fn next_source(&mut self) -> Option<usize> {
        let mut best: Option<(usize, &[u8])> = None;

        for (index, source) in self.sources.iter_mut().enumerate() {
            let row = match source.peek() {
                Some(Ok(row)) => row,
                // An error comes first, because the unreadable rows may hide the next rows of other sources.
                Some(Err(_)) => return Some(index),
                None => continue,
            };

            // Among equal keys, the newer source stays the best.
            let comes_first = best.is_none_or(|(_, best_key)| self.order.compare(&*row.key, best_key).is_lt());
            if comes_first {
                best = Some((index, &row.key));
            }
        }
        best.map(|(index, _)| index)
    }
}

impl Iterator for MergeIterator<'_> {
    type Item = Result<Row, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        let index = self.next_source()?;
        let item = self.sources[index].next()?;

        // Skip the rows of the same key in older sources. An error stays in its source, and is returned next.
        if let Ok(row) = &item {
            for older_source in &mut self.sources[index + 1..] {
                older_source.next_if(|older| older.as_ref().is_ok_and(|older| older.key == row.key));
            }
        }
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn row(key: &'static str, value: &'static str) -> Result<Row, ReadError> {
        Ok(Row::new(Bytes::from(key), Some(Bytes::from(value))))
    }

    fn source(rows: &[(&'static str, &'static str)]) -> RowSource<'static> {
        Box::new(rows.iter().map(|(key, value)| row(key, value)).collect::<Vec<_>>().into_iter())
    }

    #[test]
    fn of_several_sources_the_first_counts() {
        let sources = [
            source(&[("b", "new"), ("d", "new")]),
            source(&[]),
            source(&[("a", "old"), ("b", "old"), ("d", "old"), ("e", "old")]),
            source(&[("b", "oldest"), ("c", "oldest")]),
        ];
        let rows: Vec<_> = MergeIterator::new(sources).collect();
        assert_eq!(rows, [row("a", "old"), row("b", "new"), row("c", "oldest"), row("d", "new"), row("e", "old")]);
    }

    #[test]
    fn an_error_comes_out_once_and_before_the_rows_that_it_may_have_hidden() {
        let failure = || Err(ReadError::Disk("refused".to_owned()));
        let failing = [row("a", "1"), failure(), row("c", "1")];
        let rows: Vec<_> =
            MergeIterator::new([source(&[("a", "0"), ("b", "0")]), Box::new(failing.into_iter())]).collect();
        assert_eq!(rows, [row("a", "0"), failure(), row("b", "0"), row("c", "1")]);
    }
}
