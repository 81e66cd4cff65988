//! A backup that a node writes itself, to the target in its settings. A client cannot name another one: that would let it
//! write anywhere with the rights of the node.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use rondo_api::backup::{
    BackupList, Definitions, Finding, ListedBackup, LiveCount, Marks, MarksRequest, PageRequest, SnapshotAnswer,
    SnapshotRequest, SurveyRequest, Surveyed,
};
use rondo_backup::{BackupBucket, BackupName, Catalogue, CopyOptions, Source, State, Target, Verifier, copy};
use rondo_coordinator::{Bucket, BucketState};
use rondo_host::spawn_blocking;
use rondo_ring::PartitionId;
use serde_json::{Map, Value};

use super::last::Last;
use super::progress::AskedPartitions;
use super::survey::has_surveys;
use super::{BackupError, Backups};
use crate::base::panics::{Panicked, contained_call};

/// The number of backups that are listed.
const LISTED_MAX: usize = 100;

/// A backup that a client has asked for.
#[derive(Debug)]
pub struct BackupJob {
    /// Who has asked, for the event history.
    pub by: String,
    /// Whether a backup that is not consistent counts as a failure.
    pub must_be_consistent: bool,
}

/// Why a node does not begin a backup, or has not completed it. A later backup continues an incomplete one.
#[derive(Debug, thiserror::Error)]
pub enum BackupJobError {
    /// The node has no `backup_target`.
    #[error("this node has no backup location: set backup_target, or run `rondo backup DIR`")]
    NoTarget,
    /// The node writes a backup already.
    #[error("this node is already writing a backup")]
    Running,
    /// The setting is invalid.
    #[error("backup_encrypt_to: {0}")]
    Recipients(String),
    /// The replicas of a partition do not send its rows.
    #[error(transparent)]
    Page(#[from] BackupError),
    /// The target cannot be read or written.
    #[error(transparent)]
    Target(#[from] rondo_backup::Error),
    /// The backup is stored, but regions with whole buckets were out of reach.
    #[error("{0}")]
    LacksBuckets(String),
    /// The backup is stored, but the client had asked for a consistent one.
    #[error("the backup {0} is stored, but is not consistent: it may contain half of a transaction")]
    Inconsistent(BackupName),
    /// The system refused a thread.
    #[error("the backup cannot start: {0}")]
    System(#[from] std::io::Error),
    /// The job has panicked, for example at a response of S3.
    #[error(transparent)]
    Internal(#[from] Panicked),
}

/// The state of the last backup that this node has begun.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum JobState {
    /// It is complete, or there was none.
    #[default]
    Idle,
    Running,
    Failed(String),
}

impl JobState {
    /// Notes that another backup has succeeded.
    pub(super) fn forget_failure(&mut self) {
        if matches!(self, Self::Failed(_)) {
            *self = Self::Idle;
        }
    }
}

impl Backups {
    /// Begins a backup to this node's `backup_target`.
    pub fn begin_job(self: &Arc<Self>, job: BackupJob) -> Result<(), BackupJobError> {
        let target = self.parts.target.clone().ok_or(BackupJobError::NoTarget)?;
        let mut state = self.job.lock();
        if *state == JobState::Running {
            return Err(BackupJobError::Running);
        }
        let backups = self.clone();
        // Checksums and files take time, which the control thread does not have.
        std::thread::Builder::new().name("backup".into()).spawn(move || backups.run_job(&target, job))?;
        *state = JobState::Running;
        Ok(())
    }

    fn run_job(self: Arc<Self>, target: &str, job: BackupJob) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        // This includes the tasks that the client of S3 starts, because they run on this thread.
        let ended = contained_call("a backup", || runtime?.block_on(self.write(target, job)));
        let ended = ended.unwrap_or_else(|panicked| Err(panicked.into()));
        *self.asked.lock() = AskedPartitions::default();
        *self.job.lock() = match ended {
            Ok(()) => JobState::Idle,
            Err(error) => {
                tracing::warn!(%error, "the backup is incomplete");
                JobState::Failed(error.to_string())
            }
        };
    }

    async fn write(self: &Arc<Self>, target: &str, job: BackupJob) -> Result<(), BackupJobError> {
        let BackupJob { by, must_be_consistent } = job;
        let cluster =
            self.parts.membership.now().bootstrap_record.as_ref().map(|bootstrap_record| bootstrap_record.cluster);
        let encrypt_to = self.parts.encrypt_to.as_deref().map(str::parse).transpose();
        let options = CopyOptions {
            cluster: format!("{:032x}", cluster.ok_or(BackupError::NotServing)?),
            partitions: self.view()?.partitions().get(),
            has_surveys: has_surveys(&*self.view()?),
            size: self.size().await,
            encrypt_to: encrypt_to.map_err(BackupJobError::Recipients)?,
            ..CopyOptions::default()
        };
        let mut verifier = Verifier::new(Arc::new(Target::create(target)?), drop);
        let source = ThisNode(self, Cell::default());
        let manifest = copy(&source, &mut verifier, options).await?;
        manifest.of_transactions().iter().for_each(|sentence| tracing::info!("{sentence}"));
        match manifest.warning() {
            Some(warning) if manifest.gaps.lacks_buckets() => return Err(BackupJobError::LacksBuckets(warning)),
            Some(warning) => tracing::warn!("{warning}"),
            None => {}
        }
        let is_inconsistent = manifest.may_split_transactions();
        self.keep(Some(Last { backup: manifest.note(target.into()), by, is_inconsistent })).await;
        if let Some(finding) = source.1.get() {
            self.report(finding).await;
        }
        // The backup is complete, even if this node stops before the others know it.
        self.last().await;
        if must_be_consistent && is_inconsistent {
            return Err(BackupJobError::Inconsistent(manifest.name));
        }
        Ok(())
    }

    /// About what the cluster holds.
    async fn size(&self) -> Option<LiveCount> {
        let (usage, mut all) = (self.parts.usage.clone(), LiveCount::default());
        let counted = self.control.spawn(rondo_host::task(async move { usage.of_cluster().await })).await.ok()??;
        counted.buckets.values().for_each(|bucket| all.add(LiveCount { keys: bucket.keys, bytes: bucket.bytes }));
        (!counted.is_incomplete).then_some(all)
    }

    /// What a backup has beside the rows.
    pub fn definitions(&self) -> Definitions {
        let defaults = properties(&self.parts.buckets.defaults());
        let own = |(name, bucket): (String, Arc<Bucket>)| {
            let properties = saved_properties(&bucket, &defaults);
            (!properties.is_empty()).then_some((name, properties))
        };
        let tokens = self.parts.access.all().iter().map(|sender| sender.saved()).collect();
        let gaps = self.view().ok().and_then(|view| self.gaps(&view));
        Definitions {
            buckets: self.parts.buckets.all().into_iter().filter_map(own).collect(),
            tokens: Some(tokens),
            gaps,
            recoveries: self.view().map_or(0, |view| view.topology().epoch().recovery()),
        }
    }

    /// The backups in this node's `backup_target`, and the state of the last one that it has begun.
    pub async fn list(&self) -> BackupList {
        let (target, state) = (self.parts.target.clone(), self.job.lock().clone());
        let listed = match &target {
            Some(target) => listed(target.clone()).await.map_err(|error| error.to_string()),
            None => Ok(Vec::new()),
        };
        let running = state == JobState::Running;
        let failure = if let JobState::Failed(why) = state { Some(why) } else { listed.as_ref().err().cloned() };
        BackupList { target, running, failure, backups: listed.unwrap_or_default() }
    }
}

/// The cluster, as this node reaches it, and what the backup has found.
struct ThisNode<'a>(&'a Arc<Backups>, Cell<Option<Finding>>);

impl Source for ThisNode<'_> {
    type Error = BackupJobError;

