//! Deleted and expired objects leave the disks of all replicas, and nothing that they had replaced comes back: not from a
//! late hint, not from an old copy of a disk, and not from a member that was away (`docs/internals/deletes.md`).

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs;
use std::time::{Duration, Instant};

use rondo_tests::{Cluster, Node, copy_directory, eventually, for_a_while, holds, rondo};

/// Longest wait until a deleted object has left all disks, on a busy machine.
const SOON: Duration = Duration::from_secs(90);
/// Several attempts of the replicas to agree.
const SOME_ATTEMPTS: Duration = Duration::from_secs(5);

fn start(nodes: usize) -> Cluster {
    let cluster = Cluster::for_faults(nodes).env("RONDO_ANTI_ENTROPY__REAP_INTERVAL_MS", 1_000).start();
    cluster.settled(&(0..nodes).collect::<Vec<_>>(), "healthy");
    cluster
}

fn put(node: &Node, key: &str, value: &str) {
    node.object("PUT", "r", key).w(2).body(value).send().expect(204);
}

fn delete(node: &Node, key: &str) {
    node.object("DELETE", "r", key).w(2).send().expect(204);
}

/// Whether the node's disk has a row of the key, or a hint.
fn is_here(node: &Node, key: &str) -> bool {
    node.local("r", key)["found"] == true
}

#[track_caller]
fn leaves_all_disks(cluster: &Cluster, key: &str) {
    eventually(SOON, "an object that has left all disks", || {
        let left: Vec<&str> = cluster.nodes().iter().filter(|node| is_here(node, key)).map(Node::name).collect();
        holds(left.is_empty(), || format!("{key} is on {left:?}"))
    });
}

/// Every node answers for a while, even with one vote, that there is no such key.
#[track_caller]
fn stays_away(cluster: &Cluster, key: &str) {
    let began = Instant::now();
    while began.elapsed() < SOME_ATTEMPTS {
        for node in cluster.nodes() {
            node.object("GET", "r", key).r(1).send().expect_any(&[404, 503]);
        }
        for_a_while(Duration::from_millis(200), "a late value would show up at any time");
    }
}

