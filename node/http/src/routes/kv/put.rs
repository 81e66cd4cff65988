//! PUT, and POST with a key that this node chooses.

use std::num::NonZeroU64;

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderName, LOCATION};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body_util::Full;
use rondo_api::metadata::{META_BYTES_MAX, META_FIELDS_MAX, TYPE_BYTES_MAX, is_form};
use rondo_coordinator::put::{Origin, WriteRequest};
use rondo_coordinator::{Failure, WriteAnswer};
use rondo_server::Answered;
use rondo_storage::Key;
use rondo_storage::store::{Change, Condition};
use rondo_storage::versions::{ETag, Metadata, Sibling};
use smallvec::SmallVec;

use crate::admission::Class;
use crate::connection::unread_body::RequestBody;
use crate::problem::{Kind, Problem};
use crate::request::body::{self, BodyLimits};
use crate::request::conditions::{PREFERENCE_APPLIED, Preconditions, PreferredReturn, REPRESENTATION};
use crate::request::params;
use crate::request::path;
use crate::request::query::{Query, SupportedParams};
use crate::request::unmodified_since;
use crate::routes::kv::objects::{self, CONTEXT, HINTED, ObjectRequest, SIBLINGS};
use crate::routes::kv::registers;
use crate::routes::kv::{documents, get};
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

const PARAMS: SupportedParams = SupportedParams { values: &["r", "w", "quorum", "timeout", "ttl"], flags: &[] };

/// `PUT /v1/kv/{bucket}/{key...}`
pub(crate) async fn put(Call { state, parts, incoming, rest, timing, .. }: Call<'_>) -> HandlerResult {
    let key = path::key(rest)?;
    let condition = Preconditions::read(&parts.headers)?.of_put()?;
    write(state, key, parts, incoming, condition, timing).await.map(|put| put.response())
}

/// `POST /v1/kv/{bucket}`. The new key begins with the time, so that a listing has such keys in the order of their
/// creation.
pub(crate) async fn post(Call { state, parts, incoming, rest, timing, .. }: Call<'_>) -> HandlerResult {
    let bucket = &path::bucket(rest)?;
    let chosen = format!("{:014x}{:016x}", state.service().wall_us(), state.ids().number());
    let key = Key::new(bucket, &chosen).map_err(path::refused)?;
    let put = write(state, key, parts, incoming, None, timing).await?;
    let response = put.representation.as_ref().map_or_else(empty, represented);
    let mut response = answer(StatusCode::CREATED, response, &put);
    let location = format!("{}{bucket}/{chosen}", crate::router::OBJECTS);
    response.headers_mut().insert(LOCATION, objects::header_text(location));
    Ok(response)
}

/// A successful write.
pub(crate) struct CompletedWrite {
    asked: ObjectRequest,
    pub(crate) written: WriteAnswer,
    /// The stored version, if the client asked for it.
    representation: Option<Sibling>,
    /// After the PUT of a document, what goes with the context.
    sight: Bytes,
}

impl CompletedWrite {
    /// `represented` is the content of the write, if the client asked for it.
    pub(crate) fn new(asked: ObjectRequest, written: WriteAnswer, represented: Option<WriteContent>) -> Self {
        let representation = represented.map(|content| stored(content, &written));
        Self { asked, written, representation, sight: Bytes::new() }
    }

    /// The response to a PUT.
    pub(crate) fn response(&self) -> Response<Full<Bytes>> {
        let (code, response) = match &self.representation {
            Some(stored) => (StatusCode::OK, represented(stored)),
            None => (StatusCode::NO_CONTENT, empty()),
        };
        answer(code, response, self)
    }
}

/// The options that only writes of a value have.
pub(crate) struct PutOptions {
    pub(crate) condition: Option<Condition>,
    pub(crate) metadata: Metadata,
    pub(crate) preferred: PreferredReturn,
}

