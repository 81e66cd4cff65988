//! Shows what all members are doing, for the console and `rondo top` (docs/internals/health.md#the-console).
//!
//! There are two sides, and every node has both:
//!
//! - The [`Reporter`] describes this node. It samples the node's counters every second, and responds when another node
//!   sends it a [`ReportRequest`], which is the type of all requests between the two sides.
//! - The [`Overview`] runs on the node that a client has asked. It sends a request to every member, adds this node's
//!   own result, and combines them. A member that does not respond within a second is left out.
//!
//! For example, `rondo top` asks n1. The `Overview` of n1 sends `ReportRequest::Report` to n2 and n3, whose reporters
//! respond in `Reporter::answer`. It adds the report of its own `Reporter`, and `summary::of` turns the three into the
//! response.
//!
//! The submodules add further requests to both sides, such as health checks, drains and the copies of a key.
//! `Reporter::answer` dispatches all of them.
//!
//! A *sample* is one second's reading of the node's counters. Its *vitals* say how the process and the disk have
//! performed: CPU time, pauses and syncs. A *tally* counts the operations of one worker thread between two samples. The
//! node's *findings* are the results of the health checks that it makes of itself.

mod checks;
mod collection;
mod copies;
mod drain;
mod history;
mod lag;
mod machines;
mod samples;
mod summary;
mod tally;
mod verdict;
mod vitals;
mod writers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_api::backup::{decode, encode};
use rondo_api::nodes::{NodePoint, Nodes, Point};
use rondo_api::reports::{NodeReport, PeerReport, ReportRequest, RequestCounts, Seen, Vitals};
use rondo_coordinator::Now;
use rondo_gossip::health::Totals;
use rondo_host::spawn_blocking;
use rondo_ring::topology::Role;
use rondo_ring::{ClusterVersion, Liveness, NodeId, View};
use rondo_storage::Key;
use rondo_storage::store::Store;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::background::anti_entropy::AntiEntropy;
use crate::background::backup::Backups;
use crate::background::regions::RegionWatch;
use crate::background::stability::StabilityDriver;
use crate::background::usage::UsageCounter;
use crate::base::events::EventLog;
use crate::base::workers::Worker;
use crate::catalogue::access::AccessTokens;
use crate::control::PeerControl;
use crate::control::messages::OverviewMessage;
use crate::membership::Membership;
use crate::membership::transfer_table::TransferTable;
use crate::observe::forecast::Forecaster;
use crate::observe::health::is_almost_full;
use crate::problem::Audience;
use crate::request::drive::Driver;
use crate::request::local_store::LocalStore;
use crate::request::transaction::Transactions;
use crate::time::Clock;
use copies::{INSPECTIONS_MAX, read_copy};
use history::History;
use samples::{Sample, Samples};
pub(crate) use tally::WorkerTally;

/// The time between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// How long the members' reports are reused, so that many open consoles cost no more than one.
const REUSE_FOR: Duration = Duration::from_millis(500);

/// Reads the numbers of client requests since the process started.
pub type ClientRequests = Box<dyn Fn() -> RequestCounts + Send + Sync>;

/// The components that a [`Reporter`] needs.
pub(crate) struct ReporterParts {
    /// The ID of this node.
    pub(crate) node: NodeId,
    /// The monotonic clock.
    pub(crate) clock: Clock,
    /// The local store.
    pub(crate) store: Arc<Store>,
    /// The cluster membership.
    pub(crate) membership: Membership,
    /// Knows with which nodes this one is in sync.
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    /// Knows when the current round of reaping began.
    pub(crate) stability: Arc<StabilityDriver>,
    /// Knows which partitions this node copies and removes.
    pub(crate) transfers: Arc<TransferTable>,
    /// Knows whether a backup is running.
    pub(crate) backups: Arc<Backups>,
    /// Knows which groups of keys are large.
    pub(crate) usage: Arc<UsageCounter>,
    /// Knows whether the disk has room for moves.
    pub(crate) forecaster: Arc<Forecaster>,
    /// Knows which access tokens expire.
    pub(crate) tokens: Arc<AccessTokens>,
    /// Knows which intents are stuck.
    pub(crate) transactions: Arc<Transactions>,
    /// Knows which regions respond.
    pub(crate) regions: Arc<RegionWatch>,
    /// Sends requests to the other nodes, and knows the round-trip times.
    pub(crate) peers: Arc<PeerControl>,
    /// The event history.
    pub(crate) history: EventLog,
    /// Reads the counters of the HTTP server.
    pub(crate) requests: ClientRequests,
}

