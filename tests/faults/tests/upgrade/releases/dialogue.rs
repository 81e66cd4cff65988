//! Requests with their answers, one in each line: `n1 PUT docs/cart {"a":1} kept => 204`.
//!
//! A line has the node, the method and the path below `/v1/kv`, and then any of these words:
//!
//! | word | meaning |
//! |---|---|
//! | `keep` | the client keeps the context of the answer, for this key |
//! | `kept` | it sends that context. `KEPT` in the path stands for it too |
//! | `#name` | the `Idempotency-Key` |
//! | `age=100`, `series=name:1` | the `Idempotency-Age` and the `Idempotency-Series` |
//! | any other | the body. `LARGE` in it is a text for a value table, and `WIDE` is 300 fields of an object |
//!
//! After `=>` follow the status and, if it matters, the value or the sorted siblings. Without it, any success will do.

use rondo_tests::{Answer, Cluster, Node, request};
use serde_json::Value;

use super::sample::facts;

/// Sends the requests and checks their answers. `contexts` has what clients keep, by bucket and key.
pub(super) fn play(cluster: &Cluster, dialogue: &str, contexts: &mut Value) {
    for line in dialogue.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let expanded = expand(line);
        let (asked, expected) = expanded.split_once(" => ").unzip();
        let answer = send(cluster, asked.unwrap_or(&expanded), contexts);
        match expected {
            None => assert!(answer.status < 300, "{line}: {answer:?}"),
            Some(whole) if whole.contains(' ') => assert_eq!(status_and_values(&answer), whole, "{line}"),
            Some(status) => assert_eq!(answer.status.to_string(), status, "{line}: {answer:?}"),
        }
    }
}

/// The path of the key in each line.
pub(super) fn paths(dialogue: &str) -> impl Iterator<Item = String> {
    dialogue.lines().filter_map(|line| Some(format!("/v1/kv/{}", line.trim().split([' ', '?']).nth(2)?)))
}

/// Notes in `seen` what a read returns for each key of the dialogue that has a value.
pub(super) fn note_answers(node: &Node, dialogue: &str, seen: &mut Value) {
    for path in paths(dialogue) {
        let answer = node.get(&path);
        if answer.status != 404 {
            seen["answers"][path] = facts(&answer);
        }
    }
}

fn expand(line: &str) -> String {
    let fields: Vec<_> = (100..400).map(|number| format!("\"f{number}\":{number}")).collect();
    line.replace("LARGE", &"large".repeat(1_000)).replace("WIDE", &fields.join(","))
}

fn send(cluster: &Cluster, line: &str, contexts: &mut Value) -> Answer {
    let words: Vec<_> = line.split(' ').collect();
    let [name, method, path, ref rest @ ..] = words[..] else { panic!("{line} is no request") };
    let node = cluster.nodes().iter().find(|node| node.name() == name).unwrap();
    let key = path.split('?').next().unwrap();
    let kept = || contexts[key].as_str().unwrap();
    let path = if path.contains("KEPT") { path.replace("KEPT", kept()) } else { path.into() };
    let asked = rest.iter().fold(request(method, &node.url(&format!("/v1/kv/{path}"))), |asked, &word| match word {
        "keep" => asked,
        "kept" => asked.context(kept()),
        _ if word.starts_with('#') => asked.header("Idempotency-Key", &word[1..]),
        _ if word.starts_with("age=") => asked.header("Idempotency-Age", &word["age=".len()..]),
        _ if word.starts_with("series=") => asked.header("Idempotency-Series", &word["series=".len()..]),
        _ if word.starts_with(['{', '[']) => asked.header("Content-Type", "application/json").body(word),
        _ => asked.header("Content-Type", "text/plain").body(word),
    });
    let answer = asked.send();
    if rest.contains(&"keep") {
        contexts[key] = answer.context().into();
    }
    answer
}

fn status_and_values(answer: &Answer) -> String {
    let mut values: Vec<String> = match answer.json()["siblings"].as_array() {
        Some(siblings) => siblings.iter().map(|sibling| sibling["text"].as_str().unwrap().into()).collect(),
        None => vec![answer.text().trim().into()],
    };
    values.sort();
    format!("{} {}", answer.status, values.join(" "))
}
