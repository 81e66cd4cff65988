//! Requests on parts of a JSON value: patches, increments and reads of a field (docs/documents.md).

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderName};
use http::{HeaderValue, Response};
use http_body_util::Full;
use rondo_coordinator::{Outcome, ReadAnswer, WriteAnswer};
use rondo_ring::ClusterVersion;
use rondo_storage::store::Condition;
use rondo_storage::versions::document::{self, Action, DocumentError, Edit, Fields, Path};
use rondo_storage::versions::{CausalContext, ETag, Metadata, Object};

use crate::problem::{Kind, Problem};
use crate::request::conditions::{PREFERENCE_APPLIED, Preconditions, PreferredReturn, REPRESENTATION};
use crate::request::content_negotiation::ResponseFormat;
use crate::request::params::refuse_metadata;
use crate::request::path;
use crate::request::query::{Query, SupportedParams};
use crate::request::unmodified_since;
use crate::routes::kv::get::{self, Unchanged};
use crate::routes::kv::objects::{CONTEXT, EXPIRES, ObjectRequest, RequestKind, failed, header_text, quoted};
use crate::routes::kv::put::{self, CompletedWrite, WriteContent};
use crate::routes::kv::siblings::{push, rfc3339};
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

pub(crate) const CONFLICTS: HeaderName = HeaderName::from_static("rondo-conflicts");

const ADD_PARAMS: SupportedParams =
    SupportedParams { values: &["add", "field", "w", "quorum", "timeout", "ttl", "repeats"], flags: &["keep_ttl"] };

const JSON: &str = "application/json";

/// What a request says about the JSON in a value.
#[derive(Debug, Default)]
pub(crate) struct DocumentOptions {
    /// What came with the context. See [`Object::sight`].
    pub(crate) sight: Bytes,
    /// Whether the request sets the lifetime of a key that exists.
    pub(crate) sets_lifetime: bool,
    /// Whether it has asked to keep that.
    keeps_lifetime: bool,
    /// The names that lead to the field. None for the whole value.
    field: Vec<String>,
    wants_conflicts: bool,
    /// What a write does, unless it replaces or deletes the value.
    action: Option<Action>,
    /// For an addition that may have been carried out before: what its client had seen before the first attempt.
    pub(crate) repeats: Option<CausalContext>,
}

impl DocumentOptions {
    /// Takes the parameters of a plain request.
    pub(crate) fn read(&mut self, query: &Query<'_>) -> Result<(), Problem> {
        self.wants_conflicts = query.has("conflicts");
        if self.wants_conflicts && query.has("field") {
            return Err(Problem::parameter("conflicts", "true", "conflicts or field, not both"));
        }
        self.set(query.get("field"), query.has("keep_ttl"))
    }

    pub(crate) fn set(&mut self, pointer: Option<&str>, keeps_lifetime: bool) -> Result<(), Problem> {
        let pointer = pointer.unwrap_or_default();
        let refused =
            || Problem::parameter("field", pointer, "a JSON Pointer such as /items/tea, with ~1 for / and ~0 for ~");
        (self.field, self.keeps_lifetime) = (Path::names_of(pointer).ok_or_else(refused)?, keeps_lifetime);
        Ok(())
    }
}

/// The edit for a write with this value. `None` if it stores or deletes a plain value.
pub(crate) fn edit(
    state: &HttpState,
    asked: &ObjectRequest,
    value: Option<&Bytes>,
) -> Result<Option<Box<Edit>>, DocumentError> {
    let options = &asked.document;
    let mut edit = match (&options.action, value) {
        (Some(action), _) => {
            Edit { keeps_lifetime: options.keeps_lifetime || !options.sets_lifetime, ..Edit::new(action.clone()) }
        }
        _ if !asked.bucket.holds_documents() => return Ok(None),
        (None, Some(json)) => Edit::new(Action::Replace(Fields::of_document(json)?)),
        (None, None) => Edit::new(Action::Delete),
    };
    edit.bytes_max = u32::try_from(asked.value_bytes_max(state)).unwrap_or(u32::MAX);
    edit.sight = options.sight.clone();
    Ok(Some(Box::new(edit)))
}

impl From<DocumentError> for Problem {
    fn from(error: DocumentError) -> Self {
        let kind = match error {
            DocumentError::BadJson(_) => Kind::BadJson,
            DocumentError::StoredNotJson => Kind::NotJson,
            DocumentError::TooDeep | DocumentError::TooManyFields | DocumentError::PathTooLong => {
                Kind::DocumentTooLarge
            }
            DocumentError::TooLarge => Kind::ValueTooLarge,
            DocumentError::NotANumber => Kind::NotANumber,
            DocumentError::Missing => Kind::NoSuchKey,
            DocumentError::KeyReused => Kind::IdempotencyKeyReused,
        };
        Self::new(kind, error.to_string())
    }
}

