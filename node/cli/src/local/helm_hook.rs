//! `rondo helm-hook`: checks and prepares the Kubernetes objects of a release before Helm changes them.
//!
//! Only the Helm chart runs this command, in a job.

use rondo_kubernetes::{ApiServer, KubernetesError, VolumeSize, peer_tls, prepare_release, resize_volumes};

use crate::terminal::failure::Failure;

/// `name` is the name of the StatefulSet. `wanted_tls` says whether its pods will use TLS between each other after the
/// change, and is `None` if they will accept peers both with and without TLS.
pub(crate) async fn run(name: &str, wanted_tls: Option<bool>, volume_size: Option<VolumeSize>) -> Result<(), Failure> {
    let api = api_server()?;

    // Refuse to turn TLS on or off in one step, because old and new pods could not talk during the rollout. The chart's
    // templates make the same check, but a rollback renders no template.
    let running_tls = peer_tls(&api, name).await?;
    if let Some(running) = running_tls
        && let Some(wanted) = wanted_tls
        && running != wanted
    {
        return Err(Failure::Failed(
            "pods with TLS and pods without it would refuse each other, so nothing was changed; first roll back to \
             the revision with config.peer_tls_optional=true"
                .into(),
        ));
    }

    // This prepares for a rollback, or for an upgrade that turns the autoscaler on or off.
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
            // The job retries after the exit code of `Unavailable`. Even a missing permission may be temporary, because
            // `kubectl apply` can create the job before its role.
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

/// Returns a client for the Kubernetes cluster in which this process runs.
pub(super) fn api_server() -> Result<ApiServer, Failure> {
    let api = ApiServer::from_variables(|name| std::env::var(name).ok());
    api.ok_or_else(|| Failure::Failed("not running in a pod: KUBERNETES_SERVICE_HOST or its port is not set".into()))
}
