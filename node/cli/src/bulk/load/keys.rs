//! Makes a key of the fields of a JSON record.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::value::RawValue;

use crate::bulk::input::fields::{Fields, short};
use crate::bulk::input::pointer;

/// MongoDB's Extended JSON wraps a text or a number in an object with one of these names.
const WRAPPERS: [&str; 8] =
    ["$oid", "$uuid", "$date", "$symbol", "$numberInt", "$numberLong", "$numberDouble", "$numberDecimal"];

/// Returns the texts of the fields that the user has named.
pub(super) fn named(record: &Fields<'_>, names: &[&str]) -> Result<Vec<String>, String> {
    let part = |name: &&str| {
        let value = pointer::find(record, name)?;
        text(value).ok_or_else(|| match value.get().starts_with(['{', '[']) {
            true => format!(
                "`{name}` is a nested value, so it cannot be a key; use a JSON Pointer to select one of its parts"
            ),
            false => format!("`{name}` is {}: a key must be a string or a number", short(value.get())),
        })
    };
    names.iter().map(part).collect()
}

/// Reads the field `key` of Rondo's own records. A fraction there is most likely a mistake.
pub(super) fn own(value: &RawValue) -> Result<String, String> {
    let is_whole = value.get().bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    let key = plain(value).filter(|_| is_whole || value.get().starts_with('"'));
    key.ok_or_else(|| format!("`key` is {}: a key must be a string or an integer", short(value.get())))
}

/// Returns the text that a value has as a key, if it can be one.
pub(super) fn text(value: &RawValue) -> Option<String> {
    // A date can wrap a wrapped number.
    let inner = unwrapped(unwrapped(value));
    plain(inner).or_else(|| binary(&Fields::parse(inner.get()).ok()?))
}

/// A number keeps its spelling.
fn plain(value: &RawValue) -> Option<String> {
    let is_number = value.get().starts_with(|first: char| first.is_ascii_digit() || first == '-');
    if is_number { Some(value.get().into()) } else { serde_json::from_str(value.get()).ok() }
}

fn unwrapped(value: &RawValue) -> &RawValue {
    let fields = value.get().starts_with('{').then(|| Fields::parse(value.get()).ok()).flatten();
    match fields.as_ref().map(|fields| &fields.0[..]) {
        Some([(name, inner)]) if WRAPPERS.contains(&name.as_str()) => inner,
        _ => value,
    }
}

/// MongoDB's bytes stay base64, but those of subtype 4 are a UUID. Version 1 of Extended JSON has no inner object.
fn binary(outer: &Fields<'_>) -> Option<String> {
    let (base64, subtype) = match Fields::parse(outer.get("$binary")?.get()) {
        Ok(inner) => (plain(inner.get("base64")?)?, plain(inner.get("subType")?)?),
        Err(_) => (plain(outer.get("$binary")?)?, plain(outer.get("$type")?)?),
    };
    let bytes = STANDARD.decode(&base64).ok()?.try_into().ok().filter(|_| subtype.parse() == Ok(4_u8));
    Some(bytes.map_or(base64, |uuid| {
        let hex = format!("{:032x}", u128::from_be_bytes(uuid));
        [0..8, 8..12, 12..16, 16..20, 20..32].map(|group| &hex[group]).join("-")
    }))
}
