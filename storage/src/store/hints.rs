//! Hints: writes kept for replicas that could not be reached (Dynamo, SOSP 2007, section 4.6).
//!
//! - **H1** A hint is as durable as the write that it helps to acknowledge.
//! - **H2** Each target has at most one hint per key. A newer write is merged into it.
//! - **H3** Hints take at most [`StoreOptions::hint_bytes`](super::StoreOptions::hint_bytes). Above that limit, or on a
//!   disk that is nearly full, no hint is stored.
//! - **H4** A hint is removed only if it still is the version that its target has acknowledged.
//! - **H5** [`Hints::oldest`] is never later than the time of the oldest hint that may
//!   exist, including hints that are being removed. A tombstone may be removed only if no older hint exists.
//!
//! Hints are separate from the objects, because a fallback is not a replica. They are in no Merkle tree, and only reads and
//! listings that ask for hints return them.

mod account;
mod ledger;
mod omissions;
mod page;
mod row;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use rondo_ring::{Epoch, NodeId, PartitionId};
use rondo_simulation::tell;
use smallvec::SmallVec;

pub(super) use account::HintAccount;
pub use ledger::HintCount;
pub use omissions::Omission;

use super::buckets::generations::Writer;
use super::directory::disk_space::AllowedWrites;
use super::facts::Knowledge;
use super::rows::stripes::{StripeGuard, notify};
use super::scan::IoMode;
use super::status::add_one;
use super::write::KeyAccess;
use super::{Change, Findings, Hints, Session, StoreCore, StoreError, Stored, Updated, WriteCallback};
use crate::Key;
use crate::engine::{Batch, Durability, EngineError, Keyspace, Write};
use crate::versions::Object;
use crate::versions::row::apply_to_hints;
use ledger::HintEntry;
use row::StoredHint;

/// The number of rows per scan of the engine.
const ROWS_AT_ONCE: usize = 256;

/// The stored hint of a key for each of several nodes.
pub(super) type StoredHints = SmallVec<(NodeId, Option<StoredHint>), 1>;

/// A hint for delivery to its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hint {
    /// The key of the write.
    pub key: Key,
    /// The envelope to deliver.
    pub object: Bytes,
    /// The digest of the envelope. It identifies the version for [`Hints::remove`].
    pub digest: u64,
    /// The time when the oldest write in the hint was stored, in µs since 1970.
    pub since_us: u64,
}

/// A page of hints for one node, in the order of their rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HintPage {
    /// The hints with valid checksums.
    pub hints: Vec<Hint>,
    /// The row key after which the next page begins.
    pub last: Option<Bytes>,
    /// True if no hints follow.
    pub complete: bool,
}

/// The hints for a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyHints {
    /// All hints for the key, merged. Unknown if some of them cannot be read.
    pub stored: Stored,
    /// The nodes for which the hints are kept.
    pub targets: Vec<NodeId>,
}

/// A hint's row that is about to be queued, and how it changes the ledger.
pub(super) struct HintRow {
    row: Bytes,
    /// The new value. Empty if the row is removed.
    value: Bytes,
    adds: Option<HintEntry>,
    removes: Option<HintEntry>,
}

/// A queued hint. `id` is its id in the stripe.
#[derive(Clone, Copy)]
pub(super) struct QueuedHint {
    id: u64,
    adds: Option<HintEntry>,
    removes: Option<HintEntry>,
    is_removal: bool,
}

/// The target, the key and the envelope of a hint's row. `None` if it is damaged.
pub(super) fn parts_of(row: &Bytes, value: &Bytes) -> Option<(NodeId, Key, Bytes)> {
    let (target, key) = row::names(row)?;
    Some((target, key, row::decode(value)?.envelope))
}

