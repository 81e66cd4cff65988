//! A client's write that this node coordinates, and what it has in common with a replica's write ([`merge`](super::merge)).
//! Both read the stored object under the key's lock, let the [rules of a row](row) change it, and queue the result for the engine's
//! writer.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::{Epoch, NodeId};
use rondo_simulation::{mutant, tell};
use smallvec::SmallVec;

use super::buckets::generations::{Gate, Writer};
use super::directory::disk_space::AllowedWrites;
use super::facts::Knowledge;
use super::feed::Origin;
use super::hints::{HintRow, QueuedHint, StoredHints};
use super::indexes::{Departure, Indexing, QueuedDepartures};
use super::partitions::merkle::ReplacedRow;
use super::partitions::summary::Head;
use super::recovery::read_eligibility::UntrustedPartitions;
use super::recovery::troubled_keys;
use super::rows::heads::{Found, OldValues};
use super::rows::in_flight::{EnteredWrite, WritePeriod};
use super::rows::index::{Counters, IndexChange, IndexEntries};
use super::rows::large_json::Sent;
use super::rows::stripes::{StripeGuard, notify};
use super::rows::sync_progress::SyncPoint;
use super::scan::IoMode;
use super::status::add_one;
use super::{Change, DirectoryError, Session, Store, StoreCore, StoreError, Updated, WriteCallback};
use crate::Key;
use crate::engine::{Batch, Durability, EngineError, Keyspace, Write};
use crate::versions::register::Appearance;
use crate::versions::row::{self, Applied};
use crate::versions::{EnvelopeError, Object};

/// The exclusive right to change a key. A write holds it from the read until the write is queued (S1).
pub(super) struct KeyAccess<'a> {
    pub(super) stripe: StripeGuard<'a>,
    /// Taken before the stored state is read (E6).
    pub(super) session: Session,
    /// The write is in flight since before it was compared with the fence (S5).
    pub(super) entered: EnteredWrite<'a>,
    /// The rule of the key's bucket, read after that (S10).
    pub(super) gate: Gate,
    /// Set if the bucket has indexes. They are looked up after the write is in flight, so a new build waits for it.
    pub(super) indexing: Option<Indexing>,
    /// The length of the envelope that the write builds on, once that has been read. 0 if there is none.
    stored_bytes: Cell<usize>,
    /// The room that the write needs on the disk. By default it may use the reserve.
    pub(super) room: Cell<AllowedWrites>,
}

/// The stored state that a write builds on.
#[allow(clippy::large_enum_variant, reason = "one value lives on the stack of a write for a short time")]
pub(super) enum StoredState {
    Nothing,
    /// A published row whose values were not read. Only for a write that removes all of them ([`OldValues`]).
    Head(Head),
    /// An envelope and its object. `queued_write` identifies the write that stores it, if that is still in the queue.
    Found {
        envelope: Bytes,
        object: Object,
        queued_write: Option<(u64, Durability)>,
    },
    Unreadable,
}

/// A row to be queued.
pub(super) struct QueuedRow {
    pub(super) replaced: ReplacedRow,
    /// The new envelope. Empty if the row is removed.
    pub(super) object: Bytes,
    pub(super) durability: Durability,
    pub(super) hints: SmallVec<HintRow, 1>,
    pub(super) index: IndexChange,
    pub(super) cause: Cause,
}

/// Why a row changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// A client has written it, here or on another node. Only then does the observer learn of it.
    Write,
    /// This node copies it from a replica, which may have said when it last changed.
    Copy(Option<Origin>),
    /// It has expired, is reaped, or belongs here no longer. Or it is a register that appears as before.
    Upkeep,
}

impl Cause {
    /// The cause of a register's next version. One that a refusal or a new leader writes is no news: this disk has reported the
    /// write when it first stored it.
    pub(super) fn of_register(before: Appearance, after: Appearance) -> Self {
        if before == after { Self::Upkeep } else { Self::Write }
    }
}

