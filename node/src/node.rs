//! The life of a node, from `rondo server` to its exit.
//!
//! 1. [`Node::start`] takes the data directory and the ports, migrates old data, and starts the server and the workers.
//! 2. [`Node::run`] joins the cluster. The main thread accepts connections and passes them to the worker threads.
//! 3. After a stop signal, or when the node has left its cluster, [`Node::run`] drains the node and closes the server.
//!
//! The `Server` has the store, the membership and the background work, and knows nothing of HTTP. This file connects it
//! to the HTTP layer. The *drain* here is the orderly end of all connections at shutdown, not `rondo drain`.

use std::error::Error;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use rondo_config::Settings;
use rondo_http::{Http, Log, SharedHttpState};
use rondo_kubernetes::Pod;
use rondo_metrics::Metrics;
use rondo_server::{HostResources, MembershipEnd, Ports, Server, ServerError, descriptors};
use rondo_tls::TlsIdentity;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::checks;
use crate::pod::{self, PodAgent};
use crate::stop::{DrainSignals, OpenConnections, StopSignals, drain_node};
use crate::workers::WorkerThreads;

/// How long an idle thread for blocking work lives. While partitions move, dozens of these threads read the disk, and
/// each keeps memory of its own until it ends.
const BLOCKING_THREAD_KEEP_ALIVE: Duration = Duration::from_secs(1);
/// The pause after the peer port has failed to accept a connection.
const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Runs a node until it receives a signal to stop or has left its cluster. Returns `Ok` after the drain.
pub(crate) fn run(mut settings: Settings) -> Result<(), Box<dyn Error>> {
    let log = crate::log::begin(&settings.log)?;
    // This raises the limit on open files. If that is not enough, it lowers the limit on connections in `settings`.
    descriptors::provide(&mut settings);
    rondo_traces::start(settings.traces.endpoint.as_deref(), &settings.name, settings.traces.percent);

    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().thread_keep_alive(BLOCKING_THREAD_KEEP_ALIVE).build()?;
    let result = runtime.block_on(async {
        let mut signals = StopSignals::listen()?;

        // A signal may interrupt the start, which can include a long migration. Later signals go to `Node::run`.
        tokio::select! {
            biased;
            node = Node::start(settings, log) => node?.run(signals).await?,
            () = signals.wait() => tracing::info!("stopped; the migration will resume at the next start"),
        }
        Ok(())
    });

    // This does not wait for the runtime's threads, because a name lookup may take half a minute.
    runtime.shutdown_background();
    rondo_traces::finish();
    result
}

/// A node that has started, but has not joined its cluster or accepted connections yet.
struct Node {
    server: Server,
    ports: Ports,
    http: Arc<SharedHttpState>,
    /// The certificate of the client port, if that port uses TLS.
    tls: Option<Arc<TlsIdentity>>,
    workers: Arc<WorkerThreads>,
    drain: DrainSignals,
    /// `None` outside Kubernetes.
    pod_agent: Option<Arc<PodAgent>>,
}

impl Node {
    /// Opens the ports, migrates the data if needed, and starts the threads. [`Node::run`] looks for the cluster.
    async fn start(mut settings: Settings, log: Log) -> Result<Self, Box<dyn Error>> {
        let tls = match (&settings.tls_cert_file, &settings.tls_key_file) {
            (Some(certificate), Some(key)) => Some(rondo_tls::for_clients(certificate, key)?),
            _ => None,
        };
        let pod = Pod::from_environment();
        if let Some(pod) = &pod {
            pod::listen_on_ipv6_if_needed(pod, &mut settings);
        }

        // This takes the node's secrets, its data directory and its ports.
        let premises = HostResources::take(&settings)?;
        // A member keeps the name with which it joined, whatever the settings say. `identify` also fails if the data
        // directory is a copy of a running member's.
        settings.name = premises.identify(&settings).await?;

        // An empty pod must join the cluster that its StatefulSet already has, instead of bootstrapping another.
        if let Some(pod) = &pod
            && premises.directory().cluster().is_none()
            && pod::has_cluster(pod).await
        {
            settings.bootstrap_expect = None;
        }

        let metrics = Arc::new(Metrics::new());
        let http = SharedHttpState::new(&settings, log, metrics.clone());
        // Convert a data directory of an earlier format, if this is one.
        crate::migration::run(&premises, &settings, &http, tls.as_deref()).await?;

        // The server takes the settings, so the ones that are needed afterwards are copied.
        let name = settings.name.clone();
        let data_dir = settings.data_dir.clone();
        let ca_file = settings.tls_ca_file.clone();
        let warning_days = settings.certificate_warning_days;
        let worker_count = usize::from(settings.worker_threads);

        // Through these two closures, the server reads the HTTP layer's statistics about clients.
        let http_for_latencies = http.clone();
        let http_for_requests = http.clone();
        let latencies = Box::new(move || http_for_latencies.latencies());
        let requests = Box::new(move || http_for_requests.requests());
        let (server, ports) = Server::start(premises, settings, &metrics, latencies, requests)?;

        // Register health checks: for data that an earlier membership has left in the directory, for another replica on
        // the same machine, for logs and traces that do not get out, and for certificates that expire soon.
        checks::add_set_aside(&server, &name, &data_dir);
        checks::add_machine(&server);
        checks::add_exports(&server, &metrics, &name);
        checks::add_certificates(&server, &metrics, &name, tls.clone(), warning_days);

        // The drain has three stages, each with a signal:
        //
        // 1. `clients`: clients are sent away, and the peer port closes.
        // 2. `peers`: the idle connections of peers end.
        // 3. `listeners`: the client port closes.
        let drain = DrainSignals::default();
        // Each worker thread calls this function once, for its own service for clients and its own server for peers.
        let make_services = server.worker();
        let http_for_workers = http.clone();
        let workers = WorkerThreads::start(worker_count, tls.clone(), &drain, move || {
            let (service, peer_server) = make_services();
            (Http::new(Arc::new(service), http_for_workers.clone()), peer_server)
        })?;

        // This task closes the idle connections of clients whenever the node is not ready.
        tokio::spawn(rondo_http::dismiss_idle_clients(server.service(), http.clone()));
        // The agent keeps the node in step with its StatefulSet, and decides when it may stop.
        let pod_agent = pod.map(|pod| PodAgent::start(pod, &server, ca_file));
        Ok(Self { server, ports, http, tls, workers, drain, pod_agent })
    }

