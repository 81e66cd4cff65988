//! The operations that the HTTP router can call. Each worker thread has its own [`Service`] and connections to peers.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use rondo_config::AccessToken;
use rondo_coordinator::{Bucket, ConsistencyLevel, Now};
use rondo_gossip::NodeInfo;
use rondo_peers::Resolver;
use rondo_ring::topology::Role;
use rondo_ring::{NodeId, Replication, ReplicationFactor, View};
use rondo_storage::store::HintCount;
use rondo_storage::versions::ContextTokens;
use tokio::sync::{mpsc, watch};

use crate::BucketError;
use crate::background::anti_entropy::{AntiEntropy, RepairStatus};
use crate::background::backup::Backups;
use crate::background::scrub::{ScrubStatus, Scrubber};
use crate::background::stability::{ReapingStatus, StabilityDriver};
use crate::background::transfers::TransferTable;
use crate::catalogue::access::{AccessTokens, Grant, Sender, TokenChange, TokenRefused};
use crate::catalogue::buckets::Buckets;
use crate::control::PeerControl;
use crate::membership::Membership;
use crate::observe::audit::{AuditEntry, AuditLog};
use crate::observe::events::EventLog;
use crate::observe::overview::{BucketTally, Reporter};
use crate::observe::staleness::{Estimator, Report};
use crate::observe::usage::UsageCounter;
use crate::request::drive::Driver;
use crate::request::rate_limit::RateLimits;
use crate::request::watch::{Missed, Subscription, WatchRefused, Watches};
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
    /// Bucket properties.
    pub(crate) buckets: Arc<Buckets>,
    /// Access tokens.
    pub(crate) access: Arc<AccessTokens>,
    /// Whether clients need access tokens.
    pub(crate) requires_tokens: bool,
    /// What this node gave up although other machines reach it: TLS, access tokens, TLS between nodes, or nothing.
    pub(crate) given_up: Vec<&'static str>,
    /// The audit log.
    pub(crate) audit: AuditLog,
    /// Anti-entropy.
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    /// Finds out which deleted and expired objects can go.
    pub(crate) stability: Arc<StabilityDriver>,
    /// The transfers of partitions.
    pub(crate) transfers: Arc<TransferTable>,
    /// Counts what the buckets hold.
    pub(crate) usage: Arc<UsageCounter>,
    /// The part of this node in backups.
    pub(crate) backups: Arc<Backups>,
    /// Says how this node is.
    pub(crate) reporter: Arc<Reporter>,
    /// The event history.
    pub(crate) history: EventLog,
    /// The watched buckets.
    pub(crate) watches: Arc<Watches>,
    /// Connections to the other nodes, for background work. They belong to the control thread.
    pub(crate) peers: Arc<PeerControl>,
    /// The runtime of the control thread.
    pub(crate) control: tokio::runtime::Handle,
    /// The scrubber, which reads and checks everything on the disk.
    pub(crate) scrubber: Arc<Scrubber>,
    /// Makes and checks causal contexts. Set when the cluster is formed, and again when its secret changes.
    pub(crate) tokens: ArcSwapOption<ContextTokens>,
    /// Readiness, as `/readyz` reports it.
    pub(crate) readiness: watch::Receiver<Readiness>,
    /// Resolver for node addresses that contain host names.
    pub(crate) resolver: Arc<Resolver>,
    /// Measurements for the estimate of staleness.
    pub(crate) staleness: Estimator,
}

/// The node, as the HTTP router sees it. Reads and writes are in `drive.rs`, listings in `list.rs`, the
/// counts of buckets in `usage.rs`, backups in `backup.rs`, and what all members do in `overview.rs`.
pub struct Service {
    pub(crate) shared: Arc<SharedServices>,
    pub(crate) driver: Arc<Driver>,
    /// The operations of this worker, by bucket.
    pub(crate) tally: Arc<BucketTally>,
}

impl Service {
    /// Creates the service of one worker. The driver's connections belong to its thread.
    pub(crate) fn new(shared: Arc<SharedServices>, driver: Arc<Driver>) -> Self {
        Self { tally: shared.reporter.tally(), shared, driver }
    }

