//! A background pass that reclaims the space of expired values.
//!
//! It goes through the *expiry index* in [`Keyspace::Meta`]. An *entry* of that index consists of an expiry time and a
//! row key, and normally has an empty value. Take a value that expires at 12:00. The pass reaches its entry at 12:01
//! (`dropped_until_us`), and then does this:
//!
//! - **An ordinary object** loses the value. It keeps the version and its context, so that no older value comes back.
//!   If another replica has renewed the value, repair brings it back.
//! - **A document** must stay whole, because another replica may have given it a longer TTL. It is only *unlisted*:
//!   hidden from listings and queries. Its entry in the expiry index stays, and gets the document's size as its value.
//!   The pass adds up these sizes for the node's status.
//!
//! Later the expiry becomes *agreed*: the replicas have [compared their data](super::reap) since 12:00, so none has a
//! renewal that this one has missed. Only then can the whole row go. That is usually left to the reaping pass. But if
//! this pass is so late that the expiry is already agreed, it reaps the row itself.
//!
//! The pass is a `Job`: `take_due` chooses the range of times for a pass, `page` is called until its cursor reads no
//! more rows, and `postpone` is called if a page fails.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use rondo_ring::Epoch;
use rondo_simulation::reached;
use smallvec::SmallVec;

use super::reap::OldRow;
use crate::Key;
use crate::engine::{Batch, Durability, Keyspace, Rows, Write};
use crate::store::directory::disk_space::AllowedWrites;
use crate::store::partitions::merkle::ReplacedRow;
use crate::store::rows::heads::OldValues;
use crate::store::rows::index::{IndexChange, IndexEntries, expiry_row, name_row, row_expiring, time_of_expiry};
use crate::store::rows::pass::{Cursor, Job};
use crate::store::rows::prefetch::prefetch;
use crate::store::scan::IoMode;
use crate::store::write::{Cause, KeyAccess, QueuedRow, StoredState, digest_of};
use crate::store::{RowPart, StoreCore, StoreError};
use crate::versions::Object;

/// A value is dropped this long after it has expired. Until then, a node whose clock is behind may still return it.
const KEPT_FOR_US: u64 = 60_000_000;
/// The pause between two passes.
const PAUSE_SECONDS: u64 = 10;
/// The unlisted documents are recounted at this average rate: with 60,000 of them, once a minute. They pile up while a
/// member is down, and this limit keeps the work per second the same in a long outage as in a short one.
const COUNTED_PER_SECOND: u64 = 1_000;

/// Goes through the expiry index, up to the present. A pass usually continues where the last one ended. A *recount*
/// begins at the start of the index, and so meets all unlisted documents again.
#[derive(Default)]
pub(in crate::store) struct Expiry {
    /// The next pass begins at this second of the store's clock.
    next_pass: u64,
    /// The second in which the last recount began.
    counted_at: u64,
    /// The expiry time at which the last pass ends, in µs since 1970.
    done_until_us: u64,
    /// The number of unlisted documents that were met since the last recount began.
    documents: u64,
    /// Their total size.
    bytes: u64,
}

impl Job for Expiry {
    /// Expiry times, in µs since 1970.
    type Subject = Range<u64>;
    // Each page ends with a wait for its writes. With short pages, clients could write faster than this pass.
    const PAGE_ROWS: usize = 1_024;

    fn take_due(&mut self, store: &StoreCore) -> Option<Range<u64>> {
        let now = store.clock.seconds();
        if now < self.next_pass {
            return None;
        }

        // Change feeds learn of expiries from the same index. They have read it up to `unnoted_expiries_us`, and later
        // entries must stay.
        let until_us = store.dropped_until_us().min(store.buckets.unnoted_expiries_us());

        // With fewer than 10,000 unlisted documents, every pass is a recount. Resetting `self` makes the pass begin at
        // the time 0, and clears the totals.
        let is_recount_due = now >= self.counted_at + self.documents / COUNTED_PER_SECOND;
        let has_time_gone_back = until_us < self.done_until_us;
        if is_recount_due || has_time_gone_back {
            *self = Self { counted_at: now, ..Self::default() };
        }

        let from_us = self.done_until_us;
        self.done_until_us = until_us;
        Some(from_us..until_us)
    }

