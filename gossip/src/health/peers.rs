//! Finds the *near* peers, those in this data centre, that do not keep up with the others. Requests can then avoid them
//! long before gossip suspects them.
//!
//! The health monitor calls [`Peers::check`] at every check, with a `Sample` of this node's current measurements of
//! each peer. There are three verdicts:
//!
//! - A peer has *stalled* if it has answered nothing for the *failover delay*, which is three times the usual response
//!   time, within limits. There must also be a *witness*: another peer that has answered meanwhile, which shows that
//!   this node is not at fault.
//! - For some seconds after a stall, the peer is *recovering*, and requests try it last.
//! - A peer is *sluggish* if it does answer, but its writes keep taking far longer than those of the others.
//!
//! Finding a stall takes several checks. With a failover delay of 100 ms:
//!
//! 1. n2 has been silent for 50 ms, so it gets a *probe*, a small request that needs no work.
//! 2. At the next check that probe is unanswered, so the witness n3 gets one too.
//! 3. At 100 ms, n3 has answered and n2 has not. n2 has stalled.
//!
//! A peer that is sluggish, or that stalls again while it is recovering, is asked to *step down*: to let other replicas
//! coordinate writes and lead keys. Until that ends, it is reported as stalled.
//!
//! The verdict `Responsiveness::Stalled` thus covers both a real stall and a peer that has stepped down. All times are
//! `Duration`s on this node's clock, like `sample.now`.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_ring::{ClusterVersion, Measurements, NodeId, Responsiveness};
use rondo_simulation::mutant;

use super::limits::{
    DELAY_GROWTH_MAX, DELAY_P95S, LATE_P95S, Limits, RECOVERY, SILENCE_PACES, SLUGGISH_FACTOR, SLUGGISH_PACES,
    STEP_DOWN, STEP_DOWN_RENEWAL, STUCK_RECHECK,
};
use super::probes::Probes;
use super::{Action, PeerSample, Sample, Traffic, WorkKind};

/// After a tenth of the failover delay in silence, a peer may be about to stall, and the checks become more frequent.
const DOUBT_DIVISOR: u32 = 10;

/// What this node remembers of its near peers.
#[derive(Debug, Default)]
pub(super) struct Peers {
    /// For each stalled or recovering peer, the last check that found it stalled. Every such check renews the time, and
    /// the entry is dropped `RECOVERY` (5 s) after the last.
    stalled_at: BTreeMap<NodeId, Duration>,
    /// The peers that this node has asked to step down, and when it last asked. A request lasts for `STEP_DOWN` (3 s).
    stepped_down_at: BTreeMap<NodeId, Duration>,
    /// Whether the last check found a peer that may stall or recover at any moment.
    is_in_doubt: bool,
}

impl Peers {
    /// Whether a peer may stall or recover at any moment.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    /// Evaluates the peers, and returns what the routing of requests needs to know of them.
    pub(super) fn check(
        &mut self,
        sample: &Sample,
        limits: Limits,
        probes: &mut Probes,
        actions: &mut Vec<Action>,
    ) -> Measurements {
        self.stalled_at.retain(|_, at| sample.now < *at + RECOVERY);
        self.stepped_down_at.retain(|_, at| sample.now < *at + STEP_DOWN);
        self.is_in_doubt = false;

        let delay = failover_delay(sample, limits);
        let mut lagging = BTreeMap::new();
        for (node, peer) in sample.near() {
            let responsiveness = self.check_peer(sample, node, limits, delay, probes, actions);
            let is_lagging = responsiveness != Responsiveness::Prompt;
            if is_lagging {
                lagging.insert(node, responsiveness);
            }

            // A verdict that may change soon makes the checks more frequent. That is needless for a peer whose requests
            // fail, because requests already avoid it.
            let may_change = is_lagging || silence(peer, sample.now) >= delay / DOUBT_DIVISOR;
            if may_change && !peer.is_failing {
                self.is_in_doubt = true;
            }
        }

        // Routing needs three more lists, which do not depend on the verdicts above:
        //
        // - `silent`: the peers, near or far, to which even reads fail or are overdue. The sample says so in
        //   `is_silent`, which is separate from the `silence` that this file measures.
        // - `stuck`: the peers that report that they get no write done in time.
        // - `full`: the nodes with a full disk.
        let silent = sample.peers.iter().filter(|(_, peer)| peer.is_silent).map(|(node, _)| *node).collect();
        let stuck = stuck_peers(sample, probes);
        let full = full_nodes(sample, probes);
        Measurements { failover_delay: Some(delay), lagging, full, silent, stuck }
    }

