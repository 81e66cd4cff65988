//! Backups of real clusters: they have every acknowledged value, come back in clusters of other sizes, and never look
//! whole when they are not.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod any_state;
mod cost;
mod damage;
mod encryption;
mod indexes;
mod plans;
mod recovery;
mod s3;
mod s3_settings;
mod succession;
mod transactions;
mod undo;
mod waiting;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rondo_tests::manifest::object;
use rondo_tests::{
    Builder, Child, Cluster, Disk, Load, Node, Output, binary, command, eventually, holds, request, rondo, workspace,
};
use serde_json::{Value, json};

/// Longest wait for a part of a backup. A backup takes seconds; the rest allows for a busy machine.
const SOON: Duration = Duration::from_secs(60);

/// A cluster whose backups have few files.
fn small(nodes: usize) -> Builder {
    Cluster::builder(nodes).env("RONDO_PARTITIONS", 4)
}

fn small_for_faults(nodes: usize) -> Builder {
    Cluster::for_faults(nodes).env("RONDO_PARTITIONS", 4)
}

/// One node, and the place for its backups.
fn single() -> (Cluster, PathBuf) {
    let cluster = small(1).start();
    let folder = cluster.directory().join("backups");
    (cluster, folder)
}

fn put(cluster: &Cluster, path: &str, value: &str) {
    request("PUT", &cluster[0].url(&format!("/v1/kv/{path}"))).body(value).send().expect(204);
}

fn value(cluster: &Cluster, path: &str) -> Option<String> {
    let answer = cluster[0].get(&format!("/v1/kv/{path}")).expect_any(&[200, 404]);
    (answer.status == 200).then(|| answer.text())
}

/// Flips a bit near the end of a file.
fn spoil(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    *bytes.iter_mut().nth_back(9).unwrap() ^= 1;
    fs::write(file, bytes).unwrap();
}

/// Lets a node write a backup, and waits for its success.
fn backup_by(node: &Node) {
    request("POST", &node.url("/v1/admin/backups")).send().expect(202);
    let failure = eventually(SOON, "the end of the backup", || {
        let list = node.get("/v1/admin/backups").expect(200).json();
        holds(list["running"] == false, || list.to_string()).map(|()| list["failure"].clone())
    });
    assert_eq!(failure, Value::Null);
}

/// Arguments of a command, with the nodes that it talks to.
fn args<'a>(command: &[&'a str], endpoints: &'a str) -> Vec<&'a str> {
    command.iter().copied().chain(["--endpoint", endpoints]).collect()
}

fn backup(cluster: &Cluster, folder: &Path, more: &[&str]) -> Output {
    let command = [&["backup", folder.to_str().unwrap()], more].concat();
    rondo(args(&command, &cluster.endpoints())).run()
}

fn restore(cluster: &Cluster, folder: &Path, more: &[&str]) -> Output {
    let command = [&["restore", folder.to_str().unwrap()], more].concat();
    rondo(args(&command, &cluster.endpoints())).run()
}

fn listed(folder: &Path) -> Vec<Value> {
    let shown = rondo(["backup", "ls", folder.to_str().unwrap(), "--output", "json"]).run().expect(0).text();
    serde_json::from_str(&shown).unwrap()
}

/// The folder of the last backup.
fn last_folder(folder: &Path) -> PathBuf {
    folder.join(listed(folder).last().unwrap()["name"].as_str().unwrap())
}

/// The largest file of rows in a backup.
fn rows_file(backup: &Path) -> PathBuf {
    let files = fs::read_dir(backup).unwrap().map(|file| file.unwrap().path());
    let rows = files.filter(|file| file.extension().is_some_and(|end| end == "rows"));
    rows.max_by_key(|file| fs::metadata(file).unwrap().len()).unwrap()
}

/// Everything in a bucket, as a dump shows it. The siblings of a key are sorted: their order depends on ids of nodes.
fn dump(node: &Node, bucket: &str) -> Vec<Value> {
    let dumped = request("GET", &node.url(&format!("/v1/kv/{bucket}?values=true")));
    let dumped = dumped.header("Accept", "application/x-ndjson").send().expect(200).text();
    let sorted = |line: &str| {
        let mut line: Value = serde_json::from_str(line).unwrap();
        if let Some(siblings) = line.get_mut("siblings").and_then(Value::as_array_mut) {
            siblings.sort_by_key(Value::to_string);
        }
        line
    };
    dumped.lines().map(sorted).collect()
}

