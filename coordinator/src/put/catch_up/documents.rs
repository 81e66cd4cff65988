//! What the coordinator of a document's write learns from the other owners. The store merges it before it writes.
//!
//! An owner that holds unseen entries returns its document with its acknowledgement. Only if a blind write would have
//! replaced one of them is it carried out a second time. An increment never is.
//!
//! If the store cannot do with its own copy, the owners are read first. A write that needs no majority waits only briefly for
//! that, so that it works on both sides of a partition.

use std::sync::Arc;

use bytes::Bytes;
use rondo_simulation::{mutant, reached};
use rondo_storage::store::Change;
use rondo_storage::versions::document::Action as DocumentAction;
use rondo_storage::versions::{CausalContext, Metadata, Object};

use crate::answer::{Failure, ReadAnswer};
use crate::put::{LocalState, Write};
use crate::{Action, Actions, Now};

impl Write {
    /// Reads the owners, because this node's store lacks something. `missing`: what the client has seen.
    pub(crate) fn ask_owners(&mut self, missing: CausalContext, now: Now, actions: &mut Actions) {
        reached("documents read before a write");
        self.coordination().local = LocalState::CatchingUp;
        let patience =
            if self.needs_majority() { self.request.deadline } else { now + self.options.forward_patience() / 2 };
        let read = self.quorum_read(Some(missing), patience.min(self.request.deadline), now);
        actions.push(Action::CatchUp(Box::new(read)));
    }

    /// Takes the result of that read. Returns false if the write has to fail without it.
    pub(super) fn on_owners_read(&mut self, read: &Result<ReadAnswer, Failure>) -> bool {
        let may_go_on = matches!(read, Ok(_) | Err(Failure::ContextNotReached)) || !self.needs_majority();
        let Some(edit) = self.request.change.edit.as_mut().filter(|_| may_go_on) else { return false };
        edit.learnt = Some(Arc::new(read.as_ref().map(|read| read.object.clone()).unwrap_or_default()));
        true
    }

    /// Takes the document that an owner holds after the write, and notes whether a second round is needed.
    pub(super) fn learn(&mut self, envelope: &Bytes) {
        let written = self.coordination().updated.as_ref().map(|updated| Object::decode_verified(&updated.object));
        let Change { edit: Some(edit), context, condition, .. } = &mut self.request.change else { return };
        let (Some(Ok(written)), Ok(theirs)) = (written, Object::decode(envelope)) else { return };
        let is_blind = context.is_none() && condition.is_none() && !mutant("edits only once");
        let missed = (is_blind && edit.has_missed(&written, &theirs)).then(|| theirs.context.clone());
        Arc::make_mut(edit.learnt.get_or_insert_default()).merge(theirs);
        if let Some(missed) = missed {
            reached("documents with missed fields");
            self.coordination().overwriting.get_or_insert_default().uncovered.join(&missed);
        }
    }

    /// The total after an increment, with all that the owners have told.
    pub(crate) fn sum(&mut self) -> Option<i64> {
        self.request.change.edit.as_ref().filter(|edit| matches!(edit.action, DocumentAction::Add(..)))?;
        let mut known = Object::decode_verified(&self.coordination().updated.as_ref()?.object).ok()?;
        let edit = self.request.change.edit.as_ref()?;
        edit.learnt.iter().for_each(|learnt| known.merge(Object::clone(learnt)));
        edit.sum_in(&known)
    }
}

/// Whether two owners may both carry out the write. An increment without an `Idempotency-Key` would count twice.
pub(crate) fn is_repeatable(change: &Change) -> bool {
    let adds = change.edit.as_ref().is_some_and(|edit| matches!(edit.action, DocumentAction::Add(..)));
    !adds || Metadata::is_chosen_by_client(change.metadata.write_id) || mutant("repeats increments")
}
