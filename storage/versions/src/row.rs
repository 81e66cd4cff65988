//! Applies a client's write to a *row*, the object that one replica holds for a key. Submodules have the rules for the
//! other ways in which a row changes.
//!
//! The rules are pure functions of the row, the input and a few [`WriteFacts`] about the node, such as the time. The store
//! calls them under the key's lock, and queues the result. So tests can try every order of writes and merges without a
//! store (`storage/versions/tests/versions/orders.rs`).
//!
//! | input | function |
//! |---|---|
//! | a client's write in an eventual bucket | [`apply`] |
//! | an object from another node | [`merge()`] |
//! | a client's request in a linearizable bucket | [`register::evaluate`] |
//!
//! This file has the first of them. A client's write takes these steps:
//!
//! 1. Whatever the coordinator has read from the other replicas is merged into the row.
//! 2. A request that was applied before gets its first response again (`row/retry.rs`).
//! 3. The write's condition is evaluated.
//! 4. The write adds a version or renews one (`row/value.rs`), or edits the document (`row/document.rs`).
//!
//! The input is a `Change`, and the result an `Updated`: the new envelope (the encoded row), and what the response
//! needs.
//!
//! Much of the code is about retries. A row recognises one by a *receipt*, its record of a recent request, or else by
//! the request id (`write_id`) in one of its versions. A write that is none of the special cases goes straight to step
//! 4, the `match` at the end of `write`.

mod answer;
mod document;
mod facts;
mod merge;
mod refusal;
pub mod register;
mod retry;
mod value;

pub use facts::{LazyFacts, WriteFacts};
pub use merge::{BaseRow, MergeSender, MergedRow, Row, merge};
pub use refusal::Refusal;

use crate::{Change, Condition, Object, Sibling, Updated};
use retry::RequestHistory;

/// A write that the rules have accepted.
#[derive(Clone, Debug)]
pub struct AppliedWrite {
    /// The new row.
    pub row: Object,
    /// The envelope of the new row, and the response for the client.
    pub updated: Updated,
    /// Whether the new row is known to include the receipts of the old one.
    ///
    /// It only saves time. Say n1 turns row A into row B, and sends B to n2, which holds A. If this is true, n2 can
    /// merge B without decoding and comparing the receipts ([`BaseRow::HeldRow`]). So false is always safe.
    pub includes_old_receipts: bool,
}

/// Applies a client's write to the row of its coordinating replica. For a key without a row, pass an
/// [empty](Object::empty) object.
#[inline]
pub fn apply(mut row: Object, change: &Change, facts: &WriteFacts<'_>) -> Result<AppliedWrite, Refusal> {
    // Step 1. `learnt` is what the coordinator has read from the other replicas, if it has read them. `has_learnt` is
    // true if merging that has changed the row.
    let has_learnt = match change.findings.learnt.as_deref() {
        Some(learnt) => merge::learn(&mut row, learnt, facts)?,
        None => false,
    };

    // Only for data directories that were migrated from an older format, whose versions have their request ids in an
    // older form: a retry of such a request is given the stored id, so that it is recognised. Any other change stays as
    // it is.
    let change = &*retry::under_stored_id(change, &row);
    // The row has a version with the same `Idempotency-Key`, but other content.
    if row.reuses_write_id(change.metadata.write_id) {
        return Err(Refusal::IdempotencyKeyReused);
    }

    let WriteOutcome { updated, includes_old_receipts } = write(&mut row, change, facts)?;
    // For `write`, the "old" row is the one after step 1. If that step has changed it, it is not the row that other
    // replicas may hold, and the flag must be false.
    Ok(AppliedWrite { row, updated, includes_old_receipts: includes_old_receipts && !has_learnt })
}

/// Like [`apply`], for a fallback that reaches no replica. `hinted` is the merge of its hints for the key.
pub fn apply_to_hints(mut hinted: Object, change: &Change, facts: &WriteFacts<'_>) -> Result<Updated, Refusal> {
    write(&mut hinted, change, facts).map(|outcome| outcome.updated)
}

/// The result of [`write()`].
struct WriteOutcome {
    updated: Updated,
    /// See [`AppliedWrite::includes_old_receipts`].
    includes_old_receipts: bool,
}

impl WriteOutcome {
    /// The outcome of a write that an earlier attempt has already made.
    fn replayed(response: Updated) -> Self {
        Self { updated: Updated { is_replayed: true, ..response }, includes_old_receipts: false }
    }
}

