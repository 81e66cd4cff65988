//! Carries out a client's write that this node coordinates ([`Store::update`]), and queues the rows of all writes.
//!
//! Every change of an object, including a replica's write ([`merge`](super::merge)), takes the same steps:
//!
//! 1. It locks the key and reads the stored object ([`access`]).
//! 2. The [rules of a row](row), which are pure functions, compute the new object.
//! 3. [`StoreCore::commit`] queues the new row for the engine's writer, in one batch with everything that changes with
//!    it, such as index entries and hints. It then releases the lock.
//! 4. When the batch is written or has failed, the writer's thread calls [`StoreCore::finish`]. That updates the Merkle
//!    tree and the cache, informs the watches, and acknowledges the write.
//!
//! A write is *in flight* from step 1 to step 4. Other work, such as a change of the topology, can wait for such
//! writes.
//!
//! `generation` here is the engine's count of failed writes, unless it is a bucket's (`gate.generation()`). The engine
//! refuses a batch that was built under an earlier count, because it may build on the failed write.

mod access;

use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::{Epoch, NodeId, Token};
use rondo_simulation::{mutant, tell};
use smallvec::SmallVec;

use super::buckets::generations::Writer;
use super::directory::disk_space::AllowedWrites;
use super::facts::KeyKnowledge;
use super::feed::Origin;
use super::hints::{HintRow, QueuedHint, StoredHints};
use super::indexes::{Indexing, QueuedDepartures};
use super::partitions::merkle::ReplacedRow;
use super::recovery::read_eligibility::UntrustedPartitions;
use super::recovery::troubled_keys;
use super::rows::in_flight::WritePeriod;
use super::rows::index::{Counters, IndexChange, IndexEntries};
use super::rows::large_json::WriteInput;
use super::rows::stripes::notify;
use super::rows::sync_progress::SyncPoint;
use super::scan::IoMode;
use super::status::add_one;
use super::{Change, DirectoryError, ServingState, Store, StoreCore, StoreError, Updated, WriteCallback};
use crate::Key;
use crate::engine::{Batch, Durability, EngineError, Keyspace, Write};
use crate::versions::Object;
use crate::versions::register::Appearance;
use crate::versions::row::{self, AppliedWrite};

pub(super) use access::{KeyAccess, PendingWrite, StoredState};

/// A row to be queued.
pub(super) struct QueuedRow {
    /// The old row's digest, if it has one, which the Merkle tree must remove.
    pub(super) replaced: ReplacedRow,
    /// The new envelope. Empty if the row is removed.
    pub(super) object: Bytes,
    pub(super) durability: Durability,
    /// The hints for replicas that are down.
    pub(super) hints: SmallVec<HintRow, 1>,
    /// The change to the entries that the store keeps for every row, such as its name for listings and its expiry
    /// times. These are not the bucket's secondary indexes, which `Indexing` and `FieldIndexChanges` are about.
    pub(super) index: IndexChange,
    pub(super) cause: Cause,
}

/// Why a row changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// A client has written the key, here or on another node. Watches are told only of such changes.
    Write,
    /// This node copies the row from a replica. The origin, if the replica sent one, says when the row last changed.
    Copy(Option<Origin>),
    /// The row has expired, is reaped, or no longer belongs on this node. Or it is a new version of a register that
    /// looks the same to clients as the old one.
    Upkeep,
}

impl Cause {
    /// The cause of a register's next version. A refusal or a new leader may write the present version again. Watches
    /// are not told of that, because this disk reported the write when it first stored it.
    ///
    /// An `Appearance` is what clients can observe of a register: which client's write it holds, and when that expires.
    pub(super) fn of_register(before: Appearance, after: Appearance) -> Self {
        if before == after { Self::Upkeep } else { Self::Write }
    }
}

