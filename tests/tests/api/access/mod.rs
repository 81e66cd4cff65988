//! Access tokens, limits and the audit log, as clients and operators meet them.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod backups;
mod conditions;
mod deletes;
mod exposure;
mod other_buckets;
mod quotas;
mod single_keys;
mod transactions;

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rondo_tests::{
    Answer, Builder, Cluster, Node, Output, RawClient, client_builder, eventually, holds, request, rondo,
};
use serde_json::{Value, json};
use tempfile::TempDir;

/// The time in which a change of the tokens reaches every node.
const SPREAD: Duration = Duration::from_secs(1);
/// For what is not about time. The machine may be busy.
const PATIENCE: Duration = Duration::from_secs(20);
const MIB: usize = 1 << 20;

/// A cluster whose clients need tokens.
struct Guarded {
    cluster: Cluster,
    secret: PathBuf,
    _directory: TempDir,
}

impl Guarded {
    fn start(nodes: usize) -> Self {
        Self::of(Cluster::builder(nodes))
    }

    fn of(builder: Builder) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let secret = directory.path().join("secret");
        let file = secret.to_str().unwrap();
        rondo(["config", "secret", file]).run().expect(0);
        let cluster = builder.arguments(&["--cluster-secret-file", file]).env("RONDO_REQUIRE_TOKENS", true).start();
        Self { cluster, secret, _directory: directory }
    }

    /// Runs `rondo token` with the cluster secret.
    fn token(&self, arguments: &[&str]) -> Output {
        let (endpoint, secret) = (self.cluster[0].url(""), self.secret.to_str().unwrap());
        let target = ["--endpoint", &endpoint, "--cluster-secret-file", secret];
        rondo(["token"].iter().chain(arguments).chain(&target)).run()
    }

    /// Creates a token that is in force on every node.
    fn create(&self, arguments: &[&str]) -> String {
        self.create_within(PATIENCE, arguments)
    }

    fn create_within(&self, within: Duration, arguments: &[&str]) -> String {
        let token = self.token(&[&["create"], arguments].concat()).expect(0).text().trim().to_owned();
        assert!(token.starts_with("rondo_") && token.len() == 46, "{token}");
        let began = Instant::now();
        for node in self.cluster.nodes() {
            eventually(within.saturating_sub(began.elapsed()), "the token to be in force", || {
                let status = ask(node, "GET", "/v1/cluster", &token).status;
                holds(status == 200, || format!("{}: {status}", node.name()))
            });
        }
        token
    }
}

fn ask(node: &Node, method: &str, path: &str, token: &str) -> Answer {
    request(method, &node.url(path)).header("Authorization", format!("Bearer {token}")).send()
}

fn write(node: &Node, path: &str, token: &str, body: &str) -> Answer {
    request("PUT", &node.url(path)).header("Authorization", format!("Bearer {token}")).body(body).send()
}

