//! A pool of connections, which sends one request and returns its response without any retry.
//!
//! The retry logic above it must know whether a failed write may have reached a node. So each error without a response
//! has a `Delivery`: `Distrusted` (the certificate) and `NotConnected` mean that nothing was sent. After `Silent` (a
//! timeout) and `Sent` (a broken connection), the request may have been applied.
//!
//! A response is returned in two parts: an `Answer` with the status and the headers, and `Lines`, the reader of the
//! body.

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

use crate::error::Delivery;
use crate::{Answer, Authorities, Endpoint, Error, Lines, Request, Result};

/// A node that takes longer than this to accept a connection counts as unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long an idle connection stays in the pool. Nodes close one after 75 s without a request, and a write must not be
/// on its way at that moment.
const IDLE_MAX: Duration = Duration::from_secs(50);

// TCP keepalive detects a lost machine even during a stream that is allowed to be silent.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEPALIVE_RETRIES: u32 = 3;

/// The time that a connection gets to return to its pool after a response.
const RETURN_WITHIN: Duration = Duration::from_millis(20);

/// The slowest upload that is allowed for. A large request gets more time, because the client cannot see the progress
/// of its upload.
const UPLOAD_BYTES_PER_SECOND_MIN: usize = 256 << 10;

type Stream = MaybeHttpsStream<TokioIo<TcpStream>>;
type Connector = BoxCloneSyncService<Uri, Stream, BoxError>;

/// The name of a header and its value. Without a value, the header is not sent.
pub(crate) type OptionalHeader<'a> = (&'a str, Option<&'a str>);

/// Runs before a connection is opened. An error keeps it from being opened.
pub(crate) type ConnectGuard = Arc<dyn Fn() -> BoxFuture<'static, Result<(), BoxError>> + Send + Sync>;

/// A pool of HTTP/1.1 connections. Dropping a request closes its connection, so a connection that hangs is not used
/// again, as it would be with HTTP/2.
///
/// It sends a URI unchanged. An HTTP client that is built on a URL type would resolve `.` and `..`, which are valid
/// keys.
pub(crate) struct Transport {
    pool: Client<Connector, Full<Bytes>>,
    authorities: Authorities,
}

/// How the body of a successful response is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyMode {
    /// The attempt reads all of it into the [`Answer`].
    Whole,

    /// The caller reads it from the [`Lines`].
    Streamed,
}

/// Shows whether one request has got a connection. Until it has, nothing was sent.
#[derive(Default)]
pub(crate) struct ConnectionStatus(OnceLock<CaptureConnection>);

impl ConnectionStatus {
    pub(crate) fn has_connected(&self) -> bool {
        self.0.get().is_some_and(|capture| capture.connection_metadata().is_some())
    }
}

impl Transport {
    pub(crate) fn new(authorities: Authorities) -> Self {
        Self::build(authorities, None)
    }

    /// Returns an empty pool with the same authorities, which runs the guard before it opens a connection.
    pub(crate) fn guarded(&self, guard: ConnectGuard) -> Self {
        Self::build(self.authorities.clone(), Some(guard))
    }

