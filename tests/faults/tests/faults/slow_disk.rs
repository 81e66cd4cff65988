//! The disk of one node hangs. Nothing can be written to it, and nothing that is only on it can be read. The node still
//! answers other nodes, and the clients of all nodes wait only for a moment.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::time::{Duration, Instant};

use rondo_tests::advice::says;
use rondo_tests::{Answer, Cluster, Disk, Hang, Node, Request, eventually, holds, rondo, ticks};

/// All values together are much larger than what the nodes of this test keep in memory.
const KEYS: usize = 600;
const VALUE_BYTES: usize = 4 << 10;
/// Keys that are written last, and read again and again.
const RECENT: usize = 8;
/// Longest time of a request while the disk hangs. A busy machine needs some of it.
const AT_MOST: Duration = Duration::from_millis(1_000);
/// After this silence, other nodes have declared a node down in 99 of 100 cases (docs/internals/gossip.md).
const DOWN_AFTER_MS: u64 = 3_500;
const SOON: Duration = Duration::from_secs(30);
/// Rounds of requests while the disk hangs. In the second half the disk takes no writes either.
const TURNS: usize = 30;

fn cold(number: usize) -> String {
    format!("cold-{number:04}")
}

fn recent(number: usize) -> String {
    format!("recent-{number}")
}

/// Returns a value that does not compress, so that it keeps its size in a table.
fn value(key: &str) -> Vec<u8> {
    let mut random =
        rondo_ring::Random::new(key.bytes().fold(0, |seed: u64, byte| seed.wrapping_mul(31).wrapping_add(byte.into())));
    (0..VALUE_BYTES).map(|_| random.below(256) as u8).collect()
}

/// Sends a request. It must take less than [`AT_MOST`].
#[track_caller]
fn in_time(what: &str, request: Request) -> Answer {
    let began = Instant::now();
    let answer = request.send();
    let took = began.elapsed();
    assert!(took < AT_MOST, "{what}: {} after {took:?}", answer.status);
    answer
}

/// Starts three nodes that keep little in memory, and writes all values to all of them. The `slow` ones are on the disk.
fn loaded(disk: &Disk, slow: &[usize]) -> Cluster {
    let small = [
        ("RONDO_STORAGE__MEMTABLE_BYTES", 128 << 10),
        ("RONDO_STORAGE__TABLE_BYTES", 256 << 10),
        ("RONDO_STORAGE__LOG_SEGMENT_BYTES", 256 << 10),
        ("RONDO_STORAGE__CACHE_BYTES", 1 << 20),
        ("RONDO_DISK__RECENT_BYTES", 128 << 10),
    ];
    let builder = slow.iter().fold(Cluster::for_faults(3), |builder, &node| builder.disk(node, disk));
    let cluster = small.into_iter().fold(builder, |builder, (name, value)| builder.env(name, value)).start();
    let keys = (0..KEYS).map(cold).chain((0..RECENT).map(recent));
    for (number, key) in keys.enumerate() {
        cluster[number % 3].object("PUT", "b", &key).w(3).body(value(&key)).send().expect(204);
    }
    for node in cluster.nodes() {
        eventually(SOON, "memtables that have become tables", || {
            let (memtables, tables) =
                (node.metric("rondo_engine_memtable_bytes"), node.metric("rondo_engine_tables_bytes"));
            holds(tables > 4.0 * memtables, || format!("{memtables} bytes in memory, {tables} in tables"))
        });
    }
    cluster
}

