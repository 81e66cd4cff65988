//! Indexes one at a time, their options, counts, and hits with values.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::time::Duration;

use rondo_tests::{Answer, Node, encode, request};
use serde_json::{Value, json};

use super::indexes::{cluster, hits, page, put};

const KINDS: [(&str, &str); 4] =
    [("conflict", "siblings"), ("conflict", "lww"), ("conflict", "merge"), ("mode", "linearizable")];

fn index(node: &Node, method: &str, bucket: &str, name: &str, definition: &Value) -> Answer {
    let body = if definition.is_null() { String::new() } else { definition.to_string() };
    request(method, &node.url(&format!("/v1/buckets/{bucket}/indexes/{name}"))).body(body).send()
}

fn names(node: &Node, bucket: &str) -> String {
    let list = node.get(&format!("/v1/buckets/{bucket}/indexes")).expect(200).json();
    list["indexes"].as_array().unwrap().iter().map(|index| index["name"].as_str().unwrap()).collect()
}

fn first_line(answer: Answer) -> Value {
    answer.expect(200).text().lines().next().unwrap().parse().unwrap()
}

#[test]
fn concurrent_additions_all_survive_and_every_drop_is_named() {
    let (cluster, bucket) = (cluster(), "single");
    std::thread::scope(|scope| {
        for (node, name) in cluster.nodes().iter().zip(["a", "b", "c"]) {
            scope.spawn(move || index(node, "PUT", bucket, name, &json!([format!("/{name}")])).expect(201));
        }
    });
    let node = &cluster[0];
    assert_eq!(names(node, bucket), "abc");
    assert_eq!(index(node, "PUT", bucket, "a", &json!(["/a"])).expect(200).header("rondo-dropped-indexes"), None);
    let other = json!({"fields": ["/a"]});
    index(node, "PUT", bucket, "a", &other).problem(409);
    let replaced = index(node, "PUT", bucket, "a?replace=true", &other).expect(200);
    assert_eq!(replaced.header("rondo-dropped-indexes"), Some("a"));
    for (name, bad) in [("d", json!({"fields": ["/a"], "unique": true})), ("d", json!(["a"])), ("d/e", json!(["/a"]))] {
        index(node, "PUT", bucket, name, &bad).problem(400);
    }
    assert_eq!(index(node, "DELETE", bucket, "b", &Value::Null).expect(200).json()["fields"], json!(["/b"]));
    index(node, "DELETE", bucket, "b", &Value::Null).problem(404);

    let set = node.set_bucket(bucket, &json!({"indexes": {"d": ["/d"]}})).expect(200);
    assert_eq!(set.header("rondo-dropped-indexes"), Some("a, c"));
    let reset = request("DELETE", &node.url("/v1/buckets/single")).send().expect(200);
    assert_eq!((reset.header("rondo-dropped-indexes"), &*names(node, bucket)), (Some("d"), ""));
}

#[test]
fn the_options_work_in_every_kind_of_bucket() {
    let cluster = cluster();
    let tasks = [
        ("a", json!({"status": "open", "due": 2, "by": "Straße", "lines": [{"sku": "x"}, {"sku": "y"}]})),
        ("b", json!({"status": "open", "by": "STRASSE", "lines": [{"sku": "y"}]})),
        ("c", json!({"status": "open", "due": 1, "by": "strand", "lines": {"sku": "z"}})),
        ("d", json!({"due": 1})),
    ];
    let indexes = json!({
        "list": ["/status", "/due"],
        "due": {"fields": ["/status", "/due"]},
        "by": {"fields": ["/by"], "ignore_case": true},
        "sku": {"fields": ["/lines/sku"]},
        "star": {"fields": ["/lines/*/sku"]},
    });
    for (property, kind) in KINDS {
        let bucket = &format!("options-{kind}");
        cluster[0].set_bucket(bucket, &json!({ property: kind })).expect(200);
        put(&cluster[0], bucket, tasks[0].0, &tasks[0].1);
        cluster[0].set_bucket(bucket, &json!({ "indexes": indexes })).expect(200);
        tasks[1..].iter().for_each(|(key, task)| put(&cluster[1], bucket, key, task));
        for (query, expected) in [
            ("list&eq=open", "ca"),
            ("due&eq=open", "bca"),
            ("due&eq=open&reverse", "acb"),
            ("due&eq=open&lt=2", "c"),
            (&format!("by&eq={}", encode("straẞE")), "ab"),
            ("by&prefix=STRA", "cab"),
            ("by&lt=STRAS", "c"),
            ("sku&eq=y", "ab"),
            ("sku", "abc"),
            ("star", "ab"),
        ] {
            let query = format!("{bucket}?index={query}");
            assert_eq!(hits(cluster.nodes(), &format!("{query}&limit=1")).concat(), expected, "{query}");
            assert_eq!(page(&cluster[2], &format!("{query}&count=true"))["count"], expected.len(), "{query}");
        }
    }
}

