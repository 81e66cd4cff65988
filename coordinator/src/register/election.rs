//! Makes this node the leader of a partition: a majority of the replicas promises it a new round (phase 1 of Paxos).
//!
//! The driver runs an [`Election`] when a request needs this node to lead. The election is for a [`LeaderGroup`]: the
//! keys of one partition in buckets with the same N. It has these steps:
//!
//! 1. This node promises the next round to itself.
//! 2. It asks the other replicas for the same promise.
//! 3. With a majority, it leads. If replicas *outvote* it, because they have promised that round or a higher one to
//!    another node, it starts again with a still higher round.
//!
//! For example, n1 knows of round 4, and asks for 5. n2 is down, and n3 refuses because it has promised 7. n1 then asks
//! for 8. n3 promises that, so n1 leads round 8 with two promises out of three.
//!
//! While the partition moves, the election needs a majority of the old replicas and a majority of the new ones. The
//! promises hold only for these replicas, so the leader needs new promises when the next step of the move begins.
//!
//! All nodes rank the replicas in the same order of preference as leader. A replica that is not the first choice gives
//! up sooner, so that competing elections come to an end.

use std::sync::Arc;

use rondo_ring::topology::Role;
use rondo_ring::{Epoch, NodeId, View};
use rondo_simulation::mutant;
use rondo_storage::store::{LeaderGroup, StoreError};
use rondo_storage::versions::Round;
use smallvec::SmallVec;

use super::{RegisterMessage, RegisterReply, awaits_only_suspects};
use crate::Now;
use crate::answer::{Failure, Outcome};
use crate::consistency_level::ConsistencyLevel;
use crate::message::{ReplicaError, ReplicaReply, ReplicaRequest};
use crate::pace::AwaitedReply;
use crate::plan::{Plan, QuorumPurpose};
use crate::quorum::Decision;
use crate::timers::STEPS_MAX;

/// How many rounds one election tries, if other nodes ask for promises at the same time.
const ROUNDS_MAX: u8 = 5;
/// How many rounds a slow election tries if this node is not the first choice as leader. It gets two, because the first
/// may only reveal the highest round so far.
const LATER_REPLICA_ROUNDS_MAX: u8 = 2;
/// The round trips that a new leader needs for its first request: the promises, a read of the key from a majority, and
/// the write.
const LEADER_ROUND_TRIPS: u32 = 3;

/// A task for the driver.
#[derive(Clone, Debug)]
pub enum ElectionAction {
    /// Have this node's own store promise the round. `ElectionEvent::Promised` follows.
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
    /// No event has come for [`Election::LATE_AFTER`]. Carries the newest view of this node.
    Late(Arc<View>),
    /// The time for the election is over.
    TimedOut,
}

/// The actions that follow from one event.
pub type ElectionActions = SmallVec<ElectionAction, 7>;

/// The state machine of one election.
#[derive(Debug)]
pub struct Election {
    group: LeaderGroup,
    /// The replicas and their votes.
    ///
    /// - `plan.this` is this node, and `plan.scope.view` is its view of the cluster when the election began.
    /// - The *write set* is the replicas that vote, old and new ones alike. `takes_writes` tests for one of them.
    /// - `plan.leaders()` is the order of preference as leader.
    /// - `plan.quorum` counts the promises of the current round. `ask` marks a replica as awaited, until `ack` records
    ///   its promise or `fail` its refusal. The `decision` is `Impossible` once too few replicas are left.
    plan: Plan,
    /// The round for which promises are being collected.
    round: Round,
    /// The highest round that a replica has promised to another node.
    outvoted_by: Round,
    rounds_tried: u8,
    rounds_max: u8,
    /// Whether a replica has refused because the partition now has other replicas.
    has_moved: bool,
}

impl Election {
    /// The time that an election may take.
    pub const PATIENCE: Now = Now::from_secs(1);
    /// The time without events after which the driver sends `ElectionEvent::Late`. The election may then stop waiting
    /// for replicas that seem to be down, and try a higher round.
    pub const LATE_AFTER: Now = Now::from_millis(50);

    /// The time limit of this election. It is longer than [`PATIENCE`](Self::PATIENCE) if the nodes are slow (see
    /// [`pace`](crate::pace)) or far apart.
    pub fn patience(&self, pace: Now) -> Now {
        // `pace` is the time that the nodes currently take to respond or to sync. `farthest` is the round trip to the
        // farthest replica, and `STEPS_MAX` the most round trips that a request needs.
        let working_time = Self::PATIENCE.max(AwaitedReply::Election.limit(pace));
        let travel_time = STEPS_MAX * self.plan.farthest();
        working_time + travel_time
    }