async fn write(
    state: &HttpState,
    key: Key,
    parts: &Parts,
    incoming: &mut RequestBody,
    condition: Option<Condition>,
    timing: &mut RequestTiming,
) -> Result<CompletedWrite, Problem> {
    let query = Query::parse(parts.uri.query(), &PARAMS)?;
    let mut asked = ObjectRequest::new(state, key, parts, &query)?;
    let (metadata, preferred) = (metadata(&parts.headers)?, PreferredReturn::read(&parts.headers));
    let mut held = state.admit(Class::Upload, &asked.client)?;
    let limits = BodyLimits { bytes_max: asked.value_bytes_max(state), stall: state.limits().body_stall() };
    let value = body::collect(incoming, limits, &mut held).await;
    timing.body = Some(asked.elapsed(state));
    let value = value?;
    asked.client.confirm(state)?;
    asked.restart_timeout(state);
    let condition = unmodified_since::condition(state, &mut asked, &parts.headers, condition, timing).await?;
    store(state, asked, PutOptions { condition, metadata, preferred }, value, timing).await
}

/// Stores a value, for a plain request or for a line of a batch.
pub(crate) async fn store(
    state: &HttpState,
    mut asked: ObjectRequest,
    options: PutOptions,
    value: Bytes,
    timing: &mut RequestTiming,
) -> Result<CompletedWrite, Problem> {
    let PutOptions { condition, mut metadata, preferred } = options;
    let sight = asked.bucket.holds_documents().then(|| documents::prepare_put(&mut asked, &value, &mut metadata));
    let sight = sight.transpose()?.unwrap_or_default();
    let writing = WriteContent { value: Some(value), metadata, condition };
    let represented = (preferred == PreferredReturn::Representation).then(|| writing.clone());
    let written = coordinate(state, &asked, writing, timing).await?;
    Ok(CompletedWrite { sight, ..CompletedWrite::new(asked, written, represented) })
}

fn stored(content: WriteContent, written: &WriteAnswer) -> Sibling {
    let WriteAnswer { dot, modified_us, expires_us, .. } = *written;
    Sibling { dot, value: content.value, metadata: Metadata { modified_us, expires_us, ..content.metadata } }
}

/// The content of a write.
#[derive(Clone)]
pub(crate) struct WriteContent {
    /// The new value, or `None` for a delete.
    pub(crate) value: Option<Bytes>,
    pub(crate) metadata: Metadata,
    pub(crate) condition: Option<Condition>,
}

/// Passes a write or a delete to the coordinator. Returns the response for a failure.
pub(crate) async fn coordinate(
    state: &HttpState,
    asked: &ObjectRequest,
    writing: WriteContent,
    timing: &mut RequestTiming,
) -> Result<WriteAnswer, Problem> {
    let written = attempt(state, asked, writing, timing).await?;
    written.map_err(|failure| objects::failed(state, failure, asked, objects::RequestKind::Write))
}

/// Passes a write or a delete to the coordinator, and returns its answer. A 429 if too many wait already.
pub(crate) async fn attempt(
    state: &HttpState,
    asked: &ObjectRequest,
    writing: WriteContent,
    timing: &mut RequestTiming,
) -> Result<Result<WriteAnswer, Failure>, Problem> {
    let turn = state.admit(Class::Write(writing.value.as_ref().map_or(0, Bytes::len)), &asked.client)?;
    let written = carry_out(state, asked, writing, timing).await;
    turn.complete(&written, state.service().now());
    Ok(written)
}

