//! Starts and stops a store in its data directory, and detects writes that were lost in between. There are four steps:
//!
//! 1. [`Lifecycle::open`] opens the engine, and finds out whether it has lost writes.
//! 2. [`Lifecycle::begin`] records the peers' verdict on this start and chooses the storage instance. Then the store
//!    serves.
//! 3. [`Store::tick`] does the maintenance, once a second.
//! 4. [`Store::close`] records a clean shutdown, so that the next start can keep the instance and the Merkle trees.
//!
//! A node that has lost writes must not act as if it had them all. Two checks find such a loss:
//!
//! - The *mark* is a file beside the engine with the engine's last durable sequence number. If the mark says 70 and the
//!   engine opens at 60, writes are lost.
//! - The peers' *verdict* reveals an old copy of the whole directory, in which the mark is as old as the engine. It is
//!   `Confirmed` if the disk has all that the peers remember of it, `Unconfirmed` if no peer could tell, and `Stale`
//!   for an old copy.
//!
//! After a loss, the node takes a new storage instance, and its partitions are *untrusted*: their reads do not count
//! towards a quorum until they are refilled.
//!
//! The mark must never be ahead of the disk. But the engine's own number, `published`, counts the writes that reads can
//! see, even if they are not on disk yet. So a number reaches the mark in three steps:
//!
//! 1. A tick finds `published` at 70, and queues a *barrier*: a small row with an fsync, which covers all earlier
//!    writes.
//! 2. The barrier completes, and sets `Lifecycle::durable` to 70.
//! 3. The next tick writes 70 into the mark. Its field is also called `published`, but holds this durable number.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::{ClusterVersion, PartitionCount};
use smallvec::SmallVec;

use super::high_water_mark::{HighWaterMark, HighWaterMarkFile, SyncMode};
use super::identity;
use super::starts::StartVerdict;
use crate::engine::{Durability, Engine, EngineError, Keyspace, Write};
use crate::store::partitions::digests;
use crate::store::partitions::flushed_trees::FlushedTrees;
use crate::store::partitions::merkle::Trees;
use crate::store::partitions::summary;
use crate::store::recovery::quarantine::OpenEngine;
use crate::store::recovery::read_eligibility::UntrustedPartitions;
use crate::store::{DataDirectory, DirectoryError, ServingState, Store, StoreCore, WallClock, WriteCallback};
use crate::versions::ActorId;

pub(in crate::store) const MARK_FILE: &str = "mark";
/// The Merkle trees as of a clean shutdown.
const DIGESTS_FILE: &str = "digests";
/// The Merkle trees as of the engine's last flush, for a start after a crash.
const FLUSHED_TREES_FILE: &str = "digests-flushed";
/// The row that a barrier writes. Its value is the engine's published sequence number when the barrier was queued.
const BARRIER_ROW: &[u8] = b"store/mark";

/// The additional state of a store that has a data directory.
pub(in crate::store) struct Lifecycle {
    pub(in crate::store) directory: Arc<DataDirectory>,
    pub(in crate::store) open_engine: OpenEngine,
    /// The number of damaged engines that were moved aside, as of this start.
    pub(in crate::store) quarantined: usize,
    /// The Merkle trees as of the engine's last flush, from which a start after a crash restores the trees.
    pub(in crate::store) flushed_trees: Arc<FlushedTrees>,
    mark: Mutex<HighWaterMarkFile>,
    /// The mark at the start, which also says whether the shutdown was clean. `None` if missing, or if writes are lost.
    opened_mark: Option<HighWaterMark>,
    /// True if this start has created the storage instance, so that no peer can have seen a write of it.
    instance_is_new: bool,
    /// The engine's sequence number up to which everything is known to be durable.
    durable: AtomicU64,
    barrier: Barrier,
}

/// The state of the barriers that the tick sends: at most one per second, and only after other writes.
#[derive(Debug, Default)]
struct Barrier {
    running: AtomicBool,
    /// The store's count of its writes (`sync_progress.total()`) when the last successful barrier was queued. This is
    /// not a sequence number. It only shows whether there were writes since.
    writes: AtomicU64,
}

/// Where the engine of this start comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EngineOrigin {
    /// It was in the data directory.
    Existing,
    /// It is new and empty, because the previous engine was missing or has been quarantined.
    Created,
}

