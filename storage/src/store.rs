//! The store keeps one node's versioned objects in a storage engine. This file defines [`Store`], opens it, and has its
//! entry points for reads. Writes begin in `store/write.rs` and `store/merge.rs`.
//!
//! A write is *queued* for the engine's writer, later *published* (made visible to reads), and then acknowledged by a
//! callback. A partition that may have lost writes is *distrusted*, or *untrusted*: until it is refilled, reads of it
//! give `Unknown`, which no quorum counts. A partition's *fence* refuses requests planned before its replicas changed.
//!
//! # Life cycle
//! A node cannot tell alone whether its disk was replaced by an older copy, so it asks its peers before it serves.
//!
//! 1. The node opens its directory and its store ([`DataDirectory::open`], [`Store::open`]).
//! 2. It asks its peers what they remember of its disk, whose progress its messages report ([`DiskReport`]).
//! 3. [`assess_start`] gives a *verdict*. If a peer remembers start 8 and the disk has only 7, the disk is an old copy.
//! 4. [`Store::begin`] acts on the verdict: it distrusts all partitions of an old copy.
//! 5. The node merges the rows that it had sent to peers before its own fsync, because a crash may have lost them here.
//! 6. It sets the fences ([`Partitions::install`]) and serves. [`Store::tick`] runs once a second, until it closes.
//!
//! # Invariants
//! An *instance* (or *actor*) is the random id in this node's dots. A *stable context* has the writes that every
//! replica has seen. A *register* is a linearizable key, and a *round* is the term of its leader.
//! - **S1** Read-modify-write is atomic per key. A striped lock is held from the read until the write is queued, and
//!   the next write builds on a write that is still in the queue.
//! - **S2** A dot is never used twice for a key, whatever happened to the directory or the clock. A context with A:9
//!   also covers A:5, and would discard that write if A had lost it. So after a possible loss, A is not used again
//!   (`docs/internals/versions.md#storage-instances`).
//! - **S3** Damaged data is *unknown*: never a value, and never "missing".
//! - **S4** Only [`Partitions::install`] waits for the writer. Other calls may wait for the disk, except for
//!   [`Store::try_read`], and [`Store::update`] and [`Store::merge`] with [`IoMode::NonBlocking`]. Those also read no
//!   large JSON, and do not wait for a lock whose holder waits for the disk.
//! - **S5** Once [`Partitions::install`] has returned, a write that the new fences refuse is either done or never will
//!   be. A read that the fences refuse returns nothing that was read after they were raised.
//! - **S6** A removed partition leaves no row, no name in the listings and nothing in its Merkle tree. No later dot
//!   covers a write that was removed with it.
//! - **S7** If a partition's stable context covers an acknowledged write, this node has that write or a write that
//!   replaced it, unless the write is dead: deleted or expired.
//! - **S8** A version of a register is written here only if this node has promised its leader's round and no later one,
//!   or if a majority has it. When a promise is made, everything that was written in earlier rounds is on disk.
//! - **S10** Only objects of a bucket's present generation are written and read. A value of an ended generation changes
//!   no row. If it may have been acknowledged, it is kept as a [`LateWrite`].

mod buckets;
mod directory;
mod error;
mod facts;
mod features;
pub mod feed;
mod hints;
mod indexes;
mod intents;
mod list;
mod merge;
mod options;
mod partitions;
mod parts;
mod reclaim;
mod recovery;
mod register;
mod rounds;
mod rows;
mod scan;
mod status;
mod write;

use std::convert::Infallible;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::{ClusterVersion, Epoch, PartitionCount, PartitionId, Token};

