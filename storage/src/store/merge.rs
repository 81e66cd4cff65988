//! Carries out a replica's write: an envelope from another node is [merged](row::merge) into the stored object.
//!
//! An *envelope* is an encoded object. All public functions here call [`StoreCore::merge`], which:
//!
//! 1. checks that the disk has room, locks the key, and reads the stored row;
//! 2. checks that the sender may make this write;
//! 3. merges the two objects;
//! 4. queues the result like any other write ([`write`](super::write)). Often the replica already has everything in the
//!    envelope. It then writes nothing, but acknowledges only once the stored object is as durable as the sender has
//!    asked for ([`StoreCore::acknowledge_stored`]).
//!
//! The functions differ in the [`MergeSource`] that they pass:
//!
//! | function | brings | `MergeSender` | `UsableSpace` |
//! |---|---|---|---|
//! | `merge`, `merge_built_on` | a coordinator's write or a hint: the usual case | `Any` | `Free` |
//! | `merge_repair` | a row from anti-entropy | `Any` | `Copies` |
//! | `merge_copy`, `merge_moved` | a row of a partition that this node is copying | `Source` | `Copies` |
//! | `merge_decided` | a register's version that a majority has | `Witness` | `Free` |
//!
//! The sender selects the rules. Normally a merge drops an incoming version that the row lacks, if every replica is
//! known to have seen it: the version must have been replaced, or deleted and reaped (S7).
//!
//! - `Any` follows that rule, and may not bring a new version of a register.
//! - `Source` is exempt from it, because this node is known to lack rows.
//! - `Leader` is the leader of a register, and is passed from another file. This node must have promised to follow it.
//! - `Witness` may bring a register's version without such a promise.
//!
//! As the disk fills, repairs and transfers (*copies*) are refused first, to leave room for clients. New values are
//! refused next, when only the *reserve* is left. Deletes and the outcomes of transactions may use the reserve too.

mod merged_object;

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
use super::rows::large_json::WriteInput;
use super::scan::IoMode;
use super::status::add_one;
use super::write::{Cause, KeyAccess, PendingWrite, QueuedRow, StoredState};
use super::{MergeOutcome, Store, StoreCore, StoreError, WriteCallback};
use crate::Key;
use crate::engine::{Durability, EngineError};
use crate::versions::register::Appearance;
use crate::versions::row::{self, BaseRow, MergeSender};
use crate::versions::{ConcurrentDots, Object};
use merged_object::{MergeEffect, MergedObject, OldRow};

/// Where a merged envelope comes from, and what follows from that. Every merge has one. It is not to be confused with
/// `MergeSender::Source`, which stands only for the replica from which this node copies a partition.
#[derive(Clone, Copy)]
pub(super) struct MergeSource {
    pub(super) sender: MergeSender,
    /// Tells watches and the change feed why the row has changed. It is used only for a row of a partition copy. For
    /// other rows, `cause_of_merge` derives the cause from what the merge changes.
    pub(super) cause: Cause,
    pub(super) space: UsableSpace,
}

/// The disk space that a merge may use.
#[derive(Clone, Copy, Debug)]
pub(super) enum UsableSpace {
    /// The room for repairs and partition copies, which ends well above the disk's reserve.
    Copies,
    /// The free space above the reserve, as for the writes of clients.
    Free,
    /// The reserve too.
    Reserve,
}

impl Store {
    /// Performs a replica's write: merges an envelope into the stored object, or replaces a damaged row with it.
    ///
    /// A new version of a register is refused as [`StoreError::Undecided`], because only its leader can tell whether it
    /// is valid.
    ///
    /// - `planned` is the epoch of the topology with which the coordinator chose the replicas.
    /// - `mode` says whether the call may wait for the disk.
    /// - `claim` lets the caller commit itself to the write. It is called once the merge has passed its checks, with
    ///   the dots of the stored values that are [concurrent](Object::unseen_by_write) with the envelope. It returns the
    ///   callback that gets the result of the write. If the caller has given up in the meantime, it returns `None`, and
    ///   the envelope is not stored.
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

