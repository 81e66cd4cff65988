//! What a read knows of one replica or fallback: the copy that it holds, and the request that it has yet to answer.
//!
//! A read keeps a list of these states and updates one with each reply. It decides from the list whether to answer the
//! client, to ask another replica, or to send a repair.

use std::time::Duration;

use rondo_ring::{Liveness, NodeId};

use super::repair::HeldCopy;
use crate::Now;

/// A replica that may be asked, or a fallback that was asked.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplicaState {
    pub(super) node: NodeId,
    pub(super) liveness: Liveness,
    /// True for a fallback: it is asked for its hints and is not repaired.
    pub(super) is_fallback: bool,
    /// What its replies have shown: nothing stored, an object with some digest, an untrusted copy, or a failure.
    pub(super) holds: HeldCopy,
    pub(super) pending: PendingRequest,
    /// True if the outstanding reply was requested before the bucket's N changed, and so does not count.
    pub(super) is_outdated: bool,
    /// True for a replica that has refused, and may be able to answer later.
    pub(super) is_busy: bool,
    /// The 95th percentile of its read latency, if known.
    pub(super) read_p95: Option<Duration>,
    /// If a reply is outstanding: when it is overdue, so that the read may ask another replica too.
    pub(super) late_at: Now,
}

/// The request that is outstanding at a replica. There is at most one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PendingRequest {
    /// The replica was never asked.
    Unasked,
    /// No request is outstanding.
    Nothing,
    /// The replica was asked for its digest.
    Digest,
    /// The replica was asked for its object, or the fallback for its hints.
    Object,
    /// The replica was sent the merged object.
    Repair,
}

impl ReplicaState {
    /// Creates the state of a replica that was not asked yet.
    pub(super) fn new(node: NodeId, liveness: Liveness, read_p95: Option<Duration>) -> Self {
        Self {
            node,
            liveness,
            is_fallback: false,
            holds: HeldCopy::NoReply,
            pending: PendingRequest::Unasked,
            is_outdated: false,
            is_busy: false,
            read_p95,
            late_at: Now::MAX,
        }
    }

    /// Returns true for a fallback that has refused and must be asked again. A fallback is asked as soon as it is
    /// chosen, so it is `Unasked` only after a refusal.
    pub(super) fn is_refused_fallback(&self) -> bool {
        self.is_fallback && self.pending == PendingRequest::Unasked
    }

    /// Whether the read is waiting for a reply from this node.
    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.pending, PendingRequest::Digest | PendingRequest::Object | PendingRequest::Repair)
    }
}
