//! The progress of the partitions that are moving between members, as `GET /v1/transfers` returns it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::schema;

/// What every member copies and removes at the moment.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Transfers {
    /// The partitions on their way.
    pub active: Vec<Transfer>,

    /// Partitions that will be copied later.
    pub queued: usize,

    /// The members that get or give up partitions, by id. Empty when everything is done.
    pub members: Vec<MemberProgress>,

    /// Names of the members that did not answer within a second. Their transfers are missing here.
    pub silent: Vec<String>,
}

/// One partition on its way from one member to another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Transfer {
    /// The number of the partition.
    pub partition: u16,

    /// Name of the member that has the data. `null` if none is asked at the moment.
    pub from: Option<String>,

    /// Name of the member that gets the data. `null` like `from`.
    pub to: Option<String>,

    /// `filling`: `to` copies the partition. `removing`: `from` deletes it once `to` has all of it.
    #[schemars(extend("enum" = ["filling", "removing"]))]
    pub phase: String,

    /// The part that is done.
    #[schemars(range(min = 0, max = 1))]
    pub share: f64,

    /// Bytes that have arrived.
    pub bytes_done: u64,

    /// An estimate. `null` at the beginning, and for a removal.
    pub bytes_total: Option<u64>,

    /// Estimated time that is left.
    pub eta_seconds: Option<u64>,

    /// Why the transfer does not get on. `null` if it does.
    #[schemars(extend("enum" = ["no-answer", "not-installed", "recovering", "disk", null]))]
    pub obstacle: Option<String>,
}

/// What one member gets and gives up in the present change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct MemberProgress {
    /// The member's id.
    #[schemars(with = "schema::NodeId")]
    pub id: String,

    /// Its name.
    pub name: String,

    /// Partitions that the member gets.
    pub receives: usize,

    /// How many of them it serves already.
    pub received: usize,

    /// Partitions that the member gives up.
    pub gives: usize,

    /// How many of them it serves no longer.
    pub given: usize,

    /// Partitions that it copies now.
    pub copying: usize,

    /// Partitions that it will copy later.
    pub queued: usize,

    /// Partitions that it does not own any more, and deletes.
    pub removing: usize,

    /// Bytes that have arrived at the member.
    pub bytes_done: u64,

    /// An estimate.
    pub bytes_total: Option<u64>,

    /// The rate at which it copies.
    pub bytes_per_second: u64,

    /// Estimated time that is left.
    pub eta_seconds: Option<u64>,

    /// What holds the member up. Empty if nothing does.
    pub obstacles: Vec<MemberObstacle>,
}

/// Why partitions of a member do not get on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct MemberObstacle {
    /// The reason.
    #[schemars(extend("enum" = ["member-down", "no-answer", "not-installed", "recovering", "disk"]))]
    pub obstacle: String,

    /// Name of the other member. `null` if none is asked at the moment.
    pub node: Option<String>,

    /// Partitions that wait for it.
    #[schemars(range(min = 1))]
    pub partitions: usize,
}
