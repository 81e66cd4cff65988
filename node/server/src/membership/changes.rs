//! Changes of the members: what operators and new nodes request here, what this node reports to the voter that drives the
//! moves, and what that voter makes of it.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_gossip::bootstrap::Admission;
use rondo_gossip::decisions::{Decided, RequestedChange};
use rondo_gossip::upgrade::refuse_join;
use rondo_gossip::{Message, NodeInfo};
use rondo_ring::regions::{region_of, zone_within};
use rondo_ring::topology::{Change, ChangeRefused, Facts, Role};
use rondo_ring::{ClusterVersion, Liveness, NodeId, ReplicationFactor, Topology};
use rondo_simulation::mutant;

use super::durable::HasDurableState;
use super::member::Member;
use crate::base::events::{EventKind, EventLog, changes_between, resizes_between};
use crate::membership::refusals::{ChangeError, check_liveness};

/// Interval at which a node checks whether it has something to report or to propose.
const STEP: Duration = Duration::from_millis(100);

impl Member {
    /// Notes a change that was requested at this node, unless it is refused. The next report takes it to the driver.
    pub(super) fn request_change(&mut self, requested: RequestedChange) -> Result<(), ChangeError> {
        let (now, view) = (self.now(), self.task.published.load().view.clone().ok_or(ChangeError::NotServing)?);
        self.chain.reports.check(view.topology(), &requested.change)?;
        check_liveness(&view, &requested.change)?;
        view.topology().check_majorities(
            self.chain.reports.changes(),
            &requested.change,
            &self.task.buckets.in_force(),
        )?;
        tracing::info!(change = ?requested.change, by = requested.by, "a membership change was requested");
        self.chain.reports.request(requested, now);
        self.chain.next_step = now;
        Ok(())
    }

    /// Passes on the request of an empty node, until the topology names it as a member.
    pub(super) fn answer_join(&mut self, from: NodeId, info: NodeInfo, highest: ClusterVersion) -> Message {
        let (topology, gossip) = (self.topology(), &self.gossip);
        if !self.serving || info.id != from {
            return Message::Declined(format!("{} is starting", self.task.this.name));
        }
        if let Some(why) = refuse_join(topology, highest) {
            return Message::Declined(why);
        }
        if topology.member(from).is_some_and(|member| member.role != Role::Lost) {
            let (bootstrap_record, topology) = (self.bootstrap_record.as_ref().clone(), topology.as_ref().clone());
            return Message::Admitted(Box::new(Admission {
                bootstrap_record,
                topology,
                members: gossip.members().infos(),
            }));
        }
        let is_down = |node| self.liveness(node) == Liveness::Down;
        let is_safe = |change| topology.check_majorities([], &change, &self.task.buckets.in_force()).map(|()| change);
        match topology.admission(info.topology_member(), is_down).and_then(is_safe) {
            Ok(change) => {
                let why = obstacle(topology, &info.name, is_down);
                self.request_once(change, format!("{} at {}", info.name, info.peer_addr));
                Message::Declined(why)
            }
            Err(ChangeRefused::NameTaken(name)) => {
                let holder = gossip.members().infos().into_iter().find(|member| member.name == name);
                let address = holder.map_or_else(|| "an unknown address".into(), |member| member.peer_addr);
                Message::Declined(format!(
                    "the name {name} belongs to a member at {address} that is alive, or not yet marked down"
                ))
            }
            Err(refused) => Message::Declined(refused.to_string()),
        }
    }

    /// Like [`request_change`](Self::request_change), for a request that is repeated all the time.
    pub(super) fn request_once(&mut self, change: Change, by: String) {
        let now = self.now();
        self.chain.reports.request(RequestedChange { change, by }, now);
    }

