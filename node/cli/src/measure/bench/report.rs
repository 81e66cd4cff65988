//! Computes the figures that `rondo bench` reports, and formats them as text.
//!
//! The structs that derive `Serialize` are the JSON output. The *measured time* is `--duration`, or with `--requests`
//! the time that these took. With `--rate`, the run is an *open loop*, in which each request is due at a fixed time.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use rondo_text::counted;
use serde::Serialize;

use super::mix::Operation;
use super::tally::Tally;
use crate::terminal::output::{bytes, table};

/// The entry of [`Report::latency_us`] that covers all operations.
const ALL_OPERATIONS: &str = "all";

/// A rate is computed over at least this time, which avoids a division by 0.
const SECONDS_MIN: f64 = 1e-9;

/// The results of a measurement. The names of the fields contain their units.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) setup: Setup,

    /// The number of responses within the measured time.
    pub(crate) requests: u64,

    /// The measured time.
    pub(crate) seconds: f64,

    pub(crate) requests_per_second: f64,
    pub(crate) sent_bytes_per_second: f64,
    pub(crate) received_bytes_per_second: f64,

    /// The time until the end of the response, by operation. In an open loop, it counts from the due time.
    pub(crate) latency_us: BTreeMap<&'static str, Latency>,

    /// The time from the due time to the start of a request. Only in an open loop.
    pub(crate) start_lag_us: Option<Latency>,

    /// The time until a node refused a request as too busy, counted from its start. `None` if none was refused.
    pub(crate) refused_us: Option<Latency>,

    /// The number of requests that were due and never started, because the rate was too high.
    pub(crate) not_begun: u64,

    /// The number of responses, by operation and HTTP status.
    pub(crate) statuses: BTreeMap<&'static str, BTreeMap<u16, u64>>,

    /// The number of requests without a response, by reason.
    pub(crate) no_answer: BTreeMap<&'static str, u64>,

    /// The number of requests that had no response or an unexpected one, or never started.
    pub(crate) unexpected: u64,

    pub(crate) first_unexpected: Option<String>,
    pub(crate) cpu: Cpu,
}

/// The parameters of the measurement.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Setup {
    pub(crate) endpoints: Vec<String>,
    pub(crate) bucket: String,
    pub(crate) mix: String,
    pub(crate) r: Option<String>,
    pub(crate) w: Option<String>,
    pub(crate) idempotency_keys: bool,
    pub(crate) route: bool,
    pub(crate) connections: usize,
    pub(crate) threads: usize,

    /// The rate of an open loop.
    pub(crate) rate_per_second: Option<u32>,

    pub(crate) keys: u64,
    pub(crate) key_bytes: usize,
    pub(crate) value_bytes: String,
    pub(crate) distribution: String,
    pub(crate) preload: bool,
    pub(crate) warmup_seconds: f64,
    pub(crate) seed: u64,
}

/// A summary of the times of some requests, in µs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Latency {
    pub(crate) count: u64,
    pub(crate) mean: f64,
    pub(crate) p50: u64,
    pub(crate) p90: u64,
    pub(crate) p99: u64,
    #[serde(rename = "p99.9")]
    pub(crate) p99_9: u64,
    pub(crate) max: u64,
}

/// The CPU time, user and system, that the nodes and this command used within the measured time.
#[derive(Debug, Serialize)]
pub(crate) struct Cpu {
    pub(crate) nodes: Vec<NodeCpu>,

    /// The sum over all nodes. `None` if the time of a node is missing, because the sum would be too low.
    pub(crate) nodes_us_per_request: Option<f64>,

    /// The CPU time of the load generator, which is this command.
    pub(crate) generator_seconds: f64,
    pub(crate) generator_us_per_request: f64,
}

/// The CPU time of one node. It is `None` if the node does not report it, or restarted during the run.
#[derive(Debug, Serialize)]
pub(crate) struct NodeCpu {
    pub(crate) name: String,
    pub(crate) seconds: Option<f64>,
    pub(crate) us_per_request: Option<f64>,
}