/// Whether a write in this bucket can build on the stored value.
pub(crate) fn can_edit(asked: &ObjectRequest) -> bool {
    asked.bucket.holds_documents() || asked.bucket.is_linearizable()
}

/// The end of the message for a bucket in which it cannot.
const EDITING_BUCKETS: &str = "a linearizable bucket, or one with conflict=merge";

/// Carries out a write that builds on the stored value.
async fn write(
    state: &HttpState,
    asked: &mut ObjectRequest,
    action: Result<Action, DocumentError>,
    writing: WriteContent,
    timing: &mut RequestTiming,
) -> Result<WriteAnswer, Problem> {
    if state.view()?.cluster_version() < ClusterVersion::DOCUMENTS {
        let detail = "patches, field and keep_ttl work once the upgrade of the cluster is finished";
        return Err(Problem::new(Kind::BadRequest, detail));
    }
    asked.document.action = Some(action.map_err(|error| Problem::from(error).outcome(Outcome::NotApplied))?);
    put::coordinate(state, asked, writing, timing).await
}

fn content(text: Bytes, content_type: &'static str, condition: Option<Condition>) -> WriteContent {
    WriteContent {
        value: Some(text),
        metadata: Metadata { content_type: content_type.into(), ..Metadata::default() },
        condition,
    }
}

/// Applies a JSON Merge Patch, for a plain request or for a line of a batch. Without one, only the lifetime changes.
pub(crate) async fn patch(
    state: &HttpState,
    mut asked: ObjectRequest,
    patch: Option<Bytes>,
    (condition, preferred): (Option<Condition>, PreferredReturn),
    timing: &mut RequestTiming,
) -> HandlerResult {
    if !can_edit(&asked) {
        return Err(Problem::new(Kind::BadRequest, format!("a patch needs {EDITING_BUCKETS}")));
    }
    let action = patch.as_ref().map_or(Ok(Action::Refresh), |text| Fields::of_patch(text).map(Action::Patch));
    let writing = content(patch.unwrap_or_default(), JSON, condition);
    let written = write(state, &mut asked, action, writing, timing).await?;
    if preferred == PreferredReturn::Representation {
        asked.context = Some(written.context.clone());
        // The write has succeeded, so a read that fails only leaves the preference unapplied.
        if let Ok(mut response) =
            get::read(state, &asked, &ResponseFormat::Value(None), &Unchanged::default(), timing).await
        {
            response.headers_mut().insert(PREFERENCE_APPLIED, HeaderValue::from_static(REPRESENTATION));
            return Ok(response);
        }
    }
    let expires_us = written.expires_us;
    Ok(expiring(CompletedWrite::new(asked, written, None).response(), expires_us))
}

fn expiring(mut response: Response<Full<Bytes>>, expires_us: u64) -> Response<Full<Bytes>> {
    response.headers_mut().extend((expires_us != 0).then(|| (EXPIRES, header_text(rfc3339(expires_us)))));
    response
}

/// `POST /v1/kv/{bucket}/{key...}?add=N`
pub(crate) async fn post(Call { state, parts, rest, timing, .. }: Call<'_>) -> HandlerResult {
    let key = path::key(rest)?;
    let query = Query::parse(parts.uri.query(), &ADD_PARAMS)?;
    let text = query.required("add")?;
    let condition = Preconditions::read(&parts.headers)?.of_put()?;
    refuse_metadata(&parts.headers)?;
    let mut asked = ObjectRequest::new(state, key, parts, &query)?;
    let condition = unmodified_since::condition(state, &mut asked, &parts.headers, condition, timing).await?;
    if let Some(context) = query.get("repeats") {
        // Boxed, so that the future of every other request stays small.
        Box::pin(note_repetition(state, &mut asked, context, timing)).await?;
    }
    add(state, asked, text, condition, "text/plain", timing).await
}

/// Refuses to repeat an addition that a document may have forgotten. For a register, its leader checks that.
async fn note_repetition(
    state: &HttpState,
    asked: &mut ObjectRequest,
    context: &str,
    timing: &mut RequestTiming,
) -> Result<(), Problem> {
    let refused = |_| Problem::parameter("repeats", context, "a context from a response for this key");
    let (seen, _) = asked.tokens.open_with_sight(&asked.key, context).map_err(refused)?;
    if asked.bucket.holds_documents() {
        asked.options.r = asked.options.r.at_least_quorum(asked.bucket.n);
        let read = get::fetch(state, asked, timing).await;
        let read =
            read.map_err(|failure| failed(state, failure, asked, RequestKind::Read).outcome(Outcome::Unknown))?;
        if read.object.may_forget_increments_after(&seen) {
            let detail = "it is unknown whether the first attempt has counted, so the addition is not repeated";
            return Err(Problem::new(Kind::OutcomeForgotten, detail).outcome(Outcome::Unknown));
        }
    }
    asked.document.repeats = Some(seen);
    Ok(())
}

