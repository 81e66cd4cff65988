//! Replicas become equal without traffic, at a cost proportional to their difference. `make anti-entropy` tests a
//! million keys of 1 KiB and prints the results.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test helpers")]

use std::time::{Duration, Instant};

use rondo_tests::{Cluster, Node, eventually, for_a_while, holds, request, rondo};
use serde_json::{Value, json};

/// Far longer than anything here takes. The machine may be busy.
const PATIENCE: Duration = Duration::from_secs(60);
const BUCKET: &str = "heal";
/// Lines in one batch.
const BATCH: usize = 1_000;

fn repair(node: &Node) -> Value {
    node.get("/v1/repair").expect(200).json()
}

fn number(node: &Node, field: &str) -> u64 {
    repair(node)[field].as_u64().unwrap()
}

/// Returns what a node's disk holds of a key, without the context tokens, which are different each time.
fn held(node: &Node, key: &str) -> Value {
    let local = node.local(BUCKET, key);
    json!([local["found"], local["damaged"], local["versions"]])
}

#[track_caller]
fn equal_in_the_end(cluster: &Cluster, keys: &[String]) {
    for key in keys {
        eventually(PATIENCE, "equal disks", || {
            let held: Vec<Value> = cluster.nodes().iter().map(|node| held(node, key)).collect();
            let equal = held.iter().all(|other| *other == held[0]) && held[0][0] == true && held[0][1] == false;
            holds(equal, || format!("{key}: {held:?}"))
        });
    }
}

#[track_caller]
fn in_sync(cluster: &Cluster) {
    for node in cluster.nodes() {
        eventually(PATIENCE, "nodes that agree", || {
            let repair = repair(node);
            let peers = repair["peers"].as_array().unwrap();
            let agreed = peers.len() == 2 && peers.iter().all(|peer| peer["in_sync"] == true);
            holds(agreed && repair["last_complete"].is_string(), || format!("{}: {repair}", node.name()))
        });
    }
}

fn put(cluster: &Cluster, at: usize, key: &str, value: &str, w: usize) {
    cluster[at].object("PUT", BUCKET, key).w(w).body(value).send().expect(204);
}

fn keys(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}-{number}")).collect()
}

#[test]
fn a_node_that_missed_writes_gets_them_without_traffic() {
    let mut cluster = Cluster::for_faults(3).start();
    cluster.settled(&[0, 1, 2], "healthy");
    let (changed, deleted, new) = (keys("changed", 60), keys("deleted", 30), keys("new", 30));
    changed.iter().chain(&deleted).for_each(|key| put(&cluster, 0, key, "old", 3));
    in_sync(&cluster);
    assert_eq!(cluster.nodes().iter().map(|node| number(node, "keys_repaired")).sum::<u64>(), 0);

    cluster[2].kill();
    for (index, key) in changed.iter().chain(&new).enumerate() {
        put(&cluster, index % 2, key, "written while one was away", 2);
    }
    deleted.iter().for_each(|key| drop(cluster[1].object("DELETE", BUCKET, key).w(2).send().expect(204)));
    cluster[2].start();
    cluster[2].wait_ready();

    let all: Vec<String> = [changed, deleted.clone(), new].concat();
    equal_in_the_end(&cluster, &all);
    in_sync(&cluster);
    for key in &deleted {
        let local = cluster[2].local(BUCKET, key);
        assert_eq!(local["versions"][0]["deleted"], true, "{local}");
        cluster[2].object("GET", BUCKET, key).r(1).send().expect(404);
    }
    let repaired = number(&cluster[2], "keys_repaired");
    assert!(repaired <= 120, "{repaired} keys repaired where 120 were missed");
    assert_eq!(cluster[2].metric("rondo_repair_keys_total"), repaired as f64);
}

#[test]
fn an_emptied_disk_becomes_equal_to_the_others() {
    let mut cluster = Cluster::for_faults(3).start();
    let all = keys("k", 200);
    all.iter().for_each(|key| put(&cluster, 0, key, key, 3));
    cluster[2].kill();
    std::fs::remove_dir_all(cluster[2].data_dir().join("engine")).unwrap();
    cluster[2].start();
    cluster[2].wait_ready();
    equal_in_the_end(&cluster, &all);
    in_sync(&cluster);
}

