//! Starting a node, except for its HTTP server.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use rondo_config::Settings;
use rondo_coordinator::{Bucket, HedgeBudget};
use rondo_host::workers::PerWorker;
use rondo_metrics::Metrics;
use rondo_peers::{AddressBook, Control, Network, PeerOptions, PeerServer, Peers};
use rondo_ring::View;
use rondo_storage::store::{DataDirectory, DirectoryError, Store};
use tokio::sync::watch;

use crate::background::anti_entropy::{AntiEntropy, ClientLatencies, ExchangeParts};
use crate::background::backup::{BackupParts, Backups};
use crate::background::handoff::{self, HintDelivery};
use crate::background::regions::RegionWatch;
use crate::background::scrub::Scrubber;
use crate::background::stability::StabilityDriver;
use crate::background::transfers::TransferDriver;
use crate::background::usage::UsageCounter;
use crate::background::{gaps, handover, indexes, late_writes, maintenance};
use crate::base::budget::Budget;
use crate::base::events::EventLog;
use crate::base::workers::Workers;
use crate::catalogue::access::AccessTokens;
use crate::catalogue::buckets::Buckets;
use crate::control::PeerControl;
use crate::error::ServerError;
use crate::lifecycle::credentials::Credentials;
use crate::lifecycle::introduction::{bootstrap_record, listening, own_record};
use crate::lifecycle::join::Joining;
use crate::lifecycle::premises::Premises;
use crate::lifecycle::restores::Restores;
use crate::membership::files::Files;
use crate::membership::successor;
use crate::membership::transfer_table::TransferTable;
use crate::membership::{self, MembershipConfig, ProcessEnd};
use crate::observe::audit::AuditLog;
use crate::observe::forecast::{Forecaster, ForecasterParts};
use crate::observe::metrics;
use crate::observe::overview::{ClientRequests, Reporter, ReporterParts};
use crate::observe::staleness::Estimator;
use crate::observe::transactions::TransactionMetrics;
use crate::problem::Problem;
use crate::request::disk::Disk;
use crate::request::drive::Driver;
use crate::request::evaluators::SharedEvaluators;
use crate::request::local_store::LocalStore;
use crate::request::mailbox::Acknowledgements;
use crate::request::pages::Pages;
use crate::request::register::Elections;
use crate::request::transaction::Transactions;
use crate::request::watch::{ChangeLog, Watches};
use crate::service::admin::Admin;
use crate::service::conversion;
use crate::service::deletes::RecentDeletes;
use crate::service::notices::Notices;
use crate::service::peer::Handler;
use crate::service::{Access, Readiness, Service, SharedServices, bucket_change};
use crate::time::{Clock, SystemClock};

/// A node without its HTTP server: what the control thread owns.
pub struct Server {
    settings: Settings,
    pub(crate) credentials: Arc<Credentials>,
    clock: Clock,
    pub(super) local: LocalStore,
    pub(crate) shared: Arc<SharedServices>,
    pub(super) ready: Arc<watch::Sender<Readiness>>,
    pub(super) network: Arc<Network>,
    peers: Arc<PeerControl>,
    hedged_total: Arc<AtomicU64>,
    elections: Arc<Elections>,
    pub(super) evaluators: Arc<SharedEvaluators>,
    /// The addresses of the ports.
    pub(super) bound: (SocketAddr, SocketAddr),
}

/// How the membership of a node has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipEnd {
    /// The node was asked to leave, and has given back everything.
    Left,
    /// The node was removed while it was away. It can [begin again](Server::begin_again).
    Removed,
    /// The members remember starts of this node that its disk lacks. It must [start again](Server::start_again), to be refilled.
    Outdated,
}

/// The open ports of a node.
pub struct Ports {
    /// For clients.
    pub client: tokio::net::TcpListener,
    /// For the other nodes.
    pub peer: tokio::net::TcpListener,
}

/// What a node has once its store is open.
struct Opened {
    credentials: Arc<Credentials>,
    store: Arc<Store>,
    bound: (SocketAddr, SocketAddr),
    clock: Clock,
}

