//! The metrics of the HTTP server.
//!
//! Each worker has its own counters, so that counting a request needs no lock and no shared cache line.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;
use rondo_api::reports::{BOUNDS_US, RequestCounts};
use rondo_metrics::{Metrics, gauge, total};

use crate::admission::Reason;
use crate::mistake::Mistake;

/// The kind of a request, by which it is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub(crate) enum Operation {
    Put,
    Get,
    Delete,
    Post,
    Patch,
    List,
    DeleteMany,
    Terraform,
    Transaction,
    Batch,
    Bucket,
    Cluster,
    Local,
    Probe,
    Other,
}

impl Operation {
    pub(crate) fn name(self) -> &'static str {
        OPERATIONS[self as usize]
    }

    /// Whether the request is about one object. Others may take long because of what they do.
    pub(crate) fn is_of_one_object(self) -> bool {
        self as usize <= Self::Patch as usize
    }

    /// Whether the request is about objects, one or many.
    pub(crate) fn is_of_objects(self) -> bool {
        self as usize <= Self::Batch as usize
    }
}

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

/// Statuses with a counter of their own. Any other status counts as `other`.
const STATUSES: [u16; 23] =
    [200, 201, 204, 304, 400, 401, 403, 404, 405, 408, 409, 412, 413, 414, 415, 423, 429, 431, 500, 501, 503, 504, 507];

/// The counters of one worker.
#[derive(Debug, Default)]
pub(crate) struct Shard {
    requests: Table,
    /// The lines of batches. Their batch is one request, which has the status 200 even if all of them fail.
    lines: Table,
}

type Table = [OperationCounters; OPERATIONS.len()];

/// How a table appears among the metrics.
struct Series {
    table: fn(&Shard) -> &Table,
    /// The name and the help text of the counter.
    counter: (&'static str, &'static str),
    /// The name and the help text of the histogram.
    histogram: (&'static str, &'static str),
    /// The label for the operation. The tables have different ones, so that `or` in PromQL keeps the series of both.
    label: &'static str,
}

const REQUESTS: Series = Series {
    table: |shard| &shard.requests,
    counter: ("http_requests", "Client requests answered, by operation and status"),
    histogram: ("http_request_duration", "Time from a request's head to its answer, by operation"),
    label: "operation",
};

const LINES: Series = Series {
    table: |shard| &shard.lines,
    counter: ("batch_lines", "Lines of batches answered, by op and status"),
    histogram: ("batch_line_duration", "Time from the start of a batch's line to its result, by op"),
    label: "op",
};

#[derive(Debug, Default)]
struct OperationCounters {
    by_status: [AtomicU64; STATUSES.len() + 1],
    by_latency: [AtomicU64; BOUNDS_US.len() + 1],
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

    /// The counters of the requests and lines on single objects, each with the index of its operation.
    fn of_single_objects(&self) -> impl Iterator<Item = (usize, &OperationCounters)> {
        [&self.requests, &self.lines]
            .into_iter()
            .flat_map(|table| table[..=Operation::Patch as usize].iter().enumerate())
    }
}

impl OperationCounters {
    /// The answers for which the node is to blame, and not the request.
    fn errors(&self) -> u64 {
        let failed = STATUSES.iter().zip(&self.by_status).filter(|(status, _)| matches!(status, 429 | 500..));
        failed.map(|(_, count)| count.load(Ordering::Relaxed)).sum()
    }

    fn record(&self, status: u16, took: Duration) {
        let status = STATUSES.binary_search(&status).unwrap_or(STATUSES.len());
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS_US.partition_point(|bound| *bound < took_us);
        self.by_status[status].fetch_add(1, Ordering::Relaxed);
        self.by_latency[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(took_us, Ordering::Relaxed);
    }
}

/// The counters of the HTTP server, over all workers.
#[derive(Debug, Default)]
pub(crate) struct HttpCounters {
    shards: Mutex<Vec<Arc<Shard>>>,
    connections: AtomicI64,
    connections_total: AtomicU64,
    connections_refused_total: AtomicU64,
    connections_sent_away_total: AtomicU64,
    connections_displaced_total: AtomicU64,
    heads_refused_total: AtomicU64,
}

impl HttpCounters {
    /// Creates the counters and adds them to the registry.
    pub(crate) fn register(metrics: &Metrics) -> Arc<Self> {
        let counters = Arc::new(Self::default());
        metrics.register(counters.clone());
        counters
    }

    /// Adds the counters of a further worker.
    pub(crate) fn shard(&self) -> Arc<Shard> {
        let shard = Arc::new(Shard::default());
        self.shards.lock().push(shard.clone());
        shard
    }

    /// The latency histogram of requests and lines on single objects: the upper bounds of its buckets, and their counts. The last
    /// bucket has no bound.
    pub(crate) fn foreground(&self) -> (Vec<Duration>, Vec<u64>) {
        let mut counts = vec![0; BOUNDS_US.len() + 1];
        for shard in self.shards.lock().iter() {
            for (_, counters) in shard.of_single_objects() {
                let classes = counters.by_latency.iter().map(|class| class.load(Ordering::Relaxed));
                counts.iter_mut().zip(classes).for_each(|(count, class)| *count += class);
            }
        }
        (BOUNDS_US.into_iter().map(Duration::from_micros).collect(), counts)
    }

