//! Tokens that are limited to single keys.

use rondo_tests::request;

use super::{Guarded, ask, write};

#[test]
fn a_token_for_single_keys_cannot_find_keys_even_after_a_restore() {
    let guarded = Guarded::start(1);
    let node = &guarded.cluster[0];
    let admin = guarded.create(&["admin", "--scope", "admin"]);
    let web = guarded.create(&["web", "--single-keys"]);
    let check = || {
        write(node, "/v1/kv/sessions/ann", &web, "1").expect(204);
        for path in ["kv/sessions", "kv/sessions/", "kv/sessions?values", "kv/sessions?index=i&eq=1", "watch/sessions"]
        {
            ask(node, "GET", &format!("/v1/{path}"), &web).problem(403);
        }
        for path in ["/v1/kv/sessions?prefix=a", "/v1/kv/sessions?all"] {
            ask(node, "DELETE", path, &web).problem(403);
        }
        let batch = request("POST", &node.url("/v1/batch")).body(r#"{"op":"get","bucket":"sessions","key":"ann"}"#);
        assert_eq!(batch.token(&web).send().json()["status"], 200);
        ask(node, "DELETE", "/v1/kv/sessions/ann", &web).expect(204);
    };
    check();

    let saved = ask(node, "GET", "/v1/admin/backup/definitions", &admin).json()["tokens"][1].to_string();
    guarded.token(&["revoke", "web"]).expect(0);
    let restore = request("POST", &node.url("/v1/admin/tokens")).header("Content-Type", "application/json");
    restore.token(&admin).body(saved).send().expect(201);
    check();
    assert!(guarded.token(&["ls"]).text().contains("single keys"));
}
