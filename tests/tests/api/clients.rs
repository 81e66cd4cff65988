//! The habits of ordinary HTTP clients: reused connections, restarts of the nodes, and what curl and wget send.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rondo_tests::{Cluster, RawAnswer, RawClient, Request, request, ticks};
use serde_json::{Value, json};

fn says_close(answer: &RawAnswer) -> bool {
    answer.head.to_ascii_lowercase().contains("connection: close")
}

/// An answer may come before the node has read the body. On every route, either the next request on the connection
/// works, or the answer has `Connection: close`.
#[test]
fn a_connection_can_be_used_again_unless_the_answer_says_otherwise() {
    let cluster = Cluster::start(1);
    let heads = [
        ("PUT /v1/kv/b/k?colour=red", 400),
        ("POST /v1/nowhere", 404),
        ("POST /v1/cluster", 405),
        ("PUT /v1/kv/b/k?w=1", 413),
        ("PUT /v1/buckets/b", 413),
        ("POST /v1/batch?x=1", 400),
        ("GET /livez", 200),
    ];
    for (head, status) in heads {
        for bytes in [10, 30_000, 5 << 20] {
            if status == 413 && bytes < 5 << 20 {
                continue;
            }
            let mut client = RawClient::connect(cluster[0].client_addr());
            client.send(format!("{head} HTTP/1.1\r\nHost: x\r\nContent-Length: {bytes}\r\n\r\n"));
            client.send(vec![b'x'; bytes]);
            let answer = client.answer().unwrap();
            assert_eq!(answer.status, status, "{head} with {bytes} bytes");
            if says_close(&answer) {
                assert!(bytes > 64 << 10, "{head} with {bytes} bytes");
                continue;
            }
            client.send("GET /livez HTTP/1.1\r\nHost: x\r\n\r\n");
            assert_eq!(client.answer().map(|answer| answer.status), Some(200), "after {head} with {bytes} bytes");
        }
    }
}

/// A client that reuses one connection, as a pool does, and never repeats a request.
struct Pooled {
    addresses: Vec<SocketAddr>,
    turn: usize,
    connection: Option<TcpStream>,
}

impl Pooled {
    /// Sends a request. Returns an error unless the answer is 200.
    fn get(&mut self) -> Result<(), String> {
        let mut connection = self.connection.take().unwrap_or_else(|| self.connect());
        connection.write_all(b"GET /v1/kv/b/k HTTP/1.1\r\nHost: x\r\n\r\n").map_err(|error| error.to_string())?;
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n\r\nv") {
            let mut some = [0; 1_024];
            let count = connection.read(&mut some).map_err(|error| error.to_string())?;
            if count == 0 {
                return Err(format!("closed after {} bytes", answer.len()));
            }
            answer.extend_from_slice(&some[..count]);
        }
        let head = String::from_utf8(answer).unwrap().to_ascii_lowercase();
        if !head.contains("connection: close") {
            self.connection = Some(connection);
        }
        if head.starts_with("http/1.1 200") { Ok(()) } else { Err(head) }
    }

    /// Connects to the next node that listens.
    fn connect(&mut self) -> TcpStream {
        loop {
            self.turn += 1;
            if let Ok(connection) = TcpStream::connect(self.addresses[self.turn % self.addresses.len()]) {
                connection.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
                return connection;
            }
        }
    }
}

/// Ten clients keep their connections busy while the nodes restart one after the other. No request may fail.
#[test]
fn a_rolling_restart_breaks_no_request() {
    let mut cluster = Cluster::start(3);
    cluster[0].object("PUT", "b", "k").w("all").body("v").send().expect(204);
    let addresses: Vec<_> = cluster.nodes().iter().map(rondo_tests::Node::client_addr).collect();
    let (over, answered) = (AtomicBool::new(false), AtomicUsize::new(0));
    thread::scope(|scope| {
        let client = |turn| {
            let (addresses, over, answered) = (addresses.clone(), &over, &answered);
            scope.spawn(move || {
                let mut client = Pooled { addresses, turn, connection: None };
                for _ in ticks(usize::MAX, Duration::from_millis(2)).take_while(|_| !over.load(Ordering::Relaxed)) {
                    client.get()?;
                    answered.fetch_add(1, Ordering::Relaxed);
                }
                Ok::<_, String>(())
            })
        };
        let clients: Vec<_> = (0..10).map(client).collect();
        for node in cluster.nodes_mut() {
            assert!(node.terminate().success());
            node.start();
            node.wait_ready();
            // On a busy machine, the clients need longer than a restart for their share of the requests.
            let goal = answered.load(Ordering::Relaxed) + 334;
            ticks(3_000, Duration::from_millis(10)).find(|_| answered.load(Ordering::Relaxed) >= goal);
        }
        over.store(true, Ordering::Relaxed);
        let broken: Vec<_> = clients.into_iter().filter_map(|client| client.join().unwrap().err()).collect();
        assert!(broken.is_empty(), "{} of 10 clients failed: {broken:?}", broken.len());
    });
    assert!(answered.into_inner() > 1_000);
}

