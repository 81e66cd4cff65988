//! Stores hints: writes that are kept for a replica, the *target*, that could not be reached (Dynamo, SOSP 2007,
//! section 4.6).
//!
//! A hint is stored in one of three ways. Say a key's replicas are A, B and C, and F is a fallback:
//!
//! - C is down, and A coordinates. A stores the hint for C in one batch with its own write
//!   ([`StoreCore::hints_for_batch`]).
//! - A node is handed a finished *envelope*, an encoded object, to [keep](Hints::keep) for C.
//! - Rarely, all three are down. F then [coordinates](Hints::update) the write itself, on top of its hints for the key.
//!
//! Hinted handoff later reads the hints [page by page](Hints::page), delivers them, and [removes](Hints::remove) them.
//!
//! Hints are separate from the objects, because a fallback is not a replica. They are in no Merkle tree, and only reads
//! and listings that ask for hints return them. A *ledger* in memory tracks their number, size and age.
//!
//! - **H1** A hint is as durable as the write that it helps to acknowledge.
//! - **H2** Each target has at most one hint per key. A newer write is merged into it.
//! - **H3** Hints take at most [`StoreOptions::hint_bytes`](super::StoreOptions::hint_bytes). Above that limit, or on a
//!   disk that is nearly full, no hint is stored.
//! - **H4** A hint is removed only if it still is the version that its target has acknowledged.
//! - **H5** [`Hints::oldest`] is never later than the time of the oldest hint that may exist, including hints that are
//!   being removed. Tombstones wait for all older hints, which could bring deleted values back.
//!
//! A new hint is first counted in the ledger (`admit_hint`), which enforces H3, and then queued for the engine
//! (`queue_hints`). If no hint can be kept, the store notes an *omission* for the target, so that anti-entropy sends it
//! the write instead.

mod account;
mod ledger;
mod omissions;
mod page;
mod queue;
mod row;

use std::sync::atomic::Ordering;

use bytes::Bytes;
use rondo_ring::{Epoch, NodeId, PartitionId};
use rondo_simulation::tell;
use smallvec::SmallVec;

pub(super) use account::HintAccount;
pub use ledger::HintCount;
pub use omissions::Omission;
pub(super) use queue::{HintRow, QueuedHint};

use super::buckets::generations::Writer;
use super::directory::disk_space::AllowedWrites;
use super::facts::KeyKnowledge;
use super::scan::IoMode;
use super::status::add_one;
use super::write::KeyAccess;
use super::{Change, Hints, ReadFindings, StoreCore, StoreError, StoredKey, Updated, WriteCallback};
use crate::Key;
use crate::engine::{Durability, EngineError, Keyspace};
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
    pub stored: StoredKey,
    /// The nodes for which the hints are kept.
    pub targets: Vec<NodeId>,
}

/// The target, the key and the envelope of a hint's row. `None` if it is damaged.
pub(super) fn parts_of(row: &Bytes, value: &Bytes) -> Option<(NodeId, Key, Bytes)> {
    let (target, key) = row::target_and_key(row)?;
    Some((target, key, row::decode(value)?.envelope))
}

