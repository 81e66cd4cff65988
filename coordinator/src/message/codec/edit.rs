//! The encoding of three parts of a forwarded write, and of the errors that an edit can cause.
//!
//! - The *edit* says what the write does to a JSON value, such as a patch or an increment.
//! - The *condition* says what the key must hold for the write to go ahead.
//! - The *attempt* has what a replica needs to recognise a retry (docs/internals/retries.md).
//!
//! `change.rs` encodes the write as a whole, including the flags that say which of these parts are present.
//!
//! Each `put_` function appends to a message, and its `take_` counterpart consumes the same bytes from the front of
//! one. The string that is passed to `take_bytes` only names the field in an error.

use std::num::NonZeroU64;

use bytes::Bytes;
use rondo_storage::store::{Attempt, Condition};
use rondo_storage::versions::document::{Action, DocumentError, Edit, FieldTest, Fields, JsonPatch, Mismatch, Path};
use rondo_storage::versions::{ContextTokens, ETag, Series};

use super::change::{HAS_CITATIONS, HAS_FINGERPRINT, HAS_SERIES, IS_CLIENT_RETRY, IS_RETRY};
use crate::wire::{
    TEXT_BYTES_MAX, WireError, put_bytes, put_len, take_bytes, take_count, take_u8, take_u16, take_u32, take_u64,
};

/// The first byte of an edit.
mod edit_kind {
    pub(super) const REPLACE: u8 = 0;
    pub(super) const PATCH: u8 = 1;
    pub(super) const ADD: u8 = 2;
    /// Changes only the TTL.
    pub(super) const REFRESH: u8 = 3;
    pub(super) const DELETE: u8 = 4;
    pub(super) const JSON_PATCH: u8 = 5;
}

/// Writes an edit without its parsed JSON. The value of the write has the JSON text, and the receiver parses it again.
pub(super) fn put_edit(out: &mut Vec<u8>, edit: &Edit) {
    match &edit.action {
        Action::Replace(_) => out.push(edit_kind::REPLACE),
        Action::Patch(_) => out.push(edit_kind::PATCH),
        Action::Add(path, amount) => {
            out.push(edit_kind::ADD);
            out.extend_from_slice(&amount.to_le_bytes());
            put_bytes(out, path.pointer().as_bytes());
        }
        Action::Refresh => out.push(edit_kind::REFRESH),
        Action::Delete => out.push(edit_kind::DELETE),
        Action::JsonPatch(_) => out.push(edit_kind::JSON_PATCH),
    }

    // Whether an existing document keeps its TTL, and the size to which the document may grow.
    out.push(u8::from(edit.keeps_ttl));
    out.extend_from_slice(&edit.bytes_max.to_le_bytes());
    // Hashes of the document's fields that the client has read. They came with its context.
    put_bytes(out, &edit.seen_fields);
}

/// Takes an edit. `json` is the value of the write that the edit belongs to.
pub(super) fn take_edit(input: &mut Bytes, json: &[u8]) -> Result<Edit, WireError> {
    let action = match take_u8(input)? {
        edit_kind::REPLACE => Fields::of_document(json).ok().map(Action::Replace),
        edit_kind::PATCH => Fields::of_patch(json).ok().map(Action::Patch),
        edit_kind::ADD => {
            let amount = take_u64(input)? as i64;
            let pointer = take_bytes(input, "pointer", TEXT_BYTES_MAX)?;
            parse_pointer(&pointer).map(|path| Action::Add(path, amount))
        }
        edit_kind::REFRESH => Some(Action::Refresh),
        edit_kind::DELETE => Some(Action::Delete),
        edit_kind::JSON_PATCH => JsonPatch::parse(json).ok().map(Action::JsonPatch),
        _ => None,
    };
    let action = action.ok_or(WireError::Value("edit"))?;

    let keeps_ttl = take_u8(input)? != 0;
    let bytes_max = take_u32(input)?;
    let seen_fields = take_bytes(input, "sight", TEXT_BYTES_MAX)?;
    Ok(Edit { action, keeps_ttl, bytes_max, seen_fields })
}

/// Parses a JSON Pointer, such as `/stock/apples`.
fn parse_pointer(pointer: &[u8]) -> Option<Path> {
    let text = std::str::from_utf8(pointer).ok()?;
    let names = Path::names_of(text)?;
    Path::new(&names).ok()
}

