//! Recovery from a loss of data on this node. A replica that has lost writes must not answer "missing" as if it had
//! never seen them, so recovery has three stages:
//!
//! 1. The loss is found: the engine reports damage ([`damage`]), a row cannot be decoded ([`troubled_keys`]), or a peer
//!    remembers writes that this disk lacks ([`peer_disks`]).
//! 2. The affected partitions become *untrusted* ([`read_eligibility`]): their reads do not count towards a quorum.
//! 3. The node refills them from the other replicas, and then calls [`Recovery::trust`].
//!
//! `Recovery` is the part of the store's interface for this work. It only borrows the store, and its state is in
//! `RecoveryState`. What can be repaired from this disk alone is repaired in the background ([`rebuild`]).
//!
//! The replicas from which a refill copies are its *sources*. Each reports its *sync status*. From best to worst:
//!
//! - `Complete`: it has every write that it acknowledged.
//! - `Recovered`: it may lack some, and has read all that is left on its disk.
//! - `Recovering`: it may lack some, and has yet to read a *quarantined* engine: damaged files that were moved aside
//!   when the node started.
//!
//! Say n1 refills from n2 and n3. If both are `Complete`, n1 trusts the partition again. If n2 is `Recovering`, its
//! quarantined engine may have the last copy of a write, so n1 must refill again once n2 is `Recovered`.

pub(super) mod backoff;
pub(super) mod damage;
pub(super) mod disk_report;
pub(super) mod name_index;
pub(super) mod peer_disks;
pub(super) mod quarantine;
pub(super) mod read_eligibility;
pub(super) mod rebuild;
pub(super) mod troubled_keys;

use std::collections::BTreeMap;

use rondo_ring::{PartitionId, ReplicationFactor};

use super::{DirectoryError, DiskRecords, PartitionSyncStatus, Recovery, Stability, StartHistory, Store};
use crate::engine::{EngineError, ScrubProgress};
use peer_disks::PeerDisks;
use read_eligibility::{ReadEligibility, UntrustedPartitions};
use troubled_keys::TroubledKeys;

/// What this node knows about lost and damaged data, on its own disk and on those of its peers.
pub(super) struct RecoveryState {
    /// The partitions whose reads count.
    pub(super) eligibility: ReadEligibility,
    /// The keys whose rows are very large or cannot be decoded.
    pub(super) troubled: TroubledKeys,
    /// What the peers have reported about their disks.
    peer_disks: PeerDisks,
}

impl RecoveryState {
    pub(super) fn new(untrusted: UntrustedPartitions, peer_disks: PeerDisks) -> Self {
        Self { eligibility: ReadEligibility::new(untrusted), troubled: TroubledKeys::default(), peer_disks }
    }

    /// Starts to compare what peers remember of this disk with the disk's own history of starts. If a peer remembers
    /// more than the disk has, the disk is an old copy.
    pub(super) fn begin_checking_reports(&self, starts: StartHistory) {
        self.peer_disks.begin(starts);
    }
}

impl Store {
    /// What this node and its peers remember of each other's disks, from which a node learns that it has lost writes.
    pub fn peer_disks(&self) -> DiskRecords<'_> {
        DiskRecords { disks: &self.core.recovery.peer_disks, core: &self.core }
    }
}

impl Recovery<'_> {
    /// The partitions whose reads do not count, sorted.
    pub fn untrusted(&self) -> Vec<PartitionId> {
        self.core.recovery.eligibility.untrusted()
    }

    /// Trusts partitions again after a refill, when the data of every other replica has been merged here durably.
    ///
    /// `status` is the worst sync status that any of those replicas reported. Even if this returns `Ok`, a partition
    /// stays untrusted, and needs another refill, in two cases: it has lost more data meanwhile, or some of its writes
    /// may still turn up in a quarantined engine.
    pub fn trust(&self, partitions: &[PartitionId], status: PartitionSyncStatus) -> Result<(), DirectoryError> {
        let refilled: Vec<_> =
            partitions.iter().copied().filter(|&partition| self.is_refilled(partition, status)).collect();

        // If the sources lack data too, some writes may be lost on every replica. Readers of change feeds must be told
        // so, by a *gap*. This call records one for all buckets, but only if the node does not know their properties
        // yet. Otherwise the server records the gaps of just the affected buckets.
        if status != PartitionSyncStatus::Complete && !refilled.is_empty() {
            self.store.change_feed().note_gap_of_unknown_buckets();
        }

        // `trust_refilled` lets the reads of these partitions count again, except for those that have lost more data
        // meanwhile. Its closure stores the list of those that remain untrusted.
        self.core.recovery.eligibility.trust_refilled(&refilled, |untrusted| self.core.save_untrusted(untrusted))?;
        // A partition's *stable context* says which writes every replica has seen. A merge drops such a write if the
        // row lacks it, taking it for replaced. That would have kept the lost rows from coming back, so the context was
        // suspended for the refill. `accept_copies` puts it into force again.
        Stability { core: self.core }.accept_copies(&refilled);
        Ok(())
    }

    /// Whether a refill from sources with this status has brought all writes of the partition that still exist.
    fn is_refilled(&self, partition: PartitionId, sources: PartitionSyncStatus) -> bool {
        if sources == PartitionSyncStatus::Complete {
            return true;
        }

        // Other replicas lack data too, so the last copy of a write may be in a quarantined engine, there or here. All
        // such engines must have been read: neither a source nor this node may still be `Recovering`. The order is
        // `Complete < Recovered < Recovering`.
        let worst = sources.max(self.sync_status(partition));
        worst == PartitionSyncStatus::Recovered
    }

    /// Trusts partitions only for the buckets with up to this N, in the middle of a refill.
    ///
    /// A bucket with N=3 is refilled once its two other replicas have been copied, even if a bucket with N=5 still
    /// waits for two more. This has no effect on a partition that has lost more data meanwhile.
    pub fn trust_partly(&self, partitions: &[PartitionId], n: ReplicationFactor) {
        self.core.recovery.eligibility.trust_up_to_n(partitions, n.get());
    }

    /// The untrusted partitions whose reads count for buckets with a low N, each with the greatest such N.
    pub fn partly_trusted(&self) -> BTreeMap<PartitionId, u8> {
        self.core.recovery.eligibility.partly()
    }

    /// Distrusts partitions until they are refilled, durably, because they were copied without some of their sources.
    /// Waits for the disk.
    pub fn distrust(&self, partitions: &[PartitionId]) -> Result<(), DirectoryError> {
        // `serving` is unset until `Store::begin`, with which the store begins to serve.
        let Some(serving) = self.core.serving.get() else { return Ok(()) };
        self.core.record_loss(serving, partitions)
    }

    /// Reads and checks the next part of the engine's files, about `bytes_max` bytes. Waits for the disk.
    /// [`tick`](Store::tick) handles the damage that it finds.
    pub fn scrub(&self, bytes_max: u64) -> Result<ScrubProgress, EngineError> {
        self.core.engine.scrub(bytes_max)
    }

    /// The size of the files that a whole [`scrub`](Self::scrub) reads.
    pub fn table_bytes(&self) -> u64 {
        self.core.engine.status().table_bytes
    }
}
