//! Bodies as editors save them, and words as people type them.

use std::sync::Arc;

use rondo_tests::{Answer, Cluster, Shared, request};
use serde_json::{Value, json};

static CLUSTER: Shared = Shared::new();

fn cluster() -> Arc<Cluster> {
    CLUSTER.get(|| Cluster::builder(1).env("RONDO_N", 1).start())
}

fn statuses(answer: Answer) -> Vec<Value> {
    let status = |line| serde_json::from_str::<Value>(line).unwrap()["status"].take();
    answer.expect(200).text().lines().map(status).collect()
}

#[test]
fn json_may_have_a_mark_or_be_utf_16_and_values_stay_as_they_are() {
    let cluster = cluster();
    cluster.make_linearizable("tf");
    let encodings: [fn(String) -> Vec<u8>; 3] = [
        String::into_bytes,
        |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    for (index, encode) in encodings.into_iter().enumerate() {
        let saved = |text: &str| encode(format!("\u{feff}{text}\r\n"));
        let send = |method, path, text: &str| request(method, &cluster[0].url(path)).body(saved(text)).send();
        let value = format!("\u{feff}é😀{index}");
        let line = |key| json!({"op": "put", "bucket": "saved", "key": key, "text": value});
        let joined = format!("{}\r\n\u{feff}{}", line("a"), line("b"));
        assert_eq!(statuses(send("POST", "/v1/batch", &joined)), [204, 204]);
        assert_eq!(cluster[0].get("/v1/kv/saved/a").body, value.as_bytes());
        assert_eq!(send("PUT", "/v1/buckets/saved", r#"{"w":"all"}"#).expect(200).json()["w"], "all");
        send("POST", "/v1/tokens", &format!(r#"{{"name":"t{index}","scopes":["READ"]}}"#)).expect(201);
        send("POST", "/v1/admin/log?plan", r#"{"level":"info"}"#).expect(200);
        send("POST", "/v1/admin/repair", "").expect(202);
        send("LOCK", "/v1/terraform/tf/s", r#"{"ID":"a"}"#).expect(200);
        send("UNLOCK", "/v1/terraform/tf/s", r#"{"ID":"a"}"#).expect(200);
        send("PUT", "/v1/kv/saved/plain", "{}").expect(204);
        assert_eq!(cluster[0].get("/v1/kv/saved/plain").body, saved("{}"));
    }
    let batch = |body: &[u8]| request("POST", &cluster[0].url("/v1/batch")).body(body).send();
    assert!(batch(b"\xff\xfe{\0}").problem(400)["detail"].to_string().contains("UTF-16"));
    assert_eq!(statuses(batch(b"{\"key\":\"caf\xe9\"}\n{\"end\":true}")), [400, 204]);
}

#[test]
fn words_and_numbers_are_read_as_typed_and_kept_in_one_form() {
    let cluster = cluster();
    let node = &cluster[0];
    let set = |path, body: Value| request("PUT", &node.url(path)).body(body.to_string()).send().expect(200).json();
    let typed = json!({"n": "3", "w": "ALL", "conflict": "LWW", "ttl": "1h30m", "lease_reads": "False",
        "limits": {"value_bytes": "1 KiB", "requests_per_second": "50"}});
    let plain = json!({"n": 3, "w": "all", "conflict": "lww", "ttl": 5_400,
        "limits": {"value_bytes": 1_024, "requests_per_second": 50}});
    assert_eq!(set("/v1/buckets/typed", typed), set("/v1/buckets/plain", plain));
    let line = r#"{"op":"PUT","bucket":"b","key":"K","text":"x","w":"Quorum","ttl":"90 s"}"#;
    assert_eq!(statuses(request("POST", &node.url("/v1/batch")).body(line).send()), [204]);
    assert_eq!(node.get("/v1/kv/b/K?quorum=Strict&siblings=JSON").expect(200).json()["siblings"][0]["text"], "x");
    assert_eq!(node.get("/v1/kv/b?values=False").expect(200).json(), node.get("/v1/kv/b").json());
}
