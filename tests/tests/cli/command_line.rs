//! `rondo get | put | del | ls` against a cluster, as scripts and people use them.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs;
use std::path::Path;
use std::sync::Arc;

use rondo_tests::{Cluster, Output, Shared, binary, command, request, rondo, workspace};
use serde_json::{Value, json};

static CLUSTER: Shared = Shared::new();

fn cluster() -> Arc<Cluster> {
    CLUSTER.get(|| Cluster::start(3))
}

/// Runs a command against the first node.
fn at(cluster: &Cluster, arguments: &[&str]) -> Output {
    let endpoint = cluster[0].url("");
    rondo(arguments.iter().copied().chain(["--endpoint", &endpoint])).run()
}

/// Returns the value of a `name: value` line.
#[track_caller]
fn field<'a>(text: &'a str, name: &str) -> &'a str {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    value.unwrap_or_else(|| panic!("no {name} in {text}"))
}

#[test]
fn a_condition_that_fails_writes_nothing_and_says_what_is_there() {
    let cluster = cluster();
    let run = |arguments: &[&str]| at(&cluster, arguments);
    let put = run(&["put", "--if-none-match", "b/cond", "one"]).expect(0).text();
    let etag = field(&put, "etag").to_owned();
    let refused = run(&["put", "b/cond", "two", "--if-none-match"]).expect(6);
    assert_eq!(field(&refused.stderr, "etag"), etag);
    assert!(refused.stdout.is_empty() && !field(&refused.stderr, "context").is_empty());
    refused.says(&["412"]);

    run(&["put", "b/cond", "two", "--if-match", "a-1"]).expect(6).says(&["412"]);
    run(&["del", "b/cond", "--if-match", "a-1"]).expect(6).says(&["412"]);
    assert_eq!(run(&["get", "b/cond"]).expect(0).stdout, b"one");
    let put = run(&["put", "b/cond", "two", "--if-match", &format!("a-1,{etag}")]).expect(0).text();
    run(&["put", "b/cond", "three", "--if-match", "*"]).expect(0);
    run(&["del", "b/cond", "--if-match", field(&put, "etag")]).expect(6).says(&["412"]);
    run(&["del", "b/cond", "--if-match", "*"]).expect(0);
    run(&["del", "b/cond", "--if-match", "*"]).expect(6).says(&["412", "the key has no value"]);
}

/// `--if-match "$ETAG"` must not become a write without a condition if the variable is not set.
#[test]
fn an_empty_condition_writes_nothing_and_an_empty_context_is_none() {
    let cluster = cluster();
    let run = |arguments: &[&str]| at(&cluster, arguments);
    run(&["put", "b/unset", "one", "--context", ""]).expect(0);
    run(&["put", "b/unset", "two", "--if-match", ""]).expect(2).says(&["--if-match", "is empty", "variable"]);
    run(&["del", "b/unset", "--if-match", ""]).expect(2).says(&["is empty"]);
    run(&["del", "b/unset", "--if-match="]).expect(2);
    assert_eq!(run(&["get", "b/unset", "--context", ""]).expect(0).stdout, b"one");
}

#[test]
fn a_key_is_named_with_its_bucket_in_one_argument_or_two() {
    let cluster = cluster();
    let run = |arguments: &[&str]| at(&cluster, arguments);
    run(&["put", "names/a/b", "one"]).expect(0);
    assert_eq!(run(&["get", "names", "a/b"]).expect(0).stdout, b"one");
    run(&["put", "names", "a/b", "-2"]).expect(0);
    assert_eq!(run(&["get", "names/a/b"]).expect(0).stdout, b"-2");
    run(&["del", "names", "a/b"]).expect(0);
    run(&["get", "names/a/b"]).expect(5).says(&["names/a/b was deleted", "context: "]);

    let endpoint = cluster[0].url("");
    let file = cluster.directory().join("value");
    fs::write(&file, "from a file").unwrap();
    for (number, name) in [&["names/in"][..], &["names", "in"]].into_iter().enumerate() {
        let put = || rondo([&["put", "--endpoint", &endpoint], name].concat());
        put().stdin(format!("{number} on stdin")).run().expect(0);
        assert_eq!(run(&["get", "names/in"]).expect(0).text(), format!("{number} on stdin"));
        run(&[&["put", "--file", file.to_str().unwrap()], name].concat()).expect(0);
        assert_eq!(run(&["get", "names/in"]).expect(0).stdout, b"from a file");
    }

    for command in ["get", "put", "del"] {
        run(&[command, "names"]).expect(2).says(&["the key is missing", "BUCKET/KEY or BUCKET KEY"]);
        run(&[command, "names/"]).expect(2).says(&["the key is empty"]);
        let help = rondo([command, "--help"]).run().expect(0).text();
        assert!(help.contains("If the first argument contains a slash, it is BUCKET/KEY"), "{help}");
    }
    run(&["get", "names/in", "more"]).expect(2).says(&["\"more\" is one argument too many"]);
    run(&["put", "names/in", "x", "--file", "f"]).expect(2).says(&["two values"]);
}

