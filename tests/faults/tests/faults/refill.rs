//! A node whose disk may lack writes fetches what it owns and lacks, and nothing else.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test helpers")]

use std::fs;
use std::time::Duration;

use rondo_tests::{Cluster, Node, copy_directory, eventually, holds, request};
use serde_json::{Value, json};

const KEYS: usize = 1_500;
/// Far longer than a refill takes. The machine may be busy.
const PATIENCE: Duration = Duration::from_secs(60);
/// Most bytes of hashes that are compared: for each partition and source, and for each key that differs.
const HASHES_PER_PARTITION: u64 = 40;
const HASHES_PER_KEY: u64 = 2_000;

fn key(number: usize) -> String {
    format!("k-{number}")
}

fn put_all(node: &Node, numbers: impl Iterator<Item = usize>, value: &str) {
    let line = |number| json!({"op": "put", "bucket": "b", "key": key(number), "text": value, "w": 3});
    let body: String = numbers.map(|number| format!("{}\n", line(number))).collect();
    let batch = request("POST", &node.url("/v1/batch")).header("Content-Type", "application/x-ndjson");
    let answers = batch.body(body).send().expect(200).text();
    let refused = answers.lines().find(|line| serde_json::from_str::<Value>(line).unwrap()["status"] != 204);
    assert_eq!(refused, None);
}

/// Starts a node and waits until it is refilled. Returns the bytes of the messages for that.
fn refilled(node: &mut Node) -> u64 {
    node.start();
    node.wait_ready();
    eventually(PATIENCE, "a refilled disk", || {
        let untrusted = node.metric("rondo_store_untrusted_partitions");
        holds(untrusted == 0.0, || format!("{untrusted} partitions left"))
    });
    let repair = node.get("/v1/repair").expect(200).json();
    repair["bytes_sent"].as_u64().unwrap() + repair["bytes_received"].as_u64().unwrap()
}

#[test]
fn one_of_six_takes_its_own_keys_only() {
    let mut cluster = Cluster::builder(6).env("RONDO_PARTITIONS", 256).start();
    cluster.settled(&[0, 1, 2, 3, 4, 5], "healthy");
    let value = "v".repeat(1_000);
    put_all(&cluster[0], 0..KEYS, &value);
    cluster[5].kill();
    fs::remove_dir_all(cluster[5].data_dir().join("engine")).unwrap();
    let bytes = refilled(&mut cluster[5]);
    let (mut own, mut foreign) = (0, 0);
    for number in 0..KEYS {
        let local = cluster[5].local("b", &key(number));
        assert!(local["found"] == true || local["owner"] == false, "{} is not back: {local}", key(number));
        own += u64::from(local["owner"] == true);
        foreign += u64::from(local["found"] == true && local["owner"] == false);
    }
    println!("{own} own keys and {foreign} foreign keys took {bytes} bytes of messages");
    assert!(foreign == 0 && own > KEYS as u64 / 3);
    assert!(bytes < own * 1_100 * 12 / 10 + 256 * 5 * HASHES_PER_PARTITION, "{bytes} bytes for {own} keys");
}

#[test]
fn an_older_disk_takes_what_has_changed_since() {
    let mut cluster = Cluster::builder(3).env("RONDO_PARTITIONS", 256).start();
    cluster.settled(&[0, 1, 2], "healthy");
    put_all(&cluster[0], 0..KEYS, &"v".repeat(2_000));
    let (data, old) = (cluster[2].data_dir().to_path_buf(), cluster.directory().join("old"));
    assert_eq!(cluster[2].terminate().code(), Some(0));
    copy_directory(&data, &old);
    cluster[2].start();
    cluster[2].wait_ready();
    cluster.settled(&[0, 1, 2], "healthy");
    let changed: Vec<usize> = (0..KEYS).step_by(50).collect();
    put_all(&cluster[2], changed.iter().copied(), &"w".repeat(2_000));
    assert_eq!(cluster[2].terminate().code(), Some(0));
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&old, &data).unwrap();
    let bytes = refilled(&mut cluster[2]);
    for &number in &changed {
        let local = cluster[2].local("b", &key(number));
        assert!(local["versions"][0]["text"].as_str().unwrap().starts_with('w'), "{local}");
    }
    let difference = changed.len() as u64;
    println!("{difference} changed keys of {KEYS} took {bytes} bytes of messages");
    let hashes = 256 * 2 * HASHES_PER_PARTITION + difference * HASHES_PER_KEY;
    assert!(bytes < difference * 2_100 * 12 / 10 + hashes, "{bytes} bytes for {difference} keys");
}
