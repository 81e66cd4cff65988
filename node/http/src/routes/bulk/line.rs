//! Checks a line of a batch or a transaction.
//!
//! A *line* is one operation in JSON, such as `{"op":"get","bucket":"fruit","key":"apple"}`. Once `rondo_lines` has
//! parsed it, both routes call [`check_scopes`] and [`check`]. These turn the line into the same [`KeyRequest`] as a
//! single GET, PUT or DELETE, so that the same rules apply to its options and conditions.
//!
//! A batch also calls `first_mistake` before its lines run, to warn the client of a line that is valid but probably not
//! meant.

use bytes::Bytes;
use memchr::memmem::Finder;
use rondo_api::metadata::{META_BYTES_MAX, META_FIELDS_MAX};
use rondo_lines::batch::{Content, Line, LineError, Operation as LineOperation, Version};
use rondo_server::Scope;
use rondo_storage::Key;

use crate::auth::access::{self, Client};
use crate::mistake::Mistake;
use crate::problem::{Kind, Problem};
use crate::request::path;
use crate::request::query::Query;
use crate::routes::kv::operation::Operation;
use crate::routes::kv::request::{CheckedRequest, KeyRequest, NodeFacts, Verb};

/// The bucket and the key of a line, as the client sent them.
pub(crate) type ObjectName = (String, String);

/// The result of [`Line::parse`]. `Ok(None)` is an `end` line, such as the last line of a dump, which has no effect.
pub(crate) type ParsedLine = Result<Option<Line>, LineError>;

/// The bucket and the key of a line. `None` for an `end` line, and for a line that could not be parsed.
pub(crate) fn name(parsed: &ParsedLine) -> Option<ObjectName> {
    let Ok(Some(line)) = parsed else { return None };
    Some((line.bucket.clone(), line.key.clone()))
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

/// Checks that the client's access token, if it has one, permits the line's operation on the line's bucket.
pub(crate) fn check_scopes(line: &Line, client: &Client) -> Result<(), Problem> {
    let Some(sender) = client.sender() else { return Ok(()) };

    let scope = if line.is_read() || line.is_check() { Scope::Read } else { Scope::Write };
    access::require(sender, scope, &line.bucket)?;

    // The result of such a write reveals something of the stored value, as the sum of an increment does.
    if line.reads_as_it_writes() {
        access::require(sender, Scope::Read, &line.bucket)?;
    }
    Ok(())
}

/// What a checked line asks for.
pub(crate) enum LineTask {
    Get,
    Write(Operation),
    /// A put whose `expires` time has already passed.
    ExpiredPut(Operation),
    /// A put with `siblings`, which replace all versions of the key. They are checked later, one at a time.
    Replace(Vec<Version>),
}

/// Checks a line that reads or writes. Returns its key, options and conditions, and the operation to run.
pub(crate) fn check(
    node: &impl NodeFacts,
    client: &Client,
    line: &Line,
    value_bytes_max: usize,
) -> Result<(CheckedRequest, LineTask), Problem> {
    let operation = line.operation(value_bytes_max)?;
    let mut checked = check_options(node, client, line)?;

    let task = match operation {
        LineOperation::Get => LineTask::Get,
        LineOperation::Put(Content { value, metadata, expiry }) => {
            let put = Operation::Put(value, metadata);
            let now_us = node.wall_us();
            if expiry.has_passed(now_us) {
                LineTask::ExpiredPut(put)
            } else {
                // If the put names the time at which it `expires`, that time decides its TTL.
                checked.request.options.ttl = expiry.expiration(checked.request.options.ttl, now_us)?;
                LineTask::Write(put)
            }
        }
        LineOperation::Replace(versions) => LineTask::Replace(versions),
        LineOperation::Patch(patch) => LineTask::Write(Operation::Patch(patch)),
        LineOperation::JsonPatch(patch) => LineTask::Write(Operation::JsonPatch(patch)),
        LineOperation::Add(increment) => LineTask::Write(Operation::Add(increment)),
        LineOperation::Delete => LineTask::Write(Operation::Delete),
    };
    Ok((checked, task))
}

/// Checks the key, the options and the conditions of a line. A transaction's `check` line consists of nothing else.
pub(crate) fn check_options(node: &impl NodeFacts, client: &Client, line: &Line) -> Result<CheckedRequest, Problem> {
    let key = Key::new(&line.bucket, &line.key).map_err(path::refused)?;
    let options = line.options()?;
    KeyRequest::of_line(line, verb(line), key, &options, &Query::default()).check(node, client.clone())
}

/// Finds the first line of a batch that is valid but probably not meant, such as one with an empty condition.
///
/// The warning goes into the response's headers, which are sent before the lines are checked. To avoid parsing every
/// line twice, this parses only those whose text has both the name of a condition and an empty value.
pub(crate) fn first_mistake(node: &impl NodeFacts, client: &Client, texts: &[Bytes]) -> Option<Mistake> {
    let condition_names = ["\"if_", "\"context\""].map(Finder::new);
    let empty_values = ["null", "\"\""].map(Finder::new);

    texts
        .iter()
        .filter(|text| contains_any(text, &condition_names) && contains_any(text, &empty_values))
        .find_map(|text| mistake_in(node, client, text))
}

fn contains_any(text: &[u8], patterns: &[Finder<'_>]) -> bool {
    patterns.iter().any(|pattern| pattern.find(text).is_some())
}

/// The likely mistake in one line. An invalid line has none: it gets an error when it runs.
fn mistake_in(node: &impl NodeFacts, client: &Client, text: &Bytes) -> Option<Mistake> {
    let Ok(Some(line)) = Line::parse(text) else { return None };
    check_scopes(&line, client).ok()?;

    let key = Key::new(&line.bucket, &line.key).ok()?;
    let options = line.options().ok()?;
    KeyRequest::of_line(&line, verb(&line), key, &options, &Query::default()).mistake(&node.bucket(&line.bucket))
}

/// The kind of single request that a line corresponds to. The other operations, `patch` and `add`, are edits.
pub(crate) fn verb(line: &Line) -> Verb {
    const VERBS: [(&str, Verb); 4] =
        [("put", Verb::Put), ("get", Verb::Get), ("delete", Verb::Delete), ("check", Verb::Check)];

    for (op, verb) in VERBS {
        if line.has_op(op) {
            return verb;
        }
    }
    Verb::Edit
}

#[cfg(test)]
mod tests {
    use crate::fuzzing::refused_line;
    use serde_json::Value;

    #[test]
    fn what_makes_no_sense_is_refused_by_name() {
        let refused = |line: &str| -> Value {
            serde_json::from_slice::<Value>(&refused_line(line.as_bytes()).unwrap()).unwrap()["error"].take()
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
}
