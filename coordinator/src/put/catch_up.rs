//! Versions that the coordinator of a write lacks, although other owners have acknowledged them.
//!
//! Before it judges a condition, the coordinator reads what a quorum holds, and merges that into its own store. It may
//! have missed an acknowledged write.
//!
//! A write that several owners may carry out reads a quorum first as well (`learning.rs`). The rest of this page is about all
//! others.
//!
//! A blind write replaces all earlier versions, including those that its coordinator did not hold. A client that writes
//! through one node after another can be faster than the merges between them. So each owner returns with its
//! acknowledgement the versions that it kept beside the new one. Every write that was acknowledged before is among
//! them, because two quorums share an owner. The write covers these versions in a second round, and the client is
//! answered after that. Versions that an owner reports after the answer are ignored, because they may have been written
//! later.
//!
//! If another node may be carrying out the same request, or if the client has given up, the client may already have
//! written again. So a write covers nothing after the time for which its client certainly waits for this node.
//!
//! Two concurrent PUTs must not erase each other. The later one covers the earlier one as it is. The earlier one is
//! written again with a later dot. A DELETE covers everything as it is.
//!
//! Until then, and for ever if their second rounds race as well, both PUTs are stored. So their versions are marked as plain
//! overwrites, of which readers get only the latest (docs/decisions/0071-overwrites-and-lifetimes.md).

pub(crate) mod learning;

use bytes::Bytes;
use rondo_ring::{Liveness, NodeId};
use rondo_storage::engine::Durability;
use rondo_storage::store::{StoreError, Updated};
use rondo_storage::versions::{CausalContext, Conflict};
use smallvec::SmallVec;

use super::additions::Rewrite;
use super::kind::Rivals;
use super::{Coordination, LocalState, Origin, Task, Write};
use crate::answer::{Failure, Outcome, ReadAnswer};
use crate::bucket::QuorumKind;
use crate::consistency_level::ConsistencyLevel;
use crate::get::{Read, ReadRequest};
use crate::message::ReplicaReply;
use crate::plan::{Fallbacks, Owner, Plan};
use crate::{Action, Actions, Now};

impl Write {
    /// Reads what a quorum holds, before the condition is judged.
    pub(crate) fn catch_up(&mut self, now: Now, actions: &mut Actions) {
        self.coordination().local = LocalState::CatchingUp;
        let read = self.quorum_read(None, self.request.deadline, now);
        actions.push(Action::CatchUp(self.steps.open(self.plan.this, Task::Read), Box::new(read)));
    }

    /// Creates a read of what a majority of the owners holds.
    fn quorum_read(&self, at_least: Option<CausalContext>, deadline: Now, now: Now) -> Read {
        let (write, r, plan) = (&self.request, ConsistencyLevel::Quorum, self.plan.anew(self.votes_to_read()));
        let request =
            ReadRequest { key: write.key.clone(), n: write.n, r, quorum: QuorumKind::Strict, at_least, deadline };
        Read::new(request, plan, Fallbacks::default(), |_| None, &self.timers.options, now)
    }

    /// Merges what the quorum holds into this node's store.
    pub(crate) fn on_caught_up(&mut self, read: Result<ReadAnswer, Failure>, now: Now, actions: &mut Actions) {
        // A client that has given up may have gone on through another node, for example while this one was frozen.
        let is_abandoned = matches!(self.request.origin, Origin::Client { .. }) && self.exclusive_until == Now::ZERO;
        if self.answered || is_abandoned || now >= self.request.deadline {
            self.coordination().local = LocalState::NotStored;
            return self.time_out(actions);
        }
        if read.is_ok() {
            self.note_reach_of_read();
        }
        if !self.kind.is_conditional() && self.on_owners_read(&read) {
            return self.update(actions);
        }
        match read {
            Ok(ReadAnswer { object, .. }) if object.context.is_empty() => self.update(actions),
            Ok(ReadAnswer { object, .. }) => {
                let (key, object) = (self.request.key.clone(), object.encode());
                let step = self.steps.open(self.plan.this, Task::MergeRead);
                actions.push(Action::MergeHere { step, key, object, durability: Durability::Fsync });
            }
            Err(_) => {
                self.coordination().local = LocalState::NotStored;
                // An owner that was asked before this node may have carried out the write.
                let outcome = self.coordination().outcome();
                self.answer(Err(self.plan.quorum.unavailable(outcome)), actions);
            }
        }
    }

    /// Judges the condition and writes, now that this node's store holds what the quorum holds.
    pub(crate) fn on_catch_up_merged(&mut self, merged: Result<(), StoreError>, now: Now, actions: &mut Actions) {
        match merged {
            Ok(()) if !self.answered => self.update(actions),
            Ok(()) => self.coordination().local = LocalState::NotStored,
            Err(error) => self.on_store_error(error, now, actions),
        }
    }

