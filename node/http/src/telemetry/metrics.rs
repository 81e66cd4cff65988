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

const OPERATIONS: [&str; 14] = [
    "put",
    "get",
    "delete",
    "post",
    "patch",
    "list",
    "delete_many",
    "terraform",
    "batch",
    "bucket",
    "cluster",
    "local",
    "probe",
    "other",
];

/// Statuses with a counter of their own. Any other status counts as `other`.
const STATUSES: [u16; 23] =
    [200, 201, 204, 304, 400, 401, 403, 404, 405, 408, 409, 412, 413, 414, 415, 423, 429, 431, 500, 501, 503, 504, 507];

/// The counters of one worker.
#[derive(Debug, Default)]
pub(crate) struct Shard {
    operations: [OperationCounters; OPERATIONS.len()],
}

#[derive(Debug, Default)]
struct OperationCounters {
    by_status: [AtomicU64; STATUSES.len() + 1],
    by_latency: [AtomicU64; BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

impl Shard {
    /// Counts an answered request.
    pub(crate) fn record(&self, operation: Operation, status: u16, took: Duration) {
        let counters = &self.operations[operation as usize];
        let status = STATUSES.binary_search(&status).unwrap_or(STATUSES.len());
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS_US.partition_point(|bound| *bound < took_us);
        counters.by_status[status].fetch_add(1, Ordering::Relaxed);
        counters.by_latency[bucket].fetch_add(1, Ordering::Relaxed);
        counters.sum_us.fetch_add(took_us, Ordering::Relaxed);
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

    /// The latency histogram of requests on single objects: the upper bounds of its buckets, and their counts. The last
    /// bucket has no bound.
    pub(crate) fn foreground(&self) -> (Vec<Duration>, Vec<u64>) {
        let mut counts = vec![0; BOUNDS_US.len() + 1];
        for shard in self.shards.lock().iter() {
            for counters in &shard.operations[..=Operation::Patch as usize] {
                let classes = counters.by_latency.iter().map(|class| class.load(Ordering::Relaxed));
                counts.iter_mut().zip(classes).for_each(|(count, class)| *count += class);
            }
        }
        (BOUNDS_US.into_iter().map(Duration::from_micros).collect(), counts)
    }

    /// The requests on single objects since the start.
    pub(crate) fn requests(&self) -> RequestCounts {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let mut counts = RequestCounts::default();
        for shard in self.shards.lock().iter() {
            for (operation, counters) in shard.operations[..=Operation::Patch as usize].iter().enumerate() {
                let classes = if operation == Operation::Get as usize { &mut counts.reads } else { &mut counts.writes };
                classes.iter_mut().zip(&counters.by_latency).for_each(|(count, class)| *count += load(class));
                let failed =
                    STATUSES.iter().zip(&counters.by_status).filter(|(status, _)| matches!(status, 429 | 500..));
                counts.errors += failed.map(|(_, count)| load(count)).sum::<u64>();
            }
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
        self.encode_requests(&mut encoder)?;
        self.encode_latencies(&mut encoder)
    }
}

impl HttpCounters {
    fn encode_requests(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Client requests answered, by operation and status";
        let mut family = encoder.encode_descriptor("http_requests", help, None, MetricType::Counter)?;
        for (operation, name) in OPERATIONS.iter().enumerate() {
            for status in 0..=STATUSES.len() {
                let count = self.sum(|shard| &shard.operations[operation].by_status[status]);
                if count == 0 {
                    continue;
                }
                let code = STATUSES.get(status).map_or_else(|| "other".to_owned(), u16::to_string);
                let labels = [("operation", *name), ("status", code.as_str())];
                family.encode_family(&labels)?.encode_counter::<NoLabelSet, u64, u64>(&count, None)?;
            }
        }
        Ok(())
    }

    fn encode_latencies(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Time from a request's head to its answer, by operation";
        let name = "http_request_duration";
        let mut family = encoder.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Histogram)?;
        for (operation, name) in OPERATIONS.iter().enumerate() {
            let bound = |index: usize| BOUNDS_US.get(index).map_or(f64::MAX, |us| *us as f64 / 1e6);
            let buckets: Vec<(f64, u64)> = (0..=BOUNDS_US.len())
                .map(|index| (bound(index), self.sum(|shard| &shard.operations[operation].by_latency[index])))
                .collect();
            let count = buckets.iter().map(|(_, count)| count).sum();
            if count == 0 {
                continue;
            }
            let sum_s = self.sum(|shard| &shard.operations[operation].sum_us) as f64 / 1e6;
            let labels = [("operation", *name)];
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
