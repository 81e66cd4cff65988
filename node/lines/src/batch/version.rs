//! A version in a line of a batch: its value, and what is stored with it. A dump has the same fields.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderName, HeaderValue};
use jiff::Timestamp;
use rondo_storage::store::{Expiration, Ttl};
use rondo_storage::versions::Metadata;

use super::LineError;
use super::fields::Fields;
use rondo_api::json::{Json, JsonError};
use rondo_api::metadata::{META_BYTES_MAX, META_FIELDS_MAX, TYPE_BYTES_MAX, is_form};
use rondo_api::{DEFAULT_TYPE, rfc3339};

pub(super) const FIELDS: &[&str] = &["value", "text", "base64", "content_type", "content_encoding", "meta", "expires"];

/// One of `siblings`, as it was sent. Built versions can take ten times their text, so a reader keeps one at a time.
#[derive(Debug)]
pub struct Version(pub(super) Json);

/// A checked version.
#[derive(Clone, Debug)]
pub struct Content {
    /// The bytes to store.
    pub value: Bytes,
    /// What a plain request has in its headers.
    pub metadata: Metadata,
    /// The field `expires`.
    pub expiry: Expiry,
}

/// When a version expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The line does not say it. Its `ttl` counts, or that of the bucket.
    Unset,
    /// Not even the bucket's `ttl` counts.
    Never,
    /// µs since 1970.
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
        let raw = |json: &Json| (json.raw().len() <= bytes_max).then(|| json.to_bytes());
        let (value, default_type) = match ["value", "text", "base64"].map(|name| fields.get(name)) {
            [Some(json), None, None] => (raw(json), "application/json"),
            [None, Some(json), None] => (text("text", json, bytes_max)?, "text/plain"),
            [None, None, Some(json)] => (decoded("base64", json, bytes_max)?, DEFAULT_TYPE),
            // The event of a watch has both. A `value` that was edited since must not give way to the earlier bytes.
            [Some(json), None, Some(exact)] => match decoded("base64", exact, bytes_max)? {
                Some(bytes) if !tokens(&bytes).eq(tokens(&json.to_bytes())) => return Err(LineError::NoValue),
                bytes => (bytes, "application/json"),
            },
            _ => return Err(LineError::NoValue),
        };
        let (metadata, expiry) = (metadata(fields, default_type)?, Expiry::read(fields)?);
        Ok(Self { value: value.ok_or(LineError::ValueTooLarge(bytes_max))?, metadata, expiry })
    }
}

/// The bytes of JSON without the white space between its tokens.
fn tokens(json: &[u8]) -> impl Iterator<Item = u8> {
    let (mut is_in_text, mut is_escaped) = (false, false);
    json.iter().copied().filter(move |&byte| {
        is_in_text ^= byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_in_text || !byte.is_ascii_whitespace()
    })
}

fn metadata(fields: &Fields, default_type: &'static str) -> Result<Metadata, LineError> {
    let read = |name| {
        let Some(json) = fields.get(name) else { return Ok(Bytes::new()) };
        header(name, json, TYPE_BYTES_MAX)?.ok_or_else(|| LineError::field(name, &json.shown(), "up to 1,024 bytes"))
    };
    let content_type = match read("content_type")? {
        sent if sent.is_empty() => Bytes::from(default_type),
        sent if is_form(&sent) => Bytes::new(),
        sent => sent,
    };
    let user = fields.get("meta").map(user_metadata).transpose()?.unwrap_or_default().into();
    Ok(Metadata { content_type, content_encoding: read("content_encoding")?, user, ..Metadata::default() })
}

