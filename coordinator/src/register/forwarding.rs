//! A request on its way to the leader.
//!
//! The first replica that seems to be up is asked. If it cannot be reached, refuses, stays silent or is far slower than the other
//! replicas, the next one is asked, and takes over. Every request has an id, which its key remembers for a while. So a replica recognises what another one
//! has carried out already (L3).
//!
//! A node may be slow to install a topology. Its requests then go to the replicas that know it.

use std::cmp::Reverse;
use std::sync::Arc;

use rondo_ring::{Epoch, Liveness, NodeId, View};
use rondo_simulation::mutant;
use rondo_storage::versions::Round;

use super::{
    ForwardedProposal, Register, RegisterAction, RegisterActions, RegisterAnswer, RegisterEvent, RegisterMessage,
    RegisterReply, Step, plan,
};
use crate::Now;
use crate::answer::{Failure, Outcome};
use crate::forwarder::{Limits, Setback};
use crate::message::{Refusal, ReplicaError, ReplicaReply};
use crate::pace::Measure;

/// What the nodes that were asked to lead have reported.
#[derive(Debug, Default)]
pub(super) struct Forwarding {
    /// The last failure that a replica has reported.
    failure: Option<Failure>,
    /// Whether a replica that was asked may have become the leader since: it has only declined, or the order has changed.
    may_have_missed_leader: bool,
    /// The newest epoch with which a node has answered that it does not own the key.
    moved_in: Option<Epoch>,
}

impl Register {
    /// Hands the request to the leader, which can be this node.
    pub(super) fn forward(&mut self, now: Now, actions: &mut RegisterActions) {
        let mut candidates = self.plan.leaders();
        candidates.retain(|node| *node != self.plan.this || !self.cannot_lead);
        if self.is_behind(now) {
            let others = self.plan.write_only.iter().filter(|replica| replica.liveness == Liveness::Up);
            candidates.extend(others.map(|replica| replica.node).filter(|node| *node != self.plan.this));
            candidates.sort_by_key(|node| *node == self.plan.this);
        }
        self.leaders.seeks_common_node = true;
        self.leaders.begin(candidates);
        self.enter(Step::Forwarding(Forwarding::default()));
        self.ask_next(now, actions);
    }

    /// Compares a leader that is late with the other replicas. The driver calls this before each wake-up, and before
    /// each [setback](ReplicaReply::is_setback).
    pub fn compare(&mut self, measure: Measure<'_>, now: Now) {
        if matches!(self.step, Step::Forwarding(_)) {
            self.leaders.compare(&self.request.key, &self.plan, measure, now);
        }
    }

    /// Whether the last replica has failed for lack of votes, and the plan has no better one.
    fn is_exhausted(&self) -> bool {
        let Step::Forwarding(forwarding) = &self.step else { return false };
        if !matches!(forwarding.failure, Some(Failure::Unavailable { .. })) {
            return false;
        }

        // That leader would keep outvoting the present replica. But a replica that is still at work is heard first.
        if forwarding.may_have_missed_leader && !self.leaders.may_begin() {
            return true;
        }

        let mut up = self.plan.read_set.iter().map(|replica| replica.node).filter(|replica| self.can_vote(*replica));
        !up.any(|replica| self.leaders.candidates.contains(&replica) || self.leaders.waiting.contains(&replica))
    }

    /// Takes the newest order of the replicas, so that the request turns to the same leader as newer requests do.
    fn follow_health(&mut self, view: &Arc<View>) {
        if Arc::ptr_eq(view, &self.plan.scope.view) || mutant("keeps an outdated order of leaders") {
            return;
        }

        let newest = plan(&self.request, view);
        let order = newest.leaders();
        if order == self.plan.leaders() {
            return;
        }

        if let Step::Forwarding(forwarding) = &mut self.step {
            forwarding.may_have_missed_leader = true;
        }

        // Another topology needs a new beginning, which comes when the present replica refuses or fails. That replica may still have
        // the key after a new one has come first. If it were asked again, the two would keep outvoting each other.
        if newest.epoch == self.plan.epoch {
            self.plan = newest;
            self.sort_candidates(&order);
        }
    }

    fn sort_candidates(&mut self, order: &[NodeId]) {
        let place = |node: &NodeId| order.iter().position(|leader| leader == node);
        if self.leaders.candidates.iter().all(|node| place(node).is_some()) {
            // The next candidate is the last one in the list.
            self.leaders.candidates.sort_by_key(|node| Reverse(place(node)));
        }
    }

    fn ask_next(&mut self, now: Now, actions: &mut RegisterActions) {
        if self.is_exhausted() && self.may_retry() {
            if !self.leaders.waiting.is_empty() {
                self.note_attempt(self.request.reached);
            }
            return self.retry(now, actions);
        }
        // What the next replica answers is final. So no other one may begin the write after that.
        self.leaders.advance(now);
        if self.leaders.may_begin() && self.request.operation.writes() {
            return self.wake_for_next(actions);
        }
        let Some(to) = self.leaders.candidates.pop() else { return self.on_no_candidate(now, actions) };
        if to == self.plan.this {
            // A replica that was asked before may carry out the request at the same time.
            return self.lead(actions);
        }
        let Limits { remaining_ms, start_within_ms } =
            self.leaders.ask(to, &self.plan.scope.view, &self.timers, now, self.request.deadline);
        let message = RegisterMessage::Propose(ForwardedProposal {
            key: self.request.key.clone(),
            n: self.request.n,
            operation: self.request.operation.clone(),
            reached: self.attempted_after.unwrap_or(self.request.reached),
            was_attempted: self.attempted_after.is_some(),
            remaining_ms,
            start_within_ms,
        });
        self.wake_for_next(actions);
        self.send(to, message, actions);
    }

