//! Maintains the marks of a document at the end of each write, from cluster version 8 on.
//!
//! A document is stored as *entries*, each with a path, a kind and the dot of its write. The *fields* among them make
//! up the JSON. A removed field simply disappears, so a concurrent write cannot tell what has happened to it. A *mark*
//! is an entry that records this. For example:
//!
//! 1. Ann reads `{"line":{"count":1,"size":{"width":3}}}`.
//! 2. Bob sends the patch `{"line":null}`, which removes `/line/count` and `/line/size/width`.
//! 3. Ann PUTs what she has read, with `count` changed to 2. A PUT with a context normally stores only the changed
//!    values, which would leave the fragment `{"line":{"count":2}}`.
//!
//! So Bob's write adds two marks:
//!
//! - [`Kind::ObjectRemoved`] at `/line` says that the whole object was removed. Ann's PUT finds this mark and writes
//!   `size` too, so that the object is whole again.
//! - [`Kind::FieldRemoved`] has the dot of the last write that has removed any field, so a document needs only one. If
//!   a client has seen that write, a field in its PUT that is not stored must be one that it has added.
//!
//! A PUT adds two other kinds of marks, in `save.rs`. This file only drops them when they are obsolete.
//!
//! A `Draft` is the document while one write is applied. `held` has the entries before the write, and `kept` says which
//! of them stay. `discard` clears that flag, and `add` adds an entry under the write's dot, `author.dot`. Paths are
//! encoded so that everything inside an object begins with the object's path. The whole document has the empty path.

use std::cmp::Reverse;

use super::Draft;
use crate::Dot;
use crate::document::entries::{self, Entry, Kind};
use crate::document::{Action, path};

/// How many marks of removed objects a document keeps. Without its mark, a removal can still be detected by the
/// object's own entry being gone.
const REMOVAL_MARKS_MAX: usize = 16;

impl<'a> Draft<'a> {
    /// Removes the marks of overruled values that are gone.
    ///
    /// A [`Kind::Overruled`] mark says that a PUT has kept the value that its client read at a path. A concurrent value
    /// there is then no longer reported as a conflict. Once that concurrent value is gone, the mark has no use.
    pub(super) fn forget_overruled(&mut self) {
        for mark in self.held.iter().filter(|entry| entry.kind == Kind::Overruled) {
            // The mark names its value by the value's dot. `current_at` returns the unexpired entries that stay.
            let has_value = self.current_at(mark.path).any(|value| value.kind.is_value() && mark.overrules(&value));
            if !has_value {
                self.discard(mark);
            }
        }
    }

    /// Marks the outermost objects that the write removes. An object is marked even if it keeps members that the client
    /// has not seen, and that the write therefore leaves alone.
    pub(super) fn mark_removed_objects(&mut self) {
        // The candidates, sorted. Usually they are all objects around the removed fields: in the example at the top,
        // the whole document, `/line` and `/line/size`.
        let mut objects = if self.deletes_absent_writes() {
            let whole_document: &[u8] = &[];
            vec![whole_document]
        } else {
            path::enclosing(self.removed_fields().map(|entry| entry.path))
        };
        // Keep those that the edit removes as a whole, which drops the document itself in the example. Then keep only
        // the outermost, which drops `/line/size`.
        objects.retain(|object| self.edit.action.removes_object(object));
        objects.dedup_by(|inner, outer| inner.starts_with(outer));
        objects.truncate(REMOVAL_MARKS_MAX);

        self.discard_old_removal_marks(&objects);
        for object in objects {
            self.add(object, Kind::ObjectRemoved, &[]);
        }
    }

    /// Discards the marks of earlier removals that are no longer needed, or that have no room beside the new ones.
    fn discard_old_removal_marks(&mut self, newly_removed: &[&[u8]]) {
        let mut latest_first = Vec::from_iter(self.held.iter().filter(|entry| entry.kind == Kind::ObjectRemoved));
        latest_first.sort_by_key(|mark| Reverse(mark.rank()));

        for (index, mark) in latest_first.into_iter().enumerate() {
            let is_surplus = newly_removed.len() + index >= REMOVAL_MARKS_MAX;

            // A mark can go once every replica has seen it (`is_stable`), and its object has no member left. While
            // there is a member, the mark is needed:
            // 1. Bob removes an object, and a concurrent patch keeps one member alive.
            // 2. Ann sends a PUT with an older context.
            // 3. Without the mark, the object would look whole, and only the member that she changed would be written.
            let is_spent = self.author.is_stable(mark) && !entries::has_field(self.held, mark.path, |_| true);

            let is_removed_again = newly_removed.iter().any(|object| mark.path.starts_with(object));
            if is_surplus || is_spent || is_removed_again {
                self.discard(mark);
            }
        }
    }

    /// Rare: whether the write deletes the whole document, including writes that its client has seen and that this
    /// replica has yet to receive (`is_behind`).
    ///
    /// The document is then marked as removed even if no field is stored here. Otherwise the one member that a
    /// concurrent PUT has changed would be shown alone (D5).
    ///
    /// A delete leaves an object alone if it would otherwise reduce the object to such a fragment (`has_spared`). It
    /// has then not removed the whole document.
    fn deletes_absent_writes(&self) -> bool {
        self.is_behind && !self.has_spared() && matches!(self.edit.action, Action::Delete)
    }

    /// If the write has removed a field without replacing it, moves the [`Kind::FieldRemoved`] mark to this write.
    /// `all` has the sorted entries after the write.
    pub(super) fn mark_removed_field(&self, all: &mut Vec<Entry<'_>>) {
        // A field is current if this write has added it, or if it has not expired (`life.has`). A removed field counts
        // as replaced, and not as lost, if there is a current field at or below its path.
        let is_current = |entry: &Entry<'_>| entry.dot == self.author.dot || self.life.has(entry);
        let has_lost_field = self.removed_fields().any(|field| !entries::has_field(all, field.path, is_current));
        if !has_lost_field {
            return;
        }

        all.retain(|entry| entry.kind != Kind::FieldRemoved);

        let mark = Entry { path: &[], kind: Kind::FieldRemoved, dot: self.author.dot, data: &[] };
        let index = all.partition_point(|entry| *entry < mark);
        all.insert(index, mark);
    }

    /// The unexpired fields that the write has removed or replaced so far.
    fn removed_fields(&self) -> impl Iterator<Item = Entry<'a>> {
        let removed = self.held.iter().zip(&self.kept).filter(|(_, kept)| !**kept).map(|(entry, _)| *entry);
        // `shows` is true for a field that has not expired.
        removed.filter(|entry| self.life.shows(entry))
    }
}

/// Drops the marks of the partial PUTs of which no field is left among these sorted entries.
///
/// A [`Kind::PartialPut`] mark says that a PUT has stored only its changed values, so that a concurrent removal knows
/// that it would leave a fragment. The mark is at the empty path, and has the same dot as the fields of its PUT.
pub(super) fn drop_spent_partial_put_marks(all: &mut Vec<Entry<'_>>) {
    let has_marks = entries::at(all, &[]).iter().any(|entry| entry.kind == Kind::PartialPut);
    if !has_marks {
        return;
    }

    let mut field_dots: Vec<Dot> = all.iter().filter(|entry| entry.kind.is_field()).map(|entry| entry.dot).collect();
    field_dots.sort_unstable();
    all.retain(|entry| entry.kind != Kind::PartialPut || field_dots.binary_search(&entry.dot).is_ok());
}
