//! Reads the input of `rondo check`, which has a JSON object for each operation of a client.
//!
//! ```text
//! {"client":"3","key":"apple","op":"write","value":"b","begin":12.5,"end":14.0,"result":"ok"}
//! ```
//!
//! Each line is validated by itself. The operations are then grouped by key, because each key is checked separately.
//! Transactions span keys, and are collected apart. They use each key either as a *list* of integers, to which they
//! append, or as an *account*, to whose balance they add.
//!
//! docs/reference/cli.md describes the format.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use rondo_linearizability::transactions::{Outcome, Transaction};
use rondo_linearizability::{Action, CasAnswer, Condition, Operation, Time};
use serde::de::IntoDeserializer;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::transactions::{self, NumberByKey, Transactions};
use crate::bulk::input::fields::describe_json_error;
use crate::bulk::input::scanner::{RecordText, Scanner};
use crate::bulk::input::{self, FatalReadError, Text};
use crate::terminal::failure::Failure;

/// The size limit of a line.
const LINE_BYTES_MAX: usize = 64 << 10;

/// The limit on the operations of a file, all of which are kept in memory.
const OPERATIONS_MAX: usize = 10_000_000;

/// The contents of a file: the operations on each key, and the transactions.
#[derive(Debug, Default)]
pub(super) struct Histories {
    pub(super) keys: BTreeMap<String, KeyHistory>,
    pub(super) transactions: Transactions,
}

impl Histories {
    /// Returns the number of operations, without the transactions.
    pub(super) fn operation_count(&self) -> u64 {
        self.keys.values().map(|history| history.operations.len() as u64).sum()
    }
}

/// The operations on one key, each with the number of its line.
#[derive(Debug, Default)]
pub(super) struct KeyHistory {
    pub(super) operations: Vec<Operation>,
    pub(super) lines: Vec<u64>,
}

/// A line of the file, before it is validated.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    client: Value,

    #[serde(default, deserialize_with = "keep_null")]
    key: Option<Value>,

    #[serde(deserialize_with = "any_case")]
    op: Op,

    /// The value that was read or written, or the sum that an addition returned.
    #[serde(default, deserialize_with = "keep_null")]
    value: Option<Value>,

    /// The condition of a compare-and-set.
    #[serde(default, deserialize_with = "keep_null")]
    expected: Option<Value>,

    amount: Option<i64>,

    /// What a transaction read.
    #[serde(default)]
    read: BTreeMap<String, Value>,

    /// What a transaction appends to lists.
    #[serde(default)]
    append: NumberByKey,

    /// What a transaction adds to accounts.
    #[serde(default)]
    add: NumberByKey,

    begin: f64,
    end: Option<f64>,

    #[serde(default, deserialize_with = "any_case")]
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
    /// The condition of a compare-and-set or a transaction did not hold.
    Refused,
    /// The operation may or may not have taken effect, as after a timeout.
    Unknown,
    /// The operation failed, and certainly had no effect.
    NotApplied,
}

/// Deserializes `null` as `Some(Value::Null)`, so that only a missing field is `None`.
fn keep_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(deserializer).map(Some)
}

/// Deserializes the name of an enum variant in any letter case.
fn any_case<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    let text = String::deserialize(deserializer)?;
    T::deserialize(rondo_text::word(&text).into_deserializer())
}

/// A valid line, whose times are still those of the file.
struct ParsedLine {
    number: u64,
    client: String,
    request: Request,
    begin: f64,

    /// `None` if the client got no response.
    end: Option<f64>,
}

enum Request {
    OnKey { key: String, action: Action },
    Transaction(Box<Transaction>),
}

/// Reads a file, or stdin if the path is `-`.
pub(super) fn read(path: &Path) -> Result<Histories, Failure> {
    let name = path.display().to_string();

    let text = open(path).map_err(|error| Failure::Usage(format!("{name}: the file cannot be read: {error}")))?;
    parse(text).map_err(|error| Failure::Usage(format!("{name}:{error}")))
}

