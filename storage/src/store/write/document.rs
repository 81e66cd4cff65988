//! A client's write of a [document](crate::versions::document).

use super::Writing;
use crate::Key;
use crate::store::{Change, Inner, StoreError, Updated};
use crate::versions::document::{Action, Author, Edit, Footing};
use crate::versions::{CausalContext, Dot, Metadata, Object, Receipt, Receipts};

/// Up to this number of receipts, a node without a quorum keeps those of its increments until all owners have seen them.
const APART_MAX: usize = Receipts::REPEATED_MAX * 3 / 8;

impl Inner {
    /// Refuses an edit that needs what the other owners hold, unless the coordinator has asked them.
    pub(super) fn check_edit(&self, key: &Key, held: &Object, change: &Change, now_us: u64) -> Result<(), StoreError> {
        let Some(edit) = change.edit.as_ref().filter(|_| !change.findings.is_final) else { return Ok(()) };
        let mut missing =
            change.context.clone().filter(|_| !matches!(edit.action, Action::Add(..))).unwrap_or_default();
        self.serving.get().ok_or(StoreError::NotBegun)?.stable.of(key).settle(&mut missing);
        let is_behind =
            !held.context.covers(&missing) || !change.has_read_owners() && edit.needs_other_owners(held, now_us);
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
        let head = self.fresh_dot(session, held, &[dot].into_iter().collect(), now_us)?;
        let author = Author {
            // It is at least the first of the two fresh dots, so it is new for this key.
            dot: Dot { counter: head.counter - 1, ..head },
            head,
            knows_after: session.knows_after,
            now_us,
            expires_us: change.ttl.map_or(0, |ttl| ttl.after(self.clock.latest_us(now_us))),
            seen: change.context.as_ref(),
            metadata: &change.metadata,
            stable: &stable.seen,
            gone: &stable.gone,
            is_apart: Metadata::is_chosen_by_client(change.metadata.write_id) && self.keeps_hints(key),
        };
        let footing = Footing {
            is_exact: self.keeps_receipts(held),
            has_quorum: change.knows_quorum(),
            agreed_us: stable.expired_us,
        };
        let (context, receipt) = held.edit_on(edit, &author, footing)?;
        if let Some(memory) = &mut writing.memory {
            // Both sides of a partition can carry out an increment, and be too busy to remember it until they meet.
            let may_have_twin = receipt.amount.is_some() && author.is_apart && !footing.has_quorum;
            // In a series, the client's next request tells whether the receipt is needed.
            let is_repeated =
                may_have_twin && change.attempt.series.is_none() && memory.receipts.iter().count() < APART_MAX;
            memory.keep(change, Receipt { is_repeated, ..receipt });
            held.set_receipts(&memory.receipts);
        }
        let live = held.live(now_us).next();
        let (siblings, expires_us) = (live.iter().count(), live.map_or(0, |version| version.metadata.expires_us));
        let (object, dot) = (held.encode(), author.head);
        Ok(Updated {
            object,
            dot,
            context,
            siblings,
            modified_us: now_us,
            expires_us,
            hinted: 0,
            has_counters: held.has_counters(),
            citations: held.citations(),
        })
    }
}
