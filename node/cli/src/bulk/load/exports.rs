//! Recognises the JSON exports of other stores for `rondo load`, and converts the records of etcd and Consul.
//!
//! ```text
//! etcd       {"header":{…},"kvs":[{"key":"YQ==","value":"MQ==","mod_revision":7}],"count":1}
//! Consul     [{"key":"a","flags":0,"value":"MQ=="}]
//! DynamoDB   {"Items":[{"id":{"S":"a"}}],"Count":1}     or one {"Item":{…}} on each line
//! ```
//!
//! The first two lines both stand for the key `a` with the value `1`. The outer object in which etcd and DynamoDB wrap
//! a page of records is called an *envelope*. `dynamodb.rs` converts DynamoDB's items.
//!
//! `Fields` is a JSON object whose names are compared in any letter case. Its `allow_only` fails if the object has a
//! field outside the given list.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::value::RawValue;

use super::arguments::Format;
use super::dynamodb;
use super::record::RawRecord;
use crate::bulk::input::fields::{Fields, json_object, json_string, shortened};
use crate::bulk::input::scanner::PiecePosition;

const ETCD_ENVELOPE_FIELDS: [&str; 4] = ["header", "kvs", "more", "count"];

const ETCD_FIELDS: [&str; 6] = ["key", "value", "create_revision", "mod_revision", "version", "lease"];

const DYNAMODB_ENVELOPE_FIELDS: [&str; 7] =
    ["Items", "Count", "ScannedCount", "ConsumedCapacity", "LastEvaluatedKey", "NextToken", "ResponseMetadata"];

/// The fields of `consul kv export`, and those that the HTTP API and Consul Enterprise add.
const CONSUL_FIELDS: [&str; 9] =
    ["key", "flags", "value", "CreateIndex", "ModifyIndex", "LockIndex", "Session", "namespace", "partition"];

/// What an envelope says about its records.
pub(super) struct Page {
    /// The number of records that the page should have, if it is known.
    pub(super) count: Option<u64>,

    /// Whether another page should follow.
    pub(super) has_next: bool,
}

/// Returns the store whose envelope begins with `start`, which is the text of an object up to and including a `[`.
///
/// An example is `{"header":{…},"kvs":[`. The rest is not read yet, because an envelope's records are streamed.
pub(super) fn recognise_envelope(start: &[u8]) -> Option<Format> {
    let start = std::str::from_utf8(start).ok()?;

    // The name of the array is the last quoted text.
    let array_name = start.rsplit('"').nth(1)?;
    let (format, known_fields) = match array_name {
        "kvs" => (Format::Etcd, &ETCD_ENVELOPE_FIELDS[..]),
        "Items" => (Format::Dynamodb, &DYNAMODB_ENVELOPE_FIELDS[..]),
        _ => return None,
    };

    // An ordinary record can have an array of that name too, so the fields before the array must fit as well.
    let closed = format!("{start}]}}");
    let fields = Fields::parse(&closed).ok()?;
    fields.allow_only(known_fields).ok()?;

    Some(format)
}

/// Returns the store that has exported a record or an empty page, judging by its fields. `None` for a plain record.
pub(super) fn recognise(fields: &Fields<'_>, position: PiecePosition) -> Option<Format> {
    let has_only = |known: &[&str]| fields.allow_only(known).is_ok();

    if fields.has("mod_revision") && has_only(&ETCD_FIELDS) {
        return Some(Format::Etcd);
    }

    // An etcd envelope without records has no array, so `recognise_envelope` was never called for it.
    if has_only(&ETCD_ENVELOPE_FIELDS)
        && let Ok(Some(header)) = fields.read::<Fields<'_>>("header")
        && header.has("revision")
    {
        return Some(Format::Etcd);
    }

    // A Consul export is a bare array. `InArray` means an array that is not inside an envelope.
    if position == PiecePosition::InArray && fields.has("flags") && fields.has("key") && has_only(&CONSUL_FIELDS) {
        return Some(Format::Consul);
    }

    // An item in a wrapper such as `{"Item":{…}}` or `{"PutRequest":{"Item":{…}}}`.
    if dynamodb::wrapped_item(fields).is_some() {
        return Some(Format::Dynamodb);
    }

    None
}

/// Whether a record that is read as plain JSON could also be from Consul: it has only Consul's fields, and its value is
/// valid base64. `recognise` misses such a record if it lacks `flags`, so the caller shows the user a note.
pub(super) fn may_be_consul(fields: &Fields<'_>) -> bool {
    fields.allow_only(&CONSUL_FIELDS).is_ok() && decode_base64(fields, "value", "Consul").is_ok()
}

