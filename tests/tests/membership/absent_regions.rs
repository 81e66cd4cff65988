//! Real nodes while a region is out of reach: the status, the lag, plans and backups follow each bucket's own replicas.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::time::Duration;

use rondo_tests::{Cluster, Node, Output, eventually, holds, request, rondo};
use serde_json::{Value, json};

const SOON: Duration = Duration::from_secs(120);
const REGIONS: [&str; 4] = ["eu", "eu", "us", "us"];

/// Two regions with two places each. Buckets without properties are in `eu`, and `carts` is in both.
fn start() -> Cluster {
    let builder =
        Cluster::for_faults(4).env("RONDO_WORKER_THREADS", 1).env("RONDO_N", 2).env("RONDO_DISK__HINT_BYTES", 2_000);
    let cluster = builder.zones(&REGIONS).apart(&REGIONS, Duration::from_millis(1)).start();
    run(&cluster[0], &["regions", "eu=2", "us=2", "--wait"]).expect(0);
    cluster[0].set_bucket("carts", &json!({"n": 4, "r": "local-quorum", "w": "local-quorum"})).expect(200);
    eventually(SOON, "four owners", || holds(cluster[2].get("/v1/kv/carts?r=4").status == 200, String::new));
    cluster.still();
    cluster
}

fn run(node: &Node, words: &[&str]) -> Output {
    rondo(words.iter().copied()).env("RONDO_ENDPOINT", node.url("")).run()
}

fn status_once(node: &Node, what: &str, is_so: impl Fn(&Value) -> bool) -> Value {
    eventually(SOON, what, || {
        let status = node.get("/v1/cluster").expect(200).json();
        holds(is_so(&status), || status.to_string()).map(|()| status)
    })
}

/// Returns the status on each side.
fn cut(cluster: &Cluster) -> [Value; 2] {
    cluster.relay().cut("us");
    [(0, 1), (2, 0)]
        .map(|(at, other)| status_once(&cluster[at], "the cut", |status| status["regions"][other]["up"] == 0))
}

/// Waits until `us` has heard which buckets `eu` has. Nothing shows that before a cut, so this tries one after the other.
fn cut_once_known(cluster: &Cluster, is_known: impl Fn(&Value) -> bool) -> [Value; 2] {
    eventually(2 * SOON, "what the other region holds", || {
        let statuses = cut(cluster);
        let gaps = cluster[2].get("/v1/admin/backup/definitions").expect(200).json()["gaps"].take();
        holds(is_known(&gaps), || {
            heal(cluster);
            gaps.to_string()
        })?;
        Ok(statuses)
    })
}

fn heal(cluster: &Cluster) {
    cluster.relay().heal();
    for node in cluster.nodes() {
        status_once(node, "the end of the lag", |it| it["health"] == "healthy" && it["regions"][1]["lag_seconds"] == 0);
    }
}

