//! The Paxos acceptor: it keeps the latest decided value that this node knows, and the node's votes on the next one.
//! The values, of type `T`, are topologies or versions of the catalogue. They form a chain: each value names the voters
//! that decide its *successor*. A `Position` is a value's place in the chain.
//!
//! Paxos requires that an acceptor never forgets a vote, but a node may have been restored from an old copy of its
//! disk. So after each start, the acceptor abstains until one of two things happens (G14):
//!
//! - The caller confirms that the disk is the one that the node last wrote.
//! - The acceptor learns a value that was decided after the start. The node cannot have voted on that value's successor
//!   before the start, so any votes that it has forgotten no longer matter.
//!
//! For example, the node starts with value 7, and then learns 8. That is not enough: 8 may be old, and the node may
//! have forgotten a vote on 9. But if its own proposal has first shown that 7 had no successor yet
//! (`without_successor`), then 8 is new, and the node may vote on 9.
//!
//! The acceptor also agrees to *recoveries*, which continue the chain after a majority of the voters is lost. A
//! recovery needs the agreement of all remaining members, the *survivors* (G16). Recoveries are numbered by a *count*.
//! A position is a pair of the latest recovery and the value's epoch, and the higher count wins whatever the epochs
//! are. Two different recoveries with one count are a `Conflict`.

use std::cmp::Ordering;

use rondo_ring::ClusterVersion;
use serde::{Deserialize, Serialize};

use super::Decided;
use super::message::{Ballot, DecisionRequest, DecisionResponse};
use super::position::{Conflict, Position, RecoveryId, learn};

/// The part of the state that must be durable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptorState<T> {
    /// The latest decided value that this node knows. Its voters decide the next one.
    pub known: T,
    /// The highest ballot that this node has promised in the decision on the successor of `known`.
    pub promised: Ballot,
    /// The value that this node has last accepted as the successor of `known`, and its ballot.
    pub accepted: Option<(Ballot, T)>,
    /// The last recovery that this node has agreed to, whether or not it took effect.
    pub recovery: RecoveryId,
    /// Whether the disk was found to be an old copy, so that votes may be missing (G14). It is durable, so that a
    /// confirmation of the disk after the next restart does not end the abstention.
    pub lacks_votes: bool,
    /// Set while an upgrade finishes: the node has told the voters that it supports this cluster version, so the
    /// successor of `known` may require it. Until it learns that successor, the node must not be downgraded to a
    /// release that lacks the version (G18).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pledge: Option<ClusterVersion>,
}

impl<T: Decided> AcceptorState<T> {
    /// The state of a node that has not voted yet.
    pub fn new(known: T) -> Self {
        let recovery = known.recovery_id();
        Self { known, promised: Ballot::default(), accepted: None, recovery, lacks_votes: false, pledge: None }
    }
}

/// Responds to proposers. Every member has an acceptor, because any member may become a voter.
#[derive(Clone, Debug)]
pub(super) struct Acceptor<T> {
    state: AcceptorState<T>,
    /// Whether this process knows that the disk has not been replaced since the node last ran, or that it no longer
    /// matters. It is false after each start.
    is_confirmed: bool,
    /// The position of a value that still had no successor at some time after this process started. Every later value
    /// was therefore decided after the start.
    without_successor: Option<Position>,
}

impl<T: Decided> Acceptor<T> {
    /// Continues from the persisted `state`.
    pub(super) fn new(state: AcceptorState<T>) -> Self {
        Self { state, is_confirmed: false, without_successor: None }
    }

    /// The state that must be durable before a response is sent.
    pub(super) fn state(&self) -> &AcceptorState<T> {
        &self.state
    }

    /// Whether this node votes (G14).
    pub(super) fn votes(&self) -> bool {
        self.is_confirmed && !self.state.lacks_votes
    }

    /// Notes that the disk is the one that this node last wrote, so no vote is forgotten.
    pub(super) fn confirm_disk(&mut self) {
        self.is_confirmed = true;
    }

    /// Notes that the disk is an old copy. The node abstains until it learns a value that is decided from now on.
    pub(super) fn distrust_disk(&mut self) {
        self.state.lacks_votes = true;
        self.without_successor = None;
    }

    /// Notes that a value had no successor at some time after this process started.
    pub(super) fn note_without_successor(&mut self, position: Position) {
        self.without_successor = Some(position);
    }

    /// Pledges to run only releases that support `version`, until the next value is decided.
    pub(super) fn pledge(&mut self, version: ClusterVersion) {
        self.state.pledge = self.state.pledge.max(Some(version));
    }

