//! Periodic maintenance, once a second.

use std::sync::Arc;
use std::time::Duration;

use rondo_host::spawn_blocking;
use rondo_storage::store::{Rebuild, Store};
use tokio::time::Instant;

use crate::base::workers::Worker;
use crate::membership::Membership;

/// Pause while a page that was read waits for earlier writes: a few milliseconds, at most hundreds of times a turn.
const REBUILD_PAUSE: Duration = Duration::from_millis(2);
/// Time spent on the Merkle trees in a turn, before the other maintenance is due again.
const REBUILD_TURN: Duration = Duration::from_millis(500);

/// Once a second: advances the high-water mark, checks the disk space, builds Merkle trees, and announces the disk
/// usage.
pub(crate) async fn run(store: Arc<Store>, membership: Membership, worker: Worker) {
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let _job = worker.job();
        // A slow disk must not block the control thread.
        let (ticking, checking) = (store.clone(), store.clone());
        let _ = spawn_blocking(move || ticking.tick()).await;
        rebuild_digests(&store).await;
        if let Ok(status) = spawn_blocking(move || checking.status()).await {
            membership.disk(status.disk_used_bytes, status.disk_available_bytes);
        }
    }
}

/// Builds Merkle trees for one turn. Under load a page always has to wait for writes in progress. If it waited until
/// the next turn, there would be one page a second: a quarter of an hour for a million keys.
async fn rebuild_digests(store: &Arc<Store>) {
    let began = Instant::now();
    while began.elapsed() < REBUILD_TURN {
        let store = store.clone();
        let steps = move || loop {
            let step = store.recovery().rebuild();
            if step != Rebuild::Advanced || began.elapsed() >= REBUILD_TURN {
                return step;
            }
        };
        match spawn_blocking(steps).await {
            Ok(Rebuild::Waiting) => tokio::time::sleep(REBUILD_PAUSE).await,
            _ => return,
        }
    }
}
