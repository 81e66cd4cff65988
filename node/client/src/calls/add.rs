//! An addition that counts at most once (K2).
//!
//! A key remembers the `Idempotency-Key` of only its last writes, so on a busy key a blind repetition can count again. The
//! client therefore reads the key first, and gives that context with each repetition. A node then refuses one whose first
//! attempt it may have forgotten. The read also finds a frozen node before that has the addition, which it could carry out
//! at any later time.

use http::Method;

use super::keys::is_absence;
use super::keys::kinds::Add;
use super::operation::Operation;
use crate::{Attempts, Call, Error, ErrorKind, Request, Result};

/// How many repetitions the nodes may leave open. They do not say whether that is because they have forgotten.
const UNDECIDED_MAX: usize = 5;

impl Call<Add> {
    pub(super) async fn add_once(self) -> Result<i64> {
        let operation = self.operation?;
        let first = operation.without_value();
        let (mut attempts, mut seen, mut undecided) = (Attempts::new(&self.client, &first), None, 0);
        // A further read could use up what a rate limit allows, each time.
        let mut is_limited = false;
        loop {
            if !attempts.maybe_applied() && !is_limited {
                match read(&mut attempts, &operation).await {
                    Ok(context) => seen = context,
                    Err(error) => {
                        attempts.failed(error).await?;
                        continue;
                    }
                }
            }
            let request = first.clone().query("repeats", seen.as_deref().filter(|_| attempts.maybe_applied()));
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

/// Returns the key's context. Without one, the addition is still made, but not repeated: it may need fewer owners.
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
