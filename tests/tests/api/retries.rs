//! Attempts that arrive after later writes, in every kind of bucket.

use std::time::{Duration, Instant};

use rondo_tests::{Answer, Cluster, Node, Request, eventually, for_a_while, holds, request};
use serde_json::json;

use super::documents::at;

#[test]
fn a_late_attempt_changes_neither_a_later_value_nor_its_ttl() {
    let cluster = Cluster::start(1);
    cluster.make_linearizable("registers");
    for bucket in ["siblings", "lww", "merge", "registers"] {
        if bucket != "registers" {
            cluster[0].set_bucket(bucket, &json!({"conflict": bucket})).expect(200);
        }
        let ask = |method, query: &str| at(&cluster[0], method, &format!("{bucket}/k{query}"));
        let renew = |ttl| ask("PATCH", &format!("?ttl={ttl}")).header("Idempotency-Key", "renewal");
        let expiry = || ask("GET", "").send().expect(200).header("Rondo-Expires").map(String::from);
        ask("PUT", "").body("1").send().expect(204);
        let expiries = ["1h", "2h", "3h"].map(|ttl| {
            renew(ttl).send().expect(204);
            expiry()
        });
        assert!(expiries[0].is_some() && expiries[0] != expiries[1] && expiries[1] != expiries[2], "{bucket}");

        let put = |number: &str| {
            let request = ask("PUT", "").header("Idempotency-Key", number);
            request.header("Idempotency-Series", format!("ann:{number}").as_str()).body(number.to_owned()).send()
        };
        let later = put("3").expect(204);
        assert_eq!(put("2").problem(503)["type"], "urn:rondo:problem:outcome-forgotten", "{bucket}");
        for age in ["", "100", "200"] {
            let repeated = renew("3h").header("Idempotency-Age", age).send().expect(204);
            assert_ne!(repeated.header("ETag"), later.header("ETag"), "{bucket}");
            assert_eq!(repeated.header("Rondo-Expires"), None, "{bucket}");
            assert_eq!((expiry(), ask("GET", "").send().json()), (None, json!(3)), "{bucket}");
        }
        ask("DELETE", "").send().expect(204);
        renew("3h").header("Idempotency-Age", "300").send().expect(204);
        ask("GET", "").send().expect(404);
    }
}

/// The first attempt may have set a short TTL, and the expired key may have been reaped with its receipts.
#[test]
fn an_old_retry_of_a_renewal_is_not_told_that_the_key_had_no_value() {
    let cluster = Cluster::start(1);
    cluster.make_linearizable("registers");
    for bucket in ["plain", "registers"] {
        let renew = || at(&cluster[0], "PATCH", &format!("{bucket}/k?ttl=5s")).header("Idempotency-Key", "renewal");
        renew().header("Idempotency-Age", "100").send().expect(404);
        let problem = renew().header("Idempotency-Age", "300000").send().problem(503);
        assert_eq!(problem["type"], "urn:rondo:problem:outcome-forgotten", "{bucket}");
        assert_eq!(problem["retryable"], false, "{bucket}");
    }
}

#[test]
fn a_renewal_that_its_retry_has_overtaken_undoes_no_later_one() {
    let cluster = Cluster::start(3);
    cluster.make_linearizable("registers");
    for bucket in ["siblings", "lww", "merge", "registers"] {
        if bucket != "registers" {
            cluster[0].set_bucket(bucket, &json!({"conflict": bucket})).expect(200);
        }
        let ask = |node: usize, method, query: &str| at(&cluster[node], method, &format!("{bucket}/k{query}"));
        let expiry = || ask(0, "GET", "").send().expect(200).header("Rondo-Expires").map(String::from);
        let renew = |node, ttl: &str, key: &str, series: &str| {
            let request = ask(node, "PATCH", &format!("?ttl={ttl}"));
            request.header("Idempotency-Key", key).header("Idempotency-Series", series)
        };
        ask(0, "PUT", "").body("1").send().expect(204);
        for (key, series) in [("alone", ""), ("numbered", "ann:1")] {
            renew(0, "1h", key, series).header("Idempotency-Age", "400").send().expect(204);
            ask(1, "PATCH", "?ttl=7d").send().expect(204);
            let later = expiry();
            for node in 0..3 {
                renew(node, "1h", key, series).send().expect(204);
                assert_eq!(expiry(), later, "{bucket}, {key}");
            }
        }

        // A program that uses one key for all its renewals gets each of them, through any node.
        for series in [["", "", ""], ["bob:1", "bob:2", "bob:3"]] {
            for (node, ttl) in ["1h", "2h", "3h"].into_iter().enumerate() {
                let before = expiry();
                renew(node, ttl, "always", series[node]).send().expect(204);
                assert_ne!(expiry(), before, "{bucket}, {series:?}");
            }
        }
    }
}

