//! [`Server`], a whole node except for its HTTP server, and how it is started.
//!
//! The binary starts a node in three steps:
//!
//! 1. [`Server::start`] opens the store, creates the node's parts (`assembly`), and starts the membership task.
//! 2. Each worker thread calls the function from [`Server::worker`], to get its own services for clients and peers.
//! 3. [`Server::join`] starts the background loops and joins the cluster (`join.rs`).
//!
//! *Worker threads* serve the requests of clients and peers. One *control thread* owns the `Server`, and runs the
//! background loops. Any code that sends requests to replicas needs a `Driver`, which coordinates them. A driver's
//! connections belong to the thread that made it, so each thread makes its own (`driver_factory`).
//!
//! `end.rs` has the methods that stop a node.

mod assembly;

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use rondo_config::Settings;
use rondo_coordinator::HedgeBudget;
use rondo_host::workers::PerWorker;
use rondo_metrics::Metrics;
use rondo_peers::{Network, PeerServer, Peers};
use rondo_ring::View;
use rondo_storage::store::{DataDirectory, DirectoryError, Store};
use tokio::sync::watch;

use crate::background::anti_entropy::ClientLatencies;
use crate::background::handoff::{self, HintDelivery};
use crate::background::transfers::TransferDriver;
use crate::background::{gaps, handover, indexes, intents, late_writes, maintenance};
use crate::base::budget::MemoryBudget;
use crate::control::PeerControl;
use crate::error::ServerError;
use crate::lifecycle::credentials::Credentials;
use crate::lifecycle::join::Joining;
use crate::lifecycle::premises::{BoundAddresses, HostResources};
use crate::lifecycle::restores::Restores;
use crate::membership::{ProcessEnd, successor};
use crate::observe::overview::ClientRequests;
use crate::problem::Problem;
use crate::request::drive::Driver;
use crate::request::evaluators::SharedEvaluators;
use crate::request::local_store::LocalStore;
use crate::request::mailbox::Acknowledgements;
use crate::request::pages::Pages;
use crate::request::register::Elections;
use crate::service::conversion;
use crate::service::peer::Handler;
use crate::service::{Readiness, Service, SharedServices, bucket_change};
use crate::time::{Clock, SystemClock};
use assembly::{BackgroundParts, CoreParts};

/// A node without its HTTP server. It belongs to the control thread, which does the node's background work.
pub struct Server {
    settings: Settings,
    pub(crate) credentials: Arc<Credentials>,
    clock: Clock,
    pub(super) local: LocalStore,
    pub(crate) shared: Arc<SharedServices>,
    /// Sets whether the node is waiting, ready or draining.
    pub(super) ready: Arc<watch::Sender<Readiness>>,
    pub(super) network: Arc<Network>,
    peers: Arc<PeerControl>,
    /// The number of hedged reads: those that have asked an additional replica because another one was late.
    hedged_total: Arc<AtomicU64>,
    /// The elections of leaders for linearizable keys, shared by all worker threads.
    elections: Arc<Elections>,
    /// The state of conditional writes in eventual buckets, shared by all worker threads.
    pub(super) evaluators: Arc<SharedEvaluators>,
    pub(super) bound: BoundAddresses,
}

/// How the membership of a node has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipEnd {
    /// The node was asked to leave, and has handed over all its data.
    Left,
    /// The node was removed while it was away. It can [begin again](Server::restart_as_new_node).
    Removed,
    /// The members remember a later start of this node than its disk does, so the disk is an old copy. The node must
    /// [start again](Server::restart_as_old_copy), to be refilled.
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
struct OpenedNode {
    credentials: Arc<Credentials>,
    store: Arc<Store>,
    bound: BoundAddresses,
    clock: Clock,
}

