//! What the client is told, and when.

use rondo_ring::ClusterVersion;
use rondo_ring::view::NodeList;
use rondo_storage::engine::EngineError;
use rondo_storage::store::{StoreError, Updated};
use rondo_storage::versions::{Metadata, Object};

use super::kind::is_increment;
use super::{Origin, Phase, Stall, Write};
use crate::answer::{Failure, Outcome, WriteAnswer};
use crate::bucket::QuorumKind;
use crate::quorum::Decision;
use crate::{Action, Actions, Now};

impl Write {
    /// Answers with success at W durable acknowledgements (C2), or with a failure as soon as W is impossible.
    pub(super) fn decide(&mut self, now: Now, actions: &mut Actions) {
        if self.is_answered {
            return;
        }

        // The disk of a drained node may be replaced at any moment, so its own copy is not enough (C30).
        if self.is_drained {
            let own_vote = self.fallbacks.replaced_replica(self.plan.this).unwrap_or(self.plan.this);
            self.plan.quorum.require_other_than(own_vote);
        }

        match self.plan.quorum.decision() {
            Decision::Undecided => {}
            Decision::Impossible => self.answer_unavailable(actions),
            Decision::Satisfied if self.has_concurrent_versions_left() => self.settle_concurrent_versions(now, actions),
            Decision::Satisfied => self.succeed(actions),
        }
    }

    /// Answers with success. Only [`decide`](Self::decide) leads here.
    pub(super) fn succeed(&mut self, actions: &mut Actions) {
        let round = self.phase.round().expect("C2: only a version can be acknowledged");
        let (version, quorum) = (&round.version, &self.plan.quorum);
        // A sloppy write goes on where a strict one would fail or cover more. Its client must learn that siblings may be left.
        let is_incomplete = self.request.quorum == QuorumKind::Sloppy
            && (self.has_concurrent_versions_left() || self.has_missed_its_read());
        let answer = WriteAnswer {
            dot: version.dot,
            context: version.context.clone(),
            siblings: u32::try_from(version.siblings).unwrap_or(u32::MAX).saturating_add(round.unseen_siblings),
            modified_us: version.modified_us,
            expires_us: version.expires_us,
            has_counters: version.has_counters,
            citations: version.citations.clone(),
            acks: quorum.acked(),
            n: quorum.n(),
            hinted: round.hint_count(),
            sloppy: quorum.counts_fallbacks() || is_incomplete,
            sum: is_increment(&self.request.change).then(|| self.sum(version)).flatten(),
            is_replayed: version.is_replayed && self.may_mark_replay(),
        };
        self.answer(Ok(answer), actions);
    }

    /// Whether an earlier attempt that the store has found counts as one of the client. A node that has forwarded the write knows
    /// which other replicas it has asked, and takes the mark back if need be.
    fn may_mark_replay(&self) -> bool {
        let has_idempotency_key = Metadata::is_chosen_by_client(self.identity.write_id);
        let is_only_attempt = self.elsewhere == Outcome::NotApplied;
        let is_understood = self.plan.scope.view.cluster_version() >= ClusterVersion::REPLAYED_ANSWERS;
        has_idempotency_key && is_only_attempt && is_understood
    }

    /// The total after an increment. A retry gets that of the attempt which was carried out.
    fn sum(&self, version: &Updated) -> Option<i64> {
        let written = Object::decode_verified(&version.object).ok()?;
        let told = Some(self.identity.write_id).filter(|&id| id != 0).and_then(|id| written.receipts().of(id)?.sum);
        told.or_else(|| self.request.change.edit.as_ref()?.sum_in(&written))
    }

    /// Answers that too few replicas have taken the write.
    pub(super) fn answer_unavailable(&mut self, actions: &mut Actions) {
        self.answer(Err(self.plan.quorum.unavailable(self.outcome())), actions);
    }

    /// Answers now, unless that has happened.
    pub(super) fn time_out(&mut self, actions: &mut Actions) {
        if self.is_answered {
            return;
        }
        // A success may be held back while a second replica can still begin. No replica begins after the deadline.
        let written =
            if let Phase::Forwarding(forwarding) = &mut self.phase { forwarding.take_written() } else { None };
        self.answer(written.ok_or_else(|| self.plan.quorum.timed_out(self.outcome())), actions);
    }

