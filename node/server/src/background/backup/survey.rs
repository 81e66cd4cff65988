//! A survey lets replicas catch up in many partitions at once. So a backup waits for other nodes a few times, not for each
//! partition, and it learns which ones are empty or unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;

use rondo_api::backup::{SURVEYS_SINCE, SurveyRequest, Surveyed};
use rondo_host::spawn_blocking;
use rondo_ring::{NodeId, PartitionId, View};
use rondo_storage::store::Store;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{BackupError, Backups, FIRST_PAGE_LIMIT, Question, WORK_MAX};

pub(super) fn has_surveys(view: &View) -> bool {
    view.cluster_version().0 >= SURVEYS_SINCE
}

impl Backups {
    /// Returns a result for each partition. Where there is none, a request for a page tries all replicas, and says what is wrong.
    pub async fn survey(self: &Arc<Self>, request: SurveyRequest) -> Result<Vec<Option<Surveyed>>, BackupError> {
        let survey = self.control.spawn(rondo_host::task(self.clone().collect_survey(request)));
        // Without a result, this node is stopping.
        survey.await.map_err(|_| BackupError::NotServing)?
    }

    async fn collect_survey(self: Arc<Self>, request: SurveyRequest) -> Result<Vec<Option<Surveyed>>, BackupError> {
        let SurveyRequest { partitions, without } = request;
        let (view, mut shares) = (self.view()?, BTreeMap::<NodeId, Vec<PartitionId>>::new());
        if partitions.end > view.partitions().get() {
            return Err(BackupError::NoSuchPartition { last: view.partitions().get() - 1 });
        }
        let partitions = partitions.map(PartitionId);
        for partition in partitions.clone().filter(|_| has_surveys(&view)) {
            if let Some(&source) = self.sources(&view, partition, &without).first() {
                shares.entry(source).or_default().push(partition);
            }
        }
        let mut asked = JoinSet::new();
        for (source, share) in shares {
            let (backups, without) = (self.clone(), without.clone());
            asked.spawn(rondo_host::task(async move {
                let found = backups.survey_by(source, share.clone(), without).await;
                share.into_iter().zip(found.unwrap_or_default())
            }));
        }
        let found: BTreeMap<_, _> = asked.join_all().await.into_iter().flatten().collect();
        Ok(partitions.map(|partition| *found.get(&partition)?).collect())
    }

    async fn survey_by(
        &self,
        source: NodeId,
        partitions: Vec<PartitionId>,
        without: Vec<String>,
    ) -> Option<Vec<Option<Surveyed>>> {
        match source == self.view().ok()?.this() {
            true => self.own_survey(partitions, &without).await,
            false if without.is_empty() => self.ask(source, &Question::Survey(partitions), FIRST_PAGE_LIMIT).await,
            false => self.ask(source, &Question::SurveyWithout(partitions, without), FIRST_PAGE_LIMIT).await,
        }
    }

    /// Catches up in these partitions, and returns a result for each.
    pub(super) async fn own_survey(
        &self,
        partitions: Vec<PartitionId>,
        without: &[String],
    ) -> Option<Vec<Option<Surveyed>>> {
        self.unless_disk_hangs(self.make_survey(partitions, without)).await?
    }

    async fn make_survey(&self, partitions: Vec<PartitionId>, without: &[String]) -> Option<Vec<Option<Surveyed>>> {
        let (view, _permit) = (self.view().ok()?, self.pages.try_acquire().ok()?);
        let converted_us = self.parts.buckets.last_conversion_us()?;
        let whole = self.whole(&partitions, without);
        let mut complete = timeout(WORK_MAX, self.catch_up(&view, &whole, without)).await.ok()?.ok()?;
        complete.retain(|partition, replicas| self.check_replicas(&view, *partition, replicas, without).is_ok());
        let (store, source) = (self.parts.store.clone(), view.this().0);
        let mut found = spawn_blocking(move || digests(&store, &view, complete.into_keys())).await.ok()?;
        if self.parts.buckets.last_conversion_us() != Some(converted_us) {
            return None;
        }
        // Check this last, so that rows that were lost or removed meanwhile are not missed.
        let whole = self.whole(&whole, without);
        found.retain(|partition, _| whole.binary_search(partition).is_ok());
        Some(
            partitions
                .iter()
                .map(|partition| found.remove(partition).map(|digest| Surveyed { source, digest }))
                .collect(),
        )
    }
}

/// The Merkle roots of ascending partitions. A backup asks for no page where that is 0, so the engine must confirm it.
fn digests(
    store: &Store,
    view: &View,
    partitions: impl Iterator<Item = PartitionId>,
) -> BTreeMap<PartitionId, Option<u64>> {
    let root = |partition: PartitionId| (partition, store.merkle().root(partition));
    let mut roots: Vec<(PartitionId, Option<u64>)> = partitions.map(root).collect();
    // One scan covers neighbours that are empty.
    for empty in roots.chunk_by_mut(|a, b| a.0.0 + 1 == b.0.0 && a.1 == b.1).filter(|run| run[0].1 == Some(0)) {
        let [(first, _), (_, last)] = [0, empty.len() - 1].map(|at| view.partitions().tokens(empty[at].0));
        if !store.scan_tokens((first, last), None, 1, 1).is_ok_and(|scan| scan.last.is_none()) {
            empty.iter_mut().for_each(|(_, root)| *root = None);
        }
    }
    roots.into_iter().collect()
}
