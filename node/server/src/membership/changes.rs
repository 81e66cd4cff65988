//! Accepts membership changes, such as joins and removals, passes them to the voters, and records what was decided.
//!
//! An operator or a new node can request a change at any member. One voter, here called the *driver*, proposes the
//! topologies that carry it out. The driver knows only what the members tell it, so any other voter can replace it
//! (G17). Say an operator asks n3 to remove n5, and n1 is the driver:
//!
//! 1. n3 checks the request and keeps it ([`Member::request_change`]; for a join, [`Member::answer_join`]).
//! 2. Each member sends n1 a *report*, with its pending requests, the topology that it has installed, and the
//!    partitions that it has copied. n3's report has the removal.
//! 3. n1 summarises the reports as [`TopologyFacts`], and proposes the next topology. Steps 2 and 3 repeat until n5's
//!    partitions have moved ([`Member::tick_changes`]).
//! 4. Whenever a topology comes into force, each member records in its event history what has changed
//!    ([`Member::note_changes`]).
//!
//! These are methods of `Member`, the membership task's state. Its field `task` has the node's other services, and
//! `chain` is this node's part in the decisions on the topology. `chain.reports` keeps both the requests made at this
//! node and, on the driver, the members' reports.
//!
//! A topology passes three stages on each node:
//!
//! - It is *decided*, and this node has heard of it: `chain.decisions.known()`.
//! - It is *in force*, so new requests use it: `topology()`.
//! - It is *installed*, once the operations under earlier topologies have finished: `chain.installation.installed`.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_gossip::bootstrap::Admission;
use rondo_gossip::decisions::{Decided, Report, RequestedChange};
use rondo_gossip::upgrade::refuse_join;
use rondo_gossip::{Message, NodeInfo};
use rondo_ring::regions::{region_of, zone_within};
use rondo_ring::topology::{Change, ChangeRefused, PartitionCopied, Role, TopologyFacts};
use rondo_ring::{ClusterVersion, Liveness, NodeId, ReplicationFactor, Topology};
use rondo_simulation::mutant;

use super::durable::HasDurableState;
use super::member::Member;
use crate::base::events::{EventKind, EventLog, changes_between, resizes_between};
use crate::membership::refusals::{ChangeError, check_liveness};

/// Interval at which a node checks whether it has something to report or to propose.
const STEP_INTERVAL: Duration = Duration::from_millis(100);

impl Member {
    /// Accepts a change that was requested at this node, or refuses it. The next report takes it to the driver.
    pub(super) fn request_change(&mut self, requested: RequestedChange) -> Result<(), ChangeError> {
        let now = self.now();
        let view = self.task.published.load().view.clone().ok_or(ChangeError::NotServing)?;

        // The change must be allowed after this node's pending requests, and the right members must be up or down for
        // it.
        self.chain.reports.check(view.topology(), &requested.change)?;
        check_liveness(&view, &requested.change)?;
        let pending = self.chain.reports.changes();
        // No partition may lose a majority of its replicas through this change and the pending ones together.
        // `buckets.in_force()` is the set of every N that some bucket has.
        view.topology().check_majorities(pending, &requested.change, &self.task.buckets.in_force())?;

        tracing::info!(change = ?requested.change, by = requested.by, "a membership change was requested");
        self.chain.reports.request(requested, now);
        // The next `tick_changes` then reports it without waiting for `STEP_INTERVAL`.
        self.chain.next_step = now;
        Ok(())
    }

    /// Like [`request_change`](Self::request_change), but without checks or logging, for a request that the caller
    /// repeats until it is carried out.
    pub(super) fn request_unchecked(&mut self, change: Change, by: String) {
        let now = self.now();
        self.chain.reports.request(RequestedChange { change, by }, now);
    }

    /// Responds to an empty node that asks to join. `highest` is the highest cluster version that its release supports.
    ///
    /// The node keeps asking. Until the voters have made it a member, this passes its request on, and declines with
    /// the reason for the delay.
    pub(super) fn answer_join(&mut self, from: NodeId, info: NodeInfo, highest: ClusterVersion) -> Message {
        let topology = self.topology();
        if !self.serving || info.id != from {
            return Message::Declined(format!("{} is starting", self.task.this.name));
        }
        if let Some(why) = refuse_join(topology, highest) {
            return Message::Declined(why);
        }

        let is_member = topology.member(from).is_some_and(|member| member.role != Role::Lost);
        if is_member {
            return Message::Admitted(Box::new(Admission {
                bootstrap_record: self.bootstrap_record.as_ref().clone(),
                topology: topology.as_ref().clone(),
                members: self.gossip.members().infos(),
            }));
        }

        match self.change_that_admits(&info) {
            Ok(change) => {
                let why = why_join_waits(topology, &info.name, |node| self.is_down(node));
                self.request_unchecked(change, format!("{} at {}", info.name, info.peer_addr));
                Message::Declined(why)
            }
            Err(ChangeRefused::NameTaken(name)) => {
                let holder = self.gossip.members().infos().into_iter().find(|member| member.name == name);
                let address = match holder {
                    Some(member) => member.peer_addr,
                    None => "an unknown address".into(),
                };
                Message::Declined(format!(
                    "the name {name} belongs to a member at {address} that is alive, or not yet marked down"
                ))
            }
            Err(refused) => Message::Declined(refused.to_string()),
        }
    }

