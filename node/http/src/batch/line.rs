//! One line of a batch. The handlers of single objects carry it out, so that the same rules apply.

use std::collections::BTreeMap;
use std::fmt::Display;

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, ETAG, HeaderName};
use http::{HeaderValue, Response};
use http_body_util::{BodyExt, Full};
use rondo_config::HttpLimits;
use rondo_coordinator::Bucket;
use rondo_server::Scope;
use rondo_storage::Key;
use rondo_storage::store::Condition;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::access::Client;
use crate::conditions::{Preconditions, PreferredReturn};
use crate::content_negotiation::ResponseFormat;
use crate::objects::{CONTEXT, EXPIRES, HandlerResult, ObjectRequest, RequestKind};
use crate::objects_get::Unchanged;
use crate::objects_put::PutOptions;
use crate::params::RondoHeaders;
use crate::problem::{Kind, Problem};
use crate::query::Query;
use crate::request_id::IdempotencyKey;
use crate::request_timing::RequestTiming;
use crate::siblings::{DEFAULT_TYPE, push, push_metadata, push_value};
use crate::state::HttpState;
use crate::{access, body, objects_delete, objects_get, objects_put, path};

use super::replace::replace;
use super::version::{Content, HeaderText, Version, present};

/// Request headers, and the fields of a line that stand for them.
const FIELDS: [(&str, &str); 9] = [
    ("Rondo-R", "r"),
    ("Rondo-W", "w"),
    ("Rondo-Ttl", "ttl"),
    ("Rondo-Context", "context"),
    ("If-Match", "if_match"),
    ("If-None-Match", "if_none_match"),
    ("Content-Type", "content_type"),
    ("Content-Encoding", "content_encoding"),
    ("Rondo-Meta-…", "meta"),
];

/// The last line of a dump or a listing.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DumpEnd {
    end: bool,
    #[serde(rename = "count")]
    _count: Option<u64>,
    #[serde(rename = "next")]
    _next: Option<String>,
}

/// Bucket and key, as they were sent.
pub(super) type ObjectName = (String, String);

/// A line as it was sent.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Line {
    /// Set for the last line of a dump, which has no other field of these.
    #[serde(skip)]
    end: bool,
    op: String,
    bucket: String,
    key: String,
    /// The value as JSON text, unchanged. `null` is a value too.
    #[serde(default, deserialize_with = "present")]
    value: Option<Box<RawValue>>,
    text: Option<String>,
    base64: Option<String>,
    content_type: Option<HeaderText>,
    content_encoding: Option<HeaderText>,
    #[serde(alias = "metadata")]
    meta: Option<BTreeMap<String, HeaderText>>,
    #[serde(default, deserialize_with = "present")]
    expires: Option<Option<String>>,
    /// All versions of the key, instead of the fields from `value` to `expires`.
    siblings: Option<Vec<Version>>,
    context: Option<String>,
    #[serde(default, deserialize_with = "text")]
    ttl: Option<String>,
    #[serde(default, deserialize_with = "quoted")]
    if_match: Option<String>,
    #[serde(default, deserialize_with = "quoted")]
    if_none_match: Option<String>,
    #[serde(default, deserialize_with = "text")]
    r: Option<String>,
    #[serde(default, deserialize_with = "text")]
    w: Option<String>,
}

/// What a line stores.
enum Stored {
    Nothing,
    One(Content),
    /// All versions of the key.
    All(Vec<Content>),
}

/// What a line asks for, apart from its key and the options that all operations have.
enum Operation<'a> {
    Get(Unchanged<'a>),
    Put(Option<Condition>, Content),
    Replace(Vec<Content>),
    Delete(Option<Condition>),
}

/// Reads a level or a lifetime. `2`, `2.0` and `"2"` give the same text.
fn text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    let value = Option::<Value>::deserialize(deserializer)?;
    Ok(value.map(|value| match (value.as_str(), value.as_f64()) {
        (Some(text), _) => text.to_owned(),
        (None, Some(number)) if number.fract() == 0.0 => format!("{number}"),
        (None, _) => value.to_string(),
    }))
}

