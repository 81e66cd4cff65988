//! Turns a line of a batch or a transaction into a checked request.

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
use crate::routes::kv::request::{Checked, KeyRequest, NodeFacts, Verb};

/// Bucket and key, as they were sent.
pub(crate) type ObjectName = (String, String);

/// The result of [`Line::parse`].
pub(crate) type Parsed = Result<Option<Line>, LineError>;

/// `None` for a line that could not be parsed, and for the last line of a dump.
pub(crate) fn name(line: &Parsed) -> Option<ObjectName> {
    line.as_ref().ok()?.as_ref().map(|line| (line.bucket.clone(), line.key.clone()))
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

pub(crate) fn check_scopes(line: &Line, client: &Client) -> Result<(), Problem> {
    let Some(sender) = client.sender() else { return Ok(()) };
    let scope = if line.is_read() || line.is_check() { Scope::Read } else { Scope::Write };
    access::require(sender, scope, &line.bucket)?;
    if line.reads_as_it_writes() {
        access::require(sender, Scope::Read, &line.bucket)?;
    }
    Ok(())
}

/// What a checked line asks for.
pub(crate) enum Task {
    Get,
    Write(Operation),
    /// A put whose `expires` has passed.
    ExpiredPut(Operation),
    /// Replaces all versions. They are checked one at a time.
    Replace(Vec<Version>),
}

/// Checks a line that reads or writes.
pub(crate) fn check(
    node: &impl NodeFacts,
    client: &Client,
    line: &Line,
    value_bytes_max: usize,
) -> Result<(Checked, Task), Problem> {
    let operation = line.operation(value_bytes_max)?;
    let mut checked = check_options(node, client, line)?;
    let task = match operation {
        LineOperation::Get => Task::Get,
        LineOperation::Put(Content { value, metadata, expiry }) => {
            let put = Operation::Put(value, metadata);
            let now_us = node.wall_us();
            if expiry.has_passed(now_us) {
                Task::ExpiredPut(put)
            } else {
                checked.asked.options.ttl = expiry.expiration(checked.asked.options.ttl, now_us)?;
                Task::Write(put)
            }
        }
        LineOperation::Replace(versions) => Task::Replace(versions),
        LineOperation::Patch(patch) => Task::Write(Operation::Patch(patch)),
        LineOperation::JsonPatch(patch) => Task::Write(Operation::JsonPatch(patch)),
        LineOperation::Add(sent) => Task::Write(Operation::Add(sent)),
        LineOperation::Delete => Task::Write(Operation::Delete),
    };
    Ok((checked, task))
}

/// Checks the key, the options and the conditions of a line. A `check` has nothing else.
pub(crate) fn check_options(node: &impl NodeFacts, client: &Client, line: &Line) -> Result<Checked, Problem> {
    let key = Key::new(&line.bucket, &line.key).map_err(path::refused)?;
    KeyRequest::of_line(line, verb(line), key, &line.options()?, &Query::default()).check(node, client.clone())
}

/// The first likely mistake in a batch, whose response begins before its lines are checked. Only suspect lines are parsed for it.
pub(crate) fn first_mistake(node: &impl NodeFacts, client: &Client, texts: &[Bytes]) -> Option<Mistake> {
    let conditions = ["\"if_", "\"context\""].map(Finder::new);
    let blanks = ["null", "\"\""].map(Finder::new);
    let has_any = |text: &[u8], parts: &[Finder<'_>]| parts.iter().any(|part| part.find(text).is_some());
    texts.iter().filter(|text| has_any(text, &conditions) && has_any(text, &blanks)).find_map(|text| {
        let line = Line::parse(text).ok()??;
        check_scopes(&line, client).ok()?;
        let key = Key::new(&line.bucket, &line.key).ok()?;
        KeyRequest::of_line(&line, verb(&line), key, &line.options().ok()?, &Query::default())
            .mistake(&node.bucket(&line.bucket))
    })
}

pub(crate) fn verb(line: &Line) -> Verb {
    const VERBS: [(&str, Verb); 4] =
        [("put", Verb::Put), ("get", Verb::Get), ("delete", Verb::Delete), ("check", Verb::Check)];
    VERBS.into_iter().find(|(op, _)| line.has_op(op)).map_or(Verb::Edit, |(_, verb)| verb)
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
