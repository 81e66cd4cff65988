//! The messages of `POST /v1/admin/backup/transactions`, with which a backup finds out whether a transaction has run.
//!
//! A backup copies keys one after another, so it could copy one key before a transaction and another after it. To
//! detect that, it uses each member's *mark*: a number that changes whenever the member stores an *intent*, the pending
//! change of a transaction that writes. The backup asks one node to collect all marks before the copy, and again after
//! it. With three members and N = 3:
//!
//! ```text
//!           n1   n2   n3
//! before     5    8    2
//! after      5    8    -    n3 is silent, but a write needs a majority, which includes n1 or n2: none has run
//! after      5    9    2    n2 has stored an intent: the backup may contain half of a transaction
//! ```
//!
//! The first conclusion also requires that no transaction was under way at the start (`is_quiet`).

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

    /// The node ids of the members that count for [`Marks::meets_majorities`]. With `None`, all that respond count. In
    /// its second request, a backup lists those that responded to the first, because only their marks can be compared.
    pub among: Option<Vec<u128>>,
}

/// Starts, renews or ends a *hold*. While a member has a hold, it begins no transaction that writes. The number is the
/// hold's random id.
///
/// Only `rondo backup --hold-transactions` of release 0.4.0 requests holds, to keep transactions from running during
/// its copy. Later releases always send `Unchanged`.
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
    /// The epoch of the topology. If it differs between two responses, keys may have had other replicas in between.
    pub epoch: u64,

    /// The mark of each member that has responded, by node id. `None` if the member has never stored an intent of a
    /// transaction that writes.
    pub of_members: BTreeMap<u128, Option<u64>>,

    /// Whether all members have responded.
    pub is_complete: bool,

    /// Whether every majority of the replicas of every linearizable key includes a member that has responded, and is in
    /// the request's `among` if that is given. No transaction can then write without changing one of their marks.
    pub meets_majorities: bool,

    /// Whether no member that has responded currently coordinates a transaction that writes, or stores an intent of
    /// one.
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
