//! Requests that ask each endpoint once, for routes that know no `Idempotency-Key` and for callers that want the first answer.

use http::StatusCode;
use tokio::time::sleep;

use crate::attempts::{Pauses, random_name};
use crate::error::Reach;
use crate::http::transport::Reading;
use crate::{Answer, Client, Error, Lines, Request, Result};

/// How often a stream is asked for again while its node is too busy to begin, and the longest wait for that.
const BUSY_REPEATS_MAX: usize = 5;
const BUSY_WAIT_MAX: std::time::Duration = std::time::Duration::from_secs(5);

impl Client {
    /// Returns the response of the first endpoint that serves, with any status. An endpoint is passed over only if it
    /// has certainly changed nothing, or has left a PUT, PATCH or DELETE of a key without an answer. After that, only a
    /// success is a result. The attempt timeout is the only limit.
    pub async fn send_once(&self, request: &Request) -> Result<Answer> {
        Ok(self.first_that_serves(request, Reading::Whole).await?.0)
    }

    /// The same for a stream, which must be a success. It waits some seconds for a node that is too busy to begin.
    pub async fn open_once(&self, request: &Request) -> Result<Lines> {
        let (mut pauses, mut repeats) = (Pauses::default(), 0..BUSY_REPEATS_MAX);
        loop {
            let (answer, lines) = self.first_that_serves(request, Reading::Lines).await?;
            if answer.status != StatusCode::TOO_MANY_REQUESTS || repeats.next().is_none() {
                return answer.successful().map(|_| lines);
            }
            sleep(answer.error().0.retry_after.min(BUSY_WAIT_MAX) + pauses.next()).await;
        }
    }

    async fn first_that_serves(&self, request: &Request, reading: Reading) -> Result<(Answer, Lines)> {
        let (mut failures, mut not_ready, mut in_doubt) = (Vec::new(), None, None);
        let key = request.sets_key.then(random_name).transpose()?;
        // That of a probe is an answer.
        let is_not_ready = |answer: &Answer| {
            answer.status == StatusCode::SERVICE_UNAVAILABLE
                && request.path.starts_with("/v1/")
                && answer.error().name() == Some("not-ready")
        };
        for endpoint in self.ranking().into_iter().map(|index| &self.shared.endpoints[index]) {
            let authorization = self.authorization(endpoint)?;
            let headers = [("Authorization", authorization.as_deref()), ("Idempotency-Key", key.as_deref())];
            let result =
                self.shared.transport.exchange(endpoint, request, &headers, self.patience.silence, reading).await;
            match result.map_err(|error| error.of_request(request.is_write)) {
                Ok(response) if is_not_ready(&response.0) => not_ready = Some(response),
                Ok(response) if response.0.status.is_success() => return Ok(response),
                Ok(response) => return in_doubt.map_or(Ok(response), Err),
                Err(error) if !error.may_pass() => return Err(in_doubt.unwrap_or(error)),
                Err(error) if error.maybe_applied() && request.sets_key => in_doubt = Some(error.at(endpoint)),
                Err(error) if error.maybe_applied() => return Err(error.at(endpoint)),
                Err(error) => failures.push(error.at(endpoint).to_string()),
            }
        }
        if let Some(error) = in_doubt {
            return Err(error);
        }
        not_ready.ok_or_else(|| Error::unanswered(Reach::NotConnected, failures.join("\n")))
    }
}
