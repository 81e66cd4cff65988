//! What handlers read from requests: names, parameters, headers, ranges, and the lines of a batch.

use bytes::Bytes;
use futures_util::FutureExt;
use http::header::{CONTENT_RANGE, ETAG};
use http::request::Parts;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rondo_http::fuzzing::{HeadScanner, key, operations, part, refusals, refused_line};
use rondo_storage::Key;
use serde_json::Value;

/// The head of a request. Each refusal must be a valid response.
pub fn http_request(bytes: &[u8]) {
    let Some(parts) = parts(bytes) else { return };
    refusals(&parts).into_iter().for_each(check_refusal);
    if let Some(key) = parts.uri.path().strip_prefix("/v1/kv/").and_then(key) {
        assert_eq!(self::key(&path_of(&key)).as_ref(), Some(&key));
    }
    check_range(&parts.headers);
}

/// Checks that a response is a problem that blames the client.
pub(crate) fn check_refusal(response: Response<Full<Bytes>>) {
    let status = response.status();
    assert!(status.is_client_error(), "{status}");
    let problem: Value = serde_json::from_slice(&body(response)).expect("a problem is JSON");
    assert_eq!(problem["status"], status.as_u16());
}

/// Reads the head of the first request as hyper would. `None` if the scanner refuses it.
fn parts(bytes: &[u8]) -> Option<Parts> {
    HeadScanner::default().scan(bytes).ok()?;
    let mut fields = [httparse::EMPTY_HEADER; 100];
    let mut head = httparse::Request::new(&mut fields);
    head.parse(bytes).ok().filter(httparse::Status::is_complete)?;
    let request = Request::builder().method(head.method?).uri(head.path?);
    let request = head.headers.iter().fold(request, |request, field| request.header(field.name, field.value));
    let (parts, ()) = request.body(()).expect("hyper takes what the scanner accepts").into_parts();
    Some(parts)
}

fn path_of(key: &Key) -> String {
    format!("{}/{}", key.bucket(), utf8_percent_encode(key.key(), NON_ALPHANUMERIC))
}

fn body(response: Response<Full<Bytes>>) -> Bytes {
    let Ok(body) = response.into_body().collect().now_or_never().expect("the body is there");
    body.to_bytes()
}

/// Asks for a part of a value. The response must have the bytes that its header names.
fn check_range(headers: &HeaderMap) {
    let value = Bytes::from_static(b"0123456789");
    let whole = Response::builder().header(ETAG, "\"1-1\"").body(Full::new(value.clone())).expect("it is valid");
    let response = part(whole, headers);
    let (status, range) = (response.status(), response.headers().get(CONTENT_RANGE).cloned());
    let range = range.as_ref().map_or("", |range| range.to_str().expect("the node has made it"));
    let body = body(response);
    match status {
        StatusCode::OK => assert_eq!(body, value),
        StatusCode::PARTIAL_CONTENT => {
            let first = value.iter().position(|byte| Some(byte) == body.first()).expect("a part is not empty");
            assert!(value[first..].starts_with(&body));
            assert_eq!(range, format!("bytes {first}-{}/10", first + body.len() - 1));
        }
        _ => assert_eq!((status, range), (StatusCode::RANGE_NOT_SATISFIABLE, "bytes */10")),
    }
}

/// A line of a batch. If it is refused, the response must be one line of JSON.
pub fn batch_line(bytes: &[u8]) {
    assert!(operations(bytes, 3).len() <= 3);
    if let Some(line) = refused_line(bytes) {
        assert!(!line.contains(&b'\n'));
        let refusal: Value = serde_json::from_slice(&line).expect("a line is JSON");
        assert_eq!(refusal["status"], refusal["error"]["status"]);
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let head = |line: &str, fields: &str| format!("{line} HTTP/1.1\r\nHost: x\r\n{fields}\r\n").into_bytes();
    vec![
        head(
            "GET /v1/kv/fruit/a%2Fb?r=1&siblings=json&timeout=250ms",
            "Range: bytes=2-4\r\nIf-None-Match: \"1-1\"\r\n",
        ),
        head(
            "GET /v1/kv/fruit/k?sibling=1f-2e",
            "Range: bytes=-3\r\nIf-Range: \"1-1\"\r\nAccept: multipart/mixed;q=0.5, */*\r\n",
        ),
        head("GET /v1/kv/fruit?prefix=a+b&cursor=&limit=10&values", "Rondo-Quorum: sloppy\r\nRondo-R: all\r\n"),
        head(
            "PUT /v1/kv/fruit/%C3%A9?w=3&ttl=1h",
            "Rondo-W: 3\r\nRondo-Ttl: 3600\r\nContent-Type: text/plain\r\nContent-Encoding: gzip\r\nRondo-Meta-A: b\r\n\
             If-Match: \"1-1\", \"2-2\"\r\nPrefer: return=representation\r\nIdempotency-Key: run-7\r\n",
        ),
        head(
            "DELETE /v1/kv/fruit/k",
            "If-Match: *\r\nRondo-Context: AQ\r\nX-Request-Id: order-7\r\n\
             Traceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01\r\n",
        ),
    ]
}

pub(crate) fn line_seeds() -> Vec<Vec<u8>> {
    let seeds = [
        r#"{"op":"put","bucket":"b","key":"k","value":{"a":[1,2.5]},"ttl":"1h","w":2,"if_match":"1-1"}"#,
        r#"{"op":"put","bucket":"b","key":"k","text":"v","meta":{"a":{"base64":"Y2Fm6Q=="}},"expires":"2031-01-31T12:00:00Z"}"#,
        r#"{"op":"put","bucket":"b","key":"k","siblings":[{"base64":"AAE=","content_type":"a/b"},{"value":null}]}"#,
        r#"{"op":"get","bucket":"b","key":"k","r":"all","if_none_match":"*","context":""}"#,
        r#"{"op":"delete","bucket":"b","key":"k","if_match":"*"}"#,
        r#"{"end":true,"count":2,"next":null}"#,
        r#"{"op":"add","bucket":"b","key":"k","add":-1,"min":0,"max":9,"field":"/n"}"#,
        r#"{"op":"patch","bucket":"b","key":"k","json_patch":[{"op":"move","from":"/a","path":"/b/-"}]}"#,
    ];
    seeds.map(|line| line.as_bytes().to_vec()).into()
}
