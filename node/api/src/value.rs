//! Writes stored values and header values, which can be any bytes, into JSON.
//!
//! A value appears in one of three fields: `value` if it is JSON, `text` if it is other UTF-8, and `base64` otherwise.
//! [`ValueForm`] chooses the field.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;

use crate::push;

/// [`ValueForm::exact`] lets escapes double the size of a text, and add this many bytes beyond that.
const ESCAPE_SLACK_BYTES: usize = 7;

/// A value as the field `value`, `text` or `base64` of a JSON object. It serializes as the content of that field.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(untagged)]
pub enum ValueForm<'a> {
    /// JSON as it was written. Parsing it would change numbers that do not fit a double.
    Json(&'a RawValue),

    /// Other UTF-8.
    Text(&'a str),

    /// Any bytes.
    Base64(#[serde(serialize_with = "encode")] &'a [u8]),
}

impl<'a> ValueForm<'a> {
    /// Chooses the form that is easiest to read. JSON loses the white space around it.
    pub fn readable(value: &'a [u8], content_type: &str) -> Self {
        let Ok(text) = str::from_utf8(value) else { return Self::Base64(value) };

        if rondo_text::is_json(content_type)
            && let Ok(json) = serde_json::from_str(text)
        {
            return Self::Json(json);
        }
        Self::Text(text)
    }

    /// Chooses a form that preserves every byte, so that a batch that contains it stores the same value again. The form
    /// has at most about twice the size of the value.
    pub fn exact(value: &'a [u8], content_type: &str) -> Self {
        // The JSON form loses surrounding white space and line ends. For a value that has them, an empty content type
        // keeps `readable` from choosing that form.
        let is_trimmed = value.trim_ascii().len() == value.len();
        let fits_a_line = is_trimmed && !value.contains(&b'\n') && !value.contains(&b'\r');
        let content_type = if fits_a_line { content_type } else { "" };
        let form = Self::readable(value, content_type);

        // A text that is full of control characters would grow up to sixfold.
        if let Self::Text(text) = form {
            let added_bytes: usize = text.bytes().map(bytes_added_by_escape).sum();
            if added_bytes > text.len() + ESCAPE_SLACK_BYTES {
                return Self::Base64(value);
            }
        }
        form
    }

    /// The name of the JSON field.
    pub fn name(self) -> &'static str {
        match self {
            Self::Json(_) => "value",
            Self::Text(_) => "text",
            Self::Base64(_) => "base64",
        }
    }

    /// Appends the field's name and content. The result has no line ends, so it can be part of a line of NDJSON.
    pub fn push(self, out: &mut Vec<u8>) {
        match self {
            Self::Json(json) => push_json(out, json),
            Self::Text(_) => push(out, self.name(), &self),
            Self::Base64(bytes) => push_base64(out, bytes),
        }
    }
}

/// By how many bytes a JSON string grows when this byte is escaped.
fn bytes_added_by_escape(byte: u8) -> usize {
    match byte {
        // These have an escape of two characters, such as `\n`.
        b'"' | b'\\' | b'\x08' | b'\t' | b'\n' | b'\x0c' | b'\r' => 1,
        // The other control characters take six, such as `\u0000`.
        ..b' ' => 5,
        _ => 0,
    }
}

/// Appends the field `value` without its line ends. That keeps its meaning, because valid JSON has line ends only
/// between its tokens.
fn push_json(out: &mut Vec<u8>, json: &RawValue) {
    out.extend_from_slice(b"\"value\":");

    for line in json.get().split('\n') {
        for part in line.split('\r') {
            out.extend(part.as_bytes());
        }
    }
}

/// Appends the field `base64`. Base64 needs no escapes, so it is encoded directly into `out`, with no temporary string.
fn push_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(b"\"base64\":\"");

    let start = out.len();
    let encoded_bytes = bytes.len().div_ceil(3) * 4;
    out.resize(start + encoded_bytes, 0);
    STANDARD.encode_slice(bytes, &mut out[start..]).expect("invariant: three bytes become four");

    out.push(b'"');
}

/// Serializes bytes as a string in Base64.
fn encode<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(bytes))
}

/// The value of a header: a text, or `{"base64":…}` if it is not UTF-8.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
#[allow(missing_docs, reason = "the type describes its variants")]
pub enum HeaderText<'a> {
    Text(Cow<'a, str>),
    Encoded { base64: String },
}

impl<'a> HeaderText<'a> {
    /// Encodes the bytes only if they are not UTF-8.
    pub fn new(bytes: &'a [u8]) -> Self {
        match str::from_utf8(bytes) {
            Ok(text) => Self::Text(text.into()),
            Err(_) => Self::Encoded { base64: STANDARD.encode(bytes) },
        }
    }

    /// Returns the bytes of the header value.
    pub fn decode(self) -> Result<Vec<u8>, base64::DecodeError> {
        match self {
            Self::Text(text) => Ok(text.into_owned().into()),
            Self::Encoded { base64 } => STANDARD.decode(base64),
        }
    }
}
