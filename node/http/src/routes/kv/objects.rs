//! What all requests on one key share: the checked request, and the names and values of the response headers.
//!
//! The central type is [`ObjectRequest`], which the handlers pass around under the name `request`. The submodule
//! [`failures`] turns the coordinator's failures into error responses.
//!
//! A request on many keys, such as a dump, creates an `ObjectRequest` for each of them. Every request counts towards
//! two *rate limits*, if they are set: that of the client's access token, and that of the bucket.

mod failures;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::HeaderValue;
use http::header::{ETAG, HeaderName};
use rondo_coordinator::{Bucket, Now, Outcome};
use rondo_server::RateLimits;
use rondo_storage::Key;
use rondo_storage::versions::document::FieldTest;
use rondo_storage::versions::{CausalContext, ContextTokens, Object};

pub(crate) use self::failures::{answered, condition_failed, failed, missing_replicas};
use crate::auth::access::Client;
use crate::mistake::Warning;
use crate::problem::Problem;
use crate::request::params::{RequestKind, RequestOptions};
use crate::request::restoring;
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

/// How often an operation that waits for a rate limit checks that its access token is still valid.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);

/// A checked request on one key, with the defaults of its bucket filled in. It does not include the value.
#[derive(Clone)]
pub(crate) struct ObjectRequest {
    pub(crate) key: Key,
    pub(crate) bucket: Arc<Bucket>,
    /// Encodes and decodes the tokens in `Rondo-Context`.
    pub(crate) tokens: Arc<ContextTokens>,
    /// The quorums, the timeout and the TTL.
    pub(crate) options: RequestOptions,
    /// The versions that the client has seen. A write replaces them, and a read returns nothing older.
    pub(crate) context: Option<CausalContext>,
    /// The `Idempotency-Key` of a write, if it has one.
    pub(crate) idempotency_key: Option<IdempotencyKey>,
    /// When the request times out, by the coordinator's clock.
    pub(crate) deadline: Now,
    /// The bucket's rate limits, if it has any.
    pub(crate) rate: Option<Arc<RateLimits>>,
    pub(crate) client: Client,
    /// Whether this is an operation that a batch runs beyond its usual number of concurrent ones. The batch has
    /// reserved [spare room](crate::admission::spare_room) for it, a separate allowance, so it does not count towards
    /// the node's limit on waiting requests.
    pub(crate) has_spare_room: bool,
    pub(crate) document: DocumentOptions,
    /// A warning for the client, if the request is valid but probably a mistake.
    pub(crate) warning: Option<Warning>,
}

impl ObjectRequest {
    /// Counts the request towards its bucket's rate limits, and stores those in `rate`. Fails if a limit is reached, or
    /// if the bucket accepts no requests at present.
    pub(crate) fn admit(&mut self, state: &HttpState, kind: RequestKind) -> Result<(), Problem> {
        self.rate = state.admit_to_key(&self.key, &self.client).map_err(|problem| match kind {
            RequestKind::Write => problem.outcome(Outcome::NotApplied),
            RequestKind::Read => problem,
        })?;
        Ok(())
    }

    /// The causal context for the response: what the client has seen once it has read this object.
    pub(crate) fn seen<'a>(&self, object: &'a Object) -> Cow<'a, CausalContext> {
        object.seen_after(self.context.as_ref())
    }

    /// Creates one operation of a request on many keys, such as a dump.
    ///
    /// If the access token or the bucket is at its rate limit, this waits instead of refusing. The operation's timeout
    /// begins after the wait.
    pub(crate) async fn for_bulk_request(
        state: &HttpState,
        client: &Client,
        key: Key,
        options: RequestOptions,
    ) -> Result<Self, Problem> {
        let bucket_rate = state.service().buckets().rate_limits(key.bucket());
        for rate in rate_limits(client, bucket_rate.as_deref()) {
            // `admit` counts the operation, or returns how long to wait. `confirm` fails if the access token has been
            // revoked meanwhile.
            while let Err(wait) = rate.admit(state.service().now()) {
                client.confirm(state)?;
                tokio::time::sleep(wait.min(CONFIRM_INTERVAL)).await;
            }
        }

        client.confirm(state)?;
        Self::admitted(state, client, key, options)
    }

    /// Creates an operation of a request that the rate limits have already admitted. Its timeout begins now.
    pub(crate) fn admitted(
        state: &HttpState,
        client: &Client,
        key: Key,
        options: RequestOptions,
    ) -> Result<Self, Problem> {
        // A linearizable bucket that has lost most replicas of some keys refuses everything but a restore from a
        // backup.
        restoring::check(state, key.bucket(), client)?;

        let service = state.service();
        let bucket = service.bucket(key.bucket());
        let rate = service.buckets().rate_limits(key.bucket());
        let tokens = state.tokens()?;

        Ok(Self {
            key,
            bucket,
            tokens,
            options,
            context: None,
            idempotency_key: None,
            deadline: service.now() + options.timeout,
            rate,
            client: client.clone(),
            has_spare_room: false,
            document: DocumentOptions::default(),
            warning: None,
        })
    }

    /// Counts the bytes of values towards the rate limits of the access token and of the bucket. If there are no
    /// limits, `bytes` is not called.
    pub(crate) fn note_bytes(&self, state: &HttpState, bytes: impl Fn() -> usize) {
        for rate in rate_limits(&self.client, self.rate.as_deref()) {
            rate.note_bytes(bytes(), state.service().now());
        }
    }

    /// The largest value that this request can store, in bytes.
    pub(crate) fn value_bytes_max(&self, state: &HttpState) -> usize {
        state.value_bytes_max(&self.bucket, &self.client)
    }

    /// Whether the bucket supports writes that build on the stored value: patches and increments.
    pub(crate) fn can_edit(&self) -> bool {
        self.bucket.holds_documents() || self.bucket.is_linearizable()
    }

    /// Starts the timeout again. Handlers call this after an upload, which does not count towards the timeout.
    pub(crate) fn restart_timeout(&mut self, state: &HttpState) {
        self.deadline = state.service().now() + self.options.timeout;
    }

    /// When the timeout was started. Until the request first waits, this can stand in for the current time, which saves
    /// reading the clock.
    pub(crate) fn began(&self) -> Now {
        self.deadline.saturating_sub(self.options.timeout)
    }

    /// The time since the timeout was started.
    pub(crate) fn elapsed(&self, state: &HttpState) -> Duration {
        state.service().now().saturating_sub(self.began())
    }
}

