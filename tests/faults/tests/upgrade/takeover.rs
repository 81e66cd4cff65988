//! The catalogue takes over the registries when an upgrade is finished.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::path::PathBuf;

use rondo_storage::store::DataDirectory;
use rondo_tests::{Cluster, Node, request};
use serde_json::{Value, json};

use super::cluster_version::{run, wait_for};
use super::releases::cluster_of_version_6;

#[test]
fn revoked_and_linearizable_win_where_registries_differ() {
    take_over(cluster_of_version_6());
}

#[test]
#[ignore = "needs the binary of f0c303f in RONDO_PREVIOUS_BINARY: make upgrade"]
fn manual_the_registries_of_f0c303f_are_taken_over() {
    take_over(
        Cluster::for_faults(3).binary(&PathBuf::from(std::env::var_os("RONDO_PREVIOUS_BINARY").unwrap())).start(),
    );
}

fn take_over(mut cluster: Cluster) {
    for name in ["leaked", "valid"] {
        let token = json!({"name": name, "scopes": ["read"]});
        request("POST", &cluster[0].url("/v1/tokens")).body(token.to_string()).send().expect(201);
    }
    for bucket in ["locks", "former"] {
        cluster.make_linearizable(bucket);
        cluster[0].object("PUT", bucket, "k").body("41").send().expect(204);
    }
    cluster[0].object("DELETE", "former", "k").send().expect(204);
    cluster[0].set_bucket("former", &json!({"mode": "eventual"})).expect(200);
    for (index, node) in cluster.nodes_mut().iter_mut().enumerate() {
        node.terminate();
        if index == 2 {
            reset_with_a_clock_far_ahead(node, &["leaked", "linearizable"]);
        }
        node.binary(None);
        node.restart();
        node.set_bucket(&format!("b{index}"), &json!({"ttl": 60})).expect(200);
    }
    let other_n = json!({"mode": "linearizable", "n": 2});
    cluster[0].set_bucket("former", &other_n).problem(400);
    cluster.settled(&[0, 1, 2], "healthy");
    run(&cluster[0], "upgrade finish").expect(0);

    for (node, sum) in cluster.nodes().iter().zip(["42", "43", "44"]) {
        wait_for(node, "finished");
        (0..3).for_each(|index| {
            assert_eq!(node.set_bucket(&format!("b{index}"), &json!({})).expect(200).json()["ttl"], 60)
        });
        let tokens = node.get("/v1/tokens").text();
        assert!(tokens.contains("valid") && !tokens.contains("leaked"), "{tokens}");
        assert_eq!(request("POST", &node.url("/v1/kv/locks/k?add=1")).send().expect(200).text().trim(), sum);
        node.object("PUT", "former", "k").w("all").body("v").send().expect(204);
    }
    cluster[0].object("DELETE", "former", "k").send().expect(204);
    cluster[0].set_bucket("former", &other_n).expect(200);
}

/// Resets the entries that contain one of these words, with versions that no other node accepts by gossip.
fn reset_with_a_clock_far_ahead(node: &Node, words: &[&str]) {
    let directory = DataDirectory::open(node.data_dir()).unwrap();
    let mut entries: Vec<Value> = directory.get_record("buckets.json").unwrap().unwrap();
    for word in words {
        let entry = entries.iter_mut().find(|entry| entry["value"].to_string().contains(word)).unwrap();
        entry["value"] = Value::Null;
        entry["version"]["time_us"] = (u64::MAX / 2).into();
    }
    directory.put_record("buckets.json", &entries).unwrap();
}
