//! Bucket properties, such as N, R, W and the TTL. They apply to every request that does not set its own values.
//!
//! Clients read and change a [`Bucket`] as JSON, and the catalogue stores the same JSON. [`Bucket::changed`] validates a
//! change. The enums here contain only the values that this release implements. Any other value is refused with an error
//! that names it, so a bucket never promises what it does not do.
//!
//! To add a property, give [`Bucket`] a field. The compiler then asks for its default, its place in the JSON
//! (`bucket/json.rs`), and its row in the table in `bucket/properties.rs`.
//!
//! A bucket's *kind* follows from `mode` and `conflict`: siblings, last writer wins, documents or linearizable. Some
//! properties exist only in some kinds. A *level* is a value of R or W.
//!
//! The catalogue also keeps a `BucketState`, which clients do not see. Much of it concerns two ways to change a bucket
//! that holds data. A *resize* changes N by moving replicas. A *conversion* (`rondo bucket convert`) writes all keys
//! anew, to change the kind or a linearizable bucket's N, and *closes* the bucket to clients for some of that time.

mod indexes;
mod json;
mod kind;
mod levels;
mod properties;
mod values;

use std::num::NonZeroU64;

use rondo_ring::{FirstN, ReplicationFactor, Topology};
use rondo_storage::engine::Durability;
use rondo_storage::store::feed::FeedStart;
use rondo_storage::store::{BlindPut, Footprint, Ttl};
use rondo_storage::versions::{Conflict, Generation, Round};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::consistency_level::{ConsistencyLevel, LevelUse};
use crate::conversion::Conversion;
use crate::traffic_limits::TrafficLimits;
pub use indexes::Indexes;
pub use kind::BucketKind;
pub use levels::RequestedLevel;
pub use properties::Property;

/// The nodes that may count towards R and W.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum QuorumKind {
    /// Only the key's N replicas.
    #[default]
    Strict,
    /// The replicas, and fallbacks in place of replicas that cannot be reached.
    Sloppy,
}

/// The ordering guarantee between requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Quorums and causal contexts.
    #[default]
    Eventual,
    /// Each key is a register, and a majority agrees on every change ([`register`](crate::register)).
    Linearizable,
}

/// Which replica evaluates the condition of a write with `local-quorum`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Conditions {
    /// One replica for all clients. It needs a majority of all replicas.
    #[default]
    Global,
    /// One replica in each site. Clients of different sites can both succeed.
    Regional,
}

/// The properties of one bucket, in the JSON shape of the public API. A linearizable bucket shows only those that it has.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Bucket {
    /// Replicas of each key, 1 to 9. In a cluster with fewer nodes every node is a replica.
    pub n: ReplicationFactor,
    /// R of a read that does not set it.
    pub r: ConsistencyLevel,
    /// W of a write that does not set it.
    pub w: ConsistencyLevel,
    /// The nodes that count towards R and W.
    pub quorum: QuorumKind,
    /// The ordering guarantee between requests.
    pub mode: Mode,
    /// How concurrent writes are resolved.
    pub conflict: Conflict,
    /// What a write without a context replaces.
    pub blind_put: BlindPut,
    /// Which replica evaluates conditions. The JSON omits the default, because earlier releases do not know the field.
    pub conditions: Conditions,
    /// When a write counts as durable.
    #[serde(deserialize_with = "json::deserialize_durability")]
    pub durability: Durability,
    /// TTL of a value whose PUT does not set one. In JSON a number of seconds, or null.
    pub ttl: Option<Ttl>,
    /// The maximum number of live versions of a key, 1 to 1,000. A write that would leave more is refused.
    pub max_siblings: u16,
    /// Whether the leader of a linearizable bucket's keys answers reads from its own copy.
    pub lease_reads: bool,
    /// Limits on the traffic of the bucket.
    pub limits: TrafficLimits,
    /// The size in bytes from which the bucket refuses writes that could grow it. Each key counts once, whatever N is.
    pub quota: Option<NonZeroU64>,
    /// How long the change feed keeps changes for watches that resume. In JSON a number of seconds, or null.
    pub keep_changes: Option<Ttl>,
    /// The indexes of JSON fields.
    pub indexes: Indexes,
    /// Whether likely mistakes in requests get a 400 instead of a warning. Unrelated to strict quorums. `None` if
    /// neither the bucket nor the defaults set it.
    pub strict: Option<bool>,
    /// Internal state, which only nodes set. Clients do not see it.
    #[serde(skip)]
    pub state: BucketState,
}

