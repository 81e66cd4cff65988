//! Tells all members of the gaps in kept changes that this node has noted (`catalogue/gaps.rs`).

use std::sync::Arc;
use std::time::Duration;

use rondo_gossip::catalogue::{Entries, Writes};
use rondo_host::spawn_blocking;
use rondo_simulation::reached;
use rondo_storage::store::Store;
use rondo_storage::store::feed::{DRIFT_US_MAX, Gaps};
use serde_json::Value;

use crate::base::workers::Worker;
use crate::catalogue::buckets::{Buckets, entry_fields, read_entry};
use crate::catalogue::defaults::Defaults;
use crate::membership::Membership;

/// Pause before the gaps that are left are offered to the voters again.
const PAUSE: Duration = Duration::from_secs(1);

/// Puts the gaps of this disk into the catalogue, for as long as the process lives.
pub(crate) async fn share(membership: Membership, buckets: Arc<Buckets>, store: Arc<Store>, worker: Worker) {
    loop {
        let here = store.clone();
        let Ok(mut gaps) = spawn_blocking(move || here.change_feed().unshared_gaps()).await else { return };
        if gaps.is_empty() {
            buckets.gaps_noted.notified().await;
            continue;
        }
        // All disks go on above such a stamp, so that of a wrong clock must stay here.
        gaps.retain(|_, stamp| *stamp <= store.clock().now_us().saturating_add(DRIFT_US_MAX));
        if !gaps.is_empty() {
            let (_job, defaults) = (worker.job(), buckets.chosen());
            let edit = membership.edit(move |entries, writes| {
                add(&gaps, &defaults.of(entries), entries, writes);
                Ok(())
            });
            match edit.await {
                Ok(_) => reached("gaps shared"),
                Err(error) => tracing::debug!(%error, "the other members learn of a gap later"),
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Lets the kept changes of these buckets begin after their gaps.
fn add(gaps: &Gaps, defaults: &Defaults, entries: &dyn Entries, writes: &mut Writes) {
    writes.extend(gaps.iter().filter_map(|(name, stamp)| {
        let mut bucket = read_entry(entries.value(name)?, defaults)?;
        bucket.state.feed_start.as_mut().filter(|since| since.after_us < *stamp)?.after_us = *stamp;
        Some((name.clone(), Some(Value::Object(entry_fields(&bucket, entries)).to_string())))
    }));
}
