//! What a read knows of one replica or fallback.

use std::time::Duration;

use rondo_ring::{Liveness, NodeId};

use super::repair::Held;
use crate::Now;

/// A replica that may be asked, or a fallback that was asked.
#[derive(Clone, Copy, Debug)]
pub(super) struct Replica {
    pub(super) node: NodeId,
    pub(super) liveness: Liveness,
    /// True for a fallback: it is asked for its hints and is not repaired.
    pub(super) is_fallback: bool,
    pub(super) holds: Held,
    pub(super) pending: Pending,
    /// True if the outstanding reply was requested before a resize, and does not count.
    pub(super) is_outdated: bool,
    /// True for a replica that has refused, and may be able to answer later.
    pub(super) is_busy: bool,
    /// The 95th percentile of its read latency, if known.
    pub(super) read_p95: Option<Duration>,
    /// When the replica is late, if a reply is outstanding.
    pub(super) late_at: Now,
}

/// The request that is outstanding at a replica. There is at most one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pending {
    /// The replica was never asked.
    Unasked,
    /// No request is outstanding.
    Nothing,
    Digest,
    Object,
    Repair,
}

impl Replica {
    /// Creates the state of a replica that was not asked yet.
    pub(super) fn new(node: NodeId, liveness: Liveness, read_p95: Option<Duration>) -> Self {
        let (holds, pending) = (Held::NoReply, Pending::Unasked);
        let (is_fallback, is_outdated, is_busy) = (false, false, false);
        Self { node, liveness, is_fallback, holds, pending, is_outdated, is_busy, read_p95, late_at: Now::MAX }
    }

    /// Returns true for a fallback that must be asked again. Every fallback is asked once at the beginning.
    pub(super) fn is_refused_fallback(&self) -> bool {
        self.is_fallback && self.pending == Pending::Unasked
    }

    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.pending, Pending::Digest | Pending::Object | Pending::Repair)
    }
}
