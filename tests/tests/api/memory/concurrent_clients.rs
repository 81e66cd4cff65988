//! Every route with 64 concurrent clients, on nodes of 256 MiB: `make memory`.

#![allow(clippy::print_stdout, reason = "the test reports its measurements")]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::scope;
use std::time::Duration;

use rondo_ring::Random;
use rondo_tests::{Answer, Cluster, Node, Request, eventually, holds, request, ticks};
use serde_json::{Value, json};

use super::limit::MemoryLimit;
use super::{MIB, SOON, batch, lines, siblings, together};
use crate::api::every_route::routes;
use crate::api::transactions::{line, transaction};

const MEMORY_BYTES: usize = 256 * MIB;
const CLIENTS: usize = 64;
/// The number of keys that a request on many keys has.
const KEYS: usize = 8;
/// The number of siblings of 1 MB in a key that was written with more memory: six times what the limit allows.
const LARGER_SIBLINGS: usize = 24;

/// A cluster with values of one size.
struct Trial {
    cluster: Cluster,
    value: Value,
    /// Whether a 429 is acceptable.
    may_refuse: bool,
}

#[test]
#[ignore = "takes minutes, and needs root: make memory"]
fn manual_every_route_serves_64_clients_within_256_mib() {
    let limit = MemoryLimit::of(MEMORY_BYTES);
    let mut failed = Vec::new();
    for bytes in [100, 900_000] {
        println!("values of {bytes} bytes");
        let trial = Trial::start(limit.launcher(), bytes);
        failed.extend(trial.objects());
        failed.extend(trial.other_routes());
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
#[ignore = "takes minutes, and needs root: make memory"]
fn manual_keys_with_large_siblings_serve_64_clients_within_256_mib() {
    let limit = MemoryLimit::of(MEMORY_BYTES);

    // With four nodes, one is no replica of a key.
    let mut cluster = Cluster::builder(4).env("RONDO_LIMITS__TIMEOUT_DEFAULT_MS", 10_000).start();
    let (context, written) = siblings::pile_up(&cluster[0], "old", LARGER_SIBLINGS);
    assert_eq!(written, LARGER_SIBLINGS);
    cluster[0].object("PUT", "other", "k").body(vec![7; 100_000]).send().expect(204);
    for node in cluster.nodes_mut() {
        node.terminate();
        node.binary(Some(limit.launcher()));
        node.start();
        node.wait_ready();
    }
    cluster.settled(&[0, 1, 2, 3], "healthy");

    let trial = Trial { cluster, value: Value::Null, may_refuse: true };
    let (stale, written) = siblings::pile_up(&trial.cluster[0], "new", LARGER_SIBLINGS);
    assert_eq!(written, 4);

    // Three copies of the larger key do not fit into one response.
    let (all_copies, of_one_copy) = siblings::READS.split_last().unwrap();
    let nodes = trial.cluster.nodes();
    let refusals =
        together(CLIENTS, |client| all_copies.1(&nodes[client % nodes.len()], "old").send().expect(429).text());
    assert!(refusals.iter().all(|text| text.contains("/v1/local")), "{refusals:#?}");

    let mut failed = trial.siblings("old", of_one_copy, &context);
    failed.extend(trial.siblings("new", &siblings::READS, &stale));
    assert!(failed.is_empty(), "{failed:#?}");
}

/// The status of the response, or that of its first failed line.
fn status(answer: &Answer) -> u16 {
    if answer.body.len() > 8 * MIB {
        // Only a response with the siblings of one key is this large, and it has no other line.
        return answer.status;
    }

    let short_lines = answer.body.split(|byte| *byte == b'\n').filter(|line| line.len() < 10_000);
    let mut errors =
        short_lines.filter_map(|line| serde_json::from_slice::<Value>(line).ok()?["error"]["status"].as_u64());
    errors.next().map_or(answer.status, |status| status as u16)
}

impl Trial {
    fn start(launcher: &Path, bytes: usize) -> Self {
        let cluster = Cluster::builder(3).binary(launcher).start();
        let node = &cluster[0];
        cluster.make_linearizable("exact");
        node.set_bucket("docs", &json!({"conflict": "merge"})).expect(200);
        node.set_bucket("docs", &json!({"indexes": {"kind": ["/kind"]}})).expect(200);
        let mut random = Random::new(1);
        let text = String::from_iter((0..bytes / 16).map(|_| format!("{:016x}", random.bits())));
        let value = json!({"kind": "a", "count": 0, "text": text});
        for bucket in ["plain", "exact", "docs", "chat~grouped"] {
            for key in (0..CLIENTS).map(|key| format!("room/{key}")).chain(["k".into()]) {
                eventually(SOON, "a stored value", || {
                    let put = node.object("PUT", bucket, &key).header("Content-Type", "application/json");
                    let answer = put.body(value.to_string()).send();
                    holds(answer.status == 204, || answer.text())
                });
            }
        }
        Self { cluster, value, may_refuse: bytes > 1_000 }
    }

    /// Requests that must succeed. `@` stands for the number of the client. Returns the reports of those that fail.
    fn objects(&self) -> Vec<String> {
        let node = &self.cluster[0];
        let value = &self.value.to_string()[..];
        let nothing = &json!({});
        let put = |prefix: &str, client| [line("put", &format!("{prefix}{client}"), json!({"value": self.value}))];
        let checks = lines("check", "exact/room/", CLIENTS, &json!({"if_match": "*"}));
        let mut failed = Vec::from_iter([
            self.serve("batch of gets", |_| batch(node, &lines("get", "plain/room/", KEYS, nothing))),
            self.serve("batch of puts", |client| batch(node, &put("plain/room/", client))),
            self.serve("transaction of gets", |_| transaction(node, &lines("get", "exact/room/", KEYS, nothing))),
            self.serve("transaction of checks", |client| transaction(node, &checks[client / 2 * 2..][..2])),
            self.serve("transaction of puts", |client| transaction(node, &put("exact/room/", client))),
        ]);
        for (method, target, body) in [
            ("GET", "kv/plain/room/@", ""),
            ("GET", "kv/exact/room/@", ""),
            ("GET", "kv/docs/room/@", ""),
            ("GET", "kv/plain?limit=8", ""),
            ("GET", "kv/plain?limit=8&count=true", ""),
            ("GET", "kv/plain?limit=8&values=true", ""),
            ("GET", "kv/chat~grouped?prefix=room/&reverse=true&limit=8&values=true", ""),
            ("GET", "kv/docs?index=kind&eq=a&limit=8&values=true", ""),
            ("PUT", "kv/plain/room/@", value),
            ("PUT", "kv/exact/room/@", value),
            ("POST", "kv/plain", value),
            ("PATCH", "kv/docs/room/@", r#"{"seen":true}"#),
            ("PATCH", "kv/exact/room/@", r#"{"seen":true}"#),
            ("POST", "kv/docs/room/@?add=1&field=/count", ""),
            ("POST", "terraform/exact/state-@", value),
            ("LOCK", "terraform/exact/state-@", r#"{"ID":"1"}"#),
            ("UNLOCK", "terraform/exact/state-@", r#"{"ID":"1"}"#),
            ("DELETE", "kv/exact/room/@", ""),
            ("DELETE", "kv/plain?prefix=room/@", ""),
        ] {
            failed.push(self.serve(&format!("{method} /v1/{target}"), |client| {
                request(method, &node.url(&format!("/v1/{}", target.replace('@', &client.to_string())))).body(body)
            }));
        }
        failed.into_iter().flatten().collect()
    }

    /// Reads the key of this bucket in these forms and through every node, writes to it with a stale context, and resolves it.
    fn siblings(&self, bucket: &str, reads: &[(&str, siblings::Read)], stale: &str) -> Vec<String> {
        let nodes = self.cluster.nodes();
        let node_of = |client: usize| &nodes[client % nodes.len()];
        let mut failed = Vec::new();
        for (form, read) in reads {
            let name = format!("{bucket} siblings: {form}");
            failed.extend(self.beside_another_bucket(&name, |client| read(node_of(client), bucket)));
        }

        let put = |client| node_of(client).object("PUT", bucket, siblings::KEY).context(stale).body("more");
        failed.extend(self.beside_another_bucket(&format!("{bucket} siblings: small PUTs"), put));

        siblings::resolve(&nodes[0], bucket);
        failed
    }

    /// Also reports any failure of a client that meanwhile reads and writes another bucket on each node.
    fn beside_another_bucket(&self, name: &str, send: impl Fn(usize) -> Request + Sync) -> Vec<String> {
        let is_over = AtomicBool::new(false);
        let bystander = || {
            let mut failed = Vec::new();
            for (node, _) in self.cluster.nodes().iter().cycle().zip(ticks(usize::MAX, Duration::from_millis(20))) {
                let answers = [node.object("GET", "other", "k").send(), node.object("PUT", "other", "small").send()];
                let refused = answers.iter().filter(|answer| answer.status >= 300);
                failed.extend(refused.map(|answer| format!("beside {name}: {}", answer.text())));
                if is_over.load(Ordering::Relaxed) {
                    break;
                }
            }
            failed
        };

        scope(|scope| {
            let bystander = scope.spawn(bystander);
            let clients = scope.spawn(|| self.run(name, &send, |status| status < 300 || status == 409)).join();
            is_over.store(true, Ordering::Relaxed);

            let mut failed = bystander.join().unwrap();
            failed.extend(clients.unwrap());
            failed
        })
    }

    /// All routes without a body, so most changes of the cluster are only parsed and refused. A watch is opened, but not read.
    fn other_routes(&self) -> Vec<String> {
        let node = &self.cluster[0];
        let mut routes = routes(node, "exact");
        routes.sort_by_key(|route| route.method != "GET");
        let failed = routes.iter().filter_map(|route| {
            let method = if route.path.starts_with("/v1/watch") { "HEAD" } else { &route.method };
            let send = |_| request(method, &node.url(&route.path));
            self.run(&format!("{method} {}", route.path), send, |status| status < 500 && status != 429)
        });
        failed.collect()
    }

    fn serve(&self, name: &str, send: impl Fn(usize) -> Request + Sync) -> Option<String> {
        self.run(name, send, |status| status < 300)
    }

    /// Prints the statuses and the peak memory of any node. Returns that report if it is a failure.
    fn run(&self, name: &str, send: impl Fn(usize) -> Request + Sync, is_good: fn(u16) -> bool) -> Option<String> {
        // The previous route may have left the node short of memory for a moment.
        eventually(SOON, "an idle node", || holds(self.cluster[0].get("/v1/kv/plain/none").status == 404, String::new));
        let mut peak = 0;
        let statuses = scope(|scope| {
            let clients = scope.spawn(|| together(CLIENTS, |client| status(&send(client).send())));
            for _ in ticks(usize::MAX, Duration::from_millis(10)) {
                peak = self.cluster.nodes().iter().map(Node::anonymous_bytes).fold(peak, u64::max);
                if clients.is_finished() {
                    break;
                }
            }
            clients.join().unwrap()
        });
        let mut counts = BTreeMap::<u16, usize>::new();
        statuses.iter().for_each(|status| *counts.entry(*status).or_default() += 1);
        let report = format!("{name:<72} {:>4} MiB  {counts:?}", peak >> 20);
        println!("{report}");
        let is_served = statuses.iter().any(|status| is_good(*status));
        let is_clean = statuses.iter().all(|status| is_good(*status) || *status == 429 && self.may_refuse);
        (!is_served || !is_clean || peak > MEMORY_BYTES as u64).then_some(report)
    }
}
