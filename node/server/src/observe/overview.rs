//! What all members do, for the console and `rondo top` (docs/decisions/0044-the-console.md). Each node keeps samples of
//! its counters. The node that a client asks collects a report from every member.

mod checks;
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
use rondo_api::reports::{BoundedCopy, KeyCopy, NodeReport, PeerReport, Question, RequestCounts, Seen, Vitals};
use rondo_coordinator::Now;
use rondo_gossip::health::Totals;
use rondo_host::spawn_blocking;
use rondo_ring::topology::Role;
use rondo_ring::{ClusterVersion, Epoch, Liveness, NodeId, View};
use rondo_storage::Key;
use rondo_storage::store::{Store, Stored};
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;

use crate::background::anti_entropy::AntiEntropy;
use crate::background::backup::Backups;
use crate::background::regions::RegionWatch;
use crate::background::stability::StabilityDriver;
use crate::background::usage::UsageCounter;
use crate::base::events::EventLog;
use crate::base::panics::vital;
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
use samples::{Sample, Samples};
pub(crate) use tally::Tally;

/// Time between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// How long the reports are reused. So many open consoles cost no more than one.
const REUSE_FOR: Duration = Duration::from_millis(500);
/// Maximum number of keys whose copies are collected at the same time. Each copy may have several MiB.
const INSPECTIONS_MAX: usize = 4;
/// How long a further one waits for its turn.
const INSPECTION_PATIENCE: Duration = Duration::from_secs(3);

/// Reads the numbers of client requests since the start.
pub type ClientRequests = Box<dyn Fn() -> RequestCounts + Send + Sync>;

/// The components that a [`Reporter`] needs.
pub(crate) struct ReporterParts {
    /// Id of this node.
    pub(crate) node: NodeId,
    /// The monotonic clock.
    pub(crate) clock: Clock,
    /// The local store.
    pub(crate) store: Arc<Store>,
    /// The cluster membership.
    pub(crate) membership: Membership,
    /// Knows with which nodes this one is in sync.
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    /// Knows the round of reaping.
    pub(crate) stability: Arc<StabilityDriver>,
    /// Knows what this node copies and removes.
    pub(crate) transfers: Arc<TransferTable>,
    /// Knows of a running backup.
    pub(crate) backups: Arc<Backups>,
    /// Knows the large groups.
    pub(crate) usage: Arc<UsageCounter>,
    /// Knows whether moves fit.
    pub(crate) forecaster: Arc<Forecaster>,
    /// Knows which access tokens expire.
    pub(crate) tokens: Arc<AccessTokens>,
    /// Knows which intents are stuck.
    pub(crate) transactions: Arc<Transactions>,
    /// Knows which regions answer.
    pub(crate) regions: Arc<RegionWatch>,
    /// Knows the round trips to the other nodes.
    pub(crate) peers: Arc<PeerControl>,
    /// The event history.
    pub(crate) history: EventLog,
    /// Reads the counters of the HTTP server.
    pub(crate) requests: ClientRequests,
}

/// Says how this node is. Each node has one reporter.
pub(crate) struct Reporter {
    parts: ReporterParts,
    /// One tally for each worker.
    tallies: Mutex<Vec<Arc<Tally>>>,
    samples: Mutex<Samples>,
    history: Mutex<history::History>,
    /// The last reports of all members, and when they were complete. Locked while new ones are collected.
    collected: tokio::sync::Mutex<Option<(Now, Arc<Reports>)>>,
    inspections: Semaphore,
    checks: checks::Checks,
    machines: machines::Machines,
    writers: writers::Writers,
}

