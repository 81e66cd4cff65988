//! The commands on a single object: `rondo get`, `put`, `patch`, `renew` and `del`.
//!
//! Each one turns its arguments into one HTTP request, and prints the response with the help of `object/response.rs`.

pub(crate) mod arguments;
pub(crate) mod name;
mod response;

use std::io::{IsTerminal, Read};
use std::path::Path;

use bytes::Bytes;
use http::{Method, StatusCode};
use rondo_api::json::Json;
use rondo_client::{Answer, Request};
use serde_json::value::RawValue;

use self::arguments::{DelArgs, GetArgs, ObjectArgs, PatchArgs, PutArgs, RenewArgs};
use self::name::ObjectName;
use crate::connection::client::call_unchecked;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_bytes, print_exact, print_json, say};

/// A value from an argument, a file or stdin.
struct InputValue {
    bytes: Bytes,

    /// The media type that applies without `--content-type`.
    default_type: &'static str,
}

pub(crate) async fn get(args: &GetArgs) -> Result<(), Failure> {
    let name = args.object.name()?;

    let method = if args.head { Method::HEAD } else { Method::GET };
    let request = new_request(method, name, &args.object)
        .optional("Rondo-R", args.r.as_deref())
        .optional("If-None-Match", args.if_none_match.as_deref())
        .flag("conflicts", args.conflicts)
        .query("sibling", args.sibling.as_deref())
        .query("field", args.field.as_deref());
    let response = send(&args.object, request).await?;

    let prints_json = args.object.target.output == Output::Json;
    let response = match response.status {
        StatusCode::NOT_MODIFIED => return Err(Failure::Conflict(format!("{name} has not changed"))),

        // The body lists the key's siblings.
        StatusCode::CONFLICT if prints_json && !args.head => {
            print_exact(&response.json::<Box<RawValue>>()?)?;
            return Err(Failure::Conflict("the key has siblings; write with the context to resolve them".into()));
        }
        StatusCode::CONFLICT => return Err(response::siblings_failure(&response)),

        // `Rondo-Acks` shows that the replicas were read, so the key is missing. Without it, the URL may be wrong.
        StatusCode::NOT_FOUND if response.header("Rondo-Acks").is_some() => {
            return Err(response::report_missing(name, &response));
        }

        _ => response.successful()?,
    };

    if args.head {
        print_json(&response::head_as_json(name, &response))
    } else if prints_json {
        print_exact(&response::as_json(name, &response))
    } else {
        print_bytes(&response.body)
    }
}

pub(crate) async fn put(args: &PutArgs) -> Result<(), Failure> {
    let new_key = if args.new_key { Some(rondo_client::new_key()?) } else { None };
    let (name, argument) = match &new_key {
        Some(key) => args.name_and_value_with_key(key)?,
        None => args.name_and_value()?,
    };

    let value = read_value_to_put(args, name, argument)?;
    let request = put_request(args, name, value)?;
    let result = send_write(name, &args.object, request).await;

    if let Some(key) = &new_key {
        let line = format!("key: {key}");

        if result.is_err() {
            // The write may have been applied nevertheless. With the key, the user can find out.
            say(&line);
        } else if args.object.target.output == Output::Table {
            print(&line)?;
        }
    }

    result
}

fn put_request(args: &PutArgs, name: ObjectName<'_>, value: InputValue) -> Result<Request, Failure> {
    let request = new_request(Method::PUT, name, &args.object);
    let mut request = args
        .condition
        .add_to(request)
        .optional("Rondo-W", args.w.as_deref())
        .optional("Rondo-Ttl", args.ttl.as_deref())
        .optional("If-None-Match", args.if_none_match.as_deref());

    for (header, text) in &args.meta {
        request = request.header(header.clone(), text);
    }

    let content_type = args.content_type.as_deref().unwrap_or(value.default_type);
    let request = request.header("Content-Type", content_type).body(value.bytes);

    args.idempotency.add_to(request)
}

/// Like [`read_value`], but prints a note if the value is probably not what the user means.
fn read_value_to_put(args: &PutArgs, name: ObjectName<'_>, argument: Option<&str>) -> Result<InputValue, Failure> {
    let reads_stdin = args.file.is_none() && matches!(argument, None | Some("-"));

    // `rondo put colour blue` looks like a key and a value, but names a bucket and a key. Say so before reading stdin,
    // which may never end.
    if reads_stdin && args.resembles_key_and_value() {
        let ObjectName { bucket, key } = name;
        say(&format!(
            "rondo: note: {bucket:?} is the bucket and {key:?} the key, so the value is read from stdin; \
             to give it as an argument: rondo put BUCKET KEY VALUE"
        ));
    }

    // Users of curl may expect `@FILE` to stand for the contents of a file.
    if let Some(text) = argument
        && let Some(file) = text.strip_prefix('@')
        && Path::new(file).is_file()
    {
        say(&format!("rondo: note: the value is the text @{file}; to store that file, use --file"));
    }

    let value = read_value(name, argument, args.file.as_deref())?;
    if reads_stdin && value.bytes.is_empty() {
        say(&format!("rondo: warning: stdin is empty, so {name} is set to an empty value"));
    }

    Ok(value)
}

