//! Maintains the marks of a document at the end of each write, from cluster version 8 on.
//!
//! A document is stored as entries, and one that is removed simply disappears. A concurrent write cannot tell what has
//! happened to it. A *mark* is a small entry that records what such a write needs to know. Suppose that Ann reads a
//! document, and later sends it back with one change, in a PUT that stores only the changed value:
//!
//! - [`Kind::ObjectRemoved`] says that a write has removed the whole object at this path. If Ann's change is inside
//!   that object, her PUT writes its other members too, so that the object is whole again.
//! - [`Kind::FieldRemoved`] names the last write that has removed any field. If Ann has seen that write, a field in her
//!   body that is not stored must be one that she has added.
//! - [`Kind::PartialPut`] says that her PUT has stored only the changed value. A concurrent removal of the object then
//!   knows that it would leave only a fragment.
//! - [`Kind::Overruled`] says that her PUT has kept the value that she read, so a concurrent value at that path is not
//!   reported as a conflict any more.
//!
//! This file adds the first two kinds, and `save.rs` the others. This file also drops the marks that are obsolete.
//!
//! For example, a patch of `{"line":null}` removes `/line/count` and `/line/size/width`. It leaves an `ObjectRemoved`
//! at `/line`, and moves the document's one `FieldRemoved` to its own dot.
//!
//! A `Draft` is the document while one write is applied. `held` has the entries before the write, and `kept` says which
//! of them stay. `discard` clears that flag, and `add` adds an entry under the write's dot, `author.dot`.
//!
//! A *field* is an entry that contributes to the JSON. Paths are encoded so that everything inside an object begins
//! with the object's path. The whole document has the empty path.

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

    /// Whether the write deletes the whole document, and its client has seen writes that this replica has yet to
    /// receive (`is_behind`). This is rare. A delete that has had to leave some object in place (`has_spared`) does not
    /// count, because it has not removed the whole document.
    ///
    /// It removes those writes too, so it marks the whole document as removed even if nothing is stored here. Otherwise
    /// the one member that a concurrent PUT has changed would be shown alone (D5).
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

/// Drops the marks of the partial PUTs of which no field is left among these sorted entries. Such a mark is at the
/// empty path, and has the same dot as the fields of its PUT.
pub(super) fn drop_spent_partial_put_marks(all: &mut Vec<Entry<'_>>) {
    let has_marks = entries::at(all, &[]).iter().any(|entry| entry.kind == Kind::PartialPut);
    if !has_marks {
        return;
    }

    let mut field_dots: Vec<Dot> = all.iter().filter(|entry| entry.kind.is_field()).map(|entry| entry.dot).collect();
    field_dots.sort_unstable();
    all.retain(|entry| entry.kind != Kind::PartialPut || field_dots.binary_search(&entry.dot).is_ok());
}
