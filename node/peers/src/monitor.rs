//! Finds the nodes of a data centre that do not keep up with the others (docs/decisions/0095-slow-nodes.md).
//!
//! Each verdict needs a witness: another peer that has done the same work quickly at the same time. So no node is blamed if all are
//! slow. Probes are sent only while some work is late, which costs a healthy cluster almost nothing.

mod own_disk;
mod probes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::Now;
use rondo_ring::{Measurements, NodeId, Responsiveness};

use crate::TrafficClass::{self, Forward, List, LocalForward, Read, Write};
use crate::client::Network;
use crate::stats::PeerStats;
use crate::times::pace::{Work, of_most};
use own_disk::OwnDisk;
use probes::Probes;

/// The classes for which clients wait.
const FOREGROUND: [TrafficClass; 5] = [Read, Write, Forward, LocalForward, List];
/// The failover delay, in multiples of the usual p95.
const DELAY_P95S: u32 = 3;
/// The longest failover delay, in multiples of the shortest.
const DELAY_GROWTH_MAX: u32 = 8;
/// A peer has stalled only if it is silent for this many times as long as the other nodes have lately been.
const SILENCE_PACES: u32 = 3;
/// A peer is sluggish if its writes keep taking this many times as long as those of the other peers.
const SLUGGISH_FACTOR: u32 = 6;
/// For how long a peer is asked last after a stall.
const RECOVERY: Duration = Duration::from_secs(5);
/// For how long a node leaves the lead to others when it is asked to.
const STEP_DOWN: Duration = Duration::from_secs(3);
/// The number of peers that are asked to be witnesses.
const WITNESSES: usize = 3;

/// The peers in this node's data centre.
type Near<'a> = [(NodeId, &'a PeerStats)];

/// Measures the [`Responsiveness`] of this node and of its near peers.
pub struct Monitor {
    network: Arc<Network>,
    probes: Probes,
    own_disk: OwnDisk,
    /// When each peer that has not recovered yet was last found silent.
    stalled_at: BTreeMap<NodeId, Now>,
    /// The peers that decline the lead at the request of this node, and when they were asked.
    stepped_down_at: BTreeMap<NodeId, Now>,
    is_alert: bool,
}

impl Monitor {
    /// Must be called on the runtime that is to send the probes.
    pub fn new(network: &Arc<Network>) -> Self {
        Self {
            network: network.clone(),
            probes: Probes::new(network),
            own_disk: OwnDisk::default(),
            stalled_at: BTreeMap::new(),
            stepped_down_at: BTreeMap::new(),
            is_alert: false,
        }
    }

    /// Whether a verdict may change at any moment, so that the next check should come early.
    pub fn is_alert(&self) -> bool {
        self.is_alert
    }

    /// Examines the nodes, and sends the probes that are due. Call it at least every 50 ms.
    pub fn check(&mut self) -> Measurements {
        let now = self.network.now();
        let peers = self.network.health().all();
        let near = peers.iter().filter(|(_, stats)| stats.distance().is_zero());
        let near = Vec::from_iter(near.map(|(node, stats)| (*node, &**stats)));
        let delay = self.failover_delay(&near);
        self.probes.forget_old(now);
        self.stalled_at.retain(|_, at| now < *at + RECOVERY);
        self.stepped_down_at.retain(|_, at| now < *at + STEP_DOWN);

        let mut lagging = BTreeMap::new();
        let has_stepped_down = self.network.asked_to_step_down_at.lock().is_some_and(|at| now < at + STEP_DOWN);
        if !self.own_disk.can_write(&self.network, &near, &mut self.probes) || has_stepped_down {
            lagging.insert(self.network.identity().node(), Responsiveness::Stalled);
        }
        self.is_alert = self.own_disk.is_in_doubt();
        for &(node, stats) in &near {
            let waited = FOREGROUND.iter().filter_map(|class| stats.lateness(*class)).max().unwrap_or_default();
            let silence = waited.min(now.saturating_sub(stats.answered_at()));
            let is_stalled = silence >= delay / 2 && self.has_stalled((node, stats), silence, delay, &near);
            let stalled_before = if is_stalled { self.stalled_at.insert(node, now) } else { None };
            let stalls_again = stalled_before.is_some_and(|at| stats.answered_at() >= at);
            if stalls_again || self.is_sluggish((node, stats), &near) {
                self.ask_to_step_down(node, now);
            }
            if is_stalled || self.stepped_down_at.contains_key(&node) {
                lagging.insert(node, Responsiveness::Stalled);
            } else if self.stalled_at.contains_key(&node) {
                lagging.insert(node, Responsiveness::Recovering);
            }
            let is_in_doubt = silence >= delay / 10 || lagging.contains_key(&node);
            self.is_alert |= is_in_doubt && !self.network.evidence(node).suspect();
        }
        Measurements { failover_delay: Some(delay), lagging, full: self.full_nodes(&near) }
    }

