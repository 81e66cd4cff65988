//! Decides whether a member is up, suspect or down.
//!
//! 1. A node *accuses* a member that it could not reach (`probe.rs`), and gossip spreads the accusation. A member is
//!    suspect while it is accused, or has been silent for unusually long.
//! 2. An accusation refers to one *stamp*, which is the version of the member's record. A live member that hears of the
//!    accusation refutes it by publishing a record with a higher stamp.
//! 3. If the accusation stands for long enough, an accuser marks the member down. The more accusers, the sooner: by
//!    default after 3.5 s if one other node *confirms* the accusation by accusing too, and after 2 s if two do.
//!
//! One broken link or one isolated zone must not bring a member down. So step 3 needs two accusers, and they must be in
//! two zones if the nodes that are up span several (G8). A node that sees no other node up cannot find a second
//! accuser. It treats the member as *locally down*, and does not spread that verdict.
//!
//! A node that is slow itself would accuse healthy members. So `local_health` counts the signs of that as penalty
//! points, and each point lengthens the wait in step 3.
//!
//! `members` has the accusers of each member, as gossip spreads them, and `accusations` has the timers of this node's
//! own accusations. `updates.push` queues a member's state to be spread. `self.now()` is the *running time*: a clock
//! that stands still while this process is paused.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_ring::{Liveness, NodeId};

use super::Gossip;
use super::members::ACCUSERS_MIN;
use super::options::FAN_OUT;
use crate::records::node_info::RecordVersion;

/// Each further accuser shortens the time until a member is marked down, up to this many besides this node.
const CONFIRMATIONS_MAX: usize = 2;
/// The accusers must span this many zones, if the nodes that are up do.
const ACCUSER_ZONES_MIN: usize = 2;
/// The φ detector assumes at least this standard deviation of the times between a member's messages, in percent of the
/// heartbeat interval. Even a healthy machine is busy at times.
const DEVIATION_PERCENT: u64 = 40;

/// This node's own accusation against a member that it could not reach.
#[derive(Clone, Copy, Debug)]
pub(super) struct Accusation {
    /// The stamp of the member's record that the accusation refers to.
    stamp: RecordVersion,
    /// When the accusation began.
    pub(super) since: Duration,
    /// When this node next tries to reach the member.
    pub(super) next_probe: Duration,
}

impl Gossip {
    /// What this node believes about a member, from its own messages and from updates of other nodes. The caller
    /// combines it with the results of requests.
    pub fn liveness(&self, node: NodeId, now: Duration) -> Liveness {
        self.liveness_at(node, self.pauses.running_time(now))
    }

    /// Whether [`liveness`](Self::liveness) is `Down`, which is cheaper to compute. An unknown node counts as down.
    pub fn is_down(&self, node: NodeId) -> bool {
        if node == self.members.this().id {
            return false;
        }

        match self.members.get(node) {
            Some(member) => member.down || self.locally_down.contains(&node),
            None => true,
        }
    }

    /// Like [`liveness`](Self::liveness), but takes the running time.
    pub(super) fn liveness_at(&self, node: NodeId, running_time: Duration) -> Liveness {
        if node == self.members.this().id {
            return Liveness::Up;
        }
        if self.is_down(node) {
            return Liveness::Down;
        }

        let is_accused = self.members.get(node).is_none_or(|member| !member.accusers.is_empty());
        // `cut_off` has the members whose paths lose large packets. This node does not gossip with them.
        if self.cut_off.contains(&node) || is_accused || self.is_silent(node, running_time) {
            return Liveness::Suspect;
        }

        Liveness::Up
    }

    /// Whether a member has been silent for unusually long, according to the φ failure detector. Judging by the
    /// member's earlier messages, one silence in 10^φ is as long as the present one.
    fn is_silent(&self, node: NodeId, running_time: Duration) -> bool {
        let Some(arrivals) = self.arrivals.get(&node) else { return true };

        // The statistics may stem from a smaller cluster, in which the member was contacted more often. So the member
        // always gets the time that this node takes to contact every member once, and a quarter more.
        let normal_silence = self.rotation_time() * 5 / 4;
        if arrivals.waited(running_time) <= normal_silence {
            return false;
        }

        let deviation_min_ms = (self.options.heartbeat_ms * DEVIATION_PERCENT / 100) as f64;
        arrivals.phi(running_time, deviation_min_ms) >= f64::from(self.options.suspect_phi)
    }

    /// Whether to accept another node's claim that a member is down. The claim needs checking, because nodes that were
    /// cut off from the cluster have marked all others down, and spread that when they come back (G8).
    pub(super) fn believes_down(&self, node: NodeId, new_accusers: &[NodeId]) -> bool {
        // This node has recently heard from the member itself.
        if let Some(arrivals) = self.arrivals.get(&node)
            && let Some(silence) = arrivals.silence(self.now())
            && silence < self.options.suspicion_min()
        {
            return false;
        }

        let known_accusers: &[NodeId] = match self.members.get(node) {
            Some(member) => &member.accusers,
            None => &[],
        };
        let accusers = new_accusers.iter().chain(known_accusers).copied();
        if self.count_zones(accusers.clone()) > 1 {
            return true;
        }

        // The accusers are all in one zone, which may have been cut off. This node believes them only if it is in that
        // zone too.
        let this = self.members.this().id;
        self.count_zones(accusers.chain([this])) == 1
    }

