//! The state that the handlers use: the service, the admission limits and the counters.
//!
//! A node serves HTTP on several worker threads. It creates one [`SharedHttpState`] at startup, and each worker wraps
//! that in an [`HttpState`] of its own, which the router passes to every handler.
//!
//! Most fields protect the node from overload. A `Backlog` is not a queue: it counts the admitted requests of one kind
//! that are still running, and refuses a new one that would probably miss its timeout. Reads, writes, transactions and
//! listings each have one.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rondo_api::reports::RequestCounts;
use rondo_config::{HttpLimits, Settings};
use rondo_coordinator::Bucket;
use rondo_metrics::Metrics;
use rondo_ring::View;
use rondo_server::{MemoryBudget, Readiness, Service, panics};
use rondo_storage::versions::ContextTokens;
use tokio::sync::Notify;
use tower_http::cors::CorsLayer;

use crate::admission::backlog::Backlog;
use crate::admission::catch_ups::CatchUps;
use crate::admission::in_flight::Limits;
use crate::admission::refusal_pace::RefusalPace;
use crate::admission::spare_room::SpareRoom;
use crate::auth::access::Client;
use crate::auth::cross_origin;
use crate::problem::{Kind, Problem};
use crate::routes::admin::log::Log;
use crate::telemetry::metrics::{HttpCounters, Shard};
use crate::telemetry::request_id::RequestIds;
use crate::telemetry::slow::SlowLog;

/// State that all workers share.
pub struct SharedHttpState {
    /// The configured limits, such as the largest value. They are only settings, and count nothing.
    pub(crate) limits: Arc<HttpLimits>,
    metrics: Arc<Metrics>,
    pub(crate) counters: Arc<HttpCounters>,
    /// Counts the requests and the body bytes that are in flight, and enforces their limits.
    pub(crate) in_flight: Arc<Limits>,
    /// The memory that listings, batches, transactions and large siblings reserve before they start.
    pub(crate) budget: Arc<MemoryBudget>,
    /// The writes that wait for the coordinator.
    pub(crate) writes: Arc<Backlog>,
    /// Transactions have a backlog of their own, because they also wait for each other.
    pub(crate) transactions: Arc<Backlog>,
    pub(crate) listings: Arc<Backlog>,
    /// Limits how many operations batches may run at once beyond their usual concurrency.
    pub(crate) spare_room: SpareRoom,
    /// Limits the watchers that are catching up on earlier changes.
    pub(crate) catch_ups: Arc<CatchUps>,
    /// Adds the CORS headers for web pages from `cors_origins`.
    pub(crate) cross_origin: Option<CorsLayer>,
    pub(crate) cors_origins: Vec<String>,
    /// The names that a request may have in `Host`. This stops a foreign web page that points its own DNS name at the
    /// node (DNS rebinding). Empty if clients need access tokens, because such a page has no token.
    pub(crate) allowed_hosts: Vec<String>,
    /// Whether `/metrics` needs no access token.
    pub(crate) public_metrics: bool,
    /// Logs the requests that take too long.
    pub(crate) slow: SlowLog,
    /// The process's log, through which operators read its last lines and change its level.
    pub(crate) log: Log,
    /// Notified repeatedly while the node is not ready, so that idle client connections close.
    pub(crate) not_ready: Notify,
}

impl SharedHttpState {
    /// Creates the state and registers its metrics. Does not validate the limits.
    pub fn new(settings: &Settings, log: Log, metrics: Arc<Metrics>) -> Arc<Self> {
        let limits = settings.limits.clone();

        let counters = HttpCounters::register(&metrics);
        metrics.register_total("panics", "Internal errors that ended a request or a backup", panics::contained_total);

        let in_flight = Limits::new(limits.requests_in_flight, limits.body_bytes_in_flight);
        register_in_flight_gauges(&metrics, &in_flight);

        let budget = MemoryBudget::new(limits.body_bytes_in_flight as usize);
        register_budget_gauge(&metrics, budget.clone());

        let cross_origin = cross_origin::allowing(&settings.cors_origins);
        let slow = SlowLog::new(settings.log.slow());

        Arc::new(Self {
            catch_ups: CatchUps::new(limits.body_bytes_in_flight),
            limits: Arc::new(limits),
            metrics,
            counters,
            in_flight,
            budget,
            writes: Backlog::of_writes(settings.engine.queue_bytes),
            // `of_objects` is the kind of backlog that reads use too. Unlike `of_writes`, it has no limit in bytes.
            transactions: Backlog::of_objects(),
            listings: Backlog::of_listings(),
            spare_room: SpareRoom::new(settings),
            cross_origin,
            cors_origins: settings.cors_origins.clone(),
            allowed_hosts: if settings.requires_tokens() { Vec::new() } else { settings.allowed_hosts.clone() },
            public_metrics: settings.public_metrics,
            slow,
            log,
            not_ready: Notify::new(),
        })
    }

