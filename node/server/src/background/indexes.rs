//! Builds and removes the indexes of this node, at the pace of other background work.

use std::sync::Arc;
use std::time::Duration;

use rondo_host::spawn_blocking;
use rondo_storage::store::{Rebuild, Store};
use tokio::time::{sleep, timeout};

use crate::background::pace::Pace;
use crate::base::workers::Worker;
use crate::catalogue::buckets::Buckets;

/// The pause while a step waits for writes.
const WRITE_PAUSE: Duration = Duration::from_millis(2);
/// The interval at which a node with indexes looks for damage, and repeats a step that has failed.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs for as long as the process lives.
pub(crate) async fn run(store: Arc<Store>, buckets: Arc<Buckets>, pace: Arc<Pace>, worker: Worker) {
    loop {
        if store.indexes().is_empty() {
            buckets.indexes_changed().await;
            continue;
        }
        let stepping = store.clone();
        let step = worker.work(spawn_blocking(move || stepping.indexes().advance())).await;
        match step.expect("invariant: the store does not panic") {
            Ok(Rebuild::Advanced) => pace.before_page(Duration::ZERO).await,
            Ok(Rebuild::Waiting) => sleep(WRITE_PAUSE).await,
            Ok(Rebuild::Finished) => drop(timeout(INTERVAL, buckets.indexes_changed()).await),
            Err(error) => {
                tracing::warn!(%error, "index maintenance will resume later");
                worker.failed("could not write index entries to disk");
                sleep(INTERVAL).await;
            }
        }
    }
}
