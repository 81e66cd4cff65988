//! Checks whether transactions over several keys are strictly serializable: each happens at one moment between its begin and
//! its end (Papadimitriou, 1979).
//!
//! For any values, that takes a search. Two kinds of keys need none:
//!
//! - **Lists**, to which clients append unique numbers. A read shows the order of all appends before it. So the history says which
//!   transaction must come before which, and it is strictly serializable exactly if that graph has no cycle (Kingsbury and
//!   Alvaro, "Elle", 2020).
//! - **Accounts**, to which clients add amounts. Each balance, and the sum of all, must lie between what had certainly and what had
//!   possibly been added. Transfers add nothing to the sum, so it is exact. This finds fewer anomalies than lists do.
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

/// What a client did and saw in one transaction. Its reads come before its writes.
///
/// A single request is a transaction with one key. The reads of a transaction with an unknown outcome count only once one of
/// its appends was seen, so they can be its conditions.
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
    /// It has happened. The time is after the answer arrived.
    Done(Time),
    /// It happens at any time after its begin, or never.
    #[default]
    Unknown,
    /// It certainly does not happen.
    NotApplied,
}

impl Transaction {
    /// Returns the time by which it has certainly happened.
    #[must_use]
    pub fn end(&self) -> Option<Time> {
        if let Outcome::Done(end) = self.outcome { Some(end) } else { None }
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

/// Of a longer list, only so many items at the end are shown.
const ITEMS_SHOWN: usize = 4;

fn shown(list: &[i64]) -> String {
    let hidden = list.len().saturating_sub(ITEMS_SHOWN);
    let items: Vec<String> = list[hidden..].iter().map(i64::to_string).collect();
    format!("[{}{}]", if hidden > 0 { "… " } else { "" }, items.join(" "))
}

/// For example `read a → [1 2], append 3 to b`, or `add -5 to ann, add 5 to bob (unknown)`.
impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut steps = Vec::from_iter(self.lists.iter().map(|(key, list)| format!("read {key} → {}", shown(list))));
        steps.extend(self.balances.iter().map(|(key, balance)| format!("read {key} → {balance}")));
        steps.extend(self.appends.iter().map(|(key, item)| format!("append {item} to {key}")));
        steps.extend(self.additions.iter().map(|(key, amount)| format!("add {amount} to {key}")));
        f.write_str(&steps.join(", "))?;
        f.write_str(match self.outcome {
            Outcome::Done(_) => "",
            Outcome::Unknown => " (unknown)",
            Outcome::NotApplied => " (not applied)",
        })
    }
}
