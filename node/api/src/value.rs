//! Stored bytes within JSON.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;

use crate::push;

/// A value as the member `value`, `text` or `base64` of an object. It serializes as the content of that member.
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
    /// The form that is easiest to read. JSON loses the white space around it.
    pub fn readable(value: &'a [u8], content_type: &str) -> Self {
        match str::from_utf8(value) {
            Ok(text) if rondo_text::is_json(content_type) => {
                serde_json::from_str(text).map_or(Self::Text(text), Self::Json)
            }
            Ok(text) => Self::Text(text),
            Err(_) => Self::Base64(value),
        }
    }

    /// A form from which a line of a batch stores the same bytes, and which has at most about twice their size.
    pub fn exact(value: &'a [u8], content_type: &str) -> Self {
        let fits_a_line = value.trim_ascii().len() == value.len() && !value.contains(&b'\n') && !value.contains(&b'\r');
        let added_by_escape = |byte| match byte {
            b'"' | b'\\' | b'\x08' | b'\t' | b'\n' | b'\x0c' | b'\r' => 1,
            ..b' ' => 5,
            _ => 0,
        };
        match Self::readable(value, if fits_a_line { content_type } else { "" }) {
            Self::Text(text) if text.bytes().map(added_by_escape).sum::<usize>() > text.len() + 7 => {
                Self::Base64(value)
            }
            form => form,
        }
    }

    /// The name of the member.
    pub fn name(self) -> &'static str {
        match self {
            Self::Json(_) => "value",
            Self::Text(_) => "text",
            Self::Base64(_) => "base64",
        }
    }

    /// Appends the member without line ends, so that it can stand in NDJSON. JSON has them only between its tokens.
    pub fn push(self, out: &mut Vec<u8>) {
        let json = match self {
            Self::Json(json) => json,
            Self::Text(_) => return push(out, self.name(), &self),
            Self::Base64(bytes) => return push_base64(out, bytes),
        };
        out.extend_from_slice(b"\"value\":");
        json.get().split('\n').flat_map(|line| line.split('\r')).for_each(|part| out.extend(part.as_bytes()));
    }
}

/// Encodes in place. Base64 needs no escapes, so it need not be a string of its own first.
fn push_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(b"\"base64\":\"");

    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    STANDARD.encode_slice(bytes, &mut out[start..]).expect("invariant: three bytes become four");
    out.push(b'"');
}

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
        let encoded = |_| Self::Encoded { base64: STANDARD.encode(bytes) };
        str::from_utf8(bytes).map_or_else(encoded, |text| Self::Text(text.into()))
    }

    /// Returns the bytes that it stands for.
    pub fn decode(self) -> Result<Vec<u8>, base64::DecodeError> {
        match self {
            Self::Text(text) => Ok(text.into_owned().into()),
            Self::Encoded { base64 } => STANDARD.decode(base64),
        }
    }
}
