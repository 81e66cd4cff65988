//! Encoding of what a change has beside its value: its condition, its edit of a document, and its attempt.

use std::num::NonZeroU64;

use bytes::Bytes;
use rondo_storage::store::{Attempt, Condition};
use rondo_storage::versions::document::{Action, DocumentError, Edit, FieldTest, Fields, JsonPatch, Mismatch, Path};
use rondo_storage::versions::{ContextTokens, ETag, Series};

use super::{CITING, FINGERPRINTED, IN_SERIES, REPEATED, RESENT};
use crate::wire::{
    TEXT_BYTES_MAX, WireError, put_bytes, put_len, take_bytes, take_len, take_u8, take_u16, take_u32, take_u64,
};

/// The errors that a replica can find. The node that the client has asked finds bad JSON.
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
/// The codes of the errors that have fields. They leave room for the list above to grow.
const OUT_OF_BOUNDS: u8 = 128;
const PATCH_FAILED: u8 = 129;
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

/// The fields are not written: the change's value has their text.
pub(super) fn put_edit(out: &mut Vec<u8>, edit: &Edit) {
    match &edit.action {
        Action::Replace(_) => out.push(0),
        Action::Patch(_) => out.push(1),
        Action::Add(path, amount) => {
            out.push(2);
            out.extend_from_slice(&amount.to_le_bytes());
            put_bytes(out, path.pointer().as_bytes());
        }
        Action::Refresh => out.push(3),
        Action::Delete => out.push(4),
        Action::JsonPatch(_) => out.push(5),
    }
    out.push(u8::from(edit.keeps_ttl));
    out.extend_from_slice(&edit.bytes_max.to_le_bytes());
    put_bytes(out, &edit.seen_fields);
}

pub(super) fn take_edit(input: &mut Bytes, value: &[u8]) -> Result<Edit, WireError> {
    let action = match take_u8(input)? {
        0 => Fields::of_document(value).ok().map(Action::Replace),
        1 => Fields::of_patch(value).ok().map(Action::Patch),
        2 => {
            let (amount, pointer) = (take_u64(input)? as i64, take_bytes(input, "pointer", TEXT_BYTES_MAX)?);
            let names = std::str::from_utf8(&pointer).ok().and_then(Path::names_of);
            names.and_then(|names| Path::new(&names).ok()).map(|path| Action::Add(path, amount))
        }
        3 => Some(Action::Refresh),
        4 => Some(Action::Delete),
        5 => JsonPatch::parse(value).ok().map(Action::JsonPatch),
        _ => None,
    };
    let action = action.ok_or(WireError::Value("edit"))?;
    let (keeps_ttl, bytes_max) = (take_u8(input)? != 0, take_u32(input)?);
    Ok(Edit { action, keeps_ttl, bytes_max, seen_fields: take_bytes(input, "sight", TEXT_BYTES_MAX)? })
}

pub(super) fn put_error(out: &mut Vec<u8>, error: &DocumentError) {
    match error {
        DocumentError::OutOfBounds(sum) => {
            out.push(OUT_OF_BOUNDS);
            out.extend_from_slice(&sum.to_le_bytes());
        }
        DocumentError::PatchFailed(index, why) => {
            out.extend_from_slice(&[PATCH_FAILED, code_in(&MISMATCHES, why)]);
            out.extend_from_slice(&index.to_le_bytes());
        }
        _ => out.push(code_in(&ERRORS, error)),
    }
}

fn code_in<T: PartialEq>(all: &[T], one: &T) -> u8 {
    all.iter().position(|known| known == one).unwrap_or(0) as u8
}

pub(super) fn take_error(input: &mut Bytes) -> Result<DocumentError, WireError> {
    let error = match take_u8(input)? {
        OUT_OF_BOUNDS => Some(DocumentError::OutOfBounds(take_u64(input)? as i64)),
        PATCH_FAILED => {
            let (why, index) = (MISMATCHES.get(usize::from(take_u8(input)?)), take_u16(input)?);
            why.map(|why| DocumentError::PatchFailed(index, *why))
        }
        code => ERRORS.get(usize::from(code)).cloned(),
    };
    error.ok_or(WireError::Value("refusal of an edit"))
}

/// More than the length of any ETag.
const ETAG_BYTES_MAX: usize = 64;

