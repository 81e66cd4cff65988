//! The staging bucket, which holds a bucket's keys while that bucket is converted.
//!
//! A *conversion* gives a bucket another mode or N, by copying its keys here, dropping its rows, and writing the keys
//! back.
//!
//! The staging bucket is an ordinary eventual bucket, so it is replicated and repaired like any other. Its keys are
//! page numbers, from 0, and each value is a *page*: a list of [items](Item), one for each key of the converted bucket.
//! The conversion writes each page once, reads it to write the keys back, and finally deletes it.
//!
//! An error is a `WaitReason`, which says what the conversion has to wait for. `WaitReason::Copy` means that a page is
//! missing or cannot be decoded.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use rondo_coordinator::{ConsistencyLevel, Conversion, WaitReason};
use rondo_storage::Key;
use rondo_storage::versions::Conflict;

use super::item::{self, Item, plain_change};
use super::source::{self, BEFORE_ANY_EXPIRY_US};
use crate::control::encode;
use crate::request::drive::Driver;

/// The number of pages that are deleted at the same time. It is small, because a replica reads each page before it
/// deletes it.
const DELETES_AT_ONCE: usize = 16;

/// The staging bucket of one conversion.
pub(super) struct Staging {
    driver: Arc<Driver>,
    /// The name of the staging bucket, which is derived from the conversion's id.
    bucket: String,
}

impl Staging {
    pub(super) fn new(driver: Arc<Driver>, conversion: u64) -> Self {
        Self { driver, bucket: Conversion::staging_bucket(conversion) }
    }

    /// Stores a page on all its replicas, because it will be the only copy of its values.
    pub(super) async fn write(&self, number: u64, items: &[Item]) -> Result<(), WaitReason> {
        let page = Bytes::from(encode(&items));
        let change = plain_change(Some(page));
        let key = self.key(&number.to_string());
        item::write(&self.driver, &key, &change, ConsistencyLevel::All).await
    }

    /// Reads a page. One replica is normally enough, because all of them have stored the page, and it never changes. If
    /// that replica lacks the page, a majority is asked.
    pub(super) async fn read(&self, number: u64) -> Result<Vec<Item>, WaitReason> {
        let key = self.key(&number.to_string());

        for r in [ConsistencyLevel::Count(1), ConsistencyLevel::Quorum] {
            let object = source::read(&self.driver, &key, r).await?;
            if let Some(page) = object.siblings.iter().find_map(|version| version.value.as_ref()) {
                return postcard::from_bytes(page).map_err(|_| WaitReason::Copy);
            }
        }

        Err(WaitReason::Copy)
    }

    /// Deletes all pages.
    pub(super) async fn clear(&self) -> Result<(), WaitReason> {
        // A change without a value is a delete.
        let delete = plain_change(None);
        let quorum = ConsistencyLevel::Quorum;

        // `BEFORE_ANY_EXPIRY_US` makes the listing treat no value as expired.
        let mut after = None;
        loop {
            let listed =
                source::list(&self.driver, &self.bucket, Conflict::Siblings, quorum, BEFORE_ANY_EXPIRY_US, after)
                    .await?;

            let keys = Vec::from_iter(listed.items.iter().map(|item| self.key(&item.key)));
            let deletes = Vec::from_iter(keys.iter().map(|key| item::write(&self.driver, key, &delete, quorum)));
            stream::iter(deletes).buffer_unordered(DELETES_AT_ONCE).try_collect::<()>().await?;

            after = listed.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    fn key(&self, name: &str) -> Key {
        Key::new(&self.bucket, name).expect("invariant: numbers and listed keys are valid keys")
    }
}
