//! What the chart's hook does before Helm changes a release (docs/decisions/0063-one-cluster.md).

use serde_json::{Value, json};

use super::{ApiServer, Kind, KubernetesError};

/// Prepares the objects with this name for a rollback, or for an upgrade that turns the autoscaler on or off. It can be repeated,
/// and fails with the status 409 if the StatefulSet changes meanwhile.
pub async fn prepare_release(api: &ApiServer, name: &str) -> Result<(), KubernetesError> {
    // A rollback replaces the declarations before its job can see what to undo.
    let declared = api.get(Kind::ConfigMap, &format!("{name}-apply")).await?.unwrap_or_default();
    let undone = json!({"data": {"undone.json": declared["data"]["apply.json"].as_str().unwrap_or("{}")}});
    api.ensure(Kind::ConfigMap, &format!("{name}-state"), &undone).await?;
    let set = api.get(Kind::StatefulSet, name).await?.unwrap_or_default();
    let Some(managers) = set["metadata"]["managedFields"].as_array() else { return Ok(()) };
    let managers = Vec::from_iter(managers.iter().cloned().filter_map(without_replicas));
    let metadata = json!({"managedFields": managers, "resourceVersion": set["metadata"]["resourceVersion"]});
    api.ensure(Kind::StatefulSet, name, &json!({"metadata": metadata})).await
}

/// Whether the pods of this StatefulSet use TLS among each other. `None` if they accept both kinds of peers, or there is no such set.
pub async fn peer_tls(api: &ApiServer, name: &str) -> Result<Option<bool>, KubernetesError> {
    let set = api.get(Kind::StatefulSet, name).await?.unwrap_or_default();
    let containers = set["spec"]["template"]["spec"]["containers"].as_array().into_iter().flatten();
    let variables = Vec::from_iter(containers.filter_map(|container| container["env"].as_array()).flatten());
    let value = |name: &str| variables.iter().find(|variable| variable["name"] == name).map(|found| &found["value"]);
    let is_optional = value("RONDO_PEER_TLS_OPTIONAL").is_some_and(|value| value == "true");
    Ok((!variables.is_empty() && !is_optional).then(|| value("RONDO_TLS_CA_FILE").is_some()))
}

/// Takes `spec.replicas` and `spec.selector` from a field manager. `None` if it has nothing else.
///
/// Without an owner, a field keeps its value if Helm leaves it out, and takes Helm's value without a conflict. The chart leaves
/// both out together. If this hook is skipped, Kubernetes then refuses a set without a selector, and does not stop all pods but one.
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
