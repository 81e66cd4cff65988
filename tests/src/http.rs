//! A blocking HTTP client for tests.

use std::io::Read;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use reqwest::blocking::{Body, Client, ClientBuilder};
use reqwest::{Certificate, tls};
use serde_json::Value;
use tokio_rustls::rustls::crypto::ring;

/// Client-side timeout. Far longer than any deadline that a test sets.
const PATIENCE: Duration = Duration::from_secs(30);
/// The same for a request that must be answered. On a busy machine, a batch of 10,000 lines can take over a minute.
const PATIENCE_FOR_ANSWERS: Duration = Duration::from_secs(180);
/// A node closes a connection that was never used after 10 s, and an idle one after 75 s. A request that is sent just then gets
/// no answer. So the pool drops its connections long before.
const POOLED_FOR: Duration = Duration::from_millis(500);

fn client() -> &'static Client {
    static CLIENT: OnceLock<Client> = OnceLock::new();
    CLIENT.get_or_init(|| build(client_builder()))
}

/// Begins a client. One that begins otherwise may lack the algorithms for TLS.
#[allow(deprecated, reason = "the provider of the nodes, without post-quantum algorithms")]
pub fn client_builder() -> ClientBuilder {
    // An error means that an earlier client has installed it.
    drop(ring::default_provider().install_default());
    Client::builder().tls_certs_only([]).no_proxy().timeout(PATIENCE).pool_idle_timeout(POOLED_FOR).tcp_nodelay(true)
}

fn build(builder: ClientBuilder) -> Client {
    builder.build().expect("a client with these options can be built")
}

/// A client of one address that speaks TLS.
#[derive(Clone, Debug)]
pub struct TlsClient {
    client: Client,
    origin: String,
}

impl TlsClient {
    /// The certificate at `address` must have this name, and be of the authority in `ca_pem`.
    pub fn new(name: &str, address: SocketAddr, ca_pem: &[u8]) -> Self {
        Self::up_to(tls::Version::TLS_1_3, name, address, ca_pem)
    }

    /// As [`Self::new`], for a client that knows no later version of TLS.
    pub fn up_to(version: tls::Version, name: &str, address: SocketAddr, ca_pem: &[u8]) -> Self {
        Self::of(client_builder().max_tls_version(version), name, address, ca_pem)
    }

    /// As [`Self::new`], for a client that does not offer HTTP/2.
    pub fn http1(name: &str, address: SocketAddr, ca_pem: &[u8]) -> Self {
        Self::of(client_builder().http1_only(), name, address, ca_pem)
    }

    fn of(builder: ClientBuilder, name: &str, address: SocketAddr, ca_pem: &[u8]) -> Self {
        let authority = Certificate::from_pem(ca_pem).expect("the authority is in PEM format");
        let builder = builder.tls_certs_only([authority]).resolve(name, address);
        Self { client: build(builder), origin: format!("https://{name}:{}", address.port()) }
    }

    /// Starts a request to a path.
    pub fn request(&self, method: &str, path: &str) -> Request {
        Request::new(&self.client, method, &format!("{}{path}", self.origin))
    }
}

/// Percent-encodes a key for use in a path. Letters, digits and `-._~` stay.
pub fn encode(key: &str) -> String {
    let one = |byte: u8| match byte {
        b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => char::from(byte).to_string(),
        other => format!("%{other:02X}"),
    };
    key.bytes().map(one).collect()
}

/// Starts a request to a URL.
pub fn request(method: &str, url: &str) -> Request {
    Request::new(client(), method, url)
}

/// A request that is not sent yet.
#[derive(Debug)]
#[must_use]
pub struct Request {
    builder: reqwest::blocking::RequestBuilder,
    shown: String,
    patience: Option<Duration>,
}

impl Request {
    fn new(client: &Client, method: &str, url: &str) -> Self {
        let method = method.parse().expect("the method name is valid");
        Self { builder: client.request(method, url), shown: url.into(), patience: None }
    }

    /// Adds a header.
    pub fn header(mut self, name: &str, value: impl ToString) -> Self {
        self.builder = self.builder.header(name, value.to_string().into_bytes());
        self
    }

    /// Sets `Rondo-W`.
    pub fn w(self, w: impl ToString) -> Self {
        self.header("Rondo-W", w)
    }

    /// Sets `Rondo-R`.
    pub fn r(self, r: impl ToString) -> Self {
        self.header("Rondo-R", r)
    }

