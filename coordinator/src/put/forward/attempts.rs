//! The attempts of a forwarded write: which node is asked next, and what their replies mean for the client.

use rondo_ring::{Epoch, NodeId, View};
use smallvec::SmallVec;

use crate::answer::{Failure, Outcome, WriteAnswer};
use crate::forwarder::{Forwarder, Limits};
use crate::message::{ForwardedWrite, Refusal, ReplicaError, ReplicaReply, ReplicaRequest};
use crate::put::{Identity, Steps, Task, WriteRequest};
use crate::quorum::Quorum;
use crate::timers::Timers;
use crate::{Action, Actions, Now};

/// The maximum number of owners that may have begun one write.
pub(super) const BEGUN_MAX: usize = 3;

/// The data that every step needs about its write.
pub(super) struct ForwardContext<'a> {
    pub(super) request: &'a WriteRequest,
    pub(super) identity: &'a Identity,
    pub(super) steps: &'a Steps,
    pub(super) fallbacks: &'a [NodeId],
    pub(super) quorum: &'a Quorum,
    /// The epoch of the owners that are asked.
    pub(super) epoch: Epoch,
    pub(super) view: &'a View,
    pub(super) timers: &'a Timers,
    pub(super) exclusive_until: Now,
    /// Whether the owners understand the mark of a repetition.
    pub(super) marks: bool,
    pub(super) now: Now,
}

/// The nodes that were asked to coordinate the write, and their replies.
#[derive(Debug)]
pub(crate) struct Forwarding {
    /// After an owner has finally refused, its `next_ask_at` is when silent owners are given up.
    pub(super) nodes: Forwarder,
    /// Owners that refused because the request arrived too late, or because they do not know yet that they are owners.
    /// They have not begun the write and may be asked again.
    expired: SmallVec<[NodeId; 7]>,
    /// The answer of the owner that carried out the write.
    written: Option<WriteAnswer>,
    /// The node whose attempt is not marked as a repetition.
    unmarked: Option<NodeId>,
    /// Its answer, while it is asked again because another attempt is under way.
    unconfirmed: Option<WriteAnswer>,
    /// The number of nodes that may have begun the write and whose result will not be known.
    lost_replies: usize,
    /// A final failure from an owner. After it no other owner is asked.
    final_failure: Option<Failure>,
    /// The last refusal of an owner that has not begun the write.
    last_refusal: Option<Failure>,
    this: NodeId,
    /// The most nodes that may have begun the write.
    begun_max: usize,
    /// True once it is this node's turn to coordinate the write.
    pub(super) is_own_turn: bool,
    /// True if a node has refused for a reason that does not last: a slow disk, or the fence of the bucket.
    pub(super) will_pass: bool,
    /// True if all nodes have refused, and the write begins again at `next_ask_at`.
    pub(super) is_pausing: bool,
}

impl Forwarding {
    /// Creates the state from the nodes that may coordinate the write, in the order in which they are asked: reachable
    /// owners, then fallbacks. Nodes behind `this` are not asked.
    pub(super) fn new(this: NodeId, candidates: SmallVec<[NodeId; 7]>, begun_max: usize) -> Self {
        let mut nodes = Forwarder::default();
        nodes.begin(candidates);
        Self {
            this,
            begun_max,
            is_own_turn: false,
            will_pass: false,
            is_pausing: false,
            nodes,
            expired: SmallVec::new(),
            written: None,
            unmarked: None,
            unconfirmed: None,
            lost_replies: 0,
            final_failure: None,
            last_refusal: None,
        }
    }

    /// Asks these nodes instead of the candidates, except those that were asked before.
    pub(super) fn replace_candidates(&mut self, candidates: SmallVec<[NodeId; 7]>) {
        self.expired.retain(|node| candidates.contains(node));
        self.nodes.replace_candidates(candidates);
    }