    /// Decides whether one near peer keeps up, and asks it to step down if necessary. `delay` is the failover delay.
    fn check_peer(
        &mut self,
        sample: &Sample,
        node: NodeId,
        limits: Limits,
        delay: Duration,
        probes: &mut Probes,
        actions: &mut Vec<Action>,
    ) -> Responsiveness {
        let is_stalled = self.is_stalled(sample, node, delay, probes);

        // Tell a second stall from one that goes on. Say the last check that found the peer stalled was at second 10
        // (`previous_stall`). If the peer answered at second 11, that stall has ended, and this is a new one during its
        // recovery.
        let mut stalls_again = false;
        if is_stalled {
            let previous_stall = self.stalled_at.insert(node, sample.now);
            stalls_again = previous_stall.is_some_and(|at| sample.peers[&node].answered_at >= at);
        }

        if stalls_again || is_sluggish(sample, node, limits) {
            self.ask_to_step_down(sample, node, actions);
        }

        if is_stalled || self.stepped_down_at.contains_key(&node) {
            Responsiveness::Stalled
        } else if self.stalled_at.contains_key(&node) {
            Responsiveness::Recovering
        } else {
            Responsiveness::Prompt
        }
    }

    /// Whether a peer has been silent for the failover delay, while a witness has answered. Sends the probes that this
    /// needs, so the result takes several checks.
    fn is_stalled(&self, sample: &Sample, node: NodeId, delay: Duration, probes: &mut Probes) -> bool {
        let peer = &sample.peers[&node];
        let silence = silence(peer, sample.now);

        // The probes begin at half of the delay, so that their answers are there when the delay is over.
        if silence < delay / 2 {
            return false;
        }

        // An earlier check has found a stall, and the peer has not answered since. That needs no new witness.
        if self.stalled_at.get(&node).is_some_and(|at| peer.answered_at < *at) {
            return true;
        }

        // Step 1: probe the peer, unless it has an unanswered probe already. It may only be busy with a long operation,
        // and could then answer a probe at once. The probe is sent only if the wait is unusually long for the kind of
        // request. (`WorkKind::Answer` is a probe that needs no disk.)
        let Some(probed_at) = probes.unanswered_since(node, WorkKind::Answer) else {
            if has_late_batch(sample, peer) {
                probes.send(node, WorkKind::Answer);
            }
            return false;
        };

        // Step 2: probe the witnesses. Only probes that were sent after the peer's count. This rules out a pause of
        // this process: the peer's answer would then be waiting in its socket, and would be read before a witness could
        // answer a later probe.
        let since = probed_at.max(peer.answered_at);
        let mut has_witness = false;
        for witness in sample.witnesses(node) {
            // `measure` returns `Some` once a probe that was sent from `since` on has been answered. It also sends such
            // a probe if there is none, so the loop must visit every witness.
            if probes.measure(witness, WorkKind::Answer, since).is_some() {
                has_witness = true;
            }
        }
        if !has_witness {
            return false;
        }

        // Step 3: the peer has stalled once the delay is over. It gets more time if the other nodes are slow too. Their
        // *pace* is the time that they currently take to answer.
        let pace_of_others = sample.pace_of_others(node, WorkKind::Answer);
        silence >= delay.max(pace_of_others * SILENCE_PACES)
    }

    /// Asks a peer to step down, unless it was asked a moment ago.
    ///
    /// A peer that keeps stalling would become the leader again after each stall. If this node merely avoided it, the
    /// nodes would disagree on the leader. So the peer is asked to decline the requests of all nodes.
    fn ask_to_step_down(&mut self, sample: &Sample, node: NodeId, actions: &mut Vec<Action>) {
        let is_due = self.stepped_down_at.get(&node).is_none_or(|at| sample.now >= *at + STEP_DOWN_RENEWAL);
        // Peers understand the request from this cluster version on.
        let is_supported = sample.cluster_version >= ClusterVersion::STEPPING_DOWN;
        if is_due && is_supported {
            actions.push(Action::AskToStepDown(node));
            self.stepped_down_at.insert(node, sample.now);
        }
    }
}

