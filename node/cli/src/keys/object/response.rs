//! Formats the response to a request on one object, for `rondo get` and the commands that write.
//!
//! Most of what is printed comes from response headers. [`FIELDS`] gives them their names in the output.

use rondo_api::ValueForm;
use rondo_api::versions::SiblingList;
use rondo_client::Answer;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use super::name::ObjectName;
use crate::operate::inspect::Version;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_json, say, table};

/// How many characters of each sibling's value are shown.
const PREVIEW_CHARS: usize = 40;

/// The name of each field in the output, and the response header that has its value.
const FIELDS: [(&str, &str); 8] = [
    ("etag", "ETag"),
    ("context", "Rondo-Context"),
    ("acks", "Rondo-Acks"),
    ("siblings", "Rondo-Siblings"),
    ("content_type", "Content-Type"),
    ("content_encoding", "Content-Encoding"),
    ("modified", "Last-Modified"),
    ("expires", "Rondo-Expires"),
];

/// Prints the result of a write, or returns its error.
pub(super) fn print_write_result(name: ObjectName<'_>, output: Output, response: Answer) -> Result<(), Failure> {
    // After a failed condition, the ETag and the context describe the current value. The user needs them to try again.
    if !response.status.is_success() {
        for line in field_lines(&response, &["etag", "context"]) {
            say(&line);
        }
    }
    let response = response.successful()?;

    match output {
        Output::Json => print_json(&Value::Object(fields_as_json(name, &response))),
        Output::Table => print(&field_lines(&response, &["acks", "etag", "siblings", "context"]).join("\n")),
    }
}

/// Returns a line `name: value` for each of these [`FIELDS`] that the response has.
fn field_lines(response: &Answer, names: &[&str]) -> Vec<String> {
    let mut lines = Vec::new();
    for name in names {
        if let Some(value) = field(response, name) {
            lines.push(format!("{name}: {value}"));
        }
    }

    lines
}

/// Returns the value of one of the [`FIELDS`]. An ETag loses its quotes.
fn field<'a>(response: &'a Answer, name: &str) -> Option<&'a str> {
    let (_, header) = FIELDS.into_iter().find(|(known, _)| *known == name)?;
    if name == "etag" { response.etag() } else { response.header(header) }
}

/// Returns the object's name, the status, and all [`FIELDS`] that the response has.
fn fields_as_json(name: ObjectName<'_>, response: &Answer) -> Map<String, Value> {
    let mut fields = Map::new();
    fields.insert("bucket".into(), json!(name.bucket));
    fields.insert("key".into(), json!(name.key));
    fields.insert("status".into(), json!(response.status.as_u16()));

    for (field_name, _) in FIELDS {
        let Some(value) = field(response, field_name) else { continue };

        let value = if field_name == "modified" { json!(rfc3339(value)) } else { json!(value) };
        fields.insert(field_name.to_owned(), value);
    }

    fields
}

/// Converts the time of `Last-Modified` to the format of all times in JSON. An invalid time stays as it is.
fn rfc3339(http_date: &str) -> String {
    match jiff::fmt::rfc2822::parse(http_date) {
        Ok(time) => time.timestamp().to_string(),
        Err(_) => http_date.to_owned(),
    }
}

/// Returns the `Rondo-Meta-…` headers by their names, which HTTP has made lower case.
fn metadata(response: &Answer) -> Map<String, Value> {
    let mut metadata = Map::new();
    for (header, value) in &response.headers {
        if let Some(name) = header.as_str().strip_prefix("rondo-meta-") {
            metadata.insert(name.to_owned(), json!(String::from_utf8_lossy(value.as_bytes())));
        }
    }

    metadata
}

/// Returns the output of `rondo get --head`: the fields, the metadata and the size of the value.
pub(super) fn head_as_json(name: ObjectName<'_>, response: &Answer) -> Value {
    let size = response.header("Content-Length").and_then(|text| text.parse::<u64>().ok());

    let mut head = Value::Object(fields_as_json(name, response));
    head["meta"] = metadata(response).into();
    head["bytes"] = size.into();
    head
}

/// Returns the value in the JSON form of the API (as `value`, `text` or `base64`), with the fields and the metadata.
pub(super) fn as_json(name: ObjectName<'_>, response: &Answer) -> Box<RawValue> {
    let mut fields = fields_as_json(name, response);
    fields.insert("meta".into(), metadata(response).into());

    // The object is assembled as text, because a `Value` would round the numbers in the user's JSON.
    let mut object = vec![b'{'];
    let content_type = response.header("Content-Type").unwrap_or_default();
    ValueForm::readable(&response.body, content_type).push(&mut object);

    // With a comma in place of their opening brace, the fields continue the object and close it.
    let other_members = Value::Object(fields).to_string().replacen('{', ",", 1);
    object.extend(other_members.bytes());

    serde_json::from_slice(&object).expect("members within braces are JSON")
}