    /// Accuses a member that neither this node nor `other_accusers` could reach.
    pub(super) fn accuse(&mut self, node: NodeId, other_accusers: Vec<NodeId>) {
        let Some(member) = self.members.get(node) else { return };
        if member.down {
            return;
        }

        let now = self.now();
        let next_probe = now + self.options.heartbeat();
        let accusation = Accusation { stamp: member.info.stamp(), since: now, next_probe };
        self.accusations.entry(node).or_insert(accusation);

        let mut accusers = other_accusers;
        accusers.push(self.members.this().id);
        self.members.accuse(node, &accusers);
        self.updates.push(node);
    }

    /// Reacts when gossip brings new accusations against a member.
    pub(super) fn on_accused(&mut self, node: NodeId) {
        let Some(member) = self.members.get(node) else { return };
        if member.down {
            self.accusations.remove(&node);
            return;
        }

        // This node is among the accusers, possibly because it probed the member for another node. It keeps an
        // accusation of its own, and so goes on probing.
        if member.accusers.contains(&self.members.this().id) {
            let now = self.now();
            let accusation = Accusation { stamp: member.info.stamp(), since: now, next_probe: now };
            self.accusations.entry(node).or_insert(accusation);
            return;
        }

        // Otherwise it may probe the member itself. The odds are such that about three nodes do, in a cluster of any
        // size.
        let is_chosen = self.random.index(self.members.others().len()) < FAN_OUT as usize;
        if is_chosen && !self.probes.contains_key(&node) {
            self.probe(node);
        }
    }

    /// Drops the accusation against a member that has published a newer record.
    pub(super) fn on_cleared(&mut self, node: NodeId) {
        self.locally_down.remove(&node);
        self.probes.remove(&node);
        let Some(accusation) = self.accusations.remove(&node) else { return };

        // The incarnation is the part of a stamp that a restart raises. If it is unchanged, the member was alive all
        // the time, so the accusation suggests that this node is slow.
        let was_alive = self.members.info(node).is_some_and(|info| info.incarnation == accusation.stamp.incarnation);
        if was_alive {
            self.local_health.add_points(1);
        }
    }

    /// Marks members down if this node's accusations against them have stood for long enough.
    pub(super) fn check_accusations(&mut self) {
        let now = self.now();

        let mut due = Vec::new();
        for (&node, accusation) in &self.accusations {
            if now.saturating_sub(accusation.since) >= self.options.suspicion_min() {
                due.push(node);
            }
        }
        if due.is_empty() {
            return;
        }

        let members_up = self.members_up();
        for node in due {
            self.check_accusation(node, &members_up);
        }
    }

    /// Decides on one accusation that has stood for at least the minimum time. `members_up` does not include this node.
    fn check_accusation(&mut self, node: NodeId, members_up: &[NodeId]) {
        let accusation = self.accusations[&node];
        let Some(member) = self.members.get(node) else { return };
        let accused_for = self.now().saturating_sub(accusation.since);

        // The accusation is obsolete: the member is already down, or has refuted it.
        if member.down || member.info.stamp() != accusation.stamp {
            self.accusations.remove(&node);
            return;
        }

        // No other node can confirm the accusation, so the member can be down only for this node.
        if members_up.is_empty() {
            if accused_for >= self.options.suspicion_max() {
                self.accusations.remove(&node);
                self.locally_down.insert(node);
            }
            return;
        }

        let this = self.members.this().id;
        let confirmations = member.accusers.iter().filter(|&&accuser| accuser != this).count();
        let expected_confirmations = CONFIRMATIONS_MAX.min(members_up.len());
        let suspicion = self.options.suspicion(confirmations, expected_confirmations);
        if accused_for < suspicion * self.local_health.timeout_factor() {
            return;
        }

        if !self.has_enough_accusers(&member.accusers, members_up) {
            return;
        }

        let is_newly_down = self.members.mark_down(node);
        if is_newly_down {
            self.accusations.remove(&node);
            self.updates.push(node);
        }
    }

    /// Whether there are two accusers, counting this node. If the nodes that are up span several zones, the accusers
    /// must span two (G8).
    fn has_enough_accusers(&self, accusers: &[NodeId], members_up: &[NodeId]) -> bool {
        let this = self.members.this().id;
        let accusers: BTreeSet<_> = accusers.iter().copied().chain([this]).collect();

        let zones_up = self.count_zones(members_up.iter().copied().chain([this]));
        let zones_needed = zones_up.min(ACCUSER_ZONES_MIN);

        accusers.len() >= ACCUSERS_MIN && self.count_zones(accusers.into_iter()) >= zones_needed
    }

    fn count_zones(&self, nodes: impl Iterator<Item = NodeId>) -> usize {
        let zones: BTreeSet<_> = nodes.map(|node| self.members.zone(node)).collect();
        zones.len()
    }
}
