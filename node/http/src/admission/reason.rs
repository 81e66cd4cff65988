//! The reasons for which a node responds with 429.
//!
//! Each reason names the limit that was reached, and is a label of the metric `rondo_http_refusals_total`.
//! `docs/reference/api.md` explains every label to users.

use std::sync::atomic::{AtomicU64, Ordering};

/// Defines [`Reason`] and [`LABELS`] from one list, so that a reason is also the index of its label.
macro_rules! reasons {
    ($($(#[$what:meta])* $reason:ident = $label:literal,)+) => {
        /// The limit that has refused a request.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Reason {
            $($(#[$what])* $reason,)+
        }

        const LABELS: &[&str] = &[$($label),+];
    };
}

reasons! {
    /// Too many client connections are open.
    Connections = "connections",
    /// The process is close to its memory limit.
    Memory = "memory",
    /// Too many requests are in flight. The next five are likewise fixed limits on what is in flight.
    Requests = "requests",
    Listings = "listings",
    UploadBytes = "upload_bytes",
    ReadBytes = "read_bytes",
    ResponseBytes = "response_bytes",
    QueuedTransactions = "queued_transactions",
    /// The access token has its share of one of the limits from `Requests` to `QueuedTransactions`.
    TokenShare = "token_share",
    /// The bytes that requests may reserve for large data are used up, or the access token's share of them is.
    MemoryBudget = "memory_budget",
    /// The access token has reached its rate limit.
    TokenRate = "token_rate",
    /// The bucket has reached its rate limit.
    BucketRate = "bucket_rate",
    /// So many requests are waiting for disks or other nodes that this one would probably fail.
    Backlog = "backlog",
    /// A queue behind the HTTP server is full, on this node or on a replica.
    Queues = "queues",
    /// Too many buckets are being watched on this node.
    Watches = "watches",
    /// Too many changes of buckets or tokens wait for the voters.
    Changes = "changes",
}

/// The number of refusals for each reason. The counters are global because handlers build 429s in many places, and
/// none of them must be able to forget to count. A process runs only one node.
static COUNTS: [AtomicU64; LABELS.len()] = [const { AtomicU64::new(0) }; LABELS.len()];

impl Reason {
    pub(crate) fn count(self) {
        COUNTS[self as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// The label of each reason, with its refusals since the start.
    pub(crate) fn counts() -> impl Iterator<Item = (&'static str, u64)> {
        let counts = COUNTS.iter().map(|count| count.load(Ordering::Relaxed));
        LABELS.iter().copied().zip(counts)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_documentation_has_every_reason() {
        let page = include_str!("../../../../docs/reference/api.md");
        super::LABELS.iter().for_each(|label| assert!(page.contains(&format!("| `{label}` |")), "{label}"));
    }
}
