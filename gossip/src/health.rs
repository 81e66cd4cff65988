//! Decides whether this node can write, and which of its peers are too slow to wait for. Routing, readiness, drains,
//! the status and the metrics all read this one *verdict*, so they cannot disagree (docs/internals/health.md#slow-nodes).
//! Which nodes are *down* is a separate question, which [`Gossip`](crate::Gossip) answers.
//!
//! Many times a second, the driver (`node/server/src/membership/health.rs`) passes a [`Sample`] of all measurements to
//! [`Monitor::check`], which returns the [`Verdict`] and the probes to send. A *probe* is a small request that measures
//! a peer. Probes are rarely sent unless some work is late, so they cost a healthy cluster almost nothing.
//!
//! A node that cannot write, or is far slower than the others, *steps down*: it lets other replicas coordinate writes,
//! evaluate conditions and lead linearizable keys. A node is blamed for being slow only if there is a *witness*:
//! another peer that has done the same work quickly at the same time. So no node steps down if all are slow. Only the
//! warnings for the operator use absolute limits.
//!
//! Say this node's syncs begin to take 2 s. The monitor probes some peers for their sync times. If they take 5 ms, this
//! node steps down. If they take 2 s as well, it carries on, and at most warns the operator.
//!
//! | file | question |
//! |---|---|
//! | `health/verdict.rs` | Can this node write? If not, why? What is the operator told? |
//! | `health/limits.rs` | Every threshold, with its reason. |
//! | `health/pauses.rs` | When did this process not run? |
//! | `health/disk.rs` | Is this disk far slower than those of the peers? |
//! | `health/vitals.rs` | Has this disk failed? Is it slow or hung by absolute limits? Does this process keep stalling? |
//! | `health/peers.rs` | Which peers have stalled, and which are asked to step down? |
//! | `health/paths.rs` | Which paths lose large packets? |
//!
//! A *path* is the route to one peer. The monitor tests it with large *echoes*, requests that the peer sends back.

mod disk;
pub mod limits;
pub mod pace;
mod paths;
mod pauses;
mod peers;
mod probes;
mod sample;
mod verdict;
mod vitals;

use rondo_ring::NodeId;
use rondo_simulation::mutant;

use disk::DiskComparison;
use limits::{Limits, STEP_DOWN, WRITE_LATE_AFTER};
use paths::Paths;
use peers::Peers;
use probes::Probes;
use verdict::{NodeCondition, StepDownReport};
use vitals::Vitals;

pub use paths::Echo;
pub use pauses::Pauses;
pub use probes::{Probe, ProbeResult};
pub use sample::{DiskSample, PeerSample, Sample, Totals, Traffic, TrafficSample, WorkKind};
pub use verdict::{Cause, Finding, Verdict};

/// What the driver has to do after a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send this probe. Its answer belongs in [`Sample::answers`].
    Probe(Probe),
    /// Send this echo request, which tests whether a path delivers large packets.
    /// If it comes back, it belongs in [`Sample::echoes`].
    Echo(Echo),
    /// Ask this peer to step down.
    AskToStepDown(NodeId),
    /// Measure a sync of this node's disk, unless that was done lately.
    SyncOwnDisk,
}

/// The state machine that evaluates the health of this node and its peers.
#[derive(Debug)]
pub struct Monitor {
    limits: Limits,
    /// The probes that the checks have asked for, and their results.
    probes: Probes,
    /// Compares this node's disk with those of its peers.
    disk: DiskComparison,
    /// Tests this node's disk and process against absolute limits.
    vitals: Vitals,
    /// Finds the peers that are too slow to wait for.
    peers: Peers,
    /// Finds the paths that lose large packets.
    paths: Paths,
    /// Decides when to tell the operator that this node has stepped down.
    step_down_report: StepDownReport,
}

