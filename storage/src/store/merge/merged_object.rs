//! Prepares a stored row for the [merge rules](crate::versions::row::merge), and their result for the disk.
//!
//! When another node sends an object, the store merges it with the key's row in three steps:
//!
//! 1. `OldRow::take_apart` hands out the decoded row, and keeps in an [`OldRow`] what step 3 needs of it.
//! 2. The merge rules consume the decoded row and the incoming object, and return a `MergedRow`.
//! 3. [`MergedObject`] turns that into an envelope (the encoded object) and index entries, ready to be written.
//!
//! Step 3 encodes only if it must. Say the stored row has version A:
//!
//! ```text
//! incoming object          MergedRow    envelope
//! B, which replaces A      Replaced     the incoming one, usually
//! A again                  Unchanged    the stored one
//! C, concurrent with A     Joined       A and C, newly encoded
//! ```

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
    /// The stored bytes. `None` if the row is missing or unreadable, or was read without its values.
    envelope: Option<Bytes>,
    /// The *index entries*: small rows by which the store finds the object, such as its name for listings and its
    /// expiry times. They are empty if the row is missing, and `None` if it is unreadable.
    entries: Option<IndexEntries>,
    /// The earlier write that stores this row, if it is still in the storage engine's queue.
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
            // A *head* is an object without its large values. The store skips reading them if the incoming object
            // replaces them anyway.
            StoredState::Head(Head { digest, object, .. }) => {
                let entries = Some(IndexEntries::of(&object));
                (Row::Found(object), without_object(ReplacedRow::Digest(digest), entries))
            }
        }
    }
}

/// The stored and the incoming object, merged.
pub(super) struct MergedObject {
    /// The old row's digest, or that it was missing or unreadable.
    pub(super) replaced: ReplacedRow,
    /// The envelope of the merged object.
    pub(super) object: Bytes,
    /// The stored values that the incoming write has not seen, to be reported to its coordinator. Usually `None`.
    pub(super) concurrent: ConcurrentDots,
    /// The index entries before and after the merge.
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
    /// Encodes the result of the merge rules. Returns `None` if the key had no row, and nothing is left to store.
    ///
    /// `incoming` is the envelope that `sender` has sent. It is `None` if the caller has dropped expired values from
    /// the decoded object, so that the two differ.
    pub(super) fn new(old: OldRow, merged: MergedRow, incoming: Option<&Bytes>, sender: MergeSender) -> Option<Self> {
        let (object, after, concurrent, effect) = match merged {
            MergedRow::Missing => return None,
            // The old row has everything in the incoming object. So it exists and is readable, and has `entries`. It
            // also has an `envelope`: the values go unread only if they are replaced, which changes the row.
            MergedRow::Unchanged { concurrent } => {
                let entries = old.entries.clone().expect("invariant: only a row that was found has all of an object");
                let envelope = old.envelope.expect("invariant: a head is used only if the merge replaces its versions");
                (envelope, entries, concurrent, MergeEffect::AlreadyStored { queued_write: old.queued_write })
            }
            // The incoming object takes the row's place. `is_as_sent` means that the merge removed nothing from it.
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

    /// Whether the merged row is charged to the budget of disk space that repairs and partition transfers have.
    ///
    /// `needed` describes the incoming object: it is `Everything` if that has a value, and `Deletes` if it has none.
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
    // The rows of a partition transfer (`MergeSender::Source`) have their own buffers. Other envelopes are slices of a
    // large network buffer.
    if sender == MergeSender::Source { envelope.clone() } else { Bytes::copy_from_slice(envelope) }
}
