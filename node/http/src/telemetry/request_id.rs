//! Creates the ids of requests and of writes, and reads the `Idempotency-*` headers.
//!
//! A *request id* appears in `X-Request-Id`, in error responses and in the log. It serves only to find a request again.
//!
//! A *write id* is stored with the version that a write creates, and lets the replicas recognise a retry. Without an
//! `Idempotency-Key`, it is random ([`RequestIds`]). With one, it is derived from that key and from the write's content
//! ([`IdempotencyKey`]), so that every attempt gets the same id on any node:
//!
//! | bits | content |
//! |---|---|
//! | 63 | 1, to mark an id that comes from an `Idempotency-Key` |
//! | 16 to 62 | a hash of the `Idempotency-Key` |
//! | 0 to 15 | a hash of the value and the metadata |
//!
//! A retry has the same id. If a client reuses its key for another value, only the low bits differ, which reveals the
//! mistake.
//!
//! These hashes are so short that two different writes could get the same id, and one would be dropped as a retry. So
//! the id is paired with a 64-bit hash, the *fingerprint*. The pair is the write's *name* ([`WriteName`]):
//!
//! ```text
//! IdempotencyKey::read(headers) -> .write_name_for(value, metadata) -> WriteName { id, fingerprint }
//! ```
//!
//! The attempts of one write can reach nodes of different releases, so how the id is computed must not change. Anything
//! else that should distinguish two writes goes only into the fingerprint (`with_detail` and `of_kind`).
//!
//! Two more headers can accompany an `Idempotency-Key`. `Idempotency-Age` marks a retry. `Idempotency-Series` numbers
//! the writes that a client sends one at a time, and so tells the replicas that the earlier ones will not be retried.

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
/// Marks a retry, and gives the milliseconds since the first attempt. The name does not begin with `Rondo-`, because
/// earlier releases refuse such headers if they do not know them.
const IDEMPOTENCY_AGE: HeaderName = HeaderName::from_static("idempotency-age");
/// Numbers the write within a named series. By sending number 12, the client says that it has the responses to all
/// writes with lower numbers.
const IDEMPOTENCY_SERIES: HeaderName = HeaderName::from_static("idempotency-series");

/// Generates ids that no other request on any node has, except with a probability of 2⁻⁶⁴. Each worker has its own.
pub(crate) struct RequestIds {
    base: u64,
    next: AtomicU64,
}

impl RequestIds {
    /// `base` must be random.
    pub(crate) fn new(base: u64) -> Self {
        Self { base, next: AtomicU64::new(0) }
    }

    /// The next number of a pseudo-random sequence, which does not repeat within 2⁶⁴ calls.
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
        if let Some(id) = headers.get(X_REQUEST_ID).and_then(id_text) {
            return id.to_owned();
        }
        match parent {
            Some(parent) => parent.trace_text.to_owned(),
            None => self.request_id(),
        }
    }
}

/// Bit that is set in a write id if it comes from an `Idempotency-Key`.
const IDEMPOTENT: u64 = 1 << 63;

/// A request's `Idempotency-Key`, together with the related headers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct IdempotencyKey {
    /// A hash of the header's text.
    hash: u64,
    /// The `Idempotency-Age` of a retry, and the time when this node read that header.
    age: Option<(Duration, Instant)>,
    /// The `Idempotency-Series`.
    series: Option<Series>,
    /// If this key belongs to one operation (a *line*) of a batch, the line's position. Replicas record it, so that a
    /// retried batch cannot apply an earlier line after a later one.
    place: Option<LinePosition>,
    /// A hash of everything that was passed to `with_detail`. 0 for most writes.
    details: u64,
}

impl IdempotencyKey {
    /// Whether the client says that an earlier attempt may have been applied.
    pub(crate) fn marks_retry(headers: &HeaderMap) -> bool {
        headers.get(IDEMPOTENCY_AGE).is_some_and(|age| !age.is_empty())
    }

    /// Reads `Idempotency-Key` and the related headers. `None` if the request has no key. An empty header counts as
    /// absent.
    pub(crate) fn read(headers: &HeaderMap) -> Result<Option<Self>, Problem> {
        let mut values = headers.get_all(IDEMPOTENCY_KEY).iter().filter(|value| !value.is_empty());
        let Some(value) = values.next() else { return Ok(None) };

        let age = match headers.get(IDEMPOTENCY_AGE) {
            Some(age) if !age.is_empty() => Some((read_age(age)?, Instant::now())),
            _ => None,
        };
        let series = match headers.get(IDEMPOTENCY_SERIES) {
            Some(series) if !series.is_empty() => Some(read_series(series)?),
            _ => None,
        };

        let Some(text) = id_text(value) else {
            return Err(invalid_header("Idempotency-Key", value, "1 to 128 characters of visible ASCII"));
        };
        if values.next().is_some() {
            return Err(invalid_header("Idempotency-Key", value, "a single header with this name"));
        }
        Ok(Some(Self { hash: xxh3_64(text.as_bytes()), age, series, ..Self::default() }))
    }

    /// Derives the key for one line of a batch from the batch's key, so that each line is a write of its own.
    pub(crate) fn of_line(self, index: usize) -> Self {
        Self { hash: xxh3_64(format!("{self}-{index}").as_bytes()), ..self }
    }

    /// Records the position of the key's line in its batch.
    pub(crate) fn with_position(self, place: Option<LinePosition>) -> Self {
        Self { place, ..self }
    }

    /// Adds something besides the value and the metadata that a retry must share with its first attempt. For example, a
    /// line that stores several siblings adds a hash of each. This changes only the fingerprint, not the id.
    pub(crate) fn with_detail(self, detail: u64) -> Self {
        Self { details: hash_pair(self.details, detail), ..self }
    }

