//! The background task that decides which conversions this node runs. A *conversion* writes every key of a bucket anew,
//! for another mode or N.
//!
//! The catalogue has an entry for each conversion, a `Conversion`, which names one node as its *runner*. Every node
//! watches those entries, and starts a [`Runner`] for each that names it. A runner reports its progress in the entry
//! every few seconds, so an entry that stops changing means a silent runner. For example:
//!
//! 1. n1 runs the conversion of `orders`, and crashes.
//! 2. The voters n2 and n3 know that n1 is down, and have seen the same entry for 2 s.
//! 3. Each tries to name itself as the runner, on the condition that the entry is still the same. Only n2 succeeds.
//! 4. n2 finds its name in the entry, and starts a `Runner`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::{Conversion, Now};
use rondo_host::Thread;
use rondo_simulation::reached;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::rules::BucketEntry;
use super::runner::Runner;
use crate::base::workers::Worker;
use crate::observe::health::is_serving;
use crate::request::drive::Driver;
use crate::service::SharedServices;

/// Interval at which a node looks at the conversions that are under way.
const INTERVAL: Duration = Duration::from_millis(500);
/// A conversion is taken over if its runner has reported nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The shorter limit that applies if the runner is known to be down.
const SILENCE_OF_DOWN_MAX: Duration = Duration::from_secs(2);
/// The pause before another attempt to start the thread.
const THREAD_RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Waits for the first conversion, and then starts the thread that does all the work.
///
/// A conversion keeps a core busy. It has a thread of its own so that it delays neither gossip nor the clients of other
/// buckets. `new_driver` makes the `Driver` that coordinates its reads and writes. It is called on that thread, because
/// a driver's connections belong to the thread that makes them. `worker` is not a thread, but the handle that shows the
/// health checks that this task is busy or has failed.
pub(crate) async fn run(
    shared: Arc<SharedServices>,
    new_driver: impl Fn() -> Arc<Driver> + Clone + Send + 'static,
    worker: Worker,
) {
    if shared.buckets.conversions().wait_for(|conversions| !conversions.is_empty()).await.is_err() {
        return;
    }

    loop {
        let work = {
            let shared = shared.clone();
            let new_driver = new_driver.clone();
            let worker = worker.clone();
            async move { supervise(shared, new_driver(), worker).await }
        };

        // `run` returns as soon as the thread has started. The loop repeats only if that fails.
        let Err(error) = Thread::with_sockets().and_then(|thread| thread.run("convert", work)) else { return };

        worker.failed("could not start the thread for conversions");
        tracing::warn!(%error, "could not start the thread for conversions");
        sleep(THREAD_RETRY_PAUSE).await;
    }
}

/// Starts a runner for each of this node's conversions, and watches the other conversions for silence.
async fn supervise(shared: Arc<SharedServices>, driver: Arc<Driver>, worker: Worker) {
    let mut changes = shared.buckets.conversions();
    // The tasks of this node's runners, by the id of their conversion.
    let mut runners: BTreeMap<u64, JoinHandle<()>> = BTreeMap::new();
    // Each bucket's catalogue entry, and the instant at which this node first saw it in that state.
    let mut seen: BTreeMap<String, (Conversion, Now)> = BTreeMap::new();

    loop {
        let conversions = changes.borrow_and_update().clone();
        runners.retain(|_, runner| !runner.is_finished());
        // Forget the entries that have changed, so that their silence is measured anew.
        seen.retain(|name, (conversion, _)| conversions.get(name) == Some(conversion));

        for (name, conversion) in &conversions {
            let now = shared.clock.now();
            let (_, unchanged_since) = *seen.entry(name.clone()).or_insert((*conversion, now));

            if conversion.runner != shared.node {
                take_over_if_silent(&shared, &driver, name, *conversion, now - unchanged_since).await;
                continue;
            }

            let is_running = runners.contains_key(&conversion.id);
            // A node that has no view of the topology yet starts its runner in a later pass.
            if !is_running && (driver.newest_view)().is_some() {
                // The order is the operator's request. Only the node that received it has it, so after a takeover or a
                // restart it is `None`. The runner then undoes a conversion that has not yet switched the bucket's
                // properties, and completes one that has.
                let order = shared.conversions.orders.lock().remove(&conversion.id);
                let runner = Runner::new(shared.clone(), driver.clone(), name.clone(), conversion.id);
                runners.insert(conversion.id, rondo_host::spawn(worker.work(runner.run(order))));
            }
        }

        // Silence causes no change to wake up for, so poll while there are conversions.
        let pause = if conversions.is_empty() { Duration::MAX } else { INTERVAL };
        let is_shutting_down = matches!(timeout(pause, changes.changed()).await, Ok(Err(_)));
        if is_shutting_down {
            return;
        }
    }
}

/// Makes this node the runner of a conversion whose catalogue entry, `seen`, has not changed for too long. `silence` is
/// the time since this node first saw that entry.
async fn take_over_if_silent(
    shared: &SharedServices,
    driver: &Driver,
    name: &str,
    seen: Conversion,
    silence: Duration,
) {
    let Some(view) = (driver.newest_view)() else { return };

    let patience = if is_serving(&view, seen.runner) { SILENCE_MAX } else { SILENCE_OF_DOWN_MAX };
    if silence < patience {
        return;
    }

    // Only voters take over, so that the nodes of a large cluster do not flood the voters with catalogue edits.
    if !view.topology().voters().contains(&shared.node) {
        return;
    }

    // This tells the simulator that its tests have covered this path.
    reached("conversions taken over");
    let bucket = name.to_owned();
    let defaults = shared.buckets.current_defaults();
    let node = shared.node;
    // `edit` runs the closure on the latest catalogue `entries`, and has the voters decide its `writes`.
    let editing = shared.membership.edit(move |entries, writes| {
        BucketEntry::read(&bucket, &defaults, entries).take_over(&seen, node, writes);
        Ok(())
    });

    if let Err(error) = editing.await {
        tracing::debug!(bucket = name, %error, "could not take over a conversion");
    }
}
