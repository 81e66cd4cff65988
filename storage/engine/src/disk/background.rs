//! The background threads: one flushes memtables, the others merge tables and reclaim the space of garbage.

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
use super::spares::Demand;
use super::table::{Codec, WriteBack};
use crate::{EngineError, Keyspace};

/// Writes waiting memtables to tables, and removes the log segments that are no longer needed.
pub(super) fn flush_loop(core: &Core) {
    let mut demand = Demand::new(Instant::now());
    let mut seen = 0;
    while !core.signal.wait_for_work(&mut seen) {
        if !core.catalogue.now().waiting().is_empty() {
            core.flushing_from.store(core.catalogue.next_id(), Ordering::SeqCst);
            let is_flushed = attempt(core, BackgroundWork::Flush, || flush(core));
            core.flushing_from.store(u64::MAX, Ordering::SeqCst);
            if is_flushed {
                core.counters.flushes.fetch_add(1, Ordering::Relaxed);
                core.signal.request();
            } else if would_fit_with_later_writes(core) {
                core.wants_smaller_flush.store(true, Ordering::Relaxed);
            }
        }
        if let Err(error) = core.catalogue.note_given_up() {
            tracing::warn!(%error, "the manifest could not be written; the engine will retry");
        }
        release_log(core, &mut demand);
        core.measure_space();
        core.space.check_overdraft();
    }
}

/// True if the waiting memtables have no room on the disk, but the active ones have deleted enough of their rows. That is the
/// way out if another program has filled the disk, or a release without E8.
fn would_fit_with_later_writes(core: &Core) -> bool {
    let available = core.measure_space().available;
    let now = Arc::clone(&core.catalogue.now());

    let with_active = flushed_bytes(&now.memtables);
    with_active < flushed_bytes(now.waiting()) && with_active < available
}

/// Returns the size of the keys and values that a flush of these memtables writes.
fn flushed_bytes(sets: &[Arc<Memtables>]) -> u64 {
    let mut bytes = 0;
    for keyspace in Keyspace::ALL {
        let sources = sets.iter().map(|memtables| memtables.of(keyspace).source(&[], None, u64::MAX));
        for row in MergeIterator::new(sources).flatten() {
            bytes += row.key.len() + row.value.map_or(0, |value| value.len());
        }
    }
    bytes as u64
}

/// Takes the flushed segments out of the log, and keeps as many spares as it will soon need. They must not fill the disk.
fn release_log(core: &Core, demand: &mut Demand) {
    core.log.release(core.catalogue.released.load(Ordering::Acquire));
    let demand_bytes = demand.update(core.log.bytes_total.load(Ordering::Relaxed), Instant::now());
    core.log.trim_spares(demand_bytes, core.options.log_bytes_max.min(core.measure_space().ample()));
}

/// Writes one table per keyspace, and the value tables. If several memtables have a row, the newest version is written.
fn flush(core: &Core) -> Result<(), EngineError> {
    let waiting = core.catalogue.now().waiting().to_vec();
    // If the rows have bypassed the log, no write is logged before they are flushed.
    let has_copies = waiting.iter().any(|memtables| memtables.highest_sequence() > core.log.written());
    let (write_back, codec) =
        if has_copies { (WriteBack::AtFullSpeed, Codec::Lz4) } else { (WriteBack::Gently, Codec::Plain) };
    let mut made = NewTables::new(core, write_back);
    let mut tables = [const { None }; 4];
    for keyspace in Keyspace::ALL {
        let sources = waiting.iter().map(|memtables| memtables.of(keyspace).source(&[], None, u64::MAX));
        tables[keyspace as usize] = made.write(keyspace, codec, u64::MAX, MergeIterator::new(sources))?.pop();
    }
    core.observer.get().inspect(|observer| observer.flushing());
    made.commit(|values| core.catalogue.flushed(waiting, tables, values))
}

/// Works on these keyspaces until there is nothing left to do: one merge and one step of reclaiming for each in turn.
pub(super) fn merge_loop(core: &Core, keyspaces: &[Keyspace]) {
    let mut reclaimers: Vec<_> = keyspaces.iter().map(|&keyspace| Reclaimer::new(core, keyspace)).collect();
    let mut seen = 0;
    while !core.signal.wait_for_work(&mut seen) {
        let mut has_worked = true;
        while std::mem::take(&mut has_worked) && !core.signal.is_stopping() {
            for (&keyspace, reclaimer) in keyspaces.iter().zip(&mut reclaimers) {
                let rewriting = core.rewriting[keyspace as usize].lock();
                let has_merged = merges::step(core, keyspace);
                has_worked |= has_merged | reclaimer.step(has_merged);
                // An erasure that waits comes next.
                MutexGuard::unlock_fair(rewriting);
            }
        }
    }
}

/// Carries out one step, and records how it has ended. Returns true after a success.
fn attempt(core: &Core, work: BackgroundWork, step: impl FnOnce() -> Result<(), EngineError>) -> bool {
    core.signal.begin(work);
    let failure = step().err();
    if let Some(error) = &failure
        && !core.signal.is_stopping()
    {
        tracing::warn!(?work, %error, "tables could not be written; the engine will retry");
    }
    let is_done = failure.is_none();
    core.counters.compactions.fetch_add(u64::from(is_done && work != BackgroundWork::Flush), Ordering::Relaxed);
    core.signal.finish(work, failure);
    is_done
}
