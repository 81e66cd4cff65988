//! Defects that other systems were seen to have: requests that wait 40 ms for no reason, and status 500 under load.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use rondo_tests::{Answer, Cluster, Node, eventually, holds, request};

/// Nagle's algorithm holds back a segment until the previous one is acknowledged. The other side delays that
/// acknowledgement by this time.
const DELAYED_ACKNOWLEDGEMENT: Duration = Duration::from_millis(40);
/// Sizes of one segment, of several, and of more than a loopback device takes at once.
const SIZES: [usize; 3] = [10, 3_000, 150_000];
const RETRIES: usize = 41;
const PATIENCE: Duration = Duration::from_secs(120);

fn median(mut took: Vec<Duration>) -> Duration {
    took.sort_unstable();
    took[took.len() / 2]
}

/// Sends one request at a time, so that no other request pushes a segment out. All replicas have to answer. A delay of
/// this kind affects every round. A round that only a busy machine has slowed down is repeated.
#[test]
fn timed_no_request_waits_for_a_delayed_acknowledgement() {
    rondo_tests::heavy();
    let cluster = Cluster::start(4);
    cluster.settled(&[0, 1, 2, 3], "healthy");
    for size in SIZES {
        // The fourth node owns only some of the keys, and forwards writes of the others.
        for node in [&cluster[0], &cluster[3]] {
            let value = vec![b'x'; size];
            let key = |i: usize| format!("k{size}-{i}");
            let put = |i: usize| node.object("PUT", "tails", &key(i)).w(3).body(value.clone()).send().expect(204).took;
            let get = |i: usize| node.object("GET", "tails", &key(i)).r(3).send().expect(200).took;
            put(0);
            for (method, send) in [("PUT", &put as &dyn Fn(usize) -> Duration), ("GET", &get)] {
                eventually(PATIENCE, "a round without delays", || {
                    let (took, name) = (median((0..RETRIES).map(send).collect()), node.name());
                    holds(took < DELAYED_ACKNOWLEDGEMENT, || format!("{method}, {size} bytes, {name}: {took:?}"))
                });
            }
        }
    }
}

const CLIENTS: usize = 48;
/// Requests of each client.
const REQUESTS: usize = 60;
/// Far fewer than there are clients.
const IN_FLIGHT_MAX: usize = 6;

type Statuses = BTreeMap<u16, usize>;

/// Sends one request after the other, with every quorum and a short deadline.
fn hammer(node: &Node, client: usize, statuses: &Mutex<Statuses>) {
    for i in 0..REQUESTS {
        let (key, quorum) = (format!("k{}", (client + i) % 20), 1 + i % 3);
        let asked = match i % 2 {
            0 => node.object("PUT", "crowd", &key).w(quorum).body("v"),
            _ => node.object("GET", "crowd", &key).r(quorum),
        };
        let answer = asked.header("Rondo-Timeout", "200ms").send();
        is_honest(&answer);
        *statuses.lock().unwrap().entry(answer.status).or_default() += 1;
    }
}

/// Checks an answer under load: a success, a missing key, or an error that asks to try again later.
fn is_honest(answer: &Answer) {
    let later = [429, 503, 504].contains(&answer.status);
    assert!(later || [200, 204, 404].contains(&answer.status), "{answer:?}\n{}", answer.text());
    assert_eq!(later, answer.header("Retry-After").is_some(), "{answer:?}");
    if later {
        let problem = answer.clone().problem(answer.status);
        assert_eq!(problem["retryable"], true, "{problem}");
        assert!(answer.status != 429 || problem["outcome"].is_null(), "a 429 comes before any work: {problem}");
    }
}

#[test]
fn timed_overload_is_said_as_such_and_never_as_an_error_of_the_server() {
    let cluster = Cluster::for_faults(3).env("RONDO_LIMITS__REQUESTS_IN_FLIGHT", IN_FLIGHT_MAX).start();
    cluster.settled(&[0, 1, 2], "healthy");
    let statuses = Mutex::new(Statuses::new());
    // A third of the requests need the node that hangs. They stay in flight until their deadline.
    cluster[2].pause();
    std::thread::scope(|scope| {
        for client in 0..CLIENTS {
            let (node, statuses) = (&cluster[client % 2], &statuses);
            scope.spawn(move || hammer(node, client, statuses));
        }
    });
    cluster[2].resume();
    let statuses = statuses.into_inner().unwrap();
    let count = |status| statuses.get(&status).copied().unwrap_or(0);
    assert!(count(429) > 0 && count(204) > 0 && count(503) + count(504) > 0, "the load was too small: {statuses:?}");
    // When the load is over, requests succeed at once.
    cluster.settled(&[0, 1, 2], "healthy");
    let began = Instant::now();
    for node in cluster.nodes() {
        node.object("PUT", "crowd", "after").w(2).body("v").send().expect(204);
        request("GET", &node.url("/livez")).send().expect(200);
    }
    assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
}
