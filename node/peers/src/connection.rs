//! A connection to a peer, on the connecting side.

pub(super) mod opening;

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{HOST, HeaderValue};
use hyper::{Method, Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use rondo_host::simulated::{self, Link};
use rondo_ring::NodeId;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout_at};

use super::client::Network;
use super::error::PeerError;
use super::handshake::{self, Challenge, End, Hello, MESSAGE_BYTES_MAX, Purpose, Transcript};
use super::progress::Progress;
use super::refusal::{Cause, Refused};
use super::tls::{Exporter, TlsFailure};
use super::{ROUTE_HELLO, ROUTE_PROOF, body};
use opening::Steps;

/// Maximum size of the read buffer, chosen so that large batches need few reads.
const READ_BUFFER_BYTES_MAX: usize = 256 << 10;
/// How long only the announced socket address of a node is tried, before its host name is looked up as well.
const HEAD_START: Duration = Duration::from_millis(100);

/// A connection with a completed handshake. It carries one request at a time.
pub(super) struct Connection {
    transport: Transport,
    /// The node at the other end.
    pub(super) node: NodeId,
    /// The version of the batches on this connection.
    pub(super) wire: u8,
    pub(super) progress: Progress,
}

enum Transport {
    Http(Http),
    Simulated(Box<dyn Link>),
}

struct Http {
    sender: SendRequest<Full<Bytes>>,
    driver: AbortHandle,
    host: HeaderValue,
}

impl Connection {
    pub(super) fn is_closed(&self) -> bool {
        match &self.transport {
            Transport::Http(http) => http.sender.is_closed(),
            Transport::Simulated(link) => link.is_closed(),
        }
    }

    /// Sends one request. `NotSent` means that nothing of it was sent (P2). Any other error makes it unusable.
    pub(super) async fn post(&mut self, route: &'static str, body: Bytes, max: usize) -> Result<Bytes, PeerError> {
        match &mut self.transport {
            Transport::Http(http) => http.post(route, body, max).await,
            Transport::Simulated(link) => {
                let progress = self.progress.clone();
                let response = link.post(route, body, Arc::new(move || progress.note_now())).await;

                match response.ok_or(PeerError::TimedOut)? {
                    (200, body) => Ok(body),
                    (status, body) => Err(denial(status, Some(body))),
                }
            }
        }
    }
}

fn denial(status: u16, body: Option<Bytes>) -> PeerError {
    body.and_then(handshake::decode_refusal).map_or(PeerError::Status(status), PeerError::from)
}

impl Http {
    async fn post(&mut self, route: &'static str, body: Bytes, max: usize) -> Result<Bytes, PeerError> {
        self.sender.ready().await.map_err(|_| PeerError::NotSent)?;
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_static(route);
        request.headers_mut().insert(HOST, self.host.clone());
        let response = match self.sender.try_send_request(request).await {
            Ok(response) => response,
            Err(error) if error.message().is_some() => return Err(PeerError::NotSent),
            Err(error) => return Err(error.into_error().into()),
        };
        let status = response.status();
        // The caller limits the time.
        let read = |max| body::read(response.into_body(), max, Duration::MAX, || ());
        if status == StatusCode::OK {
            return read(max).await;
        }
        Err(denial(status.as_u16(), read(MESSAGE_BYTES_MAX).await.ok()))
    }
}

impl Drop for Http {
    fn drop(&mut self) {
        // With a request in flight, the connection would otherwise stay open until the peer answers.
        self.driver.abort();
    }
}

/// What a connection is opened for.
struct Attempt {
    network: Arc<Network>,
    address: String,
    purpose: Purpose,
    expects: Option<NodeId>,
    steps: Arc<Steps>,
}

impl Attempt {
    async fn run(&self) -> Result<Connection, PeerError> {
        let opened = self.open().await;
        match &opened {
            Ok(connection) => self.network.note_success(&self.address, connection.node, self.expects),
            Err(error) => {
                if let Some(cause) = error.refusal() {
                    self.network.refusals().note(&self.address, cause, error);
                }
            }
        }
        opened
    }

    /// Connects to the socket address that the node has announced, or else to the addresses of its host name.
    async fn open(&self) -> Result<Connection, PeerError> {
        if let Some(host) = simulated::host() {
            let link = host.connect(&self.address).await.map_err(|error| self.failed(error))?;
            self.steps.on_accepted();
            return self.shake_hands(Transport::Simulated(link), Progress::new(), None).await;
        }
        let look_up = || self.network.resolver().look_up(&self.address);
        let Some(socket) = self.network.resolver().socket(&self.address) else {
            return self.connect(&look_up().await?).await;
        };
        let named = async {
            let found = look_up().await?;
            // Otherwise a slow peer would get two handshakes for each connection (P9).
            while found.contains(&socket) && self.steps.is_accepted() {
                sleep(HEAD_START).await;
            }
            self.connect(&found).await
        };
        first(self.connect(&[socket]), named).await
    }

    /// Connects to the first of these socket addresses that accepts, and does the handshake.
    async fn connect(&self, found: &[SocketAddr]) -> Result<Connection, PeerError> {
        let stream = self.reach(found).await?;
        self.steps.on_accepted();
        self.secure(stream, found).await.inspect_err(|_| self.steps.on_closed())
    }