impl Hints<'_> {
    /// Coordinates a write as a fallback while no replica can be reached. The write is stored only as a hint for each
    /// node in `targets`.
    ///
    /// `planned` is the epoch of the topology with which the coordinator chose the replicas. `claim` is called just
    /// before the write is evaluated. It returns the callback for the result, or `None` if the caller has given up, in
    /// which case the write is not stored.
    pub fn update(
        &self,
        key: &Key,
        change: &Change,
        targets: &[NodeId],
        planned: Epoch,
        claim: impl FnOnce() -> Option<WriteCallback>,
    ) -> Result<Updated, StoreError> {
        let core = self.core;
        // `room` says how full the disk may be for this write. Only a delete may use the reserved space.
        let room = AllowedWrites::for_values([&change.value]);
        core.check_space(room)?;
        // A condition refers to the data of the replicas, which a fallback does not have. `Distrusted` is the error of
        // a node that may lack data.
        if change.condition.is_some() {
            return Err(StoreError::Distrusted);
        }

        // `access` holds the key's lock. That lock is shared by a *stripe*, a fixed subset of the keys. `access.gate`
        // checks the write against the bucket's mode.
        let access = core.access(key, planned, IoMode::Blocking)?;
        access.room.set(room);
        // The write must be a plain value or a document, whichever the bucket holds.
        access.gate.check_kind(change)?;
        // Clients may not write while the bucket is being converted.
        access.gate.check_author(&change.metadata)?;
        // A linearizable bucket has no hints. `None`: the write brings no object whose generation must be checked.
        access.gate.check(Writer::Eventual, None)?;

        let stored = core.stored_hints(&access, key, &core.with_known_targets(targets), IoMode::Blocking)?;
        let done = claim().ok_or(StoreError::GivenUp)?;

        // The write builds on all hints for the key, whichever node they are for.
        let mut hinted = Object::empty(access.gate.generation());
        for hint in stored.iter().filter_map(|(_, hint)| hint.as_ref()) {
            hinted.merge(hint.object.clone());
        }

        // A write can normally ask its coordinator to read a quorum first, for example to recognise a retry. No replica
        // can be reached, so `is_final` makes it go on with what the hints hold.
        let findings = ReadFindings { is_final: true, ..change.findings.clone() };
        let change = &Change { findings, ..change.clone() };

        // A replica keeps all that it writes, so the clock of its new version can *cover* (claim to have seen) all its
        // earlier counters for the key. A fallback cannot claim that:
        //
        // 1. It writes `x` with the counter 10, delivers the hint, and removes it.
        // 2. It writes `y` with the counter 25, for a client that has not seen `x`.
        // 3. If `y` covered 10, the replicas would drop `x` as replaced.
        //
        // So the write covers only counters above `hints_forgotten_upto`, which `remove` has raised to 10 or more. The
        // *session* holds that limit, and the storage instance that makes the dot. A fallback uses a separate instance,
        // so that this node does not cover these dots if it later becomes a replica of the key.
        let fallback_session = access.session.for_fallback(access.stripe.hints_forgotten_upto());
        let knowledge = KeyKnowledge::of(core, key)?;
        // `facts` is all that the write needs besides the object, such as that session and the time.
        let facts = knowledge.facts(fallback_session, core.clock.now_us());
        let mut updated =
            apply_to_hints(hinted.clone(), change, &facts).map_err(|refusal| core.counters.refused(refusal))?;

        let rows = core.admit_all_hints(key, &updated.object, targets, stored)?;
        updated.hinted = u8::try_from(rows.len()).unwrap_or(u8::MAX);
        core.queue_hints(access, key, rows, change.durability, done)?;

        // `tell` reports to the simulator's checkers, and does nothing in production.
        tell(|| hinted);
        tell(|| (key.clone(), change.clone(), updated.clone()));
        add_one(&core.counters.updates);
        Ok(updated)
    }

    /// Stores an envelope as a hint for a node that could not be reached, merged with the existing hint for the key
    /// (H2). Returns [`StoreError::HintsFull`] if there is no room (H3). `claim` is as in `update`.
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
        if let Err(error) = core.check_space(room) {
            self.omit(target, core.clock.now_us());
            return Err(error);
        }

        let access = core.access(key, Epoch::ANY, IoMode::Blocking)?;
        access.room.set(room);
        access.gate.check(Writer::Eventual, Some(object.generation))?;

        let stored = core.stored_hints(&access, key, &[target], IoMode::Blocking)?;
        let done = claim().ok_or(StoreError::GivenUp)?;

        let old_hint = stored.into_iter().next().and_then(|(_, hint)| hint);
        let row = core.admit_hint(target, key, incoming, Some(&object), old_hint)?;

        let queued = core.queue_hints(access, key, SmallVec::from([row]), durability, done);
        if queued == Err(StoreError::LowDisk) {
            self.omit(target, core.clock.now_us());
        }
        queued
    }

    /// Takes disk space for the hint of a write that this coordinator has stored itself, and returns whether there was
    /// any. It stores nothing and does not touch the ledger, so it does not wait for the disk.
    ///
    /// No client waits for such a hint, so it must fit into the *room for copies*: the disk space for repairs, which
    /// runs out before that for clients' writes. Otherwise the write is left to anti-entropy.
    pub fn admit_missed_write(&self, target: NodeId, envelope: &Bytes) -> bool {
        self.core.admit_missed_write(target, envelope)
    }

    /// Removes a hint if it still is the version with this digest (H4), and returns whether it was. `done` is called
    /// when the removal is on disk.
    pub fn remove(&self, target: NodeId, key: &Key, digest: u64, done: WriteCallback) -> Result<bool, StoreError> {
        let core = self.core;
        let row = row::hint_key(target, key.row());
        let access = core.access(key, Epoch::ANY, IoMode::Blocking)?;

        let hint = match core.stored_hint(&access, &row, IoMode::Blocking)? {
            Some(hint) if Object::digest(&hint.envelope) == Some(digest) => hint,
            _ => {
                done(Ok(()));
                return Ok(false);
            }
        };

        // This hint may hold writes that this node coordinated as a fallback, with any counter so far. `forget_hint`
        // raises `hints_forgotten_upto` to that counter, so that a later `update` does not claim to replace them.
        access.stripe.forget_hint(core.dots.last_counter());

        let removes = Some(ledger_entry(target, key, row.len() + hint.value_bytes(), hint.since_us));
        // An empty value deletes the row. `adds` and `removes` are the changes to the ledger.
        let removal = HintRow { row, value: Bytes::new(), adds: None, removes };
        core.queue_hints(access, key, SmallVec::from([removal]), Durability::Fsync, done)?;
        Ok(true)
    }

    /// The time when the oldest hint of the partition, or of all partitions, was stored, in µs since 1970. Never later
    /// than the actual time (H5).
    pub fn oldest(&self, partition: Option<PartitionId>) -> Option<u64> {
        // `serving` is unset until the store has begun to serve, and knows how the ring is divided.
        let partitions = self.core.serving.get()?.trees.partitions();
        self.account.oldest(partitions, partition)
    }

    /// Closes or reopens the hints. A node closes them when it is drained or leaving. Every new hint is then refused as
    /// if there were no room. Those that were admitted before are already counted in [`targets`](Self::targets).
    pub fn set_closed(&self, is_closed: bool) {
        self.account.is_closed.store(is_closed, Ordering::SeqCst);
    }

    /// The nodes for which there are hints, and how many.
    pub fn counts(&self) -> Vec<(NodeId, HintCount)> {
        self.account.counts()
    }

    /// All nodes for which there are hints. `None` while some hints could not be read, and so are not counted.
    pub fn targets(&self) -> Option<Vec<NodeId>> {
        if !self.account.is_certain() {
            return None;
        }
        Some(self.counts().into_iter().map(|(target, _)| target).collect())
    }
}