#[test]
fn timed_a_token_opens_what_it_is_for_and_nothing_else() {
    let guarded = Guarded::start(3);
    let nodes = guarded.cluster.nodes();
    for path in ["/v1/kv/shop-1/a", "/v1/cluster", "/metrics", "/v1/tokens", "/v1/local/b/k", "/nowhere"] {
        let refused = nodes[0].get(path);
        assert_eq!(refused.header("WWW-Authenticate"), Some("Bearer, Basic realm=\"rondo\""), "{path}");
        refused.problem(401);
    }
    for path in ["/", "/livez", "/readyz", "/openapi.json"] {
        nodes[0].get(path).expect(200);
    }
    let shop = guarded.create_within(SPREAD, &["shop", "--bucket", "shop-*", "--expires", "1d"]);
    write(&nodes[1], "/v1/kv/shop-1/a", &shop, "1").expect(204);
    assert_eq!(ask(&nodes[2], "GET", "/v1/kv/shop-1/a", &shop).expect(200).text(), "1");
    let refused = write(&nodes[1], "/v1/kv/other/a", &shop, "1").problem(403);
    assert_eq!(refused["scope"], "write");
    assert!(refused["detail"].as_str().unwrap().contains("shop needs the scope write for the bucket other"));
    for (method, path) in [
        ("GET", "/v1/kv/other"),
        ("DELETE", "/v1/kv/other?prefix="),
        ("GET", "/v1/local/shop-1/a"),
        ("GET", "/v1/replicas/shop-1/a"),
        ("POST", "/v1/admin/drain"),
        ("POST", "/v1/admin/upgrade"),
        ("GET", "/v1/admin/backups"),
        ("DELETE", "/v1/buckets/shop-1"),
        ("POST", "/v1/admin/repair"),
        ("POST", "/v1/admin/backup/0"),
        ("GET", "/v1/tokens"),
        ("GET", "/v1/watch/other"),
        ("LOCK", "/v1/terraform/other/state"),
    ] {
        ask(&nodes[0], method, path, &shop).problem(403);
    }

    let lines = [json!({"op": "get", "bucket": "shop-1", "key": "a"}), json!({"op": "put", "bucket": "b", "key": "a"})];
    let batch = request("POST", &nodes[0].url("/v1/batch")).header("Authorization", format!("Bearer {shop}"));
    let batch = batch.body(format!("{}\n{}\n", lines[0], lines[1])).send().expect(200).text();
    let statuses: Vec<Value> =
        batch.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["status"].clone()).collect();
    assert_eq!(statuses, [200, 403], "{batch}");

    let admin = guarded.create(&["ada", "--scope", "read,write,admin"]);
    write(&nodes[0], "/v1/kv/other/a", &admin, "1").expect(204);
    let buckets = |token: &str| -> Vec<String> {
        let listed = ask(&nodes[0], "GET", "/v1/buckets", token).expect(200).json();
        listed["buckets"].as_array().unwrap().iter().map(|bucket| bucket["name"].as_str().unwrap().into()).collect()
    };
    eventually(Duration::from_secs(10), "the buckets to be counted", || {
        let all = buckets(&admin);
        holds(all == ["other", "shop-1"], || format!("{all:?}"))
    });
    let is_hot = |token: &str| ask(&nodes[1], "GET", "/v1/nodes", token).expect(200).text().contains("\"other\"");
    eventually(Duration::from_secs(10), "a hot bucket", || {
        write(&nodes[0], "/v1/kv/other/a", &admin, "1").expect(204);
        holds(is_hot(&admin), String::new)
    });
    assert!(!is_hot(&shop));
    assert_eq!(buckets(&shop), ["shop-1"]);

    // A client that knows only passwords.
    use base64::Engine;
    let basic = base64::engine::general_purpose::STANDARD.encode(format!("any:{shop}"));
    let read = request("GET", &nodes[0].url("/v1/kv/shop-1/a")).header("Authorization", format!("Basic {basic}"));
    read.send().expect(200);
    let endpoint = nodes[1].url("");
    let status = rondo(["status", "--endpoint", &endpoint]).env("RONDO_TOKEN", &shop).run().expect(0).text();
    assert!(!status.contains("insecure"), "{status}");
    rondo(["status", "--endpoint", &endpoint]).run().expect(1).says(&["401", "RONDO_TOKEN"]);
}

