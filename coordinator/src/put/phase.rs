//! The phases of a write, and what it knows in each. `put.rs` has the order in which they come.

use bytes::Bytes;
use rondo_ring::NodeId;
use rondo_storage::store::Updated;
use rondo_storage::versions::CausalContext;
use smallvec::SmallVec;

use super::additions::Rewrite;
use super::forward::Forwarding;

/// What the write waits for. Once it has a version, it never leaves the rounds: it would get a second one (C1).
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "most writes need the large variant, and few the boxed ones")]
pub(super) enum Phase {
    /// This node has nothing stored and nothing under way: the write is about to begin, or has failed here.
    Unwritten,
    /// Other nodes are asked to coordinate the write.
    Forwarding(Box<Forwarding>),
    /// A quorum is read, or this node's store merges the result.
    Reading,
    /// This node's store was asked to make the version.
    Updating,
    /// The version goes to the replicas.
    FirstRound(FirstRound),
    /// It goes to them once more, and now replaces its rivals. There is no third round.
    SecondRound(Box<SecondRound>),
}

/// A version on its way to the replicas. The plan has their votes.
#[derive(Debug)]
pub(super) struct Round {
    pub(super) version: Updated,
    pub(super) here: Here,
    /// Replicas that get a hint here as soon as the write is durable here.
    pub(super) missed_replicas: SmallVec<NodeId, 1>,
    /// Hints kept so far, except those in the batch of this node's own write.
    pub(super) hinted: u8,
    /// The most values that a replica keeps beside the write, and that this node lacks.
    pub(super) unseen_siblings: u32,
}

/// The state of a round in this node's store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Here {
    /// The store has yet to make the version of the second round. Until then the round has that of the first one.
    Rewriting,
    /// The version is queued, and not durable yet.
    Committing,
    Durable,
    /// The store has refused the round, or has failed to make it durable.
    Failed,
}

#[derive(Debug)]
pub(super) struct FirstRound {
    pub(super) round: Round,
    /// The versions that replicas have reported so far, and that a second round would replace. Mostly none.
    pub(super) concurrent_versions: CausalContext,
}

#[derive(Debug)]
pub(super) struct SecondRound {
    pub(super) round: Round,
    /// `None` if the version keeps its dot.
    pub(super) rewrite: Option<Rewrite>,
    /// The object with the dot of the first round. If the second round fails here, the hints are of this one.
    pub(super) first_object: Bytes,
    pub(super) is_first_durable: bool,
}

impl Round {
    /// Begins with a version that this node's store has queued.
    pub(super) fn new(version: Updated) -> Self {
        Self { version, here: Here::Committing, missed_replicas: SmallVec::new(), hinted: 0, unseen_siblings: 0 }
    }

    /// Returns the number of durable hints. Those in the batch of this node's own write count once it is durable.
    pub(super) fn hint_count(&self) -> u8 {
        self.hinted + if self.here == Here::Durable { self.version.hinted } else { 0 }
    }
}

impl Phase {
    /// The present round. `None` while the write has no version.
    pub(super) fn round(&self) -> Option<&Round> {
        match self {
            Self::FirstRound(first) => Some(&first.round),
            Self::SecondRound(second) => Some(&second.round),
            Self::Unwritten | Self::Forwarding(_) | Self::Reading | Self::Updating => None,
        }
    }

    /// The present round, for an event that only a round can cause.
    pub(super) fn round_mut(&mut self) -> &mut Round {
        match self {
            Self::FirstRound(first) => &mut first.round,
            Self::SecondRound(second) => &mut second.round,
            Self::Unwritten | Self::Forwarding(_) | Self::Reading | Self::Updating => {
                unreachable!("C1: a write that has a version keeps it")
            }
        }
    }

    /// Enters `Reading` or `Updating`. A second round that makes a new version takes the same steps, but stays in its phase.
    pub(super) fn enter_before_version(&mut self, next: Self) {
        match self.round() {
            None => *self = next,
            Some(round) => assert!(round.here == Here::Rewriting, "C1: only a second round makes another version"),
        }
    }

    /// Records that this node's store will not do what it was asked last.
    pub(super) fn fail_here(&mut self) {
        match self.round() {
            None => *self = Self::Unwritten,
            Some(_) => self.round_mut().here = Here::Failed,
        }
    }

    /// The object of which this node can keep hints, because the write is durable here.
    pub(super) fn durable_object(&self) -> Option<&Bytes> {
        match self {
            Self::SecondRound(second) if second.round.here == Here::Failed => {
                second.is_first_durable.then_some(&second.first_object)
            }
            _ => self.round().filter(|round| round.here == Here::Durable).map(|round| &round.version.object),
        }
    }

    /// Whether the write has a version that has failed here in every round. It is then sent to no further replica.
    pub(super) fn is_lost_here(&self) -> bool {
        self.round().is_some_and(|round| round.here == Here::Failed) && self.durable_object().is_none()
    }

    /// Whether hints can be kept now that were not kept yet.
    pub(super) fn owes_hints(&self) -> bool {
        self.round().is_some_and(|round| !round.missed_replicas.is_empty()) && self.durable_object().is_some()
    }
}
