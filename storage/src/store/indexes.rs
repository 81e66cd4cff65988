//! Tracks the secondary indexes on this disk: which exist, how far each is built, and which of them writes must update.
//! [`index`](crate::index) extracts the indexed values from an object.
//!
//! An index consists of *entries*, engine rows that are sorted by the values of the indexed fields and name a key. They
//! are in [`Keyspace::Names`], before the *names* (the rows by which listings find keys), and are written in the same
//! batch as the key's row.
//!
//! An index goes through these *phases*. Damage to objects or entries, or dropping the index, sends it back to the
//! first.
//!
//! | phase | background work | writes update the entries | serves queries |
//! |---|---|---|---|
//! | `Clearing` | removes the entries of an earlier build | no | no |
//! | `Counting` | counts the keys, to report a percentage | no | no |
//! | `Named`, `Unnamed` | adds the entries of existing keys | yes | no |
//! | `Ready` | none | yes | yes |
//!
//! The phase is stored in a row with the index's [`Progress`]. That row, not the catalogue, decides whether writes
//! update the entries. Otherwise a query could be served from an index that lacks entries, which X5 forbids:
//!
//! 1. A node restarts, and does not know the catalogue yet.
//! 2. It stores writes without updating the index.
//! 3. It learns the catalogue, and takes the index for complete.
//!
//! `LocalIndexes` holds this state in memory, and `Indexes` is the store's public handle to it. `entries` computes what
//! a write changes, `upkeep` does the background work, and `departures` remembers the entries that recent writes have
//! replaced, for running queries.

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
use entries::MaintainedIndex;
pub use progress::IndexId;
use progress::{Phase, Progress};
pub(super) use upkeep::Upkeep;

/// The first byte of all rows of indexes. No bucket name begins with it.
const FIRST_BYTE: u8 = 1;

/// The state of this node's indexes.
pub(super) struct LocalIndexes {
    table: Mutex<IndexTable>,
    /// The indexes that writes must update, by bucket. It is derived from `table`, and read without a lock.
    maintained: ArcSwap<HashMap<String, Arc<[MaintainedIndex]>>>,
    /// Whether `maintained` has any index. It saves a look-up for each write on a node without indexes.
    maintains_any: AtomicBool,
    /// Whether the cluster version allows the newer form of entries that [`are_lean`](Self::are_lean) describes.
    are_lean: AtomicBool,
    /// The entries that keys have recently lost. Writes add to them, and queries read them.
    pub(super) departures: Departures,
}

#[derive(Default)]
struct IndexTable {
    /// The indexes in the catalogue. `None` until the catalogue is known.
    wanted: Option<BTreeSet<IndexId>>,
    /// The indexes that are on this disk, in any phase, or are about to be built.
    held: BTreeMap<IndexId, Progress>,
    /// Rare: the progress rows were damaged when the store opened, so `held` may lack some indexes. `upkeep` reads the
    /// rows again when the damage is gone.
    is_incomplete: bool,
    /// How often an index has stopped being ready. All indexes share this counter.
    resets: u64,
}

/// Proof that an index was ready at some moment. If two proofs are equal, no index was reset between them, so this one
/// was ready all the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReadyProof {
    resets: u64,
}

impl LocalIndexes {
    /// The result has no indexes until [`load`](Self::load) is called. `now` is the time of the steady clock, which
    /// never jumps.
    pub(super) fn new(now: Duration) -> Self {
        Self {
            table: Mutex::default(),
            maintained: ArcSwap::default(),
            maintains_any: AtomicBool::new(false),
            are_lean: AtomicBool::new(false),
            departures: Departures::new(now),
        }
    }

    /// Reads the progress of all indexes when the store opens. Damaged rows are tolerated, but a failing disk is an
    /// error, because it is then unknown which indexes the writes must update.
    pub(super) fn load(&self, engine: &dyn Engine) -> Result<(), EngineError> {
        let mut table = self.table.lock();
        match progress::read_all(engine) {
            Ok(held) => table.held = held,
            Err(EngineError::Damaged(_)) => table.is_incomplete = true,
            Err(error) => return Err(error),
        }

        self.publish_maintained(&table);
        Ok(())
    }

    /// Checks that an index is ready for queries. If it is not, the error is the percentage that is built.
    pub(super) fn check(&self, id: &IndexId) -> Result<ReadyProof, u8> {
        let table = self.table.lock();
        match table.held.get(id) {
            Some(progress) if progress.phase == Phase::Ready => Ok(ReadyProof { resets: table.resets }),
            Some(progress) => Err(progress.percent()),
            None => Err(0),
        }
    }

