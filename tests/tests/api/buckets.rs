//! Bucket properties, and counts of what buckets hold. A change of a property on any node applies on all nodes within a
//! second, and survives restarts.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::time::{Duration, Instant};

use rondo_tests::{Cluster, Node, eventually, holds, request, rondo};
use serde_json::{Value, json};

/// The documented limit for a change to reach every node.
const EVERYWHERE: Duration = Duration::from_secs(1);
/// Far longer than it takes to notice that a node is down, and to count a few keys. The machine may be busy.
const COUNTED: Duration = Duration::from_secs(60);

fn set(node: &Node, bucket: &str, properties: &Value) -> rondo_tests::Answer {
    let put = request("PUT", &node.url(&format!("/v1/buckets/{bucket}")));
    put.header("Content-Type", "application/json").body(properties.to_string()).send()
}

fn properties(node: &Node, bucket: &str) -> Value {
    node.get(&format!("/v1/buckets/{bucket}")).expect(200).json()
}

/// The listed buckets, with their properties.
fn listed(node: &Node) -> Value {
    let list = node.get("/v1/buckets").expect(200).json();
    let buckets = list["buckets"].as_array().unwrap().iter();
    buckets.map(|bucket| json!({"name": bucket["name"], "properties": bucket["properties"]})).collect()
}

#[test]
fn timed_properties_set_on_any_node_are_in_force_on_all_within_a_second_and_survive_restarts() {
    let mut cluster = Cluster::start(3);
    let defaults = json!({"n":3,"r":"quorum","w":"quorum","quorum":"strict","mode":"eventual","conflict":"siblings",
        "blind_put":"overwrite","durability":"fsync","ttl":null,"max_siblings":100});
    assert_eq!(properties(&cluster[2], "never-set"), defaults);
    assert_eq!(cluster[0].get("/v1/buckets").expect(200).json(), json!({"buckets": [], "defaults": defaults}));

    let wanted = [json!({"r": 1, "w": 3}), json!({"n": 2, "max_siblings": 5}), json!({"blind_put": "sibling"})];
    let mut expected = Vec::new();
    for (index, change) in wanted.iter().enumerate() {
        let name = format!("bucket-{index}");
        let answered = set(&cluster[index], &name, change).expect(200).json();
        let began = Instant::now();
        for (field, value) in change.as_object().unwrap() {
            assert_eq!(&answered[field], value, "{name}");
        }
        for node in cluster.nodes() {
            eventually(EVERYWHERE.saturating_sub(began.elapsed()), "a bucket on every node", || {
                let seen = properties(node, &name);
                holds(seen == answered, || format!("{} has {seen}", node.name()))
            });
        }
        expected.push(json!({"name": name, "properties": answered}));
    }
    in_force(&cluster);

    cluster.nodes().iter().for_each(Node::begin_kill);
    for node in cluster.nodes_mut() {
        node.kill();
    }
    cluster.start_missing();
    for node in cluster.nodes() {
        assert_eq!(listed(node), json!(expected), "{}", node.name());
    }
    in_force(&cluster);

    let reset = request("DELETE", &cluster[2].url("/v1/buckets/bucket-2")).send().expect(200).json();
    assert_eq!(reset, defaults);
    for node in cluster.nodes() {
        eventually(EVERYWHERE, "a reset bucket", || {
            holds(properties(node, "bucket-2") == defaults, || node.name().to_string())
        });
    }
}

/// Concurrent changes of different fields all take effect, also while an earlier one is not on disk yet.
#[test]
fn fields_that_are_set_at_once_are_all_set() {
    let cluster = Cluster::start(3);
    let changes = [json!({"r": 1}), json!({"w": 3}), json!({"max_siblings": 7}), json!({"blind_put": "sibling"})];
    std::thread::scope(|scope| {
        for change in &changes {
            scope.spawn(|| set(&cluster[0], "b", change).expect(200));
        }
    });
    let now = properties(&cluster[0], "b");
    for (field, value) in changes.iter().flat_map(|change| change.as_object().unwrap()) {
        assert_eq!(&now[field], value, "{now}");
    }
}

/// Checks that requests use the properties.
fn in_force(cluster: &Cluster) {
    let replicas = cluster[0].get("/v1/ring?bucket=bucket-1&key=k").expect(200).json();
    assert_eq!((replicas["n"].as_u64(), replicas["owners"].as_array().unwrap().len()), (Some(2), 2), "{replicas}");
    for (index, node) in cluster.nodes().iter().enumerate() {
        let key = format!("w-of-the-bucket-{index}");
        let put = node.object("PUT", "bucket-0", &key).body("v").send().expect(204);
        assert_eq!(put.header("Rondo-Acks"), Some("3/3"));
        let get = node.object("GET", "bucket-0", &key).send().expect(200);
        assert_eq!(get.header("Rondo-Acks"), Some("1/3"), "R comes from the bucket");
        node.object("GET", "bucket-1", "k").r(3).send().expect(400);
    }
}

