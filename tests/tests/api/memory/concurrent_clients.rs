//! Every route with 64 concurrent clients, on nodes of 256 MiB: `make memory`.

#![allow(clippy::print_stdout, reason = "the test reports its measurements")]

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::thread::scope;
use std::time::Duration;

use rondo_ring::Random;
use rondo_tests::{Answer, Cluster, Node, Request, binary, eventually, holds, request, ticks};
use serde_json::{Value, json};

use super::{MIB, SOON, batch, lines, together};
use crate::api::every_route::routes;
use crate::api::transactions::{line, transaction};

const MEMORY_BYTES: usize = 256 * MIB;
const CLIENTS: usize = 64;
/// The number of keys that a request on many keys has.
const KEYS: usize = 8;

/// A cluster with values of one size.
struct Trial {
    cluster: Cluster,
    value: Value,
    /// Whether a 429 is acceptable.
    may_refuse: bool,
}

#[test]
#[ignore = "takes minutes, and needs unshare: make memory"]
fn manual_every_route_serves_64_clients_within_256_mib() {
    let directory = tempfile::tempdir().unwrap();
    let limited = directory.path().join("rondo");
    write_launcher(&limited);
    let mut failed = Vec::new();
    for bytes in [100, 900_000] {
        println!("values of {bytes} bytes");
        let trial = Trial::start(&limited, bytes);
        failed.extend(trial.objects());
        failed.extend(trial.other_routes());
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

/// Writes a script that lets a node read the limit as that of its container. Nothing enforces it.
fn write_launcher(path: &Path) {
    let limit = format!("mount -t tmpfs none /sys/fs/cgroup && echo {MEMORY_BYTES} > /sys/fs/cgroup/memory.max");
    let command = format!(r#"exec unshare -rm sh -c '{limit} && exec "$0" "$@"' '{}' "$@""#, binary().display());
    std::fs::write(path, format!("#!/bin/sh\n{command}\n")).unwrap();
    std::fs::set_permissions(path, PermissionsExt::from_mode(0o755)).unwrap();
}

/// The status of the response, or that of its first failed line.
fn status(answer: &Answer) -> u16 {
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