#[test]
fn deleted_and_expired_objects_leave_all_disks() {
    let cluster = start(4);
    cluster[0].object("PUT", "r", "short").w(2).header("Rondo-Ttl", "1").body("a second").send().expect(204);
    cluster[0].set_bucket("docs", &serde_json::json!({"conflict": "merge"})).expect(200);
    let document = |node: usize, method| cluster[node].object(method, "docs", "short").w(2);
    document(0, "PATCH").header("Rondo-Ttl", "1").body(r#"{"old":1}"#).send().expect(204);
    let keys: Vec<String> = (0..100).map(|number| format!("key-{number}")).collect();
    keys.iter().for_each(|key| put(&cluster[1], key, "some value"));
    let seen = cluster[2].object("GET", "r", "key-0").r(2).send().expect(200).context();
    let deleted = keys.iter().map(|key| cluster[2].object("DELETE", "r", key).w(2).send().expect(204).context());
    let deleted: Vec<String> = deleted.collect();
    keys.iter().for_each(|key| leaves_all_disks(&cluster, key));
    // A reader that has seen the delete need not look for it.
    for node in cluster.nodes() {
        for context in [&seen, &deleted[0]] {
            node.object("GET", "r", "key-0").r(1).context(context).send().expect(404);
        }
        // A write after it is a new object.
        let written = node.object("PUT", "r", "key-0").w(2).context(&deleted[0]).body(node.name()).send().expect(204);
        assert_eq!(node.object("GET", "r", "key-0").r(2).send().expect(200).text(), node.name());
        // On all replicas, because the next reads ask only one.
        node.object("DELETE", "r", "key-0").w(3).context(&written.context()).send().expect(204);
    }
    leaves_all_disks(&cluster, "short");
    eventually(SOON, "an expired document that has left all disks", || {
        holds(cluster.nodes().iter().all(|node| node.local("docs", "short")["found"] == false), String::new)
    });
    document(1, "PATCH").body(r#"{"new":1}"#).send().expect(204);
    assert_eq!(document(2, "GET").send().expect(200).text(), r#"{"new":1}"#);
    let reaped: f64 = cluster.nodes().iter().map(|node| node.metric("rondo_reaped_rows_total")).sum();
    assert!(reaped >= 3.0 * keys.len() as f64, "{reaped}");
}

/// A tombstone waits as a hint while its node is down. Meanwhile the key is written anew. Neither the tombstone nor what
/// it had replaced harms the new value.
#[test]
fn a_late_hint_changes_nothing() {
    let mut cluster = start(4);
    let sloppy = |node: &Node, method: &str, value: &str| {
        node.object(method, "r", "k").w(2).header("Rondo-Quorum", "sloppy").body(value).send().expect(204);
    };
    ["1", "2", "3"].iter().for_each(|value| put(&cluster[0], "k", value));
    let away = cluster.nodes().iter().position(|node| node.local("r", "k")["owner"] == true).unwrap();
    cluster[away].kill();
    let others: Vec<usize> = (0..4).filter(|node| *node != away).collect();
    sloppy(&cluster[others[0]], "PUT", "4");
    sloppy(&cluster[others[0]], "DELETE", "");
    let keeper = eventually(SOON, "a hint for the node that is down", || {
        let keeper = others.iter().copied().find(|&node| !cluster[node].local("r", "k")["hint_for"].is_null());
        keeper.ok_or_else(|| "no node keeps a hint".into())
    });
    cluster[keeper].kill();
    cluster[away].start();
    cluster[away].wait_ready();
    for_a_while(SOME_ATTEMPTS, "the owners must not agree while a member with a hint is away");
    let at = others.iter().copied().find(|node| *node != keeper).unwrap();
    put(&cluster[at], "k", "new");
    cluster[keeper].start();
    cluster[keeper].wait_ready();
    eventually(SOON, "the end of all hints", || {
        let hints: f64 = cluster.nodes().iter().map(|node| node.metric("rondo_hints")).sum();
        holds(hints == 0.0, || format!("{hints} hints"))
    });
    for node in cluster.nodes() {
        assert_eq!(node.object("GET", "r", "k").r(2).send().expect(200).text(), "new", "{}", node.name());
    }
    delete(&cluster[keeper], "k");
    leaves_all_disks(&cluster, "k");
}

#[test]
fn an_old_copy_of_a_disk_brings_nothing_back() {
    let mut cluster = start(3);
    put(&cluster[0], "k", "old");
    put(&cluster[0], "stays", "old");
    eventually(SOON, "a value on all disks", || {
        holds(["k", "stays"].iter().all(|key| is_here(&cluster[2], key)), || "not yet".into())
    });
    let copy = cluster.directory().join("copy");
    cluster[2].terminate();
    copy_directory(cluster[2].data_dir(), &copy);
    cluster[2].start();
    cluster[2].wait_ready();
    delete(&cluster[1], "k");
    leaves_all_disks(&cluster, "k");
    cluster[2].kill();
    fs::remove_dir_all(cluster[2].data_dir()).unwrap();
    fs::rename(&copy, cluster[2].data_dir()).unwrap();
    cluster[2].start();
    cluster[2].wait_ready();
    stays_away(&cluster, "k");
    leaves_all_disks(&cluster, "k");
    for node in cluster.nodes() {
        assert_eq!(node.object("GET", "r", "stays").r(2).send().expect(200).text(), "old");
    }
}

#[test]
fn a_deleted_register_leaves_all_disks_and_its_conditions_hold() {
    let builder = Cluster::for_faults(3).env("RONDO_PARTITIONS", 4);
    let mut cluster = builder.env("RONDO_ANTI_ENTROPY__REAP_INTERVAL_MS", 1_000).start();
    cluster.make_linearizable("r");
    let written = cluster[0].object("PUT", "r", "k").body("old").send().expect(204);
    let read = cluster[1].object("GET", "r", "k").send().expect(200);
    eventually(SOON, "a value on all disks", || holds(is_here(&cluster[2], "k"), || "not yet".into()));
    let copy = cluster.directory().join("copy");
    cluster[2].terminate();
    copy_directory(cluster[2].data_dir(), &copy);
    let [_, deleted] = ["k", "other"].map(|key| cluster[0].object("DELETE", "r", key).send().expect(204));
    let missed = cluster[1].object("GET", "r", "k").send().expect(404);
    cluster[2].start();
    cluster[2].wait_ready();
    ["k", "other"].iter().for_each(|key| leaves_all_disks(&cluster, key));
    cluster[2].kill();
    fs::remove_dir_all(cluster[2].data_dir()).unwrap();
    fs::rename(&copy, cluster[2].data_dir()).unwrap();
    cluster[2].start();
    cluster[2].wait_ready();
    cluster[2].object("GET", "r", "k").send().expect(404);
    leaves_all_disks(&cluster, "k");
    for (key, seen, status) in [("k", &written, 412), ("k", &read, 412), ("k", &missed, 204), ("other", &deleted, 204)]
    {
        cluster[2].object("PUT", "r", key).context(&seen.context()).body("new").send().expect(status);
    }
    assert_ne!(cluster[0].object("GET", "r", "k").send().expect(200).etag(), written.etag());
}

#[test]
fn a_member_that_stays_away_delays_it_and_is_named() {
    let mut cluster = start(3);
    put(&cluster[0], "k", "old");
    eventually(SOON, "a value on all disks", || holds(is_here(&cluster[2], "k"), || "not yet".into()));
    cluster[2].kill();
    delete(&cluster[0], "k");
    let address = cluster[0].client_addr().to_string();
    let status = || rondo(["status", "--endpoint", &address]).run();
    eventually(SOON, "a status that names the member", || {
        let status = status();
        let text = status.text();
        holds(text.contains("deleted objects stay on disk: n3 is not responding"), || text)
    });
    for_a_while(SOME_ATTEMPTS, "the tombstones must stay while a member is away");
    assert!(is_here(&cluster[0], "k") && is_here(&cluster[1], "k"));
    assert!(cluster[0].metric("rondo_reaping_delayed_by_members") >= 1.0);
    cluster[2].start();
    cluster[2].wait_ready();
    rondo_tests::advice::all_right(&cluster[0]);
    leaves_all_disks(&cluster, "k");
    stays_away(&cluster, "k");
}
