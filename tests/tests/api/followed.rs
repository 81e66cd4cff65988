//! How to follow a client's request. Its id and its trace are in the logs of every node that it touches, and the answer
//! says where the time went.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::sync::Arc;
use std::time::Duration;

use rondo_tests::{Answer, Cluster, Node, Shared, eventually, holds, request};

static CLUSTER: Shared = Shared::new();
const SOON: Duration = Duration::from_secs(20);

/// One node more than replicas, so that writes are also forwarded.
fn cluster() -> Arc<Cluster> {
    CLUSTER.get(|| Cluster::builder(4).env("RONDO_LOG__LEVEL", "rondo_http=debug,rondo_server=debug").start())
}

fn stranger<'a>(cluster: &'a Cluster, key: &str) -> &'a Node {
    let ring = cluster[0].get(&format!("/v1/ring?bucket=f&key={key}")).expect(200).json();
    let replicas: Vec<String> = ring["owners"]
        .as_array()
        .unwrap()
        .iter()
        .map(|replica| replica["name"].as_str().unwrap().to_string())
        .collect();
    cluster.nodes().iter().find(|node| !replicas.iter().any(|replica| replica == node.name())).unwrap()
}

fn lines(node: &Node, text: &str) -> Vec<String> {
    node.log_text().lines().filter(|line| line.contains(text)).map(str::to_string).collect()
}

#[test]
fn one_search_finds_a_request_on_every_node_it_touched() {
    let cluster = cluster();
    let (trace, name) = ("4bf92f3577b34da6a3ce929d0e0e4736", "order-7-of-this-test");
    let asked = stranger(&cluster, "k");
    let put = asked.object("PUT", "f", "k").w(3).header("X-Request-Id", name);
    let put = put.header("traceparent", format!("00-{trace}-00f067aa0ba902b7-01")).body("v").send().expect(204);
    assert_eq!(put.header("X-Request-Id"), Some(name));
    eventually(SOON, "the request in every log", || {
        for node in cluster.nodes() {
            let found = lines(node, name);
            let is_logged = found.iter().any(|line| line.contains(trace));
            holds(is_logged, || format!("{} has not logged it", node.name()))?;
        }
        Ok(())
    });
    let operations: Vec<String> = cluster.nodes().iter().flat_map(|node| lines(node, name)).collect();
    let count = |operation: &str| operations.iter().filter(|line| line.contains(operation)).count();
    // There can be more on a busy machine: if a replica is late, the write is forwarded to another.
    let (forwards, writes) = (count("operation=\"forward\""), count("operation=\"write\""));
    assert!(forwards >= 1 && writes >= 2, "{operations:#?}");

    // If the request was slow, a warning repeats its status.
    let responses = operations.iter().filter(|line| line.contains("status=204") && !line.contains("slow request"));
    assert_eq!(responses.count(), 1, "{operations:#?}");

    // A request without a trace must not appear in the logs of other nodes.
    asked.object("GET", "f", "k").r(3).header("X-Request-Id", "untraced-of-this-test").send().expect(200);
    eventually(SOON, "the answer in the log", || {
        holds(!lines(asked, "untraced-of-this-test").is_empty(), || "not yet".into())
    });
    for node in cluster.nodes().iter().filter(|node| node.name() != asked.name()) {
        assert!(lines(node, "untraced-of-this-test").is_empty(), "another node has logged a request without a trace");
    }
}

#[test]
fn a_listing_is_followed_to_every_node_it_asked() {
    let cluster = cluster();
    let (trace, name) = ("4bf92f3577b34da6a3ce929d0e0e4737", "page-8-of-this-test");
    let listing = |accept: &str, name: &str| {
        let get = request("GET", &cluster[0].url("/v1/kv/f?r=all")).header("X-Request-Id", name);
        get.header("Accept", accept).header("traceparent", format!("00-{trace}-00f067aa0ba902b7-01")).send().expect(200)
    };
    for (accept, name) in [("application/json", name), ("application/x-ndjson", "stream-9-of-this-test")] {
        listing(accept, name);
        eventually(SOON, "the listing in every log", || {
            for node in cluster.nodes() {
                let is_logged =
                    lines(node, name).iter().any(|line| line.contains(trace) && line.contains("operation=\"list\""));
                holds(is_logged, || format!("{} has not logged {name}", node.name()))?;
            }
            Ok(())
        });
    }
}

