//! Decides for a forwarded write which node is asked next, and when the client is answered. Each event leads to one
//! [`ForwardDecision`], which `forward.rs` carries out.
//!
//! An *attempt* asks one node to coordinate the write. The node must begin within a time limit, say 400 ms, or refuse.
//! Its *turn* lasts until its reply or the end of that time, and only then is the next *candidate* asked. For example:
//!
//! 1. This node asks replica A. Usually A succeeds, and that is all. Here it stays silent, and may have written.
//! 2. It asks B under the same write id, and *marks* that attempt as a retry. The replicas count both as one write.
//! 3. If B succeeds, so does the client. If B and C decline, the outcome is unknown, because of A.
//!
//! So at most one node can still begin the write (`nodes.may_begin()`), but several may have begun it
//! (`possibly_begun`). The client is told that nothing was written only if none can have (C3).
//!
//! A node that does not succeed can *decline* (it has not begun, and another node may do better), *reject* the write
//! (for example for its condition, as every replica would) or *fail* (it has begun, but has not reached W).

use rondo_ring::NodeId;
use rondo_ring::view::NodeList;

use super::report::{DeclineReason, ForwardReport};
use crate::Now;
use crate::answer::{Failure, Outcome, WriteAnswer};
use crate::forwarder::{Forwarder, Limits};
use crate::message::{ReplicaError, ReplicaReply};
use crate::plan::Plan;
use crate::put::steps::{OpenSteps, ReplicaTask};
use crate::timers::Timers;

/// The maximum number of replicas that may have begun one write.
const BEGUN_MAX: usize = 3;

/// What every decision needs to know of its write. `steps` has its unanswered requests to other nodes.
pub(super) struct ForwardContext<'a> {
    /// The key's replicas, the quorum, and this node's id (`this`).
    pub(super) plan: &'a Plan,
    pub(super) timers: &'a Timers,
    pub(super) steps: &'a OpenSteps,
    pub(super) fallbacks: &'a [NodeId],
    /// Whether two nodes may both carry out the write. False for an increment without an `Idempotency-Key`.
    pub(super) is_repeatable: bool,
    /// True if the first attempt lacks the mark of a retry, and later ones have it. False if all or none have it.
    pub(super) is_first_unmarked: bool,
    /// Whether a further attempt can finish a blind write that had no time left for its *second round*. In that round,
    /// the coordinator writes again, to replace versions that only other replicas have reported.
    pub(super) retry_completes: bool,
    /// Whether the write is one of very many that a batch runs at once. A replica may refuse it to save memory.
    pub(super) is_extra: bool,
    pub(super) deadline: Now,
    /// Until this time the client is certain to be waiting. An attempt that began later could undo its next write.
    pub(super) exclusive_until: Now,
    pub(super) now: Now,
}

/// What the write does next.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "a box would cost each forwarded write an allocation")]
pub(super) enum ForwardDecision {
    /// Wait for a reply, or for the wake-up that was requested before.
    Wait,
    /// Wait for a reply until this time, or until the deadline.
    WakeAt(Now),
    /// Send the write to a node, and then wait as for `WakeAt`.
    Ask {
        attempt: ForwardAttempt,
        wake_at: Now,
    },
    CoordinateHere,
    Answer(Result<WriteAnswer, Failure>),
}

/// A request to one node to coordinate the write.
#[derive(Clone, Copy, Debug)]
pub(super) struct ForwardAttempt {
    pub(super) to: NodeId,
    pub(super) limits: Limits,
    /// Whether no node that was asked before can have begun the write.
    pub(super) is_first: bool,
}

/// The nodes that were asked to coordinate the write, and what they have reported.
#[derive(Debug, Default)]
pub(in crate::put) struct Forwarding {
    /// Keeps the turns. `candidates` is a stack, so a node that is pushed is asked next. `asked` has all nodes that
    /// were asked, and `waiting` those that have not replied, even if their turn is over. `next_ask_at` is the end of
    /// the turn or of a pause. `wait_until` sets it, but never shortens a turn.
    pub(super) nodes: Forwarder,
    /// Nodes that got the request too late, or before they knew that they are replicas. They get a *second turn* after
    /// the other candidates. This list is unrelated to `nodes.ask_again`, which repeats an attempt at once.
    to_ask_again: NodeList,
    /// Nodes whose *probe* has ended without a reply. That is a read by which a slow sloppy write tests a candidate.
    pub(super) unreachable: NodeList,
    unmarked: UnmarkedAttempt,
    /// How many attempts may have written, but are not in `waiting`: they have failed, or their reply is given up.
    in_doubt: usize,
    /// A success that is held back, because another node can still begin the write (see `succeed`).
    written: Option<WriteAnswer>,
    /// A failure after which no other node is asked.
    final_failure: Option<Failure>,
    /// The failure for the client if all nodes decline.
    last_refusal: Option<Failure>,
    stall: Stall,
}