    /// Returns an empty pool that sends one request after another over the same new connection, while that stays open.
    ///
    /// Behind a load balancer, a connection stands for a node. A caller can thus test a connection with a cheap
    /// request, and then send its real request to the node that has responded.
    pub(crate) fn pinned_to_one_connection(&self) -> Self {
        let has_connected = AtomicBool::new(false);

        // After a response, a connection needs a moment to return to the pool. If the next request comes first, the
        // pool starts to open a second connection, and uses whichever is ready sooner. So every connection but the
        // first is delayed, which lets the first one win.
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

    fn build(authorities: Authorities, guard: Option<ConnectGuard>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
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

    /// Sends a request, and returns the response with any status as soon as its headers have arrived. The body is left
    /// in the [`Lines`]. `attempt_timeout` limits the wait for the headers, and for each part of the body.
    pub(crate) async fn exchange(
        &self,

        endpoint: &Endpoint,
        request: &Request,
        extra_headers: &[OptionalHeader<'_>],
        attempt_timeout: Duration,
        status: &ConnectionStatus,
    ) -> Result<(Answer, Lines)> {
        if endpoint.is_tls() && self.authorities.is_empty() {
            let why =
                "cannot connect: no certificate authority is trusted: provide a CA file (--ca-file, RONDO_CA_FILE)";
            return Err(Error::no_response(Delivery::Distrusted, why));
        }

        let mut http_request = build_request(endpoint, request, extra_headers)
            .map_err(|why| Error::invalid(format!("invalid request: {why}")))?;
        // From now on, the caller can see in `status` whether the request has a connection, even while this call waits.
        status.0.get_or_init(|| capture_connection(&mut http_request));

        let upload_time = Duration::from_secs((request.body.len() / UPLOAD_BYTES_PER_SECOND_MIN) as u64);
        let wait_max = attempt_timeout.saturating_add(upload_time);

        let response = match timeout(wait_max, self.pool.request(http_request)).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) if error.is_connect() => return Err(failed_to_connect(&error)),
            Ok(Err(error)) => return Err(broken_connection(&error)),
            Err(_elapsed) => return Err(timed_out(wait_max)),
        };

        let (head, body) = response.into_parts();
        let lines = Lines::new(body, &head.headers, attempt_timeout);
        let answer = Answer { status: head.status, headers: head.headers, body: Bytes::new() };

        Ok((answer, lines))
    }

    /// Sends a GET without an access token. Reads and discards the body, so that the connection can be used again.
    pub(crate) async fn probe(&self, endpoint: &Endpoint, request: &Request, timeout: Duration) -> Result<Answer> {
        let (answer, mut body) = self.exchange(endpoint, request, &[], timeout, &ConnectionStatus::default()).await?;
        // The arguments are the size limit, counted in values, and a callback for progress.
        body.read_to_end(1, || ()).await?;

        Ok(answer)
    }
}

/// Opens a connection. The timeout includes the TLS handshake, because the kernel accepts connections even for a frozen
/// process.
async fn connect(
    https: HttpsConnector<HttpConnector>,
    guard: Option<ConnectGuard>,
    target: Uri,
) -> Result<Stream, BoxError> {
    if let Some(guard) = guard {
        guard().await?;
    }

    timeout(CONNECT_TIMEOUT, https.oneshot(target)).await.map_err(|_| "operation timed out")?
}

fn build_request(
    endpoint: &Endpoint,
    request: &Request,
    extra_headers: &[OptionalHeader<'_>],
) -> http::Result<http::Request<Full<Bytes>>> {
    let uri = format!("{endpoint}{}", request.path);
    let mut builder = http::Request::builder().method(&request.method).uri(uri);

    // A proxy may normalise a path such as `a//b` or `a/./b` to that of another key. With the original path in this
    // header, the node notices that and rejects the request.
    if let Some(path) = request.path.split('?').next()
        && (path.contains("//") || path.contains("/."))
    {
        builder = builder.header("X-Rondo-Path", path);
    }

    // Values are passed as bytes, because `http` accepts only ASCII in a string, and metadata may be any UTF-8.
    let default_headers = [("User-Agent", Some(concat!("rondo/", env!("CARGO_PKG_VERSION")))), ("Accept", Some("*/*"))];
    for &(name, value) in default_headers.iter().chain(extra_headers) {
        if let Some(value) = value
            && !request.has_header(name)
        {
            builder = builder.header(name, value.as_bytes());
        }
    }

    for (name, value) in &request.headers {
        builder = builder.header(&**name, value.as_bytes());
    }

    builder.body(request.body.clone().into())
}

fn failed_to_connect(error: &(dyn StdError + 'static)) -> Error {
    let cause = root_cause(error);

    // The error of rustls can be recognised only by its text. It is wrapped in two `std::io` errors, which do not give
    // it as their source.
    let is_distrusted = cause.contains("invalid peer certificate");
    let delivery = if is_distrusted { Delivery::Distrusted } else { Delivery::NotConnected };

    Error::no_response(delivery, format!("cannot connect: {cause}"))
}

pub(crate) fn broken_connection(error: &(dyn StdError + 'static)) -> Error {
    Error::no_response(Delivery::Sent, format!("the connection broke: {}", root_cause(error)))
}

pub(crate) fn timed_out(time: Duration) -> Error {
    let rounded_seconds = (time.as_secs_f32() * 10.0).round() / 10.0;
    Error::no_response(Delivery::Silent, format!("no response within {rounded_seconds} s"))
}

/// The message of the innermost cause. The outer ones say only that a request has failed.
fn root_cause(mut error: &(dyn StdError + 'static)) -> String {
    while let Some(source) = error.source() {
        error = source;
    }

    error.to_string()
}
