//! Batches: many operations in one request. Each line gets the answer that its own request would have got.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use rondo_tests::{Answer, Cluster, Node, Shared, request};
use serde_json::{Value, json};

static CLUSTER: Shared = Shared::new();

fn cluster() -> Arc<Cluster> {
    CLUSTER.get(|| Cluster::start(3))
}

fn send(node: &Node, body: impl Into<Vec<u8>>) -> Answer {
    request("POST", &node.url("/v1/batch")).header("Content-Type", "application/x-ndjson").body(body).send()
}

#[track_caller]
fn lines(node: &Node, lines: &[Value]) -> Vec<Value> {
    let body: String = lines.iter().map(|line| format!("{line}\n")).collect();
    let answer = send(node, body).expect(200);
    assert_eq!(answer.header("Content-Type"), Some("application/x-ndjson"));
    let answers: Vec<Value> = answer.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(answers.len(), lines.len(), "{}", answer.text());
    answers
}

fn put(key: &str, value: &Value) -> Value {
    json!({"op": "put", "bucket": "batch", "key": key, "value": value})
}

fn get(key: &str) -> Value {
    json!({"op": "get", "bucket": "batch", "key": key})
}

fn statuses(answers: &[Value]) -> Vec<u64> {
    answers.iter().map(|answer| answer["status"].as_u64().unwrap()).collect()
}

#[test]
fn lines_do_what_their_requests_do_in_their_order() {
    let cluster = cluster();
    let answers = lines(
        &cluster[0],
        &[
            put("v", &json!({"n": 1})),
            json!({"op": "put", "bucket": "batch", "key": "t", "text": "hi\n", "w": "all"}),
            json!({"op": "put", "bucket": "batch", "key": "b", "base64": "/wA=", "w": 3}),
            get("v"),
            json!({"op": "get", "bucket": "batch", "key": "t", "r": 1}),
            json!({"op": "get", "bucket": "batch", "key": "b", "r": "all"}),
            put("v", &Value::Null),
            get("v"),
            json!({"op": "delete", "bucket": "batch", "key": "v"}),
            get("v"),
            get("never"),
        ],
    );
    assert_eq!(statuses(&answers), [204, 204, 204, 200, 200, 200, 204, 200, 204, 404, 404], "{answers:?}");
    assert_eq!((&answers[3]["value"], &answers[3]["content_type"]), (&json!({"n": 1}), &json!("application/json")));
    assert_eq!((&answers[3]["etag"], &answers[3]["key"]), (&answers[0]["etag"], &json!("v")));
    assert_eq!((&answers[4]["text"], &answers[4]["content_type"]), (&json!("hi\n"), &json!("text/plain")));
    assert_eq!((&answers[5]["base64"], &answers[5]["bucket"]), (&json!("/wA="), &json!("batch")));
    assert!(answers[7].as_object().unwrap().contains_key("value") && answers[7]["value"].is_null(), "{}", answers[7]);
    assert_eq!(answers[9]["error"]["type"], "urn:rondo:problem:deleted");
    assert!(answers[9]["context"].is_string() && answers[10]["context"].is_string());
    // An ordinary request reads what a batch wrote.
    assert_eq!(cluster[1].object("GET", "batch", "t").send().expect(200).etag(), answers[1]["etag"].as_str().unwrap());
}

