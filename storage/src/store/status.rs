//! Reports the state of the store to metrics, health checks and operators.
//!
//! Reads and writes increment the atomic [`Counters`]. [`Store::status`] collects them, together with the state of the
//! disk, the hints and the engine, in a [`StoreStatus`].

use std::sync::atomic::{AtomicU64, Ordering};

use rondo_text::counted;

use super::{Store, StoreError};
use crate::engine::{EngineError, EngineStatus};
use crate::versions::ActorId;

/// The state and counters of the store, for metrics and operators. Totals count since the start.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are clear and end with the unit")]
pub struct StoreStatus {
    /// The storage instance for which this store currently makes dots.
    pub instance: ActorId,
    /// True once [`Store::begin`] has been called, so that the store serves.
    pub serving: bool,
    /// Client writes queued.
    pub updates_total: u64,
    /// Replica writes queued.
    pub merges_total: u64,
    /// Replica writes that brought nothing new.
    pub merges_unchanged_total: u64,
    /// Writes that failed after they were queued.
    pub write_failures_total: u64,
    /// Client writes refused because they would leave too many siblings.
    pub too_many_siblings_total: u64,
    /// Client writes refused because their condition did not hold.
    pub conditions_failed_total: u64,
    /// How often a row or a range was found damaged.
    pub damaged_total: u64,
    /// Damaged rows that were replaced by an intact object.
    pub repaired_total: u64,
    /// Rows of deleted and expired objects that are gone from this disk.
    pub reaped_total: u64,
    /// Expired documents that wait to be reaped, at the last count.
    pub expired_documents: u64,
    pub expired_documents_bytes: u64,
    /// Partitions that may lack writes, so that their reads do not count in a quorum.
    pub untrusted_partitions: usize,
    /// Damaged engines that were moved aside and are still in the data directory.
    pub quarantined_engines: usize,
    /// Partitions whose Merkle tree is ready.
    pub digests_ready: usize,
    /// Partitions without anti-entropy, because the scan for their Merkle tree failed. It is retried.
    pub digests_failed: usize,
    /// Writes of rows that are still in the engine's queue.
    pub pending_writes: usize,
    /// Whether the disk is so full that writes are refused.
    pub low_disk: bool,
    /// Whether a move, a repair or a hint has lately been refused for lack of [room](Store::copy_room_bytes).
    pub are_copies_paused: bool,
    /// Hints stored for other nodes.
    pub hints: u64,
    /// The size of these hints in bytes.
    pub hints_bytes: u64,
    /// Hints stored since the start, including merged ones.
    pub hints_kept_total: u64,
    /// Hints refused because there was no room.
    pub hints_refused_total: u64,
    /// Hints removed after delivery.
    pub hints_delivered_total: u64,
    /// Hints dropped because they were damaged.
    pub hints_lost_total: u64,
    /// `u64::MAX` if the store has no file system.
    pub disk_available_bytes: u64,
    /// The size of the engine's files in bytes.
    pub disk_used_bytes: u64,
    pub engine: EngineStatus,
}

impl StoreStatus {
    /// The [`trouble`](Self::trouble) of a full disk. Members below cluster version 11 recognise it by this
    /// text, so it must not change.
    pub const DISK_FULL: &str = "the disk is nearly full, and writes are refused";

    /// Describes the current problems, or returns `None`. Requests are still served.
    pub fn trouble(&self) -> Option<String> {
        let mut troubles = Vec::new();
        if self.low_disk {
            troubles.push(Self::DISK_FULL.into());
        }
        troubles.extend(self.data_trouble());
        joined(&troubles)
    }

    /// Like [`trouble`](Self::trouble), but leaves out a full disk. It describes only damaged or incomplete data.
    pub fn data_trouble(&self) -> Option<String> {
        let mut troubles = Vec::new();
        if let Some(trouble) = &self.engine.trouble {
            troubles.push(trouble.clone());
        }

        if self.untrusted_partitions > 0 {
            let partitions = counted(self.untrusted_partitions, "partition", "partitions");
            troubles
                .push(format!("{partitions} may be missing writes until the refill from other replicas is complete"));
        }

        if self.digests_failed > 0 {
            let partitions = counted(self.digests_failed, "partition", "partitions");
            troubles.push(format!("{partitions} cannot be read for anti-entropy at the moment"));
        }

        if self.quarantined_engines > 0 {
            let engines = counted(self.quarantined_engines, "damaged engine was", "damaged engines were");
            troubles.push(format!("{engines} moved aside"));
        }

        joined(&troubles)
    }
}

