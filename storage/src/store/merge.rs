//! A replica's write: an envelope is merged into the stored object.

use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::{Epoch, ReplicationFactor};
use rondo_simulation::mutant;
use smallvec::SmallVec;

use super::StableContext;
use super::buckets::generations::Writer;
use super::directory::disk_space::AllowedWrites;
use super::partitions::merkle::ReplacedRow;
use super::rows::index::{IndexChange, IndexEntries};
use super::scan::IoMode;
use super::status::add_one;
use super::write::{Cause, KeyAccess, QueuedRow, StoredState, digest_of};
use super::{Inner, MergeOutcome, Store, StoreError, WriteCallback};
use crate::Key;
use crate::engine::{Durability, EngineError};
use crate::versions::{ConcurrentDots, Object, Round};

impl Store {
    /// Performs a replica's write: merges an envelope into the stored object. A damaged row is replaced. Versions that
    /// this owner has seen and that were replaced since are dropped (S7). A new version of a register is refused as
    /// [`StoreError::Undecided`]: only its leader can tell whether it is valid. See [`update`](Self::update) for `planned` and
    /// `claim`. `claim` receives the stored values that are [concurrent](Object::concurrent_with) with the envelope.
    pub fn merge(
        &self,
        key: &Key,
        incoming: &Bytes,
        durability: Durability,
        planned: Epoch,
        mode: IoMode,
        claim: impl FnOnce(ConcurrentDots) -> Option<WriteCallback>,
    ) -> Result<MergeOutcome, StoreError> {
        self.inner.merge(key, incoming, Sender::Any, durability, planned, mode, claim)
    }

    /// Like [`merge`](Self::merge), for a node that copies the row from an owner because it lacks some: what it has not
    /// is no proof that it was replaced. With [`Durability::Interval`], the row is on disk only after [`sync`](Self::sync).
    pub fn merge_copy(
        &self,
        key: &Key,
        incoming: &Bytes,
        durability: Durability,
        done: WriteCallback,
    ) -> Result<MergeOutcome, StoreError> {
        self.inner.merge(key, incoming, Sender::Source, durability, Epoch::ANY, IoMode::Blocking, |_| Some(done))
    }

    /// Like [`merge`](Self::merge), for a version of a register that a majority has: every owner may have it.
    pub fn merge_decided(
        &self,
        key: &Key,
        incoming: &Bytes,
        planned: Epoch,
        mode: IoMode,
        claim: impl FnOnce() -> Option<WriteCallback>,
    ) -> Result<MergeOutcome, StoreError> {
        self.inner.merge(key, incoming, Sender::Witness, Durability::Fsync, planned, mode, |_| claim())
    }
}

/// Who sends an object to be merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sender {
    Any,
    /// The owner from which this node copies the partition.
    Source,
    /// The leader of a linearizable bucket's keys (S8).
    Leader {
        n: ReplicationFactor,
        round: Round,
    },
    /// A node that knows that a majority has this version of a register.
    Witness,
}

impl Sender {
    fn writer(self, planned: Epoch) -> Writer {
        match self {
            Self::Leader { n, .. } => Writer::Leader(n),
            Self::Any if planned != Epoch::ANY => Writer::Eventual,
            Self::Any | Self::Source | Self::Witness => Writer::Background,
        }
    }
}

