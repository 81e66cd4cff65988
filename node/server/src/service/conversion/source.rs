//! Reads the values of a bucket from all their replicas, and finds those that its new kind cannot hold.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use rondo_api::conversions::RefusedKey;
use rondo_coordinator::get::ReadRequest;
use rondo_coordinator::{Bucket, ConsistencyLevel, Holdup, ListAnswer, ListItem, ListRequest, QuorumKind};
use rondo_storage::Key;
use rondo_storage::versions::document::{Action, Edit, FIELDS_MAX, Fields};
use rondo_storage::versions::{Conflict, Object};

use super::item::Item;
use super::retry::{KEYS_AT_ONCE, retrying};
use crate::base::aside::aside;
use crate::request::drive::Driver;

/// The number of keys in a page of the listing.
const LISTED_MAX: usize = 1_000;
/// The size of the values that are in memory together, and in one page of the staging bucket. A single value may be larger.
const GROUP_BYTES_MAX: u64 = 1 << 20;
/// A write with W=1 may be on any one replica.
const R: ConsistencyLevel = ConsistencyLevel::All;
/// The time at which a listing shows every stored value.
pub(super) const BEFORE_ANY_EXPIRY_US: u64 = 0;
/// Why a conversion stops if a read fails.
const UNREADABLE: &str = "some replicas of the bucket do not respond, or are missing data";

/// A bucket before its conversion.
pub(super) struct Source {
    pub(super) driver: Arc<Driver>,
    pub(super) name: String,
    pub(super) before: Arc<Bucket>,
    pub(super) wanted: Bucket,
    /// When the bucket closed, in µs since 1970, or the present time if it is open. Receipts do not age while no client can retry.
    pub(super) closed_us: u64,
}

/// What a key holds.
pub(super) enum Found {
    /// It has no value, and no receipt that matters.
    Nothing,
    /// It was deleted or has expired, but still recognises a retry.
    Deleted(Item),
    Value(Item),
    Refused(RefusedKey),
}

/// The result of checking a page of keys.
#[derive(Default)]
pub(super) struct Checked {
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) refused: Vec<RefusedKey>,
    pub(super) next: Option<String>,
}

impl Source {
    /// Checks the next keys of a bucket that clients may still be writing.
    pub(super) async fn check_page(&self, after: Option<String>) -> Result<Checked, &'static str> {
        let page = self.list_at(self.driver.local.store().clock().slowest_us(), after).await?;
        let mut checked = Checked {
            keys: page.items.len() as u64,
            bytes: page.items.iter().map(|item| item.bytes).sum(),
            ..Checked::default()
        };

        // Of plain values that stay plain, the listing tells all that matters.
        let involves_documents = self.before.holds_documents() || self.wanted.holds_documents();
        let mut doubtful = page.items;
        doubtful.retain(|item| involves_documents || item.siblings > 1);

        for group in groups(&doubtful) {
            for found in self.read_all(group).await? {
                if let Found::Refused(refused) = found {
                    checked.refused.push(refused);
                }
            }
        }
        Ok(Checked { next: page.next, ..checked })
    }

    /// Also lists the keys whose values have expired but are still stored, because they have receipts.
    pub(super) async fn list(&self, after: Option<String>) -> Result<ListAnswer, &'static str> {
        self.list_at(BEFORE_ANY_EXPIRY_US, after).await
    }

    async fn list_at(&self, now_us: u64, after: Option<String>) -> Result<ListAnswer, &'static str> {
        list(&self.driver, &self.name, self.before.conflict, R, now_us, after).await.map_err(|_| UNREADABLE)
    }

    /// Reads keys that some replica has deleted. Those that have a value after all are left out, because the listing has them.
    pub(super) async fn read_deleted(&self, keys: &[Key]) -> Result<Vec<Item>, &'static str> {
        let reads = Vec::from_iter(keys.iter().map(|key| self.read(key.key())));
        let mut reads = stream::iter(reads).buffered(KEYS_AT_ONCE);

        let mut items = Vec::new();
        while let Some(found) = reads.try_next().await? {
            if let Found::Deleted(item) = found {
                items.push(item);
            }
        }
        Ok(items)
    }

    pub(super) async fn read_all(&self, items: &[ListItem]) -> Result<Vec<Found>, &'static str> {
        let reads = Vec::from_iter(items.iter().map(|item| self.read(&item.key)));
        stream::iter(reads).buffered(KEYS_AT_ONCE).try_collect().await
    }

    async fn read(&self, name: &str) -> Result<Found, &'static str> {
        let key = Key::new(&self.name, name).map_err(|_| UNREADABLE)?;
        let object = read(&self.driver, &key, R).await.map_err(|_| UNREADABLE)?;

        let now_us = self.driver.local.store().clock().slowest_us();
        let (conflict, needs_json) = (self.before.conflict, self.wanted.holds_documents());
        let values = object.siblings.iter().filter_map(|version| version.value.as_ref());
        let json_bytes = object.document_bytes() + if needs_json { values.map(|value| value.len()).sum() } else { 0 };

        let name = name.to_owned();
        let requests = object.requests_to_inherit(self.closed_us);
        Ok(aside(json_bytes, move || examine(name, *object, requests, conflict, needs_json, now_us)).await)
    }
}

