//! Sends one attempt to one node, with the client's own headers and within the timeouts.
//!
//! `race.rs` calls this for each attempt, and for its *hedge*: the second attempt that runs beside a late one. The
//! result is `Ok` if the response is *final*, so that another attempt would not help. That includes a 404 or a 412. A
//! response after which another attempt may succeed, such as a 503, comes back as an error.
//!
//! A write has up to three headers with which the nodes recognise its attempts as one write:
//!
//! - `Idempotency-Key` is the same in all attempts.
//! - `Idempotency-Age` marks a retry. It says how long ago the first attempt that may have been applied began.
//! - `Idempotency-Series` numbers the client's writes, so that nodes can forget a write once the next one arrives.
//!
//! `Attempts` is the state that all attempts of one request share: its `nodes`, its time limit and its idempotency key.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use http::StatusCode;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{Attempts, RetryPolicy, Target, TimeLimit};
use crate::http::transport::{BodyMode, ConnectionStatus, Transport, timed_out};
use crate::idempotency::{AGE_HEADER, KEY_HEADER, SERIES_HEADER, format_age};
use crate::{Answer, ErrorKind, Lines, Request, Result};

/// The timeout of a request leaves time for this many nodes, even if all but the last one hang.
const NODES_PER_TIMEOUT: usize = 3;

/// One attempt at one node.
pub(super) struct Attempt {
    /// An index into `Attempts::nodes`.
    pub(super) node: usize,

    /// The connection to use instead of the client's pool.
    pub(super) connection: Option<Arc<Transport>>,

    /// How long the node may send nothing.
    pub(super) timeout: Duration,

    pub(super) body_mode: BodyMode,
    pub(super) is_hedge: bool,
    pub(super) began: Instant,
    pub(super) connection_status: ConnectionStatus,

    /// When the last part of the response arrived. A download that makes progress is not late.
    pub(super) received_at: Mutex<Instant>,
}

impl Attempt {
    pub(super) fn new(node: usize, connection: Option<Arc<Transport>>, timeout: Duration, body_mode: BodyMode) -> Self {
        let began = Instant::now();

        Self {
            node,
            connection,
            timeout,
            body_mode,
            is_hedge: false,
            began,
            connection_status: ConnectionStatus::default(),
            received_at: Mutex::new(began),
        }
    }
}

impl Attempts {
    /// Runs an attempt. Succeeds if the node gives a final response, even one with an error status.
    pub(super) async fn exchange(&self, request: &Request, attempt: &Attempt) -> Result<(Answer, Lines)> {
        let mut attempt_timeout = attempt.timeout;
        let mut time_left = Duration::MAX;

        if let TimeLimit::Within(total) = self.settings.time_limit {
            // With 9 s in total and three or more nodes, each node may be silent for at most 3 s.
            let share = total / self.nodes.len().min(NODES_PER_TIMEOUT) as u32;
            attempt_timeout = attempt_timeout.min(share);
            time_left = total.saturating_sub(self.began.elapsed());
        }

        let result = match timeout(time_left, self.send_and_receive(request, attempt, attempt_timeout)).await {
            Ok(Ok((answer, lines))) => self.require_final(request, &answer).map(|()| (answer, lines)),
            Ok(Err(error)) => Err(error),
            Err(_elapsed) => Err(timed_out(time_left)),
        };

        result.map_err(|error| error.infer_outcome(request.is_write).with_endpoint(self.endpoint(attempt.node)))
    }

    /// Fails unless this response is the result of the request.
    fn require_final(&self, request: &Request, answer: &Answer) -> Result<()> {
        // `RetryPolicy::Once` is the policy of `Client::send_once`. Outside the API, its caller wants the response as
        // it is, such as the 503 of `/readyz` or a page of the console.
        let is_outside_api = !request.path.starts_with("/v1/");
        if self.policy == RetryPolicy::Once && is_outside_api && answer.status != StatusCode::TOO_MANY_REQUESTS {
            return Ok(());
        }

        // A proxy may send its login form with the status 200.
        answer.reject_web_page()?;
        if answer.status.is_success() {
            return Ok(());
        }

        let error = answer.error();

        // An internal error may be the fault of this one node, so another is worth a try.
        if answer.status == StatusCode::INTERNAL_SERVER_ERROR {
            return Err(error.with_kind(ErrorKind::Unavailable));
        }

        // `may_pass` means that the failure is temporary. Any other error status is the final response.
        if error.may_pass() { Err(error) } else { Ok(()) }
    }

    async fn send_and_receive(
        &self,
        request: &Request,
        attempt: &Attempt,
        timeout: Duration,
    ) -> Result<(Answer, Lines)> {
        let endpoint = self.endpoint(attempt.node);
        let authorization = self.client.authorization(endpoint, self.file_token.as_deref())?;
        let key = if request.is_write { self.idempotency_key.as_deref() } else { None };

        // The attempt is a retry if another one may have been applied: the one that it races, or an earlier one (K6).
        let is_retry = key.is_some() && (attempt.is_hedge || self.maybe_applied());
        let age = is_retry.then(|| format_age(self.age_counts_from.elapsed()));
        self.has_resent.fetch_or(is_retry, Ordering::Relaxed);

        // If the caller has set an `Idempotency-Age` itself, add the time that has passed since.
        let request = &*request.aged_by(self.began.elapsed());
        let series = if key.is_some() { self.series_header(request) } else { None };

        // A header that the request itself has takes precedence over these.
        let headers = [
            ("Authorization", authorization.as_deref()),
            (KEY_HEADER, key),
            (AGE_HEADER, age.as_deref()),
            (SERIES_HEADER, series.as_deref()),
            ("Rondo-Restoring", self.client.is_restoring.then_some("true")),
        ];

        let (mut answer, mut lines) = match &self.nodes[attempt.node].target {
            // An endpoint is an address that the program has configured. A member is one from the routing table.
            Target::Endpoint(_) => {
                let transport = attempt.connection.as_ref().unwrap_or(&self.client.shared.transport);
                transport.exchange(endpoint, request, &headers, timeout, &attempt.connection_status).await?
            }
            Target::Member(member) => member.exchange(request, headers, timeout, &attempt.connection_status).await?,
        };
        self.report_warnings(&answer);

        // The body of an error is always read, because it describes the problem.
        if attempt.body_mode == BodyMode::Whole || !answer.status.is_success() {
            let on_progress = || *attempt.received_at.lock() = Instant::now();
            answer.body = lines.read_to_end(request.keys, on_progress).await?;
        }

        Ok((answer, lines))
    }

    /// The value of `Idempotency-Series` for a write.
    fn series_header(&self, request: &Request) -> Option<String> {
        // A caller that has chosen its own idempotency key may retry the write even after later ones. The nodes must
        // not forget it then, so it is not part of a series (K1).
        if request.has_header(KEY_HEADER) {
            return None;
        }

        self.series.lock().as_ref()?.header()
    }

    fn report_warnings(&self, answer: &Answer) {
        for value in answer.headers.get_all("rondo-warning") {
            if let Ok(warning) = value.to_str() {
                (self.client.shared.on_warning)(warning);
            }
        }
    }
}