impl Inner {
    #[allow(clippy::too_many_arguments, reason = "the arguments of the public functions, and who calls")]
    pub(super) fn merge(
        self: &Arc<Self>,
        key: &Key,
        incoming: &Bytes,
        sender: Sender,
        durability: Durability,
        planned: Epoch,
        mode: IoMode,
        claim: impl FnOnce(ConcurrentDots) -> Option<WriteCallback>,
    ) -> Result<MergeOutcome, StoreError> {
        let (inner, mut object) = (self, Object::decode(incoming)?);
        // Another replica may drop an expired value later than this one. Here it would be dropped again.
        let mut is_changed = object.drop_expired(inner.dropped_until_us());
        inner.check_space(AllowedWrites::for_values(object.siblings.iter().map(|sibling| &sibling.value)))?;
        let (access, mut state) = inner.admit(key, sender.writer(planned), Some(object.generation), planned, mode)?;
        if access.gate.has_ended(&object) {
            inner.keep_late_write(&access, key, &object, claim(None).ok_or(StoreError::GivenUp)?)?;
            return Ok(MergeOutcome::Unchanged);
        }
        if let Sender::Leader { n, round } = sender
            && !mutant("accepts from any leader")
        {
            inner.check_promise(key, n, round)?;
        }
        let is_register = access.gate.is_register(&object);
        let contexts = &inner.serving.get().ok_or(StoreError::NotBegun)?.stable;
        if matches!(sender, Sender::Any | Sender::Witness)
            && contexts.may_be_replaced(key.token(), &object, state.object())
        {
            return Err(StoreError::Late);
        }
        let stable = contexts.of(key);
        is_changed |= !mutant("takes what was replaced") && state.drop_replaced(&stable, sender, &mut object);
        if matches!(state, StoredState::Nothing) && object.dots().next().is_none() {
            // Every version that arrived was replaced, and the row is gone.
            claim(None).ok_or(StoreError::GivenUp)?(Ok(()));
            add_one(&inner.counters.unchanged);
            return Ok(MergeOutcome::Unchanged);
        }
        let changed = is_changed.then(|| object.encode());
        let keep_incoming = || match changed {
            Some(changed) => changed,
            // Rows of a page have buffers of their own.
            None if sender == Sender::Source => incoming.clone(),
            // A copy, because the bytes are a slice of a large network buffer and would keep it in memory.
            None => Bytes::copy_from_slice(incoming),
        };
        let joined = MergedObject::new(state, object, keep_incoming);
        if is_register && sender == Sender::Any && joined.already_stored.is_none() {
            return Err(StoreError::Undecided);
        }
        let mut done = claim(joined.concurrent).ok_or(StoreError::GivenUp)?;
        if let Some(queued_write) = joined.already_stored {
            // A copy is less durable than any write of a client.
            let may_be_a_copy = sender != Sender::Source && inner.sync_progress.has_unsynced_copies();
            match inner.wait_for(
                &access,
                queued_write,
                if may_be_a_copy { Durability::Fsync } else { durability },
                done,
            ) {
                Ok(merged) => {
                    add_one(&inner.counters.unchanged);
                    return Ok(merged);
                }
                // The object is written once more, as durably as it is asked for.
                Err(not_called) => done = not_called,
            }
        }
        if joined.replaced == ReplacedRow::Unreadable {
            // The incoming object may lack a write that was acknowledged here. The readable row would count as a vote,
            // so the partition is distrusted until it has been refilled.
            inner.record_lost_row(key)?;
        }
        let MergedObject { replaced, object, mut index, .. } = joined;
        index.forget_unless(inner.eligibility.covers(key.token()));
        let cause = if sender == Sender::Source { Cause::Copy } else { Cause::Write };
        let row = QueuedRow { replaced, object, durability, hints: SmallVec::new(), index, cause };
        inner.commit(access, key, row, done)?;
        contexts.note_merge(key);
        add_one(&inner.counters.merges);
        Ok(MergeOutcome::Queued)
    }

    /// Acknowledges an object that is already stored. If the write that stores it is still in the queue, the
    /// acknowledgement waits for it. Returns `done` if the object may not be on disk, or may not stay.
    pub(super) fn wait_for(
        &self,
        access: &KeyAccess<'_>,
        queued_write: Option<(u64, Durability)>,
        durability: Durability,
        done: WriteCallback,
    ) -> Result<MergeOutcome, WriteCallback> {
        let needs_fsync = durability == Durability::Fsync;
        match queued_write {
            Some((_, Durability::Interval)) if needs_fsync => Err(done),
            Some((id, _)) => match access.stripe.join(id, done) {
                Ok(()) => Ok(MergeOutcome::Queued),
                // The write has left the queue without a failure (E6).
                Err(done) if self.engine.generation() == access.session.generation => {
                    self.wait_for(access, None, durability, done)
                }
                Err(done) => Err(done),
            },
            None if needs_fsync && !self.sync_progress.all_synced() => Err(done),
            None => {
                done(Ok(()));
                Ok(MergeOutcome::Unchanged)
            }
        }
    }