    /// How long this node holds back its own election after a rival has asked it for a promise.
    ///
    /// The rival needs that time to finish a request. An election is quicker than a request, so without the wait, two
    /// distant replicas could depose each other for ever (L6).
    pub fn restraint(&self) -> Now {
        // Each replica waits a round trip longer than the one before it, so that they do not all start at once.
        let replicas_ahead = self.plan.leaders().iter().take_while(|node| **node != self.plan.this).count();

        if mutant("deposes new leaders") {
            return Now::ZERO;
        }
        (LEADER_ROUND_TRIPS + replicas_ahead as u32) * self.plan.farthest()
    }

    /// Begins an election. `above` is the highest round that this node knows of.
    pub fn start(group: LeaderGroup, above: Round, view: &Arc<View>) -> (Self, ElectionActions) {
        Self::start_at_level(ConsistencyLevel::Quorum, group, above, view)
    }

    /// Begins an election in which all replicas must promise, except lost members.
    ///
    /// This is rare. A node that was refilled needs such an election before its votes count again, because its disk may
    /// have lost a promise. Say n1 has forgotten that it promised round 7 to n2. n2 promised that round to itself
    /// first, and a mere majority of n1 and n3 would not ask n2. If all replicas must promise, the new round is above
    /// 7.
    pub fn after_refill(group: LeaderGroup, above: Round, view: &Arc<View>) -> (Self, ElectionActions) {
        Self::start_at_level(ConsistencyLevel::All, group, above, view)
    }

    fn start_at_level(
        level: ConsistencyLevel,
        group: LeaderGroup,
        above: Round,
        view: &Arc<View>,
    ) -> (Self, ElectionActions) {
        // A plan is made for a key's hash. The partition's first hash stands for all of its keys.
        let (token, _) = view.partitions().tokens(group.partition);
        let plan = Plan::new(view, token, group.n, QuorumPurpose::Write(level));
        let mut election = Self {
            group,
            plan,
            round: above,
            outvoted_by: above,
            rounds_tried: 0,
            rounds_max: ROUNDS_MAX,
            has_moved: false,
        };

        let mut actions = ElectionActions::new();
        election.try_next_round(&mut actions);
        (election, actions)
    }

    /// Whether this node was refilled, and needs the promises of all replicas.
    pub fn is_after_refill(&self) -> bool {
        matches!(self.plan.scope.purpose, QuorumPurpose::Write(ConsistencyLevel::All))
    }

    /// The epoch of the topology whose replicas are asked.
    pub fn planned(&self) -> Epoch {
        self.plan.epoch
    }

    /// Begins a round above all known ones. This node promises the round before it asks the others, so that no two of
    /// its elections ask for the same round.
    fn try_next_round(&mut self, actions: &mut ElectionActions) {
        let is_replica = self.plan.takes_writes(self.plan.this);
        if !is_replica || self.rounds_tried >= self.rounds_max {
            return self.fail(actions);
        }

        let highest = self.outvoted_by.max(self.round);
        let Some(next) = highest.0.checked_add(1) else { return self.fail(actions) };
        self.round = Round(next);
        self.rounds_tried += 1;

        self.reset_votes();
        // Too many replicas are known to be down.
        if self.plan.quorum.decision() == Decision::Impossible {
            return self.fail(actions);
        }

        actions.push(ElectionAction::PromiseHere(self.round));
    }

    /// Sets up the tally for a new round.
    fn reset_votes(&mut self) {
        self.plan.quorum = self.plan.with_fresh_votes(self.plan.scope.purpose).quorum;
        self.plan.quorum.ask(self.plan.this);

        // An election after a refill counts the members that were declared lost as having promised. They stay replicas
        // until the partition has moved, and that move may be waiting for this node.
        let awaits_lost_members = mutant("awaits lost members");
        if self.is_after_refill() && !awaits_lost_members {
            for member in self.plan.scope.view.topology().members() {
                if member.role == Role::Lost {
                    self.plan.quorum.ack(member.id);
                }
            }
        }

        for replica in self.plan.down_in_write_set() {
            self.plan.quorum.fail(replica);
        }
    }

    /// Handles an event and returns the actions that follow.
    pub fn on_event(&mut self, event: ElectionEvent) -> ElectionActions {
        let mut actions = ElectionActions::new();
        match event {
            ElectionEvent::Promised(Ok(())) => {
                self.plan.quorum.ack(self.plan.this);
                self.ask_for_promises(&mut actions);
                self.count_promises(&mut actions);
            }
            ElectionEvent::Promised(Err(StoreError::Outvoted(by))) => {
                self.outvoted_by = by;
                self.try_next_round(&mut actions);
            }
            ElectionEvent::Promised(Err(error)) => {
                self.has_moved = error == StoreError::Moved;
                self.fail(&mut actions);
            }
            // A late reply to an earlier round of this election.
            ElectionEvent::Reply { round, .. } if round != self.round => {}
            ElectionEvent::Reply { from, result, .. } => {
                self.note_reply(from, result);
                self.count_promises(&mut actions);
            }
            ElectionEvent::Late(view) => self.on_late(&view, &mut actions),
            ElectionEvent::TimedOut => self.fail(&mut actions),
        }
        actions
    }