    /// Returns the change that makes this new node a member. If a member with the same name is down, the node replaces
    /// it, unless a partition would then have lost a majority of its replicas.
    fn change_that_admits(&self, info: &NodeInfo) -> Result<Change, ChangeRefused> {
        let topology = self.topology();
        let change = topology.admission(info.topology_member(), |node| self.is_down(node))?;
        // The arguments are the pending changes to consider, here none, the new change, and every N that a bucket has.
        topology.check_majorities([], &change, &self.task.buckets.in_force())?;
        Ok(change)
    }

    fn is_down(&self, node: NodeId) -> bool {
        self.liveness(node) == Liveness::Down
    }

    /// Reports to the driver, or proposes the next topology if this node is the driver. Must be called often.
    ///
    /// The main path runs from `build_report` to `send_report_if_due`, or on the driver to `collect_facts` and
    /// `propose_if_due`. Three unrelated jobs share its timer:
    ///
    /// - `agree_on_time` updates the time that the members agree on.
    /// - `fit_layout_to` requests a layout with as many replicas as the buckets need.
    /// - `assess_disk` checks whether this node's disk is an *old copy*, such as a restored snapshot.
    pub(super) fn tick_changes(&mut self, now: Duration) {
        if !self.chain.is_step_due(now) {
            return;
        }
        let topology = self.topology().clone();
        self.agree_on_time();

        let down = self.down_members(&topology);
        // The members that are `out_of_reach` have not connected to this node since it started.
        let is_reached_by_all = self.out_of_reach().all(|node| down.contains(&node));
        // These two are only for `assess_disk`: the members that have told this node what they remember of its disk,
        // and the disk's history of this node's starts.
        let reported_on_disk = self.members_that_reported_on_disk(&topology);
        let starts = self.task.store.peer_disks().starts();
        // The partitions of which this node has received a complete copy.
        let copied = self.task.transfers.copied();

        self.chain.next_step = now + STEP_INTERVAL;
        // If a member is back, this ends any pause between proposals, because there may be a majority again.
        self.chain.note_down(&down, now);
        // The driver gives a node partitions only after it has reported, and writes must be able to reach it from then
        // on. So its reports begin once all live members have connected to it, or after a time limit.
        if is_reached_by_all || self.chain.has_waited_to_be_reached(now) {
            self.chain.reports_to_driver = true;
        }

        // `fit_layout_to` requests a layout with as many replicas for each partition as the largest N of any bucket.
        // Just after a start, this node's bucket properties may be outdated, so it waits until they have caught up
        // (`knows_buckets`). A cluster version without a catalogue does not wait.
        let knows_buckets = self.chain.knows_buckets(self.catalogue.as_ref(), now);
        if knows_buckets || self.catalogue.is_none() {
            self.chain.fit_layout_to(self.task.buckets.n_max(), now);
        }

        let report = self.build_report(&topology, copied, now);
        let driver = self.chain.decisions.driver(&down);
        let mut facts = TopologyFacts { down, ..TopologyFacts::default() };
        if driver == Some(self.task.this.id) {
            facts = self.collect_facts(&topology, report, facts.down, now);
            if knows_buckets {
                // This adds the N that each bucket is to have.
                self.task.buckets.add_wanted(self.chain.decisions.known(), &mut facts);
            }
        } else if let Some(driver) = driver {
            self.send_report_if_due(driver, &topology, report, now);
        }

        // An old copy of the disk may lack this node's votes. If the other members' memories reveal one, the store
        // changes `starts`, and `assess_disk` then stops this node from voting on the topology and the catalogue.
        // Usually nothing is revealed, and it confirms the disk once enough members have told what they remember.
        let catalogue = self.catalogue.as_mut().map(|catalogue| &mut catalogue.machine);
        self.chain.assess_disk(starts, reported_on_disk, catalogue);
        // On the driver, this proposes the next topology. On another node, the facts have only `down`, and this usually
        // does nothing. But a node that abstains because of its disk may vote again only after a new decision, so it
        // proposes an unchanged topology.
        self.chain.propose_if_due(&facts, now);
    }

