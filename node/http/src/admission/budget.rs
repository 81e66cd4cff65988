//! How requests use the node's [`Budget`].
//!
//! A request waits for the memory of one operation, so that it makes progress. It runs further ones at the same time only while
//! the budget has room for them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::Outcome;
use rondo_server::{Budget, Reservation};
use rondo_storage::Key;
use xxhash_rust::xxh3::xxh3_64;

use super::{LARGE_BYTES, Permit, Reason};
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::state::HttpState;

/// The memory of an operation in progress, besides its value.
pub(crate) const OPERATION_BYTES: usize = 16 << 10;

impl HttpState {
    /// An empty reservation.
    pub(crate) fn reservation(&self, client: &Client) -> Reservation {
        self.shared.budget.reservation(client.sender().map(|sender| xxh3_64(sender.name.as_bytes())))
    }

    /// Waits for the memory of a patch or an addition. However small its body is, it rewrites the whole stored value.
    pub(crate) async fn reserve_edit(
        &self,
        client: &Client,
        key: &Key,
        timeout: Duration,
    ) -> Result<Option<Reservation>, Problem> {
        let Some(bytes) = self.service().measure(key).await.filter(|bytes| *bytes >= LARGE_BYTES) else {
            return Ok(None);
        };
        let memory = self.reservation(client);
        let reserved = reserve(&memory, Budget::WRITE_COPIES * bytes, timeout / 2).await;
        reserved.map(|()| Some(memory)).map_err(|refused| refused.outcome(Outcome::NotApplied))
    }

    /// Memory for one more operation on a value of this size, if there is room now.
    pub(crate) fn try_reserve(&self, client: &Client, value_bytes: usize) -> Option<Reservation> {
        Some(self.reservation(client)).filter(|memory| memory.try_resize(OPERATION_BYTES + value_bytes))
    }
}

/// Waits until the reservation has this size, or returns a 429.
pub(crate) async fn reserve(memory: &Reservation, bytes: usize, patience: Duration) -> Result<(), Problem> {
    if memory.resize(bytes, patience).await { Ok(()) } else { Err(exhausted()) }
}

/// Counts the end of a response until it is sent.
pub(crate) fn until_sent(memory: impl Into<Arc<Reservation>>, text: impl Into<Bytes>) -> Bytes {
    let memory = memory.into();
    let text = text.into();
    memory.set(text.len());
    Permit::Reserved(memory).attach(text)
}

pub(crate) fn exhausted() -> Problem {
    let detail = "other requests are using this node's memory budget, or the access token's share of it";
    Problem::new(Kind::Refused(Reason::MemoryBudget), detail)
}
