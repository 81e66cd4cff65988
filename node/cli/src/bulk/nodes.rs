//! The client of a load or a restore, which spreads its requests over all endpoints.

use std::cell::Cell;
use std::time::Duration;

use http::Method;
use rondo_client::{Answer, Client, Endpoint, Error, Request};
use serde_json::Value;

use crate::arguments::BulkWrite;
use crate::connection::client::connect;
use crate::terminal::failure::Failure;

/// Timeout of one attempt. A line of a batch can need a read and a write, with 5 s for each.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);

/// A client that retries failed requests, together with the command's options for writing.
pub(super) struct BulkClient<'a> {
    pub(super) client: Client,
    pub(super) options: &'a BulkWrite,

    /// The endpoint for the next request, modulo the number of endpoints.
    next_endpoint: Cell<usize>,
}

impl<'a> BulkClient<'a> {
    pub(super) fn new(endpoints: &[Endpoint], options: &'a BulkWrite) -> Result<Self, Failure> {
        let client = connect(endpoints)?.retrying_for(options.retry_for).with_attempt_timeout(ATTEMPT_TIMEOUT);
        Ok(Self { client, options, next_endpoint: Cell::new(0) })
    }

    /// The number of retries so far.
    pub(super) fn retries(&self) -> u64 {
        self.client.retries()
    }

    /// Returns a client that prefers the next endpoint, round-robin.
    fn next_client(&self) -> Client {
        let endpoint = self.next_endpoint.get();
        self.next_endpoint.set(endpoint.wrapping_add(1));
        self.client.via(endpoint)
    }

    /// Sends a request that is safe to retry. Returns the first response that needs no retry, whatever its status.
    pub(super) async fn send(&self, request: &Request) -> Result<Answer, Failure> {
        self.next_client().send(request).await.map_err(failure_after_retries)
    }

    /// Sends a JSON body, and fails unless the response is a success.
    pub(super) async fn send_json(&self, method: Method, path: &str, body: Value) -> Result<(), Failure> {
        let request = Request::new(method, path).header("Content-Type", "application/json").body(body.to_string());
        self.send(&request).await?.successful()?;
        Ok(())
    }
}

/// Converts the error with which the client has stopped retrying a request.
pub(super) fn failure_after_retries(error: Error) -> Failure {
    let is_transient = error.may_pass();
    if is_transient {
        return Failure::Unavailable(format!("gave up; last error: {error}"));
    }

    error.into()
}
