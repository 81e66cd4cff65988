//! [`Core`], the state that the writer thread, the background threads and readers share.
//!
//! The engine is an LSM tree with four separate maps, called *keyspaces*. Writes arrive in *batches*, which are applied
//! atomically, and take this path:
//!
//! ```text
//! queue -> commit log -> active memtables -> waiting memtables -> level 0 -> deeper levels
//!          (writer)      (writer)            (full)               (flush)    (merges)
//! ```
//!
//! Each batch has a sequence number. The writer first inserts a batch into the memtables, and then *publishes* it by
//! raising [`Core::published`] to that number. Readers return only published rows, so they never see part of a batch
//! (E3).
//!
//! This file also has the reads of single keys, the rules that slow the writer down when flushes or merges fall behind,
//! and snapshots. Scans are in [`scan`].

mod scan;
mod threads;

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

pub(super) use self::scan::ScanLimits;
use super::background::Erasing;
use super::contents::{Contents, RowLookup};
use super::gaps::EmptyRanges;
use super::log::LogShared;
use super::memtable::Snapshots;
use super::row::{IoMode, ReadError};
use super::signal::{BackgroundWork, Signal};
use super::space::{DiskRoom, Space};
use super::table_set::TableSet;
use crate::{EngineError, EngineOptions, FlushObserver, Keyspace, PinnedObjects, Summarize, ValueOrSummary};

/// How often a reader spins while it waits for a batch to be published, before it yields its CPU to the writer.
const SPINS_BEFORE_YIELD: u32 = 64;
/// Maximum number of memtable sets that wait for the flush. A set has one memtable for each keyspace.
pub(super) const WAITING_MAX: usize = 4;
/// Writes slow down when level 0 of a keyspace, where flushes put their tables, has more tables than this.
const LEVEL_0_TABLES_SLOW: usize = 14;
/// The writer's pause before each group of batches when level 0 has one table more than [`LEVEL_0_TABLES_SLOW`].
const SHORTEST_PAUSE: Duration = Duration::from_micros(250);
/// Writes wait for compaction when level 0 has this many tables. A read may have to search each of them.
const LEVEL_0_TABLES_MAX: usize = 28;

/// Totals since the start, for [`EngineStatus`](crate::EngineStatus).
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) batches: AtomicU64,
    /// Groups of batches that were committed together.
    pub(super) groups: AtomicU64,
    pub(super) flushes: AtomicU64,
    pub(super) compactions: AtomicU64,
    /// The time for which the writer has paused or waited for flushes and compactions.
    pub(super) stall_us: AtomicU64,
}

/// The state of an open engine that more than one thread uses.
pub(super) struct Core {
    pub(super) options: EngineOptions,
    /// The memtables and tables. `now()` returns the current ones.
    pub(super) table_set: TableSet,
    pub(super) log: Arc<LogShared>,
    /// Wakes the background threads, and lets the writer wait for them.
    pub(super) signal: Signal,
    pub(super) counters: Counters,
    /// The sequence number of the last batch that readers may see. Only the writer advances it.
    pub(super) published: AtomicU64,
    /// The number of write failures so far. A batch that was built before the last failure is rejected, because it may
    /// build on a write that was not stored (E6).
    pub(super) generation: AtomicU64,
    /// The size of the keys and values in the writer's queue.
    pub(super) queued_bytes: AtomicU64,
    pub(super) closed: AtomicBool,
    /// The number of commands that are about to enter the writer's queue. Closing the engine waits for them.
    pub(super) entering: AtomicU64,
    /// True if the last write failed.
    pub(super) failing: AtomicBool,
    /// True if the log syncer, the thread that syncs the log at intervals, has been told of unsynced writes.
    pub(super) syncer_has_work: AtomicBool,
    /// Key ranges in which every row is removed, so that scans can skip them. Lock this before `snapshots`.
    pub(super) gaps: Mutex<EmptyRanges>,
    /// The sequence numbers of all live [`Snapshot`]s.
    pub(super) snapshots: Snapshots,
    /// The free disk space, and how much of it accepted batches have claimed.
    pub(super) space: Space,
    /// Set to ask for a flush, for example because it would free space. The log syncer passes the request to the
    /// writer.
    pub(super) wants_flush: AtomicBool,
    /// Set when a flush does not fit on the disk, to ask for
    /// [`Command::ShrinkFlush`](super::writer::Command::ShrinkFlush). That adds the active memtables to the flush,
    /// which can make it smaller, because their rows replace or remove older ones.
    pub(super) wants_smaller_flush: AtomicBool,
    /// The tables that the running flush writes have this id or a higher one. `u64::MAX` if no flush is running.
    pub(super) flushing_from: AtomicU64,
    /// One lock for each keyspace. A thread holds it while it replaces tables of that keyspace.
    pub(super) rewriting: [Mutex<()>; 4],
    /// Tells merges what they must drop for a running [erasure](crate::Engine::erase), which rids all files of replaced
    /// and removed rows.
    pub(super) erasing: Erasing,
    /// True if large values are written to tables of their own.
    pub(super) keeps_values_apart: AtomicBool,
    /// Makes the *summary* of such a value: a short form that is stored with its key, so that some reads need not load
    /// the value.
    pub(super) summarize: Mutex<Summarize>,
    /// Is told when a flush has written its tables, just before they come into use.
    pub(super) observer: OnceLock<Arc<dyn FlushObserver>>,
}

