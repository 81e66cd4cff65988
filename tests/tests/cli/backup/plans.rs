//! What a restore does with a cluster that has data.

use rondo_tests::{Cluster, eventually, holds, request};
use serde_json::{Value, json};

use super::{SOON, backup, fill, listed, put, restore, single, small, small_for_faults, value};

fn properties(cluster: &Cluster, bucket: &str) -> Value {
    cluster[0].get(&format!("/v1/buckets/{bucket}")).json()
}

#[test]
fn a_dry_run_shows_the_plan_and_an_odd_bucket_stops_no_other() {
    let ((lost, folder), new) = (single(), small(1).start());
    for bucket in ["filled", "limited"] {
        lost.make_linearizable(bucket);
    }
    lost[0].set_bucket("siblings", &json!({"blind_put": "sibling"})).expect(200);
    for path in ["filled/k", "limited/k", "plain/new", "plain/equal", "plain/other", "siblings/k", "siblings/k"] {
        put(&lost, path, "saved");
    }
    backup(&lost, &folder, &[]).expect(0);
    new[0].set_bucket("limited", &json!({"limits": {"requests_per_second": 2000}})).expect(200);
    new[0].set_bucket("siblings", &json!({"conflict": "lww"})).expect(200);
    for (path, value) in [("filled/k", "mine"), ("plain/equal", "saved"), ("plain/other", "mine")] {
        put(&new, path, value);
    }
    let said = ["filled is left out: it was linearizable", "siblings is left out", "limited keeps limits"];
    let plan = restore(&new, &folder, &["--dry-run", "--output", "json"]).expect(6).says(&said).text();
    let plan: Value = serde_json::from_str(&plan).unwrap();
    assert_eq!((&plan["keys"], &plan["buckets"][1]["properties"]["mode"]), (&json!(4), &json!("linearizable")));
    assert_eq!(plan["buckets"][2]["comparison"], json!({"new": 1, "replaced": 1, "equal": 1}));
    assert_eq!((value(&new, "plain/new"), &properties(&new, "limited")["mode"]), (None, &json!("eventual")));

    restore(&new, &folder, &[]).expect(6).says(&said);
    let values = ["filled/k", "limited/k", "plain/other"].map(|path| value(&new, path).unwrap());
    assert_eq!(values, ["mine", "saved", "saved"]);
    let limited = properties(&new, "limited");
    assert!(limited["mode"] == "linearizable" && limited["limits"]["requests_per_second"] == 2000, "{limited}");
}

#[test]
fn a_dry_run_counts_expired_keys_as_the_restore_does() {
    let (cluster, folder) = single();
    put(&cluster, "b/lasting", "v");
    // A backup leaves out what has expired before it, so a slow one is repeated with a longer TTL.
    let is_saved = [2, 8, 32].into_iter().any(|seconds| {
        cluster[0].object("PUT", "b", "brief").header("Rondo-Ttl", format!("{seconds}s")).body("v").send().expect(204);
        backup(&cluster, &folder, &[]).expect(0);
        value(&cluster, "b/brief").is_some()
    });
    assert!(is_saved);
    eventually(SOON, "the expiry", || holds(value(&cluster, "b/brief").is_none(), String::new));
    for (bucket, new, equal) in [("b", 0, 1), ("empty", 1, 0)] {
        let run = |more: &[&str]| {
            restore(&cluster, &folder, &[&["--bucket", "b", "--as", bucket], more].concat()).expect(0).text()
        };
        assert!(run(&["--dry-run"]).contains("would be restored; 1 has expired"));
        let [plan, done] = [&["--dry-run", "--output", "json"][..], &["--output", "json"]]
            .map(|more| serde_json::from_str::<Value>(&run(more)).unwrap());
        assert_eq!(plan["buckets"][0]["comparison"], json!({"new": new, "replaced": 0, "equal": equal}));
        for report in [plan, done] {
            assert_eq!((&report["keys"], &report["expired"]), (&json!(1), &json!(1)), "{report}");
        }
    }
    for more in [&["--dry-run"][..], &[]] {
        let arguments = [&["--key", "b/brief"], more].concat();
        restore(&cluster, &folder, &arguments).expect(5).says(&["has expired"]);
    }
}

