//! Enforces the limit on the size of all hints (H3). For that it keeps a *ledger* in memory, the [`HintTotals`], with
//! their number, sizes and ages.
//!
//! A new hint is [admitted](HintAccount::admit) before it is queued, and [taken back](HintAccount::take_back) if it is
//! not written. A removed hint counts until its [removal is durable](HintAccount::finish_removal). So the ledger
//! includes every hint that may be on the disk. It also counts the writes in progress, each from `ledger.begin` to
//! `ledger.end`:
//!
//! | write | before it is queued | if it succeeds | if it fails |
//! |---|---|---|---|
//! | a new hint | `admit` adds it | `end_write` | `take_back` subtracts it |
//! | a removal | `begin_removal` | `finish_removal` subtracts the hint | `end_write` |
//!
//! Rarely, stored hints are damaged. The ledger is then *uncertain* until they have been [counted
//! again](HintAccount::count_again). Meanwhile the account assumes that there may be hints for any node and of any age.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::{NodeId, PartitionCount, PartitionId};

use super::ledger::{HintEntry, HintTotals};
use super::omissions::Omissions;
use super::{HintCount, HintRow, QueuedHint, ROWS_AT_ONCE, row};
use crate::engine::{Engine, EngineError, Keyspace};
use crate::store::StoreError;
use crate::store::recovery::backoff::RetrySchedule;
use crate::store::status::add_one;

/// The ledger, limit and counters of a store's hints.
pub(in crate::store) struct HintAccount {
    bytes_max: u64,
    ledger: Mutex<HintTotals>,
    /// True if the ledger matches the stored hints.
    is_certain: AtomicBool,
    /// True while the node is drained or leaving, and so refuses new hints. `admit` reads it while the ledger is
    /// locked.
    pub(super) is_closed: AtomicBool,
    /// The pause after the hints could not be counted.
    backoff: Mutex<RetrySchedule>,
    pub(in crate::store) counters: HintCounters,
    /// The nodes that have missed writes for which no hint is kept, for example for lack of room. Anti-entropy repairs
    /// these nodes instead.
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

        // Omissions are only in memory, and the previous process may have had no room for some hints. So assume that
        // each node for which hints are kept has also missed other writes.
        let omissions = Omissions::default();
        for (target, hints) in ledger.targets() {
            omissions.note(target, hints.oldest_us);
        }

