//! A monitor with model peers. A test sets how they and the node itself behave, and lets time pass.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_gossip::health::limits::{ALERT_INTERVAL, Limits};
use rondo_gossip::health::{Action, DiskSample, Echo, Monitor, PeerSample, ProbeResult, Sample, Verdict, WorkKind};
use rondo_ring::{ClusterVersion, NodeId};

pub(super) const THIS: NodeId = NodeId(0);

pub(super) fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// How a peer behaves.
#[derive(Clone, Copy)]
pub(super) struct Peer {
    /// Whether it answers at all.
    pub(super) answers: bool,
    pub(super) sync_time: Duration,
    pub(super) is_full: bool,
    /// The round trip of a small echo.
    pub(super) small_echo: Duration,
    /// The same for a large one. `None` if it is lost.
    pub(super) large_echo: Option<Duration>,
}

impl Default for Peer {
    fn default() -> Self {
        Self { answers: true, sync_time: ms(1), is_full: false, small_echo: ms(1), large_echo: Some(ms(1)) }
    }
}

pub(super) struct World {
    monitor: Monitor,
    /// The next sample.
    pub(super) sample: Sample,
    pub(super) peers: BTreeMap<NodeId, Peer>,
    /// The latest verdict.
    pub(super) verdict: Verdict,
    /// All actions so far.
    pub(super) actions: Vec<Action>,
    /// What is on its way, with the time of its arrival.
    answers: Vec<(Duration, ProbeResult)>,
    echoes: Vec<(Duration, Echo)>,
}

impl World {
    /// A healthy node with the default limits. Its peers are numbered from 1.
    pub(super) fn new(peers: u128) -> Self {
        Self::with_limits(peers, Limits::new(ms(50), Duration::ZERO))
    }

    pub(super) fn with_limits(peers: u128, limits: Limits) -> Self {
        let nodes = (1..=peers).map(NodeId);
        let sample = Sample {
            this: THIS,
            now: ms(60_000),
            cluster_version: ClusterVersion::HIGHEST,
            recent_pause: Duration::ZERO,
            disk: DiskSample::default(),
            totals: None,
            asked_to_step_down_at: None,
            peers: nodes.clone().map(|node| (node, PeerSample::default())).collect(),
            not_up: BTreeSet::new(),
            answers: Vec::new(),
            echoes: Vec::new(),
        };
        Self {
            monitor: Monitor::new(limits),
            sample,
            peers: nodes.map(|node| (node, Peer::default())).collect(),
            verdict: Verdict::default(),
            actions: Vec::new(),
            answers: Vec::new(),
            echoes: Vec::new(),
        }
    }

    pub(super) fn peer(&mut self, node: u128) -> &mut Peer {
        self.peers.get_mut(&NodeId(node)).expect("a peer")
    }

    /// What the node has measured of a peer.
    pub(super) fn measured(&mut self, node: u128) -> &mut PeerSample {
        self.sample.peers.get_mut(&NodeId(node)).expect("a peer")
    }

    /// Returns each verdict of this time.
    pub(super) fn run(&mut self, millis: u64) -> Vec<Verdict> {
        (0..millis / ALERT_INTERVAL.as_millis() as u64).map(|_| self.step()).collect()
    }

    /// Lets 10 ms pass, and makes a check.
    pub(super) fn step(&mut self) -> Verdict {
        self.sample.now += ALERT_INTERVAL;
        let now = self.sample.now;
        self.sample.answers = self.answers.extract_if(.., |(at, _)| *at <= now).map(|(_, answer)| answer).collect();
        self.sample.echoes = self.echoes.extract_if(.., |(at, _)| *at <= now).map(|(_, echo)| echo).collect();

        // Clients keep sending reads to every peer.
        for (node, measured) in &mut self.sample.peers {
            if self.peers[node].answers {
                measured.answered_at = now;
            }
            measured.traffic[0].waited = now - measured.answered_at;
        }

        let (verdict, actions) = self.monitor.check(&self.sample);
        self.sample.totals = None;
        actions.into_iter().for_each(|action| self.carry_out(action));
        self.verdict = verdict.clone();
        verdict
    }

    fn carry_out(&mut self, action: Action) {
        self.actions.push(action);
        match action {
            Action::Probe(probe) if self.peers[&probe.node].answers => {
                let peer = self.peers[&probe.node];
                let (took, is_full) = match probe.work {
                    WorkKind::Answer => (ms(1), None),
                    WorkKind::Sync => (peer.sync_time, Some(peer.is_full)),
                };
                self.answers.push((probe.sent_at + took, ProbeResult { probe, took: Some(took), is_full }));
            }
            Action::Echo(echo) if self.peers[&echo.node].answers => {
                let peer = self.peers[&echo.node];
                let took = if echo.bytes == 0 { Some(peer.small_echo) } else { peer.large_echo };
                self.echoes.extend(took.map(|took| (echo.sent_at + took, echo)));
            }
            _ => {}
        }
    }
}