/// The reports of the members that have answered.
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
            writers: writers::Writers::default(),
        })
    }

    pub(crate) fn regions(&self) -> &Arc<RegionWatch> {
        &self.parts.regions
    }

    /// A tally in which one worker counts the operations of its clients.
    pub(crate) fn tally(&self) -> Arc<Tally> {
        let tally = Arc::<Tally>::default();
        self.tallies.lock().push(tally.clone());
        tally
    }

    /// Takes samples for as long as the process lives.
    pub(crate) async fn run(self: Arc<Self>, worker: Worker) {
        loop {
            self.parts.usage.survey_if_due();
            self.parts.forecaster.look_ahead();
            if self.parts.store.is_full() || self.parts.membership.now().members.iter().any(is_almost_full) {
                self.parts.usage.find_largest_if_due();
            }
            let reporter = self.clone();
            // The status of the store may wait for a slow disk, which must not block the control thread.
            if let Ok(sample) = worker.work(spawn_blocking(move || reporter.sample())).await {
                self.history.lock().push(
                    self.parts.store.clock().now_us() / 1_000_000,
                    &sample.requests,
                    sample.vitals,
                );
                self.samples.lock().push(sample);
            }
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    fn sample(&self) -> Sample {
        self.findings();
        self.view().inspect(|view| self.writers.observe(&self.parts.store, view));
        let (store, repair) = (self.parts.store.status(), self.parts.anti_entropy.status());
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
            untrusted: store.untrusted_partitions as u64,
            pairs: repair.peers.len() as u64,
            pairs_apart: repair.peers.iter().filter(|(_, pair)| !pair.in_sync).count() as u64,
            keys_repaired: repair.keys_repaired,
            rows_reaped: store.reaped_total,
        }
    }

    fn report(&self) -> NodeReport {
        let (reaping_age, reaping_interval) = self.parts.stability.round();
        let sampled = self.samples.lock().report();
        NodeReport {
            uptime: self.parts.clock.now(),
            is_drained: self.parts.membership.drain.is_drained(),
            reaping_age,
            reaping_interval,
            backup: self.parts.backups.share(),
            peers: self.view().map(|view| self.peers(&view)).unwrap_or_default(),
            ..sampled
        }
    }

    fn view(&self) -> Option<Arc<View>> {
        self.parts.membership.now().view.clone()
    }

    fn peers(&self, view: &View) -> Vec<PeerReport> {
        let peer = |node: NodeId| PeerReport {
            node: node.0,
            seen: match view.liveness(node) {
                Liveness::Up => Seen::Up,
                Liveness::Suspect => Seen::Suspect,
                Liveness::Down => Seen::Down,
            },
            round_trip_us: self.parts.peers.round_trip_us(node),
        };
        others(view).map(peer).collect()
    }

    /// Answers a question of another node. The answer is empty if this node cannot give one.
    pub(crate) async fn answer(&self, local: &LocalStore, question: Question) -> Vec<u8> {
        match question {
            Question::Report => encode(&self.report()),
            Question::Hot => encode(&self.samples.lock().hottest()),
            Question::History => encode(&self.history.lock().steps()),
            Question::Vitals => encode(&self.history.lock().vitals()),
            // A node that is starting has not judged its disk yet. With an answer it would count as a sound replica.
            Question::Checks | Question::Problems if self.view().is_none() => Vec::new(),
            Question::Checks => encode(&self.findings().worded()),
            Question::Problems => encode(&self.findings().report()),
            Question::Machine => encode(&self.machines.own()),
            Question::Writers(instances) => encode(&self.known_writers(&instances)),
            Question::Lags => encode(&self.lags()),
            Question::Holdings => encode(&self.parts.regions.holdings(self.parts.node)),
            Question::Reach => encode(&self.reach()),
            Question::Copy(row) => match Key::from_row(row) {
                Ok(key) => encode(&read_copy(local, key).await),
                Err(_) => Vec::new(),
            },
            Question::BoundedCopy(row, bytes_max) => match Key::from_row(row) {
                Ok(key) => encode(&read_copy(local, key).await.map(|copy| copy.bounded(bytes_max))),
                Err(_) => Vec::new(),
            },
            Question::Drain(drain) => {
                self.on_drain(&drain);
                encode(&true)
            }
            Question::ProvisionalDrain(is_drained) => encode(&self.on_provisional_drain(is_drained)),
            Question::Backlogs => encode(&self.parts.anti_entropy.backlog_report()),
            Question::DiskSpace => encode(&self.parts.forecaster.own_disk()),
        }
    }
}

/// The other members, without those that were declared lost.
fn others(view: &View) -> impl Iterator<Item = NodeId> {
    let members = view.topology().members().iter().filter(|member| member.role != Role::Lost);
    members.map(|member| member.id).filter(|node| *node != view.this())
}

/// Reads what this disk holds of a key. `None` if the disk is too slow.
async fn read_copy(local: &LocalStore, key: Key) -> Option<KeyCopy> {
    let ((own_sender, own), (hints_sender, hints)) = (oneshot::channel(), oneshot::channel());
    // The receivers are gone if the request was cancelled.
    local.read(key.clone(), Epoch::ANY, move |read| drop(own_sender.send(read)));
    local.read_hints(key, move |read| drop(hints_sender.send(read)));
    let (own, hints) = (own.await.ok()?.ok()?, hints.await.ok()?.ok()?);
    let is_damaged = [&own, &hints.stored].into_iter().any(|stored| matches!(stored, Stored::Unknown(_)));
    let envelope = |stored| match stored {
        Stored::Found(envelope) => Some(envelope),
        Stored::Unknown(envelope) => envelope,
        Stored::Missing => None,
    };
    let hint_for = hints.targets.first().map(|node| node.0);
    Some(KeyCopy { envelope: envelope(own).or(envelope(hints.stored)), hint_for, is_damaged })
}

/// Asks the members how they are, and what they hold of a key.
pub struct Overview<'a> {
    pub(crate) reporter: &'a Reporter,
    pub(crate) driver: &'a Driver,
}

