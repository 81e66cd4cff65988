//! Sends the requests of a load or a restore over all endpoints in turn, several at a time.

use std::cell::Cell;
use std::collections::HashMap;
use std::future::ready;
use std::time::Duration;

use futures_util::future::OptionFuture;
use futures_util::{Stream, StreamExt, TryStreamExt};
use http::Method;
use rondo_client::{Answer, Client, Endpoint, Error, Request};
use serde_json::Value;
use tokio::sync::{Semaphore, oneshot};

use crate::arguments::BulkWrite;
use crate::connection::client::connect;
use crate::terminal::failure::Failure;

/// Time limit for a response. A line of a batch can be a read and a write, with 5 s for each.
const PATIENCE: Duration = Duration::from_secs(15);
/// Maximum size of the values in flight, at any concurrency.
const IN_FLIGHT_BYTES_MAX: u64 = 32 << 20;

/// Something to write.
pub(super) struct Job<T> {
    pub(super) content: T,
    pub(super) bytes: u64,
    /// A hash of its key, if that can occur again. Two writes of a key at a time would become siblings.
    pub(super) lane: Option<u16>,
}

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

    /// Writes the jobs, and those of one lane in their order. A write that fails ends all others. If the jobs themselves
    /// fail, those before are still written.
    pub(super) async fn write_all<T>(
        &self,
        jobs: impl Stream<Item = Result<Job<T>, Failure>>,
        write: impl AsyncFn(T) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (memory, write) = (&Semaphore::new(IN_FLIGHT_BYTES_MAX as usize), &write);
        let (mut last_of_lane, mut read) = (HashMap::new(), Ok(()));
        jobs.scan((), |(), job| ready(job.map_err(|failure| read = Err(failure)).ok()))
            .then(|job| async move { Ok((memory.acquire_many(job.bytes.min(IN_FLIGHT_BYTES_MAX) as u32).await, job)) })
            .try_for_each_concurrent(usize::from(self.options.concurrency), |(permit, job)| {
                let (running, end) = oneshot::channel::<()>();
                let earlier = job.lane.and_then(|lane| last_of_lane.insert(lane, end));
                async move {
                    OptionFuture::from(earlier).await;
                    write(job.content).await.map(|()| drop((permit, running)))
                }
            })
            .await?;
        read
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
    if error.may_pass() { Failure::Unavailable(format!("given up; last error: {error}")) } else { error.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the order in which jobs with these lanes and sizes end. Earlier ones take longer, and a failure follows them.
    async fn ends(jobs: &[(u16, u64)]) -> Vec<usize> {
        let options = BulkWrite { w: None, concurrency: 8, retry_for: Duration::ZERO };
        let (nodes, ended) =
            (Nodes::new(&["127.0.0.1:1".parse().unwrap()], &options).unwrap(), std::cell::RefCell::new(Vec::new()));
        let jobs =
            jobs.iter().enumerate().map(|(content, &(lane, bytes))| Ok(Job { content, bytes, lane: Some(lane) }));
        let write = async |number| {
            for _ in 10 * number..40 {
                tokio::task::yield_now().await;
            }
            ended.borrow_mut().push(number);
            Ok(())
        };
        let result = nodes.write_all(futures_util::stream::iter(jobs.chain([Err(Failure::Degraded)])), write).await;
        assert!(matches!(result, Err(Failure::Degraded)));
        ended.into_inner()
    }

    #[tokio::test]
    async fn a_job_waits_only_for_its_lane_and_for_memory() {
        assert_eq!(ends(&[(7, 1), (7, 1), (7, 1), (8, 1)]).await, [3, 0, 1, 2]);
        assert_eq!(ends(&[(7, u64::MAX), (8, 1), (9, 1)]).await, [0, 2, 1]);
    }
}
