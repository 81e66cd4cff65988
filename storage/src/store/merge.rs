//! A replica's write: an envelope is [merged](row::merge) into the stored object.

use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::Epoch;
use rondo_simulation::mutant;
use smallvec::SmallVec;

use super::buckets::generations::Writer;
use super::directory::disk_space::AllowedWrites;
use super::feed::Origin;
use super::partitions::merkle::ReplacedRow;
use super::partitions::stable::KeyContexts;
use super::partitions::summary::Head;
use super::reclaim::removed_receipts::Removal;
use super::rows::heads::OldValues;
use super::rows::index::{IndexChange, IndexEntries};
use super::rows::large_json::Sent;
use super::scan::IoMode;
use super::status::add_one;
use super::write::{Cause, KeyAccess, QueuedRow, StoredState, digest_of};
use super::{MergeOutcome, Store, StoreCore, StoreError, WriteCallback};
use crate::Key;
use crate::engine::{Durability, EngineError};
use crate::versions::register::Appearance;
use crate::versions::row::{self, Base, Merged, Row, Sender};
use crate::versions::{ConcurrentDots, Object};

/// The disk space that a merge may use.
#[derive(Clone, Copy, Debug)]
pub(super) enum Space {
    /// The room for copies, which ends well above the reserve.
    Copies,
    /// What the disk guard allows the writes of clients.
    Free,
    /// The reserve too.
    Reserve,
}

impl Store {
    /// Performs a replica's write: merges an envelope into the stored object. A damaged row is replaced. Versions that
    /// this replica has seen and that were replaced since are dropped (S7). A new version of a register is refused as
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
        self.merge_built_on(key, incoming, None, durability, planned, mode, claim)
    }

    /// Like [`merge`](Self::merge), with the [base](super::Updated::base) of the envelope. If the stored row has that digest, no
    /// receipt is decoded.
    #[allow(clippy::too_many_arguments, reason = "the parts of one message, and how to carry it out")]
    pub fn merge_built_on(
        &self,
        key: &Key,
        incoming: &Bytes,
        base: Option<u64>,
        durability: Durability,
        planned: Epoch,
        mode: IoMode,
        claim: impl FnOnce(ConcurrentDots) -> Option<WriteCallback>,
    ) -> Result<MergeOutcome, StoreError> {
        let from = (Sender::Any, Cause::Write, Space::Free);
        self.core.merge(key, incoming, base, from, durability, planned, mode, claim)
    }

    /// Like [`merge`](Self::merge), for a row that anti-entropy brings. Like every copy, it is refused as
    /// [`StoreError::LowDisk`] well before the writes of clients are.
    pub fn merge_repair(
        &self,
        key: &Key,
        incoming: &Bytes,
        durability: Durability,
        done: WriteCallback,
    ) -> Result<MergeOutcome, StoreError> {
        let from = (Sender::Any, Cause::Write, Space::Copies);
        self.core.merge(key, incoming, None, from, durability, Epoch::ANY, IoMode::Blocking, |_| Some(done))
    }

    /// Like [`merge_repair`](Self::merge_repair), for a node that copies the row from a replica because it lacks some: what it has not
    /// is no proof that it was replaced. With [`Durability::Interval`], the row is on disk only after [`sync`](Self::sync).
    pub fn merge_copy(
        &self,
        key: &Key,
        incoming: &Bytes,
        durability: Durability,
        done: WriteCallback,
    ) -> Result<MergeOutcome, StoreError> {
        self.merge_moved(key, incoming, None, durability, done)
    }

    /// Like [`merge_copy`](Self::merge_copy). With an origin, the row keeps its place among the kept changes.
    pub fn merge_moved(
        &self,
        key: &Key,
        incoming: &Bytes,
        origin: Option<Origin>,
        durability: Durability,
        done: WriteCallback,
    ) -> Result<MergeOutcome, StoreError> {
        let from = (Sender::Source, Cause::Copy(origin), Space::Copies);
        self.core.merge(key, incoming, None, from, durability, Epoch::ANY, IoMode::Blocking, |_| Some(done))
    }

    /// Like [`merge`](Self::merge), for a version of a register that a majority has: every replica may have it.
    pub fn merge_decided(
        &self,
        key: &Key,
        incoming: &Bytes,
        planned: Epoch,
        mode: IoMode,
        claim: impl FnOnce() -> Option<WriteCallback>,
    ) -> Result<MergeOutcome, StoreError> {
        let from = (Sender::Witness, Cause::Write, Space::Free);
        self.core.merge(key, incoming, None, from, Durability::Fsync, planned, mode, |_| claim())
    }
}

/// Whether a version decides or ends the intent that is held here. That needs only the room of a delete: the intent has brought the
/// value already. If it were refused, a full disk would lock keys, also those on other nodes, and no client could delete them.
fn resolves_intent(held: &StoredState, incoming: &Object) -> bool {
    let has_intent = matches!(held, StoredState::Found { object, .. } if object.intent().is_some());
    has_intent && incoming.intent().is_none_or(|intent| intent.is_committed())
}

