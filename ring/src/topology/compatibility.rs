//! Which release's results a cluster gives, where releases differ (docs/guides/upgrading.md#compatibility).

use serde::{Deserialize, Serialize};

use super::Topology;
use crate::ClusterVersion;

/// The release whose programs a cluster serves. Release 0.5.0 changed two results, and programs rely on both forms.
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
    /// Whether messages and files leave it out.
    pub fn is_current(&self) -> bool {
        *self == Self::Current
    }
}

impl Topology {
    /// The results that the cluster gave before its upgrade. An operator's choice in the catalogue takes precedence.
    pub fn compatibility(&self) -> Compatibility {
        if self.version < ClusterVersion::ABSENT_ETAGS { Compatibility::Release4 } else { self.compatibility }
    }

    /// Sets that of a topology that is being decoded.
    pub fn set_compatibility(&mut self, compatibility: Compatibility) {
        self.compatibility = compatibility;
    }

    /// Finishes an upgrade. The same decision records the compatibility, so that no request sees the other results.
    pub fn raise_cluster_version(&mut self, version: ClusterVersion) {
        if version >= ClusterVersion::COMPATIBILITY {
            self.compatibility = self.compatibility();
        }

        self.version = version;
    }
}
