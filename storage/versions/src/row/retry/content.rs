//! Compares a request with the version that a row has under its id. The id alone is not enough, since a client may use it twice.

use std::borrow::Cow;

use crate::{Change, Metadata, Object, Sibling};

/// The first bit of an id, which says that a client has chosen it.
const CHOSEN_BY_CLIENT: u64 = 1 << 63;

/// The write with the id under which the row already has it.
///
/// 1. A client writes, and loses the response.
/// 2. The data directory is migrated. Migrated versions have the whole hash of their `Idempotency-Key` as their id, without the
///    first bit and the content.
/// 3. The client retries. Under its own id, the retry would become a sibling.
pub(in crate::row) fn under_stored_id<'a>(change: &'a Change, row: &Object) -> Cow<'a, Change> {
    let own_id = change.metadata.write_id;
    let first_attempt = row.siblings.iter().find(|stored| {
        Metadata::is_same_request(own_id, stored.metadata.write_id | CHOSEN_BY_CLIENT) && has_content_of(change, stored)
    });
    let stored_id = first_attempt.map_or(0, |stored| stored.metadata.write_id);
    if stored_id == 0 || stored_id == own_id {
        return Cow::Borrowed(change);
    }

    let mut change = change.clone();
    change.metadata.write_id = stored_id;
    Cow::Owned(change)
}

/// Whether a version that was written under the id of this request belongs to another request.
///
/// A client uses one `Idempotency-Key` for two values, whose short hashes in the id happen to be equal. The second write would get
/// the response of the first one, and its value would be lost.
pub(in crate::row) fn has_only_id_of(change: &Change, version: &Sibling) -> bool {
    if !Metadata::is_chosen_by_client(change.metadata.write_id) {
        return false;
    }

    // Edits and renewals send no whole value, and an expired version has dropped its own. So there is nothing to compare.
    let has_dropped_value = version.value.is_none() && !version.is_tombstone();
    if change.edit.is_some() || change.renews() || has_dropped_value {
        return false;
    }

    !has_content_of(change, version)
}

/// Whether a version with the id of this request is what the request would write.
pub(in crate::row) fn would_write(change: &Change, earlier: &Sibling) -> bool {
    // A document does not keep the text of a request. A part of the id stands for it.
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
