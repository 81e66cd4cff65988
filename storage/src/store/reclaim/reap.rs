//! Removes the rows of deleted and expired objects, once every replica has seen all that they have
//! ([`StableContext`](crate::store::StableContext), S7). No replica waits for another: one that still offers the row, or what it
//! had replaced, is refused. In a bucket that keeps its changes the row stays for that long, and a document shrinks to a tombstone.
//!
//! An index in [`Keyspace::Meta`] names the dead rows. A pass looks through those of one partition whenever the
//! partition's stable context has grown.

use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::{Epoch, PartitionId};
use rondo_simulation::reached;
use smallvec::SmallVec;

use crate::Key;
use crate::engine::{Durability, Keyspace, Write};
use crate::store::buckets::generations::{ConversionStep, Writer};
use crate::store::directory::disk_space::AllowedWrites;
use crate::store::feed::last_change_us;
use crate::store::partitions::merkle::ReplacedRow;
use crate::store::reclaim::removed_receipts::Removal;
use crate::store::rows::index::{IndexChange, IndexEntries, dead_row, row_of_dead};
use crate::store::rows::pass::{Cursor, Job};
use crate::store::rows::prefetch::prefetch;
use crate::store::scan::{IoMode, bounds};
use crate::store::status::add_one;
use crate::store::write::{Cause, KeyAccess, QueuedRow, StoredState, digest_of};
use crate::store::{RowPart, StoreCore, StoreError};
use crate::versions::Object;

/// Goes through the dead rows of one partition.
pub(in crate::store) struct Reaping;

impl Job for Reaping {
    type Subject = PartitionId;
    const PAGE_ROWS: usize = 1_024;

    fn take_due(&mut self, store: &StoreCore) -> Option<PartitionId> {
        store.serving.get()?.stable.take_due()
    }

    fn page(&mut self, store: &Arc<StoreCore>, partition: &PartitionId, cursor: &mut Cursor) -> Result<(), StoreError> {
        store.check_space(AllowedWrites::Deletes)?;
        let (first, last) = store.serving()?.trees.partitions().tokens(*partition);
        let (from, to) = bounds(first, last, None);
        // All tokens are followed by the end of the index.
        let to = dead_row(to.as_deref().unwrap_or(&[u8::MAX; 9]));
        let dead = cursor.read(store, Keyspace::Meta, &dead_row(&from), Some(&to))?;
        let agreed_us = store.serving()?.stable.get(*partition).expired_us;
        let is_kept = |key: &Key, time: &Bytes| {
            time.first_chunk()
                .is_some_and(|time| store.buckets.keeps_dead_row(key, u64::from_le_bytes(*time), agreed_us))
        };

        let mut due = Vec::new();
        for (entry, time) in &dead {
            match Key::from_row(row_of_dead(entry)) {
                Ok(key) if is_kept(&key, time) => {}
                Ok(key) => due.push((key, entry)),
                Err(_) => store.remove_entry(entry, cursor.generation)?,
            }
        }

        prefetch(&*store.engine, due.iter().map(|(key, _)| key.row()), RowPart::Whole);
        for (key, entry) in &due {
            store.reap(key, entry)?;
        }
        Ok(())
    }

    fn postpone(&mut self, store: &StoreCore, partition: PartitionId, error: &StoreError) {
        tracing::debug!(%error, "dead rows are removed later");
        if let Some(serving) = store.serving.get() {
            serving.stable.set_due(partition);
        }
    }
}

