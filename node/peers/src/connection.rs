//! A connection to a peer, on the connecting side. It carries either batches of replica operations, or control messages
//! such as gossip.
//!
//! [`Connection`] sends one HTTP request at a time, over TCP or over the simulator's link. [`Attempt`] creates one in
//! these steps, whose time limits are in `connection/opening.rs`:
//!
//! 1. Find the peer's socket address, and connect.
//! 2. Begin TLS, if this node has a certificate.
//! 3. Send a *hello*, and receive a *challenge*. They name the nodes and their cluster, and agree on a *wire version*,
//!    the version of the format of batches.
//! 4. Exchange *proofs* that both nodes know the cluster's secret, which itself is never sent (P3).
//!
//! A peer whose address is a host name, such as `node-b:7001`, also *announces* its IP address and port through gossip,
//! so that it can be reached without DNS. The announcement may be outdated, however. So `Attempt::open` runs all four
//! steps at the announced address, and 100 ms later also at the addresses from DNS. The first connection wins.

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
use super::handshake::{self, Challenge, ConnectionPurpose, End, Hello, MESSAGE_BYTES_MAX, Transcript};
use super::progress::Progress;
use super::refusal::{Cause, Refused};
use super::tls::{Exporter, TlsFailure};
use super::{ROUTE_HELLO, ROUTE_PROOF, body};
use opening::ConnectSteps;

/// Maximum size of the read buffer, chosen so that large batches need few reads.
const READ_BUFFER_BYTES_MAX: usize = 256 << 10;
/// A node that is known by a host name can also announce its socket address. That address is tried alone for this long,
/// before the host name is looked up as well.
const HEAD_START: Duration = Duration::from_millis(100);

/// A connection with a completed handshake. It carries one request at a time.
pub(super) struct Connection {
    transport: Transport,
    /// The node at the other end.
    pub(super) node: NodeId,
    /// The version of the batches on this connection.
    pub(super) wire: u8,
    /// When bytes last moved on this connection.
    pub(super) progress: Progress,
}

enum Transport {
    Http(Http),
    Simulated(Box<dyn Link>),
}

struct Http {
    sender: SendRequest<Full<Bytes>>,
    /// The task that does hyper's I/O.
    driver: AbortHandle,
    /// The `Host` header of each request.
    host: HeaderValue,
}

impl Connection {
    pub(super) fn is_closed(&self) -> bool {
        match &self.transport {
            Transport::Http(http) => http.sender.is_closed(),
            Transport::Simulated(link) => link.is_closed(),
        }
    }

    /// Sends one request, and returns the body of the response, which may be up to `max` bytes long.
    ///
    /// `NotSent` means that no part of the request was sent, so the peer cannot have begun it. After any other error,
    /// the connection is unusable.
    pub(super) async fn post(&mut self, route: &'static str, body: Bytes, max: usize) -> Result<Bytes, PeerError> {
        match &mut self.transport {
            Transport::Http(http) => http.post(route, body, max).await,
            Transport::Simulated(link) => {
                let progress = self.progress.clone();
                let response = link.post(route, body, Arc::new(move || progress.note_now())).await;

                match response.ok_or(PeerError::TimedOut)? {
                    (200, body) => Ok(body),
                    (status, body) => Err(error_for_status(status, Some(body))),
                }
            }
        }
    }
}

/// The error for a response other than 200. If the peer has refused a handshake, the body says why.
fn error_for_status(status: u16, body: Option<Bytes>) -> PeerError {
    match body.and_then(handshake::decode_refusal) {
        Some(refused) => refused.into(),
        None => PeerError::Status(status),
    }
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
            // hyper hands the request back if it has not written any of it.
            Err(error) if error.message().is_some() => return Err(PeerError::NotSent),
            Err(error) => return Err(error.into_error().into()),
        };

        let status = response.status();
        // The last two arguments are a time limit and a callback for progress. Neither is needed: the caller limits the
        // time.
        let read = |max| body::read(response.into_body(), max, Duration::MAX, || ());
        if status == StatusCode::OK {
            return read(max).await;
        }

        let explanation = read(MESSAGE_BYTES_MAX).await.ok();
        Err(error_for_status(status.as_u16(), explanation))
    }
}

impl Drop for Http {
    fn drop(&mut self) {
        // With a request in flight, the connection would otherwise stay open until the peer responds.
        self.driver.abort();
    }
}

