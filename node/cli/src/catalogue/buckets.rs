//! What the cluster knows of its buckets: what they hold, and their properties.

use std::collections::BTreeMap;
use std::ops::Deref;

use rondo_api::backup::LiveCount;
use rondo_api::buckets::{BucketList, ListedBucket};
use rondo_backup::BackupBucket;
use rondo_client::Endpoint;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::connection::client::fetch;
use crate::terminal::failure::Failure;

/// The response to `GET /v1/buckets`.
#[derive(Debug, Deserialize)]
pub(crate) struct Buckets(BucketList);

impl Deref for Buckets {
    type Target = BucketList;

    fn deref(&self) -> &BucketList {
        &self.0
    }
}

impl Buckets {
    pub(crate) async fn read(endpoints: &[Endpoint]) -> Result<Self, Failure> {
        Ok(fetch(endpoints, "/v1/buckets").await?.json()?)
    }

    /// What all buckets hold.
    pub(crate) fn live(&self) -> LiveCount {
        let mut all = LiveCount::default();
        self.buckets.iter().for_each(|&ListedBucket { keys, bytes, .. }| all.add(LiveCount { keys, bytes }));
        all
    }

    /// The properties of a bucket, or the cluster's defaults.
    pub(crate) fn properties(&self, name: &str) -> &Map<String, Value> {
        self.buckets.iter().find(|bucket| bucket.name == name).map_or(&self.defaults, |bucket| &bucket.properties)
    }

    /// The properties of a bucket that differ from the cluster's defaults.
    pub(crate) fn changed<'a>(&'a self, bucket: &'a ListedBucket) -> impl Iterator<Item = (&'a String, &'a Value)> {
        bucket.properties.iter().filter(|(name, value)| self.defaults.get(*name) != Some(*value))
    }

    /// The properties that differ from the cluster's defaults, of each bucket that has some. R and W come with their N,
    /// without which another cluster may refuse them.
    pub(crate) fn own_properties(&self) -> BTreeMap<String, Map<String, Value>> {
        let own = |bucket: &ListedBucket| {
            (bucket.name.clone(), BackupBucket::own_properties(&bucket.properties, &self.defaults))
        };
        self.buckets.iter().map(own).filter(|(_, properties)| !properties.is_empty()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_what_was_set_is_a_bucket_s_own() {
        let bucket =
            |name: &str, n: u8| json!({"name": name, "properties": {"n": n, "ttl": null}, "keys": 2, "bytes": 5});
        let listing =
            json!({"buckets": [bucket("a", 3), bucket("b", 1)], "defaults": {"n": 3, "ttl": null}, "later": 1});
        let buckets: Buckets = serde_json::from_value(listing).unwrap();
        let own = buckets.own_properties();
        assert_eq!(own.keys().collect::<Vec<_>>(), ["b"]);
        assert_eq!(own["b"], *json!({"n": 1}).as_object().unwrap());
        let listing = json!({"buckets": [{"name": "a", "properties": {"n": 3, "r": "one", "w": 3}}],
            "defaults": {"n": 3, "r": "one", "w": "quorum"}});
        let of_w: Buckets = serde_json::from_value(listing).unwrap();
        assert_eq!(of_w.own_properties()["a"], *json!({"n": 3, "w": 3}).as_object().unwrap());
        assert_eq!((buckets.live(), &buckets.properties("c")["n"]), (LiveCount { keys: 4, bytes: 10 }, &json!(3)));
    }
}
