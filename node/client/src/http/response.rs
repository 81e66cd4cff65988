//! A response, as a whole or line by line.

use std::time::{Duration, SystemTime};

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::transport::{broken, silent};
use crate::{Error, ErrorKind, Problem, Result};

/// Longest line of a body, in bytes. One can have all siblings of a key, and JSON can double their size.
const BYTES_MAX: usize = 1 << 30;

/// A response with any status.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The status.
    pub status: StatusCode,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

impl Answer {
    /// Returns the text of a header, or `None` if the response does not have it.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| std::str::from_utf8(value.as_bytes()).ok())
    }

    /// Returns the ETag without its quotes, and without the `W/` of a proxy.
    pub fn etag(&self) -> Option<&str> {
        Some(self.header("ETag")?.trim_start_matches("W/").trim_matches('"'))
    }

    /// Reads the body as JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_slice(&self.body).map_err(Error::not_rondo)
    }

    /// Returns the response if it is a success, and its [`error`](Self::error) otherwise.
    pub fn successful(self) -> Result<Self> {
        if self.status.is_success() { Ok(self) } else { Err(self.error()) }
    }

    /// The error that a response describes which is no success.
    pub fn error(&self) -> Error {
        let mut error = Error::from(problem(self.status, self.json().unwrap_or_default()));
        error.0.retry_after = self.header("Retry-After").and_then(retry_after).unwrap_or_default();
        error.0.answer = Some(self.clone());
        error
    }

    /// Whether the node says that no attempt of this write was applied, and that none will be.
    pub(crate) fn is_final_rejection(&self) -> bool {
        self.headers.contains_key("Idempotency-Final")
    }

    /// Fails for a page that is no stored value, such as the login form of a proxy.
    pub(crate) fn refuse_web_page(&self) -> Result<()> {
        let is_page = self.header("Content-Type").is_some_and(|kind| kind.starts_with("text/html"));
        if self.status.is_success() && is_page && self.header("Rondo-Context").is_none() {
            return Err(Error::new(ErrorKind::NotRondo, "the response is not from Rondo"));
        }
        Ok(())
    }
}

/// Fills in what the error page of a proxy lacks.
pub(crate) fn problem(status: StatusCode, mut described: Problem) -> Problem {
    if described.title.is_empty() {
        described.title = status.canonical_reason().unwrap_or("unknown status").into();
    }
    Problem { status: status.as_u16(), ..described }
}

/// Reads seconds or a date (RFC 9110, section 10.2.3).
fn retry_after(text: &str) -> Option<Duration> {
    let date = || httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok();
    text.parse().ok().map(Duration::from_secs).or_else(date)
}

/// The body of a response, which is read line by line.
#[derive(Debug)]
pub struct Lines {
    body: Incoming,
    /// Bytes that were received and not yet returned.
    rest: BytesMut,
    /// How many of these bytes are known to have no line break.
    searched: usize,
    /// Longest wait for more bytes.
    pub(crate) silence: Duration,
    skipped: usize,
    watch_id: Option<String>,
}

impl Lines {
    pub(crate) fn new(body: Incoming, headers: &HeaderMap, silence: Duration) -> Self {
        let header = |name: &str| headers.get(name)?.to_str().ok();
        let skipped = header("Rondo-Skipped").and_then(|count| count.parse().ok()).unwrap_or(0);
        let watch_id = header("Rondo-Watch-Id").map(str::to_owned);
        Self { body, rest: BytesMut::new(), searched: 0, silence, skipped, watch_id }
    }

    /// For a listing with `watch=true`, the id after which a watch has every write that the listing may lack.
    pub fn watch_id(&self) -> Option<&str> {
        self.watch_id.as_deref()
    }

    /// The number of keys that a query can miss because they exceed a limit of its index.
    pub fn skipped(&self) -> usize {
        self.skipped
    }

    /// Returns true if a complete line was received, so that [`next`](Self::next) does not wait.
    pub fn has_next(&self) -> bool {
        self.rest[self.searched..].contains(&b'\n')
    }

    /// Returns the next line without its line break, or `None` at the end of the response.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(end) = self.rest[self.searched..].iter().position(|&byte| byte == b'\n') {
                let end = std::mem::take(&mut self.searched) + end;
                return Ok(Some(self.rest.split_to(end + 1).freeze().slice(..end)));
            }
            self.searched = self.rest.len();
            if !self.receive(BYTES_MAX).await? {
                return Ok(None);
            }
        }
    }

    /// Returns all that is left. It has the results for this many keys, and each of them can be large.
    pub(crate) async fn whole(&mut self, keys: usize, on_progress: impl Fn()) -> Result<Bytes> {
        while self.receive(BYTES_MAX.saturating_mul(keys)).await? {
            on_progress();
        }
        self.searched = 0;
        Ok(self.rest.split().freeze())
    }

    /// Returns false at the end.
    async fn receive(&mut self, bytes_max: usize) -> Result<bool> {
        if self.rest.len() > bytes_max {
            return Err(Error::not_rondo(format!("more than {bytes_max} bytes in one piece")));
        }

        let frame = timeout(self.silence, self.body.frame()).await.map_err(|_| silent(self.silence))?;
        let Some(frame) = frame else { return Ok(false) };

        if let Some(piece) = frame.map_err(|error| broken(&error))?.data_ref() {
            self.rest.extend_from_slice(piece);
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_of_a_proxy_is_named_by_its_status() {
        let in_an_hour = httpdate::fmt_http_date(SystemTime::now() + Duration::from_secs(3_600));
        let headers = [(http::header::RETRY_AFTER, in_an_hour.parse().unwrap())].into_iter().collect();
        let error = Answer { status: StatusCode::BAD_GATEWAY, headers, body: "<html>".into() }.error();
        assert_eq!((error.message(), error.kind(), error.name()), ("502 Bad Gateway", ErrorKind::Unavailable, None));
        assert!(error.0.retry_after > Duration::from_secs(3_000));
    }
}
