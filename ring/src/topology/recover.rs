//! Computes the topology with which a cluster continues when its voters are lost, or have lost their votes.
//!
//! Normally the voters of one topology decide on the next. A *recovery* bypasses them: the surviving members accept the
//! new topology directly. `gossip` runs that protocol, and calls this file for the result. There are two kinds:
//!
//! - Members are gone for good, and an operator runs `rondo recover`. Say that A, B and C are lost, and D and E
//!   survive. `recover` marks the three as `Lost`, chooses voters from D and E, and plans to copy their partitions to D
//!   and E. A partition that only A, B and C had is reported as lost.
//! - No member is gone, but most voters were restored from old copies of their disks, and may have forgotten their
//!   votes. `recover_keeping_members` then changes little more than the epoch.
//!
//! An [`Epoch`] is a pair: the number of the last recovery, and a version. A recovery turns (0, 41) into (1, 42), which
//! is above every (0, x) that the old voters may still decide. It also sets each partition's *fence* (`since`) to the
//! new epoch. A replica refuses a request whose replicas were chosen from a topology before the fence.
//!
//! A recovery may find partitions in the middle of a move from old replicas to new ones. In the phase `Old`, only the
//! old replicas serve a partition. In `Filled`, the new ones have copied it and answer the reads, but writes still need
//! both sets.

use std::collections::BTreeSet;

use super::changes::find_unless_lost;
use super::{ChangeRefused, Phase, Role, Topology};
use crate::ids::{Epoch, NodeId, PartitionId};

/// A topology that continues a cluster without its lost members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// The new topology. Every survivor must accept it before any of them uses it.
    pub topology: Topology,
    /// The partitions whose data is lost, because no replica survived.
    pub lost: Vec<PartitionId>,
}

impl Topology {
    /// Computes a topology that no voter of this one needs to decide on. All members except the `survivors` are
    /// declared lost. `recovery_id` is random: it tells two recoveries apart that do not know of each other.
    ///
    /// A survivor that was leaving stays, since it may have the only copy of its data. Writes that only lost members
    /// acknowledged are lost.
    pub fn recover(&self, survivors: &BTreeSet<NodeId>, recovery_id: u64) -> Result<Recovery, ChangeRefused> {
        self.recover_after_agreed(0, survivors, recovery_id, "")
    }

    /// Like [`recover`](Self::recover), but the recovery gets a number above `agreed`.
    ///
    /// `agreed` is the number of the last recovery that the survivors agreed to. That one may never have taken effect,
    /// so this topology may not show it. `by` names who requested the recovery.
    pub fn recover_after_agreed(
        &self,
        agreed: u16,
        survivors: &BTreeSet<NodeId>,
        recovery_id: u64,
        by: &str,
    ) -> Result<Recovery, ChangeRefused> {
        let mut new = self.clone();
        // Only a check: each survivor must be a member that was not declared lost before.
        for survivor in survivors {
            find_unless_lost(&mut new.members, *survivor)?;
        }
        if survivors.is_empty() {
            return Err(ChangeRefused::NoSurvivor);
        }
        // This fails only if the epoch's numbers are used up, which has no error of its own.
        let epoch = self.recovery_epoch(agreed).ok_or(ChangeRefused::NoSurvivor)?;

        for member in &mut new.members {
            member.role = if survivors.contains(&member.id) { Role::Normal } else { Role::Lost };
        }
        new.recovery_id = recovery_id;
        new.requested_by = by.into();
        // Regions without a survivor lose their replica slots. The voters are chosen anew. The empty set is that of the
        // members that are down.
        new.drop_lost_regions();
        new.choose_voters(&BTreeSet::new());

        // Save as much data as possible, and then find what is lost all the same. `record_losses` notes in the topology
        // for which values of N this recovery may have lost acknowledged writes.
        new.revert_moves_that_lose_copies();
        let lost = new.partitions_without_survivor(survivors);
        new.record_losses(epoch.recovery());

        // Plan the moves that replace the lost members. `release_members` removes a lost member from the topology only
        // if it is no partition's replica. The others stay until their moves have ended. Then raise all fences.
        new.plan_moves();
        new.release_members(|_| true);
        new.since.fill(epoch);
        Ok(Recovery { topology: Self { epoch, ..new }, lost })
    }

    /// A recovery that keeps the members, replicas and moves as they are, for voters that may have forgotten their
    /// votes. Its number is above `agreed`, as in `recover_after_agreed`. `None` if there is no higher epoch.
    pub fn recover_keeping_members(&self, agreed: u16, recovery_id: u64) -> Option<Self> {
        let epoch = self.recovery_epoch(agreed)?;
        let mut new = Self { epoch, recovery_id, requested_by: "the voters, after old disks".into(), ..self.clone() };

        // The forgotten votes may have decided a topology that no member remembers. Raising all fences refuses any
        // request that was planned with it.
        new.since.fill(epoch);
        Some(new)
    }

    /// The epoch of a recovery whose number is above both `agreed` and the last recovery of this topology.
    fn recovery_epoch(&self, agreed: u16) -> Option<Epoch> {
        let last_recovery = agreed.max(self.epoch.recovery());
        Epoch::new(last_recovery, self.epoch.version())?.next_recovery()
    }

    /// Takes partitions in `Filled` back to their old replicas, if more of those have survived than of the new ones.
    ///
    /// For example, a partition is moving from A, B, C to C, D, E, and D and E are lost. In `Filled`, both sets have
    /// all acknowledged writes. Going back to `Old` leaves three copies instead of one.
    ///
    /// That is safe only in a recovery, which raises all fences. Otherwise a delayed read could still ask the new
    /// replicas, and miss a write that goes only to the old ones.
    fn revert_moves_that_lose_copies(&mut self) {
        for partition in self.partitions() {
            // The exception is a partition in `ahead`, whose move is stuck in `Filled` because a region is unreachable.
            // Buckets without replicas in that region have gone ahead and write only to the new replicas, so the old
            // ones lack those writes.
            let old_have_all_writes = self.phase(partition) == Phase::Filled && !self.ahead.contains_key(&partition);

            let (old, new) = self.old_and_new_replicas(partition);
            if old_have_all_writes && self.count_survivors(old) > self.count_survivors(new) {
                self.set_phase(partition, Phase::Old);
            }
        }
    }

    fn count_survivors(&self, replicas: &[NodeId]) -> usize {
        replicas.iter().filter(|replica| self.has_role(**replica, Role::Normal)).count()
    }

    /// The partitions in which none of the replicas that reads ask has survived.
    fn partitions_without_survivor(&self, survivors: &BTreeSet<NodeId>) -> Vec<PartitionId> {
        let has_survivor =
            |partition| self.serving_replicas(partition).read.iter().any(|replica| survivors.contains(replica));
        self.partitions().filter(|&partition| !has_survivor(partition)).collect()
    }
}
