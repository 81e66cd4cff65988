//! Code that the requests on single objects under `/v1/kv` share.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::HeaderValue;
use http::header::{ETAG, HeaderName};
use rondo_coordinator::{Bucket, Failure, Now, Outcome};
use rondo_server::RateLimits;
use rondo_storage::Key;
use rondo_storage::versions::document::{DocumentError, FieldTest, Mismatch};
use rondo_storage::versions::{CausalContext, Citations, ContextTokens, ETag, Object};
use rondo_text::counted;

use crate::admission::Reason;
use crate::auth::access::Client;
use crate::mistake::{Mistake, Warning};
use crate::problem::{Kind, Problem};
use crate::request::params::{RequestKind, RequestOptions};
use crate::request::restoring;
use crate::routes::kv::absence;
use crate::state::HttpState;
use crate::telemetry::request_id::IdempotencyKey;

pub(crate) const ACKS: HeaderName = HeaderName::from_static("rondo-acks");
pub(crate) const CONTEXT: HeaderName = HeaderName::from_static("rondo-context");
pub(crate) const DELETED: HeaderName = HeaderName::from_static("rondo-deleted");
pub(crate) const HINTED: HeaderName = HeaderName::from_static("rondo-hinted");
pub(crate) const IDEMPOTENCY_FINAL: HeaderName = HeaderName::from_static("idempotency-final");
pub(crate) const IDEMPOTENCY_REPLAYED: HeaderName = HeaderName::from_static("idempotency-replayed");
pub(crate) const EXPIRES: HeaderName = HeaderName::from_static("rondo-expires");
pub(crate) const QUORUM: HeaderName = HeaderName::from_static("rondo-quorum");
pub(crate) const SIBLINGS: HeaderName = HeaderName::from_static("rondo-siblings");

pub(crate) const JSON: &str = "application/json";

/// How often an operation that waits for a limit checks its access token.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);

/// The parts of a request that all object handlers need, with the defaults filled in.
#[derive(Clone)]
pub(crate) struct ObjectRequest {
    pub(crate) key: Key,
    pub(crate) bucket: Arc<Bucket>,
    pub(crate) tokens: Arc<ContextTokens>,
    pub(crate) options: RequestOptions,
    pub(crate) context: Option<CausalContext>,
    /// The `Idempotency-Key` of a write, if it has one.
    pub(crate) idempotency_key: Option<IdempotencyKey>,
    /// When the request times out, by the coordinator's clock.
    pub(crate) deadline: Now,
    /// The limits on the traffic of the bucket, if it has some.
    pub(crate) rate: Option<Arc<RateLimits>>,
    pub(crate) client: Client,
    /// Whether it counts in the [spare room](crate::admission::spare_room), and so not in the backlog.
    pub(crate) has_spare_room: bool,
    pub(crate) document: DocumentOptions,
    pub(crate) warning: Option<Warning>,
}

impl ObjectRequest {
    /// Counts the request towards the limits of its bucket, which may refuse it.
    pub(crate) fn admit(&mut self, state: &HttpState, kind: RequestKind) -> Result<(), Problem> {
        self.rate = state.admit_to_key(&self.key, &self.client).map_err(|problem| match kind {
            RequestKind::Write => problem.outcome(Outcome::NotApplied),
            RequestKind::Read => problem,
        })?;
        Ok(())
    }

