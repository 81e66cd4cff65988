//! Reads the values in an event, or in the result of a batch's line.

use std::collections::BTreeMap;

use bytes::Bytes;
use rondo_api::{ABSENT_ETAG, HeaderText};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::{Entry, Error, Problem, Result, Value, Version};

/// A key with its versions, or one of them. Nodes write these member by member, so they have no type for it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Stored {
    pub(crate) status: u16,
    pub(crate) key: Option<String>,
    pub(crate) error: Option<Problem>,
    pub(crate) etag: Option<String>,
    pub(crate) replayed: bool,
    #[serde(rename = "final")]
    pub(crate) is_final: bool,
    context: Option<String>,
    siblings: Vec<Stored>,
    #[serde(deserialize_with = "also_null")]
    value: Option<Box<RawValue>>,
    text: Option<String>,
    base64: Option<String>,
    content_type: Option<HeaderText<'static>>,
    content_encoding: Option<HeaderText<'static>>,
    #[serde(alias = "metadata")]
    meta: BTreeMap<String, HeaderText<'static>>,
    expires: Option<String>,
}

/// `null` is a value like any other.
fn also_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Deserialize::deserialize(deserializer).map(Some)
}

impl Stored {
    pub(crate) fn entry(mut self) -> Result<Entry> {
        let etag = self.etag.take().filter(|etag| etag != ABSENT_ETAG);
        let version = Version { etag, context: self.context.take() };
        let versions = std::mem::take(&mut self.siblings).into_iter().chain([self]);
        let values = versions.filter_map(|version| version.value().transpose()).collect::<Result<_>>()?;
        Ok(Entry { version, values })
    }

    fn value(self) -> Result<Option<Value>> {
        let text = self.value.map(|json| String::from(Box::<str>::from(json))).or(self.text);
        let data =
            self.base64.map(|base64| HeaderText::Encoded { base64 }).or(text.map(|text| HeaderText::Text(text.into())));
        let Some(data) = data else { return Ok(None) };
        let content_type = self.content_type.map(bytes).transpose()?;
        let mut value = Value::new(bytes(data)?, content_type.unwrap_or_default());
        value.content_encoding = self.content_encoding.map(bytes).transpose()?;
        value.meta = self.meta.into_iter().map(|(name, text)| Ok((name, bytes(text)?))).collect::<Result<_>>()?;
        value.expires = self.expires.map(|time| time.parse()).transpose().map_err(Error::not_rondo)?;
        Ok(Some(value))
    }
}

fn bytes(text: HeaderText<'_>) -> Result<Bytes> {
    text.decode().map(Bytes::from).map_err(Error::not_rondo)
}
