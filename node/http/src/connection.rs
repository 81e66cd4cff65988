//! Serves one client connection, from the first byte to the last response.
//!
//! The accept loop ([`accept`]) hands each connection to a worker thread, which runs [`serve_connection`]. That does
//! the TLS handshake, if any, and lets hyper parse the requests and pass them to the router. HTTP/1 is served in this
//! file, with the socket wrapped in a [`GuardedSocket`] that enforces timeouts. HTTP/2 is served by [`http2`].
//!
//! The node closes a connection gracefully, by marking a response as the last one, in three cases:
//! - The `drain` signal is set, which tells all connections to finish.
//! - The node cannot serve clients, so the client should reconnect to another node ([`dismissal`]).
//! - The connection has reached its maximum age ([`AgeLimit`]).
//!
//! It closes a connection at once if the node is at its connection limit, and a new connection replaces this one. Each
//! connection holds a `ConnectionPermit` for its place under that limit, and `close_requested` signals that the place
//! is taken away.
//!
//! A request's *head* is its request line and headers.

pub(crate) mod accept;
pub(crate) mod dismissal;
pub(crate) mod guard;
pub(crate) mod head;
pub(crate) mod http2;
pub(crate) mod simulated;
pub(crate) mod starting;
pub(crate) mod target;
pub(crate) mod timer;
pub(crate) mod unread_body;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use http::header::CONNECTION;
use http::{HeaderValue, StatusCode};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rondo_config::HttpLimits;
use rondo_host::workers::{MovingStream, PerWorker};
use rondo_tls::{HTTP2, TlsIdentity, is_handshake};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::server::Acceptor;
use tokio_rustls::server::TlsStream;

use crate::admission::connection_limit::ConnectionPermit;
use crate::admission::refusal_pace::LastRefusal;
use crate::connection::guard::{ActivityFlag, GuardedSocket};
use crate::connection::timer::client_timeout;
use crate::problem::{Kind, Problem};
use crate::router::Http;

/// Size of hyper's read buffer. It exceeds the largest head that the limits allow, so that the guard refuses large
/// heads and not hyper.
pub(crate) const BUFFER_BYTES_MAX: usize = 128 << 10;

/// How long an idle connection stays open after a drain has begun. A request may be on the way.
const GRACE: Duration = Duration::from_secs(2);

/// The maximum age of a connection is shortened by less than this many per cent.
const AGE_JITTER_PERCENT: u16 = 25;

/// Serves one connection until it ends. Once `drain` is true, the next response is the last one, and a connection
/// without a request closes after two seconds. The same happens while the node is not ready. A connection closes at
/// once when it has to give its place to a new one.
///
/// The future may move between worker threads, and `MovingStream` lets the socket follow it. `http` has one server for
/// each worker. Each request goes to `http.here()`, the server of the worker on which it begins.
pub async fn serve_connection(
    stream: TcpStream,
    tls: Option<Arc<TlsIdentity>>,
    permit: ConnectionPermit,
    http: Arc<PerWorker<Arc<Http>>>,
    drain: watch::Receiver<bool>,
) {
    let client = stream.peer_addr().ok();
    let stream = MovingStream::new(stream);
    match tls {
        None => serve_http1(stream, client, permit, http, drain).await,
        // Boxed, so that plain connections do not pay for the larger state of a TLS connection.
        Some(identity) => Box::pin(serve_tls(stream, client, identity, permit, http, drain)).await,
    }
}

/// Does the TLS handshake, and then serves the HTTP version that it has negotiated.
async fn serve_tls(
    stream: MovingStream,
    client: Option<SocketAddr>,
    identity: Arc<TlsIdentity>,
    permit: ConnectionPermit,
    http: Arc<PerWorker<Arc<Http>>>,
    drain: watch::Receiver<bool>,
) {
    let limit = http.here().state().limits().head_timeout();
    let accepted = tokio::select! {
        accepted = client_timeout(limit, accept_tls(stream, &identity, http.here())) => accepted,
        () = permit.close_requested() => return,
    };

    match accepted {
        Some(Ok(stream)) if stream.get_ref().1.alpn_protocol() == Some(HTTP2) => {
            http2::serve(stream, client, permit, http, drain).await;
        }
        Some(Ok(stream)) => serve_http1(stream, client, permit, http, drain).await,
        Some(Err(error)) => tracing::debug!(%error, "TLS handshake failed"),
        None => tracing::debug!("TLS handshake took too long"),
    }
}

/// Accepts a TLS connection. A client that speaks plain HTTP is told so.
async fn accept_tls(
    mut stream: MovingStream,
    identity: &TlsIdentity,
    http: &Http,
) -> io::Result<TlsStream<MovingStream>> {
    // The first byte tells a TLS handshake from plain HTTP. Peeking leaves it in the socket.
    let mut first = [0];
    let socket = stream.here()?;
    if socket.peek(&mut first).await? == 1 && !is_handshake(first[0]) {
        let problem = Problem::new(Kind::BadRequest, "this port requires TLS: use https://");
        socket.try_write(&problem.raw(&http.state().ids().request_id()))?;
        return Err(io::Error::other("the client is not using TLS"));
    }

    let handshake = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    // The HTTP version is chosen by the order in which the client offers its protocols.
    let config = identity.current().for_offer(handshake.client_hello().alpn().into_iter().flatten());
    handshake.into_stream(config).await
}

