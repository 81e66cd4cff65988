//! Followers with a backlog: each event is progress, and those that catch up take turns.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeSet;

use rondo_tests::watcher::{SOON, Watcher};
use rondo_tests::{Cluster, Node, eventually, request};
use serde_json::{Value, json};

use super::watch::{names, put_all};

fn first_id(node: &Node, properties: &Value) -> String {
    node.set_bucket("b", properties).expect(200);
    let listing = || Some(node.get("/v1/kv/b?watch=true")).filter(|it| it.status == 200).ok_or("none".into());
    eventually(SOON, "an id", listing).json()["watch_id"].as_str().unwrap().into()
}

/// Asks the nodes in turn, and takes only `events` of each response. Goes on from the first of these fields that the last
/// one has. Returns the keys, and the place at the end.
fn stumble(nodes: &[Node], mut place: String, events: usize, fields: &[&str]) -> (BTreeSet<String>, String) {
    let (mut keys, mut places) = (BTreeSet::new(), BTreeSet::new());
    for node in nodes.iter().cycle() {
        let asked = || request("GET", &node.url("/v1/watch/b?once=true")).header("Last-Event-ID", &place).send();
        let whole = || Some(asked().text()).filter(|it| it.contains("event: end")).ok_or("none".into());
        let text = eventually(SOON, "the end", whole);
        for block in text.split("\n\n").filter(|block| block.contains("event: ")).take(events) {
            let field = |name: &&str| block.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
            place = fields.iter().find_map(field).unwrap().into();
            if field(&"event") == Some("end") {
                return (keys, place);
            }
            let data: Value = serde_json::from_str(field(&"data").unwrap()).unwrap();
            keys.insert(data["key"].as_str().expect("no gap").to_owned());
        }
        assert!(places.insert(place.clone()), "stuck at {place} with {keys:?}");
    }
    unreachable!("there are nodes")
}

#[test]
fn a_follower_that_breaks_off_after_each_event_gets_through() {
    let cluster = Cluster::start(3);
    let id = first_id(&cluster[0], &json!({"keep_changes": "7d", "w": "all"}));
    put_all(&cluster[0], names(0..25));
    assert_eq!(stumble(cluster.nodes(), id, 1, &["id"]).0, names(0..25).collect());
}

#[test]
fn the_logs_in_memory_give_progress_too() {
    let cluster = Cluster::start(3);
    let id = first_id(&cluster[0], &json!({"w": "all"}));
    put_all(&cluster[0], names(0..40));
    assert_eq!(stumble(cluster.nodes(), id, 4, &["id"]).0, names(0..40).collect());
}

/// With W = 1, the id stands still while a replica is away.
#[test]
fn a_follower_gets_through_while_a_replica_is_away_and_then_learns_what_only_that_one_has() {
    let mut cluster = Cluster::start(3);
    let id = first_id(&cluster[0], &json!({"keep_changes": "7d", "w": 1}));
    for node in [0, 1] {
        cluster[node].kill();
    }
    cluster[2].object("PUT", "b", "lonely").body("1").send().expect(204);
    cluster[2].kill();
    for node in [0, 1] {
        cluster[node].start();
    }
    cluster.nodes_mut()[..2].iter_mut().for_each(Node::wait_ready);
    put_all(&cluster[0], names(0..20));
    let (keys, place) = stumble(&cluster.nodes()[..2], id, 3, &["resume", "id"]);
    assert_eq!(keys, names(0..20).collect());

    cluster.start_missing();
    cluster.settled(&[0, 1, 2], "healthy");
    assert!(stumble(cluster.nodes(), place, 99, &["resume", "id"]).0.contains("lonely"));
}

/// The node has memory for one turn, and the events of the first client are more than its connection takes.
#[test]
fn a_follower_that_does_not_read_keeps_no_other_one_waiting_and_misses_nothing() {
    let builder = Cluster::builder(1).env("RONDO_LIMITS__BODY_STALL_MS", 600_000);
    let cluster =
        builder.env("RONDO_LIMITS__VALUE_BYTES", 1 << 20).env("RONDO_LIMITS__BODY_BYTES_IN_FLIGHT", 4 << 20).start();
    let id = first_id(&cluster[0], &json!({"keep_changes": "7d"}));
    let line = |key| json!({"op": "put", "bucket": "b", "key": key, "text": "x".repeat(60_000)}).to_string() + "\n";
    for from in (0..300).step_by(30) {
        let lines = names(from..from + 30).map(line).collect::<String>();
        request("POST", &cluster[0].url("/v1/batch")).body(lines).send().expect(200);
    }
    let other = || drop(Watcher::start(&cluster[0], "b?prefix=k029", Some(&id)).until(names(290..300)));
    let slow = Watcher::start_late(&cluster[0], "b?values=true", Some(&id), other);
    assert!(slow.until(names(0..300)).iter().all(|event| event.kind == "put"));
}