/// For how long a peer has answered nothing, although a client was waiting for it. If its last answer was 5 s ago, but
/// the oldest open request is 20 ms old, this is 20 ms.
fn silence(peer: &PeerSample, now: Duration) -> Duration {
    let since_last_answer = now.saturating_sub(peer.answered_at);
    peer.longest_wait(&Traffic::ALL).min(since_last_answer)
}

/// Whether some batch of requests has waited for this peer much longer than is usual for its kind. The *usual p95* is
/// the median, over the near peers, of the 95th percentile of their response times.
fn has_late_batch(sample: &Sample, peer: &PeerSample) -> bool {
    Traffic::ALL.iter().any(|&kind| peer.traffic[kind as usize].waited > LATE_P95S * sample.usual_p95(kind))
}

/// Whether a peer keeps taking far longer than the others. Under a CPU limit, each pause may be too short for a stall,
/// but a request with several steps is delayed by all of them.
fn is_sluggish(sample: &Sample, node: NodeId, limits: Limits) -> bool {
    // The peer's writes have taken this long in each of the last three measuring periods, so one slow write does not
    // count.
    let Some(write_time) = sample.peers[&node].sustained_write_time else { return false };
    if write_time < limits.noticeable_write() {
        return false;
    }

    // Without another peer to compare it with, a peer is not blamed.
    let others = sample.near().filter(|(other, _)| *other != node);
    let Some(slowest_other) = others.filter_map(|(_, peer)| peer.sustained_write_time).max() else { return false };

    // How long the other nodes currently take to answer, and to sync their disks. This includes this node, whose own
    // pauses would make any peer look slow.
    let answer_pace = sample.pace_of_others(node, WorkKind::Answer);
    let sync_pace = sample.pace_of_others(node, WorkKind::Sync);
    let pace = answer_pace.max(sync_pace);

    write_time > slowest_other * SLUGGISH_FACTOR && write_time > pace * SLUGGISH_PACES
}

/// The peers that report themselves as *stuck*, which means that they get no write done in time.
///
/// A peer's own word is used so that all nodes agree at once. If each went by its own timings, they would disagree for
/// seconds on which replicas are usable, and would choose different leaders.
fn stuck_peers(sample: &Sample, probes: &mut Probes) -> Vec<NodeId> {
    let mut stuck = Vec::new();
    for (&node, peer) in &sample.peers {
        if !peer.says_it_is_stuck {
            continue;
        }
        if mutant("ignores what peers say of their disks") {
            continue;
        }

        stuck.push(node);

        // Requests avoid such a peer, so a probe may be the only way to learn that it has recovered. `measure` sends
        // one unless one is under way or was sent from `since` on.
        let since = sample.now.saturating_sub(STUCK_RECHECK);
        probes.measure(node, WorkKind::Answer, since);
    }
    stuck
}

/// The *failover delay*: how long a peer must be silent to count as stalled, and so how long a request waits for it.
fn failover_delay(sample: &Sample, limits: Limits) -> Duration {
    // With several data centres, a forwarded write may wait for a far replica, which says nothing about the near peer.
    // So only the forwarded requests that stay in this data centre count.
    let has_far_peers = sample.peers.values().any(|peer| !peer.distance.is_zero());
    let forward = if has_far_peers { Traffic::LocalForward } else { Traffic::Forward };

    let p95s = [Traffic::Read, Traffic::Write, forward].map(|kind| sample.usual_p95(kind));
    let slowest_p95 = p95s.into_iter().max().unwrap_or_default();
    let exact_delay = slowest_p95 * DELAY_P95S;

    // The delay is rounded to coarse steps, because each change replaces the view by which requests are routed. With a
    // minimum of 100 ms, it is 100, 150, 200 and so on, up to 800. A p95 of 60 ms gives 180, and so 200.
    let delay_min = limits.failover_delay_min;
    let step = delay_min / 2;
    let steps = exact_delay.div_duration_f64(step).round() as u32;

    (step * steps).clamp(delay_min, delay_min * DELAY_GROWTH_MAX)
}

/// This node and the near peers whose disks are full. Empty unless this node's own disk is full, because only then must
/// it know whether enough of the others have room for its clients' writes.
fn full_nodes(sample: &Sample, probes: &mut Probes) -> Vec<NodeId> {
    if !sample.disk.is_full {
        return Vec::new();
    }

    let mut full = Vec::new();
    for (node, _) in sample.near() {
        if probes.is_full(node) {
            full.push(node);
        }
    }

    full.push(sample.this);
    full
}
