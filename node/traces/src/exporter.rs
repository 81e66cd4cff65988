//! Wraps the OpenTelemetry exporter to record its failures, which the node reports in a health check and a metric.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SpanData, SpanExporter};
use parking_lot::Mutex;

use crate::connection;

/// How long a failed export is reported if no further export follows it.
const FAILURE_REPORTED_FOR: Duration = Duration::from_secs(600);

static STATE: Mutex<ExportState> = Mutex::new(ExportState::Working);

static LOST_SPANS: AtomicU64 = AtomicU64::new(0);

enum ExportState {
    /// The last export has succeeded, or there was none yet.
    Working,

    /// The last export has failed at this time.
    Failed(Instant),

    /// The configuration is invalid, so nothing can be exported.
    Misconfigured,
}

/// Whether the last export has failed recently, or the configuration allows no export.
pub fn is_failing() -> bool {
    match *STATE.lock() {
        ExportState::Working => false,
        ExportState::Failed(at) => at.elapsed() < FAILURE_REPORTED_FOR,
        ExportState::Misconfigured => true,
    }
}

/// The number of spans in failed exports.
pub fn lost_total() -> u64 {
    LOST_SPANS.load(Ordering::Relaxed)
}

/// An OTLP exporter that records the result of each export.
#[derive(Debug)]
pub(crate) struct Exporter(opentelemetry_otlp::SpanExporter);

impl Exporter {
    /// Returns `None` if there is no collector, or if the configuration is invalid.
    pub(crate) fn new(endpoint: Option<&str>) -> Option<Self> {
        match connection::build_exporter(endpoint) {
            Ok(exporter) => exporter.map(Self),
            // This does not stop the node, because a platform may set the `OTEL_*` variables for all of its programs.
            Err(error) => {
                tracing::warn!(%error, "no traces can be exported");
                *STATE.lock() = ExportState::Misconfigured;
                None
            }
        }
    }
}

impl SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let span_count = batch.len() as u64;
        let result = self.0.export(batch).await;

        match &result {
            Ok(()) => *STATE.lock() = ExportState::Working,
            Err(error) => {
                LOST_SPANS.fetch_add(span_count, Ordering::Relaxed);

                // Only the first of a series of failures is logged.
                if !is_failing() {
                    tracing::warn!(%error, "the export of traces fails");
                }
                *STATE.lock() = ExportState::Failed(Instant::now());
            }
        }
        result
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.0.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.0.set_resource(resource);
    }
}
