//! The server side of the peer port: limits accepted connections, runs TLS and HTTP on them, and closes them.
//!
//! The node calls [`PeerServer::serve_connection`] for each connection that it accepts. A [`Session`] runs the
//! handshake and routes the requests, and passes those of authenticated peers to the server's [`PeerHandler`].
//!
//! In the handshake, a peer *proves the secret*: it shows that it knows the cluster's secret. It then sends either
//! batches of replica operations, or *control messages*, such as gossip.

use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rondo_coordinator::{ReplicaRequest, ReplyTo, Trace};
use rondo_host::workers::{MovingStream, PerWorker};
use rondo_ring::{Epoch, NodeId};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::client::Network;
use super::options::ServerOptions;
use super::session::Session;
use super::tls::FirstBytes;

/// Maximum size of a request's head. A peer sends about a hundred bytes.
const HEAD_BYTES_MAX: usize = 1 << 10;
/// Maximum number of headers in a request.
const HEADERS_MAX: usize = 16;
/// Maximum size of the read buffer. It grows to this only for a peer that sends that much.
const READ_BUFFER_BYTES_MAX: usize = 256 << 10;

/// What the transport knows of a received operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Arrival {
    /// The epoch of the layout from which the sender chose the replicas for this operation.
    pub planned: Epoch,
    /// Time that remained until its deadline when it left the sender's queue.
    pub remaining: Duration,
    /// Upper bound of the time since it left the sender's queue.
    pub travelled: Duration,
    /// Trace of the client's request that it belongs to, if there is one.
    pub trace: Option<Arc<Trace>>,
}

/// Handles the requests of peers. Each call comes from a peer that has proved the secret.
pub trait PeerHandler: Send + Sync + 'static {
    /// Carries out one operation and calls `reply` exactly once, from any thread, within the remaining time. Must not
    /// block. The request's bytes are slices of the whole batch, so the handler must copy those that it keeps.
    fn replica(&self, from: NodeId, request: ReplicaRequest, arrival: Arrival, reply: ReplyTo);

    /// Answers a control message. Both have at most `CONTROL_BYTES_MAX` bytes.
    fn control(&self, from: NodeId, from_addr: SocketAddr, body: Bytes) -> Pin<Box<dyn Future<Output = Bytes> + Send>>;

    /// Whether this node is still working on a control message that it has not answered for `waited`, so that the
    /// sender should keep waiting. This is for responses that depend on other transfers, which have their own time
    /// limits.
    fn is_at_work(&self, message: &[u8], waited: Duration) -> bool {
        let _ = (message, waited);
        false
    }

    /// Called before a batch is carried out, with the epoch of the layout in force at its sender.
    fn epoch_seen(&self, from: NodeId, epoch: Epoch) {
        let _ = (from, epoch);
    }
}

/// A connection can move to another worker. Its requests then go to that worker's handler, which `here` returns.
impl<H: PeerHandler> PeerHandler for PerWorker<H> {
    fn replica(&self, from: NodeId, request: ReplicaRequest, arrival: Arrival, reply: ReplyTo) {
        self.here().replica(from, request, arrival, reply);
    }

    fn control(&self, from: NodeId, from_addr: SocketAddr, body: Bytes) -> Pin<Box<dyn Future<Output = Bytes> + Send>> {
        self.here().control(from, from_addr, body)
    }

    fn is_at_work(&self, message: &[u8], waited: Duration) -> bool {
        self.here().is_at_work(message, waited)
    }

    fn epoch_seen(&self, from: NodeId, epoch: Epoch) {
        self.here().epoch_seen(from, epoch);
    }
}

/// The peer port of a node, with the limits of one worker.
pub struct PeerServer {
    pub(super) network: Arc<Network>,
    pub(super) handler: Arc<dyn PeerHandler>,
    /// One permit for each open connection.
    connections: Arc<Semaphore>,
    /// One permit for each connection that has not completed its handshake.
    pub(super) handshakes: Arc<Semaphore>,
    turned_away: AtomicU64,
}

impl PeerServer {
    /// Creates a server. It accepts nothing yet.
    pub fn new(network: &Arc<Network>, handler: Arc<dyn PeerHandler>) -> Arc<Self> {
        let options = &network.options().server;
        Arc::new(Self {
            network: Arc::clone(network),
            handler,
            connections: Arc::new(Semaphore::new(options.connections_max)),
            handshakes: Arc::new(Semaphore::new(options.handshakes_max)),
            turned_away: AtomicU64::new(0),
        })
    }

