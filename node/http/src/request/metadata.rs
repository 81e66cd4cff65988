//! Reads the headers of a write that are stored with its value: `Content-Type`, `Content-Encoding` and `Rondo-Meta-…`.
//!
//! `representation_headers` turns them back into headers when the value is read.

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderName};
use http::{HeaderMap, HeaderValue};
use rondo_api::metadata::{META_BYTES_MAX, META_FIELDS_MAX, TYPE_BYTES_MAX, is_form};
use rondo_storage::versions::Metadata;
use rondo_text::counted;
use smallvec::SmallVec;

use crate::problem::{Kind, Problem};
use crate::request::params;

/// Reads and checks the metadata of a write.
///
/// `rare` is the map in which to look up [rare headers](super::rare_headers): `headers` again, or an empty map if the
/// request is known to have none.
pub(crate) fn metadata(headers: &HeaderMap, rare: &HeaderMap) -> Result<Metadata, Problem> {
    let content_type = content_type(headers)?;
    let content_encoding = value_to_store(rare, &CONTENT_ENCODING)?;
    let user = user_metadata(rare)?;
    Ok(Metadata { content_type, content_encoding, user, ..Metadata::default() })
}

/// The content type to store with a value. Empty if there is none.
fn content_type(headers: &HeaderMap) -> Result<Bytes, Problem> {
    let sent = value_to_store(headers, &CONTENT_TYPE)?;

    // The type of an HTML form is not stored, because `curl -d` sends it by default, whatever the body is.
    if is_form(&sent) {
        return Ok(Bytes::new());
    }
    Ok(sent)
}

/// The value of a header, which may be neither repeated nor too long. Empty if the header is absent.
fn value_to_store(headers: &HeaderMap, name: &HeaderName) -> Result<Bytes, Problem> {
    let mut values = headers.get_all(name).iter().map(HeaderValue::as_bytes);
    let value = values.next().unwrap_or_default();

    if values.next().is_some() {
        return Err(refused(name, value, "a single header with this name"));
    }
    if value.len() > TYPE_BYTES_MAX {
        return Err(refused(name, value, "up to 1,024 bytes"));
    }

    // This common type needs no allocation.
    if value == b"application/json" {
        return Ok(Bytes::from_static(b"application/json"));
    }
    Ok(Bytes::copy_from_slice(value))
}

fn refused(name: &HeaderName, value: &[u8], allowed: &str) -> Problem {
    Problem::parameter(&params::title(name), &String::from_utf8_lossy(value), allowed)
}

/// The names and values of the `Rondo-Meta-…` headers, sorted by name. The names are without that prefix.
fn user_metadata(headers: &HeaderMap) -> Result<SmallVec<(Bytes, Bytes), 0>, Problem> {
    let mut fields = SmallVec::new();
    let mut bytes = 0;
    for (header, value) in headers {
        let Some(name) = header.as_str().strip_prefix("rondo-meta-") else { continue };
        if name.is_empty() {
            return Err(Problem::parameter("Rondo-Meta-", "", "a name after the last dash"));
        }

        bytes += name.len() + value.len();
        fields.push((Bytes::copy_from_slice(name.as_bytes()), Bytes::copy_from_slice(value.as_bytes())));
    }

    if fields.len() > META_FIELDS_MAX || bytes > META_BYTES_MAX {
        return Err(too_much_metadata(fields.len(), bytes));
    }

    fields.sort();
    Ok(fields)
}

fn too_much_metadata(fields: usize, bytes: usize) -> Problem {
    let headers = counted(fields, "Rondo-Meta-… header", "Rondo-Meta-… headers");
    let detail = format!("{headers} with {bytes} bytes of names and values");
    let allowed = format!("{META_FIELDS_MAX} headers with {META_BYTES_MAX} bytes of names and values");
    Problem::new(Kind::TooMuchMetadata, detail).naming("Rondo-Meta-…", "").allowing(allowed)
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
