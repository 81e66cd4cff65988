//! Edits that depend on the stored value: additions with bounds, JSON Patches, and `If-Match`.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test helpers, and a figure of the manual")]

use std::thread::scope;
use std::time::Duration;

use rondo_tests::{Cluster, Node, Request, eventually, holds, request, rondo};
use serde_json::{Value, json};

use super::documents::{at, cluster, get, problem};

const SOON: Duration = Duration::from_secs(60);

pub(super) fn json_patch(node: &Node, path: &str, patch: &Value) -> Request {
    at(node, "PATCH", path).header("Content-Type", "application/json-patch+json").body(patch.to_string())
}

fn claim(worker: &str) -> Value {
    json!([
        {"op": "add", "path": "/workers/-", "value": worker},
        {"op": "test", "path": "/state", "value": "waiting"},
        {"op": "replace", "path": "/state", "value": "running"},
    ])
}

/// Sends a batch of one line, and returns its result.
pub(super) fn line(node: &Node, path: &str, mut line: Value) -> Value {
    let (bucket, key) = path.split_once('/').unwrap();
    (line["bucket"], line["key"]) = (bucket.into(), key.into());
    request("POST", &node.url("/v1/batch")).body(line.to_string()).send().expect(200).json()
}

#[track_caller]
pub(super) fn check_refused(request: Request, status: u16, cause: &str) {
    let problem = request.send().problem(status);
    assert!(problem["detail"].as_str().unwrap().contains(cause), "{problem}");
}

#[test]
fn sixteen_buyers_get_each_of_a_hundred_items_once() {
    let cluster = &*cluster();
    at(&cluster[0], "PUT", "exact/stock").body("100").send().expect(204);
    let buy_all = |buyer: usize| {
        let buy = || at(&cluster[buyer % 4], "POST", "exact/stock?add=-1&min=0").send().expect_any(&[200, 409]);
        let sales = std::iter::repeat_with(buy).take(101).take_while(|answer| answer.status == 200);
        Vec::from_iter(sales.map(|answer| answer.json().as_i64().unwrap()))
    };
    let mut left: Vec<i64> = scope(|scope| {
        let buyers: [_; 16] = std::array::from_fn(|buyer| scope.spawn(move || buy_all(buyer)));
        buyers.into_iter().flat_map(|buyer| buyer.join().unwrap()).collect()
    });
    left.sort_unstable();
    assert_eq!((&left, get(&cluster[1], "exact/stock").json()), (&Vec::from_iter(0..100), json!(0)));
    println!("{} requests sold an item, and one of each buyer was refused", left.len());
}

#[test]
fn a_sum_out_of_bounds_changes_nothing_and_a_retry_gets_its_first_answer() {
    let cluster = cluster();
    for (path, field) in [("exact/seats", ""), ("exact/hall", "&field=/seats")] {
        let add = |node, query: &str| at(node, "POST", &format!("{path}?add={query}{field}"));
        assert_eq!(problem(add(&cluster[0], "-1&min=0"), 409), "out-of-bounds");
        at(&cluster[1], "GET", path).send().expect(404);
        let first = add(&cluster[0], "2&max=2&ttl=1h").header("Idempotency-Key", "a").send().expect(200);
        for node in cluster.nodes() {
            let again = add(node, "2&max=2&ttl=1h").header("Idempotency-Key", "a").header("Idempotency-Age", 9);
            assert_eq!(again.send().expect(200).text(), "2\n");
            add(node, "2&max=4").header("Idempotency-Key", "a").send().expect(422);
            check_refused(add(node, "1&min=0&max=2&ttl=9h"), 409, "would be 3,");
            check_refused(add(node, "-4&min=-1&keep_ttl"), 409, "would be -2,");
            add(node, "1&max=2").header("If-None-Match", "*").send().expect(412);
        }
        let read = get(&cluster[2], path);
        assert_eq!((read.etag(), read.header("Rondo-Expires")), (first.etag(), first.header("Rondo-Expires")));
    }
    let take = || line(&cluster[0], "exact/seats", json!({"op": "add", "add": -2, "min": 0, "max": 0}));
    assert_eq!(take()["value"], 0);
    assert_eq!(take()["error"]["type"], "urn:rondo:problem:out-of-bounds");
}

