//! The default N, R, W and `strict`, and how buckets follow them (docs/internals/catalogue.md#changing-the-defaults).
//!
//! A bucket *follows* each default that it has not set itself, also when an operator changes that default later. The
//! flags `has_own_*` in its state record which values are its *own*. Two rules keep a change of the defaults from
//! silently breaking R + W > N in a bucket:
//!
//! - R and W, the *levels*, follow the defaults as a pair. A bucket that sets one of them owns both.
//! - A bucket whose own R or W is a number also owns its N. So does a linearizable bucket.
//!
//! For example, the default N is 3, and the bucket `carts` sets `r=2`. It then owns R, W and N. If an operator raises
//! the default N to 5, `carts` keeps N=3, and the buckets that have set nothing get N=5.
//!
//! The defaults are one entry of the catalogue. Until an operator first changes them there is no entry, and they are
//! those with which the cluster was bootstrapped. The entry also has `compatibility`, the release whose behaviour the
//! cluster presents to clients.

use std::collections::BTreeSet;
use std::sync::Arc;

use rondo_coordinator::{Bucket, ConsistencyLevel, FieldError, LevelUse};
use rondo_gossip::catalogue::Entries;
use rondo_ring::{Compatibility, FirstN, ReplicaSlots, ReplicationFactor, Topology};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The name of the defaults' entry in the catalogue. No bucket can have this name.
pub(crate) const ENTRY: &str = "buckets:defaults";

const ALLOWED_FIELDS: &str = "the fields n, r, w, strict and compatibility";

/// The JSON of the entry: what an operator has chosen. The entry is never removed.
#[derive(Serialize, Deserialize)]
struct DefaultsEntry {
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

/// What is remembered of earlier changes of the default N.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct History {
    /// Whether the default N has ever changed since the cluster was bootstrapped.
    was_resized: bool,
    /// The regions that had replica slots when an operator last set the default N.
    regions: BTreeSet<String>,
}

