//! What it costs a key to remember the client's requests.

use std::sync::atomic::{AtomicBool, Ordering};

use rondo_client::Client;
use rondo_tests::{eventually, holds, request};

use super::hedging::hedged;
use super::proxy::{Sent, page, with_proxy, with_ready_proxy};
use super::{SOON, ok, shared, start};

#[test]
fn an_increment_of_a_single_counter_writes_at_most_three_times_what_one_without_a_key_does() {
    let cluster = start(rondo_tests::Cluster::builder(1));
    let db = Client::new(&cluster.endpoints()).unwrap();
    let written = || cluster[0].metric("rondo_engine_log_written_bytes_total");
    let bytes_of = |add: &dyn Fn()| {
        let before = written();
        (0..200).for_each(|_| add());
        written() - before
    };
    let plain = bytes_of(&|| drop(request("POST", &cluster[0].url("/v1/kv/documents/plain?add=1")).send().expect(200)));
    let keyed = bytes_of(&|| assert!(ok(db.add("documents", "keyed", 1)) > 0));
    assert!(plain > 0.0 && keyed <= 3.0 * plain, "{keyed} bytes with keys, {plain} without");
    assert_eq!(ok(db.add("documents", "keyed", 1)), 201);
}

/// The first attempt may never reach the key. Only the retry can then tell it to forget the previous write.
#[test]
fn a_retry_or_hedge_names_its_series_and_ends_it() {
    let (cluster, _) = shared();
    for is_hedge in [false, true] {
        let is_resent = AtomicBool::new(false);
        let answer = |sent: &Sent| {
            if sent.body != b"lost" {
                return sent.forward(&cluster[0]);
            }
            if sent.header("idempotency-age").is_some() {
                is_resent.store(true, Ordering::Relaxed);
                return sent.forward(&cluster[0]);
            }
            if is_hedge {
                eventually(SOON, "the hedge", || holds(is_resent.load(Ordering::Relaxed), String::new));
            }
            page("502 Bad Gateway")
        };
        let write = |first: &str, second: &str| {
            let db = hedged(first, second);
            for value in ["earlier", "lost", "later"] {
                ok(db.put("series", "k", value));
            }
        };
        let (((), at_second), at_first) =
            with_proxy(answer, |first| with_ready_proxy(answer, |second| write(first, second)));
        let sent = [at_first, at_second].concat();
        let series_of = |value: &str| {
            let attempts = sent.iter().filter(|it| it.body == value.as_bytes());
            Vec::from_iter(attempts.map(|it| it.header("idempotency-series").and_then(|it| it.split_once(':'))))
        };
        let (lost, later) = (series_of("lost"), series_of("later"));
        assert!(lost.iter().all(|it| *it == lost[0]), "{lost:?}");
        assert_ne!(lost[0].unwrap().0, later[0].unwrap().0);
    }
}
