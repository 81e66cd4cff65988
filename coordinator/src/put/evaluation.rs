//! The step between the read for a condition and its evaluation: the write waits for other evaluators of its key (C31).
//! [`evaluators`](crate::evaluators) explains the rule.
//!
//! Mostly there is none, and the step sends no message. Otherwise the write asks each of them until it gives permission, and reads
//! again. One that does not answer is left out, because a dead or frozen node must not hold up its successor.

use std::time::Duration;

use rondo_ring::view::NodeList;
use rondo_ring::{ClusterVersion, Liveness, NodeId, Phase as MovePhase, View};
use rondo_simulation::{mutant, reached};

use super::kind::Reach;
use super::own_disk::OwnDisk;
use super::{Phase, Task, Write};
use crate::answer::Outcome;
use crate::consistency_level::ConsistencyLevel;
use crate::evaluators::{Evaluation, Evaluator, Permission, Ticket};
use crate::fitness::liveness;
use crate::message::{ReplicaError, ReplicaReply, ReplicaRequest};
use crate::pace::STALL_CHECK_INTERVAL;
use crate::plan::Purpose;
use crate::quorum::Decision;
use crate::timers::Timers;
use crate::{Action, Actions, Now};

/// The other evaluators of the key, once the write has learnt of any.
#[derive(Debug)]
pub(super) struct OtherEvaluators {
    ticket: Ticket,
    /// Those that have yet to give permission.
    awaited: Vec<Question>,
    /// Those that have given it, or are left out.
    asked: NodeList,
    /// When the write next checks on the awaited ones.
    check_at: Now,
}

/// The last question to an evaluator.
#[derive(Clone, Copy, Debug)]
struct Question {
    to: NodeId,
    sent_at: Now,
    /// How long its reply may take.
    patience: Duration,
    /// The earliest time at which the node may be left out.
    awaited_until: Now,
}

impl Write {
    /// Whether the write and those of other evaluators wait for each other.
    pub(super) fn excludes_other_evaluators(&self) -> bool {
        // Every site renews a TTL by itself, because that conflicts with no other write.
        let is_local_renewal = self.request.stays_in_site() && self.request.change.renews();
        let is_understood = self.plan.scope.view.cluster_version() >= ClusterVersion::EVALUATORS;
        is_understood && !is_local_renewal && !mutant("ignores other evaluators")
    }

    /// Coordinates the write, unless it has a condition that this node leaves to its successor.
    pub(super) fn coordinate_unless_stopping(&mut self, now: Now, actions: &mut Actions) {
        let is_unwanted = self.request.locality.is_stopping && self.kind.is_conditional();

        // The write would not get permission. And after its read, the successor would take this node for one that is at work.
        if is_unwanted && self.excludes_other_evaluators() && self.can_leave_to_successor() {
            return self.hand_over(now, actions);
        }
        self.coordinate(now, actions);
    }

    /// Goes on to the condition, now that this node's store holds what a majority holds.
    pub(super) fn evaluate(&mut self, actions: &mut Actions) {
        if !self.excludes_other_evaluators() {
            return self.update(actions);
        }

        let evaluation = Evaluation {
            this: self.plan.this,
            token: self.request.key.token(),
            also_ask: self.evaluators_before_move(),
            asked: self.other_evaluators.take().map(|others| others.asked).unwrap_or_default(),
            can_hand_over: self.can_leave_to_successor(),
        };
        let step = self.steps.open(self.plan.this, Task::RequestPermission);
        actions.push(Action::RequestPermission(step, Box::new(evaluation)));
    }

    /// The replicas that may still evaluate conditions against the old replicas of a partition that has just moved.
    ///
    /// 1. The partition moves from A, X and Y to B, X and Y. A does not know that reads have switched, and reads A and X.
    /// 2. B reads B and Y, so no replica tells it of A.
    fn evaluators_before_move(&self) -> NodeList {
        if self.plan.phase != MovePhase::Filled {
            return NodeList::new();
        }
        self.plan.reachable_in_write_set()
    }

