//! What kind of write this is. The table at the top of `put.rs` lists the kinds.
//!
//! The kind follows from the request and the replicas. So it is decided when the write starts, and again only if the write comes back
//! from forwarding, or if its replicas change.

use rondo_ring::ClusterVersion;
use rondo_simulation::mutant;
use rondo_storage::store::{BlindPut, Change};
use rondo_storage::versions::document::Action as DocumentAction;
use rondo_storage::versions::{Conflict, Metadata};

use super::additions::Identity;
use super::{Origin, WriteRequest};
use crate::Now;
use crate::bucket::QuorumKind;
use crate::consistency_level::ConsistencyLevel;
use crate::plan::Plan;
use crate::sites::shares_its_mark;

/// The decisions that steer a write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Kind {
    pub(super) reach: Reach,
    /// Whether W is a strict majority, of all replicas or of those in the client's site. Only then does the write meet every write
    /// that was acknowledged before it.
    pub(super) needs_majority: bool,
    pub(super) first_read: FirstRead,
    pub(super) concurrent_versions: ConcurrentVersions,
    pub(super) mark: Mark,
    /// Whether two replicas may both carry out the write.
    pub(super) is_repeatable: bool,
    /// Whether a forwarded write may still begin after its sender has turned to another replica.
    pub(super) may_begin_late: bool,
}

/// How many of the replicas W is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    /// Half of them at most.
    Minority,
    /// Most of those in the client's site, but half of all at most.
    Site,
    /// Most of them.
    Majority,
}

/// What the coordinator reads before it writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FirstRead {
    /// Nothing, unless its store asks for it.
    None,
    /// A quorum. The store gets the result together with the write.
    Quorum,
    /// A quorum. The store merges the result, and then judges the condition. All nodes choose the same coordinator (C13).
    ForCondition,
}

/// What becomes of the *rivals* of the write: versions that another replica holds, and that the coordinator lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConcurrentVersions {
    /// They stay beside the write, and its answer counts them.
    Siblings,
    /// They are edits of the same document, and merge with it.
    Merged,
    /// The first read finds all that were acknowledged before the write began, and the write replaces those.
    ReplacedAfterRead,
    /// The replicas report them with their acknowledgements, and a second round replaces them.
    ReplacedInSecondRound,
}

/// Whether the version hides concurrent ones with the same mark from readers, and is hidden by them (C16).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mark {
    None,
    /// It is a plain overwrite.
    Overwrite,
    /// It is a plain overwrite that only the client's site has to take (V8).
    OverwriteOfSite,
}

impl Kind {
    pub(super) fn of(request: &WriteRequest, identity: &Identity, plan: &Plan) -> Self {
        let (change, version) = (&request.change, plan.scope.view.cluster_version());
        let reach = Reach::of(request.w, plan);
        let needs_majority = request.quorum == QuorumKind::Strict && reach != Reach::Minority;
        // A client that asks for W=1 wants to wait for no other replica.
        let reads_first =
            wants_read(request, identity) && plan.quorum.required() > 1 && !mutant("repeats without reading");
        let first_read = match (&change.condition, reads_first) {
            (Some(_), _) => FirstRead::ForCondition,
            (None, true) => FirstRead::Quorum,
            (None, false) => FirstRead::None,
        };
        let concurrent_versions = ConcurrentVersions::of(change, first_read);
        // Only a read or a second round with a majority puts the write after all that were acknowledged before. With W=1, a PUT on
        // one side of a network partition could hide a later one of the other side.
        let may_hide = needs_majority || mutant("overwrites without a majority");
        let mark = if may_hide { Mark::of(change, concurrent_versions, reach, plan) } else { Mark::None };
        let finds_receipts = reads_first && needs_majority && version >= ClusterVersion::EXACT_WRITES;
        let may_begin_late = finds_receipts && is_stopped_by_receipt(change);
        Self {
            reach,
            needs_majority,
            first_read,
            concurrent_versions,
            mark,
            is_repeatable: is_repeatable(change),
            may_begin_late,
        }
    }

    /// Whether a short time to begin does no harm. Without a majority, a late write would skip its second round and leave siblings.
    pub(super) fn suits_brief_attempt(&self) -> bool {
        self.is_repeatable
            && (self.needs_majority || self.concurrent_versions != ConcurrentVersions::ReplacedInSecondRound)
    }

    pub(super) fn is_conditional(&self) -> bool {
        self.first_read == FirstRead::ForCondition
    }
}

