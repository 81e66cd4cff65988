//! The life cycle of a store in its data directory: it is opened, begins to serve, updates its mark once a second, and
//! is closed.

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
const DIGESTS_FILE: &str = "digests";
const FLUSHED_TREES_FILE: &str = "digests-flushed";
/// When a write of this row is durable, everything before it is too.
const BARRIER_ROW: &[u8] = b"store/mark";

/// The additional state of a store that has a data directory.
pub(in crate::store) struct Lifecycle {
    pub(in crate::store) directory: Arc<DataDirectory>,
    pub(in crate::store) open_engine: OpenEngine,
    pub(in crate::store) quarantined: usize,
    pub(in crate::store) flushed_trees: Arc<FlushedTrees>,
    mark: Mutex<HighWaterMarkFile>,
    /// The mark found when the directory was opened. `None` if it is no longer valid.
    opened_mark: Option<HighWaterMark>,
    /// True if no peer can have seen a write of this instance.
    instance_is_new: bool,
    /// The engine's sequence number up to which everything is known to be durable.
    durable: AtomicU64,
    barrier: Barrier,
}

/// The barrier is a write that shows what is durable. The tick sends at most one per second, and only after other writes.
#[derive(Debug, Default)]
struct Barrier {
    running: AtomicBool,
    /// The number of writes queued before the last barrier.
    writes: AtomicU64,
}

impl Lifecycle {
    /// Opens the engine and compares it with the mark. An engine that is damaged as a whole is moved aside. Any other
    /// error leaves the engine as it was.
    pub(in crate::store) fn open(
        directory: Arc<DataDirectory>,
        clock: &dyn WallClock,
        open_engine: OpenEngine,
    ) -> Result<(Self, Arc<dyn Engine>), DirectoryError> {
        let path = directory.engine_path();
        let is_gone = !path.try_exists().map_err(DirectoryError::io("look for", &path))?;
        let has_served = directory.starts().has_served();
        if is_gone && has_served {
            // Recorded before an empty engine exists, which the next start would take for this node's data.
            directory.declare_lost(None)?;
        }
        let (engine, is_aside) = match open_engine(&path) {
            Err(EngineError::Damaged(reason)) if !is_gone => {
                let aside = directory.quarantine(clock.now_us())?;
                tracing::error!(
                    %reason, aside = %aside.display(),
                    "the whole storage engine is damaged: it was moved aside, and the other replicas will refill this \
                     node"
                );
                (open_engine(&path)?, true)
            }
            opened => (opened?, false),
        };
        let (mark_file, mark) = HighWaterMarkFile::open(&directory.file(MARK_FILE))?;
        let published = engine.published();
        directory.note_opened(published);
        let is_behind = mark.is_none_or(|mark| mark.published > published);
        let is_lost = has_served && (is_gone || is_aside || is_behind);
        if is_lost {
            tracing::error!(
                published,
                marked = mark.map(|mark| mark.published),
                "the storage engine may be missing acknowledged writes: reads from this node count only after a refill"
            );
        }
        if is_lost && !is_gone && !is_aside {
            directory.declare_lost(None)?;
        }
        let flushed_trees = Arc::new(FlushedTrees::new(directory.file(FLUSHED_TREES_FILE)));
        engine.observe_flushes(flushed_trees.clone());
        let lifecycle = Self {
            flushed_trees,
            quarantined: directory.quarantined()?,
            instance_is_new: is_lost || directory.instance_is_new(),
            directory,
            open_engine,
            mark: Mutex::new(mark_file),
            opened_mark: mark.filter(|_| !is_lost),
            durable: AtomicU64::new(published),
            barrier: Barrier::default(),
        };
        Ok((lifecycle, engine))
    }

    /// The last dot counter. It is exact after a clean shutdown. After any other the instance is new and the value
    /// hardly matters.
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
        let clean = self.opened_mark.filter(|mark| mark.clean);
        let never_served = !self.directory.starts().has_served();
        let keeps = verdict == StartVerdict::Confirmed && (clean.is_some() || never_served);
        let current = self.directory.start().instance;
        let instance = if keeps || self.instance_is_new { current } else { identity::new_instance()? };
        self.directory.change(|identity| {
            identity.starts.serve(verdict, instance);
            if matches!(verdict, StartVerdict::Stale { .. }) {
                identity.distrust = UntrustedPartitions::Everything;
            }
            identity.distrust = std::mem::take(&mut identity.distrust).in_partitions(partitions);
        })?;
        let barrier = engine.get(Keyspace::Meta, BARRIER_ROW);
        let same_engine =
            |mark: &HighWaterMark| matches!(&barrier, Ok(Some(row)) if row[..] == mark.published.to_le_bytes());
        let replay = engine.take_replay();
        let mut trees = clean
            .filter(same_engine)
            .and_then(|mark| digests::load(&self.directory.file(DIGESTS_FILE), partitions, mark));
        if trees.is_some() {
            self.flushed_trees.check_last_record(partitions, engine);
        } else if let Some(replay) = replay {
            trees = self.flushed_trees.load(partitions, engine, replay);
        }

        let mark =
            HighWaterMark { published: self.durable.load(Ordering::Acquire), counter: self.counter(), clean: false };
        self.mark.lock().write(mark, SyncMode::Now)?;

