//! The parts that reads and writes of rows share: the locks of keys, the source of dots, the clocks, the entries that
//! are stored beside each row, the cache of recent values, and the count of writes in flight.
//!
//! Each submodule has one of these parts. [`WritePath`] holds those that every write passes through, and decides
//! whether the disk has room for a write.

pub(super) mod clock;
pub(super) mod heads;
pub(super) mod in_flight;
pub(super) mod index;
pub(super) mod large_json;
pub(super) mod observer;
pub(super) mod pass;
pub(super) mod prefetch;
pub(super) mod session;
pub(super) mod sibling_sizes;
pub(super) mod stripes;
pub(super) mod sync_progress;
pub(super) mod value_cache;

use std::sync::{Arc, OnceLock};

use super::directory::disk_space::{AllowedWrites, DiskGuard};
use super::reclaim::removed_receipts::RemovedReceipts;
use crate::engine::Engine;
use in_flight::InFlightWrites;
use observer::WriteObserver;
use stripes::Stripes;
use sync_progress::SyncProgress;
use value_cache::ValueCache;

/// What a write of a row passes through on its way to the engine, and what it updates when it is done.
pub(super) struct WritePath {
    /// Decides which writes the disk still has room for.
    pub(super) guard: DiskGuard,
    /// The locks of the keys, with the writes that are still in the engine's queue. The next write of a key builds on
    /// those (S1).
    pub(super) stripes: Stripes,
    /// Lets a caller wait for the writes that began before it.
    pub(super) in_flight: InFlightWrites,
    /// What is known of the receipts that were removed with their rows.
    pub(super) removed_receipts: RemovedReceipts,
    /// Which writes have reached the disk.
    pub(super) sync_progress: SyncProgress,
    /// The envelopes that were written or read lately.
    pub(super) value_cache: ValueCache,
    /// Passes writes on to the watches.
    observer: OnceLock<Arc<dyn WriteObserver>>,
}

impl WritePath {
    /// `counter` is the highest counter that an earlier process is known to have used in a dot.
    pub(super) fn new(guard: DiskGuard, value_cache: ValueCache, counter: u64) -> Self {
        Self {
            guard,
            stripes: Stripes::new(counter),
            in_flight: InFlightWrites::default(),
            removed_receipts: RemovedReceipts::default(),
            sync_progress: SyncProgress::new(),
            value_cache,
            observer: OnceLock::new(),
        }
    }

    /// The observer of all writes, if one has been set.
    pub(super) fn observer(&self) -> Option<&Arc<dyn WriteObserver>> {
        self.observer.get()
    }

    /// Whether the disk has room for this kind of write. New values must leave a *reserve* of free space, which deletes
    /// may use.
    pub(super) fn has_room(&self, engine: &dyn Engine, needed: AllowedWrites) -> bool {
        // The kinds are ordered: `Nothing` < `Deletes` < `Everything`. A write that needs `Nothing` always has room.
        let is_allowed = self.guard.allowed() >= needed;
        match needed {
            AllowedWrites::Everything => is_allowed && !engine.is_short_of_space(),
            AllowedWrites::Deletes => is_allowed || self.lets_deletes_use_whole_reserve(engine),
            AllowedWrites::Nothing => true,
        }
    }

    /// Whether a delete may go ahead although the guard refuses deletes.
    ///
    /// The default reserve exists only for the engine, so the engine decides how much of it deletes may take. If the
    /// operator has set a larger reserve, it is meant for other programs too, and deletes must not use it up.
    fn lets_deletes_use_whole_reserve(&self, engine: &dyn Engine) -> bool {
        // `share_bytes` is the size of the default reserve.
        engine.has_room_for_deletes() && self.guard.reserve_bytes() <= self.guard.share_bytes()
    }
}
