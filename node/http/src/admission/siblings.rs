//! Reserves memory for requests on keys with large siblings, from the [memory budget](super::budget) that all requests
//! share.
//!
//! The siblings of a key can together be many times as large as one value, so the limits on uploads and responses are
//! too low for them: one such key would use those limits up, and requests on all other keys would be refused. Instead,
//! the node remembers the keys on which it has lately met large siblings. Before a handler reads or writes such a key,
//! it waits here for a reservation of the expected size.

use rondo_coordinator::Outcome;
use rondo_server::Reservation;
use rondo_storage::Key;
use rondo_storage::versions::COUNTED_SIBLINGS_BYTES;

use super::budget::reserve;
use crate::problem::Problem;
use crate::routes::kv::objects::ObjectRequest;
use crate::state::HttpState;

/// A request holds about this many copies of the siblings. A read has the row, the reply of a replica and the response.
/// A write has the old row, the new one and the messages to the replicas.
const COPIES: usize = 3;

/// The size of the siblings that a request expects to load. The default stands for a key that has no large ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExpectedSiblings(usize);

impl ExpectedSiblings {
    /// The expectation for siblings that had this size a moment ago. It is an eighth larger, so that a key that is
    /// still growing can be read.
    pub(crate) fn of_size(bytes: usize) -> Self {
        Self(bytes + bytes / 8)
    }

    /// The expectation for `count` versions with a total size of `bytes`. `None` unless they are large siblings.
    pub(crate) fn of_versions(count: usize, bytes: usize) -> Option<Self> {
        let are_large_siblings = count > 1 && bytes > COUNTED_SIBLINGS_BYTES;
        if are_large_siblings { Some(Self::of_size(bytes)) } else { None }
    }

    /// The largest siblings that the read may hold.
    pub(crate) fn bytes_max(self) -> usize {
        self.0
    }

    /// The memory to reserve.
    pub(crate) fn memory_bytes(self) -> usize {
        COPIES * self.0
    }
}

impl HttpState {
    /// What to expect of a key, if this node has lately met large siblings of it.
    pub(crate) fn expected_siblings(&self, key: &Key) -> Option<ExpectedSiblings> {
        self.service().sibling_sizes().get(key).map(ExpectedSiblings::of_size)
    }

    /// Waits for the memory of siblings, or returns a 429. The wait leaves half of the remaining time for the
    /// request itself.
    pub(crate) async fn reserve_siblings(
        &self,
        request: &ObjectRequest,
        siblings: ExpectedSiblings,
    ) -> Result<Reservation, Problem> {
        let memory = self.reservation(&request.client);
        let patience = request.deadline.saturating_sub(self.service().now()) / 2;
        reserve(&memory, siblings.memory_bytes(), patience).await?;
        Ok(memory)
    }

    /// Waits for the memory of a write to a key with large siblings. However small the new value is, the write stores
    /// again every sibling that it does not replace.
    pub(crate) async fn reserve_rewrite(&self, request: &ObjectRequest) -> Result<Option<Reservation>, Problem> {
        let Some(siblings) = self.expected_siblings(&request.key) else { return Ok(None) };

        // Boxed, so that the future of every other write stays small.
        let reserved = Box::pin(self.reserve_siblings(request, siblings)).await;
        reserved.map(Some).map_err(|refused| refused.outcome(Outcome::NotApplied))
    }
}
