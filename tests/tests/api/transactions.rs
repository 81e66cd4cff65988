//! `POST /v1/transaction`: its lines, its answers and its limits.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::scope;
use std::time::Duration;

use rondo_tests::{Cluster, Node, Request, advice, eventually, for_a_while, holds, request, rondo, ticks};
use serde_json::{Value, json};

use super::documents::{at, cluster, get};

const SOON: Duration = Duration::from_secs(60);

/// A line on the key in `path`, which begins with the bucket.
pub(crate) fn line(op: &str, path: &str, mut fields: Value) -> Value {
    let (bucket, key) = path.split_once('/').unwrap();
    (fields["op"], fields["bucket"], fields["key"]) = (op.into(), bucket.into(), key.into());
    fields
}

pub(crate) fn transaction(node: &Node, lines: &[Value]) -> Request {
    let body: String = lines.iter().map(|line| format!("\n{line}\n")).collect();
    request("POST", &node.url("/v1/transaction?timeout=50s")).body(body).patience(SOON)
}

#[track_caller]
pub(crate) fn results(request: Request) -> Vec<Value> {
    request.send().expect(200).text().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

pub(crate) fn transfer(from: &str, to: &str, amount: i64) -> [Value; 2] {
    [line("add", from, json!({"add": -amount, "min": 0})), line("add", to, json!({"add": amount}))]
}

/// Checks that the transaction has changed nothing because of this line. Returns the problem.
#[track_caller]
fn refused(request: Request, status: u16, name: &str, line: Option<usize>) -> Value {
    let problem = request.send().problem(status);
    assert_eq!(problem["type"], format!("urn:rondo:problem:{name}"), "{problem}");
    assert_eq!((&problem["line"], &problem["outcome"]), (&json!(line), &json!("not-applied")), "{problem}");
    problem
}

#[test]
fn each_line_is_answered_like_a_request_of_its_own() {
    let cluster = cluster();
    for key in ["patched", "steps", "deleted", "checked"] {
        at(&cluster[0], "PUT", &format!("exact/all-{key}")).body(r#"{"a":1}"#).send().expect(204);
    }
    let written = results(transaction(
        &cluster[1],
        &[
            line(
                "put",
                "exact/all-put",
                json!({"text": "t", "meta": {"by": "ann"}, "ttl": "1h", "if_none_match": "*"}),
            ),
            line("add", "exact/all-sum", json!({"add": 5})),
            line("patch", "exact/all-patched", json!({"value": {"b": 2}})),
            line("patch", "exact/all-steps", json!({"json_patch": [{"op": "replace", "path": "/a", "value": 3}]})),
            line("delete", "exact/all-deleted", json!({"if_match": "*"})),
            line("check", "exact/all-checked", json!({"if_fields": {"/a": 1}})),
        ],
    ));
    assert_eq!(Vec::from_iter(written.iter().map(|line| line["status"].clone())), [204, 200, 204, 204, 204, 204]);
    assert_eq!(written[1]["value"], 5);
    assert_eq!(written[5], json!({"status": 204, "bucket": "exact", "key": "all-checked"}));
    let gets =
        ["put", "sum", "patched", "steps", "deleted"].map(|key| line("get", &format!("exact/all-{key}"), json!({})));
    let read = results(transaction(&cluster[2], &gets));
    for (read, written) in read.iter().zip(&written) {
        let etag = written["etag"].as_str().unwrap_or("absent");
        assert_eq!((&read["key"], &read["etag"]), (&written["key"], &json!(etag)), "{read}");
    }
    assert_eq!((&read[0]["text"], &read[0]["metadata"]["by"]), (&json!("t"), &json!("ann")));
    assert_eq!((read[0]["expires"].is_string(), &read[4]["status"]), (true, &json!(404)));
    assert_eq!(get(&cluster[3], "exact/all-patched").json(), json!({"a": 1, "b": 2}));
    let fields = [("steps", "/a"), ("patched", "/c")];
    let fields = fields.map(|(key, field)| line("get", &format!("exact/all-{key}"), json!({"field": field})));
    let fields = results(transaction(&cluster[3], &fields));
    assert_eq!((&fields[0]["value"], &fields[1]["status"]), (&json!(3), &json!(404)));
    // The contexts of writes and of reads work as conditions, once.
    for (key, result) in [("put", &written[0]), ("sum", &read[1]), ("deleted", &written[4])] {
        let put = [line("put", &format!("exact/all-{key}"), json!({"text": "1", "context": result["context"]}))];
        results(transaction(&cluster[0], &put));
        refused(transaction(&cluster[0], &put), 412, "condition-failed", Some(1));
    }
}

#[test]
fn a_refusal_names_its_line_and_changes_nothing() {
    let cluster = cluster();
    let etag = at(&cluster[0], "PUT", "exact/no-m").body("5").send().expect(204).etag();
    // The other key comes before and after the refused one, so that each is the primary once.
    for other in ["exact/no-a", "exact/no-z"] {
        for (op, fields, status, name) in [
            ("add", json!({"add": -6, "min": 0}), 409, "out-of-bounds"),
            ("patch", json!({"json_patch": [{"op": "test", "path": "", "value": 6}]}), 409, "patch-failed"),
            ("check", json!({"if_none_match": "*"}), 412, "condition-failed"),
            ("delete", json!({"if_match": "a-1"}), 412, "condition-failed"),
            ("put", json!({"text": "x", "expires": "2020-01-01T00:00:00Z"}), 412, "condition-failed"),
        ] {
            let lines = [line("put", other, json!({"text": "x"})), line(op, "exact/no-m", fields)];
            let problem = refused(transaction(&cluster[1], &lines), status, name, Some(2));
            assert_eq!((&problem["bucket"], &problem["key"]), (&json!("exact"), &json!("no-m")));
            assert!(problem["detail"].as_str().unwrap().starts_with("line 2: "), "{problem}");
            assert_eq!(problem["etag"] == etag.trim_matches('"'), status == 412, "{problem}");
            at(&cluster[2], "GET", other).send().expect(404);
        }
    }
    assert_eq!(get(&cluster[3], "exact/no-m").etag(), etag);
}

#[test]
fn a_key_that_a_refused_transaction_would_have_created_is_not_reported_as_deleted() {
    let cluster = cluster();
    let lines = [
        line("put", "exact/unmade-a", json!({"value": 1})),
        line("add", "exact/unmade-b", json!({"add": -1, "min": 0})),
    ];
    refused(transaction(&cluster[0], &lines), 409, "out-of-bounds", Some(2));
    let problem = at(&cluster[1], "GET", "exact/unmade-a").send().problem(404);
    assert_eq!(problem["type"], "urn:rondo:problem:no-such-key");
}

#[test]
fn a_refusal_names_the_first_line_that_fails_whatever_the_order_of_the_keys() {
    let cluster = cluster();
    for key in ["a", "b", "c"] {
        at(&cluster[0], "PUT", &format!("exact/first-{key}")).body("0").send().expect(204);
    }
    for keys in [["a", "b", "c"], ["a", "c", "b"], ["b", "a", "c"], ["b", "c", "a"], ["c", "a", "b"], ["c", "b", "a"]] {
        let [free, job, account] = keys.map(|key| format!("exact/first-{key}"));
        let passes = line("add", &free, json!({"add": 1}));
        let is_done = line("put", &job, json!({"value": 1, "if_none_match": "*"}));
        let is_short = line("add", &account, json!({"add": -1, "min": 0}));
        let lines = [passes.clone(), is_done.clone(), is_short.clone()];
        refused(transaction(&cluster[1], &lines), 412, "condition-failed", Some(2));
        refused(transaction(&cluster[2], &[is_short, passes, is_done]), 409, "out-of-bounds", Some(1));
        assert_eq!(get(&cluster[3], &free).text(), "0");
    }
}

#[test]
fn a_number_that_was_json_stays_json_after_an_addition() {
    let cluster = cluster();
    for (key, sent, kept) in [
        ("json", "application/json", "application/json"),
        ("suffix", "application/count+json; v=2", "application/count+json; v=2"),
        ("bytes", "application/octet-stream", "text/plain"),
    ] {
        let path = format!("exact/typed-{key}");
        at(&cluster[0], "PUT", &path).header("Content-Type", sent).body("10").send().expect(204);
        for query in ["add=1", "add=1&ttl=1h&keep_ttl"] {
            at(&cluster[1], "POST", &format!("{path}?{query}")).send().expect(200);
            assert_eq!(get(&cluster[2], &path).header("Content-Type"), Some(kept), "{query}");
        }
        results(transaction(&cluster[2], &[line("add", &path, json!({"add": 1}))]));
        let read = get(&cluster[3], &path);
        assert_eq!((read.header("Content-Type"), &*read.text()), (Some(kept), "13"));
    }
}

#[test]
fn what_no_transaction_can_do_is_refused_before_it_begins() {
    let cluster = cluster();
    let (node, put) =
        (&cluster[0], |key: &str, text: &str| line("put", &format!("exact/bad-{key}"), json!({"text": text})));
    for (second, name, cause) in [
        (put("first", "y"), "bad-request", "same key"),
        (line("put", "docs/bad", json!({"value": {}})), "bad-request", "eventual bucket"),
        (line("check", "exact/bad", json!({})), "bad-request", "a check needs"),
        (line("check", "exact/bad", json!({"if_match": "*", "text": "x"})), "bad-parameter", "not on a check"),
        (line("get", "exact/bad", json!({"if_match": "*"})), "bad-parameter", "not on a get"),
        (line("put", "exact/bad", json!({"siblings": [{"text": "x"}]})), "bad-parameter", "in a batch only"),
        (line("put", "exact/bad", json!({"text": "x", "etag": "0-1", "context": "x"})), "bad-parameter", "if_match"),
        (line("put", "exact/bad", json!({"text": "x", "w": "each-quorum"})), "bad-parameter", "w: "),
        (line("delete", "exact/bad", json!({"context": "x"})), "bad-context", "context"),
        (line("copy", "exact/bad", json!({})), "bad-parameter", "check"),
        (json!({"end": true}), "bad-request", "end"),
        (json!([]), "bad-request", "JSON object"),
    ] {
        let problem = refused(transaction(node, &[put("first", "x"), second]), 400, name, Some(2));
        assert!(problem["detail"].as_str().unwrap().contains(cause), "{problem}");
    }
    let mixed = transaction(node, &[put("first", "x"), line("get", "exact/bad", json!({}))]).send().problem(400);
    assert!(mixed["detail"].as_str().unwrap().contains("cannot mix get"), "{mixed}");
    refused(transaction(node, &[]), 400, "bad-request", None);
    refused(transaction(node, &[put("first", "x")]).w(1), 400, "bad-parameter", None);
    refused(transaction(node, &[put("first", "x")]).header("Content-Type", "text/csv"), 415, "media-type", None);
    let many = Vec::from_iter((0..101).map(|key| put(&key.to_string(), "x")));
    refused(transaction(node, &many), 413, "too-large", None);
    let large = "x".repeat((2 << 20) + 1);
    transaction(node, &[put("first", &large), put("second", &large)]).send().problem(413);
    at(node, "GET", "exact/bad-first").send().expect(404);
    assert_eq!(results(transaction(node, &many[..100])).len(), 100);
    let in_batch = super::guarded_edits::line(node, "exact/bad", json!({"op": "check", "if_match": "*"}));
    assert_eq!(in_batch["error"]["parameter"], "op");
}

#[test]
fn a_retry_counts_once_at_any_node() {
    let cluster = cluster();
    at(&cluster[0], "PUT", "exact/once-ann").body("30").send().expect(204);
    let send =
        |node, to, amount| transaction(node, &transfer("exact/once-ann", to, amount)).header("Idempotency-Key", "t-7");
    let first = results(send(&cluster[0], "exact/once-bob", 30));
    let shown = |results: &[Value]| Vec::from_iter(results.iter().map(|it| [it["value"].clone(), it["etag"].clone()]));
    for node in cluster.nodes() {
        assert_eq!(shown(&results(send(node, "exact/once-bob", 30))), shown(&first));
        assert_eq!(shown(&results(send(node, "exact/once-bob", 30).header("Idempotency-Age", 900))), shown(&first));
    }
    // The first line is the same in the second case.
    refused(send(&cluster[1], "exact/once-bob", 0), 422, "idempotency-key-reused", Some(1));
    refused(send(&cluster[1], "exact/once-eve", 30), 422, "idempotency-key-reused", Some(1));
    assert_eq!(["ann", "bob"].map(|key| get(&cluster[2], &format!("exact/once-{key}")).text()), ["0", "30"]);
}

#[test]
fn a_sale_that_is_retried_after_the_stock_has_forgotten_it_is_replayed() {
    let cluster = cluster();
    let stocks = ["exact/sale-a", "exact/sale-z"];
    let sell_from = |stock: &str, order: &str| {
        let guard = line("put", &format!("exact/sale-of-{stock}-{order}"), json!({"value": 1, "if_none_match": "*"}));
        let lines = [line("add", stock, json!({"add": -1, "min": 0})), guard];
        transaction(&cluster[1], &lines).header("Idempotency-Key", order)
    };
    for stock in stocks {
        at(&cluster[0], "PUT", stock).body("2").send().expect(204);
        assert_eq!(sell_from(stock, "first").send().expect(200).header("Idempotency-Replayed"), None);
        for number in 0..130 {
            at(&cluster[0], "POST", &format!("{stock}?add=0")).header("Idempotency-Key", number).send().expect(200);
        }
    }
    for_a_while(Duration::from_secs(21), "a busy key remembers more than 128 writes for 20 s");
    for stock in stocks {
        let sell = |order: &str| sell_from(stock, order);
        results(sell("second").header("Idempotency-Age", 20_000));
        for retry in [sell("first"), sell("first").header("Idempotency-Age", 20_000)] {
            assert_eq!(retry.send().expect(200).header("Idempotency-Replayed"), Some("true"));
        }
        refused(sell("third").header("Idempotency-Age", 20_000), 409, "out-of-bounds", Some(1));
        assert_eq!(get(&cluster[2], stock).text(), "0");
    }
}

#[test]
fn conflicts_are_no_errors_and_each_read_has_the_same_sum() {
    let cluster = &*cluster();
    let accounts = ["exact/sum-a", "exact/sum-b", "exact/sum-c"];
    results(transaction(&cluster[0], &accounts.map(|account| line("add", account, json!({"add": 100})))));
    let client = |number: usize| {
        for _ in 0..5 {
            results(transaction(
                &cluster[number],
                &transfer(accounts[number], accounts[(number + 1) % 3], number as i64),
            ));
            let read = results(transaction(&cluster[3], &accounts.map(|account| line("get", account, json!({})))));
            assert_eq!(read.iter().map(|it| it["text"].as_str().unwrap().parse::<i64>().unwrap()).sum::<i64>(), 300);
        }
    };
    scope(|scope| (0..3).for_each(|number| drop(scope.spawn(move || client(number)))));
    assert_eq!(accounts.map(|account| get(&cluster[0], account).text()), ["110", "95", "95"]);
}

#[test]
fn transactions_begin_with_cluster_version_9_and_are_counted() {
    let held = Cluster::builder(1).env("RONDO_UPGRADE__HOLD", true);
    let cluster = held.env("RONDO_UPGRADE__FOUNDING_VERSION", 8).start();
    let node = &cluster[0];
    cluster.make_linearizable("exact");
    let add = || transaction(node, &[line("add", "exact/k", json!({"add": 1, "max": 1}))]);
    assert!(refused(add(), 400, "bad-request", None)["detail"].as_str().unwrap().contains("cluster version 9"));
    rondo(["upgrade", "finish", "--endpoint", &cluster.endpoints()]).run().expect(0);
    results(add());
    refused(add(), 409, "out-of-bounds", Some(1));
    results(transaction(node, &[line("get", "exact/k", json!({}))]));
    for result in ["committed", "refused", "read"] {
        assert_eq!(node.metric(&format!("rondo_transactions_total{{result=\"{result}\"}}")), 1.0, "{result}");
    }
    assert_eq!(node.metric(r#"rondo_http_requests_total{operation="transaction",status="200"}"#), 2.0);
}

#[test]
fn an_intent_whose_primary_is_out_of_reach_is_reported_until_that_is_back() {
    let cluster = &Cluster::for_faults(2).start();
    cluster[0].set_bucket("single", &json!({"mode": "linearizable", "n": 1})).expect(200);
    let key_on = |node: &Node, prefix: &str| {
        let replica = |key: &String| node.get(&format!("/v1/ring?bucket=single&key={key}")).json()["owners"][0].take();
        let key = (0..100).map(|number| format!("{prefix}{number}")).find(|key| replica(key)["name"] == node.name());
        format!("single/{}", key.unwrap())
    };
    let lines = transfer(&key_on(&cluster[1], "a"), &key_on(&cluster[0], "b"), -1);
    let stopped = AtomicBool::new(false);
    scope(|scope| {
        scope.spawn(|| {
            let began = std::time::Instant::now();
            while !stopped.load(Ordering::Relaxed) && began.elapsed() < 2 * SOON {
                drop(transaction(&cluster[1], &lines).try_send());
            }
        });
        // The node of the primary is frozen again and again, until that happens between two steps.
        eventually(2 * SOON, "an intent without its coordinator", || {
            cluster[1].resume();
            cluster[1].get("/livez");
            cluster[1].pause();
            // The metric is that of the last sweep, so it can still show an intent that has gone.
            let looks = ticks(40, Duration::from_millis(500)).map(|_| cluster[0].get("/metrics").text());
            let mut looks =
                looks.enumerate().take_while(|(look, page)| *look < 3 || page.contains("\nrondo_intents 1"));
            holds(looks.any(|(_, page)| page.contains("\nrondo_intents_stuck 1")), String::new)
        });
        stopped.store(true, Ordering::Relaxed);
        advice::says(&cluster[0], "transactions are stuck in 1 key on");
        cluster[1].resume();
    });
    eventually(SOON, "the end of the intent", || holds(cluster[0].metric("rondo_intents") == 0.0, String::new));
}
