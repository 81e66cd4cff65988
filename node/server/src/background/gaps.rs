//! Tells all members about the gaps in change feeds that this node has found.
//!
//! After a loss of data, a bucket's change feed may be wrong up to some *stamp*, a position in the feed that is derived
//! from the clock. That is a *gap*: a client must not resume the feed from before it. The node that finds such a gap
//! records it on its own disk (`catalogue/gaps.rs`). That node may be down when a client resumes the feed, so the loop
//! here copies the gap into the bucket's entry in the catalogue, which every member has.

use std::sync::Arc;
use std::time::Duration;

use rondo_gossip::catalogue::{Entries, Writes};
use rondo_host::spawn_blocking;
use rondo_simulation::reached;
use rondo_storage::store::Store;
use rondo_storage::store::feed::{DRIFT_US_MAX, FeedGaps};
use serde_json::Value;

use crate::base::workers::Worker;
use crate::catalogue::buckets::{Buckets, entry_fields, read_entry};
use crate::catalogue::defaults::Defaults;
use crate::membership::Membership;

/// The pause before any remaining gaps are proposed to the voters again.
const PAUSE: Duration = Duration::from_secs(1);

/// Puts the gaps of this disk into the catalogue, for as long as the process lives.
pub(crate) async fn share(membership: Membership, buckets: Arc<Buckets>, store: Arc<Store>, worker: Worker) {
    loop {
        let reading_store = store.clone();
        // Maps each bucket with a gap to the gap's stamp. Gaps that the catalogue already covers are left out.
        let Ok(mut gaps) = spawn_blocking(move || reading_store.change_feed().unshared_gaps()).await else { return };

        if gaps.is_empty() {
            buckets.gaps_noted.notified().await;
            continue;
        }

        // Once a gap is in the catalogue, every node continues its feed above the gap's stamp. A stamp far in the
        // future comes from a wrong clock, and must not spread in that way.
        gaps.retain(|_, stamp| *stamp <= store.clock().now_us().saturating_add(DRIFT_US_MAX));

        if !gaps.is_empty() {
            let _job = worker.job();
            // Parsing a bucket's entry needs the default bucket properties, which `current_defaults` and `with_entries` look up. `edit`
            // proposes the closure's writes to the voters.
            let defaults = buckets.current_defaults();

            let edit = membership.edit(move |entries, writes| {
                move_feed_starts(&gaps, &defaults.with_entries(entries), entries, writes);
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

/// Adds to `writes` the catalogue entries that make each bucket's change feed begin after its gap.
fn move_feed_starts(gaps: &FeedGaps, defaults: &Defaults, entries: &dyn Entries, writes: &mut Writes) {
    let updated_entry = |name: &str, stamp: u64| {
        let mut bucket = read_entry(entries.value(name)?, defaults)?;

        let feed_start = bucket.state.feed_start.as_mut()?;
        if feed_start.after_us >= stamp {
            return None;
        }
        feed_start.after_us = stamp;

        Some(Value::Object(entry_fields(&bucket, entries)).to_string())
    };

    for (name, &stamp) in gaps {
        if let Some(entry) = updated_entry(name, stamp) {
            writes.push((name.clone(), Some(entry)));
        }
    }
}