#[test]
fn what_only_one_replica_has_spreads_and_an_operator_can_watch_it() {
    // Comparisons are so rare that only the operator's request starts one.
    let mut cluster = Cluster::for_faults(3).env("RONDO_ANTI_ENTROPY__INTERVAL_MS", 3_600_000).start();
    cluster.settled(&[0, 1, 2], "healthy");
    in_sync(&cluster);
    put(&cluster, 0, "k", "old", 3);
    cluster[1].kill();
    cluster[2].kill();
    // No quorum acknowledges this write. It is durable on this node only.
    cluster[0].object("PUT", BUCKET, "k").w(1).body("of one").send().expect(204);
    cluster.start_missing();
    cluster.settled(&[0, 1, 2], "healthy");

    let refused = request("POST", &cluster[1].url("/v1/admin/repair")).body("{\"all\":true}").send().expect(400);
    assert!(refused.text().contains("allowed: {}"), "{}", refused.text());
    let begun = request("POST", &cluster[1].url("/v1/admin/repair")).body("{}").send().expect(202).json();
    assert_eq!(begun, json!({"peers": ["n1", "n3"]}));
    let endpoint = cluster[2].url("");
    let output = rondo(["repair", "--now", "--endpoint", endpoint.as_str()]).run().expect(0);
    assert!(output.text().contains("keys repaired on this node") && output.text().contains("n1"), "{}", output.text());
    let json = rondo(["repair", "--output", "json", "--endpoint", endpoint.as_str()]).run().expect(0);
    assert!(serde_json::from_str::<Value>(&json.text()).unwrap()["peers"][1]["name"] == "n2");
    equal_in_the_end(&cluster, &["k".into()]);
    assert_eq!(cluster[1].object("GET", BUCKET, "k").r(1).send().expect(200).text(), "of one");
}

/// Returns the bytes of anti-entropy messages between all nodes. Each message counts once, at its sender.
fn sent(cluster: &Cluster) -> u64 {
    cluster.nodes().iter().map(|node| number(node, "bytes_sent")).sum()
}

/// Returns the number of keys that these nodes have repaired since their starts.
fn repaired(cluster: &Cluster, nodes: &[usize]) -> u64 {
    nodes.iter().map(|&at| number(&cluster[at], "keys_repaired")).sum()
}

/// Writes all keys to all replicas. A replica that is behind with its flushes may refuse some writes, which are repeated.
fn fill(cluster: &Cluster, count: usize, value: &str) {
    for from in (0..count).step_by(BATCH) {
        let mut missing: Vec<usize> = (from..count.min(from + BATCH)).collect();
        eventually(PATIENCE, "a batch that all owners have", || {
            missing = put_all(&cluster[from / BATCH % 3], &missing, value);
            holds(missing.is_empty(), || format!("{} writes were refused", missing.len()))
        });
    }
}

/// Returns the numbers of the writes that were refused for now.
fn put_all(node: &Node, numbers: &[usize], value: &str) -> Vec<usize> {
    let line = |number| json!({"op": "put", "bucket": BUCKET, "key": format!("k-{number}"), "text": value, "w": 3});
    let body: String = numbers.iter().map(|number| format!("{}\n", line(number))).collect();
    let batch = request("POST", &node.url("/v1/batch")).header("Content-Type", "application/x-ndjson");
    let answers = batch.body(body).send().expect(200).text();
    let statuses = answers.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let refused = |answer: &Value| match answer["status"].as_u64() {
        Some(204) => false,
        Some(429 | 503) => true,
        _ => panic!("{answer}"),
    };
    numbers.iter().zip(statuses).filter(|(_, answer)| refused(answer)).map(|(number, _)| *number).collect()
}

