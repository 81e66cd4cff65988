//! Builds the headers that describe one version of a value, in a response or in a part of a multipart response.
//!
//! They are the metadata that was stored with the version, and the times when it was written and when it expires.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderMap, LAST_MODIFIED};
use http::{HeaderName, HeaderValue};
use httpdate::HttpDate;
use rondo_storage::versions::Sibling;

use crate::routes::kv::objects::{self, EXPIRES};
use crate::routes::kv::siblings;

/// The last second of the year 9999, since 1970. A date in HTTP has four digits for the year.
const SECONDS_MAX: u64 = 253_402_300_799;

/// Common content types in which no browser runs a script. Their responses need no `Content-Security-Policy`.
const HARMLESS_TYPES: [&str; 4] = ["", "application/json", "application/octet-stream", "text/plain"];

/// Keeps a browser from running the scripts in a value, such as an HTML page or an SVG picture. The scripts would have
/// the origin of the console, and could use the access token of an operator who opens the value.
pub(crate) fn confine(headers: &mut HeaderMap, sibling: &Sibling) {
    if !HARMLESS_TYPES.iter().any(|harmless| sibling.metadata.content_type == harmless) {
        headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    }
}

/// Adds everything that was stored with the value, and its times.
pub(crate) fn describe(headers: &mut HeaderMap, sibling: &Sibling) {
    let metadata = &sibling.metadata;

    let default_type = const { HeaderValue::from_static(siblings::DEFAULT_TYPE) };
    headers.insert(CONTENT_TYPE, stored_or(&metadata.content_type, default_type));
    if !metadata.content_encoding.is_empty() {
        headers.insert(CONTENT_ENCODING, stored_or(&metadata.content_encoding, HeaderValue::from_static("identity")));
    }

    for (name, value) in &metadata.user {
        let name = HeaderName::from_bytes(&[b"rondo-meta-", &name[..]].concat());
        // These were valid headers when they were stored, so both conversions succeed.
        if let (Ok(name), Ok(value)) = (name, HeaderValue::from_bytes(value)) {
            headers.append(name, value);
        }
    }

    add_times(headers, sibling);
}

/// Adds when the version was written and, if it has a TTL, when it expires.
pub(crate) fn add_times(headers: &mut HeaderMap, sibling: &Sibling) {
    let metadata = &sibling.metadata;
    headers.insert(LAST_MODIFIED, http_date(metadata.modified_us));
    if metadata.expires_us != 0 {
        headers.insert(EXPIRES, objects::header_text(siblings::rfc3339(metadata.expires_us)));
    }
}

/// A header value as it was stored, or the default if there was none.
fn stored_or(value: &Bytes, default: HeaderValue) -> HeaderValue {
    if value.is_empty() {
        return default;
    }
    HeaderValue::from_maybe_shared(value.clone()).unwrap_or(default)
}

/// Formats a time in microseconds since 1970.
fn http_date(time_us: u64) -> HeaderValue {
    let seconds = (time_us / 1_000_000).min(SECONDS_MAX);
    let time = UNIX_EPOCH + Duration::from_secs(seconds);
    objects::header_text(HttpDate::from(time).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondo_storage::versions::{ActorId, Dot, Metadata};
    use smallvec::SmallVec;

    #[test]
    fn dates_are_those_of_http() {
        assert_eq!(http_date(784_111_777_999_999), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(http_date(u64::MAX), "Fri, 31 Dec 9999 23:59:59 GMT");
    }

    #[test]
    fn a_version_is_described_as_it_was_stored() {
        let metadata = Metadata {
            content_type: Bytes::from_static(b"text/x"),
            content_encoding: Bytes::from_static(b"br"),
            user: SmallVec::from(vec![(Bytes::from_static(b"a"), Bytes::from_static(b"1\xff"))]),
            expires_us: 1_000_000,
            ..Metadata::default()
        };
        let dot = Dot { actor: ActorId(1), counter: 1 };
        let sibling = Sibling { dot, value: Some(Bytes::from_static(b"v")), metadata };
        let described = |sibling: &Sibling| {
            let mut headers = HeaderMap::new();
            describe(&mut headers, sibling);
            headers
        };
        let headers = described(&sibling);
        let header = |name: &str| headers[name].as_bytes().to_vec();
        assert_eq!((header("content-type"), header("content-encoding")), (b"text/x".to_vec(), b"br".to_vec()));
        assert_eq!(header("rondo-meta-a"), b"1\xff");
        assert_eq!(header("rondo-expires"), b"1970-01-01T00:00:01Z");
        let bare = described(&Sibling { metadata: Metadata::default(), ..sibling });
        assert_eq!(bare[CONTENT_TYPE], siblings::DEFAULT_TYPE);
        assert!(!bare.contains_key(CONTENT_ENCODING) && !bare.contains_key(EXPIRES));
    }
}
