//! Reads the key from a quorum before a write. The coordinator may have missed a write that other replicas have
//! acknowledged, which matters in four cases:
//!
//! - **A condition** is evaluated against what a quorum holds (C13). The store merges the result first, so that a later
//!   request sees every version that a failed condition has reported.
//! - **A write that may be a retry** finds the receipt of every attempt that was acknowledged (C17). The read also
//!   keeps a node that is cut off from storing a version that could surface later.
//! - **An edit** needs the current document, for the fields to replace, the TTL or a sum.
//! - **The store** asks for a read if its own copy is not enough. It may lack a part of a document that the client has
//!   seen, or a key may be so full that only a quorum can say which versions may be removed.
//!
//! A write that needs a majority fails if its read does. Any other write without a condition waits only briefly and
//! then continues, so that it works on both sides of a network partition.
//!
//! The read is a state machine of its own, `Read`, which the driver runs for the write. Its result is kept in
//! `instructions.findings`, which this node's store receives together with the write. `update` asks the store to make
//! the write's version, and `fail_here` records that the store will not make it.

use std::sync::Arc;

use rondo_simulation::reached;
use rondo_storage::engine::Durability;
use rondo_storage::store::StoreError;
use rondo_storage::versions::{CausalContext, Object};

use super::kind::FirstRead;
use super::{Origin, Phase, ReplicaTask, Write};
use crate::answer::{Failure, Outcome, ReadAnswer};
use crate::bucket::QuorumKind;
use crate::consistency_level::ConsistencyLevel;
use crate::get::{Read, ReadRequest, ReplicasToAsk};
use crate::plan::Fallbacks;
use crate::{Action, Actions, Now};

impl Write {
    /// Reads what a quorum holds, before the condition is evaluated.
    pub(super) fn read_for_condition(&mut self, now: Now, actions: &mut Actions) {
        let mut read = self.quorum_read(None, self.request.deadline, now);
        // Two replicas may both be evaluating conditions on the key. `for_condition` makes this read reveal the other
        // one, so that the write can wait for it.
        if self.excludes_other_evaluators() {
            read = read.for_condition();
        }
        self.begin_read(Box::new(read), actions);
    }

    /// Reads a quorum for any other reason. `missing` is set if this node's store has asked for the read, and is the
    /// context that the result must cover.
    pub(super) fn read_replicas(&mut self, missing: Option<CausalContext>, now: Now, actions: &mut Actions) {
        let is_for_store = missing.is_some();
        reached(if is_for_store { "documents read before a write" } else { "reads before a write" });

        // The store may ask only once. Otherwise a context that no replica has would make it ask for ever.
        self.instructions.findings.is_final = is_for_store;

        let mut deadline = self.request.deadline;
        if !self.needs_read() {
            deadline = deadline.min(now + self.optional_read_timeout(now));
        }

        let mut read = self.quorum_read(missing, deadline, now).before_write(self.replicas_to_ask());
        if !is_for_store && self.may_be_turned_away() {
            // A frugal read fails as busy rather than hold a large object.
            read = read.frugal();
        }
        self.begin_read(Box::new(read), actions);
    }

    /// Whether the write may fail as busy rather than hold a large value in memory. That is allowed for an *extra line*
    /// of a batch, one of very many that run at once. The batch then runs the line again as an ordinary request, so it
    /// must certainly have written nothing.
    fn may_be_turned_away(&self) -> bool {
        self.request.change.attempt.is_extra && self.outcome() == Outcome::NotApplied
    }

    fn replicas_to_ask(&self) -> ReplicasToAsk {
        // An optional read has too short a timeout to try another replica after a silent one. The write would then miss
        // the receipts of earlier attempts.
        if !self.needs_read() {
            return ReplicasToAsk::All;
        }

        // On a retry, some replica is probably silent. If the store has asked for the read (`is_final`), only one
        // replica may have the versions that it lacks.
        if self.identity.is_repeated || self.instructions.findings.is_final {
            return ReplicasToAsk::All;
        }

        ReplicasToAsk::Fastest
    }

    /// Creates the state machine of a strict read of the write's key.
    fn quorum_read(&self, at_least: Option<CausalContext>, deadline: Now, now: Now) -> Read {
        // The plan decides which votes the read needs: a majority of all replicas, of the client's site, or both.
        let plan = self.plan.anew(self.votes_to_read());
        let request = ReadRequest {
            key: self.request.key.clone(),
            n: self.request.n,
            r: ConsistencyLevel::Quorum,
            quorum: QuorumKind::Strict,
            at_least,
            unsettled: None,
            siblings_bytes_max: None,
            deadline,
        };
        Read::new(request, plan, Fallbacks::default(), &self.timers.options, now)
    }

    /// Hands the read to the driver, which runs it and returns the result to [`on_read`](Self::on_read).
    fn begin_read(&mut self, read: Box<Read>, actions: &mut Actions) {
        self.phase.enter_before_version(Phase::Reading);
        let step = self.steps.open(self.plan.this, ReplicaTask::Read);
        actions.push(Action::CatchUp(step, read));
    }

