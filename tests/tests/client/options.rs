//! The operations and options that the other tests leave out, in Rust and on the command line.

use std::time::Duration;

use rondo_client::{BatchLine, ErrorKind, Value, new_key};
use rondo_tests::{Cluster, Output, rondo};
use serde_json::json;

use super::{names, ok, shared, wait};

const DAY: Duration = Duration::from_secs(86_400);

pub(super) fn run(cluster: &Cluster, line: &str) -> Output {
    rondo(line.split(' ')).env("RONDO_ENDPOINT", cluster.endpoints()).run()
}

fn printed(output: Output) -> serde_json::Value {
    serde_json::from_slice(&output.expect(0).stdout).unwrap()
}

pub(super) fn refusal<T>(call: impl IntoFuture<Output = rondo_client::Result<T>>) -> Option<ErrorKind> {
    wait(call).err().map(|error| error.kind())
}

#[test]
fn no_write_brings_back_a_session_that_has_ended() {
    let (cluster, db) = shared();
    for bucket in ["counters", "documents"] {
        let refusals = [
            refusal(db.put(bucket, "ended", json!({})).if_exists()),
            refusal(db.patch(bucket, "ended", json!({"a": 1})).if_exists()),
            refusal(db.add(bucket, "ended", 1).if_exists()),
            refusal(db.delete(bucket, "ended").if_exists()),
        ];
        assert_eq!(refusals, [Some(ErrorKind::ConditionFailed); 4]);
        assert_eq!(refusal(db.put(bucket, "ended", "1").if_exists().if_absent()), Some(ErrorKind::Refused));
        assert_eq!(ok(db.renew(bucket, "ended", DAY)), None);
        let run = |line: &str| run(&cluster, &line.replace('@', &format!("{bucket}/ended")));
        ["put @ {}", "patch @ {}", "add @", "del @"]
            .iter()
            .for_each(|it| _ = run(&format!("{it} --if-exists")).expect(6));
        run("renew @ --ttl 1d").expect(5);

        run("patch @ {} --if-none-match").expect(0);
        ["patch @ {}", "add @ --field /n"].iter().for_each(|it| _ = run(&format!("{it} --if-none-match")).expect(6));
        assert_eq!(run("add @ --field /n --if-exists --timeout 20s").expect(0).text(), "1\n");
        let expires = || ok(db.get(bucket, "ended")).values[0].expires.unwrap();
        run("renew @ --ttl 1h").expect(0);
        let earlier = expires();
        assert!(ok(db.renew(bucket, "ended", DAY)).is_some() && expires() > earlier + DAY / 2);
    }
}

#[test]
fn bounds_and_tests_refuse_like_conditions() {
    let (cluster, db) = shared();
    ok(db.put("counters", "stock", json!({"left": 2, "owner": null})));
    let sell = || db.add("counters", "stock", -1).field("/left").min(0);
    let steps =
        json!([{"op": "test", "path": "/owner", "value": null}, {"op": "add", "path": "/owner", "value": "me"}]);
    let claim = || db.json_patch("counters", "stock", &steps);
    assert_eq!(ok(sell()), 1);
    let lines: [BatchLine; 4] = [sell().into(), claim().into(), sell().into(), claim().into()];
    let failed = Some(ErrorKind::ConditionFailed);
    assert_eq!(
        Vec::from_iter(ok(db.batch(lines)).into_iter().map(|it| Some(it.err()?.kind()))),
        [None, None, failed, failed]
    );
    assert_eq!([refusal(sell()), refusal(claim()), refusal(sell().min(-9).max(-2))], [failed; 3]);
    assert_eq!(refusal(db.json_patch("counters", "stock", json!({}))), Some(ErrorKind::Invalid));
    run(&cluster, "add counters/stock -2 --field /left --min -1").expect(6);
    run(&cluster, "add counters/stock --field /left --max 0").expect(6);
    run(&cluster, &format!("patch counters/stock {steps} --json-patch")).expect(6);
    run(&cluster, &format!("patch counters/stock {steps}")).expect(2).says(&["--json-patch"]);
    assert_eq!(printed(run(&cluster, "get counters/stock")), json!({"left": 0, "owner": "me"}));
}

