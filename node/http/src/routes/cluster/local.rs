//! `/v1/local`: what this node's disk holds of a key. Does not ask other nodes and repairs nothing.

use bytes::Bytes;
use rondo_api::reports::KeyCopy;
use rondo_ring::{NodeId, View};
use rondo_server::Service;
use rondo_storage::Key;
use rondo_storage::versions::{Conflict, ETag, Object, Sibling};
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
    let (key, service) = (path::key(rest)?, state.service());
    let slow = || Problem::new(Kind::Refused(Reason::Queues), "this node's disk did not respond in time");
    let read = |_| async { service.overview().own_copy(key.clone()).await.ok_or_else(slow) };
    let (copy, memory) = read_within_budget(state, &Client::of(&parts.extensions), read, KeyCopy::row_bytes).await?;

    let held = LocalCopy::new(service, &key, service.node_id(), &copy);
    Ok(with_type("application/json", budget::until_sent(memory, held.json(service.wall_us()))))
}

/// What one node holds of a key.
pub(crate) struct LocalCopy {
    owner: bool,
    /// Name of the node that a hint is kept for. If there are several, the first.
    hint_for: Option<String>,
    /// The data cannot be read or may be incomplete, so it does not count as a vote.
    damaged: bool,
    /// How the bucket treats concurrent versions.
    conflict: Conflict,
    object: Option<Object>,
    context: Option<String>,
}

impl LocalCopy {
    pub(crate) fn new(service: &Service, key: &Key, node: NodeId, copy: &KeyCopy) -> Self {
        let bucket = service.bucket(key.bucket());
        let owns = |view: &View| view.replicas(key.token(), service.replication(view, key.bucket())).contains(&node);
        let owner = service.view().is_some_and(|view| owns(&view));
        let hint_for = copy.hint_for.map(NodeId).map(|id| {
            let known = service.members().into_iter().find(|member| member.id == id);
            known.map_or_else(|| id.to_string(), |member| member.name)
        });
        let mut object = copy.envelope.as_ref().and_then(|envelope| Object::decode(envelope).ok());
        object.iter_mut().for_each(Object::render);
        let context = object.as_ref().and_then(|object| Some(service.tokens()?.seal(key, &object.seen())));
        Self { owner, hint_for, damaged: copy.is_damaged, conflict: bucket.conflict, object, context }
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

    pub(crate) fn push_json(&self, out: &mut Vec<u8>, now_us: u64) {
        out.push(b'{');
        push(out, "found", &self.object.is_some());
        let etag = self.object.as_ref().and_then(|object| object.etag(now_us, self.conflict));
        let etag = etag.as_ref().map(ETag::as_str);
        out.push(b',');
        push(out, "owner", &self.owner);
        out.push(b',');
        push(out, "hint_for", &self.hint_for);
        out.push(b',');
        push(out, "damaged", &self.damaged);
        out.push(b',');
        push(out, "etag", &etag);
        out.push(b',');
        push(out, "context", &self.context);
        out.push(b',');
        let clock = self.object.iter().flat_map(|object| object.context.actors());
        let clock = clock.map(|(actor, counter)| json!({"actor": actor.to_string(), "counter": counter}));
        push(out, "clock", &clock.collect::<Vec<_>>());
        out.extend_from_slice(b",\"versions\":[");
        let siblings = self.object.iter().flat_map(|object| &object.siblings);
        for (index, sibling) in siblings.enumerate() {
            if index > 0 {
                out.push(b',');
            }
            push_version(out, sibling);
        }
        out.extend_from_slice(b"]}");
    }
}

fn push_version(out: &mut Vec<u8>, sibling: &Sibling) {
    out.extend_from_slice(b"{\"dot\":{");
    push(out, "actor", &sibling.dot.actor.to_string());
    out.push(b',');
    push(out, "counter", &sibling.dot.counter);
    out.extend_from_slice(b"},");
    push(out, "etag", &etag(sibling));
    out.push(b',');
    push(out, "deleted", &sibling.value.is_none());
    out.push(b',');
    let expires_us = sibling.metadata.expires_us;
    push(out, "expires", &(expires_us != 0).then(|| rfc3339(expires_us)));
    push_rest(out, sibling);
    out.push(b'}');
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
        let held = LocalCopy { owner: true, hint_for: None, damaged: false, conflict, object: None, context: None };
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
        let held = LocalCopy { owner: false, hint_for, damaged: true, conflict, object: Some(object), context };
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
