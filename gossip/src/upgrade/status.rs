//! The progress of an upgrade, as [`Upgrade::status`](super::Upgrade::status) reports it to operators.
//!
//! An upgrade waits until every member runs the new release, and then for a settle time. After that, each member
//! *pledges* not to go back to an earlier release, and the voters raise the cluster version.

use std::time::Duration;

use rondo_ring::{ClusterVersion, NodeId, Topology};

/// An upgrade as one member sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The cluster version.
    pub version: ClusterVersion,
    /// Whether the version rises only if an operator says so.
    pub is_held: bool,
    /// How far the upgrade has come.
    pub stage: Stage,
}

/// How far an upgrade has come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// The cluster has the highest version that this node's release supports.
    #[default]
    Finished,
    /// The version cannot rise yet, for these reasons.
    Waiting(Vec<UpgradeObstacle>),
    /// The version could rise, but the upgrade is on hold until an operator finishes it.
    Held,
    /// The version rises after this time.
    Settling(Duration),
    /// This node has pledged, and waits for the decision.
    Finishing,
}

/// Why the cluster version cannot rise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeObstacle {
    /// The member is down. It may come back with any release.
    Down(NodeId),
    /// The member runs an earlier release, which does not support the new version.
    Earlier(NodeId),
    /// The member has not responded yet.
    Silent(NodeId),
    /// Partitions are moving. Each step of the move decides a new topology, which would end the pledges.
    Moving,
}

impl UpgradeObstacle {
    /// The obstacle as a sentence without a full stop.
    pub fn describe(self, topology: &Topology) -> String {
        match self {
            Self::Down(id) => format!("{} is down", name_of(id, topology)),
            Self::Earlier(id) => format!("{} runs an earlier release", name_of(id, topology)),
            Self::Silent(id) => format!("{} has not reported which release it runs", name_of(id, topology)),
            Self::Moving => "partitions are moving".into(),
        }
    }
}

/// The member's name, or its id if the topology does not include it.
fn name_of(id: NodeId, topology: &Topology) -> String {
    match topology.member(id) {
        Some(member) => member.name.clone(),
        None => id.to_string(),
    }
}
