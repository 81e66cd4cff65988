//! Probes the other members, to find out whether this node can reach them (SWIM, Das et al., 2002, section 4.3).
//!
//! 1. A node contacts the members in turn, at a constant rate. A probe is an ordinary heartbeat (an *exchange*) whose
//!    answer the node waits for.
//! 2. If a member does not answer in time, the node asks up to three *helpers* to probe it too. For a helper, this is
//!    an *indirect* probe. It reports whether it has reached the member.
//! 3. If no helper reaches the member, the node *accuses* it: it tells the cluster that the member is unreachable.
//!    `suspect.rs` decides when an accused member is down.
//!
//! Every node has both roles. Its own probes are in `probes`, and those that it makes as a helper are in
//! `indirect_probes`. For example, A probes C with the helper B:
//!
//! ```text
//! A -> C  exchange                  probe               no answer in time
//! A -> B  AskProbe(C)               ask_helpers
//! B -> C  exchange                  on_probe_request    no answer in time
//! B -> A  ProbeReport: not reached  end_indirect_probe
//! A names A and B as C's accusers   fail_probe
//! ```
//!
//! Usually C answers the first exchange, and `on_sign_of_life` ends the probe. All times are readings of `self.now()`,
//! a clock that stands still while this process is paused.
//!
//! A node that is slow itself would accuse healthy members. So `local_health` counts the signs of that as penalty
//! points, and each point lengthens this node's timeouts.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_ring::{Liveness, NodeId};

use super::Gossip;
use crate::message::{Message, ProbeReport};

/// Number of helpers that are asked to probe a member that does not answer.
const HELPERS: usize = 3;
/// Maximum number of accused members that are contacted in one tick, besides the member whose turn it is (G6).
const ACCUSED_AT_ONCE_MAX: usize = 3;
/// Maximum number of concurrent probes for other nodes (G6).
const INDIRECT_PROBES_MAX: usize = 64;

/// This node's wait for a member that it has contacted.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    /// When this node stops waiting for the member, or for the helpers once it has asked them.
    deadline: Duration,
    /// `None` until the member has failed to answer in time.
    helpers: Option<Helpers>,
}

/// The progress of the helpers that probe a member for this node.
#[derive(Clone, Debug, Default)]
struct Helpers {
    /// Helpers that have not reported yet.
    awaited: BTreeSet<NodeId>,
    /// Helpers that could not reach the member either, and show no sign of being slow themselves.
    accusers: Vec<NodeId>,
}

/// Identifies a probe that this node makes as a helper.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct IndirectProbe {
    /// The member that is probed.
    pub(super) target: NodeId,
    /// The node that waits for the report.
    pub(super) requester: NodeId,
}

/// How an indirect probe has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IndirectOutcome {
    Reached,
    TimedOut,
}

impl Gossip {
    /// Contacts the next member in the *rotation*, this node's fixed order of the members, if a turn is due.
    pub(super) fn probe_next(&mut self) {
        let now = self.now();
        if now < self.next_turn || self.rotation.is_empty() {
            return;
        }

        // Ticks can be late. With a turn every 100 ms, a turn that was due at 1,000 and is taken at 1,030 leaves the
        // next one at 1,100. If it is taken only at 1,500, the next one is due at once, and the other missed turns are
        // dropped.
        let turn_interval = self.options.turn_interval();
        let tolerance = turn_interval / 2;
        self.next_turn = (self.next_turn + turn_interval).max(now.saturating_sub(tolerance));

        // Wait if this member has had its turn less than a heartbeat interval ago. That happens in a small cluster,
        // where a whole rotation takes less than the interval.
        let node = self.rotation[self.turn % self.rotation.len()];
        if let Some(&last_contact) = self.last_contact.get(&node)
            && now + tolerance < last_contact + self.options.heartbeat()
        {
            return;
        }

        self.turn = (self.turn + 1) % self.rotation.len();
        self.last_contact.insert(node, now);
        self.probe(node);
    }

    /// Contacts a member, and starts waiting for its answer unless the member is already known to be unreachable.
    pub(super) fn probe(&mut self, node: NodeId) {
        // A plain heartbeat, which neither sends nor requests the details of any particular member.
        let message = self.build_exchange(Some(node), &[], Vec::new());
        self.send(node, message);

        if self.is_known_unreachable(node) || self.probes.contains_key(&node) {
            return;
        }

        let timeout = self.options.probe_timeout() * self.local_health.timeout_factor();
        let deadline = self.now() + timeout + self.travel_time(node);
        self.probes.insert(node, Probe { deadline, helpers: None });
    }