/// What [`StoreCore::finish`] needs to know of a queued row.
struct WriteInFlight {
    /// The write's id in its *stripe*: the keys that share one lock, and one list of queued writes.
    id: u64,
    token: Token,
    row_key: Bytes,
    replaced: ReplacedRow,
    /// The digest of the new object. `None` if the row is removed.
    digest: Option<u64>,
    /// The highest dot counter of each storage instance in the new object, which is recorded with the Merkle tree.
    counters: Counters,
    /// Names the counter that counts this write as in flight. It is not a duration.
    period: WritePeriod,
    /// Set for a write with an fsync: the earlier writes that this fsync also makes durable.
    sync_point: Option<SyncPoint>,
    /// The hints in the same batch, for replicas that are down.
    hints: SmallVec<QueuedHint, 1>,
    cause: Cause,
}

/// What a write changes in the secondary indexes of its bucket.
#[derive(Default)]
struct FieldIndexChanges {
    /// `None` if the bucket has no indexes.
    entries: Option<Batch>,
    /// The index positions that the key leaves. Running queries are told of them, so that they do not miss a key that
    /// moves to a position which they have already passed (X7).
    departures: Option<QueuedDepartures>,
}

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
    /// `hint_for` names the replicas that are down. A hint for each is stored in the same batch (H1). If there is no
    /// room for a hint, the write proceeds without it. [`Updated::hinted`] is the number of stored hints.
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
        // A new value must leave the disk's reserve free. A delete may use it.
        let room = AllowedWrites::for_values([&change.value]);
        core.check_space(room)?;

        // `admit` locks the key and reads its stored state. It refuses the write if the partition has moved, or if the
        // bucket (`access.gate`) is not eventual. `None` says that no object comes from another node.
        let (access, state) = core.admit(key, Writer::Eventual, None, planned, mode)?;
        access.room.set(room);

        // Parsing large JSON is slow, so a non-blocking call that would have to do it is refused.
        core.recovery.troubled.check_json(&access, key, &state, WriteInput::Change(Some(change)), mode)?;
        // A plain value is refused in a bucket of documents, and the reverse.
        access.gate.check_kind(change)?;
        // While the bucket is being converted, only the conversion may write, and clients are refused.
        access.gate.check_author(&change.metadata)?;

        // Read the existing hints of the key, into which the new ones are merged.
        let hints = core.stored_hints(&access, key, hint_for, mode)?;
        let done = claim().ok_or(StoreError::GivenUp)?;
        core.apply_and_commit(access, state, hints, key, change, done)
    }
}

impl StoreCore {
    /// Applies a client's change to the stored state, and queues the new row with the hints for absent replicas.
    fn apply_and_commit(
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
            // `Head`, a row without its values, does not occur: `admit` always reads the values.
            StoredState::Unreadable | StoredState::Head(_) => return Err(StoreError::Damaged),
        };
        let entries_before = IndexEntries::of(&object);

        // The facts are what the rules need besides the row, such as the time and the stable context.
        let knowledge = KeyKnowledge::of(self, key)?;
        let facts = knowledge.facts(access.session, self.clock.now_us());
        let AppliedWrite { row, mut updated, includes_old_receipts } =
            row::apply(object, change, &facts).map_err(|refusal| self.counters.refused(refusal))?;

        // `base` tells the other replicas on which row this write builds. One that has the same row can then take the
        // new receipts (the row's records of recent requests) without merging them with its own. That is allowed only
        // if the new ones include the old.
        updated.base = match replaced {
            ReplacedRow::Digest(digest) if includes_old_receipts => Some(digest),
            _ => None,
        };

        let mut index = IndexChange { before: Some(entries_before), after: IndexEntries::of(&row) };
        // Normally only the index entries that differ are written. In a partition that has lost writes, the stored
        // entries may not match the old row, so this forgets `before`, and all are written.
        index.forget_unless(facts.is_trusted);

        let hints = self.hints_for_batch(key, &updated.object, hints);
        updated.hinted = u8::try_from(hints.len()).unwrap_or(u8::MAX);

