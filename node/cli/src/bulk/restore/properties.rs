//! The properties that a bucket has before, during and after a restore.

use std::num::NonZeroU64;

use http::Method;
use rondo_client::{Endpoint, encoded};
use rondo_coordinator::{Bucket, ConsistencyLevel, TrafficLimits};
use serde_json::{Map, Value, json};

use crate::bulk::nodes::Nodes;
use crate::catalogue::buckets::Buckets;
use crate::terminal::failure::Failure;

/// A limit that is lifted. The odd number shows the next restore that one was interrupted.
const LIFTED: Option<NonZeroU64> = NonZeroU64::new(4_000_000_001);

#[derive(Debug, Default)]
pub(super) struct Properties {
    /// In the backup.
    pub(super) saved: Bucket,
    pub(super) before: Bucket,
    pub(super) during: Bucket,
    pub(super) after: Bucket,
}

impl Properties {
    /// A bucket gets the saved properties unless it has its own. Registers stay registers in any case.
    pub(super) fn choose(saved: Bucket, before: Bucket, defaults: &Bucket) -> Self {
        let own = without_lifted(&before, &saved);
        let after = if own == *defaults {
            saved.clone()
        } else if saved.is_linearizable() && !own.is_linearizable() {
            saved.restored_over(&own, defaults)
        } else {
            own.clone()
        };
        // Limits that are still lifted stay so until the end.
        let during = if after == own { before.clone() } else { after.clone() };
        Self { saved, before, during, after }
    }

    /// Leaves the bucket as it is.
    pub(super) fn keep(&mut self) {
        (self.during, self.after) = (self.before.clone(), self.before.clone());
    }

    /// Leaves the bucket as it is, except for the limits that an interrupted restore has lifted.
    pub(super) fn keep_own(&mut self) {
        (self.during, self.after) = (self.before.clone(), without_lifted(&self.before, &self.saved));
    }

    /// The R with which keys are compared in the plan. `None` in a linearizable bucket.
    pub(super) fn before_r(&self) -> Option<ConsistencyLevel> {
        (!self.before.is_linearizable()).then_some(ConsistencyLevel::Quorum)
    }

    /// The same while keys are written.
    pub(super) fn during_r(&self) -> Option<ConsistencyLevel> {
        (!self.during.is_linearizable()).then_some(ConsistencyLevel::Quorum)
    }

    /// Lifts the limits while the keys are written, if they are those of the backup. It held these keys in spite of them.
    pub(super) fn lift_limits(&mut self) {
        if self.after == self.saved {
            self.during = lifted(&self.saved);
        }
    }

    /// The properties with which the restore ends. A limit that an operator has changed meanwhile stays as it is in `current`.
    pub(super) fn at_the_end(&self, current: &Bucket) -> Bucket {
        // A node that lags behind still shows the properties from before the restore.
        if *current == self.before {
            return self.after.clone();
        }
        let limits = TrafficLimits {
            requests_per_second: self.final_limit(current, |bucket| bucket.limits.requests_per_second),
            bytes_per_second: self.final_limit(current, |bucket| bucket.limits.bytes_per_second),
            value_bytes: self.final_limit(current, |bucket| bucket.limits.value_bytes),
        };
        Bucket { limits, max_siblings: self.final_limit(current, |bucket| bucket.max_siblings), ..self.after.clone() }
    }

    fn final_limit<T: PartialEq>(&self, current: &Bucket, limit: impl Fn(&Bucket) -> T) -> T {
        limit(if limit(current) == limit(&self.during) { &self.after } else { current })
    }
}

fn lifted(bucket: &Bucket) -> Bucket {
    let limits = TrafficLimits { requests_per_second: LIFTED, bytes_per_second: LIFTED, value_bytes: LIFTED };
    let max_siblings = if bucket.is_linearizable() { bucket.max_siblings } else { Bucket::SIBLINGS_MAX };
    Bucket { limits, max_siblings, ..bucket.clone() }
}

/// Replaces each limit that an interrupted restore has left lifted with the saved one.
fn without_lifted(bucket: &Bucket, saved: &Bucket) -> Bucket {
    let own = |limit: fn(TrafficLimits) -> Option<NonZeroU64>| match limit(bucket.limits) {
        LIFTED => limit(saved.limits),
        other => other,
    };
    let limits = TrafficLimits {
        requests_per_second: own(|limits| limits.requests_per_second),
        bytes_per_second: own(|limits| limits.bytes_per_second),
        value_bytes: own(|limits| limits.value_bytes),
    };
    // An operator can choose the highest `max_siblings` too, so it counts as lifted only together with another limit.
    let are_siblings_lifted = limits != bucket.limits && bucket.max_siblings == Bucket::SIBLINGS_MAX;
    let max_siblings = if are_siblings_lifted { saved.max_siblings } else { bucket.max_siblings };
    Bucket { limits, max_siblings, ..bucket.clone() }
}

/// Reads properties with the rules of the nodes. Other releases can have further fields, which are left out.
pub(super) fn parse(fields: &Map<String, Value>, defaults: &Bucket) -> Result<Bucket, Failure> {
    let mut known = fields.clone();
    known.retain(|name, _| Bucket::FIELDS.contains(&name.as_str()));
    defaults
        .changed(&known)
        .map_err(|errors| Failure::Failed(Vec::from_iter(errors.iter().map(ToString::to_string)).join("; ")))
}

/// The fields that turn one set of properties into another.
pub(super) fn difference(from: &Bucket, to: &Bucket) -> Map<String, Value> {
    let (old, mut fields) = (json!(from), json!(to).as_object().cloned().unwrap_or_default());
    fields.retain(|name, value| old[name] != *value);
    if from.conditions != to.conditions && !to.is_linearizable() {
        fields.insert("conditions".into(), json!(to.conditions));
    }
    if from.limits != to.limits {
        let TrafficLimits { requests_per_second: requests, bytes_per_second: bytes, value_bytes } = to.limits;
        let limits = json!({"requests_per_second": requests, "bytes_per_second": bytes, "value_bytes": value_bytes});
        fields.insert("limits".into(), if to.limits.are_set() { limits } else { Value::Null });
    }
    fields
}

/// The [`difference`] as text. The JSON of a bucket leaves out some properties that are not set, so they show only in the other direction.
pub(super) fn shown(from: &Bucket, to: &Bucket) -> String {
    let (new, mut changed) = (json!(to), difference(from, to));
    changed.extend(difference(to, from));
    Vec::from_iter(changed.keys().map(|name| format!("{name}={}", new[name]))).join(" ").replace('"', "")
}

/// Reads the properties that a bucket has now.
pub(super) async fn current(endpoints: &[Endpoint], name: &str) -> Result<Bucket, Failure> {
    let listed = Buckets::read(endpoints).await?;
    parse(listed.properties(name), &parse(&listed.defaults, &Bucket::default())?)
}

pub(super) async fn change(nodes: &Nodes<'_>, name: &str, from: &Bucket, to: &Bucket) -> Result<(), Failure> {
    if from == to {
        return Ok(());
    }
    nodes.send_json(Method::PUT, &format!("/v1/buckets/{}", encoded(name)), difference(from, to).into()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_property_that_is_not_set_is_shown_too() {
        let (plain, limited) = (Bucket::default(), Bucket { quota: NonZeroU64::new(9), ..Bucket::default() });
        assert_eq!([shown(&plain, &limited), shown(&limited, &plain)], ["quota=9", "quota=null"]);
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
                next.keep_own();
                assert_eq!(left.changed(&difference(&next.during, &next.after)).unwrap(), expected);
            }
        }
    }
}