/// Stores `count` values of this size.
fn fill(node: &Node, bucket: &str, count: usize, bytes: usize) {
    let value = "x".repeat(bytes);
    let line = |i| json!({"op": "put", "bucket": bucket, "key": format!("k{i:05}"), "text": value}).to_string() + "\n";
    for part in (0..count).collect::<Vec<_>>().chunks(500) {
        let batch: String = part.iter().map(line).collect();
        let answers = request("POST", &node.url("/v1/batch")).body(batch).send().expect(200).text();
        assert_eq!(answers.matches("\"status\":204").count(), part.len(), "{answers:.1000}");
    }
}

#[test]
fn a_backup_of_three_nodes_comes_back_in_one() {
    let cluster = Cluster::start(3);
    let folder = cluster.directory().join("backups");
    let put = |key: &str, value: &[u8]| cluster[0].object("PUT", "full", key).w(3).body(value);
    put("binary", &(0..=255).collect::<Vec<u8>>()).header("Content-Type", "image/x").send().expect(204);
    put("json", br#"{"x":1.10}"#).header("Content-Type", "application/json").send().expect(204);
    let all = put("all", b"v").header("Content-Type", "a/b").header("Content-Encoding", "br");
    all.header("Rondo-Meta-A", "1").header("Rondo-Ttl", "7d").send().expect(204);
    put("large", &vec![7; 3 << 20]).send().expect(204);
    put("deleted", b"x").send().expect(204);
    cluster[0].object("DELETE", "full", "deleted").w(3).send().expect(204);
    let seen = put("siblings", b"0").send().expect(204).context();
    for (node, value) in cluster.nodes().iter().zip(["one", "two", "three"]) {
        node.object("PUT", "full", "siblings")
            .w(3)
            .context(&seen)
            .header("Rondo-Ttl", "9d")
            .body(value)
            .send()
            .expect(204);
    }
    let properties = json!({"ttl": "1h", "blind_put": "sibling"}).to_string();
    request("PUT", &cluster[1].url("/v1/buckets/short")).body(properties).send().expect(200);
    eventually(SOON, "the properties on all nodes", || {
        let seen = cluster[0].get("/v1/buckets/short").json();
        holds(seen["blind_put"] == "sibling", || seen.to_string())
    });
    cluster[0].object("PUT", "short", "k").body("kept").send().expect(204);

    let status = || rondo(args(&["status"], &cluster.endpoints())).run().expect(0).text();
    assert!(status().contains("there is no backup yet"), "{}", status());
    backup(&cluster, &folder, &[]).expect(0);
    assert!(status().contains("ago: 6 keys") && status().contains(folder.to_str().unwrap()), "{}", status());
    for node in cluster.nodes() {
        assert!(node.metric("rondo_last_backup_timestamp_seconds") > 1.7e9, "{}", node.name());
    }
    assert_eq!((listed(&folder).len(), &listed(&folder)[0]["keys"]), (1, &json!(6)));
    rondo(["backup", "verify", folder.to_str().unwrap()]).run().expect(0);

    let other = Cluster::start(1);
    // What stands under a key of the backup is replaced. Other keys stay.
    for key in ["json", "mine"] {
        other[0].object("PUT", "full", key).body("before").send().expect(204);
    }
    restore(&other, &folder, &[]).expect(0);
    assert_eq!(other[0].object("GET", "full", "mine").send().expect(200).text(), "before");
    other[0].object("DELETE", "full", "mine").send().expect(204);
    assert_eq!(dump(&other[0], "full"), dump(&cluster[0], "full"));
    assert_eq!(dump(&other[0], "short"), dump(&cluster[0], "short"));
    let (set, restored) = (cluster[0].get("/v1/buckets/short").json(), other[0].get("/v1/buckets/short").json());
    assert_eq!(restored, set, "the properties of the bucket");

    restore(&other, &folder, &["--bucket", "full", "--prefix", "s", "--as", "copy"]).expect(0);
    let copy = dump(&other[0], "copy");
    assert_eq!((copy.len(), &copy[0]["key"], &copy[1]), (2, &json!("siblings"), &json!({"end": true, "count": 1})));
    restore(&other, &folder, &["--bucket", "fall"]).expect(5).says(&["no bucket fall", "full, short"]);

    // A key that the nodes refuse does not keep the others from coming back.
    let small = Cluster::builder(1).env("RONDO_LIMITS__VALUE_BYTES", 1 << 20).start();
    restore(&small, &folder, &[]).expect(1).says(&["key \"large\" in bucket full: 413", "1 key was not restored"]);
    let restored: Vec<_> =
        dump(&small[0], "full").iter().filter_map(|line| line["key"].as_str().map(str::to_owned)).collect();
    assert_eq!(restored, ["all", "binary", "json", "siblings"].map(String::from).to_vec());
}

#[test]
fn a_later_backup_has_only_what_is_new_and_forgets_what_was_deleted() {
    let cluster = small(3).start();
    let folder = cluster.directory().join("backups");
    fill(&cluster[0], "b", 1_000, 1_000);
    // There is nothing to build on yet.
    backup(&cluster, &folder, &["--since", "latest"]).expect(0).says(&["copies everything"]);
    cluster[0].object("PUT", "b", "k00007").body("changed").send().expect(204);
    cluster[1].object("PUT", "b", "new").body("new").send().expect(204);
    cluster[2].object("DELETE", "b", "k00008").send().expect(204);
    backup(&cluster, &folder, &["--since", "latest"]).expect(0);
    let expected = dump(&cluster[0], "b");
    cluster[0].object("PUT", "b", "too late").body("x").send().expect(204);

    let all = listed(&folder);
    assert_eq!(all[1]["builds_on"], all[0]["name"]);
    assert_eq!((&all[0]["keys"], &all[1]["keys"]), (&json!(1_000), &json!(1_000)));
    let stored = |backup: &Value| backup["stored_bytes"].as_u64().unwrap();
    assert!(stored(&all[0]) > 1_000_000 && stored(&all[1]) < 100_000, "{all:?}");
    let other = Cluster::start(1);
    restore(&other, &folder, &[]).expect(0);
    assert_eq!(dump(&other[0], "b"), expected);

    // The first one is kept as long as another one builds on it.
    backup(&cluster, &folder, &["--since", all[0]["name"].as_str().unwrap(), "--keep", "1"]).expect(0);
    assert_eq!(
        listed(&folder).iter().map(|backup| &backup["builds_on"]).collect::<Vec<_>>(),
        [&Value::Null, &all[0]["name"]]
    );
    backup(&cluster, &folder, &["--keep", "1"]).expect(0);
    assert_eq!(listed(&folder).len(), 1);
    let unknown = backup(&cluster, &folder, &["--since", all[0]["name"].as_str().unwrap()]).expect(5);
    unknown.says(&["no complete backup"]);
}

#[test]
fn an_interrupted_backup_does_not_look_whole_and_is_continued() {
    let cluster = Cluster::builder(3).env("RONDO_PARTITIONS", 256).start();
    let folder = cluster.directory().join("backups");
    fill(&cluster[0], "b", 400, 20_000);
    let mut slow = command(binary());
    slow.args(["backup", folder.to_str().unwrap(), "--rate", "1", "--endpoint", &cluster.endpoints()]);
    let mut slow = Child::spawn(slow, &cluster.directory().join("backup.log"));
    let complete = |folder: &Path| {
        let files = fs::read_dir(folder).into_iter().flatten().map(|file| file.unwrap().path());
        files.filter(|file| file.extension().is_some_and(|end| end == "index")).count()
    };
    let interrupted = eventually(SOON, "some partitions", || {
        assert!(slow.ended().is_none(), "the backup was too fast to interrupt it");
        let folders = fs::read_dir(&folder).map_err(|error| error.to_string())?;
        let found = folders.map(|entry| entry.unwrap().path()).find(|folder| complete(folder) > 0);
        found.ok_or_else(|| "no partitions yet".to_owned())
    });
    slow.kill();
    let partitions = complete(&interrupted);
    assert!(partitions < 4);
    assert_eq!(listed(&folder)[0]["state"], "interrupted");
    restore(&cluster, &folder, &[]).expect(5).says(&["no complete backup"]);
    let name = interrupted.file_name().unwrap().to_str().unwrap();
    restore(&cluster, &folder, &[name]).expect(1).says(&["was interrupted", "cannot be restored"]);

    backup(&cluster, &folder, &[]).expect(0).says(&["continuing the backup", name]);
    let all = listed(&folder);
    assert_eq!((all.len(), &all[0]["name"], &all[0]["keys"]), (1, &json!(name), &json!(400)));
    rondo(["backup", "verify", folder.to_str().unwrap()]).run().expect(0);
    let unfinished = |file: &fs::DirEntry| file.file_name().to_str().unwrap().contains('#');
    assert!(!fs::read_dir(&interrupted).unwrap().any(|file| unfinished(&file.unwrap())), "nothing is left over");
}

#[test]
fn damage_and_wrong_folders_are_named() {
    let cluster = small(1).start();
    let (folder, node) = (cluster.directory().join("backups"), &cluster[0]);
    fill(node, "b", 200, 100);
    backup(&cluster, &folder, &[]).expect(0);
    let (whole, verify) = (last_folder(&folder), || rondo(["backup", "verify", folder.to_str().unwrap()]).run());
    let rows = rows_file(&whole);
    let before = fs::read(&rows).unwrap();
    let name = rows.file_name().unwrap().to_str().unwrap();
    let mut damaged = before.clone();
    damaged[before.len() / 2] ^= 1;
    node.object("PUT", "b", "k00000").body("present").send().expect(204);
    for (content, what) in [(&damaged[..], "checksum"), (&before[1..], "bytes instead of")] {
        fs::write(&rows, content).unwrap();
        verify().expect(1).says(&[name, "is damaged", what, "make a new backup"]);
        restore(&cluster, &folder, &[]).expect(1).says(&[name, "nothing was written"]);
    }
    fs::remove_file(&rows).unwrap();
    verify().expect(1).says(&[name, "is missing"]);
    assert_eq!(node.object("GET", "b", "k00000").send().expect(200).text(), "present", "nothing was written");
    fs::write(&rows, &before).unwrap();
    verify().expect(0);
    let manifest = whole.join("manifest.json");
    let text = fs::read_to_string(&manifest).unwrap();
    fs::write(&manifest, text.replacen("\"keys\":200", "\"keys\":201", 1)).unwrap();
    verify().expect(1).says(&["manifest.json is damaged"]);
    fs::write(&manifest, text).unwrap();

    restore(&cluster, &whole, &[]).expect(5).says(&["this is a single backup", "give its parent directory"]);
    restore(&cluster, &rows, &[]).expect(1).says(&["this is a file"]);
    restore(&cluster, &folder.join("gone"), &[]).expect(1).says(&["no such directory"]);
    backup(&cluster, &folder.join("gone/deeper"), &[]).expect(1).says(&["cannot be created"]);
    let photos = cluster.directory().join("photos");
    fs::create_dir(&photos).unwrap();
    fs::write(photos.join("a.png"), "x").unwrap();
    backup(&cluster, &photos, &[]).expect(1).says(&["other files (a.png)", "choose an empty location"]);
    backup(&Cluster::start(1), &folder, &[]).expect(1).says(&["another cluster's backups"]);
}

#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn a_full_disk_says_what_to_do_and_the_next_run_goes_on() {
    let cluster = Cluster::start(1);
    let folder = cluster.directory().join("backups");
    fill(&cluster[0], "b", 500, 5_000);
    let disk = Disk::with_plan("enospc 5 * write */#.#.#");
    let endpoints = cluster.endpoints();
    let run = rondo(args(&["backup", folder.to_str().unwrap()], &endpoints));
    let full = disk.environment(&folder).into_iter().fold(run, |run, (name, value)| run.env(&name, value));
    full.run().expect(1).says(&["the disk is full", "free some space", "run the same command again"]);
    assert_eq!(listed(&folder)[0]["state"], "interrupted");
    backup(&cluster, &folder, &[]).expect(0).says(&["continuing"]);
    assert_eq!((listed(&folder).len(), &listed(&folder)[0]["keys"]), (1, &json!(500)));
}

