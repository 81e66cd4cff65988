//! Gives back the space of expired values. An object whose values have expired keeps its versions and their context, so
//! that no older value comes back, but loses the values.
//!
//! Each replica does this by its own clock, but never before the members agree that the time has come. If a replica has
//! dropped a value too early all the same, it comes back from the others.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use rondo_ring::Epoch;
use smallvec::{SmallVec, smallvec};

use crate::Key;
use crate::engine::{Batch, Durability, Keyspace, Write};
use crate::store::directory::disk_space::AllowedWrites;
use crate::store::rows::index::{IndexChange, IndexEntries, expiry_row, row_expiring};
use crate::store::rows::pass::{Cursor, Job};
use crate::store::scan::IoMode;
use crate::store::write::{Cause, QueuedRow, StoredState, digest_of};
use crate::store::{Inner, StoreError};

/// A value is dropped this long after it has expired. Until then, a node whose clock is behind may still return it.
const KEPT_FOR_US: u64 = 60_000_000;
/// Pause in seconds after everything is dropped.
const PAUSE_SECONDS: u64 = 10;

/// Goes through the index of expiry times, up to the present.
#[derive(Default)]
pub(in crate::store) struct Expiry {
    /// The next pass begins at this second.
    next_pass: u64,
}

impl Job for Expiry {
    type Subject = ();

    fn take_due(&mut self, store: &Inner) -> Option<()> {
        (store.seconds.now() >= self.next_pass).then_some(())
    }

    fn page(&mut self, store: &Arc<Inner>, (): &(), cursor: &mut Cursor) -> Result<(), StoreError> {
        self.next_pass = store.seconds.now() + PAUSE_SECONDS;
        store.check_space(AllowedWrites::Deletes)?;
        let until_us = store.dropped_until_us();
        let expired = cursor.read(store, Keyspace::Meta, &expiry_row(0, &[]), Some(&expiry_row(until_us, &[])))?;
        expired.iter().try_for_each(|(expiry, _)| match Key::from_row(row_expiring(expiry)) {
            Ok(key) => store.drop_values(&key, expiry, until_us),
            Err(_) => store.remove_entry(expiry, cursor.generation),
        })
    }

    fn postpone(&mut self, _: &Inner, (): (), error: &StoreError) {
        tracing::debug!(%error, "expired values are dropped later");
    }
}

impl Inner {
    /// Values that had expired at this time, in µs since 1970, are dropped.
    pub(in crate::store) fn dropped_until_us(&self) -> u64 {
        self.clock.now_us().min(self.agreed_us.load(Ordering::Relaxed)).saturating_sub(KEPT_FOR_US)
    }

    fn drop_values(self: &Arc<Self>, key: &Key, expiry: &Bytes, until_us: u64) -> Result<(), StoreError> {
        let access = self.access(key, Epoch::ANY, IoMode::Blocking)?;
        let generation = access.session.generation;
        // The entry of a row that is gone or unreadable has no other use.
        let StoredState::Found { envelope, mut object, .. } = self.stored_state(&access, key, IoMode::Blocking)? else {
            return self.remove_entry(expiry, generation);
        };
        if object.is_document() && object.is_dead(until_us) {
            // It is reaped whole, once no owner can have a later lifetime for it.
            self.add_dead_row(&Bytes::copy_from_slice(key.row()));
        }
        let before = Some(IndexEntries::of(&object));
        if !object.drop_expired(until_us) {
            return self.remove_entry(expiry, generation);
        }
        let index = IndexChange { before, after: IndexEntries::of(&object) };
        let (replaced, object, hints) = (digest_of(&envelope), object.encode(), SmallVec::new());
        let row = QueuedRow { replaced, object, durability: Durability::Interval, hints, index, cause: Cause::Upkeep };
        self.commit(access, key, row, Box::new(|_| ()))
    }

    /// Removes an entry of the index for which there is no row any more. `generation`: from before that was known (E6).
    pub(in crate::store) fn remove_entry(self: &Arc<Self>, entry: &Bytes, generation: u64) -> Result<(), StoreError> {
        let row = Write { keyspace: Keyspace::Meta, key: entry.clone(), value: None };
        self.write_entries(smallvec![row], generation, Durability::Interval)
    }

    /// Queues changes of an index. They count as writes in flight, so a pass waits for them.
    pub(in crate::store) fn write_entries(
        self: &Arc<Self>,
        entries: Batch,
        generation: u64,
        durability: Durability,
    ) -> Result<(), StoreError> {
        let (turn, inner) = (self.in_flight.begin(), self.clone());
        let done = Box::new(move |_| inner.in_flight.leave(turn));
        let submitted = self.engine.submit(generation, entries, durability, done);
        submitted.inspect_err(|_| self.in_flight.leave(turn)).map_err(StoreError::from)
    }
}
