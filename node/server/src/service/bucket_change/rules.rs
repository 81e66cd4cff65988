//! The edits of a bucket's entry. Each is a function of the latest entries, and may be computed several times.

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

/// No further bucket gets an entry in a catalogue with this many.
const ENTRIES_MAX: usize = 65_536;
/// The same in a simulation, so that a run can reach it.
const SIMULATED_ENTRIES_MAX: usize = 128;
/// The field in which the registry remembers the N that a bucket had while it was linearizable.
const FORMER_N: &str = "register_n";

/// A client's change of a bucket.
pub(super) struct Change {
    pub(super) name: String,
    pub(super) request: BucketRequest,
    /// The defaults that this node knew at the time of the request. An edit reads the latest ones.
    pub(super) defaults: Arc<Defaults>,
    /// The N of the bucket in the topology, if it was ever resized.
    pub(super) resized: Option<Replication>,
    /// The time of the request, in µs since 1970.
    pub(super) now_us: u64,
    /// The last loss of any N. It does not concern a bucket that becomes linearizable now.
    pub(super) last_loss: u16,
}

/// What a change must know of the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    Nothing,
    /// The mode changes, or whether the values are documents. That is refused if the bucket has a key.
    NoKey,
    /// The bucket gets this N, or begins or ceases to follow the default. That takes a resize if any replica has a value.
    NothingToMove(ReplicationFactor),
}

/// What a bucket holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Empty,
    Key(String),
    Unknown,
}

/// The result of examining a bucket.
pub(super) struct Finding {
    /// The properties that it had.
    pub(super) of: Bucket,
    /// The fence behind which it was examined.
    pub(super) fence: Option<u64>,
    pub(super) content: Content,
}

/// How a change goes on.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Done(Bucket),
    /// The registry has a new mode. Nothing fences the old one, so the client waits for gossip.
    Spreading(Bucket),
    /// The finding is outdated. The bucket has these properties by now.
    Examine(Bucket),
}

impl Change {
    pub(super) fn current(&self, entries: &dyn Entries) -> Bucket {
        let defaults = self.defaults.of(entries);
        let own = entries.value(&self.name).and_then(|entry| read_entry(entry, &defaults));
        own.unwrap_or_else(|| Bucket::clone(defaults.bucket()))
    }

    pub(super) fn wanted(&self, current: &Bucket, defaults: &Defaults) -> Result<Bucket, BucketError> {
        let Some(fields) = &self.request.fields(current)? else {
            let state = BucketState {
                has_properties: false,
                has_own_n: false,
                has_own_levels: false,
                has_own_strict: false,
                ..current.state
            };
            return Ok(Bucket { state, ..Bucket::clone(defaults.bucket()) });
        };
        let changed = defaults.change_bucket(current, fields).map_err(BucketError::Refused)?;
        Ok(Bucket { state: BucketState { has_properties: true, ..changed.state }, ..changed })
    }

