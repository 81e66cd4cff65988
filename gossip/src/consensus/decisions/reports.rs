//! What the members tell the [`driver`](super::driver), which computes the next topology from it (G17).
//!
//! Each member reports the topology that it has installed, the partitions that it has copied, and the changes that were
//! requested there. The driver keeps the last report of each member in memory. A new driver has them all within a second.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_ring::topology::{Change, ChangeRefused, Copied, Facts, TopologyMember};
use rondo_ring::{ClusterVersion, Epoch, NodeId, Places, Topology};
use serde::{Deserialize, Serialize};

use super::is_majority;

/// How often a member repeats an unchanged report. The driver may be another one, or may have restarted.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A member that requests a change or does not vote repeats its report. After this time without one, neither is true any
/// more.
const REPORT_AGE_MAX: Duration = Duration::from_secs(5);
/// Voters that abstain for this long are taken to lack votes. Before that, they may only be waiting for reports on their disks.
const LOST_VOTES_AFTER: Duration = Duration::from_secs(10);
/// A request that the voters have not carried out after this time is dropped.
const REQUEST_AGE_MAX: Duration = Duration::from_secs(60);
/// An empty node repeats its request to join every 500 ms. The request is dropped this long after the last time: the node
/// may have joined, left and ended since, and must not become a member again. A leave takes at least [`QUIET`].
const JOIN_AGE_MAX: Duration = QUIET;
/// A request to join counts once the node has repeated it after this time. A single one may have been on its way for long,
/// and if this process was stopped, many arrive at once.
const JOIN_REPEATED_AFTER: Duration = Duration::from_millis(300);
/// A request to stay is kept for this time in any case. The request to leave that it takes back may have been made at
/// another node, and be carried out only now.
const STAY_MIN: Duration = Duration::from_secs(15);
/// Maximum number of requests at one node.
const REQUESTS_MAX: usize = 256;
/// The driver waits this long for further changes, because data moves only once for all of them.
const QUIET: Duration = Duration::from_secs(2);
/// It does not wait longer than this, however many changes arrive.
const COLLECT_MAX: Duration = Duration::from_secs(10);
/// Maximum length of the text that names those who requested a change.
const REQUESTED_BY_CHARS_MAX: usize = 1_000;

/// A requested change of the members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestedChange {
    /// The change.
    pub change: Change,
    /// Who requested it, for the event history.
    pub by: String,
}

/// What a member reports to the driver.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The topology that the member has installed.
    pub installed: Epoch,
    /// The partitions that the member has copied completely.
    pub complete: Vec<Copied>,
    /// The changes that were requested at this member, and that its topology does not show yet.
    pub requested: Vec<RequestedChange>,
    /// Whether the member does not vote, because its disk may lack votes (G14).
    pub abstains: bool,
    /// The [resize](Topology::shedding) whose rows the member has removed.
    pub shed: Option<Epoch>,
}

impl Report {
    /// Asks the driver to keep this leaving member for its hints. The report repeats its leave as unfinished, which the drivers of
    /// earlier releases ignore.
    pub fn wait_for_hints(&mut self, this: NodeId) {
        self.requested.push(RequestedChange { change: Change::Leave(this), by: String::new() });
    }

    fn waits_for_hints(&self, sender: NodeId) -> bool {
        self.requested.iter().any(|requested| requested.change == Change::Leave(sender))
    }
}

/// The reports that this node sends, and those that it has received as the driver.
#[derive(Clone, Debug, Default)]
pub struct Reports {
    /// The changes that were requested here.
    requested: Vec<OpenRequest>,
    /// The cluster version under which they were requested.
    requested_under: ClusterVersion,
    /// This node's last report, its receiver, and the time to repeat it.
    sent: Option<(NodeId, Report, Duration)>,
    /// The last report of each member, and when it arrived.
    received: BTreeMap<NodeId, (Report, Duration)>,
    /// Since when each member's reports have shown the same topology, and that it abstains.
    abstains_since: BTreeMap<NodeId, Duration>,
    collected: CollectedChanges,
    /// The last topology that this node has seen as the driver: its epoch, members, places and cluster version.
    epoch: Epoch,
    members: Vec<TopologyMember>,
    places: Places,
    version: ClusterVersion,
    /// The last topology that may have changed one of these.
    members_since: Epoch,
}

