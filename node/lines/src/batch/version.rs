//! Reads the version that a `put` line of a batch stores: its value, its metadata and its expiry.
//!
//! These JSON fields are in the line itself, or in each item of its `siblings` if it stores several versions. A dump
//! writes the same fields. The value is in one of three fields: `value` for JSON, `text` for a string, or `base64` for
//! any bytes. The metadata must be valid as HTTP headers, because a GET returns it that way.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderName, HeaderValue};
use jiff::Timestamp;
use rondo_api::json::{Json, JsonError};
use rondo_api::metadata::{META_BYTES_MAX, META_FIELDS_MAX, TYPE_BYTES_MAX, is_form};
use rondo_api::{DEFAULT_TYPE, rfc3339};
use rondo_storage::store::{Expiration, Ttl};
use rondo_storage::versions::Metadata;

use super::LineError;
use super::fields::Fields;

/// The fields of a version.
pub(super) const FIELDS: &[&str] = &["value", "text", "base64", "content_type", "content_encoding", "meta", "expires"];

const SECONDS_PER_DAY: u32 = 86_400;

/// One of a line's `siblings`, still unparsed. Its [`Content`] can take ten times as much memory as its text, so
/// callers build one at a time.
#[derive(Debug)]
pub struct Version(pub(super) Json);

/// A parsed and checked version.
#[derive(Clone, Debug)]
pub struct Content {
    /// The bytes to store.
    pub value: Bytes,

    /// The content type, content encoding and user metadata, which a plain PUT has in its headers.
    pub metadata: Metadata,

    /// The field `expires`.
    pub expiry: Expiry,
}

/// When a version expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// `expires` is absent. The line's `ttl` applies, or else the bucket's.
    Unset,

    /// `expires` is `null`. Not even the bucket's `ttl` applies.
    Never,

    /// The version expires at this time, in µs since 1970.
    At(u64),
}

impl Version {
    /// Checks and builds the version.
    pub fn content(&self, value_bytes_max: usize) -> Result<Content, LineError> {
        let fields = Fields::read(&self.0)?;
        fields.check_names(&[FIELDS])?;
        Content::read(&fields, value_bytes_max)
    }
}

impl Content {
    pub(super) fn read(fields: &Fields, bytes_max: usize) -> Result<Self, LineError> {
        let SentValue { bytes, default_type } = SentValue::read(fields, bytes_max)?;
        let metadata = read_metadata(fields, default_type)?;
        let expiry = Expiry::read(fields)?;

        let value = bytes.ok_or(LineError::ValueTooLarge(bytes_max))?;
        Ok(Self { value, metadata, expiry })
    }
}

/// The value of a version, from whichever field has it.
struct SentValue {
    /// The bytes of the value, or `None` if they exceed the limit.
    bytes: Option<Bytes>,

    /// The content type that the field implies.
    default_type: &'static str,
}

impl SentValue {
    fn read(fields: &Fields, bytes_max: usize) -> Result<Self, LineError> {
        match (fields.get("value"), fields.get("text"), fields.get("base64")) {
            (Some(json), None, None) => {
                let fits = json.raw().len() <= bytes_max;
                Ok(Self { bytes: fits.then(|| json.to_bytes()), default_type: "application/json" })
            }
            (None, Some(text), None) => {
                Ok(Self { bytes: read_string("text", text, bytes_max)?, default_type: "text/plain" })
            }
            (None, None, Some(base64)) => {
                Ok(Self { bytes: read_base64("base64", base64, bytes_max)?, default_type: DEFAULT_TYPE })
            }

            // The event of a watch can have both: readable JSON in `value`, and its exact bytes in `base64`.
            (Some(json), None, Some(base64)) => {
                let bytes = read_base64("base64", base64, bytes_max)?;

                // If the two differ, the client has edited one of them. Storing `base64` could silently lose that edit.
                if let Some(exact) = &bytes
                    && !without_white_space(exact).eq(without_white_space(&json.to_bytes()))
                {
                    return Err(LineError::NoValue);
                }
                Ok(Self { bytes, default_type: "application/json" })
            }

            _ => Err(LineError::NoValue),
        }
    }
}

/// The bytes of JSON without the white space outside its strings.
fn without_white_space(json: &[u8]) -> impl Iterator<Item = u8> {
    let mut is_in_string = false;
    let mut is_escaped = false;

    json.iter().copied().filter(move |&byte| {
        if byte == b'"' && !is_escaped {
            is_in_string = !is_in_string;
        }

        // A backslash escapes the next byte, unless it is escaped itself.
        is_escaped = byte == b'\\' && !is_escaped;

        is_in_string || !byte.is_ascii_whitespace()
    })
}

fn read_metadata(fields: &Fields, default_type: &'static str) -> Result<Metadata, LineError> {
    let content_type = match read_content_header(fields, "content_type")? {
        sent if sent.is_empty() => Bytes::from(default_type),
        // As in a plain PUT, the type that `curl -d` sends with any data is not stored.
        sent if is_form(&sent) => Bytes::new(),
        sent => sent,
    };

    let user = match fields.get("meta") {
        Some(meta) => read_user_metadata(meta)?,
        None => Vec::new(),
    };
    let content_encoding = read_content_header(fields, "content_encoding")?;

    Ok(Metadata { content_type, content_encoding, user: user.into(), ..Metadata::default() })
}

