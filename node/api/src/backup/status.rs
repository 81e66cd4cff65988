//! What a cluster knows about its backups: the last complete one, the list in a target, and problems that a client has
//! reported. A *target* is the folder or S3 prefix in which backups are stored.

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Transactions;

/// `POST /v1/admin/backup`: a complete backup, which the cluster notes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("example" = {"name": "2026-12-22T17-05-00Z", "target": "s3://my-bucket/rondo", "started": "2026-12-22T17:05:00Z", "keys": 1204, "bytes": 3145728}))]
pub struct FinishedBackup {
    /// Name of the backup in its folder.
    #[schemars(length(max = 1000))]
    pub name: String,

    /// The folder, or `s3://bucket/prefix`. Empty for a client that may not make backups.
    #[schemars(length(max = 1000))]
    pub target: String,

    /// When it began, RFC 3339. It has every value that was acknowledged before.
    #[schemars(extend("format" = "date-time"))]
    pub started: String,

    /// Keys with a live value.
    pub keys: u64,

    /// Size of all live values in bytes.
    pub bytes: u64,
}

impl FinishedBackup {
    /// When it began, in seconds since 1970. `None` if [`started`](Self::started) is not a time.
    pub fn started_seconds(&self) -> Option<u64> {
        let started: Timestamp = self.started.parse().ok()?;
        started.as_second().try_into().ok()
    }
}

/// `GET /v1/admin/backup`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LastBackup {
    /// The last complete backup. `null` if the cluster knows of none.
    pub last: Option<FinishedBackup>,
}

/// `GET /v1/admin/backups`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupList {
    /// The node's `backup_target`. `null` if it has none.
    pub target: Option<String>,

    /// Whether the node writes a backup.
    pub running: bool,

    /// Why the last backup of the node is incomplete, or why the target cannot be read.
    pub failure: Option<String>,

    /// The last backups in the target, the newest one first.
    pub backups: Vec<ListedBackup>,
}

/// A backup in a target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListedBackup {
    /// Name of the backup in its folder.
    pub name: String,

    /// When it began, RFC 3339.
    #[schemars(extend("format" = "date-time"))]
    pub started: String,

    /// `complete`, `incomplete` or `unreadable`.
    #[schemars(extend("enum" = ["complete", "incomplete", "unreadable"]))]
    pub state: String,

    /// Keys with a live value. `null` unless it is complete.
    pub keys: Option<u64>,

    /// Size of its files. `null` unless it is complete.
    pub stored_bytes: Option<u64>,

    /// What it lacks, because regions were out of reach, as text for people. Absent if it lacks nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lacks: Option<String>,

    /// `whole`: it is consistent. `maybe-split`: it may have half of a transaction. Absent if the cluster had
    /// seen no transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Transactions")]
    pub transactions: Option<Transactions>,
}

/// `POST /v1/admin/backup/finding`: what only a client with access to the backups can know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupFinding {
    /// `restored`: the data is from another cluster's backup. `foreign`: a backup was refused, because its place is another
    /// cluster's. `plain`: a backup without encryption was written beside encrypted ones. `inconsistent`: the last backup may have half of a
    /// transaction.
    pub finding: Finding,
}

/// The kind of a finding about backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
#[allow(missing_docs, reason = "the field that has this type describes the variants")]
pub enum Finding {
    Restored,
    Foreign,
    Plain,
    Inconsistent,
}
