//! Ids of requests and of writes.

use std::fmt;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use rondo_coordinator::Trace;
use rondo_ring::Random;
use rondo_storage::versions::{LinePosition, Metadata, Series};
use tokio::time::Instant;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::problem::Problem;
use crate::telemetry::trace::TraceParent;

pub(crate) const X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// It does not begin with `Rondo-`, because earlier releases refuse such headers if they do not know them.
const IDEMPOTENCY_AGE: HeaderName = HeaderName::from_static("idempotency-age");
/// Says that the client has the answers to its earlier writes.
const IDEMPOTENCY_SERIES: HeaderName = HeaderName::from_static("idempotency-series");

/// Generates ids that no other request on any node has, except with a probability of 2⁻⁶⁴. One per worker.
pub(crate) struct RequestIds {
    base: u64,
    next: AtomicU64,
}

impl RequestIds {
    /// `base` must be random.
    pub(crate) fn new(base: u64) -> Self {
        Self { base, next: AtomicU64::new(0) }
    }

    /// The next id: distinct for 2⁶⁴ calls, and unlike the ids before it.
    pub(crate) fn number(&self) -> u64 {
        Random::nth(self.base, self.next.fetch_add(1, Ordering::Relaxed))
    }

    /// A new id for a write without an `Idempotency-Key`.
    pub(crate) fn write_id(&self) -> NonZeroU64 {
        // The client did not choose this id, so `IDEMPOTENT` is not set.
        NonZeroU64::new(self.number() & !IDEMPOTENT).unwrap_or(NonZeroU64::MIN)
    }

    /// A new request id: 16 hex digits.
    pub(crate) fn request_id(&self) -> String {
        let mut id = String::with_capacity(16);
        rondo_text::push_hex(&mut id, self.number(), 16);
        id
    }

    /// The request's id: the client's `X-Request-Id`, or else the trace id, or else a new one.
    pub(crate) fn request_id_for(&self, headers: &HeaderMap, parent: Option<TraceParent<'_>>) -> String {
        let own = headers.get(X_REQUEST_ID).and_then(visible);
        own.or(parent.map(|parent| parent.trace_text)).map_or_else(|| self.request_id(), str::to_owned)
    }
}

/// Bit that is set in a write id if it comes from an `Idempotency-Key`.
const IDEMPOTENT: u64 = 1 << 63;

/// An `Idempotency-Key`, and what comes with it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct IdempotencyKey {
    hash: u64,
    /// The `Idempotency-Age` of a retry, and when that arrived.
    age: Option<(Duration, Instant)>,
    series: Option<Series>,
    place: Option<LinePosition>,
    /// A hash of what a retry must share with its first attempt, beside the value and the metadata.
    details: u64,
}

impl IdempotencyKey {
    /// Whether the client says that an earlier attempt may have been applied.
    pub(crate) fn marks_retry(headers: &HeaderMap) -> bool {
        headers.get(IDEMPOTENCY_AGE).is_some_and(|age| !age.is_empty())
    }

    /// Reads the header. `None` if there is none.
    pub(crate) fn read(headers: &HeaderMap) -> Result<Option<Self>, Problem> {
        const NAME: &str = "Idempotency-Key";
        let mut values = headers.get_all(IDEMPOTENCY_KEY).iter().filter(|value| !value.is_empty());
        let Some(value) = values.next() else { return Ok(None) };
        let age = headers.get(IDEMPOTENCY_AGE).filter(|value| !value.is_empty());
        let age = age.map(|age| {
            let milliseconds = age.to_str().ok().and_then(|text| text.parse().ok());
            milliseconds.ok_or_else(|| bad_age(age))
        });
        let age = age.transpose()?.map(|milliseconds| (Duration::from_millis(milliseconds), Instant::now()));
        let series = headers.get(IDEMPOTENCY_SERIES).filter(|value| !value.is_empty()).map(read_series).transpose()?;
        let shown = String::from_utf8_lossy(value.as_bytes());
        match (visible(value), values.next()) {
            (Some(text), None) => Ok(Some(Self { hash: xxh3_64(text.as_bytes()), age, series, ..Self::default() })),
            (Some(_), Some(_)) => Err(Problem::parameter(NAME, &shown, "a single header with this name")),
            (None, _) => Err(Problem::parameter(NAME, &shown, "1 to 128 characters of visible ASCII")),
        }
    }

