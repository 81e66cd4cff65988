//! The request for a write, as a client or another node has sent it.

use rondo_ring::FirstN;
use rondo_storage::Key;
use rondo_storage::store::Change;

use super::{Locality, Origin};
use crate::Now;
use crate::bucket::QuorumKind;
use crate::consistency_level::ConsistencyLevel;
use crate::message::{ForwardedWrite, Refusal};

/// A write from a client or from another node.
#[derive(Clone, Debug)]
pub struct WriteRequest {
    /// The key to write.
    pub key: Key,
    /// The new value, or a delete.
    pub change: Change,
    /// The N with which the bucket began. The topology has it once it was resized.
    pub n: FirstN,
    /// W of the request.
    pub w: ConsistencyLevel,
    /// The nodes that count towards W.
    pub quorum: QuorumKind,
    /// The time by which the client is answered.
    pub deadline: Now,
    /// The sender of the request.
    pub origin: Origin,
    /// What a local quorum depends on.
    pub locality: Locality,
}

impl WriteRequest {
    /// Adapts the request to the N that its bucket has now. An empty bucket can get another one at any time.
    pub fn follow_n(&mut self, n: FirstN) {
        if n.n() != self.n.n() {
            self.w = self.w.for_any_n(self.n.n());
        }
        self.n = n;
    }
}

impl ForwardedWrite {
    /// Turns a forwarded write into the request that this node coordinates. `age` is the time since the write was sent,
    /// as far as this node knows. The deadline is a little before the client's, so that this node's report of a failure
    /// arrives in time.
    ///
    /// # Errors
    /// [`Refusal::Expired`] if it is too late to begin. Nothing was done.
    pub fn into_request(self, age: Now, now: Now) -> Result<WriteRequest, Refusal> {
        const MARGIN_MAX: Now = Now::from_millis(20);
        let within = |ms: u32| Now::from_millis(ms.into()).checked_sub(age).filter(|left| !left.is_zero());
        let (Some(left), Some(alone)) = (within(self.remaining_ms), within(self.start_within_ms)) else {
            return Err(Refusal::Expired);
        };
        let Self { key, change, n, w, quorum, is_first, .. } = self;
        let begin_until = now + alone;
        let origin = Origin::Peer { exclusive_until: if is_first { begin_until } else { Now::ZERO }, begin_until };
        let deadline = now + left - (left / 10).min(MARGIN_MAX);
        // The message has only the number. This node's catalogue adds whether it is the default (`follow_n`).
        Ok(WriteRequest { key, change, n: n.into(), w, quorum, deadline, origin, locality: Locality::default() })
    }
}
