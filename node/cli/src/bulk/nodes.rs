//! The client of a load or a restore, which uses all endpoints in turn.

use std::cell::Cell;
use std::time::Duration;

use http::Method;
use rondo_client::{Answer, Client, Endpoint, Error, Request};
use serde_json::Value;

use crate::arguments::BulkWrite;
use crate::connection::client::connect;
use crate::terminal::failure::Failure;

/// Time limit for a response. A line of a batch can be a read and a write, with 5 s for each.
const PATIENCE: Duration = Duration::from_secs(15);

pub(super) struct Nodes<'a> {
    pub(super) client: Client,
    pub(super) options: &'a BulkWrite,
    turn: Cell<usize>,
}

impl<'a> Nodes<'a> {
    pub(super) fn new(endpoints: &[Endpoint], options: &'a BulkWrite) -> Result<Self, Failure> {
        let client = connect(endpoints)?.retrying_for(options.retry_for).with_attempt_timeout(PATIENCE);
        Ok(Self { client, options, turn: Cell::new(0) })
    }

    pub(super) fn retries(&self) -> u64 {
        self.client.retries()
    }

    /// The client for the next request.
    pub(super) fn next(&self) -> Client {
        self.client.via(self.turn.replace(self.turn.get().wrapping_add(1)))
    }

    /// Returns the first final answer, with any status. It must be safe to repeat the request.
    pub(super) async fn send(&self, request: &Request) -> Result<Answer, Failure> {
        self.next().send(request).await.map_err(given_up)
    }

    pub(super) async fn send_json(&self, method: Method, path: &str, body: Value) -> Result<(), Failure> {
        let request = Request::new(method, path).header("Content-Type", "application/json");
        Ok(self.send(&request.body(body.to_string())).await?.successful().map(drop)?)
    }
}

pub(super) fn given_up(error: Error) -> Failure {
    if error.may_pass() { Failure::Unavailable(format!("gave up; last error: {error}")) } else { error.into() }
}
