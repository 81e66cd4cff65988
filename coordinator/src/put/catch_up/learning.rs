//! What the coordinator of a write learns from the other owners. The store merges it before it writes.
//!
//! A write that another owner may have carried out reads a quorum first (C17). It then finds the receipt of every attempt that
//! was acknowledged, and a node that is cut off stores nothing that could surface later. The store can ask for such a read too,
//! if it cannot do with its own copy. A write that needs no majority waits only briefly, so that it works on both sides of a
//! partition.
//!
//! Every edit of a document reads first too. What it writes depends on what it finds: the fields to replace, the lifetime, a sum.

use std::sync::Arc;

use rondo_simulation::reached;
use rondo_storage::versions::{CausalContext, Object};

use crate::answer::{Failure, ReadAnswer};
use crate::bucket::QuorumKind;
use crate::put::kind::is_increment;
use crate::put::{LocalState, Task, Write};
use crate::{Action, Actions, Now};

impl Write {
    /// Reads the owners. `missing`: what the client has seen, if this node's store has asked for it.
    pub(crate) fn ask_owners(&mut self, missing: Option<CausalContext>, now: Now, actions: &mut Actions) {
        reached(if missing.is_some() { "documents read before a write" } else { "reads before a write" });
        self.instructions.findings.is_final = missing.is_some();
        self.coordination().local = LocalState::CatchingUp;
        let patience = if self.needs_read() { self.request.deadline } else { now + self.brief_patience(now) };
        let read = self.quorum_read(missing, patience.min(self.request.deadline), now).before_write();
        actions.push(Action::CatchUp(self.steps.open(self.plan.this, Task::Read), Box::new(read)));
    }

    /// Takes the result of that read. Returns false if the write has to fail without it.
    pub(super) fn on_owners_read(&mut self, read: &Result<ReadAnswer, Failure>) -> bool {
        read.iter().for_each(|read| self.note_learnt(Object::clone(&read.object)));
        self.instructions.findings.is_weak &= read.is_err();
        if self.request.quorum == QuorumKind::Sloppy {
            // An earlier attempt is not carried out again, and it may have had no read.
            let findings = &self.instructions.findings;
            let is_incomplete =
                findings.learnt.as_ref().is_none_or(|it| it.receipts().of(self.identity.write_id).is_some());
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
        self.kind.needs_majority && !self.asks_for_room()
    }

    fn note_learnt(&mut self, theirs: Object) {
        match &mut self.instructions.findings.learnt {
            Some(learnt) => Arc::make_mut(learnt).merge(theirs),
            none => *none = Some(Arc::new(theirs)),
        }
    }

    /// The total after an increment. A repetition gets that of the attempt which was carried out.
    pub(crate) fn sum(&mut self) -> Option<i64> {
        is_increment(&self.request.change).then_some(())?;
        let written = Object::decode_verified(&self.coordination().updated.as_ref()?.object).ok()?;
        let change = &self.request.change;
        let told = Some(self.identity.write_id).filter(|&id| id != 0).and_then(|id| written.receipts().of(id)?.sum);
        told.or_else(|| change.edit.as_ref()?.sum_in(&written))
    }
}
