//! The parts of the store, which it lends out. Their functions are in the files of their subjects.

use std::sync::Arc;

use parking_lot::Mutex;

use super::partitions::merkle::Trees;
use super::reclaim::sweep::Sweep;
use super::recovery::peer_disks;
use super::{Inner, Store, hints, indexes, rounds};

/// The writes that this node keeps for replicas that it could not reach.
pub struct Hints<'a> {
    pub(super) account: &'a hints::HintAccount,
    pub(super) inner: &'a Arc<Inner>,
}

/// The keys of linearizable buckets, with their promises, leaders and leases (S8).
pub struct Registers<'a> {
    pub(super) leases: &'a rounds::Leases,
    pub(super) latest: &'a rounds::LatestVersions,
    pub(super) inner: &'a Arc<Inner>,
}

/// What every replica of a partition has seen, which lets dead rows go (S7).
pub struct Stability<'a> {
    pub(super) inner: &'a Arc<Inner>,
}

/// What this node remembers of other nodes' disks, and tells them of its own.
pub struct DiskRecords<'a> {
    pub(super) disks: &'a peer_disks::PeerDisks,
    pub(super) inner: &'a Arc<Inner>,
}

/// The Merkle trees, which replicas compare.
pub struct Merkle<'a> {
    pub(super) trees: Option<&'a Trees>,
}

/// Which partitions may lack writes, and the work that finds and mends damage.
pub struct Recovery<'a> {
    pub(super) store: &'a Store,
    pub(super) inner: &'a Arc<Inner>,
}

/// The fences of the partitions, and the removal of those that have moved (S5, S6).
pub struct Partitions<'a> {
    pub(super) inner: &'a Arc<Inner>,
}

/// The buckets on this disk: their names, rules and late writes (S10).
pub struct Buckets<'a> {
    pub(super) sweep: &'a Sweep,
    pub(super) inner: &'a Arc<Inner>,
}

/// The indexes of JSON fields on this disk.
pub struct Indexes<'a> {
    pub(super) upkeep: &'a Mutex<indexes::Upkeep>,
    pub(super) inner: &'a Arc<Inner>,
}

impl Store {
    /// See [`Hints`].
    pub fn hints(&self) -> Hints<'_> {
        Hints { account: &self.inner.hints, inner: &self.inner }
    }

    /// See [`Registers`].
    pub fn registers(&self) -> Registers<'_> {
        Registers { leases: &self.inner.leases, latest: &self.inner.latest_versions, inner: &self.inner }
    }

    /// See [`Stability`].
    pub fn stability(&self) -> Stability<'_> {
        Stability { inner: &self.inner }
    }

    /// See [`DiskRecords`].
    pub fn peer_disks(&self) -> DiskRecords<'_> {
        DiskRecords { disks: &self.inner.peer_disks, inner: &self.inner }
    }

    /// See [`Merkle`].
    pub fn merkle(&self) -> Merkle<'_> {
        Merkle { trees: self.inner.serving.get().map(|serving| &*serving.trees) }
    }

    /// See [`Recovery`].
    pub fn recovery(&self) -> Recovery<'_> {
        Recovery { store: self, inner: &self.inner }
    }

    /// See [`Partitions`].
    pub fn partitions(&self) -> Partitions<'_> {
        Partitions { inner: &self.inner }
    }

    /// See [`Indexes`].
    pub fn indexes(&self) -> Indexes<'_> {
        Indexes { upkeep: &self.upkeep, inner: &self.inner }
    }

    /// See [`Buckets`].
    pub fn buckets(&self) -> Buckets<'_> {
        Buckets { sweep: &self.sweep, inner: &self.inner }
    }
}
