//! A batch that is sent again with its `Idempotency-Key` has the effect of one.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::thread::scope;
use std::time::{Duration, Instant};

use rondo_tests::{Node, for_a_while, request};
use serde_json::{Value, json};

use super::documents::{at, cluster, get};

const BUCKETS: [&str; 3] = ["plain", "docs", "exact"];

/// Sends lines for the key `name`, unless they have a key of their own. An empty `age` is none. Returns the status of each line
/// that succeeds, and the problem of the others.
fn send(node: &Node, (bucket, name): (&str, &str), age: &str, lines: &[Value]) -> Vec<String> {
    let named = |mut line: Value| {
        (line["bucket"], line["key"]) = (bucket.into(), line["key"].as_str().unwrap_or(name).into());
        format!("{line}\n")
    };
    let batch = request("POST", &node.url("/v1/batch")).header("Idempotency-Key", name).header("Idempotency-Age", age);
    let text = batch.body(String::from_iter(lines.iter().cloned().map(named))).send().expect(200).text();
    let shown = |line: Value| match line["error"]["type"].as_str() {
        Some(problem) => problem.rsplit(':').next().unwrap().to_owned(),
        None => line["status"].to_string(),
    };
    text.lines().map(|line| shown(serde_json::from_str(line).unwrap())).collect()
}

fn add(amount: i64) -> Value {
    json!({"op": "add", "add": amount})
}

#[test]
fn no_line_is_carried_out_after_a_later_one() {
    let cluster = cluster();
    let lines = [json!({"op": "get"}), json!({"op": "put", "value": 2, "if_none_match": "*"}), json!({"op": "delete"})];
    for bucket in BUCKETS {
        let (key, path) = ((bucket, "taken"), format!("{bucket}/taken"));
        at(&cluster[0], "PUT", &path).body("1").send().expect(204);
        assert_eq!(send(&cluster[0], key, "", &lines), ["200", "condition-failed", "204"]);
        for (node, age) in cluster.nodes().iter().zip(["", "", "500", "600"]) {
            assert_eq!(send(node, key, age, &lines), ["overtaken", "overtaken", "204"], "{bucket}");
        }
        at(&cluster[2], "GET", &path).send().expect(404);
    }
    let lines = [json!({"op": "add", "add": -3, "min": 0}), json!({"op": "put", "text": "10"}), json!({"op": "get"})];
    assert_eq!(send(&cluster[0], ("exact", "stock"), "", &lines), ["out-of-bounds", "204", "200"]);
    assert_eq!(send(&cluster[1], ("exact", "stock"), "500", &lines), ["overtaken", "204", "200"]);
    assert_eq!(get(&cluster[2], "exact/stock").json(), 10);
}

#[test]
fn more_lines_than_a_key_has_receipts_count_once() {
    let (cluster, lines) = (cluster(), vec![add(1); 140]);
    let began = Instant::now();
    for bucket in ["docs", "exact"] {
        send(&cluster[0], (bucket, "long"), "", &lines[..128]);
    }
    for_a_while(Duration::from_secs(21), "a busy key remembers more than 128 writes for 20 s");
    for bucket in ["docs", "exact"] {
        // The second attempt ends early too.
        send(&cluster[0], (bucket, "long"), "", &lines[..135]);
        // The age must be true: only a line that was forgotten since then may have counted.
        let age = began.elapsed().as_millis().to_string();
        for (node, age) in [(&cluster[1], age.as_str()), (&cluster[2], "")] {
            let mut answers = send(node, (bucket, "long"), age, &lines);
            answers.dedup();
            assert_eq!(answers, ["outcome-forgotten", "200"], "{bucket}");
            assert_eq!(get(&cluster[3], &format!("{bucket}/long")).json(), 140);
        }
    }
}

