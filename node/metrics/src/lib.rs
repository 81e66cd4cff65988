//! The registry of this process's metrics. `/metrics` shows them.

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

use process::Process;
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

    /// Converts OpenMetrics to this format. The formats differ only in comments.
    fn converted(self, text: String) -> String {
        if self == Self::OpenMetrics {
            return text;
        }
        let counters: HashSet<&str> =
            text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter")).collect();
        let mut converted = String::with_capacity(text.len());
        for line in text.lines().filter(|line| *line != "# EOF" && !line.starts_with("# UNIT ")) {
            let mut words = line.splitn(4, ' ');
            match (words.next(), words.next(), words.next(), words.next()) {
                (Some("#"), Some(kind), Some(name), Some(rest)) if counters.contains(name) => {
                    converted.extend(["# ", kind, " ", name, "_total ", rest]);
                }
                _ => converted.push_str(line),
            }
            converted.push('\n');
        }
        converted
    }
}

/// All metrics of this process.
pub struct Metrics {
    registry: Mutex<Registry>,
    /// Metrics whose names do not begin with `rondo_`.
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
        process.register_collector(Box::new(Process::starting()));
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

    /// All metrics as text. `snapshot` adds those that are made for this answer only, also with the
    /// prefix `rondo_`.
    pub fn render(&self, snapshot: impl Collector, format: Format) -> String {
        let mut text = String::new();
        let mut of_snapshot = Registry::with_prefix("rondo");
        of_snapshot.register_collector(Box::new(snapshot));
        let written = text::encode_registry(&mut text, &of_snapshot)
            .and_then(|()| text::encode_registry(&mut text, &self.registry.lock()))
            .and_then(|()| text::encode_registry(&mut text, &self.process))
            .and_then(|()| text::encode_eof(&mut text));
        written.expect("writing to a string cannot fail");
        format.converted(text)
    }
}

struct CounterReader<F> {
    name: &'static str,
    help: &'static str,
    read: F,
}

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

/// A snapshot without metrics.
#[derive(Debug)]
pub struct Nothing;

impl Collector for Nothing {
    fn encode(&self, _: DescriptorEncoder<'_>) -> fmt::Result {
        Ok(())
    }
}

/// Writes a counter.
pub fn total(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, value: u64) -> fmt::Result {
    ConstCounter::new(value).encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)
}

/// Writes a gauge with one value for each label.
pub fn gauges<'a, L: EncodeLabelSet + 'a>(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    unit: Option<&Unit>,
    values: impl IntoIterator<Item = (L, f64)>,
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?;
    values.into_iter().try_for_each(|(label, value)| ConstGauge::new(value).encode(family.encode_family(&label)?))
}

/// Writes a gauge.
pub fn gauge(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    unit: Option<&Unit>,
    value: f64,
) -> fmt::Result {
    ConstGauge::new(value).encode(encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?)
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
