//! Forwarding: a node that may not coordinate a write hands it to a replica, and to another replica only if that is safe.
//!
//! A replica that could not be reached, or that refused, has not begun the write, so the next one is asked at once (C1).
//! A silent replica may have begun it. If the client had to wait for it, one hung node would stall its clients. So after
//! a short time another replica is asked to carry out the same request under the same `write_id`. That attempt is marked
//! as a retry, and if both are carried out, they count as one write (V10 to V12).
//!
//! A replica must not begin the write after the client has its answer, because it would replace what the client has
//! written since. So a replica begins within a short time or refuses, and the client is answered only once no other
//! replica can still begin.
//!
//! If no node has begun the write, and a disk was too slow or the bucket was fenced, the write begins again after a pause,
//! for as long as its client certainly waits.
//!
//! In a sloppy quorum the fallbacks are asked after the replicas, in the order of the preference list. This node may be
//! one of them (`sloppy.rs`). Nodes that seem to be cut off are left out (`forward/probes.rs`).
//!
//! Every node sends a conditional write to the same replica: the first in the preference list that is up. That replica
//! judges the writes of all clients one after the other (`reading.rs`). If the nodes disagree on that replica,
//! the replicas that they choose wait for each other (`evaluation.rs`). While
//! a restore runs, the other writes of its bucket take the same way ([`Locality::is_serial`](super::Locality::is_serial)).
//!
//! A node that is no replica any more refuses, and names the present replicas. They are asked instead. A node that does not
//! know yet that it has become a replica is asked again after a while.

mod attempts;
mod candidates;
mod probes;
mod report;

use rondo_ring::view::NodeList;
use rondo_ring::{ClusterVersion, NodeId, View};

use super::{Origin, Phase, Task, Write, WriteRequest};
use crate::answer::{Failure, Outcome};
use crate::forwarder::Limits;
use crate::message::{ForwardedWrite, MovedReplicas, ReplicaError, ReplicaReply, ReplicaRequest};
use crate::pace::Measure;
use crate::{Action, Actions, Now};
use attempts::{Context, Next};
pub(super) use attempts::{Forwarding, Stall};

/// The attempts of other nodes, after this node has taken over from them.
#[derive(Debug)]
pub(super) struct EarlierAttempts {
    forwarding: Box<Forwarding>,
    /// The replies that have arrived since.
    replies: Vec<(NodeId, Result<ReplicaReply, ReplicaError>)>,
}

impl Write {
    /// Forwards the write to one of the candidates, or fails if there are none. A write from another node is refused with the
    /// present replicas: its sender decides who else gets it (C1).
    pub(super) fn forward(&mut self, candidates: NodeList, stall: Stall, now: Now, actions: &mut Actions) {
        assert!(self.outcome() == Outcome::NotApplied, "C1: only a write that no node has begun is handed on");
        let Origin::Client { write_id } = self.request.origin else {
            return self.answer(Err(Failure::Moved(Box::new(self.plan.replicas()))), actions);
        };
        self.identity.write_id = write_id.get();
        self.pause_doublings = None;
        let mut forwarding = Box::new(Forwarding::new(candidates, stall));
        forwarding.nodes.seeks_common_node = self.goes_to_evaluator();
        forwarding.nodes.votes = self.votes_of_coordinator();
        forwarding.nodes.may_be_brief = self.kind.suits_brief_attempt() && self.marks_retries();
        self.phase = Phase::Forwarding(forwarding);
        self.advance_forwarding(now, actions, Forwarding::ask_next);
    }

    /// Compares a coordinator that is late with the other replicas. The driver calls this before each wake-up, and before
    /// each [setback](ReplicaReply::is_setback).
    pub fn compare(&mut self, measure: Measure<'_>, now: Now) {
        if let (Phase::Forwarding(forwarding), false) = (&mut self.phase, self.is_answered) {
            forwarding.nodes.compare(&self.request.key, &self.plan, measure, now);
        }
    }

    /// Takes from the newest view which nodes have stalled. The driver calls this before each wake-up.
    pub fn notice_stalls(&mut self, view: &View, now: Now) {
        match &mut self.phase {
            Phase::Forwarding(forwarding) => forwarding.nodes.pass_over_stalled(&self.plan, view, now),
            Phase::Reading => {
                self.notice_own_stall(view);
                self.notice_stalled_evaluators(view);
            }
            _ => {}
        }
    }

