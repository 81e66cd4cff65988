//! What a listing reserves in the [memory budget](crate::admission::budget): an estimate while it reads a page, and then the real size.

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

/// How long each attempt at a later page waits for memory. A response that has begun should not fail.
pub(super) const LATER_PATIENCE: Duration = Duration::from_secs(10);
/// The memory of a key in the pages of all replicas.
const ROW_BYTES: usize = 512;
/// The memory of a key in the merged page, besides its name.
const ENTRY_BYTES: usize = 256;
/// The estimate for pages with whole values: a full page from each of two replicas.
const FULL_PAGES_BYTES: usize = 1 << 20;

/// The memory for reading or deleting a key of a page.
pub(crate) fn value_memory(item: &ListItem) -> usize {
    let bytes = item.bytes as usize;
    ExpectedSiblings::of_versions(item.siblings, bytes).map_or(bytes, ExpectedSiblings::memory_bytes)
}

impl ListingRequest {
    /// Gives up the memory of the previous page, and waits for that of the next. If a group's values find no room, the request is
    /// changed to list only their sizes. So small values are still served while large ones fill the budget.
    pub(super) async fn reserve_page(
        &self,
        state: &HttpState,
        request: &mut ListRequest,
        patience: Duration,
    ) -> Result<(), Problem> {
        let began = Instant::now();
        // Replicas send whole documents for a query, because only their merge can be judged.
        let has_documents =
            request.selection.search.is_some() && state.service().bucket(&self.bucket).holds_documents();
        let bytes = (ROW_BYTES * request.limit).max(if has_documents { FULL_PAGES_BYTES } else { 0 });
        let remembered = request.progress.as_ref().map_or(0, |progress| progress.bytes());
        self.memory.set(0);
        if request.selection.with_values && request.group().is_some() {
            if self.memory.resize(remembered + bytes.max(FULL_PAGES_BYTES), patience / 4).await {
                return Ok(());
            }
            request.selection.with_values = false;
        }
        reserve(&self.memory, remembered + bytes, patience.saturating_sub(began.elapsed())).await
    }

    /// Replaces the estimate with the size of the page. If the request goes on to read or delete the values, waits for the memory
    /// of the largest one.
    pub(super) async fn hold_page(&self, page: &ListAnswer, patience: Duration) -> Result<(), Problem> {
        let names = page.items.iter().chain(&page.waiting).map(|item| item.key.len() + item.position.len());
        let names = names.chain(page.folders.iter().map(String::len));
        let envelopes = page.envelopes.values().map(Bytes::len);
        let remembered = self.progress.lock().as_ref().map(|progress| progress.bytes());
        let bytes = names.map(|name| ENTRY_BYTES + name).chain(envelopes).chain(remembered).sum();
        self.memory.set(bytes);
        let largest = page.items.iter().map(value_memory).max().filter(|_| self.loads_values);
        reserve(&self.memory, bytes + largest.unwrap_or(0), patience).await
    }

    /// Memory for an operation on a value of the page, if it may begin beside `running` others. One is covered by the page.
    pub(crate) fn reserve_value(&self, state: &HttpState, bytes: u64, running: usize) -> Option<Reservation> {
        match running {
            0 => Some(state.reservation(&self.client)),
            _ => state.try_reserve(&self.client, bytes as usize),
        }
    }
}
