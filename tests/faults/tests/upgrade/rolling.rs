//! A rolling upgrade: nodes of two releases form one cluster, and no client notices.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::path::{Path, PathBuf};
use std::time::Duration;

use rondo_ring::ClusterVersion;
use rondo_tests::{Cluster, Load, Node, command, copy_directory, eventually, holds};

use super::cluster_version::{PATIENCE, SETTLE, run, wait_for};

/// Requests while a part of the nodes has the new release.
const REQUESTS: usize = 300;
const KEYS: usize = 500;
const MOVED: Duration = Duration::from_secs(120);

/// The release from which the cluster rolls. `make upgrade` runs these tests once with each that can.
pub(super) fn previous() -> PathBuf {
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
fn manual_a_rolling_upgrade_and_the_way_back_fail_no_request() {
    let mut cluster = Cluster::for_faults(3).binary(&previous()).start();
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
fn manual_partitions_move_between_the_releases() {
    let mut cluster = Cluster::for_faults(3)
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
            let replicas = members.iter().filter(|member| member["owned_partitions"].as_u64() > Some(0)).count();
            holds(replicas == cluster.nodes().len(), || format!("{members:?}"))
        });
        cluster.check_holders("b", KEYS);
    }
    // The previous release opens the files in which this one has stored its copies.
    replace_binary(&mut cluster, 3, Some(&previous()));
    cluster.check_holders("b", KEYS);
}

fn wait_for_log(node: &Node, text: &str) {
    eventually(PATIENCE, text, || holds(node.log_text().contains(text), || node.log_tail()));
}

#[test]
#[ignore = "needs the binary of the previous release: make upgrade"]
fn manual_the_way_back_is_held_open_and_then_closed() {
    let mut cluster = Cluster::for_faults(3).binary(&previous()).start();
    if cluster[0].get("/v1/cluster").json()["upgrade"].is_null() {
        run(&cluster[0], "upgrade hold").expect(1).says(&["earlier release"]);
    }
    let mut written = replace_binary(&mut cluster, 0, None);
    run(&cluster[0], "upgrade hold").expect(0);
    run(&cluster[0], "upgrade finish").expect(6).says(&["n2 runs an earlier release", "n3 runs an earlier release"]);
    for (index, binary) in [(1, None), (2, None), (0, Some(previous())), (0, None)] {
        cluster[index].variable(SETTLE, if binary.is_none() { "0" } else { "" });
        written.extend(replace_binary(&mut cluster, index, binary.as_deref()));
    }
    let (directory, copy) = (cluster[2].data_dir().to_owned(), cluster.directory().join("copy"));
    cluster[2].terminate();
    copy_directory(&directory, &copy);
    cluster[2].restart();
    wait_for(&cluster[1], "held");
    run(&cluster[1], "upgrade finish").expect(0);

    cluster[2].terminate();
    let mut old = command(&previous());
    old.args(["server", "--bootstrap-expect", "1", "--client-addr", "127.0.0.1:0", "--peer-addr", "127.0.0.1:0"]);
    let refused = old.arg("--data-dir").arg(&directory).output().unwrap();
    let cause = format!("has format {}", ClusterVersion::HIGHEST.directory_format());
    assert!(String::from_utf8_lossy(&refused.stderr).contains(&cause), "{refused:?}");
    assert_eq!(refused.status.code(), Some(1));
    cluster[2].restart();

    let joining = cluster.add_with(|node| node.binary(Some(&previous())));
    wait_for_log(joining, "release is too old");
    assert!(joining.get("/readyz").expect(503).text().contains("release is too old"));

    cluster[2].terminate();
    std::fs::remove_dir_all(&directory).and_then(|()| std::fs::rename(&copy, &directory)).unwrap();
    cluster[2].variable(SETTLE, "");
    cluster[2].binary(Some(&previous()));
    cluster[2].start();
    wait_for_log(&cluster[2], "different versions of the peer protocol");
    cluster[2].get("/readyz").expect(503);
    for index in [2, 3] {
        cluster[index].binary(None);
        cluster[index].restart();
        wait_for(&cluster[index], "finished");
    }
    for key in written {
        assert_eq!(cluster[2].object("GET", "upgrade", &key).r(2).send().expect(200).text(), key);
    }
}

#[test]
#[ignore = "needs the binary of the previous release: make upgrade"]
fn manual_two_releases_found_a_cluster_let_a_member_leave_and_recover() {
    let mut cluster = Cluster::for_faults(2).expect(5).binary(&previous()).env("RONDO_PARTITIONS", 16).bind();
    (0..3).for_each(|_| _ = cluster.add(&["--bootstrap-expect", "5"]));
    cluster.start_missing();
    cluster.still();
    cluster[0].object("PUT", "b", "k").w("all").body("v").send().expect(204);
    run(&cluster[0], "leave n5").expect(0);
    assert!(cluster[4].wait_end_within(MOVED).success());
    [1, 3].into_iter().for_each(|index| cluster[index].kill());
    cluster.settled(&[0, 2], "unavailable");
    run(&cluster[2], "recover --lost n2,n4 --yes").expect(0);
    cluster.still();
    assert_eq!(wait_for(&cluster[2], "waiting")["waiting_for"][0], "n1 runs an earlier release");
    cluster[0].binary(None);
    cluster[0].restart();
    run(&cluster[0], "upgrade finish").expect(0);
    assert_eq!(cluster[0].object("GET", "b", "k").send().expect(200).text(), "v");
}

#[test]
#[ignore = "needs the binary of the first release: make upgrade"]
fn manual_the_first_release_is_upgraded_with_all_nodes_stopped() {
    let first = PathBuf::from(std::env::var_os("RONDO_FIRST_BINARY").unwrap());
    let mut cluster = Cluster::for_faults(3).binary(&first).start();
    let load = Load::start(&[cluster[0].client_addr()], "upgrade", 4);
    load.wait_for(REQUESTS);
    let written = load.stop().written;
    cluster[0].terminate();
    cluster[0].binary(None);
    cluster[0].start();
    cluster.nodes().iter().for_each(|node| wait_for_log(node, "versions of the peer protocol"));
    for node in cluster.nodes_mut() {
        node.kill();
        node.binary(None);
    }
    cluster.start_missing();
    run(&cluster[0], "upgrade finish").expect(0);
    for key in written {
        assert_eq!(cluster[0].object("GET", "upgrade", &key).r(2).send().expect(200).text(), key);
    }
}
