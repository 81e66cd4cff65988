//! The contents of the messages with which members agree to raise the cluster version.
//!
//! A member with a newer release polls the others with a [`ReadinessRequest`], and each responds with its
//! [`UpgradeReadiness`]. The version rises only after every member has given a [`Pledge`] (G18). An operator can *hold*
//! the cluster at its version, so that it does not rise by itself (G19).

use rondo_ring::ClusterVersion;
use serde::{Deserialize, Serialize};

use crate::consensus::decisions::Position;

/// A member's promise to run only releases that support `version`, until it learns the next topology.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pledge {
    /// The position of the current topology. The pledge ends when its successor is known.
    pub after: Position,
    /// The cluster version that the next topology may have.
    pub version: ClusterVersion,
}

/// Asks a member for its [`UpgradeReadiness`], and possibly for a pledge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadinessRequest {
    /// The highest version at which an operator has held the cluster, as far as the sender knows.
    pub held: Option<ClusterVersion>,
    /// The pledge that the receiver is asked to give.
    pub pledge: Option<Pledge>,
    /// Whether an operator has ordered the upgrade to finish. If so, the receiver pledges despite a hold.
    pub is_ordered: bool,
}

/// What a member reports about its readiness for an upgrade. The default describes a member with release 0.1.0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeReadiness {
    /// The highest cluster version that the member's release supports.
    pub highest: ClusterVersion,
    /// The highest version at which an operator has held the cluster, as far as the member knows.
    pub held: Option<ClusterVersion>,
    /// Whether the member's settings put every upgrade on hold.
    pub always_holds: bool,
    /// The pledge that the member has given and made durable, if any.
    pub pledge: Option<Pledge>,
}
