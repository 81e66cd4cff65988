//! Makes a conditional write wait for other nodes that are evaluating a condition on the same key (C31).
//!
//! Normally all nodes send the conditional writes of a key to one replica, its *evaluator*. While that role moves, two
//! replicas may both act as the evaluator, and both could find a key absent and create it. But each first reads a
//! majority, and replicas report who else has read the key for a condition ([`evaluators`](crate::evaluators)). So at
//! least one learns of the other. This file is the step between that read and the evaluation:
//!
//! 1. B has read the key for Bob's write, and looks in its *record of evaluators*, a table in memory of the other nodes
//!    that the replicas have reported (`evaluate`). Usually there are none. Permission is then granted without any
//!    message, and the store evaluates the condition. The rest of this file is for the rare other case.
//! 2. This time the record names A, which is working on Ann's write. B asks A again and again (`MayEvaluate`).
//! 3. A gives permission once a majority has Ann's write (`is_evaluating`).
//! 4. B reads the key again, finds her version, and goes back to step 1. It passes A as `asked`, so that it does not
//!    wait for A again.
//!
//! An evaluator that does not reply is *left out*: the write continues without its permission, because a dead or frozen
//! node must not hold up its successor.
//!
//! A node that is shutting down gives its own writes no permission, because other evaluators will soon be unable to ask
//! it. It *hands them over*: it forwards them to its *successor*, the next replica in the preference list.
//!
//! `Write` is the state machine of the request. Its `plan` has the replicas and the quorum, and `plan.this` is this
//! node. Its `steps` are the operations whose results are outstanding. `update` makes the store evaluate the condition
//! and write the version. `fail_here` records that this node will not store the write.

use std::time::Duration;

use rondo_ring::view::NodeList;
use rondo_ring::{ClusterVersion, Liveness, NodeId, Phase as MovePhase, View};
use rondo_simulation::{mutant, reached};

use super::kind::QuorumSize;
use super::own_disk::OwnDisk;
use super::{Phase, ReplicaTask, Write};
use crate::answer::Outcome;
use crate::consistency_level::ConsistencyLevel;
use crate::evaluators::{Evaluation, EvaluationPermission, Evaluator, Ticket};
use crate::fitness::liveness;
use crate::message::{ReplicaError, ReplicaReply, ReplicaRequest};
use crate::pace::STALL_CHECK_INTERVAL;
use crate::plan::QuorumPurpose;
use crate::quorum::Decision;
use crate::timers::Timers;
use crate::{Action, Actions, Now};

/// The other evaluators of the key, once the write has learnt of any.
#[derive(Debug)]
pub(super) struct OtherEvaluators {
    /// Decides between two evaluators that ask each other at once. The write with the lower ticket goes first.
    ticket: Ticket,
    /// The evaluators that have yet to give permission.
    awaited: Vec<AwaitedEvaluator>,
    /// The evaluators that the write is done with: they have given permission, or are left out. One that was asked and
    /// has yet to reply is in `awaited`, not here.
    asked: NodeList,
    /// When the write next checks on the awaited evaluators.
    check_at: Now,
}

/// An evaluator whose permission the write still needs.
///
/// If it does not reply, it is left out once both `sent_at + patience` and `awaited_until` have passed. If a request to
/// it fails, only `awaited_until` must have passed. If it keeps refusing, the write keeps waiting.
#[derive(Clone, Copy, Debug)]
struct AwaitedEvaluator {
    node: NodeId,
    /// When the latest request for permission was sent.
    sent_at: Now,
    /// How long its reply may take.
    patience: Duration,
    /// Until this time the node is presumed active, and is not left out even if its reply is overdue or a request
    /// fails.
    awaited_until: Now,
}

impl Write {
    /// Whether this write and the writes of other evaluators wait for each other.
    pub(super) fn excludes_other_evaluators(&self) -> bool {
        if mutant("ignores other evaluators") {
            return false;
        }

        // A renewal of a TTL that involves only the client's site (`stays_in_site`) waits for no evaluator, because a
        // renewal conflicts with no other write.
        let is_local_renewal = self.request.stays_in_site() && self.request.change.renews();
        let is_supported = self.plan.scope.view.cluster_version() >= ClusterVersion::EVALUATORS;
        is_supported && !is_local_renewal
    }

