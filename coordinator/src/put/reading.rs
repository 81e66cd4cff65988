//! The read before a write. The coordinator may have missed a write that other replicas have acknowledged.
//!
//! - **A condition** is judged against what a quorum holds (C13). The store merges that first, so that a later request sees
//!   whatever a refusal has reported.
//! - **A write that may have a duplicate** finds the receipt of every attempt that was acknowledged (C17). And a node that is cut off
//!   stores nothing that could surface later.
//! - **An edit** finds the fields to replace, the TTL, or a sum.
//! - **The store** asks for a read if it cannot do with its own copy: it lacks what the client has seen of a document, or a key is
//!   so full that only a quorum can say what may go.
//!
//! A write that needs no majority waits only briefly, so that it works on both sides of a network partition.

use std::sync::Arc;

use rondo_simulation::reached;
use rondo_storage::engine::Durability;
use rondo_storage::store::StoreError;
use rondo_storage::versions::{CausalContext, Object};

use super::kind::FirstRead;
use super::{Origin, Phase, Task, Write};
use crate::answer::{Failure, Outcome, ReadAnswer};
use crate::bucket::QuorumKind;
use crate::consistency_level::ConsistencyLevel;
use crate::get::{Asks, Read, ReadRequest};
use crate::plan::Fallbacks;
use crate::{Action, Actions, Now};

impl Write {
    /// Reads what a quorum holds, before the condition is judged.
    pub(super) fn read_for_condition(&mut self, now: Now, actions: &mut Actions) {
        let mut read = self.quorum_read(None, self.request.deadline, now);
        if self.excludes_other_evaluators() {
            read = read.for_condition();
        }
        self.begin_read(Box::new(read), actions);
    }

    /// Reads the replicas. `missing`: what the client has seen, if this node's store has asked for the read.
    pub(super) fn read_replicas(&mut self, missing: Option<CausalContext>, now: Now, actions: &mut Actions) {
        reached(if missing.is_some() { "documents read before a write" } else { "reads before a write" });
        // The store may ask once. Otherwise a context that no replica has would make it ask for ever.
        self.instructions.findings.is_final = missing.is_some();
        let deadline = self.request.deadline;
        let until = if self.needs_read() { deadline } else { deadline.min(now + self.brief_patience(now)) };
        let (asks, is_frugal) = (self.replicas_to_ask(), missing.is_none() && self.may_be_turned_away());
        self.begin_read(
            Box::new(self.quorum_read(missing, until, now).before_write(asks).frugal_if(is_frugal)),
            actions,
        );
    }

    /// Whether the write is an extra line of a batch, which gets an ordinary attempt if this one has certainly written nothing.
    fn may_be_turned_away(&self) -> bool {
        self.request.change.attempt.is_extra && self.outcome() == Outcome::NotApplied
    }

    fn replicas_to_ask(&self) -> Asks {
        // The write would go on without the receipts that a hedge had no time left to bring.
        let waits_briefly = !self.needs_read();
        // Mostly a replica is silent, or has what the others lack.
        let follows_setback = self.identity.is_repeated || self.instructions.findings.is_final;
        if waits_briefly || follows_setback { Asks::All } else { Asks::Fastest }
    }

    fn quorum_read(&self, at_least: Option<CausalContext>, deadline: Now, now: Now) -> Read {
        let (write, r, plan) = (&self.request, ConsistencyLevel::Quorum, self.plan.anew(self.votes_to_read()));
        let request = ReadRequest {
            key: write.key.clone(),
            n: write.n,
            r,
            quorum: QuorumKind::Strict,
            at_least,
            unsettled: None,
            siblings_bytes_max: None,
            deadline,
        };
        Read::new(request, plan, Fallbacks::default(), &self.timers.options, now)
    }

    fn begin_read(&mut self, read: Box<Read>, actions: &mut Actions) {
        self.phase.enter_before_version(Phase::Reading);
        actions.push(Action::CatchUp(self.steps.open(self.plan.this, Task::Read), read));
    }

