//! Reads the keys of a bucket that is to be converted, and finds those that cannot be converted.
//!
//! A *conversion* gives a bucket another N or another *kind*: plain values, documents or registers. It closes the
//! bucket to clients, copies each key as an `Item` to a temporary *staging bucket*, and writes the keys back.
//!
//! This file serves both that copy, and the operator's dry run, which checks the keys while the bucket is still open. A
//! key is refused if it has siblings or conflicting fields, because only its client can choose between them. It is also
//! refused if the bucket is to hold documents, and the value cannot be one.
//!
//! A *receipt* is a key's record of a write with an `Idempotency-Key`. Recent receipts are copied together with the
//! value, so that a retry is still recognised afterwards. That is why deleted and expired keys are read too.
//!
//! ```text
//! dry run   check_page     lists the live keys, and reads only those that might be refused
//! copy      list           lists the keys with a value, even an expired one
//!           read_all       reads the listed keys
//!           read_deleted   reads deleted keys, which no listing shows
//! ```
//!
//! These are methods of `SourceBucket`. The free functions `list` and `read` send the requests, for any bucket.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use rondo_api::conversions::RefusedKey;
use rondo_coordinator::get::ReadRequest;
use rondo_coordinator::{Bucket, ConsistencyLevel, ListAnswer, ListItem, ListRequest, QuorumKind, WaitReason};
use rondo_storage::Key;
use rondo_storage::versions::document::{Action, Edit, FIELDS_MAX, Fields};
use rondo_storage::versions::{Conflict, Object};

use super::item::Item;
use super::retry::{KEYS_AT_ONCE, retrying};
use crate::base::aside::aside;
use crate::request::drive::Driver;

/// The number of keys in a page of the listing.
const LISTED_MAX: usize = 1_000;
/// The total size of the values that are read together, and then form one page of the staging bucket. A single value
/// may be larger.
const GROUP_BYTES_MAX: u64 = 1 << 20;
/// All replicas are read, because a write with W=1 may be on any single one of them.
const R: ConsistencyLevel = ConsistencyLevel::All;
/// A listing at this time shows every stored value, even those that have expired since.
pub(super) const BEFORE_ANY_EXPIRY_US: u64 = 0;
/// Why a conversion stops if a read fails.
const UNREADABLE: &str = "some replicas of the bucket do not respond, or are missing data";

/// A bucket before its conversion.
pub(super) struct SourceBucket {
    pub(super) driver: Arc<Driver>,
    pub(super) name: String,
    /// The properties before the conversion.
    pub(super) before: Arc<Bucket>,
    /// The properties after the conversion.
    pub(super) wanted: Bucket,
    /// When the bucket closed, in µs since 1970, or the present time if it is open. The age of receipts is measured at
    /// this time, because no client can retry while the bucket is closed.
    pub(super) closed_us: u64,
}

/// What a key holds.
pub(super) enum KeyContent {
    /// It has no value, and no receipt that matters.
    Nothing,
    /// It was deleted or has expired, but still recognises a retry.
    Deleted(Item),
    Value(Item),
    /// The bucket's new kind cannot hold it.
    Refused(RefusedKey),
}

/// The result of checking a page of keys.
#[derive(Default)]
pub(super) struct CheckedPage {
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) refused: Vec<RefusedKey>,
    /// Where the next page begins. `None` after the last one.
    pub(super) next: Option<String>,
}

impl SourceBucket {
    /// Checks the next keys of a bucket that clients may still be writing.
    pub(super) async fn check_page(&self, after: Option<String>) -> Result<CheckedPage, &'static str> {
        // `slowest_us` is the present time on the slowest member's clock, so a value counts as expired only when it has
        // expired on every member.
        let now_us = self.driver.local.store().clock().slowest_us();
        let page = self.list_at(now_us, after).await?;
        let mut checked = CheckedPage {
            keys: page.items.len() as u64,
            bytes: page.items.iter().map(|item| item.bytes).sum(),
            ..CheckedPage::default()
        };

        // Unless documents are involved, only siblings can be a problem. The listing counts them, so the keys with a
        // single version need not be read.
        let involves_documents = self.before.holds_documents() || self.wanted.holds_documents();
        let mut doubtful = page.items;
        doubtful.retain(|item| involves_documents || item.siblings > 1);

        for group in groups(&doubtful) {
            for content in self.read_all(group).await? {
                if let KeyContent::Refused(refused) = content {
                    checked.refused.push(refused);
                }
            }
        }

        checked.next = page.next;
        Ok(checked)
    }

    /// Lists the next keys to copy. That includes expired values that are still stored, because they may have receipts.
    pub(super) async fn list(&self, after: Option<String>) -> Result<ListAnswer, &'static str> {
        self.list_at(BEFORE_ANY_EXPIRY_US, after).await
    }

    async fn list_at(&self, now_us: u64, after: Option<String>) -> Result<ListAnswer, &'static str> {
        list(&self.driver, &self.name, self.before.conflict, R, now_us, after).await.map_err(|_| UNREADABLE)
    }

    /// Reads keys that some replica has reported as deleted, for their receipts. A key that turns out to have a value
    /// is left out, because it was already copied from the listing.
    pub(super) async fn read_deleted(&self, keys: &[Key]) -> Result<Vec<Item>, &'static str> {
        let reads = Vec::from_iter(keys.iter().map(|key| self.read(key.key())));
        let mut reads = stream::iter(reads).buffered(KEYS_AT_ONCE);

        let mut items = Vec::new();
        while let Some(content) = reads.try_next().await? {
            if let KeyContent::Deleted(item) = content {
                items.push(item);
            }
        }
        Ok(items)
    }

    /// Reads listed keys concurrently. The results are in the order of `items`.
    pub(super) async fn read_all(&self, items: &[ListItem]) -> Result<Vec<KeyContent>, &'static str> {
        let reads = Vec::from_iter(items.iter().map(|item| self.read(&item.key)));
        stream::iter(reads).buffered(KEYS_AT_ONCE).try_collect().await
    }

    async fn read(&self, name: &str) -> Result<KeyContent, &'static str> {
        let key = Key::new(&self.name, name).map_err(|_| UNREADABLE)?;
        let object = read(&self.driver, &key, R).await.map_err(|_| UNREADABLE)?;

        let now_us = self.driver.local.store().clock().slowest_us();
        let conflict = self.before.conflict;
        let needs_json = self.wanted.holds_documents();

        // `aside`, below, moves the work to another thread if there is much JSON to parse.
        let mut json_bytes = object.document_bytes();
        if needs_json {
            let values = object.siblings.iter().filter_map(|version| version.value.as_ref());
            json_bytes += values.map(|value| value.len()).sum::<usize>();
        }

        let name = name.to_owned();
        // The encoded receipts of the writes that clients may still retry.
        let requests = object.requests_to_inherit(self.closed_us);
        let examining = aside(json_bytes, move || examine(name, *object, requests, conflict, needs_json, now_us));
        Ok(examining.await)
    }
}