    /// Whether another replica could evaluate the condition if this node stopped.
    fn can_leave_to_successor(&self) -> bool {
        // The others have declined the write, or one of them may have begun it.
        if self.own_disk == OwnDisk::Avoided || self.outcome() == Outcome::Unknown {
            return false;
        }

        // One other replica alone is no majority.
        self.plan.read_set.iter().filter(|replica| self.may_coordinate(replica.node)).count() > 2
    }

    pub(super) fn on_permission(&mut self, permission: Permission, now: Now, actions: &mut Actions) {
        if self.is_answered {
            return self.fail_here(actions);
        }

        match permission {
            Permission::Granted => self.update(actions),
            Permission::AskFirst { ticket, others } => self.ask_evaluators(ticket, &others, now, actions),
            Permission::Stopping => self.hand_over(now, actions),
        }
    }

    fn ask_evaluators(&mut self, ticket: Ticket, evaluators: &[Evaluator], now: Now, actions: &mut Actions) {
        reached("other evaluators asked");

        let mut others = OtherEvaluators { ticket, awaited: Vec::new(), asked: NodeList::new(), check_at: now };
        for &evaluator in evaluators {
            // With regional conditions, a write waits for no other site (C19).
            if self.request.stays_in_site() && !self.plan.quorum.counts(evaluator.node) {
                others.asked.push(evaluator.node);
            } else {
                others.awaited.push(self.first_question(evaluator, now));
            }
        }

        let is_waiting = !others.awaited.is_empty();
        self.other_evaluators = Some(Box::new(others));
        if is_waiting {
            self.send_questions(now, actions);
        } else {
            self.evaluate(actions);
        }
    }

    fn first_question(&self, Evaluator { node, idle }: Evaluator, now: Now) -> Question {
        let view = &self.plan.scope.view;

        // A node that has only just read the key is probably at work, whatever this node believes:
        //
        // 1. A has restarted, and evaluates conditions again.
        // 2. B has failed to connect to A a moment ago, so its question fails at once, or waits for a handshake.
        // 3. If B went on now, it would miss the write that A is about to make.
        let at_work_for = self.timers.reaching(view.distance(node)).retry_pause();
        let awaited_until = now + at_work_for.saturating_sub(idle);

        Question { to: node, sent_at: now, patience: patience_with(node, view, &self.timers), awaited_until }
    }

    /// Whether the write is waiting for the permission of another evaluator.
    pub(super) fn awaits_evaluators(&self) -> bool {
        !self.is_answered && self.other_evaluators.as_ref().is_some_and(|others| !others.awaited.is_empty())
    }

    pub(super) fn on_evaluators_wake(&mut self, now: Now, actions: &mut Actions) {
        // A late wake-up means that this node was stopped or starved. A reply may be here already, unread, so that time does not count.
        if let Some(others) = &mut self.other_evaluators {
            let lost = now.saturating_sub(others.check_at);
            for question in &mut others.awaited {
                question.sent_at += lost;
            }
        }

        self.leave_out_silent_evaluators(now, actions);
        if self.awaits_evaluators() {
            self.send_questions(now, actions);
        }
    }

    /// Sends a question to each awaited evaluator that has none.
    fn send_questions(&mut self, now: Now, actions: &mut Actions) {
        // The store would refuse a forwarded write that is this late. Its sender should learn that now, and may ask again.
        if now > self.begin_until() {
            self.fail_here(actions);
            return self.time_out(actions);
        }

        let Some(others) = &mut self.other_evaluators else { return };
        for question in &mut others.awaited {
            if self.steps.awaits(question.to, Task::AskEvaluator) {
                continue;
            }
            question.sent_at = now;

            let step = self.steps.open(question.to, Task::AskEvaluator);
            let request = ReplicaRequest::MayEvaluate { key: self.request.key.clone(), ticket: others.ticket };
            actions.push(Action::Send { step, to: question.to, request, deadline: self.request.deadline });
        }

        others.check_at = now + STALL_CHECK_INTERVAL;
        actions.push(Action::WakeAt(others.check_at.min(self.request.deadline)));
    }

