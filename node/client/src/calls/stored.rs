//! Parses the JSON in which nodes describe a key: a result in a batch or a transaction, a line of a dump, or an event
//! of a watch.

use std::collections::BTreeMap;

use bytes::Bytes;
use rondo_api::{ABSENT_ETAG, HeaderText};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::{Entry, Error, Problem, Result, Value, Version};

/// A key with its values, or one of its siblings. Nodes write this JSON field by field, so `rondo_api` has no type for
/// it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Stored {
    pub(crate) status: u16,
    pub(crate) key: Option<String>,
    pub(crate) error: Option<Problem>,
    pub(crate) etag: Option<String>,

    /// Whether this is the result of an earlier attempt of the same write.
    pub(crate) replayed: bool,

    /// Whether the write was rejected for good: no attempt of it was applied, and none will be.
    #[serde(rename = "final")]
    pub(crate) is_final: bool,

    context: Option<String>,
    siblings: Vec<Stored>,

    // The data of a value is in one of these three fields.
    #[serde(deserialize_with = "deserialize_keeping_null")]
    value: Option<Box<RawValue>>,
    text: Option<String>,
    base64: Option<String>,

    content_type: Option<HeaderText<'static>>,
    content_encoding: Option<HeaderText<'static>>,
    #[serde(alias = "metadata")]
    meta: BTreeMap<String, HeaderText<'static>>,
    expires: Option<String>,
}

/// Reads `null` as a stored JSON value like any other. By default, serde would read it as `None`.
fn deserialize_keeping_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Deserialize::deserialize(deserializer).map(Some)
}

impl Stored {
    pub(crate) fn into_entry(mut self) -> Result<Entry> {
        let etag = self.etag.take().filter(|etag| etag != ABSENT_ETAG);
        let version = Version { etag, context: self.context.take() };

        // Several values are listed in `siblings`, and a single one is in the fields of the key itself.
        let siblings = std::mem::take(&mut self.siblings);
        let mut values = Vec::new();
        for stored in siblings.into_iter().chain([self]) {
            if let Some(value) = stored.into_value()? {
                values.push(value);
            }
        }

        Ok(Entry { version, values })
    }

    /// Returns `None` if there is no data.
    fn into_value(self) -> Result<Option<Value>> {
        // Data is decoded like a header's value, which is also either text or Base64.
        let data = if let Some(base64) = self.base64 {
            HeaderText::Encoded { base64 }
        } else if let Some(json) = self.value {
            let text = String::from(Box::<str>::from(json));
            HeaderText::Text(text.into())
        } else if let Some(text) = self.text {
            HeaderText::Text(text.into())
        } else {
            return Ok(None);
        };

        let content_type = self.content_type.map(decode).transpose()?;
        let mut value = Value::new(decode(data)?, content_type.unwrap_or_default());
        value.content_encoding = self.content_encoding.map(decode).transpose()?;

        for (name, text) in self.meta {
            value.meta.insert(name, decode(text)?);
        }

        if let Some(time) = self.expires {
            value.expires = Some(time.parse().map_err(Error::not_rondo)?);
        }

        Ok(Some(value))
    }
}

fn decode(text: HeaderText<'_>) -> Result<Bytes> {
    text.decode().map(Bytes::from).map_err(Error::not_rondo)
}