#[test]
fn a_backup_under_load_survives_the_death_of_a_node_and_has_every_acknowledged_value() {
    let mut cluster = Cluster::builder(3).env("RONDO_PARTITIONS", 256).start();
    let folder = cluster.directory().join("backups");
    fill(&cluster[0], "still", 300, 15_000);
    let addresses = cluster.nodes().iter().map(Node::client_addr).collect::<Vec<_>>();
    let earlier = Load::start(&addresses, "earlier", 4);
    earlier.wait_for(2_000);
    // From here on, every value of `earlier` is acknowledged.
    let earlier = earlier.stop();
    assert_eq!(earlier.failures, Vec::<String>::new());
    let during = Load::start(&addresses, "during", 4);
    let (endpoints, target) = (cluster.endpoints(), folder.clone());
    let copying =
        std::thread::spawn(move || rondo(args(&["backup", target.to_str().unwrap(), "--rate", "1"], &endpoints)).run());
    eventually(SOON, "the first partitions", || {
        let files = fs::read_dir(&folder).into_iter().flatten().flatten().map(|backup| backup.path());
        let files = files.filter_map(|backup| fs::read_dir(backup).ok()).flatten().count();
        holds(files > 1, || format!("{files} files"))
    });
    cluster[2].kill();
    copying.join().unwrap().expect(0);
    during.stop();

    let other = Cluster::start(5);
    restore(&other, &folder, &[]).expect(0);
    for key in &earlier.written {
        assert_eq!(other[0].object("GET", "earlier", key).send().expect(200).text(), *key);
    }
    assert_eq!(dump(&other[4], "still"), dump(&cluster[0], "still"));
}