impl Lifecycle {
    /// Opens the engine and compares it with the mark. An engine that is damaged as a whole is moved aside. Any other
    /// error leaves the engine as it was.
    pub(in crate::store) fn open(
        directory: Arc<DataDirectory>,
        clock: &dyn WallClock,
        open_engine: OpenEngine,
    ) -> Result<(Self, Arc<dyn Engine>), DirectoryError> {
        let has_served = directory.starts().has_served();
        let (engine, origin) = open_or_replace_engine(&directory, clock, &open_engine)?;

        let (mark_file, mark) = HighWaterMarkFile::open(&directory.file(MARK_FILE))?;
        let published = engine.published();
        // The peers' verdict will compare this number with the last one that they remember.
        directory.note_opened(published);

        // A missing mark counts as a loss too, because it cannot show that nothing is lost. But a node that has never
        // served has acknowledged no write, so it cannot have lost one.
        let is_behind_mark = mark.is_none_or(|mark| mark.published > published);
        let has_lost_writes = has_served && (origin == EngineOrigin::Created || is_behind_mark);
        if has_lost_writes {
            tracing::error!(
                published,
                marked = mark.map(|mark| mark.published),
                "the storage engine may be missing acknowledged writes: reads from this node count only after a refill"
            );

            // For a new engine, the loss was recorded before the engine was created.
            if origin == EngineOrigin::Existing {
                // This takes a new instance and makes all partitions untrusted. `None`: no engine was moved aside.
                directory.declare_lost(None)?;
            }
        }

        let flushed_trees = Arc::new(FlushedTrees::new(directory.file(FLUSHED_TREES_FILE)));
        engine.observe_flushes(flushed_trees.clone());

        let lifecycle = Self {
            flushed_trees,
            quarantined: directory.quarantined()?,
            instance_is_new: has_lost_writes || directory.instance_is_new(),
            directory,
            open_engine,
            mark: Mutex::new(mark_file),
            opened_mark: if has_lost_writes { None } else { mark },
            durable: AtomicU64::new(published),
            barrier: Barrier::default(),
        };
        Ok((lifecycle, engine))
    }

    /// The previous process's last dot counter. It is inexact after a crash, but the node then takes a new instance.
    pub(in crate::store) fn counter(&self) -> u64 {
        self.opened_mark.map_or(0, |mark| mark.counter)
    }

    /// Carries out the verdict on this start, durably. Returns the saved Merkle trees if they are valid.
    pub(in crate::store) fn begin(
        &self,
        verdict: StartVerdict,
        partitions: PartitionCount,
        engine: &dyn Engine,
    ) -> Result<Option<Trees>, DirectoryError> {
        let instance = self.choose_instance(verdict)?;
        // `identity` is the directory's durable record of the node's starts, its instance and its untrusted partitions
        // (`distrust`). `serve` adds this start to it.
        self.directory.change(|identity| {
            identity.starts.serve(verdict, instance);
            if matches!(verdict, StartVerdict::Stale { .. }) {
                identity.distrust = UntrustedPartitions::Everything;
            }
            // The number of partitions is known only now, so "everything" can become a list.
            identity.distrust = std::mem::take(&mut identity.distrust).in_partitions(partitions);
        })?;

        let trees = self.load_trees(partitions, engine);

        // The mark must stop saying "clean" before the first write, or a crash would look like a clean shutdown.
        let published = self.durable.load(Ordering::Acquire);
        let mark = HighWaterMark { published, counter: self.counter(), clean: false };
        self.mark.lock().write(mark, SyncMode::Now)?;

        // The saved trees belong to the previous mark, so their file only takes space from now on.
        let _ = std::fs::remove_file(self.directory.file(DIGESTS_FILE));
        Ok(trees)
    }

    /// The mark of the last shutdown, if that was clean.
    fn clean_mark(&self) -> Option<HighWaterMark> {
        self.opened_mark.filter(|mark| mark.clean)
    }

    /// The storage instance with which this start serves. An instance that may have forgotten a write must make no more
    /// dots, because they could repeat or cover the dot of that write (S2).
    fn choose_instance(&self, verdict: StartVerdict) -> Result<ActorId, DirectoryError> {
        let never_served = !self.directory.starts().has_served();
        let current = self.directory.start().instance;

        // The instance is kept if this start has created it, or if the directory is certain to have all its writes.
        // That takes a clean shutdown: before a crash, the node may have sent a write that never reached its own disk.
        let has_all_writes = verdict == StartVerdict::Confirmed && (self.clean_mark().is_some() || never_served);
        if has_all_writes || self.instance_is_new {
            return Ok(current);
        }
        identity::new_instance()
    }

