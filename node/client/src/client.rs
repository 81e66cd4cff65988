//! The [`Client`] type, the settings of each clone, and the methods that send a raw [`Request`].
//!
//! The typed calls, such as `get` and `put`, are in `calls/`. An *endpoint* is an address that the program has
//! configured: a node or a proxy. For each request, an `Attempts` tries node after node, until it has an `Answer` (a
//! raw HTTP response) or gives up. To *hedge* is to send a late request to a second node while the first attempt is
//! still running.
//!
//! | method | for a request that | returns |
//! |---|---|---|
//! | `send` | is safe to retry | the response, with any status |
//! | `open` | is safe to retry | the lines of a successful response |
//! | `send_once`, `send_once_waiting` | must not be applied twice | the response, with any status |
//! | `open_once` | must not be applied twice | the lines of a successful response |

pub(crate) mod builder;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::attempts::{RetrySettings, TimeLimit};
use crate::hedging::Hedging;
use crate::http::transport::Transport;
use crate::routing::Router;
use crate::series::IdleSeries;
use crate::{Answer, Attempts, Builder, Endpoint, Error, Lines, Request, Result, TokenFile};

/// How long [`Client::open_once`] waits for nodes that are busy.
const STREAM_WAIT: Duration = Duration::from_secs(15);

/// How long a client from [`Client::via`] avoids an endpoint that has failed.
const AVOIDED_FOR: Duration = Duration::from_secs(60);

type TokenFunction = Box<dyn Fn(&Endpoint) -> Result<Option<String>, String> + Send + Sync>;
type WarningHandler = Box<dyn Fn(&str) + Send + Sync>;

/// Where the access token of a request comes from.
enum TokenSource {
    Function(TokenFunction),
    File(TokenFile),
}

/// A client for one cluster. Clones are cheap, and share their connections and their routing table.
#[derive(Clone)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,

    /// The timeouts and retry rules of this clone.
    pub(crate) settings: RetrySettings,

    /// The index of the endpoint that [`Client::via`] has chosen.
    preferred_endpoint: Option<usize>,

    /// Whether requests carry the header `Rondo-Restoring`.
    pub(crate) is_restoring: bool,
}

/// The state that all clones of a client share.
pub(crate) struct Shared {
    pub(crate) endpoints: Vec<Endpoint>,

    /// When each endpoint last failed, in the order of `endpoints`.
    pub(crate) failed_at: Mutex<Vec<Option<Instant>>>,

    /// The pool of connections to the endpoints.
    pub(crate) transport: Arc<Transport>,

    /// Finds the replicas of a key. `None` if routing is turned off.
    pub(crate) router: Option<Router>,

    /// The latencies and the budget that decide when a late request is sent a second time.
    pub(crate) hedging: Mutex<Hedging>,

    /// The counter behind [`Client::retries`].
    pub(crate) retries: AtomicU64,

    /// The *series* that no write is using. A series numbers consecutive writes in the header `Idempotency-Series`, so
    /// that nodes can forget the earlier ones.
    pub(crate) series: IdleSeries,

    /// When a node last said that the cluster's version is too old to recognise the retry of an addition.
    pub(crate) lacked_receipts_at: Mutex<Option<Instant>>,

    pub(crate) on_warning: WarningHandler,
    token_source: TokenSource,
}

impl Client {
    /// Creates a client without an access token. `endpoints` are addresses of nodes or proxies, separated by commas.
    pub fn new(endpoints: &str) -> Result<Self> {
        Builder::parse(endpoints)?.build()
    }

    /// Creates a client with the settings of [`Builder::from_env`].
    pub fn from_env() -> Result<Self> {
        Builder::from_env()?.build()
    }

