//! The decisions about the topology: answers questions about them, and proposes what is due. The steps are those of
//! `node/server/src/membership/topology.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::Now;
use rondo_gossip::decisions::{AcceptorState, Answer, Conflict, Decisions, Outcome, Reports, Request};
use rondo_gossip::{Founding, Message};
use rondo_ring::topology::Facts;
use rondo_ring::{Epoch, NodeId, Topology};
use rondo_storage::store::StartHistory;

use super::install::Installation;
use crate::invariants::successors;
use crate::mutant::Mutant;
use crate::world::World;

/// Pause after a failed write (`RETRY_PAUSE`).
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// First pause after a proposal without a majority (`PAUSE_MIN`).
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Longest pause after a proposal without a majority (`PAUSE_MAX`).
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// Interval at which a node that does not vote proposes a renewal (`RENEWAL_INTERVAL`).
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which a starting node asks for the latest topology (`ASK_INTERVAL`), and how long a node that could serve
/// waits for half of the others to answer (`ASK_MAX`).
const ASK_INTERVAL: Duration = Duration::from_millis(500);
const ASK_MAX: Duration = Duration::from_secs(1);
/// Latest time to begin with reports, although others that are up have not spoken to this node (`REACHED_MAX`).
const REACHED_MAX: Duration = Duration::from_secs(10);
/// Most answers that wait for the disk (`node/server/src/membership/durable.rs`).
const WAITING_MAX: usize = 64;

/// The part of one process in the decisions about the topology.
pub struct Chain {
    pub(crate) decisions: Decisions<Topology>,
    /// The state on disk, if it is known.
    durable: Option<AcceptorState<Topology>>,
    /// Number of writes under way.
    writes: usize,
    /// The topology that the node uses.
    pub(crate) in_force: Arc<Topology>,
    pub(crate) installation: Installation,
    pub(crate) reports: Reports,
    /// The starts of this disk as they were when the node began to serve.
    starts: StartHistory,
    pub(crate) next_step: Now,
    next_ask: Now,
    /// The other members that have told their topology to this process.
    informants: BTreeSet<NodeId>,
    /// When this node could serve.
    able_since: Option<Now>,
    /// Whether this node has begun to report to the driver.
    pub(crate) reports_to_driver: bool,
    next_renewal: Now,
    next_proposal: Now,
    pause: Duration,
    /// The members that were down at the last step.
    down: BTreeSet<NodeId>,
}

impl Chain {
    pub(crate) fn new(this: NodeId, founding: &Founding, stored: Option<AcceptorState<Topology>>, seed: u64) -> Self {
        let founded = || founding.topology().expect("the founding of the setup is valid");
        let state = stored.clone().unwrap_or_else(|| AcceptorState::new(founded()));
        Self {
            in_force: Arc::new(state.known.clone()),
            decisions: Decisions::new(this, state, seed),
            durable: stored,
            writes: 0,
            installation: Installation::default(),
            reports: Reports::default(),
            starts: StartHistory::default(),
            next_step: Now::ZERO,
            next_ask: Now::ZERO,
            informants: BTreeSet::new(),
            able_since: None,
            reports_to_driver: false,
            next_renewal: Now::ZERO,
            next_proposal: Now::ZERO,
            pause: Duration::ZERO,
            down: BTreeSet::new(),
        }
    }

    /// The latest topology that is on disk.
    pub(crate) fn durable(&self) -> Option<&Topology> {
        self.durable.as_ref().map(|state| &state.known)
    }

    /// Begins to vote and to propose. `starts`: those of the disk, once it was judged.
    pub(crate) fn serve(&mut self, starts: StartHistory, now: Now) {
        (self.starts, self.next_renewal) = (starts, now + RENEWAL_INTERVAL);
        self.able_since = Some(now);
    }

