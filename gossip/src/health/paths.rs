//! Finds the *narrow* paths to peers: those that deliver small packets and lose large ones, as happens behind a wrong
//! MTU. Heartbeats are small, so they pass while every large write hangs. Gossip therefore treats a narrow path as cut
//! (G29).
//!
//! The health monitor tests one path after the other with *echoes*, which are requests that the peer sends back
//! unchanged:
//!
//! 1. It sends a large echo. If that comes back, the path is *open*.
//! 2. Otherwise it sends a small echo. If that is late too, the path is *silent*: the peer is merely slow or dead.
//! 3. If the small echo comes back, the large one counts as lost, and the test goes back to step 1. After six such
//!    losses in a row, the path is narrow.
//!
//! A narrow path is tested every second, and is open again after three large echoes in a row have come back. The echoes
//! travel over TCP, so a path whose MTU is small but known to both ends delivers them.
//!
//! A node begins a regular test every 5 s, of the path that has gone longest without one. The health monitor calls
//! `Paths::check` with a `Sample`, which has the present time, the peers, and the echoes that have come back since the
//! last call.
//!
//! The file also decides whom the operator is told to check. Say node A has the peers B and C in its data centre:
//!
//! | path to B | path to C | blamed |
//! |---|---|---|
//! | narrow | open, and has delivered a large echo while B's were lost | B |
//! | narrow | open, but has not | none yet, because it may turn narrow too |
//! | narrow | narrow | A itself, which is *isolated* |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_ring::{ClusterVersion, NodeId};
use rondo_simulation::{mutant, reached};

use super::limits::{
    DOUBT_AFTER_LOSSES, ECHO_TIMEOUT, ECHO_TRIPS, FAR_ECHO_BYTES, NARROW_AFTER_LOSSES, NARROW_EXPIRES_AFTER,
    NARROW_TEST_INTERVAL, NEAR_ECHO_BYTES, OPEN_AFTER_PASSES, PATH_TEST_INTERVAL, PATH_TESTS_MAX,
};
use super::{Action, Sample};

/// A request that a peer sends back unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Echo {
    /// The peer.
    pub node: NodeId,
    /// The size of the padding. A small echo has none.
    pub bytes: usize,
    /// When the echo was sent, which distinguishes it from earlier ones.
    pub sent_at: Duration,
}

impl Echo {
    fn is_large(&self) -> bool {
        self.bytes > 0
    }
}

/// Which packets a path delivers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum PathState {
    /// Large packets pass, as far as this node knows.
    #[default]
    Open,
    /// Only small packets pass.
    Narrow,
    /// Not even small packets pass in time. Gossip's failure detector deals with such a peer.
    Silent,
}

/// The path to one peer and back.
#[derive(Debug, Default)]
struct Path {
    state: PathState,
    /// Whether the peer is in this node's data centre.
    is_near: bool,
    /// The echo for which the test in progress waits. `None` between tests.
    awaited: Option<Echo>,
    /// When the last test ended.
    tested_at: Option<Duration>,
    /// Whether a test is to begin as soon as fewer than [`PATH_TESTS_MAX`] are in progress.
    is_due: bool,
    /// How many large echoes in a row were lost, each followed by a small one that came back.
    losses: u8,
    /// How many large echoes in a row came back.
    passes: u8,
    /// When the first of the present `losses` was confirmed by its small echo.
    losing_since: Duration,
    /// Whether another path delivered a large echo between the first of the present `losses` and the latest. If so,
    /// this node's own network was working.
    has_witness: bool,
    /// When a small echo last came back in time.
    heard_at: Duration,
}

impl Path {
    fn is_open(&self) -> bool {
        self.state == PathState::Open
    }

    fn is_narrow(&self) -> bool {
        self.state == PathState::Narrow
    }

    fn is_being_tested(&self) -> bool {
        self.awaited.is_some()
    }

    /// Counts a large echo that has come back, and ends the test.
    fn count_pass(&mut self, now: Duration) {
        self.losses = 0;
        self.passes = self.passes.saturating_add(1);

        // A narrow path needs several passes. If there are several routes, a single echo may have been lucky.
        if !self.is_narrow() || self.passes >= OPEN_AFTER_PASSES {
            self.state = PathState::Open;
        }
        self.end_test(now);
    }