    /// Every answer passes through here.
    pub(super) fn answer(&mut self, result: Result<WriteAnswer, Failure>, actions: &mut Actions) {
        assert!(!self.is_answered, "C6: a write is answered once");
        let denies_write = result.as_ref().is_err_and(|failure| failure.outcome() == Outcome::NotApplied);
        assert!(!denies_write || self.outcome() == Outcome::NotApplied, "C3: no replica has a write that is denied");
        self.is_answered = true;
        actions.push(Action::AnswerWrite(result));
    }

    /// Returns `NotApplied` only if no store has queued the write, or can still do so (C3).
    pub(super) fn outcome(&self) -> Outcome {
        match &self.phase {
            Phase::Unwritten | Phase::Reading => self.elsewhere,
            Phase::Forwarding(forwarding) => forwarding.outcome(),
            // That holds even if the commit fails here and every replica refuses. The next write of the key may have built on the
            // queued version, and taken it to the other replicas.
            Phase::Updating | Phase::FirstRound(_) | Phase::SecondRound(_) => Outcome::Unknown,
        }
    }

    /// Handles a refusal of this node's store. The store has begun nothing.
    pub(super) fn on_store_error(&mut self, refused: StoreError, now: Now, actions: &mut Actions) {
        self.plan.quorum.fail(self.plan.this);
        self.fail_here(actions);
        if self.is_answered {
            return;
        }
        let refused = Refused::of(refused);
        if self.outcome() == Outcome::Unknown {
            // The first round is stored, or a node that was asked before may have carried out the write.
            return match (refused, &self.phase) {
                (Refused::Finally(failure), Phase::Unwritten) => self.await_earlier_attempts(failure, now, actions),
                _ => self.answer_unavailable(actions),
            };
        }
        match (refused, self.request.origin) {
            (Refused::Finally(Failure::LowDisk), _) if self.may_hand_over() => self.hand_over(now, actions),
            // A drained node takes no hints, although its disk has room.
            (Refused::Finally(Failure::LowDisk), _) if self.is_drained && self.is_fallback() => {
                self.answer_unavailable(actions);
            }
            (Refused::Finally(failure), _) => self.answer(Err(failure), actions),
            // The sender of a forwarded write asks the next replica. A time-out tells it that it may also ask again.
            (Refused::OnlyHere, Origin::Peer { .. }) => self.answer_unavailable(actions),
            (Refused::ForTheMoment, Origin::Peer { .. }) => self.time_out(actions),
            // A fallback coordinates only after all replicas were asked.
            (Refused::OnlyHere, Origin::Client { .. }) if self.is_fallback() => self.answer_unavailable(actions),
            (Refused::ForTheMoment, Origin::Client { .. }) if self.is_fallback() => {
                self.forward(NodeList::new(), Stall::Seen, now, actions);
            }
            (Refused::OnlyHere, Origin::Client { .. }) => {
                self.forward(self.other_coordinators(), Stall::None, now, actions);
            }
            (Refused::ForTheMoment, Origin::Client { .. }) => {
                self.forward(self.other_coordinators(), Stall::Seen, now, actions);
            }
        }
    }
}

/// What a refusal of this node's store means for the write.
enum Refused {
    /// The client gets this failure.
    Finally(Failure),
    /// The copy is damaged, this node is not trusted to judge a condition, or the disk has failed. Another replica may do better.
    OnlyHere,
    /// The disk was slow, the bucket is fenced, or this node has yet to learn its new generation.
    ForTheMoment,
}

impl Refused {
    fn of(error: StoreError) -> Self {
        Self::Finally(match error {
            StoreError::TooManySiblings { count, max, context, citations } => {
                Failure::TooManySiblings { count: u32::try_from(count).unwrap_or(u32::MAX), max, context, citations }
            }
            StoreError::ConditionFailed { etag, context, citations } => {
                Failure::ConditionFailed { etag, context, citations }
            }
            StoreError::IdempotencyKeyReused => Failure::IdempotencyKeyReused,
            StoreError::OutcomeForgotten => Failure::OutcomeForgotten,
            StoreError::Overtaken => Failure::Overtaken,
            StoreError::Document(error) => Failure::Document(error),
            // These two concern the node that the client has asked, so the client should know if no other replica steps in.
            StoreError::LowDisk | StoreError::HintsFull | StoreError::Engine(EngineError::DiskFull) => Failure::LowDisk,
            StoreError::Engine(EngineError::Busy) => Failure::Busy,
            StoreError::GivenUp | StoreError::OtherGeneration => return Self::ForTheMoment,
            _ => return Self::OnlyHere,
        })
    }
}
