//! Nodes that decide under virtual time. Messages are lost, repeated, late and out of order. The network splits. Nodes
//! crash and lose what was not on disk, or start from an old copy of their disk.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_gossip::decisions::{AcceptorState, Decided, DecisionRequest, DecisionResponse, Decisions, Outcome};
use rondo_ring::{NodeId, Random};

use crate::decisions::ledger::Ledger;
use crate::decisions::topology::{Topology, all_nodes};

const STEP: Duration = Duration::from_millis(40);

/// A rule that this driver breaks. All are rules of the driver or of what it passes on, so the tested code has no switches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// An answer counts for two voters, so a majority has one voter too few.
    SmallMajority,
    ForgottenPromise,
    ForgottenAcceptance,
    /// An old copy of a disk is taken for the latest.
    UnnoticedOldDisk,
    /// After another restart, an old copy of a disk is taken for the latest.
    ForgottenDistrust,
    /// A node with an old disk votes after it has learnt any value, even one that was decided before it started.
    AnyValueRestoresTrust,
    /// A proposer does not see what voters have accepted earlier.
    IgnoredAcceptance,
    AnswerBeforeDurable,
}

/// How often nodes start from an old copy of their disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OldDisks {
    Never,
    /// Only if all other nodes vote. Three or more voters then always have a majority.
    One,
    /// A majority of the voters may be unable to vote for good.
    Any,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Process {
    node: NodeId,
    start: u64,
}

enum Event {
    Request { from: Process, to: NodeId, request: DecisionRequest<Topology> },
    Written { by: Process, state: Box<AcceptorState<Topology>>, reply: Option<Reply> },
    Reply { from: NodeId, reply: Reply },
}

#[derive(Clone)]
struct Reply {
    to: Process,
    request: DecisionRequest<Topology>,
    answer: DecisionResponse<Topology>,
}

struct Node {
    /// `None` while the node is stopped.
    decisions: Option<Decisions<Topology>>,
    start: u64,
    restart: Duration,
    disk: AcceptorState<Topology>,
    /// Former contents of the disk.
    copies: Vec<AcceptorState<Topology>>,
    /// Whether the disk is an old copy and does not say so yet.
    is_old: bool,
    /// The end of the last write.
    written: Duration,
    /// Whether the node is in the second half of a split network.
    is_apart: bool,
}

pub(crate) struct World {
    pub(crate) random: Random,
    pub(crate) now: Duration,
    pub(crate) ledger: Ledger,
    pub(crate) restored: u64,
    events: BTreeMap<(Duration, u64), Event>,
    scheduled: u64,
    nodes: BTreeMap<NodeId, Node>,
    changes: u64,
    old_disks: OldDisks,
    mutant: Option<Mutant>,
    is_calm: bool,
    loss_percent: u64,
    delay_max: Duration,
    /// The number of times that each node has sent requests.
    rounds: BTreeMap<NodeId, u64>,
}

impl World {
    pub(crate) fn new(seed: u64, old_disks: OldDisks, mutant: Option<Mutant>) -> Self {
        let mut random = Random::new(seed);
        let (loss_percent, delay_max) = (random.below(30), Duration::from_millis(20 + random.below(400)));
        let mut world = Self {
            random,
            now: Duration::ZERO,
            ledger: Ledger::default(),
            restored: 0,
            events: BTreeMap::new(),
            scheduled: 0,
            nodes: BTreeMap::new(),
            changes: 0,
            old_disks,
            mutant,
            is_calm: false,
            loss_percent,
            delay_max,
            rounds: BTreeMap::new(),
        };
        let bootstrapped = Topology::bootstrapped(world.voters());
        world.ledger.note_decision(&bootstrapped);
        for node in all_nodes() {
            let disk = AcceptorState::new(bootstrapped.clone());
            let (restart, written) = (Duration::ZERO, Duration::ZERO);
            let copies = vec![disk.clone()];
            let new =
                Node { decisions: None, start: 0, restart, disk, copies, is_old: false, written, is_apart: false };
            world.nodes.insert(node, new);
            world.boot(node);
        }
        world
    }

    /// Returns one to five random voters, or at least three if a node may lose its votes.
    fn voters(&mut self) -> Vec<NodeId> {
        let mut all: Vec<_> = all_nodes().collect();
        self.random.shuffle(&mut all);
        let least = if self.old_disks == OldDisks::One { 3 } else { 1 };
        all.truncate(least + self.random.index(6 - least));
        all
    }

    fn node(&mut self, node: NodeId) -> &mut Node {
        self.nodes.get_mut(&node).unwrap()
    }

    pub(crate) fn decisions(&mut self, node: NodeId) -> &mut Decisions<Topology> {
        self.node(node).decisions.as_mut().unwrap()
    }

    fn schedule(&mut self, at: Duration, event: Event) {
        self.scheduled += 1;
        self.events.insert((at, self.scheduled), event);
    }