/// Reads `content_type` or `content_encoding`. An absent field counts as empty.
fn read_content_header(fields: &Fields, name: &'static str) -> Result<Bytes, LineError> {
    let Some(json) = fields.get(name) else { return Ok(Bytes::new()) };
    let value = read_header_value(name, json, TYPE_BYTES_MAX)?;
    value.ok_or_else(|| LineError::field(name, &json.shown(), "up to 1,024 bytes"))
}

/// Returns the entries of `meta`, sorted, and with their names in lower case.
fn read_user_metadata(meta: &Json) -> Result<Vec<(Bytes, Bytes)>, LineError> {
    let entries = meta.fields_within(META_FIELDS_MAX, META_BYTES_MAX).map_err(|error| match error {
        JsonError::Limit(..) => LineError::TooMuchMetadata,
        error => LineError::unreadable("meta", meta, &error),
    })?;

    // If a name is repeated exactly, its last value counts.
    let entries = BTreeMap::from_iter(entries);

    let mut user = Vec::new();
    let mut bytes_left = META_BYTES_MAX;
    for (name, json) in entries {
        if HeaderName::from_bytes(name.as_bytes()).is_err() {
            return Err(LineError::field("meta", &name, "names of letters, digits, - and _"));
        }

        let value = read_header_value("meta", &json, bytes_left)?.ok_or(LineError::TooMuchMetadata)?;
        bytes_left = bytes_left.checked_sub(name.len() + value.len()).ok_or(LineError::TooMuchMetadata)?;
        user.push((Bytes::from(name.to_ascii_lowercase()), value));
    }

    user.sort();
    Ok(user)
}

/// Reads the value of a header: a string, or `{"base64":…}` if it is not UTF-8. Returns `None` if it is too long.
fn read_header_value(field: &'static str, json: &Json, bytes_max: usize) -> Result<Option<Bytes>, LineError> {
    // A string has no members, so it takes the second branch.
    let members = json.fields().unwrap_or_default();
    let value = match members.iter().find(|(name, _)| name == "base64") {
        Some((_, encoded)) => read_base64(field, encoded, bytes_max)?,
        None => read_string(field, json, bytes_max)?,
    };

    if let Some(value) = &value
        && HeaderValue::from_bytes(value).is_err()
    {
        return Err(LineError::field(field, &String::from_utf8_lossy(value), "a string without control characters"));
    }
    Ok(value)
}

/// Reads a string. Returns `None` if it is too long.
fn read_string(field: &'static str, json: &Json, bytes_max: usize) -> Result<Option<Bytes>, LineError> {
    match json.text_bytes(bytes_max) {
        Ok(text) => Ok(Some(text)),
        Err(JsonError::Limit(..)) => Ok(None),
        Err(error) => Err(LineError::unreadable(field, json, &error)),
    }
}

/// Reads and decodes a string of base64. Returns `None` if the result is too long.
fn read_base64(field: &'static str, json: &Json, bytes_max: usize) -> Result<Option<Bytes>, LineError> {
    let has_padding = true;
    let encoded_bytes_max = base64::encoded_len(bytes_max, has_padding).unwrap_or(usize::MAX);
    let Some(encoded) = read_string(field, json, encoded_bytes_max)? else { return Ok(None) };

    let Ok(bytes) = STANDARD.decode(encoded) else {
        return Err(LineError::field(field, &json.shown(), "base64 with padding (RFC 4648, section 4)"));
    };

    // Base64 encodes three bytes at a time, so the limit on the encoded text can let up to two extra bytes pass.
    if bytes.len() > bytes_max {
        return Ok(None);
    }
    Ok(Some(bytes.into()))
}

impl Expiry {
    fn read(fields: &Fields) -> Result<Self, LineError> {
        if fields.get("expires").is_some_and(Json::is_null) {
            return Ok(Self::Never);
        }
        let Some(text) = fields.text("expires")? else { return Ok(Self::Unset) };

        if let Ok(time) = text.parse::<Timestamp>()
            && let Ok(at_us) = u64::try_from(time.as_microsecond())
        {
            return Ok(Self::At(at_us));
        }
        Err(LineError::field("expires", &text, "a time such as 2031-01-31T12:00:00.000001Z, or null"))
    }

    /// Whether the version has expired already.
    pub fn has_passed(self, now_us: u64) -> bool {
        matches!(self, Self::At(at_us) if at_us <= now_us)
    }

