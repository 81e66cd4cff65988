//! Reads of a field of a JSON value, and of a document's conflicts (docs/start/documents.md).

use bytes::Bytes;
use http::header::HeaderName;
use rondo_ring::ClusterVersion;
use rondo_server::aside;
use rondo_storage::versions::{ETag, Object, Sibling, document};

use crate::problem::{Kind, Problem};
use crate::routes::kv::get;
use crate::routes::kv::objects::{CONTEXT, DocumentOptions, JSON, ObjectRequest, header_text, quoted};
use crate::routes::kv::siblings::push;
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

pub(crate) const CONFLICTS: HeaderName = HeaderName::from_static("rondo-conflicts");

/// Replaces the only value of a key by the part that the client has asked for.
pub(crate) async fn narrow(
    state: &HttpState,
    asked: &ObjectRequest,
    version: Sibling,
    object: &mut Object,
) -> Result<(), Problem> {
    let DocumentOptions { field, wants_conflicts, .. } = &asked.document;
    let (dot, name, value) = (version.dot, version.name(), version.value.unwrap_or_default());
    let (bytes, field) = (value.len(), field.clone());
    let select = move || document::select(&value, &field).map(|part| part.map(|part| value.slice_ref(part)));
    let Some(part) = aside(bytes, select).await? else {
        let (_, token) = conflicts_and_token(state, asked, Box::new(object.clone())).await;
        let problem = Problem::new(Kind::NoSuchField, "the field does not exist in the value")
            .header(CONTEXT, header_text(token));
        // With the ETag, a client can set the field on the condition that the value has not changed.
        return Err(match ETag::of([name]).map(|etag| quoted(etag.as_str())) {
            Some((name, value)) => problem.header(name, value),
            None => problem,
        });
    };
    let part = if *wants_conflicts { with_conflicts(&part, object) } else { part };
    for version in object.siblings.iter_mut().filter(|version| version.dot == dot) {
        (version.value, version.metadata.content_type) = (Some(part.clone()), JSON.into());
    }
    Ok(())
}

/// Names an array as the cause of a failed addition. The replica keeps an array as one value, so it says only that it has found
/// no number, although a GET with the same pointer may return one.
pub(super) async fn explain_not_a_number(
    state: &HttpState,
    asked: &ObjectRequest,
    problem: Problem,
    timing: &mut RequestTiming,
) -> Problem {
    let field = &asked.document.field;
    let Some(place) = field.iter().position(|name| name == "-" || name.parse::<usize>().is_ok()) else {
        return problem;
    };
    let Ok(read) = get::fetch(state, asked, timing).await else { return problem };
    let value = read.object.live(state.service().wall_us()).find_map(|version| version.value.clone());
    let (value, field) = (value.unwrap_or_default(), field.clone());
    if !aside(value.len(), move || leads_through_array(&value, &field, place)).await {
        return problem;
    }
    problem.with_detail(
        "the field is inside an array, which add does not support; keep the number in an object, or change it with a \
         JSON Patch in a linearizable bucket; nothing was written",
    )
}

/// Whether one of the names from `first` on is looked up in an array.
fn leads_through_array(value: &[u8], names: &[String], first: usize) -> bool {
    let above = Vec::from_iter((first..names.len()).map(|count| &names[..count]));
    document::select_each(value, &above)
        .is_ok_and(|parts| parts.iter().any(|part| matches!(part, Ok(Some([b'[', ..])))))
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

/// The number of the object's conflicts, and the context for a client that has read it.
pub(super) async fn conflicts_and_token(
    state: &HttpState,
    asked: &ObjectRequest,
    object: Box<Object>,
) -> (usize, String) {
    let (version, seen) = (seen_fields_version(state), asked.seen(&object).into_owned());
    let bytes = object.document_bytes();
    let (count, seen_fields, seen) =
        aside(bytes, move || (object.conflicts().count(), object.seen_fields_at(version, &seen), seen)).await;
    (count, asked.tokens.seal_with_seen_fields(&asked.key, &seen, &seen_fields))
}

/// The cluster version that decides the form of a sight. Any member may get the sight back, and all can read the first form.
pub(crate) fn seen_fields_version(state: &HttpState) -> ClusterVersion {
    state.view().map_or(ClusterVersion::FIRST, |view| view.cluster_version())
}
