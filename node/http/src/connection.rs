//! One client connection, from the first byte to the last response.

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
use crate::connection::guard::{ActivityFlag, Guard};
use crate::connection::timer::client_timeout;
use crate::problem::{Kind, Problem};
use crate::router::Http;

/// Size of hyper's read buffer. It exceeds the largest head that the limits allow, so that the guard refuses large
/// heads and not hyper.
pub(crate) const BUFFER_BYTES_MAX: usize = 128 << 10;

/// How long an idle connection stays open after a drain has begun. A request may be on the way.
const GRACE: Duration = Duration::from_secs(2);

/// Serves one connection until it ends. Once `drain` is true, the next response is the last one, and a connection
/// without a request closes after two seconds. The same happens while the node is not ready. A connection closes at once
/// when it has to give its place to a new one.
///
/// The future may move between workers. Each request goes to the server of the worker on which it begins.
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
        None => serve(stream, client, permit, http, drain).await,
        // Boxed, because the state of a plain connection takes less memory.
        Some(identity) => Box::pin(serve_tls(stream, client, identity, permit, http, drain)).await,
    }
}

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
        Some(Ok(stream)) => serve(stream, client, permit, http, drain).await,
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
    let mut first = [0];
    let socket = stream.here()?;
    if socket.peek(&mut first).await? == 1 && !is_handshake(first[0]) {
        let problem = Problem::new(Kind::BadRequest, "this port requires TLS: use https://");
        socket.try_write(&problem.raw(&http.state().ids().request_id()))?;
        return Err(io::Error::other("the client is not using TLS"));
    }

    let handshake = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    let config = identity.current().for_offer(handshake.client_hello().alpn().into_iter().flatten());
    handshake.into_stream(config).await
}

async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    client: Option<SocketAddr>,
    permit: ConnectionPermit,
    http: Arc<PerWorker<Arc<Http>>>,
    mut drain: watch::Receiver<bool>,
) {
    let state = http.here().state();
    let _connected = state.counters().connected();
    let busy = ActivityFlag::default();
    let refusing = http.here().clone();
    let guard = Guard::new(stream, state.limits().clone(), busy.clone(), permit.clone(), move |why| {
        let state = refusing.state();
        state.counters().head_refused();
        why.problem(state.limits()).raw(&state.ids().request_id())
    });
    let (draining, last_refusal) = (AtomicBool::new(false), LastRefusal::default());
    let age = AgeLimit::new(state.limits(), client);
    let http = &*http;
    let service = service_fn(|request| {
        let (working, draining, last_refusal) = (busy.begin(), &draining, &last_refusal);
        let answer = http.here().answer(request, client);
        async move {
            let mut response = answer.await;
            // The rest of a large upload is only read for a short time. A later response could be lost in a reset.
            if response.status() == StatusCode::TOO_MANY_REQUESTS && !response.headers().contains_key(CONNECTION) {
                http.here().state().refusals.wait(response.status(), last_refusal).await;
            }
            let is_dismissed = dismissal::ends_connection(http.here().state().service(), response.status());
            if is_dismissed || draining.load(Ordering::Relaxed) || age.is_reached() {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            drop(working);
            Ok::<_, Infallible>(response)
        }
    });
    // The guard enforces these limits, because hyper's own error responses have no body.
    let mut builder = http1::Builder::new();
    builder.header_read_timeout(None).max_buf_size(BUFFER_BYTES_MAX);
    // If the drain has already begun, keep-alive is off instead. hyper closes a connection without a response if it is
    // shut down before the first read.
    let late = *drain.borrow();
    builder.keep_alive(!late);
    let connection = builder.serve_connection(TokioIo::new(guard), service);
    tokio::pin!(connection);
    // A client that has chosen a node that is not ready gets its one response, however long it takes to send the request.
    let was_ready = dismissal::is_ready(state.service());
    let not_ready = &state.shared.not_ready;
    // The set polls its future only when that was woken, and not with each step of each request.
    let mut may_finish = FuturesUnordered::from_iter([async {
        tokio::select! {
            biased;
            () = until_signalled(&mut drain), if !late => true,
            () = not_ready.notified(), if was_ready && !late => true,
            () = permit.close_requested() => false,
        }
    }]);
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        may_finish = may_finish.next() => {
            if may_finish != Some(true) {
                return;
            }
            draining.store(true, Ordering::Relaxed);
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

/// When a connection has served long enough. Requests in flight, such as watches, go on.
#[derive(Clone, Copy)]
pub(crate) struct AgeLimit(Option<Instant>);

impl AgeLimit {
    /// The client's port takes up to a quarter off, so that the connections of a pool do not end together.
    pub(crate) fn new(limits: &HttpLimits, client: Option<SocketAddr>) -> Self {
        let age = Duration::from_millis(limits.connection_age_ms);
        let percent = 100 - client.map_or(0, |client| u32::from(client.port() % 25));
        Self((!age.is_zero()).then(|| Instant::now() + age * percent / 100))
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
