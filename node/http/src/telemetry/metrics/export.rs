//! Writes the HTTP server's counters as Prometheus metrics, each time that `/metrics` is requested.
//!
//! The counts of all workers are added up. A time series for requests or batch lines appears only once it has counted
//! something.
//!
//! Besides requests and batch lines (the operations of a batch), there are metrics for connections, for refusals with
//! 429 by their `Reason`, and for each kind of `Mistake`: something in a request that the client probably did not
//! intend. `HttpCounters` has a `Shard` of counters for each worker, and its `sum` adds up one counter over all shards.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;
use rondo_api::reports::BOUNDS_US;
use rondo_metrics::{gauge, total};

use super::{CounterTable, HttpCounters, LINE_OPS, OPERATIONS, STATUSES, Shard};
use crate::admission::Reason;
use crate::mistake::Mistake;

/// The two metrics that show a table of counters: a counter by status, and a latency histogram.
struct TableMetrics {
    /// Selects the table in a worker's shard.
    table: fn(&Shard) -> &CounterTable,
    /// The name and the help text of the counter.
    counter: (&'static str, &'static str),
    /// The name and the help text of the histogram.
    histogram: (&'static str, &'static str),
    /// The label for the operation. The tables have different ones, so that `or` in PromQL keeps the series of both.
    label: &'static str,
}

const REQUESTS: TableMetrics = TableMetrics {
    table: |shard| &shard.requests,
    counter: ("http_requests", "Client requests answered, by operation and status"),
    histogram: ("http_request_duration", "Time from a request's head to its answer, by operation"),
    label: "operation",
};

const LINES: TableMetrics = TableMetrics {
    table: |shard| &shard.lines,
    counter: ("batch_lines", "Lines of batches answered, by op and status"),
    histogram: ("batch_line_duration", "Time from the start of a batch's line to its result, by op"),
    label: "op",
};

/// An operation's index in a table, and the value of its label.
type NamedOperation = (usize, &'static str);

impl Collector for HttpCounters {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let encoder = &mut encoder;
        self.encode_connections(encoder)?;
        encode_refusals(encoder)?;
        encode_mistakes(encoder)?;

        let request_operations = Vec::from_iter(OPERATIONS.into_iter().enumerate());
        self.encode_statuses(encoder, &REQUESTS, &request_operations)?;
        self.encode_latencies(encoder, &REQUESTS, &request_operations)?;

        let line_operations = LINE_OPS.map(|(op, operation)| (operation as usize, op));
        self.encode_statuses(encoder, &LINES, &line_operations)?;
        self.encode_latencies(encoder, &LINES, &line_operations)
    }
}

impl HttpCounters {
    fn encode_connections(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let open = self.connections.load(Ordering::Relaxed);
        gauge(encoder, "http_connections", "Client connections open now", None, open as f64)?;

        let mut counter = |name, help, value: &AtomicU64| total(encoder, name, help, value.load(Ordering::Relaxed));
        counter("http_connections_opened", "Client connections accepted", &self.connections_total)?;

        let help = "Client connections refused at the limit";
        counter("http_connections_refused", help, &self.connections_refused_total)?;

        let help = "Idle client connections closed at the limit for new ones";
        counter("http_connections_sent_away", help, &self.connections_sent_away_total)?;

        let help = "Busy client connections closed at the limit for clients that have far fewer";
        counter("http_connections_displaced", help, &self.connections_displaced_total)?;

        counter("http_heads_refused", "Requests refused because of their head", &self.heads_refused_total)
    }

    fn encode_statuses(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        metrics: &TableMetrics,
        operations: &[NamedOperation],
    ) -> fmt::Result {
        let TableMetrics { table, counter: (name, help), label, .. } = *metrics;
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;

        for &(operation, operation_name) in operations {
            // The extra index at the end counts all statuses that are not in `STATUSES`.
            for status_index in 0..=STATUSES.len() {
                let count = self.sum(|shard| &table(shard)[operation].by_status[status_index]);
                if count == 0 {
                    continue;
                }

                let status = match STATUSES.get(status_index) {
                    Some(status) => status.to_string(),
                    None => "other".to_owned(),
                };
                let labels = [(label, operation_name), ("status", status.as_str())];
                family.encode_family(&labels)?.encode_counter::<NoLabelSet, u64, u64>(&count, None)?;
            }
        }
        Ok(())
    }

    fn encode_latencies(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        metrics: &TableMetrics,
        operations: &[NamedOperation],
    ) -> fmt::Result {
        let TableMetrics { table, histogram: (name, help), label, .. } = *metrics;
        let mut family = encoder.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Histogram)?;

        for &(operation, operation_name) in operations {
            let mut buckets = Vec::new();
            for index in 0..=BOUNDS_US.len() {
                let count = self.sum(|shard| &table(shard)[operation].by_latency[index]);
                buckets.push((upper_bound_seconds(index), count));
            }

            let count = buckets.iter().map(|(_, count)| count).sum();
            if count == 0 {
                continue;
            }

            let sum_s = self.sum(|shard| &table(shard)[operation].sum_us) as f64 / 1e6;
            let labels = [(label, operation_name)];
            family.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum_s, count, &buckets, None)?;
        }
        Ok(())
    }
}

/// The upper bound of a bucket of the latency histogram. The last bucket is unbounded.
fn upper_bound_seconds(index: usize) -> f64 {
    match BOUNDS_US.get(index) {
        Some(&bound_us) => bound_us as f64 / 1e6,
        None => f64::INFINITY,
    }
}

fn encode_refusals(encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let help = "Requests, and operations of batches and streams, that were refused with 429, by reason";
    let mut family = encoder.encode_descriptor("http_refusals", help, None, MetricType::Counter)?;
    for (reason, count) in Reason::counts() {
        family.encode_family(&[("reason", reason)])?.encode_counter::<NoLabelSet, u64, u64>(&count, None)?;
    }
    Ok(())
}

fn encode_mistakes(encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let help = "Likely mistakes in requests, which got a warning or were refused by a strict bucket, by kind";
    let mut family = encoder.encode_descriptor("http_mistakes", help, None, MetricType::Counter)?;
    for (kind, count) in Mistake::counts() {
        family.encode_family(&[("kind", kind)])?.encode_counter::<NoLabelSet, u64, u64>(&count, None)?;
    }
    Ok(())
}
