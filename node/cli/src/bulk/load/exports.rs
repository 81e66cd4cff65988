//! Recognises the exports of other stores, and reads those of etcd and Consul.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::value::RawValue;

use super::arguments::Format;
use super::dynamodb;
use super::record::Entry;
use crate::bulk::input::fields::{Fields, object, quoted, short};
use crate::bulk::input::scanner::PiecePosition;

const ETCD_ENVELOPE: [&str; 4] = ["header", "kvs", "more", "count"];
const ETCD: [&str; 6] = ["key", "value", "create_revision", "mod_revision", "version", "lease"];
const DYNAMODB_ENVELOPE: [&str; 7] =
    ["Items", "Count", "ScannedCount", "ConsumedCapacity", "LastEvaluatedKey", "NextToken", "ResponseMetadata"];
/// The fields of `consul kv export`, and those that the HTTP API and Consul Enterprise add.
const CONSUL: [&str; 9] =
    ["key", "flags", "value", "CreateIndex", "ModifyIndex", "LockIndex", "Session", "namespace", "partition"];

/// What an envelope says about its records.
pub(super) struct Page {
    pub(super) count: Option<u64>,
    pub(super) has_next: bool,
}

/// Tells by the text of an object up to a `[` whose records follow.
pub(super) fn begun_envelope(start: &[u8]) -> Option<Format> {
    let start = std::str::from_utf8(start).ok()?;
    let (format, known) = match start.rsplit('"').nth(1)? {
        "kvs" => (Format::Etcd, &ETCD_ENVELOPE[..]),
        "Items" => (Format::Dynamodb, &DYNAMODB_ENVELOPE[..]),
        _ => return None,
    };
    Fields::parse(&format!("{start}]}}")).ok()?.only(known).is_ok().then_some(format)
}

/// Tells by its fields which store has exported an object.
pub(super) fn recognise(fields: &Fields<'_>, place: PiecePosition) -> Option<Format> {
    let has = |name: &str, known: &[&str]| fields.has(name) && fields.only(known).is_ok();
    let has_revision = || matches!(fields.read::<Fields<'_>>("header"), Ok(Some(header)) if header.has("revision"));
    if has("mod_revision", &ETCD) || (has("header", &ETCD_ENVELOPE) && has_revision()) {
        Some(Format::Etcd)
    } else if place == PiecePosition::InArray && has("flags", &CONSUL) && fields.has("key") {
        Some(Format::Consul)
    } else {
        dynamodb::wrapped(fields).map(|_| Format::Dynamodb)
    }
}

/// Whether `consul kv import` would take a plain record, and decode its value.
pub(super) fn may_be_consul(fields: &Fields<'_>) -> bool {
    fields.only(&CONSUL).is_ok() && decoded(fields, "value", "Consul").is_ok()
}

pub(super) fn page(envelope: &Fields<'_>) -> Result<Page, String> {
    let known = if envelope.has("Items") { &DYNAMODB_ENVELOPE[..] } else { &ETCD_ENVELOPE[..] };
    envelope.only(known).map_err(|why| format!("not an export: {why}; --format json reads plain objects"))?;
    let is_set = |name: &str| envelope.get(name).is_some_and(|value| !["null", "false"].contains(&value.get()));
    let has_next = ["more", "LastEvaluatedKey", "NextToken"].into_iter().any(is_set);
    // The count of a page that is not the last one can include later pages.
    let count = number(envelope, "count")?.and_then(|count| count.try_into().ok()).filter(|_| !has_next);
    Ok(Page { count, has_next })
}

pub(super) fn etcd(fields: &Fields<'_>) -> Result<Entry, String> {
    fields.only(&ETCD).map_err(|why| format!("not an etcd key: {why}"))?;
    let key = String::from_utf8(decoded(fields, "key", "etcd")?);
    let key =
        key.map_err(|key| format!("the key {} is not UTF-8", short(&key.as_bytes().escape_ascii().to_string())))?;
    Ok(entry(key, &decoded(fields, "value", "etcd")?, &[("etcd-lease", unless_zero(fields, "lease")?)]))
}

pub(super) fn consul(fields: &Fields<'_>) -> Result<Entry, String> {
    fields.only(&CONSUL).map_err(|why| format!("not a Consul key: {why}"))?;
    let key = fields.read("key")?.unwrap_or_default();
    let scope = |name| fields.read::<String>(name).map(|text| text.filter(|text| !["", "default"].contains(&&**text)));
    let meta = [
        ("consul-flags", unless_zero(fields, "flags")?),
        ("consul-namespace", scope("namespace")?),
        ("consul-partition", scope("partition")?),
    ];
    Ok(entry(key, &decoded(fields, "value", "Consul")?, &meta))
}

/// What Rondo has no place for becomes metadata.
fn entry(key: String, value: &[u8], meta: &[(&str, Option<String>)]) -> Entry {
    let mut entry = Entry::bytes(key, value);
    let meta: Vec<_> = meta.iter().filter_map(|(name, text)| Some((name, quoted(text.as_ref()?)))).collect();
    entry.content.extend((!meta.is_empty()).then(|| ("meta", object(meta))));
    entry
}

fn unless_zero(fields: &Fields<'_>, name: &str) -> Result<Option<String>, String> {
    Ok(number(fields, name)?.filter(|number| *number != 0).map(|number| number.to_string()))
}

/// Both stores can leave an empty value out.
fn decoded(fields: &Fields<'_>, name: &str, store: &str) -> Result<Vec<u8>, String> {
    let bytes = fields.read::<String>(name).ok().and_then(|text| STANDARD.decode(text.unwrap_or_default()).ok());
    bytes.ok_or_else(|| format!("`{name}` is not base64, as it would be in an export from {store}"))
}

/// The HTTP gateway of etcd puts numbers in quotes.
fn number(fields: &Fields<'_>, name: &str) -> Result<Option<i128>, String> {
    let number = fields.read::<&RawValue>(name)?.map(|value| value.get().trim_matches('"').parse());
    number.transpose().map_err(|_| format!("`{name}` is not an integer"))
}
