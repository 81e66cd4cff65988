//! Names the anomaly that a violation shows, such as a stale read or a lost write.
//!
//! `violation.rs` calls [`explain`] with the *culprits*: the few operations that the search has proved to contradict
//! each other. This file only matches them against common patterns, so it has no influence on the verdict.
//!
//! The most common pattern is an outdated value. Here, each operation ends before the next begins:
//!
//! ```text
//! write "a"     the writer of the value that the culprit saw
//! write "b"     the newer operation, which proves "a" outdated
//! read → "a"    the culprit
//! ```
//!
//! This is a stale read if any operation saw "b", and a lost write if none did. With a delete in place of `write "b"`,
//! a deleted value came back.
//!
//! An operation's `action` holds both its request and its response: `Read(value)` returned that value, and `Add`
//! returned `sum`. A value of `None` means that the key has none. Without an `end`, the operation got no response.

use std::fmt;

use crate::operation::{Action, CasAnswer, Condition, Operation, Time, format_value};

/// What is wrong with the operations of a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// An operation saw a value that had been replaced before it began.
    StaleRead,

    /// A write was acknowledged, and no later operation saw it.
    LostWrite,

    /// An operation saw a value that had been deleted before it began.
    ValueCameBack,

    /// An operation saw a value that was written only after it had ended.
    SeenBeforeItsWrite,

    /// An operation saw a value that no operation writes.
    NeverWritten,

    /// Two compare-and-set operations replaced the same value.
    ReplacedTwice,

    /// A compare-and-set was refused although its condition held.
    WronglyRefused,

    /// Two additions returned the same number.
    SameSum,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::StaleRead => "stale read: an older value was seen after a newer one",
            Self::LostWrite => "lost write: it was acknowledged, and no later operation saw it",
            Self::ValueCameBack => "a deleted value came back",
            Self::SeenBeforeItsWrite => "a value was seen before its write began",
            Self::NeverWritten => "a value was seen that no operation wrote",
            Self::ReplacedTwice => "two compare-and-set operations succeeded on the same value",
            Self::WronglyRefused => "a compare-and-set was refused although its condition held",
            Self::SameSum => "two additions returned the same number",
        })
    }
}

/// A reason, and a remark on the operation that shows it.
#[derive(Debug)]
pub(crate) struct Explanation {
    pub(crate) reason: Reason,

    /// The index of that operation in the history.
    pub(crate) index: usize,

    pub(crate) remark: String,
}

/// What a key holds.
#[derive(PartialEq, Eq)]
enum Value {
    Absent,
    Present(String),
}

impl From<&Option<String>> for Value {
    fn from(value: &Option<String>) -> Self {
        match value {
            Some(text) => Self::Present(text.clone()),
            None => Self::Absent,
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Present(text) => Some(text.as_str()),
            Self::Absent => None,
        };
        f.write_str(&format_value(text))
    }
}

/// Returns the value that an operation found, if its response shows that.
fn seen_value(operation: &Operation) -> Option<Value> {
    let has_response = operation.end.is_some();
    if !has_response {
        return None;
    }

    match &operation.action {
        Action::Read(value) => Some(value.into()),
        Action::Cas { condition: Condition::Is(value), answer: CasAnswer::Done, .. } => Some(value.into()),
        Action::Cas { condition: Condition::Exists, answer: CasAnswer::Refused, .. } => Some(Value::Absent),

        // If the sum equals the amount, the addition may have found 0 or no value.
        Action::Add { amount, sum } if amount != sum => {
            let before = sum.checked_sub(*amount)?;
            Some(Value::Present(before.to_string()))
        }
        _ => None,
    }
}

/// Returns the value that an operation writes if it happens, or `None` if it writes nothing or the value is unknown.
fn written_value(operation: &Operation) -> Option<Value> {
    let has_response = operation.end.is_some();

    match &operation.action {
        Action::Write(value) => Some(value.into()),
        Action::Cas { answer: CasAnswer::Refused, .. } if has_response => None,
        Action::Cas { value, .. } => Some(value.into()),
        Action::Add { sum, .. } if has_response => Some(Value::Present(sum.to_string())),
        Action::Read(_) | Action::Add { .. } => None,
    }
}

/// Returns the value that the key has directly after an operation, if the operation shows that.
fn value_after(operation: &Operation) -> Option<Value> {
    written_value(operation).or_else(|| seen_value(operation))
}

fn sees(operation: &Operation, value: &Value) -> bool {
    seen_value(operation).as_ref() == Some(value)
}

fn writes(operation: &Operation, value: &Value) -> bool {
    written_value(operation).as_ref() == Some(value)
}

fn is_addition(operation: &Operation) -> bool {
    matches!(operation.action, Action::Add { .. })
}

fn ends_before(operation: &Operation, time: Time) -> bool {
    operation.end.is_some_and(|end| end < time)
}

/// Returns the index of the write whose value an operation saw: the last one that began before the operation ended, or
/// else the first one after that.
pub(crate) fn find_writer(operation: &Operation, history: &[Operation]) -> Option<usize> {
    let value = seen_value(operation)?;
    let end = operation.end?;
    if value == Value::Absent {
        return None;
    }

    // Additions are left out, because the numbers already show where a sum comes from.
    let is_writer = |index: &usize| writes(&history[*index], &value) && !is_addition(&history[*index]);
    let writers = (0..history.len()).filter(is_writer);
    let begin = |index: &usize| history[*index].begin;

    let last_in_time = writers.clone().filter(|index| begin(index) <= end).max_by_key(begin);
    last_in_time.or_else(|| writers.min_by_key(begin))
}

