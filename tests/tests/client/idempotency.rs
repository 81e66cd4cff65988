//! A caller's own idempotency key has the same promise as over HTTP, in Rust and on the command line.

use std::time::Duration;

use rondo_client::{Client, Entry, ErrorKind, IdempotencyKey, Json};
use rondo_tests::rondo;
use serde_json::{Value, json};

use super::options::{refusal, run};
use super::{crowd_out, ok, shared};

/// More writes than a key remembers of a series.
const BETWEEN: i64 = 10;

fn stored(db: &Client, bucket: &str, key: &str) -> Option<Value> {
    ok(db.get(bucket, key)).json().unwrap()
}

/// Makes a write, replaces its value several times, and makes the write again.
fn counts_once(db: &Client, bucket: &str, key: &str, write: impl Fn(&str)) {
    ok(db.put(bucket, key, json!({"n": 100})));
    write(key);
    assert_ne!(stored(db, bucket, key), Some(json!({"n": 100})), "{bucket}/{key}");
    (1..=BETWEEN).for_each(|n| _ = ok(db.put(bucket, key, json!({"n": n}))));
    write(key);
    assert_eq!(stored(db, bucket, key), Some(json!({"n": BETWEEN})), "{bucket}/{key}");
}

#[test]
fn each_write_counts_once_after_other_writes() {
    let (_cluster, db) = shared();
    ok(db.put("own", "expiring", json!({})).ttl(Duration::from_secs(86_400)));
    let expiring = ok(db.get("own", "expiring")).values.remove(0);
    for bucket in ["counters", "documents"] {
        let check = |key: &str, write: &dyn Fn(&str)| counts_once(&db, bucket, &format!("own/{key}"), write);
        let add = |key: &str| db.add(bucket, key, -10).field("/n");
        check("add", &|key| _ = ok(add(key).idempotency_key("own")));
        check("header", &|key| _ = ok(add(key).header("idempotency-key", "own")));
        check("put", &|key| _ = ok(db.put(bucket, key, json!({})).idempotency_key("own")));
        check("expiring", &|key| _ = ok(db.put(bucket, key, expiring.clone()).idempotency_key("own")));
        check("patch", &|key| _ = ok(db.patch(bucket, key, json!({"n": 0})).idempotency_key("own")));
        check("delete", &|key| _ = ok(db.delete(bucket, key).idempotency_key("own")));
        check("batch", &|key| _ = ok(db.batch_with_key("own", [add(key), add(key)])));
    }
    let pay = |old: &Entry| Ok(Json(json!({"n": old.json::<Value>()?.and_then(|it| Some(it["n"].as_i64()? - 10))})));
    counts_once(&db, "counters", "own/update", |key| _ = ok(db.update_with_key("own", "counters", key, pay)));
    assert_eq!(refusal(db.update_with_key("own", "documents", "own/update", pay)), Some(ErrorKind::Refused));
}

#[test]
fn a_repeated_update_returns_the_present_value_even_if_it_computes_the_first_one() {
    let (_cluster, db) = shared();
    let pay = |old: &Entry| Ok(Json(old.json::<i64>()?.unwrap_or(0) - 10));
    let update = || ok(db.update_with_key("own", "counters", "own/again", pay)).json::<i64>().unwrap();
    assert_eq!(update(), Some(-10));
    for present in [0, 10] {
        ok(db.put("counters", "own/again", Json(present)));
        assert_eq!(update(), Some(present));
    }
}

#[test]
fn each_command_counts_once_after_other_writes() {
    let (cluster, db) = shared();
    let lines = ["add @ --field /n", "put @ {}", r#"patch @ {"n":0}"#, "del @", "update @ -- sed s/1/2/"];
    for (number, line) in lines.into_iter().enumerate() {
        counts_once(&db, "counters", &format!("own/command-{number}"), |key| {
            run(&cluster, &line.replace('@', &format!("counters/{key} --idempotency-key own"))).expect(0);
        });
    }
    let renew = |age: &str| run(&cluster, &format!("renew counters/own/command-0 --ttl 1d --idempotency-key r{age}"));
    let expires = || ok(db.get("counters", "own/command-0")).values[0].expires;
    renew("").expect(0);
    let first = expires();
    renew(" --idempotency-age 1s").expect(0);
    assert_eq!(expires(), first);
}

#[test]
fn a_write_is_the_same_in_each_client_and_over_http() {
    let (cluster, db) = shared();
    let post = |path| rondo_tests::request("POST", &cluster[0].url(path)).header("Idempotency-Key", "own");
    post("/v1/kv/counters/same?add=5").send().expect(200);
    assert_eq!(ok(db.add("counters", "same", 5).idempotency_key("own")), 5);
    assert_eq!(run(&cluster, "add counters/same 5 --idempotency-key own").expect(0).text(), "5\n");

    let keys = ["same/a", "same/a", "same/b"];
    let lines = keys.map(|key| json!({"op": "add", "bucket": "counters", "key": key, "add": 1}).to_string()).join("\n");
    post("/v1/batch").body(lines.as_bytes()).send().expect(200);
    ok(db.batch_with_key("own", keys.map(|key| db.add("counters", key, 1))));
    rondo(["batch", "--idempotency-key", "own", "--endpoint", &cluster.endpoints()]).stdin(lines).run().expect(0);
    assert_eq!(keys.map(|key| stored(&db, "counters", key).unwrap()), [2, 2, 1]);
}

#[test]
fn a_retry_with_an_age_is_refused_if_the_key_has_forgotten_it() {
    let (cluster, db) = shared();
    let add = || db.add("counters", "aged", 1);
    ok(add().idempotency_key("own"));
    crowd_out(&db, add);
    assert_eq!(
        refusal(add().idempotency_key(IdempotencyKey::new("own").age(Duration::from_secs(600)))),
        Some(ErrorKind::Unavailable)
    );
    run(&cluster, "add counters/aged --idempotency-key own --idempotency-age 10m").expect(7);
    assert_eq!(stored(&db, "counters", "aged").unwrap(), 2_061);
}

#[test]
fn a_key_that_would_have_no_effect_is_refused() {
    let (cluster, db) = shared();
    let put = |key: &str| db.put("own", "refused", "v").idempotency_key(key);
    assert_eq!([refusal(put("")), refusal(put("a b")), refusal(db.batch([put("own")]))], [Some(ErrorKind::Invalid); 3]);
    for line in [
        "put own/k v --idempotency-key=",
        "put own/k v --idempotency-age 1s",
        "put own v --new-key --idempotency-key k",
    ] {
        run(&cluster, line).expect(2);
    }
}
