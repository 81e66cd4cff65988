//! A small HTTP client for the command line: one connection, one request at a time.
//!
//! It uses hyper directly. HTTP libraries with a URL type resolve `..` and `%2e%2e`, which are valid keys here.

use std::borrow::Cow;
use std::str::FromStr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, Method, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::credentials;
use super::failure::Failure;
use super::problem::refusal;
use super::tls::{self, Stream};

/// A node that takes longer than this to accept a connection counts as unreachable.
const CONNECT_PATIENCE: Duration = Duration::from_secs(3);
/// Largest response body in bytes.
const ANSWER_BYTES_MAX: usize = 256 << 20;
/// Longest line of a streamed response in bytes, and longest wait for more of it: the server's own deadlines are up to
/// 600 s.
const LINE_BYTES_MAX: usize = 1 << 20;
const LINE_PATIENCE: Duration = Duration::from_secs(630);
/// Characters that are percent-encoded in bucket names and query parameters. `.` is not one of them, because paths of
/// the API are never resolved.
const NAME: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// Characters that are percent-encoded in keys. `/` is not one of them.
const KEY: &AsciiSet = &NAME.remove(b'/');

/// Address of a node's client listener, or of a proxy before it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    /// `host:port`.
    authority: String,
    is_tls: bool,
    /// The path under which a proxy serves the API, without a slash at its end. Empty for a node.
    prefix: String,
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const EXPECTED: &str = "expected http://HOST:PORT or https://HOST:PORT, and behind a proxy perhaps a /PATH";
        let text = rondo_text::trim(text);
        let (is_tls, rest) = match text.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (false, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (true, rest),
            Some(_) => return Err(EXPECTED.into()),
            None => (false, text),
        };
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        if !path.is_empty() && !path.parse::<http::uri::PathAndQuery>().is_ok_and(|parsed| parsed.path() == path) {
            return Err(EXPECTED.into());
        }
        let parsed: http::uri::Authority = authority.parse().map_err(|_| EXPECTED.to_string())?;
        if parsed.host().is_empty() || authority.contains('@') {
            return Err(EXPECTED.into());
        }
        let port = if is_tls { 443 } else { 80 };
        let authority = authority.to_ascii_lowercase();
        let authority = if parsed.port().is_some() { authority } else { format!("{authority}:{port}") };
        Ok(Self { authority, is_tls, prefix: path.trim_end_matches('/').into() })
    }
}

impl Endpoint {
    pub(super) fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// Returns `host:port`.
    pub(super) fn authority(&self) -> &str {
        &self.authority
    }

    /// The target of a request for this path of the API.
    pub(super) fn target(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }

    /// Another node of the same cluster, which is reached in the same way.
    pub(super) fn beside(&self, authority: &str) -> Option<Self> {
        let scheme = if self.is_tls { "https" } else { "http" };
        format!("{scheme}://{authority}").parse().ok()
    }

    /// Begins TLS on a connection to this endpoint, if it needs that.
    pub(super) async fn secure(&self, stream: TcpStream) -> Result<Box<dyn Stream>, String> {
        if self.is_tls { tls::begin(self.host(), stream).await } else { Ok(Box::new(stream)) }
    }

    /// The host, for which a certificate must be valid.
    pub(super) fn host(&self) -> &str {
        let host = self.authority.rsplit_once(':').map_or(&*self.authority, |(host, _)| host);
        host.trim_start_matches('[').trim_end_matches(']')
    }
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}://{}{}", if self.is_tls { "https" } else { "http" }, self.authority, self.prefix)
    }
}

/// An HTTP request.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) method: Method,
    /// Path and query, percent-encoded.
    pub(super) path: String,
    pub(super) headers: Vec<(Cow<'static, str>, String)>,
    pub(super) body: Bytes,
}

