//! The faults of a run and their rates, drawn from the seed. Some runs have hardly any faults, some have one kind only,
//! and some have every kind.

use std::time::Duration;

use rondo_ring::Random;

/// How often messages and commits fail, per thousand.
#[derive(Clone, Debug, Default)]
pub struct Rates {
    /// Messages that are lost.
    pub loss: u64,
    /// Messages that take up to `slow_max` longer.
    pub slow: u64,
    /// Longest extra delay of a slow message.
    pub slow_max: Duration,
    /// Requests of coordinators that take up to `slow_max` longer. All other messages overtake them.
    pub slow_requests: u64,
    /// Messages that arrive long after their deadline.
    pub late: u64,
    /// Requests of coordinators that do so.
    pub late_requests: u64,
    /// Commits that take long.
    pub slow_commits: u64,
    /// Messages whose connection breaks.
    pub broken: u64,
    /// Commits that fail.
    pub disk: u64,
    /// The shortest and the longest time of every commit, if all disks are slow.
    pub slow_syncs: Option<(Duration, Duration)>,
    /// If all nodes are short of CPU: the longest time for which each has to wait, again and again.
    pub starved_for: Option<Duration>,
    /// From time to time, one node has this for a few seconds.
    pub ailment: Option<Ailment>,
}

/// What is wrong with a single node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ailment {
    /// It stops in order, and starts again later.
    Restarted,
    /// Its process dies.
    Killed,
    /// Its process stands still.
    Frozen,
    /// Its process stands still for 300 ms of each second.
    Stuttering,
    /// Its messages are lost, in both directions.
    CutOff,
    /// Its process runs for 20 ms of each 100, as under a CPU limit.
    Starved,
    /// Its syncs take 250 ms.
    SlowDisk,
    /// Its syncs do not end.
    HungDisk,
    /// Its free space is below the reserve.
    FullDisk,
}

impl Rates {
    /// Returns whether all nodes are slow.
    #[must_use]
    pub fn slows_all(&self) -> bool {
        self.slow_syncs.is_some() || self.starved_for.is_some()
    }
}

/// A kind of fault that happens again and again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// SIGKILL. The node loses what it has not written to files.
    Crash,
    /// Power loss. The node also loses what it has not synced.
    PowerLoss,
    /// SIGSTOP for a while.
    Pause,
    /// Some directions of the network are cut for a while.
    Partition,
    /// A wall clock is set forward or back by up to an hour.
    ClockJump,
    /// A disk comes back empty.
    DiskLoss,
    /// A disk comes back in an earlier state.
    OldDisk,
    /// A row becomes unreadable.
    Damage,
    /// The node closes its store, and starts again.
    Restart,
    /// A file cannot be written for a while.
    BlockedFile,
    /// The partition in which only the messages from one node to one other are lost. For runs without any other fault.
    BrokenLink,
    /// The link of the first node is down for about a second. Its messages arrive afterwards.
    Flap,
    /// The partition in which two nodes reach only each other.
    Split,
    /// The partition in which one node is cut off until the end of the faults.
    Outage,
    /// The partition in which a data centre is cut off.
    SiteCut,
}

impl Fault {
    /// The kinds of faults that plans draw.
    pub const ALL: [Self; 10] = [
        Self::Crash,
        Self::PowerLoss,
        Self::Pause,
        Self::Partition,
        Self::ClockJump,
        Self::DiskLoss,
        Self::OldDisk,
        Self::Damage,
        Self::Restart,
        Self::BlockedFile,
    ];

    /// The percentage of runs that have this fault.
    fn per_cent(self) -> u64 {
        match self {
            Self::Crash | Self::Partition => 60,
            Self::Pause => 50,
            Self::PowerLoss | Self::ClockJump | Self::Restart => 35,
            Self::DiskLoss | Self::OldDisk | Self::Damage | Self::BlockedFile => 25,
            Self::BrokenLink | Self::Flap | Self::Split | Self::Outage | Self::SiteCut => 0,
        }
    }