/// `ETAG` and `CONTEXT` stand for those of the key.
#[test]
fn an_option_means_the_same_in_a_line_and_in_a_plain_request() {
    let cluster = cluster();
    let long = "x".repeat(1_025);
    let options: [(_, _, _, &[_]); 15] = [
        ("get", "Rondo-R", "r", &[("1", 200), ("all", 200), ("0", 400), ("most", 400)]),
        ("get", "Rondo-Context", "context", &[("CONTEXT", 200), ("forged", 400)]),
        ("get", "If-None-Match", "if_none_match", &[("ETAG", 304), ("1f-2e", 200), ("a\"b", 400)]),
        ("get", "If-Match", "if_match", &[("ETAG", 200), ("*", 200), ("1f-2e", 412), ("a b", 400)]),
        ("get", "Rondo-Ttl", "ttl", &[("60", 400)]),
        ("put", "Rondo-W", "w", &[("3", 204), ("quorum", 204), ("4", 400)]),
        ("put", "Rondo-Ttl", "ttl", &[("1h", 204), ("0", 400), ("250ms", 400)]),
        ("put", "Rondo-Context", "context", &[("CONTEXT", 204), ("forged", 400)]),
        ("put", "If-Match", "if_match", &[("ETAG", 204), ("*", 204), ("1f-2e", 412), ("a b", 400)]),
        ("put", "If-None-Match", "if_none_match", &[("*", 412), ("1f-2e", 400)]),
        ("put", "Content-Type", "content_type", &[("a/b", 204), (long.as_str(), 400)]),
        ("delete", "Rondo-W", "w", &[("all", 204), ("some", 400)]),
        ("delete", "If-Match", "if_match", &[("ETAG", 204), ("1f-2e", 412)]),
        ("delete", "If-None-Match", "if_none_match", &[("*", 400)]),
        ("delete", "Rondo-Ttl", "ttl", &[("60", 400)]),
    ];
    for (op, header, field, values) in options {
        for &(value, status) in values {
            compare(&cluster[0], op, (header, field), value, status);
        }
    }
}

/// Sends an option in a line and in a plain request, for two keys with the same history.
#[track_caller]
fn compare(node: &Node, op: &str, (header, field): (&str, &str), value: &str, status: u16) {
    let shown = format!("{op} with {field} {value:.20}");
    let [line_key, plain_key] = ["line", "plain"].map(|kind| format!("{kind}: {shown}"));
    let [of_line, of_plain] = [&line_key, &plain_key].map(|key| {
        let old = node.object("PUT", "options", key).w(3).body("old").send().expect(204);
        value.replace("ETAG", &old.etag()).replace("CONTEXT", &old.context())
    });
    let mut line = json!({"op": op, "bucket": "options", "key": line_key, field: of_line});
    let mut plain = node.object(&op.to_uppercase(), "options", &plain_key);
    if op == "put" {
        line["text"] = json!("new");
        plain = plain.body("new");
    }
    let is_etag = header.starts_with("If-") && value != "*";
    let plain = plain.header(header, if is_etag { format!("\"{of_plain}\"") } else { of_plain }).send().expect(status);
    let line = lines(node, &[line]).remove(0);
    assert_eq!(line["status"], status, "{shown}: {line}");
    if status >= 400 {
        let (line, plain) = (&line["error"], plain.json());
        for member in ["type", "value", "allowed", "outcome"] {
            assert_eq!(line[member], plain[member], "{member} of {shown}: {line} {plain}");
        }
        assert_eq!(line["parameter"] == field, plain["parameter"] == header, "{shown}: {line} {plain}");
    }
    let [left, expected] = [&line_key, &plain_key].map(|key| {
        let left = node.object("GET", "options", key).r(3).send();
        let text = if left.status == 200 { left.text() } else { String::new() };
        let content_type = left.header("Content-Type").filter(|_| field == "content_type").map(str::to_owned);
        (left.status, text, content_type, left.header("Rondo-Expires").is_some())
    });
    assert_eq!(left, expected, "{shown}");
}

