//! Renders the [`Reply`] or the problem of an operation as a line of the response to a batch or a transaction.

use bytes::Bytes;
use http::header::ETAG;
use rondo_lines::framing::Framing;
use rondo_server::aside;
use rondo_storage::versions::{ETag, Metadata, Sibling};

use super::line::ObjectName;
use super::stream::NDJSON;
use crate::problem::{Kind, Problem};
use crate::routes::kv::objects::{CONTEXT, IDEMPOTENCY_FINAL, JSON};
use crate::routes::kv::reply::{Payload, Reply};
use crate::routes::kv::siblings::{content_type, push, push_metadata, push_value, rfc3339};

/// Request headers, and the fields of a line that stand for them.
const FIELDS: [(&str, &str); 6] = [
    ("Rondo-R", "r"),
    ("Rondo-W", "w"),
    ("Rondo-Ttl", "ttl"),
    ("Rondo-Context", "context"),
    ("If-Match", "if_match"),
    ("If-None-Match", "if_none_match"),
];

/// A response that is sent in one piece, in the format of its request. It has at least one result.
pub(crate) struct Results {
    framing: Framing,
    body: Vec<u8>,
}

impl Results {
    pub(crate) fn new(framing: Framing) -> Self {
        Self { framing, body: Vec::new() }
    }

    pub(crate) fn content_type(&self) -> &'static str {
        if self.framing == Framing::Array { JSON } else { NDJSON }
    }

    pub(crate) fn push(&mut self, result: &[u8]) {
        let (opening, separator) = if self.framing == Framing::Array { ("[", ",\n") } else { ("", "\n") };
        let before = if self.body.is_empty() { opening } else { separator };
        self.body.extend_from_slice(before.as_bytes());
        self.body.extend_from_slice(result);
    }

    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.body.extend_from_slice(if self.framing == Framing::Array { b"]\n" } else { b"\n" });
        self.body
    }
}

fn begun(status: u16, name: Option<&ObjectName>) -> Vec<u8> {
    let mut out = vec![b'{'];
    push(&mut out, "status", &status);
    if let Some((bucket, key)) = name {
        out.push(b',');
        push(&mut out, "bucket", bucket);
        out.push(b',');
        push(&mut out, "key", key);
    }
    out
}

/// The line of a successful operation, without its line end.
pub(crate) async fn succeeded(name: Option<&ObjectName>, reply: Reply) -> Vec<u8> {
    let mut out = begun(reply.status().as_u16(), name);
    push_text(&mut out, "etag", reply.etag.as_ref().map(ETag::as_str));
    push_text(&mut out, "context", reply.context.as_deref());
    if reply.is_replayed {
        out.extend_from_slice(br#","replayed":true"#);
    }
    // The head of a batch's response is sent before its lines run, so it cannot have a warning that depends on the key.
    if let Some(warning) = &reply.warning {
        out.push(b',');
        push(&mut out, "warning", warning);
    }
    match reply.payload {
        Payload::Value(Sibling { value, metadata, .. }) => {
            let content_type = content_type(&metadata);
            let value = value.unwrap_or_default();
            push_text(&mut out, "content_type", Some(&content_type));
            push_description(&mut out, &metadata, reply.conflicts);
            out.push(b',');
            out = aside(value.len(), move || {
                push_value(&mut out, &value, &content_type);
                out
            })
            .await;
        }
        Payload::Sum(sum) => {
            push_text(&mut out, "content_type", Some(JSON));
            push_expiry(&mut out, reply.expires_us);
            out.push(b',');
            push(&mut out, "value", &sum);
        }
        // No line can ask for a list. It gets the versions with its 409.
        Payload::Nothing | Payload::Unchanged(_) | Payload::List(..) => {}
    }
    out.push(b'}');
    out
}

fn push_description(out: &mut Vec<u8>, metadata: &Metadata, conflicts: usize) {
    let encoding = str::from_utf8(&metadata.content_encoding).ok().filter(|encoding| !encoding.is_empty());
    push_text(out, "content_encoding", encoding);
    push_expiry(out, metadata.expires_us);
    if conflicts > 0 {
        out.push(b',');
        push(out, "conflicts", &conflicts);
    }
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    push_metadata(out, metadata.user.iter().map(|(name, value)| (text(name), text(value))));
}

fn push_expiry(out: &mut Vec<u8>, expires_us: u64) {
    push_text(out, "expires", (expires_us != 0).then(|| rfc3339(expires_us)).as_deref());
}

/// The status and the line of a failed operation. Members that only some problems have, such as `siblings`, stand
/// beside the problem.
pub(crate) fn failed(name: Option<&ObjectName>, problem: Problem, id: &str) -> (u16, Vec<u8>) {
    let mut problem = with_field_names(problem);
    let status = problem.kind().parts().0;
    let mut out = begun(status, name);
    let tail = problem.tail();
    if tail.is_empty() || problem.kind() == Kind::Siblings {
        push_text(&mut out, "etag", problem.header_text(&ETAG).map(unquoted));
    }
    if tail.is_empty() {
        push_text(&mut out, "context", problem.header_text(&CONTEXT));
    }
    if problem.header_text(&IDEMPOTENCY_FINAL).is_some() {
        out.extend_from_slice(br#","final":true"#);
    }
    let mut out = problem.take_tail_after(&out);
    out.extend_from_slice(b",\"error\":");
    out.extend_from_slice(&problem.common_json(id));
    out.push(b'}');
    (status, out)
}

/// Lets a problem name the field of a line, and not the header that it stands for.
pub(crate) fn with_field_names(problem: Problem) -> Problem {
    FIELDS.into_iter().fold(problem, |problem, (header, field)| problem.renaming(header, field))
}

fn unquoted(etag: &str) -> &str {
    etag.trim_matches('"')
}

fn push_text(out: &mut Vec<u8>, name: &str, value: Option<&str>) {
    if let Some(value) = value {
        out.push(b',');
        push(out, name, &value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;
    use serde_json::{Value, json};

    #[test]
    fn what_failed_stands_beside_its_problem() {
        let shown = |problem| -> Value {
            serde_json::from_slice(&failed(Some(&("b".into(), "k".into())), problem, "id-1").1).unwrap()
        };
        let siblings = Problem::new(Kind::Siblings, "two").raw_members(br#""context":"C","siblings":[1,2]"#);
        let line = shown(siblings.header(ETAG, HeaderValue::from_static("\"e\"")));
        assert_eq!((&line["status"], &line["etag"], &line["siblings"]), (&json!(409), &json!("e"), &json!([1, 2])));
        assert_eq!((&line["context"], &line["error"]["request_id"]), (&json!("C"), &json!("id-1")));
        assert!(line["error"]["siblings"].is_null() && line["error"]["title"].is_string());
        let line = shown(Problem::parameter("Rondo-Context", "x", "another"));
        assert_eq!(line["error"]["parameter"], "context");
    }
}
