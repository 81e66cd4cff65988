//! Changes the size of a StatefulSet's volumes while its pods keep running. The chart's hook calls this.
//!
//! Each pod has a PersistentVolumeClaim, which was made from the set's *claim template*. Kubernetes can expand a claim,
//! but treats the template as immutable. So this file expands the claims, deletes the set without its pods, and creates
//! it again with the new template.
//!
//! The hook saves a copy of the set before it deletes it, because it may die at any time. Without the copy:
//!
//! 1. An autoscaler has chosen six pods, so Helm's manifest has no number of pods.
//! 2. The hook deletes the set, and dies.
//! 3. Its job starts it again. It finds no set to resize, and succeeds.
//! 4. Helm creates the set from its manifest, with the default of one pod.

use std::str::FromStr;
use std::time::Duration;

use serde_json::{Value, json};

use super::{ApiServer, Kind, KubernetesError};

/// The name of the claim template.
const DATA: &str = "data";

/// The JSON Pointer to the size in a claim or a claim template.
const SIZE_POINTER: &str = "/spec/resources/requests/storage";

/// The annotation of the first pod's claim that holds the copy of the set.
///
/// The state ConfigMap would be the wrong place. The pods can write it, and could so make the hook create any set.
const SAVED_SET: &str = "rondo/saved-statefulset";

/// How many times to check whether a deleted set is gone. It keeps its name until the garbage collector has orphaned
/// its pods.
const DELETION_POLLS_MAX: usize = 480;

/// The pause before each of those checks.
const DELETION_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The decimal units of a quantity, from 1000⁻¹ upwards.
const DECIMAL_UNITS: [&str; 8] = ["m", "", "k", "M", "G", "T", "P", "E"];

/// The binary units of a quantity, from 1024⁰ upwards.
const BINARY_UNITS: [&str; 7] = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];

/// The size of a volume, as a Kubernetes quantity such as `10Gi`.
#[derive(Clone, Debug)]
pub struct VolumeSize {
    text: String,
    bytes: u64,
}

impl FromStr for VolumeSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("{text:?} is not a size such as 10Gi");

        let number = text.trim_end_matches(char::is_alphabetic);
        let unit = &text[number.len()..];

        let number: f64 = number.parse().map_err(|_| invalid())?;
        let bytes = number * bytes_per_unit(unit).ok_or_else(invalid)?;
        if bytes < 1.0 {
            return Err(invalid());
        }

        Ok(Self { text: text.into(), bytes: bytes.round() as u64 })
    }
}

fn bytes_per_unit(unit: &str) -> Option<f64> {
    if let Some(index) = DECIMAL_UNITS.iter().position(|known| *known == unit) {
        return Some(1000_f64.powi(index as i32 - 1));
    }

    let index = BINARY_UNITS.iter().position(|known| *known == unit)?;
    Some(1024_f64.powi(index as i32))
}

/// Gives the claim template of a StatefulSet this size, and expands the claims that are smaller. Does nothing if the
/// template already has the size, or if there is no such set.
///
/// It is safe to retry: if an earlier call has deleted the set and then failed, this one first brings the set back.
pub async fn resize_volumes(api: &ApiServer, name: &str, size: &VolumeSize) -> Result<(), KubernetesError> {
    finish_interrupted_resize(api, name).await?;

    let Some(mut set) = api.get(Kind::StatefulSet, name).await? else { return Ok(()) };
    let replicas = set["spec"]["replicas"].as_u64().unwrap_or_default();

    let Some(template_size) = outdated_template_size(&mut set, size) else { return Ok(()) };
    *template_size = size.text.as_str().into();

    // The claims come first, so that the set is untouched if their storage class refuses to expand them.
    expand_claims(api, name, replicas, size).await?;

    write_saved_set(api, name, Some(&set)).await?;
    api.delete_keeping_dependents(Kind::StatefulSet, name).await?;
    recreate_set(api, name, &set).await?;
    write_saved_set(api, name, None).await
}

/// Creates the set from its saved copy, if an earlier attempt has deleted it. Then removes the copy.
async fn finish_interrupted_resize(api: &ApiServer, name: &str) -> Result<(), KubernetesError> {
    let Some(saved) = read_saved_set(api, name).await? else { return Ok(()) };

    let present = api.get(Kind::StatefulSet, name).await?;
    let is_deleted = present.is_none_or(|present| present["metadata"]["deletionTimestamp"].is_string());
    if is_deleted {
        recreate_set(api, name, &saved).await?;
    }

    write_saved_set(api, name, None).await
}

/// Returns the saved copy of the set with this name, if there is one.
async fn read_saved_set(api: &ApiServer, name: &str) -> Result<Option<Value>, KubernetesError> {
    let claim = api.get(Kind::PersistentVolumeClaim, &claim_name(name, 0)).await?.unwrap_or_default();
    let Some(text) = claim["metadata"]["annotations"][SAVED_SET].as_str() else { return Ok(None) };
    Ok(Some(serde_json::from_str(text)?))
}