/// A change that was requested at this node.
#[derive(Clone, Debug)]
struct OpenRequest {
    requested: RequestedChange,
    /// The first and the last time at which it was requested.
    since: Duration,
    last: Duration,
}

impl OpenRequest {
    fn is_join(&self) -> bool {
        matches!(self.requested.change, Change::Join(_) | Change::Replace { .. })
    }

    fn counts(&self) -> bool {
        !self.is_join() || self.last >= self.since + JOIN_REPEATED_AFTER
    }

    fn is_late(&self, now: Duration) -> bool {
        now >= self.last + if self.is_join() { JOIN_AGE_MAX } else { REQUEST_AGE_MAX }
    }

    /// Whether the request may take back another one that is carried out only later.
    fn may_come_first(&self, now: Duration) -> bool {
        matches!(self.requested.change, Change::Stay(_)) && now < self.last + STAY_MIN
    }
}

/// The changes that wait for further ones.
#[derive(Clone, Debug, Default)]
struct CollectedChanges {
    changes: Vec<Change>,
    first_at: Duration,
    last_at: Duration,
}

impl Reports {
    /// Returns whether this change is allowed after those that were requested at this node before.
    pub fn check(&self, topology: &Topology, change: &Change) -> Result<(), ChangeRefused> {
        if self.requested.len() >= REQUESTS_MAX {
            return Err(ChangeRefused::TooMany(REQUESTS_MAX));
        }
        topology.check_after(self.changes().filter(|earlier| !change.supersedes(earlier)), change)
    }

    /// The changes that were requested at this node, and are not carried out yet.
    pub fn changes(&self) -> impl Iterator<Item = &Change> {
        self.requested.iter().map(|open| &open.requested.change)
    }

    /// Notes that a change was requested at this node, in place of earlier requests that it supersedes.
    pub fn request(&mut self, requested: RequestedChange, now: Duration) {
        let same = self.requested.iter().find(|open| open.requested.change == requested.change && !open.is_late(now));
        let since = same.map_or(now, |open| open.since);
        self.requested.retain(|open| !requested.change.supersedes(&open.requested.change));
        if self.requested.len() < REQUESTS_MAX {
            self.requested.push(OpenRequest { requested, since, last: now });
        }
    }

    /// Returns whether changes that were requested at this node may still be carried out.
    pub fn has_requests(&self) -> bool {
        !self.requested.is_empty()
    }

    /// Makes the report of this node. `topology`: the one in force here. Returns the requests that have become too old
    /// as well.
    pub fn report(
        &mut self,
        topology: &Topology,
        installed: Epoch,
        complete: Vec<Copied>,
        now: Duration,
    ) -> (Report, Vec<RequestedChange>) {
        if std::mem::replace(&mut self.requested_under, topology.cluster_version()) != self.requested_under {
            // A node that knows the new version asks again (G18).
            self.requested.retain(|open| !open.is_join());
        }
        self.requested.retain(|open| open.may_come_first(now) || !topology.shows(&open.requested.change));
        let (late, kept): (Vec<_>, _) =
            std::mem::take(&mut self.requested).into_iter().partition(|open| open.is_late(now));
        self.requested = kept;
        let counting = self.requested.iter().filter(|open| open.counts());
        let requested = counting.map(|open| open.requested.clone()).collect();
        let report = Report { installed, complete, requested, ..Report::default() };
        (report, late.into_iter().map(|open| open.requested).collect())
    }

    /// Returns whether the report must be sent to this driver now: if it is news to the driver, or was sent a second ago.
    pub fn is_due(&mut self, driver: NodeId, report: &Report, now: Duration) -> bool {
        let is_known = |(to, last, until): &(NodeId, Report, Duration)| *to == driver && last == report && now < *until;
        if self.sent.as_ref().is_some_and(is_known) {
            return false;
        }
        self.sent = Some((driver, report.clone(), now + REPEAT_INTERVAL));
        true
    }

    /// Takes the report of a member.
    pub fn take(&mut self, from: NodeId, report: Report, now: Duration) {
        if report.abstains && self.abstention(from, report.installed, now).is_none() {
            self.abstains_since.insert(from, now);
        }
        self.received.insert(from, (report, now));
    }

