//! No slip of an operator makes two clusters of one (G3), or lets a copy take the place of a member (G11).

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs;
use std::time::Duration;

use rondo_tests::{Child, Cluster, Node, binary, command, copy_directory, eventually, holds, request, rondo};
use serde_json::Value;

fn cluster_id(node: &Node) -> Value {
    node.get("/v1/cluster").expect(200).json()["cluster_id"].clone()
}

#[track_caller]
fn waits_for(node: &Node, what: &str) {
    eventually(Duration::from_secs(60), what, || {
        let reason = request("GET", &node.url("/readyz?verbose")).try_send()?.text();
        holds(reason.contains(what), || reason)
    });
}

#[test]
fn a_single_initial_member_founds_once_and_keeps_its_only_copies() {
    let mut cluster = Cluster::for_faults(1).env("RONDO_N", 1).env("RONDO_PARTITIONS", 16).start();
    let id = cluster_id(&cluster[0]);
    let keys = || (0..40).map(|key| key.to_string());
    keys().for_each(|key| _ = cluster[0].object("PUT", "b", &key).body("v").send().expect(204));
    cluster[0].kill();
    for _ in 0..2 {
        waits_for(cluster.add(&["--bootstrap-expect", "1"]), "a response from the seed");
    }
    cluster.start_missing();
    cluster.still();
    assert!(cluster.nodes().iter().all(|node| cluster_id(node) == id));

    // The founder has no seeds, and starts before its volume is mounted.
    let volume = cluster.directory().join("volume");
    cluster[0].terminate();
    fs::rename(cluster[0].data_dir(), &volume).unwrap();
    cluster[0].start();
    waits_for(&cluster[0], "rondo recover");
    cluster[0].kill();
    fs::remove_dir_all(cluster[0].data_dir()).unwrap();
    fs::rename(&volume, cluster[0].data_dir()).unwrap();
    cluster.start_missing();
    cluster.still();
    keys().for_each(|key| _ = cluster[0].object("GET", "b", &key).send().expect(200));
}

#[test]
fn copies_start_only_as_a_cluster_of_their_own() {
    let mut production = Cluster::for_faults(3).env("RONDO_PARTITIONS", 16).start();
    let mut staging = Cluster::for_faults(3).expect(4).bind();
    production[0].object("PUT", "b", "k").w(3).body("v").send().expect(204);
    for (original, copy) in production.nodes().iter().zip(staging.nodes_mut()) {
        copy.kill();
        fs::remove_dir_all(copy.data_dir()).unwrap();
        original.pause();
        copy_directory(original.data_dir(), copy.data_dir());
        original.resume();
        // Each later copy knows of a write that the earlier ones lack.
        original.object("PUT", "b", "later").w(3).body("v").send().expect(204);
    }
    let directories: Vec<String> = staging.nodes().iter().map(|copy| copy.data_dir().display().to_string()).collect();
    let seed = staging[0].peer_addr().to_string();
    let refused = |copy: usize, why: &str| {
        let ports = ["--client-addr", "127.0.0.1:0", "--peer-addr", "127.0.0.1:0"];
        let server =
            ["server", "--name", &format!("n{}", copy + 1), "--data-dir", &directories[copy], "--seeds", &seed];
        rondo(server.into_iter().chain(ports)).run().expect(1).says(&[why, "rondo fork"]);
    };
    refused(0, "a copy of the directory of n1, which is running at");
    production[2].terminate();
    refused(2, "no seed leads to its cluster");
    production[2].move_away();
    production[2].rename("db3");
    production.start_missing();
    production.still();
    refused(2, &format!("which is running at {}", production[2].peer_addr()));
    for node in production.nodes() {
        assert_eq!(node.get("/v1/cluster").json()["members"][2]["name"], "n3", "a member keeps its name");
    }

    let fork = |directory: &str| rondo(["fork", "staging", directory]).run();
    fork(production[0].data_dir().to_str().unwrap()).expect(1);
    fork(production.directory().to_str().unwrap()).expect(1).says(&["not the data directory of a member"]);
    directories.iter().chain(&directories[..1]).for_each(|directory| _ = fork(directory).expect(0));
    staging.start_missing();
    staging.settled(&[0, 1, 2], "healthy");
    assert_ne!(cluster_id(&staging[0]), cluster_id(&production[0]));
    let read = staging[1].object("GET", "b", "k").send().expect(200);
    staging[1].object("DELETE", "b", "k").context(&read.context()).send().expect(204);
    production.settled(&[0, 1, 2], "healthy");
    production[1].object("GET", "b", "k").r(3).send().expect(200);
}

#[test]
fn a_node_whose_seed_is_a_client_port_says_so() {
    let cluster = Cluster::start(1);
    let (seed, log) = (cluster[0].client_addr().to_string(), cluster.directory().join("misled.log"));
    let mut server = command(binary());
    server.args(["server", "--client-addr", "127.0.0.1:0", "--peer-addr", "127.0.0.1:0", "--seeds", &seed]);
    server.arg("--data-dir").arg(cluster.directory().join("misled"));
    let _server = Child::spawn(server, &log);
    eventually(Duration::from_secs(60), "advice about the seed", || {
        let log = fs::read_to_string(&log).unwrap();
        holds(log.contains(&format!("{seed} responds to HTTP, but is not a peer port")), || log)
    });
}