    /// Joins the cluster and serves connections, until a signal arrives or the membership ends. Then stops the node.
    async fn run(self, mut signals: StopSignals) -> Result<(), ServerError> {
        let Self { server, ports, http, tls, workers, drain, pod_agent } = self;
        if let Some(identity) = tls {
            // This reloads the certificate whenever its files change.
            tokio::spawn(identity.follow(|| ()));
        }

        // The peer port closes in the first stage of a drain (`clients`), and the client port in the last.
        let open = OpenConnections::default();
        tokio::spawn(accept_peers(ports.peer, workers.clone(), open.clone(), drain.clients.subscribe()));
        tokio::spawn(accept_clients(ports.client, http, workers.clone(), open.clone(), drain.listeners.subscribe()));

        // This future joins the cluster, and completes only when the node is no longer a member.
        let mut membership = pin!(server.join());
        let was_told_to_stop = tokio::select! {
            () = signals.wait() => true,
            ended = &mut membership => match ended? {
                // The node has passed its data on and left, so it stops without a signal.
                MembershipEnd::Left => false,
                // The node was removed while it was away, so it joins again as a new node. Both `restart_as` calls
                // replace the process with a new one, and return only if that fails.
                MembershipEnd::Removed => return Err(server.restart_as_new_node()),
                // The node has found that its disk is an old copy, so it restarts to be refilled.
                MembershipEnd::Outdated => return Err(server.restart_as_old_copy()),
            },
        };

        let stop_gracefully = async {
            // A pod keeps serving until it has left the cluster, or until the cluster can spare it.
            if was_told_to_stop && let Some(pod_agent) = &pod_agent {
                tokio::select! {
                    // If the node is removed now, it does not restart as a new node, because it was told to stop.
                    ended = &mut membership => drop(ended?),
                    () = pod_agent.until_it_may_stop() => {}
                }
            }

            tracing::info!("draining");
            // The node reports that it is not ready, hands its conditional writes over to other replicas, and tells its
            // peers that it stops. That needs the peer port, so it comes first.
            server.drain().await;
            // This gives the three signals in turn, and waits for the connections to end.
            drain_node(&drain, &open).await;
            Ok::<_, ServerError>(())
        };
        tokio::select! {
            stopped = stop_gracefully => stopped?,
            () = signals.wait() => tracing::warn!("received a second signal: stopping immediately"),
        }

        // This ends the worker threads and the connections that they serve, so it comes after the drain.
        drop(workers);
        server.close()?;
        tracing::info!("stopped");
        Ok(())
    }
}

/// Distributes the connections of clients to the workers, until `closed` becomes true.
async fn accept_clients(
    listener: TcpListener,
    http: Arc<SharedHttpState>,
    workers: Arc<WorkerThreads>,
    open: OpenConnections,
    closed: watch::Receiver<bool>,
) {
    let serve = |stream, permit| workers.serve_client(stream, permit, open.count_one());
    rondo_http::accept(listener, &http, closed, serve).await;
}

/// Distributes the connections of peers to the workers, until `closed` becomes true.
async fn accept_peers(
    listener: TcpListener,
    workers: Arc<WorkerThreads>,
    open: OpenConnections,
    mut closed: watch::Receiver<bool>,
) {
    loop {
        let accepted = tokio::select! {
            biased;
            _ = closed.wait_for(|closed| *closed) => return,
            accepted = listener.accept() => accepted,
        };

        match accepted.and_then(|(stream, _)| stream.into_std()) {
            Ok(stream) => workers.serve_peer(stream, open.count_one()),
            Err(error) => {
                // The process is most likely out of file descriptors. An immediate retry would only waste CPU time.
                tracing::warn!(%error, "the peer port could not accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_PAUSE).await;
            }
        }
    }
}
