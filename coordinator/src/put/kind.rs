//! Classifies a write: whether it reads a quorum first, what it does with concurrent versions, and whether it is safe
//! to send to a second coordinator.
//!
//! A *concurrent version* is one that another replica holds and that the coordinator lacks. Say n2 has x, which n1 has
//! missed, and n1 coordinates a blind PUT of y. The PUT must replace x, and has two ways to learn of it:
//!
//! - n1 reads a quorum first, and so finds x before it writes.
//! - n1 writes at once, and n2 reports x with its acknowledgement. n1 then sends y again, this time so that it replaces
//!   x. That is the *second round*. Most writes meet no concurrent version, so this way is usually quicker.
//!
//! ```text
//! the write                        reads a quorum first         concurrent versions
//! edits a document (PATCH, add)    unless W is 1                merge with it
//! is blind, or last writer wins    if it may be a duplicate     are replaced
//! has a context                    if it may be a duplicate     stay as siblings
//! has a condition                  always                       stay as siblings, or merge with an edit
//! ```
//!
//! An *attempt* is one coordinator's try at a request. A node that is no replica of the key *forwards* the write to a
//! replica, and to a second one if the first is silent. A client may retry too. So a write may be a duplicate of an
//! earlier attempt. Unless W is 1, it then reads a quorum first, to find that attempt's *receipt*: the key's record of
//! the request.
//!
//! A receipt is found by the request's id, `write_id`. `RequestIdentity` holds the id, and copies it into the `Change`
//! that goes to a store. It is one of:
//!
//! - a number derived from the client's `Idempotency-Key` (`is_chosen_by_client`);
//! - a random number, which a write without that header gets when it is forwarded;
//! - 0, for no id.
//!
//! The kind is decided when the write starts, and again only if it comes back from forwarding or its replicas change.

use rondo_ring::ClusterVersion;
use rondo_simulation::mutant;
use rondo_storage::store::{BlindPut, Change};
use rondo_storage::versions::document::Action as DocumentAction;
use rondo_storage::versions::{Conflict, Metadata};

use super::additions::RequestIdentity;
use super::{Origin, WriteRequest};
use crate::Now;
use crate::bucket::QuorumKind;
use crate::consistency_level::ConsistencyLevel;
use crate::plan::Plan;
use crate::sites::has_colliding_site_hash;

/// The decisions that steer a write.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteKind {
    pub(super) quorum_size: QuorumSize,
    /// Whether W is a strict majority, of all replicas or of those in the client's site. Only then does the write's
    /// quorum overlap the quorum of every write that was acknowledged before it.
    pub(super) needs_majority: bool,
    pub(super) first_read: FirstRead,
    pub(super) concurrent_versions: ConcurrentVersions,
    pub(super) mark: OverwriteMark,
    /// Whether it is harmless if two replicas both carry out the write. False only for an increment without an
    /// `Idempotency-Key`.
    pub(super) is_repeatable: bool,
    /// Whether this node, if the write was forwarded to it, may ignore the sender's time limit to begin.
    ///
    /// Usually n1 forwards a write to n2 with a short time limit to begin, and turns to n3 after it. The limit keeps a
    /// slow n2 from writing after n3. It is not needed if n2 is sure to find n3's receipt, and then does nothing.
    pub(super) may_begin_late: bool,
}

/// How W compares with the number of replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QuorumSize {
    /// At most half of the replicas.
    Minority,
    /// A majority of the replicas in the client's site, but at most half of all replicas.
    SiteMajority,
    /// A majority of all replicas.
    Majority,
}

/// What the coordinator reads before it writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FirstRead {
    /// Nothing. The store can still ask for a read, if its own row is not enough to decide the write.
    None,
    /// A quorum, to find an earlier attempt or the current document. The store gets the result together with the write.
    Quorum,
    /// A quorum. The store merges the result, and then evaluates the condition. All nodes choose the same coordinator
    /// for such a write (C13).
    ForCondition,
}

/// What becomes of the versions that another replica holds and that the coordinator lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConcurrentVersions {
    /// They stay as siblings of the write, and the response counts them.
    Siblings,
    /// They are edits of the same document, and merge with the write.
    Merged,
    /// The first read finds all that were acknowledged before the write began, and the write replaces those.
    ReplacedAfterRead,
    /// The replicas report them with their acknowledgements, and a second round replaces them.
    ReplacedInSecondRound,
}

/// Whether the version is marked as a *plain overwrite*: an unconditional blind PUT to a strict majority. Two such PUTs
/// that race are both stored, but readers see only the later one, so that blind PUTs do not conflict (C16).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OverwriteMark {
    None,
    /// A plain overwrite.
    Overwrite,
    /// A plain overwrite that only the client's site has to acknowledge. It hides only overwrites from that site (V8).
    OverwriteOfSite,
}

