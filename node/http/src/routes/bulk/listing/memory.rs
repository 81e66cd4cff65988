//! Reserves the memory for a listing's pages in the node's [memory budget](crate::admission::budget).
//!
//! A listing holds one page of keys at a time, and `self.memory` is its reservation. Before it reads a page, it
//! reserves an estimate ([`reserve_page`](ListingRequest::reserve_page)), and afterwards the real size
//! ([`resize_to_page`](ListingRequest::resize_to_page)).
//!
//! Dumps and bulk deletes go on to load the values of the page's keys. Their reservation includes the largest value, so
//! they can always work on one key. Each further concurrent key needs a reservation of its own
//! ([`reserve_value`](ListingRequest::reserve_value)).
//!
//! Three calls change the total size of a reservation. `set` does so at once, whether or not the budget has room.
//! `resize` waits for room, and returns false after a timeout. `reserve` is the same, but fails with a 429.

use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::{ListAnswer, ListItem, ListRequest};
use rondo_server::Reservation;
use tokio::time::Instant;

use super::ListingRequest;
use crate::admission::budget::reserve;
use crate::admission::siblings::ExpectedSiblings;
use crate::problem::Problem;
use crate::state::HttpState;

/// How long each attempt at a later page waits for memory. It is long, because a response that has begun should not
/// fail.
pub(super) const LATER_PAGE_WAIT: Duration = Duration::from_secs(10);
/// The memory that one key takes in the pages of all replicas together.
const ROW_BYTES: usize = 512;
/// The memory that one key takes in the merged page, besides its name.
const ENTRY_BYTES: usize = 256;
/// The estimate for pages that carry whole values: a full page from each of two replicas.
const FULL_PAGES_BYTES: usize = 1 << 20;

/// The memory needed to read or delete a listed key. This is its size, or a multiple of that if it has large siblings,
/// of which a request holds several copies.
pub(crate) fn value_memory(item: &ListItem) -> usize {
    let bytes = item.bytes as usize;
    match ExpectedSiblings::of_versions(item.siblings, bytes) {
        Some(large_siblings) => large_siblings.memory_bytes(),
        None => bytes,
    }
}

impl ListingRequest {
    /// Releases the memory of the previous page, and waits up to `wait_max` for the memory of the next.
    ///
    /// In a listing within one group of a grouped bucket, the replicas can send the values along with the keys. If
    /// there is no room for such a page within a quarter of `wait_max`, `request` is changed to ask only for keys and
    /// sizes. The values are then read one by one, so small ones are still served while the budget is nearly full.
    pub(super) async fn reserve_page(
        &self,
        state: &HttpState,
        request: &mut ListRequest,
        wait_max: Duration,
    ) -> Result<(), Problem> {
        let began = Instant::now();
        // `progress` is what an index query remembers of its earlier pages, so that it returns each key once.
        let progress_bytes = request.progress.as_ref().map_or(0, |progress| progress.bytes());
        let mut page_bytes = ROW_BYTES * request.limit;

        // In an index query on documents, replicas send the whole documents. Whether one matches is known only after
        // the replicas' copies of it are merged.
        if request.selection.search.is_some() && state.service().bucket(&self.bucket).holds_documents() {
            page_bytes = page_bytes.max(FULL_PAGES_BYTES);
        }

        self.memory.set(0);

        if request.selection.with_values && request.group().is_some() {
            let bytes_with_values = progress_bytes + page_bytes.max(FULL_PAGES_BYTES);
            let has_room = self.memory.resize(bytes_with_values, wait_max / 4).await;
            if has_room {
                return Ok(());
            }
            request.selection.with_values = false;
        }

        let time_left = wait_max.saturating_sub(began.elapsed());
        reserve(&self.memory, progress_bytes + page_bytes, time_left).await
    }

    /// Replaces the estimate with the real size of the page. If the request goes on to read or delete the values, also
    /// waits up to `wait_max` for the memory of the largest one.
    pub(super) async fn resize_to_page(&self, page: &ListAnswer, wait_max: Duration) -> Result<(), Problem> {
        let progress_bytes = self.progress.lock().as_ref().map_or(0, |progress| progress.bytes());
        let held_bytes = page_memory(page) + progress_bytes;
        self.memory.set(held_bytes);

        let largest_value = if self.loads_values { page.items.iter().map(value_memory).max().unwrap_or(0) } else { 0 };
        reserve(&self.memory, held_bytes + largest_value, wait_max).await
    }

    /// Reserves memory to read or delete a value of the page, while `running` others are in progress. `None` if there
    /// is no room, and the caller must wait for one of those.
    pub(crate) fn reserve_value(&self, state: &HttpState, bytes: u64, running: usize) -> Option<Reservation> {
        // The page's own reservation covers one value, so an empty reservation is enough.
        if running == 0 {
            return Some(state.reservation(&self.client));
        }
        state.try_reserve(&self.client, bytes as usize)
    }
}

/// The memory that a merged page takes, in bytes.
fn page_memory(page: &ListAnswer) -> usize {
    // `waiting` has the keys that a query has found already, but that belong to later pages. A folder stands for all
    // keys that share a prefix up to the delimiter. `envelopes` has the values that came with the page of a group.
    let items = page.items.iter().chain(&page.waiting);
    let item_bytes: usize = items.map(|item| ENTRY_BYTES + item.key.len() + item.position.len()).sum();
    let folder_bytes: usize = page.folders.iter().map(|folder| ENTRY_BYTES + folder.len()).sum();
    let envelope_bytes: usize = page.envelopes.values().map(Bytes::len).sum();
    item_bytes + folder_bytes + envelope_bytes
}