impl Hints<'_> {
    /// Coordinates a write as a fallback while no replica can be reached. The write is stored only as a hint for each
    /// node in `hint_for`. A write with a condition is refused, because a condition refers to the data of the replicas.
    /// For `planned` and `claim`, see [`Store::update`](crate::store::Store::update).
    pub fn update(
        &self,
        key: &Key,
        change: &Change,
        targets: &[NodeId],
        planned: Epoch,
        claim: impl FnOnce() -> Option<WriteCallback>,
    ) -> Result<Updated, StoreError> {
        let core = self.core;
        let room = AllowedWrites::for_values([&change.value]);
        core.check_space(room)?;
        if change.condition.is_some() {
            // A condition refers to the data of the replicas.
            return Err(StoreError::Distrusted);
        }
        let access = core.access(key, planned, IoMode::Blocking)?;
        access.room.set(room);
        access.gate.check_kind(change)?;
        access.gate.check_author(&change.metadata)?;
        access.gate.check(Writer::Eventual, None)?;
        let kept = core.stored_hints(&access, key, &core.candidates(targets), IoMode::Blocking)?;
        let Some(done) = claim() else { return Err(StoreError::GivenUp) };
        let mut held = Object::empty(access.gate.generation());
        kept.iter().filter_map(|(_, hint)| hint.as_ref()).for_each(|hint| held.merge(hint.object.clone()));
        let standing_in = access.session.for_fallback(access.stripe.hints_forgotten_upto());
        // No replica can be asked for what the hints lack.
        let change = &Change { findings: Findings { is_final: true, ..change.findings.clone() }, ..change.clone() };
        let knowledge = Knowledge::of(core, key)?;
        let facts = knowledge.facts(standing_in, core.clock.now_us());
        let mut updated = apply_to_hints(held.clone(), change, &facts).map_err(|it| core.counters.refused(it))?;
        let mut rows: SmallVec<HintRow, 1> = SmallVec::new();
        for (target, hint) in kept.into_iter().filter(|(target, _)| targets.contains(target)) {
            match core.hint(target, key, &updated.object, None, hint) {
                Ok(row) => rows.push(row),
                Err(error) => {
                    core.withdraw(&rows);
                    return Err(error);
                }
            }
        }
        updated.hinted = u8::try_from(rows.len()).unwrap_or(u8::MAX);
        core.queue_hints(access, key, rows, change.durability, done)?;
        tell(|| held);
        tell(|| (key.clone(), change.clone(), updated.clone()));
        add_one(&core.counters.updates);
        Ok(updated)
    }

    /// Stores an envelope as a hint for a node that could not be reached, merged with the existing hint for the key
    /// (H2). Returns [`StoreError::HintsFull`] if there is no room (H3). For `claim`, see [`Store::update`](crate::store::Store::update).
    pub fn keep(
        &self,
        target: NodeId,
        key: &Key,
        incoming: &Bytes,
        durability: Durability,
        claim: impl FnOnce() -> Option<WriteCallback>,
    ) -> Result<(), StoreError> {
        let core = self.core;
        let object = Object::decode(incoming)?;
        let room = AllowedWrites::for_values(object.siblings.iter().map(|sibling| &sibling.value));
        core.check_space(room).inspect_err(|_| self.omit(target, core.clock.now_us()))?;
        let access = core.access(key, Epoch::ANY, IoMode::Blocking)?;
        access.room.set(room);
        access.gate.check(Writer::Eventual, Some(object.generation))?;
        let kept = core.stored_hints(&access, key, &[target], IoMode::Blocking)?;
        let Some(done) = claim() else { return Err(StoreError::GivenUp) };
        let held = kept.into_iter().next().and_then(|(_, held)| held);
        let row = core.hint(target, key, incoming, Some(&object), held)?;
        let queued = core.queue_hints(access, key, SmallVec::from([row]), durability, done);
        if queued == Err(StoreError::LowDisk) {
            self.omit(target, core.clock.now_us());
        }
        queued
    }

    /// Whether a coordinator may keep a hint of a write that it has stored itself. No client waits for such a hint, so it
    /// needs the room of a copy. Without that, the write is left to anti-entropy. Does not wait for the disk.
    pub fn admit_missed_write(&self, target: NodeId, envelope: &Bytes) -> bool {
        self.core.admit_missed_write(target, envelope)
    }

    /// Removes a hint if it still is the version with this digest (H4), and returns whether it was. `done` is called
    /// when the removal is on disk.
    pub fn remove(&self, target: NodeId, key: &Key, digest: u64, done: WriteCallback) -> Result<bool, StoreError> {
        let core = self.core;
        let row = row::row_of(target, key.row());
        let access = core.access(key, Epoch::ANY, IoMode::Blocking)?;
        let held = core.stored_hint(&access, &row, IoMode::Blocking)?;
        let Some(held) = held.filter(|held| Object::digest(&held.envelope) == Some(digest)) else {
            done(Ok(()));
            return Ok(false);
        };
        let bytes = (row.len() + row::HEADER + held.envelope.len()) as u64;
        let removes = Some(HintEntry { target, token: key.token(), bytes, since_us: held.since_us });
        access.stripe.forget_hint(core.dots.last_counter());
        let removal = HintRow { row, value: Bytes::new(), adds: None, removes };
        core.queue_hints(access, key, SmallVec::from([removal]), Durability::Fsync, done)?;
        Ok(true)
    }

    /// The time when the oldest hint of the partition, or of all partitions, was stored, in µs since 1970. Never later
    /// than the actual time (H5).
    pub fn oldest(&self, partition: Option<PartitionId>) -> Option<u64> {
        let partitions = self.core.serving.get()?.trees.partitions();
        self.account.oldest(partitions, partition)
    }

    /// While the hints are closed, there is no room for any. Those that were admitted before are in [`targets`](Self::targets).
    pub fn set_closed(&self, is_closed: bool) {
        self.account.is_closed.store(is_closed, Ordering::SeqCst);
    }

    /// The nodes for which there are hints, and how many.
    pub fn counts(&self) -> Vec<(NodeId, HintCount)> {
        self.account.counts()
    }

    /// All nodes for which there are hints. `None` while some hints could not be read, and so are not counted.
    pub fn targets(&self) -> Option<Vec<NodeId>> {
        self.account.is_certain().then(|| self.counts().into_iter().map(|(target, _)| target).collect())
    }
}

