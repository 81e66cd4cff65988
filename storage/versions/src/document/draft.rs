//! Carries out one edit of a document: it decides which stored entries go, and which entries are added.
//!
//! `write.rs` makes a [`Draft`] from the stored entries and calls [`Draft::finish`], which is the place to start
//! reading. The draft never changes the stored entries. It flags those that go and collects the new ones, so a refused
//! write leaves no trace.
//!
//! The basic rule is that a write replaces only entries that its client has seen (D1). Concurrent writes therefore
//! survive each other. The rest of the draft is in other files:
//!
//! - `draft/save.rs` handles a PUT with a context, and `counter.rs` handles increments.
//! - `draft/lives.rs` handles the TTL. A *life* is the writes from the creation of a document to its expiry, and the
//!   stored entries can still include those of expired lives.
//! - `draft/marks.rs` maintains the *marks*: entries that record for concurrent writes what this write has done.
//!
//! An *entry* is a part of one write: a path, a kind, a dot and data. A *field* is an entry that contributes to the
//! JSON: an object, a value, or a *tally*, which is the sum of one storage instance's increments. Every write also adds
//! a *head*, the entry that stands for the whole write and holds the TTL.
//!
//! From cluster version 8 on, writes are *exact* (`footing.is_exact`): one whose context has too little information for
//! a correct merge is refused.

mod lives;
mod marks;
mod save;

use rondo_simulation::{mutant, reached};

use super::counter::Tally;
use super::duplicates::{self, AttemptExtent};
use super::entries::{self, Entries, Entry, Kind, varints};
use super::head::fields_dot;
use super::life::Life;
use super::seen_fields::SeenFields;
use super::{Action, Author, DocumentError, Edit, Fields, Path, ReplicaAssumptions, path, shown};
use crate::{CausalContext, Metadata, Object, Receipts, envelope};

/// How many entries of [`Kind::Object`] a write leaves at one path. Each concurrent creation of the object adds one.
const OBJECT_ENTRIES_MAX: usize = 16;

/// A document while a write changes it.
pub(super) struct Draft<'a> {
    /// The entries before the write, sorted.
    pub(super) held: &'a [Entry<'a>],
    /// Tells which of `held` are current at the time of the write, and which have expired.
    ///
    /// `life.has` is true for a current entry, and `life.shows` for a current field.
    pub(super) life: &'a Life,
    /// The storage instance that writes, with its dots and its client's context (`seen`).
    pub(super) author: &'a Author<'a>,
    /// What the write can rely on in the other replicas, such as their cluster version.
    pub(super) footing: ReplicaAssumptions,
    edit: &'a Edit,
    /// Hashes of the values that the client has read, and the totals of its counters. They come with its context.
    pub(super) seen_fields: &'a SeenFields,
    receipts: Receipts,
    /// The dots of all attempts of the requests that the client has seen, if those were carried out more than once.
    duplicates: CausalContext,
    /// Whether the document had unexpired fields before the write.
    is_alive: bool,
    /// Whether the client has seen writes that have not arrived here.
    pub(super) is_behind: bool,
    /// The paths of the objects that the write leaves alone, although its client has removed them. Removing what the
    /// client has seen would *tear* them: only the members that a concurrent PUT has changed would be left (D5).
    spared: Vec<&'a [u8]>,
    /// Like `spared`, but it protects only the entries of expired lives.
    spared_expired: Vec<&'a [u8]>,
    /// For each of `held`, whether it stays.
    kept: Vec<bool>,
    added: Entries,
    /// How much the write has written, for its receipt.
    pub(super) trace: AttemptExtent,
    /// Set by an increment, for its receipt.
    pub(super) addition: Option<Addition>,
}

/// What an increment has done.
#[derive(Clone, Copy)]
pub(super) struct Addition {
    pub(super) amount: i64,
    /// The value of the counter afterwards.
    pub(super) sum: i64,
}