impl Server {
    /// Opens the store, and starts the membership task. Call [`Server::join`] next.
    ///
    /// `premises` has what the process has already acquired: the data directory, the ports and the credentials.
    /// `latencies` and `requests` are closures that read the HTTP server's measurements of its clients.
    pub fn start(
        premises: HostResources,
        settings: Settings,
        registry: &Metrics,
        latencies: ClientLatencies,
        requests: ClientRequests,
    ) -> Result<(Self, Ports), ServerError> {
        let clock = Clock::start();
        let HostResources { credentials, directory, client, peer } = premises;
        let bound = BoundAddresses { client: client.local_addr()?, peer: peer.local_addr()? };
        let store = open_store(&directory, &settings)?;

        let opened = OpenedNode { credentials, store, bound, clock };
        let server = Self::assemble(opened, settings, registry, latencies, requests)?;

        let client = tokio::net::TcpListener::from_std(client)?;
        let peer = tokio::net::TcpListener::from_std(peer)?;
        Ok((server, Ports { client, peer }))
    }

    /// Like [`start`](Self::start), on a simulated host: with a store that is open, and without ports.
    pub fn simulated(store: Arc<Store>, settings: Settings) -> Result<Self, ServerError> {
        let credentials = Arc::new(Credentials::load(&settings)?);
        let bound = BoundAddresses { client: settings.client_addr, peer: settings.peer_addr };
        let opened = OpenedNode { credentials, store, bound, clock: Clock::start() };

        let no_latencies: ClientLatencies = Box::new(Default::default);
        let no_requests: ClientRequests = Box::new(Default::default);
        Self::assemble(opened, settings, &Metrics::new(), no_latencies, no_requests)
    }

    fn assemble(
        opened: OpenedNode,
        settings: Settings,
        registry: &Metrics,
        latencies: ClientLatencies,
        requests: ClientRequests,
    ) -> Result<Self, ServerError> {
        // The parts are built in layers: the core (store, network and membership), then the state of the background
        // work, and then `shared`, through which all threads reach both. `disk` runs the jobs that wait for the disk.
        let core = CoreParts::start(&opened, &settings)?;
        let (ready, readiness) = watch::channel(Readiness::Waiting("its start".into()));

        let background = BackgroundParts::new(&core, &settings, registry, latencies, requests);
        let hedged_total = background.hedged_total.clone();
        let (shared, disk) = assembly::share_services(&core, background, &settings, registry, readiness)?;

        let server = Self {
            settings,
            credentials: opened.credentials,
            clock: opened.clock,
            ready: Arc::new(ready),
            elections: Arc::default(),
            local: LocalStore::new(core.store, disk),
            shared,
            network: core.network,
            peers: core.peers,
            hedged_total,
            evaluators: Arc::default(),
            bound: opened.bound,
        };
        // Anti-entropy cannot repair a register (a linearizable key) by copying it. It has to send a request to the
        // key's leader, and gets a driver for that.
        server.shared.anti_entropy.set_registers(server.new_driver());

        server.log_start();
        Ok(server)
    }

    fn log_start(&self) {
        // `given_up` lists the security measures that the settings have turned off.
        let given_up = &self.shared.access.given_up;
        if !given_up.is_empty() {
            let without = given_up.join(", ");
            tracing::warn!("insecure: other machines can reach this node without {without}");
        }

        tracing::info!(name = self.settings.name, node = %self.shared.node, client = %self.bound.client,
            peer = %self.bound.peer, data = %self.settings.data_dir.display(), "listening");
    }

    /// Returns the function with which each worker thread creates its service for clients and its server for peers.
    pub fn worker(&self) -> impl Fn() -> (Service, Arc<PeerServer>) + Send + Sync + 'static + use<> {
        let network = self.network.clone();
        let shared = self.shared.clone();
        let new_driver = self.driver_factory();
        // `handlers` has a slot for each worker thread's handler of peer requests. `set` fills the calling thread's
        // slot.
        let handlers = Arc::new(PerWorker::new(usize::from(self.settings.worker_threads)));

