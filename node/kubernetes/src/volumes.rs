//! Changes the volume size of a StatefulSet, which Kubernetes treats as immutable.

use std::str::FromStr;
use std::time::Duration;

use serde_json::{Value, json};

use super::{ApiServer, Kind, KubernetesError};

/// The name of the claim template.
const DATA: &str = "data";
/// Where a claim, or its template, has its size.
const SIZE: &str = "/spec/resources/requests/storage";
/// A deleted set keeps its name until the garbage collector has orphaned its pods.
const CREATE_ATTEMPTS_MAX: usize = 480;
const PAUSE: Duration = Duration::from_millis(250);

/// A Kubernetes quantity, such as `10Gi`.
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
        let power = |units: &[&str]| units.iter().position(|known| *known == unit).map(|power| power as i32);
        let decimal = power(&["m", "", "k", "M", "G", "T", "P", "E"]).map(|power| 1000_f64.powi(power - 1));
        let binary = power(&["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"]).map(|power| 1024_f64.powi(power));
        let bytes = number.parse::<f64>().map_err(|_| invalid())? * decimal.or(binary).ok_or_else(invalid)?;
        if bytes < 1.0 { Err(invalid()) } else { Ok(Self { text: text.into(), bytes: bytes.round() as u64 }) }
    }
}

/// Expands the smaller claims of a StatefulSet, and gives its template this size. The pods keep running.
pub async fn resize_volumes(api: &ApiServer, name: &str, size: &VolumeSize) -> Result<(), KubernetesError> {
    let Some(mut set) = api.get(Kind::StatefulSet, name).await? else { return Ok(()) };
    let replicas = set["spec"]["replicas"].as_u64().unwrap_or_default();
    let mut templates = set["spec"]["volumeClaimTemplates"].as_array_mut().into_iter().flatten();
    let stale = templates.find(|claim| claim["metadata"]["name"] == DATA && bytes_of(claim) != Some(size.bytes));
    let Some(field) = stale.and_then(|claim| claim.pointer_mut(SIZE)) else { return Ok(()) };
    *field = size.text.as_str().into();
    // The claims come first, so that the set is untouched if their storage class refuses.
    expand_claims(api, name, replicas, size).await?;
    recreate(api, name, &set).await
}

fn bytes_of(claim: &Value) -> Option<u64> {
    Some(claim.pointer(SIZE)?.as_str()?.parse::<VolumeSize>().ok()?.bytes)
}

/// Includes the claims that a scale-down has left behind, because new pods would reuse them.
async fn expand_claims(api: &ApiServer, set: &str, replicas: u64, size: &VolumeSize) -> Result<(), KubernetesError> {
    let larger = json!({"spec": {"resources": {"requests": {"storage": size.text}}}});
    for ordinal in 0..u64::from(u16::MAX) {
        let name = format!("{DATA}-{set}-{ordinal}");
        match api.get(Kind::PersistentVolumeClaim, &name).await? {
            Some(claim) if bytes_of(&claim) < Some(size.bytes) => {
                api.ensure(Kind::PersistentVolumeClaim, &name, &larger).await.map_err(|error| refusal(&name, error))?;
            }
            None if ordinal >= replicas => break,
            _ => {}
        }
    }
    Ok(())
}

fn refusal(claim: &str, error: KubernetesError) -> KubernetesError {
    match error {
        KubernetesError::Forbidden { message, .. } | KubernetesError::Status { status: 422, message } => {
            KubernetesError::NotExpandable { claim: claim.into(), message }
        }
        error => error,
    }
}

/// Helm could create the set itself, but its manifest lacks the replicas while an autoscaler chooses them.
async fn recreate(api: &ApiServer, name: &str, set: &Value) -> Result<(), KubernetesError> {
    let metadata = &set["metadata"];
    let copy = json!({
        "apiVersion": "apps/v1",
        "kind": "StatefulSet",
        "metadata": {"labels": metadata["labels"], "annotations": metadata["annotations"]},
        "spec": set["spec"],
    });
    api.orphan(Kind::StatefulSet, name).await?;
    for _ in 0..CREATE_ATTEMPTS_MAX {
        tokio::time::sleep(PAUSE).await;
        let present = api.get(Kind::StatefulSet, name).await?;
        if present.is_none_or(|present| present["metadata"]["uid"] != metadata["uid"]) {
            api.create(Kind::StatefulSet, name, copy).await?;
            // The creator owns every field, so Helm's server-side apply would conflict with it.
            let managers = json!({"metadata": {"managedFields": metadata["managedFields"]}});
            return api.ensure(Kind::StatefulSet, name, &managers).await;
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