    /// Returns whether the fault takes a node away. [`FaultPlan::away_max`] limits how many are away at a time.
    #[must_use]
    pub fn takes_a_node_away(self) -> bool {
        matches!(self, Self::Crash | Self::Restart | Self::PowerLoss | Self::Pause | Self::DiskLoss | Self::OldDisk)
    }

    /// Returns whether the fault can lose data. A write that only one node acknowledged may then be gone.
    #[must_use]
    pub fn loses_a_disk(self) -> bool {
        matches!(self, Self::DiskLoss | Self::OldDisk | Self::Damage)
    }
}

/// The faults of a run.
#[derive(Clone, Debug, Default)]
pub struct FaultPlan {
    /// Rates that apply until the cluster heals.
    pub rates: Rates,
    /// The drawn kinds of faults with their mean intervals, in the order of [`Fault::ALL`].
    pub faults: Vec<(Fault, Duration)>,
    /// Most nodes that may be away at a time.
    pub away_max: usize,
}

impl FaultPlan {
    /// Draws a plan.
    pub fn draw(random: &mut Random, nodes: usize) -> Self {
        let often = |random: &mut Random, per_cent: u64, up_to: u64| match random.below(100) < per_cent {
            true => 1 + random.below(up_to),
            false => 0,
        };
        let rates = Rates {
            loss: often(random, 60, 15),
            slow: often(random, 60, 40),
            slow_max: random.duration(Duration::from_millis(20), Duration::from_millis(1_500)),
            slow_requests: 0,
            late: 0,
            late_requests: 0,
            slow_commits: often(random, 50, 80),
            broken: often(random, 50, 30),
            disk: often(random, 30, 15),
            slow_syncs: None,
            ailment: None,
            starved_for: None,
        };
        let mut faults = Vec::new();
        for fault in Fault::ALL {
            if random.below(100) < fault.per_cent() {
                faults.push((fault, random.duration(Duration::from_secs(3), Duration::from_secs(12))));
            }
        }
        Self { rates, faults, away_max: 1 + random.index(nodes - 1) }
    }

    /// Draws a plan for a cluster whose members change. Some messages arrive very late, and few nodes are away at a time,
    /// because otherwise hardly anything moves.
    pub fn draw_moving(random: &mut Random, nodes: usize) -> Self {
        let mut plan = Self::draw(random, nodes);
        plan.rates.late = [0, 2, 10][random.index(3)];
        plan.rates.slow_requests = [0, 0, 30, 150][random.index(4)];
        plan.away_max = plan.away_max.min(1 + random.index(2));
        plan.faults.iter_mut().for_each(|(_, mean)| *mean *= 2);
        plan
    }

    /// Draws a plan in which about half of the rates are zero, so that rare faults meet a cluster that makes progress.
    pub fn draw_mixed(random: &mut Random, nodes: usize) -> Self {
        let mut plan = Self::draw_moving(random, nodes);
        plan.rates.late_requests = [0, 20, 100][random.index(3)];
        let Rates { loss, slow, slow_requests, late, late_requests, broken, .. } = &mut plan.rates;
        for rate in [loss, slow, slow_requests, late, late_requests, broken] {
            *rate *= random.below(2);
        }
        plan
    }

    /// Returns whether a fault can lose data.
    #[must_use]
    pub fn loses_disks(&self) -> bool {
        self.faults.iter().any(|(fault, _)| fault.loses_a_disk())
    }

    /// Returns whether nothing fails and nothing is late.
    #[must_use]
    pub fn is_calm(&self) -> bool {
        let Rates { loss, slow, slow_requests, late, late_requests, slow_commits, broken, disk, .. } = self.rates;
        self.faults.is_empty()
            && !self.rates.slows_all()
            && self.rates.ailment.is_none()
            && loss + slow + slow_requests + late + late_requests + slow_commits + broken + disk == 0
    }

    /// Returns whether the run has this fault.
    #[must_use]
    pub fn has(&self, fault: Fault) -> bool {
        self.faults.iter().any(|(drawn, _)| *drawn == fault)
    }
}
