//! `Range`: requests for a part of a value (RFC 9110, section 14).
//!
//! The handler of a GET first builds the response for the whole value, and then lets [`part`] cut it down.

use bytes::Bytes;
use http::header::{CONTENT_RANGE, ETAG, IF_RANGE, IF_UNMODIFIED_SINCE, LAST_MODIFIED, RANGE};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use http_body_util::Full;
use http_range_header::{RangeInvalid, RangeUnsatisfiableError, SyntacticallyCorrectRange};
use rondo_text::counted;

use crate::problem::{Kind, Problem};
use crate::routes::HandlerResult;
use crate::routes::kv::objects::header_text;

/// Cuts the response down to the part that the request asks for. The whole value is returned if the request has several
/// ranges, an invalid range, or an `If-Range` or `If-Unmodified-Since` of another version.
pub(crate) fn part(response: Response<Full<Bytes>>, headers: &HeaderMap) -> HandlerResult {
    let Some(range_header) = headers.get(RANGE) else { return Ok(response) };
    if response.status() != StatusCode::OK || !is_expected_version(headers, response.headers()) {
        return Ok(response);
    }
    let Some(range) = single_range(range_header) else { return Ok(response) };

    let (mut head, body) = response.into_parts();
    let value = body.into_inner().unwrap_or_default();
    if value.is_empty() {
        return Ok(Response::from_parts(head, Full::new(value)));
    }

    let Some((first, last)) = first_and_last_byte(range, value.len() as u64) else {
        return Err(unsatisfiable(range_header, value.len()));
    };
    head.status = StatusCode::PARTIAL_CONTENT;
    head.headers.insert(CONTENT_RANGE, header_text(format!("bytes {first}-{last}/{}", value.len())));

    let part = value.slice(first as usize..=last as usize);
    Ok(Response::from_parts(head, Full::new(part)))
}

/// Whether the response has the version that the request names, if it names one.
fn is_expected_version(request: &HeaderMap, response: &HeaderMap) -> bool {
    let agrees = |condition: HeaderName, validator: HeaderName| {
        let Some(expected) = request.get(condition) else { return true };
        response.get(validator).is_some_and(|actual| without_quotes(actual) == without_quotes(expected))
    };
    agrees(IF_RANGE, ETAG) && agrees(IF_UNMODIFIED_SINCE, LAST_MODIFIED)
}

/// The 416 for a range that includes no byte of a value of this length.
fn unsatisfiable(range_header: &HeaderValue, length: usize) -> Problem {
    let detail = format!("the value has {}, and the range includes none of them", counted(length, "byte", "bytes"));
    Problem::new(Kind::NoSuchRange, detail)
        .naming("Range", &String::from_utf8_lossy(range_header.as_bytes()))
        .header(CONTENT_RANGE, header_text(format!("bytes */{length}")))
}

/// Returns the range in a header that has exactly one.
fn single_range(header: &HeaderValue) -> Option<SyntacticallyCorrectRange> {
    let text = header.to_str().ok()?;
    if text.contains(',') {
        return None;
    }

    match http_range_header::parse_range_header(text) {
        Ok(ranges) => ranges.into_ranges().pop(),
        // A range that ends before it begins includes no byte, so it is treated like a request for the last 0 bytes.
        Err(RangeUnsatisfiableError::Invalid(RangeInvalid::Reversed)) => Some(SyntacticallyCorrectRange::FromLast(0)),
        Err(_) => None,
    }
}

/// Removes the quotes around an ETag. A client that has taken its ETag from a JSON response sends it without them.
fn without_quotes(validator: &HeaderValue) -> &[u8] {
    match validator.as_bytes() {
        [b'"', inner @ .., b'"'] => inner,
        other => other,
    }
}

/// The offsets of the first and last byte of the range in a value, which must not be empty. `None` if the range
/// includes no byte of the value.
fn first_and_last_byte(range: SyntacticallyCorrectRange, length: u64) -> Option<(u64, u64)> {
    let end = length - 1;
    let (first, last) = match range {
        SyntacticallyCorrectRange::FromStart(first) => (first, end),
        SyntacticallyCorrectRange::FromLast(count) => (length.saturating_sub(count), end),
        SyntacticallyCorrectRange::Indexed(first, last) => (first, last.min(end)),
    };

    if first <= last { Some((first, last)) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(range: &'static str, if_range: Option<&'static str>) -> Result<(u16, Bytes), Kind> {
        let mut headers = HeaderMap::new();
        headers.insert(RANGE, HeaderValue::from_static(range));
        headers.extend(if_range.map(|version| (IF_RANGE, HeaderValue::from_static(version))));
        let mut response = Response::new(Full::new(Bytes::from_static(b"0123456789")));
        response.headers_mut().insert(ETAG, HeaderValue::from_static("\"a-1\""));
        let response = part(response, &headers).map_err(|problem| problem.kind())?;
        let status = response.status().as_u16();
        Ok((status, response.into_body().into_inner().unwrap_or_default()))
    }

    #[test]
    fn an_empty_value_is_the_whole() {
        for range in ["bytes=0-", "bytes=0-0", "bytes=-1"] {
            let headers = [(RANGE, HeaderValue::from_static(range))].into_iter().collect();
            assert_eq!(part(Response::default(), &headers).unwrap().status(), StatusCode::OK, "{range}");
        }
    }

    #[test]
    fn one_range_is_cut_out_and_anything_else_is_the_whole() {
        let part = |text: &'static str| Ok((206, Bytes::from_static(text.as_bytes())));
        assert_eq!(asked("bytes=2-4", None), part("234"));
        assert_eq!(asked("bytes=7-", None), part("789"));
        assert_eq!(asked("bytes=-2", None), part("89"));
        assert_eq!(asked("bytes=2-4", Some("\"a-1\"")), part("234"));
        assert_eq!(asked("bytes=-1024", None), part("0123456789"));
        assert_eq!(asked("bytes=8-20", None), part("89"));
        for range in ["bytes=10-", "bytes=5-2", "bytes=-0"] {
            assert_eq!(asked(range, None), Err(Kind::NoSuchRange), "{range}");
        }
        for (range, version) in [("bytes=0-1,4-5", None), ("lines=1-2", None), ("bytes=2-4", Some("\"a-2\""))] {
            assert_eq!(asked(range, version).unwrap().0, 200, "{range}");
        }
    }
}
