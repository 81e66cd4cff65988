//! Handles the rest of a request's body that its handler did not read.
//!
//! The client must send the rest before its next request on the connection. A small rest is read and discarded.
//! Otherwise the response has `Connection: close`, so that a client with a connection pool does not reuse the
//! connection.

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

/// Largest rest that is read before the response is sent, if it arrives within [`SMALL_MAX`].
const SMALL_BYTES: u64 = 64 << 10;
const SMALL_MAX: Duration = Duration::from_secs(1);
/// How long a larger rest is read after the response, so that the client sees the response.
const LARGE_MAX: Duration = Duration::from_secs(2);
const LARGE_BYTES: u64 = 64 << 20;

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
    body: Option<Incoming>,
    /// `None` if the request has no body.
    slot: Option<BodySlot>,
    was_read: bool,
    digests: Digests,
}

pub(crate) struct UnreadBody {
    slot: BodySlot,
    waits_for_continue: bool,
}

/// Wraps the body for a handler. The second value is `None` if the request has no body, or if its rest does not delay
/// the next request, as in HTTP/2.
pub(crate) fn wrap_body(parts: &Parts, rare: RareHeaders, body: Incoming) -> (RequestBody, Option<UnreadBody>) {
    let delays_others = parts.version != Version::HTTP_2 && !body.is_end_stream();
    let slot = delays_others.then(BodySlot::default);
    let unread = slot
        .clone()
        .map(|slot| UnreadBody { slot, waits_for_continue: rare.among(&parts.headers).contains_key(EXPECT) });
    (RequestBody { body: Some(body), slot, was_read: false, digests: Digests::default() }, unread)
}

impl RequestBody {
    /// Lets the body fail at its end unless it has these digests. An empty one is checked now, because it is not read.
    pub(crate) fn expect_digests(&mut self, digests: Digests) -> Result<(), Problem> {
        self.digests = digests;
        self.check_at_end().map_err(|why| Problem::new(Kind::BadRequest, format!("the body is empty: {why}")))
    }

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
            // A chunked body does not report that it has ended.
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
        // In HTTP/2 the end can arrive between two reads. The digests are then checked by one more.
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
    /// Returns what is left, after the [`RequestBody`] was dropped.
    pub(crate) fn rest(self) -> Option<Rest> {
        let ReturnedBody { body, was_read } = std::mem::take(&mut *self.slot.lock());
        let body = body.filter(|body| !body.is_end_stream())?;
        Some(Rest { body, is_sent: was_read || !self.waits_for_continue })
    }
}

/// The part of a body that no handler has read.
pub(crate) struct Rest {
    body: Incoming,
    /// False if the client still waits for `100 Continue`.
    is_sent: bool,
}

impl Rest {
    /// Prepares the connection for the next request, or adds `Connection: close` to the response.
    pub(crate) async fn finish_request<B>(self, response: &mut Response<B>) {
        let Self { mut body, is_sent } = self;
        // Nothing arrives soon from a client that waits for `100 Continue`, or that has timed out.
        let is_late = [StatusCode::REQUEST_TIMEOUT, StatusCode::GATEWAY_TIMEOUT].contains(&response.status());
        let is_coming = is_sent && !is_late;
        let is_small = body.size_hint().lower() <= SMALL_BYTES;
        if is_coming && is_small && read_to_end(&mut body, SMALL_BYTES, SMALL_MAX).await {
            return;
        }
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        if is_coming {
            tokio::spawn(async move { read_to_end(&mut body, LARGE_BYTES, LARGE_MAX).await });
        }
    }
}

/// Reads the body to its end. Returns false if that fails or exceeds one of the limits.
async fn read_to_end(body: &mut Incoming, bytes_max: u64, within: Duration) -> bool {
    let reading = async {
        let mut bytes = 0;
        while let Some(frame) = body.frame().await {
            bytes += frame.ok()?.data_ref().map_or(0, Bytes::len) as u64;
            if bytes > bytes_max {
                return None;
            }
        }
        Some(())
    };
    client_timeout(within, reading).await.flatten().is_some()
}