/// Explains why the culprits contradict each other, if they match a pattern.
///
/// `culprits` and `shown` are indices in the history, in the order of their begins. `shown` has the culprits, and the
/// writes whose values they saw.
pub(crate) fn explain(culprits: &[usize], shown: &[usize], history: &[Operation]) -> Option<Explanation> {
    if let [first, second] = *culprits
        && let Some((reason, remark)) = explain_pair(&history[first], &history[second])
    {
        return Some(Explanation { reason, index: second, remark });
    }

    for &index in culprits.iter().rev() {
        if let Some((reason, remark)) = explain_seen_value(&history[index], shown, history) {
            return Some(Explanation { reason, index, remark });
        }
    }

    None
}

/// Explains two operations that exclude each other. The remark is on the second one, which began later.
fn explain_pair(first: &Operation, second: &Operation) -> Option<(Reason, String)> {
    match (&first.action, &second.action) {
        (Action::Add { sum, .. }, Action::Add { sum: second_sum, .. }) if sum == second_sum => {
            Some((Reason::SameSum, format!("{sum} had been returned already")))
        }

        (
            Action::Cas { condition, answer: CasAnswer::Done, .. },
            Action::Cas { condition: second_condition, answer: CasAnswer::Done, .. },
        ) if condition == second_condition => {
            Some((Reason::ReplacedTwice, format!("{condition} had been replaced already")))
        }

        (_, Action::Cas { condition: Condition::Is(expected), answer: CasAnswer::Refused, .. }) => {
            if first.end.is_some_and(|end| end >= second.begin) {
                return None;
            }

            let expected = Value::from(expected);
            if !writes(first, &expected) && !sees(first, &expected) {
                return None;
            }

            Some((Reason::WronglyRefused, format!("{expected} was there")))
        }

        _ => None,
    }
}

/// Explains why a culprit cannot have seen the value that it saw.
fn explain_seen_value(culprit: &Operation, shown: &[usize], history: &[Operation]) -> Option<(Reason, String)> {
    let value = seen_value(culprit)?;
    let end = culprit.end?;

    let all_writers: Vec<&Operation> = history.iter().filter(|operation| writes(operation, &value)).collect();
    let timely_writers: Vec<&Operation> = all_writers.iter().copied().filter(|writer| writer.begin <= end).collect();

    // A key starts without a value, and an addition without a response may have written any number. Every other value
    // needs a write that began in time.
    let has_unknown_sums = history.iter().any(|operation| operation.end.is_none() && is_addition(operation));
    let needs_writer = value != Value::Absent && !has_unknown_sums;
    if needs_writer && all_writers.is_empty() {
        return Some((Reason::NeverWritten, "no operation wrote this".into()));
    }
    if needs_writer && timely_writers.is_empty() {
        return Some((Reason::SeenBeforeItsWrite, "its write had not begun".into()));
    }

    let shown: Vec<&Operation> = shown.iter().map(|&index| &history[index]).collect();
    let newer = find_newer(culprit, &value, &shown, &timely_writers)?;
    explain_outdated_value(newer, history)
}

/// Explains a culprit that saw an outdated value, although `newer` had written or seen a later one.
fn explain_outdated_value(newer: &Operation, history: &[Operation]) -> Option<(Reason, String)> {
    let newer_value = value_after(newer)?;
    let is_write = written_value(newer).is_some();

    let reason = if newer_value == Value::Absent {
        Reason::ValueCameBack
    } else if is_write && !history.iter().any(|operation| sees(operation, &newer_value)) {
        Reason::LostWrite
    } else {
        Reason::StaleRead
    };

    let how = match newer_value {
        Value::Absent if is_write => "the key had been deleted".into(),
        Value::Absent => "the key had had no value".into(),
        Value::Present(_) if is_write => format!("{newer_value} had been written"),
        Value::Present(_) => format!("{newer_value} had been read"),
    };
    Some((reason, format!("{how} before this began")))
}

/// Finds the last of the `shown` operations that proves the culprit's `value` outdated. Such an operation wrote or saw
/// another value, and ran entirely between the `writers` of `value` and the culprit.
fn find_newer<'a>(
    culprit: &Operation,
    value: &Value,
    shown: &[&'a Operation],
    writers: &[&Operation],
) -> Option<&'a Operation> {
    let candidates = shown.iter().copied().filter(|operation| {
        let has_other_value = value_after(operation).is_some_and(|other| other != *value);
        has_other_value
            && ends_before(operation, culprit.begin)
            && is_written_before(operation.begin, value, shown, writers)
    });

    candidates.max_by_key(|operation| operation.end)
}

/// Returns true if all `writers` of a value have taken effect before this time. That is also true if there are none, as
/// for the absence of a value with which every key starts.
fn is_written_before(time: Time, value: &Value, shown: &[&Operation], writers: &[&Operation]) -> bool {
    if writers.iter().all(|writer| ends_before(writer, time)) {
        return true;
    }

    // A single writer has also taken effect once an operation has seen its value.
    writers.len() == 1 && shown.iter().any(|operation| ends_before(operation, time) && sees(operation, value))
}
