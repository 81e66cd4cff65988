//! Bucket properties. They apply to requests that do not set them.
//!
//! The enums here contain only the values that this release implements. Any other value is refused with an error that
//! names it, so a bucket never promises what it does not do.
//!
//! To add a property, give [`Bucket`] a field. The compiler then asks for its default, its place in the JSON, and its row
//! in the table in `properties.rs`.

mod indexes;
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
use serde::{Deserialize, Serialize, Serializer};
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

/// Who judges the condition of a write with `local-quorum`.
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
    /// Who judges conditions. The default is not shown, because earlier releases do not know the field.
    pub conditions: Conditions,
    /// When a write counts as durable.
    #[serde(deserialize_with = "durability_word::deserialize")]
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
    /// How long a watch can go on after an id without a gap. In JSON a number of seconds, or null.
    pub keep_changes: Option<Ttl>,
    /// The indexes of JSON fields.
    pub indexes: Indexes,
    /// Whether likely mistakes are refused. `None` if neither the bucket nor the defaults set it.
    pub strict: Option<bool>,
    /// What only nodes set. Clients do not see it.
    #[serde(skip)]
    pub state: BucketState,
}

/// What the catalogue has of a bucket beside its properties.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BucketState {
    /// Whether a client has set properties since the last reset. The other fields outlast a reset.
    #[serde(skip)]
    pub has_properties: bool,
    /// Whether its N stays when the default changes.
    #[serde(skip)]
    pub has_own_n: bool,
    /// The same for R and W. They are a pair, because a read must meet the writes.
    #[serde(skip)]
    pub has_own_levels: bool,
    /// The same for `strict`.
    #[serde(skip)]
    pub has_own_strict: bool,
    /// If the bucket began with the default N: the N with which the cluster was founded.
    #[serde(skip)]
    pub first_default: Option<ReplicationFactor>,
    /// The first N of the bucket, once `n` has changed while it held data. From then on, only a resize changes its replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resized_from: Option<ReplicationFactor>,
    /// The present generation.
    #[serde(skip_serializing_if = "is_first")]
    pub generation: Generation,
    /// A random number, while the bucket takes no writes because a node is finding out whether it is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<u64>,
    /// Since when its changes are kept.
    #[serde(rename = "kept_since", skip_serializing_if = "Option::is_none")]
    pub feed_start: Option<FeedStart>,
    /// The last [loss](rondo_ring::Topology::last_loss) that does not close the bucket: an operator has accepted it, or the
    /// bucket became linearizable after it.
    #[serde(skip_serializing_if = "is_none_yet")]
    pub accepted_loss: u16,
    /// The conversion that is under way.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conversion: Option<Conversion>,
    /// When the last conversion ended, in µs since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub converted_us: Option<u64>,
    /// When the last conversion to a higher N closed the bucket, in µs since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub widened_us: Option<u64>,
    /// The most keys that were lost when an operator cancelled the last conversion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_keys: Option<u64>,
    /// A round above those of all registers that the bucket had before a conversion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_round: Option<Round>,
}

impl BucketState {
    /// Whether the bucket refuses clients, because it is being converted.
    pub fn is_closed(&self) -> bool {
        self.conversion.is_some_and(|conversion| conversion.closes_bucket())
    }
}

