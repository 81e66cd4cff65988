//! Lists the rows under some leaves of the Merkle trees: their keys, with the digests of their objects.
//!
//! Once a round knows which leaves differ, both nodes list those leaves, and the round compares the two listings to
//! find the rows that differ (`reconcile.rs`). A listing holds at most [`ROWS_MAX`] rows, and the next one continues
//! after its last row. A row key begins with its token, so rows are in the order of the leaves. This has nothing to do
//! with the listings that clients request.
//!
//! For example, if a listing held only three rows, the rows `a` to `e` would take two. The first has `a`, `b` and `c`,
//! and its `upto` is `c`. The second is requested with `after` = `c`, has `d` and `e`, and no `upto`.
//!
//! A `LeafSpan` is a run of adjacent leaves, and a `ReplicaPair` is this node's store and view together with the other
//! node of the round.

use bytes::Bytes;
use rondo_ring::Token;
use rondo_storage::store::{PartitionSyncStatus, StoreError};
use rondo_storage::versions::Object;

use crate::compare::ReplicaPair;
use crate::request::{LeafSpan, ROWS_MAX, VALUES_BYTES_MAX};

/// Rows of keys that both nodes own, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Listing {
    /// Row key, and digest of the object.
    pub(crate) rows: Vec<(Bytes, u64)>,
    /// The last row, if the listing was cut off at its limit. `None` if it covers all that was requested.
    pub(crate) upto: Option<Bytes>,
    /// How complete this node's data is, in the worst of the listed partitions.
    ///
    /// From best to worst: `Complete` (no write was lost), `Recovered` (writes may be lost, but all that is left on the
    /// disk has been read) or `Recovering` (some of it is not read yet). The values compare in this order, so `max`
    /// gives the worse one.
    pub(crate) sync_status: PartitionSyncStatus,
}

/// Lists the rows in the spans whose keys are above `after` and at most `upto`. `None` sets no bound.
///
/// A row that cannot be read is left out. The other node then sends its own object, which replaces the row.
pub(crate) fn list(
    pair: &ReplicaPair<'_>,
    spans: &[LeafSpan],
    after: Option<&Bytes>,
    upto: Option<&Bytes>,
) -> Result<Listing, StoreError> {
    let mut listing = Listing::default();

    for span in spans {
        let first_leaf = pair.store.merkle().leaf_tokens(span.partition, span.first as usize);
        let last_leaf = pair.store.merkle().leaf_tokens(span.partition, span.last as usize);
        let Some((first_token, _)) = first_leaf else { continue };
        let Some((_, last_token)) = last_leaf else { continue };

        // Skip the spans that end before the requested range, and stop at the first one that begins after it.
        if after.is_some_and(|after| token_of(after) > last_token) {
            continue;
        }
        if upto.is_some_and(|upto| token_of(upto) < first_token) {
            break;
        }

        // `after` matters only in the span that contains it. Later spans are read from their beginning.
        let after_in_span = after.filter(|after| token_of(after) >= first_token);
        let is_full = listing.add(pair, (first_token, last_token), after_in_span, upto)?;
        if is_full {
            break;
        }
    }

    // Check this last, so that data lost during the listing is taken into account.
    for span in spans {
        let sync_status = pair.store.recovery().sync_status(span.partition);
        listing.sync_status = listing.sync_status.max(sync_status);
    }

    Ok(listing)
}

impl Listing {
    /// Adds the rows in a range of tokens. Returns true if the listing is full, and false if this range has ended.
    fn add(
        &mut self,
        pair: &ReplicaPair<'_>,
        tokens: (Token, Token),
        after: Option<&Bytes>,
        upto: Option<&Bytes>,
    ) -> Result<bool, StoreError> {
        let mut after = after.cloned();

        loop {
            let page = match pair.store.scan_tokens(tokens, after.as_deref(), ROWS_MAX, VALUES_BYTES_MAX) {
                Ok(page) => page,
                // The range is left out, but may be readable later. `Recovering` makes a refill ask again.
                Err(StoreError::Damaged) => {
                    self.sync_status = PartitionSyncStatus::Recovering;
                    return Ok(false);
                }
                Err(error) => return Err(error),
            };

            // Rare: the scan has skipped damaged rows. If the status stayed `Complete`, the peer could conclude that
            // they were deleted and reaped, and remove its own copies (A10). They never become readable, so the status
            // is `Recovered`, which tells a refill not to wait for them.
            if page.damaged > 0 {
                self.sync_status = self.sync_status.max(PartitionSyncStatus::Recovered);
            }

            for (row, envelope) in page.rows {
                if upto.is_some_and(|upto| row > *upto) {
                    return Ok(false);
                }
                if self.rows.len() >= ROWS_MAX {
                    self.upto = self.rows.last().map(|(row, _)| row.clone());
                    return Ok(true);
                }
                // Buckets differ in N, so a partition can have rows that only one of the two nodes replicates.
                if is_about_to_be_reaped(pair, &row, &envelope) || !pair.shares_row(&row) {
                    continue;
                }

                if let Some(digest) = Object::digest(&envelope) {
                    // Copy the key, because the row may be a slice of a large block.
                    self.rows.push((Bytes::copy_from_slice(&row), digest));
                }
            }

            if page.complete || page.last.is_none() {
                return Ok(false);
            }
            after = page.last;
        }
    }
}

/// Whether the object is deleted or expired, every replica has seen that, and no change feed needs the row. Such a row
/// is not listed: the other node may have reaped it already, and the round would send it there again.
fn is_about_to_be_reaped(pair: &ReplicaPair<'_>, row: &[u8], envelope: &Bytes) -> bool {
    let partition = pair.view.partition_of(token_of(row));
    let stable = pair.store.stability().context(partition);
    // A shortcut: if no write is known to have reached every replica, nothing can be reaped.
    if stable.seen.is_empty() {
        return false;
    }

    let Ok(object) = Object::decode_verified(envelope) else { return false };
    stable.can_reap(&object) && !pair.keeps_row(row, &object)
}

/// The token at the beginning of a row key. Returns the first token if the key is too short.
pub(crate) fn token_of(row: &[u8]) -> Token {
    match row.first_chunk() {
        Some(prefix) => Token(u64::from_be_bytes(*prefix)),
        None => Token(0),
    }
}
