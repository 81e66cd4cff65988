//! Writes with `local-quorum` or `each-quorum` (C19, docs/decisions/0083-local-quorums.md).
//!
//! Any two majorities of one site share a replica, so its clients get all that majorities give. But another site goes on at the same
//! time. So a local write hides only overwrites of its own site, and its store does not take what it has read for a quorum.

use rondo_ring::{NodeId, View};
use rondo_simulation::mutant;

use super::kind::Reach;
use super::{Write, WriteRequest};
use crate::bucket::Conditions;
use crate::consistency_level::ConsistencyLevel;
use crate::plan::Purpose;

/// What decides where a write is coordinated. It does not travel: each node that gets the write fills it in.
#[derive(Clone, Copy, Debug, Default)]
pub struct Locality {
    /// The node that the client has asked, if that is another one.
    pub forwarded_by: Option<NodeId>,
    /// The property of the bucket.
    pub conditions: Conditions,
    /// Whether the write goes to the judge of its key even without a condition, so that it cannot race with one that has one.
    pub is_serial: bool,
    /// Whether this node is about to stop, and leaves conditions to the other replicas.
    pub is_stopping: bool,
}

impl Locality {
    /// The node that the client has asked.
    pub(super) fn entry(self, view: &View) -> NodeId {
        self.forwarded_by.filter(|_| !mutant("counts in the site of the judge")).unwrap_or(view.this())
    }
}

impl WriteRequest {
    /// Whether the write asks only the client's site. A new TTL conflicts with no other, so it needs no common judge.
    pub(super) fn stays_in_site(&self) -> bool {
        let may_stay = self.change.condition.is_none()
            || self.change.renews() && !mutant("renews at the common judge")
            || self.locality.conditions == Conditions::Regional;
        self.w == ConsistencyLevel::LocalQuorum && may_stay
    }
}

impl Write {
    /// Whether the store has asked for a majority of all replicas, because a key of a local write is full. A version that has expired
    /// in this site may have been renewed in another one, so only such a majority can make room. The write can do without it.
    pub(super) fn asks_for_room(&self) -> bool {
        let is_plain_value = self.request.change.edit.is_none() && !self.kind.is_conditional();
        self.kind.reach == Reach::Site && is_plain_value && self.instructions.findings.is_final
    }

    /// The votes of a read before the write. They meet every earlier write with the same W from the same site.
    pub(super) fn votes_to_read(&self) -> Purpose {
        if self.request.stays_in_site() && !self.asks_for_room() {
            Purpose::Read(ConsistencyLevel::LocalQuorum)
        } else if self.request.w.is_regional() {
            Purpose::ReadBothMajorities
        } else {
            Purpose::Read(ConsistencyLevel::Quorum)
        }
    }

    /// Whether that read is no majority of all replicas. The store must not take it for one.
    pub(super) fn reads_only_its_site(&self) -> bool {
        self.kind.reach == Reach::Site && matches!(self.votes_to_read(), Purpose::Read(ConsistencyLevel::LocalQuorum))
    }
}
