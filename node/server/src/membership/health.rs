//! Drives the [health monitor](rondo_gossip::health), which detects slow and sick nodes, and publishes its verdict.
//!
//! From the moment that this node is a member, [`HealthDriver`] passes the monitor a sample of measurements many times
//! a second. The monitor returns actions, such as probes, and a [`Verdict`]: which peers have stalled, and whether this
//! node can write. Routing, readiness and the status all read that verdict from [`NodeHealth`].
//!
//! A sample is taken every `TICK` (50 ms). While the monitor has doubts about a peer or the disk, it is *alert*, and
//! gets one every `ALERT_INTERVAL` (10 ms), because requests may be waiting for the node in question.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use rondo_gossip::health::limits::{ALERT_INTERVAL, TICK};
use rondo_gossip::health::{Action, Echo, Monitor, Totals, Verdict};
use rondo_peers::{OwnTimes, Sampler};
use rondo_ring::{Liveness, NodeId};
use tokio::sync::mpsc;

use super::member::Member;
use super::task::MembershipTask;
use super::{MembershipEvent, Network, PublishedMembership};
use crate::time::Clock;

/// What the driver shares with the rest of the node.
pub(crate) struct NodeHealth {
    verdict: ArcSwap<Verdict>,
    /// The pauses of this process, and the times of its disk's syncs.
    own_times: Arc<OwnTimes>,
    /// The latest reading of the disk's counters, such as the number and duration of syncs. The next sample takes it,
    /// so most samples have none.
    totals: Mutex<Option<Totals>>,
    /// The echoes (large test messages) that peers have sent back since the last check.
    echoes: Mutex<Vec<Echo>>,
}

impl NodeHealth {
    pub(super) fn new(own_times: Arc<OwnTimes>) -> Arc<Self> {
        Arc::new(Self { verdict: ArcSwap::default(), own_times, totals: Mutex::default(), echoes: Mutex::default() })
    }

    /// The latest verdict. Until this node is a member, the verdict is that all is well. Reading takes no lock, because
    /// every response needs the verdict.
    pub(crate) fn verdict(&self) -> Guard<Arc<Verdict>> {
        self.verdict.load()
    }

    /// Hands the monitor the current values of the disk's counters. The driver cannot read them itself, because
    /// reading them may wait for a slow disk.
    pub(crate) fn note_totals(&self, totals: Totals) {
        *self.totals.lock() = Some(totals);
    }

    /// The total time for which the process has been paused.
    pub(crate) fn total_pause(&self) -> Duration {
        self.own_times.total_pause()
    }

    /// How long ago a request that arrives now may have been sent. This is assumed to be ten seconds, plus the time
    /// that the request may have waited in a socket while this process was paused.
    pub(crate) fn longest_transit(&self) -> Duration {
        self.own_times.longest_transit()
    }
}

/// Runs the monitor. It is a separate task on the control thread, so that a backlog of membership messages delays no
/// check.
pub(super) struct HealthDriver {
    monitor: Monitor,
    sampler: Sampler,
    health: Arc<NodeHealth>,
    network: Arc<dyn Network>,
    published: Arc<ArcSwap<PublishedMembership>>,
    events: mpsc::UnboundedSender<MembershipEvent>,
    clock: Clock,
}

impl HealthDriver {
    /// Starts the driver. It runs for as long as the process lives.
    pub(super) fn spawn(task: &MembershipTask) {
        let sampler = task.network.sampler();
        let driver = Self {
            monitor: Monitor::new(sampler.limits()),
            sampler,
            health: task.health.clone(),
            network: task.network.clone(),
            published: task.published.clone(),
            events: task.events.clone(),
            clock: task.clock,
        };
        rondo_host::spawn(driver.run());
    }

    async fn run(mut self) {
        let mut next_tick = self.clock.now();
        loop {
            let now = self.clock.now();
            if now >= next_tick {
                // A long gap between two of these calls shows that the process was paused.
                self.health.own_times.note_running();
                // A tick that is a little late keeps the schedule. One that is late by `ALERT_INTERVAL` or more starts
                // a new schedule, so that the ticks missed in a pause are not made up for.
                let was_paused = now >= next_tick + ALERT_INTERVAL;
                next_tick = if was_paused { now + TICK } else { next_tick + TICK };
            }

            self.check();

            // An alert monitor gets samples between the ticks too.
            let next_check = if self.monitor.is_alert() { next_tick.min(now + ALERT_INTERVAL) } else { next_tick };
            tokio::time::sleep_until(self.clock.instant(next_check)).await;
        }
    }

    /// Passes the monitor one sample, carries out its actions, and publishes its verdict.
    fn check(&mut self) {
        let totals = self.health.totals.lock().take();
        let mut sample = self.sampler.sample();
        sample.totals = totals;
        sample.echoes = std::mem::take(&mut *self.health.echoes.lock());
        sample.not_up = self.members_not_up();

        let (verdict, actions) = self.monitor.check(&sample);
        for action in actions {
            self.carry_out(action);
        }

        // A flag in this node's messages tells the peers whether its disk is stuck.
        let is_stuck = verdict.routing.stuck.contains(&sample.this);
        self.sampler.announce_stuck(is_stuck);
        self.publish(verdict);
    }

    fn members_not_up(&self) -> BTreeSet<NodeId> {
        let published = self.published.load();
        let Some(view) = &published.view else { return BTreeSet::new() };
        let members = view.topology().members().iter().map(|member| member.id);
        members.filter(|node| view.liveness(*node) != Liveness::Up).collect()
    }

    fn carry_out(&self, action: Action) {
        match action {
            // A probe is a small request that measures how fast a peer is.
            Action::Probe(probe) => self.sampler.probe(probe),
            // A peer that keeps stalling is asked to let other replicas lead its linearizable keys.
            Action::AskToStepDown(node) => self.sampler.ask_to_step_down(node),
            // A timed sync shows whether this node's own disk works, and whether it is as slow as a peer's.
            Action::SyncOwnDisk => self.sampler.sync_own_disk(),
            // An echo is a large message that the peer sends back. It tests whether the path loses large packets.
            Action::Echo(echo) => {
                let health = self.health.clone();
                let on_return = Box::new(move || health.echoes.lock().push(echo));
                self.network.echo(echo.node, echo.bytes, on_return);
            }
        }
    }

    fn publish(&self, verdict: Verdict) {
        let before = self.health.verdict();
        if verdict == **before {
            return;
        }

        // The figures in a verdict change often, and building a new view of the cluster has a cost. So the membership
        // task is only told of changes that affect where requests go: which nodes to avoid (`routing`), and the peers
        // whose paths lose large packets (`narrow_paths`).
        let affects_routing = verdict.routing != before.routing || verdict.narrow_paths != before.narrow_paths;
        if affects_routing {
            tracing::debug!(?verdict, "the verdict on the nodes has changed");
        }

        self.health.verdict.store(Arc::new(verdict));
        if affects_routing {
            // Sending fails only when the process ends.
            drop(self.events.send(MembershipEvent::ForMember(Box::new(Member::follow_verdict))));
        }
    }
}

// `Member` is the state of the membership task. That task runs this method when it gets the event from `publish` above.
impl Member {
    /// Stops gossip over the paths that lose large packets (G29), and publishes a view that routes by the new verdict.
    fn follow_verdict(&mut self) {
        self.gossip.set_cut_off(self.task.health.verdict().narrow_paths.clone());
        self.publish();
    }
}
