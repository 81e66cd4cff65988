//! The messages of `POST /v1/admin/backup/transactions`, with which a backup finds out whether a transaction has run.
//!
//! Each member has a *mark*: a number that changes whenever the member stores an intent of a transaction that writes.
//! (An *intent* is the pending change that a transaction stores beside a key's value.) A backup compares the marks from
//! two points in time. Every write needs a majority of a key's replicas, so if every majority includes a member whose
//! mark is unchanged, no transaction has written in between.

use std::collections::BTreeMap;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Asks all members for their marks. The response is an `Option<Marks>`, which is `None` if the cluster version does
/// not support transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarksRequest {
    /// Whether each member first pauses or resumes its transactions.
    pub hold: Hold,

    /// The node ids of the members that count for [`Marks::meets_majorities`]. With `None`, all that respond count.
    pub among: Option<Vec<u128>>,
}

/// Starts, renews or ends a *hold*. While a member has a hold, it begins no transaction that writes. The number is the
/// hold's random id.
///
/// Only `rondo backup --hold-transactions` of release 0.4.0 requests holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hold {
    /// Nothing changes.
    #[default]
    Unchanged,

    /// Starts or renews the hold, which then lasts for [`LIFETIME`](Self::LIFETIME).
    Renew(u64),

    /// Ends the hold.
    End(u64),
}

impl Hold {
    /// A hold that is not renewed ends after this time, because its backup may have died.
    pub const LIFETIME: Duration = Duration::from_secs(10);
}

/// The marks of the members that have responded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marks {
    /// The epoch of the topology.
    pub epoch: u64,

    /// The mark of each of these members, by node id. `None` if the member has never stored an intent of a transaction
    /// that writes.
    pub of_members: BTreeMap<u128, Option<u64>>,

    /// Whether all members have responded.
    pub is_complete: bool,

    /// Whether every majority of the replicas of every linearizable key includes one of these members, so that no
    /// transaction can write without changing one of these marks.
    pub meets_majorities: bool,

    /// Whether none of these members currently coordinates a transaction that writes, or stores an intent of one.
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
    /// Describes the backup, in words that can follow "the backup".
    pub fn in_words(self) -> &'static str {
        match self {
            Self::Whole => "is consistent",
            Self::MaybeSplit => "is not consistent: it may contain half of a transaction",
        }
    }
}
