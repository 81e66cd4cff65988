//! A client's write of a [document](crate::versions::document).

use super::Writing;
use crate::Key;
use crate::store::{Change, Inner, StoreError, Updated};
use crate::versions::document::{Action, Author, Edit};
use crate::versions::{CausalContext, Metadata, Object};

impl Inner {
    /// Refuses an edit that needs what the other owners hold, unless the coordinator has asked them.
    pub(super) fn check_edit(&self, key: &Key, held: &Object, change: &Change, now_us: u64) -> Result<(), StoreError> {
        let Some(edit) = change.edit.as_ref().filter(|_| !change.attempt.is_final) else { return Ok(()) };
        let mut missing =
            change.context.clone().filter(|_| !matches!(edit.action, Action::Add(..))).unwrap_or_default();
        self.serving.get().ok_or(StoreError::NotBegun)?.stable.of(key).settle(&mut missing);
        let is_behind = !held.context.covers(&missing) || edit.needs_other_owners(held, now_us);
        if is_behind { Err(StoreError::Behind(missing)) } else { Ok(()) }
    }

    /// Applies an edit to the document.
    pub(super) fn change_document(
        &self,
        key: &Key,
        held: &mut Object,
        edit: &Edit,
        mut writing: Writing<'_>,
    ) -> Result<Updated, StoreError> {
        let Writing { change, session, stable, now_us, .. } = writing;
        let dot =
            self.fresh_dot(session, held, change.context.as_ref().unwrap_or(&CausalContext::default()), now_us)?;
        let author = Author {
            dot,
            head: self.fresh_dot(session, held, &[dot].into_iter().collect(), now_us)?,
            knows_after: session.knows_after,
            now_us,
            expires_us: change.ttl.map_or(0, |ttl| ttl.after(now_us)),
            seen: change.context.as_ref(),
            metadata: &change.metadata,
            stable: &stable.seen,
            gone: &stable.gone,
            is_apart: Metadata::is_chosen_by_client(change.metadata.write_id) && self.keeps_hints(key),
        };
        let context = held.edit(edit, &author)?;
        writing.sign(held, author.head, if let Action::Add(_, amount) = edit.action { Some(amount) } else { None });
        let live = held.live(now_us).next();
        let (siblings, expires_us) = (live.iter().count(), live.map_or(0, |version| version.metadata.expires_us));
        let (object, dot) = (held.encode(), author.head);
        Ok(Updated { object, dot, context, siblings, modified_us: now_us, expires_us, hinted: 0 })
    }
}