/// A node's CPU time in seconds before and after the measured time, where the node reported it.
pub(crate) struct CpuReadings {
    pub(crate) name: String,
    pub(crate) before: Option<f64>,
    pub(crate) after: Option<f64>,
}

impl Report {
    /// Computes the report from the counts of a run, whose measured time was `seconds`. `unexpected_responses` is the
    /// number of responses with an unexpected status.
    pub(crate) fn new(setup: Setup, tally: &Tally, seconds: f64, cpu: Cpu, unexpected_responses: u64) -> Self {
        let per_second = |count: u64| round(count as f64 / seconds.max(SECONDS_MIN), 1);

        // The tally also counts the bytes of responses that arrived after the measured time. Scale its totals down to
        // the share of responses that arrived within it.
        let share_in_time = tally.responses_in_time as f64 / tally.responses.max(1) as f64;
        let in_time = |bytes: u64| (bytes as f64 * share_in_time) as u64;

        let mut latency_us = BTreeMap::new();
        let mut statuses = BTreeMap::new();
        for operation in Operation::ALL {
            let operation_tally = tally.of(operation);
            if !operation_tally.latency_us.is_empty() {
                latency_us.insert(operation.name(), Latency::of(&operation_tally.latency_us));
                statuses.insert(operation.name(), operation_tally.statuses.clone());
            }
        }
        latency_us.insert(ALL_OPERATIONS, Latency::of(&tally.latency_us()));

        let is_open_loop = setup.rate_per_second.is_some();
        let start_lag_us = if is_open_loop { Some(Latency::of(&tally.lag_us)) } else { None };
        let refused_us = if tally.refused_us.is_empty() { None } else { Some(Latency::of(&tally.refused_us)) };

        let no_response = tally.no_response();
        let unexpected = unexpected_responses + no_response.values().sum::<u64>() + tally.not_started;

        Self {
            setup,
            requests: tally.responses_in_time,
            seconds: round(seconds, 3),
            requests_per_second: per_second(tally.responses_in_time),
            sent_bytes_per_second: per_second(in_time(tally.sent_bytes)),
            received_bytes_per_second: per_second(in_time(tally.received_bytes)),
            latency_us,
            start_lag_us,
            refused_us,
            not_begun: tally.not_started,
            statuses,
            no_answer: no_response,
            unexpected,
            first_unexpected: tally.first_unexpected.clone(),
            cpu,
        }
    }

    pub(crate) fn to_text(&self) -> String {
        let paragraphs =
            [self.setup.to_text(), self.throughput_text(), self.latency_table(), self.results_text(), self.cpu.table()];
        paragraphs.join("\n\n")
    }

    fn throughput_text(&self) -> String {
        let per_second = |count: f64| format!("{}/s", bytes(count as u64));

        format!(
            "{:.0} requests/s ({} in {:.1} s), {} sent, {} received",
            self.requests_per_second,
            self.requests,
            self.seconds,
            per_second(self.sent_bytes_per_second),
            per_second(self.received_bytes_per_second),
        )
    }

    fn latency_table(&self) -> String {
        let operation_count = self.latency_us.keys().filter(|name| **name != ALL_OPERATIONS).count();

        let mut rows = Vec::new();
        for (&name, latency) in &self.latency_us {
            // With a single operation, the row for all operations would repeat that operation's row.
            if name == ALL_OPERATIONS && operation_count == 1 {
                continue;
            }

            let mut row = vec![name.to_string()];
            row.extend([latency.p50, latency.p90, latency.p99, latency.p99_9, latency.max].map(milliseconds));
            rows.push(row);
        }

        table(&["milliseconds", "p50", "p90", "p99", "p99.9", "max"], &rows)
    }