/// Each kind of error is beside a good line. The good lines keep their order and their answers.
#[test]
fn a_bad_line_spoils_no_other() {
    let cluster = cluster();
    let node = &cluster[1];
    let big = "x".repeat((4 << 20) + 1);
    let first = node.object("PUT", "batch", "sib").w(3).body("1").send().expect(204);
    for (node, value) in cluster.nodes().iter().zip(["2", "3"]) {
        node.object("PUT", "batch", "sib").w(3).context(&first.context()).body(value).send().expect(204);
    }
    let bad = [
        (json!({"op": "copy", "bucket": "batch", "key": "k"}), 400, Some("op")),
        (json!({"op": "get", "bucket": "a b", "key": "k"}), 400, Some("bucket")),
        (json!({"op": "get", "bucket": "batch", "key": ""}), 400, Some("key")),
        (json!({"op": "get", "bucket": "batch", "key": "k".repeat(1_025)}), 414, None),
        (json!({"op": "get", "bucket": "batch", "key": "k", "r": 4}), 400, Some("r")),
        (json!({"op": "put", "bucket": "batch", "key": "k", "text": "x", "w": "most"}), 400, Some("w")),
        (json!({"op": "put", "bucket": "batch", "key": "k"}), 400, Some("value")),
        (json!({"op": "put", "bucket": "batch", "key": "k", "text": "x", "value": 1}), 400, Some("value")),
        (json!({"op": "put", "bucket": "batch", "key": "k", "base64": "?"}), 400, Some("base64")),
        (json!({"op": "put", "bucket": "batch", "key": "k", "text": "x", "context": "forged"}), 400, Some("context")),
        (json!({"op": "delete", "bucket": "batch", "key": "k", "ttl": 60}), 400, Some("ttl")),
        (json!({"op": "get", "bucket": "batch", "key": "k", "value": 1}), 400, Some("value")),
        (json!({"op": "put", "bucket": "batch", "key": "k", "text": big}), 413, None),
        (json!({"op": "get", "bucket": "batch", "key": "k", "colour": "red"}), 400, None),
        (json!({"op": "get", "bucket": "batch"}), 400, None),
        (json!([1]), 400, None),
        (get("sib"), 409, None),
    ];
    let mut sent = Vec::new();
    for (index, (line, ..)) in bad.iter().enumerate() {
        sent.extend([line.clone(), put(&format!("well{index}"), &json!(index))]);
    }
    let mut answers = lines(node, &sent);
    for (index, (line, status, parameter)) in bad.iter().enumerate() {
        let (answer, well) = (&answers[2 * index], &answers[2 * index + 1]);
        assert_eq!(answer["status"], *status, "{answer}");
        assert_eq!(answer["error"]["status"], *status, "{answer}");
        assert_eq!(answer["error"]["parameter"].as_str(), *parameter, "{answer}");
        if line["key"].is_string() && line["colour"].is_null() {
            assert_eq!(answer["key"], line["key"]);
        }
        assert_eq!((&well["status"], &well["key"]), (&json!(204), &json!(format!("well{index}"))));
    }
    let conflict = answers.swap_remove(sent.len() - 2);
    assert_eq!(conflict["siblings"].as_array().unwrap().len(), 2, "{conflict}");
    let resolved = json!({"op": "put", "bucket": "batch", "key": "sib", "text": "4", "context": conflict["context"]});
    assert_eq!(statuses(&lines(node, &[resolved, get("sib")])), [204, 200]);
    assert_eq!(node.object("GET", "batch", "k").send().status, 404, "a refused line wrote something");
}

#[test]
fn lines_on_one_key_are_carried_out_one_after_the_other() {
    let cluster = cluster();
    let writes: Vec<Value> = (0..200).map(|n| put("counter", &json!(n))).collect();
    let mut sent = writes.clone();
    sent.push(get("counter"));
    let answers = lines(&cluster[2], &sent);
    assert!(answers[..200].iter().all(|answer| answer["status"] == 204));
    assert_eq!((&answers[200]["status"], &answers[200]["value"]), (&json!(200), &json!(199)));
}

/// Lines this far apart are in progress together only in a batch that has become wide.
#[test]
fn a_long_batch_of_small_writes_keeps_the_order_of_each_key() {
    const KEYS: usize = 100;
    const ROUNDS: usize = 4;
    let cluster = cluster();
    let key = |number: usize| format!("wide-{}", number % KEYS);
    let puts = (0..ROUNDS * KEYS).map(|number| put(&key(number), &json!(number / KEYS)));
    let sent = Vec::from_iter(puts.chain((0..KEYS).map(|number| get(&key(number)))));
    let answers = lines(&cluster[0], &sent);
    assert!(answers.iter().zip(&sent).all(|(answer, line)| answer["key"] == line["key"]));
    assert_eq!(statuses(&answers[..ROUNDS * KEYS]), [204; ROUNDS * KEYS]);
    for read in &answers[ROUNDS * KEYS..] {
        assert_eq!(read["value"], ROUNDS - 1, "{read}");
    }
}

