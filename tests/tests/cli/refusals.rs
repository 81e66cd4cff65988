//! `rondo load` reads files as other programs write them, or gives the flags with which it does.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs::write;

use super::shell::Shell;

/// A file, the user's flags, the flags of the refusal, and one key with its value.
#[rustfmt::skip]
const REFUSED: &[[&str; 5]] = &[
    [r#"{"n":1,"_id":{"$oid":"65a1"}}"#, "", "--key _id", "65a1", r#"{"n":1,"_id":{"$oid":"65a1"}}"#],
    [r#"{"_id":{"a":"x","b":2}}"#, "--key _id", "--key /_id/a,/_id/b", "x/2", r#"{"_id":{"a":"x","b":2}}"#],
    [r#"[{"user":{"id":7}}]"#, "--key id", "--key /user/id", "7", r#"{"user":{"id":7}}"#],
    [r#"{"id":1,"at":1.50} {"id":1,"at":2}"#, "--key id", "--key id,at", "1/1.50", r#"{"id":1,"at":1.50}"#],
    [r#"{"users":[{"id":1},{"id":2}]}"#, "--key id", "--records /users --key id", "2", r#"{"id":2}"#],
    [r#"{"ok":"y","a/b":{"it's":[{"n":"x"}]}}"#, "", r"--records '/a~1b/it'\''s' --key n", "x", r#"{"n":"x"}"#],
    [r#"{"all":[{"id":1}]} {"all":[{"id":2}]}"#, "", "--records /all --key id", "2", r#"{"id":2}"#],
    [r#"[{"page":1},[{"id":"de"},{"id":"fr"}]]"#, "--key id", "--records /1 --key id", "fr", r#"{"id":"fr"}"#],
    [r#"{"users":[{"id":1}]}"#, "--records /user --key id", "--records /users --key id", "1", r#"{"id":1}"#],
    [r#"{"call_id":1,"all":[{"n":1},{"n":2}]}"#, "", "--records /all --key n", "2", r#"{"n":2}"#],
    [r#"{"schema":{"fields":[{"id":"a"},{"id":"b"}]},"data":[{"id":1}]}"#, "", "--records /data --key id", "1", r#"{"id":1}"#],
    [r#"{"0":{"id":7},"1":{"id":8}}"#, "", "--records ''", "1", r#"{"id":8}"#],
    [r#"{"theme":"dark","port":80}"#, "", "--records ''", "port", "80"],
    [r#"{"users":{"ann":{"n":1},"bob":{"n":2}}}"#, "", "--records /users", "bob", r#"{"n":2}"#],
    [r#"[["a",1],["b",2]]"#, "", "--records '' --key 0", "b", r#"["b",2]"#],
    [r#"{"Items":[{"n":1}],"id":5}"#, "--key id", "--format json --key id", "5", r#"{"Items":[{"n":1}],"id":5}"#],
    [r#"{"Items":[{"id":1}],"Count":1}"#, "--key id", "--records /Items --key id", "1", r#"{"id":1}"#],
    [r#"{"T":[{"PutRequest":{"Item":{"id":{"N":"1"}}}}]}"#, "--key id", "--records /T --key id", "1", r#"{"id":1}"#],
    [r#"{"R":{"T":[{"id":{"N":"1"}}]}}"#, "", "--format dynamodb --records /R/T --key id", "1", r#"{"id":1}"#],
    [r#"{"Item":{"n":{"N":"1"},"pk":{"S":"a"}}}"#, "", "--key pk", "a", r#"{"n":1,"pk":"a"}"#],
    [r#"[{"key":"a","value":"ZGIx"},{"key":"b","flags":0,"value":""}]"#, "", "--format consul", "a", "db1"],
    [r#"{"key":"a","flags":0,"value":"ZGIx"}"#, "", "--format consul", "a", "db1"],
    [r#"[{"key":"a","flags":0,"namespace":"x"},{"key":"a","value":"ZGIx","namespace":"y"}]"#, "",
        "--format consul --key namespace,key", "y/a", "db1"],
    [",name,id\n0,tea,u1\n", "", "--key id", "u1", r#"{"name":"tea","id":"u1"}"#],
    ["\"\",\"mpg\"\n\"Fiat\",32.4\n", "", "--key index", "Fiat", r#"{"index":"Fiat","mpg":"32.4"}"#],
    ["Prices\nItem no;Price\na;1,50\nb;2,50\n", "", "--key 'Item no'", "b", r#"{"Item no":"b","Price":"2,50"}"#],
    ["id,day\n1,mo\n1,tu\n", "--key id", "--key id,day", "1/tu", r#"{"id":"1","day":"tu"}"#],
    ["key,value,note\na,1,x\n", "", "--key key", "a", r#"{"key":"a","value":"1","note":"x"}"#],
    ["key, value\na, 1\n", "", "--trim", "a", "1"],
    ["key\tvalue\na\t\"so\" it is\n", "", "--no-quotes", "a", "\"so\" it is"],
    ["1|tea\n2|jam\n", "", "--columns c1,c2 --key c1", "1", r#"{"c1":"1","c2":"tea"}"#],
    ["id,a\n1,\"x, \\\"y\\\"\"\n", "--key id", "--format cassandra --key id", "1", r#"{"id":"1","a":"x, \"y\""}"#],
    ["1,a\\\\nb\r\n2,c\r\n", "", "--format cassandra --columns c1,c2 --key c1", "1", r#"{"c1":"1","c2":"a\nb"}"#],
    ["key,value\na,\"1\\n\\\"\"\n", "", "--format cassandra-old", "a", "1\n\""],
    ["key,value\na,\"1\\n\"\n", "--format cassandra", "--format cassandra-old", "a", "1\n"],
    ["id,n\na,1\n", "--types n=number", "--key id --types 'n=number'", "a", r#"{"id":"a","n":1}"#],
];

fn advice(refusal: &str) -> Option<&str> {
    let line = refusal.lines().find(|line| line.starts_with("rondo: to read"))?;
    line.split_once("), ").map(|(_, how)| how.trim_start_matches("use "))
}

#[test]
fn the_flags_of_each_refusal_load_its_file() {
    let shell = Shell::shared();
    for (number, [text, given, expected, key, value]) in REFUSED.iter().enumerate() {
        write(shell.path("file"), text).unwrap();
        let load = format!("rondo load file --bucket advised-{number}");
        let refusal = shell.fails(1, &format!("{load} {given}"));
        assert_eq!(advice(&refusal), Some(*expected), "{text}\n{refusal}");
        assert!(shell.run(&format!("{load} {expected}")).contains("; read as "));
        let stored = shell.cluster[0].object("GET", &format!("advised-{number}"), key).send().expect(200);
        assert_eq!(stored.text(), *value, "{text}");
    }
    let refusal = shell.fails(1, r#"echo '{"all":[{"id":1}]}' | rondo load - --bucket advised"#);
    assert_eq!(advice(&refusal), Some("--records /all --key id"), "a pipe gets advice too");
}

#[test]
fn no_flags_are_given_that_would_hide_damage() {
    let shell = Shell::shared();
    for (text, flags) in [
        (r#"{"key":"a","value":1} {"key":"b"}"#, ""),
        (r#"{"op":"put","bucket":"b","key":"k","base64":"?"}"#, ""),
        (r#"{"header":{"revision":1},"kvs":[{"key":"?"}]}"#, ""),
        (r#"{"id":1,"rows":[{"id":2}]} {"rows":[{"id":3}]}"#, "--key id"),
        (r#"{"users":[{"id":1},"#, "--key id"),
        (r#"{"id":{"0":"u1","1":"u2"},"name":{"0":"Ann","1":"Bob"}}"#, ""),
        ("// exported in 2026\n[{\"key\":\"a\",\"value\":1}]", ""),
        ("key,value\na,\"open\nb,2\n", ""),
        ("id,n\na,1,5\nb,2,5\nc,3,5\n", "--key id"),
        ("id,name\n1,ann\n,bob\n", "--key id"),
        ("id,name\n,ann\n2,bob\n", "--key id"),
        ("id,name\n1,ann\n1,bob\n,eve\n", "--key id"),
        ("key,value\na,1\n,2\n", ""),
        ("id,name\n1,ann\n,ann\n", ""),
        (r#"{"id":"a","n":1} {"id":"","n":2}"#, "--key id"),
    ] {
        write(shell.path("file"), text).unwrap();
        assert_eq!(advice(&shell.fails(1, &format!("rondo load --check file {flags}"))), None, "{text}");
    }
}

#[test]
fn the_result_names_the_format_and_what_was_assumed() {
    let shell = Shell::shared();
    let consul = r#"[{"key":"a","value":"ZGIx"}]"#;
    for (text, flags, parts) in [
        (consul, "", &["--format consul", "read as plain JSON"][..]),
        (consul, "--format consul", &["read as a Consul export"]),
        (r#"[{"key":"a","value":"db1"}]"#, "", &["read as plain JSON"]),
        ("\tid\n0\ta\n", "--key id", &["row numbers", "read as TSV"]),
        ("id,amount\na,7\n", "--key id", &["--types 'amount=number'", "read as CSV"]),
        ("id,amount\na,7\n", "--key id --types amount=number", &["read as CSV"]),
        (r#"{"end":true}"#, "", &["read as a dump"]),
    ] {
        write(shell.path("file"), text).unwrap();
        let said = shell.run(&format!("rondo load file --bucket assumed {flags} 2>&1"));
        assert!(said.lines().count() == parts.len() && parts.iter().all(|part| said.contains(part)), "{said}");
    }
}
