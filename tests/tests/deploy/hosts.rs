//! What a host does to a node: limits, signals, a stalled log, a replaced binary, other users.

use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rondo_tests::{Cluster, Node, RawClient, binary, eventually, holds, request, rondo};
use rustix::fs::{CWD, Mode, OFlags, mkfifoat};

use rondo_tests::advice::says;

const SOON: Duration = Duration::from_secs(60);

fn single() -> Cluster {
    Cluster::builder(1).env("RONDO_N", 1).env("RONDO_PARTITIONS", 4).env("RONDO_WORKER_THREADS", 1).start()
}

/// Copies a program in another process. A file that this one has open for writing could not be run.
fn install(from: &Path, to: &Path) {
    assert!(Command::new("install").args([from, to]).status().unwrap().success());
}

/// Restarts a node after a command of the shell.
fn restart_after(node: &mut Node, command: &str) {
    let (text, script) = (node.data_dir().with_extension("txt"), node.data_dir().with_extension("sh"));
    fs::write(&text, format!("#!/bin/sh\n{command} && exec '{}' \"$@\"\n", binary().display())).unwrap();
    install(&text, &script);
    node.binary(Some(&script));
    node.restart();
}

#[test]
fn a_node_outlives_sighup_and_a_stalled_reader_of_its_log() {
    let mut cluster = single();
    let fifo = cluster.directory().join("fifo");
    mkfifoat(CWD, &fifo, Mode::RWXU).unwrap();
    let mut pipe =
        File::options().read(true).write(true).custom_flags(OFlags::NONBLOCK.bits() as i32).open(&fifo).unwrap();
    while pipe.write(&[b'x'; 4_096]).is_ok() {}
    let node = &mut cluster[0];
    node.variable("RONDO_LOG__LEVEL", "debug");
    restart_after(node, &format!("exec 2>'{}'", fifo.display()));
    node.hang_up();
    eventually(SOON, "a line about the signal", || {
        let log = node.get("/v1/admin/log").text();
        holds(log.contains("SIGHUP"), || log)
    });
    says(node, "the program that reads the log of n1 has stalled");
    node.object("PUT", "b", "k").body("v").send().expect(204);
    assert!(node.terminate().success());
}

#[test]
fn idle_clients_leave_descriptors_for_the_engine() {
    let mut cluster = single();
    let node = &mut cluster[0];
    node.variable("RONDO_STORAGE__MEMTABLE_BYTES", "1048576");
    node.variable("RONDO_LIMITS__HEAD_TIMEOUT_MS", "120000");
    restart_after(node, "ulimit -n 160");
    let _idle = Vec::from_iter((0..170).map(|_| RawClient::connect(node.client_addr())));
    let put = || request("POST", &node.url("/v1/kv/b")).body(vec![7; 600_000]).try_send();
    eventually(SOON, "new tables", || {
        let (status, page) = (put()?.status, request("GET", &node.url("/metrics")).try_send()?);
        holds((status, page.status) == (201, 200), || format!("{status}, {}", page.status))?;
        holds(rondo_tests::metric_in(&page.text(), "rondo_engine_flushes_total") >= 2.0, || "no flush".into())
    });
    let log = node.log_text();
    assert!(log.contains("clients are limited to 78 connections") && !log.contains("Too many open files"), "{log}");
}

#[test]
fn other_users_read_neither_data_nor_backups_nor_dumps() {
    let mut cluster = single();
    fs::set_permissions(cluster[0].data_dir(), Permissions::from_mode(0o755)).unwrap();
    cluster[0].restart();
    cluster[0].object("PUT", "b", "k").body("private").send().expect(204);
    let path = |name: &str| cluster.directory().join(name).to_str().unwrap().to_owned();
    for arguments in [&["backup", &path("backups")][..], &["dump", "b", "--file", &path("dump")]] {
        rondo(arguments).env("RONDO_ENDPOINT", cluster.endpoints()).run().expect(0);
    }
    for name in ["n1", "n1/addresses.json", "backups", "dump"] {
        assert_eq!(fs::metadata(path(name)).unwrap().permissions().mode() & 0o007, 0, "{name}");
    }
}

#[test]
fn a_removed_node_begins_again_although_its_binary_is_gone() {
    let folder = tempfile::tempdir_in(binary().parent().unwrap()).unwrap();
    let program = folder.path().join("rondo");
    fs::hard_link(binary(), &program).unwrap();
    let mut cluster = Cluster::for_faults(4).env("RONDO_PARTITIONS", 4).binary(&program).start();
    fs::remove_file(&program).unwrap();
    cluster[3].pause();
    eventually(SOON, "the removal of n4", || {
        request("POST", &cluster[0].url("/v1/admin/remove")).body(r#"{"node":"n4"}"#).try_send()?;
        let seen = cluster[0].get("/v1/cluster").json();
        holds(seen["members"][3].is_null() && seen["moving"] == false, || seen.to_string())
    });
    cluster[3].resume();
    eventually(SOON, "a new node", || {
        holds(cluster[3].log_text().contains("declared lost: starting as a new node"), || cluster[3].log_tail())
    });
    assert!(cluster[3].is_running());
}
