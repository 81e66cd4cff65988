//! The rules of a row: what a write or a merge makes of the object that one replica holds of a key.
//!
//! The rules are pure functions of the row, the input and a few [`Facts`]. The store calls them under the key's lock, and queues
//! the result. So tests can try every order of writes and merges without a store (`storage/versions/tests/versions/orders.rs`).
//!
//! | input | function |
//! |---|---|
//! | a client's write in an eventual bucket | [`apply`] |
//! | an object from another node | [`merge()`] |
//! | a client's request in a linearizable bucket | [`register::evaluate`] |
//!
//! A client's write takes these steps:
//!
//! 1. The row takes in what the coordinator has read from the other replicas.
//! 2. A request that was carried out before gets its first answer (`row/retry.rs`).
//! 3. The condition is judged.
//! 4. The write adds a version or renews one (`row/value.rs`), or edits the document (`row/document.rs`).

mod answer;
mod document;
mod facts;
mod merge;
mod refusal;
pub mod register;
mod retry;
mod value;

pub use facts::{Facts, Node};
pub use merge::{Base, Merged, Row, Sender, merge};
pub use refusal::Refusal;

use crate::{Change, Condition, Object, Sibling, Updated};
use retry::Memory;

/// A write that the rules have accepted.
#[derive(Clone, Debug)]
pub struct Applied {
    /// The new row.
    pub row: Object,
    /// Its envelope, and the answer for the client.
    pub updated: Updated,
    /// Whether the row had receipts, and a merge with them is certain to leave the new ones as they are. A replica that has the old
    /// row then need not prove that ([`Base::HeldRow`]).
    pub includes_old_receipts: bool,
}

/// Carries out a client's write on the row of its coordinating replica. A key without a row is an [empty](Object::empty) object.
#[inline]
pub fn apply(mut row: Object, change: &Change, facts: &Facts<'_>) -> Result<Applied, Refusal> {
    let has_learnt = match change.findings.learnt.as_deref() {
        Some(learnt) => merge::learn(&mut row, learnt, facts)?,
        None => false,
    };
    let change = &*retry::under_stored_id(change, &row);
    if row.reuses_write_id(change.metadata.write_id) {
        return Err(Refusal::IdempotencyKeyReused);
    }
    let (updated, includes_row) = write(&mut row, change, facts)?;
    Ok(Applied { row, updated, includes_old_receipts: includes_row && !has_learnt })
}

/// Like [`apply`], for a fallback that reaches no replica. `hinted` is the merge of its hints for the key.
pub fn apply_to_hints(mut hinted: Object, change: &Change, facts: &Facts<'_>) -> Result<Updated, Refusal> {
    write(&mut hinted, change, facts).map(|(updated, _)| updated)
}

/// Also returns whether the new receipts are certain to include those that the row had.
fn write(row: &mut Object, change: &Change, facts: &Facts<'_>) -> Result<(Updated, bool), Refusal> {
    let now_us = change.edit.as_ref().map_or(facts.now_us, |edit| edit.time(row, facts.now_us));
    let facts = &Facts { now_us, ..*facts };

    // A conversion writes each key once, and its receipt does not last for ever:
    // 1. n1 is converting a bucket, and stalls. n2 takes over and finishes.
    // 2. A client writes a key, and n1 stores that as a replica.
    // 3. n1 has yet to learn that the conversion is over, and writes the old value.
    if change.metadata.is_of_conversion()
        && let Some(version) = row.siblings.first()
    {
        return Ok((Updated { is_replayed: true, ..answer::of_version(row, change, version, now_us) }, false));
    }

    let mut memory = Memory::if_needed(row, change, facts);
    if let Some(memory) = &mut memory
        && let Some(first_answer) = memory.replay(row, change, facts)?
    {
        return Ok((Updated { is_replayed: true, ..first_answer }, false));
    }
    match &change.condition {
        Some(condition) => {
            if let Verdict::AlreadyWritten(version) = evaluate(condition, row, change, facts)? {
                return Ok((Updated { is_replayed: true, ..answer::of_version(row, change, version, now_us) }, false));
            }
        }
        None => document::check_is_current(row, change, facts)?,
    }
    facts.stable.forget_actors(row, &Object::default());
    let includes_row = memory.as_ref().is_some_and(|memory| memory.includes_row);
    let updated = match &change.edit {
        Some(_) if change.beside.is_some() => document::write_all(row, change, facts)?,
        Some(edit) => document::write(row, change, edit, memory, facts)?,
        None => value::write(row, change, memory, facts)?,
    };
    debug_assert!(row.context.contains(updated.dot), "a row's context covers its writes");
    Ok((updated, includes_row))
}

/// The decision on a write with a condition.
enum Verdict<'a> {
    Holds,
    /// The condition fails only because an earlier attempt of the same request wrote this version.
    AlreadyWritten(&'a Sibling),
}

fn evaluate<'a>(
    condition: &Condition,
    row: &'a Object,
    change: &Change,
    facts: &Facts<'_>,
) -> Result<Verdict<'a>, Refusal> {
    // This node has lost a disk with an acknowledged value. It would let `If-None-Match: *` succeed a second time.
    if !facts.is_trusted {
        return Err(Refusal::Distrusted);
    }
    if condition.holds(row, facts.now_us, change.conflict) {
        return Ok(Verdict::Holds);
    }
    // A client creates a key with `If-None-Match: *`, loses the answer and repeats the request. If the row has no receipt, the
    // client would get 412 for the key that it has created itself.
    let earlier = row.written_as(change.metadata.write_id);
    if let Some(earlier) = earlier.filter(|earlier| retry::would_write(change, earlier)) {
        return Ok(Verdict::AlreadyWritten(earlier));
    }
    Err(Refusal::ConditionFailed {
        etag: row.etag(facts.now_us, change.conflict),
        context: row.seen_after(change.context.as_ref()).into_owned(),
        citations: row.weak_citations(facts.now_us),
    })
}