#[test]
fn a_read_can_leave_out_data() {
    let ((cluster, db), key) = (shared(), new_key().unwrap());
    let get = || db.get("parts", &key);
    assert_eq!(ok(get().head()).version.etag, None);
    let written = ok(db.put("parts", &key, Value::new("abcdef", "a/b").with_meta("by", "me")).quorum("sloppy"));
    let head = ok(get().head());
    assert_eq!((&head.version.etag, head.bytes, head.modified.is_some()), (&written.etag, Some(6), true));
    assert_eq!(head.value, Some(Value::new("", "a/b").with_meta("by", "me")));
    let part = ok(get().header("Range", "bytes=1-2"));
    assert_eq!(ok(get().if_changed(&part)).text().unwrap(), Some("bc"));
    assert_eq!(refusal(get().quorum("other")), Some(ErrorKind::Refused));
    assert_eq!(refusal(db.batch([get().quorum("sloppy")])), Some(ErrorKind::Invalid));

    let command = |flags: &str| run(&cluster, &format!("get parts/{key} {flags}"));
    let head = printed(command("--head"));
    assert_eq!([&head["bytes"], &head["meta"]], [&json!(6), &json!({"by": "me"})]);
    assert_eq!(command("--header Range:bytes=1-2").expect(0).text(), "bc");
    let unless = format!("--if-none-match={}", written.etag.unwrap());
    assert_eq!(command(&unless).expect(6).text(), "");
    ok(db.put("parts", &key, "new"));
    assert_eq!([&command(&unless).text(), ok(get().if_changed(&part)).text().unwrap().unwrap()], ["new"; 2]);
    let later = printed(run(&cluster, "put parts v --new-key --output json"));
    assert_eq!(names(db.list("parts", "")), [&key, later["key"].as_str().unwrap()]);
}

#[test]
fn a_condition_holds_after_the_read_of_an_absent_field() {
    let (_cluster, db) = shared();
    for bucket in ["counters", "documents"] {
        ok(db.put(bucket, "unclaimed", json!({"a": 1})));
        let replica = ok(db.get(bucket, "unclaimed").field("/owner"));
        let claim = || refusal(db.patch(bucket, "unclaimed", json!({"owner": "me"})).if_unchanged(&replica));
        assert_eq!([claim(), claim()], [None, Some(ErrorKind::ConditionFailed)]);
    }
}

#[test]
fn a_key_without_a_value_can_be_unchanged() {
    let (_cluster, db) = shared();
    for bucket in ["plain", "counters", "documents"] {
        let seen = ok(db.get(bucket, "unwritten"));
        let delete = || db.delete(bucket, "unwritten").if_unchanged(&seen);
        let renew = || db.renew(bucket, "unwritten", DAY).if_unchanged(&seen);
        let in_batch = || ok(db.batch([delete()])).remove(0).err().map(|error| error.kind());
        assert_eq!((ok(delete()).etag, ok(renew()), in_batch()), (None, None, None));
        let put = || db.put(bucket, "unwritten", json!({}));
        let written = ok(put());
        assert_eq!([refusal(delete()), refusal(renew()), in_batch()], [Some(ErrorKind::ConditionFailed); 3]);
        let contradictions = [put().if_absent().if_unchanged(&written), put().if_unchanged(&written).if_absent()];
        assert_eq!(contradictions.map(refusal), [Some(ErrorKind::Refused); 2]);
        assert_eq!(ok(db.get(bucket, "unwritten")).version.etag, written.etag);
    }
}

#[test]
fn many_keys_are_written_listed_and_deleted() {
    let (cluster, db) = shared();
    let batch = |text: String| rondo(["batch", "--endpoint", &cluster.endpoints()]).stdin(text).run();
    let line = |op: &str, key: char, rest: &str| {
        format!("{{\"op\":\"{op}\",\"bucket\":\"range\",\"key\":\"{key}\"{rest}}}\r\n")
    };
    let puts: String = ('a'..='f').map(|key| line("put", key, r#","value":1.10"#)).collect();
    batch(format!("{puts}\nnonsense")).expect(1).says(&["line 8", "nothing was done"]);
    assert!(names(db.list("range", "")).is_empty());
    let answers = batch(puts + &line("get", 'z', "") + &line("get", 'a', "")).expect(0).text();
    assert!(answers.lines().count() == 8 && answers.ends_with("\"value\":1.10}\n"), "{answers}");
    batch(run(&cluster, "dump range").expect(0).text()).expect(0);
    let refused = batch(line("delete", 'z', r#","if_match":"*""#)).expect(1).says(&["1 of 1"]);
    assert!(refused.text().starts_with(r#"{"status":412"#));

    assert_eq!(names(db.list("range", "").after("a").limit(2)), ["b", "c"]);
    let mut last = db.list("range", "").reverse().limit(1).dump();
    assert_eq!(ok(last.next()).unwrap().values().unwrap(), [Value::new("1.10", "application/json")]);
    assert!(ok(last.next()).is_none());
    assert_eq!(printed(run(&cluster, "ls range --values --reverse --limit 1"))["value"], 1.1);

    for unset in [db.delete_many("range", "").after(""), db.delete_many("range", "").end("")] {
        assert_eq!(refusal(unset), Some(ErrorKind::Refused));
    }
    assert_eq!(refusal(db.delete_many("range", "").quorum("other")), Some(ErrorKind::Refused));
    assert_eq!(ok(db.delete_many("range", "").after("a").end("d").w("all")), 2);
    run(&cluster, "bucket drop range --after d --end f --r all --yes").expect(0);
    assert_eq!(names(db.list("range", "")), ["a", "d", "f"]);
    run(&cluster, "bucket set range strict=true").expect(0);
    assert_eq!(refusal(db.delete_many("range", "")), Some(ErrorKind::Refused));
    assert_eq!([ok(db.delete_all("range").after("a")), ok(db.delete_all("range"))], [2, 1]);
}
