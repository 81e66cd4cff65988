//! Writes the keys of linearizable buckets, which are called registers.
//!
//! One replica of a register is its leader for a numbered *round*, which a majority of the replicas has promised to
//! follow ([`rounds`](super::rounds)). The coordinator drives a request through these calls:
//!
//! 1. On the leader, [`Registers::propose`] evaluates a [`LeaderRequest`] and writes the next version ([`leader`]).
//! 2. On the other replicas, [`Registers::accept`] stores that version. If the request wrote no new version,
//!    [`Registers::confirm`] checks that they have the present one.
//! 3. Once a majority has the version, it is *decided*, and the client gets its response.
//!
//! This file has the types of these calls, and the side of the other replicas.
//!
//! Rarely, a replica has not yet promised the leader's round, or the leader has not touched the key in this round. The
//! call then fails with an error that tells the coordinator what to do first.
//!
//! A *counter* is the number in a version's dot. It consists of the round and a sequence number, so a later version of
//! a key has a higher counter, even under another leader.

mod leader;
pub(super) mod snapshot;
mod waiters;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use rondo_ring::{Epoch, ReplicationFactor};
use rondo_simulation::mutant;
use smallvec::SmallVec;

use super::buckets::generations::Writer;
use super::directory::disk_space::AllowedWrites;
use super::merge::{MergeSource, UsableSpace};
use super::partitions::merkle::ReplacedRow;
use super::rounds::{LatestVersions, Leases};
use super::rows::index::{IndexChange, IndexEntries};
use super::scan::IoMode;
use super::write::{Cause, KeyAccess, PendingWrite, QueuedRow, StoredState, digest_of};
use super::{Change, Registers, Store, StoreCore, StoreError, WriteCallback};
use crate::Key;
use crate::engine::Durability;
use crate::versions::row::MergeSender;
use crate::versions::row::register::{Operation, RegisterOutcome};
use crate::versions::{Dot, Generation, Object, Round};

use waiters::Waiters;

/// A request for the leader.
#[derive(Clone, Debug)]
pub struct LeaderRequest {
    /// The key.
    pub key: Key,
    /// N of the bucket.
    pub n: ReplicationFactor,
    /// What to do.
    pub operation: Operation,
    /// Set if the request was attempted before: a counter that the key had reached by then. If the earlier attempt has
    /// written a version, that version has a higher counter.
    pub attempted_after: Option<u64>,
}

/// What a majority of the replicas holds of a key that the leader touches for the first time in its round.
///
/// An earlier leader may have written a version that this one lacks. So `propose` first fails with `FirstTouch`. The
/// coordinator then reads the key from a majority, and calls `propose` again with this result.
#[derive(Clone, Debug)]
pub struct MajorityRead {
    /// The round that they have promised.
    pub round: Round,
    /// The greatest version, as an envelope. `None` if none of them has the key.
    pub greatest: Option<Bytes>,
    /// Whether the majority is unanimous:
    ///
    /// - `None`: some replica's copy differs from the one that the leader had when the read began.
    /// - `Some(Some(digest))`: all have the leader's copy, with the digest from [`StoreError::FirstTouch`].
    /// - `Some(None)`: neither they nor the leader have the key.
    pub agree_with: Option<Option<u64>>,
}

/// The leader's response to a request, and what must happen before the client may get it.
#[derive(Clone, Debug)]
pub struct LeaderResponse {
    /// The result for the client.
    pub outcome: RegisterOutcome,
    /// The version that the outcome is based on, as an envelope. `None` if the key was never written.
    pub object: Option<Bytes>,
    /// Whether the client can get its response at once. Otherwise a majority must first accept or confirm the version.
    pub is_decided: bool,
    /// The dot of the present version, if the request has written nothing and that version is from this round, as in
    /// most reads. The other replicas most likely have the version, and need only [confirm](Registers::confirm) that.
    pub kept: Option<Dot>,
    /// The leader's round, in which the version is sent to the replicas.
    pub round: Round,
}

impl LeaderResponse {
    fn decided(outcome: RegisterOutcome, object: Option<Bytes>, round: Round) -> Self {
        Self { outcome, object, is_decided: true, kept: None, round }
    }
}

impl LeaderRequest {
    fn change(&self) -> Option<&Change> {
        self.operation.change()
    }

