//! The decided topology: every node has the same one, also after restarts and after `kill -9` of all nodes.

#![allow(clippy::unwrap_used, reason = "a test")]

use std::time::Duration;

use rondo_tests::{Cluster, Node, eventually, holds, request};
use serde_json::{Value, json};

/// A node votes once the others have told what they remember of its disk. A dead member must be down before that.
const DECIDED: Duration = Duration::from_secs(60);

/// Returns the epoch, the voters and the recoveries that a node shows.
fn shown(node: &Node) -> Result<Value, String> {
    let cluster = request("GET", &node.url("/v1/cluster")).try_send()?.json();
    Ok(json!([cluster["epoch"], cluster["voters"], cluster["recoveries"]]))
}

/// Waits until these nodes have the topology with this epoch.
#[track_caller]
fn agreed(cluster: &Cluster, nodes: &[usize], epoch: u64) {
    for &node in nodes {
        eventually(DECIDED, "the same topology on every node", || {
            let shown = shown(&cluster[node])?;
            holds(shown == json!([epoch, ["n1", "n2", "n3"], 0]), || format!("n{} has {shown}", node + 1))
        });
    }
}

/// Creates a bucket with more replicas than the table has. The voters then decide on a wider table. A linearizable bucket is never
/// resized, so that is one decision even while a node is down.
fn widen(node: &Node, n: u8) {
    let properties = json!({"mode": "linearizable", "n": n}).to_string();
    request("PUT", &node.url(&format!("/v1/buckets/wide-{n}"))).body(properties).send().expect(200);
}

#[test]
fn decisions_survive_restarts_and_a_node_that_was_away_learns_them() {
    let mut cluster = Cluster::for_faults(3).start();
    agreed(&cluster, &[0, 1, 2], 1);
    widen(&cluster[0], 4);
    agreed(&cluster, &[0, 1, 2], 2);

    cluster[2].kill();
    widen(&cluster[0], 5);
    agreed(&cluster, &[0, 1], 3);
    cluster.start_missing();
    agreed(&cluster, &[2], 3);

    for node in 0..3 {
        cluster[node].restart();
        agreed(&cluster, &[0, 1, 2], 3);
    }
    cluster.nodes().iter().for_each(Node::begin_kill);
    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    cluster.start_missing();
    agreed(&cluster, &[0, 1, 2], 3);
    widen(&cluster[1], 6);
    agreed(&cluster, &[0, 1, 2], 4);
}

/// The directories of a release without decisions have no such file. The nodes begin with the founding, and decide anew.
#[test]
fn directories_without_votes_start() {
    let mut cluster = Cluster::for_faults(3).start();
    widen(&cluster[0], 4);
    agreed(&cluster, &[0, 1, 2], 2);
    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    for node in cluster.nodes() {
        std::fs::remove_file(node.data_dir().join("topology.json")).unwrap();
    }
    cluster.start_missing();
    agreed(&cluster, &[0, 1, 2], 2);
}