        move || {
            let driver = new_driver();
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

            let service = Service::new(shared.clone(), driver);
            let peer_server = PeerServer::new(&network, handlers.clone());
            (service, peer_server)
        }
    }

    /// Creates a [`Driver`], which coordinates requests, for the current thread.
    fn new_driver(&self) -> Arc<Driver> {
        self.driver_factory()()
    }

    /// Returns a function that creates a [`Driver`] for the thread that calls it. The drivers from one such function
    /// share their memory budgets.
    fn driver_factory(&self) -> impl Fn() -> Arc<Driver> + Clone + Send + Sync + 'static + use<> {
        let local = self.local.clone();
        let network = self.network.clone();
        let shared = self.shared.clone();
        let options = self.settings.coordinator.clone();
        let hedged_total = self.hedged_total.clone();
        let elections = self.elections.clone();
        let evaluators = self.evaluators.clone();
        let slow = self.settings.log.slow();

        // `pages` reads listings from the local store. The two budgets limit the memory for large siblings: in replies
        // to other nodes, and in the writes that other nodes forward to this one.
        let pages = Pages::new(usize::from(self.settings.worker_threads));
        let replies = MemoryBudget::new(self.settings.limits.body_bytes_in_flight as usize);
        let forwarded_writes = MemoryBudget::new(self.settings.limits.body_bytes_in_flight as usize);

        let membership = self.shared.membership.clone();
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

    /// Starts the background loops, and joins the cluster. The returned future resolves only if the node has to end,
    /// and gives the reason.
    pub fn join(&self) -> impl Future<Output = Result<MembershipEnd, ServerError>> + use<> {
        self.spawn_background_loops();
        // Reloads the files with secrets and certificates whenever they change.
        self.credentials.follow(self.network.identity(), &self.shared);

        let store = self.local.store().clone();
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
        let joining_task = rondo_host::spawn(joining.run(self.ready.clone()));

        let membership = self.shared.membership.clone();
        async move {
            let end = tokio::select! {
                biased;
                error = failure_of(joining_task) => return Err(error),
                end = membership.ended() => end,
            };
            conclude_membership(end, &directory)
        }
    }

    /// Starts the loops that run on the control thread for as long as the process lives.
    fn spawn_background_loops(&self) {
        let shared = &self.shared;
        let SharedServices { workers, membership, buckets, anti_entropy, .. } = &**shared;
        let store = self.local.store();
        // `pace` slows background work down, so that clients do not have to wait for it.
        let pace = &anti_entropy.pace;

        // Despite the names, `workers` and `worker` have nothing to do with worker threads. `workers` is the list of
        // the background loops, and a `worker` is the handle through which one loop reports its activity for the status
        // and the metrics.
        workers.spawn("maintenance", |worker| maintenance::run(store.clone(), membership.clone(), worker));

        let delivery = HintDelivery {
            store: store.clone(),
            membership: membership.clone(),
            buckets: buckets.clone(),
            clock: self.clock,
            age_max: Duration::from_secs(self.settings.store.hint_age_s.into()),
        };
        workers.spawn("hints", |worker| handoff::deliver(delivery, self.network.clone(), worker));
        // While this node is drained, sends other replicas the writes that only it may have.
        workers.spawn("handover", |worker| {
            handover::run(membership.drain.clone(), anti_entropy.clone(), self.clock, worker)
        });

        workers.spawn("anti-entropy", |worker| anti_entropy.clone().run(worker));
        workers.spawn("reaping", |worker| shared.stability.clone().run(worker));
        // Reads all tables, to find damage in rows that no client reads.
        workers.spawn("scrub", |worker| shared.scrubber.clone().run(worker));
        workers.spawn("indexes", |worker| indexes::run(store.clone(), buckets.clone(), pace.clone(), worker));
        workers.spawn("quotas", |worker| shared.usage.clone().run_quotas(pace.clone(), worker));
        // Repairs replicas that have missed writes for which no hint was kept.
        workers.spawn("omitted-hints", |worker| anti_entropy.clone().make_up_for_omissions(worker));

        workers.spawn("regions", |worker| shared.reporter.regions().clone().run(worker));
        workers.spawn("samples", |worker| shared.reporter.clone().run(worker));
        // Learns of the backups that were made while this node was away.
        workers.spawn("last-backup", |worker| shared.backups.clone().learn_missed(worker));

        // Resumes the requests of buckets that an abandoned change of mode or N has left paused.
        workers.spawn("fences", |worker| bucket_change::lift_abandoned_fences(shared.clone(), worker));
        // Converts buckets that already have data to another kind.
        workers.spawn("conversions", |worker| conversion::worker::run(shared.clone(), self.driver_factory(), worker));
        // Tells the other members where this node's change feeds may lack writes.
        workers.spawn("gaps", |worker| gaps::share(membership.clone(), buckets.clone(), store.clone(), worker));
        // Saves, for an operator, the writes that no longer fit their bucket because its mode has changed.
        workers.spawn("late-writes", |worker| late_writes::run(self.new_driver(), shared.history.clone(), worker));
        // Resolves the intents that interrupted transactions have left behind.
        workers.spawn("intents", |worker| intents::sweep(self.new_driver(), worker));

        workers.spawn("transfers", |worker| {
            let driver = TransferDriver {
                table: shared.admin.transfers.clone(),
                anti_entropy: anti_entropy.clone(),
                membership: membership.clone(),
                buckets: buckets.clone(),
                worker,
            };
            driver.run()
        });
    }

    /// A service for the current thread.
    pub fn service(&self) -> Service {
        Service::new(self.shared.clone(), self.new_driver())
    }

    /// Adds a health check to the ones that this node runs on itself. The check must not block.
    pub fn add_check(&self, check: impl Fn() -> Option<Problem> + Send + 'static) {
        self.shared.reporter.add_check(check);
    }
}

