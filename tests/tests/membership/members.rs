//! Nodes join, leave and are removed while clients write and read. No planned change fails a request, no acknowledged
//! write is lost, and in the end each key is on its N replicas and nowhere else.

#![allow(clippy::unwrap_used, reason = "a test")]

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_tests::{Answer, Cluster, Load, Node, eventually, holds, request, rondo};
use serde_json::{Value, json};

/// A change begins after 2 to 10 s. A small cluster then moves its data within seconds.
const CHANGED: Duration = Duration::from_secs(120);

/// Requests a change of the members.
fn ask(node: &Node, change: &str, body: &Value) -> Answer {
    request("POST", &node.url(&format!("/v1/admin/{change}"))).body(body.to_string()).send()
}

fn members(node: &Node) -> Result<BTreeMap<String, Value>, String> {
    let cluster = request("GET", &node.url("/v1/cluster")).try_send()?.json();
    let members = cluster["members"].as_array().ok_or("not ready")?.clone();
    Ok(members.into_iter().map(|member| (member["name"].as_str().unwrap().to_string(), member)).collect())
}

/// Waits until these are the members, and nothing moves any more.
#[track_caller]
fn settled(cluster: &Cluster, seen_by: usize, names: &[&str]) {
    eventually(CHANGED, "the members", || {
        let members = members(&cluster[seen_by])?;
        holds(members.keys().eq(names.iter()), || format!("{:?} instead of {names:?}", members.keys()))
    });
    cluster.still();
}

/// Returns the names of the running nodes that have a key on their disks.
fn holders<'a>(cluster: &'a Cluster, bucket: &str, key: &str) -> Vec<&'a str> {
    let has = |node: &&Node| !node.local(bucket, key)["versions"].as_array().unwrap().is_empty();
    cluster.nodes().iter().filter(|node| node.has_process()).filter(has).map(Node::name).collect()
}

/// Checks that the load had no failure, and that a sample of its keys is readable, and on exactly three nodes.
#[track_caller]
fn kept(cluster: &Cluster, load: Load, bucket: &str, read_at: usize) {
    let seen = load.stop();
    assert_eq!(seen.failures, Vec::<String>::new(), "of {} requests", seen.requests);
    assert!(seen.written.len() > 100, "only {} keys", seen.written.len());
    for key in seen.written.iter().step_by(1 + seen.written.len() / 3_000) {
        assert_eq!(cluster[read_at].object("GET", bucket, key).r(2).send().expect(200).text(), *key);
    }
    for key in seen.written.iter().step_by(seen.written.len() / 100) {
        eventually(CHANGED, "each key on its owners only", || {
            let holders = holders(cluster, bucket, key);
            holds(holders.len() == 3, || format!("{key} is on {holders:?}"))
        });
    }
}

#[test]
fn nodes_join_and_leave_without_a_failed_request() {
    let mut cluster = Cluster::for_faults(3).env("RONDO_PARTITIONS", 256).start();
    let load = Load::start(&[cluster[0].client_addr(), cluster[2].client_addr()], "b", 2);
    load.wait_for(200);
    cluster.add(&[]);
    cluster.add(&["--weight", "2"]);
    settled(&cluster, 0, &["n1", "n2", "n3", "n4", "n5"]);
    let shares = members(&cluster[3]).unwrap();
    let owned = |name: &str| shares[name]["owned_partitions"].as_f64().unwrap();
    assert!(owned("n4") > 100.0 && owned("n5") > 1.7 * owned("n4"), "{shares:?}");

    // Two leave at the same time. One of them has voted so far.
    for name in ["n2", "n4"] {
        ask(&cluster[0], "leave", &json!({ "node": name })).expect(202);
    }
    for node in [1, 3] {
        let ended = cluster[node].wait_end();
        assert_eq!(ended.code(), Some(0), "{}", cluster[node].log_tail());
    }
    settled(&cluster, 2, &["n1", "n3", "n5"]);
    load.wait_for(200);
    kept(&cluster, load, "b", 4);

    // The directory of a node that has left is that of a new one.
    cluster[1].start();
    settled(&cluster, 0, &["n1", "n2", "n3", "n5"]);
}

#[test]
fn fewer_members_than_replicas_are_refused() {
    let cluster = Cluster::start(3);
    let refused = ask(&cluster[1], "leave", &json!({})).problem(409);
    assert!(refused["detail"].as_str().unwrap().contains("2 members would remain"), "{refused}");
    let refused = ask(&cluster[0], "remove", &json!({"node": "n2"})).problem(409);
    assert!(refused["detail"].as_str().unwrap().contains("2 members would remain"), "{refused}");
    assert_eq!(members(&cluster[0]).unwrap().len(), 3);
}

#[test]
fn a_member_that_was_removed_comes_back_as_a_new_one_without_its_old_data() {
    let mut cluster = Cluster::for_faults(4).start();
    let keys: Vec<String> = (0..40).map(|number| format!("key-{number}")).collect();
    keys.iter().for_each(|key| drop(cluster[0].object("PUT", "b", key).w("all").body("old").send().expect(204)));
    let refused = ask(&cluster[0], "remove", &json!({"node": "n4"})).problem(409);
    assert!(refused["detail"].as_str().unwrap().contains("n4 is not down"), "{refused}");

    let before = members(&cluster[0]).unwrap()["n4"]["id"].clone();
    let load = Load::start(&[cluster[0].client_addr(), cluster[1].client_addr()], "load", 2);
    load.wait_for(100);
    cluster[3].kill();
    eventually(CHANGED, "a dead member", || {
        let state = members(&cluster[0])?["n4"]["state"].clone();
        holds(state == "down", || state.to_string())
    });
    ask(&cluster[0], "remove", &json!({"node": "n4"})).expect(202);
    settled(&cluster, 0, &["n1", "n2", "n3"]);
    keys.iter().for_each(|key| drop(cluster[0].object("DELETE", "b", key).w("all").send().expect(204)));

    cluster[3].start();
    cluster[3].wait_ready();
    settled(&cluster, 0, &["n1", "n2", "n3", "n4"]);
    assert_ne!(members(&cluster[0]).unwrap()["n4"]["id"], before);
    for (node, key) in (0..4).cycle().zip(&keys) {
        cluster[node].object("GET", "b", key).r(1).send().expect(404);
    }
    kept(&cluster, load, "load", 3);
}

