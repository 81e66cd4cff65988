//! Carries out a *save*: a PUT with a context.
//!
//! The client has read the document, changed some of it, and sends all of it back. Writing every value would undo what
//! others have written in the meantime. So a save writes only the values that its client has changed (D3). It finds
//! them by comparing the body with the *seen fields*: hashes, in the context token, of the values that the client read.
//!
//! For example, Ann reads `{"jam":1,"tea":1}`, and saves `{"jam":1,"tea":5}`. Meanwhile Bob has written too:
//!
//! - If he has set `jam` to 2, the save writes only `tea`, and readers get `{"jam":2,"tea":5}`.
//! - If he has deleted the document, writing only `tea` would *tear* it: readers would get `{"tea":5}`, which no client
//!   has written. So the save *restores* the removed object, by writing the unchanged `jam` too (D5).
//!
//! `save` has the steps in order:
//!
//! 1. `divide_leaves` sorts the body's values into changed and unchanged ones.
//! 2. `objects_to_restore` and `is_restored` find the unchanged values that must be written all the same.
//! 3. `replace_all_but` removes the old entries, and `add_leaves` adds the new ones.
//!
//! Most saves meet no concurrent write, and step 2 finds nothing. The rest of the file is for rare races. In some of
//! them, no result is certain to be right, and `refuse_if_exact` refuses the save as `ContextTooOld`. It does so only
//! from cluster version 8 on (`footing.is_exact`). Before that it returns `Ok`, and the code after it makes a best
//! guess.
//!
//! # The stored document
//!
//! A document is stored as *entries*, each with a path, a kind and the dot of its write. The *fields* among them make
//! up the JSON: values, objects (`Kind::Object`, which only says that the object exists), and *tallies*, each the sum
//! of one storage instance's increments to a counter. Other entries are *marks*, which tell concurrent writes what a
//! write has done. A member's path begins with its object's path, and the whole document has the empty path.
//!
//! `self` is a `Draft`, a document while a write changes it:
//!
//! - `held` has the entries from before the write. They can include those of expired *lives*: earlier documents under
//!   the same key, which a replica that is out of reach may have renewed.
//! - `life.shows` is true for an unexpired field, and `is_alive` says whether there is any.
//! - `current_at` gives the unexpired entries at a path that this write has not removed so far.
//! - `author.has_seen` says whether the client's context covers a dot. `self.has_seen` also counts an entry as seen if
//!   the client has seen another attempt of the same request.

use rondo_simulation::{mutant, reached};

use super::Draft;
use crate::Dot;
use crate::document::entries::{self, Entry, Kind};
use crate::document::seen_fields::ValueChange;
use crate::document::shown::{self, ShownNode};
use crate::document::{DocumentError, Fields, merge, path, spelling};

/// The leaves of a PUT's body, which are its values and empty objects, divided by whether they are written. A
/// `ShownNode` is the JSON at one path.
struct DividedLeaves<'n> {
    /// Each with the kind of entry that it becomes.
    written: Vec<(&'n ShownNode<'n>, Kind)>,
    /// Sorted by path.
    unchanged: Vec<&'n ShownNode<'n>>,
}

/// What a PUT does to a stored entry.
enum EntryFate {
    Stays,
    /// It stays, but is no longer reported as a conflict.
    Overruled,
    /// It goes, if the client has seen it.
    Replaced,
}

