//! One line of a batch. It becomes the same read or write as a single request, so that the same rules apply.

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, ETAG, HeaderName};
use http::{HeaderValue, Response};
use http_body_util::{BodyExt, Full};
use rondo_api::metadata::{META_BYTES_MAX, META_FIELDS_MAX};
use rondo_config::HttpLimits;
use rondo_coordinator::{Bucket, Failure};
use rondo_lines::batch::{Content, Line, LineError, Operation as LineOperation, Options};
use rondo_server::Scope;
use rondo_server::aside;
use rondo_storage::Key;
use rondo_storage::versions::document::JsonPatch;

use crate::admission::Class;
use crate::auth::access;
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::request::conditions::Preconditions;
use crate::request::content_negotiation::ResponseFormat;
use crate::request::field_conditions;
use crate::request::params::{RequestKind, RondoHeaders};
use crate::request::path;
use crate::request::query::Query;
use crate::request::read_conditions::ReadConditions;
use crate::routes::HandlerResult;
use crate::routes::kv::objects::{self, CONTEXT, EXPIRES, JSON, ObjectRequest};
use crate::routes::kv::operation::{Operation, Write};
use crate::routes::kv::siblings::{DEFAULT_TYPE, push, push_metadata, push_value};
use crate::routes::kv::{documents, get, write};
use crate::state::HttpState;
use crate::telemetry::metrics;
use crate::telemetry::request_timing::RequestTiming;

use super::BatchRequest;
use super::names::LineName;
use super::replace::replace;
use super::width::{Ending, Weight};

/// Request headers, and the fields of a line that stand for them.
const FIELDS: [(&str, &str); 6] = [
    ("Rondo-R", "r"),
    ("Rondo-W", "w"),
    ("Rondo-Ttl", "ttl"),
    ("Rondo-Context", "context"),
    ("If-Match", "if_match"),
    ("If-None-Match", "if_none_match"),
];

/// Bucket and key, as they were sent.
pub(in crate::routes::bulk) type ObjectName = (String, String);

/// The result of [`Line::parse`].
pub(in crate::routes::bulk) type Parsed = Result<Option<Line>, LineError>;

/// `None` for a line that could not be parsed, and for the last line of a dump.
pub(in crate::routes::bulk) fn name(line: &Parsed) -> Option<ObjectName> {
    line.as_ref().ok()?.as_ref().map(|line| (line.bucket.clone(), line.key.clone()))
}

/// The kind of request that a line stands for.
pub(super) fn metric(line: &Parsed) -> metrics::Operation {
    let is_its = |(op, _): &(&str, _)| matches!(line, Ok(Some(line)) if line.has_op(op));
    metrics::LINE_OPS.into_iter().find(is_its).map_or(metrics::Operation::Other, |(_, operation)| operation)
}

impl From<LineError> for Problem {
    fn from(error: LineError) -> Self {
        let detail = error.to_string();
        match error {
            LineError::Malformed(_) => Self::new(Kind::BadRequest, detail),
            LineError::Field { field, value, allowed } => Self::parameter(field, &value, allowed),
            LineError::Name(error) => path::refused(error),
            LineError::NoValue => Self::new(Kind::BadRequest, detail).naming("value", ""),
            LineError::ValueTooLarge(_) => Self::new(Kind::ValueTooLarge, detail),
            LineError::TooMuchMetadata => {
                let allowed = format!("{META_FIELDS_MAX} entries with {META_BYTES_MAX} bytes of names and values");
                Self::new(Kind::TooMuchMetadata, detail).naming("meta", "").allowing(allowed)
            }
        }
    }
}

/// The headers that a plain request would have.
pub(in crate::routes::bulk) fn headers(options: &Options) -> (RondoHeaders<'_>, Preconditions<'_>) {
    let Options { r, w, ttl, context, if_match, if_none_match, .. } = options;
    let [r, w, ttl, context] = [r, w, ttl, context].map(Option::as_deref);
    let [if_match, if_none_match] = [if_match, if_none_match].map(|etag| etag.as_deref().into_iter().collect());
    (RondoHeaders { r, w, ttl, context, ..RondoHeaders::default() }, Preconditions { if_match, if_none_match })
}

pub(in crate::routes::bulk) fn refuse_ttl(
    operation: &LineOperation,
    headers: &RondoHeaders<'_>,
) -> Result<(), Problem> {
    if matches!(operation, LineOperation::Get | LineOperation::Delete) { headers.refuse_ttl() } else { Ok(()) }
}

