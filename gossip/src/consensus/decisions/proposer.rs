//! The Paxos proposer: it gets the next topology, or the next version of the catalogue, decided.
//!
//! These values, of type `T`, form a chain. The latest decided one (`known`) names the voters that decide its
//! *successor*. The proposer does no I/O: its caller passes in the time and the responses, and sends the requests.
//!
//! A proposal consists of up to [`BALLOTS_MAX`] ballots, each of which runs the two phases of single-decree Paxos. If a
//! phase times out or another proposer has a higher ballot, the proposer pauses for a random time and then starts a new
//! ballot.
//!
//! A ballot's number is a *round* and the proposer's id. For example, with the voters A, B and C:
//!
//! 1. n1 sends `Prepare` in round 4. A has promised round 6 to another proposer, and responds `Outbid`.
//! 2. n1 pauses, and sends `Prepare` in round 7. This is its second ballot, so `ballot_count` is 2.
//! 3. A and B promise. Neither has accepted a value, so n1 sends `Accept` with its own.
//! 4. A and B accept, and the value is decided.
//!
//! A proposer can instead run a *recovery*, for a cluster that has lost a majority of its voters. A recovery has no
//! ballots. Its value is decided once all remaining members, the *survivors*, have agreed (G16).

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_ring::{NodeId, Random};
use rondo_simulation::mutant;

use super::message::{Ballot, DecisionRequest, DecisionResponse};
use super::position::Position;
use super::{Decided, Outcome};

/// Timeout of each phase of the first ballot, including the voters' disk writes. The n-th ballot gets n times as long.
const PHASE_MAX: Duration = Duration::from_secs(1);
/// Maximum pause after the first ballot has failed. After the n-th ballot, the pause may be n times as long. It is
/// random, so that one of two competing proposers gets enough time to finish.
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// Maximum number of ballots of a proposal. All of them together take at most 33 s, or 18 s if no voter responds.
const BALLOTS_MAX: u32 = 5;

/// One proposal. It sends each request once. If messages are lost, a new ballot repeats both phases.
#[derive(Clone, Debug)]
pub(super) struct Proposer<T> {
    this: NodeId,
    /// The latest decided value. Its voters decide the successor.
    known: T,
    /// The value to propose, unless a voter has already accepted another.
    value: T,
    /// The current ballot.
    ballot: Ballot,
    /// The number of ballots that this proposal has begun. It scales the timeouts and pauses.
    ballot_count: u32,
    /// The highest round that this proposal has used or seen.
    round: u64,
    phase: Phase<T>,
    /// When the current phase ends.
    deadline: Duration,
    /// Whether a majority has promised a ballot without having accepted any value.
    found_no_successor: bool,
    /// Voters that did not have `known`, and were sent it. They get the current request again once they have learnt it.
    catching_up: BTreeSet<NodeId>,
    requests: Vec<(NodeId, DecisionRequest<T>)>,
    random: Random,
}

#[derive(Clone, Debug)]
enum Phase<T> {
    /// The next ballot begins at the deadline.
    Pause,
    /// Phase 1. `promised` has the voters that have promised this ballot. `accepted` is the value with the highest
    /// ballot that any of them had accepted earlier.
    Prepare { promised: BTreeSet<NodeId>, accepted: Option<(Ballot, T)> },
    /// Phase 2. The voters in `accepted` have accepted `value`.
    Accept { value: T, accepted: BTreeSet<NodeId> },
    /// The survivors in `missing` have not agreed to the recovery yet.
    Recover { missing: BTreeSet<NodeId> },
}

impl<T: Decided> Proposer<T> {
    /// Proposes `value` as the successor of `known`. The first ballot begins with the next [`tick`](Self::tick).
    ///
    /// `round` is the highest round that this node has seen. A process must not use a round twice, since it could not
    /// tell the responses apart.
    pub(super) fn propose(this: NodeId, known: T, value: T, round: u64, seed: u64) -> Self {
        Self {
            this,
            known,
            value,
            ballot: Ballot::default(),
            ballot_count: 0,
            round,
            phase: Phase::Pause,
            deadline: Duration::ZERO,
            found_no_successor: false,
            catching_up: BTreeSet::new(),
            requests: Vec::new(),
            random: Random::new(seed),
        }
    }

