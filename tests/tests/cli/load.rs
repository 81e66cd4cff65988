//! `rondo load` with real data into three nodes. One node is killed half-way and started again. Then every record is
//! read back byte for byte. The usual test loads a sample, and `RONDO_LOAD_ALL=1` (`make load-all`) the whole data set.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test helpers")]

use std::path::{Path, PathBuf};
use std::time::Duration;

use rondo_tests::{Cluster, Node, Record, eventually, holds, records, rondo, workspace};

const PROGRESS: Duration = Duration::from_secs(120);
const REPAIRED: Duration = Duration::from_secs(20);

#[test]
fn a_sample_survives_the_loss_of_a_node() {
    load_while_a_node_dies(&workspace().join("node/cli/fixtures/packages.jsonl"), 500, 3);
}

#[test]
#[ignore = "needs 20,000 records in RONDO_DATA: make load-all"]
fn manual_the_whole_data_set_survives_the_loss_of_a_node() {
    load_while_a_node_dies(&whole_data_set(), 20_000, 32);
}

#[test]
fn a_sample_comes_back_from_documents() {
    load_as_documents(&workspace().join("node/cli/fixtures/packages.jsonl"), 500);
}

#[test]
#[ignore = "needs 20,000 records in RONDO_DATA: make load-all"]
fn manual_the_whole_data_set_comes_back_from_documents() {
    load_as_documents(&whole_data_set(), 20_000);
}

pub(crate) fn whole_data_set() -> PathBuf {
    let named = std::env::var_os("RONDO_DATA").map(PathBuf::from);
    let beside = workspace().join("../shared/data/debian-packages.jsonl.gz");
    let path = named.unwrap_or(beside);
    assert!(path.exists(), "name a file of records in RONDO_DATA");
    path
}

/// A document sorts its members, so the records are compared as JSON.
fn load_as_documents(path: &Path, expected: usize) {
    let (all, cluster) = (records(path), Cluster::start(3));
    assert_eq!(all.len(), expected, "{}", path.display());
    cluster[0].set_bucket("packages", &serde_json::json!({"conflict": "merge"})).expect(200);
    rondo(["load", path.to_str().unwrap(), "--bucket", "packages", "--endpoint", &cluster.endpoints()]).run().expect(0);
    for (record, node) in all.iter().zip(cluster.nodes().iter().cycle()) {
        let read = node.object("GET", "packages", &record.key).send().expect(200).json();
        assert_eq!(read, serde_json::from_slice::<serde_json::Value>(&record.value).unwrap(), "{}", record.key);
    }
}

fn load_while_a_node_dies(path: &Path, expected: usize, concurrency: usize) {
    let all = records(path);
    assert_eq!(all.len(), expected, "{}", path.display());
    let mut cluster = Cluster::start(3);
    // Without a limit, the load could be over before the node is killed.
    let limit = |limits| cluster[0].set_bucket("packages", &serde_json::json!({"limits": limits})).expect(200);
    limit(serde_json::json!({"requests_per_second": expected / 50}));
    let (endpoints, file, workers) = (cluster.endpoints(), path.to_path_buf(), concurrency.to_string());
    let loading = std::thread::spawn(move || {
        let file = file.to_str().unwrap();
        let to = ["--bucket", "packages", "--w", "2", "--concurrency", &workers, "--endpoint", &endpoints];
        rondo(["load", file, "--output", "json"].into_iter().chain(to)).run()
    });
    eventually(PROGRESS, "half of the records", || {
        let written: f64 = cluster.nodes().iter().map(|node| node.metric("rondo_store_updates_total")).sum();
        holds(written >= expected as f64 / 2.0, || format!("{written} of {expected}"))
    });
    assert!(!loading.is_finished(), "the node would be killed too late to prove anything");
    cluster[2].begin_kill();
    limit(serde_json::Value::Null);
    cluster[2].kill();
    cluster[2].start();
    let output = loading.join().unwrap().expect(0);
    let summary: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(summary["records"], expected, "{summary}");
    println!("{summary}");
    cluster[2].wait_ready();

    for node in cluster.nodes() {
        for record in &all {
            is_equal(node, record, 2);
        }
    }
    // A read from all replicas repairs the node that was away. Then the disk of each node is enough.
    for record in &all {
        is_equal(&cluster[0], record, 3);
    }
    for node in cluster.nodes() {
        for record in &all {
            eventually(REPAIRED, "read repair", || {
                let held = node.local("packages", &record.key);
                holds(held["versions"].as_array().is_some_and(|v| v.len() == 1), || format!("{held}"))
            });
            is_equal(node, record, 1);
        }
    }
}

fn is_equal(node: &Node, record: &Record, r: u8) {
    let get = node.object("GET", "packages", &record.key).r(r).send().expect(200);
    assert!(get.body == record.value, "{} at R={r} from {}: {}", record.key, node.name(), get.text());
    assert_eq!(get.header("Content-Type"), Some("application/json"));
}
