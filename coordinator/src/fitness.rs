//! Classifies a node by how soon it can acknowledge a write, according to this node's view of the cluster.
//!
//! A request uses this to decide whether to wait for a late leader or coordinator, or to bypass it. Liveness alone is not
//! enough: the failure detector suspects both a slow node and an absent one, but only the slow one is worth waiting for.
//!
//! The view knows these troubles of a node, besides its liveness (up, suspect or down):
//!
//! - *Silent*: it does not even answer reads.
//! - *Full*: its disk has no room.
//! - *Stuck*: it completes no write in time.
//! - *Stalled*: it does not respond while other nodes do, or it keeps pausing.

use rondo_ring::{Liveness, NodeId, View};

/// How soon a node can vote on (acknowledge) a write, from best to worst. A lower value is fitter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum VoterFitness {
    /// It keeps up with the others.
    Prompt,
    /// It is suspect, has stalled, or has stepped down (left its leading role to other replicas), but it may still vote
    /// in time.
    Slow,
    /// It is down or completely unresponsive, or it cannot store a write in time.
    Unable,
}

impl VoterFitness {
    pub(crate) fn of(node: NodeId, view: &View) -> Self {
        let liveness = liveness(view, node);

        let is_unreachable = liveness == Liveness::Down || view.is_silent(node);
        if is_unreachable {
            return Self::Unable;
        }

        let cannot_store = view.is_full(node) || view.is_stuck(node);
        if cannot_store {
            return Self::Unable;
        }

        if liveness == Liveness::Suspect || view.is_stalled(node) {
            return Self::Slow;
        }

        Self::Prompt
    }

    pub(crate) fn can_vote(self) -> bool {
        self != Self::Unable
    }

    /// Whether a node with this fitness can stand in for a late node. It must be prompt, or fitter than the late one.
    pub(crate) fn can_replace(self, late: Self) -> bool {
        self == Self::Prompt || self < late
    }
}

/// Returns the node's liveness. The view reports a node that it does not know as down, but such a node has only just
/// joined, so it counts as up here.
pub(crate) fn liveness(view: &View, node: NodeId) -> Liveness {
    match view.liveness(node) {
        Liveness::Down if view.topology().member(node).is_none() => Liveness::Up,
        known => known,
    }
}
