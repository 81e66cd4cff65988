//! Whatever a node accepts reaches the Rust client and the command line, and fails none of its neighbours.

use std::collections::{BTreeMap, BTreeSet};

use rondo_client::{BatchLine, Value, encoded};
use rondo_tests::{Node, request, rondo};
use serde_json::json;

use super::{names, ok, shared};

const PLAIN_KEYS: [&str; 6] = ["--help", "..", "o'brien \"tea\" \\ ", "12\u{a0}kg\u{200c}", "data: x\u{2028}", "%00?#"];

/// Stores the items, and returns the data of each key. Each has siblings in a further key.
fn store(node: &Node, bucket: &str) -> BTreeMap<String, Vec<u8>> {
    let deep = "[".repeat(100_000) + &"]".repeat(100_000);
    let values = [deep.as_bytes(), b"1e999999", br#""\ud800""#, b"\xff\0\n\n", b"", b"a\n\nid: 1\n\n"];
    let keys =
        PLAIN_KEYS.map(String::from).into_iter().chain(["a\0b".into(), "a\r\n\nb".into(), "\u{1}".repeat(1_024)]);
    let items = BTreeMap::from_iter(keys.zip(values.into_iter().cycle().map(Vec::from)));
    let version = |data: &[u8]| {
        let (name, text) = str::from_utf8(data).map_or(("base64", "/wAKCg=="), |text| ("text", text));
        json!({name: text, "content_type": "application/json", "content_encoding": "gzip", "meta": {"base64": {"base64": "/w=="}}})
    };
    let line = |key: &str, siblings: Vec<_>| json!({"op": "put", "bucket": bucket, "key": key, "siblings": siblings});
    let lines = items.iter().map(|(key, data)| line(key, vec![version(data)]));
    let lines = lines.chain([line("siblings", values.map(version).into())]).map(|line| line.to_string() + "\n");
    let answer = request("POST", &node.url("/v1/batch")).body(lines.collect::<String>()).send().expect(200);
    assert_eq!(answer.text().lines().find(|line| !line.contains("\"status\":204")), None);
    items
}

fn keep_changes(node: &Node, bucket: &str) -> String {
    node.set_bucket(bucket, &json!({"keep_changes": "1d"})).expect(200);
    node.get(&format!("/v1/kv/{bucket}?watch=true")).expect(200).json()["watch_id"].as_str().unwrap().into()
}

#[test]
fn the_library_delivers_each_one() {
    let (cluster, db) = shared();
    let id = keep_changes(&cluster[0], "odd");
    let items = store(&cluster[0], "odd");
    let check = |meta: &[u8], found: Vec<(String, Vec<Value>)>| {
        let mut found = BTreeMap::from_iter(found);
        assert_eq!(found.remove("siblings").unwrap().len(), 6);
        assert!(found.values().flatten().all(|value| value.meta["base64"] == meta));
        assert!(found.into_iter().map(|(key, values)| (key, values[0].data.to_vec())).eq(items.clone()));
    };
    let keys = names(db.list("odd", ""));
    check(b"\xff", Vec::from_iter(keys.iter().map(|key| (key.clone(), ok(db.get("odd", key)).values))));
    let results = ok(db.batch(keys.iter().map(|key| BatchLine::from(db.get("odd", key)))));
    // The result of a line has its metadata as text.
    check(
        "\u{fffd}".as_bytes(),
        Vec::from_iter(keys.into_iter().zip(results.into_iter().map(|entry| entry.unwrap().values))),
    );
    let mut dump = db.list("odd", "").dump();
    check(
        b"\xff",
        std::iter::from_fn(|| ok(dump.next())).map(|line| (line.key.clone(), line.values().unwrap())).collect(),
    );
    let mut events = ok(db.watch("odd", "").after(id).values().once());
    check(
        b"\xff",
        std::iter::from_fn(|| ok(events.next())).map(|event| (event.key.unwrap(), event.values.unwrap())).collect(),
    );
}

#[test]
fn the_command_line_delivers_each_one_or_names_it() {
    let (cluster, _) = shared();
    let id = keep_changes(&cluster[0], "odder");
    let items = store(&cluster[0], "odder");
    let run = |words: &[&str]| rondo(words).env("RONDO_ENDPOINT", cluster[0].url("")).run();
    let watch = |more: &[&str]| run(&[&["watch", "odder", "--after", &id, "--once"], more].concat());
    let lines =
        |text: String| BTreeSet::from_iter(text.lines().map(|line| line.rsplit('\t').next().unwrap().to_owned()));

    let listed = lines(run(&["ls", "odder"]).expect(0).text());
    assert!(listed.len() == items.len() + 1 && PLAIN_KEYS.iter().all(|key| listed.contains(*key)), "{listed:?}");
    assert_eq!(lines(watch(&[]).expect(0).text()), listed);
    assert_eq!(lines(run(&["ls", "odder", "--values"]).expect(0).text()).len(), listed.len());
    assert!(lines(watch(&["--values", "--output", "json"]).expect(0).text()).len() >= listed.len());
    run(&["get", "odder", "siblings"]).expect(6).says(&["6 "]);
    for key in PLAIN_KEYS {
        run(&["get", "--output", "json", "--", "odder", key]).expect(0);
    }

    let sizes = items.iter().map(|(key, data)| format!("{} {}", encoded(key), data.len()));
    let script = r#"[ $RONDO_EVENT != put ] || echo "$RONDO_KEY" $(wc -c)"#;
    assert_eq!(lines(watch(&["--encode-keys", "--exec", script]).expect(0).text()), sizes.collect());
    let stepping =
        watch(&["--exec", r#"printf %s "$RONDO_KEY" | cksum"#]).expect(1).says(&[r#"put of the key "a\0b""#]);
    assert_eq!(lines(stepping.text()).len(), listed.len() - 1);
}
