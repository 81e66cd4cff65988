//! The input of the checker: a client's request on one key, with its response and its times.

use std::fmt;

/// The length in characters at which a value is cut off when it is shown.
const SHOWN_CHARS_MAX: usize = 24;

/// A time in any unit. Only the order of times matters.
pub type Time = u64;

/// An operation of a client on one key.
///
/// Leave out operations that certainly did not happen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The client's name. It is shown in a violation, and means nothing to the checker.
    pub client: String,

    /// The request with its response.
    pub action: Action,

    /// A time before the request was sent.
    pub begin: Time,

    /// A time after the response arrived, not before `begin`. `None` if the outcome is unknown: the operation then
    /// takes effect at any time after its begin, or never, and the response in `action` is ignored.
    pub end: Option<Time>,
}

/// A request with its response. A value of `None` means that the key has no value.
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

    /// Adds to a value that is a decimal number. A key without a value counts as 0.
    Add {
        /// The number to add.
        amount: i64,

        /// The sum that the response returned.
        sum: i64,
    },
}

/// The condition of an [`Action::Cas`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The key has exactly this value. `None` requires that it has no value.
    Is(Option<String>),

    /// The key has any value.
    Exists,
}

/// The response to an [`Action::Cas`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CasAnswer {
    /// The condition held, and the value was written.
    Done,

    /// The condition did not hold. Nothing was written.
    Refused,
}

/// Formats a value for the user: in quotation marks and on one line, or as `nothing`.
pub(crate) fn format_value(value: Option<&str>) -> String {
    let Some(value) = value else { return "nothing".into() };

    let start: String = value.chars().take(SHOWN_CHARS_MAX).collect();
    let is_cut_off = value.chars().count() > SHOWN_CHARS_MAX;
    let ellipsis = if is_cut_off { "…" } else { "" };
    format!("{start:?}{ellipsis}")
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Is(value) => f.write_str(&format_value(value.as_deref())),
            Self::Exists => f.write_str("anything"),
        }
    }
}

/// For example `read → "a"`, `cas "a" → "b" refused` or, if the response is missing, `add 1 → ?`.
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_response = self.end.is_some();

        match &self.action {
            Action::Read(value) if has_response => write!(f, "read → {}", format_value(value.as_deref())),
            Action::Read(_) => f.write_str("read → ?"),
            Action::Write(None) => f.write_str("delete"),
            Action::Write(value) => write!(f, "write {}", format_value(value.as_deref())),
            Action::Cas { condition, value, answer } => {
                write!(f, "cas {condition} → {}", format_value(value.as_deref()))?;
                if has_response && *answer == CasAnswer::Refused {
                    f.write_str(" refused")?;
                }
                Ok(())
            }
            Action::Add { amount, sum } if has_response => write!(f, "add {amount} → {sum}"),
            Action::Add { amount, .. } => write!(f, "add {amount} → ?"),
        }
    }
}
