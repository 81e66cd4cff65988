//! Decides what the client of a write is told, and when.
//!
//! The methods belong to `Write`, the state machine of one write to an eventual bucket. Its phase determines the
//! outcome of a failure:
//!
//! ```text
//! Unwritten     nothing has begun here                                  NotApplied, unless it was forwarded before
//! Forwarding    another node is asked to coordinate                     depends on that node's reply
//! Reading       the replicas are read first                             as in Unwritten
//! Updating      this node's store makes a version                       Unknown
//! FirstRound    the version is sent to the replicas                     Unknown
//! SecondRound   it is sent again, to replace versions that they had     Unknown
//! ```
//!
//! A write succeeds at W durable acknowledgements. It fails when W has become impossible, or when its deadline passes.
//! Each failure carries an [`Outcome`]: `NotApplied` promises that no replica has the write, and `Unknown` means that
//! some replica may have it.
//!
//! The main path is `decide`, `succeed` and `answer`. The second half of the file, from `on_store_error` on, is for a
//! write that this node's store refuses. What follows depends on the kind of refusal:
//!
//! | `StoreRefusal` | for example | usual consequence |
//! |---|---|---|
//! | `Final` | A condition is false. | The client gets that failure. |
//! | `OnlyHere` | This node's copy is damaged. | The write is forwarded to another replica. |
//! | `Temporary` | The bucket is fenced. | It is forwarded too. If all nodes decline, it starts over after a pause. |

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

        // Rare: the disk of a drained node may be replaced at any moment, so its own copy is not enough (C30).
        if self.is_drained {
            // The quorum must include a vote other than this node's. A fallback votes under the id of the replica that
            // it replaces.
            let own_vote = self.represented_replica();
            self.plan.quorum.require_other_than(own_vote);
        }

        match self.plan.quorum.decision() {
            Decision::Undecided => {}
            Decision::Impossible => self.answer_unavailable(actions),
            // Replicas have reported *concurrent versions*, which this node lacked and the write should replace. That
            // usually takes a second round.
            Decision::Satisfied if self.has_concurrent_versions_left() => self.settle_concurrent_versions(now, actions),
            Decision::Satisfied => self.succeed(actions),
        }
    }

    /// Answers with success. [`decide`](Self::decide) must have found W acknowledgements.
    pub(super) fn succeed(&mut self, actions: &mut Actions) {
        let round = self.phase.round().expect("C2: only a version can be acknowledged");
        let version = &round.version;
        let quorum = &self.plan.quorum;

        // A sloppy write succeeds even if it has not replaced the concurrent versions, or if it should have read a
        // quorum first to find them and that read has failed. Siblings may then remain, so the response is marked as
        // sloppy.
        let is_incomplete = self.request.quorum == QuorumKind::Sloppy
            && (self.has_concurrent_versions_left() || self.has_missed_its_read());
        // The response counts the siblings here, and those that only other replicas have (`unseen_siblings`).
        let siblings_here = u32::try_from(version.siblings).unwrap_or(u32::MAX);

        let answer = WriteAnswer {
            dot: version.dot,
            context: version.context.clone(),
            siblings: siblings_here.saturating_add(round.unseen_siblings),
            modified_us: version.modified_us,
            expires_us: version.expires_us,
            has_counters: version.has_counters,
            citations: version.citations.clone(),
            acks: quorum.acked(),
            n: quorum.n(),
            hinted: round.hint_count(),
            sloppy: quorum.counts_fallbacks() || is_incomplete,
            sum: self.sum_after_increment(version),
            is_replayed: version.is_replayed && self.may_mark_replay(),
        };
        self.answer(Ok(answer), actions);
    }

    /// Whether the response may tell the client that it *replays* the result of an earlier attempt.
    ///
    /// The store sets `is_replayed` whenever it finds the receipt of an earlier attempt. But the client should hear
    /// only of its own retries, and not of this:
    ///
    /// 1. The client sends a write once. This node forwards it to n2, which applies it, but its reply is lost.
    /// 2. This node coordinates the write itself (`earlier_outcome` is `Unknown`), and finds n2's receipt.
    ///
    /// If the write was forwarded to this node, the sender makes the same check, and clears the flag if necessary.
    fn may_mark_replay(&self) -> bool {
        let has_idempotency_key = Metadata::is_chosen_by_client(self.identity.write_id);
        let is_only_attempt = self.earlier_outcome == Outcome::NotApplied;
        let is_supported = self.plan.scope.view.cluster_version() >= ClusterVersion::REPLAYED_ANSWERS;
        has_idempotency_key && is_only_attempt && is_supported
    }

    /// The total after an increment. `None` for any other write.
    fn sum_after_increment(&self, version: &Updated) -> Option<i64> {
        if !is_increment(&self.request.change) {
            return None;
        }
        let written = Object::decode_verified(&version.object).ok()?;

        // A retry gets the total of the attempt that was carried out, which is in the receipt.
        if self.identity.write_id != 0
            && let Some(receipt) = written.receipts().of(self.identity.write_id)
            && let Some(sum) = receipt.sum
        {
            return Some(sum);
        }

        self.request.change.edit.as_ref()?.sum_in(&written)
    }

    /// Answers that too few replicas have taken the write.
    pub(super) fn answer_unavailable(&mut self, actions: &mut Actions) {
        let failure = self.plan.quorum.unavailable(self.outcome());
        self.answer(Err(failure), actions);
    }

    /// Answers with a timeout, or with a success that was held back. Does nothing if the client is already answered.
    pub(super) fn time_out(&mut self, actions: &mut Actions) {
        if self.is_answered {
            return;
        }

        // A forwarded write can have a success that was held back:
        //
        // 1. n2 is slow, so the write is forwarded to n3 too. n3 reports success.
        // 2. n2 could still begin the write, and replace what the client writes next. So the client is not told yet.
        // 3. The deadline passes. No replica begins after it, so the success can be reported.
        if let Phase::Forwarding(forwarding) = &mut self.phase
            && let Some(answer) = forwarding.take_written()
        {
            return self.answer(Ok(answer), actions);
        }

        let failure = self.plan.quorum.timed_out(self.outcome());
        self.answer(Err(failure), actions);
    }

    /// Answers the client. Every answer passes through here.
    pub(super) fn answer(&mut self, result: Result<WriteAnswer, Failure>, actions: &mut Actions) {
        assert!(!self.is_answered, "C6: a write is answered once");
        // A failure may promise that no replica has the write (`NotApplied`) only if `outcome()` says so too.
        if let Err(failure) = &result
            && failure.outcome() == Outcome::NotApplied
        {
            assert!(self.outcome() == Outcome::NotApplied, "C3: no replica has a write that is denied");
        }

        self.is_answered = true;
        actions.push(Action::AnswerWrite(result));
    }

    /// Returns `NotApplied` only if no store has queued the write or can still do so (C3).
    pub(super) fn outcome(&self) -> Outcome {
        match &self.phase {
            // Nothing is stored here. `earlier_outcome` is `Unknown` if this node has forwarded the write before, and
            // the receiver may have stored it.
            Phase::Unwritten | Phase::Reading => self.earlier_outcome,
            Phase::Forwarding(forwarding) => forwarding.outcome(),
            // The outcome is unknown even if the commit fails here and every replica refuses. The next write of the key
            // may have built on the queued version, and carried it to the other replicas.
            Phase::Updating | Phase::FirstRound(_) | Phase::SecondRound(_) => Outcome::Unknown,
        }
    }

    /// Handles an operation that this node's store has refused without beginning it.
    pub(super) fn on_store_error(&mut self, error: StoreError, now: Now, actions: &mut Actions) {
        self.plan.quorum.fail(self.plan.this);
        // Usually the store has made no version, so `fail_here` sets the phase back to `Unwritten`, which changes
        // `outcome()`. If a first round is already stored, the phase stays, and hints are kept for that round's
        // version.
        self.fail_here(actions);
        if self.is_answered {
            return;
        }

        // Rare: the write may already exist, because its first round is stored, or because this node has forwarded it
        // before. Passing the refusal on would wrongly tell the client that nothing was written.
        let refusal = StoreRefusal::of(error);
        if self.outcome() == Outcome::Unknown {
            return match (refusal, &self.phase) {
                // The write was forwarded before, and its condition may be false only because that attempt has
                // succeeded. So wait for the nodes that were asked, and report the failure only if none has begun.
                (StoreRefusal::Final(failure), Phase::Unwritten) => self.await_earlier_attempts(failure, now, actions),
                _ => self.answer_unavailable(actions),
            };
        }

        // The usual case: no node has the write. If a peer has forwarded it to this node, it is never passed on from
        // here. This node answers with a failure, and the peer asks the next replica.
        let is_forwarded = matches!(self.request.origin, Origin::Peer { .. });
        match refusal {
            StoreRefusal::Final(Failure::LowDisk) => self.on_low_disk(now, actions),
            StoreRefusal::Final(failure) => self.answer(Err(failure), actions),

            // A fallback coordinates only after all replicas were asked, so there is no other node to try.
            StoreRefusal::OnlyHere if is_forwarded || self.is_fallback() => self.answer_unavailable(actions),
            // `Stall::None` makes the write fail if all other replicas decline too.
            StoreRefusal::OnlyHere => self.forward(self.other_coordinators(), Stall::None, now, actions),

            // A timeout tells the sender that it may also ask this node again.
            StoreRefusal::Temporary if is_forwarded => self.time_out(actions),
            // `Stall::Seen` makes the write pause and start over if all other replicas decline too. A fallback has none
            // left to ask, so with its empty list it pauses at once.
            StoreRefusal::Temporary if self.is_fallback() => self.forward(NodeList::new(), Stall::Seen, now, actions),
            StoreRefusal::Temporary => self.forward(self.other_coordinators(), Stall::Seen, now, actions),
        }
    }

    /// Handles a write that no node has begun, and for which this node's store has no room. If possible, the write is
    /// handed over, which means forwarded, to another replica.
    fn on_low_disk(&mut self, now: Now, actions: &mut Actions) {
        if self.may_hand_over() {
            return self.hand_over(now, actions);
        }

        // A drained node refuses hints with the same error although its disk has room, so `LowDisk` would mislead the
        // client.
        if self.is_drained && self.is_fallback() {
            return self.answer_unavailable(actions);
        }

        self.answer(Err(Failure::LowDisk), actions);
    }
}

