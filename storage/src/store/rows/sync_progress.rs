//! Tracks which of the queued writes are on disk.
//!
//! A row that a read finds is not always durable. There are three kinds of write:
//!
//! ```text
//! kind             visible to reads ("published")   on disk
//! fsync write      after its own fsync              by then
//! interval write   without an fsync                 after the next fsync
//! copy             without an fsync                 after the next fsync; until then maybe not even in the commit log
//! ```
//!
//! A *copy* is a row from a partition transfer. The counters treat it as an interval write. Counters are enough,
//! because an fsync covers all writes that were queued before it. They answer two questions:
//!
//! **May a replica acknowledge a row that it already has, without an fsync?** Say 7 interval writes are queued, then an
//! fsync, then an eighth write. After the fsync, 7 of 8 are synced. The row may be the eighth, so `all_synced` is
//! false.
//!
//! **When may a peer forget a write from this node?** A coordinator sends a write before it has synced it. The peer
//! remembers the write, in order to return it if the coordinator crashes. So each message to a peer carries a numbered
//! *disk report*:
//!
//! 1. A write goes out with report 4.
//! 2. An fsync is queued when `reports_sent` is 5. When it is done, `reports_synced` becomes 5.
//! 3. The next report carries that 5, and the peer forgets the writes that came with reports 0 to 4.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::engine::Durability;
use crate::store::directory::starts::NodeStart;
use crate::store::recovery::disk_report::DiskProgress;

/// Counts the writes that were begun, queued and synced.
#[derive(Debug)]
pub(in crate::store) struct SyncProgress {
    /// See [`total`](Self::total).
    total: AtomicU64,
    /// Whether a copy was begun since [`take_is_copying`](Self::take_is_copying) was last called.
    is_copying: AtomicBool,
    /// The number of interval writes, counted before they are handed to the engine. So it includes every interval write
    /// that a read can see.
    interval_begun: AtomicU64,
    /// The same writes, counted after the engine has queued or refused them. So an fsync that is queued later is sure
    /// to come after all of them.
    interval_queued: AtomicU64,
    /// How many of the queued interval writes an fsync has covered.
    interval_synced: AtomicU64,
    /// The value of `interval_queued` just after the last copy was queued.
    last_copy: AtomicU64,
    /// The highest sequence number of the engine that is known to be on disk. Peers remember it from the disk reports,
    /// which reveals a disk that was replaced by an older copy.
    durable: AtomicU64,
    /// The number of disk reports sent to peers.
    reports_sent: AtomicU64,
    /// The number of disk reports whose writes are on disk. With 5, that is all that was queued before reports 0 to 4.
    reports_synced: AtomicU64,
}

/// What an fsync will cover: the values of two counters from just before it was queued.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct SyncPoint {
    interval_queued: u64,
    reports_sent: u64,
}

impl SyncProgress {
    /// Starts with one outstanding interval write. It stands for the rows that were replayed from the commit log at the
    /// start, which are certain to be on disk only after the first fsync.
    pub(in crate::store) fn new() -> Self {
        Self {
            total: AtomicU64::new(0),
            is_copying: AtomicBool::new(false),
            interval_begun: AtomicU64::new(1),
            interval_queued: AtomicU64::new(1),
            interval_synced: AtomicU64::new(0),
            last_copy: AtomicU64::new(0),
            durable: AtomicU64::new(0),
            reports_sent: AtomicU64::new(0),
            reports_synced: AtomicU64::new(0),
        }
    }

    /// The number of writes with either durability, except for copies.
    pub(in crate::store) fn total(&self) -> u64 {
        self.total.load(Ordering::Acquire)
    }

