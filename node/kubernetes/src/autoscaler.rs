//! Scaling by one pod for each zone (docs/decisions/0063-one-cluster.md).
//!
//! With N = 3 in three zones, a fourth and a fifth pod take nothing from the busiest one. They do lower the average that a
//! HorizontalPodAutoscaler looks at, and its policies can only limit a step. So the nodes complete its steps up, and take the
//! steps down themselves, by its own measurements.

use std::time::Duration;

use serde_json::Value;

/// What a HorizontalPodAutoscaler (`autoscaling/v2`) allows, and what it has measured.
#[derive(Clone, Copy, Debug)]
pub struct Autoscaler {
    min_replicas: u32,
    max_replicas: u32,
    /// The number of pods with which every metric would meet its target.
    needed: f64,
    /// How long the load must be low before pods are removed.
    pub scale_down_after: Duration,
}

/// A new number of replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resize {
    /// The last step has left some zones without a new pod.
    Up(u32),
    /// The present load would fit on this many pods.
    Down(u32),
}

impl Autoscaler {
    /// Returns `None` unless the object has a current value for each of its metrics.
    pub fn read(object: &Value) -> Option<Self> {
        let spec = &object["spec"];
        let status = &object["status"];
        // An autoscaler that gets no metrics may keep its last values.
        status["conditions"].as_array()?.iter().find(|it| it["type"] == "ScalingActive" && it["status"] == "True")?;
        let metrics = spec["metrics"].as_array()?.iter().enumerate();
        let usages: Option<Vec<f64>> =
            metrics.map(|(at, metric)| usage(metric, &status["currentMetrics"][at])).collect();
        let window = spec["behavior"]["scaleDown"]["stabilizationWindowSeconds"].as_u64()?;
        Some(Self {
            min_replicas: spec["minReplicas"].as_u64()?.try_into().ok()?,
            max_replicas: spec["maxReplicas"].as_u64()?.try_into().ok()?,
            needed: usages?.into_iter().reduce(f64::max)? * status["currentReplicas"].as_f64()?,
            scale_down_after: Duration::from_secs(window),
        })
    }

    /// The step from `replicas` to a multiple of `zones`, or to a limit of the autoscaler. At least `members_needed` pods remain.
    pub fn resize(&self, replicas: u32, zones: u32, members_needed: u32) -> Option<Resize> {
        let fewest = self.min_replicas.max(members_needed);
        if replicas <= fewest {
            return None;
        }
        let rounded_up = replicas.next_multiple_of(zones);
        let lower = fewest.max(rounded_up - zones);
        let upper = self.max_replicas.min(rounded_up);
        if self.needed <= f64::from(lower) {
            Some(Resize::Down(lower))
        } else {
            (upper > replicas).then_some(Resize::Up(upper))
        }
    }
}

/// The current value of a metric, divided by its target.
fn usage(metric: &Value, measured: &Value) -> Option<f64> {
    let (source, target) = metric.as_object()?.iter().find_map(|(source, it)| Some((source, it.get("target")?)))?;
    let field = ["averageUtilization", "averageValue", "value"].into_iter().find(|field| !target[field].is_null())?;
    Some(quantity(&measured[source]["current"][field])? / quantity(&target[field])?)
}

/// A number, or a Kubernetes quantity such as `1500m`.
fn quantity(value: &Value) -> Option<f64> {
    let Some(text) = value.as_str() else { return value.as_f64() };
    let number = text.trim_end_matches(char::is_alphabetic);
    let unit = match &text[number.len()..] {
        "m" => 1e-3,
        "" => 1.0,
        "k" => 1e3,
        "M" => 1e6,
        "G" => 1e9,
        "Ki" => f64::from(1 << 10),
        "Mi" => f64::from(1 << 20),
        "Gi" => f64::from(1 << 30),
        _ => return None,
    };
    Some(number.parse::<f64>().ok()? * unit)
}

#[cfg(test)]
mod tests {
    use super::Resize::{Down, Up};
    use super::*;
    use serde_json::json;

    #[test]
    fn steps_end_at_even_zones_or_at_a_limit() {
        for ((min_replicas, max_replicas), replicas, needed, expected) in [
            ((3, 9), 0, 1.0, None),
            ((3, 9), 3, 8.0, None),
            ((3, 9), 4, 3.5, Some(Up(6))),
            ((3, 9), 6, 3.5, None),
            ((3, 9), 6, 3.0, Some(Down(3))),
            ((3, 9), 5, 1.0, Some(Down(3))),
            ((3, 9), 9, 1.0, Some(Down(6))),
            ((3, 8), 7, 7.0, Some(Up(8))),
            ((4, 9), 6, 1.0, Some(Down(4))),
            ((1, 9), 3, 0.1, None),
        ] {
            let autoscaler = Autoscaler { min_replicas, max_replicas, needed, scale_down_after: Duration::ZERO };
            assert_eq!(autoscaler.resize(replicas, 3, 3), expected, "{replicas} pods, {autoscaler:?}");
        }
    }

    #[test]
    fn the_highest_metric_counts_and_all_must_be_current() {
        let needed = |requests: Value, is_active| {
            let metrics = |side: &str, cpu, requests| {
                json!([
                    {"type": "ContainerResource", "containerResource": {side: {"averageUtilization": cpu}}},
                    {"type": "Pods", "pods": {side: {"averageValue": requests}}},
                ])
            };
            let spec = json!({"minReplicas": 3, "maxReplicas": 9, "metrics": metrics("target", 60, json!("2k")),
                "behavior": {"scaleDown": {"stabilizationWindowSeconds": 600}}});
            let status = json!({"currentReplicas": 6, "currentMetrics": metrics("current", 30, requests),
                "conditions": [{"type": "ScalingActive", "status": is_active}]});
            Autoscaler::read(&json!({"spec": spec, "status": status})).map(|autoscaler| autoscaler.needed)
        };
        assert_eq!(needed(json!("2500m"), "True"), Some(3.0));
        assert_eq!(needed(json!("1500"), "True"), Some(4.5));
        assert_eq!(needed(json!("1500"), "False"), None);
        assert_eq!(needed(Value::Null, "True"), None);
    }
}
