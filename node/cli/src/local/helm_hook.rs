//! `rondo helm-hook`, which only the chart runs.

use rondo_kubernetes::{ApiServer, prepare_release};

use crate::terminal::failure::Failure;

pub(crate) async fn run(name: &str) -> Result<(), Failure> {
    // The job tries again after this exit code.
    prepare_release(&api_server()?, name).await.map_err(|error| Failure::Unavailable(error.to_string()))
}

pub(super) fn api_server() -> Result<ApiServer, Failure> {
    let api = ApiServer::from_variables(|name| std::env::var(name).ok());
    api.ok_or_else(|| Failure::Failed("this is no pod: KUBERNETES_SERVICE_HOST or its port is not set".into()))
}