pub use buckets::deleted_keys::DeletedKeys;
pub use buckets::generations::{BucketRule, BucketRules, ConversionStep};
pub use buckets::late_writes::LateWrite;
pub use buckets::sizes::{Footprint, QuotaSizes, SizeReport};
pub use directory::copy_room::DiskFigures;
pub use directory::files::replace_with_room;
pub use directory::migration::MigrationProgress;
pub use directory::old_disks::{OldDisks, OldObjects};
pub use directory::starts::{NodeStart, ReportedDisk, StartHistory, StartVerdict, assess_start};
pub use directory::{DataDirectory, FORMAT, SEEDS_FILE, folders_set_aside};
pub use error::{DirectoryError, StoreError};
pub use hints::{Hint, HintCount, HintPage, KeyHints, Omission};
pub use indexes::IndexId;
pub use list::{DepartedKeys, IndexState, ListPage, ListRange, Listed, Selection};
pub use options::StoreOptions;
pub use partitions::fence::Fence;
pub use partitions::removal::{BucketFilter, PartitionRemoval};
pub use partitions::stable::StableMoment;
pub use parts::{Buckets, DiskRecords, Hints, Indexes, Merkle, Partitions, Recovery, Registers, Stability};
pub use reclaim::erasure::ErasureFailure;
pub use recovery::disk_report::{DiskProgress, DiskReport};
pub use recovery::peer_disks::DiskRecord;
pub use recovery::quarantine::PartitionSyncStatus;
pub use recovery::rebuild::Rebuild;
pub use recovery::troubled_keys::KeyTrouble;
pub use register::snapshot::RegisterSnapshot;
pub use register::{LeaderRequest, LeaderResponse, MajorityRead};
pub use rounds::{Candidacy, LEASE, LeaderGroup, PROMISE_PAUSE};
pub use rows::clock::{ClusterClock, ClusterTime, WallClock};
pub use rows::heads::HeadRead;
pub use rows::in_flight::EarlierWrites;
pub use rows::observer::WriteObserver;
pub use rows::prefetch::RowPart;
pub use rows::session::instances_from;
pub use rows::sibling_sizes::SiblingSizes;
pub use scan::{IoMode, ScanPage};
pub use status::StoreStatus;

pub use crate::versions::row::register::{Operation, RegisterOutcome};
pub use crate::versions::{
    Attempt, BlindPut, Change, Condition, Expiration, LARGE_ROW_BYTES, MergeOutcome, ReadFindings, StableContext, Ttl,
    TtlError, Updated, siblings_bytes_max,
};

use crate::Key;
use crate::engine::{DiskEngine, Engine, EngineError, EngineOptions};
use crate::versions::{ActorId, Object};
use buckets::BucketState;
use directory::disk_space;
use directory::lifecycle::Lifecycle;
use features::ClusterFeatures;
use hints::HintAccount;
use indexes::LocalIndexes;
use partitions::merkle::Trees;
use partitions::{fence, stable};
use reclaim::sweep::Sweep;
use recovery::read_eligibility::UntrustedPartitions;
use recovery::{RecoveryState, peer_disks, rebuild};
use register::RegisterState;
use rows::session::{DotSource, Session};
use rows::sibling_sizes::SiblingLimits;
use rows::{WritePath, session, value_cache};
use status::Counters;

/// The state of a key on this disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoredKey {
    /// The key was never written here.
    Missing,
    /// An envelope with a valid checksum.
    Found(Bytes),
    /// A row may exist but cannot be read, or its partition is distrusted. Contains the envelope if it could be read.
    Unknown(Option<Bytes>),
}

/// A callback for the end of a write. It is called once, on the writer's thread or before the call returns. It must not
/// block and must not call the store.
pub type WriteCallback = Box<dyn FnOnce(Result<(), EngineError>) + Send>;

/// The state of each partition, which exists only from [`Store::begin`] on: its Merkle tree, whether this instance has
/// made dots in it, its fence, its stable context, and the promises to the leaders of its registers.
struct ServingState {
    trees: Arc<Trees>,
    used_partitions: session::UsedPartitions,
    fences: fence::Fences,
    stable: stable::StableContexts,
    rounds: rounds::LeaderRounds,
}

impl ServingState {
    /// Loads the state. Also returns the partitions for which the promises to leaders of registers cannot be read.
    fn new(trees: Trees, engine: &dyn Engine, now: Duration) -> (Self, Vec<PartitionId>) {
        let partitions = trees.partitions();
        let used_partitions = session::UsedPartitions::new(partitions);
        let stable = stable::StableContexts::load(engine, partitions);
        let fences = fence::Fences::new(partitions);
        let (rounds, forgotten) = rounds::LeaderRounds::load(engine, partitions, now);

        (Self { trees: Arc::new(trees), used_partitions, fences, stable, rounds }, forgotten)
    }
}

/// The state that the [`Store`], its handles and the callbacks of queued writes share. Each field has its own module.
///
/// Fields are dropped in this order. The engine must come before `lifecycle`, which keeps the data directory locked.
struct StoreCore {
    engine: Arc<dyn Engine>,
    clock: ClusterClock,
    /// Set by [`Store::begin`].
    serving: OnceLock<ServingState>,
    features: ClusterFeatures,
    /// The current storage instance, and the counter for its dots.
    dots: DotSource,
    siblings: SiblingLimits,
    registers: RegisterState,
    indexes: LocalIndexes,
    hints: HintAccount,
    /// What is known of lost data. Its `eligibility` has the distrusted partitions.
    recovery: RecoveryState,
    counters: Counters,
    /// The data directory, and what is saved there across restarts. `None` for a store without one, as in tests.
    lifecycle: Option<Lifecycle>,
    /// What a write passes on its way to the engine, such as the key locks (`stripes`) and the check for disk space.
    writes: WritePath,
    buckets: BucketState,
}

