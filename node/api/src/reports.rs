//! What members tell the node that a client asks about all of them (docs/decisions/0044-the-console.md). These types are
//! the wire format (postcard). A node's id is a `u128` here.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Upper bounds of the classes of a latency histogram, in µs. A last class has no bound.
pub const BOUNDS_US: [u64; 18] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000, 10_000_000, 30_000_000, 60_000_000,
];

/// Numbers of requests by their latency, in the classes of [`BOUNDS_US`].
pub type Histogram = [u64; BOUNDS_US.len() + 1];

/// A question to a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// Asks how the member is. The answer is a [`NodeReport`].
    Report,
    /// Asks what its disk holds of the key with this row key. The answer is an `Option<KeyCopy>`.
    Copy(Bytes),
    /// Drains a member, or ends that. Every receiver notes it in its history. The answer is `true`.
    Drain(Drain),
    /// Asks what is wrong with the member. The answer is its [`WordedFindings`]. In cluster versions 7 to 10.
    Checks,
    /// Asks for its requests of the last hour: the end of each step in seconds since 1970, with its [`RequestCounts`].
    /// From cluster version 7 on.
    History,
    /// Asks how far the other regions are behind the member. The answer is its [`Lags`]. Only in a cluster with regions.
    Lags,
    /// Asks which buckets have data on its disk. The answer is an `Option<Holdings>`. Only in a cluster with regions.
    Holdings,
    /// Asks how it gets on without other regions. The answer is its [`Reach`]. Only in a cluster with regions.
    Reach,
    /// Asks for its [`Vitals`] of the last hour, in the steps of [`Question::History`]. Releases up to 0.4.0 send an empty answer.
    Vitals,
    /// Asks for the name of its machine. The answer is an `Option<String>`. From cluster version 10 on.
    Machine,
    /// Asks for its busiest keys and tokens. The answer is a [`Hot`]. Releases up to 0.4.0 send an empty answer.
    Hot,
    /// Asks which nodes wrote under these storage instances. The answer is a `BTreeMap<u64, String>` with the names that the
    /// member knows. Releases up to 0.4.0 send an empty answer.
    Writers(Vec<u64>),
    /// Asks what is wrong with the member. The answer is a [`ProblemReport`]. From cluster version 11 on.
    Problems,
    /// Drains the member for a few seconds, or ends such a drain. The answer tells how far it has handed over its data.
    /// Releases up to 0.5.0 send an empty answer.
    ProvisionalDrain(bool),
    /// Asks which replicas lack writes, as far as the member knows. Releases up to 0.5.0 send an empty answer.
    Backlogs,
    /// Asks for its [`DiskSpace`]. Releases up to 0.5.0 send an empty answer.
    DiskSpace,
    /// Like [`Question::Copy`], with the size of the largest row to send. The answer is an `Option<BoundedCopy>`.
    /// From cluster version 11 on.
    BoundedCopy(Bytes, usize),
}

/// How much data a member has, and how much a move may add.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpace {
    /// The size of its data.
    pub data_bytes: u64,
    /// The part of that which belongs to partitions that it is still copying.
    pub arrived_bytes: u64,
    /// The bytes that copies may add. Negative if the disk is beyond their limit, and `None` if its size is unknown.
    pub room_bytes: Option<i64>,
}

/// Estimated numbers of operations within the window of a [`NodeReport`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hot {
    /// By bucket and key.
    pub keys: BTreeMap<(String, String), u64>,
    /// By the name of the access token.
    pub tokens: BTreeMap<String, u64>,
}

/// How the process and the disk of a member have performed over some time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vitals {
    /// The time that the other fields cover.
    pub window: Duration,
    /// CPU time of the process.
    pub cpu: Duration,
    /// The time for which the process did not run although it had work.
    pub stalled: Duration,
    /// Completed syncs of the commit log.
    pub syncs: u64,
    /// Their total duration.
    pub sync_time: Duration,
    /// The age of the log's write or sync that was in progress at the end, or zero.
    pub log_wait: Duration,
}

/// The buckets that have values on a member's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holdings {
    /// Their names.
    pub buckets: Vec<String>,
    /// Whether there may be further ones.
    pub has_more: bool,
}

/// How a member gets on without other regions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reach {
    /// The regions that do not answer it. Other members may reach them.
    pub silent_regions: Vec<String>,
    /// The untrusted partitions in which its reads count for small buckets, each with the greatest such N.
    pub partly_trusted: BTreeMap<u16, u8>,
}

/// For each region, by how many seconds it lags.
pub type Lags = BTreeMap<String, u64>;

/// What a member finds wrong with itself, as text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WordedFindings {
    /// Its problems.
    pub advice: Vec<crate::Advice>,
    /// The partitions in which its reads do not count, sorted.
    pub untrusted: Vec<u16>,
}

