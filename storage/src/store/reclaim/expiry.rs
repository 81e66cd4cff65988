//! Gives back the space of expired values. An object whose values have expired keeps its versions and their context, so
//! that no older value comes back, but loses the values.
//!
//! Each replica does this by its own clock, but never before the members agree that the time has come. If a replica has
//! dropped a value too early all the same, it comes back from the others.
//!
//! A document stays whole until the replicas [agree](super::reap) on its end, because one of them may have renewed it. It only loses
//! its name and its entries in indexes, so that listings and queries do not read it. Its entry in the index of expiry times stays,
//! and gets its size as a value.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use rondo_ring::Epoch;
use rondo_simulation::reached;
use smallvec::SmallVec;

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
/// Pause in seconds after everything is dropped.
const PAUSE_SECONDS: u64 = 10;
/// Expired documents are counted anew at this average rate, so that a long outage costs no more than a short one.
const COUNTED_PER_SECOND: u64 = 1_000;

/// Goes through the index of expiry times, up to the present.
#[derive(Default)]
pub(in crate::store) struct Expiry {
    /// The next pass begins at this second.
    next_pass: u64,
    /// The second in which a pass last began at the start of the index. The others go on where the last one has ended.
    counted_at: u64,
    done_until_us: u64,
    /// The expired documents that were met since then, and their size.
    documents: u64,
    bytes: u64,
}

impl Job for Expiry {
    /// Expiry times, in µs since 1970.
    type Subject = Range<u64>;
    // Each page ends with a wait for its writes. With short pages, clients could write faster than this pass.
    const PAGE_ROWS: usize = 1_024;

    fn take_due(&mut self, store: &StoreCore) -> Option<Range<u64>> {
        let now = Some(store.clock.seconds()).filter(|now| *now >= self.next_pass)?;
        let until_us = store.dropped_until_us().min(store.buckets.unnoted_expiries_us());
        if now >= self.counted_at + self.documents / COUNTED_PER_SECOND || until_us < self.done_until_us {
            *self = Self { counted_at: now, ..Self::default() };
        }
        Some(std::mem::replace(&mut self.done_until_us, until_us)..until_us)
    }