    /// Responds to a request.
    pub(super) fn handle(&mut self, request: DecisionRequest<T>) -> DecisionResponse<T> {
        match request {
            DecisionRequest::Ask => self.known_response(),
            DecisionRequest::Learn(value) => self.on_learn(value),
            DecisionRequest::Prepare { after, ballot } => self.on_prepare(after, ballot),
            DecisionRequest::Accept { after, ballot, value } => self.on_accept(after, ballot, value),
            DecisionRequest::Recover { after, recovery } => self.on_recover(after, recovery),
        }
    }

    /// Takes a decided value, unless this node already knows it or a later one.
    pub(super) fn learn(&mut self, value: T) -> Result<(), Conflict> {
        let is_new = learn(&mut self.state.known, value)?;
        if !is_new {
            return Ok(());
        }

        // The votes and the pledge belonged to a decision that is now over.
        self.state.promised = Ballot::default();
        self.state.accepted = None;
        self.state.pledge = None;

        let position = self.state.known.position();
        // Adopt the value's recovery, unless this node has already agreed to a later one.
        if position.recovery.count >= self.state.recovery.count {
            self.state.recovery = position.recovery;
        }

        // A value that follows `without_successor` in the same recovery was decided after this process started. No
        // forgotten vote can concern its successor, so the node votes again (G14).
        if let Some(earlier) = self.without_successor
            && earlier.recovery == position.recovery
            && earlier.epoch < position.epoch
        {
            self.is_confirmed = true;
            self.state.lacks_votes = false;
        }
        Ok(())
    }

    fn known_response(&self) -> DecisionResponse<T> {
        DecisionResponse::Known(self.state.known.clone())
    }

    fn on_learn(&mut self, value: T) -> DecisionResponse<T> {
        let position = value.position();
        match self.learn(value) {
            Ok(()) if self.state.known.position() == position => DecisionResponse::Learnt,
            // This node knows a later value than the sender.
            Ok(()) => self.known_response(),
            Err(conflict) => DecisionResponse::Conflict(conflict),
        }
    }

    /// The response that says why this node cannot vote on the successor of the value at `after`. `None` if it can.
    fn objection(&self, after: Position) -> Option<DecisionResponse<T>> {
        match self.state.known.position().compare(after) {
            Err(conflict) => Some(DecisionResponse::Conflict(conflict)),
            Ok(Ordering::Greater) => Some(self.known_response()),
            Ok(Ordering::Less) => Some(DecisionResponse::Behind),
            Ok(Ordering::Equal) if !self.votes() => Some(DecisionResponse::Abstained),
            Ok(Ordering::Equal) => None,
        }
    }

    /// Phase 1 of Paxos: promises to ignore lower ballots.
    fn on_prepare(&mut self, after: Position, ballot: Ballot) -> DecisionResponse<T> {
        if let Some(objection) = self.objection(after) {
            return objection;
        }

        // Each ballot is promised only once. So at most one process gets a majority for it, even if a proposer restarts
        // and uses the same ballot again.
        if ballot <= self.state.promised {
            return DecisionResponse::Outbid(self.state.promised);
        }

        self.state.promised = ballot;
        DecisionResponse::Promised(self.state.accepted.clone())
    }

    /// Phase 2 of Paxos: accepts a value.
    fn on_accept(&mut self, after: Position, ballot: Ballot, value: T) -> DecisionResponse<T> {
        if let Some(objection) = self.objection(after) {
            return objection;
        }
        if ballot < self.state.promised {
            return DecisionResponse::Outbid(self.state.promised);
        }

        self.state.promised = ballot;
        self.state.accepted = Some((ballot, value));
        DecisionResponse::Accepted
    }

    /// Agrees to a recovery that was computed from the value at `after`. It takes effect when its value arrives.
    ///
    /// A node agrees even if its disk lacks votes. The recovery's value does not exist yet, so the node cannot have
    /// voted on its successor.
    fn on_recover(&mut self, after: Position, recovery: RecoveryId) -> DecisionResponse<T> {
        // The recovery must start from the latest value that any survivor knows. If this node has a later one than the
        // proposer, it responds with that value instead of agreeing.
        let known = self.state.known.position();
        if known.compare(after) == Ok(Ordering::Greater) {
            return self.known_response();
        }

        // A node agrees to only one recovery with each count, so at most one of them can take effect (G16).
        let agreed = self.state.recovery;
        if recovery != agreed && recovery.count <= agreed.count {
            let ours = Position { recovery: agreed, ..known };
            let theirs = Position { recovery, ..after };
            return DecisionResponse::Conflict(Conflict(ours, theirs));
        }

        self.state.recovery = recovery;
        // The recovery's value is decided only after this agreement, so learning it may end this node's abstention.
        // `learn` recognises that value as one in the new recovery with an epoch above that of `after`.
        self.note_without_successor(Position { recovery, ..after });
        DecisionResponse::Accepted
    }
}
