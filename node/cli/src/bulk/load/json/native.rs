//! Parses Rondo's own JSON records: plain ones such as `{"key":"a","value":1}`, and the lines of a dump.
//!
//! A line of a dump is a record that also has `"op":"put"`. A dump closes with an *end line*: `{"end":true,"count":2}`.

use super::SCHEMA;
use crate::bulk::input::fields::{Fields, shortened};
use crate::bulk::load::keys;
use crate::bulk::load::record::RawRecord;

/// The fields that a record may have. The first three say where it is stored, and the others what is stored.
const RECORD_FIELDS: [&str; 11] = [
    "op",
    "bucket",
    "key",
    "value",
    "text",
    "base64",
    "content_type",
    "content_encoding",
    "meta",
    "expires",
    "siblings",
];

/// The index in [`RECORD_FIELDS`] of the first field that says what is stored.
const FIRST_CONTENT_FIELD: usize = 3;

/// Whether an object is a record of a dump, or its end line.
pub(super) fn is_dump_line(fields: &Fields<'_>) -> bool {
    let is_operation = fields.has("op") && check_field_names(fields).is_ok();
    is_operation || is_end_line(fields)
}

pub(super) fn is_end_line(fields: &Fields<'_>) -> bool {
    fields.allow_only(&["end", "count", "next", "exact"]).is_ok() && fields.read("end") == Ok(Some(true))
}

pub(super) fn parse_record(fields: &Fields<'_>) -> Result<RawRecord, String> {
    check_field_names(fields).map_err(|why| not_a_record(&why))?;

    if let Some(op) = fields.read::<String>("op")?
        && !rondo_text::is_word(&op, "put")
    {
        return Err(format!("the operation {:?} cannot be loaded: only put is supported", shortened(&op)));
    }

    let Some(key_field) = fields.get("key") else {
        return Err(not_a_record("missing field `key`"));
    };
    let key = keys::native_key(key_field)?;

    let mut content = Vec::new();
    for &name in &RECORD_FIELDS[FIRST_CONTENT_FIELD..] {
        if let Some(value) = fields.get(name) {
            content.push((name, value.get().into()));
        }
    }
    if content.is_empty() {
        return Err(not_a_record("missing field `value`"));
    }

    Ok(RawRecord { bucket: fields.read("bucket")?, key, content })
}

fn check_field_names(fields: &Fields<'_>) -> Result<(), String> {
    // A line from a listing also has the `etag` and `context` that were found. As in a batch, they are ignored: they do
    // not make the write conditional.
    let is_listing_result = fields.has("op") && fields.has("etag");
    if is_listing_result {
        return fields.allow_only(&[&RECORD_FIELDS[..], &["etag", "context"]].concat());
    }

    fields.allow_only(&RECORD_FIELDS)
}

fn not_a_record(why: &str) -> String {
    format!("not a record: {why}; {SCHEMA}")
}
