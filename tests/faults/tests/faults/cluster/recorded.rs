//! The operations that a client has recorded, as `rondo check` reads them (docs/reference/cli.md).

use std::fmt::Write as _;
use std::path::PathBuf;

use rondo_linearizability::{Action, CasAnswer, Condition, Operation};
use serde_json::{Value, json};

/// An operation, and whether the answer said that it certainly did not happen.
pub(crate) struct Recorded {
    pub(crate) operation: Operation,
    pub(crate) is_not_applied: bool,
}

impl Recorded {
    fn line(&self, key: &str) -> Value {
        let Operation { client, action, begin, end } = &self.operation;
        let is_refused = matches!(action, Action::Cas { answer: CasAnswer::Refused, .. });
        let result = match end {
            _ if self.is_not_applied => "not-applied",
            None => "unknown",
            Some(_) if is_refused => "refused",
            Some(_) => "ok",
        };
        let mut line = json!({"client": client, "key": key, "begin": begin, "result": result});
        let (name, value) = match action {
            Action::Read(value) => ("read", json!(value)),
            Action::Write(None) => ("delete", Value::Null),
            Action::Write(value) => ("write", json!(value)),
            Action::Cas { condition, value, .. } => {
                line["expected"] = match condition {
                    Condition::Is(value) => json!(value),
                    Condition::Exists => json!(true),
                };
                ("cas", json!(value))
            }
            Action::Add { amount, sum } => {
                line["amount"] = json!(amount);
                ("add", json!(sum.to_string()))
            }
        };
        (line["op"], line["value"]) = (json!(name), value);
        if let Some(end) = end {
            line["end"] = json!(end);
        }
        line
    }
}

/// Writes the history of a key to a file for `rondo check`, and returns its path.
pub(crate) fn save(key: &str, history: &[Recorded]) -> PathBuf {
    let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("{key}.jsonl"));
    let lines = history.iter().fold(String::new(), |mut lines, recorded| {
        writeln!(lines, "{}", recorded.line(key)).expect("a String takes everything");
        lines
    });
    std::fs::write(&path, lines).expect("the folder for files of tests can be written to");
    path
}
