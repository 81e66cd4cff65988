//! Decides when the writer thread hands its memtables to the flush, and when it has to wait for the background threads.
//!
//! The writer inserts rows into the *active* set of memtables, which has one memtable for each keyspace. A *rotation*
//! starts a new, empty set, and the old set then waits for the flush thread to write it to tables. If flushes or merges
//! fall behind, the writer first pauses before each group of batches, and finally waits for them.
//!
//! The writer commits batches in *groups*, and calls `make_room` before each. Rows that are copied from other nodes may
//! bypass the commit log, and only a flush makes these *copies* durable. Say batches 1 to 10 are logged, and 11 to 20
//! are copies. If batch 21 were simply logged, a crash could keep it and lose the copies before it. So `flush_copies`
//! first writes 11 to 20 to tables, and the log then continues at 21.
//!
//! A batch is *published* once readers can see it, and `published()` is the number of the last such batch.
//! `core.table_set` lists the engine's current memtables and tables.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Writer;
use crate::EngineError;
use crate::disk::core::{Core, WAITING_MAX};
use crate::disk::signal::BackgroundWork;

/// Maximum number of memtable sets that wait for the flush while copies bypass the log. It is lower than usual, because
/// the next logged write has to wait until all of them are flushed.
const COPIES_WAITING_MAX: usize = 2;

impl Writer {
    /// Makes room for the next group. Rotates the memtables if they are due for a flush, and pauses or waits if the
    /// background threads are behind.
    pub(super) fn make_room(&mut self) -> Result<(), EngineError> {
        if !self.is_flush_due() {
            self.pause_if_merges_are_behind();
            return Ok(());
        }

        // `blocked_by` names the flush or merge that must be done before another set may wait for the flush.
        let waited = self.wait_while(Core::blocked_by)?;
        self.count_stall(waited);
        self.rotate_memtables();
        Ok(())
    }

    fn is_flush_due(&self) -> bool {
        let options = &self.core.options;

        // If the same keys are written again and again, the log grows although the memtables do not.
        let logged_bytes = self.core.log.bytes_total.load(Ordering::Relaxed) - self.logged_before_active;
        let is_log_long = logged_bytes >= options.log_bytes_max / 2;

        self.active.bytes() >= options.memtable_bytes || is_log_long
    }

    fn pause_if_merges_are_behind(&self) {
        // The pause grows with the number of excess tables in level 0.
        let pause = self.core.pause();
        if !pause.is_zero() {
            std::thread::sleep(pause);
            self.count_stall(pause);
        }
    }

    /// Like [`make_room`](Self::make_room), but lets only [`COPIES_WAITING_MAX`] sets wait for the flush.
    pub(super) fn make_room_for_copies(&mut self) -> Result<(), EngineError> {
        if self.active.bytes() >= self.core.options.memtable_bytes {
            self.wait_while(|core| blocked_by_waiting_sets(core, COPIES_WAITING_MAX))?;
        }
        self.make_room()
    }

    /// Flushes the copies that have bypassed the log, if there are any, and waits until they are in tables.
    pub(super) fn flush_copies(&mut self) -> Result<(), EngineError> {
        let published = self.published();
        let has_unlogged_batches = self.log.last() < published;
        if !has_unlogged_batches {
            return Ok(());
        }

        let waited_for_room = self.wait_while(Core::blocked_by)?;
        self.rotate_memtables();

        // Wait until no set is left to flush.
        let waited_for_flush = self.wait_while(|core| blocked_by_waiting_sets(core, 1))?;
        self.count_stall(waited_for_room + waited_for_flush);

        // The log continues after the sequence numbers of the copies, which are now in tables.
        self.log.skip_to(published);
        Ok(())
    }

    /// Waits for as long as `blocked_by` returns some background work. Returns the time waited, or the error of that
    /// work.
    pub(super) fn wait_while(&self, blocked_by: fn(&Core) -> Option<BackgroundWork>) -> Result<Duration, EngineError> {
        let limit = Duration::from_millis(self.core.options.stall_limit_ms);
        self.core.signal.wait_for_room(limit, || blocked_by(&self.core))
    }

    fn count_stall(&self, waited: Duration) {
        let micros = u64::try_from(waited.as_micros()).unwrap_or(u64::MAX);
        self.core.counters.stall_us.fetch_add(micros, Ordering::Relaxed);
    }

    /// Hands the active memtables to the flush thread and starts new ones, unless they are empty.
    pub(super) fn rotate_memtables(&mut self) {
        if self.active.is_empty() {
            return;
        }

        // The store saves some state with each flush, such as its Merkle trees, which has to match the flushed batches.
        // So tell its `FlushObserver` that these memtables end with the batch `published`. If it returns a row, that
        // row is flushed with them, without being logged.
        let published = self.published();
        if let Some(observer) = self.core.observer.get()
            && let Some(row) = observer.closed(published)
        {
            let snapshots = self.core.snapshots.lock();
            // The memtable keeps the older versions of the row that running scans need.
            let keyspace_snapshots = &snapshots[row.keyspace as usize];
            self.active.insert(published, row, keyspace_snapshots);
        }

        self.active = self.core.table_set.rotate();
        self.logged_before_active = self.core.log.bytes_total.load(Ordering::Relaxed);
        // Wake the flush thread.
        self.core.signal.request();
    }

    /// Starts a flush if the active memtables have at least `bytes_min`, unless the writer would have to wait for room.
    pub(super) fn flush_if_at_least(&mut self, bytes_min: u64) {
        if self.active.bytes() >= bytes_min && self.core.blocked_by().is_none() {
            self.rotate_memtables();
        }
    }

    /// Rotates although the flush is stuck because the disk is full.
    ///
    /// The active memtables then become part of that flush. Their deletes cancel older rows, which can make it small
    /// enough to fit. This may exceed [`WAITING_MAX`], the limit on waiting sets, by one.
    pub(super) fn rotate_beyond_limit(&mut self) {
        let waiting_sets = self.core.table_set.now().waiting().len();
        if waiting_sets <= WAITING_MAX {
            self.rotate_memtables();
        }
    }
}

/// Names the flush as the work to wait for, if at least `sets_min` sets of memtables wait for it.
fn blocked_by_waiting_sets(core: &Core, sets_min: usize) -> Option<BackgroundWork> {
    let waiting_sets = core.table_set.now().waiting().len();
    if waiting_sets >= sets_min { Some(BackgroundWork::Flush) } else { None }
}
