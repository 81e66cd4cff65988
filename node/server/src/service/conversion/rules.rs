//! Computes the catalogue edits that move a conversion from step to step.
//!
//! A conversion gives a bucket with data another *kind* (plain values, documents or registers), or its registers
//! another N. It copies the keys out to a temporary *staging bucket*, in batches called *pages*, and writes them back
//! in their new form. The bucket's entry in the catalogue records the step, and the methods of [`BucketEntry`] begin
//! the steps:
//!
//! ```text
//! method   step       what happens in the step                 clients
//! begin    Draining   earlier writes finish                    refused
//! freeze   Copying    the keys go to the staging bucket        refused
//! switch   Filling    the old rows go, the keys come back      refused
//! open     Cleaning   the staging bucket is emptied            served
//! end      (none)                                              served
//! ```
//!
//! An edit reads the latest entries, and appends to a list of writes. It is computed again if the voters decide on
//! another edit first, so it does no I/O. `fields` are the bucket properties that the operator wants to change.
//!
//! `undo_if_early` and `cancel` jump to `Cleaning`. The node that runs a conversion, its *runner*, can be replaced at
//! any time. So `freeze`, `switch`, `open` and `end` change nothing and return false unless their caller is still the
//! runner, and the conversion is still in the expected step.

use rondo_coordinator::{Bucket, BucketState, Conversion, StagingExtent, WaitReason};
use rondo_gossip::catalogue::{Entries, Writes};
use rondo_ring::{NodeId, ReplicationFactor, Topology};
use rondo_storage::store::ConversionStep;
use rondo_storage::store::feed::FeedStart;
use rondo_storage::versions::Round;
use serde_json::{Map, Value};

use super::Cancellation;
use crate::background::late_writes::LATE_WRITES_BUCKET;
use crate::catalogue::buckets::{entry_fields, read_entry};
use crate::catalogue::defaults::Defaults;
use crate::catalogue::error::BucketError;
use crate::service::bucket_change::rules::{check_room, next_generation};

/// Validates a request for a conversion, and returns the properties that the bucket would have afterwards.
pub(super) fn validated_properties(
    name: &str,
    current: &Bucket,
    fields: &Map<String, Value>,
    defaults: &Defaults,
) -> Result<Bucket, BucketError> {
    if name == LATE_WRITES_BUCKET || Conversion::is_staging_bucket(name) {
        return Err(BucketError::NotConvertible(format!("{name} cannot be converted, because nodes write to it")));
    }
    if current.state.conversion.is_some() {
        return Err(BucketError::Converting(name.into()));
    }

    let wanted = converted(current, fields, defaults)?;
    let changes_only_eventual_n = !is_needed(current, &wanted) && wanted.n != current.n;
    if changes_only_eventual_n {
        let command = format!("rondo bucket set {name} n={}", wanted.n.get());
        return Err(BucketError::NotConvertible(format!(
            "an eventual bucket gets another N without a pause: run `{command}`"
        )));
    }
    Ok(wanted)
}

/// The properties of a bucket with these fields changed.
pub(super) fn converted(
    current: &Bucket,
    fields: &Map<String, Value>,
    defaults: &Defaults,
) -> Result<Bucket, BucketError> {
    let converted = current.converted(fields).map_err(BucketError::Refused)?;

    // `converted` already has the new N. Applying `n` again as an ordinary change records whether N is the bucket's
    // own, or follows the cluster's default.
    let mut only_n = fields.clone();
    only_n.retain(|name, _| name == "n");
    let mut wanted = defaults.change_bucket(&converted, &only_n).map_err(BucketError::Refused)?;

    // Record that a client has set properties of this bucket.
    wanted.state.has_properties = true;
    Ok(wanted)
}