pub(crate) async fn patch(args: &PatchArgs) -> Result<(), Failure> {
    let (name, argument) = args.object.name_and_value(args.third.as_deref())?;
    let patch = read_value(name, argument, None)?.bytes;

    // A PATCH without a body is a renewal, which would only change the TTL.
    if patch.is_empty() {
        return Err(Failure::Usage("the patch is empty".into()));
    }

    // A JSON Patch is an array. Sent as a merge patch, that array would replace the whole value.
    let without_byte_order_mark = patch.slice_ref(rondo_text::without_byte_order_mark(&patch));
    let json = Json::new(&without_byte_order_mark);
    if !args.json_patch && json.looks_like_json_patch() {
        return Err(Failure::Usage(
            "these patch operations would be stored as the new value; use --json-patch to apply them".into(),
        ));
    }

    let media_type = if args.json_patch { "application/json-patch+json" } else { "application/merge-patch+json" };
    let request = new_request(Method::PATCH, name, &args.object);
    let request = args
        .condition
        .add_to(request)
        .optional("Rondo-W", args.w.as_deref())
        .optional("Rondo-Ttl", args.ttl.as_deref())
        .optional("If-None-Match", args.if_none_match.then_some("*"))
        .flag("keep_ttl", args.keep_ttl)
        .header("Content-Type", media_type)
        .body(patch);
    let request = args.idempotency.add_to(request)?;

    send_write(name, &args.object, request).await
}

pub(crate) async fn renew(args: &RenewArgs) -> Result<(), Failure> {
    let name = args.object.name()?;

    let request = new_request(Method::PATCH, name, &args.object);
    let request = args.condition.add_to(request).header("Rondo-Ttl", &args.ttl).optional("Rondo-W", args.w.as_deref());
    let request = args.idempotency.add_to(request)?;

    send_write(name, &args.object, request).await
}

pub(crate) async fn del(args: &DelArgs) -> Result<(), Failure> {
    let name = args.object.name()?;

    let request = new_request(Method::DELETE, name, &args.object);
    let request = args.condition.add_to(request).optional("Rondo-W", args.w.as_deref());
    let request = args.idempotency.add_to(request)?;

    send_write(name, &args.object, request).await
}

/// Returns a request for the object, with the headers that all commands share.
fn new_request(method: Method, name: ObjectName<'_>, args: &ObjectArgs) -> Request {
    let mut request = Request::object(method, name.bucket, name.key);
    for (header, value) in args.headers() {
        request = request.header(header.to_owned(), value);
    }

    request
}

async fn send(args: &ObjectArgs, request: Request) -> Result<Answer, Failure> {
    call_unchecked(&args.target.endpoint, request, args.parsed_timeout()).await
}

/// Sends a write, and prints its result.
async fn send_write(name: ObjectName<'_>, args: &ObjectArgs, request: Request) -> Result<(), Failure> {
    let response = send(args, request).await?;
    response::print_write_result(name, args.target.output, response)
}

/// Returns the value from the argument or the file. Without either, or for the argument `-`, it reads stdin.
fn read_value(name: ObjectName<'_>, argument: Option<&str>, file: Option<&Path>) -> Result<InputValue, Failure> {
    let binary = |bytes: Vec<u8>| InputValue { bytes: bytes.into(), default_type: "application/octet-stream" };

    match (file, argument) {
        (Some(_), Some(text)) => {
            Err(Failure::Usage(format!("two values were given: the argument {text:?} and --file")))
        }
        (Some(path), None) => {
            let unreadable = |e| Failure::Failed(format!("{}: the file cannot be read: {e}", path.display()));
            std::fs::read(path).map(binary).map_err(unreadable)
        }
        (None, Some("-") | None) => read_stdin(name).map(binary),
        (None, Some(text)) => {
            Ok(InputValue { bytes: text.to_owned().into(), default_type: "text/plain; charset=utf-8" })
        }
    }
}

fn read_stdin(name: ObjectName<'_>) -> Result<Vec<u8>, Failure> {
    let mut stdin = std::io::stdin().lock();
    if stdin.is_terminal() {
        let message = format!("the value of {name} is missing: give it as an argument, with --file or on stdin");
        return Err(Failure::Usage(message));
    }

    let mut bytes = Vec::new();
    match stdin.read_to_end(&mut bytes) {
        Ok(_) => Ok(bytes),
        Err(e) => Err(Failure::Failed(format!("the value cannot be read from stdin: {e}"))),
    }
}
