//! Queries of indexes, as docs/app/indexes.md describes them.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use rondo_tests::{Cluster, Node, Shared, encode, eventually, holds, records, request, rondo, workspace};
use serde_json::{Value, json};

static CLUSTER: Shared = Shared::new();
const BUILT: Duration = Duration::from_secs(120);

pub(super) fn cluster() -> Arc<Cluster> {
    CLUSTER.get(|| Cluster::start(3))
}

pub(super) fn put(node: &Node, bucket: &str, key: &str, value: impl ToString) {
    node.object("PUT", bucket, key).body(value.to_string()).send().expect(204);
}

/// The first page of a query, once the index is built.
pub(super) fn page(node: &Node, query: &str) -> Value {
    eventually(BUILT, "the index", || {
        let answer = node.get(&format!("/v1/kv/{query}")).expect_any(&[200, 503]).json();
        holds(answer["type"] != "urn:rondo:problem:index-building", || answer.to_string()).map(|()| answer)
    })
}

/// The keys of all pages, each from another node.
pub(super) fn hits(nodes: &[Node], query: &str) -> Vec<String> {
    let (mut keys, mut cursor) = (Vec::new(), String::new());
    for node in nodes.iter().cycle() {
        let page = page(node, &format!("{query}&cursor={cursor}"));
        keys.extend(page["items"].as_array().unwrap().iter().map(|item| item["key"].as_str().unwrap().to_owned()));
        let Some(next) = page["next"].as_str() else { break };
        cursor = next.into();
    }
    keys
}

#[test]
fn timed_a_key_comes_once_although_its_first_sibling_expires_between_two_pages() {
    let (cluster, query) = (cluster(), "expiring?index=whole&limit=1");
    let node = &cluster[0];
    node.set_bucket("expiring", &json!({"indexes": {"whole": [""]}})).expect(200);
    page(node, query);
    put(node, "expiring", "b", 2);
    let missing = node.get("/v1/kv/expiring/a").expect(404);
    for (value, ttl) in [("3", "1h"), ("1", "2s")] {
        let write =
            node.object("PUT", "expiring", "a").header("Rondo-Context", missing.header("Rondo-Context").unwrap());
        write.header("Rondo-Ttl", ttl).body(value).send().expect(204);
    }
    let first = page(node, query);
    eventually(BUILT, "the expiry", || holds(node.get("/v1/kv/expiring/a").status == 200, || "siblings".into()));
    let rest = page(node, &format!("expiring?index=whole&cursor={}", first["next"].as_str().unwrap()));
    let items = [&first, &rest].into_iter().flat_map(|page| page["items"].as_array().unwrap());
    let mut keys = Vec::from_iter(items.map(|item| item["key"].as_str().unwrap()));
    keys.sort_unstable();
    assert_eq!(keys, ["a", "b"]);
}