/// Divides listed keys into batches of up to [`GROUP_BYTES_MAX`], whose values are read together. These *groups* have
/// nothing to do with those of a grouped bucket.
pub(super) fn groups(mut items: &[ListItem]) -> Vec<&[ListItem]> {
    let mut groups = Vec::new();
    while !items.is_empty() {
        // A value that is too large by itself forms a group of its own.
        let count = count_fitting(items).max(1);
        let (group, rest) = items.split_at(count);
        groups.push(group);
        items = rest;
    }
    groups
}

/// How many of the first items fit into one group.
fn count_fitting(items: &[ListItem]) -> usize {
    let mut bytes = 0;
    for (index, item) in items.iter().enumerate() {
        bytes += item.bytes;
        if bytes > GROUP_BYTES_MAX {
            return index;
        }
    }
    items.len()
}

/// Lists one page of any bucket, with retries. Values count as expired by the time `now_us`.
pub(super) async fn list(
    driver: &Arc<Driver>,
    bucket: &str,
    conflict: Conflict,
    r: ConsistencyLevel,
    now_us: u64,
    after: Option<String>,
) -> Result<ListAnswer, WaitReason> {
    let after = &after;
    retrying(driver, |view, deadline| async move {
        let request = ListRequest {
            bucket: bucket.into(),
            selection: Default::default(),
            only_siblings: false,
            progress: None,
            after: after.clone(),
            limit: LISTED_MAX,
            // The N with which the bucket was created. The coordinator derives the N in force from it and the
            // topology's record of resizes.
            n: driver.buckets.first_n(bucket),
            r,
            quorum: QuorumKind::Strict,
            conflict,
            now_us,
            deadline,
        };
        // `None, None`: any node may be asked, and there is no trace.
        driver.list(request, &view, None, None).await
    })
    .await
}

/// Reads the object of a key in any bucket, with retries. This works while the bucket is closed to clients.
pub(super) async fn read(driver: &Arc<Driver>, key: &Key, r: ConsistencyLevel) -> Result<Box<Object>, WaitReason> {
    retrying(driver, |view, deadline| async move {
        let request = ReadRequest {
            key: key.clone(),
            // The N with which the bucket was created, as in `list`.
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

/// Turns a key's object into the item to copy. A key with several values is refused, because only its client can choose
/// one.
///
/// `requests` are the receipts that the key takes along, and `needs_json` says whether it is to become a document.
fn examine(
    key: String,
    mut object: Object,
    requests: Bytes,
    conflict: Conflict,
    needs_json: bool,
    now_us: u64,
) -> KeyContent {
    // A document is stored as separate fields, and `render` turns them into one JSON value. `shown` gives the versions
    // that a client's read returns: no tombstones, no expired values, and no losers of last writer wins.
    object.render();
    let shown = Vec::from_iter(object.shown(now_us, conflict));

    let Some(version) = shown.first() else { return without_value(key, requests) };
    let Some(value) = version.value.clone() else { return without_value(key, requests) };

    let refusal = if shown.len() > 1 {
        Some(format!("it has {} siblings", shown.len()))
    } else if object.conflicts().count() > 0 {
        Some("some of its fields have conflicting values".into())
    } else if needs_json {
        why_no_document(&value, &version.metadata.content_encoding)
    } else {
        None
    };

    match refusal {
        Some(reason) => KeyContent::Refused(RefusedKey { key, reason }),
        None => KeyContent::Value(Item::with_value(key, value, version, requests)),
    }
}

/// A key without a value is only copied for the sake of its receipts.
fn without_value(key: String, requests: Bytes) -> KeyContent {
    if requests.is_empty() { KeyContent::Nothing } else { KeyContent::Deleted(Item::deleted(key, requests)) }
}

/// Why a bucket of documents would refuse the value. This check must miss nothing, because the value is written back
/// only after the old rows are gone, when it is too late to refuse.
fn why_no_document(value: &[u8], content_encoding: &[u8]) -> Option<String> {
    if !content_encoding.is_empty() {
        return Some("it has a Content-Encoding".into());
    }

    let trial = Fields::of_document(value).and_then(|fields| {
        // A text with fewer bytes than the limit cannot have too many fields.
        if value.len() < FIELDS_MAX {
            return Ok(());
        }

        // A write counts fields differently from the parser, so try the write on an empty document.
        Edit::new(Action::Replace(fields)).applied_to(None).map(drop)
    });
    trial.err().map(|error| format!("it cannot be a JSON document: {error}"))
}
