//! Writes with `local-quorum` or `each-quorum` (docs/internals/requests.md#local-quorums).
//!
//! A *local write* waits only for a majority of the replicas in the site of the node that the client has asked (C19).
//! Any two majorities of one site share a replica, so the clients of that site get the usual guarantees of a majority.
//! But other sites accept writes at the same time. So a local write hides only overwrites from its own site, and its
//! store must not treat what the write has read as a majority of all replicas.
//!
//! The rules below are those that differ for such writes: when a write stays in its site, and which replicas it reads
//! before it writes. A conditional write normally goes to the key's evaluator, which may be in another site.

use rondo_ring::{NodeId, View};
use rondo_simulation::mutant;

use super::kind::QuorumSize;
use super::{Write, WriteRequest};
use crate::bucket::Conditions;
use crate::consistency_level::ConsistencyLevel;
use crate::plan::QuorumPurpose;

/// What decides where a write is coordinated. It is not sent with a forwarded write: each node fills it in for itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct Locality {
    /// The node that the client has asked, if that is not this node.
    pub forwarded_by: Option<NodeId>,
    /// The bucket property that says whether each region evaluates conditions by itself.
    pub conditions: Conditions,
    /// Whether the write goes to the evaluator of its key even without a condition, so that it cannot race with a
    /// conditional write.
    pub is_serial: bool,
    /// Whether this node is about to stop, and leaves conditions to the other replicas.
    pub is_stopping: bool,
}

impl Locality {
    /// The node that the client has asked.
    pub(super) fn entry_node(self, view: &View) -> NodeId {
        if mutant("counts in the site of the judge") {
            return view.this();
        }
        self.forwarded_by.unwrap_or(view.this())
    }
}

impl WriteRequest {
    /// Whether the write waits only for replicas in the client's site.
    pub(super) fn stays_in_site(&self) -> bool {
        if self.w != ConsistencyLevel::LocalQuorum {
            return false;
        }
        if self.change.condition.is_none() || self.locality.conditions == Conditions::Regional {
            return true;
        }

        if mutant("renews at the common judge") {
            return false;
        }

        // Any other condition needs one evaluator for all sites, except that of a renewal: a new TTL conflicts with no
        // other TTL.
        self.change.renews()
    }
}

impl Write {
    /// Whether the store has asked for a read of a majority of all replicas, because the key of a local write is full.
    ///
    /// A version that has expired in this site may have been renewed in another one, so only such a majority allows the
    /// store to remove it. The write continues even if that read fails. Being *full* means that the key has no room for
    /// another version.
    pub(super) fn asks_for_room(&self) -> bool {
        let is_local_write = self.kind.quorum_size == QuorumSize::SiteMajority;
        let is_plain_value = self.request.change.edit.is_none() && !self.kind.is_conditional();
        // `is_final` is set when the read is made at the store's request, because the store may ask only once.
        let has_store_asked = self.instructions.findings.is_final;
        is_local_write && is_plain_value && has_store_asked
    }

    /// The quorum for the read before the write. It overlaps the quorum of every earlier write with the same W from the
    /// same site.
    pub(super) fn votes_to_read(&self) -> QuorumPurpose {
        if self.request.stays_in_site() && !self.asks_for_room() {
            QuorumPurpose::Read(ConsistencyLevel::LocalQuorum)
        } else if self.request.w.is_regional() {
            // W is counted by site. Read a majority of all replicas, and also a majority of those in the client's site.
            QuorumPurpose::ReadBothMajorities
        } else {
            QuorumPurpose::Read(ConsistencyLevel::Quorum)
        }
    }

    /// Whether the read before the write covers a majority of the client's site, but no majority of all replicas.
    pub(super) fn reads_only_its_site(&self) -> bool {
        self.kind.quorum_size == QuorumSize::SiteMajority
            && matches!(self.votes_to_read(), QuorumPurpose::Read(ConsistencyLevel::LocalQuorum))
    }
}