    /// Begins TLS if this node speaks it, and does the handshake.
    async fn secure(&self, stream: TcpStream, found: &[SocketAddr]) -> Result<Connection, PeerError> {
        let Some(tls) = self.network.identity().tls() else { return self.greet(stream, None).await };
        self.steps.begin();
        let error = match tls.connect(stream).await {
            Ok((stream, exporter)) => return self.greet(stream, Some(exporter)).await,
            Err(error) => error,
        };
        match TlsFailure::of(&error) {
            // Nodes get their certificates one after the other.
            Some(TlsFailure::Plain) if tls.is_optional => {
                self.steps.begin();
                self.greet(self.reach(found).await?, None).await
            }
            Some(failure) => Err(failure.into()),
            None => Err(self.failed(error)),
        }
    }

    /// Connects to the first address that accepts. Each gets a share of the remaining time, so that one that
    /// drops packets does not use up the time of the next.
    async fn reach(&self, found: &[SocketAddr]) -> Result<TcpStream, PeerError> {
        let mut last = io::Error::from(io::ErrorKind::NotFound);
        for (index, candidate) in found.iter().enumerate() {
            let (left, sharing) = (self.steps.due() - Instant::now(), (found.len() - index) as u32);
            let share = if sharing == 1 { left } else { left.min(self.network.options().connect_timeout) / sharing };
            match timeout_at(Instant::now() + share, TcpStream::connect(candidate)).await {
                Ok(Ok(stream)) => {
                    stream.set_nodelay(true).map_err(|error| self.failed(error))?;
                    // A loopback address is of no use to other machines.
                    if let Ok(from) = stream.local_addr()
                        && !from.ip().is_loopback()
                    {
                        self.network.set_own_ip(from.ip());
                    }
                    return Ok(stream);
                }
                Ok(Err(error)) => last = error,
                Err(_) => last = io::ErrorKind::TimedOut.into(),
            }
        }
        Err(self.failed(last))
    }

    fn failed(&self, source: io::Error) -> PeerError {
        PeerError::Connect { address: self.address.clone(), source }
    }

    async fn greet(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        exporter: Option<Exporter>,
    ) -> Result<Connection, PeerError> {
        let (mut builder, progress) = (http1::Builder::new(), Progress::new());
        builder.writev(true).max_buf_size(READ_BUFFER_BYTES_MAX);
        let (sender, http) = builder.handshake(TokioIo::new(progress.of(stream))).await?;
        let driver = tokio::spawn(async move {
            // The request in flight receives the connection's error.
            let _ = http.await;
        });
        let host = HeaderValue::from_str(&self.address).unwrap_or(HeaderValue::from_static("peer"));
        self.shake_hands(Transport::Http(Http { sender, driver: driver.abort_handle(), host }), progress, exporter)
            .await
    }

    async fn shake_hands(
        &self,
        transport: Transport,
        progress: Progress,
        exporter: Option<Exporter>,
    ) -> Result<Connection, PeerError> {
        let mut connection = Connection { transport, node: NodeId(0), wire: 0, progress };
        (connection.node, connection.wire) = self.prove(&mut connection, exporter).await?;
        Ok(connection)
    }

    async fn prove(&self, to: &mut Connection, exporter: Option<Exporter>) -> Result<(NodeId, u8), PeerError> {
        let identity = self.network.identity();
        let hello = Hello::new(identity, self.purpose, self.expects, self.network.nonce());
        let (sent, hello_sent) = (hello.encode(), self.steps.begin());
        let received = match to.post(ROUTE_HELLO, sent.clone(), MESSAGE_BYTES_MAX).await {
            // In TLS 1.3, the other node refuses a certificate when this one may have sent its first request already.
            Err(PeerError::Lost(error)) => {
                return Err(error.source().and_then(TlsFailure::of).map_or(PeerError::Lost(error), PeerError::Tls));
            }
            received => received?,
        };
        let refused = |cause| Refused { cause, node: None };
        let challenge = Challenge::decode(&mut received.clone()).map_err(refused)?;
        hello.check(&challenge)?;

        let secrets = identity.secrets();
        let transcript = Transcript { hello: &sent, challenge: &received, exporter };
        let proof_sent = self.steps.begin();
        let theirs = to.post(ROUTE_PROOF, transcript.proofs(&secrets, End::Connecting), MESSAGE_BYTES_MAX).await?;
        if transcript.proved(&secrets, End::Accepting, &theirs).is_none() {
            return Err(Refused { cause: Cause::Secret, node: Some(challenge.node) }.into());
        }
        let round_trip = proof_sent.elapsed().min(proof_sent - hello_sent);
        self.network.health().entry(challenge.node).round_trips.note(round_trip);
        Ok((challenge.node, challenge.wire))
    }
}

/// Tries `direct`, and after `HEAD_START` also `named`. Only an error of `named` counts: the announced address may be
/// outdated, and belong to another node or even another cluster.
async fn first(
    direct: impl Future<Output = Result<Connection, PeerError>>,
    named: impl Future<Output = Result<Connection, PeerError>>,
) -> Result<Connection, PeerError> {
    let named = async {
        sleep(HEAD_START).await;
        named.await
    };
    let (mut direct, mut named) = (pin!(direct), pin!(named));
    let (mut is_elsewhere, mut failure) = (false, None);
    loop {
        tokio::select! {
            biased;
            opened = &mut direct, if !is_elsewhere => match opened {
                Ok(connection) => return Ok(connection),
                Err(_) => is_elsewhere = true,
            },
            opened = &mut named, if failure.is_none() => match opened {
                Ok(connection) => return Ok(connection),
                Err(error) => failure = Some(error),
            },
        }
        failure = match failure {
            Some(error) if is_elsewhere => return Err(error),
            failure => failure,
        };
    }
}
