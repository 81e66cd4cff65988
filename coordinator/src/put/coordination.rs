//! What the node that coordinates a write knows of it.

use bytes::Bytes;
use rondo_ring::NodeId;
use rondo_storage::store::Updated;
use rondo_storage::versions::CausalContext;
use smallvec::SmallVec;

use crate::answer::Outcome;

/// The state of the write in this node's store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LocalState {
    /// A quorum is read before the condition is judged.
    CatchingUp,
    /// The store was asked to update and has not answered.
    Updating,
    /// The write is queued and not durable yet.
    Committing,
    /// The write is durable.
    Durable,
    /// The write is not stored and never will be.
    NotStored,
}

#[derive(Debug)]
pub(crate) struct Coordination {
    pub(crate) local: LocalState,
    pub(crate) updated: Option<Updated>,
    /// True once this node's store has queued the write, or if a node that was asked before may have begun it.
    pub(crate) may_be_elsewhere: bool,
    /// The wake-ups since a node has first refused for the moment.
    pub(crate) retries: Option<u8>,
    /// Owners that get a hint here as soon as the write is durable here.
    pub(crate) missed_owners: SmallVec<[NodeId; 1]>,
    /// Hints kept so far, except those in the batch of this node's own write.
    pub(crate) hinted: u8,
    /// The most values that an owner keeps beside the write, and that this node lacks.
    pub(crate) unseen_siblings: u32,
    /// Whether the write has gone on without replacing all that a strict one would.
    pub(crate) is_incomplete: bool,
    /// Versions that owners keep beside this one. Mostly none.
    pub(crate) overwriting: Option<Box<Overwriting>>,
}

/// The versions that owners kept beside the write.
#[derive(Debug, Default)]
pub(crate) struct Overwriting {
    /// The versions to cover.
    pub(super) uncovered: CausalContext,
    /// What the store needs if the second round makes a new version.
    pub(super) rewrite: Option<super::additions::Rewrite>,
    /// True once the second round has begun. There is no third.
    pub(super) has_begun: bool,
    /// The object to keep for owners that missed the write, if only the first round is durable here.
    pub(super) first_object: Bytes,
    /// True if the version of the first round is durable here.
    pub(super) is_first_durable: bool,
    /// True if this node's store has refused the second round, or has failed to make it durable.
    pub(super) has_failed: bool,
}

impl Coordination {
    pub(crate) fn new(local: LocalState) -> Self {
        Self {
            local,
            updated: None,
            may_be_elsewhere: false,
            retries: None,
            missed_owners: SmallVec::new(),
            hinted: 0,
            unseen_siblings: 0,
            is_incomplete: false,
            overwriting: None,
        }
    }

    /// Returns the number of durable hints. Those in the batch of this node's own write count once it is durable.
    pub(super) fn hint_count(&self) -> u8 {
        let in_own_batch = match (self.local, &self.updated) {
            (LocalState::Durable, Some(updated)) => updated.hinted,
            _ => 0,
        };
        in_own_batch + self.hinted
    }

    /// Returns the object that is durable here.
    pub(crate) fn durable_object(&self) -> Option<Bytes> {
        let updated = self.updated.as_ref().filter(|_| self.local == LocalState::Durable)?;
        let first = self.overwriting.as_ref().filter(|overwriting| overwriting.has_failed);
        Some(first.map_or(&updated.object, |overwriting| &overwriting.first_object).clone())
    }

    /// Returns `NotApplied` only if no store has queued the write, or can still do so (C3).
    pub(crate) fn outcome(&self) -> Outcome {
        let not_applied =
            matches!(self.local, LocalState::NotStored | LocalState::CatchingUp) && !self.may_be_elsewhere;
        if not_applied { Outcome::NotApplied } else { Outcome::Unknown }
    }
}
