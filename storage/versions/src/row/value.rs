//! A client's write of a plain value: a PUT, a DELETE, or a new TTL.

use rondo_simulation::{mutant, reached};

use super::{Facts, Memory, Refusal, answer};
use crate::size::{ALONE_BYTES_MAX, siblings_bytes_max};
use crate::{
    BlindPut, CausalContext, Change, Citations, Condition, Conflict, Dot, Metadata, Object, Receipt, Sibling, Updated,
};

/// How many expired versions a row keeps beyond its siblings, while no quorum can confirm that they have expired.
const EXPIRED_MAX: usize = 100;

/// Adds the version of a write to the row, or gives a version its new TTL.
pub(super) fn write(
    row: &mut Object,
    change: &Change,
    mut memory: Option<Memory>,
    facts: &Facts<'_>,
) -> Result<Updated, Refusal> {
    let now_us = facts.now_us;
    let mut seen = seen_by(change, row);
    if let Some(memory) = &mut memory {
        keep_cited(memory, row, change, &mut seen, facts);
    }
    let replaced = with_expired(seen.clone(), row, change, facts)?;
    let dot = facts.fresh_dot_after(change.beside.as_deref().map_or(0, <[_]>::len), row, &seen)?;
    let expires_us = facts.expires_us(change.expiration());
    if change.renews() {
        let renewed = renew(row, change, dot, expires_us, facts);
        leave_receipt(row, change, dot, &mut memory);
        return Ok(answer::of_version(row, change, &renewed, now_us));
    }

    let before = Size::before(row, change, facts);
    // This instance has written nothing to the key in between, so the client's context needs no gap there.
    seen.insert_range(row.context.highest(dot.actor).max(facts.knows_after), dot);
    let first_counter = first_counter(row, change, facts);
    let metadata = Metadata { modified_us: now_us, expires_us, first_counter, ..change.metadata.clone() };
    row.update_knowing(facts.knows_after, &replaced, Sibling { dot, value: change.value.clone(), metadata });
    if change.beside.is_some() {
        write_beside(row, change, dot, &mut memory, facts);
    }
    let siblings = row.shown(now_us, change.conflict).count();
    before.check_growth(row, siblings, change)?;
    leave_receipt(row, change, dot, &mut memory);

    Ok(Updated {
        object: row.encode(),
        dot,
        context: row.answer_context(&seen, dot),
        siblings,
        modified_us: now_us,
        expires_us,
        hinted: 0,
        has_counters: false,
        citations: memory.map(|memory| memory.receipts.citations()).unwrap_or_default(),
        is_replayed: false,
        base: None,
    })
}

/// Adds the versions that a write stores beside its own, which has the dot `last`. They get the counters just below that, so the
/// answer need not name them. Where the last writer wins, they only leave their receipts.
fn write_beside(row: &mut Object, change: &Change, last: Dot, memory: &mut Option<Memory>, facts: &Facts<'_>) {
    let (mut versions, count) = (Vec::new(), change.beside.as_deref().map_or(0, <[_]>::len));
    for (write, counter) in change.writes_beside().zip(last.counter - count as u64..) {
        let (dot, expires_us) = (Dot { counter, ..last }, facts.expires_us(write.expiration()));
        memory.iter_mut().for_each(|memory| memory.note(&write, dot, None));
        let metadata = Metadata { modified_us: facts.now_us, expires_us, ..write.metadata };
        versions.push(Sibling { dot, value: write.value, metadata });
    }
    if change.conflict != Conflict::Lww {
        row.add_beside(versions);
    }
}

/// The versions that the client of the write counts as having seen.
pub(super) fn seen_by(change: &Change, row: &Object) -> CausalContext {
    let mut seen = match (&change.context, change.conflict) {
        (Some(context), Conflict::Siblings | Conflict::Merge) if change.beside.is_none() => context.clone(),
        // What has arrived since the first round may be the write of a client that has read that round.
        (Some(context), Conflict::Lww) if change.findings.first_round.is_some() => context.clone(),
        (Some(context), _) => {
            let mut all = row.context.clone();
            all.join(context);
            all
        }
        (None, Conflict::Siblings) if adds_sibling(change) => CausalContext::default(),
        (None, _) => row.context.clone(),
    };
    if change.conflict == Conflict::Lww && may_miss_first_attempt(change) {
        spare_later_versions(&mut seen, row, change);
    }
    seen
}