/// In a healthy cluster nothing is repaired, and the nodes exchange hardly any messages. A hundred keys that differ
/// among many are found and repaired within seconds, for little more than their own bytes.
#[test]
fn the_cost_is_that_of_the_difference() {
    rondo_tests::heavy();
    let count = std::env::var("RONDO_ANTI_ENTROPY_KEYS").map_or(3_000, |text| text.parse().unwrap());
    // The nodes keep no hints, so only the comparison can find what a node missed.
    let mut cluster = Cluster::for_faults(3).env("RONDO_PARTITIONS", 256).env("RONDO_DISK__HINT_BYTES", 0).start();
    cluster.settled(&[0, 1, 2], "healthy");
    fill(&cluster, count, &"v".repeat(1_000));
    in_sync(&cluster);

    let (window, before, already) = (Duration::from_secs(4), sent(&cluster), repaired(&cluster, &[0, 1, 2]));
    for_a_while(window, "idle nodes are measured");
    let rate = (sent(&cluster) - before) as f64 / window.as_secs_f64() / 3.0;
    let idle = repaired(&cluster, &[0, 1, 2]) - already;
    println!("{count} keys: idle comparisons, {rate:.0} bytes a second and pair, {idle} keys repaired");
    assert!(rate < 5.0 * 1_024.0 && idle == 0);

    assert_eq!(cluster[2].terminate().code(), Some(0));
    // While the node seems to be up, writes are sent to it, and one could still arrive after its restart.
    cluster.settled(&[0, 1], "degraded");
    let differing: Vec<String> = (0..100).map(|number| format!("k-{}", number * (count / 100))).collect();
    let value = "w".repeat(1_024);
    differing.iter().for_each(|key| put(&cluster, 0, key, &value, 2));
    let (before, already) = (sent_by(&cluster, &[0, 1]), repaired(&cluster, &[0, 1]));
    let began = Instant::now();
    cluster[2].start();
    cluster[2].wait_ready();
    let ready = began.elapsed();
    equal_in_the_end(&cluster, &differing);
    let took = began.elapsed();
    // The third node counts from its start. It counts a page of keys a moment after they have become readable.
    eventually(PATIENCE, "the repairs to be counted", || {
        let repaired = repaired(&cluster, &[0, 1, 2]) - already;
        holds(repaired >= 100, || format!("only {repaired} of 100 keys were repaired by the comparison"))
    });
    let bytes = sent_by(&cluster, &[0, 1]) - before + number(&cluster[2], "bytes_sent");
    println!("100 keys of {count}: equal {took:?} after the start, which took {ready:?}; {bytes} bytes of messages");
    let data: usize = differing.iter().map(|key| key.len() + value.len()).sum();
    assert!(bytes < data as u64 * 12 / 10 + (2 << 20), "{bytes} bytes for {data}");
    assert!(took < ready + PATIENCE / 2);

    wiped(&mut cluster, count);
}

/// Most of what idle nodes send is their agreement on what can be reaped, once in each interval. The test shortens that interval
/// to `RONDO_REAP_SECONDS`, and spreads the bytes of one over the default of a minute.
#[test]
fn the_cost_of_idle_nodes_includes_reaping() {
    let interval = Duration::from_secs(std::env::var("RONDO_REAP_SECONDS").map_or(2, |text| text.parse().unwrap()));
    let cluster = Cluster::with_default_settings(3);
    let cluster = cluster.env("RONDO_ANTI_ENTROPY__REAP_INTERVAL_MS", interval.as_millis()).start();
    let await_agreement = || {
        let since = Instant::now();
        for node in cluster.nodes() {
            eventually(PATIENCE + 2 * interval, "an agreement on reaping", || {
                let (waited, age) = (since.elapsed(), node.metric("rondo_reaping_settled_age_seconds"));
                holds(age < waited.as_secs_f64(), || format!("the last one is {age} s old"))
            });
        }
    };
    cluster.settled(&[0, 1, 2], "healthy");
    // The messages name each node that has written to a partition, so most partitions need a key from each.
    fill(&cluster, 6 * BATCH, "v");
    await_agreement();

    let (began, before) = (Instant::now(), sent(&cluster));
    // A part of one agreement may fall on either side of the window.
    (0..4).for_each(|_| await_agreement());
    let rate = (sent(&cluster) - before) as f64 / began.elapsed().div_duration_f64(interval) / 60.0 / 3.0;
    println!("idle with reaping: {rate:.0} bytes a second and pair");
    assert!(rate < 5.0 * 1_024.0, "{rate} bytes a second and pair");
}

fn sent_by(cluster: &Cluster, nodes: &[usize]) -> u64 {
    nodes.iter().map(|&at| number(&cluster[at], "bytes_sent")).sum()
}

fn wiped(cluster: &mut Cluster, count: usize) {
    cluster[2].kill();
    std::fs::remove_dir_all(cluster[2].data_dir().join("engine")).unwrap();
    let began = Instant::now();
    cluster[2].start();
    cluster[2].wait_ready();
    let patience = PATIENCE * (1 + count as u32 / 20_000);
    eventually(patience, "a refilled disk", || {
        let untrusted = cluster[2].metric("rondo_store_untrusted_partitions");
        holds(untrusted == 0.0, || format!("{untrusted} partitions left"))
    });
    let took = began.elapsed();
    let sample: Vec<String> = (0..count).step_by(count / 300).map(|number| format!("k-{number}")).collect();
    equal_in_the_end(cluster, &sample);
    in_sync(cluster);
    println!("an emptied disk: refilled {took:?} after the start; all agree");
}
