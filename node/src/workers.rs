//! Worker threads: one `current_thread` runtime per core, each with its own connections to peers. Accepted connections are shared
//! among as many of them as the load needs. Requests on different workers share only the store.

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

use crate::stop::{CountedConnection, Drain};
use placement::Placement;

/// Threads that serve connections until this is dropped. Open connections end with them.
pub(crate) struct Workers {
    placement: Arc<Placement>,
    http: Arc<PerWorker<Arc<Http>>>,
    /// Each has limits of its own, so connections go to all of them in turn, whichever worker serves them.
    peers: Vec<Arc<PeerServer>>,
    tls: Option<Arc<TlsIdentity>>,
    /// Whether the connections of clients have to end.
    drain_clients: watch::Receiver<bool>,
    /// Whether the connections of peers have to end.
    drain_peers: watch::Receiver<bool>,
    next: AtomicUsize,
    _alive: watch::Sender<()>,
}

impl Workers {
    /// Starts `count` threads, at least one. Each of them calls `make` once, inside its runtime, before this returns.
    pub(crate) fn start(
        count: usize,
        tls: Option<Arc<TlsIdentity>>,
        drain: &Drain,
        make: impl Fn() -> (Arc<Http>, Arc<PeerServer>) + Send + Sync + 'static,
    ) -> std::io::Result<Arc<Self>> {
        let runtimes = (0..count).map(|_| Builder::new_current_thread().enable_all().build());
        let runtimes = runtimes.collect::<Result<Vec<_>, _>>()?;
        let placement = Placement::new(runtimes.iter().map(|runtime| runtime.handle().clone()).collect());
        let (make, http, alive) = (Arc::new(make), Arc::new(PerWorker::new(count)), watch::Sender::new(()));
        let (started, peers) = mpsc::channel();
        for (index, runtime) in runtimes.into_iter().enumerate() {
            let (make, http, placement) = (make.clone(), http.clone(), placement.clone());
            let (started, mut alive) = (started.clone(), alive.subscribe());
            std::thread::Builder::new().name(format!("worker-{index}")).spawn(move || {
                workers::enter(index);
                runtime.block_on(async move {
                    let (for_clients, for_peers) = make();
                    http.set(for_clients);
                    let _ = started.send(for_peers);
                    tokio::select! {
                        biased;
                        () = placement.keep_measuring() => {}
                        _ = alive.changed() => {}
                    }
                });
            })?;
        }
        Ok(Arc::new(Self {
            placement,
            http,
            peers: peers.iter().take(count).collect(),
            tls,
            drain_clients: drain.clients.subscribe(),
            drain_peers: drain.peers.subscribe(),
            next: 0.into(),
            _alive: alive,
        }))
    }

    /// Begins to serve a connection to the client port. Its permit counts towards the connection limit.
    pub(crate) fn serve_client(&self, stream: TcpStream, permit: ConnectionPermit, counted: CountedConnection) {
        let (tls, http, drain) = (self.tls.clone(), self.http.clone(), self.drain_clients.clone());
        self.placement.serve(self.next.fetch_add(1, Ordering::Relaxed), async move {
            let Ok(stream) = tokio::net::TcpStream::from_std(stream) else { return };
            let _ = contained("a connection", rondo_http::serve_connection(stream, tls, permit, http, drain)).await;
            drop(counted);
        });
    }

    /// Begins to serve a connection to the peer port.
    pub(crate) fn serve_peer(&self, stream: TcpStream, counted: CountedConnection) {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let (peers, drain) = (self.peers[number % self.peers.len()].clone(), self.drain_peers.clone());
        self.placement.serve(number, async move {
            let Ok(stream) = tokio::net::TcpStream::from_std(stream) else { return };
            peers.serve_connection(stream, drain).await;
            drop(counted);
        });
    }
}
