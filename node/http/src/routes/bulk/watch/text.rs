//! Renders the events of a watch in the format of server-sent events. `docs/app/watches.md` describes them.
//!
//! An event has the lines `id`, `event` and `data`, and ends with a blank line. The data is JSON on a single line.

use bytes::Bytes;
use rondo_lines::{JsonSpelling, push_siblings, push_version};
use rondo_server::WatchEvent;
use rondo_storage::Key;
use rondo_storage::versions::{Object, Sibling};
use serde::Serialize;

use crate::problem::Problem;
use crate::router::json_text;
use crate::routes::kv::documents::seen_fields_version;
use crate::routes::kv::siblings::rfc3339;
use crate::state::HttpState;

/// The data of an event about a key.
#[derive(Serialize)]
struct ChangeData<'a> {
    key: &'a str,
    /// `null` after a delete.
    etag: Option<&'a str>,
    context: &'a str,
    modified: String,
}

/// The data of a `gap` event.
#[derive(Serialize)]
struct GapData {
    oldest_kept: String,
}

/// What the data of an event has besides [`ChangeData`].
pub(super) enum ExtraFields<'a> {
    Nothing,
    /// The values, written byte for byte, for easy reading, or both.
    Values(JsonSpelling),
    /// Why the key could not be read.
    Error {
        problem: &'a Problem,
        request_id: &'a str,
    },
}

/// The text of an event that shows `object` as the state of its key. That is either the event's own object, which has
/// no values, or one that was read for the event.
pub(super) fn change(
    state: &HttpState,
    bucket: &str,
    event: &WatchEvent,
    object: &Object,
    extra: &ExtraFields<'_>,
) -> Bytes {
    // The replica that reports an expiry may have a clock that is ahead of this node's.
    let now_us = state.service().wall_us().max(event.expired_us.unwrap_or_default());
    let conflict = state.service().bucket(bucket).conflict;
    let context = sealed_context(state, bucket, &event.key, object, extra);

    // A client removes the key after an `expire`. So if only one of several siblings expires, the event shows the rest.
    // `shown` has the versions that a GET would return.
    let shown: Vec<&Sibling> = object.shown(now_us, conflict).collect();
    let kind = match shown.len() {
        0 if event.expired_us.is_some() => "expire",
        0 => "delete",
        1 => "put",
        _ => "conflict",
    };

    let etag = object.etag(now_us, conflict);
    let modified_us = object.siblings.iter().map(|sibling| sibling.metadata.modified_us).max();
    let data = ChangeData {
        key: &event.key,
        etag: etag.as_ref().map(|etag| etag.as_str()),
        context: context.as_deref().unwrap_or_default(),
        modified: rfc3339(modified_us.unwrap_or(now_us)),
    };
    let mut text = format!("id: {}\nevent: {kind}\ndata: {}", event.id, json_text(&data)).into_bytes();

    // Remove the closing brace, to append the extra fields.
    text.pop();
    match extra {
        ExtraFields::Nothing => {}
        ExtraFields::Values(spelling) => push_values(&mut text, &shown, *spelling),
        ExtraFields::Error { problem, request_id } => {
            text.extend_from_slice(&[br#","error":"#, &problem.json(request_id)[..]].concat());
        }
    }
    text.extend_from_slice(b"}\n\n");
    text.into()
}

/// The event's `context`, with which a client can replace the versions of `object`.
fn sealed_context(
    state: &HttpState,
    bucket: &str,
    key: &str,
    object: &Object,
    extra: &ExtraFields<'_>,
) -> Option<String> {
    let key = Key::new(bucket, key).ok()?;
    let tokens = state.service().tokens()?;
    let seen = object.seen();

    // If the client gets a document's value, the context records which fields it has seen. Otherwise the same part of
    // the context carries the key's receipts, by which retries are recognised.
    let shows_document = object.is_document() && matches!(extra, ExtraFields::Values(_));
    let seen_fields = if shows_document {
        object.seen_fields_at(seen_fields_version(state), &seen)
    } else {
        object.citations().0.into()
    };
    Some(tokens.seal_with_seen_fields(&key, &seen, &seen_fields))
}

/// Appends the values as the fields of a dump's line. These contain no newline, which would end the event's data.
fn push_values(text: &mut Vec<u8>, versions: &[&Sibling], spelling: JsonSpelling) {
    match versions {
        [] => {}
        [one] => {
            text.push(b',');
            push_version(text, one, spelling);
        }
        several => {
            text.push(b',');
            push_siblings(text, several, spelling);
        }
    }
}

/// Tells the client that it may have missed writes before this id.
pub(super) fn gap(oldest: u64) -> Bytes {
    let data = json_text(&GapData { oldest_kept: oldest.to_string() });
    format!("id: {oldest}\nevent: gap\ndata: {data}\n\n").into()
}

/// Tells a client with `once=true` that it has caught up.
pub(super) fn end(id: u64) -> Bytes {
    format!("id: {id}\nevent: end\ndata: {{\"id\":\"{id}\"}}\n\n").into()
}