#[test]
fn what_is_stored_with_a_value_is_shown() {
    let cluster = cluster();
    let run = |arguments: &[&str]| at(&cluster, arguments);
    let stored = ["--ttl", "1h", "--content-type", "text/x", "--meta", "Owner=me = you", "--meta", "size=3"];
    run(&[&["put", "b/ttl", "soon gone"], &stored[..]].concat()).expect(0);
    let shown: Value = serde_json::from_slice(&run(&["get", "b/ttl", "--output", "json"]).expect(0).stdout).unwrap();
    assert!(shown["expires"].as_str().is_some_and(|time| time.starts_with("20") && time.ends_with('Z')), "{shown}");
    assert_eq!(shown["meta"], json!({"owner": "me = you", "size": "3"}));
    assert_eq!((&shown["content_type"], &shown["text"]), (&json!("text/x"), &json!("soon gone")));
    run(&["put", "b/ttl", "x", "--ttl", "soon"]).expect(1).says(&["Rondo-Ttl", "soon"]);
    run(&["put", "b/ttl", "x", "--meta", "the owner=me"]).expect(2).says(&["--meta", "the owner"]);
}

#[test]
fn one_of_several_versions_can_be_read_and_all_be_resolved() {
    let cluster = cluster();
    let run = |arguments: &[&str]| at(&cluster, arguments);
    let first = run(&["put", "b/sib", "one"]).expect(0).text();
    let stale = field(&first, "context");
    let two = run(&["put", "b/sib", "two", "--context", stale]).expect(0).text();
    let three = run(&["put", "b/sib", "three", "--context", stale]).expect(0).text();
    assert_eq!(field(&three, "siblings"), "2");
    let conflict = run(&["get", "b/sib", "--r", "all"]).expect(6);
    let context = conflict.stderr.trim().rsplit(' ').next().unwrap().to_owned();
    conflict.says(&[field(&two, "etag"), field(&three, "etag"), "--context"]);
    let one = run(&["get", "b/sib", "--sibling", field(&two, "etag")]).expect(0);
    assert_eq!(one.stdout, b"two");
    run(&["get", "b/sib", "--sibling", "a-1"]).expect(5).says(&["404"]);
    run(&["put", "b/sib", "both", "--context", &context]).expect(0);
    assert_eq!(run(&["get", "b/sib", "--r", "all"]).expect(0).stdout, b"both");
}

#[test]
fn what_a_request_may_decide_is_checked_by_the_node() {
    let cluster = cluster();
    let run = |arguments: &[&str]| at(&cluster, arguments);
    run(&["put", "default/choice", "v", "--quorum", "strict", "--timeout", "2s"]).expect(0);
    assert_eq!(run(&["get", "default/choice", "--quorum", "strict", "--timeout", "2s"]).expect(0).stdout, b"v");
    assert!(run(&["ls", "default", "--quorum", "strict"]).expect(0).text().contains("choice"));
    for command in [
        &["put", "default/choice", "v"][..],
        &["get", "default/choice"],
        &["del", "default/choice"],
        &["ls", "default"],
    ] {
        run(&[command, &["--quorum", "some"]].concat()).expect(1).says(&["Rondo-Quorum", "strict"]);
        run(&[command, &["--timeout", "0s"]].concat()).expect(1).says(&["Rondo-Timeout"]);
    }
}

