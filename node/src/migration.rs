//! Migrates the data of an earlier release before the node starts, and shows the progress meanwhile.

use std::sync::Arc;
use std::time::Duration;

use rondo_config::Settings;
use rondo_http::SharedHttpState;
use rondo_server::{Premises, ServerError};
use rondo_storage::store::MigrationProgress;
use rondo_tls::TlsIdentity;
use tokio::sync::watch;

const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Returns at once if the data has the present format. The process may end at any time: the next start continues.
pub(crate) async fn run(
    premises: &Premises,
    settings: &Settings,
    http: &SharedHttpState,
    tls: Option<&TlsIdentity>,
) -> Result<(), ServerError> {
    let (directory, options) = (Arc::clone(premises.directory()), settings.engine.clone());
    if !directory.needs_migration()? {
        return Ok(());
    }
    let (report, progress) = watch::channel(MigrationProgress::Copied(0));
    let waiting_for = || format!("the migration of its data: {}", *progress.borrow());
    let probes = rondo_http::serve_starting(premises.client_port()?, http, tls, waiting_for);
    let log = async {
        loop {
            tokio::time::sleep(LOG_INTERVAL).await;
            let now = *progress.borrow();
            tracing::info!("migrating: {now}");
        }
    };
    let migrate = move || directory.migrate(&options, &|now| report.send_modify(|shown| *shown = now));
    tokio::select! {
        migrated = tokio::task::spawn_blocking(migrate) => Ok(migrated.map_err(std::io::Error::other)??),
        ((), never) = async { tokio::join!(probes, log) } => never,
    }
}
