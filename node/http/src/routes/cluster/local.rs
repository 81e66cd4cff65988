//! `GET /v1/local`: shows this node's stored copy of a key, for debugging. It asks no other node and repairs nothing.
//!
//! Unlike an ordinary read, it shows the vector clock and every version, including tombstones. `/v1/replicas` shows
//! each member's copy in the same form, a [`LocalCopy`].
//!
//! The JSON is written straight into one buffer. [`push`] appends a field as `"name":value`, and [`push_next`] puts a
//! comma before it.

use bytes::Bytes;
use rondo_api::reports::KeyCopy;
use rondo_ring::NodeId;
use rondo_server::Service;
use rondo_storage::Key;
use rondo_storage::versions::{Conflict, ETag, Object, Sibling};
use serde::Serialize;
use serde_json::json;

use crate::admission::{Reason, budget};
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::request::path;
use crate::request::query::{Query, SupportedParams};
use crate::router::with_type;
use crate::routes::cluster::inspection::read_within_budget;
use crate::routes::kv::siblings::{etag, push, push_rest, rfc3339};
use crate::routes::{Call, HandlerResult};

/// `GET /v1/local/{bucket}/{key}`
pub(crate) async fn read(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let key = path::key(rest)?;
    let service = state.service();

    let slow_disk = || Problem::new(Kind::Refused(Reason::Queues), "this node's disk did not respond in time");
    let read = |_bytes_max| async { service.overview().own_copy(key.clone()).await.ok_or_else(slow_disk) };
    let (stored, memory) = read_within_budget(state, &Client::of(&parts.extensions), read, KeyCopy::row_bytes).await?;

    let copy = LocalCopy::new(service, &key, service.node_id(), &stored);
    let body = copy.json(service.wall_us());
    Ok(with_type("application/json", budget::until_sent(memory, body)))
}

/// One node's copy of a key, decoded for display.
pub(crate) struct LocalCopy {
    /// Whether the node is one of the key's replicas.
    is_replica: bool,
    /// If the node keeps the key as a hint, the name of the node that the hint is for. Of several, this is the first.
    hint_for: Option<String>,
    /// The data cannot be read or may be incomplete, so it does not count towards a quorum.
    damaged: bool,
    /// How the bucket treats concurrent versions.
    conflict: Conflict,
    /// `None` if the node has no copy, or the copy cannot be decoded.
    object: Option<Object>,
    /// The context that a client would send to replace the versions in this copy.
    context: Option<String>,
}

impl LocalCopy {
    /// Decodes the copy that `node` has reported.
    pub(crate) fn new(service: &Service, key: &Key, node: NodeId, copy: &KeyCopy) -> Self {
        let bucket = service.bucket(key.bucket());
        let is_replica = service.view().is_some_and(|view| {
            let replication = service.replication(&view, key.bucket());
            view.replicas(key.token(), replication).contains(&node)
        });
        let hint_for = copy.hint_for.map(|id| member_name(service, NodeId(id)));

        let mut object = copy.envelope.as_ref().and_then(|envelope| Object::decode(envelope).ok());
        let mut context = None;
        if let Some(object) = &mut object {
            // A document is stored as separate fields, from which this builds its JSON.
            object.render();
            context = service.tokens().map(|tokens| tokens.seal(key, &object.seen()));
        }

        Self { is_replica, hint_for, damaged: copy.is_damaged, conflict: bucket.conflict, object, context }
    }

    pub(crate) fn object(&self) -> Option<&Object> {
        self.object.as_ref()
    }

    fn json(&self, now_us: u64) -> Bytes {
        let mut out = Vec::new();
        self.push_json(&mut out, now_us);
        out.push(b'\n');
        out.into()
    }

