//! Collects the members' reports, from which the next topology is computed. One voter does that: the live one with the
//! smallest id, called the [`driver`](super::driver).
//!
//! Each member reports the epoch of the topology that it has *installed*: that topology is in force there, and the
//! operations that began under earlier ones have finished. It also reports the partitions that it has copied, and the
//! membership changes that operators or new nodes have requested from it. The driver keeps only the last report of each
//! member, in memory. Members repeat their reports every second, so any other voter can take over as the driver (G17).
//!
//! For example, an operator tells n4 that n5 is to leave. n4 puts that request into every report. The driver waits two
//! seconds for further requests, and proposes a topology in which n5 is leaving. Once that is in force at n4, n4 drops
//! the request.
//!
//! [`Reports`] has both sides:
//!
//! - Every member collects requests with [`Reports::request`], and builds its report with [`Reports::report`]. A
//!   request stays in the report until the topology reflects it, or until it expires.
//! - The driver receives reports with [`Reports::receive_report`], and summarises them with [`Reports::facts`].
//!
//! The reports also tell the driver, in rare cases, that a member *abstains*: it does not vote, because it may have
//! been restored from an old disk and have forgotten votes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_ring::topology::{Change, ChangeRefused, PartitionCopied, TopologyFacts, TopologyMember};
use rondo_ring::{ClusterVersion, Epoch, NodeId, ReplicaSlots, Topology};
use serde::{Deserialize, Serialize};

use super::is_majority;

/// How often a member repeats an unchanged report. The driver may have changed, or may have restarted.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A member that requests a change or abstains keeps repeating its report. So after this time without a report, the
/// driver assumes that the member does neither any more.
const REPORT_AGE_MAX: Duration = Duration::from_secs(5);
/// A voter that abstains for this long is taken to have an old disk. Before that, it may only be waiting for the other
/// members to confirm its disk.
const LOST_VOTES_AFTER: Duration = Duration::from_secs(10);
/// A request that the voters have not carried out after this time is dropped.
const REQUEST_AGE_MAX: Duration = Duration::from_secs(60);
/// An empty node repeats its request to join every 500 ms, and the request is dropped this long after it was last made.
/// If it stayed longer, the node could meanwhile join, leave (which takes at least [`QUIET`]) and exit, and the old
/// request would make it a member again.
const JOIN_AGE_MAX: Duration = QUIET;
/// A request to join counts only once the node has repeated it at least this much later. That shows that the node is
/// still running. A single request may be old, and so may several that arrive together after a pause of this process.
const JOIN_REPEATED_AFTER: Duration = Duration::from_millis(300);
/// A request to *stay* cancels a member's request to leave. It is kept for this time even if the member is not leaving,
/// because the request to leave may have been made at another node, and may not have been carried out yet.
const STAY_MIN: Duration = Duration::from_secs(15);
/// Maximum number of requests at one node.
const REQUESTS_MAX: usize = 256;
/// The driver waits this long for further changes, so that data moves only once for all of them.
const QUIET: Duration = Duration::from_secs(2);
/// The driver collects changes for no longer than this, however many arrive.
const COLLECT_MAX: Duration = Duration::from_secs(10);
/// Maximum length of the text that names those who requested a change.
const REQUESTED_BY_CHARS_MAX: usize = 1_000;

/// A requested membership change.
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
    /// The epoch of the topology that the member has installed.
    pub installed: Epoch,
    /// The partitions that the member has copied completely.
    pub complete: Vec<PartitionCopied>,
    /// The changes that were requested at this member, and that its topology does not reflect yet.
    pub requested: Vec<RequestedChange>,
    /// Whether the member does not vote, because its disk may lack votes (G14).
    pub abstains: bool,
    /// When a replication factor changes, members *shed* the rows that they are no longer replicas of. This is the
    /// epoch of the [change](Topology::shedding) for which the member has finished doing so.
    pub shed: Option<Epoch>,
}

impl Report {
    /// Asks the driver not to remove this leaving member from the cluster yet, because it still has hints.
    ///
    /// The report has no field for this. It contains a request that the member itself leaves, although the member is
    /// already leaving. That is not taken for a new change, so the drivers of earlier releases simply ignore it.
    pub fn wait_for_hints(&mut self, this: NodeId) {
        self.requested.push(RequestedChange { change: Change::Leave(this), by: String::new() });
    }

