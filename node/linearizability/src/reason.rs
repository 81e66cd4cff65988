//! Says in words what is wrong, where that is plain.

use std::fmt;

use crate::operation::{Action, CasAnswer, Condition, Operation, Time, shown};

/// What is wrong with some operations.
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
pub(crate) struct Finding {
    pub(crate) reason: Reason,
    /// Index of the operation in the history.
    pub(crate) at: usize,
    pub(crate) remark: String,
}

type Value = Option<String>;

/// Returns the value that an operation found.
fn seen(operation: &Operation) -> Option<Value> {
    operation.end?;
    match &operation.action {
        Action::Read(value) => Some(value.clone()),
        Action::Cas { condition: Condition::Is(value), answer: CasAnswer::Done, .. } => Some(value.clone()),
        Action::Cas { condition: Condition::Exists, answer: CasAnswer::Refused, .. } => Some(None),
        Action::Add { amount, sum } if amount != sum => Some(Some(sum.checked_sub(*amount)?.to_string())),
        _ => None,
    }
}

/// Returns the value that an operation leaves, if it happens.
fn written(operation: &Operation) -> Option<Value> {
    match &operation.action {
        Action::Write(value) => Some(value.clone()),
        Action::Cas { answer: CasAnswer::Refused, .. } if operation.end.is_some() => None,
        Action::Cas { value, .. } => Some(value.clone()),
        Action::Add { sum, .. } if operation.end.is_some() => Some(Some(sum.to_string())),
        Action::Read(_) | Action::Add { .. } => None,
    }
}

/// Returns the write of the value that an operation saw: the last one that began before the operation ended, or else
/// the next one. `None` for additions, because their numbers say enough.
pub(crate) fn writer(operation: &Operation, history: &[Operation]) -> Option<usize> {
    let (value, end) = (seen(operation)?, operation.end?);
    let is_writer = |one: &Operation| {
        value.is_some() && written(one).as_ref() == Some(&value) && !matches!(one.action, Action::Add { .. })
    };
    let writers = || (0..history.len()).filter(|&index| is_writer(&history[index]));
    let before = writers().filter(|&index| history[index].begin <= end).max_by_key(|&index| history[index].begin);
    before.or_else(|| writers().min_by_key(|&index| history[index].begin))
}

/// Explains why some operations contradict each other. `shown` also has those that explain where a value comes from.
pub(crate) fn explain(culprits: &[usize], shown: &[usize], history: &[Operation]) -> Option<Finding> {
    let of_two = match culprits {
        &[one, other] => exclude(&history[one], &history[other]),
        _ => None,
    };
    let of_two = of_two.map(|(reason, remark)| Finding { reason, at: culprits[1], remark });
    of_two.or_else(|| {
        culprits.iter().rev().find_map(|&at| {
            let (reason, remark) = compare(&history[at], shown, history)?;
            Some(Finding { reason, at, remark })
        })
    })
}

/// Explains two operations that exclude each other. The second one began later.
fn exclude(one: &Operation, other: &Operation) -> Option<(Reason, String)> {
    match (&one.action, &other.action) {
        (Action::Add { sum, .. }, Action::Add { sum: same, .. }) if sum == same => {
            Some((Reason::SameSum, format!("{sum} had been returned already")))
        }
        (
            Action::Cas { condition, answer: CasAnswer::Done, .. },
            Action::Cas { condition: same, answer: CasAnswer::Done, .. },
        ) if condition == same => Some((Reason::ReplacedTwice, format!("{condition} had been replaced already"))),
        (_, Action::Cas { condition: Condition::Is(value), answer: CasAnswer::Refused, .. })
            if one.end < Some(other.begin) && [written(one), seen(one)].contains(&Some(value.clone())) =>
        {
            Some((Reason::WronglyRefused, format!("{} was there", shown(value.as_deref()))))
        }
        _ => None,
    }
}

/// Compares what an operation saw with what had happened before it.
fn compare(culprit: &Operation, shown_too: &[usize], history: &[Operation]) -> Option<(Reason, String)> {
    let value = seen(culprit)?;
    let is_counted = history.iter().any(|one| one.end.is_none() && matches!(one.action, Action::Add { .. }));
    let all: Vec<&Operation> = history.iter().filter(|one| written(one).as_ref() == Some(&value)).collect();
    let writers: Vec<&Operation> = all.iter().copied().filter(|one| Some(one.begin) <= culprit.end).collect();
    if value.is_some() && writers.is_empty() && !is_counted {
        return Some(match all.is_empty() {
            true => (Reason::NeverWritten, "no operation wrote this".into()),
            false => (Reason::SeenBeforeItsWrite, "its write had not begun".into()),
        });
    }
    let others: Vec<&Operation> = shown_too.iter().map(|&index| &history[index]).collect();
    let newer = newer(culprit, &value, &others, &writers)?;
    let what = written(newer).or_else(|| seen(newer))?;
    let is_write = written(newer).is_some();
    let was_seen = || history.iter().any(|one| seen(one).as_ref() == Some(&what));
    let reason = match &what {
        None => Reason::ValueCameBack,
        Some(_) if is_write && !was_seen() => Reason::LostWrite,
        Some(_) => Reason::StaleRead,
    };
    let how = match (&what, is_write) {
        (None, true) => "the key had been deleted".into(),
        (None, false) => "the key had had no value".into(),
        (Some(_), true) => format!("{} had been written", shown(what.as_deref())),
        (Some(_), false) => format!("{} had been read", shown(what.as_deref())),
    };
    Some((reason, format!("{how} before this began")))
}

/// Finds an operation that left or saw another value before the culprit began, and after every write of the value that
/// the culprit saw.
fn newer<'a>(
    culprit: &Operation,
    value: &Value,
    others: &[&'a Operation],
    writers: &[&Operation],
) -> Option<&'a Operation> {
    let is_old = |until: Time| {
        let is_over = |one: &&Operation| one.end.is_some_and(|end| end < until);
        let was_seen = || others.iter().any(|one| is_over(one) && seen(one).as_ref() == Some(value));
        writers.iter().all(is_over) || (writers.len() == 1 && was_seen())
    };
    let is_newer = |one: &&&Operation| {
        let is_other = written(one).or_else(|| seen(one)).is_some_and(|other| other != *value);
        is_other && one.end.is_some_and(|end| end < culprit.begin) && is_old(one.begin)
    };
    others.iter().filter(is_newer).max_by_key(|one| one.end).copied()
}
