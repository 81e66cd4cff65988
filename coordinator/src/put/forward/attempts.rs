//! The attempts of a forwarded write: which node is asked next, and when the client is answered. Each event leads to one
//! [decision](Next), which `forward.rs` carries out.

use rondo_ring::NodeId;
use rondo_ring::view::NodeList;

use super::report::{Reason, Report};
use crate::Now;
use crate::answer::{Failure, Outcome, WriteAnswer};
use crate::forwarder::{Forwarder, Limits};
use crate::message::{ReplicaError, ReplicaReply};
use crate::plan::Plan;
use crate::put::steps::{Steps, Task};
use crate::timers::Timers;

/// The maximum number of replicas that may have begun one write.
const BEGUN_MAX: usize = 3;

/// What every decision needs to know of its write.
pub(super) struct Context<'a> {
    pub(super) plan: &'a Plan,
    pub(super) timers: &'a Timers,
    pub(super) steps: &'a Steps,
    pub(super) fallbacks: &'a [NodeId],
    pub(super) is_repeatable: bool,
    /// Whether later attempts are marked as retries, and the first one is not.
    pub(super) is_first_unmarked: bool,
    /// Whether a marked attempt completes a write that has had no time for its second round.
    pub(super) retry_completes: bool,
    /// Whether the write is an extra line of a batch.
    pub(super) is_extra: bool,
    pub(super) deadline: Now,
    pub(super) exclusive_until: Now,
    pub(super) now: Now,
}

/// What the write does next.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "a box would cost each forwarded write an allocation")]
pub(super) enum Next {
    /// It waits for a reply, or for the wake-up that it has requested before.
    Wait,
    /// It waits for a reply until this time, or until its deadline.
    WakeAt(Now),
    /// It is sent to a node, and then waits in the same way. `is_first`: no node that was asked before can have begun it.
    Ask { to: NodeId, limits: Limits, is_first: bool, wake_at: Now },
    /// It is this node's turn.
    CoordinateHere,
    /// It ends.
    Answer(Result<WriteAnswer, Failure>),
}

/// The nodes that were asked to coordinate the write, and what they have reported.
#[derive(Debug, Default)]
pub(in crate::put) struct Forwarding {
    /// After a replica has rejected the write, its `next_ask_at` is when silent replicas are given up.
    pub(super) nodes: Forwarder,
    /// Nodes that were asked at a [bad moment](Reason::BadMoment).
    to_ask_again: NodeList,
    /// Nodes whose probe has ended without a reply.
    pub(super) unreachable: NodeList,
    unmarked: Unmarked,
    /// The number of nodes that may have begun the write, and whose result will not be known.
    in_doubt: usize,
    /// The answer of the replica that has carried out the write.
    written: Option<WriteAnswer>,
    /// A failure after which no other node is asked.
    final_failure: Option<Failure>,
    /// The failure for the client if all nodes decline.
    last_refusal: Option<Failure>,
    stall: Stall,
}

/// The attempt that is not marked as a retry.
#[derive(Debug, Default)]
#[allow(clippy::large_enum_variant, reason = "there is one per forwarded write")]
enum Unmarked {
    #[default]
    None,
    /// This node has it, and has not replied.
    Asked(NodeId),
    /// It has succeeded while another attempt was under way. Its node is asked again, with the mark.
    Unconfirmed(WriteAnswer),
}

/// Whether a node has declined because it was [stalled](Reason::Stalled).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::put) enum Stall {
    #[default]
    None,
    /// One has, or this node's own store.
    Seen,
    /// One has, and all others have declined too. The write begins anew at `next_ask_at`.
    Pausing,
}

impl Forwarding {
    /// Begins with the nodes that may coordinate the write, in the order in which they are asked. Nodes behind this one are not
    /// asked.
    pub(super) fn new(candidates: NodeList, stall: Stall) -> Self {
        let mut forwarding = Self { stall, ..Self::default() };
        forwarding.nodes.begin(candidates);
        forwarding
    }

    /// Asks these nodes instead of the candidates, except those that were asked before.
    pub(super) fn replace_candidates(&mut self, candidates: NodeList) {
        self.to_ask_again.retain(|node| candidates.contains(node));
        self.nodes.replace_candidates(candidates);
    }

