//! Reads a response, either as a whole ([`Answer`]) or line by line ([`Lines`]).

use std::time::{Duration, SystemTime};

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::transport::{broken_connection, timed_out};
use crate::{Error, ErrorKind, Problem, Result};

/// The longest line of a body. A line can have all siblings of a key, and JSON can double their size.
const LINE_BYTES_MAX: usize = 1 << 30;

/// An HTTP response. Its status may be that of an error.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The HTTP status.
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

    /// Returns the ETag without its quotes, and without the `W/` that a proxy may have added.
    pub fn etag(&self) -> Option<&str> {
        let etag = self.header("ETag")?;
        Some(etag.trim_start_matches("W/").trim_matches('"'))
    }

    /// Reads the body as JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_slice(&self.body).map_err(Error::not_rondo)
    }

    /// Returns the response if it is a success, and its [`error`](Self::error) otherwise.
    pub fn successful(self) -> Result<Self> {
        if self.status.is_success() { Ok(self) } else { Err(self.error()) }
    }

    /// Converts a response with an error status into the error that it describes.
    pub fn error(&self) -> Error {
        let problem = complete_problem(self.status, self.json().unwrap_or_default());

        let mut error = Error::from(problem);
        error.0.retry_after = self.header("Retry-After").and_then(parse_retry_after).unwrap_or_default();
        error.0.answer = Some(self.clone());
        error
    }

    /// Whether the node says that no attempt of this write was applied, and that none will be.
    pub(crate) fn is_final_rejection(&self) -> bool {
        self.headers.contains_key("Idempotency-Final")
    }

    /// Fails for an HTML page that is not a stored value, such as the login form of a proxy.
    pub(crate) fn reject_web_page(&self) -> Result<()> {
        let is_html = self.header("Content-Type").is_some_and(|media_type| media_type.starts_with("text/html"));

        // A stored value always comes with a context.
        if self.status.is_success() && is_html && self.header("Rondo-Context").is_none() {
            return Err(Error::new(ErrorKind::NotRondo, "the response is not from Rondo"));
        }
        Ok(())
    }
}

/// Gives a problem this status, and a title if it has none. The error page of a proxy describes neither.
pub(crate) fn complete_problem(status: StatusCode, mut problem: Problem) -> Problem {
    if problem.title.is_empty() {
        problem.title = status.canonical_reason().unwrap_or("unknown status").into();
    }

    problem.status = status.as_u16();
    problem
}

/// Parses the value of `Retry-After`: seconds or a date (RFC 9110, section 10.2.3).
fn parse_retry_after(text: &str) -> Option<Duration> {
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }

    let date = httpdate::parse_http_date(text).ok()?;
    date.duration_since(SystemTime::now()).ok()
}

/// The body of a response, which is read line by line.
#[derive(Debug)]
pub struct Lines {
    body: Incoming,

    /// Bytes that were received and not yet returned.
    buffer: BytesMut,

    /// How many bytes at the start of `buffer` are known to have no line break.
    searched: usize,

    /// The longest wait for more bytes.
    pub(crate) read_timeout: Duration,

    skipped: usize,
    watch_id: Option<String>,
}

impl Lines {
    pub(crate) fn new(body: Incoming, headers: &HeaderMap, read_timeout: Duration) -> Self {
        let header = |name: &str| headers.get(name)?.to_str().ok();
        let skipped = header("Rondo-Skipped").and_then(|count| count.parse().ok()).unwrap_or(0);
        let watch_id = header("Rondo-Watch-Id").map(str::to_owned);

        Self { body, buffer: BytesMut::new(), searched: 0, read_timeout, skipped, watch_id }
    }

    /// For a listing with `watch=true`, returns an event id. A watch that begins after that id reports every write that
    /// the listing may lack.
    pub fn watch_id(&self) -> Option<&str> {
        self.watch_id.as_deref()
    }

    /// Returns the number of keys that a query may have missed because they exceed a limit of its index.
    pub fn skipped(&self) -> usize {
        self.skipped
    }

    /// Returns true if a complete line was received, so that [`next`](Self::next) does not wait.
    pub fn has_next(&self) -> bool {
        self.buffer[self.searched..].contains(&b'\n')
    }

    /// Returns the next line without its line break, or `None` at the end of the response.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(offset) = self.buffer[self.searched..].iter().position(|&byte| byte == b'\n') {
                let line_break = self.searched + offset;
                self.searched = 0;

                let line = self.buffer.split_to(line_break + 1).freeze();
                return Ok(Some(line.slice(..line_break)));
            }

            self.searched = self.buffer.len();
            if !self.receive(LINE_BYTES_MAX).await? {
                return Ok(None);
            }
        }
    }

    /// Returns the rest of the body. It has the results for this many `keys`, each of which can be as large as a line.
    pub(crate) async fn read_to_end(&mut self, keys: usize, on_progress: impl Fn()) -> Result<Bytes> {
        while self.receive(LINE_BYTES_MAX.saturating_mul(keys)).await? {
            on_progress();
        }

        self.searched = 0;
        Ok(self.buffer.split().freeze())
    }

    /// Adds the next part of the body to the buffer. Returns false at the end of the body.
    async fn receive(&mut self, bytes_max: usize) -> Result<bool> {
        if self.buffer.len() > bytes_max {
            return Err(Error::not_rondo(format!("more than {bytes_max} bytes in one piece")));
        }

        let frame = timeout(self.read_timeout, self.body.frame()).await.map_err(|_| timed_out(self.read_timeout))?;
        let Some(frame) = frame else { return Ok(false) };
        let frame = frame.map_err(|error| broken_connection(&error))?;

        if let Some(piece) = frame.data_ref() {
            self.buffer.extend_from_slice(piece);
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
        assert_eq!(
            (error.message(), error.kind(), error.problem_name()),
            ("502 Bad Gateway", ErrorKind::Unavailable, None)
        );
        assert!(error.0.retry_after > Duration::from_secs(3_000));
    }
}