/// Two nodes own the key, and the third forwards.
#[test]
fn an_overtaken_renewal_without_a_majority_undoes_no_later_one() {
    let cluster = Cluster::start(3);
    cluster[0].set_bucket("carts", &json!({"conflict": "merge", "n": 2})).expect(200);
    let ask = |node: usize, method, query: &str| at(&cluster[node], method, &format!("carts/k{query}"));
    let expiry = || ask(0, "GET", "?r=all").send().expect(200).header("Rondo-Expires").map(String::from);
    ask(0, "PUT", "?w=all").body("1").send().expect(204);
    for level in ["w=1", "quorum=sloppy"] {
        for (first, series) in (0..3).flat_map(|node| [(node, String::new()), (node, format!("{level}{node}:1"))]) {
            let key = format!("{level}-{first}-{series}");
            let renew = |node| {
                let request = ask(node, "PATCH", &format!("?ttl=1h&{level}"));
                request.header("Idempotency-Key", &key).header("Idempotency-Series", &series)
            };
            renew(first).header("Idempotency-Age", "400").send().expect(204);
            ask(1, "PATCH", "?ttl=7d&w=all").send().expect(204);
            let later = expiry();
            for node in 0..3 {
                renew(node).send().expect(204);
                assert_eq!(expiry(), later, "{level}, through {first} and {node}, series {series:?}");
            }
        }
    }
}

const BUSY: [&str; 4] = ["siblings", "lww", "merge", "registers"];
/// More writes than a key remembers after 20 s.
const CROWD: usize = 140;
/// More writes than a key remembers at any age.
const FLOOD: usize = 2_060;

/// The write with this number, from 0 on. After it the value is the next number.
fn busy_write(node: &Node, bucket: &str, key: usize) -> Request {
    let request = match bucket {
        "siblings" | "lww" => at(node, "PUT", &format!("{bucket}/k")).body((key + 1).to_string()),
        _ => at(node, "POST", &format!("{bucket}/k?add=1")),
    };
    request.header("Idempotency-Key", key)
}

fn busy_cluster(builder: rondo_tests::Builder) -> Cluster {
    let cluster = builder.start();
    cluster.make_linearizable("registers");
    for bucket in ["lww", "merge"] {
        cluster[0].set_bucket(bucket, &json!({"conflict": bucket})).expect(200);
    }
    cluster
}

/// V15.
#[test]
fn a_retry_that_was_delayed_on_its_way_is_not_carried_out_again() {
    let cluster = busy_cluster(Cluster::builder(1));
    for bucket in BUSY {
        let began = Instant::now();
        busy_write(&cluster[0], bucket, 0).send().expect_any(&[200, 204]);
        let line = match bucket {
            "siblings" | "lww" => json!({"op": "put", "bucket": bucket, "key": "k", "value": FLOOD + 1}),
            _ => json!({"op": "add", "bucket": bucket, "key": "k", "add": 1}),
        };
        let flood = request("POST", &cluster[0].url("/v1/batch")).header("Idempotency-Key", "flood");
        flood.body(format!("{line}\n").repeat(FLOOD)).send().expect(200);
        let age = began.elapsed().saturating_sub(Duration::from_secs(5));
        let refusal = busy_write(&cluster[0], bucket, 0).header("Idempotency-Age", age.as_millis()).send().problem(503);
        assert_eq!(refusal["type"], "urn:rondo:problem:outcome-forgotten", "{bucket}");
        assert_eq!(at(&cluster[0], "GET", &format!("{bucket}/k")).send().json(), json!(FLOOD + 1), "{bucket}");
    }
}

