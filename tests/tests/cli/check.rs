//! `rondo check`, and the script in docs/guides/checking.md as it is printed.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test helpers")]

use std::fs;
use std::process::Command;

use rondo_tests::{Cluster, Output, rondo, workspace};
use serde_json::{Value, json};

fn check(lines: &str, flags: &[&str]) -> Output {
    rondo([&["check", "-"], flags].concat()).stdin(lines).run()
}

/// Returns the first block of this kind in a page.
fn block(page: &str, kind: &str) -> String {
    let page = fs::read_to_string(workspace().join(page)).unwrap();
    let (_, rest) = page.split_once(&format!("```{kind}\n")).unwrap();
    rest.split_once("```").unwrap().0.to_owned()
}

/// The history whose result docs/guides/checking.md shows.
const STALE: &str = r#"
{"client":1,"key":"apple","op":"write","value":"a","begin":1,"end":2}
{"client":3,"key":"apple","op":"write","value":"b","begin":3.5,"end":9e0,"result":"ok"}
{"client":1,"key":"apple","op":"read","value":"b","begin":4,"end":5}
{"client":2,"key":"pear","op":"read","value":null,"begin":4,"end":5}
{"client":2,"key":"apple","op":"read","value":"a","begin":6,"end":7}
"#;

#[test]
fn a_violation_is_shown_as_in_the_documentation() {
    let found = check(STALE, &[]).expect(1);
    assert_eq!(found.text(), block("docs/guides/checking.md", "text"));
    found.says(&["not linearizable: 1 of 2 keys"]);

    let found = check(STALE, &["--output", "json"]).expect(1).text();
    let found: Value = serde_json::from_str(&found).unwrap();
    assert_eq!((&found["linearizable"], &found["keys"], &found["operations"]), (&json!(false), &json!(2), &json!(5)));
    let last = &found["violations"][0]["operations"][3];
    assert_eq!((&last["line"], &last["client"], &last["operation"]), (&json!(6), &json!("2"), &json!("read → \"a\"")));
}

#[test]
fn every_operation_and_result_can_be_written_down() {
    let good = r#"
{"client":"a","key":"k","op":"cas","expected":null,"value":"x","begin":1,"end":2}
{"client":"a","key":"k","op":"cas","expected":"y","value":"z","begin":3,"end":4,"result":"refused"}
{"client":"a","key":"k","op":"cas","expected":true,"value":5,"begin":5,"end":6}
{"client":"a","key":"k","op":"add","amount":2,"value":7,"begin":7,"end":8}
{"client":"b","key":"k","op":"add","amount":2,"begin":7}
{"client":"a","key":"k","op":"read","value":"9","begin":9,"end":10}
{"client":"a","key":"k","op":"delete","begin":11,"end":12}
{"client":"b","key":"k","op":"write","value":"late","begin":11,"end":12,"result":"unknown"}
{"client":"b","key":"k","op":"write","value":"never","begin":11,"end":12,"result":"not-applied"}
{"client":"a","key":"k","op":"read","value":null,"begin":13,"end":14}
{"client":"a","key":"k","op":"read","value":"late","begin":15,"end":16}
"#;
    assert_eq!(check(good, &[]).expect(0).text(), "linearizable: 10 operations on 1 key\n");
    let never = r#"{"client":"a","key":"k","op":"read","value":"never","begin":17,"end":18}"#;
    check(&format!("{good}{never}"), &[]).expect(1);
    check(good, &["--steps-max", "1"]).expect(1).says(&["undecided", "--steps-max"]);
    let line = block("docs/reference/cli.md", "json");
    check(&line, &[]).expect(0);
}

