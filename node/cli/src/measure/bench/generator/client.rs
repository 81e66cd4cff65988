//! A client of the load generator, which sends one request at a time and records each result.
//!
//! There is one client for each of `--connections`. It normally sends all its requests to one node. With `--route`, it
//! has a connection to every member, and sends each request to the first replica of its key.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::SmallRng;
use rondo_client::Endpoint;

use super::{NextRequest, RunPlan, SharedRun, Target};
use crate::measure::bench::connection::{Connection, NoResponse, ReadResponse};
use crate::measure::bench::requests::{RequestWriter, Workload};
use crate::measure::bench::tally::{FinishedRequest, Tally};

/// The pause after a failure to connect, so that a dead node does not take CPU time from the others.
const RECONNECT_PAUSE: Duration = Duration::from_millis(10);

/// The pause before a retry. A node with a short failure is back by then, or known to be down.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// How often the constant parts of the requests are built again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Client {
    /// The plan of the run, and the state that all clients share, such as the next request's number.
    shared: Arc<SharedRun>,

    /// With `--route`, a link to each member, in the order of `routes.targets`. Otherwise, a single link.
    links: Vec<NodeLink>,

    random: SmallRng,

    /// The results of all clients on this thread.
    tally: Rc<RefCell<Tally>>,
}

impl Client {
    /// Creates the client with this number. The number decides its node and its random choices.
    pub(super) fn new(shared: Arc<SharedRun>, number: usize, tally: Rc<RefCell<Tally>>) -> Self {
        let plan = &shared.plan;
        let targets = match &plan.workload.routes {
            Some(routes) => &routes.targets[..],
            None => std::slice::from_ref(&plan.targets[number % plan.targets.len()]),
        };
        let links = targets.iter().map(|target| NodeLink::new(target, plan)).collect();
        let random = SmallRng::seed_from_u64(plan.seed.wrapping_add(number as u64));

        Self { shared, links, random, tally }
    }

    /// Opens the connections before the run starts.
    pub(super) async fn connect(&mut self) {
        for link in &mut self.links {
            // If this fails, the first request tries again, and counts the failure if it persists.
            let _ = link.connection.open().await;
        }
    }

    /// Sends requests until the end of the run, which started at `begin`.
    pub(super) async fn run(mut self, begin: Instant) {
        // All requests reuse these buffers.
        let mut key = Vec::new();
        let mut request = Vec::new();

        while let Some(NextRequest { number, due }) = self.shared.next_request(begin).await {
            let link = self.pick_key(number, &mut key);

            // A series supplies idempotency keys to one write at a time, so the client holds it until the response.
            let workload = &self.shared.plan.workload;
            let mut series = workload.has_idempotency_keys.then(|| self.shared.idle_series.take(&key));
            let writer = &self.links[link].writer;
            let operation = writer.write(workload, &key, series.as_mut(), &mut self.random, &mut request);

            // With `--rate`, each request is due at a fixed time. Its latency counts from then, and so includes the
            // *lag*: the time that it has waited for a free client.
            let started = Instant::now();
            let due = due.unwrap_or(started);
            let result = self.send_with_retries(link, &request).await;
            let ended = Instant::now();

            if let Some(series) = series {
                self.shared.idle_series.give_back(&key, series);
            }
            self.links[link].refresh(&self.shared.plan.workload, ended);

            let finished = FinishedRequest {
                operation,
                sent_bytes: request.len(),
                result,
                latency: ended - due,
                lag: started - due,
                in_time: self.shared.is_in_time(ended - begin),
            };
            self.record(link, finished);

            if result == Err(NoResponse::Connect) {
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
        }
    }

    /// Puts the key of the request with this number into `key`. Returns the index of the link for that key.
    fn pick_key(&mut self, request_number: u64, key: &mut Vec<u8>) -> usize {
        let workload = &self.shared.plan.workload;

        let key_number = workload.keys.pick(request_number, &mut self.random);
        key.clear();
        workload.keys.write(key_number, key);

        match &workload.routes {
            Some(routes) => routes.target_of(&workload.bucket, key),
            None => 0,
        }
    }

    /// Sends a request. If the node is silent, busy or unavailable, retries it while the run has retries left.
    async fn send_with_retries(&mut self, link: usize, request: &[u8]) -> Result<ReadResponse, NoResponse> {
        loop {
            let result = self.links[link].connection.exchange(request).await;

            let is_final = result.is_ok_and(|response| !matches!(response.status, 429 | 503));
            if is_final || !self.shared.take_retry() {
                return result;
            }

            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    fn record(&mut self, link: usize, request: FinishedRequest) {
        self.shared.finished_requests.fetch_add(1, Ordering::Relaxed);

        let mut tally = self.tally.borrow_mut();
        tally.record(request);

        // Keep the text of the first unexpected response for the command's error message.
        if let Ok(response) = request.result
            && tally.first_unexpected.is_none()
            && !self.shared.plan.expected.includes(request.operation, response.status)
        {
            let operation = request.operation.name();
            let body = self.links[link].connection.excerpt();
            tally.first_unexpected = Some(format!("{operation} returned {}: {body}", response.status));
        }
    }
}

/// A connection to one node, with the *writer* that encodes HTTP requests for that node.
struct NodeLink {
    endpoint: Endpoint,
    writer: RequestWriter,
    writer_built_at: Instant,
    connection: Connection,
}

impl NodeLink {
    fn new(target: &Target, plan: &RunPlan) -> Self {
        Self {
            endpoint: target.endpoint.clone(),
            writer: RequestWriter::new(&plan.workload, &target.endpoint),
            writer_built_at: Instant::now(),
            connection: Connection::new(&target.endpoint, target.address, plan.timeout),
        }
    }

    /// Builds the writer again from time to time. It contains the access token, whose file may have been replaced.
    fn refresh(&mut self, workload: &Workload, now: Instant) {
        if now - self.writer_built_at >= REFRESH_INTERVAL {
            self.writer = RequestWriter::new(workload, &self.endpoint);
            self.writer_built_at = now;
        }
    }
}
