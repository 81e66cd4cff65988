//! The chain of decisions that changes the topology of a cluster (G12 to G16).
//!
//! A decided value names its voters, and a majority of them decides the next value. Each decision is one instance of
//! single-decree Paxos (Lamport, *Paxos Made Simple*, 2001). Its voters never change, so nothing has to reconfigure
//! itself (Lamport, Malkhi and Zhou, *Reconfiguring a State Machine*, 2010).
//!
//! Every exchange is a request and its answer. [`Decisions::tick`] returns the requests to send, [`Decisions::handle`]
//! answers a request, and [`Decisions::reply`] takes an answer. The driver makes [`Decisions::state`] durable before it
//! sends an answer or acts on a new value. A request to the node itself takes the same way, so that its own vote is
//! durable before it counts.
//!
//! The value of a cluster is its [`Topology`](rondo_ring::Topology). The modules `topology` and `recover` decide what to
//! propose.

mod acceptor;
mod message;
mod position;
mod proposer;
mod recover;
mod reports;
mod topology;

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_ring::{Epoch, NodeId, Random};
use serde::Serialize;
use serde::de::DeserializeOwned;

use acceptor::Acceptor;
pub use acceptor::AcceptorState;
pub use message::{Answer, Ballot, Request};
pub use position::{Conflict, Position, RecoveryId, learn};
use proposer::Proposer;
pub(crate) use proposer::is_majority;
pub use recover::{RecoverRefused, survivors};
pub use reports::{Report, Reports, RequestedChange};

/// Minimum time between two requests for a later value. An answer can be large.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of members that are told a new value at once. The others hear of it by gossip and ask for it.
const TOLD_MAX: usize = 16;

/// A value that the chain consists of.
pub trait Decided: Clone + Eq + Serialize + DeserializeOwned {
    /// The minimum time that a proposer leaves to one with a higher ballot. Its wait ends when it learns the decision.
    const YIELD: Duration = Duration::ZERO;

    /// The number of the value. Each value has a higher one than its predecessor.
    fn epoch(&self) -> Epoch;

    /// The recovery that the value belongs to.
    fn recovery_id(&self) -> RecoveryId;

    /// The distinct nodes that decide the successor.
    fn voters(&self) -> &[NodeId];

    /// All nodes that must learn the value.
    fn members(&self) -> impl Iterator<Item = NodeId>;

    /// The position in the chain.
    fn position(&self) -> Position {
        Position { recovery: self.recovery_id(), epoch: self.epoch() }
    }
}

/// How a proposal ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<T> {
    /// A later value was decided. It may be that of another proposer. Then the change must be computed again.
    Chosen(T),
    /// The proposal found no majority in time. It may still be decided later.
    NoMajority,
    /// These survivors have not agreed to the recovery, so it has no effect.
    Unconfirmed(BTreeSet<NodeId>),
}

/// The part of one node in the chain of decisions.
#[derive(Clone, Debug)]
pub struct Decisions<T> {
    this: NodeId,
    acceptor: Acceptor<T>,
    proposer: Option<Proposer<T>>,
    outcome: Option<Outcome<T>>,
    /// The highest round that this node has seen.
    round: u64,
    requests: Vec<(NodeId, Request<T>)>,
    next_ask: Duration,
    random: Random,
}

impl<T: Decided> Decisions<T> {
    /// `state`: as it was persisted. The node does not vote before [`Decisions::confirm_disk`].
    pub fn new(this: NodeId, state: AcceptorState<T>, seed: u64) -> Self {
        Self {
            this,
            acceptor: Acceptor::new(state),
            proposer: None,
            outcome: None,
            round: 0,
            requests: Vec::new(),
            next_ask: Duration::ZERO,
            random: Random::new(seed),
        }
    }

    /// The state that must be durable before an answer is sent.
    pub fn state(&self) -> &AcceptorState<T> {
        self.acceptor.state()
    }

    /// The latest decided value that this node knows.
    pub fn known(&self) -> &T {
        &self.state().known
    }

    /// Whether this node votes (G14). If it does not for long, it should propose an unchanged successor. Once that is
    /// decided, it votes.
    pub fn votes(&self) -> bool {
        self.acceptor.votes()
    }

    /// Notes that the disk is the one that this node last wrote, so it has all votes.
    pub fn confirm_disk(&mut self) {
        self.acceptor.confirm_disk();
    }

    /// Notes that the disk is an old copy, so votes may be missing. Until the state is durable, this must be repeated
    /// after a restart. A proposal under way ends, since it does not show what was decided after this moment.
    pub fn distrust_disk(&mut self) {
        self.acceptor.distrust_disk();
        self.end(Outcome::NoMajority);
    }

    /// Whether a proposal is under way.
    pub fn is_proposing(&self) -> bool {
        self.proposer.is_some()
    }

    /// Skips rounds, so that the next proposal wins against those that begin at the same time.
    pub fn skip_rounds(&mut self, rounds: u64) {
        self.round = self.round.saturating_add(rounds);
    }

    /// Ends the proposal under way, if there is one. What a voter has accepted may still be decided.
    pub fn withdraw(&mut self) {
        self.end(Outcome::NoMajority);
    }