#[test]
fn a_bad_line_is_named_with_what_is_allowed() {
    let line = |fields: &str| format!("\n{{\"client\":\"a\",\"key\":\"k\",\"begin\":1,\"end\":2,{fields}}}\n");
    for (fields, parts) in [
        (r#""op":"put","value":"a""#, &["unknown variant `put`", "`write`"][..]),
        (r#""op":"read""#, &["`value` is missing", "null"]),
        (r#""op":"write","value":[1]"#, &["`value` is [1]", "a string or an integer"]),
        (r#""op":"write","value":"a","result":"refused""#, &["only a cas"]),
        (r#""op":"write","value":"a","result":"failed""#, &["unknown variant `failed`", "`not-applied`"]),
        (r#""op":"cas","value":"a""#, &["`expected` is missing", "true for any value"]),
        (r#""op":"add","value":"1""#, &["`amount` is missing"]),
        (r#""op":"add","amount":1,"value":"x""#, &["the resulting number"]),
        (r#""op":"delete","ttl":1"#, &["unknown field `ttl`"]),
    ] {
        let refused = check(&line(fields), &[]).expect(2).says(&["-:2: "]).says(parts);
        assert!(refused.stdout.is_empty());
    }
    let backwards = r#"{"client":"a","key":"k","op":"delete","begin":2,"end":1}"#;
    check(backwards, &[]).expect(2).says(&["-:1: ", "`end` is before `begin`"]);
    check("hello", &[]).expect(2).says(&["-:1: "]);
    check("", &[]).expect(2).says(&["there are no operations"]);
    rondo(["check", "no-such-file"]).run().expect(2).says(&["no-such-file", "cannot be read"]);
}

#[test]
fn an_anomaly_of_transactions_is_shown_as_in_the_documentation() {
    let history = block("docs/guides/checking.md", "jsonl");
    let found = check(&history, &[]).expect(1);
    assert_eq!(found.text(), block("docs/guides/checking.md", "console"));
    found.says(&["not strictly serializable"]);

    let found: Value = serde_json::from_str(&check(&history, &["--output", "json"]).expect(1).text()).unwrap();
    assert_eq!((&found["linearizable"], &found["transactions"]), (&json!(false), &json!(2)));
    assert_eq!(found["anomaly"]["operations"][1]["line"], 2);
}

#[test]
fn transactions_on_lists_and_accounts_can_stand_beside_other_operations() {
    let good = r#"
{"client":"a","key":"k","op":"write","value":"x","begin":1,"end":2}
{"client":"a","op":"transaction","add":{"ann":100},"append":{"log":1},"begin":1,"end":2}
{"client":"a","op":"transaction","add":{"ann":-30,"bob":30},"append":{"log":2},"begin":3}
{"client":"b","op":"transaction","append":{"log":3},"begin":3,"end":4,"result":"refused"}
{"client":"b","op":"transaction","read":{"ann":70,"bob":30,"log":[1,2]},"begin":5,"end":6}
"#;
    assert_eq!(check(good, &[]).expect(0).text(), "linearizable: 1 operation on 1 key\nno anomaly: 4 transactions\n");
    let with = |fields: &str| check(&format!(r#"{good}{{"client":"c","begin":7,"end":8,{fields}}}"#), &[]);
    for (fields, part) in [(r#""read":{"ann":70,"bob":0}"#, "wrong sum"), (r#""read":{"log":[1,2,3]}"#, "aborted read")]
    {
        let text = with(&format!(r#""op":"transaction",{fields}"#)).expect(1).text();
        assert!(text.contains(part), "{text}");
    }
    for (fields, part) in [
        (r#""op":"transaction""#, "needs `read`, `append` or `add`"),
        (r#""op":"transaction","key":"log","append":{"log":4}"#, "has its keys and values in"),
        (r#""op":"transaction","read":{"log":null}"#, "`read` has null for log"),
        (r#""op":"transaction","append":{"log":1}"#, "like line 3"),
        (r#""op":"transaction","append":{"ann":1}"#, "as an account and as a list"),
        (r#""op":"transaction","append":{"k":1}"#, "also has other operations"),
        (r#""op":"delete","key":"k","add":{"ann":1}"#, "only a transaction"),
        (r#""op":"delete""#, "`key` is missing"),
    ] {
        with(fields).expect(2).says(&["-:7: ", part]);
    }
}

#[test]
fn flags_in_the_documentation_are_those_of_the_command() {
    let page = fs::read_to_string(workspace().join("docs/reference/cli.md")).unwrap();
    let (_, section) = page.split_once("## `rondo check`\n").unwrap();
    let (section, _) = section.split_once("\n## ").unwrap();
    let help = rondo(["check", "--help"]).run().expect(0).text();
    let flags = |text: &str| -> Vec<String> {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
        let mut flags: Vec<_> =
            words.filter(|word| word.starts_with("--") && !word.starts_with("---")).map(String::from).collect();
        flags.sort_unstable();
        flags.dedup();
        flags
    };
    let known = flags(&help).into_iter().filter(|flag| !["--help", "--version"].contains(&&**flag));
    assert_eq!(flags(section), known.collect::<Vec<_>>());
}

#[test]
#[cfg_attr(not(has = "curl"), ignore = "needs curl")]
fn the_script_in_the_documentation_records_what_can_be_checked() {
    let cluster = Cluster::start(3);
    let script = cluster.directory().join("client.sh");
    fs::write(&script, block("docs/guides/checking.md", "sh")).unwrap();
    // Each client has its own key: a bucket does not promise that clients of one key agree.
    let start = |(name, key): (&str, &str)| {
        let mut client = Command::new("sh");
        client.arg(&script).args([name, key]).env("RONDO_ENDPOINT", cluster.endpoints());
        client.stdout(std::process::Stdio::piped()).spawn().unwrap()
    };
    let clients: Vec<_> = [("ann", "apple"), ("bob", "pear")].into_iter().map(start).collect();
    let outputs: Vec<_> = clients.into_iter().map(|client| client.wait_with_output().unwrap()).collect();
    assert!(outputs.iter().all(|output| output.status.success()), "{outputs:?}");
    let history: String = outputs.iter().map(|output| String::from_utf8_lossy(&output.stdout)).collect();
    assert_eq!(check(&history, &[]).expect(0).text(), "linearizable: 40 operations on 2 keys\n", "{history}");
    // The last read returns an earlier value.
    let (before, last) = history.rsplit_once("\"read\"").unwrap();
    let stale = format!("{before}\"read\"{}", last.replace("bob-10", "bob-9"));
    check(&stale, &[]).expect(1).says(&["not linearizable: 1 of 2 keys"]);
}