/// Reports on the state and activity of this node. Each node has one reporter.
pub(crate) struct Reporter {
    parts: ReporterParts,
    /// One tally for each worker.
    tallies: Mutex<Vec<Arc<WorkerTally>>>,
    /// The counters of the last few seconds.
    samples: Mutex<Samples>,
    /// The counters of the last hour.
    history: Mutex<History>,
    /// The last reports of all members, and when they were complete. Locked while new ones are collected.
    collected: tokio::sync::Mutex<Option<(Now, Arc<Reports>)>>,
    /// Limits the number of keys whose copies are collected at the same time.
    inspections: Semaphore,
    /// What the health checks remember from one call to the next.
    checks: checks::Checks,
    /// The machines on which this node and the other members of its region run.
    machines: machines::Machines,
    /// The storage instances that members have used, each with the member's name.
    writers: writers::InstanceNames,
}

/// The reports of the members that have responded.
type Reports = BTreeMap<NodeId, NodeReport>;

impl Reporter {
    /// Creates a reporter that has no samples until it [runs](Self::run).
    pub(crate) fn new(parts: ReporterParts) -> Arc<Self> {
        Arc::new(Self {
            parts,
            tallies: Mutex::default(),
            samples: Mutex::default(),
            history: Mutex::default(),
            collected: tokio::sync::Mutex::default(),
            inspections: Semaphore::new(INSPECTIONS_MAX),
            checks: checks::Checks::default(),
            machines: machines::Machines::default(),
            writers: writers::InstanceNames::default(),
        })
    }

    /// Tracks which regions respond, and what their members hold.
    pub(crate) fn regions(&self) -> &Arc<RegionWatch> {
        &self.parts.regions
    }

    /// Creates a tally in which one worker counts the operations of its clients.
    pub(crate) fn tally(&self) -> Arc<WorkerTally> {
        let tally = Arc::<WorkerTally>::default();
        self.tallies.lock().push(tally.clone());
        tally
    }

