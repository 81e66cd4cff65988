//! A client's write of a [document](crate::document).

use super::{Facts, Memory, Refusal};
use crate::document::{Action, Author, Edit, Footing};
use crate::{CausalContext, Change, Dot, Metadata, Object, Receipt, Receipts, Updated};

/// How many receipts of its increments a node without a quorum keeps until all replicas have seen them.
const APART_MAX: usize = 384;

/// Refuses an edit that needs what the other replicas hold, unless the coordinator has already tried to get it.
pub(super) fn check_is_current(row: &Object, change: &Change, facts: &Facts<'_>) -> Result<(), Refusal> {
    let Some(edit) = &change.edit else { return Ok(()) };
    if change.findings.is_final {
        return Ok(());
    }
    let mut missing = match edit.action {
        // An increment replaces nothing, so its context does not matter.
        Action::Add(..) => CausalContext::default(),
        _ => change.context.clone().unwrap_or_default(),
    };
    facts.stable.settle(&mut missing);
    // A client reads a field at replica A, and removes it at replica B, where it has not arrived. An edit removes only entries that
    // are there, so the field would stay.
    let lacks_what_was_read = !row.context.covers(&missing);
    // The document has expired here, but another replica may have renewed it. The edit would begin an empty one.
    let may_be_stale = || !change.has_read_replicas() && edit.needs_other_replicas(row, facts.now_us);
    if lacks_what_was_read || may_be_stale() { Err(Refusal::Behind(missing)) } else { Ok(()) }
}

/// Applies an edit to the document.
pub(super) fn write(
    row: &mut Object,
    change: &Change,
    edit: &Edit,
    memory: Option<Memory>,
    facts: &Facts<'_>,
) -> Result<Updated, Refusal> {
    let Facts { now_us, knows_after, stable, .. } = *facts;
    let first = facts.fresh_dot(row, change.context.as_ref().unwrap_or(&CausalContext::default()))?;
    let head = facts.fresh_dot(row, &[first].into_iter().collect())?;
    // Writes of other keys may have taken counters in between. They are still new for this key.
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
        is_apart: Metadata::is_chosen_by_client(change.metadata.write_id) && facts.node.keeps_hints(),
    };
    let footing = Footing {
        is_exact: facts.keeps_receipts(row),
        has_quorum: change.knows_quorum(),
        agreed_us: stable.expired_us,
    };
    let (context, receipt) = row.edit_on(edit, &author, footing).map_err(Refusal::Document)?;
    if let Some(mut memory) = memory {
        let is_retried = author.is_apart && may_have_duplicate(&receipt, change, &memory.receipts);
        memory.keep(change, Receipt { is_retried, ..receipt });
        row.set_receipts(&memory.receipts);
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

/// Replaces the document with the merge of all versions of the write, as if they were concurrent.
pub(super) fn write_all(row: &mut Object, change: &Change, facts: &Facts<'_>) -> Result<Updated, Refusal> {
    let mut written: Option<Updated> = None;
    for version in change.writes_beside().chain([Change { beside: None, ..change.clone() }]) {
        // The first version has seen everything, and the others nothing.
        let version = Change { context: written.as_ref().map(|_| CausalContext::default()), ..version };
        let Some(edit) = &version.edit else { continue };
        let memory = Memory::if_needed(row, &version, facts);
        let mut updated = write(row, &version, edit, memory, facts)?;
        written.iter().for_each(|earlier| updated.context.join(&earlier.context));
        written = Some(updated);
    }
    Ok(written.expect("invariant: the write itself has an edit"))
}

/// Whether a node that misses a replica keeps this receipt like the receipt of a retry: until all replicas have seen it.
///
/// A client sends an increment to one side of a partition, loses the response, and retries it on the other side. If the first side
/// has forgotten its receipt when the sides meet, because the counter is busy, the increment counts twice.
fn may_have_duplicate(receipt: &Receipt, change: &Change, receipts: &Receipts) -> bool {
    let is_increment = receipt.amount.is_some();
    // A retry finds the receipt at a quorum.
    let is_on_one_side = !change.knows_quorum();
    // In a series, the client's next request tells whether the receipt is needed.
    let is_outside_series = change.attempt.series.is_none();
    is_increment && is_on_one_side && is_outside_series && receipts.awaiting_replica().count() < APART_MAX
}
