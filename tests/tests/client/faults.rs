//! Nodes that are killed or paused, and proxies that fail.

use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rondo_client::{Client, ErrorKind, EventKind};
use rondo_tests::{Cluster, Node, for_a_while};

use super::proxy::{Sent, page, with_proxy};
use super::{CROWD, SOON, crowd_out, names, next_with, ok, only, shared, start, wait};

const SECOND: Duration = Duration::from_secs(1);

fn everything_goes_on_at_another_node(fault: fn(&Node)) {
    let cluster = start(Cluster::for_faults(3));
    let db = Client::new(&cluster.endpoints()).unwrap().with_timeout(SOON).with_attempt_timeout(2 * SECOND);
    let mut events = ok(only(&[&cluster.endpoints()]).watch("b", "").silence(2 * SECOND));
    let lock = ok(db.lock("held").ttl(2 * SOON));
    fault(&cluster[0]);
    assert_eq!([10, -3].map(|amount| ok(db.add("counters", "sum", amount))), [10, 7]);
    assert_eq!([10, -3].map(|amount| ok(db.add("documents", "k", amount).field("/sum"))), [10, 7]);
    ok(db.update("b", "k", |_| Ok("v")));
    next_with(&mut events, |event| event.kind == EventKind::Put && event.key.as_deref() == Some("k"));
    assert_eq!(names(db.list("b", "")), ["k"]);
    // Some of these keys have the node as their first replica.
    (0..12).for_each(|key| drop(ok(db.put("many", &key.to_string(), "v"))));
    ok(lock.release());
    assert_eq!(ok(db.get("counters", "sum")).json().unwrap(), Some(7));
    assert!(ok(db.get("locks", "held")).values.is_empty());
}

#[test]
fn calls_locks_and_watches_outlast_a_killed_node() {
    everything_goes_on_at_another_node(Node::begin_kill);
}

#[test]
fn calls_locks_and_watches_outlast_a_paused_node() {
    everything_goes_on_at_another_node(Node::pause);
}

/// Passes reads on. A write is carried out, then `meanwhile` happens, and the client gets a 502.
pub(super) fn losing<'a>(node: &'a Node, meanwhile: impl Fn() + Sync + 'a) -> impl Fn(&Sent) -> Vec<u8> + Sync + 'a {
    move |sent| {
        let response = sent.forward(node);
        if sent.is_read() {
            return response;
        }
        assert!(response.starts_with(b"HTTP/1.1 20"), "{}", String::from_utf8_lossy(&response));
        meanwhile();
        page("502 Bad Gateway")
    }
}

#[test]
fn an_update_whose_write_is_in_doubt_does_not_call_its_function_again() {
    let (cluster, db) = shared();
    // The first attempt reaches no node, which the client cannot know.
    let overtaken = |sent: &Sent| {
        if sent.is_read() {
            return sent.forward(&cluster[1]);
        }
        ok(db.put("lost", "later", "2").w("all"));
        page("502 Bad Gateway")
    };
    let mut calls = 0;
    let change = |_: &_| {
        calls += 1;
        Ok("3")
    };
    let update = |url: &str| wait(only(&[url, &cluster[0].url("")]).update("lost", "later", change));
    let error = with_proxy(overtaken, update).0.unwrap_err();
    assert!(error.maybe_applied() && calls == 1, "{error:?}");
}

#[test]
fn a_500_of_one_node_is_survived() {
    let (cluster, _) = shared();
    let (output, seen) = with_proxy(
        |_| page("500 Internal Server Error"),
        |url| {
            let direct = cluster[0].url("");
            ok(only(&[url, &direct]).put("faulty", "k", "v"));
            ok(only(&[url, &direct]).list("faulty", "").dump().next())
        },
    );
    assert_eq!((output.unwrap().key, seen.len()), ("k".into(), 2));
}

