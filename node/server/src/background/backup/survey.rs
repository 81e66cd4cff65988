//! Runs *surveys*, which prepare many partitions at once before a backup copies them page by page.
//!
//! A partition is copied from one replica, its *source*. The source must first *catch up*, that is, fetch what the
//! other replicas have. In a survey, each source catches up in all of its partitions together, and returns their Merkle
//! roots. So a backup waits for other nodes a few times instead of once for each partition, and it can skip the
//! partitions that are empty or unchanged.
//!
//! For example, a backup asks n1 to survey the partitions 0 to 3:
//!
//! 1. n1 chooses a source for each ([`Backups::survey`]): itself for 0 and 1, and n2 for 2 and 3.
//! 2. Both nodes catch up in their two partitions, and read the roots ([`Backups::own_survey`]).
//! 3. n1 returns the four results in order. A root of 0 means that the partition is empty.
//!
//! Throughout, `without` lists the regions that the backup leaves out, because they are out of reach.

use std::collections::BTreeMap;
use std::sync::Arc;

use rondo_api::backup::{PartitionSurvey, SURVEYS_SINCE, SurveyRequest};
use rondo_host::spawn_blocking;
use rondo_ring::{NodeId, PartitionId, View};
use rondo_storage::store::Store;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{BackupError, BackupRequest, Backups, FIRST_PAGE_LIMIT, WORK_MAX};

/// Whether the cluster version supports surveys.
pub(super) fn has_surveys(view: &View) -> bool {
    view.cluster_version().0 >= SURVEYS_SINCE
}

impl Backups {
    /// Returns the source and the Merkle root (`digest`) of each partition.
    ///
    /// A result is `None` if the source has failed to catch up, or the cluster version has no surveys. The backup then
    /// requests that partition's pages anyway, which tries all replicas and reports any error.
    pub async fn survey(self: &Arc<Self>, request: SurveyRequest) -> Result<Vec<Option<PartitionSurvey>>, BackupError> {
        // The survey runs on the control thread, which owns the connections to the other nodes.
        let survey = self.control.spawn(rondo_host::task(self.clone().collect_survey(request)));
        // Without a result, this node is stopping.
        survey.await.map_err(|_| BackupError::NotServing)?
    }

    async fn collect_survey(
        self: Arc<Self>,
        request: SurveyRequest,
    ) -> Result<Vec<Option<PartitionSurvey>>, BackupError> {
        let SurveyRequest { partitions, without } = request;
        let view = self.view()?;
        if partitions.end > view.partitions().get() {
            return Err(BackupError::NoSuchPartition { last: view.partitions().get() - 1 });
        }
        let partitions = partitions.map(PartitionId);

        let mut by_source = BTreeMap::<NodeId, Vec<PartitionId>>::new();
        if has_surveys(&view) {
            for partition in partitions.clone() {
                // `sources` lists the live replicas that have the rows of every bucket, best first.
                if let Some(&source) = self.sources(&view, partition, &without).first() {
                    by_source.entry(source).or_default().push(partition);
                }
            }
        }

        let mut requests = JoinSet::new();
        for (source, share) in by_source {
            let backups = self.clone();
            let without = without.clone();
            requests.spawn(rondo_host::task(async move {
                let results = backups.survey_at(source, share.clone(), without).await;
                share.into_iter().zip(results.unwrap_or_default())
            }));
        }

        let results: BTreeMap<_, _> = requests.join_all().await.into_iter().flatten().collect();
        Ok(partitions.map(|partition| results.get(&partition).copied().flatten()).collect())
    }

    /// Has one source, which may be this node, survey these partitions. Returns `None` if it fails or does not respond.
    async fn survey_at(
        &self,
        source: NodeId,
        partitions: Vec<PartitionId>,
        without: Vec<String>,
    ) -> Option<Vec<Option<PartitionSurvey>>> {
        if source == self.view().ok()?.this() {
            return self.own_survey(partitions, &without).await;
        }

        let request = if without.is_empty() {
            BackupRequest::Survey(partitions)
        } else {
            BackupRequest::SurveyWithout(partitions, without)
        };
        // A survey has the same time limit as the first page of a partition.
        self.ask(source, &request, FIRST_PAGE_LIMIT).await
    }

