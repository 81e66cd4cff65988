//! Raises the cluster version once every member knows a higher one (G18 to G20).
//!
//! A member whose release is ahead of its cluster asks all members where they stand. If nothing has been in the way for the
//! settle time, the driver of the topology asks each for a [`Pledge`]. So does a member at which an operator finishes the
//! upgrade. With all pledges, it proposes the same topology with the higher version.
//!
//! [`Upgrade::tick`] returns the questions to send, [`Upgrade::handle`] answers one, and [`Upgrade::reply`] takes an answer.
//! The driver makes [`Decisions::state`] durable before it sends an answer. A question to the node itself takes the same way.

mod options;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_ring::{ClusterVersion, NodeId, Topology};

use crate::consensus::decisions::{Decided, Decisions, Position};
use crate::message::Message;
pub use crate::message::upgrade::{Pledge, Question, Standing};
pub use options::UpgradeOptions;
pub use status::{Obstacle, Stage, Status};

/// Interval between two rounds of questions.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of members that a round asks, in turn. All are asked for pledges, and after an operator's command.
const ASKED_MAX: usize = 8;
/// A member that has pledged waits this long for the decision. Then it proposes an unchanged topology (G20).
const PLEDGE_MAX: Duration = Duration::from_secs(10);
/// An operator's order to finish ends after this time.
const ORDER_MAX: Duration = Duration::from_secs(20);
/// It ends after this time if something is in the way. A member that has just started may still count as down before.
const ORDER_MIN: Duration = Duration::from_secs(2);
/// The words with which release 0.1.0 declines a message that it does not know.
pub const NOT_UNDERSTOOD: &str = "malformed membership message";

/// The part of one member in upgrades.
#[derive(Clone, Debug)]
pub struct Upgrade {
    this: NodeId,
    highest: ClusterVersion,
    options: UpgradeOptions,
    held: Option<ClusterVersion>,
    /// The last answer of each member.
    standings: BTreeMap<NodeId, Standing>,
    next_round: Duration,
    /// The index of the member with which the next round begins.
    turn: usize,
    asks_all: bool,
    /// The topology to which the next two times belong.
    position: Position,
    /// Since when nothing has been in the way.
    ready_since: Option<Duration>,
    pledged_since: Option<Duration>,
    ordered_at: Option<Duration>,
}

impl Upgrade {
    /// `highest`: the highest cluster version that this node knows. `held`: as it was persisted.
    pub fn new(this: NodeId, highest: ClusterVersion, options: UpgradeOptions, held: Option<ClusterVersion>) -> Self {
        Self {
            this,
            highest,
            options,
            held,
            standings: BTreeMap::new(),
            next_round: Duration::ZERO,
            turn: 0,
            asks_all: false,
            position: Position::NONE,
            ready_since: None,
            pledged_since: None,
            ordered_at: None,
        }
    }

    /// The highest version at which an operator has held the cluster. The driver persists it. It spreads to all members, so
    /// it outlives the one that was told.
    pub fn held(&self) -> Option<ClusterVersion> {
        self.held
    }

    /// Holds the cluster at its version (G19). Returns false if it is too late, because this node has pledged.
    #[must_use]
    pub fn hold(&mut self, decisions: &Decisions<Topology>) -> bool {
        if decisions.state().pledge.is_some() {
            return false;
        }
        self.held = self.held.max(Some(decisions.known().cluster_version()));
        (self.ordered_at, self.asks_all, self.next_round) = (None, true, Duration::ZERO);
        true
    }

    /// Takes an operator's order to finish the upgrade now, even if it is held.
    pub fn finish(&mut self, now: Duration) {
        if self.ordered_at.is_none() {
            self.standings.clear();
            (self.ordered_at, self.next_round) = (Some(now), now);
        }
    }

    /// Whether an operator's order is still being carried out.
    pub fn is_ordered(&self) -> bool {
        self.ordered_at.is_some()
    }

    /// Answers a question.
    pub fn handle(&mut self, question: Question, decisions: &mut Decisions<Topology>) -> Standing {
        self.held = self.held.max(question.held);
        let after = decisions.known().position();
        if let Some(pledge) = question.pledge
            && pledge.after == after
            && pledge.version <= self.highest
            && (question.is_ordered || !self.holds(decisions.known()))
        {
            decisions.pledge(pledge.version);
        }
        let pledge = decisions.state().pledge.map(|version| Pledge { after, version });
        Standing { highest: self.highest, held: self.held, always_holds: self.options.hold, pledge }
    }

    /// Takes the answer to a question. One that got no answer need not be reported.
    pub fn reply(&mut self, from: NodeId, answer: &Message) {
        match answer {
            Message::Version(standing) => {
                self.held = self.held.max(standing.held);
                self.standings.insert(from, *standing)
            }
            Message::Declined(why) if why == NOT_UNDERSTOOD => self.standings.insert(from, Standing::default()),
            _ => self.standings.remove(&from),
        };
    }

    /// Proposes what is due. Returns the questions to send now, with their receivers. Must be called often.
    pub fn tick(
        &mut self,
        decisions: &mut Decisions<Topology>,
        down: &BTreeSet<NodeId>,
        now: Duration,
    ) -> Vec<(NodeId, Question)> {
        let mut pledge = None;
        if decisions.known().cluster_version() < self.highest {
            self.observe(decisions, down, now);
            pledge =
                self.is_due(decisions, down, now).then_some(Pledge { after: self.position, version: self.highest });
            self.propose(decisions, pledge, now);
        } else {
            self.ordered_at = None;
            self.standings.clear();
            if !self.asks_all {
                return Vec::new();
            }
        }
        self.questions(decisions.known(), pledge, now)
    }