/// The state of the first attempt, if it is not marked as a retry. It matters only for `confirm_with_mark`.
#[derive(Debug, Default)]
#[allow(clippy::large_enum_variant, reason = "there is one per forwarded write")]
enum UnmarkedAttempt {
    #[default]
    None,
    /// The attempt was sent to this node, which has not replied.
    Asked(NodeId),
    /// The attempt has succeeded while another one was under way. Its node is asked again, with the mark.
    Unconfirmed(WriteAnswer),
}

/// Whether a node has declined for a reason that soon passes: its disk was too slow, or the bucket was *fenced* (paused
/// for a change of its mode). If all nodes then decline, the write pauses and starts over, instead of failing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::put) enum Stall {
    #[default]
    None,
    /// Another node or this node's own store has declined for that reason.
    Seen,
    /// All other nodes have declined too. The write begins again at `next_ask_at`.
    Pausing,
}

impl Forwarding {
    /// Begins with the nodes that may coordinate the write, in the order in which they are asked. If this node is one
    /// of them, those after it are not asked.
    pub(super) fn new(candidates: NodeList, stall: Stall) -> Self {
        let mut forwarding = Self { stall, ..Self::default() };
        forwarding.nodes.begin(candidates);
        forwarding
    }

    /// Replaces the candidates after the partition has moved. Nodes that were asked before are skipped.
    pub(super) fn replace_candidates(&mut self, candidates: NodeList) {
        self.to_ask_again.retain(|node| candidates.contains(node));
        self.nodes.replace_candidates(candidates);
    }

    /// Returns `Unknown` if a node that was asked may have the write.
    pub(in crate::put) fn outcome(&self) -> Outcome {
        let is_unconfirmed = matches!(self.unmarked, UnmarkedAttempt::Unconfirmed(_));
        if is_unconfirmed || self.possibly_begun() > 0 { Outcome::Unknown } else { Outcome::NotApplied }
    }

    /// Takes the answer of the replica that has carried out the write, if the client has not received it yet.
    pub(in crate::put) fn take_written(&mut self) -> Option<WriteAnswer> {
        self.written.take()
    }

    pub(super) fn is_pause_over(&self, now: Now) -> bool {
        self.stall == Stall::Pausing && now >= self.nodes.next_ask_at
    }

    /// Asks the next node or gives up, if the time for that has come.
    pub(super) fn on_wake(&mut self, context: &ForwardContext<'_>) -> ForwardDecision {
        // Rare: a late wake-up means that this node was stopped or starved. The reply may have arrived and still be
        // unread, so wait a little longer before a second attempt.
        let slack = context.timers.retry_pause();
        if context.now >= self.nodes.next_ask_at + slack {
            self.nodes.wait_until(context.now + slack);
        }

        // True from `next_ask_at` on. As a side effect, `nodes.may_begin()` then becomes false.
        let is_turn_over = self.nodes.advance(context.now);
        if self.written.is_some() {
            return self.succeed();
        }
        if !is_turn_over {
            return ForwardDecision::WakeAt(self.wake_at(context));
        }

        if self.nodes.candidates.is_empty() {
            self.give_second_turns();
        }
        if self.may_ask_next(context) {
            return self.ask_next(context);
        }

        // Stop waiting for the silent nodes. They may have written, so they count as in doubt.
        if self.may_give_up() {
            self.in_doubt += self.nodes.waiting.len();
            self.nodes.waiting.clear();
            return self.give_up(context);
        }
        ForwardDecision::WakeAt(self.wake_at(context))
    }

