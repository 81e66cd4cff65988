//! Renders the events of a watch in the format of server-sent events. `docs/app/watches.md` describes them.
//!
//! An event ends with a blank line, and its data is JSON on a single line:
//!
//! ```text
//! id: 41
//! event: put
//! data: {"key":"apple","etag":"…","context":"…","modified":"…"}
//! ```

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
    /// The key's values. `JsonSpelling` chooses how a JSON value appears: byte for byte, in a readable form, or both.
    Values(JsonSpelling),
    /// Why the key could not be read.
    Error {
        problem: &'a Problem,
        request_id: &'a str,
    },
}

/// Renders an event about a key. `object` is the state to show: either the object that came with the event, which has
/// no values, or one that was read afterwards to get them.
pub(super) fn change(
    state: &HttpState,
    bucket: &str,
    event: &WatchEvent,
    object: &Object,
    extra: &ExtraFields<'_>,
) -> Bytes {
    // `expired_us` is set if the event reports an expiry. The reporting replica's clock may be ahead of this node's,
    // and the value must count as expired here too.
    let now_us = state.service().wall_us().max(event.expired_us.unwrap_or_default());
    // Whether the bucket keeps siblings, or the last writer wins.
    let conflict = state.service().bucket(bucket).conflict;
    let context = sealed_context(state, bucket, &event.key, object, extra);

    // `shown` has the versions that a GET would return. If only one of several siblings expires, the event is a `put`
    // or a `conflict` with the rest, because an `expire` would make the client remove the whole key.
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

/// The event's `context`, with which a client can replace the versions of `object`. It is *sealed*: encoded as text and
/// signed, like a `Rondo-Context` header.
fn sealed_context(
    state: &HttpState,
    bucket: &str,
    key: &str,
    object: &Object,
    extra: &ExtraFields<'_>,
) -> Option<String> {
    let key = Key::new(bucket, key).ok()?;
    // `tokens` signs contexts. It has nothing to do with access tokens.
    let tokens = state.service().tokens()?;
    // The vector clock of all versions of the object.
    let seen = object.seen();

    // Besides the clock, a context has one extra part, called `seen_fields`, which has two uses:
    // - If the client gets a document's value, it records the fields that the client has seen. `seen_fields_version`
    //   picks an encoding that all members can read.
    // - Otherwise it carries *citations*: the receipts of the writes that the client has seen, so that its next write
    //   also replaces late retries of those.
    let shows_document = object.is_document() && matches!(extra, ExtraFields::Values(_));
    let seen_fields = if shows_document {
        object.seen_fields_at(seen_fields_version(state), &seen)
    } else {
        object.citations().0.into()
    };
    Some(tokens.seal_with_seen_fields(&key, &seen, &seen_fields))
}

/// Appends the JSON fields for one value or for a list of siblings, in the same form as in a dump of the bucket. They
/// contain no newline, which would end the event's data.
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
