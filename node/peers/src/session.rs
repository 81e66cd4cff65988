//! An accepted connection: the progress of its handshake, and which requests it may send.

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
use super::handshake::{self, End, Hello, MESSAGE_BYTES_MAX, Purpose, Transcript};
use super::options::CONTROL_BYTES_MAX;
use super::progress::Progress;
use super::refusal::{Cause, Refused};
use super::serve::PeerServer;
use super::tls::{Exporter, TlsFailure};
use super::{ROUTE_CONTROL, ROUTE_HELLO, ROUTE_OPS, ROUTE_PROOF, ROUTE_REST, body};
use interim::Interim;
use operations::OpenBatch;

type HttpAnswer = Response<Full<Bytes>>;

/// The time between two interim responses while a request arrives. Its sender waits for at least two seconds.
const ARRIVING_INTERVAL: Duration = Duration::from_millis(250);
/// The same while the handler is at work on a control message.
const WORKING_INTERVAL: Duration = Duration::from_secs(1);

/// Progress of the handshake.
enum Phase {
    New(OwnedSemaphorePermit),
    Challenged {
        permit: OwnedSemaphorePermit,
        hello: Hello,
        sent: Bytes,
        challenge: Bytes,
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
    purpose: Purpose,
    /// The version of the batches on this connection.
    wire: u8,
}

/// Why a request was not carried out.
pub(super) enum Denied {
    Refused(Refused),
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
    /// `None` without TLS.
    exporter: Option<Exporter>,
    phase: Mutex<Phase>,
    began: Instant,
    proved: AtomicBool,
    busy: AtomicBool,
    /// Time at which the last request was answered, in µs after `began`.
    answered_us: AtomicU64,
    /// The batch that has been answered only in part.
    open_batch: Mutex<Option<OpenBatch>>,
    is_draining: AtomicBool,
    pub(super) progress: Progress,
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

    /// When to call `is_overdue` again. This is often enough to see every change of the limit.
    pub(super) fn next_check(&self) -> Instant {
        let soon = Instant::now() + self.server.options().idle_timeout;
        self.limit().map_or(soon, |limit| limit.min(soon))
    }

    /// Whether a step of the handshake or the idle time has taken too long.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.limit().is_some_and(|limit| limit <= now)
    }

    /// When the connection must be closed. `None` while a request is being answered.
    fn limit(&self) -> Option<Instant> {
        let options = self.server.options();
        if !self.proved.load(Ordering::Relaxed) {
            return Some(self.answered() + options.handshake_timeout);
        }
        if self.busy.load(Ordering::Relaxed) {
            return None;
        }

        // A large answer may still be on its way.
        Some(self.answered().max(self.progress.last()) + options.idle_timeout)
    }

    fn answered(&self) -> Instant {
        self.began + Duration::from_micros(self.answered_us.load(Ordering::Relaxed))
    }

    fn note_answered(&self) {
        self.answered_us.store(self.began.elapsed().as_micros() as u64, Ordering::Relaxed);
    }

    /// Upper bound of the transit time of the current request. The sender was silent for `idle` after it had read the
    /// last answer, which it cannot have read before this node sent it. The excess is the transit time of that answer.
    fn travelled(&self, idle: Duration) -> Duration {
        self.answered().elapsed().saturating_sub(idle)
    }

    /// Makes the next complete answer the last one.
    pub(super) fn drain(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
    }

