//! Goes through the rows of a partition page by page, leaving out the Merkle leaves that are equal on both nodes.
//!
//! Each leaf covers a range of ring tokens, rows are sorted by token, and a [`LeafSpan`] is a run of adjacent leaves. A
//! [`PartitionScan`] is a cursor over the spans that differ, and [`read`] reads one page at that cursor. A node that
//! copies a partition keeps the cursor while its source reads the pages. A node that leaves a partition does both.
//!
//! For example, the spans are the leaves 0-3 and 8-9:
//!
//! 1. `next_page` returns both spans, and no row to begin after.
//! 2. `read` finishes the first span, and the page is full at the row `k` of the second. It returns a `RowPage` with
//!    `spans: 1`, which is the number of finished spans, and `after: k`.
//! 3. `advance` drops the first span. The next page begins in the leaves 8-9, after `k`.

use std::collections::VecDeque;

use bytes::Bytes;
use rondo_ring::{PartitionId, Token};
use rondo_storage::store::{Store, StoreError};

use crate::listing::token_of;
use crate::request::{LeafSpan, ROWS_MAX, RowPage, SPANS_MAX, VALUES_BYTES_MAX, unpacked};

/// Maximum number of reads of the store for one page. The page ends after them, even if it has no rows that are wanted.
const SCANS_MAX: usize = 64;

/// The part of a partition that is still to be read.
#[derive(Clone, Debug)]
pub(super) struct PartitionScan {
    spans: VecDeque<LeafSpan>,
    /// The key of the last row that is done in the first span. `None` if that span has not begun.
    after: Option<Bytes>,
    /// The number of leaves in the spans at the start, from which the progress is computed.
    leaves: u64,
}

