//! The fields of a StatefulSet that a node needs, and what they mean for a pod that was told to stop.
//!
//! [`StatefulSet::scale_down`] tells a scale-down, after which the pod will not return, from all other reasons to stop.
//! Here, *replicas* is the number of pods of the set.

use serde::Deserialize;
use serde_json::Value;

/// Whether a pod that has to stop will return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScaleDown {
    /// The set was scaled down, and no longer includes the pod. The node should leave the cluster.
    Leave,

    /// The pod may return with its volume. The node should only drain.
    Stay(StayReason),
}

/// Why a node stays a member while its pod is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StayReason {
    /// The StatefulSet is being deleted, or does not exist any more. Its volumes may be used again by a new one.
    SetDeleted,

    /// The StatefulSet has no replicas: the whole cluster is switched off.
    NoReplicas,

    /// `spec.ordinals.start` is above the pod's ordinal. This is how a pod moves to another set, with its volume.
    BelowFirst,

    /// The set still includes the pod, which was evicted or deleted, or is being updated.
    Restart,
}

/// The fields of a StatefulSet (`apps/v1`) that matter here.
#[derive(Clone, Debug, Deserialize)]
pub struct StatefulSet {
    metadata: Metadata,
    spec: Spec,
    #[serde(default)]
    status: Status,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    uid: Option<String>,
    deletion_timestamp: Option<String>,
    #[serde(default)]
    managed_fields: Vec<Manager>,
}

/// An entry of `managedFields`, in which Kubernetes records the programs that have set fields of the object.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Manager {
    /// The name of the program.
    manager: String,

    /// The subresource through which it has set them, such as `scale` or `status`. Empty for the object itself.
    subresource: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    /// The number of pods that the set should have. This has no default: the API server always sets it, so a document
    /// without it is an error and not a set that is scaled to zero.
    replicas: u32,
    #[serde(default)]
    ordinals: Ordinals,
    #[serde(default)]
    update_strategy: Value,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    /// The revision of the pod template that a rollout moves the pods to.
    update_revision: Option<String>,

    /// The number of pods that exist.
    replicas: u32,

    /// The number of pods that have the `update_revision`.
    updated_replicas: u32,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct Ordinals {
    /// The ordinal of the first pod.
    #[serde(default)]
    start: u32,
}

impl StatefulSet {
    /// Stands for a set that does not exist. It has a deletion timestamp, so it counts as being deleted.
    pub(super) const DELETED: Self = Self {
        metadata: Metadata { uid: None, deletion_timestamp: Some(String::new()), managed_fields: Vec::new() },
        spec: Spec { replicas: 0, ordinals: Ordinals { start: 0 }, update_strategy: Value::Null },
        status: Status { update_revision: None, replicas: 0, updated_replicas: 0 },
    };

    pub(super) fn uid(&self) -> Option<&str> {
        self.metadata.uid.as_deref()
    }

    /// The ordinal of the first pod.
    pub fn first_ordinal(&self) -> u32 {
        self.spec.ordinals.start
    }

    /// The new revision of the pod template, if a rollout is under way and this pod would get it when it is recreated
    /// now. A node uses this to find out whether deleting a broken pod would update it.
    pub(super) fn revision_for(&self, ordinal: u32) -> Option<&str> {
        // The strategy's `partition` is a Kubernetes term, unrelated to the ring: the number of pods that the rollout
        // leaves out. Without that field, Kubernetes recreates a pod from the old template until the rollout reaches
        // it.
        let partition = self.spec.update_strategy["rollingUpdate"]["partition"].as_u64()?;

        // The rollout leaves out the first `partition` pods.
        if u64::from(ordinal) < u64::from(self.first_ordinal()) + partition {
            return None;
        }

        // The rollout has finished.
        if self.status.updated_replicas >= self.status.replicas {
            return None;
        }

        self.status.update_revision.as_deref()
    }

    /// The number of pods that the set should have.
    pub fn replicas(&self) -> u32 {
        self.spec.replicas
    }

    /// Whether an autoscaler has set the number of replicas, as opposed to a person or Helm.
    pub fn is_autoscaled(&self) -> bool {
        // The nodes (the manager `rondo`) count too. They set the number only to adjust an autoscaler's steps, so that
        // all zones have equally many pods.
        self.managers_of("scale").any(|scaler| scaler == "rondo" || self.is_controller(scaler))
    }

    /// Whether this is the name of the Kubernetes controller manager, in which the autoscaler runs. The name differs
    /// between distributions, but the same program also writes the set's status.
    fn is_controller(&self, name: &str) -> bool {
        self.managers_of("status").any(|manager| manager == name)
    }

    /// The names of the programs that have set fields through this subresource.
    fn managers_of(&self, subresource: &str) -> impl Iterator<Item = &str> {
        let entries = self.metadata.managed_fields.iter();
        entries.filter(move |entry| entry.subresource == subresource).map(|entry| entry.manager.as_str())
    }

    /// The smallest number of replicas with which the set includes this ordinal.
    pub(super) fn replicas_to_include(&self, ordinal: u32) -> u32 {
        ordinal.saturating_sub(self.first_ordinal()).saturating_add(1)
    }

    /// Decides whether the pod with this ordinal, which was told to stop, will return.
    pub fn scale_down(&self, ordinal: u32) -> ScaleDown {
        if self.metadata.deletion_timestamp.is_some() {
            return ScaleDown::Stay(StayReason::SetDeleted);
        }
        if self.spec.replicas == 0 {
            return ScaleDown::Stay(StayReason::NoReplicas);
        }

        let Some(index) = ordinal.checked_sub(self.first_ordinal()) else {
            return ScaleDown::Stay(StayReason::BelowFirst);
        };
        if index < self.spec.replicas {
            return ScaleDown::Stay(StayReason::Restart);
        }

        ScaleDown::Leave
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ordinals_are_counted_from_the_first() {
        let spec = json!({"replicas": 2, "ordinals": {"start": 5}});
        let set: StatefulSet = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
        let from_five = |ordinal| set.scale_down(ordinal);
        assert_eq!(from_five(4), ScaleDown::Stay(StayReason::BelowFirst));
        assert_eq!([5, 6].map(from_five), [ScaleDown::Stay(StayReason::Restart); 2]);
        assert_eq!(from_five(7), ScaleDown::Leave);
    }

    #[test]
    fn the_autoscaler_is_known_whatever_its_program_is_called() {
        let is_autoscaled = |controller: &str, scaler: &str| {
            let managers = json!([
                {"manager": "helm"},
                {"manager": scaler, "subresource": "scale"},
                {"manager": controller, "subresource": "status"},
            ]);
            let set = json!({"metadata": {"managedFields": managers}, "spec": {"replicas": 3}});
            serde_json::from_value::<StatefulSet>(set).unwrap().is_autoscaled()
        };
        for controller in ["kube-controller-manager", "k3s"] {
            assert!(is_autoscaled(controller, controller) && !is_autoscaled(controller, "kubectl"), "{controller}");
        }
    }

    #[test]
    fn a_document_without_replicas_is_no_answer() {
        for wrong in [json!({}), json!({"metadata": {}, "spec": {}}), json!({"spec": {"replicas": 1}})] {
            assert!(serde_json::from_value::<StatefulSet>(wrong).is_err());
        }
    }
}