#[test]
fn a_request_of_http_1_0_needs_no_host() {
    let cluster = Cluster::start(1);
    let mut client = RawClient::connect(cluster[0].client_addr());
    client.send("GET /livez HTTP/1.0\r\n\r\n");
    assert_eq!(client.answer().unwrap().status, 200);
}

/// A bucket may want more replicas than there are nodes. The existing nodes then judge a condition.
#[test]
fn a_condition_needs_no_replica_that_does_not_exist() {
    let cluster = Cluster::start(1);
    request("PUT", &cluster[0].url("/v1/buckets/b")).body(r#"{"n":3,"w":1,"r":1}"#).send().expect(200);
    let create = || cluster[0].object("PUT", "b", "k").header("If-None-Match", "*").body("v").send();
    create().expect(204);
    create().expect(412);
}

/// The deadline of a write counts from the end of its upload.
#[test]
fn timed_an_upload_that_makes_progress_is_not_cut_by_the_deadline() {
    let cluster = Cluster::start(3);
    let mut client = RawClient::connect(cluster[0].client_addr());
    client.send("PUT /v1/kv/b/slow HTTP/1.1\r\nHost: x\r\nRondo-Timeout: 2s\r\nContent-Length: 5\r\n\r\n");
    let began = Instant::now();
    for place in ticks(5, Duration::from_millis(600)) {
        client.send(&"slow!"[place..=place]);
    }
    assert_eq!(client.answer().unwrap().status, 204);
    assert!(began.elapsed() > Duration::from_secs(2));
    assert_eq!(cluster[1].object("GET", "b", "slow").send().expect(200).text(), "slow!");
}

#[test]
fn what_scripts_send_is_taken_as_it_is_meant() {
    let cluster = Cluster::start(3);
    let node = &cluster[0];
    // `curl -d`
    let form = node.object("PUT", "b", "k").header("Content-Type", "application/x-www-form-urlencoded");
    form.body("0123456789").send().expect(204);
    let read = node.object("GET", "b", "k").send().expect(200);
    assert_eq!(read.header("Content-Type"), Some("application/octet-stream"));
    // `?prefix=$PREFIX&cursor=$NEXT` with both variables unset
    let listed = node.get("/v1/kv/b?prefix=&cursor=&limit=1").expect(200).json();
    assert_eq!(listed["items"][0]["key"], "k", "{listed}");
    assert!(request("HEAD", &node.url("/v1/kv/b")).send().expect(200).body.is_empty());
    // `curl -r 2-4`
    let part = node.object("GET", "b", "k").header("Range", "bytes=2-4").send().expect(206);
    assert_eq!((part.text().as_str(), part.header("Content-Range")), ("234", Some("bytes 2-4/10")));
    node.object("PUT", "b", "empty").send().expect(204);
    node.object("GET", "b", "empty").header("Range", "bytes=0-").send().expect(200);
    let behind = node.object("GET", "b", "k").header("Range", "bytes=10-").send().expect(416);
    assert_eq!(behind.header("Content-Range"), Some("bytes */10"));
}

/// Each answer in a batch is one line, also for a value that was stored with line breaks.
#[test]
fn answers_are_lines_and_carry_what_is_known_of_the_value() {
    let cluster = Cluster::start(3);
    let pretty = "{\n  \"a\": 1.0,\r\n  \"b\": [\n    \"\\n\"\n  ]\n}\n";
    let put = cluster[0].object("PUT", "b", "k").header("Content-Type", "application/json");
    put.header("Rondo-Meta-Owner", "me").header("Rondo-Ttl", "1h").body(pretty).send().expect(204);
    let lines = r#"{"op":"get","bucket":"b","key":"k"}"#;
    let answer = request("POST", &cluster[1].url("/v1/batch")).body(lines).send().expect(200).text();
    assert_eq!(answer.lines().count(), 1, "{answer}");
    assert!(answer.contains("1.0"), "{answer}");
    let one: Value = serde_json::from_str(&answer).unwrap();
    let listed = cluster[2].get("/v1/kv/b/k?siblings=json").expect(200).json();
    for shown in [&one, &listed["siblings"][0]] {
        assert_eq!((&shown["value"]["b"], &shown["metadata"]), (&json!(["\n"]), &json!({"owner": "me"})), "{shown}");
        assert!(shown["expires"].is_string(), "{shown}");
    }
}

/// Long answers are compressed for clients that ask for it. The content is the same.
#[test]
fn listings_and_batches_are_compressed_on_request() {
    let cluster = Cluster::start(3);
    let lines = (0..500).map(|key| format!(r#"{{"op":"put","bucket":"b","key":"key-{key:04}","value":"value"}}"#));
    let put = lines.collect::<Vec<_>>().join("\n");
    request("POST", &cluster[0].url("/v1/batch")).body(put).send().expect(200);
    let gets = "{\"op\":\"get\",\"bucket\":\"b\",\"key\":\"key-0001\"}\n".repeat(500);
    let requests: [(&str, &dyn Fn() -> Request); 3] = [
        ("page", &|| request("GET", &cluster[0].url("/v1/kv/b?limit=1000"))),
        ("stream", &|| request("GET", &cluster[0].url("/v1/kv/b")).header("Accept", "application/x-ndjson")),
        ("batch", &|| request("POST", &cluster[0].url("/v1/batch")).body(gets.clone())),
    ];
    for (name, asked) in requests {
        let plain = asked().send().expect(200);
        assert_eq!(plain.header("Content-Encoding"), None, "{name}");
        for encoding in ["gzip", "zstd"] {
            let packed = asked().header("Accept-Encoding", encoding).send().expect(200);
            assert_eq!(packed.header("Content-Encoding"), Some(encoding), "{name}");
            assert!(packed.body.len() * 4 < plain.body.len(), "{name} in {encoding}: {} bytes", packed.body.len());
            let mut content = Vec::new();
            match encoding {
                "gzip" => flate2::read::GzDecoder::new(&packed.body[..]).read_to_end(&mut content).unwrap(),
                _ => zstd::Decoder::new(&packed.body[..]).unwrap().read_to_end(&mut content).unwrap(),
            };
            assert!(content == plain.body, "{name} in {encoding}");
        }
    }
    let value = cluster[0].object("GET", "b", "key-0001").header("Accept-Encoding", "gzip").send().expect(200);
    assert_eq!(
        (value.header("Content-Encoding"), value.text().as_str()),
        (None, "\"value\""),
        "values are not compressed"
    );
}

/// A browser first asks whether a page of another origin may write. The answers say which headers the page may read.
#[test]
fn pages_of_configured_origins_may_use_a_node() {
    let cluster = Cluster::builder(3).env("RONDO_CORS_ORIGINS", "https://shop.example").start();
    let ask = |method: &str, origin: &str| cluster[0].object(method, "b", "k").header("Origin", origin);
    let preflight = |origin| {
        let ask = ask("OPTIONS", origin).header("Access-Control-Request-Method", "PUT");
        ask.header("Access-Control-Request-Headers", "rondo-context,content-type").send()
    };
    let allowed = preflight("https://shop.example").expect(200);
    assert_eq!(allowed.header("Access-Control-Allow-Origin"), Some("https://shop.example"));
    assert!(allowed.header("Access-Control-Allow-Methods").unwrap().contains("PUT"));
    assert_eq!(allowed.header("Access-Control-Allow-Headers"), Some("rondo-context,content-type"));
    ask("PUT", "https://shop.example").body("v").send().expect(204);
    let read = ask("GET", "https://shop.example").send().expect(200);
    assert_eq!(read.header("Access-Control-Allow-Origin"), Some("https://shop.example"));
    assert!(read.header("Access-Control-Expose-Headers").is_some(), "a page needs Rondo-Context to write again");
    assert_eq!(preflight("https://evil.example").header("Access-Control-Allow-Origin"), None);
    assert_eq!(ask("GET", "https://evil.example").send().header("Access-Control-Allow-Origin"), None);
}

/// A browser sends these without asking the node first.
#[test]
fn pages_of_other_origins_cannot_post_forms() {
    let cluster = Cluster::builder(1).env("RONDO_N", 1).env("RONDO_CORS_ORIGINS", "https://shop.example").start();
    let node = &cluster[0];
    let post = |path: &str, origin: &str| request("POST", &node.url(path)).header("Origin", origin);
    let line = r#"{"op":"put","bucket":"b","key":"k","text":"planted"}"#;
    for path in ["/v1/batch", "/v1/kv/b", "/v1/kv/b/k?add=1", "/v1/admin/repair", "/v1/admin/leave", "/v1/tokens"] {
        let forged = || post(path, "https://evil.example").body(line);
        forged().send().problem(415);
        for simple in ["application/x-www-form-urlencoded", "text/plain", "text/plain; application/json"] {
            forged().header("Content-Type", simple).send().problem(415);
        }
    }
    node.get("/v1/kv/b/k").problem(404);

    post("/v1/batch", "https://shop.example").body(line).send().expect(200);
    // The console.
    post("/v1/batch", &node.url("")).header("Content-Type", "application/x-ndjson").body(line).send().expect(200);
}

#[test]
fn a_browser_runs_no_script_of_a_value() {
    let cluster = Cluster::builder(1).env("RONDO_N", 1).start();
    let types = ["text/html", "image/svg+xml", "text/plain, text/html", "application/json"];
    let policies = types.map(|stored| {
        cluster[0].object("PUT", "b", "k").header("Content-Type", stored).body("{}").send().expect(204);
        let get = || cluster[0].object("GET", "b", "k");
        let answers = [get().send().expect(200), get().header("Range", "bytes=0-0").send().expect(206)];
        answers.iter().all(|answer| answer.header("Content-Security-Policy") == Some("sandbox"))
    });
    assert_eq!(policies, [true, true, true, false]);
}

/// If two different writes had the same idempotency key, one of them would be hidden.
#[test]
fn an_idempotency_key_names_one_write() {
    let cluster = Cluster::start(3);
    let put = |node: usize, value: &str| {
        cluster[node].object("PUT", "b", "k").w(3).header("Idempotency-Key", "run-7").body(value).send()
    };
    put(0, "first").expect(204);
    put(1, "first").expect(204);
    let problem = put(2, "second").problem(422);
    assert_eq!(problem["type"], "urn:rondo:problem:idempotency-key-reused", "{problem}");
    assert_eq!(problem["outcome"], "not-applied", "{problem}");
    assert_eq!(cluster[0].object("GET", "b", "k").send().expect(200).text(), "first");
}

/// A member that used another N would write too few copies.
#[test]
fn the_clusters_n_holds_on_every_node() {
    let mut cluster = Cluster::start(3);
    let node = &mut cluster[1];
    node.terminate();
    node.variable("RONDO_N", "1");
    node.start();
    node.wait_ready();
    assert!(node.log_text().contains("differs from the cluster's n"), "{}", node.log_tail());
    let written = cluster[1].object("PUT", "b", "k").send().expect(204);
    assert_eq!(written.header("Rondo-Acks").unwrap().split('/').next_back(), Some("3"));
    let endpoint = cluster[1].url("");
    let shown = rondo_tests::rondo(["config", "show", "--cluster", "--endpoint", &endpoint]).run().expect(0).text();
    assert!(shown.lines().any(|line| line.split_whitespace().eq(["n", "3"])), "{shown}");
}

/// A node whose requests fail reports so at once. It does not wait until the members agree on which nodes are down.
#[test]
fn a_node_that_reaches_no_quorum_does_not_call_the_cluster_healthy() {
    let cluster = Cluster::for_faults(3).start();
    cluster.settled(&[0, 1, 2], "healthy");
    cluster[1].pause();
    cluster[2].pause();
    let refused = cluster[0].object("GET", "b", "k").header("Rondo-Timeout", "2s").send();
    assert!([503, 504].contains(&refused.status), "{refused:?}");
    let health = cluster[0].get("/v1/cluster").expect(200).json()["health"].clone();
    cluster[1].resume();
    cluster[2].resume();
    assert_eq!(health, "unavailable");
}
