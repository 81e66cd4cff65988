//! Quorums, and the three ways in which a replica gets the writes that it missed.

use rondo_tests::{Builder, Cluster, Node, eventually, holds};
use serde_json::json;

use crate::{KEYS, SOON, read_keys, stores_keys, write_keys};

const HINT_BYTES: &str = "RONDO_DISK__HINT_BYTES";

/// Anti-entropy waits for a minute before it repairs a difference.
fn with_late_anti_entropy() -> Builder {
    Cluster::builder(3).env("RONDO_ANTI_ENTROPY__CONFIRM_AFTER_MS", 60_000)
}

/// Starts three nodes, kills the third, and writes the keys.
fn with_missed_writes(builder: Builder) -> Cluster {
    let mut cluster = builder.start();
    cluster[2].kill();
    write_keys(&cluster[0], "b", "2");
    cluster
}

#[track_caller]
fn wait_for_hints(node: &Node, count: usize) {
    eventually(SOON, "a number of hints", || {
        let hints = node.get("/v1/hints").expect(200).json();
        holds(hints["total"]["count"] == count, || hints.to_string())
    });
}

#[test]
fn a_request_succeeds_exactly_if_its_quorum_is_alive() {
    let mut cluster = Cluster::start(3);
    for alive in [3, 2, 1] {
        for quorum in 1..=3 {
            let key = format!("{quorum}-of-{alive}");
            let put = cluster[0].object("PUT", "b", &key).w(quorum).body("v").send();
            let get = cluster[0].object("GET", "b", &key).r(quorum).send();
            if quorum <= alive {
                put.expect(204);
                assert_eq!(get.expect(200).text(), "v");
            } else {
                put.problem(503);
                get.problem(503);
            }
        }
        cluster[alive - 1].kill();
    }
}

#[test]
fn any_node_coordinates_and_a_key_is_on_the_n_nodes_that_the_ring_names() {
    let cluster = Cluster::start(4);
    for n in 1..=3 {
        let bucket = format!("n{n}");
        cluster[0].set_bucket(&bucket, &json!({"n": n})).expect(200);
        for node in cluster.nodes() {
            eventually(SOON, "the bucket's N", || {
                let properties = node.get(&format!("/v1/buckets/{bucket}")).json();
                holds(properties["n"] == n, || properties.to_string())
            });
        }
        for coordinator in cluster.nodes() {
            coordinator.object("PUT", &bucket, "k").w("all").body(coordinator.name()).send().expect(204);
            assert_eq!(cluster[0].object("GET", &bucket, "k").r(1).send().expect(200).text(), coordinator.name());
        }
        let ring = cluster[0].get(&format!("/v1/ring?bucket={bucket}&key=k")).expect(200).json();
        let replicas = ring["owners"].as_array().unwrap();
        assert_eq!(replicas.len(), n);
        for node in cluster.nodes() {
            let is_replica = replicas.iter().any(|replica| replica["name"] == node.name());
            assert_eq!(node.local(&bucket, "k")["found"], is_replica, "{} in {ring}", node.name());
        }
    }
}

#[test]
fn hinted_handoff_delivers_missed_writes() {
    let mut cluster = with_missed_writes(with_late_anti_entropy());
    wait_for_hints(&cluster[0], KEYS);
    cluster[2].restart();
    wait_for_hints(&cluster[0], 0);
    stores_keys(&cluster[2], "b").unwrap();
}

#[test]
fn read_repair_delivers_missed_writes() {
    let mut cluster = with_missed_writes(with_late_anti_entropy().env(HINT_BYTES, 0));
    cluster[2].restart();
    assert!(stores_keys(&cluster[2], "b").is_err(), "nothing is left to repair");
    read_keys(&cluster[2], "b", "all");
    // Anti-entropy would take twice as long.
    eventually(SOON / 4, "read repair", || stores_keys(&cluster[2], "b"));
}

#[test]
fn anti_entropy_delivers_missed_writes() {
    let mut cluster = with_missed_writes(Cluster::builder(3).env(HINT_BYTES, 0));
    cluster[2].restart();
    eventually(SOON, "anti-entropy", || stores_keys(&cluster[2], "b"));
}

#[test]
fn a_sloppy_quorum_takes_writes_while_two_of_four_nodes_are_dead() {
    let mut cluster = Cluster::start(4);
    cluster[0].set_bucket("b", &json!({"quorum": "sloppy"})).expect(200);
    cluster[2].kill();
    cluster[3].kill();
    write_keys(&cluster[0], "b", "2");
    read_keys(&cluster[0], "b", "2");
}