impl Server {
    /// Opens the store, and starts the membership. [`Server::join`] looks for the cluster.
    pub fn start(
        premises: Premises,
        settings: Settings,
        registry: &Metrics,
        latencies: ClientLatencies,
        requests: ClientRequests,
    ) -> Result<(Self, Ports), ServerError> {
        let clock = Clock::start();
        let Premises { credentials, directory, client, peer } = premises;
        let bound = (client.local_addr()?, peer.local_addr()?);
        let store = open_store(&directory, &settings)?;
        let server =
            Self::assemble(Opened { credentials, store, bound, clock }, settings, registry, latencies, requests)?;
        let (client, peer) = (tokio::net::TcpListener::from_std(client)?, tokio::net::TcpListener::from_std(peer)?);
        Ok((server, Ports { client, peer }))
    }

    /// Like [`start`](Self::start), on a simulated host: with a store that is open, and without ports.
    pub fn simulated(store: Arc<Store>, settings: Settings) -> Result<Self, ServerError> {
        let (credentials, bound) =
            (Arc::new(Credentials::load(&settings)?), (settings.client_addr, settings.peer_addr));
        let opened = Opened { credentials, store, bound, clock: Clock::start() };
        Self::assemble(opened, settings, &Metrics::new(), Box::new(Default::default), Box::new(Default::default))
    }