impl StoreCore {
    /// Whether this node keeps a hint in the partition of the key.
    pub(super) fn keeps_hints(&self, key: &Key) -> bool {
        let Some(serving) = self.serving.get() else { return false };
        let partitions = serving.trees.partitions();
        let partition = partitions.partition_of(key.token());
        self.hints.oldest(partitions, Some(partition)).is_some()
    }

    /// Admits the hints to queue together with a write of this node (H1). `stored` has each target with its old hint,
    /// if any. If there is no room for a hint, the write proceeds without it.
    pub(super) fn hints_for_batch(&self, key: &Key, envelope: &Bytes, stored: StoredHints) -> SmallVec<HintRow, 1> {
        let mut rows = SmallVec::new();
        for (target, old_hint) in stored {
            if self.admit_missed_write(target, envelope)
                && let Ok(row) = self.admit_hint(target, key, envelope, None, old_hint)
            {
                rows.push(row);
            }
        }
        rows
    }

    /// Admits a hint with this envelope for each of the targets, or for none of them. `stored` has the old hints of the
    /// targets, and may have those of other nodes too.
    fn admit_all_hints(
        &self,
        key: &Key,
        envelope: &Bytes,
        targets: &[NodeId],
        stored: StoredHints,
    ) -> Result<SmallVec<HintRow, 1>, StoreError> {
        let mut rows: SmallVec<HintRow, 1> = SmallVec::new();
        for (target, old_hint) in stored.into_iter().filter(|(target, _)| targets.contains(target)) {
            match self.admit_hint(target, key, envelope, None, old_hint) {
                Ok(row) => rows.push(row),
                Err(error) => {
                    self.withdraw_admitted(&rows);
                    return Err(error);
                }
            }
        }
        Ok(rows)
    }

    /// Takes space for the hint from the disk's allowance for repairs (`copies`). If there is none, notes an omission,
    /// which leaves the write to anti-entropy, and returns false.
    fn admit_missed_write(&self, target: NodeId, envelope: &Bytes) -> bool {
        if self.writes.guard.copies.take(envelope.len()) {
            return true;
        }

        // The hint of a delete is kept even if there is no room for copies.
        let is_delete = |object: Object| object.siblings.iter().all(|sibling| sibling.value.is_none());
        if Object::decode(envelope).is_ok_and(is_delete) {
            return true;
        }

        self.hints.omissions.note(target, self.clock.now_us());
        false
    }