impl WriteKind {
    /// Classifies the request. `plan` holds the key's replicas, the quorum over them, and the view of the cluster.
    pub(super) fn of(request: &WriteRequest, identity: &RequestIdentity, plan: &Plan) -> Self {
        let change = &request.change;
        let quorum_size = QuorumSize::of(request.w, plan);
        let needs_majority = request.quorum == QuorumKind::Strict && quorum_size != QuorumSize::Minority;

        let reads_first = reads_first(request, identity, plan);
        let first_read = if change.condition.is_some() {
            FirstRead::ForCondition
        } else if reads_first {
            FirstRead::Quorum
        } else {
            FirstRead::None
        };
        let concurrent_versions = ConcurrentVersions::of(change, first_read);

        // Readers see only the latest of several versions with an `OverwriteMark`. So a marked version must be ordered
        // after all writes that were acknowledged before it, which takes a read or a second round at a majority. With
        // W=1, a PUT on one side of a network partition could hide a later PUT from the other side.
        let mut may_hide = needs_majority;
        if mutant("overwrites without a majority") {
            may_hide = true;
        }
        let mark = if may_hide {
            OverwriteMark::of(change, concurrent_versions, quorum_size, plan)
        } else {
            OverwriteMark::None
        };

        // Cluster version 8 (`EXACT_WRITES`) brings the formats by which a retry is recognised exactly.
        let has_receipts = plan.scope.view.cluster_version() >= ClusterVersion::EXACT_WRITES;
        let finds_receipts = reads_first && needs_majority && has_receipts;
        let may_begin_late = finds_receipts && is_stopped_by_receipt(change);

        Self {
            quorum_size,
            needs_majority,
            first_read,
            concurrent_versions,
            mark,
            is_repeatable: is_repeatable(change),
            may_begin_late,
        }
    }

    /// Whether the write can be forwarded as a *brief attempt*, which gives its coordinator very little time to begin.
    ///
    /// The forwarding node can then soon give up on a hung coordinator, and ask the next. But the first may have stored
    /// the write already, so it must be harmless to carry it out twice.
    pub(super) fn suits_brief_attempt(&self) -> bool {
        // The second round is the resend that replaces versions which other replicas have reported. Without a majority,
        // a write that has run out of time would skip it, and so leave those versions as siblings.
        let would_leave_siblings =
            !self.needs_majority && self.concurrent_versions == ConcurrentVersions::ReplacedInSecondRound;
        self.is_repeatable && !would_leave_siblings
    }

    pub(super) fn is_conditional(&self) -> bool {
        self.first_read == FirstRead::ForCondition
    }
}

impl QuorumSize {
    fn of(w: ConsistencyLevel, plan: &Plan) -> Self {
        // `required()` is W as a number, and `read_set` has the key's replicas.
        if usize::from(plan.quorum.required()) > plan.read_set.len() / 2 {
            Self::Majority
        } else if w == ConsistencyLevel::LocalQuorum {
            Self::SiteMajority
        } else {
            Self::Minority
        }
    }
}

impl ConcurrentVersions {
    fn of(change: &Change, first_read: FirstRead) -> Self {
        if change.edit.is_some() {
            return Self::Merged;
        }

        // `change.blind` says whether a PUT without a context overwrites the present versions.
        let is_delete = change.value.is_none();
        let is_blind_overwrite = change.context.is_none() && (is_delete || change.blind == BlindPut::Overwrite);
        let replaces_unseen = is_blind_overwrite || change.conflict == Conflict::Lww;
        if !replaces_unseen {
            return Self::Siblings;
        }

        match first_read {
            FirstRead::Quorum => Self::ReplacedAfterRead,
            FirstRead::None => Self::ReplacedInSecondRound,
            // The write replaces the versions against which its condition was evaluated, and no others.
            FirstRead::ForCondition => Self::Siblings,
        }
    }
}

impl OverwriteMark {
    fn of(change: &Change, concurrent_versions: ConcurrentVersions, quorum_size: QuorumSize, plan: &Plan) -> Self {
        if mutant("shows every overwrite") {
            return Self::None;
        }

        let replaces_concurrent_versions = matches!(
            concurrent_versions,
            ConcurrentVersions::ReplacedAfterRead | ConcurrentVersions::ReplacedInSecondRound
        );
        if !replaces_concurrent_versions {
            return Self::None;
        }

        // The mark only serves to hide siblings. A delete needs none, because readers never get a tombstone. Nor does
        // last writer wins, where they get one version anyway.
        let could_be_sibling = change.value.is_some() && change.conflict == Conflict::Siblings;
        if !could_be_sibling {
            return Self::None;
        }

        if quorum_size == QuorumSize::SiteMajority {
            return Self::for_local_write(plan);
        }
        // Versions can carry the mark only from this cluster version on.
        if plan.scope.view.cluster_version() >= ClusterVersion::OVERWRITES { Self::Overwrite } else { Self::None }
    }

