//! Parses a *line*: one operation of a batch or a transaction, such as `{"op":"get","bucket":"fruit","key":"apple"}`.
//!
//! Nodes and `rondo load` both use this code, so it has only the rules that need no node. A line is parsed in stages,
//! so that a node can check the access token before it spends memory on values:
//!
//! 1. [`Line::parse`] reads `op`, `bucket` and `key`, and refuses unknown fields.
//! 2. [`Line::options`] reads the fields that stand for a plain request's headers (`options.rs`).
//! 3. [`Line::operation`] checks that the fields fit the `op`, and builds the value (`operation.rs`, `version.rs`).

mod fields;
mod operation;
mod options;
mod version;

use bytes::Bytes;
use rondo_api::json::{Json, JsonError};
use rondo_api::metadata::{META_BYTES_MAX, META_FIELDS_MAX};
use rondo_storage::Key;
use rondo_storage::key::KeyError;
use rondo_text::is_word;

use fields::Fields;
pub use operation::{Addition, Operation};
pub use options::Options;
pub use version::{Content, Expiry, Version};

/// Maximum number of `siblings` in a line. No bucket allows more.
pub const SIBLINGS_MAX: usize = 1_000;

/// The fields that a line can have besides `version::FIELDS`, which describe a value and its metadata.
const FIELDS: &[&str] = &[
    "op",
    "bucket",
    "key",
    "siblings",
    "context",
    "ttl",
    "if_match",
    "if_none_match",
    "if_fields",
    "r",
    "w",
    "field",
    "add",
    "min",
    "max",
    "json_patch",
    "keep_ttl",
];

/// The fields of the line that ends a dump or a listing.
const END_FIELDS: &[&str] = &["end", "count", "next", "exact"];

/// An error quotes at most this many characters of a value.
const QUOTED_CHARS_MAX: usize = 100;

/// Why a line is refused. Nothing of it was carried out.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum LineError {
    #[error("invalid operation: {0}")]
    Malformed(String),

    #[error("{field}: {value:?} is not allowed; allowed: {allowed}")]
    Field { field: &'static str, value: String, allowed: String },

    #[error(transparent)]
    Name(#[from] KeyError),

    #[error("a put needs one of value, text, base64")]
    NoValue,

    #[error("the value exceeds the limit of {0} bytes")]
    ValueTooLarge(usize),

    #[error("meta has more than {META_FIELDS_MAX} entries, or more than {META_BYTES_MAX} bytes of names and values")]
    TooMuchMetadata,
}

impl LineError {
    /// The error for a field whose value is not allowed.
    fn field(field: &'static str, value: &str, allowed: impl Into<String>) -> Self {
        let value = value.chars().take(QUOTED_CHARS_MAX).collect();
        Self::Field { field, value, allowed: allowed.into() }
    }

    /// The error for a field whose JSON exceeds a limit, or cannot be read as the expected type.
    fn unreadable(field: &'static str, json: &Json, error: &JsonError) -> Self {
        match error {
            JsonError::Limit(count, unit) => Self::field(field, &json.shown(), format!("up to {count} {unit}")),
            _ => Self::Malformed(format!("{field}: {error}")),
        }
    }
}

/// An operation on one key.
#[derive(Debug)]
pub struct Line {
    /// The bucket as it was sent.
    pub bucket: String,

    /// The key as it was sent.
    pub key: String,

    op: String,
    fields: Fields,
}

impl Line {
    /// Parses a line. Returns `None` for the line that ends a dump or a listing, which has no effect.
    pub fn parse(text: &Bytes) -> Result<Option<Self>, LineError> {
        let fields = Fields::read(&Json::new(text))?;

        let is_end = fields.get("end").is_some_and(|end| end.raw() == b"true");
        if is_end {
            fields.check_names(&[END_FIELDS])?;
            return Ok(None);
        }

        fields.check_names(&[FIELDS, version::FIELDS])?;
        let op = fields.required_text("op")?;
        let bucket = fields.required_text("bucket")?;
        let key = read_key(&fields)?;
        Ok(Some(Self { bucket, key, op, fields }))
    }

    /// Whether the line has this `op`, ignoring case and surrounding white space.
    pub fn has_op(&self, op: &str) -> bool {
        is_word(&self.op, op)
    }

    /// Whether the line is a `get`.
    pub fn is_read(&self) -> bool {
        self.has_op("get")
    }

    /// Whether the line is a write whose result reveals something of the stored value, such as the sum of an `add`.
    pub fn reads_as_it_writes(&self) -> bool {
        self.has_op("add") || self.has_op("patch")
    }

    /// Whether the line puts one value, regardless of what the key has.
    pub fn is_blind_put(&self) -> bool {
        const NOT_BLIND: [&str; 5] = ["siblings", "context", "if_match", "if_none_match", "if_fields"];
        self.has_op("put") && NOT_BLIND.iter().all(|name| self.fields.get(name).is_none())
    }

    /// Whether the line only tests a condition. Only a transaction accepts such a line.
    pub fn is_check(&self) -> bool {
        self.has_op("check")
    }

    /// Whether this field was sent as `null` or as an empty string.
    pub fn has_blank(&self, field: &str) -> bool {
        self.fields.is_blank(field)
    }
}

/// Reads the field `key`.
fn read_key(fields: &Fields) -> Result<String, LineError> {
    const QUOTES_BYTES: usize = 2;

    let key = fields.required_text("key");
    // `Field` here means that the key exceeds the size limit for text fields. Report it like any other overlong key.
    if matches!(key, Err(LineError::Field { .. }))
        && let Some(json) = fields.get("key")
    {
        return Err(KeyError::TooLong(json.raw().len() - QUOTES_BYTES).into());
    }
    key
}

/// A value that [`check_put`] has accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckedValue {
    /// The size of the value.
    pub bytes: u64,

    /// Whether the value has expired, so that a node would not store it.
    pub has_expired: bool,
}

