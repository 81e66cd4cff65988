//! The acceptor: the votes of this node, and the latest decided value that it knows.

use std::cmp::Ordering;

use rondo_ring::ClusterVersion;
use serde::{Deserialize, Serialize};

use super::Decided;
use super::message::{Answer, Ballot, Request};
use super::position::{Conflict, Position, RecoveryId, learn};

/// The part of the state that must be durable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptorState<T> {
    /// The latest decided value that this node knows. Its voters decide the next one.
    pub known: T,
    /// The highest ballot that this node has promised after `known`.
    pub promised: Ballot,
    /// The value that this node has accepted after `known`, and its ballot.
    pub accepted: Option<(Ballot, T)>,
    /// The last recovery that this node has agreed to, whether or not it took effect.
    pub recovery: RecoveryId,
    /// Whether the disk was an old copy, so that votes may be missing (G14).
    pub lacks_votes: bool,
    /// The cluster version that the successor of `known` may have. Until that successor is known, no release without this
    /// version may run here (G18).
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

/// Answers proposers. All members have one, because each may be named as a voter.
#[derive(Clone, Debug)]
pub(super) struct Acceptor<T> {
    state: AcceptorState<T>,
    /// Whether the disk is known to hold the last vote of this node.
    is_confirmed: bool,
    /// A position that still had no successor at some time since this process started.
    without_successor: Option<Position>,
}

impl<T: Decided> Acceptor<T> {
    /// `state`: as it was persisted.
    pub(super) fn new(state: AcceptorState<T>) -> Self {
        Self { state, is_confirmed: false, without_successor: None }
    }

    /// The state that must be durable before an answer is sent.
    pub(super) fn state(&self) -> &AcceptorState<T> {
        &self.state
    }

    /// Whether this node votes (G14).
    pub(super) fn votes(&self) -> bool {
        self.is_confirmed && !self.state.lacks_votes
    }

    /// See [`super::Decisions::confirm_disk`].
    pub(super) fn confirm_disk(&mut self) {
        self.is_confirmed = true;
    }

    /// See [`super::Decisions::distrust_disk`].
    pub(super) fn distrust_disk(&mut self) {
        self.state.lacks_votes = true;
        self.without_successor = None;
    }

    /// Notes that a value had no successor at some time since this process started. Later values were decided since.
    pub(super) fn note_without_successor(&mut self, position: Position) {
        self.without_successor = Some(position);
    }

    /// See [`AcceptorState::pledge`].
    pub(super) fn pledge(&mut self, version: ClusterVersion) {
        self.state.pledge = self.state.pledge.max(Some(version));
    }

    /// Answers a request.
    pub(super) fn handle(&mut self, request: Request<T>) -> Answer<T> {
        match request {
            Request::Ask => self.known(),
            Request::Learn(value) => self.on_learn(value),
            Request::Prepare { after, ballot } => self.objection(after).unwrap_or_else(|| self.promise(ballot)),
            Request::Accept { after, ballot, value } => {
                self.objection(after).unwrap_or_else(|| self.accept(ballot, value))
            }
            Request::Recover { after, recovery } => self.agree(after, recovery),
        }
    }

    /// Takes a decided value. If it is new, its voters decide next, and the votes on it are void. If it was decided since
    /// this process started, this node has not voted after it yet, so it lacks no votes any more (G14).
    pub(super) fn learn(&mut self, value: T) -> Result<(), Conflict> {
        let state = &mut self.state;
        if !learn(&mut state.known, value)? {
            return Ok(());
        }
        (state.promised, state.accepted, state.pledge) = (Ballot::default(), None, None);
        let now = state.known.position();
        if now.recovery.count >= state.recovery.count {
            state.recovery = now.recovery;
        }
        if self.without_successor.is_some_and(|then| then.recovery == now.recovery && then.epoch < now.epoch) {
            (self.is_confirmed, state.lacks_votes) = (true, false);
        }
        Ok(())
    }

    fn known(&self) -> Answer<T> {
        Answer::Known(self.state.known.clone())
    }

    fn on_learn(&mut self, value: T) -> Answer<T> {
        let position = value.position();
        match self.learn(value) {
            Ok(()) if self.state.known.position() == position => Answer::Learnt,
            Ok(()) => self.known(),
            Err(conflict) => Answer::Conflict(conflict),
        }
    }

    /// Why this node does not vote on the successor of the value at `after`.
    fn objection(&self, after: Position) -> Option<Answer<T>> {
        match self.state.known.position().compare(after) {
            Err(conflict) => Some(Answer::Conflict(conflict)),
            Ok(Ordering::Greater) => Some(self.known()),
            Ok(Ordering::Less) => Some(Answer::Behind),
            Ok(Ordering::Equal) => (!self.votes()).then_some(Answer::Abstained),
        }
    }

    /// Promises each ballot only once. So at most one process gets a majority for it, even if a proposer forgets its
    /// ballots in a restart.
    fn promise(&mut self, ballot: Ballot) -> Answer<T> {
        if ballot <= self.state.promised {
            return Answer::Outbid(self.state.promised);
        }
        self.state.promised = ballot;
        Answer::Promised(self.state.accepted.clone())
    }

    fn accept(&mut self, ballot: Ballot, value: T) -> Answer<T> {
        if ballot < self.state.promised {
            return Answer::Outbid(self.state.promised);
        }
        self.state.promised = ballot;
        self.state.accepted = Some((ballot, value));
        Answer::Accepted
    }

    /// Agrees to a recovery, unless this node knows a later value, or has agreed to another recovery with this count. The
    /// recovery takes effect when its value arrives. A disk that lacks votes is no obstacle: this node has not voted after
    /// a value that does not exist yet.
    fn agree(&mut self, after: Position, recovery: RecoveryId) -> Answer<T> {
        let known = self.state.known.position();
        if known.compare(after) == Ok(Ordering::Greater) {
            return self.known();
        }
        if recovery != self.state.recovery && recovery.count <= self.state.recovery.count {
            let (ours, theirs) = (self.state.recovery, recovery);
            return Answer::Conflict(Conflict(
                Position { recovery: ours, ..known },
                Position { recovery: theirs, ..after },
            ));
        }
        self.state.recovery = recovery;
        self.note_without_successor(Position { recovery, ..after });
        Answer::Accepted
    }
}
