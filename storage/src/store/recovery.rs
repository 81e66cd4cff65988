//! What follows a loss of data: finding it, distrusting the partitions that it concerns, and rebuilding.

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

use rondo_ring::{PartitionId, ReplicationFactor, Token};

use super::{DirectoryError, Inner, PartitionSyncStatus, Recovery, Stability};
use crate::engine::{EngineError, ScrubProgress};

impl Recovery<'_> {
    /// The partitions whose reads do not count, sorted.
    pub fn untrusted(&self) -> Vec<PartitionId> {
        self.inner.eligibility.untrusted()
    }

    /// Trusts partitions again after a refill, when the data of every other replica has been merged here durably.
    /// `status` is the worst sync status that any of them reported. If other replicas lack data too, reads count again
    /// only after everything left on the disks has been read. Otherwise, or if more data was lost meanwhile, another
    /// refill is needed.
    pub fn trust(&self, partitions: &[PartitionId], status: PartitionSyncStatus) -> Result<(), DirectoryError> {
        let is_refilled = |&partition: &PartitionId| {
            status == PartitionSyncStatus::Complete
                || status.max(self.sync_status(partition)) == PartitionSyncStatus::Recovered
        };
        let refilled: Vec<_> = partitions.iter().copied().filter(is_refilled).collect();
        if status != PartitionSyncStatus::Complete && !refilled.is_empty() {
            self.inner.note_gap_of_unknown_buckets();
        }
        self.inner.eligibility.add(&refilled, |untrusted| self.inner.save_untrusted(untrusted))?;
        Stability { inner: self.inner }.accept_copies(&refilled);
        Ok(())
    }

    /// Trusts partitions for the buckets with up to this N, when the data of their other replicas has been merged here durably.
    /// That has no effect where more data was lost meanwhile.
    pub fn trust_partly(&self, partitions: &[PartitionId], n: ReplicationFactor) {
        self.inner.eligibility.add_partly(partitions, n.get());
    }

    /// The untrusted partitions whose reads count for small buckets, each with the greatest such N.
    pub fn partly_trusted(&self) -> BTreeMap<PartitionId, u8> {
        self.inner.eligibility.partly()
    }

    /// Distrusts partitions until they are refilled, durably, because they were copied without some of their sources. Waits for
    /// the disk.
    pub fn distrust(&self, partitions: &[PartitionId]) -> Result<(), DirectoryError> {
        self.inner.serving.get().map_or(Ok(()), |serving| self.inner.record_loss(serving, partitions))
    }

    /// Reads and checks the next part of the files, about `bytes_max` bytes. Waits for the disk. [`tick`](super::Store::tick)
    /// handles the damage that it finds.
    pub fn scrub(&self, bytes_max: u64) -> Result<ScrubProgress, EngineError> {
        self.inner.engine.scrub(bytes_max)
    }

    /// The size of the files that a whole [`scrub`](Self::scrub) reads.
    pub fn table_bytes(&self) -> u64 {
        self.inner.engine.status().table_bytes
    }
}

impl Inner {
    /// Whether reads of a bucket count in the partition of this token.
    pub(super) fn is_trusted(&self, token: Token, bucket: &str) -> bool {
        let n = || self.serving.get().map_or(u8::MAX, |serving| serving.stable.n_of(bucket));
        self.eligibility.covers_bucket(token, n)
    }
}
