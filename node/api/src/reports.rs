//! The requests and responses with which one node collects the status of the other members.
//!
//! When a client asks about the whole cluster, as with `GET /v1/nodes`, the node sends a [`ReportRequest`] to each member
//! and combines the responses. These types are encoded with postcard, so the order of their fields and variants is a
//! wire format (`docs/internals/peers.md`). A node id is a `u128` here.
//!
//! During an upgrade, a member may not know a request. So some requests are sent only from a certain cluster version
//! on. Others are sent anyway, and an older release sends an empty response in place of the data.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Upper bounds of the classes of a latency histogram, in µs. One more class holds all greater latencies.
pub const BOUNDS_US: [u64; 18] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000, 10_000_000, 30_000_000, 60_000_000,
];

/// Numbers of requests by their latency, in the classes of [`BOUNDS_US`].
pub type Histogram = [u64; BOUNDS_US.len() + 1];

/// A request to a member. Each variant names the type of its response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReportRequest {
    /// Requests the member's [`NodeReport`].
    Report,

    /// Requests the member's copy of one key, given in the encoding of the storage engine (its *row key*). The response
    /// is an `Option<KeyCopy>`.
    Copy(Bytes),

    /// Drains a member (takes it out of service for clients), or ends its drain. Every receiver records this in its
    /// event history. The response is `true`.
    Drain(Drain),

    /// Requests the member's problems as [`WordedFindings`]. Used in cluster versions 7 to 10.
    Checks,

    /// Requests the member's client traffic of the last hour. The response is a list of time steps, each with its end
    /// in seconds since 1970 and its [`RequestCounts`]. From cluster version 7 on.
    History,

    /// Asks how far each other region is behind the member. The response is [`Lags`]. Only in a cluster with regions.
    Lags,

    /// Asks which buckets have data on the member's disk. The response is an `Option<Holdings>`. Only in a cluster with
    /// regions.
    Holdings,

    /// Requests the member's [`Reach`]. Only in a cluster with regions.
    Reach,

    /// Requests the member's [`Vitals`] of the last hour, in the steps of [`ReportRequest::History`]. Releases up to 0.4.0
    /// send an empty response.
    Vitals,

    /// Requests the name of the member's machine. The response is an `Option<String>`. From cluster version 10 on.
    Machine,

    /// Requests the member's busiest keys and access tokens, as a [`Hot`]. Releases up to 0.4.0 send an empty response.
    Hot,

    /// Asks which nodes these storage instances (the actor ids in vector clocks) belong to. The response is a
    /// `BTreeMap<u64, String>` with the node names that the member knows. Releases up to 0.4.0 send an empty response.
    Writers(Vec<u64>),

    /// Requests the member's problems as a [`ProblemReport`]. From cluster version 11 on.
    Problems,

    /// Begins or extends (`true`), or ends (`false`), a drain that expires by itself after a few seconds. The response
    /// is a `Handover`: how far the member has copied the writes that only it may have. Releases up to 0.5.0 send an
    /// empty response.
    ProvisionalDrain(bool),

    /// Asks which replicas lack writes, as far as the member knows. The response is anti-entropy's `BacklogReport`, not
    /// the `Backlog` of this file. Releases up to 0.5.0 send an empty response.
    Backlogs,

    /// Requests the member's [`DiskSpace`]. Releases up to 0.5.0 send an empty response.
    DiskSpace,

    /// Like [`ReportRequest::Copy`], with the size of the largest row to send. The response is an `Option<BoundedCopy>`.
    /// From cluster version 11 on.
    BoundedCopy(Bytes, usize),
}

/// How much data a member has, and how much it can receive when partitions move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpace {
    /// The size of its data.
    pub data_bytes: u64,

    /// The part of `data_bytes` that belongs to partitions that it is still receiving.
    pub arrived_bytes: u64,

    /// The bytes that moving partitions may still add before the disk reaches the fill limit for moves. Negative if it
    /// is already above that limit, and `None` if the disk's size is unknown.
    pub room_bytes: Option<i64>,
}

/// A member's busiest keys and access tokens, with their estimated numbers of operations within
/// [`NodeReport::window`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hot {
    /// The operations by bucket and key.
    pub keys: BTreeMap<(String, String), u64>,

    /// The operations by the name of the access token.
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

    /// The total duration of those syncs.
    pub sync_time: Duration,

    /// The age of the log's write or sync that was in progress at the end of the window, or zero.
    pub log_wait: Duration,
}

