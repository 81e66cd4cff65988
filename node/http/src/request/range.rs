//! `Range`: requests for a part of a value (RFC 9110, section 14).

use bytes::Bytes;
use http::header::{CONTENT_RANGE, ETAG, IF_RANGE, IF_UNMODIFIED_SINCE, LAST_MODIFIED, RANGE};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body_util::Full;
use http_range_header::{RangeInvalid, RangeUnsatisfiableError, SyntacticallyCorrectRange};
use rondo_text::counted;

use crate::problem::{Kind, Problem};
use crate::routes::HandlerResult;
use crate::routes::kv::objects::header_text;

/// Cuts the response down to the part that the request asks for. The whole value is returned if the request has several
/// ranges, an invalid range, or an `If-Range` or `If-Unmodified-Since` of another version.
pub(crate) fn part(response: Response<Full<Bytes>>, headers: &HeaderMap) -> HandlerResult {
    let Some(range) = headers.get(RANGE).filter(|_| response.status() == StatusCode::OK) else { return Ok(response) };
    let agrees = |(sent, own)| {
        headers
            .get(sent)
            .is_none_or(|version| response.headers().get(own).map(without_quotes) == Some(without_quotes(version)))
    };
    let is_same = [(IF_RANGE, ETAG), (IF_UNMODIFIED_SINCE, LAST_MODIFIED)].into_iter().all(agrees);
    let Some(asked) = single_range(range).filter(|_| is_same) else { return Ok(response) };
    let (mut head, body) = response.into_parts();
    let value = body.into_inner().unwrap_or_default();
    if value.is_empty() {
        return Ok(Response::from_parts(head, Full::new(value)));
    }
    let Some((first, last)) = bytes_of(asked, value.len() as u64) else {
        let detail =
            format!("the value has {}, and the range includes none of them", counted(value.len(), "byte", "bytes"));
        let problem =
            Problem::new(Kind::NoSuchRange, detail).naming("Range", &String::from_utf8_lossy(range.as_bytes()));
        return Err(problem.header(CONTENT_RANGE, header_text(format!("bytes */{}", value.len()))));
    };
    head.status = StatusCode::PARTIAL_CONTENT;
    head.headers.insert(CONTENT_RANGE, header_text(format!("bytes {first}-{last}/{}", value.len())));
    Ok(Response::from_parts(head, Full::new(value.slice(first as usize..=last as usize))))
}

/// Returns the range in a header that has exactly one.
fn single_range(header: &HeaderValue) -> Option<SyntacticallyCorrectRange> {
    let text = header.to_str().ok().filter(|text| !text.contains(','))?;

    match http_range_header::parse_range_header(text) {
        Ok(ranges) => ranges.into_ranges().pop(),
        // A range that ends before it begins includes no byte, like the last 0 bytes.
        Err(RangeUnsatisfiableError::Invalid(RangeInvalid::Reversed)) => Some(SyntacticallyCorrectRange::FromLast(0)),
        Err(_) => None,
    }
}

/// An ETag from a JSON response has no quotes.
fn without_quotes(validator: &HeaderValue) -> &[u8] {
    match validator.as_bytes() {
        [b'"', inner @ .., b'"'] => inner,
        other => other,
    }
}

/// First and last byte of the part. `None` if the value ends before it. The value must not be empty.
fn bytes_of(part: SyntacticallyCorrectRange, length: u64) -> Option<(u64, u64)> {
    let end = length - 1;
    let (first, last) = match part {
        SyntacticallyCorrectRange::FromStart(first) => (first, end),
        SyntacticallyCorrectRange::FromLast(count) => (length.saturating_sub(count), end),
        SyntacticallyCorrectRange::Indexed(first, last) => (first, last.min(end)),
    };
    (first <= last).then_some((first, last))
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
