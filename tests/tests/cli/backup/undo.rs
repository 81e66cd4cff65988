//! Undoing a bad deploy while clients keep writing, as docs/guides/backup.md describes it.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::Duration;

use rondo_tests::{Cluster, binary, command, eventually, holds, request, rondo, ticks, workspace};
use serde_json::{Value, json};

use super::{SOON, backup, dump, listed, put, restore, single, small, value};

/// Keys in each bucket of the incident.
const KEYS: usize = 24;

/// The time of the nodes, after all writes so far.
fn now(cluster: &Cluster) -> String {
    put(cluster, "clock/now", "");
    cluster[0].get("/v1/kv/clock").expect(200).json()["items"][0]["modified"].as_str().unwrap().into()
}

fn delete(cluster: &Cluster, path: &str) {
    request("DELETE", &cluster[0].url(&format!("/v1/kv/{path}"))).send().expect(204);
}

/// Writes the JSON string `text` under these keys, or deletes them.
fn write_all(cluster: &Cluster, buckets: &[&str], keys: impl Iterator<Item = usize> + Clone, text: Option<&str>) {
    let line = |bucket: &str, key| match text {
        Some(text) => json!({"op": "put", "bucket": bucket, "key": format!("g/{key}"), "value": {"by": text}}),
        None => json!({"op": "delete", "bucket": bucket, "key": format!("g/{key}")}),
    };
    let lines = Vec::from_iter(buckets.iter().flat_map(|bucket| keys.clone().map(|key| line(bucket, key))));
    rondo(["batch", "--endpoint", &cluster.endpoints()]).stdin(json!(lines).to_string()).run().expect(0);
}