/// The errors without fields that a replica can find in an edit, in the order of their codes. Invalid JSON is not among
/// them, because the node that the client is connected to rejects it.
const ERRORS: [DocumentError; 12] = [
    DocumentError::StoredNotJson,
    DocumentError::TooDeep,
    DocumentError::TooManyFields,
    DocumentError::PathTooLong,
    DocumentError::TooLarge,
    DocumentError::NotANumber,
    DocumentError::Missing,
    DocumentError::KeyReused,
    DocumentError::ContextTooOld,
    DocumentError::PatchTooLarge,
    DocumentError::NeedsRegister,
    DocumentError::RemovesTtl,
];

// The codes of the errors that have fields. They leave room for `ERRORS` to grow.
const OUT_OF_BOUNDS: u8 = 128;
const PATCH_FAILED: u8 = 129;

/// The reasons why an operation of a JSON Patch can fail, in the order of their codes.
const MISMATCHES: [Mismatch; 8] = [
    Mismatch::NoValue,
    Mismatch::Path,
    Mismatch::From,
    Mismatch::Test,
    Mismatch::NotANumber,
    Mismatch::TooManyDigits,
    Mismatch::BelowMin,
    Mismatch::AboveMax,
];

pub(super) fn put_error(out: &mut Vec<u8>, error: &DocumentError) {
    match error {
        DocumentError::OutOfBounds(sum) => {
            out.push(OUT_OF_BOUNDS);
            out.extend_from_slice(&sum.to_le_bytes());
        }
        DocumentError::PatchFailed(index, mismatch) => {
            out.extend_from_slice(&[PATCH_FAILED, code_in(&MISMATCHES, mismatch)]);
            out.extend_from_slice(&index.to_le_bytes());
        }
        _ => out.push(code_in(&ERRORS, error)),
    }
}

/// Returns the position of the value in the table. A value that is not listed is sent as the table's first entry.
fn code_in<T: PartialEq>(table: &[T], value: &T) -> u8 {
    table.iter().position(|known| known == value).unwrap_or(0) as u8
}

pub(super) fn take_error(input: &mut Bytes) -> Result<DocumentError, WireError> {
    let error = match take_u8(input)? {
        OUT_OF_BOUNDS => Some(DocumentError::OutOfBounds(take_u64(input)? as i64)),
        PATCH_FAILED => {
            let mismatch_code = usize::from(take_u8(input)?);
            let index = take_u16(input)?;
            MISMATCHES.get(mismatch_code).map(|mismatch| DocumentError::PatchFailed(index, *mismatch))
        }
        code => ERRORS.get(usize::from(code)).cloned(),
    };

    error.ok_or(WireError::Value("refusal of an edit"))
}

/// The first byte of a condition.
mod condition_kind {
    pub(super) const ABSENT: u8 = 0;
    pub(super) const PRESENT: u8 = 1;
    pub(super) const ANY_OF: u8 = 2;
    /// The key shows only the version with this ETag, and the write only gives it a new TTL.
    pub(super) const RENEWING: u8 = 3;
    pub(super) const FIELDS: u8 = 4;
}

/// An upper bound for the length of an ETag.
const ETAG_BYTES_MAX: usize = 64;

pub(super) fn put_condition(out: &mut Vec<u8>, condition: &Condition) {
    match condition {
        Condition::Absent => out.push(condition_kind::ABSENT),
        Condition::Present => out.push(condition_kind::PRESENT),
        Condition::AnyOf(etags) => {
            out.push(condition_kind::ANY_OF);
            put_len(out, etags.len());
            for etag in etags {
                put_bytes(out, etag.as_str().as_bytes());
            }
        }
        Condition::Renewing(etag) => {
            out.push(condition_kind::RENEWING);
            put_bytes(out, etag.as_str().as_bytes());
        }
        Condition::Fields(tests) => {
            out.push(condition_kind::FIELDS);
            put_len(out, tests.len());
            for test in tests {
                put_field_test(out, test);
            }
        }
    }
}

pub(super) fn take_condition(input: &mut Bytes) -> Result<Condition, WireError> {
    match take_u8(input)? {
        condition_kind::ABSENT => Ok(Condition::Absent),
        condition_kind::PRESENT => Ok(Condition::Present),
        condition_kind::ANY_OF => take_list(input, Condition::ETAGS_MAX, take_etag).map(Condition::AnyOf),
        condition_kind::RENEWING => take_etag(input).map(Condition::Renewing),
        condition_kind::FIELDS => take_list(input, Condition::FIELDS_MAX, take_field_test).map(Condition::Fields),
        _ => Err(WireError::Value("condition")),
    }
}

