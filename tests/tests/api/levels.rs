//! R and W in every kind of bucket.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use rondo_tests::{Cluster, Node, request, rondo};
use serde_json::{Value, json};

fn statuses(node: &Node, path: &str, lines: &[Value]) -> Vec<Value> {
    let body = Vec::from_iter(lines.iter().map(Value::to_string)).join("\n");
    let answer = request("POST", &node.url(path)).body(body).send().expect(200);
    answer.text().lines().map(|line| line.parse::<Value>().unwrap()["status"].take()).collect()
}

#[test]
fn no_level_makes_a_request_weaker_than_its_bucket_promises() {
    let mut cluster = Cluster::start(3);
    let node = &cluster[0];
    node.set_bucket("exact", &json!({"mode": "linearizable"})).expect(200);
    node.set_bucket("quick", &json!({"r": 1, "w": 1})).expect(200);

    for level in ["1", "2", "one", "quorum", "local-quorum", "strong"] {
        node.object("PUT", "exact", "k").header("Rondo-W", level).body(level).send().expect(204);
        let read = node.object("GET", "exact", "k").header("Rondo-R", level).header("Rondo-Quorum", "sloppy").send();
        assert_eq!(read.expect(200).text(), level);

        let put = json!({"op": "put", "bucket": "exact", "key": "line", "value": 1, "w": level});
        let get = json!({"op": "get", "bucket": "exact", "key": "k", "r": level});
        assert_eq!(statuses(node, "/v1/batch", &[put.clone(), get.clone()]), [204, 200]);
        assert_eq!(statuses(node, "/v1/transaction", &[put]), [204]);
        assert_eq!(statuses(node, "/v1/transaction", &[get]), [200]);
    }
    let problem = node.object("PUT", "exact", "k").header("Rondo-W", "all").send().problem(400);
    assert!(problem["allowed"].as_str().unwrap().starts_with("1 to 2, "), "{problem}");

    for command in ["put exact/k v --w 1", "ls exact --r one", "put quick/k v --w strong", "get quick/k --r strong"] {
        rondo(command.split(' ')).env("RONDO_ENDPOINT", node.url("")).run().expect(0);
    }

    let send = |node: &Node, method, path| request(method, &node.url(path)).header("Rondo-Timeout", "200ms").send();
    cluster[2].kill();
    cluster[0].get("/v1/kv/quick/k?r=quorum").expect(200);
    send(&cluster[0], "GET", "/v1/kv/quick/k?r=strong").expect_any(&[503, 504]);

    cluster[1].kill();
    cluster[0].get("/v1/kv/quick/k?r=1").expect(200);
    for (method, path) in [("GET", "/v1/kv/exact/k?r=1"), ("GET", "/v1/kv/exact?r=1"), ("PUT", "/v1/kv/exact/k?w=1")] {
        send(&cluster[0], method, path).expect_any(&[503, 504]);
    }
}
