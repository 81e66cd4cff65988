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

use rondo_ring::PartitionId;

use super::{DirectoryError, PartitionSyncStatus, Recovery, Stability};
use crate::engine::{EngineError, ScrubProgress};

impl Recovery<'_> {
    /// The partitions whose reads do not count, sorted.
    pub fn untrusted(&self) -> Vec<PartitionId> {
        self.inner.eligibility.untrusted()
    }

    /// Trusts partitions again after a refill, when the data of every other owner has been merged here durably.
    /// `status` is the worst sync status that any of them reported. If other owners lack data too, reads count again
    /// only after everything left on the disks has been read. Otherwise, or if more data was lost meanwhile, another
    /// refill is needed.
    pub fn trust(&self, partitions: &[PartitionId], status: PartitionSyncStatus) -> Result<(), DirectoryError> {
        let is_refilled = |&partition: &PartitionId| {
            status == PartitionSyncStatus::Complete
                || status.max(self.sync_status(partition)) == PartitionSyncStatus::Recovered
        };
        let refilled: Vec<_> = partitions.iter().copied().filter(is_refilled).collect();
        if status != PartitionSyncStatus::Complete && !refilled.is_empty() {
            self.store.kept().note_gap();
        }
        self.inner.eligibility.add(&refilled, |untrusted| self.inner.save_untrusted(untrusted))?;
        Stability { inner: self.inner }.accept_copies(&refilled);
        Ok(())
    }

    /// Reads and checks the next part of the files, about `bytes_max` bytes. Waits for the disk. [`tick`](super::Store::tick)
    /// handles the damage that it finds.
    pub fn scrub(&self, bytes_max: u64) -> Result<ScrubProgress, EngineError> {
        self.inner.engine.scrub(bytes_max)
    }
}