    fn waits_for_hints(&self, sender: NodeId) -> bool {
        self.requested.iter().any(|requested| requested.change == Change::Leave(sender))
    }
}

/// The reports that this node sends, and those that it has received as the driver.
///
/// Every member uses the fields up to `sent`, and the methods up to `mark_sent_if_due`. The rest is the driver's side.
#[derive(Clone, Debug, Default)]
pub struct Reports {
    /// The changes that were requested here.
    requested: Vec<OpenRequest>,
    /// The cluster version under which those changes were requested.
    requested_under: ClusterVersion,
    /// This node's last report.
    sent: Option<SentReport>,
    /// The last report of each member.
    received: BTreeMap<NodeId, ReceivedReport>,
    /// Since when each member has reported, without interruption and under the same topology, that it abstains. An
    /// entry stays when the member stops, so it counts only together with the last report: see `abstention`.
    abstains_since: BTreeMap<NodeId, Duration>,
    collected: CollectedChanges,
    membership: ObservedMembership,
}

#[derive(Clone, Debug)]
struct SentReport {
    driver: NodeId,
    report: Report,
    repeat_at: Duration,
}

#[derive(Clone, Debug)]
struct ReceivedReport {
    report: Report,
    arrived_at: Duration,
}

impl ReceivedReport {
    fn is_fresh(&self, now: Duration) -> bool {
        now < self.arrived_at + REPORT_AGE_MAX
    }
}

/// A change that was requested at this node.
#[derive(Clone, Debug)]
struct OpenRequest {
    requested: RequestedChange,
    first_requested_at: Duration,
    last_requested_at: Duration,
}

impl OpenRequest {
    fn is_join(&self) -> bool {
        matches!(self.requested.change, Change::Join(_) | Change::Replace { .. })
    }

    /// Whether the request goes into the report. A request to join must have been repeated first.
    fn is_reportable(&self) -> bool {
        !self.is_join() || self.last_requested_at >= self.first_requested_at + JOIN_REPEATED_AFTER
    }

    fn is_expired(&self, now: Duration) -> bool {
        let age_max = if self.is_join() { JOIN_AGE_MAX } else { REQUEST_AGE_MAX };
        now >= self.last_requested_at + age_max
    }

    /// Whether this is a recent request to stay, which may have overtaken the request to leave that it cancels.
    fn is_recent_stay(&self, now: Duration) -> bool {
        matches!(self.requested.change, Change::Stay(_)) && now < self.last_requested_at + STAY_MIN
    }
}

/// The changes that the driver holds back while it waits for further ones.
#[derive(Clone, Debug, Default)]
struct CollectedChanges {
    changes: Vec<Change>,
    /// When the first of the changes arrived.
    first_at: Duration,
    /// When the latest new change arrived.
    last_at: Duration,
}

/// What this node, as the driver, has last seen of the members, the replica slots and the cluster version.
///
/// Its only purpose is `unchanged_since`. If n5 became a leaving member in epoch 7, and the epochs 8 and 9 have only
/// moved partitions, that is 7. A member that has installed 7 then knows the present membership.
#[derive(Clone, Debug, Default)]
struct ObservedMembership {
    /// The epoch of the last topology that was observed.
    epoch: Epoch,
    members: Vec<TopologyMember>,
    /// The replica slots.
    places: ReplicaSlots,
    version: ClusterVersion,
    /// The epoch of the last topology that may have changed the members, the replica slots or the cluster version.
    unchanged_since: Epoch,
}

impl Reports {
    /// Checks whether this change is allowed after those that were requested at this node before.
    pub fn check(&self, topology: &Topology, change: &Change) -> Result<(), ChangeRefused> {
        if self.requested.len() >= REQUESTS_MAX {
            return Err(ChangeRefused::TooMany(REQUESTS_MAX));
        }

        // A change *supersedes* an earlier one that sets the same property, as "n5 stays" does "n5 leaves".
        let earlier_changes = self.changes().filter(|earlier| !change.supersedes(earlier));
        topology.check_after(earlier_changes, change)
    }

