//! What the members ask each other about an upgrade.

use rondo_ring::ClusterVersion;
use serde::{Deserialize, Serialize};

use crate::consensus::decisions::Position;

/// A member's promise to run no release without `version` until it knows the successor of a topology.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pledge {
    /// The position of the topology.
    pub after: Position,
    /// The cluster version that its successor may have.
    pub version: ClusterVersion,
}

/// Asks a member for its [`Standing`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// The highest version at which an operator has held the cluster, as far as the sender knows.
    pub held: Option<ClusterVersion>,
    /// The pledge that the member is to give.
    pub pledge: Option<Pledge>,
    /// Whether an operator finishes the upgrade. Then a member pledges although it holds.
    pub is_ordered: bool,
}

/// Where a member stands in an upgrade. The default describes release 0.1.0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// The highest cluster version that the member knows.
    pub highest: ClusterVersion,
    /// The highest version at which an operator has held the cluster, as far as the member knows.
    pub held: Option<ClusterVersion>,
    /// Whether its settings hold every upgrade.
    pub always_holds: bool,
    /// Its pledge. It is durable.
    pub pledge: Option<Pledge>,
}
