//! Serves an HTTP/2 connection. A client chooses HTTP/2 during the TLS handshake (ALPN), and many requests then share
//! the connection, each as a stream.
//!
//! For HTTP/1, a wrapper around the socket (the *guard*) enforces the timeouts. That cannot work here, because the
//! socket mixes the bytes of all streams. So this file has its own versions of two limits:
//! - A connection without requests is closed. [`ConnectionActivity`] counts the open requests.
//! - A stream whose client reads its response too slowly is reset. Each stream has a [`Patience`], which the response
//!   body ([`SentBody`]) updates and the stream's task ([`StreamExecutor`]) watches.
//!
//! A connection also ends when it reaches its maximum age, when the node stops, or when the node *dismisses* its
//! client: it cannot serve, and wants the client to use another node.

use std::convert::Infallible;
use std::future::pending;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Either;
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::rt::Executor;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rondo_config::HttpLimits;
use rondo_host::workers::PerWorker;
use rondo_server::panics::contained;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::admission::connection_limit::ConnectionPermit;
use crate::admission::refusal_pace::LastRefusal;
use crate::connection::timer::client_timeout;
use crate::connection::{AgeLimit, dismissal, until_signalled};
use crate::problem::{Kind, Problem};
use crate::request::body::{BYTES_PER_SECOND_MIN, PAUSES_MAX};
use crate::router::{Body, Http};

/// Maximum number of requests in flight on one connection. Clients begin with up to 100, before they know the limit.
const STREAMS_MAX: u32 = 128;
/// A response is handed over in pieces of this size, so that one that the client does not read stays small.
const PIECE_BYTES: usize = 16 << 10;
/// How often the limits are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

tokio::task_local! {
    /// The current stream's patience. hyper spawns a stream and calls the service separately, so the executor passes
    /// it to the service in this way.
    static PATIENCE: Arc<Patience>;
}

/// Serves one connection until it ends. Once `drain` is true or the node is not ready, it takes no further requests.
///
/// `permit` is this connection's share of the node's limit on connections. It is told when the connection is idle, so
/// that the node can close it to make room for a new one.
pub(crate) async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    client: Option<SocketAddr>,
    permit: ConnectionPermit,
    http: Arc<PerWorker<Arc<Http>>>,
    mut drain: watch::Receiver<bool>,
) {
    // Each worker thread has its own `Http`, which `here` returns.
    let limits = http.here().state().limits().clone();
    // The metrics count the connection as open until this is dropped.
    let _connected = http.here().state().counters().connected();
    let activity = Arc::new(ConnectionActivity::new(permit.clone()));

    let service = service_fn(|request: Request<Incoming>| {
        let http = http.here().clone();
        let open = OpenRequest::begin(&activity);

        async move {
            let patience = PATIENCE.with(Arc::clone);
            let response = answer(&http, request, client).await;

            // On a busy worker, this delays a 429, so that a client that retries at once cannot use up the processor.
            http.state().refusals.wait(response.status(), &open.activity.last_refusal).await;
            // Rare: the node cannot serve. The loop below then asks the client to close the connection.
            if dismissal::ends_connection(http.state().service(), response.status()) {
                open.activity.dismissed.notify_one();
            }

            Ok::<_, Infallible>(response.map(|body| SentBody { body, rest: Bytes::new(), patience, _open: open }))
        }
    });

    let mut builder = http2::Builder::new(StreamExecutor(limits.clone()));
    builder.max_concurrent_streams(STREAMS_MAX).max_header_list_size(limits.head_bytes as u32);
    let connection = builder.serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);

    let age = AgeLimit::new(&limits, client);
    // Whether the client has been told to send no more requests. That happens only once.
    let mut is_ending = false;
    loop {
        // An arm that returns closes the connection at once. One that yields true begins a graceful shutdown.
        let should_shut_down = tokio::select! {
            biased;
            ended = connection.as_mut() => {
                if let Err(error) = ended {
                    tracing::debug!(%error, "HTTP/2 connection ended");
                }
                return;
            }
            () = until_signalled(&mut drain), if !is_ending => true,
            () = activity.dismissed.notified(), if !is_ending => true,
            // The node is at its limit on connections, and a new one takes the place of this one.
            () = permit.close_requested() => return,
            // The periodic check. A timeout on a future that never ends is a sleep, and this one allows for pauses of
            // this process, so that the client is not blamed for them.
            _ = client_timeout(CHECK_INTERVAL, pending::<()>()) => {
                // Dismiss the client while the node is not ready, but only after its first request, so that it gets a
                // response.
                if activity.has_served() && !dismissal::is_ready(http.here().state().service()) {
                    activity.dismissed.notify_one();
                }

                let is_idle_too_long = activity.is_idle_too_long(&limits, Instant::now());
                if is_ending && is_idle_too_long {
                    // The client was told to close the connection, and has not done so.
                    return;
                }
                !is_ending && (is_idle_too_long || age.is_reached())
            }
        };

        // Tell the client to send no more requests. Those in flight continue.
        if should_shut_down {
            is_ending = true;
            connection.as_mut().graceful_shutdown();
        }
    }
}

