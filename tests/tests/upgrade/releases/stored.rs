//! What a release has stored opens, whole.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use rondo_storage::engine::Keyspace;
use rondo_storage::store::DataDirectory;
use rondo_tests::{Cluster, binary, copy_directory, request};
use serde_json::Value;

use super::fixture::{FIRST, Fixture, NODES, files_in, releases};
use super::record::run;
use super::{migration, sample};

/// Starts the binary under test on the data directories. The nodes find each other at new addresses.
pub(super) fn start(fixture: &Fixture) -> Cluster {
    let mut cluster = Cluster::builder(0).bind();
    let secret = cluster.directory().join("secret");
    fs::copy(fixture.path("secret"), &secret).unwrap();
    fs::set_permissions(&secret, Permissions::from_mode(0o600)).unwrap();
    for name in NODES {
        cluster.add_with(|node| {
            node.variable("RONDO_CLUSTER_SECRET_FILE", secret.to_str().unwrap());
            copy_directory(&fixture.path(name), node.data_dir());
        });
    }
    cluster.start_missing();
    cluster
}

/// Three nodes of the binary under test in the lowest cluster version, with which it founds no cluster by itself.
pub(crate) fn cluster_of_version_6() -> Cluster {
    let fixture = Fixture::unpack("f0c303f", "clean");
    // If this machine's clock were behind the recorded entries, the members would refuse each other's changes.
    for name in NODES {
        let directory = DataDirectory::open(&fixture.path(name)).unwrap();
        let mut entries: Vec<Value> = directory.get_record("buckets.json").unwrap().unwrap();
        entries.iter_mut().for_each(|entry| entry["version"]["time_us"] = 1.into());
        directory.put_record("buckets.json", &entries).unwrap();
    }
    let cluster = start(&fixture);
    cluster.settled(&[0, 1, 2], "healthy");
    cluster
}

fn data_directories_open(ending: &str) {
    for release in releases() {
        let fixture = Fixture::unpack(&release, ending);
        sample::check_cluster(&mut start(&fixture), &fixture.seen);
        // A running node drops hints and lifetimes that are as old as these, so they are looked for in its engine.
        let rows = migration::migrated_rows(&fixture.path("n1"));
        assert_eq!(migration::count(&rows, Keyspace::Hints, ""), sample::HINTS);
        assert_eq!(migration::count(&rows, Keyspace::Meta, "expiry/"), 1);
    }
}

#[test]
fn data_directories_open_after_a_clean_stop() {
    data_directories_open("clean");
}

#[test]
fn data_directories_open_after_a_kill() {
    data_directories_open("killed");
}

/// The first release has neither backups nor dumps.
fn copies() -> impl Iterator<Item = (Fixture, Cluster)> {
    let with_empty_node =
        |release: String| (Fixture::unpack(&release, "clean"), Cluster::builder(1).env("RONDO_N", 1).start());
    releases().filter(|release| release != FIRST).map(with_empty_node)
}

#[test]
fn backups_are_restored() {
    for (fixture, cluster) in copies() {
        let rondo = |line| run(binary(), &fixture.path(""), &cluster.endpoints(), line);
        rondo("backup verify backups");
        rondo("restore backups");
        sample::check_content(&cluster[0], &fixture.seen);
        assert_eq!(rondo("get odd/later"), "increment");
    }
}

#[test]
fn backups_take_increments() {
    for (fixture, empty) in copies() {
        let upgraded = start(&fixture);
        let rondo = |on: &Cluster, line| run(binary(), &fixture.path(""), &on.endpoints(), line);
        rondo(&upgraded, "put odd/later upgraded");
        assert!(rondo(&upgraded, "backup backups --since latest --keep 1").contains("builds on"));
        rondo(&empty, "restore backups");
        sample::check_content(&empty[0], &fixture.seen);
        assert_eq!(rondo(&empty, "get odd/later"), "upgraded");
    }
}

#[test]
fn dumps_are_loaded() {
    for (fixture, cluster) in copies() {
        for (bucket, properties) in fixture.seen["properties"].as_object().unwrap() {
            request("PUT", &cluster[0].url(&format!("/v1/buckets/{bucket}")))
                .body(properties.to_string())
                .send()
                .expect(200);
        }
        for dump in files_in(&fixture.path("dumps")) {
            rondo_tests::rondo(["load", dump.to_str().unwrap(), "--endpoint", &cluster.endpoints()]).run().expect(0);
        }
        sample::check_content(&cluster[0], &fixture.seen);
    }
}

#[test]
#[ignore = "needs the binary of 167efcc in RONDO_FIRST_BINARY: make upgrade"]
fn manual_a_cluster_of_the_first_release_is_migrated_and_that_release_then_refuses_it() {
    let first = PathBuf::from(std::env::var_os("RONDO_FIRST_BINARY").expect("RONDO_FIRST_BINARY names the binary"));
    for ending in ["clean", "killed"] {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = sample::cluster_of(&first, dir.path());
        let seen = sample::write(&cluster);
        sample::end(&mut cluster, ending);

        let rows = migration::migrated_rows(cluster[0].data_dir());
        let refused =
            migration::spawn(&first, cluster[0].data_dir(), [], &dir.path().join("log")).wait(sample::PATIENCE);
        assert_eq!(refused.code(), Some(1));
        assert!(migration::migrated_rows(cluster[0].data_dir()) == rows);

        cluster.nodes_mut().iter_mut().for_each(|node| node.binary(None));
        cluster.start_missing();
        sample::check_cluster(&mut cluster, &seen);
    }
}