/// Saves a copy of the set with this name. `None` removes the copy.
async fn write_saved_set(api: &ApiServer, name: &str, set: Option<&Value>) -> Result<(), KubernetesError> {
    let text = set.map(Value::to_string);
    let patch = json!({"metadata": {"annotations": {SAVED_SET: text}}});
    api.ensure(Kind::PersistentVolumeClaim, &claim_name(name, 0), &patch).await
}

/// The name that Kubernetes gives to the claim of the pod with this ordinal.
fn claim_name(set: &str, ordinal: u64) -> String {
    format!("{DATA}-{set}-{ordinal}")
}

/// The field that holds the size in the set's claim template, unless it already has the wanted size.
fn outdated_template_size<'a>(set: &'a mut Value, wanted: &VolumeSize) -> Option<&'a mut Value> {
    let templates = set["spec"]["volumeClaimTemplates"].as_array_mut()?;
    let template = templates
        .iter_mut()
        .find(|template| template["metadata"]["name"] == DATA && requested_bytes(template) != Some(wanted.bytes))?;
    template.pointer_mut(SIZE_POINTER)
}

/// The size of a claim or a claim template.
fn requested_bytes(claim: &Value) -> Option<u64> {
    let size: VolumeSize = claim.pointer(SIZE_POINTER)?.as_str()?.parse().ok()?;
    Some(size.bytes)
}

/// Expands each claim of the set that is smaller than `size`.
async fn expand_claims(api: &ApiServer, set: &str, replicas: u64, size: &VolumeSize) -> Result<(), KubernetesError> {
    let patch = json!({"spec": {"resources": {"requests": {"storage": size.text}}}});

    for ordinal in 0..u64::from(u16::MAX) {
        let name = claim_name(set, ordinal);
        let Some(claim) = api.get(Kind::PersistentVolumeClaim, &name).await? else {
            // A scale-down leaves claims behind, which new pods would reuse. So the search continues beyond the
            // present pods, up to the first claim that does not exist.
            if ordinal >= replicas {
                break;
            }
            continue;
        };

        if requested_bytes(&claim).is_none_or(|bytes| bytes < size.bytes) {
            let result = api.ensure(Kind::PersistentVolumeClaim, &name, &patch).await;
            result.map_err(|error| expansion_error(&name, error))?;
        }
    }
    Ok(())
}

/// Turns a refusal to expand a claim into [`KubernetesError::NotExpandable`]. Other errors stay as they are.
fn expansion_error(claim: &str, error: KubernetesError) -> KubernetesError {
    match error {
        KubernetesError::Forbidden { message, .. } | KubernetesError::Status { status: 422, message } => {
            KubernetesError::NotExpandable { claim: claim.into(), message }
        }
        error => error,
    }
}

/// Waits until the deleted set is gone, and creates it again from `set`.
///
/// Helm could create the set itself, but its manifest lacks the number of pods while an autoscaler chooses it.
async fn recreate_set(api: &ApiServer, name: &str, set: &Value) -> Result<(), KubernetesError> {
    let metadata = &set["metadata"];
    let new_set = json!({
        "apiVersion": "apps/v1",
        "kind": "StatefulSet",
        "metadata": {"labels": metadata["labels"], "annotations": metadata["annotations"]},
        "spec": set["spec"],
    });

    wait_until_deleted(api, name, &metadata["uid"]).await?;
    api.create(Kind::StatefulSet, name, new_set).await?;

    // The creator of an object owns all its fields, so Helm's server-side apply would fail with a conflict. Restore the
    // previous owners.
    let managers = json!({"metadata": {"managedFields": metadata["managedFields"]}});
    api.ensure(Kind::StatefulSet, name, &managers).await
}

/// Waits until the set with this name and uid is gone.
async fn wait_until_deleted(api: &ApiServer, name: &str, uid: &Value) -> Result<(), KubernetesError> {
    for _ in 0..DELETION_POLLS_MAX {
        tokio::time::sleep(DELETION_POLL_INTERVAL).await;

        let present = api.get(Kind::StatefulSet, name).await?;
        if present.is_none_or(|present| present["metadata"]["uid"] != *uid) {
            return Ok(());
        }
    }

    Err(KubernetesError::Status { status: 409, message: format!("the StatefulSet {name} is still being deleted") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_compared_in_bytes() {
        let bytes = |text: &str| text.parse::<VolumeSize>().ok().map(|size| size.bytes);
        assert_eq!(["1.5Gi", "1536Mi", "1610612736", "1610612736000m"].map(bytes), [Some(3 << 29); 4]);
        assert_eq!(["2G", "2e9", "2000000k"].map(bytes), [Some(2_000_000_000); 3]);
        assert_eq!(["", "Gi", "10GB", "10 Gi", "0", "-1Gi", "inf"].map(bytes), [None; 7]);
    }
}
