//! Forwarding: a node that may not coordinate a write hands it to an owner, and to another owner only if that is safe.
//!
//! An owner that could not be reached, or that refused, has not begun the write, so the next one is asked at once (C1).
//! A silent owner may have begun it. If the client had to wait for it, one hung node would stall its clients. So after
//! a short time another owner is asked to carry out the same request under the same `write_id`. If both carry it out,
//! their versions show as one sibling.
//!
//! An owner must not begin the write after the client has its answer, because it would replace what the client has
//! written since. So an owner begins within a short time or refuses, and the client is answered only once no other
//! owner can still begin.
//!
//! If no node has begun the write and a disk was too slow, the write begins again after a pause, for as long as its client
//! certainly waits.
//!
//! In a sloppy quorum the fallbacks are asked after the owners, in the order of the preference list. This node may be
//! one of them (`hints.rs`).
//!
//! Every node sends a conditional write to the same owner: the first in the preference list that is up. That owner
//! judges the writes of all clients one after the other (`catch_up.rs`). This is exact while the nodes agree on which
//! owners are up. If they do not, two owners may each accept a write, and the key then has two versions.
//!
//! A node that is no owner any more refuses, and names the present owners. They are asked instead. A node that does not
//! know yet that it has become an owner is asked again after a while.

use rondo_ring::view::NodeList;
use rondo_ring::{Epoch, Liveness, NodeId};
use smallvec::SmallVec;

use super::catch_up::documents::is_repeatable;
use super::{Coordination, LocalState, Origin, Role, Write, WriteRequest};
use crate::answer::{Failure, Outcome, WriteAnswer};
use crate::message::{ForwardedWrite, MovedOwners, Refusal, ReplicaError, ReplicaReply, ReplicaRequest};
use crate::options::CoordinatorOptions;
use crate::quorum::Quorum;
use crate::{Action, Actions, Event, Now};

/// The maximum number of owners that may have begun one write.
const BEGUN_MAX: usize = 3;

impl Write {
    /// Returns true if a client's conditional write goes to another owner although this node is an owner.
    pub(crate) fn is_judged_elsewhere(&self) -> bool {
        let is_from_client = matches!(self.request.origin, Origin::Client { .. });
        self.is_conditional() && is_from_client && self.judging_owners().first() != Some(&self.plan.this)
    }

    /// Returns the owners that may judge the condition, in the order in which every node asks them.
    fn judging_order(&self) -> SmallVec<[NodeId; 7]> {
        let mut owners = self.plan.read_set.clone();
        owners.retain(|owner| owner.liveness != Liveness::Down);
        owners.sort_by_key(|owner| (owner.liveness, owner.rank));
        owners.iter().map(|owner| owner.node).collect()
    }

    /// Returns the first owners of this order. This node is the last of them.
    fn judging_owners(&self) -> SmallVec<[NodeId; 7]> {
        let mut owners = self.judging_order();
        let this = owners.iter().position(|&owner| owner == self.plan.this);
        owners.truncate(this.map_or(owners.len(), |at| at + 1));
        owners
    }

    /// Returns the owners that may coordinate a write that this node's store has refused.
    pub(crate) fn other_coordinators(&self) -> SmallVec<[NodeId; 7]> {
        if !self.is_conditional() {
            return self.plan.reachable_in_read_set();
        }
        let mut owners = self.judging_order();
        owners.retain(|owner| *owner != self.plan.this);
        owners
    }

    /// Returns the nodes that may coordinate the write, in the order in which they are asked.
    pub(crate) fn coordinators(&self) -> SmallVec<[NodeId; 7]> {
        if self.is_conditional() {
            return self.judging_owners();
        }
        if self.plan.owns() {
            return SmallVec::from_slice(&[self.plan.this]);
        }
        let mut owners = self.plan.reachable_in_read_set();
        owners.extend(self.coordinating_fallbacks());
        owners
    }

    /// Returns true if another node sent the write to this node as a fallback. It does so in a sloppy quorum if it has
    /// reached no owner.
    pub(crate) fn is_sent_to_fallback(&self) -> bool {
        matches!(self.request.origin, Origin::Peer { .. }) && self.fallbacks.available().contains(&self.plan.this)
    }

    /// Returns the fallbacks that may coordinate the write if no owner does, in the order in which they are asked. The
    /// list ends with this node if it is one of them.
    fn coordinating_fallbacks(&self) -> SmallVec<[NodeId; 4]> {
        let mut order: SmallVec<[NodeId; 4]> = self.fallbacks.available().iter().rev().copied().collect();
        if let Some(index) = order.iter().position(|&node| node == self.plan.this) {
            order.truncate(index + 1);
        }
        order
    }