/// Returns an error that lists the siblings of a key, and the context that resolves them.
pub(super) fn siblings_failure(response: &Answer) -> Failure {
    let Ok(list) = serde_json::from_slice::<SiblingList<Version>>(&response.body) else {
        return response.error().into();
    };

    let rows: Vec<_> = list.siblings.iter().map(sibling_row).collect();
    let versions = table(&["etag", "modified", "bytes", "value"], &rows);
    let context = list.context;
    let count = rows.len();

    Failure::Conflict(format!(
        "{count} concurrent versions:\n{versions}\nresolve them: rondo put … --context {context}"
    ))
}

fn sibling_row(sibling: &Version) -> Vec<String> {
    let size = sibling.bytes.unwrap_or_default().to_string();
    let preview = sibling.shown().chars().take(PREVIEW_CHARS).collect();

    vec![sibling.etag.clone(), sibling.modified.clone(), size, preview]
}

/// For a key without a value, prints the context for the next write to stderr, and returns the error.
pub(super) fn report_missing(name: ObjectName<'_>, response: &Answer) -> Failure {
    for line in field_lines(response, &["context"]) {
        say(&line);
    }

    if response.header("Rondo-Deleted").is_some() {
        Failure::NotFound(format!("{name} was deleted"))
    } else {
        Failure::NotFound(format!("{name}: {}", response.error()))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http::StatusCode;

    use super::*;

    const NAME: ObjectName<'_> = ObjectName { bucket: "b", key: "k" };

    fn as_json(name: ObjectName<'_>, answer: &Answer) -> Value {
        serde_json::from_str(super::as_json(name, answer).get()).unwrap()
    }

    fn answer(status: u16, headers: &[(&'static str, &'static str)], body: &'static [u8]) -> Answer {
        let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        Answer { status: StatusCode::from_u16(status).unwrap(), headers, body: Bytes::from_static(body) }
    }

    #[test]
    fn json_shows_a_value_as_what_it_is() {
        let kind = |kind| [("ETag", "\"e1\""), ("Content-Type", kind)];
        let shown = |kind_of, body| as_json(NAME, &answer(200, &kind(kind_of), body));
        assert_eq!(shown("application/json; charset=utf-8", b"{\"a\":1}")["value"], json!({"a": 1}));
        assert_eq!(shown("application/json", b"{")["text"], "{");
        assert_eq!(shown("text/plain", b"hi")["text"], "hi");
        let binary = shown("application/octet-stream", &[0xff]);
        assert_eq!((&binary["base64"], &binary["etag"], &binary["key"]), (&json!("/w=="), &json!("e1"), &json!("k")));
    }

    #[test]
    fn json_has_the_metadata() {
        let stored = [("Rondo-Meta-Owner", "me"), ("Content-Type", "a/b"), ("Rondo-Meta-team-size", "3")];
        let shown = as_json(NAME, &answer(200, &stored, b""));
        assert_eq!(shown["meta"], json!({"owner": "me", "team-size": "3"}));
        assert_eq!(as_json(NAME, &answer(200, &[], b""))["meta"], json!({}));
    }

    #[test]
    fn siblings_are_listed_with_the_context_that_resolves_them() {
        let body = br#"{"title":"Siblings","context":"CTX","siblings":[
            {"etag":"e1","content_type":"text/plain","modified":"2026-01-01T00:00:00Z","bytes":2,"text":"hi"},
            {"etag":"e2","content_type":"x/y","modified":"2026-01-01T00:00:01Z","bytes":1,"base64":"/w=="}]}"#;
        let Failure::Conflict(text) = siblings_failure(&answer(409, &[], body)) else { panic!("exit code 6") };
        assert!(text.starts_with("2 concurrent versions:\n"), "{text}");
        assert!(text.contains("hi") && text.contains("(binary)") && text.ends_with("--context CTX"));
    }

    #[test]
    fn times_in_json_are_those_of_the_contract() {
        assert_eq!(rfc3339("Sat, 28 Nov 2026 22:14:00 GMT"), "2026-11-28T22:14:00Z");
        assert_eq!(rfc3339("yesterday"), "yesterday");
    }

    #[test]
    fn a_deleted_key_is_told_from_one_that_never_was() {
        let deleted = answer(404, &[("Rondo-Deleted", "true"), ("Rondo-Context", "C")], b"");
        assert_eq!(report_missing(NAME, &deleted).message(), "b/k was deleted");
        assert_eq!(report_missing(NAME, &answer(404, &[], b"")).message(), "b/k: 404 Not Found");
    }
}
