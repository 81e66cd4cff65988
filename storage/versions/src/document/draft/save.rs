//! A PUT with a context. It writes the values that its client has changed (D3), and the whole of each changed object that was
//! removed meanwhile (D5).

use rondo_simulation::{mutant, reached};

use super::Draft;
use crate::document::entries::{self, Entry, Kind};
use crate::document::seen_fields::Verdict;
use crate::document::shown::{self, Node};
use crate::document::{DocumentError, Fields, merge, path, spelling};

impl<'a> Draft<'a> {
    pub(super) fn save(&mut self, fields: &Fields) -> Result<(), DocumentError> {
        let sent = fields.0.to_vec();
        let nodes = shown::nodes(&sent);
        let (mut written, mut unchanged) = self.changes(&Vec::from_iter(shown::leaves(&nodes)))?;
        let changed = Vec::from_iter(written.iter().map(|(leaf, _)| leaf.path));
        if self.would_tear(&changed, &unchanged) {
            self.refuse()?;
        }
        let removed = self.removed_objects(&changed, &unchanged)?;
        // A document that has expired here may have been renewed elsewhere, and Bob may have patched it there. A value that Ann
        // only sends back must not win against his.
        let kind = if self.is_alive { Kind::Value } else { Kind::Doubtful };
        written.extend(unchanged.extract_if(.., |leaf| self.is_restored(leaf.path, &removed)).map(|leaf| (leaf, kind)));
        // Ann has read 100 increments that only a cut-off replica holds, and the PUT would store her 100 as a plain number. Once they
        // arrive, readers would get 200.
        let writes_number = written.iter().any(|(leaf, _)| leaf.value.as_deref().and_then(shown::whole).is_some());
        if writes_number && self.lacks_runs() {
            self.refuse()?;
        }
        debug_assert_eq!(written.len() + unchanged.len(), shown::leaves(&nodes).count(), "no value is left out");
        debug_assert!(unchanged.is_sorted_by_key(|leaf| leaf.path), "the unchanged values are searched by path");
        self.replace_all_but(&sent, &unchanged)?;
        for (leaf, kind) in &written {
            leaf.value.iter().for_each(|value| self.add(leaf.path, *kind, value));
        }
        let mut objects = path::enclosing(written.iter().map(|(leaf, _)| leaf.path));
        objects.extend(written.iter().filter(|(leaf, _)| leaf.value.is_none()).map(|(leaf, _)| leaf.path));
        objects.into_iter().for_each(|path| self.ensure_object(path));
        let is_partial = !unchanged.is_empty() && !written.is_empty();
        if self.footing.is_exact && is_partial {
            self.add(&[], Kind::PartialPut, &[]);
        }
        self.add_metadata();
        Ok(())
    }

    /// Divides the values into those to be written, each with its kind, and the unchanged ones.
    fn changes<'n>(&self, sent: &[&'n Node<'n>]) -> Result<Changes<'n>, DocumentError> {
        let is_intact = |entry: &Entry<'_>| self.is_intact(entry);
        let verdicts = self.seen_fields.compare(sent, &shown::nodes_where(self.held, is_intact));
        // With nothing to compare it with, a value in doubt counts as changed. The client of a 404 has such a context.
        let knows_nothing = || self.seen_fields.is_empty() && !self.has_seen_any(&[]);
        let starts_anew = !self.is_alive || knows_nothing();
        let may_be_removed = self.shown_at(&[]).any(|entry| entry.kind == Kind::FieldRemoved && !self.has_seen(&entry));
        assert_eq!(verdicts.len(), sent.len(), "a value without a verdict would be lost");
        let (mut written, mut unchanged) = (Vec::new(), Vec::new());
        for (&leaf, verdict) in sent.iter().zip(verdicts) {
            let kind = match verdict {
                Verdict::Unchanged if !mutant("writes unchanged fields") => None,
                Verdict::Unknown if !starts_anew => self.evaluate(leaf, may_be_removed)?,
                _ => Some(Kind::Value),
            };
            match kind {
                Some(kind) => written.push((leaf, kind)),
                None => unchanged.push(leaf),
            }
        }
        Ok((written, unchanged))
    }

    /// Whether the entry is a field that the client has seen, and that no write has changed since.
    fn is_intact(&self, entry: &Entry<'_>) -> bool {
        // A value that has expired since the read still shows what the client has seen, if its own hash confirms that.
        let is_stored = if self.seen_fields.has_each_value() { entry.kind.is_field() } else { self.life.shows(entry) };
        // Ann has read 5 + 10, and the tally has grown to 11. The plain 5 is still there, but it is not what she has read.
        let has_grown = || self.shown_at(entry.path).any(|it| self.has_seen_part_of(&it));
        is_stored && self.has_seen(entry) && !has_grown()
    }

