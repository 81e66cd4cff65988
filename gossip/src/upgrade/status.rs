//! How far an upgrade has come, for operators.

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
    /// The cluster has the highest version that this node knows.
    #[default]
    Finished,
    /// The version cannot rise.
    Waiting(Vec<Obstacle>),
    /// Only an operator's word is missing.
    Held,
    /// The version rises after this time.
    Settling(Duration),
    /// This node has pledged, and waits for the decision.
    Finishing,
}

/// Why the cluster version cannot rise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The member is down. It may come back with any release.
    Down(NodeId),
    /// The member does not know the version.
    Earlier(NodeId),
    /// The member has not answered yet.
    Silent(NodeId),
    /// Partitions move. Each of their decisions would end the pledges.
    Moving,
}

impl Obstacle {
    /// The obstacle as a sentence without a full stop.
    pub fn describe(self, topology: &Topology) -> String {
        let name = |id| topology.member(id).map_or_else(|| id.to_string(), |member| member.name.clone());
        match self {
            Self::Down(id) => format!("{} is down", name(id)),
            Self::Earlier(id) => format!("{} runs an earlier release", name(id)),
            Self::Silent(id) => format!("{} has not reported which release it runs", name(id)),
            Self::Moving => "partitions are moving".into(),
        }
    }
}