    /// Whether another failed probe of this member would change nothing: it is unknown, down, or already accused by
    /// this node (`accusations`).
    fn is_known_unreachable(&self, node: NodeId) -> bool {
        let Some(member) = self.members.get(node) else { return true };
        if member.down || self.accusations.contains_key(&node) {
            return true;
        }

        // A member is *locally down* if this node gave up on it while no other node was up to confirm that. Once
        // another node is up, this node must probe and accuse the member again, because it takes two accusers to mark
        // the member down for all.
        self.locally_down.contains(&node) && self.members_up().is_empty()
    }

    /// The extra time that a probe of a far member gets: two round trips, which is enough to resend a lost packet. Zero
    /// for a near member, which has no entry in `distances`.
    fn travel_time(&self, node: NodeId) -> Duration {
        let round_trip = self.distances.get(&node).copied().unwrap_or_default();
        2 * round_trip
    }

    /// Takes each probe whose deadline has passed to its next step.
    pub(super) fn expire_probes(&mut self) {
        let now = self.now();
        let overdue: Vec<_> =
            self.probes.iter().filter(|(_, probe)| probe.deadline <= now).map(|(&node, _)| node).collect();

        for node in overdue {
            match &self.probes[&node].helpers {
                None => self.ask_helpers(node),
                Some(_) => self.fail_probe(node),
            }
        }
    }

    /// Asks helpers to probe a member that has not answered in time.
    fn ask_helpers(&mut self, node: NodeId) {
        let helpers = self.choose_helpers(node);

        // The request goes to a helper, and from there to the member. This node does not know the distance between
        // those two, so it assumes the worst case: from the helper back to this node, and on to the member.
        let to_helper = helpers.iter().map(|&helper| self.travel_time(helper)).max().unwrap_or_default();
        let helper_to_member = to_helper + self.travel_time(node);

        // A helper itself waits for one probe timeout before it reports a failure.
        let timeout = self.options.probe_timeout() * 3 / 2 * self.local_health.timeout_factor();
        let deadline = self.now() + timeout + to_helper + helper_to_member;

        let progress = Helpers { awaited: helpers.iter().copied().collect(), accusers: Vec::new() };
        self.probes.insert(node, Probe { deadline, helpers: Some(progress) });

        for &helper in &helpers {
            self.send(helper, Message::AskProbe(node));
        }
        if helpers.is_empty() {
            self.fail_probe(node);
        }
    }

    /// Chooses random helpers among the members that are up.
    fn choose_helpers(&mut self, node: NodeId) -> Vec<NodeId> {
        let mut candidates: Vec<_> = self.members_up().into_iter().filter(|&helper| helper != node).collect();
        self.random.shuffle(&mut candidates);

        // Helpers in other zones come first. Their path to the member differs from this node's, and a member is marked
        // down only with accusers from two zones (G8).
        let own_zone = self.members.zone(self.members.this().id);
        candidates.sort_by_key(|&helper| self.members.zone(helper) == own_zone);

        candidates.truncate(HELPERS);
        candidates
    }

    /// The other members that are up, and so can be asked to probe a member.
    pub(super) fn members_up(&self) -> Vec<NodeId> {
        let is_up = |node: &NodeId| self.liveness_at(*node, self.now()) == Liveness::Up;
        self.members.others().keys().copied().filter(is_up).collect()
    }

    /// Ends a probe by accusing the member, after all helpers have failed to reach it or run out of time.
    fn fail_probe(&mut self, node: NodeId) {
        let Some(Probe { helpers: Some(helpers), .. }) = self.probes.remove(&node) else { return };

        // A helper reports even if it fails. So a missing report suggests that the fault is with this node.
        if !helpers.awaited.is_empty() {
            self.local_health.add_points(1);
        }

        self.accuse(node, helpers.accusers);
    }

    /// Handles a helper's report on a member.
    pub(super) fn on_probe_report(&mut self, from: NodeId, report: ProbeReport) {
        let Some(probe) = self.probes.get_mut(&report.node) else { return };
        let Some(helpers) = &mut probe.helpers else { return };
        let was_awaited = helpers.awaited.remove(&from);
        if !was_awaited {
            return;
        }

        if report.reached {
            self.probes.remove(&report.node);
            return;
        }

        // The failure of a helper that may be slow itself does not count against the member.
        if report.is_healthy {
            helpers.accusers.push(from);
        }

        if helpers.awaited.is_empty() {
            self.fail_probe(report.node);
        }
    }

