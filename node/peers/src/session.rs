//! The state of one accepted connection: the progress of its handshake, its time limits, and the requests it may send.
//!
//! `serve.rs` creates a [`Session`] for each connection, and calls [`Session::answer`] for one HTTP request at a time.
//! The first two requests are the handshake, in which both nodes show that they know the cluster's secret (P3):
//!
//! ```text
//! peer's request                                    this node's response
//! ROUTE_HELLO     its identity and its purpose      the challenge, with a random number
//! ROUTE_PROOF     its proof                         this node's proof
//!
//! then, if the purpose is operations:
//! ROUTE_OPS       a batch of replica operations     the results, or those that are ready
//! ROUTE_REST      empty                             more results of that batch
//!
//! or, if the purpose is control:
//! ROUTE_CONTROL   a message, such as gossip         the response
//! ```
//!
//! A *proof* is a hash of the hello and the challenge, keyed with the secret. Any request that is denied closes the
//! connection.

mod batch_reply;
mod interim;
mod operations;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use parking_lot::Mutex;
use rondo_ring::NodeId;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};

use super::batch::BatchError;
use super::error::PeerError;
use super::handshake::{self, ConnectionPurpose, End, Hello, MESSAGE_BYTES_MAX, Transcript};
use super::options::CONTROL_BYTES_MAX;
use super::progress::Progress;
use super::refusal::{Cause, Refused};
use super::serve::PeerServer;
use super::tls::{Exporter, TlsFailure};
use super::{ROUTE_CONTROL, ROUTE_HELLO, ROUTE_OPS, ROUTE_PROOF, ROUTE_REST, body};
use interim::Interim;
use operations::OpenBatch;

type HttpAnswer = Response<Full<Bytes>>;

/// The time between two interim responses (`102 Processing`) while a request arrives. Its sender tolerates at least two
/// seconds of silence.
const ARRIVING_INTERVAL: Duration = Duration::from_millis(250);
/// The time between two interim responses while the handler works on a control message.
const WORKING_INTERVAL: Duration = Duration::from_secs(1);

/// Progress of the handshake. The permit counts this connection against the limit on unfinished handshakes.
enum Phase {
    /// Waiting for the hello.
    New(OwnedSemaphorePermit),
    /// Waiting for the proof.
    Challenged {
        permit: OwnedSemaphorePermit,
        hello: Hello,
        /// The hello as it was received. The proofs cover these bytes and those of `challenge`.
        hello_bytes: Bytes,
        challenge: Bytes,
        /// The agreed version of the batches.
        wire: u8,
    },
    Proved(ProvedPeer),
    /// Every further request is refused.
    Refused,
}

/// The node at the other end, once it has proved the secret.
#[derive(Clone, Copy)]
struct ProvedPeer {
    node: NodeId,
    cluster: Option<u128>,
    purpose: ConnectionPurpose,
    /// The version of the batches on this connection.
    wire: u8,
}

/// Why a request was not carried out.
pub(super) enum Denied {
    /// The peer is not accepted, for example because its secret is wrong. The cause is logged, and sent in a 403.
    Refused(Refused),
    /// The request is invalid, and gets this status with an empty body.
    Status(StatusCode),
}

impl From<Refused> for Denied {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}

impl From<BatchError> for Denied {
    fn from(error: BatchError) -> Self {
        tracing::debug!("peer batch: {error}");
        Self::Status(StatusCode::BAD_REQUEST)
    }
}

pub(super) struct Session {
    server: Arc<PeerServer>,
    from_addr: SocketAddr,
    /// Keying material that binds the proofs to this TLS connection. `None` without TLS.
    exporter: Option<Exporter>,
    phase: Mutex<Phase>,
    began: Instant,
    /// Whether the handshake is complete.
    proved: AtomicBool,
    /// Whether a request is being handled.
    busy: AtomicBool,
    /// Time at which the last request was answered, in µs after `began`.
    answered_us: AtomicU64,
    /// The batch that has been answered only in part.
    open_batch: Mutex<Option<OpenBatch>>,
    /// Whether the connection is to close once it owes no results.
    is_draining: AtomicBool,
    /// When bytes last moved on the connection.
    pub(super) progress: Progress,
    /// Sends interim responses (`102 Processing`), which tell the sender that a slow request is making progress.
    pub(super) interim: Interim,
}

impl Session {
    pub(super) fn new(server: Arc<PeerServer>, from_addr: SocketAddr, permit: OwnedSemaphorePermit) -> Self {
        Self {
            server,
            from_addr,
            exporter: None,
            phase: Mutex::new(Phase::New(permit)),
            began: Instant::now(),
            proved: AtomicBool::new(false),
            busy: AtomicBool::new(false),
            answered_us: AtomicU64::new(0),
            open_batch: Mutex::default(),
            is_draining: AtomicBool::new(false),
            progress: Progress::new(),
            interim: Interim::default(),
        }
    }

    /// Notes that TLS is established, which completes a step of the handshake.
    pub(super) fn on_tls(&mut self, exporter: Exporter) {
        self.exporter = Some(exporter);
        self.note_answered();
    }

