//! `rondo get | put | patch | renew | del`.

pub(crate) mod arguments;
pub(crate) mod name;

use std::io::{IsTerminal, Read};
use std::path::Path;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, StatusCode};
use rondo_api::ValueForm;
use rondo_api::json::Json;
use rondo_api::versions::SiblingList;
use rondo_client::{Answer, Request};
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use self::arguments::{DelArgs, GetArgs, ObjectArgs, PatchArgs, PutArgs, RenewArgs};
use self::name::ObjectName;
use crate::connection::client::call_unchecked;
use crate::operate::inspect::Version;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_bytes, print_exact, print_json, say, table};

pub(crate) async fn get(args: &GetArgs) -> Result<(), Failure> {
    let name = args.object.name()?;
    let request = request(if args.head { Method::HEAD } else { Method::GET }, name, &args.object)
        .optional("Rondo-R", args.r.as_deref())
        .optional("If-None-Match", args.if_none_match.as_deref())
        .flag("conflicts", args.conflicts);
    let request = request.query("sibling", args.sibling.as_deref()).query("field", args.field.as_deref());
    let answer = send(&args.object, request).await?;
    let json = args.object.target.output == Output::Json;
    match answer.status {
        StatusCode::NOT_MODIFIED => Err(Failure::Conflict(format!("{name} has not changed"))),
        StatusCode::CONFLICT if json && !args.head => {
            print_exact(&answer.json::<Box<RawValue>>()?)?;
            Err(Failure::Conflict("the key has siblings; write with the context to resolve them".into()))
        }
        StatusCode::CONFLICT => Err(siblings(&answer)),
        StatusCode::NOT_FOUND if answer.header("Rondo-Acks").is_some() => Err(missing(name, &answer)),
        _ if args.head => print_json(&head(name, &answer.successful()?)),
        _ if json => print_exact(&as_json(name, &answer.successful()?)),
        _ => print_bytes(&answer.successful()?.body),
    }
}

pub(crate) async fn put(args: &PutArgs) -> Result<(), Failure> {
    let new_key = args.new_key.then(rondo_client::new_key).transpose()?;
    let (name, value) = new_key.as_deref().map_or_else(|| args.name_and_value(), |key| args.under(key))?;
    let (value, content_type) = value_to_put(args, name, value)?;
    let content_type = args.content_type.as_deref().unwrap_or(content_type);
    let request = args
        .condition
        .add_to(request(Method::PUT, name, &args.object))
        .optional("Rondo-W", args.w.as_deref())
        .optional("Rondo-Ttl", args.ttl.as_deref())
        .optional("If-None-Match", args.if_none_match.as_deref());
    let with_metadata = |request: Request, (header, value): &(String, String)| request.header(header.clone(), value);
    let request = args.meta.iter().fold(request, with_metadata);
    let request = args.idempotency.mark(request.header("Content-Type", content_type).body(value))?;
    let result = send(&args.object, request).await.and_then(|answer| written(name, &args.object, answer));
    match (new_key.as_ref().map(|key| format!("key: {key}")), &result) {
        (Some(line), Ok(())) if args.object.target.output == Output::Table => print(&line)?,
        // If the outcome is unknown, the user can look the key up.
        (Some(line), Err(_)) => say(&line),
        _ => {}
    }
    result
}

/// Like [`read`], with a note where stdin is probably not what the user has meant.
fn value_to_put(
    args: &PutArgs,
    name: ObjectName<'_>,
    argument: Option<&str>,
) -> Result<(Bytes, &'static str), Failure> {
    let is_stdin = args.file.is_none() && matches!(argument, None | Some("-"));
    // Before reading, because stdin may never end.
    if is_stdin && args.resembles_key_and_value() {
        let ObjectName { bucket, key } = name;
        say(&format!(
            "rondo: note: {bucket:?} is the bucket and {key:?} the key, so the value is read from stdin; \
             to give it as an argument: rondo put BUCKET KEY VALUE"
        ));
    }
    let named_file = argument.and_then(|text| text.strip_prefix('@')).filter(|file| Path::new(file).is_file());
    if let Some(file) = named_file {
        say(&format!("rondo: note: the value is the text @{file}; to store that file, use --file"));
    }
    let (value, content_type) = read(name, argument, args.file.as_deref())?;
    if is_stdin && value.is_empty() {
        say(&format!("rondo: warning: stdin is empty, so {name} is set to an empty value"));
    }
    Ok((value, content_type))
}