/// Reads an ETag, and adds the quotes that it does not have in JSON.
fn quoted<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    let is_header = |etag: &str| etag.is_empty() || etag == "*" || etag.starts_with('"');
    let etag = Option::<String>::deserialize(deserializer)?;
    Ok(etag.map(|etag| if is_header(&etag) { etag } else { format!("\"{etag}\"") }))
}

impl Line {
    pub(super) fn parse(text: &[u8]) -> Result<Self, Problem> {
        let refused = |why: &dyn Display| Problem::new(Kind::BadRequest, format!("invalid operation: {why}"));
        // serde would also accept an array with one element for each field.
        match text.trim_ascii_start().first() {
            Some(b'{') => serde_json::from_slice(text).or_else(|error| Self::end(text).ok_or_else(|| refused(&error))),
            _ => Err(refused(&"a JSON object is needed")),
        }
    }

    /// Bucket and key. `None` for the last line of a dump.
    pub(super) fn name(&self) -> Option<ObjectName> {
        (!self.end).then(|| (self.bucket.clone(), self.key.clone()))
    }

    /// The options that all operations have.
    fn options(&self) -> Result<RondoHeaders<'_>, Problem> {
        let context = visible("context", &self.context)?.filter(|context| !context.is_empty());
        let [r, w, ttl] = [&self.r, &self.w, &self.ttl].map(Option::as_deref);
        Ok(RondoHeaders { r, w, ttl, context, ..RondoHeaders::default() })
    }

    pub(super) fn is_read(&self) -> bool {
        self.op == "get"
    }

    /// Reads the last line of a dump: `{"end":true,"count":…}`.
    fn end(text: &[u8]) -> Option<Self> {
        let end: DumpEnd = serde_json::from_slice(text).ok()?;
        end.end.then(|| Self { end: true, ..Self::default() })
    }

    /// What the line asks for, with the versions that were taken out of it.
    fn operation(&self, stored: Stored) -> Result<Operation<'_>, Problem> {
        let if_match = visible("if_match", &self.if_match)?.into_iter().collect();
        let if_none_match = visible("if_none_match", &self.if_none_match)?.into_iter().collect();
        let sent = Preconditions { if_match, if_none_match };
        match stored {
            Stored::One(content) => Ok(Operation::Put(sent.of_put()?, content)),
            Stored::All(versions) => Ok(Operation::Replace(versions)),
            Stored::Nothing if self.op == "get" => Unchanged::read(&sent).map(Operation::Get),
            Stored::Nothing => sent.of_change().map(Operation::Delete),
        }
    }

    /// Takes what a put stores out of the line.
    fn take_stored(&mut self) -> Result<Stored, Problem> {
        let version = Version {
            value: self.value.take(),
            text: self.text.take(),
            base64: self.base64.take(),
            content_type: self.content_type.take(),
            content_encoding: self.content_encoding.take(),
            meta: self.meta.take(),
            expires: self.expires.take(),
        };
        match (self.op.as_str(), self.siblings.take()) {
            ("put", None) => {
                if version.expires.is_some() && self.ttl.is_some() {
                    return Err(Problem::parameter("ttl", "", "ttl or expires, not both"));
                }
                version.check().map(Stored::One)
            }
            ("put", Some(versions)) => {
                let others = [
                    ("ttl", self.ttl.is_some()),
                    ("context", self.context.is_some()),
                    ("if_match", self.if_match.is_some()),
                    ("if_none_match", self.if_none_match.is_some()),
                ];
                refuse(version.fields().into_iter().chain(others), "not beside siblings")?;
                versions.into_iter().map(Version::check).collect::<Result<_, _>>().map(Stored::All)
            }
            ("get" | "delete", siblings) => {
                refuse(version.fields().into_iter().chain([("siblings", siblings.is_some())]), "on a put only")?;
                self.options()?.refuse_ttl().map(|()| Stored::Nothing)
            }
            (other, _) => Err(Problem::parameter("op", other, "put, get, delete")),
        }
    }
}