    /// Handles the reply of a node that was asked, or the error that arrives instead.
    pub(super) fn on_reply(
        &mut self,
        from: NodeId,
        result: Result<ReplicaReply, ReplicaError>,
        context: &ForwardContext<'_>,
    ) -> ForwardDecision {
        let was_expected = self.nodes.take_reply(from, &result);
        if !was_expected {
            return ForwardDecision::Wait;
        }

        let is_unmarked = matches!(self.unmarked, UnmarkedAttempt::Asked(node) if node == from);
        if is_unmarked {
            self.unmarked = UnmarkedAttempt::None;
        }

        match ForwardReport::of(result, context.plan.epoch) {
            ForwardReport::Written(mut answer) => {
                // `is_replayed` tells the client that an earlier request of its own had already made the write. Clear
                // it if the replica may only have found another attempt by this node.
                if self.written.is_some() || self.outcome() != Outcome::NotApplied {
                    answer.is_replayed = false;
                }

                if is_unmarked && self.written.is_none() && self.possibly_begun() > 0 {
                    return self.confirm_with_mark(from, answer, context);
                }
                self.written = Some(answer);
            }
            ForwardReport::Declined(reason) => self.note_declined(from, reason, context),
            ForwardReport::Rejected(failure) => self.final_failure = Some(failure),
            ForwardReport::Failed(failure) => {
                let may_complete = is_unmarked && context.retry_completes && context.now < context.exclusive_until;
                self.in_doubt += 1;

                match failure {
                    // A first attempt can be *brief*: it has very little time, so that a hung node is left early. It
                    // may have failed only for that reason, so `requeue_if_brief` makes its node the next candidate.
                    Failure::Unavailable { .. } if self.nodes.requeue_if_brief(from) => {}
                    // A blind write has W votes, and has only to replace versions at other replicas. Ask again (C22).
                    Failure::Unavailable { required, acked, .. } if acked >= required && may_complete => {
                        self.nodes.candidates.push(from);
                    }
                    _ => self.final_failure = Some(failure),
                }
            }
            ForwardReport::Unknown => self.in_doubt += 1,
        }

        if self.written.is_some() { self.succeed() } else { self.continue_after_failure(context) }
    }

    /// Rare: holds back the success of the first attempt, and asks its node again with the mark of a retry (C17).
    ///
    /// 1. This node asks A, and after a silence B. A succeeds, while B's attempt may be stored where no quorum sees it.
    /// 2. The replicas have a *receipt* of A's attempt, by which they would recognise B's as the same write. But they
    ///    soon forget the receipt of an unmarked attempt.
    /// 3. B's attempt could then surface as a write of its own, and bring back a value that the client has replaced.
    ///
    /// The mark makes the replicas keep the receipt until all of them have seen it.
    fn confirm_with_mark(
        &mut self,
        node: NodeId,
        answer: WriteAnswer,
        context: &ForwardContext<'_>,
    ) -> ForwardDecision {
        self.unmarked = UnmarkedAttempt::Unconfirmed(answer);
        self.nodes.candidates.push(node);
        self.ask_next(context)
    }

    /// Handles a rejection by this node's own store, like a rejection by any other replica.
    pub(super) fn on_rejected_here(&mut self, failure: Failure, context: &ForwardContext<'_>) -> ForwardDecision {
        self.final_failure = Some(failure);
        self.continue_after_failure(context)
    }

    fn note_declined(&mut self, from: NodeId, reason: DeclineReason, context: &ForwardContext<'_>) {
        // A write of a large batch that is refused as busy is not offered to other nodes. Every replica would load the
        // same large value only to refuse, and a fallback would then write without that value.
        let is_turned_away = context.is_extra && matches!(reason, DeclineReason::Reported(Failure::Busy));
        if is_turned_away && self.outcome() == Outcome::NotApplied {
            self.final_failure = Some(Failure::Busy);
            return;
        }

        self.last_refusal = Some(context.plan.quorum.unavailable(Outcome::NotApplied));

        // If the node has lacked time, `ask_again` makes it the next candidate in two cases: it was a first attempt
        // with very little time, or the node is the key's evaluator and its turn is not over.
        if let Some(setback) = reason.lack_of_time() {
            let is_asked_again = self.nodes.ask_again(from, setback, context.now);
            if is_asked_again {
                return;
            }
        }

        match reason {
            DeclineReason::Expired | DeclineReason::NotYetReplica => self.to_ask_again.push(from),
            DeclineReason::Stalled => self.stall = Stall::Seen,
            DeclineReason::Reported(failure) => self.last_refusal = Some(failure),
            DeclineReason::Unavailable => {}
        }
    }

