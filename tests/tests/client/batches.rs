//! Batches whose lines are refused or lose their answers.

use rondo_client::BatchLine;
use serde_json::json;

use super::proxy::{Sent, with_proxy};
use super::{ok, only, shared};

#[test]
fn the_lines_of_a_key_keep_their_order_after_a_429() {
    let (cluster, db) = shared();
    // The node refuses the first line, as a rate limit would, and carries out the others.
    let refuses_first = |sent: &Sent| {
        let rest = sent.body.splitn(2, |&byte| byte == b'\n').nth(1).unwrap_or_default();
        let answers = rondo_tests::request("POST", &cluster[0].url("/v1/batch")).body(rest).send().text();
        format!("HTTP/1.1 200 OK\r\n\r\n{{\"status\":429}}\n{answers}").into()
    };
    for (key, condition) in [("conditional", Some("*")), ("plain", None)] {
        let second = json!({"op": "put", "bucket": "ordered", "key": key, "text": "2", "if_match": condition});
        let lines = [db.put("ordered", key, "1").into(), BatchLine::raw(second.to_string())];
        let (results, _) = with_proxy(refuses_first, |url| ok(only(&[url, &cluster[0].url("")]).batch(lines)));
        assert_eq!(ok(db.get("ordered", key)).text().unwrap(), Some("2"), "{results:?}");
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    }
}
