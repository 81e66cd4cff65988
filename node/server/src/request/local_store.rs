//! Gives the worker threads non-blocking access to this node's store, both as coordinators and as replicas.
//!
//! A worker serves thousands of connections, so it must never wait for the disk. Each operation is first tried with
//! what is in memory. If that is not enough, a disk thread repeats it (`disk.rs`). The caller's callback gets the
//! result exactly once, either before the call returns or later, from any thread.
//!
//! These methods write:
//!
//! | method | this node is | it writes |
//! |---|---|---|
//! | `update` | a replica | a client's change, as a new version |
//! | `update_hints` | a fallback | the same, but only into hints |
//! | `merge` | a replica | an object that another node has built |
//! | `keep_hint`, `keep_own_hint` | any node | such an object, as a hint for another node |
//! | `propose` | the leader of a register | a client's change, as a new version |
//! | `accept`, `confirm` | another replica of a register | the version that the leader has proposed |
//! | `learn` | a replica of a register | a version that a majority already has |
//!
//! Two ideas recur in this file:
//!
//! - `planned` is the epoch of the topology for which the operation was planned. If the key's partition has other
//!   replicas by now, the result is [`StoreError::Moved`].
//! - Just before the store writes, it calls a `claim` function. That returns the callback for the end of the write, or
//!   `None` to cancel the write because it has become too late.
//!
//! Hints are always handled on a disk thread.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::{Epoch, NodeId, ReplicationFactor};
use rondo_storage::Key;
use rondo_storage::engine::{Durability, EngineError};
use rondo_storage::store::{
    Change, HeadRead, IoMode, KeyHints, LeaderRequest, LeaderResponse, MajorityRead, Store, StoreError, StoredKey,
    Updated, WriteCallback,
};
use rondo_storage::versions::{ConcurrentDots, Dot, Round};
use smallvec::SmallVec;
use tokio::sync::oneshot;

use crate::request::disk::{CallJob, Disk, MergeJob, ReadJob, UpdateJob};

/// The store and the disk threads. All workers share them.
#[derive(Clone)]
pub(crate) struct LocalStore {
    store: Arc<Store>,
    disk: Arc<Disk>,
}

impl LocalStore {
    /// The disk threads must work for the same store.
    pub(crate) fn new(store: Arc<Store>, disk: Arc<Disk>) -> Self {
        Self { store, disk }
    }

    /// The store itself, for calls that only use memory, and for threads that may wait for the disk.
    pub(crate) fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// How many reads and writes have had to wait for the disk since the start.
    pub(crate) fn disk_jobs_total(&self) -> u64 {
        self.disk.jobs_total()
    }

    /// Performs a client's write ([`Store::update`]).
    ///
    /// The results come in two stages:
    ///
    /// 1. The updated object, or an error. If memory was enough, this is the return value, and `updated` is never
    ///    called. Otherwise this returns `None`, and a disk thread passes the result to `updated`.
    /// 2. Only after an `Ok`: `durable` is called when the write has reached the disk, or has failed.
    ///
    /// Nothing is written unless `may_begin` is true. It is checked at the start, and again once the store has admitted
    /// the write and read the current object.
    ///
    /// `hint_for` names the unreachable replicas for which the result is also kept as a hint.
    #[allow(clippy::too_many_arguments, reason = "the parts of one write, passed on")]
    pub(crate) fn update(
        &self,
        key: Key,
        change: Box<Change>,
        hint_for: SmallVec<NodeId, 1>,
        planned: Epoch,
        may_begin: impl Fn() -> bool + Send + Sync + 'static,
        updated: impl FnOnce(Result<Updated, StoreError>) + Send + 'static,
        durable: impl FnOnce(Result<(), EngineError>) + Send + 'static,
    ) -> Option<Result<Updated, StoreError>> {
        tracing::trace!(target: "rondo::step", "update {key:?}");
        if !may_begin() {
            return Some(Err(StoreError::GivenUp));
        }

        // `claim` takes `durable` only if the store goes on to write. Otherwise it is still here for the disk thread.
        let mut durable = Some(durable);
        let claim = || -> Option<WriteCallback> {
            let durable = durable.take_if(|_| may_begin())?;
            Some(Box::new(durable))
        };
        let result = self.store.update(&key, &change, &hint_for, planned, IoMode::NonBlocking, claim);

        if matches!(result, Err(StoreError::NeedsDisk))
            && let Some(durable) = durable
        {
            let job = UpdateJob::new(key, *change, hint_for, updated, durable);
            self.disk.submit(job.planned(planned).only_if(may_begin));
            return None;
        }

        Some(result)
    }

