//! Queries while clients rewrite the indexed fields, as "Query guarantees" in docs/app/indexes.md describes them.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};

use rondo_tests::{Cluster, Node, request, rondo};
use serde_json::{Value, json};

use super::indexes::{cluster, page, put};

/// The number of keys that are rewritten.
const BUSY: usize = 6;
const ROUNDS: usize = 6;

/// Ends the writers, also if an assertion fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Fills a bucket with scores. Then calls `query` several times, while some keys jump from one end of the index to the other.
fn while_scores_change(bucket: &str, mut properties: Value, players: usize, query: impl Fn(&Node)) {
    let cluster = cluster();
    properties["indexes"] = json!({"score": ["/score"]});
    cluster[0].set_bucket(bucket, &properties).expect(200);
    for node in cluster.nodes() {
        page(node, &format!("{bucket}?index=score"));
    }

    let line = |player| json!({"op": "put", "bucket": bucket, "key": format!("p{player}"), "value": {"score": player}});
    let lines = Vec::from_iter((0..players).map(|player| line(player).to_string()));
    for lines in lines.chunks(500) {
        request("POST", &cluster[0].url("/v1/batch")).body(lines.join("\n")).send().expect(200);
    }

    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&is_over);
        for player in 0..BUSY {
            let (node, is_over) = (&cluster[player % 3], &is_over);
            scope.spawn(move || {
                for turn in (1_i64..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    let score = if turn % 2 == 0 { -turn } else { 100_000 + turn };
                    put(node, bucket, &format!("p{player}"), json!({ "score": score }));
                }
            });
        }

        for node in cluster.nodes().iter().cycle().take(ROUNDS) {
            query(node);
        }
    });
}

/// The number of items, which must all be different keys.
fn distinct(items: &[Value]) -> usize {
    let keys = BTreeSet::from_iter(items.iter().map(|item| item["key"].as_str().unwrap()));
    assert_eq!(keys.len(), items.len(), "a key comes twice");
    keys.len()
}

#[test]
fn a_page_is_complete_and_a_top_five_is_full_in_every_kind_of_bucket() {
    let kinds = [("conflict", "siblings"), ("conflict", "lww"), ("conflict", "merge"), ("mode", "linearizable")];
    for (property, kind) in kinds {
        let bucket = format!("board-{kind}");
        while_scores_change(&bucket, json!({ property: kind }), 12, |node| {
            for (parameters, expected) in [("", 12), ("&reverse", 12), ("&limit=5", 5), ("&limit=5&reverse", 5)] {
                let page = page(node, &format!("{bucket}?index=score{parameters}"));
                assert_eq!(distinct(page["items"].as_array().unwrap()), expected, "{kind}{parameters}: {page}");
            }
        });
    }
}

/// The busy keys are at the top half of the time, and no hits otherwise.
#[test]
fn a_top_five_with_values_is_full_although_hits_stop_matching() {
    while_scores_change("values-board", json!({}), 20, |node| {
        for _ in 0..10 {
            let top = node.get("/v1/kv/values-board?index=score&gte=0&reverse&limit=5&values=true").expect(200).text();
            assert_eq!(top.lines().filter(|line| line.contains(r#""op":"put""#)).count(), 5, "{top}");
        }
    });
}

/// A request can have a limit of 10,000 at most.
#[test]
fn the_command_counts_each_key_of_a_large_index_once() {
    const PLAYERS: usize = 10_100;
    while_scores_change("huge-board", json!({}), PLAYERS, |node| {
        let counted = rondo(["ls", "huge-board", "--index", "score", "--count", "--endpoint", &node.url("")]).run();
        assert_eq!(counted.text().trim(), PLAYERS.to_string());
    });
}

/// The node reads 1,000 keys at a time.
#[test]
fn a_long_count_and_a_long_stream_have_each_key_once() {
    const PLAYERS: usize = 1_500;
    while_scores_change("large-board", json!({}), PLAYERS, |node| {
        assert_eq!(page(node, "large-board?index=score&count=true")["count"], PLAYERS);

        let stream = request("GET", &node.url("/v1/kv/large-board?index=score&reverse"));
        let stream = stream.header("Accept", "application/x-ndjson").send().expect(200).text();
        let mut lines = Vec::from_iter(stream.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));
        assert_eq!(lines.pop(), Some(json!({"end": true, "count": PLAYERS})));
        assert_eq!(distinct(&lines), PLAYERS);
    });
}

#[test]
fn a_stream_that_outlasts_the_memory_of_the_replicas_goes_on_and_says_so() {
    const PLAYERS: usize = 2_100;
    let mut cluster = Cluster::start(3);
    cluster[0].set_bucket("board", &json!({"indexes": {"score": ["/score"]}})).expect(200);
    page(&cluster[0], "board?index=score");

    // The first page is larger than the buffers of the connection, so the node waits for the client.
    let value = |player| json!({"score": player, "text": "x".repeat(20_000)});
    let line = |player| json!({"op": "put", "bucket": "board", "key": format!("p{player}"), "value": value(player)});
    let lines = Vec::from_iter((0..PLAYERS).map(|player| line(player).to_string()));
    for lines in lines.chunks(100) {
        request("POST", &cluster[0].url("/v1/batch")).body(lines.join("\n")).send().expect(200);
    }

    let mut stream = TcpStream::connect(cluster[0].client_addr()).unwrap();
    stream.write_all(b"GET /v1/kv/board?index=score&values=true HTTP/1.0\r\nHost: x\r\n\r\n").unwrap();
    stream.read_exact(&mut [0]).unwrap();
    for node in [1, 2] {
        cluster[node].restart();
    }

    let mut rest = String::new();
    stream.read_to_string(&mut rest).unwrap();
    let end: Value = serde_json::from_str(rest.lines().last().unwrap()).unwrap();
    assert_eq!(end, json!({"end": true, "count": PLAYERS, "exact": false}));
}
