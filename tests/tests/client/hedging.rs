//! A late request is sent a second time (K6). No attempt here times out, so only a hedge gets past a silent node.

use std::net::TcpListener;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rondo_client::{Builder, Client, Entry, ErrorKind, Request};

use super::proxy::{Sent, page, with_proxy, with_ready_proxy};
use super::{SOON, names, ok, shared, wait};

pub(super) fn hedged(first: &str, second: &str) -> Client {
    let client = Builder::parse(&format!("{first},{second}")).unwrap().without_routing().build().unwrap();
    client.with_timeout(60 * SOON).with_attempt_timeout(60 * SOON)
}

#[test]
fn a_new_client_gets_past_a_silent_endpoint() {
    let (cluster, db) = shared();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let new = || hedged(&silent.local_addr().unwrap().to_string(), &cluster[0].url(""));
    assert!(ok(new().get("hedged", "k")).values.is_empty());
    ok(new().put("hedged", "k", "v").if_absent());
    assert_eq!(names(new().list("hedged", "")), ["k"]);
    assert_eq!(ok(new().list("hedged", "").dump().next()).unwrap().key, "k");
    ok(new().batch([db.add("counters", "hedged", 1)]));
    ok(new().transaction([db.add("counters", "hedged", 1)]));
    assert_eq!(ok(new().add("counters", "hedged", 1)), 3);

    let alone = wait(new().put("hedged", "k", "v").if_absent()).unwrap_err();
    let in_batch = ok(new().batch([db.put("hedged", "k", "v").if_absent()])).remove(0).unwrap_err();
    for error in [alone, in_batch] {
        assert!(error.kind() == ErrorKind::ConditionFailed && error.maybe_applied(), "{error:?}");
    }

    // This request is not hedged, so it only ends if the client avoids the loser.
    let client = new();
    ok(client.get("hedged", "k"));
    assert_eq!(ok(client.send(&Request::get("/livez"))).status, 200);
}

#[test]
fn a_first_attempt_that_wakes_up_late_changes_nothing() {
    let (cluster, db) = shared();
    for bucket in ["counters", "documents"] {
        let [sent_twice, answered] = [2, 2].map(Barrier::new);
        let late = |sent: &Sent| {
            sent_twice.wait();
            answered.wait();
            sent.forward(&cluster[0])
        };
        let prompt = |sent: &Sent| {
            sent_twice.wait();
            sent.forward(&cluster[1])
        };
        let ((sum, hedges), _) = with_proxy(late, |first| {
            let result = with_ready_proxy(prompt, |second| wait(hedged(first, second).add(bucket, "woken", 1)));
            answered.wait();
            result
        });
        assert_eq!(sum.unwrap(), 1);
        assert!(hedges[0].head.contains("idempotency-age"), "{hedges:?}");
        assert_eq!(ok(db.get(bucket, "woken")).json().unwrap(), Some(1));
    }
}

#[test]
fn a_hedge_without_success_leaves_the_result_to_the_first_attempt() {
    let (cluster, _) = shared();
    for status in ["412 Precondition Failed", "503 Service Unavailable"] {
        let sent_twice = Barrier::new(2);
        let slow = |sent: &Sent| {
            sent_twice.wait();
            sent.forward(&cluster[0])
        };
        let refusing = |_: &Sent| {
            sent_twice.wait();
            page(status)
        };
        let put = Request::object("PUT".parse().unwrap(), "outrun", "k").body("v");
        let send = |first: &str| with_ready_proxy(refusing, |second| ok(hedged(first, second).send(&put))).0;
        assert_eq!(with_proxy(slow, send).0.status, 204);
    }
}

#[test]
fn a_single_endpoint_gets_one_hedge() {
    let (cluster, db) = shared();
    let (is_first, answered) = (AtomicBool::new(true), Barrier::new(2));
    let balance = |sent: &Sent| {
        if is_first.swap(false, Ordering::Relaxed) {
            answered.wait();
        }
        sent.forward(&cluster[0])
    };

    let (sum, writes) = with_ready_proxy(balance, |url| {
        let client = Builder::parse(url).unwrap().without_routing().build().unwrap();
        let sum = wait(client.with_timeout(60 * SOON).with_attempt_timeout(60 * SOON).add("counters", "alone", 1));
        answered.wait();
        sum
    });

    assert_eq!((sum.unwrap(), writes.len()), (1, 2));
    assert_eq!(ok(db.get("counters", "alone")).json().unwrap(), Some(1));
}

/// The first endpoint is frozen during the TLS handshake.
#[test]
fn a_rejection_is_certain_if_the_other_attempt_has_sent_nothing() {
    let (cluster, db) = shared();
    ok(db.put("counters", "certain", "1"));

    let folder = tempfile::tempdir().unwrap();
    rondo_tests::rondo(["cert", "--dir", folder.path().to_str().unwrap(), "n1"]).run().expect(0);
    let authorities = rondo_client::Authorities::of_file(folder.path().join("ca.pem")).unwrap();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoints = format!("https://{},{}", silent.local_addr().unwrap(), cluster[0].url(""));
    let client = Builder::parse(&endpoints).unwrap().authorities(authorities).without_routing().build().unwrap();

    let error = wait(client.put("counters", "certain", "2").if_absent()).unwrap_err();
    assert!(error.kind() == ErrorKind::ConditionFailed && !error.maybe_applied(), "{error:?}");
}

/// The first write hangs for good, and another client changes the key meanwhile.
#[test]
fn an_update_that_loses_a_race_does_not_wait_for_a_silent_attempt() {
    let (cluster, db) = shared();

    for has_key in [false, true] {
        let key = format!("lost-race-{has_key}");
        ok(db.put("counters", &key, "1"));

        let [overtaken, ended] = [2, 2].map(Barrier::new);
        let (is_first_write, is_first_hedge) = (AtomicBool::new(true), AtomicBool::new(true));
        let first_node = |sent: &Sent| {
            if !sent.is_read() && is_first_write.swap(false, Ordering::Relaxed) {
                ok(db.put("counters", &key, "10"));
                overtaken.wait();
                ended.wait();
            }
            sent.forward(&cluster[0])
        };
        let second_node = |sent: &Sent| {
            if !sent.is_read() && is_first_hedge.swap(false, Ordering::Relaxed) {
                overtaken.wait();
            }
            sent.forward(&cluster[1])
        };

        let increment = |entry: &Entry| Ok((entry.json::<u32>()?.unwrap() + 1).to_string());
        let update = |client: Client| match has_key {
            true => wait(client.update_with_key("lost-race", "counters", &key, increment)),
            false => wait(client.update("counters", &key, increment)),
        };
        let (result, _) = with_proxy(first_node, |first| {
            // A hedged read would send the write to the second node first.
            let patient = |second: &str| hedged(first, second).hedging_after(Duration::from_secs(2));
            let (result, _) = with_ready_proxy(second_node, |second| update(patient(second)));
            ended.wait();
            result
        });

        result.unwrap();
        assert_eq!(ok(db.get("counters", &key)).json().unwrap(), Some(11));
    }
}