    /// The key of a line in a batch that has this key.
    pub(crate) fn of_line(self, index: usize) -> Self {
        Self { hash: xxh3_64(format!("{self}-{index}").as_bytes()), ..self }
    }

    /// This key for a line in this place of its batch.
    pub(crate) fn at(self, place: Option<LinePosition>) -> Self {
        Self { place, ..self }
    }

    /// This key for a write with a further detail. Only the fingerprint tells it, because a first attempt may have gone to an
    /// earlier release, which has made its id without that.
    pub(crate) fn with_detail(self, detail: u64) -> Self {
        Self { details: xxh3_64([self.details, detail].map(u64::to_le_bytes).as_flattened()), ..self }
    }

    pub(crate) fn hash(self) -> u64 {
        self.hash
    }

    pub(crate) fn place(self) -> Option<LinePosition> {
        self.place
    }

    /// The name of a renewal with this key. It does not depend on the value that an attempt finds, and is not taken for
    /// another write with the same key.
    pub(crate) fn of_renewal(self) -> WriteName {
        Self { hash: !self.hash, ..Self::default() }.of(None, &Metadata::default())
    }

    /// The series of the write. All lines of a batch have the same number in it, because they are answered together.
    pub(crate) fn series(self) -> Option<Series> {
        self.series
    }

    /// The time since the first attempt, if the client has marked this one as a retry.
    pub(crate) fn age(self) -> Option<Duration> {
        self.age.map(|(age, arrived)| age.saturating_add(arrived.elapsed()))
    }

    /// The name of a write with this key. Versions with the same id count as one, so a client that repeats a write after
    /// a lost response leaves one version. A part of the id comes from the content, so that the same key with another
    /// value is detected.
    pub(crate) fn of(self, value: Option<&Bytes>, metadata: &Metadata) -> WriteName {
        let mut content = Xxh3::new();
        let mut add = |part: &[u8]| {
            content.update(&(part.len() as u64).to_le_bytes());
            content.update(part);
        };
        [&metadata.content_type, &metadata.content_encoding].into_iter().for_each(|part| add(part));
        for (name, value) in &metadata.user {
            add(name);
            add(value);
        }
        value.into_iter().for_each(|value| add(value));
        let content_mask = (1 << Metadata::CONTENT_BITS) - 1;
        let content = content.digest();
        let id = (self.hash & !content_mask) | (content & content_mask) | IDEMPOTENT;
        let fingerprint = xxh3_64([self.hash, content ^ self.details].map(u64::to_le_bytes).as_flattened());
        let [id, fingerprint] = [id, fingerprint].map(|hash| NonZeroU64::new(hash).unwrap_or(NonZeroU64::MIN));
        WriteName { id, fingerprint }
    }
}

/// What tells a write with an `Idempotency-Key` from others.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteName {
    pub(crate) id: NonZeroU64,
    /// See [`Receipt::fingerprint`](rondo_storage::versions::Receipt::fingerprint).
    pub(crate) fingerprint: NonZeroU64,
}

impl WriteName {
    /// This name for one kind of write. A PUT and a patch with the same body differ in nothing else. The id stays, because a
    /// first attempt may have gone to an earlier release.
    pub(crate) fn of_kind(self, kind: u8) -> Self {
        Self {
            fingerprint: NonZeroU64::new(self.fingerprint.get() ^ u64::from(kind)).unwrap_or(self.fingerprint),
            ..self
        }
    }
}

impl fmt::Display for IdempotencyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.hash)
    }
}

