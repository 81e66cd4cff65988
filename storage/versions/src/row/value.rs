//! Applies a client's write of a plain value to its row: a PUT, a DELETE, or a new TTL.
//!
//! `row.rs` calls [`write()`] once it knows that the write is not a retry to be replayed, and that its condition holds.
//! In the usual case it is Dynamo's rule. Say the row has the siblings `a` and `b`, and a client that has read only `a`
//! PUTs `c`. Then `c` gets a new dot and replaces `a`, and `b` stays as its sibling. The write also leaves a receipt in
//! the row, by which a retry is recognised.
//!
//! The rest of this file is the exceptions: which other versions a write replaces or spares, and the limits on
//! siblings.
//!
//! # The arguments
//!
//! - `change` is the write. `change.attempt` says whether it is a retry, and since when its client has been trying.
//! - `history` is the row's receipts, decoded. It is `None` if the row has none and the write adds none.
//! - `facts` is what this node knows, such as the time, its storage instance (`actor`), and what every replica has seen
//!   (`stable`).
//!
//! # Asking the other replicas
//!
//! If this replica's row is not enough to decide, the write is refused with [`Refusal::Behind`]. The refusal's context
//! names versions that must be fetched; here it is always empty. The coordinator reads the other replicas, and calls
//! again. The change then says how that read went:
//!
//! - `knows_quorum()`: the row has all that a quorum held.
//! - `findings.is_weak`: no majority was read.
//! - `findings.is_final`: the coordinator will read no more, so `Behind` is not allowed.
//!
//! # Two rare kinds of write
//!
//! - A write with `further_versions` stores several siblings in one step, to load a key from a dump. They are *beside*
//!   its own version.
//! - If a blind overwrite has missed a version at another replica, its coordinator writes it again, to replace that
//!   version. This is its *second round*, and `findings.first_round` has its first dot.

use rondo_simulation::{mutant, reached};

use super::{Refusal, RequestHistory, WriteFacts, answer};
use crate::size::{ALONE_BYTES_MAX, siblings_bytes_max};
use crate::{
    BlindPut, CausalContext, Change, Citations, Condition, Conflict, Dot, Metadata, Object, Receipt, Sibling, Updated,
};

/// How many expired versions a row keeps beyond its siblings, while no quorum can confirm that they have expired.
const EXPIRED_MAX: usize = 100;

/// A restore may store this many times the node's usual limit on the size of siblings.
const RESTORE_SIZE_FACTOR: usize = 4;