    pub(super) fn need(&self, current: &Bucket, defaults: &Defaults) -> Result<Need, BucketError> {
        if current.state.is_closed() || Conversion::is_staging_bucket(&self.name) {
            return Err(BucketError::Converting(self.name.clone()));
        }

        let wanted = self.wanted(current, defaults)?;
        if self.name == LATE_WRITES_BUCKET && wanted.is_linearizable() {
            let (value, allowed) =
                (r#""linearizable""#.into(), "eventual, because nodes store late writes here".into());
            return Err(BucketError::Refused(vec![FieldError { field: "mode".into(), value, allowed }]));
        }
        if self.name == LATE_WRITES_BUCKET && wanted.holds_documents() {
            return Err(refused_merge("siblings or lww, because nodes store late writes here"));
        }
        let misplaced =
            wanted.indexes.iter().find(|(_, fields)| fields.is_grouped() && !KeyGroup::applies_to(&self.name));
        if let Some((name, _)) = misplaced {
            let allowed = format!(r#"for {name}, "group" only in a bucket whose name ends in {}"#, KeyGroup::SUFFIX);
            return Err(BucketError::Refused(vec![FieldError {
                field: "indexes".into(),
                value: r#""group""#.into(),
                allowed,
            }]));
        }
        Ok(if !wanted.stores_like(current) {
            Need::NoKey
        } else if defaults.first_n_of(&wanted) != current.first_n() && current.state.resized_from.is_none() {
            Need::NothingToMove(wanted.n)
        } else {
            Need::Nothing
        })
    }

    /// Fences the bucket, unless it has changed since `before`. Returns the fence. Concurrent changes share one.
    pub(super) fn fence(
        &self,
        before: &Bucket,
        id: u64,
        entries: &dyn Entries,
        writes: &mut Writes,
    ) -> Result<Option<u64>, BucketError> {
        let mut bucket = self.current(entries);
        if !entries.are_decided() || !has_same_rows(&bucket, before) {
            return Ok(None);
        }
        bucket.state.fence.get_or_insert(id);
        check_room(&self.name, entries)?;
        self.write(entry_fields(&bucket, entries), writes);
        Ok(bucket.state.fence)
    }

    /// Lifts this fence. Returns whether the bucket still had it.
    pub(super) fn lift(&self, fence: Option<u64>, entries: &dyn Entries, writes: &mut Writes) -> bool {
        let mut bucket = self.current(entries);
        let has_held = bucket.state.fence.take_if(|id| Some(*id) == fence).is_some();
        if has_held {
            self.write(entry_fields(&bucket, entries), writes);
        }
        has_held
    }

    /// Makes the change if the finding allows it. Its fence is lifted in any case.
    pub(super) fn finish(
        &self,
        found: &Finding,
        entries: &dyn Entries,
        writes: &mut Writes,
    ) -> Result<Step, BucketError> {
        let (current, was_fenced) = (self.current(entries), self.lift(found.fence, entries, writes));
        let defaults = self.defaults.of(entries);
        let (mut bucket, need) = (self.wanted(&current, &defaults)?, self.need(&current, &defaults)?);
        if bucket.holds_documents() && !entries.are_decided() {
            return Err(refused_merge("siblings or lww, until the upgrade of the cluster is finished"));
        }
        let may_have_filled = found.content == Content::Empty && !was_fenced && entries.are_decided();
        if need != Need::Nothing && (may_have_filled || !has_same_rows(&current, &found.of)) {
            return Ok(Step::Examine(current));
        }
        match (need, &found.content) {
            (Need::Nothing, _) | (Need::NothingToMove(_), Content::Empty) => {}
            (Need::NothingToMove(_), _) => bucket.state.resized_from = Some(current.first_n().n()),
            (Need::NoKey, content) => self.check_mode_change(&current, &bucket, content, &defaults)?,
        }
        if need != Need::Nothing && bucket.state.resized_from.is_none() || bucket.is_linearizable() {
            defaults.give_first_n(&mut bucket);
        }
        if need == Need::NoKey && entries.are_decided() && !mutant("keeps the generation") {
            reached("changes of the mode");
            bucket.state.generation = next_generation(current.state.generation, &bucket);
        }
        if bucket.mode != current.mode {
            bucket.state.accepted_loss = if bucket.is_linearizable() { self.last_loss } else { 0 };
        }
        bucket.state.feed_start = self.feed_start(&current, &bucket);
        bucket.state.fence.take_if(|_| was_fenced || need != Need::Nothing);
        let mut fields = entry_fields(&bucket, entries);
        if !entries.are_decided() {
            fields.extend(self.former_n(&current, &bucket, entries)?);
        } else if !fields.is_empty() {
            check_room(&self.name, entries)?;
        }
        self.write(fields, writes);
        Ok(if need == Need::NoKey && !entries.are_decided() { Step::Spreading(bucket) } else { Step::Done(bucket) })
    }

    /// A new generation begins a new period, because the deletes of the last one go with its rows. So does another `conflict`,
    /// because it changes what reads show without any write.
    fn feed_start(&self, current: &Bucket, wanted: &Bucket) -> Option<FeedStart> {
        let keep = wanted.keep_changes?;
        let goes_on =
            |_: &_| (current.state.generation, current.conflict) == (wanted.state.generation, wanted.conflict);
        Some(match current.keep_changes.zip(current.state.feed_start).filter(goes_on) {
            Some((before, since)) if before == keep => since,
            Some((before, since)) => {
                FeedStart { after_us: since.after_us.max(self.now_us.saturating_sub(before.after(0))), ..since }
            }
            None => FeedStart { began_us: self.now_us, after_us: self.now_us },
        })
    }

    fn check_mode_change(
        &self,
        current: &Bucket,
        wanted: &Bucket,
        content: &Content,
        defaults: &Defaults,
    ) -> Result<(), BucketError> {
        // Registers cannot be resized. So a bucket that was resized once must have its N before it becomes linearizable.
        let resized = self.resized.or(current.state.resized_from.map(Replication::from));
        // Until the topology names it, a resize of the default N would take it along.
        let is_parting = defaults.was_resized() && current.state.first_default.is_some() && self.resized.is_none();
        let moves = resized.is_some_and(|n| n != wanted.n.into() || current.n != wanted.n || is_parting);
        let bucket = self.name.clone();
        match content {
            Content::Key(key) => Err(BucketError::HoldsData { bucket, key: key.clone(), change: kind_of(wanted) }),
            Content::Unknown => Err(BucketError::MayHoldData),
            Content::Empty if moves && wanted.is_linearizable() => {
                Err(BucketError::Resized { bucket, n: wanted.n.get() })
            }
            Content::Empty => Ok(()),
        }
    }

    /// Below cluster version 7 there are no generations, so deleted registers stay on the replicas of their time. Refuses
    /// another N for them, and returns the field that remembers theirs.
    fn former_n(
        &self,
        current: &Bucket,
        wanted: &Bucket,
        entries: &dyn Entries,
    ) -> Result<Option<(String, Value)>, BucketError> {
        let noted = entries.value(&self.name).and_then(|entry| entry.parse::<Value>().ok()?[FORMER_N].as_u64());
        match noted.or(current.is_linearizable().then_some(current.n.get().into())) {
            Some(n) if !wanted.is_linearizable() => Ok(Some((FORMER_N.into(), n.into()))),
            Some(n) if n != u64::from(wanted.n.get()) => {
                let allowed = format!("{n}, as when the bucket was linearizable, until the upgrade is finished");
                Err(BucketError::Refused(vec![FieldError {
                    field: "n".into(),
                    value: wanted.n.get().to_string(),
                    allowed,
                }]))
            }
            _ => Ok(None),
        }
    }

    fn write(&self, fields: Map<String, Value>, writes: &mut Writes) {
        let has_entry = !fields.is_empty() || mutant("keeps the entries of reset buckets");
        writes.push((self.name.clone(), has_entry.then(|| Value::Object(fields).to_string())));
    }
}

/// Refuses a bucket without an entry if the catalogue is full.
pub(crate) fn check_room(name: &str, entries: &dyn Entries) -> Result<(), BucketError> {
    let most = if simulation::is_running() { SIMULATED_ENTRIES_MAX } else { ENTRIES_MAX };
    let has_room = entries.value(name).is_some() || entries.count() < most;
    if has_room { Ok(()) } else { Err(BucketError::TooMany(most)) }
}

/// The generation with which a bucket begins its new mode. The remainder by three is the mode, so two branches of the catalogue
/// never give different modes one generation (G25). Registers rank highest, because those of an ended generation are not kept.
pub(crate) fn next_generation(current: Generation, wanted: &Bucket) -> Generation {
    if mutant("counts generations") {
        return current.next();
    }
    let mode = if wanted.is_linearizable() { 2 } else { u32::from(wanted.holds_documents()) };
    Generation((current.0 - current.0 % 3).saturating_add(3 + mode))
}

/// The property that gives a bucket this one's kind, as the command line takes it.
pub(crate) fn kind_of(bucket: &Bucket) -> String {
    if bucket.is_linearizable() {
        return "mode=linearizable".into();
    }
    format!("conflict={}", json!(bucket.conflict).as_str().unwrap_or_default())
}

fn refused_merge(allowed: &str) -> BucketError {
    let (field, value) = ("conflict".into(), r#""merge""#.into());
    BucketError::Refused(vec![FieldError { field, value, allowed: allowed.into() }])
}

/// Whether a listing with either properties reads the same rows.
fn has_same_rows(one: &Bucket, other: &Bucket) -> bool {
    let rows =
        |bucket: &Bucket| (bucket.mode, bucket.n, bucket.first_n(), bucket.state.resized_from, bucket.state.generation);
    rows(one) == rows(other)
}
