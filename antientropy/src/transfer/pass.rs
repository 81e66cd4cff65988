//! A pass through the rows of a partition, page by page. It leaves out the leaves that are equal on both nodes.

use std::collections::VecDeque;

use bytes::Bytes;
use rondo_ring::{PartitionId, Token};
use rondo_storage::store::{Store, StoreError};

use crate::listing::token_of;
use crate::question::{ROWS_MAX, RowPage, SPANS_MAX, Span, VALUES_BYTES_MAX, unpacked};

/// Maximum number of scans for one page. The page ends after them, even if it has no rows that are wanted.
const SCANS_MAX: usize = 64;

/// What is left of a pass.
#[derive(Clone, Debug)]
pub(super) struct Pass {
    spans: VecDeque<Span>,
    /// The last row that is done in the first span.
    after: Option<Bytes>,
    /// The number of leaves at the beginning.
    leaves: u64,
}

impl Pass {
    /// Begins a pass through the leaves that differ from those of the other node, or through all leaves if one of the
    /// two trees cannot be compared.
    pub(super) fn new(store: &Store, partition: PartitionId, theirs: Option<&Bytes>) -> Self {
        let spans = match (store.merkle().leaves(partition), theirs) {
            (Some(ours), Some(theirs)) if theirs.len() == size_of_val(&ours[..]) => differing(partition, &ours, theirs),
            _ => {
                let leaves = store.merkle().leaf_count().unwrap_or(1);
                VecDeque::from([Span { partition, first: 0, last: leaves as u32 - 1 }])
            }
        };
        Self { leaves: spans.iter().map(leaf_count).sum(), spans, after: None }
    }

    /// The pass through a partition that is equal on both nodes.
    pub(super) fn empty() -> Self {
        Self { spans: VecDeque::new(), after: None, leaves: 0 }
    }

    pub(super) fn is_over(&self) -> bool {
        self.spans.is_empty()
    }

    /// The spans that the next page is taken from, and the row after which it begins.
    pub(super) fn next_page(&self) -> (Vec<Span>, Option<Bytes>) {
        (self.spans.iter().take(SPANS_MAX).copied().collect(), self.after.clone())
    }

    /// Goes on behind a page. Returns false if the page does not fit this pass. Then nothing changes.
    pub(super) fn advance(&mut self, page: &RowPage) -> bool {
        let finished = page.spans as usize;
        let fits = finished <= self.spans.len() && (finished > 0 || page.after > self.after);
        if fits {
            self.spans.drain(..finished);
            self.after.clone_from(&page.after);
        }
        fits
    }

    /// The share of the leaves that is done, from 0 to 1. Tokens are hashes, so this is also the share of the rows.
    pub(super) fn share(&self, store: &Store) -> f64 {
        let begun = self.spans.front().zip(self.after.as_deref());
        let done = begun.map_or(0.0, |(span, after)| leaf_count(span) as f64 * share_of(store, span, token_of(after)));
        let left = self.spans.iter().map(leaf_count).sum::<u64>() as f64 - done;
        1.0 - left / self.leaves.max(1) as f64
    }
}

fn leaf_count(span: &Span) -> u64 {
    u64::from(span.last - span.first) + 1
}

/// The share of the span's tokens up to this one.
fn share_of(store: &Store, span: &Span, token: Token) -> f64 {
    let share = |(first, last): (Token, Token)| token.0.saturating_sub(first.0) as f64 / (last.0 - first.0) as f64;
    tokens_of(store, span).map_or(0.0, share)
}

fn tokens_of(store: &Store, span: &Span) -> Option<(Token, Token)> {
    let (first, _) = store.merkle().leaf_tokens(span.partition, span.first as usize)?;
    let (_, last) = store.merkle().leaf_tokens(span.partition, span.last as usize)?;
    (first <= last).then_some((first, last))
}

/// Joins the leaves that differ to spans. Leaves that are empty on both nodes cost nothing, so they join the spans
/// beside them. A copy to an empty node is one span.
fn differing(partition: PartitionId, ours: &[u64], theirs: &[u8]) -> VecDeque<Span> {
    let leaves: Vec<(u32, u64, u64)> =
        (0..).zip(ours).zip(unpacked(theirs)).map(|((index, ours), theirs)| (index, *ours, theirs)).collect();
    let is_done = |&(_, ours, theirs): &(u32, u64, u64)| ours == theirs && ours != 0;
    let runs = leaves.chunk_by(|a, b| is_done(a) == is_done(b));
    let runs = runs.filter(|run| run.iter().any(|(_, ours, theirs)| ours != theirs));
    runs.map(|run| Span { partition, first: run[0].0, last: run[run.len() - 1].0 }).collect()
}

/// Reads the next page of rows in the spans, as far as they are wanted. `after` is in the first span. The page is
/// as large as `pages` usual ones. Also returns the number of rows that were left out because they are damaged.
pub(crate) fn read(
    store: &Store,
    spans: &[Span],
    after: Option<Bytes>,
    pages: usize,
    is_wanted: impl Fn(&[u8]) -> bool,
) -> Result<(RowPage, usize), StoreError> {
    let (rows_max, bytes_max) = (pages * ROWS_MAX, pages * VALUES_BYTES_MAX);
    let (mut page, mut bytes, mut damaged) = (RowPage { after, ..RowPage::default() }, 0, 0);
    for _ in 0..SCANS_MAX {
        let Some(span) = spans.get(page.spans as usize) else { break };
        if page.rows.len() >= rows_max || bytes >= bytes_max {
            break;
        }
        // A leaf that does not exist has no rows.
        let last = match tokens_of(store, span) {
            Some(tokens) => {
                let after = page.after.as_deref().filter(|after| token_of(after) >= tokens.0);
                let scan = store.scan_tokens(tokens, after, rows_max - page.rows.len(), bytes_max - bytes)?;
                damaged += scan.damaged;
                let rows = scan.rows.into_iter().filter(|(row, _)| is_wanted(row));
                rows.for_each(|(row, envelope)| {
                    bytes += row.len() + envelope.len();
                    page.rows.push((row, envelope));
                });
                scan.last.filter(|_| !scan.complete)
            }
            None => None,
        };
        page.spans += u32::from(last.is_none());
        page.after = last;
    }
    Ok((page, damaged))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::question::packed;

    #[test]
    fn only_leaves_that_differ_are_passed_and_empty_ones_join_them() {
        let spans = |ours: &[u64], theirs: &[u64]| -> Vec<(u32, u32)> {
            let spans = differing(PartitionId(0), ours, &packed(theirs));
            spans.into_iter().map(|span| (span.first, span.last)).collect()
        };
        assert_eq!(spans(&[0; 6], &[0, 5, 0, 0, 7, 0]), [(0, 5)], "a copy to an empty node is one span");
        assert_eq!(spans(&[1, 2, 3, 0, 5, 6], &[1, 9, 3, 0, 5, 0]), [(1, 1), (5, 5)]);
        assert_eq!(spans(&[1, 0, 3], &[1, 0, 3]), []);
    }
}