fn open(path: &Path) -> io::Result<Text> {
    // `input::open` returns `None` for the path `-`.
    match input::open(path)? {
        Some(file) => input::text(file),
        None => input::text(io::stdin()),
    }
}

/// Parses a whole file. An error begins with the number of its line.
fn parse(text: Text) -> Result<Histories, String> {
    // The scanner splits the text into JSON objects. `is_envelope` would tell it that an object only wraps an array of
    // records, which never happens here: every object is one operation.
    let is_envelope = |_: &[u8]| false;
    let mut scanner = Scanner::new(text, LINE_BYTES_MAX, is_envelope);
    let mut parsed = Vec::new();

    loop {
        let piece = scanner.next().map_err(|FatalReadError { line, what }| format!("{line}: {what}"))?;
        let Some(RecordText { line, text, .. }) = piece else { break };
        let at_line = |what: String| format!("{line}: {what}");

        if text.len() > LINE_BYTES_MAX {
            return Err(at_line(format!("the line is too long: the limit is {LINE_BYTES_MAX} bytes")));
        }

        parsed.extend(parse_line(line, &text).map_err(at_line)?);
        if parsed.len() > OPERATIONS_MAX {
            return Err(at_line(format!("at most {OPERATIONS_MAX} operations are allowed")));
        }
    }

    if parsed.is_empty() {
        return Err("1: there are no operations".into());
    }

    let histories = group_by_key(parsed);
    // A key must have only one use: as a list, as an account, or outside transactions. Each has its own checker.
    histories.transactions.check_key_uses(|key| histories.keys.contains_key(key))?;
    Ok(histories)
}

/// Parses one line. Returns `None` for a valid operation on one key that was not applied.
fn parse_line(number: u64, text: &[u8]) -> Result<Option<ParsedLine>, String> {
    let line: Line = serde_json::from_slice(text).map_err(|error| describe_json_error(&error))?;
    let Line { op, begin, result, .. } = line;
    if line.end.is_some_and(|end| end < begin) {
        return Err("`end` is before `begin`".into());
    }

    let client = parse_name(&line.client, "client")?;
    let end = line.response_time();

    // A transaction is kept even if it was not applied. If a read nevertheless shows a number that it appends, the
    // checker can then name the transaction.
    if op == Op::Transaction {
        let request = parse_transaction(line)?;
        return Ok(Some(ParsedLine { number, client, request, begin, end }));
    }

    let request = parse_key_request(&line)?;
    if result == LineResult::NotApplied {
        return Ok(None);
    }

    Ok(Some(ParsedLine { number, client, request, begin, end }))
}

fn parse_transaction(line: Line) -> Result<Request, String> {
    if line.key.is_some() || line.value.is_some() || line.expected.is_some() || line.amount.is_some() {
        return Err("a transaction has its keys and values in `read`, `append` and `add`".into());
    }

    // The outcome starts as `Unknown`. `group_by_key` turns that into `Done` if the line has a response.
    let mut transaction = transactions::from_fields(line.read, line.append, line.add)?;
    if matches!(line.result, LineResult::Refused | LineResult::NotApplied) {
        transaction.outcome = Outcome::NotApplied;
    }

    Ok(Request::Transaction(Box::new(transaction)))
}

/// Parses a line that is no transaction.
fn parse_key_request(line: &Line) -> Result<Request, String> {
    let action = line.action()?;

    if line.result == LineResult::Refused && line.op != Op::Cas {
        return Err("`result` is refused: only a cas or a transaction can be refused".into());
    }
    if !line.read.is_empty() || !line.append.is_empty() || !line.add.is_empty() {
        return Err("only a transaction has `read`, `append` and `add`".into());
    }

    let key = line.key.as_ref().ok_or("`key` is missing")?;
    let key = parse_name(key, "key")?;
    Ok(Request::OnKey { key, action })
}