impl<'a> Draft<'a> {
    /// Writes the values of the body that the client has changed, and removes the fields that it has taken out.
    pub(super) fn save(&mut self, fields: &Fields) -> Result<(), DocumentError> {
        // The body comes as entries too. `{"a":{"b":1},"c":{}}` has the leaves `/a/b` and `/c`.
        let sent = fields.0.to_vec();
        let nodes = shown::nodes(&sent);
        let DividedLeaves { mut written, mut unchanged } =
            self.divide_leaves(&Vec::from_iter(shown::leaves(&nodes)))?;

        let changed = Vec::from_iter(written.iter().map(|(leaf, _)| leaf.path));
        // Rare: this node lacks writes that the client has seen, and would store half of an object.
        if self.would_tear(&changed, &unchanged) {
            self.refuse_if_exact()?;
        }

        // Rare: write the unchanged values of removed objects again, like `jam` after Bob's delete.
        //
        // If the document has expired here, another replica may have renewed and patched it. A restored value must not
        // undo that patch. So it is then written as `Doubtful`, which loses against any concurrent `Value`.
        let restored_kind = if self.is_alive { Kind::Value } else { Kind::Doubtful };
        let removed = self.objects_to_restore(&changed, &unchanged)?;
        for leaf in unchanged.extract_if(.., |leaf| self.is_restored(leaf.path, &removed)) {
            written.push((leaf, restored_kind));
        }

        // Rare: a number cannot replace increments that have not arrived here.
        // 1. Ann reads 100 increments from a replica that is then cut off.
        // 2. Her PUT stores the 100 here as a plain number.
        // 3. Once the increments arrive, readers would get 200.
        let is_number = |leaf: &ShownNode<'_>| leaf.value.as_deref().and_then(shown::parse_integer).is_some();
        let writes_number = written.iter().any(|(leaf, _)| is_number(leaf));
        if writes_number && self.may_lack_seen_increments() {
            self.refuse_if_exact()?;
        }

        debug_assert_eq!(written.len() + unchanged.len(), shown::leaves(&nodes).count(), "no value is left out");
        debug_assert!(unchanged.is_sorted_by_key(|leaf| leaf.path), "the unchanged values are searched by path");
        self.replace_all_but(&sent, &unchanged)?;
        self.add_leaves(&written);

        let is_partial = !unchanged.is_empty() && !written.is_empty();
        if self.footing.is_exact && is_partial {
            // If Bob concurrently deletes the document, only `tea` would survive. This mark lets a merge notice that.
            self.add(&[], Kind::PartialPut, &[]);
        }
        self.add_metadata();
        Ok(())
    }

