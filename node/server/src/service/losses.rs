//! Linearizable buckets that have lost most copies of some keys (docs/internals/ring.md#recoveries).
//!
//! A *recovery* lets the cluster continue without members that are gone for good. If they were a majority of a key's
//! replicas, its latest write may be gone: a counter could go back, or a held lock could seem free. The bucket is then
//! *lost*: it refuses requests until an operator accepts the loss.
//!
//! The recovery is recorded in the topology, and the acceptance in the catalogue. A node can lag behind in either, and
//! still never serves a stale value. With an old topology, it needs the lost replicas for a quorum, and fails. With an
//! old catalogue, it goes on refusing requests.

use rondo_simulation::reached;
use serde_json::Value;

use crate::catalogue::buckets::{entry_fields, read_entry};
use crate::catalogue::error::BucketError;
use crate::service::Service;

impl Service {
    /// Whether a bucket refuses requests because of a loss. See
    /// [`Bucket::is_blocked_by_loss`](rondo_coordinator::Bucket::is_blocked_by_loss).
    pub fn is_lost(&self, bucket: &str) -> bool {
        self.shared.membership.now().view.as_ref().is_some_and(|view| self.buckets().is_lost_in(view, bucket))
    }

    /// Opens a lost bucket, by accepting the losses that this node knows of. Returns false if the bucket was not lost.
    pub async fn accept_loss(&self, name: &str, by: &str) -> Result<bool, BucketError> {
        let topology = self.view().ok_or(BucketError::NotServing)?.topology().clone();
        if !self.bucket(name).is_blocked_by_loss(&topology) {
            return Ok(false);
        }

        tracing::warn!(
            bucket = name,
            by,
            "an operator accepted the loss of keys: the bucket will serve requests again"
        );
        reached("accepted losses");

        let name = name.to_owned();
        let defaults = self.buckets().current_defaults();
        // `edit` runs the closure on the latest catalogue `entries`, and has the voters decide its `writes`.
        let accepting = self.shared.membership.edit(move |entries, writes| {
            let Some(entry) = entries.value(&name) else { return Ok(false) };
            let Some(mut bucket) = read_entry(entry, &defaults.with_entries(entries)) else { return Ok(false) };
            if !bucket.is_blocked_by_loss(&topology) {
                return Ok(false);
            }

            // Recoveries are numbered. The bucket is open once it has accepted the last one that lost keys with its N.
            bucket.state.accepted_loss = topology.last_loss(bucket.n);
            let text = Value::Object(entry_fields(&bucket, entries)).to_string();
            writes.push((name.clone(), Some(text)));
            Ok(true)
        });

        let (was_lost, _) = accepting.await?;
        Ok(was_lost)
    }
}
