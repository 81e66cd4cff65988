//! Standard headers that restrict or check a write. Each is obeyed or refused, on every route: a client that sends one
//! relies on it.

use http::header::CONTENT_LENGTH;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method};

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
    let (object, headers) = (parts.uri.path().strip_prefix(OBJECTS), &parts.headers);
    let has_key = object.is_some_and(|rest| rest.contains('/'));
    for (name, value) in headers {
        let text = || String::from_utf8_lossy(value.as_bytes());
        let allowed = match name.as_str() {
            "content-range" if !is_whole(&text(), headers) => "the whole body; an upload cannot be resumed",
            "range" => "Range on GET; a write changes the whole value",
            "if" => "If-Match, If-None-Match or If-Unmodified-Since",
            "if-match" | "if-none-match" | "if-unmodified-since" if !has_key => {
                "conditions on requests to /v1/kv/{bucket}/{key}"
            }
            "idempotency-age"
                if !value.is_empty() && headers.get("idempotency-key").is_none_or(HeaderValue::is_empty) =>
            {
                "Idempotency-Age together with the Idempotency-Key of the first attempt"
            }
            // Only values are stored with their encoding.
            "content-encoding" if object.is_none() && parts.method != Method::DELETE && is_coding(&text()) => {
                let problem =
                    Problem::new(Kind::MediaType, "Content-Encoding: this route does not accept a compressed body");
                return Err(problem.naming("Content-Encoding", &text()).allowing("identity"));
            }
            _ => continue,
        };
        return Err(Problem::parameter(&title(name), &text(), allowed));
    }
    let digests = Digests::read(headers)?;
    body.expect_digests(digests)
}

/// Whether the range is all of the body, as from `curl -C -`.
fn is_whole(range: &str, headers: &HeaderMap) -> bool {
    let length = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    length.is_some_and(|length| length > 0 && range == format!("bytes 0-{}/{length}", length - 1))
}

/// Whether the encoding changes the bytes. Some clients name their character set in this header.
fn is_coding(encoding: &str) -> bool {
    !["", "identity", "utf-8", "utf8"].iter().any(|plain| encoding.eq_ignore_ascii_case(plain))
}