    /// Turns a new proposal into a recovery. All survivors must agree, and each is asked once.
    pub(super) fn begin_recovery(&mut self, survivors: BTreeSet<NodeId>, now: Duration) {
        self.phase = Phase::Recover { missing: survivors.clone() };
        self.deadline = now + PHASE_MAX * BALLOTS_MAX;
        self.send(survivors);
    }

    /// The position of `known` in the chain. Requests carry it, to say whose successor they are about.
    pub(super) fn after(&self) -> Position {
        self.known.position()
    }

    /// Whether this proposes a recovery.
    pub(super) fn is_recovery(&self) -> bool {
        matches!(self.phase, Phase::Recover { .. })
    }

    /// The highest round that this proposal has used or seen.
    pub(super) fn round(&self) -> u64 {
        self.round
    }

    /// The position of `known`, if it is certain that no successor had been decided when this proposal began. That is
    /// certain once a majority has promised a ballot without having accepted any value.
    ///
    /// Only a voter that may have forgotten its votes needs this. If value 7 had no successor after the voter's start,
    /// then voting on 9 began later still. So the voter cannot have forgotten a vote on 9, and may vote again from
    /// there.
    pub(super) fn without_successor(&self) -> Option<Position> {
        if self.found_no_successor { Some(self.after()) } else { None }
    }

    /// Removes and returns the requests to send.
    pub(super) fn take_requests(&mut self) -> Vec<(NodeId, DecisionRequest<T>)> {
        std::mem::take(&mut self.requests)
    }

    /// Moves on if the current phase has reached its deadline. Returns the outcome if the proposal has failed.
    pub(super) fn tick(&mut self, now: Duration) -> Option<Outcome<T>> {
        if now < self.deadline {
            return None;
        }

        match &self.phase {
            Phase::Recover { missing } => return Some(Outcome::Unconfirmed(missing.clone())),
            Phase::Pause if self.ballot_count == BALLOTS_MAX => return Some(Outcome::NoMajority),
            Phase::Pause => self.begin_ballot(now),
            Phase::Prepare { .. } | Phase::Accept { .. } => self.pause(now),
        }
        None
    }

    /// Handles the response of `from` to `request`. Returns the successor once it is decided. That can be another
    /// proposer's value, if a voter had already accepted it.
    pub(super) fn reply(
        &mut self,
        from: NodeId,
        request: &DecisionRequest<T>,
        response: DecisionResponse<T>,
        now: Duration,
    ) -> Option<T> {
        match (request, response) {
            // The voter does not have `known` yet, and cannot vote on its successor until it does.
            (_, DecisionResponse::Behind) => {
                self.catching_up.insert(from);
                self.requests.push((from, DecisionRequest::Learn(self.known.clone())));
                None
            }
            (DecisionRequest::Learn(_), DecisionResponse::Learnt) => {
                if self.catching_up.remove(&from) {
                    self.send([from]);
                }
                None
            }
            (DecisionRequest::Recover { recovery, .. }, DecisionResponse::Accepted)
                if *recovery == self.value.recovery_id() =>
            {
                self.on_agreed(from)
            }
            (DecisionRequest::Prepare { ballot, .. } | DecisionRequest::Accept { ballot, .. }, vote)
                if *ballot == self.ballot =>
            {
                self.on_vote(from, vote, now)
            }
            _ => None,
        }
    }

    /// Handles a vote in the current ballot. Returns the value once it is decided.
    fn on_vote(&mut self, from: NodeId, vote: DecisionResponse<T>, now: Duration) -> Option<T> {
        match vote {
            DecisionResponse::Promised(accepted) => self.on_promised(from, accepted, now),
            DecisionResponse::Accepted => return self.on_accepted(from),
            DecisionResponse::Outbid(other) => self.on_outbid(other, now),
            _ => {}
        }
        None
    }

