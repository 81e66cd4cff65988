//! Runs Paxos among the voters, to decide a chain of values one after another. A cluster has one chain for its
//! [`Topology`](rondo_ring::Topology), and one for its catalogue.
//!
//! Each decided value names its voters, and a majority of them decides the next value, its *successor* (G12). For
//! example, value 7 names A, B and C, and two of them decide value 8. If that names A, B and D, two of those decide
//! value 9. Each decision is one instance of single-decree Paxos (Lamport, *Paxos Made Simple*, 2001). The voters of an
//! instance never change, so there is no reconfiguration protocol (Lamport, Malkhi and Zhou, *Reconfiguring a State
//! Machine*, 2010).
//!
//! [`Decisions`] combines the two Paxos roles of one node, the `acceptor` and the `proposer`. The modules `topology`,
//! `reports` and `recover` work out which topology to propose.
//!
//! Two rare failures go beyond what Paxos tolerates:
//!
//! - A node that was restored from an old copy of its disk *lacks votes*: it may have forgotten how it voted, and could
//!   break a promise. A node cannot tell that by itself, so it *abstains* from voting after each start (G14). Usually
//!   the other members soon confirm that its disk is the latest, and the caller calls `confirm_disk`. Otherwise the
//!   node abstains until it learns a value that was certainly decided after its start (see `on_vote`).
//! - If a majority of the voters is lost for good, nothing can be decided. A *recovery* then continues the chain, with
//!   the agreement of all remaining members, the *survivors* (G16).
//!
//! The caller does the I/O. [`Decisions::tick`] returns the requests to send, [`Decisions::handle`] responds to a
//! request, and [`Decisions::reply`] takes a response. The caller makes [`Decisions::state`] durable before it sends a
//! response or acts on a new value. A request to the node itself takes the same path, so that the node's own vote is
//! durable before it counts.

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
pub use message::{Ballot, DecisionRequest, DecisionResponse};
pub use position::{Conflict, Position, RecoveryId, learn};
use proposer::Proposer;
pub(crate) use proposer::is_majority;
pub use recover::{RecoverRefused, survivors};
pub use reports::{Report, Reports, RequestedChange};

/// Minimum time between two requests for a later value, because the response can be large.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of members that are told a new value at once. The others hear of it by gossip and ask for it.
const TOLD_MAX: usize = 16;

/// The type of the values in a chain.
pub trait Decided: Clone + Eq + Serialize + DeserializeOwned {
    /// The minimum time for which a proposer pauses after another has outbid it. The pause ends early if the proposer
    /// learns the decision.
    const YIELD: Duration = Duration::ZERO;

    /// The number of the value. Each value has a higher one than its predecessor.
    fn epoch(&self) -> Epoch;

    /// The latest recovery in the chain up to this value. It is the default id if there has been none.
    fn recovery_id(&self) -> RecoveryId;

    /// The distinct nodes that decide the successor.
    fn voters(&self) -> &[NodeId];

    /// All nodes that must learn the value.
    fn members(&self) -> impl Iterator<Item = NodeId>;

    /// The position in the chain.
    ///
    /// Positions are ordered by the *recovery count*, the number of recoveries so far, and then by epoch. So a value
    /// after a recovery is later than any that the lost voters may have gone on to decide. If two groups of survivors
    /// each recover on their own, their recoveries have the same count and no order, which is a `Conflict`.
    fn position(&self) -> Position {
        Position { recovery: self.recovery_id(), epoch: self.epoch() }
    }
}

/// How a proposal ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<T> {
    /// A later value was decided, which need not be the proposed one. If it is another proposer's value, the caller
    /// must compute its change again.
    Chosen(T),
    /// The proposal found no majority in time. It may still be decided later.
    NoMajority,
    /// These survivors have not agreed to the recovery, so it has no effect.
    Unconfirmed(BTreeSet<NodeId>),
}

/// The state machine with which one node takes part in a chain of decisions.
#[derive(Clone, Debug)]
pub struct Decisions<T> {
    this: NodeId,
    acceptor: Acceptor<T>,
    /// This node's proposal, while it is under way.
    proposer: Option<Proposer<T>>,
    /// How the last proposal ended, until the caller takes it.
    outcome: Option<Outcome<T>>,
    /// The highest round that this node has seen. Its next proposal begins above it. A *round* is the number in a Paxos
    /// ballot, and a proposer *outbids* another by using a higher one.
    round: u64,
    /// Requests that wait for the next [`Decisions::tick`].
    requests: Vec<(NodeId, DecisionRequest<T>)>,
    /// The earliest time at which [`Decisions::hear`] asks for a later value again.
    next_ask: Duration,
    random: Random,
}

