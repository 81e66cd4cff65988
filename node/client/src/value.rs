//! The values and versions that reads return and writes take.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use jiff::Timestamp;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Answer, Error, ErrorKind, Result};

/// A stored value with its metadata. Header values need not be UTF-8, so they are bytes too.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Value {
    /// The bytes, which the client never decodes.
    pub data: Bytes,

    /// The media type.
    pub content_type: Bytes,

    /// The `Content-Encoding`, such as `gzip`.
    pub content_encoding: Option<Bytes>,

    /// The `Rondo-Meta-…` headers. Their names are in lower case, and without that prefix.
    pub meta: BTreeMap<String, Bytes>,

    /// When the value expires. A write that has neither this nor a `ttl` gets the TTL of its bucket.
    pub expires: Option<Timestamp>,
}

impl Value {
    /// Creates a value with this media type.
    pub fn new(data: impl Into<Bytes>, content_type: impl Into<Bytes>) -> Self {
        Self {
            data: data.into(),
            content_type: content_type.into(),
            content_encoding: None,
            meta: BTreeMap::new(),
            expires: None,
        }
    }

    /// Adds an item of metadata. Its name is converted to lower case.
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
        let header_bytes = |name| answer.headers.get(name).map(|text| Bytes::copy_from_slice(text.as_bytes()));

        let mut value = Self::new(answer.body.clone(), header_bytes("Content-Type").unwrap_or_default());
        value.content_encoding = header_bytes("Content-Encoding");

        if let Some(time) = answer.header("Rondo-Expires") {
            value.expires = Some(time.parse().map_err(Error::not_rondo)?);
        }

        for header in answer.headers.keys() {
            let Some(name) = header.as_str().strip_prefix("rondo-meta-") else { continue };

            // Fields with the same name are one list (RFC 9110, section 5.3).
            let fields: Vec<_> = answer.headers.get_all(header).iter().map(|text| text.as_bytes()).collect();
            let list = fields.join(&b", "[..]);
            value.meta.insert(name.into(), list.into());
        }

        Ok(value)
    }
}

/// Anything that can be stored: text, bytes, [`Json`], or a whole [`Value`].
pub trait IntoValue {
    /// True if the type brings its own media type, metadata and expiry time. An update then keeps none of those of the
    /// old value.
    const IS_WHOLE: bool = false;

    /// Converts this into the value to store.
    fn into_value(self) -> Result<Value>;
}

/// Stores anything that serde can write, as `application/json`.
#[derive(Clone, Copy, Debug)]
pub struct Json<T>(pub T);

impl<T: Serialize> IntoValue for Json<T> {
    fn into_value(self) -> Result<Value> {
        let json = serde_json::to_vec(&self.0).map_err(Error::of_value)?;
        Ok(Value::new(json, "application/json"))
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

/// Implements [`IntoValue`] for each `$plain` type, which is converted to `$owned` and stored with this media type.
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

/// The version of a key that a call has seen. Pass it to the next call on that key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Version {
    /// The ETag, which identifies the key's current values. `None` if the key has no value.
    pub etag: Option<String>,

    /// The causal context. A write with it replaces only the values that were seen.
    pub context: Option<String>,
}

impl Version {
    /// Reads the version from a response for a key. A node always sends a context with that.
    pub(crate) fn of_answer(answer: &Answer) -> Result<Self> {
        let Some(context) = answer.header("Rondo-Context") else {
            return Err(Error::new(ErrorKind::NotRondo, "the response is not from Rondo"));
        };

        Ok(Self { etag: answer.etag().map(String::from), context: Some(context.into()) })
    }
}

/// The values of a key: none, one, or several after concurrent writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The version that the call has seen.
    pub version: Version,

    /// All values of the key.
    pub values: Vec<Value>,
}

impl Entry {
    /// Returns the only value, or `None` if the key has none. Fails with [`ErrorKind::Conflict`] if there are several.
    pub fn value(&self) -> Result<Option<&Value>> {
        match self.values.len() {
            0 | 1 => Ok(self.values.first()),
            count => Err(Error::new(ErrorKind::Conflict, format!("the key has {count} values; merge them into one"))),
        }
    }

    /// Like [`value`](Self::value), but returns the value as text.
    pub fn text(&self) -> Result<Option<&str>> {
        self.value()?.map(Value::text).transpose()
    }

    /// Like [`value`](Self::value), but reads the value as JSON.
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