    fn ask_for_promises(&mut self, actions: &mut ElectionActions) {
        let round = self.round;
        let after_refill = self.is_after_refill();

        for to in self.plan.reachable_in_write_set() {
            self.plan.quorum.ask(to);
            let message = RegisterMessage::Promise { group: self.group, round, after_refill };
            let request = ReplicaRequest::Register(Box::new(message));
            actions.push(ElectionAction::Send { to, round, request });
        }
    }

    fn note_reply(&mut self, from: NodeId, result: Result<ReplicaReply, ReplicaError>) {
        match result {
            Ok(ReplicaReply::Register(RegisterReply::Promised)) => self.plan.quorum.ack(from),
            Ok(ReplicaReply::Register(RegisterReply::Outvoted(by))) => {
                self.outvoted_by = self.outvoted_by.max(by);
                self.plan.quorum.fail(from);
            }
            Ok(ReplicaReply::Moved(_)) => {
                self.has_moved = true;
                self.plan.quorum.fail(from);
            }
            Ok(_) | Err(_) => self.plan.quorum.fail(from),
        }
    }

    fn count_promises(&mut self, actions: &mut ElectionActions) {
        match self.plan.quorum.decision() {
            Decision::Undecided => {}
            Decision::Satisfied => {
                // The other replicas are asked only after this node's own promise, so that is not awaited any more.
                assert!(!self.plan.quorum.is_asked(self.plan.this), "invariant: a leader has promised its own round");
                actions.push(ElectionAction::Finish(Ok(self.round)));
            }
            Decision::Impossible if self.is_outvoted() => self.try_next_round(actions),
            Decision::Impossible => self.fail(actions),
        }
    }

    /// Whether a replica has refused the current round, but would promise a higher one. A round begins above
    /// `outvoted_by`, so only a refusal of this round can make the two equal, or `outvoted_by` higher.
    fn is_outvoted(&self) -> bool {
        self.outvoted_by >= self.round
    }

    /// Handles a silence of `LATE_AFTER`: gives up, tries a higher round, or keeps waiting.
    fn on_late(&mut self, view: &Arc<View>, actions: &mut ElectionActions) {
        if self.has_disk_stalled(view) {
            return self.fail(actions);
        }

        self.rounds_max = self.rounds_max_when_slow(view);

        // The election is stuck if every replica that has yet to reply seems down or stalled. Their promises are
        // unlikely to come, but a higher round can win the replica that has outvoted this one.
        let is_stuck = awaits_only_suspects(&self.plan, &self.plan.quorum, view);
        if is_stuck && self.is_outvoted() {
            self.try_next_round(actions);
        }
    }

    /// If two replicas have slow elections at the same time, each new round of one outvotes the other. So a replica
    /// that is not the first choice as leader gives up early.
    fn rounds_max_when_slow(&self, view: &Arc<View>) -> u8 {
        let (token, _) = view.partitions().tokens(self.group.partition);
        let leaders = Plan::new(view, token, self.group.n, self.plan.scope.purpose).leaders();
        let is_first = leaders.first() == Some(&self.plan.this);

        if mutant("takes over again and again") {
            return ROUNDS_MAX;
        }
        if is_first || self.is_after_refill() { ROUNDS_MAX } else { LATER_REPLICA_ROUNDS_MAX }
    }

    /// Whether this node has stepped down since the election began. A node *steps down* if its disk is slow or full,
    /// and another replica can lead without its vote.
    fn has_disk_stalled(&self, view: &View) -> bool {
        if self.is_after_refill() {
            return false;
        }

        // A node that had stepped down before the election carries on. A request comes to such a node only after the
        // other replicas were asked to lead.
        let had_stepped_down = self.plan.steps_down(&self.plan.scope.view);
        !had_stepped_down && self.plan.steps_down(view)
    }

    fn fail(&self, actions: &mut ElectionActions) {
        let failure = if self.has_moved || !self.plan.takes_writes(self.plan.this) {
            Failure::Moved(Box::new(self.plan.replicas()))
        } else {
            self.plan.quorum.unavailable(Outcome::NotApplied)
        };
        actions.push(ElectionAction::Finish(Err(failure)));
    }
}
