//! Decides which replicas a read asks, and whether for the object or only for its digest.
//!
//! A read asks as few replicas as R allows: one for the object, and the others for digests. It sends more requests in
//! three cases:
//!
//! - A digest matches no object that the read has merged. The read *fetches* the object from that replica.
//! - A replica is late. The read *hedges*, which means that it asks one more replica, if the driver allows that (C9).
//! - R replies do not cover the context that the client has seen. The read asks all remaining nodes.
//!
//! For example, with R = 2 and replicas A, B and C, the read asks A for the object and B for its digest. If they match,
//! it is done. If they differ, it fetches B's object. If B exceeds its usual latency, it is *late*, and the read asks C
//! too, provided that the driver's budget for hedges has room.
//!
//! The methods belong to the state machine `Read`. While it lacks R votes, it calls `ask_as_needed` and `fetch` after
//! each event. Its timer calls `check_late_replicas`, and the driver's permission to hedge leads to `ask_one_more`.
//!
//! `self.replicas` has the nearest replica first. Each has the fields `pending`, the request that it has yet to answer,
//! and `holds`, what it has reported. If B's digest differs from A's object, B goes through these states:
//!
//! | B | `pending` | `holds` |
//! |---|---|---|
//! | at the start | `Unasked` | `NoReply` |
//! | is asked for its digest | `Digest` | `NoReply` |
//! | has sent the digest 77 | `Nothing` | `Digest(77)` |
//! | is asked for its object | `Object` | `Digest(77)` |
//!
//! `self.merged` is the merge of the objects received so far. `self.plan.quorum` is the tally of votes, and answers two
//! questions about a replica that was not asked yet:
//!
//! - `wants`: is its vote needed even if all asked replicas do vote? In the example, that holds for A and B at the
//!   start.
//! - `could_use`: would its vote help if the outstanding replies never come? That holds for C until two have voted.
//!
//! A *frugal* read is one that a batch runs before a write. A batch has hundreds of them in progress, so they take only
//! digests from other nodes, and fail as busy rather than fetch an object that may be large.

use std::time::Duration;

use rondo_ring::{Liveness, NodeId};
use smallvec::SmallVec;

use super::{HeldCopy, PendingRequest, Read, ReplicaState, ReplicasToAsk};
use crate::answer::Failure;
use crate::message::{ReplicaRequest, ReplyContent};
use crate::{Action, Actions, Now, StepNumber};

/// Whether the read fetches an object although the same object may already be on its way from another replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FetchMode {
    /// Wait for the object that is on its way.
    Wait,
    /// Fetch it anyway.
    Hedge,
}

impl Read {
    /// Asks the nearest replicas until enough are asked: the first for the object, the others for digests.
    pub(super) fn ask_as_needed(&mut self, now: Now, actions: &mut Actions) {
        for index in 0..self.replicas.len() {
            let replica = self.replicas[index];
            // Besides the replicas that R needs, two kinds of node are asked:
            // - `is_spare`: the read is the first step of a write, and for speed asks this replica beyond R.
            // - `is_refused_fallback`: the fallback has refused because the partition moved, and is asked again.
            if self.is_spare(&replica) || self.plan.quorum.wants(replica.node) || replica.is_refused_fallback() {
                self.ask(index, self.next_want(), now, actions);
            }
        }
    }

    /// What to ask the next replica for. A digest is enough if the read has an object or has already asked for one. A
    /// frugal read, which must save memory, never asks for an object.
    fn next_want(&self) -> ReplyContent {
        let is_fetching = self.replicas.iter().any(|replica| replica.pending == PendingRequest::Object);
        if is_fetching || !self.merged.is_empty() || self.is_frugal {
            ReplyContent::Digest
        } else {
            ReplyContent::Object
        }
    }