    /// Like [`merge`](Self::merge), with the [base](super::Updated::base) of the envelope: the digest of the row that
    /// the coordinator's write replaced. If the stored row has that digest, no receipt has to be decoded.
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
        let from = MergeSource { sender: MergeSender::Any, cause: Cause::Write, space: UsableSpace::Free };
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
        let from = MergeSource { sender: MergeSender::Any, cause: Cause::Write, space: UsableSpace::Copies };
        self.core.merge(key, incoming, None, from, durability, Epoch::ANY, IoMode::Blocking, |_| Some(done))
    }

    /// Like [`merge_repair`](Self::merge_repair), for a node that copies a partition from a replica. Such a node lacks
    /// rows, so the absence of a version does not prove that the version was replaced. With [`Durability::Interval`],
    /// the row is on disk only after [`sync`](Self::sync).
    pub fn merge_copy(
        &self,
        key: &Key,
        incoming: &Bytes,
        durability: Durability,
        done: WriteCallback,
    ) -> Result<MergeOutcome, StoreError> {
        self.merge_moved(key, incoming, None, durability, done)
    }

    /// Like [`merge_copy`](Self::merge_copy). With an origin, which says when the row last changed on the source, the
    /// row keeps its position in the change feed.
    pub fn merge_moved(
        &self,
        key: &Key,
        incoming: &Bytes,
        origin: Option<Origin>,
        durability: Durability,
        done: WriteCallback,
    ) -> Result<MergeOutcome, StoreError> {
        let from = MergeSource { sender: MergeSender::Source, cause: Cause::Copy(origin), space: UsableSpace::Copies };
        self.core.merge(key, incoming, None, from, durability, Epoch::ANY, IoMode::Blocking, |_| Some(done))
    }

    /// Like [`merge`](Self::merge), for a version of a register that a majority has. Any replica may store such a
    /// version, whichever round it has promised.
    pub fn merge_decided(
        &self,
        key: &Key,
        incoming: &Bytes,
        planned: Epoch,
        mode: IoMode,
        claim: impl FnOnce() -> Option<WriteCallback>,
    ) -> Result<MergeOutcome, StoreError> {
        let from = MergeSource { sender: MergeSender::Witness, cause: Cause::Write, space: UsableSpace::Free };
        self.core.merge(key, incoming, None, from, Durability::Fsync, planned, mode, |_| claim())
    }
}

/// Whether the incoming version commits or removes the row's *intent*, the pending change of a transaction.
///
/// Such a write needs only the room of a delete, because the intent has brought the value already. If it were refused,
/// a full disk would keep the transaction's keys locked, also on other nodes, and no client could delete them.
fn resolves_intent(held: &StoredState, incoming: &Object) -> bool {
    let has_intent = matches!(held, StoredState::Found { object, .. } if object.intent().is_some());
    has_intent && incoming.intent().is_none_or(|intent| intent.is_committed())
}

/// Says who writes, so that the bucket can refuse a writer that does not fit its mode: a leader, a client's request to
/// an eventual bucket, or background work. Background work is planned with `Epoch::ANY`, and a client's request never
/// is.
fn writer(sender: MergeSender, planned: Epoch) -> Writer {
    match sender {
        MergeSender::Leader { n, .. } => Writer::Leader(n),
        MergeSender::Any if planned != Epoch::ANY => Writer::Eventual,
        MergeSender::Any | MergeSender::Source | MergeSender::Witness => Writer::Background,
    }
}