/// The rate limits that apply to a request: first the access token's, then the bucket's. Either may be absent.
#[inline]
fn rate_limits<'a>(client: &'a Client, bucket_rate: Option<&'a RateLimits>) -> impl Iterator<Item = &'a RateLimits> {
    let token_rate = client.sender().map(|sender| &sender.rate);
    token_rate.into_iter().chain(bucket_rate)
}

/// The options for reading a part of a JSON value, and for writes that build on the stored value.
#[derive(Clone, Debug, Default)]
pub(crate) struct DocumentOptions {
    /// The bytes that the client's `Rondo-Context` carries beside the vector clock. Their meaning depends on the value:
    /// - For a document: the [fields that the client has seen](rondo_storage::versions::Object::seen_fields).
    /// - For any other value: receipts (records of the idempotency keys) of recent writes that the client has seen.
    ///   This write replaces those writes and stores their receipts, so that a late retry of one is recognised even on
    ///   a replica that had missed it (V14).
    pub(crate) seen_fields: Bytes,
    /// Whether the request itself names a TTL, as opposed to getting the bucket's default.
    pub(crate) sets_ttl: bool,
    /// Whether the request has `keep_ttl`, with which an existing key keeps its TTL.
    pub(crate) keeps_ttl: bool,
    /// The names that lead to the requested field, such as `["items", "tea"]`. Empty for the whole value.
    pub(crate) field: Vec<String>,
    /// Whether a read also returns the concurrent values that the document does not show.
    pub(crate) wants_conflicts: bool,
    /// The tests that the stored value must pass for the write to happen.
    pub(crate) if_fields: Box<[FieldTest]>,
    /// For the retry of an increment: what the client had seen before its first attempt.
    pub(crate) repeats: Option<CausalContext>,
}

/// A header value from text that this node has made: numbers, hex and base64.
pub(crate) fn header_text(text: String) -> HeaderValue {
    HeaderValue::from_maybe_shared(Bytes::from(text)).expect("text made by this node is visible ASCII")
}

/// The value of `Rondo-Acks`, such as `2/3`. The most common values need no allocation.
pub(crate) fn acks(acks: u8, n: u8) -> HeaderValue {
    match (acks, n) {
        (1, 3) => const { HeaderValue::from_static("1/3") },
        (2, 3) => const { HeaderValue::from_static("2/3") },
        (0..=9, 0..=9) => HeaderValue::from_bytes(&[b'0' + acks, b'/', b'0' + n]).expect("two digits and a slash"),
        _ => header_text(format!("{acks}/{n}")),
    }
}

/// The value of `Rondo-Quorum`.
pub(crate) fn quorum_kind_header(sloppy: bool) -> HeaderValue {
    if sloppy { const { HeaderValue::from_static("sloppy") } } else { const { HeaderValue::from_static("strict") } }
}

/// The `ETag` header, with quotes around the value.
pub(crate) fn etag_header(etag: &str) -> (HeaderName, HeaderValue) {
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
        assert_eq!(etag_header("a-1"), (ETAG, HeaderValue::from_static("\"a-1\"")));
    }
}