    /// Asks the next owner or gives up, if the time for that has come. A late wake-up means that this node was stopped
    /// or starved, and a reply may already be here, unread. So it waits a little longer before it asks another owner to
    /// repeat the write.
    pub(super) fn on_wake(&mut self, context: &ForwardContext<'_>, actions: &mut Actions) {
        let slack = context.timers.retry_pause();
        if context.now >= self.nodes.next_ask_at + slack {
            self.nodes.wait_until(context.now + slack);
        }
        let is_due = self.nodes.advance(context.now);
        if self.written.is_some() {
            return self.answer(context, actions);
        }
        if is_due && self.nodes.candidates.is_empty() {
            self.nodes.candidates.extend(self.expired.drain(..).rev());
        }
        if is_due && self.may_ask() {
            self.ask_next(context, actions);
        } else if is_due && (self.is_refused() || self.nodes.waiting.is_empty()) {
            self.lost_replies += self.nodes.waiting.drain(..).len();
            self.give_up(context, actions);
        } else {
            self.schedule_wake(context, actions);
        }
    }

    pub(super) fn on_reply(
        &mut self,
        from: NodeId,
        result: Result<ReplicaReply, ReplicaError>,
        context: &ForwardContext<'_>,
        actions: &mut Actions,
    ) {
        if !self.nodes.take_reply(from, &result) {
            return;
        }
        let is_unmarked = self.unmarked.take_if(|node| *node == from).is_some();
        let has_rival = self.written.is_none() && self.outcome() == Outcome::Unknown;
        match result {
            // The owners would soon forget this attempt, and the other one could then surface as a write of its own (C17).
            Ok(ReplicaReply::Forwarded(Ok(answer))) if is_unmarked && has_rival => {
                self.unconfirmed = Some(answer);
                self.nodes.candidates.push(from);
                return self.ask_next(context, actions);
            }
            Ok(ReplicaReply::Forwarded(Ok(answer))) => {
                self.written = Some(answer);
                return self.answer(context, actions);
            }
            _ if self.written.is_some() => return self.answer(context, actions),
            Ok(ReplicaReply::Forwarded(Err(failure))) => {
                if matches!(&failure, Failure::Moved(owners) if owners.since < context.epoch) {
                    self.expired.push(from);
                }
                self.on_failure(failure, context);
            }
            Ok(ReplicaReply::Refused(Refusal::Busy)) => self.last_refusal = Some(Failure::Busy),
            Ok(ReplicaReply::Refused(refusal)) => {
                if refusal == Refusal::Expired {
                    self.expired.push(from);
                }
                self.last_refusal = Some(context.quorum.unavailable(Outcome::NotApplied));
            }
            Err(ReplicaError::NotSent) => {
                self.last_refusal = Some(context.quorum.unavailable(Outcome::NotApplied));
            }
            Err(ReplicaError::Lost | ReplicaError::TimedOut) => self.lost_replies += 1,
            // This does not answer a forwarded write, so it is unknown what the node did.
            Ok(
                ReplicaReply::Merged
                | ReplicaReply::MergedConcurrent(_)
                | ReplicaReply::Value(_)
                | ReplicaReply::Listed(_)
                | ReplicaReply::Moved(_)
                | ReplicaReply::Register(_),
            ) => self.lost_replies += 1,
        }
        if self.may_ask() && !self.nodes.may_begin() {
            self.ask_next(context, actions);
        } else if self.may_ask() {
            self.schedule_wake(context, actions);
        } else if !self.nodes.waiting.is_empty() {
            if self.is_refused() {
                self.nodes.wait_until(context.now + context.timers.forward_patience());
                self.schedule_wake(context, actions);
            }
        } else if self.may_ask_again() {
            // All owners refused because the request came too late, probably after a common stall. It is over soon.
            self.nodes.wait_until(context.now + context.timers.retry_pause());
            actions.push(Action::WakeAt(self.nodes.next_ask_at.min(context.request.deadline)));
        } else if self.nodes.may_begin() {
            self.schedule_wake(context, actions);
        } else {
            self.give_up(context, actions);
        }
    }

