//! Lets a node write a backup itself, as an alternative to `rondo backup`, and lists the stored backups.
//!
//! A client starts the job through the HTTP API. It runs the same `rondo_backup::copy` as the command line, on a thread
//! of its own, with [`LocalSource`] in place of HTTP requests. The backup always goes to the `backup_target` in the
//! node's settings. A client cannot name another target, because it could then write anywhere with the node's
//! permissions.
//!
//! `copy` does the actual work: it reads every partition from its replicas, page by page, and stores the pages in the
//! target, which is a folder or an S3 bucket. This file starts it, serves its requests, and records the result.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_api::backup::{
    BackupList, Definitions, Finding, ListedBackup, LiveCount, Marks, MarksRequest, PageRequest, PartitionSurvey,
    SnapshotAnswer, SnapshotRequest, SurveyRequest,
};
use rondo_backup::{BackupBucket, BackupName, CopyOptions, Source, State, StoredBackups, Target, Verifier, copy};
use rondo_coordinator::{Bucket, BucketState};
use rondo_host::spawn_blocking;
use rondo_ring::PartitionId;
use serde_json::{Map, Value};

use super::last::LastBackupRecord;
use super::progress::RequestedPartitions;
use super::survey::has_surveys;
use super::{BackupError, Backups};
use crate::base::panics::{Panicked, contained_call};

/// The number of backups that are listed.
const LISTED_MAX: usize = 100;
/// How long a job keeps looking for a replica that sends a page. It makes at least two attempts.
const RETRY_FOR: Duration = Duration::from_secs(60);
/// The pause between two such attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A backup that a client has asked for.
#[derive(Debug)]
pub struct BackupJob {
    /// Who has asked, for the event history.
    pub by: String,
    /// Whether a backup that is not *consistent*, which means that it may contain half of a transaction, is a failure.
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

// `Backups` is this node's part in all backups. Of its fields, `parts` has the settings and the node's other
// components, `job` is the `JobState`, and `control` is the runtime of the control thread. The connections to other
// nodes belong to that thread, so work that needs them is spawned there.
impl Backups {
    /// Begins a backup to this node's `backup_target`, and returns without waiting for it. `list` shows the outcome.
    pub fn begin_job(self: &Arc<Self>, job: BackupJob) -> Result<(), BackupJobError> {
        let target = self.parts.target.clone().ok_or(BackupJobError::NoTarget)?;

        let mut state = self.job.lock();
        if *state == JobState::Running {
            return Err(BackupJobError::Running);
        }

        // Checksums and file I/O would hold up the control thread.
        let backups = self.clone();
        std::thread::Builder::new().name("backup".into()).spawn(move || backups.run_job(&target, job))?;

        *state = JobState::Running;
        Ok(())
    }

    fn run_job(self: Arc<Self>, target: &str, job: BackupJob) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();

        // A panic ends only the backup. This includes the tasks that the S3 client starts, because they run on this
        // thread.
        let result = contained_call("a backup", || runtime?.block_on(self.write_backup(target, job)));
        let result = result.unwrap_or_else(|panicked| Err(panicked.into()));

        // `requested` has the partitions that the backup has asked for, from which its progress is shown.
        *self.requested.lock() = RequestedPartitions::default();
        *self.job.lock() = match result {
            Ok(()) => JobState::Idle,
            Err(error) => {
                tracing::warn!(%error, "the backup is incomplete");
                JobState::Failed(error.to_string())
            }
        };
    }

