//! Converts between the store and the [merge rules](crate::versions::row::merge), which work on decoded objects.
//!
//! Before a merge, [`OldRow`] keeps what the store needs to know of the stored row, because the rules consume it.
//! Afterwards, [`MergedObject`] turns the result into an envelope and index entries that can be queued. It avoids
//! encoding where the stored or the incoming envelope can be used as it is.
//!
//! Here, *index entries* are the small rows by which the store finds an object: its name for listings, its expiry
//! times, and whether it is dead or has an intent. A *head* is an object that was read without its large values.

use bytes::Bytes;

use crate::store::directory::disk_space::AllowedWrites;
use crate::store::partitions::merkle::ReplacedRow;
use crate::store::partitions::summary::Head;
use crate::store::rows::index::{IndexChange, IndexEntries};
use crate::store::write::{PendingWrite, StoredState, digest_of};
use crate::versions::ConcurrentDots;
use crate::versions::row::{MergeSender, MergedRow, Row};

/// What the store needs of the row that a merge replaces.
pub(super) struct OldRow {
    /// The row's digest, or that it is missing or unreadable. The Merkle tree needs it to take the row out.
    pub(super) replaced: ReplacedRow,
    /// `None` unless the whole row was read.
    envelope: Option<Bytes>,
    /// `None` if the row is unreadable.
    entries: Option<IndexEntries>,
    queued_write: Option<PendingWrite>,
}

impl OldRow {
    /// Splits the stored state into the row that the merge rules consume, and what the store needs afterwards.
    pub(super) fn take_apart(state: StoredState) -> (Row, Self) {
        let without_object = |replaced, entries| Self { replaced, envelope: None, entries, queued_write: None };

        match state {
            StoredState::Nothing => (Row::Missing, without_object(ReplacedRow::Nothing, Some(IndexEntries::default()))),
            StoredState::Unreadable => (Row::Unreadable, without_object(ReplacedRow::Unreadable, None)),
            StoredState::Found { envelope, object, queued_write } => {
                let replaced = digest_of(&envelope);
                let entries = Some(IndexEntries::of(&object));
                (Row::Found(object), Self { replaced, envelope: Some(envelope), entries, queued_write })
            }
            StoredState::Head(Head { digest, object, .. }) => {
                let entries = Some(IndexEntries::of(&object));
                (Row::Found(object), without_object(ReplacedRow::Digest(digest), entries))
            }
        }
    }
}

/// The stored and the incoming object, merged.
pub(super) struct MergedObject {
    pub(super) replaced: ReplacedRow,
    /// The merged envelope.
    pub(super) object: Bytes,
    /// The dots of the stored values that are concurrent with the incoming object.
    pub(super) concurrent: ConcurrentDots,
    pub(super) index: IndexChange,
    pub(super) effect: MergeEffect,
}

/// Whether a merge changes the stored object.
#[derive(Clone, Copy)]
pub(super) enum MergeEffect {
    Changed,
    /// Everything in the incoming object was already stored, possibly by a write that is still in the queue.
    AlreadyStored {
        queued_write: Option<PendingWrite>,
    },
}

impl MergedObject {
    /// Encodes the result of the merge rules. Returns `None` if the key has no row afterwards either.
    ///
    /// `incoming` is the envelope that `sender` has sent, if it may be stored as it is instead of being encoded again.
    pub(super) fn new(old: OldRow, merged: MergedRow, incoming: Option<&Bytes>, sender: MergeSender) -> Option<Self> {
        let (object, after, concurrent, effect) = match merged {
            MergedRow::Missing => return None,
            MergedRow::Unchanged { concurrent } => {
                let entries = old.entries.clone().expect("invariant: only a row that was found has all of an object");
                let envelope = old.envelope.expect("invariant: a head is used only if the merge replaces its versions");
                (envelope, entries, concurrent, MergeEffect::AlreadyStored { queued_write: old.queued_write })
            }
            // The incoming object takes the row's place. `is_as_sent` means that nothing was removed from it.
            MergedRow::Replaced { ref row, is_as_sent } => {
                let envelope = match incoming {
                    Some(incoming) if is_as_sent => in_own_buffer(incoming, sender),
                    _ => row.encode(),
                };
                (envelope, IndexEntries::of(row), None, MergeEffect::Changed)
            }
            // Each of the two had something that the other lacked.
            MergedRow::Joined { ref row, concurrent } => {
                (row.encode(), IndexEntries::of(row), concurrent, MergeEffect::Changed)
            }
        };

        let index = IndexChange { before: old.entries, after };
        Some(Self { replaced: old.replaced, object, concurrent, index, effect })
    }

    pub(super) fn changes_row(&self) -> bool {
        matches!(self.effect, MergeEffect::Changed)
    }

    /// Whether the merge counts against the room for copies, the disk space that repairs and transfers may use.
    /// `needed` is `Deletes` if the incoming object is a delete, and `Everything` if it has a value.
    pub(super) fn takes_room(&self, needed: AllowedWrites) -> bool {
        match self.replaced {
            ReplacedRow::Nothing => true,
            // The damaged row takes up its room already.
            ReplacedRow::Unreadable => false,
            // Only a new value counts. A delete frees room, and an unchanged row must not stop a partition transfer on
            // a disk that is short of space.
            ReplacedRow::Digest(_) => needed == AllowedWrites::Everything && self.changes_row(),
        }
    }
}

/// Returns the envelope in a buffer that holds nothing else, so that storing it keeps no other memory in use.
fn in_own_buffer(envelope: &Bytes, sender: MergeSender) -> Bytes {
    // The rows in a page of a partition transfer (`MergeSender::Source`) have their own buffers. Other envelopes are slices
    // of a large network buffer.
    if sender == MergeSender::Source { envelope.clone() } else { Bytes::copy_from_slice(envelope) }
}
