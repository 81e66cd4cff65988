//! Tracks which row formats and rules the cluster version allows.
//!
//! During an upgrade, a member may still run a release that does not know a new format. So the store uses the format
//! only once the cluster version has reached it. The node passes on each cluster version, and writes check these flags.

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

    /// Whether rows may have the formats of cluster version 8: receipts that recognise retries, and the newer forms of
    /// TTL renewals and documents.
    pub(super) fn has_exact_writes(&self) -> bool {
        self.has_exact_writes.load(Ordering::Relaxed)
    }

    /// Whether a receipt may record that its fallback may have forgotten an earlier attempt (cluster version 11). A
    /// fallback removes its writes once it has delivered them, so it cannot always recognise a retry.
    pub(super) fn has_fallback_receipts(&self) -> bool {
        self.has_fallback_receipts.load(Ordering::Relaxed)
    }
}
