//! Rondo's contract as a program. It knows requests, answers and time, and shares no code with the nodes.
//!
//! [`Clients`] draw HTTP requests from a seed, repeat them as the client libraries do, and keep a [`KeyHistory`] for each key.
//! They do no I/O, so the simulator and the tests of real processes can both drive them. [`judge`] checks a history:
//!
//! - A key with one client, and any key of a linearizable bucket, behaves like a single copy (`copy.rs`, `orders.rs`).
//! - With several clients, no acknowledged write is lost, nothing that was removed returns, and a read with a context never
//!   goes back (`concurrent.rs`).
//! - `local-quorum` gives all that to the clients of one region. Those of two regions meet only through `each-quorum`.
//! - A busy counter counts each increment once (`counter.rs`).
//! - A query of an index says of each key what a GET says (`queries.rs`).
//! - In the end, all nodes give the same answer.
//!
//! [`transactions`] has clients of its own. So has [`Leaderboard`], which judges queries while their keys move within the index.

mod clients;
mod concurrent;
mod copy;
mod counter;
mod history;
mod leaderboard;
mod orders;
mod queries;
pub mod transactions;

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

pub use clients::caller::Caller;
pub use clients::http::{HttpRequest, HttpResponse};
pub use clients::{Clients, Workload};
pub use history::{
    Answer, Bucket, Call, Condition, KeyHistory, Kind, NEVER, Operation, Quorum, Request, Time, Usage, Version,
};
pub use leaderboard::{BoardQuery, Leaderboard};
pub use queries::{Paging, Query};

/// What a judgement must know of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Circumstances {
    /// How far the clock of a node may be from that of the clients.
    pub clock_error: Duration,
    /// When a disk with a copy of the key was lost. A write that no second disk had acknowledged may be gone with it.
    pub losses: Vec<RangeInclusive<Time>>,
    /// A region that was lost with all its disks, and when. The writes that only it had to take may be gone.
    pub lost_region: Option<(usize, Time)>,
    /// Whether a write with W=1, a sloppy quorum or no answer may show again after it was replaced, until the cluster has healed. Two nodes
    /// may have carried it out, and neither knows of the other.
    pub allows_stray_copies: bool,
    /// Whether an overwrite without an `Idempotency-Key` may outlast the write of a client that has read it before it was complete.
    pub allows_second_rounds: bool,
    /// Whether the field of a renewed document may outlast a write by a minority that took the document for expired.
    pub allows_renewed_fields: bool,
}

/// An answer that the contract does not allow.
#[derive(Debug)]
pub struct Violation {
    /// The promise that is broken.
    pub promise: &'static str,
    /// The index of the call with that answer.
    pub call: usize,
    /// What is wrong with the answer.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: #{} {}", self.promise, self.call, self.what)
    }
}

/// Returns the first violation in the history of a key. [`KeyHistory::transcript`] explains it.
pub fn judge(history: &KeyHistory, circumstances: &Circumstances) -> Result<(), Violation> {
    answers_are_documented(history)?;
    match (history.usage, history.bucket.kind) {
        (Usage::Counter, _) => counter::judge(history)?,
        (_, Kind::Linearizable) => orders::judge(history, circumstances)?,
        (Usage::Shared, _) => concurrent::judge(history, circumstances)?,
        (Usage::Alone, _) => {
            // A write that was given up may take effect at any later time, like that of a second client.
            let given_up = history.calls.iter().find(|call| call.is_given_up());
            let is_hit =
                |&(region, at): &_| history.calls.iter().any(|call| call.began <= at && call.depends_on(region));
            let lost_at = circumstances.lost_region.filter(is_hit).map_or(NEVER, |(_, at)| at);
            orders::judge(&history.until(given_up.map_or(NEVER, |call| call.began).min(lost_at)), circumstances)?;
            concurrent::judge(history, circumstances)?;
        }
    }
    nodes_agree(history, circumstances)
}

fn answers_are_documented(history: &KeyHistory) -> Result<(), Violation> {
    for (call, Call { answer, survey, .. }) in history.calls.iter().enumerate() {
        if matches!(answer, Answer::Unexpected(_)) || survey.is_some() && !matches!(answer, Answer::Read(_)) {
            return Err(Violation { promise: "a request gets a proper answer", call, what: format!("got {answer}") });
        }
    }
    Ok(())
}

/// Compares the reads of each survey, except for the versions that expire while it lasts.
pub fn nodes_agree(history: &KeyHistory, circumstances: &Circumstances) -> Result<(), Violation> {
    let surveyed: Vec<_> = history.calls.iter().enumerate().filter(|(_, call)| call.survey.is_some()).collect();
    for reads in surveyed.chunk_by(|(_, one), (_, other)| one.survey == other.survey) {
        let end = reads.iter().map(|(_, read)| read.ended).max().unwrap_or_default() + circumstances.clock_error;
        let all = reads.iter().flat_map(|(_, read)| read.versions());
        for version in all.filter(|version| version.expires.is_none_or(|expires| expires > end)) {
            if let Some(&(call, _)) = reads.iter().find(|(_, read)| !read.versions().contains(version)) {
                return Err(Violation { promise: "all replicas converge", call, what: format!("lacks {version}") });
            }
        }
    }
    Ok(())
}
