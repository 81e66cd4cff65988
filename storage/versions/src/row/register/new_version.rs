//! Computes the value and the metadata that a write gives a register, once the write's conditions are known to hold.
//!
//! The key's leader calls `new_value`, and then `new_version`. `current` is the register before the write, and
//! `current.live(now_us)` yields its version unless that is deleted or expired. The write is a `Change`, of one of
//! these kinds:
//!
//! | write | operation | `change.edit` | old value | new value |
//! |---|---|---|---|---|
//! | PUT or DELETE | `Write` | none | any | `change.value` |
//! | patch `{"b":2}` | `Write` | the patch | `{"a":1}` | `{"a":1,"b":2}` |
//! | add 2 | `Add` | none | `5` | `7` |
//! | add 2 to `/a` | `Add` | the addition | `{"a":1}` | `{"a":3}` |

use bytes::Bytes;
use rondo_simulation::mutant;

use super::{Operation, WriteFacts, without_dot};
use crate::document::DocumentError;
use crate::register::number_text;
use crate::{Change, Metadata, Object, PastWrite, Sibling};

/// The value that a write stores.
pub(super) struct NewValue {
    /// `None` for a delete.
    value: Option<Bytes>,
    /// The number after an addition: the whole value, or the field that was added to. `None` for other writes.
    sum: Option<i64>,
}

/// Why an addition or an edit cannot be applied to the present value.
pub(super) enum ValueError {
    /// The present value is not an integer, or the sum overflows.
    NotANumber,
    /// The edit does not apply to the present JSON, or the sum is outside the client's bounds.
    Invalid(DocumentError),
}

/// Computes the value of a write: the edited JSON, the sum of an addition, or simply the value that the client has
/// sent.
pub(super) fn new_value(
    operation: &Operation,
    change: &Change,
    current: &Object,
    now_us: u64,
) -> Result<NewValue, ValueError> {
    let new = match (&change.edit, operation) {
        (Some(edit), _) => {
            let json = current.live(now_us).next().and_then(|version| version.value.as_deref());
            let (json, sum) = edit.applied_to(json).map_err(ValueError::Invalid)?;
            NewValue { value: Some(json), sum }
        }
        (None, Operation::Add(summand, ..)) => {
            let number = current.number(now_us).ok_or(ValueError::NotANumber)?;
            let sum = number.checked_add(*summand).ok_or(ValueError::NotANumber)?;
            NewValue { value: Some(number_text(sum)), sum: Some(sum) }
        }
        (None, _) => NewValue { value: change.value.clone(), sum: None },
    };

    if mutant("ignores bounds") {
        return Ok(new);
    }
    // A client can give an addition a minimum and a maximum, for example to keep a stock from falling below 0.
    if let Operation::Add(_, bounds, _) = operation
        && let Some(sum) = new.sum
        && !bounds.allow(sum)
    {
        return Err(ValueError::Invalid(DocumentError::OutOfBounds(sum)));
    }
    Ok(new)
}

/// Builds the version with this value.
///
/// The last item of `metadata.past_writes` identifies the request that wrote the version. Its `counter` and the
/// version's dot are placeholders here. The caller fills them in once the store has chosen the dot.
pub(super) fn new_version(new: NewValue, change: &Change, current: &Object, facts: &WriteFacts<'_>) -> Sibling {
    let NewValue { value, sum } = new;
    let now_us = facts.now_us;

    // Before cluster version 8, a row has no receipts, so each version lists the earlier writes too, in order to
    // recognise their retries.
    let earlier_writes = match current.register() {
        Some(version) if !facts.keeps_receipts(current) => &version.metadata.past_writes[..],
        _ => &[],
    };
    let own_write = PastWrite { id: change.metadata.write_id, counter: 0, sum, at_ms: now_us / 1_000 };
    let past_writes = PastWrite::remember(earlier_writes, own_write);

    // A tombstone never expires.
    let expiration = if value.is_some() { change.ttl } else { None };
    let expires_us = facts.expires_us(expiration);
    // A register's version has its request id in `past_writes`, so `write_id` stays unset.
    let mut metadata =
        Metadata { modified_us: now_us, expires_us, write_id: 0, past_writes, intent: None, ..change.metadata.clone() };

    // An edit changes only a part of the value, so the user metadata stays. The expiry time stays too if the edit asks
    // for that.
    if let Some(edit) = &change.edit
        && let Some(before) = current.live(now_us).next()
    {
        metadata.user.clone_from(&before.metadata.user);
        if edit.keeps_ttl {
            metadata.expires_us = before.metadata.expires_us;
        }
    }

    // An addition stores its sum as text. If the old number had a JSON content type, the sum keeps that type. Otherwise
    // listings and watches would suddenly show the number as a string.
    if sum.is_some()
        && let Some(before) = current.live(now_us).find(|version| is_json(version))
    {
        metadata.content_type = before.metadata.content_type.clone();
    }

    without_dot(value, metadata)
}

fn is_json(version: &Sibling) -> bool {
    std::str::from_utf8(&version.metadata.content_type).is_ok_and(rondo_text::is_json)
}