    /// Decides after a reply that was not a success.
    fn continue_after_failure(&mut self, context: &ForwardContext<'_>) -> ForwardDecision {
        if self.may_ask_next(context) {
            // A request whose connection broke may still arrive, and its node may begin until its time is over.
            if self.nodes.may_begin() {
                return ForwardDecision::WakeAt(self.wake_at(context));
            }
            return self.ask_next(context);
        }

        // After a rejection, wait one more turn for the silent nodes, but no longer:
        // 1. A is silent, so B is asked, and reports that the condition has failed.
        // 2. A's attempt may be the very reason for that failure.
        // 3. If A declines soon, the client gets B's answer. Otherwise the outcome is unknown, and the client need not
        //    wait until its deadline to be told so.
        let is_waiting = !self.nodes.waiting.is_empty();
        if is_waiting && self.is_rejected() {
            self.nodes.wait_until(context.now + context.timers.forward_timeout());
            return ForwardDecision::WakeAt(self.wake_at(context));
        }
        if is_waiting {
            return ForwardDecision::Wait;
        }

        // Only second turns are left, which `on_wake` gives. Pause first, because a delay has likely hit all nodes.
        if self.may_ask_again(context) {
            self.nodes.wait_until(context.now + context.timers.retry_pause());
            return ForwardDecision::WakeAt(self.nodes.next_ask_at);
        }

        if self.nodes.may_begin() {
            return ForwardDecision::WakeAt(self.wake_at(context));
        }
        self.give_up(context)
    }

    /// Reports the success once no other node can begin the write, and until then waits for the end of its turn. If
    /// that node began after the response, it would replace what the client writes next (C12).
    fn succeed(&mut self) -> ForwardDecision {
        if !self.nodes.may_begin()
            && let Some(answer) = self.written.take()
        {
            return ForwardDecision::Answer(Ok(answer));
        }
        ForwardDecision::WakeAt(self.nodes.next_ask_at)
    }

    /// The number of nodes that may have begun the write, and have not reported a success.
    fn possibly_begun(&self) -> usize {
        self.nodes.waiting.len() + self.in_doubt
    }

    /// Whether a replica has rejected the write. It has written nothing, but a silent replica may have.
    fn is_rejected(&self) -> bool {
        self.final_failure.as_ref().is_some_and(|failure| failure.outcome() == Outcome::NotApplied)
    }

    /// Whether the write may end before its deadline if no further node can be asked.
    fn may_give_up(&self) -> bool {
        self.is_rejected() || self.nodes.waiting.is_empty()
    }

    /// Whether another attempt is allowed: no failure is final, and few enough nodes may have begun the write.
    fn may_try_once_more(&self, context: &ForwardContext<'_>) -> bool {
        let begun_max = if context.is_repeatable { BEGUN_MAX } else { 1 };
        self.final_failure.is_none() && self.possibly_begun() < begun_max
    }

    /// Whether a node in `candidates` can be asked. `may_ask_again` says the same of the nodes in `to_ask_again`.
    fn may_ask_next(&self, context: &ForwardContext<'_>) -> bool {
        !self.nodes.candidates.is_empty() && self.may_try_once_more(context)
    }

    fn may_ask_again(&self, context: &ForwardContext<'_>) -> bool {
        !self.to_ask_again.is_empty() && self.may_try_once_more(context)
    }

    /// Moves the nodes in `to_ask_again` to the end of `candidates`, so that they are asked next, in their order.
    fn give_second_turns(&mut self) {
        self.nodes.candidates.extend(self.to_ask_again.drain(..).rev());
    }

    /// Chooses the next coordinator, which may be this node. Waits or gives up if no candidate is suitable.
    pub(super) fn ask_next(&mut self, context: &ForwardContext<'_>) -> ForwardDecision {
        let this = context.plan.this;

        // Rare: this node is next, as a fallback. It would use no replica, and could fail although they are alive and
        // only got the request too late. So those that were asked only once get their second turn first.
        let is_this_next = self.nodes.candidates.last() == Some(&this);
        if is_this_next {
            let times_asked = |node: &NodeId| self.nodes.asked.iter().filter(|&asked| asked == node).count();
            self.to_ask_again.retain(|node| times_asked(node) == 1);
            self.give_second_turns();
        }

        if self.nodes.candidates.is_empty() {
            return self.give_up(context);
        }

        match self.take_candidate(context) {
            Some(to) if to == this => ForwardDecision::CoordinateHere,
            Some(to) => self.ask(to, context),
            None => {
                self.give_second_turns();
                self.nodes.wait_until(context.now + context.timers.retry_pause());
                ForwardDecision::WakeAt(self.wake_at(context))
            }
        }
    }