/// Carries out a line. Returns its status and the line of the response without its line end, and how it has ended.
pub(super) async fn answer(
    state: &HttpState,
    batch: &BatchRequest,
    line: Parsed,
    line_name: LineName,
    weight: &Weight,
    timing: &mut RequestTiming,
) -> ((u16, Vec<u8>), Ending) {
    let name = name(&line);
    let answer = match line {
        Ok(None) => Ok(write::empty()),
        Ok(Some(line)) => carry_out(state, batch, line, line_name, weight, timing).await,
        Err(error) => Err(error.into()),
    };
    match answer {
        Ok(response) => ((response.status().as_u16(), succeeded(name.as_ref(), response).await), Ending::Done),
        Err(problem) => {
            let ending = if problem.is_turned_away() { Ending::TurnedAway } else { Ending::Failed };
            (failed(name.as_ref(), problem, &batch.request_id), ending)
        }
    }
}

/// A line needs the access of a request of its own, and counts like one.
fn check_access(state: &HttpState, line: &Line, client: &Client) -> Result<(), Problem> {
    client.confirm(state)?;
    check_scopes(line, client)?;
    state.admit(Class::TokenRate, client).map(drop)
}

pub(in crate::routes::bulk) fn check_scopes(line: &Line, client: &Client) -> Result<(), Problem> {
    let Some(sender) = client.sender() else { return Ok(()) };
    let scope = if line.is_read() || line.is_check() { Scope::Read } else { Scope::Write };
    access::require(sender, scope, &line.bucket)?;
    if line.reads_as_it_writes() {
        access::require(sender, Scope::Read, &line.bucket)?;
    }
    Ok(())
}

async fn carry_out(
    state: &HttpState,
    BatchRequest { client, expired_puts, .. }: &BatchRequest,
    line: Line,
    line_name: LineName,
    weight: &Weight,
    timing: &mut RequestTiming,
) -> HandlerResult {
    check_access(state, &line, client)?;
    let key = Key::new(&line.bucket, &line.key).map_err(path::refused)?;
    let options = line.options()?;
    let (headers, conditions) = headers(&options);
    let has_spare_room = matches!(weight, Weight::Extra(_));
    let _admitted = state.admit(if has_spare_room { Class::Free } else { Class::Request }, client)?;
    // The batch as a whole counts among the uploads. Its lines do not count again.
    let operation = line.operation(state.value_bytes_max(&state.service().bucket(&line.bucket), client))?;
    refuse_ttl(&operation, &headers)?;
    let kind = if line.is_read() { RequestKind::Read } else { RequestKind::Write };
    let mut asked = ObjectRequest::with_options(state, client.clone(), key, kind, &headers, &Query::default())?;
    asked.has_spare_room = has_spare_room;
    asked.idempotency_key = match line_name {
        LineName::None => None,
        LineName::Key(key) => Some(key),
        LineName::Reused => return Err(objects::failed(state, Failure::IdempotencyKeyReused, &asked, kind)),
    };
    asked.document.set(options.field.as_deref(), options.keep_ttl)?;
    field_conditions::set(state, &mut asked, "if_fields", &options.if_fields)?;
    let (operation, condition) = match operation {
        LineOperation::Get => {
            let known = ReadConditions::read(&conditions)?;
            return get::read(state, &asked, asked.began(), &ResponseFormat::Value(None), &known, timing).await;
        }
        LineOperation::Replace(versions) => {
            return Box::pin(replace(state, *asked, versions, *expired_puts, timing)).await;
        }
        LineOperation::Put(Content { value, metadata, expiry }) => {
            let (condition, now_us) = (conditions.of_put()?, state.service().wall_us());
            let put = Operation::Put(value, metadata);
            if expiry.has_passed(now_us) {
                return Box::pin(expired_puts.answer(state, &asked, put, condition, timing)).await;
            }
            asked.options.ttl = expiry.lifetime(asked.options.ttl, now_us)?;
            (put, condition)
        }
        LineOperation::Patch(patch) => (Operation::Patch(patch), conditions.of_put()?),
        LineOperation::JsonPatch(patch) => (Operation::JsonPatch(patch), conditions.of_put()?),
        LineOperation::Add(sent) => (Operation::Add(sent), conditions.of_put()?),
        LineOperation::Delete => (Operation::Delete, conditions.of_change()?),
    };
    write::answer(state, Write::of_body(state, &asked, operation, condition).await?, timing).await.map(with_number)
}

