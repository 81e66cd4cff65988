//! Recovery of a cluster that has lost a majority of its voters for good, or of their votes (G16).

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_ring::topology::{ChangeRefused, Recovery, Role};
use rondo_ring::{NodeId, Topology};

use super::proposer::Proposer;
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
    /// The cluster has decided on another topology in the meantime. That one is in force.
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
    Ok(remaining(topology, lost))
}

fn remaining(topology: &Topology, lost: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let remaining = topology.members().iter().filter(|m| m.role != Role::Lost && !lost.contains(&m.id));
    remaining.map(|member| member.id).collect()
}

impl Decisions<Topology> {
    /// Proposes to continue without members that are lost for good, with their data. All other members must agree. The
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
        let recovery = self.known().recover_again(self.agreed(), &survivors, random, by)?;
        // While this node waited for them, it could propose nothing else, not even their removal.
        if !survivors.is_disjoint(down) {
            return Err(RecoverRefused::Unconfirmed(&survivors & down));
        }
        self.recover(recovery.topology.clone(), survivors, now);
        Ok(recovery)
    }

    /// Proposes a recovery that changes nothing, for a cluster in which most voters lack votes (G14). Every member must
    /// agree, so it continues the latest topology that any of them knows.
    pub fn recover_votes(&mut self, down: &BTreeSet<NodeId>, now: Duration) {
        let members = remaining(self.known(), &BTreeSet::new());
        if members.is_disjoint(down) && !self.proposer.as_ref().is_some_and(Proposer::is_recovery) {
            let random = self.random.bits();
            if let Some(topology) = self.known().recovered_as_it_is(self.agreed(), random) {
                self.recover(topology, members, now);
            }
        }
    }

    /// The number of the last recovery that this node has agreed to.
    fn agreed(&self) -> u16 {
        u16::try_from(self.state().recovery.count).unwrap_or(u16::MAX)
    }
}

impl Outcome<Topology> {
    /// The result of this recovery, if this is the outcome of its proposal.
    pub fn of_recovery(self, recovery: Recovery) -> Result<Recovery, RecoverRefused> {
        match self {
            Self::Chosen(topology) if topology.recovery_id() == recovery.topology.recovery_id() => Ok(recovery),
            Self::Chosen(_) => Err(RecoverRefused::Overtaken),
            Self::Unconfirmed(silent) => Err(RecoverRefused::Unconfirmed(silent)),
            Self::NoMajority => Err(RecoverRefused::Interrupted),
        }
    }
}