    /// What the client has seen once it has read the object.
    pub(crate) fn seen<'a>(&self, object: &'a Object) -> Cow<'a, CausalContext> {
        object.seen_after(self.context.as_ref())
    }

    /// One of the operations of a request on many keys. Waits while the bucket or the access token is at its limits,
    /// before the timeout begins.
    pub(crate) async fn of_many(
        state: &HttpState,
        client: &Client,
        key: Key,
        options: RequestOptions,
    ) -> Result<Self, Problem> {
        let of_bucket = state.service().buckets().rate_limits(key.bucket());
        for rate in client.sender().map(|sender| &sender.rate).into_iter().chain(of_bucket.as_deref()) {
            while let Err(wait) = rate.admit(state.service().now()) {
                client.confirm(state)?;
                tokio::time::sleep(wait.min(CONFIRM_INTERVAL)).await;
            }
        }
        client.confirm(state)?;
        Self::admitted(state, client, key, options)
    }

    /// An operation of a request that the limits of its bucket have admitted.
    pub(crate) fn admitted(
        state: &HttpState,
        client: &Client,
        key: Key,
        options: RequestOptions,
    ) -> Result<Self, Problem> {
        restoring::check(state, key.bucket(), client)?;
        let service = state.service();
        let (bucket, rate, tokens) =
            (service.bucket(key.bucket()), service.buckets().rate_limits(key.bucket()), state.tokens()?);
        let (deadline, client) = (service.now() + options.timeout, client.clone());
        Ok(Self {
            key,
            bucket,
            tokens,
            options,
            context: None,
            idempotency_key: None,
            deadline,
            rate,
            client,
            has_spare_room: false,
            document: DocumentOptions::default(),
            warning: None,
        })
    }

    /// Counts the bytes of values towards the limits of the bucket and of the access token, if there are any.
    pub(crate) fn note_bytes(&self, state: &HttpState, bytes: impl Fn() -> usize) {
        for rate in self.client.sender().map(|sender| &sender.rate).into_iter().chain(self.rate.as_deref()) {
            rate.note_bytes(bytes(), state.service().now());
        }
    }

    /// The largest value that this request can store, in bytes.
    pub(crate) fn value_bytes_max(&self, state: &HttpState) -> usize {
        state.value_bytes_max(&self.bucket, &self.client)
    }

    /// Whether a write in this bucket can build on the stored value.
    pub(crate) fn can_edit(&self) -> bool {
        self.bucket.holds_documents() || self.bucket.is_linearizable()
    }

    /// Starts the timeout again. Called after an upload, because its time does not count.
    pub(crate) fn restart_timeout(&mut self, state: &HttpState) {
        self.deadline = state.service().now() + self.options.timeout;
    }

    /// When the timeout was started. Until the request first waits, this saves a reading of the clock.
    pub(crate) fn began(&self) -> Now {
        self.deadline.saturating_sub(self.options.timeout)
    }

    /// Time since the timeout was started.
    pub(crate) fn elapsed(&self, state: &HttpState) -> Duration {
        state.service().now().saturating_sub(self.began())
    }
}

/// What a request says about the JSON in a value.
#[derive(Clone, Debug, Default)]
pub(crate) struct DocumentOptions {
    /// What came with the context. See [`Object::seen_fields`](rondo_storage::versions::Object::seen_fields).
    pub(crate) seen_fields: Bytes,
    /// Whether the request sets the TTL of a key that exists.
    pub(crate) sets_ttl: bool,
    /// Whether it has asked to keep that.
    pub(crate) keeps_ttl: bool,
    /// The names that lead to the field. None for the whole value.
    pub(crate) field: Vec<String>,
    pub(crate) wants_conflicts: bool,
    /// The tests that the stored value must pass for the write to happen.
    pub(crate) if_fields: Box<[FieldTest]>,
    /// For an addition that may have been carried out before: what its client had seen before the first attempt.
    pub(crate) repeats: Option<CausalContext>,
}

