//! Buckets that keep their changes: a watch goes on without a gap, although no client has watched meanwhile.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rondo_tests::watcher::{SOON, Watcher};
use rondo_tests::{Cluster, Node, eventually, holds, request, rondo};
use serde_json::{Value, json};

use super::watch::{names, put_all};

/// A client that remembers only its id.
#[derive(Clone)]
struct Follower {
    bucket: &'static str,
    id: String,
}

impl Follower {
    fn begin(node: &Node, bucket: &'static str, mut properties: Value) -> Self {
        properties["keep_changes"] = properties.get("keep_changes").cloned().unwrap_or("7d".into());
        node.set_bucket(bucket, &properties).expect(200);
        let listing = || Some(node.get(&format!("/v1/kv/{bucket}?watch=true"))).filter(|it| it.status == 200);
        let listing = eventually(SOON, "an id", || listing().ok_or("none".into()));
        Self { bucket, id: listing.json()["watch_id"].as_str().unwrap().into() }
    }

    /// Catches up, and returns the events as `kind key`, sorted. Repeats the request until it has reached its end.
    fn changes(&mut self, node: &Node) -> Vec<String> {
        let path = format!("/v1/watch/{}?once=true&after={}", self.bucket, self.id);
        let text = eventually(SOON, "the end", || {
            Some(node.get(&path).text()).filter(|it| it.contains("event: end")).ok_or("none".into())
        });
        let mut events = Vec::new();
        for block in text.split("\n\n").filter(|block| block.contains("event: ")) {
            let field = |name| block.lines().find_map(|line| line.strip_prefix(name)).unwrap();
            let data: Value = serde_json::from_str(field("data: ")).unwrap();
            events.push(format!("{} {}", field("event: "), data["key"].as_str().unwrap_or_default()).trim().to_owned());
            self.id = field("id: ").into();
        }
        assert_eq!(events.pop().as_deref(), Some("end"));
        events.sort();
        events
    }

    /// The same without retries.
    fn distinct(&mut self, node: &Node) -> Vec<String> {
        Vec::from_iter(BTreeSet::from_iter(self.changes(node)))
    }
}

fn put(node: &Node, bucket: &str, key: &str) {
    node.object("PUT", bucket, key).header("Content-Type", "application/json").body("{}").send().expect(204);
}

#[test]
fn every_kind_of_bucket_has_its_changes_after_all_nodes_were_killed() {
    let mut cluster = Cluster::start(3);
    let kinds = [
        ("plain", json!({})),
        ("lww", json!({"conflict": "lww"})),
        ("merge", json!({"conflict": "merge"})),
        ("registers", json!({"mode": "linearizable"})),
    ];
    let mut followers = kinds.map(|(bucket, properties)| Follower::begin(&cluster[0], bucket, properties));
    for Follower { bucket, .. } in &followers {
        ["changed", "changed", "deleted"].into_iter().for_each(|key| put(&cluster[1], bucket, key));
        cluster[1].object("DELETE", bucket, "deleted").send().expect(204);
        let brief = cluster[2].object("PUT", bucket, "brief").header("Content-Type", "application/json");
        brief.header("Rondo-TTL", "1").body("{}").send().expect(204);
    }
    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    cluster.start_missing();
    cluster.settled(&[0, 1, 2], "healthy");
    for (follower, node) in followers.iter_mut().zip([0, 1, 2, 0]) {
        let all = || Some(follower.clone().distinct(&cluster[node])).filter(|it| it.contains(&"expire brief".into()));
        let events = eventually(SOON, "the expiry", || all().ok_or("none".into()));
        assert_eq!(events, ["delete brief", "delete deleted", "expire brief", "put changed"], "{}", follower.bucket);
    }
}

