//! Defines the records that `rondo load` reads from files of any format, and checks them by the nodes' rules.
//!
//! A reader returns a [`RawRecord`]. Its check turns it into a [`Record`], which is ready to be sent.

use bytes::Bytes;
use jiff::Timestamp;
use rondo_api::{ValueForm, rfc3339};
use rondo_lines::batch::{CheckedValue, check_put};
use rondo_storage::Key;

use super::arguments::{Format, ReadOptions};
use crate::bulk::input::fields::{Fields, json_object, json_string};
use crate::bulk::ttl::NewTtl;

/// The bucket of records that name none.
pub(crate) const DEFAULT_BUCKET: &str = "default";

/// The size limit of a record's text. It is the limit of a batch, not of a value, because a record can have siblings.
pub(super) const RECORD_BYTES_MAX: usize = 64 << 20;

/// The start of the error message for an empty key, both in the loader and in the nodes.
pub(super) const EMPTY_KEY: &str = "the key is empty";

pub(super) const NOT_UTF8: &str = "not UTF-8; save the file as UTF-8 or UTF-16";

/// The result of parsing one record.
pub(super) struct ParsedLine {
    /// The line on which the record begins, counted from 1.
    pub(super) line: u64,

    /// The record, or what is wrong with it.
    pub(super) record: Result<RawRecord, String>,
}

/// How a reader has interpreted its file.
#[derive(Clone, Debug, Default)]
pub(crate) struct Interpretation {
    pub(super) format: Format,

    /// Assumptions that the user should check.
    pub(super) notes: Vec<String>,
}

/// A record that has been parsed, but not checked.
pub(super) struct RawRecord {
    /// The bucket, if the record itself names one.
    pub(super) bucket: Option<String>,

    pub(super) key: String,

    /// What to store, as fields of a batch's `put` operation (`value`, `text`, `expires` …), each with its JSON text.
    pub(super) content: Vec<(&'static str, String)>,
}

/// A record that is ready to be sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    /// The line on which the record begins, counted from 1.
    pub(crate) line: u64,

    /// The bucket, if the record is a [`RecordKind::Operation`].
    pub(crate) bucket: Option<String>,

    pub(crate) key: String,

    /// The JSON text of the value or of the operation, depending on `kind`.
    pub(crate) value: Bytes,

    /// The size of the value, or of all siblings together, in bytes.
    pub(crate) bytes: u64,

    pub(crate) kind: RecordKind,

    /// Whether all of the record's values have expired, by the clock of this machine.
    pub(crate) has_expired: bool,
}

/// What [`Record::value`] contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordKind {
    /// A JSON value, exactly as it is in the file. The record has no bucket, metadata or expiry of its own.
    Value,

    /// A complete `put` operation, as one line of a batch.
    Operation,
}

impl RawRecord {
    /// Makes a record with a JSON value.
    pub(super) fn json(key: String, value: String) -> Self {
        Self { bucket: None, key, content: vec![("value", value)] }
    }

    /// Makes a record from bytes. They are stored as text if they are UTF-8, and their only control characters are
    /// white space.
    pub(super) fn bytes(key: String, value: &[u8]) -> Self {
        let is_binary = value.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
        // The form picks the field of the put, `text` or `base64`. `readable` falls back to base64 for invalid UTF-8.
        let form = if is_binary { ValueForm::Base64(value) } else { ValueForm::readable(value, "") };

        Self { bucket: None, key, content: vec![(form.name(), serde_json::json!(form).to_string())] }
    }

    /// Applies `--bucket` and `--ttl`, and checks the record as far as that is possible without a node.
    pub(super) fn check(self, line: u64, options: &ReadOptions) -> Result<Record, String> {
        let Self { bucket: own_bucket, key, mut content } = self;

        let bucket = options.bucket.as_deref().or(own_bucket.as_deref()).unwrap_or(DEFAULT_BUCKET);
        Key::new(bucket, &key).map_err(|error| error.to_string())?;

        if let Some(ttl) = options.ttl {
            replace_expiry(&mut content, ttl)?;
        }

        // A bare JSON value stays as it is, so that a large one can be sent as a PUT. The rest become batch lines.
        if own_bucket.is_none()
            && let [("value", json)] = &mut content[..]
        {
            let bytes = json.len() as u64;
            check_value_size(bytes, options.value_bytes_max)?;

            let value = std::mem::take(json).into();
            return Ok(Record { line, bucket: None, key, value, bytes, kind: RecordKind::Value, has_expired: false });
        }

        let operation = put_operation(bucket, &key, content);
        let values = check_operation(&operation, options.value_bytes_max)?;

        Ok(Record {
            line,
            bucket: Some(bucket.into()),
            key,
            value: operation.into(),
            bytes: values.iter().map(|value| value.bytes).sum(),
            kind: RecordKind::Operation,
            has_expired: !values.is_empty() && values.iter().all(|value| value.has_expired),
        })
    }
}

/// Returns the line of a batch that stores this content.
fn put_operation(bucket: &str, key: &str, content: Vec<(&'static str, String)>) -> String {
    let target = [("op", json_string("put")), ("bucket", json_string(bucket)), ("key", json_string(key))];
    let operation = json_object(target.into_iter().chain(content));

    // In a batch, a line end would end the operation. In valid JSON it can only be white space, so a space will do.
    operation.replace('\n', " ")
}

/// Checks an operation, and returns its value or its siblings.
fn check_operation(operation: &str, value_bytes_max: u64) -> Result<Vec<CheckedValue>, String> {
    let now_us = Timestamp::now().as_microsecond().try_into().unwrap_or_default();
    let values = check_put(operation.as_bytes(), now_us).map_err(|error| error.to_string())?;

    for value in &values {
        check_value_size(value.bytes, value_bytes_max)?;
    }

    Ok(values)
}

fn check_value_size(size: u64, max: u64) -> Result<(), String> {
    if size > max {
        return Err(format!("the value is {size} bytes: the limit is {max} (--value-bytes-max)"));
    }

    Ok(())
}

/// Gives a value, or each of its siblings, the expiry time that follows from this TTL.
fn replace_expiry(content: &mut Vec<(&'static str, String)>, ttl: NewTtl) -> Result<(), String> {
    let expiry_time = match ttl.expires_us() {
        0 => None,
        expires_us => Some(rfc3339(expires_us)),
    };
    let expires = serde_json::json!(expiry_time).to_string();

    if let Some((_, siblings)) = content.iter_mut().find(|(name, _)| *name == "siblings") {
        *siblings = siblings_with_expiry(siblings, &expires)?;
    } else {
        content.retain(|(name, _)| *name != "expires");
        content.push(("expires", expires));
    }

    Ok(())
}

/// Rewrites a JSON array of siblings, so that each has this JSON text in its field `expires`.
fn siblings_with_expiry(siblings: &str, expires: &str) -> Result<String, String> {
    let mut rewritten = Vec::new();

    for (_, sibling) in Fields::parse_any(siblings)?.entries {
        let fields = Fields::parse(sibling.get())?;
        let texts = fields.entries.iter().map(|(name, value)| (name.as_str(), value.get()));
        let other_fields = texts.filter(|(name, _)| *name != "expires");
        rewritten.push(json_object(other_fields.chain([("expires", expires)])));
    }

    Ok(format!("[{}]", rewritten.join(",")))
}
