//! Compares a request with the version that the row stores under the request's id, to tell whether it is a retry.
//!
//! The request is a `Change`. If it has an `Idempotency-Key`, its id is:
//!
//! ```text
//! 1 bit   47 bits                     16 bits
//! set     hash of Idempotency-Key     hash of the content
//! ```
//!
//! A client may wrongly use one key for two different writes, and once in 65,536 times their ids are then equal. So
//! while the row still has the earlier version, the value and the metadata are compared too. Two callers ask, and each
//! acts only on `true`:
//!
//! | function | called when | `true` means |
//! |---|---|---|
//! | `differs_in_content` | the row has a receipt with the id | certainly no retry: refuse the request |
//! | `would_write` | the request's condition has failed | its own first attempt is the cause: succeed |
//!
//! They are not opposites. If the version has expired and its value is gone, neither can be shown, and both are false.
//!
//! `under_stored_id` is compatibility code, for versions that are stored under an older form of the id.

use std::borrow::Cow;

use crate::{Change, Metadata, Object, Sibling};

/// The first bit of an id, which says that a client has chosen it.
const CHOSEN_BY_CLIENT: u64 = 1 << 63;

/// Returns the write, with its id changed if the row has its first attempt under an older form of that id. That is
/// rare, and otherwise the write is returned as it is. The case is:
///
/// 1. A client writes, and loses the response.
/// 2. The data directory is migrated from an older format. Migrated versions have the whole hash of their
///    `Idempotency-Key` as their id, without the first bit and the content.
/// 3. The client retries. Under its own id, the retry would become a sibling.
pub(in crate::row) fn under_stored_id<'a>(change: &'a Change, row: &Object) -> Cow<'a, Change> {
    let own_id = change.metadata.write_id;
    let first_attempt = row.siblings.iter().find(|stored| {
        // Setting the first bit gives an old id the present form, but for the last 16 bits. `is_same_request` ignores
        // those, so the content itself is compared.
        let marked_id = stored.metadata.write_id | CHOSEN_BY_CLIENT;
        Metadata::is_same_request(own_id, marked_id) && has_content_of(change, stored)
    });

    // 0 stands for no first attempt.
    let stored_id = first_attempt.map_or(0, |stored| stored.metadata.write_id);
    if stored_id == 0 || stored_id == own_id {
        return Cow::Borrowed(change);
    }

    let mut change = change.clone();
    change.metadata.write_id = stored_id;
    Cow::Owned(change)
}

/// Whether `version`, which has the id of this request, has different content, and so belongs to another request.
/// Without this check:
///
/// 1. Ann PUTs `a` with an `Idempotency-Key`.
/// 2. She PUTs `b` with the same key. The short hashes of `a` and `b` happen to be equal, so the ids are too.
/// 3. She would get the response of the first write, and `b` would be lost.
pub(in crate::row) fn differs_in_content(change: &Change, version: &Sibling) -> bool {
    // Without an `Idempotency-Key`, the client has not chosen the id, and cannot have reused it.
    if !Metadata::is_chosen_by_client(change.metadata.write_id) {
        return false;
    }

    // An edit (a patch or an increment) and a renewal send no whole value, and an expired version has dropped its own.
    // So there is nothing to compare, and the id is trusted.
    let has_dropped_value = version.value.is_none() && !version.is_tombstone();
    if change.edit.is_some() || change.renews() || has_dropped_value {
        return false;
    }

    !has_content_of(change, version)
}

/// Whether `earlier`, which has the id of this request, is what the request would write.
///
/// Say Ann creates a key with `If-None-Match: *`, loses the response, and retries. Her condition now fails, but this
/// returns true for her own version, so she gets a success instead of a 412.
pub(in crate::row) fn would_write(change: &Change, earlier: &Sibling) -> bool {
    // An edit (a patch or an increment) is not stored as it was sent, so the content hash in the id has to suffice.
    change.edit.is_some() || has_content_of(change, earlier)
}

fn has_content_of(change: &Change, version: &Sibling) -> bool {
    let sent = &change.metadata;
    let stored = &version.metadata;
    stored.content_type == sent.content_type
        && stored.content_encoding == sent.content_encoding
        && stored.user == sent.user
        && version.value == change.value
}
