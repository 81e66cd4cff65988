//! What reads and writes take and return.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use jiff::Timestamp;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Answer, Error, ErrorKind, Result};

/// Stored bytes, and what is stored with them. The texts of headers need not be UTF-8, so they are bytes too.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Value {
    /// The bytes, which the client never decodes.
    pub data: Bytes,
    /// The media type.
    pub content_type: Bytes,
    /// The `Content-Encoding`, such as `gzip`.
    pub content_encoding: Option<Bytes>,
    /// The `Rondo-Meta-…` headers, by the rest of their names in lower case.
    pub meta: BTreeMap<String, Bytes>,
    /// When it expires. A write without this and without a `ttl` gets the TTL of its bucket.
    pub expires: Option<Timestamp>,
}

impl Value {
    /// Creates a value of a media type.
    pub fn new(data: impl Into<Bytes>, content_type: impl Into<Bytes>) -> Self {
        let (data, content_type) = (data.into(), content_type.into());
        Self { data, content_type, content_encoding: None, meta: BTreeMap::new(), expires: None }
    }

    /// Adds metadata.
    #[must_use]
    pub fn with_meta(mut self, name: &str, text: impl Into<Bytes>) -> Self {
        self.meta.insert(name.to_ascii_lowercase(), text.into());
        self
    }

    /// Returns the data as text. Fails unless it is UTF-8.
    pub fn text(&self) -> Result<&str> {
        std::str::from_utf8(&self.data).map_err(Error::of_value)
    }

    /// Reads the data as JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_slice(&self.data).map_err(Error::of_value)
    }

    pub(crate) fn of_answer(answer: &Answer) -> Result<Self> {
        let bytes = |name| answer.headers.get(name).map(|text| Bytes::copy_from_slice(text.as_bytes()));
        let mut value = Self::new(answer.body.clone(), bytes("Content-Type").unwrap_or_default());
        value.content_encoding = bytes("Content-Encoding");
        value.expires = answer.header("Rondo-Expires").map(str::parse).transpose().map_err(Error::not_rondo)?;
        for header in answer.headers.keys() {
            let Some(name) = header.as_str().strip_prefix("rondo-meta-") else { continue };
            // Fields with the same name are one list (RFC 9110, section 5.3).
            let fields: Vec<_> = answer.headers.get_all(header).iter().map(|text| text.as_bytes()).collect();
            value.meta.insert(name.into(), fields.join(&b", "[..]).into());
        }
        Ok(value)
    }
}

/// What can be stored: texts, bytes, [`Json`], or a whole [`Value`].
pub trait IntoValue {
    /// True if it has its own type, metadata and time of expiry, so that an update keeps none of them.
    const IS_WHOLE: bool = false;

    /// Makes the value.
    fn into_value(self) -> Result<Value>;
}

/// Stores anything that serde can write, as `application/json`.
#[derive(Clone, Copy, Debug)]
pub struct Json<T>(pub T);

impl<T: Serialize> IntoValue for Json<T> {
    fn into_value(self) -> Result<Value> {
        Ok(Value::new(serde_json::to_vec(&self.0).map_err(Error::of_value)?, "application/json"))
    }
}

impl IntoValue for serde_json::Value {
    fn into_value(self) -> Result<Value> {
        Json(self).into_value()
    }
}

impl IntoValue for Value {
    const IS_WHOLE: bool = true;

    fn into_value(self) -> Result<Value> {
        Ok(self)
    }
}

macro_rules! plain_values {
    ($content_type:expr, $owned:ty: $($plain:ty),+) => {$(
        impl IntoValue for $plain {
            fn into_value(self) -> Result<Value> {
                Ok(Value::new(<$owned>::from(self), $content_type))
            }
        }
    )+};
}

plain_values!("text/plain; charset=utf-8", String: &str, &String, String, Cow<'_, str>);
plain_values!(rondo_api::DEFAULT_TYPE, Vec<u8>: &[u8]);
plain_values!(rondo_api::DEFAULT_TYPE, Bytes: Vec<u8>, Bytes);

/// What a client has seen of a key. Pass it to the next call on that key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Version {
    /// The name of the key's values. `None` if it has none.
    pub etag: Option<String>,
    /// The causal context.
    pub context: Option<String>,
}

impl Version {
    /// Every response of a node for a key has a context.
    pub(crate) fn of_answer(answer: &Answer) -> Result<Self> {
        let missing = || Error::new(ErrorKind::NotRondo, "the response is not from Rondo");
        let context = answer.header("Rondo-Context").ok_or_else(missing)?;
        Ok(Self { etag: answer.etag().map(String::from), context: Some(context.into()) })
    }
}

/// The values of a key: none, one, or several after concurrent writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// What the read has seen.
    pub version: Version,
    /// All values.
    pub values: Vec<Value>,
}

impl Entry {
    /// The only value, or `None`. Fails with [`ErrorKind::Conflict`] if there are several.
    pub fn value(&self) -> Result<Option<&Value>> {
        match self.values.len() {
            0 | 1 => Ok(self.values.first()),
            count => Err(Error::new(ErrorKind::Conflict, format!("the key has {count} values; merge them into one"))),
        }
    }

    /// The only value as text.
    pub fn text(&self) -> Result<Option<&str>> {
        self.value()?.map(Value::text).transpose()
    }

    /// The only value as JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Result<Option<T>> {
        self.value()?.map(Value::json).transpose()
    }
}

impl AsRef<Version> for Version {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl AsRef<Version> for Entry {
    fn as_ref(&self) -> &Version {
        &self.version
    }
}