#[test]
fn live_registers_are_set_back_only_at_the_word_of_the_operator() {
    let (cluster, folder) = single();
    cluster.make_linearizable("locks");
    let take = || request("POST", &cluster[0].url("/v1/kv/locks/fence?add=1")).send().expect(200).text();
    take();
    put(&cluster, "locks/door", "former");
    backup(&cluster, &folder, &[]).expect(0);
    let etag = || cluster[0].get("/v1/kv/locks/door").etag();
    let before = etag();
    restore(&cluster, &folder, &[]).expect(0);
    assert_eq!(etag(), before, "equal registers are not touched");

    cluster[0].object("DELETE", "locks", "door").send().expect(204);
    restore(&cluster, &folder, &[]).expect(6).says(&["locks", "--overwrite-registers"]);
    assert_eq!(value(&cluster, "locks/door"), None, "a released lock stays free");
    restore(&cluster, &folder, &["--key", "locks/door"]).expect(0);
    take();
    restore(&cluster, &folder, &[]).expect(6);
    restore(&cluster, &folder, &["--key", "locks/fence"]).expect(6);
    assert_eq!(take(), "3\n");
    restore(&cluster, &folder, &["--overwrite-registers"]).expect(0).says(&["fencing numbers"]);
    assert_eq!(take(), "2\n");

    for key in ["door", "fence"] {
        cluster[0].object("DELETE", "locks", key).send().expect(204);
    }
    restore(&cluster, &folder, &[]).expect(6);
    assert_eq!(value(&cluster, "locks/door"), None, "also if no other lock is held");
}

#[test]
fn one_key_comes_back_as_it_was_at_a_time() {
    let (cluster, folder) = single();
    let paths = ["b/k", "b/k/1", "b/k2", "b/l", "b/m", "c/k"];
    for day in ["monday", "tuesday", "wednesday"] {
        paths.iter().for_each(|path| put(&cluster, path, day));
        backup(&cluster, &folder, &["--since", "latest"]).expect(0);
    }
    // Two backups can end in one second, but not three.
    let all = listed(&folder);
    let (at, day) = (&all[0]["finished"], if all[1]["finished"] == all[0]["finished"] { "tuesday" } else { "monday" });
    for path in paths {
        assert_eq!(value(&cluster, path).unwrap(), "wednesday");
        restore(&cluster, &folder, &["--key", path, "--at", at.as_str().unwrap()]).expect(0);
        assert_eq!(value(&cluster, path).unwrap(), day);
    }
    restore(&cluster, &folder, &["--bucket", "b", "--key", "k/1", "--as", "copy"]).expect(0);
    assert_eq!(value(&cluster, "copy/k/1").unwrap(), "wednesday");
    restore(&cluster, &folder, &["--key", "b/never"]).expect(5).says(&["has no value"]);
    restore(&cluster, &folder, &["--at", "1d ago"]).expect(5).says(&["no backup was complete"]);
}

#[test]
fn a_bucket_above_its_quota_is_restored_whole_and_keeps_the_quota() {
    let (cluster, folder) = single();
    fill(&cluster[0], "b", 30, 1);
    cluster[0].set_bucket("b", &json!({"quota": 1})).expect(200);
    backup(&cluster, &folder, &[]).expect(0);
    restore(&cluster, &folder, &["--bucket", "b", "--as", "copy"]).expect(0);
    assert_eq!(
        (value(&cluster, "copy/k00029").unwrap(), &properties(&cluster, "copy")["quota"]),
        ("x".into(), &json!(1))
    );
    // This bucket refuses writes already.
    restore(&cluster, &folder, &["--bucket", "b"]).expect(0);
    assert_eq!(properties(&cluster, "b")["quota"], 1);
}

#[test]
fn a_w_above_the_number_of_replicas_is_lowered_with_a_warning() {
    let (cluster, folder) = single();
    put(&cluster, "b/k", "v");
    backup(&cluster, &folder, &[]).expect(0);
    let run = |w| restore(&cluster, &folder, &["--bucket", "b", "--as", "copy", "--w", w]).expect(0);
    run("7").says(&["bucket copy has fewer than 7 replicas, so --w all is used"]);
    assert_eq!(value(&cluster, "copy/k").unwrap(), "v");
    assert!(!run("1").stderr.contains("--w"));
}

#[test]
fn lines_above_the_rate_of_a_bucket_are_repeated_and_written_once() {
    let (cluster, folder) = single();
    fill(&cluster[0], "b", 30, 1);
    backup(&cluster, &folder, &[]).expect(0);
    cluster[0].set_bucket("slow", &json!({"blind_put": "sibling", "limits": {"requests_per_second": 15}})).expect(200);
    restore(&cluster, &folder, &["--bucket", "b", "--as", "slow"]).expect(0);
    cluster[0].set_bucket("slow", &json!({"limits": null})).expect(200);
    (0..30).for_each(|key| assert_eq!(value(&cluster, &format!("slow/k{key:05}")).unwrap(), "x"));
}

#[test]
fn a_restore_goes_on_without_a_node_and_without_a_bucket_that_needs_it() {
    let ((lost, folder), mut new) = (single(), small_for_faults(3).start());
    put(&lost, "all/k", "v");
    put(&lost, "most/k", "v");
    backup(&lost, &folder, &[]).expect(0);
    new[0].set_bucket("all", &json!({"w": "all"})).expect(200);
    new[1].kill();
    new.settled(&[0, 2], "degraded");
    restore(&new, &folder, &["--retry-for", "6"]).expect(1).says(&["bucket all is incomplete"]);
    assert_eq!(value(&new, "most/k").unwrap(), "v");
}