    /// A node with a full disk must know whether enough of the others have room for its clients' writes.
    fn full_nodes(&mut self, near: &Near<'_>) -> Vec<NodeId> {
        if !self.network.store.get().is_some_and(|store| store.is_full()) {
            return Vec::new();
        }
        let peers = near.iter().map(|(node, _)| *node).filter(|node| self.probes.is_full(*node));
        peers.chain([self.network.identity().node()]).collect()
    }

    /// A peer that stalls again and again would take the lead back after each stall. If this node merely avoided it, the nodes
    /// would disagree on the leader. So the peer is asked to decline the requests of all nodes.
    fn ask_to_step_down(&mut self, node: NodeId, now: Now) {
        let is_due = self.stepped_down_at.get(&node).is_none_or(|at| now >= *at + STEP_DOWN / 4);
        if is_due && self.probes.ask_to_step_down(node) {
            self.stepped_down_at.insert(node, now);
        }
    }

    /// Whether a peer keeps taking far longer than the others. Under a CPU limit, each pause may be too short for a stall, but a
    /// request with several steps meets them all.
    fn is_sluggish(&self, (node, stats): (NodeId, &PeerStats), near: &Near<'_>) -> bool {
        let noticeable = self.network.options().failover_delay_min * 3 / 4;
        let Some(time) = stats.sustained_write_time().filter(|time| *time >= noticeable) else { return false };
        let others = near.iter().filter(|(other, _)| *other != node);
        let slowest_other = others.filter_map(|(_, stats)| stats.sustained_write_time()).max();
        let pace = self.network.pace(&Work::ALL, |other| other != node);
        slowest_other.is_some_and(|other| time > other * SLUGGISH_FACTOR) && time > 2 * pace
    }

    /// The delay changes in steps, because each change replaces the view.
    fn failover_delay(&self, near: &Near<'_>) -> Duration {
        let least = self.network.options().failover_delay_min;
        // With several data centres, a forwarded write may wait for a far owner.
        let forward = if self.network.health().farthest().is_zero() { Forward } else { LocalForward };
        let p95 = [Read, Write, forward].into_iter().map(|class| usual_p95(near, class)).max().unwrap_or_default();
        let step = least / 2;
        let steps = (p95 * DELAY_P95S).div_duration_f64(step).round() as u32;
        (step * steps).clamp(least, least * DELAY_GROWTH_MAX)
    }

    /// Judges a silent peer. It may be busy with a long operation, so it first gets a probe that takes no time.
    fn has_stalled(
        &mut self,
        (node, stats): (NodeId, &PeerStats),
        silence: Duration,
        delay: Duration,
        near: &Near<'_>,
    ) -> bool {
        if self.stalled_at.get(&node).is_some_and(|at| stats.answered_at() < *at) {
            return true;
        }
        let Some(probed_at) = self.probes.unanswered_since(node, Work::Answer) else {
            let is_late = |class: &TrafficClass| stats.lateness(*class) > Some(2 * usual_p95(near, *class));
            if FOREGROUND.iter().any(is_late) {
                self.probes.send(node, Work::Answer);
            }
            return false;
        };
        // A witness is asked after the peer. If this process had been paused, the peer's answer would be read first.
        let since = probed_at.max(stats.answered_at());
        let mut has_witness = false;
        for witness in witnesses(&self.network, near, node) {
            has_witness |= self.probes.measure(witness, Work::Answer, since).is_some();
        }
        let pace = self.network.pace(&[Work::Answer], |other| other != node);
        has_witness && silence >= delay.max(pace * SILENCE_PACES)
    }
}

/// The p95 of a class at most of the peers, so that one slow peer does not raise it.
fn usual_p95(near: &Near<'_>, class: TrafficClass) -> Duration {
    of_most(near.iter().filter_map(|(_, stats)| stats.p95(class)))
}

/// The peers with which a node is compared.
fn witnesses(network: &Network, near: &Near<'_>, of: NodeId) -> Vec<NodeId> {
    let others = near.iter().map(|(node, _)| *node).filter(|node| ![of, network.identity().node()].contains(node));
    others.filter(|node| !network.evidence(*node).suspect()).take(WITNESSES).collect()
}
