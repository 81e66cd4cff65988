//! Sends `Client::add`, the addition to a number, so that it counts at most once even if it is retried (K2).
//!
//! From cluster version 8 on, a key keeps a *receipt* of each recent write, by which it recognises a retry. It rejects
//! a retry whose first attempt it may have forgotten. So an addition carries a header that demands that cluster
//! version, and can then be retried like any other write.
//!
//! An older cluster rejects that header. It also recognises a retry, but only while the key remembers the first
//! attempt, so the client has to say how far back that can lie:
//!
//! 1. The client reads the key, and keeps the response's context (`Rondo-Context`).
//! 2. It sends the addition, and gets no response.
//! 3. It retries with that context in the parameter `repeats`. The first attempt, if it was applied, came after the
//!    writes in the context. So a node can tell whether it remembers far enough back. If it does not, it responds that
//!    the outcome is unknown, instead of adding again.

use std::time::{Duration, Instant};

use http::Method;

use super::keys::is_absence;
use super::keys::kinds::Add;
use super::operation::Operation;
use crate::{Attempts, Call, Client, Error, ErrorKind, Request, Result};

/// A cluster below the version in this header rejects the request.
pub(super) const MIN_VERSION_HEADER: &str = "Rondo-Min-Version";

/// The first cluster version that keeps receipts.
const RECEIPTS_VERSION: &str = "8";

/// After a cluster has rejected [`RECEIPTS_VERSION`], the client does without receipts for this long.
const WITHOUT_RECEIPTS_FOR: Duration = Duration::from_secs(60);

/// How many responses with an unknown outcome are retried without receipts. Such a response does not say whether the
/// node has forgotten the first attempt, in which case no retry can help.
const UNKNOWN_OUTCOMES_MAX: usize = 5;

impl Client {
    /// Returns the request in a form that only a cluster with receipts accepts, or `None` if the cluster has recently
    /// rejected that form.
    pub(super) fn requiring_receipts(&self, request: &Request) -> Option<Request> {
        let lacked_receipts_at = *self.shared.lacked_receipts_at.lock();
        if lacked_receipts_at.is_some_and(|at| at.elapsed() <= WITHOUT_RECEIPTS_FOR) {
            return None;
        }

        Some(request.clone().header(MIN_VERSION_HEADER, RECEIPTS_VERSION))
    }

    /// Returns whether this error rejects a request that has required receipts. If so, the client remembers that.
    pub(super) fn detect_missing_receipts(&self, error: &Error) -> bool {
        if !error.rejects_parameter(MIN_VERSION_HEADER) {
            return false;
        }

        *self.shared.lacked_receipts_at.lock() = Some(Instant::now());
        true
    }
}

impl Call<Add> {
    /// Changes nothing and fails with [`ErrorKind::ConditionFailed`] if the sum would be below `lowest`. The bucket
    /// must be linearizable.
    pub fn min(self, lowest: i64) -> Self {
        self.set(|operation| operation.min = Some(lowest))
    }

    /// Changes nothing and fails with [`ErrorKind::ConditionFailed`] if the sum would be above `highest`. The bucket
    /// must be linearizable.
    pub fn max(self, highest: i64) -> Self {
        self.set(|operation| operation.max = Some(highest))
    }

    /// Runs the addition when the call is awaited, and returns the sum.
    pub(super) async fn add_once(self) -> Result<i64> {
        let operation = self.operation?;
        let request = operation.request_without_value();
        let mut attempts = Attempts::new(&self.client, &request);

        if let Some(request) = self.client.requiring_receipts(&request) {
            let request = request.allowing_hedge();

            match attempts.send_expecting_success(&request).await {
                Ok(answer) => return answer.json().map_err(|error| attempts.final_error(error, &request)),
                Err(error) if self.client.detect_missing_receipts(&error) => {}
                Err(error) => return Err(error),
            }
        }

        // The same `attempts` go on, and with them the same `Idempotency-Key`. An attempt above may have got no
        // response, and may still be applied if the cluster's upgrade finishes. It must not count in addition.
        add_without_receipts(attempts, &operation).await
    }
}

/// Adds in a cluster below version 8.
///
/// `attempts.attempt` sends one request. `attempts.failed` moves on to the next node, or gives up with an error.
async fn add_without_receipts(mut attempts: Attempts, operation: &Operation) -> Result<i64> {
    let addition = operation.request_without_value();

    let mut context = None;
    let mut is_sent = false;
    let mut is_rate_limited = false;
    let mut unknown_outcomes = 0;

    loop {
        // Each attempt first reads the context, with two exceptions:
        // - Once an attempt may have been applied, the context must stay the one from before that attempt.
        // - After a refusal by a rate limit, the read could take the one request that the limit allows next, so that
        //   the addition would be refused each time.
        let is_retry = is_sent && attempts.maybe_applied();
        if !is_retry && !is_rate_limited {
            match read_context(&mut attempts, operation).await {
                Ok(read) => context = read,
                Err(error) => {
                    attempts.failed(error).await?;
                    continue;
                }
            }
        }

        let mut request = addition.clone();
        if is_retry {
            request = request.query("repeats", context.as_deref());
        }

        is_sent = true;
        let result = attempts.attempt(&request).await;
        let error = match result.and_then(|answer| answer.successful()?.json()) {
            Ok(sum) => return Ok(sum),
            Err(error) => attempts.final_error(error, &request),
        };

        is_rate_limited = error.problem_name() == Some("rate-limited");
        if error.problem().is_some_and(|problem| problem.outcome.as_deref() == Some("unknown")) {
            unknown_outcomes += 1;
        }

        if error.maybe_applied() {
            // A node of an earlier release does not know `repeats`.
            if error.rejects_parameter("repeats") {
                return Err(error.with_kind(ErrorKind::Unavailable));
            }

            // Give up even after a temporary failure (`may_pass`) if there is no context, without which a retry could
            // count twice, or if the nodes keep responding that the outcome is unknown.
            let cannot_retry = context.is_none() || unknown_outcomes > UNKNOWN_OUTCOMES_MAX;
            if error.may_pass() && cannot_retry {
                return Err(error.with_kind(ErrorKind::Unavailable));
            }
        }

        attempts.failed(error).await?;
    }
}

/// Reads the key's context. If this returns `None`, the addition is still sent, but it cannot be retried safely.
async fn read_context(attempts: &mut Attempts, operation: &Operation) -> Result<Option<String>> {
    let request = Request::object(Method::GET, &operation.bucket, &operation.key);
    let request = request.query("field", operation.field.as_deref());

    match attempts.attempt(&request).await {
        Ok(answer) if answer.status.is_success() || is_absence(&answer.error()) => {
            Ok(answer.header("Rondo-Context").map(String::from))
        }
        // The read is rejected. The addition will get an error that tells the caller more.
        Ok(_) => Ok(None),
        // The addition may need fewer replicas than the read.
        Err(error) if error.problem_name() == Some("quorum-unavailable") => Ok(None),
        Err(error) => Err(error),
    }
}
