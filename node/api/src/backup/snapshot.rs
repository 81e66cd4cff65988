//! The messages of `POST /v1/admin/backup/snapshot`, with which a backup gets a snapshot of all linearizable buckets.
//!
//! The backup reads those buckets from the snapshot, so that it contains each transaction completely or not at all.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A request to all members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotRequest {
    /// Makes one attempt to take a snapshot. Transactions that write pause meanwhile.
    Take,

    /// Keeps the snapshot with this id for another [`Snapshot::LIFETIME`].
    Renew(u64),

    /// Releases the snapshot with this id.
    Release(u64),
}

/// The response to a [`SnapshotRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotAnswer {
    /// The node is of an earlier release, or the cluster version does not support transactions.
    Unsupported,

    /// The attempt has succeeded.
    Taken(Snapshot),

    /// The attempt has failed for this reason. A later one may succeed.
    Failed(String),

    /// The members that responded have renewed or released the snapshot.
    Done,
}

/// The linearizable buckets at a moment when no transaction was half done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// A random number, by which a [`PageRequest`](super::PageRequest) refers to the snapshot.
    pub id: u64,

    /// The members that hold a part of it.
    pub holders: Vec<u128>,
}

impl Snapshot {
    /// A snapshot that is not renewed is released after this time, because its backup may have died.
    pub const LIFETIME: Duration = Duration::from_secs(30);
}
