//! Takes a client's request on a register to the leader, which may be this node.
//!
//! The *candidates* are the key's replicas, in an order on which all nodes agree. Any of them takes over as the leader
//! when it gets a request. The first one that seems to be up is asked, and if it fails, the next one. For example:
//!
//! 1. This node sends a write to n1, with a time limit within which n1 must begin it or refuse it.
//! 2. n1 stays silent. This node waits out the limit, so that n1 cannot begin the write any more.
//! 3. But n1 may have begun in time. So this node asks n2, and tells it of the earlier attempt (`note_attempt`).
//! 4. n2 takes over, and looks for the write's id among the key's *receipts*, its records of recent writes. It carries
//!    out the write only if n1 has not, so the write takes effect at most once (L3).
//!
//! Usually the first candidate is the leader already, and its reply is the client's answer: `forward`, `ask_next`,
//! `ask_to_lead` and `on_candidate_reply`. All else is for failures.
//!
//! This file decides what the replies mean. The [`Forwarder`](crate::forwarder::Forwarder) decides how long each
//! candidate's *turn* lasts, and tracks:
//!
//! - `candidates`: the nodes that are yet to be asked, in reverse order.
//! - `waiting`: the nodes that were asked and have not replied.
//! - `may_begin()`: whether the node that was asked last has not replied, and still has time to begin.
//!
//! `Register` is the state machine of the request. Its `plan` has the key's replicas (`read_set`), the same replicas in
//! the order of candidates (`leaders()`), and this node (`this`). Its `outcome` is what a failure tells the client:
//! `NotApplied` until some node may have carried out the write, and `Unknown` from then on.
//!
//! A candidate that does not succeed leads to one of these:
//!
//! | the candidate | may have written | what follows |
//! |---|---|---|
//! | evaluates the request and refuses it, as for a failed condition (`is_refusal`) | no | the client is told |
//! | does not take the request: too late, `Busy`, `Moved`, not reachable | no | the next candidate |
//! | gets too few votes (`Unavailable`, `TimedOut`) | as it reports | the next candidate |
//! | stays silent | yes | the next candidate |
//!
//! Instead of going on to the next candidate, the request can *start over* from the first, after a short wait and with
//! a new plan. `pause` does that when the partition has moved. `retry` does it when votes were lacking: it counts
//! towards a limit, and waits longer each time.

use std::cmp::Reverse;
use std::sync::Arc;

use rondo_ring::{Epoch, Liveness, NodeId, View};
use rondo_simulation::mutant;
use rondo_storage::versions::Round;

use super::{
    ForwardedProposal, Register, RegisterAction, RegisterActions, RegisterAnswer, RegisterEvent, RegisterMessage,
    RegisterPhase, RegisterReply, majority_plan,
};
use crate::Now;
use crate::answer::{Failure, Outcome};
use crate::forwarder::{ForwardingFailure, Limits};
use crate::message::{MovedReplicas, Refusal, ReplicaError, ReplicaReply};
use crate::pace::ReplicaTimings;

/// What the nodes that were asked to lead have reported.
#[derive(Debug, Default)]
pub(super) struct Forwarding {
    /// The last failure that a candidate has reported.
    failure: Option<Failure>,
    /// Whether a replica that was asked earlier may have become the leader since, through another request. That is
    /// possible if it is up and has only declined (`Busy`), or if the order of the candidates has changed.
    may_have_missed_leader: bool,
    /// The newest epoch in which a node has replied that it is not a replica of the key.
    moved_in: Option<Epoch>,
}

impl Register {
    /// Lists the candidates, and asks the first one.
    pub(super) fn forward(&mut self, now: Now, actions: &mut RegisterActions) {
        let this = self.plan.this;
        let mut candidates = self.plan.leaders();
        // This node's store has already failed to carry out the request.
        if self.cannot_lead {
            candidates.retain(|node| *node != this);
        }

        // Rare: `is_behind` means that the other replicas have had a newer topology for a while, so they would not
        // accept this node as the leader. It goes last, after the partition's new replicas, which may lead in that
        // topology.
        if self.is_behind(now) {
            // In this node's topology, the new replicas take writes but serve no reads yet.
            for replica in &self.plan.write_only {
                if replica.liveness == Liveness::Up && replica.node != this {
                    candidates.push(replica.node);
                }
            }
            candidates.sort_by_key(|node| *node == this);
        }

        // All nodes must choose the same leader. This flag makes the forwarder keep waiting for a late candidate while
        // the other replicas are just as slow.
        self.forwarder.seeks_common_node = true;
        self.forwarder.begin(candidates);
        self.enter(RegisterPhase::Forwarding(Forwarding::default()));
        self.ask_next(now, actions);
    }

