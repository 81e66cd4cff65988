//! Forwards a write that this node may not coordinate to a replica, and to a second replica if that is safe.
//!
//! The *candidates* are the nodes that may coordinate, in order. Each gets an *attempt*: the write, with a short time
//! limit within which the node must begin it or refuse. For example:
//!
//! 1. This node asks A, which refuses or cannot be reached. A has not begun the write, so B is asked at once (C1).
//! 2. B stays silent. It may have begun, but waiting for it would let one hung node stall all its clients.
//! 3. Once B's time limit has passed, C is asked, under the same `write_id` and marked as a retry. If both B and C
//!    carry out the write, it counts as one (V10 to V12).
//! 4. C succeeds, and the client is answered. B can no longer begin, so it cannot replace what the client writes next.
//!
//! `Forwarding` holds the state of these attempts, and returns a `ForwardDecision` for each event. This file connects
//! it to `Write`, the state machine of the whole write: it passes events in, and carries out the decisions
//! (`advance_forwarding`). The *driver* is the code that runs a `Write` and does its I/O.
//!
//! Of the fields of `Write`, `plan` has the key's replicas and their votes, `identity` has the write id and the retry
//! flag (`is_repeated`), and `steps` tracks the requests that await a reply.
//!
//! Usually the first candidate succeeds, which takes only `forward`, `send_forward` and `on_forward_reply`.
//!
//! The other cases are rare:
//!
//! - If no other node carries out the write, this node may *take over* and coordinate it itself (`coordinate_here`).
//! - A node may refuse for a reason that soon passes, a `Stall`: its disk is slow, or the bucket's writes are paused
//!   (*fenced*). If no node has begun the write, it then starts over after a pause, for as long as the client is
//!   certain to be waiting.
//! - A node that is no longer a replica names the current replicas, which become the candidates.
//! - In a sloppy quorum, the fallbacks are candidates after the replicas. If that takes long, the candidates get a
//!   *probe*, a read of the key, and those that do not answer it are left out.
//! - Every node must send a conditional write to the same replica, the *evaluator*, which takes the conditions of all
//!   clients one after the other. While a restore runs, that holds for all writes to its bucket.

mod attempts;
mod candidates;
mod probes;
mod report;

use rondo_ring::view::NodeList;
use rondo_ring::{ClusterVersion, NodeId, View};

use super::{Origin, Phase, ReplicaTask, Write};
use crate::answer::{Failure, Outcome};
use crate::forwarder::Limits;
use crate::message::{ForwardedWrite, MovedReplicas, ReplicaError, ReplicaReply, ReplicaRequest};
use crate::pace::ReplicaTimings;
use crate::{Action, Actions, Now};
use attempts::{ForwardAttempt, ForwardContext, ForwardDecision};
pub(super) use attempts::{Forwarding, Stall};

/// The attempts of other nodes, kept after this node has taken over the write from them.
#[derive(Debug)]
pub(super) struct EarlierAttempts {
    forwarding: Box<Forwarding>,
    /// The replies that have arrived since this node took over.
    replies: Vec<(NodeId, Result<ReplicaReply, ReplicaError>)>,
}