    /// Describes what became of the requests.
    fn results_text(&self) -> String {
        let mut lines = self.open_loop_lines();

        for (operation, statuses) in &self.statuses {
            let counts: Vec<String> = statuses.iter().map(|(status, count)| format!("{count} × {status}")).collect();
            lines.push(format!("{operation}: {}", counts.join(", ")));
        }

        let occurred = self.no_answer.iter().filter(|(_, count)| **count > 0);
        let failures: Vec<String> = occurred.map(|(name, count)| format!("{count} × {name}")).collect();
        if !failures.is_empty() {
            lines.push(format!("no response: {}", failures.join(", ")));
        }

        lines.join("\n")
    }

    /// Describes how well an open loop kept its schedule.
    fn open_loop_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let (Some(rate), Some(lag)) = (self.setup.rate_per_second, self.start_lag_us) else { return lines };

        let p50 = milliseconds(lag.p50);
        let p99 = milliseconds(lag.p99);
        let max = milliseconds(lag.max);
        lines.push(format!("rate {rate}/s; requests started late by {p50} ms (p50), {p99} ms (p99), {max} ms (max)"));

        if self.not_begun > 0 {
            lines.push(format!("never started: {}; the rate was too high", self.not_begun));
        }
        lines
    }
}

impl Setup {
    fn to_text(&self) -> String {
        let mut options = String::new();
        if let Some(r) = &self.r {
            options += &format!(", R={r}");
        }
        if let Some(w) = &self.w {
            options += &format!(", W={w}");
        }
        if self.idempotency_keys {
            options += ", with idempotency keys";
        }
        if self.route {
            options += ", routed";
        }

        let Self { mix, bucket, distribution, .. } = self;
        let keys = counted(self.keys, "key", "keys");
        let key_size = counted(self.key_bytes, "byte", "bytes");
        let value_size = counted(&self.value_bytes, "byte", "bytes");
        let connections = counted(self.connections, "connection", "connections");
        let endpoints = self.endpoints.join(", ");

        format!(
            "{mix} in bucket {bucket}{options}: {keys} of {key_size} ({distribution}), values of {value_size}; \
             {connections} to {endpoints}"
        )
    }
}

impl Latency {
    fn of(histogram: &Histogram<u64>) -> Self {
        Self {
            count: histogram.len(),
            mean: round(histogram.mean(), 1),
            p50: histogram.value_at_quantile(0.5),
            p90: histogram.value_at_quantile(0.9),
            p99: histogram.value_at_quantile(0.99),
            p99_9: histogram.value_at_quantile(0.999),
            max: histogram.max(),
        }
    }
}

impl Cpu {
    /// Computes the CPU time per request. `generator` is the CPU time of this command.
    pub(crate) fn new(readings: Vec<CpuReadings>, generator: Duration, requests: u64) -> Self {
        let us_per_request = |seconds: f64| round(seconds * 1e6 / requests.max(1) as f64, 2);

        let mut nodes = Vec::new();
        for node in readings {
            let seconds = node.used_seconds();
            nodes.push(NodeCpu {
                name: node.name,
                seconds: seconds.map(|seconds| round(seconds, 6)),
                us_per_request: seconds.map(us_per_request),
            });
        }
        let total_seconds: Option<f64> = nodes.iter().map(|node| node.seconds).sum();

        Self {
            nodes,
            nodes_us_per_request: total_seconds.map(us_per_request),
            generator_seconds: round(generator.as_secs_f64(), 6),
            generator_us_per_request: us_per_request(generator.as_secs_f64()),
        }
    }

    fn table(&self) -> String {
        let mut rows: Vec<_> = self.nodes.iter().map(|node| cpu_row(&node.name, node.us_per_request)).collect();
        rows.push(cpu_row("all nodes", self.nodes_us_per_request));
        rows.push(cpu_row("rondo bench", Some(self.generator_us_per_request)));

        table(&["CPU time of", "microseconds/request"], &rows)
    }
}

impl CpuReadings {
    fn used_seconds(&self) -> Option<f64> {
        let used = self.after? - self.before?;

        // The counter goes back only if the node has restarted.
        (used >= 0.0).then_some(used)
    }
}

fn cpu_row(name: &str, us_per_request: Option<f64>) -> Vec<String> {
    let time = match us_per_request {
        Some(us) => format!("{us:.1}"),
        None => "-".into(),
    };
    vec![name.into(), time]
}

