//! Converts the fields of a JSON record to the text of a key, for `rondo load`.
//!
//! A key can come from a string or a number. MongoDB's ids, such as `{"$oid":"65a1…"}`, are unwrapped first.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::value::RawValue;

use crate::bulk::input::fields::{Fields, shortened};
use crate::bulk::input::pointer;

/// MongoDB's Extended JSON wraps a string or a number in an object with one of these names.
const MONGODB_WRAPPERS: [&str; 8] =
    ["$oid", "$uuid", "$date", "$symbol", "$numberInt", "$numberLong", "$numberDouble", "$numberDecimal"];

/// The subtype of a binary value of MongoDB that is a UUID.
const UUID_SUBTYPE: u8 = 4;

/// Returns the text of each part of a key. `names` are the fields or JSON Pointers of `--key`.
pub(super) fn part_texts(record: &Fields<'_>, names: &[&str]) -> Result<Vec<String>, String> {
    names.iter().map(|name| part_text(record, name)).collect()
}

fn part_text(record: &Fields<'_>, name: &str) -> Result<String, String> {
    let value = pointer::find(record, name)?;
    if let Some(text) = key_text(value) {
        return Ok(text);
    }

    if value.get().starts_with(['{', '[']) {
        return Err(format!(
            "`{name}` is a nested value, so it cannot be a key; use a JSON Pointer to select one of its parts"
        ));
    }

    Err(format!("`{name}` is {}: a key must be a string or a number", shortened(value.get())))
}

/// Reads the field `key` of a record in Rondo's own format, `{"key":…,"value":…}`. Unlike `--key`, it rejects a number
/// such as `1.5`, which is most likely a mistake there.
pub(super) fn native_key(value: &RawValue) -> Result<String, String> {
    let is_integer = value.get().bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    let is_string = value.get().starts_with('"');

    match scalar_text(value) {
        Some(key) if is_integer || is_string => Ok(key),
        _ => Err(format!("`key` is {}: a key must be a string or an integer", shortened(value.get()))),
    }
}

/// Returns the text that a value has as a key, or `None` if it cannot be a key.
pub(super) fn key_text(value: &RawValue) -> Option<String> {
    // A date can have two wrappers: `{"$date":{"$numberLong":"5"}}`.
    let inner = unwrap_mongodb(unwrap_mongodb(value));
    if let Some(text) = scalar_text(inner) {
        return Some(text);
    }

    let fields = Fields::parse(inner.get()).ok()?;
    mongodb_binary_text(&fields)
}

/// Returns the content of a string, or a number as it is written.
fn scalar_text(value: &RawValue) -> Option<String> {
    let is_number = value.get().starts_with(|first: char| first.is_ascii_digit() || first == '-');
    if is_number {
        return Some(value.get().into());
    }

    serde_json::from_str(value.get()).ok()
}

/// Removes one of the [`MONGODB_WRAPPERS`]. Any other value is returned unchanged.
fn unwrap_mongodb(value: &RawValue) -> &RawValue {
    if value.get().starts_with('{')
        && let Ok(fields) = Fields::parse(value.get())
        && let [(name, inner)] = &fields.entries[..]
        && MONGODB_WRAPPERS.contains(&name.as_str())
    {
        return inner;
    }

    value
}

/// Returns the key for a binary value of MongoDB. A UUID gets its usual form, and other bytes stay base64.
fn mongodb_binary_text(outer: &Fields<'_>) -> Option<String> {
    let binary = outer.get("$binary")?;
    let (base64, subtype) = match Fields::parse(binary.get()) {
        // Version 2 of Extended JSON: `{"$binary":{"base64":"…","subType":"04"}}`.
        Ok(inner) => (inner.get("base64")?, inner.get("subType")?),
        // Version 1: `{"$binary":"…","$type":"04"}`.
        Err(_) => (binary, outer.get("$type")?),
    };

    let base64 = scalar_text(base64)?;
    let subtype = scalar_text(subtype)?;
    let bytes = STANDARD.decode(&base64).ok()?;

    if subtype.parse() == Ok(UUID_SUBTYPE)
        && let Ok(uuid) = bytes.try_into()
    {
        return Some(format_uuid(uuid));
    }

    Some(base64)
}

fn format_uuid(bytes: [u8; 16]) -> String {
    let hex = format!("{:032x}", u128::from_be_bytes(bytes));
    let groups = [0..8, 8..12, 12..16, 16..20, 20..32].map(|range| &hex[range]);
    groups.join("-")
}
