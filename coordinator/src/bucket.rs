//! Bucket properties. They apply to requests that do not set them.
//!
//! The enums here contain only the values that this release implements. Any other value is refused with an error that
//! names it, so a bucket never promises what it does not do.

mod indexes;

use std::num::NonZeroU64;

use rondo_ring::{FirstN, ReplicationFactor, Topology};
use rondo_storage::engine::Durability;
use rondo_storage::store::kept::KeptSince;
use rondo_storage::store::{BlindPut, Footprint, Ttl, TtlError};
use rondo_storage::versions::{Conflict, Generation};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Map, Value};

use crate::consistency_level::{ConsistencyLevel, LevelUse};
use crate::traffic_limits::{TrafficLimits, integer};
pub use indexes::Indexes;

/// The nodes that may count towards R and W.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum QuorumKind {
    /// Only the key's N owners.
    #[default]
    Strict,
    /// The owners, and fallbacks in place of owners that cannot be reached.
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
    /// One owner for all clients. It needs a majority of all owners.
    #[default]
    Global,
    /// One owner in each site. Clients of different sites can both succeed.
    Regional,
}

/// The properties of one bucket, in the JSON shape of the public API. A linearizable bucket shows only those that it has.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Bucket {
    /// Owners of each key, 1 to 9. In a cluster with fewer nodes every node is an owner.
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
    /// Lifetime of a value whose PUT does not set one. In JSON a number of seconds, or null.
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
    /// The first N of the bucket, once `n` has changed while it held data. From then on, only a resize changes its owners.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resized_from: Option<ReplicationFactor>,
    /// The present generation.
    #[serde(skip_serializing_if = "is_first")]
    pub generation: Generation,
    /// A random number, while the bucket takes no writes because a node is finding out whether it is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<u64>,
    /// Since when its changes are kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_since: Option<KeptSince>,
    /// The last [loss](rondo_ring::Topology::last_loss) that does not close the bucket: an operator has accepted it, or the
    /// bucket became linearizable after it.
    #[serde(skip_serializing_if = "is_none_yet")]
    pub accepted_loss: u16,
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
        let Self { n, r, w, quorum, mode, conflict, blind_put, durability, ttl, max_siblings, .. } = *self;
        let conditions = Some(self.conditions).filter(|conditions| *conditions != Conditions::Global);
        let eventual = Eventual { r, w, quorum, conflict, blind_put, conditions, max_siblings };
        let eventual = (mode == Mode::Eventual).then_some(eventual);
        let lease_reads = self.is_linearizable().then_some(self.lease_reads);
        let limits = Some(self.limits).filter(TrafficLimits::are_set);
        let Self { quota, keep_changes, ref indexes, strict, .. } = *self;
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
    /// All fields, in the order in which they are shown.
    pub const FIELDS: [&str; 17] = [
        "n",
        "r",
        "w",
        "quorum",
        "mode",
        "conflict",
        "blind_put",
        "conditions",
        "durability",
        "ttl",
        "max_siblings",
        "lease_reads",
        "limits",
        "quota",
        "keep_changes",
        "indexes",
        "strict",
    ];
    /// The fields that a linearizable bucket does not have: a majority decides, and there are no siblings.
    const EVENTUAL_FIELDS: [&str; 7] = ["r", "w", "quorum", "conflict", "blind_put", "conditions", "max_siblings"];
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
            if let Err(allowed) = bucket.set(field, value) {
                errors.push(FieldError::new(field, value, allowed));
            }
        }
        for (field, level, usage) in [("r", bucket.r, LevelUse::Read), ("w", bucket.w, LevelUse::Write)] {
            let named = errors.iter().any(|e| e.field == field || e.field == "n");
            if let (false, Err(e)) = (named, level.check(bucket.n, usage)) {
                errors.push(FieldError { field: field.into(), value: level.to_string(), allowed: e.allowed });
            }
        }
        if bucket.mode == Mode::Linearizable {
            if self.is_linearizable() && self.n != bucket.n {
                let allowed = format!("{}: the N of a linearizable bucket cannot change", self.n.get());
                errors.push(FieldError { field: "n".into(), value: bucket.n.get().to_string(), allowed });
            }
            if fields.contains_key("durability") && bucket.durability != Durability::Fsync {
                errors.push(FieldError::new("durability", &fields["durability"], "\"fsync\" in a linearizable bucket"));
            }
            for field in Self::EVENTUAL_FIELDS.iter().filter(|field| fields.contains_key(**field)) {
                let allowed = format!(
                    "{field} only in eventual buckets; a linearizable bucket has n, mode, durability, ttl, \
                     lease_reads, limits, quota, keep_changes, indexes and strict"
                );
                errors.push(FieldError::new(field, &fields[*field], allowed));
            }
            let Self { n, mode, ttl, lease_reads, limits, quota, keep_changes, indexes, strict, state, .. } = bucket;
            let rest = Self::default();
            bucket = Self { n, mode, ttl, lease_reads, limits, quota, keep_changes, indexes, strict, state, ..rest };
        } else if fields.get("lease_reads").is_some_and(|value| boolean(value) != Some(false)) {
            errors.push(FieldError::new(
                "lease_reads",
                &fields["lease_reads"],
                "true or false in a linearizable bucket",
            ));
        } else {
            bucket.lease_reads = false;
        }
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

    /// The owners that must have a state of a key before a follower of the kept changes gets it: a majority, of the follower's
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

    /// Sets one field, or returns the allowed values.
    fn set(&mut self, field: &str, value: &Value) -> Result<(), String> {
        match field {
            "n" => self.n = number(value, 1, ReplicationFactor::MAX.into()).and_then(replicas)?,
            "r" => self.r = level(value, LevelUse::Read)?,
            "w" => self.w = level(value, LevelUse::Write)?,
            "quorum" => {
                self.quorum = keyword(value, &[("strict", QuorumKind::Strict), ("sloppy", QuorumKind::Sloppy)])?
            }
            "mode" => {
                self.mode = keyword(value, &[("eventual", Mode::Eventual), ("linearizable", Mode::Linearizable)])?
            }
            "conflict" => {
                self.conflict = keyword(
                    value,
                    &[("siblings", Conflict::Siblings), ("lww", Conflict::Lww), ("merge", Conflict::Merge)],
                )?;
            }
            "blind_put" => {
                self.blind_put = keyword(value, &[("overwrite", BlindPut::Overwrite), ("sibling", BlindPut::Sibling)])?;
            }
            "conditions" => {
                self.conditions =
                    keyword(value, &[("global", Conditions::Global), ("regional", Conditions::Regional)])?;
            }
            "durability" => {
                self.durability = keyword(value, &[("fsync", Durability::Fsync), ("interval", Durability::Interval)])?;
            }
            "ttl" => self.ttl = lifetime(value, "no expiry")?,
            "max_siblings" => self.max_siblings = number(value, 1, Self::SIBLINGS_MAX)?,
            "lease_reads" => self.lease_reads = boolean(value).ok_or("true, false")?,
            "limits" => self.limits = self.limits.changed(value)?,
            "quota" => self.quota = quota(value)?,
            "keep_changes" => self.keep_changes = lifetime(value, "none")?,
            "indexes" => self.indexes = indexes::parse(value)?,
            "strict" if value.is_null() => self.strict = None,
            "strict" => self.strict = Some(boolean(value).ok_or("true, false; null for the default")?),
            unknown => return Err(no_such_field(unknown)),
        }
        Ok(())
    }
}

