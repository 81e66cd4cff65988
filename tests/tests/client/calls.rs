//! Each call on a healthy cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use rondo_client::{BatchLine, Builder, Client, Entry, ErrorKind, EventKind, Json, Value};
use rondo_tests::{eventually, holds, workspace};
use serde_json::json;

use super::{SOON, names, next_with, ok, shared, wait};

const HOUR: Duration = Duration::from_secs(3_600);

fn only_value(db: &Client, bucket: &str, key: &str) -> Value {
    ok(db.get(bucket, key)).value().unwrap().unwrap().clone()
}

#[test]
fn keys_and_values_stay_byte_for_byte() {
    let ((cluster, db), mut keys) =
        (shared(), ["..", ".", "a/../b", "%2e%2e", "/", "a\\b c+?#%2F", "é\u{2028}\u{85}\n"]);
    let mut events = ok(db.watch("exact", ""));
    let mut value = Value::new(&b"\x1f\x8b no gzip"[..], "text/csv").with_meta("By", "Zoë");
    value.content_encoding = Some("gzip".into());
    for key in keys {
        let written = ok(db.put("exact", key, value.clone()));
        assert_eq!(ok(db.get("exact", key).r(1).not_before(&written)).values, [value.clone()]);
        next_with(&mut events, |event| event.key.as_deref() == Some(key));
    }
    assert_eq!(names(db.list("exact", "a\\b c+")), [keys[5]]);
    keys.sort_unstable();
    assert_eq!(names(db.list("exact", "")), keys);
    ok(db.delete("exact", ".."));
    assert!(ok(db.get("exact", "..")).values.is_empty());
    // The command line takes the same way, and no proxy of its environment.
    let get = rondo_tests::rondo(["get", "exact/.", "--endpoint", &cluster.endpoints()]);
    assert_eq!(get.env("HTTP_PROXY", "http://127.0.0.1:1").run().expect(0).stdout, value.data);
    let get = rondo_tests::rondo(["get", "exact//", "--endpoint", &cluster.endpoints()]);
    get.env("HTTP_PROXY", "http://127.0.0.1:1").env("ALL_PROXY", "http://127.0.0.1:1").run().expect(0);
}

#[test]
fn a_listing_has_several_pages() {
    let (_cluster, db) = shared();
    let mut keys: Vec<_> = (0..1_001).map(|number| format!("{number:04}")).collect();
    assert!(ok(db.batch(keys.iter().map(|key| db.put("paged", key, "")))).iter().all(Result::is_ok));
    assert_eq!(names(db.list("paged", "")), keys);
    keys.reverse();
    assert_eq!(names(db.list("paged", "").after("9").reverse()), keys);
}

#[test]
fn a_listing_has_folders_and_ends() {
    let (_cluster, db) = shared();
    ["a", "b/1", "b/2", "c", "d/1"].iter().for_each(|key| drop(ok(db.put("folders", key, ""))));
    assert_eq!(names(db.list("folders", "").delimiter("/").reverse()), ["d/", "c", "b/", "a"]);
    let page = ok(db.list("folders", "").delimiter("/").pages().next()).unwrap();
    assert_eq!((page.items.len(), &page.folders.unwrap()[..]), (2, &["b/".to_owned(), "d/".to_owned()][..]));
    assert_eq!(names(db.list("folders", "").after("a").end("c")), ["b/1", "b/2"]);
}

#[test]
fn a_batch_has_a_result_for_each_line() {
    let (_cluster, db) = shared();
    let lines: [BatchLine; 6] = [
        db.put("batched", "k", Json(())).into(),
        db.put("batched", "k", "again").if_absent().into(),
        db.get("batched", "k").into(),
        db.get("batched", "none").into(),
        db.add("counters", "batched", 7).into(),
        BatchLine::raw("{\"op\":\"delete\",\"bucket\":\"batched\",\"key\":\"k\"}\n"),
    ];
    let shown = |entry: Entry| entry.text().unwrap().unwrap_or("-").trim().to_owned();
    let results: Vec<_> = ok(db.batch(lines)).into_iter().map(|line| line.map(shown).map_err(|e| e.kind())).collect();
    let text = |text: &str| Ok(text.to_owned());
    assert_eq!(results, [text("-"), Err(ErrorKind::ConditionFailed), text("null"), text("-"), text("7"), text("-")]);
    assert!(names(db.list("batched", "")).is_empty());
}

