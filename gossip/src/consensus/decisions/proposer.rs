//! The proposer: brings the voters of a value to decide its successor, or the survivors to agree to a recovery.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_ring::{NodeId, Random};

use super::message::{Answer, Ballot, Request};
use super::position::Position;
use super::{Decided, Outcome};

/// Time for a phase of the first ballot, disks included. Each further ballot gets this much more.
const PHASE_MAX: Duration = Duration::from_secs(1);
/// Maximum pause after the first ballot, for example because of another proposer. Each further one may be this much
/// longer. It is random, so that one of the two proposers gets enough time.
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// Maximum number of ballots of a proposal. All of them together take at most 33 s, or 18 s if no voter answers.
const BALLOTS_MAX: u32 = 5;

/// One proposal. It sends each request once. After a loss, a new ballot repeats both phases.
#[derive(Clone, Debug)]
pub(super) struct Proposer<T> {
    this: NodeId,
    /// Its voters decide.
    known: T,
    /// The value to propose if none was accepted yet.
    value: T,
    /// The current ballot.
    ballot: Ballot,
    /// The number of ballots so far.
    ballots: u32,
    /// The highest round seen.
    round: u64,
    phase: Phase<T>,
    /// The end of the phase.
    deadline: Duration,
    without_successor: bool,
    /// Voters that lacked `known` and were told. They get the current request once they have learnt it.
    taught: BTreeSet<NodeId>,
    requests: Vec<(NodeId, Request<T>)>,
    random: Random,
}

#[derive(Clone, Debug)]
enum Phase<T> {
    /// The next ballot begins at the end of the phase.
    Pause,
    /// Phase 1. `accepted`: the value with the highest ballot among those that were accepted earlier.
    Prepare { promised: BTreeSet<NodeId>, accepted: Option<(Ballot, T)> },
    /// Phase 2.
    Accept { value: T, accepted: BTreeSet<NodeId> },
    /// The survivors in `missing` have not agreed to the recovery yet.
    Recover { missing: BTreeSet<NodeId> },
}

impl<T: Decided> Proposer<T> {
    /// Proposes `value` as the successor of `known`. `round`: the highest one that this node has seen. This process must
    /// not use a round twice, since it could not tell the answers apart.
    pub(super) fn propose(this: NodeId, known: T, value: T, round: u64, seed: u64) -> Self {
        Self {
            this,
            known,
            value,
            ballot: Ballot::default(),
            ballots: 0,
            round,
            phase: Phase::Pause,
            deadline: Duration::ZERO,
            without_successor: false,
            taught: BTreeSet::new(),
            requests: Vec::new(),
            random: Random::new(seed),
        }
    }

    /// Proposes `value` as an operator's recovery. All survivors must agree, and each is asked once.
    pub(super) fn recover(self, survivors: BTreeSet<NodeId>, now: Duration) -> Self {
        let phase = Phase::Recover { missing: survivors.clone() };
        let mut this = Self { phase, deadline: now + PHASE_MAX * BALLOTS_MAX, ..self };
        this.send(survivors);
        this
    }

    /// The position of the value whose successor is to be decided.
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

    /// The position of `known` if a majority had accepted nothing after it when it promised. Then no successor had been
    /// decided before this proposal began.
    pub(super) fn without_successor(&self) -> Option<Position> {
        self.without_successor.then(|| self.after())
    }

    /// Takes the requests to send.
    pub(super) fn take_requests(&mut self) -> Vec<(NodeId, Request<T>)> {
        std::mem::take(&mut self.requests)
    }

    /// Begins what is due. Returns the outcome if the proposal has failed.
    pub(super) fn tick(&mut self, now: Duration) -> Option<Outcome<T>> {
        if now < self.deadline {
            return None;
        }
        match &self.phase {
            Phase::Recover { missing } => return Some(Outcome::Unconfirmed(missing.clone())),
            Phase::Pause if self.ballots == BALLOTS_MAX => return Some(Outcome::NoMajority),
            Phase::Pause => self.prepare(now),
            Phase::Prepare { .. } | Phase::Accept { .. } => self.pause(now),
        }
        None
    }