impl Core {
    pub(super) fn new(
        options: EngineOptions,
        table_set: TableSet,
        log: Arc<LogShared>,
        published: u64,
        summarize: Summarize,
    ) -> Self {
        let keeps_values_apart = AtomicBool::new(table_set.now().values.is_used);

        Self {
            space: Space::new(log.dir(), &options),
            options,
            table_set,
            log,
            signal: Signal::default(),
            counters: Counters::default(),
            published: AtomicU64::new(published),
            generation: AtomicU64::new(0),
            queued_bytes: AtomicU64::new(0),
            closed: AtomicBool::new(false),
            entering: AtomicU64::new(0),
            failing: AtomicBool::new(false),
            syncer_has_work: AtomicBool::new(false),
            gaps: Mutex::default(),
            snapshots: Snapshots::default(),
            wants_flush: AtomicBool::new(false),
            wants_smaller_flush: AtomicBool::new(false),
            flushing_from: AtomicU64::new(u64::MAX),
            rewriting: Default::default(),
            erasing: Erasing::default(),
            keeps_values_apart,
            summarize: Mutex::new(summarize),
            observer: OnceLock::new(),
        }
    }

    /// Asks the file system for its free space. Later batches are admitted against this measurement.
    pub(super) fn measure_space(&self) -> DiskRoom {
        self.space.measure(|| self.table_set.now().memtable_bytes())
    }

    /// Returns the background work that the writer must wait for before it can replace its full memtables, if any.
    pub(super) fn blocked_by(&self) -> Option<BackgroundWork> {
        let contents = self.table_set.now();
        if contents.waiting().len() >= WAITING_MAX {
            return Some(BackgroundWork::Flush);
        }

        for keyspace in Keyspace::ALL {
            // `level_0_count` counts the tables in level 0.
            let level_0_tables = contents.tables[keyspace as usize].level_0_count();
            if level_0_tables >= LEVEL_0_TABLES_MAX {
                return Some(BackgroundWork::Merge(keyspace));
            }
        }
        None
    }

    /// Returns how long the writer pauses before a group of batches, so that compaction can catch up. The pause grows
    /// with the square of the excess tables in level 0: 0.25 ms at 15 tables, 9 ms at 20. So writes slow down for a
    /// while instead of stopping.
    pub(super) fn pause(&self) -> Duration {
        let contents = self.table_set.now();
        let level_0_tables = contents.tables.iter().map(|levels| levels.level_0_count()).max().unwrap_or(0);

        let excess = level_0_tables.saturating_sub(LEVEL_0_TABLES_SLOW);
        let excess = u32::try_from(excess).expect("invariant: level 0 is bounded");
        SHORTEST_PAUSE * excess * excess
    }

