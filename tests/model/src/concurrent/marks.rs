//! Traces each part of a value to the request that wrote it.
//!
//! Clients never write the same value twice, and each increment of a counter is another power of 4. So the digits of a sum say
//! which increments it contains, and how often.

use std::fmt;

use serde_json::Value;

use crate::history::{Call, Operation};

/// A plain value, a field of a document, or one increment of a counter.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Mark {
    /// A JSON Pointer. It is empty for the whole value.
    pub(super) path: String,
    pub(super) value: Value,
}

/// The values at the ends of all paths, with the nulls of a patch.
pub(super) fn leaves(path: &str, value: &Value) -> Vec<Mark> {
    match value {
        Value::Object(members) => members.iter().flat_map(|(name, it)| leaves(&format!("{path}/{name}"), it)).collect(),
        _ => vec![Mark { path: path.into(), value: value.clone() }],
    }
}

/// The marks in a value.
pub(super) fn of_value(path: &str, value: &Value) -> Vec<Mark> {
    let split = |leaf: Mark| match leaf.value.as_i64() {
        Some(sum) => powers_of_4(sum as u64).map(|power| Mark { value: power.into(), ..leaf.clone() }).collect(),
        None => Vec::from_iter((!leaf.value.is_null()).then_some(leaf)),
    };
    leaves(path, value).into_iter().flat_map(split).collect()
}

fn powers_of_4(sum: u64) -> impl Iterator<Item = u64> {
    (0..64).step_by(2).flat_map(move |shift| std::iter::repeat_n(1 << shift, (sum >> shift & 3) as usize))
}

/// The marks that a write has sent, or that a read has got, also as conflicts.
pub(super) fn of_call(call: &Call) -> Vec<Mark> {
    match &call.request.operation {
        Operation::Put(value) | Operation::Patch(value) => of_value("", value),
        Operation::Add(field, amount) => of_value(field, &(*amount).into()),
        // Only linearizable buckets take a JSON Patch, and their keys are judged without marks.
        Operation::JsonPatch(_) | Operation::Refresh | Operation::Delete => Vec::new(),
        Operation::Get => {
            let conflicts = call.versions().iter().flat_map(|version| &version.conflicts);
            conflicts.flat_map(|(path, value)| of_value(path, value)).chain(shown_by(call)).collect()
        }
    }
}

/// The marks that a read has got, without conflicts.
pub(super) fn shown_by(read: &Call) -> Vec<Mark> {
    read.versions().iter().flat_map(|version| of_value("", &version.value)).collect()
}

impl Mark {
    /// Whether the mark is inside the object at this path.
    pub(super) fn is_below(&self, path: &str) -> bool {
        self.path.strip_prefix(path).is_some_and(|rest| rest.starts_with('/'))
    }

    /// Whether one JSON value cannot have both marks.
    pub(super) fn collides_with(&self, other: &Self) -> bool {
        self.path == other.path || self.is_below(&other.path) || other.is_below(&self.path)
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_empty() { write!(f, "{}", self.value) } else { write!(f, "{}={}", self.path, self.value) }
    }
}
