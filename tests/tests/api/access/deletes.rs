//! Deletes of many keys leave a trace.

use super::*;

#[test]
fn a_delete_of_many_keys_is_audited_and_every_member_has_its_event() {
    let guarded = Guarded::start(2);
    let (node, other) = (&guarded.cluster[0], &guarded.cluster[1]);
    let cleaner = guarded.create(&["cleaner", "--scope", "write"]);
    let reader = guarded.create(&["reader", "--scope", "read"]);
    let stranger = guarded.create(&["stranger", "--bucket", "other"]);
    for key in ["ann-1", "ann-2", "bob"] {
        write(node, &format!("/v1/kv/shop/{key}"), &cleaner, "v").expect(204);
    }
    ask(node, "DELETE", "/v1/kv/shop?all=true", &stranger).expect(403);
    ask(node, "DELETE", "/v1/kv/shop?prefix=ann&end=b", &cleaner).expect(200);

    let line = |file: &str| -> Value {
        eventually(PATIENCE, file, || {
            let text = fs::read_to_string(node.data_dir().join(file)).unwrap_or_default();
            serde_json::from_str(&text).map_err(|_| text)
        })
    };
    let (done, refused) = (line("audit-deletes.jsonl"), line("audit-refused.jsonl"));
    let fields = ["token", "action", "range", "deleted", "status"].map(|name| &done[name]);
    assert_eq!(json!(fields), json!(["cleaner", "DELETE /v1/kv/shop", r#"prefix "ann", end "b""#, 2, 200]));
    assert_eq!((&refused["token"], &refused["status"]), (&json!("stranger"), &json!(403)));

    let lister = guarded.create(&["lister", "--scope", "admin"]);
    for (token, by, detail) in [
        (&reader, "the token (hidden)", r#"bucket shop, 2 keys: prefix "ann", end "b""#),
        (&cleaner, "the token cleaner", "bucket shop, 2 keys"),
        (&stranger, "the token (hidden)", "bucket (hidden), 2 keys"),
        (&lister, "the token cleaner", r#"bucket shop, 2 keys: prefix "ann", end "b""#),
    ] {
        let event = eventually(PATIENCE, "the event on the other member", || {
            let page = ask(other, "GET", "/v1/events", token).json();
            let found = page["events"].as_array().unwrap().iter().find(|event| event["kind"] == "deleted");
            found.cloned().ok_or_else(|| page.to_string())
        });
        assert_eq!(json!(["node", "by", "detail"].map(|name| &event[name])), json!(["n1", by, detail]));
    }
}
