//! Renders the result of one operation of a batch or a transaction as a JSON object.
//!
//! The object holds what a single request would get in its status, headers and body. [`succeeded`] builds it from a
//! [`Reply`], the result of a request on one key, and [`failed`] from a [`Problem`], an error response:
//!
//! ```text
//! {"status":200,"bucket":"b","key":"k","etag":"…","context":"…","content_type":"application/json","value":1}
//! {"status":409,"bucket":"b","key":"k","etag":"…","context":"…","siblings":[…],"error":{"title":"…",…}}
//! ```
//!
//! The JSON is appended to a buffer member by member. The function `push(out, name, value)` appends `"name":value`,
//! without a comma.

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

/// Collects results for a response that is sent in one piece. Like the request, the response is either a JSON array or
/// newline-delimited JSON. At least one result must be pushed, because the first one opens the array.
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
        let is_first = self.body.is_empty();
        let before = match self.framing {
            Framing::Array if is_first => "[",
            Framing::Array => ",\n",
            Framing::Lines if is_first => "",
            Framing::Lines => "\n",
        };

        self.body.extend_from_slice(before.as_bytes());
        self.body.extend_from_slice(result);
    }

    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.body.extend_from_slice(if self.framing == Framing::Array { b"]\n" } else { b"\n" });
        self.body
    }
}

/// Opens the object of a result, with its status and, if the line could be parsed, its bucket and key.
fn open_result(status: u16, name: Option<&ObjectName>) -> Vec<u8> {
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

/// The result of a successful operation, without a newline.
pub(crate) async fn succeeded(name: Option<&ObjectName>, reply: Reply) -> Vec<u8> {
    let mut out = open_result(reply.status().as_u16(), name);
    push_text(&mut out, "etag", reply.etag.as_ref().map(ETag::as_str));
    push_text(&mut out, "context", reply.context.as_deref());
    if reply.is_replayed {
        out.extend_from_slice(br#","replayed":true"#);
    }

    // A batch's response headers are sent before its lines run, so a warning that depends on the key has to go here.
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

            // `aside` runs the encoding on another thread if the value is large, and otherwise here.
            out.push(b',');
            out = aside(value.len(), move || {
                push_value(&mut out, &value, &content_type);
                out
            })
            .await;
        }
        // The result of an increment.
        Payload::Sum(sum) => {
            push_text(&mut out, "content_type", Some(JSON));
            push_expiry(&mut out, reply.expires_us);
            out.push(b',');
            push(&mut out, "value", &sum);
        }
        // `Unchanged` is a 304, which has no value. `List` is a list of versions, for which a line cannot ask: if the
        // key has siblings, the line gets them with a 409 instead.
        Payload::Nothing | Payload::Unchanged(_) | Payload::List(..) => {}
    }

    out.push(b'}');
    out
}

/// Appends the members that describe a value: its encoding, expiry time, number of conflicts and user metadata.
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

/// Appends `expires`, unless the time is 0, which means never.
fn push_expiry(out: &mut Vec<u8>, expires_us: u64) {
    if expires_us != 0 {
        push_text(out, "expires", Some(&rfc3339(expires_us)));
    }
}

/// The status and the result of a failed operation, without a newline.
///
/// The members that all problems share go into `error`. Those that only some problems have, such as `siblings`, are
/// called the problem's *tail*, and go beside `error`.
pub(crate) fn failed(name: Option<&ObjectName>, problem: Problem, request_id: &str) -> (u16, Vec<u8>) {
    let mut problem = with_field_names(problem);
    let (status, ..) = problem.kind().parts();
    let mut out = open_result(status, name);

    // The ETag and the context, which a single request would get in headers, must not appear twice:
    // - A problem without a tail, such as a 404, has them only in its headers, so both are copied.
    // - The tail of the 409 for siblings has the context but not the ETag, so only the ETag is copied.
    // - Any other tail, such as that of a 412, already has whichever of the two the headers have.
    let has_tail = !problem.tail().is_empty();
    if !has_tail || problem.kind() == Kind::Siblings {
        push_text(&mut out, "etag", problem.header_text(&ETAG).map(unquoted));
    }
    if !has_tail {
        push_text(&mut out, "context", problem.header_text(&CONTEXT));
    }
    // `final` tells the client that no attempt of this write was applied, and none will be.
    if problem.header_text(&IDEMPOTENCY_FINAL).is_some() {
        out.extend_from_slice(br#","final":true"#);
    }

    // The result so far, followed by the tail. This reuses the tail's buffer, which may hold all siblings of a key.
    let mut out = problem.take_tail_after(&out);
    out.extend_from_slice(b",\"error\":");
    out.extend_from_slice(&problem.common_json(request_id));
    out.push(b'}');
    (status, out)
}

/// Makes a problem that names a request header name the corresponding field of a line instead.
pub(crate) fn with_field_names(mut problem: Problem) -> Problem {
    for (header, field) in FIELDS {
        problem = problem.renaming(header, field);
    }
    problem
}

fn unquoted(etag: &str) -> &str {
    etag.trim_matches('"')
}

/// Appends a comma and a string member, if there is a value.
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
