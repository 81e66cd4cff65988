//! The request for a write, as a client or another node has sent it.
//!
//! The HTTP server builds a [`WriteRequest`] from a client's request. A node that may not coordinate the write sends it
//! on as a [`ForwardedWrite`], which the receiver turns back into a `WriteRequest`.
//!
//! `Now` is an alias of `Duration`. Here `now`, `deadline` and the names that end in `_until` are instants on this
//! node's monotonic clock. All other values of that type are lengths of time.

use rondo_ring::FirstN;
use rondo_storage::Key;
use rondo_storage::store::Change;

use super::{Locality, Origin};
use crate::Now;
use crate::bucket::QuorumKind;
use crate::consistency_level::ConsistencyLevel;
use crate::message::{ForwardedWrite, Refusal};

/// A forwarded write ends at most this long before the client's deadline, so that its reply arrives in time.
const REPLY_MARGIN_MAX: Now = Now::from_millis(20);

/// A write from a client or from another node.
#[derive(Clone, Debug)]
pub struct WriteRequest {
    /// The key to write.
    pub key: Key,
    /// The new value, or a delete.
    pub change: Change,
    /// The N with which the bucket was created. It is not the N in force if the bucket has been resized since, which
    /// the topology records.
    pub n: FirstN,
    /// W of the request.
    pub w: ConsistencyLevel,
    /// Strict or sloppy: whether fallbacks count towards W.
    pub quorum: QuorumKind,
    /// The time by which the client is answered.
    pub deadline: Now,
    /// The sender of the request.
    pub origin: Origin,
    /// The facts by which a coordinator is chosen, such as the node that the client has asked. They are not sent with a
    /// forwarded write: each node fills them in for itself.
    pub locality: Locality,
}

impl WriteRequest {
    /// Replaces the request's `n` with the one in this node's catalogue. The numbers rarely differ: only if the bucket
    /// was given another N while it was empty. A W that is a number then becomes a word, such as `quorum`, that suits
    /// any N.
    pub fn follow_n(&mut self, n: FirstN) {
        self.w = self.w.translate(self.n.n(), n.n());
        self.n = n;
    }
}

impl ForwardedWrite {
    /// Turns a forwarded write into the request that this node coordinates. `age` is the time since the write was sent,
    /// as far as this node knows. The deadline is a little before the client's, so that this node's report of a failure
    /// arrives in time.
    ///
    /// For example, a write was sent 30 ms ago with 1,000 ms remaining, and must begin within 200 ms. This node must
    /// begin in the next 170 ms, and its deadline is in 970 - 20 = 950 ms.
    ///
    /// # Errors
    /// [`Refusal::Expired`] if it is too late to begin. Nothing was done.
    pub fn into_request(self, age: Now, now: Now) -> Result<WriteRequest, Refusal> {
        // There are two limits: the time until the client's deadline, and the time within which this node must begin,
        // because the sender then turns to another replica.
        let (Some(remaining), Some(time_to_begin)) =
            (time_left(self.remaining_ms, age), time_left(self.start_within_ms, age))
        else {
            return Err(Refusal::Expired);
        };
        let Self { key, change, n, w, quorum, is_first, .. } = self;

        let begin_until = now + time_to_begin;
        // Until `exclusive_until`, no other node carries out the same request. That can be promised only to the first
        // replica that the sender asks (`is_first`). Otherwise an earlier replica may still be at work, and zero stands
        // for an instant in the past.
        let exclusive_until = if is_first { begin_until } else { Now::ZERO };
        let origin = Origin::Peer { exclusive_until, begin_until };

        let reply_margin = (remaining / 10).min(REPLY_MARGIN_MAX);
        let deadline = now + remaining - reply_margin;

        // `FirstN` also says whether the bucket uses the cluster's default N, but the message carries only the number.
        // The rest comes later from this node's catalogue, through `follow_n`.
        Ok(WriteRequest { key, change, n: n.into(), w, quorum, deadline, origin, locality: Locality::default() })
    }
}

/// Returns what is left of a time limit after `age` has passed, or `None` if nothing is left.
fn time_left(limit_ms: u32, age: Now) -> Option<Now> {
    let left = Now::from_millis(limit_ms.into()).checked_sub(age)?;
    if left.is_zero() { None } else { Some(left) }
}