fn writer(sender: Sender, planned: Epoch) -> Writer {
    match sender {
        Sender::Leader { n, .. } => Writer::Leader(n),
        Sender::Any if planned != Epoch::ANY => Writer::Eventual,
        Sender::Any | Sender::Source | Sender::Witness => Writer::Background,
    }
}

impl StoreCore {
    #[allow(clippy::too_many_arguments, reason = "the arguments of the public functions, and who calls")]
    pub(super) fn merge(
        self: &Arc<Self>,
        key: &Key,
        incoming: &Bytes,
        base: Option<u64>,
        (sender, cause, space): (Sender, Cause, Space),
        durability: Durability,
        planned: Epoch,
        mode: IoMode,
        claim: impl FnOnce(ConcurrentDots) -> Option<WriteCallback>,
    ) -> Result<MergeOutcome, StoreError> {
        let (core, mut object) = (self, Object::decode(incoming)?);
        // Another replica may drop an expired value later than this one. Here it would be dropped again.
        let has_dropped_values = object.drop_expired(core.dropped_until_us());
        let needed = match space {
            Space::Copies | Space::Free => {
                AllowedWrites::for_values(object.siblings.iter().map(|sibling| &sibling.value))
            }
            Space::Reserve => AllowedWrites::Nothing,
        };
        let is_short = object.register().is_some() && core.check_space(needed).is_err();
        core.check_space(if is_short { AllowedWrites::Deletes } else { needed })?;
        let old_values = OldValues::ReplacedBy(&object);
        let (access, state) =
            core.admit_for(key, writer(sender, planned), Some(object.generation), old_values, planned, mode)?;
        if is_short && !resolves_intent(&state, &object) {
            return Err(StoreError::LowDisk);
        }
        // The outcome of a transaction may use the reserve, or its key would stay unreadable.
        if !resolves_intent(&state, &object) {
            access.room.set(needed);
        }
        core.recovery.troubled.check_json(&access, key, &state, Sent::Envelope(incoming), mode)?;
        if access.gate.has_ended(&object) {
            core.note_removal(&access, key, &object, Removal::Ended)?;
            core.keep_late_write(&access, key, &object, claim(None).ok_or(StoreError::GivenUp)?)?;
            return Ok(MergeOutcome::Unchanged);
        }
        if let Sender::Leader { n, round } = sender
            && !mutant("accepts from any leader")
        {
            core.serving()?.rounds.check_promise(&core.recovery.eligibility, key, n, round)?;
        }
        let is_register = access.gate.is_register(&object);
        let contexts = &core.serving()?.stable;
        let KeyContexts { stable, expected } = contexts.with_expected(key);
        // A replica lacks such a row only if it has lost it, so that is no proof that it was replaced.
        let is_missed =
            sender == Sender::Any && matches!(state, StoredState::Nothing) && core.keeps_settled_row(key, &object);
        let sender = if is_missed { Sender::Source } else { sender };
        let cause = if sender == Sender::Source { cause } else { core.cause_of_merge(&state, &object) };
        let (row, old) = OldRow::take_apart(state);
        let base = if base.map(ReplacedRow::Digest) == Some(old.replaced) { Base::HeldRow } else { Base::Unknown };
        let merged = row::merge(row, object, sender, base, &stable, expected.as_deref())
            .map_err(|it| core.counters.refused(it))?;
        let as_sent = || match sender {
            _ if has_dropped_values => None,
            // Rows of a page have buffers of their own.
            Sender::Source if !is_missed => Some(incoming.clone()),
            // A copy, because the bytes are a slice of a large network buffer and would keep it in memory.
            _ => Some(Bytes::copy_from_slice(incoming)),
        };
        let Some(joined) = MergedObject::new(old, merged, as_sent) else {
            claim(None).ok_or(StoreError::GivenUp)?(Ok(()));
            add_one(&core.counters.unchanged);
            return Ok(MergeOutcome::Unchanged);
        };
        // This comes before a register is left to its leader, which would send it like the write of a client.
        if matches!(space, Space::Copies)
            && joined.takes_room(needed)
            && !core.writes.guard.copies.take(joined.object.len())
        {
            return Err(StoreError::LowDisk);
        }
        if is_register && sender == Sender::Any && joined.already_stored.is_none() {
            return Err(StoreError::Undecided);
        }
        let mut done = claim(joined.concurrent).ok_or(StoreError::GivenUp)?;
        if let Some(queued_write) = joined.already_stored {
            // A copy is less durable than any write of a client.
            let may_be_a_copy = sender != Sender::Source && core.writes.sync_progress.has_unsynced_copies();
            match core.wait_for(&access, queued_write, if may_be_a_copy { Durability::Fsync } else { durability }, done)
            {
                Ok(merged) => {
                    add_one(&core.counters.unchanged);
                    return Ok(merged);
                }
                // The object is written once more, as durably as it is asked for.
                Err(not_called) => done = not_called,
            }
        }
        if joined.replaced == ReplacedRow::Unreadable {
            // The incoming object may lack a write that was acknowledged here. The readable row would count as a vote,
            // so the partition is distrusted until it has been refilled.
            core.record_lost_row(key)?;
        }
        let MergedObject { replaced, object, mut index, .. } = joined;
        index.forget_unless(core.recovery.eligibility.covers(key.token()));
        let row = QueuedRow { replaced, object, durability, hints: SmallVec::new(), index, cause };
        core.commit(access, key, row, done)?;
        contexts.note_merge(key);
        add_one(&core.counters.merges);
        Ok(MergeOutcome::Queued)
    }