    /// Takes a sample every second, for as long as the process lives.
    pub(crate) async fn run(self: Arc<Self>, worker: Worker) {
        loop {
            self.start_due_surveys();

            // The status of the store may wait for a slow disk, which must not block the control thread.
            let reporter = self.clone();
            if let Ok(sample) = worker.work(spawn_blocking(move || reporter.sample())).await {
                self.history.lock().push(self.unix_seconds(), &sample.requests, sample.vitals);
                self.samples.lock().push(sample);
            }

            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    /// Starts the slow measurements that are due, in the background. The checks and the status read their results
    /// later.
    fn start_due_surveys(&self) {
        // Look for groups of keys that are far too large.
        self.parts.usage.survey_if_due();
        // Estimate the disk space that this node lacks for a partition move.
        self.parts.forecaster.look_ahead();

        // The advice for a full disk names the largest buckets.
        if self.parts.store.is_full() || self.parts.membership.now().members.iter().any(is_almost_full) {
            self.parts.usage.find_largest_if_due();
        }
    }

    /// The time on the wall clock, in seconds since 1970.
    fn unix_seconds(&self) -> u64 {
        self.parts.store.clock().now_us() / 1_000_000
    }

    /// Reads the node's counters, and empties the tallies. May block on the disk. It also does three other jobs that
    /// are due every second: the health checks, noting storage instances, and updating the disk's health monitor.
    fn sample(&self) -> Sample {
        // Run the health checks. Their result is not needed here, but they must run every second to notice work that
        // makes no progress.
        self.findings();
        // Note which storage instance each member uses now, so that a dot can later be shown with a node's name.
        self.remember_writers();

        let store = self.parts.store.status();
        let repair = self.parts.anti_entropy.status();

        // Pass the disk's counters on to the health monitor, which detects a slow or hung disk. It cannot read them
        // itself, because reading them may block on that disk.
        let totals = Totals {
            at: self.parts.clock.now(),
            paused: self.parts.membership.health.total_pause(),
            syncs: store.engine.fsyncs_total,
            sync_time: store.engine.fsync_time_total,
            log_wait: store.engine.log_wait,
            read_wait: store.engine.read_wait,
            last_write_failed: store.engine.last_write_failed,
        };
        self.parts.membership.health.note_totals(totals);

        Sample {
            requests: (self.parts.requests)(),
            operations: self.tallies.lock().iter().map(|tally| tally.take()).collect(),
            // Except for `log_wait`, these are totals since the process started, so the `window` that they cover is its
            // uptime.
            vitals: Vitals {
                window: totals.at,
                cpu: rondo_metrics::cpu_time(),
                stalled: totals.paused,
                syncs: totals.syncs,
                sync_time: totals.sync_time,
                log_wait: totals.log_wait,
            },
            memory_bytes: rondo_metrics::resident_bytes(),
            hints: store.hints,
            // The partitions that wait for a refill.
            untrusted: store.untrusted_partitions as u64,
            repair_peers: repair.peers.len() as u64,
            repair_peers_out_of_sync: repair.peers.iter().filter(|(_, peer)| !peer.in_sync).count() as u64,
            keys_repaired: repair.keys_repaired,
            rows_reaped: store.reaped_total,
        }
    }

    /// This node's report: the figures from its recent samples, and its present state.
    fn report(&self) -> NodeReport {
        // The time since the last round of reaping began, and the configured time between rounds.
        let (reaping_age, reaping_interval) = self.parts.stability.round();
        let sampled = self.samples.lock().report();

        NodeReport {
            uptime: self.parts.clock.now(),
            is_drained: self.parts.membership.drain.is_drained(),
            reaping_age,
            reaping_interval,
            // How many partitions a running backup has requested from this node.
            backup: self.parts.backups.share(),
            peers: self.peer_reports(),
            ..sampled
        }
    }

    /// `None` until this node serves requests.
    fn view(&self) -> Option<Arc<View>> {
        self.parts.membership.now().view.clone()
    }

    /// What this node knows about each other member.
    fn peer_reports(&self) -> Vec<PeerReport> {
        let Some(view) = self.view() else { return Vec::new() };

        let mut reports = Vec::new();
        for node in others(&view) {
            let seen = match view.liveness(node) {
                Liveness::Up => Seen::Up,
                Liveness::Suspect => Seen::Suspect,
                Liveness::Down => Seen::Down,
            };
            reports.push(PeerReport { node: node.0, seen, round_trip_us: self.parts.peers.round_trip_us(node) });
        }
        reports
    }

    /// Responds to a request from another node. The response is empty if this node cannot give one.
    pub(crate) async fn answer(&self, local: &LocalStore, request: ReportRequest) -> Vec<u8> {
        match request {
            ReportRequest::Report => encode(&self.report()),
            // The busiest keys and access tokens.
            ReportRequest::Hot => encode(&self.samples.lock().hottest()),
            // The client requests of the last hour, in steps of time.
            ReportRequest::History => encode(&self.history.lock().steps()),
            ReportRequest::Vitals => encode(&self.history.lock().vitals()),

            // A node that is starting has not checked its disk yet. If it reported no problems, it would count as a
            // healthy replica.
            ReportRequest::Checks | ReportRequest::Problems if self.view().is_none() => Vec::new(),
            // Both ask for the findings. Peers send `Checks` below cluster version 11, and get them as text. From then
            // on they send `Problems`, and get structured values.
            ReportRequest::Checks => encode(&self.findings().worded()),
            ReportRequest::Problems => encode(&self.findings().report()),

            // The name of this node's machine.
            ReportRequest::Machine => encode(&self.machines.own()),
            // The names of the members that have used these storage instances.
            ReportRequest::Writers(instances) => encode(&self.known_writers(&instances)),
            // How many seconds each other region is behind this node.
            ReportRequest::Lags => encode(&self.lags()),
            // The buckets that have data on this disk.
            ReportRequest::Holdings => encode(&self.parts.regions.holdings(self.parts.node)),
            // The regions that do not respond to this node, and the partitions whose refill is complete only for
            // buckets up to some N.
            ReportRequest::Reach => encode(&self.reach()),
            // The replicas that lack writes, as far as this node knows.
            ReportRequest::Backlogs => encode(&self.parts.anti_entropy.backlog_report()),
            ReportRequest::DiskSpace => encode(&self.parts.forecaster.own_disk()),

            // What this disk holds of one key. The bounded form limits the size of the row that is sent.
            ReportRequest::Copy(row) => match Key::from_row(row) {
                Ok(key) => encode(&read_copy(local, key).await),
                Err(_) => Vec::new(),
            },
            ReportRequest::BoundedCopy(row, bytes_max) => match Key::from_row(row) {
                Ok(key) => encode(&read_copy(local, key).await.map(|copy| copy.bounded(bytes_max))),
                Err(_) => Vec::new(),
            },

            // The last two requests are commands: they begin or end a drain of this node.
            ReportRequest::Drain(drain) => {
                self.on_drain(&drain);
                encode(&true)
            }
            // A drain that ends by itself unless the request is repeated.
            ReportRequest::ProvisionalDrain(is_drained) => encode(&self.on_provisional_drain(is_drained)),
        }
    }
}

/// The other members, without those that were declared lost.
fn others(view: &View) -> impl Iterator<Item = NodeId> {
    let members = view.topology().members().iter().filter(|member| member.role != Role::Lost);
    members.map(|member| member.id).filter(|node| *node != view.this())
}

/// Collects information from all members: their state, their activity, and their copies of a key.
pub struct Overview<'a> {
    pub(crate) reporter: &'a Reporter,
    pub(crate) driver: &'a Driver,
}

impl Overview<'_> {
    /// The activity of all members that respond within a second. `None` until this node serves requests.
    pub async fn nodes(&self, audience: &impl Audience) -> Option<Nodes> {
        let view = self.reporter.view()?;
        let reports = self.reports(&view).await;
        Some(summary::of(&view, &reports, audience))
    }

