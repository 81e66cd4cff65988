//! Merges an object from another node into this replica's row.
//!
//! The store calls [`merge`] for replicated writes, hints, repairs and partition copies. Beyond [`Object::merge`], it
//! reports whether one side already had everything (*dominates* the other), so that the store can skip the write or the
//! encoding. And it keeps deleted values from coming back:
//!
//! 1. A value is written with the dot A:5, and a hint for replica B stays behind on some node.
//! 2. The value is deleted. All replicas see the delete, and reap the row with its tombstone.
//! 3. The hint arrives at B, which has no row that could show that A:5 was replaced.
//!
//! B drops the value all the same, because of the partition's *stable context*: the writes that every replica has seen.
//! If that covers A:5, B once had the value. Since its row lacks it, it was replaced.
//!
//! A rare case: B is a new replica that is still copying the partition. It has no stable context that covers A:5 yet,
//! but knows the one that it will take over after the copy (`expected`). If that covers A:5, the value is either
//! deleted, or current and on its way with the copy. B cannot tell which, so it neither drops nor stores the value, and
//! refuses it (`Refusal::Late`).
//!
//! `learn` applies the same rules to what a coordinator has read from other replicas before a client's write.

use rondo_ring::ReplicationFactor;
use rondo_simulation::mutant;

use super::{Refusal, WriteFacts};
use crate::{ConcurrentDots, Object, Round, StableContext};

/// What a replica has of a key.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "one value lives on the stack of a write for a short time")]
pub enum Row {
    /// The key was never written here, or its row was reaped.
    Missing,
    /// The row is damaged.
    Unreadable,
    /// The row has this object.
    Found(Object),
}

/// Who sends an object to be merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeSender {
    /// A coordinator, a node with a hint, or a repair.
    Any,
    /// The replica from which this node copies the partition.
    Source,
    /// The leader of a linearizable bucket's keys.
    Leader {
        /// N of the bucket.
        n: ReplicationFactor,
        /// The round that it leads.
        round: Round,
    },
    /// A node that knows that a majority has accepted this version of a register (a linearizable key). It need not be
    /// the leader, and the key may have later versions.
    Witness,
}

/// What is known of the row to which the coordinator applied the write that produced the incoming object. It only saves
/// work, and does not change the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BaseRow {
    /// Nothing is known about that row.
    Unknown,
    /// It equals the row that this replica holds, and the object [includes its
    /// receipts](super::AppliedWrite::includes_old_receipts). The merge can then skip the costly comparison of receipts.
    HeldRow,
}

/// The row after a merge.
#[derive(Clone, Debug)]
pub enum MergedRow {
    /// The key still has no row: every version that has arrived was replaced.
    Missing,
    /// The row already had all of it.
    Unchanged {
        /// The values in the row that the incoming write has not seen, for its coordinator
        /// ([`Object::unseen_by_write`]).
        concurrent: ConcurrentDots,
    },
    /// The incoming object takes the place of the row.
    Replaced {
        /// The new row.
        row: Object,
        /// Whether nothing was removed from the object, so that the envelope in which it came can be stored as it is.
        is_as_sent: bool,
    },
    /// Each had something that the other lacked.
    Joined {
        /// The new row.
        row: Object,
        /// The values in the row that the incoming write has not seen, as in `Unchanged`.
        concurrent: ConcurrentDots,
    },
}

/// Merges an object from another node into the row (V1).
///
/// `stable` has the writes that every replica has seen. `expected` is usually `None`. While this node copies the
/// partition, it is the stable context that will hold afterwards.
#[inline]
pub fn merge(
    mut row: Row,
    mut incoming: Object,
    sender: MergeSender,
    base: BaseRow,
    stable: &StableContext,
    expected: Option<&StableContext>,
) -> Result<MergedRow, Refusal> {
    // The source of a partition copy and a register's leader send current rows. Other senders may have an old one.
    let may_be_late = matches!(sender, MergeSender::Any | MergeSender::Witness);
    if may_be_late && may_be_replaced(&incoming, row.object(), expected) {
        return Err(Refusal::Late);
    }

    let trimmed = drop_settled(&mut row, &mut incoming, sender, stable);
    let is_as_sent = !trimmed.incoming;

    let mut held = match row {
        // `drop_settled` has left no version, as with the hint in the example above.
        Row::Missing if incoming.dots().next().is_none() => return Ok(MergedRow::Missing),
        Row::Missing | Row::Unreadable => return Ok(MergedRow::Replaced { row: incoming, is_as_sent }),
        Row::Found(held) => held,
    };

    // A row that was trimmed has changed, even if the incoming object brings nothing new.
    if !trimmed.row && held.dominates(&incoming) {
        return Ok(MergedRow::Unchanged { concurrent: held.unseen_by_write(&incoming) });
    }
    if replaces(&incoming, &held, base) {
        return Ok(MergedRow::Replaced { row: incoming, is_as_sent });
    }

    held.merge(incoming.clone());
    // A merge joins the contexts, unless it has ignored an object from before a change of the bucket's mode.
    debug_assert!(held.generation > incoming.generation || held.context.covers(&incoming.context));
    let concurrent = held.unseen_by_write(&incoming);
    Ok(MergedRow::Joined { row: held, concurrent })
}