impl Request {
    pub(super) fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), headers: Vec::new(), body: Bytes::new() }
    }

    pub(super) fn get(path: impl Into<String>) -> Self {
        Self::new(Method::GET, path)
    }

    /// Creates a request on an object.
    pub(super) fn object(method: Method, bucket: &str, key: &str) -> Self {
        Self::new(method, format!("/v1/kv/{}/{}", encoded(bucket), utf8_percent_encode(key, KEY)))
    }

    pub(super) fn header(mut self, name: impl Into<Cow<'static, str>>, value: impl Into<String>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    pub(super) fn optional(self, name: &'static str, value: Option<&str>) -> Self {
        match value {
            Some(value) => self.header(name, value),
            None => self,
        }
    }

    pub(super) fn body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self
    }

    fn build(&self, endpoint: &Endpoint) -> Result<http::Request<Full<Bytes>>, CallError> {
        let mut builder = http::Request::builder().method(&self.method).uri(endpoint.target(&self.path));
        // A proxy may normalise such a path to that of another key. The node then refuses the request.
        if let Some(path) = self.path.split('?').next().filter(|path| path.contains("//") || path.contains("/.")) {
            builder = builder.header("X-Rondo-Path", path);
        }
        builder = builder
            .header("Host", &endpoint.authority)
            .header("User-Agent", concat!("rondo/", env!("CARGO_PKG_VERSION")));
        if let Some(authorization) = credentials::authorization(endpoint).map_err(CallError::Unsendable)? {
            builder = builder.header("Authorization", authorization);
        }
        for (name, value) in &self.headers {
            builder = builder.header(&**name, value);
        }
        builder.body(Full::new(self.body.clone())).map_err(|e| CallError::Unsendable(e.to_string()))
    }
}

/// Percent-encodes a bucket name or a query parameter.
pub(super) fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NAME).to_string()
}

/// An HTTP response with any status.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

impl Answer {
    /// Returns the text of a header, or `None` if the response does not have it.
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| std::str::from_utf8(value.as_bytes()).ok())
    }

    /// Returns true if the node does not serve, for example during its start, and so has done nothing.
    fn is_not_ready(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE
            && self.json::<serde_json::Value>().is_ok_and(|problem| problem["type"] == "urn:rondo:problem:not-ready")
    }

    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        let broken = |e| Failure::Failed(format!("the node's response has an unexpected format: {e}"));
        serde_json::from_slice(&self.body).map_err(broken)
    }
}

/// Reason why a request has no response.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum CallError {
    /// The request was not sent.
    #[error("cannot connect: {0}")]
    Connect(String),
    /// The node may have carried out the request.
    #[error("the connection broke: {0}")]
    Broken(String),
    /// The node may have carried out the request.
    #[error("no response within {} s", .0.as_secs_f32())]
    TimedOut(Duration),
    /// The request was not sent.
    #[error("invalid request: {0}")]
    Unsendable(String),
}

/// A connection to one node. It is opened on demand and reused.
#[derive(Debug)]
pub(super) struct Connection {
    endpoint: Endpoint,
    sender: Option<SendRequest<Full<Bytes>>>,
}

impl Connection {
    pub(super) fn new(endpoint: Endpoint) -> Self {
        Self { endpoint, sender: None }
    }

    pub(super) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Sends a request and returns the response. `patience` limits the exchange; connecting has its own time limit.
    pub(super) async fn send(&mut self, request: &Request, patience: Duration) -> Result<Answer, CallError> {
        let built = request.build(&self.endpoint)?;
        // The node may have closed the idle connection. Then the request needs a new one.
        let kept = match self.sender.take() {
            Some(mut sender) => sender.ready().await.is_ok().then_some(sender),
            None => None,
        };
        let mut sender = match kept {
            Some(sender) => sender,
            None => self.connect().await?,
        };
        let exchange = async {
            let broken = |e: hyper::Error| CallError::Broken(e.to_string());
            let (head, body) = sender.send_request(built).await.map_err(broken)?.into_parts();
            let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
            let body = body.map_err(|e| CallError::Broken(e.to_string()))?.to_bytes();
            Ok(Answer { status: head.status, headers: head.headers, body })
        };
        let answer = timeout(patience, exchange).await.map_err(|_| CallError::TimedOut(patience))??;
        self.sender = Some(sender);
        Ok(answer)
    }

