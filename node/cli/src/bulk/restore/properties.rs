//! Chooses and sets the properties that a bucket has during and after a restore.
//!
//! A bucket gets its properties from the backup, unless the operator has configured it in this cluster. But its limits
//! on rates and sizes may throttle or reject the very keys that it once held. The restore then *lifts* the limits while
//! it writes, and puts them back at the end:
//!
//! ```text
//!                        saved    before    during    after
//! a new bucket           100      none      LIFTED    100      (requests per second)
//! after an interruption  100      LIFTED    LIFTED    100
//! a configured bucket    100      500       500       500
//! ```
//!
//! An interrupted restore leaves the limits lifted. The next one recognises that by the special value `LIFTED`, and so
//! does not mistake them for the operator's choice.
//!
//! The type `Bucket` holds the properties of a bucket.

use std::num::NonZeroU64;

use http::Method;
use rondo_client::{Endpoint, encoded};
use rondo_coordinator::{Bucket, ConsistencyLevel, TrafficLimits};
use serde_json::{Map, Value, json};

use crate::bulk::nodes::BulkClient;
use crate::catalogue::buckets::Buckets;
use crate::terminal::failure::Failure;

/// The value of a lifted limit. It is a number that an operator is unlikely to choose.
const LIFTED: Option<NonZeroU64> = NonZeroU64::new(4_000_000_001);

/// The properties of one bucket at each stage of a restore.
#[derive(Debug, Default)]
pub(super) struct Properties {
    /// In the backup.
    pub(super) saved: Bucket,

    /// In the cluster, when the restore starts.
    pub(super) before: Bucket,

    /// While the keys are written. They differ from `after` only by lifted limits.
    pub(super) during: Bucket,

    /// When the restore has ended.
    pub(super) after: Bucket,
}

impl Properties {
    /// Chooses between the saved properties and those that the bucket has in the cluster. This lifts no limits: the
    /// caller does that with `lift_limits`.
    pub(super) fn choose(saved: Bucket, before: Bucket, defaults: &Bucket) -> Self {
        // The properties that the operator has given the bucket in this cluster.
        let own = without_lifted_limits(&before, &saved);

        let after = if own == *defaults {
            // The bucket has not been configured in this cluster.
            saved.clone()
        } else if saved.is_linearizable() && !own.is_linearizable() {
            // Keys that were linearizable must stay so, which overrides the operator's choice of mode. `restored_over`
            // takes the saved properties, but keeps some that the operator has set here, such as the TTL and the
            // limits.
            saved.restored_over(&own, defaults)
        } else {
            own.clone()
        };

        // If the bucket keeps its own properties, nothing is changed before the end. `before` differs from `own` only
        // by the limits that an interrupted restore has left lifted.
        let during = if after == own { before.clone() } else { after.clone() };

        Self { saved, before, during, after }
    }

    /// Leaves the bucket's properties as they are.
    pub(super) fn keep_unchanged(&mut self) {
        self.during = self.before.clone();
        self.after = self.before.clone();
    }

    /// Leaves the bucket's properties as they are, but puts back limits that an interrupted restore has lifted.
    pub(super) fn keep_with_limits_restored(&mut self) {
        self.during = self.before.clone();
        self.after = without_lifted_limits(&self.before, &self.saved);
    }

    /// The R for reads while the restore is planned.
    pub(super) fn r_before(&self) -> Option<ConsistencyLevel> {
        quorum_unless_linearizable(&self.before)
    }

    /// The R for reads while keys are written.
    pub(super) fn r_during(&self) -> Option<ConsistencyLevel> {
        quorum_unless_linearizable(&self.during)
    }

    /// Lifts the limits while the keys are written, but only if the bucket gets the saved properties. The keys have
    /// already existed under those limits, whereas other limits are the operator's choice for this cluster.
    pub(super) fn lift_limits(&mut self) {
        if self.after == self.saved {
            self.during = with_lifted_limits(&self.saved);
        }
    }

