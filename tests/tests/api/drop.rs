//! Deletes of many keys: `DELETE` on a bucket, and `rondo bucket drop`.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::sync::Arc;

use rondo_tests::{Answer, Cluster, Node, Shared, request, rondo};
use serde_json::{Value, json};

static CLUSTER: Shared = Shared::new();

fn cluster() -> Arc<Cluster> {
    CLUSTER.get(|| Cluster::start(3))
}

/// Stores `count` small values whose keys begin with `prefix`.
fn fill(node: &Node, bucket: &str, prefix: &str, count: usize) {
    let line = |i| json!({"op": "put", "bucket": bucket, "key": format!("{prefix}{i}"), "value": i}).to_string() + "\n";
    let lines: String = (0..count).map(line).collect();
    let answers = request("POST", &node.url("/v1/batch")).body(lines).send().expect(200).text();
    assert_eq!(answers.matches("\"status\":204").count(), count);
}

fn delete(node: &Node, query: &str) -> Answer {
    request("DELETE", &node.url(&format!("/v1/kv/{query}"))).send()
}

#[track_caller]
fn lines(answer: Answer) -> Vec<Value> {
    let answer = answer.expect(200);
    assert_eq!(answer.header("Content-Type"), Some("application/x-ndjson"));
    answer.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns the number of keys that a listing shows.
fn count(node: &Node, query: &str) -> u64 {
    let stream = request("GET", &node.url(&format!("/v1/kv/{query}"))).header("Accept", "application/x-ndjson").send();
    lines(stream).pop().unwrap()["count"].as_u64().unwrap()
}

#[test]
fn what_a_listing_shows_is_deleted_and_nothing_else() {
    let cluster = cluster();
    fill(&cluster[0], "drop", "a\u{e9}/", 2_500);
    fill(&cluster[1], "drop", "b", 30);
    cluster[0].object("PUT", "drops", "a\u{e9}/1").body("another bucket").send().expect(204);
    let sibling = cluster[0].object("PUT", "drop", "a\u{e9}/1").w(3).body("1").send().expect(204);
    for node in cluster.nodes() {
        node.object("PUT", "drop", "a\u{e9}/1").w(3).context(&sibling.context()).body("2").send().expect(204);
    }
    request("PUT", &cluster[0].url("/v1/buckets/drop")).body(r#"{"max_siblings":7}"#).send().expect(200);

    let progress = lines(delete(&cluster[2], "drop?prefix=a%C3%A9&w=all"));
    assert_eq!(progress.last().unwrap(), &json!({"end": true, "deleted": 2_500}));
    assert!(progress.len() >= 3, "a line for every 1,000 keys: {progress:?}");
    let counts: Vec<_> = progress.iter().map(|line| line["deleted"].as_u64().unwrap()).collect();
    assert!(counts.is_sorted() && progress[0].get("end").is_none(), "{progress:?}");
    assert_eq!((count(&cluster[0], "drop"), count(&cluster[1], "drop?prefix=b")), (30, 30));
    cluster[1].object("GET", "drop", "a\u{e9}/1").send().problem(404);
    cluster[1].object("GET", "drops", "a\u{e9}/1").send().expect(200);

    assert_eq!(lines(delete(&cluster[0], "drop?prefix=")), [json!({"end": true, "deleted": 30})]);
    assert_eq!(lines(delete(&cluster[1], "drop?prefix=")), [json!({"end": true, "deleted": 0})]);
    assert_eq!(cluster[0].get("/v1/buckets/drop").json()["max_siblings"], 7, "the properties stay");
}

#[test]
fn a_delete_of_many_keys_must_say_which() {
    let cluster = cluster();
    let node = &cluster[0];
    fill(node, "kept", "k", 3);
    let problem = delete(node, "kept").problem(400);
    assert_eq!(problem["parameter"], "prefix");
    assert!(problem["detail"].as_str().unwrap().contains("?prefix="), "{problem}");
    for (query, parameter) in
        [("limit=1&prefix=", "limit"), ("prefix=&w=9", "w"), ("prefix=&prefix=k", "prefix"), ("prefix=&ttl=1", "ttl")]
    {
        assert_eq!(delete(node, &format!("kept?{query}")).problem(400)["parameter"], parameter, "{query}");
    }
    for (name, value) in [("Rondo-Context", "x"), ("Rondo-Ttl", "60"), ("If-Match", "*"), ("Rondo-Meta-X", "x")] {
        let sent = request("DELETE", &node.url("/v1/kv/kept?prefix=")).header(name, value).send();
        assert_eq!(sent.problem(400)["parameter"], name);
    }
    assert_eq!(count(node, "kept"), 3, "a refused request deleted something");
}

#[test]
fn the_command_needs_consent_and_survives_the_loss_of_a_node() {
    let mut cluster = Cluster::start(3);
    fill(&cluster[0], "fruit", "a", 6_000);
    fill(&cluster[0], "fruit", "b", 10);
    let endpoint = cluster[0].url("");
    let run = |arguments: &[&str]| {
        let all = ["bucket", "drop", "fruit", "--endpoint", &endpoint].into_iter().chain(arguments.iter().copied());
        rondo(all).run()
    };
    run(&["--prefix", "b"]).expect(1).says(&["nothing was deleted", "--yes", "\"b\""]);
    assert_eq!(count(&cluster[0], "fruit?prefix=b"), 10);
    let deleted = run(&["--prefix", "b", "--yes", "--output", "json"]).expect(0);
    let deleted: Value = serde_json::from_slice(&deleted.stdout).unwrap();
    assert_eq!(deleted, json!({"bucket": "fruit", "prefix": "b", "deleted": 10}));

    let rest = std::thread::scope(|scope| {
        let rest = scope.spawn(|| run(&["--yes"]));
        rondo_tests::eventually(std::time::Duration::from_secs(60), "the first deletes", || {
            let gone = cluster[1].object("GET", "fruit", "a0").send().status == 404;
            rondo_tests::holds(gone, String::new)
        });
        cluster[2].begin_kill();
        rest.join().unwrap()
    });
    assert_eq!(rest.expect(0).text(), "6000 keys deleted\n");
    assert_eq!(count(&cluster[1], "fruit"), 0);
    cluster[2].kill();
    // Two of three replicas are gone, so no quorum is left.
    fill(&cluster[0], "fruit", "c", 10);
    cluster[1].kill();
    run(&["--yes"]).expect(7);
}