/// The data needed when the write of a row is done.
struct WriteInFlight {
    id: u64,
    token: rondo_ring::Token,
    row: Bytes,
    replaced: ReplacedRow,
    /// The digest of the new object. `None` if the row is removed.
    after: Option<u64>,
    /// The highest counter of each storage instance in the new object.
    counters: Counters,
    turn: WritePeriod,
    /// Set for a write with an fsync.
    sync_point: Option<SyncPoint>,
    /// The hints in the same batch, for replicas that are down.
    hints: SmallVec<QueuedHint, 1>,
    cause: Cause,
}

/// Decodes an envelope, either with or without verifying its checksum.
type Decode = fn(&Bytes) -> Result<Object, EnvelopeError>;

impl Store {
    /// Whether new values are refused for lack of disk space.
    pub fn is_full(&self) -> bool {
        self.core.check_space(AllowedWrites::Everything) == Err(StoreError::LowDisk)
    }

    /// Performs a client's write as its coordinating replica: an atomic read-modify-write (S1, S2).
    ///
    /// `claim` is called once the stored state is known. After that nothing waits for the disk. The write is queued
    /// only if `claim` returns a callback, because the caller may have given up meanwhile. On `Err` the callback is not
    /// called.
    ///
    /// `hint_for` names the replicas that are down. A hint for each is stored in the same batch (H1). If there is no room
    /// for a hint, the write proceeds without it. [`Updated::hinted`] is the number of stored hints.
    ///
    /// `planned` is the epoch of the topology with which the request was planned. If the key's partition does not
    /// accept it, the write is refused as [`StoreError::Moved`] (S5).
    pub fn update(
        &self,
        key: &Key,
        change: &Change,
        hint_for: &[NodeId],
        planned: Epoch,
        mode: IoMode,
        claim: impl FnOnce() -> Option<WriteCallback>,
    ) -> Result<Updated, StoreError> {
        let core = &self.core;
        let room = AllowedWrites::for_values([&change.value]);
        core.check_space(room)?;
        let (access, state) = core.admit(key, Writer::Eventual, None, planned, mode)?;
        access.room.set(room);
        core.recovery.troubled.check_json(&access, key, &state, Sent::Change(Some(change)), mode)?;
        access.gate.check_kind(change)?;
        access.gate.check_author(&change.metadata)?;
        let hints = core.stored_hints(&access, key, hint_for, mode)?;
        let done = claim().ok_or(StoreError::GivenUp)?;
        core.update_from(access, state, hints, key, change, done)
    }
}

impl StoreCore {
    fn update_from(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        state: StoredState,
        hints: StoredHints,
        key: &Key,
        change: &Change,
        done: WriteCallback,
    ) -> Result<Updated, StoreError> {
        let (replaced, object) = match state {
            StoredState::Nothing => (ReplacedRow::Nothing, Object::empty(access.gate.generation())),
            StoredState::Found { envelope, object, .. } => (digest_of(&envelope), object),
            StoredState::Unreadable | StoredState::Head(_) => return Err(StoreError::Damaged),
        };
        let before = IndexEntries::of(&object);
        let knowledge = Knowledge::of(self, key)?;
        let facts = knowledge.facts(access.session, self.clock.now_us());
        let Applied { row, mut updated, includes_old_receipts } =
            row::apply(object, change, &facts).map_err(|it| self.counters.refused(it))?;
        updated.base = match replaced {
            ReplacedRow::Digest(digest) if includes_old_receipts => Some(digest),
            _ => None,
        };
        let mut index = IndexChange { before: Some(before), after: IndexEntries::of(&row) };
        index.forget_unless(facts.is_trusted);
        let hints = self.hints_for_batch(key, &updated.object, hints);
        updated.hinted = u8::try_from(hints.len()).unwrap_or(u8::MAX);
        let (object, durability) = (updated.object.clone(), change.durability);
        self.commit(access, key, QueuedRow { replaced, object, durability, hints, index, cause: Cause::Write }, done)?;
        add_one(&self.counters.updates);
        tell(|| (key.clone(), change.clone(), updated.clone()));
        Ok(updated)
    }

