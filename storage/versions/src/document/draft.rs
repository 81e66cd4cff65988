//! Carries out an edit: which entries go, and which are added.

mod lives;
mod save;

use rondo_simulation::{mutant, reached};

use super::counter::Tally;
use super::duplicates::{self, Trace};
use super::entries::{self, Entries, Entry, Kind, varints};
use super::head::fields_dot;
use super::life::Life;
use super::seen_fields::SeenFields;
use super::{Action, Author, DocumentError, Edit, Fields, Footing, Path, path, shown};
use crate::{CausalContext, Dot, Metadata, Object, Receipts, envelope};

/// How many entries of [`Kind::Object`] a write leaves at one path. Each concurrent creation of the object adds one.
const OBJECT_ENTRIES_MAX: usize = 16;
/// How many marks of removed objects a document keeps. Without its mark, a removal still shows in the entries of the object.
const REMOVAL_MARKS_MAX: usize = 16;

/// A document while a write changes it.
pub(super) struct Draft<'a> {
    /// The entries before the write.
    pub(super) held: &'a [Entry<'a>],
    pub(super) life: &'a Life,
    pub(super) author: &'a Author<'a>,
    pub(super) footing: Footing,
    edit: &'a Edit,
    pub(super) seen_fields: &'a SeenFields,
    receipts: Receipts,
    /// The other attempts of the requests that the client has seen.
    duplicates: CausalContext,
    /// Whether the document had fields before the write.
    is_alive: bool,
    /// Whether the client has seen writes that have not arrived here.
    pub(super) is_behind: bool,
    /// The objects in which the write removes nothing.
    spared: Vec<&'a [u8]>,
    /// The same for expired lives.
    spared_expired: Vec<&'a [u8]>,
    /// Whether each of `held` stays.
    kept: Vec<bool>,
    added: Entries,
    pub(super) trace: Trace,
    /// The amount that an increment has added, and the total after it.
    pub(super) counted: Option<(i64, i64)>,
}