    /// Records the versions that an owner kept beside the write. The write covers them, or its answer counts them.
    pub(crate) fn note_concurrent(&mut self, reply: &ReplicaReply) {
        let ReplicaReply::MergedConcurrent(concurrent) = reply else { return };
        if self.answered || self.is_fallback() {
            return;
        }
        let is_hidden = self.instructions.is_overwrite || self.request.change.conflict == Conflict::Lww;
        let is_rewritten = self.coordination().overwriting.as_ref().is_some_and(|it| it.rewrite.is_some());
        if self.kind.rivals == Rivals::Siblings || is_rewritten && !is_hidden {
            let unseen = &mut self.coordination().unseen_siblings;
            *unseen = concurrent.values.max(*unseen);
            return;
        }
        if self.kind.rivals != Rivals::ReplacedInSecondRound {
            return;
        }
        let overwriting = self.coordination().overwriting.get_or_insert_default();
        if !overwriting.has_begun {
            overwriting.uncovered.join(&concurrent.dots);
        }
    }

    /// Returns the state after this node's store has refused the write, or has failed to make it durable. If that was
    /// the second round, the version of the first one may be durable here, and owners that missed it get a hint.
    pub(crate) fn local_after_failure(&mut self) -> LocalState {
        match &mut self.coordination().overwriting {
            Some(overwriting) if overwriting.has_begun && overwriting.is_first_durable => {
                overwriting.has_failed = true;
                LocalState::Durable
            }
            _ => LocalState::NotStored,
        }
    }

    /// Begins the second round if there are versions to cover. Called once the first round has W acknowledgements.
    /// Returns false if the write can be answered with success now.
    pub(crate) fn cover_concurrent(&mut self, now: Now, actions: &mut Actions) -> bool {
        if self.answered || self.coordination().overwriting.is_none() {
            return false;
        }
        let is_exclusive = now < self.exclusive_until;
        // A fallback does not report what the owner holds. Sloppy quorums need not share a node anyway.
        let is_sloppy = !self.fallbacks.asked().is_empty();
        let (needs_majority, is_delete) = (self.kind.needs_majority, self.request.change.value.is_none());
        let coordination = self.coordination();
        let (Some(overwriting), Some(updated)) = (&mut coordination.overwriting, &mut coordination.updated) else {
            return false;
        };
        let uncovered = std::mem::take(&mut overwriting.uncovered);
        let is_earlier = uncovered.is_above(updated.dot);
        if overwriting.has_begun || uncovered.is_empty() {
            return false;
        }
        coordination.is_incomplete = is_sloppy || !is_exclusive;
        if is_sloppy {
            return false;
        }
        if !is_exclusive {
            // Success would tell the client that these versions are gone.
            let fails = is_delete || needs_majority;
            if fails {
                self.answer(Err(self.plan.quorum.unavailable(Outcome::Unknown)), actions);
            }
            return fails;
        }
        let is_rewritten = is_earlier && !is_delete;
        overwriting.has_begun = true;
        overwriting.is_first_durable = coordination.local == LocalState::Durable;
        if !is_rewritten {
            updated.cover(&uncovered);
        }
        overwriting.first_object = updated.object.clone();
        self.steps.outdate(|_| true);
        self.plan.quorum.reset_votes();
        if is_rewritten {
            self.rewrite(&uncovered, actions);
        } else {
            self.resend(now, actions);
        }
        self.renew_hints(is_rewritten);
        true
    }

    /// Prepares new hints for the owners that missed the first round, because their hints lack what the second one adds.
    /// A rewrite has those for owners that are down in its own batch.
    fn renew_hints(&mut self, is_rewritten: bool) {
        let Plan { this, quorum, .. } = &self.plan;
        let in_batch = |owner: &Owner| is_rewritten && owner.liveness == Liveness::Down;
        let missed = self.plan.write_set().filter(|owner| owner.node != *this && quorum.has_failed(owner.node));
        let missed: SmallVec<[NodeId; 7]> = missed.filter(|owner| !in_batch(owner)).map(|owner| owner.node).collect();
        let coordination = self.coordination();
        coordination.hinted = 0;
        coordination.missed_owners = SmallVec::from_slice(&missed);
        if let Some(updated) = &mut coordination.updated {
            updated.hinted = 0;
        }
    }

    /// Sends the same version again, with a context that covers more.
    fn resend(&mut self, now: Now, actions: &mut Actions) {
        let coordination = self.coordination();
        coordination.local = LocalState::Committing;
        let Some(Updated { object, .. }) = &coordination.updated else { return };
        let object = object.clone();
        self.send_to_others(&object, now, actions);
        self.merge_here(object, actions);
    }

    /// Merges the write into this node's store again.
    pub(crate) fn merge_here(&mut self, object: Bytes, actions: &mut Actions) {
        self.plan.quorum.ask(self.plan.this);
        let (key, durability) = (self.request.key.clone(), self.request.change.durability);
        actions.push(Action::MergeHere { step: self.steps.open(self.plan.this, Task::Merge), key, object, durability });
    }

    /// Writes a new version. Its dot is later than those of all versions that it replaces, this write's first one
    /// included.
    fn rewrite(&mut self, rivals: &CausalContext, actions: &mut Actions) {
        if let Coordination { updated: Some(first), overwriting: Some(overwriting), .. } = self.coordination() {
            let mut context = first.context.clone();
            context.join(rivals);
            overwriting.rewrite = Some(Rewrite { first: first.dot, context });
        }
        self.update(actions);
    }
}
