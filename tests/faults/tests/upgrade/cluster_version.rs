//! The cluster version, without an old binary: a cluster that is founded with `upgrade.hold` has the previous one, and
//! the fixtures of f0c303f have the lowest.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::time::Duration;

use rondo_tests::{Cluster, Load, Node, Output, eventually, for_a_while, holds, request, rondo};
use serde_json::{Value, json};

use super::releases::cluster_of_version_6;

const HOLD: &str = "RONDO_UPGRADE__HOLD";
pub(super) const SETTLE: &str = "RONDO_UPGRADE__SETTLE_S";
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

pub(super) fn run(node: &Node, command: &str) -> Output {
    rondo(command.split(' ').chain(["--endpoint", &node.url("")])).run()
}

/// Waits for a state of the upgrade, and returns all that the node says about it.
#[track_caller]
pub(super) fn wait_for(node: &Node, state: &str) -> Value {
    eventually(PATIENCE, state, || {
        let upgrade = node.get("/v1/cluster").json()["upgrade"].clone();
        holds(upgrade["state"] == state, || upgrade.to_string()).map(|()| upgrade)
    })
}

/// Checks the cluster version, and the format by which the previous release accepts or refuses the directory.
#[track_caller]
fn check_version(node: &Node, version: u8, format: u8) {
    assert_eq!(node.metric("rondo_cluster_version"), f64::from(version));
    assert_eq!(std::fs::read_to_string(node.data_dir().join("FORMAT")).unwrap(), format!("rondo-data {format}\n"));
}

#[test]
fn a_new_cluster_begins_with_the_highest_version() {
    let cluster = Cluster::start(2);
    cluster.nodes().iter().for_each(|node| check_version(node, 11, 6));
    assert_eq!(run(&cluster[0], "upgrade finish").expect(0).text(), "cluster version 11\n");
    assert!(run(&cluster[0], "upgrade hold").expect(0).text().contains("the next upgrade is held"));
    eventually(PATIENCE, "the hold to spread", || holds(cluster[1].metric("rondo_upgrade_held") == 1.0, String::new));
}

