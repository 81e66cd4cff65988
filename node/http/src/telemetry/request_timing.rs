//! Records where the time of one request went.
//!
//! The router creates a [`RequestTiming`] for each request, and the handler fills it in as it goes. The result appears
//! in the response's `Server-Timing` header, and in the log if the request was slow. It also holds the request's
//! position in a distributed trace, if there is one.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use rondo_coordinator::Trace;
use rondo_traces::SpanPosition;
use tracing::field::DisplayValue;

/// What a handler records about a request for `Server-Timing` and the log.
#[derive(Debug, Default)]
pub(crate) struct RequestTiming {
    /// The request's trace context, which its operations carry to the other nodes.
    pub(crate) trace: Option<Arc<Trace>>,
    /// Time to read the upload.
    pub(crate) body: Option<Duration>,
    /// Time until this node's own disk had answered a read.
    pub(crate) store: Option<Duration>,
    /// Time until enough replicas had answered, or until the request had failed.
    pub(crate) quorum: Option<Duration>,
    /// A text for the log that says what the request waited for. Set only if it was slow.
    pub(crate) steps: Option<Box<str>>,
}

impl RequestTiming {
    /// `parent` is this node's span if this node records the request for trace export, and otherwise the span in the
    /// client's `traceparent`. Without either, this allocates nothing.
    pub(crate) fn new(parent: Option<SpanPosition>, request_id: &str) -> Self {
        let trace = parent.map(|SpanPosition { trace: trace_id, span: parent_id, flags }| {
            Arc::new(Trace { trace_id, parent_id, flags, request_id: request_id.into() })
        });
        Self::of(trace)
    }

    /// Starts a separate timing within an existing trace, such as for one line of a batch.
    pub(crate) fn of(trace: Option<Arc<Trace>>) -> Self {
        Self { trace, ..Self::default() }
    }

    /// Appends the description of what a slow read or write waited for. One request can make several reads and writes.
    pub(crate) fn add_steps(&mut self, steps: Option<Box<str>>) {
        self.steps = match (self.steps.take(), steps) {
            (Some(earlier), Some(later)) => Some(format!("{earlier}; then {later}").into()),
            (earlier, later) => earlier.or(later),
        };
    }

    /// The trace for the log, in the format of `traceparent`.
    pub(crate) fn trace_text(&self) -> Option<DisplayValue<&Trace>> {
        self.trace.as_deref().map(tracing::field::display)
    }

    /// The value of `Server-Timing`, in milliseconds with three decimal places. Within `total`, `quorum` follows
    /// `body`, and `store` is a part of `quorum`.
    pub(crate) fn server_timing(&self, total: Duration) -> HeaderValue {
        let mut text = TimingText { bytes: [0; TEXT_BYTES], len: 0 };
        text.push_metric(b"total;dur=", total);
        if let Some(body) = self.body {
            text.push_metric(b", body;dur=", body);
        }
        if let Some(store) = self.store {
            text.push_metric(b", store;dur=", store);
        }
        if let Some(quorum) = self.quorum {
            text.push_metric(b", quorum;dur=", quorum);
        }

        HeaderValue::from_bytes(&text.bytes[..text.len]).expect("names and digits are visible ASCII")
    }
}

/// Room for four metrics, each with a prefix of up to 13 bytes, and a number of up to 17 digits and a point.
const TEXT_BYTES: usize = 4 * (13 + 18);
/// Longer durations are shown as this many µs, which is about 50 days.
const MICROS_MAX: u128 = u32::MAX as u128 * 1_000;
/// The decimal places of the milliseconds.
const DECIMALS: usize = 3;

/// A buffer on the stack, in which `Server-Timing` is formatted without allocating.
struct TimingText {
    bytes: [u8; TEXT_BYTES],
    len: usize,
}

impl TimingText {
    /// Appends the prefix, and the duration in milliseconds.
    fn push_metric(&mut self, prefix: &[u8], took: Duration) {
        self.push(prefix);

        // Write the digits of the microseconds from right to left. At least one must stand before the decimal point.
        let mut digits = [b'0'; 16];
        let point = digits.len() - DECIMALS;
        let mut first = digits.len();
        let mut rest = took.as_micros().min(MICROS_MAX) as u64;
        while rest > 0 || first >= point {
            first -= 1;
            digits[first] = b'0' + (rest % 10) as u8;
            rest /= 10;
        }

        self.push(&digits[first..point]);
        self.push(b".");
        self.push(&digits[point..]);
    }

    fn push(&mut self, bytes: &[u8]) {
        self.bytes[self.len..self.len + bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_milliseconds_with_three_places() {
        let micros = |us| Duration::from_micros(us);
        let timing = |us| RequestTiming::default().server_timing(micros(us)).to_str().unwrap().to_owned();
        for (us, text) in [(0, "0.000"), (7, "0.007"), (999, "0.999"), (1_000, "1.000"), (12_345_678, "12345.678")] {
            assert_eq!(timing(us), format!("total;dur={text}"));
        }
        let timing = RequestTiming {
            body: Some(micros(2_500)),
            store: Some(micros(40)),
            quorum: Some(micros(900)),
            ..RequestTiming::default()
        };
        let text = "total;dur=4.000, body;dur=2.500, store;dur=0.040, quorum;dur=0.900";
        assert_eq!(timing.server_timing(micros(4_000)), text);
    }

    #[test]
    fn the_longest_fits() {
        let longest = Some(Duration::MAX);
        let timing = RequestTiming { body: longest, store: longest, quorum: longest, ..RequestTiming::default() };
        assert!(timing.server_timing(Duration::MAX).len() <= TEXT_BYTES);
    }
}
