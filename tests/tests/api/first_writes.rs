//! Two clients find no value, and both write with the context of that read. Neither update is lost unseen.

use std::time::Duration;

use rondo_tests::{Cluster, Node, eventually, holds, request, rondo};
use serde_json::json;

fn by_get(node: &Node, bucket: &str, key: &str) -> String {
    node.object("GET", bucket, key).send().expect(404).context()
}

fn by_head_of_list(node: &Node, bucket: &str, key: &str) -> String {
    request("HEAD", &node.url(&format!("/v1/kv/{bucket}/{key}?siblings=json"))).send().expect(404).context()
}

fn by_batch(node: &Node, bucket: &str, key: &str) -> String {
    let line = json!({"op": "get", "bucket": bucket, "key": key}).to_string();
    request("POST", &node.url("/v1/batch")).body(line).send().json()["context"].as_str().unwrap().into()
}

fn by_command(node: &Node, bucket: &str, key: &str) -> String {
    let shown = rondo(["get", &format!("{bucket}/{key}"), "--output", "json", "--endpoint", &node.url("")]).run();
    assert!(shown.stdout.is_empty(), "scripts take any output for a value");
    shown.expect(5).stderr.lines().find_map(|line| line.strip_prefix("context: ")).unwrap().into()
}

/// One of the four nodes does not own the key, and forwards its write.
#[test]
fn every_404_has_a_context_that_replaces_nothing() {
    let cluster = Cluster::start(4);
    cluster.make_linearizable("registers");
    for (way, read) in [by_get, by_head_of_list, by_batch, by_command].into_iter().enumerate() {
        let key = &way.to_string();
        for (bucket, statuses, versions) in [("carts", [204; 4], 4), ("registers", [204, 412, 412, 412], 1)] {
            let contexts = [0, 1, 2, 3].map(|node| (&cluster[node], read(&cluster[node], bucket, key)));
            let put = |(node, seen): (&Node, String)| node.object("PUT", bucket, key).context(&seen).body("v").send();
            assert_eq!(contexts.map(put).map(|answer| answer.status), statuses, "{bucket}/{key}");
            let list = cluster[0].get(&format!("/v1/kv/{bucket}/{key}?siblings=json")).json();
            assert_eq!(list["siblings"].as_array().unwrap().len(), versions, "{bucket}/{key}");
        }
    }
    let of_no_version = cluster[0].get("/v1/kv/carts/0?sibling=1-1").expect(404).context();
    cluster[1].object("DELETE", "carts", "0").context(&of_no_version).send().expect(204);
    assert_eq!(cluster[2].get("/v1/kv/carts/0").header("Rondo-Siblings"), Some("4"));
}

#[test]
fn contexts_from_before_and_after_reaping_replace_no_later_value() {
    let cluster = Cluster::builder(1).env("RONDO_ANTI_ENTROPY__REAP_INTERVAL_MS", 1_000).start();
    let node = &cluster[0];
    node.object("PUT", "b", "k").body("old").send().expect(204);
    node.object("DELETE", "b", "k").send().expect(204);
    let before = by_get(node, "b", "k");
    let is_gone = || holds(node.local("b", "k")["found"] == false, || "the row is there".into());
    eventually(Duration::from_secs(90), "the reaping", is_gone);
    for context in [by_get(node, "b", "k"), by_batch(node, "b", "k"), before] {
        node.object("PUT", "b", "k").context(&context).body("new").send().expect(204);
    }
    assert_eq!(node.get("/v1/kv/b/k").header("Rondo-Siblings"), Some("3"));
}
