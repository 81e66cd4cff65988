//! How request handlers reserve memory from the node's [`MemoryBudget`].
//!
//! The budget is a number of bytes that requests share, and a [`Reservation`] is one request's part of it. A request
//! waits for the memory of one operation, so that it always makes progress. It runs further operations at the same time
//! only while the budget has room for them.
//!
//! One access token can use only a share of the budget.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::Outcome;
use rondo_server::{MemoryBudget, Reservation};
use rondo_storage::Key;
use xxhash_rust::xxh3::xxh3_64;

use super::{LARGE_BYTES, Permit, Reason};
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::state::HttpState;

/// The memory of an operation in progress, besides its value.
pub(crate) const OPERATION_BYTES: usize = 16 << 10;

impl HttpState {
    /// An empty reservation. What it grows to counts towards the share of the client's access token (its `sender`).
    pub(crate) fn reservation(&self, client: &Client) -> Reservation {
        let token_hash = client.sender().map(|sender| xxh3_64(sender.name.as_bytes()));
        self.shared.budget.reservation(token_hash)
    }

    /// Waits for the memory of a patch or an increment. However small its body is, it rewrites the whole stored value,
    /// and holds `WRITE_COPIES` copies of it, for the commit log and the other replicas. Returns `None` if the stored
    /// value is small, or if its size is not known here.
    pub(crate) async fn reserve_edit(
        &self,
        client: &Client,
        key: &Key,
        timeout: Duration,
    ) -> Result<Option<Reservation>, Problem> {
        let Some(stored_bytes) = self.service().measure(key).await else { return Ok(None) };
        if stored_bytes < LARGE_BYTES {
            return Ok(None);
        }

        // The wait leaves half of the timeout for the write itself.
        let memory = self.reservation(client);
        match reserve(&memory, MemoryBudget::WRITE_COPIES * stored_bytes, timeout / 2).await {
            Ok(()) => Ok(Some(memory)),
            Err(refused) => Err(refused.outcome(Outcome::NotApplied)),
        }
    }

    /// Memory for one more operation on a value of this size, if there is room now.
    pub(crate) fn try_reserve(&self, client: &Client, value_bytes: usize) -> Option<Reservation> {
        let memory = self.reservation(client);
        if memory.try_resize(OPERATION_BYTES + value_bytes) { Some(memory) } else { None }
    }
}

/// Waits until the reservation has this size. Returns a 429 if that takes longer than `patience`.
pub(crate) async fn reserve(memory: &Reservation, bytes: usize, patience: Duration) -> Result<(), Problem> {
    if memory.resize(bytes, patience).await { Ok(()) } else { Err(exhausted()) }
}

/// Resizes a reservation to the length of `text`, the last part of a response. The returned bytes hold the reservation
/// until they have been sent.
pub(crate) fn until_sent(memory: impl Into<Arc<Reservation>>, text: impl Into<Bytes>) -> Bytes {
    let memory = memory.into();
    let text = text.into();
    memory.set(text.len());
    Permit::Reserved(memory).attach(text)
}

/// The 429 for a request that has found no room in the budget.
pub(crate) fn exhausted() -> Problem {
    let detail = "other requests are using this node's memory budget, or the access token's share of it";
    Problem::new(Kind::Refused(Reason::MemoryBudget), detail)
}
