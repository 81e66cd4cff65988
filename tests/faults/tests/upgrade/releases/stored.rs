//! What a release has stored opens, whole.

use std::cell::OnceCell;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use rondo_storage::engine::Keyspace;
use rondo_storage::store::DataDirectory;
use rondo_tests::{Cluster, Node, binary, command, copy_directory, request};
use serde_json::Value;

use super::fixture::{FIRST, Fixture, NODES, files_in, now_s, releases};
use super::record::run;
use super::{interrupted, migration, sample, version_7, version_8, version_9, version_10};
use crate::upgrade::cluster_version::wait_for;
use crate::upgrade::rolling::previous;

/// Starts the binary under test on the data directories. The nodes find each other at new addresses.
pub(super) fn start(fixture: &Fixture) -> Cluster {
    start_with(fixture, |_| ())
}

/// Starts the nodes with clocks that show this many seconds after the end of the recording.
fn start_after(fixture: &Fixture, seconds: i64) -> Cluster {
    let (ended, shift) = (fixture.seen["ended_s"].as_i64().unwrap(), OnceCell::new());
    // The test may wait for its turn before the first node starts.
    let cluster = start_with(fixture, |node| node.shift_clock(*shift.get_or_init(|| ended + seconds - now_s())));
    cluster.settled(&[0, 1, 2], "healthy");
    cluster
}