impl<T: Decided> Decisions<T> {
    /// Continues from the persisted `state`. The node abstains at first; see [`Decisions::votes`].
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

    /// The state that must be durable before a response is sent.
    pub fn state(&self) -> &AcceptorState<T> {
        self.acceptor.state()
    }

    /// The latest decided value that this node knows.
    pub fn known(&self) -> &T {
        &self.state().known
    }

    /// Whether this node votes. It abstains as long as its disk may lack votes (G14).
    ///
    /// A node that abstains for a long time should propose a successor that changes nothing. The other voters decide
    /// it, and the node then knows a value that was decided after its start, so it votes again.
    pub fn votes(&self) -> bool {
        self.acceptor.votes()
    }

    /// Notes that the disk is the one that this node last wrote, so no vote is forgotten.
    pub fn confirm_disk(&mut self) {
        self.acceptor.confirm_disk();
    }

    /// Notes that the disk is an old copy, so votes may be missing. If the node restarts before the state is durable,
    /// the caller must call this again.
    ///
    /// The node then abstains until it learns a value that is decided after this call. It recognises such a value by
    /// the responses to its own proposal (see `on_vote`). Responses from before this call are too old for that, so a
    /// proposal under way ends.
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

    /// Ends the proposal under way, if there is one. A value that a voter has already accepted may still be decided.
    pub fn withdraw(&mut self) {
        self.end(Outcome::NoMajority);
    }

    /// Takes the outcome of the last proposal.
    pub fn take_outcome(&mut self) -> Option<Outcome<T>> {
        self.outcome.take()
    }

    /// Proposes a successor of the known value, in place of any proposal under way.
    pub fn propose(&mut self, value: T) {
        self.end(Outcome::NoMajority);

        // Another value may have been decided since the caller computed this one. If so, that is the outcome.
        let known = self.known().clone();
        if value.epoch() <= known.epoch() {
            self.outcome = Some(Outcome::Chosen(known));
            return;
        }

        self.outcome = None;
        // The proposer begins above this round, and so above any ballot that this node has promised.
        let round = self.round.max(self.state().promised.round);
        self.proposer = Some(Proposer::propose(self.this, known, value, round, self.random.bits()));
    }

    /// Proposes a value for a cluster that has lost a majority of its voters for good (G16).
    ///
    /// The value's recovery count must be higher than that of [`AcceptorState::recovery`], the last recovery to which
    /// this node has agreed. `survivors` are the nodes that must agree, usually all members that are not declared lost.
    pub fn recover(&mut self, value: T, survivors: BTreeSet<NodeId>, now: Duration) {
        self.propose(value);
        if let Some(proposer) = &mut self.proposer {
            proposer.begin_recovery(survivors, now);
        }
    }

    /// Asks these nodes for the latest value. A node does so when it starts, because it may have missed decisions.
    pub fn ask(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        let others = nodes.into_iter().filter(|node| *node != self.this);
        self.requests.extend(others.map(|node| (node, DecisionRequest::Ask)));
    }

    /// Handles the position that another node has gossiped. If it is later than this node's, asks that node for its
    /// value.
    pub fn hear(&mut self, from: NodeId, position: Position, now: Duration) -> Result<(), Conflict> {
        let is_later = position.compare(self.known().position())?.is_gt();
        if is_later && now >= self.next_ask {
            self.next_ask = now + ASK_INTERVAL;
            self.requests.push((from, DecisionRequest::Ask));
        }
        Ok(())
    }

    /// Responds to a request.
    pub fn handle(&mut self, request: DecisionRequest<T>) -> DecisionResponse<T> {
        let recovery_before = self.state().recovery;
        let response = self.acceptor.handle(request);
        self.end_if_decided();

        // Rare: `recovery` is the last recovery that this node has agreed to, and the request has changed it. The node
        // then abandons its own ordinary proposal (G16). Otherwise:
        //
        // 1. The proposal has got votes from voters that have since been lost, or restored from old disks.
        // 2. It completes its majority with them, and this node acts on the decided value.
        // 3. The recovery takes effect, and replaces that value.
        let has_joined_recovery = self.state().recovery != recovery_before;
        if has_joined_recovery && !self.is_proposing_recovery() {
            self.withdraw();
        }
        response
    }

