//! Reads a history: a JSON object for each operation. docs/reference/cli.md has the format.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use rondo_linearizability::transactions::{Outcome, Transaction};
use rondo_linearizability::{Action, CasAnswer, Condition, Operation, Time};
use serde::de::IntoDeserializer;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::transactions::{self, Numbers, Transactions};
use crate::bulk::input::fields::explain;
use crate::bulk::input::scanner::{Piece, Scanner};
use crate::bulk::input::{self, Broken, Text};
use crate::terminal::failure::Failure;

/// Longest line, in bytes.
const LINE_BYTES_MAX: usize = 64 << 10;
/// Most operations of a history. All of them are in memory.
const OPERATIONS_MAX: usize = 10_000_000;

/// The operations of a file, by key.
#[derive(Debug, Default)]
pub(super) struct Histories {
    pub(super) keys: BTreeMap<String, KeyHistory>,
    pub(super) transactions: Transactions,
}

impl Histories {
    /// Returns the number of operations, without the transactions.
    pub(super) fn operations(&self) -> u64 {
        self.keys.values().map(|history| history.operations.len() as u64).sum()
    }
}

/// The operations on one key, each with the number of its line.
#[derive(Debug, Default)]
pub(super) struct KeyHistory {
    pub(super) operations: Vec<Operation>,
    pub(super) lines: Vec<u64>,
}

/// A line of the file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    client: Value,
    #[serde(default, deserialize_with = "given")]
    key: Option<Value>,
    #[serde(deserialize_with = "word")]
    op: Op,
    #[serde(default, deserialize_with = "given")]
    value: Option<Value>,
    #[serde(default, deserialize_with = "given")]
    expected: Option<Value>,
    amount: Option<i64>,
    #[serde(default)]
    read: BTreeMap<String, Value>,
    #[serde(default)]
    append: Numbers,
    #[serde(default)]
    add: Numbers,
    begin: f64,
    end: Option<f64>,
    #[serde(default, deserialize_with = "word")]
    result: LineResult,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Op {
    Read,
    Write,
    Delete,
    Cas,
    Add,
    Transaction,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum LineResult {
    #[default]
    Ok,
    Refused,
    Unknown,
    NotApplied,
}

/// Tells `null` from a field that is missing.
fn given<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(deserializer).map(Some)
}

/// Reads a word in any letter case.
fn word<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::deserialize(rondo_text::word(&String::deserialize(deserializer)?).into_deserializer())
}

/// An operation whose times are still those of the file.
struct Parsed {
    line: u64,
    client: String,
    request: Request,
    begin: f64,
    end: Option<f64>,
}

enum Request {
    OnKey(String, Action),
    Transaction(Box<Transaction>),
}

/// Reads a file, or stdin.
pub(super) fn read(path: &Path) -> Result<Histories, Failure> {
    let name = path.display().to_string();
    let unreadable = |error: io::Error| Failure::Usage(format!("{name}: the file cannot be read: {error}"));
    let text = input::open(path).and_then(|file| file.map_or_else(|| input::text(io::stdin()), input::text));
    parse(text.map_err(unreadable)?).map_err(|error| Failure::Usage(format!("{name}:{error}")))
}

/// The error begins with the number of the line.
fn parse(text: Text) -> Result<Histories, String> {
    let (mut operations, mut scanner) = (Vec::new(), Scanner::new(text, LINE_BYTES_MAX, |_| false));
    while let Some(Piece { line, text, .. }) =
        scanner.next().map_err(|Broken { line, what }| format!("{line}: {what}"))?
    {
        let bad = |what: String| format!("{line}: {what}");
        if text.len() > LINE_BYTES_MAX {
            return Err(bad(format!("the line is too long: the limit is {LINE_BYTES_MAX} bytes")));
        }
        operations.extend(operation(line, &text).map_err(bad)?);
        if operations.len() > OPERATIONS_MAX {
            return Err(bad(format!("at most {OPERATIONS_MAX} operations are allowed")));
        }
    }
    if operations.is_empty() {
        return Err("1: there are no operations".into());
    }
    let histories = by_key(operations);
    histories.transactions.check_keys(|key| histories.keys.contains_key(key))?;
    Ok(histories)
}

