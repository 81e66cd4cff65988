//! Connections, and one exchange over them (K5).

use std::error::Error as StdError;
use std::sync::OnceLock;
use std::time::Duration;

use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use reqwest::{Body, ClientBuilder, Url};
use tokio::time::timeout;

use crate::error::Reach;
use crate::{Answer, Authorities, Endpoint, Error, Lines, Request, Result};

/// A node that takes longer than this to accept a connection counts as unreachable.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);
/// Nodes close a connection after 75 s without a request. A write must not be on its way at that moment.
const IDLE_MAX: Duration = Duration::from_secs(50);
/// A request gets more time by its size, because the client cannot see how far the upload is.
const UPLOAD_BYTES_PER_SECOND_MIN: usize = 256 << 10;

/// A pool of connections.
#[derive(Debug)]
pub(crate) struct Transport {
    http: reqwest::Client,
    /// For paths that reqwest cannot send. Its URL type resolves `.` and `..`, also percent-encoded, which are valid keys.
    verbatim: OnceLock<legacy::Client<HttpsConnector<HttpConnector>, Body>>,
    pub(crate) authorities: Authorities,
}

/// Whether the body of a success is read at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    Whole,
    Lines,
}

impl Transport {
    pub(crate) fn new(builder: ClientBuilder, authorities: Authorities) -> Result<Self> {
        let builder = builder
            .tls_backend_preconfigured(authorities.config())
            .http1_only()
            .connect_timeout(CONNECT_WITHIN)
            .pool_idle_timeout(IDLE_MAX)
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .retry(reqwest::retry::never());
        // Another crate of the program may turn these features on. A value must stay as it was stored.
        let builder = builder.no_gzip().no_brotli().no_zstd().no_deflate();
        Ok(Self { http: builder.build().map_err(Error::invalid)?, verbatim: OnceLock::new(), authorities })
    }

    /// Sends a request with further headers, and returns the response with any status, before its body. `silence` limits each wait.
    pub(crate) async fn exchange(
        &self,
        endpoint: &Endpoint,
        request: &Request,
        further: &[(&str, Option<&str>)],
        silence: Duration,
    ) -> Result<(Answer, Lines)> {
        if endpoint.is_tls() && self.authorities.is_empty() {
            let why =
                "cannot connect: no certificate authority is trusted: provide a CA file (--ca-file, RONDO_CA_FILE)";
            return Err(Error::unanswered(Reach::Distrusted, why));
        }
        let built =
            build(endpoint, request, further).map_err(|why| Error::invalid(format!("invalid request: {why}")))?;
        let upload = Duration::from_secs((request.body.len() / UPLOAD_BYTES_PER_SECOND_MIN) as u64);
        let patience = silence.saturating_add(upload);
        let mut response = timeout(patience, self.send(built)).await.map_err(|_| silent(patience))??;
        let (status, headers) = (response.status(), std::mem::take(response.headers_mut()));
        let lines = Lines::new(response, &headers, silence);
        Ok((Answer { status, headers, body: Default::default() }, lines))
    }

    async fn send(&self, request: http::Request<Body>) -> Result<reqwest::Response> {
        let url = Url::parse(&request.uri().to_string()).ok().filter(|url| url.path() == request.uri().path());
        let Some(url) = url else {
            let response = self.verbatim().request(request).await.map_err(|e| failed(&e, e.is_connect()))?;
            return Ok(response.map(Body::wrap).into());
        };
        let (parts, body) = request.into_parts();
        let sending = self.http.request(parts.method, url).headers(parts.headers).body(body).send();
        sending.await.map_err(|error| failed(&error, error.is_connect()))
    }

    fn verbatim(&self) -> &legacy::Client<HttpsConnector<HttpConnector>, Body> {
        self.verbatim.get_or_init(|| {
            let mut tcp = HttpConnector::new();
            tcp.enforce_http(false);
            tcp.set_nodelay(true);
            tcp.set_connect_timeout(Some(CONNECT_WITHIN));
            let tls = HttpsConnectorBuilder::new().with_tls_config(self.authorities.config());
            let connector = tls.https_or_http().enable_http1().wrap_connector(tcp);
            legacy::Client::builder(TokioExecutor::new()).pool_idle_timeout(IDLE_MAX).build(connector)
        })
    }
}

fn build(
    endpoint: &Endpoint,
    request: &Request,
    further: &[(&str, Option<&str>)],
) -> http::Result<http::Request<Body>> {
    let mut builder = http::Request::builder().method(&request.method).uri(format!("{endpoint}{}", request.path));
    // A proxy may normalise such a path to that of another key. The node then refuses the request.
    if let Some(path) = request.path.split('?').next().filter(|path| path.contains("//") || path.contains("/.")) {
        builder = builder.header("X-Rondo-Path", path);
    }
    let own = request.headers.iter().map(|(name, value)| (&**name, &**value));
    let agent = [("User-Agent", Some(concat!("rondo/", env!("CARGO_PKG_VERSION"))))];
    let further = agent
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
