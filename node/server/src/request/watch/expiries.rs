//! Watch events for values whose TTL has run out.
//!
//! An expiry is not a write, so nothing would put it into the log that watches read. Each replica therefore scans its
//! index of expiry times, and adds what it finds to its log. All replicas report the same expiry, so the node with the
//! watchers remembers which ones have already had an event.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rondo_host::spawn_blocking;
use rondo_storage::store::Store;
use rondo_storage::versions::Object;
use tokio::time::sleep;

use super::WatchEvent;
use super::log::{BEGIN_US, Change, ChangeLog};

/// Pause between two scans of the index.
const INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of expiries that are remembered. If a replica reports an earlier one late, watchers get it again.
const REPORTED_MAX: usize = 10_000;

/// Adds expiries to this node's logs, while any node is watching a bucket. It runs for as long as the process lives.
pub(super) async fn note_expiries(log: Arc<ChangeLog>, store: Arc<Store>) {
    loop {
        log.until_used().await;
        // A log counts as complete from `BEGIN_US` (0.1 s) before it began, so the first scan covers that time too.
        let mut noted_upto_us = store.clock().now_us().saturating_sub(BEGIN_US);

        while log.is_used() {
            sleep(INTERVAL).await;

            // The store passes the expiries to its write observer, which is `log`.
            let now_us = store.clock().now_us();
            let store = store.clone();
            match spawn_blocking(move || store.report_expiries(noted_upto_us, now_us)).await {
                Ok(Ok(())) => noted_upto_us = now_us,
                failed => tracing::debug!(?failed, "expired values are reported later"),
            }
        }
    }
}

/// The latest expiries that have had an event, by time and key.
#[derive(Default)]
pub(super) struct ReportedExpiries(BTreeSet<(u64, String)>);

impl ReportedExpiries {
    /// Returns the event for a change, if it is an expiry that has not had one. `id` is the position from which a
    /// client resumes after the event.
    pub(super) fn event(&mut self, id: u64, change: &Change) -> Option<WatchEvent> {
        let expired_us = change.expired_us?;
        let is_new = self.0.insert((expired_us, change.key.clone()));
        if !is_new {
            return None;
        }

        if self.0.len() > REPORTED_MAX {
            self.0.pop_first();
        }

        let object = Object::decode(&change.object).ok()?;
        Some(WatchEvent { expired_us: Some(expired_us), ..WatchEvent::new(id, change.key.clone(), object) })
    }

    /// Forgets all but the latest ones.
    pub(super) fn keep_last(&mut self, count: usize) {
        while self.0.len() > count {
            self.0.pop_first();
        }
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// Whether the event is an expiry that has already been reported.
    pub(super) fn has(&self, event: &WatchEvent) -> bool {
        event.expired_us.is_some_and(|at_us| self.0.contains(&(at_us, event.key.clone())))
    }
}