    fn boot(&mut self, id: NodeId) {
        let (seed, mutant) = (self.random.bits(), self.mutant);
        let is_confirmed = self.is_calm || self.random.chance(800);
        let node = self.node(id);
        let mut state = node.disk.clone();
        match mutant {
            Some(Mutant::ForgottenPromise) => state.promised = Default::default(),
            Some(Mutant::ForgottenAcceptance) => state.accepted = None,
            Some(Mutant::ForgottenDistrust) => state.lacks_votes = false,
            _ => {}
        }
        let mut decisions = Decisions::new(id, state, seed);
        if is_confirmed {
            decisions.confirm_disk();
        }
        if node.is_old && mutant != Some(Mutant::UnnoticedOldDisk) {
            decisions.distrust_disk();
        }
        node.start += 1;
        node.decisions = Some(decisions);
        self.save(id, None);
    }

    fn crash(&mut self, id: NodeId) {
        let back = self.now + self.random.around(Duration::from_millis(500));
        let votes = |node: &Node| node.decisions.as_ref().is_some_and(Decisions::votes);
        let others_vote = self.nodes.iter().all(|(&other, node)| other == id || votes(node));
        let may_be_old = match self.old_disks {
            OldDisks::Never => false,
            OldDisks::One => others_vote,
            OldDisks::Any => true,
        };
        let copy = (may_be_old && self.random.chance(400)).then(|| self.random.bits() as usize);
        let now = self.now;
        let node = self.node(id);
        (node.decisions, node.restart, node.written) = (None, back, now);
        if let Some(copy) = copy {
            node.disk = node.copies[copy % node.copies.len()].clone();
            node.is_old = true;
            self.restored += 1;
        }
    }

    /// Writes the state of a node, then sends the answer.
    fn save(&mut self, id: NodeId, reply: Option<Reply>) {
        let delay = Duration::from_millis(1 + self.random.below(if self.is_calm { 5 } else { 60 }));
        let (now, mutant) = (self.now, self.mutant);
        let node = self.node(id);
        let decisions = node.decisions.as_mut().unwrap();
        let has_learnt = decisions.known().epoch > node.disk.known.epoch;
        if mutant == Some(Mutant::AnyValueRestoresTrust) && has_learnt && !decisions.votes() {
            let state = AcceptorState { lacks_votes: false, ..decisions.state().clone() };
            *decisions = Decisions::new(id, state, now.as_nanos() as u64);
            decisions.confirm_disk();
        }
        let state = Box::new(decisions.state().clone());
        node.written = node.written.max(if *state == node.disk { now } else { now + delay });
        let (at, by) = (node.written, Process { node: id, start: node.start });
        self.ledger.note_decision(&state.known);
        let (early, reply) = if mutant == Some(Mutant::AnswerBeforeDurable) { (reply, None) } else { (None, reply) };
        self.schedule(at, Event::Written { by, state, reply });
        if let Some(reply) = early {
            self.answer(id, reply);
        }
    }

    fn on_written(&mut self, by: Process, state: AcceptorState<Topology>, reply: Option<Reply>) {
        if !self.is_running(by) {
            return;
        }
        self.ledger.note_write(by.node, &state);
        let node = self.node(by.node);
        // An old disk is an ordinary one again once it says what it lacks, or lacks nothing any more.
        node.is_old &= !state.lacks_votes && !node.decisions.as_ref().unwrap().votes();
        if node.disk != state {
            node.copies.push(std::mem::replace(&mut node.disk, state));
        }
        if let Some(reply) = reply {
            self.answer(by.node, reply);
        }
    }

    fn is_running(&self, process: Process) -> bool {
        let node = &self.nodes[&process.node];
        node.decisions.is_some() && node.start == process.start
    }

    fn answer(&mut self, from: NodeId, reply: Reply) {
        let to = reply.to.node;
        self.transmit(from, to, || Event::Reply { from, reply: reply.clone() });
    }

    /// Sends a message over the network, which may lose or repeat it. A node reaches itself at once.
    fn transmit(&mut self, from: NodeId, to: NodeId, event: impl Fn() -> Event) {
        if from == to {
            return self.schedule(self.now, event());
        }
        let copies = if self.is_calm { 1 } else { 1 + u64::from(self.random.chance(100)) };
        for _ in 0..copies {
            let is_lost = self.random.below(100) < self.loss_percent || self.is_cut(from, to);
            let is_late = !self.is_calm && self.random.chance(50);
            let delay_max = self.delay_max * if is_late { 20 } else { 1 };
            let delay = self.random.duration(Duration::from_millis(1), delay_max);
            if !is_lost {
                self.schedule(self.now + delay, event());
            }
        }
    }