    fn begin_ballot(&mut self, now: Duration) {
        self.ballot_count += 1;
        self.round = self.round.saturating_add(1);
        self.ballot = Ballot { round: self.round, node: self.this };
        self.begin_phase(Phase::Prepare { promised: BTreeSet::new(), accepted: None }, now);
    }

    /// Enters a Paxos phase, and sends its request to all voters.
    fn begin_phase(&mut self, phase: Phase<T>, now: Duration) {
        self.phase = phase;
        self.deadline = now + PHASE_MAX * self.ballot_count;
        self.send(self.known.voters().to_vec());
    }

    /// Gives up the current ballot. The next one begins a random time after `earliest`.
    fn pause(&mut self, earliest: Duration) {
        self.phase = Phase::Pause;
        self.deadline = earliest + self.random.duration(Duration::ZERO, PAUSE_MAX * self.ballot_count);
    }

    /// Sends the request of the current phase.
    fn send(&mut self, to: impl IntoIterator<Item = NodeId>) {
        let after = self.after();
        let request = match &self.phase {
            Phase::Pause => return,
            Phase::Prepare { .. } => DecisionRequest::Prepare { after, ballot: self.ballot },
            Phase::Accept { value, .. } => DecisionRequest::Accept { after, ballot: self.ballot, value: value.clone() },
            Phase::Recover { .. } => DecisionRequest::Recover { after, recovery: self.value.recovery_id() },
        };

        self.requests.extend(to.into_iter().map(|node| (node, request.clone())));
    }

    /// Counts a promise, and begins phase 2 once a majority has promised. `earlier` is what the voter had accepted.
    fn on_promised(&mut self, from: NodeId, earlier: Option<(Ballot, T)>, now: Duration) {
        let Phase::Prepare { promised, accepted } = &mut self.phase else { return };
        promised.insert(from);

        if let Some((ballot, value)) = earlier
            && accepted.as_ref().is_none_or(|(highest, _)| ballot > *highest)
        {
            *accepted = Some((ballot, value));
        }

        if !is_majority(promised, self.known.voters()) {
            return;
        }

        let value = match accepted.take() {
            // A value that was accepted earlier may already be decided, so it replaces the proposed one.
            Some((_, value)) => value,
            None => {
                self.found_no_successor = true;
                self.value.clone()
            }
        };
        self.begin_phase(Phase::Accept { value, accepted: BTreeSet::new() }, now);
    }

    /// Counts an acceptance. Returns the value once a majority has accepted it.
    fn on_accepted(&mut self, from: NodeId) -> Option<T> {
        let Phase::Accept { value, accepted } = &mut self.phase else { return None };
        accepted.insert(from);

        if is_majority(accepted, self.known.voters()) { Some(value.clone()) } else { None }
    }

    /// Gives up the ballot if a voter has promised a higher one.
    fn on_outbid(&mut self, other: Ballot, now: Duration) {
        self.round = self.round.max(other.round);
        if other > self.ballot && !matches!(self.phase, Phase::Pause) {
            // `YIELD` is the minimum time for which a proposer of this type of value gives way to another.
            self.pause(now + T::YIELD);
        }
    }

    /// Counts a survivor's agreement to the recovery. Returns the value once all have agreed.
    fn on_agreed(&mut self, from: NodeId) -> Option<T> {
        let Phase::Recover { missing } = &mut self.phase else { return None };
        missing.remove(&from);

        if missing.is_empty() { Some(self.value.clone()) } else { None }
    }
}

/// Whether `nodes` includes more than half of `voters`.
pub(crate) fn is_majority(nodes: &BTreeSet<NodeId>, voters: &[NodeId]) -> bool {
    let mut votes = voters.iter().filter(|voter| nodes.contains(voter)).count();
    if mutant("counts votes twice") {
        votes *= 2;
    }
    2 * votes > voters.len()
}
