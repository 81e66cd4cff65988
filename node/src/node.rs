//! A running node: the ports, the worker threads that serve them, and the drain at the end.

use std::error::Error;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use rondo_config::Settings;
use rondo_http::{Http, Log, SharedHttpState};
use rondo_kubernetes::Pod;
use rondo_metrics::Metrics;
use rondo_server::{MembershipEnd, Ports, Premises, Server, ServerError, descriptors};
use rondo_tls::TlsIdentity;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::checks;
use crate::pod::{self, Follower};
use crate::stop::{Drain, OpenConnections, StopSignals, drain_node};
use crate::workers::Workers;

/// Runs a node until it receives a signal to stop or has left its cluster. Returns `Ok` after the drain.
pub(crate) fn run(mut settings: Settings) -> Result<(), Box<dyn Error>> {
    let log = crate::log::begin(&settings.log)?;
    descriptors::provide(&mut settings);
    rondo_traces::start(settings.traces.endpoint.as_deref(), &settings.name, settings.traces.percent);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    // While partitions move, dozens of threads read the disk. Each keeps memory of its own until it ends.
    let runtime = runtime.enable_all().thread_keep_alive(Duration::from_secs(1)).build()?;
    let ended = runtime.block_on(async {
        let mut signals = StopSignals::listen()?;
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
    ended
}

struct Node {
    server: Server,
    ports: Ports,
    http: Arc<SharedHttpState>,
    tls: Option<Arc<TlsIdentity>>,
    workers: Arc<Workers>,
    drain: Drain,
    follower: Option<Arc<Follower>>,
}

impl Node {
    /// Opens the ports, migrates the data if needed, and starts the threads. [`Node::run`] looks for the cluster.
    async fn start(mut settings: Settings, log: Log) -> Result<Self, Box<dyn Error>> {
        let files = settings.tls_cert_file.as_deref().zip(settings.tls_key_file.as_deref());
        let tls = files.map(|(certificate, key)| rondo_tls::for_clients(certificate, key)).transpose()?;
        let (pod, authorities) = (Pod::from_environment(), settings.tls_ca_file.clone());
        pod.iter().for_each(|pod| pod::listen_as_the_network_needs(pod, &mut settings));
        let premises = Premises::take(&settings)?;
        settings.name = premises.identify(&settings).await?;
        if let Some(pod) = &pod
            && premises.directory().cluster().is_none()
            && pod::has_cluster(pod).await
        {
            settings.bootstrap_expect = None;
        }
        let (metrics, threads) = (Arc::new(Metrics::new()), usize::from(settings.worker_threads));
        let http = SharedHttpState::new(&settings, log, metrics.clone());
        let (measured, counted) = (http.clone(), http.clone());
        let (latencies, requests) = (Box::new(move || measured.latencies()), Box::new(move || counted.requests()));
        crate::migration::run(&premises, &settings, &http, tls.as_deref()).await?;
        let (name, warning_days) = (settings.name.clone(), settings.certificate_warning_days);
        let data_dir = settings.data_dir.clone();
        let (server, ports) = Server::start(premises, settings, &metrics, latencies, requests)?;
        checks::add_set_aside(&server, &name, &data_dir);
        checks::add_machine(&server);
        checks::add_exports(&server, &metrics, &name);
        checks::add_certificates(&server, &metrics, &name, tls.clone(), warning_days);
        let drain = Drain::default();
        let (make, shared) = (server.worker(), http.clone());
        let workers = Workers::start(threads, tls.clone(), &drain, move || {
            let (service, peers) = make();
            (Http::new(Arc::new(service), shared.clone()), peers)
        })?;
        tokio::spawn(rondo_http::dismiss_idle_clients(server.service(), http.clone()));
        let follower = pod.map(|pod| Follower::start(pod, &server, authorities));
        Ok(Self { server, ports, http, tls, workers, drain, follower })
    }

    async fn run(self, mut signals: StopSignals) -> Result<(), ServerError> {
        let Self { server, ports, http, tls, workers, drain, follower } = self;
        tls.map(|identity| tokio::spawn(identity.follow(|| ())));
        let open = OpenConnections::default();
        tokio::spawn(accept_peers(ports.peer, workers.clone(), open.clone(), drain.clients.subscribe()));
        let (dealing, entering, closed) = (workers.clone(), open.clone(), drain.listeners.subscribe());
        tokio::spawn(async move {
            let deal = |stream, permit| dealing.serve_client(stream, permit, entering.count_one());
            rondo_http::accept(ports.client, &http, closed, deal).await;
        });
        let mut membership = pin!(server.join());
        let is_stopped = tokio::select! {
            () = signals.wait() => true,
            ended = &mut membership => match ended? {
                MembershipEnd::Left => false,
                MembershipEnd::Removed => return Err(server.begin_again()),
                MembershipEnd::Outdated => return Err(server.start_again()),
            },
        };
        let leaving = async {
            if is_stopped && let Some(follower) = &follower {
                tokio::select! {
                    // A node that was removed does not begin again, because it was told to stop.
                    ended = &mut membership => drop(ended?),
                    () = follower.until_it_may_stop() => {}
                }
            }
            tracing::info!("draining");
            server.drain().await;
            drain_node(&drain, &open).await;
            Ok::<_, ServerError>(())
        };
        tokio::select! {
            ended = leaving => ended?,
            () = signals.wait() => tracing::warn!("received a second signal: stopping immediately"),
        }
        // This ends the worker threads and the connections that they serve, so it comes after the drain.
        drop(workers);
        server.close()?;
        tracing::info!("stopped");
        Ok(())
    }
}

/// Distributes the connections of peers to the workers, until `closed` becomes true.
async fn accept_peers(
    listener: TcpListener,
    workers: Arc<Workers>,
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
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}