/// Refuses the first field that was sent.
fn refuse(fields: impl Iterator<Item = (&'static str, bool)>, why: &str) -> Result<(), Problem> {
    match fields.into_iter().find(|(_, was_sent)| *was_sent) {
        Some((name, _)) => Err(Problem::parameter(name, "", format!("{name} {why}"))),
        None => Ok(()),
    }
}

/// A field whose header has visible ASCII only.
fn visible<'a>(field: &str, text: &'a Option<String>) -> Result<Option<&'a str>, Problem> {
    let is_visible = |byte| matches!(byte, b'\t' | b' '..=b'~');
    match text.as_deref() {
        Some(text) if !text.bytes().all(is_visible) => Err(Problem::parameter(field, text, "visible ASCII")),
        text => Ok(text),
    }
}

/// Carries out a line. Returns the line of the response, without its line end.
pub(super) async fn answer(
    state: &HttpState,
    line: Result<Line, Problem>,
    client: &Client,
    idempotency_key: Option<IdempotencyKey>,
    id: &str,
    timing: &mut RequestTiming,
) -> Vec<u8> {
    let name = line.as_ref().ok().and_then(Line::name);
    let answer = match line {
        // It has no effect.
        Ok(line) if line.end => Ok(objects_put::empty()),
        Ok(line) => match check_access(state, &line, client) {
            Ok(()) => carry_out(state, client, line, idempotency_key, timing).await,
            Err(problem) => Err(problem),
        },
        Err(problem) => Err(problem),
    };
    match answer {
        Ok(response) => succeeded(name.as_ref(), response).await,
        Err(problem) => failed(name.as_ref(), problem, id),
    }
}

/// A line needs the access of a request of its own, and counts like one.
fn check_access(state: &HttpState, line: &Line, client: &Client) -> Result<(), Problem> {
    let Some(sender) = client.sender() else { return Ok(()) };
    client.confirm(state)?;
    let scope = if line.is_read() { Scope::Read } else { Scope::Write };
    access::require(sender, scope, &line.bucket)?;
    access::admit(state, sender)
}

async fn carry_out(
    state: &HttpState,
    client: &Client,
    mut line: Line,
    idempotency_key: Option<IdempotencyKey>,
    timing: &mut RequestTiming,
) -> HandlerResult {
    let key = Key::new(&line.bucket, &line.key).map_err(path::refused)?;
    let stored = line.take_stored()?;
    let operation = line.operation(stored)?;
    let _admitted = state.admission().admit(client)?;
    let kind = if matches!(operation, Operation::Get(_)) { RequestKind::Read } else { RequestKind::Write };
    let asked = ObjectRequest::with_options(state, client.clone(), key, kind, &line.options()?, &Query::default())?;
    let mut asked = ObjectRequest { idempotency_key, ..asked };
    match operation {
        Operation::Get(known) => objects_get::read(state, &asked, &ResponseFormat::Value(None), &known, timing).await,
        Operation::Put(condition, Content { value, metadata, expiry }) => {
            // The batch as a whole counts among the uploads. Its lines do not count again.
            body::check_length(value.len(), asked.value_bytes_max(state))?;
            let now_us = state.service().wall_us();
            if expiry.has_passed(now_us) {
                return Ok(objects_put::empty());
            }
            asked.options.ttl = expiry.lifetime(asked.options.ttl, now_us)?;
            let options = PutOptions { condition, metadata, preferred: PreferredReturn::Nothing };
            let put = objects_put::store(state, asked, options, value, timing).await;
            put.map(|put| put.response())
        }
        Operation::Replace(versions) => replace(state, asked, versions, timing).await,
        Operation::Delete(condition) => objects_delete::remove(state, &asked, condition, timing).await,
    }
}