fn joined(troubles: &[String]) -> Option<String> {
    if troubles.is_empty() { None } else { Some(troubles.join("; ")) }
}

/// The live counters behind [`StoreStatus`], whose fields describe them.
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) updates: AtomicU64,
    pub(super) merges: AtomicU64,
    pub(super) unchanged: AtomicU64,
    pub(super) failures: AtomicU64,
    pub(super) too_many_siblings: AtomicU64,
    pub(super) conditions_failed: AtomicU64,
    pub(super) damaged: AtomicU64,
    pub(super) repaired: AtomicU64,
    pub(super) reaped: AtomicU64,
    pub(super) expired_documents: AtomicU64,
    pub(super) expired_bytes: AtomicU64,
}

impl Counters {
    pub(super) fn note_damage(&self) {
        add_one(&self.damaged);
    }

    /// Converts an error of the engine, and counts it if it is damage.
    pub(super) fn damaged_or(&self, error: EngineError) -> StoreError {
        match error {
            EngineError::Damaged(_) => {
                self.note_damage();
                StoreError::Damaged
            }
            other => StoreError::Engine(other),
        }
    }
}

pub(super) fn add_one(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl Store {
    /// The bytes that moves and repairs may add. Negative if the disk is beyond their limit, and `None` if the file
    /// system does not tell its size. Does not wait for the disk.
    ///
    /// A *move* copies a partition to a new replica. Moves and repairs stop before they take the space that clients
    /// need.
    pub fn copy_room_bytes(&self) -> Option<i64> {
        let engine = self.core.engine.status();
        self.core.writes.guard.copies.bytes(engine.data_bytes())
    }

    /// The state and counters of the store.
    pub fn status(&self) -> StoreStatus {
        let core = &self.core;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let engine = core.engine.status();
        let hints = core.hints.counts();

        StoreStatus {
            instance: core.dots.last_instance(),
            serving: core.serving.get().is_some(),
            updates_total: read(&core.counters.updates),
            merges_total: read(&core.counters.merges),
            merges_unchanged_total: read(&core.counters.unchanged),
            write_failures_total: read(&core.counters.failures),
            too_many_siblings_total: read(&core.counters.too_many_siblings),
            conditions_failed_total: read(&core.counters.conditions_failed),
            damaged_total: read(&core.counters.damaged),
            repaired_total: read(&core.counters.repaired),
            reaped_total: read(&core.counters.reaped),
            expired_documents: read(&core.counters.expired_documents),
            expired_documents_bytes: read(&core.counters.expired_bytes),
            untrusted_partitions: core.recovery.eligibility.untrusted().len(),
            quarantined_engines: core.lifecycle.as_ref().map_or(0, |lifecycle| lifecycle.quarantined),
            digests_ready: core.serving.get().map_or(0, |serving| serving.trees.ready()),
            digests_failed: core.serving.get().map_or(0, |serving| serving.trees.failed()),
            pending_writes: core.writes.stripes.pending(),
            low_disk: core.writes.guard.is_low(),
            are_copies_paused: core.writes.guard.copies.are_copies_paused(),
            hints: hints.iter().map(|(_, kept)| kept.count).sum(),
            hints_bytes: hints.iter().map(|(_, kept)| kept.bytes).sum(),
            hints_kept_total: read(&core.hints.counters.kept),
            hints_refused_total: read(&core.hints.counters.refused),
            hints_delivered_total: read(&core.hints.counters.forgotten),
            hints_lost_total: read(&core.hints.counters.lost),
            disk_available_bytes: core.writes.guard.available_bytes(),
            disk_used_bytes: engine.table_bytes + engine.log_bytes,
            engine,
        }
    }
}
