//! The parts of a request that look inside a JSON value (docs/app/documents.md).
//!
//! A GET with `field` returns one field of the value. A GET with `conflicts` also returns a document's *conflicts*:
//! where concurrent writes have set a field to different values, the document shows one and keeps the others.
//!
//! ```text
//! stored         {"city":"Oslo","age":30}      a concurrent write has set "city" to "Rome"
//! field /age     30
//! conflicts      {"value":{"city":"Oslo","age":30},"conflicts":{"/city":[…]}}
//! ```
//!
//! Finding fields and conflicts takes time in proportion to the JSON, so `aside` moves the work to another thread if
//! the value is large.

use bytes::Bytes;
use http::header::HeaderName;
use rondo_ring::ClusterVersion;
use rondo_server::aside;
use rondo_storage::versions::{ETag, Object, Sibling, document};

use crate::problem::{Kind, Problem};
use crate::routes::kv::get;
use crate::routes::kv::objects::{CONTEXT, DocumentOptions, JSON, ObjectRequest, etag_header, header_text};
use crate::routes::kv::siblings::push;
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

pub(crate) const CONFLICTS: HeaderName = HeaderName::from_static("rondo-conflicts");

/// Replaces the value of `version` in `object` with the JSON that the client has asked for: the requested field, or the
/// value together with its conflicts. The caller then replies as if this were the stored value.
///
/// `object` is the result of the read, so nothing changes on disk. `version` is a copy of one of its versions.
pub(crate) async fn narrow(
    state: &HttpState,
    request: &ObjectRequest,
    version: Sibling,
    object: &mut Object,
) -> Result<(), Problem> {
    let DocumentOptions { field, wants_conflicts, .. } = &request.document;
    let dot = version.dot;
    // The ETag is made from the dot under which the version was first written, its `name`. That differs from `dot` only
    // if a later leader of a linearizable key has written the version again.
    let version_name = version.name();
    let value = version.value.unwrap_or_default();

    let bytes = value.len();
    let field = field.clone();
    // `field` is a JSON Pointer, split into names. If it is empty, it selects the whole value.
    let select = move || document::select(&value, &field).map(|part| part.map(|part| value.slice_ref(part)));

    let Some(part) = aside(bytes, select).await? else {
        // The field does not exist. The error still has a context, for the client's next write.
        let (_, token) = conflicts_and_token(state, request, Box::new(object.clone())).await;
        return Err(no_such_field(token, ETag::of([version_name])));
    };

    let part = if *wants_conflicts { with_conflicts(&part, object) } else { part };
    for version in object.siblings.iter_mut().filter(|version| version.dot == dot) {
        version.value = Some(part.clone());
        version.metadata.content_type = JSON.into();
    }
    Ok(())
}

/// The error for a missing field. It has the ETag, so that the client can set the field on the condition that the value
/// has not changed.
fn no_such_field(token: String, etag: Option<ETag>) -> Problem {
    let problem = Problem::new(Kind::NoSuchField, "the field does not exist in the value");
    let problem = problem.header(CONTEXT, header_text(token));

    let Some(etag) = etag else { return problem };
    let (name, value) = etag_header(etag.as_str());
    problem.header(name, value)
}

/// Improves the error of an increment that has failed because its field is inside an array.
///
/// A replica treats an array as one opaque value, so it reports only that it has found no number. That would confuse
/// the client, because a GET with the same pointer may well return a number.
pub(super) async fn explain_not_a_number(
    state: &HttpState,
    request: &ObjectRequest,
    problem: Problem,
    timing: &mut RequestTiming,
) -> Problem {
    // `field` is the request's JSON Pointer, split into names. It can only lead into an array if one of the names is an
    // index, or `-` for the array's end.
    let field = &request.document.field;
    let Some(first_index) = field.iter().position(|name| name == "-" || name.parse::<usize>().is_ok()) else {
        return problem;
    };

    // An object can have such names too, so only the stored value can tell.
    let Ok(get::Fetched { read, began_us }) = get::fetch(state, request, timing).await else { return problem };
    let value = read.object.live(began_us).find_map(|version| version.value.clone());
    let value = value.unwrap_or_default();

    let field = field.clone();
    let is_inside_array = aside(value.len(), move || leads_through_array(&value, &field, first_index)).await;
    if !is_inside_array {
        return problem;
    }

    problem.with_detail(
        "the field is inside an array, which add does not support; keep the number in an object, or change it with a \
         JSON Patch in a linearizable bucket; nothing was written",
    )
}

/// Whether any of the names from position `first` on is looked up in an array.
fn leads_through_array(value: &[u8], names: &[String], first: usize) -> bool {
    // Each name is looked up in the part of the value that the names before it lead to.
    let parent_paths: Vec<_> = (first..names.len()).map(|count| &names[..count]).collect();
    let Ok(parents) = document::select_each(value, &parent_paths) else { return false };

    parents.iter().any(|parent| matches!(parent, Ok(Some([b'[', ..]))))
}

/// Returns `{"value":…,"conflicts":{"/pointer":[…],…}}`.
fn with_conflicts(value: &[u8], object: &Object) -> Bytes {
    let conflicts = object.conflicts().0;
    let members: Vec<_> = conflicts.into_iter().map(|(pointer, values)| conflict_member(&pointer, &values)).collect();
    [b"{\"value\":", value, b",\"conflicts\":{", &members.join(&b','), b"}}"].concat().into()
}

/// Returns `"/pointer":[value,…]`.
fn conflict_member(pointer: &str, values: &[Vec<u8>]) -> Vec<u8> {
    // The values are JSON already, and must not be encoded again. So `push` writes `"/pointer":[]`, and they are
    // inserted before the closing bracket.
    let mut member = Vec::new();
    push(&mut member, pointer, &[(); 0]);

    let closing_bracket = member.len() - 1;
    member.splice(closing_bracket..closing_bracket, values.join(&b','));
    member
}

/// Returns the number of the object's conflicts, and the context token for a client that has read the object.
///
/// The *token* is the string in `Rondo-Context`. For a document, it also has the *seen fields*: hashes of the values
/// that the client has read. If the client PUTs the document back, they show which fields it has changed.
pub(super) async fn conflicts_and_token(
    state: &HttpState,
    request: &ObjectRequest,
    object: Box<Object>,
) -> (usize, String) {
    let version = seen_fields_version(state);
    // `seen` is the causal context that the client has after this read.
    let seen = request.seen(&object).into_owned();
    let bytes = object.document_bytes();

    // The closure may run on another thread, so it takes ownership of `seen` and hands it back.
    let inspect = move || {
        let conflicts = object.conflicts().count();
        let seen_fields = object.seen_fields_at(version, &seen);
        (conflicts, seen_fields, seen)
    };
    let (conflicts, seen_fields, seen) = aside(bytes, inspect).await;

    let token = request.tokens.seal_with_seen_fields(&request.key, &seen, &seen_fields);
    (conflicts, token)
}

/// The cluster version that determines how seen fields are encoded. A client may send its token back to any member, so
/// all of them must be able to decode it. Until the version is known, this is the first encoding, which all can read.
pub(crate) fn seen_fields_version(state: &HttpState) -> ClusterVersion {
    state.view().map_or(ClusterVersion::FIRST, |view| view.cluster_version())
}
