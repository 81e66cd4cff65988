//! Data survives crashes, the loss of a disk, and the loss of the cluster.

use rondo_tests::{Cluster, Node, eventually, holds};

use crate::{SOON, read_keys, run, stores_keys, write_keys};

#[test]
fn more_data_than_fits_into_the_memtables_survives_a_crash_of_all_nodes() {
    const VALUES: usize = 300;
    let value = |number: usize| format!("{number:010}").repeat(1_000);
    let mut cluster = Cluster::builder(3).env("RONDO_STORAGE__MEMTABLE_BYTES", 512 << 10).start();
    for number in 0..VALUES {
        cluster[number % 3].object("PUT", "b", &number.to_string()).body(value(number)).send().expect(204);
    }
    eventually(SOON, "a flush", || holds(cluster[0].metric("rondo_engine_flushes_total") > 0.0, String::new));

    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    cluster.start_missing();
    cluster.settled(&[0, 1, 2], "healthy");
    for number in 0..VALUES {
        assert_eq!(cluster[2].object("GET", "b", &number.to_string()).send().expect(200).text(), value(number));
    }
}

#[test]
fn a_node_that_lost_its_data_is_refilled() {
    let mut cluster = Cluster::start(3);
    write_keys(&cluster[0], "b", "all");
    cluster[2].kill();
    std::fs::remove_dir_all(cluster[2].data_dir().join("engine")).unwrap();
    cluster[2].restart();
    eventually(SOON, "the refill", || stores_keys(&cluster[2], "b"));
}

#[test]
fn a_backup_is_restored_into_another_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let backups = directory.path().to_str().unwrap();
    let lost = Cluster::start(3);
    write_keys(&lost[0], "b", "quorum");
    run(&lost[0], &["backup", backups]);
    drop(lost);

    let new = Cluster::start(3);
    run(&new[0], &["restore", backups]);
    read_keys(&new[1], "b", "quorum");
}