    /// Compares a late candidate with the other replicas, and extends its turn if they are no quicker. `measure` holds
    /// the response times of the nodes.
    ///
    /// The driver calls this before each wake-up, and before each reply which shows that the candidate
    /// [may have run out of time](ReplicaReply::may_have_timed_out).
    pub fn compare(&mut self, measure: ReplicaTimings<'_>, now: Now) {
        if matches!(self.phase, RegisterPhase::Forwarding(_)) {
            self.forwarder.extend_turn_if_needed(&self.request.key, &self.plan, measure, now);
        }
    }

    /// Whether the request should start again from the first candidate: the last one has failed for lack of votes, and
    /// asking the next one is unlikely to help.
    fn should_start_over(&self) -> bool {
        let RegisterPhase::Forwarding(forwarding) = &self.phase else { return false };
        if !matches!(forwarding.failure, Some(Failure::Unavailable { .. })) {
            return false;
        }

        // Avoid two leaders that keep deposing each other:
        //
        // 1. n1 declines this request, and then becomes the leader through another one.
        // 2. n2 is asked, and fails for lack of votes.
        // 3. If n3 were asked next, it would depose n1 by taking over, and be deposed by n1's next request.
        //
        // So start again at n1, unless a candidate may still begin the request.
        if forwarding.may_have_missed_leader && !self.forwarder.may_begin() {
            return true;
        }

        // Also start again if every replica that seems able to vote has already replied. The remaining candidates, if
        // any, seem unable to vote, so they would hardly succeed as the leader.
        let replicas = self.plan.read_set.iter().map(|replica| replica.node);
        let mut able = replicas.filter(|replica| self.can_vote(*replica));
        !able.any(|replica| self.forwarder.candidates.contains(&replica) || self.forwarder.waiting.contains(&replica))
    }

    /// Adopts the newest order of the candidates, so that the request turns to the same leader as newer requests do.
    fn follow_newest_order(&mut self, view: &Arc<View>) {
        if mutant("keeps an outdated order of leaders") {
            return;
        }
        if Arc::ptr_eq(view, &self.plan.scope.view) {
            return;
        }

        // The plan that the request would get if it began now.
        let newest = majority_plan(&self.request, view);
        let order = newest.leaders();
        if order == self.plan.leaders() {
            return;
        }

        if let RegisterPhase::Forwarding(forwarding) = &mut self.phase {
            forwarding.may_have_missed_leader = true;
        }

        // Reorder only within the same topology. After a topology change, the request starts again from the top once
        // the current candidate refuses or fails. Reordering could ask that candidate again although a new replica now
        // comes first, and the two would keep deposing each other.
        if newest.epoch == self.plan.epoch {
            self.plan = newest;
            self.sort_candidates(&order);
        }
    }

    /// Puts the remaining candidates in this order, provided that it includes all of them.
    fn sort_candidates(&mut self, order: &[NodeId]) {
        let rank = |node: &NodeId| order.iter().position(|leader| leader == node);
        if self.forwarder.candidates.iter().all(|node| rank(node).is_some()) {
            // The next candidate is the last one in the list.
            self.forwarder.candidates.sort_by_key(|node| Reverse(rank(node)));
        }
    }

    /// Turns to the next candidate, as soon as that is safe.
    fn ask_next(&mut self, now: Now, actions: &mut RegisterActions) {
        // Start again from the first candidate, after a pause. `may_retry` limits how often, and requires that a
        // majority seems to be up.
        if self.should_start_over() && self.may_retry() {
            // Starting over forgets the candidates that have not replied, but they may have carried out the request.
            if !self.forwarder.waiting.is_empty() {
                self.note_attempt(self.request.reached);
            }
            return self.retry(now, actions);
        }

        // While the previous candidate may still begin a write, the next one is not asked. Otherwise the next one could
        // refuse the write, the client would be told so, and the write could still take effect afterwards. `advance`
        // brings `may_begin` up to date with the time.
        self.forwarder.advance(now);
        if self.forwarder.may_begin() && self.request.operation.writes() {
            return self.wake_for_next(actions);
        }

        match self.forwarder.candidates.pop() {
            None => self.on_no_candidate(now, actions),
            // This node leads. If an earlier candidate may have written, `note_attempt` has recorded that, and this
            // node first looks for that write.
            Some(candidate) if candidate == self.plan.this => self.lead(actions),
            Some(candidate) => self.ask_to_lead(candidate, now, actions),
        }
    }

