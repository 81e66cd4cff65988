//! What a StatefulSet says about one of its pods that has to stop.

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

/// The fields of a StatefulSet (`apps/v1`) that matter here. The API server always sets `replicas`, so a document without
/// it is an error and not a set without replicas.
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

/// Who has set some fields, and through what.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Manager {
    manager: String,
    subresource: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    replicas: u32,
    #[serde(default)]
    ordinals: Ordinals,
    #[serde(default)]
    update_strategy: Value,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    update_revision: Option<String>,
    /// The pods that exist, and those of them that have the `update_revision`.
    replicas: u32,
    updated_replicas: u32,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct Ordinals {
    /// The ordinal of the first pod.
    #[serde(default)]
    start: u32,
}

impl StatefulSet {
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

    /// The revision that an unfinished rollout gives to this pod if it is recreated now.
    pub(super) fn revision_for(&self, ordinal: u32) -> Option<&str> {
        // Without a partition, Kubernetes recreates a pod from the old template until the rollout reaches it.
        let partition = self.spec.update_strategy["rollingUpdate"]["partition"].as_u64()?;
        let is_included = u64::from(ordinal) >= u64::from(self.first_ordinal()) + partition;
        let is_unfinished = self.status.updated_replicas < self.status.replicas;
        self.status.update_revision.as_deref().filter(|_| is_included && is_unfinished)
    }

    /// The number of pods that the set should have.
    pub fn replicas(&self) -> u32 {
        self.spec.replicas
    }

    /// Whether an autoscaler has set the number of replicas. It runs in the program that also writes the set's status, whose name
    /// differs between distributions. The nodes set the number only on its behalf.
    pub fn is_autoscaled(&self) -> bool {
        let managers = &self.metadata.managed_fields;
        let of = |subresource: &'static str| managers.iter().filter(move |by| by.subresource == subresource);
        let is_controller = |name: &str| of("status").any(|controller| controller.manager == name);
        of("scale").any(|scaler| scaler.manager == "rondo" || is_controller(&scaler.manager))
    }

    /// The number of replicas with which the set includes this ordinal.
    pub(super) fn replicas_with(&self, ordinal: u32) -> u32 {
        ordinal.saturating_sub(self.spec.ordinals.start).saturating_add(1)
    }

    /// Returns whether the pod with this ordinal will return.
    pub fn scale_down(&self, ordinal: u32) -> ScaleDown {
        let replicas = self.spec.replicas;
        if self.metadata.deletion_timestamp.is_some() {
            return ScaleDown::Stay(StayReason::SetDeleted);
        }
        match ordinal.checked_sub(self.spec.ordinals.start) {
            _ if replicas == 0 => ScaleDown::Stay(StayReason::NoReplicas),
            None => ScaleDown::Stay(StayReason::BelowFirst),
            Some(index) if index < replicas => ScaleDown::Stay(StayReason::Restart),
            Some(_) => ScaleDown::Leave,
        }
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
