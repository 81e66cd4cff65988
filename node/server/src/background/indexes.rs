//! Builds this node's part of new secondary indexes, and removes the entries of dropped ones.
//!
//! The store does that work one page of rows at a time. The loop here calls it on a blocking thread, and pauses between
//! pages like other background work, so that clients are not slowed down.
//!
//! Each call returns a `Rebuild`: `Advanced` after a page, `Waiting` while earlier writes are not done, or `Finished`
//! if there is nothing to do for now.

use std::sync::Arc;
use std::time::Duration;

use rondo_host::spawn_blocking;
use rondo_storage::store::{Rebuild, Store};
use tokio::time::{sleep, timeout};

use crate::background::pace::BackgroundThrottle;
use crate::base::workers::Worker;
use crate::catalogue::buckets::Buckets;

/// The pause while a page waits for writes that are in progress.
const WRITE_PAUSE: Duration = Duration::from_millis(2);
/// The interval at which a node with indexes looks for damage, and retries a step that has failed.
const INTERVAL: Duration = Duration::from_secs(1);

/// Maintains the indexes for as long as the process lives.
pub(crate) async fn run(store: Arc<Store>, buckets: Arc<Buckets>, pace: Arc<BackgroundThrottle>, worker: Worker) {
    loop {
        if store.indexes().is_empty() {
            buckets.indexes_changed().await;
            continue;
        }

        let store = store.clone();
        let step = worker.work(spawn_blocking(move || store.indexes().advance())).await;

        match step.expect("invariant: the store does not panic") {
            // The argument is the pause that a peer asks for, and no peer takes part here.
            Ok(Rebuild::Advanced) => pace.before_page(Duration::ZERO).await,
            Ok(Rebuild::Waiting) => sleep(WRITE_PAUSE).await,
            Ok(Rebuild::Finished) => {
                let _ = timeout(INTERVAL, buckets.indexes_changed()).await;
            }
            Err(error) => {
                tracing::warn!(%error, "index maintenance will resume later");
                worker.failed("could not write index entries to disk");
                sleep(INTERVAL).await;
            }
        }
    }
}
