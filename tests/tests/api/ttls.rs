//! `PATCH` on an object: a new TTL for a value that stays as it is.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rondo_tests::{Answer, Cluster, Node, Request, Shared, eventually, holds, request};
use serde_json::{Value, json};

static CLUSTER: Shared = Shared::new();
/// Longest wait for the end of a one-second TTL, on a busy machine.
const EXPIRED: Duration = Duration::from_secs(30);

fn cluster() -> Arc<Cluster> {
    CLUSTER.get(|| Cluster::start(3))
}

fn put(node: &Node, key: &str, value: &[u8]) -> Request {
    node.object("PUT", "life", key).w(3).body(value)
}

fn patch(node: &Node, key: &str, ttl: &str) -> Request {
    node.object("PATCH", "life", key).header("Rondo-Ttl", ttl)
}

fn get(node: &Node, key: &str) -> Answer {
    node.object("GET", "life", key).r(3).send()
}

#[test]
fn a_value_gets_another_ttl_and_stays_as_it_is() {
    let cluster = cluster();
    let stored = put(&cluster[0], "all", b"\xff\0 bytes").header("Content-Type", "image/x").header("Rondo-Ttl", "7d");
    let stored = stored.header("Content-Encoding", "br").header("Rondo-Meta-Color", "red").send().expect(204);
    let mut before = get(&cluster[1], "all").expect(200);
    for (node, ttl) in cluster.nodes().iter().zip(["1h", "2h", "90d"]) {
        let renewed = patch(node, "all", ttl).send().expect(204);
        let after = get(&cluster[2], "all").expect(200);
        assert_eq!(after.body, before.body);
        for name in ["Content-Type", "Content-Encoding", "Rondo-Meta-Color"] {
            assert!(after.header(name).is_some() && after.header(name) == before.header(name), "{name}: {after:?}");
        }
        for name in ["ETag", "Rondo-Expires"] {
            assert!(
                renewed.header(name).is_some() && renewed.header(name) == after.header(name),
                "{name}: {renewed:?}"
            );
        }
        assert!(after.etag() == stored.etag() && after.header("Rondo-Expires") != before.header("Rondo-Expires"));
        assert!(renewed.header("Rondo-Acks").is_some() && renewed.header("Rondo-Quorum").is_some());
        // The context of the response replaces the value, as that of a PUT does.
        assert_eq!(after.header("Rondo-Siblings"), None);
        before = after;
    }
    let shown =
        request("PATCH", &cluster[0].url("/v1/kv/life/all?ttl=1&w=3")).header("Prefer", "return=representation");
    assert_eq!(shown.send().expect(200).body, before.body);
    eventually(EXPIRED, "the end of the new lifetime", || holds(get(&cluster[1], "all").status == 404, String::new));
    patch(&cluster[1], "all", "1h").send().problem(404);
}

#[test]
fn a_new_ttl_is_no_new_value() {
    let cluster = cluster();
    cluster.make_linearizable("exact");
    cluster[0].set_bucket("last", &json!({"conflict": "lww"})).expect(200);
    for bucket in ["life", "exact", "last"] {
        let at = |node: usize, method| cluster[node].object(method, bucket, "session");
        let refresh = |node| at(node, "PATCH").header("Rondo-Ttl", "2h").send();
        let seen = at(0, "PUT").header("Rondo-Ttl", "1h").body("new").send().expect(204);
        let renewed = refresh(1).expect(204);
        let read = at(2, "GET").send().expect(200);
        assert_eq!((read.etag(), renewed.etag()), (seen.etag(), seen.etag()), "{bucket}");
        assert_eq!(read.header("Rondo-Expires"), renewed.header("Rondo-Expires"), "{bucket}");
        let mut seen = at(2, "PUT").context(&seen.context()).body("saved").send().expect(204);
        refresh(0).expect(204);
        seen = at(1, "PUT").header("If-Match", format!("\"{}\"", seen.etag())).body("again").send().expect(204);
        for round in 0..20 {
            std::thread::scope(|scope| {
                scope.spawn(|| refresh(round % 3).expect(204));
                seen = at(round / 3 % 3, "PUT").context(&seen.context()).body(round.to_string()).send().expect(204);
            });
            assert_eq!(at(0, "GET").send().expect(200).text(), round.to_string(), "{bucket}");
        }
        refresh(1).expect(204);
        std::thread::scope(|scope| {
            scope.spawn(|| refresh(0).expect_any(&[204, 404]));
            at(2, "DELETE").context(&seen.context()).send().expect(204);
        });
        at(1, "GET").send().expect(404);
    }
}

