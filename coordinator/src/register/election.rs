//! A node becomes the leader of a group of keys: a majority of their replicas promises it a new round.
//!
//! While the partition changes hands, that means a majority of the old and one of the new replicas. The promises belong to
//! these replicas. When the next step of the move begins, the leader needs new ones.

use std::sync::Arc;

use rondo_ring::topology::Role;
use rondo_ring::{Epoch, NodeId, View};
use rondo_simulation::mutant;
use rondo_storage::store::{Group, StoreError};
use rondo_storage::versions::Round;
use smallvec::SmallVec;

use super::{RegisterMessage, RegisterReply, awaits_only_suspects};
use crate::Now;
use crate::answer::{Failure, Outcome};
use crate::consistency_level::ConsistencyLevel;
use crate::message::{ReplicaError, ReplicaReply, ReplicaRequest};
use crate::pace::Awaited;
use crate::plan::{Plan, Purpose};
use crate::quorum::Decision;
use crate::timers::STEPS_MAX;

/// How often a node asks for a higher round, if other nodes ask at the same time.
const ROUNDS_MAX: u8 = 5;
/// The same in a slow election of a replica that is not the first choice. Its first round may only find out which one is the highest.
const LATER_REPLICA_ROUNDS_MAX: u8 = 2;
/// The round trips that a new leader needs for its first request: the promises, a consultation and the write.
const LEADER_STEPS: u32 = 3;

/// A task for the driver.
#[derive(Clone, Debug)]
pub enum ElectionAction {
    /// Promise this round here, for a new leader. `ElectionEvent::Promised` follows.
    PromiseHere(Round),
    /// Send one request to another node. `ElectionEvent::Reply` follows.
    Send {
        /// The node to ask.
        to: NodeId,
        /// The round that it is asked to promise.
        round: Round,
        /// The request to send.
        request: ReplicaRequest,
    },
    /// The election is over. After an `Ok`, this node leads that round.
    Finish(Result<Round, Failure>),
}

/// The result of an [`ElectionAction`].
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "elections are rare")]
pub enum ElectionEvent {
    /// `PromiseHere` finished.
    Promised(Result<(), StoreError>),
    /// `Send` finished.
    Reply {
        /// The node that was asked.
        from: NodeId,
        /// The round that it was asked to promise.
        round: Round,
        /// Its reply, or the reason why there is none.
        result: Result<ReplicaReply, ReplicaError>,
    },
    /// No event has come for [`Election::LATE_AFTER`]. Has the newest view of this node.
    Late(Arc<View>),
    /// The time for the election is over.
    TimedOut,
}

/// The actions that follow from one event.
pub type ElectionActions = SmallVec<ElectionAction, 7>;

/// The state machine of one election.
#[derive(Debug)]
pub struct Election {
    group: Group,
    plan: Plan,
    round: Round,
    /// The highest round that a replica has promised to another node.
    outvoted_by: Round,
    rounds: u8,
    rounds_max: u8,
    /// Whether a replica has refused because the partition has other replicas by now.
    has_moved: bool,
}

impl Election {
    /// The time that an election may take.
    pub const PATIENCE: Now = Now::from_secs(1);
    /// How long a suspect replica is awaited if another one would promise a higher round.
    pub const LATE_AFTER: Now = Now::from_millis(50);

    /// [`PATIENCE`](Self::PATIENCE) or what the nodes need at this pace, and the time that the ballots travel.
    pub fn patience(&self, pace: Now) -> Now {
        Self::PATIENCE.max(Awaited::Election.limit(pace)) + STEPS_MAX * self.plan.farthest()
    }

    /// How long this node asks for no round after another one has asked it for a promise (L6). Each replica waits a round trip
    /// longer than the one before it, so that they do not all begin again at the same moment.
    pub fn restraint(&self) -> Now {
        let place = self.plan.leaders().iter().take_while(|node| **node != self.plan.this).count();
        if mutant("deposes new leaders") { Now::ZERO } else { (LEADER_STEPS + place as u32) * self.plan.farthest() }
    }

    /// Begins an election. `above`: the highest round that this node knows of.
    pub fn start(group: Group, above: Round, view: &Arc<View>) -> (Self, ElectionActions) {
        Self::among(ConsistencyLevel::Quorum, group, above, view)
    }

    /// Begins an election in which all replicas must promise. A node that was refilled needs it before its votes count again:
    /// it may have forgotten a promise, and at least one of the others has made the same. Lost members are left out. They
    /// stay replicas until the partition has moved, and that move may wait for this node.
    pub fn after_refill(group: Group, above: Round, view: &Arc<View>) -> (Self, ElectionActions) {
        Self::among(ConsistencyLevel::All, group, above, view)
    }

    fn among(level: ConsistencyLevel, group: Group, above: Round, view: &Arc<View>) -> (Self, ElectionActions) {
        let (token, _) = view.partitions().tokens(group.partition);
        let plan = Plan::new(view, token, group.n, Purpose::Write(level));
        let mut election =
            Self { group, plan, round: above, outvoted_by: above, rounds: 0, rounds_max: ROUNDS_MAX, has_moved: false };
        let mut actions = ElectionActions::new();
        election.ask(&mut actions);
        (election, actions)
    }

    /// Whether this node was refilled, and needs the promises of all replicas.
    pub fn is_after_refill(&self) -> bool {
        matches!(self.plan.scope.purpose, Purpose::Write(ConsistencyLevel::All))
    }