    /// Whether this node has done what it can to learn the latest topology.
    pub(crate) fn is_informed(&self, this: NodeId, now: Now) -> bool {
        if self.in_force.epoch() == Epoch(1) && self.in_force.member(this).is_none() {
            return false;
        }
        let others = self.in_force.members().len().saturating_sub(1);
        self.able_since.is_some_and(|able| now >= able + ASK_MAX || self.informants.len() >= others.div_ceil(2))
    }

    /// Begins to report once the others reach this node.
    pub(crate) fn note_reached(&mut self, is_reached: bool, now: Now) {
        self.reports_to_driver |= is_reached || self.able_since.is_some_and(|able| now >= able + REACHED_MAX);
    }

    pub(crate) fn is_due(&self, now: Now) -> bool {
        now >= self.next_step && self.writes == 0
    }

    /// Asks the others for the latest topology until the first one has answered, and until this node serves.
    fn ask(&mut self, is_serving: bool, now: Now) {
        if now >= self.next_ask && (!is_serving || self.informants.is_empty()) {
            self.next_ask = now + ASK_INTERVAL;
            self.decisions.ask(self.in_force.members().iter().map(|member| member.id));
        }
    }

    /// Judges the disk, and proposes what is due. `reported`: the members that have told all they remember of it.
    pub(crate) fn step(&mut self, starts: StartHistory, reported: BTreeSet<NodeId>, facts: &Facts, now: Now) {
        if starts != self.starts {
            self.starts = starts;
            self.decisions.distrust_disk();
        }
        self.decisions.judge_disk(reported, &facts.down);
        if now < self.next_proposal {
            return;
        }
        if now >= self.next_renewal {
            self.next_renewal = now + RENEWAL_INTERVAL;
            self.decisions.renew();
        }
        self.decisions.drive(facts);
    }

    /// Notes which members are down. One that is back may complete a majority, so a proposal waits no longer.
    pub(crate) fn note_down(&mut self, down: &BTreeSet<NodeId>, now: Now) {
        if self.down.difference(down).next().is_some() {
            (self.pause, self.next_proposal) = (Duration::ZERO, now);
        }
        self.down.clone_from(down);
    }

    fn on_outcome(&mut self, outcome: &Outcome<Topology>, now: Now) {
        match outcome {
            Outcome::NoMajority => {
                self.pause = (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
                self.next_proposal = now + self.pause;
            }
            Outcome::Chosen(_) => (self.pause, self.next_proposal) = (Duration::ZERO, now),
            Outcome::Unconfirmed(_) => {}
        }
    }
}

impl World {
    pub(crate) fn chain(&mut self, node: usize) -> Option<&mut Chain> {
        self.nodes[node].running().membership.chain.as_mut()
    }

    /// Proposes what is due, and sends requests. Called with every tick of the membership.
    pub(crate) fn tick_topology(&mut self, node: usize) {
        let now = self.clock(node);
        if self.nodes[node].running().membership.is_serving {
            self.tick_changes(node);
            self.tick_upgrade(node);
            self.store_topology(node);
        }
        let is_serving = self.nodes[node].running().membership.is_serving;
        if let Some(chain) = self.chain(node) {
            chain.ask(is_serving, now);
        }
        self.tick_installation(node);
        self.install_topology(node);
        self.tick_departure(node);
        self.send_decision_requests(node);
    }

    /// Answers a request about a decision, once the vote behind the answer is durable.
    pub(crate) fn answer_decision(
        &mut self,
        node: usize,
        request: Request<Topology>,
        then: impl FnOnce(&mut Self, usize, Message) + 'static,
    ) {
        let Some(chain) = self.chain(node) else {
            return then(self, node, Message::Declined("not a member of a formed cluster".into()));
        };
        let answer = Message::DecisionAnswer(Box::new(chain.decisions.handle(request)));
        self.once_topology_is_durable(node, |world, node, is_written| {
            then(world, node, if is_written { answer } else { Message::Declined("the disk fails".into()) });
        });
    }

