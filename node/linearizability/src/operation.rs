//! What a client did and saw.

use std::fmt;

/// A time in any unit. Only the order of times matters.
pub type Time = u64;

/// An operation of a client on one key.
///
/// Leave out operations that certainly did not happen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The client's name. It is shown in a violation, and means nothing to the checker.
    pub client: String,
    /// The request with its answer.
    pub action: Action,
    /// A time before the request was sent.
    pub begin: Time,
    /// A time after the answer arrived, not before `begin`. `None`: the outcome is unknown. The operation then takes
    /// effect at any time after its begin, or never, and the answer in `action` is ignored.
    pub end: Option<Time>,
}

/// A request with its answer. A value is `None` if the key has none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// A read that returned this value.
    Read(Option<String>),
    /// A write of this value. `None` deletes the key.
    Write(Option<String>),
    /// Compare-and-set: a write, or a delete, that happens only if the condition holds.
    Cas {
        /// What must be true of the key.
        condition: Condition,
        /// The value to write. `None` deletes the key.
        value: Option<String>,
        /// Whether the condition held.
        answer: CasAnswer,
    },
    /// Adds to the number that the value is in decimal digits. A key without a value counts as 0.
    Add {
        /// The number to add.
        amount: i64,
        /// The number that was returned: the sum.
        sum: i64,
    },
}

/// The condition of a [`Action::Cas`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The key has exactly this value, or none.
    Is(Option<String>),
    /// The key has any value.
    Exists,
}

/// The answer to a [`Action::Cas`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CasAnswer {
    /// The condition held, and the value was written.
    Done,
    /// The condition did not hold. Nothing was written.
    Refused,
}

/// Longest value that is shown, in characters.
const SHOWN_MAX: usize = 24;

/// Returns a value as it is shown: in quotation marks and on one line, or `nothing`.
pub(crate) fn shown(value: Option<&str>) -> String {
    let Some(value) = value else { return "nothing".into() };
    let is_long = value.chars().count() > SHOWN_MAX;
    let start: String = value.chars().take(SHOWN_MAX).collect();
    format!("{start:?}{}", if is_long { "…" } else { "" })
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Is(value) => f.write_str(&shown(value.as_deref())),
            Self::Exists => f.write_str("anything"),
        }
    }
}

/// For example `read → "a"`, `cas "a" → "b" refused` or, if the answer is missing, `add 1 → ?`.
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_answered = self.end.is_some();
        match &self.action {
            Action::Read(value) if is_answered => write!(f, "read → {}", shown(value.as_deref())),
            Action::Read(_) => f.write_str("read → ?"),
            Action::Write(None) => f.write_str("delete"),
            Action::Write(value) => write!(f, "write {}", shown(value.as_deref())),
            Action::Cas { condition, value, answer } => {
                write!(f, "cas {condition} → {}", shown(value.as_deref()))?;
                let is_refused = is_answered && *answer == CasAnswer::Refused;
                f.write_str(if is_refused { " refused" } else { "" })
            }
            Action::Add { amount, sum } if is_answered => write!(f, "add {amount} → {sum}"),
            Action::Add { amount, .. } => write!(f, "add {amount} → ?"),
        }
    }
}