#[test]
fn an_addition_that_a_busy_key_has_forgotten_is_not_repeated() {
    let (cluster, db) = shared();
    for bucket in ["counters", "documents"] {
        let add = |client: &Client| client.add(bucket, "hot", 1).field("/n");
        let crowd = || crowd_out(&db, || add(&db));
        let (result, _) = with_proxy(losing(&cluster[1], crowd), |url| {
            wait(add(&only(&[url, &cluster[1].url("")]).retrying_for(Duration::ZERO).with_attempt_timeout(SOON)))
        });
        assert_eq!(ok(db.get(bucket, "hot").field("/n")).json().unwrap(), Some(CROWD + 1), "{bucket}");
        assert!(result.is_err_and(|error| error.maybe_applied()));
    }
}

#[test]
fn a_put_that_a_busy_key_has_forgotten_is_not_repeated() {
    let (cluster, db) = shared();
    for bucket in ["lost", "counters", "documents"] {
        let crowd = || crowd_out(&db, || db.put(bucket, "crowded", "2"));
        let put = |url: &str| {
            wait(
                only(&[url, &cluster[0].url("")])
                    .with_timeout(3 * SOON)
                    .with_attempt_timeout(SOON)
                    .put(bucket, "crowded", "1"),
            )
        };
        let error = with_proxy(losing(&cluster[1], crowd), put).0.unwrap_err();
        assert!(error.maybe_applied() && error.message().contains("may have been discarded"), "{bucket}: {error}");
        assert_eq!(ok(db.get(bucket, "crowded")).json().unwrap(), Some(2), "{bucket}");
    }
}

#[test]
fn a_502_is_survived_also_by_an_addition_to_a_key_with_a_long_past() {
    let (cluster, db) = shared();
    (0..20).for_each(|_| _ = ok(db.add("counters", "old", 1)));
    let has_failed = AtomicBool::new(false);
    let once = |sent: &Sent| match sent.is_read() || has_failed.swap(true, Ordering::Relaxed) {
        true => sent.forward(&cluster[0]),
        false => page("502 Bad Gateway"),
    };
    assert_eq!(with_proxy(once, |url| ok(only(&[url]).add("counters", "old", 1))).0, 21);
}

#[test]
fn an_addition_passes_a_limit_of_one_request_a_second() {
    let (cluster, _) = shared();
    let properties = serde_json::json!({"conflict": "merge", "limits": {"requests_per_second": 1}});
    cluster[0].set_bucket("limited", &properties).expect(200);
    let (sum, _) = with_proxy(|sent: &Sent| sent.forward(&cluster[0]), |url| ok(only(&[url]).add("limited", "k", 7)));
    assert_eq!(sum, 7);
}

#[test]
fn the_pages_of_a_proxy_are_no_results() {
    for (head, kind) in [
        ("404 Not Found", ErrorKind::Refused),
        ("307 Temporary Redirect\r\nlocation: /login", ErrorKind::Refused),
        ("200 OK\r\ncontent-type: text/html", ErrorKind::NotRondo),
    ] {
        let calls = |url: &str| {
            let db = only(&[url]);
            [wait(db.get("b", "k")).err(), wait(db.put("b", "k", "v")).err(), wait(db.watch("b", "")).err()]
        };
        let (errors, seen) = with_proxy(|_| page(head), calls);
        assert_eq!((errors.map(|error| Some(error?.kind())), seen.len()), ([Some(kind); 3], 3), "{head}");
    }
}

#[test]
fn a_watch_does_not_begin_at_a_frozen_node_and_outlasts_a_quiet_time() {
    let ((cluster, db), frozen) = (shared(), TcpListener::bind("127.0.0.1:0").unwrap());
    let client =
        only(&[&frozen.local_addr().unwrap().to_string(), &cluster[0].url("")]).with_attempt_timeout(2 * SECOND);
    let watch = client.with_timeout(SOON).watch("quiet", "").silence(SOON);
    let mut events = ok(watch.on_failover(|why| panic!("the watch has left a node that was only quiet: {why}")));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for_a_while(3 * SECOND, "the node is quiet for longer than an attempt may take");
            ok(db.put("quiet", "k", "v"));
        });
        assert_eq!(ok(events.next()).unwrap().key.unwrap(), "k");
    });
}
