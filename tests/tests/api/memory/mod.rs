//! Listings, batches, transactions and large siblings share one memory budget, and wait for it instead of failing.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod concurrent_clients;
mod limit;
mod siblings;

use std::thread::scope;
use std::time::Duration;

use rondo_tests::{Cluster, Node, RawClient, Request, eventually, holds, request};
use serde_json::{Value, json};

use super::transactions::{line, results, transaction};

const SOON: Duration = Duration::from_secs(60);
const MIB: usize = 1 << 20;

/// The results of this many threads.
fn together<T: Send>(clients: usize, work: impl Fn(usize) -> T + Sync) -> Vec<T> {
    let work = &work;
    scope(|scope| {
        let threads = Vec::from_iter((0..clients).map(|client| scope.spawn(move || work(client))));
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

fn batch(node: &Node, lines: &[Value]) -> Request {
    request("POST", &node.url("/v1/batch")).body(String::from_iter(lines.iter().map(|line| format!("{line}\n"))))
}

/// The same line for the keys from 0 on. `prefix` begins with the bucket.
fn lines(op: &str, prefix: &str, keys: usize, fields: &Value) -> Vec<Value> {
    (0..keys).map(|key| line(op, &format!("{prefix}{key}"), fields.clone())).collect()
}

fn small_cluster(nodes: usize) -> Cluster {
    let builder = Cluster::builder(nodes).env("RONDO_N", 1).env("RONDO_LIMITS__VALUE_BYTES", MIB);
    builder.env("RONDO_LIMITS__BODY_BYTES_IN_FLIGHT", 4 * MIB).start()
}

#[test]
fn two_hundred_small_listings_with_values_pass_at_once() {
    let cluster = small_cluster(1);
    let node = &cluster[0];
    for bucket in ["chat~grouped", "chat"] {
        results(batch(node, &lines("put", &format!("{bucket}/room/"), 5, &json!({"text": "Hello"}))));
        // A listing waits for memory for half of its timeout. A busy machine can need longer than the default for all of them.
        let query = "prefix=room/&limit=50&values=true&timeout=50s";
        let head = format!("GET /v1/kv/{bucket}?{query} HTTP/1.1\r\nHost: x\r\n\r\n");
        let mut clients = Vec::from_iter((0..200).map(|_| RawClient::connect(node.client_addr())));
        for client in &mut clients {
            client.send(&head);
        }
        for client in &mut clients {
            assert_eq!(client.answer().unwrap().status, 200);
        }
    }
}

/// With N = 1, the node knows the sizes of only half of the keys.
#[test]
fn requests_that_each_exceed_the_budget_all_succeed_and_give_it_back() {
    const KEYS: usize = 30;
    let cluster = small_cluster(2);
    let node = &cluster[0];
    cluster.make_linearizable("pages");
    for key in 0..KEYS {
        node.object("PUT", "pages", &key.to_string()).body("v".repeat(150_000)).send().expect(204);
    }
    let gets = lines("get", "pages/", KEYS, &json!({}));
    let checks = lines("check", "pages/", KEYS, &json!({"if_match": "*"}));
    together(8, |client| {
        let request = match client % 4 {
            0 => transaction(node, &gets),
            1 => transaction(node, &checks),
            2 => batch(node, &gets),
            _ => request("GET", &node.url("/v1/kv/pages?values=true")),
        };
        let is_done = |line: &&Value| line["key"].is_string() && line["error"].is_null();
        assert_eq!(results(request).iter().filter(is_done).count(), KEYS, "client {client}");
    });
    eventually(SOON, "an empty budget", || {
        let reserved = node.metric("rondo_http_memory_reserved_bytes");
        holds(reserved < 1.0, || reserved.to_string())
    });
}

#[test]
fn small_results_do_not_lower_the_reservations_for_remote_keys() {
    const UNKNOWN_VALUE_BYTES: f64 = (4 * MIB / 64) as f64;
    let cluster = small_cluster(2);
    let node = &cluster[0];
    cluster.make_linearizable("pages");
    cluster[1].pause();
    // Invalid lines have small results, and need no replica.
    let lines = [lines("invalid", "pages/", 40, &json!({})), lines("get", "pages/", 1_000, &json!({}))].concat();
    let body = json!(lines).to_string();
    let mut client = RawClient::connect(node.client_addr());
    client.send(format!("POST /v1/batch HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len()));
    // This is more than 32 reads of small values reserve, and more reads than a batch begins with.
    eventually(SOON, "many reads of unknown size", || {
        let reserved = node.metric("rondo_http_memory_reserved_bytes");
        holds(reserved > 11.0 * UNKNOWN_VALUE_BYTES, || reserved.to_string())
    });
}

#[test]
fn transactions_that_wait_for_a_key_leave_room_for_other_buckets() {
    let cluster = Cluster::builder(3).env("RONDO_LIMITS__REQUESTS_IN_FLIGHT", 400).start();
    let node = &cluster[0];
    cluster.make_linearizable("shop");
    let order = line("add", "shop/eggs", json!({"add": -1}));
    results(transaction(node, std::slice::from_ref(&order)));
    cluster.nodes()[1..].iter().for_each(Node::pause);
    let length = order.to_string().len();
    let mut clients = Vec::from_iter((0..400).map(|_| RawClient::connect(node.client_addr())));
    for client in &mut clients {
        client.send(format!(
            "POST /v1/transaction?timeout=60s HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n{order}"
        ));
    }
    eventually(SOON, "a full queue", || {
        let refused = node.metric(r#"rondo_http_refusals_total{reason="queued_transactions"}"#);
        holds(refused > 100.0, || refused.to_string())
    });
    node.object("PUT", "sessions", "k").w(1).body("v").send().expect(204);
}
