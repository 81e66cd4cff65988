//! A condition on fields tells something of the stored value.

use serde_json::json;

use super::{Cluster, Guarded, ask, request, write};

#[test]
fn a_token_that_only_writes_tests_no_field() {
    let guarded = Guarded::of(Cluster::builder(1).env("RONDO_N", 1));
    let node = &guarded.cluster[0];
    let admin = guarded.create(&["ada", "--scope", "read,write,admin"]);
    let writer = guarded.create(&["writer", "--scope", "write"]);
    let properties = request("PUT", &node.url("/v1/buckets/exact")).header("Content-Type", "application/json");
    properties.token(&admin).body(r#"{"mode":"linearizable"}"#).send().expect(200);
    write(node, "/v1/kv/exact/k", &writer, r#"{"pin":1}"#).expect(204);

    let path = "/v1/kv/exact/k?if_field=/pin&eq=1";
    assert_eq!(ask(node, "DELETE", path, &writer).problem(403)["scope"], "read");
    let line = json!({"op": "delete", "bucket": "exact", "key": "k", "if_fields": {"/pin": 1}});
    let batch = request("POST", &node.url("/v1/batch")).token(&writer).body(line.to_string());
    assert_eq!(batch.send().expect(200).json()["status"], 403);
    ask(node, "DELETE", path, &admin).expect(204);
}