    /// Counts a large echo as lost, because the small echo after it has come back. Ends the test if the path is narrow.
    fn count_loss(&mut self, now: Duration) {
        if self.losses == 0 && !self.is_narrow() {
            self.losing_since = now;
        }

        self.losses = self.losses.saturating_add(1);
        self.passes = 0;
        self.heard_at = now;

        if self.is_narrow() || self.losses >= NARROW_AFTER_LOSSES {
            reached("narrow paths");
            self.state = PathState::Narrow;
            self.end_test(now);
        }
    }

    /// Ends a test in which neither the large echo nor the small one has come back in time.
    fn on_small_echo_late(&mut self, now: Duration) {
        self.losses = 0;

        // A narrow path stays narrow for a while. Otherwise one late echo would let gossip resume, and the peer would
        // come up for a moment.
        let stays_narrow = self.is_narrow() && now < self.heard_at + NARROW_EXPIRES_AFTER;
        if !stays_narrow {
            self.state = PathState::Silent;
        }
        self.end_test(now);
    }

    fn end_test(&mut self, now: Duration) {
        self.awaited = None;
        self.tested_at = Some(now);
    }

    /// Whether the path needs a test before its turn. A narrow path needs one every second. A silent path, or one to a
    /// suspect or down peer, needs one every 5 s if the peer still answers other messages.
    fn needs_early_test(&self, node: NodeId, sample: &Sample) -> bool {
        let is_untested_for = |interval| self.tested_at.is_none_or(|at| sample.now >= at + interval);
        if self.is_narrow() {
            return is_untested_for(NARROW_TEST_INTERVAL);
        }

        let is_doubtful = self.state == PathState::Silent || sample.not_up.contains(&node);
        if !is_doubtful {
            return false;
        }

        // A peer that has answered nothing since the last test is dead, and needs no test.
        let has_answered = sample.peers[&node].answered_at > self.tested_at.unwrap_or_default();
        has_answered && is_untested_for(PATH_TEST_INTERVAL)
    }

    fn send_large(&mut self, node: NodeId, now: Duration, actions: &mut Vec<Action>) {
        let bytes = if self.is_near { NEAR_ECHO_BYTES } else { FAR_ECHO_BYTES };
        self.send(Echo { node, bytes, sent_at: now }, actions);
    }

    fn send_small(&mut self, node: NodeId, now: Duration, actions: &mut Vec<Action>) {
        self.send(Echo { node, bytes: 0, sent_at: now }, actions);
    }

    fn send(&mut self, echo: Echo, actions: &mut Vec<Action>) {
        self.awaited = Some(echo);
        actions.push(Action::Echo(echo));
    }
}

/// The paths to all peers.
#[derive(Debug, Default)]
pub(super) struct Paths {
    paths: BTreeMap<NodeId, Path>,
    /// When the next path has its turn.
    next_turn: Duration,
    /// The send time of the latest large echo that has come back over any open path. `Path::has_witness` is derived
    /// from it.
    passed_at: Duration,
}

impl Paths {
    /// Advances the tests that are in progress, and begins those that are due.
    pub(super) fn check(&mut self, sample: &Sample, actions: &mut Vec<Action>) {
        // Echoes begin with the cluster version `FULL_PACKETS`. Before it, peers may not understand them.
        if sample.cluster_version < ClusterVersion::FULL_PACKETS {
            return;
        }
        if mutant("trusts small packets") {
            return;
        }

        self.paths.retain(|node, _| sample.peers.contains_key(node));
        for (node, peer) in &sample.peers {
            let path = self.paths.entry(*node).or_default();
            path.is_near = peer.distance.is_zero();
        }

        // Answers are handled before time limits, so that a pause of this process makes no echo late.
        for echo in &sample.echoes {
            if echo.is_large() {
                self.on_large_echo(echo, sample.now);
            } else {
                self.on_small_echo(echo, sample.now, actions);
            }
        }
        self.expire_echoes(sample, actions);

        self.schedule_next_turn(sample.now);
        self.begin_tests(sample, actions);
    }

    /// Handles a large echo that has come back. A late one counts too: the path may be slow, but it is not narrow.
    fn on_large_echo(&mut self, echo: &Echo, now: Duration) {
        let Some(path) = self.paths.get_mut(&echo.node) else { return };

        path.count_pass(now);
        if path.is_open() {
            self.passed_at = self.passed_at.max(echo.sent_at);
        }
    }