/// Adds the number in `text`, for a plain request or for a line of a batch. Returns the total with this content type.
pub(crate) async fn add(
    state: &HttpState,
    mut asked: ObjectRequest,
    text: &str,
    condition: Option<Condition>,
    content_type: &'static str,
    timing: &mut RequestTiming,
) -> HandlerResult {
    let refused = |_| Problem::parameter("add", text, format!("a whole number from {} to {}", i64::MIN, i64::MAX));
    let amount = text.parse::<i64>().map_err(refused)?;
    if !can_edit(&asked) {
        let detail =
            format!("{} is an eventual bucket; adding to a number needs {EDITING_BUCKETS}", asked.key.bucket());
        return Err(Problem::new(Kind::BadParameter, detail).naming("add", text).allowing(EDITING_BUCKETS));
    }
    let (path, is_whole) = (Path::new(&asked.document.field)?, asked.document.field.is_empty());
    // The value is that of the request, so that an Idempotency-Key cannot be used for another one.
    let request = Bytes::from(format!("{text}{}", path.pointer()));
    let writing = content(request, if is_whole { "text/plain" } else { JSON }, condition);
    let written = if asked.bucket.is_linearizable() && is_whole && !asked.document.keeps_lifetime {
        super::registers::add(state, &asked, amount, writing, timing).await?
    } else {
        write(state, &mut asked, Ok(Action::Add(path, amount)), writing, timing).await?
    };
    let mut response = Response::new(Full::new(Bytes::from(format!("{}\n", written.sum.unwrap_or_default()))));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    put::acknowledge(&mut response, &asked, &written);
    response.headers_mut().extend(ETag::of([written.dot]).map(|etag| quoted(etag.as_str())));
    Ok(expiring(response, written.expires_us))
}

/// Replaces the only value of a key by the part that the client has asked for.
pub(crate) fn narrow(asked: &ObjectRequest, read: &mut ReadAnswer, now_us: u64) -> Result<(), Problem> {
    let DocumentOptions { field, wants_conflicts, .. } = &asked.document;
    if field.is_empty() && !wants_conflicts {
        return Ok(());
    }
    let version = get::only_version(asked, read, now_us)?;
    let (dot, value) = (version.dot, version.value.clone().unwrap_or_default());
    let Some(part) = document::select(&value, field)? else {
        let token = header_text(token(asked, &read.object));
        return Err(Problem::new(Kind::NoSuchField, "the value has nothing at this field").header(CONTEXT, token));
    };
    let part = if *wants_conflicts { with_conflicts(part, &read.object) } else { value.slice_ref(part) };
    for version in read.object.siblings.iter_mut().filter(|version| version.dot == dot) {
        (version.value, version.metadata.content_type) = (Some(part.clone()), JSON.into());
    }
    Ok(())
}

fn with_conflicts(value: &[u8], object: &Object) -> Bytes {
    let member = |(pointer, values): (String, Vec<Vec<u8>>)| {
        let mut member = Vec::new();
        push(&mut member, &pointer, &[(); 0]);
        member.splice(member.len() - 1..member.len() - 1, values.join(&b','));
        member
    };
    let members: Vec<_> = object.conflicts().0.into_iter().map(member).collect();
    [b"{\"value\":", value, b",\"conflicts\":{", &members.join(&b','), b"}}"].concat().into()
}

/// The context for a client that has read the object.
fn token(asked: &ObjectRequest, object: &Object) -> String {
    let sight = if object.is_document() { object.sight() } else { Vec::new() };
    asked.tokens.seal_with_sight(&asked.key, &object.seen(), &sight)
}

/// Adds the headers that only the read of a document has.
pub(crate) fn describe(response: &mut Response<Full<Bytes>>, asked: &ObjectRequest, object: &Object) {
    if object.is_document() {
        let count = Some(object.conflicts().count()).filter(|count| *count > 0);
        response.headers_mut().extend(count.map(|count| (CONFLICTS, HeaderValue::from(count))));
        response.headers_mut().insert(CONTEXT, header_text(token(asked, object)));
    }
}

/// Prepares the PUT of a document. Returns what its client will have seen.
pub(crate) fn prepare_put(asked: &mut ObjectRequest, json: &Bytes, metadata: &mut Metadata) -> Result<Bytes, Problem> {
    if !metadata.content_encoding.is_empty() {
        let encoding = String::from_utf8_lossy(&metadata.content_encoding);
        return Err(Problem::parameter("Content-Encoding", &encoding, "none in a bucket with conflict=merge"));
    }
    metadata.content_type = JSON.into();
    let fields = Fields::of_document(json).map_err(|error| Problem::from(error).outcome(Outcome::NotApplied))?;
    let sight = fields.sight().into();
    (asked.document.action, asked.document.sets_lifetime) = (Some(Action::Replace(fields)), true);
    Ok(sight)
}