    /// Surveys these ascending partitions with this node as their source.
    ///
    /// Returns `None` if the whole survey has failed: this node is busy or too slow, its disk hangs, or a bucket is
    /// being converted. A single result is `None` if this node cannot be the source of that partition.
    pub(super) async fn own_survey(
        &self,
        partitions: Vec<PartitionId>,
        without: &[String],
    ) -> Option<Vec<Option<PartitionSurvey>>> {
        self.unless_disk_hangs(self.make_survey(partitions, without)).await?
    }

    async fn make_survey(
        &self,
        partitions: Vec<PartitionId>,
        without: &[String],
    ) -> Option<Vec<Option<PartitionSurvey>>> {
        let view = self.view().ok()?;
        // A survey counts against the limit on pages that are read at the same time.
        let _permit = self.pages.try_acquire().ok()?;

        // Give up while a bucket is being converted to another mode, because it lacks keys then. The timestamp is
        // `None` during a conversion and differs after it, so comparing it again below reveals one that ran in between.
        let converted_us = self.parts.buckets.last_conversion_us()?;

        // This node can serve a partition if it is a replica for every bucket, and is not waiting for a refill.
        let servable = self.servable_partitions(&partitions, without);
        let catching_up = timeout(WORK_MAX, self.catch_up(&view, &servable, without));
        let Ok(Ok(mut synced)) = catching_up.await else { return None };
        // `synced` has, for each partition, the replicas whose writes this node now has. Keep the partition only if
        // they are at least half of its replicas, and so have every write that a majority has acknowledged.
        synced.retain(|partition, replicas| self.check_replicas(&view, *partition, replicas, without).is_ok());

        let store = self.parts.store.clone();
        let source = view.this().0;
        let mut roots = spawn_blocking(move || merkle_roots(&store, &view, synced.into_keys())).await.ok()?;

        if self.parts.buckets.last_conversion_us() != Some(converted_us) {
            return None;
        }

        // Check this again at the end, in case this node has lost or removed rows in the meantime.
        let still_servable = self.servable_partitions(&servable, without);
        roots.retain(|partition, _| still_servable.binary_search(partition).is_ok());

        let results = partitions.iter().map(|partition| {
            let digest = roots.remove(partition)?;
            Some(PartitionSurvey { source, digest })
        });
        Some(results.collect())
    }
}

/// The Merkle roots of ascending partitions. A root is `None` if it is not known.
///
/// A backup requests no page of a partition whose root is 0, which means that it is empty. A wrong 0 would drop the
/// partition from the backup, so a scan of the engine must confirm it.
fn merkle_roots(
    store: &Store,
    view: &View,
    partitions: impl Iterator<Item = PartitionId>,
) -> BTreeMap<PartitionId, Option<u64>> {
    let mut roots: Vec<(PartitionId, Option<u64>)> =
        partitions.map(|partition| (partition, store.merkle().root(partition))).collect();

    // One scan covers a whole run of adjacent partitions that seem to be empty.
    let runs =
        roots.chunk_by_mut(|(left, left_root), (right, right_root)| left.0 + 1 == right.0 && left_root == right_root);
    for run in runs {
        let (first_partition, root) = run[0];
        let (last_partition, _) = run[run.len() - 1];
        if root != Some(0) {
            continue;
        }

        let (first_token, _) = view.partitions().tokens(first_partition);
        let (_, last_token) = view.partitions().tokens(last_partition);
        let is_empty = store.scan_tokens((first_token, last_token), None, 1, 1).is_ok_and(|scan| scan.last.is_none());
        if !is_empty {
            for (_, root) in run {
                *root = None;
            }
        }
    }

    roots.into_iter().collect()
}
