//! What the cluster's partitions are like before they are copied, and how they make up those of a backup.

use std::ops::Range;

use rondo_api::backup::{Gaps, LiveCount, Snapshot, SurveyRequest, Surveyed};

use crate::{BackupReader, CopyOptions, Error, Source};

/// About what a row takes beside its value.
const ROW_BYTES: u64 = 64;
/// A backup has a partition for each [`SMALL_BYTES`] up to this number. Every run lists the files of all kept backups, so with
/// more of them a run without changes would move a large share of a small cluster's data.
const SMALL_PARTITIONS_MAX: u64 = 4;
const SMALL_BYTES: u64 = 256 << 10;
/// Beyond that, it has one for so many bytes.
const LARGE_BYTES: u64 = 16 << 20;
/// One request covers so many partitions of a backup. With more data, its replicas might not catch up in time.
const SURVEYED_MAX: u16 = 32;

/// About the size of the rows that hold these values.
pub(crate) fn stored_bytes(live: LiveCount) -> u64 {
    live.bytes.saturating_add(live.keys.saturating_mul(ROW_BYTES))
}

impl CopyOptions {
    /// The number of partitions that suits the data, a power of two. `None` if it is not known, or cannot be chosen.
    pub(crate) fn fitting_partitions(&self) -> Option<u16> {
        let bytes = stored_bytes(self.size.filter(|_| self.has_surveys)?);
        let wanted = bytes.div_ceil(SMALL_BYTES).min(SMALL_PARTITIONS_MAX).max(bytes / LARGE_BYTES);
        Some(wanted.next_power_of_two().min(self.partitions.into()) as u16)
    }

    /// Whether a backup of this cluster can have so many partitions.
    pub(crate) fn allows_partitions(&self, count: u16) -> bool {
        count == self.partitions || self.has_surveys && self.partitions.is_multiple_of(count)
    }
}

/// The result for each of the cluster's partitions. Without one, a replica catches up before the first page.
pub(crate) struct Survey(Vec<Option<Surveyed>>);

impl Survey {
    pub(crate) async fn take<S: Source>(source: &S, options: &CopyOptions, gaps: &Gaps) -> Result<Self, S::Error> {
        let (count, mut all) = (options.partitions, Vec::new());
        if !options.has_surveys {
            return Ok(Self(vec![None; count.into()]));
        }
        let width = count / options.fitting_partitions().unwrap_or(count).div_ceil(SURVEYED_MAX);
        for first in (0..count).step_by(width.into()) {
            let request = SurveyRequest { partitions: first..first + width, without: gaps.absent_regions.clone() };
            all.extend(source.survey(request).await?);
        }
        if all.len() == usize::from(count) { Ok(Self(all)) } else { Err(Error::UnknownPage.into()) }
    }

    /// Forgets the results that do not hold for a snapshot. A replica without it may have reaped one of its keys since. And
    /// without some regions, a replica may have caught up with too few others.
    pub(crate) fn limit_to(&mut self, snapshot: &Snapshot, gaps: &Gaps) {
        for surveyed in &mut self.0 {
            surveyed.take_if(|it| !snapshot.holders.contains(&it.source) || !gaps.absent_regions.is_empty());
        }
    }

    /// The cluster's partitions within one of a backup that has `count`.
    pub(crate) fn within(&self, partition: u16, count: u16) -> Range<u16> {
        let width = self.0.len() as u16 / count;
        partition * width..(partition + 1) * width
    }

    /// The cluster's partition with this token.
    pub(crate) fn partition_of(&self, token: u64) -> u16 {
        ((u128::from(token) * self.0.len() as u128) >> u64::BITS) as u16
    }

    /// The replica that has caught up in one of the cluster's partitions.
    pub(crate) fn source(&self, partition: u16) -> Option<u128> {
        Some(self.0[usize::from(partition)]?.source)
    }

    fn digest(&self, partition: u16) -> Option<u64> {
        self.0[usize::from(partition)]?.digest
    }

    /// Whether one of the cluster's partitions is known to have no rows.
    pub(crate) fn is_empty(&self, partition: u16) -> bool {
        self.digest(partition) == Some(0)
    }

    /// Whether a partition of a backup has exactly the rows that the cluster has now.
    pub(crate) fn is_unchanged(&self, backup: &BackupReader, partition: u16) -> bool {
        let mut within = self.within(partition, backup.manifest().partitions);
        backup.has(partition, within.try_fold(0, |all, partition| Some(all ^ self.digest(partition)?)))
    }
}
