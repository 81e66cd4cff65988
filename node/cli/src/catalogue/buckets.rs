//! Fetches the cluster's list of buckets, with their sizes and properties. Several commands need it.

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
        let response = fetch(endpoints, "/v1/buckets").await?;
        Ok(response.json()?)
    }

    /// Returns the total number of keys and bytes in all buckets.
    pub(crate) fn live(&self) -> LiveCount {
        let mut total = LiveCount::default();
        for bucket in &self.buckets {
            total.add(LiveCount { keys: bucket.keys, bytes: bucket.bytes });
        }

        total
    }

    /// Returns the properties of a bucket. A bucket that is not listed has the cluster's defaults.
    pub(crate) fn properties(&self, name: &str) -> &Map<String, Value> {
        match self.buckets.iter().find(|bucket| bucket.name == name) {
            Some(bucket) => &bucket.properties,
            None => &self.defaults,
        }
    }

    /// Returns the properties of a bucket that differ from the cluster's defaults.
    pub(crate) fn changed<'a>(&'a self, bucket: &'a ListedBucket) -> impl Iterator<Item = (&'a String, &'a Value)> {
        bucket.properties.iter().filter(|(name, value)| self.defaults.get(*name) != Some(*value))
    }

    /// Returns the properties that differ from the cluster's defaults, for each bucket that has any.
    ///
    /// N is included whenever R or W is. Otherwise a cluster with a lower default N might refuse them, as with W=5 and
    /// N=3.
    pub(crate) fn own_properties(&self) -> BTreeMap<String, Map<String, Value>> {
        let mut by_bucket = BTreeMap::new();

        for bucket in &self.buckets {
            let properties = BackupBucket::own_properties(&bucket.properties, &self.defaults);
            if !properties.is_empty() {
                by_bucket.insert(bucket.name.clone(), properties);
            }
        }

        by_bucket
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