    /// Returns the requests to send now, with their receivers. Must be called often, and after each reply.
    pub fn tick(&mut self, now: Duration) -> Vec<(NodeId, DecisionRequest<T>)> {
        if let Some(proposer) = &mut self.proposer
            && let Some(failure) = proposer.tick(now)
        {
            self.end(failure);
        }

        let mut requests = std::mem::take(&mut self.requests);
        if let Some(proposer) = &mut self.proposer {
            requests.extend(proposer.take_requests());
        }
        requests
    }

    /// Takes the response of `from` to a request that this process has sent. A request that got no response need not be
    /// reported. Only an operator can resolve a [`Conflict`].
    pub fn reply(
        &mut self,
        from: NodeId,
        request: &DecisionRequest<T>,
        response: DecisionResponse<T>,
        now: Duration,
    ) -> Result<(), Conflict> {
        match response {
            // The other node has responded with its latest decided value. `learn` adopts that if it is later.
            DecisionResponse::Known(value) => self.acceptor.learn(value)?,
            DecisionResponse::Conflict(conflict) => return Err(conflict),
            vote => self.on_vote(from, request, vote, now)?,
        }

        self.end_if_decided();
        Ok(())
    }

    /// Passes a vote to the proposer. If the vote decides a value, this node announces and learns it.
    fn on_vote(
        &mut self,
        from: NodeId,
        request: &DecisionRequest<T>,
        vote: DecisionResponse<T>,
        now: Duration,
    ) -> Result<(), Conflict> {
        let Some(proposer) = &mut self.proposer else { return Ok(()) };
        let decided = proposer.reply(from, request, vote, now);

        // The responses to its own proposal also tell an abstaining node when it may vote again (G14):
        //
        // 1. The node starts, and may have forgotten votes. It knows value 7, and proposes a successor.
        // 2. A majority promises the ballot without having accepted any value. So 8 was not decided yet, and
        //    `without_successor` returns the position of 7.
        // 3. Voting on 9 begins only once 8 is decided, so the node cannot have forgotten a vote on 9. When the
        //    acceptor learns 8, it ends the abstention.
        if let Some(position) = proposer.without_successor() {
            self.acceptor.note_without_successor(position);
        }

        let Some(value) = decided else { return Ok(()) };
        self.announce(&value);
        self.acceptor.learn(value)
    }

    /// Sends a newly decided value to up to [`TOLD_MAX`] other nodes. The old and the new voters come before the other
    /// members, because they need it first.
    fn announce(&mut self, decided: &T) {
        let old_and_new = [self.known(), decided];
        let voters = old_and_new.iter().flat_map(|value| value.voters().iter().copied());
        let members = old_and_new.iter().flat_map(|value| value.members());

        let mut receivers = Vec::new();
        for node in voters.chain(members) {
            if receivers.len() == TOLD_MAX {
                break;
            }
            if node != self.this && !receivers.contains(&node) {
                receivers.push(node);
            }
        }

        self.requests.extend(receivers.into_iter().map(|node| (node, DecisionRequest::Learn(decided.clone()))));
    }

    fn is_proposing_recovery(&self) -> bool {
        self.proposer.as_ref().is_some_and(Proposer::is_recovery)
    }

    /// Ends the proposal under way if this node has learnt a new value since the proposal began. `after` is the
    /// position of the value whose successor is being proposed.
    fn end_if_decided(&mut self) {
        if let Some(proposer) = &self.proposer
            && proposer.after() != self.known().position()
        {
            self.end(Outcome::Chosen(self.known().clone()));
        }
    }

    /// Ends the proposal under way, if there is one, with this outcome.
    fn end(&mut self, outcome: Outcome<T>) {
        if let Some(proposer) = self.proposer.take() {
            self.round = self.round.max(proposer.round());
            self.outcome = Some(outcome);
        }
    }
}

/// The *driver*: the voter that should propose changes, which is the live one with the smallest id.
///
/// This is only a convention that keeps proposers from outbidding each other. If two nodes disagree about the driver,
/// nothing is lost but time.
pub fn driver(voters: &[NodeId], is_alive: impl Fn(NodeId) -> bool) -> Option<NodeId> {
    voters.iter().copied().filter(|&voter| is_alive(voter)).min()
}