impl StoreCore {
    /// Merges an envelope into the stored object, and queues the result if it is new. See [`Store::merge`].
    #[allow(clippy::too_many_arguments, reason = "the arguments of the public functions, and who calls")]
    pub(super) fn merge(
        self: &Arc<Self>,
        key: &Key,
        incoming: &Bytes,
        base: Option<u64>,
        source: MergeSource,
        durability: Durability,
        planned: Epoch,
        mode: IoMode,
        claim: impl FnOnce(ConcurrentDots) -> Option<WriteCallback>,
    ) -> Result<MergeOutcome, StoreError> {
        // The main path is `admit_merge`, `row::merge`, `claim` and `commit_merged`. The steps between are for rare
        // cases.
        //
        // The sender may not have dropped an expired value yet. If it were stored, it would have to be dropped again.
        let mut object = Object::decode(incoming)?;
        let has_dropped_values = object.drop_expired(self.dropped_until_us());

        // As a disk fills, it allows `Everything`, then only `Deletes`, and then `Nothing`. `needed` is the level that
        // it must still be at: normally `Everything` for an object with a value, and `Deletes` for a tombstone.
        let needed = source.space.needed_for(&object);
        let (access, state) = self.admit_merge(key, &object, source.sender, needed, planned, mode)?;
        // A call that must not block is refused if it would have to parse much JSON. The caller repeats it on a disk
        // thread.
        self.recovery.troubled.check_json(&access, key, &state, WriteInput::Envelope(incoming), mode)?;

        // `access` holds the key's lock, and its `gate` has the bucket's current settings. Rarely, the incoming object
        // is from before the bucket last changed its mode (`has_ended`). Such an object must not change the row (S10).
        if access.gate.has_ended(&object) {
            // Its receipts are noted, so that retries are still recognised, and its values are set aside for an
            // operator, as a *late write*.
            self.note_removal(&access, key, &object, Removal::Ended)?;
            let done = claim(None).ok_or(StoreError::GivenUp)?;
            self.keep_late_write(&access, key, &object, done)?;
            return Ok(MergeOutcome::Unchanged);
        }

        self.check_leader(key, source.sender)?;
        let is_register = access.gate.is_register(&object);
        // `stable` covers the writes that every replica has seen. `expected` is set only while this node copies the
        // partition, and is what `stable` will be afterwards.
        let contexts = &self.serving()?.stable;
        let KeyContexts { stable, expected } = contexts.with_expected(key);

        // Rare: a tombstone arrives that every replica has seen, and there is no row here. Normally the row was reaped,
        // and the tombstone is dropped. But if the change feed still needs the row (`keeps_settled_row`), it cannot
        // have been reaped, so this replica has lost it. Treating the sender as a `Source` makes the merge store it.
        let is_lost_row = source.sender == MergeSender::Any
            && matches!(state, StoredState::Nothing)
            && self.keeps_settled_row(key, &object);
        let sender = if is_lost_row { MergeSender::Source } else { source.sender };
        let cause = if sender == MergeSender::Source { source.cause } else { self.cause_of_merge(&state, &object) };

        // The merge consumes the stored `row`. `old` keeps what is needed of it afterwards, such as its digest
        // (`replaced`). If the coordinator has built its write on exactly this row (`base`), the incoming object
        // already has the row's receipts, its records of recent requests, so the merge need not decode them.
        let (row, old) = OldRow::take_apart(state);
        let is_built_on_stored_row = base.is_some_and(|digest| old.replaced == ReplacedRow::Digest(digest));
        let base = if is_built_on_stored_row { BaseRow::HeldRow } else { BaseRow::Unknown };
        let merged = row::merge(row, object, sender, base, &stable, expected.as_deref())
            .map_err(|refusal| self.counters.refused(refusal))?;

        // Encode the result. The incoming bytes can save that work, unless expired values were dropped from them above.
        let reusable_envelope = if has_dropped_values { None } else { Some(incoming) };
        let Some(mut merged) = MergedObject::new(old, merged, reusable_envelope, source.sender) else {
            // There was no row, and nothing is left of the incoming object, so there is nothing to store.
            let done = claim(None).ok_or(StoreError::GivenUp)?;
            done(Ok(()));
            add_one(&self.counters.unchanged);
            return Ok(MergeOutcome::Unchanged);
        };

        // Repairs and partition copies have a budget of disk space. `take` charges the row to it, and fails if it is
        // used up. This check must come before the next one. After an `Undecided`, the register's leader sends the
        // version again like a client's write, which is not charged to the budget.
        let needs_copy_room = matches!(source.space, UsableSpace::Copies) && merged.takes_room(needed);
        if needs_copy_room && !self.writes.guard.copies.take(merged.object.len()) {
            return Err(StoreError::LowDisk);
        }

        // Only the leader can tell whether a new version of a register is valid (S8).
        if is_register && sender == MergeSender::Any && merged.changes_row() {
            return Err(StoreError::Undecided);
        }

        let mut done = claim(merged.concurrent.take()).ok_or(StoreError::GivenUp)?;
        if let MergeEffect::AlreadyStored { queued_write } = merged.effect {
            // The merge has changed nothing, so try to acknowledge without a write. Rarely, a partition copy has stored
            // rows without the commit log, and has yet to sync them. The stored row may be one of those, and so only in
            // memory. Any sender but that copy is then acknowledged only if the row is known to be on disk.
            let may_be_a_copy = sender != MergeSender::Source && self.writes.sync_progress.has_unsynced_copies();
            let required = if may_be_a_copy { Durability::Fsync } else { durability };

            match self.acknowledge_stored(&access, queued_write, required, done) {
                Ok(outcome) => {
                    add_one(&self.counters.unchanged);
                    return Ok(outcome);
                }
                // The stored object may not be durable enough, so it is written again.
                Err(not_called) => done = not_called,
            }
        }

        self.commit_merged(access, key, merged, durability, cause, done)?;
        // If this node is not a replica of the key, anti-entropy must learn that it has the row.
        contexts.note_merge(key);
        add_one(&self.counters.merges);
        Ok(MergeOutcome::Queued)
    }

