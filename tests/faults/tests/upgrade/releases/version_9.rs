//! The part of the sample that needs cluster version 9: groups, options of indexes, finished transactions, the receipts of a
//! batch, and changed defaults. [`interrupted`](super::interrupted) adds what only a kill leaves.
//!
//! The lines that write are recorded, so they must stay as they are. A later version gets a file of its own.

use std::fs;

use rondo_tests::{Answer, Cluster, Node, Request, eventually, holds, request};
use serde_json::{Value, json};

use super::dialogue::{note_answers, play};
use super::fixture::{Fixture, files_in};
use super::sample::PATIENCE;

const GROUPS: &str = r#"
    n1 PUT chat~grouped/room?w=all {"topic":"tea"}
    n1 PUT chat~grouped/room/1?w=all {"by":"ann"}
    n2 PUT chat~grouped/room/2?w=all {"by":"bob"}
    n3 PUT chat~grouped/room/3?w=all {"by":"ann","text":"LARGE"}
    n1 PUT chat~grouped/room/4?w=all {"by":"ann"}
    n2 DELETE chat~grouped/room/4?w=all
    n1 PUT chat~grouped/room2/1?w=all {"by":"ann"}
"#;
const PARCELS: &str = r#"
    n1 PUT parcels/1?w=all {"street":"Straße","due":2,"lines":[{"sku":"a"},{"sku":"b"},{"sku":"c"}]}
    n2 PUT parcels/2?w=all {"street":"STRASSE","lines":[{"sku":"b"}]}
    n3 PUT parcels/3?w=all {"street":"STRASSE","due":1,"lines":{"sku":"b"}}
"#;
const ROOM: &str = "chat~grouped?prefix=room/";
/// Each listing with the keys that it finds. Each option is on in one index, and off in another.
const LISTINGS: [(&str, &str); 7] = [
    (ROOM, "room/1 room/2 room/3"),
    ("chat~grouped", "room room/1 room/2 room/3 room2/1"),
    ("chat~grouped?index=by&group=room&eq=ann", "room/1 room/3"),
    ("parcels?index=lenient&eq=strasse", "2 3 1"),
    ("parcels?index=strict&eq=STRASSE", "3"),
    ("parcels?index=deep&gte=a", "1 2 3"),
    ("parcels?index=flat&gte=a", "3"),
];

const BEFORE_TRANSFER: &str = "
    n1 POST accounts/ann?add=100
    n2 PUT accounts/offer open
";
const TRANSFER: &str = r#"
    {"op":"add","bucket":"accounts","key":"ann","add":-30,"min":0}
    {"op":"add","bucket":"accounts","key":"bob","add":30}
    {"op":"check","bucket":"accounts","key":"frozen","if_none_match":"*"}
    {"op":"delete","bucket":"accounts","key":"offer"}
    {"op":"put","bucket":"journal~grouped","key":"ann/1","value":{"paid":30}}
"#;
const AFTER_TRANSFER: &str = r#"
    n3 GET accounts/ann => 200 70
    n3 GET accounts/bob => 200 30
    n3 GET accounts/offer => 404
    n3 GET journal~grouped/ann/1 => 200 {"paid":30}
"#;

const BEFORE_BATCH: &str = "n1 PUT both/batched?w=all old";
/// The first line is refused. In a retry, only the place in the receipt of the second one keeps it from creating the key.
const BATCH: &str = r#"
    {"op":"put","bucket":"both","key":"batched","value":1,"if_none_match":"*","w":"all"}
    {"op":"delete","bucket":"both","key":"batched","w":"all"}
"#;

/// Without the renewal, the value would end after a day.
const PERSISTED: &str = "
    n1 PUT both/persisted?ttl=1d&w=all stays
    n2 PATCH both/persisted?ttl=none&w=all
";

/// Whether a sample has this part.
pub(super) fn is_in(seen: &Value) -> bool {
    seen["group_cursor"].is_string()
}

