//! Converts an item of DynamoDB to plain JSON: `{"id":{"N":"7"}}` becomes `{"id":7}`.
//!
//! Attributes keep their order, and numbers keep all their digits. Sets become arrays. Binary values stay in base64.

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::bulk::input::fields::{Fields, json_object, shortened};
use crate::bulk::input::scanner::PiecePosition;

/// DynamoDB's own limit for the nesting of maps and lists.
const DEPTH_MAX: usize = 32;

/// The size limit of an attribute's text. An item has 400 KB at most, but type names and indentation add to that.
const ATTRIBUTE_BYTES_MAX: usize = 8 << 20;

/// Converts an item, with or without a wrapper such as `{"Item":…}`.
pub(super) fn convert_item(fields: &Fields<'_>, position: PiecePosition) -> Result<String, String> {
    // `InEnvelope` means in the array of a scan, `{"Items":[…]}`. Those items have no wrapper, so a field named `Item`
    // is an attribute there.
    let converted = if position != PiecePosition::InEnvelope
        && let Some(item) = wrapped_item(fields)
    {
        convert_map(&Fields::parse(item.get())?, 0)
    } else {
        convert_map(fields, 0)
    };

    converted.map_err(|why| format!("not a DynamoDB item: {why}"))
}

/// Returns the item inside a wrapper, or `None` if the object is not a wrapper.
pub(super) fn wrapped_item<'a>(fields: &Fields<'a>) -> Option<&'a RawValue> {
    // A request in a batch or in a transaction.
    if let [(name, put)] = &fields.entries[..]
        && (name == "PutRequest" || name == "Put")
    {
        let request = Fields::parse(put.get()).ok()?;
        return item_field(&request, &["Item", "TableName"]);
    }

    // A line of an export to S3, or the output of `get-item`.
    item_field(fields, &["Item", "ConsumedCapacity", "ResponseMetadata"])
}

/// Returns the object in the field `Item`, provided that all fields are among `known`.
fn item_field<'a>(fields: &Fields<'a>, known: &[&str]) -> Option<&'a RawValue> {
    let (_, item) = fields.entries.iter().find(|(name, value)| name == "Item" && value.get().starts_with('{'))?;
    fields.allow_only(known).ok()?;

    Some(item)
}

/// Whether a text is an item without a wrapper: an object in which each value names its type.
pub(super) fn is_item(text: &str) -> bool {
    Fields::parse(text).is_ok_and(|fields| convert_map(&fields, 0).is_ok())
}

/// Converts the attributes of an item (at depth 0) or of a nested map.
fn convert_map(fields: &Fields<'_>, depth: usize) -> Result<String, String> {
    let mut converted = Vec::new();

    for (name, value) in &fields.entries {
        match convert_attribute(value, depth) {
            Ok(json) => converted.push((name, json)),
            // The message names only the outermost attribute.
            Err(why) if depth == 0 => return Err(format!("{:?}: {why}", shortened(name))),
            Err(why) => return Err(why),
        }
    }

    Ok(json_object(converted))
}

/// Converts a value that names its type, such as `{"S":"text"}`.
fn convert_attribute(typed: &RawValue, depth: usize) -> Result<String, String> {
    if depth > DEPTH_MAX || typed.get().len() > ATTRIBUTE_BYTES_MAX {
        return Err(format!("at most {DEPTH_MAX} levels and {ATTRIBUTE_BYTES_MAX} bytes are allowed"));
    }

    let entries = Fields::parse(typed.get()).map(|fields| fields.entries).unwrap_or_default();
    let [(type_name, value)] = &entries[..] else {
        return Err("expected a typed value, such as {\"S\":…}".into());
    };

    match type_name.to_ascii_uppercase().as_str() {
        "S" | "B" => convert_string(value),
        "N" => convert_number(value),
        "BOOL" => parse::<bool>(value, "true or false").map(|value| value.to_string()),
        "NULL" => Ok("null".into()),
        "M" => convert_map(&parse(value, "an object")?, depth + 1),
        "L" => convert_array(value, |element| convert_attribute(element, depth + 1)),
        "SS" | "BS" => convert_array(value, convert_string),
        "NS" => convert_array(value, convert_number),
        _ => Err(format!("there is no type {:?}", shortened(type_name))),
    }
}

fn convert_array(value: &RawValue, convert: impl Fn(&RawValue) -> Result<String, String>) -> Result<String, String> {
    let elements = parse::<Vec<&RawValue>>(value, "an array")?;

    let mut text = String::new();
    for element in elements {
        if !text.is_empty() {
            text.push(',');
        }
        text.push_str(&convert(element)?);
    }

    Ok(format!("[{text}]"))
}

/// Checks that a value is a string, and returns its JSON text unchanged.
fn convert_string(value: &RawValue) -> Result<String, String> {
    parse::<String>(value, "a string")?;
    Ok(value.get().into())
}

/// Removes the quotes around a number. It is parsed only to validate it, so that no digit is lost.
fn convert_number(value: &RawValue) -> Result<String, String> {
    let digits = value.get().trim_matches('"');
    if serde_json::from_str::<f64>(digits).is_err() {
        return Err(format!("{} is not a number", shortened(value.get())));
    }

    Ok(digits.trim().into())
}

/// Deserializes a value. `expected` describes `T` in the error message.
fn parse<'a, T: Deserialize<'a>>(value: &'a RawValue, expected: &str) -> Result<T, String> {
    serde_json::from_str(value.get()).map_err(|_| format!("{} is not {expected}", shortened(value.get())))
}