fn number(value: &Value, min: u16, max: u16) -> Result<u16, String> {
    let inside = |n: &u64| (u64::from(min)..=u64::from(max)).contains(n);
    integer(value).filter(inside).map(|n| n as u16).ok_or_else(|| format!("{min} to {max}"))
}

fn boolean(value: &Value) -> Option<bool> {
    value.as_str().map_or(value.as_bool(), rondo_text::boolean)
}

fn replicas(n: u16) -> Result<ReplicationFactor, String> {
    u8::try_from(n).ok().and_then(|n| ReplicationFactor::new(n).ok()).ok_or_else(|| "1 to 9".into())
}

/// Reads a choice that is valid for some N. The caller checks it against this bucket's N once all fields are known.
fn level(value: &Value, usage: LevelUse) -> Result<ConsistencyLevel, String> {
    let most = ReplicationFactor::new(ReplicationFactor::MAX).expect("the maximum is in range");
    let parsed = match value {
        Value::String(text) => text.parse(),
        number => integer(number).map_or_else(|| number.to_string(), |whole| whole.to_string()).parse(),
    };
    let refused = |_| ConsistencyLevel::allowed(most, usage);
    let level: ConsistencyLevel = parsed.map_err(refused)?;
    level.check(most, usage).map_err(|e| e.allowed)?;
    Ok(level)
}

/// `null`: what that value means, for the error.
fn lifetime(value: &Value, null: &str) -> Result<Option<Ttl>, String> {
    let ttl = match value {
        Value::Null => return Ok(None),
        Value::String(text) => text.parse(),
        number => integer(number).ok_or(TtlError).and_then(Ttl::new),
    };
    ttl.map(Some).map_err(|allowed| format!("{allowed}; null for {null}"))
}

fn quota(value: &Value) -> Result<Option<NonZeroU64>, String> {
    if value.is_null() {
        return Ok(None);
    }
    let bytes = value.as_str().map_or_else(|| integer(value), rondo_text::size).and_then(NonZeroU64::new);
    bytes.map(Some).ok_or_else(|| "a positive number of bytes, or a size such as 500MB or 10GiB; null for none".into())
}

fn keyword<T: Copy>(value: &Value, words: &[(&str, T)]) -> Result<T, String> {
    let sent = value.as_str().map(rondo_text::word);
    let found = words.iter().find(|(word, _)| sent.as_deref() == Some(word)).map(|(_, meaning)| *meaning);
    found.ok_or_else(|| words.iter().map(|(word, _)| format!("{word:?}")).collect::<Vec<_>>().join(", "))
}

fn no_such_field(field: &str) -> String {
    // `W` is `w`, and no more like `n` than any other letter.
    let lower = field.to_lowercase();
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