    /// Decides on a value at a path of which the context does not tell what the client has seen. `None` leaves the field alone.
    fn evaluate(&self, leaf: &Node<'_>, may_be_removed: bool) -> Result<Option<Kind>, DocumentError> {
        match shown::node(entries::here(self.held, leaf.path), false, |entry| self.life.shows(entry)) {
            // Changed or not, the document shows what the client sends.
            Some(shown) if spelling::is_same(shown.value.as_deref(), leaf.value.as_deref()) => Ok(None),
            // Bob has set `jam` to 2, and Ann sends 1. If she has left it alone, writing it undoes Bob's change. If she has set it,
            // leaving it loses hers.
            Some(_) => self.refuse().map(|()| (!self.is_counter(leaf.path)).then_some(Kind::Doubtful)),
            // Bob has removed some field. If it was this one, writing it brings it back.
            None if may_be_removed => self.refuse().map(|()| Some(Kind::Value)),
            // No field has gone since the read, so the client has added this one.
            None => Ok(Some(Kind::Value)),
        }
    }

    /// The objects that the client has seen and has changed a part of, and that were removed meanwhile. They are sorted.
    fn removed_objects<'n>(
        &self,
        changed: &[&'n [u8]],
        unchanged: &[&Node<'_>],
    ) -> Result<Vec<&'n [u8]>, DocumentError> {
        let mut objects = path::enclosing(changed.iter().copied());
        if objects.is_empty() && self.changes_without_a_value(unchanged) {
            objects.push(&[]);
        }
        let has_rest = |path: &[u8]| {
            unchanged
                .get(unchanged.partition_point(|leaf| leaf.path < path))
                .is_some_and(|it| it.path.starts_with(path))
        };
        // No reader's context has the removals of an expired life, but they came before all fields of the present one.
        let is_earlier = |dot| self.is_alive && self.life.has_outlived(dot);
        let is_unseen = |dot| !self.author.has_seen(dot) && !self.duplicates.contains(dot) && !is_earlier(dot);
        let is_marked_removed = |path| merge::is_marked_removed(self.held, path, is_unseen);
        let is_removed = |path| is_marked_removed(path) || self.has_lost_object(path) || !self.has_seen_any(path);
        objects.retain(|path| has_rest(path) && is_removed(path));
        // Ann has read an object from a replica that is cut off now. Here it looks removed, but it has only yet to arrive. Her
        // unchanged members would undo what Bob has written there since. A document that has expired here has arrived.
        let has_expired = || !self.is_alive && !self.life.ended.is_empty();
        if self.is_behind && !objects.is_empty() && !has_expired() {
            return self.refuse().map(|()| Vec::new());
        }
        if objects.iter().any(|path| !is_marked_removed(path) && self.may_have_been_emptied(path, unchanged)) {
            self.refuse()?;
        }
        objects.iter().take(1).for_each(|_| reached("restored objects"));
        Ok(if mutant("restores no objects") { Vec::new() } else { objects })
    }

