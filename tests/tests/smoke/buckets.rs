//! Linearizable buckets, transactions, documents and watches.

use rondo_tests::watcher::Watcher;
use rondo_tests::{Cluster, request};
use serde_json::json;

use crate::{keys, write_keys};

#[test]
fn concurrent_increments_of_a_linearizable_counter_get_every_number_once() {
    let cluster = Cluster::start(3);
    cluster.make_linearizable("counters");
    let add = |node: usize| {
        let answer = request("POST", &cluster[node].url("/v1/kv/counters/k?add=1")).send().expect(200);
        answer.json().as_u64().unwrap()
    };
    let mut numbers = std::thread::scope(|scope| {
        let clients = [0, 1, 2].map(|node| scope.spawn(move || [node; 10].map(add)));
        clients.map(|client| client.join().unwrap()).concat()
    });
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(1..=30));
}

#[test]
fn a_transaction_writes_all_its_keys_or_none() {
    let cluster = Cluster::start(3);
    cluster.make_linearizable("shop");
    cluster[0].object("PUT", "shop", "eggs").body("10").send().expect(204);
    let order = |key: &str| {
        let take = json!({"op": "add", "bucket": "shop", "key": "eggs", "add": -6, "min": 0});
        let store = json!({"op": "put", "bucket": "shop", "key": key, "value": 6});
        request("POST", &cluster[0].url("/v1/transaction")).body(format!("{take}\n{store}\n")).send()
    };
    order("first").expect(200);
    order("second").expect(409);
    assert_eq!(cluster[1].get("/v1/kv/shop/eggs").expect(200).json(), 4);
    assert_eq!(cluster[1].get("/v1/kv/shop/first").expect(200).json(), 6);
    cluster[1].get("/v1/kv/shop/second").expect(404);
}

#[test]
fn concurrent_patches_of_a_document_merge() {
    let cluster = Cluster::start(3);
    cluster[0].set_bucket("carts", &json!({"conflict": "merge"})).expect(200);
    cluster[0].object("PUT", "carts", "ann").w("all").body(r#"{"tea":1,"jam":1}"#).send().expect(204);
    std::thread::scope(|scope| {
        for (node, patch) in cluster.nodes().iter().zip([r#"{"tea":null}"#, r#"{"egg":6}"#]) {
            scope.spawn(move || node.object("PATCH", "carts", "ann").body(patch).send().expect(204));
        }
    });
    assert_eq!(cluster[2].get("/v1/kv/carts/ann").expect(200).json(), json!({"egg": 6, "jam": 1}));
}

#[test]
fn a_watch_reports_writes_through_another_node() {
    let cluster = Cluster::start(3);
    let watcher = Watcher::start(&cluster[0], "b", None);
    write_keys(&cluster[1], "b", "quorum");
    let events = watcher.until(keys());
    assert!(events.iter().all(|event| event.kind == "put"), "{events:?}");
}