    /// Estimates the staleness of reads from a bucket with this N.
    pub async fn staleness(&self, n: ReplicationFactor) -> Arc<Report> {
        let this = self.shared.node;
        let others: Vec<_> = self.members().iter().map(|member| member.id).filter(|&id| id != this).collect();
        self.shared.staleness.report(this, &others, n.get().into(), self.now()).await
    }

    /// Monotonic time since the process started.
    pub fn now(&self) -> Now {
        self.shared.clock.now()
    }

    /// The time of most members, in µs since 1970.
    pub fn wall_us(&self) -> u64 {
        self.driver.local.store().clock().now_us()
    }

    /// The current view. `None` until this node serves requests.
    pub fn view(&self) -> Option<Arc<View>> {
        self.shared.membership.now().view.clone()
    }

    /// The cluster's id. `None` until the cluster is formed.
    pub fn cluster_id(&self) -> Option<u128> {
        self.shared.membership.now().founding.as_ref().map(|founding| founding.cluster)
    }

    /// This node's id.
    pub fn node_id(&self) -> NodeId {
        self.shared.node
    }

    /// All members, in order of names.
    pub fn members(&self) -> Vec<NodeInfo> {
        self.shared.membership.now().members.to_vec()
    }

    /// Whether the node is ready to serve requests. A member that leaves still serves, but clients should go elsewhere.
    pub fn readiness(&self) -> Readiness {
        let readiness = self.shared.readiness.borrow().clone();
        let own_role = || self.view()?.topology().member(self.shared.node).map(|member| member.role);
        if readiness == Readiness::Ready && own_role() == Some(Role::Leaving) {
            return Readiness::Waiting("the end of its membership: this node is leaving the cluster".into());
        }
        readiness
    }

    /// Describes the problem with this node's disk, if there is one.
    pub fn disk_trouble(&self) -> Option<String> {
        self.driver.local.store().status().trouble()
    }

    /// Host names of other nodes that do not resolve, each with the reason.
    pub fn unresolved_names(&self) -> BTreeMap<String, String> {
        self.shared.resolver.unresolved()
    }

    /// Progress of anti-entropy, and the sync status with each other node.
    pub fn repair_status(&self) -> RepairStatus {
        self.shared.anti_entropy.status()
    }

    /// How the removal of deleted and expired objects stands, in the partitions of which this node is the first owner.
    pub fn reaping_status(&self) -> ReapingStatus {
        self.shared.stability.status()
    }

    /// Begins an exchange with every node that shares keys with this one. Returns the ids of these nodes.
    pub fn begin_repair(&self) -> Vec<NodeId> {
        self.shared.anti_entropy.begin_all()
    }

    /// Progress of the scrub of this node's disk.
    pub fn scrub_status(&self) -> ScrubStatus {
        self.shared.scrubber.status()
    }

    /// Begins a scrub of this node's disk at once.
    pub fn begin_scrub(&self) {
        self.shared.scrubber.request_pass();
    }

    /// Counts of the hints that this node keeps, by owner.
    pub fn hints(&self) -> Vec<(NodeId, HintCount)> {
        self.driver.local.store().hints().counts()
    }

    /// Makes and checks causal contexts. `None` until the cluster is formed.
    pub fn tokens(&self) -> Option<Arc<ContextTokens>> {
        self.shared.tokens.load_full()
    }

    /// Whether requests from this node to another one currently fail or stay unanswered.
    pub fn is_failing(&self, node: NodeId) -> bool {
        node != self.shared.node && self.driver.replicas.is_silent(node)
    }

    /// Properties of a bucket, or the cluster's defaults.
    pub fn bucket(&self, name: &str) -> Arc<Bucket> {
        self.shared.buckets.get(name)
    }

    /// The N of a bucket in this view. It follows the property `n` by a resize.
    pub fn replication(&self, view: &View, bucket: &str) -> Replication {
        view.replication(bucket, self.bucket(bucket).first_n())
    }