#[test]
fn catching_up_costs_what_has_changed_also_after_lost_disks_joins_and_leaves() {
    let mut cluster = Cluster::for_faults(3).start();
    let mut follower = Follower::begin(&cluster[0], "b", json!({"w": "all"}));
    put_all(&cluster[0], names(0..1_200));
    cluster[0].set_bucket("b", &json!({"w": "quorum"})).expect(200);
    assert_eq!(follower.changes(&cluster[1]), Vec::from_iter(names(0..1_200).map(|key| format!("put {key}"))));
    assert_eq!(follower.changes(&cluster[2]), [""; 0]);
    put(&cluster[0], "b", "k0001");
    cluster[0].object("DELETE", "b", "k0002").send().expect(204);
    let expected = ["delete k0002", "put k0001"].map(String::from);

    let wipe = |cluster: &mut Cluster, node: usize| {
        cluster[node].kill();
        std::fs::remove_dir_all(cluster[node].data_dir().join("engine")).unwrap();
        cluster.start_missing();
        let untrusted = || cluster[node].metric("rondo_store_untrusted_partitions");
        eventually(3 * SOON, "a refilled disk", || holds(untrusted() == 0.0, || "partitions are left".into()));
        cluster.settled(&[0, 1, 2], "healthy");
    };
    // This node has coordinated no write. One that has would fetch its last ones again, and they would count as changes.
    wipe(&mut cluster, 1);
    assert_eq!(follower.clone().distinct(&cluster[1]), expected, "the copies are not read");

    // Now no disk that has stored the changes stays.
    wipe(&mut cluster, 0);
    cluster.add(&[]);
    cluster.settled(&[0, 1, 2, 3], "healthy");
    request("POST", &cluster[0].url("/v1/admin/leave")).body(r#"{"node":"n3"}"#).send().expect(202);
    cluster[2].wait_end();
    let events = follower.distinct(&cluster[3]);
    assert!(expected.iter().all(|it| events.contains(it)) && !events.contains(&"gap".into()), "{events:?}");
    assert_eq!(follower.changes(&cluster[1]), [""; 0]);
}

#[test]
fn a_live_watch_outlasts_the_restart_of_the_other_nodes() {
    let mut cluster = Cluster::for_faults(3).start();
    Follower::begin(&cluster[0], "b", json!({}));
    let watcher = Watcher::start(&cluster[0], "b", None);
    cluster[0].pause();
    for node in [1, 2] {
        cluster[node].kill();
        cluster[node].start();
    }
    // No log in memory has this write.
    let write = || request("PUT", &cluster[1].url("/v1/kv/b/unseen")).body("1").send();
    eventually(SOON, "a write", || Some(write().status).filter(|status| *status == 204).ok_or("refused".into()));
    cluster[0].resume();
    assert_eq!(watcher.next().data["key"], "unseen");
}

#[test]
fn an_id_that_the_change_feeds_do_not_reach_is_a_gap() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let of_memory = node.get("/v1/kv/b?watch=true").json()["watch_id"].as_str().unwrap().to_owned();
    let mut follower = Follower::begin(node, "b", json!({}));
    let far = (follower.id.parse::<u64>().unwrap() + 3_600_000_000_000).to_string();
    for id in [of_memory, "0".into(), far, u64::MAX.to_string()] {
        let mut other = Follower { bucket: "b", id };
        assert_eq!((other.changes(node), other.changes(node)), (vec!["gap".into()], vec![]));
    }
    let set = |properties| node.set_bucket("b", &properties).expect(200);
    put(node, "b", "k");
    set(json!({"keep_changes": "30d"}));
    assert_eq!(follower.changes(node), ["put k"]);
    node.object("DELETE", "b", "k").send().expect(204);
    set(json!({"mode": "linearizable"}));
    assert_eq!(follower.changes(node), ["gap"], "another mode");
    set(json!({"keep_changes": null}));
    assert!(follower.clone().changes(node).contains(&"gap".into()), "turned off; the logs in memory follow the gap");
    set(json!({"keep_changes": 1}));
    assert_eq!(follower.changes(node), ["gap"], "turned on again");
    eventually(SOON, "a gap", || Some(()).filter(|()| follower.clone().changes(node) == ["gap"]).ok_or("none".into()));
    set(json!({"keep_changes": "1d"}));
    assert_eq!(follower.changes(node), ["gap"], "a longer time brings nothing back");
}