    /// The changes that were requested at this node, and are not carried out yet.
    pub fn changes(&self) -> impl Iterator<Item = &Change> {
        self.requested.iter().map(|open| &open.requested.change)
    }

    /// Notes that a change was requested at this node, in place of earlier requests that it supersedes.
    pub fn request(&mut self, requested: RequestedChange, now: Duration) {
        // A repeated request keeps the time at which it was first made.
        let same =
            self.requested.iter().find(|open| open.requested.change == requested.change && !open.is_expired(now));
        let first_requested_at = match same {
            Some(open) => open.first_requested_at,
            None => now,
        };

        self.requested.retain(|open| !requested.change.supersedes(&open.requested.change));
        if self.requested.len() < REQUESTS_MAX {
            self.requested.push(OpenRequest { requested, first_requested_at, last_requested_at: now });
        }
    }

    /// Returns whether changes that were requested at this node may still be carried out.
    pub fn has_requests(&self) -> bool {
        !self.requested.is_empty()
    }

    /// Builds this node's report. Also returns the requests that have expired, and forgets them.
    ///
    /// `topology` is in force here, and `installed` can still be an earlier epoch. The caller fills in `abstains` and
    /// `shed`.
    pub fn report(
        &mut self,
        topology: &Topology,
        installed: Epoch,
        complete: Vec<PartitionCopied>,
        now: Duration,
    ) -> (Report, Vec<RequestedChange>) {
        // When the cluster version has changed, drop the requests to join: their nodes may not support the new version
        // (G18). A node that does asks again.
        if self.requested_under != topology.cluster_version() {
            self.requested_under = topology.cluster_version();
            self.requested.retain(|open| !open.is_join());
        }

        // Forget the requests that the topology already reflects (`is_carried_out`), and then those that have expired.
        // A recent "n5 stays" is kept although n5 is not leaving, in case an earlier "n5 leaves" is still on its way.
        self.requested.retain(|open| open.is_recent_stay(now) || !topology.is_carried_out(&open.requested.change));
        let expired = self.requested.extract_if(.., |open| open.is_expired(now)).map(|open| open.requested).collect();

        let reportable = self.requested.iter().filter(|open| open.is_reportable());
        let requested = reportable.map(|open| open.requested.clone()).collect();
        let report = Report { installed, complete, requested, ..Report::default() };
        (report, expired)
    }

    /// Returns whether the report must be sent to this driver now, and if so, notes it as sent. A report is due if it
    /// is new to the driver, or was last sent a second ago.
    pub fn mark_sent_if_due(&mut self, driver: NodeId, report: &Report, now: Duration) -> bool {
        if let Some(sent) = &self.sent {
            let is_unchanged = sent.driver == driver && sent.report == *report;
            if is_unchanged && now < sent.repeat_at {
                return false;
            }
        }

        self.sent = Some(SentReport { driver, report: report.clone(), repeat_at: now + REPEAT_INTERVAL });
        true
    }

    /// Takes the report of a member.
    pub fn receive_report(&mut self, from: NodeId, report: Report, now: Duration) {
        let begins_to_abstain = report.abstains && self.abstention(from, report.installed, now).is_none();
        if begins_to_abstain {
            self.abstains_since.insert(from, now);
        }

        self.received.insert(from, ReceivedReport { report, arrived_at: now });
    }

    /// Whether so many voters have old disks that the rest are not a majority. A voter with an old disk votes again
    /// only after a new decision (G14), and no decision is possible without a majority. So such a cluster needs a
    /// *recovery*, a decision by all members.
    pub fn have_most_lost_votes(&self, topology: &Topology, now: Duration) -> bool {
        let mut able = BTreeSet::new();
        for &voter in topology.voters() {
            let abstention = self.abstention(voter, topology.epoch(), now);
            if abstention.is_none_or(|time| time < LOST_VOTES_AFTER) {
                able.insert(voter);
            }
        }

        !is_majority(&able, topology.voters())
    }

