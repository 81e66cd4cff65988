//! The worker threads, which serve the connections that the main thread accepts.
//!
//! By default there is one worker per core. Each has a single-threaded runtime and its own connections to peers, so
//! requests on different workers share only the store. Connections are spread over only as many workers as the load
//! needs: `spread` decides how many, and `placement` moves the connections between them.

mod placement;
mod spread;

use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};

use rondo_host::workers::{self, PerWorker};
use rondo_http::{ConnectionPermit, Http};
use rondo_peers::PeerServer;
use rondo_server::panics::contained;
use rondo_tls::TlsIdentity;
use tokio::runtime::Builder;
use tokio::sync::watch;

use crate::stop::{CountedConnection, DrainSignals};
use placement::Placement;

/// Threads that serve connections until this is dropped. Open connections end with them.
pub(crate) struct WorkerThreads {
    /// Runs each connection as a task on one of the workers.
    placement: Arc<Placement>,
    /// Each worker's HTTP server.
    http: Arc<PerWorker<Arc<Http>>>,
    /// Each worker's server for peers. Each server has limits of its own. To use the capacity of all, even while only
    /// one worker is active, new connections are assigned to the servers in turn, whichever worker runs them.
    peer_servers: Vec<Arc<PeerServer>>,
    tls: Option<Arc<TlsIdentity>>,
    /// Becomes true during a shutdown, when the connections of clients have to end.
    drain_clients: watch::Receiver<bool>,
    /// Becomes true during a shutdown, when the connections of peers have to end.
    drain_peers: watch::Receiver<bool>,
    /// The number that the next connection gets. The number determines the connection's worker.
    next_number: AtomicUsize,
    /// Nothing is sent on this channel. The threads end when it closes.
    _alive: watch::Sender<()>,
}

impl WorkerThreads {
    /// Starts `count` threads, at least one. Each of them calls `make_servers` once, inside its runtime, before this
    /// returns.
    pub(crate) fn start(
        count: usize,
        tls: Option<Arc<TlsIdentity>>,
        drain: &DrainSignals,
        make_servers: impl Fn() -> (Arc<Http>, Arc<PeerServer>) + Send + Sync + 'static,
    ) -> std::io::Result<Arc<Self>> {
        let mut runtimes = Vec::new();
        for _ in 0..count {
            runtimes.push(Builder::new_current_thread().enable_all().build()?);
        }
        let placement = Placement::new(runtimes.iter().map(|runtime| runtime.handle().clone()).collect());

        let make_servers = Arc::new(make_servers);
        let http = Arc::new(PerWorker::new(count));
        let alive = watch::Sender::new(());
        let (peer_server_sender, peer_server_receiver) = mpsc::channel();

        for (index, runtime) in runtimes.into_iter().enumerate() {
            let make_servers = make_servers.clone();
            let http = http.clone();
            let placement = placement.clone();
            let peer_server_sender = peer_server_sender.clone();
            let mut alive = alive.subscribe();

            let run_worker = async move {
                let (http_server, peer_server) = make_servers();
                http.set(http_server);
                let _ = peer_server_sender.send(peer_server);

                // Measure the load until `WorkerThreads` is dropped. Meanwhile the connections run as tasks that
                // `placement` spawns on this runtime.
                tokio::select! {
                    biased;
                    () = placement.keep_measuring() => {}
                    _ = alive.changed() => {}
                }
            };
            std::thread::Builder::new().name(format!("worker-{index}")).spawn(move || {
                // This records which worker the thread is, so that `PerWorker` gives it its own value.
                workers::enter(index);
                runtime.block_on(run_worker);
            })?;
        }

        // This blocks until every worker has made its servers.
        let peer_servers = peer_server_receiver.iter().take(count).collect();

        Ok(Arc::new(Self {
            placement,
            http,
            peer_servers,
            tls,
            drain_clients: drain.clients.subscribe(),
            drain_peers: drain.peers.subscribe(),
            next_number: 0.into(),
            _alive: alive,
        }))
    }

    /// Begins to serve a connection to the client port. Until it ends, `permit` counts it towards the connection limit,
    /// and `counted` makes a shutdown wait for it.
    pub(crate) fn serve_client(&self, stream: TcpStream, permit: ConnectionPermit, counted: CountedConnection) {
        let tls = self.tls.clone();
        let http = self.http.clone();
        let drain = self.drain_clients.clone();
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);

        self.placement.serve(number, async move {
            let Ok(stream) = tokio::net::TcpStream::from_std(stream) else { return };

            // A panic ends only this connection, not the process.
            let _ = contained("a connection", rondo_http::serve_connection(stream, tls, permit, http, drain)).await;
            drop(counted);
        });
    }

    /// Begins to serve a connection to the peer port.
    pub(crate) fn serve_peer(&self, stream: TcpStream, counted: CountedConnection) {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let peer_server = self.peer_servers[number % self.peer_servers.len()].clone();
        let drain = self.drain_peers.clone();

        self.placement.serve(number, async move {
            let Ok(stream) = tokio::net::TcpStream::from_std(stream) else { return };
            peer_server.serve_connection(stream, drain).await;
            drop(counted);
        });
    }
}