/// Tells the binary how the membership has ended.
///
/// Each start of a node has a number, and a process ends if the members know a higher one for its node. Say this is
/// start 6, on a disk from an old copy, and they remember start 9. `successor::note` then stores 9, so that the next
/// process takes a higher number instead of 7, with which it would end too.
fn conclude_membership(end: ProcessEnd, directory: &DataDirectory) -> Result<MembershipEnd, ServerError> {
    match end {
        ProcessEnd::Left => Ok(MembershipEnd::Left),
        ProcessEnd::Removed => Ok(MembershipEnd::Removed),
        ProcessEnd::Outdated { start } => {
            // The node restarts by itself, so a failure here is fatal. Without the stored number, each new process
            // would end in the same way.
            successor::note(directory, start).map_err(std::io::Error::other)?;
            Ok(MembershipEnd::Outdated)
        }
        // Another process, at `address`, runs as this node and has started later.
        ProcessEnd::Succeeded { address, start } => {
            if let Err(error) = successor::note(directory, start) {
                tracing::warn!(%error, "cannot record the later start of this node, so the next start may have \
                    to exit too");
            }
            Err(ServerError::Succeeded { address, start })
        }
    }
}

/// Waits until the joining task fails. It never ends otherwise, because a node that has joined goes on serving.
async fn failure_of(joining_task: tokio::task::JoinHandle<Result<Infallible, ServerError>>) -> ServerError {
    match joining_task.await {
        Ok(Err(error)) => error,
        Err(panic) => ServerError::System(std::io::Error::other(panic)),
    }
}

fn open_store(directory: &Arc<DataDirectory>, settings: &Settings) -> Result<Arc<Store>, DirectoryError> {
    let store = Store::open(directory.clone(), &settings.store, &settings.engine, Arc::new(SystemClock))?;
    store.limit_siblings(settings.limits.siblings_bytes_max());
    Ok(Arc::new(store))
}