impl Write {
    /// Forwards the write to one of the candidates, or fails if there are none. `stall` says whether this node has
    /// declined the write because of a slow disk or a fence.
    pub(super) fn forward(&mut self, candidates: NodeList, stall: Stall, now: Now, actions: &mut Actions) {
        // `outcome` is `NotApplied` only if no store has the write or can still get it. The new `Forwarding` knows of
        // no earlier attempts, so after one it could wrongly tell the client that nothing was written.
        assert!(self.outcome() == Outcome::NotApplied, "C1: only a write that no node has begun is handed on");

        // A write from another node is not forwarded again, because only its sender decides which nodes get it (C1).
        // The sender is told the current replicas instead.
        let Origin::Client { write_id } = self.request.origin else {
            let replicas = Box::new(self.plan.replicas());
            return self.answer(Err(Failure::Moved(replicas)), actions);
        };
        // Every attempt carries this id, by which the replicas recognise them as one write.
        self.identity.write_id = write_id.get();
        // Reset the backoff for nodes that have to be asked again.
        self.pause_doublings = None;

        let mut forwarding = Box::new(Forwarding::new(candidates, stall));
        // `nodes` tracks the candidates and their time limits, and takes three settings:
        // - `seeks_common_node`: all nodes must choose the same candidate, as for a conditional write. A slow one is
        //   then given more time before it is skipped.
        // - `votes`: a slow candidate is skipped only if the next one can get these votes, such as W or a majority,
        //   without it.
        // - `may_be_brief`: the first attempt may be *brief*, which gives its node very little time to begin, so that a
        //   hung node is left early. The next node may then repeat the write, which must be harmless.
        forwarding.nodes.seeks_common_node = self.goes_to_evaluator();
        forwarding.nodes.votes = self.votes_of_coordinator();
        forwarding.nodes.may_be_brief = self.kind.suits_brief_attempt() && self.marks_retries();
        self.phase = Phase::Forwarding(forwarding);

        self.advance_forwarding(now, actions, Forwarding::ask_next);
    }

    /// Extends the time limit (the *turn*) of the awaited candidate if the other replicas are just as slow, so that
    /// asking one of them would not help.
    ///
    /// `measure` has the replicas' current response times, and may send requests to measure them. The driver calls this
    /// before each wake-up, and before each reply that may mean that the candidate ran out of time.
    pub fn extend_turn_if_all_slow(&mut self, measure: ReplicaTimings<'_>, now: Now) {
        if !self.is_answered
            && let Phase::Forwarding(forwarding) = &mut self.phase
        {
            forwarding.nodes.extend_turn_if_needed(&self.request.key, &self.plan, measure, now);
        }
    }

    /// Stops waiting, or shortens the wait, for nodes that the newest view shows as *stalled*: they do not respond
    /// although others do. This is unrelated to the type `Stall`. The driver calls it before each wake-up.
    pub fn notice_stalls(&mut self, view: &View, now: Now) {
        match &mut self.phase {
            Phase::Forwarding(forwarding) => forwarding.nodes.pass_over_stalled(&self.plan, view, now),
            // This node coordinates, and is reading the key before it writes. That read may be waiting for this node's
            // own disk, or, in a conditional write, for a replica that was the key's evaluator before.
            Phase::Reading => {
                self.notice_own_stall(view);
                self.notice_stalled_evaluators(view);
            }
            _ => {}
        }
    }

    /// Handles a wake-up before the deadline.
    pub(super) fn on_forward_wake(&mut self, now: Now, actions: &mut Actions) {
        let is_pause_over = matches!(&self.phase, Phase::Forwarding(forwarding) if forwarding.is_pause_over(now));
        // After a `Stall`, the write pauses and then starts over. But the client is certain to be waiting only until
        // `exclusive_until`. A write that began later could replace what the client has written since.
        let is_client_waiting = !self.is_answered && now < self.exclusive_until;
        if is_pause_over && is_client_waiting {
            return self.restart(now, actions);
        }

        self.advance_forwarding(now, actions, Forwarding::on_wake);
    }

    /// Handles the reply of a node that was asked to coordinate the write.
    pub(super) fn on_forward_reply(
        &mut self,
        from: NodeId,
        result: Result<ReplicaReply, ReplicaError>,
        now: Now,
        actions: &mut Actions,
    ) {
        // Rare: the reply is so late that this node has begun to coordinate the write itself, on the assumption that
        // the other node may have it. The reply matters only if this node's store rejects the write
        // (`await_earlier_attempts`).
        if !matches!(self.phase, Phase::Forwarding(_)) {
            if let Some(earlier) = &mut self.earlier_attempts {
                earlier.replies.push((from, result));
            }
            return;
        }

        if let Ok(ReplicaReply::Forwarded(Err(Failure::Moved(replicas)))) = &result {
            self.update_candidates(replicas);
        }
        self.advance_forwarding(now, actions, |forwarding, context| forwarding.on_reply(from, result, context));
    }