    /// Loads the Merkle trees that an earlier process has saved. `None` if they have to be rebuilt from the rows.
    fn load_trees(&self, partitions: PartitionCount, engine: &dyn Engine) -> Option<Trees> {
        let last_barrier = engine.get(Keyspace::Meta, BARRIER_ROW);
        // What the engine has replayed from its commit log when it was opened, if it can tell.
        let replay = engine.take_replay();

        // A clean shutdown writes a last barrier, and then saves the trees and the mark. The trees describe this engine
        // only if its barrier row has the same number as that mark.
        if let Some(mark) = self.clean_mark()
            && let Ok(Some(barrier)) = &last_barrier
            && barrier[..] == mark.published.to_le_bytes()
            && let Some(trees) = digests::load(&self.directory.file(DIGESTS_FILE), partitions, mark)
        {
            // This only prepares for a later crash. It checks whether the trees were saved with the last flush too, so
            // that `Store::tick` can request another flush if not.
            self.flushed_trees.check_last_record(partitions, engine);
            return Some(trees);
        }

        // Otherwise the trees of the last flush can be brought up to date with what the commit log has replayed.
        self.flushed_trees.load(partitions, engine, replay?)
    }

    /// Records a clean shutdown after the engine was closed. Everything accepted is then in the engine.
    fn end(&self, serving: &ServingState, actor: ActorId, counter: u64) -> Result<(), DirectoryError> {
        // `actor` is the instance in use. It differs from that of the start if the store may have lost a write while it
        // ran, and has taken a new one. The next start continues with `actor`.
        if actor != self.directory.start().instance {
            // `true`: this instance has served requests.
            self.directory.change(|identity| identity.set_instance(actor, true))?;
        }

        let mark = HighWaterMark { published: self.durable.load(Ordering::Acquire), counter, clean: true };
        if let Err(error) = digests::save(&self.directory.file(DIGESTS_FILE), &serving.trees, mark) {
            // A remaining file is ignored, because it belongs to an earlier mark.
            tracing::warn!(%error, "the Merkle trees were not saved: the next start has to rebuild them");
        }

        self.mark.lock().write(mark, SyncMode::Now)
    }
}

/// Opens the directory's engine. If it is missing or damaged as a whole, records the loss and creates an empty one.
fn open_or_replace_engine(
    directory: &DataDirectory,
    clock: &dyn WallClock,
    open_engine: &OpenEngine,
) -> Result<(Arc<dyn Engine>, EngineOrigin), DirectoryError> {
    let path = directory.engine_path();

    let exists = path.try_exists().map_err(DirectoryError::io("look for", &path))?;
    if !exists {
        // Record the loss before creating the engine. Otherwise, after a crash in between, the next start would take
        // the empty engine for this node's data.
        if directory.starts().has_served() {
            directory.declare_lost(None)?;
        }
        return Ok((open_engine(&path)?, EngineOrigin::Created));
    }

    match open_engine(&path) {
        Ok(engine) => Ok((engine, EngineOrigin::Existing)),
        Err(EngineError::Damaged(reason)) => {
            let aside = directory.quarantine(clock.now_us())?;
            tracing::error!(
                %reason, aside = %aside.display(),
                "the whole storage engine is damaged: it was moved aside, and the other replicas will refill this \
                 node"
            );
            Ok((open_engine(&path)?, EngineOrigin::Created))
        }
        Err(error) => Err(error.into()),
    }
}

