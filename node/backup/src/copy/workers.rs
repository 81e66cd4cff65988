//! Copies the rows of a backup's partitions from the cluster, several partitions at a time.
//!
//! A backup has partitions of its own, each of which covers one or more of the cluster's. Each of those arrives in
//! *pages* of rows. An incremental backup builds on an earlier one, its *base*. A backup can also continue an
//! interrupted run of itself. So a partition is in one of these states:
//!
//! | the partition is | what a worker does |
//! |---|---|
//! | completed by an interrupted run | keeps that copy |
//! | unchanged since the base | copies nothing: the partition is *shared* with the base |
//! | changed since the base | sends the ids of the base's rows (`known`), which replicas then need not send in full |
//! | without a base | copies all rows |
//!
//! The ids come from the base's *index*, a file for each partition that lists its rows and counts their values.
//!
//! The keys of linearizable buckets are read from a *snapshot* that the members hold, so that the backup has no half of
//! a transaction. If the cluster loses the snapshot, the backup continues with the current rows.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use rondo_api::backup::{LiveCount, Page, PageRequest, RowId, Snapshot};

use crate::index::Index;
use crate::source::{PageFetcher, Source};
use crate::survey::Survey;
use crate::throttle::Throttle;
use crate::{BackupReader, BackupWriter, Error, PartitionWriter, Verifier};

/// The number of partitions that are copied at the same time.
const WORKERS: usize = 2;

const SNAPSHOT_LOST: &str = "continuing without the snapshot of the linearizable buckets: too few members still hold it, \
    because they have restarted, left or run short of disk space";

/// The state that the workers of one backup have in common.
pub(super) struct Workers<'a> {
    /// Has checked the base. Used here only to forget those checks if the base turns out to be damaged.
    pub(super) verifier: &'a Verifier,

    /// For each of the cluster's partitions, a replica that has caught up, and the digest of its rows.
    pub(super) survey: Survey,

    pub(super) writer: &'a BackupWriter,
    pub(super) base: Option<&'a BackupReader>,

    /// The snapshot from which the keys of linearizable buckets are read.
    pub(super) snapshot: Option<&'a Snapshot>,

    /// The partitions that no worker has begun.
    pub(super) queue: Mutex<Vec<u16>>,

    /// The partitions that this backup still lacks, sorted. That is all of them, unless it continues an interrupted
    /// run.
    pub(super) missing: Vec<u16>,

    pub(super) throttle: Mutex<Throttle>,

    /// The number and size of the values in the shared partitions, by bucket, for the backup's totals. This starts as
    /// the base's totals, and each partition that is not shared is subtracted. So the indexes of shared partitions need
    /// not be read.
    pub(super) shared_counts: &'a Mutex<BTreeMap<String, LiveCount>>,

    pub(super) page_flags: &'a PageFlags,
}

/// What the pages have shown about transactions. At the end, this helps to decide whether the backup may contain half
/// of one.
#[derive(Default)]
pub(super) struct PageFlags {
    /// Whether a page had a row of a transaction that was committed, but not yet finished on all its keys.
    pub(super) has_commit: AtomicBool,

    /// Whether a page was requested from the snapshot, but did not come from it.
    pub(super) has_left_snapshot: AtomicBool,
}

