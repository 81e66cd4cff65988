//! The headers that are stored with a value.

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderName};
use http::{HeaderMap, HeaderValue};
use rondo_api::metadata::{META_BYTES_MAX, META_FIELDS_MAX, TYPE_BYTES_MAX, is_form};
use rondo_storage::versions::Metadata;
use rondo_text::counted;
use smallvec::SmallVec;

use crate::problem::{Kind, Problem};
use crate::request::params;

/// `rare` are the headers in which to look for a [rare](super::rare_headers) one.
pub(crate) fn metadata(headers: &HeaderMap, rare: &HeaderMap) -> Result<Metadata, Problem> {
    let content_type = content_type(single(headers, &CONTENT_TYPE)?)?;
    let content_encoding = bounded(&CONTENT_ENCODING, single(rare, &CONTENT_ENCODING)?)?;
    Ok(Metadata { content_type, content_encoding, user: user_metadata(rare)?, ..Metadata::default() })
}

/// The content type to store with a value.
fn content_type(sent: &[u8]) -> Result<Bytes, Problem> {
    bounded(&CONTENT_TYPE, sent).map(|text| if is_form(&text) { Bytes::new() } else { text })
}

/// The value of the only header with this name, or nothing.
fn single<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<&'a [u8], Problem> {
    let mut values = headers.get_all(name).iter().map(HeaderValue::as_bytes);
    match (values.next().unwrap_or_default(), values.next()) {
        (value, None) => Ok(value),
        (value, Some(_)) => Err(refused(name, value, "a single header with this name")),
    }
}

fn bounded(name: &HeaderName, value: &[u8]) -> Result<Bytes, Problem> {
    match value {
        long if long.len() > TYPE_BYTES_MAX => Err(refused(name, value, "up to 1,024 bytes")),
        b"application/json" => Ok(Bytes::from_static(b"application/json")),
        other => Ok(Bytes::copy_from_slice(other)),
    }
}

fn refused(name: &HeaderName, value: &[u8], allowed: &str) -> Problem {
    Problem::parameter(&params::title(name), &String::from_utf8_lossy(value), allowed)
}

/// The `Rondo-Meta-…` headers, sorted by name.
fn user_metadata(headers: &HeaderMap) -> Result<SmallVec<(Bytes, Bytes), 0>, Problem> {
    let mut user = SmallVec::new();
    let mut bytes = 0;
    for (name, value) in headers {
        let Some(short) = name.as_str().strip_prefix("rondo-meta-") else { continue };
        if short.is_empty() {
            return Err(Problem::parameter("Rondo-Meta-", "", "a name after the last dash"));
        }
        bytes += short.len() + value.len();
        user.push((Bytes::copy_from_slice(short.as_bytes()), Bytes::copy_from_slice(value.as_bytes())));
    }
    if user.len() > META_FIELDS_MAX || bytes > META_BYTES_MAX {
        let detail = format!(
            "{} with {bytes} bytes of names and values",
            counted(user.len(), "Rondo-Meta-… header", "Rondo-Meta-… headers")
        );
        let allowed = format!("{META_FIELDS_MAX} headers with {META_BYTES_MAX} bytes of names and values");
        return Err(Problem::new(Kind::TooMuchMetadata, detail).naming("Rondo-Meta-…", "").allowing(allowed));
    }
    user.sort();
    Ok(user)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::rare_headers::RareHeaders;

    fn metadata(headers: &HeaderMap) -> Result<Metadata, Problem> {
        super::metadata(headers, RareHeaders::of(headers).among(headers))
    }

    fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
        }
        headers
    }

    #[test]
    fn metadata_is_kept_as_sent_and_sorted() {
        let sent = headers(&[
            ("content-type", "text/plain; charset=latin1"),
            ("content-encoding", "gzip"),
            ("rondo-meta-b", "2"),
            ("rondo-meta-a", "1"),
        ]);
        let kept = metadata(&sent).unwrap();
        assert_eq!(
            (&kept.content_type[..], &kept.content_encoding[..]),
            (&b"text/plain; charset=latin1"[..], &b"gzip"[..])
        );
        let of_curl = headers(&[("content-type", "application/x-www-form-urlencoded; charset=utf-8")]);
        assert_eq!(metadata(&of_curl).unwrap(), Metadata::default());
        let names: Vec<_> = kept.user.iter().map(|(name, value)| (&name[..], &value[..])).collect();
        assert_eq!(names, [(&b"a"[..], &b"1"[..]), (b"b", b"2")]);
        assert_eq!(metadata(&HeaderMap::new()).unwrap(), Metadata::default());
    }

    #[test]
    fn too_much_metadata_is_refused() {
        let names: Vec<String> = (0..33).map(|i| format!("rondo-meta-{i}")).collect();
        let pairs: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "x")).collect();
        assert!(metadata(&headers(&pairs[..32])).is_ok());
        assert_eq!(metadata(&headers(&pairs)).unwrap_err().kind(), Kind::TooMuchMetadata);
        let full = "x".repeat(META_BYTES_MAX - 1);
        assert!(metadata(&headers(&[("rondo-meta-a", &full)])).is_ok());
        let more = "x".repeat(META_BYTES_MAX);
        assert_eq!(metadata(&headers(&[("rondo-meta-a", &more)])).unwrap_err().kind(), Kind::TooMuchMetadata);
        assert_eq!(metadata(&headers(&[("rondo-meta-", "x")])).unwrap_err().kind(), Kind::BadParameter);
    }

    #[test]
    fn types_are_bounded_and_single() {
        let long = "x".repeat(TYPE_BYTES_MAX + 1);
        assert_eq!(metadata(&headers(&[("content-type", &long)])).unwrap_err().kind(), Kind::BadParameter);
        let twice = headers(&[("content-type", "a/b"), ("content-type", "a/b")]);
        assert_eq!(metadata(&twice).unwrap_err().kind(), Kind::BadParameter);
    }
}