    /// Whether a node that was asked may have the write.
    pub(in crate::put) fn outcome(&self) -> Outcome {
        let is_unconfirmed = matches!(self.unmarked, Unmarked::Unconfirmed(_));
        if is_unconfirmed || self.may_have_begun() > 0 { Outcome::Unknown } else { Outcome::NotApplied }
    }

    /// Takes the answer of the replica that has carried out the write, if the client has not received it yet.
    pub(in crate::put) fn take_written(&mut self) -> Option<WriteAnswer> {
        self.written.take()
    }

    /// Whether the pause after a stall is over.
    pub(super) fn has_paused(&self, now: Now) -> bool {
        self.stall == Stall::Pausing && now >= self.nodes.next_ask_at
    }

    /// Asks the next node or gives up, if the time for that has come.
    pub(super) fn on_wake(&mut self, context: &Context<'_>) -> Next {
        // A late wake-up means that this node was stopped or starved. The replica's reply may be here already, unread, and a second
        // attempt would be in vain.
        let slack = context.timers.retry_pause();
        if context.now >= self.nodes.next_ask_at + slack {
            self.nodes.wait_until(context.now + slack);
        }
        let is_due = self.nodes.advance(context.now);
        if self.written.is_some() {
            return self.succeed();
        }
        if !is_due {
            return Next::WakeAt(self.wake_at(context));
        }
        if self.nodes.candidates.is_empty() {
            self.give_second_turns();
        }
        if self.may_ask_next(context) {
            self.ask_next(context)
        } else if self.is_rejected() || self.nodes.waiting.is_empty() {
            self.in_doubt += self.nodes.waiting.drain(..).len();
            self.give_up(context)
        } else {
            Next::WakeAt(self.wake_at(context))
        }
    }

    /// Handles the reply of a node that was asked, or the error that replaces it.
    pub(super) fn on_reply(
        &mut self,
        from: NodeId,
        result: Result<ReplicaReply, ReplicaError>,
        context: &Context<'_>,
    ) -> Next {
        if !self.nodes.take_reply(from, &result) {
            return Next::Wait;
        }
        let is_unmarked = matches!(self.unmarked, Unmarked::Asked(node) if node == from);
        if is_unmarked {
            self.unmarked = Unmarked::None;
        }
        let mut report = Report::of(result, context.plan.epoch);
        if let Report::Written(answer) = &mut report {
            // The receipt that this replica has found may come from another one that was asked for the same request.
            answer.is_replayed &= self.written.is_none() && self.outcome() == Outcome::NotApplied;
        }
        match report {
            // This node has asked A, and after a silence B. A succeeds, while B's attempt may be stored where no quorum sees it. The
            // replicas soon forget the receipt of an unmarked attempt. B's could then surface as a write of its own, and bring back
            // a value that the client has replaced. So A is asked again with the mark, which makes the receipt last (C17).
            Report::Written(answer) if is_unmarked && self.written.is_none() && self.may_have_begun() > 0 => {
                self.unmarked = Unmarked::Unconfirmed(answer);
                self.nodes.candidates.push(from);
                return self.ask_next(context);
            }
            Report::Written(answer) => self.written = Some(answer),
            Report::Declined(reason) => self.note_declined(from, reason, context),
            Report::Rejected(failure) => self.final_failure = Some(failure),
            // The time for a second round ends with the time to begin. A retry completes such a write.
            Report::Failed(Failure::Unavailable { .. }) if self.nodes.repeat_brief(from) => self.in_doubt += 1,
            // It has its votes, but a slow replica that it needed has used up that time (C22).
            Report::Failed(Failure::Unavailable { required, acked, .. })
                if acked >= required
                    && is_unmarked
                    && context.retry_completes
                    && context.now < context.exclusive_until =>
            {
                self.in_doubt += 1;
                self.nodes.candidates.push(from);
            }
            Report::Failed(failure) => {
                self.in_doubt += 1;
                self.final_failure = Some(failure);
            }
            Report::Unknown => self.in_doubt += 1,
        }
        if self.written.is_some() { self.succeed() } else { self.go_on(context) }
    }

    /// Handles the rejection by this node's own store, as that of any other replica.
    pub(super) fn on_rejected_here(&mut self, failure: Failure, context: &Context<'_>) -> Next {
        self.final_failure = Some(failure);
        self.go_on(context)
    }