    /// Returns `after`, except for the limits that an operator has changed during the restore. Those stay as they are
    /// in `current`.
    pub(super) fn at_the_end(&self, current: &Bucket) -> Bucket {
        // A node that lags behind still shows the properties from before the restore. That is no operator's change.
        if *current == self.before {
            return self.after.clone();
        }

        let limits = TrafficLimits {
            requests_per_second: self.final_limit(current, |bucket| bucket.limits.requests_per_second),
            bytes_per_second: self.final_limit(current, |bucket| bucket.limits.bytes_per_second),
            value_bytes: self.final_limit(current, |bucket| bucket.limits.value_bytes),
        };
        let max_siblings = self.final_limit(current, |bucket| bucket.max_siblings);

        Bucket { limits, max_siblings, ..self.after.clone() }
    }

    fn final_limit<T: PartialEq>(&self, current: &Bucket, limit_of: impl Fn(&Bucket) -> T) -> T {
        let was_changed = limit_of(current) != limit_of(&self.during);
        if was_changed { limit_of(current) } else { limit_of(&self.after) }
    }
}

/// A read of a linearizable bucket takes no R.
fn quorum_unless_linearizable(bucket: &Bucket) -> Option<ConsistencyLevel> {
    if bucket.is_linearizable() { None } else { Some(ConsistencyLevel::Quorum) }
}

fn with_lifted_limits(bucket: &Bucket) -> Bucket {
    let limits = TrafficLimits { requests_per_second: LIFTED, bytes_per_second: LIFTED, value_bytes: LIFTED };
    let max_siblings = if bucket.is_linearizable() { bucket.max_siblings } else { Bucket::SIBLINGS_MAX };

    Bucket { limits, max_siblings, ..bucket.clone() }
}

/// Replaces each limit that an interrupted restore has left lifted with the saved one.
fn without_lifted_limits(bucket: &Bucket, saved: &Bucket) -> Bucket {
    let unlifted = |limit, saved_limit| if limit == LIFTED { saved_limit } else { limit };
    let limits = TrafficLimits {
        requests_per_second: unlifted(bucket.limits.requests_per_second, saved.limits.requests_per_second),
        bytes_per_second: unlifted(bucket.limits.bytes_per_second, saved.limits.bytes_per_second),
        value_bytes: unlifted(bucket.limits.value_bytes, saved.limits.value_bytes),
    };

    // An operator can choose the highest `max_siblings` too, so it counts as lifted only together with another limit.
    let are_siblings_lifted = limits != bucket.limits && bucket.max_siblings == Bucket::SIBLINGS_MAX;
    let max_siblings = if are_siblings_lifted { saved.max_siblings } else { bucket.max_siblings };

    Bucket { limits, max_siblings, ..bucket.clone() }
}

/// Parses properties by the same rules as the nodes. Fields that only other releases know are ignored.
pub(super) fn parse(fields: &Map<String, Value>, defaults: &Bucket) -> Result<Bucket, Failure> {
    let mut known = fields.clone();
    known.retain(|name, _| Bucket::FIELDS.contains(&name.as_str()));

    defaults.changed(&known).map_err(|errors| {
        let messages: Vec<_> = errors.iter().map(ToString::to_string).collect();
        Failure::Failed(messages.join("; "))
    })
}

/// The fields of a request that changes a bucket's properties from `from` to `to`.
pub(super) fn difference(from: &Bucket, to: &Bucket) -> Map<String, Value> {
    let old = json!(from);
    let mut fields = json!(to).as_object().cloned().unwrap_or_default();
    fields.retain(|name, value| old[name] != *value);

    // The JSON of a bucket leaves out some default values, but a request must name them to reset them.
    if from.conditions != to.conditions && !to.is_linearizable() {
        fields.insert("conditions".into(), json!(to.conditions));
    }
    if from.limits != to.limits {
        fields.insert("limits".into(), limits_json(to.limits));
    }

    fields
}

