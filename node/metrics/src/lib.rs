//! The registry of this process's metrics, and their rendering as the text of `/metrics`.
//!
//! Start with [`Metrics`]. It stores no values: other crates register closures or collectors, which it calls at each
//! scrape. A collector writes its metrics with [`total`], [`gauge`] and [`gauges`].

mod process;

use std::collections::HashSet;
use std::fmt::{self, Debug};

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};

use process::ProcessCollector;
pub use process::{cpu_time, resident_bytes};

/// A text format for metrics. Prometheus asks for the first one. Older tools, and people with curl, get the second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// OpenMetrics 1.0.
    OpenMetrics,

    /// The text format of Prometheus, version 0.0.4.
    Prometheus,
}

impl Format {
    /// The value of `Content-Type`.
    pub fn content_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
        }
    }
}

/// Converts OpenMetrics to the text format of Prometheus.
///
/// The formats differ only in their comment lines. Prometheus has no `# EOF` and no `# UNIT`, and its `# HELP` and
/// `# TYPE` lines name a counter with the suffix `_total`.
fn to_prometheus_format(text: &str) -> String {
    let counters: HashSet<&str> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter")).collect();

    let mut converted = String::with_capacity(text.len());
    for line in text.lines() {
        if line == "# EOF" || line.starts_with("# UNIT ") {
            continue;
        }

        // A comment line has the form `# KEYWORD NAME REST`.
        let mut words = line.splitn(4, ' ');
        if words.next() == Some("#")
            && let Some(keyword) = words.next()
            && let Some(name) = words.next()
            && let Some(rest) = words.next()
            && counters.contains(name)
        {
            converted.extend(["# ", keyword, " ", name, "_total ", rest]);
        } else {
            converted.push_str(line);
        }
        converted.push('\n');
    }
    converted
}

/// All metrics of this process.
pub struct Metrics {
    /// The registered metrics, whose names begin with `rondo_`.
    registry: Mutex<Registry>,

    /// The standard metrics of a process, whose names have no such prefix.
    process: Registry,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Creates a registry with the metrics of the process.
    pub fn new() -> Self {
        let mut process = Registry::default();
        process.register_collector(Box::new(ProcessCollector::new()));

        Self { registry: Mutex::new(Registry::with_prefix("rondo")), process }
    }

    /// Adds the metrics of another module. The names get the prefix `rondo_`.
    pub fn register(&self, collector: impl Collector) {
        self.registry.lock().register_collector(Box::new(collector));
    }

    /// Adds a counter. Its value is read at each scrape.
    pub fn register_total(
        &self,
        name: &'static str,
        help: &'static str,
        read: impl Fn() -> u64 + Send + Sync + 'static,
    ) {
        self.register(CounterReader { name, help, read });
    }

    /// Adds a gauge. Its value is read at each scrape. `unit` is appended to the name.
    pub fn register_gauge(
        &self,
        name: &'static str,
        help: &'static str,
        unit: Option<Unit>,
        read: impl Fn() -> f64 + Send + Sync + 'static,
    ) {
        self.register(GaugeReader { name, help, unit, read });
    }

    /// Renders all metrics as text. `snapshot` adds metrics to this response only. They also get the prefix `rondo_`.
    pub fn render(&self, snapshot: impl Collector, format: Format) -> String {
        let mut snapshot_registry = Registry::with_prefix("rondo");
        snapshot_registry.register_collector(Box::new(snapshot));

        let mut text = String::new();
        self.write_open_metrics(&mut text, &snapshot_registry).expect("writing to a string cannot fail");

        match format {
            Format::OpenMetrics => text,
            Format::Prometheus => to_prometheus_format(&text),
        }
    }

    fn write_open_metrics(&self, out: &mut String, snapshot_registry: &Registry) -> fmt::Result {
        text::encode_registry(out, snapshot_registry)?;
        text::encode_registry(out, &self.registry.lock())?;
        text::encode_registry(out, &self.process)?;
        text::encode_eof(out)
    }
}

/// A counter whose value comes from a closure.
struct CounterReader<F> {
    name: &'static str,
    help: &'static str,
    read: F,
}

/// A gauge whose value comes from a closure.
struct GaugeReader<F> {
    name: &'static str,
    help: &'static str,
    unit: Option<Unit>,
    read: F,
}

impl<F> Debug for CounterReader<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl<F> Debug for GaugeReader<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl<F: Fn() -> u64 + Send + Sync + 'static> Collector for CounterReader<F> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        total(&mut encoder, self.name, self.help, (self.read)())
    }
}

impl<F: Fn() -> f64 + Send + Sync + 'static> Collector for GaugeReader<F> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        gauge(&mut encoder, self.name, self.help, self.unit.as_ref(), (self.read)())
    }
}

/// A collector without metrics, for a caller of [`Metrics::render`] that has none to add.
#[derive(Debug)]
pub struct Nothing;

impl Collector for Nothing {
    fn encode(&self, _: DescriptorEncoder<'_>) -> fmt::Result {
        Ok(())
    }
}

/// Writes a counter.
pub fn total(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, value: u64) -> fmt::Result {
    let metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    ConstCounter::new(value).encode(metric)
}

/// Writes a gauge with one value for each set of labels.
pub fn gauges<'a, L: EncodeLabelSet + 'a>(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    unit: Option<&Unit>,
    values: impl IntoIterator<Item = (L, f64)>,
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?;
    for (labels, value) in values {
        let metric = family.encode_family(&labels)?;
        ConstGauge::new(value).encode(metric)?;
    }
    Ok(())
}

/// Writes a gauge.
pub fn gauge(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    unit: Option<&Unit>,
    value: f64,
) -> fmt::Result {
    let metric = encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?;
    ConstGauge::new(value).encode(metric)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn others_add_theirs() {
        let metrics = Metrics::new();
        metrics.register_total("peer_messages", "Messages", || 7);
        metrics.register_gauge("disk_available", "Free", Some(Unit::Bytes), || 5.0);
        let (new, old) = ("# TYPE rondo_peer_messages counter", "# TYPE rondo_peer_messages_total counter");
        for (format, kind, other) in [(Format::OpenMetrics, new, old), (Format::Prometheus, old, new)] {
            let text = metrics.render(Nothing, format);
            for line in ["rondo_peer_messages_total 7", "rondo_disk_available_bytes 5.0", kind] {
                assert!(text.lines().any(|found| found == line), "{line}\n{text}");
            }
            assert!(!text.lines().any(|found| found == other), "{text}");
            assert_eq!(text.ends_with("# EOF\n"), format == Format::OpenMetrics);
        }
    }

    #[test]
    fn the_process_goes_by_the_names_of_the_field() {
        let text = Metrics::new().render(Nothing, Format::OpenMetrics);
        let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok());
        assert!(value("process_cpu_seconds_total ").is_some_and(|seconds| seconds > 0.0), "{text}");
        assert!(value("process_start_time_seconds ").is_some_and(|seconds| seconds > 1.7e9), "{text}");
        assert_eq!(text.matches("# EOF").count(), 1);
    }
}
