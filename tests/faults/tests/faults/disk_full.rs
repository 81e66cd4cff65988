//! A node whose disk is nearly full stores no writes. Everything else still works.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::time::Duration;

use rondo_tests::{Cluster, eventually, holds, rondo};

/// The disk guard checks once a second. The rest allows for a busy machine.
const NOTICED: Duration = Duration::from_secs(30);

/// Waits until every node sees all members up, and gives this many full disks as the only reasons for this health.
#[track_caller]
fn until_reported(cluster: &Cluster, health: &str, full_disks: usize) {
    for node in cluster.nodes() {
        eventually(NOTICED, "a status that names the full disks", || {
            let seen = node.get("/v1/cluster").json();
            let list = |field: &str| seen[field].as_array().cloned().unwrap_or_default();
            let are_up = list("members").iter().all(|member| member["state"] == "up");
            let named = seen["reasons"].to_string().matches("the disk is nearly full").count();
            let is_exact = named == full_disks && list("reasons").len() == full_disks;
            holds(seen["health"] == health && are_up && is_exact, || seen.to_string())
        });
    }
}

#[test]
fn a_full_disk_fails_only_writes_that_need_it() {
    let mut cluster = Cluster::for_faults(3).start();
    cluster[0].object("PUT", "b", "k").w(3).body("before").send().expect(204);
    // No disk has an exbibyte of free space.
    let full = cluster.directory().join("full.toml");
    std::fs::write(&full, format!("[disk]\nreserve_bytes = {}\n", 1_u64 << 60)).unwrap();
    cluster[1].flag("--config", full.to_str().unwrap());
    cluster[1].restart();
    until_reported(&cluster, "degraded", 1);
    let node = &cluster[1];
    assert_eq!(node.metric("rondo_store_low_disk"), 1.0);
    node.get("/readyz").expect(200);

    for (method, path) in [("PUT", "/v1/kv/b/other"), ("DELETE", "/v1/kv/b/other"), ("POST", "/v1/kv/b")] {
        let request = || {
            let request = rondo_tests::request(method, &node.url(path));
            if method == "DELETE" { request } else { request.body("x") }
        };
        request().send().expect(if method == "POST" { 201 } else { 204 });
        let refused = request().w(3).send().problem(507);
        assert!(refused["type"].as_str().unwrap().ends_with(":low-disk"), "{refused}");
        assert_eq!((&refused["outcome"], &refused["retryable"]), (&"not-applied".into(), &true.into()), "{method}");
    }
    for asked in cluster.nodes() {
        assert_eq!(asked.object("GET", "b", "k").send().expect(200).body, b"before", "reads still work");
    }
    // For the other nodes it counts as a failed replica.
    cluster[0].object("PUT", "b", "k").body("after").send().expect(204);
    let failed = cluster[0].object("PUT", "b", "k").w(3).body("all").send().problem(503);
    assert_eq!((&failed["required"], &failed["outcome"]), (&3.into(), &"unknown".into()), "{failed}");
    assert_eq!(node.local("b", "k")["versions"][0]["text"], "before", "nothing is written on a full disk");
    assert_ne!(node.object("GET", "b", "k").send().expect(200).body, b"before", "other nodes have a newer value");

    // The disk has room again.
    std::fs::write(&full, "[disk]\nreserve_bytes = 0\n").unwrap();
    cluster[1].restart();
    cluster.settled(&[0, 1, 2], "healthy");
    eventually(NOTICED, "writes on all three again", || {
        let answer = cluster[1].object("PUT", "b", "k").w(3).body("again").try_send()?;
        holds(answer.status == 204, || answer.text())
    });
    let held = cluster[1].local("b", "k");
    let versions = held["versions"].as_array().unwrap();
    assert!(versions.iter().any(|version| version["text"] == "again"), "{held}");
}

/// Members report a full disk as a value, but as text while the upgrade is held.
#[test]
fn a_cluster_whose_disks_are_full_is_unavailable() {
    for is_held in [false, true] {
        let mut cluster = Cluster::builder(3).env("RONDO_UPGRADE__HOLD", is_held).start();
        for node in cluster.nodes_mut() {
            node.variable("RONDO_DISK__RESERVE_BYTES", &(1_u64 << 60).to_string());
            node.restart();
        }

        until_reported(&cluster, "unavailable", 3);
        cluster[0].object("PUT", "b", "k").body("v").send().problem(507);
        let status = rondo(["status", "--endpoint", &cluster[0].url("")]).run().expect(4).text();
        for part in ["Requests for some keys fail.", "cannot write to their disks", "16 below quorum"] {
            assert!(status.contains(part), "{status}");
        }
    }
}

/// Deletes may use half of the reserve.
#[test]
fn a_cluster_whose_disks_are_full_can_be_emptied() {
    let mut cluster = Cluster::for_faults(3).start();
    cluster[0].object("PUT", "b", "k").w(3).body("before").send().expect(204);
    let available = cluster[0].metric("rondo_disk_available_bytes");
    let full = cluster.directory().join("full.toml");
    std::fs::write(&full, format!("[disk]\nreserve_bytes = {}\n", (available * 1.5) as u64)).unwrap();
    for node in cluster.nodes_mut() {
        node.flag("--config", full.to_str().unwrap());
        node.restart();
    }
    until_reported(&cluster, "unavailable", 3);
    cluster[1].object("PUT", "b", "k").body("after").send().problem(507);
    cluster[1].object("DELETE", "b", "k").w(3).send().expect(204);
    cluster[2].object("GET", "b", "k").r(3).send().expect(404);
    let verbose = cluster[0].get("/readyz?verbose").expect(200).json();
    assert!(verbose["disk_trouble"].as_str().unwrap().contains("writes are refused"), "{verbose}");
}
