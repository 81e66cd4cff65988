//! Failure detection, scaling, and replication between data centres.

use std::time::Duration;

use rondo_tests::{Cluster, Load, eventually};

use crate::{KEYS, SOON, read_keys, run, stores_keys, write_keys};

/// It makes no request for a key, so a node that is wrongly declared down for a moment does no harm.
#[test]
fn gossip_reports_a_dead_node_and_its_return() {
    let builder = Cluster::builder(3).env("RONDO_GOSSIP__SUSPICION_MIN_MS", 2_000);
    let mut cluster = builder.env("RONDO_GOSSIP__SUSPICION_MAX_MS", 3_000).start();
    cluster.settled(&[0, 1, 2], "healthy");
    cluster[2].kill();
    cluster.settled(&[0, 1], "degraded");
    cluster[2].restart();
    cluster.settled(&[0, 1, 2], "healthy");
}

#[test]
fn a_cluster_grows_and_shrinks_without_a_failed_request() {
    let mut cluster = Cluster::start(3);
    write_keys(&cluster[0], "b", "all");
    let load = Load::start(&[cluster[0].client_addr(), cluster[1].client_addr()], "load", 1);
    load.wait_for(10);

    cluster.add(&[]).wait_ready();
    cluster.check_holders("b", KEYS);
    run(&cluster[0], &["leave", "n3"]);
    assert!(cluster[2].wait_end_within(SOON).success());

    assert_eq!(load.stop().failures, [""; 0]);
    stores_keys(&cluster[3], "b").unwrap();
}

#[test]
fn two_regions_take_writes_during_a_partition_and_exchange_them_afterwards() {
    let regions = ["eu", "eu", "eu", "us", "us", "us"];
    let builder = Cluster::builder(6).env("RONDO_N", 6).regions(&regions);
    let cluster = builder.apart(&regions, Duration::from_millis(30)).start();
    cluster.still();
    let eu = &cluster[0];
    let us = &cluster[3];
    write_keys(eu, "before", "each-quorum");

    cluster.relay().cut("us");
    read_keys(us, "before", "local-quorum");
    write_keys(eu, "from-eu", "local-quorum");
    write_keys(us, "from-us", "local-quorum");
    assert!(stores_keys(us, "from-eu").is_err(), "the regions are still connected");

    cluster.relay().heal();
    eventually(SOON, "replication to us", || stores_keys(us, "from-eu"));
    eventually(SOON, "replication to eu", || stores_keys(eu, "from-us"));
}