    /// Performs a client's write as a fallback: applies it to the hints that are kept for the replicas, and keeps the
    /// result as a hint for each of `hint_for` ([`Hints::update`]). `updated` is called first, and after an `Ok` also
    /// `durable`.
    #[allow(clippy::too_many_arguments, reason = "the parts of one write, passed on")]
    pub(crate) fn update_hints(
        &self,
        key: Key,
        change: Change,
        hint_for: SmallVec<NodeId, 1>,
        planned: Epoch,
        may_begin: impl Fn() -> bool + Send + Sync + 'static,
        updated: impl FnOnce(Result<Updated, StoreError>) + Send + 'static,
        durable: impl FnOnce(Result<(), EngineError>) + Send + 'static,
    ) {
        let job = UpdateJob::hints(key, change, hint_for, updated, durable);
        self.disk.submit(job.planned(planned).only_if(may_begin));
    }

    /// Performs a replica's write ([`Store::merge`]). `merged` is called when the write has failed, or when it is
    /// durable. On success it gets the concurrent versions that remain as siblings.
    ///
    /// `base` is the digest of the row that the coordinator's write replaced. If this node's row has the same digest,
    /// the store can merge without decoding its receipts.
    pub(crate) fn merge(
        &self,
        key: Key,
        object: Bytes,
        base: Option<u64>,
        durability: Durability,
        planned: Epoch,
        merged: impl FnOnce(Result<ConcurrentDots, StoreError>) + Send + 'static,
    ) {
        tracing::trace!(target: "rondo::step", "merge into {key:?}");

        // `merged` is called either by the store when the write ends, or here if the store returns an error. So both
        // share it.
        let merged = Arc::new(Mutex::new(Some(merged)));
        let merged_for_store = merged.clone();
        let claim = |concurrent| -> Option<WriteCallback> {
            Some(Box::new(move |result: Result<(), EngineError>| {
                call_once(&merged_for_store, result.map(|()| concurrent).map_err(StoreError::from));
            }))
        };

        match self.store.merge_built_on(&key, &object, base, durability, planned, IoMode::NonBlocking, claim) {
            Ok(_) => {}
            Err(StoreError::NeedsDisk) => {
                let reply = move |result| call_once(&merged, result);
                self.disk.submit(MergeJob::new(key, object, base, durability, planned, reply));
            }
            Err(error) => call_once(&merged, Err(error)),
        }
    }

    /// Carries out a request on a register as its leader ([`Registers::propose`]). `proposed` gets the result. If the
    /// result is `Ok`, `durable` is called too, either before or after `proposed`.
    ///
    /// `consulted` is what a majority of the replicas holds of the key. The leader needs it when it touches the key for
    /// the first time in its round.
    pub(crate) fn propose(
        &self,
        proposal: LeaderRequest,
        consulted: Option<MajorityRead>,
        planned: Epoch,
        may_begin: impl Fn() -> bool + Send + Sync + 'static,
        proposed: impl FnOnce(Result<LeaderResponse, StoreError>) + Send + 'static,
        durable: impl FnOnce(Result<(), EngineError>) + Send + 'static,
    ) {
        tracing::trace!(target: "rondo::step", "propose {:?}", proposal.key);

        let key = proposal.key.clone();
        let durable = Arc::new(Mutex::new(Some(durable)));

        // This runs here, and again on a disk thread if need be. There, `is_wanted` is false if the job has timed out.
        let propose = move |store: &Store, mode, is_wanted: &dyn Fn() -> bool| {
            let durable = durable.clone();
            let claim = || -> Option<WriteCallback> {
                if !may_begin() || !is_wanted() {
                    return None;
                }
                Some(Box::new(move |result| call_once(&durable, result)))
            };
            store.registers().propose(&proposal, consulted.as_ref(), planned, mode, claim)
        };

        // This first attempt has not waited in a queue, so it is always wanted.
        match propose(&self.store, IoMode::NonBlocking, &|| true) {
            Err(StoreError::NeedsDisk) => self.disk.submit(CallJob::new(propose, proposed).on(key)),
            result => proposed(result),
        }
    }