    fn is_ending(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed) || self.server.network.is_shutting_down.load(Ordering::Relaxed)
    }

    /// Whether the peer has yet to ask for the rest of an answer.
    pub(super) fn owes_results(&self) -> bool {
        self.open_batch.lock().is_some()
    }

    pub(super) async fn answer(&self, request: Request<Incoming>) -> HttpAnswer {
        let (head, body) = request.into_parts();
        let mut answer = self.respond(&head.method, head.uri.path(), |max| self.read(body, max)).await;
        if self.is_ending() && !self.owes_results() {
            answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        answer.map(Full::new)
    }

    /// `read` reads a body of at most that many bytes.
    pub(super) async fn respond<F>(&self, method: &Method, path: &str, read: impl FnOnce(usize) -> F) -> Response<Bytes>
    where
        F: Future<Output = Result<Bytes, Denied>>,
    {
        self.busy.store(true, Ordering::Relaxed);
        let answer = self.route(method, path, read).await;
        self.note_answered();
        self.busy.store(false, Ordering::Relaxed);
        answer.map_or_else(|denied| self.deny(denied), Response::new)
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
                let peer = self.peer(Purpose::Operations)?;
                self.operations(peer, read(self.server.options().batch_bytes_max).await?).await
            }
            ROUTE_REST => {
                let peer = self.peer(Purpose::Operations)?;
                self.rest_of_batch(peer).await
            }
            ROUTE_CONTROL => {
                let peer = self.peer(Purpose::Control)?;
                let body = read(CONTROL_BYTES_MAX).await?;
                Ok(self.control(peer, body).await)
            }
            _ => Err(Denied::Status(StatusCode::NOT_FOUND)),
        }
    }

    async fn control(&self, peer: ProvedPeer, message: Bytes) -> Bytes {
        let handler = &self.server.handler;
        let began = Instant::now();
        let mut answering = handler.control(peer.node, self.from_addr, message.clone());

        loop {
            if let Ok(answer) = timeout(WORKING_INTERVAL, &mut answering).await {
                return answer;
            }
            if handler.is_at_work(&message, began.elapsed()) {
                self.interim.send();
            }
        }
    }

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

    fn hello(&self, received: Bytes) -> Result<Bytes, Denied> {
        let mut phase = self.phase.lock();
        // A hello is only allowed as the first request of a connection.
        let Phase::New(permit) = std::mem::replace(&mut *phase, Phase::Refused) else {
            return Err(Refused { cause: Cause::Malformed, node: None }.into());
        };
        let hello = Hello::decode(&mut received.clone()).map_err(|cause| Refused { cause, node: None })?;
        let identity = self.server.network.identity();
        if self.exporter.is_none() && identity.tls().is_some_and(|tls| !tls.is_optional) {
            return Err(Refused { cause: Cause::Tls, node: Some(hello.node) }.into());
        }
        let answer = hello.answer(identity, self.server.network.nonce())?;
        let (challenge, wire) = (answer.encode(), answer.wire);
        *phase = Phase::Challenged { permit, hello, sent: received, challenge: challenge.clone(), wire };
        Ok(challenge)
    }

    fn proof(&self, received: &[u8]) -> Result<Bytes, Denied> {
        let mut phase = self.phase.lock();
        let Phase::Challenged { permit, hello, sent, challenge, wire } = std::mem::replace(&mut *phase, Phase::Refused)
        else {
            return Err(Refused { cause: Cause::Malformed, node: None }.into());
        };
        let network = &self.server.network;
        let (secrets, exporter) = (network.identity().secrets(), self.exporter);
        let transcript = Transcript { hello: &sent, challenge: &challenge, exporter };
        let Some(secret) = transcript.proved(&secrets, End::Connecting, received) else {
            return Err(Refused { cause: Cause::Secret, node: Some(hello.node) }.into());
        };
        *phase = Phase::Proved(ProvedPeer { node: hello.node, cluster: hello.cluster, purpose: hello.purpose, wire });
        drop(phase);
        drop(permit);
        self.note_answered();
        self.proved.store(true, Ordering::Relaxed);
        network.refusals().forget(&self.subject(Some(hello.node)), hello.expects);
        network.health().entry(hello.node).on_greeting();
        Ok(transcript.proofs(std::slice::from_ref(secret), End::Accepting))
    }

    /// Returns the peer if it may send requests of this kind. This node may have joined a cluster since the handshake.
    fn peer(&self, purpose: Purpose) -> Result<ProvedPeer, Denied> {
        let Phase::Proved(peer) = *self.phase.lock() else {
            return Err(Refused { cause: Cause::Malformed, node: None }.into());
        };
        let refused = |cause| Refused { cause, node: Some(peer.node) };
        if peer.purpose != purpose {
            return Err(Denied::Status(StatusCode::FORBIDDEN));
        }
        match (peer.cluster, self.server.network.identity().cluster()) {
            (Some(theirs), Some(ours)) if theirs != ours => Err(refused(Cause::OtherCluster).into()),
            _ => Ok(peer),
        }
    }

    /// Counts a connection that ended before TLS had begun, if one of the two nodes refused the other one.
    pub(super) fn on_tls_error(&self, error: &std::io::Error) {
        if let Some(failure) = TlsFailure::of(error) {
            self.server.network.refusals().note(&self.subject(None), Cause::Tls, &failure);
        }
    }

    /// Names the peer in the log. The port is left out, because it differs at each attempt.
    fn subject(&self, node: Option<NodeId>) -> String {
        let ip = self.from_addr.ip();
        node.map_or_else(|| ip.to_string(), |node| format!("{node} at {ip}"))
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
