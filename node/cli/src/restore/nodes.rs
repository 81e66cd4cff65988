//! Sends the requests of a restore over all endpoints, and repeats those that may pass later.

use std::cell::Cell;
use std::time::{Duration, Instant};

use http::Method;
use serde_json::Value;

use crate::arguments::BulkWrite;
use crate::client::{Answer, CallError, Endpoint, Request};
use crate::failure::Failure;
use crate::pool::Pool;
use crate::problem::{describe, successful};

/// Time limit for a response. A line of a batch can be a read and a write, with 5 s for each.
const PATIENCE: Duration = Duration::from_secs(15);
/// Pause before a retry. It doubles each time, up to the maximum.
const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long other nodes are preferred to one that has failed.
const AVOIDED_FOR: Duration = Duration::from_secs(60);

pub(super) struct Nodes<'a> {
    pool: Pool<'a>,
    pub(super) options: &'a BulkWrite,
    /// When each node last failed.
    failed: Vec<Cell<Option<Instant>>>,
    last: Cell<usize>,
    retries: Cell<u64>,
}

/// The attempts at one request.
pub(super) struct Attempts<'a> {
    began: Instant,
    pause: Duration,
    nodes: &'a Nodes<'a>,
}

impl Attempts<'_> {
    /// Pauses before the next attempt. Returns false if there is no time for one.
    pub(super) async fn again(&mut self) -> bool {
        tokio::time::sleep(self.pause).await;
        self.pause = PAUSE_MAX.min(2 * self.pause);
        self.nodes.retries.update(|retries| retries + 1);
        self.began.elapsed() < self.nodes.options.retry_for
    }

    /// Lets the time for attempts begin again.
    pub(super) fn extend(&mut self) {
        self.began = Instant::now();
    }
}

/// Whether a request that got this status may succeed later.
pub(super) fn may_pass(status: u16) -> bool {
    matches!(Failure::of_status(status, String::new()), Failure::Unavailable(_))
}

impl<'a> Nodes<'a> {
    pub(super) fn new(endpoints: &'a [Endpoint], options: &'a BulkWrite) -> Self {
        let failed = vec![Cell::new(None); endpoints.len()];
        Self { pool: Pool::new(endpoints), options, failed, last: Cell::new(0), retries: Cell::new(0) }
    }

    pub(super) fn retries(&self) -> u64 {
        self.retries.get()
    }

    pub(super) fn attempts(&self) -> Attempts<'_> {
        Attempts { began: Instant::now(), pause: PAUSE, nodes: self }
    }

    /// Returns the first final answer, with any status. It must be safe to repeat the request.
    pub(super) async fn send(&self, request: &Request) -> Result<Answer, Failure> {
        let mut attempts = self.attempts();
        loop {
            let node = self.next();
            let why = match self.pool.send(node, request, PATIENCE).await {
                Ok(answer) if may_pass(answer.status.as_u16()) => describe(&answer),
                Ok(answer) => return Ok(answer),
                Err(CallError::Unsendable(why)) => return Err(Failure::Usage(why)),
                Err(error) => {
                    self.failed[node].set(Some(Instant::now()));
                    error.to_string()
                }
            };
            if !attempts.again().await {
                return Err(Failure::Unavailable(format!(
                    "given up; last error: {}: {why}",
                    self.pool.endpoints[node]
                )));
            }
        }
    }

    pub(super) async fn send_json(&self, method: Method, path: &str, body: Value) -> Result<(), Failure> {
        let request = Request::new(method, path).header("Content-Type", "application/json");
        successful(self.send(&request.body(body.to_string())).await?).map(drop)
    }

    /// Takes the nodes in turn. If all have failed lately, it takes the one that did so first.
    fn next(&self) -> usize {
        let in_turn = (1..=self.failed.len()).map(|step| (self.last.get() + step) % self.failed.len());
        let node = in_turn.min_by_key(|node| self.failed[*node].get().filter(|at| at.elapsed() < AVOIDED_FOR));
        self.last.set(node.expect("invariant: there is an endpoint"));
        self.last.get()
    }
}
