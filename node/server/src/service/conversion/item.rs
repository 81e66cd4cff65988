//! Defines the form in which a conversion stores its copy of one key, and writes that key back.
//!
//! A *conversion* gives a bucket with data another mode or N. One node, the *runner*, copies the keys to a temporary
//! *staging bucket*, has the old rows dropped, and writes the keys back in the step `Filling`.
//!
//! Writing back must be safe to repeat, because requests are retried, and because another node may take the conversion
//! over while the old runner still writes. So all these writes have one reserved write id, by which the store knows
//! them. It accepts them only during `Filling`, when it accepts no others, and skips them if the key has a version.
//!
//! A client may retry a write from before the conversion, which must not be applied a second time. So an item also has
//! the ids of the key's recent requests, and the new row refuses retries of them.
//!
//! An error is a `WaitReason`, which says what the runner has to wait for. `WaitReason::Copy` means that the staged
//! copy is unusable.

use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;
use rondo_coordinator::put::WriteRequest;
use rondo_coordinator::{Bucket, ConsistencyLevel, Failure, Origin, QuorumKind, RegisterRequest, WaitReason};
use rondo_simulation::mutant;
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{Attempt, BlindPut, Change, Expiration, Operation, Ttl};
use rondo_storage::versions::document::{Action, Edit, Fields};
use rondo_storage::versions::{CausalContext, Conflict, Metadata, Sibling};
use serde::{Deserialize, Serialize};

use super::retry::retrying;
use crate::base::aside::aside;
use crate::request::drive::Driver;

/// What a conversion keeps of a key. A page of the staging bucket is a list of items, so this is a stored format
/// (postcard).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Item {
    key: String,
    /// `None` if the key was deleted or has expired.
    value: Option<ItemValue>,
    /// The encoded ids of the key's recent receipts. The converted key refuses retries of these requests.
    requests: Bytes,
}

/// A value with its metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ItemValue {
    bytes: Bytes,
    content_type: Bytes,
    content_encoding: Bytes,
    user: Vec<(Bytes, Bytes)>,
    /// In µs since 1970. 0 means never.
    expires_us: u64,
}

impl Item {
    pub(super) fn with_value(key: String, bytes: Bytes, version: &Sibling, requests: Bytes) -> Self {
        let Metadata { content_type, content_encoding, user, expires_us, .. } = version.metadata.clone();
        let value = ItemValue { bytes, content_type, content_encoding, user: user.into_vec(), expires_us };
        Self { key, value: Some(value), requests }
    }

    pub(super) fn deleted(key: String, requests: Bytes) -> Self {
        Self { key, value: None, requests }
    }

    pub(super) fn has_value(&self) -> bool {
        self.value.is_some()
    }

    /// Writes the key to the converted bucket, which has this name and these properties.
    pub(super) async fn write(&self, driver: &Arc<Driver>, name: &str, bucket: &Bucket) -> Result<(), WaitReason> {
        // `slowest_us` is a time that the clock of every member has reached.
        let now_us = driver.local.store().clock().slowest_us();
        let mut change = match &self.value {
            Some(value) if !value.has_expired(now_us) => value.put(bucket, now_us).await?,
            _ => {
                if mutant("converts without the deleted keys") {
                    return Ok(());
                }

                // A key without a value needs a tombstone only to hold the ids of its requests. Without them, the retry
                // of a PUT could bring the deleted value back.
                if self.requests.is_empty() {
                    return Ok(());
                }
                delete(bucket)
            }
        };

        // A write without a context would normally be an overwrite. `Sibling` makes it replace nothing.
        change.blind = BlindPut::Sibling;
        change.conflict = bucket.conflict;
        change.metadata.write_id = Metadata::id_of_conversion(bucket.state.generation);
        // The new row stores these ids as special receipts, which refuse a retry instead of answering it.
        change.attempt.inherited = self.requests.clone();

        let key = Key::new(name, &self.key).map_err(|_| WaitReason::Copy)?;
        if bucket.is_linearizable() {
            return create_register(driver, &key, bucket, change).await;
        }

        // With fewer than all replicas, a read with R=1 could get a 404 for a key that every replica had before.
        let mut w = ConsistencyLevel::All;
        if mutant("fills a majority") {
            w = ConsistencyLevel::Quorum;
        }
        write(driver, &key, &change, w).await
    }
}

impl ItemValue {
    fn has_expired(&self, now_us: u64) -> bool {
        self.expires_us != 0 && self.expires_us <= now_us
    }