/// The internal state that the catalogue keeps for a bucket, in addition to its properties.
///
/// A node derives the fields that serde skips when it reads the bucket's entry in the catalogue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BucketState {
    /// Whether a client has set properties since they were last reset. The other fields survive a reset.
    #[serde(skip)]
    pub has_properties: bool,
    /// Whether the bucket keeps its N when the cluster's default changes.
    #[serde(skip)]
    pub has_own_n: bool,
    /// Whether it keeps its R and W when the defaults change. They are a pair, because reads must overlap writes.
    #[serde(skip)]
    pub has_own_levels: bool,
    /// Whether it keeps its `strict` when the default changes.
    #[serde(skip)]
    pub has_own_strict: bool,
    /// Set if the bucket takes part in the resizes of the default N. The value is the N from which those start: the
    /// default with which the cluster was bootstrapped. See `Bucket::first_n`.
    #[serde(skip)]
    pub first_default: Option<ReplicationFactor>,
    /// The N with which the bucket began. It is saved here when `n` first changes while the bucket has data. From then
    /// on, only a resize changes its replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resized_from: Option<ReplicationFactor>,
    /// The current generation, which rises with each change of mode.
    #[serde(skip_serializing_if = "is_first")]
    pub generation: Generation,
    /// Set to a random number while writes are paused, so that a node can find out whether the bucket is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<u64>,
    /// Where the bucket's change feed begins.
    #[serde(rename = "kept_since", skip_serializing_if = "Option::is_none")]
    pub feed_start: Option<FeedStart>,
    /// The number of the last [loss](rondo_ring::Topology::last_loss) that does not block the bucket.
    ///
    /// A *loss* is a disaster recovery that has given up a majority of the replicas of some keys. Losses are numbered
    /// in order. A linearizable bucket refuses requests after one, until an operator accepts it. Losses from before the
    /// bucket became linearizable do not count.
    #[serde(skip_serializing_if = "is_zero")]
    pub accepted_loss: u16,
    /// The conversion that is under way.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conversion: Option<Conversion>,
    /// When the last conversion ended, in µs since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub converted_us: Option<u64>,
    /// When the last conversion to a higher N closed the bucket, in µs since 1970. The added replicas have no receipts
    /// from before then, so they cannot recognise older retries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub widened_us: Option<u64>,
    /// The most keys that were lost when an operator cancelled the last conversion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_keys: Option<u64>,
    /// The lowest round for the bucket's leaders. It is above every round from before a conversion, so that ETags do
    /// not go back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_round: Option<Round>,
}

impl BucketState {
    /// Whether the bucket refuses clients, because it is being converted.
    pub fn is_closed(&self) -> bool {
        self.conversion.is_some_and(|conversion| conversion.closes_bucket())
    }
}

fn is_zero(number: &u16) -> bool {
    *number == 0
}

fn is_first(generation: &Generation) -> bool {
    *generation == Generation::FIRST
}

impl Default for Bucket {
    fn default() -> Self {
        Self {
            n: ReplicationFactor::new(3).expect("3 is from 1 to 9"),
            r: ConsistencyLevel::Quorum,
            w: ConsistencyLevel::Quorum,
            quorum: QuorumKind::Strict,
            mode: Mode::Eventual,
            conflict: Conflict::Siblings,
            blind_put: BlindPut::Overwrite,
            conditions: Conditions::Global,
            durability: Durability::Fsync,
            ttl: None,
            max_siblings: 100,
            lease_reads: false,
            limits: TrafficLimits::default(),
            quota: None,
            keep_changes: None,
            indexes: Indexes::new(),
            strict: None,
            state: BucketState::default(),
        }
    }
}