    /// Writes a version of a register that the leader of a round has sent ([`Registers::accept`]). `accepted` is called
    /// when the version is durable, or when the write has failed.
    #[allow(clippy::too_many_arguments, reason = "the parts of one message, passed on")]
    pub(crate) fn accept(
        &self,
        key: Key,
        n: ReplicationFactor,
        round: Round,
        object: Bytes,
        durability: Durability,
        planned: Epoch,
        accepted: impl FnOnce(Result<(), StoreError>) + Send + 'static,
    ) {
        tracing::trace!(target: "rondo::step", "accept a version of {key:?}");
        self.write_version(key.clone(), accepted, move |store, mode, claim| {
            store.registers().accept(&key, n, round, &object, durability, planned, mode, claim)
        });
    }

    /// Like [`accept`](Self::accept), but writes even if the disk is so full that only its reserve of free space is
    /// left.
    pub(crate) fn accept_into_reserve(
        &self,
        key: Key,
        n: ReplicationFactor,
        round: Round,
        object: Bytes,
        planned: Epoch,
        accepted: impl FnOnce(Result<(), StoreError>) + Send + 'static,
    ) {
        self.write_version(key.clone(), accepted, move |store, mode, claim| {
            store.registers().accept_into_reserve(&key, n, round, &object, planned, mode, claim)
        });
    }

    /// Like [`accept`](Self::accept), for a version that this node should already have, and that the leader only names
    /// by its dot ([`Registers::confirm`]).
    pub(crate) fn confirm(
        &self,
        key: Key,
        n: ReplicationFactor,
        dot: Dot,
        durability: Durability,
        planned: Epoch,
        confirmed: impl FnOnce(Result<(), StoreError>) + Send + 'static,
    ) {
        self.write_version(key.clone(), confirmed, move |store, mode, claim| {
            store.registers().confirm(&key, n, dot, durability, planned, mode, claim)
        });
    }

    /// Writes a version of a register that a majority has ([`Store::merge_decided`]). `learnt` is called when it is
    /// durable, or when it has failed.
    pub(crate) fn learn(
        &self,
        key: Key,
        object: Bytes,
        planned: Epoch,
        learnt: impl FnOnce(Result<(), StoreError>) + Send + 'static,
    ) {
        self.write_version(key.clone(), learnt, move |store, mode, claim| {
            store.merge_decided(&key, &object, planned, mode, claim).map(drop)
        });
    }

    /// Tries `write` in memory, and otherwise on a disk thread. `written` gets the final result.
    fn write_version(
        &self,
        key: Key,
        written: impl FnOnce(Result<(), StoreError>) + Send + 'static,
        write: impl Fn(&Store, IoMode, &mut dyn FnMut() -> Option<WriteCallback>) -> Result<(), StoreError>
        + Send
        + Sync
        + 'static,
    ) {
        // `written` is called either by the store when the write ends, or by `report_failure`. So both share it.
        let written = Arc::new(Mutex::new(Some(written)));
        let written_for_store = written.clone();

        // On a disk thread, `is_wanted` is false if the job has timed out.
        let attempt = move |store: &Store, mode, is_wanted: &dyn Fn() -> bool| {
            let mut claim = || -> Option<WriteCallback> {
                if !is_wanted() {
                    return None;
                }
                let written = written_for_store.clone();
                Some(Box::new(move |result| call_once(&written, result.map_err(StoreError::from))))
            };
            write(store, mode, &mut claim)
        };

        // `Ok` only means that the write is queued. The store reports its end through the callback.
        let report_failure = move |result: Result<(), StoreError>| {
            if result.is_err() {
                call_once(&written, result);
            }
        };

        match attempt(&self.store, IoMode::NonBlocking, &|| true) {
            Err(StoreError::NeedsDisk) => self.disk.submit(CallJob::new(attempt, report_failure).on(key)),
            result => report_failure(result),
        }
    }

