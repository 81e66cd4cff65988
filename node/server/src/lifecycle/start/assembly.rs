//! Creates the parts of a node and connects them, once its store is open. `Server::assemble` calls the steps in order:
//!
//! 1. [`CoreParts::start`] creates what nearly every other part needs: the network, the bucket properties and the
//!    membership task.
//! 2. [`BackgroundParts::new`] creates the parts that repair, back up and report. `Server::join` starts their loops.
//! 3. [`share_services`] adds the parts that serve clients, and bundles everything for the worker threads.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use rondo_config::Settings;
use rondo_coordinator::Bucket;
use rondo_metrics::Metrics;
use rondo_peers::{AddressBook, Control, Network, PeerOptions};
use rondo_storage::store::{DataDirectory, Store};
use tokio::sync::watch;

use super::OpenedNode;
use crate::background::anti_entropy::{AntiEntropy, AntiEntropyParts, ClientLatencies};
use crate::background::backup::{BackupParts, Backups};
use crate::background::regions::RegionWatch;
use crate::background::scrub::Scrubber;
use crate::background::stability::StabilityDriver;
use crate::background::usage::UsageCounter;
use crate::base::events::EventLog;
use crate::base::workers::BackgroundWorkers;
use crate::catalogue::access::AccessTokens;
use crate::catalogue::buckets::Buckets;
use crate::control::PeerControl;
use crate::error::ServerError;
use crate::lifecycle::introduction::{bootstrap_options, invitation_wait, own_record};
use crate::membership::files::Files;
use crate::membership::transfer_table::TransferTable;
use crate::membership::{self, Membership, MembershipConfig};
use crate::observe::audit::AuditLog;
use crate::observe::forecast::{Forecaster, ForecasterParts};
use crate::observe::metrics;
use crate::observe::overview::{ClientRequests, Reporter, ReporterParts};
use crate::observe::staleness::Estimator;
use crate::observe::transactions::TransactionMetrics;
use crate::request::disk::Disk;
use crate::request::transaction::Transactions;
use crate::request::watch::{ChangeLog, Watches};
use crate::service::admin::Admin;
use crate::service::conversion;
use crate::service::deletes::RecentDeletes;
use crate::service::notices::Notices;
use crate::service::{Access, Readiness, SharedServices};
use crate::time::Clock;

/// A request waits at least 1/20 of the shortest peer timeout before it abandons a node that has stopped responding.
const FAILOVER_DELAY_DIVISOR: u32 = 20;
const SECONDS_PER_HOUR: u64 = 3_600;

/// The parts that nearly all others depend on.
pub(super) struct CoreParts {
    directory: Arc<DataDirectory>,
    pub(super) store: Arc<Store>,
    clock: Clock,
    access_tokens: Arc<AccessTokens>,
    pub(super) network: Arc<Network>,
    /// Sends control messages, such as gossip, to other nodes.
    pub(super) peers: Arc<PeerControl>,
    buckets: Arc<Buckets>,
    /// The progress of the partitions that this node copies or removes after a topology change.
    transfers: Arc<TransferTable>,
    /// The events that operators see, such as joins and failures.
    history: EventLog,
    membership: Membership,
}

impl CoreParts {
    /// Creates the parts, and starts the membership task.
    pub(super) fn start(opened: &OpenedNode, settings: &Settings) -> Result<Self, ServerError> {
        let store = opened.store.clone();
        let clock = opened.clock;
        let directory = store.directory().expect("invariant: a server's store has a directory").clone();
        let access_tokens = Arc::new(AccessTokens::new(&opened.credentials.access_tokens()));

        let network = create_network(opened, settings, &directory);
        let peers = Arc::new(PeerControl {
            control: Arc::new(Control::new(&network)),
            runtime: tokio::runtime::Handle::current(),
            network: network.clone(),
            port: opened.bound.peer.port(),
            acceptance: Arc::default(),
        });

        let buckets = Arc::new(Buckets::new(Bucket { n: settings.n, ..Bucket::default() }));
        let files = Files::open(directory.clone())?;
        let transfers = Arc::new(TransferTable::new(directory.node(), files.installed()?, store.clone(), clock));
        let history = EventLog::open(directory.path(), &settings.name);

        let config = MembershipConfig {
            this: own_record(settings, &directory, opened.bound),
            bootstrap_options: bootstrap_options(settings),
            invitation_wait: invitation_wait(settings),
            seeds: settings.seeds.clone(),
            options: settings.gossip.clone(),
            upgrade: settings.upgrade.clone(),
            files,
            buckets: buckets.clone(),
            access: access_tokens.clone(),
            transfers: transfers.clone(),
            history: history.clone(),
        };
        let membership = membership::start(config, peers.clone(), store.clone(), clock)?;

        Ok(Self { directory, store, clock, access_tokens, network, peers, buckets, transfers, history, membership })
    }

