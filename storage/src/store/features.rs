//! The formats and rules that the store may use only once the cluster version has reached them. Until then, a member may
//! run a release that does not know them.

use std::sync::atomic::{AtomicBool, Ordering};

use rondo_ring::ClusterVersion;

/// What the cluster version allows a write to do. A feature that is on stays on.
#[derive(Default)]
pub(super) struct ClusterFeatures {
    has_exact_writes: AtomicBool,
    has_fallback_receipts: AtomicBool,
}

impl ClusterFeatures {
    /// Turns on the features of this version and of all earlier ones.
    pub(super) fn follow(&self, version: ClusterVersion) {
        self.has_exact_writes.fetch_or(version >= ClusterVersion::EXACT_WRITES, Ordering::Relaxed);
        self.has_fallback_receipts.fetch_or(version >= ClusterVersion::FALLBACK_RECEIPTS, Ordering::Relaxed);
    }

    /// Whether rows may have the formats of cluster version 8.
    pub(super) fn has_exact_writes(&self) -> bool {
        self.has_exact_writes.load(Ordering::Relaxed)
    }

    /// Whether the cluster version has reached `FALLBACK_RECEIPTS`.
    pub(super) fn has_fallback_receipts(&self) -> bool {
        self.has_fallback_receipts.load(Ordering::Relaxed)
    }
}