    /// The members that have told this node everything that they remember of its disk.
    fn members_that_reported_on_disk(&self, topology: &Topology) -> BTreeSet<NodeId> {
        let members = topology.members().iter().map(|member| member.id);
        members.filter(|&node| self.task.store.peer_disks().has_reported_all(node)).collect()
    }

    /// Builds this node's report for the driver, and drops the requests that have expired.
    fn build_report(&mut self, topology: &Topology, copied: Vec<PartitionCopied>, now: Duration) -> Report {
        let installed = self.chain.installation.installed;
        let (mut report, expired) = self.chain.reports.report(topology, installed, copied, now);
        // This node does not vote while its disk may be an old copy that lacks earlier votes.
        report.abstains = !self.chain.decisions.votes();
        // After a change of N, members *shed* (remove) the rows of which they are no longer replicas. This is the epoch
        // of the last change for which this node has done so.
        report.shed = self.task.transfers.shed_epoch();
        // A leaving member must not be released while it has hints, or may still get some.
        if self.stays_for_hints() {
            report.wait_for_hints(self.task.this.id);
        }

        for requested in expired {
            note_dropped(&self.task.history, topology, &requested, &self.task.buckets.in_force());
        }
        report
    }

    fn send_report_if_due(&mut self, driver: NodeId, topology: &Topology, report: Report, now: Duration) {
        if !self.chain.reports_to_driver {
            return;
        }

        // Nothing is sent while the cluster is at rest. An unchanged report is repeated only once a second.
        let driver_needs_report = topology.is_changing() || !report.requested.is_empty() || report.abstains;
        if driver_needs_report && self.chain.reports.mark_sent_if_due(driver, &report, now) {
            self.call_member(driver, Message::Report(Box::new(report)));
        }
    }

    /// Summarises the reports of all members, when this node is the driver.
    fn collect_facts(
        &mut self,
        topology: &Topology,
        own_report: Report,
        down: BTreeSet<NodeId>,
        now: Duration,
    ) -> TopologyFacts {
        if self.chain.reports_to_driver {
            // The driver's own report is stored like those of the other members.
            self.chain.reports.receive_report(self.task.this.id, own_report, now);
        }

        let mut facts = self.chain.reports.facts(self.chain.decisions.known(), down, now);
        let waits_for_everybody = mutant("waits for everybody");
        if waits_for_everybody && !facts.down.is_empty() {
            facts.complete.clear();
        }
        facts.factors_in_force = self.task.buckets.in_force();

        // A leaving member must stay in the topology until it is no longer a voter of the catalogue, whose voters
        // follow those of the topology with a delay. The driver releases a leaving member only once that member is in
        // `facts.installed`, so removing it from there delays its release.
        if let Some(catalogue) = &self.catalogue {
            for voter in catalogue.machine.state().known.voters() {
                if topology.member(*voter).is_some_and(|member| member.role == Role::Leaving) {
                    facts.installed.remove(voter);
                }
            }
        }
        facts
    }

    /// The members that this node believes to be down now.
    pub(super) fn down_members(&self, topology: &Topology) -> BTreeSet<NodeId> {
        let members = topology.members().iter().map(|member| member.id);
        members.filter(|&node| self.gossip.is_down(node)).collect()
    }

    /// Records in the log and the event history what has changed between `before` and the topology in force.
    pub(super) fn note_changes(&self, before: &Topology) {
        // A new member that is catching up does not know when these changes happened.
        if self.is_new && !self.serving {
            return;
        }
        let topology = self.topology();

        // A topology names only the operator who requested the last decision. If this node has skipped decisions, it
        // cannot tell which of the changes that operator asked for, so it names none.
        let old_epoch = before.epoch();
        let new_epoch = topology.epoch();
        // No decision was skipped if the new epoch directly follows the old one. A recovery (`rondo recover`) raises a
        // separate count in the epoch, and is treated as the next decision too.
        let is_next = old_epoch.next_version() == Some(new_epoch) || old_epoch.recovery() < new_epoch.recovery();
        let by = if is_next { topology.requested_by() } else { "" };

        for (kind, subject, detail) in changes_between(before, topology) {
            tracing::info!(%kind, subject, detail, by, "the membership has changed");
            self.task.history.note(kind, &subject, &detail, by);
        }
        for (kind, detail) in resizes_between(before, topology) {
            tracing::info!(%kind, detail, "the replication factor of a bucket is changing");
            self.task.history.note(kind, "", &detail, "");
        }
        if topology.cluster_version() > before.cluster_version() {
            let detail = format!("cluster version {}", topology.cluster_version());
            tracing::info!(detail, "the upgrade is finished: earlier releases can no longer run in this cluster");
            self.task.history.note(EventKind::Upgraded, "", &detail, "");
        }

        // A topology has a `next` layout while partitions move.
        let was_moving = self.serving && before.next().is_some();
        let is_moving = topology.next().is_some();
        if is_moving && !was_moving {
            tracing::info!("partitions have started to move");
        } else if was_moving && !is_moving {
            tracing::info!("all partitions have moved");
        }
    }