    /// Takes the answer of `from` to one of the requests. Returns the value once it is decided.
    pub(super) fn reply(&mut self, from: NodeId, request: &Request<T>, answer: Answer<T>, now: Duration) -> Option<T> {
        match (request, answer) {
            (_, Answer::Behind) => self.teach(from),
            (Request::Learn(_), Answer::Learnt) if self.taught.remove(&from) => self.send([from]),
            (Request::Recover { recovery, .. }, Answer::Accepted) if *recovery == self.value.recovery_id() => {
                return self.on_agreed(from);
            }
            (Request::Prepare { ballot, .. } | Request::Accept { ballot, .. }, answer) if *ballot == self.ballot => {
                match answer {
                    Answer::Promised(accepted) => self.on_promised(from, accepted, now),
                    Answer::Accepted => return self.on_accepted(from),
                    Answer::Outbid(other) => self.on_outbid(other, now),
                    _ => {}
                }
            }
            _ => {}
        }
        None
    }

    fn prepare(&mut self, now: Duration) {
        self.ballots += 1;
        self.round = self.round.saturating_add(1);
        self.ballot = Ballot { round: self.round, node: self.this };
        self.ask_voters(Phase::Prepare { promised: BTreeSet::new(), accepted: None }, now);
    }

    fn ask_voters(&mut self, phase: Phase<T>, now: Duration) {
        self.phase = phase;
        self.deadline = now + PHASE_MAX * self.ballots;
        self.send(self.known.voters().to_vec());
    }

    fn pause(&mut self, now: Duration) {
        self.phase = Phase::Pause;
        self.deadline = now + self.random.duration(Duration::ZERO, PAUSE_MAX * self.ballots);
    }

    /// Sends the request of the current phase.
    fn send(&mut self, to: impl IntoIterator<Item = NodeId>) {
        let (after, ballot) = (self.after(), self.ballot);
        let request = match &self.phase {
            Phase::Pause => return,
            Phase::Prepare { .. } => Request::Prepare { after, ballot },
            Phase::Accept { value, .. } => Request::Accept { after, ballot, value: value.clone() },
            Phase::Recover { .. } => Request::Recover { after, recovery: self.value.recovery_id() },
        };
        self.requests.extend(to.into_iter().map(|node| (node, request.clone())));
    }

    fn teach(&mut self, voter: NodeId) {
        self.taught.insert(voter);
        self.requests.push((voter, Request::Learn(self.known.clone())));
    }

    /// Counts a promise. With a majority, phase 2 begins. A value that was accepted earlier may be decided already, so it
    /// takes the place of the proposed one.
    fn on_promised(&mut self, from: NodeId, earlier: Option<(Ballot, T)>, now: Duration) {
        let Phase::Prepare { promised, accepted } = &mut self.phase else { return };
        promised.insert(from);
        let ballot_of = |accepted: &Option<(Ballot, T)>| accepted.as_ref().map(|(ballot, _)| *ballot);
        if ballot_of(&earlier) > ballot_of(accepted) {
            *accepted = earlier;
        }
        if is_majority(promised, self.known.voters()) {
            let adopted = accepted.take();
            self.without_successor |= adopted.is_none();
            let value = adopted.map_or_else(|| self.value.clone(), |(_, value)| value);
            self.ask_voters(Phase::Accept { value, accepted: BTreeSet::new() }, now);
        }
    }

    fn on_accepted(&mut self, from: NodeId) -> Option<T> {
        let Phase::Accept { value, accepted } = &mut self.phase else { return None };
        accepted.insert(from);
        is_majority(accepted, self.known.voters()).then(|| value.clone())
    }

    /// Gives up a ballot that cannot win any more.
    fn on_outbid(&mut self, other: Ballot, now: Duration) {
        self.round = self.round.max(other.round);
        if other > self.ballot && !matches!(self.phase, Phase::Pause) {
            self.pause(now + T::YIELD);
        }
    }

    fn on_agreed(&mut self, from: NodeId) -> Option<T> {
        let Phase::Recover { missing } = &mut self.phase else { return None };
        missing.remove(&from);
        missing.is_empty().then(|| self.value.clone())
    }
}

pub(crate) fn is_majority(nodes: &BTreeSet<NodeId>, voters: &[NodeId]) -> bool {
    let weight = if rondo_simulation::mutant("counts votes twice") { 4 } else { 2 };
    weight * voters.iter().filter(|voter| nodes.contains(voter)).count() > voters.len()
}
