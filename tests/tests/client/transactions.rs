//! Transactions in Rust and on the command line, with the conditions and TTLs that their calls can have.

use std::thread::scope;
use std::time::Duration;

use rondo_client::{BatchLine, Client, Entry, ErrorKind, Json};
use rondo_tests::{Cluster, rondo};
use serde_json::json;

use super::options::{refusal, run};
use super::proxy::{Sent, page, with_proxy};
use super::{SOON, ok, only, shared, wait};

const BUCKET: &str = "counters";

fn number(entry: &Entry) -> Option<i64> {
    entry.json().unwrap()
}

fn read<const N: usize>(db: &Client, keys: [&str; N]) -> Vec<Option<i64>> {
    ok(db.transaction(keys.map(|key| db.get(BUCKET, key)))).iter().map(number).collect()
}

/// A write from within the function of `transact`, which runs on the runtime of the calls.
fn put_meanwhile(cluster: &Cluster, key: &str, value: i64) {
    scope(|scope| _ = scope.spawn(|| cluster[0].object("PUT", BUCKET, key).body(value.to_string()).send().expect(204)));
}

#[test]
fn all_calls_take_effect_or_none() {
    let (_cluster, db) = shared();
    ok(db.put(BUCKET, "tx/ann", Json(50)));
    let absent = ok(db.get(BUCKET, "tx/gone"));
    let transfer = || -> [BatchLine; 4] {
        [
            db.add(BUCKET, "tx/bob", 30).into(),
            db.add(BUCKET, "tx/ann", -30).min(0).into(),
            db.check(BUCKET, "tx/frozen").if_absent().into(),
            db.delete(BUCKET, "tx/gone").if_unchanged(&absent).into(),
        ]
    };
    for _ in 0..2 {
        let results = ok(db.transaction_with_key("transfer", transfer()));
        assert_eq!(Vec::from_iter(results.iter().map(number)), [Some(30), Some(20), None, None]);
    }
    let error = wait(db.transaction(transfer())).unwrap_err();
    let line = error.failed_line().unwrap();
    assert_eq!((error.kind(), error.maybe_applied()), (ErrorKind::ConditionFailed, false));
    assert_eq!((line.line, line.key.as_deref()), (2, Some("tx/ann")));
    assert_eq!(read(&db, ["tx/ann", "tx/bob", "tx/gone"]), [Some(20), Some(30), None]);
    assert_eq!(refusal(db.transaction([db.put("documents", "tx", "{}")])), Some(ErrorKind::Refused));
}

#[test]
fn a_transaction_whose_answer_is_lost_counts_once() {
    let (cluster, db) = shared();
    let lose = |sent: &Sent| {
        sent.forward(&cluster[0]);
        page("502 Bad Gateway")
    };
    let (_, seen) = with_proxy(lose, |url| {
        let client = only(&[url, &cluster[1].url("")]).with_attempt_timeout(SOON);
        ok(client.transaction([db.add(BUCKET, "lost/a", 1), db.add(BUCKET, "lost/b", 2)]))
    });
    assert!(!seen.is_empty());
    assert_eq!(read(&db, ["lost/a", "lost/b"]), [Some(1), Some(2)]);
}

#[test]
fn the_function_runs_again_if_any_key_that_it_has_seen_has_changed() {
    let (cluster, db) = shared();
    let names = ["seen/written", "seen/read", "seen/absent", "seen/deleted"];
    names[..2].iter().for_each(|key| _ = ok(db.put(BUCKET, key, Json(0))));
    let mut competitors = names.iter();
    let results = ok(db.transact(&names.map(|key| (BUCKET, key)), |seen| {
        competitors.next().into_iter().for_each(|key| put_meanwhile(&cluster, key, 10));
        let sum: i64 = seen.iter().filter_map(number).sum();
        Ok([BatchLine::from(db.put(BUCKET, names[0], Json(sum))), db.delete(BUCKET, names[3]).into()])
    }));
    assert_eq!((results.len(), read(&db, names)), (2, vec![Some(40), Some(10), Some(10), None]));
}

#[test]
fn a_refusal_counts_only_if_the_function_has_seen_the_present_values() {
    let (cluster, db) = shared();
    let mut is_first = true;
    ok(db.transact(&[(BUCKET, "next/number")], |seen| {
        if std::mem::take(&mut is_first) {
            ["next/0", "next/number"].iter().for_each(|key| put_meanwhile(&cluster, key, 1));
        }
        Ok([db.put(BUCKET, &format!("next/{}", number(&seen[0]).unwrap_or(0)), Json(7)).if_absent()])
    }));
    assert_eq!(read(&db, ["next/0", "next/1"]), [Some(1), Some(7)]);
    let create =
        |key: &str| refusal(db.transact(&[(BUCKET, "next/number")], |_| Ok([db.put(BUCKET, key, "").if_absent()])));
    assert_eq!([create("next/1"), create("next/number")], [Some(ErrorKind::ConditionFailed), Some(ErrorKind::Invalid)]);
}

#[test]
fn the_command_line_has_transactions() {
    let (cluster, db) = shared();
    let add = |key: &str, amount: i64| json!({"op": "add", "bucket": BUCKET, "key": key, "add": amount, "min": 0});
    let send = |name: &str, lines: String| {
        rondo(["transaction", "--idempotency-key", name, "--endpoint", &cluster.endpoints()]).stdin(lines).run()
    };
    for _ in 0..2 {
        let answers = send("first", format!("{}\n\n{}\n", add("cli/a", 1), add("cli/b", 2))).expect(0).text();
        assert!(answers.lines().count() == 2 && answers.ends_with("\"value\":2}\n"), "{answers}");
    }
    send("second", format!("{}\n{}", add("cli/a", 1), add("cli/b", -3))).expect(6).says(&["line 2"]);
    send("third", String::new()).expect(1);
    let array = format!("{:#}", json!([add("cli/a", 1), add("cli/b", 2)]));
    send("fourth", array.replace(']', "")).expect(1).says(&["truncated", "nothing was done"]);
    let repeated: serde_json::Value = serde_json::from_str(&send("first", array).expect(0).text()).unwrap();
    assert_eq!(repeated[1]["value"], 2);
    assert_eq!(read(&db, ["cli/a", "cli/b"]), [Some(1), Some(2)]);
}

#[test]
fn a_held_seat_is_sold_for_good_or_released() {
    let ((cluster, db), key) = (shared(), "held-seat");
    let hold = || ok(db.put(BUCKET, key, json!({"status": "held", "by": 7})).ttl(Duration::from_secs(3_600)));
    let expires = || ok(db.get(BUCKET, key)).values[0].expires.is_some();
    let release = || db.delete(BUCKET, key).if_field("/status", "held").if_field("/by", 7);
    hold();
    ok(db.patch(BUCKET, key, json!({"status": "sold"})).if_field("/status", "held").no_ttl());
    assert_eq!((expires(), refusal(release())), (false, Some(ErrorKind::ConditionFailed)));
    assert!(ok(db.batch([release()]))[0].is_err());
    run(&cluster, "del counters/held-seat --if-field /status=held").expect(6);
    hold();
    assert!(ok(db.persist(BUCKET, key)).is_some() && !expires());
    assert!(ok(db.batch([release()]))[0].is_ok());
    for command in ["renew @", "patch @ {}", "add @ --field /n"] {
        hold();
        let command = command.replace('@', "counters/held-seat");
        run(&cluster, &format!("{command} --ttl none --if-field /by=8")).expect(6);
        run(&cluster, &format!("{command} --ttl none --if-field /by=7 --if-field /status=held")).expect(0);
        assert!(!expires(), "{command}");
    }
}