/// Writes this part, and adds what clients have seen and kept to `seen`.
pub(super) fn write(cluster: &Cluster, seen: &mut Value) {
    let node = &cluster[0];
    for (bucket, properties) in buckets() {
        node.set_bucket(bucket, &properties).expect(200);
        seen["properties"][bucket] = properties;
    }
    let defaults = request("POST", &node.url("/v1/admin/defaults")).header("Content-Type", "application/json");
    defaults.body(r#"{"r":2}"#).send().expect(202);

    play(cluster, &[GROUPS, PARCELS, PERSISTED, BEFORE_TRANSFER, BEFORE_BATCH].concat(), &mut Value::Null);
    transfer(cluster);
    assert_eq!(statuses(post_lines(node, "batch", "batch", BATCH)), [412, 204]);

    note_answers(node, &[GROUPS, PARCELS, PERSISTED, AFTER_TRANSFER].concat(), seen);
    check_content(node);
    seen["group_cursor"] = page(node, &format!("{ROOM}&limit=1"))["next"].take();
    seen["group_owners"] = replicas_of_groups(node);
}

fn buckets() -> [(&'static str, Value); 4] {
    let with_options =
        |fields: &[&str]| json!({"fields": fields, "keep_missing": true, "ignore_case": true, "through_arrays": true});
    let of_parcels = json!({
        "lenient": with_options(&["/street", "/due"]),
        "strict": ["/street", "/due"],
        "deep": with_options(&["/lines/sku"]),
        "flat": ["/lines/sku"],
    });
    [
        ("chat~grouped", json!({"indexes": {"by": ["group", "/by"]}})),
        ("parcels", json!({"indexes": of_parcels})),
        ("accounts", json!({"mode": "linearizable"})),
        ("journal~grouped", json!({"mode": "linearizable"})),
    ]
}

/// A request to the route `batch` or `transaction`.
pub(super) fn post_lines(node: &Node, route: &str, idempotency_key: &str, lines: &str) -> Request {
    let post = request("POST", &node.url(&format!("/v1/{route}"))).header("Content-Type", "application/x-ndjson");
    post.header("Idempotency-Key", idempotency_key).body(lines.trim())
}

/// Repeats a request while the cluster cannot serve it, as when an index is being built or a register has no leader yet.
pub(super) fn served(asked: impl Fn() -> Request) -> Answer {
    eventually(PATIENCE, "an answer", || {
        let answer = asked().send();
        holds(![503, 504].contains(&answer.status), || answer.text()).map(|()| answer)
    })
}

fn statuses(batch: Request) -> Vec<Value> {
    let results = batch.send().expect(200).text();
    results.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["status"].take()).collect()
}

/// Only the first call moves money. Each later one is a retry.
fn transfer(cluster: &Cluster) {
    served(|| post_lines(&cluster[1], "transaction", "transfer", TRANSFER)).expect(200);
    play(cluster, AFTER_TRANSFER, &mut Value::Null);
}

fn page(node: &Node, listing: &str) -> Value {
    served(|| request("GET", &node.url(&format!("/v1/kv/{listing}")))).expect(200).json()
}

fn keys(node: &Node, listing: &str) -> String {
    let page = page(node, listing);
    Vec::from_iter(page["items"].as_array().unwrap().iter().map(|item| item["key"].as_str().unwrap())).join(" ")
}

/// The first replica of each of some groups.
fn replicas_of_groups(node: &Node) -> Value {
    let ring = |group| node.get(&format!("/v1/ring?bucket=chat~grouped&key={group}/1")).expect(200).json();
    (0..8).map(|group| ring(group)["owners"][0]["name"].take()).collect()
}

/// Checks the groups and indexes, which a copy in another cluster has too.
pub(super) fn check_content(node: &Node) {
    LISTINGS.iter().for_each(|(listing, expected)| assert_eq!(keys(node, listing), *expected, "{listing}"));
}

/// Checks what holds at any date.
pub(super) fn check_cluster(cluster: &Cluster, seen: &Value) {
    let node = &cluster[1];
    check_content(node);
    assert_eq!(replicas_of_groups(node), seen["group_owners"]);
    let cursor = seen["group_cursor"].as_str().unwrap();
    assert_eq!(keys(node, &format!("{ROOM}&cursor={cursor}")), "room/2 room/3");
    assert_eq!(node.get("/v1/buckets/unused").json()["r"], 2, "the default");
}

/// Checks the retries, which count once only for some minutes after the writes.
pub(super) fn check_soon(cluster: &Cluster) {
    transfer(cluster);
    assert_eq!(statuses(post_lines(&cluster[2], "batch", "batch", BATCH)), [409, 204]);
    play(cluster, "n1 GET both/batched => 404", &mut Value::Null);
}

/// The tests in [`stored`](super::stored) restore these backups.
#[test]
fn the_recorded_backups_have_format_4_with_groups_and_whole_transactions() {
    let fixture = Fixture::unpack("a39f4eae", "clean");
    assert!(is_in(&fixture.seen));
    let mut manifests = files_in(&fixture.path(""));
    manifests.retain(|file| file.ends_with("manifest.json"));
    assert_eq!(manifests.len(), 4, "a full backup, two increments and an encrypted one");
    for file in manifests {
        let manifest = serde_json::from_slice::<Value>(&fs::read(file).unwrap()).unwrap()["manifest"].take();
        assert_eq!(manifest["format"], 4);
        assert_eq!(manifest["transactions"], "whole");
        assert_eq!(manifest["buckets"]["chat~grouped"]["keys"], 5);
        assert_eq!(manifest["buckets"]["parcels"]["properties"]["indexes"]["lenient"]["ignore_case"], true);
    }
}
