//! Standard headers that restrict or check a write, such as `Content-Range`, `If-Match` and `Content-Digest`.
//!
//! A client that sends such a header relies on it, so each must be obeyed or refused on every route. The router calls
//! [`check`] before the handler, to refuse those that the handler would ignore.

use http::header::CONTENT_LENGTH;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method};

use crate::connection::unread_body::RequestBody;
use crate::problem::{Kind, Problem};
use crate::request::digests::Digests;
use crate::request::params::title;
use crate::router::OBJECTS;

/// Refuses the headers that the handler of a write would not obey, and lets the body check its digests.
pub(crate) fn check(parts: &Parts, body: &mut RequestBody) -> Result<(), Problem> {
    if parts.method.is_safe() {
        return Ok(());
    }

    for (name, value) in &parts.headers {
        check_header(parts, name, value)?;
    }

    let digests = Digests::read(&parts.headers)?;
    body.expect_digests(digests)
}

/// Refuses one header of a write if the handler would not obey it.
fn check_header(parts: &Parts, name: &HeaderName, value: &HeaderValue) -> Result<(), Problem> {
    let text = || String::from_utf8_lossy(value.as_bytes());
    let refuse = |allowed: &str| Err(Problem::parameter(&title(name), &text(), allowed));

    match name.as_str() {
        "content-range" if !is_whole_body(&text(), &parts.headers) => {
            refuse("the whole body; an upload cannot be resumed")
        }
        "range" => refuse("Range on GET; a write changes the whole value"),
        // WebDAV's header for conditions.
        "if" => refuse("If-Match, If-None-Match or If-Unmodified-Since"),
        "if-match" | "if-none-match" | "if-unmodified-since" if !path_has_key(parts) => {
            refuse("conditions on requests to /v1/kv/{bucket}/{key}")
        }
        "idempotency-age" if !value.is_empty() && !has_idempotency_key(&parts.headers) => {
            refuse("Idempotency-Age together with the Idempotency-Key of the first attempt")
        }
        "content-encoding" if !accepts_encoding(parts) && changes_bytes(&text()) => {
            let detail = "Content-Encoding: this route does not accept a compressed body";
            Err(Problem::new(Kind::MediaType, detail).naming("Content-Encoding", &text()).allowing("identity"))
        }
        _ => Ok(()),
    }
}

/// Whether the path is `/v1/kv/{bucket}/{key}`.
fn path_has_key(parts: &Parts) -> bool {
    parts.uri.path().strip_prefix(OBJECTS).is_some_and(|rest| rest.contains('/'))
}

fn has_idempotency_key(headers: &HeaderMap) -> bool {
    headers.get("idempotency-key").is_some_and(|key| !key.is_empty())
}

/// Whether the request may have any `Content-Encoding`. A value is stored with its encoding and a DELETE has no body.
/// Any other body would have to be decompressed.
fn accepts_encoding(parts: &Parts) -> bool {
    parts.uri.path().starts_with(OBJECTS) || parts.method == Method::DELETE
}

/// Whether a `Content-Range` covers all of the body, as the one from `curl -C -` does.
fn is_whole_body(range: &str, headers: &HeaderMap) -> bool {
    let length = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    length.is_some_and(|length| length > 0 && range == format!("bytes 0-{}/{length}", length - 1))
}

/// Whether a `Content-Encoding` changes the bytes. Some clients name their character set in this header.
fn changes_bytes(encoding: &str) -> bool {
    !["", "identity", "utf-8", "utf8"].iter().any(|plain| encoding.eq_ignore_ascii_case(plain))
}
