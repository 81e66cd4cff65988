//! A node starts with a wrong clock while another member is down, so one clock stands against one.

use std::time::Duration;

use rondo_tests::{Cluster, Node, eventually, holds, request};

use rondo_tests::advice::{all_right, says};

const SOON: Duration = Duration::from_secs(60);
const KEYS: usize = 12;

/// Creates locks, values and documents for half an hour, and expects this status for each.
fn create(node: &Node, set: &str, status: u16) {
    for (bucket, key) in ["locks", "plain", "carts"].iter().flat_map(|it| (0..KEYS).map(move |key| (it, key))) {
        let url = node.url(&format!("/v1/kv/{bucket}/{set}{key}?ttl=30m"));
        let answer = eventually(SOON, "an answer", || {
            let put = request("PUT", &url).header("If-None-Match", "*").header("Content-Type", "application/json");
            let put = put.header("Idempotency-Key", format!("{}-{status}", node.name())).body("{}").try_send()?;
            holds(put.status < 500, || put.text()).map(|()| put)
        });
        answer.expect(status);
    }
}

/// Stops these nodes, and starts all but n2 again, n3 with a wrong clock. `meanwhile` runs before n2 is back.
fn no_ttl_ends_early(stopped: &[usize], shift_s: i64, meanwhile: impl Fn(&Node)) {
    let mut cluster = Cluster::for_faults(3).start();
    cluster.make_linearizable("locks");
    cluster[0].set_bucket("carts", &serde_json::json!({"conflict": "merge"})).expect(200);
    create(&cluster[0], "before", 204);
    stopped.iter().for_each(|&node| cluster[node].kill());
    cluster[2].shift_clock(shift_s);
    stopped.iter().filter(|&&node| node != 1).for_each(|&node| cluster[node].start());
    [0, 2].into_iter().for_each(|node| cluster[node].wait_ready());
    create(&cluster[2], "before", 412);
    create(&cluster[2], "meanwhile", 204);
    meanwhile(&cluster[0]);
    cluster[2].shift_clock(0);
    cluster.start_missing();
    all_right(&cluster[1]);
    create(&cluster[1], "meanwhile", 412);
}

#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn a_clock_that_has_just_started_follows_the_confirmed_time() {
    no_ttl_ends_early(&[1, 2], -3_600, |node| says(node, "s behind the other members"));
}

#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn without_a_confirmed_time_no_ttl_ends_early() {
    for shift_s in [-3_600, 3_600] {
        no_ttl_ends_early(&[0, 1, 2], shift_s, |node| says(node, "the clock of"));
    }
}
