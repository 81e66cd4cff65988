//! Lets a backup skip the partitions that are empty or unchanged, and chooses how many partitions a backup has.
//!
//! Before any rows are copied, a backup takes a *survey*: for each of the cluster's partitions, one replica fetches the
//! writes that it lacks from the others (it *catches up*), and reports its *digest*, the Merkle root of its rows.
//!
//! A backup has partitions of its own, because every file costs requests. Each covers the same number of the cluster's,
//! and its digest is the XOR of theirs. With 8 partitions in the cluster and 2 in the backup:
//!
//! ```text
//! cluster partition        0  1  2  3    4  5  6  7
//! digest in the survey     a  b  c  d    e  f  g  X
//! backup partition         0             1
//! digest in the old backup a^b^c^d       e^f^g^h
//!                          skipped       copied
//! ```
//!
//! In `CopyOptions`, `partitions` and `size` describe the cluster, and `supports_surveys` says whether its cluster version
//! supports surveys. `Gaps` says what a backup has to do without, such as unreachable regions (`absent_regions`).

use std::ops::Range;

use rondo_api::backup::{Gaps, LiveCount, PartitionSurvey, Snapshot, SurveyRequest};

use crate::{BackupReader, CopyOptions, Error, Source};

/// The approximate size of a row without its value.
const ROW_OVERHEAD_BYTES: u64 = 64;

/// A small backup has one partition for this many bytes.
const SMALL_PARTITION_BYTES: u64 = 256 << 10;

/// The maximum number of such small partitions. Every backup begins by listing the files of all earlier ones. With more
/// files, those listings would be a large fraction of the size of a small cluster's data.
const SMALL_PARTITIONS_MAX: u64 = 4;

/// A larger backup has one partition for this many bytes.
const LARGE_PARTITION_BYTES: u64 = 16 << 20;

/// One survey request covers the data of at most this many partitions of a backup. With more data, its replicas might
/// not catch up in time.
const PARTITIONS_PER_REQUEST_MAX: u16 = 32;

/// The approximate size of the rows that hold these values.
pub(crate) fn estimated_row_bytes(live: LiveCount) -> u64 {
    let overhead = live.keys.saturating_mul(ROW_OVERHEAD_BYTES);
    live.bytes.saturating_add(overhead)
}

impl CopyOptions {
    /// The number of partitions that suits the size of the data, a power of two. `None` if the size is unknown, or if
    /// the cluster version has no surveys yet: the backup then has the cluster's partitions.
    ///
    /// For example, 300 KiB get 2 partitions, 50 MiB get 4, and 1 GiB gets 64.
    pub(crate) fn fitting_partitions(&self) -> Option<u16> {
        if !self.supports_surveys {
            return None;
        }

        let bytes = estimated_row_bytes(self.size?);
        let if_small = bytes.div_ceil(SMALL_PARTITION_BYTES).min(SMALL_PARTITIONS_MAX);
        let if_large = bytes / LARGE_PARTITION_BYTES;
        let wanted = if_small.max(if_large).next_power_of_two();
        Some(wanted.min(self.partitions.into()) as u16)
    }

    /// Whether a backup of this cluster can have this many partitions: as many as the cluster, or with surveys any
    /// divisor of that number.
    pub(crate) fn allows_partitions(&self, count: u16) -> bool {
        count == self.partitions || (self.supports_surveys && self.partitions.is_multiple_of(count))
    }
}

/// The result of a survey for each of the cluster's partitions. Where it is `None`, the partition is always copied, and
/// a replica catches up when its first page of rows is requested.
pub(crate) struct Survey(Vec<Option<PartitionSurvey>>);