    /// Returns a clone with this timeout for each request, including all its attempts. The default is 30 s.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        self.with_settings(RetrySettings { time_limit: TimeLimit::Within(timeout), ..self.settings })
    }

    /// Returns a clone for long jobs, which has no overall timeout. It tries every endpoint at least once, and stops
    /// retrying when it has made no progress for this time.
    #[must_use]
    pub fn retrying_for(&self, time: Duration) -> Self {
        self.with_settings(RetrySettings { time_limit: TimeLimit::RetryFor(time), ..self.settings })
    }

    /// Returns a clone that gives up on a node that has sent nothing for this time. The default is 6 s.
    #[must_use]
    pub fn with_attempt_timeout(&self, silence: Duration) -> Self {
        self.with_settings(RetrySettings { attempt_timeout: silence, ..self.settings })
    }

    /// Returns a clone that waits at least this long before it *hedges* a request, that is, sends it a second time.
    /// The default is 50 ms.
    ///
    /// A program that makes few requests cannot measure their latency. If its cluster is distant, it needs a longer
    /// time, or it will send its requests twice.
    #[must_use]
    pub fn hedging_after(&self, silence: Duration) -> Self {
        self.with_settings(RetrySettings { hedge_after: Some(silence), ..self.settings })
    }

    /// Returns a clone that gives up at once if no endpoint accepts a connection.
    #[must_use]
    pub fn failing_fast(&self) -> Self {
        self.with_settings(RetrySettings { fails_fast: true, ..self.settings })
    }

    /// Returns a clone that asks a node which members it sees before sending it a request. A node that does not respond
    /// within this time does not get the request, and a node that is cut off from most members is tried last.
    ///
    /// The extra round trip is worthwhile if the request cannot be retried, may take long, or is served without a
    /// quorum.
    #[must_use]
    pub fn checking(&self, within: Duration) -> Self {
        self.with_settings(RetrySettings { check_timeout: Some(within), ..self.settings })
    }

    /// Returns a clone that prefers the endpoint at `index`, unless that has failed in the last minute. The index wraps
    /// around, so workers can pass their own numbers to spread over the endpoints.
    #[must_use]
    pub fn via(&self, index: usize) -> Self {
        Self { preferred_endpoint: Some(index % self.shared.endpoints.len()), ..self.clone() }
    }

    /// Returns a clone for a restore. It can use a bucket that has lost keys, and so rejects other clients with
    /// `bucket-lost`. It needs the scope `admin`, and nodes of release 0.4.0 or later.
    #[must_use]
    pub fn restoring(&self) -> Self {
        Self { is_restoring: true, ..self.clone() }
    }

    /// Returns how many retries this client and its clones have made. Hedges do not count.
    pub fn retries(&self) -> u64 {
        self.shared.retries.load(Ordering::Relaxed)
    }

    /// Retries a request until a node gives a final response, and returns that even if it has an error status. A write
    /// gets an `Idempotency-Key`, and must be safe to retry with it.
    pub async fn send(&self, request: &Request) -> Result<Answer> {
        let mut attempts = Attempts::new(self, request);

        // One attempt of a hedged write can be rejected while the other is applied. Returning the rejection would hide
        // that, because an `Answer` is only one response. So wait for the outcome of the other attempt.
        attempts.settings.needs_certainty |= request.is_write;

        attempts.send(request).await
    }

    /// Like [`send`](Self::send), but streams the response, and fails unless its status is a success. Nothing is
    /// retried once the stream has begun.
    pub async fn open(&self, request: &Request) -> Result<Lines> {
        Attempts::new(self, request).open(request).await
    }

    /// Sends a request that must not be applied twice. Returns the response of the first endpoint that serves it, even
    /// if that has an error status.
    ///
    /// The client moves on to the next endpoint only if the attempt has certainly changed nothing, or if the request is
    /// a PUT, PATCH or DELETE of a key, whose retry the nodes recognise by its `Idempotency-Key`. Once an attempt has
    /// an unknown outcome, that is the result unless a later one succeeds. No endpoint is tried twice, and the attempt
    /// timeout is the only time limit.
    pub async fn send_once(&self, request: &Request) -> Result<Answer> {
        let client = self.with_settings(RetrySettings { hedge_after: None, ..self.settings });
        client.send_once_waiting(request, Duration::ZERO).await
    }

    /// Like [`send_once`](Self::send_once), but tries again as `Retry-After` says. It does so for up to `wait` after a
    /// 429, and for at most 5 s of that time after other responses. It hedges a read, and a PUT, PATCH or DELETE of a
    /// key.
    pub async fn send_once_waiting(&self, request: &Request, wait: Duration) -> Result<Answer> {
        let mut attempts = Attempts::once(self, request, wait);

        // An error status comes back as `Err` here. `error_response_for` picks the most telling of all failed attempts,
        // and returns `Ok` with its response if it had one.
        match attempts.send_expecting_success(request).await {
            Ok(answer) => Ok(answer),
            Err(error) => attempts.error_response_for(error),
        }
    }

    /// Like [`send_once_waiting`](Self::send_once_waiting) with a wait of 15 s, but streams the response, and fails
    /// unless its status is a success.
    pub async fn open_once(&self, request: &Request) -> Result<Lines> {
        let mut attempts = Attempts::once(self, request, STREAM_WAIT);

        match attempts.open(request).await {
            Ok(lines) => Ok(lines),
            Err(error) => {
                // This is the response with the most telling error status, never a success.
                let answer = attempts.error_response_for(error)?;
                Err(answer.error())
            }
        }
    }

    pub(crate) fn with_settings(&self, settings: RetrySettings) -> Self {
        Self { settings, ..self.clone() }
    }

    /// Returns a clone that, if one attempt of a hedged write is rejected, waits for the outcome of the other. That is
    /// for callers such as `update`, which may start over only if the write was certainly not applied.
    pub(crate) fn needing_certainty(&self) -> Self {
        self.with_settings(RetrySettings { needs_certainty: true, ..self.settings })
    }

    /// Returns the indexes of the endpoints in the order in which to try them: first those without a failure, then
    /// those whose failure is oldest. Requests therefore stay with one endpoint until it fails.
    pub(crate) fn ranked_endpoints(&self) -> Vec<usize> {
        let failed_at = self.shared.failed_at.lock();

        let mut order: Vec<usize> = (0..failed_at.len()).collect();
        order.rotate_left(self.preferred_endpoint.unwrap_or(0));

        // A clone with a preferred endpoint forgets failures after a while, so that it returns to that endpoint.
        let still_counts = |failure: &Instant| self.preferred_endpoint.is_none() || failure.elapsed() < AVOIDED_FOR;
        // `None` sorts first, and the sort is stable, so the preferred endpoint stays first unless it has failed.
        order.sort_by_key(|&index| failed_at[index].filter(still_counts));
        order
    }

    pub(crate) fn token_file(&self) -> Option<&TokenFile> {
        match &self.shared.token_source {
            TokenSource::File(file) => Some(file),
            TokenSource::Function(_) => None,
        }
    }

    /// Returns the value of `Authorization` for a request to this endpoint. If the client has a token file,
    /// `file_token` is the token that the attempt has taken from it.
    pub(crate) fn authorization(&self, endpoint: &Endpoint, file_token: Option<&str>) -> Result<Option<String>> {
        let bearer = |token: &str| format!("Bearer {token}");

        match &self.shared.token_source {
            TokenSource::File(_) => Ok(file_token.map(bearer)),
            TokenSource::Function(token_for) => {
                let token = token_for(endpoint).map_err(|why| Error::invalid(format!("invalid request: {why}")))?;
                Ok(token.as_deref().map(bearer))
            }
        }
    }
}

impl fmt::Debug for Client {
    /// Leaves out the access token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("endpoints", &self.shared.endpoints).finish_non_exhaustive()
    }
}