    /// For how long a member has abstained under the topology with this epoch. `None` unless its last report is fresh,
    /// is from that epoch, and says that it abstains.
    fn abstention(&self, node: NodeId, epoch: Epoch, now: Duration) -> Option<Duration> {
        let last = self.received.get(&node)?;
        let still_abstains = last.report.abstains && last.report.installed == epoch && last.is_fresh(now);
        if !still_abstains {
            return None;
        }

        let since = self.abstains_since.get(&node)?;
        Some(last.arrived_at.saturating_sub(*since))
    }

    /// Summarises the reports as the facts from which this node, as the driver, computes the next topology.
    pub fn facts(&mut self, topology: &Topology, down: BTreeSet<NodeId>, now: Duration) -> TopologyFacts {
        self.received.retain(|node, _| topology.member(*node).is_some());
        self.abstains_since.retain(|node, _| topology.member(*node).is_some());

        // The membership does not change while a live member abstains. A change also chooses the voters anew, and could
        // choose that member. If most of the new voters abstained, the cluster could never decide again.
        let mut requested = self.changes_due(topology, now);
        if self.does_live_member_abstain(&down, now) {
            requested.clear();
        }

        let requested_by = name_requesters(&requested);
        let changes = requested.into_iter().map(|requested| requested.change).collect();
        let mut facts = TopologyFacts { changes, requested_by, down, ..TopologyFacts::default() };

        for (&node, ReceivedReport { report, .. }) in &self.received {
            facts.installed.insert(node, report.installed);
            facts.complete.extend(&report.complete);
            if let Some(resize) = report.shed {
                facts.shed.insert(node, resize);
            }
            if report.waits_for_hints(node) {
                facts.with_hints.insert(node);
            }
        }
        facts
    }

    fn does_live_member_abstain(&self, down: &BTreeSet<NodeId>, now: Duration) -> bool {
        self.received.iter().any(|(node, last)| last.is_fresh(now) && last.report.abstains && !down.contains(node))
    }

    /// The requested changes that are still to be carried out. It returns none while further ones are being collected.
    fn changes_due(&mut self, topology: &Topology, now: Duration) -> Vec<RequestedChange> {
        self.membership.observe(topology);

        let mut open = Vec::new();
        for last in self.received.values() {
            // Ignore the requests of a member that has not installed the present membership. Otherwise:
            //
            // 1. n4 requests "n5 leaves". That is carried out, but n4 does not learn of it.
            // 2. "n5 stays" is requested elsewhere, and reverses the change.
            // 3. n4 repeats its request, and n5 would leave again.
            let is_informed = last.report.installed >= self.membership.unchanged_since;
            if !last.is_fresh(now) || !is_informed {
                continue;
            }

            for requested in &last.report.requested {
                if !topology.is_carried_out(&requested.change) && topology.check(&requested.change).is_ok() {
                    open.push(requested.clone());
                }
            }
        }

        let changes = open.iter().map(|requested| requested.change.clone()).collect();
        let are_due = self.collected.collect(changes, now);
        if are_due { open } else { Vec::new() }
    }
}

/// Lists who requested these changes, each name once, for the event history.
fn name_requesters(requested: &[RequestedChange]) -> String {
    let unique: BTreeSet<&str> = requested.iter().map(|requested| requested.by.as_str()).collect();
    let names: Vec<&str> = unique.into_iter().collect();
    names.join(", ").chars().take(REQUESTED_BY_CHARS_MAX).collect()
}

impl ObservedMembership {
    /// Takes the current topology.
    fn observe(&mut self, topology: &Topology) {
        // Topologies that this node has missed may have changed the members and changed them back.
        let has_missed_some = topology.epoch().0 > self.epoch.0 + 1;
        self.epoch = topology.epoch();

        let differs = topology.members() != self.members
            || *topology.places() != self.places
            || topology.cluster_version() != self.version;
        if has_missed_some || differs {
            self.members = topology.members().to_vec();
            self.places = topology.places().clone();
            self.version = topology.cluster_version();
            self.unchanged_since = topology.epoch();
        }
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

        if self.changes.is_empty() {
            return false;
        }
        now >= self.last_at + QUIET || now >= self.first_at + COLLECT_MAX
    }
}