    /// The change that stores this value in the converted bucket.
    async fn put(&self, bucket: &Bucket, now_us: u64) -> Result<Change, WaitReason> {
        let mut metadata = Metadata {
            content_type: self.content_type.clone(),
            content_encoding: self.content_encoding.clone(),
            user: self.user.iter().cloned().collect(),
            ..Metadata::default()
        };

        let mut edit = None;
        if bucket.holds_documents() {
            let json = self.bytes.clone();
            // `aside` parses large JSON on another thread.
            let fields = aside(json.len(), move || Fields::of_document(&json)).await.map_err(|_| WaitReason::Copy)?;
            edit = Some(Box::new(Edit::new(Action::Replace(fields))));
            metadata.content_type = "application/json".into();
        }

        let ttl = self.expiration(now_us);
        Ok(Change { metadata, ttl, edit, ..plain_change(Some(self.bytes.clone())) })
    }

    /// The expiration with which the value expires at the same time as before. `None` if it never expires.
    fn expiration(&self, now_us: u64) -> Option<Expiration> {
        if self.expires_us == 0 {
            return None;
        }

        // `Expiration::until` fails if the TTL would exceed the maximum. That can happen for a value with the longest
        // TTL, because `now_us` is from the slowest clock. The TTL can then be capped without harm, because only
        // `until_us` decides when the value expires.
        let longest = Ttl::new(Ttl::SECONDS_MAX.into()).expect("invariant: the maximum is in range");
        let capped = Expiration { ttl: longest, until_us: self.expires_us };
        Some(Expiration::until(self.expires_us, now_us).unwrap_or(capped))
    }
}

/// The change that stores a tombstone in the converted bucket.
fn delete(bucket: &Bucket) -> Change {
    let edit = if bucket.holds_documents() { Some(Box::new(Edit::new(Action::Delete))) } else { None };
    Change { edit, ..plain_change(None) }
}

/// A write or a delete without options.
pub(super) fn plain_change(value: Option<Bytes>) -> Change {
    Change {
        context: None,
        blind: BlindPut::Overwrite,
        conflict: Conflict::Siblings,
        condition: None,
        value,
        metadata: Metadata::default(),
        ttl: None,
        siblings_max: Bucket::SIBLINGS_MAX,
        edit: None,
        further_versions: None,
        durability: Durability::Fsync,
        attempt: Attempt::default(),
        findings: Default::default(),
    }
}

/// Writes a key of an eventual bucket, with retries.
pub(super) async fn write(
    driver: &Arc<Driver>,
    key: &Key,
    change: &Change,
    w: ConsistencyLevel,
) -> Result<(), WaitReason> {
    // All attempts share one id, so that replicas recognise a retry. It is random unless the change has one.
    let write_id = match NonZeroU64::new(change.metadata.write_id) {
        Some(write_id) => write_id,
        // The lowest bit is set so that the id is not zero.
        None => NonZeroU64::MIN | (rondo_host::random() >> 1),
    };

    retrying(driver, |view, deadline| async move {
        let mut change = change.clone();
        change.metadata.write_id = write_id.get();
        // When the request began, at the earliest. If a node repeats it, replicas use this time to tell whether they
        // may have forgotten its receipt.
        change.attempt.since_us = driver.local.store().clock().slowest_us();

        let request = WriteRequest {
            key: key.clone(),
            change,
            n: driver.buckets.first_n(key.bucket()),
            w,
            quorum: QuorumKind::Strict,
            deadline,
            origin: Origin::Client { write_id },
            locality: Default::default(),
        };
        driver.write(request, &view, None).await.result.map(drop)
    })
    .await
}

/// Writes a register on the condition that it was never written.
async fn create_register(driver: &Arc<Driver>, key: &Key, bucket: &Bucket, change: Change) -> Result<(), WaitReason> {
    let write_id = NonZeroU64::new(change.metadata.write_id).expect("invariant: the id of a conversion has its mark");

    // For a register, an empty context is the condition that the key has no version.
    let change = &Change { context: Some(CausalContext::default()), ..change };

    retrying(driver, |view, deadline| async move {
        let request = RegisterRequest {
            key: key.clone(),
            n: bucket.n,
            operation: Operation::Write(Box::new(change.clone())),
            // No version counter of the key is known.
            reached: 0,
            was_attempted: false,
            is_leased: false,
            deadline,
            origin: Origin::Client { write_id },
        };

        match driver.register(request, view, None).await.result {
            // If the key exists, an earlier attempt has written it, because the bucket is closed to clients.
            Ok(_) | Err(Failure::ConditionFailed { .. }) => Ok(()),
            Err(failure) => Err(failure),
        }
    })
    .await
}