        // The file belongs to the previous mark, so it only takes space from now on.
        let _ = std::fs::remove_file(self.directory.file(DIGESTS_FILE));
        Ok(trees)
    }

    /// Records a clean shutdown after the engine was closed. Everything accepted is then in the engine.
    fn end(&self, serving: &ServingState, actor: ActorId, counter: u64) -> Result<(), DirectoryError> {
        if actor != self.directory.start().instance {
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

impl Store {
    /// Periodic maintenance: disk guard, damage, high-water mark. Call it about once a second, on a thread that may
    /// wait for the disk.
    pub fn tick(&self) {
        let core = &self.core;
        core.clock.tick();
        if core.writes.guard.check() {
            let (low, available_bytes) = (core.writes.guard.is_low(), core.writes.guard.available_bytes());
            if low {
                tracing::warn!(low, available_bytes, "the disk is nearly full: new values are refused");
            } else {
                tracing::info!(low, available_bytes, "the disk has room for new values again");
            }
        }
        core.engine.set_reserve(core.writes.guard.reserve_bytes());
        core.writes.guard.measure_copy_room(&*core.engine);
        if !core.is_only_copying() {
            self.peer_disks().save_reports();
            self.sizes().save_due();
        }
        let Some(serving) = core.serving.get() else { return };
        if let Err(error) = core.handle_damage(serving) {
            tracing::error!(%error, "damage cannot be handled until the affected partitions are recorded");
        }
        core.hints.count_again(&*core.engine, core.clock.seconds());
        if let Some(lifecycle) = &core.lifecycle {
            lifecycle.directory.reserve();
            lifecycle.flushed_trees.catch_up(&*core.engine);
            core.update_mark(lifecycle);
        }
    }

    /// Lets the store use the formats of a cluster version. Call it only when that version is decided and on this disk,
    /// because there is no way back.
    pub fn follow_cluster_version(&self, version: ClusterVersion) {
        if version >= ClusterVersion::VALUE_TABLES {
            self.core.engine.keep_values_apart();
        }
        if version >= ClusterVersion::ROW_HEADS {
            self.core.engine.summarize_with(summary::summarize_with_head);
        }
        if let Some(lifecycle) = self.core.lifecycle.as_ref().filter(|_| version >= ClusterVersion::EXACT_WRITES) {
            lifecycle.flushed_trees.enable();
        }
        self.core.indexes.follow_cluster_version(version);
        if version >= ClusterVersion::REMOVED_RECEIPTS {
            self.core.writes.removed_receipts.make_durable();
        }
        self.core.features.follow(version);
    }

    /// Writes everything that was accepted, saves the Merkle trees and marks the shutdown as clean. Later writes fail.
    /// The mark gets the number of the last barrier: a number without a log record would look like a lost write.
    pub fn close(&self) -> Result<(), DirectoryError> {
        let core = &self.core;
        self.sizes().save_all();
        if let Some(lifecycle) = &core.lifecycle {
            core.send_barrier(lifecycle, core.writes.sync_progress.total());
        }
        self.peer_disks().save_reports();
        core.engine.close()?;
        match (&core.lifecycle, core.serving.get()) {
            (Some(lifecycle), Some(serving)) => {
                lifecycle.end(serving, core.dots.session(&*core.engine).actor, core.dots.last_counter())
            }
            _ => Ok(()),
        }
    }
}

impl Drop for Store {
    /// The callbacks of queued writes keep the engine alive. If it ended only with the last of them, a flush or a compaction
    /// could still be changing files after the directory was unlocked, copied or removed.
    fn drop(&mut self) {
        self.core.engine.end_threads();
    }
}

impl StoreCore {
    /// Whether copies have arrived since the last tick, and no other writes. Any other row would hold them up until they are
    /// flushed.
    fn is_only_copying(&self) -> bool {
        let is_quiet = |it: &Lifecycle| it.barrier.writes.load(Ordering::Acquire) == self.writes.sync_progress.total();
        self.writes.sync_progress.take_is_copying() && self.lifecycle.as_ref().is_some_and(is_quiet)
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

    /// Queues a barrier. When it is done, the mark and the peers can learn that all earlier writes are on disk.
    pub(in crate::store) fn sync(self: &Arc<Self>, done: WriteCallback) -> Result<(), EngineError> {
        let (core, published, sync_point) =
            (self.clone(), self.engine.published(), self.writes.sync_progress.sync_point());
        let done = Box::new(move |result: Result<(), EngineError>| {
            if result.is_ok() {
                if let Some(lifecycle) = &core.lifecycle {
                    lifecycle.durable.fetch_max(published, Ordering::AcqRel);
                }
                core.writes.sync_progress.on_synced(sync_point, core.engine.published());
            }
            done(result);
        });
        let value = Some(Bytes::copy_from_slice(&published.to_le_bytes()));
        let row = Write { keyspace: Keyspace::Meta, key: Bytes::from_static(BARRIER_ROW), value };
        self.engine.submit(self.engine.generation(), SmallVec::from([row]), Durability::Fsync, done)
    }

    /// Begins to serve calls.
    pub(in crate::store) fn serve(&self, actor: ActorId, trees: Trees) -> Result<(), DirectoryError> {
        self.dots.begin(&*self.engine, actor);
        let (serving, forgotten) = ServingState::new(trees, &*self.engine, self.clock.steady());
        if !forgotten.is_empty() {
            tracing::error!(
                partitions = forgotten.len(),
                "promises to leaders cannot be read; refilling their partitions"
            );
            self.record_loss(&serving, &forgotten)?;
        }
        let now_us = self.clock.now_us();
        if !self.writes.removed_receipts.load(&*self.engine, now_us) && serving.stable.allow_reaping() {
            self.writes.removed_receipts.note_unknown(now_us);
        }
        self.handle_damage(&serving)?;
        self.recovery.eligibility.untrusted().into_iter().for_each(|partition| serving.stable.suspend(partition));
        // Of two concurrent calls the first one wins. Both used the same directory.
        let serving = self.serving.get_or_init(|| serving);
        self.lifecycle.iter().for_each(|lifecycle| lifecycle.flushed_trees.follow(serving.trees.clone()));
        Ok(())
    }
}
