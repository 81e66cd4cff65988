//! State shared by the writer, the background threads and readers.

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::background::Erasing;
use super::catalogue::Catalogue;
use super::contents::{Contents, PrefetchedValues, RowLookup};
use super::gaps::{Gap, GapFinder, Gaps};
use super::log::LogShared;
use super::memtable::Snapshots;
use super::row::{IoMode, ReadError};
use super::signal::{BackgroundWork, Signal};
use super::space::{Room, Space};
use crate::{EngineError, EngineOptions, FlushObserver, Keyspace, Order, PinnedObjects, ScanPart, Scanned, Summarize};

/// Number of spins before a waiting reader yields its core to the writer.
const SPINS: u32 = 64;
/// Maximum number of memtable sets that wait for the flush.
pub(super) const WAITING_MAX: usize = 4;
/// Writes slow down when level 0 of a keyspace has more tables than this.
const FRESH_SLOW: usize = 14;
/// Pause before each group when level 0 has one table more than `FRESH_SLOW`.
const PAUSE: Duration = Duration::from_micros(250);
/// Writes wait for compaction when level 0 has this many tables. A read may have to search each of them.
const FRESH_MAX: usize = 28;

#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) batches: AtomicU64,
    pub(super) groups: AtomicU64,
    pub(super) flushes: AtomicU64,
    pub(super) compactions: AtomicU64,
    pub(super) stall_us: AtomicU64,
}

pub(super) struct Core {
    pub(super) options: EngineOptions,
    pub(super) catalogue: Catalogue,
    pub(super) log: Arc<LogShared>,
    pub(super) signal: Signal,
    pub(super) counters: Counters,
    /// Number of the last batch that readers may see. Only the writer advances it.
    pub(super) published: AtomicU64,
    pub(super) generation: AtomicU64,
    /// Size of the keys and values in the queue.
    pub(super) queued_bytes: AtomicU64,
    pub(super) closed: AtomicBool,
    /// Number of commands that are about to enter the queue.
    pub(super) entering: AtomicU64,
    /// True if the last write failed.
    pub(super) failing: AtomicBool,
    /// True if the log syncer knows of writes that are not on disk yet.
    pub(super) syncer_has_work: AtomicBool,
    /// Locked before `snapshots`.
    pub(super) gaps: Mutex<Gaps>,
    pub(super) snapshots: Snapshots,
    pub(super) space: Space,
    /// True if a flush would free space. The log syncer tells the writer.
    pub(super) wants_flush: AtomicBool,
    /// The same for [`Command::ShrinkFlush`](super::writer::Command::ShrinkFlush).
    pub(super) wants_smaller_flush: AtomicBool,
    /// The tables of the running flush have at least this number. `u64::MAX` if none runs.
    pub(super) flushing_from: AtomicU64,
    /// For each keyspace, held by the one thread that replaces its tables.
    pub(super) rewriting: [Mutex<()>; 4],
    pub(super) erasing: Erasing,
    pub(super) keeps_values_apart: AtomicBool,
    pub(super) summarize: Mutex<Summarize>,
    pub(super) observer: OnceLock<Arc<dyn FlushObserver>>,
}