impl StoreCore {
    /// Whether this node keeps a hint in the partition of the key.
    pub(super) fn keeps_hints(&self, key: &Key) -> bool {
        let partitions = self.serving.get().map(|serving| serving.trees.partitions());
        partitions.is_some_and(|count| self.hints.oldest(count, Some(count.partition_of(key.token()))).is_some())
    }

    /// The hints to queue together with a write of this node (H1). If there is no room for a hint, the write proceeds
    /// without it.
    pub(super) fn hints_for_batch(&self, key: &Key, envelope: &Bytes, kept: StoredHints) -> SmallVec<HintRow, 1> {
        let admitted = kept.into_iter().filter(|(target, _)| self.admit_missed_write(*target, envelope));
        admitted.filter_map(|(target, held)| self.hint(target, key, envelope, None, held).ok()).collect()
    }

    /// See [`Hints::admit_missed_write`].
    fn admit_missed_write(&self, target: NodeId, envelope: &Bytes) -> bool {
        let is_delete = |object: Object| object.siblings.iter().all(|sibling| sibling.value.is_none());
        if self.writes.guard.copies.take(envelope.len()) || Object::decode(envelope).is_ok_and(is_delete) {
            return true;
        }
        self.hints.omissions.note(target, self.clock.now_us());
        false
    }

    /// The stored hints of the key for these nodes.
    pub(super) fn stored_hints(
        &self,
        access: &KeyAccess<'_>,
        key: &Key,
        targets: &[NodeId],
        mode: IoMode,
    ) -> Result<StoredHints, StoreError> {
        let mut kept = StoredHints::new();
        for &target in targets {
            let held = match self.hints.may_have(target) {
                true => self.stored_hint(access, &row::row_of(target, key.row()), mode)?,
                false => None,
            };
            if let Some(ended) = held.as_ref().filter(|held| access.gate.has_ended(&held.object)) {
                // The new hint replaces it.
                self.keep_late_write(access, key, &ended.object, Box::new(|_| ()))?;
            }
            kept.push((target, held));
        }
        Ok(kept)
    }

    /// All nodes for which there may be hints, and the targets.
    fn candidates(&self, targets: &[NodeId]) -> Vec<NodeId> {
        let mut all: Vec<NodeId> = self.hints.counts().into_iter().map(|(node, _)| node).collect();
        all.extend(targets.iter().filter(|target| !all.contains(target)).copied().collect::<Vec<_>>());
        all
    }

    /// Creates the row of a hint: merges it with the stored hint (H2) and admits it (H3). `object` is the decoded
    /// envelope. If it is `None`, the envelope is decoded when needed.
    fn hint(
        &self,
        target: NodeId,
        key: &Key,
        envelope: &Bytes,
        object: Option<&Object>,
        held: Option<StoredHint>,
    ) -> Result<HintRow, StoreError> {
        let row = row::row_of(target, key.row());
        let entry = |since_us, value_bytes: usize| HintEntry {
            target,
            token: key.token(),
            bytes: (row.len() + value_bytes) as u64,
            since_us,
        };
        let now_us = self.clock.now_us();
        let (since_us, value) = match &held {
            Some(held) if !dominates(envelope, object, held) => {
                let mut merged = held.object.clone();
                let incoming = object.cloned().or_else(|| Object::decode(envelope).ok());
                incoming.into_iter().for_each(|object| merged.merge(object));
                (held.since_us.min(now_us), row::encode(held.since_us.min(now_us), &merged.encode()))
            }
            _ => (now_us, row::encode(now_us, envelope)),
        };
        let removes = held.map(|held| entry(held.since_us, row::HEADER + held.envelope.len()));
        let change = HintRow { adds: Some(entry(since_us, value.len())), removes, row, value };
        self.hints.admit(&change).inspect_err(|_| self.hints.omissions.note(target, now_us))?;
        Ok(change)
    }