#[test]
fn timed_a_revoked_or_expired_token_is_worth_nothing_on_any_node() {
    let guarded = Guarded::start(3);
    let (soon, long) = (guarded.create(&["soon", "--expires", "3s"]), guarded.create(&["long"]));
    guarded.token(&["create", "long"]).expect(6).says(&["long already"]);
    let client = client_builder().timeout(4 * PATIENCE).build().unwrap();
    let watch = client.get(guarded.cluster[1].url("/v1/watch/b")).bearer_auth(&long).send().unwrap();
    let mut watching = BufReader::new(watch).lines();
    assert!(watching.any(|line| line.unwrap() == ": watching"));
    guarded.token(&["revoke", "long"]).expect(0);
    let is_refused = |token: &str| {
        let answers = guarded.cluster.nodes().iter().map(|node| ask(node, "GET", "/v1/cluster", token));
        let answers: Vec<_> = answers.map(|answer| (answer.status, answer.text())).collect();
        holds(answers.iter().all(|(status, _)| *status == 401), || format!("{answers:?}"))
    };
    eventually(SPREAD, "the revoked token to be refused", || is_refused(&long));
    guarded.token(&["revoke", "long"]).expect(5);
    eventually(Duration::from_secs(10), "the token to expire", || is_refused(&soon));
    assert!(ask(&guarded.cluster[0], "GET", "/v1/cluster", &soon).text().contains("has expired"));
    assert!(watching.all(|line| line.is_ok()), "the response has ended");

    let mut guarded = guarded;
    let kept = guarded.create(&["long", "--scope", "read"]);
    guarded.cluster.nodes_mut().iter_mut().for_each(Node::kill);
    guarded.cluster.nodes_mut().iter_mut().for_each(Node::start);
    guarded.cluster.nodes_mut().iter_mut().for_each(Node::wait_ready);
    ask(&guarded.cluster[2], "GET", "/v1/cluster", &kept).expect(200);
    let listed = guarded.token(&["ls"]).expect(0).text();
    assert!(listed.contains("long") && listed.contains("soon") && !listed.contains(&kept), "{listed}");
}