#[test]
fn too_few_replicas_are_an_error_that_names_the_others() {
    let mut cluster = Cluster::for_faults(3).start();
    fill(&cluster[0], "b", 100, 10);
    let page = |cluster: &Cluster| {
        let page = request("POST", &cluster[0].url("/v1/admin/backup/3"));
        // A request for the first page, without an earlier backup.
        page.header("Content-Type", "application/vnd.rondo.backup").body([0; 4]).send()
    };
    page(&cluster).expect(200);
    cluster[1].kill();
    cluster.settled(&[0], "degraded");
    page(&cluster).expect(200);
    cluster[2].kill();
    cluster.settled(&[0], "unavailable");
    let detail = page(&cluster).problem(503)["detail"].as_str().unwrap().to_owned();
    let parts = ["partition 3 ", "2 of its replicas must respond", "n2", "n3"];
    assert!(parts.iter().all(|part| detail.contains(part)), "{detail}");
}

/// The page has two scripts before the part that `undo.rs` runs. Only the addresses of the nodes are others.
#[test]
fn the_commands_in_the_documentation_work() {
    let cluster = small(3).start();
    fill(&cluster[0], "fruit", 9, 10);
    put(&cluster, "fruit/apple", "red");
    let page = fs::read_to_string(workspace().join("docs/guides/backup.md")).unwrap();
    let (page, _) = page.split_once("\n## Undoing a bad deploy\n").unwrap();
    let scripts: Vec<&str> = page.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    let scripts = scripts.join("\n");
    let addresses = "http://127.0.0.1:7700,http://127.0.0.1:7710,http://127.0.0.1:7720";
    assert_eq!((scripts.matches("rondo ").count(), scripts.matches(addresses).count()), (9, 1), "{scripts}");
    let path = format!("{}:{}", binary().parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut shell = command(Path::new("sh"));
    shell.args(["-ec", &scripts.replace(addresses, &cluster.endpoints())]);
    let done = shell.current_dir(cluster.directory()).env("PATH", path).output().unwrap();
    assert!(done.status.success(), "{done:?}");
    assert_eq!(dump(&cluster[0], "fruit-yesterday").len(), 11);
}

/// The CronJob's command, with a folder instead of its bucket.
#[test]
fn the_cron_job_makes_a_backup() {
    let job = object("CronJob", "rondo-backup")["spec"].clone();
    assert_eq!((&job["suspend"], &job["concurrencyPolicy"]), (&true.into(), &"Replace".into()));
    let container = &job["jobTemplate"]["spec"]["template"]["spec"]["containers"][0];
    let (variable, service) = (&container["env"][0], object("Service", "rondo"));
    assert_eq!(
        (variable["name"].as_str(), variable["value"].as_str()),
        (Some("RONDO_ENDPOINT"), Some("http://rondo:7700"))
    );
    assert_eq!(service["spec"]["ports"][0]["port"].as_u64(), Some(7_700));
    let cluster = Cluster::start(1);
    let folder = cluster.directory().join("backups");
    let arguments = container["args"].as_sequence().unwrap().iter().map(|argument| argument.as_str().unwrap());
    let arguments = arguments.map(|text| if text.starts_with("s3://") { folder.to_str().unwrap() } else { text });
    rondo(arguments).env("RONDO_ENDPOINT", cluster.endpoints()).run().expect(0);
    assert_eq!(listed(&folder)[0]["state"], "whole");
}
