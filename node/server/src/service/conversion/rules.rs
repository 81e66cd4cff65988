//! The edits of a conversion. Each is a function of the latest entries, and may be computed several times.

use rondo_coordinator::{Bucket, BucketState, Conversion, Extent, Holdup};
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

/// The properties that a bucket has after a conversion that is yet to begin.
pub(super) fn wanted(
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
    if !is_needed(current, &wanted) && wanted.n != current.n {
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

    // This changes no property, but notes which of them follow the defaults from now on.
    let mut own = fields.clone();
    own.retain(|name, _| name == "n");
    let mut wanted = defaults.change_bucket(&converted, &own).map_err(BucketError::Refused)?;
    wanted.state.has_properties = true;
    Ok(wanted)
}

/// Whether the keys must be written anew.
pub(super) fn is_needed(current: &Bucket, wanted: &Bucket) -> bool {
    current.kind() != wanted.kind() || current.is_linearizable() && current.n != wanted.n
}

/// How far a runner has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) copied: Extent,
    pub(super) filled: Extent,
    pub(super) obstacle: Option<Holdup>,
}

/// What a runner knows once it has copied all values.
pub(super) struct Copied {
    pub(super) extent: Extent,
    /// The highest round that any member has promised.
    pub(super) round: Round,
    /// No write of a client has begun since this time, in µs since 1970.
    pub(super) closed_us: u64,
    pub(super) now_us: u64,
}

/// The entry of a bucket during an edit.
pub(super) struct Entry<'a> {
    name: &'a str,
    entries: &'a dyn Entries,
    defaults: Defaults,
    bucket: Bucket,
}

impl<'a> Entry<'a> {
    pub(super) fn read(name: &'a str, defaults: &Defaults, entries: &'a dyn Entries) -> Self {
        let defaults = defaults.of(entries);
        let own = entries.value(name).and_then(|entry| read_entry(entry, &defaults));
        let bucket = own.unwrap_or_else(|| Bucket::clone(defaults.bucket()));
        Self { name, entries, defaults, bucket }
    }

    /// Closes the bucket, and creates the staging bucket. Returns false if the bucket is as wanted by now.
    pub(super) fn begin(
        mut self,
        conversion: Conversion,
        fields: &Map<String, Value>,
        writes: &mut Writes,
    ) -> Result<bool, BucketError> {
        let wanted = wanted(self.name, &self.bucket, fields, &self.defaults)?;
        if !is_needed(&self.bucket, &wanted) {
            return Ok(false);
        }
        if self.bucket.state.fence.is_some() {
            return Err(BucketError::Contended);
        }
        check_room(self.name, self.entries)?;

        let staging = Value::Object(entry_fields(&staging_properties(wanted.n), self.entries));
        writes.push((Conversion::staging_bucket(conversion.id), Some(staging.to_string())));

        self.bucket.state.lost_keys = None;
        self.store(Some(conversion), writes);
        Ok(true)
    }

    /// Fences the bucket. Like the following edits, it returns false unless this runner still has the conversion, in the step before.
    pub(super) fn freeze(mut self, id: u64, runner: NodeId, writes: &mut Writes) -> bool {
        let Some(conversion) = self.own(id, runner, ConversionStep::Draining) else { return false };
        self.store(Some(Conversion { step: ConversionStep::Copying, ..conversion }), writes);
        true
    }

    /// Gives the bucket its new properties and its next generation. This drops the old rows, so there is no way back.
    pub(super) fn switch(
        mut self,
        id: u64,
        runner: NodeId,
        fields: &Map<String, Value>,
        copied: &Copied,
        topology: &Topology,
        writes: &mut Writes,
    ) -> Result<bool, BucketError> {
        let Some(conversion) = self.own(id, runner, ConversionStep::Copying) else { return Ok(false) };
        if self.bucket.is_lost(topology) {
            return Err(BucketError::NotConvertible("the bucket has lost keys in a recovery".into()));
        }

        let mut bucket = converted(&self.bucket, fields, &self.defaults)?;
        bucket.state.generation = next_generation(self.bucket.state.generation, &bucket);
        bucket.state.converted_us = Some(copied.now_us);
        if bucket.state.resized_from.is_none() || bucket.is_linearizable() {
            self.defaults.give_first_n(&mut bucket);
        }
        if self.bucket.is_linearizable() {
            bucket.state.first_round = bucket.state.first_round.max(Some(Round(copied.round.0.saturating_add(1))));
        }
        if bucket.n > self.bucket.n {
            bucket.state.widened_us = Some(copied.closed_us);
        }
        let last_loss = topology.losses().iter().max().copied().unwrap_or(0);
        bucket.state.accepted_loss = if bucket.is_linearizable() { last_loss } else { 0 };

        self.bucket = bucket;
        self.store(Some(Conversion { step: ConversionStep::Filling, copied: copied.extent, ..conversion }), writes);
        Ok(true)
    }