#[test]
fn a_malformed_trace_is_as_good_as_none() {
    let cluster = cluster();
    for bad in ["00-1-2-3", "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01", "\u{e9}", ""] {
        let get = cluster[0].object("GET", "f", "nothing").header("traceparent", bad).send().expect(404);
        assert_eq!(get.header("X-Request-Id").map(str::len), Some(16), "{bad:?}: {get:?}");
    }
    let later = "cc-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more";
    let get = cluster[0].object("GET", "f", "nothing").header("traceparent", later).send();
    assert_eq!(get.header("X-Request-Id"), Some("4bf92f3577b34da6a3ce929d0e0e4736"));
}

/// Returns the names and times in `Server-Timing`, in milliseconds.
fn timing(answer: &Answer) -> Vec<(String, f64)> {
    let text = answer.header("Server-Timing").unwrap_or_else(|| panic!("no Server-Timing: {answer:?}"));
    let one = |metric: &str| {
        let (name, duration) = metric.split_once(";dur=").unwrap();
        (name.to_string(), duration.parse().unwrap())
    };
    text.split(", ").map(one).collect()
}

/// Checks `Server-Timing`. Consecutive parts add up to at most the total, and the total is at most what the client
/// measured.
#[track_caller]
fn has_parts(answer: &Answer, expected: &[&str]) {
    let parts = timing(answer);
    let names: Vec<&str> = parts.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, expected, "{answer:?}");
    let total = parts[0].1;
    assert!(total <= answer.took.as_secs_f64() * 1e3, "{answer:?}");
    let in_turn: f64 = parts[1..].iter().filter(|(name, _)| name != "store").map(|(_, took)| took).sum();
    assert!(in_turn <= total + 1e-6, "{answer:?}");
    let of = |name: &str| parts.iter().find(|(found, _)| found == name).map_or(0.0, |(_, took)| *took);
    assert!(of("store") <= of("quorum"), "{answer:?}");
}

#[test]
fn every_answer_about_objects_says_where_its_time_went() {
    let cluster = cluster();
    let asked = stranger(&cluster, "timed");
    let replica = cluster.nodes().iter().find(|node| node.name() != asked.name()).unwrap();
    has_parts(&replica.object("PUT", "f", "timed").body("v").send().expect(204), &["total", "body", "quorum"]);
    has_parts(&replica.object("GET", "f", "timed").send().expect(200), &["total", "store", "quorum"]);
    has_parts(&replica.object("HEAD", "f", "timed").send().expect(200), &["total", "store", "quorum"]);
    has_parts(&asked.object("GET", "f", "timed").send().expect(200), &["total", "quorum"]);
    has_parts(&replica.object("DELETE", "f", "timed").send().expect(204), &["total", "quorum"]);
    has_parts(&replica.object("GET", "f", "timed").send().expect(404), &["total", "store", "quorum"]);
    has_parts(&replica.object("GET", "f", "timed").r(9).send().expect(400), &["total"]);
    let post = request("POST", &replica.url("/v1/kv/f")).body("v").send().expect(201);
    has_parts(&post, &["total", "body", "quorum"]);
    has_parts(&replica.get("/v1/kv/f?r=all").expect(200), &["total", "quorum"]);
    let batch = request("POST", &replica.url("/v1/batch")).body(r#"{"op":"get","bucket":"f","key":"timed"}"#);
    has_parts(&batch.send().expect(200), &["total", "body"]);
    assert_eq!(replica.get("/livez").header("Server-Timing"), None);
}