    /// Adds the entries for these leaves, and for the objects around them.
    fn add_leaves(&mut self, written: &[(&ShownNode<'_>, Kind)]) {
        // `enclosing` gives the paths of all objects around the leaves. A leaf without a `value` is an empty object.
        let mut objects = path::enclosing(written.iter().map(|(leaf, _)| leaf.path));
        for (leaf, kind) in written {
            match &leaf.value {
                Some(value) => self.add(leaf.path, *kind, value),
                None => objects.push(leaf.path),
            }
        }

        for object in objects {
            self.ensure_object(object);
        }
    }

    /// Decides for each leaf of the body whether the client has changed it.
    fn divide_leaves<'n>(&self, sent: &[&'n ShownNode<'n>]) -> Result<DividedLeaves<'n>, DocumentError> {
        // `compare` finds out for each leaf whether it differs from what the client has read:
        //
        // 1. Usually the client's context has a hash of the value that it has read (`seen_fields`).
        // 2. In a large document, several values share one hash. The leaf is then compared with the stored value, if
        //    that is *intact*: still what the client has read.
        // 3. If neither tells, the result is `Unknown`.
        let intact = shown::nodes_where(self.held, |entry| self.is_intact(entry));
        let changes = self.seen_fields.compare(sent, &intact);
        assert_eq!(changes.len(), sent.len(), "a value that is not compared would be lost");

        // The next two flags matter only for `Unknown`. Such a leaf is simply written if the document is deleted or
        // expired, or if the client has seen nothing of it (as after a 404).
        let starts_anew = !self.is_alive || (self.seen_fields.has_no_hashes() && !self.has_seen_any(&[]));
        // A write that removes any field leaves a `FieldRemoved` mark, which does not say which field it was.
        let has_unseen_removal =
            self.current_at(&[]).any(|entry| entry.kind == Kind::FieldRemoved && !self.has_seen(&entry));
        let writes_unchanged = mutant("writes unchanged fields");

        let mut written = Vec::new();
        let mut unchanged = Vec::new();
        for (&leaf, change) in sent.iter().zip(changes) {
            let kind = match change {
                ValueChange::Changed => Some(Kind::Value),
                ValueChange::Unchanged if writes_unchanged => Some(Kind::Value),
                ValueChange::Unchanged => None,
                // Rare: it is not known what the client has read at this path.
                ValueChange::Unknown if starts_anew => Some(Kind::Value),
                ValueChange::Unknown => self.decide_without_hash(leaf, has_unseen_removal)?,
            };

            match kind {
                Some(kind) => written.push((leaf, kind)),
                None => unchanged.push(leaf),
            }
        }
        Ok(DividedLeaves { written, unchanged })
    }

    /// Whether the entry is a field that the client has seen, and that no write has changed since.
    fn is_intact(&self, entry: &Entry<'_>) -> bool {
        // If the seen fields have a hash for each value, an expired field counts too, because its hash will confirm
        // that the client has read it. Otherwise only unexpired fields count.
        let is_stored = if self.seen_fields.has_each_value() { entry.kind.is_field() } else { self.life.shows(entry) };
        if !is_stored || !self.has_seen(entry) {
            return false;
        }

        // Suppose that Ann has read 15, from a plain 5 and a tally of 10, and the tally has since grown to 11. She has
        // then seen only a part of that tally. The plain 5 is still there, but it is not what she has read.
        let has_grown = self.current_at(entry.path).any(|other| self.has_seen_part_of(&other));
        !has_grown
    }

    /// Rare: decides on a leaf for which the seen fields do not tell what the client has read. Returns the kind of
    /// entry to write, or `None` to leave the field alone.
    fn decide_without_hash(
        &self,
        leaf: &ShownNode<'_>,
        has_unseen_removal: bool,
    ) -> Result<Option<Kind>, DocumentError> {
        // `stored` is what readers get at this path now. The `false` says not to assume any members below it.
        let at_path = entries::at(self.held, leaf.path);
        let Some(stored) = shown::node(at_path, false, |entry| self.life.shows(entry)) else {
            // If no field has gone since the read, the client has added this one. But if Bob has removed some field, it
            // may have been this one, and writing it would bring it back.
            if has_unseen_removal {
                self.refuse_if_exact()?;
            }
            return Ok(Some(Kind::Value));
        };

        // Changed or not, the document already shows what the client sends. `is_same` ignores differences in how equal
        // JSON values are written.
        if spelling::is_same(stored.value.as_deref(), leaf.value.as_deref()) {
            return Ok(None);
        }

        // Bob has set `jam` to 2, and Ann sends 1. If she has left the field alone, writing it undoes Bob's change. If
        // she has set it, not writing it loses hers.
        self.refuse_if_exact()?;
        // The best guess leaves a counter alone, and writes any other value as `Doubtful`, which loses against Bob's.
        if self.is_counter(leaf.path) { Ok(None) } else { Ok(Some(Kind::Doubtful)) }
    }

    /// The sorted paths of the objects of which the client has changed a part, and that were removed after its read.
    /// Usually there are none. `changed` has the paths of the changed leaves.
    fn objects_to_restore<'n>(
        &self,
        changed: &[&'n [u8]],
        unchanged: &[&ShownNode<'_>],
    ) -> Result<Vec<&'n [u8]>, DocumentError> {
        // The candidates are all objects around a changed value: for `/a/b`, those are `/a` and the whole document.
        let mut objects = path::enclosing(changed.iter().copied());
        if objects.is_empty() && self.changes_without_a_value(unchanged) {
            objects.push(&[]);
        }

        // An object without unchanged values is written in full anyway.
        objects.retain(|object| has_leaf_within(unchanged, object) && self.was_removed_since_read(object));
        if objects.is_empty() {
            return Ok(objects);
        }

        // If this node lacks writes that the client has seen (`is_behind`), the object may only have yet to arrive:
        // 1. Ann reads the object from a replica that is then cut off.
        // 2. Bob changes one of its members there.
        // 3. Restoring Ann's unchanged members here would undo his change.
        // A document that has expired here has evidently arrived. `life.ended` has the expired lives.
        let has_expired = !self.is_alive && !self.life.ended.is_empty();
        if self.is_behind && !has_expired {
            self.refuse_if_exact()?;
            return Ok(Vec::new());
        }

        // Without a removal mark, it can be unclear whether the whole object was removed, or only its members.
        let is_in_doubt =
            |object: &&[u8]| !self.has_unseen_removal_mark(object) && self.may_have_been_emptied(object, unchanged);
        if objects.iter().any(is_in_doubt) {
            self.refuse_if_exact()?;
        }

        reached("restored objects");
        if mutant("restores no objects") {
            return Ok(Vec::new());
        }
        Ok(objects)
    }

    /// Whether a write that the client has not seen has removed the object, as far as this node can tell.
    ///
    /// Any of three signs is enough:
    ///
    /// - `has_unseen_removal_mark`: a mark says so.
    /// - `has_lost_object`: the object's own entry, which the client has seen, is gone. That proves a removal too.
    /// - `!has_seen_any`: nothing is left that the client has seen in the object. That proves nothing, because others
    ///   may have overwritten all its members. `is_restored` takes care to keep their values.
    fn was_removed_since_read(&self, object: &[u8]) -> bool {
        self.has_unseen_removal_mark(object) || self.has_lost_object(object) || !self.has_seen_any(object)
    }

    /// Whether a mark shows that the object, or one around it, was removed after the client's read.
    fn has_unseen_removal_mark(&self, object: &[u8]) -> bool {
        let is_after_read = |dot: Dot| {
            // The client has seen the removal, or another attempt of the same request (`duplicates`).
            if self.author.has_seen(dot) || self.duplicates.contains(dot) {
                return false;
            }
            // A removal in an expired life looks unseen, because no reader's context covers it. But it came before all
            // present fields, and so before the read.
            let is_from_expired_life = self.is_alive && self.life.is_from_ended_life(dot);
            !is_from_expired_life
        };
        merge::is_marked_removed(self.held, object, is_after_read)
    }

    /// Whether a PUT that writes no value still counts as a change of the whole document.
    fn changes_without_a_value(&self, unchanged: &[&ShownNode<'_>]) -> bool {
        // Say Ann sends back exactly what she has read. If the document has expired since, she stores it again. If Bob
        // has deleted it, it stays deleted. His write has left a *head*, an entry that shows whether it was a delete.
        let is_deleted = self.life.heads.iter().any(|head| head.is_deletion && !self.author.has_seen(head.dot));
        let has_expired = !self.is_alive && !is_deleted;
        if has_expired {
            return true;
        }

        // `values()` is the number of values that Ann has read. If she sends fewer, she has taken members out, which is
        // a change too.
        unchanged.len() < self.seen_fields.values()
    }

    /// Whether the save could leave half of an object, because this node lacks writes that the client has seen
    /// (`is_behind`). It is then refused: restoring the other half could undo writes that have not arrived either.
    ///
    /// 1. Ann reads `{"count":1,"price":3}` from a replica that is then cut off, and changes `count`.
    /// 2. Her save reaches this node, which has an older version of the document, with neither member.
    /// 3. Only `count` would be written, so readers here would get a count without a price (D5).
    fn would_tear(&self, changed: &[&[u8]], unchanged: &[&ShownNode<'_>]) -> bool {
        let may_lack_members = self.is_behind && self.is_alive;
        if !may_lack_members {
            return false;
        }

        // `values()` counts the values that the client has read. If all come back unchanged, it has only added members.
        let has_only_added = unchanged.len() >= self.seen_fields.values();
        if has_only_added {
            return false;
        }

        // Look for an object in which this node lacks both an unchanged member (`price`) and a changed one (`count`). A
        // member is missing if this node has nothing of it that the client has seen.
        let is_missing = |path: &&[u8]| !self.has_seen_any(path);
        let incomplete_objects = path::enclosing(unchanged.iter().map(|leaf| leaf.path).filter(is_missing));
        let mut changed_objects = changed.iter().copied().filter(is_missing).filter_map(path::parent);
        changed_objects.any(|object| incomplete_objects.binary_search(&object).is_ok())
    }

    /// Whether one of the object's own entries ([`Kind::Object`]) that the client has seen is gone. An object has one
    /// such entry for each write that has concurrently created it.
    fn has_lost_object(&self, path: &[u8]) -> bool {
        // If this node lacks writes that the client has seen (`is_behind`), the entry may only have yet to arrive.
        let can_tell = self.footing.is_exact && !self.is_behind;
        if !can_tell {
            return false;
        }

        // The seen fields record how many such entries the client has read, or 0 if they had no room for that. Compare
        // it with the number of seen entries that are left.
        let left = self.current_at(path).filter(|entry| entry.kind == Kind::Object && self.author.has_seen(entry.dot));
        left.count() < self.seen_fields.object_entries(path)
    }

    /// Whether other writes may have removed only members of the object, which must not return.
    ///
    /// 1. A patch of `jam` survives a concurrent delete, and Ann reads `{"jam":1}`. That object has no entry of its
    ///    own, whose loss would show a further removal.
    /// 2. When she adds `milk`, `jam` is gone. Bob may have removed either the member or the whole object.
    /// 3. If he has removed the member, restoring the object would bring it back.
    fn may_have_been_emptied(&self, object: &[u8], unchanged: &[&ShownNode<'_>]) -> bool {
        // `object_entries` counts the object's own entries that the client has read. It is also 0 if the seen fields
        // had no room for the count, which `is_complete` rules out.
        let had_no_entry = self.seen_fields.is_complete() && self.seen_fields.object_entries(object) == 0;
        if !had_no_entry || !self.exists(object) {
            return false;
        }
        // The object still has some field, but one of its unchanged members is gone.
        unchanged.iter().any(|leaf| leaf.path.starts_with(object) && !self.exists(leaf.path))
    }

    /// Whether an unchanged leaf is written again: it is in one of the `removed` objects, and has gone with it.
    fn is_restored(&self, leaf: &[u8], removed: &[&[u8]]) -> bool {
        let mut removed_around = path::ancestors_and_self(leaf).filter(|path| removed.binary_search(path).is_ok());
        removed_around.any(|object| {
            // The object was certainly removed. Restore the leaf, unless what the client saw of it is still there.
            if self.has_lost_object(object) {
                return !self.has_seen_any(leaf);
            }
            // The object may only look removed, because others have overwritten all its members. Restore the leaf only
            // if its path is empty, so that their values stay.
            !self.exists(leaf)
        })
    }

    /// Whether an unexpired field is left at or below the path that the client has seen. A tally counts even if it has
    /// grown since (`has_seen_part_of`).
    fn has_seen_any(&self, path: &[u8]) -> bool {
        self.fields_within(path).any(|entry| self.has_seen(entry) || self.has_seen_part_of(entry))
    }

    /// Whether the document had an unexpired field at or below the path before this write.
    fn exists(&self, path: &[u8]) -> bool {
        self.fields_within(path).next().is_some()
    }

    fn fields_within(&self, path: &[u8]) -> impl Iterator<Item = &Entry<'a>> {
        entries::within(self.held, path).iter().filter(|entry| self.life.shows(entry))
    }

    fn is_counter(&self, path: &[u8]) -> bool {
        entries::at(self.held, path).iter().any(|entry| entry.kind == Kind::Tally)
    }

    /// Removes what the client has seen, except for its unchanged values and the objects that its body still has.
    fn replace_all_but(&mut self, sent: &[Entry<'_>], unchanged: &[&ShownNode<'_>]) -> Result<(), DocumentError> {
        for (index, entry) in self.held.iter().enumerate() {
            match self.fate_of(entry, sent, unchanged) {
                EntryFate::Stays => {}
                EntryFate::Overruled => self.overrule(entry),
                EntryFate::Replaced => self.replace_if_seen(index)?,
            }
        }
        Ok(())
    }

    /// Decides what the save does to one stored entry. `sent` is the body. Bookkeeping entries, such as marks, can come
    /// out as `Replaced` too, but `replace_if_seen` never removes them.
    fn fate_of(&self, entry: &Entry<'_>, sent: &[Entry<'_>], unchanged: &[&ShownNode<'_>]) -> EntryFate {
        let Some(field) = entries::at(sent, entry.path).first() else {
            // The client has taken the field out.
            return EntryFate::Replaced;
        };

        // `Meta` is the user's metadata, which each PUT replaces as a whole.
        if entry.kind == Kind::Meta {
            return EntryFate::Replaced;
        }
        // The object is still in the body. Its members have their own entries, and are decided on separately.
        if field.kind == Kind::Object && entry.kind == Kind::Object {
            return EntryFate::Stays;
        }

        let is_unchanged = unchanged.binary_search_by_key(&entry.path, |leaf| leaf.path).is_ok();
        if is_unchanged { self.fate_beside_unchanged(entry, field) } else { EntryFate::Replaced }
    }

    /// Decides on a stored `entry` at the path of a `field` of the body that the client has left unchanged. Usually the
    /// entry is that very value, and stays.
    ///
    /// Concurrent writes can leave several values at one path, of which readers get one. If Ann has read `"a"` and
    /// sends it back, `"a"` stays, and her save resolves the conflict against the concurrent `"b"`.
    fn fate_beside_unchanged(&self, entry: &Entry<'_>, field: &Entry<'_>) -> EntryFate {
        if field.kind != Kind::Object {
            // All entries of a counter together make the number that the client has read.
            if self.is_counter(entry.path) {
                return EntryFate::Stays;
            }

            let is_sent = |stored: &Entry<'_>| spelling::is_same(Some(stored.data), Some(field.data));
            if is_sent(entry) {
                return EntryFate::Stays;
            }

            // If the value that the client has read is not here, it is not written either. The concurrent value must
            // then stay, or the field would be missing.
            let has_sent_value = self.current_at(entry.path).any(|stored| stored.kind.is_value() && is_sent(&stored));
            if !has_sent_value {
                return EntryFate::Stays;
            }
        }

        // The entry conflicts with what the client has sent back, like `"b"`. A value inside an object stays stored and
        // is only hidden, because removing it could tear the object (see `overrule`). Anything else is removed.
        let is_member = entry.kind.is_value() && !entry.path.is_empty();
        if is_member && self.footing.is_exact { EntryFate::Overruled } else { EntryFate::Replaced }
    }

    /// Hides a value that is concurrent with an unchanged one, by adding a mark that names its dot.
    ///
    /// Suppose that `"b"` were removed instead, while Bob deletes the document and has seen only `"a"`. Both values
    /// would be gone, and what survives his delete would be an object without this member (D5).
    fn overrule(&mut self, concurrent: &Entry<'_>) {
        if !self.has_seen(concurrent) {
            return;
        }

        let is_overruled = entries::at(self.held, concurrent.path).iter().any(|mark| mark.overrules(concurrent));
        if !is_overruled {
            self.add_numbers(concurrent.path, Kind::Overruled, [concurrent.dot.actor.0, concurrent.dot.counter]);
        }
    }
}

/// Whether any of these sorted leaves is at or below the path.
fn has_leaf_within(leaves: &[&ShownNode<'_>], path: &[u8]) -> bool {
    let first = leaves.partition_point(|leaf| leaf.path < path);
    leaves.get(first).is_some_and(|leaf| leaf.path.starts_with(path))
}