pub(crate) async fn patch(args: &PatchArgs) -> Result<(), Failure> {
    let (name, patch) = args.object.name_and(args.third.as_deref())?;
    let (patch, _) = read(name, patch, None)?;
    // Without a body, the request would only change the TTL.
    if patch.is_empty() {
        return Err(Failure::Usage("the patch is empty".into()));
    }
    let json = Json::new(&patch.slice_ref(rondo_text::without_mark(&patch)));
    if !args.json_patch && json.looks_like_json_patch() {
        return Err(Failure::Usage(
            "these patch operations would be stored as the new value; use --json-patch to apply them".into(),
        ));
    }
    let media_type = if args.json_patch { "application/json-patch+json" } else { "application/merge-patch+json" };
    let request = args
        .condition
        .add_to(request(Method::PATCH, name, &args.object))
        .optional("Rondo-W", args.w.as_deref())
        .optional("Rondo-Ttl", args.ttl.as_deref())
        .optional("If-None-Match", args.if_none_match.then_some("*"))
        .flag("keep_ttl", args.keep_ttl);
    let request = request.header("Content-Type", media_type).body(patch);
    written(name, &args.object, send(&args.object, args.idempotency.mark(request)?).await?)
}

pub(crate) async fn renew(args: &RenewArgs) -> Result<(), Failure> {
    let name = args.object.name()?;
    let request = args
        .condition
        .add_to(request(Method::PATCH, name, &args.object))
        .header("Rondo-Ttl", &args.ttl)
        .optional("Rondo-W", args.w.as_deref());
    written(name, &args.object, send(&args.object, args.idempotency.mark(request)?).await?)
}

pub(crate) async fn del(args: &DelArgs) -> Result<(), Failure> {
    let name = args.object.name()?;
    let request =
        args.condition.add_to(request(Method::DELETE, name, &args.object)).optional("Rondo-W", args.w.as_deref());
    written(name, &args.object, send(&args.object, args.idempotency.mark(request)?).await?)
}

fn request(method: Method, name: ObjectName<'_>, args: &ObjectArgs) -> Request {
    let request = Request::object(method, name.bucket, name.key);
    args.headers().fold(request, |request, (name, value)| request.header(name.to_owned(), value))
}

async fn send(args: &ObjectArgs, request: Request) -> Result<Answer, Failure> {
    call_unchecked(&args.target.endpoint, request, args.timeout.as_deref().and_then(rondo_text::duration)).await
}

/// Returns the value to store, and its default media type. It is the argument, or in the file, or on stdin.
fn read(name: ObjectName<'_>, argument: Option<&str>, file: Option<&Path>) -> Result<(Bytes, &'static str), Failure> {
    let binary = |bytes: Vec<u8>| (Bytes::from(bytes), "application/octet-stream");
    match (file, argument) {
        (Some(_), Some(text)) => {
            Err(Failure::Usage(format!("two values were given: the argument {text:?} and --file")))
        }
        (Some(path), None) => {
            let unreadable = |e| Failure::Failed(format!("{}: the file cannot be read: {e}", path.display()));
            std::fs::read(path).map(binary).map_err(unreadable)
        }
        (None, Some("-") | None) => stdin(name).map(binary),
        (None, Some(text)) => Ok((text.to_owned().into(), "text/plain; charset=utf-8")),
    }
}

fn stdin(name: ObjectName<'_>) -> Result<Vec<u8>, Failure> {
    let mut stdin = std::io::stdin().lock();
    if stdin.is_terminal() {
        let why = format!("the value of {name} is missing: give it as an argument, with --file or on stdin");
        return Err(Failure::Usage(why));
    }
    let mut bytes = Vec::new();
    let read = stdin.read_to_end(&mut bytes);
    read.map_err(|e| Failure::Failed(format!("the value cannot be read from stdin: {e}")))?;
    Ok(bytes)
}

/// Prints the result of a write. If a condition failed, prints the ETag and the context of the current value to stderr.
fn written(name: ObjectName<'_>, args: &ObjectArgs, answer: Answer) -> Result<(), Failure> {
    if !answer.status.is_success() {
        ["etag", "context"].into_iter().filter_map(|name| line(&answer, name)).for_each(|line| say(&line));
    }
    let answer = answer.successful()?;
    if args.target.output == Output::Json {
        return print_json(&Value::Object(facts(name, &answer)));
    }
    let named = ["acks", "etag", "siblings", "context"];
    print(&named.into_iter().filter_map(|name| line(&answer, name)).collect::<Vec<_>>().join("\n"))
}

fn line(answer: &Answer, name: &str) -> Option<String> {
    fact(answer, name).map(|value| format!("{name}: {value}"))
}

