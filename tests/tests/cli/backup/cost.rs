//! A backup costs what has changed, and still finds damage.

use std::fs::{self, File};
use std::path::Path;

use rondo_tests::Cluster;

use super::{backup, dump, fill, last_folder, listed, put, restore, rows_file, single, small, spoil};

const SCHEDULED: [&str; 4] = ["--since", "latest", "--keep", "2"];

/// Damages a file as a disk does: its size and its time stay.
fn rot(file: &Path) {
    let time = fs::metadata(file).unwrap().modified().unwrap();
    spoil(file);
    File::open(file).unwrap().set_modified(time).unwrap();
}

#[test]
fn files_and_rounds_follow_the_data_and_not_the_partitions() {
    let cluster = Cluster::builder(4).env("RONDO_PARTITIONS", 1_024).start();
    let folder = cluster.directory().join("backups");
    fill(&cluster[0], "b", 6, 10);
    let rounds = || cluster.nodes().iter().map(|node| node.metric("rondo_repair_exchanges_total")).sum::<f64>();
    let before = rounds();
    backup(&cluster, &folder, &[]).expect(0);
    // Anti-entropy has rounds of its own meanwhile.
    assert!(rounds() - before < 512.0, "{} rounds", rounds() - before);
    assert_eq!(fs::read_dir(last_folder(&folder)).unwrap().count(), 6);
    assert_eq!(listed(&folder)[0]["keys"], 6);
}

#[test]
fn a_backup_that_shares_partitions_comes_back_whole_after_a_prune() {
    let ((cluster, folder), other) = (single(), small(1).start());
    fill(&cluster[0], "b", 200, 5_000);
    backup(&cluster, &folder, &SCHEDULED).expect(0);
    cluster[0].object("DELETE", "b", "k00008").send().expect(204);
    put(&cluster, "c/new", "new");
    (0..4).for_each(|_| drop(backup(&cluster, &folder, &SCHEDULED).expect(0)));
    assert_eq!(listed(&folder).last().unwrap()["keys"], 200);
    restore(&other, &folder, &["--key", "b/k00007"]).expect(0);
    restore(&other, &folder, &[]).expect(0);
    assert_eq!(["b", "c"].map(|bucket| dump(&other[0], bucket)), ["b", "c"].map(|bucket| dump(&cluster[0], bucket)));
}

#[test]
fn the_runs_find_silent_damage_in_turn_or_at_once_after_a_full_check() {
    let (cluster, folder) = single();
    fill(&cluster[0], "b", 150, 5_000);
    let begins_anew = || backup(&cluster, &folder, &SCHEDULED).expect(0).stderr.contains("copies everything");
    assert!(begins_anew());
    rot(&rows_file(&last_folder(&folder)));
    assert!((0..8).any(|_| begins_anew()), "each run reads at least one of the eight files");
    rot(&rows_file(&last_folder(&folder)));
    assert_eq!(listed(&folder).last().unwrap()["state"], "damaged");
    assert!(begins_anew());
    spoil(&folder.join(".ledger"));
    assert!(!begins_anew(), "the ledger is no part of a backup");
}