    pub(crate) fn on_decision_answer(&mut self, node: usize, from: NodeId, asked: &Request<Topology>, answer: Message) {
        let (now, mutant) = (self.clock(node), self.mutant);
        let (Some(chain), Message::DecisionAnswer(answer)) = (self.chain(node), answer) else { return };
        chain.informants.insert(from);
        if mutant == Mutant::CountsVotesTwice && matches!(*answer, Answer::Promised(_) | Answer::Accepted) {
            let other = chain.decisions.known().voters().iter().copied().find(|voter| *voter != from);
            let taken = other.map_or(Ok(()), |other| chain.decisions.reply(other, asked, (*answer).clone(), now));
            self.note_conflict(taken);
        }
        let taken = self.chain(node).map_or(Ok(()), |chain| chain.decisions.reply(from, asked, *answer, now));
        self.note_conflict(taken);
        self.store_topology(node);
        self.send_decision_requests(node);
    }

    /// Without a recovery, two topologies never exclude each other.
    pub(crate) fn note_conflict(&mut self, taken: Result<(), Conflict>) {
        if let Err(conflict) = taken {
            self.history.violated(successors::NAME, self.now, conflict.to_string());
        }
    }

    fn send_decision_requests(&mut self, node: usize) {
        let now = self.clock(node);
        let Some(chain) = self.chain(node) else { return };
        let (requests, outcome) = (chain.decisions.tick(now), chain.decisions.take_outcome());
        if let Some(outcome) = outcome {
            chain.on_outcome(&outcome, now);
            let is_chosen = matches!(outcome, Outcome::Chosen(_));
            self.history.count(if is_chosen { "proposals decided" } else { "proposals without a majority" });
        }
        for (to, request) in requests {
            if to == self.nodes[node].id {
                let asked = request.clone();
                self.answer_decision(node, request, move |world, node, answer| {
                    world.on_decision_answer(node, to, &asked, answer);
                });
            } else {
                self.call_member(node, to, Message::Decision(Box::new(request)));
            }
        }
    }

    /// Stores the known topology and this node's votes if they have changed, unless such a write is under way.
    fn store_topology(&mut self, node: usize) {
        if self.chain(node).is_some_and(|chain| chain.writes == 0) {
            self.once_topology_is_durable(node, |_, _, _| {});
        }
    }

    /// Continues with `then` once the known topology and this node's votes are durable, or could not be written; at once
    /// if they are unchanged.
    pub(crate) fn once_topology_is_durable(
        &mut self,
        node: usize,
        then: impl FnOnce(&mut Self, usize, bool) + 'static,
    ) {
        let Some(chain) = self.chain(node) else { return };
        if chain.writes == 0 && chain.durable.as_ref() == Some(chain.decisions.state()) {
            return then(self, node, true);
        }
        if chain.writes == WAITING_MAX {
            return then(self, node, false);
        }
        chain.writes += 1;
        let state = chain.decisions.state().clone();
        let stored = state.clone();
        self.write_file(
            node,
            |files| files.topology = Some(stored),
            |world, node, is_written| {
                world.on_topology_written(node, state, is_written);
                then(world, node, is_written);
            },
        );
    }

    fn on_topology_written(&mut self, node: usize, state: AcceptorState<Topology>, is_written: bool) {
        let now = self.clock(node);
        let Some(chain) = self.chain(node) else { return };
        chain.writes -= 1;
        if !is_written {
            chain.next_step = now + RETRY_PAUSE;
            return;
        }
        self.note_topology(&state.known);
        if let Some(chain) = self.chain(node) {
            chain.durable = Some(state);
        }
        self.install_topology(node);
        self.store_topology(node);
    }

    /// Notes durably that this disk is an old copy, so that it may lack votes of this node (G14).
    pub(crate) fn distrust_votes(&mut self, node: usize, then: impl FnOnce(&mut Self, usize, bool) + 'static) {
        let Some(chain) = self.chain(node) else { return then(self, node, true) };
        chain.decisions.distrust_disk();
        self.once_topology_is_durable(node, then);
    }
}
