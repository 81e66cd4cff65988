//! Connections, and one exchange over them (K5).

use std::error::Error as StdError;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Uri;
use http_body_util::Full;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{CaptureConnection, HttpConnector, capture_connection};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tower::util::BoxCloneSyncService;
use tower::{BoxError, ServiceExt, service_fn};

use crate::error::Reach;
use crate::{Answer, Authorities, Endpoint, Error, Lines, Request, Result};

/// A node that takes longer than this to accept a connection counts as unreachable.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);
/// Nodes close a connection after 75 s without a request. A write must not be on its way at that moment.
const IDLE_MAX: Duration = Duration::from_secs(50);
/// TCP keepalive finds a lost machine even while a stream may be silent.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEPALIVE_RETRIES: u32 = 3;
/// The time that a connection gets to return to its pool after a response.
const RETURN_WITHIN: Duration = Duration::from_millis(20);
/// A request gets more time by its size, because the client cannot see how far the upload is.
const UPLOAD_BYTES_PER_SECOND_MIN: usize = 256 << 10;

type Stream = MaybeHttpsStream<TokioIo<TcpStream>>;
type Connector = BoxCloneSyncService<Uri, Stream, BoxError>;

/// Runs before a connection is opened. An error keeps it from being opened.
pub(crate) type Guard = Arc<dyn Fn() -> BoxFuture<'static, Result<(), BoxError>> + Send + Sync>;

/// A pool of HTTP/1.1 connections. Dropping a request closes its connection, which HTTP/2 would keep using.
///
/// It takes a URI as it is. A client that is built on a URL type would resolve `.` and `..`, which are valid keys.
pub(crate) struct Transport {
    pool: Client<Connector, Full<Bytes>>,
    authorities: Authorities,
}

/// Whether the body of a success is read at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    Whole,
    Lines,
}

/// Shows whether one request has got a connection. Until it has, nothing was sent.
#[derive(Default)]
pub(crate) struct Progress(OnceLock<CaptureConnection>);

impl Progress {
    pub(crate) fn has_connected(&self) -> bool {
        self.0.get().is_some_and(|capture| capture.connection_metadata().is_some())
    }
}

impl Transport {
    pub(crate) fn new(authorities: Authorities) -> Self {
        Self::build(authorities, None)
    }

    /// An empty pool with the same authorities, which asks the guard before it opens a connection.
    pub(crate) fn guarded(&self, guard: Guard) -> Self {
        Self::build(self.authorities.clone(), Some(guard))
    }

    /// An empty pool for one request after another, which stays with its first connection while that is open.
    pub(crate) fn for_new_connection(&self) -> Self {
        let has_connected = AtomicBool::new(false);

        // A pool races a new connection against the return of the old one. Behind a load balancer, that could reach another node.
        self.guarded(Arc::new(move || {
            let must_wait = has_connected.swap(true, Ordering::Relaxed);
            Box::pin(async move {
                if must_wait {
                    sleep(RETURN_WITHIN).await;
                }
                Ok(())
            })
        }))
    }