/// Checks a `put` line as far as that is possible without a node, and describes each of its values.
pub fn check_put(line: &[u8], now_us: u64) -> Result<Vec<CheckedValue>, LineError> {
    // Only a node knows the limit for values.
    const NO_LIMIT: usize = usize::MAX;

    let Some(line) = Line::parse(&Bytes::copy_from_slice(line))? else { return Ok(Vec::new()) };
    Key::new(&line.bucket, &line.key)?;
    line.options()?;

    match line.operation(NO_LIMIT)? {
        Operation::Put(content) => Ok(vec![check_value(&content, now_us)?]),
        // A put with `siblings` has several values.
        Operation::Replace(versions) => {
            versions.iter().map(|version| check_value(&version.content(NO_LIMIT)?, now_us)).collect()
        }
        _ => Err(LineError::field("op", &line.op, "put")),
    }
}

fn check_value(content: &Content, now_us: u64) -> Result<CheckedValue, LineError> {
    let has_expired = content.expiry.has_passed(now_us);
    if !has_expired {
        // This refuses a time that lies too far in the future.
        content.expiry.expiration(None, now_us)?;
    }

    Ok(CheckedValue { bytes: content.value.len() as u64, has_expired })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_put_is_blind_unless_it_depends_on_what_the_key_has() {
        for (fields, expected) in [
            (r#""op":"put","text":"x","w":3,"ttl":60"#, true),
            (r#""op":"delete""#, false),
            (r#""op":"get""#, false),
            (r#""op":"patch","value":{}"#, false),
            (r#""op":"put","siblings":[{"text":"x"}]"#, false),
            (r#""op":"put","text":"x","context":"c""#, false),
            (r#""op":"put","text":"x","if_none_match":"*""#, false),
            (r#""op":"put","text":"x","if_match":"*""#, false),
        ] {
            let line = Line::parse(&format!(r#"{{"bucket":"b","key":"k",{fields}}}"#).into()).unwrap().unwrap();
            assert_eq!(line.is_blind_put(), expected, "{fields}");
        }
    }

    fn parse(line: &str) -> Result<Option<Line>, LineError> {
        Line::parse(&Bytes::copy_from_slice(line.as_bytes()))
    }

    #[test]
    fn a_line_has_the_options_of_a_request() {
        let line = r#"{"op":"PUT","bucket":"b","key":"a/é","value":{"x": 1.10},"r":1.0,"w":"all","ttl":"1h",
            "context":"C","if_match":"a-1"}"#;
        let line = parse(line).unwrap().unwrap();
        let Ok(Operation::Put(content)) = line.operation(11) else { panic!("not a put") };
        assert_eq!((&*line.bucket, &*line.key, &content.value[..]), ("b", "a/é", &br#"{"x": 1.10}"#[..]));
        let [r, w, ttl, context, if_match] = ["1", "all", "1h", "C", "\"a-1\""].map(|text| Some(text.to_owned()));
        assert_eq!(line.options(), Ok(Options { r, w, ttl, context, if_match, ..Options::default() }));
        let blank = parse(r#"{"op":"get","bucket":"b","key":"k","r":null,"context":""}"#).unwrap().unwrap();
        assert_eq!(blank.options(), Ok(Options::default()));
    }

    #[test]
    fn each_etag_of_a_list_gets_its_quotes() {
        for (sent, header) in [("a-1, b-2,", r#""a-1","b-2","#), (r#""a-1","#, r#""a-1","#), ("*", "*"), ("", "")] {
            assert_eq!(options::quote_etags(sent.into()), header);
        }
    }

    #[test]
    fn the_end_of_a_dump_is_a_line_without_effect() {
        for end in [r#"{"end":true,"count":7}"#, r#"{"end":true,"count":7,"next":"x","exact":false}"#] {
            assert!(parse(end).unwrap().is_none(), "{end}");
        }
        for other in [r#"{"end":false}"#, r#"{"error":{}}"#, "{}", r#"{"end":true,"key":"k"}"#] {
            assert!(parse(other).is_err(), "{other}");
        }
        assert!(parse(r#"{"op":"put","bucket":"end","key":"end","text":"end"}"#).unwrap().is_some());
    }

    #[test]
    fn a_check_reads_every_version() {
        let check =
            |fields: &str| check_put(format!(r#"{{"op":"put","bucket":"b","key":"k",{fields}}}"#).as_bytes(), 5);
        let values = [(2, false), (1, true)].map(|(bytes, has_expired)| CheckedValue { bytes, has_expired });
        let siblings = r#""siblings":[{"text":"é"},{"base64":"/w==","expires":"1970-01-01T00:00:00.000001Z"}]"#;
        assert_eq!(check(siblings), Ok(values.into()));
        assert_eq!(check(r#""siblings":[{"text":""},{}]"#), Err(LineError::NoValue));
        assert!(check(r#""text":"","expires":"2999-01-01T00:00:00Z""#).is_err());
        let twice = check(r#""text":"","meta":{},"metadata":{}"#);
        assert_eq!(twice, Err(LineError::Malformed("duplicate field `meta`".into())));
    }
}
