//! The cluster's side of a backup (docs/internals/backups.md#taking-a-backup).
//!
//! `rondo backup`, or a node itself (`backup/job.rs`), copies each partition in *pages* of rows. It may ask any node:
//!
//! 1. It asks n1 for the first page of partition 7. n1 chooses a replica as the *source*, say n2 (`find_page`).
//! 2. n2 *catches up*: it fetches the other replicas' rows and the hints that members keep for them. It then has every
//!    write that a majority has acknowledged, and returns the page.
//! 3. The requests for further pages name n2 as their `source`, so that no replica has to catch up again.
//!
//! This file chooses the sources, and defines and dispatches the requests between nodes. Each `own_…` method is in a
//! submodule, and serves one of them from this node's data. The requests use these terms:
//!
//! - A *survey* makes a source catch up in many partitions at once.
//! - `without` lists the regions that are out of reach. Their members are not asked.
//! - A *snapshot* is the state of the linearizable buckets at a moment when no transaction is half done.
//! - A *hold* makes new transactions wait. A member's *mark* is a number that changes if a transaction writes there.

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
use hold::TransactionHolds;
use job::JobState;
pub use job::{BackupJob, BackupJobError};
use last::{LastBackupRecord, LegacyLastBackup};
use progress::RequestedPartitions;
use snapshot::{SnapshotStep, Snapshots};
use source::HintCursor;

/// The record of the last complete backup in the data directory.
pub(crate) const FILE: &str = "backup.json";
/// How long the source of a partition's first page may be silent. It may first have to fetch much from the other
/// replicas, and earlier releases do not report that they are still working.
const FIRST_PAGE_LIMIT: Duration = Duration::from_secs(120);
/// How long the source of a later page may be silent. The page may have to be read from disk.
const PAGE_LIMIT: Duration = Duration::from_secs(30);
/// The longest time that a node works on one page or survey. It keeps the rows that it has fetched, so another attempt
/// needs less time.
const WORK_MAX: Duration = Duration::from_secs(3_600);
/// Maximum number of pages that a node reads at the same time. A backup asks for two.
const PAGES_MAX: usize = 8;
/// How often work on a page or a survey checks whether the disk hangs.
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Time limit for the requests between nodes that transfer no rows.
const RESPONSE_LIMIT: Duration = Duration::from_secs(2);

/// Why a node cannot serve a request of a backup. The backup can continue later, or with another replica.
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
    type Request = BackupRequest;
    /// The type depends on the request.
    type Response = RawPayload;
}

/// A request that one node sends another about backups. It is encoded with postcard, so the order of the variants is
/// part of the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum BackupRequest {
    /// Asks a replica for a page of its rows. The response is a `Result<Bytes, BackupError>` with a
    /// [`Page`](rondo_api::backup::Page).
    Page(PartitionId, PageRequest),
    /// Asks for the hints of a partition. The response is an `Option<HintedRows>`.
    Hints(PartitionId, Option<HintCursor>),
    /// Sends the sender's record of the last complete backup, and asks for the receiver's. The response is an
    /// `Option<LegacyLastBackup>`. Used below cluster version 10.
    Last(Option<LegacyLastBackup>),
    /// Asks a replica to catch up in these partitions. The response is a `Vec<Option<PartitionSurvey>>`. Since cluster
    /// version 8.
    Survey(Vec<PartitionId>),
    /// Asks for the hints of several partitions. The cursor is in the first one. The response is an
    /// `Option<(usize, HintedRows)>`, with the number of partitions that are done. Since cluster version 8.
    ManyHints(Vec<PartitionId>, Option<HintCursor>),
    /// Like `Page`, without the members of these regions. Since cluster version 9.
    PageWithout(PartitionId, PageRequest, Vec<String>),
    /// Like `Survey`, without the members of these regions. Since cluster version 9.
    SurveyWithout(Vec<PartitionId>, Vec<String>),
    /// Changes a hold on transactions, and asks what the receiver has seen of transactions. The response is an
    /// `Option<OwnMark>`. Since cluster version 9.
    Mark(Hold),
    /// Asks for the holds in force. The response is a `Vec<(u64, Duration)>` with the time that each has left. Since
    /// cluster version 9.
    Holds,
    /// Like `Last`, but both records also say whether the backup is consistent. Since cluster version 10.
    LastWithConsistency(Option<LastBackupRecord>),
    /// Asks for a step of the snapshot with this id. The response is an `Option<TransactionActivity>`. This variant and
    /// those below exist since release 0.5.0.
    Snapshot(u64, SnapshotStep),
    /// Like `PageWithout`, with the registers of the snapshot with this id.
    PageOfSnapshot(PartitionId, PageRequest, Vec<String>, u64),
    /// Asks for rows of the snapshot with this id. The response is an `Option<DifferingRows>`.
    SnapshotRows(u64, Vec<snapshot::rows::WantedRow>),
}