/// Returns `None` for an operation on one key that did not happen.
fn operation(number: u64, text: &[u8]) -> Result<Option<Parsed>, String> {
    let line: Line = serde_json::from_slice(text).map_err(|error| explain(&error))?;
    if line.end.is_some_and(|end| end < line.begin) {
        return Err("`end` is before `begin`".into());
    }
    let (client, begin) = (name(&line.client, "client")?, line.begin);
    let end = line.end.filter(|_| line.result != LineResult::Unknown);
    let is_void = line.result == LineResult::NotApplied && line.op != Op::Transaction;
    let request = request(line, end.is_some())?;
    Ok((!is_void).then_some(Parsed { line: number, client, request, begin, end }))
}

fn name(value: &Value, field: &str) -> Result<String, String> {
    text_of(value, field)?.ok_or(format!("`{field}` is null: expected a string"))
}

fn transaction(line: Line) -> Result<Request, String> {
    if line.key.is_some() || line.value.is_some() || line.expected.is_some() || line.amount.is_some() {
        return Err("a transaction has its keys and values in `read`, `append` and `add`".into());
    }
    let mut transaction = transactions::steps(line.read, line.append, line.add)?;
    if matches!(line.result, LineResult::Refused | LineResult::NotApplied) {
        transaction.outcome = Outcome::NotApplied;
    }
    Ok(Request::Transaction(Box::new(transaction)))
}

fn request(line: Line, is_answered: bool) -> Result<Request, String> {
    let value = || match &line.value {
        Some(value) => text_of(value, "value"),
        None => Err("`value` is missing: expected a string, or null for no value".to_owned()),
    };
    // What the answer would have said.
    let answered = || if is_answered { value() } else { Ok(None) };
    let action = match line.op {
        Op::Transaction => return transaction(line),
        Op::Read => Action::Read(answered()?),
        Op::Write => Action::Write(value()?),
        Op::Delete => Action::Write(None),
        Op::Cas => Action::Cas {
            condition: condition(line.expected.as_ref())?,
            value: value()?,
            answer: if line.result == LineResult::Refused { CasAnswer::Refused } else { CasAnswer::Done },
        },
        Op::Add => {
            let amount = line.amount.ok_or("`amount` is missing: expected the number that was added")?;
            let sum = answered()?.unwrap_or_default().parse();
            let sum = if is_answered { sum.map_err(|_| "`value` of an add must be the resulting number")? } else { 0 };
            Action::Add { amount, sum }
        }
    };
    if line.result == LineResult::Refused && line.op != Op::Cas {
        return Err("`result` is refused: only a cas or a transaction can be refused".into());
    }
    if !(line.read.is_empty() && line.append.is_empty() && line.add.is_empty()) {
        return Err("only a transaction has `read`, `append` and `add`".into());
    }
    Ok(Request::OnKey(name(line.key.as_ref().ok_or("`key` is missing")?, "key")?, action))
}

fn condition(expected: Option<&Value>) -> Result<Condition, String> {
    match expected {
        None => Err("`expected` is missing: give a string, null for no value, or true for any value".into()),
        Some(Value::Bool(true)) => Ok(Condition::Exists),
        Some(value) => text_of(value, "expected").map(Condition::Is),
    }
}

/// A whole number counts as its digits, so that a script need not quote it.
fn text_of(value: &Value, field: &str) -> Result<Option<String>, String> {
    match value {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(text.clone())),
        Value::Number(number) if !number.is_f64() => Ok(Some(number.to_string())),
        other => Err(format!("`{field}` is {other}: expected a string or an integer")),
    }
}

/// Replaces the times by their ranks, because only their order matters.
fn by_key(operations: Vec<Parsed>) -> Histories {
    let mut times: Vec<f64> = operations.iter().flat_map(|one| [Some(one.begin), one.end]).flatten().collect();
    times.sort_unstable_by(f64::total_cmp);
    let rank = |time: f64| times.partition_point(|other| *other < time) as Time;
    let mut histories = Histories::default();
    for Parsed { line, client, request, begin, end } in operations {
        let (begin, end) = (rank(begin), end.map(rank));
        match request {
            Request::OnKey(key, action) => {
                let history = histories.keys.entry(key).or_default();
                history.operations.push(Operation { client, action, begin, end });
                history.lines.push(line);
            }
            Request::Transaction(transaction) => {
                let outcome = match (transaction.outcome, end) {
                    (Outcome::Unknown, Some(end)) => Outcome::Done(end),
                    (outcome, _) => outcome,
                };
                histories.transactions.all.push(Transaction { client, begin, outcome, ..*transaction });
                histories.transactions.lines.push(line);
            }
        }
    }
    histories
}
