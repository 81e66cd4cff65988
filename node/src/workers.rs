//! Worker threads: one `current_thread` runtime per core, each with its own connections to clients and peers. Accepted
//! sockets are distributed to them in turn. Requests on different workers share only the store.

use std::net::TcpStream;
use std::sync::Arc;

use rondo_http::{ConnectionPermit, Http};
use rondo_peers::PeerServer;
use rondo_server::panics::contained;
use rondo_tls::TlsIdentity;
use tokio::sync::{mpsc, watch};

use crate::stop::CountedConnection;

/// An accepted connection on its way to a worker.
pub(crate) enum Socket {
    /// From the client port, with the permit that counts towards the connection limit.
    Client(TcpStream, ConnectionPermit, CountedConnection),
    /// From the peer port.
    Peer(TcpStream, CountedConnection),
}

/// Threads that serve connections until the last handle is dropped. Open connections end with them.
pub(crate) struct Workers {
    inboxes: Vec<mpsc::UnboundedSender<Socket>>,
    next: std::sync::atomic::AtomicUsize,
}

/// Serves the sockets of one worker thread. It is created on that thread, inside its runtime.
pub(crate) struct Worker {
    pub(crate) peers: Arc<PeerServer>,
    pub(crate) http: Arc<Http>,
    pub(crate) tls: Option<Arc<TlsIdentity>>,
    /// Whether the connections of clients have to end.
    pub(crate) drain_clients: watch::Receiver<bool>,
    /// Whether the connections of peers have to end.
    pub(crate) drain_peers: watch::Receiver<bool>,
}

impl Worker {
    /// Begins to serve a socket. Must not block.
    fn serve(&self, socket: Socket) {
        match socket {
            Socket::Client(stream, permit, entered) => {
                let Ok(stream) = tokio::net::TcpStream::from_std(stream) else { return };
                let (tls, http, drain) = (self.tls.clone(), self.http.clone(), self.drain_clients.clone());
                tokio::spawn(async move {
                    let _ =
                        contained("a connection", rondo_http::serve_connection(stream, tls, permit, http, drain)).await;
                    drop(entered);
                });
            }
            Socket::Peer(stream, entered) => {
                let Ok(stream) = tokio::net::TcpStream::from_std(stream) else { return };
                let (peers, drain) = (self.peers.clone(), self.drain_peers.clone());
                tokio::spawn(async move {
                    peers.serve_connection(stream, drain).await;
                    drop(entered);
                });
            }
        }
    }
}

impl Workers {
    /// Starts `count` threads, at least one. Each of them calls `make` once.
    pub(crate) fn start(count: usize, make: impl Fn() -> Worker + Send + Sync + 'static) -> std::io::Result<Arc<Self>> {
        let make = Arc::new(make);
        let mut inboxes = Vec::new();
        for index in 0..count.max(1) {
            // The connection limit bounds the number of client sockets in this channel.
            let (sender, mut inbox) = mpsc::unbounded_channel();
            let make = make.clone();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            std::thread::Builder::new().name(format!("worker-{index}")).spawn(move || {
                runtime.block_on(async move {
                    let server = make();
                    while let Some(socket) = inbox.recv().await {
                        server.serve(socket);
                    }
                });
            })?;
            inboxes.push(sender);
        }
        Ok(Arc::new(Self { inboxes, next: 0.into() }))
    }

    /// Passes a socket to the next worker.
    pub(crate) fn dispatch(&self, socket: Socket) {
        let turn = self.next.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        // A worker ends only with the process. A socket that is sent during the shutdown is closed.
        let _ = self.inboxes[turn % self.inboxes.len()].send(socket);
    }
}
