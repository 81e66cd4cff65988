//! Changes of the mode of a bucket, and changes that meet each other.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::thread::scope;
use std::time::Duration;

use rondo_tests::{Cluster, RawClient, for_a_while, request};
use serde_json::json;

#[test]
fn changes_through_all_nodes_at_once_all_hold() {
    let cluster = Cluster::start(3);
    let changes = [json!({"ttl": 100}), json!({"mode": "linearizable"}), json!({"limits": {"value_bytes": 9}})];
    for bucket in ["a", "b", "c", "d"] {
        scope(|scope| {
            for (node, change) in cluster.nodes().iter().zip(&changes) {
                scope.spawn(|| node.set_bucket(bucket, change).expect(200));
                scope.spawn(|| node.set_bucket(bucket, &changes[1]).expect(200));
            }
        });
        let all = cluster[0].set_bucket(bucket, &json!({})).expect(200).json();
        assert_eq!(json!([all["ttl"], all["mode"], all["limits"]["value_bytes"]]), json!([100, "linearizable", 9]));
    }
}

#[test]
fn a_key_is_used_again_in_each_mode_and_with_any_n() {
    let cluster = Cluster::start(3);
    for (mode, n) in [("linearizable", 3), ("eventual", 2), ("linearizable", 1), ("eventual", 3), ("linearizable", 3)] {
        cluster[n - 1].set_bucket("b", &json!({"mode": mode, "n": n})).expect(200);
        for node in cluster.nodes() {
            node.object("PUT", "b", "k").header("If-None-Match", "*").body(mode).send().expect(204);
            assert_eq!(cluster[0].object("GET", "b", "k").send().expect(200).text(), mode);
            node.object("DELETE", "b", "k").send().expect(204);
        }
    }
    request("DELETE", &cluster[0].url("/v1/buckets/b")).send().expect(200);
    cluster[1].object("PUT", "b", "k").w("all").body("v").send().expect(204);
}

#[test]
fn a_write_that_races_with_a_change_is_refused_or_stays() {
    let cluster = Cluster::start(3);
    for round in 0..16 {
        let bucket = format!("b{round}");
        let change = if round % 4 == 0 { json!({"n": 1}) } else { json!({"mode": "linearizable"}) };
        let written = scope(|scope| {
            scope.spawn(|| cluster[0].set_bucket(&bucket, &change).expect_any(&[200, 409]));
            for_a_while(Duration::from_millis(3 * round), "the change gets further in each round");
            cluster[1].object("PUT", &bucket, "k").body("v").send().expect_any(&[204, 503, 504])
        });
        if written.status == 204 {
            cluster[2].object("GET", &bucket, "k").send().expect(200);
        }
        cluster[2].object("PUT", &bucket, "later").body("no fence is left").send().expect(204);
    }
}

#[test]
fn a_write_that_races_with_another_n_succeeds() {
    let cluster = Cluster::start(3);
    for round in 0..24 {
        let (bucket, (before, after)) = (format!("b{round}"), [(1, 3), (3, 1)][round as usize % 2]);
        cluster[0].set_bucket(&bucket, &json!({"n": before})).expect(200);
        scope(|scope| {
            scope.spawn(|| cluster[0].set_bucket(&bucket, &json!({"n": after})).expect(200));
            for_a_while(Duration::from_millis(round), "the change gets further in each round");
            cluster[1].object("PUT", &bucket, "k").body("v").send().expect(204);
        });
        cluster.nodes().iter().for_each(|node| drop(node.object("GET", &bucket, "k").send().expect(200)));
    }
}

#[test]
fn an_upload_that_began_before_a_change_of_n_reaches_the_new_replicas() {
    let cluster = Cluster::start(3);
    cluster[0].set_bucket("b", &json!({"n": 1})).expect(200);
    let mut upload = RawClient::connect(cluster[0].client_addr());
    let head = "PUT /v1/kv/b/k HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nExpect: 100-continue\r\n\r\n";
    assert_eq!(upload.send(head).answer().unwrap().status, 100);
    cluster[0].set_bucket("b", &json!({"n": 3})).expect(200);
    assert_eq!(upload.send("v").answer().unwrap().status, 204);
    cluster.nodes().iter().for_each(|node| drop(node.object("GET", "b", "k").send().expect(200)));
}
