//! The staging bucket: an ordinary bucket whose values are numbered pages of [items](Item). Each page is written once.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use rondo_coordinator::{ConsistencyLevel, Conversion, Holdup};
use rondo_storage::Key;
use rondo_storage::versions::Conflict;

use super::item::{self, Item, plain_change};
use super::source::{self, BEFORE_ANY_EXPIRY_US};
use crate::control::encode;
use crate::request::drive::Driver;

/// The number of pages that are deleted at the same time. A replica reads each before it deletes it.
const DELETES_AT_ONCE: usize = 16;

pub(super) struct Staging {
    driver: Arc<Driver>,
    bucket: String,
}

impl Staging {
    pub(super) fn new(driver: Arc<Driver>, conversion: u64) -> Self {
        Self { driver, bucket: Conversion::staging_bucket(conversion) }
    }

    /// Stores a page on all its replicas, because it will be the only copy of its values.
    pub(super) async fn write(&self, number: u64, items: &[Item]) -> Result<(), Holdup> {
        let change = plain_change(Some(Bytes::from(encode(&items))));
        item::write(&self.driver, &self.key(&number.to_string()), &change, ConsistencyLevel::All).await
    }

    /// Any replica will do, because all have had the page, and it never changes.
    pub(super) async fn read(&self, number: u64) -> Result<Vec<Item>, Holdup> {
        let key = self.key(&number.to_string());
        for r in [ConsistencyLevel::Count(1), ConsistencyLevel::Quorum] {
            let object = source::read(&self.driver, &key, r).await?;
            if let Some(page) = object.siblings.iter().find_map(|version| version.value.as_ref()) {
                return postcard::from_bytes(page).map_err(|_| Holdup::Copy);
            }
        }
        Err(Holdup::Copy)
    }

    /// Deletes all pages.
    pub(super) async fn clear(&self) -> Result<(), Holdup> {
        let (delete, quorum) = (plain_change(None), ConsistencyLevel::Quorum);
        let mut after = None;
        loop {
            let page =
                source::list(&self.driver, &self.bucket, Conflict::Siblings, quorum, BEFORE_ANY_EXPIRY_US, after)
                    .await?;
            let keys = Vec::from_iter(page.items.iter().map(|item| self.key(&item.key)));
            let deletes = Vec::from_iter(keys.iter().map(|key| item::write(&self.driver, key, &delete, quorum)));
            stream::iter(deletes).buffer_unordered(DELETES_AT_ONCE).try_collect::<()>().await?;

            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    fn key(&self, name: &str) -> Key {
        Key::new(&self.bucket, name).expect("invariant: numbers and listed keys are valid keys")
    }
}
