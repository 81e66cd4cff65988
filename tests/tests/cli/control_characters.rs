//! Keys, types and metadata reach an operator as text, and a program as they are.

use rondo_tests::{Cluster, request, rondo};
use serde_json::{Value, json};

const TEXT: &str = "a\u{1b}[31m\u{9b}2J\r\u{7}\nforged";
/// A header can have the control characters beyond ASCII.
const HEADER: &str = "a/\u{9b}2J";

#[track_caller]
fn assert_is_text(shown: &str) {
    assert!(shown.contains("2J"), "the text is missing: {shown:?}");
    assert!(!shown.contains(|c: char| c.is_control() && c != '\n') && !shown.contains("\nforged"), "{shown:?}");
}

#[test]
fn messages_tables_json_and_logs_have_no_control_characters() {
    let cluster = Cluster::builder(1).env("RONDO_N", 1).env("RONDO_LOG__LEVEL", "info,rondo::step=trace").start();
    let node = &cluster[0];
    let version = json!({"text": TEXT, "content_type": HEADER, "meta": {"a": HEADER}});
    let line = |key, count| json!({"op": "put", "bucket": "b", "key": key, "siblings": vec![&version; count]});
    request("POST", &node.url("/v1/batch")).body(format!("{}\n{}", line(TEXT, 1), line("two", 2))).send().expect(200);
    let run = |arguments: &[&str]| rondo(arguments.iter().chain(&["--endpoint", &node.url("")])).run();
    for arguments in [
        &["get", "b", "two"][..],
        &["get", "b", "two", "--output", "json"],
        &["get", "empty", TEXT],
        &["ls", "b"],
        &["ls", "b", "--output", "json"],
        &["log"],
    ] {
        let output = run(arguments);
        assert_is_text(&(output.text() + &output.stderr));
    }
    assert_is_text(&node.log_text());
    let shown = run(&["get", "b", TEXT, "--output", "json"]).expect(0).text();
    assert_is_text(&shown);
    let read: Value = serde_json::from_str(&shown).unwrap();
    assert_eq!([&read["key"], &read["text"], &read["meta"]["a"]], [TEXT, TEXT, HEADER]);
    assert_eq!(run(&["get", "b", TEXT]).expect(0).stdout, TEXT.as_bytes());
}
