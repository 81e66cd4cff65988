//! Decides whether a write to an eventual bucket is applied again although the row has a receipt of its request.
//!
//! All *attempts* of a request share an id. It comes from the client's `Idempotency-Key`, or else from the node that
//! has forwarded the request to a replica. A receipt with that id normally means that the request is done, and the
//! attempt just gets the first response again. There are two rare exceptions.
//!
//! **An overwrite can take two rounds.** A blind PUT must replace all earlier writes, but its coordinator may lack
//! some:
//!
//! 1. A node forwards Ann's PUT of `new` to the replica n1, which stores it with a receipt: the first *round*.
//! 2. n2 acknowledges the write, but reports that it also has `old`, which n1 has never seen.
//! 3. n1 writes `new` again, under the same id and a later dot, with a context that covers `old` and the first round.
//!    The receipt must not stop this second round, or `old` would stay.
//!
//! That is the case `SecondRound`. If n1 fails before step 3, the forwarding node sends the PUT to n2. n2 finds the
//! receipt, but also still has `old`, so it applies the PUT again. That is the case `Abandoned`.
//!
//! **A script may use one `Idempotency-Key` for all its renewals.** See [`renews_again`].
//!
//! In the code, `change` is the present attempt, and `earlier` is the *receipt*: the row's record of an earlier
//! attempt, with the request's id and the dot that it got. A receipt has two similar flags:
//!
//! - `is_retried`: the request is known to have had several attempts, by its client or by a forwarding node.
//! - `is_resent`, which is narrower: the client itself had marked an applied attempt as a retry.

use crate::row::value;
use crate::{Change, Conflict, Metadata, Object, Receipt};

/// How far a request with a receipt has come. Unless it is done, the present attempt is applied too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestProgress {
    /// The attempt gets the first response again.
    Done,
    /// A new renewal has the `Idempotency-Key` of an earlier one. See [`renews_again`].
    RenewsAgain,
    /// The coordinator of an overwrite writes it again, to replace a version that the first round has missed.
    SecondRound,
    /// An overwrite needs its second round, but its coordinator has failed before that. The forwarding node has asked
    /// this replica instead.
    Abandoned,
}

/// Decides how far the request has come that left the receipt `earlier`. `change` is its present attempt.
pub(super) fn progress(earlier: &Receipt, row: &Object, change: &Change) -> RequestProgress {
    // The id comes from an `Idempotency-Key`. Such a write needs no second round. It reads the replicas before it
    // begins, so its first round already replaces their versions.
    if Metadata::is_chosen_by_client(earlier.id) {
        if renews_again(change, row, earlier) {
            return RequestProgress::RenewsAgain;
        }
        return RequestProgress::Done;
    }

    // Edits of documents, conditional writes, and writes of several siblings at once need no second round either.
    // `further_versions` are such siblings, except with last writer wins: only the write's own version is then stored,
    // so it is an ordinary overwrite.
    let stores_siblings = change.further_versions.is_some() && change.conflict != Conflict::Lww;
    if change.edit.is_some() || change.condition.is_some() || stores_siblings {
        return RequestProgress::Done;
    }

    // Step 3 of the example at the top: only a second round has the dot of the first in its context.
    if change.context.as_ref().is_some_and(|context| context.contains(earlier.dot)) {
        return RequestProgress::SecondRound;
    }

    // What remains is a write that the forwarding node has sent to more than one replica. It is applied again only if
    // the three checks below all show that it was abandoned.
    //
    // First, the receipt must not be from a request that has already been repeated (`is_retried`). Otherwise:
    //
    // 1. That repeat finishes the write, and the client gets a context with its dot.
    // 2. This attempt arrives late, and stores the value under yet another dot.
    // 3. The client's next write does not cover that dot, and gets its own old value as a sibling.
    if earlier.is_retried {
        return RequestProgress::Done;
    }

    // Second, the row must still have a version with this id. If not, another client has replaced it, and this attempt
    // would bring it back.
    if row.written_as(earlier.id).is_none() {
        return RequestProgress::Done;
    }

    // Third, the row must still have another request's version that the write should replace, like `old` in the
    // example. `seen` covers the versions to replace: for an overwrite, all that this replica has, and for a write with
    // a context, that context.
    let seen = value::seen_by(change, row);
    let mut others = row.siblings.iter().filter(|version| version.metadata.write_id != earlier.id);
    let has_missed_version = others.any(|version| seen.contains(version.dot));
    if has_missed_version { RequestProgress::Abandoned } else { RequestProgress::Done }
}

/// Whether a renewal with this receipt is applied once more.
///
/// Earlier releases ignored the `Idempotency-Key` of a renewal, so a script may send the same one with all its
/// renewals. If each only got the response of the first, all would seem to succeed, and the value would still expire.
pub(in crate::row) fn renews_again(change: &Change, row: &Object, earlier: &Receipt) -> bool {
    // `may_renew_again` holds for a renewal that has an `Idempotency-Key` and is not marked as a retry. Only such a
    // request can be a new renewal.
    if !change.may_renew_again() {
        return false;
    }

    // A delayed first attempt is not marked as a retry either, but must not be applied:
    //
    // 1. Ann's renewal waits in a frozen node, and her retry succeeds elsewhere.
    // 2. She sets another TTL.
    // 3. The frozen node wakes, and its attempt would undo the later TTL.
    //
    // If the client numbers its requests (`series`), such an attempt has the same number as the receipt. Otherwise the
    // only sign is that the client had marked the applied attempt as a retry (`is_resent`).
    let is_overtaken = match (earlier.series, change.attempt.series) {
        (Some(stored), Some(sent)) => stored == sent,
        _ => earlier.is_resent,
    };
    if is_overtaken {
        return false;
    }

    // The renewal was not meant for a value that was written since. So it is applied again only if no version was
    // written after the receipt: `is_not_before` compares the counters of their dots.
    row.siblings.iter().all(|version| earlier.is_not_before(version))
}