#[test]
fn a_restore_is_writes_in_the_same_cluster_and_a_gap_in_another() {
    let old = Cluster::start(1);
    let mut follower = Follower::begin(&old[0], "b", json!({}));
    put(&old[0], "b", "k");
    let folder = old.directory().join("backups");
    let run =
        |command, node: &Node| rondo([command, folder.to_str().unwrap(), "--endpoint", &node.url("")]).run().expect(0);
    run("backup", &old[0]);
    old[0].object("DELETE", "b", "k").send().expect(204);
    assert_eq!(follower.changes(&old[0]), ["delete k"]);
    run("restore", &old[0]);
    assert_eq!(follower.clone().changes(&old[0]), ["put k"]);

    // A feed rejects every id from before it began. The stamps of a new disk start a few seconds ahead of the clock.
    let stamp = UNIX_EPOCH + Duration::from_micros(follower.id.parse::<u64>().unwrap() / 1_000);
    let new = Cluster::start(1);
    eventually(SOON, "the time of the id", || holds(SystemTime::now() > stamp, || "it is ahead".into()));

    run("restore", &new[0]);
    assert_eq!(new[0].get("/v1/buckets/b").json()["keep_changes"], 604_800);
    assert_eq!(follower.changes(&new[0]), ["gap"]);
}

#[test]
fn the_end_of_one_sibling_leaves_the_key_and_another_conflict_is_a_gap() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let mut follower = Follower::begin(node, "b", json!({"blind_put": "sibling"}));
    put(node, "b", "k");
    node.object("PUT", "b", "k").header("Rondo-TTL", "1").body("brief").send().expect(204);
    let has_expiry = |text: &String| text.matches("event: put").count() == 2;
    let path = format!("/v1/watch/b?once=true&after={}", follower.id);
    let text = eventually(SOON, "the expiry", || Some(node.get(&path).text()).filter(has_expiry).ok_or("none".into()));
    assert!(!text.contains("event: expire"), "{text}");
    node.set_bucket("b", &json!({"conflict": "lww"})).expect(200);
    assert_eq!(follower.changes(node), ["gap"]);
}

#[test]
fn the_deletes_of_an_empty_bucket_reach_its_new_replicas() {
    let mut cluster = Cluster::for_faults(4).start();
    let mut follower = Follower::begin(&cluster[0], "b", json!({"n": 1}));
    for key in names(0..40) {
        put(&cluster[0], "b", &key);
        cluster[0].object("DELETE", "b", &key).send().expect(204);
    }
    cluster[0].set_bucket("b", &json!({"n": 3})).expect(200);
    request("POST", &cluster[0].url("/v1/admin/leave")).body(r#"{"node":"n4"}"#).send().expect(202);
    cluster[3].wait_end();
    assert_eq!(follower.distinct(&cluster[1]), Vec::from_iter(names(0..40).map(|key| format!("delete {key}"))));
}

#[test]
fn a_lost_disk_is_a_gap_only_where_it_was_the_only_replica_also_after_its_node_has_left() {
    let mut cluster = Cluster::for_faults(4).start();
    let buckets = [("single", json!({"n": 1})), ("weak", json!({"w": 1})), ("usual", json!({}))];
    let mut followers = buckets.map(|(bucket, properties)| Follower::begin(&cluster[0], bucket, properties));
    cluster[3].kill();
    std::fs::remove_dir_all(cluster[3].data_dir().join("engine")).unwrap();
    cluster.start_missing();
    cluster.settled(&[0, 1, 2, 3], "healthy");
    request("POST", &cluster[0].url("/v1/admin/leave")).body(r#"{"node":"n4"}"#).send().expect(202);
    cluster[3].wait_end();
    assert_eq!(followers.each_mut().map(|follower| follower.changes(&cluster[1]).concat()), ["gap", "", ""]);
}

#[test]
fn disks_that_are_lost_together_are_a_gap() {
    let mut cluster = Cluster::for_faults(3).start();
    let mut follower = Follower::begin(&cluster[0], "b", json!({}));
    put(&cluster[0], "b", "k");
    for node in [0, 1] {
        cluster[node].kill();
        std::fs::remove_dir_all(cluster[node].data_dir().join("engine")).unwrap();
    }
    cluster.start_missing();
    cluster.settled(&[0, 1, 2], "healthy");
    assert_eq!(follower.changes(&cluster[2]), ["gap"]);
}
