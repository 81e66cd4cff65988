//! Backups (docs/decisions/0037-backups.md): any node passes a request for a page on to a replica of the partition,
//! which sends its rows. Every node notes the last complete backup.

mod check;
mod gaps;
mod hold;
mod job;
pub(crate) mod last;
pub(crate) mod marks;
mod progress;
pub(crate) mod snapshot;
pub(crate) mod source;
mod survey;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_api::backup::{Finding, Hold, PageRequest, decode, encode};
use rondo_api::reports::BackupShare;
use rondo_metrics::Metrics;
use rondo_ring::{Liveness, NodeId, PartitionId, View};
use rondo_storage::store::{DataDirectory, Store};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::background::anti_entropy::AntiEntropy;
use crate::background::regions::RegionWatch;
use crate::background::usage::UsageCounter;
use crate::base::events::EventLog;
use crate::catalogue::access::AccessTokens;
use crate::catalogue::buckets::Buckets;
use crate::control::{ControlMessage, PeerControl, RawPayload};
use crate::membership::Membership;
use crate::time::Clock;
use hold::Holds;
use job::JobState;
pub use job::{BackupJob, BackupJobError};
use last::{Last, Noted};
use progress::AskedPartitions;
use snapshot::{Snapshots, Step};
use source::HintCursor;

/// The record of the last complete backup in the data directory.
pub(crate) const FILE: &str = "backup.json";
/// How long the source of a partition's first page may be silent. It may have to fetch much from the other replicas before, and
/// earlier releases do not report that they are at work.
const FIRST_PAGE_LIMIT: Duration = Duration::from_secs(120);
/// The same for a further page, which may have to be read from disk.
const PAGE_LIMIT: Duration = Duration::from_secs(30);
/// The longest work on one page or survey. What the node has fetched stays, so another attempt needs less time.
const WORK_MAX: Duration = Duration::from_secs(3_600);
/// Maximum number of pages that a node reads at the same time. A backup asks for two.
const PAGES_MAX: usize = 8;
/// How often work on a page or a survey checks whether the disk hangs.
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Time limit for other answers.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// Why there is no page. The backup can go on later, or with another replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum BackupError {
    /// This node does not serve requests yet.
    #[error("this node does not serve requests yet")]
    NotServing,
    /// The cluster has fewer partitions.
    #[error("the partitions are 0 to {last}")]
    NoSuchPartition {
        /// The last partition.
        last: u16,
    },
    /// The replicas that answer may lack writes that a majority has acknowledged.
    #[error(
        "partition {partition} cannot be copied completely: for buckets with N={n}, {needed} of its replicas must \
         respond, and {} do not: start or replace them",
        missing.join(", ")
    )]
    TooFewReplicas {
        /// The partition.
        partition: u16,
        /// N of the buckets that are affected.
        n: u8,
        /// How many of their replicas must answer.
        needed: usize,
        /// The names of the replicas that do not.
        missing: Vec<String>,
    },
    /// A replica cannot send rows at the moment.
    #[error("partition {partition}: {node} {why}")]
    Interrupted {
        /// The partition.
        partition: u16,
        /// Name of the replica.
        node: String,
        /// What happened, as the rest of a sentence.
        why: String,
    },
    /// Too few replicas still hold the snapshot that a request names.
    #[error("too few members still hold the snapshot")]
    SnapshotLost,
}

/// The control message for backups. It is sent with a time limit that suits the request.
pub(crate) struct BackupMessage;

impl ControlMessage for BackupMessage {
    const TAG: u8 = 11;
    type Request = Question;
    /// The type depends on the request.
    type Response = RawPayload;
}