    /// Reports to the driver, or proposes what is due if this node is the driver.
    pub(super) fn tick_changes(&mut self, now: Duration) {
        if !self.chain.is_due(now) {
            return;
        }
        let topology = self.topology().clone();
        let members = || topology.members().iter().map(|member| member.id);
        self.agree_on_time();
        let down = self.down_members(&topology);
        let is_reached = self.out_of_reach().all(|node| down.contains(&node));
        let reported = members().filter(|&node| self.task.store.peer_disks().has_reported_all(node)).collect();
        let (starts, complete) = (self.task.store.peer_disks().starts(), self.task.transfers.copied());
        self.chain.next_step = now + STEP;
        self.chain.note_down(&down, now);
        self.chain.note_reached(is_reached, now);
        let knows_buckets = self.chain.knows_buckets(self.catalogue.as_ref(), now);
        if knows_buckets || self.catalogue.is_none() {
            self.chain.fit_table(self.task.buckets.n_max(), now);
        }
        let installed = self.chain.installation.installed;
        let (mut report, late) = self.chain.reports.report(&topology, installed, complete, now);
        (report.abstains, report.shed) = (!self.chain.decisions.votes(), self.task.transfers.shed());
        if self.stays_for_hints() {
            report.wait_for_hints(self.task.this.id);
        }
        for requested in late {
            note_dropped(&self.task.history, &topology, &requested, &self.task.buckets.in_force());
        }
        let driver = self.chain.decisions.driver(&down);
        let mut facts = Facts { down, ..Facts::default() };
        if driver == Some(self.task.this.id) {
            if self.chain.reports_to_driver {
                self.chain.reports.take(self.task.this.id, report, now);
            }
            facts = self.chain.reports.facts(self.chain.decisions.known(), facts.down, now);
            facts.complete.retain(|_| !mutant("waits for everybody") || facts.down.is_empty());
            facts.factors_in_force = self.task.buckets.in_force();
            // A member that leaves stays until the catalogue has other voters.
            let voters = self.catalogue.iter().flat_map(|catalogue| catalogue.machine.state().known.voters());
            for voter in voters.filter(|voter| topology.member(**voter).is_some_and(|m| m.role == Role::Leaving)) {
                facts.installed.remove(voter);
            }
            if knows_buckets {
                self.task.buckets.add_wanted(self.chain.decisions.known(), &mut facts);
            }
        } else if let Some(driver) = driver
            && self.chain.reports_to_driver
            && (topology.is_changing() || !report.requested.is_empty() || report.abstains)
            && self.chain.reports.is_due(driver, &report, now)
        {
            self.call_member(driver, Message::Report(Box::new(report)));
        }
        self.chain.assess_disk(starts, reported, self.catalogue.as_mut().map(|catalogue| &mut catalogue.machine));
        self.chain.step(&facts, now);
    }

    /// The members that this node believes to be down now.
    pub(super) fn down_members(&self, topology: &Topology) -> BTreeSet<NodeId> {
        let members = topology.members().iter().map(|member| member.id);
        members.filter(|&node| self.gossip.is_down(node)).collect()
    }

    /// Records what a new topology has changed about the members. A new member does not know when that was.
    pub(super) fn note_changes(&self, before: &Topology) {
        if self.is_new && !self.serving {
            return;
        }
        let topology = self.topology();
        // Only the last of several decisions says who requested it.
        let (old, new) = (before.epoch(), topology.epoch());
        let is_next = old.next_version() == Some(new) || old.recovery() < new.recovery();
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
        match (self.serving && before.next().is_some(), topology.next().is_some()) {
            (false, true) => tracing::info!("partitions have started to move"),
            (true, false) => tracing::info!("all partitions have moved"),
            _ => {}
        }
    }

    /// Lets the event histories of all members know that this node has all its data again.
    pub(super) fn tell_repaired(&self, detail: &str) {
        self.task.history.note_own(EventKind::Repaired, detail);
        let others = self.topology().members().iter().map(|member| member.id);
        for member in others.filter(|&id| id != self.task.this.id) {
            self.call_member(member, Message::Repaired(detail.into()));
        }
    }

    /// Records that another member has all its data again.
    pub(super) fn note_repaired(&self, from: NodeId, detail: &str) -> Message {
        if let Some(member) = self.topology().member(from) {
            self.task.history.note(EventKind::Repaired, &member.name, detail, "");
        }
        Message::Ok
    }

    /// Records that this node has joined, and compares its settings, which count only then. Must be called with the first
    /// topology that the node serves.
    pub(super) fn note_first(&self) {
        let Some(member) = self.topology().member(self.task.this.id) else { return };
        let (name, zone, weight) = (&member.name, &member.zone, member.weight);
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
        let (zone, set) = (zone_within(zone), zone_within(&self.task.this.zone));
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

/// Records that a requested change was given up, with the reason.
fn note_dropped(
    history: &EventLog,
    topology: &Topology,
    requested: &RequestedChange,
    factors: &BTreeSet<ReplicationFactor>,
) {
    let RequestedChange { change, by } = requested;
    let why = topology.check(change).and_then(|()| topology.check_majorities([], change, factors)).err();
    let why = why.map_or_else(|| "the voters did not decide on it in time".into(), |refused| refused.to_string());
    tracing::warn!(?change, by, why, "a requested change was dropped");
    let member = change.member().and_then(|id| topology.member(id)).map_or("", |member| &member.name);
    history.note(EventKind::Refused, member, &why, by);
}

/// Why the request of the empty node with this name is not carried out yet.
fn obstacle(topology: &Topology, name: &str, is_down: impl Fn(NodeId) -> bool) -> String {
    let mut down: Vec<&str> = topology
        .voters()
        .iter()
        .filter(|voter| is_down(**voter))
        .filter_map(|voter| topology.member(*voter).map(|member| member.name.as_str()))
        .collect();
    if 2 * down.len() < topology.voters().len() {
        return "the voters have not decided yet; if that lasts, `rondo status` says what they need".into();
    }
    down.sort_unstable();
    format!(
        "no majority of the voters is left. {}Start nodes with the disks of {down}. If those disks are permanently \
         lost, run `rondo recover --lost {down}` against a member that is up",
        if down.contains(&name) {
            format!("This node has the name of {name}, but not its disk. ")
        } else {
            String::new()
        },
        down = down.join(",")
    )
}
