//! Trace and timings of one request.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use rondo_coordinator::Trace;
use rondo_traces::SpanPosition;
use tracing::field::DisplayValue;

/// What a handler records about a request for `Server-Timing` and the log.
#[derive(Debug, Default)]
pub(crate) struct RequestTiming {
    /// The trace that all operations carry to the other nodes.
    pub(crate) trace: Option<Arc<Trace>>,
    /// Time to read the upload.
    pub(crate) body: Option<Duration>,
    /// Time until this node's own disk had answered a read.
    pub(crate) store: Option<Duration>,
    /// Time until enough replicas had answered, or until the request had failed.
    pub(crate) quorum: Option<Duration>,
    /// What the request waited for, if it was slow.
    pub(crate) steps: Option<Box<str>>,
}

impl RequestTiming {
    /// Allocates nothing for a request without a trace.
    pub(crate) fn new(parent: Option<SpanPosition>, request_id: &str) -> Self {
        let trace = parent.map(|SpanPosition { trace: trace_id, span: parent_id, flags }| {
            Arc::new(Trace { trace_id, parent_id, flags, request_id: request_id.into() })
        });
        Self::of(trace)
    }

    /// For one operation of a batch.
    pub(crate) fn of(trace: Option<Arc<Trace>>) -> Self {
        Self { trace, ..Self::default() }
    }

    /// Adds what a slow read or write of the request waited for. A request can have several.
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

    /// The value of `Server-Timing`, in milliseconds with three decimals. `body` and `quorum` follow each other within
    /// `total`. `store` is a part of `quorum`.
    pub(crate) fn server_timing(&self, total: Duration) -> HeaderValue {
        let mut text = TimingText { bytes: [0; TEXT_BYTES], len: 0 };
        text.metric(b"total;dur=", total);
        for (name, took) in
            [(&b", body;dur="[..], self.body), (b", store;dur=", self.store), (b", quorum;dur=", self.quorum)]
        {
            took.inspect(|took| text.metric(name, *took));
        }
        HeaderValue::from_bytes(&text.bytes[..text.len]).expect("names and digits are visible ASCII")
    }
}

/// Four names of up to 13 bytes, and four numbers of up to 17 digits and a point: more than a day in µs.
const TEXT_BYTES: usize = 4 * (13 + 18);

struct TimingText {
    bytes: [u8; TEXT_BYTES],
    len: usize,
}

impl TimingText {
    fn metric(&mut self, name: &[u8], took: Duration) {
        self.push(name);
        let micros = took.as_micros().min(u128::from(u32::MAX) * 1_000) as u64;
        let mut digits = [b'0'; 16];
        let (mut rest, mut first) = (micros, digits.len());
        // At least `0.000`: the decimal point is before the last three digits.
        while rest > 0 || first > digits.len() - 4 {
            first -= 1;
            digits[first] = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        let point = digits.len() - 3;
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