impl Survey {
    /// Surveys all partitions, without the regions that `gaps` lists as unreachable.
    pub(crate) async fn take<S: Source>(source: &S, options: &CopyOptions, gaps: &Gaps) -> Result<Self, S::Error> {
        let cluster_partitions = options.partitions;
        if !options.supports_surveys {
            return Ok(Self(vec![None; cluster_partitions.into()]));
        }

        // The number of backup partitions serves as a measure of the amount of data. All these numbers are powers of
        // two, so the cluster's partitions divide evenly among the requests.
        let backup_partitions = options.fitting_partitions().unwrap_or(cluster_partitions);
        let requests = backup_partitions.div_ceil(PARTITIONS_PER_REQUEST_MAX);
        let per_request = cluster_partitions / requests;

        let mut results = Vec::new();
        for first in (0..cluster_partitions).step_by(per_request.into()) {
            let partitions = first..first + per_request;
            let request = SurveyRequest { partitions, without: gaps.absent_regions.clone() };
            results.extend(source.survey(request).await?);
        }

        // A node must return one result per partition. `UnknownPage` is the error for any response in a format that
        // this release does not understand.
        if results.len() != usize::from(cluster_partitions) {
            return Err(Error::UnknownPage.into());
        }
        Ok(Self(results))
    }

    /// Discards the results that cannot be trusted if the backup uses a snapshot. Their partitions are then copied.
    ///
    /// To contain no half of a transaction, a backup copies linearizable buckets from a *snapshot*: their state at one
    /// moment before the survey, which the members in `holders` keep readable. A digest describes a replica's present
    /// rows instead, so a partition could wrongly be skipped if that replica lacks a key of the snapshot.
    pub(crate) fn discard_unfit_for_snapshot(&mut self, snapshot: &Snapshot, gaps: &Gaps) {
        // With regions unreachable, a replica may have caught up with too few others to have the snapshot's rows.
        if !gaps.absent_regions.is_empty() {
            self.0.fill(None);
            return;
        }

        // A replica that is not among the holders may have lost all trace of a key of the snapshot:
        // 1. The snapshot has the key k, and a later transaction deletes it.
        // 2. The replica reaps the tombstone, and reports that the partition is empty.
        // 3. The backup would skip the partition, and so have the delete of k without the rest of that transaction.
        for result in &mut self.0 {
            if result.is_some_and(|surveyed| !snapshot.holders.contains(&surveyed.source)) {
                *result = None;
            }
        }
    }

    /// The cluster's partitions that one partition of a backup covers, if the backup has `backup_partitions`.
    pub(crate) fn cluster_partitions(&self, partition: u16, backup_partitions: u16) -> Range<u16> {
        let width = self.0.len() as u16 / backup_partitions;
        partition * width..(partition + 1) * width
    }

    /// The cluster's partition that has this token. Partitions are equal ranges of tokens.
    pub(crate) fn cluster_partition_of(&self, token: u64) -> u16 {
        let partitions = self.0.len() as u128;
        ((u128::from(token) * partitions) >> u64::BITS) as u16
    }

    /// The node id of the replica that has caught up in one of the cluster's partitions.
    pub(crate) fn replica(&self, cluster_partition: u16) -> Option<u128> {
        let surveyed = self.0[usize::from(cluster_partition)]?;
        Some(surveyed.source)
    }

    fn digest(&self, cluster_partition: u16) -> Option<u64> {
        let surveyed = self.0[usize::from(cluster_partition)]?;
        surveyed.digest
    }

    /// Whether one of the cluster's partitions is known to have no rows.
    pub(crate) fn is_empty(&self, cluster_partition: u16) -> bool {
        self.digest(cluster_partition) == Some(0)
    }

    /// Whether a partition of an earlier backup is known to have exactly the cluster's present rows, so that the new
    /// backup can refer to it instead of copying it.
    pub(crate) fn is_unchanged(&self, backup: &BackupReader, partition: u16) -> bool {
        let mut combined = 0;
        for cluster_partition in self.cluster_partitions(partition, backup.manifest().partitions) {
            let Some(digest) = self.digest(cluster_partition) else { return false };
            combined ^= digest;
        }

        backup.digest(partition) == Some(combined)
    }
}