/// Whether a write without a context is concurrent with all versions.
fn adds_sibling(change: &Change) -> bool {
    match (change.blind, &change.value, &change.condition) {
        _ if change.beside.is_some() => false,
        (BlindPut::Overwrite, ..) => false,
        // A delete that left the values in place would do nothing.
        (BlindPut::Sibling, None, _) => false,
        // `If-Match` names the versions that its client has read, as a context does.
        (BlindPut::Sibling, Some(_), Some(condition)) => !condition.names_versions(),
        (BlindPut::Sibling, Some(_), None) => true,
    }
}

/// Whether a client retries a request at a replica that may lack the receipt of its first attempt.
fn may_miss_first_attempt(change: &Change) -> bool {
    let client_retries = change.attempt.is_repeated && Metadata::is_chosen_by_client(change.metadata.write_id);
    let has_read_majority = !change.findings.is_weak || change.condition.is_some();
    client_retries && !has_read_majority
}

/// Takes the versions out of `seen` that were written since the request began, unless its client has read them (V11).
///
/// 1. In a last-writer-wins bucket, Ann PUTs `a` at n1, and her response is lost.
/// 2. Bob reads `a`, and replaces it with `b` at n2, which cannot reach n1.
/// 3. Ann retries at n2.
/// 4. n1 and n2 meet. Both attempts go, because one was replaced. If the retry had replaced `b`, that would be lost with them.
fn spare_later_versions(seen: &mut CausalContext, row: &Object, change: &Change) {
    for version in &row.siblings {
        let is_later = version.metadata.modified_us > change.attempt.since_us;
        let was_read = change.context.as_ref().is_some_and(|context| context.contains(version.dot));
        if is_later && !was_read {
            row.withhold(version.dot, seen);
        }
    }
}

/// Keeps the receipts of the attempts that the write replaces without having them (V14). Their duplicates count as seen (V11).
/// `receipts/citations.rs` tells the race.
fn keep_cited(memory: &mut Memory, row: &Object, change: &Change, seen: &mut CausalContext, facts: &Facts<'_>) {
    if mutant("keeps no cited receipts") {
        return;
    }

    for mut cited in Receipt::cited(&change.attempt.citations, facts.now_us) {
        // The receipt of an attempt that has arrived came with it. If it is missing now, it was forgotten for a reason.
        let has_arrived = row.context.contains(cited.dot) || facts.stable.seen.contains(cited.dot);
        if has_arrived || !seen.contains(cited.dot) {
            continue;
        }
        reached("cited receipts");

        if let Some(duplicate) = row.written_as(cited.id) {
            seen.insert(duplicate.dot);
        }

        // A citation does not say whether a fallback made the attempt, so it must stand for no earlier one.
        if facts.has_fallback_receipts {
            cited.knows_after = cited.dot.counter.saturating_sub(1);
        }
        memory.receipts.add(cited);
    }
}

/// Adds the expired versions that the write removes, so that they do not pile up.
///
/// This node's copy alone never decides that. A client renews a value at replicas A and B. Replica C misses that, and takes another
/// write after the old expiry. If that write removed the value, the merge would remove it from A and B, long before its time.
fn with_expired(
    mut replaced: CausalContext,
    row: &Object,
    change: &Change,
    facts: &Facts<'_>,
) -> Result<CausalContext, Refusal> {
    let is_full = row.siblings.len() >= usize::from(change.siblings_max);
    let needs_room = is_full || change.condition == Some(Condition::Absent);
    for version in row.siblings.iter().filter(|version| version.has_expired(facts.now_us)) {
        let all_agree = version.has_expired(facts.stable.expired_us) || mutant("trusts its own expiry");
        let quorum_agrees = needs_room && change.knows_quorum();
        if all_agree || quorum_agrees {
            replaced.insert(version.dot);
            continue;
        }
        let is_in_the_way = needs_room && !replaced.contains(version.dot);
        if is_in_the_way && !change.findings.is_final {
            return Err(Refusal::Behind(CausalContext::default()));
        }
    }
    Ok(replaced)
}