fn start_with(fixture: &Fixture, prepare: impl Fn(&mut Node)) -> Cluster {
    let mut cluster = Cluster::builder(0).bind();
    let secret = cluster.directory().join("secret");
    fs::copy(fixture.path("secret"), &secret).unwrap();
    fs::set_permissions(&secret, Permissions::from_mode(0o600)).unwrap();
    for name in NODES {
        cluster.add_with(|node| {
            node.variable("RONDO_CLUSTER_SECRET_FILE", secret.to_str().unwrap());
            if let Some(region) = version_8::region_of(&fixture.seen, name) {
                node.variable("RONDO_REGION", region);
            }
            copy_directory(&fixture.path(name), node.data_dir());
            prepare(node);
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
        // A running node drops hints and TTLs that are as old as these, so they are looked for in its engine.
        let rows = migration::migrated_rows(&fixture.path("n1"));
        assert_eq!(migration::count(&rows, Keyspace::Hints, ""), sample::hints(&fixture.seen));
        let expiries = rows.keys().filter(|(space, key)| *space == Keyspace::Meta && key.starts_with(b"expiry/"));
        assert_eq!(expiries.filter(|(_, key)| String::from_utf8_lossy(key).contains("lifetimes")).count(), 1);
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

fn with_version_7(ending: &str) -> Vec<Fixture> {
    let all = releases().map(|release| Fixture::unpack(&release, ending));
    let found: Vec<_> = all.filter(|fixture| version_7::is_in(&fixture.seen)).collect();
    assert!(!found.is_empty());
    found
}

fn finish_upgrade(cluster: &Cluster) {
    run(binary(), cluster.directory(), &cluster.endpoints(), "upgrade finish");
    cluster.nodes().iter().for_each(|node| drop(wait_for(node, "finished")));
}

#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs the shim for clocks")]
fn requests_ttls_and_changes_of_a_release_are_remembered_before_and_after_the_version_rises() {
    for (ending, finishes) in [("clean", false), ("killed", true)] {
        for fixture in with_version_7(ending) {
            let cluster = start_after(&fixture, 2);
            if finishes {
                finish_upgrade(&cluster);
            }
            version_7::check_soon(&cluster, &fixture.seen);
            version_7::check_cluster(&cluster, &fixture.seen);
            if version_8::is_in(&fixture.seen) {
                version_8::check_soon(&cluster, binary(), &fixture.seen);
                version_8::check_cluster(&cluster, &fixture.seen);
                version_8::check_equal_hashes(&cluster, &fixture.seen);
            }
            if version_9::is_in(&fixture.seen) {
                version_9::check_soon(&cluster);
                version_9::check_cluster(&cluster, &fixture.seen);
                interrupted::check_cluster(&cluster, &fixture.seen);
                interrupted::check_soon(&cluster, &fixture.seen);
            }
            if version_10::is_in(&fixture.seen) {
                version_10::check_soon(&cluster, &fixture.seen);
                version_10::check_cluster(&cluster);
            }
        }
    }
}

#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs the shim for clocks")]
fn days_later_and_in_the_new_version_only_the_values_with_ttls_are_gone() {
    for fixture in with_version_7("clean") {
        let mut cluster = start_after(&fixture, 3 * 86_400);
        finish_upgrade(&cluster);
        version_7::check_expired(&cluster[2]);
        if version_8::is_in(&fixture.seen) {
            version_8::check_expired(&cluster, binary(), &fixture.seen);
        }
        sample::check_cluster(&mut cluster, &fixture.seen);
    }
}

#[test]
fn encrypted_backups_are_restored_with_their_tokens() {
    for fixture in with_version_7("clean") {
        run(binary(), &fixture.path(""), "", "config secret other-secret");
        let secret = fixture.path("other-secret");
        let mut cluster =
            Cluster::builder(1).env("RONDO_N", 1).env("RONDO_CLUSTER_SECRET_FILE", secret.display()).start();
        run(binary(), &fixture.path(""), &cluster.endpoints(), "restore encrypted --identity backup.key --tokens");
        sample::check_content(&cluster[0], &fixture.seen);
        cluster[0].variable("RONDO_REQUIRE_TOKENS", "true");
        cluster[0].restart();
        version_7::check_tokens(&cluster[0], &fixture.seen);
        if version_10::is_in(&fixture.seen) {
            version_10::check_token(&cluster[0], &fixture.seen);
        }
    }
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
        let mut backup = command(binary());
        backup.args(["backup", "backups", "--since", "latest", "--keep", "1", "--endpoint", &upgraded.endpoints()]);
        // The command refuses a clock that is behind the recorded backups, so it gets one in the year 2096.
        if cfg!(has = "shims") {
            fs::write(fixture.path("clock"), (4_000_000_000 - now_s()).to_ne_bytes()).unwrap();
            backup.env("LD_PRELOAD", rondo_tests::CLOCK_SHIM).env("CLOCK_SHIFT", fixture.path("clock"));
        }
        let made = backup.current_dir(fixture.path("")).output().unwrap();
        assert!(made.status.success() && String::from_utf8_lossy(&made.stdout).contains("builds on"), "{made:?}");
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
        let mut cluster = sample::cluster_of(&first, dir.path(), None);
        let seen = sample::write(&cluster, &first);
        sample::end(&mut cluster, &seen, ending);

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

#[test]
#[ignore = "needs the binary of the previous release: make upgrade"]
fn manual_the_previous_release_opens_what_this_one_writes_until_the_version_rises() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = sample::cluster_of(&previous(), dir.path(), None);
    for index in [0, 2] {
        cluster[index].binary(None);
        cluster[index].restart();
    }
    cluster.settled(&[0, 1, 2], "healthy");
    let mut seen = sample::write(&cluster, binary());
    sample::end(&mut cluster, &seen, "clean");
    if version_9::is_in(&seen) {
        interrupted::write(&mut cluster, &mut seen);
    }
    cluster.nodes_mut().iter_mut().for_each(|node| node.binary(Some(&previous())));
    cluster.start_missing();
    sample::check_cluster(&mut cluster, &seen);
    cluster[0].variable("RONDO_REQUIRE_TOKENS", "false");
    cluster[0].restart();
    cluster.settled(&[0, 1, 2], "healthy");
    version_7::check_soon(&cluster, &seen);
    if version_8::is_in(&seen) {
        version_8::check_soon(&cluster, &previous(), &seen);
    }
    if version_9::is_in(&seen) {
        version_9::check_soon(&cluster);
        interrupted::check_soon(&cluster, &seen);
    }
    if version_10::is_in(&seen) {
        version_10::check_soon(&cluster, &seen);
    }
}