/// The properties of the buckets that have none of their own.
///
/// `bucket` is a bucket that has set nothing, so `self.bucket.n` is the default N.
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
    /// The name of the one field of the defaults that applies to the cluster, and not to buckets.
    pub(crate) const COMPATIBILITY: &str = "compatibility";

    /// The defaults of a cluster that was bootstrapped with these properties, and has never changed them.
    pub(crate) fn bootstrapped(mut bucket: Bucket) -> Self {
        // `n` may change later, so `first_default` keeps the default N of the bootstrap.
        bucket.state.first_default = Some(bucket.n);
        Self { bucket: Arc::new(bucket), compatibility: None, history: History::default() }
    }

    /// The defaults according to these entries. `self` only supplies the values from the cluster's bootstrap, which are
    /// in no entry.
    pub(crate) fn with_entries(&self, entries: &dyn Entries) -> Self {
        let entry = entries.value(ENTRY).and_then(|text| serde_json::from_str(text).ok());
        let Some(DefaultsEntry { n, r, w, strict, compatibility, history }) = entry else {
            return Self::bootstrapped(self.at_bootstrap());
        };

        let bucket = Bucket { n, r, w, strict, ..self.at_bootstrap() };
        Self { bucket: Arc::new(bucket), compatibility, history }
    }

    /// The properties of a bucket without an entry.
    pub fn bucket(&self) -> &Arc<Bucket> {
        &self.bucket
    }

    /// The release whose behaviour the cluster presents to clients. Unless an operator has chosen one, an upgrade
    /// leaves it as it was.
    pub fn compatibility(&self, topology: &Topology) -> Compatibility {
        self.compatibility.unwrap_or_else(|| topology.compatibility())
    }

    /// The defaults with which the cluster was bootstrapped. `first_n().n()` is the default N of that time, as
    /// `bootstrapped` has recorded it.
    pub(crate) fn at_bootstrap(&self) -> Bucket {
        let quorum = ConsistencyLevel::Quorum;
        Bucket { n: self.bucket.first_n().n(), r: quorum, w: quorum, strict: None, ..Bucket::clone(&self.bucket) }
    }

    /// Whether the default N has ever changed since the cluster was bootstrapped.
    pub(crate) fn was_resized(&self) -> bool {
        self.history.was_resized
    }

    /// Whether the default N reaches a second region, or an operator has knowingly left it in one. If neither holds in
    /// a cluster with several regions, the status warns that buckets have all their replicas in the first region.
    ///
    /// `places` are the replica slots of the regions. With `eu=3 us=3`, a default N of 3 stays in `eu`, and 4 reaches
    /// `us`.
    pub fn are_chosen_for(&self, places: &ReplicaSlots) -> bool {
        // A bucket uses the first N replica slots. `iter` yields each region among them once.
        let reaches_second_region = places.of_bucket(self.bucket.n).iter().len() > 1;
        if reaches_second_region {
            return true;
        }

        // An operator who set N while all the present regions had slots has chosen to stay in one region.
        places.iter().all(|(region, _)| self.history.regions.contains(region))
    }

    /// Gives a bucket the default for each value that is not its own.
    pub fn applied_to(&self, mut bucket: Bucket) -> Bucket {
        if !bucket.state.has_own_n {
            bucket.n = self.bucket.n;
        }
        if !bucket.state.has_own_strict {
            bucket.strict = self.bucket.strict;
        }

        // A linearizable bucket always uses a majority.
        if !bucket.state.has_own_levels && !bucket.is_linearizable() {
            bucket.r = self.level_for(bucket.n, self.bucket.r);
            bucket.w = self.level_for(bucket.n, self.bucket.w);
        }
        bucket
    }

    /// Translates the default R or W for a bucket with this N.
    ///
    /// A numeric level is meant for the default N. For any other N, it is replaced by the named level that means the
    /// same, such as `quorum`. A level that this N cannot satisfy becomes `all`.
    fn level_for(&self, n: ReplicationFactor, level: ConsistencyLevel) -> ConsistencyLevel {
        let level = level.translate(self.bucket.n, n);
        level.check(n, LevelUse::Write).unwrap_or(ConsistencyLevel::All)
    }

    /// Returns a bucket with the changes that a client has sent in `fields`, and updates which values are its own.
    ///
    /// A `null` *resets* a field: it follows the default again. If only one of R and W is reset, both follow the
    /// defaults, unless the same request gives the other a value.
    ///
    /// For example, with the defaults N=3 and R = W = `quorum`, and a bucket that has its own `r=one w=all`:
    ///
    /// ```text
    /// fields         R and W afterwards   own
    /// r=null         quorum, quorum       nothing
    /// r=null w=one   quorum, one          R and W
    /// r=2            2, all               R, W and N
    /// ```
    ///
    /// The function applies the given fields with `Bucket::changed`, which also validates them. The steps before and
    /// after that deal with the resets.
    pub(crate) fn change_bucket(
        &self,
        current: &Bucket,
        fields: &Map<String, Value>,
    ) -> Result<Bucket, Vec<FieldError>> {
        // `given` is the request without its resets. A linearizable bucket does not follow the defaults, so there a
        // `null` is no reset, and is validated like any other value.
        let is_reset = |name: &str| fields.get(name) == Some(&Value::Null) && !current.is_linearizable();
        let mut given = fields.clone();
        given.retain(|name, _| !(Self::FIELDS.contains(&name.as_str()) && is_reset(name)));

        // A value is the bucket's own if it is given now, or if it was its own before and is not reset.
        let keeps_own_n = current.state.has_own_n && !is_reset("n");
        let has_own_n = given.contains_key("n") || keeps_own_n;
        let keeps_own_levels = current.state.has_own_levels && !is_reset("r") && !is_reset("w");
        let has_own_levels = given.contains_key("r") || given.contains_key("w") || keeps_own_levels;

        // `base` is the bucket with its resets carried out. But the default R and W depend on the bucket's N, which
        // `changed` below has yet to determine. Until then, `quorum`, which is valid for every N, stands in for them.
        let mut base = current.clone();
        if !has_own_n {
            base.n = self.bucket.n;
        }
        if !has_own_levels || is_reset("r") {
            base.r = ConsistencyLevel::Quorum;
        }
        if !has_own_levels || is_reset("w") {
            base.w = ConsistencyLevel::Quorum;
        }

        let mut bucket = base.changed(&given)?;
        // N is known now, so a level that was reset gets the default for that N. This matters if the other level was
        // given: the bucket then owns both, and `applied_to` leaves them alone. The step is skipped if the request
        // makes the bucket linearizable, because it then has no R or W.
        if bucket.mode == current.mode {
            if is_reset("r") {
                bucket.r = self.level_for(bucket.n, self.bucket.r);
            }
            if is_reset("w") {
                bucket.w = self.level_for(bucket.n, self.bucket.w);
            }
        }

        // A client can give R or W as `strong`: at least a majority, and enough to overlap the other level. `changed`
        // has resolved it to a level, but the step above may have changed the other one, so it is resolved again.
        bucket.resolve_strong(&given);

        // A linearizable bucket always uses a majority, so it has no levels of its own.
        let has_own_levels = has_own_levels && !bucket.is_linearizable();
        // Two kinds of bucket cannot follow the default N: a linearizable one, because its N cannot be resized, and one
        // with a numeric R or W of its own, which is only right for one N.
        let needs_own_n = bucket.is_linearizable() || (has_own_levels && has_a_number(&bucket));
        if needs_own_n && is_reset("n") {
            let allowed = "a number, if the bucket is linearizable, or if its r or w is a number";
            return Err(vec![FieldError::new("n", &Value::Null, allowed)]);
        }

        bucket.state.has_own_n = has_own_n || needs_own_n;
        bucket.state.has_own_levels = has_own_levels;
        bucket.state.has_own_strict = match fields.get("strict") {
            Some(value) => !value.is_null(),
            None => current.state.has_own_strict,
        };
        Ok(self.applied_to(bucket))
    }

    /// The *first N* that an empty bucket with these properties gets: the N from which its later changes of N start.
    ///
    /// When the N of a bucket with data changes, a *resize* moves the data. The topology records the resizes, and
    /// computes a bucket's present N from them and from its first N. Say the cluster was bootstrapped with N=3, and the
    /// default is 5 by now:
    ///
    /// ```text
    /// the bucket            first N      takes part in
    /// follows the default   Default(3)   the resizes of the default N, including that from 3 to 5
    /// has set n=5           Own(5)       only its own resizes
    /// ```
    ///
    /// `self.bucket.first_n()` is that `Default(3)`.
    pub(crate) fn first_n_of(&self, bucket: &Bucket) -> FirstN {
        // A linearizable bucket cannot be resized, so a resize of the default N must not include it.
        if bucket.is_linearizable() {
            return FirstN::Own(bucket.n);
        }

        // As long as the default N has never changed, setting that same number counts as following the default, as it
        // does in release 0.3.0.
        let equals_unchanged_default = !self.was_resized() && bucket.n == self.bucket.n;
        if !bucket.state.has_own_n || equals_unchanged_default { self.bucket.first_n() } else { FirstN::Own(bucket.n) }
    }

    /// Gives an empty bucket its first N, so that it needs no resize. `state.first_default` is the 3 of `Default(3)`.
    /// If it is `None`, the first N is the bucket's own.
    pub(crate) fn give_first_n(&self, bucket: &mut Bucket) {
        bucket.state.first_default = match self.first_n_of(bucket) {
            FirstN::Default(n) => Some(n),
            FirstN::Own(_) => None,
        };
    }

    /// Returns the defaults with these fields changed. `places` are the replica slots of the regions, which are only
    /// remembered for `are_chosen_for`.
    pub fn changed(&self, fields: &Map<String, Value>, places: &ReplicaSlots) -> Result<Self, Vec<FieldError>> {
        let mut fields = fields.clone();
        let compatibility = match fields.remove(Self::COMPATIBILITY) {
            None => self.compatibility,
            Some(value) => Some(parse_compatibility(&value)?),
        };

        let unknown = fields.iter().filter(|(name, _)| !Self::FIELDS.contains(&name.as_str()));
        let errors = Vec::from_iter(unknown.map(|(name, value)| FieldError::new(name, value, ALLOWED_FIELDS)));
        if !errors.is_empty() {
            return Err(errors);
        }

        let bucket = self.bucket.changed(&fields)?;

        let mut history = self.history.clone();
        history.was_resized |= bucket.n != self.bucket.n;
        if fields.contains_key("n") {
            history.regions = places.iter().map(|(region, _)| region.into()).collect();
        }

        Ok(Self { bucket: Arc::new(bucket), compatibility, history })
    }

    /// The write that stores these defaults in the catalogue.
    pub(crate) fn entry(&self) -> (String, Option<String>) {
        let Bucket { n, r, w, strict, .. } = *self.bucket;
        let entry = DefaultsEntry { n, r, w, strict, compatibility: self.compatibility, history: self.history.clone() };
        let text = serde_json::to_string(&entry).expect("invariant: names and numbers have a JSON form");
        (ENTRY.into(), Some(text))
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