    fn page(&mut self, store: &Arc<StoreCore>, times: &Range<u64>, cursor: &mut Cursor) -> Result<(), StoreError> {
        self.next_pass = store.clock.seconds() + PAUSE_SECONDS;
        store.check_space(AllowedWrites::Deletes)?;
        // The clock may have been put right since the pass began.
        let until_us = times.end.min(store.dropped_until_us());
        let [from, to] = [times.start, until_us].map(|time| expiry_row(time, &[]));
        let expired = cursor.read(store, Keyspace::Meta, &from, Some(&to))?;
        store.prefetch_expired(&expired);

        for (expiry, size) in &expired {
            let kept = match (size.first_chunk(), Key::from_row(row_expiring(expiry))) {
                // The entry of a damaged row outlives it. Once the replicas have agreed on its expiry, the row is looked up.
                (Some(size), Ok(key)) if !store.is_agreed(&key, expiry) => Some(u64::from_le_bytes(*size)),
                (_, Ok(key)) => store.drop_values(&key, expiry, until_us)?,
                (_, Err(_)) => store.remove_entry(expiry, cursor.generation).map(|()| None)?,
            };
            self.documents += u64::from(kept.is_some());
            self.bytes += kept.unwrap_or(0);
        }
        if expired.is_empty() {
            store.counters.expired_documents.store(self.documents, Ordering::Relaxed);
            store.counters.expired_bytes.store(self.bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    fn postpone(&mut self, _: &StoreCore, _: Range<u64>, error: &StoreError) {
        *self = Self { next_pass: self.next_pass, ..Self::default() };
        tracing::debug!(%error, "expired values are dropped later");
    }
}

impl StoreCore {
    /// Values that had expired at this time, in µs since 1970, are dropped.
    pub(in crate::store) fn dropped_until_us(&self) -> u64 {
        self.clock.agreed_us().saturating_sub(KEPT_FOR_US)
    }

    /// Whether all replicas know that the time of this entry has passed.
    fn is_agreed(&self, key: &Key, expiry: &[u8]) -> bool {
        time_of_expiry(expiry) <= self.serving.get().map(|serving| serving.stable.of(key).expired_us)
    }

    /// Prefetches the rows that a page of the index of expiry times will read.
    fn prefetch_expired(&self, entries: &Rows) {
        let mut whole = Vec::new();
        let mut heads = Vec::new();

        for (expiry, size) in entries {
            let Ok(key) = Key::from_row(row_expiring(expiry)) else { continue };
            if !size.is_empty() && !self.is_agreed(&key, expiry) {
                continue;
            }

            if self.buckets.gate(key.bucket()).holds_documents() || self.indexes.are_maintained_for(key.bucket()) {
                whole.push(key);
            } else {
                heads.push(key);
            }
        }

        prefetch(&*self.engine, whole.iter().map(Key::row), RowPart::Whole);
        prefetch(&*self.engine, heads.iter().map(Key::row), RowPart::Head);
    }

    /// Returns the size of the row if it is a document, which stays.
    fn drop_values(self: &Arc<Self>, key: &Key, expiry: &Bytes, until_us: u64) -> Result<Option<u64>, StoreError> {
        let access = self.access(key, Epoch::ANY, IoMode::Blocking)?;
        let generation = access.session.generation;

        let state = self.stored_state_for(&access, key, OldValues::ExpiredAt(until_us), IoMode::Blocking)?;
        let (replaced, bytes, mut object) = match state {
            StoredState::Found { envelope, object, .. } => (digest_of(&envelope), envelope.len() as u64, object),
            StoredState::Head(head) => (ReplacedRow::Digest(head.digest), head.bytes as u64, head.object),
            // The entry of a row that is gone or unreadable has no other use.
            StoredState::Nothing | StoredState::Unreadable => {
                return self.remove_entry(expiry, generation).map(|()| None);
            }
        };

        let before = IndexEntries::of(&object);
        let has_dropped = object.drop_expired(until_us);

        // If this pass is behind, the replicas have agreed on the row's end already. Reaping it now saves a second read and write, so
        // the pass catches up with clients that write at full speed.
        let is_over = object.is_dead(until_us) && !access.gate.has_ended(&object);
        if is_over && self.may_reap(&access, key, &object) && !self.keeps_settled_row(key, &object) {
            reached("rows reaped at their expiry");
            return self.remove_reaped(access, key, (replaced, before), &object).map(|()| None);
        }

        if object.is_document() && object.is_dead(until_us) {
            // It is reaped or shrunk, once no replica can have a later TTL for it.
            self.add_dead_row(&Bytes::copy_from_slice(key.row()));
            // An earlier release would not give a renewed document its name again.
            if self.features.has_exact_writes() && object.expiries_us().eq(time_of_expiry(expiry)) {
                return self.unlist(&access, (key, &object), expiry, bytes).map(|()| Some(bytes));
            }
        }
        if !has_dropped {
            return self.remove_entry(expiry, generation).map(|()| None);
        }
        let index = IndexChange { before: Some(before), after: IndexEntries::of(&object) };
        let (object, hints) = (object.encode(), SmallVec::new());
        let row = QueuedRow { replaced, object, durability: Durability::Interval, hints, index, cause: Cause::Upkeep };
        self.commit(access, key, row, Box::new(|_| ())).map(|()| None)
    }

    /// Removes the name of an expired document and its entries in indexes, and notes its size.
    fn unlist(
        self: &Arc<Self>,
        access: &KeyAccess<'_>,
        (key, document): (&Key, &Object),
        expiry: &[u8],
        bytes: u64,
    ) -> Result<(), StoreError> {
        let size = Some(Bytes::copy_from_slice(&bytes.to_le_bytes()));
        if self.engine.get(Keyspace::Meta, expiry)? == size {
            return Ok(());
        }
        let mut entries = Batch::from([
            Write { keyspace: Keyspace::Names, key: Bytes::copy_from_slice(&name_row(key.row())), value: None },
            Write { keyspace: Keyspace::Meta, key: Bytes::copy_from_slice(expiry), value: size },
        ]);
        if let Some(indexing) = access.indexing.as_ref().filter(|_| self.indexes.are_lean()) {
            entries.extend(indexing.between(key, [Some(document), None], true));
        }
        self.write_entries(entries, access.session.generation, Durability::Interval)
    }
}
