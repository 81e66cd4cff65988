//! Computes the topology with which a cluster continues when its voters are lost, or have lost their votes.
//!
//! Normally the voters of one topology decide on the next. A *recovery*, such as `rondo recover`, bypasses them: the
//! surviving members accept the new topology directly. `gossip` runs that protocol, and calls this file for the result.
//!
//! Recoveries are numbered, and the number is in the upper bits of the [`Epoch`]. So a recovered topology replaces
//! whatever the old voters may still decide. A recovery also raises every partition's *fence* (`since`) to the new
//! epoch, so the survivors refuse all requests whose replicas were chosen from an earlier topology.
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
        self.recover_again(0, survivors, recovery_id, "")
    }

    /// Like [`recover`](Self::recover), but the recovery gets a number above `agreed`: the number of the last recovery
    /// that the survivors agreed to, which may never have taken effect. `by` names who requested the recovery.
    pub fn recover_again(
        &self,
        agreed: u16,
        survivors: &BTreeSet<NodeId>,
        recovery_id: u64,
        by: &str,
    ) -> Result<Recovery, ChangeRefused> {
        let mut new = self.clone();
        // Each survivor must be a member that was not declared lost before.
        for survivor in survivors {
            find_unless_lost(&mut new.members, *survivor)?;
        }
        if survivors.is_empty() {
            return Err(ChangeRefused::NoSurvivor);
        }
        let epoch = self.recovery_epoch(agreed).ok_or(ChangeRefused::NoSurvivor)?;

        for member in &mut new.members {
            member.role = if survivors.contains(&member.id) { Role::Normal } else { Role::Lost };
        }
        new.recovery_id = recovery_id;
        new.requested_by = by.into();
        // Regions without a survivor lose their replica slots. The voters are chosen anew, with no member counted as
        // down.
        new.drop_lost_regions();
        new.choose_voters(&BTreeSet::new());

        // Save as much data as possible, and record what is lost all the same.
        new.revert_moves_that_lose_copies();
        let lost = new.partitions_without_survivor(survivors);
        new.record_losses(epoch.recovery());

        // Plan the moves that replace the lost members, drop those that are no longer replicas, and raise all fences.
        new.plan_moves();
        new.release_members(|_| true);
        new.since.fill(epoch);
        Ok(Recovery { topology: Self { epoch, ..new }, lost })
    }

    /// A recovery that keeps the members, replicas and moves as they are, for voters that have started from old disks.
    /// Its number is above `agreed`. `None` if there is no higher epoch.
    pub fn recovered_as_it_is(&self, agreed: u16, recovery_id: u64) -> Option<Self> {
        let epoch = self.recovery_epoch(agreed)?;
        let mut new = Self { epoch, recovery_id, requested_by: "the voters, after old disks".into(), ..self.clone() };

        // All fences rise, because old requests may have been planned with a topology that all members have forgotten.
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
    /// In that phase, both sets have all acknowledged writes. Going back is safe only in a recovery, which raises all
    /// fences. Otherwise a delayed read of the new replicas could miss a write that goes only to the old ones.
    fn revert_moves_that_lose_copies(&mut self) {
        for partition in self.partitions() {
            // The old replicas have all writes unless the partition is in `ahead`. Such a move waits only for an
            // unreachable region, and buckets without replicas there have already stopped writing to the old replicas.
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
