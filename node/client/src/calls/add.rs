//! An addition that counts at most once (K2).
//!
//! From cluster version 8 on, nodes keep receipts, and refuse a retry whose first attempt they may have forgotten. An
//! addition asks for that version, and is then repeated like any other write.
//!
//! A cluster below it refuses that request. The client then reads the key first, and gives that context with each
//! retry, so that a node can tell what it may have forgotten.

use std::time::{Duration, Instant};

use http::Method;

use super::keys::is_absence;
use super::keys::kinds::Add;
use super::operation::Operation;
use crate::{Attempts, Call, Client, Error, ErrorKind, Request, Result};

/// How many retries the nodes may leave open. They do not say whether that is because they have forgotten.
const UNDECIDED_MAX: usize = 5;

pub(super) const MIN_VERSION: &str = "Rondo-Min-Version";
/// After a refusal of that header, the client does without receipts for this long.
const WITHOUT_RECEIPTS_FOR: Duration = Duration::from_secs(60);

impl Client {
    /// The request in a form that only a cluster with receipts carries out. `None` if that was refused a short time ago.
    pub(super) fn with_receipts(&self, request: &Request) -> Option<Request> {
        let may_have_them = self.shared.lacked_receipts.lock().is_none_or(|at| at.elapsed() > WITHOUT_RECEIPTS_FOR);
        may_have_them.then(|| request.clone().header(MIN_VERSION, "8"))
    }

    /// Whether the error is the refusal of such a request. The client then remembers it.
    pub(super) fn refuses_receipts(&self, error: &Error) -> bool {
        let is_refused = refuses_min_version(error);
        if is_refused {
            *self.shared.lacked_receipts.lock() = Some(Instant::now());
        }
        is_refused
    }
}

/// Whether the cluster has a lower version than the request has asked for.
pub(super) fn refuses_min_version(error: &Error) -> bool {
    error.problem().is_some_and(|problem| problem.parameter.as_deref() == Some(MIN_VERSION))
}

impl Call<Add> {
    /// Changes nothing and fails with [`ErrorKind::ConditionFailed`] if the sum would be lower. The bucket must be linearizable.
    pub fn min(self, lowest: i64) -> Self {
        self.set(|operation| operation.min = Some(lowest))
    }

    /// The same if the sum would be higher.
    pub fn max(self, highest: i64) -> Self {
        self.set(|operation| operation.max = Some(highest))
    }

    pub(super) async fn add_once(self) -> Result<i64> {
        let operation = self.operation?;
        let request = operation.without_value();
        let mut attempts = Attempts::new(&self.client, &request);
        if let Some(request) = self.client.with_receipts(&request).map(Request::overlapping) {
            match attempts.succeed(&request).await {
                Err(error) if self.client.refuses_receipts(&error) => {}
                answer => return answer?.json().map_err(|error| attempts.last(error, &request)),
            }
        }
        Self::add_after_read(attempts, &operation).await
    }

    /// Earlier attempts have asked for receipts. If an upgrade lets one of them pass after all, it has the same
    /// `Idempotency-Key` as the following ones.
    async fn add_after_read(mut attempts: Attempts, operation: &Operation) -> Result<i64> {
        let (first, mut seen, mut undecided, mut is_sent) = (operation.without_value(), None, 0, false);
        // A further read could use up what a rate limit allows, each time.
        let mut is_limited = false;
        loop {
            if !(is_sent && attempts.maybe_applied() || is_limited) {
                match read(&mut attempts, operation).await {
                    Ok(context) => seen = context,
                    Err(error) => {
                        attempts.failed(error).await?;
                        continue;
                    }
                }
            }
            let request =
                first.clone().query("repeats", seen.as_deref().filter(|_| is_sent && attempts.maybe_applied()));
            is_sent = true;
            let error = match attempts.attempt(&request).await.and_then(|answer| answer.successful()?.json()) {
                Ok(sum) => return Ok(sum),
                Err(error) => attempts.last(error, &request),
            };
            is_limited = error.name() == Some("rate-limited");
            undecided +=
                usize::from(error.problem().is_some_and(|problem| problem.outcome.as_deref() == Some("unknown")));
            let is_stuck = seen.is_none() || undecided > UNDECIDED_MAX;
            // A node of an earlier release refuses `repeats`.
            let is_too_old = error.problem().is_some_and(|problem| problem.parameter.as_deref() == Some("repeats"));
            if error.maybe_applied() && (is_stuck && error.may_pass() || is_too_old) {
                return Err(error.with_kind(ErrorKind::Unavailable));
            }
            attempts.failed(error).await?;
        }
    }
}

/// Returns the key's context. Without one, the addition is still made, but not repeated: it may need fewer replicas.
async fn read(attempts: &mut Attempts, operation: &Operation) -> Result<Option<String>, Error> {
    let request = Request::object(Method::GET, &operation.bucket, &operation.key);
    match attempts.attempt(&request.query("field", operation.field.as_deref())).await {
        Ok(answer) if answer.status.is_success() || is_absence(&answer.error()) => {
            Ok(answer.header("Rondo-Context").map(String::from))
        }
        // The addition gets the error that says more.
        Ok(_) => Ok(None),
        Err(error) if error.name() == Some("quorum-unavailable") => Ok(None),
        Err(error) => Err(error),
    }
}