    /// Whether old disks have left too few voters for a decision. Without one, the others never vote again (G14).
    pub fn have_most_lost_votes(&self, topology: &Topology, now: Duration) -> bool {
        let is_able =
            |voter: &NodeId| self.abstention(*voter, topology.epoch(), now).is_none_or(|time| time < LOST_VOTES_AFTER);
        !is_majority(&topology.voters().iter().copied().filter(is_able).collect(), topology.voters())
    }

    /// For how long a member has abstained under this topology, if it still does.
    fn abstention(&self, node: NodeId, epoch: Epoch, now: Duration) -> Option<Duration> {
        let (report, at) = self.received.get(&node)?;
        let goes_on = report.abstains && report.installed == epoch && now < *at + REPORT_AGE_MAX;
        self.abstains_since.get(&node).filter(|_| goes_on).map(|since| at.saturating_sub(*since))
    }

    /// Returns the facts from which this node, as the driver, computes the next topology.
    ///
    /// The members do not change as long as one that is up does not vote. A change also chooses the voters, and with a
    /// majority of them that does not vote, the cluster could never decide again.
    pub fn facts(&mut self, topology: &Topology, down: BTreeSet<NodeId>, now: Duration) -> Facts {
        self.received.retain(|node, _| topology.member(*node).is_some());
        self.abstains_since.retain(|node, _| topology.member(*node).is_some());
        let due = self.changes_due(topology, now);
        let mut fresh = self.received.iter().filter(|(_, (_, at))| now < *at + REPORT_AGE_MAX);
        let does_one_abstain = fresh.any(|(node, (report, _))| report.abstains && !down.contains(node));
        let requested = if does_one_abstain { Vec::new() } else { due };
        let requested_by: BTreeSet<&str> = requested.iter().map(|requested| requested.by.as_str()).collect();
        let requested_by: Vec<&str> = requested_by.into_iter().collect();
        let requested_by = requested_by.join(", ").chars().take(REQUESTED_BY_CHARS_MAX).collect();
        let with_hints = self.received.iter().filter(|(node, (report, _))| report.waits_for_hints(**node));
        Facts {
            with_hints: with_hints.map(|(node, _)| *node).collect(),
            changes: requested.into_iter().map(|requested| requested.change).collect(),
            requested_by,
            down,
            installed: self.received.iter().map(|(node, (report, _))| (*node, report.installed)).collect(),
            complete: self.received.values().flat_map(|(report, _)| &report.complete).copied().collect(),
            shed: self.received.iter().filter_map(|(node, (report, _))| Some((*node, report.shed?))).collect(),
            ..Facts::default()
        }
    }

    /// The requested changes, once none has come for a while.
    ///
    /// A member that does not know the present members yet may repeat what is carried out already. If another request
    /// contradicts it, the two would otherwise take turns. Topologies that this node has missed may have changed the
    /// members and changed them back.
    fn changes_due(&mut self, topology: &Topology, now: Duration) -> Vec<RequestedChange> {
        let has_missed_some = topology.epoch().0 > std::mem::replace(&mut self.epoch, topology.epoch()).0 + 1;
        let are_others = topology.members() != self.members || *topology.places() != self.places;
        if has_missed_some || are_others || topology.cluster_version() != self.version {
            (self.version, self.places) = (topology.cluster_version(), topology.places().clone());
            (self.members, self.members_since) = (topology.members().to_vec(), topology.epoch());
        }
        let fresh = self.received.values().filter(|(_, at)| now < *at + REPORT_AGE_MAX).map(|(report, _)| report);
        let informed = fresh.filter(|report| report.installed >= self.members_since);
        let is_open = |requested: &&RequestedChange| {
            !topology.shows(&requested.change) && topology.check(&requested.change).is_ok()
        };
        let open: Vec<RequestedChange> =
            informed.flat_map(|report| &report.requested).filter(is_open).cloned().collect();
        let changes = open.iter().map(|requested| requested.change.clone()).collect();
        if self.collected.collect(changes, now) { open } else { Vec::new() }
    }
}

impl CollectedChanges {
    /// Takes the changes that are requested now. Returns true once they can be carried out together.
    fn collect(&mut self, changes: Vec<Change>, now: Duration) -> bool {
        if self.changes.is_empty() {
            self.first_at = now;
        }
        if changes.iter().any(|change| !self.changes.contains(change)) {
            self.last_at = now;
        }
        self.changes = changes;
        !self.changes.is_empty() && (now >= self.last_at + QUIET || now >= self.first_at + COLLECT_MAX)
    }
}
