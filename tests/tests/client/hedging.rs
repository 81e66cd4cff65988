//! A late request also goes to a second node (K6). No attempt here times out, so only a hedge gets past a silent node.

use std::net::TcpListener;
use std::sync::Barrier;

use rondo_client::{Builder, Client, ErrorKind, Request};

use super::proxy::{Sent, page, with_proxy};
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
            let result = with_proxy(prompt, |second| wait(hedged(first, second).add(bucket, "woken", 1)));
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
        let send = |first: &str| with_proxy(refusing, |second| ok(hedged(first, second).send(&put))).0;
        assert_eq!(with_proxy(slow, send).0.status, 204);
    }
}
