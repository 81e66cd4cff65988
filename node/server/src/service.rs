//! The operations that the HTTP router and other nodes can call.
//!
//! Each worker thread has its own [`Service`], with its own connections to peers. Everything else is in the
//! [`SharedServices`], of which a node has one. This file has the methods that report the node's state, such as its
//! readiness. The submodules add the operations to `Service`, by subject:
//!
//! - Data: `objects.rs` for eventual buckets, `registers.rs` for linearizable ones, and `listings.rs`.
//! - Buckets: `bucket_change.rs`, `conversion.rs`, `defaults.rs` and `losses.rs`.
//! - The cluster: `admin.rs` for its members, `stopping.rs` for drains, and `access.rs` for access tokens.
//! - Other nodes: `peer.rs` serves their requests, and `notices.rs` and `deletes.rs` broadcast to them.
//!
//! A *view* is this node's snapshot of the topology and of which members are up.

mod access;
pub(crate) mod admin;
pub(crate) mod bucket_change;
pub(crate) mod conversion;
mod defaults;
pub(crate) mod deletes;
mod listings;
pub(crate) mod losses;
pub(crate) mod notices;
mod objects;
pub(crate) mod peer;
mod registers;
mod stopping;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwapOption;
use rondo_coordinator::{Bucket, ConsistencyLevel, Now};
use rondo_gossip::NodeInfo;
use rondo_ring::topology::Role;
use rondo_ring::{NodeId, Replication, ReplicationFactor, View};
use rondo_storage::Key;
use rondo_storage::store::HintCount;
use rondo_storage::versions::ContextTokens;
use tokio::sync::watch;

pub use access::Access;
pub use stopping::{Copies, StopOutlook};

use crate::background::anti_entropy::AntiEntropy;
use crate::background::backup::Backups;
use crate::background::scrub::Scrubber;
use crate::background::stability::StabilityDriver;
use crate::background::usage::UsageCounter;
use crate::base::events::EventLog;
use crate::base::workers::BackgroundWorkers;
use crate::catalogue::buckets::Buckets;
use crate::catalogue::quorums::level_in_force;
use crate::membership::Membership;
use crate::observe::health::Observer;
use crate::observe::overview::{Overview, Reporter, WorkerTally};
use crate::observe::staleness::{Estimator, StalenessReport};
use crate::request::drive::Driver;
use crate::request::transaction::Transactions;
use crate::request::watch::Watches;
use crate::service::admin::Admin;
use crate::service::conversion::Conversions;
use crate::service::deletes::RecentDeletes;
use crate::service::notices::Notices;
use crate::time::Clock;

/// Whether the node is ready to serve requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The node is a member of a formed cluster, and has caught up.
    Ready,
    /// The node is not ready. The text says what it waits for.
    Waiting(String),
    /// The node received SIGTERM.
    Draining,
}

/// State that the services of all workers share.
pub(crate) struct SharedServices {
    /// Id of this node.
    pub(crate) node: NodeId,
    /// The monotonic clock.
    pub(crate) clock: Clock,
    /// The cluster membership.
    pub(crate) membership: Membership,
    pub(crate) buckets: Arc<Buckets>,
    pub(crate) access: Access,
    pub(crate) admin: Admin,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    /// Advances the stable contexts, which allow deleted objects to be reaped.
    pub(crate) stability: Arc<StabilityDriver>,
    pub(crate) usage: Arc<UsageCounter>,
    pub(crate) backups: Arc<Backups>,
    /// Builds this node's status reports.
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) history: EventLog,
    /// Broadcasts short messages to all other members, and acts on theirs.
    pub(crate) notices: Arc<Notices>,
    /// Counts the recent range deletes of each sender, to limit their events in the history.
    pub(crate) recent_deletes: RecentDeletes,
    /// What this node knows about conversions, which rewrite a bucket's data in another mode.
    pub(crate) conversions: Conversions,
    pub(crate) watches: Arc<Watches>,
    pub(crate) scrubber: Arc<Scrubber>,
    /// The background tasks, for the health checks. These are not the worker threads that serve connections.
    pub(crate) workers: BackgroundWorkers,
    pub(crate) transactions: Arc<Transactions>,
    /// Makes and checks the `Rondo-Context` tokens, which are not access tokens. Set when the cluster is formed, and
    /// again when its secret changes.
    pub(crate) tokens: ArcSwapOption<ContextTokens>,
    /// Readiness, as `/readyz` reports it.
    pub(crate) readiness: watch::Receiver<Readiness>,
    /// Whether a third party has reported that this node is cut off. See [`Service::set_cut_off`].
    pub(crate) is_cut_off: AtomicBool,
    /// Measurements for the estimate of staleness.
    pub(crate) staleness: Estimator,
}