    /// Checks that the disk has the `needed` room for the incoming object, locks the key, and reads its stored state.
    #[inline]
    fn admit_merge(
        self: &Arc<Self>,
        key: &Key,
        incoming: &Object,
        sender: MergeSender,
        needed: AllowedWrites,
        planned: Epoch,
        mode: IoMode,
    ) -> Result<(KeyAccess<'_>, StoredState), StoreError> {
        // For most writes this is just `check_space(needed)`. The exception is a register on a nearly full disk. A
        // write that resolves an intent needs only the room of a delete, but only the stored row shows whether this is
        // one. So it is let through for now, and is checked again below.
        let register_lacks_room = incoming.register().is_some() && self.check_space(needed).is_err();
        self.check_space(if register_lacks_room { AllowedWrites::Deletes } else { needed })?;

        let writer = writer(sender, planned);
        // Large stored values need not be read if the incoming object replaces them. `state` is then only a `Head`: the
        // object without its values.
        let old_values = OldValues::ReplacedBy(incoming);
        // This locks the key, and refuses a write that was planned for other replicas or does not fit the bucket's
        // mode.
        let (access, state) = self.admit_for(key, writer, Some(incoming.generation), old_values, planned, mode)?;

        // The engine checks the space again when it gets the write, by the level in `access.room`. An ordinary write
        // sets that to `needed`. One that resolves an intent leaves it unset, which lets it use the reserve, or its key
        // would stay unreadable.
        if !resolves_intent(&state, incoming) {
            if register_lacks_room {
                return Err(StoreError::LowDisk);
            }
            access.room.set(needed);
        }
        Ok((access, state))
    }

    /// If the sender is a leader, returns an error unless this node has promised exactly that leader's round (S8).
    fn check_leader(&self, key: &Key, sender: MergeSender) -> Result<(), StoreError> {
        let MergeSender::Leader { n, round } = sender else { return Ok(()) };
        if mutant("accepts from any leader") {
            return Ok(());
        }

        self.serving()?.rounds.check_promise(&self.recovery.eligibility, key, n, round)
    }

    /// Queues the result of a merge.
    #[inline]
    fn commit_merged(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        key: &Key,
        merged: MergedObject,
        durability: Durability,
        cause: Cause,
        done: WriteCallback,
    ) -> Result<(), StoreError> {
        let MergedObject { replaced, object, mut index, .. } = merged;

        // The damaged row may have had an acknowledged write that the incoming object lacks. The new, readable row
        // would count as a vote, so the partition is distrusted until it has been refilled.
        if replaced == ReplacedRow::Unreadable {
            self.record_lost_row(key)?;
        }

        // `index` has the small rows by which the store finds the object, such as its name for listings, before and
        // after the merge. In a partition that has lost writes (`trusts_token` is false), the stored ones may belong to
        // a newer row than the one that was read, so the "before" is treated as unknown.
        index.forget_unless(self.recovery.eligibility.trusts_token(key.token()));
        let row = QueuedRow { replaced, object, durability, hints: SmallVec::new(), index, cause };
        self.commit(access, key, row, done)
    }