    /// Sets `Rondo-Context`.
    pub fn context(self, token: &str) -> Self {
        self.header("Rondo-Context", token)
    }

    /// Sets an access token.
    pub fn token(self, token: &str) -> Self {
        self.header("Authorization", format!("Bearer {token}"))
    }

    /// Sets the body, sent with its length.
    pub fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.builder = self.builder.body(body.into());
        self
    }

    /// Sets the body, sent in chunks.
    pub fn chunked(mut self, body: impl Read + Send + 'static) -> Self {
        self.builder = self.builder.body(Body::new(body));
        self
    }

    /// Sets the client-side timeout.
    pub fn patience(mut self, patience: Duration) -> Self {
        self.patience = Some(patience);
        self
    }

    /// Sends the request and returns the answer, or the error as text. The text begins with [`NO_CONNECTION`] if nothing was
    /// sent.
    pub fn try_send(self) -> Result<Answer, String> {
        let (began, shown) = (Instant::now(), self.shown);
        let failed = |error: reqwest::Error| {
            let reason = if error.is_connect() { NO_CONNECTION } else { "" };
            format!("{reason}{shown}: {error:?}")
        };
        let response = self.builder.timeout(self.patience.unwrap_or(PATIENCE)).send().map_err(failed)?;
        let status = response.status().as_u16();
        let headers = response.headers().clone();
        let body = response.bytes().map_err(failed)?.to_vec();
        Ok(Answer { status, headers, body, took: began.elapsed(), shown })
    }

    /// Sends the request and returns the answer. Panics if there is none.
    #[track_caller]
    pub fn send(mut self) -> Answer {
        self.patience.get_or_insert(PATIENCE_FOR_ANSWERS);
        self.try_send().unwrap_or_else(|why| panic!("request failed: {why}"))
    }
}

/// The beginning of an error if no connection was made.
pub const NO_CONNECTION: &str = "no connection: ";

/// A whole response.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The status code.
    pub status: u16,
    headers: reqwest::header::HeaderMap,
    /// The bytes of the body.
    pub body: Vec<u8>,
    /// Time from sending the request to the last byte of the body.
    pub took: Duration,
    shown: String,
}

impl Answer {
    /// Panics with the whole answer unless the status is `status`.
    #[track_caller]
    pub fn expect(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{}: {:?}\n{}", self.shown, self.headers, self.text());
        self
    }

    /// The URL of the request.
    pub fn url(&self) -> &str {
        &self.shown
    }

    /// The value of a header, if it is present and text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    /// The names of the headers, in lower case.
    pub fn header_names(&self) -> impl Iterator<Item = &str> {
        self.headers.keys().map(|name| name.as_str())
    }

    /// The `Rondo-Context` header. Panics if it is missing.
    #[track_caller]
    pub fn context(&self) -> String {
        let missing = || panic!("no Rondo-Context: {self:?}");
        self.header("Rondo-Context").map_or_else(missing, String::from)
    }

    /// The ETag without its quotes. Panics if it is missing.
    #[track_caller]
    pub fn etag(&self) -> String {
        let quoted = self.header("ETag").and_then(|etag| etag.strip_prefix('"')?.strip_suffix('"'));
        quoted.map_or_else(|| panic!("no ETag: {self:?}"), String::from)
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON, or null if it is not JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// Panics unless the status is one of `statuses`.
    #[track_caller]
    pub fn expect_any(self, statuses: &[u16]) -> Self {
        assert!(statuses.contains(&self.status), "status is not one of {statuses:?}: {self:?}\n{}", self.text());
        self
    }

    /// Checks that the answer is a problem document (RFC 9457) with this status. Returns the document.
    #[track_caller]
    pub fn problem(self, status: u16) -> Value {
        let answer = self.expect(status);
        assert_eq!(answer.header("Content-Type"), Some("application/problem+json"), "{answer:?}");
        let problem = answer.json();
        assert_eq!(problem["status"], status, "{problem}");
        for member in ["type", "title", "detail", "request_id"] {
            assert!(problem[member].as_str().is_some_and(|text| !text.is_empty()), "no text in {member}: {problem}");
        }
        assert_eq!(problem["request_id"].as_str(), answer.header("X-Request-Id"), "{problem}");
        problem
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_odd_is_encoded() {
        assert_eq!(encode("a/b é%..~"), "a%2Fb%20%C3%A9%25..~");
    }
}
