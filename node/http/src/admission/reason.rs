//! Why a node answers with 429. `rondo_http_refusals_total` counts each reason, and `docs/reference/api.md` has their table.

use std::sync::atomic::{AtomicU64, Ordering};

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
    Connections = "connections",
    Memory = "memory",
    Requests = "requests",
    Listings = "listings",
    UploadBytes = "upload_bytes",
    ReadBytes = "read_bytes",
    ResponseBytes = "response_bytes",
    QueuedTransactions = "queued_transactions",
    /// The access token has its share of one of the six limits above.
    TokenShare = "token_share",
    MemoryBudget = "memory_budget",
    TokenRate = "token_rate",
    BucketRate = "bucket_rate",
    Backlog = "backlog",
    /// A queue behind the HTTP server is full, on this node or on a replica.
    Queues = "queues",
    Watches = "watches",
    /// Too many changes of buckets or tokens wait for the voters.
    Changes = "changes",
}

/// A process is one node. Handlers make problems in many places, and none of them can forget to count.
static COUNTS: [AtomicU64; LABELS.len()] = [const { AtomicU64::new(0) }; LABELS.len()];

impl Reason {
    pub(crate) fn count(self) {
        COUNTS[self as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// The label of each reason, with its refusals since the start.
    pub(crate) fn counts() -> impl Iterator<Item = (&'static str, u64)> {
        LABELS.iter().copied().zip(COUNTS.iter().map(|count| count.load(Ordering::Relaxed)))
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
