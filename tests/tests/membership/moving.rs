//! Nodes whose addresses change with every start, like those of pods. The name server caches answers for half a minute,
//! also when they have become wrong.

#![allow(clippy::unwrap_used, reason = "test helpers")]
#![cfg(all(target_os = "linux", target_arch = "x86_64"))]

use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rondo_tests::{Cluster, Names, Node, eventually, for_a_while, holds, request};

/// As long as the resolvers of a Kubernetes cluster cache an answer.
const REMEMBERED: Duration = Duration::from_secs(30);
/// Delay from the start of a pod until its name resolves.
const NAMED_AFTER: Duration = Duration::from_secs(1);

fn name_of(node: &Node) -> String {
    format!("{}.test", node.name())
}

/// Gives the name server the addresses of the nodes, as late as Kubernetes does.
fn announce(names: &Names, nodes: &[Node]) {
    let there: Vec<_> = nodes.iter().map(|node| (name_of(node), node.peer_addr().ip())).collect();
    let names = names.clone();
    thread::spawn(move || {
        for_a_while(NAMED_AFTER, "the names do not resolve yet");
        there.into_iter().for_each(|(name, address)| names.set(&name, address));
    });
}

fn bootstrapped(names: &Names) -> Cluster {
    let mut cluster = Cluster::for_faults(3).names(names).bind();
    announce(names, cluster.nodes());
    cluster.nodes_mut().iter_mut().for_each(Node::wait_ready);
    cluster
}

/// If a name is looked up too early, the answer for the next half a minute is that it does not exist.
#[test]
fn a_cluster_is_bootstrapped_before_the_name_server_forgets() {
    rondo_tests::admit();
    let began = Instant::now();
    let _cluster = bootstrapped(&Names::serve(REMEMBERED));
    assert!(began.elapsed() < Duration::from_secs(15), "{:?}", began.elapsed());
}

#[test]
fn all_nodes_that_move_at_once_find_each_other_again() {
    let names = Names::serve(REMEMBERED);
    let mut cluster = bootstrapped(&names);
    cluster[0].object("PUT", "b", "k").header("Rondo-W", "3").body("kept").send().expect(204);
    cluster.nodes().iter().for_each(Node::begin_terminate);
    for node in cluster.nodes_mut() {
        node.wait_end();
        node.move_away();
    }
    // One node that the others can look up is enough. If all three were looked up when the cluster was founded, which happens
    // on a busy machine, the name server has to forget one first.
    let are_all_wrong = cluster.nodes().iter().all(|node| names.remembers(&name_of(node)));
    let limit = Duration::from_secs(15) + if are_all_wrong { REMEMBERED } else { Duration::ZERO };
    let began = Instant::now();
    cluster.nodes_mut().iter_mut().for_each(Node::start);
    announce(&names, cluster.nodes());
    cluster.nodes_mut().iter_mut().for_each(Node::wait_ready);
    assert!(began.elapsed() < limit, "{:?}", began.elapsed());
    assert_eq!(cluster[1].object("GET", "b", "k").header("Rondo-R", "2").send().expect(200).text(), "kept");
}