#[test]
fn a_window_is_undone_in_every_kind_of_bucket_and_no_client_loses() {
    // No tombstone is reaped during the test.
    let cluster = small(3).env("RONDO_ANTI_ENTROPY__REAP_INTERVAL_MS", 3_600_000).start();
    let folder = cluster.directory().join("backups");
    let buckets = ["plain", "lww", "documents", "registers", "items~grouped", "expiring"];
    cluster[0].set_bucket("lww", &json!({"conflict": "lww"})).expect(200);
    cluster[0].set_bucket("documents", &json!({"conflict": "merge"})).expect(200);
    cluster[0].set_bucket("expiring", &json!({"ttl": "9d"})).expect(200);
    cluster.make_linearizable("registers");
    write_all(&cluster, &buckets, 0..KEYS, Some("saved"));
    let seen = cluster[0].object("GET", "plain", "siblings").send().context();
    for text in ["one", "two", "three"] {
        cluster[0].object("PUT", "plain", "siblings").context(&seen).body(text).send().expect(204);
    }
    backup(&cluster, &folder, &[]).expect(0);
    let name = listed(&folder)[0]["name"].as_str().unwrap().to_owned();

    // A key's remainder by 6 decides on its history.
    let with_remainder = |remainder| (remainder..KEYS).step_by(6);
    write_all(&cluster, &buckets, with_remainder(0), Some("before"));
    let from = now(&cluster);
    write_all(&cluster, &buckets, with_remainder(1).chain(with_remainder(2)).chain(with_remainder(3)), Some("bad"));
    write_all(&cluster, &buckets, with_remainder(4), None);
    put(&cluster, "plain/siblings", "bad");
    let until = now(&cluster);
    write_all(&cluster, &buckets, with_remainder(2), Some("after"));
    write_all(&cluster, &buckets, with_remainder(5), None);

    let window = [&name, "--undo-from", &from, "--undo-until", &until];
    thread::scope(|scope| {
        for (writer, bucket) in buckets.into_iter().enumerate() {
            let node = &cluster[writer % 3];
            // Some of these writes come before that of the restore, and some after it.
            scope.spawn(move || {
                for (_, key) in ticks(KEYS, Duration::from_millis(400)).zip(with_remainder(3)) {
                    node.object("PUT", bucket, &format!("g/{key}")).body(r#"{"by":"client"}"#).send().expect(204);
                }
            });
        }
        let all = restore(&cluster, &folder, &window).expect(6);
        all.says(&["bucket registers is left out", "because of a write outside the window"]);
        restore(&cluster, &folder, &[&window[..], &["--bucket", "registers"]].concat()).expect(0);
    });
    let writers = [Some("before"), Some("saved"), Some("after"), Some("client"), Some("saved"), None];
    let expected = Vec::from_iter((0..KEYS).map(|key| writers[key % 6].map(|by| json!({"by": by}))));
    for bucket in buckets {
        let lines = dump(&cluster[0], bucket);
        // The clients send no content type, so only a document has their value as JSON.
        let json = |line: &Value| line["text"].as_str().map_or(line["value"].clone(), |text| text.parse().unwrap());
        let found = |key| lines.iter().find(|line| line["key"] == format!("g/{key}")).map(json);
        assert_eq!(Vec::from_iter((0..KEYS).map(found)), expected, "{bucket}");
    }
    assert!(cluster[0].get("/v1/kv/expiring/g/1").header("Rondo-Expires").is_some());
    let siblings = dump(&cluster[0], "plain").into_iter().find(|line| line["key"] == "siblings").unwrap();
    let texts = Vec::from_iter(siblings["siblings"].as_array().unwrap().iter().map(|it| it["text"].as_str().unwrap()));
    assert_eq!(texts, ["one", "three", "two"]);

    let plain = restore(&cluster, &folder, &["--bucket", "lww"]).expect(0);
    plain.says(&[&format!("replaces {} newer values in bucket lww", KEYS / 2)]);
}

/// Only the times are others than in the guide.
#[test]
fn the_commands_of_the_guide_undo_the_incident() {
    let (cluster, folder) = single();
    ["orders/17", "orders/18", "orders/old-1", "customers/ann", "customers/bob"]
        .into_iter()
        .for_each(|path| put(&cluster, path, "good"));
    cluster[0].set_bucket("invoices", &json!({"ttl": 2})).expect(200);
    put(&cluster, "invoices/1", "good");
    backup(&cluster, &folder, &[]).expect(0);
    let from = now(&cluster);
    ["orders/17", "orders/18", "orders/new"].into_iter().for_each(|path| put(&cluster, path, "bad"));
    delete(&cluster, "customers/ann");
    rondo(["bucket", "drop", "orders", "--prefix", "old-", "--yes", "--endpoint", &cluster.endpoints()])
        .run()
        .expect(0);
    let until = now(&cluster);
    ["orders/18", "customers/bob"].into_iter().for_each(|path| put(&cluster, path, "later"));
    eventually(SOON, "the expiry", || holds(value(&cluster, "invoices/1").is_none(), String::new));

    let page = fs::read_to_string(workspace().join("docs/guides/backup.md")).unwrap();
    let (_, page) = page.split_once("\n## Undoing a bad deploy\n").unwrap();
    let script: String = page.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    let script = script.replace("2027-03-04T14:00Z", &from).replace("2027-03-04T14:10Z", &until);
    let path = format!("{}:{}", binary().parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut shell = command(Path::new("sh"));
    shell.args(["-ec", &script]).current_dir(cluster.directory()).env("PATH", path);
    let done = shell.env("RONDO_ENDPOINT", cluster.endpoints()).output().unwrap();
    assert!(done.status.success(), "{done:?}");
    let shown = String::from_utf8(done.stdout).unwrap();
    for part in [
        "bucket orders, 1 key: prefix \"old-\"",
        "replace orders/17 (written ",
        "  backup:  good\n  cluster: bad\n",
        "keep orders/18 (changed, written ",
        "add orders/old-1",
    ] {
        assert!(shown.contains(part), "{part:?} is missing in\n{shown}");
    }
    let paths =
        ["orders/17", "orders/18", "orders/old-1", "orders/new", "customers/ann", "customers/bob", "invoices/1"];
    let values = paths.map(|path| value(&cluster, path).unwrap());
    assert_eq!(values, ["good", "later", "good", "bad", "good", "later", "good"]);
    assert_eq!(cluster[0].get("/v1/kv/invoices/1").header("Rondo-Expires"), None);
    assert_eq!(cluster[0].get("/v1/buckets/invoices").json()["ttl"], Value::Null);
    let created: Value = serde_json::from_slice(&fs::read(cluster.directory().join("created.jsonl")).unwrap()).unwrap();
    assert_eq!((&created["key"], &created["backup"]), (&json!("new"), &json!([])));
    assert_eq!(created["cluster"][0]["text"], "bad");
    assert_eq!(created["etag"], cluster[0].get("/v1/kv/orders/new").etag());
}

#[test]
fn an_undo_passes_a_full_quota_and_lifts_no_limit() {
    let (cluster, folder) = single();
    [("b/kept", "good"), ("b/small", "good"), ("b/large", "too large")]
        .into_iter()
        .for_each(|(path, text)| put(&cluster, path, text));
    cluster[0].set_bucket("b", &json!({"quota": 1, "limits": {"value_bytes": 4}})).expect(200);
    backup(&cluster, &folder, &[]).expect(0);
    ["b/small", "b/large"].into_iter().for_each(|path| delete(&cluster, path));
    let status_of_put = || cluster[0].object("PUT", "b", "kept").body("good").send().status;
    eventually(SOON, "a full bucket", || holds(status_of_put() == 403, String::new));

    let undo =
        || restore(&cluster, &folder, &["--bucket", "b", "--missing"]).expect(1).says(&["1 key was not restored"]);
    undo();
    assert_eq!((value(&cluster, "b/small"), value(&cluster, "b/large")), (Some("good".into()), None));
    assert!(!undo().stderr.contains("is missing"), "the large key still is");
    assert_eq!(status_of_put(), 403);
}

#[test]
fn only_a_backup_with_restored_versions_is_beyond_earlier_releases() {
    let (cluster, folder) = single();
    put(&cluster, "b/k", "good");
    backup(&cluster, &folder, &[]).expect(0);
    delete(&cluster, "b/k");
    restore(&cluster, &folder, &["--bucket", "b", "--missing"]).expect(0);
    backup(&cluster, &folder, &[]).expect(0);
    restore(&cluster, &folder, &["--bucket", "b", "--as", "copy"]).expect(0);
    assert_eq!(value(&cluster, "copy/k").unwrap(), "good");
    put(&cluster, "b/k", "later");
    backup(&cluster, &folder, &[]).expect(0);

    let format = |backup: &Value| {
        let file = fs::read(folder.join(backup["name"].as_str().unwrap()).join("manifest.json")).unwrap();
        serde_json::from_slice::<Value>(&file).unwrap()["manifest"]["format"].clone()
    };
    assert_eq!(Vec::from_iter(listed(&folder).iter().map(format)), [3, 5, 3]);
}

#[test]
fn a_backup_that_is_too_late_is_no_silent_success() {
    let (cluster, folder) = single();
    cluster[0].set_bucket("b", &json!({"max_siblings": 9})).expect(200);
    ["b/k", "c/k", "c/other"].into_iter().for_each(|path| put(&cluster, path, "good"));
    backup(&cluster, &folder, &[]).expect(0);
    let from = now(&cluster);
    ["b/k", "c/k"].into_iter().for_each(|path| delete(&cluster, path));
    put(&cluster, "c/other", "bad");
    let until = now(&cluster);
    backup(&cluster, &folder, &["--since", "latest"]).expect(0);
    let names = Vec::from_iter(listed(&folder).iter().map(|it| it["name"].as_str().unwrap().to_owned()));
    let run = |line: &str| restore(&cluster, &folder, &Vec::from_iter(line.split(' ')));

    let advice = format!("the latest backup that has it is {}", names[0]);
    for (selection, code) in [("--bucket b", 0), ("--bucket c --prefix k", 0), ("--key c/k", 5)] {
        run(selection).expect(code).says(&[&advice]);
    }
    run("--bucket b --missing").expect(5).says(&[&advice]);
    run("--bucket never").expect(5).says(&["has no bucket never", "no earlier backup has it"]);
    run("--key c/never").expect(5).says(&["no earlier backup has it"]);
    run("--bucket c --missing").expect(0).says(&["add --at"]);
    run(&format!("{} --undo-from {from} --undo-until {until}", names[1])).expect(6).says(&["choose an earlier backup"]);
    run(&format!("--undo-from {until} --undo-until {from}")).expect(2).says(&["must be before"]);
    run(&format!("--undo-from {from} --undo-until 2200-01-01T00:00Z")).expect(2).says(&["in the future"]);
    assert_eq!((value(&cluster, "c/k"), value(&cluster, "c/other")), (None, Some("bad".into())));
}
