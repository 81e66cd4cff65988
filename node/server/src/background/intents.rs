//! The sweeper, which cleans up after transactions whose coordinator has failed.
//!
//! A transaction first writes an *intent*, a provisional version that locks the key, to each of its keys. Its
//! coordinator normally *resolves* the intents, by committing or aborting them. If it does not, the next request for
//! such a key does. The sweeper handles the keys that get no request: once a second it lists the intents on this disk,
//! and resolves those that it has been seeing for too long.
//!
//! Say a coordinator writes intents to the keys `a` and `b`, and crashes before it commits. The sweeper on a replica of
//! `b` finds the same intent in sweep after sweep. After a few seconds it aborts the transaction, and unlocks `b`. Had
//! the coordinator committed before it crashed, the sweeper would apply the intent instead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rondo_coordinator::transaction::{AbortPolicy, Progress, RegisterCall};
use rondo_coordinator::{Now, RegisterAnswer};
use rondo_host::spawn_blocking;
use rondo_ring::ClusterVersion;
use rondo_simulation::{mutant, reached};
use rondo_storage::Key;
use rondo_storage::versions::intent::IntentSerial;

use crate::base::workers::Worker;
use crate::request::drive::Driver;
use crate::request::transaction::{CallContext, Caller};

/// The pause between two sweeps.
const INTERVAL: Duration = Duration::from_secs(1);
/// A request that meets an intent waits for some time (`patience`), and then aborts the transaction. The sweeper waits
/// this much longer, because no client is waiting for it.
const GRACE: Duration = Duration::from_secs(2);
/// An intent that stays for this long is reported as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(10);
/// The maximum number of intents that one sweep lists. A later sweep continues after them.
const INTENTS_MAX: usize = 10_000;
/// The maximum number of intents that are resolved at the same time.
const AT_ONCE: usize = 64;
/// The time limit for resolving an intent, on top of `patience`.
const RESOLVING_MAX: Duration = Duration::from_secs(1);

/// Identifies an intent. The serial tells it from all other intents that its key has ever had.
type IntentId = (Key, IntentSerial);

/// Sweeps for as long as the process lives.
pub(crate) async fn sweep(driver: Arc<Driver>, worker: Worker) {
    let mut sweeper = Sweeper { driver, worker, first_seen: BTreeMap::new(), page_after: None };

    loop {
        if mutant("sweeps no intents") {
            return;
        }

        tokio::time::sleep(INTERVAL).await;
        if sweeper.may_find_intents() {
            sweeper.sweep_page().await;
        }
    }
}

struct Sweeper {
    /// Runs requests on this node, as it does for clients.
    driver: Arc<Driver>,
    /// Reports the sweeper's activity and failures to operators.
    worker: Worker,
    /// The intents that the last sweep listed, of keys that this node replicates. Each has the instant at which a sweep
    /// first saw it.
    first_seen: BTreeMap<IntentId, Now>,
    /// The key after which the next sweep lists intents. `None` is the beginning.
    page_after: Option<Key>,
}

impl Sweeper {
    fn may_find_intents(&self) -> bool {
        let Some(view) = (self.driver.newest_view)() else { return false };
        if view.cluster_version() < ClusterVersion::TRANSACTIONS {
            return false;
        }

        // The last sweep has found intents, or a linearizable bucket exists: only those get new intents.
        // `register_factors` has the N of each such bucket.
        !self.first_seen.is_empty() || !self.driver.buckets.register_factors().is_empty()
    }

