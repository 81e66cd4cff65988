//! Checks every write against its bucket's mode and generation.
//!
//! A bucket's *mode* is how it stores values: for example as eventual objects, or as linearizable registers. Objects of
//! different modes cannot be merged. So each change of the mode begins a new generation, each object records its
//! generation, and only objects of the present one are written and read (S10).
//!
//! Say an empty eventual bucket in generation 1 becomes linearizable:
//!
//! 1. The bucket is *fenced*: it refuses the writes of requests, while a node checks that it is empty. A write first
//!    counts itself as in flight, and only then looks for the fence. So it either sees the fence, or the check waits
//!    for it.
//! 2. Generation 2 begins. Rows of generation 1, such as tombstones, have *ended*. They are removed when a write meets
//!    them, or by a background *sweep* of the bucket.
//! 3. A value of generation 1 may still turn up, for example in a hint from a node that was down. It is not merged, but
//!    kept aside for an operator, as a *late write*.
//!
//! A bucket that has data changes its mode by a *conversion*, which copies the values aside and writes them into the
//! next generation (`ConversionStep`).
//!
//! The node describes each bucket to the store with a [`BucketRule`]. A write calls [`StoreCore::admit`], which locks
//! the key and checks the write against a snapshot of that rule, the [`Gate`].
//!
//! Most buckets never change their mode. All checks in this file then pass.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::{Epoch, ReplicationFactor};
use rondo_simulation::{mutant, reached};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::BucketState;
use crate::Key;
use crate::engine::Durability;
use crate::store::feed::FeedStart;
use crate::store::reclaim::removed_receipts::Removal;
use crate::store::rows::heads::OldValues;
use crate::store::rows::index::{IndexChange, IndexEntries};
use crate::store::write::{Cause, KeyAccess, QueuedRow, StoredState, digest_of};
use crate::store::{Buckets, IoMode, StoreCore, StoreError, Ttl};
use crate::versions::{ActorId, Generation, Metadata, Object, Round};

/// What the store knows of a bucket. The default is an eventual bucket that was never anything else.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketRule {
    /// The present generation.
    pub generation: Generation,
    /// The N of the bucket if it is linearizable, or `None` if it is eventual.
    pub registers: Option<ReplicationFactor>,
    /// Whether its values are documents.
    pub holds_documents: bool,
    /// Whether requests may not write, because a node is finding out whether the bucket is empty, or is converting it.
    pub is_fenced: bool,
    /// How long its change feed retains a change. `None` if it has no change feed.
    pub keep_changes: Option<Ttl>,
    /// When its change feed began.
    pub feed_start: FeedStart,
    /// How far its conversion has come, if there is one.
    pub conversion: Option<ConversionStep>,
    /// When its last conversion ended, in µs since 1970. 0 if it was never converted.
    pub converted_us: u64,
    /// When a conversion to a higher N closed it for writes, in µs since 1970. Replicas recognise a retry by the
    /// *receipt* that its first attempt has left. The new replicas have no receipts from before that time, so they
    /// cannot recognise the retry of an earlier request.
    pub widened_us: u64,
    /// The lowest round (a leader's term number) in which its registers may be written. A register's ETag contains the
    /// round. This is above all rounds from before a conversion, so that ETags do not go back.
    pub first_round: Round,
}

/// The steps in which a bucket that has data is converted to another mode (docs/internals/catalogue.md#converting-a-bucket).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ConversionStep {
    /// No new write begins. Those under way are replicated, and transactions are resolved.
    Draining,
    /// The bucket is fenced, and its values are copied aside.
    Copying,
    /// The next generation has begun, and only the conversion writes to it.
    Filling,
    /// The bucket is open again, and the copy is being deleted.
    Cleaning,
}

impl BucketRule {
    /// A number that changes with each conversion, or `None` while a replica may lack keys because they are being
    /// copied. A read is valid only if the number is the same before and after it.
    pub fn readable_since(&self) -> Option<u64> {
        match self.conversion {
            Some(ConversionStep::Copying | ConversionStep::Filling) => None,
            Some(ConversionStep::Draining | ConversionStep::Cleaning) | None => Some(self.converted_us),
        }
    }
}

/// The rules of all buckets.
#[derive(Debug, Default)]
pub struct BucketRules {
    /// The rules that differ from the default.
    pub by_bucket: HashMap<String, BucketRule>,
    /// Whether the rules come from a catalogue that the voters have decided. In a cluster without a catalogue, bucket
    /// properties are only gossiped. This node's rules may then lag, so any bucket may already be linearizable on the
    /// other nodes.
    pub are_decided: bool,
}

/// For whom a key is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum Writer {
    /// A request on an eventual bucket.
    Eventual,
    /// The leader of registers with this N.
    Leader(ReplicationFactor),
    /// Repairs, copies and removals. No client waits for their acknowledgement.
    Background,
}