    /// Which level of free disk space the request needs.
    ///
    /// The result is named after what the disk must still allow. So `Everything` is the strictest: there must be room
    /// even for new values. `Nothing` means that the request runs even on a full disk. In a transaction, `Prepare`
    /// stores an intent, and `Resolve` applies or removes one.
    fn required_space(&self) -> AllowedWrites {
        match self.operation {
            // Even the intent of a check or a delete makes the replicas store the present value again.
            Operation::Prepare(_) => AllowedWrites::Everything,
            // These only finish what was admitted before. Refusing them would leave the key unreadable.
            Operation::Read | Operation::Resolve(_) => AllowedWrites::Nothing,
            // A value needs `Everything`. A delete needs less.
            _ => AllowedWrites::for_values(self.change().map(|change| &change.value)),
        }
    }

    /// Whether an earlier attempt of this request may have written a version.
    fn may_have_earlier_attempt(&self) -> bool {
        let is_retry = self.change().is_some_and(|change| change.attempt.is_retry);
        is_retry || (self.operation.writes() && self.attempted_after.is_some())
    }

    fn durability(&self) -> Durability {
        self.change().map_or(Durability::Fsync, |change| change.durability)
    }
}

/// This node's copy of a register.
struct LocalCopy {
    /// `None` if the key has no row. The object is then empty.
    envelope: Option<Bytes>,
    object: Object,
    /// The write that stores this copy, if it is still in the engine's queue.
    queued_write: Option<PendingWrite>,
}

impl LocalCopy {
    fn of(state: StoredState, generation: Generation) -> Result<Self, StoreError> {
        match state {
            StoredState::Nothing => Ok(Self { envelope: None, object: Object::empty(generation), queued_write: None }),
            StoredState::Found { envelope, object, queued_write, .. } => {
                Ok(Self { envelope: Some(envelope), object, queued_write })
            }
            // `Head` is a row without its value, which is of no use here.
            StoredState::Unreadable | StoredState::Head(_) => Err(StoreError::Damaged),
        }
    }

    /// Describes this copy for the Merkle tree, from which a write that replaces it must remove its digest.
    fn replaced(&self) -> ReplacedRow {
        self.envelope.as_ref().map_or(ReplacedRow::Nothing, |envelope| digest_of(envelope))
    }

    /// The round in which the version was written. `None` if there is no version.
    fn round(&self) -> Option<Round> {
        self.object.register().map(|version| Round::of(version.dot))
    }
}

/// What this node keeps in memory for registers. The promises are kept by partition, in
/// [`LeaderRounds`](super::rounds::LeaderRounds).
#[derive(Default)]
pub(super) struct RegisterState {
    /// Which replication factors have buckets with leases. A lease lets a leader serve reads alone.
    leases: Leases,
    /// For the most used keys, the latest version that a majority is known to have.
    latest_versions: LatestVersions,
    /// The requests that wait for a key that a transaction has locked.
    waiters: Waiters,
    /// The number of [`RegisterSnapshot`](snapshot::RegisterSnapshot)s that exist.
    snapshots: AtomicU64,
}

impl RegisterState {
    /// Whether a backup holds a snapshot of the registers.
    pub(super) fn has_snapshots(&self) -> bool {
        self.snapshots.load(Ordering::SeqCst) > 0
    }

    /// Called when a linearizable bucket changes its generation or its mode.
    pub(super) fn forget_latest_versions(&self) {
        self.latest_versions.clear();
    }
}

impl Store {
    /// The handle for all operations on registers.
    pub fn registers(&self) -> Registers<'_> {
        let state = &self.core.registers;
        Registers { leases: &state.leases, latest: &state.latest_versions, core: &self.core }
    }
}

