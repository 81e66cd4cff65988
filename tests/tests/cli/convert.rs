//! `rondo bucket convert`. The simulator has the failures of nodes (`tests/sim/src/run/conversions.rs`).

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::sync::Arc;
use std::time::{Duration, Instant};

use rondo_tests::watcher::Watcher;
use rondo_tests::{Answer, Cluster, Node, Output, Shared, eventually, holds, request, rondo};
use serde_json::json;

static CLUSTER: Shared = Shared::new();

fn cluster() -> Arc<Cluster> {
    CLUSTER.get(|| Cluster::start(3))
}

fn convert(node: &Node, line: &str) -> Output {
    rondo(["bucket", "convert"].into_iter().chain(line.split(' '))).env("RONDO_ENDPOINT", node.url("")).run()
}

fn send(node: &Node, method: &str, path: &str, body: &str) -> Answer {
    request(method, &node.url(&format!("/v1/kv/{path}"))).header("Content-Type", "application/json").body(body).send()
}

#[test]
fn a_bucket_goes_through_every_kind_and_keeps_what_it_has() {
    let cluster = cluster();
    let node = &cluster[0];
    let properties = json!({"indexes": {"city": ["/city"]}, "ttl": "1d", "quota": "1GB", "max_siblings": 7});
    node.set_bucket("users", &properties).expect(200);
    let put = request("PUT", &node.url("/v1/kv/users/ann?ttl=1h")).header("Rondo-Meta-By", "bob");
    put.header("Content-Type", "application/json").body(r#"{"city":"Oslo"}"#).send().expect(204);
    send(node, "PUT", "users/for-ever?ttl=none", "1").expect(204);
    send(node, "PUT", "users/gone", "1").expect(204);
    send(node, "DELETE", "users/gone", "").expect(204);

    // The errors lead to the command.
    let patch = send(node, "PATCH", "users/ann", r#"{"age":7}"#).problem(400);
    assert!(patch["detail"].to_string().contains("rondo bucket convert users conflict=merge"), "{patch}");
    let set = node.set_bucket("users", &json!({"mode": "linearizable"})).problem(409);
    assert!(set["detail"].to_string().contains("rondo bucket convert users mode=linearizable"), "{set}");

    convert(node, "users mode=linearizable").expect(1).says(&["2 keys", "503", "max_siblings", "--yes"]);
    assert_eq!(node.get("/v1/buckets/users").json()["mode"], "eventual");

    let first = node.get("/v1/kv/users/ann").expect(200);
    let mut etags = vec![first.etag()];
    for kind in ["conflict=merge", "mode=linearizable", "n=2", "conflict=lww", "conflict=siblings"] {
        assert!(convert(node, &format!("users {kind} --yes")).expect(0).text().contains("is converted"));
        assert!(convert(node, &format!("users {kind}")).expect(0).text().contains("already has"));

        let now = cluster[1].get("/v1/kv/users/ann").expect(200);
        assert_eq!(now.text(), first.text(), "{kind}");
        for name in ["Rondo-Expires", "Rondo-Meta-By", "Content-Type"] {
            assert_eq!(now.header(name).unwrap(), first.header(name).unwrap(), "{kind}");
        }
        assert_eq!(node.get("/v1/kv/users/for-ever").expect(200).header("Rondo-Expires"), None, "{kind}");
        node.get("/v1/kv/users/gone").expect(404);
        assert!(node.get("/v1/kv/users?index=city&eq=Oslo").expect(200).text().contains("ann"), "{kind}");

        for etag in &etags {
            node.object("PUT", "users", "ann").header("If-Match", etag).body("{}").send().problem(412);
        }
        etags.push(now.etag());
    }

    let after = node.get("/v1/buckets/users").json();
    assert_eq!((&after["ttl"], &after["quota"]), (&json!(86_400), &json!(1_000_000_000)));
    assert!(!node.get("/v1/buckets").text().contains("rondo."), "the copies are hidden, and nothing is a late write");
}

#[test]
fn keys_that_cannot_be_converted_are_named_and_nothing_changes() {
    let cluster = cluster();
    let node = &cluster[0];
    node.set_bucket("mixed", &json!({"blind_put": "sibling"})).expect(200);
    for (key, value) in [("fine", "1"), ("text", "no JSON"), ("twice", "1"), ("twice", "2")] {
        node.object("PUT", "mixed", key).body(value).send().expect(204);
    }
    let etag = node.get("/v1/kv/mixed/fine").etag();

    let named = ["2 keys", r#""text": it cannot be a JSON document"#, r#""twice": it has 2 siblings"#];
    convert(node, "mixed conflict=merge --yes").expect(6).says(&named);
    convert(node, "mixed mode=linearizable --yes").expect(6).says(&["1 key of", "twice"]);
    convert(node, "mixed n=2 --yes").expect(6).says(&["rondo bucket set mixed n=2"]);
    convert(node, "mixed ttl=1h --yes").expect(1).says(&["only n, mode and conflict"]);
    convert(node, "mixed consistent=true --yes").expect(1).says(&["mode=linearizable"]);
    convert(node, "mixed merge").expect(2).says(&["conflict=merge"]);

    // Such a key may also be written after the check.
    let url = node.url("/v1/buckets/mixed/conversion");
    request("POST", &url).body(r#"{"conflict":"merge"}"#).send().expect(202);
    let status = eventually(Duration::from_secs(30), "the end of the conversion", || {
        let status = request("GET", &url).send().json();
        holds(status["running"].is_null(), || status.to_string()).map(|()| status)
    });
    assert_eq!(status["kind"], "conflict=siblings n=3");
    assert!(status["failure"].to_string().contains("text"), "{status}");
    assert_eq!(node.get("/v1/kv/mixed/fine").expect(200).etag(), etag);
}

#[test]
fn watchers_get_a_gap() {
    let cluster = cluster();
    let node = &cluster[0];
    for (bucket, properties) in [("watched", json!({})), ("followed", json!({"keep_changes": "1h"}))] {
        node.set_bucket(bucket, &properties).expect(200);
        let before = Watcher::start(node, bucket, None);
        send(node, "PUT", &format!("{bucket}/a"), "1").expect(204);
        let last = before.next();

        convert(node, &format!("{bucket} mode=linearizable --yes")).expect(0);
        send(node, "PUT", &format!("{bucket}/b"), "2").expect(204);
        assert!(before.events.iter().all(|event| event.kind == "gap"), "the stream ends without the new writes");

        let after = Watcher::start(&cluster[1], bucket, Some(&last.id));
        assert_eq!(after.next().kind, "gap", "{bucket}");
        send(node, "PUT", &format!("{bucket}/c"), "3").expect(204);
        after.until(["c".to_owned()]);
    }
}

#[test]
fn a_retry_from_before_does_not_count_twice() {
    let cluster = cluster();
    let node = &cluster[0];
    cluster.make_linearizable("counters");
    let add =
        |node: &Node| request("POST", &node.url("/v1/kv/counters/visits?add=1")).header("Idempotency-Key", "once");
    add(node).send().expect(200);

    for kind in ["n=2", "conflict=merge"] {
        convert(node, &format!("counters {kind} --yes")).expect(0);
        for node in cluster.nodes() {
            for retry in [add(node), add(node).header("Idempotency-Age", "60000")] {
                assert_eq!(retry.send().problem(503)["type"], "urn:rondo:problem:outcome-forgotten", "{kind}");
            }
        }
        assert_eq!(node.get("/v1/kv/counters/visits").text(), "1");
    }
}

#[test]
fn a_retried_put_is_recognised_with_any_content_type() {
    let cluster = cluster();
    let node = &cluster[0];
    let put = |key: &str, id: &str, value: &str| {
        node.object("PUT", "typed", key).header("Content-Type", "text/plain").header("Idempotency-Key", id).body(value)
    };

    for kind in ["conflict=merge", "mode=linearizable"] {
        put("replaced", kind, "1").send().expect(204);
        send(node, "PUT", "typed/replaced", "2").expect(204);
        put("deleted", kind, "1").send().expect(204);
        send(node, "DELETE", "typed/deleted", "").expect(204);
        convert(node, &format!("typed {kind} --yes")).expect(0);

        for key in ["replaced", "deleted"] {
            let refusal = put(key, kind, "1").send().problem(503);
            assert_eq!(refusal["type"], "urn:rondo:problem:outcome-forgotten", "{key}, {kind}");
        }
        assert_eq!(node.get("/v1/kv/typed/replaced").text(), "2");
        node.get("/v1/kv/typed/deleted").expect(404);
    }
}

#[test]
fn a_w_above_the_new_n_matters_only_if_it_stays() {
    let cluster = cluster();
    let node = &cluster[0];
    node.set_bucket("wide", &json!({"w": 3})).expect(200);
    send(node, "PUT", "wide/k", "1").expect(204);

    convert(node, "wide conflict=merge n=2 --yes").expect(1).says(&["w", "rondo bucket set"]);
    convert(node, "wide mode=linearizable n=2 --yes").expect(0);
}

#[test]
fn a_new_replica_refuses_a_retry_from_before_it_was_one() {
    let cluster = cluster();
    for (bucket, kind) in [("to-documents", "conflict=merge n=3"), ("to-registers", "n=3")] {
        cluster[0].set_bucket(bucket, &json!({"mode": "linearizable", "n": 1})).expect(200);
        let paths = Vec::from_iter((0..12).map(|key| format!("/v1/kv/{bucket}/{key}")));
        let add = |node: &Node, path: &str| {
            request("POST", &node.url(&format!("{path}?add=1"))).header("Idempotency-Key", "once")
        };

        let first_sent = Instant::now();
        for path in &paths {
            add(&cluster[0], path).send().expect(200);
        }
        convert(&cluster[0], &format!("{bucket} {kind} --yes")).expect(0);

        for path in &paths {
            for node in cluster.nodes() {
                add(node, path).send().problem(503);
                add(node, path).header("Idempotency-Age", first_sent.elapsed().as_millis() + 1).send().problem(503);
            }
            assert_eq!(cluster[0].get(path).text(), "1");
        }
    }
}

#[test]
fn the_command_ends_when_a_higher_n_has_its_replicas() {
    let cluster = Cluster::start(4);
    let node = &cluster[0];
    cluster.make_linearizable("locks");
    send(node, "PUT", "locks/k", "1").expect(204);

    convert(node, "locks n=5 --yes").expect(0).says(&["4 replicas", "no room for more"]);

    let replicas = node.get("/v1/replicas/locks/k").expect(200).json();
    assert_eq!(replicas["replicas"].as_array().unwrap().len(), 4, "{replicas}");
    assert_eq!(node.get("/v1/buckets/locks/conversion").json()["pending_partitions"], 0);
}

#[test]
fn a_conversion_that_would_not_fit_is_refused() {
    let mut cluster = Cluster::for_faults(1).start();
    send(&cluster[0], "PUT", "b/k", "1").expect(204);
    cluster[0].variable("RONDO_DISK__COPY_MARGIN_BYTES", &(1_u64 << 50).to_string());
    cluster[0].restart();

    convert(&cluster[0], "b conflict=merge --yes").expect(6).says(&["would not fit", "--ignore-space"]);
    convert(&cluster[0], "b conflict=merge --yes --ignore-space").expect(0);
    assert_eq!(cluster[0].get("/v1/kv/b/k").text(), "1");
}

#[test]
fn a_full_disk_is_named_as_the_cause() {
    let mut cluster = Cluster::for_faults(3).start();
    send(&cluster[0], "PUT", "b/k?w=all", "1").expect(204);
    cluster[2].variable("RONDO_DISK__RESERVE_BYTES", &(1_u64 << 50).to_string());
    cluster[2].restart();
    eventually(Duration::from_secs(60), "all members serve", || {
        let plan = convert(&cluster[0], "b conflict=merge --plan --ignore-space");
        if plan.code == 0 { Ok(()) } else { Err(plan.stderr) }
    });

    let undone = convert(&cluster[0], "b conflict=merge --yes --ignore-space");
    undone.expect(7).says(&["was undone", "the disk of n3 is full"]);
    assert_eq!(cluster[0].get("/v1/kv/b/k").text(), "1");
}
