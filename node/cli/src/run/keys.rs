//! Requests on single keys that survive a node.

use std::cell::Cell;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::client::{Answer, CallError, Connection, Endpoint, Request};
use crate::failure::Failure;
use crate::object::name::ObjectName;
use crate::problem::refusal;

/// Time for a request with all its attempts.
pub(crate) const PATIENCE: Duration = Duration::from_secs(15);
/// Time for one attempt: a node's own deadline, and a second.
const ATTEMPT: Duration = Duration::from_secs(6);

/// The nodes of a cluster. Requests go to one until it fails.
#[derive(Debug)]
pub(crate) struct Keys<'a> {
    endpoints: &'a [Endpoint],
    current: Cell<usize>,
}

/// What a key has.
#[derive(Debug)]
pub(crate) enum Entry {
    None,
    One(Answer),
    Several(usize),
}

/// A random pause that grows with the failures, up to a second.
pub(crate) fn backoff(failures: usize) -> Duration {
    let longest_ms = 16 << failures.min(6);
    Duration::from_millis(longest_ms / 2 + getrandom::u64().unwrap_or(0) % (longest_ms / 2))
}

impl<'a> Keys<'a> {
    pub(crate) fn new(endpoints: &'a [Endpoint]) -> Self {
        Self { endpoints, current: Cell::new(0) }
    }

    pub(crate) async fn read(&self, name: ObjectName<'_>) -> Result<Entry, Failure> {
        let answer = self.send(Request::object(Method::GET, name.bucket, name.key), PATIENCE).await?;
        match (answer.status, answer.header("Rondo-Context")) {
            (StatusCode::OK, Some(_)) => Ok(Entry::One(answer)),
            (StatusCode::NOT_FOUND, Some(_)) => Ok(Entry::None),
            (StatusCode::CONFLICT, Some(_)) => {
                Ok(Entry::Several(answer.header("Rondo-Siblings").and_then(|count| count.parse().ok()).unwrap_or(2)))
            }
            (status, None) if status.is_success() => Err(Failure::Unavailable("the response is not from Rondo".into())),
            _ => Err(refusal(&answer)),
        }
    }

    /// Repeats a request until a node decides on it. All attempts of a write have the same `Idempotency-Key`.
    pub(crate) async fn send(&self, request: Request, within: Duration) -> Result<Answer, Failure> {
        Ok(self.attempts(request, within).await?.0)
    }

    /// As [`Self::send`]. Also returns whether an earlier attempt may have been carried out.
    pub(crate) async fn attempts(&self, mut request: Request, within: Duration) -> Result<(Answer, bool), Failure> {
        let is_write = request.method != Method::GET;
        if is_write {
            let random = getrandom::u64().map_err(|e| Failure::Failed(format!("cannot get random bytes: {e}")))?;
            request = request.header("Idempotency-Key", format!("{random:x}"));
        }
        let (deadline, count) = (Instant::now() + within, self.endpoints.len());
        let (mut failures, mut maybe_applied, mut was_reached) = (0, false, false);
        loop {
            let endpoint = &self.endpoints[self.current.get()];
            // A node that hangs must leave time for another one.
            let patience = ATTEMPT.min(within / count.min(3) as u32);
            let mut connection = Connection::new(endpoint.clone());
            let sent = timeout(patience, connection.send(&request, ATTEMPT)).await;
            let (why, asked_s) = match sent
                .unwrap_or(Err(CallError::TimedOut(patience)))
                .map(|it| of_line(&request, it))
            {
                Ok(answer) if !matches!(answer.status.as_u16(), 408 | 429 | 502..=504 | 507) => {
                    return Ok((answer, maybe_applied));
                }
                Ok(answer) => {
                    let is_not_applied =
                        answer.json::<Value>().is_ok_and(|problem| problem["outcome"] == "not-applied");
                    maybe_applied |= is_write && answer.status.is_server_error() && !is_not_applied;
                    was_reached = true;
                    (refusal(&answer).message().to_owned(), answer.header("Retry-After").and_then(|s| s.parse().ok()))
                }
                Err(error @ CallError::Unsendable(_)) => return Err(Failure::Usage(error.to_string())),
                Err(error) => {
                    let was_sent = !matches!(error, CallError::Connect(_));
                    (maybe_applied, was_reached) = (maybe_applied || is_write && was_sent, was_reached || was_sent);
                    (error.to_string(), None)
                }
            };
            self.current.set((self.current.get() + 1) % count);
            failures += 1;
            let after_round = backoff(failures / count) + Duration::from_secs(asked_s.map_or(0, |s: u32| s.into()));
            let pause = if failures % count == 0 { after_round } else { Duration::ZERO };
            if !was_reached && failures == count {
                return Err(Failure::Unreachable(format!("{endpoint}: {why}")));
            }
            if Instant::now() + pause >= deadline {
                let outcome = if maybe_applied { "; the write may have happened" } else { "" };
                return Err(Failure::Unavailable(format!("{endpoint}: {why}{outcome}")));
            }
            sleep(pause).await;
        }
    }
}

/// Turns the response to a batch of one line into the response to that line.
fn of_line(request: &Request, answer: Answer) -> Answer {
    if request.path != "/v1/batch" || answer.status != StatusCode::OK {
        return answer;
    }
    let line: Value = answer.json().unwrap_or_default();
    let status = line["status"].as_u64().and_then(|status| StatusCode::from_u16(status.try_into().ok()?).ok());
    let body = Bytes::from(line.get("error").unwrap_or(&line).to_string());
    Answer { status: status.unwrap_or(StatusCode::BAD_GATEWAY), headers: answer.headers, body }
}