impl StoreCore {
    /// The state that exists once the store has begun to serve.
    fn serving(&self) -> Result<&ServingState, StoreError> {
        self.serving.get().ok_or(StoreError::NotBegun)
    }
}

/// The limits for writes: disk space and hints.
struct WriteLimits {
    guard: disk_space::DiskGuard,
    hints: HintAccount,
}

/// The storage of one node. Share it through an `Arc`.
///
/// Its own methods read and write objects. Other subjects have handles, such as [`hints`](Self::hints) and
/// [`registers`](Self::registers).
pub struct Store {
    core: Arc<StoreCore>,
    /// The progress of background tasks that scan many rows, such as building the missing Merkle trees.
    passes: Mutex<rebuild::Passes>,
    /// The progress of removing the rows from before a change of their bucket's mode.
    sweep: Sweep,
    /// The progress of background work on secondary indexes.
    upkeep: Mutex<indexes::Upkeep>,
}

impl Store {
    /// Opens the disk engine in the directory, after [migrating](DataDirectory::migrate) it if it has an earlier
    /// format. An engine that is damaged as a whole is moved aside, and the other replicas refill this node. An I/O
    /// error or an invalid setting changes nothing. The store serves nothing until [`begin`](Self::begin).
    pub fn open(
        directory: Arc<DataDirectory>,
        options: &StoreOptions,
        engine: &EngineOptions,
        clock: Arc<dyn WallClock>,
    ) -> Result<Self, DirectoryError> {
        directory.migrate(engine, &|_| ())?;

        let engine = engine.clone();
        Self::open_with(directory, options, clock, move |path| {
            Ok(Arc::new(DiskEngine::open_with_summaries(path, &engine, partitions::summary::summarize)?))
        })
    }

    /// Like [`open`](Self::open), with the engine that `open_engine` returns. If a damaged engine was moved aside,
    /// `open_engine` is called again: for a new engine, and later to read what is left of the old one.
    pub fn open_with(
        directory: Arc<DataDirectory>,
        options: &StoreOptions,
        clock: Arc<dyn WallClock>,
        open_engine: impl Fn(&Path) -> Result<Arc<dyn Engine>, EngineError> + Send + Sync + 'static,
    ) -> Result<Self, DirectoryError> {
        let guard = disk_space::DiskGuard::new(Some(directory.path().into()), options.reserve_bytes)
            .with_copy_margin(options.copy_margin_bytes);
        let actor = directory.start().instance;

        let (lifecycle, engine) = Lifecycle::open(directory, &*clock, Arc::new(open_engine))?;
        engine.set_reserve(guard.reserve_bytes());
        guard.measure_copy_room(&*engine);

        let peer_disks = peer_disks::PeerDisks::open(&*engine)?;
        let value_cache = value_cache::ValueCache::new(options.recent_bytes);
        let hint_bytes_max = options.hint_bytes.unwrap_or(guard.share_bytes());
        let hints = HintAccount::open(&*engine, hint_bytes_max);
        let limits = WriteLimits { guard, hints };

        let store = Self::new(engine, clock, actor, peer_disks, limits, value_cache, Some(lifecycle));
        store.core.indexes.load(&*store.core.engine)?;
        Ok(store)
    }

    /// Creates a store over an engine without a data directory, for tests. It serves at once, at the highest cluster
    /// version, and its reads count. A restart must pass an actor that was never used.
    pub fn over(
        engine: Arc<dyn Engine>,
        clock: Arc<dyn WallClock>,
        actor: ActorId,
        partitions: PartitionCount,
    ) -> Self {
        Self::over_at(ClusterVersion::HIGHEST, engine, clock, actor, partitions)
    }

    /// Like [`over`](Self::over), in a cluster that is held at this version.
    pub fn over_at(
        version: ClusterVersion,
        engine: Arc<dyn Engine>,
        clock: Arc<dyn WallClock>,
        actor: ActorId,
        partitions: PartitionCount,
    ) -> Self {
        let mut starts = StartHistory::default();
        starts.record_start(actor);

        let store = Self::without_directory(version, engine, clock, starts, partitions, &[]);
        // The empty list says that no bucket has leases, which let the leader of a linearizable key serve reads alone.
        store.registers().set_leased_factors([]);
        store
    }