/// V15.
#[test]
fn a_retry_that_has_waited_in_a_frozen_node_is_not_carried_out_again() {
    let (cluster, began) = (busy_cluster(Cluster::for_faults(3)), Instant::now());
    BUSY.iter().for_each(|bucket| drop(busy_write(&cluster[1], bucket, 0).send().expect_any(&[200, 204])));
    cluster[0].pause();
    std::thread::scope(|scope| {
        for bucket in BUSY {
            let again = busy_write(&cluster[0], bucket, 0).header("Idempotency-Age", began.elapsed().as_millis() + 1);
            scope.spawn(|| again.patience(Duration::from_secs(300)).send().expect_any(&[200, 204, 503, 504]));
        }
        cluster.settled(&[1, 2], "degraded");
        for bucket in BUSY {
            (1..=CROWD).for_each(|key| drop(busy_write(&cluster[1], bucket, key).send().expect_any(&[200, 204])));
        }
        for_a_while(Duration::from_secs(21), "the requests wait for longer than a busy key remembers");
        cluster[0].resume();
    });
    cluster.settled(&[0, 1, 2], "healthy");
    for bucket in BUSY {
        assert_eq!(at(&cluster[0], "GET", &format!("{bucket}/k")).send().json(), json!(CROWD + 1), "{bucket}");
    }
}

