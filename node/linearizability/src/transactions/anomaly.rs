//! The report of a history that is not strictly serializable: the kind of anomaly, and the transactions that show it.

use std::fmt;

use super::Transaction;

/// The largest number of transactions that are shown.
const ROWS_MAX: usize = 40;

/// Transactions whose results no serial order explains. `Display` writes two lines for each transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly {
    /// What is wrong.
    pub kind: Kind,

    /// The transactions that show it. Those of a cycle are in its order.
    pub witnesses: Vec<Witness>,
}

/// One of the transactions that show an anomaly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Witness {
    /// The index of the transaction in the history.
    pub index: usize,

    /// The transaction.
    pub transaction: Transaction,

    /// What the transaction contributes to the anomaly.
    pub remark: String,
}

/// The kinds of anomalies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Two transactions append the same number to a list. The history is then invalid, and cannot be checked.
    Ambiguous,

    /// A list has a number that no transaction appends.
    Phantom,

    /// A list has the number of a transaction that was not applied.
    AbortedRead,

    /// A list has a number twice.
    Duplicate,

    /// Of two reads of a list, neither is a prefix of the other.
    Fork,

    /// Each transaction must come before the next one, and the last before the first.
    Cycle,

    /// The additions to an account do not explain its balance.
    WrongBalance,

    /// The additions to all accounts do not explain their sum.
    WrongSum,
}

impl Anomaly {
    /// `remarks` has the index in the history of each transaction that shows the anomaly, with a remark on it.
    pub(super) fn new(kind: Kind, history: &[Transaction], remarks: impl IntoIterator<Item = (usize, String)>) -> Self {
        let witness = |(index, remark): (usize, String)| Witness { index, transaction: history[index].clone(), remark };
        Self { kind, witnesses: remarks.into_iter().map(witness).collect() }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ambiguous => "ambiguous history: each append to a list needs a number of its own",
            Self::Phantom => "phantom: a list has a number that no transaction appends",
            Self::AbortedRead => "aborted read: a transaction that was not applied has had an effect",
            Self::Duplicate => "duplicate: an append has happened twice",
            Self::Fork => "fork: two reads disagree about the order of a list",
            Self::Cycle => "cycle: each must come before the next, and the last before the first",
            Self::WrongBalance => "wrong balance: an addition is missing, or has happened too often",
            Self::WrongSum => "wrong sum: money has appeared or vanished",
        })
    }
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "no order of these transactions explains their results")?;

        for Witness { transaction, remark, .. } in self.witnesses.iter().take(ROWS_MAX) {
            writeln!(f, "  client {}  {transaction}\n    {remark}", transaction.client)?;
        }
        if self.witnesses.len() > ROWS_MAX {
            writeln!(f, "  … and {} more", self.witnesses.len() - ROWS_MAX)?;
        }

        writeln!(f, "  {}", self.kind)
    }
}

impl std::error::Error for Anomaly {}