/// A question about backups. These types are the wire format (postcard).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    /// Asks a replica for a page of its rows. The answer is a `Result<Bytes, BackupError>` with a
    /// [`Page`](rondo_api::backup::Page).
    Page(PartitionId, PageRequest),
    /// Asks for the hints of a partition. The answer is an `Option<HintedRows>`.
    Hints(PartitionId, Option<HintCursor>),
    /// Tells the last complete backup, and asks for it. The answer is an `Option<Noted>`.
    Last(Option<Noted>),
    /// Asks a replica to catch up in these partitions. The answer is a `Vec<Option<Surveyed>>`. Since cluster version 8.
    Survey(Vec<PartitionId>),
    /// Asks for the hints of several partitions. The cursor is in the first one. The answer is an `Option<(usize, HintedRows)>`,
    /// with the number of partitions that are done. Since cluster version 8.
    ManyHints(Vec<PartitionId>, Option<HintCursor>),
    /// Like `Page`, without the members of these regions. Since cluster version 9.
    PageWithout(PartitionId, PageRequest, Vec<String>),
    /// Like `Survey`, without the members of these regions. Since cluster version 9.
    SurveyWithout(Vec<PartitionId>, Vec<String>),
    /// Changes a hold, and asks for the mark. The answer is an `Option<OwnMark>`. Since cluster version 9.
    Mark(Hold),
    /// Asks for the holds in force. The answer is a `Vec<(u64, Duration)>` with the time that each has left. Since cluster version 9.
    Holds,
    /// Like `Last`, but the answer is an `Option<Last>`. Since cluster version 10.
    LastWithConsistency(Option<Last>),
    /// Asks for a step of the snapshot with this id. The answer is an `Option<Standing>`. Since release 0.5.0, like
    /// those below.
    Snapshot(u64, Step),
    /// Like `PageWithout`, with the registers of the snapshot with this id.
    PageOfSnapshot(PartitionId, PageRequest, Vec<String>, u64),
    /// Asks for rows of the snapshot with this id. The answer is an `Option<Differing>`.
    SnapshotRows(u64, Vec<snapshot::rows::Wanted>),
}

impl Question {
    fn may_take_long(&self) -> bool {
        match self {
            Self::Page(..)
            | Self::PageWithout(..)
            | Self::PageOfSnapshot(..)
            | Self::Survey(_)
            | Self::SurveyWithout(..)
            | Self::Hints(..)
            | Self::ManyHints(..)
            | Self::SnapshotRows(..) => true,
            Self::Last(_) | Self::LastWithConsistency(_) | Self::Mark(_) | Self::Holds | Self::Snapshot(..) => false,
        }
    }
}

/// The part of this node in the cluster's backups.
pub struct Backups {
    parts: BackupParts,
    /// The runtime of the control thread, to which the connections belong.
    control: Handle,
    last: Mutex<Option<Last>>,
    /// Limits the pages that this node reads at the same time.
    pages: Semaphore,
    /// What a running backup has asked this node for.
    asked: Mutex<AskedPartitions>,
    /// The backup that this node writes itself.
    job: Mutex<JobState>,
    /// What a backup or a restore has told this node since the last backup.
    finding: Mutex<Option<Finding>>,
    /// The backups for which transactions wait.
    holds: Arc<Holds>,
    /// This node's parts of snapshots.
    snapshots: Mutex<Snapshots>,
}

/// The components that [`Backups`] needs.
pub(crate) struct BackupParts {
    /// Keeps the note of the last backup.
    pub(crate) directory: Arc<DataDirectory>,
    /// The local store.
    pub(crate) store: Arc<Store>,
    /// Bucket properties, for their N.
    pub(crate) buckets: Arc<Buckets>,
    /// The cluster membership.
    pub(crate) membership: Membership,
    /// Fetches what other replicas have.
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    /// Connections to the other nodes.
    pub(crate) peers: Arc<PeerControl>,
    /// Tells which regions answer, and which buckets they have.
    pub(crate) regions: Arc<RegionWatch>,
    /// Tells how much there is to copy.
    pub(crate) usage: Arc<UsageCounter>,
    /// The event history.
    pub(crate) history: EventLog,
    /// The monotonic clock.
    pub(crate) clock: Clock,
    /// Where this node writes backups itself.
    pub(crate) target: Option<String>,
    /// The public keys to which it encrypts them.
    pub(crate) encrypt_to: Option<String>,
    /// The access tokens.
    pub(crate) access: Arc<AccessTokens>,
    /// The longest time without a backup. Zero if none is needed.
    pub(crate) age_max: Duration,
}