    fn create_anti_entropy(&self, settings: &Settings, latencies: ClientLatencies) -> Arc<AntiEntropy> {
        AntiEntropy::new(AntiEntropyParts {
            options: settings.anti_entropy.clone(),
            node: self.directory.node(),
            store: self.store.clone(),
            peers: self.peers.clone(),
            membership: self.membership.clone(),
            buckets: self.buckets.clone(),
            clock: self.clock,
            latencies,
        })
    }

    fn backup_parts(
        &self,
        settings: &Settings,
        regions: &Arc<RegionWatch>,
        anti_entropy: &Arc<AntiEntropy>,
        usage: &Arc<UsageCounter>,
    ) -> BackupParts {
        BackupParts {
            regions: regions.clone(),
            directory: self.directory.clone(),
            store: self.store.clone(),
            buckets: self.buckets.clone(),
            membership: self.membership.clone(),
            anti_entropy: anti_entropy.clone(),
            peers: self.peers.clone(),
            history: self.history.clone(),
            clock: self.clock,
            usage: usage.clone(),
            target: settings.backup_target.clone(),
            encrypt_to: settings.backup_encrypt_to.clone(),
            access: self.access_tokens.clone(),
            age_max: Duration::from_secs(SECONDS_PER_HOUR * u64::from(settings.backup_age_hours)),
        }
    }

    fn create_forecaster(&self, usage: &Arc<UsageCounter>) -> Arc<Forecaster> {
        Forecaster::new(ForecasterParts {
            store: self.store.clone(),
            membership: self.membership.clone(),
            buckets: self.buckets.clone(),
            transfers: self.transfers.clone(),
            usage: usage.clone(),
            peers: self.peers.clone(),
            clock: self.clock,
        })
    }

    /// Creates the access control for clients, and opens the audit log.
    fn open_access(&self, settings: &Settings) -> Result<Access, ServerError> {
        Ok(Access {
            tokens: self.access_tokens.clone(),
            requires_tokens: settings.requires_tokens(),
            // The security measures that these settings have turned off.
            given_up: settings.given_up(),
            audit: AuditLog::open(self.directory.path(), &settings.name)?,
            membership: self.membership.clone(),
            store: self.store.clone(),
            clock: self.clock,
        })
    }

    /// Creates the service that changes the cluster's members and version. `forecaster` estimates whether the members'
    /// disks have room for a move of data.
    fn create_admin(&self, forecaster: Arc<Forecaster>) -> Admin {
        Admin {
            node: self.directory.node(),
            membership: self.membership.clone(),
            buckets: self.buckets.clone(),
            transfers: self.transfers.clone(),
            peers: self.peers.clone(),
            forecaster,
        }
    }
}

/// Creates the network to the other nodes. It has no connections yet.
fn create_network(opened: &OpenedNode, settings: &Settings, directory: &DataDirectory) -> Arc<Network> {
    let identity = Arc::new(opened.credentials.identity(directory.node()));

    let timeout_min = settings.peer_timeout_min();
    // The *failover delay* is the time after which a request abandons a node that has stopped responding.
    let failover_delay_min = settings.coordinator.failover_delay_min().max(timeout_min / FAILOVER_DELAY_DIVISOR);
    let options = PeerOptions { failover_delay_min, ..PeerOptions::default() }
        .with_queues_of(settings.engine.queue_bytes as usize)
        .with_timeouts_of_at_least(timeout_min);

    let network = Network::new(identity, Arc::new(AddressBook::new()), options, opened.clock.origin());
    network.set_store(opened.store.clone());
    network.set_own_ip(opened.bound.peer.ip());
    network
}

