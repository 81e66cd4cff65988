//! The default N, R, W and `strict`, and the buckets that follow them (docs/decisions/0051-changing-the-defaults.md).
//! The default `compatibility` is for the whole cluster: no bucket has its own.

use std::collections::BTreeSet;
use std::sync::Arc;

use rondo_coordinator::{Bucket, BucketState, ConsistencyLevel, FieldError, LevelUse};
use rondo_gossip::catalogue::Entries;
use rondo_ring::{Compatibility, FirstN, Places, ReplicationFactor, Topology};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The name of their entry in the catalogue. No bucket has it.
pub(crate) const ENTRY: &str = "buckets:defaults";

const ALLOWED_FIELDS: &str = "the fields n, r, w, strict and compatibility";

/// What an operator has chosen. The entry is never removed.
#[derive(Serialize, Deserialize)]
struct Entry {
    n: ReplicationFactor,
    r: ConsistencyLevel,
    w: ConsistencyLevel,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    strict: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    compatibility: Option<Compatibility>,
    #[serde(flatten)]
    history: History,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct History {
    /// Whether N was ever another one than that of the founders.
    was_resized: bool,
    /// The regions that had places when N was last chosen.
    regions: BTreeSet<String>,
}

/// The properties of the buckets that have none of their own.
#[derive(Clone, Debug)]
pub struct Defaults {
    bucket: Arc<Bucket>,
    /// `None` until an operator chooses one.
    compatibility: Option<Compatibility>,
    history: History,
}

impl Defaults {
    /// The properties whose defaults can change.
    pub const FIELDS: [&str; 4] = ["n", "r", "w", "strict"];
    /// The name of the default that is no property of a bucket.
    pub(crate) const COMPATIBILITY: &str = "compatibility";

    /// Those of a cluster that was founded with these properties.
    pub(crate) fn bootstrapped(mut bucket: Bucket) -> Self {
        bucket.state.first_default = Some(bucket.n);
        Self { bucket: Arc::new(bucket), compatibility: None, history: History::default() }
    }

    /// Those of the same cluster in these entries.
    pub(crate) fn of(&self, entries: &dyn Entries) -> Self {
        match entries.value(ENTRY).and_then(|text| serde_json::from_str(text).ok()) {
            Some(Entry { n, r, w, strict, compatibility, history }) => {
                Self { bucket: Arc::new(Bucket { n, r, w, strict, ..self.bootstrap_record() }), compatibility, history }
            }
            None => Self::bootstrapped(self.bootstrap_record()),
        }
    }

    /// The properties of a bucket without an entry.
    pub fn bucket(&self) -> &Arc<Bucket> {
        &self.bucket
    }

    /// The release whose results the cluster gives: the operator's choice, or else what it gave before its upgrade.
    pub fn compatibility(&self, topology: &Topology) -> Compatibility {
        self.compatibility.unwrap_or_else(|| topology.compatibility())
    }

    /// The defaults with which the cluster was founded.
    pub(crate) fn bootstrap_record(&self) -> Bucket {
        let quorum = ConsistencyLevel::Quorum;
        Bucket { n: self.bucket.first_n().n(), r: quorum, w: quorum, strict: None, ..Bucket::clone(&self.bucket) }
    }

    /// Whether N was ever another one than that of the founders.
    pub(crate) fn was_resized(&self) -> bool {
        self.history.was_resized
    }

    /// Whether an operator has decided where buckets are kept: N reaches a second region, or was set while these regions had places.
    pub fn are_chosen_for(&self, places: &Places) -> bool {
        places.of_bucket(self.bucket.n).iter().len() > 1
            || places.iter().all(|(region, _)| self.history.regions.contains(region))
    }

    /// Gives a bucket the defaults of what it has not set.
    pub fn applied_to(&self, mut bucket: Bucket) -> Bucket {
        if !bucket.state.has_own_n {
            bucket.n = self.bucket.n;
        }
        if !bucket.state.has_own_strict {
            bucket.strict = self.bucket.strict;
        }
        if !bucket.state.has_own_levels && !bucket.is_linearizable() {
            [bucket.r, bucket.w] = [self.bucket.r, self.bucket.w].map(|level| self.level_for(bucket.n, level));
        }
        bucket
    }

    /// A default level in a bucket with this N. A number is meant for the default N, so for another one it becomes a word.
    fn level_for(&self, n: ReplicationFactor, level: ConsistencyLevel) -> ConsistencyLevel {
        let level = if n == self.bucket.n { level } else { level.for_any_n(self.bucket.n) };
        level.check(n, LevelUse::Write).unwrap_or(ConsistencyLevel::All)
    }

