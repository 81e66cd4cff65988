//! The changes of the members in a run, drawn from the seed.

use std::ops::RangeInclusive;
use std::time::Duration;

use rondo_ring::{Random, ReplicationFactor};

use crate::fault_plan::{Fault, FaultPlan};
use crate::history::At;

/// Times of the first change and of the last one.
const BEGINS_AT: At = Duration::from_secs(2);
const ENDS_AT: At = Duration::from_secs(36);

/// A change of the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberChange {
    /// An empty node joins.
    Join,
    /// A member is asked to leave.
    Leave,
    /// A member that leaves is asked to stay.
    Stay,
    /// A member gets another weight.
    Weight,
    /// A member gets another zone.
    Zone,
    /// A member is lost with its disk, and an empty node of its name takes its place.
    Replace,
    /// A member is lost with its disk, and removed.
    Remove,
    /// A member is removed while it is away. Then it returns.
    Return,
    /// A member stops, and stays away until the end of the run.
    Absence,
}

impl MemberChange {
    /// The changes that no request may notice. Joins and leaves are more frequent.
    const PLANNED: [Self; 7] = [Self::Join, Self::Join, Self::Leave, Self::Leave, Self::Stay, Self::Weight, Self::Zone];
    /// The changes that lose the data of a member.
    const LOSING: [Self; 3] = [Self::Replace, Self::Remove, Self::Return];

    /// Returns whether the change loses the data of a member.
    #[must_use]
    pub fn loses_a_disk(self) -> bool {
        Self::LOSING.contains(&self)
    }

    /// The name under which the history counts the change.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Join => "joins",
            Self::Leave => "leaves",
            Self::Stay => "leaves taken back",
            Self::Weight => "changed weights",
            Self::Zone => "changed zones",
            Self::Replace => "members replaced",
            Self::Remove => "members removed",
            Self::Return => "absent members removed",
            Self::Absence => "members that stay away",
        }
    }
}

/// The changes of the members in a run.
#[derive(Clone, Debug, Default)]
pub struct MemberPlan {
    /// The changes, with their earliest times.
    pub changes: Vec<(At, MemberChange)>,
    /// The times from which the bucket is to have another N, in order.
    pub resizes: Vec<(At, u8)>,
    /// The most nodes that run at a time, if that is not the usual number.
    pub nodes_max: Option<usize>,
    /// Installations of a topology, per thousand, in which the process is stopped for long.
    pub naps: u64,
    /// Pages of a partition that is copied, per thousand, which take up to two seconds.
    pub slow_pages: u64,
    /// Writes of files, per thousand, which take up to three seconds. The node then uses an old topology for that time.
    pub slow_files: u64,
}

impl MemberPlan {
    /// Draws a plan. Half of the changes follow the one before within a second and a half. `has_spare` says whether one node
    /// can stay away: others own its keys too, and the cluster has more nodes than a partition has owners.
    pub fn draw(random: &mut Random, faults: &FaultPlan, has_spare: bool) -> Self {
        let mut kinds = MemberChange::PLANNED.to_vec();
        if !faults.is_calm() {
            let loses_disks = Fault::ALL.into_iter().any(|fault| fault.loses_a_disk() && faults.has(fault));
            // A disk that lacks writes is refilled from every other owner, so none of them may stay away.
            if has_spare && !loses_disks && random.chance(300) {
                kinds.push(MemberChange::Absence);
            } else {
                kinds.extend(MemberChange::LOSING);
            }
        }
        let (mut at, mut changes) = (random.duration(BEGINS_AT, 2 * BEGINS_AT), Vec::new());
        while at < ENDS_AT {
            changes.extend(random.pick(&kinds).map(|&kind| (at, kind)));
            let soon = random.chance(500);
            let (low, high) = if soon { (0, 1_500) } else { (2_000, 12_000) };
            at += random.duration(Duration::from_millis(low), Duration::from_millis(high));
        }
        let may_fail = u64::from(!faults.is_calm());
        Self {
            changes,
            resizes: Vec::new(),
            nodes_max: None,
            naps: may_fail * [0, 10, 40][random.index(3)],
            slow_pages: [0, 100, 500][random.index(3)],
            slow_files: may_fail * [0, 50, 200][random.index(3)],
        }
    }

    /// Draws a plan of changes without losses. Each begins when the moves after the one before are under way.
    pub fn draw_rushed(random: &mut Random) -> Self {
        let (mut at, mut changes) = (BEGINS_AT, Vec::new());
        while at < ENDS_AT {
            changes.extend(random.pick(&MemberChange::PLANNED).map(|&kind| (at, kind)));
            at += random.duration(Duration::from_millis(2_200), Duration::from_millis(4_000));
        }
        Self { changes, slow_files: [0, 200][random.index(2)], ..Self::default() }
    }

    /// Adds resizes to one of these N. If an N is below 3, no member is lost, because it may have the only copy of a write.
    #[must_use]
    pub fn with_resizes(mut self, random: &mut Random, factors: RangeInclusive<u8>) -> Self {
        self.changes.retain(|(_, change)| {
            (MemberChange::PLANNED.contains(change) || *factors.start() >= 3 && change.loses_a_disk())
                && random.chance(500)
        });
        let (mut at, factors): (_, Vec<u8>) = (BEGINS_AT, factors.collect());
        while at < ENDS_AT {
            self.resizes.extend(random.pick(&factors).map(|&n| (at, n)));
            at += random.duration(Duration::from_millis(500), Duration::from_secs(8));
        }
        self
    }

    /// The N that the bucket is to have at this time. `None`: the one with which it began.
    #[must_use]
    pub fn wanted_n(&self, now: At) -> Option<ReplicationFactor> {
        self.resizes.iter().rfind(|(at, _)| *at <= now).and_then(|(_, n)| ReplicationFactor::new(*n).ok())
    }

    /// Returns whether the plan has only changes that no request may notice.
    #[must_use]
    pub fn is_planned(&self) -> bool {
        self.naps == 0 && self.changes.iter().all(|(_, change)| MemberChange::PLANNED.contains(change))
    }
}
