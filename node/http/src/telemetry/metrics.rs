//! Counts the HTTP server's connections and requests.
//!
//! Each worker thread records its requests in a [`Shard`] of its own, so that counting needs no lock and no shared
//! cache line. [`HttpCounters`] adds up the shards on demand: for the node's activity reports here, and for `/metrics`
//! in [`export`].
//!
//! A request is counted by its [`Operation`], once under its status and once in a bucket of a latency histogram. The
//! lines of batches, each of which is one operation, are counted in the same way, but separately.

mod export;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rondo_api::reports::{BOUNDS_US, RequestCounts};
use rondo_metrics::Metrics;

/// The kind of a request, by which it is counted.
///
/// The order matters. A variant's number is its index in [`OPERATIONS`] and in the tables of counters. The operations
/// on one object come first, up to `Patch`, and then those on many objects, up to `Batch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub(crate) enum Operation {
    Put,
    Get,
    Delete,
    /// A POST to one object. A batch line with the `op` "add" counts as this too.
    Post,
    Patch,
    List,
    DeleteMany,
    /// A request for Terraform's state or its lock.
    Terraform,
    Transaction,
    Batch,
    Bucket,
    Cluster,
    /// A look at the individual replicas of a key: `/v1/local` and `/v1/replicas`.
    Local,
    /// A request of a monitoring system, such as `/livez`, `/readyz` and `/metrics`.
    Probe,
    Other,
}

impl Operation {
    pub(crate) fn name(self) -> &'static str {
        OPERATIONS[self as usize]
    }

    /// Whether the request is about one object. Other requests can take long even when nothing is wrong.
    pub(crate) fn is_of_one_object(self) -> bool {
        self as usize <= Self::Patch as usize
    }

    /// Whether the request is about objects, one or many.
    pub(crate) fn is_of_objects(self) -> bool {
        self as usize <= Self::Batch as usize
    }
}

/// The name of each [`Operation`] in the metrics and the log.
const OPERATIONS: [&str; 15] = [
    "put",
    "get",
    "delete",
    "post",
    "patch",
    "list",
    "delete_many",
    "terraform",
    "transaction",
    "batch",
    "bucket",
    "cluster",
    "local",
    "probe",
    "other",
];

/// The `op` of a line in a batch, and the kind of request that it stands for.
pub(crate) const LINE_OPS: [(&str, Operation); 6] = [
    ("put", Operation::Put),
    ("get", Operation::Get),
    ("delete", Operation::Delete),
    ("add", Operation::Post),
    ("patch", Operation::Patch),
    ("other", Operation::Other),
];

/// Statuses with a counter of their own. Any other status counts as `other`. The list is sorted for binary search.
const STATUSES: [u16; 23] =
    [200, 201, 204, 304, 400, 401, 403, 404, 405, 408, 409, 412, 413, 414, 415, 423, 429, 431, 500, 501, 503, 504, 507];

/// The counters of one worker.
#[derive(Debug, Default)]
pub(crate) struct Shard {
    requests: CounterTable,
    /// The lines of batches. A batch itself is one request, which has the status 200 even if all its lines fail.
    lines: CounterTable,
}

/// The counters of each [`Operation`].
type CounterTable = [OperationCounters; OPERATIONS.len()];

#[derive(Debug, Default)]
struct OperationCounters {
    /// A count for each of [`STATUSES`], and a last one for all other statuses.
    by_status: [AtomicU64; STATUSES.len() + 1],
    /// A count for each upper bound in [`BOUNDS_US`], and a last one for longer requests. They are not cumulative.
    by_latency: [AtomicU64; BOUNDS_US.len() + 1],
    /// The sum of all latencies.
    sum_us: AtomicU64,
}

impl Shard {
    /// Counts an answered request.
    pub(crate) fn record(&self, operation: Operation, status: u16, took: Duration) {
        self.requests[operation as usize].record(status, took);
    }

    /// Counts an answered line of a batch.
    pub(crate) fn record_line(&self, operation: Operation, status: u16, took: Duration) {
        self.lines[operation as usize].record(status, took);
    }

    /// The counters of the requests and batch lines that concern a single object, each with its operation's index.
    fn of_single_objects(&self) -> impl Iterator<Item = (usize, &OperationCounters)> {
        let requests = self.requests[..=Operation::Patch as usize].iter().enumerate();
        let lines = self.lines[..=Operation::Patch as usize].iter().enumerate();
        requests.chain(lines)
    }
}

impl OperationCounters {
    /// The number of failures that are the node's fault and not the request's: the statuses 429 and 5xx.
    fn errors(&self) -> u64 {
        let failed = STATUSES.iter().zip(&self.by_status).filter(|(status, _)| matches!(status, 429 | 500..));
        failed.map(|(_, count)| count.load(Ordering::Relaxed)).sum()
    }

    fn record(&self, status: u16, took: Duration) {
        let status_index = STATUSES.binary_search(&status).unwrap_or(STATUSES.len());
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let latency_index = BOUNDS_US.partition_point(|bound| *bound < took_us);

        self.by_status[status_index].fetch_add(1, Ordering::Relaxed);
        self.by_latency[latency_index].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(took_us, Ordering::Relaxed);
    }

    /// Adds the counts of the latency histogram to `totals`, bucket by bucket.
    fn add_latencies_to(&self, totals: &mut [u64]) {
        for (total, count) in totals.iter_mut().zip(&self.by_latency) {
            *total += count.load(Ordering::Relaxed);
        }
    }
}

