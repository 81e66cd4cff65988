//! The first region is given up, and later returns with its disks (docs/guides/recovery.md).

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use rondo_tests::{Cluster, Node, Output, eventually, holds, request, rondo};
use serde_json::json;

const SOON: Duration = Duration::from_secs(120);
const EU: Range<usize> = 0..3;
const MERGE_PATCH: &str = "application/merge-patch+json";

fn run(node: &Node, line: &str) -> Output {
    rondo(line.split(' ')).env("RONDO_ENDPOINT", node.url("")).run()
}

fn at(node: &Node, method: &str, path: &str) -> rondo_tests::Request {
    request(method, &node.url(&format!("/v1/kv/{path}")))
}

fn put(node: &Node, path: &str, value: &str) -> String {
    at(node, "PUT", path).body(value).send().expect(204).context()
}

fn get(node: &Node, path: &str) -> String {
    let answer = at(node, "GET", path).send();
    if answer.status == 200 { answer.text() } else { answer.status.to_string() }
}

fn next_number(node: &Node, bucket: &str) -> rondo_tests::Answer {
    at(node, "POST", &format!("{bucket}/fence?add=1")).send()
}

/// Six members in two regions. `carts` and `profiles` are in both, and all other buckets only in the first.
fn two_regions() -> Cluster {
    // Once its tombstone is reaped, a deleted key looks like a missing one.
    let builder = Cluster::for_faults(3).env("RONDO_ANTI_ENTROPY__REAP_INTERVAL_MS", 3_600_000);
    let mut cluster = builder.env("RONDO_WORKER_THREADS", 1).apart(&["eu"; 3], Duration::from_millis(2)).start();
    run(&cluster[0], "regions eu=3 --wait").expect(0);
    (3..6).for_each(|_| _ = cluster.add_at("us", &["--region", "us"]));
    (3..6).for_each(|index| cluster[index].wait_ready());
    cluster.still();
    run(&cluster[0], "regions eu=3 us=3 --wait").expect(0);
    for bucket in ["carts", "profiles conflict=merge"] {
        // On a busy machine, the look at an empty bucket can take too long.
        eventually(SOON, "a bucket in both regions", || {
            let ended = run(&cluster[0], &format!("bucket set {bucket} n=6 r=local-quorum w=local-quorum"));
            holds(ended.code == 0, || ended.stderr.clone())
        });
    }
    ["accepted", "restored", "salvaged"].into_iter().for_each(|bucket| cluster.make_linearizable(bucket));
    eventually(SOON, "owners in both regions", || {
        let ring = |bucket| cluster[0].get(&format!("/v1/ring?bucket={bucket}&key=k")).json();
        let replicas = ["carts", "profiles"].map(|bucket| ring(bucket)["owners"].as_array().unwrap().len());
        holds(replicas == [6, 6], || format!("{replicas:?}"))
    });
    cluster.still();
    cluster
}