/// Passes a request to the router, unless it has too many header fields.
async fn answer(http: &Http, request: Request<Incoming>, client: Option<SocketAddr>) -> Response<Body> {
    let fields_max = http.state().limits().header_fields;
    if request.headers().len() as u64 <= fields_max {
        return http.answer(request, client).await;
    }

    let problem = Problem::new(Kind::HeadTooLarge, format!("the request has more than {fields_max} header fields"));
    problem.respond(&http.state().ids().request_id()).map(Either::Left)
}

/// Runs each stream as a task. When a stream's patience is exhausted, its task ends, which resets only that stream.
#[derive(Clone)]
struct StreamExecutor(Arc<HttpLimits>);

impl<F: Future + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        let patience = Arc::new(Patience::new(self.0.body_stall()));
        tokio::spawn(async move {
            tokio::select! {
                // `contained` catches a panic, so that it ends only this stream.
                _ = PATIENCE.scope(patience.clone(), contained("a stream", stream)) => {}
                () = patience.until_exhausted() => {}
            }
        });
    }
}

/// How long the client of a stream may still pause while it reads the response.
///
/// Each pause uses up some of this allowance, and each piece of the response adds to it. So a client that reads a
/// little now and then cannot keep a response in memory for hours. HTTP/1 has the same rule.
///
/// By default, one pause may last 30 s, the allowance starts at 300 s, and a piece of 16 KiB adds 1 s. A client that
/// takes a piece every 11 s loses 10 s with each, and its stream is reset after about 30 pieces.
struct Patience {
    /// The longest single pause.
    stall: Duration,
    state: Mutex<PatienceState>,
}

struct PatienceState {
    /// The remaining allowance for pauses.
    left: Duration,
    /// Since when a piece has been waiting for the client, if one is.
    waiting: Option<Instant>,
}

impl Patience {
    fn new(stall: Duration) -> Self {
        Self { stall, state: Mutex::new(PatienceState { left: stall * PAUSES_MAX, waiting: None }) }
    }

    /// Notes that the client has taken all pieces so far.
    fn note_taken(&self, now: Instant) {
        let mut state = self.state.lock();
        let paused = state.waiting.take().map_or(Duration::ZERO, |since| now - since);

        // Charge the pause to the client, but at most `stall`. A longer pause would have timed out, so the excess must
        // be a pause of this process.
        state.left = state.left.saturating_sub(paused.min(self.stall));
    }

    /// Notes that a piece waits for the client.
    ///
    /// The piece earns the client one second for every `BYTES_PER_SECOND_MIN` bytes. The allowance never exceeds its
    /// starting value, which is `PAUSES_MAX` of the longest pauses.
    fn note_offered(&self, bytes: usize, now: Instant) {
        let mut state = self.state.lock();
        let earned = Duration::from_micros(bytes as u64 * 1_000_000 / BYTES_PER_SECOND_MIN);
        state.left = (state.left + earned).min(self.stall * PAUSES_MAX);
        state.waiting = Some(now);
    }

    fn is_exhausted(&self, now: Instant) -> bool {
        let state = self.state.lock();
        state.waiting.is_some_and(|since| now - since > state.left.min(self.stall))
    }

    async fn until_exhausted(&self) {
        while !self.is_exhausted(Instant::now()) {
            client_timeout(CHECK_INTERVAL, pending::<()>()).await;
        }
    }
}

/// What the requests of one connection share.
struct ConnectionActivity {
    permit: ConnectionPermit,
    /// When the connection last got a 429, for deciding whether to delay the next one.
    last_refusal: LastRefusal,
    /// Notified when the client should send further requests to another node.
    dismissed: Notify,
    state: Mutex<ActivityState>,
}

struct ActivityState {
    /// The number of requests whose responses are not complete yet.
    open: u32,
    /// When the last open request ended, or when the connection opened.
    idle_since: Instant,
    /// Whether any request has begun.
    has_served: bool,
}

