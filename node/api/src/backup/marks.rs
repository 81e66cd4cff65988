//! `POST /v1/admin/backup/transactions`: how a backup learns whether a transaction has run.

use std::collections::BTreeMap;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Asks all members for their marks. The answer is an `Option<Marks>`, which is `None` while the cluster version has no
/// transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarksRequest {
    /// What each member does first.
    pub hold: Hold,
    /// The members that count for [`Marks::meets_majorities`]. `None`: all that answer.
    pub among: Option<Vec<u128>>,
}

/// What becomes of the hold with a random id. While a member has a hold, it begins no transaction that writes.
/// Only `rondo backup --hold-transactions` of release 0.4.0 asks for one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hold {
    /// Nothing changes.
    #[default]
    Unchanged,
    /// It begins, or goes on, for the [`LIFETIME`](Self::LIFETIME).
    Renew(u64),
    /// It ends.
    End(u64),
}

impl Hold {
    /// A hold that is not renewed ends after this time, because its backup may have died.
    pub const LIFETIME: Duration = Duration::from_secs(10);
}

/// What the members have seen of transactions. The mark of a member changes whenever it stores an intent of one that writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marks {
    /// The epoch of the topology.
    pub epoch: u64,
    /// The members that have answered. One that has never stored such an intent has no mark.
    pub of_members: BTreeMap<u128, Option<u64>>,
    /// Whether all members have answered.
    pub is_complete: bool,
    /// Whether every majority of the replicas of every register has one of them.
    pub meets_majorities: bool,
    /// Whether none of them has such an intent now, or coordinates a transaction that writes.
    pub is_quiet: bool,
}

impl Marks {
    /// Whether the cluster has seen a transaction.
    pub fn has_any(&self) -> bool {
        self.of_members.values().any(Option::is_some)
    }
}

/// What a backup has of the transactions of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
#[allow(missing_docs, reason = "`in_words` describes the variants")]
pub enum Transactions {
    Whole,
    MaybeSplit,
}

impl Transactions {
    /// What the backup has, as the rest of a sentence that begins with it.
    pub fn in_words(self) -> &'static str {
        match self {
            Self::Whole => "is consistent",
            Self::MaybeSplit => "is not consistent: it may contain half of a transaction",
        }
    }
}
