//! The encoding of a client's write (a [`Change`]), which a node forwards to a replica or to the leader of a register.
//!
//! Most parts of a change are optional, and an absent part takes no space. Two bytes of flags at the start say which
//! parts follow. Each `put_…` function writes what its `take_…` counterpart reads. There are two layouts:
//!
//! ```text
//! put_forward   flags, flags, N, W, remaining_ms, start_within_ms, siblings_max, key, content
//! put_change    flags, flags, siblings_max, content
//! ```
//!
//! The *content* is the metadata, followed by the optional parts in the order of [`put_content`].

use bytes::Bytes;
use rondo_storage::store::{BlindPut, Change, Expiration, Ttl};
use rondo_storage::versions::{Conflict, Metadata};
use smallvec::SmallVec;

use super::{batch, durability_code, durability_of, edit, flag_if, put_context, take_context, take_n};
use crate::bucket::QuorumKind;
use crate::consistency_level::ConsistencyLevel;
use crate::message::ForwardedWrite;
use crate::wire::{
    OBJECT_BYTES_MAX, TEXT_BYTES_MAX, WireError, put_bytes, put_key, put_len, take_bytes, take_count, take_key,
    take_u8, take_u16, take_u32, take_u64,
};

/// The maximum number of `Rondo-Meta-*` fields.
const USER_FIELDS_MAX: usize = 64;

// The first byte of flags. Only a forwarded write uses the two highest bits.

const HAS_CONTEXT: u8 = 1;
const HAS_VALUE: u8 = 2;
/// A write without a context adds a sibling instead of overwriting.
const BLIND_SIBLING: u8 = 4;
const LAST_WRITER_WINS: u8 = 8;
const HAS_CONDITION: u8 = 16;
const HAS_TTL: u8 = 32;
const IS_SLOPPY: u8 = 64;
/// No replica that was asked earlier can have begun the write.
const IS_FIRST: u8 = 128;

// The second byte of flags. Its lowest bit is the durability.

/// The change ends with rarely used parts, which the module `batch` encodes.
pub(super) const HAS_BATCH_PARTS: u8 = 2;
/// The change includes a hash of its `Idempotency-Key` and its content, by which a retry is recognised for certain.
pub(super) const HAS_FINGERPRINT: u8 = 4;
/// The change includes *citations*: records of the writes that the client has seen, so that it replaces their
/// retries too.
pub(super) const HAS_CITATIONS: u8 = 8;
/// The client itself has marked the request as a retry. `IS_RETRY` is set for the retries of a forwarding node too.
pub(super) const IS_CLIENT_RETRY: u8 = 16;
/// The change names its series: the writes that its client sends one at a time.
pub(super) const HAS_SERIES: u8 = 32;
/// An earlier attempt may have been applied. The change includes the time of the first attempt.
pub(super) const IS_RETRY: u8 = 64;
/// An edit of a document, such as a patch or an increment, follows the value.
const HAS_EDIT: u8 = 128;
const ALL_SECOND_FLAGS: u8 =
    HAS_BATCH_PARTS | HAS_FINGERPRINT | HAS_CITATIONS | IS_CLIENT_RETRY | HAS_SERIES | IS_RETRY | HAS_EDIT;

fn first_flags(change: &Change) -> u8 {
    flag_if(HAS_CONTEXT, change.context.is_some())
        | flag_if(HAS_VALUE, change.value.is_some())
        | flag_if(BLIND_SIBLING, change.blind == BlindPut::Sibling)
        | flag_if(LAST_WRITER_WINS, change.conflict == Conflict::Lww)
        | flag_if(HAS_CONDITION, change.condition.is_some())
        | flag_if(HAS_TTL, change.ttl.is_some())
}