impl Monitor {
    /// Creates a monitor that has found nothing wrong.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            probes: Probes::default(),
            disk: DiskComparison::default(),
            vitals: Vitals::new(limits.long_delay),
            peers: Peers::default(),
            paths: Paths::default(),
            step_down_report: StepDownReport::default(),
        }
    }

    /// Evaluates a sample. Call it every [`limits::TICK`], and every [`limits::ALERT_INTERVAL`] while the monitor
    /// [is alert](Self::is_alert).
    pub fn check(&mut self, sample: &Sample) -> (Verdict, Vec<Action>) {
        let mut actions = Vec::new();
        if self.needs_own_sync(sample) {
            actions.push(Action::SyncOwnDisk);
        }

        // A deliberate defect, which only the simulator can turn on.
        if mutant("waits for stalled nodes") {
            return (Verdict::default(), actions);
        }

        self.probes.update(sample);
        self.vitals.update(sample);

        self.disk.check(sample, self.limits, &mut self.probes);
        // `routing` lists the nodes that requests should avoid.
        let mut routing = self.peers.check(sample, self.limits, &mut self.probes, &mut actions);
        self.paths.check(sample, &mut actions);

        // The checks above have queued a probe wherever they lacked a measurement.
        actions.extend(self.probes.take_unsent().map(Action::Probe));

        let condition = self.own_condition(sample);
        // A node is *stuck* if it gets no write done in time, so that even a slow peer is the better choice.
        if condition.is_stuck() {
            routing.stuck.push(sample.this);
        }

        // *Findings* are what the operator is told. That this node has stepped down for slowness is reported only after
        // some seconds.
        let step_down_finding = self.step_down_report.update(&condition, sample.now);
        let findings = condition.findings(step_down_finding);

        // `cannot_write` is the reason, if any, why this node steps down. A *narrow* path delivers only small packets.
        let verdict = Verdict::new(sample.this, condition.cannot_write(), routing, self.paths.narrow(), findings);
        (verdict, actions)
    }

    /// Collects what the checks have found out about this node itself.
    fn own_condition(&self, sample: &Sample) -> NodeCondition {
        NodeCondition {
            is_full: sample.disk.is_full,
            has_failed: self.vitals.has_failed(),
            hung_for: self.vitals.hung_for(),
            // Large packets reach none of this node's peers.
            is_isolated: self.paths.is_isolated(),
            slower_than_peers: self.disk.slow_sync_time(),
            // A peer's request lasts for `STEP_DOWN`, a few seconds.
            is_asked_to_step_down: sample.asked_to_step_down_at.is_some_and(|at| sample.now < at + STEP_DOWN),
            // The sync time, if it is slow by the absolute limit. `slower_than_peers` is that from the comparison.
            slow_sync_time: self.vitals.slow_sync_time(),
            stalled_percent: self.vitals.stalled_percent(),
            // The nodes whose network the operator should check.
            blamed_for_paths: self.paths.blamed(sample.this),
        }
    }

    /// Whether the verdict may change at any moment. Requests may be waiting for a node that is about to be found slow,
    /// so the next check should come early.
    pub fn is_alert(&self) -> bool {
        // This node's syncs are late but not found slow yet, or a peer is about to stall or to recover.
        self.disk.is_in_doubt() || self.peers.is_in_doubt()
    }

    /// Whether the driver should measure a sync of this node's disk.
    fn needs_own_sync(&self, sample: &Sample) -> bool {
        // The last write has failed. In an idle cluster, only this sync would show that the disk works again.
        // (`totals`, a reading of the disk's counters, is present in about one sample a second.)
        if sample.totals.is_some_and(|totals| totals.last_write_failed) {
            return true;
        }

        // The comparison needs a measurement, for example to notice that a slow disk has recovered.
        if self.disk.needs_sync(sample, self.limits) {
            return true;
        }

        // If a peer is late with a write, this node's own sync time tells whether all disks are slow.
        let is_late = |peer: &PeerSample| peer.longest_wait(&Traffic::WRITES) > WRITE_LATE_AFTER;
        sample.peers.values().any(is_late)
    }
}