    /// Decides whether a merge counts as a client's write, of which watches are told, or as upkeep.
    fn cause_of_merge(&self, held: &StoredState, incoming: &Object) -> Cause {
        if let StoredState::Found { object, .. } = held
            && object.is_document()
            && self.repeats_expired_document(object, incoming)
        {
            return Cause::Upkeep;
        }

        if incoming.register().is_none() {
            return Cause::Write;
        }
        // A register's appearance is what clients can observe of it. A version that leaves it the same is upkeep, for
        // example when a new leader writes the present value again.
        match held {
            StoredState::Nothing => Cause::of_register(Appearance::default(), incoming.appearance()),
            StoredState::Found { object, .. } | StoredState::Head(Head { object, .. }) => {
                let after = if object.context.covers(&incoming.context) { object } else { incoming };
                Cause::of_register(object.appearance(), after.appearance())
            }
            StoredState::Unreadable => Cause::Write,
        }
    }

    /// Whether watches already know that the stored document has expired, and the incoming object has no further write.
    ///
    /// Such a merge is no news, although it can change the row: replicas shrink an expired document to a tombstone at
    /// different moments, and repairs go both ways.
    fn repeats_expired_document(&self, document: &Object, incoming: &Object) -> bool {
        // An expiry has been reported once its value is due to be dropped, and the change feed has its entry.
        // `unnoted_expiries_us` is the time from which expiries may still lack such an entry.
        let dropped_until_us = self.dropped_until_us();
        let in_feed_until_us = self.buckets.unnoted_expiries_us().saturating_sub(1);
        let reported_until_us = dropped_until_us.min(in_feed_until_us);

        let has_expired = document.siblings.iter().any(|version| version.has_expired(reported_until_us));
        has_expired && document.context.covers(&incoming.context)
    }

    /// Acknowledges an object that is already stored. If the write that stores it is still in the queue, the
    /// acknowledgement waits for that write.
    ///
    /// Returns `done` uncalled if the object may be less durable than `durability`, or if its write may have failed.
    /// The caller must then write the object again.
    pub(super) fn acknowledge_stored(
        &self,
        access: &KeyAccess<'_>,
        queued_write: Option<PendingWrite>,
        durability: Durability,
        mut done: WriteCallback,
    ) -> Result<MergeOutcome, WriteCallback> {
        let needs_fsync = durability == Durability::Fsync;

        if let Some(queued_write) = queued_write {
            if needs_fsync && queued_write.durability == Durability::Interval {
                return Err(done);
            }

            // Attach `done` to the queued write. (`stripe` is the key's lock, with its queued writes.) That fails if
            // the write has finished in the meantime.
            match access.stripe.join(queued_write.id, done) {
                Ok(()) => return Ok(MergeOutcome::Pending),
                Err(not_called) => done = not_called,
            }

            // The write has just left the queue. The engine's `generation`, unrelated to a bucket's, counts its failed
            // writes (E6). If the count has changed since the key was locked, this write may be among them.
            if self.engine.generation() != access.session.generation {
                return Err(done);
            }
        }

        // Readers can see the object, but a write with interval durability is visible before it is on disk.
        if needs_fsync && !self.writes.sync_progress.all_synced() {
            return Err(done);
        }

        done(Ok(()));
        Ok(MergeOutcome::Unchanged)
    }

    /// Records on disk that the key's row is lost, so that reads of its partition do not count until a refill.
    pub(super) fn record_lost_row(&self, key: &Key) -> Result<(), StoreError> {
        let serving = self.serving()?;
        let partition = serving.trees.partitions().partition_of(key.token());
        self.record_loss(serving, &[partition]).map_err(|error| EngineError::Write(error.to_string()).into())
    }
}

impl UsableSpace {
    /// The kind of write for which the disk must have room, if it is to store this object.
    fn needed_for(self, object: &Object) -> AllowedWrites {
        match self {
            Self::Copies | Self::Free => {
                AllowedWrites::for_values(object.siblings.iter().map(|sibling| &sibling.value))
            }
            // `Nothing` is the lowest requirement, which even a full disk meets.
            Self::Reserve => AllowedWrites::Nothing,
        }
    }
}
