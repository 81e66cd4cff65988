//! Each line of a transaction needs its scopes, and counts towards the limits.

use serde_json::json;

use super::{Guarded, ask};
use crate::api::transactions::{line, results, transaction};

#[test]
fn each_line_needs_its_scopes_and_counts_as_a_request() {
    let guarded = Guarded::start(1);
    let (node, admin) = (&guarded.cluster[0], guarded.create(&["admin", "--scope", "admin,read,write"]));
    let set = |bucket: &str, properties: serde_json::Value| {
        let put = rondo_tests::request("PUT", &node.url(&format!("/v1/buckets/{bucket}"))).token(&admin);
        put.header("Content-Type", "application/json").body(properties.to_string()).send().expect(200);
    };
    set("shop", json!({"mode": "linearizable"}));
    set("other", json!({"mode": "linearizable", "limits": {"requests_per_second": 1}}));
    let writer = guarded.create(&["writer", "--scope", "write", "--bucket", "shop"]);
    let put = |path: &str| line("put", path, json!({"text": "1"}));
    for (second, scope) in [
        (put("other/b"), "write"),
        (line("check", "shop/b", json!({"if_none_match": "*"})), "read"),
        (line("add", "shop/b", json!({"add": 1})), "read"),
    ] {
        let problem = transaction(node, &[put("shop/a"), second]).token(&writer).send().problem(403);
        assert_eq!((&problem["line"], &problem["scope"]), (&json!(2), &json!(scope)), "{problem}");
    }
    ask(node, "GET", "/v1/kv/shop/a", &admin).expect(404);
    results(transaction(node, &[put("shop/a"), put("shop/b")]).token(&writer));

    // A hundred lines pass, and use up a hundred seconds.
    let hundred = |bucket: &str| Vec::from_iter((0..100).map(|key| line("get", &format!("{bucket}/{key}"), json!({}))));
    results(transaction(node, &hundred("other")).token(&admin));
    let problem = transaction(node, &[put("shop/c"), put("other/c")]).token(&admin).send().problem(429);
    assert_eq!((&problem["line"], &problem["outcome"]), (&json!(2), &json!("not-applied")), "{problem}");
    let slow = guarded.create(&["slow", "--requests-per-second", "2"]);
    results(transaction(node, &hundred("shop")).token(&slow));
    let wait = ask(node, "GET", "/v1/kv/shop/a", &slow).expect(429).header("Retry-After").unwrap().parse::<u64>();
    assert!(wait.unwrap() > 1, "one request would cost half a second");
}