fn is_none_yet(loss: &u16) -> bool {
    *loss == 0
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

impl Serialize for Bucket {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Shown<'a> {
            n: ReplicationFactor,
            #[serde(flatten)]
            eventual: Option<Eventual>,
            mode: Mode,
            #[serde(serialize_with = "durability_word::serialize")]
            durability: Durability,
            ttl: Option<Ttl>,
            #[serde(skip_serializing_if = "Option::is_none")]
            lease_reads: Option<bool>,
            #[serde(skip_serializing_if = "Option::is_none")]
            limits: Option<TrafficLimits>,
            #[serde(skip_serializing_if = "Option::is_none")]
            quota: Option<NonZeroU64>,
            #[serde(skip_serializing_if = "Option::is_none")]
            keep_changes: Option<Ttl>,
            #[serde(skip_serializing_if = "Indexes::is_empty")]
            indexes: &'a Indexes,
            #[serde(skip_serializing_if = "Option::is_none")]
            strict: Option<bool>,
        }
        #[derive(Serialize)]
        struct Eventual {
            r: ConsistencyLevel,
            w: ConsistencyLevel,
            quorum: QuorumKind,
            conflict: Conflict,
            blind_put: BlindPut,
            #[serde(skip_serializing_if = "Option::is_none")]
            conditions: Option<Conditions>,
            max_siblings: u16,
        }

        // Without `..`, so that a new property does not compile until it is shown. The catalogue stores this JSON.
        let Self {
            n,
            r,
            w,
            quorum,
            mode,
            conflict,
            blind_put,
            conditions,
            durability,
            ttl,
            max_siblings,
            lease_reads,
            limits,
            quota,
            keep_changes,
            ref indexes,
            strict,
            state: _,
        } = *self;

        let conditions = Some(conditions).filter(|conditions| *conditions != Conditions::Global);
        let eventual = Eventual { r, w, quorum, conflict, blind_put, conditions, max_siblings };
        let eventual = (mode == Mode::Eventual).then_some(eventual);
        let lease_reads = self.is_linearizable().then_some(lease_reads);
        let limits = Some(limits).filter(TrafficLimits::are_set);
        Shown { n, eventual, mode, durability, ttl, lease_reads, limits, quota, keep_changes, indexes, strict }
            .serialize(serializer)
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
    /// The refusal of this value.
    pub fn new(field: &str, value: &Value, allowed: impl Into<String>) -> Self {
        Self { field: field.into(), value: value.to_string().chars().take(100).collect(), allowed: allowed.into() }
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
                None => Err(no_such_field(field)),
            };
            if let Err(allowed) = result {
                errors.push(FieldError::new(field, value, allowed));
            }
        }

        bucket.resolve_strong(fields);
        for (field, level, usage) in [("r", bucket.r, LevelUse::Read), ("w", bucket.w, LevelUse::Write)] {
            let is_named = errors.iter().any(|e| e.field == field || e.field == "n");
            let is_dropped = bucket.is_linearizable() && !fields.contains_key(field);
            if !is_named
                && !is_dropped
                && let Err(e) = level.check(bucket.n, usage)
            {
                errors.push(FieldError { field: field.into(), value: level.to_string(), allowed: e.allowed });
            }
        }

        if bucket.is_linearizable() {
            if self.is_linearizable() && self.n != bucket.n {
                let allowed =
                    format!("{}: only `rondo bucket convert` changes the N of a linearizable bucket", self.n.get());
                errors.push(FieldError { field: "n".into(), value: bucket.n.get().to_string(), allowed });
            }
            if fields.contains_key("durability") && bucket.durability != Durability::Fsync {
                errors.push(FieldError::new("durability", &fields["durability"], "\"fsync\" in a linearizable bucket"));
            }
            bucket.durability = Durability::Fsync;
        }

        errors.extend(bucket.refuse_other_kinds(fields));
        bucket.reset_other_kinds();
        if errors.is_empty() { Ok(bucket) } else { Err(errors) }
    }

    /// The N with which the bucket began. Requests carry it, and [`Topology::replication`](rondo_ring::Topology::replication)
    /// returns the N in force.
    pub fn first_n(&self) -> FirstN {
        self.state.first_default.map_or(FirstN::Own(self.state.resized_from.unwrap_or(self.n)), FirstN::Default)
    }

    /// Whether requests go to the bucket's keys as registers.
    pub fn is_linearizable(&self) -> bool {
        self.mode == Mode::Linearizable
    }

    /// Whether the bucket refuses requests, because a recovery has given up most copies of some registers. Their counters
    /// could go back, and their locks could seem to be free.
    pub fn is_lost(&self, topology: &Topology) -> bool {
        self.is_linearizable() && topology.last_loss(self.n) > self.state.accepted_loss
    }

    /// Whether reads and writes stay in their client's site, unless they set their own R or W.
    pub fn is_local(&self) -> bool {
        [self.r, self.w] == [ConsistencyLevel::LocalQuorum; 2]
    }

    /// The replicas that must have a state of a key before a follower of the kept changes gets it: a majority, of the follower's
    /// site if the bucket's requests need no other.
    pub fn follower_quorum(&self) -> ConsistencyLevel {
        match self.r.at_least_quorum(self.n, self.w) {
            ConsistencyLevel::LocalQuorum if !self.is_linearizable() => ConsistencyLevel::LocalQuorum,
            _ => ConsistencyLevel::Quorum,
        }
    }

    /// Whether a likely mistake in a request is refused. Otherwise it gets a warning.
    pub fn is_strict(&self) -> bool {
        self.strict == Some(true)
    }

    /// What a key counts towards the quota, besides its versions.
    pub fn footprint(&self) -> Footprint {
        Footprint::new(self.indexes.len(), self.keep_changes.is_some())
    }

    /// Whether the values are documents.
    pub fn holds_documents(&self) -> bool {
        self.conflict == Conflict::Merge
    }

    /// Whether objects are stored alike under both properties. If not, a change between them needs an empty bucket.
    pub fn stores_like(&self, other: &Self) -> bool {
        (self.mode, self.holds_documents()) == (other.mode, other.holds_documents())
    }
}

fn no_such_field(field: &str) -> String {
    let lower = field.to_lowercase();
    if matches!(&*lower, "kind" | "type" | "consistency" | "consistent") {
        let fields = Bucket::FIELDS.join(", ");
        return format!("choose the kind with mode=linearizable or conflict=merge. The fields are {fields}");
    }

    // `W` is `w`, and no more like `n` than any other letter.
    let distance = |known: &&&str| strsim::damerau_levenshtein(known, &lower);
    let is_near = |known: &&&str| distance(known) <= 2.max(known.len() / 3) && distance(known) < lower.chars().count();
    let near = Bucket::FIELDS.iter().min_by_key(distance).filter(is_near);
    let meant = near.map(|known| format!("did you mean {known:?}? ")).unwrap_or_default();
    format!("{meant}The fields are {}", Bucket::FIELDS.join(", "))
}

/// Serialization of `Durability` as a word in a bucket's JSON.
mod durability_word {
    use rondo_storage::engine::Durability;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum DurabilityName {
        Fsync,
        Interval,
    }

    pub(super) fn serialize<S: Serializer>(durability: &Durability, serializer: S) -> Result<S::Ok, S::Error> {
        let name = match durability {
            Durability::Fsync => DurabilityName::Fsync,
            Durability::Interval => DurabilityName::Interval,
        };
        name.serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Durability, D::Error> {
        Ok(match DurabilityName::deserialize(deserializer)? {
            DurabilityName::Fsync => Durability::Fsync,
            DurabilityName::Interval => Durability::Interval,
        })
    }
}

#[cfg(test)]
mod tests;