    /// Describes the current problem for the operator, if there is one.
    pub(super) fn trouble(&self) -> Option<String> {
        let damages = self.table_set.damages().len();

        if let Some(failure) = self.signal.failure() {
            return Some(format!("tables cannot be written: {failure}"));
        }
        if damages > 0 {
            return Some(format!("damaged key ranges awaiting repair: {damages}"));
        }
        None
    }

    /// Returns the newest value of a key. `mode` says whether the read may wait for the disk.
    ///
    /// This needs no [`Snapshot`], because it reads only the newest row. If that row is not published yet, the writer
    /// has already logged it and is inserting the rest of its batch, so the reader waits for the batch to be published.
    pub(super) fn get(&self, keyspace: Keyspace, key: &[u8], mode: IoMode) -> Result<Option<Bytes>, ReadError> {
        match self.table_set.now().get(keyspace, key, mode)? {
            RowLookup::InTables(value) => Ok(value),
            RowLookup::InMemtable(version) => {
                self.wait_until_published(version.sequence);
                Ok(version.value)
            }
        }
    }

    /// Like [`get`](Self::get) in the keyspace of objects, but if the value is in a table of its own, returns only the
    /// summary that is stored with its key.
    pub(super) fn get_summary(&self, key: &[u8], mode: IoMode) -> Result<Option<ValueOrSummary>, ReadError> {
        let contents = self.table_set.now();
        if let Some(version) = contents.get_from_memtables(Keyspace::Objects, key) {
            self.wait_until_published(version.sequence);
            return Ok(version.value.map(ValueOrSummary::Value));
        }

        match contents.tables[Keyspace::Objects as usize].get(key, mode)? {
            Some(row) => contents.values.summary(row, mode),
            None => Ok(None),
        }
    }

    fn wait_until_published(&self, sequence: u64) {
        let mut spins = 0;
        while self.published.load(Ordering::Acquire) < sequence {
            spins += 1;
            if spins < SPINS_BEFORE_YIELD {
                std::hint::spin_loop();
            } else {
                std::thread::yield_now();
            }
        }
    }
}

/// A sequence number at which a reader sees one keyspace, whatever is written later.
///
/// A memtable normally frees a row's old version when the row is written again. While a snapshot exists, its number is
/// registered in [`Core::snapshots`], and the memtables keep the versions that were current at that number.
///
/// `C` is `&Core` for a scan, and `Arc<Core>` for [`PinnedSnapshot`].
pub(super) struct Snapshot<C: Deref<Target = Core>> {
    pub(super) number: u64,
    keyspace: Keyspace,
    core: C,
}

impl<C: Deref<Target = Core>> Snapshot<C> {
    /// Registers the last published sequence number, and returns it with the memtables and tables of that moment.
    pub(super) fn take(core: C, keyspace: Keyspace) -> (Self, Arc<Contents>) {
        // The writer holds this lock while it inserts and publishes a batch, so no batch is half inserted here.
        let mut registered = core.snapshots.lock();
        let number = core.published.load(Ordering::Acquire);
        registered[keyspace as usize].push(number);
        let contents = Arc::clone(&core.table_set.now());
        drop(registered);

        (Self { number, keyspace, core }, contents)
    }
}

impl<C: Deref<Target = Core>> Drop for Snapshot<C> {
    fn drop(&mut self) {
        let mut registered = self.core.snapshots.lock();
        let numbers = &mut registered[self.keyspace as usize];

        // Other snapshots may have the same number, so only one entry is removed.
        if let Some(index) = numbers.iter().position(|&number| number == self.number) {
            numbers.swap_remove(index);
        }
    }
}

/// The result of [`Engine::pin_objects`](crate::Engine::pin_objects): a snapshot of the objects that the caller keeps.
pub(super) struct PinnedSnapshot {
    snapshot: Snapshot<Arc<Core>>,
    contents: Arc<Contents>,
}

impl PinnedSnapshot {
    pub(super) fn take(core: Arc<Core>) -> Self {
        let (snapshot, contents) = Snapshot::take(core, Keyspace::Objects);
        Self { snapshot, contents }
    }
}

impl PinnedObjects for PinnedSnapshot {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Ok(self.contents.get_at(Keyspace::Objects, key, self.snapshot.number)?)
    }
}