impl<'a> Draft<'a> {
    pub(super) fn new(
        object: &Object,
        held: &'a [Entry<'a>],
        life: &'a Life,
        (edit, seen_fields): (&'a Edit, &'a SeenFields),
        author: &'a Author<'a>,
        footing: Footing,
    ) -> Self {
        let mut unsettled = author.seen.cloned().unwrap_or_default();
        unsettled.settle(author.stable);
        let receipts = object.receipts();
        Self {
            held,
            life,
            author,
            footing,
            edit,
            seen_fields,
            duplicates: author.seen.map(|seen| duplicates::of_seen(seen, &receipts)).unwrap_or_default(),
            receipts,
            is_alive: held.iter().any(|entry| life.shows(entry)),
            is_behind: !object.context.covers(&unsettled),
            spared: Vec::new(),
            spared_expired: Vec::new(),
            kept: vec![true; held.len()],
            added: Entries::default(),
            trace: Trace::default(),
            counted: None,
        }
    }

    pub(super) fn sparing(self, spared: Vec<&'a [u8]>) -> Self {
        Self { spared, ..self }
    }

    /// Whether the write has left an object alone that it was to remove.
    pub(super) fn has_spared(&self) -> bool {
        !self.spared.is_empty() || !self.spared_expired.is_empty()
    }

    /// Returns the entries after the write. `context` is that of the object before it.
    pub(super) fn finish(&mut self, context: &CausalContext) -> Result<Entries, DocumentError> {
        self.clear_past();
        self.spared_expired = self.torn_in_expired_lives();
        self.tidy_counters();
        match &self.edit.action {
            Action::Replace(fields) if self.author.seen.is_some() => self.save(fields)?,
            Action::Replace(fields) => self.replace(fields)?,
            Action::Patch(fields) => self.patch(fields)?,
            Action::Add(path, amount) => self.add_to(path, *amount)?,
            Action::Refresh if !self.is_alive => return Err(DocumentError::Missing),
            Action::Refresh => {}
            Action::JsonPatch(_) => return Err(DocumentError::NeedsRegister),
            Action::Delete => {
                // Ann has read 10 increments that only a cut-off replica holds, and deletes the document here. No note can say that
                // she has taken them. That replica's next increment would bring all of them back, and readers would get 11.
                if self.lacks_runs() {
                    self.refuse()?;
                }
                self.replace_targets()?;
            }
        }
        if self.footing.is_exact {
            self.mark_removed_objects();
            self.forget_overruled();
        }
        self.add_head(context);
        debug_assert_eq!(self.added.iter().filter(|it| it.kind.is_head()).count(), 1, "a write leaves one head");
        debug_assert!(self.added.iter().all(|it| it.kind != Kind::Removal), "the null of a patch is never stored");
        let mut all: Vec<Entry<'_>> = self.staying().chain(self.added.iter()).collect();
        all.sort();
        all.dedup();
        if self.footing.is_exact {
            self.update_marks(&mut all);
        }
        Ok(all.into_iter().collect())
    }

    /// Removes the marks of overruled values that are gone.
    fn forget_overruled(&mut self) {
        for mark in self.held.iter().filter(|entry| entry.kind == Kind::Overruled) {
            if !self.shown_at(mark.path).any(|value| value.kind.is_value() && mark.overrules(&value)) {
                self.discard(mark);
            }
        }
    }

    /// Marks the outermost objects that the write removes. A write with a context may leave unseen members of them.
    fn mark_removed_objects(&mut self) {
        let removed = self.held.iter().zip(&self.kept).filter(|(entry, kept)| !**kept && self.life.shows(entry));
        let mut objects = path::enclosing(removed.map(|(entry, _)| entry.path));
        if self.deletes_absent_writes() {
            objects = vec![&[]];
        }
        objects.retain(|object| self.edit.action.removes_object(object));
        objects.dedup_by(|inner, outer| inner.starts_with(outer));
        objects.truncate(REMOVAL_MARKS_MAX);
        let mut earlier = Vec::from_iter(self.held.iter().filter(|entry| entry.kind == Kind::ObjectRemoved));
        earlier.sort_by_key(|mark| std::cmp::Reverse(mark.rank()));
        for (later, mark) in (objects.len()..).zip(earlier) {
            // Bob removes an object, and a concurrent patch keeps one member alive. Without the mark, Ann's PUT with an older context
            // would take the object for whole, and write only the member that she has changed. So the mark outlasts such members.
            let is_spent = self.author.is_stable(mark) && !entries::has_field(self.held, mark.path, |_| true);
            let is_removed_again = || objects.iter().any(|it| mark.path.starts_with(it));
            if later >= REMOVAL_MARKS_MAX || is_spent || is_removed_again() {
                self.discard(mark);
            }
        }
        objects.into_iter().for_each(|object| self.add(object, Kind::ObjectRemoved, &[]));
    }

    /// Whether the write is a delete whose context covers writes that have yet to arrive. It removes those too, so it marks the
    /// whole document even if nothing is here. Otherwise a concurrent PUT's one changed member would be shown alone (D5).
    fn deletes_absent_writes(&self) -> bool {
        self.is_behind && !self.has_spared() && matches!(self.edit.action, Action::Delete)
    }

    /// Notes if the write has removed a field, and drops the marks of PUTs of which nothing is left.
    fn update_marks(&self, all: &mut Vec<Entry<'_>>) {
        let mut removed = self.held.iter().zip(&self.kept).filter(|(entry, kept)| !**kept && self.life.shows(entry));
        let is_present = |entry: &Entry<'_>| entry.dot == self.author.dot || self.life.has(entry);
        if removed.any(|(entry, _)| !entries::has_field(all, entry.path, is_present)) {
            let mark = Entry { path: &[], kind: Kind::FieldRemoved, dot: self.author.dot, data: &[] };
            all.retain(|entry| entry.kind != Kind::FieldRemoved);
            all.insert(all.partition_point(|entry| *entry < mark), mark);
        }
        if entries::here(all, &[]).iter().any(|entry| entry.kind == Kind::PartialPut) {
            let mut writes: Vec<Dot> =
                all.iter().filter(|entry| entry.kind.is_field()).map(|entry| entry.dot).collect();
            writes.sort_unstable();
            all.retain(|entry| entry.kind != Kind::PartialPut || writes.binary_search(&entry.dot).is_ok());
        }
    }

    /// An object that keeps one of its members stays the same object. So a concurrent PUT does not take it for removed.
    fn replace(&mut self, fields: &Fields) -> Result<(), DocumentError> {
        let shared = fields.0.iter().filter(|field| self.shown_at(field.path).any(|entry| entry.kind.is_field()));
        let lasting = path::enclosing(shared.map(|field| field.path));
        for (place, entry) in self.held.iter().enumerate() {
            if entry.kind != Kind::Object || lasting.binary_search(&entry.path).is_err() {
                self.replace_if_seen(place)?;
            }
        }
        self.add_fields(fields);
        self.add_metadata();
        Ok(())
    }

    fn patch(&mut self, fields: &Fields) -> Result<(), DocumentError> {
        // Ann has read 10 increments that only a cut-off replica holds, and sets the counter to 0 here. Once they arrive, readers
        // would get 10.
        let sets_number = fields.0.iter().any(|field| shown::whole(field.data).is_some());
        if sets_number && self.lacks_runs() {
            self.refuse()?;
        }
        self.replace_targets()?;
        self.add_fields(fields);
        Ok(())
    }

    fn add_fields(&mut self, fields: &Fields) {
        for field in fields.0.iter() {
            match field.kind {
                Kind::Removal => {}
                Kind::Object => self.ensure_object(field.path),
                kind => self.add(field.path, kind, field.data),
            }
        }
    }

    fn add_to(&mut self, path: &Path, amount: i64) -> Result<(), DocumentError> {
        let id = Some(self.author.metadata.write_id).filter(|id| Metadata::is_chosen_by_client(*id));
        if id.map(|id| self.has_receipt(id)).transpose()? == Some(true) {
            return Ok(());
        }
        let before = if self.is_alive { shown::number_at(self.held, path)?.unwrap_or(0) } else { 0 };
        let sum = i64::try_from(before.saturating_add(amount.into())).map_err(|_| DocumentError::NotANumber)?;
        self.counted = Some((amount, sum));
        path::ancestors(&path.0).for_each(|object| self.ensure_object(object));
        self.increment(&path.0, amount, id)
    }

    fn add_metadata(&mut self) {
        if !self.author.metadata.user.is_empty() {
            let mut data = Vec::new();
            envelope::put_user(&mut data, &self.author.metadata.user);
            self.add(&[], Kind::Meta, &data);
        }
    }

    /// An object keeps its entry until it is removed. So a patch that only removes members does not bring a deleted object back.
    fn ensure_object(&mut self, path: &[u8]) {
        let mut earlier: Vec<_> = self.shown_at(path).filter(|entry| entry.kind == Kind::Object).collect();
        if earlier.len() < OBJECT_ENTRIES_MAX && !earlier.iter().any(|entry| self.has_seen(entry)) {
            self.add(path, Kind::Object, &[]);
        }
        earlier.sort_unstable_by_key(Entry::rank);
        earlier.iter().skip(OBJECT_ENTRIES_MAX).for_each(|entry| self.discard(entry));
    }

    fn add(&mut self, path: &[u8], kind: Kind, data: &[u8]) {
        let yields = kind == Kind::Value && self.author.metadata.is_restored;
        let kind = if yields { Kind::Doubtful } else { kind };
        self.trace.extent += u64::from(kind.is_value());
        self.added.push(Entry { path, kind, dot: self.author.dot, data });
    }

    pub(super) fn add_numbers<const N: usize>(&mut self, path: &[u8], kind: Kind, numbers: [u64; N]) {
        self.add(path, kind, &varints(numbers));
    }

    /// Refuses a write whose context is too small. Before cluster version 8 it goes on, since no such refusal can be forwarded.
    pub(super) fn refuse(&self) -> Result<(), DocumentError> {
        reached("contexts that are too old");
        if self.footing.is_exact { Err(DocumentError::ContextTooOld) } else { Ok(()) }
    }

    /// Whether the client has seen the entry, or its duplicate.
    pub(super) fn has_seen(&self, entry: &Entry<'_>) -> bool {
        self.author.has_seen(entry.dot) || self.has_seen_duplicate_of(entry) || mutant("replaces unseen fields")
    }

    /// Two replicas have carried out Bob's patch, and Ann has read the first attempt. Her write must replace the second one too, or
    /// Bob's value would stay beside hers (V11).
    fn has_seen_duplicate_of(&self, entry: &Entry<'_>) -> bool {
        if !self.duplicates.contains(entry.dot) {
            return false;
        }
        if entry.kind != Kind::Tally {
            return true;
        }
        // A tally also has the earlier increments of its instance. If Ann has not seen those, her reset must not take them.
        let mut heads = self.life.heads.iter().filter(|head| head.dot.actor == entry.dot.actor);
        heads.any(|head| head.follows(&self.receipts, |earlier| self.author.has_seen(fields_dot(earlier))))
    }

    fn replace_targets(&mut self) -> Result<(), DocumentError> {
        self.edit.action.targets(self.held).into_iter().flatten().try_for_each(|place| self.replace_if_seen(place))
    }

    fn replace_if_seen(&mut self, place: usize) -> Result<(), DocumentError> {
        let entry = self.held[place];
        if !self.kept[place] || !entry.is_replaceable() || self.is_spared(&entry) {
            return Ok(());
        }
        if let (Kind::Tally, Some(seen)) = (entry.kind, self.author.seen) {
            return self.take_seen(&Tally::of(entry), seen);
        }
        if self.has_seen(&entry) && !self.leaves_to_its_life(&entry) {
            self.remove(place);
        }
        Ok(())
    }

    /// Whether the entry is part of an object that must stay whole (D5).
    fn is_spared(&self, entry: &Entry<'_>) -> bool {
        // A value at the path of an object is its rival, and no part of it. If it were spared, the client that has removed it
        // would still find it as a conflict.
        let is_concurrent_with = |object: &[u8]| entry.path == object && entry.kind > Kind::Object;
        let mut spared = self.spared.iter().chain(self.spared_expired.iter().filter(|_| !self.life.has(entry)));
        spared.any(|object| entry.path.starts_with(object) && !is_concurrent_with(object))
    }

    /// Removes an entry. Of a tally, it notes how much was taken.
    fn remove(&mut self, place: usize) {
        let entry = self.held[place];
        self.kept[place] = false;
        if entry.kind == Kind::Tally {
            let tally = Tally::of(entry);
            self.take(&tally, entry.dot.counter, tally.total);
        }
    }

    /// Removes an entry, and notes nothing.
    pub(super) fn discard(&mut self, entry: &Entry<'_>) {
        if let Ok(place) = self.held.binary_search(entry) {
            self.kept[place] = false;
        }
    }

    pub(super) fn keeps(&self, entry: &Entry<'_>) -> bool {
        self.held.binary_search(entry).is_ok_and(|place| self.kept[place])
    }

    /// The entries of the present life at a path that the write has not removed so far.
    fn shown_at(&self, path: &[u8]) -> impl Iterator<Item = Entry<'a>> {
        let kept = entries::at(self.held, path).filter(|place| self.kept[*place]).map(|place| self.held[place]);
        kept.filter(|entry| self.life.has(entry))
    }

    fn staying(&self) -> impl Iterator<Item = Entry<'_>> {
        self.held.iter().zip(&self.kept).filter(|(_, kept)| **kept).map(|(entry, _)| *entry)
    }
}