    /// Replaces the candidates if the reported replicas are newer than those of the plan.
    fn update_candidates(&mut self, replicas: &MovedReplicas) {
        let old_epoch = self.plan.epoch;
        // `follow` adopts the replicas and their epoch if they are newer, up to a limit on the moves of one request.
        self.plan.follow(replicas);
        if self.plan.epoch <= old_epoch {
            return;
        }

        // A node that has become a replica cannot also be a fallback.
        self.fallbacks.exclude(&self.plan.write_set_nodes());
        let candidates = self.coordinators();
        if let Phase::Forwarding(forwarding) = &mut self.phase {
            forwarding.replace_candidates(candidates);
        }
    }

    /// Calls `decide`, which tells the forwarding state about an event, and carries out the decision that it returns.
    fn advance_forwarding(
        &mut self,
        now: Now,
        actions: &mut Actions,
        decide: impl FnOnce(&mut Forwarding, &ForwardContext<'_>) -> ForwardDecision,
    ) {
        if self.is_answered {
            return;
        }
        // An attempt that follows an unanswered one is marked as a retry, so that its coordinator looks for the earlier
        // one. The first attempt is unmarked, unless the client's request is itself a retry (`is_repeated`).
        // `Forwarding` must know, because after several attempts it may report success only from a marked one (C17).
        let is_first_unmarked = self.marks_retries() && !self.identity.is_repeated;
        let Phase::Forwarding(forwarding) = &mut self.phase else { return };

        let context = ForwardContext {
            plan: &self.plan,
            timers: &self.timers,
            steps: &self.steps,
            fallbacks: self.fallbacks.available(),
            // Whether it is harmless if two nodes carry out the write. It is, except for an increment without an
            // `Idempotency-Key`.
            is_repeatable: self.kind.is_repeatable,
            is_first_unmarked,
            // A blind write may run out of time before it has replaced the versions that only other replicas hold. This
            // says whether a further attempt can finish that, which is so for the same writes that may have a brief
            // attempt.
            retry_completes: self.kind.suits_brief_attempt(),
            // Set for a write of a large batch, which may fail as busy to save memory.
            is_extra: self.request.change.attempt.is_extra,
            deadline: self.request.deadline,
            exclusive_until: self.exclusive_until,
            now,
        };
        let decision = decide(forwarding, &context);
        // The time at which the driver should next call `extend_turn_if_all_slow` and `notice_stalls`.
        let compare_at = forwarding.nodes.compare_at();

        match decision {
            ForwardDecision::Answer(result) => return self.answer(result, actions),
            ForwardDecision::CoordinateHere => return self.coordinate_here(now, actions),
            ForwardDecision::Wait => {}
            ForwardDecision::WakeAt(wake_at) => self.request_forward_wake(wake_at.min(compare_at), now, actions),
            ForwardDecision::Ask { attempt, wake_at } => {
                self.send_forward(attempt, actions);
                self.request_forward_wake(wake_at.min(compare_at), now, actions);
            }
        }

        // Only in a sloppy quorum, and only once: halfway through the first candidate's timeout, find out which
        // candidates respond at all.
        if self.probes_due_at().is_some_and(|due_at| now >= due_at) {
            self.send_probes(actions);
        }
    }

    /// Requests a wake-up at this time, or earlier if the deadline or the time for the probes comes first.
    fn request_forward_wake(&self, wanted_at: Now, now: Now, actions: &mut Actions) {
        let mut wake_at = wanted_at.min(self.request.deadline);
        if let Some(probes_at) = self.probes_due_at()
            && now < probes_at
        {
            wake_at = wake_at.min(probes_at);
        }
        actions.push(Action::WakeAt(wake_at));
    }

    fn send_forward(&mut self, ForwardAttempt { to, limits, is_first }: ForwardAttempt, actions: &mut Actions) {
        let Limits { remaining_ms, start_within_ms } = limits;
        let mut write = Box::new(ForwardedWrite {
            key: self.request.key.clone(),
            change: self.request.change.clone(),
            n: self.request.n.n(),
            w: self.request.w,
            quorum: self.request.quorum,
            remaining_ms,
            start_within_ms,
            is_first,
            is_local: self.request.stays_in_site(),
        });
        // Copy the `write_id`, which all attempts share, the request's series, and whether it is a retry.
        self.identity.apply_to(&mut write.change);

        // Despite its name, `is_first` means that no node can have begun the write so far. It is true after a refusal
        // too.
        if !is_first {
            if self.marks_retries() {
                write.change.attempt.is_retry = true;
            }

            // `is_extra` lets a replica refuse a write of a large batch as busy, to save memory. Busy promises that
            // nothing was written, but an earlier attempt may have been stored.
            write.change.attempt.is_extra = false;
        }

        let step = self.steps.open(to, ReplicaTask::Forward);
        let request = ReplicaRequest::Forward(write);
        actions.push(Action::Send { step, to, request, deadline: self.request.deadline });
    }

    /// Coordinates the write here, because no node that was asked has done so. Some of them may have begun it.
    fn coordinate_here(&mut self, now: Now, actions: &mut Actions) {
        // `Unwritten` is the phase in which this node has stored nothing, and has nothing under way.
        let Phase::Forwarding(forwarding) = std::mem::replace(&mut self.phase, Phase::Unwritten) else {
            unreachable!("invariant: only a forwarded write comes back")
        };

        // Nodes that were asked to coordinate are not used as fallbacks now.
        self.fallbacks.exclude(&forwarding.nodes.asked);
        // `Unknown` if one of them may have the write. This node's own attempt is then a retry.
        self.earlier_outcome = forwarding.outcome();
        if self.earlier_outcome == Outcome::Unknown && self.marks_retries() {
            self.identity.is_repeated = true;
        }
        self.earlier_attempts = Some(EarlierAttempts { forwarding, replies: Vec::new() });
        // `decide_kind` chooses anew how the write runs, because a retry must first read a quorum, to find an earlier
        // attempt.
        self.decide_kind();

        // This node is not a replica of the key.
        if !self.plan.owns() {
            return self.coordinate_as_fallback(actions);
        }

        // If this node's store has refused the write before, because the partition was moving, that counts as a failed
        // vote. It is asked again now, so `forgive` takes that back.
        self.plan.quorum.forgive(self.plan.this);
        // A node that is shutting down passes a conditional write on to the next replica instead.
        self.coordinate_unless_stopping(now, actions);
    }

    /// Handles a rejection by this node's store while a node that was asked before may have the write.
    ///
    /// The rejection cannot be passed on yet, because the write may have caused it itself:
    ///
    /// 1. B is asked to create a key with `If-None-Match: *`. It does so, but its reply is late.
    /// 2. This node takes over, finds B's version, and rejects the write for its condition.
    ///
    /// If B instead reports that it has not begun, the rejection holds. So the write returns to forwarding to wait for
    /// B, and processes the replies that have arrived in the meantime.
    pub(super) fn await_earlier_attempts(&mut self, rejection: Failure, now: Now, actions: &mut Actions) {
        let Some(EarlierAttempts { forwarding, replies }) = self.earlier_attempts.take() else {
            return self.answer_unavailable(actions);
        };
        // A `round` is the sending of a stored version to the replicas. The store has rejected the write, so there is
        // none.
        assert!(self.phase.round().is_none(), "C1: a write that has a version keeps it");

        self.phase = Phase::Forwarding(forwarding);
        self.advance_forwarding(now, actions, |forwarding, context| forwarding.on_rejected_here(rejection, context));

        for (from, result) in replies {
            self.on_forward_reply(from, result, now, actions);
        }
    }

    /// Whether the cluster version allows an attempt to be marked as a retry.
    fn marks_retries(&self) -> bool {
        self.plan.scope.view.cluster_version() >= ClusterVersion::EXACT_WRITES
    }
}
