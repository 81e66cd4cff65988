//! The generation and the mode of each bucket, and the one place in which writes are compared with them (S10).
//!
//! As with the [fences](crate::store::partitions::fence) of partitions, a write is compared after it is counted as in flight. So once the
//! earlier writes are done, a bucket that is fenced acknowledges nothing new.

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
    /// The N of the bucket if it is linearizable.
    pub registers: Option<ReplicationFactor>,
    /// Whether its values are documents.
    pub holds_documents: bool,
    /// Whether requests may not write, because a node is finding out whether the bucket is empty.
    pub is_fenced: bool,
    /// How long its changes are kept for watches.
    pub keep_changes: Option<Ttl>,
    /// Since when they are kept.
    pub feed_start: FeedStart,
    /// How far its conversion has come, if there is one.
    pub conversion: Option<ConversionStep>,
    /// When its last conversion ended, in µs since 1970. 0 if it was never converted.
    pub converted_us: u64,
    /// When a conversion to a higher N closed it, in µs since 1970. The new replicas have never had the receipts from before.
    pub widened_us: u64,
    /// The lowest round in which its registers may be written.
    pub first_round: Round,
}

/// The steps in which a bucket with data gets another kind (docs/decisions/0120-converting-a-bucket.md).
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
    /// A stamp that changes with each conversion. `None` while a replica may be between the generations, and lack keys.
    /// A read is valid only if the stamp is the same before and after it.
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
    /// Whether the voters have decided them. If not, any bucket may be linearizable on the other nodes.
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

/// The rule of one bucket at one moment.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct Gate {
    pub(in crate::store) rule: BucketRule,
    is_decided: bool,
}

impl Gate {
    pub(in crate::store) fn generation(self) -> Generation {
        self.rule.generation
    }

    pub(in crate::store) fn holds_documents(self) -> bool {
        self.rule.holds_documents
    }

    /// Refuses a write that was meant for another mode or generation. `sent`: that of an object from another node.
    pub(in crate::store) fn check(self, writer: Writer, sent: Option<Generation>) -> Result<(), StoreError> {
        let BucketRule { generation, registers, is_fenced, .. } = self.rule;
        let is_open =
            (!is_fenced || mutant("ignores the fence of a bucket")) && sent.is_none_or(|sent| sent == generation);
        let is_allowed = match writer {
            Writer::Eventual => is_open && registers.is_none(),
            Writer::Leader(n) => is_open && (registers == Some(n) || !self.is_decided),
            Writer::Background => sent <= Some(generation),
        };
        if is_allowed || !is_fenced && mutant("takes writes of other modes") {
            return Ok(());
        }
        reached("writes of other generations refused");
        Err(StoreError::OtherGeneration)
    }

    /// Refuses a plain value for a bucket of documents, and the reverse.
    pub(in crate::store) fn check_kind(self, change: &crate::store::Change) -> Result<(), StoreError> {
        if change.edit.is_some() == self.rule.holds_documents { Ok(()) } else { Err(StoreError::OtherGeneration) }
    }

    /// Refuses the write of a client during a conversion, and that of a conversion at any other time.
    pub(in crate::store) fn check_author(self, metadata: &Metadata) -> Result<(), StoreError> {
        let is_allowed = match self.rule.conversion {
            Some(ConversionStep::Draining | ConversionStep::Copying) => false,
            Some(ConversionStep::Filling) => metadata.write_id == Metadata::id_of_conversion(self.rule.generation),
            Some(ConversionStep::Cleaning) | None => !metadata.is_of_conversion(),
        };
        if is_allowed { Ok(()) } else { Err(StoreError::OtherGeneration) }
    }

    /// Whether the object is from before the last change of the mode. Below cluster version 7, such a change began no
    /// generation.
    pub(in crate::store) fn has_ended(self, object: &Object) -> bool {
        let has_other_mode = self.is_decided && self.rule.registers.is_some() && !self.is_register(object);
        object.generation < self.rule.generation || object.generation == Generation::FIRST && has_other_mode
    }

    /// Whether only a leader may change the object. In an eventual bucket, a former register is an ordinary object.
    pub(in crate::store) fn is_register(self, object: &Object) -> bool {
        (self.rule.registers.is_some() || !self.is_decided) && object.context.highest(ActorId::REGISTER) > 0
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
    /// Puts the rules of the buckets into force. They hold for all writes after [`earlier_writes`](crate::store::Store::earlier_writes).
    pub fn follow(&self, rules: BucketRules) {
        let rules = Arc::new(rules);
        let before = self.core.buckets.replace_rules(&*self.core.engine, &rules);
        let mode = |rule: &BucketRule| (rule.generation, rule.registers);
        for (bucket, rule) in rules.by_bucket.iter().filter(|_| rules.are_decided) {
            let earlier = before.by_bucket.get(bucket).filter(|_| before.are_decided).copied().unwrap_or_default();
            if mode(&earlier) != mode(rule) {
                self.sweep.request(bucket);
                if earlier.registers.is_some() {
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

    /// Whether an eventual request may write this envelope. If not, only a merge without a plan takes it.
    pub fn is_open_for(&self, key: &Key, envelope: &[u8]) -> bool {
        let gate = self.core.buckets.gate(key.bucket());

        // A conversion waits for the hints of its bucket, so they must pass its fence.
        let is_being_copied = gate.rule.conversion == Some(ConversionStep::Copying);
        !is_being_copied && gate.rule.registers.is_none() && Generation::of(envelope) >= gate.generation()
    }
}

impl StoreCore {
    /// Locks a key for a write that its bucket allows, and reads its state. A row whose generation has ended is removed
    /// first. For `writer` and `sent`, see [`Gate::check`].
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
                StoredState::Found { envelope, object, .. } if access.gate.has_ended(&object) => {
                    self.remove_ended(access, key, &envelope, &object)?;
                }
                // This node has lost its catalogue, and has yet to fetch it again.
                StoredState::Found { object, .. } if object.generation > access.gate.generation() => {
                    return Err(StoreError::OtherGeneration);
                }
                state => return Ok((access, state)),
            }
        }
    }

    fn remove_ended(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        key: &Key,
        envelope: &Bytes,
        object: &Object,
    ) -> Result<(), StoreError> {
        // If this write fails, the removal fails too (E6).
        self.keep_late_write(&access, key, object, Box::new(|_| ()))?;
        self.note_removal(&access, key, object, Removal::Ended)?;
        let index = IndexChange { before: Some(IndexEntries::of(object)), after: IndexEntries::default() };
        let (replaced, durability, hints) = (digest_of(envelope), Durability::Fsync, SmallVec::new());
        let row = QueuedRow { replaced, object: Bytes::new(), durability, hints, index, cause: Cause::Upkeep };
        self.commit(access, key, row, Box::new(|_| ()))
    }
}