    /// The hash of the `Idempotency-Key` alone.
    pub(crate) fn hash(self) -> u64 {
        self.hash
    }

    pub(crate) fn place(self) -> Option<LinePosition> {
        self.place
    }

    /// The name of a TTL renewal with this key. It leaves out the content, because a renewal has none of its own, and
    /// each attempt may find another stored value.
    pub(crate) fn renewal_write_name(self) -> WriteName {
        // Inverting the hash keeps the renewal from being mistaken for another write with the same key.
        let inverted = Self { hash: !self.hash, ..Self::default() };
        inverted.write_name_for(None, &Metadata::default())
    }

    /// The series of the write. All lines of a batch have the same number in it, because they share one response.
    pub(crate) fn series(self) -> Option<Series> {
        self.series
    }

    /// The time since the first attempt, if the client has marked this request as a retry: the `Idempotency-Age`, plus
    /// the time that the request has spent on this node.
    pub(crate) fn age(self) -> Option<Duration> {
        self.age.map(|(age, arrived)| age.saturating_add(arrived.elapsed()))
    }

    /// The name of a write with this key and this content.
    ///
    /// Versions with the same id count as one, so a client that retries a write after a lost response leaves one
    /// version. A part of the id comes from the content, so that reusing the key for another value is detected.
    pub(crate) fn write_name_for(self, value: Option<&Bytes>, metadata: &Metadata) -> WriteName {
        let content = hash_content(value, metadata);

        // `CONTENT_BITS` is 16, so the mask selects the bits 0 to 15 of the id.
        let content_mask = (1 << Metadata::CONTENT_BITS) - 1;
        let id = (self.hash & !content_mask) | (content & content_mask) | IDEMPOTENT;
        let fingerprint = hash_pair(self.hash, content ^ self.details);

        WriteName {
            id: NonZeroU64::new(id).unwrap_or(NonZeroU64::MIN),
            fingerprint: NonZeroU64::new(fingerprint).unwrap_or(NonZeroU64::MIN),
        }
    }
}

/// Hashes a write's value and the metadata that the client has chosen.
fn hash_content(value: Option<&Bytes>, metadata: &Metadata) -> u64 {
    let mut hasher = Xxh3::new();

    // Each part is preceded by its length, so that moving bytes from one part to the next changes the hash.
    let mut add = |part: &[u8]| {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    };

    add(&metadata.content_type);
    add(&metadata.content_encoding);
    for (name, value) in &metadata.user {
        add(name);
        add(value);
    }
    if let Some(value) = value {
        add(value);
    }
    hasher.digest()
}

fn hash_pair(first: u64, second: u64) -> u64 {
    xxh3_64([first.to_le_bytes(), second.to_le_bytes()].as_flattened())
}

/// Identifies a write with an `Idempotency-Key`. All attempts of the write have the same name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteName {
    /// The write id, which is stored with the version.
    pub(crate) id: NonZeroU64,
    /// A full-length hash of the key and the content, which is stored in the write's
    /// [receipt](rondo_storage::versions::Receipt::fingerprint).
    pub(crate) fingerprint: NonZeroU64,
}

impl WriteName {
    /// Mixes the kind of write into the fingerprint, because a PUT and a patch with the same body differ in nothing
    /// else. The id stays the same, because the first attempt may have gone to an earlier release, which computes the
    /// id without the kind.
    pub(crate) fn of_kind(self, kind: u8) -> Self {
        let mixed = self.fingerprint.get() ^ u64::from(kind);
        Self { fingerprint: NonZeroU64::new(mixed).unwrap_or(self.fingerprint), ..self }
    }
}

impl fmt::Display for IdempotencyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.hash)
    }
}

/// Parses `Idempotency-Series`, which has the form `NAME:NUMBER`.
fn read_series(value: &HeaderValue) -> Result<Series, Problem> {
    if let Some(text) = id_text(value)
        && let Some((name, number)) = text.rsplit_once(':')
        && !name.is_empty()
        && let Ok(number) = number.parse()
    {
        return Ok(Series { name: xxh3_64(name.as_bytes()) as u32, number });
    }

    let allowed = "a name, a colon and a number from 1 to 4294967295, such as f3a9c1d2e07b:12";
    Err(invalid_header("Idempotency-Series", value, allowed))
}

/// Parses `Idempotency-Age`.
fn read_age(value: &HeaderValue) -> Result<Duration, Problem> {
    let Some(milliseconds) = value.to_str().ok().and_then(|text| text.parse().ok()) else {
        let allowed = "the milliseconds since the first attempt as an integer, such as 6200";
        return Err(invalid_header("Idempotency-Age", value, allowed));
    };
    Ok(Duration::from_millis(milliseconds))
}

fn invalid_header(name: &str, value: &HeaderValue, allowed: &'static str) -> Problem {
    Problem::parameter(name, &String::from_utf8_lossy(value.as_bytes()), allowed)
}

/// The text of a header, if it is valid as an id: 1 to 128 characters of visible ASCII.
fn id_text(value: &HeaderValue) -> Option<&str> {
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
        let id = one.write_name_for(Some(&red), &text).id;
        assert_eq!(id, one.write_name_for(Some(&red), &text.clone()).id);
        let others = [
            one.write_name_for(Some(&green), &text),
            one.write_name_for(Some(&red), &Metadata::default()),
            one.write_name_for(None, &text),
        ];
        for same_name in others.map(|name| name.id) {
            assert!(same_name != id && Metadata::is_same_request(same_name.get(), id.get()));
        }
        assert!(!Metadata::is_same_request(other.write_name_for(Some(&red), &text).id.get(), id.get()));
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
