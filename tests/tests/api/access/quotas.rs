//! One application cannot fill the cluster, and operators can see which one tries. The simulator checks the bound of a quota.

use rondo_tests::{Answer, Cluster, Node, eventually, holds, request, rondo};
use serde_json::{Value, json};

use super::{Guarded, PATIENCE, ask, write};

const OVER_QUOTA: &str = "urn:rondo:problem:over-quota";

/// A cluster, and a token that may do everything.
struct Stage {
    guarded: Guarded,
    admin: String,
}

impl Stage {
    fn node(&self) -> &Node {
        &self.guarded.cluster[0]
    }

    fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Answer {
        let asked = request(method, &self.node().url(path)).token(&self.admin).body(body);
        headers.iter().fold(asked, |asked, (name, value)| asked.header(name, value)).send()
    }

    fn set(&self, bucket: &str, properties: &Value) {
        write(self.node(), &format!("/v1/buckets/{bucket}"), &self.admin, &properties.to_string()).expect(200);
    }

    fn run(&self, command: &str) -> String {
        let arguments = command.split(' ').map(String::from).chain(["--endpoint".into(), self.node().url("")]);
        rondo(arguments).env("RONDO_TOKEN", &self.admin).run().text()
    }

    fn status_says(&self, text: &str) {
        eventually(PATIENCE, text, || {
            let status = self.run("status");
            holds(status.contains(text), || status)
        });
    }
}

#[test]
fn a_full_bucket_refuses_only_what_could_grow_it_and_operators_see_who_is_busy() {
    let guarded = Guarded::start(3);
    let stage = Stage { admin: guarded.create(&["root", "--scope", "read,write,admin"]), guarded };
    one_token_fills_only_its_own_bucket(&stage);
    every_kind_of_write_is_judged(&stage);
    hot_names_are_shown_only_to_those_who_may_know_them(&stage);
}

fn one_token_fills_only_its_own_bucket(stage: &Stage) {
    let (node, value) = (stage.node(), "x".repeat(10_000));
    let logger = stage.guarded.create(&["logger", "--bucket", "logs", "--requests-per-second", "200"]);
    let put = |key: usize| write(node, &format!("/v1/kv/logs/{key}"), &logger, &value);
    (0..9).for_each(|key| drop(put(key).expect(204)));
    stage.run("bucket set logs quota=100kB");
    stage.status_says("bucket logs uses 9");
    assert!(stage.run("bucket ls --output json").contains("quota_used"));

    let mut keys = 9..;
    let refused = eventually(PATIENCE, "a refusal", || {
        let answer = put(keys.next().unwrap()).expect_any(&[204, 403, 429]);
        if answer.status == 403 { Ok(answer.problem(403)) } else { Err(answer.text()) }
    });
    assert_eq!((&refused["type"], &refused["retryable"]), (&json!(OVER_QUOTA), &json!(false)));
    assert_eq!(refused["outcome"], "not-applied");
    stage.status_says("bucket logs has reached its quota of 100.0 kB");
    let metrics = ask(node, "GET", "/metrics", &logger).text();
    assert!(metrics.contains("rondo_check_failing{check=\"quota_reached\"} 1") && !metrics.contains("\"logs\""));
    let stranger = stage.guarded.create(&["stranger", "--bucket", "other"]);
    let seen = ask(node, "GET", "/v1/cluster", &stranger).text();
    assert!(seen.contains("has reached its quota") && !seen.contains("logs"), "{seen}");
    write(node, "/v1/kv/other/k", &stranger, &value).expect(204);

    ask(node, "GET", "/v1/kv/logs/0", &logger).expect(200);
    ask(node, "DELETE", "/v1/kv/logs?all=true", &stage.admin).expect(200);
    eventually(PATIENCE, "room after the deletes", || holds(put(0).status == 204, String::new));
}

