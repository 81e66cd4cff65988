//! The sweeper: resolves the intents on this disk that neither their coordinator nor a request has removed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rondo_coordinator::transaction::{Call, Manner, Progress};
use rondo_coordinator::{Now, RegisterAnswer};
use rondo_host::spawn_blocking;
use rondo_ring::ClusterVersion;
use rondo_simulation::{mutant, reached};
use rondo_storage::Key;
use rondo_storage::versions::intent::Serial;

use crate::base::workers::Worker;
use crate::request::drive::Driver;
use crate::request::transaction::{Caller, Errand};

const INTERVAL: Duration = Duration::from_secs(1);
/// How much longer than a waiting request the sweeper lets a coordinator work. These intents hold up no client.
const GRACE: Duration = Duration::from_secs(2);
/// An intent that stays for this long is reported as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(10);
/// The maximum number of intents that one sweep looks at. The next one goes on behind them.
const INTENTS_MAX: usize = 10_000;
/// How many are resolved at the same time.
const AT_ONCE: usize = 64;
/// The time for one of them, beside the patience of a waiter.
const RESOLVING_MAX: Duration = Duration::from_secs(1);

/// Runs for as long as the process lives.
pub(crate) async fn sweep(driver: Arc<Driver>, worker: Worker) {
    let (mut seen, mut after) = (BTreeMap::<(Key, Serial), Now>::new(), None::<Key>);
    while !mutant("sweeps no intents") {
        tokio::time::sleep(INTERVAL).await;
        let is_possible =
            (driver.newest_view)().is_some_and(|view| view.cluster_version() >= ClusterVersion::TRANSACTIONS);
        if !is_possible || seen.is_empty() && driver.buckets.register_factors().is_empty() {
            continue;
        }
        let (_job, store, from) = (worker.job(), driver.local.store().clone(), after.clone());
        let listing = spawn_blocking(move || store.registers().intents(from.as_ref(), INTENTS_MAX));
        let Ok(Ok(intents)) = listing.await else {
            worker.failed("the intents on this disk could not be read");
            continue;
        };
        let (now, patience) = (driver.clock.now(), driver.patience());
        let ids = intents.into_iter().filter(|(key, _)| owns(&driver, key)).map(|(key, lock)| (key, lock.serial));
        seen = ids.map(|id| seen.remove_entry(&id).unwrap_or((id, now))).collect();
        let older_than =
            |age: Duration| Vec::from_iter(seen.iter().filter(|(_, since)| now >= **since + age).map(|(id, _)| id));
        // An abort would only make a transaction on large values begin again.
        let sizes = driver.local_sizes(seen.keys().map(|(key, _)| key));
        let due = older_than(patience + GRACE + sizes.time_to_write());
        let stuck = older_than(STUCK_AFTER + sizes.time_to_write()).len();
        driver.transactions.count(|status| (status.intents, status.stuck_intents) = (seen.len() as u64, stuck as u64));
        let chunks = Vec::from_iter(due.chunks(AT_ONCE).flat_map(|ids| sizes.chunks(ids.to_vec(), |id| &id.0)));
        for some in chunks {
            let deadline = driver.clock.now() + patience + RESOLVING_MAX;
            let swept = join_all(some.iter().map(|(key, serial)| resolve(&driver, key, *serial, deadline))).await;
            if swept.contains(&false) {
                worker.failed("an intent could not be resolved, because too few replicas responded");
            }
        }
        // A full page stays until all of it has had its turn.
        if !due.is_empty() || seen.is_empty() {
            after = due.last().filter(|_| seen.len() >= INTENTS_MAX).map(|(key, _)| key.clone());
        }
    }
}

/// Whether the key is this node's. The rows of a partition that has moved away stay for a while.
fn owns(driver: &Driver, key: &Key) -> bool {
    let n = driver.buckets.get(key.bucket()).n;
    (driver.newest_view)().is_some_and(|view| view.placement(key.token(), n).takes_writes(view.this()))
}

/// Resolves an intent that this disk has. Returns whether that has worked.
async fn resolve(driver: &Arc<Driver>, key: &Key, serial: Serial, deadline: Now) -> bool {
    // This copy may be out of date, or have a version that no majority has accepted. Even a closed bucket tells that.
    let mut errand = Errand { began: driver.clock.now(), deadline, trace: None, caller: Caller::Restore };
    let Ok(RegisterAnswer::Read(read)) = driver.call(Call::read(key), &errand).await else { return false };
    let Some(intent) = read.object.intent().filter(|intent| intent.lock.serial == serial) else {
        return driver.clone().settle(key.clone(), 0).await.is_ok();
    };
    errand.caller = Caller::Client;
    reached("intents swept");
    matches!(driver.resolve(key, &intent.lock, Manner::Aborting, &errand).await, Progress::Resolved)
}