impl Registers<'_> {
    /// Writes a version that the leader of a round sends, unless this node has a later one. `object` is its envelope.
    ///
    /// - `planned` is the epoch of the topology with which the request was planned. The call fails if the key's
    ///   replicas have changed since.
    /// - `mode` says whether the call may wait for the disk.
    /// - `claim` is called just before the write is queued. It returns the callback that acknowledges the write, or
    ///   `None` if the caller has given up. So `Ok` does not mean that the version is durable yet.
    ///
    /// # Errors
    /// [`StoreError::NotPromised`]: first call [`promise`](Self::promise).
    #[allow(clippy::too_many_arguments, reason = "the parts of one message, and how to carry it out")]
    pub fn accept(
        &self,
        key: &Key,
        n: ReplicationFactor,
        round: Round,
        object: &Bytes,
        durability: Durability,
        planned: Epoch,
        mode: IoMode,
        claim: impl FnOnce() -> Option<WriteCallback>,
    ) -> Result<(), StoreError> {
        // This is the store's ordinary merge. For `MergeSender::Leader`, it also checks that this node has promised the
        // round.
        let from =
            MergeSource { sender: MergeSender::Leader { n, round }, cause: Cause::Write, space: UsableSpace::Free };
        self.core.merge(key, object, None, from, durability, planned, mode, |_| claim())?;
        Ok(())
    }

    /// Like [`accept`](Self::accept), even if the free space is below the *reserve*, which new values normally leave
    /// free. A leader asks for this only if the key would otherwise stay unreadable.
    #[allow(clippy::too_many_arguments, reason = "the parts of one message, and how to carry it out")]
    pub fn accept_into_reserve(
        &self,
        key: &Key,
        n: ReplicationFactor,
        round: Round,
        object: &Bytes,
        planned: Epoch,
        mode: IoMode,
        claim: impl FnOnce() -> Option<WriteCallback>,
    ) -> Result<(), StoreError> {
        let from =
            MergeSource { sender: MergeSender::Leader { n, round }, cause: Cause::Write, space: UsableSpace::Reserve };
        self.core.merge(key, object, None, from, Durability::Fsync, planned, mode, |_| claim())?;
        Ok(())
    }

    /// Like [`accept`](Self::accept), but the leader sends only the dot. Succeeds if this node already has that version
    /// or a later one.
    ///
    /// # Errors
    /// [`StoreError::Behind`] if this node lacks the version.
    #[allow(clippy::too_many_arguments, reason = "the parts of one message, and how to carry it out")]
    pub fn confirm(
        &self,
        key: &Key,
        n: ReplicationFactor,
        dot: Dot,
        durability: Durability,
        planned: Epoch,
        mode: IoMode,
        claim: impl FnOnce() -> Option<WriteCallback>,
    ) -> Result<(), StoreError> {
        let core = self.core;
        // `admit` locks the key, checks that its bucket allows this writer, and reads the stored state. `access` holds
        // the lock, and `access.gate` has the bucket's present rule.
        let (access, state) = core.admit(key, Writer::Leader(n), None, planned, mode)?;

        // This node must have promised the version's round, and no later one. A confirmation therefore also shows that
        // the leader still leads.
        if !mutant("accepts from any leader") {
            core.serving()?.rounds.check_promise(&core.recovery.eligibility, key, n, Round::of(dot))?;
        }

        let behind = || StoreError::Behind([dot].into_iter().collect());
        let Ok(local) = LocalCopy::of(state, access.gate.generation()) else { return Err(behind()) };
        let has_version = local.object.register().is_some_and(|version| version.dot.counter >= dot.counter);
        if !has_version {
            return Err(behind());
        }

        // A confirmation counts like an acceptance, so the version must be durable. But the row may have come with a
        // partition transfer, whose writes may not even be in the commit log. It then needs an fsync.
        let durability = if core.writes.sync_progress.has_unsynced_copies() { Durability::Fsync } else { durability };

        let done = claim().ok_or(StoreError::GivenUp)?;
        core.make_durable(access, key, durability, local, done)?;
        Ok(())
    }
}

impl StoreCore {
    /// Calls `done` once the local copy is durable, and returns its envelope. If waiting is not enough, the copy is
    /// written again. The key must have a row, or else this fails with `NotLeader`.
    fn make_durable(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        key: &Key,
        durability: Durability,
        local: LocalCopy,
        done: WriteCallback,
    ) -> Result<Bytes, StoreError> {
        let Some(envelope) = local.envelope.clone() else { return Err(StoreError::NotLeader(Round(0))) };

        // Usually the copy is durable, or its write is queued, and `acknowledge_stored` sees to `done`. It hands `done`
        // back if the copy may be less durable than required, or if its write may have failed. The same row is then
        // written again, with unchanged index entries.
        if let Err(done) = self.acknowledge_stored(&access, local.queued_write, durability, done) {
            let entries = IndexEntries::of(&local.object);
            let row = QueuedRow {
                replaced: local.replaced(),
                object: envelope.clone(),
                durability,
                hints: SmallVec::new(),
                index: IndexChange { before: Some(entries.clone()), after: entries },
                cause: Cause::Upkeep,
            };
            self.commit(access, key, row, done)?;
        }
        Ok(envelope)
    }
}