    /// Like [`over`](Self::over), with the knowledge that a data directory would provide: the node's starts, including
    /// this one, and the sorted partitions in which the engine may lack writes. Their reads count after a refill.
    pub fn over_distrusting(
        engine: Arc<dyn Engine>,
        clock: Arc<dyn WallClock>,
        starts: StartHistory,
        partitions: PartitionCount,
        distrusted: &[PartitionId],
    ) -> Self {
        Self::without_directory(ClusterVersion::HIGHEST, engine, clock, starts, partitions, distrusted)
    }

    fn without_directory(
        version: ClusterVersion,
        engine: Arc<dyn Engine>,
        clock: Arc<dyn WallClock>,
        starts: StartHistory,
        partitions: PartitionCount,
        distrusted: &[PartitionId],
    ) -> Self {
        let guard = disk_space::DiskGuard::new(None, None);
        let peer_disks = peer_disks::PeerDisks::open(&*engine).unwrap_or_default();
        let value_cache = value_cache::ValueCache::new(0);
        let hints = HintAccount::open(&*engine, guard.share_bytes());
        let limits = WriteLimits { guard, hints };
        let actor = starts.instance().expect("the history contains this start");

        let store = Self::new(engine, clock, actor, peer_disks, limits, value_cache, None);
        let core = &store.core;
        core.indexes.load(&*core.engine).unwrap_or_default();

        // There is no verdict on the start to wait for, so this does what `begin` does. `serve` sets `core.serving`.
        core.recovery.begin_checking_reports(starts);
        let trees = Trees::new(partitions, scan::has_no_objects(&*core.engine));
        core.serve(actor, trees).expect("invariant: a store without a directory writes no files");

        // Until a distrusted partition is refilled, its reads do not count and its stable context is not used.
        let save_nothing = |_: &UntrustedPartitions| Ok::<_, Infallible>(());
        let Ok(_) = core.recovery.eligibility.distrust_lost(partitions, distrusted, save_nothing);
        let serving = core.serving.get().expect("invariant: the store serves");
        for &partition in distrusted {
            serving.stable.suspend(partition);
        }

        store.follow_cluster_version(version);
        store
    }

    fn new(
        engine: Arc<dyn Engine>,
        clock: Arc<dyn WallClock>,
        actor: ActorId,
        peer_disks: peer_disks::PeerDisks,
        WriteLimits { guard, hints }: WriteLimits,
        value_cache: value_cache::ValueCache,
        lifecycle: Option<Lifecycle>,
    ) -> Self {
        let untrusted = match &lifecycle {
            Some(lifecycle) => lifecycle.directory.untrusted(),
            None => UntrustedPartitions::Nothing,
        };
        // The counter of the last dot that an earlier process made.
        let counter = lifecycle.as_ref().map_or(0, Lifecycle::counter);

        // Expired values are dropped only up to the time that the members agree on, at first 0. A store without a
        // directory has no members to agree with, so its own clock alone decides.
        let agreed_us = if lifecycle.is_some() { 0 } else { u64::MAX };

        let core = StoreCore {
            dots: DotSource::new(&*engine, actor, counter),
            buckets: BucketState::load(&*engine, &*clock),
            indexes: LocalIndexes::new(clock.steady()),
            engine,
            clock: ClusterClock::new(clock, agreed_us),
            serving: OnceLock::new(),
            features: ClusterFeatures::default(),
            writes: WritePath::new(guard, value_cache, counter),
            siblings: SiblingLimits::unlimited(),
            registers: RegisterState::default(),
            hints,
            recovery: RecoveryState::new(untrusted, peer_disks),
            counters: Counters::default(),
            lifecycle,
        };

        let sweep = Sweep::default();
        let passes = Mutex::new(rebuild::Passes::new(sweep.clone()));
        Self { core: Arc::new(core), passes, sweep, upkeep: Mutex::default() }
    }

