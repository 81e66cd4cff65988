//! Applies a client's write to the row of a [document](crate::document).
//!
//! `row.rs` first calls [`check_is_current`], to find out whether this replica knows enough for the edit, and then
//! [`write()`]. The edit itself is made by the `document` module. This file gives it its dots, records its receipt, and
//! builds the response.
//!
//! An edit stores *entries*, small parts of the write such as one field's value, and a *head*, the entry that stands
//! for the whole write. The client's request is a `Change`, and `WriteFacts` is what this node knows at the time of the
//! write.

use super::{Refusal, RequestHistory, WriteFacts};
use crate::document::{Action, Author, Edit, ReplicaAssumptions};
use crate::{CausalContext, Change, Dot, Metadata, Object, Receipt, Receipts, Updated};

/// How many receipts of its increments a node without a quorum keeps until all replicas have seen them.
const UNCONFIRMED_INCREMENTS_MAX: usize = 384;

/// Refuses an edit that needs what the other replicas hold, unless the coordinator has already tried to get it
/// (`is_final`). After `Refusal::Behind`, the coordinator reads those replicas and tries again.
pub(super) fn check_is_current(row: &Object, change: &Change, facts: &WriteFacts<'_>) -> Result<(), Refusal> {
    let Some(edit) = &change.edit else { return Ok(()) };
    if change.findings.is_final {
        return Ok(());
    }

    let mut needed = match edit.action {
        // An increment replaces nothing, so its context does not matter.
        Action::Add(..) => CausalContext::default(),
        _ => change.context.clone().unwrap_or_default(),
    };
    // What every replica has seen need not be fetched, so it is removed from `needed`.
    facts.stable.settle(&mut needed);

    // 1. A client reads a field at n1.
    // 2. It removes the field at n2, where the field has not arrived.
    // 3. An edit removes only entries that are in the row, so the field would stay.
    if !row.context.covers(&needed) {
        return Err(Refusal::Behind(needed));
    }

    // The document has expired here, but another replica may have renewed it. The edit would begin an empty one.
    if !change.has_read_replicas() && edit.needs_other_replicas(row, facts.now_us) {
        return Err(Refusal::Behind(needed));
    }
    Ok(())
}

/// Applies an edit to the document. `history` has the row's decoded receipts, or is `None` if the row keeps none.
pub(super) fn write(
    row: &mut Object,
    change: &Change,
    edit: &Edit,
    history: Option<RequestHistory>,
    facts: &WriteFacts<'_>,
) -> Result<Updated, Refusal> {
    let WriteFacts { now_us, knows_after, stable, .. } = *facts;

    // An edit takes two consecutive dots: `dot` for the entries that it writes, and `head` for the document's head.
    let first = facts.fresh_dot(row, change.context.as_ref().unwrap_or(&CausalContext::default()))?;
    let head = facts.fresh_dot(row, &[first].into_iter().collect())?;
    // All keys share the node's counter, so `first` and `head` may be 10 and 14. The edit then uses 13 and 14. Another
    // key may have used 13, but a dot need only be unique within its key.
    let dot = Dot { counter: head.counter - 1, ..head };
    assert!(dot.counter >= first.counter, "invariant: both dots of an edit are new");

    let author = Author {
        dot,
        head,
        knows_after,
        now_us,
        expires_us: facts.expires_us(change.ttl),
        seen: change.context.as_ref(),
        metadata: &change.metadata,
        stable: &stable.seen,
        gone: &stable.gone,
        // The request has an `Idempotency-Key`, and a hint on this node shows that a replica is missing writes.
        is_apart: Metadata::is_chosen_by_client(change.metadata.write_id) && facts.node.keeps_hints(),
    };
    // What the edit can rely on. `is_exact`: the cluster has reached version 8. `has_quorum`: the row has all that a
    // quorum held. `agreed_us`: all replicas have seen every TTL that was set before this time.
    let footing = ReplicaAssumptions {
        is_exact: facts.keeps_receipts(row),
        has_quorum: change.knows_quorum(),
        agreed_us: stable.expired_us,
    };
    let (context, receipt) = row.edit_on(edit, &author, footing).map_err(Refusal::Document)?;

    if let Some(mut history) = history {
        let is_retried = author.is_apart && may_have_duplicate(&receipt, change, &history.receipts);
        history.record(change, Receipt { is_retried, ..receipt });
        row.set_receipts(&history.receipts);
    }

    let live = row.live(now_us).next();
    Ok(Updated {
        object: row.encode(),
        dot: head,
        context,
        siblings: live.iter().count(),
        modified_us: now_us,
        expires_us: live.map_or(0, |version| version.metadata.expires_us),
        hinted: 0,
        has_counters: row.has_counters(),
        citations: row.citations(),
        is_replayed: false,
        base: None,
    })
}

/// Applies a write that brings several versions: its own, and its `further_versions` (`writes_beside`). The document
/// becomes their merge, as if they were concurrent.
pub(super) fn write_all(row: &mut Object, change: &Change, facts: &WriteFacts<'_>) -> Result<Updated, Refusal> {
    let own_version = Change { further_versions: None, ..change.clone() };

    let mut written: Option<Updated> = None;
    for version in change.writes_beside().chain([own_version]) {
        // The first version is a blind write, which replaces everything. The others have an empty context, so they
        // replace nothing.
        let context = if written.is_none() { None } else { Some(CausalContext::default()) };
        let version = Change { context, ..version };
        let Some(edit) = &version.edit else { continue };

        let history = RequestHistory::if_needed(row, &version, facts);
        let mut updated = write(row, &version, edit, history, facts)?;

        // The context in the response covers all the versions.
        if let Some(earlier) = &written {
            updated.context.join(&earlier.context);
        }
        written = Some(updated);
    }
    Ok(written.expect("invariant: the write itself has an edit"))
}

/// Whether an unreachable replica may apply this increment too, unnoticed.
///
/// If so, the receipt is marked `is_retried`, which keeps it until all replicas have seen it. Otherwise:
///
/// 1. Ann sends an increment to one side of a network partition, and her response is lost.
/// 2. She retries on the other side, which applies the increment too.
/// 3. The counter is busy, so the first side would forget her receipt.
/// 4. The sides meet. The merge would find only one receipt, and the increment would count twice.
fn may_have_duplicate(receipt: &Receipt, change: &Change, receipts: &Receipts) -> bool {
    let is_increment = receipt.amount.is_some();
    if !is_increment {
        return false;
    }

    // If the write reaches a quorum, a retry finds its receipt there.
    if change.knows_quorum() {
        return false;
    }

    // A client that sends its writes one at a time (a series) shows with its next write whether the receipt is needed.
    if change.attempt.series.is_some() {
        return false;
    }

    receipts.awaiting_replica().count() < UNCONFIRMED_INCREMENTS_MAX
}