/// An invalid field in a bucket's properties. No field was changed.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq, Serialize)]
#[error("{field}: {value} is not allowed; allowed: {allowed}")]
pub struct FieldError {
    /// The name of the field as it was sent.
    pub field: String,
    /// The value as JSON, cut to 100 characters.
    pub value: String,
    /// The allowed values, as text for people. For an unknown field also the name that was probably meant.
    pub allowed: String,
}

impl FieldError {
    /// Creates the error for a value that is not allowed in this field.
    pub fn new(field: &str, value: &Value, allowed: impl Into<String>) -> Self {
        const VALUE_CHARS_MAX: usize = 100;
        let value = value.to_string().chars().take(VALUE_CHARS_MAX).collect();
        Self { field: field.into(), value, allowed: allowed.into() }
    }
}

impl Bucket {
    /// The names of all properties.
    pub const FIELDS: &[&str] = properties::NAMES;
    /// The highest value of `max_siblings`.
    pub const SIBLINGS_MAX: u16 = 1_000;

    /// Returns the default properties with the given fields changed.
    pub fn parse(fields: &Map<String, Value>) -> Result<Self, Vec<FieldError>> {
        Self::default().changed(fields)
    }

    /// Returns these properties with the given fields changed. If a field is unknown or invalid, nothing is changed and
    /// the errors name every such field.
    pub fn changed(&self, fields: &Map<String, Value>) -> Result<Self, Vec<FieldError>> {
        let mut bucket = self.clone();
        let mut errors: Vec<FieldError> = Vec::new();

        for (field, value) in fields {
            let result = match Property::named(field) {
                Some(property) => property.set(&mut bucket, value),
                None => Err(describe_known_fields(field)),
            };
            if let Err(allowed) = result {
                errors.push(FieldError::new(field, value, allowed));
            }
        }

        // The remaining rules involve several properties, so they apply once all fields are set. First, an R or W of
        // `strong` becomes a level that overlaps the other one.
        bucket.resolve_strong(fields);
        bucket.check_levels(fields, &mut errors);

        if bucket.is_linearizable() {
            bucket.check_linearizable(self, fields, &mut errors);
            bucket.durability = Durability::Fsync;
        }

        // A property that only other kinds of bucket have is refused if the client sets it, and otherwise reset.
        errors.extend(bucket.refuse_other_kinds(fields));
        bucket.reset_other_kinds();

        if errors.is_empty() { Ok(bucket) } else { Err(errors) }
    }

    /// Adds an error for R or W if it does not fit the bucket's N. `fields` are the fields that were just changed.
    fn check_levels(&self, fields: &Map<String, Value>, errors: &mut Vec<FieldError>) {
        for (field, level, usage) in [("r", self.r, LevelUse::Read), ("w", self.w, LevelUse::Write)] {
            // If the level or N has been refused, this check would see the old value instead of the requested one.
            let is_already_refused = errors.iter().any(|error| error.field == field || error.field == "n");
            if is_already_refused {
                continue;
            }

            // A linearizable bucket has no R or W, so a level that is left over from before is about to be reset.
            if self.is_linearizable() && !fields.contains_key(field) {
                continue;
            }

            if let Err(error) = level.check(self.n, usage) {
                errors.push(FieldError { field: field.into(), value: level.to_string(), allowed: error.allowed });
            }
        }
    }

    /// Adds errors for the changes that a linearizable bucket does not allow. `before` has the previous properties.
    fn check_linearizable(&self, before: &Self, fields: &Map<String, Value>, errors: &mut Vec<FieldError>) {
        // Registers cannot be resized in place.
        if before.is_linearizable() && before.n != self.n {
            let allowed =
                format!("{}: only `rondo bucket convert` changes the N of a linearizable bucket", before.n.get());
            errors.push(FieldError { field: "n".into(), value: self.n.get().to_string(), allowed });
        }

        if let Some(requested) = fields.get("durability")
            && self.durability != Durability::Fsync
        {
            errors.push(FieldError::new("durability", requested, "\"fsync\" in a linearizable bucket"));
        }
    }