    /// Whether a PUT that writes no value still counts as a change of the whole document.
    fn changes_without_a_value(&self, unchanged: &[&Node<'_>]) -> bool {
        // Ann sends back what she has read. That stores a document again that has expired, but it does not undo Bob's delete.
        let is_deleted = self.life.heads.iter().any(|head| head.is_deletion && !self.author.has_seen(head.dot));
        let has_expired = !self.is_alive && !is_deleted;
        // Ann has only taken members out. That is a change like any other, so the rest is written whole.
        let has_removed_values = || unchanged.len() < self.seen_fields.values();
        has_expired || has_removed_values()
    }

    /// Whether the client may have changed one member of an object and left another, neither of which has arrived here.
    ///
    /// Ann has read `{"count":1,"price":3}` from a replica that is cut off now, and changes `count`. Only that would be written, so
    /// readers here would get a count without a price (D5).
    fn would_tear(&self, changed: &[&[u8]], unchanged: &[&Node<'_>]) -> bool {
        let may_lack_members = self.is_behind && self.is_alive;
        if !may_lack_members {
            return false;
        }
        let has_only_added = unchanged.len() >= self.seen_fields.values();
        if has_only_added {
            return false;
        }
        let is_missing = |path: &&[u8]| !self.has_seen_any(path);
        let incomplete = path::enclosing(unchanged.iter().map(|leaf| leaf.path).filter(is_missing));
        let mut parents = changed.iter().copied().filter(is_missing).filter_map(path::parent);
        parents.any(|parent| incomplete.binary_search(&parent).is_ok())
    }

    /// Whether an entry of the object itself is gone that the client has seen.
    fn has_lost_object(&self, path: &[u8]) -> bool {
        let left = self.shown_at(path).filter(|entry| entry.kind == Kind::Object && self.author.has_seen(entry.dot));
        // If this node is behind, the entry may only have yet to arrive.
        let can_tell = self.footing.is_exact && !self.is_behind;
        can_tell && left.count() < self.seen_fields.object_entries(path)
    }

    /// Whether others may have removed only members of the object, which must not return.
    ///
    /// A patch of `jam` has survived a delete, and Ann reads `{"jam":1}`. That object has no entry of its own, whose loss would show
    /// a further removal. If `jam` is gone when she adds `milk`, Bob may have removed the member or the object. Restoring the
    /// object would bring back a member that he has removed.
    fn may_have_been_emptied(&self, object: &[u8], unchanged: &[&Node<'_>]) -> bool {
        let exists = |path: &[u8]| self.fields_within(path).next().is_some();
        let had_no_entry = self.seen_fields.is_complete() && self.seen_fields.object_entries(object) == 0;
        let has_lost_member = || unchanged.iter().any(|leaf| leaf.path.starts_with(object) && !exists(leaf.path));
        had_no_entry && exists(object) && has_lost_member()
    }

    /// Whether an unchanged value is written again. If all members may have been replaced one by one, their successors stay.
    fn is_restored(&self, leaf: &[u8], removed: &[&[u8]]) -> bool {
        let mut around = path::ancestors(leaf).chain([leaf]).filter(|path| removed.binary_search(path).is_ok());
        around.any(|object| match self.has_lost_object(object) {
            true => !self.has_seen_any(leaf),
            false => self.fields_within(leaf).next().is_none(),
        })
    }

    /// Whether anything is left at or below the path that the client has seen.
    fn has_seen_any(&self, path: &[u8]) -> bool {
        self.fields_within(path).any(|entry| self.has_seen(entry) || self.has_seen_part_of(entry))
    }

    fn fields_within(&self, path: &[u8]) -> impl Iterator<Item = &Entry<'a>> {
        self.held[entries::within(self.held, path)].iter().filter(|entry| self.life.shows(entry))
    }

    fn is_counter(&self, path: &[u8]) -> bool {
        entries::here(self.held, path).iter().any(|entry| entry.kind == Kind::Tally)
    }

    /// Removes what the client has seen, except for its unchanged values and the objects that it still has.
    fn replace_all_but(&mut self, sent: &[Entry<'_>], unchanged: &[&Node<'_>]) -> Result<(), DocumentError> {
        for (place, entry) in self.held.iter().enumerate() {
            let is_unchanged = || unchanged.binary_search_by_key(&entry.path, |leaf| leaf.path).is_ok();
            let fate = match entries::here(sent, entry.path).first() {
                // The client has taken the field out.
                None => Fate::Replaced,
                // Each PUT has all of the metadata.
                Some(_) if entry.kind == Kind::Meta => Fate::Replaced,
                Some(field) if field.kind == Kind::Object && entry.kind == Kind::Object => Fate::Stays,
                Some(_) if !is_unchanged() => Fate::Replaced,
                Some(field) => self.fate_beside_unchanged(entry, field),
            };
            match fate {
                Fate::Stays => {}
                Fate::Overruled => self.overrule(entry),
                Fate::Replaced => self.replace_if_seen(place)?,
            }
        }
        Ok(())
    }

    /// Decides on a stored entry at the path of a field that the client has left unchanged.
    fn fate_beside_unchanged(&self, entry: &Entry<'_>, field: &Entry<'_>) -> Fate {
        if field.kind != Kind::Object {
            let is_sent = |it: &Entry<'_>| spelling::is_same(Some(it.data), Some(field.data));
            // All entries of a counter together make the number that the client has read.
            if self.is_counter(entry.path) || is_sent(entry) {
                return Fate::Stays;
            }
            // The value that the client has read is not here, and is not written. Without its rival, the field would be missing.
            if !self.shown_at(entry.path).any(|it| it.kind.is_value() && is_sent(&it)) {
                return Fate::Stays;
            }
        }
        let is_member = entry.kind.is_value() && !entry.path.is_empty();
        if is_member && self.footing.is_exact { Fate::Overruled } else { Fate::Replaced }
    }

    /// Hides the rival of an unchanged value. If it were removed, a delete that has seen only the winner would leave the
    /// object without this member (D5).
    fn overrule(&mut self, concurrent: &Entry<'_>) {
        if self.has_seen(concurrent)
            && !entries::here(self.held, concurrent.path).iter().any(|mark| mark.overrules(concurrent))
        {
            self.add_numbers(concurrent.path, Kind::Overruled, [concurrent.dot.actor.0, concurrent.dot.counter]);
        }
    }
}

/// What a PUT does to a stored entry.
enum Fate {
    Stays,
    /// It stays, but is no conflict any more.
    Overruled,
    /// It goes, if the client has seen it.
    Replaced,
}

/// The values to be written, each with its kind, and the unchanged ones.
type Changes<'n> = (Vec<(&'n Node<'n>, Kind)>, Vec<&'n Node<'n>>);