impl Line {
    /// Returns when the response arrived, or `None` if the outcome is unknown.
    fn response_time(&self) -> Option<f64> {
        match self.result {
            LineResult::Unknown => None,
            LineResult::Ok | LineResult::Refused | LineResult::NotApplied => self.end,
        }
    }

    fn action(&self) -> Result<Action, String> {
        // The checker ignores the response of an operation with an unknown outcome, so that needs no `value`.
        let has_response = self.response_time().is_some();

        match self.op {
            Op::Read if has_response => Ok(Action::Read(self.value()?)),
            Op::Read => Ok(Action::Read(None)),
            Op::Write => Ok(Action::Write(self.value()?)),
            Op::Delete => Ok(Action::Write(None)),
            Op::Cas => {
                let condition = self.condition()?;
                let value = self.value()?;
                let answer = if self.result == LineResult::Refused { CasAnswer::Refused } else { CasAnswer::Done };
                Ok(Action::Cas { condition, value, answer })
            }
            Op::Add => {
                let amount = self.amount.ok_or("`amount` is missing: expected the number that was added")?;
                let sum = if has_response { self.sum()? } else { 0 };
                Ok(Action::Add { amount, sum })
            }
            Op::Transaction => unreachable!("invariant: `parse_line` handles transactions itself"),
        }
    }

    /// Returns the field `value`, which must be present. `None` stands for `null`.
    fn value(&self) -> Result<Option<String>, String> {
        match &self.value {
            Some(value) => parse_text(value, "value"),
            None => Err("`value` is missing: expected a string, or null for no value".into()),
        }
    }

    /// Returns the field `value` as the result of an addition.
    fn sum(&self) -> Result<i64, String> {
        let text = self.value()?.unwrap_or_default();
        text.parse().map_err(|_| "`value` of an add must be the resulting number".into())
    }

    fn condition(&self) -> Result<Condition, String> {
        match &self.expected {
            None => Err("`expected` is missing: give a string, null for no value, or true for any value".into()),
            Some(Value::Bool(true)) => Ok(Condition::Exists),
            Some(value) => parse_text(value, "expected").map(Condition::Is),
        }
    }
}

/// Parses the name of a client or a key.
fn parse_name(value: &Value, field: &str) -> Result<String, String> {
    let name = parse_text(value, field)?;
    name.ok_or(format!("`{field}` is null: expected a string"))
}

/// Parses a string, or `null` as `None`. An integer counts as its digits, so that a script need not quote it.
fn parse_text(value: &Value, field: &str) -> Result<Option<String>, String> {
    match value {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(text.clone())),
        Value::Number(number) if !number.is_f64() => Ok(Some(number.to_string())),
        other => Err(format!("`{field}` is {other}: expected a string or an integer")),
    }
}

/// Sorts the lines into a history for each key, and one of all transactions.
fn group_by_key(lines: Vec<ParsedLine>) -> Histories {
    // The checkers take integer times, and only their order matters. So each time is replaced by its rank.
    let mut times = Vec::new();
    for line in &lines {
        times.push(line.begin);
        times.extend(line.end);
    }
    times.sort_unstable_by(f64::total_cmp);
    let rank = |time: f64| times.partition_point(|other| *other < time) as Time;

    let mut histories = Histories::default();
    for ParsedLine { number, client, request, begin, end } in lines {
        let begin = rank(begin);
        let end = end.map(rank);

        match request {
            Request::OnKey { key, action } => {
                let history = histories.keys.entry(key).or_default();
                history.operations.push(Operation { client, action, begin, end });
                history.lines.push(number);
            }
            Request::Transaction(transaction) => {
                // A successful transaction was left `Unknown`, because `Done` needs the rank of its end time.
                let outcome = match (transaction.outcome, end) {
                    (Outcome::Unknown, Some(end)) => Outcome::Done(end),
                    (outcome, _) => outcome,
                };
                histories.transactions.all.push(Transaction { client, begin, outcome, ..*transaction });
                histories.transactions.lines.push(number);
            }
        }
    }

    histories
}
