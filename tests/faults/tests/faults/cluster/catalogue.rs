//! Bucket properties and tokens while nodes are cut off or lost.

use std::time::Duration;

use rondo_tests::{Cluster, Node, eventually, holds, request, rondo};
use serde_json::json;

use rondo_tests::network::start_cluster;

const PATIENCE: Duration = Duration::from_secs(60);

#[track_caller]
fn wait_for_text(node: &Node, path: &str, text: &str) {
    eventually(PATIENCE, text, || {
        let answer = node.get(path);
        holds(answer.status == 200 && answer.text().contains(text), || answer.text())
    });
}

#[test]
fn a_node_that_is_cut_off_changes_nothing_and_its_writes_are_kept_apart() {
    let (cluster, network, _) = start_cluster(3, &[]);
    let (near, far) = (&cluster[0], &cluster[2]);
    request("POST", &near.url("/v1/tokens")).body(r#"{"name":"leaked","scopes":["read"]}"#).send().expect(201);
    near.set_bucket("rondo.late-writes", &json!({"mode": "linearizable"})).problem(400);
    network.isolate(2);
    cluster.settled(&[0, 1], "degraded");
    cluster.make_linearizable("locks");
    let etag = near.object("PUT", "locks", "door").body("ann").send().expect(204).etag();

    assert_eq!(far.set_bucket("locks", &json!({"ttl": 5})).problem(503)["outcome"], "not-applied");
    assert_eq!(request("DELETE", &far.url("/v1/tokens/leaked")).send().problem(503)["outcome"], "not-applied");
    for (bucket, key) in [("locks", "door"), ("locks", "gate"), ("new", "k")] {
        far.object("PUT", bucket, key).w(1).body("bob").send().expect(204);
    }

    network.heal();
    wait_for_text(far, "/v1/buckets/locks", "linearizable");
    for path in ["rondo.late-writes/locks/door", "rondo.late-writes/locks/gate", "new/k"] {
        wait_for_text(near, &format!("/v1/kv/{path}"), "bob");
    }
    wait_for_text(far, "/v1/events", "rondo.late-writes");
    for node in cluster.nodes() {
        assert_eq!(node.object("GET", "locks", "door").send().expect(200).etag(), etag);
        node.object("GET", "locks", "gate").send().expect(404);
        assert!(node.get("/v1/buckets/locks").json()["ttl"].is_null());
    }
}

#[test]
fn a_node_that_was_away_starts_with_all_changes_and_keeps_them_through_a_recovery() {
    let mut cluster = Cluster::for_faults(3).env("RONDO_PARTITIONS", 16).start();
    cluster[0].set_bucket("reset", &json!({"ttl": 5})).expect(200);
    cluster[2].kill();
    cluster.settled(&[0], "degraded");
    (1..=20).for_each(|ttl| drop(cluster[0].set_bucket(&format!("b{ttl}"), &json!({"ttl": ttl})).expect(200)));
    request("DELETE", &cluster[0].url("/v1/buckets/reset")).send().expect(200);
    cluster[2].restart();
    assert!(cluster[2].get("/v1/buckets/reset").json()["ttl"].is_null());

    (0..2).for_each(|node| cluster[node].kill());
    cluster.settled(&[2], "unavailable");
    rondo(["recover", "--lost", "n1,n2", "--yes", "--endpoint", &cluster[2].url("")]).run().expect(0);
    cluster[2].set_bucket("b21", &json!({"ttl": 21})).expect(200);
    cluster[2].restart();
    (1..=21).for_each(|ttl| assert_eq!(cluster[2].get(&format!("/v1/buckets/b{ttl}")).json()["ttl"], ttl));
}