/// Reads an envelope of etcd or DynamoDB. The caller uses the result to detect an export that is cut short.
pub(super) fn page(envelope: &Fields<'_>) -> Result<Page, String> {
    let known = if envelope.has("Items") { &DYNAMODB_ENVELOPE_FIELDS[..] } else { &ETCD_ENVELOPE_FIELDS[..] };
    envelope.allow_only(known).map_err(|why| format!("not an export: {why}; --format json reads plain objects"))?;

    let is_set = |name: &str| envelope.get(name).is_some_and(|value| !["null", "false"].contains(&value.get()));
    let has_next = ["more", "LastEvaluatedKey", "NextToken"].into_iter().any(is_set);
    let stated_count = integer(envelope, "count")?.and_then(|count| count.try_into().ok());

    // On any page but the last, the count can include the records of later pages.
    let count = if has_next { None } else { stated_count };

    Ok(Page { count, has_next })
}

/// Converts a key of etcd.
pub(super) fn etcd_record(fields: &Fields<'_>) -> Result<RawRecord, String> {
    fields.allow_only(&ETCD_FIELDS).map_err(|why| format!("not an etcd key: {why}"))?;

    let key_bytes = decode_base64(fields, "key", "etcd")?;
    let key = String::from_utf8(key_bytes).map_err(|error| {
        let escaped = error.as_bytes().escape_ascii().to_string();
        format!("the key {} is not UTF-8", shortened(&escaped))
    })?;

    let value = decode_base64(fields, "value", "etcd")?;
    let meta = [("etcd-lease", unless_zero(fields, "lease")?)];

    Ok(record_with_meta(key, &value, &meta))
}

/// Converts a key of Consul.
pub(super) fn consul_record(fields: &Fields<'_>) -> Result<RawRecord, String> {
    fields.allow_only(&CONSUL_FIELDS).map_err(|why| format!("not a Consul key: {why}"))?;

    let key = fields.read("key")?.unwrap_or_default();
    let meta = [
        ("consul-flags", unless_zero(fields, "flags")?),
        ("consul-namespace", unless_default(fields, "namespace")?),
        ("consul-partition", unless_default(fields, "partition")?),
    ];
    let value = decode_base64(fields, "value", "Consul")?;

    Ok(record_with_meta(key, &value, &meta))
}

/// Makes a record. `meta` has the attributes for which Rondo has no equivalent. Those that are set become metadata.
fn record_with_meta(key: String, value: &[u8], meta: &[(&str, Option<String>)]) -> RawRecord {
    let mut record = RawRecord::bytes(key, value);

    let mut meta_fields = Vec::new();
    for (name, text) in meta {
        if let Some(text) = text {
            meta_fields.push((name, json_string(text)));
        }
    }

    if !meta_fields.is_empty() {
        record.content.push(("meta", json_object(meta_fields)));
    }

    record
}

/// Returns an integer field as text, unless it is absent or 0.
fn unless_zero(fields: &Fields<'_>, name: &str) -> Result<Option<String>, String> {
    match integer(fields, name)? {
        None | Some(0) => Ok(None),
        Some(number) => Ok(Some(number.to_string())),
    }
}

/// Returns a namespace or partition of Consul, unless it is the default one.
fn unless_default(fields: &Fields<'_>, name: &str) -> Result<Option<String>, String> {
    let text = fields.read::<String>(name)?;
    Ok(text.filter(|text| !matches!(text.as_str(), "" | "default")))
}

/// Decodes a field. If it is absent, the result is empty, because both stores can leave an empty value out.
fn decode_base64(fields: &Fields<'_>, name: &str, store: &str) -> Result<Vec<u8>, String> {
    let not_base64 = || format!("`{name}` is not base64, as it would be in an export from {store}");

    let text = fields.read::<String>(name).map_err(|_| not_base64())?;
    STANDARD.decode(text.unwrap_or_default()).map_err(|_| not_base64())
}

fn integer(fields: &Fields<'_>, name: &str) -> Result<Option<i128>, String> {
    let Some(value) = fields.read::<&RawValue>(name)? else { return Ok(None) };

    // The HTTP gateway of etcd puts numbers in quotes.
    let digits = value.get().trim_matches('"');
    digits.parse().map(Some).map_err(|_| format!("`{name}` is not an integer"))
}