        Self {
            bytes_max,
            ledger: Mutex::new(ledger),
            is_certain: AtomicBool::new(counted.is_ok()),
            is_closed: AtomicBool::new(false),
            backoff: Mutex::default(),
            counters: HintCounters::default(),
            omissions,
        }
    }

    /// Returns true if the ledger includes all hints.
    pub(super) fn is_certain(&self) -> bool {
        self.is_certain.load(Ordering::SeqCst)
    }

    /// Records that some hints were damaged and dropped. This only makes the ledger uncertain: `count_again` finds out
    /// how many are gone.
    pub(in crate::store) fn lose(&self) {
        self.is_certain.store(false, Ordering::SeqCst);
    }

    /// Counts the hints again if some were lost. A count is valid only if no hint is written during it, so several
    /// calls may be needed. Until then, the ledger counts too many. `now` is the store's count of seconds.
    pub(in crate::store) fn count_again(&self, engine: &dyn Engine, now: u64) {
        // `idle_moment` is `None` while a write is in progress, and otherwise the number of writes begun so far. If it
        // is the same after the count, no hint was written in between.
        let idle_before = self.ledger.lock().idle_moment();
        let mut backoff = self.backoff.lock();
        if idle_before.is_none() || self.is_certain() || !backoff.is_over(now) {
            return;
        }

        // The pause applies if this attempt fails. A success resets it.
        *backoff = backoff.longer(now);
        let (counted, Ok(())) = count(engine) else { return };

        // The count may have missed a hint that was written meanwhile.
        let mut ledger = self.ledger.lock();
        if ledger.idle_moment() != idle_before {
            return;
        }

        let lost = ledger.count().saturating_sub(counted.count());
        tracing::warn!(
            lost,
            "hints for other nodes were damaged: anti-entropy will deliver their writes to those nodes"
        );
        self.counters.lost.fetch_add(lost, Ordering::Relaxed);

        ledger.replace(counted);
        *backoff = RetrySchedule::default();
        self.is_certain.store(true, Ordering::SeqCst);
    }

    /// Returns true if there may be hints for the node.
    pub(super) fn may_have(&self, target: NodeId) -> bool {
        !self.is_certain() || self.ledger.lock().has(target)
    }

    /// Adds a hint to the ledger if there is room for its additional bytes. `hint.adds` describes the new hint, and
    /// `hint.removes` the one that it replaces. The write counts as in progress from `ledger.begin` until `ledger.end`.
    pub(super) fn admit(&self, hint: &HintRow) -> Result<(), StoreError> {
        let new_bytes = hint.adds.map_or(0, |entry| entry.bytes);
        let old_bytes = hint.removes.map_or(0, |entry| entry.bytes);
        let growth = new_bytes.saturating_sub(old_bytes);

        let mut ledger = self.ledger.lock();
        let exceeds_limit = growth > 0 && ledger.bytes() + growth > self.bytes_max;
        if exceeds_limit || self.is_closed.load(Ordering::SeqCst) {
            add_one(&self.counters.refused);
            return Err(StoreError::HintsFull);
        }

        ledger.begin();
        if let Some(old) = hint.removes {
            ledger.remove(old);
        }
        if let Some(new) = hint.adds {
            ledger.add(new);
        }

        add_one(&self.counters.kept);
        Ok(())
    }

    /// Call this before the removal of a row is queued.
    pub(super) fn begin_removal(&self) {
        self.ledger.lock().begin();
    }

    /// Ends a write without a change of the ledger. The row was counted when it was admitted, or its removal failed.
    pub(super) fn end_write(&self) {
        self.ledger.lock().end();
    }

    /// Ends the removal of a delivered hint, which is now durable.
    pub(super) fn finish_removal(&self, hint: &QueuedHint) {
        let mut ledger = self.ledger.lock();
        ledger.end();
        if let Some(removed) = hint.removes {
            ledger.remove(removed);
        }
        add_one(&self.counters.forgotten);
    }

    /// When the oldest hint was stored, in µs since 1970, among those of `partition`, or among all if that is `None`.
    /// Returns `None` if there are no hints.
    ///
    /// A tombstone is not reaped while an older hint exists, which could bring the value back. So the result may be too
    /// early, but never too late (H5).
    pub(super) fn oldest(&self, partitions: PartitionCount, partition: Option<PartitionId>) -> Option<u64> {
        // A hint that could not be counted may be of any partition and any age.
        if !self.is_certain() {
            return Some(0);
        }
        self.ledger.lock().oldest(partitions, partition)
    }

    /// Undoes the admission of a hint that was not written. `replaced` is the old hint, which therefore still exists.
    pub(super) fn take_back(&self, admitted: Option<HintEntry>, replaced: Option<HintEntry>) {
        let mut ledger = self.ledger.lock();
        ledger.end();

        // The old hint is added back first. For each slice of the ring, the ledger keeps only a count and the oldest
        // time, and forgets that time when the count reaches 0. In the other order, the count could pass through 0
        // although a hint exists. `oldest` could then be too late, and a tombstone be reaped too early (H5).
        if let Some(replaced) = replaced {
            ledger.add(replaced);
        }
        if let Some(admitted) = admitted {
            ledger.remove(admitted);
        }
    }

    pub(in crate::store) fn counts(&self) -> Vec<(NodeId, HintCount)> {
        self.ledger.lock().targets()
    }
}

/// Counts the hints up to the first error.
fn count(engine: &dyn Engine) -> (HintTotals, Result<(), EngineError>) {
    let mut ledger = HintTotals::default();
    let mut from = Vec::new();
    loop {
        let rows = match engine.scan(Keyspace::Hints, &from, None, ROWS_AT_ONCE) {
            Ok(rows) => rows,
            Err(error) => return (ledger, Err(error)),
        };
        let Some((last, _)) = rows.last() else { return (ledger, Ok(())) };
        // Appending a zero byte gives the smallest row key after the last one.
        from = [last, &[0][..]].concat();

        for entry in rows.iter().filter_map(|(row, value)| entry_of(row, value)) {
            ledger.add(entry);
        }
    }
}

/// The ledger's entry for a stored hint. `None` if its row key or its header is damaged.
fn entry_of(row: &Bytes, value: &[u8]) -> Option<HintEntry> {
    Some(HintEntry {
        target: row::target_of(row)?,
        token: row::token_of(row)?,
        since_us: row::since_us(value)?,
        bytes: (row.len() + value.len()) as u64,
    })
}