    fn cause_of_merge(&self, held: &StoredState, incoming: &Object) -> Cause {
        // Replicas shrink an expired document at different moments, and repairs go both ways. Watches have had its expiry long ago.
        let brings_no_news = |document: &Object| {
            let noted_us = self.dropped_until_us().min(self.buckets.unnoted_expiries_us().saturating_sub(1));
            document.siblings.iter().any(|version| version.has_expired(noted_us))
                && document.context.covers(&incoming.context)
        };
        match held {
            StoredState::Found { object, .. } if object.is_document() && brings_no_news(object) => Cause::Upkeep,
            StoredState::Nothing if incoming.register().is_some() => {
                Cause::of_register(Appearance::default(), incoming.appearance())
            }
            StoredState::Found { object, .. } | StoredState::Head(Head { object, .. })
                if incoming.register().is_some() =>
            {
                let after = if object.context.covers(&incoming.context) { object } else { incoming };
                Cause::of_register(object.appearance(), after.appearance())
            }
            _ => Cause::Write,
        }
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
                Ok(()) => Ok(MergeOutcome::Pending),
                // The write has left the queue without a failure (E6).
                Err(done) if self.engine.generation() == access.session.generation => {
                    self.wait_for(access, None, durability, done)
                }
                Err(done) => Err(done),
            },
            None if needs_fsync && !self.writes.sync_progress.all_synced() => Err(done),
            None => {
                done(Ok(()));
                Ok(MergeOutcome::Unchanged)
            }
        }
    }

    pub(super) fn record_lost_row(&self, key: &Key) -> Result<(), StoreError> {
        let serving = self.serving()?;
        let partition = serving.trees.partitions().partition_of(key.token());
        self.record_loss(serving, &[partition]).map_err(|error| EngineError::Write(error.to_string()).into())
    }
}

/// What the store needs of the row that a merge replaces.
struct OldRow {
    replaced: ReplacedRow,
    /// `None` unless the whole row was read.
    envelope: Option<Bytes>,
    /// `None` if the row is unreadable.
    entries: Option<IndexEntries>,
    queued_write: Option<(u64, Durability)>,
}

impl OldRow {
    /// Separates the row, which goes to the rules, from the rest.
    fn take_apart(state: StoredState) -> (Row, Self) {
        let without_object = |replaced, entries| Self { replaced, envelope: None, entries, queued_write: None };
        match state {
            StoredState::Nothing => (Row::Missing, without_object(ReplacedRow::Nothing, Some(IndexEntries::default()))),
            StoredState::Unreadable => (Row::Unreadable, without_object(ReplacedRow::Unreadable, None)),
            StoredState::Found { envelope, object, queued_write } => {
                let (replaced, entries) = (digest_of(&envelope), Some(IndexEntries::of(&object)));
                (Row::Found(object), Self { replaced, envelope: Some(envelope), entries, queued_write })
            }
            StoredState::Head(Head { digest, object, .. }) => {
                let entries = Some(IndexEntries::of(&object));
                (Row::Found(object), without_object(ReplacedRow::Digest(digest), entries))
            }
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
    /// Whether the merge counts against the room for copies. `needed` tells whether the incoming object is a delete.
    fn takes_room(&self, needed: AllowedWrites) -> bool {
        match self.replaced {
            ReplacedRow::Nothing => true,
            // The row has its room already.
            ReplacedRow::Unreadable => false,
            // A delete frees room, and a move must get past the rows that are here already.
            ReplacedRow::Digest(_) => needed == AllowedWrites::Everything && self.already_stored.is_none(),
        }
    }

    /// `None` if the key has no row afterwards either. `as_sent` returns the envelope that has arrived, if that may be stored.
    fn new(old: OldRow, merged: Merged, as_sent: impl FnOnce() -> Option<Bytes>) -> Option<Self> {
        let (object, after, concurrent, already_stored) = match merged {
            Merged::Missing => return None,
            Merged::Unchanged { concurrent } => {
                let entries = old.entries.clone().expect("invariant: only a row that was found has all of an object");
                let envelope = old.envelope.expect("invariant: a head is used only if the merge replaces its versions");
                (envelope, entries, concurrent, Some(old.queued_write))
            }
            Merged::Replaced { ref row, is_as_sent } => {
                let envelope = is_as_sent.then(as_sent).flatten().unwrap_or_else(|| row.encode());
                (envelope, IndexEntries::of(row), None, None)
            }
            Merged::Joined { ref row, concurrent } => (row.encode(), IndexEntries::of(row), concurrent, None),
        };
        let index = IndexChange { before: old.entries, after };
        Some(Self { replaced: old.replaced, object, concurrent, index, already_stored })
    }
}
