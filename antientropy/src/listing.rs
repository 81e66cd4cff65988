//! Lists the versions in some leaves: the row keys, with the digests of their objects.

use bytes::Bytes;
use rondo_ring::Token;
use rondo_storage::store::{PartitionSyncStatus, StoreError};
use rondo_storage::versions::Object;

use crate::compare::Pair;
use crate::question::{ROWS_MAX, Span, VALUES_BYTES_MAX};

/// Rows of keys that both nodes own, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Listing {
    pub(crate) rows: Vec<(Bytes, u64)>,
    /// The last row that the listing covers; `None` if it is complete.
    pub(crate) upto: Option<Bytes>,
    /// How complete this node's data is in these partitions; the worst counts. Unreadable rows may be readable later.
    pub(crate) sync_status: PartitionSyncStatus,
}

/// Lists the rows in the spans, after `after` and up to `upto`. A row that cannot be read is left out. The other node
/// then sends its own object, which replaces the row.
pub(crate) fn list(
    pair: &Pair<'_>,
    spans: &[Span],
    after: Option<&Bytes>,
    upto: Option<&Bytes>,
) -> Result<Listing, StoreError> {
    let mut listing = Listing::default();
    for span in spans {
        let (Some((first, _)), Some((_, last))) = (
            pair.store.merkle().leaf_tokens(span.partition, span.first as usize),
            pair.store.merkle().leaf_tokens(span.partition, span.last as usize),
        ) else {
            continue;
        };
        if after.is_some_and(|after| token_of(after) > last) {
            continue;
        }
        if upto.is_some_and(|upto| token_of(upto) < first) {
            break;
        }
        if listing.add(pair, (first, last), after.filter(|after| token_of(after) >= first), upto)? {
            break;
        }
    }
    // Check this last, so that data lost during the listing is taken into account.
    let standings = spans.iter().map(|span| pair.store.recovery().sync_status(span.partition));
    listing.sync_status = standings.fold(listing.sync_status, PartitionSyncStatus::max);
    Ok(listing)
}

impl Listing {
    /// Adds the rows in a range of tokens. Returns whether the listing is full.
    fn add(
        &mut self,
        pair: &Pair<'_>,
        tokens: (Token, Token),
        after: Option<&Bytes>,
        upto: Option<&Bytes>,
    ) -> Result<bool, StoreError> {
        let mut after = after.cloned();
        loop {
            let page = match pair.store.scan_tokens(tokens, after.as_deref(), ROWS_MAX, VALUES_BYTES_MAX) {
                // An unreadable row counts as missing: the other node's object replaces it.
                Err(StoreError::Damaged) => {
                    self.sync_status = PartitionSyncStatus::Recovering;
                    return Ok(false);
                }
                page => page?,
            };
            if page.damaged > 0 {
                // These rows must not look deleted (A10). They never become readable, so a refill need not wait for them.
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
                if is_about_to_go(pair, &row, &envelope) {
                    continue;
                }
                if let (true, Some(digest)) = (pair.shares_row(&row), Object::digest(&envelope)) {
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

/// Whether the object is dead and every replica has seen it. Then its row goes soon, and may be gone on the other node,
/// unless it stays for kept changes.
fn is_about_to_go(pair: &Pair<'_>, row: &[u8], envelope: &Bytes) -> bool {
    let stable = pair.store.stability().context(pair.view.partition_of(token_of(row)));
    let goes = |object: Object| stable.can_reap(&object) && !pair.keeps_row(row, &object);
    !stable.seen.is_empty() && Object::decode_verified(envelope).is_ok_and(goes)
}

/// The token at the beginning of a row key. Returns the first token if the key is too short.
pub(crate) fn token_of(row: &[u8]) -> Token {
    Token(row.first_chunk().map_or(0, |token| u64::from_be_bytes(*token)))
}