async fn carry_out(
    state: &HttpState,
    asked: &ObjectRequest,
    writing: WriteContent,
    timing: &mut RequestTiming,
) -> Result<WriteAnswer, Failure> {
    let bucket = &asked.bucket;
    asked.note_bytes(state, || writing.value.as_ref().map_or(0, Bytes::len));
    if bucket.is_linearizable() {
        return registers::write(state, asked, writing, timing).await;
    }
    let WriteContent { value, mut metadata, condition } = writing;
    let named = asked.idempotency_key.map(|name| name.of(value.as_ref(), &metadata));
    metadata.write_id = named.map_or(0, NonZeroU64::get);
    let edit = documents::edit(state, asked, value.as_ref()).map_err(Failure::Document)?;
    let change = Change {
        context: asked.context.clone(),
        blind: bucket.blind_put,
        conflict: bucket.conflict,
        condition,
        value,
        metadata,
        ttl: asked.options.ttl,
        siblings_max: bucket.max_siblings,
        edit,
        durability: bucket.durability,
    };
    let request = WriteRequest {
        key: asked.key.clone(),
        change,
        n: bucket.first_n(),
        w: state.service().level(asked.key.bucket(), bucket, asked.options.w),
        quorum: asked.options.quorum,
        deadline: asked.deadline,
        origin: Origin::Client { write_id: named.unwrap_or_else(|| state.ids().write_id()) },
    };
    tracing::trace!(target: "rondo::step", "write {:?}", request.key);
    let before = asked.elapsed(state);
    let Answered { result: written, steps } = state.service().write(request, timing.trace.clone()).await;
    timing.add_steps(steps);
    timing.quorum = Some(asked.elapsed(state).saturating_sub(before));
    written
}

fn answer(status: StatusCode, mut response: Response<Full<Bytes>>, put: &CompletedWrite) -> Response<Full<Bytes>> {
    let written = &put.written;
    acknowledge(&mut response, &put.asked, written);
    if !put.sight.is_empty() {
        let token = put.asked.tokens.seal_with_sight(&put.asked.key, &written.context, &put.sight);
        response.headers_mut().insert(CONTEXT, objects::header_text(token));
    }
    *response.status_mut() = status;
    if let Some(etag) = ETag::of([written.dot]) {
        response.headers_mut().extend([objects::quoted(etag.as_str())]);
    }
    if written.siblings > 1 {
        response.headers_mut().insert(SIBLINGS, HeaderValue::from(written.siblings));
    }
    response
}

/// A 204 without headers.
pub(crate) fn empty() -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::new()));
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

fn represented(stored: &Sibling) -> Response<Full<Bytes>> {
    let mut response = get::value(stored, false);
    response.headers_mut().insert(PREFERENCE_APPLIED, HeaderValue::from_static(REPRESENTATION));
    response
}

/// Adds the headers that PUT and DELETE have in common.
pub(crate) fn acknowledge(response: &mut Response<Full<Bytes>>, asked: &ObjectRequest, written: &WriteAnswer) {
    objects::add_acks(response, written.acks, written.n, written.sloppy);
    if written.hinted > 0 {
        response.headers_mut().insert(HINTED, HeaderValue::from(u16::from(written.hinted)));
    }
    let token = asked.tokens.seal(&asked.key, &written.context);
    response.headers_mut().insert(CONTEXT, objects::header_text(token));
}

/// The headers that are stored with a value.
pub(crate) fn metadata(headers: &HeaderMap) -> Result<Metadata, Problem> {
    let content_type = content_type(single(headers, &CONTENT_TYPE)?)?;
    let content_encoding = bounded(&CONTENT_ENCODING, single(headers, &CONTENT_ENCODING)?)?;
    Ok(Metadata { content_type, content_encoding, user: user_metadata(headers)?, ..Metadata::default() })
}

/// The content type to store with a value.
fn content_type(sent: &[u8]) -> Result<Bytes, Problem> {
    bounded(&CONTENT_TYPE, sent).map(|text| if is_form(&text) { Bytes::new() } else { text })
}

/// The value of the only header with this name, or nothing.
fn single<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<&'a [u8], Problem> {
    let mut values = headers.get_all(name).iter().map(HeaderValue::as_bytes);
    match (values.next().unwrap_or_default(), values.next()) {
        (value, None) => Ok(value),
        (value, Some(_)) => Err(refused(name, value, "one header of this name")),
    }
}

