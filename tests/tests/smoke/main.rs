//! Each main feature on a real cluster. These tests are part of `cargo test`, so they must be cheap and pass on a busy machine:
//! none uses `Cluster::for_faults` or asserts a time limit. The programs `system` and `faults` go into detail.

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

mod buckets;
mod conflicts;
mod durability;
mod frozen;
mod membership;
mod objects;
mod replication;

use std::time::Duration;

use rondo_tests::{Node, Output, holds, rondo};

/// The longest wait for something that takes seconds on an idle machine.
const SOON: Duration = Duration::from_secs(120);
const KEYS: usize = 40;

/// Runs a `rondo` command against a node.
#[track_caller]
fn run(node: &Node, arguments: &[&str]) -> Output {
    rondo(arguments).env("RONDO_ENDPOINT", node.url("")).run().expect(0)
}

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| number.to_string())
}

/// Stores each of the [`keys`] as its own value.
#[track_caller]
fn write_keys(node: &Node, bucket: &str, w: &str) {
    for key in keys() {
        node.object("PUT", bucket, &key).w(w).body(key.as_str()).send().expect(204);
    }
}

#[track_caller]
fn read_keys(node: &Node, bucket: &str, r: &str) {
    for key in keys() {
        assert_eq!(node.object("GET", bucket, &key).r(r).send().expect(200).text(), key);
    }
}

/// Checks the node's own copies, which causes no read repair.
fn stores_keys(node: &Node, bucket: &str) -> Result<(), String> {
    keys().try_for_each(|key| {
        let local = node.local(bucket, &key);
        holds(local["versions"][0]["text"] == key, || format!("{} has {local}", node.name()))
    })
}
