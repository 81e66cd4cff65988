//! Linearizable buckets that have lost most copies of some keys (docs/decisions/0098-the-day-after-a-loss.md).
//!
//! The topology of the recovery closes such a bucket, and an entry of the catalogue opens it. A node that lags behind in the
//! first still has the lost replicas, and one that lags behind in the second goes on refusing. So no lag hands out a number twice.

use rondo_simulation::reached;
use serde_json::Value;

use crate::catalogue::buckets::{entry_fields, read_entry};
use crate::catalogue::error::BucketError;
use crate::service::Service;

impl Service {
    /// See [`Bucket::is_lost`](rondo_coordinator::Bucket::is_lost).
    pub fn is_lost(&self, bucket: &str) -> bool {
        self.shared.membership.now().view.as_ref().is_some_and(|view| self.buckets().is_lost_in(view, bucket))
    }

    /// Lets a bucket take requests in spite of the losses that this node knows of. Returns whether it has refused them.
    pub async fn accept_loss(&self, name: &str, by: &str) -> Result<bool, BucketError> {
        let topology = self.view().ok_or(BucketError::NotServing)?.topology().clone();
        if !self.bucket(name).is_lost(&topology) {
            return Ok(false);
        }
        tracing::warn!(
            bucket = name,
            by,
            "an operator accepted the loss of keys: the bucket will serve requests again"
        );
        reached("accepted losses");
        let (name, defaults) = (name.to_owned(), self.buckets().chosen());
        let accepting = self.shared.membership.edit(move |entries, writes| {
            let bucket = entries.value(&name).and_then(|entry| read_entry(entry, &defaults.of(entries)));
            let Some(mut bucket) = bucket.filter(|bucket| bucket.is_lost(&topology)) else { return Ok(false) };
            bucket.state.accepted_loss = topology.last_loss(bucket.n);
            writes.push((name.clone(), Some(Value::Object(entry_fields(&bucket, entries)).to_string())));
            Ok(true)
        });
        Ok(accepting.await?.0)
    }
}