/// Spells out all limits, with `null` for those that are not set.
fn limits_json(limits: TrafficLimits) -> Value {
    if !limits.are_set() {
        return Value::Null;
    }

    json!({
        "requests_per_second": limits.requests_per_second,
        "bytes_per_second": limits.bytes_per_second,
        "value_bytes": limits.value_bytes,
    })
}

/// The properties in which `to` differs from `from`, as text such as `n=5 quota=null`.
pub(super) fn difference_text(from: &Bucket, to: &Bucket) -> String {
    // The JSON of a bucket leaves out some properties that are not set. Those appear only in the reverse difference.
    let mut changed = difference(from, to);
    changed.extend(difference(to, from));

    let new = json!(to);
    let assignments: Vec<_> = changed.keys().map(|name| format!("{name}={}", new[name])).collect();
    assignments.join(" ").replace('"', "")
}

/// Reads the properties that a bucket has in the cluster.
pub(super) async fn read_current(endpoints: &[Endpoint], name: &str) -> Result<Bucket, Failure> {
    let cluster_buckets = Buckets::read(endpoints).await?;
    let defaults = parse(&cluster_buckets.defaults, &Bucket::default())?;
    parse(cluster_buckets.properties(name), &defaults)
}

/// Sets those properties of a bucket in which `to` differs from `from`.
pub(super) async fn change(nodes: &BulkClient<'_>, name: &str, from: &Bucket, to: &Bucket) -> Result<(), Failure> {
    if from == to {
        return Ok(());
    }

    let path = format!("/v1/buckets/{}", encoded(name));
    nodes.send_json(Method::PUT, &path, difference(from, to).into()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_property_that_is_not_set_is_shown_too() {
        let (plain, limited) = (Bucket::default(), Bucket { quota: NonZeroU64::new(9), ..Bucket::default() });
        assert_eq!([difference_text(&plain, &limited), difference_text(&limited, &plain)], ["quota=9", "quota=null"]);
    }

    #[test]
    fn a_limit_that_is_set_during_a_restore_stays() {
        let changed = |bucket: &Bucket, fields: Value| parse(fields.as_object().unwrap(), bucket).unwrap();
        let defaults = Bucket::default();
        let saved = changed(&defaults, json!({"max_siblings": 2, "limits": {"value_bytes": 9, "bytes_per_second": 5}}));
        let mut properties = Properties::choose(saved.clone(), defaults.clone(), &defaults);
        properties.lift_limits();
        assert_eq!(properties.at_the_end(&properties.during), saved);
        assert_eq!(properties.at_the_end(&defaults), saved, "as seen by a node that lags behind");
        for fields in [json!({"max_siblings": 3}), json!({"limits": {"bytes_per_second": 7}}), json!({"limits": null})]
        {
            let current = changed(&properties.during, fields.clone());
            assert_eq!(properties.at_the_end(&current), changed(&saved, fields));
        }
    }

    #[test]
    fn the_next_restore_puts_back_the_limits_that_an_interrupted_one_has_lifted() {
        let defaults = Bucket::default();
        for fields in [
            json!({"max_siblings": 2, "quota": 9}),
            json!({"mode": "linearizable", "limits": {"value_bytes": 9}, "register_n": 3}),
        ] {
            let saved = parse(fields.as_object().unwrap(), &defaults).unwrap();
            let mut first = Properties::choose(saved.clone(), defaults.clone(), &defaults);
            first.lift_limits();
            let left = defaults.changed(&difference(&first.before, &first.during)).unwrap();
            assert_ne!(left, saved);
            for meanwhile in [json!({}), json!({"quota": 5}), json!({"limits": {"requests_per_second": 7}})] {
                let [left, expected] = [&left, &saved].map(|it| it.changed(meanwhile.as_object().unwrap()).unwrap());
                let mut next = Properties::choose(saved.clone(), left.clone(), &defaults);
                assert_eq!((&next.during, next.at_the_end(&left)), (&left, expected.clone()));
                next.keep_with_limits_restored();
                assert_eq!(left.changed(&difference(&next.during, &next.after)).unwrap(), expected);
            }
        }
    }
}
