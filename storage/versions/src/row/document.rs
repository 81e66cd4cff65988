//! Applies a client's write to the row of a [document](crate::document).
//!
//! A document is stored as *entries*, such as "the write with this dot sets `/price` to 3". An *edit* (a PUT, PATCH,
//! DELETE, increment or renewal) adds its own entries, and removes the ones that it replaces. It also adds a *head*, an
//! entry that stands for the whole write and determines the ETag.
//!
//! The store of the coordinating node takes two steps, both called from `row.rs`:
//!
//! 1. [`check_is_current`] finds out whether this replica has the entries that the edit is meant to replace.
//! 2. [`write()`] chooses the dots, has `Object::edit_on` change the entries, records the receipt by which a retry is
//!    recognised, and builds the result.
//!
//! A `Change` is the client's request. `WriteFacts` is what this node knows at the time of the write, such as the clock
//! and the *stable* context: the writes that every replica has seen.
//!
//! Usually the coordinator writes without asking other replicas. If it has read them first, their versions are already
//! merged into the row, and the change says how thorough that read was:
//!
//! | test | the coordinator has read |
//! |---|---|
//! | `has_read_replicas()` | a quorum, perhaps only of its own region or zone |
//! | `knows_quorum()` | a quorum of all replicas |
//! | `findings.is_final` | all that it is going to read, so the store must decide now |

use super::{Refusal, RequestHistory, WriteFacts};
use crate::document::{Action, Author, Edit, ReplicaAssumptions};
use crate::{CausalContext, Change, Dot, Metadata, Object, Receipt, Receipts, Updated};

/// The most receipts that a row keeps for the reason given at `may_have_duplicate`.
const UNCONFIRMED_INCREMENTS_MAX: usize = 384;

/// Refuses an edit if this replica may lack something that the edit depends on.
///
/// `Refusal::Behind` makes the coordinator read the other replicas and try again. It names the writes that the
/// coordinator must look for, which may be none. A final attempt is not refused here, because the missing writes may be
/// on no replica at all.
pub(super) fn check_is_current(row: &Object, change: &Change, facts: &WriteFacts<'_>) -> Result<(), Refusal> {
    let Some(edit) = &change.edit else { return Ok(()) };
    if change.findings.is_final {
        return Ok(());
    }

    // The row must have all writes that the client has seen.
    let mut needed = match edit.action {
        // An increment replaces nothing, so its context does not matter.
        Action::Add(..) => CausalContext::default(),
        _ => change.context.clone().unwrap_or_default(),
    };
    // Writes in the stable context need not be fetched: this replica has seen them too. `settle` trims them from
    // `needed`.
    facts.stable.settle(&mut needed);

    // Without this check:
    //
    // 1. A client reads a field at n1.
    // 2. It removes the field at n2, where the field has not arrived.
    // 3. An edit removes only entries that are in the row, so the field would stay.
    if !row.context.covers(&needed) {
        return Err(Refusal::Behind(needed));
    }

    // Some edits go wrong on a stale copy even without a context. For example, the document has expired here, but
    // another replica has renewed it. The edit would begin an empty document.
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

    // An edit needs two consecutive dots: `dot` for its entries, and `head` for its head. `fresh_dot` returns a dot
    // above those in the row and in the given context, so the second call returns a higher one than the first.
    let first = facts.fresh_dot(row, change.context.as_ref().unwrap_or(&CausalContext::default()))?;
    let head = facts.fresh_dot(row, &[first].into_iter().collect())?;
    // All keys share the node's counter, so `first` and `head` may be 10 and 14. The edit then uses 13 and 14. Another
    // key may have used 13, but a dot need only be unique within its key.
    let dot = Dot { counter: head.counter - 1, ..head };
    assert!(dot.counter >= first.counter, "invariant: both dots of an edit are new");

    let author = Author {
        dot,
        head,
        // On a fallback, the counter up to which it may have handed over its own writes and forgotten them. 0 on a
        // replica.
        knows_after,
        now_us,
        expires_us: facts.expires_us(change.ttl),
        seen: change.context.as_ref(),
        metadata: &change.metadata,
        stable: &stable.seen,
        // The storage instances that will never write again.
        gone: &stable.gone,
        // Whether a retry could be applied by a replica that this node cannot reach. That takes an `Idempotency-Key`,
        // and a replica that is missing writes, as a hint on this node shows.
        has_lagging_replica: Metadata::is_chosen_by_client(change.metadata.write_id) && facts.node.keeps_hints(),
    };
    // What the edit may assume about the other replicas.
    let footing = ReplicaAssumptions {
        // Receipts are kept in the row from cluster version 8 on. From the same version on, an edit whose context is
        // too vague for a correct merge is refused.
        is_exact: facts.keeps_receipts(row),
        // The row has everything that a quorum held.
        has_quorum: change.knows_quorum(),
        // All replicas have seen every TTL that was set before this time.
        agreed_us: stable.expired_us,
    };
    // `context` is the one that the client gets in the response.
    let (context, receipt) = row.edit_on(edit, &author, footing).map_err(Refusal::Document)?;

    if let Some(mut history) = history {
        // Rare: `is_retried` marks an increment that may also be applied by an unreachable replica, so that its receipt
        // is kept longer. It does not mean that this request is a retry.
        let is_retried = author.has_lagging_replica && may_have_duplicate(&receipt, change, &history.receipts);
        history.record(change, Receipt { is_retried, ..receipt });
        row.set_receipts(&history.receipts);
    }

    // To readers, a document is a single version, or none if it is deleted or has expired.
    let live = row.live(now_us).next();
    Ok(Updated {
        object: row.encode(),
        dot: head,
        context,
        siblings: live.iter().count(),
        modified_us: now_us,
        expires_us: live.map_or(0, |version| version.metadata.expires_us),
        // The store fills in `hinted` and `base`.
        hinted: 0,
        has_counters: row.has_counters(),
        // The receipts that travel in the client's context, so that its next write also replaces late retries.
        citations: row.citations(),
        is_replayed: false,
        base: None,
    })
}

/// Applies a request that brings several values for the key at once: its own, and its `further_versions`. The document
/// becomes their merge, as if they were concurrent. This happens when a key with siblings is loaded from a dump.
pub(super) fn write_all(row: &mut Object, change: &Change, facts: &WriteFacts<'_>) -> Result<Updated, Refusal> {
    let own_version = Change { further_versions: None, ..change.clone() };

    let mut written: Option<Updated> = None;
    // `further_writes` yields each further version as a `Change` of its own.
    for version in change.further_writes().chain([own_version]) {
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

    // The coordinator has just read a quorum of all replicas, so it is not on the minority side of a partition. The
    // write can reach a quorum too, and a retry finds its receipt there.
    if change.knows_quorum() {
        return false;
    }

    // A client that sends its writes one at a time (a series) needs no such mark. Its next write tells the replicas
    // that this one will not be retried.
    if change.attempt.series.is_some() {
        return false;
    }

    // Beyond the limit, the receipt is kept only as long as any other, so that the row stays bounded.
    receipts.awaiting_replica().count() < UNCONFIRMED_INCREMENTS_MAX
}
