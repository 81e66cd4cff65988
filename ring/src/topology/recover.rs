//! Recovery of a cluster whose voters are lost, or have lost their votes.

use std::collections::BTreeSet;

use super::changes::present;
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
    /// acknowledged are lost. All fences rise, so survivors refuse what lost members and older requests still try.
    pub fn recover(&self, survivors: &BTreeSet<NodeId>, recovery_id: u64) -> Result<Recovery, ChangeRefused> {
        self.recover_again(0, survivors, recovery_id, "")
    }

    /// Like [`recover`](Self::recover), with a number above `agreed`. This is the number of the last recovery that the
    /// survivors have agreed to. It may not have taken effect. `by` names who asked for it.
    pub fn recover_again(
        &self,
        agreed: u16,
        survivors: &BTreeSet<NodeId>,
        recovery_id: u64,
        by: &str,
    ) -> Result<Recovery, ChangeRefused> {
        let mut new = self.clone();
        for survivor in survivors {
            present(&mut new.members, *survivor)?;
        }
        let epoch = self.recovery_epoch(agreed).filter(|_| !survivors.is_empty()).ok_or(ChangeRefused::NoSurvivor)?;
        for member in &mut new.members {
            member.role = if survivors.contains(&member.id) { Role::Normal } else { Role::Lost };
        }
        (new.recovery_id, new.requested_by) = (recovery_id, by.into());
        new.drop_lost_regions();
        new.choose_voters(&BTreeSet::new());
        new.keep_most_copies();
        let survives =
            |partition: &PartitionId| new.rule(*partition).0.iter().any(|replica| survivors.contains(replica));
        let lost = self.partitions().filter(|partition| !survives(partition)).collect();
        new.note_losses(epoch.recovery());
        new.plan_moves();
        new.release_members(|_| true);
        new.since.fill(epoch);
        Ok(Recovery { topology: Self { epoch, ..new }, lost })
    }

    /// The same members, replicas and moves, as a recovery with a number above `agreed`. All fences rise, because old
    /// requests may follow a topology that all members forgot.
    pub fn recovered_as_it_is(&self, agreed: u16, recovery_id: u64) -> Option<Self> {
        let epoch = self.recovery_epoch(agreed)?;
        let mut new = Self { epoch, recovery_id, requested_by: "the voters, after old disks".into(), ..self.clone() };
        new.since.fill(epoch);
        Some(new)
    }

    fn recovery_epoch(&self, agreed: u16) -> Option<Epoch> {
        Epoch::new(agreed.max(self.epoch.recovery()), self.epoch.version())?.next_recovery()
    }

    /// Lets partitions in `Filled` go back to their old replicas if more of those survived. Both have all acknowledged
    /// writes. Without a recovery this would not be safe, because an old read of the new replicas could miss a write.
    fn keep_most_copies(&mut self) {
        let survivors =
            |replicas: &[NodeId]| replicas.iter().filter(|replica| self.has_role(**replica, Role::Normal)).count();
        let back = |partition: &PartitionId| {
            let (old, new) = self.replicas(*partition);
            // In a partition that is ahead, the old replicas lack writes of small buckets.
            let have_all = self.phase(*partition) == Phase::Filled && !self.ahead.contains_key(partition);
            have_all && survivors(old) > survivors(new)
        };
        let back: Vec<PartitionId> = self.partitions().filter(back).collect();
        back.into_iter().for_each(|partition| self.phases[usize::from(partition.0)] = Phase::Old);
    }
}
