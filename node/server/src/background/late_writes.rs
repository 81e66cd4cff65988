//! Moves late writes into the bucket `rondo.late-writes`, where an operator can find them.
//!
//! A *late write* arises like this:
//!
//! 1. n1 is cut off from the cluster, and acknowledges a write to an eventual bucket.
//! 2. Meanwhile the other nodes change that bucket's mode.
//! 3. n1 returns. The write no longer fits its bucket, but it was acknowledged and must not be lost.
//!
//! The store sets such writes aside (`storage/src/store/buckets/late_writes.rs`). Once a second, the loop here writes
//! them to their new bucket like a client, and then lets the store forget them.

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
/// Time limit for one write.
const WRITE_MAX: Duration = Duration::from_secs(5);
/// The number of objects that are in memory at once.
const PAGE_OBJECTS: usize = 4;

/// The result of one attempt to move all late writes.
#[derive(Default)]
struct MoveReport {
    /// The number of keys that were moved, by their original bucket.
    moved: BTreeMap<String, usize>,
    /// The number of keys that could not be moved.
    failed: usize,
}

/// Moves late writes for as long as the process lives, and records that in the event history.
pub(crate) async fn run(driver: Arc<Driver>, history: EventLog, worker: Worker) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let MoveReport { moved, failed } = worker.work(move_all(&driver, &worker)).await;

        for (bucket, keys) in moved {
            let keys = counted(keys, "key", "keys");

            // This wording must stay. Nodes of all releases parse the bucket's name out of it, between "keys of" and
            // `LATE_WRITES` (" from before its mode changed"), to hide that name from clients without access to the
            // bucket.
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

/// Tries once to move each late write on this disk.
async fn move_all(driver: &Arc<Driver>, worker: &Worker) -> MoveReport {
    let mut report = MoveReport::default();
    let mut after = None;

    loop {
        let store = driver.local.store().clone();
        let page = rondo_host::spawn_blocking(move || store.buckets().late_writes(after.as_ref(), PAGE_OBJECTS)).await;
        let Ok(Ok(mut page)) = page else {
            worker.failed("late writes could not be read");
            return report;
        };

        for late in &page {
            match move_one(driver, late).await {
                Some(()) => *report.moved.entry(late.key.bucket().to_owned()).or_default() += 1,
                None => report.failed += 1,
            }
        }

        after = page.pop();
        if after.is_none() {
            return report;
        }
    }
}

/// Writes each live version of a key to `rondo.late-writes`, and then forgets the late write. `None` if a step fails.
async fn move_one(driver: &Arc<Driver>, late: &LateWrite) -> Option<()> {
    // `pop` removes whole characters, so the shortened name is still valid UTF-8.
    let mut name = format!("{}/{}", late.key.bucket(), late.key.key());
    while name.len() > Key::KEY_BYTES_MAX {
        name.pop();
    }

    // A version counts as expired only once every member's clock has passed its end.
    let now_us = driver.local.store().clock().slowest_us();

    for version in late.object.live(now_us) {
        let key = Key::new(LATE_WRITES_BUCKET, &name).ok()?;
        let request = write_request(driver, key, version, now_us);
        let view = (driver.newest_view)()?;
        driver.write(request, &view, None).await.result.ok()?;
    }

    driver.local.store().buckets().forget_late_write(late).ok()
}

/// Builds the write that adds `version` to `key` as a sibling, and replaces nothing.
fn write_request(driver: &Driver, key: Key, version: &Sibling, now_us: u64) -> WriteRequest {
    // Several nodes may have the same late write. Each derives the same write id from the version's dot, so the
    // replicas treat their writes as retries of one another, and keep only one sibling. The id's top bit stays clear,
    // because that bit marks an id from an `Idempotency-Key`.
    let dot_hash = xxh3_64_with_seed(&version.dot.counter.to_le_bytes(), version.dot.actor.0);
    let write_id = NonZeroU64::MIN | (dot_hash >> 1);

    // The value expires when its writer asked for, or sooner if the new bucket has a shorter `ttl`.
    let bucket = driver.buckets.get(LATE_WRITES_BUCKET);
    let writers_ttl = Expiration::until(version.metadata.expires_us, now_us).ok();
    let buckets_ttl = bucket.ttl.map(Expiration::from);
    let ttl = [writers_ttl, buckets_ttl].into_iter().flatten().min_by_key(|expiration| expiration.after(now_us));

    let change = Change {
        context: None,
        blind: BlindPut::Sibling,
        conflict: Conflict::Siblings,
        condition: None,
        value: version.value.clone(),
        metadata: Metadata { write_id: write_id.get(), ..version.metadata.clone() },
        ttl,
        siblings_max: Bucket::SIBLINGS_MAX,
        edit: None,
        attempt: Default::default(),
        findings: Default::default(),
        further_versions: None,
        durability: Durability::Fsync,
    };

    WriteRequest {
        key,
        change,
        n: bucket.first_n(),
        w: ConsistencyLevel::Quorum,
        quorum: QuorumKind::Strict,
        deadline: driver.clock.now() + WRITE_MAX,
        origin: Origin::Client { write_id },
        locality: Default::default(),
    }
}