    /// Coordinates the write, unless it has a condition and this node is shutting down. Then it goes to the successor.
    pub(super) fn coordinate_unless_stopping(&mut self, now: Now, actions: &mut Actions) {
        let is_condition_while_stopping = self.request.locality.is_stopping && self.kind.is_conditional();

        // A stopping node would deny the write permission after the read anyway. And that read would make the successor
        // believe that this node is still an active evaluator.
        if is_condition_while_stopping && self.excludes_other_evaluators() && self.can_leave_to_successor() {
            return self.hand_over(now, actions);
        }
        self.coordinate(now, actions);
    }

    /// Asks this node's record of evaluators whether the condition may be evaluated, now that the store holds what a
    /// majority holds.
    ///
    /// Despite its name, this evaluates nothing. The decision arrives in `on_permission`, which calls `update` to have
    /// the store evaluate the condition and write.
    pub(super) fn evaluate(&mut self, actions: &mut Actions) {
        if !self.excludes_other_evaluators() {
            return self.update(actions);
        }

        let asked = match self.other_evaluators.take() {
            Some(others) => others.asked,
            None => NodeList::new(),
        };
        let evaluation = Evaluation {
            this: self.plan.this,
            token: self.request.key.token(),
            also_ask: self.evaluators_before_move(),
            asked,
            can_hand_over: self.can_leave_to_successor(),
        };

        let step = self.steps.open(self.plan.this, ReplicaTask::RequestPermission);
        actions.push(Action::RequestPermission(step, Box::new(evaluation)));
    }

    /// The replicas that may still evaluate conditions against the old replicas of a partition that has just moved.
    /// They are always asked, because a read may not reveal them:
    ///
    /// 1. The partition moves from A, X and Y to B, X and Y.
    /// 2. A does not know yet that the new replicas serve reads, and reads from A and X.
    /// 3. B reads from B and Y, so no replica tells it of A.
    fn evaluators_before_move(&self) -> NodeList {
        // In the phase `Filled` of a move, reads have switched to the new replicas, and writes still go to both sets.
        // So the write set includes A. Any of its replicas may have been evaluating, so all that are reachable are
        // asked.
        if self.plan.phase != MovePhase::Filled {
            return NodeList::new();
        }
        self.plan.reachable_in_write_set()
    }

    /// Whether another replica could evaluate the condition if this node stopped.
    fn can_leave_to_successor(&self) -> bool {
        // A write is handed over only once. `OwnDisk::Avoided` says that this has happened, whether because of a slow
        // disk or a shutdown. `Outcome::Unknown` says that another replica may already have begun the write.
        if self.own_disk == OwnDisk::Avoided || self.outcome() == Outcome::Unknown {
            return false;
        }

        // The successor needs a majority without this node, and one replica alone is none. So there must be at least
        // two other replicas. The count includes this node.
        let candidates = self.plan.read_set.iter().filter(|replica| self.may_coordinate(replica.node)).count();
        candidates > 2
    }

    /// Handles this node's decision on whether the write may evaluate its condition.
    pub(super) fn on_permission(&mut self, permission: EvaluationPermission, now: Now, actions: &mut Actions) {
        if self.is_answered {
            // The request has already failed, for example at its deadline, so the write must not begin.
            return self.fail_here(actions);
        }

        match permission {
            EvaluationPermission::Granted => self.update(actions),
            EvaluationPermission::AskFirst { ticket, others } => self.ask_evaluators(ticket, &others, now, actions),
            EvaluationPermission::Stopping => self.hand_over(now, actions),
        }
    }

    /// Begins to wait for the permission of these evaluators.
    fn ask_evaluators(&mut self, ticket: Ticket, evaluators: &[Evaluator], now: Now, actions: &mut Actions) {
        reached("other evaluators asked");

        let mut others = OtherEvaluators { ticket, awaited: Vec::new(), asked: NodeList::new(), check_at: now };
        for &evaluator in evaluators {
            // A write that stays in the client's site waits for no evaluator in another site (C19). `counts` is false
            // for those, because their votes do not help a local quorum.
            if self.request.stays_in_site() && !self.plan.quorum.counts(evaluator.node) {
                others.asked.push(evaluator.node);
            } else {
                others.awaited.push(self.begin_waiting_for(evaluator, now));
            }
        }

        let is_waiting = !others.awaited.is_empty();
        self.other_evaluators = Some(Box::new(others));
        if is_waiting {
            self.send_permission_requests(now, actions);
        } else {
            self.evaluate(actions);
        }
    }

