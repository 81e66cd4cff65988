//! Encoding of the parts that few changes have: the place in a batch, further versions, inherited requests, and some flags. From
//! cluster version 9 on.

use bytes::Bytes;
use rondo_storage::store::Change;
use rondo_storage::versions::{LinePosition, Receipts};

use super::{OF_BATCH, put_change, take_change};
use crate::bucket::Bucket;
use crate::wire::{WireError, put_bytes, put_len, take_bytes, take_len, take_u8, take_u16, take_u64};

const HAS_PLACE: u8 = 1;
const HAS_BESIDE: u8 = 2;
const IS_EXTRA: u8 = 4;
/// From cluster version 10 on.
const IS_RESTORED: u8 = 8;
/// From cluster version 11 on.
const IS_RESTORE: u8 = 128;
/// From cluster version 11 on.
const GUARDS_TTL: u8 = 64;
/// From cluster version 11 on.
const INHERITS: u8 = 16;
const ALL_FLAGS: u8 = HAS_PLACE | HAS_BESIDE | IS_EXTRA | IS_RESTORED | IS_RESTORE | GUARDS_TTL | INHERITS;
const INHERITED_BYTES_MAX: usize = Receipts::KEPT * size_of::<u64>();
const NO_RANK: u16 = u16::MAX;

pub(super) fn has_parts(change: &Change) -> bool {
    flags(change) != 0
}

fn flags(change: &Change) -> u8 {
    let flags = [
        (HAS_PLACE, change.attempt.position.is_some()),
        (HAS_BESIDE, change.beside.is_some()),
        (IS_EXTRA, change.attempt.is_extra),
        (IS_RESTORED, change.metadata.is_restored),
        (IS_RESTORE, change.attempt.is_restore),
        (GUARDS_TTL, change.attempt.guards_ttl),
        (INHERITS, !change.attempt.inherited.is_empty()),
    ];
    flags.iter().filter(|(_, is_set)| *is_set).fold(0, |all, (flag, _)| all | flag)
}

/// A change without such parts takes no byte, so earlier releases can read it.
pub(super) fn put_parts(out: &mut Vec<u8>, change: &Change) {
    out.extend(has_parts(change).then(|| flags(change)));
    if let Some(LinePosition { batch, index, rank }) = change.attempt.position {
        out.extend_from_slice(&batch.to_le_bytes());
        out.extend_from_slice(&index.to_le_bytes());
        out.extend_from_slice(&rank.unwrap_or(NO_RANK).to_le_bytes());
    }
    if !change.attempt.inherited.is_empty() {
        put_bytes(out, &change.attempt.inherited);
    }
    if let Some(versions) = &change.beside {
        put_len(out, versions.len());
        versions.iter().for_each(|version| put_change(out, version));
    }
}

pub(super) fn take_parts(input: &mut Bytes, mut change: Change) -> Result<Change, WireError> {
    let flags = take_u8(input)?;
    if flags == 0 || flags & !ALL_FLAGS != 0 {
        return Err(WireError::Value("parts of a line"));
    }
    change.attempt.is_extra = flags & IS_EXTRA != 0;
    change.attempt.is_restore = flags & IS_RESTORE != 0;
    change.attempt.guards_ttl = flags & GUARDS_TTL != 0;
    change.metadata.is_restored = flags & IS_RESTORED != 0;
    if flags & HAS_PLACE != 0 {
        let (batch, index, rank) = (take_u64(input)?, take_u16(input)?, take_u16(input)?);
        change.attempt.position = Some(LinePosition { batch, index, rank: Some(rank).filter(|rank| *rank != NO_RANK) });
    }
    if flags & INHERITS != 0 {
        change.attempt.inherited = take_bytes(input, "inherited requests", INHERITED_BYTES_MAX)?;
        if change.attempt.inherited.is_empty() {
            return Err(WireError::Value("inherited requests"));
        }
    }
    if flags & HAS_BESIDE != 0 {
        let (len, max) = (take_len(input)?, usize::from(Bucket::SIBLINGS_MAX));
        if len > max {
            return Err(WireError::TooLong { what: "versions of a line", len, max });
        }
        change.beside = Some((0..len).map(|_| take_version(input)).collect::<Result<_, _>>()?);
    }
    Ok(change)
}

/// A version has no such parts of its own. Otherwise a message could nest them until the stack overflows.
fn take_version(input: &mut Bytes) -> Result<Change, WireError> {
    match input.get(1) {
        Some(second) if second & OF_BATCH != 0 => Err(WireError::Value("version of a line")),
        _ => take_change(input),
    }
}