/// The node, as the HTTP router of one worker sees it. It runs requests on data, and gives access to the node's other
/// parts.
pub struct Service {
    pub(crate) shared: Arc<SharedServices>,
    /// Coordinates this worker's requests, and owns its connections to peers.
    pub(crate) driver: Arc<Driver>,
    /// Counts this worker's operations by bucket, key and access token.
    pub(crate) tally: Arc<WorkerTally>,
}

impl Service {
    /// Creates the service of one worker. The driver's connections belong to its thread.
    pub(crate) fn new(shared: Arc<SharedServices>, driver: Arc<Driver>) -> Self {
        Self { tally: shared.reporter.tally(), shared, driver }
    }

    /// Estimates the staleness of reads from a bucket with this N: how likely they are to miss a recent write.
    pub async fn staleness(&self, n: ReplicationFactor) -> Arc<StalenessReport> {
        let this = self.shared.node;
        let others: Vec<_> = self.members().iter().map(|member| member.id).filter(|&id| id != this).collect();
        self.shared.staleness.report(this, &others, n.get().into(), self.now()).await
    }

    /// Monotonic time since the process started.
    pub fn now(&self) -> Now {
        self.shared.clock.now()
    }

    /// The wall-clock time on which most members agree, in µs since 1970.
    pub fn wall_us(&self) -> u64 {
        self.driver.local.store().clock().now_us()
    }

    /// How many reads and writes of this node have had to wait for the disk since the start.
    pub fn disk_jobs_total(&self) -> u64 {
        self.driver.local.disk_jobs_total()
    }

    /// The current view. `None` until this node serves requests.
    pub fn view(&self) -> Option<Arc<View>> {
        self.shared.membership.now().view.clone()
    }

    /// The cluster's id. `None` until the cluster is formed.
    pub fn cluster_id(&self) -> Option<u128> {
        self.shared.membership.now().bootstrap_record.as_ref().map(|record| record.cluster)
    }

    /// This node's id.
    pub fn node_id(&self) -> NodeId {
        self.shared.node
    }

    /// All members, in order of names.
    pub fn members(&self) -> Vec<NodeInfo> {
        self.shared.membership.now().members.to_vec()
    }

    /// Whether clients should send requests to this node. A leaving member still serves them, but is not ready.
    pub fn readiness(&self) -> Readiness {
        let readiness = self.shared.readiness.borrow().clone();
        if readiness != Readiness::Ready {
            return readiness;
        }

        if self.is_leaving() {
            return Readiness::Waiting("the end of its membership: this node is leaving the cluster".into());
        }
        if self.is_isolated() {
            let what = "a network that delivers large packets: only small ones reach the other members. Check the MTU";
            return Readiness::Waiting(what.into());
        }
        if self.shared.is_cut_off.load(Ordering::Relaxed) {
            return Readiness::Waiting("a connection to the other members: this node is cut off from them".into());
        }

        Readiness::Ready
    }

    /// Whether this node is leaving the cluster. This runs for every response, so it does not clone the view.
    fn is_leaving(&self) -> bool {
        let published = self.shared.membership.now();
        let member = published.view.as_ref().and_then(|view| view.topology().member(self.shared.node));
        member.is_some_and(|member| member.role == Role::Leaving)
    }

    /// Whether this node is known to be cut off from a majority that works.
    pub fn is_cut_off(&self) -> bool {
        self.shared.is_cut_off.load(Ordering::Relaxed) || self.is_isolated()
    }

    /// Whether only small packets reach the other members. Those packets show that the members are alive, so this node
    /// can tell without a third party that it is the one that is cut off.
    fn is_isolated(&self) -> bool {
        self.shared.membership.health.verdict().is_isolated(self.shared.node)
    }

    /// Records whether this node is cut off, which means that the members that it cannot reach are alive.
    ///
    /// A node cannot tell by itself whether it is cut off or the last one alive. It takes a third party, such as the
    /// Kubernetes API server.
    pub fn set_cut_off(&self, is_cut_off: bool) {
        let was_cut_off = self.shared.is_cut_off.swap(is_cut_off, Ordering::Relaxed);
        if is_cut_off && !was_cut_off {
            tracing::warn!("this node is cut off from the other members, so it is not ready");
        }
    }

    /// Describes the problem with this node's disk, if there is one.
    pub fn disk_trouble(&self) -> Option<String> {
        self.driver.local.store().status().trouble()
    }