    /// The requests and lines on single objects since the start. A batch that is refused as a whole is one error, and a
    /// transaction counts as one write.
    pub(crate) fn requests(&self) -> RequestCounts {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let mut counts = RequestCounts::default();
        for shard in self.shards.lock().iter() {
            let transactions = (Operation::Transaction as usize, &shard.requests[Operation::Transaction as usize]);
            for (operation, counters) in shard.of_single_objects().chain([transactions]) {
                let classes = if operation == Operation::Get as usize { &mut counts.reads } else { &mut counts.writes };
                classes.iter_mut().zip(&counters.by_latency).for_each(|(count, class)| *count += load(class));
                counts.errors += counters.errors();
            }
            counts.errors += shard.requests[Operation::Batch as usize].errors();
        }
        counts
    }

    /// Counts an open connection until the result is dropped.
    pub(crate) fn connected(self: &Arc<Self>) -> Connected {
        self.connections.fetch_add(1, Ordering::Relaxed);
        self.connections_total.fetch_add(1, Ordering::Relaxed);
        Connected(self.clone())
    }

    /// Counts a connection that was refused at the limit.
    pub(crate) fn refused(&self) {
        self.connections_refused_total.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts an idle connection that was closed for a new one.
    pub(crate) fn sent_away(&self) {
        self.connections_sent_away_total.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a busy connection that was closed for one of another client.
    pub(crate) fn displaced(&self) {
        self.connections_displaced_total.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a request whose head was refused.
    pub(crate) fn head_refused(&self) {
        self.heads_refused_total.fetch_add(1, Ordering::Relaxed);
    }

    fn sum(&self, read: impl Fn(&Shard) -> &AtomicU64) -> u64 {
        self.shards.lock().iter().map(|shard| read(shard).load(Ordering::Relaxed)).sum()
    }
}

/// See [`HttpCounters::connected`].
pub(crate) struct Connected(Arc<HttpCounters>);

impl Drop for Connected {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Collector for HttpCounters {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let open = self.connections.load(Ordering::Relaxed);
        gauge(&mut encoder, "http_connections", "Client connections open now", None, open as f64)?;
        let opened = load(&self.connections_total);
        total(&mut encoder, "http_connections_opened", "Client connections accepted", opened)?;
        let refused = load(&self.connections_refused_total);
        total(&mut encoder, "http_connections_refused", "Client connections refused at the limit", refused)?;
        let away = load(&self.connections_sent_away_total);
        let help = "Idle client connections closed at the limit for new ones";
        total(&mut encoder, "http_connections_sent_away", help, away)?;
        let help = "Busy client connections closed at the limit for clients that have far fewer";
        total(&mut encoder, "http_connections_displaced", help, load(&self.connections_displaced_total))?;
        let refused = load(&self.heads_refused_total);
        total(&mut encoder, "http_heads_refused", "Requests refused because of their head", refused)?;
        let help = "Requests, and operations of batches and streams, that were refused with 429, by reason";
        let mut family = encoder.encode_descriptor("http_refusals", help, None, MetricType::Counter)?;
        for (reason, count) in Reason::counts() {
            family.encode_family(&[("reason", reason)])?.encode_counter::<NoLabelSet, u64, u64>(&count, None)?;
        }
        let help = "Likely mistakes in requests, which got a warning or were refused by a strict bucket, by kind";
        let mut family = encoder.encode_descriptor("http_mistakes", help, None, MetricType::Counter)?;
        for (kind, count) in Mistake::counts() {
            family.encode_family(&[("kind", kind)])?.encode_counter::<NoLabelSet, u64, u64>(&count, None)?;
        }
        let requests = Vec::from_iter(OPERATIONS.into_iter().enumerate());
        let lines = LINE_OPS.map(|(op, operation)| (operation as usize, op));
        for (series, operations) in [(REQUESTS, &requests[..]), (LINES, &lines[..])] {
            self.encode_statuses(&mut encoder, &series, operations)?;
            self.encode_latencies(&mut encoder, &series, operations)?;
        }
        Ok(())
    }
}

impl HttpCounters {
    fn encode_statuses(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        series: &Series,
        operations: &[(usize, &str)],
    ) -> fmt::Result {
        let Series { table, counter: (name, help), label, .. } = *series;
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for &(operation, name) in operations {
            for status in 0..=STATUSES.len() {
                let count = self.sum(|shard| &table(shard)[operation].by_status[status]);
                if count == 0 {
                    continue;
                }
                let code = STATUSES.get(status).map_or_else(|| "other".to_owned(), u16::to_string);
                let labels = [(label, name), ("status", code.as_str())];
                family.encode_family(&labels)?.encode_counter::<NoLabelSet, u64, u64>(&count, None)?;
            }
        }
        Ok(())
    }

    fn encode_latencies(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        series: &Series,
        operations: &[(usize, &str)],
    ) -> fmt::Result {
        let Series { table, histogram: (name, help), label, .. } = *series;
        let mut family = encoder.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Histogram)?;
        for &(operation, name) in operations {
            let bound = |index: usize| BOUNDS_US.get(index).map_or(f64::INFINITY, |us| *us as f64 / 1e6);
            let buckets: Vec<(f64, u64)> = (0..=BOUNDS_US.len())
                .map(|index| (bound(index), self.sum(|shard| &table(shard)[operation].by_latency[index])))
                .collect();
            let count = buckets.iter().map(|(_, count)| count).sum();
            if count == 0 {
                continue;
            }
            let sum_s = self.sum(|shard| &table(shard)[operation].sum_us) as f64 / 1e6;
            let labels = [(label, name)];
            family.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum_s, count, &buckets, None)?;
        }
        Ok(())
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