/// Whether the keys must be written anew.
pub(super) fn is_needed(current: &Bucket, wanted: &Bucket) -> bool {
    let changes_kind = current.kind() != wanted.kind();
    // An eventual bucket gets another N by a *resize*, which moves its data. Registers cannot be resized.
    let moves_registers = current.is_linearizable() && current.n != wanted.n;
    changes_kind || moves_registers
}

/// How far a runner has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// The pages and keys that are in the staging bucket.
    pub(super) copied: StagingExtent,
    /// The pages and keys that have been written back.
    pub(super) filled: StagingExtent,
    /// What the runner is waiting for, if its last attempt failed.
    pub(super) obstacle: Option<WaitReason>,
}

/// What a runner knows once it has copied all values.
pub(super) struct CompletedCopy {
    /// The pages and keys that are in the staging bucket.
    pub(super) extent: StagingExtent,
    /// The highest round that any member has promised.
    pub(super) round: Round,
    /// No write of a client has begun since this time, in µs since 1970.
    pub(super) closed_us: u64,
    /// When the copy was complete, in µs since 1970.
    pub(super) now_us: u64,
}

/// The entry of a bucket in the catalogue, parsed for one edit.
pub(super) struct BucketEntry<'a> {
    name: &'a str,
    entries: &'a dyn Entries,
    defaults: Defaults,
    bucket: Bucket,
}

impl<'a> BucketEntry<'a> {
    /// Reads the bucket's properties, and the latest defaults, from these entries.
    pub(super) fn read(name: &'a str, defaults: &Defaults, entries: &'a dyn Entries) -> Self {
        let defaults = defaults.with_entries(entries);
        let own = entries.value(name).and_then(|entry| read_entry(entry, &defaults));
        let bucket = own.unwrap_or_else(|| Bucket::clone(defaults.bucket()));
        Self { name, entries, defaults, bucket }
    }

    /// Closes the bucket, and creates the staging bucket. Returns false if no conversion is needed any more.
    pub(super) fn begin(
        mut self,
        conversion: Conversion,
        fields: &Map<String, Value>,
        writes: &mut Writes,
    ) -> Result<bool, BucketError> {
        let wanted = validated_properties(self.name, &self.bucket, fields, &self.defaults)?;
        if !is_needed(&self.bucket, &wanted) {
            return Ok(false);
        }

        // A fence means that another client is changing the bucket's mode or N.
        if self.bucket.state.fence.is_some() {
            return Err(BucketError::Contended);
        }
        // Fails if the bucket has no entry yet, and the catalogue is full.
        check_room(self.name, self.entries)?;

        let staging = Value::Object(entry_fields(&staging_properties(wanted.n), self.entries));
        writes.push((Conversion::staging_bucket(conversion.id), Some(staging.to_string())));

        // Forget the keys that an earlier, cancelled conversion has lost.
        self.bucket.state.lost_keys = None;
        self.store(Some(conversion), writes);
        Ok(true)
    }

    /// Begins the step `Copying`, in which the replicas themselves refuse writes to the bucket.
    pub(super) fn freeze(mut self, id: u64, runner: NodeId, writes: &mut Writes) -> bool {
        let Some(conversion) = self.expected_conversion(id, runner, ConversionStep::Draining) else { return false };
        self.store(Some(Conversion { step: ConversionStep::Copying, ..conversion }), writes);
        true
    }