fn read_series(value: &HeaderValue) -> Result<Series, Problem> {
    let parts = visible(value).and_then(|text| text.rsplit_once(':')).filter(|(name, _)| !name.is_empty());
    let series = |(name, number): (&str, &str)| {
        Some(Series { name: xxh3_64(name.as_bytes()) as u32, number: number.parse().ok()? })
    };
    parts.and_then(series).ok_or_else(|| {
        let allowed = "a name, a colon and a number from 1 to 4294967295, such as f3a9c1d2e07b:12";
        Problem::parameter("Idempotency-Series", &String::from_utf8_lossy(value.as_bytes()), allowed)
    })
}

fn bad_age(age: &HeaderValue) -> Problem {
    let allowed = "the milliseconds since the first attempt as an integer, such as 6200";
    Problem::parameter("Idempotency-Age", &String::from_utf8_lossy(age.as_bytes()), allowed)
}

fn visible(value: &HeaderValue) -> Option<&str> {
    value.to_str().ok().filter(|text| Trace::is_request_id(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &'static str, value: &str) -> String {
        let mut headers = HeaderMap::new();
        headers.insert(name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
        RequestIds::new(0).request_id_for(&headers, TraceParent::read(&headers))
    }

    #[test]
    fn the_same_idempotency_key_is_the_same_write() {
        let of = |values: &[&str]| {
            let mut headers = HeaderMap::new();
            for value in values {
                headers.append("idempotency-key", HeaderValue::from_str(value).unwrap());
            }
            IdempotencyKey::read(&headers)
        };
        assert_eq!(of(&["run-7"]).unwrap(), of(&["run-7"]).unwrap());
        assert_ne!(of(&["run-7"]).unwrap(), of(&["run-8"]).unwrap());
        assert_eq!((of(&[]).unwrap(), of(&[""]).unwrap()), (None, None));
        assert!(of(&["a", "b"]).is_err() && of(&["a b"]).is_err() && of(&[&"x".repeat(129)]).is_err());
    }

    #[test]
    fn a_name_and_what_is_written_name_the_write() {
        let [one, other] = [7 << 16, 8 << 16].map(|hash| IdempotencyKey { hash, ..IdempotencyKey::default() });
        let text = Metadata { content_type: Bytes::from_static(b"text/plain"), ..Metadata::default() };
        let (red, green) = (Bytes::from_static(b"red"), Bytes::from_static(b"green"));
        let id = one.of(Some(&red), &text).id;
        assert_eq!(id, one.of(Some(&red), &text.clone()).id);
        let others = [one.of(Some(&green), &text), one.of(Some(&red), &Metadata::default()), one.of(None, &text)];
        for same_name in others.map(|name| name.id) {
            assert!(same_name != id && Metadata::is_same_request(same_name.get(), id.get()));
        }
        assert!(!Metadata::is_same_request(other.of(Some(&red), &text).id.get(), id.get()));
    }

    #[test]
    fn a_fitting_name_is_echoed_and_any_other_replaced() {
        assert_eq!(id("x-request-id", "abc-1"), "abc-1");
        for bad in ["", "a b", "a\tb", "\u{e9}", &"x".repeat(129)] {
            let made = id("x-request-id", bad);
            assert!(made.len() == 16 && made.bytes().all(|b| b.is_ascii_hexdigit()), "{bad:?} gave {made:?}");
        }
    }

    #[test]
    fn a_trace_names_its_requests() {
        let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
        assert_eq!(id("traceparent", &format!("00-{trace}-00f067aa0ba902b7-01")), trace);
        assert_eq!(id("traceparent", "00-0-0-0").len(), 16);
    }

    #[test]
    fn names_are_distinct() {
        let ids = RequestIds::new(0);
        let made: std::collections::BTreeSet<_> = (0..1_000).map(|_| ids.request_id()).collect();
        assert_eq!(made.len(), 1_000);
    }
}