    pub(super) fn save_untrusted(&self, untrusted: &UntrustedPartitions) -> Result<(), DirectoryError> {
        match &self.lifecycle {
            Some(lifecycle) => lifecycle.directory.change(|identity| identity.distrust = untrusted.clone()),
            None => Ok(()),
        }
    }

    /// Returns an error if there is no room for a write that needs this much. That saves building it. The engine has the last
    /// word, because it knows the size (E8).
    pub(super) fn check_space(&self, needed: AllowedWrites) -> Result<(), StoreError> {
        if self.serving.get().is_none() {
            return Err(StoreError::NotBegun);
        }
        if self.writes.has_room(&*self.engine, needed) { Ok(()) } else { Err(StoreError::LowDisk) }
    }

    /// Queues a batch, within the room that it may take.
    pub(super) fn submit(
        &self,
        room: AllowedWrites,
        generation: u64,
        batch: Batch,
        durability: Durability,
        done: WriteCallback,
    ) -> Result<(), EngineError> {
        if room == AllowedWrites::Everything {
            return self.engine.submit_values(generation, batch, durability, done);
        }
        self.engine.submit(generation, batch, durability, done)
    }

    /// Locks the key for a write that was planned with this epoch.
    pub(super) fn access(&self, key: &Key, planned: Epoch, mode: IoMode) -> Result<KeyAccess<'_>, StoreError> {
        let stripe = match mode {
            IoMode::NonBlocking => self.writes.stripes.try_lock(key).ok_or(StoreError::NeedsDisk)?,
            IoMode::Blocking => self.writes.stripes.lock(key),
        };
        let entered = self.writes.in_flight.enter(|| self.accepts_write_of(key, planned)).ok_or(StoreError::Moved)?;
        let bucket = key.bucket();
        let (gate, indexing) = (self.buckets.gate(bucket), self.indexes.begin_write(bucket));
        let room = Cell::new(AllowedWrites::Deletes);
        Ok(KeyAccess {
            stripe,
            session: self.dots.session(&*self.engine),
            entered,
            gate,
            indexing,
            stored_bytes: Cell::new(0),
            room,
        })
    }

    /// Reads the stored state: the last queued write, or else the published row. The queue is checked first, since a
    /// write that leaves it meanwhile is published.
    pub(super) fn stored_state(
        &self,
        access: &KeyAccess<'_>,
        key: &Key,
        mode: IoMode,
    ) -> Result<StoredState, StoreError> {
        self.stored_state_for(access, key, OldValues::Needed, mode)
    }

    /// Like [`stored_state`](Self::stored_state), but does not read large values that the write removes.
    pub(super) fn stored_state_for(
        &self,
        access: &KeyAccess<'_>,
        key: &Key,
        old_values: OldValues<'_>,
        mode: IoMode,
    ) -> Result<StoredState, StoreError> {
        // Queued and recent envelopes were already encoded or decoded by this process.
        let (verified, unverified): (Decode, Decode) = (Object::decode_verified, Object::decode);
        let (envelope, queued_write, decode) = match access.stripe.latest(key, access.session.generation) {
            Some(removal) if removal.object.is_empty() => return Ok(StoredState::Nothing),
            Some(latest) => (latest.object, Some((latest.id, latest.durability)), verified),
            None => match self.writes.value_cache.get(key.row()) {
                Some(envelope) => (envelope, None, verified),
                None => match self.head_or_row_for_write(access, key, old_values, mode).ok_or(StoreError::NeedsDisk)? {
                    Found::InSummary(head) => {
                        access.stored_bytes.set(head.bytes);
                        return Ok(StoredState::Head(head));
                    }
                    Found::Row(Ok(Some(envelope))) => (envelope, None, unverified),
                    Found::Row(Ok(None)) => return Ok(StoredState::Nothing),
                    Found::Row(Err(EngineError::Damaged(_))) => return self.unreadable(mode),
                    Found::Row(Err(error)) => return Err(error.into()),
                },
            },
        };
        access.stored_bytes.set(envelope.len());
        let Ok(object) = decode(&envelope) else { return self.unreadable(mode) };
        access.indexing.iter().for_each(|indexing| indexing.builds_on(&envelope));
        Ok(StoredState::Found { envelope, object, queued_write })
    }

    /// Counts a damaged row. The write will have to record the loss on disk.
    fn unreadable(&self, mode: IoMode) -> Result<StoredState, StoreError> {
        if mode == IoMode::NonBlocking {
            return Err(StoreError::NeedsDisk);
        }
        self.counters.note_damage();
        Ok(StoredState::Unreadable)
    }

    /// Queues a row. On `Err` nothing is queued and `done` is not called.
    pub(super) fn commit(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        key: &Key,
        row: QueuedRow,
        done: WriteCallback,
    ) -> Result<(), StoreError> {
        tracing::trace!(target: "rondo::step", "queue the row of {key:?}");
        let KeyAccess { stripe, session, entered, indexing, gate, stored_bytes, room } = access;
        let QueuedRow { replaced, object, durability, hints, index, cause } = row;
        if object.len() > super::LARGE_ROW_BYTES && !self.features.has_exact_writes() {
            return Err(EngineError::Write(format!("the row of {key:?} is too large for this cluster version")).into());
        }
        let is_large = self.siblings.note_row(key, &object);
        let interval = durability == Durability::Interval;
        // A copy, because a key from a peer is a slice of a large network buffer.
        let row = Bytes::copy_from_slice(key.row());
        let id = stripe.push(row.clone(), session.generation, durability, object.clone());
        let (after, turn) = (Object::digest(&object), entered.into_turn());
        let is_bulk = interval && matches!(cause, Cause::Copy(_));
        if is_bulk {
            self.writes.sync_progress.begin_copy()
        } else {
            self.writes.sync_progress.begin(interval)
        }
        let sync_point = (!interval).then(|| self.writes.sync_progress.sync_point());
        let (entries, departures) = indexing.map(|it| it.changes(key, &object, index.has_field_entries())).unzip();
        let departures = departures.and_then(|departures| self.queue_departures(key, departures, cause));
        let kept = gate.rule.keep_changes.map(|_| self.feed_change(key, &object, replaced, cause));
        // Before the write is submitted: a count that has waited for it must not learn of it afterwards.
        let (bytes_before, bytes_after) = (stored_bytes.get(), object.len());
        self.buckets.note_size(&self.serving, &self.clock, key, bytes_before, bytes_after);
        let value = (!object.is_empty()).then_some(object);
        let mut batch = Batch::from([Write { keyspace: Keyspace::Objects, key: row.clone(), value }]);
        if let Some(entries) = entries {
            batch.extend(entries);
        }
        index.write(&row, &mut batch);
        if let Some(kept) = kept {
            batch.extend(kept);
        }
        if is_large {
            batch.push(troubled_keys::mark(&row, after));
        }
        let hints = self.push_hints(&stripe, session, hints, durability, &mut batch);
        let undo = hints.clone();
        let counters = index.after.counters;
        let queueing =
            WriteInFlight { id, token: key.token(), row, replaced, after, counters, turn, sync_point, hints, cause };
        let core = self.clone();
        let finish = Box::new(move |result| {
            core.indexes.departures.finish(departures, &core.clock);
            core.finish(queueing, &result, done);
        });
        let submitted = match is_bulk {
            true => self.engine.submit_copy(session.generation, batch, finish),
            false => self.submit(room.get(), session.generation, batch, durability, finish),
        };
        if is_bulk {
            self.writes.sync_progress.end_copy()
        } else {
            self.writes.sync_progress.end(interval)
        }
        if let Err(error) = submitted {
            stripe.withdraw(id);
            self.indexes.departures.finish(departures, &self.clock);
            self.buckets.note_size(&self.serving, &self.clock, key, bytes_after, bytes_before);
            self.withdraw_hints(&stripe, &undo);
            self.writes.in_flight.leave(turn);
            return Err(StoreError::of_refused_batch(error));
        }
        Ok(())
    }

    /// Tells running queries how a write in a bucket with indexes moves its key (X7).
    fn queue_departures(&self, key: &Key, departures: Vec<Arc<Departure>>, cause: Cause) -> Option<QueuedDepartures> {
        if let (Cause::Copy(_), Some(serving)) = (cause, self.serving.get()) {
            self.indexes
                .departures
                .note_copy(serving.trees.partitions().partition_of(key.token()), self.clock.steady());
        }
        self.indexes.departures.queue(departures)
    }

    /// Runs on the writer's thread, in the order of publication.
    fn finish(&self, queueing: WriteInFlight, result: &Result<(), EngineError>, done: WriteCallback) {
        match (result, self.serving.get()) {
            (Ok(()), Some(serving)) => {
                let WriteInFlight { id, token, row, replaced, after, counters, .. } = &queueing;
                serving.trees.written(*token, row, *id, *replaced, *after, counters);
                if let Some(sync_point) = queueing.sync_point {
                    self.writes.sync_progress.on_synced(sync_point, self.engine.published());
                }
                if queueing.replaced == ReplacedRow::Unreadable && after.is_some() {
                    add_one(&self.counters.repaired);
                }
            }
            (Err(EngineError::DiskFull), _) => {
                self.writes.guard.full();
                add_one(&self.counters.failures);
            }
            _ => add_one(&self.counters.failures),
        }
        let mut written = None;
        let waiters = self.writes.stripes.finish(queueing.token, queueing.id, |row, envelope, is_last| {
            let is_stored = result.is_ok() && !envelope.is_empty();
            let observer = self.writes.observer().filter(|_| is_stored && queueing.cause == Cause::Write);
            written = observer.map(|observer| (observer, envelope.clone()));
            // No client has asked for a copy. It would push out the values that clients use.
            match is_stored && is_last && !matches!(queueing.cause, Cause::Copy(_)) {
                true => self.writes.value_cache.put(row, envelope),
                false => self.writes.value_cache.forget(&row),
            }
        });
        // Only now, because a watcher reads the key at once, and the cache had the value before.
        if let Some((observer, envelope)) = written {
            observer.written(&queueing.row, &envelope);
        }
        self.finish_hints(queueing.token, &queueing.hints, result);
        self.writes.in_flight.leave(queueing.turn);
        done(if mutant("acknowledges failed writes") { Ok(()) } else { result.clone() });
        notify(waiters, result);
    }

    /// Removes an entry of the index for which there is no row any more. `generation`: from before that was known (E6).
    pub(super) fn remove_entry(self: &Arc<Self>, entry: &Bytes, generation: u64) -> Result<(), StoreError> {
        let row = Write { keyspace: Keyspace::Meta, key: entry.clone(), value: None };
        self.write_entries(SmallVec::from([row]), generation, Durability::Interval)
    }

    /// Queues changes of an index. They count as writes in flight, so a pass waits for them.
    pub(super) fn write_entries(
        self: &Arc<Self>,
        entries: Batch,
        generation: u64,
        durability: Durability,
    ) -> Result<(), StoreError> {
        let (turn, core) = (self.writes.in_flight.begin(), self.clone());
        let done = Box::new(move |_| core.writes.in_flight.leave(turn));
        let submitted = self.engine.submit(generation, entries, durability, done);
        submitted.inspect_err(|_| self.writes.in_flight.leave(turn)).map_err(StoreError::from)
    }
}

pub(super) fn digest_of(envelope: &[u8]) -> ReplacedRow {
    Object::digest(envelope).map_or(ReplacedRow::Unreadable, ReplacedRow::Digest)
}