    /// Returns the TTL to store. `of_request` is the TTL of the line, or else of the bucket.
    pub fn expiration(self, of_request: Option<Expiration>, now_us: u64) -> Result<Option<Expiration>, LineError> {
        let at_us = match self {
            Self::Unset => return Ok(of_request),
            Self::Never => return Ok(None),
            Self::At(at_us) => at_us,
        };

        let Ok(expiration) = Expiration::until(at_us, now_us) else {
            let allowed = format!("at most {} days from now", Ttl::SECONDS_MAX / SECONDS_PER_DAY);
            return Err(LineError::field("expires", &rfc3339(at_us), allowed));
        };
        Ok(Some(expiration))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(version: &str) -> Result<Content, LineError> {
        Version(Json::new(&Bytes::copy_from_slice(version.as_bytes()))).content(4)
    }

    #[test]
    fn each_form_of_a_value_has_a_type_and_the_same_limit() {
        let stored = |version| check(version).map(|content| (content.value, content.metadata.content_type)).unwrap();
        assert_eq!(stored(r#"{"value":null}"#), ("null".into(), "application/json".into()));
        assert_eq!(stored(r#"{"text":"1234","content_type":""}"#), ("1234".into(), "text/plain".into()));
        assert_eq!(stored(r#"{"base64":"/wAAAA==","content_type":"a/b"}"#), (vec![255, 0, 0, 0].into(), "a/b".into()));
        for long in [r#"{"value":12345}"#, r#"{"text":"12345"}"#, r#"{"base64":"/wAAAAA="}"#] {
            assert_eq!(check(long).unwrap_err(), LineError::ValueTooLarge(4), "{long}");
        }
    }

    #[test]
    fn base64_beside_a_value_counts_only_if_it_is_the_same_json() {
        let both = |value: &str, bytes: &str| {
            let version = format!(r#"{{"value":{value},"base64":"{}"}}"#, STANDARD.encode(bytes));
            Version(Json::new(&Bytes::from(version))).content(100).map(|content| content.value)
        };
        assert_eq!(both(r#"["\" a"]"#, "[ \"\\\" a\"\n]\n").unwrap(), "[ \"\\\" a\"\n]\n");
        assert_eq!(both(r#"["\"a"]"#, "[ \"\\\" a\"\n]\n").unwrap_err(), LineError::NoValue);
        assert_eq!(both("2", "1\n").unwrap_err(), LineError::NoValue);
    }

    #[test]
    fn a_version_has_what_the_headers_of_a_request_have() {
        let content = check(
            r#"{"text":"v","content_type":"a/é","content_encoding":"br","expires":"1970-01-01T00:00:01.000002Z",
            "meta":{"b":"2","a":{"base64":"Y2Fm6Q=="}}}"#,
        )
        .unwrap();
        let Metadata { content_type, content_encoding, user, .. } = &content.metadata;
        assert_eq!((&content_type[..], &content_encoding[..]), ("a/é".as_bytes(), &b"br"[..]));
        let user: Vec<_> = user.iter().map(|(name, value)| (&name[..], &value[..])).collect();
        assert_eq!(user, [(&b"a"[..], &b"caf\xe9"[..]), (b"b", b"2")]);
        assert_eq!(content.expiry, Expiry::At(1_000_002));
        assert_eq!(check(r#"{"value":null,"expires":null}"#).unwrap().expiry, Expiry::Never);
        assert_eq!(check(r#"{"value":null,"metadata":{}}"#).unwrap().expiry, Expiry::Unset);
    }

    #[test]
    fn what_no_header_can_have_is_refused_by_name() {
        for (field, name) in [
            (r#""content_type":"a\nb""#, "content_type"),
            (r#""content_encoding":"\u0000""#, "content_encoding"),
            (r#""meta":{"a b":"x"}"#, "meta"),
            (r#""meta":{"a":"\n"}"#, "meta"),
            (r#""meta":{"a":{"base64":"?"}}"#, "meta"),
            (r#""expires":"soon""#, "expires"),
            (r#""expires":"1969-12-31T23:59:59Z""#, "expires"),
        ] {
            let problem = check(&format!(r#"{{"text":"v",{field}}}"#)).unwrap_err();
            assert!(matches!(problem, LineError::Field { field, .. } if field == name), "{problem}");
        }
        let many: Vec<String> = (0..33).map(|i| format!(r#""m{i}":"x""#)).collect();
        let problem = check(&format!(r#"{{"text":"v","meta":{{{}}}}}"#, many.join(","))).unwrap_err();
        assert_eq!(problem, LineError::TooMuchMetadata);
    }

    #[test]
    fn a_fixed_time_counts_before_any_ttl() {
        let hour = Some(Expiration::from("1h".parse::<Ttl>().unwrap()));
        assert_eq!(Expiry::Unset.expiration(hour, 5).unwrap(), hour);
        assert_eq!(Expiry::Never.expiration(hour, 5).unwrap(), None);
        assert_eq!(Expiry::At(9).expiration(hour, 5).unwrap().map(|expiration| expiration.after(6)), Some(9));
        assert!(Expiry::At(5).has_passed(5) && !Expiry::At(6).has_passed(5) && !Expiry::Never.has_passed(u64::MAX));
        assert!(Expiry::At(u64::MAX / 2).expiration(hour, 5).is_err());
    }
}
