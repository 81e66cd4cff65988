//! The engine's background threads, which flush memtables and merge tables.
//!
//! The engine is an LSM tree with four separate maps, the *keyspaces*. A *set* of memtables has one for each:
//!
//! ```text
//! active set --full--> waiting sets --flush--> new tables --merge--> deeper levels
//! ```
//!
//! - The flush thread ([`flush_loop`]) writes the waiting sets to tables. Large values go to separate *value tables*,
//!   to which the rows point. The thread then releases the *segments* (files) of the commit log that only had those
//!   rows.
//! - The compaction threads ([`merge_loop`]) each serve some keyspaces. They merge tables into deeper levels. They also
//!   run a `Reclaimer`, which rewrites tables in which many rows are overwritten or deleted.
//!
//! Each thread sleeps until `core.signal.request()` wakes it, or for at most a second. Work that fails loses no data,
//! and is tried again when the thread next wakes. `core.table_set.now()` returns the current memtables and tables.
//!
//! An *erasure*, which rids all files of replaced and removed rows, also rewrites tables, but on its caller's thread.

mod erasure;
mod garbage;
mod merges;
mod new_tables;
mod reclaim;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use parking_lot::MutexGuard;

pub(super) use self::erasure::{Erasing, Erasure};
use self::new_tables::NewTables;
use self::reclaim::Reclaimer;
use super::core::Core;
use super::memtable::Memtables;
use super::merge_iterator::MergeIterator;
use super::signal::BackgroundWork;
use super::spares::LogDemand;
use super::table::{Codec, WriteBack};
use crate::{EngineError, Keyspace};

/// The body of the flush thread. Returns when the engine stops.
pub(super) fn flush_loop(core: &Core) {
    // Predicts how many bytes the log will write soon.
    let mut demand = LogDemand::new(Instant::now());
    let mut requests_seen = 0;

    loop {
        let must_stop = core.signal.wait_for_work(&mut requests_seen);
        if must_stop {
            return;
        }

        if !core.table_set.now().waiting().is_empty() {
            attempt_flush(core);
        }
        // This does something only after a start with a damaged commit log. The manifest, the file that lists all
        // tables, then has a flag for the damage. Once the store (the engine's user) has accepted the loss, this clears
        // the flag, so that the next start does not report it again.
        if let Err(error) = core.table_set.persist_given_up_log_damage() {
            tracing::warn!(%error, "the manifest could not be written; the engine will retry");
        }
        release_log(core, &mut demand);

        // Record whether the memtables are too large to be flushed to the remaining disk space (an *overdraft*), which
        // is rare. The engine then still accepts deletes, because they make the flush smaller.
        //
        // The check must run between flushes. What a running flush has written would count twice, as used space and as
        // part of the memtables.
        core.measure_space();
        core.space.check_overdraft();
    }
}

/// Flushes the waiting memtables, and tells the other threads how that has ended.
fn attempt_flush(core: &Core) {
    // Publish the lowest table id that this flush can use, or `u64::MAX` while none runs. The `Reclaimer` leaves tables
    // from that id on alone. Otherwise this could happen:
    //
    // 1. The flush is still writing value table 8.
    // 2. The `Reclaimer` joins the value tables 7 and 9. The result stands for the whole range of ids from 7 to 9.
    // 3. Rows that point to table 8 look for their values there, and do not find them.
    core.flushing_from.store(core.table_set.next_id(), Ordering::SeqCst);
    let is_flushed = attempt(core, BackgroundWork::Flush, || flush(core));
    core.flushing_from.store(u64::MAX, Ordering::SeqCst);

    if is_flushed {
        core.counters.flushes.fetch_add(1, Ordering::Relaxed);
        // Wakes the compaction threads for the new tables.
        core.signal.request();
    } else if would_fit_with_later_writes(core) {
        // Rare: the flush has failed, and a smaller one would fit on the disk. This asks the writer thread to add the
        // active set to the waiting ones, so that the next attempt includes its deletes.
        core.wants_smaller_flush.store(true, Ordering::Relaxed);
    }
}

/// True if the flush would be smaller, and would fit on the disk, if it included the active set.
///
/// For example, the waiting sets hold 100 MB and the disk has 50 MB free. If the active set deletes 80 MB of those
/// rows, a flush of both writes only 20 MB.
///
/// The engine accepts a write only if its flush has room. So this is needed only if another program has filled the
/// disk, or an earlier release without that check.
fn would_fit_with_later_writes(core: &Core) -> bool {
    let available = core.measure_space().available;
    let contents = Arc::clone(&core.table_set.now());

    let bytes_with_active = flushed_bytes(&contents.memtables);
    let bytes_without_active = flushed_bytes(contents.waiting());
    bytes_with_active < bytes_without_active && bytes_with_active < available
}

/// Returns the size of the keys and values that a flush of these memtables writes.
fn flushed_bytes(sets: &[Arc<Memtables>]) -> u64 {
    let mut bytes = 0;
    for keyspace in Keyspace::ALL {
        for row in newest_rows(sets, keyspace).flatten() {
            bytes += row.payload_bytes();
        }
    }
    bytes as u64
}

