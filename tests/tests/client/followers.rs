//! `rondo watch --exec` in buckets that keep their changes.

use std::collections::BTreeSet;

use rondo_tests::rondo;
use serde_json::json;

use super::proxy::{Sent, page, with_proxy};
use super::{ok, shared};

/// Replicas can fail between an event and the read of its value. The proxy stands for a fallback and a replica that lacks the write.
#[test]
fn a_command_gets_the_write_of_its_event_although_a_plain_read_misses_it() {
    let (cluster, db) = shared();
    let node = &cluster[0];
    let answer = |sent: &Sent| match sent.head.split(['/', ' ']).nth(3).unwrap() {
        // Without the ring, the command line asks only the proxy.
        "partitions" => page("404 Not Found"),
        "kv" if !sent.head.to_lowercase().contains("rondo-context: ") => {
            Sent { head: sent.head.replace("/written", "/missing"), body: Vec::new() }.forward(node)
        }
        _ => sent.forward(node),
    };
    for (property, kind) in [("quorum", "sloppy"), ("conflict", "merge"), ("mode", "linearizable")] {
        let bucket = format!("followed-{kind}");
        node.set_bucket(&bucket, &json!({"keep_changes": "1d", property: kind})).expect(200);
        let listing = node.get(&format!("/v1/kv/{bucket}?watch=true")).expect(200).json();
        let id = listing["watch_id"].as_str().unwrap();
        ok(db.put(&bucket, "written", rondo_client::Json(json!({"a": 1}))));
        let words = ["watch", bucket.as_str(), "--after", id, "--once", "--exec", "echo $RONDO_KEY $(cat)"];
        let (output, _) = with_proxy(answer, |url| rondo(words).env("RONDO_ENDPOINT", url).run());
        let text = output.expect(0).text();
        assert_eq!(BTreeSet::from_iter(text.lines()), BTreeSet::from([r#"written {"a":1}"#]), "{kind}");
    }
}
