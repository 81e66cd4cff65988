//! The indexes of JSON fields on this disk ([`index`](crate::index)). Their entries are in [`Keyspace::Names`], before all
//! buckets, and are written in the same batch as their row.
//!
//! Each index has a row with its [`Progress`]. That row alone says whether writes keep the entries up to date. If the catalogue
//! did, a node that starts without it would spoil an index and later take it for complete (X5).

mod departures;
mod entries;
mod progress;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rondo_ring::ClusterVersion;

use super::Indexes;
use crate::engine::{Damage, Engine, EngineError, Keyspace};
pub(super) use departures::{Departure, Departures, QueuedDepartures};
pub(super) use entries::Indexing;
use entries::Maintained;
pub use progress::IndexId;
use progress::{Phase, Progress};
pub(super) use upkeep::Upkeep;

/// The first byte of all rows of indexes. No bucket begins with it.
const FIRST_BYTE: u8 = 1;

/// What this node knows of its indexes.
pub(super) struct LocalIndexes {
    table: Mutex<Table>,
    /// The part of the table that writes need, by bucket.
    maintained: ArcSwap<HashMap<String, Arc<[Maintained]>>>,
    /// Spares the writes of a node without indexes the look into `maintained`.
    maintains_any: AtomicBool,
    are_lean: AtomicBool,
    /// The positions in the indexes that keys have left lately. Writes add to them, and queries read them.
    pub(super) departures: Departures,
}

#[derive(Default)]
struct Table {
    /// The indexes in the catalogue. `None` until that is known.
    wanted: Option<BTreeSet<IndexId>>,
    held: BTreeMap<IndexId, Progress>,
    /// Whether the rows with the progress were damaged at the start, so that `held` may lack some.
    is_incomplete: bool,
    /// How often an index has stopped being ready.
    resets: u64,
}

/// Proof that an index was ready at some moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ready(u64);

impl LocalIndexes {
    /// Knows no index until [`load`](Self::load). `now` is the time of the steady clock.
    pub(super) fn new(now: Duration) -> Self {
        Self {
            table: Mutex::default(),
            maintained: ArcSwap::default(),
            maintains_any: AtomicBool::new(false),
            are_lean: AtomicBool::new(false),
            departures: Departures::new(now),
        }
    }

    /// Reads the progress at a start. Fails only if the disk does: it is then unknown which entries the writes have to keep up
    /// to date.
    pub(super) fn load(&self, engine: &dyn Engine) -> Result<(), EngineError> {
        let mut table = self.table.lock();
        match progress::read_all(engine) {
            Ok(held) => table.held = held,
            Err(EngineError::Damaged(_)) => table.is_incomplete = true,
            Err(error) => return Err(error),
        }
        self.publish(&table);
        Ok(())
    }

    /// Returns how much of the index is built, in percent, unless it is ready.
    pub(super) fn check(&self, id: &IndexId) -> Result<Ready, u8> {
        let table = self.table.lock();
        match table.held.get(id) {
            Some(progress) if progress.phase == Phase::Ready => Ok(Ready(table.resets)),
            progress => Err(progress.map_or(0, Progress::percent)),
        }
    }

    /// Whether the engine may drop the damaged rows. Each index has to be marked for a new build first, durably: afterwards
    /// nothing tells that it lacks entries.
    pub(super) fn can_lose(&self, damage: &Damage) -> bool {
        !concerns_indexes(damage) || self.table.lock().held.values().all(|progress| progress.phase == Phase::Clearing)
    }

    /// Takes the progress that was written for an index. `None` if it is gone.
    fn install(&self, id: &IndexId, progress: Option<Progress>) {
        let mut table = self.table.lock();
        let is_wanted = table.wanted.as_ref().is_some_and(|wanted| wanted.contains(id));
        let phase = progress.as_ref().map(|progress| progress.phase);
        let before = match progress.or_else(|| is_wanted.then(Progress::default)) {
            Some(progress) => table.held.insert(id.clone(), progress),
            None => table.held.remove(id),
        };
        let before = before.map(|progress| progress.phase);
        table.resets += u64::from(before == Some(Phase::Ready));
        if before != phase {
            self.publish(&table);
        }
    }

    fn publish(&self, table: &Table) {
        let mut by_bucket: HashMap<String, Vec<Maintained>> = HashMap::new();
        for (id, progress) in table.held.iter().filter(|(_, progress)| progress.phase.is_maintained()) {
            by_bucket.entry(id.bucket.clone()).or_default().push(Maintained::new(id, progress.phase == Phase::Ready));
        }
        self.maintains_any.store(!by_bucket.is_empty(), Ordering::SeqCst);
        self.maintained.store(Arc::new(by_bucket.into_iter().map(|(bucket, all)| (bucket, all.into())).collect()));
    }

    /// Begins a write of the bucket. `None` if it has no indexes.
    pub(super) fn begin_write(&self, bucket: &str) -> Option<Indexing> {
        if !self.maintains_any.load(Ordering::SeqCst) {
            return None;
        }
        self.maintained.load().get(bucket).cloned().map(|indexes| Indexing::new(indexes, self.are_lean()))
    }

    /// Whether writes of the bucket have entries to keep up to date.
    pub(super) fn are_maintained_for(&self, bucket: &str) -> bool {
        self.maintained.load().contains_key(bucket)
    }

    pub(super) fn follow_cluster_version(&self, version: ClusterVersion) {
        self.are_lean.fetch_or(version >= ClusterVersion::LEAN_INDEXES, Ordering::Relaxed);
    }

    /// Whether entries name their neighbours, and go with the name of their key. An earlier release would neither keep the
    /// neighbours up to date, nor give a renewed document its entries again.
    pub(super) fn are_lean(&self) -> bool {
        self.are_lean.load(Ordering::Relaxed)
    }
}

/// Whether entries may be lost, or rows may go back to a state that the entries do not have.
fn concerns_indexes(damage: &Damage) -> bool {
    let has_entries =
        *damage.first < [FIRST_BYTE + 1][..] && damage.last.as_ref().is_none_or(|last| **last >= [FIRST_BYTE][..]);
    damage.keyspace == Keyspace::Objects || damage.keyspace == Keyspace::Names && has_entries
}

impl Indexes<'_> {
    /// Sets the indexes that the catalogue has. [`advance`](Self::advance) builds the new ones, and removes all others.
    pub fn follow(&self, wanted: BTreeSet<IndexId>) {
        let mut table = self.core.indexes.table.lock();
        for id in &wanted {
            table.held.entry(id.clone()).or_default();
        }
        table.wanted = Some(wanted);
    }

    /// Whether this node has no index, nor the remains of one.
    pub fn is_empty(&self) -> bool {
        let table = self.core.indexes.table.lock();
        table.held.is_empty() && !table.is_incomplete
    }

    /// The indexes of the catalogue that are not ready here, each with how much of it is built, in percent.
    pub fn unfinished(&self) -> Vec<(IndexId, u8)> {
        let table = self.core.indexes.table.lock();
        let held = table.wanted.iter().flatten().filter_map(|id| table.held.get_key_value(id));
        held.filter(|(_, it)| it.phase != Phase::Ready).map(|(id, it)| (id.clone(), it.percent())).collect()
    }
}