/// Divides listed keys into groups whose values are read together.
pub(super) fn groups(mut items: &[ListItem]) -> Vec<&[ListItem]> {
    let mut groups = Vec::new();
    while !items.is_empty() {
        let mut bytes = 0;
        let fitting = items.iter().take_while(|item| {
            bytes += item.bytes;
            bytes <= GROUP_BYTES_MAX
        });
        let (group, rest) = items.split_at(fitting.count().max(1));
        groups.push(group);
        items = rest;
    }
    groups
}

pub(super) async fn list(
    driver: &Arc<Driver>,
    bucket: &str,
    conflict: Conflict,
    r: ConsistencyLevel,
    now_us: u64,
    after: Option<String>,
) -> Result<ListAnswer, Holdup> {
    let after = &after;
    retrying(driver, |view, deadline| async move {
        let request = ListRequest {
            bucket: bucket.into(),
            selection: Default::default(),
            only_siblings: false,
            progress: None,
            after: after.clone(),
            limit: LISTED_MAX,
            n: driver.buckets.first_n(bucket),
            r,
            quorum: QuorumKind::Strict,
            conflict,
            now_us,
            deadline,
        };
        driver.list(request, &view, None, None).await
    })
    .await
}

pub(super) async fn read(driver: &Arc<Driver>, key: &Key, r: ConsistencyLevel) -> Result<Box<Object>, Holdup> {
    retrying(driver, |view, deadline| async move {
        let request = ReadRequest {
            key: key.clone(),
            n: driver.buckets.first_n(key.bucket()),
            r,
            quorum: QuorumKind::Strict,
            at_least: None,
            unsettled: None,
            siblings_bytes_max: None,
            deadline,
        };
        Ok(driver.read_to_convert(request, &view).await?.object)
    })
    .await
}

/// Takes the only value of a key. Where there are several, the choice is its client's.
fn examine(
    key: String,
    mut object: Object,
    requests: Bytes,
    conflict: Conflict,
    needs_json: bool,
    now_us: u64,
) -> Found {
    object.render();
    let shown = Vec::from_iter(object.shown(now_us, conflict));
    let Some((version, Some(value))) = shown.first().map(|version| (version, version.value.clone())) else {
        return if requests.is_empty() { Found::Nothing } else { Found::Deleted(Item::deleted(key, requests)) };
    };

    let reason = if shown.len() > 1 {
        Some(format!("it has {} siblings", shown.len()))
    } else if object.conflicts().count() > 0 {
        Some("some of its fields have conflicting values".into())
    } else if needs_json {
        why_no_document(&value, &version.metadata.content_encoding)
    } else {
        None
    };

    match reason {
        Some(reason) => Found::Refused(RefusedKey { key, reason }),
        None => Found::Value(Item::with_value(key, value, version, requests)),
    }
}

/// Why a bucket of documents would refuse the value. This must miss nothing, because the write comes when there is no way back.
fn why_no_document(value: &[u8], content_encoding: &[u8]) -> Option<String> {
    if !content_encoding.is_empty() {
        return Some("it has a Content-Encoding".into());
    }

    let written = Fields::of_document(value).and_then(|fields| {
        // The write counts fields in its own way. A shorter text cannot have too many.
        if value.len() < FIELDS_MAX {
            return Ok(());
        }
        Edit::new(Action::Replace(fields)).applied_to(None).map(drop)
    });
    written.err().map(|error| format!("it cannot be a JSON document: {error}"))
}
