//! `rondo apply`.

use std::fs;

use rondo_tests::{Cluster, rondo};

#[test]
fn the_cluster_follows_the_file_and_a_second_run_changes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name).display().to_string();
    rondo(["config", "secret", &file("secret")]).run().expect(0);
    let secret = ("RONDO_CLUSTER_SECRET_FILE", file("secret"));
    let cluster =
        Cluster::builder(1).env("RONDO_N", 1).env("RONDO_REQUIRE_TOKENS", true).env(secret.0, &secret.1).start();
    let apply = |text: &str| {
        fs::write(file("rondo.yaml"), text).unwrap();
        rondo(["apply", &file("rondo.yaml"), "--endpoint", &cluster.endpoints()]).env(secret.0, &secret.1).run()
    };
    let put = |bucket, token: &str| cluster[0].object("PUT", bucket, "k").token(token).body("v").send().status;
    let [first, second] = ["a", "b"].map(|letter| letter.repeat(32));
    for (name, text) in [("first", &*first), ("second", &second), ("short", "abc")] {
        fs::write(file(name), format!("{text}\n")).unwrap();
    }

    let declared = "buckets:\n  locks: {mode: linearizable}\ntokens:\n  app: {token_file: first, buckets: [locks]}\n";
    for result in ["changed", "unchanged"] {
        assert_eq!(apply(declared).expect(0).text(), format!("bucket locks: {result}\ntoken app: {result}\n"));
        assert_eq!((put("locks", &first), put("other", &first)), (204, 403));
    }
    apply(r#"{"tokens": {"app": {"token_file": "first"}}}"#).expect(0);
    assert_eq!(put("other", &first), 204);
    apply("tokens: {app: {token_file: second}}").expect(0);
    for (wrong, code, says) in [
        ("", 1, "no bucket and no token"),
        ("bucket: {}", 1, "unknown field `bucket`"),
        ("buckets: {a: {}, a: {}}", 1, "duplicate"),
        (&"[".repeat(100_000), 1, "too deeply"),
        ("buckets: {a: {colour: 1}}", 1, "colour"),
        ("tokens: {app: {revoked: true}, z: {}}", 1, "tokens.z: token_file is missing"),
        ("tokens: {app: {token_file: short}}", 1, "32 to 256"),
        ("tokens: {app: {token_file: first, scopes: []}}", 1, "scopes"),
        ("tokens:\n  app:\n    token_file: first\n    buckets:\n", 1, "buckets"),
        ("tokens:\n  app:\n    token_file: first\n    scopes:\n", 1, "scopes"),
        ("buckets: {a: {}}\n---\nbuckets: {b: {}}", 1, "several documents"),
        ("tokens: {twin: {token_file: second}}", 6, "app has this text"),
    ] {
        apply(wrong).expect(code).says(&[says]);
    }
    assert_eq!((put("other", &first), put("other", &second)), (401, 204));
    for result in ["changed", "unchanged"] {
        assert_eq!(apply("tokens: {app: {revoked: true}}").expect(0).text(), format!("token app: {result}\n"));
    }
    for name in ["app", "renamed"] {
        apply(&format!("tokens: {{{name}: {{token_file: second}}}}")).expect(6).says(&["was revoked"]);
    }
    assert_eq!(put("other", &second), 401);
    let audit = fs::read_to_string(cluster[0].data_dir().join("audit.jsonl")).unwrap();
    assert!(audit.contains("scopes") && !audit.contains(&first) && !audit.contains(&second), "{audit}");
    let framed = "---\nbuckets:\n  a: &short {ttl: 5}\n  2026: *short\n---\n";
    assert_eq!(apply(framed).expect(0).text(), "bucket 2026: changed\nbucket a: changed\n");
}