    /// Returns a bucket with these fields changed. `null` lets N, R and W, or `strict` follow the defaults again.
    pub(crate) fn change_bucket(
        &self,
        current: &Bucket,
        fields: &Map<String, Value>,
    ) -> Result<Bucket, Vec<FieldError>> {
        let follows = |name: &str| fields.get(name) == Some(&Value::Null) && !current.is_linearizable();
        let mut given = fields.clone();
        given.retain(|name, _| !(Self::FIELDS.contains(&name.as_str()) && follows(name)));
        let is_own = |names: &[&str], was_own: bool| {
            names.iter().any(|name| given.contains_key(*name)) || was_own && !names.iter().any(|name| follows(name))
        };
        let has_own_n = is_own(&["n"], current.state.has_own_n);
        let has_own_levels = is_own(&["r", "w"], current.state.has_own_levels);
        // The defaults of R and W are set at the end, when N is known.
        let level = |name, own| if has_own_levels && !follows(name) { own } else { ConsistencyLevel::Quorum };
        let n = if has_own_n { current.n } else { self.bucket.n };
        let mut bucket =
            Bucket { n, r: level("r", current.r), w: level("w", current.w), ..current.clone() }.changed(&given)?;
        for (name, own, default) in [("r", &mut bucket.r, self.bucket.r), ("w", &mut bucket.w, self.bucket.w)] {
            if follows(name) && bucket.mode == current.mode {
                *own = self.level_for(bucket.n, default);
            }
        }
        bucket.resolve_strong(&given);

        let has_own_levels = has_own_levels && !bucket.is_linearizable();
        let needs_its_n = bucket.is_linearizable() || has_own_levels && has_a_number(&bucket);
        if needs_its_n && follows("n") {
            let allowed = "a number, if the bucket is linearizable, or if its r or w is a number";
            return Err(vec![FieldError::new("n", &Value::Null, allowed)]);
        }
        let has_own_strict = fields.get("strict").map_or(current.state.has_own_strict, |value| !value.is_null());
        bucket.state =
            BucketState { has_own_n: has_own_n || needs_its_n, has_own_levels, has_own_strict, ..bucket.state };
        Ok(self.applied_to(bucket))
    }

    /// The first N that a bucket gets while it is empty. As long as the default N has never changed, that number stands for
    /// the default, as it does for release 0.3.0.
    pub(crate) fn first_n_of(&self, bucket: &Bucket) -> FirstN {
        let has_default = !bucket.state.has_own_n || !self.was_resized() && bucket.n == self.bucket.n;
        if has_default && !bucket.is_linearizable() { self.bucket.first_n() } else { FirstN::Own(bucket.n) }
    }

    /// Lets a bucket without rows begin anew with its present N.
    pub(crate) fn give_first_n(&self, bucket: &mut Bucket) {
        let first = self.first_n_of(bucket);
        bucket.state.first_default = matches!(first, FirstN::Default(_)).then_some(first.n());
    }

    /// Returns the defaults with these fields changed, in a cluster with these places.
    pub fn changed(&self, fields: &Map<String, Value>, places: &Places) -> Result<Self, Vec<FieldError>> {
        let mut fields = fields.clone();
        let compatibility = match fields.remove(Self::COMPATIBILITY) {
            None => self.compatibility,
            Some(value) => Some(parse_compatibility(&value)?),
        };

        let others = fields.iter().filter(|(name, _)| !Self::FIELDS.contains(&name.as_str()));
        let errors = Vec::from_iter(others.map(|(name, value)| FieldError::new(name, value, ALLOWED_FIELDS)));
        if !errors.is_empty() {
            return Err(errors);
        }
        let (bucket, mut history) = (self.bucket.changed(&fields)?, self.history.clone());
        history.was_resized |= bucket.n != self.bucket.n;
        if fields.contains_key("n") {
            history.regions = places.iter().map(|(region, _)| region.into()).collect();
        }
        Ok(Self { bucket: Arc::new(bucket), compatibility, history })
    }

    pub(crate) fn entry(&self) -> (String, Option<String>) {
        let Bucket { n, r, w, strict, .. } = *self.bucket;
        let entry = Entry { n, r, w, strict, compatibility: self.compatibility, history: self.history.clone() };
        let text = serde_json::to_string(&entry);
        (ENTRY.into(), Some(text.expect("invariant: names and numbers have a JSON form")))
    }
}

fn parse_compatibility(value: &Value) -> Result<Compatibility, Vec<FieldError>> {
    let refused = |_| vec![FieldError::new(Defaults::COMPATIBILITY, value, r#""0.4.0" or "0.5.0""#)];
    Compatibility::deserialize(value).map_err(refused)
}

/// Whether R or W is a number. With another N, R + W > N might not hold any more.
pub(super) fn has_a_number(bucket: &Bucket) -> bool {
    [bucket.r, bucket.w].iter().any(|level| matches!(level, ConsistencyLevel::Count(_)))
}
