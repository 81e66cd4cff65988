//! Computes the catalogue edits that change a bucket's properties. `bucket_change.rs` has the voters decide on them.
//!
//! Most changes are one call of `Change::finish`. But a new mode needs an empty bucket, and a new N is simpler in one.
//! To make a bucket linearizable, for example, the caller does this:
//!
//! 1. It calls `precondition`, which says that the bucket must have no key.
//! 2. It calls `fence`, whose edit keeps writes out of the bucket.
//! 3. It *examines* the bucket: it lists it, to see whether it is empty.
//! 4. It calls `finish`, whose edit makes or refuses the change, and lifts the fence.
//!
//! A bucket's `n` is the N that the operator wants, and its *first N* is the one with which it got its data. The first
//! N is either the bucket's own, or follows the cluster's default. When `n` goes from 3 to 5:
//!
//! - An empty bucket simply gets the first N 5.
//! - A bucket with data keeps the first N 3, and records it in `resized_from`. The cluster then moves its data in a
//!   *resize*, whose progress is in the topology.
//!
//! An edit reads the latest `entries`, one for each bucket, and appends to `writes`. It is computed again if the voters
//! decide on another edit first, so it does no I/O. `bucket.state` is the part of an entry that the cluster maintains
//! itself, such as the fence. The *defaults* are the properties of buckets that do not set their own.
//!
//! In this file, a *change of the mode* is any change of how the bucket is stored: as plain values, as documents, or as
//! registers.
//!
//! Some branches are only for clusters below version 7. Their entries are those of the gossiped *registry*, which has
//! neither fences nor generations, and `entries.are_decided()` is false.

use std::sync::Arc;

use rondo_coordinator::{Bucket, BucketState, Conversion, FieldError};
use rondo_gossip::catalogue::{Entries, Writes};
use rondo_ring::{KeyGroup, Replication, ReplicationFactor};
use rondo_simulation::{self as simulation, mutant, reached};
use rondo_storage::store::feed::FeedStart;
use rondo_storage::versions::Generation;
use serde_json::{Map, Value, json};

use super::{BucketError, BucketRequest};
use crate::background::late_writes::LATE_WRITES_BUCKET;
use crate::catalogue::buckets::{entry_fields, read_entry};
use crate::catalogue::defaults::Defaults;

/// Once the catalogue has this many entries, no further bucket gets one.
const ENTRIES_MAX: usize = 65_536;
/// The lower limit that applies in a simulation, so that a run can reach it.
const SIMULATED_ENTRIES_MAX: usize = 128;
/// The field in which the registry remembers the N that a bucket had while it was linearizable.
const FORMER_N: &str = "register_n";
/// The number of ways to store a bucket: as plain values, as documents, or as registers.
const STORAGE_KINDS: u32 = 3;

/// A client's change of a bucket.
pub(super) struct Change {
    pub(super) name: String,
    pub(super) request: BucketRequest,
    /// The defaults that this node knew at the time of the request. An edit reads the latest ones.
    pub(super) defaults: Arc<Defaults>,
    /// The N that the topology records for this bucket, if it was ever resized. During a resize, it has the old N and
    /// the new one.
    pub(super) resized: Option<Replication>,
    /// The time of the request, in µs since 1970.
    pub(super) now_us: u64,
    /// The sequence number of the latest recovery in which the cluster gave up most replicas of some keys.
    ///
    /// A linearizable bucket refuses requests after such a loss, until an operator accepts it. A bucket that becomes
    /// linearizable now starts with this loss accepted, because it had no registers to lose.
    pub(super) last_loss: u16,
}

/// What a change needs to know about the bucket's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Precondition {
    /// The content does not matter.
    Nothing,
    /// The change affects the mode, or whether the values are documents. It is refused if the bucket has a key.
    NoKey,
    /// The bucket gets this N, or starts or stops following the default N. The change is made whatever the content, but
    /// needs a resize unless the bucket is empty.
    NothingToMove(ReplicationFactor),
}

/// What a bucket holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Empty,
    /// It has at least this key.
    Key(String),
    /// It was not listed, or the listing did not prove it empty.
    Unknown,
}