/// Adds the version of a write to the row, or gives a version its new TTL.
pub(super) fn write(
    row: &mut Object,
    change: &Change,
    mut history: Option<RequestHistory>,
    facts: &WriteFacts<'_>,
) -> Result<Updated, Refusal> {
    let now_us = facts.now_us;

    // `seen` has the versions that the client counts as having seen, and becomes the basis of the context in the
    // response. `replaced` has the versions that the write removes from the row: the same, plus some expired ones.
    let mut seen = seen_by(change, row);
    if let Some(history) = &mut history {
        keep_cited(history, row, change, &mut seen, facts);
    }
    let replaced = with_expired(seen.clone(), row, change, facts)?;

    // The new dot. For the rare write with `further_versions`, this also reserves one counter for each of them, just
    // below the dot.
    let dot = facts.fresh_dot_after(count_beside(change), row, &seen)?;
    let expires_us = facts.expires_us(change.expiration());

    // A renewal only sets a new TTL on the existing version. It adds no sibling, so no limit applies.
    if change.renews() {
        let renewed = renew(row, change, dot, expires_us, facts);
        leave_receipt(row, change, dot, &mut history);
        return Ok(answer::for_version(row, change, &renewed, now_us));
    }

    let size_before = SizeBeforeWrite::measure(row, change, facts);

    // From here on, `seen` is only for the response. Keep it compact. A storage instance has one counter for all keys,
    // so its dots in this key may be 10 and then 25. No version of the key has the dots in between, so the context can
    // cover 11 to 25 as one range.
    //
    // That needs a row with all of the instance's writes of this key. A replica has them, and its `knows_after` is 0. A
    // fallback removes the writes that it has delivered, so it only knows those above the counter `knows_after`, and
    // the range begins no lower.
    let previous_counter = row.context.highest(dot.actor).max(facts.knows_after);
    seen.insert_range(previous_counter, dot);

    // This is 0, except in the rare case that an overwrite is written a second time.
    let first_counter = first_counter(row, change, facts);
    let metadata = Metadata { modified_us: now_us, expires_us, first_counter, ..change.metadata.clone() };
    let version = Sibling { dot, value: change.value.clone(), metadata };
    // This removes the versions in `replaced`, and adds the new one.
    row.update_knowing(facts.knows_after, &replaced, version);
    if change.further_versions.is_some() {
        write_beside(row, change, dot, &mut history, facts);
    }

    // The *shown* versions are those that a reader gets: not deleted, expired, or hidden by a later write.
    let siblings = row.shown(now_us, change.conflict).count();
    size_before.check_growth(row, siblings, change)?;
    leave_receipt(row, change, dot, &mut history);

    Ok(Updated {
        object: row.encode(),
        dot,
        context: row.answer_context(&seen, dot),
        siblings,
        modified_us: now_us,
        expires_us,
        // `hinted` and `base` are for the store to fill in.
        hinted: 0,
        has_counters: false,
        citations: history.map(|history| history.receipts.citations()).unwrap_or_default(),
        is_replayed: false,
        base: None,
    })
}

/// How many versions the write stores beside its own.
fn count_beside(change: &Change) -> usize {
    change.further_versions.as_ref().map_or(0, |versions| versions.len())
}

/// Adds the versions that a write stores beside its own, which has the dot `last`. They get the counters just below
/// `last`, so the response need not name them. In a last-writer-wins bucket, they only leave their receipts.
fn write_beside(
    row: &mut Object,
    change: &Change,
    last: Dot,
    history: &mut Option<RequestHistory>,
    facts: &WriteFacts<'_>,
) {
    let lowest_counter = last.counter - count_beside(change) as u64;

    let mut versions = Vec::new();
    for (write, counter) in change.further_writes().zip(lowest_counter..) {
        let dot = Dot { counter, ..last };
        let expires_us = facts.expires_us(write.expiration());
        if let Some(history) = history {
            history.record_write(&write, dot, None);
        }

        let metadata = Metadata { modified_us: facts.now_us, expires_us, ..write.metadata };
        versions.push(Sibling { dot, value: write.value, metadata });
    }

    if change.conflict != Conflict::Lww {
        row.add_beside(versions);
    }
}

/// The versions that the write's client counts as having seen, and that the write therefore replaces.
pub(super) fn seen_by(change: &Change, row: &Object) -> CausalContext {
    let mut seen = match (&change.context, change.conflict) {
        // The usual case: the write replaces exactly what its client has read.
        (Some(context), Conflict::Siblings | Conflict::Merge) if change.further_versions.is_none() => context.clone(),

        // Rare: the coordinator writes an overwrite a second time, with a context of the versions that it had missed.
        // It must not replace what has arrived since the first time, which may be the write of a client that has
        // already read the overwrite.
        (Some(context), Conflict::Lww) if change.findings.first_round.is_some() => context.clone(),

        // A last-writer-wins write, or a write of several versions, also replaces all that this replica has.
        (Some(context), _) => {
            let mut all = row.context.clone();
            all.join(context);
            all
        }

        // A blind write replaces either nothing, or all that this replica has.
        (None, Conflict::Siblings) if adds_sibling(change) => CausalContext::default(),
        (None, _) => row.context.clone(),
    };

    if change.conflict == Conflict::Lww && may_miss_first_attempt(change) {
        spare_later_versions(&mut seen, row, change);
    }
    seen
}

