//! The encoding of the rarely used parts of a client's write (a [`Change`]), from cluster version 9 on.
//!
//! Most of these parts serve batches, restores from a dump, and conversions of a bucket to another mode. They come last
//! in a change, and `HAS_BATCH_PARTS` among the change's own flags announces them. A change that has none of them omits
//! all of this, so earlier releases can read it.
//!
//! ```text
//! flags                       1 byte, never 0
//! batch, index, rank          8 + 2 + 2 bytes     if HAS_POSITION
//! length, request ids         8 bytes for each    if HAS_INHERITED_REQUESTS
//! count, that many changes                        if HAS_FURTHER_VERSIONS
//! ```
//!
//! The other flags are plain booleans, and the bit 32 is unused. A *line* is one write of a batch.

use bytes::Bytes;
use rondo_storage::store::Change;
use rondo_storage::versions::{LinePosition, Receipts};

use super::change::{HAS_BATCH_PARTS, put_change, take_change};
use super::flag_if;
use crate::bucket::Bucket;
use crate::wire::{WireError, put_bytes, put_len, take_bytes, take_count, take_u8, take_u16, take_u64};

/// The position of the line in its batch follows. It consists of a hash that names the batch, the line's index, and its
/// *rank*: the number of earlier lines that write the same key.
const HAS_POSITION: u8 = 1;
/// Further versions follow (`Change::further_versions`), which the write stores as siblings of its own version.
const HAS_FURTHER_VERSIONS: u8 = 2;
/// The line's batch has very many lines in progress at once. To save memory, a replica refuses the line as busy rather
/// than hold a large old value, and the batch then sends it again as an ordinary request.
const IS_EXTRA: u8 = 4;
/// A conditional restore writes the version. Unlike `IS_RESTORE`, this mark is stored in the version's metadata, where
/// it makes the version yield to concurrent writes. From cluster version 10 on.
const IS_RESTORED: u8 = 8;
/// The ids of the key's latest requests follow, so that their retries are still recognised after the bucket is
/// converted. From cluster version 11 on.
const HAS_INHERITED_REQUESTS: u8 = 16;
/// A register refuses the write if its current value has a TTL, so that an increment does not remove the TTL unnoticed.
/// From cluster version 11 on.
const GUARDS_TTL: u8 = 64;
/// An operator is restoring the key, so a higher limit applies to the size of its siblings. From cluster version 11 on.
const IS_RESTORE: u8 = 128;
const ALL_FLAGS: u8 =
    HAS_POSITION | HAS_FURTHER_VERSIONS | IS_EXTRA | IS_RESTORED | HAS_INHERITED_REQUESTS | GUARDS_TTL | IS_RESTORE;

/// The limit for the ids of `HAS_INHERITED_REQUESTS`: 8 bytes for each receipt that a key keeps.
const INHERITED_BYTES_MAX: usize = Receipts::KEPT * size_of::<u64>();
/// Stands for a [`LinePosition::rank`] of `None`. The rank is unknown if the client has replaced some lines with
/// placeholders, which name no key.
const NO_RANK: u16 = u16::MAX;

pub(super) fn has_parts(change: &Change) -> bool {
    flags(change) != 0
}

fn flags(change: &Change) -> u8 {
    flag_if(HAS_POSITION, change.attempt.position.is_some())
        | flag_if(HAS_FURTHER_VERSIONS, change.further_versions.is_some())
        | flag_if(IS_EXTRA, change.attempt.is_extra)
        | flag_if(IS_RESTORED, change.metadata.is_restored)
        | flag_if(HAS_INHERITED_REQUESTS, !change.attempt.inherited.is_empty())
        | flag_if(GUARDS_TTL, change.attempt.guards_ttl)
        | flag_if(IS_RESTORE, change.attempt.is_restore)
}

pub(super) fn put_parts(out: &mut Vec<u8>, change: &Change) {
    if !has_parts(change) {
        return;
    }
    out.push(flags(change));

    if let Some(LinePosition { batch, index, rank }) = change.attempt.position {
        out.extend_from_slice(&batch.to_le_bytes());
        out.extend_from_slice(&index.to_le_bytes());
        out.extend_from_slice(&rank.unwrap_or(NO_RANK).to_le_bytes());
    }

    if !change.attempt.inherited.is_empty() {
        put_bytes(out, &change.attempt.inherited);
    }

    if let Some(versions) = &change.further_versions {
        put_len(out, versions.len());
        for version in versions {
            put_change(out, version);
        }
    }
}

/// Takes the parts, and adds them to a change that is otherwise complete.
pub(super) fn take_parts(input: &mut Bytes, mut change: Change) -> Result<Change, WireError> {
    let flags = take_u8(input)?;
    let has_unknown_flags = flags & !ALL_FLAGS != 0;
    if flags == 0 || has_unknown_flags {
        return Err(WireError::Value("parts of a line"));
    }

    change.attempt.is_extra = flags & IS_EXTRA != 0;
    change.attempt.is_restore = flags & IS_RESTORE != 0;
    change.attempt.guards_ttl = flags & GUARDS_TTL != 0;
    change.metadata.is_restored = flags & IS_RESTORED != 0;

    if flags & HAS_POSITION != 0 {
        change.attempt.position = Some(take_position(input)?);
    }

    if flags & HAS_INHERITED_REQUESTS != 0 {
        change.attempt.inherited = take_bytes(input, "inherited requests", INHERITED_BYTES_MAX)?;
        if change.attempt.inherited.is_empty() {
            return Err(WireError::Value("inherited requests"));
        }
    }

    if flags & HAS_FURTHER_VERSIONS != 0 {
        let count = take_count(input, "versions of a line", usize::from(Bucket::SIBLINGS_MAX))?;
        let versions = (0..count).map(|_| take_further_version(input)).collect::<Result<_, _>>()?;
        change.further_versions = Some(versions);
    }

    Ok(change)
}

fn take_position(input: &mut Bytes) -> Result<LinePosition, WireError> {
    let batch = take_u64(input)?;
    let index = take_u16(input)?;
    let rank = match take_u16(input)? {
        NO_RANK => None,
        rank => Some(rank),
    };
    Ok(LinePosition { batch, index, rank })
}

fn take_further_version(input: &mut Bytes) -> Result<Change, WireError> {
    // A further version is itself a change, but must not have any of these parts. Otherwise a message could nest
    // versions until the stack overflows. Every change begins with two bytes of flags, and `HAS_BATCH_PARTS` in the
    // second announces these parts.
    if let Some(second_flags) = input.get(1)
        && second_flags & HAS_BATCH_PARTS != 0
    {
        return Err(WireError::Value("version of a line"));
    }

    take_change(input)
}
