//! Checks whether transactions over several keys are strictly serializable: each happens at one moment between its
//! begin and its end (Papadimitriou, 1979).
//!
//! For arbitrary values, that would take a search. This checker supports two kinds of keys that need none:
//!
//! - **Lists**, to which clients append unique numbers. A read shows the order of all appends before it. So the history
//!   says which transaction must come before which, and it is strictly serializable exactly if that graph has no cycle
//!   (Kingsbury and Alvaro, "Elle", 2020).
//! - **Accounts**, to which clients add amounts. A balance must include the additions that ended before it was read,
//!   and may include concurrent ones. A transfer between accounts must not change the sum of all. This finds fewer
//!   anomalies than lists do.
//!
//! ```
//! use rondo_linearizability::transactions::{Kind, Outcome, Transaction, check};
//!
//! let done = |begin, end| Transaction { begin, outcome: Outcome::Done(end), ..Transaction::default() };
//! let history = [
//!     Transaction { appends: [("a".into(), 1), ("b".into(), 1)].into(), ..done(10, 40) },
//!     Transaction { lists: [("a".into(), vec![1]), ("b".into(), vec![])].into(), ..done(20, 30) },
//! ];
//! assert_eq!(check(&history).map_err(|anomaly| anomaly.kind), Err(Kind::Cycle));
//! ```

mod accounts;
mod anomaly;
mod graph;
mod lists;

use std::collections::BTreeMap;
use std::fmt;

pub use anomaly::{Anomaly, Kind, Witness};

use crate::Time;

/// How many items are shown of a list, counted from its end.
const ITEMS_SHOWN_MAX: usize = 4;

/// What a client did and saw in one transaction. Its reads come before its writes.
///
/// A single request is a transaction with one key. If the outcome is unknown, the reads are checked only if another
/// transaction has seen one of this one's appends, which proves that it happened. A client can therefore record the
/// transaction's conditions as its reads: if it happened, they were true.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction {
    /// The client's name. It is shown in an anomaly, and means nothing to the checker.
    pub client: String,

    /// The lists that it read, by key. A key without a value is an empty list.
    pub lists: BTreeMap<String, Vec<i64>>,

    /// The number that it appends to each of these lists. No other transaction may append the same one there.
    pub appends: BTreeMap<String, i64>,

    /// The balances that it read, by key. A key without a value counts as 0.
    pub balances: BTreeMap<String, i64>,

    /// The amount that it adds to each of these accounts.
    pub additions: BTreeMap<String, i64>,

    /// A time before the request was sent.
    pub begin: Time,

    /// What the client was told.
    pub outcome: Outcome,
}

/// What a client knows of its transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Outcome {
    /// It has happened. The time is after the response arrived.
    Done(Time),

    /// It happens at any time after its begin, or never.
    #[default]
    Unknown,

    /// It certainly does not happen.
    NotApplied,
}

impl Transaction {
    /// Returns the time by which the transaction has certainly happened, or `None` if it may not have.
    #[must_use]
    pub fn end(&self) -> Option<Time> {
        match self.outcome {
            Outcome::Done(end) => Some(end),
            Outcome::Unknown | Outcome::NotApplied => None,
        }
    }
}

/// Checks a history in which no key has a value at the beginning. The transactions may be in any order.
///
/// The time that this takes is about proportional to the size of the history.
///
/// # Errors
///
/// The first anomaly that was found.
pub fn check(history: &[Transaction]) -> Result<(), Anomaly> {
    lists::check(history)?;
    accounts::check(history)
}

/// For example `read a → [1 2], append 3 to b`, or `add -5 to ann, add 5 to bob (unknown)`.
impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        parts.extend(self.lists.iter().map(|(key, list)| format!("read {key} → {}", format_list(list))));
        parts.extend(self.balances.iter().map(|(key, balance)| format!("read {key} → {balance}")));
        parts.extend(self.appends.iter().map(|(key, item)| format!("append {item} to {key}")));
        parts.extend(self.additions.iter().map(|(key, amount)| format!("add {amount} to {key}")));
        f.write_str(&parts.join(", "))?;

        f.write_str(match self.outcome {
            Outcome::Done(_) => "",
            Outcome::Unknown => " (unknown)",
            Outcome::NotApplied => " (not applied)",
        })
    }
}

/// Formats a list as `[1 2]`, or a long one as `[… 6 7 8 9]`.
fn format_list(list: &[i64]) -> String {
    let hidden_count = list.len().saturating_sub(ITEMS_SHOWN_MAX);
    let ellipsis = if hidden_count > 0 { "… " } else { "" };
    let items: Vec<String> = list[hidden_count..].iter().map(i64::to_string).collect();

    format!("[{}{}]", ellipsis, items.join(" "))
}