fn milliseconds(us: u64) -> String {
    format!("{:.3}", us as f64 / 1e3)
}

/// Rounds to this many digits after the decimal point.
fn round(value: f64, decimals: u32) -> f64 {
    let scale = f64::from(10_u32.pow(decimals));
    (value * scale).round() / scale
}

#[cfg(test)]
mod tests {
    use super::super::connection::{NoResponse, ReadResponse};
    use super::super::tally::FinishedRequest;
    use super::*;

    fn setup() -> Setup {
        Setup {
            endpoints: vec!["http://a:1".into()],
            bucket: "bench".into(),
            mix: "put".into(),
            r: None,
            w: Some("2".into()),
            idempotency_keys: false,
            route: false,
            connections: 4,
            threads: 1,
            rate_per_second: None,
            keys: 10,
            key_bytes: 16,
            value_bytes: "1024".into(),
            distribution: "uniform".into(),
            preload: false,
            warmup_seconds: 0.0,
            seed: 1,
        }
    }

    fn report(nodes: Vec<(String, Option<f64>, Option<f64>)>) -> Report {
        let mut tally = Tally::new();
        let (operation, latency) = (Operation::Put, Duration::from_millis(2));
        let mut record = |result, in_time| {
            tally.record(FinishedRequest {
                operation,
                sent_bytes: 1_000,
                result,
                latency,
                lag: Duration::ZERO,
                in_time,
            });
        };
        (0..1_000).for_each(|_| record(Ok(ReadResponse { status: 204, bytes: 100 }), true));
        record(Ok(ReadResponse { status: 503, bytes: 100 }), false);
        record(Err(NoResponse::Broken), true);
        let readings = nodes.into_iter().map(|(name, before, after)| CpuReadings { name, before, after }).collect();
        let cpu = Cpu::new(readings, Duration::from_millis(5), tally.responses_in_time);
        Report::new(setup(), &tally, 2.0, cpu, 1)
    }

    #[test]
    fn figures_are_of_the_measured_time() {
        let nodes = vec![("n1".to_string(), Some(1.0), Some(1.2)), ("n2".into(), Some(3.0), Some(3.1))];
        let report = report(nodes);
        assert_eq!((report.requests, report.requests_per_second, report.unexpected), (1_000, 500.0, 2));
        assert_eq!((report.sent_bytes_per_second, report.received_bytes_per_second), (500_000.0, 50_000.0));
        assert_eq!((report.cpu.nodes_us_per_request, report.cpu.generator_us_per_request), (Some(300.0), 5.0));
        assert_eq!(report.latency_us["put"].p99_9, 2_000);
        assert_eq!(report.latency_us["put"].count, 1_001);
    }

    #[test]
    fn a_node_that_says_nothing_is_missing_from_the_sum() {
        let restarted = ("n2".to_string(), Some(3.0), Some(0.1));
        let cpu = report(vec![("n1".into(), Some(1.0), Some(1.5)), restarted, ("n3".into(), None, Some(1.0))]).cpu;
        assert_eq!(cpu.nodes_us_per_request, None);
        assert_eq!(cpu.nodes.iter().map(|node| node.us_per_request).collect::<Vec<_>>(), [Some(500.0), None, None]);
    }

    #[test]
    fn people_are_told_in_a_page() {
        let text = report(vec![("n1".into(), Some(1.0), Some(1.5))]).to_text();
        for part in [
            "put in bucket bench, W=2: 10 keys of 16 bytes (uniform), values of 1024 bytes; 4 connections to http://a:1",
            "500 requests/s (1000 in 2.0 s), 488.28 KiB/s sent",
            "put           2.000",
            "put: 1000 × 204, 1 × 503\nno response: 1 × broken",
            "all nodes    500.0",
        ] {
            assert!(text.contains(part), "{part}\n{text}");
        }
        assert!(!text.contains("\nall  "), "a single operation needs no sum\n{text}");
    }
}