fn second_flags(change: &Change) -> u8 {
    let attempt = &change.attempt;
    durability_code(change.durability)
        | flag_if(HAS_BATCH_PARTS, batch::has_parts(change))
        | flag_if(HAS_FINGERPRINT, attempt.fingerprint.is_some())
        | flag_if(HAS_CITATIONS, !attempt.citations.is_empty())
        | flag_if(IS_CLIENT_RETRY, attempt.is_client_retry)
        | flag_if(HAS_SERIES, attempt.series.is_some())
        | flag_if(IS_RETRY, attempt.is_retry)
        | flag_if(HAS_EDIT, change.edit.is_some())
}

/// Writes a forwarded write. Its own fields come between the flags and the content of its change.
pub(super) fn put_forward(out: &mut Vec<u8>, write: &ForwardedWrite) {
    let change = &write.change;
    let is_sloppy = write.quorum == QuorumKind::Sloppy;
    let flags = first_flags(change) | flag_if(IS_SLOPPY, is_sloppy) | flag_if(IS_FIRST, write.is_first);

    out.extend_from_slice(&[flags, second_flags(change), write.n.get(), write.w.code()]);
    out.extend_from_slice(&write.remaining_ms.to_le_bytes());
    out.extend_from_slice(&write.start_within_ms.to_le_bytes());
    out.extend_from_slice(&change.siblings_max.to_le_bytes());
    put_key(out, &write.key);
    put_content(out, change);
}

pub(super) fn take_forward(input: &mut Bytes) -> Result<ForwardedWrite, WireError> {
    let first_flags = take_u8(input)?;
    let second_flags = take_u8(input)?;
    let n = take_n(input)?;
    let w = ConsistencyLevel::from_code(take_u8(input)?).ok_or(WireError::Value("w"))?;
    let remaining_ms = take_u32(input)?;
    let start_within_ms = take_u32(input)?;
    let siblings_max = take_u16(input)?;
    let key = take_key(input)?;
    let change = take_content(input, first_flags, second_flags, siblings_max)?;

    let quorum = if first_flags & IS_SLOPPY != 0 { QuorumKind::Sloppy } else { QuorumKind::Strict };
    let is_first = first_flags & IS_FIRST != 0;
    // `is_local` is not encoded, because only the sender uses it, to choose a connection.
    Ok(ForwardedWrite { key, change, n, w, quorum, remaining_ms, start_within_ms, is_first, is_local: false })
}

/// Writes a change that is part of something else: an operation on a register, or another change.
pub(super) fn put_change(out: &mut Vec<u8>, change: &Change) {
    out.extend_from_slice(&[first_flags(change), second_flags(change)]);
    out.extend_from_slice(&change.siblings_max.to_le_bytes());
    put_content(out, change);
}

pub(super) fn take_change(input: &mut Bytes) -> Result<Change, WireError> {
    let first_flags = take_u8(input)?;
    let second_flags = take_u8(input)?;
    let siblings_max = take_u16(input)?;
    take_content(input, first_flags, second_flags, siblings_max)
}

/// Writes the parts of a change whose length varies.
fn put_content(out: &mut Vec<u8>, change: &Change) {
    // A TTL normally counts from the write, and `until_us` is 0. A value that is restored from a dump expires at the
    // fixed time `until_us` instead. That time is sent in place of the metadata's `expires_us`. An earlier release
    // ignores it, and counts the TTL from the write.
    let fixed_expiry_us = change.ttl.map_or(0, |expiration| expiration.until_us);
    put_metadata(out, &change.metadata, fixed_expiry_us);

    if let Some(expiration) = &change.ttl {
        out.extend_from_slice(&expiration.ttl.seconds().to_le_bytes());
    }
    if let Some(condition) = &change.condition {
        edit::put_condition(out, condition);
    }
    if let Some(context) = &change.context {
        put_context(out, context);
    }
    if let Some(value) = &change.value {
        put_bytes(out, value);
    }
    if let Some(edit) = &change.edit {
        edit::put_edit(out, edit);
    }

    // The attempt is what a replica needs to recognise a retry: the first attempt's time, the citations, the series and
    // the fingerprint.
    edit::put_attempt(out, &change.attempt);
    batch::put_parts(out, change);
}