    /// The latency histogram of requests on single objects: the upper bounds of its buckets, and their counts. The last
    /// bucket has no bound.
    pub fn latencies(&self) -> (Vec<Duration>, Vec<u64>) {
        self.counters.single_object_latencies()
    }

    /// Counts the requests on single objects and the batch lines since the node started.
    pub fn requests(&self) -> RequestCounts {
        self.counters.requests()
    }
}

fn register_in_flight_gauges(metrics: &Metrics, limits: &Arc<Limits>) {
    let for_requests = limits.clone();
    let requests = move || for_requests.in_flight.requests.load(Ordering::Relaxed) as f64;
    metrics.register_gauge("http_requests_in_flight", "Object requests in flight", None, requests);

    let for_bytes = limits.clone();
    let bytes = move || for_bytes.in_flight.upload_bytes.load(Ordering::Relaxed) as f64;
    let unit = Some(prometheus_client::registry::Unit::Bytes);
    metrics.register_gauge("http_uploads_in_flight", "Bytes of uploads and large responses in flight", unit, bytes);
}

fn register_budget_gauge(metrics: &Metrics, budget: Arc<MemoryBudget>) {
    metrics.register_gauge(
        "http_memory_reserved",
        "Memory that listings, batches, transactions and large siblings have reserved",
        Some(prometheus_client::registry::Unit::Bytes),
        move || budget.reserved() as f64,
    );
}

/// The state of one worker thread.
pub(crate) struct HttpState {
    /// The node behind the HTTP layer, which runs reads and writes and knows the cluster.
    service: Arc<Service>,
    pub(crate) shared: Arc<SharedHttpState>,
    /// The reads that wait for the coordinator. Each worker has its own backlog, so that reads share no lock.
    pub(crate) reads: Arc<Backlog>,
    /// Spaces out in time the responses with which this worker refuses requests.
    pub(crate) refusals: RefusalPace,
    /// This worker's part of `shared.counters`.
    pub(crate) shard: Arc<Shard>,
    /// Makes the ids of requests and of writes.
    ids: RequestIds,
}

impl HttpState {
    pub(crate) fn new(service: Arc<Service>, shared: Arc<SharedHttpState>) -> Self {
        let ids = RequestIds::new(rondo_host::random());
        let shard = shared.counters.shard();
        Self { service, shared, shard, reads: Backlog::of_objects(), refusals: RefusalPace::new(), ids }
    }

    pub(crate) fn service(&self) -> &Service {
        &self.service
    }

    pub(crate) fn limits(&self) -> &Arc<HttpLimits> {
        &self.shared.limits
    }

    /// The largest value that this client can store in this bucket, in bytes. The node, the bucket and the access token
    /// can each set a limit, and the lowest applies.
    pub(crate) fn value_bytes_max(&self, bucket: &Bucket, client: &Client) -> usize {
        let node_limit = self.limits().value_bytes;
        let bucket_limit = bucket.limits.value_bytes;
        let token_limit = client.sender().and_then(|sender| sender.grant.limits.value_bytes);

        let optional_limits = [bucket_limit, token_limit].into_iter().flatten().map(NonZeroU64::get);
        optional_limits.fold(node_limit, u64::min) as usize
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }

    pub(crate) fn counters(&self) -> &Arc<HttpCounters> {
        &self.shared.counters
    }

    pub(crate) fn ids(&self) -> &RequestIds {
        &self.ids
    }

    /// The membership view, or a 503 until the cluster is formed.
    pub(crate) fn view(&self) -> Result<Arc<View>, Problem> {
        self.service.view().ok_or_else(|| self.not_ready())
    }

    /// Encodes and decodes `Rondo-Context`, and has nothing to do with access tokens. Returns a 503 until the cluster
    /// is formed.
    pub(crate) fn tokens(&self) -> Result<Arc<ContextTokens>, Problem> {
        self.service.tokens().ok_or_else(|| self.not_ready())
    }

    /// A 503 that says why the node is not ready.
    pub(crate) fn not_ready(&self) -> Problem {
        let waits_for = match self.service.readiness() {
            Readiness::Waiting(what) => format!("waiting for {what}"),
            Readiness::Draining => "the node is shutting down".into(),
            // The service names no reason, but the caller lacks something that comes with the cluster, such as the
            // view.
            Readiness::Ready => "the cluster is bootstrapping".into(),
        };
        Problem::new(Kind::NotReady, waits_for)
    }
}