    async fn connect(&self) -> Result<SendRequest<Full<Bytes>>, CallError> {
        let refused = |e: &dyn std::fmt::Display| CallError::Connect(e.to_string());
        let connecting = timeout(CONNECT_PATIENCE, TcpStream::connect(&self.endpoint.authority)).await;
        let stream = connecting.map_err(|_| CallError::Connect(format!("no response within {CONNECT_PATIENCE:?}")))?;
        let stream = stream.map_err(|e| refused(&e))?;
        stream.set_nodelay(true).map_err(|e| refused(&e))?;
        let securing = timeout(CONNECT_PATIENCE, self.endpoint.secure(stream)).await;
        let stream =
            securing.map_err(|_| CallError::Connect(format!("no TLS handshake within {CONNECT_PATIENCE:?}")))?;
        let stream = stream.map_err(CallError::Connect)?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(|e| refused(&e))?;
        // The task ends with the connection. Errors are returned by `send_request`.
        tokio::spawn(async move { drop(connection.await) });
        Ok(sender)
    }
}

/// Sends the request to the first endpoint that serves. A GET that gets no response is sent to the next one.
pub(super) async fn call(endpoints: &[Endpoint], request: Request, patience: Duration) -> Result<Answer, Failure> {
    let (mut refusals, mut not_ready) = (Vec::new(), None);
    for endpoint in endpoints {
        match Connection::new(endpoint.clone()).send(&request, patience).await {
            Ok(answer) if answer.is_not_ready() && request.path.starts_with("/v1/") => not_ready = Some(answer),
            Ok(answer) => return Ok(answer),
            Err(CallError::Unsendable(why)) => return Err(Failure::Usage(format!("invalid request: {why}"))),
            Err(error @ CallError::Connect(_)) => refusals.push(format!("{endpoint}: {error}")),
            Err(error) if request.method == Method::GET => refusals.push(format!("{endpoint}: {error}")),
            Err(error) => {
                return Err(Failure::Unreachable(format!(
                    "{endpoint}: {error}; the node may have carried out the request"
                )));
            }
        }
    }
    not_ready.ok_or_else(|| Failure::Unreachable(refusals.join("\n")))
}

/// A response that is read line by line.
#[derive(Debug)]
pub(super) struct Lines {
    body: Incoming,
    /// Bytes that were received and not yet returned.
    rest: BytesMut,
    /// How many of these bytes are known to have no line break.
    searched: usize,
    line_bytes_max: usize,
}

impl Lines {
    fn new(body: Incoming) -> Self {
        Self { body, rest: BytesMut::new(), searched: 0, line_bytes_max: LINE_BYTES_MAX }
    }

    /// Allows longer lines.
    pub(super) fn with_limit(self, line_bytes_max: usize) -> Self {
        Self { line_bytes_max, ..self }
    }

    /// Returns true if a complete line was received.
    pub(super) fn has_next(&self) -> bool {
        self.rest[self.searched..].contains(&b'\n')
    }

    /// Returns the next line without its line break, or `None` at the end of the response.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        let failed = |why: String| Failure::Failed(format!("the response cannot be read: {why}"));
        loop {
            if let Some(end) = self.rest[self.searched..].iter().position(|&byte| byte == b'\n') {
                let end = self.searched + end;
                let line = self.rest.split_to(end + 1).freeze();
                self.searched = 0;
                return Ok(Some(line.slice(..end)));
            }
            self.searched = self.rest.len();
            if self.rest.len() > self.line_bytes_max {
                return Err(failed(format!("a line of more than {} bytes", self.line_bytes_max)));
            }
            let Ok(frame) = timeout(LINE_PATIENCE, self.body.frame()).await else {
                return Err(failed(format!("nothing was received for {} s", LINE_PATIENCE.as_secs())));
            };
            match frame.transpose().map_err(|e| failed(e.to_string()))? {
                None => return Ok(None),
                Some(frame) => frame.data_ref().into_iter().for_each(|data| self.rest.extend_from_slice(data)),
            }
        }
    }
}