        let object = updated.object.clone();
        let new_row = QueuedRow { replaced, object, durability: change.durability, hints, index, cause: Cause::Write };
        self.commit(access, key, new_row, done)?;

        add_one(&self.counters.updates);
        // Informs the simulator's checkers. It does nothing in a real node.
        tell(|| (key.clone(), change.clone(), updated.clone()));
        Ok(updated)
    }

    /// Records in the data directory (`lifecycle`), if the store has one, which partitions may lack writes.
    pub(super) fn save_untrusted(&self, untrusted: &UntrustedPartitions) -> Result<(), DirectoryError> {
        match &self.lifecycle {
            Some(lifecycle) => lifecycle.directory.change(|identity| identity.distrust = untrusted.clone()),
            None => Ok(()),
        }
    }

    /// Returns an error if the store does not serve yet, or if the disk has no room for this kind of write. This early
    /// check saves building the write. The engine checks again, because only it knows the size of the batch (E8).
    pub(super) fn check_space(&self, needed: AllowedWrites) -> Result<(), StoreError> {
        if self.serving.get().is_none() {
            return Err(StoreError::NotBegun);
        }
        if !self.writes.has_room(&*self.engine, needed) {
            return Err(StoreError::LowDisk);
        }
        Ok(())
    }

    /// Queues a batch in the engine. A batch that adds values (`AllowedWrites::Everything`) must leave the disk's
    /// reserve free. Others may use it.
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

    /// Queues a row, and releases the key's lock. On `Err` nothing is queued and `done` is not called.
    ///
    /// It first enters the write in the store's bookkeeping, then builds the batch, and submits it. If the engine
    /// refuses the batch, the bookkeeping is undone.
    pub(super) fn commit(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        key: &Key,
        row: QueuedRow,
        done: WriteCallback,
    ) -> Result<(), StoreError> {
        tracing::trace!(target: "rondo::step", "queue the row of {key:?}");
        // `stripe` is the key's lock, and lists the queued writes of the keys that share it. `session` has the engine's
        // generation, `entered` counts the write as in flight, `gate` has the bucket's settings, and `indexing` its
        // secondary indexes. `stored_bytes` is the old row's size, and `room` says if the disk's reserve may be used.
        let KeyAccess { stripe, session, entered, indexing, gate, stored_bytes, room } = access;
        let QueuedRow { replaced, object, durability, hints, index, cause } = row;

        // Before cluster version 8 ("exact writes"), a row above 64 MiB cannot be stored or sent.
        if object.len() > super::LARGE_ROW_BYTES && !self.features.has_exact_writes() {
            return Err(EngineError::Write(format!("the row of {key:?} is too large for this cluster version")).into());
        }
        // This records the size of the row's siblings, and returns whether operators should be warned of the key.
        let is_large = self.siblings.note_row(key, &object);

        // The next write of the key finds this one in the stripe's queue. The row key is copied, because a key from a
        // peer is a slice of a large network buffer.
        let row_key = Bytes::copy_from_slice(key.row());
        let id = stripe.push(row_key.clone(), session.generation, durability, object.clone());
        let digest = Object::digest(&object);
        // The write must stay in flight after this function returns, until `in_flight.leave(period)` is called.
        let period = entered.into_period();

        // `sync_progress` tracks which queued writes are on disk. Its `begin` here and its `end` below enclose the
        // submission. A *bulk copy* is a row from a partition transfer. It needs no fsync (`Interval`) and may bypass
        // the commit log, so it uses `begin_copy` and `end_copy` instead.
        let is_bulk_copy = durability == Durability::Interval && matches!(cause, Cause::Copy(_));
        let sync_point = if is_bulk_copy {
            self.writes.sync_progress.begin_copy();
            None
        } else {
            self.begin_sync_tracking(durability)
        };

        let FieldIndexChanges { entries, departures } = self.field_index_changes(indexing, key, &object, &index, cause);
        let feed_entries = match gate.rule.keep_changes {
            Some(_) => self.feed_change(key, &object, replaced, cause),
            None => Vec::new(),
        };

        // Update the bucket's size before the write is submitted. Later, a recount that has waited for this write could
        // already include it, and it would count twice.
        let bytes_before = stored_bytes.get();
        let bytes_after = object.len();
        self.buckets.note_size(&self.serving, &self.clock, key, bytes_before, bytes_after);

        let mut batch = batch_of_row(&row_key, object, entries, &index, feed_entries);
        if is_large {
            // The mark makes the node report the key to operators.
            batch.push(troubled_keys::mark(&row_key, digest));
        }
        let hints = self.push_hints(&stripe, session, hints, durability, &mut batch);
        let hints_to_withdraw = hints.clone();

        let token = key.token();
        let counters = index.after.counters;
        let write = WriteInFlight { id, token, row_key, replaced, digest, counters, period, sync_point, hints, cause };
        let core = self.clone();
        let finish = Box::new(move |result| {
            core.indexes.departures.finish(departures, &core.clock);
            core.finish(write, &result, done);
        });

        let submitted;
        if is_bulk_copy {
            submitted = self.engine.submit_copy(session.generation, batch, finish);
            self.writes.sync_progress.end_copy();
        } else {
            submitted = self.submit(room.get(), session.generation, batch, durability, finish);
            self.writes.sync_progress.end(durability);
        }

        // Rare: the engine has refused the batch, and will not call `finish`. Undo the bookkeeping above.
        if let Err(error) = submitted {
            stripe.withdraw(id);
            self.indexes.departures.finish(departures, &self.clock);
            self.buckets.note_size(&self.serving, &self.clock, key, bytes_after, bytes_before);
            self.withdraw_hints(&stripe, &hints_to_withdraw);
            self.writes.in_flight.leave(period);
            return Err(StoreError::of_refused_batch(error));
        }
        Ok(())
    }

    /// Counts a write that is about to be queued. For a write with an fsync, returns what that fsync will cover.
    fn begin_sync_tracking(&self, durability: Durability) -> Option<SyncPoint> {
        self.writes.sync_progress.begin(durability);

        match durability {
            Durability::Fsync => Some(self.writes.sync_progress.sync_point()),
            Durability::Interval => None,
        }
    }

    /// Computes the entries that a write changes in secondary indexes, and tells running queries how it moves the key.
    fn field_index_changes(
        &self,
        indexing: Option<Indexing>,
        key: &Key,
        envelope: &Bytes,
        index: &IndexChange,
        cause: Cause,
    ) -> FieldIndexChanges {
        let Some(indexing) = indexing else { return FieldIndexChanges::default() };
        let (entries, departures) = indexing.changes(key, envelope, index.old_row_is_indexed());

        // A *departure* is an index position that a key has just left, which running queries need to know. For a copied
        // row, only its source knows the recent ones. So the time of the copy is noted, to show that this node's
        // departures are incomplete in this partition.
        if matches!(cause, Cause::Copy(_))
            && let Some(serving) = self.serving.get()
        {
            let partition = serving.trees.partitions().partition_of(key.token());
            self.indexes.departures.note_copy(partition, self.clock.steady());
        }

        FieldIndexChanges { entries: Some(entries), departures: self.indexes.departures.queue(departures) }
    }

    /// Completes a write that has failed, or is *published* (visible to reads). Runs on the writer's thread, in order.
    fn finish(&self, write: WriteInFlight, result: &Result<(), EngineError>, done: WriteCallback) {
        match (result, self.serving.get()) {
            (Ok(()), Some(serving)) => self.note_published(serving, &write),
            (Err(EngineError::DiskFull), _) => {
                // This makes the store refuse all writes until its next check of the disk space.
                self.writes.guard.full();
                add_one(&self.counters.failures);
            }
            _ => add_one(&self.counters.failures),
        }

        let mut notification = None;
        // Take the write off its stripe's queue. `is_last` says that no later write of the key is queued. `waiters` are
        // the callers that have waited for this write. The `observer` is what informs the watches.
        let waiters = self.writes.stripes.finish(write.token, write.id, |row_key, envelope, is_last| {
            let is_stored = result.is_ok() && !envelope.is_empty();
            if is_stored
                && write.cause == Cause::Write
                && let Some(observer) = self.writes.observer()
            {
                notification = Some((observer, envelope.clone()));
            }

            // No client has asked for a copied row. In the cache it would push out the values that clients use.
            let is_copy = matches!(write.cause, Cause::Copy(_));
            // Unless this is the key's last queued write, a newer value may already be published.
            if is_stored && is_last && !is_copy {
                self.writes.value_cache.put(row_key, envelope);
            } else {
                self.writes.value_cache.forget(&row_key);
            }
        });

        // A watcher reads the key at once, so it must not be told while the cache still has the old value.
        if let Some((observer, envelope)) = notification {
            observer.written(&write.row_key, &envelope);
        }

        self.finish_hints(write.token, &write.hints, result);
        self.writes.in_flight.leave(write.period);

        if mutant("acknowledges failed writes") {
            done(Ok(()));
        } else {
            done(result.clone());
        }
        notify(waiters, result);
    }

    /// Records a successful write in the Merkle tree, in the progress of syncs, and in the metrics.
    fn note_published(&self, serving: &ServingState, write: &WriteInFlight) {
        serving.trees.written(write.token, &write.row_key, write.id, write.replaced, write.digest, &write.counters);

        if let Some(sync_point) = write.sync_point {
            self.writes.sync_progress.on_synced(sync_point, self.engine.published());
        }
        if write.replaced == ReplacedRow::Unreadable && write.digest.is_some() {
            add_one(&self.counters.repaired);
        }
    }

    /// Removes a row of [`Keyspace::Meta`], such as an index entry whose object is gone. `generation` is the engine's
    /// generation from before the caller found that the entry can go. If a write has failed since, so does this (E6).
    pub(super) fn remove_entry(self: &Arc<Self>, entry: &Bytes, generation: u64) -> Result<(), StoreError> {
        let row = Write { keyspace: Keyspace::Meta, key: entry.clone(), value: None };
        self.write_entries(SmallVec::from([row]), generation, Durability::Interval)
    }

    /// Queues changes of rows that are not objects, such as index entries, without waiting for them. They count as
    /// writes in flight, so a background pass waits for them.
    pub(super) fn write_entries(
        self: &Arc<Self>,
        entries: Batch,
        generation: u64,
        durability: Durability,
    ) -> Result<(), StoreError> {
        let period = self.writes.in_flight.begin();
        let core = self.clone();
        let done = Box::new(move |_| core.writes.in_flight.leave(period));

        if let Err(error) = self.engine.submit(generation, entries, durability, done) {
            self.writes.in_flight.leave(period);
            return Err(error.into());
        }
        Ok(())
    }
}

/// Builds the batch that writes an object's row, or removes it if `envelope` is empty, with its derived entries.
fn batch_of_row(
    row_key: &Bytes,
    envelope: Bytes,
    field_entries: Option<Batch>,
    index: &IndexChange,
    feed_entries: Vec<Write>,
) -> Batch {
    let value = if envelope.is_empty() { None } else { Some(envelope) };
    let mut batch = Batch::from([Write { keyspace: Keyspace::Objects, key: row_key.clone(), value }]);

    if let Some(field_entries) = field_entries {
        batch.extend(field_entries);
    }
    index.write(row_key, &mut batch);
    if !feed_entries.is_empty() {
        batch.extend(feed_entries);
    }
    batch
}

/// Describes a stored envelope as the row that a write replaces, which the Merkle tree needs to know.
pub(super) fn digest_of(envelope: &[u8]) -> ReplacedRow {
    Object::digest(envelope).map_or(ReplacedRow::Unreadable, ReplacedRow::Digest)
}