    async fn write_backup(self: &Arc<Self>, target: &str, job: BackupJob) -> Result<(), BackupJobError> {
        let BackupJob { by, must_be_consistent } = job;

        let options = self.copy_options().await?;
        // The verifier checks the earlier backups in the target. `drop` ignores its progress reports.
        let mut verifier = Verifier::new(Arc::new(Target::create(target)?), drop);
        let source = LocalSource { backups: self, finding: Cell::default() };
        // This writes the whole backup. The manifest describes it, including its `gaps`: what it lacks because regions
        // were out of reach.
        let manifest = copy(&source, &mut verifier, options).await?;

        for sentence in manifest.transactions_sentence().iter() {
            tracing::info!("{sentence}");
        }
        if let Some(warning) = manifest.warning() {
            // A backup that lacks whole buckets is stored, but is not recorded as the last complete one.
            if manifest.gaps.lacks_buckets() {
                return Err(BackupJobError::LacksBuckets(warning));
            }
            tracing::warn!("{warning}");
        }

        // Record this backup as the last complete one. That clears the *finding*: a problem with the stored backups,
        // which the health check shows. So if `copy` has found such a problem, it must be reported after the record.
        let is_inconsistent = manifest.may_split_transactions();
        self.store_if_newer(LastBackupRecord {
            backup: manifest.to_finished_backup(target.into()),
            by,
            is_inconsistent,
        })
        .await;
        if let Some(finding) = source.finding.get() {
            self.report(finding).await;
        }

        // Send the record to the other members. The backup is complete even if this node stops before that.
        self.exchange_last_on_control_thread().await;

        if must_be_consistent && is_inconsistent {
            return Err(BackupJobError::Inconsistent(manifest.name));
        }
        Ok(())
    }

    async fn copy_options(&self) -> Result<CopyOptions, BackupJobError> {
        let cluster = self.parts.membership.now().bootstrap_record.as_ref().map(|record| record.cluster);
        let encrypt_to = self.parts.encrypt_to.as_deref().map(str::parse).transpose();

        Ok(CopyOptions {
            cluster: format!("{:032x}", cluster.ok_or(BackupError::NotServing)?),
            partitions: self.view()?.partitions().get(),
            // Whether the cluster version allows `LocalSource::survey`.
            supports_surveys: has_surveys(&*self.view()?),
            size: self.estimate_size().await,
            encrypt_to: encrypt_to.map_err(BackupJobError::Recipients)?,
            ..CopyOptions::default()
        })
    }

    /// Estimates the keys and bytes in the cluster. `None` if the count is incomplete.
    async fn estimate_size(&self) -> Option<LiveCount> {
        let counter = self.parts.usage.clone();
        let counting = self.control.spawn(rondo_host::task(async move { counter.of_cluster().await }));
        let usage = counting.await.ok()??;
        if usage.is_incomplete {
            return None;
        }

        let mut total = LiveCount::default();
        for bucket in usage.buckets.values() {
            total.add(LiveCount { keys: bucket.keys, bytes: bucket.bytes });
        }
        Some(total)
    }

    /// What a backup stores besides the rows, such as bucket properties and access tokens. `rondo backup` asks for this
    /// too.
    pub fn definitions(&self) -> Definitions {
        let defaults = properties(&self.parts.buckets.defaults());
        let tokens = self.parts.access.all().iter().map(|sender| sender.saved()).collect();
        let gaps = self.view().ok().and_then(|view| self.gaps(&view));

        let mut buckets = BTreeMap::new();
        for (name, bucket) in self.parts.buckets.all() {
            let saved = saved_properties(&bucket, &defaults);
            if !saved.is_empty() {
                buckets.insert(name, saved);
            }
        }

        // The number of disaster recoveries that the cluster has been through.
        let recoveries = self.view().map_or(0, |view| view.topology().epoch().recovery());
        Definitions { buckets, tokens: Some(tokens), gaps, recoveries }
    }

    /// The backups in this node's `backup_target`, and the state of the last one that it has begun.
    pub async fn list(&self) -> BackupList {
        let target = self.parts.target.clone();
        let state = self.job.lock().clone();

        let listed = match &target {
            Some(target) => list_backups(target.clone()).await.map_err(|error| error.to_string()),
            None => Ok(Vec::new()),
        };

        let running = state == JobState::Running;
        let failure = match state {
            JobState::Failed(why) => Some(why),
            JobState::Idle | JobState::Running => listed.as_ref().err().cloned(),
        };
        BackupList { target, running, failure, backups: listed.unwrap_or_default() }
    }
}

/// Serves the requests that `copy` makes of the cluster, by calling this node's `Backups`.
struct LocalSource<'a> {
    backups: &'a Arc<Backups>,
    /// A problem that `copy` has found with the stored backups, for this node's health check.
    finding: Cell<Option<Finding>>,
}