/// The error response for a failed request. For a write it contains the outcome.
pub(crate) fn failed(state: &HttpState, failure: Failure, asked: &ObjectRequest, kind: RequestKind) -> Problem {
    let telling =
        |problem: Problem, outcome| if kind == RequestKind::Write { problem.outcome(outcome) } else { problem };
    let rule = if asked.bucket.is_linearizable() {
        "; a linearizable bucket always needs a majority of all replicas"
    } else {
        ""
    };
    match failure {
        Failure::Unavailable { required, acked, n, outcome } => {
            let why = missing_replicas(state, asked, kind).unwrap_or_else(|| "the others cannot be reached".into());
            let detail = match acked < required {
                true => format!("{}: {why}", answered(acked, required)),
                false => format!(
                    "{acked} responded, but more are required, for example while a partition is moving: {why}",
                    acked = counted(acked, "replica", "replicas")
                ),
            };
            telling(Problem::new(Kind::Unavailable, detail + rule).counting(required, acked, n), outcome)
        }
        Failure::TimedOut { required, acked, n, outcome } => {
            let shown = format_duration(asked.options.timeout);
            let why = missing_replicas(state, asked, kind).map(|why| format!(": {why}{rule}")).unwrap_or_default();
            let detail = format!("after {shown}, {}{why}", answered(acked, required));
            telling(Problem::new(Kind::TimedOut, detail).counting(required, acked, n), outcome)
        }
        Failure::ContextNotReached => {
            Problem::new(Kind::ContextNotReached, "no reachable replica has the write that Rondo-Context refers to")
        }
        Failure::TooManySiblings { count, max, context, citations } => {
            too_many_siblings(count, max, &context, &citations, asked)
        }
        Failure::ConditionFailed { etag, context, citations } => {
            condition_failed(etag.as_ref(), &context, &citations, asked)
        }
        Failure::IdempotencyKeyReused => {
            let detail = "this Idempotency-Key was already used for a write to this key with a different value or \
                 batch position; use a new Idempotency-Key for each write";
            telling(Problem::new(Kind::IdempotencyKeyReused, detail).naming("Idempotency-Key", ""), Outcome::NotApplied)
        }
        Failure::OutcomeForgotten => {
            let detail = "the record of an earlier attempt may have been discarded, so the retry was not applied; \
                 read the key to see whether the write succeeded";
            telling(Problem::new(Kind::OutcomeForgotten, detail), Outcome::Unknown)
        }
        Failure::Overtaken => {
            let detail = "another attempt of this batch has already applied a later line to the key, so this line \
                          cannot be applied";
            telling(Problem::new(Kind::Overtaken, detail), Outcome::NotApplied)
        }
        Failure::Locked(_) => {
            let shown = format_duration(asked.options.timeout);
            let detail = format!("after {shown}, the key is still locked by transactions; nothing was written");
            telling(Problem::new(Kind::TimedOut, detail), Outcome::NotApplied)
        }
        Failure::NotANumber => {
            let detail = "the value is not an integer, or the sum would be out of range; nothing was written";
            telling(Problem::new(Kind::NotANumber, detail), Outcome::NotApplied)
        }
        // Clients that were generated from an earlier release expect a context in every 409 of a PUT.
        Failure::Document(error @ DocumentError::ContextTooOld) => {
            let refused = asked.context.clone().unwrap_or_default();
            let token = asked.tokens.seal_with_seen_fields(&asked.key, &refused, &asked.document.seen_fields);
            telling(Problem::from(error).member("context", &token), Outcome::NotApplied)
        }
        Failure::Document(error) => telling(error.into(), Outcome::NotApplied),
        Failure::LowDisk => telling(
            Problem::new(Kind::LowDisk, "a replica's disk is nearly full; nothing was written, but reads still work"),
            Outcome::NotApplied,
        ),
        Failure::Busy | Failure::IndexBuilding(_) | Failure::QueryTooOld | Failure::NeedsMemory(_) => telling(
            Problem::new(
                Kind::Refused(Reason::Queues),
                "too many requests are waiting for disks or other nodes; the request was not started",
            ),
            Outcome::NotApplied,
        ),
        // Only a node that forwarded a write gets this. It asks the present replicas.
        Failure::Moved(_) => telling(
            Problem::new(Kind::Unavailable, "the key has moved to other nodes; the request was not started"),
            Outcome::NotApplied,
        ),
    }
}

/// Such as `1 of 2 required replicas responded`.
pub(crate) fn answered(acked: u8, required: u8) -> String {
    format!("{acked} of {} responded", counted(required, "required replica", "required replicas"))
}

impl From<DocumentError> for Problem {
    fn from(error: DocumentError) -> Self {
        let kind = match error {
            DocumentError::RemovesTtl => return Mistake::RemovedTtl.refusal(),
            DocumentError::BadJson(_) => Kind::BadJson,
            DocumentError::StoredNotJson => Kind::NotJson,
            DocumentError::TooDeep | DocumentError::TooManyFields | DocumentError::PathTooLong => {
                Kind::DocumentTooLarge
            }
            DocumentError::BadPatch(_) => Kind::BadRequest,
            DocumentError::PatchFailed(_, Mismatch::BelowMin | Mismatch::AboveMax) => Kind::OutOfBounds,
            DocumentError::PatchFailed(..) => Kind::PatchFailed,
            DocumentError::NeedsRegister => Kind::MediaType,
            DocumentError::OutOfBounds(_) => Kind::OutOfBounds,
            DocumentError::TooLarge | DocumentError::PatchTooLarge => Kind::ValueTooLarge,
            DocumentError::NotANumber => Kind::NotANumber,
            DocumentError::Missing => Kind::NoSuchKey,
            DocumentError::ContextTooOld => Kind::ContextTooOld,
            DocumentError::KeyReused => Kind::IdempotencyKeyReused,
        };
        Self::new(kind, error.to_string())
    }
}

