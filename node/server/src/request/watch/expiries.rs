//! Values that expire. Each replica finds them in its index of expiry times, and notes them in its log beside the writes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rondo_host::spawn_blocking;
use rondo_storage::store::Store;
use rondo_storage::versions::Object;
use tokio::time::sleep;

use super::WatchEvent;
use super::log::{BEGIN_US, Change, ChangeLog};

/// Pause between two looks at the index.
const INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of expiries that are remembered. If a replica reports an earlier one late, watchers get it again.
const REPORTED_MAX: usize = 10_000;

/// Notes the values that expire while this node has logs, for as long as the process lives.
pub(super) async fn note_expiries(log: Arc<ChangeLog>, store: Arc<Store>) {
    loop {
        log.until_used().await;
        let mut noted_us = store.clock().now_us().saturating_sub(BEGIN_US);
        while log.is_used() {
            sleep(INTERVAL).await;
            let (store, now_us) = (store.clone(), store.clock().now_us());
            match spawn_blocking(move || store.report_expiries(noted_us, now_us)).await {
                Ok(Ok(())) => noted_us = now_us,
                failed => tracing::debug!(?failed, "expired values are reported later"),
            }
        }
    }
}

/// The latest expiries that had an event, by time and key. Every replica reports each of them.
#[derive(Default)]
pub(super) struct Reported(BTreeSet<(u64, String)>);

impl Reported {
    /// The event for a change, if it is an expiry that has had none.
    pub(super) fn event(&mut self, id: u64, change: &Change) -> Option<WatchEvent> {
        let expired_us = change.expired_us.filter(|at_us| self.0.insert((*at_us, change.key.clone())))?;
        if self.0.len() > REPORTED_MAX {
            self.0.pop_first();
        }
        let event = WatchEvent::new(id, change.key.clone(), Object::decode(&change.object).ok()?);
        Some(WatchEvent { expired_us: Some(expired_us), ..event })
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

    pub(super) fn has(&self, event: &WatchEvent) -> bool {
        event.expired_us.is_some_and(|at_us| self.0.contains(&(at_us, event.key.clone())))
    }
}
