//! Deals with the part of a request's body that its handler did not read, for example because it refused the request.
//!
//! In HTTP/1, the client must send the rest of the body before its next request on the connection. A small rest is read
//! and discarded. Otherwise the response gets `Connection: close`, so that a client with a connection pool does not
//! reuse the connection.
//!
//! 1. Before the handler runs, [`wrap_body`] makes a [`RequestBody`] for the handler and an [`UnreadBody`] to keep.
//! 2. When the handler drops its `RequestBody`, what is left goes into a slot that the two share.
//! 3. [`UnreadBody::rest`] takes it from there, and [`BodyRemainder::finish_request`] discards it or closes the
//!    connection.
//!
//! `RequestBody` also checks the body against any digests (checksums) that the client has sent in headers.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, EXPECT};
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode, Version};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use tower::BoxError;

use crate::connection::timer::client_timeout;
use crate::problem::{Kind, Problem};
use crate::request::digests::{Digests, is_digest};
use crate::request::rare_headers::RareHeaders;

/// Largest rest that is read before the response is sent, if it arrives within [`SMALL_REST_TIMEOUT`].
const SMALL_REST_BYTES_MAX: u64 = 64 << 10;
const SMALL_REST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a larger rest is read after the response, so that the client sees the response.
const LARGE_REST_TIMEOUT: Duration = Duration::from_secs(2);
/// How much of a larger rest is read at most.
const LARGE_REST_BYTES_MAX: u64 = 64 << 20;

/// Where [`RequestBody`] leaves the body when it is dropped.
type BodySlot = Arc<Mutex<ReturnedBody>>;

#[derive(Default)]
struct ReturnedBody {
    /// `None` if the body was read to its end.
    body: Option<Incoming>,
    /// Whether the handler began to read, which makes hyper send `100 Continue`.
    was_read: bool,
}

/// A request's body, as a handler gets it. The rest goes back to [`UnreadBody`].
pub(crate) struct RequestBody {
    /// `None` once a read has reported the end of the body.
    body: Option<Incoming>,
    /// `None` if the request has no body, or uses HTTP/2.
    slot: Option<BodySlot>,
    was_read: bool,
    /// The digests that have yet to be checked. The check empties this, so it happens only once.
    digests: Digests,
}

/// Receives what the handler leaves of a body.
pub(crate) struct UnreadBody {
    slot: BodySlot,
    /// Whether the client sends the body only after a `100 Continue`.
    waits_for_continue: bool,
}

/// Wraps the body for a handler. The second value is `None` if the request has no body, or if its rest does not delay
/// the next request, as in HTTP/2.
pub(crate) fn wrap_body(parts: &Parts, rare: RareHeaders, body: Incoming) -> (RequestBody, Option<UnreadBody>) {
    let delays_next_request = parts.version != Version::HTTP_2 && !body.is_end_stream();
    let mut request_body = RequestBody { body: Some(body), slot: None, was_read: false, digests: Digests::default() };
    if !delays_next_request {
        return (request_body, None);
    }

    let slot = BodySlot::default();
    request_body.slot = Some(slot.clone());
    // `among` returns the headers, or an empty map if the request is known to have only the most common ones.
    let waits_for_continue = rare.among(&parts.headers).contains_key(EXPECT);
    (request_body, Some(UnreadBody { slot, waits_for_continue }))
}

impl RequestBody {
    /// Makes reading fail at the end of the body unless the body matches these digests. An empty body is checked at
    /// once, because it will not be read.
    pub(crate) fn expect_digests(&mut self, digests: Digests) -> Result<(), Problem> {
        self.digests = digests;
        self.check_at_end().map_err(|why| Problem::new(Kind::BadRequest, format!("the body is empty: {why}")))
    }

    /// Checks the digests if the body has ended, and does nothing otherwise.
    fn check_at_end(&mut self) -> Result<(), BoxError> {
        if self.body.as_ref().is_some_and(|body| !body.is_end_stream()) {
            return Ok(());
        }
        self.digests.finish().map_err(|header| format!("it does not match its {header}").into())
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.was_read = true;
        let Some(body) = &mut self.body else { return Poll::Ready(None) };

        let frame = ready!(Pin::new(body).poll_frame(cx)).transpose()?;
        match &frame {
            // Hyper's `is_end_stream` stays false for a chunked body, so the end is recorded by dropping the body.
            None => self.body = None,
            Some(frame) if frame.trailers_ref().is_some_and(|trailers| trailers.keys().any(is_digest)) => {
                return Poll::Ready(Some(Err("a digest must be in a header, not in a trailer".into())));
            }
            Some(frame) => self.digests.add(frame.data_ref().map_or(&[], |piece| piece)),
        }

        self.check_at_end()?;
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        // In HTTP/2 the end can arrive between two reads. If it were reported then, the caller would stop reading, and
        // the digests would never be checked. So it is reported only once no digest is left to check.
        self.digests.is_empty() && self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if let Some(slot) = &self.slot {
            *slot.lock() = ReturnedBody { body: self.body.take(), was_read: self.was_read };
        }
    }
}

impl UnreadBody {
    /// Returns what is left after the [`RequestBody`] was dropped, or `None` if the whole body was read.
    pub(crate) fn rest(self) -> Option<BodyRemainder> {
        let ReturnedBody { body, was_read } = std::mem::take(&mut *self.slot.lock());
        let body = body.filter(|body| !body.is_end_stream())?;
        let is_sent = was_read || !self.waits_for_continue;
        Some(BodyRemainder { body, is_sent })
    }
}

/// The part of a body that no handler has read.
pub(crate) struct BodyRemainder {
    body: Incoming,
    /// Whether the client has begun to send the body. False if it still waits for `100 Continue`.
    is_sent: bool,
}

impl BodyRemainder {
    /// Prepares the connection for the next request, or adds `Connection: close` to the response.
    pub(crate) async fn finish_request<B>(self, response: &mut Response<B>) {
        let Self { mut body, is_sent } = self;

        // The rest is worth waiting for only if the client is sending it, and the request has not timed out.
        let is_late = [StatusCode::REQUEST_TIMEOUT, StatusCode::GATEWAY_TIMEOUT].contains(&response.status());
        let is_coming = is_sent && !is_late;

        let is_small = body.size_hint().lower() <= SMALL_REST_BYTES_MAX;
        if is_coming && is_small && read_to_end(&mut body, SMALL_REST_BYTES_MAX, SMALL_REST_TIMEOUT).await {
            return;
        }

        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        if is_coming {
            // Keep reading for a while, so that a client that is still sending sees the response.
            tokio::spawn(async move { read_to_end(&mut body, LARGE_REST_BYTES_MAX, LARGE_REST_TIMEOUT).await });
        }
    }
}

/// Reads the body to its end. Returns false if that fails or exceeds one of the limits.
async fn read_to_end(body: &mut Incoming, bytes_max: u64, within: Duration) -> bool {
    let reading = async {
        let mut bytes = 0;
        while let Some(frame) = body.frame().await {
            let Ok(frame) = frame else { return false };
            bytes += frame.data_ref().map_or(0, Bytes::len) as u64;
            if bytes > bytes_max {
                return false;
            }
        }
        true
    };

    client_timeout(within, reading).await.unwrap_or(false)
}
