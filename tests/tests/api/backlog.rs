//! While the requests of a kind miss their timeouts, a node refuses further ones instead of letting them wait. Neither
//! large values nor the refusals themselves use it up.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use rondo_tests::{Cluster, Node, RawClient, eventually, holds, request};

const SOON: Duration = Duration::from_secs(20);
/// More than a node always admits, and far fewer than its fixed limit.
const WAITING: usize = 200;

/// Three nodes that do not count as down when they are paused: requests would fail at once.
fn patient_cluster() -> Cluster {
    Cluster::builder(3)
        .env("RONDO_WORKER_THREADS", 1)
        .env("RONDO_LIMITS__VALUE_BYTES", 1 << 20)
        .env("RONDO_LIMITS__BODY_BYTES_IN_FLIGHT", 2 << 20)
        .start()
}

/// The reasons for which the node has refused something.
fn reasons(node: &Node) -> Vec<String> {
    let metrics = node.get("/metrics").expect(200).text();
    let counts =
        metrics.lines().filter_map(|line| line.strip_prefix("rondo_http_refusals_total{reason=\"")?.split_once("\"} "));
    counts.filter(|(_, count)| *count != "0").map(|(reason, _)| reason.into()).collect()
}

/// `target` ends so that a parameter can follow.
fn is_refused_behind_others(method: &str, target: &str) {
    let cluster = patient_cluster();
    request("PUT", &cluster[0].url("/v1/buckets/counters")).body(r#"{"mode":"linearizable"}"#).send().expect(200);
    let ask = |timeout| request(method, &cluster[0].url(&format!("{target}timeout={timeout}"))).send();
    let head = format!("{method} {target}timeout=60s HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n");
    let mut clients: Vec<_> = (0..WAITING).map(|_| RawClient::connect(cluster[0].client_addr())).collect();
    cluster.nodes()[1..].iter().for_each(|node| node.pause());
    for client in &mut clients {
        client.send(&head);
    }
    eventually(SOON, "a refusal", || {
        let answer = ask("50ms");
        holds(answer.status == 429 && answer.text().contains("too many requests are waiting"), || answer.text())
    });
    assert!(reasons(&cluster[0]).contains(&"backlog".into()));
    cluster.nodes()[1..].iter().for_each(|node| node.resume());
    eventually(SOON, "an answer", || {
        let answer = ask("5s");
        holds([200, 204, 404].contains(&answer.status), || answer.text())
    });
}

#[test]
fn reads() {
    is_refused_behind_others("GET", "/v1/kv/b/k?");
}

#[test]
fn writes() {
    is_refused_behind_others("PUT", "/v1/kv/b/k?");
}

#[test]
fn additions() {
    is_refused_behind_others("POST", "/v1/kv/counters/k?add=1&");
}

#[test]
fn listings() {
    // Larger pages would wait for the memory budget.
    is_refused_behind_others("GET", "/v1/kv/b?limit=100&");
}

#[test]
fn reads_of_large_values_are_refused_before_they_begin_but_not_for_ever() {
    let cluster = patient_cluster();
    let node = &cluster[0];
    node.object("PUT", "b", "large").w(3).body(vec![0; 512 << 10]).send().expect(204);
    // The value counts although it is not sent.
    let read = || node.object("GET", "b", "large").r(1).header("If-None-Match", "*").send();
    cluster.nodes()[1..].iter().for_each(|node| node.pause());
    let mut waiting = Vec::new();
    eventually(SOON, "a refusal", || {
        let answer = read();
        for _ in 0..20.min(3 * WAITING - waiting.len()) {
            let mut client = RawClient::connect(node.client_addr());
            client.send("GET /v1/kv/b/large?r=3&timeout=60s HTTP/1.1\r\nHost: x\r\n\r\n");
            waiting.push(client);
        }
        holds(answer.status == 429 && answer.text().contains("bytes of reads"), || answer.status.to_string())
    });
    assert!(reasons(node).contains(&"read_bytes".into()));
    eventually(SOON, "an answer while the others still wait", || holds(read().status == 304, String::new));
}

#[test]
fn timed_a_client_that_keeps_a_node_busy_with_refusals_is_slowed_down() {
    const AT_ONCE: usize = 500;
    let cluster = Cluster::builder(1).env("RONDO_N", 1).start();
    let limit = r#"{"limits":{"requests_per_second":1}}"#;
    request("PUT", &cluster[0].url("/v1/buckets/b")).body(limit).send().expect(200);
    let requests = "GET /v1/kv/b/k HTTP/1.1\r\nHost: x\r\n\r\n".repeat(AT_ONCE);
    // Buffered, because the client must be faster than the node.
    let client = TcpStream::connect(cluster[0].client_addr()).unwrap();
    client.set_read_timeout(Some(SOON)).unwrap();
    let mut responses = BufReader::with_capacity(1 << 20, &client);
    let mut is_refused = || {
        let mut response = Vec::with_capacity(1 << 10);
        // Each response ends with its problem, a flat object.
        responses.read_until(b'}', &mut response).unwrap();
        response.trim_ascii_start().starts_with(b"HTTP/1.1 4")
    };
    let send = || (&client).write_all(requests.as_bytes()).unwrap();
    // Further requests always wait at the node.
    send();

    // `eventually` pauses between its attempts, which would leave a quick node idle for most of the time.
    let give_up_at = Instant::now() + SOON;
    loop {
        let began = Instant::now();
        for _ in 0..6 {
            send();
            assert!((0..AT_ONCE).all(|_| is_refused()));
        }

        let took = began.elapsed();
        if took > Duration::from_secs(2) {
            break;
        }
        assert!(Instant::now() < give_up_at, "3,000 refusals still take only {took:?}");
    }
    assert_eq!(reasons(&cluster[0]), ["bucket_rate"]);
}
