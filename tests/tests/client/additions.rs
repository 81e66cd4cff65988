//! The requests of an addition, with receipts and without them.

use rondo_client::{Client, Request};
use rondo_tests::{Cluster, rondo};

use super::faults::losing;
use super::proxy::{Sent, page, with_proxy};
use super::{SOON, ok, only, shared, wait};

fn methods(seen: &[Sent]) -> Vec<&str> {
    seen.iter().map(|sent| sent.head.split(' ').next().unwrap()).collect()
}

#[test]
fn an_addition_is_one_request() {
    let (cluster, db) = shared();
    let additions = |url: &str| {
        assert_eq!(ok(only(&[url]).with_attempt_timeout(SOON).add("documents", "single", 2)), 2);
        assert_eq!(rondo(["add", "counters/single", "--endpoint", url]).run().expect(0).text(), "1\n");
    };
    assert_eq!(methods(&with_proxy(|sent| sent.forward(&cluster[0]), additions).1), ["POST", "POST"]);
    let status = |version| ok(db.send(&Request::get("/v1/kv/b").header("Rondo-Min-Version", version))).status.as_u16();
    assert_eq!(["", "7", "8", "255", "256", "x"].map(status), [200, 200, 200, 400, 400, 400]);
}

#[test]
fn an_addition_counts_once_in_a_cluster_without_receipts() {
    let held = Cluster::builder(1).env("RONDO_N", 1).env("RONDO_UPGRADE__HOLD", true);
    let cluster = held.env("RONDO_UPGRADE__FOUNDING_VERSION", 7).start();
    cluster.make_linearizable("sums");
    let (node, direct) = (&cluster[0], cluster[0].url(""));
    let (db, add) = (only(&[&direct]), |client: &Client| client.add("sums", "k", 1));
    let twice = |url: &str| {
        let client = only(&[url]).with_attempt_timeout(SOON);
        assert_eq!([ok(add(&client)), ok(add(&client))], [1, 2]);
    };
    assert_eq!(methods(&with_proxy(|sent| sent.forward(node), twice).1), ["POST", "GET", "POST", "GET", "POST"]);
    // The client learns of the version only after an attempt without an answer.
    assert_eq!(with_proxy(|_| page("502 Bad Gateway"), |url| ok(add(&only(&[url, &direct])))).0, 3);

    // The key forgets each first attempt before its retry.
    let lose = losing(node, || drop(ok(db.batch((0..130).map(|_| db.add("sums", "k", 0))))));
    let answer = |sent: &Sent| if sent.head.contains("rondo-min-version") { sent.forward(node) } else { lose(sent) };
    with_proxy(answer, |url| {
        let client = || only(&[url, &direct]).retrying_for(Default::default()).with_attempt_timeout(SOON);
        assert!(wait(add(&client())).unwrap_err().maybe_applied());
        assert!(wait(client().batch([add(&db)])).unwrap_err().maybe_applied());
    });
    assert_eq!(ok(db.get("sums", "k")).json().unwrap(), Some(5));
}
