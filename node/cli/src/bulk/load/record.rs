//! What the readers of all formats produce, and its check with the rules of the nodes.

use bytes::Bytes;
use jiff::Timestamp;
use rondo_api::{ValueForm, rfc3339};
use rondo_lines::batch::{CheckedValue, check_put};
use rondo_storage::Key;

use super::arguments::{Format, ReadOptions};
use crate::bulk::input::fields::{Fields, object, quoted};
use crate::bulk::ttl::NewTtl;

/// The bucket of records that name none.
pub(crate) const DEFAULT_BUCKET: &str = "default";
/// Longest text of a record, which can have several values: the limit of a batch.
pub(super) const RECORD_BYTES_MAX: usize = 64 << 20;
/// How the error for an empty key begins, here and in the nodes.
pub(super) const EMPTY_KEY: &str = "the key is empty";
pub(super) const NOT_UTF8: &str = "not UTF-8; save the file as UTF-8 or UTF-16";

/// The line on which a record begins, and the record or what is wrong with it.
pub(super) type Found = (u64, Result<Entry, String>);

/// What a reader has taken its file for.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reading {
    pub(super) format: Format,
    /// Assumptions that the user should check.
    pub(super) notes: Vec<String>,
}

/// A record that is not checked yet.
pub(super) struct Entry {
    pub(super) bucket: Option<String>,
    pub(super) key: String,
    /// What is stored: fields of a line of a batch, each with its JSON text.
    pub(super) content: Vec<(&'static str, String)>,
}

/// A record that is ready to be sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    /// Line number, counted from 1.
    pub(crate) line: u64,
    /// The bucket of an operation.
    pub(crate) bucket: Option<String>,
    pub(crate) key: String,
    /// The value's JSON text, exactly as in the file, or the operation.
    pub(crate) value: Bytes,
    /// Size of the value, or of all versions, in bytes.
    pub(crate) bytes: u64,
    pub(crate) kind: RecordKind,
    /// Whether all its values have expired, by the clock of this machine.
    pub(crate) has_expired: bool,
}

/// How a record is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordKind {
    /// With a PUT of its value.
    Value,
    /// As a line of a batch.
    Operation,
}

impl Entry {
    pub(super) fn json(key: String, value: String) -> Self {
        Self { bucket: None, key, content: vec![("value", value)] }
    }

    /// The value is a text if it is UTF-8 without other control characters than white space.
    pub(super) fn bytes(key: String, value: &[u8]) -> Self {
        let is_binary = value.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
        let form = if is_binary { ValueForm::Base64(value) } else { ValueForm::readable(value, "") };
        Self { bucket: None, key, content: vec![(form.name(), serde_json::json!(form).to_string())] }
    }

    pub(super) fn check(self, line: u64, options: &ReadOptions) -> Result<Record, String> {
        let Self { bucket: named, key, mut content } = self;
        let bucket = options.bucket.as_deref().or(named.as_deref()).unwrap_or(DEFAULT_BUCKET);
        Key::new(bucket, &key).map_err(|error| error.to_string())?;
        if let Some(ttl) = options.ttl {
            replace_expiry(&mut content, ttl)?;
        }
        let (kind, bucket, values, value) = match (&mut content[..], &named) {
            ([("value", json)], None) => {
                let value = CheckedValue { bytes: json.len() as u64, has_expired: false };
                (RecordKind::Value, None, vec![value], std::mem::take(json))
            }
            _ => {
                let names = [("op", "put"), ("bucket", bucket), ("key", &key)].map(|(name, text)| (name, quoted(text)));
                // In valid JSON, a line end is white space. In a batch, it would end the operation.
                let operation = object(names.into_iter().chain(content)).replace('\n', " ");
                let now_us = Timestamp::now().as_microsecond().try_into().unwrap_or_default();
                let values = check_put(operation.as_bytes(), now_us).map_err(|error| error.to_string())?;
                (RecordKind::Operation, Some(bucket.into()), values, operation)
            }
        };
        let max = options.value_bytes_max;
        let sizes = values.iter().map(|value| value.bytes);
        if let Some(size) = sizes.clone().find(|size| *size > max) {
            return Err(format!("the value is {size} bytes: the limit is {max} (--value-bytes-max)"));
        }
        let has_expired = !values.is_empty() && values.iter().all(|value| value.has_expired);
        Ok(Record { line, bucket, key, value: value.into(), bytes: sizes.sum(), kind, has_expired })
    }
}

/// Gives a value, or each of its siblings, the expiry of this TTL.
fn replace_expiry(content: &mut Vec<(&'static str, String)>, ttl: NewTtl) -> Result<(), String> {
    let expires = serde_json::json!(Some(ttl.expires_us()).filter(|at_us| *at_us != 0).map(rfc3339)).to_string();
    let Some((_, siblings)) = content.iter_mut().find(|(name, _)| *name == "siblings") else {
        content.retain(|(name, _)| *name != "expires");
        content.push(("expires", expires));
        return Ok(());
    };
    let mut versions = Vec::new();
    for (_, version) in Fields::parts(siblings)?.0 {
        let fields = Fields::parse(version.get())?;
        let kept =
            fields.0.iter().filter(|(name, _)| name != "expires").map(|(name, it)| (&name[..], it.get().to_owned()));
        versions.push(object(kept.chain([("expires", expires.clone())])));
    }
    *siblings = format!("[{}]", versions.join(","));
    Ok(())
}
