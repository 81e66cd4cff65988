//! Runs this node's conversions, and takes over those whose runner has fallen silent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::{Conversion, Now};
use rondo_host::Thread;
use rondo_simulation::reached;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::rules::Entry;
use super::runner::Runner;
use crate::base::workers::Worker;
use crate::observe::health::is_serving;
use crate::request::drive::Driver;
use crate::service::SharedServices;

/// Interval at which a node looks at the conversions that are under way.
const INTERVAL: Duration = Duration::from_millis(500);
/// A conversion is taken over if its runner has reported nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The same if the runner is known to be down.
const SILENCE_OF_DOWN_MAX: Duration = Duration::from_secs(2);

/// Waits for the first conversion, and then starts the thread that does all the work. A conversion keeps a core busy, which
/// must delay neither gossip nor the clients of other buckets.
pub(crate) async fn run(
    shared: Arc<SharedServices>,
    drivers: impl Fn() -> Arc<Driver> + Clone + Send + 'static,
    worker: Worker,
) {
    if shared.buckets.conversions().wait_for(|conversions| !conversions.is_empty()).await.is_err() {
        return;
    }

    loop {
        let (shared, drivers, own) = (shared.clone(), drivers.clone(), worker.clone());
        let work = async move { supervise(shared, drivers(), own).await };
        let Err(error) = Thread::with_sockets().and_then(|thread| thread.run("convert", work)) else { return };

        worker.failed("could not start the thread for conversions");
        tracing::warn!(%error, "could not start the thread for conversions");
        sleep(SILENCE_OF_DOWN_MAX).await;
    }
}

async fn supervise(shared: Arc<SharedServices>, driver: Arc<Driver>, worker: Worker) {
    let mut changes = shared.buckets.conversions();
    let mut runners: BTreeMap<u64, JoinHandle<()>> = BTreeMap::new();
    // Each conversion, and since when it has been as it is.
    let mut seen: BTreeMap<String, (Conversion, Now)> = BTreeMap::new();
    loop {
        let conversions = changes.borrow_and_update().clone();
        runners.retain(|_, runner| !runner.is_finished());
        seen.retain(|name, (conversion, _)| conversions.get(name) == Some(conversion));

        for (name, conversion) in &conversions {
            let now = shared.clock.now();
            let (_, since) = *seen.entry(name.clone()).or_insert((*conversion, now));

            if conversion.runner != shared.node {
                take_over_if_silent(&shared, &driver, name, *conversion, now - since).await;
            } else if !runners.contains_key(&conversion.id) && (driver.newest_view)().is_some() {
                let order = shared.conversions.orders.lock().remove(&conversion.id);
                let runner = Runner::new(shared.clone(), driver.clone(), name.clone(), conversion.id);
                runners.insert(conversion.id, rondo_host::spawn(worker.work(runner.run(order))));
            }
        }

        let pause = if conversions.is_empty() { Duration::MAX } else { INTERVAL };
        if matches!(timeout(pause, changes.changed()).await, Ok(Err(_))) {
            return;
        }
    }
}

/// Only voters try that, so that a large cluster does not flood them with edits.
async fn take_over_if_silent(
    shared: &SharedServices,
    driver: &Driver,
    name: &str,
    seen: Conversion,
    silence: Duration,
) {
    let Some(view) = (driver.newest_view)() else { return };
    let patience = if is_serving(&view, seen.runner) { SILENCE_MAX } else { SILENCE_OF_DOWN_MAX };
    if silence < patience || !view.topology().voters().contains(&shared.node) {
        return;
    }

    reached("conversions taken over");
    let (bucket, defaults, node) = (name.to_owned(), shared.buckets.chosen(), shared.node);
    let edit = shared.membership.edit(move |entries, writes| {
        Entry::read(&bucket, &defaults, entries).take_over(&seen, node, writes);
        Ok(())
    });
    if let Err(error) = edit.await {
        tracing::debug!(bucket = name, %error, "could not take over a conversion");
    }
}