    /// Counts of the hints that this node keeps, by replica.
    pub fn hints(&self) -> Vec<(NodeId, HintCount)> {
        self.driver.local.store().hints().counts()
    }

    /// Makes and checks causal contexts. `None` until the cluster is formed.
    pub fn tokens(&self) -> Option<Arc<ContextTokens>> {
        self.shared.tokens.load_full()
    }

    /// Whether requests from this node to another one currently fail or stay unanswered.
    pub fn is_failing(&self, node: NodeId) -> bool {
        self.observer().is_failing(node)
    }

    /// Properties of a bucket, or the cluster's defaults.
    pub fn bucket(&self, name: &str) -> Arc<Bucket> {
        self.shared.buckets.get(name)
    }

    /// The N that is in force for a bucket in this view. It differs from the property `n` during a *resize*, which
    /// changes N by moving data.
    pub fn replication(&self, view: &View, bucket: &str) -> Replication {
        // The topology derives the N in force from the N with which the bucket began.
        view.replication(bucket, self.bucket(bucket).first_n())
    }

    /// The R or W to use for a request that asks for `level`.
    ///
    /// A numeric level is meant for the bucket's property `n`. While a resize has yet to reach that N, the number is
    /// replaced by the named level that means the same for any N, such as `quorum` for 2 out of 3.
    pub fn level(&self, name: &str, bucket: &Bucket, level: ConsistencyLevel) -> ConsistencyLevel {
        let suits_any_n = level.for_any_n(bucket.n) == level;
        if suits_any_n {
            return level;
        }

        match self.view() {
            Some(view) => level_in_force(&view, name, bucket, level),
            None => level,
        }
    }

    /// Waits until the cluster moves data between its members. Returns at once if it already does.
    pub async fn until_data_moves(&self) {
        let mut changes = self.shared.membership.changes();

        while !self.view().is_some_and(|view| view.topology().is_changing()) {
            if changes.changed().await.is_err() {
                // The process is ending.
                return std::future::pending().await;
            }
        }
    }

    /// Waits until this node shuts down.
    pub async fn until_shutdown(&self) {
        let mut readiness = self.shared.readiness.clone();
        // An error means that the process is ending.
        drop(readiness.wait_for(|readiness| *readiness == Readiness::Draining).await);
    }

    /// Counts an operation for the lists of the busiest buckets, keys and tokens. `token` is the name of the token.
    pub fn count_operation(&self, bucket: &str, key: Option<&Key>, token: Option<&str>) {
        self.tally.count(bucket, key, token);
    }
}

impl Service {
    /// Access tokens and the audit log.
    pub fn access(&self) -> &Access {
        &self.shared.access
    }

    /// Membership changes and upgrades.
    pub fn admin(&self) -> &Admin {
        &self.shared.admin
    }

    /// Background repair, which compares this node's data with other replicas.
    pub fn anti_entropy(&self) -> &Arc<AntiEntropy> {
        &self.shared.anti_entropy
    }

    /// This node's part in backups.
    pub fn backups(&self) -> &Arc<Backups> {
        &self.shared.backups
    }

    /// The properties of the buckets.
    pub fn buckets(&self) -> &Buckets {
        &self.shared.buckets
    }

    /// The event history of this node.
    pub fn history(&self) -> &EventLog {
        &self.shared.history
    }

    /// The check of everything on this node's disk.
    pub fn scrubber(&self) -> &Scrubber {
        &self.shared.scrubber
    }

    /// The transactions that this node coordinates, and the intents on its disk.
    pub fn transactions(&self) -> &Arc<Transactions> {
        &self.shared.transactions
    }

    /// Counts what the buckets hold.
    pub fn usage(&self) -> &Arc<UsageCounter> {
        &self.shared.usage
    }

    /// The watched buckets.
    pub fn watches(&self) -> &Arc<Watches> {
        &self.shared.watches
    }

    /// Evaluates the health of the cluster.
    pub fn observer(&self) -> Observer<'_> {
        Observer {
            node: self.shared.node,
            membership: &self.shared.membership,
            buckets: &self.shared.buckets,
            driver: &self.driver,
            regions: self.shared.reporter.regions(),
            reaping: &self.shared.stability,
            usage: &self.shared.usage,
            workers: &self.shared.workers,
            // The protections that this node runs without, such as TLS.
            insecure: self.shared.access.given_up(),
        }
    }

    /// Collects the status reports of all members.
    pub fn overview(&self) -> Overview<'_> {
        Overview { reporter: &self.shared.reporter, driver: &self.driver }
    }
}