    /// Lists one page of intents, and resolves those that are overdue.
    async fn sweep_page(&mut self) {
        let driver = &self.driver;
        let _job = self.worker.job();

        // The intents of other nodes' keys must take no room in the page, or they could hide all later ones.
        let lister = driver.clone();
        let after = self.page_after.clone();
        let listing = spawn_blocking(move || {
            let is_replicated = |key: &Key| is_replica_of(&lister, key);
            lister.local.store().registers().intents_where(after.as_ref(), INTENTS_MAX, is_replicated)
        });
        let Ok(Ok(intents)) = listing.await else {
            self.worker.failed("the intents on this disk could not be read");
            return;
        };

        let now = driver.clock.now();
        // How long a transaction may be undecided before a request that it blocks aborts it.
        let patience = driver.patience();

        let seen_before = std::mem::take(&mut self.first_seen);
        for (key, lock) in intents {
            let id = (key, lock.serial);
            let since = seen_before.get(&id).copied().unwrap_or(now);
            self.first_seen.insert(id, since);
        }

        // A transaction on large values gets more time, because aborting it would only make it start again.
        // `time_to_write` is the extra time that a healthy coordinator may need for all listed rows; 0 for small ones.
        let sizes = driver.local_sizes(self.first_seen.keys().map(|(key, _)| key));
        let overdue = self.older_than(patience + GRACE + sizes.time_to_write(), now);
        let stuck = self.older_than(STUCK_AFTER + sizes.time_to_write(), now).len();

        driver.transactions.count(|status| {
            status.intents = self.first_seen.len() as u64;
            status.stuck_intents = stuck as u64;
        });

        // A batch is limited both in its number of intents and in the size of their rows.
        let batches = Vec::from_iter(overdue.chunks(AT_ONCE).flat_map(|ids| sizes.chunks(ids.to_vec(), |id| &id.0)));
        for batch in batches {
            let deadline = driver.clock.now() + patience + RESOLVING_MAX;
            let resolved = join_all(batch.iter().map(|(key, serial)| resolve(driver, key, *serial, deadline))).await;
            if resolved.contains(&false) {
                self.worker.failed("an intent could not be resolved, because too few replicas responded");
            }
        }

        // Usually all intents fit in one page, and every sweep starts at the beginning. The four cases are, in order:
        // 1. The page is full, so more intents may follow. Continue after the last one that was overdue.
        // 2. The page is not full, so it is the last. Start again at the beginning.
        // 3. The page is empty. Start again too.
        // 4. Nothing is overdue yet. List the same page again, because `first_seen` remembers only one page: if the
        //    sweeps moved on, its intents would never grow old.
        let is_page_full = self.first_seen.len() >= INTENTS_MAX;
        match overdue.last() {
            Some((key, _)) if is_page_full => self.page_after = Some(key.clone()),
            Some(_) => self.page_after = None,
            None if self.first_seen.is_empty() => self.page_after = None,
            None => {}
        }
    }

    /// The intents that were first seen at least `age` ago, in key order.
    fn older_than(&self, age: Duration, now: Now) -> Vec<&IntentId> {
        self.first_seen.iter().filter(|(_, since)| now >= **since + age).map(|(id, _)| id).collect()
    }
}

/// Whether this node takes the key's writes. The rows of a partition that has moved away stay on disk for a while.
fn is_replica_of(driver: &Driver, key: &Key) -> bool {
    let n = driver.buckets.get(key.bucket()).n;
    (driver.newest_view)().is_some_and(|view| view.placement(key.token(), n).takes_writes(view.this()))
}

/// Resolves an intent on this disk, and aborts its transaction if that is undecided. Returns whether it succeeded.
async fn resolve(driver: &Arc<Driver>, key: &Key, serial: IntentSerial, deadline: Now) -> bool {
    // The local copy may be out of date, or have a version that no majority has accepted, so the key is read from its
    // leader first.
    //
    // `caller` matters only in a rare case: a bucket that has lost data refuses the calls of a `Client`, but allows
    // those of a `Restore`. This read should work even there.
    let mut errand = CallContext { began: driver.clock.now(), deadline, trace: None, caller: Caller::Restore };
    let Ok(RegisterAnswer::Read(read)) = driver.call(RegisterCall::read(key), &errand).await else { return false };

    let Some(intent) = read.object.intent().filter(|intent| intent.lock.serial == serial) else {
        // The leader's version does not have this intent, so the local copy differs. `settle` brings all replicas
        // to the same version. The 0 is the lowest version number that is acceptable, so any version will do.
        return driver.clone().settle(key.clone(), 0).await.is_ok();
    };

    // Resolving looks up the transaction's decision, which one of its intents, the *primary*, records. In a bucket that
    // has lost data, the primary may be lost too, and a `Restore` would conclude that it was removed in the normal way.
    // As a `Client`, the call fails instead.
    errand.caller = Caller::Client;
    reached("intents swept");

    let progress = driver.resolve(key, &intent.lock, AbortPolicy::Aborting, &errand).await;
    matches!(progress, Progress::Resolved)
}
