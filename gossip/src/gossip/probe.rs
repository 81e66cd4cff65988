//! Probes. A node contacts a constant number of members in each interval, in turn (SWIM, Das et al., 2002, section
//! 4.3). If a member does not answer, other nodes are asked to probe it. It is accused only if none of them reaches it.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_ring::{Liveness, NodeId};

use super::Gossip;
use crate::message::{Message, ProbeReport};

/// Number of helpers that are asked to probe a member that does not answer.
const HELPERS: usize = 3;
/// Maximum number of accused members that are contacted at once, besides those whose turn it is (G6).
const ACCUSED_AT_ONCE_MAX: usize = 3;
/// Maximum number of concurrent probes for other nodes (G6).
const INDIRECT_PROBES_MAX: usize = 64;

/// A member that was contacted and has not answered yet.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    until: Duration,
    /// The indirect probes. They begin when the member has not answered in time.
    helpers: Option<Helpers>,
}

#[derive(Clone, Debug, Default)]
struct Helpers {
    /// Helpers that have not reported yet.
    asked: BTreeSet<NodeId>,
    /// Helpers that could not reach the member either, and whose own local health is good.
    confirmed: Vec<NodeId>,
}

impl Gossip {
    /// Contacts the next member in turn. In a small cluster, a member is contacted only once in a heartbeat interval.
    pub(super) fn probe_next(&mut self) {
        let (now, round) = (self.now(), self.options.round());
        if now < self.next_turn || self.rotation.is_empty() {
            return;
        }
        // Ticks can be late. The turns keep their rate, but at most one missed turn is made up for.
        self.next_turn = (self.next_turn + round).max(now.saturating_sub(round / 2));
        let node = self.rotation[self.turn % self.rotation.len()];
        let last_contact = self.last_contact.get(&node).copied();
        if last_contact.is_some_and(|last_contact| now + round / 2 < last_contact + self.options.heartbeat()) {
            return;
        }
        self.turn = (self.turn + 1) % self.rotation.len();
        self.last_contact.insert(node, now);
        self.probe(node);
    }

    /// Contacts a member, and waits for its answer unless it is already accused or down.
    ///
    /// One that is down for this node alone is accused once another node can be asked again. That node may have accused it
    /// too, and need a second accuser.
    pub(super) fn probe(&mut self, node: NodeId) {
        let message = self.exchange(Some(node), &[], Vec::new());
        self.send(node, message);
        let given_up = self.members.get(node).is_none_or(|member| member.down)
            || self.accusations.contains_key(&node)
            || self.locally_down.contains(&node) && self.members_up().is_empty();
        if !given_up && !self.probes.contains_key(&node) {
            let until = self.now() + self.options.probe_timeout() * self.health.patience() + self.travel_time(node);
            self.probes.insert(node, Probe { until, helpers: None });
        }
    }

    /// The further time that a message to a far member and its answer get: enough to repeat a lost packet.
    fn travel_time(&self, node: NodeId) -> Duration {
        2 * self.distances.get(&node).copied().unwrap_or_default()
    }

    pub(super) fn expire_probes(&mut self) {
        let now = self.now();
        let late: Vec<_> = self.probes.iter().filter(|(_, probe)| probe.until <= now).map(|(&n, _)| n).collect();
        for node in late {
            match &self.probes[&node].helpers {
                None => self.ask_helpers(node),
                Some(_) => self.end_probe(node),
            }
        }
    }

    fn ask_helpers(&mut self, node: NodeId) {
        let helpers = self.choose_helpers(node);
        // A helper is no farther from the member than by way of this node.
        let to_helper = helpers.iter().map(|&helper| self.travel_time(helper)).max().unwrap_or_default();
        let travel_time = 2 * to_helper + self.travel_time(node);
        let until = self.now() + self.options.probe_timeout() * 3 / 2 * self.health.patience() + travel_time;
        let asked = helpers.iter().copied().collect();
        self.probes.insert(node, Probe { until, helpers: Some(Helpers { asked, confirmed: Vec::new() }) });
        for &helper in &helpers {
            self.send(helper, Message::AskProbe(node));
        }
        if helpers.is_empty() {
            self.end_probe(node);
        }
    }

    /// Chooses helpers, those of other zones first: their accusations count for more (G8), and their path differs.
    fn choose_helpers(&mut self, node: NodeId) -> Vec<NodeId> {
        let mut able: Vec<_> = self.members_up().into_iter().filter(|&helper| helper != node).collect();
        self.random.shuffle(&mut able);
        let zone = self.members.zone(self.members.this().id).to_owned();
        able.sort_by_key(|&helper| self.members.zone(helper) == zone);
        able.truncate(HELPERS);
        able
    }

