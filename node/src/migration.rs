//! Migrates a data directory from the format of an earlier release, before the node opens its store.
//!
//! While the migration runs, the node logs its progress, and answers on the client port: liveness probes succeed, and
//! all other requests get a 503 that shows the progress.

use std::sync::Arc;
use std::time::Duration;

use rondo_config::Settings;
use rondo_http::SharedHttpState;
use rondo_server::{HostResources, ServerError};
use rondo_storage::store::MigrationProgress;
use rondo_tls::TlsIdentity;
use tokio::sync::watch;

const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Migrates the data, or returns at once if it has the current format.
///
/// `premises` holds the data directory and the ports that the node has opened. The process may end at any time during a
/// migration. The next start then resumes it.
pub(crate) async fn run(
    premises: &HostResources,
    settings: &Settings,
    http: &SharedHttpState,
    tls: Option<&TlsIdentity>,
) -> Result<(), ServerError> {
    let directory = Arc::clone(premises.directory());
    let options = settings.engine.clone();
    if !directory.needs_migration()? {
        return Ok(());
    }

    let (progress_sender, progress) = watch::channel(MigrationProgress::Copied(0));
    let waiting_for = || format!("the migration of its data: {}", *progress.borrow());
    let serve_probes = rondo_http::serve_starting(premises.client_port()?, http, tls, waiting_for);
    let log_progress = async {
        loop {
            tokio::time::sleep(LOG_INTERVAL).await;
            let now = *progress.borrow();
            tracing::info!("migrating: {now}");
        }
    };

    let migrate = move || {
        let report_progress = |latest| progress_sender.send_modify(|shown| *shown = latest);
        directory.migrate(&options, &report_progress)
    };

    // The second branch never finishes. It runs until the migration ends, and is then dropped.
    tokio::select! {
        joined = tokio::task::spawn_blocking(migrate) => {
            let migrated = joined.map_err(std::io::Error::other)?;
            Ok(migrated?)
        }
        ((), never) = async { tokio::join!(serve_probes, log_progress) } => never,
    }
}