impl Backups {
    /// Must be called on the control thread.
    pub(crate) fn new(parts: BackupParts, metrics: &Metrics) -> Arc<Self> {
        let last = parts.directory.get_record(FILE).unwrap_or_else(|error| {
            tracing::warn!(%error, "this node has no record of the last backup; it will learn it from the other \
                members");
            None
        });
        let last = Mutex::new(last);
        let pages = Semaphore::new(PAGES_MAX);
        let (asked, job, holds) = (Mutex::default(), Mutex::default(), Holds::new(parts.clock, metrics));
        let backups = Arc::new(Self {
            parts,
            control: Handle::current(),
            last,
            pages,
            asked,
            job,
            finding: Mutex::default(),
            holds,
            snapshots: Mutex::default(),
        });
        let read = backups.clone();
        let help = "When the last complete backup began, since 1970; 0 if there is none";
        let unit = Some(prometheus_client::registry::Unit::Seconds);
        metrics.register_gauge("last_backup_timestamp", help, unit, move || read.last_seconds());
        backups
    }

    fn last_seconds(&self) -> f64 {
        let began = |noted: &Last| noted.backup.started_seconds();
        self.last.lock().as_ref().and_then(began).unwrap_or_default() as f64
    }

    /// The part of a running backup that goes through this node.
    pub(crate) fn share(&self) -> Option<BackupShare> {
        self.asked.lock().share(self.parts.clock.now())
    }

    /// Whether a page or a survey that has taken this long is still worth waiting for. It waits only for this node's disk, and for
    /// transfers that time out when they make no progress.
    pub fn is_at_work(&self, waited: Duration) -> bool {
        waited < WORK_MAX && self.view().is_ok_and(|view| !view.is_stuck(view.this()))
    }

    /// The same for the question of another node. Some questions must be answered promptly or not at all.
    pub(crate) fn is_at_work_on(&self, question: &[u8], waited: Duration) -> bool {
        decode(question).is_some_and(|question: Question| question.may_take_long()) && self.is_at_work(waited)
    }

    /// Gives up work that needs this node's disk once that hangs, so that the backup turns to another replica.
    async fn unless_disk_hangs<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let until_hung = async {
            while !self.parts.membership.health.verdict().has_hung_disk() {
                tokio::time::sleep(DISK_CHECK_INTERVAL).await;
            }
        };

