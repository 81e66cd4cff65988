//! Buckets with groups, as docs/app/listings.md describes them.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::sync::Arc;
use std::time::Duration;

use rondo_tests::watcher::Watcher;
use rondo_tests::{Cluster, Node, Shared, eventually, holds, request, rondo};
use serde_json::{Value, json};

static CLUSTER: Shared = Shared::new();
const PATIENCE: Duration = Duration::from_secs(120);

fn cluster() -> Arc<Cluster> {
    CLUSTER.get(|| Cluster::start(3))
}

fn put(node: &Node, bucket: &str, key: &str, by: &str) {
    let put = node.object("PUT", bucket, key).header("Content-Type", "application/json");
    put.body(json!({ "by": by }).to_string()).send().expect(204);
}

/// The text of a GET, once it succeeds.
fn served(node: &Node, path: &str) -> String {
    eventually(PATIENCE, path, || {
        let answer = request("GET", &node.url(path)).send();
        holds(answer.status == 200, || answer.text()).map(|()| answer.text())
    })
}

fn keys(node: &Node, query: &str) -> Vec<String> {
    let page: Value = serde_json::from_str(&served(node, &format!("/v1/kv/{query}"))).unwrap();
    page["items"].as_array().unwrap().iter().map(|item| item["key"].as_str().unwrap().to_owned()).collect()
}

/// The lines of a complete dump, without the last one.
fn dump(node: &Node, query: &str) -> Vec<Value> {
    let get = request("GET", &node.url(&format!("/v1/kv/{query}&values=true")));
    let text = get.header("Accept", "application/x-ndjson").send().expect(200).text();
    let mut lines = Vec::from_iter(text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));
    assert_eq!(lines.pop().unwrap()["end"], true, "{text}");
    lines
}

#[test]
fn a_dump_of_a_group_has_the_lines_of_a_dump_of_all_in_every_kind_of_bucket() {
    let cluster = cluster();
    let kinds = [json!({}), json!({"conflict": "lww"}), json!({"conflict": "merge"}), json!({"mode": "linearizable"})];
    for (number, properties) in kinds.iter().enumerate() {
        let bucket = &format!("kind{number}~grouped");
        cluster[0].set_bucket(bucket, properties).expect(200);
        ["a/1", "a/2", "a/3", "ab/1"].iter().for_each(|key| put(&cluster[0], bucket, key, "ann"));
        put(&cluster[0], bucket, "a/large", &"x".repeat(20_000));
        cluster[0].object("DELETE", bucket, "a/2").send().expect(204);
        let mut expected = dump(&cluster[1], &format!("{bucket}?prefix=a"));
        assert_eq!(expected.pop().unwrap()["key"], "ab/1");
        assert_eq!(
            (expected.len(), &expected),
            (3, &dump(&cluster[2], &format!("{bucket}?prefix=a/"))),
            "{properties}"
        );
    }
}