    /// Decides how long the write waits for an evaluator.
    fn begin_waiting_for(&self, Evaluator { node, idle }: Evaluator, now: Now) -> AwaitedEvaluator {
        let view = &self.plan.scope.view;

        // A node that has only just read the key is probably active, even if this node cannot reach it:
        //
        // 1. A has restarted, and evaluates conditions again.
        // 2. B has failed to connect to A a moment ago, so its request fails at once, or waits for a handshake.
        // 3. If B continued now, it would miss the write that A is about to make.
        //
        // So the node is presumed active for one retry pause (100 ms by default) after its last read. That read was
        // `idle` ago.
        let active_for = self.timers.reaching(view.distance(node)).retry_pause();
        let awaited_until = now + active_for.saturating_sub(idle);

        AwaitedEvaluator { node, sent_at: now, patience: patience_with(node, view, &self.timers), awaited_until }
    }

    /// Whether the write is waiting for the permission of another evaluator. Once the client has its response
    /// (`is_answered`), it waits no longer.
    pub(super) fn awaits_evaluators(&self) -> bool {
        !self.is_answered && self.other_evaluators.as_ref().is_some_and(|others| !others.awaited.is_empty())
    }

    /// Leaves out the evaluators that are overdue, and asks again those that have refused or failed.
    pub(super) fn on_evaluators_wake(&mut self, now: Now, actions: &mut Actions) {
        // A late wake-up means that this node was stopped or starved. A reply may have arrived and still be unread, so
        // `sent_at` moves forward by the lost time, which then does not count against the evaluators.
        if let Some(others) = &mut self.other_evaluators {
            let lost = now.saturating_sub(others.check_at);
            for evaluator in &mut others.awaited {
                evaluator.sent_at += lost;
            }
        }

        self.leave_out_silent_evaluators(now, actions);
        if self.awaits_evaluators() {
            self.send_permission_requests(now, actions);
        }
    }

    /// Asks each awaited evaluator for permission, unless a request to it is still outstanding.
    fn send_permission_requests(&mut self, now: Now, actions: &mut Actions) {
        // A forwarded write must begin by `begin_until`, or the store refuses it. Failing now lets the sender ask again
        // sooner.
        if now > self.begin_until() {
            self.fail_here(actions);
            return self.time_out(actions);
        }

        let Some(others) = &mut self.other_evaluators else { return };
        for evaluator in &mut others.awaited {
            if self.steps.awaits(evaluator.node, ReplicaTask::AskEvaluator) {
                continue;
            }
            evaluator.sent_at = now;

            let step = self.steps.open(evaluator.node, ReplicaTask::AskEvaluator);
            let request = ReplicaRequest::MayEvaluate { key: self.request.key.clone(), ticket: others.ticket };
            actions.push(Action::Send { step, to: evaluator.node, request, deadline: self.request.deadline });
        }

        others.check_at = now + STALL_CHECK_INTERVAL;
        actions.push(Action::WakeAt(others.check_at.min(self.request.deadline)));
    }

    /// Handles the reply of an evaluator. One that is still awaited afterwards is asked again at the next wake-up.
    pub(super) fn on_evaluator_reply(
        &mut self,
        from: NodeId,
        result: &Result<ReplicaReply, ReplicaError>,
        now: Now,
        actions: &mut Actions,
    ) {
        let Some(others) = &self.other_evaluators else { return };
        let Some(evaluator) = others.awaited.iter().find(|evaluator| evaluator.node == from) else { return };

        match result {
            Ok(ReplicaReply::MayEvaluate(true)) => self.stop_waiting_for(from, now, actions),
            // Its own write is still under way, so it stays awaited.
            Ok(ReplicaReply::MayEvaluate(false)) => reached("other evaluators waited for"),
            // After an error, the request is repeated only while the node is presumed to be active.
            _ if now < evaluator.awaited_until => {}
            _ => {
                tracing::debug!(key = ?self.request.key, node = %from, "the previous evaluator cannot be reached");
                self.stop_waiting_for(from, now, actions);
            }
        }
    }

