//! The order of the waiters for a lock. The tests of `rondo lock` have the rest.

use rondo_client::Client;
use rondo_tests::{eventually, holds};

use super::proxy::{Sent, page, with_proxy};
use super::{SOON, ok, only, shared};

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
