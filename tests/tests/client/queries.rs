//! Listings that find keys by field, in Rust and on the command line.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rondo_client::{Client, ErrorKind, FieldValue, Json, Listing};
use rondo_tests::{Cluster, rondo};
use serde_json::{Value, json};

use super::proxy::{Sent, with_proxy};
use super::{names, ok, only, shared, wait};

/// The index `by` has the fields `a` and `b`, and `a` has only that one.
fn fill(cluster: &Cluster, db: &Client, bucket: &str, values: impl IntoIterator<Item = (String, Value)>) {
    cluster[0].set_bucket(bucket, &json!({"indexes": {"by": ["/a", "/b"], "a": ["/a"]}})).expect(200);
    let calls = values.into_iter().map(|(key, value)| db.put(bucket, &key, Json(value)));
    assert!(ok(db.batch(calls)).iter().all(Result::is_ok));
}

fn dumped(listing: Listing) -> Vec<String> {
    let mut lines = listing.dump();
    std::iter::from_fn(|| ok(lines.next())).map(|line| line.key).collect()
}

#[test]
fn hits_keep_the_order_of_their_fields_and_a_page_that_is_cut_off_is_read_again() {
    let (cluster, db) = shared();
    fill(&cluster, &db, "ordered", (0..105).map(|number| (format!("{number:03}"), json!({"a": "open", "b": -number}))));
    let open = |db: &Client| db.list("ordered", "").index("by").eq("open");
    let expected = Vec::from_iter((0..105).rev().map(|number| format!("{number:03}")));
    assert_eq!(names(open(&db)), expected);
    assert_eq!(dumped(open(&db).limit(102)), expected[..102]);
    assert_eq!(names(open(&db).gt(-3).lte(-1).reverse()), ["001", "002"]);
    assert_eq!(dumped(open(&db).gte(-3).lt(-1)), ["003", "002"]);
    assert_eq!(names(open(&db).eq(-7)), ["007"]);
    assert_eq!(names(db.list("ordered", "op").index("by").limit(2)), expected[..2]);
    let refused = wait(open(&db).after("007").dump().next()).unwrap_err();
    assert!(refused.kind() == ErrorKind::Refused && refused.message().contains("after"), "{refused}");

    let later_pages = AtomicUsize::new(0);
    let cut = |sent: &Sent| {
        let mut response = sent.forward(&cluster[0]);
        if sent.head.contains("cursor=") && later_pages.fetch_add(1, Ordering::Relaxed) == 0 {
            response.truncate(String::from_utf8_lossy(&response).find(r#""002""#).unwrap());
        }
        response
    };
    assert_eq!(with_proxy(cut, |url| dumped(open(&only(&[url])))).0, expected);
    assert!(later_pages.into_inner() > 1);
}

#[test]
fn types_count_and_skipped_keys_are_never_silent() {
    let (cluster, db) = shared();
    let values = [("number", json!(-42)), ("text", json!("-42")), ("null", json!(null)), ("empty", json!(""))];
    let values = values.into_iter().chain([("long", "x".repeat(600).into())]);
    fill(&cluster, &db, "typed", values.map(|(key, value)| (key.into(), json!({"a": value, "b": key}))));
    let query = || db.list("typed", "").index("a");
    let asked = [(-42).into(), "-42".into(), FieldValue::NULL, "".into(), FieldValue::literal("-42.00")];
    assert_eq!(asked.map(|value| names(query().eq(value))), [["number"], ["text"], ["null"], ["empty"], ["number"]]);
    assert_eq!(wait(query().eq(f64::NAN).keys().next()).unwrap_err().kind(), ErrorKind::Refused);
    let (mut keys, mut lines) = (query().keys(), query().dump());
    assert!(ok(keys.next()).is_some() && ok(lines.next()).is_some());
    assert_eq!([keys.skipped(), lines.skipped(), ok(query().pages().next()).unwrap().skipped.unwrap()], [1; 3]);
    assert_eq!(names(query().skipped()), ["long"]);

    let ls = |line: &str| {
        rondo(["ls", "typed"].into_iter().chain(line.split(' '))).env("RONDO_ENDPOINT", cluster.endpoints()).run()
    };
    for (line, expected) in [
        ("--index a --eq -42", "number\ntext\n"),
        ("--index a --eq -42 --typed", "number\n"),
        (r#"--index a --eq "-42" --typed"#, "text\n"),
        ("--index by --eq= --eq empty", "empty\n"),
        ("--index by --eq -42 --prefix te", "text\n"),
        ("--index by --eq -42 --gt number --lte text", "text\n"),
        ("--index by --eq -42 --gte number --lt text", "number\n"),
    ] {
        assert_eq!(ls(line).expect(0).says(&["may be missing: 1; --skipped"]).text(), expected, "{line}");
    }
    assert_eq!(ls("--index a --skipped").expect(0).text(), "long\n");
    let line: Value = serde_json::from_str(&ls("--index a --eq null --values").expect(0).text()).unwrap();
    assert_eq!(line["value"], json!({"a": null, "b": "null"}));
    ls("--eq 1").expect(2).says(&["--index"]);
    ls("--index a --after k").expect(2).says(&["--after"]);
    ls("--index other").expect(1).says(&["other", "by"]);
}

#[test]
fn a_query_waits_for_its_index_and_then_says_so() {
    let (cluster, db) = shared();
    fill(&cluster, &db, "awaited", [("k".into(), json!({"a": 1}))]);
    let problem = r#"{"type":"urn:rondo:problem:index-building","detail":"the index is 40 % built"}"#;
    let refusals = AtomicUsize::new(0);
    let building = |sent: &Sent| {
        let count_down = || refusals.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        match sent.head.contains("index=") && count_down().is_ok() {
            true => format!("HTTP/1.1 503 Building\r\nconnection: close\r\n\r\n{problem}").into(),
            false => sent.forward(&cluster[0]),
        }
    };
    with_proxy(building, |url| {
        let ls = |timeout| rondo(["ls", "awaited", "--index", "a", "--timeout", timeout, "--endpoint", url]).run();
        let query = |seconds| only(&[url]).with_timeout(Duration::from_secs(seconds)).list("awaited", "").index("a");
        refusals.store(3, Ordering::Relaxed);
        assert_eq!(ls("30s").expect(0).text(), "k\n");
        for read in [names, dumped] {
            refusals.store(3, Ordering::Relaxed);
            assert_eq!(read(query(30)), ["k"]);
        }
        refusals.store(usize::MAX, Ordering::Relaxed);
        ls("100ms").expect(7).says(&["40 % built"]);
        let error = wait(query(1).dump().next()).unwrap_err();
        assert!(error.may_pass() && error.problem().unwrap().name() == Some("index-building"), "{error}");
    });
}

#[test]
fn the_calls_on_a_group_have_only_its_keys() {
    let ((cluster, db), bucket) = (shared(), "rooms~grouped");
    cluster[0].set_bucket(bucket, &json!({"indexes": {"by": ["group", "/by"]}})).expect(200);
    let calls = ["a/1", "a/2", "b/1"].map(|key| db.put(bucket, key, Json(json!({"by": "ann"}))));
    assert!(ok(db.batch(calls)).iter().all(Result::is_ok));
    assert_eq!(dumped(db.list(bucket, "a/").reverse()), ["a/2", "a/1"]);
    assert_eq!(dumped(db.list(bucket, "").index("by").group("b").eq("ann")), ["b/1"]);
    assert_eq!(ok(db.delete_many(bucket, "a/")), 2);
    assert_eq!(names(db.list(bucket, "")), ["b/1"]);
}

#[test]
fn an_index_is_added_counted_and_dropped_and_a_hit_can_be_changed() {
    let ((_cluster, db), bucket) = (shared(), "one-index");
    ok(db.put(bucket, "k", Json(json!({"a": "Open"}))));
    let added = ok(db.add_index(bucket, "by", &["/a", "/b"]).ignore_case());
    assert_eq!(ok(db.indexes(bucket)), std::slice::from_ref(&added));
    let open = || db.list(bucket, "").index("by").eq("OPEN");
    assert_eq!(ok(open().count()).hits, 1);
    let found = ok(open().hits().next()).unwrap().entry().unwrap();
    ok(db.put(bucket, "k", Json(json!({"a": "done"}))).if_unchanged(&found));
    assert_eq!(ok(open().count()).hits, 0);
    assert_eq!(ok(db.drop_index(bucket, "by")), added);
}
