//! Moves late writes into a bucket of their own. A node that was cut off has taken them for a bucket whose mode has changed
//! (`storage/src/store/buckets/late_writes.rs`).

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::put::WriteRequest;
use rondo_coordinator::{Bucket, ConsistencyLevel, Origin, QuorumKind};
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{BlindPut, Change, Expiration, LateWrite};
use rondo_storage::versions::{Conflict, Metadata, Sibling};
use rondo_text::counted;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::base::events::{EventKind, EventLog, LATE_WRITES};
use crate::base::workers::Worker;
use crate::request::drive::Driver;

/// The bucket that receives late writes, each under the key `BUCKET/KEY`.
pub const LATE_WRITES_BUCKET: &str = "rondo.late-writes";
/// Interval at which a node looks for late writes.
const INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a write has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const WRITE_MAX: Duration = Duration::from_secs(5);
/// The number of objects that are in memory at once.
const PAGE_OBJECTS: usize = 4;

/// Runs for as long as the process lives.
pub(crate) async fn run(driver: Arc<Driver>, history: EventLog, worker: Worker) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let (moved, failed) = worker.work(move_all(&driver, &worker)).await;
        for (bucket, keys) in moved {
            // Nodes of all releases find the bucket between "keys of" and `LATE_WRITES`, to hide it from other tokens.
            let keys = counted(keys, "key", "keys");
            let detail = format!("writes to keys of {bucket}{LATE_WRITES} are now in {LATE_WRITES_BUCKET} ({keys})");
            tracing::warn!("{detail}");
            history.note_own(EventKind::Refused, &detail);
        }
        if failed > 0 {
            worker.failed("late writes could not be moved");
            let writes = counted(failed, "late write is waiting", "late writes are waiting");
            tracing::warn!("{writes} on this node until {LATE_WRITES_BUCKET} can be written");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Returns the number of keys that were moved for each bucket, and the number of the others.
async fn move_all(driver: &Arc<Driver>, worker: &Worker) -> (BTreeMap<String, usize>, usize) {
    let (mut moved, mut failed, mut after) = (BTreeMap::new(), 0, None);
    loop {
        let store = driver.local.store().clone();
        let page = rondo_host::spawn_blocking(move || store.buckets().late_writes(after.as_ref(), PAGE_OBJECTS)).await;
        let Ok(Ok(mut page)) = page else {
            worker.failed("late writes could not be read");
            return (moved, failed);
        };
        for late in &page {
            match move_one(driver, late).await {
                Some(()) => *moved.entry(late.key.bucket().to_owned()).or_default() += 1,
                None => failed += 1,
            }
        }
        after = page.pop();
        if after.is_none() {
            return (moved, failed);
        }
    }
}

async fn move_one(driver: &Arc<Driver>, late: &LateWrite) -> Option<()> {
    let mut name = format!("{}/{}", late.key.bucket(), late.key.key());
    while name.len() > Key::KEY_BYTES_MAX {
        name.pop();
    }
    let now_us = driver.local.store().clock().slowest_us();
    for version in late.object.live(now_us) {
        let request = request(driver, Key::new(LATE_WRITES_BUCKET, &name).ok()?, version, now_us);
        driver.write(request, &(driver.newest_view)()?, None).await.result.ok()?;
    }
    driver.local.store().buckets().forget_late_write(late).ok()
}

/// A write that replaces nothing. Its id follows from the version, so all nodes that have it leave one sibling. The value
/// expires when its writer has asked for that, or sooner if the bucket has a `ttl`.
fn request(driver: &Driver, key: Key, version: &Sibling, now_us: u64) -> WriteRequest {
    let write_id = NonZeroU64::MIN | xxh3_64_with_seed(&version.dot.counter.to_le_bytes(), version.dot.actor.0) >> 1;
    let bucket = driver.buckets.get(LATE_WRITES_BUCKET);
    let ttls = Expiration::until(version.metadata.expires_us, now_us).into_iter().chain(bucket.ttl.map(Into::into));
    let change = Change {
        context: None,
        blind: BlindPut::Sibling,
        conflict: Conflict::Siblings,
        condition: None,
        value: version.value.clone(),
        metadata: Metadata { write_id: write_id.get(), ..version.metadata.clone() },
        ttl: ttls.min_by_key(|expiration| expiration.after(now_us)),
        siblings_max: Bucket::SIBLINGS_MAX,
        edit: None,
        attempt: Default::default(),
        findings: Default::default(),
        beside: None,
        durability: Durability::Fsync,
    };
    let (w, quorum, deadline) = (ConsistencyLevel::Quorum, QuorumKind::Strict, driver.clock.now() + WRITE_MAX);
    WriteRequest {
        key,
        change,
        n: bucket.first_n(),
        w,
        quorum,
        deadline,
        origin: Origin::Client { write_id },
        locality: Default::default(),
    }
}