    /// Sends the request to a candidate, and begins its turn.
    fn ask_to_lead(&mut self, to: NodeId, now: Now, actions: &mut RegisterActions) {
        let Limits { remaining_ms, start_within_ms } =
            self.forwarder.ask(to, &self.plan.scope.view, &self.timers, now, self.request.deadline);
        let message = RegisterMessage::Propose(ForwardedProposal {
            key: self.request.key.clone(),
            n: self.request.n,
            operation: self.request.operation.clone(),
            // The versions of a key are numbered, and `reached` is a number that the key had before any attempt of this
            // request, say 40. An earlier attempt can only have written a version above 40, so the candidate needs the
            // receipts from there on. `attempted_after` is that number once there may have been such an attempt, and
            // `None` until then.
            reached: self.attempted_after.unwrap_or(self.request.reached),
            was_attempted: self.attempted_after.is_some(),
            remaining_ms,
            start_within_ms,
        });

        self.wake_for_next(actions);
        self.send(to, message, actions);
    }

    /// Asks for a wake-up at the end of the current turn, or earlier if the forwarder has to check whether to extend or
    /// shorten the turn (`compare_at`).
    fn wake_for_next(&self, actions: &mut RegisterActions) {
        self.wake_at(self.forwarder.next_ask_at.min(self.forwarder.compare_at()), actions);
    }

