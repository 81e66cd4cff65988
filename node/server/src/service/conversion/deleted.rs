//! Finds the deleted keys of a bucket that is being converted.
//!
//! A *conversion* writes every key of a bucket anew, for another mode or N, while the bucket is *closed* to clients.
//!
//! A deleted key may still have receipts, its records of recent writes, and the conversion must copy them. Otherwise
//! the retry of an old PUT could bring the value back. No listing shows deleted keys, so the conversion asks every
//! member for its own, a page at a time, and merges the pages.
//!
//! A *row* here is a key as the storage engine encodes it. Each member returns its rows in that order.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use rondo_storage::Key;

use super::members::{self, ConversionRequest, ConversionResponse};
use crate::control::PeerControl;
use crate::request::drive::Driver;

/// The position in a walk through the deleted keys. All members are asked for the same range of rows, so each key is
/// returned once, however many replicas have it.
pub(super) struct DeletedKeysWalk {
    bucket: String,
    /// When the bucket closed, in µs since 1970.
    closed_us: u64,
    /// The row up to which all keys have been returned. `None` at the start.
    after: Option<Bytes>,
    is_complete: bool,
}

impl DeletedKeysWalk {
    pub(super) fn new(bucket: &str, closed_us: u64) -> Self {
        Self { bucket: bucket.into(), closed_us, after: None, is_complete: false }
    }

    /// Returns the next keys, or `None` at the end. The list can be empty although more keys follow.
    pub(super) async fn next_keys(
        &mut self,
        driver: &Driver,
        peers: &Arc<PeerControl>,
    ) -> Result<Option<Vec<Key>>, String> {
        if self.is_complete {
            return Ok(None);
        }

        // Only recent receipts matter. Their age is measured from when the bucket closed, because no client could retry
        // since then.
        let request = ConversionRequest::DeletedKeys {
            bucket: self.bucket.clone(),
            after: self.after.clone(),
            at_us: self.closed_us,
        };

        let mut rows = BTreeSet::new();
        let mut page_ends = Vec::new();
        for (member, answer) in members::ask_all(driver, peers, &request).await? {
            let Some(ConversionResponse::DeletedKeys(Some(page))) = answer else {
                return Err(format!("{member} does not respond, or cannot read its disk"));
            };
            rows.extend(page.rows);

            // A member's last page has no end.
            if let Some(end) = page.through {
                page_ends.push(end);
            }
        }

        // The rows are complete only as far as the page that ends first. Later rows come again with the next pages.
        self.after = page_ends.into_iter().min();
        match &self.after {
            Some(end) => rows.retain(|row| row <= end),
            None => self.is_complete = true,
        }

        let keys = rows.into_iter().filter_map(|row| Key::from_row(row).ok()).collect();
        Ok(Some(keys))
    }
}