/// A copy of one bucket's rule, taken when a write locks its key. Its methods decide whether the write may pass.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct Gate {
    pub(in crate::store) rule: BucketRule,
    /// Whether the rule comes from the catalogue that the voters have decided, which is the normal case. If not, it is
    /// only gossiped and may lag, so the bucket may already be linearizable on the other nodes.
    is_decided: bool,
}

impl Gate {
    pub(in crate::store) fn generation(self) -> Generation {
        self.rule.generation
    }

    pub(in crate::store) fn holds_documents(self) -> bool {
        self.rule.holds_documents
    }

    /// Refuses a write that was meant for another mode or generation. If the write brings an object from another node,
    /// `sent` is the generation of that object.
    pub(in crate::store) fn check(self, writer: Writer, sent: Option<Generation>) -> Result<(), StoreError> {
        if self.allows(writer, sent) {
            return Ok(());
        }

        let takes_other_modes = mutant("takes writes of other modes");
        if takes_other_modes && !self.rule.is_fenced {
            return Ok(());
        }

        // Tells the simulator that a run has covered this case.
        reached("writes of other generations refused");
        Err(StoreError::OtherGeneration)
    }

    fn allows(self, writer: Writer, sent: Option<Generation>) -> bool {
        let BucketRule { generation, registers, mut is_fenced, .. } = self.rule;
        if mutant("ignores the fence of a bucket") {
            is_fenced = false;
        }
        let is_open = !is_fenced && sent.is_none_or(|sent| sent == generation);

        match writer {
            Writer::Eventual => is_open && registers.is_none(),
            // A leader's write needs a linearizable bucket with its N. A rule that is only gossiped (`!is_decided`) may
            // lag behind the leader's knowledge, so it is no reason to refuse.
            Writer::Leader(n) => is_open && (registers == Some(n) || !self.is_decided),
            // Background work passes the fence. It may also bring an object of an earlier generation, whose values are
            // then kept aside for an operator instead of being merged.
            Writer::Background => sent.is_none_or(|sent| sent <= generation),
        }
    }

    /// Refuses a plain value for a bucket of documents, and the reverse.
    pub(in crate::store) fn check_kind(self, change: &crate::store::Change) -> Result<(), StoreError> {
        // Every write to a document, even a PUT, has an `edit`.
        let writes_document = change.edit.is_some();
        if writes_document == self.rule.holds_documents { Ok(()) } else { Err(StoreError::OtherGeneration) }
    }

    /// Refuses a client's write until a conversion has filled the new generation, and a conversion's write outside that
    /// step. A conversion's writes are recognised by a reserved write id.
    pub(in crate::store) fn check_author(self, metadata: &Metadata) -> Result<(), StoreError> {
        let is_allowed = match self.rule.conversion {
            Some(ConversionStep::Draining | ConversionStep::Copying) => false,
            Some(ConversionStep::Filling) => metadata.write_id == Metadata::id_of_conversion(self.rule.generation),
            Some(ConversionStep::Cleaning) | None => !metadata.is_of_conversion(),
        };
        if is_allowed { Ok(()) } else { Err(StoreError::OtherGeneration) }
    }

    /// Whether the object is from before the last change of the bucket's mode.
    pub(in crate::store) fn has_ended(self, object: &Object) -> bool {
        if object.generation < self.rule.generation {
            return true;
        }

        // Compatibility: below cluster version 7, a change of the mode began no generation, so all objects are of the
        // first. One from before such a change is recognised because its bucket is linearizable and it is not a
        // register.
        let is_linearizable = self.is_decided && self.rule.registers.is_some();
        object.generation == Generation::FIRST && is_linearizable && !self.is_register(object)
    }

    /// Whether only a leader may change the object. In an eventual bucket, a former register is an ordinary object.
    pub(in crate::store) fn is_register(self, object: &Object) -> bool {
        let may_be_linearizable = self.rule.registers.is_some() || !self.is_decided;
        // All versions of registers have dots of this special actor.
        may_be_linearizable && object.context.highest(ActorId::REGISTER) > 0
    }
}

impl BucketState {
    /// The rule that is in force for a bucket.
    pub(in crate::store) fn gate(&self, bucket: &str) -> Gate {
        let rules = self.rules.load();
        Gate { rule: rules.by_bucket.get(bucket).copied().unwrap_or_default(), is_decided: rules.are_decided }
    }
}

