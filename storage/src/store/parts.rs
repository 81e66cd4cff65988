//! Handles that group the store's methods by subject, as in `store.hints().page(…)`.
//!
//! A handle only borrows from the [`Store`], so callers create one for each call. This file defines the handles. Their
//! methods are in the module of each subject, such as `hints.rs` for [`Hints`].
//!
//! `core` is the state that all parts of the store share.

use std::sync::Arc;

use parking_lot::Mutex;

use super::partitions::merkle::Trees;
use super::reclaim::sweep::Sweep;
use super::recovery::peer_disks;
use super::{Store, StoreCore, hints, indexes, rounds};

/// The writes that this node keeps for replicas that it could not reach.
pub struct Hints<'a> {
    pub(super) account: &'a hints::HintAccount,
    pub(super) core: &'a Arc<StoreCore>,
}

/// The keys of linearizable buckets, with their leaders and leases, and this node's promises to refuse the writes of
/// earlier leaders (S8).
pub struct Registers<'a> {
    pub(super) leases: &'a rounds::Leases,
    pub(super) latest: &'a rounds::LatestVersions,
    pub(super) core: &'a Arc<StoreCore>,
}

/// The stable contexts: the writes that every replica of a partition has seen. Deleted and expired rows can be reaped
/// once the stable context covers them (S7).
pub struct Stability<'a> {
    pub(super) core: &'a Arc<StoreCore>,
}

/// The progress of this node's disk and of its peers' disks, by which a node detects that it has started on an old copy
/// of its disk.
pub struct DiskRecords<'a> {
    pub(super) disks: &'a peer_disks::PeerDisks,
    pub(super) core: &'a Arc<StoreCore>,
}

/// The Merkle trees, which replicas compare.
pub struct Merkle<'a> {
    /// `None` until the store serves.
    pub(super) trees: Option<&'a Trees>,
}

/// The partitions that may lack writes, and the work that finds and repairs damage.
pub struct Recovery<'a> {
    pub(super) store: &'a Store,
    pub(super) core: &'a Arc<StoreCore>,
}

/// The fences that reject requests planned for an outdated layout, and the removal of partitions that have moved (S5,
/// S6).
pub struct Partitions<'a> {
    pub(super) core: &'a Arc<StoreCore>,
}

/// The buckets on this disk: their names, their rules (the properties that the store enforces), and their late writes
/// (values that arrived after the bucket had changed its mode, S10).
pub struct Buckets<'a> {
    pub(super) sweep: &'a Sweep,
    pub(super) core: &'a Arc<StoreCore>,
}

/// The indexes of JSON fields on this disk.
pub struct Indexes<'a> {
    pub(super) upkeep: &'a Mutex<indexes::Upkeep>,
    pub(super) core: &'a Arc<StoreCore>,
}

impl Store {
    /// See [`Hints`].
    pub fn hints(&self) -> Hints<'_> {
        Hints { account: &self.core.hints, core: &self.core }
    }

    /// See [`Stability`].
    pub fn stability(&self) -> Stability<'_> {
        Stability { core: &self.core }
    }

    /// See [`Merkle`].
    pub fn merkle(&self) -> Merkle<'_> {
        Merkle { trees: self.core.serving.get().map(|serving| &*serving.trees) }
    }

    /// See [`Recovery`].
    pub fn recovery(&self) -> Recovery<'_> {
        Recovery { store: self, core: &self.core }
    }

    /// See [`Partitions`].
    pub fn partitions(&self) -> Partitions<'_> {
        Partitions { core: &self.core }
    }

    /// See [`Indexes`].
    pub fn indexes(&self) -> Indexes<'_> {
        Indexes { upkeep: &self.upkeep, core: &self.core }
    }

    /// See [`Buckets`].
    pub fn buckets(&self) -> Buckets<'_> {
        Buckets { sweep: &self.sweep, core: &self.core }
    }
}