/// Checks a line as far as that is possible without a node, for the fuzz targets. Returns the line of the response if it
/// is refused.
pub(crate) fn refusal(text: &[u8]) -> Option<Vec<u8>> {
    let check = |mut line: Line| {
        Key::new(&line.bucket, &line.key).map_err(path::refused)?;
        let stored = line.take_stored()?;
        line.operation(stored)?;
        line.options()?.request_options(&Query::default(), &Bucket::default(), &HttpLimits::default())
    };
    let line = Line::parse(text);
    let name = line.as_ref().ok().and_then(Line::name);
    Some(failed(name.as_ref(), line.and_then(check).err()?, "id"))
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

async fn succeeded(name: Option<&ObjectName>, response: Response<Full<Bytes>>) -> Vec<u8> {
    let (parts, body) = response.into_parts();
    let Ok(body) = body.collect().await.map(http_body_util::Collected::to_bytes);
    let mut out = begun(parts.status.as_u16(), name);
    let text =
        |header: &HeaderName| parts.headers.get(header).and_then(|value| std::str::from_utf8(value.as_bytes()).ok());
    push_header(&mut out, "etag", text(&ETAG).map(unquoted));
    push_header(&mut out, "context", text(&CONTEXT));
    if parts.status == http::StatusCode::OK {
        let content_type = parts
            .headers
            .get(CONTENT_TYPE)
            .map_or(DEFAULT_TYPE.into(), |value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        push_header(&mut out, "content_type", Some(&content_type));
        push_header(&mut out, "content_encoding", text(&CONTENT_ENCODING));
        push_header(&mut out, "expires", text(&EXPIRES));
        let user =
            parts.headers.iter().filter_map(|(name, value)| Some((name.as_str().strip_prefix("rondo-meta-")?, value)));
        let shown = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        push_metadata(&mut out, user.map(|(name, value)| (name.to_owned(), shown(value))));
        out.push(b',');
        push_value(&mut out, &body, &content_type);
    }
    out.push(b'}');
    out
}

/// The line for a failed operation. Members that only some problems have, such as `siblings`, stand beside the problem.
pub(super) fn failed(name: Option<&ObjectName>, problem: Problem, id: &str) -> Vec<u8> {
    let problem = FIELDS.into_iter().fold(problem, |problem, (header, field)| problem.renaming(header, field));
    let mut out = begun(problem.kind().parts().0, name);
    let tail = problem.tail();
    if tail.is_empty() || problem.kind() == Kind::Siblings {
        push_header(&mut out, "etag", problem.header_text(&ETAG).map(unquoted));
    }
    if tail.is_empty() {
        push_header(&mut out, "context", problem.header_text(&CONTEXT));
    }
    out.extend_from_slice(tail);
    out.extend_from_slice(b",\"error\":");
    out.extend_from_slice(&problem.common_json(id));
    out.push(b'}');
    out
}

fn unquoted(etag: &str) -> &str {
    etag.trim_matches('"')
}

fn push_header(out: &mut Vec<u8>, name: &str, value: Option<&str>) {
    if let Some(value) = value {
        out.push(b',');
        push(out, name, &value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn put(line: &str) -> (Line, Option<Condition>, Content) {
        let mut line = Line::parse(line.as_bytes()).unwrap();
        let stored = line.take_stored().unwrap();
        let Ok(Operation::Put(condition, content)) = line.operation(stored) else { panic!("not a put") };
        (line, condition, content)
    }

    #[test]
    fn a_line_has_the_options_of_a_request() {
        let (line, condition, content) = put(r#"{"op":"put","bucket":"b","key":"a/é","value":{"x": 1.10},"r":1.0,
            "w":"all","ttl":"1h","context":"C","if_match":"a-1"}"#);
        assert_eq!((line.name(), &content.value[..]), (Some(("b".into(), "a/é".into())), &br#"{"x": 1.10}"#[..]));
        assert_eq!(condition, Some(Condition::AnyOf(["a-1".parse().unwrap()].into())));
        let RondoHeaders { r, w, ttl, context, .. } = line.options().unwrap();
        assert_eq!((r, w, ttl, context), (Some("1"), Some("all"), Some("1h"), Some("C")));
        let stored = |fields: &str| {
            let (line, _, content) = put(&format!(r#"{{"op":"put","bucket":"b","key":"k","r":null,{fields}}}"#));
            let RondoHeaders { r, context, .. } = line.options().unwrap();
            assert_eq!((r, context), (None, None));
            (content.value, content.metadata.content_type)
        };
        assert_eq!(stored(r#""value":null,"context":"""#), (Bytes::from("null"), Bytes::from("application/json")));
        assert_eq!(stored(r#""text":"hi","content_type":"""#), (Bytes::from("hi"), Bytes::from("text/plain")));
        assert_eq!(stored(r#""base64":"/wA=","content_type":"a/b""#), (Bytes::from(vec![255, 0]), Bytes::from("a/b")));
    }

    #[test]
    fn what_makes_no_sense_is_refused_by_name() {
        let refused = |line: &str| -> Value {
            let checked = Line::parse(line.as_bytes()).and_then(|mut line| {
                let stored = line.take_stored()?;
                line.operation(stored)?;
                line.options().map(drop)
            });
            serde_json::from_slice::<Value>(&failed(None, checked.unwrap_err(), "-")).unwrap()["error"].take()
        };
        for (fields, name) in [
            (r#""op":"copy""#, "op"),
            (r#""op":"get","text":"x""#, "text"),
            (r#""op":"delete","value":null"#, "value"),
            (r#""op":"delete","ttl":60"#, "ttl"),
            (r#""op":"put""#, "value"),
            (r#""op":"put","value":1,"text":"x""#, "value"),
            (r#""op":"put","base64":"/w""#, "base64"),
            (r#""op":"put","text":"x","content_type":"\n""#, "content_type"),
            (r#""op":"put","text":"x","ttl":1,"expires":null"#, "ttl"),
            (r#""op":"put","text":"x","siblings":[]"#, "text"),
            (r#""op":"put","siblings":[],"context":"""#, "context"),
            (r#""op":"put","siblings":[{}]"#, "value"),
            (r#""op":"get","siblings":[]"#, "siblings"),
            (r#""op":"delete","meta":{}"#, "meta"),
            (r#""op":"put","text":"x","if_match":"*","if_none_match":"*""#, "if_none_match"),
            (r#""op":"get","if_match":"a-1""#, "if_match"),
            (r#""op":"get","context":"\n""#, "context"),
        ] {
            let shown = refused(&format!(r#"{{"bucket":"b","key":"k",{fields}}}"#));
            assert_eq!(shown["parameter"], name, "{shown}");
        }
        let unknown = refused(r#"{"op":"get","bucket":"b","key":"k","kee":1}"#);
        assert!(unknown["detail"].as_str().unwrap().contains("unknown field `kee`"));
        let array = format!(r#"["put","b","k",1{}]"#, ",null".repeat(9));
        for line in ["[]", "1", " null", &array] {
            assert!(refused(line)["detail"].as_str().unwrap().contains("a JSON object"), "{line}");
        }
    }

    #[test]
    fn the_end_of_a_dump_is_a_line_without_effect() {
        for end in [r#"{"end":true,"count":7}"#, r#"{"end":true,"count":7,"next":"x"}"#] {
            let line = Line::parse(end.as_bytes()).unwrap();
            assert!(line.end && line.name().is_none(), "{end}");
        }
        for other in [r#"{"end":false}"#, r#"{"error":{}}"#, "{}"] {
            assert!(Line::parse(other.as_bytes()).is_err(), "{other}");
        }
        let (line, ..) = put(r#"{"op":"put","bucket":"end","key":"end","text":"end"}"#);
        assert!(!line.end);
    }

    #[test]
    fn what_failed_stands_beside_its_problem() {
        let shown = |problem| -> Value {
            serde_json::from_slice(&failed(Some(&("b".into(), "k".into())), problem, "id-1")).unwrap()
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
