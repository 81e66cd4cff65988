//! What the coordinator of a write learns from the other owners. The store merges it before it writes.
//!
//! A write that another owner may have carried out reads a quorum first (C17). It then finds the receipt of every attempt that
//! was acknowledged, and a node that is cut off stores nothing that could surface later. The store can ask for such a read too,
//! if it cannot do with its own copy. A write that needs no majority waits only briefly, so that it works on both sides of a
//! partition.
//!
//! Every edit of a document reads first too. What it writes depends on what it finds: the fields to replace, the lifetime, a sum.

use std::sync::Arc;

use rondo_ring::ClusterVersion;
use rondo_simulation::{mutant, reached};
use rondo_storage::store::Change;
use rondo_storage::versions::document::Action as DocumentAction;
use rondo_storage::versions::{CausalContext, Metadata, Object, Series};

use crate::answer::{Failure, ReadAnswer};
use crate::bucket::QuorumKind;
use crate::put::{LocalState, Origin, Task, Write};
use crate::{Action, Actions, Now};

impl Write {
    /// Whether the write reads a quorum before it begins (C17). The first attempt of a forwarded value saves that round trip:
    /// its time limit ensures that no other attempt comes before it.
    pub(crate) fn reads_first(&self) -> bool {
        let change = &self.request.change;
        let is_first = !matches!(self.request.origin, Origin::Peer { exclusive_until: Now::ZERO, .. });
        let has_key = Metadata::is_chosen_by_client(change.metadata.write_id);
        let may_have_twin = change.metadata.write_id != 0 && (has_key || change.attempt.is_repeated || !is_first);
        (may_have_twin || change.edit.is_some() && !mutant("edits without reading"))
            && self.plan.quorum.required() > 1
            && !mutant("repeats without reading")
    }

    /// Whether a forwarded write may still begin after another owner was asked. Its read then finds the receipt of that attempt.
    /// Otherwise a read that takes longer than the forwarding node waits would fail the write on every owner.
    ///
    /// An attempt that the receipt would not stop keeps its time limit. It could undo what the client has done since.
    pub(crate) fn may_begin_late(&self) -> bool {
        let change = &self.request.change;
        change.request_id().is_some_and(|id| Metadata::is_chosen_by_client(id) || change.edit.is_some())
            && (!change.may_renew_again() || mutant("renews late"))
            && self.reads_first()
            && self.needs_majority()
            && self.plan.scope.view.cluster_version() >= ClusterVersion::EXACT_WRITES
    }

    /// Notes that the write needs no majority, and so may miss the receipts of other owners.
    pub(crate) fn mark_if_weak(&mut self) {
        if !self.needs_majority() {
            self.request.change.findings.is_weak = self.plan.read_set.len() > 1;
            let (attempt, is_from_client) =
                (&mut self.request.change.attempt, matches!(self.request.origin, Origin::Client { .. }));
            // A node may have forwarded the request before this one twice, without its client's knowledge. The owner with the
            // first attempt must keep that receipt (V13). So weak writes form a series of their own, unless they are forwarded.
            attempt.series = attempt.series.filter(|_| is_from_client).map(|it| Series { name: !it.name, ..it });
        }
    }

    /// Reads the owners. `missing`: what the client has seen, if this node's store has asked for it.
    pub(crate) fn ask_owners(&mut self, missing: Option<CausalContext>, now: Now, actions: &mut Actions) {
        reached(if missing.is_some() { "documents read before a write" } else { "reads before a write" });
        self.request.change.findings.is_final = missing.is_some();
        self.coordination().local = LocalState::CatchingUp;
        let patience = if self.needs_read() { self.request.deadline } else { now + self.brief_patience(now) };
        let read = self.quorum_read(missing, patience.min(self.request.deadline), now).before_write();
        actions.push(Action::CatchUp(self.steps.open(self.plan.this, Task::Read), Box::new(read)));
    }

    /// Takes the result of that read. Returns false if the write has to fail without it.
    pub(super) fn on_owners_read(&mut self, read: &Result<ReadAnswer, Failure>) -> bool {
        read.iter().for_each(|read| self.note_learnt(Object::clone(&read.object)));
        self.request.change.findings.is_weak &= read.is_err();
        if self.request.quorum == QuorumKind::Sloppy {
            // An earlier attempt is not carried out again, and it may have had no read.
            let Change { findings, metadata, .. } = &self.request.change;
            let is_incomplete = findings.learnt.as_ref().is_none_or(|it| it.receipts().of(metadata.write_id).is_some());
            self.coordination().is_incomplete = is_incomplete;
        }
        matches!(read, Ok(_) | Err(Failure::ContextNotReached)) || !self.needs_read()
    }

    /// How long the write waits for a read that it can do without. That may reach farther than the write, if time is left.
    fn brief_patience(&self, now: Now) -> Now {
        let of_read = self.timers.reaching(self.plan.anew(self.votes_to_read()).reach()).forward_patience() / 2;
        of_read.min(self.begin_until().saturating_sub(now) / 8 * 7).max(self.timers.forward_patience() / 2)
    }

    fn needs_read(&self) -> bool {
        self.needs_majority() && !self.asks_for_room()
    }

    fn note_learnt(&mut self, theirs: Object) {
        match &mut self.request.change.findings.learnt {
            Some(learnt) => Arc::make_mut(learnt).merge(theirs),
            none => *none = Some(Arc::new(theirs)),
        }
    }

    /// The total after an increment. A repetition gets that of the attempt which was carried out.
    pub(crate) fn sum(&mut self) -> Option<i64> {
        self.request.change.edit.as_ref().filter(|edit| matches!(edit.action, DocumentAction::Add(..)))?;
        let written = Object::decode_verified(&self.coordination().updated.as_ref()?.object).ok()?;
        let change = &self.request.change;
        let told = change.request_id().and_then(|id| written.receipts().of(id)?.sum);
        told.or_else(|| change.edit.as_ref()?.sum_in(&written))
    }
}

/// Whether two owners may both carry out the write. An increment without an `Idempotency-Key` would count twice.
pub(crate) fn is_repeatable(change: &Change) -> bool {
    let adds = change.edit.as_ref().is_some_and(|edit| matches!(edit.action, DocumentAction::Add(..)));
    !adds || Metadata::is_chosen_by_client(change.metadata.write_id) || mutant("repeats increments")
}