    /// Handles a wake-up before the deadline.
    pub(super) fn on_forward_wake(&mut self, now: Now, actions: &mut Actions) {
        let has_paused = matches!(&self.phase, Phase::Forwarding(forwarding) if forwarding.has_paused(now));
        if has_paused && !self.is_answered && now < self.exclusive_until {
            return self.begin_anew(now, actions);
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
        if !matches!(self.phase, Phase::Forwarding(_)) {
            // This node has taken over. It counts the other one as one that may have the write, unless it rejects the write itself.
            if let Some(earlier) = &mut self.earlier_attempts {
                earlier.replies.push((from, result));
            }
            return;
        }
        if let Ok(ReplicaReply::Forwarded(Err(Failure::Moved(replicas)))) = &result {
            self.find_coordinators(replicas);
        }
        self.advance_forwarding(now, actions, |forwarding, context| forwarding.on_reply(from, result, context));
    }

    /// Replaces the candidates if the partition has other replicas by now.
    fn find_coordinators(&mut self, replicas: &MovedReplicas) {
        let epoch = self.plan.epoch;
        self.plan.follow(replicas);
        if self.plan.epoch > epoch {
            self.fallbacks.exclude(&self.plan.write_set().map(|replica| replica.node).collect::<NodeList>());
            let candidates = self.coordinators();
            if let Phase::Forwarding(forwarding) = &mut self.phase {
                forwarding.replace_candidates(candidates);
            }
        }
    }

    /// Lets the attempts decide what comes next, and carries that out.
    fn advance_forwarding(
        &mut self,
        now: Now,
        actions: &mut Actions,
        decide: impl FnOnce(&mut Forwarding, &Context<'_>) -> Next,
    ) {
        let is_first_unmarked = self.marks_retries() && !self.identity.is_repeated;
        let (Phase::Forwarding(forwarding), false) = (&mut self.phase, self.is_answered) else { return };
        let context = Context {
            plan: &self.plan,
            timers: &self.timers,
            steps: &self.steps,
            fallbacks: self.fallbacks.available(),
            is_repeatable: self.kind.is_repeatable,
            is_first_unmarked,
            retry_completes: self.kind.suits_brief_attempt(),
            is_extra: self.request.change.attempt.is_extra,
            deadline: self.request.deadline,
            exclusive_until: self.exclusive_until,
            now,
        };
        let next = decide(forwarding, &context);
        let compare_at = forwarding.nodes.compare_at();
        let wake_at = match next {
            Next::Answer(result) => return self.answer(result, actions),
            Next::CoordinateHere => return self.coordinate_here(now, actions),
            Next::Wait => None,
            Next::WakeAt(at) => Some(at),
            Next::Ask { to, limits, is_first, wake_at } => {
                self.send_forward(to, limits, is_first, actions);
                Some(wake_at)
            }
        };
        let probes_at = self.probes_due_at().unwrap_or(Now::MAX);
        let latest = if now < probes_at { probes_at.min(self.request.deadline) } else { self.request.deadline };
        actions.extend(wake_at.map(|at| Action::WakeAt(at.min(latest).min(compare_at))));
        if now >= probes_at {
            self.send_probes(actions);
        }
    }

    fn send_forward(&mut self, to: NodeId, limits: Limits, is_first: bool, actions: &mut Actions) {
        let WriteRequest { ref key, n, w, quorum, deadline, .. } = self.request;
        let (Limits { remaining_ms, start_within_ms }, n) = (limits, n.n());
        let (key, change, is_local) = (key.clone(), self.request.change.clone(), self.request.stays_in_site());
        let mut write =
            Box::new(ForwardedWrite { key, change, n, w, quorum, remaining_ms, start_within_ms, is_first, is_local });
        self.identity.give_to(&mut write.change);
        write.change.attempt.is_repeated |= !is_first && self.marks_retries();
        write.change.attempt.is_extra &= is_first;
        let step = self.steps.open(to, Task::Forward);
        actions.push(Action::Send { step, to, request: ReplicaRequest::Forward(write), deadline });
    }

    /// Coordinates the write here, because no node that was asked has done so. Some of them may have begun it.
    fn coordinate_here(&mut self, now: Now, actions: &mut Actions) {
        let Phase::Forwarding(forwarding) = std::mem::replace(&mut self.phase, Phase::Unwritten) else {
            unreachable!("invariant: only a forwarded write comes back")
        };
        self.fallbacks.exclude(&forwarding.nodes.asked);
        self.elsewhere = forwarding.outcome();
        self.identity.is_repeated |= self.elsewhere == Outcome::Unknown && self.marks_retries();
        self.earlier_attempts = Some(EarlierAttempts { forwarding, replies: Vec::new() });
        self.decide_kind();
        if self.plan.owns() {
            // This node's store may have refused the write before a move. It is asked again now, so its vote counts.
            self.plan.quorum.forgive(self.plan.this);
            self.coordinate_unless_stopping(now, actions)
        } else {
            self.coordinate_as_fallback(actions)
        }
    }

    /// Handles a rejection by this node's store while a node that was asked before may have the write. A failed condition may be the
    /// work of that very attempt. But a node that has only paused soon reports that it has not begun, and then the rejection holds.
    pub(super) fn await_earlier_attempts(&mut self, rejection: Failure, now: Now, actions: &mut Actions) {
        let Some(EarlierAttempts { forwarding, replies }) = self.earlier_attempts.take() else {
            return self.answer_unavailable(actions);
        };
        assert!(self.phase.round().is_none(), "C1: a write that has a version keeps it");
        self.phase = Phase::Forwarding(forwarding);
        self.advance_forwarding(now, actions, |forwarding, context| forwarding.on_rejected_here(rejection, context));
        for (from, result) in replies {
            self.on_forward_reply(from, result, now, actions);
        }
    }

    /// Whether the replicas understand the mark of a retry.
    fn marks_retries(&self) -> bool {
        self.plan.scope.view.cluster_version() >= ClusterVersion::EXACT_WRITES
    }
}
