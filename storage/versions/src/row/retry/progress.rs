//! Decides whether a write to an eventual bucket is applied again although the row has its receipt.
//!
//! `retry.rs` asks when it has found a receipt. That normally means that the request is done. There are two exceptions:
//!
//! - **An overwrite can take two rounds.** A blind PUT must replace all earlier writes, but its coordinator may lack
//!   some. The other replicas report such versions when they acknowledge the write. The coordinator may then write the
//!   value again under the same id, with a context that covers those versions and its own first round.
//! - **A script may use one `Idempotency-Key` for all its renewals.** See [`renews_again`].
//!
//! A *round* here is one such writing of the value, not a leader's term. The request is a `Change`: it has an `edit` if
//! it changes a document, and `further_versions` if it stores further versions as siblings of its own.

use crate::row::value;
use crate::{Change, Conflict, Metadata, Object, Receipt};

/// How far a request with a receipt has come. Unless it is done, the present attempt is applied too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestProgress {
    /// The attempt gets the first response again.
    Done,
    /// See [`renews_again`].
    RenewsAgain,
    /// A forwarded overwrite has missed a version at another replica, and its coordinator now writes it again to
    /// replace that version. If it got the first response instead, the client would read the value that it has
    /// overwritten.
    SecondRound,
    /// An overwrite needs its second round, but its coordinator has failed before that. The forwarding node has asked
    /// this replica instead.
    Abandoned,
}

/// Decides how far the request has come that left the receipt `earlier`. `change` is its present attempt.
pub(super) fn progress(earlier: &Receipt, row: &Object, change: &Change) -> RequestProgress {
    // A write with an `Idempotency-Key` has read the replicas before it began, so it needs no second round.
    if Metadata::is_chosen_by_client(earlier.id) {
        if renews_again(change, row, earlier) {
            return RequestProgress::RenewsAgain;
        }
        return RequestProgress::Done;
    }

    // Edits, conditional writes and writes of several siblings also read the replicas first, and need no second round.
    let stores_siblings = change.further_versions.is_some() && change.conflict != Conflict::Lww;
    if change.edit.is_some() || change.condition.is_some() || stores_siblings {
        return RequestProgress::Done;
    }

    // A second round has the dot of the first in its context.
    if change.context.as_ref().is_some_and(|context| context.contains(earlier.dot)) {
        return RequestProgress::SecondRound;
    }

    // 1. A retry has already finished the write (`is_retried`), and the client gets a context with its dot.
    // 2. A further attempt arrives late. If it were applied, the value would get another dot.
    // 3. The client's next write would not cover that dot, and it would get its own old value as a sibling.
    if earlier.is_retried {
        return RequestProgress::Done;
    }

    // Another client has replaced the version. A further attempt would bring it back.
    if row.written_as(earlier.id).is_none() {
        return RequestProgress::Done;
    }

    // The write is unfinished if the row still has a version that the write should replace. `seen` covers all such
    // versions.
    let seen = value::seen_by(change, row);
    let mut others = row.siblings.iter().filter(|version| version.metadata.write_id != earlier.id);
    let has_missed_version = others.any(|version| seen.contains(version.dot));
    if has_missed_version { RequestProgress::Abandoned } else { RequestProgress::Done }
}

/// Whether a renewal with this receipt is applied once more.
///
/// Earlier releases ignored the `Idempotency-Key` of a renewal, so a script may use one key for all its renewals. If the second one
/// got the response of the first, its value would expire although each renewal succeeds.
pub(in crate::row) fn renews_again(change: &Change, row: &Object, earlier: &Receipt) -> bool {
    // Only a renewal that is not marked as a retry can be a new one.
    if !change.may_renew_again() {
        return false;
    }

    // 1. Ann's renewal waits in a frozen node, and her retry succeeds elsewhere.
    // 2. She sets another TTL.
    // 3. The frozen node wakes. Its attempt is not marked as a retry, and would undo the later TTL.
    //
    // If the client numbers its requests (`series`), such an attempt has the same number as the receipt. Otherwise the
    // only sign is that the receipt was left by a client's retry (`is_resent`).
    let is_overtaken = match (earlier.series, change.attempt.series) {
        (Some(stored), Some(sent)) => stored == sent,
        _ => earlier.is_resent,
    };
    if is_overtaken {
        return false;
    }

    // No version may be newer than the receipt: the renewal was not meant for a value that was written since.
    row.siblings.iter().all(|version| earlier.follows(version))
}
