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
/// The interval of the maintenance.
const INTERVAL: Duration = Duration::from_secs(1);
/// The part of each interval that background work on rows may take. The rest is left to clients.
const USUAL_TURN: Duration = Duration::from_millis(500);
/// If that work has not been finished once in this time, it takes whole intervals. Otherwise clients could write values with a
/// TTL faster than expired ones are removed, and the disk would fill.
const BEHIND_AFTER: Duration = Duration::from_secs(10);

/// Once a second: advances the high-water mark, checks the disk space, does background work on rows, and announces the
/// disk usage.
pub(crate) async fn run(store: Arc<Store>, membership: Membership, worker: Worker) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut finished_at = Instant::now();

    loop {
        ticks.tick().await;
        let _job = worker.job();
        // A slow disk must not block the control thread.
        let (ticking, checking) = (store.clone(), store.clone());
        let _ = spawn_blocking(move || ticking.tick()).await;

        let turn = if finished_at.elapsed() < BEHIND_AFTER { USUAL_TURN } else { INTERVAL };
        if work_on_rows(&store, turn).await == Rebuild::Finished {
            finished_at = Instant::now();
        }

        if let Ok(status) = spawn_blocking(move || checking.status()).await {
            membership.disk(status.disk_used_bytes, status.disk_available_bytes);
        }
    }
}

/// Builds Merkle trees, drops expired values and reaps rows, for one turn. Under load a page always has to wait for writes in
/// progress. If it waited until the next turn, there would be one page a second: a quarter of an hour for a million keys.
async fn work_on_rows(store: &Arc<Store>, turn: Duration) -> Rebuild {
    let began = Instant::now();
    while began.elapsed() < turn {
        let store = store.clone();
        let steps = move || loop {
            let step = store.recovery().rebuild();
            if step != Rebuild::Advanced || began.elapsed() >= turn {
                return step;
            }
        };
        match spawn_blocking(steps).await {
            Ok(Rebuild::Waiting) => tokio::time::sleep(REBUILD_PAUSE).await,
            Ok(step) => return step,
            Err(_) => break,
        }
    }

    Rebuild::Waiting
}