impl StoreCore {
    fn reap(self: &Arc<Self>, key: &Key, entry: &Bytes) -> Result<(), StoreError> {
        let (access, state) = self.admit(key, Writer::Background, None, Epoch::ANY, IoMode::Blocking)?;
        let StoredState::Found { envelope, mut object, .. } = state else {
            return self.remove_entry(entry, access.session.generation);
        };
        if object.is_in_use() && !object.is_dead(self.clock.now_us()) {
            return self.list_again(&access, key, &object);
        }
        if !self.may_reap(&access, key, &object) {
            return Ok(());
        }

        let stable = self.serving()?.stable.of(key);
        let (replaced, before) = (digest_of(&envelope), IndexEntries::of(&object));
        let changed_us = last_change_us(&object);
        let Some(changed_us) = changed_us.filter(|time| self.buckets.keeps_dead_row(key, *time, stable.expired_us))
        else {
            return self.remove_reaped(access, key, (replaced, before), &object);
        };
        // The kept changes get the expiry from the document's entry in the index of expiry times, which goes with its fields.
        if object.expiries_us().any(|time| time >= self.buckets.unnoted_expiries_us()) {
            return Ok(());
        }
        if stable.shrink(&mut object) {
            reached("documents shrunk");
            return self.replace_dead(access, key, (replaced, before), Some(&object));
        }
        // With the time in the index, later passes need not read the row.
        let value = Some(Bytes::copy_from_slice(&changed_us.to_le_bytes()));
        let entry = Write { keyspace: Keyspace::Meta, key: Bytes::copy_from_slice(entry), value };
        self.write_entries(SmallVec::from([entry]), access.session.generation, Durability::Interval)
    }

    /// Whether nothing needs the row any more, except perhaps the kept changes.
    pub(super) fn may_reap(&self, access: &KeyAccess<'_>, key: &Key, object: &Object) -> bool {
        // A snapshot may have a value of this key, and a backup finds that through this row.
        if object.register().is_some() && self.registers.has_snapshots() {
            return false;
        }

        // A conversion has yet to copy the receipts, and no client can retry meanwhile.
        if matches!(access.gate.rule.conversion, Some(ConversionStep::Draining | ConversionStep::Copying)) {
            return false;
        }

        let is_settled = self.serving.get().is_some_and(|serving| serving.stable.of(key).can_reap(object));
        is_settled && !object.awaits_retry(self.clock.now_us())
    }

    pub(super) fn remove_reaped(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        key: &Key,
        old_row: (ReplacedRow, IndexEntries),
        object: &Object,
    ) -> Result<(), StoreError> {
        self.note_removal(&access, key, object, Removal::Reaped)?;
        self.replace_dead(access, key, old_row, None)?;
        add_one(&self.counters.reaped);
        Ok(())
    }

    /// Writes all entries of a living object anew, because wrong clocks may have cost a document its name.
    fn list_again(self: &Arc<Self>, access: &KeyAccess<'_>, key: &Key, object: &Object) -> Result<(), StoreError> {
        let of_fields = access.indexing.as_ref().map(|indexing| indexing.between(key, [None, Some(object)], false));
        let (index, mut entries) =
            (IndexChange { before: None, after: IndexEntries::of(object) }, of_fields.unwrap_or_default());
        index.write(&Bytes::copy_from_slice(key.row()), &mut entries);
        self.write_entries(entries, access.session.generation, Durability::Interval)
    }

    /// Replaces a row by a tombstone, or removes it.
    fn replace_dead(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        key: &Key,
        (replaced, before): (ReplacedRow, IndexEntries),
        tombstone: Option<&Object>,
    ) -> Result<(), StoreError> {
        let index = IndexChange { before: Some(before), after: tombstone.map(IndexEntries::of).unwrap_or_default() };
        let (object, hints) = (tombstone.map(Object::encode).unwrap_or_default(), SmallVec::new());
        let row = QueuedRow { replaced, object, durability: Durability::Interval, hints, index, cause: Cause::Upkeep };
        self.commit(access, key, row, Box::new(|_| ()))
    }

    /// Adds an entry of the index that is missing, because it was lost or is older than the index. One for a row that is
    /// alive by now does no harm.
    pub(in crate::store) fn add_dead_row(&self, row: &Bytes) {
        self.add_entry(dead_row(row));
    }

    /// Adds an empty row to [`Keyspace::Meta`], unless it is there.
    pub(in crate::store) fn add_entry(&self, entry: Bytes) {
        if let Ok(None) = self.engine.get(Keyspace::Meta, &entry) {
            let row = Write { keyspace: Keyspace::Meta, key: entry, value: Some(Bytes::new()) };
            // If this fails, the next scan adds it.
            let done = Box::new(|_| ());
            let _ = self.engine.submit(self.engine.generation(), SmallVec::from([row]), Durability::Interval, done);
        }
    }
}