/// The new keys make the batch wide. The lines after them are turned away for their old values, and get a second turn.
#[test]
fn a_long_batch_with_a_key_replaces_large_values_once() {
    let cluster = Cluster::start(4);
    let key = |number: usize| number.to_string();
    let old = json!("x".repeat(20_000));
    assert_eq!(statuses(&lines(&cluster[0], &Vec::from_iter((100..200).map(|n| put(&key(n), &old))))), [204; 100]);
    let body: String = (0..200).map(|number| format!("{}\n", put(&key(number), &json!(number)))).collect();
    let send = |node: &Node| {
        let sent = request("POST", &node.url("/v1/batch")).header("Idempotency-Key", "wide").body(body.clone());
        Vec::from_iter(sent.send().expect(200).text().lines().map(|line| serde_json::from_str::<Value>(line).unwrap()))
    };
    let (first, again) = (send(&cluster[0]), send(&cluster[1]));
    assert_eq!([statuses(&first), statuses(&again)], [[204; 200]; 2]);
    let reads = lines(&cluster[2], &Vec::from_iter((0..200).map(|number| get(&key(number)))));
    for (number, read) in reads.iter().enumerate() {
        assert_eq!(read["value"], number);
        assert_eq!([&first[number]["etag"], &again[number]["etag"]], [&read["etag"]; 2]);
    }
}

#[test]
fn a_long_batch_needs_no_more_of_the_limit_on_requests_than_a_short_one() {
    let cluster = Cluster::builder(1).env("RONDO_N", 1).env("RONDO_LIMITS__REQUESTS_IN_FLIGHT", 33).start();
    let sent = Vec::from_iter((0..300).map(|number| put(&number.to_string(), &json!(number))));
    assert_eq!(statuses(&lines(&cluster[0], &sent)), [204; 300]);
    assert!(cluster[0].metric("rondo_http_refusals_total{reason=\"requests\"}") < 1.0);
}

#[test]
fn a_batch_has_limits() {
    let cluster = cluster();
    let node = &cluster[0];
    let empty = send(node, "").expect(200);
    assert!(empty.body.is_empty());
    assert!(send(node, "\n \r\n").expect(200).body.is_empty());
    let line = format!("{}\n", put("many", &json!(1)));
    let problem = send(node, line.repeat(10_001)).problem(413);
    assert!(problem["detail"].as_str().unwrap().contains("10000 lines"), "{problem}");
    let problem = send(node, vec![b' '; (64 << 20) + 1]).problem(413);
    assert!(problem["detail"].as_str().unwrap().contains("67108864"), "{problem}");
    assert_eq!(node.object("GET", "batch", "many").send().status, 404, "a refused batch wrote something");
    let reads: String = (0..10_000).map(|n| format!("{}\n", get(&format!("no{n}")))).collect();
    assert_eq!(send(node, reads).expect(200).text().lines().count(), 10_000);

    let batch =
        |name: &str, value: &str| request("POST", &node.url("/v1/batch")).header(name, value).body(line.clone()).send();
    batch("Content-Type", "text/csv").problem(415);
    assert_eq!(batch("Rondo-W", "1").problem(400)["parameter"], "Rondo-W");
    assert_eq!(request("POST", &node.url("/v1/batch?w=1")).send().problem(400)["parameter"], "w");
    assert_eq!(request("GET", &node.url("/v1/batch")).send().expect(405).header("Allow"), Some("POST"));
}