        tokio::select! {
            biased;
            () = until_hung => None,
            result = work => Some(result),
        }
    }

    fn view(&self) -> Result<Arc<View>, BackupError> {
        self.parts.membership.now().view.clone().ok_or(BackupError::NotServing)
    }

    /// Returns a page from the replica that the request names, or from the first one that can send it.
    async fn find_page(
        self: Arc<Self>,
        partition: PartitionId,
        mut request: PageRequest,
    ) -> Result<Bytes, BackupError> {
        let view = self.view()?;
        let last = view.partitions().get() - 1;
        if partition.0 > last {
            return Err(BackupError::NoSuchPartition { last });
        }
        self.asked.lock().note(partition, self.parts.clock.now());
        let sources = self.sources(&view, partition, &request.without);
        // The replica may have gone since the survey.
        request.source = request.source.filter(|source| sources.contains(&NodeId(*source)));
        if let Some(source) = request.source {
            match self.page_of(&view, NodeId(source), partition, request.clone()).await {
                Err(BackupError::SnapshotLost) => request.source = None,
                page => return page,
            }
        }
        match self.first_page_of(&view, &sources, partition, &request).await {
            // The backup goes on, and learns from the page that it may not be consistent.
            Err(BackupError::SnapshotLost) => {
                self.first_page_of(&view, &sources, partition, &PageRequest { snapshot: None, ..request }).await
            }
            page => page,
        }
    }

    /// Returns the page of the first replica that can send it.
    async fn first_page_of(
        self: &Arc<Self>,
        view: &View,
        sources: &[NodeId],
        partition: PartitionId,
        request: &PageRequest,
    ) -> Result<Bytes, BackupError> {
        let mut failure = None;
        for &source in sources {
            match self.page_of(view, source, partition, request.clone()).await {
                Ok(page) => return Ok(page),
                Err(BackupError::SnapshotLost) => failure = Some(BackupError::SnapshotLost),
                // The first one knows best.
                Err(error) => drop(failure.get_or_insert(error)),
            }
        }
        Err(failure.unwrap_or_else(|| self.too_few(view, partition, self.parts.buckets.n_min(), &[])))
    }

    /// The live replicas that have the rows of every bucket, `without` some regions. This node comes first, then its region:
    /// a replica in another one may not reach all the regions that this node does.
    fn sources(&self, view: &View, partition: PartitionId, without: &[String]) -> Vec<NodeId> {
        let replicas = gaps::common_replicas(view, partition, &self.parts.buckets.in_force(), without).into_iter();
        let mut live: Vec<NodeId> = replicas.filter(|&replica| view.liveness(replica) != Liveness::Down).collect();
        let is_abroad = |replica| view.region(replica) != view.region(view.this());
        live.sort_by_key(|&replica| (replica != view.this(), view.liveness(replica), is_abroad(replica)));
        live
    }

    async fn page_of(
        self: &Arc<Self>,
        view: &View,
        source: NodeId,
        partition: PartitionId,
        request: PageRequest,
    ) -> Result<Bytes, BackupError> {
        if source == view.this() {
            return self.own_page(partition, request).await;
        }
        let limit = if request.source.is_none() { FIRST_PAGE_LIMIT } else { PAGE_LIMIT };
        let question = match (request.without.clone(), request.snapshot) {
            (without, Some(id)) => Question::PageOfSnapshot(partition, request, without, id),
            (without, None) if without.is_empty() => Question::Page(partition, request),
            (without, None) => Question::PageWithout(partition, request, without),
        };
        let answer = self.ask(source, &question, limit).await;
        answer.unwrap_or_else(|| Err(interrupted(view, partition, source, "is not responding")))
    }

    async fn ask<T: DeserializeOwned>(&self, node: NodeId, question: &Question, limit: Duration) -> Option<T> {
        decode(&self.parts.peers.send_within::<BackupMessage>(node, question, limit).await?)
    }

    /// Answers a question of another node.
    pub(crate) async fn answer(self: &Arc<Self>, question: Question) -> Vec<u8> {
        let backups = self.clone();
        // A page may need the connections of the control thread.
        let answering = self.control.spawn(rondo_host::task(async move {
            match question {
                Question::Page(partition, request) => encode(&backups.own_page(partition, request).await),
                Question::Hints(partition, from) => {
                    encode(&backups.own_hints(vec![partition], from).await.map(|(_, page)| page))
                }
                Question::ManyHints(partitions, from) => encode(&backups.own_hints(partitions, from).await),
                Question::Survey(partitions) => encode(&backups.own_survey(partitions, &[]).await.unwrap_or_default()),
                Question::PageWithout(partition, request, without) => {
                    encode(&backups.own_page(partition, PageRequest { without, ..request }).await)
                }
                Question::SurveyWithout(partitions, without) => {
                    encode(&backups.own_survey(partitions, &without).await.unwrap_or_default())
                }
                Question::Mark(hold) => encode(&backups.own_mark(hold).await),
                Question::Holds => encode(&backups.holds.remaining()),
                Question::Last(noted) => {
                    encode(&backups.answer_last(noted.map(Last::from)).await.map(Last::into_noted))
                }
                Question::LastWithConsistency(noted) => encode(&backups.answer_last(noted).await),
                Question::Snapshot(id, step) => encode(&backups.own_step(id, step).await),
                Question::PageOfSnapshot(partition, request, without, id) => {
                    encode(&backups.own_page(partition, PageRequest { without, snapshot: Some(id), ..request }).await)
                }
                Question::SnapshotRows(id, wanted) => encode(&backups.own_snapshot_rows(id, wanted).await),
            }
        }));
        answering.await.unwrap_or_default()
    }

    /// Returns a page of a partition for a backup, encoded. Every write that a majority of the replicas acknowledged
    /// before the first request for the partition is in one of its pages.
    pub async fn page(self: &Arc<Self>, partition: PartitionId, request: PageRequest) -> Result<Bytes, BackupError> {
        let page = self.control.spawn(rondo_host::task(self.clone().find_page(partition, request)));
        page.await.expect("invariant: a page is neither cancelled nor does it panic")
    }
}

/// The other members, without those that are down.
fn others(view: &View) -> Vec<NodeId> {
    let members = view.topology().members().iter().map(|member| member.id);
    members.filter(|&node| node != view.this() && view.liveness(node) != Liveness::Down).collect()
}

pub(crate) fn name_of(view: &View, node: NodeId) -> String {
    view.topology().member(node).map_or_else(|| node.to_string(), |member| member.name.clone())
}

fn interrupted(view: &View, partition: PartitionId, node: NodeId, why: &str) -> BackupError {
    BackupError::Interrupted { partition: partition.0, node: name_of(view, node), why: why.into() }
}