    /// Whether the write fails if its read does.
    fn needs_read(&self) -> bool {
        self.kind.needs_majority && !self.asks_for_room()
    }

    /// How long the write waits for a read that it can do without. That may reach farther than the write, if time is left.
    fn brief_patience(&self, now: Now) -> Now {
        let of_read = self.timers.reaching(self.plan.anew(self.votes_to_read()).reach()).forward_patience() / 2;
        of_read.min(self.begin_until().saturating_sub(now) / 8 * 7).max(self.timers.forward_patience() / 2)
    }

    /// Goes on with the result of the read.
    pub(super) fn on_read(&mut self, read: Result<ReadAnswer, Failure>, now: Now, actions: &mut Actions) {
        // This node freezes during the read. Its client gives up, and writes a newer value through another node. If the write
        // began when this node wakes, it would replace that value (C12).
        let is_abandoned = matches!(self.request.origin, Origin::Client { .. }) && self.exclusive_until == Now::ZERO;
        if self.is_answered || is_abandoned || now >= self.request.deadline {
            self.fail_here(actions);
            return self.time_out(actions);
        }
        if read.is_ok() {
            self.instructions.findings.is_local = self.reads_only_its_site();
        }
        match (read, self.kind.is_conditional()) {
            (Ok(answer), true) => self.merge_read(&answer.object, now, actions),
            (Ok(answer), false) => {
                self.note_learnt(*answer.object);
                self.update(actions);
            }
            (Err(Failure::Busy), _) if self.may_be_turned_away() => {
                self.fail_here(actions);
                self.answer(Err(Failure::Busy), actions);
            }
            // No replica within reach has all that the client has seen. The store decides whether the write can do without.
            (Err(Failure::ContextNotReached), false) => self.update(actions),
            (Err(_), false) if !self.needs_read() => self.update(actions),
            (Err(_), _) => {
                self.fail_here(actions);
                self.answer_unavailable(actions);
            }
        }
    }

    fn note_learnt(&mut self, theirs: Object) {
        let findings = &mut self.instructions.findings;
        findings.is_weak = false;
        match &mut findings.learnt {
            Some(learnt) => Arc::make_mut(learnt).merge(theirs),
            none => *none = Some(Arc::new(theirs)),
        }
    }

    /// Merges what the quorum holds into this node's store.
    fn merge_read(&mut self, theirs: &Object, now: Now, actions: &mut Actions) {
        if theirs.context.is_empty() {
            return self.evaluate(actions);
        }
        let (step, key) = (self.steps.open(self.plan.this, Task::MergeRead), self.request.key.clone());
        actions.push(Action::MergeHere { step, key, object: theirs.encode(), durability: Durability::Fsync });
        self.check_own_sync(now, actions);
    }

    /// Goes on to the condition, now that the store holds what the quorum holds.
    pub(super) fn on_read_merged(&mut self, merged: Result<(), StoreError>, now: Now, actions: &mut Actions) {
        match merged {
            Ok(()) if self.is_answered => self.fail_here(actions),
            Ok(()) => self.evaluate(actions),
            Err(error) => self.on_store_error(error, now, actions),
        }
    }

    /// Whether the write has gone on without all that its read was to find.
    pub(super) fn has_missed_its_read(&self) -> bool {
        let findings = &self.instructions.findings;
        let has_tried = match self.kind.first_read {
            FirstRead::None => findings.is_final,
            FirstRead::Quorum => true,
            // The write would have failed.
            FirstRead::ForCondition => false,
        };
        // An earlier attempt is not carried out again, and it may have had no read.
        let is_retry = |learnt: &Arc<Object>| learnt.receipts().of(self.identity.write_id).is_some();
        has_tried && findings.learnt.as_ref().is_none_or(is_retry)
    }
}
