//! A replica's write: an object from another node meets the row.

use rondo_ring::ReplicationFactor;
use rondo_simulation::mutant;

use super::{Facts, Refusal};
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
pub enum Sender {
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
    /// A node that knows that a majority has this version of a register.
    Witness,
}

/// The row on which the write was built that an object brings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Base {
    /// Nothing is known of it.
    Unknown,
    /// It is the row that this replica holds, and the object [includes its receipts](super::Applied::includes_old_receipts).
    HeldRow,
}

/// The row after a merge.
#[derive(Clone, Debug)]
pub enum Merged {
    /// The key still has no row: every version that has arrived was replaced.
    Missing,
    /// The row already had all of it.
    Unchanged {
        /// See [`Object::concurrent_with`].
        concurrent: ConcurrentDots,
    },
    /// The object that has arrived takes the place of the row.
    Replaced {
        /// The new row.
        row: Object,
        /// Whether the object has lost nothing, so that the envelope in which it came can be stored.
        is_as_sent: bool,
    },
    /// Each had something that the other lacked.
    Joined {
        /// The new row.
        row: Object,
        /// See [`Object::concurrent_with`].
        concurrent: ConcurrentDots,
    },
}

/// Merges an object from another node into the row (V1). See [`Facts`] for `stable` and `expected`.
#[inline]
pub fn merge(
    mut row: Row,
    mut incoming: Object,
    sender: Sender,
    base: Base,
    stable: &StableContext,
    expected: Option<&StableContext>,
) -> Result<Merged, Refusal> {
    let may_be_late = matches!(sender, Sender::Any | Sender::Witness);
    if may_be_late && may_be_replaced(&incoming, row.object(), expected) {
        return Err(Refusal::Late);
    }
    let Lost { by_row, by_incoming } = drop_settled(&mut row, &mut incoming, sender, stable);
    Ok(match row {
        Row::Missing if incoming.dots().next().is_none() => Merged::Missing,
        Row::Missing | Row::Unreadable => Merged::Replaced { row: incoming, is_as_sent: !by_incoming },
        Row::Found(held) if !by_row && held.dominates(&incoming) => {
            Merged::Unchanged { concurrent: held.concurrent_with(&incoming) }
        }
        Row::Found(held) if replaces(&incoming, &held, base) => {
            Merged::Replaced { row: incoming, is_as_sent: !by_incoming }
        }
        Row::Found(mut row) => {
            row.merge(incoming.clone());
            debug_assert!(row.generation > incoming.generation || row.context.covers(&incoming.context));
            let concurrent = row.concurrent_with(&incoming);
            Merged::Joined { row, concurrent }
        }
    })
}

/// Whether the object that arrives has all that the row has.
fn replaces(incoming: &Object, held: &Object, base: Base) -> bool {
    match base {
        Base::Unknown => incoming.dominates(held),
        Base::HeldRow => incoming.dominates_its_base(held),
    }
}

/// Merges what the other replicas have told the coordinator of a client's write. Returns whether any of it was new.
pub(super) fn learn(row: &mut Object, learnt: &Object, facts: &Facts<'_>) -> Result<bool, Refusal> {
    // The bucket has changed its mode since the read. Nothing of another generation may get into the row.
    if learnt.generation != row.generation || row.dominates(learnt) {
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

/// Whether the versions of an object may have been replaced, although this node cannot tell yet.
///
/// A value is deleted, and all replicas reap its row. A new replica begins to copy the partition, and gets the value from an old hint.
/// No tombstone will ever arrive, so clients would read the value again. If it was not replaced, the copy brings it.
fn may_be_replaced(incoming: &Object, held: Option<&Object>, expected: Option<&StableContext>) -> bool {
    let Some(expected) = expected else { return false };
    let is_old = incoming.dots().all(|dot| expected.seen.contains(dot));
    let is_known = held.is_some_and(|held| incoming.dots().all(|dot| held.context.contains(dot)));
    is_old && !is_known
}

/// Which of the two objects of a merge have lost something to the stable context.
#[derive(Default)]
struct Lost {
    by_row: bool,
    by_incoming: bool,
}

/// Removes the instances that write no more from both objects, and from the one that arrives what was replaced here.
///
/// A value is deleted, every replica sees that, and the row is reaped. Then a hint or an old disk brings the value. The stable context
/// is all that is left of the delete. Without it, clients would read the value again.
fn drop_settled(row: &mut Row, incoming: &mut Object, sender: Sender, stable: &StableContext) -> Lost {
    if mutant("takes what was replaced") {
        return Lost::default();
    }
    let lacks_only_replaced = match (&*row, sender) {
        // This node has lost writes, or has yet to get them. It would drop acknowledged ones.
        (Row::Unreadable, _) | (_, Sender::Source) => false,
        // Of two versions of a register, the merge keeps the greater one by itself.
        (Row::Found(held), Sender::Leader { .. } | Sender::Witness) => held.register().is_none(),
        (Row::Found(_), Sender::Any) | (Row::Missing, _) => true,
    };
    let (by_row, held) = match row {
        Row::Found(held) => (stable.forget_actors(held, incoming), &*held),
        Row::Missing | Row::Unreadable => (false, &Object::default()),
    };
    let by_incoming = match lacks_only_replaced {
        true => stable.drop_replaced(incoming, held),
        false => stable.forget_actors(incoming, held),
    };
    Lost { by_row, by_incoming }
}

impl Row {
    #[inline]
    fn object(&self) -> Option<&Object> {
        if let Self::Found(object) = self { Some(object) } else { None }
    }
}