    /// When to call `is_overdue` again: at the deadline, but after one idle timeout at the latest, because a busy
    /// connection has no deadline yet.
    pub(super) fn next_check(&self) -> Instant {
        let latest = Instant::now() + self.server.options().idle_timeout;
        match self.deadline() {
            Some(deadline) => deadline.min(latest),
            None => latest,
        }
    }

    /// Whether a step of the handshake or the idle time has taken too long.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.deadline().is_some_and(|deadline| deadline <= now)
    }

    /// When the connection must be closed. `None` while a request is being answered.
    fn deadline(&self) -> Option<Instant> {
        let options = self.server.options();
        if !self.proved.load(Ordering::Relaxed) {
            return Some(self.last_response_at() + options.handshake_timeout);
        }
        if self.busy.load(Ordering::Relaxed) {
            return None;
        }

        // A large response may still be on its way, so the connection is idle only once its bytes stop moving.
        Some(self.last_response_at().max(self.progress.last()) + options.idle_timeout)
    }

    fn last_response_at(&self) -> Instant {
        self.began + Duration::from_micros(self.answered_us.load(Ordering::Relaxed))
    }

    fn note_answered(&self) {
        self.answered_us.store(self.began.elapsed().as_micros() as u64, Ordering::Relaxed);
    }

    /// Upper bound of the transit time of the current request, found without comparing two nodes' clocks. It is passed
    /// to the handler with each operation of a batch.
    ///
    /// The sender reports that it was `idle` between reading the last response and sending this request. If this node
    /// sent that response 50 ms ago and the sender was idle for 48 ms, the response and this request together
    /// travelled for 2 ms.
    fn travelled(&self, idle: Duration) -> Duration {
        self.last_response_at().elapsed().saturating_sub(idle)
    }

    /// Makes the connection close after the next response that leaves no results of a batch outstanding.
    pub(super) fn drain(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
    }

    fn is_ending(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed) || self.server.network.is_shutting_down.load(Ordering::Relaxed)
    }

    /// Whether the peer has yet to ask for the rest of a batch's results.
    pub(super) fn owes_results(&self) -> bool {
        self.open_batch.lock().is_some()
    }

    /// Handles one HTTP request.
    pub(super) async fn answer(&self, request: Request<Incoming>) -> HttpAnswer {
        let (head, body) = request.into_parts();
        let mut answer = self.respond(&head.method, head.uri.path(), |max| self.read(body, max)).await;

        if self.is_ending() && !self.owes_results() {
            answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        answer.map(Full::new)
    }

    /// Handles one request, from a socket or from the simulated network. `read` is given a size limit in bytes, and
    /// reads the request body.
    pub(super) async fn respond<F>(&self, method: &Method, path: &str, read: impl FnOnce(usize) -> F) -> Response<Bytes>
    where
        F: Future<Output = Result<Bytes, Denied>>,
    {
        self.busy.store(true, Ordering::Relaxed);
        let answer = self.route(method, path, read).await;
        self.note_answered();
        self.busy.store(false, Ordering::Relaxed);

        match answer {
            Ok(body) => Response::new(body),
            Err(denied) => self.deny(denied),
        }
    }

    async fn route<F>(&self, method: &Method, path: &str, read: impl FnOnce(usize) -> F) -> Result<Bytes, Denied>
    where
        F: Future<Output = Result<Bytes, Denied>>,
    {
        if method != Method::POST {
            return Err(Denied::Status(StatusCode::METHOD_NOT_ALLOWED));
        }

        match path {
            ROUTE_HELLO => self.hello(read(MESSAGE_BYTES_MAX).await?),
            ROUTE_PROOF => self.proof(&read(MESSAGE_BYTES_MAX).await?),
            ROUTE_OPS => {
                let peer = self.authorised_peer(ConnectionPurpose::Operations)?;
                let body = read(self.server.options().batch_bytes_max).await?;
                self.operations(peer, body).await
            }
            ROUTE_REST => {
                let peer = self.authorised_peer(ConnectionPurpose::Operations)?;
                self.rest_of_batch(peer).await
            }
            ROUTE_CONTROL => {
                let peer = self.authorised_peer(ConnectionPurpose::Control)?;
                let body = read(CONTROL_BYTES_MAX).await?;
                Ok(self.control(peer, body).await)
            }
            _ => Err(Denied::Status(StatusCode::NOT_FOUND)),
        }
    }

    /// Waits for the response to a control message, and sends interim responses while the handler is working on it.
    async fn control(&self, peer: ProvedPeer, message: Bytes) -> Bytes {
        let handler = &self.server.handler;
        let began = Instant::now();
        let mut answering = handler.control(peer.node, self.from_addr, message.clone());

        loop {
            if let Ok(answer) = timeout(WORKING_INTERVAL, &mut answering).await {
                return answer;
            }
            // The handler decides whether this message is worth waiting for. Without interim responses, the sender
            // times out.
            if handler.is_at_work(&message, began.elapsed()) {
                self.interim.send();
            }
        }
    }

    /// Reads a request body of at most `max` bytes, and sends interim responses while it arrives.
    async fn read(&self, body: Incoming, max: usize) -> Result<Bytes, Denied> {
        let mut reported = Instant::now();
        let report = || {
            if reported.elapsed() >= ARRIVING_INTERVAL {
                self.interim.send();
                reported = Instant::now();
            }
        };

        body::read(body, max, self.server.options().body_timeout, report).await.map_err(|error| {
            Denied::Status(match error {
                PeerError::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
                PeerError::TimedOut => StatusCode::REQUEST_TIMEOUT,
                _ => StatusCode::BAD_REQUEST,
            })
        })
    }

    /// Handles the first request of the handshake, and returns the challenge.
    fn hello(&self, received: Bytes) -> Result<Bytes, Denied> {
        // A hello is only allowed as the first request. Every early return below leaves the phase at `Refused`.
        let mut phase = self.phase.lock();
        let Phase::New(permit) = std::mem::replace(&mut *phase, Phase::Refused) else {
            return Err(Refused { cause: Cause::Malformed, node: None }.into());
        };
        let hello = Hello::decode(&mut received.clone()).map_err(|cause| Refused { cause, node: None })?;

        let identity = self.server.network.identity();
        let requires_tls = identity.tls().is_some_and(|tls| !tls.is_optional);
        if requires_tls && self.exporter.is_none() {
            return Err(Refused { cause: Cause::Tls, node: Some(hello.node) }.into());
        }

        // Checks the hello, and builds the challenge. The nonce is its random number.
        let answer = hello.answer(identity, self.server.network.nonce())?;
        let challenge = answer.encode();
        let wire = answer.wire;
        *phase = Phase::Challenged { permit, hello, hello_bytes: received, challenge: challenge.clone(), wire };
        Ok(challenge)
    }

    /// Handles the second request of the handshake: verifies the peer's proof, and returns this node's own.
    fn proof(&self, received: &[u8]) -> Result<Bytes, Denied> {
        let mut phase = self.phase.lock();
        let Phase::Challenged { permit, hello, hello_bytes, challenge, wire } =
            std::mem::replace(&mut *phase, Phase::Refused)
        else {
            return Err(Refused { cause: Cause::Malformed, node: None }.into());
        };

        let network = &self.server.network;
        let secrets = network.identity().secrets();
        let transcript = Transcript { hello: &hello_bytes, challenge: &challenge, exporter: self.exporter };
        // There are two secrets while the cluster changes its secret. The peer may prove either, and this node responds
        // with a proof of the same one.
        let Some(secret) = transcript.proved(&secrets, End::Connecting, received) else {
            return Err(Refused { cause: Cause::Secret, node: Some(hello.node) }.into());
        };

        *phase = Phase::Proved(ProvedPeer { node: hello.node, cluster: hello.cluster, purpose: hello.purpose, wire });
        drop(phase);
        drop(permit);
        self.note_answered();
        self.proved.store(true, Ordering::Relaxed);

        // A repeated refusal is logged only once. Forget this peer's earlier ones, so that the next is logged.
        network.refusals().forget(&self.subject(Some(hello.node)), hello.expects);
        // A completed handshake is a sign that the peer is alive.
        network.health().entry(hello.node).on_greeting();

        Ok(transcript.proofs(std::slice::from_ref(secret), End::Accepting))
    }

    /// Returns the peer if it may send requests of this kind.
    fn authorised_peer(&self, purpose: ConnectionPurpose) -> Result<ProvedPeer, Denied> {
        let Phase::Proved(peer) = *self.phase.lock() else {
            return Err(Refused { cause: Cause::Malformed, node: None }.into());
        };
        if peer.purpose != purpose {
            return Err(Denied::Status(StatusCode::FORBIDDEN));
        }

        // The clusters are compared again, because this node may have joined one since the handshake.
        match (peer.cluster, self.server.network.identity().cluster()) {
            (Some(theirs), Some(ours)) if theirs != ours => {
                Err(Refused { cause: Cause::OtherCluster, node: Some(peer.node) }.into())
            }
            _ => Ok(peer),
        }
    }

    /// Records a failure to establish TLS as a refusal, unless it was only a network error.
    pub(super) fn on_tls_error(&self, error: &std::io::Error) {
        if let Some(failure) = TlsFailure::of(error) {
            self.server.network.refusals().note(&self.subject(None), Cause::Tls, &failure);
        }
    }

    /// Names the peer in the log. The port is left out, because it differs at each attempt.
    fn subject(&self, node: Option<NodeId>) -> String {
        let ip = self.from_addr.ip();
        match node {
            Some(node) => format!("{node} at {ip}"),
            None => ip.to_string(),
        }
    }

    /// Answers a request that was denied, and closes the connection.
    fn deny(&self, denied: Denied) -> Response<Bytes> {
        let network = &self.server.network;
        let (status, body) = match denied {
            Denied::Refused(refused) => {
                network.refusals().note(&self.subject(refused.node), refused.cause, &refused);
                (StatusCode::FORBIDDEN, handshake::encode_refusal(refused.cause, network.identity().node()))
            }
            Denied::Status(status) => (status, Bytes::new()),
        };

        let mut answer = Response::new(body);
        *answer.status_mut() = status;
        answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        answer
    }
}
