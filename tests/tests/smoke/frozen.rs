//! A node that gets no CPU time for a while, as on an overloaded machine.

use std::time::Duration;

use rondo_tests::{Cluster, RawClient, for_a_while};

use crate::{read_keys, write_keys};

/// J5. With the default timeouts, these requests get 503 after two seconds.
#[test]
fn with_longer_timeouts_requests_wait_for_a_frozen_replica() {
    let cluster = Cluster::start(3);
    write_keys(&cluster[0], "before", "all");
    cluster[2].pause();
    std::thread::scope(|scope| {
        // The first node has connections to the frozen one, and the second must open them. Later requests find it suspect.
        for node in [&cluster[0], &cluster[1], &cluster[0]] {
            scope.spawn(|| node.object("PUT", "b", "k").w("all").body("v").send().expect(204));
            scope.spawn(|| read_keys(node, "before", "all"));
            for_a_while(Duration::from_secs(3), "the default timeouts pass");
        }
        cluster[2].resume();
    });
}

#[test]
fn a_request_that_arrives_during_a_freeze_is_answered_although_its_timeout_has_passed() {
    const TIMEOUT: Duration = Duration::from_secs(10);
    const GET: &str = "GET /livez HTTP/1.1\r\nHost: x\r\n\r\n";
    const PUT: &str = "PUT /v1/kv/b/k HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nExpect: 100-continue\r\n\r\n";
    let cluster = Cluster::builder(1)
        .env("RONDO_LIMITS__HEAD_TIMEOUT_MS", TIMEOUT.as_millis())
        .env("RONDO_LIMITS__IDLE_MS", TIMEOUT.as_millis())
        .env("RONDO_LIMITS__BODY_STALL_MS", TIMEOUT.as_millis())
        .start();
    let node = &cluster[0];
    let [mut unused, mut idle, mut uploading] = [node.client_addr(); 3].map(RawClient::connect);
    assert_eq!(idle.send(GET).answer().unwrap().status, 200);
    assert_eq!(uploading.send(PUT).answer().unwrap().status, 100);
    for_a_while(TIMEOUT / 50, "the workers go to sleep");

    node.pause();
    unused.send(GET);
    idle.send(GET);
    uploading.send("v");
    for_a_while(TIMEOUT + Duration::from_secs(1), "the timeouts pass");
    node.resume();

    let statuses = [unused, idle, uploading].map(|mut client| client.answer().map(|answer| answer.status));
    assert_eq!(statuses, [Some(200), Some(200), Some(204)]);
}