/// A client that repeats a batch because it got no answer leaves one version for each line.
#[test]
fn a_repeated_batch_is_the_same_writes() {
    let cluster = cluster();
    let line = |key: &str| format!("{}\n", json!({"op": "put", "bucket": "again", "key": key, "text": key}));
    let properties = request("PUT", &cluster[0].url("/v1/buckets/again")).body(r#"{"blind_put":"sibling"}"#);
    properties.send().expect(200);
    let twice = |name: Option<&str>, key: &str| {
        for node in [&cluster[0], &cluster[1]] {
            let sent = request("POST", &node.url("/v1/batch")).body(line(key) + &line(&format!("{key}2")));
            let sent = name.into_iter().fold(sent, |sent, name| sent.header("Idempotency-Key", name));
            sent.send().expect(200);
        }
        cluster[2].object("GET", "again", key).r(3).send().status
    };
    rondo_tests::eventually(std::time::Duration::from_secs(10), "the property on every node", || {
        let seen = cluster[1].get("/v1/buckets/again").json();
        rondo_tests::holds(seen["blind_put"] == "sibling", || seen.to_string())
    });
    assert_eq!(twice(Some("run-7"), "named"), 200);
    assert_eq!(twice(None, "nameless"), 409);
}

#[test]
fn a_repeated_line_with_siblings_and_its_context_replace_no_later_write() {
    let cluster = cluster();
    cluster.make_linearizable("again-registers");
    for (kind, count) in [("siblings", 1), ("siblings", 2), ("lww", 2), ("merge", 1), ("merge", 2), ("registers", 1)] {
        let (bucket, key) = (format!("again-{kind}"), format!("k{count}"));
        if kind != "registers" {
            cluster[0].set_bucket(&bucket, &json!({"conflict": kind})).expect(200);
        }
        let ask = |method, query: &str| request(method, &cluster[1].url(&format!("/v1/kv/{bucket}/{key}{query}")));
        let versions = &[json!({"value": {"one": 1}}), json!({"value": {"two": 2}})][..count];
        let line = json!({"op": "put", "bucket": bucket, "key": key, "siblings": versions});
        let attempt = |name: &str| {
            let batch = request("POST", &cluster[0].url("/v1/batch")).header("Content-Type", "application/x-ndjson");
            let answer = batch.header("Idempotency-Key", name).body(line.to_string()).send().expect(200).json();
            assert_eq!(answer["status"], 204, "{kind}: {answer}");
            answer
        };
        let put_after =
            |answer: &Value| ask("PUT", "").context(answer["context"].as_str().unwrap()).body(r#"{"new":3}"#);

        ask("PUT", "").body(r#"{"old":0,"one":1}"#).send().expect(204);
        put_after(&attempt("once")).send().expect(204);
        assert_eq!(ask("GET", "").send().expect(200).json(), json!({"new": 3}), "{kind}");

        ask("PUT", "").body(r#"{"old":0,"one":1}"#).send().expect(204);
        attempt("twice");
        put_after(&attempt("twice")).send().expect(204);
        assert_eq!(ask("GET", "").send().expect(200).json(), json!({"new": 3}), "{kind}");

        let first = attempt("overtaken");
        ask("PUT", "").body(r#"{"later":4}"#).send().expect(204);
        let again = attempt("overtaken");
        assert_eq!(again["etag"], first["etag"], "{kind}");
        assert_eq!(ask("GET", "").send().expect(200).json(), json!({"later": 4}), "{kind}");
        put_after(&again).send().expect(if kind == "registers" { 412 } else { 204 });
        let shown = ask("GET", "?siblings=json").send().expect(200);
        assert!(kind == "lww" || shown.text().contains("later"), "{kind}: {}", shown.text());
    }
}

#[test]
fn a_line_with_siblings_that_its_bucket_cannot_keep_writes_nothing() {
    let cluster = cluster();
    cluster.make_linearizable("whole-registers");
    cluster[0].set_bucket("whole-merge", &json!({"conflict": "merge"})).expect(200);
    for bucket in ["whole-registers", "whole-merge"] {
        let line = json!({"op": "put", "bucket": bucket, "key": "k", "siblings": [{"value": {}}, {"text": "no JSON"}]});
        let answers = lines(&cluster[0], &[line, json!({"op": "get", "bucket": bucket, "key": "k"})]);
        assert_eq!(statuses(&answers), [400, 404], "{answers:?}");
    }
}

/// An earlier `expires` in the retry stands for the time that has passed.
#[test]
fn a_line_with_siblings_is_recognised_after_one_of_its_versions_has_expired() {
    let cluster = cluster();
    let this_year = 1970 + UNIX_EPOCH.elapsed().unwrap().as_secs() / (365 * 24 * 60 * 60);
    for expiring in 0..3 {
        let key = format!("expiring-{expiring}");
        let attempt = |expires: &str| {
            let mut versions = ["a", "b", "c"].map(|text| json!({"text": text}));
            versions[expiring]["expires"] = json!(expires);
            let line = json!({"op": "put", "bucket": "batch", "key": key, "siblings": versions});
            let batch = request("POST", &cluster[0].url("/v1/batch")).header("Content-Type", "application/x-ndjson");
            let answer = batch.header("Idempotency-Key", &key).body(line.to_string()).send().expect(200).json();
            assert_eq!(answer["status"], 204, "{answer}");
        };
        attempt(&format!("{}-01-01T00:00:00Z", this_year + 2));
        assert_eq!(statuses(&lines(&cluster[0], &[put(&key, &json!("later"))])), [204]);
        attempt("2020-01-01T00:00:00Z");
        assert_eq!(lines(&cluster[0], &[get(&key)])[0]["value"], "later", "{key}");
    }
}