#[test]
fn a_node_that_is_started_again_while_it_leaves_stays() {
    let mut cluster = Cluster::for_faults(4).start();
    ask(&cluster[0], "leave", &json!({"node": "n4"})).expect(202);
    eventually(CHANGED, "a member that leaves", || {
        let state = members(&cluster[0])?["n4"]["state"].clone();
        holds(state == "leaving", || state.to_string())
    });
    cluster[3].kill();
    cluster[3].start();
    cluster[3].wait_ready();
    settled(&cluster, 0, &["n1", "n2", "n3", "n4"]);
    assert!(cluster[3].is_running());
}

/// Keys with their names as values.
fn stored(node: &Node, bucket: &str, w: &str) -> Vec<String> {
    let keys: Vec<String> = (0..60).map(|number| format!("key-{number}")).collect();
    keys.iter().for_each(|key| drop(node.object("PUT", bucket, key).w(w).body(key.clone()).send().expect(204)));
    keys
}

#[test]
fn each_level_of_a_quorum_needs_its_zones() {
    let mut cluster = Cluster::for_faults(5).zones(&["a", "b", "b", "c", "c"]).start();
    cluster.still();
    let keys = stored(&cluster[1], "b", "each-quorum");
    // Only zone a is left, and its one node owns every key.
    (1..5).for_each(|node| cluster[node].kill());
    for key in &keys {
        assert_eq!(cluster[0].object("GET", "b", key).r("local-quorum").send().expect(200).text(), *key);
        cluster[0].object("PUT", "b", key).w("local-quorum").body("later").send().expect(204);
    }
    cluster[0].object("GET", "b", &keys[0]).r("quorum").send().expect(503);

    (1..3).for_each(|node| cluster[node].start());
    for key in &keys {
        eventually(CHANGED, "a quorum of two zones", || {
            let answer = cluster[1].object("GET", "b", key).r("quorum").try_send()?;
            holds(answer.status != 503, || answer.text()).map(|()| assert_eq!(answer.expect(200).text(), "later"))
        });
    }
    cluster[1].object("PUT", "b", "new").w("each-quorum").body("v").send().expect(503);
}

#[test]
fn members_change_their_zones_and_one_is_replaced_by_name() {
    let mut cluster = Cluster::for_faults(4).zones(&["a", "a", "b", "c"]).start();
    let load = Load::start(&[cluster[0].client_addr()], "b", 2);
    load.wait_for(200);
    ask(&cluster[0], "zone", &json!({"node": "n2", "zone": "b"})).expect(202);
    // Now n1 is alone in its zone, and owns as much as n4.
    eventually(CHANGED, "the new shares", || {
        let members = members(&cluster[0])?;
        let owned = |name: &str| &members[name]["owned_partitions"];
        holds(members["n2"]["zone"] == "b" && owned("n1") == owned("n4"), || format!("{members:?}"))
    });
    cluster.add(&["--zone", "c"]);
    settled(&cluster, 0, &["n1", "n2", "n3", "n4", "n5"]);
    cluster[3].kill();
    eventually(CHANGED, "n4 to be given up", || {
        let answer = ask(&cluster[0], "replace", &json!({"old": "n4", "new": "n5"}));
        holds(answer.status == 202, || answer.text())
    });
    settled(&cluster, 0, &["n1", "n2", "n3", "n5"]);
    kept(&cluster, load, "b", 4);
}

#[test]
fn an_operator_plans_a_join_sees_what_holds_it_up_and_finds_it_in_the_history() {
    let mut cluster = Cluster::for_faults(3).env("RONDO_PARTITIONS", 256).start();
    let says = |node: &Node, command: &str, parts: &[&str]| {
        eventually(CHANGED, command, || {
            let text = rondo(command.split(' ').chain(["--endpoint", &node.url("")])).run().text();
            holds(parts.iter().all(|part| text.contains(part)), || text)
        });
    };
    stored(&cluster[0], "b", "all");
    says(&cluster[0], "plan join n4", &["join n4: 192 partition replicas would move"]);
    assert_eq!(members(&cluster[0]).unwrap().len(), 3);

    cluster[2].kill();
    says(&cluster[0], "events", &["down"]);
    cluster.add(&[]);
    // How many partitions wait depends on the random ids of the nodes.
    for command in ["transfers", "status"] {
        says(&cluster[0], command, &["joins", " of 192", "n3 is down ("]);
    }
    cluster[2].start();
    settled(&cluster, 0, &["n1", "n2", "n3", "n4"]);
    says(&cluster[0], "transfers", &["no transfers in progress"]);

    // The new member knows what happened before it joined.
    eventually(CHANGED, "the older events", || {
        let events = cluster[3].get("/v1/events").expect(200).json()["events"].as_array().unwrap().clone();
        let count = |kind: &str, of: &str| events.iter().filter(|e| e["kind"] == kind && e["subject"] == of).count();
        let is_of_initial_member = |e: &Value| e["kind"] == "joined" && e["subject"] == e["node"] && e["node"] != "n4";
        let has_all = events.iter().any(is_of_initial_member) && count("joined", "n4") == 1;
        holds(has_all, || format!("{events:?}"))
    });
}