    /// Answers the client once no other owner can begin the write.
    fn answer(&mut self, context: &ForwardContext<'_>, actions: &mut Actions) {
        if self.nodes.may_begin() {
            return actions.push(Action::WakeAt(self.nodes.next_ask_at.min(context.request.deadline)));
        }
        actions.extend(self.written.take().map(|answer| Action::AnswerWrite(Ok(answer))));
    }

    /// Takes the answer of the owner that carried out the write, if the client has not received it yet.
    pub(crate) fn take_written(&mut self) -> Option<WriteAnswer> {
        self.written.take()
    }

    /// Returns whether a node that was asked may have the write.
    pub(crate) fn outcome(&self) -> Outcome {
        let is_unknown = matches!(
            self.final_failure,
            Some(
                Failure::Unavailable { outcome: Outcome::Unknown, .. }
                    | Failure::TimedOut { outcome: Outcome::Unknown, .. }
            )
        );
        if is_unknown || self.unconfirmed.is_some() || self.lost_replies > 0 || !self.nodes.waiting.is_empty() {
            Outcome::Unknown
        } else {
            Outcome::NotApplied
        }
    }

    /// Records an owner's failure. `not-applied` counts as a refusal: the cause may be that owner's disk, not the
    /// quorum.
    fn on_failure(&mut self, failure: Failure, context: &ForwardContext<'_>) {
        match failure {
            Failure::LowDisk | Failure::Moved(_) => {
                self.last_refusal = Some(context.quorum.unavailable(Outcome::NotApplied));
            }
            Failure::Busy | Failure::Unavailable { outcome: Outcome::NotApplied, .. } => {
                self.last_refusal = Some(failure)
            }
            Failure::TimedOut { outcome: Outcome::NotApplied, .. } => {
                self.will_pass = true;
                self.last_refusal = Some(context.quorum.unavailable(Outcome::NotApplied));
            }
            Failure::TooManySiblings { .. }
            | Failure::ConditionFailed { .. }
            | Failure::IdempotencyKeyReused
            | Failure::OutcomeForgotten
            | Failure::Document(_) => {
                self.final_failure = Some(failure);
            }
            // This owner may have the write, whatever another owner reports later.
            Failure::Unavailable { .. } | Failure::TimedOut { .. } => {
                self.lost_replies += 1;
                self.final_failure = Some(failure);
            }
            // This is never the answer to a write, so it is unknown what the node did.
            Failure::ContextNotReached | Failure::NotANumber | Failure::IndexBuilding(_) => self.lost_replies += 1,
        }
    }

    /// Returns true if an owner has finally refused the write. It has written nothing, but a silent owner may have.
    fn is_refused(&self) -> bool {
        let settled = self.final_failure.as_ref();
        settled.is_some_and(|failure| !matches!(failure, Failure::Unavailable { .. } | Failure::TimedOut { .. }))
    }

    fn may_ask(&self) -> bool {
        self.final_failure.is_none()
            && !self.nodes.candidates.is_empty()
            && self.nodes.waiting.len() + self.lost_replies < self.begun_max
    }

    /// Returns true if there are owners to ask again after a pause, because the request reached them too late.
    fn may_ask_again(&self) -> bool {
        self.final_failure.is_none()
            && !self.expired.is_empty()
            && self.nodes.waiting.len() + self.lost_replies < self.begun_max
    }

