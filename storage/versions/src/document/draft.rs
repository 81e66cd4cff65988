//! Carries out one edit of a document: it decides which stored entries go, and which entries are added.
//!
//! A document is stored as *entries*. Each has a path, a kind, data, and the dot of the write that made it. The basic
//! rule is that a write replaces only entries that its client has seen (D1), so concurrent writes survive each other.
//! Say Ann has read write 1, Bob has since set `price` to 4, and Ann now patches it to 5:
//!
//! ```text
//! stored entry               Ann's patch (write 3)
//! /       Object   write 1   keeps it
//! /name   "pen"    write 1   keeps it: not at a patched path
//! /price  4        write 2   keeps it: she has not seen it
//!                            adds /price 5, which conflicts with Bob's value
//! ```
//!
//! Had she read write 2, her patch would have removed Bob's entry.
//!
//! `write.rs` makes a [`Draft`] from the stored entries and calls [`Draft::finish`], which is the place to start
//! reading. The draft only flags the entries that go and collects the new ones, so a refused write leaves no trace.
//!
//! There are three main sorts of entries:
//!
//! - A *field* contributes to the JSON: an object, a value, or a *tally*. A tally is the sum of one storage instance's
//!   increments to a counter. If n1 has added 10 and n2 has added 3, the counter is 13.
//! - A *head* stands for a whole write, and holds the TTL. Every write adds one.
//! - A *mark* tells concurrent writes what a write has done, such as removing an object (`draft/marks.rs`).
//!
//! A *life* is the writes from the creation of a document to its expiry. Readers get only the *current* entries, those
//! of the present life. Expired entries can still be stored, because an absent replica may have renewed the TTL in
//! time, which would make them current again (`draft/lives.rs`).
//!
//! From cluster version 8 on, writes are *exact* (`footing.is_exact`): they keep marks, and are refused if this node
//! knows too little of what the client has seen to merge them correctly. Before that, they go on with a best guess.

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
    /// The stored entries before the write, sorted by path. They never change: `kept` and `added` record the edit.
    pub(super) held: &'a [Entry<'a>],
    /// Tells which of `held` are current at the time of the write, and which have expired.
    ///
    /// `life.has` is true for a current entry, and `life.shows` for a current field.
    pub(super) life: &'a Life,
    /// The storage instance that writes. `author.dot` is the dot of the new entries, and `author.seen` is the client's
    /// context. A client without a context counts as having seen everything that is stored here.
    pub(super) author: &'a Author<'a>,
    /// What the write can rely on in the other replicas. `is_exact` is true from cluster version 8 on: the write then
    /// keeps marks, and is refused rather than merged by a guess.
    pub(super) footing: ReplicaAssumptions,
    edit: &'a Edit,
    /// Hashes of the values that the client has read, and the totals of its counters. They come with its context.
    pub(super) seen_fields: &'a SeenFields,
    /// The row's records of the requests that have written it.
    receipts: Receipts,
    /// The dots that count as seen although the client's context may lack them. If a retried request was carried out
    /// under the dots 5 and 8, and the client has seen 5, this has both.
    duplicates: CausalContext,
    /// Whether the document had unexpired fields before the write.
    is_alive: bool,
    /// Whether the client has seen writes that have not arrived here.
    pub(super) is_behind: bool,
    /// The paths of the objects that the write leaves alone, although its client has removed them.
    ///
    /// This is normally empty. An object must be whole or gone (D5):
    ///
    /// 1. Ann's PUT changes only `count` in `{"count":1,"price":3}`, so it writes only that entry.
    /// 2. Bob, who has not seen her PUT, removes the object.
    /// 3. Removing just the entries that he has seen would *tear* it, and leave `{"count":2}`.
    ///
    /// `write.rs` detects that in the result of a first draft, and makes a second one that spares the object.
    spared: Vec<&'a [u8]>,
    /// Like `spared`, but it protects only the entries of expired lives.
    spared_expired: Vec<&'a [u8]>,
    /// For each of `held`, whether it stays.
    kept: Vec<bool>,
    added: Entries,
    /// Statistics for the write's receipt, unrelated to tracing. `trace.extent` is the number of values written.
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
        // Find out whether the client has seen writes that this node lacks. `stable` has the writes that every replica
        // has seen, so this node cannot lack those. `settle` takes them out of the client's context, and the row's own
        // context must cover the rest.
        let mut unsettled = author.seen.cloned().unwrap_or_default();
        unsettled.settle(author.stable);
        let is_behind = !object.context.covers(&unsettled);

        let receipts = object.receipts();
        let duplicates = author.seen.map(|seen| duplicates::dots_of_seen_requests(seen, &receipts)).unwrap_or_default();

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
        // Clean up first. Drop the heads that this write replaces, and the entries whose expiry is taken as final.
        // back.
        self.remove_obsolete_entries();
        // Rare: the other expired entries may become current again, so their objects must stay whole. Find those of
        // which the edit would remove only some members.
        self.spared_expired = self.torn_in_expired_lives();
        // Drop the bookkeeping that counters no longer need.
        self.tidy_counters();

        // The edit itself.
        self.apply_action()?;

        // Mark each object that the write has removed. `forget_overruled` drops the marks that hide a conflicting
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
            // These two steps need the final entries. The first adds a mark if the write has removed a field. The
            // second drops the mark of each PUT that wrote only its changed values, if none of those is left.
            self.mark_removed_field(&mut all);
            marks::drop_spent_partial_put_marks(&mut all);
        }
        Ok(all.into_iter().collect())
    }

    fn apply_action(&mut self) -> Result<(), DocumentError> {
        match &self.edit.action {
            // A PUT with a context writes only what its client has changed (`draft/save.rs`).
            Action::Replace(fields) if self.author.seen.is_some() => self.save(fields),
            Action::Replace(fields) => self.replace_blindly(fields),
            Action::Patch(fields) => self.patch(fields),
            Action::Add(path, amount) => self.add_to(path, *amount),
            Action::Delete => self.delete(),
            Action::Refresh if !self.is_alive => Err(DocumentError::Missing),
            // The new TTL is in the head, which every write adds.
            Action::Refresh => Ok(()),
            // A JSON Patch works only in a linearizable bucket, whose values are not stored as entries.
            Action::JsonPatch(_) => Err(DocumentError::NeedsRegister),
        }
    }

    /// Carries out a PUT without a context, whose client counts as having seen everything that is stored here.
    fn replace_blindly(&mut self, fields: &Fields) -> Result<(), DocumentError> {
        // An object *lasts* if the new JSON has a member of it that is stored already. It then keeps its own entry, so
        // that a concurrent PUT does not conclude that the object was removed. All other fields are replaced.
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
        // Compatibility: before cluster version 8, the receipt of an increment is one of the entries. If a request with
        // an `Idempotency-Key` (`is_chosen_by_client`) finds its own, it is a retry, and must not add again.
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

        // Create the objects around the counter if necessary. `increment` then adds to this storage instance's tally.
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
    /// The existing entry keeps its old dot, so a concurrent delete that has seen it still removes it. A new entry
    /// would survive that delete, and a patch that only removes members would bring back an empty object.
    fn ensure_object(&mut self, path: &[u8]) {
        let mut existing: Vec<_> = self.current_at(path).filter(|entry| entry.kind == Kind::Object).collect();
        if existing.len() < OBJECT_ENTRIES_MAX && !existing.iter().any(|entry| self.has_seen(entry)) {
            self.add(path, Kind::Object, &[]);
        }

        // Beyond the limit, the latest entries go.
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

    /// Refuses the write as `ContextTooOld`. Callers use it when they know too little of what the client has seen to
    /// merge the write correctly.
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

        // A tally needs more, because it also includes the earlier increments of its instance. Say n1 has added 10 and
        // then Bob's 1, and Ann has seen only n2's attempt of Bob's increment. She has not seen the 10, so she must not
        // remove n1's tally of 11.
        //
        // So the client must also have seen all earlier requests of that instance. The head of the instance's last
        // write leads to them. A write has two dots, say n1:7 for its fields and n1:8 for its head. `is_seen` gets the
        // second, and `fields_dot` converts it to the first.
        let is_seen = |head_dot| self.author.has_seen(fields_dot(head_dot));
        let mut heads_of_instance = self.life.heads.iter().filter(|head| head.dot.actor == entry.dot.actor);
        heads_of_instance.any(|head| head.are_earlier_requests_known(&self.receipts, is_seen))
    }

    /// Removes the entries that the client has seen and that the edit replaces: for a patch, those at and below the
    /// paths that it sets or removes, and for a delete, all.
    fn replace_targets(&mut self) -> Result<(), DocumentError> {
        for index in self.edit.action.targets(self.held).into_iter().flatten() {
            self.replace_if_seen(index)?;
        }
        Ok(())
    }

    /// Removes `held[index]` if the client has seen it. This applies only to the client's data, which is the fields and
    /// the user's metadata (`is_replaceable`), and never to heads or marks.
    fn replace_if_seen(&mut self, index: usize) -> Result<(), DocumentError> {
        let entry = self.held[index];
        if !self.kept[index] || !entry.is_replaceable() || self.is_spared(&entry) {
            return Ok(());
        }

        // The client may have seen only some of the increments in a tally. If it has read 10 and the tally is 11 by
        // now, `take_seen` keeps the tally, and records that 10 of it are removed.
        if entry.kind == Kind::Tally
            && let Some(seen) = self.author.seen
        {
            return self.take_seen(&Tally::of(entry), seen);
        }

        // Rare: if the write gives an expired field a new value, the old one may have to stay (`keeps_expired_value`).
        // An absent replica may have renewed the old document, which must then be whole.
        if self.has_seen(&entry) && !self.keeps_expired_value(&entry) {
            self.remove(index);
        }
        Ok(())
    }

    /// Whether the entry is part of an object that must stay whole (D5).
    fn is_spared(&self, entry: &Entry<'_>) -> bool {
        let is_part_of = |object: &&[u8]| {
            // The paths of an object's members begin with the object's path. But a value or a counter at exactly that
            // path is not a part of the object: a concurrent write has put it there instead. If it were spared, the
            // client that has removed it would still find it as a conflict. Those kinds sort after `Kind::Object`.
            let is_concurrent_value = entry.path == *object && entry.kind > Kind::Object;
            entry.path.starts_with(object) && !is_concurrent_value
        };

        if self.spared.iter().any(is_part_of) {
            return true;
        }
        self.spared_expired.iter().any(is_part_of) && !self.life.has(entry)
    }

    /// Removes `held[index]`. For a tally, it also records how much was removed (`note_reset`). Otherwise a concurrent
    /// increment, which turns a tally of 10 into 11, would bring the 10 back.
    fn remove(&mut self, index: usize) {
        let entry = self.held[index];
        self.kept[index] = false;

        if entry.kind == Kind::Tally {
            let tally = Tally::of(entry);
            self.note_reset(&tally, entry.dot.counter, tally.total);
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