    /// The level for a request. A number is meant for the property `n`, so it becomes a word until a resize has reached that.
    pub fn level(&self, name: &str, bucket: &Bucket, level: ConsistencyLevel) -> ConsistencyLevel {
        let is_behind = |first| self.view().is_some_and(|view| view.replication(name, first) != bucket.n.into());
        if bucket.state.resized_from.is_some_and(is_behind) { level.for_any_n(bucket.n) } else { level }
    }

    /// Properties of a bucket that has none of its own.
    pub fn default_bucket(&self) -> Arc<Bucket> {
        self.shared.buckets.defaults()
    }

    /// The limits on the traffic of a bucket, if it has some.
    pub fn rate_limits(&self, bucket: &str) -> Option<Arc<RateLimits>> {
        self.shared.buckets.rate_limits(bucket)
    }

    /// All buckets with their own properties, in order of names.
    pub fn buckets(&self) -> Vec<(String, Arc<Bucket>)> {
        self.shared.buckets.all()
    }

    /// Begins to watch a bucket. All writes of the cluster that begin after this are received.
    pub async fn watch(&self, bucket: &str) -> Result<Subscription, WatchRefused> {
        self.shared.watches.subscribe(bucket).await
    }

    /// Reads what a watcher of a bucket has missed after the event with this id.
    pub fn missed(&self, bucket: &str, after: u64) -> mpsc::Receiver<Missed> {
        self.shared.watches.missed(bucket, after)
    }

    /// Waits until this node shuts down.
    pub async fn drained(&self) {
        let mut readiness = self.shared.readiness.clone();
        // An error means that the process is ending.
        drop(readiness.wait_for(|readiness| *readiness == Readiness::Draining).await);
    }

    /// Whether clients need access tokens.
    pub fn requires_tokens(&self) -> bool {
        self.shared.requires_tokens
    }

    /// What this node gave up although other machines reach it: TLS, access tokens, TLS between nodes, or nothing.
    pub fn given_up(&self) -> &[&'static str] {
        &self.shared.given_up
    }

    /// Finds the sender that an access token belongs to.
    pub fn sender(&self, token: &str) -> Result<Arc<Sender>, TokenRefused> {
        self.shared.access.find(token, self.wall_us() / 1_000_000)
    }

    /// Checks that the access token of a long request is still valid.
    pub fn confirm(&self, sender: &Sender) -> Result<(), TokenRefused> {
        self.shared.access.confirm(sender, self.wall_us() / 1_000_000)
    }

    /// All access tokens, in order of their names.
    pub fn access_tokens(&self) -> Vec<Arc<Sender>> {
        self.shared.access.all()
    }

    /// Makes an access token valid on every node. Returns false if the name is taken.
    pub async fn create_access_token(
        &self,
        name: &str,
        token: &AccessToken,
        grant: Grant,
    ) -> Result<bool, BucketError> {
        self.change_token(TokenChange::create(name, token, grant)).await
    }

    /// Creates an access token, or replaces the one of this name in one step. Returns false if nothing had to change.
    pub async fn set_access_token(&self, name: &str, token: &AccessToken, grant: Grant) -> Result<bool, BucketError> {
        self.change_token(TokenChange::set(name, token, grant)).await
    }

    /// Creates an access token from the hash of its text, 64 hex digits. Returns false if there is one of this name.
    pub async fn restore_access_token(&self, name: &str, hash: String, grant: Grant) -> Result<bool, BucketError> {
        self.change_token(TokenChange::restore(name, hash, grant)).await
    }

    /// Revokes an access token on every node. Returns false if there is none of this name.
    pub async fn revoke_access_token(&self, name: &str) -> Result<bool, BucketError> {
        self.change_token(TokenChange::Revoke(name.into())).await
    }

    async fn change_token(&self, change: TokenChange) -> Result<bool, BucketError> {
        self.view().ok_or(BucketError::NotServing)?;
        let random = rondo_host::random();
        let edited = self.shared.membership.edit(move |entries, writes| {
            *writes = change.entries(entries, random)?;
            Ok(!writes.is_empty())
        });
        Ok(edited.await?.0)
    }

    /// Adds an entry to the audit log.
    pub fn audit(&self, entry: &AuditEntry<'_>) {
        self.shared.audit.note(entry, self.now());
    }
}