    /// The mark of a plain overwrite that waits only for the client's site.
    fn for_local_write(plan: &Plan) -> Self {
        let view = &plan.scope.view;

        // A mark identifies its site by a short hash. If another site has the same hash, the mark would hide the
        // concurrent overwrites from that site, whose clients expect siblings. `scope.entry` is the node that the
        // client has asked.
        if has_colliding_site_hash(view.topology(), plan.scope.entry) {
            return Self::None;
        }

        // An older cluster has no marks with a site. A mark without one would hide the overwrites from other sites,
        // which this write has not looked for.
        if view.cluster_version() < ClusterVersion::REGIONS {
            return Self::None;
        }

        if mutant("marks no local overwrite") {
            return Self::None;
        }
        Self::OverwriteOfSite
    }
}

/// Whether the write reads a quorum first, even if it has no condition.
fn reads_first(request: &WriteRequest, identity: &RequestIdentity, plan: &Plan) -> bool {
    if mutant("repeats without reading") {
        return false;
    }

    // A client that asks for W=1 does not want to wait for any other replica.
    if plan.quorum.required() <= 1 {
        return false;
    }
    if may_have_duplicate(request.origin, identity) {
        return true;
    }

    if mutant("edits without reading") {
        return false;
    }

    // The result of an edit depends on the current document: the fields to replace, the TTL, or a sum.
    request.change.edit.is_some()
}

/// Whether another replica may have carried out the same request. Such a write has to read a quorum first (C17):
///
/// 1. Replica A writes x for Ann, and the response is lost.
/// 2. Bob reads x and replaces it with y.
/// 3. Ann's request reaches replica B, which has missed both writes.
/// 4. Unless B reads the receipt of x from a quorum, it writes x again, and y is lost.
fn may_have_duplicate(origin: Origin, identity: &RequestIdentity) -> bool {
    // All attempts of a request share its `write_id`. A request without one was neither retried nor forwarded.
    if identity.write_id == 0 {
        return false;
    }

    // A client may send an `Idempotency-Key` again without marking the request as a retry.
    if Metadata::is_chosen_by_client(identity.write_id) {
        return true;
    }
    // The request is marked as a retry: the client or this node has made an earlier attempt.
    if identity.is_repeated {
        return true;
    }

    match origin {
        // Another node has forwarded the write. Usually it promises that no other replica carries it out before
        // `exclusive_until`. Zero means no promise, because the sender has already asked another replica. Below cluster
        // version 8, that is the only sign of an earlier attempt, because `is_repeated` cannot be sent.
        Origin::Peer { exclusive_until: Now::ZERO, .. } => true,
        // This is the first attempt, and its time limit ensures that no other attempt overtakes it. Skipping the read
        // saves a round trip.
        Origin::Peer { .. } | Origin::Client { .. } => false,
    }
}

/// Whether this attempt does nothing if it finds the receipt of another attempt. It then needs no time limit to begin.
///
/// Dropping the limit matters if the first read is slow. Each replica in turn would finish that read after its limit,
/// and refuse to write.
fn is_stopped_by_receipt(change: &Change) -> bool {
    let Some(id) = change.request_id() else { return false };

    // A renewal of a TTL is carried out again in spite of a receipt, if it has an `Idempotency-Key` and is not marked
    // as a retry. (Scripts for earlier releases may send the same key with all renewals.) So it needs the time limit:
    //
    // 1. A client renews a lock. The first replica is slow, so a second replica answers.
    // 2. The client shortens the TTL.
    // 3. If the first replica began now, it would renew again in spite of the receipt, and undo step 2.
    if change.may_renew_again() {
        return false;
    }

    // A receipt stops a write whose id comes from an `Idempotency-Key`, and an edit with any id.
    Metadata::is_chosen_by_client(id) || change.edit.is_some()
}

/// Whether two attempts have the effect of one. If both store a value, readers get only one of the two versions. But an
/// increment would count twice, unless it has an `Idempotency-Key`.
fn is_repeatable(change: &Change) -> bool {
    if mutant("repeats increments") {
        return true;
    }
    !is_increment(change) || Metadata::is_chosen_by_client(change.metadata.write_id)
}

pub(super) fn is_increment(change: &Change) -> bool {
    change.edit.as_ref().is_some_and(|edit| matches!(edit.action, DocumentAction::Add(..)))
}
