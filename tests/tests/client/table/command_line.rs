//! The calls of the table, made by the command line. Like a script, this reads the outcome from the exit code.

use std::path::Path;

use rondo_tests::rondo;
use serde_json::{Value, json};

use super::{failure, joined, parsed};

pub(super) fn call(endpoints: &str, ca_file: &Path, lines: &[Value]) -> Vec<Value> {
    let command = if let [line] = lines { rondo(arguments(line)) } else { rondo(["batch"]).stdin(joined(lines)) };
    let output = command.env("RONDO_ENDPOINT", endpoints).env("RONDO_CA_FILE", ca_file).run();
    let mut printed = parsed(&output.text());
    if printed.len() > 1 {
        return printed;
    }
    let result = match (output.code, printed.pop()) {
        (0 | 6, Some(mut result)) => {
            result["status"] = if result["siblings"].is_array() { 409 } else { 200 }.into();
            result
        }
        (0 | 5, _) => json!({"status": 404}),
        (6, _) => failure(412, false, &output.stderr),
        (3 | 7, _) => failure(503, true, &output.stderr),
        _ => failure(0, false, &output.stderr),
    };
    vec![result; lines.len()]
}

fn arguments(line: &Value) -> Vec<String> {
    let text = |name: &str| line[name].as_str().map_or_else(|| line[name].to_string(), String::from);
    let ([op, bucket, key], value) = (["op", "bucket", "key"].map(text), &line["value"]);
    let mut words = match &*op {
        "get" if line["conflicts"] == true => format!("get {bucket} {key} --conflicts"),
        "list" => format!("ls {bucket} {key} --values"),
        "put" => format!("put {bucket} {key} {value} --content-type application/json"),
        "patch" => format!("patch {bucket} {key} {value}"),
        "json_patch" => format!("patch {bucket} {key} {value} --json-patch"),
        "add" => format!("add {bucket} {key} {}", line["add"]),
        "delete" => format!("del {bucket} {key}"),
        "delete_many" => format!("bucket drop {bucket} --prefix {key} --yes"),
        _ => format!("{op} {bucket} {key}"),
    };
    for name in line.as_object().unwrap().keys() {
        let flag = name.replace('_', "-");
        words += &match &**name {
            "if_match" if line[name] == "*" => " --if-exists".into(),
            "if_match" | "context" | "ttl" | "field" | "min" | "max" => format!(" --{flag}={}", text(name)),
            "if_none_match" | "keep_ttl" => format!(" --{flag}"),
            _ => continue,
        };
    }
    words.split(' ').chain(["--output", "json"]).map(String::from).collect()
}
