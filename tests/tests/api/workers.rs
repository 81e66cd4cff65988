//! The threads and pages of a node's process.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::time::Duration;

use rondo_tests::{Builder, Cluster, RawClient, eventually, holds};

/// Fills a batch to another node.
const LARGE_BYTES: usize = 4 << 20;

#[test]
fn open_connections_are_served_after_the_load_has_moved_them() {
    let builder = Cluster::builder(2).env("RONDO_N", 2).env("RONDO_WORKER_THREADS", 2);
    let cluster = builder.env("RONDO_LOG__LEVEL", "info,rondo::workers=debug").start();
    let node = &cluster[0];
    let mut clients = [(); 4].map(|()| RawClient::connect(node.client_addr()));
    let mut put_on_each = || {
        for (key, client) in clients.iter_mut().enumerate() {
            let request = format!("PUT /v1/kv/b/{key}?w=2 HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nv");
            client.try_send(request).unwrap();
            assert_eq!(client.answer().unwrap().status, 204);
        }
    };
    put_on_each();
    eventually(Duration::from_secs(60), "full batches spread the connections", || {
        node.object("PUT", "b", "large").body(vec![0; LARGE_BYTES]).send();
        holds(node.log_text().contains("in_use=2"), || "one worker serves all connections".into())
    });
    put_on_each();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux has this switch")]
fn huge_pages_are_off_unless_the_allocators_variable_allows_them() {
    let start = |builder: Builder| builder.start()[0].may_have_huge_pages();
    let are_offered = std::fs::read_to_string("/proc/self/status").unwrap().contains("THP_enabled:\t1");
    assert!(!start(Cluster::builder(1)));
    assert_eq!(start(Cluster::builder(1).env("MIMALLOC_ALLOW_THP", 1)), are_offered);
}