    fn assemble(
        Opened { credentials, store, bound, clock }: Opened,
        settings: Settings,
        registry: &Metrics,
        latencies: ClientLatencies,
        requests: ClientRequests,
    ) -> Result<Self, ServerError> {
        let directory = store.directory().expect("invariant: a server's store has a directory").clone();
        let access = Arc::new(AccessTokens::new(&credentials.access_tokens()));
        let identity = Arc::new(credentials.identity(directory.node()));
        let failover_delay_min = settings.coordinator.failover_delay_min().max(settings.peer_timeout_min() / 20);
        let options = PeerOptions { failover_delay_min, ..PeerOptions::default() }
            .with_queues_of(settings.engine.queue_bytes as usize)
            .with_timeouts_of_at_least(settings.peer_timeout_min());
        let network = Network::new(identity, Arc::new(AddressBook::new()), options, clock.origin());
        network.set_store(store.clone());
        network.set_own_ip(bound.1.ip());
        let control = Arc::new(Control::new(&network));
        let port = bound.1.port();
        let acceptance = Arc::default();
        let runtime = tokio::runtime::Handle::current();
        let peers = Arc::new(PeerControl { control, runtime, network: network.clone(), port, acceptance });
        let buckets = Arc::new(Buckets::new(Bucket { n: settings.n, ..Bucket::default() }));
        let files = Files::open(directory.clone())?;
        let transfers = TransferTable::new(directory.node(), files.installed()?, store.clone(), clock);
        let transfers = Arc::new(transfers);
        let history = EventLog::open(directory.path(), &settings.name);
        let beginning = MembershipConfig {
            this: own_record(&settings, &directory, bound),
            bootstrap_record: bootstrap_record(&settings),
            listening: listening(&settings),
            seeds: settings.seeds.clone(),
            options: settings.gossip.clone(),
            upgrade: settings.upgrade.clone(),
            files,
            buckets: buckets.clone(),
            access: access.clone(),
            transfers: transfers.clone(),
            history: history.clone(),
        };
        let membership = membership::start(beginning, peers.clone(), store.clone(), clock)?;
        let (ready, readiness) = watch::channel(Readiness::Waiting("its start".into()));
        let anti_entropy = AntiEntropy::new(ExchangeParts {
            options: settings.anti_entropy.clone(),
            node: directory.node(),
            store: store.clone(),
            peers: peers.clone(),
            membership: membership.clone(),
            buckets: buckets.clone(),
            clock,
            latencies,
        });
        anti_entropy.register_metrics(registry);
        let reap_interval = settings.anti_entropy.reap_interval();
        let stability = StabilityDriver::new(anti_entropy.clone(), clock, reap_interval);
        stability.register_metrics(registry);
        let scrubber = Scrubber::new(settings.anti_entropy.scrub_days, store.clone(), clock, anti_entropy.pace.clone());
        scrubber.register_metrics(registry);
        metrics::register(registry, &store, &network, &membership);
        let hedged_total = metrics::register_hedges(registry);
        let usage = UsageCounter::new(store.clone(), buckets.clone(), membership.clone(), peers.clone(), clock);
        let regions = RegionWatch::new(store.clone(), membership.clone(), peers.clone());
        let parts = BackupParts {
            regions: regions.clone(),
            directory: directory.clone(),
            store: store.clone(),
            buckets: buckets.clone(),
            membership: membership.clone(),
            anti_entropy: anti_entropy.clone(),
            peers: peers.clone(),
            history: history.clone(),
            clock,
            usage: usage.clone(),
            target: settings.backup_target.clone(),
            encrypt_to: settings.backup_encrypt_to.clone(),
            access: access.clone(),
            age_max: Duration::from_secs(3_600 * u64::from(settings.backup_age_hours)),
        };
        let backups = Backups::new(parts, registry);
        let transactions = Arc::<Transactions>::default();
        registry.register(TransactionMetrics(transactions.clone()));
        let forecaster = Forecaster::new(ForecasterParts {
            store: store.clone(),
            membership: membership.clone(),
            buckets: buckets.clone(),
            transfers: transfers.clone(),
            usage: usage.clone(),
            peers: peers.clone(),
            clock,
        });
        let reporter = Reporter::new(ReporterParts {
            forecaster: forecaster.clone(),
            transactions: transactions.clone(),
            node: directory.node(),
            clock,
            store: store.clone(),
            membership: membership.clone(),
            anti_entropy: anti_entropy.clone(),
            stability: stability.clone(),
            transfers: transfers.clone(),
            backups: backups.clone(),
            usage: usage.clone(),
            tokens: access.clone(),
            regions,
            peers: peers.clone(),
            history: history.clone(),
            requests,
        });
        let changes = Arc::new(ChangeLog::new(settings.limits.body_bytes_in_flight));
        store.observe(changes.clone());
        let watches =
            Watches::start(changes.clone(), store.clone(), peers.clone(), membership.clone(), buckets.clone())?;
        let disk = Disk::start(store.clone(), clock, settings.peer_timeout_min(), tokio::runtime::Handle::current())?;
        metrics::register_disk(registry, &disk);
        let access = Access {
            tokens: access,
            requires_tokens: settings.requires_tokens(),
            given_up: settings.given_up(),
            audit: AuditLog::open(directory.path(), &settings.name)?,
            membership: membership.clone(),
            store: store.clone(),
            clock,
        };
        let admin = Admin {
            node: directory.node(),
            membership: membership.clone(),
            buckets: buckets.clone(),
            transfers,
            peers: peers.clone(),
            forecaster,
        };
        let workers = Workers::default();
        registry.register(workers.clone());
        let shared = Arc::new(SharedServices {
            workers,
            transactions,
            node: directory.node(),
            clock,
            membership,
            buckets,
            access,
            admin,
            anti_entropy,
            stability,
            usage,
            backups,
            reporter,
            notices: Arc::new(Notices::new(peers.clone(), history.clone())),
            recent_deletes: RecentDeletes::default(),
            conversions: conversion::Conversions::default(),
            history,
            watches,
            scrubber,
            tokens: ArcSwapOption::empty(),
            readiness,
            is_cut_off: false.into(),
            staleness: Estimator::new(network.clone()),
        });
        let (ready, elections) = (Arc::new(ready), Arc::<Elections>::default());
        let local = LocalStore::new(store, disk);
        let server = Self {
            settings,
            credentials,
            clock,
            local,
            shared,
            ready,
            network,
            peers,
            hedged_total,
            elections,
            evaluators: Arc::default(),
            bound,
        };
        server.shared.anti_entropy.set_registers(server.drivers()());
        if !server.shared.access.given_up.is_empty() {
            let without = server.shared.access.given_up.join(", ");
            tracing::warn!("insecure: other machines can reach this node without {without}");
        }
        tracing::info!(name = server.settings.name, node = %server.shared.node, client = %bound.0, peer = %bound.1,
            data = %server.settings.data_dir.display(), "listening");
        Ok(server)
    }