impl<'a> Draft<'a> {
    pub(super) fn new(
        object: &Object,
        held: &'a [Entry<'a>],
        life: &'a Life,
        edit: &'a Edit,
        seen_fields: &'a SeenFields,
        author: &'a Author<'a>,
        footing: ReplicaAssumptions,
    ) -> Self {
        // Every replica has seen the writes in `stable`, so only the rest of the client's context can be missing here.
        // `settle` leaves that rest.
        let mut unsettled = author.seen.cloned().unwrap_or_default();
        unsettled.settle(author.stable);
        let is_behind = !object.context.covers(&unsettled);

        let receipts = object.receipts();
        let duplicates = author.seen.map(|seen| duplicates::of_seen(seen, &receipts)).unwrap_or_default();

        Self {
            held,
            life,
            author,
            footing,
            edit,
            seen_fields,
            receipts,
            duplicates,
            is_alive: held.iter().any(|entry| life.shows(entry)),
            is_behind,
            spared: Vec::new(),
            spared_expired: Vec::new(),
            kept: vec![true; held.len()],
            added: Entries::default(),
            trace: AttemptExtent::default(),
            addition: None,
        }
    }

    /// Makes the write leave the objects at these paths alone.
    pub(super) fn sparing(self, spared: Vec<&'a [u8]>) -> Self {
        Self { spared, ..self }
    }

    /// Whether the write has left an object alone that it was meant to remove.
    pub(super) fn has_spared(&self) -> bool {
        !self.spared.is_empty() || !self.spared_expired.is_empty()
    }

    /// Applies the edit, and returns the entries after the write. `context` is the object's context before the write.
    pub(super) fn finish(&mut self, context: &CausalContext) -> Result<Entries, DocumentError> {
        self.remove_obsolete_entries();
        self.spared_expired = self.torn_in_expired_lives();
        self.tidy_counters();

        self.apply_action()?;

        // Record which objects the write has removed. Then drop each `Kind::Overruled` mark, which hides a conflicting
        // value, if that value is gone.
        if self.footing.is_exact {
            self.mark_removed_objects();
            self.forget_overruled();
        }
        self.add_head(context);
        debug_assert_eq!(self.added.iter().filter(|entry| entry.kind.is_head()).count(), 1, "a write leaves one head");
        debug_assert!(
            self.added.iter().all(|entry| entry.kind != Kind::Removal),
            "the null of a patch is never stored"
        );

        let mut all: Vec<Entry<'_>> = self.staying().chain(self.added.iter()).collect();
        all.sort();
        all.dedup();

        if self.footing.is_exact {
            // Record whether the write has removed a field, and drop the marks of PUTs of which no field is left.
            self.mark_removed_field(&mut all);
            marks::drop_spent_partial_put_marks(&mut all);
        }
        Ok(all.into_iter().collect())
    }

    fn apply_action(&mut self) -> Result<(), DocumentError> {
        match &self.edit.action {
            Action::Replace(fields) if self.author.seen.is_some() => self.save(fields),
            Action::Replace(fields) => self.replace_blindly(fields),
            Action::Patch(fields) => self.patch(fields),
            Action::Add(path, amount) => self.add_to(path, *amount),
            Action::Delete => self.delete(),
            Action::Refresh if !self.is_alive => Err(DocumentError::Missing),
            // The new TTL is in the head, which every write adds.
            Action::Refresh => Ok(()),
            Action::JsonPatch(_) => Err(DocumentError::NeedsRegister),
        }
    }

    /// Carries out a PUT without a context.
    fn replace_blindly(&mut self, fields: &Fields) -> Result<(), DocumentError> {
        // An object that keeps one of its members also keeps its own entry, so that a concurrent PUT does not conclude
        // that the object was removed.
        let is_stored = |field: &Entry<'_>| self.current_at(field.path).any(|entry| entry.kind.is_field());
        let lasting_objects = path::enclosing(fields.0.iter().filter(is_stored).map(|field| field.path));

        for (index, entry) in self.held.iter().enumerate() {
            let is_lasting = entry.kind == Kind::Object && lasting_objects.binary_search(&entry.path).is_ok();
            if !is_lasting {
                self.replace_if_seen(index)?;
            }
        }

        self.add_fields(fields);
        self.add_metadata();
        Ok(())
    }

    fn patch(&mut self, fields: &Fields) -> Result<(), DocumentError> {
        // A write cannot reset increments that have not arrived here:
        // 1. Ann reads 10 increments from a replica that is then cut off.
        // 2. She sets the counter to 0 here.
        // 3. Once the increments arrive, readers would get 10.
        let sets_number = fields.0.iter().any(|field| shown::parse_integer(field.data).is_some());
        if sets_number && self.may_lack_seen_increments() {
            self.refuse_if_exact()?;
        }

        self.replace_targets()?;
        self.add_fields(fields);
        Ok(())
    }

    fn delete(&mut self) -> Result<(), DocumentError> {
        // A write cannot delete increments that have not arrived here:
        // 1. Ann reads 10 increments from a replica that is then cut off.
        // 2. She deletes the document here. Without the tally, this node cannot record how much of it she has removed.
        // 3. That replica's next increment would bring all of them back, and readers would get 11.
        if self.may_lack_seen_increments() {
            self.refuse_if_exact()?;
        }
        self.replace_targets()
    }

    /// Adds `amount` to the number at a path.
    fn add_to(&mut self, path: &Path, amount: i64) -> Result<(), DocumentError> {
        let request_id = Some(self.author.metadata.write_id).filter(|id| Metadata::is_chosen_by_client(*id));
        if let Some(id) = request_id
            && self.has_receipt(id)?
        {
            return Ok(());
        }

        let before = if self.is_alive { shown::number_at(self.held, path)?.unwrap_or(0) } else { 0 };
        let sum = before.saturating_add(amount.into());
        let sum = i64::try_from(sum).map_err(|_| DocumentError::NotANumber)?;
        self.addition = Some(Addition { amount, sum });

        for object in path::ancestors(&path.0) {
            self.ensure_object(object);
        }
        self.increment(&path.0, amount, request_id)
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

    fn add_metadata(&mut self) {
        if !self.author.metadata.user.is_empty() {
            let mut data = Vec::new();
            envelope::put_user(&mut data, &self.author.metadata.user);
            self.add(&[], Kind::Meta, &data);
        }
    }

    /// Adds an entry for the object at a path, unless the client has seen one that is still there.
    ///
    /// The existing entry is not renewed. So a patch that only removes members does not bring back an object that a
    /// concurrent write deletes.
    fn ensure_object(&mut self, path: &[u8]) {
        let mut existing: Vec<_> = self.current_at(path).filter(|entry| entry.kind == Kind::Object).collect();
        if existing.len() < OBJECT_ENTRIES_MAX && !existing.iter().any(|entry| self.has_seen(entry)) {
            self.add(path, Kind::Object, &[]);
        }

        existing.sort_unstable_by_key(Entry::rank);
        for surplus in existing.iter().skip(OBJECT_ENTRIES_MAX) {
            self.discard(surplus);
        }
    }

    /// Adds an entry with the dot of this write.
    fn add(&mut self, path: &[u8], mut kind: Kind, data: &[u8]) {
        // A conditional restore from a backup must lose against a write that races it (V17). A `Doubtful` value loses
        // against any concurrent `Value`.
        if kind == Kind::Value && self.author.metadata.is_restored {
            kind = Kind::Doubtful;
        }

        if kind.is_value() {
            // The receipt records the number of values that this attempt has written.
            self.trace.extent += 1;
        }
        self.added.push(Entry { path, kind, dot: self.author.dot, data });
    }

    pub(super) fn add_numbers<const N: usize>(&mut self, path: &[u8], kind: Kind, numbers: [u64; N]) {
        self.add(path, kind, &varints(numbers));
    }

    /// Refuses a write whose context has too little information to merge it exactly.
    ///
    /// Before cluster version 8, such a refusal cannot be forwarded between nodes. This then returns `Ok`, and the
    /// caller goes on with its best guess.
    pub(super) fn refuse_if_exact(&self) -> Result<(), DocumentError> {
        reached("contexts that are too old");
        if self.footing.is_exact { Err(DocumentError::ContextTooOld) } else { Ok(()) }
    }

    /// Whether the client has seen the entry, or its duplicate.
    pub(super) fn has_seen(&self, entry: &Entry<'_>) -> bool {
        if self.author.has_seen(entry.dot) || self.has_seen_duplicate_of(entry) {
            return true;
        }
        mutant("replaces unseen fields")
    }

    /// Whether the client has seen another attempt of the request that wrote the entry. Attempts count as one write
    /// (V11):
    ///
    /// 1. Two replicas carry out Bob's patch, and Ann reads the first attempt.
    /// 2. Her write must replace the second attempt too, or Bob's value would stay beside hers.
    fn has_seen_duplicate_of(&self, entry: &Entry<'_>) -> bool {
        if !self.duplicates.contains(entry.dot) {
            return false;
        }
        if entry.kind != Kind::Tally {
            return true;
        }

        // A tally also includes the earlier increments of its instance. It counts as seen only if the client has seen
        // those too, because a reset must not remove unseen increments.
        let is_seen = |head_dot| self.author.has_seen(fields_dot(head_dot));
        let mut heads_of_instance = self.life.heads.iter().filter(|head| head.dot.actor == entry.dot.actor);
        heads_of_instance.any(|head| head.are_earlier_requests_known(&self.receipts, is_seen))
    }

    /// Removes the entries at and below the paths that a patch or a delete writes, if the client has seen them.
    fn replace_targets(&mut self) -> Result<(), DocumentError> {
        for index in self.edit.action.targets(self.held).into_iter().flatten() {
            self.replace_if_seen(index)?;
        }
        Ok(())
    }

    /// Removes `held[index]` if the client has seen it.
    fn replace_if_seen(&mut self, index: usize) -> Result<(), DocumentError> {
        let entry = self.held[index];
        if !self.kept[index] || !entry.is_replaceable() || self.is_spared(&entry) {
            return Ok(());
        }

        // The client may have seen only some of the increments in a tally.
        if entry.kind == Kind::Tally
            && let Some(seen) = self.author.seen
        {
            return self.take_seen(&Tally::of(entry), seen);
        }

        // An expired value may have to stay, in case an absent replica has renewed its document.
        if self.has_seen(&entry) && !self.keeps_expired_value(&entry) {
            self.remove(index);
        }
        Ok(())
    }

    /// Whether the entry is part of an object that must stay whole (D5).
    fn is_spared(&self, entry: &Entry<'_>) -> bool {
        let is_part_of = |object: &&[u8]| {
            // A value or a counter (`kind > Kind::Object`) at the object's own path is concurrent with the object, and
            // not a part of it. If it were spared, the client that has removed it would still find it as a conflict.
            let is_concurrent_value = entry.path == *object && entry.kind > Kind::Object;
            entry.path.starts_with(object) && !is_concurrent_value
        };

        if self.spared.iter().any(is_part_of) {
            return true;
        }
        self.spared_expired.iter().any(is_part_of) && !self.life.has(entry)
    }

    /// Removes `held[index]`. For a tally, it also records how much was removed.
    fn remove(&mut self, index: usize) {
        let entry = self.held[index];
        self.kept[index] = false;

        if entry.kind == Kind::Tally {
            let tally = Tally::of(entry);
            self.take(&tally, entry.dot.counter, tally.total);
        }
    }

    /// Removes an entry, and records nothing about it.
    pub(super) fn discard(&mut self, entry: &Entry<'_>) {
        if let Ok(index) = self.held.binary_search(entry) {
            self.kept[index] = false;
        }
    }

    /// Whether the entry is stored, and the write has not removed it so far.
    pub(super) fn keeps(&self, entry: &Entry<'_>) -> bool {
        self.held.binary_search(entry).is_ok_and(|index| self.kept[index])
    }

    /// The entries of the present life at a path that the write has not removed so far.
    fn current_at(&self, path: &[u8]) -> impl Iterator<Item = Entry<'a>> {
        let kept_indexes = entries::range_at(self.held, path).filter(|index| self.kept[*index]);
        kept_indexes.map(|index| self.held[index]).filter(|entry| self.life.has(entry))
    }

    /// The stored entries that the write has not removed so far.
    fn staying(&self) -> impl Iterator<Item = Entry<'_>> {
        self.held.iter().zip(&self.kept).filter(|(_, kept)| **kept).map(|(entry, _)| *entry)
    }
}