impl ConnectionActivity {
    fn new(permit: ConnectionPermit) -> Self {
        let state = Mutex::new(ActivityState { open: 0, idle_since: Instant::now(), has_served: false });
        Self { permit, last_refusal: LastRefusal::default(), dismissed: Notify::new(), state }
    }

    fn has_served(&self) -> bool {
        self.state.lock().has_served
    }

    /// Whether the connection has had no request for too long. Before its first request, the limit is the time that a
    /// client has for sending a request's headers (`head_timeout`).
    fn is_idle_too_long(&self, limits: &HttpLimits, now: Instant) -> bool {
        let state = self.state.lock();
        let idle_max = if state.has_served { limits.idle() } else { limits.head_timeout() };
        state.open == 0 && now - state.idle_since > idle_max
    }
}

/// Counts a request as open until this is dropped with the body of its response.
struct OpenRequest {
    activity: Arc<ConnectionActivity>,
}

impl OpenRequest {
    fn begin(activity: &Arc<ConnectionActivity>) -> Self {
        let mut state = activity.state.lock();
        state.open += 1;
        state.has_served = true;
        activity.permit.mark_busy();
        Self { activity: activity.clone() }
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let mut state = self.activity.state.lock();
        state.open -= 1;
        if state.open == 0 {
            state.idle_since = Instant::now();
            self.activity.permit.mark_idle(state.idle_since.into_std());
        }
    }
}

/// The body of a response, in pieces. hyper asks for the next one only when the client has room for it.
struct SentBody {
    body: Body,
    /// What is left of the latest frame of `body`.
    rest: Bytes,
    patience: Arc<Patience>,
    _open: OpenRequest,
}

impl hyper::body::Body for SentBody {
    type Data = Bytes;
    type Error = <Body as hyper::body::Body>::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        // This poll shows that the client has taken the previous piece. A wait for `body` below is the node's own, and
        // is not charged to the client.
        self.patience.note_taken(Instant::now());

        if self.rest.is_empty() {
            let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)) else { return Poll::Ready(None) };
            match frame?.into_data() {
                Ok(data) => self.rest = data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }

        let piece = PIECE_BYTES.min(self.rest.len());
        self.patience.note_offered(piece, Instant::now());
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(piece)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let body = self.body.size_hint();
        let rest = self.rest.len() as u64;

        let mut hint = SizeHint::new();
        hint.set_lower(body.lower() + rest);
        if let Some(upper) = body.upper() {
            hint.set_upper(upper + rest);
        }
        hint
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::connection_limit::ConnectionLimit;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_connection_without_requests_ends() {
        let limits = HttpLimits::default();
        let (permit, _) = ConnectionLimit::new(1).take([127, 0, 0, 1].into()).unwrap();
        let requests = Arc::new(ConnectionActivity::new(permit));
        let after = |time: Duration| requests.is_idle_too_long(&limits, Instant::now() + time + SECOND);
        assert!(after(limits.head_timeout()), "a client that sends nothing");
        let open = OpenRequest::begin(&requests);
        assert!(!after(10 * limits.idle()));
        drop(open);
        assert!(!after(limits.head_timeout()) && after(limits.idle()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_the_node_does_not_end_a_download() {
        use futures_util::FutureExt;
        let patience = Patience::new(30 * SECOND);
        patience.note_offered(PIECE_BYTES, Instant::now());
        let mut over = Box::pin(patience.until_exhausted());
        assert_eq!(over.as_mut().now_or_never(), None);
        tokio::time::advance(3_600 * SECOND).await;
        assert_eq!(over.now_or_never(), None, "the socket was not polled yet");
        patience.note_taken(Instant::now());
        patience.note_offered(PIECE_BYTES, Instant::now());
        assert!(!patience.is_exhausted(Instant::now() + 29 * SECOND));
    }

    #[test]
    fn a_client_may_pause_but_not_for_ever() {
        let (patience, mut now) = (Patience::new(30 * SECOND), Instant::now());
        assert!(!patience.is_exhausted(now + 3_600 * SECOND), "the node itself is slow");
        patience.note_offered(PIECE_BYTES, now);
        assert!(!patience.is_exhausted(now + 29 * SECOND) && patience.is_exhausted(now + 31 * SECOND));
        // A client that takes a piece every 29 s would keep a response of 4 MiB for two hours.
        let pieces = (0..100).take_while(|_| {
            now += 29 * SECOND;
            let goes_on = !patience.is_exhausted(now);
            patience.note_taken(now);
            patience.note_offered(PIECE_BYTES, now);
            goes_on
        });
        assert!((5..15).contains(&pieces.count()));
    }
}