    /// Records in the event histories of all members that this node has all its data again.
    pub(super) fn announce_repaired(&self, detail: &str) {
        self.task.history.note_own(EventKind::Repaired, detail);

        for member in self.topology().members() {
            if member.id != self.task.this.id {
                self.call_member(member.id, Message::Repaired(detail.into()));
            }
        }
    }

    /// Records that another member has all its data again.
    pub(super) fn note_repaired(&self, from: NodeId, detail: &str) -> Message {
        if let Some(member) = self.topology().member(from) {
            self.task.history.note(EventKind::Repaired, &member.name, detail, "");
        }
        Message::Ok
    }

    /// Records that this node has joined, if it is new, and warns of settings that differ from the topology. The
    /// settings for region, zone and weight take effect only when a node joins.
    ///
    /// Must be called with the first topology under which this process serves.
    pub(super) fn note_first_topology(&self) {
        let Some(member) = self.topology().member(self.task.this.id) else { return };
        let name = &member.name;
        let zone = &member.zone;
        let weight = member.weight;

        if self.is_new {
            self.task.history.note_own(EventKind::Joined, &format!("zone {zone}, weight {weight}"));
        }

        match (member.region(), region_of(&self.task.this.zone)) {
            (None, Some(set)) => {
                tracing::warn!("this cluster has no regions yet: create the first with `rondo regions {set}=3`")
            }
            (Some(region), Some(set)) if region != set => {
                tracing::warn!(
                    "this member is in region {region}, not {set} as configured: to change its region, it must leave \
                     and join again"
                );
            }
            _ => {}
        }

        let zone = zone_within(zone);
        let set = zone_within(&self.task.this.zone);
        if zone != set {
            tracing::warn!(
                "this member is in zone {zone}, not {set} as configured: to move it, run `rondo zone {name} {set}`"
            );
        }

        if weight != self.task.this.weight {
            let set = self.task.this.weight;
            tracing::warn!(
                "this member has weight {weight}, not {set} as configured: to change it, run `rondo weight {name} \
                 {set}`"
            );
        }
    }
}

/// Records that a requested change has expired before it was decided, with the reason.
fn note_dropped(
    history: &EventLog,
    topology: &Topology,
    requested: &RequestedChange,
    factors: &BTreeSet<ReplicationFactor>,
) {
    let RequestedChange { change, by } = requested;
    let checked = topology.check(change).and_then(|()| topology.check_majorities([], change, factors));
    let why = match checked {
        Ok(()) => "the voters did not decide on it in time".into(),
        Err(refused) => refused.to_string(),
    };
    tracing::warn!(?change, by, why, "a requested change was dropped");

    let member = change.member().and_then(|id| topology.member(id));
    let name = member.map_or("", |member| &member.name);
    history.note(EventKind::Refused, name, &why, by);
}

/// Explains to the empty node with this name why it has not been admitted yet.
fn why_join_waits(topology: &Topology, name: &str, is_down: impl Fn(NodeId) -> bool) -> String {
    let mut down: Vec<&str> = topology
        .voters()
        .iter()
        .filter(|voter| is_down(**voter))
        .filter_map(|voter| topology.member(*voter).map(|member| member.name.as_str()))
        .collect();
    let is_majority_up = 2 * down.len() < topology.voters().len();
    if is_majority_up {
        return "the voters have not decided yet; if that lasts, `rondo status` says what they need".into();
    }

    down.sort_unstable();
    let remark = if down.contains(&name) {
        format!("This node has the name of {name}, but not its disk. ")
    } else {
        String::new()
    };
    format!(
        "no majority of the voters is left. {}Start nodes with the disks of {down}. If those disks are permanently \
         lost, run `rondo recover --lost {down}` against a member that is up",
        remark,
        down = down.join(",")
    )
}