/// Takes a list of at most `max` items that is part of a condition.
fn take_list<T>(
    input: &mut Bytes,
    max: usize,
    take_item: fn(&mut Bytes) -> Result<T, WireError>,
) -> Result<Box<[T]>, WireError> {
    let count = take_count(input, "condition", max)?;
    (0..count).map(|_| take_item(input)).collect()
}

fn put_field_test(out: &mut Vec<u8>, test: &FieldTest) {
    put_bytes(out, test.pointer().as_bytes());
    put_len(out, test.values().len());
    for value in test.values() {
        put_bytes(out, value);
    }
}

fn take_field_test(input: &mut Bytes) -> Result<FieldTest, WireError> {
    let take_value = |input: &mut Bytes| take_bytes(input, "value of a field", FieldTest::VALUE_BYTES_MAX);
    let pointer = take_bytes(input, "pointer", TEXT_BYTES_MAX)?;
    let values = take_list(input, FieldTest::VALUES_MAX, take_value)?;

    let pointer = std::str::from_utf8(&pointer).map_err(|_| WireError::Value("condition"))?;
    FieldTest::new(pointer, &values[..]).ok_or(WireError::Value("condition"))
}

pub(super) fn take_etag(input: &mut Bytes) -> Result<ETag, WireError> {
    let bytes = take_bytes(input, "ETag", ETAG_BYTES_MAX)?;
    let text = std::str::from_utf8(&bytes).map_err(|_| WireError::Value("ETag"))?;
    ETag::parse(text).map_err(|_| WireError::Value("ETag"))
}

/// Writes those fields of an attempt that are set. If none is, nothing is written, so earlier releases can read the
/// message.
pub(super) fn put_attempt(out: &mut Vec<u8>, attempt: &Attempt) {
    // `since_us` is the earliest time at which the first attempt can have begun, in µs since 1970.
    if attempt.is_retry {
        out.extend_from_slice(&attempt.since_us.to_le_bytes());
    }

    put_citations(out, &attempt.citations);

    if let Some(series) = attempt.series {
        out.extend_from_slice(&series.to_bits().to_le_bytes());
    }
    if let Some(fingerprint) = attempt.fingerprint {
        out.extend_from_slice(&fingerprint.get().to_le_bytes());
    }
}

/// Takes an attempt. `flags` is the write's second byte of flags, which says which fields are present. The fields of
/// `Attempt` that `put_attempt` does not write get their defaults here.
pub(super) fn take_attempt(input: &mut Bytes, flags: u8) -> Result<Attempt, WireError> {
    let has = |flag: u8| flags & flag != 0;
    // The write is a retry, by the client or by a node that forwards it. Only then is `since_us` sent.
    let is_repeated = has(IS_RETRY);
    // The client itself has marked the write as a retry. This flag has no field.
    let is_resent = has(IS_CLIENT_RETRY);

    let since_us = if is_repeated { take_u64(input)? } else { 0 };
    let citations = if has(HAS_CITATIONS) { take_citations(input)? } else { Bytes::new() };
    let series = if has(HAS_SERIES) { Some(take_series(input)?) } else { None };
    let fingerprint = if has(HAS_FINGERPRINT) { Some(take_fingerprint(input)?) } else { None };

    Ok(Attempt {
        is_retry: is_repeated,
        is_client_retry: is_resent,
        since_us,
        series,
        citations,
        fingerprint,
        ..Attempt::default()
    })
}

/// Takes the write's position among those that its client sends one at a time.
fn take_series(input: &mut Bytes) -> Result<Series, WireError> {
    Series::from_bits(take_u64(input)?).ok_or(WireError::Value("series"))
}

/// Takes the hash of the request's `Idempotency-Key` and content.
fn take_fingerprint(input: &mut Bytes) -> Result<NonZeroU64, WireError> {
    NonZeroU64::new(take_u64(input)?).ok_or(WireError::Value("fingerprint"))
}

/// Writes the receipts that a client's context token cites. If there are none it writes nothing, so earlier releases
/// can read the message. The caller records in a flag or in the message's kind whether there are any.
pub(super) fn put_citations(out: &mut Vec<u8>, citations: &[u8]) {
    if !citations.is_empty() {
        put_bytes(out, citations);
    }
}

/// Takes the citations of a message that claims to have some.
pub(super) fn take_citations(input: &mut Bytes) -> Result<Bytes, WireError> {
    let citations = take_bytes(input, "citations", ContextTokens::CHARS_MAX)?;
    if citations.is_empty() {
        return Err(WireError::Value("citations"));
    }
    Ok(citations)
}