impl BackupRequest {
    /// Whether the receiver may need long to respond. It must respond to the other requests promptly or not at all.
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

/// This node's part in the cluster's backups.
pub struct Backups {
    parts: BackupParts,
    /// The runtime of the control thread, to which the connections belong.
    control: Handle,
    /// The last complete backup that this node knows of.
    last: Mutex<Option<LastBackupRecord>>,
    /// Limits the pages that this node reads at the same time.
    pages: Semaphore,
    /// What a running backup has asked this node for.
    requested: Mutex<RequestedPartitions>,
    /// The backup that this node writes itself.
    job: Mutex<JobState>,
    /// A problem that a backup or a restore has reported to this node since the last backup.
    finding: Mutex<Option<Finding>>,
    /// The backups for which transactions wait.
    holds: Arc<TransactionHolds>,
    /// This node's parts of snapshots.
    snapshots: Mutex<Snapshots>,
}

/// The components that [`Backups`] needs.
pub(crate) struct BackupParts {
    /// Stores the record of the last backup.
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
        let holds = TransactionHolds::new(parts.clock, metrics);

        let backups = Arc::new(Self {
            parts,
            control: Handle::current(),
            last: Mutex::new(last),
            pages: Semaphore::new(PAGES_MAX),
            requested: Mutex::default(),
            job: Mutex::default(),
            finding: Mutex::default(),
            holds,
            snapshots: Mutex::default(),
        });

        let for_gauge = backups.clone();
        let help = "When the last complete backup began, since 1970; 0 if there is none";
        let unit = Some(prometheus_client::registry::Unit::Seconds);
        metrics.register_gauge("last_backup_timestamp", help, unit, move || for_gauge.last_started_seconds());

        backups
    }

    /// When the last complete backup began, in seconds since 1970. Zero if there is none.
    fn last_started_seconds(&self) -> f64 {
        let started = self.last.lock().as_ref().and_then(|last| last.backup.started_seconds());
        started.unwrap_or_default() as f64
    }

    /// The progress of a running backup, counted from the page requests that this node has received.
    pub(crate) fn share(&self) -> Option<BackupShare> {
        self.requested.lock().share(self.parts.clock.now())
    }

    /// Whether to keep sending heartbeats to the requester of a slow page or survey. Without them, its timeout expires.
    ///
    /// Such work can hang only on this node's disk, so they stop if this node is *stuck*: completes no write in time.
    pub fn is_at_work(&self, waited: Duration) -> bool {
        waited < WORK_MAX && self.view().is_ok_and(|view| !view.is_stuck(view.this()))
    }

    /// Like [`is_at_work`](Self::is_at_work), for the encoded request of another node.
    pub(crate) fn is_at_work_on(&self, request: &[u8], waited: Duration) -> bool {
        decode(request).is_some_and(|request: BackupRequest| request.may_take_long()) && self.is_at_work(waited)
    }

    /// Runs work that needs this node's disk. Returns `None` once the disk hangs, so that the backup turns to another
    /// replica.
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

        // This only records the backup's progress.
        self.requested.lock().note(partition, self.parts.clock.now());
        let sources = self.sources(&view, partition, &request.without);

        // A request names a source that has already caught up. Ignore the name if that replica is no longer usable.
        request.source = request.source.filter(|source| sources.contains(&NodeId(*source)));
        if let Some(source) = request.source {
            match self.page_from(&view, NodeId(source), partition, request.clone()).await {
                // Another replica may still hold the snapshot.
                Err(BackupError::SnapshotLost) => request.source = None,
                result => return result,
            }
        }

