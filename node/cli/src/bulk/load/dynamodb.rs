//! Turns an item of DynamoDB, in which each value names its type, into plain JSON. Attributes keep their order, and numbers
//! all their digits. Sets become arrays. Binary values stay texts in base64.

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::bulk::input::fields::{Fields, object, short};
use crate::bulk::input::scanner::PiecePosition;

/// DynamoDB's own limit for maps and lists within each other.
const DEPTH_MAX: usize = 32;
/// Longest text of an attribute. An item has 400 KB at most, but types and indentation add to that.
const ATTRIBUTE_BYTES_MAX: usize = 8 << 20;

/// Converts an item, with or without its wrapper.
pub(super) fn item(fields: &Fields<'_>, place: PiecePosition) -> Result<String, String> {
    let converted = match wrapped(fields).filter(|_| place != PiecePosition::InEnvelope) {
        Some(item) => map(&Fields::parse(item.get())?, 0),
        None => map(fields, 0),
    };
    converted.map_err(|why| format!("not a DynamoDB item: {why}"))
}

/// Returns the item in a line of an export to S3, in the output of `get-item`, or in a request of a batch or transaction.
pub(super) fn wrapped<'a>(fields: &Fields<'a>) -> Option<&'a RawValue> {
    let item = |fields: &Fields<'a>, known: &[&str]| {
        let (_, item) = fields.0.iter().find(|(name, item)| name == "Item" && item.get().starts_with('{'))?;
        fields.only(known).is_ok().then_some(*item)
    };
    match &fields.0[..] {
        [(name, put)] if name == "PutRequest" || name == "Put" => {
            item(&Fields::parse(put.get()).ok()?, &["Item", "TableName"])
        }
        _ => item(fields, &["Item", "ConsumedCapacity", "ResponseMetadata"]),
    }
}

/// Whether each value of an object names its type.
pub(super) fn is_typed(text: &str) -> bool {
    Fields::parse(text).is_ok_and(|fields| map(&fields, 0).is_ok())
}

fn map(fields: &Fields<'_>, depth: usize) -> Result<String, String> {
    let plain = |(name, value): &(String, &RawValue)| {
        attribute(value, depth).map_err(|why| if depth == 0 { format!("{:?}: {why}", short(name)) } else { why })
    };
    let values: Result<Vec<_>, _> = fields.0.iter().map(plain).collect();
    Ok(object(fields.names().zip(values?)))
}

fn attribute(typed: &RawValue, depth: usize) -> Result<String, String> {
    if depth > DEPTH_MAX || typed.get().len() > ATTRIBUTE_BYTES_MAX {
        return Err(format!("at most {DEPTH_MAX} levels and {ATTRIBUTE_BYTES_MAX} bytes are allowed"));
    }
    let fields = Fields::parse(typed.get()).map(|fields| fields.0).unwrap_or_default();
    let [(kind, value)] = &fields[..] else {
        return Err("expected a typed value, such as {\"S\":…}".into());
    };
    match kind.to_ascii_uppercase().as_str() {
        "S" | "B" => text(value),
        "N" => number(value),
        "BOOL" => read::<bool>(value, "true or false").map(|value| value.to_string()),
        "NULL" => Ok("null".into()),
        "M" => map(&read(value, "an object")?, depth + 1),
        "L" => list(value, |element| attribute(element, depth + 1)),
        "SS" | "BS" => list(value, text),
        "NS" => list(value, number),
        _ => Err(format!("there is no type {:?}", short(kind))),
    }
}

fn list(value: &RawValue, convert: impl Fn(&RawValue) -> Result<String, String>) -> Result<String, String> {
    let mut text = String::new();
    for element in read::<Vec<&RawValue>>(value, "an array")? {
        text.extend([if text.is_empty() { "" } else { "," }, &convert(element)?]);
    }
    Ok(format!("[{text}]"))
}

fn text(value: &RawValue) -> Result<String, String> {
    read::<String>(value, "a string").map(|_| value.get().into())
}

fn number(value: &RawValue) -> Result<String, String> {
    let digits = value.get().trim_matches('"');
    let is_number = serde_json::from_str::<f64>(digits).is_ok();
    if is_number { Ok(digits.trim().into()) } else { Err(format!("{} is not a number", short(value.get()))) }
}

fn read<'a, T: Deserialize<'a>>(value: &'a RawValue, expected: &str) -> Result<T, String> {
    serde_json::from_str(value.get()).map_err(|_| format!("{} is not {expected}", short(value.get())))
}