/// Gives the version that readers get a new TTL (V9), and returns it.
fn renew(row: &mut Object, change: &Change, dot: Dot, expires_us: u64, facts: &Facts<'_>) -> Sibling {
    // A renewal has read a quorum, so counting orders it after all that were acknowledged. By the clock, an attempt that
    // failed could win over a later renewal.
    let order = if facts.keeps_receipts(row) { 0 } else { facts.now_us };
    let shown = row.shown(facts.now_us, change.conflict).next().map(|version| version.dot);
    let renewed = shown.and_then(|shown| row.renew(shown, (facts.knows_after, dot), order, expires_us));
    renewed.expect("invariant: the condition holds, so a version is shown").clone()
}

/// For the second round of an overwrite: the counter of its first dot. Otherwise 0.
///
/// A client reads the overwrite between its rounds, and replaces it. Its context has only the first dot, so the value of the
/// second round would stay as a sibling.
fn first_counter(row: &Object, change: &Change, facts: &Facts<'_>) -> u64 {
    match change.findings.first_round {
        // After a failed commit, the second round is that of another storage instance.
        Some(first) if first.actor == facts.actor && facts.keeps_receipts(row) => first.counter,
        _ => 0,
    }
}

fn leave_receipt(row: &mut Object, change: &Change, dot: Dot, memory: &mut Option<Memory>) {
    if let Some(memory) = memory {
        memory.note(change, dot, None);
        row.set_receipts(&memory.receipts);
    }
}

/// The size of a key's values up to which a write may add a sibling.
fn values_bytes_max(change: &Change, facts: &Facts<'_>) -> usize {
    let of_bucket = if change.knows_quorum() { siblings_bytes_max(change.siblings_max) } else { ALONE_BYTES_MAX };
    let of_node = facts.node.siblings_bytes_max();

    // Concurrent writes may have taken a saved key beyond the limit, so a restore gets more. It writes the versions one at a time,
    // which needs less memory. A much larger key would still get the replicas killed, and is better refused.
    if change.attempt.is_restore {
        return of_bucket.min(of_node.saturating_mul(4));
    }
    of_bucket.min(of_node)
}

/// The size of a row before a write. Merges can take a row beyond every limit, so only a write that makes it larger is refused.
struct Size {
    /// The versions that a reader gets.
    shown: usize,
    /// All siblings, also the expired and the hidden ones.
    stored: usize,
    bytes: usize,
    /// The size of the values up to which this write may add a sibling.
    bytes_max: usize,
    /// What a refusal tells the client, so that its next write resolves the siblings. `None` if no limit is near.
    resolving: Option<(CausalContext, Citations)>,
}

impl Size {
    fn before(row: &Object, change: &Change, facts: &Facts<'_>) -> Self {
        let now_us = facts.now_us;
        let bytes_max = values_bytes_max(change, facts);
        let (stored, bytes) = (row.siblings.len(), row.values_bytes());
        let is_full = stored >= usize::from(change.siblings_max);
        let is_large = bytes + change.value_bytes() > bytes_max;
        let resolving = (is_full || is_large).then(|| (row.seen().into_owned(), row.weak_citations(now_us)));
        Self { shown: row.shown(now_us, change.conflict).count(), stored, bytes, bytes_max, resolving }
    }

    /// Refuses the write that has made `row`, of which readers get `shown` versions, if that has grown too much.
    fn check_growth(self, row: &Object, shown: usize, change: &Change) -> Result<(), Refusal> {
        let is_too_large = row.values_bytes() > self.bytes_max.max(self.bytes).max(change.value_bytes());
        // Clients add large siblings at each replica alone. Their merge must still fit into a row, or it could never be stored.
        // So the higher limit holds only for a write that knows what the others have.
        let may_ask_quorum = !change.knows_quorum() && !change.findings.is_final;
        if is_too_large && may_ask_quorum {
            return Err(Refusal::Behind(CausalContext::default()));
        }
        let Some((context, citations)) = self.resolving else { return Ok(()) };
        let (max, stored) = (usize::from(change.siblings_max), row.siblings.len());
        let shows_too_many = shown > max.max(self.shown);
        let stores_too_many = stored > (max + EXPIRED_MAX).max(self.stored);
        if is_too_large || shows_too_many || stores_too_many {
            let count = if shown > max { shown } else { stored };
            return Err(Refusal::TooManySiblings { count, max: change.siblings_max, context, citations });
        }
        Ok(())
    }
}