    /// Reads the stored hint in a row, or the write of it that is still queued. An unreadable hint counts as none,
    /// since it could never be delivered.
    fn stored_hint(&self, access: &KeyAccess<'_>, row: &Bytes, mode: IoMode) -> Result<Option<StoredHint>, StoreError> {
        let found = match (access.stripe.latest_row(row, access.session.generation), mode) {
            (Some(latest), _) => Ok(Some(latest.object)),
            (None, IoMode::NonBlocking) => {
                self.engine.get_from_memory(Keyspace::Hints, row).ok_or(StoreError::NeedsDisk)?
            }
            (None, IoMode::Blocking) => self.engine.get(Keyspace::Hints, row),
        };
        let value = match found {
            Ok(value) => value,
            Err(EngineError::Damaged(_)) => {
                self.counters.note_damage();
                access.stripe.forget_hint(self.dots.last_counter());
                None
            }
            Err(error) => return Err(error.into()),
        };
        let Some(value) = value.filter(|value| !value.is_empty()) else { return Ok(None) };
        let held = row::decode(&value);
        if held.is_none() {
            access.stripe.forget_hint(self.dots.last_counter());
        }
        Ok(held)
    }

    fn withdraw(&self, rows: &[HintRow]) {
        for row in rows {
            self.hints.take_back(&QueuedHint { id: 0, adds: row.adds, removes: row.removes, is_removal: false });
        }
    }

    fn queue_hints(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        key: &Key,
        rows: SmallVec<HintRow, 1>,
        durability: Durability,
        done: WriteCallback,
    ) -> Result<(), StoreError> {
        let KeyAccess { stripe, session, entered, room, .. } = access;
        let mut batch = Batch::new();
        let queued = self.push_hints(&stripe, session, rows, durability, &mut batch);
        let (core, token, undo, turn) = (self.clone(), key.token(), queued.clone(), entered.into_turn());
        let finish = Box::new(move |result: Result<(), EngineError>| {
            core.finish_hints(token, &queued, &result);
            core.writes.in_flight.leave(turn);
            done(result);
        });
        let interval = durability == Durability::Interval;
        self.writes.sync_progress.begin(interval);
        let submitted = self.submit(room.get(), session.generation, batch, durability, finish);
        self.writes.sync_progress.end(interval);
        if let Err(error) = submitted {
            self.withdraw_hints(&stripe, &undo);
            self.writes.in_flight.leave(turn);
            return Err(StoreError::of_refused_batch(error));
        }
        Ok(())
    }

    /// Adds the rows to the queue of the stripe and to the batch.
    pub(super) fn push_hints(
        &self,
        exclusive: &StripeGuard<'_>,
        session: Session,
        rows: SmallVec<HintRow, 1>,
        durability: Durability,
        batch: &mut Batch,
    ) -> SmallVec<QueuedHint, 1> {
        let push = |hint: HintRow| {
            let HintRow { row, value, adds, removes } = hint;
            let is_removal = value.is_empty();
            if is_removal {
                self.hints.begin_removal();
            }
            let id = exclusive.push(row.clone(), session.generation, durability, value.clone());
            let value = (!is_removal).then_some(value);
            batch.push(Write { keyspace: Keyspace::Hints, key: row, value });
            QueuedHint { id, adds, removes, is_removal }
        };
        rows.into_iter().map(push).collect()
    }

    /// Withdraws hints that the engine did not accept.
    pub(super) fn withdraw_hints(&self, exclusive: &StripeGuard<'_>, hints: &[QueuedHint]) {
        for hint in hints {
            exclusive.withdraw(hint.id);
            match hint.is_removal {
                true => self.hints.end(),
                false => self.hints.take_back(hint),
            }
        }
    }

    /// Runs on the writer's thread. A removed hint leaves the ledger only now, because it may come back until its
    /// removal is durable (H5).
    pub(super) fn finish_hints(
        &self,
        token: rondo_ring::Token,
        hints: &[QueuedHint],
        result: &Result<(), EngineError>,
    ) {
        for hint in hints {
            match (result, hint.is_removal) {
                (Ok(()), true) => self.hints.removed(hint),
                (Ok(()), false) | (Err(_), true) => self.hints.end(),
                (Err(_), false) => self.hints.take_back(hint),
            }
            notify(self.writes.stripes.finish(token, hint.id, |_, _, _| ()), result);
        }
        if matches!(result, Err(EngineError::DiskFull)) {
            self.writes.guard.full();
        }
    }
}

/// Returns true if the incoming object contains everything in the stored hint.
fn dominates(envelope: &Bytes, object: Option<&Object>, held: &StoredHint) -> bool {
    match object {
        Some(object) => object.dominates(&held.object),
        None => Object::decode(envelope).is_ok_and(|object| object.dominates(&held.object)),
    }
}