impl Workers<'_> {
    /// Copies all partitions, without asking the members in `absent_regions`. The first error stops all workers.
    pub(super) async fn run<S: Source>(&self, source: &S, absent_regions: &[String]) -> Result<(), S::Error> {
        let workers = (0..WORKERS).map(|worker| self.work(PageFetcher { source, worker, absent_regions }));
        try_join_all(workers).await?;
        Ok(())
    }

    async fn work<S: Source>(&self, pages: PageFetcher<'_, S>) -> Result<(), S::Error> {
        loop {
            let Some(partition) = self.queue.lock().pop() else { return Ok(()) };
            self.copy_partition(partition, &pages).await?;
        }
    }

    /// Copies one of the backup's partitions, unless it is shared or already complete.
    async fn copy_partition<S: Source>(&self, partition: u16, pages: &PageFetcher<'_, S>) -> Result<(), S::Error> {
        let is_missing = self.missing.binary_search(&partition).is_ok();

        let mut known = Vec::new();
        if let Some(base) = self.base {
            // The partition is shared.
            if is_missing && self.survey.is_unchanged(base, partition) {
                return Ok(());
            }

            // The partition is not shared, so subtract its counts, even if an interrupted run has already copied it.
            let Index { summary, ids } = self.read_base_index(base, partition).await?;
            self.subtract_from_shared(summary.buckets);
            known = ids;
        }
        if !is_missing {
            return Ok(());
        }

        let mut writer = self.writer.partition(partition).await?;
        for cluster_partition in self.survey.cluster_partitions(partition, self.writer.partitions()) {
            if !self.survey.is_empty(cluster_partition) {
                let known = self.rows_within(cluster_partition, &known);
                self.copy_cluster_partition(cluster_partition, known, pages, &mut writer).await?;
            }
        }

        let began = Instant::now();
        self.writer.complete(writer).await?;
        self.pause(0, began).await;
        Ok(())
    }

    async fn read_base_index(&self, base: &BackupReader, partition: u16) -> Result<Index, Error> {
        let index = base.index(partition).await;

        // The *ledger*, the verifier's record of earlier checks, lists this damaged file as intact. Discard it, so that
        // the next run checks the base completely. That run would otherwise choose the same base and fail again.
        if index.as_ref().is_err_and(Error::is_damage) {
            self.verifier.discard_ledger().await;
        }
        index
    }

    fn subtract_from_shared(&self, counts: BTreeMap<String, LiveCount>) {
        let mut shared_counts = self.shared_counts.lock();
        for (bucket, count) in counts {
            let shared = shared_counts.entry(bucket).or_default();
            shared.keys = shared.keys.saturating_sub(count.keys);
            shared.bytes = shared.bytes.saturating_sub(count.bytes);
        }
    }

    /// Returns those of the sorted `rows` that are in one of the cluster's partitions.
    fn rows_within<'r>(&self, cluster_partition: u16, rows: &'r [RowId]) -> &'r [RowId] {
        let start = rows.partition_point(|(token, _)| self.survey.cluster_partition_of(*token) < cluster_partition);
        let end = rows.partition_point(|(token, _)| self.survey.cluster_partition_of(*token) <= cluster_partition);
        &rows[start..end]
    }

    /// Copies one of the cluster's partitions, page by page.
    async fn copy_cluster_partition<S: Source>(
        &self,
        partition: u16,
        known: &[RowId],
        pages: &PageFetcher<'_, S>,
        writer: &mut PartitionWriter,
    ) -> Result<(), S::Error> {
        let mut next_request = Some(PageRequest { source: self.survey.replica(partition), ..PageRequest::default() });
        let mut began = Instant::now();

        while let Some(request) = next_request {
            let snapshot = self.usable_snapshot();
            let (page, page_bytes) = pages.fetch(partition, PageRequest { snapshot, ..request }, known).await?;
            next_request = request_after(&page);

            for live in page.buckets.values() {
                // Report the progress.
                pages.source.copied(*live);
            }
            self.page_flags.has_commit.fetch_or(page.has_commit, Ordering::Relaxed);
            if snapshot.is_some() && !page.is_from_snapshot {
                self.leave_snapshot(pages.source);
            }

            writer.add(page).await?;
            self.pause(page_bytes, began).await;
            began = Instant::now();
        }
        Ok(())
    }

    /// The id of the snapshot, unless there is none or the cluster has lost it.
    fn usable_snapshot(&self) -> Option<u64> {
        let snapshot = self.snapshot?;
        let is_lost = self.page_flags.has_left_snapshot.load(Ordering::Relaxed);
        if is_lost { None } else { Some(snapshot.id) }
    }

    /// Stops using the snapshot, and tells the operator once.
    fn leave_snapshot(&self, source: &impl Source) {
        let had_left = self.page_flags.has_left_snapshot.swap(true, Ordering::Relaxed);
        if !had_left {
            source.notice(SNAPSHOT_LOST);
        }
    }

    /// Pauses a worker that has copied `bytes` since `began`, to limit the load on the cluster. With a rate limit, the
    /// pause depends on the bytes. Without one, it depends on how long the work took, so it applies to 0 bytes too.
    async fn pause(&self, bytes: u64, began: Instant) {
        let pause = self.throttle.lock().pause(bytes, began, Instant::now());
        tokio::time::sleep(pause).await;
    }
}

/// Returns the request for the next page from the same replica, or `None` after the last page.
fn request_after(page: &Page) -> Option<PageRequest> {
    let after = page.next.clone()?;
    Some(PageRequest { source: Some(page.source), after, ..PageRequest::default() })
}