    /// The epoch of the replicas that are asked.
    pub fn planned(&self) -> Epoch {
        self.plan.epoch
    }

    /// First promises the next round here. So no two elections of this node ask for the same round.
    fn ask(&mut self, actions: &mut ElectionActions) {
        let next = self.outvoted_by.max(self.round).0.checked_add(1).map(Round);
        let (Some(round), true) = (next, self.plan.takes_writes(self.plan.this) && self.rounds < self.rounds_max)
        else {
            return self.fail(actions);
        };
        (self.round, self.rounds) = (round, self.rounds + 1);
        self.plan.quorum = self.plan.anew(self.plan.scope.purpose).quorum;
        self.plan.quorum.ask(self.plan.this);
        if self.is_after_refill() && !mutant("awaits lost members") {
            let members = self.plan.scope.view.topology().members().iter();
            members.filter(|member| member.role == Role::Lost).for_each(|lost| self.plan.quorum.ack(lost.id));
        }
        self.plan.down_in_write_set().into_iter().for_each(|replica| self.plan.quorum.fail(replica));
        if self.plan.quorum.decision() == Decision::Impossible {
            return self.fail(actions);
        }
        actions.push(ElectionAction::PromiseHere(round));
    }

    /// Handles an event and returns the actions that follow.
    pub fn on_event(&mut self, event: ElectionEvent) -> ElectionActions {
        let mut actions = ElectionActions::new();
        match event {
            ElectionEvent::Promised(Ok(())) => {
                self.plan.quorum.ack(self.plan.this);
                for to in self.plan.reachable_in_write_set() {
                    self.plan.quorum.ask(to);
                    let (group, round, after_refill) = (self.group, self.round, self.is_after_refill());
                    let message = RegisterMessage::Promise { group, round, after_refill };
                    let request = ReplicaRequest::Register(Box::new(message));
                    actions.push(ElectionAction::Send { to, round: self.round, request });
                }
            }
            ElectionEvent::Promised(Err(StoreError::Outvoted(by))) => {
                self.outvoted_by = by;
                self.ask(&mut actions);
                return actions;
            }
            ElectionEvent::Promised(Err(error)) => {
                self.has_moved = error == StoreError::Moved;
                self.fail(&mut actions);
                return actions;
            }
            ElectionEvent::Late(view) if self.has_disk_stalled(&view) => {
                self.fail(&mut actions);
                return actions;
            }
            ElectionEvent::Late(view) => {
                self.rounds_max = self.rounds_max_in(&view);
                let is_stuck = awaits_only_suspects(&self.plan, &self.plan.quorum, &view);
                if is_stuck && self.outvoted_by >= self.round {
                    self.ask(&mut actions);
                }
                return actions;
            }
            ElectionEvent::TimedOut => {
                self.fail(&mut actions);
                return actions;
            }
            ElectionEvent::Reply { round, .. } if round != self.round => return actions,
            ElectionEvent::Reply { from, result: Ok(ReplicaReply::Moved(_)), .. } => {
                self.has_moved = true;
                self.plan.quorum.fail(from);
            }
            ElectionEvent::Reply { from, result: Ok(ReplicaReply::Register(reply)), .. } => match reply {
                RegisterReply::Promised => self.plan.quorum.ack(from),
                RegisterReply::Outvoted(by) => {
                    self.outvoted_by = self.outvoted_by.max(by);
                    self.plan.quorum.fail(from);
                }
                RegisterReply::Answered(_) => self.plan.quorum.fail(from),
            },
            ElectionEvent::Reply { from, .. } => self.plan.quorum.fail(from),
        }
        match self.plan.quorum.decision() {
            Decision::Undecided => {}
            Decision::Satisfied => {
                assert!(!self.plan.quorum.is_asked(self.plan.this), "invariant: a leader has promised its own round");
                actions.push(ElectionAction::Finish(Ok(self.round)));
            }
            Decision::Impossible if self.outvoted_by >= self.round => self.ask(&mut actions),
            Decision::Impossible => self.fail(&mut actions),
        }
        actions
    }

    /// If two replicas have slow elections at the same time, each round of one outvotes that of the other. So the later replica gives up.
    fn rounds_max_in(&self, view: &Arc<View>) -> u8 {
        let (token, _) = view.partitions().tokens(self.group.partition);
        let leaders = Plan::new(view, token, self.group.n, self.plan.scope.purpose).leaders();

        let is_first = leaders.first() == Some(&self.plan.this);
        if is_first || self.is_after_refill() || mutant("takes over again and again") {
            ROUNDS_MAX
        } else {
            LATER_REPLICA_ROUNDS_MAX
        }
    }

    /// Whether this node has stepped down since the election began, because its disk has stalled. If it had done so before, the
    /// others were asked already.
    fn has_disk_stalled(&self, view: &View) -> bool {
        !self.is_after_refill() && !self.plan.steps_down(&self.plan.scope.view) && self.plan.steps_down(view)
    }

    fn fail(&self, actions: &mut ElectionActions) {
        let failure = match self.has_moved || !self.plan.takes_writes(self.plan.this) {
            true => Failure::Moved(Box::new(self.plan.replicas())),
            false => self.plan.quorum.unavailable(Outcome::NotApplied),
        };
        actions.push(ElectionAction::Finish(Err(failure)));
    }
}