    fn note_declined(&mut self, from: NodeId, reason: Reason, context: &Context<'_>) {
        // Every replica would load the same large value only to refuse, and a fallback would then write without it.
        let is_turned_away = context.is_extra && matches!(reason, Reason::Told(Failure::Busy));
        if is_turned_away && self.outcome() == Outcome::NotApplied {
            self.final_failure = Some(Failure::Busy);
            return;
        }
        self.last_refusal = Some(context.plan.quorum.unavailable(Outcome::NotApplied));
        let is_asked_again = reason.setback().is_some_and(|setback| self.nodes.ask_again(from, setback, context.now));
        match reason {
            _ if is_asked_again => {}
            Reason::Expired | Reason::BadMoment => self.to_ask_again.push(from),
            Reason::Stalled => self.stall = Stall::Seen,
            Reason::Told(failure) => self.last_refusal = Some(failure),
            Reason::Unavailable => {}
        }
    }

    /// Decides after a reply that was no success.
    fn go_on(&mut self, context: &Context<'_>) -> Next {
        let is_waiting = !self.nodes.waiting.is_empty();
        if self.may_ask_next(context) {
            // A request whose connection broke may still arrive, and its node may begin until its time is over.
            if self.nodes.may_begin() { Next::WakeAt(self.wake_at(context)) } else { self.ask_next(context) }
        } else if is_waiting && self.is_rejected() {
            // B reports that the condition has failed, while A is silent. A's attempt may be the very reason. If A declines
            // soon, the client can have B's answer. Otherwise the outcome is unknown, and the client need not wait longer for that.
            self.nodes.wait_until(context.now + context.timers.forward_patience());
            Next::WakeAt(self.wake_at(context))
        } else if is_waiting {
            Next::Wait
        } else if self.may_ask_again(context) {
            // The request came too late everywhere, probably after a common stall. That is over soon.
            self.nodes.wait_until(context.now + context.timers.retry_pause());
            Next::WakeAt(self.nodes.next_ask_at)
        } else if self.nodes.may_begin() {
            Next::WakeAt(self.wake_at(context))
        } else {
            self.give_up(context)
        }
    }

    /// Answers the client once no other replica can begin the write. That one would replace what the client writes next (C12).
    fn succeed(&mut self) -> Next {
        match self.written.take_if(|_| !self.nodes.may_begin()) {
            Some(answer) => Next::Answer(Ok(answer)),
            None => Next::WakeAt(self.nodes.next_ask_at),
        }
    }

    /// The number of nodes that may have begun the write, and have not reported a success.
    fn may_have_begun(&self) -> usize {
        self.nodes.waiting.len() + self.in_doubt
    }

    /// Whether a replica has rejected the write. It has written nothing, but a silent replica may have.
    fn is_rejected(&self) -> bool {
        self.final_failure.as_ref().is_some_and(|failure| failure.outcome() == Outcome::NotApplied)
    }

    fn may_try_once_more(&self, context: &Context<'_>) -> bool {
        let begun_max = if context.is_repeatable { BEGUN_MAX } else { 1 };
        self.final_failure.is_none() && self.may_have_begun() < begun_max
    }

    fn may_ask_next(&self, context: &Context<'_>) -> bool {
        !self.nodes.candidates.is_empty() && self.may_try_once_more(context)
    }

    fn may_ask_again(&self, context: &Context<'_>) -> bool {
        !self.to_ask_again.is_empty() && self.may_try_once_more(context)
    }

    fn give_second_turns(&mut self) {
        self.nodes.candidates.extend(self.to_ask_again.drain(..).rev());
    }

    pub(super) fn ask_next(&mut self, context: &Context<'_>) -> Next {
        let this = context.plan.this;
        if self.nodes.candidates.last() == Some(&this) {
            // All replicas have found the request late. If this node now coordinated as a fallback, it would count none of them, and
            // could fail although they are alive. So each gets a second turn first.
            self.to_ask_again.retain(|node| self.nodes.asked.iter().filter(|&asked| asked == node).count() == 1);
            self.give_second_turns();
        }
        if self.nodes.candidates.is_empty() {
            return self.give_up(context);
        }
        match self.take_candidate(context) {
            Some(to) if to == this => Next::CoordinateHere,
            Some(to) => self.ask(to, context),
            None => {
                self.give_second_turns();
                self.nodes.wait_until(context.now + context.timers.retry_pause());
                Next::WakeAt(self.wake_at(context))
            }
        }
    }