/// Names the replicas that are missing at the moment, if this node misses any.
pub(super) fn missing_replicas(state: &HttpState, asked: &ObjectRequest, kind: RequestKind) -> Option<String> {
    let (view, service) = (state.view().ok()?, state.service());
    let n = view.replication(asked.key.bucket(), asked.bucket.first_n());
    let missing = absence::of_replicas(&view, asked.key.token(), n, kind, |node| service.is_failing(node));
    (!missing.is_empty()).then_some(missing)
}

fn too_many_siblings(
    count: u32,
    max: u16,
    context: &CausalContext,
    citations: &Citations,
    asked: &ObjectRequest,
) -> Problem {
    let token = asked.tokens.seal_with_seen_fields(&asked.key, context, &citations.0);
    let why = if count > max.into() {
        counted(max, "is allowed", "are allowed")
    } else {
        "which are too large together (see limits.siblings_bytes)".into()
    };
    let detail = format!(
        "the key would have {count}, {why}; write with this context to resolve them",
        count = counted(count, "version", "versions")
    );
    Problem::new(Kind::TooManySiblings, detail).member("context", &token).header(CONTEXT, header_text(token))
}

/// A 412 with the current ETag and context, which the next attempt needs.
pub(crate) fn condition_failed(
    etag: Option<&ETag>,
    context: &CausalContext,
    citations: &Citations,
    asked: &ObjectRequest,
) -> Problem {
    let token = asked.tokens.seal_with_seen_fields(&asked.key, context, &citations.0);
    let detail = match etag {
        Some(_) if !asked.document.if_fields.is_empty() => {
            "a field is missing or does not have the value that the condition expects"
        }
        Some(_) => {
            "the key already exists, or has changed since it was read; this response contains its current ETag and \
             context"
        }
        None => "the key has no value",
    };
    let problem = Problem::new(Kind::ConditionFailed, detail).member("etag", &etag.map(ETag::as_str));
    let problem = problem.member("context", &token).header(CONTEXT, header_text(token));
    match etag.map(|etag| quoted(etag.as_str())) {
        Some((name, value)) => problem.header(name, value),
        None => problem,
    }
}

fn format_duration(duration: Duration) -> String {
    format!("{} ms", duration.as_millis())
}

/// A header value from text that this node has made: numbers, hex and base64.
pub(crate) fn header_text(text: String) -> HeaderValue {
    HeaderValue::from_maybe_shared(Bytes::from(text)).expect("text made by this node is visible ASCII")
}

/// The value of `Rondo-Acks`, such as `2/3`. The usual ones take no allocation.
pub(crate) fn acks(acks: u8, n: u8) -> HeaderValue {
    match (acks, n) {
        (1, 3) => const { HeaderValue::from_static("1/3") },
        (2, 3) => const { HeaderValue::from_static("2/3") },
        (0..=9, 0..=9) => HeaderValue::from_bytes(&[b'0' + acks, b'/', b'0' + n]).expect("two digits and a slash"),
        _ => header_text(format!("{acks}/{n}")),
    }
}

/// The value of `Rondo-Quorum`.
pub(crate) fn kind(sloppy: bool) -> HeaderValue {
    if sloppy { const { HeaderValue::from_static("sloppy") } } else { const { HeaderValue::from_static("strict") } }
}

/// The `ETag` header, with quotes around the value.
pub(crate) fn quoted(etag: &str) -> (HeaderName, HeaderValue) {
    let mut text = String::with_capacity(etag.len() + 2);
    text.push('"');
    text.push_str(etag);
    text.push('"');
    (ETAG, header_text(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acks_are_a_fraction() {
        assert_eq!(acks(2, 3), "2/3");
        assert_eq!(acks(0, 7), "0/7");
        assert_eq!(acks(10, 3), "10/3");
    }

    #[test]
    fn an_etag_is_quoted() {
        assert_eq!(quoted("a-1"), (ETAG, HeaderValue::from_static("\"a-1\"")));
    }
}
