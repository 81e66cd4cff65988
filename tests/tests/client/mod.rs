//! The Rust client against real nodes. The scenarios of `calls` and `faults` are those of the Python client.

mod additions;
mod batches;
mod calls;
mod commands;
mod faults;
mod followers;
mod hedging;
mod idempotency;
mod loads;
mod locks;
mod numbers;
mod odd_items;
mod options;
pub(crate) mod proxy;
mod queries;
mod routing;
mod series;
mod table;
mod token_files;
mod transactions;

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use rondo_client::{Builder, Client, Event, Items, Listing};
use rondo_tests::{Cluster, Shared};
use serde_json::json;
use tokio::runtime::Runtime;

/// Longest wait for something that takes seconds, on a busy machine.
const SOON: Duration = Duration::from_secs(60);

/// Runs a call. The harness blocks, so the tests are not async themselves.
#[track_caller]
fn wait<F: IntoFuture>(call: F) -> F::Output {
    static RUNTIME: LazyLock<Runtime> =
        LazyLock::new(|| tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap());
    RUNTIME.block_on(async { tokio::time::timeout(2 * SOON, call).await }).expect("the call ends")
}

#[track_caller]
fn ok<T>(call: impl IntoFuture<Output = rondo_client::Result<T>>) -> T {
    wait(call).unwrap()
}

/// Nodes with the linearizable buckets `locks` and `counters`, and the merging one `documents`.
fn start(builder: rondo_tests::Builder) -> Cluster {
    let cluster = builder.start();
    ["locks", "counters"].iter().for_each(|bucket| cluster.make_linearizable(bucket));
    cluster[0].set_bucket("documents", &json!({"conflict": "merge"})).expect(200);
    cluster
}

/// For a test that disturbs no node, and has keys of its own.
fn shared() -> (Arc<Cluster>, Client) {
    static CLUSTER: Shared = Shared::new();
    let cluster = CLUSTER.get(|| start(Cluster::builder(3)));
    // On a busy machine, a hedge could give a write a second ETag, or leave a refusal in doubt.
    let client = Builder::parse(&cluster.endpoints()).unwrap().without_hedging().build().unwrap();
    (cluster, client)
}

/// More writes than a key remembers at any age.
const CROWD: i32 = 2_060;

/// Makes so many writes. A batch with the caller's key belongs to no series, so all its lines count.
fn crowd_out<L: Into<rondo_client::BatchLine>>(db: &Client, write: impl Fn() -> L) {
    // The writes of one key run one after the other. On a busy machine, a single batch would time out.
    const BATCHES: i32 = 10;
    for batch in 0..BATCHES {
        ok(db.batch_with_key(format!("crowd-{batch}").as_str(), (0..CROWD / BATCHES).map(|_| write())));
    }
}

/// A client that takes these endpoints in their order.
fn only(endpoints: &[&str]) -> Client {
    Builder::parse(&endpoints.join(",")).unwrap().without_routing().without_hedging().build().unwrap()
}

fn names(listing: Listing) -> Vec<String> {
    let mut keys = listing.keys();
    std::iter::from_fn(|| ok(keys.next())).map(|listed| listed.name().to_owned()).collect()
}

/// Skips events up to the wanted one.
fn next_with(events: &mut Items<Event>, is_wanted: impl Fn(&Event) -> bool) -> Event {
    std::iter::from_fn(|| ok(events.next())).find(is_wanted).expect("a watch does not end")
}