    /// The members that are up, and so could reach another member.
    pub(super) fn members_up(&self) -> Vec<NodeId> {
        let able = |node: &NodeId| self.liveness_at(*node, self.now()) == Liveness::Up;
        self.members.others().keys().copied().filter(able).collect()
    }

    /// Accuses the member, after all helpers have reported or run out of time.
    fn end_probe(&mut self, node: NodeId) {
        let Some(Probe { helpers: Some(helpers), .. }) = self.probes.remove(&node) else { return };
        if !helpers.asked.is_empty() {
            self.health.worse(1);
        }
        self.accuse(node, helpers.confirmed);
    }

    pub(super) fn on_probe_report(&mut self, from: NodeId, report: ProbeReport) {
        let Some(probe) = self.probes.get_mut(&report.node) else { return };
        let Some(helpers) = probe.helpers.as_mut() else { return };
        if !helpers.asked.remove(&from) {
            return;
        }
        if report.reached {
            self.probes.remove(&report.node);
            return;
        }
        if report.is_healthy {
            helpers.confirmed.push(from);
        }
        if helpers.asked.is_empty() {
            self.end_probe(report.node);
        }
    }

    pub(super) fn on_probe_declined(&mut self, from: NodeId, node: NodeId) {
        let Some(helpers) = self.probes.get_mut(&node).and_then(|probe| probe.helpers.as_mut()) else { return };
        if helpers.asked.remove(&from) && helpers.asked.is_empty() {
            self.end_probe(node);
        }
    }

    pub(super) fn on_probe_request(&mut self, from: NodeId, node: NodeId) -> Message {
        let able = self.members.this().serves() && self.members.get(node).is_some() && node != from;
        if !able || self.indirect_probes.len() >= INDIRECT_PROBES_MAX {
            return Message::Declined("this node cannot probe that member".into());
        }
        self.indirect_probes.insert((node, from), self.now() + self.options.probe_timeout() + self.travel_time(node));
        let message = self.exchange(Some(node), &[], Vec::new());
        self.send(node, message);
        Message::Ok
    }

    pub(super) fn expire_indirect_probes(&mut self) {
        let now = self.now();
        let late: Vec<_> =
            self.indirect_probes.iter().filter(|&(_, &until)| until <= now).map(|(&key, _)| key).collect();
        late.into_iter().for_each(|(node, asker)| self.report(node, asker, false));
    }

    fn report(&mut self, node: NodeId, asker: NodeId, reached: bool) {
        self.indirect_probes.remove(&(node, asker));
        let is_healthy = self.health.is_healthy();
        self.send(asker, Message::ProbeReport(ProbeReport { node, reached, is_healthy }));
    }

    /// Handles any message from a member as a sign of life.
    pub(super) fn on_message(&mut self, from: NodeId) {
        let now = self.now();
        if let Some(arrivals) = self.arrivals.get_mut(&from) {
            arrivals.arrived(now);
        }
        self.probes.remove(&from);
        self.locally_down.remove(&from);
        if self.accusations.remove(&from).is_some() {
            // The exchange informs the member of the accusation, so that it can refute it.
            self.health.worse(1);
        }
        let waiting: Vec<_> =
            self.indirect_probes.range((from, NodeId(0))..=(from, NodeId(u128::MAX))).map(|(&k, _)| k).collect();
        waiting.into_iter().for_each(|(node, asker)| self.report(node, asker, true));
    }

    /// Contacts accused members again after each heartbeat interval. They may be alive, and must learn of it.
    pub(super) fn probe_accused(&mut self) {
        let (now, heartbeat, longest) = (self.now(), self.options.heartbeat(), self.options.suspicion_max());
        let due = self.accusations.iter().filter(|(_, accusation)| accusation.next_probe <= now);
        let due: Vec<_> = due.map(|(&node, _)| node).take(ACCUSED_AT_ONCE_MAX).collect();
        for node in due {
            let accusation = self.accusations.get_mut(&node).expect("invariant: the accusation was found above");
            accusation.next_probe = now + heartbeat;
            if now.saturating_sub(accusation.since) >= longest {
                // Every message about it may have been lost. Each accuser would then wait for another one for ever.
                self.updates.push(node);
            }
            self.probe(node);
        }
    }
}