#[test]
fn the_same_lines_in_another_order_are_refused() {
    let cluster = cluster();
    let other = json!({"op": "add", "add": 1, "key": "moved-too"});
    let refused = json!({"op": "add", "add": 5, "if_match": "1f-2e"});
    for bucket in ["docs", "exact"] {
        let send = |name, lines: [&Value; 2]| send(&cluster[0], (bucket, name), "", &lines.map(Value::clone));
        assert_eq!(send("moved", [&add(1), &other]), ["200"; 2]);
        assert_eq!(send("moved", [&other, &add(1)]), ["idempotency-key-reused"; 2]);
        assert_eq!(send("swapped", [&add(1), &refused]), ["200", "condition-failed"]);
        assert_eq!(send("swapped", [&refused, &add(1)]), ["idempotency-key-reused"; 2]);
        for key in ["moved", "moved-too", "swapped"] {
            assert_eq!(get(&cluster[1], &format!("{bucket}/{key}")).json(), 1);
        }
    }
}

#[test]
fn a_line_that_is_done_can_leave_a_placeholder() {
    let cluster = cluster();
    let line = json!({"op": "add", "add": 1, "bucket": "exact", "key": "rest"});
    let batch = || request("POST", &cluster[0].url("/v1/batch")).header("Idempotency-Key", "rest");
    batch().body(line.to_string()).send().expect(200);
    batch().body(format!("{{\"end\":true}}\n{line}")).send().expect(200);
    assert_eq!(send(&cluster[1], ("exact", "rest"), "", &[add(1), add(1)]), ["200"; 2]);
    assert_eq!(get(&cluster[2], "exact/rest").json(), 2);
}

#[test]
fn a_retry_may_have_another_ttl_but_no_other_siblings() {
    let cluster = cluster();
    for bucket in BUCKETS {
        let put = |query: &str| {
            at(&cluster[0], "PUT", &format!("{bucket}/lease{query}")).header("Idempotency-Key", "lease").body("1")
        };
        let first = put("?ttl=1h").send().expect(204);
        let again = put("?ttl=3590").send().expect(204);
        assert_eq!(again.header("Rondo-Expires"), first.header("Rondo-Expires"), "{bucket}");
    }
    let list = |first: u8| [json!({"op": "put", "siblings": [{"value": first}, {"value": 9}]})];
    let answers = [1, 1, 2].map(|first| send(&cluster[0], ("plain", "list"), "", &list(first)).remove(0));
    assert_eq!(answers, ["204", "204", "idempotency-key-reused"]);
}

#[test]
fn a_line_with_siblings_is_one_write_beside_any_other() {
    let cluster = cluster();
    cluster[0].set_bucket("pairs", &json!({"max_siblings": 2})).expect(200);
    let versions = [json!({"value": {"a": 1}}), json!({"value": {"b": 2}})];
    for (bucket, count) in [("pairs", 2), ("docs", 2), ("exact", 1)] {
        let line = json!({"op": "put", "bucket": bucket, "key": "raced", "siblings": versions[..count]});
        scope(|threads| {
            for node in cluster.nodes() {
                let lines = format!("{line}\n").repeat(10);
                threads.spawn(move || {
                    let answers = request("POST", &node.url("/v1/batch")).body(lines).send().expect(200).text();
                    assert_eq!(answers.matches(r#"{"status":204,"#).count(), 10, "{answers}");
                });
            }
        });
        let answer = request("POST", &cluster[0].url("/v1/batch")).body(line.to_string()).send().expect(200).json();
        let read = at(&cluster[1], "GET", &format!("{bucket}/raced?siblings=json")).send().expect(200);
        assert_eq!(answer["etag"], read.etag(), "{bucket}: {}", read.text());
    }
    assert_eq!(get(&cluster[1], "docs/raced").json(), json!({"a": 1, "b": 2}));
}

#[test]
fn versions_that_are_too_large_for_one_document_leave_it_as_it_was() {
    let cluster = cluster();
    at(&cluster[0], "PUT", "docs/whole").body("1").send().expect(204);
    let half = |name: &str| json!({"value": {name: "x".repeat(3 << 20)}});
    let line = json!({"op": "put", "siblings": [half("a"), half("b")]});
    assert_eq!(send(&cluster[0], ("docs", "whole"), "", &[line]), ["too-large"]);
    assert_eq!(get(&cluster[1], "docs/whole").json(), 1);
}