    /// Whether the write fails if its read does. It does if W is a strict majority. The exception is a `local-quorum`
    /// write whose store has asked for a read of all sites only to make room in a full key.
    fn needs_read(&self) -> bool {
        self.kind.needs_majority && !self.asks_for_room()
    }

    /// How long the write waits for a read that it can do without. The read may need more distant replicas than the
    /// write does. It gets time for them, provided that the write can still begin afterwards.
    fn optional_read_timeout(&self, now: Now) -> Now {
        // Half of the timeout of a forwarded write, stretched for the round trip to the farthest replica that the read
        // needs.
        let read_distance = self.plan.anew(self.votes_to_read()).reach();
        let wanted = self.timers.reaching(read_distance).forward_timeout() / 2;

        // Leave an eighth of the time in which the write must begin, but never go below half of the write's own
        // forwarding timeout.
        let time_to_begin = self.begin_until().saturating_sub(now);
        let longest = time_to_begin / 8 * 7;
        let shortest = self.timers.forward_timeout() / 2;
        wanted.min(longest).max(shortest)
    }

    /// Continues with the result of the read.
    pub(super) fn on_read(&mut self, read: Result<ReadAnswer, Failure>, now: Now, actions: &mut Actions) {
        // A write must not begin after its client has gone (C12):
        //
        // 1. This node freezes during the read.
        // 2. The client gives up, and writes a newer value through another node.
        // 3. This node wakes. If the write began now, it would replace the newer value.
        //
        // `exclusive_until` is set to zero when the client closes its connection.
        let is_abandoned = matches!(self.request.origin, Origin::Client { .. }) && self.exclusive_until == Now::ZERO;
        if self.is_answered || is_abandoned || now >= self.request.deadline {
            self.fail_here(actions);
            return self.time_out(actions);
        }

        let answer = match read {
            Ok(answer) => answer,
            Err(failure) => return self.on_read_failed(&failure, actions),
        };

        self.instructions.findings.is_local = self.reads_only_its_site();
        if self.kind.is_conditional() {
            self.merge_read(&answer.object, now, actions);
        } else {
            self.note_learnt(*answer.object);
            self.update(actions);
        }
    }

    /// Fails the write, unless it can do without the read.
    fn on_read_failed(&mut self, failure: &Failure, actions: &mut Actions) {
        if matches!(failure, Failure::Busy) && self.may_be_turned_away() {
            self.fail_here(actions);
            return self.answer(Err(Failure::Busy), actions);
        }

        // If no reachable replica has all that the client has seen, the store decides whether the write can go ahead.
        let is_left_to_store = matches!(failure, Failure::ContextNotReached);
        if !self.kind.is_conditional() && (is_left_to_store || !self.needs_read()) {
            return self.update(actions);
        }

        self.fail_here(actions);
        self.answer_unavailable(actions);
    }

    /// Keeps what the quorum holds, so that the store gets it together with the write.
    fn note_learnt(&mut self, quorum_object: Object) {
        let findings = &mut self.instructions.findings;
        // `is_weak` would tell the store that the write goes on without having read a majority.
        findings.is_weak = false;

        match &mut findings.learnt {
            Some(learnt) => Arc::make_mut(learnt).merge(quorum_object),
            None => findings.learnt = Some(Arc::new(quorum_object)),
        }
    }

    /// Merges what the quorum holds into this node's store, before the condition is evaluated.
    fn merge_read(&mut self, quorum_object: &Object, now: Now, actions: &mut Actions) {
        if quorum_object.context.is_empty() {
            // The quorum holds nothing, so there is nothing to merge.
            return self.evaluate(actions);
        }

        let step = self.steps.open(self.plan.this, ReplicaTask::MergeRead);
        let key = self.request.key.clone();
        actions.push(Action::MergeHere { step, key, object: quorum_object.encode(), durability: Durability::Fsync });
        // If this node's disk stalls during the sync, the write is handed to another replica.
        self.check_own_sync(now, actions);
    }

    /// Continues with the condition, now that the store holds what the quorum holds.
    pub(super) fn on_read_merged(&mut self, merged: Result<(), StoreError>, now: Now, actions: &mut Actions) {
        match merged {
            Ok(()) if self.is_answered => self.fail_here(actions),
            Ok(()) => self.evaluate(actions),
            Err(error) => self.on_store_error(error, now, actions),
        }
    }

    /// Whether the write should have read a quorum, but may have been stored without the result.
    pub(super) fn has_missed_its_read(&self) -> bool {
        let findings = &self.instructions.findings;
        match self.kind.first_read {
            // The write would have failed without its read.
            FirstRead::ForCondition => return false,
            // The write needed no read, and the store has not asked for one.
            FirstRead::None if !findings.is_final => return false,
            FirstRead::None | FirstRead::Quorum => {}
        }

        let Some(learnt) = &findings.learnt else { return true };

        // If the read has found the receipt of an earlier attempt, the write keeps that attempt's version, which may
        // have been stored without a read.
        learnt.receipts().of(self.identity.write_id).is_some()
    }
}
