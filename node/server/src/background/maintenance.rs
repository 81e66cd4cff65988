//! The store's periodic maintenance. The store has no timers of its own, so this loop calls it once a second to:
//!
//! 1. check the free disk space, look for damage, and record how far the engine's writes are durable (`Store::tick`);
//! 2. work through its rows for part of the second: build Merkle trees, drop expired values and reap tombstones;
//! 3. measure the disk usage, which the other nodes then show.
//!
//! The work on rows goes one page at a time, and each page returns a `Rebuild`: `Advanced` if more can be done at once,
//! `Waiting` while earlier writes are not done, or `Finished` if nothing is left for now.

use std::sync::Arc;
use std::time::Duration;

use rondo_host::spawn_blocking;
use rondo_storage::store::{Rebuild, Store};
use tokio::time::Instant;

use crate::base::workers::Worker;
use crate::membership::Membership;

/// The pause while a page of rows waits for earlier writes. This can happen hundreds of times in one turn.
const REBUILD_PAUSE: Duration = Duration::from_millis(2);
/// The interval of the maintenance.
const INTERVAL: Duration = Duration::from_secs(1);
/// The part of each interval that the work on rows may take, called its turn. The rest is left to clients.
const USUAL_TURN: Duration = Duration::from_millis(500);
/// If the work on rows has not been finished once in this time, it takes whole intervals. Otherwise clients could write
/// values with a TTL faster than expired ones are removed, and the disk would fill.
const BEHIND_AFTER: Duration = Duration::from_secs(10);

/// Maintains the store for as long as the process lives. Every call to the store runs on a blocking thread, because a
/// slow disk must not hold up the control thread.
pub(crate) async fn run(store: Arc<Store>, membership: Membership, worker: Worker) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut rows_finished_at = Instant::now();

    loop {
        ticks.tick().await;
        let _job = worker.job();

        let store_for_tick = store.clone();
        let _ = spawn_blocking(move || store_for_tick.tick()).await;

        let is_behind = rows_finished_at.elapsed() >= BEHIND_AFTER;
        let turn = if is_behind { INTERVAL } else { USUAL_TURN };
        if work_on_rows(&store, turn).await == Rebuild::Finished {
            rows_finished_at = Instant::now();
        }

        let store_for_status = store.clone();
        if let Ok(status) = spawn_blocking(move || store_for_status.status()).await {
            membership.disk(status.disk_used_bytes, status.disk_available_bytes);
        }
    }
}

/// Builds Merkle trees, drops expired values and reaps rows, for at most one turn. Returns [`Rebuild::Finished`] if
/// nothing is left to do.
async fn work_on_rows(store: &Arc<Store>, turn: Duration) -> Rebuild {
    let began = Instant::now();

    while began.elapsed() < turn {
        let store = store.clone();
        match spawn_blocking(move || advance_pages(&store, began, turn)).await {
            // Under load, every page has to wait for writes in progress. If that ended the turn, there would be one
            // page a second, and a million keys would take a quarter of an hour.
            Ok(Rebuild::Waiting) => tokio::time::sleep(REBUILD_PAUSE).await,
            Ok(step) => return step,
            Err(_) => break,
        }
    }

    Rebuild::Waiting
}

/// Works through pages of rows until one has to wait, none is left, or the turn is over. Waits for the disk.
fn advance_pages(store: &Store, began: Instant, turn: Duration) -> Rebuild {
    loop {
        let step = store.recovery().rebuild();
        if step != Rebuild::Advanced || began.elapsed() >= turn {
            return step;
        }
    }
}
