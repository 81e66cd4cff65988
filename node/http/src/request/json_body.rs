//! Reads and parses the JSON bodies of administrative requests, such as those for buckets, tokens and members.
//!
//! A body is checked against limits on its size, depth and number of values before serde builds anything from it.

use std::borrow::Cow;

use bytes::Bytes;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use rondo_api::json::{Json, JsonError, TEXT_BYTES_MAX};
use rondo_text::Decoder;
use serde::de::DeserializeOwned;

use crate::auth::audit;
use crate::problem::{Kind, Problem};
use crate::request::body::{self, BodyLimits, Upload};
use crate::state::HttpState;

/// Maximum size of a body in bytes. The largest valid body lists the lost members of a cluster of 1,000.
const BYTES_MAX: usize = 64 << 10;
/// Maximum number of JSON values in a body, counting lists and objects too.
const VALUES_MAX: usize = 1_024;
/// Maximum number of lists and objects around a value.
const DEPTH_MAX: usize = 8;

/// Reads a body as UTF-8, and notes it for the audit log.
pub(crate) async fn read(state: &HttpState, parts: &Parts, incoming: &mut impl Upload) -> Result<Bytes, Problem> {
    check_type(&parts.headers)?;

    let limits = BodyLimits { bytes_max: BYTES_MAX, stall: state.limits().body_stall() };
    let raw = body::collect_small(incoming, limits).await?;
    let text = decoded(&raw)?;

    audit::note_body(&parts.extensions, &text);
    Ok(text)
}

/// Removes a byte order mark, and converts UTF-16. Invalid UTF-8 stays, so that it spoils only its own line of a batch.
pub(crate) fn decoded(body: &Bytes) -> Result<Bytes, Problem> {
    let refused = |error| Problem::new(Kind::BadRequest, format!("the body cannot be read: {error}"));
    let mut decoder = Decoder::default();
    let mut text = decoder.push(body).map_err(refused)?;
    let rest = decoder.finish().map_err(refused)?;

    // A body that is UTF-8 already is not copied.
    if let Cow::Borrowed(unchanged) = text
        && rest.is_empty()
    {
        return Ok(body.slice_ref(unchanged));
    }

    text.to_mut().extend(rest);
    Ok(text.into_owned().into())
}

/// Parses an object. `allowed` says what the body can be, for the response to an invalid one.
pub(crate) fn parse<T: DeserializeOwned>(body: &[u8], allowed: &str) -> Result<T, Problem> {
    // For a struct, serde would also accept a list of the fields' values. Asking for the fields refuses that.
    let json = Json::new(&Bytes::copy_from_slice(body));
    json.fields().map_err(|error| invalid(&error.to_string(), allowed))?;

    parse_any(body, allowed)
}

/// Like [`parse`], for a body that need not be an object.
pub(crate) fn parse_any<T: DeserializeOwned>(body: &[u8], allowed: &str) -> Result<T, Problem> {
    let json = Json::new(&Bytes::copy_from_slice(body));
    let mut values_left = VALUES_MAX;
    check_limits(&json, 0, &mut values_left).map_err(|why| invalid(&why, allowed))?;

    serde_json::from_slice(body).map_err(|error| invalid(&error.to_string(), allowed))
}

fn invalid(why: &str, allowed: &str) -> Problem {
    Problem::new(Kind::BadRequest, format!("the body is invalid ({why}); allowed: {allowed}")).allowing(allowed)
}

/// Like [`parse`], but an empty body is an empty object.
pub(crate) fn parse_or_empty<T: DeserializeOwned>(body: &[u8], allowed: &str) -> Result<T, Problem> {
    parse(if body.trim_ascii().is_empty() { b"{}" } else { body }, allowed)
}

/// Checks a value and everything in it against the limits. `depth` is the number of lists and objects around it.
fn check_limits(json: &Json, depth: usize, values_left: &mut usize) -> Result<(), String> {
    if *values_left == 0 {
        return Err(JsonError::Limit(VALUES_MAX, "values").to_string());
    }
    *values_left -= 1;

    // The first byte tells the type of the value.
    match json.raw().first() {
        Some(b'[' | b'{') if depth == DEPTH_MAX => Err(JsonError::Limit(DEPTH_MAX, "levels").to_string()),
        Some(b'[') => check_list(json, depth, values_left),
        Some(b'{') => check_object(json, depth, values_left),
        Some(b'"') => json.text(TEXT_BYTES_MAX).map(drop).map_err(|error| error.to_string()),
        _ => Ok(()),
    }
}

fn check_list(list: &Json, depth: usize, values_left: &mut usize) -> Result<(), String> {
    let items = list.items(VALUES_MAX).map_err(|error| error.to_string())?;
    for item in &items {
        check_limits(item, depth + 1, values_left)?;
    }
    Ok(())
}

/// Also refuses a repeated field, which would be ambiguous. The error names the field.
fn check_object(object: &Json, depth: usize, values_left: &mut usize) -> Result<(), String> {
    let fields = object.fields().map_err(|error| error.to_string())?;
    for (index, (name, value)) in fields.iter().enumerate() {
        if fields[..index].iter().any(|(earlier, _)| earlier == name) {
            return Err(format!("the field {name:?} is repeated"));
        }
        check_limits(value, depth + 1, values_left).map_err(|why| format!("{name}: {why}"))?;
    }
    Ok(())
}

/// Requires JSON. Also accepts what `curl -d` sends by default.
fn check_type(headers: &HeaderMap) -> Result<(), Problem> {
    let Some(sent) = headers.get(CONTENT_TYPE) else { return Ok(()) };
    let text = String::from_utf8_lossy(sent.as_bytes()).to_ascii_lowercase();
    let media_type = text.split(';').next().unwrap_or_default().trim();

    match media_type {
        "application/json" | "application/x-www-form-urlencoded" => Ok(()),
        other => {
            let detail = format!("Content-Type: {other:?} is not allowed; allowed: application/json");
            Err(Problem::new(Kind::MediaType, detail).naming("Content-Type", other).allowing("application/json"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    #[test]
    fn each_limit_is_exact() {
        let is_taken = |value: String| parse::<serde_json::Value>(format!(r#"{{"a":{value}}}"#).as_bytes(), "").is_ok();
        let nested = |depth: usize| "[".repeat(depth - 1) + &"]".repeat(depth - 1);
        assert!(is_taken(nested(DEPTH_MAX)) && !is_taken(nested(DEPTH_MAX + 1)));
        let list = |values: usize| format!("{:?}", vec![0; values - 2]);
        assert!(is_taken(list(VALUES_MAX)) && !is_taken(list(VALUES_MAX + 1)));
        let text = |bytes| format!("{:?}", "x".repeat(bytes));
        assert!(is_taken(text(TEXT_BYTES_MAX)) && !is_taken(text(TEXT_BYTES_MAX + 1)));
    }

    #[test]
    fn only_json_is_taken() {
        let checked = |value: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(value));
            check_type(&headers).map_err(|problem| problem.kind())
        };
        assert_eq!(checked("Application/JSON; charset=utf-8"), Ok(()));
        assert_eq!(checked("application/x-www-form-urlencoded"), Ok(()));
        assert_eq!(checked("text/xml"), Err(Kind::MediaType));
    }
}