#[test]
fn what_cannot_get_a_ttl_says_why() {
    let cluster = cluster();
    let node = &cluster[0];
    assert_eq!(patch(node, "never", "1h").send().problem(404)["type"], "urn:rondo:problem:no-such-key");
    let first = put(node, "some", b"1").send().expect(204);
    let second = put(node, "some", b"2").send().expect(204);
    let matching = |etag: &str| patch(&cluster[1], "some", "1h").header("If-Match", format!("\"{etag}\"")).send();
    let failed = matching(&first.etag()).problem(412);
    assert_eq!(failed["etag"], second.etag().as_str());
    matching(&second.etag()).expect(204);

    for (name, sent) in [
        ("Rondo-Ttl", node.object("PATCH", "life", "some")),
        ("Rondo-Ttl", patch(node, "some", "")),
        ("Rondo-Ttl", patch(node, "some", "0")),
        ("If-None-Match", patch(node, "some", "1h").header("If-None-Match", "*")),
        ("Rondo-Meta-Color", patch(node, "some", "1h").header("Rondo-Meta-Color", "red")),
        ("ttl", request("PATCH", &node.url("/v1/kv/life/some?ttl=soon"))),
    ] {
        let problem = sent.send().problem(400);
        assert_eq!(problem["parameter"], name, "{problem}");
        assert!(problem["allowed"].as_str().is_some_and(|allowed| !allowed.is_empty()), "{problem}");
    }
    let problem = patch(node, "some", "1h").body("3").send().problem(400);
    assert!(problem["detail"].as_str().unwrap().contains("cannot have a body"), "{problem}");
    patch(node, "some", "1h").chunked(&b"3"[..]).send().problem(400);
    patch(node, "some", "1h").chunked(&b""[..]).send().expect(204);

    let seen = second.context();
    for value in ["3", "4"] {
        put(node, "some", value.as_bytes()).context(&seen).send().expect(204);
    }
    let conflict = patch(&cluster[2], "some", "1h").send().problem(409);
    assert_eq!(conflict["siblings"].as_array().map(Vec::len), Some(2), "{conflict}");
    node.object("DELETE", "life", "some").w(3).send().expect(204);
    assert_eq!(patch(&cluster[2], "some", "1h").send().problem(404)["type"], "urn:rondo:problem:deleted");
}

/// A node with a PATCH in progress has the old value in its hands. It must not bring it back.
#[test]
fn a_value_that_was_replaced_or_deleted_meanwhile_stays_so() {
    let cluster = cluster();
    for round in 0..30 {
        let key = format!("race{round}");
        put(&cluster[0], &key, b"old").send().expect(204);
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            for node in cluster.nodes() {
                let (key, done) = (&key, &done);
                scope.spawn(move || {
                    while !done.load(Ordering::Relaxed) {
                        patch(node, key, "1h").send().expect_any(&[204, 404]);
                    }
                });
            }
            for value in [&b"new"[..], b"newer"] {
                cluster[round % 3].object("PUT", "life", &key).header("If-Match", "*").body(value).send().expect(204);
            }
            if round % 2 == 0 {
                cluster[(round + 1) % 3].object("DELETE", "life", &key).header("If-Match", "*").send().expect(204);
            }
            done.store(true, Ordering::Relaxed);
        });
        let left = get(&cluster[(round + 2) % 3], &key);
        match round % 2 {
            0 => assert_eq!(left.status, 404, "{key} came back: {left:?} {}", left.text()),
            _ => assert_eq!((left.status, left.text()), (200, "newer".into()), "{key}: {left:?}"),
        }
    }
}

#[test]
fn a_stale_replica_does_not_hide_the_value() {
    let cluster = Cluster::start(3);
    let lazy = request("PUT", &cluster[0].url("/v1/buckets/life")).body(r#"{"r":1,"w":1}"#);
    lazy.send().expect(200);
    for round in 0..60 {
        let key = format!("k{round}");
        let written = cluster[round % 3].object("PUT", "life", &key).w(2).body("v").send().expect(204);
        let etag = Value::from(written.etag()).to_string();
        patch(&cluster[(round + 1) % 3], &key, "1h").header("If-Match", etag).send().expect(204);
    }
}