    /// Takes the outcome of the last proposal.
    pub fn take_outcome(&mut self) -> Option<Outcome<T>> {
        self.outcome.take()
    }

    /// Proposes a successor of the known value, in place of a proposal under way. If `value` does not follow the known
    /// one, another was decided since it was computed, and this is the outcome.
    pub fn propose(&mut self, value: T) {
        self.end(Outcome::NoMajority);
        let known = self.known().clone();
        if value.epoch() <= known.epoch() {
            self.outcome = Some(Outcome::Chosen(known));
            return;
        }
        self.outcome = None;
        let round = self.round.max(self.state().promised.round);
        self.proposer = Some(Proposer::propose(self.this, known, value, round, self.random.bits()));
    }

    /// Proposes a value for a cluster that has lost a majority of the voters for good (G16). Its recovery count must be
    /// higher than that in [`AcceptorState::recovery`]. `survivors`: the nodes that must agree, usually all that are not
    /// declared lost.
    pub fn recover(&mut self, value: T, survivors: BTreeSet<NodeId>, now: Duration) {
        self.propose(value);
        self.proposer = self.proposer.take().map(|proposer| proposer.recover(survivors, now));
    }

    /// Asks these nodes for the latest value. For a node that starts, which may have missed many.
    pub fn ask(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        let others = nodes.into_iter().filter(|node| *node != self.this);
        self.requests.extend(others.map(|node| (node, Request::Ask)));
    }

    /// Takes the position that another node has reported. If it is later than that of the known value, the node is asked
    /// for its value.
    pub fn hear(&mut self, from: NodeId, position: Position, now: Duration) -> Result<(), Conflict> {
        if position.compare(self.known().position())?.is_gt() && now >= self.next_ask {
            self.next_ask = now + ASK_INTERVAL;
            self.requests.push((from, Request::Ask));
        }
        Ok(())
    }

    /// Answers a request.
    pub fn handle(&mut self, request: Request<T>) -> Answer<T> {
        let agreed = self.state().recovery;
        let answer = self.acceptor.handle(request);
        self.end_if_decided();
        // A ballot may count votes that their disks have forgotten since. The recovery would replace what it decides (G16).
        if self.state().recovery != agreed && !self.proposer.as_ref().is_some_and(Proposer::is_recovery) {
            self.withdraw();
        }
        answer
    }

    /// Returns the requests to send now, with their receivers. Must be called often, and after each reply.
    pub fn tick(&mut self, now: Duration) -> Vec<(NodeId, Request<T>)> {
        if let Some(failure) = self.proposer.as_mut().and_then(|proposer| proposer.tick(now)) {
            self.end(failure);
        }
        let mut requests = std::mem::take(&mut self.requests);
        requests.extend(self.proposer.iter_mut().flat_map(Proposer::take_requests));
        requests
    }

    /// Takes the answer of `from` to a request of this process. A request that got no answer need not be reported. An
    /// error is a case for the operator.
    pub fn reply(
        &mut self,
        from: NodeId,
        request: &Request<T>,
        answer: Answer<T>,
        now: Duration,
    ) -> Result<(), Conflict> {
        match answer {
            Answer::Known(value) => self.acceptor.learn(value)?,
            Answer::Conflict(conflict) => return Err(conflict),
            answer => self.on_vote(from, request, answer, now)?,
        }
        self.end_if_decided();
        Ok(())
    }

    fn on_vote(
        &mut self,
        from: NodeId,
        request: &Request<T>,
        answer: Answer<T>,
        now: Duration,
    ) -> Result<(), Conflict> {
        let Some(proposer) = &mut self.proposer else { return Ok(()) };
        let decided = proposer.reply(from, request, answer, now);
        if let Some(position) = proposer.without_successor() {
            self.acceptor.note_without_successor(position);
        }
        let Some(value) = decided else { return Ok(()) };
        self.tell(&value);
        self.acceptor.learn(value)
    }

    /// Sends a new value to the voters of both values, who need it first, then to other members.
    fn tell(&mut self, value: &T) {
        let both = [self.known(), value];
        let voters = both.iter().flat_map(|value| value.voters().iter().copied());
        let members = both.iter().flat_map(|value| value.members());
        let mut told = BTreeSet::from([self.this]);
        let receivers: Vec<_> = voters.chain(members).filter(|&node| told.insert(node)).take(TOLD_MAX).collect();
        self.requests.extend(receivers.into_iter().map(|node| (node, Request::Learn(value.clone()))));
    }

    /// Ends the proposal once a successor of its predecessor is known.
    fn end_if_decided(&mut self) {
        if self.proposer.as_ref().is_some_and(|proposer| proposer.after() != self.known().position()) {
            self.end(Outcome::Chosen(self.known().clone()));
        }
    }

    fn end(&mut self, outcome: Outcome<T>) {
        if let Some(proposer) = self.proposer.take() {
            self.round = self.round.max(proposer.round());
            self.outcome = Some(outcome);
        }
    }
}

/// The voter that should propose changes: the live one with the smallest id. This is a convention that avoids duels. If
/// two nodes disagree about it, nothing is lost but time.
pub fn driver(voters: &[NodeId], is_alive: impl Fn(NodeId) -> bool) -> Option<NodeId> {
    voters.iter().copied().filter(|&voter| is_alive(voter)).min()
}
