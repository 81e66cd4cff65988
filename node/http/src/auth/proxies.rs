//! Guards against the caches and proxies between a client and a node (`docs/guides/proxies.md`).
//!
//! A cache could serve a stale value, and a proxy that normalises paths could send a request to the wrong key. The
//! router calls both functions.

use http::header::{CACHE_CONTROL, VARY};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode;

use crate::problem::{Kind, Problem};
use crate::request::path::ArrivedUri;

/// A header in which a client repeats the path that it has sent. The name does not begin with `Rondo-`, because earlier
/// releases would refuse it as unknown.
const SENT_PATH: HeaderName = HeaderName::from_static("x-rondo-path");

/// Keeps the response to a read out of all caches.
///
/// `no-cache` would not do. A value and the list of its versions have the same ETag, so after a 304 a browser could use
/// one for the other. Values can also be secrets.
pub(crate) fn forbid_caching(headers: &mut HeaderMap) {
    headers.entry(CACHE_CONTROL).or_insert(const { HeaderValue::from_static("no-store") });
    headers.append(VARY, const { HeaderValue::from_static("Accept") });
}

/// Refuses a request whose path differs from the one in `X-Rondo-Path`. A proxy may turn `a//b` or `x/../a/b` into
/// `a/b`, but these are three different keys.
pub(crate) fn check_path(parts: &Parts) -> Result<(), Problem> {
    let Some(sent) = parts.headers.get(SENT_PATH) else { return Ok(()) };

    // The router may have removed a trailing slash, which is not the proxy's doing. It then keeps the original URI as
    // an `ArrivedUri`.
    let arrived = match parts.extensions.get() {
        Some(ArrivedUri(uri)) => uri,
        None => &parts.uri,
    };
    if percent_decode(sent.as_bytes()).eq(percent_decode(arrived.path().as_bytes())) {
        return Ok(());
    }

    let detail =
        "a proxy rewrote the path, so it refers to a different key; configure the proxy to forward paths unchanged";
    Err(Problem::new(Kind::BadRequest, detail).naming("X-Rondo-Path", &String::from_utf8_lossy(sent.as_bytes())))
}