impl Reach {
    fn of(w: ConsistencyLevel, plan: &Plan) -> Self {
        if usize::from(plan.quorum.required()) > plan.read_set.len() / 2 {
            Self::Majority
        } else if w == ConsistencyLevel::LocalQuorum {
            Self::Site
        } else {
            Self::Minority
        }
    }
}

impl ConcurrentVersions {
    fn of(change: &Change, first_read: FirstRead) -> Self {
        let is_blind = change.context.is_none() && (change.value.is_none() || change.blind == BlindPut::Overwrite);
        let replaces_unseen = is_blind || change.conflict == Conflict::Lww;
        match first_read {
            _ if change.edit.is_some() => Self::Merged,
            FirstRead::Quorum if replaces_unseen => Self::ReplacedAfterRead,
            FirstRead::None if replaces_unseen => Self::ReplacedInSecondRound,
            FirstRead::None | FirstRead::Quorum | FirstRead::ForCondition => Self::Siblings,
        }
    }
}

impl Mark {
    fn of(change: &Change, concurrent_versions: ConcurrentVersions, reach: Reach, plan: &Plan) -> Self {
        let (view, version) = (&plan.scope.view, plan.scope.view.cluster_version());
        let replaces_concurrent_versions = matches!(
            concurrent_versions,
            ConcurrentVersions::ReplacedAfterRead | ConcurrentVersions::ReplacedInSecondRound
        );
        // Readers never get a tombstone, and with last writer wins they get one version anyway.
        let could_be_sibling = change.value.is_some() && change.conflict == Conflict::Siblings;
        if !replaces_concurrent_versions || !could_be_sibling || mutant("shows every overwrite") {
            return Self::None;
        }
        match reach {
            // The mark would hide the concurrent overwrites of the other site, whose clients expect siblings.
            Reach::Site if shares_its_mark(view.topology(), plan.scope.entry) => Self::None,
            Reach::Site if version >= ClusterVersion::REGIONS && !mutant("marks no local overwrite") => {
                Self::OverwriteOfSite
            }
            // Without its site, the mark would hide the overwrites of other sites, which this write has not looked for.
            Reach::Site => Self::None,
            _ if version >= ClusterVersion::OVERWRITES => Self::Overwrite,
            _ => Self::None,
        }
    }
}

/// Whether the result of the write depends on what other replicas hold.
fn wants_read(request: &WriteRequest, identity: &Identity) -> bool {
    // An edit writes what it finds: the fields to replace, the TTL, a sum.
    may_have_duplicate(request.origin, identity) || request.change.edit.is_some() && !mutant("edits without reading")
}

/// Whether another replica may have carried out the same request (C17).
///
/// Replica A writes x for a client, and the answer is lost. A second client reads x and replaces it with y. Then the request reaches
/// replica B, which has missed both. Unless B reads the receipt of x from a quorum, it writes x again, and y is gone.
fn may_have_duplicate(origin: Origin, identity: &Identity) -> bool {
    match origin {
        // The request has no name, so it was neither repeated nor forwarded.
        _ if identity.write_id == 0 => false,
        // A client may send an `Idempotency-Key` again without saying so.
        _ if Metadata::is_chosen_by_client(identity.write_id) => true,
        _ if identity.is_repeated => true,
        // The sender has asked another replica before. Below cluster version 8, only this says so.
        Origin::Peer { exclusive_until: Now::ZERO, .. } => true,
        // This is the first attempt, and its time limit ensures that no other one comes before it. That saves a round trip.
        Origin::Peer { .. } | Origin::Client { .. } => false,
    }
}

/// Whether this attempt does nothing if it finds the receipt of another one. It then needs no time limit.
///
/// With the limit, a read that takes longer than the forwarding node waits would fail the write on one replica after the other.
fn is_stopped_by_receipt(change: &Change) -> bool {
    match change.request_id() {
        None => false,
        // A client renews a lock, gets its answer from a second replica, and shortens the TTL. If the first replica began only
        // now, it would renew again in spite of the receipt, and undo that.
        Some(_) if change.may_renew_again() => false,
        Some(id) => Metadata::is_chosen_by_client(id) || change.edit.is_some(),
    }
}

/// Two attempts to write a value leave one version. Two of an increment would count twice, unless it has an `Idempotency-Key`.
fn is_repeatable(change: &Change) -> bool {
    !is_increment(change) || Metadata::is_chosen_by_client(change.metadata.write_id) || mutant("repeats increments")
}

pub(super) fn is_increment(change: &Change) -> bool {
    change.edit.as_ref().is_some_and(|edit| matches!(edit.action, DocumentAction::Add(..)))
}