    /// Begins the step `Filling`, by giving the bucket its new properties and its next generation. The stores then drop
    /// the old rows, so there is no way back.
    pub(super) fn switch(
        mut self,
        id: u64,
        runner: NodeId,
        fields: &Map<String, Value>,
        copied: &CompletedCopy,
        topology: &Topology,
        writes: &mut Writes,
    ) -> Result<bool, BucketError> {
        let Some(conversion) = self.expected_conversion(id, runner, ConversionStep::Copying) else { return Ok(false) };
        // If an operator has declared most replicas of some registers lost, the copy may be incomplete.
        if self.bucket.is_blocked_by_loss(topology) {
            return Err(BucketError::NotConvertible("the bucket has lost keys in a recovery".into()));
        }

        let mut bucket = converted(&self.bucket, fields, &self.defaults)?;
        bucket.state.generation = next_generation(self.bucket.state.generation, &bucket);
        bucket.state.converted_us = Some(copied.now_us);

        // A bucket's replicas follow from its *first N*, unless the topology records a resize to another N. The new
        // generation has no rows to move, so its N can become the first N. The exception is an eventual bucket that was
        // resized before (`resized_from`): only a resize may change its replicas.
        if bucket.state.resized_from.is_none() || bucket.is_linearizable() {
            self.defaults.give_first_n(&mut bucket);
        }

        // A register's ETag includes its leader's round, and each N counts its own rounds. Later registers must begin
        // above all earlier ones, or ETags could go back.
        if self.bucket.is_linearizable() {
            let next_round = Round(copied.round.0.saturating_add(1));
            bucket.state.first_round = bucket.state.first_round.max(Some(next_round));
        }

        // The additional replicas have no receipts from before this time, so they cannot recognise older retries.
        if bucket.n > self.bucket.n {
            bucket.state.widened_us = Some(copied.closed_us);
        }

        // The topology numbers its *losses*, the recoveries that gave up most replicas of some keys. A linearizable
        // bucket refuses requests while there is a loss above its `accepted_loss`. The losses so far cannot affect
        // registers that are yet to be written, so they count as accepted.
        let last_loss = topology.losses().iter().max().copied().unwrap_or(0);
        bucket.state.accepted_loss = if bucket.is_linearizable() { last_loss } else { 0 };

        self.bucket = bucket;
        self.store(Some(Conversion { step: ConversionStep::Filling, copied: copied.extent, ..conversion }), writes);
        Ok(true)
    }

    /// Begins the step `Cleaning`, which opens the bucket. It has all its keys again.
    pub(super) fn open(mut self, id: u64, runner: NodeId, now_us: u64, writes: &mut Writes) -> bool {
        let Some(conversion) = self.expected_conversion(id, runner, ConversionStep::Filling) else { return false };
        self.restart_watches(now_us);

        let completed = Conversion { filled: conversion.copied, ..conversion };
        self.store(Some(cleaning(completed)), writes);
        true
    }

    /// Removes the conversion and the entry of its staging bucket.
    pub(super) fn end(mut self, id: u64, runner: NodeId, writes: &mut Writes) -> bool {
        if self.expected_conversion(id, runner, ConversionStep::Cleaning).is_none() {
            return false;
        }

        writes.push((Conversion::staging_bucket(id), None));
        self.store(None, writes);
        true
    }

    /// Opens the bucket unchanged, if the conversion is in one of its first two steps. Returns the conversion's state
    /// after the edit. Any node may do this, not only the runner.
    ///
    /// The first two steps are never resumed. So only one task ever writes the pages of the staging bucket, and the
    /// bucket does not stay closed while the conversion waits for a dead node.
    pub(super) fn undo_if_early(mut self, id: u64, writes: &mut Writes) -> Option<Conversion> {
        let conversion = self.bucket.state.conversion.filter(|conversion| conversion.id == id)?;
        if matches!(conversion.step, ConversionStep::Draining | ConversionStep::Copying) {
            self.store(Some(cleaning(conversion)), writes);
        }
        self.bucket.state.conversion
    }

