//! Every client follows docs/clients/overview.md#failover: beside a frozen or vanished node, no call fails or takes a second.
//!
//! Unlike in the other rows of the table, each client keeps its connections, and opens them before the fault begins.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rondo_tests::{Cluster, eventually, holds, own_ip, rondo};
use serde_json::json;

use super::balancer::{self, Backend};
use super::report::{self, FAILED};
use super::{Library, with_clients};
use crate::client::SOON;

const CALL_WITHIN: Duration = Duration::from_secs(1);
/// With three callers, a client behind the balancer has a connection to each node.
const CALLERS: usize = 3;
/// It is linearizable.
const COUNTERS: &str = "counters";

#[derive(Clone, Copy)]
enum Fault {
    Frozen,
    Vanished,
}

/// One client with one form of endpoints.
struct Session<'a> {
    name: String,
    library: Library<'a>,
    endpoints: String,
}

impl<'a> Session<'a> {
    fn new(library: Library<'a>, endpoints: String) -> Self {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let name = format!("session-{}", COUNT.fetch_add(1, Ordering::Relaxed));
        Self { name, library, endpoints }
    }

    /// Lets all callers make each kind of call. Returns the time of the slowest call, or the first wrong result.
    fn round(&self, number: u64) -> Result<Duration, String> {
        std::thread::scope(|scope| {
            let callers = Vec::from_iter((0..CALLERS).map(|caller| scope.spawn(move || self.calls(caller, number))));
            let mut results = callers.into_iter().map(|caller| caller.join().unwrap());
            results.try_fold(Duration::ZERO, |slowest, result| Ok(slowest.max(result?)))
        })
    }

    /// The sum shows whether a hedge has counted twice.
    fn calls(&self, caller: usize, round: u64) -> Result<Duration, String> {
        let calls = [
            (json!({"op": "put", "bucket": "values", "value": round}), None),
            (json!({"op": "get", "bucket": "values"}), Some(round)),
            (json!({"op": "add", "bucket": COUNTERS, "field": "/n", "add": 1}), Some(round)),
            (json!({"op": "list", "bucket": "values"}), Some(round)),
            (json!({"op": "delete", "bucket": "values"}), None),
        ];

        let mut slowest = Duration::ZERO;
        for (mut line, expected) in calls {
            // With its last character, no key is the prefix of another.
            line["key"] = format!("{}-{caller}.", self.name).into();
            line["session"] = self.name.clone().into();

            let began = Instant::now();
            let result = (self.library)(&self.endpoints, std::slice::from_ref(&line)).remove(0);
            slowest = slowest.max(began.elapsed());

            if !result["error"].is_null() || expected.is_some_and(|value| result["value"] != value) {
                return Err(format!("{line}: {result}"));
            }
        }
        Ok(slowest)
    }
}

/// Starts three nodes that speak TLS with this certificate.
fn start_cluster(ip: std::net::IpAddr, folder: &Path) -> Cluster {
    let [certificate, key] = [".pem", "-key.pem"].map(|end| format!("{}/{ip}{end}", folder.display()));
    let arguments = ["--tls-cert-file", &certificate, "--tls-key-file", &key];
    let cluster = Cluster::with_default_settings(3).at(ip).arguments(&arguments).bind();

    for node in cluster.nodes() {
        let endpoint = format!("https://{}", node.client_addr());
        for command in ["status --ready".into(), format!("bucket set {COUNTERS} mode=linearizable")] {
            eventually(SOON, &command, || {
                let command = rondo(command.split(' ')).env("RONDO_ENDPOINT", &endpoint);
                let output = command.env("RONDO_CA_FILE", ca_file(folder)).run();
                holds(output.code == 0, || output.stderr.clone())
            });
        }
    }
    cluster
}

fn ca_file(folder: &Path) -> PathBuf {
    folder.join("ca.pem")
}

/// Returns the results of all clients with a list of endpoints, and then those behind a balancer.
fn meet(fault: Fault, mut cluster: Cluster, clients: &[(&str, Library<'_>)]) -> [Vec<String>; 2] {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let backend = |node: &rondo_tests::Node| Backend { address: node.client_addr(), has_vanished: Arc::default() };
    let backends = Vec::from_iter(cluster.nodes().iter().map(backend));
    let list = || Vec::from_iter(backends.chunks(1).map(|one| balancer::start(&runtime, one))).join(",");
    let balanced = || balancer::start(&runtime, &backends);

    // Each session has its own balancers, so that its first connection leads to the sick node.
    let forms: [&dyn Fn() -> String; 2] = [&list, &balanced];
    let sessions = forms.map(|form| Vec::from_iter(clients.iter().map(|&(_, library)| Session::new(library, form()))));
    for session in sessions.iter().flatten() {
        // One caller begins. Of several new connections, HTTP/2 would keep whichever is ready first.
        session.calls(CALLERS, 1).unwrap();
        session.round(1).unwrap();
    }

    match fault {
        Fault::Frozen => cluster[0].pause(),
        Fault::Vanished => {
            backends[0].has_vanished.store(true, Ordering::Relaxed);
            cluster[0].kill();
        }
    }

    sessions.map(|row| Vec::from_iter(row.iter().map(|session| judged(session.round(2)))))
}

fn judged(result: Result<Duration, String>) -> String {
    match result {
        Ok(slowest) if slowest < CALL_WITHIN => return format!("ok, {} ms", slowest.as_millis()),
        Ok(slowest) => eprintln!("a call took {slowest:?}"),
        Err(wrong) => eprintln!("{wrong}"),
    }
    FAILED.into()
}

#[test]
#[cfg_attr(
    not(all(has = "python3", has = "node", has = "tsc", has = "go")),
    ignore = "needs Python 3.11, Node 20, tsc and Go, and installs the dependencies of the Python client"
)]
fn timed_no_call_waits_for_a_sick_node() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let ip = own_ip();
    rondo(["cert", "--dir", folder.to_str().unwrap(), &ip.to_string()]).run().expect(0);

    with_clients(folder, &ca_file(folder), |clients| {
        let mut rows = Vec::new();
        for (name, fault) in [("frozen", Fault::Frozen), ("vanished", Fault::Vanished)] {
            let [list, balanced] = meet(fault, start_cluster(ip, folder), clients);
            rows.push((format!("{name} node, three endpoints"), list));
            rows.push((format!("{name} node, TCP balancer"), balanced));
        }

        report::check(clients, &rows);
    });
}
