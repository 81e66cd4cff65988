//! The calls of the table, made by the command line. Like a script, this reads the outcome from the exit code.

use std::path::Path;

use rondo_tests::rondo;
use serde_json::{Value, json};

use super::{failure, joined, parsed};

pub(super) fn call(endpoints: &str, ca_file: &Path, lines: &[Value]) -> Vec<Value> {
    let command = if let [line] = lines { rondo(arguments(line)) } else { rondo(["batch"]).stdin(joined(lines)) };
    let command =
        lines[0]["token_file"].as_str().into_iter().fold(command, |it, file| it.env("RONDO_TOKEN_FILE", file));
    let output = command.env("RONDO_ENDPOINT", endpoints).env("RONDO_CA_FILE", ca_file).run();
    let mut printed = parsed(&output.text());
    if lines[0]["op"] == "watch" && output.code == 0 {
        let keys = Vec::from_iter(printed.iter().filter_map(|event| event["key"].as_str()));
        return vec![json!({"status": 200, "value": keys})];
    }
    if printed.len() > 1 && lines.len() > 1 {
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
    let op = text("op");
    let (mut words, operand) = match &*op {
        "get" if line["conflicts"] == true => ("get --conflicts".into(), None),
        "list" => ("ls --values".into(), None),
        "watch" => (format!("watch --once --after {}", text("after")), None),
        "put" => ("put --content-type application/json".into(), line.get("value")),
        "json_patch" => ("patch --json-patch".into(), line.get("value")),
        "add" => (op.clone(), line.get("add")),
        "delete" => ("del".into(), None),
        "delete_many" => (format!("bucket drop --yes --prefix {}", text("key")), None),
        _ => (op.clone(), line.get("value")),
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
    let key = (!matches!(&*op, "watch" | "delete_many")).then(|| text("key"));
    let operands = [Some(text("bucket")), key, operand.map(Value::to_string)].into_iter().flatten();
    words.split(' ').chain(["--output", "json", "--"]).map(String::from).chain(operands).collect()
}