#[test]
fn one_worker_claims_a_job_which_keeps_its_ttl_and_metadata() {
    let (cluster, path) = (cluster(), "exact/job");
    let job = r#"{"price":1.10,"state":"waiting","workers":[]}"#;
    at(&cluster[0], "PUT", "exact/job?ttl=1h").header("Rondo-Meta-Of", "ann").body(job).send().expect(204);
    let before = get(&cluster[0], path);
    let claims = |node: &Node, worker: &str| json_patch(node, path, &claim(worker)).header("Idempotency-Key", worker);
    let statuses = scope(|scope| {
        let requests = [0, 1, 2, 3].map(|node| claims(&cluster[node], cluster[node].name()));
        requests.map(|request| scope.spawn(|| request.send().status)).map(|worker| worker.join().unwrap())
    });
    assert_eq!(statuses.iter().filter(|status| **status == 409).count(), 3, "{statuses:?}");
    let winner = cluster[statuses.iter().position(|status| *status == 204).unwrap()].name();
    for node in cluster.nodes() {
        claims(node, winner).header("Idempotency-Age", 9).send().expect(204);
        check_refused(claims(node, "late"), 409, "index 1: its `path` does not have the value");
        json_patch(node, path, &json!([])).context(&before.context()).send().expect(412);
    }
    let after = get(&cluster[1], path);
    assert_eq!(after.text(), format!(r#"{{"price":1.10,"state":"running","workers":["{winner}"]}}"#));
    assert_eq!(after.header("Rondo-Meta-Of"), Some("ann"));
    assert_eq!(after.header("Rondo-Expires"), before.header("Rondo-Expires"));
    let remove = || line(&cluster[0], path, json!({"op": "patch", "json_patch": [{"op": "remove", "path": "/state"}]}));
    assert_eq!(remove()["status"], 204);
    assert_eq!(remove()["error"]["type"], "urn:rondo:problem:patch-failed");
}

#[test]
fn the_limit_of_a_bucket_holds_for_the_result_of_a_json_patch() {
    let cluster = cluster();
    cluster[0].set_bucket("tight", &json!({"mode": "linearizable", "limits": {"value_bytes": 1_000}})).expect(200);
    let value = json!(["x".repeat(600)]);
    at(&cluster[0], "PUT", "tight/k").body(value.to_string()).send().expect(204);
    for (copies, cause) in [(1, "exceed the maximum value size"), (20, "twice the maximum value size")] {
        let patch = json!(vec![json!({"op": "copy", "from": "", "path": "/-"}); copies]);
        cluster.nodes().iter().for_each(|node| check_refused(json_patch(node, "tight/k", &patch), 413, cause));
    }
    assert_eq!(get(&cluster[0], "tight/k").json(), value);
}

#[test]
fn other_buckets_and_bad_input_are_refused_with_the_cause() {
    let cluster = cluster();
    let node = &cluster[0];
    for (path, status) in [("docs/unguarded", 415), ("plain/unguarded", 400)] {
        check_refused(at(node, "POST", &format!("{path}?add=1&max=9")), 400, "linearizable bucket only");
        check_refused(json_patch(node, path, &claim("a")), status, "JSON Patch needs a linearizable bucket");
        assert_eq!(line(node, path, json!({"op": "patch", "json_patch": []}))["status"], status);
        at(node, "GET", path).send().expect(404);
    }
    for (query, name) in [("min=0.5", "min"), ("max=9223372036854775808", "max"), ("min=2&max=1", "min")] {
        assert_eq!(at(node, "POST", &format!("exact/bad?add=1&{query}")).send().problem(400)["parameter"], name);
    }
    check_refused(json_patch(node, "exact/bad", &json!({"a": 1})), 400, "an array of operations");
    check_refused(json_patch(node, "exact/bad", &claim("a")), 409, "the key has no value");
}

#[test]
fn bounds_and_json_patches_wait_for_the_upgrade() {
    let cluster =
        Cluster::builder(3).env("RONDO_UPGRADE__HOLD", true).env("RONDO_UPGRADE__FOUNDING_VERSION", 7).start();
    cluster.make_linearizable("exact");
    let node = &cluster[0];
    let (add, patch) = (|| at(node, "POST", "exact/n?add=1&max=1"), || json_patch(node, "exact/n", &json!([])));
    check_refused(add(), 400, "upgrade");
    check_refused(patch(), 415, "upgrade");
    cluster.settled(&[0, 1, 2], "healthy");
    rondo(["upgrade", "finish", "--endpoint", &node.url("")]).run().expect(0);
    assert_eq!(add().send().expect(200).text(), "1\n");
    patch().send().expect(204);
}

#[test]
fn no_write_with_if_match_brings_back_a_session_that_has_ended() {
    let cluster = cluster();
    cluster[0].set_bucket("last", &json!({"conflict": "lww"})).expect(200);
    let buckets = [("docs", true), ("exact", true), ("plain", false), ("last", false)];
    for (bucket, _) in buckets {
        at(&cluster[0], "PUT", &format!("{bucket}/session-expired?ttl=1")).body("{}").send().expect(204);
        at(&cluster[0], "PUT", &format!("{bucket}/session-deleted")).body("{}").send().expect(204);
        at(&cluster[1], "DELETE", &format!("{bucket}/session-deleted")).send().expect(204);
    }
    for ((bucket, can_edit), end) in
        buckets.into_iter().flat_map(|it| ["never", "deleted", "expired"].map(|end| (it, end)))
    {
        let path = &format!("{bucket}/session-{end}");
        eventually(SOON, path, || holds(at(&cluster[0], "GET", path).send().status == 404, String::new));
        let refused = if can_edit { 412 } else { 400 };
        for node in cluster.nodes() {
            let write = |method, query| at(node, method, &format!("{path}?ttl=1h{query}")).header("If-Match", "*");
            write("PUT", "").body("{}").send().expect(412);
            write("PATCH", "").body(r#"{"a":1}"#).send().expect(refused);
            write("POST", "&add=1").send().expect(refused);
            write("POST", "&add=1&field=/n").header("Idempotency-Key", "a").send().expect(refused);
            write("PATCH", "").send().expect(if bucket == "docs" { 412 } else { 404 });
            assert_eq!(line(node, path, json!({"op": "patch", "value": {}, "if_match": "*"}))["status"], refused);
            assert_eq!(line(node, path, json!({"op": "add", "add": 1, "if_match": "*"}))["status"], refused);
            at(node, "GET", path).send().expect(404);
        }
    }
}

#[test]
fn a_field_that_is_missing_can_be_set_with_the_etag_of_its_404() {
    let cluster = cluster();
    for path in ["docs/lacking", "exact/lacking", "plain/lacking"] {
        at(&cluster[0], "PUT", path).body("{}").send().expect(204);
        let etag = at(&cluster[1], "GET", &format!("{path}?field=/a")).send().expect(404).etag();
        assert_eq!(line(&cluster[2], path, json!({"op": "get", "field": "/a"}))["etag"], etag);
        for status in [204, 412] {
            at(&cluster[3], "PUT", path)
                .header("If-Match", format!("\"{etag}\""))
                .body(r#"{"a":1}"#)
                .send()
                .expect(status);
        }
    }
}

#[test]
fn if_match_on_a_read_follows_rfc_9110() {
    let cluster = cluster();
    for path in ["docs/matched", "exact/matched", "plain/matched"] {
        let read = |method, etags: &str| at(&cluster[1], method, path).header("If-Match", etags);
        read("GET", "*").send().expect(404);
        let put = |value| format!("\"{}\"", at(&cluster[0], "PUT", path).body(value).send().expect(204).etag());
        let (old, new) = (put("10"), put("20"));
        for (etags, status) in [("*", 200), (&format!("{old}, {new}"), 200), (&old, 412), (&format!("W/{new}"), 412)] {
            for method in ["GET", "HEAD"] {
                assert_eq!(read(method, etags).send().expect(status).header("ETag"), Some(&*new));
            }
        }
        for (name, value, status) in [("If-None-Match", &*new, 304), ("Range", "bytes=0-0", 206)] {
            read("GET", &new).header(name, value).send().expect(status);
            read("GET", &old).header(name, value).send().expect(412);
        }
    }
}

#[test]
fn an_addition_accepts_r_as_every_request_does() {
    let cluster = cluster();
    assert_eq!(at(&cluster[0], "POST", "docs/levels?add=1&r=quorum&w=quorum").send().expect(200).text(), "1\n");
}
