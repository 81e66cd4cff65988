//! Exports spans, and notes when that fails.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SpanData, SpanExporter};
use parking_lot::Mutex;

use crate::connection;

/// Without a further export, a failure counts for this long.
const FAILURE_LASTS: Duration = Duration::from_secs(600);

static STATE: Mutex<State> = Mutex::new(State::Working);
static LOST_TOTAL: AtomicU64 = AtomicU64::new(0);

enum State {
    Working,
    Failed(Instant),
    /// The variables allow no export.
    Unusable,
}

/// Whether the last export has failed, or none is possible.
pub fn is_failing() -> bool {
    match *STATE.lock() {
        State::Working => false,
        State::Failed(at) => at.elapsed() < FAILURE_LASTS,
        State::Unusable => true,
    }
}

/// The number of spans in failed exports.
pub fn lost_total() -> u64 {
    LOST_TOTAL.load(Ordering::Relaxed)
}

#[derive(Debug)]
pub(crate) struct Exporter(opentelemetry_otlp::SpanExporter);

impl Exporter {
    /// Unusable variables do not stop the node, because a platform may set them for all of its programs.
    pub(crate) fn new(endpoint: Option<&str>) -> Option<Self> {
        let opened = connection::open(endpoint).inspect_err(|error| {
            tracing::warn!(%error, "no traces can be exported");
            *STATE.lock() = State::Unusable;
        });
        opened.ok().flatten().map(Self)
    }
}

impl SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len() as u64;
        let exported = self.0.export(batch).await;
        if let Err(error) = &exported {
            LOST_TOTAL.fetch_add(spans, Ordering::Relaxed);
            if !is_failing() {
                tracing::warn!(%error, "the export of traces fails");
            }
        }
        *STATE.lock() = if exported.is_ok() { State::Working } else { State::Failed(Instant::now()) };
        exported
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.0.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.0.set_resource(resource);
    }
}