/// Returns the newest row of each key in these memtables, which must be ordered newest first.
fn newest_rows(sets: &[Arc<Memtables>], keyspace: Keyspace) -> MergeIterator<'_> {
    // The arguments select all keys, and the latest version of each.
    let sources = sets.iter().map(|memtables| memtables.of(keyspace).source(&[], None, u64::MAX));
    MergeIterator::new(sources)
}

/// Takes the segments whose writes are all in tables out of the log. Their files are kept for reuse as *spares*, but
/// only as many as the log will soon need, and only while the disk has ample room.
fn release_log(core: &Core, demand: &mut LogDemand) {
    let last_batch_in_tables = core.table_set.released.load(Ordering::Acquire);
    core.log.release(last_batch_in_tables);

    let logged_bytes = core.log.bytes_total.load(Ordering::Relaxed);
    let demand_bytes = demand.update(logged_bytes, Instant::now());
    // `ample` is the free space that can be used without coming near the reserve that is kept for deletes.
    let bytes_max = core.options.log_bytes_max.min(core.measure_space().ample());
    core.log.trim_spares(demand_bytes, bytes_max);
}

/// Writes the waiting memtables to one table for each keyspace. Large values go to separate *value tables*.
fn flush(core: &Core) -> Result<(), EngineError> {
    let waiting = core.table_set.now().waiting().to_vec();

    // Usually all rows are in the log too. But rows that are copied in bulk from another node may bypass it, and then
    // have higher sequence numbers than the log's last row. No later write is logged until they are flushed, so that a
    // crash cannot lose such a row and keep a later write.
    let has_unlogged_rows = waiting.iter().any(|memtables| memtables.highest_sequence() > core.log.written());
    // `Gently` syncs the table in small pieces, so that it does not delay the syncs of the log. A flush of unlogged
    // rows has no such syncs to delay, and keeps writes waiting, so it runs at full speed.
    let write_back = if has_unlogged_rows { WriteBack::AtFullSpeed } else { WriteBack::Gently };
    // Only tables that are likely to last are compressed. An ordinary flushed table is soon merged. Copied rows arrive
    // in key order, so their tables move to deeper levels without being rewritten.
    let codec = if has_unlogged_rows { Codec::Lz4 } else { Codec::Plain };

    let mut new_tables = NewTables::new(core, write_back);
    let mut tables = [const { None }; 4];
    for keyspace in Keyspace::ALL {
        // Without a size limit there is one table, or none if the keyspace has no rows.
        let mut written = new_tables.write(keyspace, codec, u64::MAX, newest_rows(&waiting, keyspace))?;
        tables[keyspace as usize] = written.pop();
    }

    // The store uses this call to save its Merkle trees, just before the new tables become current.
    if let Some(observer) = core.observer.get() {
        observer.flushing();
    }
    // Replaces the waiting memtables with the new tables, for readers and in the manifest. `values` lists the new value
    // tables.
    new_tables.commit(|values| core.table_set.commit_flush(waiting, tables, values))
}

/// The body of a compaction thread, which serves these keyspaces. Returns when the engine stops.
pub(super) fn merge_loop(core: &Core, keyspaces: &[Keyspace]) {
    let mut reclaimers: Vec<_> = keyspaces.iter().map(|&keyspace| Reclaimer::new(core, keyspace)).collect();
    let mut requests_seen = 0;

    loop {
        let must_stop = core.signal.wait_for_work(&mut requests_seen);
        if must_stop {
            return;
        }

        // The keyspaces take turns until none of them has anything left to do.
        let mut has_worked = true;
        while has_worked && !core.signal.is_stopping() {
            has_worked = false;
            for (&keyspace, reclaimer) in keyspaces.iter().zip(&mut reclaimers) {
                has_worked |= compact_once(core, keyspace, reclaimer);
            }
        }
    }
}

/// Gives a keyspace one merge, and one step of the `Reclaimer`, which frees the space of overwritten and deleted rows.
/// Returns true if there may be more to do.
fn compact_once(core: &Core, keyspace: Keyspace, reclaimer: &mut Reclaimer<'_>) -> bool {
    // Only the holder of this lock may replace the keyspace's tables.
    let rewriting = core.rewriting[keyspace as usize].lock();
    let has_merged = merges::step(core, keyspace);
    // A merge also removes overwritten and deleted rows. So if one has just run, the `Reclaimer` examines only the
    // value tables.
    let has_reclaimed = reclaimer.step(has_merged);

    // A fair unlock hands the lock to a waiting erasure, which rewrites tables on another thread, before this thread
    // can take it again.
    MutexGuard::unlock_fair(rewriting);
    has_merged || has_reclaimed
}

/// Runs one step of background work, and records how it has ended, for the status and for a writer that waits for it.
/// Returns true if it has succeeded.
fn attempt(core: &Core, work: BackgroundWork, step: impl FnOnce() -> Result<(), EngineError>) -> bool {
    core.signal.begin(work);
    let failure = step().err();

    // Stopping the engine makes a running step fail, which deserves no warning.
    if let Some(error) = &failure
        && !core.signal.is_stopping()
    {
        tracing::warn!(?work, %error, "tables could not be written; the engine will retry");
    }

    let has_succeeded = failure.is_none();
    if has_succeeded && work != BackgroundWork::Flush {
        core.counters.compactions.fetch_add(1, Ordering::Relaxed);
    }

    core.signal.finish(work, failure);
    has_succeeded
}
