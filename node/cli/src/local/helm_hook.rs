//! `rondo helm-hook`, which only the chart runs.

use rondo_kubernetes::{ApiServer, KubernetesError, VolumeSize, peer_tls, prepare_release, resize_volumes};

use crate::terminal::failure::Failure;

/// `wanted_tls` is what [`peer_tls`] will return after the change.
pub(crate) async fn run(name: &str, wanted_tls: Option<bool>, volume_size: Option<VolumeSize>) -> Result<(), Failure> {
    let api = api_server()?;
    // A rollback renders no template, so the chart's own check of this does not run.
    let running_tls = peer_tls(&api, name).await?;
    if running_tls.zip(wanted_tls).is_some_and(|(running, wanted)| running != wanted) {
        return Err(Failure::Failed(
            "pods with TLS and pods without it would refuse each other, so nothing was changed; first roll back to \
             the revision with config.peer_tls_optional=true"
                .into(),
        ));
    }
    prepare_release(&api, name).await?;
    if let Some(size) = volume_size {
        resize_volumes(&api, name, &size).await?;
    }
    Ok(())
}

impl From<KubernetesError> for Failure {
    fn from(error: KubernetesError) -> Self {
        match error {
            KubernetesError::NotExpandable { .. } => Self::Failed(error.to_string()),
            // The job retries after this exit code. Even a missing right may pass: `kubectl apply` can create the job before its role.
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

pub(super) fn api_server() -> Result<ApiServer, Failure> {
    let api = ApiServer::from_variables(|name| std::env::var(name).ok());
    api.ok_or_else(|| Failure::Failed("not running in a pod: KUBERNETES_SERVICE_HOST or its port is not set".into()))
}