    fn page(&mut self, store: &Arc<StoreCore>, times: &Range<u64>, cursor: &mut Cursor) -> Result<(), StoreError> {
        self.next_pass = store.clock.seconds() + PAUSE_SECONDS;
        store.check_space(AllowedWrites::Deletes)?;

        // The clock may have been set back since the pass began.
        let until_us = times.end.min(store.dropped_until_us());
        let from = expiry_row(times.start, &[]);
        let to = expiry_row(until_us, &[]);
        let entries = cursor.read(store, Keyspace::Meta, &from, Some(&to))?;
        store.prefetch_expired(&entries);

        // `noted_size` is the entry's value: empty, or the size of an unlisted document.
        for (entry, noted_size) in &entries {
            let Ok(key) = Key::from_row(row_expiring(entry)) else {
                store.remove_entry(entry, cursor.generation)?;
                continue;
            };

            // Most entries have no size, and go to `drop_values`. An unlisted document is only counted, without a read
            // of its row, until its expiry is agreed. It then goes to `drop_values` too, which removes the entry if the
            // row is gone. Otherwise the entry of a damaged and removed row would stay for ever.
            let unlisted_bytes = match noted_size.first_chunk() {
                Some(size) if !store.is_expiry_agreed(&key, entry) => Some(u64::from_le_bytes(*size)),
                _ => store.drop_values(&key, entry, until_us)?,
            };

            if let Some(bytes) = unlisted_bytes {
                self.documents += 1;
                self.bytes += bytes;
            }
        }

        // An empty page ends the pass, so the totals are complete.
        if entries.is_empty() {
            store.counters.expired_documents.store(self.documents, Ordering::Relaxed);
            store.counters.expired_bytes.store(self.bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    fn postpone(&mut self, _: &StoreCore, _: Range<u64>, error: &StoreError) {
        // The next pass begins at the start of the index.
        *self = Self { next_pass: self.next_pass, ..Self::default() };
        tracing::debug!(%error, "expired values are dropped later");
    }
}

impl StoreCore {
    /// Values that had expired at this time, in µs since 1970, are dropped.
    ///
    /// `agreed_us` is this node's clock, but no later than the time that the members agree on. It is unrelated to an
    /// expiry being agreed.
    pub(in crate::store) fn dropped_until_us(&self) -> u64 {
        self.clock.agreed_us().saturating_sub(KEPT_FOR_US)
    }

    /// Whether the expiry in this entry is *agreed*: the replicas have compared their data since that time, so none has
    /// a renewal that is missing here. `expired_us` in the stable context is the time up to which that holds. False
    /// while the store is not serving, because `None` is less than any time.
    fn is_expiry_agreed(&self, key: &Key, entry: &[u8]) -> bool {
        time_of_expiry(entry) <= self.serving.get().map(|serving| serving.stable.of(key).expired_us)
    }

    /// Prefetches the rows that the pass will read for these entries. Where it can, it takes only a row's *head*, which
    /// is the object without its large values.
    fn prefetch_expired(&self, entries: &Rows) {
        let mut whole = Vec::new();
        let mut heads = Vec::new();

        for (entry, noted_size) in entries {
            let Ok(key) = Key::from_row(row_expiring(entry)) else { continue };

            let is_only_counted = !noted_size.is_empty() && !self.is_expiry_agreed(&key, entry);
            if is_only_counted {
                continue;
            }

            // Documents are always read whole, and the entries in a secondary index are computed from the values.
            if self.buckets.gate(key.bucket()).holds_documents() || self.indexes.are_maintained_for(key.bucket()) {
                whole.push(key);
            } else {
                heads.push(key);
            }
        }

        prefetch(&*self.engine, whole.iter().map(Key::row), RowPart::Whole);
        prefetch(&*self.engine, heads.iter().map(Key::row), RowPart::Head);
    }

    /// Handles one `entry` of the expiry index, for a key whose values may have expired at `until_us`. The first case
    /// that applies decides:
    ///
    /// 1. The row is gone: the entry is removed.
    /// 2. Nothing in the row is alive, and all replicas know that: the row is reaped.
    /// 3. It is an expired document: it is unlisted. Only this case returns a number, the document's size.
    /// 4. It has no expired value: the entry is outdated, and is removed.
    /// 5. The usual case: the row is written back without its expired values.
    fn drop_values(self: &Arc<Self>, key: &Key, entry: &Bytes, until_us: u64) -> Result<Option<u64>, StoreError> {
        // `access` locks the key. This `generation` is the engine's count of failed writes. A batch that names an older
        // count fails too, so nothing is removed on the basis of a write that has failed since.
        let access = self.access(key, Epoch::ANY, IoMode::Blocking)?;
        let generation = access.session.generation;

        // The read may return only the row's *head*, the object without its large values. `replaced` identifies the
        // present row, which the Merkle tree must forget if the row changes.
        let state = self.stored_state_for(&access, key, OldValues::ExpiredAt(until_us), IoMode::Blocking)?;
        let (replaced, row_bytes, mut object) = match state {
            StoredState::Found { envelope, object, .. } => (digest_of(&envelope), envelope.len() as u64, object),
            StoredState::Head(head) => (ReplacedRow::Digest(head.digest), head.bytes as u64, head.object),
            // The entry of a row that is gone or unreadable has no other use.
            StoredState::Nothing | StoredState::Unreadable => {
                self.remove_entry(entry, generation)?;
                return Ok(None);
            }
        };

        // `IndexEntries` are all the small rows by which the store finds an object: those of the expiry index, its name
        // for listings, and the markers for a dead row or an intent.
        let entries_before = IndexEntries::of(&object);
        let has_dropped = object.drop_expired(until_us);

        // A shortcut for a pass that is behind: reap a *dead* row, whose versions are all deleted or expired, at once.
        // That saves a second read and write, so the pass catches up with clients that write at full speed. It does not
        // apply to a row from before the last change of the bucket's mode (`has_ended`).
        let is_dead_in_generation = object.is_dead(until_us) && !access.gate.has_ended(&object);
        // Every replica must have seen the row's end (`may_reap`), and the change feed must not need the row any more
        // (`keeps_settled_row`).
        if is_dead_in_generation && self.may_reap(&access, key, &object) && !self.keeps_settled_row(key, &object) {
            reached("rows reaped at their expiry");
            self.remove_reaped(access, key, OldRow { replaced, entries: entries_before }, &object)?;
            return Ok(None);
        }

        if object.is_document() && object.is_dead(until_us) {
            // This queues the row for the reaping pass, which removes or shrinks the document once its expiry is
            // agreed.
            self.add_dead_row(&Bytes::copy_from_slice(key.row()));

            // A document has one expiry time. If the entry has another, it is outdated, and is removed below.
            let is_only_expiry_time = object.expiries_us().eq(time_of_expiry(entry));
            // Unlisting needs cluster version 8, because earlier releases would not list a renewed document again.
            if self.features.has_exact_writes() && is_only_expiry_time {
                self.unlist(&access, key, &object, entry, row_bytes)?;
                return Ok(Some(row_bytes));
            }
        }

        // The row has no value to drop, so the entry is outdated. `drop_expired` never changes a document.
        if !has_dropped {
            self.remove_entry(entry, generation)?;
            return Ok(None);
        }

        // The usual case: write the object back without its expired values. The index change removes their entries.
        let index = IndexChange { before: Some(entries_before), after: IndexEntries::of(&object) };
        let row = QueuedRow {
            replaced,
            object: object.encode(),
            durability: Durability::Interval,
            hints: SmallVec::new(),
            index,
            cause: Cause::Upkeep,
        };
        self.commit(access, key, row, Box::new(|_| ()))?;
        Ok(None)
    }

    /// Hides an expired document: removes its *name* (the row by which listings find a key) and its entries in
    /// secondary indexes. Also notes its size in `expiry_entry`.
    fn unlist(
        self: &Arc<Self>,
        access: &KeyAccess<'_>,
        key: &Key,
        document: &Object,
        expiry_entry: &[u8],
        row_bytes: u64,
    ) -> Result<(), StoreError> {
        let size = Some(Bytes::copy_from_slice(&row_bytes.to_le_bytes()));
        let is_unlisted = self.engine.get(Keyspace::Meta, expiry_entry)? == size;
        if is_unlisted {
            return Ok(());
        }

        let mut writes = Batch::from([
            Write { keyspace: Keyspace::Names, key: Bytes::copy_from_slice(&name_row(key.row())), value: None },
            Write { keyspace: Keyspace::Meta, key: Bytes::copy_from_slice(expiry_entry), value: size },
        ]);

        // Entries in secondary indexes are removed only once the cluster version rules out the releases that would not
        // restore them for a renewed document (`are_lean`).
        if let Some(indexing) = &access.indexing
            && self.indexes.are_lean()
        {
            // `between` returns the writes that turn the entries of the document into those of no object. `true` says
            // that the document's entries are stored at present.
            writes.extend(indexing.between(key, [Some(document), None], true));
        }

        self.write_entries(writes, access.session.generation, Durability::Interval)
    }
}