    /// Keeps an envelope as a hint for a node that could not be reached ([`Hints::keep`]). `kept` is called when
    /// the hint is durable, or when it has failed.
    pub(crate) fn keep_hint(
        &self,
        target: NodeId,
        key: Key,
        object: Bytes,
        durability: Durability,
        kept: impl FnOnce(Result<(), StoreError>) + Send + 'static,
    ) {
        let kept = move |result: Result<_, _>| kept(result.map(drop));
        self.disk.submit(MergeJob::hint(target, key, object, durability, kept));
    }

    /// Like [`keep_hint`](Self::keep_hint), for a write that is stored here already ([`Hints::admit_missed_write`]). No
    /// client waits for such a hint, so it is refused if disk space is short, and anti-entropy repairs the replica.
    pub(crate) fn keep_own_hint(
        &self,
        target: NodeId,
        key: Key,
        object: Bytes,
        durability: Durability,
        kept: impl FnOnce(Result<(), StoreError>) + Send + 'static,
    ) {
        if !self.store.hints().admit_missed_write(target, &object) {
            return kept(Err(StoreError::HintsFull));
        }
        self.keep_hint(target, key, object, durability, kept);
    }

    /// Reads a key ([`Store::read`]). The result is an error if the disk is too slow.
    pub(crate) fn read(
        &self,
        key: Key,
        planned: Epoch,
        read: impl FnOnce(Result<StoredKey, StoreError>) + Send + 'static,
    ) {
        tracing::trace!(target: "rondo::step", "read {key:?}");
        match self.store.try_read(&key, planned) {
            Err(StoreError::NeedsDisk) => self.disk.submit(ReadJob::new(key, planned, read)),
            result => read(result),
        }
    }

    /// Like [`read`](Self::read), for a request that needs only the digest ([`Store::read_digest`]).
    pub(crate) fn read_digest(
        &self,
        key: Key,
        planned: Epoch,
        read: impl FnOnce(Result<HeadRead<u64>, StoreError>) + Send + 'static,
    ) {
        tracing::trace!(target: "rondo::step", "read {key:?}");
        match self.store.read_digest(&key, planned, IoMode::NonBlocking) {
            Err(StoreError::NeedsDisk) => self.disk.submit(ReadJob::digest(key, planned, read)),
            result => read(result),
        }
    }

    /// Asks a disk thread for the size of a key's row ([`Store::size`]). `None` if the disk is too slow.
    pub(crate) async fn size_on_disk(&self, key: Key) -> Option<usize> {
        let (sender, measured) = oneshot::channel();
        let measure = move |store: &Store, mode, _: &dyn Fn() -> bool| Ok(store.size(&key, mode));
        self.disk.submit(CallJob::new(measure, move |size| drop(sender.send(size))));

        // The size is unknown if the job was dropped or refused.
        measured.await.ok()?.ok()?
    }

    /// Reads the hints that are kept for a key ([`Hints::read`]). The result is an error if the disk is too slow.
    pub(crate) fn read_hints(&self, key: Key, read: impl FnOnce(Result<KeyHints, StoreError>) + Send + 'static) {
        self.disk.submit(ReadJob::hinted(key, read));
    }
}

/// Calls a shared callback, unless it was called before.
fn call_once<T>(callback: &Mutex<Option<impl FnOnce(T)>>, result: T) {
    let callback = callback.lock().take();
    if let Some(callback) = callback {
        callback(result);
    }
}
