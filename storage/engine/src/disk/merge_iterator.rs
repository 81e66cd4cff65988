//! Merges several ordered sources of rows into one.

use std::iter::Peekable;

use super::row::{ReadError, Row, Source};
use crate::Order;

/// Returns each key once. If several sources have a key, the row of the first source is used.
pub(super) struct MergeIterator<'a> {
    sources: Vec<Peekable<Source<'a>>>,
    order: Order,
}

impl<'a> MergeIterator<'a> {
    /// The newest source comes first.
    pub(super) fn new(sources: impl IntoIterator<Item = Source<'a>>) -> Self {
        Self::in_order(Order::Ascending, sources)
    }

    /// Like [`new`](Self::new), for sources that all have this order.
    pub(super) fn in_order(order: Order, sources: impl IntoIterator<Item = Source<'a>>) -> Self {
        Self { sources: sources.into_iter().map(Iterator::peekable).collect(), order }
    }

    /// Returns the index of the next source: one that failed, or the one whose key comes first.
    fn first(&mut self) -> Option<usize> {
        let mut first: Option<(usize, &[u8])> = None;
        for (at, source) in self.sources.iter_mut().enumerate() {
            match source.peek() {
                Some(Err(_)) => return Some(at),
                Some(Ok(row)) if first.is_none_or(|(_, key)| self.order.compare(&*row.key, key).is_lt()) => {
                    first = Some((at, &row.key))
                }
                Some(Ok(_)) | None => {}
            }
        }
        first.map(|(at, _)| at)
    }
}

impl Iterator for MergeIterator<'_> {
    type Item = Result<Row, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        let at = self.first()?;
        let row = self.sources[at].next()?;
        if let Ok(row) = &row {
            // An error stays in its source and is returned next.
            for source in &mut self.sources[at + 1..] {
                source.next_if(|other| other.as_ref().is_ok_and(|it| it.key == row.key));
            }
        }
        Some(row)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn row(key: &'static str, value: &'static str) -> Result<Row, ReadError> {
        Ok(Row::new(Bytes::from(key), Some(Bytes::from(value))))
    }

    fn source(rows: &[(&'static str, &'static str)]) -> Source<'static> {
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
