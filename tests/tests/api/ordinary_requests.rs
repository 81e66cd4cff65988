//! Requests as people send them without the manual: plain JSON, ETags as they were received, and a retried POST.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use rondo_tests::{Node, Request, request};
use serde_json::{Value, json};

use super::documents::{at, cluster};
use super::transactions::{line, results};

const ROUTES: [&str; 2] = ["batch", "transaction"];
const BUCKETS: [&str; 3] = ["plain", "docs", "exact"];

fn post(node: &Node, route: &str, body: &impl ToString) -> Request {
    request("POST", &node.url(&format!("/v1/{route}"))).body(body.to_string())
}

/// The result of one operation, or the problem of its transaction.
fn one(node: &Node, route: &str, operation: &Value) -> Value {
    post(node, route, operation).send().json()
}

#[test]
fn operations_may_be_an_array_or_indented_objects_of_any_default_type() {
    let cluster = cluster();
    let node = &cluster[0];
    for route in ROUTES {
        let paths = ["a", "b"].map(|key| format!("exact/json-{route}-{key}"));
        let [a, b] = paths.each_ref().map(|path| line("add", path, json!({"add": 1})));
        let array = format!("{:#}", json!([a, b]));
        for truncated in [array.trim_end_matches(']'), &format!("{a}{{")] {
            let problem = post(node, route, &truncated).send().problem(400);
            assert!(problem["detail"].as_str().unwrap().contains("truncated"), "{problem}");
        }
        let form = post(node, route, &array).header("Origin", "https://other.example");
        form.header("Content-Type", "text/plain").send().problem(415);

        let answer = post(node, route, &array).header("Content-Type", "application/json").send().expect(200);
        assert_eq!(answer.header("Content-Type"), Some("application/json"));
        assert_eq!([&answer.json()[0]["value"], &answer.json()[1]["value"]], [1; 2]);
        for (sum, body, content_type) in [
            (2, format!("{a}{b}"), "application/x-www-form-urlencoded"),
            (3, format!("{a:#}\n{b:#}"), "text/plain;charset=UTF-8"),
        ] {
            let lines = results(post(node, route, &body).header("Content-Type", content_type));
            assert_eq!([&lines[0]["value"], &lines[1]["value"]], [sum; 2]);
        }
    }
}

#[test]
fn a_streamed_array_is_json_whatever_the_size_of_its_results() {
    let cluster = cluster();
    let large = "x\n".repeat(50_000);
    at(&cluster[0], "PUT", "plain/array-large").body(&*large).send().expect(204);
    let get = line("get", "plain/array-large", json!({}));
    let answer = one(&cluster[0], "batch", &json!([get, get, 7, 7, get]));
    let statuses = Vec::from_iter(answer.as_array().unwrap().iter().map(|result| &result["status"]));
    assert_eq!(statuses, [200, 200, 400, 400, 200]);
    assert_eq!(answer[4]["text"], large);
    assert_eq!(one(&cluster[0], "batch", &json!([])), json!([]));
}

#[test]
fn an_etag_from_json_works_in_every_header() {
    let cluster = cluster();
    let node = &cluster[0];
    for bucket in BUCKETS {
        let with = |method, name, etag: &str| at(node, method, &format!("{bucket}/bare-etag")).header(name, etag);
        with("PUT", "If-None-Match", "absent").body("{}").send().problem(412);
        with("PUT", "If-Match", "absent").body("{}").send().expect(204);
        let listing = node.get(&format!("/v1/kv/{bucket}?prefix=bare-etag")).json();
        let etag = listing["items"][0]["etag"].as_str().unwrap();
        with("GET", "If-None-Match", etag).send().expect(304);
        with("GET", "If-Match", etag).send().expect(200);
        with("GET", "If-Match", "absent").send().problem(412);
        with("GET", "If-Range", etag).header("Range", "bytes=0-0").send().expect(206);
        with("PUT", "If-Match", etag).body(r#"{"a":1}"#).send().expect(204);
        with("DELETE", "If-Match", etag).send().problem(412);
        with("DELETE", "If-Match", "undefined").send().problem(400);
    }
}

#[test]
fn the_etag_of_a_missing_key_matches_only_a_missing_key() {
    let cluster = cluster();
    let node = &cluster[1];
    for (route, bucket) in [("batch", "plain"), ("batch", "docs"), ("batch", "exact"), ("transaction", "exact")] {
        let path = format!("{bucket}/absent-{route}");
        let get = line("get", &path, json!({}));
        for state in ["never written", "deleted"] {
            let etag = one(node, route, &get)["etag"].take();
            let put = line("put", &path, json!({"value": {}, "if_match": etag}));
            let delete = line("delete", &path, json!({"if_match": etag}));
            let statuses = [&delete, &put, &put, &delete].map(|write| one(node, route, write)["status"].take());
            assert_eq!(statuses, [204, 204, 412, 412], "{path}, {state}");
            at(node, "DELETE", &path).send().expect(204);
        }
        let released = post(node, route, &get).header("User-Agent", "rondo/0.4.0").send().json();
        assert_eq!((&released["status"], released.get("etag")), (&json!(404), None));
    }
}

#[test]
fn an_empty_condition_is_a_warning_or_in_a_strict_bucket_a_refusal() {
    let cluster = cluster();
    let node = &cluster[0];
    let properties = json!({"mode": "linearizable", "strict": true}).to_string();
    request("PUT", &node.url("/v1/buckets/strict-conditions")).body(properties).send().expect(200);
    for route in ROUTES {
        for field in ["if_match", "if_none_match", "if_fields", "context"] {
            let put = |path| line("put", path, json!({"value": 1, field: null}));
            let warned = post(node, route, &put("exact/null")).send();
            assert_eq!(warned.json()["status"], 204);
            assert!(warned.header("Rondo-Warning").unwrap().starts_with(&format!("empty-condition: {field} ")));
            assert_eq!(one(node, route, &put("strict-conditions/null"))["status"], 400);
        }
        let guarded = line("put", "exact/null", json!({"value": 1, "if_match": "*", "if_none_match": null}));
        assert_eq!(post(node, route, &guarded).send().expect(200).header("Rondo-Warning"), None);
    }
    let put = |path| at(node, "PUT", path).context("").body("1").send();
    assert!(put("exact/null").expect(204).header("Rondo-Warning").is_some());
    assert_eq!(put("plain/null").expect(204).header("Rondo-Warning"), None);
    assert_eq!(put("strict-conditions/null").problem(400)["parameter"], "Rondo-Context");
}

#[test]
fn a_retried_post_creates_one_key_and_undoes_nothing() {
    let cluster = cluster();
    for target in BUCKETS.into_iter().chain(["plain?quorum=sloppy", "docs?quorum=sloppy"]) {
        let create = |node: usize, body: &str| {
            at(&cluster[node], "POST", target).header("Idempotency-Key", target).body(body).send()
        };
        let first = create(0, r#"{"a":1}"#).expect(201);
        let url = cluster[0].url(first.header("Location").unwrap());
        create(1, r#"{"a":7}"#).problem(422);
        request("PUT", &url).body(r#"{"a":2}"#).send().expect(204);
        let retry = create(2, r#"{"a":1}"#).expect(201);
        assert_eq!(retry.header("Location"), first.header("Location"));
        assert_eq!(request("GET", &url).send().expect(200).json(), json!({"a": 2}), "{target}");
    }
}