/// Of the responses to writes, only the total of an addition has a type. In a line it is a number, not text.
pub(in crate::routes::bulk) fn with_number(mut response: Response<Full<Bytes>>) -> Response<Full<Bytes>> {
    if let Some(content_type) = response.headers_mut().get_mut(CONTENT_TYPE) {
        *content_type = HeaderValue::from_static(JSON);
    }
    response
}

/// Checks a line as far as that is possible without a node, for the fuzz targets. Returns the line of the response if it
/// is refused.
pub(crate) fn refusal(text: &[u8]) -> Option<Vec<u8>> {
    let check = |line: Parsed| {
        let Some(line) = line? else { return Ok(()) };
        Key::new(&line.bucket, &line.key).map_err(path::refused)?;
        let (options, limits) = (line.options()?, HttpLimits::default());
        let ((headers, conditions), bytes_max) = (headers(&options), limits.value_bytes as usize);
        let operation = line.operation(bytes_max)?;
        refuse_ttl(&operation, &headers)?;
        match operation {
            LineOperation::Get => ReadConditions::read(&conditions).map(drop)?,
            LineOperation::Put(_) | LineOperation::Patch(_) | LineOperation::Add(_) => conditions.of_put().map(drop)?,
            LineOperation::JsonPatch(patch) => {
                conditions.of_put()?;
                JsonPatch::parse(&patch)?;
            }
            LineOperation::Replace(versions) => versions.iter().try_for_each(|one| one.content(bytes_max).map(drop))?,
            LineOperation::Delete => conditions.of_change().map(drop)?,
        }
        headers.request_options(&Query::default(), &Bucket::default(), &limits).map(drop)
    };
    let line = Line::parse(&Bytes::copy_from_slice(text));
    Some(failed(name(&line).as_ref(), check(line).err()?, "id").1)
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

pub(in crate::routes::bulk) async fn succeeded(name: Option<&ObjectName>, response: Response<Full<Bytes>>) -> Vec<u8> {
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
        if let Some(count) = text(&documents::CONFLICTS) {
            out.extend_from_slice(format!(",\"conflicts\":{count}").as_bytes());
        }
        let user =
            parts.headers.iter().filter_map(|(name, value)| Some((name.as_str().strip_prefix("rondo-meta-")?, value)));
        let shown = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        push_metadata(&mut out, user.map(|(name, value)| (name.to_owned(), shown(value))));
        out.push(b',');
        out = aside(body.len(), move || {
            push_value(&mut out, &body, &content_type);
            out
        })
        .await;
    }
    out.push(b'}');
    out
}

/// The status and the line of a failed operation. Members that only some problems have, such as `siblings`, stand
/// beside the problem.
pub(in crate::routes::bulk) fn failed(name: Option<&ObjectName>, problem: Problem, id: &str) -> (u16, Vec<u8>) {
    let problem = with_field_names(problem);
    let status = problem.kind().parts().0;
    let mut out = begun(status, name);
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
    (status, out)
}

/// Lets a problem name the field of a line, and not the header that it stands for.
pub(in crate::routes::bulk) fn with_field_names(problem: Problem) -> Problem {
    FIELDS.into_iter().fold(problem, |problem, (header, field)| problem.renaming(header, field))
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
    use serde_json::{Value, json};

    #[test]
    fn what_makes_no_sense_is_refused_by_name() {
        let refused = |line: &str| -> Value {
            serde_json::from_slice::<Value>(&refusal(line.as_bytes()).unwrap()).unwrap()["error"].take()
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
            (r#""op":"get","if_match":"a 1""#, "if_match"),
            (r#""op":"patch","value":{},"min":0"#, "min"),
            (r#""op":"patch","value":{},"json_patch":[]"#, "value"),
            (r#""op":"patch","value":[]"#, "value"),
            (r#""op":"patch","value":[],"content_type":"application/json""#, "content_type"),
            (r#""op":"add","add":1,"json_patch":[]"#, "json_patch"),
            (r#""op":"get","if_fields":{"/a":1}"#, "if_fields"),
            (r#""op":"delete","if_fields":{}"#, "if_fields"),
            (r#""op":"delete","if_fields":{"a":1}"#, "if_fields"),
            (r#""op":"delete","if_fields":{"/a":1},"if_match":"*""#, "if_match"),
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
