//! `rondo apply`.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::time::Duration;

use rondo_tests::{Cluster, eventually, holds, rondo};
use serde_json::json;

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
        ("tokens: {duplicate: {token_file: second}}", 6, "app already uses this secret"),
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

#[test]
fn the_way_back_undoes_properties_and_rights_and_revives_no_token() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name).display().to_string();
    rondo(["config", "secret", &file("secret")]).run().expect(0);
    let secret = ("RONDO_CLUSTER_SECRET_FILE", file("secret"));
    let cluster = Cluster::builder(1).env("RONDO_REQUIRE_TOKENS", true).env(secret.0, &secret.1).start();
    let run =
        |arguments: &[&str]| rondo(arguments).env("RONDO_ENDPOINT", cluster.endpoints()).env(secret.0, &secret.1).run();
    let earlier = "buckets: {a: {ttl: 9, limits: {value_bytes: 7}}}
tokens: {app: {token_file: p, buckets: [a]}, leaked: {token_file: q}, renewed: {token_file: r}}";
    let later = "buckets: {a: {ttl: 1, w: all, limits: {requests_per_second: 5}}, b: {mode: linearizable, lease_reads: true, ttl: 1}}
tokens: {app: {token_file: p}, leaked: {revoked: true}, renewed: {token_file: s}}";
    for (name, text) in
        [("earlier", earlier), ("later", later), ("typo", "buckets: {a: {tll: 1}, '?': {ttl: 1}}"), ("none", "{}")]
    {
        fs::write(file(name), text).unwrap();
    }
    ["p", "q", "r", "s"].iter().for_each(|name| fs::write(file(name), name.repeat(32)).unwrap());
    let bucket = |name: &str| -> serde_json::Value {
        serde_json::from_str(&run(&["bucket", "get", name, "--output", "json"]).expect(0).text()).unwrap()
    };
    run(&["apply", &file("earlier")]).expect(0);
    let before = bucket("a");
    run(&["token", "revoke", "renewed"]).expect(0);
    run(&["apply", &file("later")]).expect(0);

    let undo = |earlier, later| run(&["apply", &file(earlier), "--undo", &file(later)]).expect(0);
    undo("earlier", "later").says(&["leaked is skipped", "renewed is unchanged", "b keeps its mode"]);
    undo("earlier", "typo");
    undo("none", "none");
    assert_eq!(bucket("a"), before);
    assert!(
        bucket("b")["mode"] == "linearizable" && bucket("b")["ttl"].is_null() && bucket("b")["lease_reads"] != true
    );
    let read = |text: &str| cluster[0].object("GET", "other", "k").token(&text.repeat(32)).send().status;
    assert_eq!(["p", "q", "r", "s"].map(read), [403, 401, 401, 404]);
}

#[test]
fn a_bucket_with_a_new_feature_is_skipped_or_waits_for_the_upgrade() {
    let builder = Cluster::builder(1).env("RONDO_N", 1);
    let cluster = builder.env("RONDO_UPGRADE__HOLD", true).env("RONDO_UPGRADE__FOUNDING_VERSION", 8).start();
    let file = cluster.directory().join("apply.yaml");
    let apply = |action: &str, plain: &str| {
        fs::write(&file, format!("buckets: {{new~grouped: {{ttl: 77}}, plain: {{{plain}}}}}")).unwrap();
        rondo(["apply", file.to_str().unwrap(), "--during-upgrade", action, "--endpoint", &cluster.endpoints()])
    };
    let ttl = |bucket: &str| cluster[0].get(&format!("/v1/buckets/{bucket}")).expect(200).json()["ttl"].clone();
    apply("fail", "ttl: 5").run().expect(6).says(&["finish the upgrade"]);
    apply("skip", "ttl: 5").run().expect(0).says(&["bucket new~grouped is skipped"]);
    assert_eq!(ttl("plain"), 5);
    apply("skip", "tll: 5").run().expect(1).says(&["tll"]);

    let waiting = apply("wait", "ttl: 6");
    let waiting = std::thread::spawn(|| waiting.run());
    eventually(Duration::from_secs(30), "the other bucket", || holds(ttl("plain") == 6, || ttl("plain").to_string()));
    rondo(["upgrade", "finish", "--endpoint", &cluster.endpoints()]).run().expect(0);
    waiting.join().unwrap().expect(0);
    assert_eq!(ttl("new~grouped"), 77);
}

#[test]
fn the_refusal_of_an_old_node_is_retried_until_an_upgraded_one_answers() {
    let old = r#"{"upgrade": {"cluster_version": 9, "highest_version": 9, "state": "finished", "held": false, "waiting_for": []}}"#;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let mut refusals = ["malformed", "malformed", "finish the upgrade first"].into_iter();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let head =
                Vec::from_iter(BufReader::new(&stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty()));
            let (status, body) = if head[0].contains("/v1/cluster") {
                (200, old.to_string())
            } else if head[0].contains("/v1/partitions") {
                (404, String::new())
            } else {
                (
                    400,
                    json!({"type": "about:blank", "title": "Refused", "status": 400, "detail": refusals.next()})
                        .to_string(),
                )
            };
            write!(stream, "HTTP/1.1 {status} \r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len())
                .unwrap();
        }
    });
    let apply = |action| {
        rondo(["apply", "-", "--during-upgrade", action, "--endpoint", &endpoint]).stdin("buckets: {b: {}}").run()
    };
    apply("fail").expect(1).says(&["malformed", "earlier release"]);
    apply("skip").expect(0).says(&["retrying b", "bucket b is skipped"]);
}