/// The buckets that have values on a member's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holdings {
    /// The names of the buckets.
    pub buckets: Vec<String>,

    /// Whether the list may be incomplete.
    pub has_more: bool,
}

/// The regions that a member cannot reach, and the reads that it can serve without them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reach {
    /// The regions that do not respond to this member. Other members may reach them.
    pub silent_regions: Vec<String>,

    /// The partitions whose refill is incomplete, each with the greatest N for which the member's reads already count
    /// towards a quorum.
    ///
    /// A bucket uses only the first N replicas of a partition. So `7 → 3` means that the member has refilled partition
    /// 7 from its first three replicas, and still waits for later ones, such as those in a silent region.
    pub partly_trusted: BTreeMap<u16, u8>,
}

/// For each other region, the number of seconds by which it is behind a member.
pub type Lags = BTreeMap<String, u64>;

/// The results of a member's checks of itself, as text. [`ProblemReport`] replaces this from cluster version 11 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WordedFindings {
    /// Its problems.
    pub advice: Vec<crate::Advice>,

    /// The partitions that wait for a refill, so that the member's reads do not count towards a quorum. Sorted.
    pub untrusted: Vec<u16>,
}

/// The results of a member's checks of itself, in structured form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProblemReport {
    /// Its problems.
    pub problems: Vec<ReportedProblem>,

    /// The partitions that wait for a refill, so that the member's reads do not count towards a quorum. Sorted.
    pub untrusted: Vec<u16>,
}

/// One problem of a member. A release that cannot decode `value` uses the other fields instead.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedProblem {
    /// The problem as JSON. Unlike postcard, JSON has names, so later releases can add variants and fields.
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

/// The announcement that a member is drained, or accepts clients again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// The member.
    pub node: u128,

    /// False if the member accepts clients again.
    pub is_drained: bool,

    /// Who asked, for the event history.
    pub by: String,
}

/// The completed client requests on single keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestCounts {
    /// GET and HEAD.
    pub reads: Histogram,

    /// All other methods.
    pub writes: Histogram,

    /// The reads and writes whose status was 429, or 500 or above.
    pub errors: u64,
}

/// The state of a member, and its activity in the last seconds.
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

    /// Anti-entropy: `total` nodes share keys with it, and `left` of them are not known to be in sync with it.
    pub repair: Backlog,

    /// Keys that anti-entropy has repaired on it since its start.
    pub keys_repaired: u64,

    /// Rows of deleted and expired objects that it has removed since its start.
    pub rows_reaped: u64,

    /// Time since it began its latest round of reaping, in which the replicas agree on what can be removed.
    pub reaping_age: Duration,

    /// The time between two such rounds.
    pub reaping_interval: Duration,

    /// Its part in a running backup.
    pub backup: Option<BackupShare>,

    /// What it knows of the other members.
    pub peers: Vec<PeerReport>,

    /// Its response to [`ReportRequest::Hot`]. This is sent separately, and the requesting node fills it in.
    #[serde(skip)]
    pub hot: Hot,
}

/// The progress of some background work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// The number of items that are left.
    pub left: u64,

    /// The number of items that are left or done.
    pub total: u64,

    /// By how much `left` has fallen within the window of the report.
    pub fallen: u64,
}

/// The part of a running backup that went through one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupShare {
    /// The number of partitions that the backup has begun to read through this node.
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

/// The liveness of another member, as this member sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seen {
    /// It answers.
    Up,

    /// It is suspect.
    Suspect,

    /// It is down.
    Down,
}

/// One member's copy of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCopy {
    /// The encoded object. A member that stores none sends what its hints hold for the key instead.
    pub envelope: Option<Bytes>,

    /// The node that a hint is kept for. If there are several, the first.
    pub hint_for: Option<u128>,

    /// Whether the data cannot be read or may be incomplete. Such a copy does not count towards a quorum.
    pub is_damaged: bool,
}

impl KeyCopy {
    /// The size of the stored object.
    pub fn row_bytes(&self) -> usize {
        self.envelope.as_ref().map_or(0, Bytes::len)
    }

    /// This copy, or only its size if that is above the limit.
    pub fn bounded(self, bytes_max: usize) -> BoundedCopy {
        let row_bytes = self.row_bytes();
        if row_bytes > bytes_max {
            return BoundedCopy::TooLarge(row_bytes);
        }
        BoundedCopy::Whole(self)
    }
}

/// One member's copy of a key, or only its size if it exceeds the requesting node's memory limit.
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
