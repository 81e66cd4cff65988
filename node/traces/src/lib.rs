//! Sends traces to a collector, with OTLP over HTTP. A trace shows what each node did for one request, and when.
//!
//! A request is traced if its client records a trace (`traceparent` with the flag 01), or by chance, if it sends no
//! `traceparent`. Spans wait in a queue with a limit. A collector that is slow or down costs spans, and no request.

mod connection;
mod exporter;

use std::sync::OnceLock;

use opentelemetry::trace::{
    Span as _, SpanContext, SpanId, SpanKind, TraceContextExt as _, TraceFlags, TraceId, TraceState, Tracer as _,
    TracerProvider as _,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider};

use connection::variable;
use exporter::Exporter;
pub use exporter::{is_failing, lost_total};

/// The tracer belongs to the whole process, as its log does.
static TRACER: OnceLock<(SdkTracerProvider, SdkTracer)> = OnceLock::new();

/// Begins to send traces to the collector at `endpoint`, or to that of the `OTEL_*` variables, if there is one. `percent`
/// of the requests without a parent are traced too. Must not be called in an asynchronous task.
pub fn start(endpoint: Option<&str>, node: &str, percent: u8) {
    let Some(exporter) = Exporter::new(endpoint) else { return };
    let own = [KeyValue::new("service.name", "rondo"), KeyValue::new("service.instance.id", node.to_owned())];
    let named = variable("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name));
    // Later attributes replace earlier ones.
    let resource = Resource::builder().with_attributes(own).with_detector(Box::new(EnvResourceDetector::new()));
    let resource = resource.with_attributes(named).build();
    let mut provider = SdkTracerProvider::builder().with_batch_exporter(exporter).with_resource(resource);
    if percent > 0 || variable("OTEL_TRACES_SAMPLER").is_none() {
        let by_chance = Sampler::TraceIdRatioBased(f64::from(percent) / 100.0);
        provider = provider.with_sampler(Sampler::ParentBased(Box::new(by_chance)));
    }
    let provider = provider.build();
    let tracer = provider.tracer("rondo");
    drop(TRACER.set((provider, tracer)));
}

/// Sends what waits, at the end of the process.
pub fn finish() {
    if let Some((provider, _)) = TRACER.get() {
        // The collector may be gone. The process ends all the same.
        drop(provider.shutdown());
    }
}

/// The place of a span in its trace, as in `traceparent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanPosition {
    /// The id of the trace. Not 0.
    pub trace: u128,
    /// The id of the span. Not 0.
    pub span: u64,
    /// Bit 0: the trace is recorded.
    pub flags: u8,
}

/// Work that is going on. It ends when this is dropped.
#[derive(Debug)]
pub struct Span(opentelemetry_sdk::trace::Span);

impl Span {
    /// Begins to record work under `parent`, or in a new trace. `None` if it is not to be recorded.
    pub fn begin(name: &'static str, parent: Option<SpanPosition>) -> Option<Self> {
        let (_, tracer) = TRACER.get()?;
        let context = parent.map_or_else(Context::new, |SpanPosition { trace, span, flags }| {
            let (trace, span) = (TraceId::from(trace), SpanId::from(span));
            let remote = SpanContext::new(trace, span, TraceFlags::new(flags), true, TraceState::default());
            Context::new().with_remote_span_context(remote)
        });
        let span = tracer.span_builder(name).with_kind(SpanKind::Server).start_with_context(tracer, &context);
        span.span_context().is_sampled().then_some(Self(span))
    }

    /// The parent of what other nodes do for this work.
    pub fn place(&self) -> SpanPosition {
        let context = self.0.span_context();
        let (trace, span) = (context.trace_id().to_bytes(), context.span_id().to_bytes());
        SpanPosition {
            trace: u128::from_be_bytes(trace),
            span: u64::from_be_bytes(span),
            flags: context.trace_flags().to_u8(),
        }
    }

    /// Adds a fact about the work.
    pub fn note(&mut self, key: &'static str, value: impl Into<opentelemetry::Value>) {
        self.0.set_attribute(KeyValue::new(key, value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_collector_nothing_is_recorded() {
        assert!(Span::begin("get", Some(SpanPosition { trace: 1, span: 2, flags: 1 })).is_none());
        finish();
    }
}
