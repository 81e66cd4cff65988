//! Reads the key from a quorum before a write, because the coordinator may have missed an acknowledged write.
//!
//! This is a part of the state machine `Write`. Most writes need no such read. There are four reasons for one:
//!
//! - **A condition** must be evaluated against what a quorum holds (C13).
//! - **A write that may be a retry** must find the receipt of every attempt that was acknowledged (C17). The read also
//!   keeps a node that is cut off from storing a version that could surface later.
//! - **An edit** of a document needs the current fields, TTL or sum.
//! - **The store** has refused the write until a read is made (rare). It may lack a part of a document that the client
//!   has seen, or the key may have so many versions that expired ones must go, and only a quorum can confirm their
//!   expiry.
//!
//! The read is a state machine of its own, `Read`, which the driver runs for the write:
//!
//! ```text
//! read_for_condition -> on_read -> merge_read -> on_read_merged -> evaluate -> update
//! read_replicas      -> on_read -> keep_read_result -----------------------------> update
//! ```
//!
//! The last two are in other files. `evaluate` waits for other nodes that evaluate a condition on the key, and `update`
//! has this node's store make the write's version. `fail_here` records instead that the store will not make it.
//!
//! A conditional write (first line) stores the result of its read first, so that a later request sees every version
//! that a failed condition has reported. Any other write (second line) passes the result to the store together with the
//! write, in `instructions.findings`:
//!
//! | field | tells the store |
//! |---|---|
//! | `learnt` | the merged object that the read has returned |
//! | `is_weak` | no majority was read, so the receipt of an earlier attempt may have been missed |
//! | `is_local` | the majority was that of this site only |
//! | `is_final` | it has had the read that it asked for, and may not ask again |
//!
//! If the read fails, so does a write that has a condition, or whose W is a strict majority. For any other write the
//! read is *optional*: the write waits only briefly and then continues, so that it works on both sides of a network
//! partition.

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
        // Normally one replica evaluates all conditions on a key, but two may do so while nodes disagree on which is
        // up. `for_condition` makes this read reveal the other one, so that the write can wait for it.
        // `excludes_other_evaluators` is false only at old cluster versions, and for a renewal within one site.
        if self.excludes_other_evaluators() {
            read = read.for_condition();
        }
        self.begin_read(Box::new(read), actions);
    }

    /// Reads a quorum for any other reason than a condition.
    ///
    /// `missing` is normally `None`. If this node's store has asked for the read, it is the context that the result
    /// must cover, such as the writes that the client has seen and the store lacks.
    pub(super) fn read_replicas(&mut self, missing: Option<CausalContext>, now: Now, actions: &mut Actions) {
        let is_for_store = missing.is_some();
        reached(if is_for_store { "documents read before a write" } else { "reads before a write" });

        // `is_final` tells the store that it may not ask for another read. Otherwise a context that no replica has
        // would make it ask for ever. The rest of this file reads the flag as "the store has asked for this read".
        self.instructions.findings.is_final = is_for_store;

        let mut deadline = self.request.deadline;
        if !self.is_read_mandatory() {
            deadline = deadline.min(now + self.optional_read_timeout(now));
        }

        // `before_write` makes it a read that repairs no replicas.
        let mut read = self.quorum_read(missing, deadline, now).before_write(self.replicas_to_ask());
        if !is_for_store && self.may_fail_as_busy() {
            // A frugal read fails as busy rather than hold a large object.
            read = read.frugal();
        }
        self.begin_read(Box::new(read), actions);
    }

    /// Whether the write may fail as busy rather than hold a large value in memory.
    ///
    /// This is only for lines of a batch. A batch runs very many at once on the assumption that their values are small,
    /// and marks those as `is_extra`. If one fails as busy, the batch runs it again as an ordinary request. That is
    /// safe only if it has certainly written nothing (`NotApplied`).
    fn may_fail_as_busy(&self) -> bool {
        self.request.change.attempt.is_extra && self.outcome() == Outcome::NotApplied
    }

    /// Whether the read asks all replicas at once, or only as many as its quorum needs.
    fn replicas_to_ask(&self) -> ReplicasToAsk {
        // An optional read has too short a timeout to try another replica after a silent one. The write would then miss
        // the receipts of earlier attempts.
        if !self.is_read_mandatory() {
            return ReplicasToAsk::All;
        }

        // On a retry, some replica is probably silent. If the store has asked for the read (`is_final`), only one
        // replica may have the versions that it lacks.
        if self.identity.is_repeated || self.instructions.findings.is_final {
            return ReplicasToAsk::All;
        }

        ReplicasToAsk::Fastest
    }

    /// Creates the state machine of a strict read of the write's key. With `at_least`, the result must cover that
    /// context, or the read fails with `ContextNotReached`.
    fn quorum_read(&self, at_least: Option<CausalContext>, deadline: Now, now: Now) -> Read {
        // The read has the same replicas as the write, but counts its own votes. `votes_to_read` chooses a quorum that
        // overlaps those of earlier writes: a majority of all replicas, of the client's site, or both. The read goes by
        // this plan, and not by `r` below.
        let plan = self.plan.with_fresh_votes(self.votes_to_read());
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
        // The step number matches the result to this action. `CatchUp` is the action that runs a read.
        let step = self.steps.open(self.plan.this, ReplicaTask::Read);
        actions.push(Action::CatchUp(step, read));
    }

    /// Whether the write fails if a read from `read_replicas` does. That is so if W is a strict majority. The read for
    /// a condition is always mandatory, whatever this returns.
    ///
    /// The rare exception (`reads_to_make_room`) is a `local-quorum` write whose store has asked for a read of all
    /// sites, only to remove expired versions from a key with too many. That write must not depend on the other sites.
    fn is_read_mandatory(&self) -> bool {
        self.kind.needs_majority && !self.reads_to_make_room()
    }

    /// How long the write waits for an optional read.
    ///
    /// A node that has forwarded the write turns to another replica after its `forward_timeout`, and the write must
    /// begin before that. So the read normally gets half of that timeout (`shortest`), in a client's own write too. It
    /// gets more (`wanted`) if it needs more distant replicas than the write does, as far as the time allows
    /// (`longest`).
    fn optional_read_timeout(&self, now: Now) -> Now {
        // `reach` is the round trip to the farthest replica that the read needs. `reaching` gives the timeouts of a
        // request that goes that far. Without distant replicas, `wanted` equals `shortest`.
        let read_distance = self.plan.with_fresh_votes(self.votes_to_read()).reach();
        let wanted = self.timers.reaching(read_distance).forward_timeout() / 2;

        // A forwarded write must begin by `begin_until`; a client's own has no such limit. Leave an eighth of that
        // time, but never wait less than the normal half.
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
        // For a write that comes straight from a client, an `exclusive_until` of zero means that the client has closed
        // its connection. `is_answered` means that the write has already been given its response, such as a timeout.
        let is_abandoned = matches!(self.request.origin, Origin::Client { .. }) && self.exclusive_until == Now::ZERO;
        if self.is_answered || is_abandoned || now >= self.request.deadline {
            self.fail_here(actions);
            return self.time_out(actions);
        }

        let answer = match read {
            Ok(answer) => answer,
            Err(failure) => return self.on_read_failed(&failure, actions),
        };

        // Tell the store if only this site's majority was read, which may lack the writes of other sites.
        self.instructions.findings.is_local = self.reads_only_its_site();
        if self.kind.is_conditional() {
            self.merge_read(&answer.object, now, actions);
        } else {
            self.keep_read_result(*answer.object);
            self.update(actions);
        }
    }

    /// Fails the write, unless it can do without the read.
    fn on_read_failed(&mut self, failure: &Failure, actions: &mut Actions) {
        if matches!(failure, Failure::Busy) && self.may_fail_as_busy() {
            self.fail_here(actions);
            return self.answer(Err(Failure::Busy), actions);
        }

        // `ContextNotReached` means that no reachable replica has all that the client has seen. The store then decides
        // whether the write can go ahead.
        let is_left_to_store = matches!(failure, Failure::ContextNotReached);
        if !self.kind.is_conditional() && (is_left_to_store || !self.is_read_mandatory()) {
            return self.update(actions);
        }

        self.fail_here(actions);
        self.answer_unavailable(actions);
    }

    /// Keeps what the quorum holds, so that the store gets it together with the write.
    fn keep_read_result(&mut self, quorum_object: Object) {
        let findings = &mut self.instructions.findings;
        // `is_weak` warns the store that no majority was read. It starts out set if the write needs no majority.
        findings.is_weak = false;

        // There is an earlier result if the store has asked for a second read.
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
    ///
    /// The write may then have left siblings that it would have replaced, so the response to a sloppy write says that
    /// it was sloppy.
    pub(super) fn has_missed_its_read(&self) -> bool {
        let findings = &self.instructions.findings;
        // `first_read` is the read that was planned when the write began. `is_final` shows one that the store has asked
        // for later.
        match self.kind.first_read {
            // The write would have failed without its read.
            FirstRead::ForCondition => return false,
            // The write needed no read, and the store has not asked for one.
            FirstRead::None if !findings.is_final => return false,
            FirstRead::None | FirstRead::Quorum => {}
        }

        // Without a result, the optional read has failed.
        let Some(learnt) = &findings.learnt else { return true };

        // If the read has found the receipt of an earlier attempt, the write keeps that attempt's version, which may
        // have been stored without a read.
        learnt.receipts().of(self.identity.write_id).is_some()
    }
}