/// Whether a write without a context replaces nothing, and so becomes a sibling of all versions. That takes a bucket
/// whose property `blind_put` (`change.blind`) is `sibling`.
fn adds_sibling(change: &Change) -> bool {
    if change.further_versions.is_some() || change.blind == BlindPut::Overwrite {
        return false;
    }

    // A delete that left the values in place would do nothing.
    if change.value.is_none() {
        return false;
    }

    // `If-Match` names the versions that its client has read, as a context does.
    !change.condition.as_ref().is_some_and(Condition::names_versions)
}

/// Whether a client retries a request at a replica that may lack the receipt of its first attempt.
fn may_miss_first_attempt(change: &Change) -> bool {
    // Only a request with an `Idempotency-Key` has the same write id in each attempt.
    let client_retries = change.attempt.is_retry && Metadata::is_chosen_by_client(change.metadata.write_id);
    // `is_weak` means that the coordinator has gone on without reading a majority, as it may with W = 1. A conditional
    // write always reads its quorum first.
    let has_read_majority = !change.findings.is_weak || change.condition.is_some();
    client_retries && !has_read_majority
}

/// Takes the versions out of `seen` that were written since the request began, unless its client has read them (V11).
///
/// 1. In a last-writer-wins bucket, Ann PUTs `a` at n1, and her response is lost.
/// 2. Bob reads `a`, and replaces it with `b` at n2, which cannot reach n1.
/// 3. Ann retries at n2.
/// 4. n1 and n2 meet. Bob has replaced one attempt of Ann's request, so the merge removes both. If her retry had
///    replaced `b`, no value would be left.
///
/// So `b` is spared. It is newer than `since_us`, the time at which Ann began to try, and she has not read it.
fn spare_later_versions(seen: &mut CausalContext, row: &Object, change: &Change) {
    for version in &row.siblings {
        let is_later = version.metadata.modified_us > change.attempt.since_us;
        let was_read = change.context.as_ref().is_some_and(|context| context.contains(version.dot));
        if is_later && !was_read {
            row.withhold(version.dot, seen);
        }
    }
}

/// Stores the receipts that the client's context cites, for versions that have not reached this replica (V14). May also
/// add to `seen`.
///
/// A context can carry (*cite*) the receipts of the versions that its client has read. They are needed here:
///
/// 1. Ann PUTs `a`. Only n1 stores it, and her response is lost.
/// 2. Bob reads `a` at n1, and PUTs `b` with that context at n2.
/// 3. Ann retries at n2. Without the receipt that Bob's context has brought, `a` would replace `b`.
///
/// If Ann's retry has reached n2 before Bob's write, the row has a second version of `a`, with another dot. That
/// version is added to `seen`, so that Bob replaces it too (V11).
fn keep_cited(
    history: &mut RequestHistory,
    row: &Object,
    change: &Change,
    seen: &mut CausalContext,
    facts: &WriteFacts<'_>,
) {
    if mutant("keeps no cited receipts") {
        return;
    }

    for mut cited in Receipt::cited(&change.attempt.citations, facts.now_us) {
        // Skip an attempt that this write does not replace. Also skip one that has reached this replica: its receipt
        // came with it, and must not come back if the row has since forgotten it.
        let has_arrived = row.context.contains(cited.dot) || facts.stable.seen.contains(cited.dot);
        if has_arrived || !seen.contains(cited.dot) {
            continue;
        }
        reached("cited receipts");

        // The version that another attempt of the cited request has stored here.
        if let Some(duplicate) = row.written_as(cited.id) {
            seen.insert(duplicate.dot);
        }

        // Say n1 has applied one request as n1:20, and again as n1:25. The second receipt displaces the first if n1
        // still had the first write then. Its `knows_after` tells: n1 had all its writes above that counter. A citation
        // lacks the field, and n1 may have been a fallback that had removed n1:20. So assume the least, 24, which
        // displaces no receipt. Receipts store the field from cluster version 11 on (`has_fallback_receipts`).
        if facts.has_fallback_receipts {
            cited.knows_after = cited.dot.counter.saturating_sub(1);
        }
        history.receipts.add(cited);
    }
}