pub(super) fn put_condition(out: &mut Vec<u8>, condition: &Condition) {
    match condition {
        Condition::Absent => out.push(0),
        Condition::Present => out.push(1),
        Condition::AnyOf(etags) => {
            out.push(2);
            put_len(out, etags.len());
            etags.iter().for_each(|etag| put_bytes(out, etag.as_str().as_bytes()));
        }
        Condition::Renewing(etag) => {
            out.push(3);
            put_bytes(out, etag.as_str().as_bytes());
        }
        Condition::Fields(tests) => {
            out.push(4);
            put_len(out, tests.len());
            for test in tests {
                put_bytes(out, test.pointer().as_bytes());
                put_len(out, test.values().len());
                test.values().iter().for_each(|value| put_bytes(out, value));
            }
        }
    }
}

pub(super) fn take_condition(input: &mut Bytes) -> Result<Condition, WireError> {
    match take_u8(input)? {
        0 => Ok(Condition::Absent),
        1 => Ok(Condition::Present),
        2 => take_parts(input, Condition::ETAGS_MAX, take_etag).map(Condition::AnyOf),
        3 => take_etag(input).map(Condition::Renewing),
        4 => take_parts(input, Condition::FIELDS_MAX, take_field_test).map(Condition::Fields),
        _ => Err(WireError::Value("condition")),
    }
}

/// Reads a list within a condition.
fn take_parts<T>(
    input: &mut Bytes,
    max: usize,
    take: fn(&mut Bytes) -> Result<T, WireError>,
) -> Result<Box<[T]>, WireError> {
    let len = take_len(input)?;
    if len > max {
        return Err(WireError::TooLong { what: "condition", len, max });
    }
    (0..len).map(|_| take(input)).collect()
}

fn take_field_test(input: &mut Bytes) -> Result<FieldTest, WireError> {
    let pointer = take_bytes(input, "pointer", TEXT_BYTES_MAX)?;
    let take_value = |input: &mut Bytes| take_bytes(input, "value of a field", FieldTest::VALUE_BYTES_MAX);
    let values = take_parts(input, FieldTest::VALUES_MAX, take_value)?;
    let test = std::str::from_utf8(&pointer).ok().and_then(|pointer| FieldTest::new(pointer, &values[..]));
    test.ok_or(WireError::Value("condition"))
}

pub(super) fn take_etag(input: &mut Bytes) -> Result<ETag, WireError> {
    let text = take_bytes(input, "ETag", ETAG_BYTES_MAX)?;
    let etag = std::str::from_utf8(&text).ok().and_then(|text| ETag::parse(text).ok());
    etag.ok_or(WireError::Value("ETag"))
}

/// A first attempt without a series, citations and a fingerprint takes no byte, so earlier releases can read it.
pub(super) fn put_attempt(out: &mut Vec<u8>, attempt: &Attempt) {
    if attempt.is_repeated {
        out.extend_from_slice(&attempt.since_us.to_le_bytes());
    }
    put_citations(out, &attempt.citations);
    attempt.series.iter().for_each(|series| out.extend_from_slice(&series.to_bits().to_le_bytes()));
    attempt.fingerprint.iter().for_each(|fingerprint| out.extend_from_slice(&fingerprint.get().to_le_bytes()));
}

pub(super) fn take_attempt(input: &mut Bytes, flags: u8) -> Result<Attempt, WireError> {
    let [is_repeated, is_resent, has_series] = [REPEATED, RESENT, IN_SERIES].map(|flag| flags & flag != 0);
    let since_us = if is_repeated { take_u64(input)? } else { 0 };
    let citations = take_citations(input, flags & CITING != 0)?;
    let series =
        has_series.then(|| Series::from_bits(take_u64(input)?).ok_or(WireError::Value("series"))).transpose()?;
    let take_fingerprint = || NonZeroU64::new(take_u64(input)?).ok_or(WireError::Value("fingerprint"));
    let fingerprint = (flags & FINGERPRINTED != 0).then(take_fingerprint).transpose()?;
    Ok(Attempt { is_repeated, is_resent, since_us, series, citations, fingerprint, ..Attempt::default() })
}

/// Without citations this takes no byte, so earlier releases can read the message. A flag says whether there are any.
pub(super) fn put_citations(out: &mut Vec<u8>, citations: &[u8]) {
    if !citations.is_empty() {
        put_bytes(out, citations);
    }
}

pub(super) fn take_citations(input: &mut Bytes, is_citing: bool) -> Result<Bytes, WireError> {
    if !is_citing {
        return Ok(Bytes::new());
    }
    let citations = take_bytes(input, "citations", ContextTokens::CHARS_MAX)?;
    if citations.is_empty() { Err(WireError::Value("citations")) } else { Ok(citations) }
}