#[test]
fn an_index_that_begins_with_the_group_finds_only_keys_of_one() {
    let (cluster, bucket) = (cluster(), "indexed~grouped");
    let (node, indexes) = (&cluster[0], json!({"indexes": {"by": ["group", "/by"], "all": ["/by"]}}));
    ["a", "a/1", "ab/1", "/1"].iter().for_each(|key| put(node, bucket, key, "ann"));
    node.set_bucket(bucket, &indexes).expect(200);
    put(node, bucket, "a/2", "bob");
    put(node, bucket, "ab/long", &"x".repeat(2_000));
    let found = |query| keys(node, &format!("{bucket}?{query}"));
    assert_eq!(found("index=by&group=a&eq=ann"), ["a", "a/1"]);
    assert_eq!(found("index=by&group=a&reverse"), ["a/2", "a/1", "a"]);
    assert_eq!(found("index=by&group=&prefix=an"), ["/1"]);
    assert_eq!(found("index=all&eq=ann"), ["/1", "a", "a/1", "ab/1"]);
    assert_eq!([found("index=by&group=a&skipped"), found("index=by&group=ab&skipped")], [vec![], vec!["ab/long"]]);

    let first = node.get(&format!("/v1/kv/{bucket}?index=by&group=a&limit=1")).expect(200).json();
    let cursor = first["next"].as_str().unwrap();
    assert_eq!(keys(node, &format!("{bucket}?index=by&group=a&cursor={cursor}")), ["a/1", "a/2"]);
    let other_group = format!("index=by&group=ab&cursor={cursor}");
    for (query, parameter) in [
        ("index=by", "group"),
        ("index=all&group=a", "group"),
        ("group=a", "group"),
        ("index=by&group=a/", "group"),
        (&other_group, "cursor"),
    ] {
        assert_eq!(node.get(&format!("/v1/kv/{bucket}?{query}")).problem(400)["parameter"], parameter, "{query}");
    }
    assert!(node.set_bucket("plain", &indexes).problem(400)["detail"].as_str().unwrap().contains("~grouped"));
    let ls = ["ls", bucket, "--index", "by", "--group", "ab", "--eq", "ann", "--endpoint", &cluster.endpoints()];
    assert!(rondo(ls).run().expect(0).text().contains("ab/1"));
}

#[test]
fn a_backup_brings_keys_into_groups_and_out_again() {
    let cluster = Cluster::start(1);
    ["a/1", "a/2", "b/1"].iter().for_each(|key| put(&cluster[0], "chat", key, "ann"));
    let (folder, endpoint) = (cluster.directory().join("backups"), cluster.endpoints());
    let run = |arguments: &[&str]| {
        let (command, folder) = (arguments[0], folder.to_str().unwrap());
        rondo([&[command, folder, "--endpoint", &endpoint], &arguments[1..]].concat()).run().expect(0)
    };
    let formats = || {
        let manifests = std::fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path().join("manifest.json"));
        let manifests = manifests.filter_map(|path| serde_json::from_slice::<Value>(&std::fs::read(path).ok()?).ok());
        manifests.map(|file| file["manifest"]["format"].as_u64().unwrap()).max()
    };
    for (from, to, format) in [("chat", "chat~grouped", 3), ("chat~grouped", "again", 4)] {
        run(&["backup"]);
        assert_eq!(formats(), Some(format), "only a backup with groups is beyond earlier releases");
        run(&["restore", "--bucket", from, "--as", to]);
        assert_eq!(keys(&cluster[0], &format!("{to}?prefix=a/")), ["a/1", "a/2"]);
    }
}

/// A group of the bucket with this number of replicas among the nodes.
fn group_with(cluster: &Cluster, bucket: &str, count: usize, nodes: &[usize]) -> String {
    let fits = |group: &String| {
        let ring = cluster[0].get(&format!("/v1/ring?bucket={bucket}&key={group}")).json();
        let is_among = |replica: &&Value| nodes.iter().any(|node| replica["name"] == cluster[*node].name());
        ring["owners"].as_array().unwrap().iter().filter(is_among).count() == count
    };
    (0..1_000).map(|number| format!("room{number}")).find(fits).unwrap()
}

/// Watches a room that has one replica left, while a value is written to it.
fn watch_with_one_replica(node: &Node, bucket: &str, room: &str) {
    let (query, key) = (format!("{bucket}?prefix={room}/&values=true"), format!("{room}/1"));
    served(node, &format!("/v1/watch/{query}&once=true"));
    let watcher = Watcher::start(node, &query, None);
    put(node, bucket, &key, "ann");
    let event = watcher.next();
    assert_eq!((&event.data["key"], &event.data["value"]), (&json!(key), &json!({"by": "ann"})), "{bucket}");
}

