//! A background pass that reaps *dead* rows: those whose versions are all deleted or have expired.
//!
//! A tombstone must stay while some replica may have missed the delete, or the old value would come back. So each
//! partition has a [`StableContext`](crate::store::StableContext) (`stable` below): the writes that every replica has
//! seen, and a time that every member's clock has passed (`expired_us`). For example:
//!
//! 1. A client deletes a key. Replicas A and B store the tombstone, while C is down.
//! 2. C returns and gets the tombstone. Later the stable context grows to cover the delete.
//! 3. Each replica removes the row by itself (S7).
//! 4. An old hint brings the deleted value to A. The stable context says that A has seen this value, and yet A has no
//!    row. So A knows that the value was deleted, and drops it.
//!
//! In a bucket with a change feed, a dead row stays for as long as the feed retains its last change, because a new
//! replica learns of that change only by copying the row. An expired document still has its fields, so it is shrunk to
//! a tombstone for that time.
//!
//! The pass finds the dead rows through an index in [`Keyspace::Meta`], the store's bookkeeping. An *entry* of it has
//! the key `dead_row(row key)`. Its value is empty, or the time of the row's last change if the row stays for a change
//! feed. An entry can be outdated, so `reap` reads the row and then does one of these:
//!
//! | the row | `reap` |
//! |---|---|
//! | is gone | removes the entry |
//! | is alive again | rewrites the row's index entries, which removes this one |
//! | may still be needed by a replica, a retry, a backup or a conversion | waits for a later pass |
//! | is needed only by the change feed | shrinks a document, or notes the time in the entry |
//! | is not needed (the usual case) | removes the row |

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

/// A row key that sorts after every token, because a token has eight bytes.
pub(in crate::store) const AFTER_ALL_TOKENS: [u8; 9] = [u8::MAX; 9];

/// What has to be known about a row in order to replace or remove it.
pub(super) struct OldRow {
    /// What the row contributes to its Merkle tree.
    pub(super) replaced: ReplacedRow,
    /// Its entries in the store's own indexes, such as its *name*, by which listings find the key.
    pub(super) entries: IndexEntries,
}

/// The background job that goes through the dead rows of one partition, whenever its stable context has grown.
///
/// `take_due` chooses the partition, `page` is called until its cursor reads no more entries, and `postpone` is called
/// if a page fails.
pub(in crate::store) struct Reaping;

impl Job for Reaping {
    type Subject = PartitionId;
    const PAGE_ROWS: usize = 1_024;

    fn take_due(&mut self, store: &StoreCore) -> Option<PartitionId> {
        store.serving.get()?.stable.take_due()
    }

