//! A script behind a load balancer: one request after the other, each through another node.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::thread;

use rondo_tests::Cluster;

/// Scripts that run at the same time, each with its own keys.
const SCRIPTS: usize = 4;
const ROUNDS: usize = 120;

/// A plain PUT replaces the previous write, and a DELETE deletes it, also at a node that has not seen that write.
#[test]
fn writes_through_one_node_after_another_leave_no_conflict_and_nothing_deleted() {
    let cluster = Cluster::start(3);
    thread::scope(|scope| {
        for script in 0..SCRIPTS {
            let cluster = &cluster;
            scope.spawn(move || (0..ROUNDS).for_each(|round| overwrite_and_delete(cluster, script, round)));
        }
    });
}

fn overwrite_and_delete(cluster: &Cluster, script: usize, round: usize) {
    let key = format!("script-{script}-{round}");
    let mut turn = script + round;
    let mut ask = |method: &str| {
        turn += 1;
        cluster[turn % 3].object(method, "b", &key)
    };
    for value in ["first", "second", "third"] {
        ask("PUT").body(value).send().expect(204);
    }
    assert_eq!(ask("GET").send().expect(200).text(), "third", "{key}");
    ask("DELETE").send().expect(204);
    ask("GET").send().expect(404);
    ask("PUT").body("again").send().expect(204);
    ask("DELETE").send().expect(204);
    ask("GET").send().expect(404);
}

/// Clients of three nodes create a key at the same time, or replace the same version. Exactly one succeeds.
#[test]
fn of_writes_with_the_same_condition_one_succeeds() {
    let cluster = Cluster::start(3);
    for round in 0..ROUNDS {
        let key = format!("lock-{round}");
        let at_once = |name: &str, value: &str| {
            let succeeded = thread::scope(|scope| {
                let write = |node: usize| {
                    let put = cluster[node].object("PUT", "b", &key).header(name, value).body(node.to_string());
                    scope.spawn(move || put.send().status)
                };
                let writes: Vec<_> = (0..3).map(write).collect();
                let statuses: Vec<_> = writes.into_iter().map(|write| write.join().unwrap()).collect();
                assert!(statuses.iter().all(|status| [204, 412].contains(status)), "{key}: {statuses:?}");
                statuses.into_iter().filter(|status| *status == 204).count()
            });
            assert_eq!(succeeded, 1, "{key} with {name}: {value}");
        };
        at_once("If-None-Match", "*");
        let read = cluster[round % 3].object("GET", "b", &key).send().expect(200);
        at_once("If-Match", read.header("etag").unwrap());
    }
}

/// A condition is judged on everything that any node has acknowledged before.
#[test]
fn a_condition_sees_what_was_written_through_another_node() {
    let cluster = Cluster::start(3);
    for round in 0..ROUNDS {
        let key = format!("state-{round}");
        let node = |turn: usize| &cluster[(round + turn) % 3];
        let written = node(0).object("PUT", "b", &key).body("first").send().expect(204);
        node(1).object("PUT", "b", &key).header("If-None-Match", "*").body("no").send().expect(412);
        let etag = written.header("etag").unwrap();
        node(2).object("PUT", "b", &key).header("If-Match", etag).body("second").send().expect(204);
        assert_eq!(node(1).object("GET", "b", &key).send().expect(200).text(), "second");
    }
}