    fn ask(&mut self, to: NodeId, context: &ForwardContext<'_>) -> ForwardDecision {
        let is_first = self.outcome() == Outcome::NotApplied;
        // If the write is not repeatable, `may_try_once_more` allows an attempt only while no node can have begun it.
        assert!(is_first || context.is_repeatable, "C1: two replicas get a write only if their attempts count as one");
        if is_first && context.is_first_unmarked {
            self.unmarked = UnmarkedAttempt::Asked(to);
        }

        let limits = self.nodes.ask(to, &context.plan.scope.view, context.timers, context.now, context.deadline);
        ForwardDecision::Ask { attempt: ForwardAttempt { to, limits, is_first }, wake_at: self.wake_at(context) }
    }

    /// Takes the next candidate that seems reachable and could succeed. Returns `None` if it is better to wait for a
    /// reply.
    fn take_candidate(&mut self, context: &ForwardContext<'_>) -> Option<NodeId> {
        let candidates = &self.nodes.candidates;
        let is_promising = |&node: &NodeId| self.seems_reachable(node, context) && self.could_reach_w(node, context);
        if let Some(index) = candidates.iter().rposition(is_promising) {
            return Some(self.nodes.candidates.remove(index));
        }

        // No candidate is promising, so wait if a slow node can still reply to its attempt or its probe.
        let awaits_probe = candidates.iter().any(|&node| context.steps.awaits(node, ReplicaTask::Probe));
        if !self.nodes.waiting.is_empty() || awaits_probe {
            return None;
        }

        // Ask one anyway. A probe travels on another connection than the write, so the write may still get through.
        self.nodes.candidates.pop()
    }

    /// Whether the node has answered its probe (a read that tests whether it is up), or was not probed.
    fn seems_reachable(&self, node: NodeId, context: &ForwardContext<'_>) -> bool {
        !context.steps.awaits(node, ReplicaTask::Probe) && !self.unreachable.contains(&node)
    }

    /// Whether a coordinator could get W acknowledgements. A replica is assumed to. A fallback uses only fallbacks.
    fn could_reach_w(&self, coordinator: NodeId, context: &ForwardContext<'_>) -> bool {
        if !context.fallbacks.contains(&coordinator) {
            return true;
        }

        // If this node coordinates, it does not use the fallbacks that it has already asked to coordinate.
        let is_excluded = |node: NodeId| coordinator == context.plan.this && self.nodes.asked.contains(&node);
        let usable =
            context.fallbacks.iter().filter(|&&node| self.seems_reachable(node, context) && !is_excluded(node));
        usable.count() >= context.plan.quorum.required().into()
    }

    /// When to wake up if no reply comes: after the turn if the write can then go on or give up, else at the deadline.
    fn wake_at(&self, context: &ForwardContext<'_>) -> Now {
        let may_ask = self.may_ask_next(context) || self.may_ask_again(context);
        if may_ask || self.may_give_up() { self.nodes.next_ask_at } else { context.deadline }
    }

    /// Decides when no node is left to ask or to wait for.
    fn give_up(&mut self, context: &ForwardContext<'_>) -> ForwardDecision {
        // A caller that stops waiting for silent nodes first moves them from `waiting` to `in_doubt`.
        assert!(self.nodes.waiting.is_empty(), "C3: a silent node counts as one that may have the write");

        if self.in_doubt > 0 {
            let failure = match self.final_failure.take() {
                Some(failure) if failure.outcome() == Outcome::Unknown => failure,
                // A rejection says that nothing was written, but that is true only of the replica that sent it.
                _ => context.plan.quorum.unavailable(Outcome::Unknown),
            };
            return ForwardDecision::Answer(Err(failure));
        }

        // No other attempt was carried out after all, so the unmarked attempt needs no confirmation.
        if let UnmarkedAttempt::Unconfirmed(answer) = std::mem::take(&mut self.unmarked) {
            return ForwardDecision::Answer(Ok(answer));
        }

        if let Some(rejection) = self.final_failure.take() {
            return ForwardDecision::Answer(Err(rejection));
        }

        // All nodes have declined. If the reason of one soon passes (`stall`), start over after a pause.
        let again_at = context.now + context.timers.retry_pause();
        let client_waits_until = context.exclusive_until.min(context.deadline);
        if self.stall != Stall::None && again_at < client_waits_until {
            self.stall = Stall::Pausing;
            self.nodes.wait_until(again_at);
            return ForwardDecision::WakeAt(again_at);
        }

        let refusal = self.last_refusal.take().unwrap_or_else(|| context.plan.quorum.unavailable(Outcome::NotApplied));
        ForwardDecision::Answer(Err(refusal))
    }
}