/// The entries of `meta`, with names in lower case, and sorted. The last one of a repeated name counts.
fn user_metadata(meta: &Json) -> Result<Vec<(Bytes, Bytes)>, LineError> {
    let entries = meta.fields_within(META_FIELDS_MAX, META_BYTES_MAX).map_err(|error| match error {
        JsonError::Limit(..) => LineError::TooMuchMetadata,
        error => LineError::unread("meta", meta, &error),
    })?;
    let (mut user, mut bytes_left) = (Vec::new(), META_BYTES_MAX);
    for (name, json) in BTreeMap::from_iter(entries) {
        if HeaderName::from_bytes(name.as_bytes()).is_err() {
            return Err(LineError::field("meta", &name, "names of letters, digits, - and _"));
        }
        let value = header("meta", &json, bytes_left)?.ok_or(LineError::TooMuchMetadata)?;
        bytes_left = bytes_left.checked_sub(name.len() + value.len()).ok_or(LineError::TooMuchMetadata)?;
        user.push((Bytes::from(name.to_ascii_lowercase()), value));
    }
    user.sort();
    Ok(user)
}

/// Reads the value of a header: a string, or `{"base64":…}` if it is not UTF-8. `None` if it is too long.
fn header(field: &'static str, json: &Json, bytes_max: usize) -> Result<Option<Bytes>, LineError> {
    let value = match json.fields().unwrap_or_default().iter().find(|(name, _)| name == "base64") {
        Some((_, encoded)) => decoded(field, encoded, bytes_max)?,
        None => text(field, json, bytes_max)?,
    };
    match value {
        Some(value) if HeaderValue::from_bytes(&value).is_err() => {
            Err(LineError::field(field, &String::from_utf8_lossy(&value), "a string without control characters"))
        }
        value => Ok(value),
    }
}

/// Reads a string. `None` if it is too long.
fn text(field: &'static str, json: &Json, bytes_max: usize) -> Result<Option<Bytes>, LineError> {
    match json.text_bytes(bytes_max) {
        Ok(text) => Ok(Some(text)),
        Err(JsonError::Limit(..)) => Ok(None),
        Err(error) => Err(LineError::unread(field, json, &error)),
    }
}

/// Reads a string of base64. `None` if it stands for too many bytes.
fn decoded(field: &'static str, json: &Json, bytes_max: usize) -> Result<Option<Bytes>, LineError> {
    let encoded_max = base64::encoded_len(bytes_max, true).unwrap_or(usize::MAX);
    let Some(encoded) = text(field, json, encoded_max)? else { return Ok(None) };
    let refused = |_| LineError::field(field, &json.shown(), "base64 with padding (RFC 4648, section 4)");
    let bytes = STANDARD.decode(encoded).map_err(refused)?;
    Ok((bytes.len() <= bytes_max).then(|| bytes.into()))
}

impl Expiry {
    fn read(fields: &Fields) -> Result<Self, LineError> {
        if fields.get("expires").is_some_and(Json::is_null) {
            return Ok(Self::Never);
        }
        let Some(text) = fields.text("expires")? else { return Ok(Self::Unset) };
        let time = text.parse::<Timestamp>().ok().and_then(|time| u64::try_from(time.as_microsecond()).ok());
        let refused = || LineError::field("expires", &text, "a time such as 2031-01-31T12:00:00.000001Z, or null");
        time.map(Self::At).ok_or_else(refused)
    }

    /// Whether the version has expired already.
    pub fn has_passed(self, now_us: u64) -> bool {
        matches!(self, Self::At(at) if at <= now_us)
    }

    /// The TTL to store. `of_request` is that of the line or the bucket.
    pub fn expiration(self, of_request: Option<Expiration>, now_us: u64) -> Result<Option<Expiration>, LineError> {
        match self {
            Self::Unset => Ok(of_request),
            Self::Never => Ok(None),
            Self::At(at) => {
                let allowed = || format!("at most {} days from now", Ttl::SECONDS_MAX / 86_400);
                let refused = |_| LineError::field("expires", &rfc3339(at), allowed());
                Expiration::until(at, now_us).map(Some).map_err(refused)
            }
        }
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