#[test]
fn one_bucket_or_token_leaves_room_for_others() {
    let guarded = Guarded::start(1);
    let node = &guarded.cluster[0];
    let admin = guarded.create(&["ada", "--scope", "read,write,admin"]);
    let endpoint = node.url("");
    let set =
        ["bucket", "set", "logs", "limits.requests_per_second=5", "limits.value_bytes=10", "--endpoint", &endpoint];
    rondo(set).env("RONDO_TOKEN", &admin).run().expect(0).says(&[]);
    let written: Vec<Answer> = (0..20).map(|_| write(node, "/v1/kv/logs/a", &admin, "1")).collect();
    let refused: Vec<_> = written.iter().filter(|answer| answer.status == 429).collect();
    assert!((1..=15).contains(&refused.len()), "{written:?}");
    assert_eq!(refused[0].header("Retry-After"), Some("1"));
    let problem = refused[0].json();
    assert_eq!(
        (&problem["type"], &problem["outcome"]),
        (&json!("urn:rondo:problem:rate-limited"), &json!("not-applied"))
    );
    write(node, "/v1/kv/other/a", &admin, "1").expect(204);
    eventually(Duration::from_secs(5), "the limit to allow a request", || {
        let large = write(node, "/v1/kv/logs/a", &admin, "eleven byte");
        holds(large.status == 413, || large.text())
    });

    let slow = guarded.create(&["slow", "--requests-per-second", "3"]);
    let statuses: Vec<u16> = (0..12).map(|_| ask(node, "GET", "/v1/cluster", &slow).status).collect();
    assert!(statuses.contains(&429), "{statuses:?}");
    ask(node, "GET", "/v1/cluster", &admin).expect(200);

    // The request itself must not use up the allowance for its first line.
    let slowest = guarded.create(&["slowest", "--requests-per-second", "1"]);
    eventually(PATIENCE, "a line of a batch to pass", || {
        let line = r#"{"op":"put","bucket":"other","key":"a","value":1}"#;
        let answer = request("POST", &node.url("/v1/batch")).token(&slowest).body(line).send().text();
        holds(answer.contains(r#""status":204"#), || answer)
    });
}

/// One node with N = 1 and room for eight values of a MiB in flight.
fn small_node() -> Guarded {
    let builder = Cluster::builder(1).env("RONDO_N", 1).env("RONDO_LIMITS__VALUE_BYTES", MIB);
    Guarded::of(builder.env("RONDO_LIMITS__BODY_BYTES_IN_FLIGHT", 8 * MIB))
}

/// Sends the head of a batch.
fn begin_batch(node: &Node, token: &str, bytes: usize, more: &str) -> RawClient {
    let mut client = RawClient::connect(node.client_addr());
    let head = format!("Host: x\r\nAuthorization: Bearer {token}\r\nContent-Length: {bytes}\r\n{more}");
    client.send(format!("POST /v1/batch HTTP/1.1\r\n{head}\r\n"));
    client
}

#[test]
fn a_token_with_unfinished_uploads_leaves_room_for_others() {
    let guarded = small_node();
    let node = &guarded.cluster[0];
    let (greedy, other) = (guarded.create(&["greedy", "--scope", "read"]), guarded.create(&["other"]));
    let announce = |_| {
        let mut client = begin_batch(node, &greedy, MIB, "Expect: 100-continue\r\n");
        (client.answer().unwrap().status, client)
    };
    assert_eq!(begin_batch(node, &greedy, 7 * MIB, "").answer().unwrap().status, 413, "more than its share");
    // Refused connections are closed, and hold nothing.
    let held: Vec<_> = (0..10).map(announce).filter(|(status, _)| *status == 100).collect();
    write(node, "/v1/kv/b/k", &other, &"v".repeat(MIB)).expect(204);
    assert_eq!(held.len(), 6, "three quarters");
}

#[test]
fn the_unread_results_of_batches_take_only_their_tokens_share_of_the_budget() {
    const KEYS: usize = 30;
    let guarded = small_node();
    let node = &guarded.cluster[0];
    let (greedy, other) = (guarded.create(&["greedy", "--scope", "read"]), guarded.create(&["other"]));
    (0..KEYS).for_each(|key| drop(write(node, &format!("/v1/kv/b/{key}"), &other, &"v".repeat(MIB)).expect(204)));
    let get = |key: usize| format!("{}\n", json!({"op": "get", "bucket": "b", "key": key.to_string()}));
    let lines: String = (0..KEYS).map(get).collect();
    let batch = request("POST", &node.url("/v1/batch")).token(&other).body(lines.clone()).send().text();
    assert_eq!(batch.matches(r#"{"status":200,"#).count(), KEYS, "a client that reads gets them all");
    let mut unread = Vec::new();
    let dump = "/v1/kv/b?values=true&limit=1";
    eventually(6 * PATIENCE, "the token to have its share", || {
        if unread.len() < 8 {
            unread.push(begin_batch(node, &greedy, lines.len(), ""));
            unread.last_mut().unwrap().send(&lines);
        }
        let answer = ask(node, "GET", &format!("{dump}&timeout=200ms"), &greedy);
        holds(answer.status == 429 && answer.text().contains("memory budget"), || answer.status.to_string())
    });
    ask(node, "GET", "/v1/kv/b/0", &other).expect(200);
    ask(node, "GET", dump, &other).expect(200);
}

#[test]
fn the_limits_of_a_token_count_bytes_and_every_key() {
    let guarded = small_node();
    let node = &guarded.cluster[0];
    let small = guarded.create(&["small", "--value-bytes", "1000", "--bytes-per-second", "100"]);
    write(node, "/v1/kv/b/large", &small, &"v".repeat(1_001)).problem(413);
    write(node, "/v1/kv/b/large", &small, &"v".repeat(1_000)).expect(204);
    ask(node, "GET", "/v1/kv/b/large", &small).problem(429);

    let (free, slow) = (guarded.create(&["free"]), guarded.create(&["slow", "--requests-per-second", "10"]));
    (0..30).for_each(|key| drop(write(node, &format!("/v1/kv/b/k{key}"), &free, "v").expect(204)));
    let deleted = ask(node, "DELETE", "/v1/kv/b?prefix=k", &slow).expect(200);
    assert!(deleted.text().contains(r#""end":true,"deleted":30"#), "{}", deleted.text());
    assert!(deleted.took >= Duration::from_secs(2), "30 keys took {:?}", deleted.took);
    let listed = guarded.token(&["ls"]).expect(0).text();
    assert!(listed.contains("10 requests/s") && listed.contains("per value"), "{listed}");
}

#[test]
fn a_revocation_ends_long_requests_and_needs_no_disk() {
    let guarded = Guarded::start(3);
    let node = &guarded.cluster[1];
    let (free, slow) = (guarded.create(&["free"]), guarded.create(&["slow", "--requests-per-second", "5"]));
    let late = guarded.create(&["late"]);
    (0..200).for_each(|key| drop(write(node, &format!("/v1/kv/b/k{key}"), &free, "v").expect(204)));
    let begin = |path: &str| {
        let asked = rondo_tests::client_builder().build().unwrap().get(node.url(path));
        asked.bearer_auth(&slow).header("Accept", "application/x-ndjson").send().unwrap().error_for_status().unwrap()
    };
    let (mut watch, mut dump) = (begin("/v1/watch/b"), begin("/v1/kv/b?values=true"));
    let mut upload = RawClient::connect(node.client_addr());
    let head = format!("Host: x\r\nAuthorization: Bearer {late}\r\nContent-Length: 1\r\nExpect: 100-continue");
    assert_eq!(upload.send(format!("PUT /v1/kv/b/late HTTP/1.1\r\n{head}\r\n\r\n")).answer().unwrap().status, 100);
    // The node cannot store its list of tokens any more.
    fs::create_dir(node.data_dir().join("catalogue.new")).unwrap();
    guarded.token(&["revoke", "late"]).expect(0);
    guarded.token(&["revoke", "slow"]).expect(0);
    eventually(PATIENCE, "the token to be refused", || {
        holds(ask(node, "GET", "/v1/cluster", &slow).status == 401, String::new)
    });
    assert_eq!(upload.send("v").answer().unwrap().status, 401);
    write(node, "/v1/kv/b/later", &free, "v").expect(204);
    let (watched, dumped) = (std::io::read_to_string(&mut watch).unwrap(), std::io::read_to_string(&mut dump).unwrap());
    assert!(watched.contains(": watching") && !watched.contains("later"), "{watched}");
    assert!(dumped.lines().last().unwrap().contains("unauthorized"), "{dumped}");
}

/// Returns the files below a directory that contain one of these texts.
fn with_any(directory: &Path, texts: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if entry.is_dir() {
            found.extend(with_any(&entry, texts));
        } else if fs::read(&entry).is_ok_and(|bytes| contains_any(&bytes, texts)) {
            found.push(entry);
        }
    }
    found
}

fn contains_any(bytes: &[u8], texts: &[&str]) -> bool {
    texts.iter().any(|text| memchr::memmem::find(bytes, text.as_bytes()).is_some())
}

/// Tokens and the cluster secret must not show up anywhere: on disk, in logs, metrics, errors, settings, or the
/// environment that a core file would have.
#[test]
fn changes_are_audited_and_secrets_appear_nowhere() {
    let guarded = Guarded::start(2);
    let node = &guarded.cluster[0];
    let secret = fs::read_to_string(&guarded.secret).unwrap();
    let admin = guarded.create(&["ada", "--scope", "admin"]);
    let planted = [secret.trim(), &admin, &admin[6..]];
    let authorization = format!("Bearer {admin}");
    let by = |path: &str, body: &str| {
        let asked = request("POST", &node.url(path)).header("Authorization", &authorization).header("Rondo-By", "Ada");
        asked.header("Content-Type", "application/json").body(body).send()
    };
    by("/v1/admin/weight", r#"{"node":"n2","weight":2}"#).expect(202);
    by("/v1/admin/weight", r#"{"node":"n9","weight":2}"#).expect(404);
    let guess = || request("POST", &node.url("/v1/admin/leave")).header("Authorization", "Bearer rondo_guessed").send();
    (0..10).for_each(|_| drop(guess().expect(401)));
    // These are refused before anything looks at a token.
    let malformed = || request("POST", &node.url("/v1/admin/leave")).header("Expect", "tea").send();
    (0..10).for_each(|_| drop(malformed().expect(417)));
    write(node, "/v1/buckets/b", &admin, r#"{"n":2}"#).expect(200);
    for path in ["/v1/local/b/k", "/v1/replicas/b/k"] {
        ask(node, "GET", path, &admin);
    }

    let audited = |file: &str, is_complete: &dyn Fn(&[Value]) -> bool| {
        eventually(Duration::from_secs(10), file, || {
            let text = fs::read_to_string(node.data_dir().join(file)).unwrap_or_default();
            let lines: Vec<Value> = text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
            if is_complete(&lines) {
                Ok(lines)
            } else {
                guess();
                Err(text)
            }
        })
    };
    let refused = audited("audit-refused.jsonl", &|lines| lines.len() >= 2);
    assert_eq!((&refused[0]["token"], &refused[0]["status"]), (&Value::Null, &json!(401)));
    assert!(refused[1]["omitted"].as_u64() >= Some(8), "{}", refused[1]);
    let lines = audited("audit.jsonl", &|lines| lines.len() >= 6);
    let seen: Vec<_> =
        lines.iter().map(|line| (line["action"].as_str().unwrap(), &line["token"], &line["status"])).collect();
    let (ada, of_secret) = (json!("ada"), json!("(cluster secret)"));
    assert_eq!(
        seen,
        [
            ("POST /v1/tokens", &of_secret, &json!(201)),
            ("POST /v1/admin/weight", &ada, &json!(202)),
            ("POST /v1/admin/weight", &ada, &json!(404)),
            ("PUT /v1/buckets/b", &ada, &json!(200)),
            ("GET /v1/local/b/k", &ada, &json!(200)),
            ("GET /v1/replicas/b/k", &ada, &json!(200)),
        ]
    );
    assert_eq!((&lines[1]["body"], &lines[1]["node"]), (&json!(r#"{"node":"n2","weight":2}"#), &json!("n1")));
    eventually(Duration::from_secs(10), "the history to name who asked", || {
        let events = ask(node, "GET", "/v1/events", &admin).text();
        holds(events.contains("Ada with the token ada"), || events)
    });

    for path in ["/metrics", "/v1/tokens", "/v1/cluster", "/v1/events", "/v1/buckets", "/v1/kv/b/k", "/nowhere"] {
        let answer = ask(node, "GET", path, &admin);
        assert!(!contains_any(&answer.body, &planted), "{path}: {}", answer.text());
    }
    let file = guarded.secret.to_str().unwrap();
    let shown = rondo(["config", "show", "--cluster-secret-file", file]).env("RONDO_TOKEN", &admin).run().expect(0);
    assert!(!contains_any(&shown.stdout, &planted) && !contains_any(shown.stderr.as_bytes(), &planted));
    let bundle = guarded.cluster.directory().join("diag.tar.gz");
    rondo(["diag", "--endpoint", &node.url(""), bundle.to_str().unwrap()]).env("RONDO_TOKEN", &admin).run().expect(0);
    let mut unpacked = Vec::new();
    std::io::copy(&mut flate2::read::GzDecoder::new(fs::File::open(bundle).unwrap()), &mut unpacked).unwrap();
    assert!(contains_any(&unpacked, &["Ada with the token ada"]) && !contains_any(&unpacked, &planted));
    assert_eq!(with_any(guarded.cluster.directory(), &planted), Vec::<PathBuf>::new(), "data directories and logs");
    for process in fs::read_dir("/proc").unwrap().map(|entry| entry.unwrap().path()) {
        let runs = fs::read(process.join("cmdline")).is_ok_and(|line| contains_any(&line, &[file]));
        let environment = fs::read(process.join("environ")).unwrap_or_default();
        assert!(!(runs && contains_any(&environment, &planted)), "{}", process.display());
    }
}