    /// Handles the reply of an evaluator. After an error, the question is repeated only while the node seems to be at work.
    pub(super) fn on_evaluator_reply(
        &mut self,
        from: NodeId,
        result: &Result<ReplicaReply, ReplicaError>,
        now: Now,
        actions: &mut Actions,
    ) {
        let Some(others) = &self.other_evaluators else { return };
        let Some(question) = others.awaited.iter().find(|question| question.to == from) else { return };

        match result {
            Ok(ReplicaReply::MayEvaluate(true)) => self.stop_waiting_for(from, now, actions),
            Ok(ReplicaReply::MayEvaluate(false)) => reached("other evaluators waited for"),
            _ if now < question.awaited_until => {}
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
        for Question { to, sent_at, patience, awaited_until } in others.awaited.iter().copied() {
            if self.steps.awaits(to, Task::AskEvaluator) && now >= awaited_until.max(sent_at + patience) {
                silent.push(to);
            }
        }

        for node in silent {
            reached("silent evaluators left out");
            tracing::debug!(key = ?self.request.key, %node, "the previous evaluator does not respond");
            self.stop_waiting_for(node, now, actions);
        }
    }

    /// Takes from the newest view which of the awaited evaluators have stalled.
    pub(super) fn notice_stalled_evaluators(&mut self, view: &View) {
        let Some(others) = &mut self.other_evaluators else { return };
        for question in &mut others.awaited {
            question.patience = patience_with(question.to, view, &self.timers);
        }
    }

    fn stop_waiting_for(&mut self, node: NodeId, now: Now, actions: &mut Actions) {
        if !self.awaits_evaluators() {
            return;
        }
        let Some(others) = &mut self.other_evaluators else { return };
        let Some(index) = others.awaited.iter().position(|question| question.to == node) else { return };

        others.awaited.remove(index);
        others.asked.push(node);
        if !others.awaited.is_empty() {
            return;
        }

        // Their writes may have reached a majority since this one has read.
        self.steps.close_all(Task::AskEvaluator);
        self.wake_at_deadline(actions);
        self.read_for_condition(now, actions);
    }

    /// Whether other evaluators of the key still have to wait for this write. The driver keeps its ticket for that long.
    pub fn is_evaluating(&self) -> bool {
        match self.phase {
            Phase::Unwritten | Phase::Forwarding(_) => false,
            Phase::Reading | Phase::Updating => !self.is_answered,
            Phase::FirstRound(_) | Phase::SecondRound(_) => !self.has_failed() && !self.is_seen_by_next_evaluator(),
        }
    }

    fn has_failed(&self) -> bool {
        self.is_answered && self.plan.quorum.decision() != Decision::Satisfied
    }

    /// Whether every read for a condition finds the version from now on. With a low W, that is later than the client's response.
    fn is_seen_by_next_evaluator(&self) -> bool {
        if self.kind.needs_majority && self.kind.reach == Reach::Majority {
            return self.is_answered;
        }

        let level = if self.request.stays_in_site() { ConsistencyLevel::LocalQuorum } else { ConsistencyLevel::Quorum };
        let majority = self.plan.anew(Purpose::Write(level)).quorum;
        majority.is_met_by(|replica| self.plan.quorum.has_voted_itself(replica))
    }
}

/// How long an evaluator may take to reply. It replies from memory, so a slow disk is no excuse.
fn patience_with(node: NodeId, view: &View, timers: &Timers) -> Duration {
    let timers = timers.reaching(view.distance(node));

    // Such a node is still asked, because it may have just started, and this node may be the last to notice.
    if view.is_silent(node) || liveness(view, node) == Liveness::Down {
        return STALL_CHECK_INTERVAL + 2 * view.distance(node);
    }
    if view.is_stalled(node) {
        return timers.late_after(view);
    }

    // The other half is left for a forwarded write to begin in time.
    timers.forward_patience() / 2
}