        match self.page_from_any(&view, &sources, partition, &request).await {
            // The backup continues without the snapshot, and learns from the page that it may not be consistent.
            Err(BackupError::SnapshotLost) => {
                request.snapshot = None;
                self.page_from_any(&view, &sources, partition, &request).await
            }
            result => result,
        }
    }

    /// Returns the page of the first replica that can send it.
    async fn page_from_any(
        self: &Arc<Self>,
        view: &View,
        sources: &[NodeId],
        partition: PartitionId,
        request: &PageRequest,
    ) -> Result<Bytes, BackupError> {
        let mut failure = None;

        for &source in sources {
            match self.page_from(view, source, partition, request.clone()).await {
                Ok(page) => return Ok(page),
                // This error takes precedence, because the caller can then try again without the snapshot.
                Err(BackupError::SnapshotLost) => failure = Some(BackupError::SnapshotLost),
                // Otherwise the error of the preferred source is reported.
                Err(error) if failure.is_none() => failure = Some(error),
                Err(_) => {}
            }
        }

        match failure {
            Some(error) => Err(error),
            // There was no source to ask. The empty list means that the error names all replicas as missing.
            None => Err(self.too_few_replicas(view, partition, self.parts.buckets.n_min(), &[])),
        }
    }

    /// The possible sources of a partition, best first: the live replicas that have the rows of every bucket, outside
    /// the regions in `without`.
    fn sources(&self, view: &View, partition: PartitionId, without: &[String]) -> Vec<NodeId> {
        let replicas = gaps::common_replicas(view, partition, &self.parts.buckets.in_force(), without);
        let mut live: Vec<NodeId> =
            replicas.into_iter().filter(|&replica| view.liveness(replica) != Liveness::Down).collect();

        // This node comes first, then its region. A replica in another region may not reach all the regions that this
        // node reaches.
        live.sort_by_key(|&replica| {
            let is_other_node = replica != view.this();
            let is_in_other_region = view.region(replica) != view.region(view.this());
            (is_other_node, view.liveness(replica), is_in_other_region)
        });
        live
    }

    /// Returns a page from this source, which may be this node.
    async fn page_from(
        self: &Arc<Self>,
        view: &View,
        source: NodeId,
        partition: PartitionId,
        request: PageRequest,
    ) -> Result<Bytes, BackupError> {
        if source == view.this() {
            return self.own_page(partition, request).await;
        }

        let must_catch_up = request.source.is_none();
        let limit = if must_catch_up { FIRST_PAGE_LIMIT } else { PAGE_LIMIT };

        // Use the oldest variant that can carry the request, because earlier releases do not know the later ones. Serde
        // skips `without` and `snapshot` in a `PageRequest`, so they travel beside it, and `serve` puts them back.
        let without = request.without.clone();
        let message = match request.snapshot {
            Some(id) => BackupRequest::PageOfSnapshot(partition, request, without, id),
            None if without.is_empty() => BackupRequest::Page(partition, request),
            None => BackupRequest::PageWithout(partition, request, without),
        };

        let response = self.ask(source, &message, limit).await;
        response.unwrap_or_else(|| Err(interrupted(view, partition, source, "is not responding")))
    }

    /// Sends a request to another node. Returns `None` if no response of type `T` arrives in time.
    async fn ask<T: DeserializeOwned>(&self, node: NodeId, request: &BackupRequest, limit: Duration) -> Option<T> {
        let response = self.parts.peers.send_within::<BackupMessage>(node, request, limit).await?;
        decode(&response)
    }

    /// Serves the request of another node, and returns the encoded response.
    pub(crate) async fn answer(self: &Arc<Self>, request: BackupRequest) -> Vec<u8> {
        // A page may need the connections of the control thread.
        let serving = self.control.spawn(rondo_host::task(self.clone().serve(request)));
        serving.await.unwrap_or_default()
    }

    async fn serve(self: Arc<Self>, message: BackupRequest) -> Vec<u8> {
        match message {
            BackupRequest::Page(partition, request) => encode(&self.own_page(partition, request).await),
            BackupRequest::PageWithout(partition, request, without) => {
                let request = PageRequest { without, ..request };
                encode(&self.own_page(partition, request).await)
            }
            BackupRequest::PageOfSnapshot(partition, request, without, id) => {
                let request = PageRequest { without, snapshot: Some(id), ..request };
                encode(&self.own_page(partition, request).await)
            }

            BackupRequest::Hints(partition, from) => {
                let hints = self.own_hints(vec![partition], from).await;
                encode(&hints.map(|(_partitions_done, page)| page))
            }
            BackupRequest::ManyHints(partitions, from) => encode(&self.own_hints(partitions, from).await),

            BackupRequest::Survey(partitions) => encode(&self.own_survey(partitions, &[]).await.unwrap_or_default()),
            BackupRequest::SurveyWithout(partitions, without) => {
                encode(&self.own_survey(partitions, &without).await.unwrap_or_default())
            }

            BackupRequest::Mark(hold) => encode(&self.own_mark(hold).await),
            BackupRequest::Holds => encode(&self.holds.remaining()),
            BackupRequest::Snapshot(id, step) => encode(&self.run_snapshot_step(id, step).await),
            BackupRequest::SnapshotRows(id, wanted) => encode(&self.own_snapshot_rows(id, wanted).await),

            // `merge_last` keeps the later of the two nodes' records, and returns it.
            BackupRequest::Last(noted) => {
                let latest = self.merge_last(noted.map(LastBackupRecord::from)).await;
                encode(&latest.map(LastBackupRecord::into_legacy))
            }
            BackupRequest::LastWithConsistency(last) => encode(&self.merge_last(last).await),
        }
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

/// The name of a member, or the id of a node that is not a member.
pub(crate) fn name_of(view: &View, node: NodeId) -> String {
    match view.topology().member(node) {
        Some(member) => member.name.clone(),
        None => node.to_string(),
    }
}

fn interrupted(view: &View, partition: PartitionId, node: NodeId, why: &str) -> BackupError {
    BackupError::Interrupted { partition: partition.0, node: name_of(view, node), why: why.into() }
}