/// Names in the output, and the response headers with their values.
const FACTS: [(&str, &str); 8] = [
    ("etag", "ETag"),
    ("context", "Rondo-Context"),
    ("acks", "Rondo-Acks"),
    ("siblings", "Rondo-Siblings"),
    ("content_type", "Content-Type"),
    ("content_encoding", "Content-Encoding"),
    ("modified", "Last-Modified"),
    ("expires", "Rondo-Expires"),
];

/// Returns the value of one of the [`FACTS`]. ETags lose their quotes.
fn fact<'a>(answer: &'a Answer, name: &str) -> Option<&'a str> {
    let (_, header) = FACTS.into_iter().find(|(known, _)| *known == name)?;
    if name == "etag" { answer.etag() } else { answer.header(header) }
}

/// Returns all [`FACTS`] that the response has.
fn facts(name: ObjectName<'_>, answer: &Answer) -> Map<String, Value> {
    let mut facts = Map::new();
    facts.insert("bucket".into(), json!(name.bucket));
    facts.insert("key".into(), json!(name.key));
    facts.insert("status".into(), json!(answer.status.as_u16()));
    let known = FACTS.into_iter().filter_map(|(name, _)| Some((name, fact(answer, name)?)));
    facts.extend(known.map(|(name, value)| match name {
        "modified" => (name.to_owned(), json!(rfc3339(value))),
        _ => (name.to_owned(), json!(value)),
    }));
    facts
}

/// Converts the time of `Last-Modified` to the format of all times in JSON.
fn rfc3339(http_date: &str) -> String {
    jiff::fmt::rfc2822::parse(http_date).map_or_else(|_| http_date.to_owned(), |time| time.timestamp().to_string())
}

/// Returns the `Rondo-Meta-…` headers by their names, which HTTP has made lower case.
fn metadata(answer: &Answer) -> Map<String, Value> {
    let entry = |(name, value): (&HeaderName, &HeaderValue)| {
        let name = name.as_str().strip_prefix("rondo-meta-")?;
        Some((name.to_owned(), json!(String::from_utf8_lossy(value.as_bytes()))))
    };
    answer.headers.iter().filter_map(entry).collect()
}

fn head(name: ObjectName<'_>, answer: &Answer) -> Value {
    let mut facts = Value::Object(facts(name, answer));
    facts["meta"] = metadata(answer).into();
    facts["bytes"] = answer.header("Content-Length").and_then(|text| text.parse::<u64>().ok()).into();
    facts
}

/// Returns the value in the JSON form of the API (as `value`, `text` or `base64`), with everything stored beside it.
fn as_json(name: ObjectName<'_>, answer: &Answer) -> Box<RawValue> {
    let mut facts = facts(name, answer);
    facts.insert("meta".into(), metadata(answer).into());
    let mut out = vec![b'{'];
    ValueForm::readable(&answer.body, answer.header("Content-Type").unwrap_or_default()).push(&mut out);
    out.extend(Value::Object(facts).to_string().replacen('{', ",", 1).bytes());
    serde_json::from_slice(&out).expect("members within braces are JSON")
}

/// Returns an error that lists the concurrent versions of a key, and the context that resolves them.
fn siblings(answer: &Answer) -> Failure {
    let Ok(found) = serde_json::from_slice::<SiblingList<Version>>(&answer.body) else { return answer.error().into() };
    let row = |sibling: &Version| {
        let start = sibling.shown().chars().take(40).collect();
        vec![sibling.etag.clone(), sibling.modified.clone(), sibling.bytes.unwrap_or_default().to_string(), start]
    };
    let rows: Vec<_> = found.siblings.iter().map(row).collect();
    let versions = table(&["etag", "modified", "bytes", "value"], &rows);
    let context = found.context;
    let count = rows.len();
    Failure::Conflict(format!(
        "{count} concurrent versions:\n{versions}\nresolve them: rondo put … --context {context}"
    ))
}

/// Prints the context for the next write to stderr, and returns the error.
fn missing(name: ObjectName<'_>, answer: &Answer) -> Failure {
    line(answer, "context").inspect(|line| say(line));
    Failure::NotFound(match answer.header("Rondo-Deleted") {
        Some(_) => format!("{name} was deleted"),
        None => format!("{name}: {}", answer.error()),
    })
}

#[cfg(test)]
mod tests {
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
        let Failure::Conflict(text) = siblings(&answer(409, &[], body)) else { panic!("exit code 6") };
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
        assert_eq!(missing(NAME, &deleted).message(), "b/k was deleted");
        assert_eq!(missing(NAME, &answer(404, &[], b"")).message(), "b/k: 404 Not Found");
    }
}