/// In a strict bucket, a room with one replica left has a majority only if a command lets fallbacks count.
fn dump_and_drop_with_fallbacks(node: &Node, bucket: &str, room: &str) {
    let (prefix, endpoint) = (format!("{room}/"), node.url(""));
    let options = [bucket, "--prefix", &prefix, "--r", "quorum", "--quorum", "sloppy", "--endpoint", &endpoint];
    let run = |command: &[&str]| rondo([command, &options[..]].concat()).run().expect(0).text();
    assert!(run(&["dump"]).contains(&format!("{room}/1")));
    assert!(run(&["bucket", "drop", "--yes"]).contains("1 key deleted"));
}

/// Of five nodes, two are the majority of some partitions, whatever the layout.
#[test]
fn a_group_needs_only_the_replicas_of_its_partition() {
    let mut cluster = Cluster::for_faults(5).start();
    let buckets = [("memory~grouped", Value::Null), ("kept~grouped", json!("1d"))];
    let ring = cluster[0].get("/v1/ring?bucket=any&key=any").json();
    let is_replica =
        |node: &usize| ring["owners"].as_array().unwrap().iter().any(|it| it["name"] == cluster[*node].name());
    let gone = Vec::from_iter((1..5).filter(is_replica).take(2));
    let rooms = buckets.map(|(bucket, keep)| {
        cluster[0].set_bucket(bucket, &json!({"keep_changes": keep, "indexes": {"by": ["group", "/by"]}})).expect(200);
        (bucket, group_with(&cluster, bucket, 1, &gone))
    });
    let weak = [
        ("sloppy~grouped", json!({"quorum": "sloppy"})),
        ("weak~grouped", json!({"r": 1, "w": 1, "keep_changes": "1d"})),
    ];
    let weak_rooms = weak.map(|(bucket, properties)| {
        cluster[0].set_bucket(bucket, &properties).expect(200);
        (bucket, group_with(&cluster, bucket, 2, &gone))
    });
    gone.iter().for_each(|node| cluster[*node].kill());
    let node = &cluster[0];
    for (bucket, room) in rooms {
        let [first, second] = [1, 2].map(|number| format!("{room}/{number}"));
        // On a busy machine, a replica can begin its log too late for the first id.
        let id = eventually(PATIENCE, "an id without a gap", || {
            let listing = served(node, &format!("/v1/kv/{bucket}?prefix={room}/&watch=true"));
            let id = serde_json::from_str::<Value>(&listing).unwrap()["watch_id"].as_str().unwrap().to_owned();
            let events = served(node, &format!("/v1/watch/{bucket}?prefix={room}/&once=true&after={id}"));
            holds(!events.contains("event: gap"), || events).map(|()| id)
        });
        put(node, bucket, &first, "ann");
        let watcher = Watcher::start(node, &format!("{bucket}?prefix={room}/"), Some(&id));
        let missed = watcher.next();
        assert_eq!((&*missed.kind, &missed.data["key"]), ("put", &json!(first)), "{bucket}");
        put(node, bucket, &second, "bob");
        assert!(watcher.until([second.clone()]).iter().all(|event| event.kind == "put"), "{bucket}");

        node.get(&format!("/v1/kv/{bucket}?prefix={room}")).expect_any(&[503, 504]);
        assert_eq!(keys(node, &format!("{bucket}?prefix={room}/&reverse")), [&*second, &*first]);
        assert_eq!(keys(node, &format!("{bucket}?after={first}&end={room}/9")), [&*second]);
        assert_eq!(keys(node, &format!("{bucket}?index=by&group={room}&eq=ann")), [&*first]);
        assert_eq!(dump(node, &format!("{bucket}?prefix={room}/")).len(), 2);
        let deleted = request("DELETE", &node.url(&format!("/v1/kv/{bucket}?prefix={room}/"))).send().expect(200);
        assert!(deleted.text().contains(r#"{"end":true,"deleted":2}"#), "{}", deleted.text());
    }
    weak_rooms.iter().for_each(|(bucket, room)| watch_with_one_replica(node, bucket, room));
    let [_, (bucket, room)] = &weak_rooms;
    dump_and_drop_with_fallbacks(node, bucket, room);
}
