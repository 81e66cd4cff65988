//! A bucket with data gets another N. Reads find every acknowledged write meanwhile, no request fails, and in the end each
//! key is on its N replicas and nowhere else.

#![allow(clippy::unwrap_used, reason = "a test")]

use std::time::Duration;

use rondo_tests::{Answer, Cluster, Load, Node, eventually, holds, request};
use serde_json::{Value, json};

const RESIZED: Duration = Duration::from_secs(120);

fn set(node: &Node, properties: &Value) -> Answer {
    request("PUT", &node.url("/v1/buckets/b")).body(properties.to_string()).send()
}

fn stored(node: &Node) -> Vec<String> {
    let keys: Vec<String> = (0..60).map(|number| format!("key-{number}")).collect();
    keys.iter().for_each(|key| drop(node.object("PUT", "b", key).body(key.clone()).send().expect(204)));
    keys
}

/// The details of the events of this kind, newest first.
fn events(node: &Node, kind: &str) -> Vec<Value> {
    let events = node.get("/v1/events").expect(200).json()["events"].as_array().unwrap().clone();
    events.into_iter().filter(|event| event["kind"] == kind).map(|event| event["detail"].clone()).collect()
}

/// Waits until the last resize has given the bucket this N.
#[track_caller]
fn resized(cluster: &Cluster, n: usize) {
    eventually(RESIZED, "the end of the resize", || {
        let ended = events(&cluster[0], "resized");
        holds(ended.first() == Some(&json!(format!("bucket b, n={n}"))), || format!("{ended:?}"))
    });
    cluster.still();
}

fn copies(cluster: &Cluster, key: &str) -> usize {
    cluster.nodes().iter().filter(|node| node.local("b", key)["versions"] != json!([])).count()
}

#[track_caller]
fn are_read<'a>(nodes: &[Node], keys: impl IntoIterator<Item = &'a String>) {
    for (node, key) in nodes.iter().cycle().zip(keys) {
        assert_eq!(node.object("GET", "b", key).send().expect(200).text(), *key);
    }
}

#[test]
fn a_smaller_n_keeps_the_writes_that_the_remaining_replica_has_missed() {
    let mut cluster = Cluster::for_faults(3).env("RONDO_DISK__HINT_BYTES", 0).start();
    cluster[2].kill();
    let keys = stored(&cluster[0]);
    set(&cluster[0], &json!({"n": 1, "r": 1, "w": 1})).expect(200);
    // The resize waits for the replica that is down, and says so. The old replicas serve the bucket.
    eventually(RESIZED, "the reason for the wait", || {
        let transfers = cluster[0].get("/v1/transfers").expect(200).json();
        let obstacle = &transfers["members"][0]["obstacles"][0];
        holds(obstacle["obstacle"] == "member-down" && obstacle["node"] == "n3", || transfers.to_string())
    });
    are_read(&cluster.nodes()[..2], &keys[..20]);

    // Partitions may have begun to move before n3 was known to be down. Until the voters take that back, a write needs
    // the new replica too, which can be n3.
    eventually(RESIZED, "the partitions to return to their old replicas", || {
        let transfers = cluster[1].get("/v1/transfers").expect(200).json();
        holds(transfers["active"] == json!([]), || transfers.to_string())
    });
    for key in &keys[..20] {
        let written = cluster[1].object("PUT", "b", key).body(key.clone()).send().expect(204);
        assert_eq!(written.header("Rondo-Acks"), Some("2/3"), "1 of 1 is a majority");
    }

    cluster[2].start();
    resized(&cluster, 1);
    assert!(keys.iter().all(|key| copies(&cluster, key) == 1));
    are_read(cluster.nodes(), &keys);
    assert_eq!(events(&cluster[0], "resizing"), ["bucket b, from n=3 to n=1"]);
}

