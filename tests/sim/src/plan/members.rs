//! The changes of the members in a run, drawn from the seed.

use std::time::Duration;

use rondo_ring::Random;

use crate::history::At;
use crate::plan::faults::FaultPlan;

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
    /// The same, while another member loses its engine.
    DoubleLoss,
    /// A member is lost with its disk, and removed.
    Remove,
    /// A member is removed while it is away. Then it returns.
    Return,
    /// A member stops, and stays away until the end of the run.
    Absence,
    /// One or two members are lost with their disks, and given up by a recovery. Empty nodes get their names.
    Recover,
    /// All disks go back to snapshots of the same moment.
    Restore,
    /// A member stops for a while. Another one finds a damaged row of which that member has a copy, and later one of which
    /// it has none.
    TwoDamages,
}

impl MemberChange {
    /// The changes that no request may notice. Joins and leaves are more frequent.
    const PLANNED: [Self; 7] = [Self::Join, Self::Join, Self::Leave, Self::Leave, Self::Stay, Self::Weight, Self::Zone];
    /// The changes that lose the data of a member.
    const LOSING: [Self; 3] = [Self::Replace, Self::Remove, Self::Return];

    /// Returns whether no request may notice the change.
    #[must_use]
    pub fn is_planned(self) -> bool {
        Self::PLANNED.contains(&self)
    }

    /// Returns whether the change loses the data of a member.
    #[must_use]
    pub fn loses_a_disk(self) -> bool {
        Self::LOSING.contains(&self) || matches!(self, Self::DoubleLoss | Self::Recover | Self::Restore)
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
            Self::DoubleLoss => "double losses",
            Self::Remove => "members removed",
            Self::Return => "absent members removed",
            Self::Absence => "members that stay away",
            Self::Recover => "losses before a recovery",
            Self::Restore => "restores",
            Self::TwoDamages => "damages beside an absent member",
        }
    }
}

/// The changes of the members in a run.
#[derive(Clone, Debug, Default)]
pub struct MemberPlan {
    /// The changes, with their earliest times.
    pub changes: Vec<(At, MemberChange)>,
    /// The most nodes that run at a time, if that is not the usual number.
    pub nodes_max: Option<usize>,
    /// Writes of a topology, per thousand, after which the process is stopped for long.
    pub naps: u64,
    /// Calls of the store on other threads, per thousand, which are slow. Copies then take long.
    pub slow_pages: u64,
    /// Writes of files, per thousand, which take up to two seconds. The node then uses an old topology for that time.
    pub slow_files: u64,
}

impl MemberPlan {
    /// Draws a plan. Half of the changes follow the one before within a second and a half. `has_spare` says whether one node
    /// can stay away: others own its keys too, and the cluster has more nodes than a partition has replicas.
    pub fn draw(random: &mut Random, faults: &FaultPlan, has_spare: bool) -> Self {
        let mut kinds = MemberChange::PLANNED.to_vec();
        if !faults.is_calm() {
            // A disk that lacks writes is refilled from every other replica, so none of them may stay away.
            if has_spare && !faults.loses_disks() && random.chance(300) {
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

            nodes_max: None,
            naps: may_fail * [0, 10, 40][random.index(3)],
            slow_pages: may_fail * [0, 30, 200][random.index(3)],
            slow_files: may_fail * [0, 20, 100][random.index(3)],
        }
    }

    /// Draws a plan of changes without losses. Each begins when the moves after the one before are under way.
    pub fn draw_rushed(random: &mut Random) -> Self {
        let (mut at, mut changes) = (BEGINS_AT, Vec::new());
        while at < ENDS_AT {
            changes.extend(random.pick(&MemberChange::PLANNED).map(|&kind| (at, kind)));
            at += random.duration(Duration::from_millis(2_200), Duration::from_millis(4_000));
        }
        Self { changes, slow_files: [0, 50][random.index(2)], ..Self::default() }
    }

    /// Returns whether the plan has only changes that no request may notice.
    #[must_use]
    pub fn is_planned(&self) -> bool {
        self.naps == 0 && self.changes.iter().all(|(_, change)| change.is_planned())
    }
}
