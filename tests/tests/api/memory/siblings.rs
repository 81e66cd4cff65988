//! A key with large siblings takes its turn in the memory budget, and leaves the other limits to other keys.

use rondo_ring::Random;
use rondo_tests::watcher::Watcher;
use rondo_tests::{Cluster, Node, RawClient, Request, eventually, holds, request, rondo};
use serde_json::json;

use super::{MIB, SOON, batch, together};
use crate::api::transactions::line;

pub(super) const KEY: &str = "big";
const VALUE_BYTES: usize = 1_000_000;

pub(super) type Read = fn(&Node, &str) -> Request;

/// The requests that load the key of a bucket. The response to each of the first five has all values.
pub(super) const READS: [(&str, Read); 8] = [
    ("409", |node, bucket| node.object("GET", bucket, KEY)),
    ("JSON", |node, bucket| get(node, &format!("{bucket}/{KEY}?siblings=json"))),
    ("multipart", |node, bucket| node.object("GET", bucket, KEY).header("Accept", "multipart/mixed")),
    ("batch", |node, bucket| batch(node, &[line("get", &format!("{bucket}/{KEY}"), json!({}))])),
    ("listing with values", |node, bucket| get(node, &format!("{bucket}?values=true"))),
    ("listing", |node, bucket| get(node, bucket)),
    ("local copy", |node, bucket| request("GET", &node.url(&format!("/v1/local/{bucket}/{KEY}")))),
    ("all copies", |node, bucket| request("GET", &node.url(&format!("/v1/replicas/{bucket}/{KEY}")))),
];

fn get(node: &Node, target: &str) -> Request {
    request("GET", &node.url(&format!("/v1/kv/{target}")))
}

/// Saves values with the same stale context until the key refuses one. Returns that context, and the number of siblings.
pub(super) fn pile_up(node: &Node, bucket: &str, count_max: usize) -> (String, usize) {
    let stale = node.object("GET", bucket, KEY).send().expect(404).context();
    let mut random = Random::new(1);
    let mut count = 0;
    while count < count_max {
        let value = Vec::from_iter((0..VALUE_BYTES / 8).flat_map(|_| random.bits().to_le_bytes()));
        let put = node.object("PUT", bucket, KEY).w("all").header("Rondo-Timeout", "30s").context(&stale);
        if put.body(value).send().expect_any(&[204, 409]).status == 409 {
            break;
        }
        count += 1;
    }
    (stale, count)
}

pub(super) fn resolve(node: &Node, bucket: &str) {
    let context = READS[2].1(node, bucket).send().expect(200).context();
    node.object("PUT", bucket, KEY).context(&context).body("one").send().expect(204);
    assert_eq!(node.object("GET", bucket, KEY).send().expect(200).text(), "one");
}

#[test]
fn a_key_above_the_limit_is_named_read_in_turn_and_resolved() {
    const SIBLINGS: usize = 8;

    // With N = 1, one node knows nothing of the key.
    let mut cluster = super::small_cluster(2);
    let (stale, _) = pile_up(&cluster[0], "carts", SIBLINGS);
    cluster[0].object("PUT", "other", "k").body(vec![7; 100_000]).send().expect(204);
    for node in cluster.nodes_mut() {
        node.variable("RONDO_LIMITS__SIBLINGS_BYTES", &(2 * MIB).to_string());
        node.restart();
    }
    cluster.settled(&[0, 1], "healthy");

    for node in cluster.nodes() {
        keeps_its_memory_until_sent(node, SIBLINGS * VALUE_BYTES);
        let sizes = together(5, |form| READS[form].1(node, "carts").send().expect_any(&[200, 409]).body.len());
        assert!(sizes.iter().all(|bytes| *bytes > SIBLINGS * VALUE_BYTES), "{sizes:?}");

        let refused = node.object("PUT", "carts", KEY).context(&stale).body("more").send().expect(409);
        assert!(refused.text().contains("too large together"), "{refused:?}");
    }

    is_named(&cluster, true);
    let is_logged = |node: &Node| node.log_text().lines().any(|it| it.contains("large siblings") && it.contains(KEY));
    eventually(SOON, "a log that names the key", || holds(cluster.nodes().iter().any(is_logged), String::new));
    resolve(&cluster[0], "carts");
    is_named(&cluster, false);
}

/// A client that does not read its response holds the budget, but other clients can still read another bucket.
fn keeps_its_memory_until_sent(node: &Node, bytes: usize) {
    let reserved = || node.metric("rondo_http_memory_reserved_bytes");
    for target in ["kv/carts/big", "kv/carts/big?siblings=json", "kv/carts?values=true", "replicas/carts/big"] {
        let mut slow = RawClient::connect(node.client_addr());
        slow.send(format!("GET /v1/{target} HTTP/1.1\r\nHost: x\r\n\r\n"));
        eventually(SOON, "a reservation", || holds(reserved() > bytes as f64, || target.into()));
        node.object("GET", "other", "k").send().expect(200);
        batch(node, &[line("get", "other/k", json!({}))]).send().expect(200);

        drop(slow);
        eventually(SOON, "an empty budget", || holds(reserved() < 1.0, || target.into()));
    }
}

fn is_named(cluster: &Cluster, is_expected: bool) {
    eventually(SOON, "the status of the key", || {
        let status = rondo(["status", "--endpoint", &cluster.endpoints()]).run().text();
        holds(status.contains(r#"key "big" in bucket carts take more than 1 MiB"#) == is_expected, || status.clone())
    });
}

#[test]
fn a_watch_sends_large_siblings_and_gives_their_memory_back() {
    let cluster = super::small_cluster(1);
    let node = &cluster[0];
    let (stale, _) = pile_up(node, "carts", 2);
    let watcher = Watcher::start(node, "carts?values=true", None);

    node.object("PUT", "carts", KEY).context(&stale).body("more").send().expect(204);
    assert_eq!(watcher.next().data["siblings"].as_array().map(Vec::len), Some(3));
    eventually(SOON, "an empty budget", || holds(node.metric("rondo_http_memory_reserved_bytes") < 1.0, String::new));
}