    fn ask(&mut self, to: NodeId, context: &Context<'_>) -> Next {
        let is_first = self.outcome() == Outcome::NotApplied;
        assert!(is_first || context.is_repeatable, "C1: two owners get a write only if their attempts count as one");
        if is_first && context.is_first_unmarked {
            self.unmarked = Unmarked::Asked(to);
        }
        let limits = self.nodes.ask(to, &context.plan.scope.view, context.timers, context.now, context.deadline);
        Next::Ask { to, limits, is_first, wake_at: self.wake_at(context) }
    }

    /// Takes the first candidate that its probe has not found missing. Returns `None` if it is better to wait for a reply.
    fn take_candidate(&mut self, context: &Context<'_>) -> Option<NodeId> {
        let is_silent = |node: &NodeId| context.steps.awaits(*node, Task::Probe);
        let is_there = |node: &NodeId| !is_silent(node) && !self.unreachable.contains(node);
        let candidates = &self.nodes.candidates;
        let could_succeed = |node: &NodeId| self.could_reach_w(*node, is_there, context);
        let best = candidates.iter().rposition(|node| is_there(node) && could_succeed(node));
        let may_hear_more = !self.nodes.waiting.is_empty() || candidates.iter().any(is_silent);
        let index = match best {
            Some(index) => index,
            // A slow node can still carry the write out, whereas a fallback would fail it.
            None if may_hear_more => return None,
            // A probe travels on another connection than the write, so that may get through.
            None => candidates.len() - 1,
        };
        Some(self.nodes.candidates.remove(index))
    }

    /// Whether enough nodes are there for this coordinator. A fallback counts no replica, and this node none that it has asked.
    fn could_reach_w(&self, node: NodeId, is_there: impl Fn(&NodeId) -> bool, context: &Context<'_>) -> bool {
        let is_excluded = |other: &NodeId| node == context.plan.this && self.nodes.asked.contains(other);
        let helpers = context.fallbacks.iter().filter(|other| is_there(other) && !is_excluded(other));
        !context.fallbacks.contains(&node) || helpers.count() >= context.plan.quorum.required().into()
    }

    /// When there is something to do without a further reply.
    fn wake_at(&self, context: &Context<'_>) -> Now {
        let may_ask = self.may_ask_next(context) || self.may_ask_again(context);
        let may_give_up = self.is_rejected() || self.nodes.waiting.is_empty();
        if may_ask || may_give_up { self.nodes.next_ask_at } else { context.deadline }
    }

    /// Decides when no node is left to ask or to wait for.
    fn give_up(&mut self, context: &Context<'_>) -> Next {
        assert!(self.nodes.waiting.is_empty(), "C3: a silent node counts as one that may have the write");
        if self.in_doubt > 0 {
            // A rejection says that nothing was written, but that is true only of its own replica.
            let failed = self.final_failure.take().filter(|failure| failure.outcome() == Outcome::Unknown);
            return Next::Answer(Err(failed.unwrap_or_else(|| context.plan.quorum.unavailable(Outcome::Unknown))));
        }
        if let Unmarked::Unconfirmed(answer) = std::mem::take(&mut self.unmarked) {
            // No other attempt was carried out after all.
            return Next::Answer(Ok(answer));
        }
        if let Some(rejection) = self.final_failure.take() {
            return Next::Answer(Err(rejection));
        }
        // A bucket is fenced for a moment while its mode changes. Without the pause, every write of that moment would fail.
        let again_at = context.now + context.timers.retry_pause();
        if self.stall != Stall::None && again_at < context.exclusive_until.min(context.deadline) {
            self.stall = Stall::Pausing;
            self.nodes.wait_until(again_at);
            return Next::WakeAt(again_at);
        }
        let refusal = self.last_refusal.take();
        Next::Answer(Err(refusal.unwrap_or_else(|| context.plan.quorum.unavailable(Outcome::NotApplied))))
    }
}