    fn wake_for_next(&self, actions: &mut RegisterActions) {
        let at = self.leaders.next_ask_at.min(self.leaders.compare_at());
        actions.push(RegisterAction::WakeAt(at.min(self.request.deadline)));
    }

    /// Waits for the replicas that were asked, or fails.
    fn on_no_candidate(&mut self, now: Now, actions: &mut RegisterActions) {
        let Step::Forwarding(forwarding) = &mut self.step else { return };
        if !self.leaders.waiting.is_empty() {
            return actions.push(RegisterAction::WakeAt(self.request.deadline));
        }
        match forwarding.failure.take() {
            _ if forwarding.moved_in.is_some() => self.pause(now, 0, actions),
            Some(Failure::Unavailable { required, acked, n, .. } | Failure::TimedOut { required, acked, n, .. }) => {
                self.answer(Err(Failure::Unavailable { required, acked, n, outcome: self.outcome }), actions);
            }
            Some(failure) if self.outcome == Outcome::NotApplied => self.answer(Err(failure), actions),
            _ => self.fail(now, actions),
        }
    }

    pub(super) fn on_forwarding_event(
        &mut self,
        event: RegisterEvent,
        view: &Arc<View>,
        now: Now,
        actions: &mut RegisterActions,
    ) {
        self.follow_health(view);

        let (from, result) = match event {
            RegisterEvent::Reply { from, result } if self.leaders.take_reply(from, &result) => (from, result),
            RegisterEvent::Wake if self.leaders.advance(now) => {
                self.note_attempt(self.request.reached);
                return self.ask_next(now, actions);
            }
            RegisterEvent::Wake => return self.wake_for_next(actions),
            _ => return,
        };
        match result {
            Ok(ReplicaReply::Register(RegisterReply::Answered(Ok(answer)))) => {
                if let RegisterAnswer::Written { write, .. } = &answer {
                    actions.push(RegisterAction::NoteVersion { dot: write.dot, confirmed_in: Round(0) });
                }
                self.answer(Ok(answer), actions);
            }
            Ok(ReplicaReply::Register(RegisterReply::Answered(Err(failure)))) => {
                if matches!(failure, Failure::Unavailable { .. }) {
                    self.leaders.ask_again(from, Setback::Unfinished, now);
                }
                self.on_failure(from, failure, now, actions);
            }
            // The first request after a delay on the link looks late too. The replica is there, so it is worth another one.
            Ok(ReplicaReply::Refused(Refusal::Expired)) => {
                self.leaders.ask_again(from, Setback::Expired, now);
                let (required, acked, n) = self.votes();
                let failure = Failure::Unavailable { required, acked, n, outcome: Outcome::NotApplied };
                self.on_failure(from, failure, now, actions);
            }
            Ok(_) | Err(ReplicaError::NotSent) => self.ask_next(now, actions),
            Err(ReplicaError::Lost | ReplicaError::TimedOut) => {
                self.note_attempt(self.request.reached);
                self.ask_next(now, actions);
            }
        }
    }

    /// Handles the failure that a replica reports. A refusal is final only if no other replica was asked later: that one may
    /// have carried out the request. The last one knew that others had been asked, and has made sure that what they may have
    /// begun never counts.
    fn on_failure(&mut self, from: NodeId, failure: Failure, now: Now, actions: &mut RegisterActions) {
        let Step::Forwarding(forwarding) = &mut self.step else { return };
        let is_last = self.leaders.asked.last() == Some(&from);
        match failure {
            Failure::OutcomeForgotten if is_last => return self.answer_forgotten(actions),
            Failure::ConditionFailed { .. }
            | Failure::IdempotencyKeyReused
            | Failure::Overtaken
            | Failure::Locked(_)
            | Failure::NotANumber
            | Failure::Document(_)
                if is_last =>
            {
                return self.answer(Err(failure), actions);
            }
            Failure::Unavailable { outcome: Outcome::Unknown, .. }
            | Failure::TimedOut { outcome: Outcome::Unknown, .. } => {
                forwarding.failure = Some(failure);
                self.note_attempt(self.request.reached);
            }
            Failure::Moved(replicas) => {
                if replicas.since > forwarding.moved_in.unwrap_or(self.plan.epoch).max(self.plan.epoch) {
                    let present =
                        replicas.read_set.iter().take(self.request.n.get().into()).map(|replica| replica.node);
                    let is_new = |node: &NodeId| *node != self.plan.this && !self.plan.reads_from(*node);
                    self.leaders.candidates.splice(..0, present.filter(is_new).rev());
                }
                forwarding.moved_in = forwarding.moved_in.max(Some(replicas.since));
            }
            Failure::Busy => {
                forwarding.failure = Some(failure);
                forwarding.may_have_missed_leader = true;
                self.sort_candidates(&self.plan.leaders_after_decline(from));
            }
            _ => forwarding.failure = Some(failure),
        }
        self.ask_next(now, actions);
    }

    /// Notes that a replica may have carried out the request, under a counter above this one.
    pub(super) fn note_attempt(&mut self, after: u64) {
        if self.request.operation.writes() {
            self.attempted_after = Some(self.attempted_after.map_or(after, |before| before.min(after)));
            self.outcome = Outcome::Unknown;
        }
    }
}