    pub(super) fn ask_next(&mut self, context: &ForwardContext<'_>, actions: &mut Actions) {
        if self.nodes.candidates.last() == Some(&self.this) {
            // A node that found the request late is alive, so it gets a second turn before this node takes its place.
            let was_asked_once = |node: &NodeId| self.nodes.asked.iter().filter(|&asked| asked == node).count() == 1;
            self.nodes.candidates.extend(self.expired.drain(..).rev().filter(was_asked_once));
        }
        if self.nodes.candidates.is_empty() {
            return self.give_up(context, actions);
        }
        let Some(to) = self.take_candidate(context) else {
            self.nodes.candidates.extend(self.expired.drain(..).rev());
            self.nodes.wait_until(context.now + context.timers.retry_pause());
            return self.schedule_wake(context, actions);
        };
        if to == self.this {
            self.is_own_turn = true;
            return;
        }
        let is_first = self.nodes.waiting.is_empty() && self.lost_replies == 0 && self.unconfirmed.is_none();
        if is_first && context.marks && !context.identity.is_repeated {
            self.unmarked = Some(to);
        }
        let deadline = context.request.deadline;
        let limits = self.nodes.ask(to, context.view, context.timers, context.now, deadline);
        actions.push(Action::Send {
            step: Default::default(),
            to,
            request: forwarded(context, limits, is_first),
            deadline,
        });
        self.schedule_wake(context, actions);
    }

    /// Takes the first candidate that is not silent. A fallback passes silent ones only if the fallbacks alone can reach W.
    fn take_candidate(&mut self, context: &ForwardContext<'_>) -> Option<NodeId> {
        let index = self.nodes.candidates.iter().rposition(|&node| !context.steps.awaits(node, Task::Probe))?;
        let fallbacks = context.fallbacks.iter().filter(|&&node| !context.steps.awaits(node, Task::Probe)).count();
        let can_succeed =
            !context.fallbacks.contains(&self.nodes.candidates[index]) || fallbacks >= context.quorum.required().into();
        (can_succeed || index + 1 == self.nodes.candidates.len()).then(|| self.nodes.candidates.remove(index))
    }

    fn schedule_wake(&self, context: &ForwardContext<'_>, actions: &mut Actions) {
        let deadline = context.request.deadline;
        let is_over = self.nodes.waiting.is_empty();
        let has_next_step = self.may_ask() || self.may_ask_again() || self.is_refused() || is_over;
        actions.push(Action::WakeAt(if has_next_step { self.nodes.next_ask_at.min(deadline) } else { deadline }));
    }

    /// Answers with a failure, because no node is left to ask or to wait for. It pauses instead if a refusal will pass.
    fn give_up(&mut self, context: &ForwardContext<'_>, actions: &mut Actions) {
        if let Some(answer) = self.unconfirmed.take_if(|_| self.lost_replies == 0) {
            // No other attempt was carried out after all.
            return actions.push(Action::AnswerWrite(Ok(answer)));
        }
        let again_at = context.now + context.timers.retry_pause();
        self.is_pausing = self.will_pass
            && self.final_failure.is_none()
            && self.outcome() == Outcome::NotApplied
            && again_at < context.exclusive_until.min(context.request.deadline);
        if self.is_pausing {
            self.nodes.wait_until(again_at);
            return actions.push(Action::WakeAt(again_at));
        }
        let unknown = || context.quorum.unavailable(Outcome::Unknown);
        // "Nothing was written" is true only of the owner that refused.
        let refused_by_one = self.is_refused() && self.lost_replies > 0;
        let failure = match (self.final_failure.take(), self.last_refusal.take()) {
            (Some(_), _) if refused_by_one => unknown(),
            (Some(settled), _) => settled,
            (None, _) if self.lost_replies > 0 => unknown(),
            (None, Some(refused)) => refused,
            (None, None) => context.quorum.unavailable(Outcome::NotApplied),
        };
        actions.push(Action::AnswerWrite(Err(failure)));
    }
}

fn forwarded(context: &ForwardContext<'_>, limits: Limits, is_first: bool) -> ReplicaRequest {
    let WriteRequest { key, n, w, quorum, .. } = context.request;
    let Limits { remaining_ms, start_within_ms } = limits;
    let mut change = context.identity.given_to(context.request);
    change.attempt.is_repeated |= !is_first && context.marks;
    ReplicaRequest::Forward(Box::new(ForwardedWrite {
        key: key.clone(),
        change,
        n: *n,
        w: *w,
        quorum: *quorum,
        remaining_ms,
        start_within_ms,
        is_first,
        is_local: context.request.stays_in_site(),
    }))
}