/// The counters of the HTTP server, over all workers.
#[derive(Debug, Default)]
pub(crate) struct HttpCounters {
    shards: Mutex<Vec<Arc<Shard>>>,
    /// The connections that are open now.
    connections: AtomicI64,
    connections_total: AtomicU64,
    /// New connections that were refused at the connection limit.
    connections_refused_total: AtomicU64,
    /// Idle connections that were closed to make room for new ones.
    connections_sent_away_total: AtomicU64,
    /// Busy connections that were closed to make room for a client that has far fewer.
    connections_displaced_total: AtomicU64,
    /// Requests that were refused for their head: the request line and the headers.
    heads_refused_total: AtomicU64,
}

impl HttpCounters {
    /// Creates the counters and adds them to the registry.
    pub(crate) fn register(metrics: &Metrics) -> Arc<Self> {
        let counters = Arc::new(Self::default());
        metrics.register(counters.clone());
        counters
    }

    /// Creates the counters for a new worker.
    pub(crate) fn shard(&self) -> Arc<Shard> {
        let shard = Arc::new(Shard::default());
        self.shards.lock().push(shard.clone());
        shard
    }

    /// The latency histogram of the requests and batch lines on single objects: the upper bounds of its buckets, and
    /// their counts. The last bucket has no bound.
    pub(crate) fn single_object_latencies(&self) -> (Vec<Duration>, Vec<u64>) {
        let mut counts = vec![0; BOUNDS_US.len() + 1];
        for shard in self.shards.lock().iter() {
            for (_, counters) in shard.of_single_objects() {
                counters.add_latencies_to(&mut counts);
            }
        }

        let bounds = BOUNDS_US.into_iter().map(Duration::from_micros).collect();
        (bounds, counts)
    }

    /// The reads, writes and errors on single objects since the node started, including those in batches.
    pub(crate) fn requests(&self) -> RequestCounts {
        let mut counts = RequestCounts::default();
        for shard in self.shards.lock().iter() {
            for (operation, counters) in shard.of_single_objects() {
                if operation == Operation::Get as usize {
                    counters.add_latencies_to(&mut counts.reads);
                } else {
                    counters.add_latencies_to(&mut counts.writes);
                }
                counts.errors += counters.errors();
            }

            // A transaction counts as one write.
            let transactions = &shard.requests[Operation::Transaction as usize];
            transactions.add_latencies_to(&mut counts.writes);
            counts.errors += transactions.errors();

            // A batch that is refused as a whole counts as one error.
            counts.errors += shard.requests[Operation::Batch as usize].errors();
        }
        counts
    }

    /// Counts an open connection until the result is dropped.
    pub(crate) fn connected(self: &Arc<Self>) -> OpenConnection {
        self.connections.fetch_add(1, Ordering::Relaxed);
        self.connections_total.fetch_add(1, Ordering::Relaxed);
        OpenConnection(self.clone())
    }

    /// Counts a connection that was refused because the node is at its connection limit.
    pub(crate) fn refused(&self) {
        self.connections_refused_total.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts an idle connection that was closed to make room for a new one.
    pub(crate) fn idle_connection_replaced(&self) {
        self.connections_sent_away_total.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a busy connection that was closed to make room for a client that has far fewer connections.
    pub(crate) fn displaced(&self) {
        self.connections_displaced_total.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a request whose head (its request line and headers) was refused.
    pub(crate) fn head_refused(&self) {
        self.heads_refused_total.fetch_add(1, Ordering::Relaxed);
    }

    /// Adds up one counter over all workers.
    fn sum(&self, read: impl Fn(&Shard) -> &AtomicU64) -> u64 {
        self.shards.lock().iter().map(|shard| read(shard).load(Ordering::Relaxed)).sum()
    }
}

/// Keeps a connection counted as open until it is dropped.
pub(crate) struct OpenConnection(Arc<HttpCounters>);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_by_operation_and_status_over_all_workers() {
        let metrics = Metrics::new();
        let counters = HttpCounters::register(&metrics);
        let (one, other) = (counters.shard(), counters.shard());
        one.record(Operation::Put, 204, Duration::from_micros(300));
        other.record(Operation::Put, 204, Duration::from_secs(2));
        other.record(Operation::Get, 418, Duration::from_secs(100));
        let text = metrics.render(rondo_metrics::Nothing, rondo_metrics::Format::OpenMetrics);
        for line in [
            r#"rondo_http_requests_total{operation="put",status="204"} 2"#,
            r#"rondo_http_requests_total{operation="get",status="other"} 1"#,
            r#"rondo_http_request_duration_seconds_bucket{le="0.0005",operation="put"} 1"#,
            r#"rondo_http_request_duration_seconds_bucket{le="+Inf",operation="put"} 2"#,
            r#"rondo_http_request_duration_seconds_count{operation="get"} 1"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
        assert!(text.ends_with("# EOF\n"));
    }

    #[test]
    fn connections_count_while_they_last() {
        let metrics = Metrics::new();
        let open = HttpCounters::register(&metrics).connected();
        assert!(
            metrics
                .render(rondo_metrics::Nothing, rondo_metrics::Format::OpenMetrics)
                .contains("rondo_http_connections 1")
        );
        drop(open);
        let text = metrics.render(rondo_metrics::Nothing, rondo_metrics::Format::OpenMetrics);
        assert!(text.contains("rondo_http_connections 0") && text.contains("rondo_http_connections_opened_total 1"));
    }

    #[test]
    fn statuses_and_bounds_are_in_order() {
        assert!(STATUSES.is_sorted() && BOUNDS_US.is_sorted());
        assert_eq!(OPERATIONS[Operation::Other as usize], "other");
    }
}