    fn is_cut(&self, one: NodeId, other: NodeId) -> bool {
        self.nodes[&one].is_apart != self.nodes[&other].is_apart
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Request { from, to, request } => {
                let Some(decisions) = &mut self.node(to).decisions else { return };
                let answer = decisions.handle(request.clone());
                self.save(to, Some(Reply { to: from, request, answer }));
            }
            Event::Written { by, state, reply } => self.on_written(by, *state, reply),
            Event::Reply { from, reply } if self.is_running(reply.to) => self.on_reply(from, reply),
            Event::Reply { .. } => {}
        }
    }

    fn on_reply(&mut self, from: NodeId, reply: Reply) {
        let Reply { to: Process { node, .. }, request, mut answer } = reply;
        if let (DecisionResponse::Promised(accepted), Some(Mutant::IgnoredAcceptance)) = (&mut answer, self.mutant) {
            *accepted = None;
        }
        let (now, mutant) = (self.now, self.mutant);
        let decisions = self.decisions(node);
        let voters = &decisions.known().voters;
        let duplicate = voters.get(1).copied().filter(|_| mutant == Some(Mutant::SmallMajority) && voters[0] == from);
        for from in duplicate.into_iter().chain([from]) {
            if let Err(conflict) = self.decisions(node).reply(from, &request, answer.clone(), now) {
                self.ledger.violate(conflict.to_string());
            }
        }
        self.save(node, None);
        self.send_requests(node);
    }

    fn send_requests(&mut self, node: NodeId) {
        let now = self.now;
        let from = Process { node, start: self.node(node).start };
        let requests = self.decisions(node).tick(now);
        *self.rounds.entry(node).or_default() += u64::from(!requests.is_empty());
        for (to, request) in requests {
            self.transmit(node, to, || Event::Request { from, to, request: request.clone() });
        }
    }

    /// Proposes new voters, or the same ones. Returns the name of the change.
    pub(crate) fn propose(&mut self, node: NodeId, is_renewal: bool) -> u64 {
        self.changes += 1;
        let (change, voters) = (self.changes, self.voters());
        let known = self.decisions(node).known().clone();
        let voters = if is_renewal { known.voters.clone() } else { voters };
        self.decisions(node).propose(known.successor(voters, change));
        change
    }

    fn disturb(&mut self, node: NodeId) {
        if self.nodes[&node].decisions.is_none() {
            if self.nodes[&node].restart <= self.now {
                self.boot(node);
            }
        } else if self.random.chance(10) {
            self.crash(node);
        } else if !self.decisions(node).is_proposing() && self.random.chance(40) {
            let is_renewal = !self.decisions(node).votes() || self.random.chance(300);
            self.propose(node, is_renewal);
        }
    }

    /// Splits the network, or joins it again.
    fn split(&mut self) {
        let apart = if self.random.chance(500) { self.random.bits() } else { 0 };
        self.nodes.values_mut().enumerate().for_each(|(index, node)| node.is_apart = apart >> index & 1 == 1);
    }

    /// A node tells another the position that it knows, as gossip does.
    fn gossip(&mut self) {
        let all: Vec<_> = all_nodes().filter(|node| self.nodes[node].decisions.is_some()).collect();
        let (Some(&one), Some(&other)) = (self.random.pick(&all), self.random.pick(&all)) else { return };
        if !self.is_cut(one, other) {
            let (now, position) = (self.now, self.decisions(one).known().position());
            self.decisions(other).hear(one, position, now).unwrap();
        }
    }

    pub(crate) fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end && self.ledger.violation.is_none() {
            self.step();
        }
    }

    fn step(&mut self) {
        self.now += STEP;
        while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= self.now) {
            let event = entry.remove();
            self.on_event(event);
        }
        if !self.is_calm {
            if self.random.chance(20) {
                self.split();
            }
            all_nodes().for_each(|node| self.disturb(node));
        }
        self.gossip();
        for node in all_nodes() {
            if self.nodes[&node].decisions.is_some() {
                self.send_requests(node);
            }
        }
    }

    /// Ends all faults. Every node restarts, so no proposal is under way. Messages that are on their way still arrive.
    pub(crate) fn calm_down(&mut self) {
        (self.is_calm, self.loss_percent, self.delay_max) = (true, 0, Duration::from_millis(10));
        for id in all_nodes() {
            self.node(id).is_apart = false;
            self.node(id).decisions = None;
            self.boot(id);
        }
    }

    /// The running node that knows the latest value.
    pub(crate) fn best_informed(&mut self) -> NodeId {
        all_nodes().max_by_key(|&node| self.decisions(node).known().epoch).unwrap()
    }

    /// Runs until the proposal of `node` has ended. Returns its outcome, and how often the node has sent requests.
    pub(crate) fn outcome(&mut self, node: NodeId) -> (Outcome<Topology>, u64) {
        let before = self.rounds.get(&node).copied().unwrap_or_default();
        loop {
            if let Some(outcome) = self.decisions(node).take_outcome() {
                return (outcome, self.rounds[&node] - before);
            }
            self.step();
        }
    }
}