fn take_content(input: &mut Bytes, first_flags: u8, second_flags: u8, siblings_max: u16) -> Result<Change, WireError> {
    let has = |flag: u8| first_flags & flag != 0;

    // The encoded `expires_us` is really the fixed expiry time of the TTL, so it is moved there.
    let mut metadata = take_metadata(input)?;
    let until_us = std::mem::take(&mut metadata.expires_us);

    let ttl = if has(HAS_TTL) { Some(Expiration { ttl: take_ttl(input)?, until_us }) } else { None };
    let condition = if has(HAS_CONDITION) { Some(edit::take_condition(input)?) } else { None };
    let context = if has(HAS_CONTEXT) { Some(take_context(input)?) } else { None };
    let value = if has(HAS_VALUE) { Some(take_bytes(input, "value", OBJECT_BYTES_MAX)?) } else { None };
    let edit = if second_flags & HAS_EDIT != 0 {
        // If the edit has JSON, such as a patch, that is the change's value, which was read above.
        let json = value.as_deref().unwrap_or_default();
        Some(Box::new(edit::take_edit(input, json)?))
    } else {
        None
    };
    let attempt = edit::take_attempt(input, second_flags)?;

    let blind = if has(BLIND_SIBLING) { BlindPut::Sibling } else { BlindPut::Overwrite };
    let conflict = if has(LAST_WRITER_WINS) { Conflict::Lww } else { Conflict::Siblings };
    // Removing the other flags leaves the lowest bit, which is the durability.
    let durability = durability_of(second_flags & !ALL_SECOND_FLAGS)?;

    let change = Change {
        edit,
        context,
        blind,
        conflict,
        condition,
        value,
        metadata,
        ttl,
        siblings_max,
        durability,
        attempt,
        // `findings`, the result of the coordinator's read before the write, is never sent. `further_versions` comes
        // with the batch parts below.
        findings: Default::default(),
        further_versions: None,
    };

    if second_flags & HAS_BATCH_PARTS != 0 {
        return batch::take_parts(input, change);
    }
    Ok(change)
}

fn take_ttl(input: &mut Bytes) -> Result<Ttl, WireError> {
    let seconds = take_u32(input)?;
    Ttl::new(seconds.into()).map_err(|_| WireError::Value("ttl"))
}

fn put_metadata(out: &mut Vec<u8>, metadata: &Metadata, expires_us: u64) {
    for number in [metadata.modified_us, expires_us, metadata.write_id] {
        out.extend_from_slice(&number.to_le_bytes());
    }

    put_bytes(out, &metadata.content_type);
    put_bytes(out, &metadata.content_encoding);

    put_len(out, metadata.user.len());
    for (name, value) in &metadata.user {
        put_bytes(out, name);
        put_bytes(out, value);
    }
}

fn take_metadata(input: &mut Bytes) -> Result<Metadata, WireError> {
    let modified_us = take_u64(input)?;
    let expires_us = take_u64(input)?;
    let write_id = take_u64(input)?;
    if write_id == 0 {
        return Err(WireError::Value("write id"));
    }

    let content_type = take_bytes(input, "content type", TEXT_BYTES_MAX)?;
    let content_encoding = take_bytes(input, "content encoding", TEXT_BYTES_MAX)?;

    let field_count = take_count(input, "user metadata", USER_FIELDS_MAX)?;
    let mut user = SmallVec::with_capacity(field_count);
    for _ in 0..field_count {
        let name = take_bytes(input, "metadata name", TEXT_BYTES_MAX)?;
        let value = take_bytes(input, "metadata value", TEXT_BYTES_MAX)?;
        user.push((name, value));
    }

    Ok(Metadata { content_type, content_encoding, user, modified_us, expires_us, write_id, ..Metadata::default() })
}