#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn timed_a_hung_disk_delays_no_other_node() {
    let disk = Disk::new();
    let cluster = loaded(&disk, &[2]);
    let slow = &cluster[2];
    (0..RECENT).for_each(|number| drop(slow.object("GET", "b", &recent(number)).r(1).send().expect(200)));
    let hung = disk.hang(Hang::ReadsAndSyncs);
    let properties = |node: &Node, bucket| rondo_tests::request("PUT", &node.url(&format!("/v1/buckets/{bucket}")));
    let mut own = None;
    // A value that was read before the disk hangs stays in memory. So each key is read only once.
    let mut unread = (0..KEYS).rev().map(cold);
    eventually(SOON, "a disk that hangs", || {
        slow.object("GET", "b", &unread.next().unwrap()).r(1).send().expect(200);
        let refused = slow.metric("rondo_disk_jobs_refused_total");
        holds(refused > 0.0, || "everything has been read".into())
    });

    // Longer than a node may be silent.
    for turn in ticks(TURNS, Duration::from_millis(2 * DOWN_AFTER_MS / TURNS as u64)) {
        if turn == TURNS / 2 {
            hung.become_worse(Hang::All);
            // Both buckets have to be stored on the disk that hangs.
            in_time("a bucket set elsewhere", properties(&cluster[0], "heard").body(r#"{"w":1}"#)).expect(200);
            let set = properties(slow, "own").body(r#"{"w":1}"#);
            own = Some(std::thread::spawn(move || set.send().problem(504)));
        }
        for path in ["/livez", "/readyz", "/metrics", "/v1/cluster"] {
            in_time(path, rondo_tests::request("GET", &slow.url(path))).expect(200);
        }
        let key = recent(turn % RECENT);
        let read = in_time("a recent value, R=1", slow.object("GET", "b", &key).r(1)).expect(200);
        assert_eq!(read.body, value(&key));
        for (index, node) in cluster.nodes().iter().enumerate() {
            let key = cold((turn * 3 + index) * 7 % KEYS);
            let read = in_time("a value on disk, R=2", node.object("GET", "b", &key).r(2)).expect(200);
            assert_eq!(read.body, value(&key), "{key}");
            in_time("a missing key, R=2", node.object("GET", "b", &format!("none-{turn}")).r(2)).expect(404);
            let fresh = format!("fresh-{turn}-{index}");
            in_time("a new key, W=2", node.object("PUT", "b", &fresh).w(2).body("new")).expect(204);
            in_time("a value on disk replaced, W=2", node.object("PUT", "b", &key).w(2).body(value(&key))).expect(204);
        }
    }
    for (index, node) in cluster.nodes().iter().enumerate() {
        let members = node.get("/v1/cluster").expect(200).json();
        let down = members["members"].as_array().unwrap().iter().any(|member| member["state"] == "down");
        assert!(!down, "n{} sees {members}", index + 1);
        let listed =
            in_time("a listing", rondo_tests::request("GET", &node.url("/v1/kv/b?limit=5"))).expect(200).json();
        assert_eq!(listed["items"].as_array().unwrap().len(), 5, "{listed}");
    }

    let problem = own.unwrap().join().unwrap();
    assert_eq!(problem["outcome"], "unknown", "{problem}");
    drop(hung);
    eventually(SOON, "the stored properties", || {
        let buckets = slow.get("/v1/buckets").expect(200).text();
        holds(["heard", "own"].iter().all(|bucket| buckets.contains(bucket)), || buckets)
    });
    eventually(SOON, "a disk that answers", || {
        let answer = rondo_tests::request("GET", &slow.url(&format!("/v1/local/b/{}", cold(1)))).send();
        holds(answer.status == 200 && answer.json()["found"] == true, || answer.text())
    });
    let before = slow.metric("rondo_disk_jobs_refused_total");
    (0..KEYS).step_by(9).for_each(|number| drop(slow.object("GET", "b", &cold(number)).r(1).send().expect(200)));
    assert_eq!(slow.metric("rondo_disk_jobs_refused_total"), before, "the node reads from its own disk again");
}

#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn every_node_names_a_hung_disk() {
    let disk = Disk::new();
    let cluster = Cluster::for_faults(3).disk(2, &disk).start();
    let sick = &cluster[2];
    let hung = disk.hang(Hang::All);
    eventually(SOON, "a write that hangs", || {
        let answer = cluster[0].object("PUT", "b", "k").body("v").send();
        holds(sick.metric("rondo_engine_log_wait_seconds") > 0.0, || answer.text())
    });
    cluster.nodes().iter().for_each(|node| says(node, "the disk of n3 hangs"));
    let failing = || sick.metric(r#"rondo_check_failing{check="hung_disk"}"#);
    assert_eq!(failing(), 1.0);
    drop(hung);
    eventually(SOON, "a completed sync, and the end of the finding", || {
        let seconds = sick.metric("rondo_engine_fsync_seconds_total");
        holds(seconds > 0.0 && failing() == 0.0, || format!("{seconds} s of syncs"))
    });
}

/// No client writes, so only the backup's reads meet the disk.
#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn a_backup_gets_past_a_hung_disk() {
    let disk = Disk::new();
    let cluster = loaded(&disk, &[2]);
    let _hung = disk.hang(Hang::ReadsAndSyncs);

    // The sick node is the only endpoint of the first backup, so it is also the first choice for every partition.
    for node in [2, 0] {
        let target = cluster.directory().join(format!("backup-{node}"));
        let backup = rondo(["backup", target.to_str().unwrap(), "--endpoint", &cluster[node].url("")]);
        let output = backup.run().expect(0);
        assert!(output.text().contains(&format!("{} keys", KEYS + RECENT)), "{}", output.text());
        assert!(!output.stderr.contains("did not record"), "{}", output.stderr);
    }
    says(&cluster[0], "the disk of n3 hangs");
}

/// Network storage pauses for all nodes at once. Every replica refuses, and is asked again. A write begins anew for only two
/// seconds, so the test must end the pause in that time.
#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn timed_requests_wait_while_all_disks_pause() {
    let disk = Disk::new();
    let cluster = loaded(&disk, &[0, 1, 2]);
    let read = |key: String| cluster[0].object("GET", "b", &key);
    let write = |key: String| cluster[0].object("PUT", "b", &key).body("new");
    let refused = || cluster.nodes().iter().map(|node| node.metric("rondo_disk_jobs_refused_total"));
    for (request, status) in [(read(cold(0)), 200), (write(cold(100)), 204)] {
        let (before, hung) = (refused().collect::<Vec<_>>(), disk.hang(Hang::ReadsAndSyncs));
        let waiting = std::thread::spawn(move || request.send());
        eventually(SOON, "a refusal on every node", || {
            holds(refused().zip(&before).all(|(now, before)| now > *before), || format!("{before:?} before"))
        });
        drop(hung);
        waiting.join().unwrap().expect(status);
    }
}

/// The control thread accepts connections and answers other nodes. A disk that hangs must not block it.
#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn the_control_thread_touches_no_file() {
    let disk = Disk::with_plan("");
    let mut cluster = Cluster::for_faults(3).disk(2, &disk).start();
    let at_start = std::fs::metadata(disk.log()).unwrap().len() as usize;
    for (node, bucket) in [(0, "heard"), (2, "own")] {
        let url = cluster[node].url(&format!("/v1/buckets/{bucket}"));
        rondo_tests::request("PUT", &url).body(r#"{"w":1}"#).send().expect(200);
    }
    cluster.nodes_mut()[0].restart();
    let calls = eventually(SOON, "the files of buckets and members", || {
        let log = std::fs::read(disk.log()).unwrap();
        let calls = String::from_utf8_lossy(&log[at_start..]).into_owned();
        let is_written = |file| calls.contains(&format!("files write {file}"));
        holds(is_written("catalogue.new") && is_written("members.new"), || "not written yet".into()).map(|()| calls)
    });
    // A thread has the name of the process unless it gets another one.
    let own = calls.match_indices("rondo ").map(|(at, _)| calls[at..].chars().take(40).collect::<String>());
    assert_eq!(own.collect::<Vec<_>>(), Vec::<String>::new());
}
