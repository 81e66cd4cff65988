//! Records whether a cluster keeps the API behaviour of release 0.4.0 (docs/guides/upgrading.md#compatibility).
//!
//! Release 0.5.0 changed two results of the API, and there are client programs that rely on either form. An upgrade
//! must not break them, so the topology remembers which results the cluster gave before it was upgraded.
//!
//! Two cluster versions matter. Below `ABSENT_ETAGS` (10), a cluster always gives the results of 0.4.0. From
//! `COMPATIBILITY` (11) on, the topology stores which results it gives.

use serde::{Deserialize, Serialize};

use super::Topology;
use crate::ClusterVersion;

/// The release whose API results a cluster gives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compatibility {
    /// A missing key has the ETag `absent`, and a POST derives its new key from its `Idempotency-Key`.
    #[default]
    #[serde(rename = "0.5.0")]
    Current,
    /// A missing key has no ETag, and the new key of every POST begins with the time.
    #[serde(rename = "0.4.0")]
    Release4,
}

impl Compatibility {
    /// Whether this is the default, which messages and files leave out.
    pub fn is_current(&self) -> bool {
        *self == Self::Current
    }
}

impl Topology {
    /// The results that the cluster gave before its upgrade. An operator's choice in the catalogue takes precedence.
    pub fn compatibility(&self) -> Compatibility {
        if self.version < ClusterVersion::ABSENT_ETAGS { Compatibility::Release4 } else { self.compatibility }
    }

    /// Sets the compatibility of a topology that is being decoded.
    pub fn set_compatibility(&mut self, compatibility: Compatibility) {
        self.compatibility = compatibility;
    }

    /// Finishes an upgrade by raising the cluster version.
    pub fn raise_cluster_version(&mut self, version: ClusterVersion) {
        // Until now, the compatibility may have followed from the old version alone. The same decision stores it, so
        // that there is no moment at which requests get the other results.
        if version >= ClusterVersion::COMPATIBILITY {
            self.compatibility = self.compatibility();
        }

        self.version = version;
    }
}