/// Adds to `replaced` the expired versions that the write removes, so that they do not pile up.
///
/// This replica's copy alone never decides that a version has expired:
///
/// 1. A client renews a value at n1 and n2. n3 misses the renewal.
/// 2. After the old expiry time, n3 takes another write.
/// 3. If that write replaced the value, the merge would remove it from n1 and n2, long before its time.
fn with_expired(
    mut replaced: CausalContext,
    row: &Object,
    change: &Change,
    facts: &WriteFacts<'_>,
) -> Result<CausalContext, Refusal> {
    let is_full = row.siblings.len() >= usize::from(change.siblings_max);
    // An expired version is an obstacle if it uses up the limit on siblings, or if the write requires an absent key.
    let needs_room = is_full || change.condition == Some(Condition::Absent);

    for version in row.siblings.iter().filter(|version| version.has_expired(facts.now_us)) {
        if mutant("trusts its own expiry") {
            replaced.insert(version.dot);
            continue;
        }

        // `stable.expired_us` is a past time as of which all replicas agree on what has expired. It lags behind
        // `now_us`.
        let all_agree = version.has_expired(facts.stable.expired_us);
        let quorum_agrees = needs_room && change.knows_quorum();
        if all_agree || quorum_agrees {
            replaced.insert(version.dot);
            continue;
        }

        // The write needs the room, so `Behind` makes the coordinator read the other replicas, which may have renewed
        // the version, and call again. If it will read no more (`is_final`), the version stays.
        let is_in_the_way = needs_room && !replaced.contains(version.dot);
        if is_in_the_way && !change.findings.is_final {
            return Err(Refusal::Behind(CausalContext::default()));
        }
    }
    Ok(replaced)
}

/// Gives the version that readers get a new TTL (V9), and returns it.
fn renew(row: &mut Object, change: &Change, dot: Dot, expires_us: u64, facts: &WriteFacts<'_>) -> Sibling {
    // If two replicas have different TTLs for a version, a merge keeps the one with the higher `renewed_us`.
    // `row.renew` raises that number, to at least `renewed_us_min`:
    //
    // - From cluster version 8 on (`keeps_receipts`), it is no time, despite its name, but counts the renewals. A
    //   renewal has read a quorum, so its count exceeds that of every acknowledged renewal.
    // - Before version 8, it is the time of the renewal.
    let renewed_us_min = if facts.keeps_receipts(row) { 0 } else { facts.now_us };

    let shown = row.shown(facts.now_us, change.conflict).next().map(|version| version.dot);
    let renewed = shown.and_then(|shown| row.renew(shown, (facts.knows_after, dot), renewed_us_min, expires_us));
    // A renewal has the condition that the key has a value, and the caller has checked it.
    renewed.expect("invariant: the condition holds, so a version is shown").clone()
}

/// For an overwrite that is written a second time, returns the counter of its first dot. Otherwise 0.
///
/// 1. Ann's overwrite is stored under one dot, but has missed a version at another replica.
/// 2. Bob reads her value.
/// 3. Her coordinator writes the value again under a second dot, to replace the missed version.
/// 4. Bob writes. His context has only the first dot, so her value would stay as a sibling unless it remembered that
///    dot.
fn first_counter(row: &Object, change: &Change, facts: &WriteFacts<'_>) -> u64 {
    match change.findings.first_round {
        // Only the counter is stored, so both dots must have the same actor. They differ if the node has picked a new
        // storage instance in between, after a failed commit. It is stored only from cluster version 8 on
        // (`keeps_receipts`).
        Some(first) if first.actor == facts.actor && facts.keeps_receipts(row) => first.counter,
        _ => 0,
    }
}