    /// Asks the driver for permission to hedge, if a replica is late and another one can be asked.
    pub(super) fn check_late_replicas(&mut self, now: Now, actions: &mut Actions) {
        // A replica that stays silent counts as late again after a further timeout.
        let late_again_at = now + self.timers.late_after(&self.plan.scope.view);

        let mut first_late = None;
        for replica in &mut self.replicas {
            if replica.is_waiting() && now >= replica.late_at {
                replica.late_at = late_again_at;
                first_late.get_or_insert(replica.node);
            }
        }
        let Some(late) = first_late else { return };

        // `before_write` is set if this read is the first step of a write, and `Fastest` means that it has not asked
        // all replicas yet. No slow replica may delay a write, so such a read needs no permission: `widen` makes it ask
        // them all. Any other read asks the driver, which responds with an event.
        if self.before_write == Some(ReplicasToAsk::Fastest) {
            self.widen();
        } else if self.can_hedge() {
            actions.push(Action::MayHedge { late });
        }
    }

    /// Returns true if a replica was not asked yet, or if an object that is known by its digest was not fetched yet.
    fn can_hedge(&self) -> bool {
        // `could_use` holds for an unasked replica whose vote would help if the asked replicas stay silent.
        self.replicas.iter().any(|replica| self.plan.quorum.could_use(replica.node) || self.needs_fetch(replica))
    }

    /// Whether the replica has sent the digest of an object that is not merged, and has not been asked for that object.
    fn needs_fetch(&self, replica: &ReplicaState) -> bool {
        let HeldCopy::Digest(digest) = replica.holds else { return false };
        replica.pending == PendingRequest::Nothing && !self.merged.includes(digest)
    }

    /// Asks one more replica, because those that were asked are slow.
    pub(super) fn ask_one_more(&mut self, now: Now, actions: &mut Actions) {
        let unasked = self.replicas.iter().position(|replica| self.plan.quorum.could_use(replica.node));
        let Some(index) = unasked else { return };

        // Unlike `next_want`, this ignores an outstanding request for the object, because that may be the late one.
        let want = if self.merged.is_empty() && !self.is_frugal { ReplyContent::Object } else { ReplyContent::Digest };
        self.ask(index, want, now, actions);
    }

    /// Asks all remaining replicas, because R votes do not cover what the client has seen. In a sloppy quorum it also
    /// asks the fallbacks, which may hold the missing write as a hint.
    pub(super) fn ask_all(&mut self, now: Now, actions: &mut Actions) {
        let fallbacks: SmallVec<NodeId, 4> = self.fallbacks.best_first().collect();
        // Take them off the list of candidates, so that none is asked twice.
        self.fallbacks.exclude(&fallbacks);
        for node in fallbacks {
            self.ask_fallback(node, now, actions);
        }

        for index in 0..self.replicas.len() {
            if self.replicas[index].pending == PendingRequest::Unasked {
                self.ask(index, ReplyContent::Object, now, actions);
            }
        }
        self.fetch(now, FetchMode::Hedge, actions);

        self.fail_if_context_is_unreachable(now, actions);
    }

    /// Fails the read if no reply can still bring the writes that the client has seen. Replicas that are suspect or
    /// down get only a short time to reply.
    fn fail_if_context_is_unreachable(&mut self, now: Now, actions: &mut Actions) {
        let awaits_live_replica =
            self.replicas.iter().any(|replica| replica.is_waiting() && replica.liveness == Liveness::Up);
        // `wait_for_busy` schedules a retry at replicas that have refused as busy, and returns true if that can help.
        if awaits_live_replica || self.wait_for_busy(now) {
            self.give_up_at = None;
            return;
        }

        // Only suspect or down replicas are left, if any. Their time begins at the first call that gets here.
        let awaits_any_replica = self.replicas.iter().any(ReplicaState::is_waiting);
        let give_up_at = *self.give_up_at.get_or_insert(now + self.timers.down_patience());
        if !awaits_any_replica || now >= give_up_at {
            self.answer(Err(Failure::ContextNotReached), actions);
        }
    }