#[test]
fn every_bad_field_is_named_and_none_is_applied() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    let before = properties(node, "b");
    let bad = json!({"n": 10, "w": "most", "colour": 1, "ttl": "1y", "durability": "maybe", "max_siblings": 0, "r": 1,
        "conflict": "last", "quorum": "loose", "mode": "strong"});
    let problem = set(node, "b", &bad).problem(400);
    let named: Vec<&str> = problem["errors"].as_array().unwrap().iter().map(|e| e["field"].as_str().unwrap()).collect();
    for field in ["n", "w", "colour", "ttl", "durability", "max_siblings", "conflict", "quorum", "mode"] {
        assert!(named.contains(&field), "{field} is not named: {problem}");
        assert!(problem["parameter"].as_str().unwrap().contains(field), "{problem}");
    }
    assert!(!named.contains(&"r"), "r is valid: {problem}");
    assert_eq!(properties(node, "b"), before, "a valid field beside bad ones is not applied either");

    for body in ["", "[]", "{", "7", "\"n\""] {
        let put = request("PUT", &node.url("/v1/buckets/b")).body(body);
        put.send().problem(400);
    }
    let xml = request("PUT", &node.url("/v1/buckets/b")).header("Content-Type", "text/xml").body("{}");
    xml.send().problem(415);
    // The node does not read the rest of the body. So a second request on this connection would get no answer.
    let large = request("PUT", &node.url("/v1/buckets/b")).body(vec![b' '; 70_000]).send().expect(413);
    assert_eq!(large.header("Connection"), Some("close"));
    set(node, "a%20b", &json!({})).problem(400);
    set(node, "..%2Fx", &json!({})).problem(400);
    request("POST", &node.url("/v1/buckets/b")).body("{}").send().problem(405);
    node.get("/v1/buckets/b?n=3").problem(400);
    assert_eq!(properties(node, "b"), before);
    assert_eq!(listed(node), json!([]));
}

/// Waits until these nodes count all of this: the name of each bucket, then keys, bytes, tombstones and siblings.
#[track_caller]
fn counted(cluster: &Cluster, nodes: &[usize], expected: &Value) {
    for &at in nodes {
        eventually(COUNTED, "the right counts", || {
            let list = cluster[at].get("/v1/buckets").expect(200).json();
            let row = |bucket: &Value| {
                json!(["name", "keys", "bytes", "tombstones", "siblings"].map(|field| bucket[field].clone()))
            };
            let rows: Value = list["buckets"].as_array().unwrap().iter().map(row).collect();
            holds(rows == *expected && list["incomplete"].is_null(), || format!("n{} counts {list}", at + 1))
        });
    }
}

#[test]
fn every_bucket_is_listed_with_what_it_holds() {
    let mut cluster = Cluster::for_faults(3).start();
    let write = |method: &str, bucket: &str, key: &str| cluster[0].object(method, bucket, key).w(3);
    for number in 0..60 {
        write("PUT", "fresh", &format!("k-{number}")).body("12345").send().expect(204);
    }
    (0..10).for_each(|number| drop(write("DELETE", "fresh", &format!("k-{number}")).send().expect(204)));
    for key in ["a", "b"] {
        write("PUT", "gone", key).body("v").send().expect(204);
        write("DELETE", "gone", key).send().expect(204);
    }
    let seen = write("PUT", "rivals", "k").body("1").send().expect(204).context();
    for value in ["22", "333"] {
        write("PUT", "rivals", "k").context(&seen).body(value).send().expect(204);
    }
    write("PUT", "short", "stays").body("v").send().expect(204);
    write("PUT", "short", "expires").header("Rondo-Ttl", 1).body("v").send().expect(204);
    set(&cluster[1], "set", &json!({"w": 3})).expect(200);

    let expected = json!([
        ["fresh", 50, 250, 10, 0],
        ["gone", 0, 0, 2, 0],
        ["rivals", 1, 5, 0, 1],
        ["set", 0, 0, 0, 0],
        ["short", 1, 1, 1, 0]
    ]);
    counted(&cluster, &[0, 1, 2], &expected);
    let endpoint = cluster[2].url("");
    let lines = rondo(["bucket", "ls", "--endpoint", endpoint.as_str()]).run().expect(0).stdout;
    let expected_lines = "fresh\t50\t250\t10\t0\t-\ngone\t0\t0\t2\t0\t-\nrivals\t1\t5\t0\t1\t-\nset\t0\t0\t0\t0\tw=3\n\
                          short\t1\t1\t1\t0\t-\n";
    assert_eq!(String::from_utf8(lines).unwrap(), expected_lines);

    cluster[1].kill();
    let during = cluster[0].get("/v1/buckets").expect(200).json();
    let has = |name: &&str| during["buckets"].as_array().unwrap().iter().any(|bucket| bucket["name"] == *name);
    assert!(
        ["fresh", "rivals", "set", "short"].iter().all(has),
        "a node that does not answer hides no value: {during}"
    );
    counted(&cluster, &[0, 2], &expected);
}

#[test]
fn timed_a_member_that_has_just_frozen_does_not_hold_up_the_list() {
    let cluster = Cluster::for_faults(3).start();
    cluster[0].object("PUT", "b", "k").w("all").body("v").send().expect(204);
    cluster[2].pause();

    // A member that is still counting gets 5 s.
    let began = std::time::Instant::now();
    cluster[0].get("/v1/buckets").expect(200);
    let took = began.elapsed();

    cluster[2].resume();
    assert!(took.as_secs() < 4, "{took:?}");
}
