//! Words of the first release that have no other meaning today.

use rondo_tests::{Cluster, rondo};

use super::fixture::{FIRST, folder};

#[test]
fn with_a_flag_for_the_bucket_the_first_argument_is_the_whole_key() {
    let cluster = Cluster::builder(1).env("RONDO_N", 1).start();
    let run = |line: &str| rondo(line.split(' ')).env("RONDO_ENDPOINT", cluster.endpoints()).stdin("piped").run();
    run("put a/k red --bucket b").expect(0);
    run("put --bucket b k").expect(0);
    assert_eq!(["get b/a/k", "get a/k --bucket b", "get b k"].map(|line| run(line).text()), ["red", "red", "piped"]);
    run("del b k --bucket b").expect(2).says(&["\"k\" is one argument too many: with --bucket"]);
    run("put b k v --bucket b").expect(2).says(&["\"v\" is one argument too many"]);
    run("del k --bucket=").expect(2).says(&["the bucket is empty"]);
    run("del k --bucket b").expect(0);
    run("get b/k").expect(5);
}

#[test]
fn a_retired_setting_is_accepted_with_a_notice() {
    const NOTICE: &str = "storage.open_tables no longer has any effect";
    let check = || rondo(["config", "check"]);
    check().env("RONDO_CONFIG", folder(FIRST).join("rondo.toml")).run().expect(0).says(&["rondo.toml:", NOTICE]);
    check().env("RONDO_STORAGE__OPEN_TABLE", "64").run().expect(1);
    let log = Cluster::builder(1).env("RONDO_STORAGE__OPEN_TABLES", 64).bind()[0].log_text();
    assert!(log.contains(&format!("RONDO_STORAGE__OPEN_TABLES: {NOTICE}")), "{log}");
}