impl Core {
    pub(super) fn new(
        options: EngineOptions,
        catalogue: Catalogue,
        log: Arc<LogShared>,
        published: u64,
        summarize: Summarize,
    ) -> Self {
        let keeps_values_apart = AtomicBool::new(catalogue.now().values.is_used);
        Self {
            space: Space::new(log.dir(), &options),
            options,
            catalogue,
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

    pub(super) fn measure_space(&self) -> Room {
        self.space.measure(|| self.catalogue.now().memtable_bytes())
    }

    /// Returns the work that must be done before another set of memtables may wait for the flush.
    pub(super) fn blocked_by(&self) -> Option<BackgroundWork> {
        let contents = self.catalogue.now();
        if contents.waiting().len() >= WAITING_MAX {
            return Some(BackgroundWork::Flush);
        }
        let is_full = |keyspace: &Keyspace| contents.tables[*keyspace as usize].fresh() >= FRESH_MAX;
        Keyspace::ALL.into_iter().find(is_full).map(BackgroundWork::Merge)
    }

    /// Returns how long the writer pauses before a group so that compaction can catch up. The pause grows with the
    /// number of tables in level 0, so writes slow down for a while instead of stopping.
    pub(super) fn pause(&self) -> Duration {
        let contents = self.catalogue.now();
        let fresh = contents.tables.iter().map(|levels| levels.fresh()).max().unwrap_or(0);
        let behind = u32::try_from(fresh.saturating_sub(FRESH_SLOW)).expect("invariant: level 0 is bounded");
        PAUSE * behind * behind
    }

    /// Describes the current problem for the operator, if there is one.
    pub(super) fn trouble(&self) -> Option<String> {
        let damages = self.catalogue.damages().len();
        let damaged = (damages > 0).then(|| format!("damaged key ranges awaiting repair: {damages}"));
        self.signal.failure().map(|failure| format!("tables cannot be written: {failure}")).or(damaged)
    }

    /// Returns the newest value of a key. This reads only the newest row, so no snapshot has to be registered. A row
    /// that is in a memtable but not published yet is already in the log. The reader waits until it is published.
    pub(super) fn get(&self, keyspace: Keyspace, key: &[u8], mode: IoMode) -> Result<Option<Bytes>, ReadError> {
        match self.catalogue.now().get(keyspace, key, mode)? {
            RowLookup::InTables(value) => Ok(value),
            RowLookup::InMemtable(version) => {
                self.wait_until_published(version.sequence);
                Ok(version.value)
            }
        }
    }

    /// Like [`get`](Self::get) of an object, but returns the summary of a large value.
    pub(super) fn get_summary(&self, key: &[u8], mode: IoMode) -> Result<Option<Scanned>, ReadError> {
        let contents = self.catalogue.now();
        if let Some(version) = contents.get_from_memtables(Keyspace::Objects, key) {
            self.wait_until_published(version.sequence);
            return Ok(version.value.map(Scanned::Value));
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
            if spins < SPINS { std::hint::spin_loop() } else { std::thread::yield_now() }
        }
    }

    /// See [`crate::Engine::scan_bytes`] and [`crate::Engine::scan_part`].
    pub(super) fn scan(
        &self,
        keyspace: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        limits: ScanLimits,
    ) -> Result<ScanPart, EngineError> {
        let (mut part, mut bytes) = (ScanPart::default(), 0);
        let (mut finder, (snapshot, contents)) = GapFinder::begin(&self.gaps, || Snapshot::take(self, keyspace));
        let mut jump: Option<Arc<Gap>> = None;
        loop {
            let gap = jump.take();
            let (from, to) = match (&gap, order) {
                (None, _) => (from, to),
                (Some(gap), Order::Ascending) => (&gap.to[..], to),
                (Some(gap), Order::Descending) => (from, Some(&gap.from[..])),
            };
            if limits.rows == 0 || to.is_some_and(|to| to <= from) {
                return Ok(part);
            }
            let rows = contents.scan(keyspace, from, to, order, snapshot.number);
            let mut rows = PrefetchedValues::new(rows, &contents.values, limits);
            while jump.is_none() {
                let Some(row) = rows.next().transpose()? else { return Ok(part) };
                part.examined += 1;
                let (key, value) = (row.key.clone(), contents.values.read(row, IoMode::Blocking)?);
                if keyspace == Keyspace::Names {
                    jump = finder.meet(&key, value.is_none());
                }
                match value {
                    Some(value) => {
                        bytes += value.len();
                        part.rows.push((key, value));
                        if part.rows.len() == limits.rows || bytes >= limits.bytes {
                            return Ok(part);
                        }
                    }
                    None if part.examined >= limits.examined => return Ok(ScanPart { stopped_at: Some(key), ..part }),
                    None => {}
                }
            }
        }
    }

    /// See [`crate::Engine::scan_summaries`].
    pub(super) fn scan_summaries(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        limits: ScanLimits,
    ) -> Result<Vec<(Bytes, Scanned)>, EngineError> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        if limits.rows == 0 || to.is_some_and(|to| to <= from) {
            return Ok(found);
        }
        let (snapshot, contents) = Snapshot::take(self, Keyspace::Objects);
        for row in contents.scan(Keyspace::Objects, from, to, Order::Ascending, snapshot.number) {
            let row = row?;
            let key = row.key.clone();
            let Some(scanned) = contents.values.summary(row, IoMode::Blocking)? else { continue };
            let (Scanned::Value(read) | Scanned::Summary(read)) = &scanned;
            bytes += read.len();
            found.push((key, scanned));
            if found.len() == limits.rows || bytes >= limits.bytes {
                break;
            }
        }
        Ok(found)
    }
}

/// A scan ends at the first of these limits.
#[derive(Clone, Copy)]
pub(super) struct ScanLimits {
    pub(super) rows: usize,
    /// The size of the values.
    pub(super) bytes: usize,
    /// Rows and removed rows. Only a removed row ends the scan for this.
    pub(super) examined: usize,
}

/// The sequence number at which a scan reads. Memtables keep the versions that it sees.
pub(super) struct Snapshot<C: Deref<Target = Core>> {
    pub(super) number: u64,
    keyspace: Keyspace,
    core: C,
}

/// A snapshot of the objects that outlasts the call which took it.
pub(super) struct Pinned {
    snapshot: Snapshot<Arc<Core>>,
    contents: Arc<Contents>,
}

impl Pinned {
    pub(super) fn take(core: Arc<Core>) -> Self {
        let (snapshot, contents) = Snapshot::take(core, Keyspace::Objects);
        Self { snapshot, contents }
    }
}

impl PinnedObjects for Pinned {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Ok(self.contents.get_at(Keyspace::Objects, key, self.snapshot.number)?)
    }
}

impl<C: Deref<Target = Core>> Snapshot<C> {
    /// Registers the last published number, and returns it with the contents of that moment.
    pub(super) fn take(core: C, keyspace: Keyspace) -> (Self, Arc<Contents>) {
        let mut all = core.snapshots.lock();
        let number = core.published.load(Ordering::Acquire);
        all[keyspace as usize].push(number);
        let contents = Arc::clone(&core.catalogue.now());
        drop(all);
        (Self { number, keyspace, core }, contents)
    }
}

impl<C: Deref<Target = Core>> Drop for Snapshot<C> {
    fn drop(&mut self) {
        let numbers = &mut self.core.snapshots.lock()[self.keyspace as usize];
        if let Some(at) = numbers.iter().position(|&number| number == self.number) {
            numbers.swap_remove(at);
        }
    }
}
