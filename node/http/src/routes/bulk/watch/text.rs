//! Events as a client gets them.

use bytes::Bytes;
use rondo_lines::{Spelling, push_siblings, push_version};
use rondo_server::WatchEvent;
use rondo_storage::Key;
use rondo_storage::versions::{Object, Sibling};
use serde::Serialize;

use crate::problem::Problem;
use crate::router::json_text;
use crate::routes::kv::documents::seen_fields_version;
use crate::routes::kv::siblings::rfc3339;
use crate::state::HttpState;

/// The data of an event.
#[derive(Serialize)]
struct Changed<'a> {
    key: &'a str,
    /// `null` after a delete.
    etag: Option<&'a str>,
    context: &'a str,
    modified: String,
}

#[derive(Serialize)]
struct Lost {
    oldest_kept: String,
}

/// What an event has besides the names of the versions.
pub(super) enum Extra<'a> {
    Nothing,
    Values(Spelling),
    /// Why the key could not be read, and the id of the request.
    Error(&'a Problem, &'a str),
}

/// The text of an event that shows this state of its key.
pub(super) fn change(state: &HttpState, bucket: &str, event: &WatchEvent, object: &Object, extra: &Extra<'_>) -> Bytes {
    let service = state.service();
    // The clock of the replica may be ahead.
    let now_us = service.wall_us().max(event.expired_us.unwrap_or_default());
    let conflict = service.bucket(bucket).conflict;
    let (key, tokens) = (Key::new(bucket, &event.key), service.tokens());
    let seen = object.seen();
    let has_seen_fields = object.is_document() && matches!(extra, Extra::Values(_));
    let seen_fields = if has_seen_fields {
        object.seen_fields_at(seen_fields_version(state), &seen)
    } else {
        object.citations().0.into()
    };
    let context = key.ok().zip(tokens).map(|(key, tokens)| tokens.seal_with_seen_fields(&key, &seen, &seen_fields));
    let shown: Vec<&Sibling> = object.shown(now_us, conflict).collect();
    let kind = match shown.len() {
        // A client removes the key after an `expire`. So the end of one sibling is reported by what is left.
        0 if event.expired_us.is_some() => "expire",
        0 => "delete",
        1 => "put",
        _ => "conflict",
    };
    let etag = object.etag(now_us, conflict);
    let modified = object.siblings.iter().map(|sibling| sibling.metadata.modified_us).max();
    let changed = Changed {
        key: &event.key,
        etag: etag.as_ref().map(|etag| etag.as_str()),
        context: context.as_deref().unwrap_or_default(),
        modified: rfc3339(modified.unwrap_or(now_us)),
    };
    let mut text = format!("id: {}\nevent: {kind}\ndata: {}", event.id, json_text(&changed)).into_bytes();
    // The further fields go before the closing brace.
    text.pop();
    match extra {
        Extra::Nothing => {}
        Extra::Values(spelling) => push_values(&mut text, &shown, *spelling),
        Extra::Error(problem, id) => text.extend_from_slice(&[br#","error":"#, &problem.json(id)[..]].concat()),
    }
    text.extend_from_slice(b"}\n\n");
    text.into()
}

/// Appends the fields of a dump's line. They have no line ends, which would end the data.
fn push_values(text: &mut Vec<u8>, versions: &[&Sibling], spelling: Spelling) {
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
    let data = json_text(&Lost { oldest_kept: oldest.to_string() });
    format!("id: {oldest}\nevent: gap\ndata: {data}\n\n").into()
}

/// Tells the client that it has caught up.
pub(super) fn end(id: u64) -> Bytes {
    format!("id: {id}\nevent: end\ndata: {{\"id\":\"{id}\"}}\n\n").into()
}