    /// Leaves out the evaluators whose replies are overdue.
    fn leave_out_silent_evaluators(&mut self, now: Now, actions: &mut Actions) {
        let Some(others) = &self.other_evaluators else { return };

        let mut silent = NodeList::new();
        for evaluator in &others.awaited {
            if !self.steps.awaits(evaluator.node, ReplicaTask::AskEvaluator) {
                continue;
            }

            let reply_due_at = evaluator.sent_at + evaluator.patience;
            if now >= reply_due_at && now >= evaluator.awaited_until {
                silent.push(evaluator.node);
            }
        }

        for node in silent {
            reached("silent evaluators left out");
            tracing::debug!(key = ?self.request.key, %node, "the previous evaluator does not respond");
            self.stop_waiting_for(node, now, actions);
        }
    }

    /// Adjusts the timeouts of the awaited evaluators to the newest view, which tells whether they have stalled.
    pub(super) fn notice_stalled_evaluators(&mut self, view: &View) {
        let Some(others) = &mut self.other_evaluators else { return };
        for evaluator in &mut others.awaited {
            evaluator.patience = patience_with(evaluator.node, view, &self.timers);
        }
    }

    /// Records that an evaluator has given permission or is left out. After the last one, the write reads again.
    fn stop_waiting_for(&mut self, node: NodeId, now: Now, actions: &mut Actions) {
        if !self.awaits_evaluators() {
            return;
        }
        let Some(others) = &mut self.other_evaluators else { return };
        let Some(index) = others.awaited.iter().position(|evaluator| evaluator.node == node) else { return };

        others.awaited.remove(index);
        others.asked.push(node);
        if !others.awaited.is_empty() {
            return;
        }

        // The writes of the other evaluators may have reached a majority since this write has read the key.
        self.steps.close_all(ReplicaTask::AskEvaluator);
        self.wake_at_deadline(actions);
        self.read_for_condition(now, actions);
    }

    /// Whether other evaluators of the key still have to wait for this write. Until then, the driver keeps the write's
    /// ticket in this node's record of evaluators.
    pub fn is_evaluating(&self) -> bool {
        match self.phase {
            // The write has not begun here, has failed here, or is left to another node.
            Phase::Unwritten | Phase::Forwarding(_) => false,
            // The key is being read, or the store is evaluating the condition. A response this early is a failure.
            Phase::Reading | Phase::Updating => !self.is_answered,
            // In these phases the version exists, and is being sent to the replicas.
            Phase::FirstRound(_) | Phase::SecondRound(_) => !self.has_failed() && !self.is_seen_by_next_evaluator(),
        }
    }

    fn has_failed(&self) -> bool {
        self.is_answered && self.plan.quorum.decision() != Decision::Satisfied
    }

    /// Whether every read for a condition finds the version from now on. That takes a majority of the replicas, so with
    /// a lower W it can happen after the client is answered.
    fn is_seen_by_next_evaluator(&self) -> bool {
        // W is a majority of all replicas, so the client's answer itself shows that a majority has the version.
        if self.kind.needs_majority && self.kind.quorum_size == QuorumSize::Majority {
            return self.is_answered;
        }

        let level = if self.request.stays_in_site() { ConsistencyLevel::LocalQuorum } else { ConsistencyLevel::Quorum };
        // Build the quorum that a majority write would have, and test it against the votes of this write.
        let majority = self.plan.with_fresh_votes(QuorumPurpose::Write(level)).quorum;
        // The acknowledgement of a fallback does not count, because it does not put the version on a replica.
        majority.is_met_by(|replica| self.plan.quorum.has_voted_itself(replica))
    }
}

/// How long an evaluator may take to reply. It replies from memory, so a slow disk is no excuse.
fn patience_with(node: NodeId, view: &View, timers: &Timers) -> Duration {
    // The timeouts grow with the round trip to the node (`distance`).
    let timers = timers.reaching(view.distance(node));

    // A node that is down, or does not even answer reads (`is_silent`), is still asked briefly. It may have just
    // started, and this node may be the last to notice.
    if view.is_silent(node) || liveness(view, node) == Liveness::Down {
        return STALL_CHECK_INTERVAL + 2 * view.distance(node);
    }

    // A node that lags while others respond gets only the usual timeout for one reply.
    if view.is_stalled(node) {
        return timers.late_after(view);
    }

    // The usual case. A forwarded write must begin within the forward timeout. The wait takes half of that, and leaves
    // the rest for the write.
    timers.forward_timeout() / 2
}
