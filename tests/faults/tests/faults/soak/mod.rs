//! Hours of mixed load, while nodes are killed, paused, upgraded, join and leave, and backups run. Every acknowledged write is
//! there, and memory, files, threads, disk and latency stay as they are.
//!
//! `make soak` runs this. Each run adds a piece to `target/soak`, and draws all pieces.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod clients;
mod plot;
mod samples;

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng};
use rondo_tests::{Cluster, for_a_while, request, rondo, workspace};
use serde_json::json;

use clients::Clients;
use samples::Samples;

/// Time between two events, so that samples without one show how it usually is.
const CALM: Duration = Duration::from_secs(20);

/// The events of months follow each other within minutes here, so the nodes' own cycles are shortened too. With the default
/// sizes, caches and levels fill for hours, and that hides a leak. And the replicas need an interval without an event to
/// agree on what they can reap.
const SETTINGS: [(&str, u64); 7] = [
    ("RONDO_STORAGE__MEMTABLE_BYTES", 4 << 20),
    ("RONDO_STORAGE__TABLE_BYTES", 4 << 20),
    ("RONDO_STORAGE__LOG_SEGMENT_BYTES", 1 << 20),
    ("RONDO_STORAGE__LOG_BYTES_MAX", 12 << 20),
    ("RONDO_STORAGE__CACHE_BYTES", 2 << 20),
    ("RONDO_DISK__RECENT_BYTES", 2 << 20),
    ("RONDO_ANTI_ENTROPY__REAP_INTERVAL_MS", 10_000),
];

/// Something that happens to the cluster, or to the node with this number.
type Event = fn(&mut Cluster, usize, &Clients);

/// What can happen, and the first node to which it can. Node 0 is never restarted, because a restart hides what a process
/// leaks.
const EVENTS: [(&str, Event, usize); 5] = [
    ("kill", kill, 1),
    ("upgrade", upgrade, 1),
    ("pause", pause, 0),
    ("join and leave", join_and_leave, 0),
    ("backup", backup, 0),
];

const HOLD: &str = "RONDO_UPGRADE__HOLD";

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap_or_else(|_| panic!("{name} is not a number")))
}

#[test]
#[ignore = "takes hours: make soak"]
fn manual_nothing_grows_and_nothing_is_lost() {
    let minutes = setting("RONDO_SOAK_MINUTES", 60);
    let seed = setting("RONDO_SOAK_SEED", u64::from(std::process::id()));
    println!("RONDO_SOAK_SEED={seed} RONDO_SOAK_MINUTES={minutes}");
    let folder = workspace().join("target/soak");
    fs::create_dir_all(&folder).unwrap();
    let mut random = StdRng::seed_from_u64(seed);
    // The way back stays open, because nodes change between the releases.
    let has_defaults = setting("RONDO_SOAK_DEFAULTS", 0) != 0;
    let builder = match has_defaults {
        true => Cluster::with_default_settings(3),
        false => SETTINGS.iter().fold(Cluster::for_faults(3), |cluster, (name, value)| cluster.env(name, value)),
    };
    let mut cluster = builder.env(HOLD, std::env::var_os("RONDO_PREVIOUS_BINARY").is_some()).start();
    let addresses: Vec<_> = cluster.nodes().iter().map(|node| node.client_addr()).collect();
    let clients = Clients::start(&addresses, seed);
    let mut samples = Samples::new(folder.join(format!("{seed}.csv")));
    let (began, length) = (Instant::now(), Duration::from_secs(60 * minutes));
    while began.elapsed() < length {
        let (name, event, first) = EVENTS[random.random_range(0..EVENTS.len())];
        let node = random.random_range(first..3);
        event(&mut cluster, node, &clients);
        samples.take(&cluster, &clients, name);
        let calm = Instant::now();
        while calm.elapsed() < CALM {
            for_a_while(Duration::from_secs(5), "the next sample");
            samples.take(&cluster, &clients, "");
        }
        clients.check();
    }
    clients.stop();
    plot::draw(&folder, &folder.join("soak.svg"));
    samples.check(has_defaults);
}

/// A node dies, and comes back after a while.
fn kill(cluster: &mut Cluster, node: usize, clients: &Clients) {
    clients.without(node, || {
        cluster[node].kill();
        for_a_while(Duration::from_secs(8), "writes for the node become hints");
        cluster[node].start();
        cluster[node].wait_ready();
    });
    cluster.still();
}

/// A node drains, and comes back with the other release, if there is one.
fn upgrade(cluster: &mut Cluster, node: usize, clients: &Clients) {
    clients.without(node, || {
        let ended = cluster[node].terminate();
        assert!(ended.success(), "{ended}");
        let previous = std::env::var_os("RONDO_PREVIOUS_BINARY").map(PathBuf::from);
        let was_new = cluster[node].has_own_binary();
        cluster[node].binary(previous.as_deref().filter(|_| was_new));
        cluster[node].start();
        cluster[node].wait_ready();
    });
    cluster.still();
}

/// A node hangs for a moment.
fn pause(cluster: &mut Cluster, node: usize, _: &Clients) {
    cluster[node].pause();
    for_a_while(Duration::from_secs(4), "the node hangs");
    cluster[node].resume();
    cluster.still();
}

/// A fourth node joins, gets its share, and gives it back.
fn join_and_leave(cluster: &mut Cluster, _: usize, _: &Clients) {
    cluster.add(&[]).wait_ready();
    cluster.still();
    let name = cluster.nodes().last().unwrap().name().to_string();
    request("POST", &cluster[0].url("/v1/admin/leave")).body(json!({"node": name}).to_string()).send().expect(202);
    let ended = cluster.nodes_mut().last_mut().unwrap().wait_end_within(Duration::from_secs(300));
    assert!(ended.success(), "{ended}");
    cluster.still();
}

fn backup(cluster: &mut Cluster, _: usize, _: &Clients) {
    let folder = cluster.directory().join("backup");
    let nodes: Vec<_> = cluster.nodes()[..3].iter().map(|node| node.url("")).collect();
    let arguments = ["backup", folder.to_str().unwrap(), "--since", "latest", "--keep", "2", "--endpoint"];
    rondo(arguments.into_iter().chain([nodes.join(",").as_str()])).run().expect(0);
}