    fn page(&mut self, store: &Arc<StoreCore>, partition: &PartitionId, cursor: &mut Cursor) -> Result<(), StoreError> {
        store.check_space(AllowedWrites::Deletes)?;

        // Read the next page of the partition's entries. They are sorted by token, like the rows. `bounds` gives the
        // range of row keys, which has no end for the last partition.
        let (first_token, last_token) = store.serving()?.trees.partitions().tokens(*partition);
        let (from, to) = bounds(first_token, last_token, None);
        let to = dead_row(to.as_deref().unwrap_or(&AFTER_ALL_TOKENS));
        let entries = cursor.read(store, Keyspace::Meta, &dead_row(&from), Some(&to))?;
        // All replicas agree that this time has passed. A change feed's retention is measured against it.
        let agreed_us = store.serving()?.stable.get(*partition).expired_us;

        let mut due = Vec::new();
        for (entry, noted_time) in &entries {
            let Ok(key) = Key::from_row(row_of_dead(entry)) else {
                // The entry is damaged: it names no valid key. `generation` is the engine's count of write failures
                // from before the read, and not a bucket's generation. The engine rejects the write if the count has
                // risen since.
                store.remove_entry(entry, cursor.generation)?;
                continue;
            };

            // The entry shows that the change feed still needs the row, so the row is not even read.
            if let Some(changed_us) = noted_time.first_chunk()
                && store.buckets.keeps_dead_row(&key, u64::from_le_bytes(*changed_us), agreed_us)
            {
                continue;
            }
            due.push((key, entry));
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
    /// Removes the row of a key if nothing needs it any more. `entry` is the key's entry in the index of dead rows.
    fn reap(self: &Arc<Self>, key: &Key, entry: &Bytes) -> Result<(), StoreError> {
        // Locks the key and reads its row. `None` says that no object comes from another node, and `Epoch::ANY` that no
        // change of the topology can make this work outdated.
        let (access, state) = self.admit(key, Writer::Background, None, Epoch::ANY, IoMode::Blocking)?;
        let StoredState::Found { envelope, mut object, .. } = state else {
            // There is no readable row, so only the entry is removed. `generation` is the engine's count of write
            // failures.
            return self.remove_entry(entry, access.session.generation);
        };

        // The entry is outdated if the key has been written or renewed since. `is_in_use` means that the object has a
        // value or a transaction's intent. That alone is not enough, because an expired document keeps its fields.
        let is_alive = object.is_in_use() && !object.is_dead(self.clock.now_us());
        if is_alive {
            return self.rewrite_index_entries(&access, key, &object);
        }
        if !self.may_reap(&access, key, &object) {
            return Ok(());
        }

        let stable = self.serving()?.stable.of(key);
        let old_row = OldRow { replaced: digest_of(&envelope), entries: IndexEntries::of(&object) };

        // The row goes now, unless the bucket's change feed still retains its last change. The rest of this function is
        // only for that case.
        let changed_us = match last_change_us(&object) {
            Some(changed_us) if self.buckets.keeps_dead_row(key, changed_us, stable.expired_us) => changed_us,
            _ => return self.remove_reaped(access, key, old_row, &object),
        };

        // Wait if the change feed has yet to record this row's expiry. A background job does that, and has come as far
        // as `unnoted_expiries_us`. It finds rows through the index of expiry times, from which shrinking would remove
        // this one.
        if object.expiries_us().any(|time| time >= self.buckets.unnoted_expiries_us()) {
            return Ok(());
        }
        // `shrink` drops the fields of a dead document, and returns false if there was nothing to drop.
        if stable.shrink(&mut object) {
            reached("documents shrunk");
            return self.replace_dead(access, key, old_row, Some(&object));
        }

        // With the time in the index, later passes need not read the row.
        let value = Some(Bytes::copy_from_slice(&changed_us.to_le_bytes()));
        let entry = Write { keyspace: Keyspace::Meta, key: Bytes::copy_from_slice(entry), value };
        self.write_entries(SmallVec::from([entry]), access.session.generation, Durability::Interval)
    }

    /// Whether nothing needs the row any more, except perhaps the change feed.
    pub(super) fn may_reap(&self, access: &KeyAccess<'_>, key: &Key, object: &Object) -> bool {
        // A backup's snapshot may still have a value for this register. The backup finds its keys by scanning the
        // present rows, so it would miss that value without this row.
        if object.register().is_some() && self.registers.has_snapshots() {
            return false;
        }

        // The bucket is being converted between eventual and linearizable, and the conversion has yet to copy the row's
        // receipts. Clients cannot retry during the conversion, so the receipts must last until after it.
        if matches!(access.gate.rule.conversion, Some(ConversionStep::Draining | ConversionStep::Copying)) {
            return false;
        }

        // `can_reap`: all versions are deleted, or have expired by the slowest member's clock, and every replica has
        // seen all the row's writes and receipts.
        let is_dead_everywhere = self.serving.get().is_some_and(|serving| serving.stable.of(key).can_reap(object));
        // The row stays while a retry may still need its receipts.
        is_dead_everywhere && !object.awaits_retry(self.clock.now_us())
    }

    /// Removes a row that [may be reaped](Self::may_reap).
    ///
    /// The row's receipts go with it, so a late retry of its writes could no longer be recognised. `note_removal`
    /// therefore records how recent they were, and such a retry is refused instead of being written again.
    pub(super) fn remove_reaped(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        key: &Key,
        old_row: OldRow,
        object: &Object,
    ) -> Result<(), StoreError> {
        self.note_removal(&access, key, object, Removal::Reaped)?;
        self.replace_dead(access, key, old_row, None)?;
        add_one(&self.counters.reaped);
        Ok(())
    }

    /// Rewrites all index entries of a live object, so that listings and queries find it. With wrong clocks, the expiry
    /// pass may have taken a document for expired, and removed those entries.
    fn rewrite_index_entries(
        self: &Arc<Self>,
        access: &KeyAccess<'_>,
        key: &Key,
        object: &Object,
    ) -> Result<(), StoreError> {
        // `between` returns the writes to secondary indexes for a change from no object to this one. `false` says that
        // no entry is sure to be stored already.
        let mut writes = match &access.indexing {
            Some(indexing) => indexing.between(key, [None, Some(object)], false),
            None => SmallVec::new(),
        };

        // The store's own indexes follow. `before: None` means that their present entries are unknown.
        let index = IndexChange { before: None, after: IndexEntries::of(object) };
        index.write(&Bytes::copy_from_slice(key.row()), &mut writes);

        self.write_entries(writes, access.session.generation, Durability::Interval)
    }

    /// Replaces a row by a tombstone, or removes it if `tombstone` is `None`.
    fn replace_dead(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        key: &Key,
        old_row: OldRow,
        tombstone: Option<&Object>,
    ) -> Result<(), StoreError> {
        let (entries, envelope) = match tombstone {
            Some(tombstone) => (IndexEntries::of(tombstone), tombstone.encode()),
            // An empty envelope removes the row.
            None => (IndexEntries::default(), Bytes::new()),
        };

        let row = QueuedRow {
            replaced: old_row.replaced,
            object: envelope,
            durability: Durability::Interval,
            hints: SmallVec::new(),
            index: IndexChange { before: Some(old_row.entries), after: entries },
            // Watches are not told of upkeep.
            cause: Cause::Upkeep,
        };
        self.commit(access, key, row, Box::new(|_| ()))
    }

    /// Adds a row to the index of dead rows, unless it is there. An entry can be missing because it was lost, or
    /// because the row is older than the index. An entry for a row that is alive by now does no harm.
    pub(in crate::store) fn add_dead_row(&self, row: &Bytes) {
        self.add_entry(dead_row(row));
    }

    /// Adds an index entry with this key and an empty value to [`Keyspace::Meta`], unless it is there.
    pub(in crate::store) fn add_entry(&self, entry: Bytes) {
        let Ok(None) = self.engine.get(Keyspace::Meta, &entry) else { return };

        // A failure is ignored. The next scan that rebuilds the partition's Merkle tree adds missing entries.
        let row = Write { keyspace: Keyspace::Meta, key: entry, value: Some(Bytes::new()) };
        let done = Box::new(|_| ());
        let _ = self.engine.submit(self.engine.generation(), SmallVec::from([row]), Durability::Interval, done);
    }
}