    /// Forwards the write to one of the candidates, or fails if there are none. A write from another node is refused
    /// with the present owners. `was_slow` is true if this node's disk did not begin it in time.
    pub(crate) fn forward(
        &mut self,
        candidates: SmallVec<[NodeId; 7]>,
        was_slow: bool,
        now: Now,
        actions: &mut Actions,
    ) {
        let Origin::Client { write_id } = self.request.origin else {
            self.coordination().local = LocalState::NotStored;
            return self.answer(Err(Failure::Moved(Box::new(self.plan.owners()))), actions);
        };
        self.request.change.metadata.write_id = write_id.get();
        let begun_max = if is_repeatable(&self.request.change) { BEGUN_MAX } else { 1 };
        let forwarding = Forwarding { was_slow, ..Forwarding::new(self.plan.this, candidates, begun_max) };
        self.role = Role::Forwarding(Box::new(forwarding));
        self.with_forwarding(now, actions, Forwarding::ask_next);
    }

    /// Handles an event of a write that this node has forwarded.
    pub(crate) fn on_forward_event(&mut self, event: Event, now: Now, actions: &mut Actions) {
        if let Event::Reply { result: Ok(ReplicaReply::Forwarded(Err(Failure::Moved(owners)))), .. } = &event {
            self.find_coordinators(owners);
        }
        if let Role::Forwarding(forwarding) = &self.role
            && forwarding.is_pausing
            && !self.answered
            && (forwarding.next_ask_at..self.exclusive_until).contains(&now)
        {
            self.role = Role::Coordinating(Coordination::new(LocalState::NotStored));
            return self.begin_anew(now, actions);
        }
        self.with_forwarding(now, actions, |forwarding, context, actions| match event {
            Event::Wake => forwarding.on_wake(context, actions),
            Event::Reply { from, result } => forwarding.on_reply(from, result, context, actions),
            // No other event results from an action of a forwarded write.
            _ => {}
        });
    }

    /// Replaces the candidates if the partition has other owners by now.
    fn find_coordinators(&mut self, owners: &MovedOwners) {
        let epoch = self.plan.epoch;
        self.plan.follow(owners);
        if self.plan.epoch > epoch {
            self.fallbacks.exclude(&self.plan.write_set().map(|owner| owner.node).collect::<NodeList>());
            let candidates = self.coordinators();
            if let Role::Forwarding(forwarding) = &mut self.role {
                forwarding.replace_candidates(candidates);
            }
        }
    }

    fn with_forwarding(
        &mut self,
        now: Now,
        actions: &mut Actions,
        step: impl FnOnce(&mut Forwarding, &ForwardContext<'_>, &mut Actions),
    ) {
        if let (Role::Forwarding(forwarding), false) = (&mut self.role, self.answered) {
            let (request, plan, options) = (&self.request, &self.plan, &self.options);
            let (quorum, exclusive_until) = (&plan.quorum, self.exclusive_until);
            let context = ForwardContext { request, quorum, epoch: plan.epoch, options, exclusive_until, now };
            step(forwarding, &context, actions);
            self.answered = matches!(actions.last(), Some(Action::AnswerWrite(_)));
        }
        if let (Role::Forwarding(forwarding), false) = (&self.role, self.answered)
            && forwarding.is_own_turn
        {
            self.coordinate_here(now, actions);
        }
    }

    /// Coordinates the write here, because no node that was asked has done so. Some of them may have begun it.
    fn coordinate_here(&mut self, now: Now, actions: &mut Actions) {
        let Role::Forwarding(forwarding) = &self.role else { return };
        self.fallbacks.exclude(&forwarding.asked);
        let (may_be_elsewhere, forwarded) = (forwarding.outcome() == Outcome::Unknown, forwarding.waiting.to_vec());
        self.role =
            Role::Coordinating(Coordination { may_be_elsewhere, forwarded, ..Coordination::new(LocalState::Updating) });
        if self.plan.owns() { self.coordinate(now, actions) } else { self.coordinate_as_fallback(now, actions) }
    }
}

/// The data that every step needs about its write.
struct ForwardContext<'a> {
    request: &'a WriteRequest,
    quorum: &'a Quorum,
    /// The epoch of the owners that are asked.
    epoch: Epoch,
    options: &'a CoordinatorOptions,
    exclusive_until: Now,
    now: Now,
}

