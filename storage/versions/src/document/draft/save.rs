//! A PUT with a context. It writes the values that its client has changed (D3), and the whole of each changed object that was
//! removed meanwhile (D5).

use rondo_simulation::{mutant, reached};

use super::Draft;
use crate::document::entries::{self, Entry, Kind};
use crate::document::shown::{self, Node};
use crate::document::sight::Verdict;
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
        // A document that has expired here may have been renewed and patched elsewhere.
        let kind = if self.is_alive { Kind::Value } else { Kind::Doubtful };
        written.extend(unchanged.extract_if(.., |leaf| self.is_restored(leaf.path, &removed)).map(|leaf| (leaf, kind)));
        // Increments that arrive later would be added to a number that has them already.
        if written.iter().any(|(leaf, _)| leaf.value.as_deref().and_then(shown::whole).is_some()) && self.lacks_runs() {
            self.refuse()?;
        }
        self.replace_all_but(&sent, &unchanged)?;
        for (leaf, kind) in &written {
            leaf.value.iter().for_each(|value| self.add(leaf.path, *kind, value));
        }
        let mut objects = path::enclosing(written.iter().map(|(leaf, _)| leaf.path));
        objects.extend(written.iter().filter(|(leaf, _)| leaf.value.is_none()).map(|(leaf, _)| leaf.path));
        objects.into_iter().for_each(|path| self.ensure_object(path));
        if self.footing.is_exact && !unchanged.is_empty() && !written.is_empty() {
            self.add(&[], Kind::Saved, &[]);
        }
        self.add_metadata();
        Ok(())
    }

    /// Divides the values into those to be written, each with its kind, and the unchanged ones.
    fn changes<'n>(&self, sent: &[&'n Node<'n>]) -> Result<Changes<'n>, DocumentError> {
        // A value that has expired since the read still shows what the client has seen, if its own hash confirms that.
        let is_stored = |entry: &Entry<'_>| match self.sight.has_each_value() {
            true => entry.kind.is_field(),
            false => self.life.shows(entry),
        };
        let is_intact = |entry: &Entry<'_>| {
            is_stored(entry) && self.has_seen(entry) && !self.shown_at(entry.path).any(|it| self.has_seen_part_of(&it))
        };
        let verdicts = self.sight.compare(sent, &shown::nodes_where(self.held, is_intact));
        let starts_anew = !self.is_alive || self.sight.is_empty() && !self.has_seen_any(&[]);
        let may_be_removed = self.shown_at(&[]).any(|entry| entry.kind == Kind::Pruned && !self.has_seen(&entry));
        let (mut written, mut unchanged) = (Vec::new(), Vec::new());
        for (&leaf, verdict) in sent.iter().zip(verdicts) {
            let kind = match verdict {
                Verdict::Unchanged if !mutant("writes unchanged fields") => None,
                Verdict::Unknown if !starts_anew => self.judge(leaf, may_be_removed)?,
                _ => Some(Kind::Value),
            };
            match kind {
                Some(kind) => written.push((leaf, kind)),
                None => unchanged.push(leaf),
            }
        }
        Ok((written, unchanged))
    }

    /// Decides on a value at a path of which the context does not tell what the client has seen. `None` leaves the field alone.
    fn judge(&self, leaf: &Node<'_>, may_be_removed: bool) -> Result<Option<Kind>, DocumentError> {
        match shown::node(entries::here(self.held, leaf.path), false, |entry| self.life.shows(entry)) {
            Some(shown) if spelling::is_same(shown.value.as_deref(), leaf.value.as_deref()) => Ok(None),
            Some(_) => self.refuse().map(|()| (!self.is_counter(leaf.path)).then_some(Kind::Doubtful)),
            None if may_be_removed => self.refuse().map(|()| Some(Kind::Value)),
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
        // A PUT that changes nothing does not undo a delete. It does bring back what has expired.
        let is_deleted = self.life.heads.iter().any(|head| head.is_deletion && !self.author.has_seen(head.dot));
        if objects.is_empty() && (!self.is_alive && !is_deleted || unchanged.len() < self.sight.values()) {
            objects.push(&[]);
        }
        let has_rest = |path: &[u8]| {
            unchanged
                .get(unchanged.partition_point(|leaf| leaf.path < path))
                .is_some_and(|it| it.path.starts_with(path))
        };
        // No reader's context has the removals of an expired life, but they came before all fields of the present one.
        let is_earlier = |dot| self.is_alive && self.life.has_outlived(dot);
        let is_unseen = |dot| !self.author.has_seen(dot) && !self.twins.contains(dot) && !is_earlier(dot);
        let is_razed = |path| merge::is_razed(self.held, path, is_unseen);
        objects.retain(|path| {
            has_rest(path) && (is_razed(path) || self.has_lost_object(path) || !self.has_seen_any(path))
        });
        if self.is_behind && !objects.is_empty() && (self.is_alive || self.life.ended.is_empty()) {
            // They may only have yet to arrive, and then the rest would undo concurrent writes.
            return self.refuse().map(|()| Vec::new());
        }
        if objects.iter().any(|path| !is_razed(path) && self.may_have_been_emptied(path, unchanged)) {
            self.refuse()?;
        }
        objects.iter().take(1).for_each(|_| reached("restored objects"));
        Ok(if mutant("restores no objects") { Vec::new() } else { objects })
    }

    /// Whether the client may have changed one member of an object and left another, neither of which has arrived here.
    fn would_tear(&self, changed: &[&[u8]], unchanged: &[&Node<'_>]) -> bool {
        if !self.is_behind || !self.is_alive || unchanged.len() >= self.sight.values() {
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
        self.footing.is_exact && !self.is_behind && left.count() < self.sight.object_entries(path)
    }

    /// Whether others may have removed only members of the object, which must not return. What survives the removal of an
    /// object has no entry of its own, whose loss would tell that from a further removal.
    fn may_have_been_emptied(&self, object: &[u8], unchanged: &[&Node<'_>]) -> bool {
        let exists = |path: &[u8]| self.fields_within(path).next().is_some();
        self.sight.is_complete()
            && self.sight.object_entries(object) == 0
            && exists(object)
            && unchanged.iter().any(|leaf| leaf.path.starts_with(object) && !exists(leaf.path))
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

    /// Removes what the client has seen, except for its unchanged values and the objects that it still has. The rivals of
    /// an unchanged value go only if that is here. Otherwise the field would be missing.
    fn replace_all_but(&mut self, sent: &[Entry<'_>], unchanged: &[&Node<'_>]) -> Result<(), DocumentError> {
        for (place, entry) in self.held.iter().enumerate() {
            let is_unchanged = unchanged.binary_search_by_key(&entry.path, |leaf| leaf.path).is_ok();
            let stays = entries::here(sent, entry.path).first().is_some_and(|field| match (field.kind, entry.kind) {
                (_, Kind::Meta) => false,
                (Kind::Object, kind) => kind == Kind::Object,
                _ => {
                    let is_sent = |it: &Entry<'_>| spelling::is_same(Some(it.data), Some(field.data));
                    let is_rival =
                        || !is_sent(entry) && self.shown_at(entry.path).any(|it| it.kind.is_value() && is_sent(&it));
                    is_unchanged && (self.is_counter(entry.path) || !is_rival())
                }
            });
            let is_member = entry.kind.is_value() && !entry.path.is_empty();
            match stays {
                true => {}
                false if is_unchanged && is_member && self.footing.is_exact => self.overrule(entry),
                false => self.replace_if_seen(place)?,
            }
        }
        Ok(())
    }

    /// Hides the rival of an unchanged value. If it were removed, a delete that has seen only the winner would leave the
    /// object without this member (D5).
    fn overrule(&mut self, rival: &Entry<'_>) {
        if self.has_seen(rival) && !entries::here(self.held, rival.path).iter().any(|mark| mark.overrules(rival)) {
            self.add_numbers(rival.path, Kind::Overruled, [rival.dot.actor.0, rival.dot.counter]);
        }
    }
}

type Changes<'n> = (Vec<(&'n Node<'n>, Kind)>, Vec<&'n Node<'n>>);
