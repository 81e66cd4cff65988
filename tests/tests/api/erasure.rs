//! A scrub erases deleted and overwritten values from a node's files, as docs/guides/erasure.md describes.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs;
use std::path::Path;
use std::time::Duration;

use rondo_ring::Random;
use rondo_tests::{Cluster, Node, eventually, holds, rondo};
use serde_json::{Value, json};

use super::indexes::page;
use super::transactions::{line, results, transaction};

const SOON: Duration = Duration::from_secs(60);

/// Random letters. Compression leaves their first occurrence in a block as it is.
fn marker(random: &mut Random) -> String {
    let letters = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    (0..24).map(|_| char::from(letters[random.index(letters.len())])).collect()
}

/// Returns the contents of all files below `dir` as text, without the zeros that fill the log.
fn text_in(dir: &Path) -> String {
    let mut text = String::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            text += &text_in(&path);
        } else {
            let bytes = fs::read(&path).unwrap_or_default();
            for page in bytes.chunks(4_096).filter(|page| **page != [0; 4_096]) {
                text += &String::from_utf8_lossy(page);
            }
        }
    }
    text
}

/// Returns the status after a scrub.
fn scrub(node: &Node) -> Value {
    rondo(["repair", "--scrub", "--endpoint", &node.url("")]).run().expect(0);
    eventually(SOON, "the end of the scrub", || {
        let scrub = node.get("/v1/repair").expect(200).json()["scrub"].clone();
        holds(scrub["state"] == "idle", || scrub.to_string()).map(|()| scrub)
    })
}

fn put(node: &Node, bucket: &str, key: &str, marker: &str) {
    // One of the keys is large enough for a value table.
    let padding = if key == "large" { "-".repeat(5_000) } else { String::new() };
    let body = json!({"name": marker, "padding": padding}).to_string();
    let request = node.object("PUT", bucket, key).header("Content-Type", "application/json");
    request.header("Rondo-Meta-Name", marker).body(body).send().expect(204);
}

#[test]
fn no_file_has_a_deleted_or_overwritten_value_of_any_kind_of_bucket_after_a_scrub() {
    let mut cluster = Cluster::start(3);
    let (node, mut random) = (&cluster[0], Random::new(1));
    let kinds = [
        ("plain", json!({"w": 3})),
        ("lww", json!({"w": 3, "conflict": "lww"})),
        ("documents", json!({"w": 3, "conflict": "merge"})),
        ("registers", json!({"mode": "linearizable"})),
    ];
    let mut old = Vec::new();
    for (bucket, mut properties) in kinds.clone() {
        properties["keep_changes"] = "7d".into();
        properties["indexes"] = json!({"name": ["/name"]});
        node.set_bucket(bucket, &properties).expect(200);
        page(node, &format!("{bucket}?index=name"));

        for key in ["small", "large", "overwritten"] {
            let marker = marker(&mut random);
            put(node, bucket, key, &marker);
            old.push((format!("{bucket}/{key}"), marker));
        }
    }
    let in_intent = marker(&mut random);
    let lines = ["first", "second"].map(|key| line("put", &format!("registers/{key}"), json!({"value": in_intent})));
    results(transaction(node, &lines));
    old.push(("a transaction".into(), in_intent));

    // This moves the values to tables, and shows that the search finds them there.
    scrub(node);
    let text = text_in(node.data_dir());
    old.iter().for_each(|(name, marker)| assert!(text.contains(marker), "{name} is not found"));

    let kept = marker(&mut random);
    for (bucket, _) in kinds {
        node.object("DELETE", bucket, "small").send().expect(204);
        node.object("DELETE", bucket, "large").send().expect(204);
        put(node, bucket, "overwritten", &kept);
    }
    results(transaction(node, &["registers/first", "registers/second"].map(|key| line("delete", key, json!({})))));

    for node in cluster.nodes() {
        // A replica of a linearizable bucket may get a delete after the client's response.
        eventually(SOON, "files without the old values", || {
            let status = scrub(node);
            assert!(status["erased_before"].is_string() && status["erasure_error"].is_null(), "{status}");

            let text = text_in(node.data_dir());
            let left: Vec<_> = old.iter().filter(|(_, marker)| text.contains(marker)).collect();
            holds(left.is_empty() && text.contains(&kept), || format!("{left:?}"))
        });
    }

    let erased_before = |node: &Node| node.get("/v1/repair").json()["scrub"]["erased_before"].clone();
    let before_restart = erased_before(&cluster[1]);
    cluster[1].restart();
    assert_eq!(erased_before(&cluster[1]), before_restart);
    assert_eq!(cluster[1].object("GET", "plain", "overwritten").send().expect(200).json()["name"], kept);
}

#[test]
fn a_folder_with_old_data_is_kept_and_named_instead_of_a_time() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let folder = node.data_dir().join("quarantine-1-0");
    fs::create_dir(&folder).unwrap();

    let status = scrub(node);
    assert!(status["erased_before"].is_null() && status["last_complete"].is_string(), "{status}");
    let shown = rondo(["repair", "--endpoint", &node.url("")]).run().expect(0).text();
    assert!(shown.contains("the last erasure was incomplete") && shown.contains("quarantine-1-0"), "{shown}");

    fs::remove_dir(&folder).unwrap();
    let status = scrub(node);
    assert!(status["erased_before"].is_string() && status["erasure_error"].is_null(), "{status}");
}
