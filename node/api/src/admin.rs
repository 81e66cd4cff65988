//! The responses of the administrative routes: membership changes and their plans, the recovery of a cluster that has
//! lost most of its voters, the event history, and the log of a node.
//!
//! A membership change can be *planned* first, which reports what it would move and changes nothing. A *recovery* gives
//! up the lost members for good, and continues with the survivors, so it can lose data.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::schema;

/// A change of the members that was accepted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AcceptedChange {
    /// The command.
    #[schemars(extend("enum" = ["leave", "stay", "remove", "replace", "weight", "zone", "regions"]))]
    pub change: String,

    /// Name of the member that changes. For `regions`, of the one that answers.
    pub node: String,

    /// Its id.
    #[schemars(with = "schema::NodeId")]
    pub id: String,

    /// The path that shows the progress.
    #[serde(default)]
    #[schemars(extend("const" = "/v1/transfers"))]
    pub transfers: String,
}

/// What a change would move, together with what moves already.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedChange {
    /// The command.
    #[schemars(extend("enum" = ["join", "leave", "stay", "remove", "replace", "weight", "zone", "regions"]))]
    pub change: String,

    /// Name of the member that would change. For `regions`, of the one that answers.
    pub node: String,

    /// Its id.
    #[schemars(with = "schema::NodeId")]
    pub id: String,

    /// Replicas of partitions that would be copied to another member.
    pub partitions: usize,

    /// Estimated size of these replicas.
    pub bytes: u64,

    /// Estimated time to copy them, without load.
    pub eta_seconds: u64,

    /// Estimated disk space that the members lack, together. If it is above 0, the move would stall.
    #[serde(default)]
    pub bytes_missing: u64,

    /// What would move to and from each member.
    pub members: Vec<PlannedMember>,
}

/// What would move to and from a member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct PlannedMember {
    /// The member's id.
    #[schemars(with = "schema::NodeId")]
    pub id: String,

    /// Its name.
    pub name: String,

    /// Partitions that the member would get.
    pub receives: usize,

    /// Partitions that the member would give up.
    pub gives: usize,

    /// Partitions that the member would own in the end.
    pub owns: usize,

    /// Estimated size of the partitions that it would get.
    pub bytes_received: u64,

    /// Estimated size of the partitions that it would give up.
    pub bytes_given: u64,

    /// The disk space that moves may take now. `null` if it is unknown, as for a member that is down or has not joined.
    #[serde(default)]
    pub bytes_room: Option<u64>,

    /// Estimated disk space that it lacks.
    #[serde(default)]
    pub bytes_missing: u64,
}

/// What a recovery loses.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RecoveryLosses {
    /// The command.
    #[schemars(extend("const" = "recover"))]
    pub change: String,

    /// False if nothing has changed, because the request did not confirm it.
    pub recovered: bool,

    /// Names of the members that are given up.
    pub lost: Vec<String>,

    /// Names of the members that remain.
    pub survivors: Vec<String>,

    /// The partitions that lose data.
    pub partitions: LostPartitions,

    /// The buckets that may lose writes which were acknowledged with their own W. `*` stands for all without properties.
    #[serde(default)]
    pub buckets: Vec<String>,

    /// What each of these buckets loses.
    #[serde(default)]
    pub bucket_losses: Vec<BucketLoss>,
}

/// What a recovery takes from a bucket.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct BucketLoss {
    /// The bucket. `*` stands for all without properties.
    pub name: String,

    /// The partitions of which it has no copy left. With 0, it keeps its keys, and may lose their last writes.
    pub without_survivor: usize,

    /// Whether it is linearizable. Its counters may then go back, and its locks may seem to be free.
    pub linearizable: bool,

    /// Whether it refuses requests until it is restored, or its loss is accepted.
    pub closes: bool,
}

/// The result of `POST /v1/admin/accept-loss`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AcceptedLoss {
    /// The bucket. It takes requests.
    pub bucket: String,

    /// False if it took them before, so that nothing has changed.
    pub reopened: bool,
}

/// Numbers of partitions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct LostPartitions {
    /// All partitions.
    pub total: u16,

    /// Partitions whose data is lost, at least in the bucket with the smallest N.
    pub without_survivor: usize,

    /// Partitions that have lost a majority of their replicas, or enough for a bucket's W. Writes that only those acknowledged are lost.
    pub without_quorum: usize,
}

/// A page of the history that a node has noted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Events {
    /// The newest one first.
    pub events: Vec<Event>,

    /// The `before` of the next page. `null` if there are no older events.
    pub next: Option<u64>,
}

/// Something that has happened to the cluster.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Event {
    /// Its place in the history of the node.
    pub number: u64,

    /// When the node noted it.
    #[schemars(extend("format" = "date-time"))]
    pub at: String,

    /// Name of the node that noted the event.
    pub node: String,

    /// What has happened.
    #[schemars(extend("enum" = [
        "joined", "left", "removed", "leaving", "staying", "moved", "down", "up", "repaired", "refused", "recovered",
        "backup", "drained", "resumed", "resizing", "resized", "upgraded", "deleted"
    ]))]
    pub kind: String,

    /// Name of the member that the event is about. `null` if it is about the whole cluster.
    pub subject: Option<String>,

    /// More about it, as text for people.
    pub detail: String,

    /// Who requested it. `null` if it happened by itself.
    pub by: Option<String>,
}

/// The last lines of a node's log.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("additionalProperties" = true))]
pub struct Log {
    /// How much the node logs.
    pub level: String,

    /// The oldest line first.
    #[serde(default)]
    pub lines: Vec<String>,
}