/// Nodes restart one after the other, each at another address, as soon as the previous one is ready. Clients use only
/// the ready nodes. No request fails, and successive writes of one client do not become concurrent.
#[test]
fn a_rolling_restart_of_nodes_that_move_fails_no_request() {
    let names = Names::serve(REMEMBERED);
    let mut cluster = bootstrapped(&names);
    let service = Mutex::new(cluster.nodes().iter().map(Node::client_addr).collect::<Vec<_>>());
    let (is_over, writes) = (AtomicBool::new(false), AtomicUsize::new(0));
    let failures = thread::scope(|scope| {
        let clients: Vec<_> = (0..4)
            .map(|client| {
                scope.spawn({
                    let (service, is_over, writes) = (&service, &is_over, &writes);
                    move || write_and_read(client, service, is_over, writes)
                })
            })
            .collect();
        for round in 0..2 {
            // In the second round no name resolves.
            names.set_silent(round == 1);
            for node in 0..3 {
                let before = cluster[node].client_addr();
                service.lock().unwrap().retain(|address| *address != before);
                let done = writes.load(Ordering::Relaxed);
                eventually(REMEMBERED, "the requests in flight", || {
                    holds(writes.load(Ordering::Relaxed) > done + 20, || "the clients hang".into())
                });
                cluster[node].terminate();
                cluster[node].move_away();
                cluster[node].start();
                announce(&names, &cluster.nodes()[node..=node]);
                cluster[node].wait_ready();
                service.lock().unwrap().push(cluster[node].client_addr());
            }
        }
        // A panic here would leave the clients running, so the count is asserted below.
        rondo_tests::ticks(600, Duration::from_millis(100)).find(|_| writes.load(Ordering::Relaxed) > 1_000);
        is_over.store(true, Ordering::Relaxed);
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect::<Vec<_>>()
    });
    assert_eq!(failures, Vec::<String>::new());
    assert!(writes.load(Ordering::Relaxed) > 1_000);
}

/// Writes its own keys in turn and reads each back, through one ready node after the other. Returns the failures.
fn write_and_read(
    client: usize,
    service: &Mutex<Vec<SocketAddr>>,
    is_over: &AtomicBool,
    writes: &AtomicUsize,
) -> Vec<String> {
    let mut failures = Vec::new();
    for turn in rondo_tests::turns(is_over) {
        let mut ask = |method: &str, body: &str, through: usize| {
            let address = {
                let service = service.lock().unwrap();
                service[through % service.len()]
            };
            let url = format!("http://{address}/v1/kv/b/client-{client}-{}", turn % 50);
            let asked = request(method, &url).header("Rondo-W", "2").header("Rondo-R", "2").body(body).try_send();
            match asked {
                Ok(answer) if [200, 204].contains(&answer.status) => Some(answer.text()),
                Ok(answer) => {
                    failures.push(format!("{method} {url}: {} {}", answer.status, answer.text()));
                    None
                }
                Err(error) => {
                    failures.push(format!("{method} {url}: {error}"));
                    None
                }
            }
        };
        let value = turn.to_string();
        ask("PUT", &value, turn);
        let read = ask("GET", "", turn + 1);
        if read.as_ref().is_some_and(|read| *read != value) {
            failures.push(format!("client {client} wrote {value} and read {read:?}"));
        }
        writes.fetch_add(1, Ordering::Relaxed);
    }
    failures
}

/// A restarted node that no other node can find, and that finds none, is not ready and states the reason. It becomes
/// ready when it is found.
#[test]
fn an_unreachable_node_is_not_ready() {
    let names = Names::serve(Duration::ZERO);
    let mut cluster = bootstrapped(&names);
    names.set_silent(true);
    // All three nodes have new addresses that no name server has. The old addresses are of no use.
    for node in cluster.nodes_mut() {
        node.kill();
        node.move_away();
    }
    cluster.nodes_mut().iter_mut().for_each(Node::start);
    let verbose = |node: &Node| request("GET", &node.url("/readyz?verbose")).send();
    eventually(Duration::from_secs(40), "a node that says why it is not ready", || {
        let answer = verbose(&cluster[0]);
        assert_eq!(answer.status, 503, "{}", answer.text());
        let answered = answer.json();
        let why = answered["waiting_for"].as_str().unwrap_or_default();
        let is_named = answered["unresolved_names"].as_object().is_some_and(|names| !names.is_empty());
        holds(is_named && why.contains("must reach this node"), || answered.to_string())
    });
    names.set_silent(false);
    announce(&names, cluster.nodes());
    cluster.nodes_mut().iter_mut().for_each(Node::wait_ready);
    eventually(REMEMBERED, "names that resolve", || {
        let answered = verbose(&cluster[0]).json();
        holds(answered["unresolved_names"] == serde_json::json!({}), || answered.to_string())
    });
}