    /// The N with which the bucket began. Requests carry this N instead of `n`, which is only what the operator has
    /// asked for.
    ///
    /// Say a bucket was created with N=3, has data, and is changed to `n=5`. Its first N stays 3. The topology records
    /// the resize and its progress, and [`Topology::replication`](rondo_ring::Topology::replication) derives the
    /// current N from both.
    pub fn first_n(&self) -> FirstN {
        match self.state.first_default {
            Some(n) => FirstN::Default(n),
            None => FirstN::Own(self.state.resized_from.unwrap_or(self.n)),
        }
    }

    /// Whether requests go to the bucket's keys as registers.
    pub fn is_linearizable(&self) -> bool {
        self.mode == Mode::Linearizable
    }

    /// Whether the bucket refuses requests, because a recovery has given up most copies of some registers. A counter
    /// that is stored in such a register could go back, and a lock that is held could seem to be free.
    pub fn is_blocked_by_loss(&self, topology: &Topology) -> bool {
        self.is_linearizable() && topology.last_loss(self.n) > self.state.accepted_loss
    }

    /// Whether reads and writes stay in their client's site, unless they set their own R or W.
    pub fn is_local(&self) -> bool {
        self.r == ConsistencyLevel::LocalQuorum && self.w == ConsistencyLevel::LocalQuorum
    }

    /// The replicas that must have a write before a client that follows the change feed is told of it.
    ///
    /// This is a majority of all replicas, or a majority in the client's site if the bucket's requests need no other site.
    pub fn follower_quorum(&self) -> ConsistencyLevel {
        // `at_least_quorum` returns `LocalQuorum` if W is `local-quorum` or `each-quorum`, and R does not already ask
        // for a majority of all replicas.
        match self.r.at_least_quorum(self.n, self.w) {
            ConsistencyLevel::LocalQuorum if !self.is_linearizable() => ConsistencyLevel::LocalQuorum,
            _ => ConsistencyLevel::Quorum,
        }
    }

    /// Whether a likely mistake in a request is refused. Otherwise it gets a warning.
    pub fn is_strict(&self) -> bool {
        self.strict == Some(true)
    }

    /// The overhead that each key counts towards the quota, in addition to its versions.
    pub fn footprint(&self) -> Footprint {
        Footprint::new(self.indexes.len(), self.keep_changes.is_some())
    }

    /// Whether the values are documents.
    pub fn holds_documents(&self) -> bool {
        self.conflict == Conflict::Merge
    }

    /// Whether objects are stored alike under both properties. If not, a change between them needs an empty bucket.
    pub fn stores_like(&self, other: &Self) -> bool {
        self.mode == other.mode && self.holds_documents() == other.holds_documents()
    }
}

/// Returns the advice for a client that has sent an unknown field.
fn describe_known_fields(unknown: &str) -> String {
    let lowercase = unknown.to_lowercase();
    let fields = Bucket::FIELDS.join(", ");

    if matches!(&*lowercase, "kind" | "type" | "consistency" | "consistent") {
        return format!("choose the kind with mode=linearizable or conflict=merge. The fields are {fields}");
    }

    let suggestion = match similar_field(&lowercase) {
        Some(known) => format!("did you mean {known:?}? "),
        None => String::new(),
    };
    format!("{suggestion}The fields are {fields}")
}

/// Returns the property whose name is closest to a lowercase name, if it is close enough to be a typo.
fn similar_field(unknown: &str) -> Option<&'static str> {
    let distance_to = |known: &str| strsim::damerau_levenshtein(known, unknown);
    let closest = Bucket::FIELDS.iter().copied().min_by_key(|known| distance_to(known))?;
    let distance = distance_to(closest);

    let is_close = distance <= 2.max(closest.len() / 3);
    // Any single letter is one edit away from `n`, which does not make it a typo of `n`.
    let has_something_in_common = distance < unknown.chars().count();

    if is_close && has_something_in_common { Some(closest) } else { None }
}

#[cfg(test)]
mod tests;