/// The nodes that were asked to coordinate the write, and their replies.
#[derive(Debug)]
pub(crate) struct Forwarding {
    /// Nodes that were not asked yet, the nearest last.
    candidates: SmallVec<[NodeId; 7]>,
    /// Owners that refused because the request arrived too late, or because they do not know yet that they are owners.
    /// They have not begun the write and may be asked again.
    expired: SmallVec<[NodeId; 7]>,
    /// Nodes that were asked and have not replied.
    waiting: SmallVec<[NodeId; BEGUN_MAX]>,
    /// The node that was asked last, until it replies. It may begin the write until `next_ask_at`.
    may_begin: Option<NodeId>,
    /// The answer of the owner that carried out the write.
    written: Option<WriteAnswer>,
    /// The number of nodes that may have begun the write and whose result will not be known.
    lost_replies: usize,
    /// A final failure from an owner. After it no other owner is asked.
    final_failure: Option<Failure>,
    /// The last refusal of an owner that has not begun the write.
    last_refusal: Option<Failure>,
    /// When the next owner is asked. After an owner has finally refused: when silent owners are given up.
    next_ask_at: Now,
    this: NodeId,
    /// The most nodes that may have begun the write.
    begun_max: usize,
    /// True once it is this node's turn to coordinate the write.
    is_own_turn: bool,
    /// True if a node has refused because its disk was too slow.
    was_slow: bool,
    /// True if all nodes have refused, and the write begins again at `next_ask_at`.
    is_pausing: bool,
    /// All nodes that were asked.
    asked: SmallVec<[NodeId; 2]>,
}

impl Forwarding {
    /// Creates the state from the nodes that may coordinate the write, in the order in which they are asked: reachable
    /// owners, then fallbacks. Nodes behind `this` are not asked.
    fn new(this: NodeId, mut candidates: SmallVec<[NodeId; 7]>, begun_max: usize) -> Self {
        candidates.reverse();
        Self {
            this,
            begun_max,
            is_own_turn: false,
            was_slow: false,
            is_pausing: false,
            asked: SmallVec::new(),
            candidates,
            expired: SmallVec::new(),
            waiting: SmallVec::new(),
            may_begin: None,
            written: None,
            lost_replies: 0,
            final_failure: None,
            last_refusal: None,
            next_ask_at: Now::ZERO,
        }
    }

    /// Asks these nodes instead of the candidates, except those that were asked before.
    fn replace_candidates(&mut self, mut candidates: SmallVec<[NodeId; 7]>) {
        self.expired.retain(|node| candidates.contains(node));
        candidates.retain(|node| !self.asked.contains(node));
        candidates.reverse();
        self.candidates = candidates;
    }

    /// Asks the next owner or gives up, if the time for that has come. A late wake-up means that this node was stopped
    /// or starved, and a reply may already be here, unread. So it waits a little longer before it asks another owner to
    /// repeat the write.
    fn on_wake(&mut self, context: &ForwardContext<'_>, actions: &mut Actions) {
        let slack = context.options.forward_patience() / 4;
        if context.now >= self.next_ask_at + slack {
            self.next_ask_at = context.now + slack;
        }
        if context.now >= self.next_ask_at {
            self.may_begin = None;
        }
        if self.written.is_some() {
            return self.answer(context, actions);
        }
        if context.now >= self.next_ask_at && self.candidates.is_empty() {
            self.candidates.extend(self.expired.drain(..).rev());
        }
        if context.now >= self.next_ask_at && self.may_ask() {
            self.ask_next(context, actions);
        } else if context.now >= self.next_ask_at && (self.is_refused() || self.waiting.is_empty()) {
            self.lost_replies += self.waiting.drain(..).len();
            self.give_up(context, actions);
        } else {
            self.schedule_wake(context, actions);
        }
    }