#[test]
fn a_count_goes_through_all_pages_or_up_to_its_limit() {
    let cluster = cluster();
    let line =
        |number| format!("{}\n", json!({"op": "put", "bucket": "counted", "key": format!("{number}/k"), "value": 1}));
    cluster[0].set_bucket("counted", &json!({"n": 1, "durability": "interval"})).expect(200);
    let batch = request("POST", &cluster[0].url("/v1/batch")).patience(Duration::from_secs(300));
    batch.body(String::from_iter((0..1_100).map(line))).send().expect(200);
    let count = |query: &str| page(&cluster[1], &format!("counted?count=true&{query}"));
    assert_eq!(count(""), json!({"count": 1_100, "items": [], "next": null}));
    assert_eq!(count("prefix=99&delimiter=/")["count"], 11);
    let first = count("limit=1050");
    let rest = count(&format!("cursor={}", first["next"].as_str().unwrap()));
    assert_eq!((&first["count"], &rest["count"]), (&json!(1_050), &json!(50)));
}

#[test]
fn a_hit_has_its_version_and_its_json_while_a_dump_stays_exact() {
    let (cluster, sent) = (cluster(), "{\n  \"by\": \"ann\"\n}\n");
    let node = &cluster[0];
    for ((property, kind), suffix) in KINDS.into_iter().flat_map(|kind| [(kind, ""), (kind, "~grouped")]) {
        let bucket = &format!("hits-{kind}{suffix}");
        node.set_bucket(bucket, &json!({ property: kind })).expect(200);
        let write = || node.object("PUT", bucket, "g/k").header("Content-Type", "application/json").body(sent);
        write().send().expect(204);
        let listing = || request("GET", &node.url(&format!("/v1/kv/{bucket}?prefix=g/&values=true")));
        let dumped = first_line(listing().header("Accept", "application/x-ndjson").send());
        assert!(dumped["etag"].is_null() && (kind == "merge" || dumped["text"] == sent), "{dumped}");

        let hit = first_line(listing().send());
        assert_eq!(hit["value"], json!({"by": "ann"}), "{bucket}");
        write().header("If-Match", &hit["etag"]).send().expect(204);
        write().header("If-Match", &hit["etag"]).send().expect(412);
        let mut hit = first_line(listing().send());
        write().context(hit["context"].as_str().unwrap()).body("{}").send().expect(204);
        assert_eq!(node.object("GET", bucket, "g/k").send().expect(200).json(), json!({}), "{bucket}");

        hit["bucket"] = "copied-hits".into();
        let copied = first_line(request("POST", &node.url("/v1/batch")).body(hit.to_string()).send());
        assert_eq!(copied["status"], 204, "{copied}");
    }
}

#[test]
fn an_event_has_its_json_and_the_bytes_that_released_libraries_take() {
    let (cluster, sent) = (cluster(), "{\n  \"by\": \"ann\"\n}\n");
    let node = &cluster[0];
    node.set_bucket("line-ends", &json!({"keep_changes": "1h"})).expect(200);
    let place = page(node, "line-ends?watch=true")["watch_id"].as_str().unwrap().to_owned();
    node.object("PUT", "line-ends", "k").header("Content-Type", "application/json").body(sent).send().expect(204);
    let event = |prefer: &str| -> Value {
        let url = node.url(&format!("/v1/watch/line-ends?after={place}&once=true&values=true"));
        let answer = request("GET", &url).header("Prefer", prefer).send().expect(200);
        answer.text().lines().find_map(|line| line.strip_prefix("data: ")).unwrap().parse().unwrap()
    };
    let (plain, readable) = (event("nothing"), event("readable"));
    assert_eq!((&plain["value"], &readable["value"]), (&json!({"by": "ann"}), &json!({"by": "ann"})));
    assert!(readable["base64"].is_null() && event("exact")["text"] == sent, "{readable}");

    let copy =
        json!({"op": "put", "bucket": "line-ends", "key": "copy", "value": plain["value"], "base64": plain["base64"]});
    request("POST", &node.url("/v1/batch")).body(copy.to_string()).send().expect(200);
    assert_eq!(node.object("GET", "line-ends", "copy").send().expect(200).text(), sent);
}