fn bounded(name: &HeaderName, value: &[u8]) -> Result<Bytes, Problem> {
    match value {
        long if long.len() > TYPE_BYTES_MAX => Err(refused(name, value, "up to 1,024 bytes")),
        b"application/json" => Ok(Bytes::from_static(b"application/json")),
        other => Ok(Bytes::copy_from_slice(other)),
    }
}

fn refused(name: &HeaderName, value: &[u8], allowed: &str) -> Problem {
    Problem::parameter(&params::title(name), &String::from_utf8_lossy(value), allowed)
}

/// The `Rondo-Meta-…` headers, sorted by name.
fn user_metadata(headers: &HeaderMap) -> Result<SmallVec<[(Bytes, Bytes); 0]>, Problem> {
    let mut user = SmallVec::new();
    let mut bytes = 0;
    for (name, value) in headers {
        let Some(short) = name.as_str().strip_prefix("rondo-meta-") else { continue };
        if short.is_empty() {
            return Err(Problem::parameter("Rondo-Meta-", "", "a name after the last dash"));
        }
        bytes += short.len() + value.len();
        user.push((Bytes::copy_from_slice(short.as_bytes()), Bytes::copy_from_slice(value.as_bytes())));
    }
    if user.len() > META_FIELDS_MAX || bytes > META_BYTES_MAX {
        let detail = format!("{} Rondo-Meta-… headers with {bytes} bytes of names and values", user.len());
        let allowed = format!("{META_FIELDS_MAX} headers with {META_BYTES_MAX} bytes of names and values");
        return Err(Problem::new(Kind::TooMuchMetadata, detail).naming("Rondo-Meta-…", "").allowing(allowed));
    }
    user.sort();
    Ok(user)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
        }
        headers
    }

    #[test]
    fn metadata_is_kept_as_sent_and_sorted() {
        let sent = headers(&[
            ("content-type", "text/plain; charset=latin1"),
            ("content-encoding", "gzip"),
            ("rondo-meta-b", "2"),
            ("rondo-meta-a", "1"),
        ]);
        let kept = metadata(&sent).unwrap();
        assert_eq!(
            (&kept.content_type[..], &kept.content_encoding[..]),
            (&b"text/plain; charset=latin1"[..], &b"gzip"[..])
        );
        let of_curl = headers(&[("content-type", "application/x-www-form-urlencoded; charset=utf-8")]);
        assert_eq!(metadata(&of_curl).unwrap(), Metadata::default());
        let names: Vec<_> = kept.user.iter().map(|(name, value)| (&name[..], &value[..])).collect();
        assert_eq!(names, [(&b"a"[..], &b"1"[..]), (b"b", b"2")]);
        assert_eq!(metadata(&HeaderMap::new()).unwrap(), Metadata::default());
    }

    #[test]
    fn too_much_metadata_is_refused() {
        let names: Vec<String> = (0..33).map(|i| format!("rondo-meta-{i}")).collect();
        let pairs: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "x")).collect();
        assert!(metadata(&headers(&pairs[..32])).is_ok());
        assert_eq!(metadata(&headers(&pairs)).unwrap_err().kind(), Kind::TooMuchMetadata);
        let full = "x".repeat(META_BYTES_MAX - 1);
        assert!(metadata(&headers(&[("rondo-meta-a", &full)])).is_ok());
        let more = "x".repeat(META_BYTES_MAX);
        assert_eq!(metadata(&headers(&[("rondo-meta-a", &more)])).unwrap_err().kind(), Kind::TooMuchMetadata);
        assert_eq!(metadata(&headers(&[("rondo-meta-", "x")])).unwrap_err().kind(), Kind::BadParameter);
    }

    #[test]
    fn types_are_bounded_and_single() {
        let long = "x".repeat(TYPE_BYTES_MAX + 1);
        assert_eq!(metadata(&headers(&[("content-type", &long)])).unwrap_err().kind(), Kind::BadParameter);
        let twice = headers(&[("content-type", "a/b"), ("content-type", "a/b")]);
        assert_eq!(metadata(&twice).unwrap_err().kind(), Kind::BadParameter);
    }
}
