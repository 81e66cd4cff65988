//! The phases of a write on its coordinator, and the state that it keeps in each. *Here* means in this node's store.
//!
//! A write is forwarded or reads a quorum if it has to. Then this node's store makes a *version*, which is the new
//! value with its dot. In a *round*, the coordinator sends that version to the replicas and waits for W
//! acknowledgements.
//!
//! ```text
//! Unwritten ─┬─> (Reading) ─> Updating ─> FirstRound ─> (SecondRound)
//!            └─> Forwarding
//! ```
//!
//! A blind write must replace all earlier writes, but its coordinator may lack one. If this node writes y, and n2
//! reports in the first round that it also holds x, a second round sends y again with a context that covers x.
//!
//! Two concurrent PUTs that covered each other would both be lost. So a PUT covers only versions with earlier dots. If
//! x has the later dot, the store first *rewrites* y under a still later one.

use bytes::Bytes;
use rondo_ring::NodeId;
use rondo_storage::store::Updated;
use rondo_storage::versions::CausalContext;
use smallvec::SmallVec;

use super::additions::Rewrite;
use super::forward::Forwarding;

/// What the write waits for. Once it has a version, it never returns to a phase before the rounds, because it would
/// get a second dot there (C1).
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
    /// The version goes to the replicas again, and now replaces its concurrent versions. There is no third round.
    SecondRound(Box<SecondRound>),
}

/// A version on its way to the replicas. Their votes are counted in the write's plan.
#[derive(Debug)]
pub(super) struct ReplicationRound {
    /// The store's result: the dot, the encoded object, and the number of hints stored in the same batch.
    pub(super) version: Updated,
    /// How far this node's own store has got with the version.
    pub(super) here: LocalCommit,
    /// Replicas that have missed the write. This node stores a hint for each as soon as the write is durable here.
    pub(super) missed_replicas: SmallVec<NodeId, 1>,
    /// The number of hints stored so far, except those in the same batch as this node's own write.
    pub(super) hinted: u8,
    /// The highest number of siblings that any replica has reported and that this node lacks. The response counts them.
    pub(super) unseen_siblings: u32,
}

/// The state of a round in this node's store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LocalCommit {
    /// The store has yet to rewrite the version for the second round. Until then, the round holds the first version.
    Rewriting,
    /// The version is queued, and not durable yet.
    Committing,
    Durable,
    /// The store has refused the round, or has failed to make it durable.
    Failed,
}

#[derive(Debug)]
pub(super) struct FirstRound {
    pub(super) round: ReplicationRound,
    /// The versions that replicas have reported so far, and that a second round would replace. Usually empty.
    pub(super) concurrent_versions: CausalContext,
}

#[derive(Debug)]
pub(super) struct SecondRound {
    pub(super) round: ReplicationRound,
    /// What the store needs to write the version again with a later dot, which is necessary if a concurrent version has
    /// a later dot than the first round's. `None` if the version keeps its dot.
    pub(super) rewrite: Option<Rewrite>,
    /// The object with the dot of the first round. If the second round fails here, the hints contain this object.
    pub(super) first_object: Bytes,
    /// Whether the first round is durable in this node's store.
    pub(super) is_first_durable: bool,
}

impl ReplicationRound {
    /// Begins a round with a version that this node's store has queued.
    pub(super) fn new(version: Updated) -> Self {
        Self { version, here: LocalCommit::Committing, missed_replicas: SmallVec::new(), hinted: 0, unseen_siblings: 0 }
    }

    /// Returns the number of durable hints. Hints in the same batch as this node's own write count once it is durable.
    pub(super) fn hint_count(&self) -> u8 {
        let in_own_batch = if self.here == LocalCommit::Durable { self.version.hinted } else { 0 };
        self.hinted + in_own_batch
    }
}

impl Phase {
    /// The current round. `None` while the write has no version.
    pub(super) fn round(&self) -> Option<&ReplicationRound> {
        match self {
            Self::FirstRound(first) => Some(&first.round),
            Self::SecondRound(second) => Some(&second.round),
            Self::Unwritten | Self::Forwarding(_) | Self::Reading | Self::Updating => None,
        }
    }

    /// The current round, for an event that only a round can cause. Panics if the write has no version.
    pub(super) fn round_mut(&mut self) -> &mut ReplicationRound {
        match self {
            Self::FirstRound(first) => &mut first.round,
            Self::SecondRound(second) => &mut second.round,
            Self::Unwritten | Self::Forwarding(_) | Self::Reading | Self::Updating => {
                unreachable!("C1: a write that has a version keeps it")
            }
        }
    }

    /// Enters `Reading` or `Updating`, if the write has no version yet. A second round that rewrites the version also
    /// reads and updates, but its phase stays `SecondRound`.
    pub(super) fn enter_before_version(&mut self, next: Self) {
        match self.round() {
            None => *self = next,
            Some(round) => {
                assert!(round.here == LocalCommit::Rewriting, "C1: only a second round makes another version");
            }
        }
    }

    /// Records that this node's store will not carry out its latest operation.
    pub(super) fn fail_here(&mut self) {
        match self.round() {
            None => *self = Self::Unwritten,
            Some(_) => self.round_mut().here = LocalCommit::Failed,
        }
    }

    /// The object that is durable in this node's store, if any. Only such an object may be stored as a hint.
    pub(super) fn durable_object(&self) -> Option<&Bytes> {
        let round = self.round()?;
        match (round.here, self) {
            (LocalCommit::Durable, _) => Some(&round.version.object),
            (LocalCommit::Failed, Self::SecondRound(second)) if second.is_first_durable => Some(&second.first_object),
            _ => None,
        }
    }

    /// Whether the write has a version that has failed here in every round. It is then sent to no further replica.
    pub(super) fn is_lost_here(&self) -> bool {
        let Some(round) = self.round() else { return false };
        round.here == LocalCommit::Failed && self.durable_object().is_none()
    }

    /// Whether replicas have missed the write, and their hints can now be stored.
    pub(super) fn owes_hints(&self) -> bool {
        let Some(round) = self.round() else { return false };
        !round.missed_replicas.is_empty() && self.durable_object().is_some()
    }
}