    /// Opens the bucket at an operator's request. Returns the step that was cut short, or `None` if it was not closed.
    pub(super) fn cancel(
        mut self,
        cancellation: Cancellation,
        now_us: u64,
        writes: &mut Writes,
    ) -> Result<Option<ConversionStep>, BucketError> {
        let Some(conversion) = self.bucket.state.conversion.filter(Conversion::closes_bucket) else { return Ok(None) };

        // In this step the old rows are gone, so the keys that have not been written back would be lost. `Harmless`
        // means that the operator has not agreed to that.
        if conversion.step == ConversionStep::Filling {
            if cancellation == Cancellation::Harmless {
                return Err(BucketError::NotConvertible(format!(
                    "{} already has its new kind, and at least {} of its {} keys are written back: let the conversion finish, \
                     or accept the loss of the others with --accept-loss",
                    self.name, conversion.filled.keys, conversion.copied.keys
                )));
            }

            let unwritten_keys = conversion.copied.keys.saturating_sub(conversion.filled.keys);
            self.bucket.state.lost_keys = Some(unwritten_keys);
            self.restart_watches(now_us);
        }

        self.store(Some(cleaning(conversion)), writes);
        Ok(Some(conversion.step))
    }

    /// Publishes the progress of a step, and shows that its runner is alive. `known` is the conversion as the runner
    /// last saw it. Nothing is written if the step or the runner has changed since.
    pub(super) fn report(mut self, known: &Conversion, progress: Progress, writes: &mut Writes) {
        let Some(mut conversion) = self.expected_conversion(known.id, known.runner, known.step) else { return };

        match conversion.step {
            ConversionStep::Copying => conversion.copied = progress.copied,
            // A runner that has just taken over has no progress of its own yet, and must not set the count back.
            ConversionStep::Filling if progress.filled.pages > conversion.filled.pages => {
                conversion.filled = progress.filled;
            }
            ConversionStep::Draining | ConversionStep::Filling | ConversionStep::Cleaning => {}
        }
        conversion.obstacle = progress.obstacle;

        // The heartbeat changes the entry even without progress, which keeps other nodes from taking over.
        conversion.beat = conversion.beat.wrapping_add(1);
        self.store(Some(conversion), writes);
    }

    /// Makes another node the runner, unless the conversion has changed since it was seen.
    pub(super) fn take_over(mut self, seen: &Conversion, runner: NodeId, writes: &mut Writes) {
        if self.bucket.state.conversion.as_ref() == Some(seen) {
            self.store(Some(Conversion { runner, ..*seen }), writes);
        }
    }

    /// The bucket's conversion, if it still has this id, this runner and this step.
    fn expected_conversion(&self, id: u64, runner: NodeId, step: ConversionStep) -> Option<Conversion> {
        let conversion = self.bucket.state.conversion?;
        let is_as_expected = conversion.id == id && conversion.runner == runner && conversion.step == step;
        if is_as_expected { Some(conversion) } else { None }
    }

    /// Restarts the change feed at this time, because every key now has another ETag. A watch from before then gets a
    /// gap event.
    fn restart_watches(&mut self, now_us: u64) {
        let has_feed = self.bucket.keep_changes.is_some();
        let state = &mut self.bucket.state;
        state.converted_us = state.converted_us.max(Some(now_us));
        state.feed_start = if has_feed { Some(FeedStart { began_us: now_us, after_us: now_us }) } else { None };
    }

    /// Writes the bucket's entry, with this state of its conversion. An entry without fields is removed.
    fn store(&mut self, conversion: Option<Conversion>, writes: &mut Writes) {
        self.bucket.state.conversion = conversion;

        let fields = entry_fields(&self.bucket, self.entries);
        let entry = if fields.is_empty() { None } else { Some(Value::Object(fields).to_string()) };
        writes.push((self.name.into(), entry));
    }
}

/// The same conversion in its last step.
fn cleaning(conversion: Conversion) -> Conversion {
    Conversion { step: ConversionStep::Cleaning, obstacle: None, ..conversion }
}

/// The properties of a staging bucket. It has the N of the converted bucket, so that the copy is as safe, and stays in
/// the same regions.
fn staging_properties(n: ReplicationFactor) -> Bucket {
    let state = BucketState { has_properties: true, has_own_n: true, ..BucketState::default() };
    Bucket { n, state, ..Bucket::default() }
}