/// V14. The first replica and the two others run in turns, so that only the first one has the first attempts.
#[test]
fn every_context_lets_a_write_replace_the_attempt_on_a_replica_that_is_cut_off() {
    let mut cluster = Cluster::start(3);
    let ask = |node: &Node, method, key: &str, query: &str| at(node, method, &format!("b/{key}?{query}"));
    let first = |node: &Node, key, w| ask(node, "PUT", key, w).header("Idempotency-Key", "first").body("first");
    let keys = ["repetition", "read", "write", "refused-read", "refused-write", "crowded", "line"];
    cluster[0].set_bucket("b", &json!({"max_siblings": 2})).expect(200);
    let nothing = ask(&cluster[0], "GET", "crowded", "").send().expect(404).context();
    let began = Instant::now();
    cluster[1].terminate();
    cluster[2].terminate();
    keys.iter().for_each(|key| drop(first(&cluster[0], key, "w=1").send().expect(204)));
    cluster[0].terminate();
    [1, 2].into_iter().for_each(|node| cluster[node].start());
    let [retry, ..] = keys.map(|key| {
        eventually(Duration::from_secs(30), "a majority for the repetition", || {
            let age = began.elapsed().as_millis().to_string();
            let answer = first(&cluster[1], key, "w=2").header("Idempotency-Age", age.as_str()).send();
            if answer.status == 204 { Ok(answer) } else { Err(answer.text().to_owned()) }
        })
    });
    let beside = || ask(&cluster[2], "PUT", "crowded", "w=2").context(&nothing).body("beside").send();
    beside().expect(204);
    let line = json!({"op": "put", "bucket": "b", "key": "line", "siblings": [{"text": "one"}, {"text": "two"}]});
    let batch = request("POST", &cluster[2].url("/v1/batch")).header("Content-Type", "application/x-ndjson");
    let line = batch.body(line.to_string()).send().expect(200).json();
    let answers = [
        retry,
        ask(&cluster[2], "GET", "read", "r=2").send().expect(200),
        ask(&cluster[2], "PUT", "write", "w=2").body("between").send().expect(204),
        ask(&cluster[2], "GET", "refused-read", "r=2").header("If-Match", r#""another""#).send().expect(412),
        ask(&cluster[2], "PUT", "refused-write", "w=2").header("If-None-Match", "*").body("no").send().expect(412),
        beside().expect(409),
    ];
    let contexts = answers.iter().map(Answer::context).chain([line["context"].as_str().unwrap().to_owned()]);
    cluster[1].terminate();
    cluster[2].terminate();
    cluster[0].start();
    for (key, context) in keys.into_iter().zip(contexts) {
        let is_served = || holds(ask(&cluster[0], "GET", key, "r=1").send().status == 200, String::new);
        eventually(Duration::from_secs(30), "the first attempt", is_served);
        ask(&cluster[0], "PUT", key, "w=1").context(&context).body("later").send().expect(204);
        assert_eq!(ask(&cluster[0], "GET", key, "r=1").send().text(), "later", "{key}");
    }
}

/// The id of a write has 47 bits of its key's hash and 16 of its content's. They are equal for each pair here.
#[test]
fn a_write_with_the_id_of_another_is_not_taken_for_its_retry() {
    let cluster = super::documents::cluster();
    let same_key = [("once", r#"{"n":418}"#), ("once", r#"{"n":467}"#)];
    let same_content = [("order-5902391", r#"{"n":1}"#), ("order-7329003", r#"{"n":1}"#)];
    for (bucket, method) in [("plain", "PUT"), ("docs", "PUT"), ("docs", "PATCH"), ("exact", "PATCH")] {
        for (case, [first, second]) in [same_key, same_content].into_iter().enumerate() {
            let path = format!("{bucket}/same-id-{method}-{case}");
            let write = |node, (key, body): (&str, &str)| {
                let request = at(node, method, &path).header("Content-Type", "application/json");
                request.header("Idempotency-Key", key).body(body).send()
            };
            write(&cluster[0], first).expect(204);
            write(&cluster[0], ("later", r#"{"n":0}"#)).expect(204);
            // One of the nodes is no replica, and forwards the writes.
            for node in cluster.nodes() {
                write(node, second).expect(422);
                write(node, first).expect(204);
            }
            assert_eq!(super::documents::get(&cluster[0], &path).json(), json!({"n": 0}), "{path}");
        }
    }
}

#[test]
fn a_put_and_a_patch_with_the_same_key_and_body_are_different_writes() {
    let cluster = super::documents::cluster();
    for bucket in ["docs", "exact"] {
        for [first, second] in [["PUT", "PATCH"], ["PATCH", "PUT"]] {
            let path = format!("{bucket}/same-body-{first}");
            let write = |method| {
                let request = at(&cluster[0], method, &path).header("Content-Type", "application/json");
                request.header("Idempotency-Key", "once").body(r#"{"a":5}"#).send()
            };
            write(first).expect(204);
            write(second).expect(422);
            write(first).expect(204);
        }
    }
}

/// With four nodes, one of them forwards each write.
#[test]
fn the_answer_to_a_retry_is_marked_as_replayed() {
    let cluster = Cluster::start(4);
    cluster.make_linearizable("registers");
    cluster[0].set_bucket("merge", &json!({"conflict": "merge"})).expect(200);
    for bucket in ["siblings", "merge", "registers"] {
        let mark = |request: Request| request.send().expect(204).header("Idempotency-Replayed").map(String::from);
        let put = |node: usize| at(&cluster[node], "PUT", &format!("{bucket}/k")).body("{}");
        let line = json!({"op": "delete", "bucket": bucket, "key": "k"}).to_string();
        let batch = |node: usize| {
            let request = request("POST", &cluster[node].url("/v1/batch")).header("Idempotency-Key", "batch");
            request.body(line.clone()).send().expect(200).json()["replayed"].clone()
        };
        assert_eq!([mark(put(0)), mark(put(0).header("Idempotency-Key", "put"))], [None, None], "{bucket}");
        assert_eq!(batch(0), json!(null), "{bucket}");
        for node in 0..4 {
            assert_eq!(mark(put(node).header("Idempotency-Key", "put")).as_deref(), Some("true"), "{bucket}");
            assert_eq!(batch(node), true, "{bucket}");
        }
    }
}

#[test]
fn a_rejection_is_final_only_if_no_attempt_can_ever_pass() {
    let cluster = Cluster::start(1);
    cluster.make_linearizable("registers");

    for bucket in ["plain", "registers"] {
        let ask = |method| at(&cluster[0], method, &format!("{bucket}/k"));
        let replaced = ask("PUT").body("1").send().expect(204).header("ETag").unwrap().to_owned();
        ask("PUT").body("2").send().expect(204);

        let is_final = |condition: &str, value: &str, age: &str| {
            let put = ask("PUT").header(condition, value).header("Idempotency-Key", "rejected").body("3");
            put.header("Idempotency-Age", age).send().expect(412).header("Idempotency-Final") == Some("true")
        };
        assert_eq!(is_final("If-Match", &replaced, "100"), bucket == "registers");
        assert!(!is_final("If-Match", &replaced, ""), "without an age, an earlier attempt may be forgotten");
        assert!(!is_final("If-None-Match", "*", "100"), "the key can be deleted again");

        let line =
            json!({"op": "put", "bucket": bucket, "key": "k", "value": 3, "if_match": replaced.trim_matches('"')});
        let batch = request("POST", &cluster[0].url("/v1/batch")).header("Idempotency-Key", "line");
        let result = batch.header("Idempotency-Age", "100").body(line.to_string()).send().expect(200).json();
        assert_eq!((&result["status"], result["final"] == true), (&json!(412), bucket == "registers"), "{result}");
    }
}