#[test]
fn the_end_of_a_watch_has_the_id_to_go_on_from() {
    let (cluster, db) = shared();
    cluster[0].set_bucket("ended", &json!({"keep_changes": "7d"})).expect(200);
    let catch_up = |id: &str| {
        let mut events = ok(db.watch("ended", "").after(id).once().report_end());
        Vec::from_iter(std::iter::from_fn(|| ok(events.next())))
    };
    let listed = ok(db.list("ended", "").watched().pages().next()).unwrap().watch_id.unwrap();
    let end = catch_up(&listed).pop().unwrap();
    assert_eq!((end.kind, end.key), (EventKind::End, None));
    ok(db.put("ended", "later", "1"));
    let events = catch_up(&end.id.unwrap());
    assert!(events.iter().any(|event| event.key.as_deref() == Some("later")), "{events:?}");
    assert_eq!(events.last().unwrap().kind, EventKind::End);
}

#[test]
fn a_watch_goes_on_from_a_listing_with_values_and_expiry() {
    let (_cluster, db) = shared();
    let id = ok(db.list("seen", "").watched().pages().next()).unwrap().watch_id.unwrap();
    let mut stored = BTreeMap::from([
        ("json", Value::new(r#"{"a": 1.10, "value": [1e999]}"#, "application/json").with_meta("by", &b"Zo\xeb"[..])),
        ("large", Value::new(Vec::from_iter((0..=255).cycle().take(2 << 20)), "a/b")),
        ("empty", Value::new("", "text/plain")),
    ]);
    stored.iter().for_each(|(key, value)| drop(ok(db.put("seen", key, value.clone()))));
    let mut events = ok(db.watch("seen", "").after(id).values().expiry());
    while !stored.is_empty() {
        let event = next_with(&mut events, |event| stored.contains_key(event.key.as_deref().unwrap()));
        assert!(event.values == Some(vec![stored.remove(&*event.key.unwrap()).unwrap()]), "{}", event.kind.name());
    }
    let nothing = ok(db.get("seen", "two"));
    ok(db.put("seen", "two", json!([1])).after(&nothing));
    ok(db.put("seen", "two", "2").after(&nothing));
    let mut both = next_with(&mut events, |event| event.kind == EventKind::Conflict).values.unwrap();
    both.sort_by_key(|value| value.data.clone());
    assert_eq!([&both[0].data, &both[1].data], ["2", "[1]"]);
    assert_eq!(names(db.list("seen", "").siblings()), ["two"]);
    ok(db.put("seen", "short", "").ttl(Duration::from_millis(500)));
    let expired = next_with(&mut events, |event| event.kind == EventKind::Expire);
    assert_eq!((expired.key.as_deref(), expired.values), (Some("short"), Some(vec![])));
}

#[test]
fn a_document_changes_field_by_field() {
    let (_cluster, db) = shared();
    for bucket in ["documents", "counters"] {
        ok(db.put(bucket, "cart", json!({"items": {"tea": 1, "jam": 1}})).ttl(HOUR));
        let expires = only_value(&db, bucket, "cart").expires;
        ok(db.patch(bucket, "cart", json!({"items": {"tea": null, "egg": 6}})));
        let add = |amount| ok(db.add(bucket, "cart", amount).field("/views").ttl(HOUR / 60).keep_ttl());
        assert_eq!([10, 0, -3].map(add), [10, 10, 7]);
        ok(db.update(bucket, "cart", |old| {
            let mut cart: serde_json::Value = old.json()?.ok_or("no cart")?;
            cart["by"] = "Zoë".into();
            Ok(cart)
        }));
        let field = |pointer| ok(db.get(bucket, "cart").field(pointer)).json::<u8>().unwrap();
        assert_eq!(["/items/egg", "/items/tea"].map(field), [Some(6), None]);
        let (value, expected) =
            (only_value(&db, bucket, "cart"), json!({"by": "Zoë", "items": {"egg": 6, "jam": 1}, "views": 7}));
        assert_eq!((value.json::<serde_json::Value>().unwrap(), value.expires), (expected, expires));
        assert_eq!(wait(db.patch(bucket, "cart", "{}")).unwrap_err().kind(), ErrorKind::Invalid);
    }
}

#[test]
fn concurrent_writes_are_kept_until_an_update_merges_them() {
    let (_cluster, db) = shared();
    let nothing = ok(db.get("carts", "bob"));
    ["tea", "figs"].iter().for_each(|item| drop(ok(db.put("carts", "bob", Json([item])).after(&nothing))));
    assert_eq!(ok(db.get("carts", "bob")).value().unwrap_err().kind(), ErrorKind::Conflict);
    ok(db.update("carts", "bob", |cart| {
        let mut items = cart.values.iter().map(Value::json).collect::<Result<Vec<Vec<String>>, _>>()?.concat();
        items.sort();
        Ok(Json(items))
    }));
    assert_eq!(only_value(&db, "carts", "bob").data, r#"["figs","tea"]"#);
}

#[test]
fn updates_lose_nothing_and_keep_type_metadata_and_ttl() {
    let (_cluster, db) = shared();
    for (bucket, workers) in [("eventual", 1), ("counters", 4)] {
        ok(db.put(bucket, "updated", Value::new("0", "text/x-count").with_meta("a", "b")).ttl(HOUR));
        let mut expected = only_value(&db, bucket, "updated");
        let count = || db.update(bucket, "updated", |old| Ok(Json(old.json::<u8>()?.ok_or("no number")? + 1)));
        (0..12 / workers).for_each(|_| drop(ok(try_join_all((0..workers).map(|_| count())))));
        expected.data = "12".into();
        assert!(expected.expires.is_some() && only_value(&db, bucket, "updated") == expected);
    }
}

#[test]
fn an_update_keeps_odd_metadata_and_the_lack_of_a_ttl() {
    let (cluster, db) = shared();
    let mut value = Value::new("1", "a/b").with_meta("latin", &b"Zo\xeb"[..]).with_meta("utf", "Zoë");
    ok(db.put("lasting", "k", value.clone()));
    cluster[0].set_bucket("lasting", &json!({"ttl": 100})).expect(200);
    value.data = "2".into();
    assert_eq!(ok(db.update("lasting", "k", |_| Ok("2"))).values, [value.clone()]);
    assert_eq!(only_value(&db, "lasting", "k"), value);
    ok(db.update("lasting", "new", |_| Ok("1")));
    ok(db.update("lasting", "k", |_| Ok(Value::new("3", "c/d"))));
    let [new, whole] = ["new", "k"].map(|key| only_value(&db, "lasting", key));
    assert!(new.expires.is_some() && whole.expires.is_some() && whole.meta.is_empty() && whole.content_type == "c/d");
}

#[test]
fn conditions_and_mistakes_change_nothing() {
    let (_cluster, db) = shared();
    let first = ok(db.put("strict", "k", "1").if_absent());
    ok(db.put("strict", "k", "2").if_unchanged(&first));
    let spoilt = Builder::parse("127.0.0.1:1").unwrap().token("two\nlines").build().unwrap();
    for (kind, cause, error) in [
        (ErrorKind::ConditionFailed, "412", wait(db.put("strict", "k", "3").if_absent()).err()),
        (ErrorKind::ConditionFailed, "412", wait(db.delete("strict", "k").if_unchanged(&first)).err()),
        (ErrorKind::Value, "never", wait(db.update("strict", "k", |_| Err::<&str, _>("never".into()))).err()),
        (ErrorKind::Refused, "\"9\"", wait(db.put("strict", "k", "3").w(9)).err()),
        (ErrorKind::Refused, "eventual", wait(db.add("strict", "k", 1)).err()),
        (ErrorKind::Refused, "linearizable", wait(db.lock("k").bucket("strict")).err()),
        (ErrorKind::Invalid, "empty", wait(db.delete("strict", "")).err()),
        (ErrorKind::Invalid, "header", wait(db.put("strict", "k", Value::new("3", "a\nb"))).err()),
        (ErrorKind::Invalid, "ASCII", wait(spoilt.get("strict", "k")).err()),
        (ErrorKind::Invalid, "http://", Client::new("ftp://127.0.0.1:1").err()),
        (ErrorKind::Invalid, "HOST:PORT", Client::new("127.0.0.1:x").err()),
        (ErrorKind::Invalid, "at least one endpoint", Client::new(" ").err()),
    ] {
        let error = error.expect(cause);
        assert!(error.kind() == kind && error.message().contains(cause) && !error.maybe_applied(), "{error:?}");
    }
    assert_eq!(only_value(&db, "strict", "k").data, "2");
}

#[test]
fn a_lock_has_one_holder_and_tells_when_it_is_lost() {
    let (_cluster, db) = shared();
    let lock = || db.lock("one").ttl(Duration::from_secs(14));
    let first = ok(lock());
    let (fence, until) = (first.fence(), first.until());
    eventually(SOON, "a renewal", || holds(first.until() > until, String::new));
    assert_eq!(wait(lock().wait(Duration::from_millis(100))).unwrap_err().kind(), ErrorKind::Locked);
    assert!(first.is_held());
    ok(first.release());
    drop(ok(lock()));
    let third = ok(db.lock("one").ttl(Duration::from_secs(14)).wait(SOON));
    assert!(third.fence() >= fence + 2);
    ok(db.put("locks", "one", "another holder"));
    wait(third.lost());
    assert_eq!(wait(third.release()).unwrap_err().kind(), ErrorKind::LockLost);
    assert_eq!(only_value(&db, "locks", "one").data, "another holder");
}

#[test]
fn the_guide_shows_the_example_that_is_compiled() {
    let read = |path| std::fs::read_to_string(workspace().join(path)).unwrap();
    let page = read("docs/clients/rust.md");
    let shown = page.split("```rust\n").nth(1).unwrap().split("```").next().unwrap();
    assert!(shown.contains("fn main") && read("node/client/examples/tour.rs").ends_with(shown));
}