    /// How far the upgrade of a cluster with this topology has come.
    pub fn status(&self, topology: &Topology, down: &BTreeSet<NodeId>, now: Duration) -> Status {
        let (version, is_held) = (topology.cluster_version(), self.is_held(topology));
        let stage = match self.obstacles(topology, down) {
            _ if version >= self.highest => Stage::Finished,
            _ if self.pledged_since.is_some() => Stage::Finishing,
            obstacles if !obstacles.is_empty() => Stage::Waiting(obstacles),
            _ if is_held => Stage::Held,
            _ => Stage::Settling(self.left_to_settle(now)),
        };
        Status { version, is_held, stage }
    }

    /// Whether this node holds the version.
    fn holds(&self, topology: &Topology) -> bool {
        self.options.hold || self.held >= Some(topology.cluster_version())
    }

    /// Whether any member does.
    fn is_held(&self, topology: &Topology) -> bool {
        self.holds(topology) || self.standings.values().any(|standing| standing.always_holds)
    }

    fn obstacles(&self, topology: &Topology, down: &BTreeSet<NodeId>) -> Vec<Obstacle> {
        let of_members = topology.members().iter().filter_map(|member| match self.standings.get(&member.id) {
            _ if down.contains(&member.id) => Some(Obstacle::Down(member.id)),
            None => Some(Obstacle::Silent(member.id)),
            Some(standing) => (standing.highest < self.highest).then_some(Obstacle::Earlier(member.id)),
        });
        of_members.chain(topology.is_changing().then_some(Obstacle::Moving)).collect()
    }

    fn left_to_settle(&self, now: Duration) -> Duration {
        (self.ready_since.unwrap_or(now) + Duration::from_secs(self.options.settle_s.into())).saturating_sub(now)
    }

    /// Starts and stops the timers.
    fn observe(&mut self, decisions: &Decisions<Topology>, down: &BTreeSet<NodeId>, now: Duration) {
        let topology = decisions.known();
        if self.position != topology.position() {
            (self.position, self.ready_since, self.pledged_since) = (topology.position(), None, None);
        }
        self.standings.retain(|node, _| topology.member(*node).is_some());
        let obstacles = self.obstacles(topology, down);
        let is_possible = obstacles.iter().all(|obstacle| matches!(obstacle, Obstacle::Silent(_)));
        self.ordered_at.take_if(|at| now >= *at + if is_possible { ORDER_MAX } else { ORDER_MIN });
        let is_ready = obstacles.is_empty() && (self.is_ordered() || !self.is_held(topology));
        self.ready_since = is_ready.then(|| self.ready_since.unwrap_or(now));
        self.pledged_since = decisions.state().pledge.map(|_| self.pledged_since.unwrap_or(now));
    }

    /// Whether this node is to collect the pledges.
    fn is_due(&self, decisions: &Decisions<Topology>, down: &BTreeSet<NodeId>, now: Duration) -> bool {
        let has_settled = self.left_to_settle(now).is_zero() && decisions.driver(down) == Some(self.this);
        self.ready_since.is_some() && (self.is_ordered() || has_settled)
    }

    /// Proposes the higher version if every member has given this pledge, or else the end of a pledge that is too old.
    fn propose(&mut self, decisions: &mut Decisions<Topology>, wanted: Option<Pledge>, now: Duration) {
        let has_pledged = |node| self.standings.get(&node).is_some_and(|standing| standing.pledge == wanted);
        let given = wanted.filter(|_| decisions.known().members().iter().all(|member| has_pledged(member.id)));
        let is_overdue = self.pledged_since.is_some_and(|since| now >= since + PLEDGE_MAX);
        if (given.is_some() || is_overdue)
            && !decisions.is_proposing()
            && let Some(mut next) = decisions.known().renewed()
        {
            next.raise_cluster_version(given.map_or(next.cluster_version(), |pledge| pledge.version));
            decisions.propose(next);
        }
    }

    fn questions(&mut self, topology: &Topology, pledge: Option<Pledge>, now: Duration) -> Vec<(NodeId, Question)> {
        if now < self.next_round {
            return Vec::new();
        }
        let question = Question { held: self.held, pledge, is_ordered: self.is_ordered() };
        let asks_all = std::mem::take(&mut self.asks_all) || question.is_ordered || pledge.is_some();
        let (members, first) = (topology.members(), self.turn);
        let count = if asks_all { members.len() } else { members.len().min(ASKED_MAX) };
        (self.turn, self.next_round) = ((first + count) % members.len(), now + ASK_INTERVAL);
        members.iter().cycle().skip(first).take(count).map(|member| (member.id, question)).collect()
    }
}

/// Why a node that knows the cluster versions up to `highest` cannot join (G18). `None` if it can.
pub fn refuse_join(topology: &Topology, highest: ClusterVersion) -> Option<String> {
    let version = topology.cluster_version();
    (highest < version).then(|| {
        format!(
            "this node's release is too old: it supports cluster version {highest}, and the cluster is at {version}; \
             start it with the release that the members run"
        )
    })
}
