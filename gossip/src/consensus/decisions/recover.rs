//! Starts *recoveries*, which decide a new topology when no majority of the voters can vote.
//!
//! A recovery proposes a topology with a higher *recovery count*, which overrides every topology with a lower count. It
//! takes effect only if all remaining members, the *survivors*, agree (G16). There are two kinds:
//!
//! - An operator gives up members that are lost for good ([`Decisions::recover_without`]).
//! - Most voters were restored from old disks, and abstain because they may have forgotten votes (G14). The members
//!   then recover by themselves, and give up no member ([`Decisions::recover_votes`]).

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_ring::topology::{ChangeRefused, Recovery, Role};
use rondo_ring::{NodeId, Topology};

use super::{Decisions, Outcome};

/// Why a recovery has failed.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum RecoverRefused {
    /// A member to give up is not down. Nothing has changed.
    #[error("node {0} is not down: only members that are permanently lost can be declared lost")]
    Alive(NodeId),
    /// The members to give up are unknown, or none would remain. Nothing has changed.
    #[error(transparent)]
    Members(#[from] ChangeRefused),
    /// These survivors have not agreed. Nothing has changed.
    #[error("nodes {0:?} have not agreed, so nothing has changed: start them, or declare them lost as well")]
    Unconfirmed(BTreeSet<NodeId>),
    /// The cluster has decided on another topology in the meantime, which is now in force.
    #[error("the cluster has changed in the meantime: check its state before you retry")]
    Overtaken,
    /// This node is stopping, its disk fails, or another recovery has begun. The recovery may have taken effect.
    #[error("the recovery was interrupted and may have taken effect: check the state of the cluster")]
    Interrupted,
}

/// Returns the members that continue without the `lost` ones. Refuses to give up a member that is alive or unknown.
pub fn survivors(
    topology: &Topology,
    lost: &BTreeSet<NodeId>,
    is_down: impl Fn(NodeId) -> bool,
) -> Result<BTreeSet<NodeId>, RecoverRefused> {
    if let Some(stranger) = lost.iter().find(|id| topology.member(**id).is_none()) {
        return Err(ChangeRefused::NotAMember(*stranger).into());
    }
    if let Some(alive) = lost.iter().find(|id| !is_down(**id)) {
        return Err(RecoverRefused::Alive(*alive));
    }

    Ok(remaining_members(topology, lost))
}

/// The members that are neither in `lost` nor already given up.
fn remaining_members(topology: &Topology, lost: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let remaining = topology.members().iter().filter(|member| member.role != Role::Lost && !lost.contains(&member.id));
    remaining.map(|member| member.id).collect()
}

// `Decisions` is this node's Paxos state machine. `known()` is the latest decided topology that it has, and `recover`
// starts asking the survivors to agree.
impl Decisions<Topology> {
    /// Proposes to continue without the `lost` members and their data. All other members must agree. The
    /// [outcome](Outcome::of_recovery) follows within seconds.
    ///
    /// `random` identifies the recovery. It must be different each time. `by` names who asked for it.
    pub fn recover_without(
        &mut self,
        lost: &BTreeSet<NodeId>,
        down: &BTreeSet<NodeId>,
        random: u64,
        by: &str,
        now: Duration,
    ) -> Result<Recovery, RecoverRefused> {
        let survivors = survivors(self.known(), lost, |node| down.contains(&node))?;
        // This only computes the `Recovery`, which holds the topology without the lost members. Its count is above that
        // of the last recovery that this node has agreed to.
        let recovery = self.known().recover_after_agreed(self.agreed_recovery_count(), &survivors, random, by)?;

        // Fail at once if a survivor is down. While this node waited for its agreement, it could propose nothing else,
        // not even the removal of that survivor.
        if !survivors.is_disjoint(down) {
            let unreachable = survivors.intersection(down).copied().collect();
            return Err(RecoverRefused::Unconfirmed(unreachable));
        }

        self.recover(recovery.topology.clone(), survivors, now);
        Ok(recovery)
    }

    /// Proposes a recovery that changes nothing, for a cluster in which most voters may have forgotten votes (G14).
    /// Every member must agree, so the recovery continues from the latest topology that any of them knows.
    pub fn recover_votes(&mut self, down: &BTreeSet<NodeId>, now: Duration) {
        let members = remaining_members(self.known(), &BTreeSet::new());
        if !members.is_disjoint(down) || self.is_proposing_recovery() {
            return;
        }

        let random = self.random.bits();
        if let Some(topology) = self.known().recover_keeping_members(self.agreed_recovery_count(), random) {
            self.recover(topology, members, now);
        }
    }

    /// The count of the last recovery that this node has agreed to, whether or not it took effect.
    fn agreed_recovery_count(&self) -> u16 {
        u16::try_from(self.state().recovery.count).unwrap_or(u16::MAX)
    }
}

impl Outcome<Topology> {
    /// Turns the outcome of a recovery's proposal into the result for the operator.
    pub fn of_recovery(self, recovery: Recovery) -> Result<Recovery, RecoverRefused> {
        match self {
            Self::Chosen(topology) if topology.recovery_id() == recovery.topology.recovery_id() => Ok(recovery),
            Self::Chosen(_) => Err(RecoverRefused::Overtaken),
            Self::Unconfirmed(silent) => Err(RecoverRefused::Unconfirmed(silent)),
            Self::NoMajority => Err(RecoverRefused::Interrupted),
        }
    }
}