    /// Waits for the candidates that have not replied. If all have, the request fails or starts again.
    fn on_no_candidate(&mut self, now: Now, actions: &mut RegisterActions) {
        let RegisterPhase::Forwarding(forwarding) = &mut self.phase else { return };
        if !self.forwarder.waiting.is_empty() {
            return actions.push(RegisterAction::WakeAt(self.request.deadline));
        }

        // The partition has moved. Start over after the shortest pause (the 0 adds nothing to it), when this node may
        // know the new replicas.
        if forwarding.moved_in.is_some() {
            return self.pause(now, 0, actions);
        }

        // All candidates have failed. The last failure tells only of one of them, while an earlier one may have carried
        // out the write. So the client gets this request's own `outcome` (L4).
        match forwarding.failure.take() {
            Some(Failure::Unavailable { required, acked, n, .. } | Failure::TimedOut { required, acked, n, .. }) => {
                self.answer(Err(Failure::Unavailable { required, acked, n, outcome: self.outcome }), actions);
            }
            // A failure such as `Busy` implies that nothing was written, so it is passed on only if that is true.
            Some(failure) if self.outcome == Outcome::NotApplied => self.answer(Err(failure), actions),
            // Reports that too few replicas were available.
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
        self.follow_newest_order(view);

        match event {
            RegisterEvent::Reply { from, result } => self.on_candidate_reply(from, result, now, actions),
            RegisterEvent::Wake => self.on_forwarding_wake(now, actions),
            _ => {}
        }
    }

    fn on_forwarding_wake(&mut self, now: Now, actions: &mut RegisterActions) {
        let is_turn_over = self.forwarder.advance(now);
        if !is_turn_over {
            return self.wake_for_next(actions);
        }

        // The silent candidate may have carried out the request.
        self.note_attempt(self.request.reached);
        self.ask_next(now, actions);
    }

    fn on_candidate_reply(
        &mut self,
        from: NodeId,
        result: Result<ReplicaReply, ReplicaError>,
        now: Now,
        actions: &mut RegisterActions,
    ) {
        // `take_reply` also removes the node from `waiting`, and returns false if it was not there.
        let was_expected = self.forwarder.take_reply(from, &result);
        if !was_expected {
            return;
        }

        match result {
            // The usual case: the candidate has carried out the request.
            Ok(ReplicaReply::Register(RegisterReply::Answered(Ok(answer)))) => {
                if let RegisterAnswer::Written { write, .. } = &answer {
                    // Tell this node's store that a majority has the version. `Round(0)` says that no leader has
                    // confirmed it as the key's latest.
                    actions.push(RegisterAction::NoteVersion { dot: write.dot, confirmed_in: Round(0) });
                }
                self.answer(Ok(answer), actions);
            }
            Ok(ReplicaReply::Register(RegisterReply::Answered(Err(failure)))) => {
                if matches!(failure, Failure::Unavailable { .. }) {
                    // The candidate has not got its votes. `ask_again` may put it back as the next candidate, which
                    // `on_failure` then turns to. It does so if more time could help: the time limit was the very short
                    // one of a first attempt, or no other replica would be quicker.
                    self.forwarder.ask_again(from, ForwardingFailure::Unfinished, now);
                }
                self.on_failure(from, failure, now, actions);
            }
            // The request has reached the candidate too late to begin, perhaps because of a passing delay on the link.
            // The candidate is up, so it is worth asking again.
            Ok(ReplicaReply::Refused(Refusal::Expired)) => {
                self.forwarder.ask_again(from, ForwardingFailure::Expired, now);
                let failure = self.unavailable(Outcome::NotApplied);
                self.on_failure(from, failure, now, actions);
            }
            // The candidate has not accepted the message, or never got it, so it has done nothing.
            Ok(_) | Err(ReplicaError::NotSent) => self.ask_next(now, actions),
            // The request was sent and no reply has come, so the candidate may have carried it out.
            Err(ReplicaError::Lost | ReplicaError::TimedOut) => {
                self.note_attempt(self.request.reached);
                self.ask_next(now, actions);
            }
        }
    }

    /// Handles the failure that a candidate reports.
    fn on_failure(&mut self, from: NodeId, failure: Failure, now: Now, actions: &mut RegisterActions) {
        let RegisterPhase::Forwarding(forwarding) = &mut self.phase else { return };

        // A refusal, such as a failed condition, is final only if it comes from the candidate that was asked last. Say
        // n1 refuses late, after n2 has been asked: n2 may still carry out the request. But n2 knows of n1's attempt,
        // so before n2 refuses, it makes sure that whatever n1 has begun never takes effect.
        let is_last = self.forwarder.asked.last() == Some(&from);

        match failure {
            // The key no longer remembers whether an earlier attempt was carried out.
            Failure::OutcomeForgotten if is_last => return self.answer_forgotten(actions),
            _ if is_last && is_refusal(&failure) => return self.answer(Err(failure), actions),
            Failure::Unavailable { outcome: Outcome::Unknown, .. }
            | Failure::TimedOut { outcome: Outcome::Unknown, .. } => {
                forwarding.failure = Some(failure);
                self.note_attempt(self.request.reached);
            }
            // The candidate is no longer a replica, and names those that it knows. They date from the epoch `since`.
            Failure::Moved(replicas) => {
                // It is news if neither the plan nor an earlier reply had such a recent epoch.
                let is_news =
                    replicas.since > self.plan.epoch && forwarding.moved_in.is_none_or(|known| replicas.since > known);
                forwarding.moved_in = forwarding.moved_in.max(Some(replicas.since));
                if is_news {
                    self.add_new_replicas(&replicas);
                }
            }
            // The candidate has declined to lead.
            Failure::Busy => {
                forwarding.failure = Some(failure);
                forwarding.may_have_missed_leader = true;
                // The order puts a slow replica last, but only while the quick ones make a majority. This candidate has
                // declined because of its disk, so it no longer counts as quick. A slow replica may then be needed, and
                // move up.
                self.sort_candidates(&self.plan.leaders_after_decline(from));
            }
            _ => forwarding.failure = Some(failure),
        }

        self.ask_next(now, actions);
    }

    /// Adds the replicas of a newer topology as candidates, to be asked after those that are already known.
    fn add_new_replicas(&mut self, moved: &MovedReplicas) {
        let n = usize::from(self.request.n.get());
        let replicas = moved.read_set.iter().take(n).map(|replica| replica.node);
        let new_replicas = replicas.filter(|node| *node != self.plan.this && !self.plan.reads_from(*node));

        // The list is in reverse order.
        self.forwarder.candidates.splice(..0, new_replicas.rev());
    }

    /// Notes that a replica may have carried out a write, which makes the request's outcome `Unknown`.
    ///
    /// `counter_before` is a version number that the key had before that attempt. `request.reached` is one, because it
    /// dates from the start of the request. `attempted_after` keeps the lowest, so despite its name it is not a time.
    /// The next leader checks whether a version above it came from this request.
    pub(super) fn note_attempt(&mut self, counter_before: u64) {
        if !self.request.operation.writes() {
            return;
        }

        let earliest = self.attempted_after.get_or_insert(counter_before);
        *earliest = counter_before.min(*earliest);
        self.outcome = Outcome::Unknown;
    }
}

/// Whether the leader has evaluated the request and refused it, as opposed to having failed to carry it out.
fn is_refusal(failure: &Failure) -> bool {
    matches!(
        failure,
        Failure::ConditionFailed { .. }
            | Failure::IdempotencyKeyReused
            | Failure::Overtaken
            | Failure::Locked(_)
            | Failure::NotANumber
            | Failure::Document(_)
    )
}