    /// Returns the function with which each worker thread creates its service for clients and its server for peers.
    pub fn worker(&self) -> impl Fn() -> (Service, Arc<PeerServer>) + Send + Sync + 'static + use<> {
        let (network, shared, drivers) = (self.network.clone(), self.shared.clone(), self.drivers());
        let handlers = Arc::new(PerWorker::new(usize::from(self.settings.worker_threads)));
        move || {
            let driver = drivers();
            handlers.set(Handler {
                driver: driver.clone(),
                membership: shared.membership.clone(),
                anti_entropy: shared.anti_entropy.clone(),
                transfers: shared.admin.transfers.clone(),
                usage: shared.usage.clone(),
                backups: shared.backups.clone(),
                history: shared.history.clone(),
                notices: shared.notices.clone(),
                changes: shared.watches.log().clone(),
                reporter: shared.reporter.clone(),
                network: network.clone(),
            });
            (Service::new(shared.clone(), driver), PeerServer::new(&network, handlers.clone()))
        }
    }

    /// Returns the function that creates a driver for the current thread.
    fn drivers(&self) -> impl Fn() -> Arc<Driver> + Clone + Send + Sync + 'static + use<> {
        let (local, network, shared) = (self.local.clone(), self.network.clone(), self.shared.clone());
        let (options, hedged_total) = (self.settings.coordinator.clone(), self.hedged_total.clone());
        let pages = Pages::new(usize::from(self.settings.worker_threads));
        let replies = Budget::new(self.settings.limits.body_bytes_in_flight as usize);
        let forwarded_writes = Budget::new(self.settings.limits.body_bytes_in_flight as usize);
        let (membership, elections) = (self.shared.membership.clone(), self.elections.clone());
        let evaluators = self.evaluators.clone();
        let slow = self.settings.log.slow();
        let newest_view: Arc<dyn Fn() -> Option<Arc<View>> + Send + Sync> =
            Arc::new(move || membership.now().view.clone());
        move || {
            Arc::new(Driver {
                local: local.clone(),
                replicas: Peers::for_clients(&network),
                newest_view: newest_view.clone(),
                clock: shared.clock,
                options: options.clone(),
                pages: pages.clone(),
                replies: replies.clone(),
                forwarded_writes: forwarded_writes.clone(),
                hedges: HedgeBudget::default(),
                hedged_total: hedged_total.clone(),
                commits: shared.staleness.shard(),
                acks: Acknowledgements::start(),
                buckets: shared.buckets.clone(),
                elections: elections.clone(),
                evaluators: evaluators.clone(),
                transactions: shared.transactions.clone(),
                drain: shared.membership.drain.clone(),
                slow,
            })
        }
    }

    /// Starts the background tasks, which look for the cluster. The result is the reason why the node has to end, if it
    /// ever has to.
    pub fn join(&self) -> impl Future<Output = Result<MembershipEnd, ServerError>> + use<> {
        let (store, membership) = (self.local.store().clone(), self.shared.membership.clone());
        let SharedServices { workers, buckets, anti_entropy, admin, .. } = &*self.shared;
        workers.spawn("maintenance", |worker| maintenance::run(store.clone(), membership.clone(), worker));
        let delivering = HintDelivery {
            store: store.clone(),
            membership: membership.clone(),
            buckets: buckets.clone(),
            clock: self.clock,
            age_max: Duration::from_secs(self.settings.store.hint_age_s.into()),
        };
        workers.spawn("hints", |worker| handoff::deliver(delivering, self.network.clone(), worker));
        workers.spawn("handover", |worker| {
            handover::run(membership.drain.clone(), anti_entropy.clone(), self.clock, worker)
        });
        workers.spawn("anti-entropy", |worker| anti_entropy.clone().run(worker));
        workers.spawn("reaping", |worker| self.shared.stability.clone().run(worker));
        workers.spawn("scrub", |worker| self.shared.scrubber.clone().run(worker));
        workers
            .spawn("indexes", |worker| indexes::run(store.clone(), buckets.clone(), anti_entropy.pace.clone(), worker));
        workers.spawn("quotas", |worker| self.shared.usage.clone().run_quotas(anti_entropy.pace.clone(), worker));
        workers.spawn("omitted-hints", |worker| anti_entropy.clone().make_up_for_omissions(worker));
        workers.spawn("regions", |worker| self.shared.reporter.regions().clone().run(worker));
        workers.spawn("samples", |worker| self.shared.reporter.clone().run(worker));
        workers.spawn("last-backup", |worker| self.shared.backups.clone().learn_missed(worker));
        workers.spawn("fences", |worker| bucket_change::lift_abandoned_fences(self.shared.clone(), worker));
        workers.spawn("conversions", |worker| conversion::worker::run(self.shared.clone(), self.drivers(), worker));
        workers.spawn("gaps", |worker| {
            gaps::share(self.shared.membership.clone(), self.shared.buckets.clone(), store.clone(), worker)
        });
        workers.spawn("late-writes", |worker| late_writes::run(self.drivers()(), self.shared.history.clone(), worker));
        workers.spawn("intents", |worker| crate::background::intents::sweep(self.drivers()(), worker));
        workers.spawn("transfers", |worker| {
            let (table, anti_entropy) = (admin.transfers.clone(), anti_entropy.clone());
            TransferDriver { table, anti_entropy, membership: membership.clone(), buckets: buckets.clone(), worker }
                .run()
        });
        self.credentials.follow(self.network.identity(), &self.shared);
        let directory = store.directory().expect("invariant: a server's store has a directory").clone();
        let joining = Joining {
            restores: Restores::of(&self.settings),
            credentials: self.credentials.clone(),
            clock: self.clock,
            store,
            shared: self.shared.clone(),
            network: self.network.clone(),
            peers: self.peers.clone(),
        };
        let joined = rondo_host::spawn(joining.run(self.ready.clone()));
        async move {
            let end = tokio::select! {
                biased;
                error = failed(joined) => return Err(error),
                end = membership.ended() => end,
            };
            match end {
                ProcessEnd::Left => Ok(MembershipEnd::Left),
                ProcessEnd::Removed => Ok(MembershipEnd::Removed),
                ProcessEnd::Outdated { start } => {
                    // Without the note, the next process would end in the same way, and so on.
                    successor::note(&directory, start).map_err(std::io::Error::other)?;
                    Ok(MembershipEnd::Outdated)
                }
                ProcessEnd::Succeeded { address, start } => {
                    if let Err(error) = successor::note(&directory, start) {
                        tracing::warn!(%error, "cannot record the later start of this node, so the next start may have \
                            to exit too");
                    }
                    Err(ServerError::Succeeded { address, start })
                }
            }
        }
    }

    /// A service for the current thread.
    pub fn service(&self) -> Service {
        Service::new(self.shared.clone(), self.drivers()())
    }

    /// Adds a check to those that this node makes of itself. It must not block.
    pub fn add_check(&self, check: impl Fn() -> Option<Problem> + Send + 'static) {
        self.shared.reporter.add_check(check);
    }
}

/// Waits for an error. Without one the task never ends, because a node that has joined goes on serving.
async fn failed(joined: tokio::task::JoinHandle<Result<Infallible, ServerError>>) -> ServerError {
    match joined.await {
        Ok(Err(error)) => error,
        Err(panic) => ServerError::System(std::io::Error::other(panic)),
    }
}

fn open_store(directory: &Arc<DataDirectory>, settings: &Settings) -> Result<Arc<Store>, DirectoryError> {
    let store = Store::open(directory.clone(), &settings.store, &settings.engine, Arc::new(SystemClock))?;
    store.limit_siblings(settings.limits.siblings_bytes_max());
    Ok(Arc::new(store))
}
