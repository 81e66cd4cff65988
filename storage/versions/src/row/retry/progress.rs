//! The requests that are applied again although the row has their receipt.

use crate::row::value;
use crate::{Change, Conflict, Metadata, Object, Receipt};

/// How far a request has come of which the row has a receipt. Unless it is done, this attempt is applied too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Done,
    /// See [`renews_again`].
    RenewsAgain,
    /// A forwarded overwrite has missed a version at another replica, and its coordinator writes it again to replace that. If it
    /// got the first response instead, the client would read the value that it has overwritten.
    SecondRound,
    /// The same, but the first coordinator failed before its second round, and the forwarding node has asked this replica.
    Abandoned,
}

pub(super) fn progress(earlier: &Receipt, row: &Object, change: &Change) -> Progress {
    // A write with an `Idempotency-Key` has read the replicas before it began, so it needs no second round.
    if Metadata::is_chosen_by_client(earlier.id) {
        return if renews_again(change, row, earlier) { Progress::RenewsAgain } else { Progress::Done };
    }

    // These have read the replicas as well.
    let stores_siblings = change.beside.is_some() && change.conflict != Conflict::Lww;
    if change.edit.is_some() || change.condition.is_some() || stores_siblings {
        return Progress::Done;
    }

    if change.context.as_ref().is_some_and(|context| context.contains(earlier.dot)) {
        return Progress::SecondRound;
    }

    // A retry has finished the write, and its response may be with the client. If a further attempt took its place, the client's
    // next write would not replace that one, and the client would get its own old value as a sibling.
    if earlier.is_retried {
        return Progress::Done;
    }

    // Another client has replaced the version. A further attempt would bring it back.
    if row.written_as(earlier.id).is_none() {
        return Progress::Done;
    }

    let seen = value::seen_by(change, row);
    let mut others = row.siblings.iter().filter(|version| version.metadata.write_id != earlier.id);
    if others.any(|version| seen.contains(version.dot)) { Progress::Abandoned } else { Progress::Done }
}

/// Whether a renewal with this receipt is applied once more.
///
/// Earlier releases ignored the `Idempotency-Key` of a renewal, so a script may use one key for all its renewals. If the second one
/// got the response of the first, its value would expire although each renewal succeeds.
pub(in crate::row) fn renews_again(change: &Change, row: &Object, earlier: &Receipt) -> bool {
    if !change.may_renew_again() {
        return false;
    }

    // A first attempt waits in a frozen node, while its client retries and then sets another TTL. It must not undo that.
    let is_overtaken = match (earlier.series, change.attempt.series) {
        (Some(its), Some(own)) => its == own,
        _ => earlier.is_resent,
    };
    if is_overtaken {
        return false;
    }

    // Another client may have written the key since. The renewal was not meant for that version.
    row.siblings.iter().all(|version| earlier.follows(version))
}