    /// Handles a small echo that has come back. It counts only if its test is still waiting for it.
    fn on_small_echo(&mut self, echo: &Echo, now: Duration, actions: &mut Vec<Action>) {
        let Some(path) = self.paths.get_mut(&echo.node) else { return };
        if path.awaited != Some(*echo) {
            return;
        }

        path.count_loss(now);
        path.has_witness = self.passed_at >= path.losing_since;
        if path.is_narrow() {
            return;
        }

        path.send_large(echo.node, now, actions);

        // After the second loss, test the other paths too. They show which end is at fault: if they all turn narrow, it
        // is this node.
        if path.losses == DOUBT_AFTER_LOSSES {
            for other in self.paths.values_mut() {
                if other.is_open() && !other.is_being_tested() {
                    other.is_due = true;
                }
            }
        }
    }

    /// Stops waiting for the echoes that are overdue.
    fn expire_echoes(&mut self, sample: &Sample, actions: &mut Vec<Action>) {
        for (node, path) in &mut self.paths {
            let Some(echo) = path.awaited else { continue };
            // `distance` is the round trip to a peer in another data centre, and zero for a near one.
            let deadline = echo.sent_at + ECHO_TIMEOUT + sample.peers[node].distance * ECHO_TRIPS;
            if sample.now < deadline {
                continue;
            }

            if echo.is_large() {
                path.send_small(*node, sample.now, actions);
            } else {
                path.on_small_echo_late(sample.now);
            }
        }
    }

    /// Once in each interval, schedules a test of the path that has gone longest without one.
    fn schedule_next_turn(&mut self, now: Duration) {
        if now < self.next_turn {
            return;
        }

        let idle = self.paths.values_mut().filter(|path| !path.is_being_tested());
        if let Some(path) = idle.min_by_key(|path| path.tested_at) {
            path.is_due = true;
            self.next_turn = now + PATH_TEST_INTERVAL;
        }
    }

    /// Begins as many of the due tests as there is room for. Paths that have gone longest without a test come first.
    fn begin_tests(&mut self, sample: &Sample, actions: &mut Vec<Action>) {
        let in_progress = self.paths.values().filter(|path| path.is_being_tested()).count();
        let room = PATH_TESTS_MAX.saturating_sub(in_progress);

        let mut due = Vec::new();
        for (&node, path) in &mut self.paths {
            if !path.is_being_tested() && (path.is_due || path.needs_early_test(node, sample)) {
                due.push((node, path));
            }
        }
        due.sort_by_key(|(_, path)| path.tested_at);

        for (node, path) in due.into_iter().take(room) {
            path.is_due = false;
            path.send_large(node, sample.now, actions);
        }
    }

    /// The peers whose paths are narrow.
    pub(super) fn narrow(&self) -> BTreeSet<NodeId> {
        self.narrow_paths().map(|(node, _)| *node).collect()
    }

    /// Whether the fault is at this node: large packets reach no peer, not even one in its own data centre.
    pub(super) fn is_isolated(&self) -> bool {
        if self.has_open_path() {
            return false;
        }

        // A single narrow path could be the fault of either end.
        if self.narrow_paths().count() < 2 {
            return false;
        }

        // If only paths to far peers are narrow, the fault could be in the link between the data centres.
        self.narrow_paths().any(|(_, path)| path.is_near)
    }

    /// The nodes whose network the operator should check.
    pub(super) fn blamed(&self, this: NodeId) -> Vec<NodeId> {
        if self.is_isolated() {
            return vec![this];
        }

        // When this node becomes isolated, its paths turn narrow one after the other, and later they open one after the
        // other. No peer is at fault meanwhile. So while some path is open, a peer is blamed only if another path
        // delivered a large echo while its own path was losing them (`has_witness`).
        let needs_witness = self.has_open_path();
        self.narrow_paths().filter(|(_, path)| path.has_witness || !needs_witness).map(|(node, _)| *node).collect()
    }

    fn narrow_paths(&self) -> impl Iterator<Item = (&NodeId, &Path)> {
        self.paths.iter().filter(|(_, path)| path.is_narrow())
    }

    fn has_open_path(&self) -> bool {
        self.paths.values().any(Path::is_open)
    }
}