impl PartitionScan {
    /// Begins a pass through the leaves that differ from those of the other node, or through all leaves if one of the
    /// two trees cannot be compared. `theirs` has the other node's leaf digests, 8 bytes each.
    pub(super) fn new(store: &Store, partition: PartitionId, theirs: Option<&Bytes>) -> Self {
        let spans = match (store.merkle().leaves(partition), theirs) {
            (Some(ours), Some(theirs)) if theirs.len() == size_of_val(&ours[..]) => differing(partition, &ours, theirs),
            _ => {
                let leaves = store.merkle().leaf_count().unwrap_or(1);
                VecDeque::from([LeafSpan { partition, first: 0, last: leaves as u32 - 1 }])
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
    pub(super) fn next_page(&self) -> (Vec<LeafSpan>, Option<Bytes>) {
        (self.spans.iter().take(SPANS_MAX).copied().collect(), self.after.clone())
    }

    /// Moves the cursor past a page. Returns false, and changes nothing, if the page is invalid: it does not move the
    /// cursor forward, or it claims more spans than are left.
    ///
    /// `page.spans` is the number of spans that the page has finished. `page.after` is the last row that it has read of
    /// the following span.
    pub(super) fn advance(&mut self, page: &RowPage) -> bool {
        let finished_spans = page.spans as usize;
        let has_progressed = finished_spans > 0 || page.after > self.after;
        if finished_spans > self.spans.len() || !has_progressed {
            return false;
        }

        self.spans.drain(..finished_spans);
        self.after.clone_from(&page.after);
        true
    }

    /// The share of the leaves that is done, from 0 to 1. Tokens are hashes, so this is also the share of the rows.
    pub(super) fn share(&self, store: &Store) -> f64 {
        let done_in_first_span = match (self.spans.front(), &self.after) {
            (Some(span), Some(after)) => leaf_count(span) as f64 * share_of(store, span, token_of(after)),
            _ => 0.0,
        };

        let leaves_in_spans: u64 = self.spans.iter().map(leaf_count).sum();
        let leaves_left = leaves_in_spans as f64 - done_in_first_span;
        1.0 - leaves_left / self.leaves.max(1) as f64
    }
}

fn leaf_count(span: &LeafSpan) -> u64 {
    u64::from(span.last - span.first) + 1
}

/// The share of the span's tokens up to this one.
fn share_of(store: &Store, span: &LeafSpan, token: Token) -> f64 {
    let Some((first, last)) = tokens_of(store, span) else { return 0.0 };
    token.0.saturating_sub(first.0) as f64 / (last.0 - first.0) as f64
}

/// The first and the last token of a span. `None` if the span is not valid.
fn tokens_of(store: &Store, span: &LeafSpan) -> Option<(Token, Token)> {
    let (first, _) = store.merkle().leaf_tokens(span.partition, span.first as usize)?;
    let (_, last) = store.merkle().leaf_tokens(span.partition, span.last as usize)?;
    if first <= last { Some((first, last)) } else { None }
}

/// The digests of one leaf on the two nodes. An empty leaf has the digest 0.
struct LeafDigests {
    index: u32,
    ours: u64,
    theirs: u64,
}

impl LeafDigests {
    fn differ(&self) -> bool {
        self.ours != self.theirs
    }

    /// Whether both nodes have the same rows in the leaf, which a span should therefore not include.
    fn has_equal_rows(&self) -> bool {
        self.ours == self.theirs && self.ours != 0
    }
}

/// Joins the leaves that differ into spans. Leaves that are empty on both nodes cost nothing to read, so they join the
/// spans beside them. A copy to an empty node is therefore one span.
///
/// ```text
/// ours    5 0 7 4 0 9 2
/// theirs  6 0 8 4 0 9 3
/// spans   [---]       ^    the leaves 0-2 and 6; leaf 4 is in a run in which nothing differs
/// ```
fn differing(partition: PartitionId, ours: &[u64], theirs: &[u8]) -> VecDeque<LeafSpan> {
    let mut leaves = Vec::with_capacity(ours.len());
    for (index, (&ours, theirs)) in (0..).zip(ours.iter().zip(unpacked(theirs))) {
        leaves.push(LeafDigests { index, ours, theirs });
    }

    leaves
        .chunk_by(|a, b| a.has_equal_rows() == b.has_equal_rows())
        .filter(|run| run.iter().any(LeafDigests::differ))
        .map(|run| LeafSpan { partition, first: run[0].index, last: run[run.len() - 1].index })
        .collect()
}

/// Reads the next page of the wanted rows in the spans, beginning after the row `after` in the first span. Also returns
/// the number of rows that were left out because they are damaged.
///
/// The result is always one page. `pages` only multiplies its usual limits on rows and bytes.
pub(crate) fn read(
    store: &Store,
    spans: &[LeafSpan],
    after: Option<Bytes>,
    pages: usize,
    is_wanted: impl Fn(&[u8]) -> bool,
) -> Result<(RowPage, usize), StoreError> {
    let rows_max = pages * ROWS_MAX;
    let bytes_max = pages * VALUES_BYTES_MAX;

    let mut page = RowPage { after, ..RowPage::default() };
    let mut bytes = 0;
    let mut damaged = 0;

    for _ in 0..SCANS_MAX {
        let Some(span) = spans.get(page.spans as usize) else { break };
        if page.rows.len() >= rows_max || bytes >= bytes_max {
            break;
        }

        // A leaf that does not exist has no rows.
        let Some(tokens @ (first_token, _)) = tokens_of(store, span) else {
            finish_span(&mut page);
            continue;
        };

        // A cursor that lies before the span is ignored, so that the read begins at the span's first token.
        let after = page.after.as_deref().filter(|after| token_of(after) >= first_token);
        let scan = store.scan_tokens(tokens, after, rows_max - page.rows.len(), bytes_max - bytes)?;
        damaged += scan.damaged;

        for (row, envelope) in scan.rows {
            if is_wanted(&row) {
                bytes += row.len() + envelope.len();
                page.rows.push((row, envelope));
            } else {
                page.skipped_rows += 1;
                page.skipped_bytes += row.len() + envelope.len();
            }
        }

        // `complete` says that the span has no more rows. `last` is the last row that was examined, wanted or not.
        if scan.complete || scan.last.is_none() {
            finish_span(&mut page);
        } else {
            page.after = scan.last;
        }
    }

    Ok((page, damaged))
}

/// Moves the end of a page to the beginning of the next span.
fn finish_span(page: &mut RowPage) {
    page.spans += 1;
    page.after = None;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::packed;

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