    /// Fetches the object behind each digest that is not merged yet.
    pub(super) fn fetch(&mut self, now: Now, mode: FetchMode, actions: &mut Actions) {
        let may_wait = mode == FetchMode::Wait;

        // In the example at the top, B's digest may arrive before A's object. That object usually matches it, so
        // nothing is fetched yet. But once the client has its answer, the read continues only for read repair, and does
        // not wait for that object.
        let awaits_first_object = self
            .replicas
            .iter()
            .any(|replica| replica.pending == PendingRequest::Object && replica.holds == HeldCopy::NoReply);
        if may_wait && awaits_first_object && !self.is_answered {
            return;
        }

        for index in 0..self.replicas.len() {
            let replica = &self.replicas[index];
            if !self.needs_fetch(replica) {
                continue;
            }
            // Another replica with the same digest is already sending the object.
            if may_wait && self.is_fetching(replica.holds) {
                continue;
            }

            if self.is_frugal {
                // The object may be large, so the read fails as busy instead of fetching it.
                return self.turn_away(actions);
            }
            self.ask(index, ReplyContent::Object, now, actions);
        }
    }

    /// Whether some replica with this copy has been asked for the object, and has yet to send it.
    fn is_fetching(&self, copy: HeldCopy) -> bool {
        self.replicas.iter().any(|replica| replica.pending == PendingRequest::Object && replica.holds == copy)
    }

    /// Sends a request to the replica or fallback with this index.
    pub(super) fn ask(&mut self, index: usize, want: ReplyContent, now: Now, actions: &mut Actions) {
        let to = self.replicas[index].node;
        self.plan.quorum.ask(to);
        if to == self.plan.this {
            return self.ask_own_store(index, now, actions);
        }

        let late_at = now + self.patience_for(index);
        let replica = &mut self.replicas[index];
        // A fallback has no copy of the key, so it is asked for the object in its hints.
        let want = if replica.is_fallback { ReplyContent::Hinted } else { want };
        replica.late_at = late_at;
        replica.pending = match want {
            ReplyContent::Object | ReplyContent::Hinted => PendingRequest::Object,
            ReplyContent::Digest => PendingRequest::Digest,
        };

        // A replica that is down gets only a short time. After the client's answer, a request serves only read repair,
        // and gets a timeout of its own.
        let deadline = if replica.liveness == Liveness::Down {
            self.request.deadline.min(now + self.timers.down_patience())
        } else if self.is_answered {
            now + self.timers.background()
        } else {
            self.request.deadline
        };
        let request = ReplicaRequest::Read { key: self.request.key.clone(), want };
        // A replica has at most one outstanding request, so a read needs no step numbers to match the replies.
        actions.push(Action::Send { step: StepNumber::default(), to, request, deadline });
    }

    /// Reads from this node's store, which always returns the whole object.
    fn ask_own_store(&mut self, index: usize, now: Now, actions: &mut Actions) {
        let replica = &mut self.replicas[index];
        replica.pending = PendingRequest::Object;

        // The peers' latency does not apply here: a read from a healthy disk may take longer than their reads from
        // memory. So the store is late only after the failover delay, the time for which a request waits for a node
        // that has stopped responding.
        replica.late_at = match self.timers.failover_delay(&self.plan.scope.view) {
            Some(delay) => now + delay,
            None => Now::MAX,
        };

        let key = self.request.key.clone();
        let action = if replica.is_fallback { Action::ReadHintsHere { key } } else { Action::ReadHere { key } };
        actions.push(action);
    }

    /// Returns how long to wait for a replica before it is late. That is its own usual latency, or the latency of a
    /// faster replica that could replace it.
    ///
    /// For example, if B usually takes 20 ms and the unasked C takes 2 ms, C's time applies. The usual latency is the
    /// 95th percentile.
    fn patience_for(&self, index: usize) -> Duration {
        let mut patience = self.timers.patience(self.replicas[index].read_p95);
        for other in &self.replicas {
            if self.plan.quorum.could_use(other.node) {
                patience = patience.min(self.timers.patience(other.read_p95));
            }
        }
        patience
    }
}