#[test]
fn the_status_and_backups_tell_what_an_absent_region_takes_along() {
    let (cluster, folder) = (start(), tempfile::tempdir().unwrap());
    let folder = folder.path().to_str().unwrap();
    cluster[0].object("PUT", "carts", "ann").body("tea").send().expect(204);
    run(&cluster[2], &["backup", folder]).expect(0);

    let [eu, us] = cut_once_known(&cluster, |gaps| gaps["unknown_buckets"] == false);
    for status in [&eu, &us] {
        let is_critical = status["advice"].as_array().unwrap().iter().any(|advice| advice["severity"] == "critical");
        assert!(status["health"] == "degraded" && !is_critical && status["partitions"]["all_owners"] == 0, "{status}");
    }
    run(&cluster[0], &["backup", folder, "--keep", "1"])
        .expect(0)
        .says(&["latest writes of region us", "is kept as well"]);
    run(&cluster[2], &["backup", folder, "--keep", "1"]).expect(0).says(&["lacks the latest writes of region eu"]);

    // There is room for only a few hints.
    for key in (0..40).map(|key| key.to_string()) {
        cluster[0].object("PUT", "carts", &key).body("x".repeat(500)).send().expect(204);
        cluster[0].object("PUT", "home", &key).body("x".repeat(500)).send().expect(204);
    }
    heal(&cluster);
    assert!((0..40).all(|key| cluster[3].local("carts", &key.to_string())["found"] == true), "the lag ended too early");

    let swap = json!({"regions": [{"name": "us", "places": 2}, {"name": "eu", "places": 2}]}).to_string();
    let plan = request("POST", &cluster[0].url("/v1/admin/regions?plan=true")).body(swap).send().expect(200).json();
    assert!(plan["partitions"] == 32 && plan["bytes"].as_u64() >= Some(2 * 40 * 500), "{plan}");

    let [eu, us] = cut_once_known(&cluster, |gaps| gaps["buckets"] == json!(["home"]));
    assert_eq!([&eu["health"], &us["health"]], ["degraded", "unavailable"]);
    run(&cluster[2], &["backup", folder, "--keep", "1"]).expect(7).says(&["lacks the bucket home"]);
    let listed = run(&cluster[2], &["backup", "ls", folder]).expect(0).text();
    assert!(
        listed.lines().count() == 4 && listed.contains("intact") && listed.contains("lacks the bucket home"),
        "{listed}"
    );
    heal(&cluster);
    let restore = ["restore", folder, "--bucket", "carts", "--as", "copy"];
    run(&cluster[0], &restore).expect(0).says(&["lacks the bucket home", "the latest backup with nothing missing is"]);
    assert_eq!(cluster[0].object("GET", "copy", "ann").send().expect(200).text(), "tea");
}

#[test]
fn errors_name_what_needs_the_absent_region_and_their_advice_works() {
    let cluster = start();
    let eu = &cluster[0];
    let cart = |method, key| eu.object(method, "carts", key);
    let line = |line: &Value| request("POST", &eu.url("/v1/batch")).body(line.to_string()).send().expect(200).text();
    let names = |answer: String, parts: &[&str]| {
        let is_explained = answer.contains("quorum-unavailable") && answer.contains("3 of the key's 4 replicas");
        assert!(is_explained && parts.iter().all(|part| answer.contains(part)), "{answer}");
    };
    let etags = ["ann", "bob"].map(|key| format!("{:?}", cart("PUT", key).body("tea").send().expect(204).etag()));
    cut(&cluster);

    let conditional = || {
        [
            cart("PUT", "ann").header("If-Match", &etags[0]),
            cart("PUT", "ann").header("If-Match", "*"),
            cart("PUT", "ann").header("If-Unmodified-Since", "Fri, 01 Jan 2100 00:00:00 GMT"),
            cart("PUT", "new").header("If-None-Match", "*"),
            cart("DELETE", "bob").header("If-Match", &etags[1]),
        ]
    };
    let advice = ["the condition needs", "only 2 can be reached", "without the condition", "conditions=regional"];
    for write in conditional() {
        names(write.send().expect(503).text(), &advice);
    }
    let create = json!({"op": "put", "bucket": "carts", "key": "line", "text": "tea", "if_none_match": "*"});
    names(line(&create), &advice);
    let expired =
        json!({"op": "put", "bucket": "carts", "key": "old", "text": "tea", "expires": "2001-01-01T00:00:00Z"});
    names(line(&expired), &["expires has passed"]);
    names(cart("PATCH", "ann").w(1).header("Rondo-Ttl", "1h").send().expect(503).text(), &["with the new TTL"]);
    let strong = cart("PUT", "new").w("quorum").header("If-None-Match", "*").send().expect(503).text();
    assert!(!strong.contains("condition"), "{strong}");

    cart("PUT", "plain").send().expect(204);
    cart("PUT", "plain").w(1).header("Rondo-Ttl", "1h").send().expect(204);
    eu.set_bucket("carts", &json!({"conditions": "regional"})).expect(200);
    for write in conditional() {
        write.send().expect(204);
    }
    assert!(line(&create).contains(r#""status":204"#));
}