#[test]
fn a_larger_n_hides_no_write_and_brings_no_deleted_one_back() {
    let mut cluster = Cluster::for_faults(3).start();
    let keys = stored(&cluster[0]);
    set(&cluster[1], &json!({"n": 1})).expect(200);
    resized(&cluster, 1);
    let (deleted, kept) = keys.split_at(20);
    deleted.iter().for_each(|key| drop(cluster[0].object("DELETE", "b", key).send().expect(204)));
    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    cluster.start_missing();

    // The default is 3.
    request("DELETE", &cluster[2].url("/v1/buckets/b")).send().expect(200);
    are_read(cluster.nodes(), &kept[..20]);
    let listed = cluster[1].get("/v1/kv/b").expect(200).json();
    assert_eq!(listed["items"].as_array().unwrap().len(), kept.len(), "{listed}");
    resized(&cluster, 3);
    assert!(kept.iter().all(|key| copies(&cluster, key) == 3));
    deleted.iter().for_each(|key| drop(cluster[0].object("GET", "b", key).r("all").send().expect(404)));
}

#[test]
fn resizes_and_a_join_fail_no_request() {
    let mut cluster = Cluster::start(4);
    let load = Load::start_with_majorities(&[cluster[0].client_addr(), cluster[3].client_addr()], "b", 2);
    load.wait_for(200);
    // The table gets wider for the first one.
    set(&cluster[1], &json!({"n": 4})).expect(200);
    resized(&cluster, 4);
    cluster.add(&[]);
    set(&cluster[2], &json!({"n": 2})).expect(200);
    resized(&cluster, 2);
    eventually(RESIZED, "the share of the new member", || {
        let members = cluster[0].get("/v1/cluster").json()["members"].as_array().unwrap().clone();
        let owns = |member: &Value| member["name"] == "n5" && member["owned_partitions"] != 0;
        holds(members.iter().any(owns), || format!("{members:?}"))
    });
    cluster.still();

    let seen = load.stop();
    assert_eq!(seen.failures, Vec::<String>::new(), "of {} requests", seen.requests);
    are_read(cluster.nodes(), seen.written.iter().step_by(1 + seen.written.len() / 3_000));
    for key in seen.written.iter().step_by(seen.written.len() / 100) {
        eventually(RESIZED, "each key on its owners only", || holds(copies(&cluster, key) == 2, || key.clone()));
    }
}

#[test]
fn an_empty_bucket_has_its_n_at_once_and_registers_are_never_resized() {
    let cluster = Cluster::start(3);
    cluster.still();
    set(&cluster[0], &json!({"n": 1})).expect(200);
    let written = cluster[0].object("PUT", "b", "k").body("v").send().expect(204);
    assert_eq!((written.header("Rondo-Acks"), events(&cluster[0], "resizing").len()), (Some("1/1"), 0));

    let shown = set(&cluster[0], &json!({"n": 2})).expect(200).json();
    assert_eq!((&shown["n"], shown.get("resized_from")), (&json!(2), None));
    set(&cluster[0], &json!({"resized_from": 3})).problem(400);
    resized(&cluster, 2);
    cluster[0].object("DELETE", "b", "k").send().expect(204);
    let refused = set(&cluster[0], &json!({"mode": "linearizable", "n": 3})).problem(409);
    assert!(refused["detail"].as_str().unwrap().contains("set n=3 first"), "{refused}");
    set(&cluster[0], &json!({"mode": "linearizable"})).expect(200);
    cluster[1].object("PUT", "b", "register").body("v").send().expect(204);
    assert_eq!(copies(&cluster, "register"), 2);
}

/// A join changes the order of replicas that stay. The former first one would miss later deletes.
#[test]
fn a_bucket_with_one_replica_is_on_one_node_after_a_join() {
    let mut cluster = Cluster::start(3);
    set(&cluster[0], &json!({"n": 1})).expect(200);
    let keys = stored(&cluster[0]);
    cluster.add(&[]).wait_ready();
    cluster.still();
    for key in &keys {
        eventually(RESIZED, "each key on its owner only", || holds(copies(&cluster, key) == 1, || key.clone()));
    }
    are_read(cluster.nodes(), &keys);
}
