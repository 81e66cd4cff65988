//! While every request of a kind is slow, a node refuses further ones instead of letting them wait (decision 0050).

use std::time::Duration;

use rondo_tests::{Cluster, RawClient, eventually, holds, request};

const SOON: Duration = Duration::from_secs(20);
/// More than a node always admits, and far fewer than its fixed limit.
const WAITING: usize = 200;
const LISTINGS_WAITING: usize = 10;

/// `target` ends so that a parameter can follow.
fn is_refused_behind(waiting: usize, method: &str, target: &str) {
    // The paused nodes must not count as down: requests would fail at once.
    let cluster = Cluster::builder(3)
        .env("RONDO_WORKER_THREADS", 1)
        .env("RONDO_GOSSIP__SUSPICION_MIN_MS", 30_000)
        .env("RONDO_GOSSIP__SUSPICION_MAX_MS", 60_000)
        .start();
    request("PUT", &cluster[0].url("/v1/buckets/counters")).body(r#"{"mode":"linearizable"}"#).send().expect(200);
    let ask = |timeout| request(method, &cluster[0].url(&format!("{target}timeout={timeout}"))).send();
    let head = format!("{method} {target}timeout=60s HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n");
    cluster.nodes()[1..].iter().for_each(|node| node.pause());
    let mut clients: Vec<_> = (0..waiting).map(|_| RawClient::connect(cluster[0].client_addr())).collect();
    for client in &mut clients {
        client.send(&head);
    }
    eventually(SOON, "a refusal", || {
        let answer = ask("50ms");
        holds(answer.status == 429, || answer.text())
    });
    cluster.nodes()[1..].iter().for_each(|node| node.resume());
    eventually(SOON, "an answer", || {
        let answer = ask("5s");
        holds([200, 204, 404].contains(&answer.status), || answer.text())
    });
}

#[test]
fn reads() {
    is_refused_behind(WAITING, "GET", "/v1/kv/b/k?");
}

#[test]
fn writes() {
    is_refused_behind(WAITING, "PUT", "/v1/kv/b/k?");
}

#[test]
fn additions() {
    is_refused_behind(WAITING, "POST", "/v1/kv/counters/k?add=1&");
}

#[test]
fn listings() {
    is_refused_behind(LISTINGS_WAITING, "GET", "/v1/kv/b?limit=1000&");
}
