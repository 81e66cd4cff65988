//! A rolling upgrade: nodes of two releases form one cluster, and no client notices.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::path::{Path, PathBuf};
use std::time::Duration;

use rondo_tests::{Cluster, Load, Node, eventually, holds};

/// Requests while a part of the nodes has the new release.
const REQUESTS: usize = 300;
const KEYS: usize = 500;
const MOVED: Duration = Duration::from_secs(120);

fn previous() -> PathBuf {
    std::env::var_os("RONDO_PREVIOUS_BINARY").unwrap().into()
}

/// Starts a node again with another binary, or with that of this release. Returns the keys that were written meanwhile.
fn replace_binary(cluster: &mut Cluster, index: usize, binary: Option<&Path>) -> Vec<String> {
    // Clients use the other nodes meanwhile, as they do when a node announces that it stops.
    let mut others: Vec<_> = cluster.nodes().iter().map(Node::client_addr).collect();
    others.remove(index);
    let load = Load::start(&others, "upgrade", 4);
    load.wait_for(REQUESTS);
    let ended = cluster[index].terminate();
    assert!(ended.success(), "{ended}\n{}", cluster[index].log_tail());
    cluster[index].binary(binary);
    cluster[index].start();
    cluster[index].wait_ready();
    load.wait_for(REQUESTS);
    let seen = load.stop();
    assert_eq!(seen.failures, Vec::<String>::new(), "while n{} got {binary:?}", index + 1);
    seen.written
}

#[test]
#[ignore = "needs the binary of the previous release: make upgrade"]
fn a_rolling_upgrade_and_the_way_back_fail_no_request() {
    let mut cluster = Cluster::builder(3).binary(&previous()).start();
    for binary in [None, Some(previous())] {
        let written: Vec<_> = (0..3).flat_map(|index| replace_binary(&mut cluster, index, binary.as_deref())).collect();
        cluster.settled(&[0, 1, 2], "healthy");
        for key in written {
            assert_eq!(cluster[0].object("GET", "upgrade", &key).r(2).send().expect(200).text(), key);
        }
    }
}

/// Each release copies from the other one. Anti-entropy is delayed, because it would make up for a copy that fails.
#[test]
#[ignore = "needs the binary of the previous release: make upgrade"]
fn partitions_move_between_the_releases() {
    let mut cluster = Cluster::builder(3)
        .binary(&previous())
        .env("RONDO_STORAGE__MEMTABLE_BYTES", 128 << 10)
        .env("RONDO_ANTI_ENTROPY__CONFIRM_AFTER_MS", 60_000)
        .start();
    for key in 0..KEYS {
        cluster[0].object("PUT", "b", &key.to_string()).w("all").body(vec![7; 8 << 10]).send().expect(204);
    }
    for binary in [None, Some(previous())] {
        cluster.add_with(|node| node.binary(binary.as_deref())).wait_ready();
        eventually(MOVED, "a share for the new node", || {
            let members = cluster[0].get("/v1/cluster").json()["members"].as_array().unwrap().clone();
            let owners = members.iter().filter(|member| member["owned_partitions"].as_u64() > Some(0)).count();
            holds(owners == cluster.nodes().len(), || format!("{members:?}"))
        });
        cluster.check_holders("b", KEYS);
    }
    // The previous release opens the files in which this one has stored its copies.
    replace_binary(&mut cluster, 3, Some(&previous()));
    cluster.check_holders("b", KEYS);
}