impl Store {
    /// Checks the free space, handles damage, and updates the mark. Call it about once a second. It may block on the
    /// disk.
    pub fn tick(&self) {
        let core = &self.core;
        core.clock.tick();
        core.check_disk_space();

        if !core.is_only_copying() {
            // Save what this node remembers of its peers' disks, and the sizes of the buckets with a quota.
            self.peer_disks().save_reports();
            self.sizes().save_due();
        }

        let Some(serving) = core.serving.get() else { return };
        if let Err(error) = core.handle_damage(serving) {
            tracing::error!(%error, "damage cannot be handled until the affected partitions are recorded");
        }
        // Corrects the totals of the hints if some were lost.
        core.hints.count_again(&*core.engine, core.clock.seconds());

        if let Some(lifecycle) = &core.lifecycle {
            // `reserve` keeps space aside for the directory's small files. `catch_up` asks for a flush if the last one
            // came before the Merkle trees were complete, and so could not save them.
            lifecycle.directory.reserve();
            lifecycle.flushed_trees.catch_up(&*core.engine);
            core.update_mark(lifecycle);
        }
    }

    /// Lets the store use the formats of a cluster version. Call it only when that version is decided and on this disk,
    /// because there is no way back.
    pub fn follow_cluster_version(&self, version: ClusterVersion) {
        // From this version on, large values are stored in tables of their own.
        if version >= ClusterVersion::VALUE_TABLES {
            self.core.engine.keep_values_apart();
        }
        // From this version on, the summary of a large row has its *head*: the row without values and their metadata.
        if version >= ClusterVersion::ROW_HEADS {
            self.core.engine.summarize_with(summary::summarize_with_head);
        }

        // From this version on, the Merkle trees are saved with each flush.
        if version >= ClusterVersion::EXACT_WRITES
            && let Some(lifecycle) = &self.core.lifecycle
        {
            lifecycle.flushed_trees.enable();
        }
        self.core.indexes.follow_cluster_version(version);

        // From this version on, the store saves the time of the latest receipt that it has removed with a row.
        if version >= ClusterVersion::REMOVED_RECEIPTS {
            self.core.writes.removed_receipts.make_durable();
        }
        self.core.features.follow(version);
    }

    /// Writes everything that was accepted, saves the Merkle trees and marks the shutdown as clean. Later writes fail.
    pub fn close(&self) -> Result<(), DirectoryError> {
        let core = &self.core;
        self.sizes().save_all();

        // Send a last barrier, which completes when the engine closes below. `end` then puts its number into the mark.
        // The mark cannot simply take `published`: a number that has no record in the commit log would look like a lost
        // write at the next start.
        if let Some(lifecycle) = &core.lifecycle {
            core.send_barrier(lifecycle, core.writes.sync_progress.total());
        }

        self.peer_disks().save_reports();
        core.engine.close()?;

        if let Some(lifecycle) = &core.lifecycle
            && let Some(serving) = core.serving.get()
        {
            let actor = core.dots.session(&*core.engine).actor;
            lifecycle.end(serving, actor, core.dots.last_counter())?;
        }
        Ok(())
    }
}

impl Drop for Store {
    /// Ends the engine's threads now. The callbacks of queued writes keep the engine alive, so otherwise a flush or a
    /// compaction could still be changing files after the directory was unlocked, copied or removed.
    fn drop(&mut self) {
        self.core.engine.end_threads();
    }
}

impl StoreCore {
    /// Measures the free space, and updates the limits that depend on it.
    fn check_disk_space(&self) {
        let guard = &self.writes.guard;

        let has_changed = guard.check();
        if has_changed {
            let low = guard.is_low();
            let available_bytes = guard.available_bytes();
            if low {
                tracing::warn!(low, available_bytes, "the disk is nearly full: new values are refused");
            } else {
                tracing::info!(low, available_bytes, "the disk has room for new values again");
            }
        }

        self.engine.set_reserve(guard.reserve_bytes());
        guard.measure_copy_room(&*self.engine);
    }

    /// Whether rows copied from other nodes have arrived since the last call, and no other writes. The tick then
    /// postpones its own small writes. Copies bypass the commit log, and a logged write must wait until they are
    /// flushed, which would hold up further copies.
    fn is_only_copying(&self) -> bool {
        if !self.writes.sync_progress.take_is_copying() {
            return false;
        }
        let Some(lifecycle) = &self.lifecycle else { return false };

        // The total does not include copies.
        let writes_at_last_barrier = lifecycle.barrier.writes.load(Ordering::Acquire);
        writes_at_last_barrier == self.writes.sync_progress.total()
    }