/// Whether the incoming object has all that the row has.
fn replaces(incoming: &Object, held: &Object, base: BaseRow) -> bool {
    match base {
        BaseRow::Unknown => incoming.dominates(held),
        BaseRow::HeldRow => incoming.dominates_its_base(held),
    }
}

/// Before a client's write, merges what its coordinator has read from the other replicas. Returns whether the row
/// lacked any of it.
///
/// Another replica may have an old version too, so this takes the same precautions as `merge`.
pub(super) fn learn(row: &mut Object, learnt: &Object, facts: &WriteFacts<'_>) -> Result<bool, Refusal> {
    // The bucket has changed its mode since the read. Nothing of another generation may get into the row.
    if learnt.generation != row.generation {
        return Ok(false);
    }
    if row.dominates(learnt) {
        return Ok(false);
    }
    if may_be_replaced(learnt, Some(row), facts.expected) {
        return Err(Refusal::Late);
    }

    let mut learnt = learnt.clone();
    facts.stable.drop_replaced(&mut learnt, row);
    row.merge(learnt);
    Ok(true)
}

/// Whether this node is copying the partition, and cannot tell yet if the incoming versions were replaced.
///
/// `expected` is the stable context that will hold after the copy, or `None` without a copy. The doubt arises if it
/// covers all incoming versions, and the row has not seen them all. Refusing them is safe: every old replica has seen
/// them, so the copy brings those that were not replaced.
fn may_be_replaced(incoming: &Object, held: Option<&Object>, expected: Option<&StableContext>) -> bool {
    let Some(expected) = expected else { return false };
    let is_old = incoming.dots().all(|dot| expected.seen.contains(dot));
    let is_known = held.is_some_and(|held| incoming.dots().all(|dot| held.context.contains(dot)));
    is_old && !is_known
}

/// From which of the two objects [`drop_settled`] has removed something.
#[derive(Default)]
struct Trimmed {
    row: bool,
    incoming: bool,
}

/// Trims both objects with the help of the stable context, before they are merged. Both calls below change only their
/// first argument, and return whether they have changed it:
///
/// - `forget_actors` shrinks the object's context, by removing storage instances that will never write again. It
///   removes no version, and is always safe.
/// - `drop_replaced` does that too, but first removes the versions that the stable context covers and the row lacks.
fn drop_settled(row: &mut Row, incoming: &mut Object, sender: MergeSender, stable: &StableContext) -> Trimmed {
    if mutant("takes what was replaced") {
        return Trimmed::default();
    }

    // Whether a version must have been replaced if the stable context covers it and the row lacks it.
    let absent_means_replaced = match (&*row, sender) {
        // No: the row may lack the version only because it is damaged, or has not been copied yet. Dropping the version
        // could lose an acknowledged write.
        (Row::Unreadable, _) | (_, MergeSender::Source) => false,
        // No if the row holds a register's version. There is then no need to infer anything, because `Object::merge`
        // keeps the later of the two versions.
        (Row::Found(held), MergeSender::Leader { .. } | MergeSender::Witness) => held.register().is_none(),
        // Yes: the usual case.
        (Row::Found(_), MergeSender::Any) | (Row::Missing, _) => true,
    };

    let mut trimmed = Trimmed::default();
    let held = match row {
        Row::Found(held) => {
            trimmed.row = stable.forget_actors(held, incoming);
            &*held
        }
        Row::Missing | Row::Unreadable => &Object::default(),
    };

    trimmed.incoming =
        if absent_means_replaced { stable.drop_replaced(incoming, held) } else { stable.forget_actors(incoming, held) };
    trimmed
}

impl Row {
    #[inline]
    fn object(&self) -> Option<&Object> {
        if let Self::Found(object) = self { Some(object) } else { None }
    }
}