    fn on_reply(
        &mut self,
        from: NodeId,
        result: Result<ReplicaReply, ReplicaError>,
        context: &ForwardContext<'_>,
        actions: &mut Actions,
    ) {
        let Some(index) = self.waiting.iter().position(|&node| node == from) else { return };
        self.waiting.remove(index);
        let has_replied = matches!(result, Ok(_) | Err(ReplicaError::NotSent));
        self.may_begin = self.may_begin.filter(|&node| node != from || !has_replied);
        match result {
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
        if self.may_ask() && self.may_begin.is_none() {
            self.ask_next(context, actions);
        } else if self.may_ask() {
            self.schedule_wake(context, actions);
        } else if !self.waiting.is_empty() {
            if self.is_refused() {
                self.next_ask_at = context.now + context.options.forward_patience();
                self.schedule_wake(context, actions);
            }
        } else if self.may_ask_again() {
            // All owners refused because the request came too late, probably after a common stall. It is over soon.
            self.next_ask_at = context.now + context.options.retry_pause();
            actions.push(Action::WakeAt(self.next_ask_at.min(context.request.deadline)));
        } else if self.may_begin.is_some() {
            self.schedule_wake(context, actions);
        } else {
            self.give_up(context, actions);
        }
    }

    /// Answers the client once no other owner can begin the write.
    fn answer(&mut self, context: &ForwardContext<'_>, actions: &mut Actions) {
        if self.may_begin.is_some() {
            return actions.push(Action::WakeAt(self.next_ask_at.min(context.request.deadline)));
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
        if is_unknown || self.lost_replies > 0 || !self.waiting.is_empty() {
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
                self.was_slow = true;
                self.last_refusal = Some(context.quorum.unavailable(Outcome::NotApplied));
            }
            Failure::TooManySiblings { .. }
            | Failure::ConditionFailed { .. }
            | Failure::IdempotencyKeyReused
            | Failure::Document(_) => {
                self.final_failure = Some(failure);
            }
            // This owner may have the write, whatever another owner reports later.
            Failure::Unavailable { .. } | Failure::TimedOut { .. } => {
                self.lost_replies += 1;
                self.final_failure = Some(failure);
            }
            // This is never the answer to a write, so it is unknown what the node did.
            Failure::ContextNotReached | Failure::NotANumber => self.lost_replies += 1,
        }
    }

    /// Returns true if an owner has finally refused the write. It has written nothing, but a silent owner may have.
    fn is_refused(&self) -> bool {
        let settled = self.final_failure.as_ref();
        settled.is_some_and(|failure| !matches!(failure, Failure::Unavailable { .. } | Failure::TimedOut { .. }))
    }

    fn may_ask(&self) -> bool {
        self.final_failure.is_none()
            && !self.candidates.is_empty()
            && self.waiting.len() + self.lost_replies < self.begun_max
    }

    /// Returns true if there are owners to ask again after a pause, because the request reached them too late.
    fn may_ask_again(&self) -> bool {
        self.final_failure.is_none()
            && !self.expired.is_empty()
            && self.waiting.len() + self.lost_replies < self.begun_max
    }

    fn ask_next(&mut self, context: &ForwardContext<'_>, actions: &mut Actions) {
        if self.candidates.last() == Some(&self.this) {
            // A node that found the request late is alive, so it gets a second turn before this node takes its place.
            let was_asked_once = |node: &NodeId| self.asked.iter().filter(|&asked| asked == node).count() == 1;
            self.candidates.extend(self.expired.drain(..).rev().filter(was_asked_once));
        }
        let Some(to) = self.candidates.pop() else { return self.give_up(context, actions) };
        if to == self.this {
            self.is_own_turn = true;
            return;
        }
        let is_first = self.waiting.is_empty() && self.lost_replies == 0;
        self.may_begin = Some(to);
        self.asked.push(to);
        self.waiting.push(to);
        self.next_ask_at = context.now + context.options.forward_patience();
        actions.push(Action::Send { to, request: forwarded(context, is_first), deadline: context.request.deadline });
        self.schedule_wake(context, actions);
    }

    fn schedule_wake(&self, context: &ForwardContext<'_>, actions: &mut Actions) {
        let deadline = context.request.deadline;
        let is_over = self.waiting.is_empty();
        let has_next_step = self.may_ask() || self.may_ask_again() || self.is_refused() || is_over;
        actions.push(Action::WakeAt(if has_next_step { self.next_ask_at.min(deadline) } else { deadline }));
    }

    /// Answers with a failure, because no node is left to ask or to wait for. After a slow disk it pauses instead.
    fn give_up(&mut self, context: &ForwardContext<'_>, actions: &mut Actions) {
        let again_at = context.now + context.options.retry_pause();
        self.is_pausing = self.was_slow
            && self.final_failure.is_none()
            && self.outcome() == Outcome::NotApplied
            && again_at < context.exclusive_until.min(context.request.deadline);
        if self.is_pausing {
            self.next_ask_at = again_at;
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

fn forwarded(context: &ForwardContext<'_>, is_first: bool) -> ReplicaRequest {
    let WriteRequest { key, change, n, w, quorum, deadline, .. } = context.request;
    let remaining_ms = u32::try_from(deadline.saturating_sub(context.now).as_millis()).unwrap_or(u32::MAX);
    ReplicaRequest::Forward(Box::new(ForwardedWrite {
        key: key.clone(),
        change: change.clone(),
        n: *n,
        w: *w,
        quorum: *quorum,
        remaining_ms,
        start_within_ms: remaining_ms.min(context.options.forward_patience_ms),
        is_first,
    }))
}