    pub(super) fn record_lost_row(&self, key: &Key) -> Result<(), StoreError> {
        let serving = self.serving.get().ok_or(StoreError::NotBegun)?;
        let partition = serving.trees.partitions().partition_of(key.token());
        self.record_loss(serving, &[partition]).map_err(|error| EngineError::Write(error.to_string()).into())
    }
}

impl StoredState {
    fn object(&self) -> Option<&Object> {
        if let Self::Found { object, .. } = self { Some(object) } else { None }
    }

    /// Removes from an object that arrives what this node has seen and what was replaced since (S7). Returns whether the
    /// object has changed.
    fn drop_replaced(&mut self, stable: &StableContext, sender: Sender, incoming: &mut Object) -> bool {
        match (self, sender) {
            (Self::Found { object, is_outdated, .. }, sender) => {
                *is_outdated = stable.forget_actors(object, incoming);
                match sender {
                    Sender::Any => stable.drop_replaced(incoming, object),
                    Sender::Leader { .. } | Sender::Witness if object.register().is_none() => {
                        stable.drop_replaced(incoming, object)
                    }
                    Sender::Source | Sender::Leader { .. } | Sender::Witness => stable.forget_actors(incoming, object),
                }
            }
            (Self::Nothing, Sender::Source) | (Self::Unreadable, _) => {
                stable.forget_actors(incoming, &Object::default())
            }
            (Self::Nothing, _) => stable.drop_replaced(incoming, &Object::default()),
        }
    }
}

/// The stored and the incoming object, merged.
struct MergedObject {
    replaced: ReplacedRow,
    object: Bytes,
    /// See [`Object::concurrent_with`].
    concurrent: ConcurrentDots,
    index: IndexChange,
    /// Set if everything was already stored. Contains the write that stores it, if that is still in the queue.
    already_stored: Option<Option<(u64, Durability)>>,
}

impl MergedObject {
    /// `keep_incoming` returns the envelope of `object`, if that is to be stored as it is.
    fn new(state: StoredState, object: Object, keep_incoming: impl FnOnce() -> Bytes) -> Self {
        let as_it_came = |replaced, before| Self {
            replaced,
            object: keep_incoming(),
            concurrent: None,
            index: IndexChange { before, after: IndexEntries::of(&object) },
            already_stored: None,
        };
        match state {
            StoredState::Nothing => as_it_came(ReplacedRow::Nothing, Some(IndexEntries::default())),
            StoredState::Unreadable => as_it_came(ReplacedRow::Unreadable, None),
            StoredState::Found { envelope, object: held, queued_write, is_outdated: false }
                if held.dominates(&object) =>
            {
                let entries = IndexEntries::of(&held);
                Self {
                    replaced: digest_of(&envelope),
                    object: envelope,
                    concurrent: held.concurrent_with(&object),
                    index: IndexChange { before: Some(entries.clone()), after: entries },
                    already_stored: Some(queued_write),
                }
            }
            StoredState::Found { envelope, object: held, .. } if object.dominates(&held) => {
                as_it_came(digest_of(&envelope), Some(IndexEntries::of(&held)))
            }
            StoredState::Found { envelope, object: mut held, .. } => {
                let before = Some(IndexEntries::of(&held));
                held.merge(object.clone());
                let index = IndexChange { before, after: IndexEntries::of(&held) };
                let (object, concurrent) = (held.encode(), held.concurrent_with(&object));
                Self { replaced: digest_of(&envelope), object, concurrent, index, already_stored: None }
            }
        }
    }
}