/// Stores a short text under each key.
fn store(cluster: &Cluster, bucket: &str, keys: impl Iterator<Item = String>) {
    let line =
        |key: String| format!("{}\n", json!({"op": "put", "bucket": bucket, "key": key, "text": "v", "w": "all"}));
    let batch = request("POST", &cluster[0].url("/v1/batch")).body(keys.map(line).collect::<String>());
    let answer = batch.send().expect(200).text();
    assert!(answer.lines().all(|line| line.contains("\"status\":204")), "{answer}");
}

#[test]
fn a_script_gets_one_line_for_each_key_and_nothing_else() {
    let cluster = cluster();
    let run = |arguments: &[&str]| at(&cluster, arguments);
    store(&cluster, "lines", ["a", "b\nc", "d e", "f/g"].into_iter().map(String::from));
    assert_eq!(run(&["ls", "lines"]).expect(0).text(), "a\nb\\nc\nd e\nf/g\n");
    assert_eq!(run(&["ls", "lines", "f/"]).expect(0).text(), "f/g\n");
    assert_eq!(run(&["ls", "lines/f/"]).expect(0).text(), "f/g\n");
    let exact = run(&["ls", "lines", "b", "--output", "json"]).expect(0).text();
    assert_eq!(serde_json::from_str::<Value>(&exact).unwrap()["key"], "b\nc");
    let none = run(&["ls", "never"]).expect(0);
    assert!(none.stdout.is_empty() && none.stderr.is_empty(), "{none:?}");
}

/// Runs a script whose `rondo` talks to the cluster. Returns stdout and stderr.
#[track_caller]
fn script(cluster: &Cluster, text: &str) -> (String, String) {
    let text = format!("rondo() {{ '{}' \"$@\"; }}\n{text}", binary().display());
    let mut bash = command(Path::new("bash"));
    bash.args(["-euo", "pipefail", "-c", &text]).env("RONDO_ENDPOINT", cluster[0].url(""));
    let output = bash.output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{}: {output:?}", output.status);
    (text(&output.stdout), text(&output.stderr))
}

#[test]
#[cfg_attr(not(has = "bash"), ignore = "needs bash")]
fn a_closed_pipe_ends_a_listing_without_an_error() {
    let cluster = cluster();
    // The keys do not fit into the pipe, so the command is still writing when `head` has ended.
    store(&cluster, "pipe", (100..500).map(|number| format!("{number}{}", "k".repeat(1_000))));
    let (first, errors) = script(&cluster, "rondo ls pipe | head -1 | cut -c 1-4");
    assert_eq!((&*first, &*errors), ("100k\n", ""));
    let (count, _) = script(&cluster, "rondo ls pipe | wc -l");
    assert_eq!(count.trim(), "400");
}

#[test]
#[cfg_attr(not(has = "bash"), ignore = "needs bash")]
fn the_script_in_the_documentation_works() {
    let page = fs::read_to_string(workspace().join("docs/reference/cli.md")).unwrap();
    let (_, block) = page.split_once("```sh\n").unwrap();
    let (block, _) = block.split_once("```").unwrap();
    let (shown, _) = script(&cluster(), block);
    assert_eq!(shown, "1\nnone, green");
}

#[test]
fn a_node_that_is_still_starting_is_passed_over() {
    let (cluster, starting) = (cluster(), Cluster::builder(1).expect(3).bind());
    let both = format!("{},{}", starting.endpoints(), cluster.endpoints());
    rondo(["put", "passed/k", "v", "--endpoint", &both]).run().expect(0);
    assert_eq!(rondo(["ls", "passed", "--endpoint", &both]).run().expect(0).text(), "k\n");
    rondo(["get", "passed/k", "--endpoint", &starting.endpoints()]).run().expect(7).says(&["not ready"]);
}

#[test]
fn the_ring_says_which_bucket_it_took() {
    let shell = super::shell::Shell::shared();
    assert!(shell.run("rondo ring fruit/apple 2>note").contains("(bucket default)"));
    let shown = shell.run(shell.file("note").split_once("use: ").unwrap().1);
    let place = shell.cluster[0].get("/v1/ring?bucket=fruit&key=apple").expect(200).json();
    assert!(shown.contains(place["token"].as_str().unwrap()) && shown.contains("(bucket fruit)"), "{shown}");
}
