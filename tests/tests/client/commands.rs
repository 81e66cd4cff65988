//! Every command against endpoints that fail. The commands mostly wait, so those of a case run at the same time.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use rondo_tests::{Cluster, Node, Output, rondo};
use serde_json::json;

use super::proxy::{Sent, page, with_proxy};

/// Each command, with its exit code at a healthy cluster of one node. `@` is the name of the case, and `~` a folder.
const COMMANDS: &[(&str, i32)] = &[
    ("get b/k", 0),
    ("put b/put-@ v --if-none-match", 0),
    (r#"patch documents/@ {"a":1}"#, 0),
    ("del b/del-@", 0),
    ("add locks/sum", 0),
    ("update b/update-@ -- echo v", 0),
    ("lock @ -- true", 0),
    ("ls b", 0),
    ("watch b --after 1 --limit 1", 0),
    ("dump b --prefix k", 0),
    ("load ~/records --bucket @", 0),
    ("backup ~/@", 0),
    ("restore ~/saved --bucket b --as restored-@", 0),
    ("apply ~/declared", 0),
    ("bucket ls", 0),
    ("bucket set set-@ ttl=60", 0),
    ("bucket drop b --prefix none --yes", 0),
    ("token create @", 0),
    ("token revoke none", 5),
    ("status", 0),
    ("top", 0),
    ("members", 0),
    ("ring k", 0),
    ("inspect b/k", 0),
    ("hints", 0),
    ("events", 0),
    ("transfers", 0),
    ("repair --now", 0),
    ("log --level info", 0),
    ("diag ~/@.tar.gz", 0),
    ("plan join other", 0),
    ("weight none 2", 5),
    ("drain n1 --undo", 0),
    ("upgrade finish", 0),
];

/// Runs a command behind an endpoint with a fault. The command takes its list of endpoints.
type Case = fn(&Node, &dyn Fn(&str) -> Output) -> Output;

/// The system accepts connections for a stopped process, too.
fn frozen(node: &Node, command: &dyn Fn(&str) -> Output) -> Output {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    command(&format!("{},{}", listener.local_addr().unwrap(), node.url("")))
}

/// Such a node refuses what needs a quorum. Its other answers would mislead, for which the 400 stands.
fn cut_off(node: &Node, command: &dyn Fn(&str) -> Output) -> Output {
    let ring =
        json!({"epoch": 1, "n": 3, "members": [], "addresses": ["n1:1", null, null], "owners": [], "moving": {}});
    let refusal = json!({"type": "urn:rondo:problem:quorum-unavailable", "outcome": "not-applied"});
    let answer = |sent: &Sent| match sent.head.split(['/', ' ']).nth(3).unwrap() {
        "partitions" => format!("HTTP/1.1 200 OK\r\n\r\n{ring}").into(),
        "kv" | "batch" | "watch" => format!("HTTP/1.1 503 Unavailable\r\n\r\n{refusal}").into(),
        _ if sent.head.starts_with("GET /v1/buckets/locks ") => sent.forward(node),
        _ => page("400 Bad Request"),
    };
    with_proxy(answer, |url| command(&format!("{url},{}", node.url("")))).0
}

fn busy(node: &Node, command: &dyn Fn(&str) -> Output) -> Output {
    let answer = |_: &_| page("429 Too Many Requests\r\nretry-after: 600");
    with_proxy(answer, |url| command(&format!("{url},{}", node.url("")))).0
}

/// The only endpoint refuses the first request. A command that comes back too early fails.
fn busy_for_a_second(node: &Node, command: &dyn Fn(&str) -> Output) -> Output {
    let refused_at = OnceLock::new();
    let answer = |sent: &Sent| match refused_at.set(Instant::now()) {
        Ok(()) => page("429 Too Many Requests\r\nretry-after: 1"),
        Err(now) if now < *refused_at.wait() + Duration::from_secs(1) => page("400 Bad Request"),
        // The proxy passes on only responses that end.
        Err(_) if sent.head.starts_with("GET /v1/watch") => b"HTTP/1.1 200 OK\r\n\r\nevent: gap\ndata: {}\n\n".into(),
        Err(_) => sent.forward(node),
    };
    with_proxy(answer, command).0
}

#[test]
fn every_command_gets_past_an_endpoint_that_fails() {
    let cluster = Cluster::builder(1).env("RONDO_N", 1).env("RONDO_PARTITIONS", 4).start();
    let (node, folder) = (&cluster[0], cluster.directory());
    let run = |line: &str, case: &str, endpoints: &str| {
        let words = line.split(' ').map(|word| word.replace('@', case).replace('~', folder.to_str().unwrap()));
        rondo(words).env("RONDO_ENDPOINT", endpoints).run()
    };
    std::fs::write(folder.join("records"), r#"{"key":"k","value":1}"#).unwrap();
    std::fs::write(folder.join("declared"), "buckets: {locks: {mode: linearizable}, documents: {conflict: merge}}")
        .unwrap();
    for line in ["apply ~/declared", "put b/k v", "backup ~/saved"] {
        run(line, "", &node.url("")).expect(0);
    }
    let cases: [(&str, Case); 4] = [("frozen", frozen), ("cut", cut_off), ("busy", busy), ("later", busy_for_a_second)];
    for (name, case) in cases {
        std::thread::scope(|scope| {
            for &(line, code) in COMMANDS {
                scope.spawn(move || {
                    let output = case(node, &|endpoints| run(line, name, endpoints));
                    assert_eq!(output.code, code, "{name}: rondo {line}: {}{}", output.text(), output.stderr);
                });
            }
        });
    }
    assert_eq!(node.object("GET", "locks", "sum").send().text(), cases.len().to_string());
}

#[test]
fn only_a_write_of_a_key_is_repeated_while_its_outcome_is_unknown() {
    let on_keys = ["put b/k v", "patch b/k {}", "del b/k"].map(|line| (line, 2));
    let others =
        ["token create t", "bucket set b n=1", "bucket drop b --yes", "leave", "remove n2"].map(|line| (line, 1));
    for (line, attempts) in on_keys.into_iter().chain(others) {
        for (failure, code) in [(Vec::new(), 3), (page("504 Gateway Timeout"), 7), (page("500 Failed"), 1)] {
            let answer = |sent: &Sent| if sent.is_read() { page("404 Not Found") } else { failure.clone() };
            let run = |url: &str| rondo(line.split(' ')).env("RONDO_ENDPOINT", format!("{url}/a,{url}/b")).run();
            let (output, mut writes) = with_proxy(answer, run);
            writes.retain(|sent| !sent.is_read());
            let keys =
                writes.iter().map(|sent| sent.head.lines().find(|line| line.starts_with("idempotency-key")).unwrap());
            assert_eq!((output.code, writes.len(), BTreeSet::from_iter(keys).len()), (code, attempts, 1), "{line}");
        }
    }
}