impl Source for LocalSource<'_> {
    type Error = BackupJobError;

    /// Returns a page of a partition's rows, with retries. `copy` reads several partitions at the same time, and the
    /// unused parameter says which of these concurrent readers is asking.
    async fn page(&self, _: usize, partition: u16, mut request: PageRequest) -> Result<Bytes, BackupJobError> {
        let began = tokio::time::Instant::now();
        let mut is_first_attempt = true;

        loop {
            let finding_page = self.backups.clone().find_page(PartitionId(partition), request.clone());
            let attempt = self.backups.control.spawn(rondo_host::task(finding_page));
            // Without a result, this node is stopping.
            let result = attempt.await.map_err(|_| BackupError::NotServing)?;

            match result {
                Ok(page) => return Ok(page),
                Err(error) if !is_first_attempt && began.elapsed() >= RETRY_FOR => return Err(error.into()),
                Err(_) => {}
            }

            // Let any replica continue, not only the one that has sent the previous page.
            request.source = None;
            is_first_attempt = false;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Makes replicas fetch what the other replicas have, in many partitions at once, before their pages are read.
    async fn survey(&self, request: SurveyRequest) -> Result<Vec<Option<PartitionSurvey>>, BackupJobError> {
        Ok(self.backups.survey(request).await?)
    }

    /// Collects what the members have seen of transactions, which shows whether the backup is consistent.
    async fn marks(&self, request: MarksRequest) -> Result<Option<Marks>, BackupJobError> {
        Ok(self.backups.marks(request).await?)
    }

    /// Serves a request about the snapshot: the state of all linearizable buckets while no transaction is half done.
    async fn snapshot(&self, request: SnapshotRequest) -> Result<SnapshotAnswer, BackupJobError> {
        Ok(self.backups.snapshot(request).await?)
    }

    fn found(&self, finding: Finding) {
        self.finding.set(Some(finding));
    }

    async fn definitions(&self) -> Result<Definitions, BackupJobError> {
        Ok(self.backups.definitions())
    }

    fn notice(&self, text: &str) {
        tracing::info!("{text}");
    }
}

/// The properties of a bucket that a backup stores: those that differ from the defaults, and those that were set
/// explicitly. An explicit one is stored even if it equals the default, because the default may differ at a restore.
fn saved_properties(bucket: &Bucket, defaults: &Map<String, Value>) -> Map<String, Value> {
    let all = properties(bucket);
    let mut saved = BackupBucket::own_properties(&all, defaults);

    saved.extend(all.into_iter().filter(|(name, _)| is_set_explicitly(&bucket.state, name)));
    saved
}

fn is_set_explicitly(state: &BucketState, property: &str) -> bool {
    match property {
        "n" => state.has_own_n,
        "r" | "w" => state.has_own_levels,
        "strict" => state.has_own_strict,
        _ => false,
    }
}

fn properties(bucket: &Bucket) -> Map<String, Value> {
    serde_json::to_value(bucket).and_then(serde_json::from_value).expect("invariant: a bucket is a JSON object")
}

/// The latest backups in a target, newest first. A folder that does not exist yet has none.
async fn list_backups(target: String) -> Result<Vec<ListedBackup>, BackupJobError> {
    let opening = spawn_blocking(move || contained_call("opening backups", || open_if_exists(&target)));
    let opened = opening.await.map_err(std::io::Error::other)??;
    let Some(target) = opened? else { return Ok(Vec::new()) };

    // This is the list of the backups in the target, not the cluster's catalogue.
    let catalogue = StoredBackups::read(Arc::new(target)).await?;
    let latest = catalogue.backups().iter().rev().take(LISTED_MAX);
    Ok(latest.map(|(name, state)| list_entry(name, state)).collect())
}

fn open_if_exists(target: &str) -> Result<Option<Target>, rondo_backup::Error> {
    let is_url = target.contains("://");
    if !is_url && !std::path::Path::new(target).exists() {
        return Ok(None);
    }
    Target::open(target).map(Some)
}

fn list_entry(name: &BackupName, state: &State) -> ListedBackup {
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