    /// Reads the stored hints of the key for these nodes. This can also write: it saves a copy of any hint that is from
    /// before a change of the bucket's mode.
    pub(super) fn stored_hints(
        &self,
        access: &KeyAccess<'_>,
        key: &Key,
        targets: &[NodeId],
        mode: IoMode,
    ) -> Result<StoredHints, StoreError> {
        let mut stored = StoredHints::new();
        for &target in targets {
            let hint = if self.hints.may_have(target) {
                self.stored_hint(access, &row::hint_key(target, key.row()), mode)?
            } else {
                None
            };

            // Rare: the old hint is from before the bucket changed its mode, and the new hint will replace it. Its
            // values may have been acknowledged, so they are set aside for an operator, as a *late write* (S10).
            if let Some(hint) = &hint
                && access.gate.has_ended(&hint.object)
            {
                self.keep_late_write(access, key, &hint.object, Box::new(|_| ()))?;
            }

            stored.push((target, hint));
        }
        Ok(stored)
    }

    /// All nodes for which there are hints, followed by the other `targets`.
    fn with_known_targets(&self, targets: &[NodeId]) -> Vec<NodeId> {
        let mut all: Vec<NodeId> = self.hints.counts().into_iter().map(|(node, _)| node).collect();
        let new_targets: Vec<NodeId> = targets.iter().copied().filter(|target| !all.contains(target)).collect();
        all.extend(new_targets);
        all
    }

    /// Creates the row of a hint, merged with the target's old hint for the key (H2), and adds it to the ledger if
    /// there is room (H3). `object` is the decoded envelope. If it is `None`, the envelope is decoded when needed.
    fn admit_hint(
        &self,
        target: NodeId,
        key: &Key,
        envelope: &Bytes,
        object: Option<&Object>,
        old_hint: Option<StoredHint>,
    ) -> Result<HintRow, StoreError> {
        let row = row::hint_key(target, key.row());
        let now_us = self.clock.now_us();

        let (since_us, value) = match &old_hint {
            // The old hint has writes that the new envelope lacks, so the merged hint is as old as the old one.
            Some(old_hint) if !dominates(envelope, object, old_hint) => {
                let mut merged = old_hint.object.clone();
                if let Some(incoming) = object.cloned().or_else(|| Object::decode(envelope).ok()) {
                    merged.merge(incoming);
                }

                let since_us = old_hint.since_us.min(now_us);
                (since_us, row::encode(since_us, &merged.encode()))
            }
            _ => (now_us, row::encode(now_us, envelope)),
        };

        let adds = Some(ledger_entry(target, key, row.len() + value.len(), since_us));
        let removes = old_hint.map(|old| ledger_entry(target, key, row.len() + old.value_bytes(), old.since_us));
        let hint_row = HintRow { row, value, adds, removes };

        if let Err(error) = self.hints.admit(&hint_row) {
            self.hints.omissions.note(target, now_us);
            return Err(error);
        }
        Ok(hint_row)
    }

    /// Reads the stored hint in a row, or the write of it that is still queued. An unreadable hint counts as none,
    /// since it could never be delivered. Its loss is recorded like a removal (`forget_hint`).
    fn stored_hint(&self, access: &KeyAccess<'_>, row: &Bytes, mode: IoMode) -> Result<Option<StoredHint>, StoreError> {
        // `latest_row` finds a write that is queued but not yet in the engine, and `latest.object` is its row value.
        // This `generation` is the engine's, not the bucket's: it changes when a write fails, which voids the queue.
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

        // An empty value is a removal that is still in the queue.
        let Some(value) = value.filter(|value| !value.is_empty()) else { return Ok(None) };

        let hint = row::decode(&value);
        if hint.is_none() {
            access.stripe.forget_hint(self.dots.last_counter());
        }
        Ok(hint)
    }
}

/// The ledger's entry for a hint whose row key and value together have this many bytes.
fn ledger_entry(target: NodeId, key: &Key, bytes: usize, since_us: u64) -> HintEntry {
    HintEntry { target, token: key.token(), bytes: bytes as u64, since_us }
}

/// Returns true if the incoming object contains everything in the stored hint.
fn dominates(envelope: &Bytes, object: Option<&Object>, held: &StoredHint) -> bool {
    match object {
        Some(object) => object.dominates(&held.object),
        None => Object::decode(envelope).is_ok_and(|object| object.dominates(&held.object)),
    }
}