#[test]
fn grouped_buckets_wait_for_the_upgrade() {
    let cluster = Cluster::builder(1).env(HOLD, true).env("RONDO_UPGRADE__FOUNDING_VERSION", 8).env(SETTLE, 0).start();
    let node = &cluster[0];
    wait_for(node, "held");
    let send = |method, path: &str, body: &str| request(method, &node.url(path)).body(body).send();
    for (method, path, body) in [
        ("PUT", "/v1/kv/b~grouped/a/1", "1"),
        ("GET", "/v1/kv/b~grouped?prefix=a/", ""),
        ("GET", "/v1/watch/b~grouped", ""),
        ("GET", "/v1/replicas/b~grouped/a/1", ""),
        ("PUT", "/v1/buckets/b~grouped", r#"{"ttl":60}"#),
    ] {
        assert!(send(method, path, body).expect_any(&[400, 409]).text().contains("cluster version 9"), "{path}");
    }
    let batch = request("POST", &node.url("/v1/batch")).header("Content-Type", "application/x-ndjson");
    let line = json!({"op": "put", "bucket": "b~grouped", "key": "a/1", "value": 1});
    assert!(batch.body(line.to_string()).send().text().contains("cluster version 9"));
    run(node, "upgrade finish").expect(0);
    wait_for(node, "finished");
    send("PUT", "/v1/kv/b~grouped/a/1", "1").expect(204);
}

#[test]
fn an_operator_finishes_once_all_members_are_there_and_no_request_fails() {
    let mut cluster = Cluster::for_faults(3).env(HOLD, true).env(SETTLE, 0).start();
    wait_for(&cluster[0], "held");
    cluster[2].kill();
    cluster.settled(&[0], "degraded");
    run(&cluster[0], "upgrade finish").expect(6).says(&["n3 is down"]);
    let status = run(&cluster[0], "status").text();
    let waits = "cluster version 10; the upgrade to 11 is waiting: n3 is down. You can roll back until you run";
    assert!(status.contains(waits), "{status}");
    cluster[2].restart();
    cluster.settled(&[0, 1, 2], "healthy");
    cluster.nodes().iter().for_each(|node| check_version(node, 10, 5));

    let load = Load::start(&[cluster[0].client_addr()], "upgrade", 1);
    run(&cluster[1], "upgrade finish").expect(0);
    for node in cluster.nodes() {
        wait_for(node, "finished");
        check_version(node, 11, 6);
    }
    load.wait_for(20);
    assert_eq!(load.stop().failures, Vec::<String>::new());
    assert!(run(&cluster[0], "events").expect(0).text().contains("upgraded"));
    cluster.add(&[]).wait_ready();
    check_version(&cluster[3], 11, 6);
}

#[test]
fn the_features_of_a_skipped_version_wait_for_the_upgrade() {
    let cluster = cluster_of_version_6();
    let node = &cluster[0];
    check_version(node, 6, 1);
    run(node, "token create cron --scope backup").expect(1).says(&["until the upgrade is finished"]);
    run(node, "token create web --single-keys").expect(1).says(&["until the upgrade is finished"]);
    run(node, "bucket set careful strict=true").expect(1).says(&["until the upgrade"]);
    run(node, "bucket set logs quota=1GB").expect(1).says(&["until the upgrade"]);
    cluster.make_linearizable("exact");
    let edit = |method, query| request(method, &node.url(&format!("/v1/kv/exact/k{query}")));
    let attempts = || {
        let (patched, added) = (edit("PATCH", "").body("{}").send(), edit("POST", "?add=1&field=/n").send());
        [node.set_bucket("docs", &json!({"conflict": "merge"})), patched, added]
    };
    let keeps_its_etag = || {
        let written = node.object("PUT", "b", "k").body("v").send().expect(204);
        node.object("PATCH", "b", "k").header("Rondo-Ttl", "1h").send().expect(204).etag() == written.etag()
    };
    for refused in attempts() {
        assert!(refused.problem(400).to_string().contains("the upgrade of the cluster is finished"));
    }
    assert!(!keeps_its_etag());
    run(node, "upgrade finish").expect(0);
    eventually(PATIENCE, "documents", || {
        let statuses = attempts().map(|answer| answer.status);
        holds(statuses == [200, 204, 200], || format!("{statuses:?}"))
    });
    assert!(keeps_its_etag());
    check_version(node, 11, 6);
}

#[test]
fn an_upgrade_finishes_by_itself_when_no_member_holds_it() {
    let mut cluster = Cluster::builder(2).env(HOLD, true).env(SETTLE, 1).start();
    for (node, state) in cluster.nodes_mut().iter_mut().zip(["held", "finished"]) {
        node.variable(HOLD, "false");
        node.restart();
        wait_for(node, state);
    }
    cluster[1].restart();
    check_version(&cluster[1], 11, 6);
}

#[test]
fn a_hold_outlasts_a_restart_and_ends_with_its_upgrade() {
    let mut cluster = Cluster::builder(1).env(HOLD, true).start();
    let node = &mut cluster[0];
    node.variable(HOLD, "false");
    node.restart();
    assert!((500..=600).contains(&wait_for(node, "settling")["finishes_in_s"].as_u64().unwrap()));
    run(node, "upgrade hold").expect(0);
    node.variable(SETTLE, "0");
    node.restart();
    for_a_while(Duration::from_secs(2), "the upgrade would finish");
    wait_for(node, "held");
    check_version(node, 10, 5);
    run(node, "upgrade finish").expect(0);
    let status: Value = serde_json::from_slice(&run(node, "status --output json").stdout).unwrap();
    assert_eq!((&status["upgrade"]["cluster_version"], &status["upgrade"]["held"]), (&11.into(), &false.into()));
}

/// The two results that differ between releases 0.4.0 and 0.5.0.
fn release_of_results(node: &Node) -> String {
    let line = json!({"op": "get", "bucket": "b", "key": "missing"}).to_string();
    let batch = request("POST", &node.url("/v1/batch")).header("Content-Type", "application/x-ndjson");
    let etag = batch.body(line).send().expect(200).json()["etag"].take();

    let post = || request("POST", &node.url("/v1/kv/b")).header("Idempotency-Key", "one").body("v").send().expect(201);
    let [first, second] = [post(), post()].map(|answer| answer.header("Location").unwrap().to_owned());

    match etag.as_str() {
        None if first < second => "0.4.0".into(),
        Some("absent") if first == second => "0.5.0".into(),
        _ => format!("neither: {etag}, {first}, {second}"),
    }
}

#[test]
fn a_cluster_keeps_the_results_that_it_gave_before_its_upgrade() {
    for (version, own, other) in [(9, "0.4.0", "0.5.0"), (10, "0.5.0", "0.4.0")] {
        let builder = Cluster::builder(1).env(HOLD, true).env("RONDO_UPGRADE__FOUNDING_VERSION", version);
        let mut cluster = builder.env(SETTLE, 0).start();
        assert_eq!(release_of_results(&cluster[0]), own);

        wait_for(&cluster[0], "held");
        run(&cluster[0], "bucket defaults compatibility=0.4.0 --yes").expect(6).says(&["cluster version 11"]);
        run(&cluster[0], "upgrade finish").expect(0);
        wait_for(&cluster[0], "finished");
        assert_eq!(release_of_results(&cluster[0]), own);

        run(&cluster[0], "bucket defaults strict=false --yes").expect(0);
        cluster[0].restart();
        assert_eq!(release_of_results(&cluster[0]), own, "after another change of the defaults, and a restart");
        assert_eq!(run(&cluster[0], "bucket defaults").expect(0).text().contains("0.4.0"), own == "0.4.0");

        run(&cluster[0], "bucket defaults compatibility=0.4 --yes").expect(1).says(&["0.4.0"]);
        let changed = run(&cluster[0], &format!("bucket defaults compatibility={other} --yes")).expect(0);
        assert!(changed.text().contains("A missing key will have"));
        assert_eq!(release_of_results(&cluster[0]), other);
    }
}