fn leave_receipt(row: &mut Object, change: &Change, dot: Dot, history: &mut Option<RequestHistory>) {
    if let Some(history) = history {
        history.record_write(change, dot, None);
        row.set_receipts(&history.receipts);
    }
}

/// The size of a key's values up to which a write may add a sibling. It is the lower of two limits: one from the
/// bucket's limit on siblings, and one from the node's memory. Until the coordinator has read a quorum, the first is
/// only `ALONE_BYTES_MAX` (16 MiB).
fn values_bytes_max(change: &Change, facts: &WriteFacts<'_>) -> usize {
    let of_bucket = if change.knows_quorum() { siblings_bytes_max(change.siblings_max) } else { ALONE_BYTES_MAX };
    let of_node = facts.node.siblings_bytes_max();

    // A key in a backup may exceed the node's limit, because of concurrent writes, so a restore gets a higher limit. It
    // writes the versions one at a time, which needs less memory. A much larger key would still get the replicas
    // killed, and is better refused.
    if change.attempt.is_restore {
        return of_bucket.min(of_node.saturating_mul(RESTORE_SIZE_FACTOR));
    }
    of_bucket.min(of_node)
}

/// The size of a row before a write. Merges can take a row beyond every limit, so only a write that makes it larger is
/// refused.
struct SizeBeforeWrite {
    /// The versions that a reader gets.
    shown: usize,
    /// All siblings, also the expired and the hidden ones.
    stored: usize,
    bytes: usize,
    /// The size of the values up to which this write may add a sibling.
    bytes_max: usize,
    /// What a client needs to resolve the siblings: a context that covers them all, and the receipts that it cites. A
    /// refusal gives both to the client, whose next write then replaces all siblings. `None` if this write cannot
    /// exceed a limit.
    resolving: Option<(CausalContext, Citations)>,
}

impl SizeBeforeWrite {
    fn measure(row: &Object, change: &Change, facts: &WriteFacts<'_>) -> Self {
        let now_us = facts.now_us;
        let bytes_max = values_bytes_max(change, facts);
        let stored = row.siblings.len();
        let bytes = row.values_bytes();

        let is_full = stored >= usize::from(change.siblings_max);
        let is_large = bytes + change.value_bytes() > bytes_max;
        let resolving =
            if is_full || is_large { Some((row.seen().into_owned(), row.weak_citations(now_us))) } else { None };

        let shown = row.shown(now_us, change.conflict).count();
        Self { shown, stored, bytes, bytes_max, resolving }
    }

    /// Refuses the write if it has made the row grow beyond a limit. `row` is the row after the write, and readers get
    /// `shown` of its versions.
    fn check_growth(self, row: &Object, shown: usize, change: &Change) -> Result<(), Refusal> {
        // The row may stay as large as it was, and may always hold the write's own values.
        let bytes_allowed = self.bytes_max.max(self.bytes).max(change.value_bytes());
        let is_too_large = row.values_bytes() > bytes_allowed;

        // Clients can add large siblings at each replica separately. Their merge must still fit into a row, or it could
        // never be stored. So a write has a low limit until it knows what the other replicas have.
        let may_ask_quorum = !change.knows_quorum() && !change.findings.is_final;
        if is_too_large && may_ask_quorum {
            return Err(Refusal::Behind(CausalContext::default()));
        }

        // The usual case: `measure` has found the row far enough below both limits.
        let Some((context, citations)) = self.resolving else { return Ok(()) };

        let max = usize::from(change.siblings_max);
        let stored = row.siblings.len();
        // Readers may get `max` siblings. The row may store more, because expired versions stay until the replicas
        // agree on their expiry. In both counts, a row that was already over the limit only must not grow.
        let shows_too_many = shown > max.max(self.shown);
        let stores_too_many = stored > (max + EXPIRED_MAX).max(self.stored);
        if is_too_large || shows_too_many || stores_too_many {
            let count = if shown > max { shown } else { stored };
            return Err(Refusal::TooManySiblings { count, max: change.siblings_max, context, citations });
        }
        Ok(())
    }
}
