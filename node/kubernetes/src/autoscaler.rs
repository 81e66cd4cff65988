//! Computes the steps by which an autoscaled StatefulSet grows and shrinks, so that all zones have equally many pods.
//!
//! With N = 3 in three zones, each zone stores all data. A fourth and a fifth pod therefore take no load from the pod
//! that is still alone in its zone. But they lower the average load, so a HorizontalPodAutoscaler may stop there, and
//! it cannot be told to add pods in threes. So the nodes round its steps up to a multiple of the number of zones. They
//! also scale the set down themselves, based on the autoscaler's measurements.
//!
//! For example, with three zones and a minimum of three pods, `Autoscaler::resize` decides:
//!
//! ```text
//! pods   the load needs   step
//! 4      3.5 pods         Up(6)
//! 6      3.5 pods         none, because 3 pods could not carry it
//! 6      2.8 pods         Down(3)
//! ```
//!
//! In this file, *replicas* are pods, as in Kubernetes.

use std::time::Duration;

use serde_json::Value;

/// The limits and the measurements of a HorizontalPodAutoscaler (`autoscaling/v2`).
#[derive(Clone, Copy, Debug)]
pub struct Autoscaler {
    min_replicas: u32,
    max_replicas: u32,

    /// The number of pods with which every metric would meet its target.
    needed: f64,

    /// How long the load must be low before pods are removed.
    pub scale_down_after: Duration,
}

/// A new number of pods for the StatefulSet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resize {
    /// Grow to this many pods, because the autoscaler's last step has left some zones without a new pod.
    Up(u32),

    /// Shrink to this many pods, which could carry the present load.
    Down(u32),
}

impl Autoscaler {
    /// Reads the JSON of a HorizontalPodAutoscaler. Returns `None` unless it has a current value for each of its
    /// metrics.
    pub fn read(object: &Value) -> Option<Self> {
        let spec = &object["spec"];
        let status = &object["status"];

        // An autoscaler that gets no metrics may keep its last values, which are then outdated.
        if !is_scaling_active(status) {
            return None;
        }

        let needed = highest_usage(spec, status)? * status["currentReplicas"].as_f64()?;
        let window_s = spec["behavior"]["scaleDown"]["stabilizationWindowSeconds"].as_u64()?;
        Some(Self {
            min_replicas: spec["minReplicas"].as_u64()?.try_into().ok()?,
            max_replicas: spec["maxReplicas"].as_u64()?.try_into().ok()?,
            needed,
            scale_down_after: Duration::from_secs(window_s),
        })
    }

    /// Returns the step from `replicas` pods to a multiple of `zones`, or to a limit of the autoscaler. Returns `None`
    /// if the number of pods should stay as it is.
    ///
    /// At least `members_needed` pods remain: the fewest that can hold all copies of a key.
    pub fn resize(&self, replicas: u32, zones: u32, members_needed: u32) -> Option<Resize> {
        // A set of the minimum size cannot shrink, and the autoscaler has taken no step up that needs rounding.
        let pods_min = self.min_replicas.max(members_needed);
        if replicas <= pods_min {
            return None;
        }

        let rounded_up = replicas.next_multiple_of(zones);

        // Shrink to the next lower multiple if the load fits on that many pods.
        let smaller = pods_min.max(rounded_up - zones);
        if self.needed <= f64::from(smaller) {
            return Some(Resize::Down(smaller));
        }

        // Otherwise, give a pod to each zone that has fewer than the others.
        let larger = self.max_replicas.min(rounded_up);
        if larger > replicas {
            return Some(Resize::Up(larger));
        }
        None
    }
}

fn is_scaling_active(status: &Value) -> bool {
    let Some(conditions) = status["conditions"].as_array() else { return false };
    conditions.iter().any(|condition| condition["type"] == "ScalingActive" && condition["status"] == "True")
}

/// The highest [`usage`] of all metrics. `None` if there are no metrics, or if one has no current value.
fn highest_usage(spec: &Value, status: &Value) -> Option<f64> {
    let mut usages = Vec::new();
    for (index, metric) in spec["metrics"].as_array()?.iter().enumerate() {
        usages.push(usage(metric, &status["currentMetrics"][index])?);
    }
    usages.into_iter().reduce(f64::max)
}

/// The current value of a metric, divided by its target.
fn usage(metric: &Value, measured: &Value) -> Option<f64> {
    // The target is in a field that is named after the metric's source, such as `pods` or `containerResource`.
    let (source, target) = metric.as_object()?.iter().find_map(|(name, field)| Some((name, field.get("target")?)))?;

    // A target has one of these fields, and the measurement has the same one.
    let field = ["averageUtilization", "averageValue", "value"].into_iter().find(|field| !target[field].is_null())?;

    let current_value = parse_quantity(&measured[source]["current"][field])?;
    let target_value = parse_quantity(&target[field])?;
    Some(current_value / target_value)
}

/// Parses a number, or a Kubernetes quantity such as `1500m`.
fn parse_quantity(value: &Value) -> Option<f64> {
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