    /// Writes the number of the last completed barrier into the mark, and sends the next barrier if there were writes
    /// since. Only a barrier shows what is durable: a published write may not be on disk yet.
    fn update_mark(self: &Arc<Self>, lifecycle: &Lifecycle) {
        let mark = HighWaterMark {
            published: lifecycle.durable.load(Ordering::Acquire),
            counter: self.dots.last_counter(),
            clean: false,
        };
        if let Err(error) = lifecycle.mark.lock().write(mark, SyncMode::Later) {
            tracing::warn!(%error, "the high-water mark could not be written");
        }

        let writes = self.writes.sync_progress.total();
        if writes != lifecycle.barrier.writes.load(Ordering::Acquire) {
            self.send_barrier(lifecycle, writes);
        }
    }

    /// Calls `sync`, unless the last barrier from here is still running. `writes` counts the writes queued so far.
    fn send_barrier(self: &Arc<Self>, lifecycle: &Lifecycle, writes: u64) {
        if lifecycle.barrier.running.swap(true, Ordering::AcqRel) {
            return;
        }

        let core = self.clone();
        let done = Box::new(move |result: Result<(), EngineError>| {
            let Some(lifecycle) = &core.lifecycle else { return };
            if result.is_ok() {
                lifecycle.barrier.writes.store(writes, Ordering::Release);
            }
            lifecycle.barrier.running.store(false, Ordering::Release);
        });

        if self.sync(done).is_err() {
            lifecycle.barrier.running.store(false, Ordering::Release);
        }
    }

    /// Queues a barrier, even if another is running. When it is done, `Lifecycle::durable` rises, so the mark and the
    /// peers can learn that all earlier writes are on disk.
    pub(in crate::store) fn sync(self: &Arc<Self>, done: WriteCallback) -> Result<(), EngineError> {
        let core = self.clone();
        let published = self.engine.published();
        let sync_point = self.writes.sync_progress.sync_point();

        let done = Box::new(move |result: Result<(), EngineError>| {
            if result.is_ok() {
                if let Some(lifecycle) = &core.lifecycle {
                    lifecycle.durable.fetch_max(published, Ordering::AcqRel);
                }
                // Records that the writes queued before `sync_point` are on disk, for the reports to the peers.
                core.writes.sync_progress.on_synced(sync_point, core.engine.published());
            }
            done(result);
        });

        let value = Some(Bytes::copy_from_slice(&published.to_le_bytes()));
        let row = Write { keyspace: Keyspace::Meta, key: Bytes::from_static(BARRIER_ROW), value };
        self.engine.submit(self.engine.generation(), SmallVec::from([row]), Durability::Fsync, done)
    }

    /// Loads the state that requests need, and begins to serve them as the instance `actor`.
    pub(in crate::store) fn serve(&self, actor: ActorId, trees: Trees) -> Result<(), DirectoryError> {
        self.dots.begin(&*self.engine, actor);

        // `without_promises` is normally empty. It has the partitions in which this node cannot read what it has
        // promised to the leaders of linearizable keys. They count as lost, like those that lack rows.
        let (serving, without_promises) = ServingState::new(trees, &*self.engine, self.clock.steady());
        if !without_promises.is_empty() {
            tracing::error!(
                partitions = without_promises.len(),
                "promises to leaders cannot be read; refilling their partitions"
            );
            self.record_loss(&serving, &without_promises)?;
        }

        // Reaping a row also removes its *receipts*, the records by which retries are recognised. So the store refuses
        // the retry of a request that is older than the latest removed receipt. If the disk does not have that time,
        // and rows may have been reaped (`has_reaping_context`), assume that any receipt up to now may be gone.
        let now_us = self.clock.now_us();
        let knows_removal_times = self.writes.removed_receipts.load(&*self.engine, now_us);
        if !knows_removal_times && serving.stable.has_reaping_context() {
            self.writes.removed_receipts.note_unknown(now_us);
        }

        self.handle_damage(&serving)?;

        // The *stable context* has the writes that every replica has seen. A version that it covers, but the row lacks,
        // is normally taken to be replaced. An untrusted partition may simply have lost the version, so it must not use
        // its stable context until it is refilled.
        for partition in self.recovery.eligibility.untrusted() {
            serving.stable.suspend(partition);
        }

        // Of two concurrent calls the first one wins. Both used the same directory.
        let serving = self.serving.get_or_init(|| serving);
        if let Some(lifecycle) = &self.lifecycle {
            lifecycle.flushed_trees.follow(serving.trees.clone());
        }
        Ok(())
    }
}
