//! Sends traces to a collector, with OTLP over HTTP. A trace shows what each node did for one request, and when.
//!
//! The binary calls [`start`] and [`finish`] once, and the code that handles a request records its work with [`Span`].
//!
//! A request is traced if its W3C `traceparent` header has the flag "sampled". Requests without that header are sampled
//! at random. Spans wait for their export in a bounded queue, so a collector that is slow or down causes lost spans,
//! but delays no request.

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

/// The tracer is global to the process, like the log. It is unset if no traces are exported.
static TRACING: OnceLock<Tracing> = OnceLock::new();

struct Tracing {
    /// Owns the queue of spans and the thread that exports them.
    provider: SdkTracerProvider,

    tracer: SdkTracer,
}

/// Starts to send traces to the collector at `endpoint`, or else to the one that the `OTEL_*` variables name, if any.
/// `percent` is the share of the requests without `traceparent` that are traced.
///
/// Must not be called in an asynchronous task, because it creates a blocking HTTP client.
pub fn start(endpoint: Option<&str>, node: &str, percent: u8) {
    let Some(exporter) = Exporter::new(endpoint) else { return };

    let resource = resource(node);
    let mut builder = SdkTracerProvider::builder().with_batch_exporter(exporter).with_resource(resource);

    // The library applies `OTEL_TRACES_SAMPLER` unless a sampler is set here, so `percent` takes precedence if it is
    // above 0.
    if percent > 0 || variable("OTEL_TRACES_SAMPLER").is_none() {
        let random = Sampler::TraceIdRatioBased(f64::from(percent) / 100.0);
        builder = builder.with_sampler(Sampler::ParentBased(Box::new(random)));
    }

    let provider = builder.build();
    let tracer = provider.tracer("rondo");
    drop(TRACING.set(Tracing { provider, tracer }));
}

/// The attributes that identify this node in its spans.
fn resource(node: &str) -> Resource {
    let defaults = [KeyValue::new("service.name", "rondo"), KeyValue::new("service.instance.id", node.to_owned())];
    let service_name = variable("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name));

    // Later attributes replace earlier ones, so the environment overrides the defaults.
    Resource::builder()
        .with_attributes(defaults)
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_attributes(service_name)
        .build()
}

/// Exports the spans that are still queued. Call this at the end of the process.
pub fn finish() {
    if let Some(Tracing { provider, .. }) = TRACING.get() {
        // An error is ignored: the collector may be gone, and the process ends anyway.
        drop(provider.shutdown());
    }
}

/// Identifies a span and its trace, with the fields of the `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanPosition {
    /// The id of the trace. Not 0.
    pub trace: u128,

    /// The id of the span. Not 0.
    pub span: u64,

    /// The trace flags. Bit 0 is set if the trace is recorded.
    pub flags: u8,
}

/// A span that is being recorded. It ends when it is dropped.
#[derive(Debug)]
pub struct Span(opentelemetry_sdk::trace::Span);

impl Span {
    /// Begins a span under `parent`, or in a new trace. Returns `None` if tracing is off, or the span is not sampled.
    pub fn begin(name: &'static str, parent: Option<SpanPosition>) -> Option<Self> {
        let tracer = &TRACING.get()?.tracer;

        let context = match parent {
            Some(parent) => context_of_remote_parent(parent),
            None => Context::new(),
        };
        let span = tracer.span_builder(name).with_kind(SpanKind::Server).start_with_context(tracer, &context);

        if !span.span_context().is_sampled() {
            return None;
        }
        Some(Self(span))
    }

    /// The position of this span, which other nodes use as the parent of their spans for the same request.
    pub fn place(&self) -> SpanPosition {
        let context = self.0.span_context();
        SpanPosition {
            trace: u128::from_be_bytes(context.trace_id().to_bytes()),
            span: u64::from_be_bytes(context.span_id().to_bytes()),
            flags: context.trace_flags().to_u8(),
        }
    }

    /// Sets an attribute of the span.
    pub fn note(&mut self, key: &'static str, value: impl Into<opentelemetry::Value>) {
        self.0.set_attribute(KeyValue::new(key, value));
    }
}

/// The context for a span whose parent is in another process.
fn context_of_remote_parent(parent: SpanPosition) -> Context {
    let trace = TraceId::from(parent.trace);
    let span = SpanId::from(parent.span);
    let flags = TraceFlags::new(parent.flags);
    let is_remote = true;

    let parent = SpanContext::new(trace, span, flags, is_remote, TraceState::default());
    Context::new().with_remote_span_context(parent)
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
