//! The size of all hints, and the limit for it (H3).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::{NodeId, PartitionCount, PartitionId};

use super::ledger::{HintEntry, Ledger};
use super::omissions::Omissions;
use super::{HintCount, HintRow, QueuedHint, ROWS_AT_ONCE, row};
use crate::engine::{Engine, EngineError, Keyspace};
use crate::store::StoreError;
use crate::store::recovery::backoff::RetrySchedule;
use crate::store::status::add_one;

/// The ledger, limit and counters of a store's hints.
pub(in crate::store) struct HintAccount {
    bytes_max: u64,
    ledger: Mutex<Ledger>,
    /// True if the ledger matches the stored hints.
    is_certain: AtomicBool,
    /// True if no hint is admitted. It is read while the ledger is locked.
    pub(super) is_closed: AtomicBool,
    /// The pause after the hints could not be counted.
    backoff: Mutex<RetrySchedule>,
    pub(in crate::store) counters: HintCounters,
    pub(super) omissions: Omissions,
}

/// Totals since the start.
#[derive(Debug, Default)]
pub(in crate::store) struct HintCounters {
    /// Hints that were stored.
    pub(in crate::store) kept: AtomicU64,
    /// Hints that were refused because there was no room.
    pub(in crate::store) refused: AtomicU64,
    /// Hints that were removed after delivery.
    pub(in crate::store) forgotten: AtomicU64,
    /// Hints that were damaged.
    pub(in crate::store) lost: AtomicU64,
}

impl HintAccount {
    /// Counts the hints in the engine.
    pub(in crate::store) fn open(engine: &dyn Engine, bytes_max: u64) -> Self {
        let (ledger, counted) = count(engine);
        if let Err(error) = &counted {
            tracing::error!(%error, "some hints for other nodes cannot be read: they will be counted again later");
        }
        // The last process may have had no room for further hints.
        let omissions = Omissions::default();
        ledger.targets().into_iter().for_each(|(target, hints)| omissions.note(target, hints.oldest_us));
        let (ledger, counters) = (Mutex::new(ledger), HintCounters::default());
        let (is_certain, is_closed) = (AtomicBool::new(counted.is_ok()), AtomicBool::new(false));
        Self { bytes_max, ledger, is_certain, is_closed, backoff: Mutex::default(), counters, omissions }
    }

    /// Returns true if the ledger includes all hints.
    pub(super) fn is_certain(&self) -> bool {
        self.is_certain.load(Ordering::SeqCst)
    }

    /// Records that some hints were damaged and dropped.
    pub(in crate::store) fn lose(&self) {
        self.is_certain.store(false, Ordering::SeqCst);
    }

    /// Counts the hints again after some were lost. This needs a moment in which no hint is written. Before that, the
    /// ledger counts too many.
    pub(in crate::store) fn count_again(&self, engine: &dyn Engine, now: u64) {
        let (quiet, mut pause) = (self.ledger.lock().idle_moment(), self.backoff.lock());
        if quiet.is_none() || self.is_certain() || !pause.is_over(now) {
            return;
        }
        *pause = pause.longer(now);
        let (counted, Ok(())) = count(engine) else { return };
        let mut ledger = self.ledger.lock();
        if ledger.idle_moment() == quiet {
            let lost = ledger.count().saturating_sub(counted.count());
            tracing::warn!(
                lost,
                "hints for other nodes were damaged: anti-entropy will deliver their writes to those nodes"
            );
            self.counters.lost.fetch_add(lost, Ordering::Relaxed);
            ledger.replace(counted);
            *pause = RetrySchedule::default();
            self.is_certain.store(true, Ordering::SeqCst);
        }
    }

    /// Returns true if there may be hints for the node.
    pub(super) fn may_have(&self, target: NodeId) -> bool {
        !self.is_certain() || self.ledger.lock().has(target)
    }

    /// Adds a row to the ledger if there is room for its additional bytes.
    pub(super) fn admit(&self, change: &HintRow) -> Result<(), StoreError> {
        let bytes = |entry: &Option<HintEntry>| entry.map_or(0, |entry| entry.bytes);
        let more = bytes(&change.adds).saturating_sub(bytes(&change.removes));
        let mut ledger = self.ledger.lock();
        if more > 0 && ledger.bytes() + more > self.bytes_max || self.is_closed.load(Ordering::SeqCst) {
            add_one(&self.counters.refused);
            return Err(StoreError::HintsFull);
        }
        ledger.begin();
        change.removes.into_iter().for_each(|entry| ledger.remove(entry));
        change.adds.into_iter().for_each(|entry| ledger.add(entry));
        add_one(&self.counters.kept);
        Ok(())
    }

    /// Call this before the removal of a row is queued.
    pub(super) fn begin_removal(&self) {
        self.ledger.lock().begin();
    }

    /// Ends a write without a change of the ledger. The row was counted when it was admitted, or its removal failed.
    pub(super) fn end(&self) {
        self.ledger.lock().end();
    }

    /// Ends the removal of a delivered hint, which is now durable.
    pub(super) fn removed(&self, hint: &QueuedHint) {
        let mut ledger = self.ledger.lock();
        ledger.end();
        hint.removes.into_iter().for_each(|entry| ledger.remove(entry));
        add_one(&self.counters.forgotten);
    }

    /// The time when the oldest hint of the partition, or of all partitions, was stored.
    pub(super) fn oldest(&self, partitions: PartitionCount, partition: Option<PartitionId>) -> Option<u64> {
        // A hint that could not be counted may be of any partition and any age.
        if self.is_certain() { self.ledger.lock().oldest(partitions, partition) } else { Some(0) }
    }

    /// Takes back a row that was admitted but not written.
    pub(super) fn take_back(&self, hint: &QueuedHint) {
        let mut ledger = self.ledger.lock();
        ledger.end();
        // In the other order, the slice could seem empty in between, and forget the age of another hint (H5).
        hint.removes.into_iter().for_each(|entry| ledger.add(entry));
        hint.adds.into_iter().for_each(|entry| ledger.remove(entry));
    }

    pub(in crate::store) fn counts(&self) -> Vec<(NodeId, HintCount)> {
        self.ledger.lock().targets()
    }
}

/// Counts the hints up to the first error.
fn count(engine: &dyn Engine) -> (Ledger, Result<(), EngineError>) {
    let (mut ledger, mut from) = (Ledger::default(), Vec::new());
    loop {
        let rows = match engine.scan(Keyspace::Hints, &from, None, ROWS_AT_ONCE) {
            Ok(rows) => rows,
            Err(error) => return (ledger, Err(error)),
        };
        let Some((last, _)) = rows.last() else { return (ledger, Ok(())) };
        from = [last, &[0][..]].concat();
        rows.iter().filter_map(|(row, value)| entry_of(row, value)).for_each(|entry| ledger.add(entry));
    }
}

fn entry_of(row: &Bytes, value: &[u8]) -> Option<HintEntry> {
    let target = row.get(..16)?.try_into().ok().map(u128::from_be_bytes)?;
    let (token, since_us) = (row::token_of(row)?, row::since(value)?);
    Some(HintEntry { target: NodeId(target), token, bytes: (row.len() + value.len()) as u64, since_us })
}
