//! A node joins on a disk that fails once. Without clients its copies bypass the commit log, so only a flush brings them to
//! the disk. Anti-entropy is delayed, because it would repair a copy that was reported as complete too early.

use std::time::Duration;

use rondo_tests::{Cluster, Disk, eventually, holds};

const KEYS: usize = 600;
const VALUE_BYTES: usize = 8 << 10;
const JOINED: Duration = Duration::from_secs(120);

/// `plan`: the faults of the fourth node's disk.
fn joins_with(plan: &str) {
    rondo_tests::heavy();
    let mut cluster = Cluster::for_faults(3)
        .env("RONDO_STORAGE__MEMTABLE_BYTES", 128 << 10)
        .env("RONDO_STORAGE__TABLE_BYTES", 128 << 10)
        .env("RONDO_ANTI_ENTROPY__CONFIRM_AFTER_MS", 60_000)
        .start();
    for key in 0..KEYS {
        cluster[0].object("PUT", "b", &key.to_string()).w("all").body(vec![7; VALUE_BYTES]).send().expect(204);
    }
    let disk = Disk::with_plan(plan);
    cluster.add_with(|node| node.disk(&disk));
    eventually(JOINED, "the fault", || holds(disk.counters().met > 0, String::new));
    if plan.starts_with("kill") {
        cluster[3].wait_end();
        cluster[3].variable("DISK_PLAN", "");
        cluster[3].start();
    }
    cluster[3].wait_ready();
    cluster.still();

    // The next start needs neither more nor less than what is in the tables and the log.
    cluster[3].kill();
    cluster[3].variable("DISK_PLAN", "");
    cluster[3].start();
    cluster[3].wait_ready();
    cluster.check_holders("b", KEYS);
}

#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn a_node_is_killed_during_a_flush_of_copies() {
    joins_with("kill-after 9 engine-flush write *");
}

#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn the_sync_of_a_table_fails_during_a_flush_of_copies() {
    joins_with("eio 9 engine-flush fsync *tables/*");
}

#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn the_disk_is_full_for_a_while() {
    joins_with("enospc-2s 9 engine-flush write *");
}

#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn a_node_is_killed_while_tables_of_copies_move_to_the_next_level() {
    joins_with("kill-after 2 engine-compact write *manifest*");
}