/// Steps 2 to 4 of a client's write, which are the same for a replica and for a fallback.
fn write(row: &mut Object, change: &Change, facts: &WriteFacts<'_>) -> Result<WriteOutcome, Refusal> {
    // Only a write to a document has an `edit`. `edit.time` is almost always `facts.now_us`. But a node with a faster
    // clock may have told the client that the document has expired. It then returns the expiry time, so that the write
    // finds the document expired here too.
    let now_us = match &change.edit {
        Some(edit) => edit.time(row, facts.now_us),
        None => facts.now_us,
    };
    let facts = &WriteFacts { now_us, ..*facts };

    // Rare: the write is part of a *conversion*, which gives a bucket another mode, and copies each key into a new row.
    // The copy is skipped if the new row already has any version, so that a late copy cannot undo a client's write. The
    // receipt of the first copy could not ensure that, because receipts are forgotten. The race is:
    //
    // 1. n1 is converting a bucket, and stalls. n2 takes over and finishes.
    // 2. A client writes a key, and n1 stores that as a replica.
    // 3. n1 has yet to learn that the conversion is over, and would write the old value.
    if change.metadata.is_of_conversion()
        && let Some(version) = row.siblings.first()
    {
        return Ok(WriteOutcome::replayed(answer::for_version(row, change, version, now_us)));
    }

    // Step 2. `history` has the row's decoded receipts, or is `None` if it has none and gets none. If one of them is
    // this request's, repeat the first response.
    let mut history = RequestHistory::if_needed(row, change, facts);
    if let Some(history) = &mut history
        && let Some(first_response) = history.replay(row, change, facts)?
    {
        return Ok(WriteOutcome::replayed(first_response));
    }

    // Step 3.
    if let Some(condition) = &change.condition {
        let outcome = evaluate_condition(condition, row, change, facts)?;
        if let ConditionOutcome::AlreadyWritten(version) = outcome {
            return Ok(WriteOutcome::replayed(answer::for_version(row, change, version, now_us)));
        }
    } else {
        // An edit of a document may need writes that only other replicas have. This refusal makes the coordinator read
        // them and try again. For a conditional write, it has already done so.
        document::check_is_current(row, change, facts)?;
    }

    // Keep the context small by removing the storage instances that will never write again. The second argument is only
    // for merges, and names an object whose instances must stay.
    facts.stable.forget_actors(row, &Object::default());

    let includes_old_receipts = history.as_ref().is_some_and(|history| history.includes_old_receipts);
    // Step 4. `further_versions`, if set, are more values that the same write stores as concurrent versions.
    let updated = match &change.edit {
        Some(_) if change.further_versions.is_some() => document::write_all(row, change, facts)?,
        Some(edit) => document::write(row, change, edit, history, facts)?,
        None => value::write(row, change, history, facts)?,
    };
    debug_assert!(row.context.contains(updated.dot), "a row's context covers its writes");

    Ok(WriteOutcome { updated, includes_old_receipts })
}

/// The two ways in which a conditional write can succeed.
enum ConditionOutcome<'a> {
    Holds,
    /// The condition fails only because an earlier attempt of the same request wrote this version.
    AlreadyWritten(&'a Sibling),
}

fn evaluate_condition<'a>(
    condition: &Condition,
    row: &'a Object,
    change: &Change,
    facts: &WriteFacts<'_>,
) -> Result<ConditionOutcome<'a>, Refusal> {
    // An untrusted node may have lost an acknowledged value with its disk. It must not evaluate conditions, or
    // `If-None-Match: *` could succeed a second time.
    if !facts.is_trusted {
        return Err(Refusal::Distrusted);
    }

    if condition.holds(row, facts.now_us, change.conflict) {
        return Ok(ConditionOutcome::Holds);
    }

    // The condition may fail only because of the request's own earlier attempt:
    //
    // 1. Ann creates a key with `If-None-Match: *`, and her response is lost.
    // 2. She retries. The row has forgotten her receipt or never stored one, but has a version with her request's id
    //    and content (`would_write`).
    // 3. She would get 412 for the key that she has created herself.
    if let Some(earlier) = row.written_as(change.metadata.write_id)
        && retry::would_write(change, earlier)
    {
        return Ok(ConditionOutcome::AlreadyWritten(earlier));
    }

    // The 412 has what the client needs to try again: the present ETag, a context, and the receipts that travel with
    // that context (*citations*).
    Err(Refusal::ConditionFailed {
        etag: row.etag(facts.now_us, change.conflict),
        context: row.seen_after(change.context.as_ref()).into_owned(),
        citations: row.weak_citations(facts.now_us),
    })
}
