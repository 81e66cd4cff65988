//! The order of the waiters for a lock, and failures of its fencing counter. The tests of `rondo lock` have the rest.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use rondo_client::{Client, ErrorKind};
use rondo_tests::{eventually, holds};

use super::proxy::{Sent, page, with_proxy};
use super::{SOON, ok, only, shared, wait};

/// A TTL or a hold time that does not end during a test.
const HOUR: Duration = Duration::from_secs(3_600);

fn writes_lock(sent: &Sent, name: &str) -> bool {
    sent.head.starts_with("PUT ") && sent.path() == format!("/v1/kv/locks/{name}")
}

fn increments_counter(sent: &Sent, name: &str) -> bool {
    sent.head.starts_with("POST ") && sent.path() == format!("/v1/kv/locks/fences/{name}")
}

#[test]
fn waiters_that_never_win_a_write_of_the_queue_keep_their_order() {
    let (cluster, db) = shared();
    let loses = |sent: &Sent| match sent.head.starts_with("PUT /v1/kv/locks/fences/fences/queues/") {
        true => page("412 Precondition Failed"),
        false => sent.forward(&cluster[0]),
    };
    let stored = |list: &str| ok(db.get("locks", &format!("fences/fences/{list}/distant")));
    let take = |client: Client| {
        let lock = ok(client.lock("distant").wait(SOON));
        let fence = lock.fence();
        ok(lock.release());
        fence
    };
    let test = |url: &str| {
        std::thread::scope(|scope| {
            let held = ok(db.lock("distant"));
            let waiters = [(1, only(&[url])), (2, only(&[url])), (3, db.clone())].map(|(count, client)| {
                let waiter = scope.spawn(move || take(client));
                eventually(SOON, "a ticket", || {
                    let tickets: Vec<String> = stored("ticket").json().unwrap().unwrap_or_default();
                    holds(tickets.len() == count, || format!("{tickets:?}"))
                });
                waiter
            });
            // The last one enters the others too, where waiters without tickets see them.
            eventually(SOON, "the queue", || {
                let queue = stored("queues").text().unwrap().unwrap_or_default().to_owned();
                holds(queue.lines().count() == 3, || queue.clone())
            });
            ok(held.release());
            waiters.map(|waiter| waiter.join().unwrap())
        })
    };
    assert_eq!(with_proxy(loses, test).0, [2, 3, 4]);
}

#[test]
fn a_retry_after_a_failed_increment_keeps_its_key_and_its_turn() {
    let (cluster, db) = shared();
    let has_rival = AtomicBool::new(false);
    let counter_works = AtomicBool::new(false);

    // The counter fails until a new attempt to take the lock begins, with a rival in the queue.
    let answer = |sent: &Sent| {
        if writes_lock(sent, "resumed") && has_rival.load(Ordering::SeqCst) {
            counter_works.store(true, Ordering::SeqCst);
        }
        if increments_counter(sent, "resumed") && !counter_works.load(Ordering::SeqCst) {
            return page("503 Service Unavailable");
        }
        sent.forward(&cluster[0])
    };
    let take = |client: Client| {
        let lock = ok(client.lock("resumed").ttl(HOUR).wait(SOON));
        let fence = lock.fence();
        ok(lock.release());
        fence
    };
    let wait_for_key = |key: &str| {
        eventually(SOON, key, || holds(!ok(db.get("locks", key)).values.is_empty(), || "no value".to_owned()));
    };
    let test = |url: &str| {
        std::thread::scope(|scope| {
            let client = only(&[url]);
            let first = scope.spawn(move || take(client));
            wait_for_key("resumed");

            let rival = scope.spawn(|| take(db.clone()));
            wait_for_key("fences/fences/queues/resumed");
            has_rival.store(true, Ordering::SeqCst);

            [first, rival].map(|taker| taker.join().unwrap())
        })
    };
    assert_eq!(with_proxy(answer, test).0, [1, 2]);
}

#[test]
fn a_retry_whose_key_is_gone_starts_over_with_a_higher_number() {
    let (cluster, db) = shared();
    let writes = AtomicUsize::new(0);

    // The counter fails in the first attempt. Before the second, the key disappears and a rival has the lock.
    let answer = |sent: &Sent| {
        if writes_lock(sent, "overtaken") && writes.fetch_add(1, Ordering::SeqCst) == 1 {
            ok(db.delete("locks", "overtaken"));
            let rival = ok(db.lock("overtaken"));
            ok(rival.release());
        }
        if increments_counter(sent, "overtaken") && writes.load(Ordering::SeqCst) == 1 {
            return page("503 Service Unavailable");
        }
        sent.forward(&cluster[0])
    };
    let test = |url: &str| {
        let lock = ok(only(&[url]).lock("overtaken").ttl(HOUR).wait(SOON));
        assert_eq!(lock.fence(), 2);
        ok(lock.release());
    };
    with_proxy(answer, test);
}

#[test]
fn a_lock_that_gets_no_fencing_number_is_released() {
    let (cluster, db) = shared();
    let answer = |sent: &Sent| match increments_counter(sent, "unnumbered") {
        true => page("403 Forbidden"),
        false => sent.forward(&cluster[0]),
    };
    let test = |url: &str| wait(only(&[url]).lock("unnumbered").ttl(HOUR).hold(HOUR)).unwrap_err();
    assert_eq!(with_proxy(answer, test).0.kind(), ErrorKind::Refused);

    let lock = ok(db.lock("unnumbered"));
    ok(lock.release());
}