/// The parts that repair, back up and report on the node.
pub(super) struct BackgroundParts {
    anti_entropy: Arc<AntiEntropy>,
    /// Agrees with the other replicas on which deleted and expired objects may be reaped.
    stability: Arc<StabilityDriver>,
    /// Reads all tables in the background, to find damage.
    scrubber: Arc<Scrubber>,
    /// The number of hedged reads: those that have asked an additional replica because another one was late.
    pub(super) hedged_total: Arc<AtomicU64>,
    /// Measures the size of each bucket.
    usage: Arc<UsageCounter>,
    backups: Arc<Backups>,
    transactions: Arc<Transactions>,
    forecaster: Arc<Forecaster>,
    /// Runs this node's health checks, and reports its state to other nodes.
    reporter: Arc<Reporter>,
}

impl BackgroundParts {
    /// Creates the parts, and registers their metrics.
    pub(super) fn new(
        core: &CoreParts,
        settings: &Settings,
        registry: &Metrics,
        latencies: ClientLatencies,
        requests: ClientRequests,
    ) -> Self {
        let CoreParts { store, buckets, membership, peers, .. } = core;
        let clock = core.clock;

        let anti_entropy = core.create_anti_entropy(settings, latencies);
        anti_entropy.register_metrics(registry);
        let stability = StabilityDriver::new(anti_entropy.clone(), clock, settings.anti_entropy.reap_interval());
        stability.register_metrics(registry);
        let scrubber = Scrubber::new(settings.anti_entropy.scrub_days, store.clone(), clock, anti_entropy.pace.clone());
        scrubber.register_metrics(registry);

        metrics::register(registry, store, &core.network, membership);
        let hedged_total = metrics::register_hedges(registry);

        let usage = UsageCounter::new(store.clone(), buckets.clone(), membership.clone(), peers.clone(), clock);
        let regions = RegionWatch::new(store.clone(), membership.clone(), peers.clone());
        let backups = Backups::new(core.backup_parts(settings, &regions, &anti_entropy, &usage), registry);

        let transactions = Arc::<Transactions>::default();
        registry.register(TransactionMetrics(transactions.clone()));

        let forecaster = core.create_forecaster(&usage);
        let reporter = Reporter::new(ReporterParts {
            forecaster: forecaster.clone(),
            transactions: transactions.clone(),
            node: core.directory.node(),
            clock,
            store: store.clone(),
            membership: membership.clone(),
            anti_entropy: anti_entropy.clone(),
            stability: stability.clone(),
            transfers: core.transfers.clone(),
            backups: backups.clone(),
            usage: usage.clone(),
            tokens: core.access_tokens.clone(),
            regions,
            peers: peers.clone(),
            history: core.history.clone(),
            requests,
        });

        Self { anti_entropy, stability, scrubber, hedged_total, usage, backups, transactions, forecaster, reporter }
    }
}

/// Starts the watches and the disk threads. Returns the services that all worker threads share, and the disk threads.
pub(super) fn share_services(
    core: &CoreParts,
    background: BackgroundParts,
    settings: &Settings,
    registry: &Metrics,
    readiness: watch::Receiver<Readiness>,
) -> Result<(Arc<SharedServices>, Arc<Disk>), ServerError> {
    let CoreParts { store, buckets, membership, peers, history, .. } = core;

    let changes = Arc::new(ChangeLog::new(settings.limits.body_bytes_in_flight));
    store.observe(changes.clone());
    let watches = Watches::start(changes, store.clone(), peers.clone(), membership.clone(), buckets.clone())?;

    let disk = Disk::start(store.clone(), core.clock, settings.peer_timeout_min(), tokio::runtime::Handle::current())?;
    metrics::register_disk(registry, &disk);

    let access = core.open_access(settings)?;
    let admin = core.create_admin(background.forecaster);
    let workers = BackgroundWorkers::default();
    registry.register(workers.clone());

    let shared = Arc::new(SharedServices {
        workers,
        transactions: background.transactions,
        node: core.directory.node(),
        clock: core.clock,
        membership: membership.clone(),
        buckets: buckets.clone(),
        access,
        admin,
        anti_entropy: background.anti_entropy,
        stability: background.stability,
        usage: background.usage,
        backups: background.backups,
        reporter: background.reporter,
        notices: Arc::new(Notices::new(peers.clone(), history.clone())),
        recent_deletes: RecentDeletes::default(),
        conversions: conversion::Conversions::default(),
        history: history.clone(),
        watches,
        scrubber: background.scrubber,
        // The codec for `Rondo-Context` values. It is set once the cluster's id is known.
        tokens: ArcSwapOption::empty(),
        readiness,
        is_cut_off: false.into(),
        staleness: Estimator::new(core.network.clone()),
    });
    Ok((shared, disk))
}