/// What a member finds wrong with itself, as values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProblemReport {
    /// Its problems.
    pub problems: Vec<ReportedProblem>,
    /// The partitions in which its reads do not count, sorted.
    pub untrusted: Vec<u16>,
}

/// One problem of a member. A release that cannot decode the value uses the other fields instead.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedProblem {
    /// The problem in JSON, whose names let later releases add variants and fields.
    pub value: String,
    /// The problem as text.
    pub advice: crate::Advice,
    /// Whether that text names something that not every client may know.
    pub is_restricted: bool,
    /// Whether the member can store nothing because of it.
    pub stores_nothing: bool,
    /// Whether the cluster is not healthy because of it.
    pub degrades: bool,
}

/// A member is drained, or takes clients again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// The member.
    pub node: u128,
    /// False if the member takes clients again.
    pub is_drained: bool,
    /// Who asked, for the event history.
    pub by: String,
}

/// Answered requests on single keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestCounts {
    /// GET and HEAD.
    pub reads: Histogram,
    /// All other methods.
    pub writes: Histogram,
    /// Those of both that were answered with 429, or with 500 or above.
    pub errors: u64,
}

/// How a member is, and what it has done in the last seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// The time that `requests`, `buckets` and `cpu` cover.
    pub window: Duration,
    /// The requests of its clients.
    pub requests: RequestCounts,
    /// Estimated numbers of operations in its busiest buckets.
    pub buckets: BTreeMap<String, u64>,
    /// CPU time of its process.
    pub cpu: Duration,
    /// Resident memory of its process. `None` where the system does not say.
    pub memory_bytes: Option<u64>,
    /// Time since its process started.
    pub uptime: Duration,
    /// Whether it is drained.
    pub is_drained: bool,
    /// Hints that it has to deliver.
    pub hints: Backlog,
    /// Partitions that it has to refill.
    pub refill: Backlog,
    /// Nodes with which it is not known to be in sync, of all that share keys with it.
    pub repair: Backlog,
    /// Keys for which anti-entropy has brought it something new, since its start.
    pub keys_repaired: u64,
    /// Rows of deleted and expired objects that it has removed since its start.
    pub rows_reaped: u64,
    /// Time since it last began to find out what can be removed.
    pub reaping_age: Duration,
    /// How often it does that.
    pub reaping_interval: Duration,
    /// What a running backup has asked of it.
    pub backup: Option<BackupShare>,
    /// What it knows of the other members.
    pub peers: Vec<PeerReport>,
    /// Its answer to [`Question::Hot`].
    #[serde(skip)]
    pub hot: Hot,
}

/// Work that waits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// What is left.
    pub left: u64,
    /// What is left, and what is done.
    pub total: u64,
    /// By how much `left` has fallen within the window of the report.
    pub fallen: u64,
}

/// The part of a running backup that went through one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupShare {
    /// The number of partitions that it has begun.
    pub partitions: u16,
    /// Time since it began the first one.
    pub age: Duration,
}

/// What a member knows of another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerReport {
    /// The other member.
    pub node: u128,
    /// Whether it seems to be alive.
    pub seen: Seen,
    /// The median of the last round trips of gossip to it, in µs. `None` before the first one.
    pub round_trip_us: Option<u32>,
}

/// What a member believes about another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seen {
    /// It answers.
    Up,
    /// It is suspect.
    Suspect,
    /// It is down.
    Down,
}

/// What a disk holds of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCopy {
    /// The stored object, or the hints for the key if there is none.
    pub envelope: Option<Bytes>,
    /// The node that a hint is kept for. If there are several, the first.
    pub hint_for: Option<u128>,
    /// The data cannot be read or may be incomplete, so it does not count as a vote.
    pub is_damaged: bool,
}

impl KeyCopy {
    /// The size of the stored object.
    pub fn row_bytes(&self) -> usize {
        self.envelope.as_ref().map_or(0, Bytes::len)
    }

    /// This copy, or only its size if that is above the limit.
    pub fn bounded(self, bytes_max: usize) -> BoundedCopy {
        if self.row_bytes() > bytes_max { BoundedCopy::TooLarge(self.row_bytes()) } else { BoundedCopy::Whole(self) }
    }
}

/// What a disk holds of a key, for a node that has only so much memory for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BoundedCopy {
    /// The copy is within the limit.
    Whole(KeyCopy),
    /// The size of a copy that is above the limit.
    TooLarge(usize),
}

impl BoundedCopy {
    /// The size of the stored object.
    pub fn row_bytes(&self) -> usize {
        match self {
            Self::Whole(copy) => copy.row_bytes(),
            Self::TooLarge(bytes) => *bytes,
        }
    }

    /// The copy, unless it was too large.
    pub fn whole(self) -> Option<KeyCopy> {
        match self {
            Self::Whole(copy) => Some(copy),
            Self::TooLarge(_) => None,
        }
    }
}
