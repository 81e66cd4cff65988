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
use crate::engine::{Durability, Keyspace, Write};
use crate::store::directory::disk_space::AllowedWrites;
use crate::store::rows::in_flight::EarlierWrites;
use crate::store::rows::index::{IndexChange, IndexEntries, expiry_row, row_expiring};
use crate::store::scan::IoMode;
use crate::store::write::{Cause, QueuedRow, StoredState, digest_of};
use crate::store::{Inner, Rebuild, StoreError};

/// A value is dropped this long after it has expired. Until then, a node whose clock is behind may still return it.
const KEPT_FOR_US: u64 = 60_000_000;
/// The number of values dropped per step.
const PAGE_ROWS: usize = 256;
/// Pause in seconds after everything is dropped, or after a failure.
const PAUSE_SECONDS: u64 = 10;

/// The progress through the values that have expired.
#[derive(Debug, Default)]
pub(in crate::store) struct ExpiryPass {
    /// The page whose writes are queued, and the engine's generation before them.
    queued: Option<(EarlierWrites, u64)>,
    /// The entry after which the next page begins. Entries before it are being removed.
    after: Option<Bytes>,
    /// The next pass begins at this second.
    next_pass: u64,
}

impl Inner {
    /// Drops the next values that have expired.
    pub(in crate::store) fn expiry_step(self: &Arc<Self>) -> Rebuild {
        let Some(mut pass) = self.expiry.try_lock() else { return Rebuild::Waiting };
        let now = self.seconds.now();
        if now < pass.next_pass {
            return Rebuild::Finished;
        }
        if pass.queued.is_some_and(|(earlier, _)| !self.in_flight.are_done(earlier)) {
            return Rebuild::Waiting;
        }
        let has_failed = pass.queued.take().is_some_and(|(_, generation)| generation != self.engine.generation());
        match self.drop_expired(&mut pass) {
            Ok(true) if !has_failed => Rebuild::Advanced,
            result => {
                if let Err(error) = result {
                    tracing::debug!(%error, "expired values are dropped later");
                }
                *pass = ExpiryPass { next_pass: now + PAUSE_SECONDS, ..ExpiryPass::default() };
                Rebuild::Finished
            }
        }
    }

    /// Values that had expired at this time, in µs since 1970, are dropped.
    pub(in crate::store) fn dropped_until_us(&self) -> u64 {
        self.clock.now_us().min(self.agreed_us.load(Ordering::Relaxed)).saturating_sub(KEPT_FOR_US)
    }

    /// Queues the next page. Returns whether there was one.
    fn drop_expired(self: &Arc<Self>, pass: &mut ExpiryPass) -> Result<bool, StoreError> {
        self.check_space(AllowedWrites::Deletes)?;
        let (until_us, generation) = (self.dropped_until_us(), self.engine.generation());
        let from = pass.after.as_ref().map_or_else(|| expiry_row(0, &[]), |after| [after, &[0][..]].concat().into());
        let expired = self.engine.scan(Keyspace::Meta, &from, Some(&expiry_row(until_us, &[])), PAGE_ROWS)?;
        let Some((last, _)) = expired.last() else { return Ok(false) };
        for (expiry, _) in &expired {
            match Key::from_row(row_expiring(expiry)) {
                Ok(key) => self.drop_values(&key, expiry, until_us)?,
                Err(_) => self.remove_entry(expiry, generation)?,
            }
        }
        (pass.after, pass.queued) = (Some(last.clone()), Some((self.in_flight.earlier(), generation)));
        Ok(true)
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
        let (turn, inner) = (self.in_flight.begin(), self.clone());
        let done = Box::new(move |_| inner.in_flight.leave(turn));
        let submitted = self.engine.submit(generation, smallvec![row], Durability::Interval, done);
        submitted.inspect_err(|_| self.in_flight.leave(turn)).map_err(StoreError::from)
    }
}