    /// Appends this copy as a JSON object.
    pub(crate) fn push_json(&self, out: &mut Vec<u8>, now_us: u64) {
        let etag = self.object.as_ref().and_then(|object| object.etag(now_us, self.conflict));

        let mut clock = Vec::new();
        let mut siblings: &[Sibling] = &[];
        if let Some(object) = &self.object {
            for (actor, counter) in object.context.actors() {
                clock.push(json!({"actor": actor.to_string(), "counter": counter}));
            }
            siblings = &object.siblings;
        }

        out.push(b'{');
        push(out, "found", &self.object.is_some());
        push_next(out, "owner", &self.is_replica);
        push_next(out, "hint_for", &self.hint_for);
        push_next(out, "damaged", &self.damaged);
        push_next(out, "etag", &etag.as_ref().map(ETag::as_str));
        push_next(out, "context", &self.context);
        push_next(out, "clock", &clock);

        out.extend_from_slice(b",\"versions\":[");
        for (index, sibling) in siblings.iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            push_version(out, sibling);
        }
        out.extend_from_slice(b"]}");
    }
}

/// The name of a member, or its id if this node does not know the member.
fn member_name(service: &Service, id: NodeId) -> String {
    match service.members().into_iter().find(|member| member.id == id) {
        Some(member) => member.name,
        None => id.to_string(),
    }
}

/// Appends one version as a JSON object.
fn push_version(out: &mut Vec<u8>, sibling: &Sibling) {
    out.extend_from_slice(b"{\"dot\":{");
    push(out, "actor", &sibling.dot.actor.to_string());
    push_next(out, "counter", &sibling.dot.counter);
    out.extend_from_slice(b"},");

    let expires = match sibling.metadata.expires_us {
        0 => None,
        expires_us => Some(rfc3339(expires_us)),
    };
    push(out, "etag", &etag(sibling));
    push_next(out, "deleted", &sibling.value.is_none());
    push_next(out, "expires", &expires);

    // The metadata and the value have the same form as in a list of siblings.
    push_rest(out, sibling);
    out.push(b'}');
}

/// Appends a comma and a field.
fn push_next(out: &mut Vec<u8>, name: &str, value: &impl Serialize) {
    out.push(b',');
    push(out, name, value);
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondo_storage::versions::{ActorId, CausalContext, Dot, Metadata};
    use serde_json::Value;

    fn shown(held: &LocalCopy) -> Value {
        serde_json::from_slice(&held.json(10)).unwrap()
    }

    fn written(object: &mut Object, counter: u64, value: Option<&'static [u8]>) {
        let metadata = Metadata { modified_us: 1_000_000, expires_us: 2_000_000, ..Metadata::default() };
        let dot = Dot { actor: ActorId(0xab), counter };
        object.update(&CausalContext::default(), Sibling { dot, value: value.map(Bytes::from_static), metadata });
    }

    #[test]
    fn nothing_found_has_the_public_shape() {
        let conflict = Conflict::Siblings;
        let held =
            LocalCopy { is_replica: true, hint_for: None, damaged: false, conflict, object: None, context: None };
        let expected = json!({"found":false,"owner":true,"hint_for":null,"damaged":false,"etag":null,"context":null,
            "clock":[],"versions":[]});
        assert_eq!(shown(&held), expected);
    }

    #[test]
    fn versions_and_tombstones_are_told_apart() {
        let mut object = Object::default();
        written(&mut object, 7, Some(b"v"));
        written(&mut object, 8, None);
        let conflict = Conflict::Siblings;
        let (hint_for, context) = (Some("n2".into()), Some("t".into()));
        let held = LocalCopy { is_replica: false, hint_for, damaged: true, conflict, object: Some(object), context };
        let shown = shown(&held);
        assert_eq!(shown["hint_for"], "n2");
        assert_eq!(shown["clock"], json!([{"actor":"00000000000000ab","counter":8}]));
        assert_eq!((&shown["found"], &shown["damaged"], &shown["etag"]), (&json!(true), &json!(true), &json!("ab-7")));
        let expected = json!({"dot":{"actor":"00000000000000ab","counter":7},"etag":"ab-7","deleted":false,
            "expires":"1970-01-01T00:00:02Z","modified":"1970-01-01T00:00:01Z","bytes":1,
            "content_type":"application/octet-stream","text":"v"});
        assert_eq!(shown["versions"][0], expected);
        assert_eq!(shown["versions"][1]["deleted"], true);
        assert!(shown["versions"][1]["bytes"].is_null());
    }
}
