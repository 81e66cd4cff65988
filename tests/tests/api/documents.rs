//! Documents that merge, and edits of JSON in linearizable buckets.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::sync::Arc;
use std::thread::scope;
use std::time::Duration;

use rondo_tests::{Answer, Cluster, Node, Request, Shared, eventually, holds, request, rondo};
use serde_json::{Value, json};

/// `docs` merges, and `exact` is linearizable.
pub(super) fn cluster() -> Arc<Cluster> {
    static SHARED: Shared = Shared::new();
    SHARED.get(|| {
        let cluster = Cluster::start(4);
        cluster[0].set_bucket("docs", &json!({"conflict": "merge"})).expect(200);
        cluster.make_linearizable("exact");
        cluster
    })
}

pub(super) fn at(node: &Node, method: &str, path: &str) -> Request {
    request(method, &node.url(&format!("/v1/kv/{path}")))
}

pub(super) fn get(node: &Node, path: &str) -> Answer {
    at(node, "GET", path).send().expect(200)
}

pub(super) fn problem(request: Request, status: u16) -> String {
    request.send().problem(status)["type"].as_str().unwrap().rsplit(':').next().unwrap().to_owned()
}

#[test]
fn the_examples_of_rfc_7396_hold_through_any_node() {
    let cluster = cluster();
    let cases = [
        [r#"{"a":"b"}"#, r#"{"a":"c"}"#, r#"{"a":"c"}"#],
        [r#"{"a":"b"}"#, r#"{"b":"c"}"#, r#"{"a":"b","b":"c"}"#],
        [r#"{"a":"b"}"#, r#"{"a":null}"#, "{}"],
        [r#"{"a":"b","b":"c"}"#, r#"{"a":null}"#, r#"{"b":"c"}"#],
        [r#"{"a":["b"]}"#, r#"{"a":"c"}"#, r#"{"a":"c"}"#],
        [r#"{"a":"c"}"#, r#"{"a":["b"]}"#, r#"{"a":["b"]}"#],
        [r#"{"a":{"b":"c"}}"#, r#"{"a":{"b":"d","c":null}}"#, r#"{"a":{"b":"d"}}"#],
        [r#"{"a":[{"b":"c"}]}"#, r#"{"a":[1]}"#, r#"{"a":[1]}"#],
        [r#"["a","b"]"#, r#"["c","d"]"#, r#"["c","d"]"#],
        [r#"{"a":"b"}"#, r#"["c"]"#, r#"["c"]"#],
        [r#"{"a":"foo"}"#, "null", "null"],
        [r#"{"a":"foo"}"#, r#""bar""#, r#""bar""#],
        [r#"{"e":null}"#, r#"{"a":1}"#, r#"{"a":1,"e":null}"#],
        ["[1,2]", r#"{"a":"b","c":null}"#, r#"{"a":"b"}"#],
        ["{}", r#"{"a":{"bb":{"ccc":null}}}"#, r#"{"a":{"bb":{}}}"#],
        [
            r#"{"z": 1.10, "": [ {"b":1e400, "a":"\u00e9"} ]}"#,
            r#"{"a\u0000/":{}}"#,
            r#"{"":[{"a":"é","b":1e400}],"a\u0000/":{},"z":1.10}"#,
        ],
    ];
    for path in ["docs/rfc", "exact/rfc"] {
        for (turn, [before, patch, after]) in cases.into_iter().enumerate() {
            at(&cluster[turn % 4], "PUT", path).body(before).send().expect(204);
            at(&cluster[(turn + 1) % 4], "PATCH", path).body(patch).send().expect(204);
            let read = get(&cluster[(turn + 2) % 4], path);
            assert_eq!((&*read.text(), read.header("Rondo-Conflicts")), (after, None), "{path}: {before} with {patch}");
        }
    }
}

#[test]
fn concurrent_patches_and_increments_all_count() {
    let cluster = cluster();
    for path in ["docs/busy", "exact/busy"] {
        scope(|scope| {
            for node in cluster.nodes() {
                scope.spawn(move || {
                    for turn in 0..10 {
                        let patch = json!({"set": {format!("{}-{turn}", node.name()): true}}).to_string();
                        at(node, "PATCH", path).body(patch).send().expect(204);
                        at(node, "POST", &format!("{path}?add=2&field=/a~1b/n")).send().expect(200);
                    }
                });
            }
        });
        assert_eq!(get(&cluster[0], &format!("{path}?field=/set")).json().as_object().unwrap().len(), 40);
        for node in cluster.nodes() {
            let add = at(node, "POST", &format!("{path}?add=1&field=/a~1b/n")).header("Idempotency-Key", "once");
            assert_eq!(add.send().expect(200).text(), "81\n");
        }
        assert_eq!(problem(at(&cluster[0], "POST", &format!("{path}?add=1&field=/set")), 409), "not-a-number");
        assert_eq!(problem(at(&cluster[0], "GET", &format!("{path}?field=/none")), 404), "no-such-field");
    }
}

#[test]
fn a_context_replaces_only_what_its_client_has_seen_and_changed() {
    let (cluster, path) = (cluster(), "docs/cart");
    at(&cluster[0], "PUT", path).body(r#"{"tea":1,"jam":1,"egg":1,"note":"a"}"#).send().expect(204);
    at(&cluster[0], "POST", "docs/cart?add=100&field=/views").send().expect(200);
    let seen = get(&cluster[1], path).context();
    at(&cluster[2], "PATCH", path).body(r#"{"tea":null,"jam":2,"note":"b","new":1}"#).send().expect(204);
    at(&cluster[0], "POST", "docs/cart?add=5&field=/views").send().expect(200);
    at(&cluster[3], "PUT", path).context(&seen).body(r#"{"tea":1,"jam":1,"note":"c","views":100}"#).send().expect(204);
    let both = get(&cluster[0], "docs/cart?conflicts=true");
    let value = json!({"jam": 2, "new": 1, "note": "c", "views": 105});
    assert_eq!(both.json(), json!({"value": value, "conflicts": {"/note": ["b"]}}));
    assert_eq!(both.header("Rondo-Conflicts"), Some("1"));
    at(&cluster[1], "DELETE", path).context(&seen).send().expect(204);
    assert_eq!(get(&cluster[2], path).json(), json!({"jam": 2, "new": 1, "note": "c", "views": 5}));
    let etag = format!("\"{}\"", get(&cluster[2], path).etag().trim_matches('"'));
    at(&cluster[3], "DELETE", path).header("If-Match", etag).send().expect(204);
    at(&cluster[0], "GET", path).send().problem(404);
    at(&cluster[0], "PATCH", "docs/cart?ttl=60").send().problem(404);
}

/// The hashes of the two balances are equal in their lower 32 bits.
#[test]
fn a_put_with_a_context_writes_a_value_whose_hash_resembles_the_old_one() {
    let (cluster, path) = (cluster(), "docs/account");
    let put = |balance: u32| at(&cluster[1], "PUT", path).body(json!({"balance": balance}).to_string());
    for (is_from_a_read, is_replaced) in [(true, false), (true, true), (false, false), (false, true)] {
        let written = put(102_278).send().expect(204);
        let context = if is_from_a_read { get(&cluster[0], path).context() } else { written.context() };
        if is_replaced {
            at(&cluster[2], "PATCH", path).body(r#"{"balance":null}"#).send().expect(204);
        }
        put(164_210).context(&context).send().expect(204);
        assert_eq!(get(&cluster[3], path).json(), json!({"balance": 164_210}), "{is_from_a_read}, {is_replaced}");
    }
}

#[test]
fn a_save_stores_a_removed_object_whole_and_takes_no_spelling_for_a_change() {
    let (cluster, path) = (cluster(), "docs/saved");
    at(&cluster[0], "PUT", path).body(r#"{"tea":{"count":1,"price":3},"rate":0.50}"#).send().expect(204);
    let seen = get(&cluster[1], path).context();
    let saved = json!({"tea": {"count": 2, "price": 3}, "rate": 0.5});
    let save = || at(&cluster[2], "PUT", path).context(&seen).body(saved.to_string()).send().expect(204);
    at(&cluster[3], "PATCH", path).body(r#"{"tea":null,"rate":1}"#).send().expect(204);
    save();
    assert_eq!(get(&cluster[0], path).json(), json!({"tea": saved["tea"], "rate": 1}));
    at(&cluster[3], "DELETE", path).send().expect(204);
    save();
    assert_eq!(get(&cluster[0], path).json(), saved);
}

#[test]
fn a_reset_is_exact_or_refused() {
    let (cluster, path) = (cluster(), "docs/usage");
    let add = |node: &Node, field: usize| at(node, "POST", &format!("{path}?add=1&field=/c{field}")).send().expect(200);
    let add_all = || Vec::from_iter((0..12).flat_map(|field| cluster.nodes().iter().map(move |node| add(node, field))));
    let counters = |value: u32| Value::from_iter((0..12).map(|field| (format!("c{field}"), value)));
    let (without_totals, read) = (add_all().pop().unwrap().context(), get(&cluster[0], path).context());
    add_all();
    let reset = |node: &Node, context: &str| at(node, "PUT", path).context(context).body(counters(0).to_string());
    for node in cluster.nodes() {
        assert_eq!(problem(reset(node, &without_totals), 409), "context-too-old");
    }
    reset(&cluster[1], &read).send().expect(204);
    assert_eq!(get(&cluster[2], path).json(), counters(4));
}

/// D1. The two replicas run in turns, so that one lets the documents expire and the other renews them.
#[test]
fn every_answer_passes_on_what_its_client_saw_before_a_document_was_made_anew() {
    let mut cluster = Cluster::start(2);
    cluster[0].set_bucket("docs", &json!({"conflict": "merge", "n": 2})).expect(200);
    let ask = |node: &Node, method, key: &str, query: &str| at(node, method, &format!("docs/{key}?{query}"));
    let keys = ["read", "refusal", "write"];
    let first = keys.map(|key| {
        ask(&cluster[0], "PUT", key, "ttl=1h&w=all").body(r#"{"seen":1}"#).send().expect(204);
        let context = get(&cluster[0], &format!("docs/{key}")).context();
        ask(&cluster[0], "PATCH", key, "w=all").body(r#"{"unseen":2}"#).send().expect(204);
        context
    });
    let await_status = |node: &Node, key, status| {
        let has_it = || holds(ask(node, "GET", key, "r=1").send().status == status, String::new);
        eventually(Duration::from_secs(30), &format!("the status {status} of {key}"), has_it);
    };
    cluster[0].terminate();
    let anew = |key| ask(&cluster[1], "PATCH", key, "w=1").body(r#"{"new":true}"#);
    for key in keys {
        ask(&cluster[1], "PATCH", key, "ttl=1s&w=1").send().expect(204);
        await_status(&cluster[1], key, 404);
        anew(key).send().expect(204);
    }
    let read = |key, context: &str| ask(&cluster[1], "GET", key, "r=1").context(context);
    let answers = [
        read("read", &first[0]).send().expect(200),
        read("refusal", &first[1]).header("If-Match", r#""another""#).send().expect(412),
        anew("write").context(&first[2]).send().expect(204),
    ];
    cluster[1].terminate();
    cluster[0].start();
    for key in keys {
        await_status(&cluster[0], key, 200);
        ask(&cluster[0], "PATCH", key, "ttl=7d&w=1").send().expect(204);
    }
    cluster[1].start();
    cluster.nodes_mut().iter_mut().for_each(Node::wait_ready);
    for (key, answer) in keys.into_iter().zip(answers) {
        eventually(Duration::from_secs(30), "the renewed fields", || {
            let shown = ask(&cluster[0], "GET", key, "r=all").send().json();
            holds(shown == json!({"new": true, "seen": 1, "unseen": 2}), || shown.to_string())
        });
        let removal = ask(&cluster[0], "PATCH", key, "w=all").body(r#"{"seen":null,"unseen":null}"#);
        removal.context(&answer.context()).send().expect(204);
        assert_eq!(get(&cluster[1], &format!("docs/{key}?r=all")).json(), json!({"new": true, "unseen": 2}), "{key}");
    }
}

#[test]
fn a_repeated_patch_gets_its_first_answer_and_undoes_nothing() {
    let (cluster, path) = (cluster(), "docs/repeated");
    let once =
        |node| at(node, "PATCH", path).header("Idempotency-Key", "once").body(r#"{"a":1,"b":1}"#).send().expect(204);
    let first = once(&cluster[0]);
    at(&cluster[1], "PATCH", path).body(r#"{"a":2}"#).send().expect(204);
    let again = once(&cluster[2]);
    assert_eq!(again.etag(), first.etag());
    at(&cluster[3], "DELETE", path).context(&again.context()).send().expect(204);
    assert_eq!(get(&cluster[0], path).json(), json!({"a": 2}));
}

#[test]
fn edits_keep_the_ttl_and_the_metadata() {
    let cluster = cluster();
    for bucket in ["docs", "exact"] {
        let send = |node: usize, method, query: &str| at(&cluster[node], method, &format!("{bucket}/window{query}"));
        let expires = || get(&cluster[3], &format!("{bucket}/window")).header("Rondo-Expires").unwrap().to_owned();
        send(0, "POST", "?add=1&field=/n&ttl=1h&keep_ttl").send().expect(200);
        let first = expires();
        assert_eq!(send(1, "POST", "?add=1&field=/n&ttl=2h&keep_ttl").send().expect(200).text(), "2\n");
        send(2, "PATCH", "").body(r#"{"a":1}"#).send().expect(204);
        assert_eq!(expires(), first);
        send(0, "PATCH", "?ttl=3h").send().expect(204);
        assert_ne!(expires(), first);
        send(1, "PUT", "").header("Rondo-Meta-By", "me").body("{}").send().expect(204);
        let patched =
            send(2, "PATCH", "").header("Prefer", "return=representation").body(r#"{"a":1}"#).send().expect(200);
        assert_eq!((patched.header("Rondo-Meta-By"), patched.header("Rondo-Expires")), (Some("me"), None));
        assert_eq!(patched.json(), json!({"a": 1}));
    }
}

#[test]
fn what_a_document_cannot_be_is_refused() {
    let cluster = cluster();
    let put = |body: String| at(&cluster[0], "PUT", "docs/refused").body(body);
    assert!(put("{\n\"a\":}".into()).send().problem(400)["detail"].as_str().unwrap().contains("line 2 column 5"));
    let members = |names: std::ops::Range<u32>| Value::from_iter(names.map(|name| (name.to_string(), 1))).to_string();
    for body in ["[".repeat(33) + &"]".repeat(33), members(0..10_001), json!({"a".repeat(1_024): 1}).to_string()] {
        assert_eq!(problem(put(body), 413), "document-too-large");
    }
    // Each replica judges by its own copy.
    put(members(0..10_000)).w(3).send().expect(204);
    for node in cluster.nodes() {
        assert_eq!(problem(at(node, "PATCH", "docs/refused").body(r#"{"x":1}"#), 413), "document-too-large");
    }
    cluster[0].set_bucket("docs", &json!({"conflict": "siblings"})).problem(409);
    at(&cluster[0], "PATCH", "plain/k").body("{}").send().problem(400);
    at(&cluster[0], "PUT", "exact/text").body("text").send().expect(204);
    assert_eq!(problem(at(&cluster[0], "PATCH", "exact/text").body("{}"), 409), "not-json");
}

#[test]
fn batches_listings_dumps_and_backups_have_the_json() {
    let cluster = cluster();
    cluster[0].set_bucket("bulk", &json!({"conflict": "merge"})).expect(200);
    let lines = [
        r#""op":"put","value":{"b":[1,2],"a":1}"#,
        r#""op":"patch","value":{"a":null}"#,
        r#""op":"add","add":3,"field":"/n""#,
        r#""op":"get","field":"/b/1""#,
    ];
    let body = lines.map(|fields| format!("{{\"bucket\":\"bulk\",\"key\":\"k\",{fields}}}\n")).concat();
    let batch = request("POST", &cluster[1].url("/v1/batch")).header("Content-Type", "application/x-ndjson").body(body);
    let answers = batch.send().expect(200).text();
    let values: Vec<_> =
        answers.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["value"].take()).collect();
    assert_eq!(json!(values[..4]), json!([null, null, 3, 2]), "{answers}");
    let json = r#"{"b":[1,2],"n":3}"#;
    let item = get(&cluster[2], "bulk").json()["items"][0].take();
    assert_eq!((&item["bytes"], &item["siblings"]), (&json!(json.len()), &json!(1)));
    let dump = at(&cluster[2], "GET", "bulk?values=true").header("Accept", "application/x-ndjson");
    assert!(dump.send().expect(200).text().contains(json));
    let (folder, endpoint) = (tempfile::tempdir().unwrap(), cluster[0].url(""));
    let folder = folder.path().to_str().unwrap();
    rondo(["backup", folder, "--endpoint", &endpoint]).run().expect(0);
    rondo(["restore", folder, "--bucket", "bulk", "--as", "again", "--endpoint", &endpoint]).run().expect(0);
    assert_eq!(get(&cluster[3], "again/k").text(), json);
    assert_eq!(cluster[3].get("/v1/buckets/again").json()["conflict"], "merge");
}
