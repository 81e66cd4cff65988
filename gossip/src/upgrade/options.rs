//! The settings that control when the cluster version rises, and with which version a new cluster begins.

use rondo_ring::ClusterVersion;
use serde::{Deserialize, Serialize};

/// When the cluster version rises.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct UpgradeOptions {
    /// Seconds for which all members run a new release before the upgrade finishes by itself.
    pub settle_s: u32,
    /// Whether only an operator finishes an upgrade. A new cluster then begins with the version of the previous
    /// release.
    pub hold: bool,
    /// The highest cluster version with which a new cluster begins. With `hold`, it stays there.
    pub founding_version: u8,
}

impl Default for UpgradeOptions {
    fn default() -> Self {
        Self { settle_s: 600, hold: false, founding_version: ClusterVersion::HIGHEST.0 }
    }
}

impl UpgradeOptions {
    /// The highest cluster version with which this node would bootstrap a cluster.
    pub fn offered_version(&self) -> ClusterVersion {
        let highest = if self.hold { ClusterVersion::PREVIOUS } else { ClusterVersion::HIGHEST };
        highest.min(ClusterVersion(self.founding_version))
    }
}