impl Buckets<'_> {
    /// Puts the rules of the buckets into force. Writes that have already begun may still follow the old rules; wait
    /// for them with [`earlier_writes`](crate::store::Store::earlier_writes).
    pub fn follow(&self, rules: BucketRules) {
        let rules = Arc::new(rules);
        let old_rules = self.core.buckets.replace_rules(&*self.core.engine, &rules);

        // No row is removed because of rules that the voters have not decided.
        if !rules.are_decided {
            return;
        }

        for (bucket, rule) in &rules.by_bucket {
            // Undecided rules have caused no sweep, so the first decided ones are compared with the default.
            let old_rule = match old_rules.by_bucket.get(bucket) {
                Some(old_rule) if old_rules.are_decided => *old_rule,
                _ => BucketRule::default(),
            };

            let has_mode_changed = old_rule.generation != rule.generation || old_rule.registers != rule.registers;
            if has_mode_changed {
                // The sweep removes the rows of the old mode in the background.
                self.sweep.request(bucket);
                // What the store keeps in memory about the latest versions of registers no longer applies.
                if old_rule.registers.is_some() {
                    self.core.registers.forget_latest_versions();
                }
            }
        }
    }

    /// The present generation of a bucket.
    pub fn generation_of(&self, bucket: &str) -> Generation {
        self.core.buckets.gate(bucket).generation()
    }

    /// The rule of a bucket.
    pub fn rule_of(&self, bucket: &str) -> BucketRule {
        self.core.buckets.gate(bucket).rule
    }

    /// Whether a hint with this encoded object would pass as `Writer::Eventual`, like the write of a request.
    ///
    /// That is the usual case. It would not pass if the bucket is linearizable, has begun a later generation, or is
    /// being copied by a conversion. The caller then merges the hint as `Writer::Background`, by passing
    /// [`Epoch::ANY`]. Otherwise the hint would be refused for ever.
    pub fn can_merge_hint_as_request(&self, key: &Key, envelope: &[u8]) -> bool {
        let gate = self.core.buckets.gate(key.bucket());

        // The bucket is fenced, so a request's write would be refused. But the conversion waits until the bucket's
        // hints are delivered, so they go as background work, which passes the fence.
        if gate.rule.conversion == Some(ConversionStep::Copying) {
            return false;
        }

        let is_eventual = gate.rule.registers.is_none();
        is_eventual && Generation::of(envelope) >= gate.generation()
    }
}

impl StoreCore {
    /// Locks a key for a write that its bucket allows, and reads its state. If the stored row is of an earlier
    /// generation, this removes it first.
    ///
    /// - `sent` is the generation of the object, if the write brings one from another node.
    /// - `planned` is the epoch of the topology with which the write was planned.
    /// - `mode` says whether the call may wait for the disk. It has nothing to do with the bucket's mode.
    #[inline]
    pub(in crate::store) fn admit(
        self: &Arc<Self>,
        key: &Key,
        writer: Writer,
        sent: Option<Generation>,
        planned: Epoch,
        mode: IoMode,
    ) -> Result<(KeyAccess<'_>, StoredState), StoreError> {
        self.admit_for(key, writer, sent, OldValues::Needed, planned, mode)
    }

    /// Like [`admit`](Self::admit), but does not read large values that the write removes.
    #[inline]
    pub(in crate::store) fn admit_for(
        self: &Arc<Self>,
        key: &Key,
        writer: Writer,
        sent: Option<Generation>,
        old_values: OldValues<'_>,
        planned: Epoch,
        mode: IoMode,
    ) -> Result<(KeyAccess<'_>, StoredState), StoreError> {
        loop {
            let access = self.access(key, planned, mode)?;
            access.gate.check(writer, sent)?;

            match self.stored_state_for(&access, key, old_values, mode)? {
                // The removal releases the key's lock, so the loop takes it again and reads the new state.
                StoredState::Found { envelope, object, .. } if access.gate.has_ended(&object) => {
                    self.remove_ended(access, key, &envelope, &object)?;
                }
                // The row is newer than the rule: this node has lost its catalogue, and has yet to fetch it again.
                StoredState::Found { object, .. } if object.generation > access.gate.generation() => {
                    return Err(StoreError::OtherGeneration);
                }
                state => return Ok((access, state)),
            }
        }
    }

    /// Removes a row of an ended generation.
    fn remove_ended(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        key: &Key,
        envelope: &Bytes,
        object: &Object,
    ) -> Result<(), StoreError> {
        // If the row still has values, keep them aside for an operator (*late writes*). The row's receipts, by which it
        // recognises retries, are about to be lost. So also note the time of the latest one, so that a retry from
        // before then is refused instead of being applied twice.
        //
        // Neither write is awaited. Both are queued before the removal, and after a failed write the engine fails all
        // later ones (E6). So the row never goes without them.
        self.keep_late_write(&access, key, object, Box::new(|_| ()))?;
        self.note_removal(&access, key, object, Removal::Ended)?;

        // An empty object removes the row, and this change removes its index entries.
        let index = IndexChange { before: Some(IndexEntries::of(object)), after: IndexEntries::default() };
        let removal = QueuedRow {
            replaced: digest_of(envelope),
            object: Bytes::new(),
            durability: Durability::Fsync,
            hints: SmallVec::new(),
            index,
            cause: Cause::Upkeep,
        };
        self.commit(access, key, removal, Box::new(|_| ()))
    }
}