/// Returns the contexts of a value and of a document that only the first region has.
fn lose_the_first_region(cluster: &mut Cluster, backups: &str) -> [String; 2] {
    let eu = &cluster[0];
    for key in ["same", "older", "newer", "diverged", "deleted"] {
        put(eu, &format!("carts/{key}?w=all"), "before");
    }
    at(eu, "PUT", "profiles/ann?w=all")
        .header("Content-Type", "application/json")
        .body(r#"{"a":1}"#)
        .send()
        .expect(204);
    let count = || ["accepted", "restored", "salvaged"].map(|bucket| next_number(eu, bucket).expect(200));
    count();
    run(eu, &format!("backup {backups}")).expect(0);
    count();
    cluster.relay().cut("us");
    // The relay delivers what was sent during a cut when that ends, and these writes must never arrive.
    eventually(SOON, "the cut to be noticed", || {
        let is_away = |node: &Node| node.get("/v1/cluster").json()["regions"][1]["up"] == 0;
        holds(cluster.nodes()[EU].iter().all(is_away), String::new)
    });
    for path in ["carts/diverged", "carts/new", "orders/1", "orders/taken"] {
        put(eu, path, "eu");
    }
    let context = at(eu, "GET", "orders/2").send().expect(404).context();
    ["one", "two"]
        .into_iter()
        .for_each(|it| _ = at(eu, "PUT", "orders/2").context(&context).body(it).send().expect(204));
    put(eu, "orders/gone", "eu");
    at(eu, "DELETE", "orders/gone").send().expect(204);
    at(eu, "PATCH", "profiles/ann").header("Content-Type", MERGE_PATCH).body(r#"{"b":2}"#).send().expect(204);
    let contexts = [put(eu, "carts/older", "eu"), at(eu, "GET", "profiles/ann").send().expect(200).context()];
    EU.for_each(|index| cluster[index].kill());
    eventually(SOON, "the loss to be noticed", || {
        let is_away = |index: usize| cluster[index].get("/v1/cluster").json()["regions"][0]["up"] == 0;
        holds((3..6).all(is_away), String::new)
    });
    let said = run(&cluster[3], "recover --lost eu --yes").expect(0).says(&["partitions have new replicas"]).text();
    for line in [
        "lose all their keys: all buckets without properties, accepted, restored, salvaged",
        "may lose recent writes: carts, profiles",
        "`rondo bucket accept-loss`: accepted, restored, salvaged",
    ] {
        assert!(said.contains(line), "{said}");
    }
    cluster.still();
    contexts
}

fn lost_contexts_are_served(us: &Node, [value, document]: &[String; 2]) {
    assert_eq!(at(us, "GET", "carts/older").context(value).send().expect(200).text(), "before");
    assert_eq!(at(us, "GET", "profiles/ann").context(document).send().expect(200).json(), json!({"a": 1}));
    let line = json!({"op": "get", "bucket": "carts", "key": "older", "context": value});
    assert_eq!(request("POST", &us.url("/v1/batch")).body(line.to_string()).send().json()["status"], 200);
    at(us, "PUT", "carts/older").context(value).header("If-None-Match", "*").send().expect(412);
    let patch = at(us, "PATCH", "profiles/ann").context(document).header("Content-Type", MERGE_PATCH);
    let context = patch.body(r#"{"c":3}"#).send().expect(204).context();
    assert_eq!(at(us, "GET", "profiles/ann").context(&context).send().expect(200).json(), json!({"a": 1, "c": 3}));
}

fn lost_counters_wait_for_the_operator(us: &Node, backups: &str) {
    let line = json!({"op": "add", "bucket": "accepted", "key": "fence", "add": 1}).to_string();
    let batch = request("POST", &us.url("/v1/batch")).body(line).send().json();
    assert_eq!(batch["error"]["type"], "urn:rondo:problem:bucket-lost");
    for path in ["kv/accepted/fence", "kv/accepted", "watch/accepted", "terraform/accepted/state"] {
        assert_eq!(us.get(&format!("/v1/{path}")).problem(503)["type"], "urn:rondo:problem:bucket-lost");
    }
    assert_eq!(next_number(us, "accepted").problem(503)["outcome"], "not-applied");
    assert!(run(us, "status").expect(4).text().contains("rondo bucket accept-loss accepted"));
    assert!(us.get("/v1/cluster").json()["reasons"].to_string().contains("bucket accepted refuses requests"));
    run(us, "bucket accept-loss accepted").expect(1);
    next_number(us, "accepted").expect(503);
    run(us, "bucket accept-loss accepted --yes").expect(0);
    assert_eq!(next_number(us, "accepted").expect(200).text().trim(), "1");

    // The schedule goes on, and must not push out the only backup that has the counters.
    let listed = std::fs::read_dir(backups).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let whole = listed.filter(|name| name.ends_with('Z')).min().unwrap();
    run(us, &format!("backup {backups} --since latest --keep 1"))
        .expect(7)
        .says(&["lacks the buckets restored, salvaged"]);
    run(us, &format!("restore {backups} --bucket restored --overwrite-registers"))
        .expect(5)
        .says(&[&format!("the latest backup with nothing missing is {whole}")]);

    let restore = format!("restore {backups} {whole} --bucket restored");
    run(us, &restore).expect(6).says(&["still rejects requests"]);
    next_number(us, "restored").expect(503);
    at(us, "POST", "restored/fence?add=1000").header("Rondo-Restoring", "true").send().expect(200);
    run(us, &format!("{restore} --overwrite-registers")).expect(0);
    assert_eq!(next_number(us, "restored").expect(200).text().trim(), "1002");
}

/// Starts two of the lost nodes again. Returns their folders that were set aside.
fn return_with_the_disks(cluster: &mut Cluster) -> Vec<PathBuf> {
    cluster.relay().heal();
    (0..2).for_each(|index| cluster[index].begin_start());
    eventually(SOON, "the status to mention the folders", || {
        let said = run(&cluster[3], "status").text();
        holds(said.matches("contains left-").count() == 2, || said)
    });
    let entries = (0..2).flat_map(|index| std::fs::read_dir(cluster[index].data_dir()).unwrap()).map(Result::unwrap);
    entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("left-")).map(|entry| entry.path()).collect()
}

fn old_disks_replace_nothing_newer(us: &Node, disks: &str) {
    let restore = |options: &str| run(us, &format!("restore {options}--disks {disks}"));
    let all = || {
        ["carts/same", "carts/newer", "carts/diverged", "carts/deleted", "orders/taken", "orders/gone"]
            .map(|path| get(us, path))
    };
    let kept = ["before", "us", "us", "404", "us", "404"];
    restore("--dry-run ").expect(6).says(&["3 keys are left out"]);
    assert_eq!((get(us, "carts/older"), all()), ("before".into(), kept.map(String::from)));

    restore("").expect(6).says(&["3 keys are left out", "\"diverged\" in bucket carts has changed"]);
    assert_eq!([get(us, "carts/older"), get(us, "carts/new"), get(us, "orders/1")], ["eu", "404", "404"]);
    assert_eq!(next_number(us, "salvaged").expect(200).text().trim(), "3");
    assert_eq!([get(us, "accepted/fence"), get(us, "restored/fence")], ["1", "1002"]);

    restore("--missing --written-after 2200-01-01T00:00Z ").expect(0);
    assert_eq!(get(us, "carts/new"), "404");
    restore("--missing ").expect(0);
    assert_eq!([get(us, "carts/new"), get(us, "orders/1"), get(us, "salvaged/fence")], ["eu", "eu", "3"]);
    assert_eq!(at(us, "GET", "orders/2").send().expect(409).header("Rondo-Siblings"), Some("2"));
    assert_eq!(all(), kept);

    restore("--bucket profiles --as old ").expect(0);
    assert_eq!(at(us, "GET", "old/ann").send().expect(200).json(), json!({"a": 1, "b": 2}));
}

#[test]
fn the_day_after_the_loss_of_a_region() {
    let mut cluster = two_regions();
    let backups = cluster.directory().join("backups").display().to_string();
    let contexts = lose_the_first_region(&mut cluster, &backups);
    lost_contexts_are_served(&cluster[4], &contexts);
    lost_counters_wait_for_the_operator(&cluster[4], &backups);
    for path in ["carts/newer", "carts/diverged", "orders/taken"] {
        put(&cluster[4], path, "us");
    }
    at(&cluster[4], "DELETE", "carts/deleted").send().expect(204);

    let folders = return_with_the_disks(&mut cluster);
    run(&cluster[4], &format!("restore --disks {}", cluster[4].data_dir().display())).expect(1).says(&["in use"]);
    // A folder, a directory that has one, and the directory of a node that has not started again.
    let disks = [&*folders[0], cluster[1].data_dir(), cluster[2].data_dir()].map(|path| path.display().to_string());
    old_disks_replace_nothing_newer(&cluster[4], &disks.join(" "));

    folders.iter().for_each(|folder| std::fs::remove_dir_all(folder).unwrap());
    eventually(SOON, "the status to forget the folders", || {
        let said = run(&cluster[3], "status").text();
        holds(!said.contains("left-"), || said)
    });
}
