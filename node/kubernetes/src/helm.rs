//! The steps that the chart's hook (`rondo helm-hook`) takes before Helm upgrades or rolls back a release.
//!
//! Kubernetes records in `metadata.managedFields` which program, or *field manager*, owns each field of an object. If
//! Helm's new manifest leaves out a field that Helm owns, Kubernetes removes the field. That is dangerous for
//! `spec.replicas`, the number of pods:
//!
//! 1. A release has `replicas: 6`, which Helm owns.
//! 2. An upgrade turns the autoscaler on, so the chart leaves `replicas` out.
//! 3. Kubernetes resets the field to its default, and the set shrinks to one pod.
//!
//! In the other direction, Helm's number would conflict with the autoscaler's ownership. So the hook first takes the
//! field away from all managers. A field without an owner keeps its value if Helm leaves it out, and takes Helm's
//! otherwise.

use serde_json::{Value, json};

use super::{ApiServer, Kind, KubernetesError};

/// Prepares the release with this name for a rollback, or for an upgrade that turns the autoscaler on or off. It is
/// safe to retry, and fails with the status 409 if the StatefulSet changes meanwhile.
pub async fn prepare_release(api: &ApiServer, name: &str) -> Result<(), KubernetesError> {
    save_declarations(api, name).await?;
    disown_replicas(api, name).await
}

/// Copies `apply.json`, the file in which the present release declares its buckets and access tokens, to `undone.json`.
///
/// After a rollback, a job of the chart undoes these declarations (`rondo apply --undo`). It reads the copy, because
/// Helm has replaced the original by then.
async fn save_declarations(api: &ApiServer, name: &str) -> Result<(), KubernetesError> {
    let config_map = api.get(Kind::ConfigMap, &format!("{name}-apply")).await?.unwrap_or_default();
    let declarations = config_map["data"]["apply.json"].as_str().unwrap_or("{}");

    let patch = json!({"data": {"undone.json": declarations}});
    api.ensure(Kind::ConfigMap, &format!("{name}-state"), &patch).await
}

/// Leaves the fields `spec.replicas` and `spec.selector` of the StatefulSet without an owner.
///
/// The selector is a safeguard for an upgrade that skips this hook. Whenever the chart leaves out `replicas`, it leaves
/// out the selector too. If Helm still owns both, it tries to remove both. Kubernetes refuses to remove a selector, so
/// that upgrade fails before it can shrink the set. For an upgrade with the hook to pass, the selector must be disowned
/// too.
async fn disown_replicas(api: &ApiServer, name: &str) -> Result<(), KubernetesError> {
    let set = api.get(Kind::StatefulSet, name).await?.unwrap_or_default();
    let Some(managers) = set["metadata"]["managedFields"].as_array() else { return Ok(()) };
    let managers: Vec<Value> = managers.iter().cloned().filter_map(without_replicas).collect();

    // With `resourceVersion`, the patch fails if the set has changed since it was read.
    let metadata = json!({"managedFields": managers, "resourceVersion": set["metadata"]["resourceVersion"]});
    api.ensure(Kind::StatefulSet, name, &json!({"metadata": metadata})).await
}

/// Removes `spec.replicas` and `spec.selector` from the fields that a manager owns. Returns `None` if it owned only
/// `spec.replicas`, so that the whole entry is removed.
fn without_replicas(mut manager: Value) -> Option<Value> {
    if manager["fieldsV1"] == json!({"f:spec": {"f:replicas": {}}}) {
        return None;
    }

    if let Some(Value::Object(spec)) = manager.pointer_mut("/fieldsV1/f:spec") {
        spec.remove("f:replicas");
        spec.remove("f:selector");
    }
    Some(manager)
}

/// Whether the pods of this StatefulSet use TLS with each other, judging by their environment variables. Returns `None`
/// if they accept peers with and without TLS, or if there is no such set.
pub async fn peer_tls(api: &ApiServer, name: &str) -> Result<Option<bool>, KubernetesError> {
    let set = api.get(Kind::StatefulSet, name).await?.unwrap_or_default();
    let variables = environment_variables(&set);
    if variables.is_empty() {
        return Ok(None);
    }

    let find = |name: &str| variables.iter().find(|variable| variable["name"] == name);
    let is_optional = find("RONDO_PEER_TLS_OPTIONAL").is_some_and(|variable| variable["value"] == "true");
    if is_optional {
        return Ok(None);
    }

    let has_authority = find("RONDO_TLS_CA_FILE").is_some();
    Ok(Some(has_authority))
}

/// The `env` entries of all containers in the pod template of a StatefulSet.
fn environment_variables(set: &Value) -> Vec<&Value> {
    let Some(containers) = set["spec"]["template"]["spec"]["containers"].as_array() else { return Vec::new() };
    containers.iter().filter_map(|container| container["env"].as_array()).flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn managers_lose_the_replicas_and_the_selector_and_nothing_else() {
        let of = |spec| json!({"manager": "m", "fieldsV1": {"f:spec": spec}});
        assert_eq!(without_replicas(of(json!({"f:replicas": {}}))), None);
        assert_eq!(
            without_replicas(of(json!({"f:replicas": {}, "f:selector": {}, "f:template": {}}))),
            Some(of(json!({"f:template": {}})))
        );
        let status = json!({"fieldsV1": {"f:status": {"f:replicas": {}}}});
        assert_eq!(without_replicas(status.clone()), Some(status));
    }
}