    /// Stops waiting for a helper that has declined to probe `node`.
    pub(super) fn on_probe_declined(&mut self, from: NodeId, node: NodeId) {
        let Some(probe) = self.probes.get_mut(&node) else { return };
        let Some(helpers) = &mut probe.helpers else { return };

        let was_awaited = helpers.awaited.remove(&from);
        if was_awaited && helpers.awaited.is_empty() {
            self.fail_probe(node);
        }
    }

    /// Starts a probe of `target` as a helper of `requester`. The reply only accepts or declines; the report follows
    /// later.
    pub(super) fn on_probe_request(&mut self, requester: NodeId, target: NodeId) -> Message {
        let is_valid_target = self.members.get(target).is_some() && target != requester;
        let has_room = self.indirect_probes.len() < INDIRECT_PROBES_MAX;
        if !self.members.this().serves() || !is_valid_target || !has_room {
            return Message::Declined("this node cannot probe that member".into());
        }

        let deadline = self.now() + self.options.probe_timeout() + self.travel_time(target);
        self.indirect_probes.insert(IndirectProbe { target, requester }, deadline);

        let message = self.build_exchange(Some(target), &[], Vec::new());
        self.send(target, message);
        Message::Ok
    }

    /// Reports a failure for each indirect probe whose deadline has passed.
    pub(super) fn expire_indirect_probes(&mut self) {
        let now = self.now();
        let overdue: Vec<_> =
            self.indirect_probes.iter().filter(|(_, deadline)| **deadline <= now).map(|(&probe, _)| probe).collect();

        for probe in overdue {
            self.end_indirect_probe(probe, IndirectOutcome::TimedOut);
        }
    }

    /// Reports the outcome of an indirect probe to the node that requested it.
    fn end_indirect_probe(&mut self, probe: IndirectProbe, outcome: IndirectOutcome) {
        self.indirect_probes.remove(&probe);

        let report = ProbeReport {
            node: probe.target,
            reached: outcome == IndirectOutcome::Reached,
            is_healthy: self.local_health.is_healthy(),
        };
        self.send(probe.requester, Message::ProbeReport(report));
    }

    /// Notes that an exchange has arrived from a member, in a request or a reply. That ends every probe of the member.
    pub(super) fn on_sign_of_life(&mut self, from: NodeId) {
        let now = self.now();
        // The φ failure detector learns from these times how long the member is usually silent.
        if let Some(arrivals) = self.arrivals.get_mut(&from) {
            arrivals.arrived(now);
        }

        self.probes.remove(&from);
        self.locally_down.remove(&from);

        // If this node has accused a live member, it may be slow itself. Only its own entry in `accusations` is
        // removed. The gossiped list of accusers in `members` stays until the member hears of it and refutes it.
        let was_accused = self.accusations.remove(&from).is_some();
        if was_accused {
            self.local_health.add_points(1);
        }

        // Indirect probes are sorted by target, so this range has all probes of the member.
        let first = IndirectProbe { target: from, requester: NodeId(0) };
        let last = IndirectProbe { target: from, requester: NodeId(u128::MAX) };
        let answered: Vec<_> = self.indirect_probes.range(first..=last).map(|(&probe, _)| probe).collect();
        for probe in answered {
            self.end_indirect_probe(probe, IndirectOutcome::Reached);
        }
    }

    /// Contacts the members that this node accuses, once in each heartbeat interval. A member that is alive must learn
    /// of the accusation in order to refute it.
    pub(super) fn probe_accused(&mut self) {
        let now = self.now();
        let due = self.accusations.iter().filter(|(_, accusation)| accusation.next_probe <= now);
        let due: Vec<_> = due.map(|(&node, _)| node).take(ACCUSED_AT_ONCE_MAX).collect();

        for node in due {
            let accusation = self.accusations.get_mut(&node).expect("invariant: the accusation was found above");
            accusation.next_probe = now + self.options.heartbeat();

            // `updates.push` queues an old accusation to be spread again, because every message about it may have been
            // lost. It takes two accusers to mark a member down, and each would wait for ever to hear of the other.
            let accused_for = now.saturating_sub(accusation.since);
            if accused_for >= self.options.suspicion_max() {
                self.updates.push(node);
            }

            self.probe(node);
        }
    }
}