    fn build(authorities: Authorities, guard: Option<Guard>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_WITHIN));
        tcp.set_keepalive(Some(KEEPALIVE_INTERVAL));
        tcp.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
        tcp.set_keepalive_retries(Some(KEEPALIVE_RETRIES));

        let tls = HttpsConnectorBuilder::new().with_tls_config(authorities.config());
        let https = tls.https_or_http().enable_http1().wrap_connector(tcp);
        let connector = service_fn(move |target| connect(https.clone(), guard.clone(), target));

        let pool = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .build(BoxCloneSyncService::new(connector));
        Self { pool, authorities }
    }

    /// Sends a request with further headers, and returns the response with any status, before its body. `silence` limits each wait.
    pub(crate) async fn exchange(
        &self,
        endpoint: &Endpoint,
        request: &Request,
        further: &[(&str, Option<&str>)],
        silence: Duration,
        progress: &Progress,
    ) -> Result<(Answer, Lines)> {
        if endpoint.is_tls() && self.authorities.is_empty() {
            let why =
                "cannot connect: no certificate authority is trusted: provide a CA file (--ca-file, RONDO_CA_FILE)";
            return Err(Error::unanswered(Reach::Distrusted, why));
        }

        let mut built =
            build(endpoint, request, further).map_err(|why| Error::invalid(format!("invalid request: {why}")))?;
        progress.0.get_or_init(|| capture_connection(&mut built));

        let upload = Duration::from_secs((request.body.len() / UPLOAD_BYTES_PER_SECOND_MIN) as u64);
        let patience = silence.saturating_add(upload);
        let response = timeout(patience, self.pool.request(built)).await.map_err(|_| silent(patience))?;
        let (head, body) = response.map_err(|error| failed(&error, error.is_connect()))?.into_parts();

        let lines = Lines::new(body, &head.headers, silence);
        Ok((Answer { status: head.status, headers: head.headers, body: Bytes::new() }, lines))
    }

    /// Sends a GET without an access token, and reads the whole response, so that its connection can be used again.
    pub(crate) async fn probe(&self, endpoint: &Endpoint, request: &Request, silence: Duration) -> Result<Answer> {
        let (answer, mut body) = self.exchange(endpoint, request, &[], silence, &Progress::default()).await?;
        body.whole(1, || ()).await?;
        Ok(answer)
    }
}

/// The time limit includes the TLS handshake, because the kernel accepts connections for a frozen process.
async fn connect(https: HttpsConnector<HttpConnector>, guard: Option<Guard>, target: Uri) -> Result<Stream, BoxError> {
    if let Some(guard) = guard {
        guard().await?;
    }

    timeout(CONNECT_WITHIN, https.oneshot(target)).await.map_err(|_| "operation timed out")?
}

fn build(
    endpoint: &Endpoint,
    request: &Request,
    further: &[(&str, Option<&str>)],
) -> http::Result<http::Request<Full<Bytes>>> {
    let mut builder = http::Request::builder().method(&request.method).uri(format!("{endpoint}{}", request.path));
    // A proxy may normalise such a path to that of another key. The node then refuses the request.
    if let Some(path) = request.path.split('?').next().filter(|path| path.contains("//") || path.contains("/.")) {
        builder = builder.header("X-Rondo-Path", path);
    }
    let own = request.headers.iter().map(|(name, value)| (&**name, &**value));
    let usual = [("User-Agent", Some(concat!("rondo/", env!("CARGO_PKG_VERSION")))), ("Accept", Some("*/*"))];
    let further = usual
        .iter()
        .chain(further)
        .filter_map(|&(name, value)| Some((name, value.filter(|_| !request.has_header(name))?)));

    // `http` accepts only ASCII in a string, but metadata may be any UTF-8.
    let builder = further.chain(own).fold(builder, |builder, (name, value)| builder.header(name, value.as_bytes()));
    builder.body(request.body.clone().into())
}

fn failed(error: &(dyn StdError + 'static), is_connect: bool) -> Error {
    if !is_connect {
        return broken(error);
    }
    let cause = root(error);
    // The error of rustls is inside two of `std::io`, which do not give it as their source.
    let reach = if cause.contains("invalid peer certificate") { Reach::Distrusted } else { Reach::NotConnected };
    Error::unanswered(reach, format!("cannot connect: {cause}"))
}

pub(crate) fn broken(error: &(dyn StdError + 'static)) -> Error {
    Error::unanswered(Reach::Sent, format!("the connection broke: {}", root(error)))
}

pub(crate) fn silent(time: Duration) -> Error {
    Error::unanswered(Reach::Silent, format!("no response within {} s", (time.as_secs_f32() * 10.0).round() / 10.0))
}

/// The innermost cause. The outer ones say only that a request has failed.
fn root(error: &(dyn StdError + 'static)) -> String {
    std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error).to_string()
}