/// What a refusal by this node's store means for the write.
enum StoreRefusal {
    /// The client gets this failure.
    Final(Failure),
    /// This node's copy is damaged, it is not trusted for a condition, or the disk has failed. Another replica may
    /// succeed.
    OnlyHere,
    /// The disk was slow, the bucket is fenced, or this node has yet to learn the bucket's new generation.
    Temporary,
}

impl StoreRefusal {
    fn of(error: StoreError) -> Self {
        match error {
            StoreError::TooManySiblings { count, max, context, citations } => {
                let count = u32::try_from(count).unwrap_or(u32::MAX);
                Self::Final(Failure::TooManySiblings { count, max, context, citations })
            }
            StoreError::ConditionFailed { etag, context, citations } => {
                Self::Final(Failure::ConditionFailed { etag, context, citations })
            }
            StoreError::IdempotencyKeyReused => Self::Final(Failure::IdempotencyKeyReused),
            StoreError::OutcomeForgotten => Self::Final(Failure::OutcomeForgotten),
            // A later line of the same batch has already taken effect on the key.
            StoreError::Overtaken => Self::Final(Failure::Overtaken),
            StoreError::Document(error) => Self::Final(Failure::Document(error)),

            // A full disk and a full queue concern the node that the client has asked. So the client is told of them,
            // unless another replica takes over.
            StoreError::LowDisk | StoreError::HintsFull | StoreError::Engine(EngineError::DiskFull) => {
                Self::Final(Failure::LowDisk)
            }
            StoreError::Engine(EngineError::Busy) => Self::Final(Failure::Busy),

            StoreError::GivenUp | StoreError::OtherGeneration => Self::Temporary,
            _ => Self::OnlyHere,
        }
    }
}