/// One attempt to open a connection.
struct Attempt {
    network: Arc<Network>,
    address: String,
    /// Whether the connection will carry batches or control messages.
    purpose: ConnectionPurpose,
    /// The node that must be at the address, or `None` if any node will do.
    expects: Option<NodeId>,
    /// Tracks the time limit of the current step, which `begin` restarts and `due` returns. It also knows whether the
    /// peer's operating system has *accepted* a TCP connection of this attempt.
    steps: Arc<ConnectSteps>,
}

impl Attempt {
    /// Opens the connection. A success counts as a sign that the peer is alive. A refused handshake, such as one with
    /// the wrong secret, is noted for the log.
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
            let link = host.connect(&self.address).await.map_err(|error| self.connect_error(error))?;
            self.steps.on_accepted();
            return self.shake_hands(Transport::Simulated(link), Progress::new(), None).await;
        }

        let look_up = || self.network.resolver().look_up(&self.address);
        // `socket` is the announced address. Without one, there is nothing to race.
        let Some(socket) = self.network.resolver().socket(&self.address) else {
            return self.connect(&look_up().await?).await;
        };

        let named = async {
            let found = look_up().await?;

            // If DNS returns the announced address too, and the other branch of the race is connected there, wait until
            // that branch fails. Otherwise a slow peer would get two handshakes for each connection, which would add to
            // its overload.
            while found.contains(&socket) && self.steps.is_accepted() {
                sleep(HEAD_START).await;
            }
            self.connect(&found).await
        };

        race(self.connect(&[socket]), named).await
    }

    /// Connects to the first of these socket addresses that accepts, and does the handshake.
    async fn connect(&self, found: &[SocketAddr]) -> Result<Connection, PeerError> {
        let stream = self.connect_tcp(found).await?;
        self.steps.on_accepted();
        self.start_tls(stream, found).await.inspect_err(|_| self.steps.on_closed())
    }

    /// Begins TLS if this node speaks it, and does the handshake.
    async fn start_tls(&self, stream: TcpStream, found: &[SocketAddr]) -> Result<Connection, PeerError> {
        let Some(tls) = self.network.identity().tls() else { return self.start_http(stream, None).await };
        self.steps.begin();

        let error = match tls.connect(stream).await {
            Ok((stream, exporter)) => return self.start_http(stream, Some(exporter)).await,
            Err(error) => error,
        };

        match TlsFailure::of(&error) {
            // The peer has responded without TLS. That is allowed while a cluster turns TLS on, node by node.
            Some(TlsFailure::Plain) if tls.is_optional => {
                self.steps.begin();
                let plain = self.connect_tcp(found).await?;
                self.start_http(plain, None).await
            }
            Some(failure) => Err(failure.into()),
            None => Err(self.connect_error(error)),
        }
    }

    /// Connects to the first address that accepts. Each address gets a share of the remaining time, so that one that
    /// drops packets does not use up the time of the next.
    async fn connect_tcp(&self, found: &[SocketAddr]) -> Result<TcpStream, PeerError> {
        let mut last_error = io::Error::from(io::ErrorKind::NotFound);

        for (index, candidate) in found.iter().enumerate() {
            let time_left = self.steps.due() - Instant::now();
            let candidates_left = (found.len() - index) as u32;
            // The last address gets all the time that is left. With three addresses and 900 ms, the first gets 300 ms.
            // A step can be allowed more than `connect_timeout`, as on a congested link, but that extra time is kept
            // for the last address.
            let share = if candidates_left == 1 {
                time_left
            } else {
                time_left.min(self.network.options().connect_timeout) / candidates_left
            };

            match timeout_at(Instant::now() + share, TcpStream::connect(candidate)).await {
                Ok(Ok(stream)) => {
                    stream.set_nodelay(true).map_err(|error| self.connect_error(error))?;

                    // The socket's local end shows this node's own IP address, which it announces through gossip. A
                    // loopback address would be of no use to other machines.
                    if let Ok(from) = stream.local_addr()
                        && !from.ip().is_loopback()
                    {
                        self.network.set_own_ip(from.ip());
                    }
                    return Ok(stream);
                }
                Ok(Err(error)) => last_error = error,
                Err(_) => last_error = io::ErrorKind::TimedOut.into(),
            }
        }

        Err(self.connect_error(last_error))
    }

    fn connect_error(&self, source: io::Error) -> PeerError {
        PeerError::Connect { address: self.address.clone(), source }
    }

    /// Starts HTTP on the stream, and does the handshake. `exporter` is keying material of the TLS connection, if there
    /// is one, and binds the proofs to that connection.
    async fn start_http(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        exporter: Option<Exporter>,
    ) -> Result<Connection, PeerError> {
        let progress = Progress::new();
        let mut builder = http1::Builder::new();
        builder.writev(true).max_buf_size(READ_BUFFER_BYTES_MAX);

        // `progress.of` wraps the stream, to note the time whenever bytes move.
        let io = TokioIo::new(progress.of(stream));
        let (sender, http) = builder.handshake(io).await?;
        let driver = tokio::spawn(async move {
            // The request in flight receives the connection's error.
            let _ = http.await;
        });

        let host = HeaderValue::from_str(&self.address).unwrap_or(HeaderValue::from_static("peer"));
        let transport = Transport::Http(Http { sender, driver: driver.abort_handle(), host });
        self.shake_hands(transport, progress, exporter).await
    }

    async fn shake_hands(
        &self,
        transport: Transport,
        progress: Progress,
        exporter: Option<Exporter>,
    ) -> Result<Connection, PeerError> {
        // The node and the wire version are placeholders until the peer has been authenticated.
        let mut connection = Connection { transport, node: NodeId(0), wire: 0, progress };
        let (node, wire) = self.authenticate(&mut connection, exporter).await?;

        connection.node = node;
        connection.wire = wire;
        Ok(connection)
    }

    /// Exchanges the hello, the challenge and the proofs. Returns the peer and the agreed wire version.
    async fn authenticate(&self, to: &mut Connection, exporter: Option<Exporter>) -> Result<(NodeId, u8), PeerError> {
        let identity = self.network.identity();
        let hello = Hello::new(identity, self.purpose, self.expects, self.network.nonce());
        let sent = hello.encode();

        let hello_sent_at = self.steps.begin();
        let received = match to.post(ROUTE_HELLO, sent.clone(), MESSAGE_BYTES_MAX).await {
            // In TLS 1.3, the peer's refusal of a certificate can arrive after this node has sent its first request.
            Err(PeerError::Lost(error)) => {
                return match error.source().and_then(TlsFailure::of) {
                    Some(failure) => Err(PeerError::Tls(failure)),
                    None => Err(PeerError::Lost(error)),
                };
            }
            received => received?,
        };

        let refused = |cause| Refused { cause, node: None };
        let challenge = Challenge::decode(&mut received.clone()).map_err(refused)?;
        hello.check(&challenge)?;

        // A proof is a hash of the transcript, keyed with the secret. There are two secrets while the cluster changes
        // its secret, and one match is enough.
        let secrets = identity.secrets();
        let transcript = Transcript { hello: &sent, challenge: &received, exporter };

        let proof_sent_at = self.steps.begin();
        let ours = transcript.proofs(&secrets, End::Connecting);
        let theirs = to.post(ROUTE_PROOF, ours, MESSAGE_BYTES_MAX).await?;
        if transcript.proved(&secrets, End::Accepting, &theirs).is_none() {
            return Err(Refused { cause: Cause::Secret, node: Some(challenge.node) }.into());
        }

        // The quicker of the two exchanges is the better estimate of the round trip.
        let round_trip = proof_sent_at.elapsed().min(proof_sent_at - hello_sent_at);
        self.network.health().entry(challenge.node).round_trips.note(round_trip);
        Ok((challenge.node, challenge.wire))
    }
}

/// Races an attempt at the announced socket address (`direct`) against one through the host name (`named`), which
/// begins after `HEAD_START`. Returns the first connection.
///
/// If both fail, the error is the one from `named`: the announced address may be outdated, and belong to another node
/// or even another cluster.
async fn race(
    direct: impl Future<Output = Result<Connection, PeerError>>,
    named: impl Future<Output = Result<Connection, PeerError>>,
) -> Result<Connection, PeerError> {
    let named = async {
        sleep(HEAD_START).await;
        named.await
    };
    let mut direct = pin!(direct);
    let mut named = pin!(named);

    let mut has_direct_failed = false;
    let mut named_error = None;
    loop {
        tokio::select! {
            biased;
            opened = &mut direct, if !has_direct_failed => match opened {
                Ok(connection) => return Ok(connection),
                Err(_) => has_direct_failed = true,
            },
            opened = &mut named, if named_error.is_none() => match opened {
                Ok(connection) => return Ok(connection),
                Err(error) => named_error = Some(error),
            },
        }

        if has_direct_failed && let Some(error) = named_error {
            return Err(error);
        }
    }
}