    /// Carries out the verdict on this start, durably, and begins to serve. A second call does nothing.
    pub fn begin(&self, verdict: StartVerdict, partitions: PartitionCount) -> Result<(), DirectoryError> {
        let core = &self.core;
        let Some(lifecycle) = &core.lifecycle else { return Ok(()) };
        if core.serving.get().is_some() {
            return Ok(());
        }

        // This saves the verdict and the partitions that it distrusts, and returns the saved Merkle trees if usable.
        let trees = match lifecycle.begin(verdict, partitions, &*core.engine)? {
            Some(saved_trees) => saved_trees,
            None => Trees::new(partitions, scan::has_no_objects(&*core.engine)),
        };
        core.recovery.eligibility.set(lifecycle.directory.untrusted());
        core.serve(lifecycle.directory.start().instance, trees)?;

        // From here on, a peer that remembers more of this disk than its `starts` shows that the disk is an old copy.
        core.recovery.begin_checking_reports(lifecycle.directory.starts());
        Ok(())
    }

    /// Sets the time that the members agree on, in µs since 1970. Values that have expired by then are dropped. No
    /// value is dropped before the first call. Call it at least every second.
    pub fn set_agreed_time(&self, agreed_us: u64) {
        self.core.clock.set_agreed(agreed_us);
    }

    /// The data directory, or `None` for a store over an engine.
    pub fn directory(&self) -> Option<&Arc<DataDirectory>> {
        self.core.lifecycle.as_ref().map(|lifecycle| &lifecycle.directory)
    }

    /// Reads the published state of a key for a request. May wait for the disk.
    ///
    /// `planned` is the epoch of the topology with which the request was planned. The only error is
    /// [`StoreError::Moved`]: the replicas of the key's partition have changed since, so what this node holds must not
    /// count as a vote (S5).
    pub fn read(&self, key: &Key, planned: Epoch) -> Result<StoredKey, StoreError> {
        self.core.unless_moved(key, planned, self.stored(key))
    }

    /// Like [`read`](Self::read), but returns [`StoreError::NeedsDisk`] if it would have to wait for the disk (S4).
    pub fn try_read(&self, key: &Key, planned: Epoch) -> Result<StoredKey, StoreError> {
        let stored = self.core.read(key, IoMode::NonBlocking).ok_or(StoreError::NeedsDisk)?;
        self.core.unless_moved(key, planned, stored)
    }

    /// The published state of a key, whatever the topology. For inspections and tests. May wait for the disk.
    pub fn stored(&self, key: &Key) -> StoredKey {
        self.core.read(key, IoMode::Blocking).unwrap_or(StoredKey::Unknown(None))
    }

    /// The storage instance for which this store currently makes dots. It changes after a failed write.
    pub fn actor(&self) -> ActorId {
        self.core.dots.session(&*self.core.engine).actor
    }

    /// Decodes the object. `None` if there is no envelope or it is invalid.
    pub fn decode(stored: &StoredKey) -> Option<Object> {
        match stored {
            StoredKey::Found(envelope) | StoredKey::Unknown(Some(envelope)) => Object::decode(envelope).ok(),
            StoredKey::Missing | StoredKey::Unknown(None) => None,
        }
    }

    /// Returns the rows between two tokens, both inclusive, that follow the row key `after`. The page ends at
    /// `rows_max` rows or once it has `bytes_max` bytes. For anti-entropy.
    pub fn scan_tokens(
        &self,
        tokens: (Token, Token),
        after: Option<&[u8]>,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<ScanPage, StoreError> {
        self.core.scan(tokens, after, rows_max, bytes_max)
    }

    /// Returns the published envelope of a row, even in a distrusted partition. That is safe for anti-entropy, which
    /// only merges. Does not use the cache of recent values.
    pub fn row(&self, row: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.core.published_row(row)
    }

    /// Makes all earlier writes durable, including those that were acknowledged before their fsync. `done` gets an
    /// error if the sync fails, or if a write that is still queued fails. A write that had failed before the call is
    /// not reported again.
    pub fn sync(&self, done: WriteCallback) -> Result<(), EngineError> {
        self.core.sync(done)
    }

    /// Whether a write of the key waits for the disk.
    pub fn is_writing(&self, key: &Key) -> bool {
        self.core.writes.stripes.is_queued(key)
    }

    /// All writes that have begun by now. Wait for them with [`are_done`](Self::are_done).
    pub fn earlier_writes(&self) -> EarlierWrites {
        self.core.writes.in_flight.earlier()
    }

    /// Returns true if all these writes are on disk or have failed. Never waits.
    pub fn are_done(&self, earlier: EarlierWrites) -> bool {
        self.core.writes.in_flight.are_done(earlier)
    }

    /// The number of batches that wait for the engine's writer. Work that is not urgent should wait while it is high.
    pub fn backlog(&self) -> usize {
        self.core.engine.backlog()
    }
}