    async fn page(&self, _: usize, partition: u16, mut request: PageRequest) -> Result<Bytes, BackupJobError> {
        /// How long to look for a replica that continues, and the pause between two attempts. There are two at least.
        const RETRY_FOR: std::time::Duration = std::time::Duration::from_secs(60);
        const PAUSE: std::time::Duration = std::time::Duration::from_millis(500);
        let (began, mut is_first) = (tokio::time::Instant::now(), true);
        loop {
            let page = self.0.clone().find_page(PartitionId(partition), request.clone());
            // Without a result, this node is stopping.
            match self.0.control.spawn(rondo_host::task(page)).await.map_err(|_| BackupError::NotServing)? {
                Err(_) if is_first || began.elapsed() < RETRY_FOR => (request.source, is_first) = (None, false),
                page => return Ok(page?),
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn survey(&self, request: SurveyRequest) -> Result<Vec<Option<Surveyed>>, BackupJobError> {
        Ok(self.0.survey(request).await?)
    }

    async fn marks(&self, request: MarksRequest) -> Result<Option<Marks>, BackupJobError> {
        Ok(self.0.marks(request).await?)
    }

    async fn snapshot(&self, request: SnapshotRequest) -> Result<SnapshotAnswer, BackupJobError> {
        Ok(self.0.snapshot(request).await?)
    }

    fn found(&self, finding: Finding) {
        self.1.set(Some(finding));
    }

    async fn definitions(&self) -> Result<Definitions, BackupJobError> {
        Ok(self.0.definitions())
    }

    fn notice(&self, text: &str) {
        tracing::info!("{text}");
    }
}

/// What is set for a bucket is saved even if it equals the default, which may be another one at the time of a restore.
fn saved_properties(bucket: &Bucket, defaults: &Map<String, Value>) -> Map<String, Value> {
    let (all, BucketState { has_own_n, has_own_levels, .. }) = (properties(bucket), bucket.state);
    let is_set = |name: &str| match name {
        "n" => has_own_n,
        "r" | "w" => has_own_levels,
        "strict" => bucket.state.has_own_strict,
        _ => false,
    };
    let mut saved = BackupBucket::own_properties(&all, defaults);
    saved.extend(all.into_iter().filter(|(name, _)| is_set(name)));
    saved
}

fn properties(bucket: &Bucket) -> Map<String, Value> {
    serde_json::to_value(bucket).and_then(serde_json::from_value).expect("invariant: a bucket is a JSON object")
}

/// The last backups of a target, the newest one first. A folder that does not exist yet has none.
async fn listed(target: String) -> Result<Vec<ListedBackup>, BackupJobError> {
    let exists = |target: &str| target.contains("://") || std::path::Path::new(target).exists();
    let opened =
        spawn_blocking(move || contained_call("opening backups", || exists(&target).then(|| Target::open(&target))));
    let Some(target) = opened.await.map_err(std::io::Error::other)?? else { return Ok(Vec::new()) };
    let catalogue = Catalogue::read(Arc::new(target?)).await?;
    Ok(catalogue.backups().iter().rev().take(LISTED_MAX).map(|(name, state)| shown(name, state)).collect())
}

fn shown(name: &BackupName, state: &State) -> ListedBackup {
    let (state, manifest) = match state {
        State::Complete(manifest) => ("complete", Some(manifest)),
        State::Interrupted(_) => ("incomplete", None),
        State::Unreadable(_) => ("unreadable", None),
    };
    ListedBackup {
        name: name.to_string(),
        started: name.started().to_string(),
        state: state.into(),
        keys: manifest.map(|manifest| manifest.live().keys),
        stored_bytes: manifest.map(|manifest| manifest.stored_bytes()),
        lacks: manifest.and_then(|manifest| manifest.gaps.in_words()),
        transactions: manifest.and_then(|manifest| manifest.transactions),
    }
}