    /// Open connections.
    pub fn connections(&self) -> usize {
        self.options().connections_max - self.connections.available_permits()
    }

    /// Connections that were closed at once because there were too many.
    pub fn turned_away(&self) -> u64 {
        self.turned_away.load(Ordering::Relaxed)
    }

    pub(super) fn options(&self) -> &ServerOptions {
        &self.network.options().server
    }

    /// Serves one connection until it ends, is idle for too long, or does not prove the secret in time. When `drain`
    /// becomes true, it ends after the current request.
    pub async fn serve_connection(self: Arc<Self>, stream: TcpStream, drain: watch::Receiver<bool>) {
        let connection_permit = Arc::clone(&self.connections).try_acquire_owned();
        let handshake_permit = Arc::clone(&self.handshakes).try_acquire_owned();
        let permits = (connection_permit, handshake_permit);
        let (Ok(_connection), Ok(handshake)) = permits else {
            self.turned_away.fetch_add(1, Ordering::Relaxed);
            return;
        };

        let Ok(from_addr) = stream.peer_addr() else { return };
        if stream.set_nodelay(true).is_err() {
            return;
        }

        // This wrapper lets the socket follow its task to another worker thread.
        let mut stream = MovingStream::new(stream);
        let mut session = Session::new(Arc::clone(&self), from_addr, handshake);
        let Some(tls) = self.network.identity().tls() else { return serve(stream, session, drain).await };

        // Waiting for the first byte and the TLS key exchange share one time limit. For a new session, `next_check` is
        // the end of the time for the handshake's first step.
        let limit = session.next_check();
        match timeout_at(limit, FirstBytes::peek(&mut stream)).await {
            Ok(Ok(FirstBytes::Tls)) => {}
            // The session decides whether it serves a node without TLS. If not, the node gets a refusal that it can
            // read.
            Ok(Ok(FirstBytes::Plain)) => return serve(stream, session, drain).await,
            Ok(Ok(FirstBytes::Abandoned)) => return,
            // The connection has failed, or nothing has arrived in time.
            Ok(Err(_)) | Err(_) => return,
        }

        match timeout_at(limit, tls.accept(stream)).await {
            Ok(Ok((stream, exporter))) => {
                // `exporter` is keying material of this TLS connection. The proofs of the secret include it, so they
                // are valid on no other connection.
                session.on_tls(exporter);
                serve(stream, session, drain).await;
            }
            Ok(Err(error)) => session.on_tls_error(&error),
            Err(_timed_out) => {}
        }
    }
}

/// Serves HTTP requests until the connection ends or the session exceeds a time limit.
async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + 'static,
    session: Session,
    mut drain: watch::Receiver<bool>,
) {
    // `progress` notes when bytes move, so that a connection does not count as idle during a long transfer. `interim`
    // adds `102 Processing` responses to what hyper writes, which show the sender that a slow request is making
    // progress.
    let stream = session.progress.of(stream);
    let stream = session.interim.on(stream);

    let session = Arc::new(session);
    let service = service_fn(|request| {
        let session = Arc::clone(&session);
        async move { Ok::<_, Infallible>(session.answer(request).await) }
    });

    let mut builder = http1::Builder::new();
    builder.auto_date_header(false).writev(true).max_headers(HEADERS_MAX).max_header_size(HEAD_BYTES_MAX);
    builder.max_buf_size(READ_BUFFER_BYTES_MAX);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));

    let mut draining = false;
    loop {
        tokio::select! {
            biased;
            // The result is ignored, because the peer sees the same error.
            _ = connection.as_mut() => return,
            _ = drain.wait_for(|&draining| draining), if !draining => {
                draining = true;
                session.drain();

                // The results of a batch can come in several responses, each of which the peer requests. If it has yet
                // to fetch some, the connection must stay open, and the response with the last results closes it.
                if !session.owes_results() {
                    connection.as_mut().graceful_shutdown();
                }
            }
            // Close the connection if a step of the handshake takes too long, or if it is idle for too long. Activity
            // moves the deadline, so it is checked again after the sleep.
            () = sleep_until(session.next_check()) => {
                if session.is_overdue(Instant::now()) {
                    return;
                }
            }
        }
    }
}