    /// Whether the engine may *give up* a range of unreadable rows: drop them, and forget that they were damaged.
    ///
    /// If the range concerns indexes, all of them must first be back in `Clearing` on disk. Otherwise, after a crash,
    /// an index could be `Ready` and lack entries, and nothing would show that.
    pub(super) fn is_ready_to_give_up(&self, damage: &Damage) -> bool {
        !concerns_indexes(damage) || self.table.lock().held.values().all(|progress| progress.phase == Phase::Clearing)
    }

    /// Updates the state in memory after `upkeep` has written an index's progress row. `None` means that it has deleted
    /// the row, as the last step of removing the index.
    fn install(&self, id: &IndexId, progress: Option<Progress>) {
        let mut table = self.table.lock();
        let is_wanted = table.wanted.as_ref().is_some_and(|wanted| wanted.contains(id));
        let new_phase = progress.as_ref().map(|progress| progress.phase);

        let previous = match progress {
            Some(progress) => table.held.insert(id.clone(), progress),
            // Rare: the index was defined again while it was being removed. It starts over from `Clearing`.
            None if is_wanted => table.held.insert(id.clone(), Progress::default()),
            None => table.held.remove(id),
        };
        let old_phase = previous.map(|progress| progress.phase);

        if old_phase == Some(Phase::Ready) {
            table.resets += 1;
        }
        if old_phase != new_phase {
            self.publish_maintained(&table);
        }
    }

    /// Tells the writes which indexes to update from now on.
    fn publish_maintained(&self, table: &IndexTable) {
        let mut by_bucket: HashMap<String, Vec<MaintainedIndex>> = HashMap::new();
        for (id, progress) in &table.held {
            if progress.phase.is_maintained() {
                by_bucket.entry(id.bucket.clone()).or_default().push(MaintainedIndex::new(id, progress.phase));
            }
        }

        self.maintains_any.store(!by_bucket.is_empty(), Ordering::SeqCst);
        let maintained = by_bucket.into_iter().map(|(bucket, indexes)| (bucket, indexes.into())).collect();
        self.maintained.store(Arc::new(maintained));
    }

    /// Begins the index updates for one write in the bucket. `None` if the bucket has no index to update.
    pub(super) fn begin_write(&self, bucket: &str) -> Option<Indexing> {
        if !self.maintains_any.load(Ordering::SeqCst) {
            return None;
        }

        let indexes = self.maintained.load().get(bucket)?.clone();
        Some(Indexing::new(indexes, self.are_lean()))
    }

    /// Whether writes in the bucket have an index to update.
    pub(super) fn are_maintained_for(&self, bucket: &str) -> bool {
        self.maintained.load().contains_key(bucket)
    }

    pub(super) fn follow_cluster_version(&self, version: ClusterVersion) {
        self.are_lean.fetch_or(version >= ClusterVersion::LEAN_INDEXES, Ordering::Relaxed);
    }

    /// Whether the cluster version allows *lean* indexes, which differ in two ways:
    ///
    /// - If an array gives a key several entries, each names its [neighbours](crate::index::Neighbours), the key's
    ///   previous and next entry, so that a query can return the key once. An earlier release would not update them.
    /// - An expired document loses its entries when it is removed from listings. An earlier release would not add them
    ///   again if the document is renewed.
    pub(super) fn are_lean(&self) -> bool {
        self.are_lean.load(Ordering::Relaxed)
    }
}

/// Whether dropping the damaged rows could make an index wrong.
fn concerns_indexes(damage: &Damage) -> bool {
    // Objects may go back to a state that their entries do not match.
    if damage.keyspace == Keyspace::Objects {
        return true;
    }

    // The entries themselves may be lost, if the damaged range overlaps the rows that begin with `FIRST_BYTE`. A range
    // without `last` has no upper end.
    let begins_before_end = *damage.first < [FIRST_BYTE + 1][..];
    let ends_after_start = damage.last.as_ref().is_none_or(|last| **last >= [FIRST_BYTE][..]);
    damage.keyspace == Keyspace::Names && begins_before_end && ends_after_start
}

impl Indexes<'_> {
    /// Sets the indexes that the catalogue defines. [`advance`](Self::advance) then builds the new ones, and removes
    /// those that are not in the set.
    pub fn follow(&self, wanted: BTreeSet<IndexId>) {
        let mut table = self.core.indexes.table.lock();
        // A new index begins in `Clearing`, the default progress.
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

    /// The catalogue's indexes that are not ready here, each with the percentage that is built.
    pub fn unfinished(&self) -> Vec<(IndexId, u8)> {
        let table = self.core.indexes.table.lock();
        let Some(wanted) = &table.wanted else { return Vec::new() };

        let mut unfinished = Vec::new();
        for id in wanted {
            if let Some(progress) = table.held.get(id)
                && progress.phase != Phase::Ready
            {
                unfinished.push((id.clone(), progress.percent()));
            }
        }
        unfinished
    }
}