    /// The client requests of the last hour, added up over the members that respond within a second. Below cluster
    /// version 7, only this node's requests are included.
    pub async fn history(&self, view: &View) -> Vec<Point> {
        let steps_by_member = self.collect_history(view, &ReportRequest::History, History::steps).await;
        summary::history(steps_by_member.into_values().flatten())
    }

    /// The recent client requests and vitals of each member, by its name.
    pub async fn node_histories(&self, view: &View) -> BTreeMap<String, Vec<NodePoint>> {
        let (requests, vitals) = tokio::join!(
            self.collect_history(view, &ReportRequest::History, History::steps),
            self.collect_history(view, &ReportRequest::Vitals, History::vitals),
        );
        summary::node_histories(view, requests, vitals)
    }

    /// Asks the members for a part of their history. `read_own` reads the same part on this node.
    async fn collect_history<T>(
        &self,
        view: &View,
        request: &ReportRequest,
        read_own: fn(&History) -> T,
    ) -> BTreeMap<NodeId, T>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let mut histories = BTreeMap::new();
        // `UPGRADES` is cluster version 7, the first in which members respond to such requests.
        if view.cluster_version() >= ClusterVersion::UPGRADES {
            histories = self.ask(view, others(view), request).await;
        }

        histories.insert(view.this(), read_own(&self.reporter.history.lock()));
        histories
    }

    /// The reports of all members that respond, including this node. They may be up to [`REUSE_FOR`] old.
    async fn reports(&self, view: &View) -> Arc<Reports> {
        let mut collected = self.reporter.collected.lock().await;
        if let Some((collected_at, reports)) = &*collected
            && self.driver.clock.now() < *collected_at + REUSE_FOR
        {
            return reports.clone();
        }

        let (mut reports, mut hot): (Reports, _) = tokio::join!(
            biased;
            self.ask(view, others(view), &ReportRequest::Report),
            self.ask(view, others(view), &ReportRequest::Hot),
        );
        reports.insert(view.this(), self.reporter.report());
        hot.insert(view.this(), self.reporter.samples.lock().hottest());

        // The busiest keys and tokens are not part of a report on the wire, and older releases do not send them.
        for (node, report) in &mut reports {
            report.hot = hot.remove(node).unwrap_or_default();
        }

        let reports = Arc::new(reports);
        *collected = Some((self.driver.clock.now(), reports.clone()));
        reports
    }

    /// Sends a request to each of the nodes that is not down. Returns the responses that arrive within a second.
    async fn ask<T>(
        &self,
        view: &View,
        nodes: impl Iterator<Item = NodeId>,
        request: &ReportRequest,
    ) -> BTreeMap<NodeId, T>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let responses = self.ask_each(view, nodes, request).join_all().await;
        responses.into_iter().flatten().collect()
    }

    /// Like `ask`, but returns the running requests. Each ends with `None` if no valid response arrives in time.
    fn ask_each<T>(
        &self,
        view: &View,
        nodes: impl Iterator<Item = NodeId>,
        request: &ReportRequest,
    ) -> JoinSet<Option<(NodeId, T)>>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let nodes = nodes.filter(|node| view.liveness(*node) != Liveness::Down);

        self.reporter.parts.peers.ask_each(nodes, |peers, node| {
            let request = request.clone();
            async move {
                let response = peers.send::<OverviewMessage>(node, &request).await?;
                Some((node, decode(&response)?))
            }
        })
    }

    /// Host names of other nodes that do not resolve, each with the reason.
    pub fn unresolved_names(&self) -> BTreeMap<String, String> {
        self.reporter.parts.peers.network.resolver().unresolved()
    }
}