/// Sends the request to the first endpoint that serves, and returns the response as lines.
pub(super) async fn open(endpoints: &[Endpoint], request: &Request) -> Result<Lines, Failure> {
    let (mut refusals, mut not_ready) = (Vec::new(), None);
    for endpoint in endpoints {
        match open_when_admitted(endpoint, request).await {
            Ok(Ok(lines)) => return Ok(lines),
            Ok(Err(answer)) if answer.is_not_ready() => not_ready = Some(refusal(&answer)),
            Ok(Err(answer)) => return Err(refusal(&answer)),
            Err(error @ CallError::Unsendable(_)) => return Err(Failure::Usage(error.to_string())),
            Err(error @ CallError::Connect(_)) => refusals.push(format!("{endpoint}: {error}")),
            Err(error) => return Err(Failure::Unreachable(format!("{endpoint}: {error}"))),
        }
    }
    Err(not_ready.unwrap_or_else(|| Failure::Unreachable(refusals.join("\n"))))
}

/// As [`open_one`], and asks again for some seconds while the node is too busy to begin.
async fn open_when_admitted(endpoint: &Endpoint, request: &Request) -> Result<Result<Lines, Answer>, CallError> {
    const REPEATS_MAX: usize = 5;
    for _ in 0..REPEATS_MAX {
        match open_one(endpoint, request).await? {
            Err(answer) if answer.status == StatusCode::TOO_MANY_REQUESTS => {
                tokio::time::sleep(Duration::from_secs(1)).await
            }
            opened => return Ok(opened),
        }
    }
    open_one(endpoint, request).await
}

/// Sends the request to one endpoint. Returns the response as lines, or as a whole if it is no success.
pub(super) async fn open_one(endpoint: &Endpoint, request: &Request) -> Result<Result<Lines, Answer>, CallError> {
    let built = request.build(endpoint)?;
    let mut sender = Connection::new(endpoint.clone()).connect().await?;
    let broken = |why: &dyn std::fmt::Display| CallError::Broken(why.to_string());
    let response = timeout(LINE_PATIENCE, sender.send_request(built)).await;
    let response = response.map_err(|_| CallError::TimedOut(LINE_PATIENCE))?;
    let (head, body) = response.map_err(|e| broken(&e))?.into_parts();
    if head.status.is_success() {
        return Ok(Ok(Lines::new(body)));
    }
    let body = Limited::new(body, LINE_BYTES_MAX).collect().await.map_err(|e| broken(&e))?.to_bytes();
    Ok(Err(Answer { status: head.status, headers: head.headers, body }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_http_urls_or_host_and_port() {
        let parsed = |text: &str| text.parse::<Endpoint>().map(|e| e.to_string());
        assert_eq!(parsed("http://127.0.0.1:7700/").unwrap(), "http://127.0.0.1:7700");
        assert_eq!(parsed("https://shop/db/rondo/").unwrap(), "https://shop:443/db/rondo");
        assert_eq!(parsed(" HTTP://LocalHost:7700/Db\r").unwrap(), "http://localhost:7700/Db");
        assert_eq!(parsed("n1:7700").unwrap(), "http://n1:7700");
        assert_eq!(parsed("http://[::1]:7700").unwrap(), "http://[::1]:7700");
        assert_eq!(parsed("http://n1").unwrap(), "http://n1:80");
        assert_eq!(parsed("https://n1").unwrap(), "https://n1:443");
        assert_eq!("https://[::1]:7700".parse::<Endpoint>().unwrap().host(), "::1");
        assert!(parsed("ftp://n1:7700").unwrap_err().contains("https://"));
        for bad in ["", "http://", "http://a/b?c", "http://a/b#c", "http://a/b c", "a b", "u@h:1", "http://:7700"] {
            assert!(parsed(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn no_path_is_ever_resolved() {
        let path = |key: &str| Request::object(Method::GET, "b", key).path;
        assert_eq!(path(".."), "/v1/kv/b/..");
        assert_eq!(path("a/../b c?#%é"), "/v1/kv/b/a/../b%20c%3F%23%25%C3%A9");
        assert_eq!(Request::object(Method::GET, "a/b", "c").path, "/v1/kv/a%2Fb/c");
        let built = Request::object(Method::GET, "b", "a/../c").build(&"h:1".parse().unwrap()).unwrap();
        assert_eq!(built.uri().path(), "/v1/kv/b/a/../c");
    }

    #[test]
    fn a_header_that_no_request_can_carry_is_an_error() {
        let request = Request::get("/").header("Rondo-Context", "a\nb");
        assert!(matches!(request.build(&"h:1".parse().unwrap()), Err(CallError::Unsendable(_))));
    }
}