impl Overview<'_> {
    /// What all members do that answer within a second. `None` until this node serves requests.
    pub async fn nodes(&self, audience: &impl Audience) -> Option<Nodes> {
        let view = self.reporter.view()?;
        let reports = self.reports(&view).await;
        Some(summary::of(&view, &reports, audience))
    }

    /// The requests of the last hour, at the members that answer within a second. During an upgrade, only at this one.
    pub async fn history(&self, view: &View) -> Vec<Point> {
        summary::history(self.steps(view, &Question::History, history::History::steps).await.into_values().flatten())
    }

    /// The recent requests and vitals of each member, by its name.
    pub async fn node_histories(&self, view: &View) -> BTreeMap<String, Vec<NodePoint>> {
        let (requests, vitals) = tokio::join!(
            self.steps(view, &Question::History, history::History::steps),
            self.steps(view, &Question::Vitals, history::History::vitals),
        );
        summary::node_histories(view, requests, vitals)
    }

    /// Asks the members for a part of their history. `own` reads that part on this node.
    async fn steps<T>(&self, view: &View, question: &Question, own: fn(&history::History) -> T) -> BTreeMap<NodeId, T>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let asked = others(view).filter(|_| view.cluster_version() >= ClusterVersion::UPGRADES);
        let mut steps = self.ask(view, asked, question).await;
        steps.insert(view.this(), own(&self.reporter.history.lock()));
        steps
    }

    async fn reports(&self, view: &View) -> Arc<Reports> {
        let mut collected = self.reporter.collected.lock().await;
        if let Some((_, reports)) = collected.as_ref().filter(|(at, _)| self.driver.clock.now() < *at + REUSE_FOR) {
            return reports.clone();
        }
        let (mut reports, mut hot): (Reports, _) = tokio::join!(
            biased;
            self.ask(view, others(view), &Question::Report),
            self.ask(view, others(view), &Question::Hot),
        );
        reports.insert(view.this(), self.reporter.report());
        hot.insert(view.this(), self.reporter.samples.lock().hottest());
        reports.iter_mut().for_each(|(node, report)| report.hot = hot.remove(node).unwrap_or_default());
        collected.insert((self.driver.clock.now(), Arc::new(reports))).1.clone()
    }

    /// Asks those of the nodes that are not down. Returns the answers that arrive within a second.
    async fn ask<T>(&self, view: &View, nodes: impl Iterator<Item = NodeId>, question: &Question) -> BTreeMap<NodeId, T>
    where
        T: DeserializeOwned + Send + 'static,
    {
        self.ask_each(view, nodes, question).join_all().await.into_iter().flatten().collect()
    }

    fn ask_each<T>(
        &self,
        view: &View,
        nodes: impl Iterator<Item = NodeId>,
        question: &Question,
    ) -> JoinSet<Option<(NodeId, T)>>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let nodes = nodes.filter(|node| view.liveness(*node) != Liveness::Down);
        self.reporter.parts.peers.ask_each(nodes, |peers, node| {
            let question = question.clone();
            async move { Some((node, decode(&peers.send::<OverviewMessage>(node, &question).await?)?)) }
        })
    }

    /// Reads what this node's disk holds of a key. `None` if the disk is too slow.
    pub async fn own_copy(&self, key: Key) -> Option<KeyCopy> {
        vital(read_copy(&self.driver.local, key)).await
    }

    /// What the members hold of a key, as far as they answer within a second. All are asked, because any of them may
    /// keep a hint. Of a copy above `bytes_max`, only the size is returned. `None` if too many such requests are in progress.
    pub async fn copies(&self, view: &View, key: &Key, bytes_max: usize) -> Option<BTreeMap<NodeId, BoundedCopy>> {
        let turn = tokio::time::timeout(INSPECTION_PATIENCE, self.reporter.inspections.acquire());
        let _permit = turn.await.ok()?.ok()?;

        let reading = async { Some(self.own_copy(key.clone()).await?.bounded(bytes_max)) };
        let (mut answers, own) = tokio::join!(self.ask_for_copies(view, key, bytes_max), reading);
        answers.insert(view.this(), own);

        Some(answers.into_iter().filter_map(|(node, copy)| Some((node, copy?))).collect())
    }

    /// Asks the other members for their copies, in the form that all members of this cluster version know.
    async fn ask_for_copies(&self, view: &View, key: &Key, bytes_max: usize) -> BTreeMap<NodeId, Option<BoundedCopy>> {
        let row = key.row().clone();
        if view.cluster_version() >= ClusterVersion::BOUNDED_COPIES {
            return self.ask(view, others(view), &Question::BoundedCopy(row, bytes_max)).await;
        }

        let answers = self.ask::<Option<KeyCopy>>(view, others(view), &Question::Copy(row)).await;
        answers.into_iter().map(|(node, copy)| (node, copy.map(|copy| copy.bounded(bytes_max)))).collect()
    }

    /// Host names of other nodes that do not resolve, each with the reason.
    pub fn unresolved_names(&self) -> BTreeMap<String, String> {
        self.reporter.parts.peers.network.resolver().unresolved()
    }
}