#[test]
fn every_kind_of_bucket_answers_the_same_queries() {
    let cluster = cluster();
    let orders = [
        ("a", r#"{"status":"open","total":100,"tags":["red","ripe",7]}"#),
        ("b", r#"{"status":"open","total":9.90,"tags":"rare"}"#),
        ("c", r#"{"status":"open","total":-3}"#),
        ("d", r#"{"status":"open","total":"42"}"#),
        ("e", r#"{"status":"open","total":42}"#),
        ("f", r#"{"status":"done","total":42,"tags":[]}"#),
        ("g", r#"{"status":"","total":true}"#),
        ("h", r#"{"status":"open"}"#),
    ];
    let indexes =
        json!({"status": ["/status", "/total"], "total": ["/total"], "tags": ["/tags"], "first": ["/tags/0"]});
    for (bucket, (field, kind)) in
        [("conflict", "siblings"), ("conflict", "lww"), ("conflict", "merge"), ("mode", "linearizable")]
            .map(|it| (it.1, it))
    {
        cluster[0].set_bucket(bucket, &json!({ field: kind })).expect(200);
        orders[..4].iter().for_each(|(key, value)| put(&cluster[1], bucket, key, value));
        assert_eq!(
            cluster[0].set_bucket(bucket, &json!({ "indexes": indexes })).expect(200).json()["indexes"],
            indexes
        );
        orders[4..].iter().for_each(|(key, value)| put(&cluster[2], bucket, key, value));
        let found = |query: &str| hits(cluster.nodes(), &format!("{bucket}?limit=2&index={query}")).concat();
        for (query, expected) in [
            ("status&eq=open", "cbead"),
            ("status&eq=open&reverse=true", "daebc"),
            ("status", "gfcbead"),
            ("status&eq=", "g"),
            ("status&eq=open&eq=9.9", "b"),
            ("status&prefix=do", "f"),
            ("status&eq=open&gt=9.9&lte=100&typed", "ea"),
            ("status&eq=open&gte=9.9&lt=100&reverse", "eb"),
            ("total&eq=42", "def"),
            ("total&eq=42&typed=true", "ef"),
            ("total&eq=%2242%22&typed=true", "d"),
            ("total&eq=true", "g"),
            ("total&lt=0", "c"),
            ("tags&prefix=r", "ba"),
            ("tags&prefix=r&reverse", "ab"),
            ("tags&eq=7", "a"),
            ("first&eq=red", "a"),
        ] {
            let query = if query.contains("typed") { query.replace("eq=open", "eq=%22open%22") } else { query.into() };
            assert_eq!(found(&query), expected, "{bucket}: {query}");
        }
        put(&cluster[0], bucket, "a", r#"{"status":"done","total":100}"#);
        cluster[1].object("DELETE", bucket, "b").send().expect(204);
        assert_eq!([found("status&eq=open"), found("status&eq=done")], ["ced", "fa"], "{bucket}");
        let lines =
            cluster[2].get(&format!("/v1/kv/{bucket}?index=status&eq=open&limit=1&values=true")).expect(200).text();
        let lines: Vec<Value> = lines.lines().map(|line| line.parse().unwrap()).collect();
        assert!(lines[0]["key"] == "c" && lines[0].to_string().contains("-3") && lines[1]["count"] == 1, "{lines:?}");
    }
}

#[test]
fn a_mistake_is_refused_with_its_cause() {
    let node = &cluster()[0];
    for (indexes, cause) in [
        (json!(["/a"]), "names with their fields"),
        (json!({"a": ["status"]}), "begin with a slash"),
        (json!({"a": []}), "1 to 3"),
        (json!({"a": ["/a", "/b", "/c", "/d"]}), "1 to 3"),
        (json!({"a": null}), "leave it out"),
        (json!({"a b": ["/a"]}), "index names"),
        (Value::from_iter((0..9).map(|n| (n.to_string(), json!(["/a"])))), "up to 8"),
    ] {
        let problem = node.set_bucket("mistakes", &json!({ "indexes": indexes })).problem(400);
        assert!(problem["detail"].as_str().unwrap().contains(cause), "{problem}");
    }
    node.set_bucket("mistakes", &json!({"indexes": {"one": "/a"}})).expect(200);
    ["k", "l"].iter().for_each(|key| put(node, "mistakes", key, r#"{"a":1}"#));
    let cursor = page(node, "mistakes?index=one&limit=1")["next"].as_str().unwrap().to_owned();
    for (query, parameter) in [
        ("index=other", "index"),
        ("eq=1", "eq"),
        ("index=one&eq=1&eq=2", "eq"),
        ("index=one&eq=1&gt=0", "gt"),
        ("index=one&gt=1&gte=1", "gte"),
        ("index=one&prefix=a&lt=b", "lt"),
        ("index=one&after=k", "after"),
        ("index=one&typed&eq=open", "eq"),
        ("index=one&skipped&eq=1", "eq"),
        (&format!("index=one&eq={}", "x".repeat(513)), "eq"),
        (&format!("index=one&gte=0&cursor={cursor}"), "cursor"),
        (&format!("cursor={cursor}"), "cursor"),
    ] {
        assert_eq!(node.get(&format!("/v1/kv/mistakes?{query}")).problem(400)["parameter"], parameter, "{query}");
    }
    assert!(node.set_bucket("mistakes", &json!({"indexes": {}})).expect(200).json().get("indexes").is_none());
    node.get("/v1/kv/mistakes?index=one").problem(400);
}

#[test]
fn keys_beyond_a_limit_are_counted_and_listed_and_the_longest_position_makes_a_cursor() {
    let cluster = cluster();
    cluster[0].set_bucket("limits", &json!({"indexes": {"all": ["/0", "/1", "/2"]}})).expect(200);
    let (longest, keys) = ("é".repeat(256), ["k", "l"].map(|key| key.repeat(1_024)));
    keys.iter().for_each(|key| put(&cluster[0], "limits", key, json!([longest, longest, longest])));
    put(&cluster[0], "limits", "text", "no JSON");
    assert_eq!(hits(cluster.nodes(), "limits?index=all&limit=1"), keys);
    assert_eq!(page(&cluster[1], "limits?index=all").get("skipped"), None);
    put(&cluster[0], "limits", "long", json!([1, 2, longest + "x"]));
    put(&cluster[0], "limits", "many", json!([11, 10, 10].map(|length| Vec::from_iter(1..=length))));
    let answer = request("GET", &cluster[1].url("/v1/kv/limits?index=all&eq=1")).send().expect(200);
    assert_eq!((answer.header("rondo-skipped"), &answer.json()["skipped"]), (Some("2"), &json!(2)));
    assert_eq!(hits(cluster.nodes(), "limits?index=all&skipped&limit=1"), ["long", "many"]);
}

#[test]
#[cfg_attr(not(has = "jq"), ignore = "needs jq")]
fn queries_of_a_sample_equal_what_jq_selects() {
    compare_with_jq(&workspace().join("node/cli/fixtures/packages.jsonl"));
}

#[test]
#[ignore = "needs 20,000 records in RONDO_DATA: make load-all"]
fn manual_queries_of_the_whole_data_set_equal_what_jq_selects() {
    compare_with_jq(&crate::cli::load::whole_data_set());
}

/// The indexes are added after the records. Meanwhile a node is killed, and another one joins.
fn compare_with_jq(path: &Path) {
    let mut cluster = Cluster::for_faults(3).start();
    rondo(["load", path.to_str().unwrap(), "--bucket", "packages", "--endpoint", &cluster.endpoints()]).run().expect(0);
    let indexes = json!({"section": ["/Section", "/Size"], "home": ["/Homepage"], "who": ["/Maintainer"]});
    cluster[0].set_bucket("packages", &json!({ "indexes": indexes })).expect(200);
    cluster[2].kill();
    cluster[2].start();
    cluster[2].wait_ready();
    cluster.add(&[]).wait_ready();

    // jq gets the last record of each key.
    let last: BTreeMap<_, _> = records(path).into_iter().map(|record| (record.key, record.value)).collect();
    let line = |(key, value): (String, Vec<u8>)| {
        format!(r#"{{"k":{},"v":{}}}"#, json!(key), String::from_utf8(value).unwrap())
    };
    let file = cluster.directory().join("records.jsonl");
    std::fs::write(&file, String::from_iter(last.into_iter().map(line))).unwrap();
    for (query, selection, order) in [
        ("section&eq=libs".into(), r#".v.Section == "libs""#, ".v.Size"),
        (
            "section&eq=python&gte=2&lt=5".into(),
            r#".v.Section == "python" and .v.Size >= "2" and .v.Size < "5""#,
            ".v.Size",
        ),
        ("section".into(), ".v.Section and .v.Size", ".v.Section, .v.Size"),
        (
            format!("home&prefix={}", encode("https://github.com/")),
            r#".v.Homepage // "" | startswith("https://github.com/")"#,
            ".v.Homepage",
        ),
        ("who&gt=Debian+P".into(), r#".v.Maintainer > "Debian P""#, ".v.Maintainer"),
    ] {
        let program = format!("map(select({selection})) | sort_by({order}, .k) | map(.k)");
        let output = Command::new("jq").args(["-s", &program]).arg(&file).output().unwrap();
        let mut expected: Vec<String> = serde_json::from_slice(&output.stdout).unwrap();
        assert!(!expected.is_empty(), "{query}");
        assert_eq!(hits(cluster.nodes(), &format!("packages?limit=97&index={query}")), expected, "{query}");
        expected.reverse();
        assert_eq!(hits(cluster.nodes(), &format!("packages?limit=1000&reverse&index={query}")), expected, "{query}");
    }
}