    /// Call this before a write is queued, and `end` afterwards.
    pub(in crate::store) fn begin(&self, durability: Durability) {
        self.total.fetch_add(1, Ordering::AcqRel);
        if durability == Durability::Interval {
            self.interval_begun.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Like [`begin`](Self::begin), for a copy. A copy is not in the [`total`](Self::total), so it does not trigger the
    /// periodic fsync that follows other writes. The caller that copies asks for a sync itself.
    pub(in crate::store) fn begin_copy(&self) {
        self.is_copying.store(true, Ordering::Relaxed);
        self.interval_begun.fetch_add(1, Ordering::SeqCst);
    }

    /// Like [`end`](Self::end), for a copy.
    pub(in crate::store) fn end_copy(&self) {
        let queued = self.interval_queued.fetch_add(1, Ordering::SeqCst) + 1;
        self.last_copy.fetch_max(queued, Ordering::SeqCst);
    }

    /// Whether some copy is not covered by an fsync yet, and so may exist only in memory. To learn about a row, read
    /// the row first: a copy that arrives between this call and a later read would be missed.
    pub(in crate::store) fn has_unsynced_copies(&self) -> bool {
        self.interval_synced.load(Ordering::SeqCst) < self.last_copy.load(Ordering::SeqCst)
    }

    /// Whether a copy was begun since the last call. The store's periodic tick asks this, and puts off its own writes
    /// while only copies arrive.
    pub(in crate::store) fn take_is_copying(&self) -> bool {
        self.is_copying.swap(false, Ordering::Relaxed)
    }

    /// Call this after the write was queued or refused.
    pub(in crate::store) fn end(&self, durability: Durability) {
        if durability == Durability::Interval {
            self.interval_queued.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Call this before a write with an fsync is queued, and pass the result to `on_synced`.
    pub(in crate::store) fn sync_point(&self) -> SyncPoint {
        SyncPoint {
            interval_queued: self.interval_queued.load(Ordering::SeqCst),
            reports_sent: self.reports_sent.load(Ordering::SeqCst),
        }
    }

    /// Call this when the write with the fsync is done. `published` is the engine's published sequence number.
    pub(in crate::store) fn on_synced(&self, sync_point: SyncPoint, published: u64) {
        self.interval_synced.fetch_max(sync_point.interval_queued, Ordering::SeqCst);
        self.durable.fetch_max(published, Ordering::SeqCst);
        self.reports_synced.fetch_max(sync_point.reports_sent, Ordering::SeqCst);
    }

    /// Creates the disk report for a message that is about to be sent, and counts it as sent. The writes in the message
    /// must already be queued.
    ///
    /// `start` identifies this run of the node. In the result, `turn` is the number of this report, and the writes that
    /// were sent with a report numbered below `confirmed_below` are on disk.
    pub(in crate::store) fn next_disk_report(&self, start: NodeStart) -> DiskProgress {
        // `on_synced` raises `durable` first, and `reports_synced` second. Reading them in the opposite order ensures
        // that `durable` includes the writes of all reports that count as synced.
        let reports_synced = self.reports_synced.load(Ordering::SeqCst);
        let durable = self.durable.load(Ordering::SeqCst);

        let report_number = self.reports_sent.fetch_add(1, Ordering::SeqCst);
        DiskProgress { start, durable, turn: report_number, confirmed_below: reports_synced }
    }

    /// Returns true if everything published is on disk. To learn about a row, read the row first: a write that arrives
    /// between this call and a later read would be missed.
    pub(in crate::store) fn all_synced(&self) -> bool {
        self.interval_synced.load(Ordering::SeqCst) == self.interval_begun.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_fsync_vouches_for_what_was_queued_before_it() {
        let sync_progress = SyncProgress::new();
        assert!(!sync_progress.all_synced(), "the log found at the start may not be on disk");
        let sync_point = sync_progress.sync_point();
        sync_progress.on_synced(sync_point, 1);
        assert!(sync_progress.all_synced());

        sync_progress.begin(Durability::Interval);
        let too_early = sync_progress.sync_point();
        sync_progress.end(Durability::Interval);
        sync_progress.on_synced(too_early, 2);
        assert!(!sync_progress.all_synced());
        sync_progress.on_synced(sync_progress.sync_point(), 3);
        assert!(sync_progress.all_synced());
    }

    #[test]
    fn what_was_queued_before_a_word_is_over_with_the_next_write_that_is_done() {
        let (sync_progress, start) =
            (SyncProgress::new(), NodeStart { counter: 1, instance: crate::versions::ActorId(1) });
        let before = sync_progress.sync_point();
        let earlier = sync_progress.next_disk_report(start);
        sync_progress.on_synced(before, 7);
        let now = sync_progress.next_disk_report(start);
        assert!(now.confirmed_below <= earlier.turn, "another write may have been queued between the two");
        assert_eq!(now.durable, 7);
        sync_progress.on_synced(sync_progress.sync_point(), 8);
        assert!(sync_progress.next_disk_report(start).confirmed_below > earlier.turn);
    }
}