/// The result of examining a bucket.
pub(super) struct Examination {
    /// The properties that the bucket had at the time.
    pub(super) bucket: Bucket,
    /// The id of the fence behind which it was examined, if any.
    pub(super) fence: Option<u64>,
    pub(super) content: Content,
}

/// What the caller of [`Change::finish`] does next. Each variant has the bucket's properties after the edit.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ChangeStep {
    Done(Bucket),
    /// The registry has a new mode. No fence stops writes in the old mode, so the client waits until gossip has spread
    /// the new one.
    AwaitGossip(Bucket),
    /// The examination is outdated, and the change was not made.
    ExamineAgain(Bucket),
}

impl Change {
    /// The bucket's properties according to these entries.
    pub(super) fn current(&self, entries: &dyn Entries) -> Bucket {
        let defaults = self.defaults.with_entries(entries);
        let own = entries.value(&self.name).and_then(|entry| read_entry(entry, &defaults));
        own.unwrap_or_else(|| Bucket::clone(defaults.bucket()))
    }

    /// The properties that result from applying the request to the `current` ones.
    pub(super) fn wanted(&self, current: &Bucket, defaults: &Defaults) -> Result<Bucket, BucketError> {
        let Some(fields) = &self.request.fields(current)? else {
            // The request is a reset, which forgets what clients have set. The rest of the state, such as the
            // generation, outlasts it.
            let state = BucketState {
                has_properties: false,
                has_own_n: false,
                has_own_levels: false,
                has_own_strict: false,
                ..current.state
            };
            return Ok(Bucket { state, ..Bucket::clone(defaults.bucket()) });
        };

        let mut changed = defaults.change_bucket(current, fields).map_err(BucketError::Refused)?;
        changed.state.has_properties = true;
        Ok(changed)
    }

    /// Says what the change needs to know about the bucket's content. Fails if it is refused whatever the content.
    pub(super) fn precondition(&self, current: &Bucket, defaults: &Defaults) -> Result<Precondition, BucketError> {
        // A conversion rewrites a bucket's data in another mode. It closes the bucket meanwhile, and keeps a copy in a
        // staging bucket. Neither may be changed.
        if current.state.is_closed() || Conversion::is_staging_bucket(&self.name) {
            return Err(BucketError::Converting(self.name.clone()));
        }

        let wanted = self.wanted(current, defaults)?;
        self.check_allowed_for_name(&wanted)?;

        // The mode changes, or the values become or stop being documents.
        if !wanted.stores_like(current) {
            return Ok(Precondition::NoKey);
        }

        // `first_n_of` is the first N that the bucket would get if it were empty. Once `resized_from` is set, the
        // content does not matter, because every further change of N is a resize too.
        let changes_first_n = defaults.first_n_of(&wanted) != current.first_n();
        if changes_first_n && current.state.resized_from.is_none() {
            return Ok(Precondition::NothingToMove(wanted.n));
        }

        Ok(Precondition::Nothing)
    }

