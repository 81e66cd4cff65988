//! Writes with `local-quorum` or `each-quorum` (docs/internals/requests.md#local-quorums).
//!
//! These levels count replicas by *site*: by region, or by zone if there are no regions. The *client's site* is that of
//! the node that the client has asked (C19). Suppose that a key has three replicas in Europe and three in Asia, and
//! that the client is in Europe:
//!
//! ```text
//! W               the write waits for             a read before the write waits for
//! quorum          any 4 of the 6                  any 4 of the 6
//! local-quorum    2 in Europe                     2 in Europe
//! each-quorum     2 in Europe and 2 in Asia       4 of the 6, of which 2 are in Europe
//! ```
//!
//! Some writes read first, for example to evaluate a condition or to recognise a retry. That read must find the earlier
//! writes from the client's site. Any two majorities in Europe share a replica. But a plain majority of all six does
//! not suffice: three replicas in Asia and one in Europe can miss a write to the other two.
//!
//! A conditional write with `local-quorum` is a special case. By default, all sites send it to the key's one evaluator,
//! which may be in Asia. It must find the writes of other sites too, so it reads as with `each-quorum`.
//!
//! This file decides whether a write stays in its site, and which replicas it reads. `WriteRequest` is what the client
//! has asked for, and `Write` is the state machine that carries it out. The read before the write is:
//!
//! ```text
//! W               case                                       read
//! local-quorum    the usual one                              a majority in the client's site
//! local-quorum    a condition for the key's one evaluator    both majorities
//! local-quorum    the key has too many siblings (rare)       both majorities
//! each-quorum     always                                     both majorities
//! any other       always                                     a majority of all replicas
//! ```
//!
//! *Both majorities* are one in the client's site and one of all replicas: "4 of the 6, of which 2 are in Europe".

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
    /// Whether the write needs no node outside the client's site, neither for its quorum nor for its condition.
    pub(super) fn stays_in_site(&self) -> bool {
        if self.w != ConsistencyLevel::LocalQuorum {
            return false;
        }
        // With `Conditions::Regional`, each region has its own evaluator.
        if self.change.condition.is_none() || self.locality.conditions == Conditions::Regional {
            return true;
        }

        if mutant("renews at the common judge") {
            return false;
        }

        // The key has one evaluator for all sites, so a conditional write may have to leave its site. The exception is
        // a renewal, which only sets a new TTL. It has a condition too, but it stays, because concurrent TTLs never
        // conflict.
        self.change.renews()
    }
}

impl Write {
    /// Whether this `local-quorum` write must read other sites too, because the key has no room for another sibling.
    ///
    /// The store makes room by removing expired versions. But a version that has expired in this site may have been
    /// renewed in another one, so the store first asks for a read of a majority of all replicas. The write continues
    /// even if that read fails.
    pub(super) fn reads_to_make_room(&self) -> bool {
        // `SiteMajority`: W is a majority in the client's site, but not of all replicas.
        let is_local_write = self.kind.quorum_size == QuorumSize::SiteMajority;
        // A write normally goes to this node's store, which may refuse it and ask for a read of the replicas first. If
        // the write neither edits a document nor has a condition, the only reason for that is a full key.
        let is_plain_value = self.request.change.edit.is_none() && !self.kind.is_conditional();
        // `is_final` is set once the store has asked for that read. It tells the store that it may not ask again.
        let has_store_asked = self.instructions.findings.is_final;
        is_local_write && is_plain_value && has_store_asked
    }

    /// The quorum for the read before the write. It overlaps the quorum of every earlier write with the same W from the
    /// same site.
    pub(super) fn votes_to_read(&self) -> QuorumPurpose {
        if self.request.stays_in_site() && !self.reads_to_make_room() {
            QuorumPurpose::Read(ConsistencyLevel::LocalQuorum)
        } else if self.request.w.is_regional() {
            // `is_regional` is true for both `local-quorum` and `each-quorum`.
            QuorumPurpose::ReadBothMajorities
        } else {
            QuorumPurpose::Read(ConsistencyLevel::Quorum)
        }
    }

    /// Whether the read before the write covers a majority of the client's site, but no majority of all replicas. The
    /// store then keeps expired versions, because another site may have renewed them.
    pub(super) fn reads_only_its_site(&self) -> bool {
        self.kind.quorum_size == QuorumSize::SiteMajority
            && matches!(self.votes_to_read(), QuorumPurpose::Read(ConsistencyLevel::LocalQuorum))
    }
}
