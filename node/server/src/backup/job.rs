//! A backup that a node writes itself, to the target in its settings. A client cannot name another one: that would let it
//! write anywhere with the rights of the node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use rondo_api::backup::{BackupList, FinishedBackup, ListedBackup, Page, PageRequest, decode};
use rondo_backup::{BackupBucket, BackupName, BackupWriter, Catalogue, Plan, State, Target};
use rondo_coordinator::Bucket;
use rondo_host::spawn_blocking;
use rondo_ring::PartitionId;
use serde_json::{Map, Value};

use super::progress::AskedPartitions;
use super::{BackupError, Backups, Noted};
use crate::Service;
use crate::panics::{Panicked, contained_call};

/// After each page the backup rests for as long as the page took, so that clients do not wait. This is the longest rest.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// The number of backups that are listed.
const LISTED_MAX: usize = 100;

/// Why a node does not begin a backup, or has not completed it. A later backup continues an incomplete one.
#[derive(Debug, thiserror::Error)]
pub enum BackupJobError {
    /// The node has no `backup_target`.
    #[error("this node has no place for backups: set backup_target, or run `rondo backup DIR`")]
    NoTarget,
    /// The node writes a backup already.
    #[error("this node writes a backup already")]
    Running,
    /// The target has a backup whose name is not earlier than the present second.
    #[error("there is a backup {0} already: try again later, or correct the clock of this node")]
    TooEarly(BackupName),
    /// The owners of a partition do not send its rows.
    #[error(transparent)]
    Page(#[from] BackupError),
    /// An owner sends pages of another release, or this node is stopping.
    #[error("partition {0}: there is no page that this release can read")]
    NoPage(u16),
    /// The target cannot be read or written.
    #[error(transparent)]
    Target(#[from] rondo_backup::Error),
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
    fn begin_job(self: &Arc<Self>, by: String) -> Result<(), BackupJobError> {
        let target = self.parts.target.clone().ok_or(BackupJobError::NoTarget)?;
        let mut state = self.job.lock();
        if *state == JobState::Running {
            return Err(BackupJobError::Running);
        }
        let backups = self.clone();
        // Checksums and files take time, which the control thread does not have.
        std::thread::Builder::new().name("backup".into()).spawn(move || backups.run_job(&target, by))?;
        *state = JobState::Running;
        Ok(())
    }

    fn run_job(self: Arc<Self>, target: &str, by: String) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        // This includes the tasks that the client of S3 starts, because they run on this thread.
        let ended = contained_call("a backup", || runtime?.block_on(self.write(target, by)));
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

    async fn write(self: &Arc<Self>, target: &str, by: String) -> Result<(), BackupJobError> {
        let writer = self.writer(Arc::new(Target::create(target)?)).await?;
        for partition in writer.missing() {
            self.copy(&writer, partition).await?;
        }
        let manifest = writer.finish(self.own_properties(), Timestamp::now().strftime("%FT%TZ").to_string()).await?;
        let (name, started, live) = (manifest.name.to_string(), manifest.name.started().to_string(), manifest.live());
        let backup = FinishedBackup { name, target: target.into(), started, keys: live.keys, bytes: live.bytes };
        self.keep(Some(Noted { backup, by })).await;
        // The backup is complete, even if this node stops before the others know it.
        drop(self.control.spawn(rondo_host::task(self.clone().last())).await);
        Ok(())
    }

    /// Begins a backup that has all rows itself, or continues an interrupted one.
    async fn writer(&self, target: Arc<Target>) -> Result<BackupWriter, BackupJobError> {
        let cluster = self.parts.membership.now().founding.as_ref().map(|founding| founding.cluster);
        let cluster = format!("{:032x}", cluster.ok_or(BackupError::NotServing)?);
        let catalogue = Catalogue::read(target.clone()).await?;
        catalogue.check_place(&cluster)?;
        let plan = Plan { cluster, partitions: self.view()?.partitions().get(), builds_on: None };
        let (now, run) =
            (Timestamp::now(), getrandom::u64().map_err(|error| std::io::Error::other(error.to_string()))?);
        if let Some(name) = catalogue.to_continue(&plan, now) {
            return Ok(BackupWriter::resume(target, name.clone(), plan, run).await?);
        }
        let name = BackupName::of(now);
        if let Some(last) = catalogue.backups().keys().next_back().filter(|last| **last >= name) {
            return Err(BackupJobError::TooEarly(last.clone()));
        }
        BackupWriter::begin(target, name.clone(), plan, run).await?.ok_or(BackupJobError::TooEarly(name))
    }

    async fn copy(self: &Arc<Self>, writer: &BackupWriter, partition: u16) -> Result<(), BackupJobError> {
        let mut rows = writer.partition(partition).await?;
        let mut wanted = Some(PageRequest::default());
        while let Some(request) = wanted {
            let began = Instant::now();
            let asked = self.control.spawn(rondo_host::task(self.clone().page(PartitionId(partition), request))).await;
            let page = asked.ok().transpose()?.and_then(|bytes| decode::<Page>(&bytes));
            let page = page.ok_or(BackupJobError::NoPage(partition))?;
            let next = |after| PageRequest { source: Some(page.source), after, ..PageRequest::default() };
            wanted = page.next.clone().map(next);
            rows.add(page).await?;
            tokio::time::sleep(began.elapsed().min(PAUSE_MAX)).await;
        }
        Ok(writer.complete(rows).await?)
    }

    fn own_properties(&self) -> BTreeMap<String, BackupBucket> {
        let defaults = properties(&self.parts.buckets.defaults());
        let own = |(name, bucket): (String, Arc<Bucket>)| {
            let properties = BackupBucket::own_properties(&properties(&bucket), &defaults);
            (!properties.is_empty()).then(|| (name, BackupBucket { properties, ..BackupBucket::default() }))
        };
        self.parts.buckets.all().into_iter().filter_map(own).collect()
    }

    async fn list(self: Arc<Self>) -> BackupList {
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
        State::Whole(manifest) => ("complete", Some(manifest)),
        State::Interrupted(_) => ("incomplete", None),
        State::Unreadable(_) => ("unreadable", None),
    };
    ListedBackup {
        name: name.to_string(),
        started: name.started().to_string(),
        state: state.into(),
        keys: manifest.map(|manifest| manifest.live().keys),
        stored_bytes: manifest.map(|manifest| manifest.stored_bytes()),
    }
}

impl Service {
    /// Begins a backup to this node's `backup_target`. `by` names who asked, for the event history.
    pub fn begin_backup(&self, by: String) -> Result<(), BackupJobError> {
        self.shared.backups.begin_job(by)
    }

    /// The backups in this node's `backup_target`, and the state of the last one that it has begun.
    pub async fn backups(&self) -> BackupList {
        self.shared.backups.clone().list().await
    }
}