    /// Refuses properties that a bucket with this name cannot have.
    fn check_allowed_for_name(&self, wanted: &Bucket) -> Result<(), BucketError> {
        // Nodes use this bucket to keep *late writes*: values written in a generation of their bucket that has ended.
        if self.name == LATE_WRITES_BUCKET {
            if wanted.is_linearizable() {
                return Err(refused("mode", r#""linearizable""#, "eventual, because nodes store late writes here"));
            }
            if wanted.holds_documents() {
                return Err(refused_merge("siblings or lww, because nodes store late writes here"));
            }
        }

        for (name, fields) in &wanted.indexes {
            if fields.is_grouped() && !KeyGroup::applies_to(&self.name) {
                let allowed =
                    format!(r#"for {name}, "group" only in a bucket whose name ends in {}"#, KeyGroup::SUFFIX);
                return Err(refused("indexes", r#""group""#, &allowed));
            }
        }

        Ok(())
    }

    /// Fences the bucket, and returns the id of its fence. If it already has one, concurrent changes share that fence.
    ///
    /// `id` is used only for a new fence. Returns `None`, and writes nothing, if the entries are those of the registry,
    /// or if the bucket's mode or N differs from that of `examined`, the properties with which the caller will list it.
    pub(super) fn fence(
        &self,
        examined: &Bucket,
        id: u64,
        entries: &dyn Entries,
        writes: &mut Writes,
    ) -> Result<Option<u64>, BucketError> {
        let mut bucket = self.current(entries);
        if !entries.are_decided() || !has_same_rows(&bucket, examined) {
            return Ok(None);
        }

        if bucket.state.fence.is_none() {
            bucket.state.fence = Some(id);
        }

        check_room(&self.name, entries)?;
        self.write(entry_fields(&bucket, entries), writes);
        Ok(bucket.state.fence)
    }

    /// Lifts this fence. Returns whether the bucket still had it.
    pub(super) fn lift(&self, fence: Option<u64>, entries: &dyn Entries, writes: &mut Writes) -> bool {
        let mut bucket = self.current(entries);
        if fence.is_none() || bucket.state.fence != fence {
            return false;
        }

        bucket.state.fence = None;
        self.write(entry_fields(&bucket, entries), writes);
        true
    }

    /// Makes the change if the examination allows it. The examination's fence is lifted in any case, even on an error.
    ///
    /// ```text
    /// precondition    bucket is empty            bucket has, or may have, a key
    /// Nothing         changed                    changed
    /// NothingToMove   changed, new first N       changed, old first N in `resized_from`
    /// NoKey           changed, new generation    refused
    /// ```
    ///
    /// In the last two rows, an outdated examination gives `ExamineAgain` instead.
    pub(super) fn finish(
        &self,
        examination: &Examination,
        entries: &dyn Entries,
        writes: &mut Writes,
    ) -> Result<ChangeStep, BucketError> {
        let is_catalogue = entries.are_decided();
        let current = self.current(entries);
        // `has_fence_held` says that the examination's fence was still there, so no client has written since the
        // listing. `lift` writes the entry without it. If the change is made, its later write replaces that entry.
        let has_fence_held = self.lift(examination.fence, entries, writes);

        let defaults = self.defaults.with_entries(entries);
        let mut bucket = self.wanted(&current, &defaults)?;
        let precondition = self.precondition(&current, &defaults)?;
        if bucket.holds_documents() && !is_catalogue {
            return Err(refused_merge("siblings or lww, until the upgrade of the cluster is finished"));
        }

        // Other nodes lift a fence after a timeout. Clients may then have written since the listing found the bucket
        // empty. The listing is outdated too if another change has given the bucket another mode or N.
        let depends_on_content = precondition != Precondition::Nothing;
        let may_have_filled = examination.content == Content::Empty && !has_fence_held && is_catalogue;
        let is_outdated = may_have_filled || !has_same_rows(&current, &examination.bucket);
        if depends_on_content && is_outdated {
            return Ok(ChangeStep::ExamineAgain(current));
        }

        match precondition {
            Precondition::Nothing => {}
            Precondition::NothingToMove(_) => {
                // The bucket may have data, so it keeps its first N, and a resize takes it to the new `n`.
                if examination.content != Content::Empty {
                    bucket.state.resized_from = Some(current.first_n().n());
                }
            }
            Precondition::NoKey => self.check_mode_change(&current, &bucket, &examination.content, &defaults)?,
        }

        // A bucket that was found empty and has never been resized gets its new N as its first N. So does any
        // linearizable bucket, because registers cannot be resized. `give_first_n` records whether that N follows the
        // default.
        let starts_afresh = depends_on_content && bucket.state.resized_from.is_none();
        if starts_afresh || bucket.is_linearizable() {
            defaults.give_first_n(&mut bucket);
        }

        let changes_mode = precondition == Precondition::NoKey;
        if changes_mode && is_catalogue {
            begin_generation(&current, &mut bucket);
        }
        // A bucket that becomes linearizable had no registers in earlier losses of data, so those must not block it.
        if bucket.mode != current.mode {
            bucket.state.accepted_loss = if bucket.is_linearizable() { self.last_loss } else { 0 };
        }
        bucket.state.feed_start = self.feed_start(&current, &bucket);

        // `bucket` was derived from `current`, so it still has any fence. The examination's own fence is removed. The
        // fence of a concurrent change is removed too, unless this change does not depend on the content, such as one
        // of the TTL.
        if has_fence_held || depends_on_content {
            bucket.state.fence = None;
        }

        self.write_changed(&current, &bucket, entries, writes)?;

        if changes_mode && !is_catalogue { Ok(ChangeStep::AwaitGossip(bucket)) } else { Ok(ChangeStep::Done(bucket)) }
    }

    /// Writes the entry for the `changed` properties.
    fn write_changed(
        &self,
        current: &Bucket,
        changed: &Bucket,
        entries: &dyn Entries,
        writes: &mut Writes,
    ) -> Result<(), BucketError> {
        let mut fields = entry_fields(changed, entries);
        if !entries.are_decided() {
            if let Some(n) = self.former_register_n(current, changed, entries)? {
                fields.insert(FORMER_N.into(), n.into());
            }
        } else if !fields.is_empty() {
            check_room(&self.name, entries)?;
        }

        self.write(fields, writes);
        Ok(())
    }

    /// Since when the change feed is complete after the change. `None` if the bucket is to have no feed.
    fn feed_start(&self, current: &Bucket, wanted: &Bucket) -> Option<FeedStart> {
        let retention = wanted.keep_changes?;
        // `began_us` is when the feed was started, and `after_us` is the time after which it has every change.
        let starts_now = FeedStart { began_us: self.now_us, after_us: self.now_us };

        let Some(old_retention) = current.keep_changes else { return Some(starts_now) };
        let Some(old_start) = current.state.feed_start else { return Some(starts_now) };

        // The deletes of the old generation are dropped together with its rows.
        if current.state.generation != wanted.state.generation {
            return Some(starts_now);
        }

        // Another `conflict` changes what reads return, without any write that the feed could show.
        if current.conflict != wanted.conflict {
            return Some(starts_now);
        }

        if old_retention == retention {
            return Some(old_start);
        }

        // If the retention grows from a day to a week, the feed still has only the last day, and must not promise more.
        // `after(0)` is the length of a retention in µs.
        let old_retention_us = old_retention.after(0);
        let oldest_kept_us = self.now_us.saturating_sub(old_retention_us);
        Some(FeedStart { after_us: old_start.after_us.max(oldest_kept_us), ..old_start })
    }

    /// Refuses a change of the mode unless the bucket is empty. A bucket that becomes linearizable must also have no
    /// resize ahead of it.
    fn check_mode_change(
        &self,
        current: &Bucket,
        wanted: &Bucket,
        content: &Content,
        defaults: &Defaults,
    ) -> Result<(), BucketError> {
        let bucket = self.name.clone();
        match content {
            Content::Key(key) => Err(BucketError::HoldsData { bucket, key: key.clone(), change: kind_of(wanted) }),
            Content::Unknown => Err(BucketError::MayHoldData),
            // Registers cannot be resized, so the bucket must have reached its N before it becomes linearizable.
            Content::Empty if wanted.is_linearizable() && self.may_be_resized(current, wanted, defaults) => {
                Err(BucketError::Resized { bucket, n: wanted.n.get() })
            }
            Content::Empty => Ok(()),
        }
    }

    /// Whether a resize could still change the bucket's replicas after this change.
    ///
    /// If N goes from 3 to 5, `current.n` is 5, and `resized_from` is 3. `self.resized` is `None` until the topology
    /// has begun the resize, then 3 to 5, and finally 5 to 5.
    fn may_be_resized(&self, current: &Bucket, wanted: &Bucket, defaults: &Defaults) -> bool {
        // A bucket with neither was never resized, and simply starts afresh with the wanted N.
        let marked_n = current.state.resized_from.map(Replication::from);
        let Some(n_in_force) = self.resized.or(marked_n) else { return false };

        // An earlier resize is unfinished, or this change would need another one. `into` turns 5 into 5 to 5.
        if n_in_force != wanted.n.into() || current.n != wanted.n {
            return true;
        }

        // The bucket has reached its N. But one that began with the default N (`first_default`) takes part in each
        // resize of the default, unless the topology lists it with an N of its own. `was_resized` says that the default
        // has ever been changed, so that there may be such a resize.
        let began_with_default = current.state.first_default.is_some();
        let is_named_by_topology = self.resized.is_some();
        defaults.was_resized() && began_with_default && !is_named_by_topology
    }

    /// Only below cluster version 7: the N that the registry has to remember for an eventual bucket that was once
    /// linearizable.
    ///
    /// The registry has no generations, so deleted registers stay on the replicas that they had. The bucket may
    /// therefore only be linearizable with the same N again, and any other N is refused.
    fn former_register_n(
        &self,
        current: &Bucket,
        wanted: &Bucket,
        entries: &dyn Entries,
    ) -> Result<Option<u64>, BucketError> {
        let entry = entries.value(&self.name).and_then(|text| text.parse::<Value>().ok());
        let n = match entry.and_then(|entry| entry[FORMER_N].as_u64()) {
            Some(remembered) => remembered,
            None if current.is_linearizable() => u64::from(current.n.get()),
            None => return Ok(None),
        };

        // The bucket is eventual after the change, so it has to remember this N.
        if !wanted.is_linearizable() {
            return Ok(Some(n));
        }

        if n != u64::from(wanted.n.get()) {
            let allowed = format!("{n}, as when the bucket was linearizable, until the upgrade is finished");
            return Err(refused("n", &wanted.n.get().to_string(), &allowed));
        }
        Ok(None)
    }

    /// Sets the bucket's entry to these fields. Without fields, the entry is removed.
    fn write(&self, fields: Map<String, Value>, writes: &mut Writes) {
        let keeps_empty_entry = mutant("keeps the entries of reset buckets");
        let entry =
            if fields.is_empty() && !keeps_empty_entry { None } else { Some(Value::Object(fields).to_string()) };
        writes.push((self.name.clone(), entry));
    }
}

/// Refuses a new entry for this bucket if the catalogue is full.
pub(crate) fn check_room(name: &str, entries: &dyn Entries) -> Result<(), BucketError> {
    let entries_max = if simulation::is_running() { SIMULATED_ENTRIES_MAX } else { ENTRIES_MAX };
    let has_room = entries.value(name).is_some() || entries.count() < entries_max;
    if has_room { Ok(()) } else { Err(BucketError::TooMany(entries_max)) }
}

/// Gives the `changed` bucket the generation of its new mode.
fn begin_generation(current: &Bucket, changed: &mut Bucket) {
    if mutant("keeps the generation") {
        return;
    }

    reached("changes of the mode");
    changed.state.generation = next_generation(current.state.generation, changed);
}

/// The generation with which a bucket begins its new mode.
///
/// Voters that are restored from old disks can decide a second history of the catalogue, a *branch*. Two branches must
/// never use one generation for different modes (G25). So the remainder of a generation divided by three says how the
/// bucket is stored: 0 for plain values, 1 for documents, and 2 for registers. For example, generation 4 is followed by
/// 6, 7 or 8.
///
/// The higher generation wins when branches meet. Registers rank highest because they would be dropped if their
/// generation lost, whereas values are kept as late writes.
pub(crate) fn next_generation(current: Generation, wanted: &Bucket) -> Generation {
    if mutant("counts generations") {
        return current.next();
    }

    let remainder = if wanted.is_linearizable() { 2 } else { u32::from(wanted.holds_documents()) };
    let rounded_down = current.0 - current.0 % STORAGE_KINDS;
    Generation(rounded_down.saturating_add(STORAGE_KINDS + remainder))
}

/// The property that selects this bucket's kind, as the command line takes it: `mode=linearizable` or `conflict=…`.
pub(crate) fn kind_of(bucket: &Bucket) -> String {
    if bucket.is_linearizable() {
        return "mode=linearizable".into();
    }
    format!("conflict={}", json!(bucket.conflict).as_str().unwrap_or_default())
}

/// The error for one property whose value is not allowed.
fn refused(field: &str, value: &str, allowed: &str) -> BucketError {
    BucketError::Refused(vec![FieldError { field: field.into(), value: value.into(), allowed: allowed.into() }])
}

/// The error for a bucket that cannot hold documents.
fn refused_merge(allowed: &str) -> BucketError {
    refused("conflict", r#""merge""#, allowed)
}

/// Whether a listing reads the same rows, on the same replicas, under both sets of properties.
fn has_same_rows(one: &Bucket, other: &Bucket) -> bool {
    let has_same_mode = one.mode == other.mode && one.state.generation == other.state.generation;
    let has_same_replicas =
        one.n == other.n && one.first_n() == other.first_n() && one.state.resized_from == other.state.resized_from;
    has_same_mode && has_same_replicas
}