/// Serves the requests of an HTTP/1 connection.
async fn serve_http1(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    client: Option<SocketAddr>,
    permit: ConnectionPermit,
    http: Arc<PerWorker<Arc<Http>>>,
    mut drain: watch::Receiver<bool>,
) {
    let state = http.here().state();
    // The metrics count the connection as open until this is dropped.
    let _connected = state.counters().connected();
    // Tells the guarded socket whether a handler is working on a request. It is set while `active_request` lives.
    let busy = ActivityFlag::default();
    let guard = guard_stream(stream, http.here(), busy.clone(), permit.clone());

    let is_finishing = AtomicBool::new(false);
    let last_refusal = LastRefusal::default();
    let age = AgeLimit::new(state.limits(), client);
    let http = &*http;
    let service = service_fn(|request| {
        let active_request = busy.begin();
        let answer = http.here().answer(request, client);
        let is_finishing = &is_finishing;
        let last_refusal = &last_refusal;

        async move {
            let mut response = answer.await;

            // While the worker is busy, `refusals.wait` delays a 429, to slow down clients that retry at once.
            //
            // The exception is a 429 that already has `Connection: close`. Its client may still be uploading a body.
            // The node discards that body for only a short time and then resets the connection, which would lose a
            // delayed response.
            if response.status() == StatusCode::TOO_MANY_REQUESTS && !response.headers().contains_key(CONNECTION) {
                http.here().state().refusals.wait(response.status(), last_refusal).await;
            }

            let is_dismissed = dismissal::ends_connection(http.here().state().service(), response.status());
            if is_dismissed || is_finishing.load(Ordering::Relaxed) || age.is_reached() {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }

            drop(active_request);
            Ok::<_, Infallible>(response)
        }
    });

    let began_during_drain = *drain.borrow();
    let connection = http1_builder(began_during_drain).serve_connection(TokioIo::new(guard), service);
    tokio::pin!(connection);

    // A background task fires `not_ready` again and again while this node cannot serve clients. It applies only to
    // connections that began while the node was ready. A client that connects later gets one response, even if it is
    // slow to send its request.
    let was_ready = dismissal::is_ready(state.service());
    let not_ready = &state.shared.not_ready;

    // `FuturesUnordered` is only an optimisation here. It polls its single future only when a signal has woken it,
    // whereas the `select!` below would poll all three signals with each step of each request.
    let mut close_signal = FuturesUnordered::from_iter([async {
        tokio::select! {
            biased;
            () = until_signalled(&mut drain), if !began_during_drain => Close::Gracefully,
            () = not_ready.notified(), if was_ready && !began_during_drain => Close::Gracefully,
            () = permit.close_requested() => Close::Immediately,
        }
    }]);

    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        close = close_signal.next() => {
            if close != Some(Close::Gracefully) {
                return;
            }

            // The next response is the last one. If no request comes in time, hyper is told to close the connection.
            is_finishing.store(true, Ordering::Relaxed);
            match client_timeout(GRACE, connection.as_mut()).await {
                Some(ended) => ended,
                None => {
                    connection.as_mut().graceful_shutdown();
                    connection.await
                }
            }
        }
    };

    if let Err(error) = ended {
        // An operator can do nothing about a client that disconnects, stalls or sends garbage.
        tracing::debug!(%error, "client connection ended");
    }
}

/// How the node ends an HTTP/1 connection.
#[derive(PartialEq, Eq)]
enum Close {
    /// The client may still get one response.
    Gracefully,
    /// A new connection has replaced this one.
    Immediately,
}

/// Wraps a socket in a [`GuardedSocket`] that counts each bad request head, and responds to it with a problem.
fn guard_stream<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    http: &Arc<Http>,
    busy: ActivityFlag,
    permit: ConnectionPermit,
) -> GuardedSocket<S> {
    let http = http.clone();
    let limits = http.state().limits().clone();

    GuardedSocket::new(stream, limits, busy, permit, move |why| {
        let state = http.state();
        state.counters().head_refused();
        why.problem(state.limits()).raw(&state.ids().request_id())
    })
}

fn http1_builder(began_during_drain: bool) -> http1::Builder {
    let mut builder = http1::Builder::new();

    // The guard limits the time and size of a head instead of hyper, because hyper's error responses have no body.
    builder.header_read_timeout(None).max_buf_size(BUFFER_BYTES_MAX);

    // If hyper is shut down before its first read, it closes the connection without a response. So a connection that
    // begins during a drain is not shut down, but has keep-alive turned off.
    builder.keep_alive(!began_during_drain);
    builder
}

/// When a connection reaches `limits.connection_age_ms` and should take no more requests; `None` if there is no limit.
/// Requests in flight, such as watches, continue.
#[derive(Clone, Copy)]
pub(crate) struct AgeLimit(Option<Instant>);

impl AgeLimit {
    /// Starts the clock. The age is shortened by up to a quarter, depending on the client's port, so that the
    /// connections of a pool do not all end together.
    pub(crate) fn new(limits: &HttpLimits, client: Option<SocketAddr>) -> Self {
        let age = Duration::from_millis(limits.connection_age_ms);
        if age.is_zero() {
            return Self(None);
        }

        let jitter_percent = client.map_or(0, |client| u32::from(client.port() % AGE_JITTER_PERCENT));
        let shortened_age = age * (100 - jitter_percent) / 100;
        Self(Some(Instant::now() + shortened_age))
    }

    pub(crate) fn is_reached(self) -> bool {
        self.0.is_some_and(|end| Instant::now() >= end)
    }
}

/// Waits until `signal` is true or its sender is dropped.
pub(crate) async fn until_signalled(signal: &mut watch::Receiver<bool>) {
    // The result holds a lock that the caller must not keep across an await.
    drop(signal.wait_for(|is_set| *is_set).await);
}