fn every_kind_of_write_is_judged(stage: &Stage) {
    let send = |method, path: &str, body: &str| stage.send(method, path, &[], body);
    let line = |op: &str, key: &str| json!({"op": op, "bucket": "exact", "key": key});
    let put_line = json!({"op": "put", "bucket": "exact", "key": "new", "value": 1});
    stage.set("exact", &json!({"mode": "linearizable"}));
    stage.set("docs", &json!({"conflict": "merge"}));
    let lock = send("PUT", "/v1/kv/exact/lock?ttl=1h", "host 1").expect(204).etag();
    send("LOCK", "/v1/terraform/exact/state", r#"{"ID":"1"}"#).expect(200);
    for bucket in ["exact", "docs"] {
        let path = format!("/v1/kv/{bucket}/k");
        send("PUT", &path, r#"{"n":1}"#).expect(204);
        stage.set(bucket, &json!({"quota": 1}));
        eventually(PATIENCE, "a full bucket", || holds(send("PUT", &path, r#"{"n":1}"#).status == 403, String::new));
        for refused in [send("PATCH", &path, r#"{"a":1}"#), send("POST", &format!("{path}?add=1&field=/n"), "")] {
            assert_eq!(refused.problem(403)["type"], OVER_QUOTA);
        }
        send("PATCH", &format!("{path}?ttl=1h"), "").expect(204);
        let absent = format!("/v1/kv/{bucket}/absent");
        send("DELETE", &absent, "").expect(204);
        let trace = stage.send("GET", &absent, &[("Rondo-Restoring", "true")], "").expect(404);
        assert_eq!(trace.header("Rondo-Written"), Some("unknown"), "a tombstone would grow the bucket");
    }
    let transaction = format!("{}\n{put_line}", line("delete", "k"));
    for refused in [
        send("POST", "/v1/kv/exact", "1"),
        send("POST", "/v1/transaction", &transaction),
        send("POST", "/v1/terraform/exact/state?ID=1", "{}"),
        stage.send("PUT", "/v1/kv/exact/lock", &[("If-Match", &lock)], "host 10"),
    ] {
        assert_eq!(refused.problem(403)["type"], OVER_QUOTA);
    }
    let retry = [("Idempotency-Key", "a"), ("Idempotency-Age", "5")];
    for (method, path, body) in [("PUT", "/v1/kv/exact/new", "1"), ("POST", "/v1/transaction", &transaction)] {
        assert_eq!(stage.send(method, path, &retry, body).problem(403)["outcome"], "unknown");
    }
    let batch = send("POST", "/v1/batch", &format!("{put_line}\n{}", line("get", "k"))).expect(200).text();
    let statuses = batch.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["status"].clone());
    assert_eq!(Vec::from_iter(statuses), [403, 200], "{batch}");

    stage.send("PUT", "/v1/kv/exact/lock?ttl=1h", &[("If-Match", &lock)], "host 1").expect(204);
    send("UNLOCK", "/v1/terraform/exact/state", r#"{"ID":"1"}"#).expect(200);
    send("POST", "/v1/transaction", &line("delete", "k").to_string()).expect(200);
    stage.set("exact", &json!({"quota": null}));
    send("PUT", "/v1/kv/exact/new", "1").expect(204);
}

fn hot_names_are_shown_only_to_those_who_may_know_them(stage: &Stage) {
    let create = |arguments: &str| stage.guarded.create(&Vec::from_iter(arguments.split(' ')));
    let (web, reader) = (create("web --single-keys"), create("reader --bucket sessions --scope read,admin"));
    let blind = [web.clone(), create("writer --scope write"), create("elsewhere --bucket other")];
    let hot = |token: &str| ask(stage.node(), "GET", "/v1/nodes", token).expect(200).json();
    eventually(PATIENCE, "a hot key", || {
        (0..5).for_each(|_| drop(ask(&stage.guarded.cluster[1], "GET", "/v1/kv/sessions/ann%1B%5B2J", &web)));
        for seen in blind.iter().map(|token| hot(token)) {
            assert!(!seen["hot_keys"].to_string().contains("ann") && seen["hot_tokens"] == json!([]), "{seen}");
        }
        let (seen, top) = (hot(&reader), stage.run("top"));
        assert!(seen["hot_tokens"] == json!([]) && !top.contains('\u{1b}'), "{seen}\n{top}");
        let is_on_screen = top.contains("\nsessions/ann\\u{1b}[2J ") && top.contains("\nweb ");
        holds(seen["hot_keys"][0]["key"] == "ann\u{1b}[2J" && is_on_screen, || format!("{seen}\n{top}"))
    });
}

#[test]
fn the_status_of_a_full_disk_names_the_largest_buckets() {
    let mut cluster = Cluster::start(1);
    // Keys fill a disk as well as values do.
    cluster[0].object("PUT", "keys", &"k".repeat(1_000)).body("1").send().expect(204);
    cluster[0].object("PUT", "values", "k").body("v".repeat(500)).send().expect(204);
    let node = &mut cluster.nodes_mut()[0];
    node.variable("RONDO_DISK__RESERVE_BYTES", &(1_u64 << 50).to_string());
    node.restart();
    eventually(PATIENCE, "the names", || {
        let status = rondo(["status", "--endpoint", &node.url("")]).run().text();
        let named =
            status.contains("Largest buckets, counting all replicas: keys (2.") && status.contains(", values (");
        holds(named, || status)
    });
}
