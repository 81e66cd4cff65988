//! Zones as data centres: what `local-quorum` does in a cut, and what the operator is told.

use std::time::Duration;

use rondo_tests::{Cluster, Node, eventually, holds, request};
use serde_json::{Value, json};

use rondo_tests::network::start_with_partitions;
use rondo_tests::watcher::Watcher;

const PATIENCE: Duration = Duration::from_secs(60);

fn admin(node: &Node, command: &str, body: &Value) -> Value {
    request("POST", &node.url(&format!("/v1/admin/{command}?plan=true")))
        .body(body.to_string())
        .send()
        .expect(200)
        .json()
}

/// Returns the status once it has this many members that are down.
fn status_without(node: &Node, down: usize) -> Value {
    eventually(PATIENCE, "the members are down", || {
        let status = node.get("/v1/cluster").expect(200).json();
        let members = status["members"].as_array().into_iter().flatten();
        holds(members.filter(|member| member["state"] == "down").count() == down, || status.to_string())?;
        Ok(status)
    })
}

#[test]
fn a_zone_that_is_cut_off_serves_its_clients_and_a_recovery_names_their_writes() {
    let (mut cluster, network, _) = start_with_partitions(6, &["a", "a", "a", "b", "b", "b"], 16);
    for (name, w, conditions) in [
        ("carts", "local-quorum", "global"),
        ("names", "local-quorum", "regional"),
        ("orders", "each-quorum", "global"),
    ] {
        cluster[0]
            .set_bucket(name, &json!({"n": 6, "r": "local-quorum", "w": w, "conditions": conditions}))
            .expect(200);
    }
    for (node, bucket) in cluster.nodes().iter().flat_map(|node| ["carts", "names", "orders"].map(|it| (node, it))) {
        eventually(PATIENCE, "each key has six owners", || {
            let listing = node.get(&format!("/v1/kv/{bucket}?r=6"));
            holds(listing.status == 200, || listing.text())
        });
    }
    cluster.still();
    network.cut((0..3).flat_map(|a| (3..6).flat_map(move |b| [(a, b), (b, a)])));
    cluster[1].restart();
    cluster[1].get("/readyz").expect(200);
    for node in [&cluster[0], &cluster[3]] {
        let advice = status_without(node, 3)["advice"].to_string();
        assert!(advice.contains("bucket orders cannot be written") && !advice.contains("carts"), "{advice}");
        let watcher = Watcher::start(node, "carts?values=true", None);
        node.object("PUT", "carts", "ann").body("tea").send().expect(204);
        assert_eq!(watcher.next().data["text"], "tea");
        let resumed = Watcher::start(node, "carts?values=true", Some(&watcher.begun));
        assert_eq!(resumed.next().data["text"], "tea", "there is no gap");
        request("PATCH", &node.url("/v1/kv/carts/ann?ttl=1h")).send().expect(204);
        let dump = request("GET", &node.url("/v1/kv/carts?values=true")).header("Accept", "application/x-ndjson");
        assert!(dump.send().expect(200).text().contains("tea"));
        node.get("/v1/kv/carts?watch=true").expect(200);
        request("DELETE", &node.url("/v1/kv/carts?prefix=a")).send().expect(200);
        node.get("/v1/kv/carts/ann").expect(404);
        for (bucket, status) in [("carts", 503), ("names", 204), ("names", 412)] {
            node.object("PUT", bucket, "bob").header("If-None-Match", "*").body(node.name()).send().expect(status);
        }
    }
    for node in [&cluster[0], &cluster[3]] {
        node.object("PUT", "carts", "both").body(node.name()).send().expect(204);
    }
    let losses = admin(&cluster[0], "recover", &json!({"lost": ["n4", "n5", "n6"]}));
    assert_eq!(losses["partitions"]["without_quorum"], losses["partitions"]["total"]);
    assert_eq!(losses["buckets"], json!(["*", "carts", "names"]));
    network.heal();
    for path in ["/v1/kv/carts/both", "/v1/kv/names/bob"] {
        eventually(PATIENCE, "the writes of both zones are siblings", || {
            let read = cluster[0].get(path);
            holds(read.status == 409, || read.text())
        });
    }
}

#[test]
fn a_drain_and_the_status_tell_that_a_zone_loses_its_only_replica() {
    let mut cluster = Cluster::for_faults(4).zones(&["a", "a", "b", "c"]).start();
    cluster.settled(&[0, 1, 2, 3], "healthy");
    let harm = |name| admin(&cluster[0], "drain", &json!({"node": name}))["if_stopped"]["below_quorum"].clone();
    assert_eq!(harm("n2"), 0);
    cluster[0].set_bucket("carts", &json!({"r": "local-quorum", "w": "local-quorum"})).expect(200);
    assert_eq!([harm("n2"), harm("n3")], [8, 0], "a zone without nodes has no clients");
    cluster[1].kill();
    let advice = status_without(&cluster[2], 1)["advice"].to_string();
    assert!(advice.contains("8 of 16 partitions of bucket carts cannot be read in a"), "{advice}");
}
