//! A line of a batch whose `expires` has passed.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::time::{Duration, UNIX_EPOCH};

use rondo_tests::{Node, Request, eventually, holds, request, rondo};
use serde_json::{Value, json};

use super::documents::{at, cluster, get};

const PAST: &str = "2020-01-01T00:00:00Z";
const BUCKETS: [&str; 3] = ["plain", "docs", "exact"];

/// A put of the key, with further fields.
fn line(bucket: &str, key: &str, mut fields: Value) -> String {
    (fields["op"], fields["bucket"], fields["key"]) = ("put".into(), bucket.into(), key.into());
    fields.to_string()
}

fn batch(node: &Node, line: String) -> Request {
    request("POST", &node.url("/v1/batch")).body(line)
}

fn status(batch: Request) -> u64 {
    let answer = batch.send().expect(200).json();
    assert_eq!(answer["status"] == 412, answer["error"]["parameter"] == "expires", "{answer}");
    answer["status"].as_u64().unwrap()
}

#[test]
fn it_succeeds_only_if_its_condition_holds_and_no_value_remains() {
    let cluster = cluster();
    for bucket in BUCKETS {
        let lines = [
            json!({"value": 2, "expires": PAST}),
            json!({"siblings": [{"value": 2, "expires": PAST}]}),
            json!({"value": 2, "expires": PAST, "if_none_match": "*"}),
            json!({"value": 2, "expires": PAST, "if_match": "*"}),
        ];
        let statuses = |agent: &str| {
            let send = |fields| batch(&cluster[1], line(bucket, "late", fields)).header("User-Agent", agent);
            lines.clone().map(|fields| status(send(fields)))
        };
        let path = format!("{bucket}/late");
        assert_eq!(statuses("curl/8"), [204, 204, 204, 412], "{bucket}");
        at(&cluster[0], "GET", &path).send().expect(404);
        at(&cluster[0], "PUT", &path).body("1").send().expect(204);
        assert_eq!(statuses("curl/8"), [412; 4], "{bucket}");
        assert_eq!(statuses("rondo/0.3.0"), [204, 204, 412, 412], "{bucket}");
        assert_eq!(get(&cluster[2], &path).text(), "1");
    }
}

/// An earlier `expires` in the retry stands for the time that has passed.
#[test]
fn a_retry_gets_the_answer_of_its_first_attempt() {
    let cluster = cluster();
    let future = format!("{}-01-01T00:00:00Z", 1972 + UNIX_EPOCH.elapsed().unwrap().as_secs() / (365 * 24 * 60 * 60));
    for bucket in BUCKETS {
        let attempt = |expires: &str| {
            let line = line(bucket, "again", json!({"value": 1, "expires": expires, "if_none_match": "*"}));
            batch(&cluster[0], line).header("Idempotency-Key", "once")
        };
        assert_eq!(status(attempt(&future)), 204);
        at(&cluster[0], "PUT", &format!("{bucket}/again")).body("2").send().expect(204);
        assert_eq!(status(attempt(PAST).header("Idempotency-Age", 9)), 204, "{bucket}");
        assert_eq!(get(&cluster[2], &format!("{bucket}/again")).text(), "2");
    }
}

#[test]
fn a_load_and_a_restore_pass_over_it_and_keep_the_live_value() {
    let (cluster, folder) =
        (rondo_tests::Cluster::builder(1).env("RONDO_PARTITIONS", 4).start(), tempfile::tempdir().unwrap());
    let node = &cluster[0];
    let [backup, dump] = ["backup", "dump"].map(|name| folder.path().join(name).display().to_string());
    let run = |command: &[&str]| rondo(command).env("RONDO_ENDPOINT", node.url("")).run().expect(0);
    // A backup also has values that have expired, until they are reaped.
    at(node, "PUT", "b/k?ttl=2s").body("old").send().expect(204);
    run(&["backup", &backup]);
    eventually(Duration::from_secs(60), "the expiry", || holds(node.get("/v1/kv/b/k").status == 404, String::new));
    at(node, "PUT", "b/k").body("live").send().expect(204);
    assert!(run(&["restore", &backup]).text().contains("1 has expired"));
    let put = line("b", "k", json!({"text": "old", "expires": PAST}));
    std::fs::write(&dump, format!("{put}\n{{\"end\":true,\"count\":1}}\n")).unwrap();
    assert!(run(&["load", &dump]).says(&["1 expired record was not stored"]).text().contains(": 0 records"));
    assert_eq!(get(node, "b/k").text(), "live");

    let versions = ["one", "two"].map(|text| json!({"text": text, "expires": PAST}));
    let several = line("b", "several", json!({"siblings": versions}));
    std::fs::write(&dump, format!("{put}\n{several}\n{{\"end\":true,\"count\":2}}\n")).unwrap();
    let checked = run(&["load", &dump, "--check"]).says(&["2 expired records would not be stored"]);
    assert!(checked.text().contains(": 0 records"));
    assert!(run(&["load", &dump, "--check", "--ttl", "none"]).text().contains(": 2 records"));
    run(&["load", &dump, "--bucket", "empty"]).says(&["2 expired records were not stored"]);
    run(&["load", &dump, "--ttl", "9d"]);
    let loaded = get(node, "b/k");
    assert!(loaded.text() == "old" && loaded.header("Rondo-Expires").is_some());
    assert_eq!(node.get("/v1/kv/b/several").expect(409).header("Rondo-Siblings"), Some("2"));
}