    /// Opens the bucket, which has all its keys again.
    pub(super) fn open(mut self, id: u64, runner: NodeId, now_us: u64, writes: &mut Writes) -> bool {
        let Some(conversion) = self.own(id, runner, ConversionStep::Filling) else { return false };
        self.begin_anew(now_us);
        self.store(Some(cleaning(Conversion { filled: conversion.copied, ..conversion })), writes);
        true
    }

    /// Removes the conversion and the entry of its staging bucket.
    pub(super) fn end(mut self, id: u64, runner: NodeId, writes: &mut Writes) -> bool {
        if self.own(id, runner, ConversionStep::Cleaning).is_none() {
            return false;
        }
        writes.push((Conversion::staging_bucket(id), None));
        self.store(None, writes);
        true
    }

    /// Opens the bucket as it was, unless it has its new kind. Returns the conversion after that, also if another node runs it.
    ///
    /// The first steps are never resumed. So only one task writes the pages, and the bucket is not closed while they wait for a node.
    pub(super) fn undo_if_early(mut self, id: u64, writes: &mut Writes) -> Option<Conversion> {
        let conversion = self.bucket.state.conversion.filter(|conversion| conversion.id == id)?;
        if matches!(conversion.step, ConversionStep::Draining | ConversionStep::Copying) {
            self.store(Some(cleaning(conversion)), writes);
        }
        self.bucket.state.conversion
    }

    /// Opens the bucket for an operator. Returns the step that was cut short.
    pub(super) fn cancel(
        mut self,
        cancellation: Cancellation,
        now_us: u64,
        writes: &mut Writes,
    ) -> Result<Option<ConversionStep>, BucketError> {
        let Some(conversion) = self.bucket.state.conversion.filter(Conversion::closes_bucket) else { return Ok(None) };
        if conversion.step == ConversionStep::Filling {
            if cancellation == Cancellation::Harmless {
                return Err(BucketError::NotConvertible(format!(
                    "{} already has its new kind, and at least {} of its {} keys are written back: let the conversion finish, \
                     or accept the loss of the others with --accept-loss",
                    self.name, conversion.filled.keys, conversion.copied.keys
                )));
            }
            self.bucket.state.lost_keys = Some(conversion.copied.keys.saturating_sub(conversion.filled.keys));
            self.begin_anew(now_us);
        }
        self.store(Some(cleaning(conversion)), writes);
        Ok(Some(conversion.step))
    }

    /// Publishes the progress of a step, and shows that its runner is alive.
    pub(super) fn report(mut self, of: &Conversion, progress: Progress, writes: &mut Writes) {
        let Some(mut conversion) = self.own(of.id, of.runner, of.step) else { return };
        match conversion.step {
            ConversionStep::Copying => conversion.copied = progress.copied,
            ConversionStep::Filling if progress.filled.pages > conversion.filled.pages => {
                conversion.filled = progress.filled;
            }
            ConversionStep::Draining | ConversionStep::Filling | ConversionStep::Cleaning => {}
        }
        conversion.obstacle = progress.obstacle;
        conversion.beat = conversion.beat.wrapping_add(1);
        self.store(Some(conversion), writes);
    }

    /// Makes another node the runner, unless the conversion has changed since it was seen.
    pub(super) fn take_over(mut self, seen: &Conversion, runner: NodeId, writes: &mut Writes) {
        if self.bucket.state.conversion.as_ref() == Some(seen) {
            self.store(Some(Conversion { runner, ..*seen }), writes);
        }
    }

    fn own(&self, id: u64, runner: NodeId, step: ConversionStep) -> Option<Conversion> {
        self.bucket.state.conversion.filter(|it| it.id == id && it.runner == runner && it.step == step)
    }

    /// Every key has another ETag, so watches from before this time get a gap.
    fn begin_anew(&mut self, now_us: u64) {
        let state = &mut self.bucket.state;
        state.converted_us = state.converted_us.max(Some(now_us));
        state.feed_start = self.bucket.keep_changes.map(|_| FeedStart { began_us: now_us, after_us: now_us });
    }

    fn store(&mut self, conversion: Option<Conversion>, writes: &mut Writes) {
        self.bucket.state.conversion = conversion;
        let fields = entry_fields(&self.bucket, self.entries);
        writes.push((self.name.into(), (!fields.is_empty()).then(|| Value::Object(fields).to_string())));
    }
}

fn cleaning(conversion: Conversion) -> Conversion {
    Conversion { step: ConversionStep::Cleaning, obstacle: None, ..conversion }
}

/// The copy has the N of the converted bucket. So it is as safe, and stays in the same regions.
fn staging_properties(n: ReplicationFactor) -> Bucket {
    let state = BucketState { has_properties: true, has_own_n: true, ..BucketState::default() };
    Bucket { n, state, ..Bucket::default() }
}
