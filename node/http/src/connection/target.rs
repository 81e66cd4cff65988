//! Checks the target of an HTTP/1 request before hyper sees it.
//!
//! The target is the middle part of the request line, usually a path and a query. The [head scanner](super::head) calls
//! [`check`] for each request, so that a bad target gets a response that explains the mistake.

use http::Uri;

use crate::connection::head::BadHead;

/// Longest host and port of an absolute target. A DNS name has at most 255 bytes.
const AUTHORITY_BYTES_MAX: usize = 300;
/// Longest target that may skip parsing. This is far below the length at which hyper refuses a target.
const PLAIN_BYTES_MAX: usize = 4 << 10;

/// Refuses a target that hyper would answer with a status without a body. Refuses a `#` too: hyper takes it for the
/// start of a fragment and would silently drop the rest of the key.
pub(crate) fn check(target: &str) -> Result<(), BadHead> {
    if is_plain_path(target) {
        return Ok(());
    }

    let uri = Uri::try_from(target).map_err(|_| BadHead::BadTarget)?;
    if target.contains('#') {
        return Err(BadHead::BadTarget);
    }

    // The origin form and the asterisk form (RFC 9112, section 3.2).
    if target.starts_with('/') || target == "*" {
        return Ok(());
    }

    // The absolute form, such as `http://host/path`.
    let is_http = matches!(uri.scheme_str(), Some("http" | "https"));
    let has_short_authority = uri.authority().is_none_or(|authority| authority.as_str().len() <= AUTHORITY_BYTES_MAX);
    if is_http && has_short_authority { Ok(()) } else { Err(BadHead::BadTarget) }
}

/// Whether the target is a path of only such bytes as every parser accepts. Most paths are, and need no parsing.
fn is_plain_path(target: &str) -> bool {
    // The first range holds `-`, `.`, `/` and the digits.
    let is_plain = |byte: &u8| matches!(byte, b'-'..=b'9' | b'A'..=b'Z' | b'_' | b'a'..=b'z');
    target.starts_with('/') && target.len() <= PLAIN_BYTES_MAX && target.as_bytes().iter().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_hyper_reads_is_passed_on() {
        let long = format!("/v1/kv/b/{}", "k".repeat(5_000));
        for target in [
            "/",
            "*",
            "/v1/kv/b/..?r=1&x=?/",
            "/v1/kv/b/\u{e9}\u{1f600}?prefix=\u{e9}",
            "/{\"a\":1}",
            "/x?`{}|\\^",
            "http://h",
            "HTTP://h:7700/v1/kv/b/k",
            "https://[::1]:1?x",
            "http://u@h/",
            &long,
        ] {
            assert_eq!(check(target), Ok(()), "{target}");
        }
    }

    #[test]
    fn what_hyper_would_refuse_is_refused_and_a_fragment_too() {
        let long = format!("http://{}/", "h".repeat(AUTHORITY_BYTES_MAX + 1));
        for target in [
            "/k#rest",
            "/k?x=1#rest",
            "/<",
            "/k?a>b",
            "/`",
            "/k?\"",
            "",
            "k",
            "?x",
            "host:1",
            "http:/x",
            "http://",
            "ftp://h/",
            "http://[::1/",
            "**",
            "*/",
            &long,
        ] {
            assert_eq!(check(target), Err(BadHead::BadTarget), "{target}");
        }
    }
}
