//! Merges two copies of a document. An entry stays if both have it, or if the copy that lacks it has not seen it.
//!
//! Two kinds of entries go although the other copy has not seen them: what it has replaced of their [duplicate](super::duplicates) (V11),
//! and the fragment that a PUT would leave of an object that it has removed (D5). Such a loss spreads like any other removal.

use std::cell::LazyCell;

use rondo_simulation::{mutant, reached};

use super::entries::{self, Entry, Kind};
use super::head::fields_dot;
use super::life::Life;
use super::{Document, duplicates, path};
use crate::{CausalContext, Dot, Object, Receipts};

/// One of two copies that meet.
#[derive(Clone, Copy)]
pub(super) struct Side<'a> {
    pub(super) entries: &'a [Entry<'a>],
    pub(super) context: &'a CausalContext,
}

impl Object {
    /// [`merge`](Self::merge) within one generation, if one of the two is a document. `receipts` are those of both.
    pub(crate) fn merge_document(&mut self, other: &Self, mut receipts: Receipts) {
        let (own, theirs) = (self.as_document(), other.as_document());
        let mut merged = own.united(&self.context, theirs, &other.context);
        // The length after concurrent writes is not known without their entries.
        let summarized = match (self.context.covers(&other.context), other.context.covers(&self.context)) {
            (true, false) => own.summarized.or(theirs.summarized),
            (false, true) => theirs.summarized.or(own.summarized),
            _ => own.summarized.max(theirs.summarized),
        };
        let (own, theirs) = (own.entries.to_vec(), theirs.entries.to_vec());
        if summarized.is_none() {
            let own = Side { entries: &own, context: &self.context };
            let theirs = Side { entries: &theirs, context: &other.context };
            duplicates::drop_replaced(&mut merged, own, theirs, &mut receipts);
            let lost = [own.fragments(theirs, &merged, &receipts), theirs.fragments(own, &merged, &receipts)];
            merged.retain(|entry| lost.iter().all(|lost| lost.binary_search(entry).is_err()));
        }
        let merged = Document { entries: merged.into_iter().collect(), summarized };
        self.context.join(&other.context);
        self.set_receipts(&receipts);
        self.set_document(merged);
    }

    /// Whether `other`, which has seen all that `known` covers, has replaced an entry of this document.
    pub(crate) fn has_replaced_entries(&self, known: &CausalContext, other: &Self) -> bool {
        self.as_document().replaced(known, other.as_document()).next().is_some()
    }

    /// [`drop_replaced`](Self::drop_replaced) for a document.
    pub(crate) fn drop_replaced_entries(&mut self, known: &CausalContext, held: &Self) -> bool {
        let (own, theirs) = (self.as_document(), held.as_document());
        let mut lost: Vec<_> = own.replaced(known, theirs).collect();
        if lost.is_empty() {
            return false;
        }
        // The merge that follows could no longer tell that an object is torn.
        let (entries, held_entries, mut context) =
            (own.entries.to_vec(), theirs.entries.to_vec(), held.context.clone());
        context.join(known);
        if theirs.summarized.is_none() {
            let (merged, receipts) = (own.united(&self.context, theirs, &context), self.receipts_with(held));
            let (own, theirs) = (
                Side { entries: &entries, context: &self.context },
                Side { entries: &held_entries, context: &context },
            );
            lost.extend(own.fragments(theirs, &merged, &receipts.unwrap_or_default()));
            lost.sort_unstable();
        }
        let entries = own.entries.iter().filter(|entry| lost.binary_search(entry).is_err()).collect();
        self.set_document(Document { entries, summarized: own.summarized });
        true
    }
}

impl Document {
    fn united<'a>(&'a self, context: &CausalContext, other: &'a Self, other_context: &CausalContext) -> Vec<Entry<'a>> {
        let kept = self.entries.beside(&other.entries).filter_map(|pair| match pair {
            (Some(own), None) => (!other_context.contains(own.dot) || mutant("unites documents")).then_some(own),
            (None, Some(theirs)) => (!context.contains(theirs.dot)).then_some(theirs),
            (both, _) => both,
        });
        kept.collect()
    }

    /// The entries here that `other` lacks although `known` covers them.
    fn replaced<'a>(&'a self, known: &'a CausalContext, other: &'a Self) -> impl Iterator<Item = Entry<'a>> {
        let only_here =
            self.entries.beside(&other.entries).filter_map(|(own, theirs)| own.filter(|_| theirs.is_none()));
        only_here
            .filter(|entry| known.contains(entry.dot) && (entry.kind.is_summarized() || other.summarized.is_none()))
    }
}

impl<'a> Side<'a> {
    /// What PUTs on this side have changed in objects that the other side has removed, sorted.
    ///
    /// Ann changes `count` in `{"count":1,"price":3}`, and her PUT writes only that. Bob deletes the document at another replica. His
    /// delete has not seen her entry, so by the usual rule readers would get `{"count":2}` (D5).
    fn fragments(self, other: Side<'_>, merged: &[Entry<'_>], receipts: &Receipts) -> Vec<Entry<'a>> {
        let has_duplicate_there = |dot| {
            let mut attempts =
                receipts.duplicates().filter(|all| all.iter().any(|it| fields_dot(it.dot) == dot)).flatten();
            attempts.any(|attempt| other.context.contains(attempt.dot))
        };
        let partial =
            entries_of_partial_puts(self.entries, |it| !other.context.contains(it.dot) && !has_duplicate_there(it.dot));
        if partial.is_empty() {
            return Vec::new();
        }
        let mut lost = self.shown_fragments(other, &partial, merged);
        lost.extend(self.hidden_fragments(other, &partial, merged));
        lost.sort_unstable();
        lost
    }

    /// The fragments in ended lives. Such a life may turn out to be renewed, and no later merge could tell that it is torn.
    fn hidden_fragments(self, other: Side<'_>, partial: &[Entry<'a>], merged: &[Entry<'_>]) -> Vec<Entry<'a>> {
        let (life, mut lost) = (Life::of(self.entries.iter().copied()), Vec::new());
        for ended in &life.ended {
            let has = |it: &Entry<'_>| !life.has(it) && ended.heads.iter().any(|head| head.claims(it.dot));
            let is_lost = |it: &Entry<'_>| it.kind.is_field() && has(it) && !entries::has_field(merged, it.path, has);
            let partial = || partial.iter().copied().filter(has);
            let mut torn = path::enclosing(partial().map(|entry| entry.path));
            torn.retain(|object| {
                self.is_removed(object, other, merged, has)
                    && self.entries[entries::within(self.entries, object)].iter().any(is_lost)
            });
            lost.extend(partial().filter(|entry| torn.iter().any(|object| entry.path.starts_with(object))));
        }
        lost
    }

    /// The fragments among the entries of `partial` PUTs, if an object of the last life is torn.
    fn shown_fragments(self, other: Side<'_>, partial: &[Entry<'a>], merged: &[Entry<'_>]) -> Vec<Entry<'a>> {
        let is_present = in_last_life(self.entries, merged);
        let is_removed = |path: &[u8]| {
            self.is_removed(path, other, merged, |_| true) || !entries::has_field(other.entries, path, &is_present)
        };
        let torn = torn_objects(partial, self.entries, merged, is_removed);
        if torn.is_empty() {
            return Vec::new();
        }
        reached("dropped fragments");
        let is_torn = |path: &[u8]| torn.iter().any(|object| path.starts_with(object));
        let mut whole = path::enclosing(partial.iter().map(|entry| entry.path));
        whole.retain(|object| self.stays_whole(object, partial, merged));
        let is_kept = |entry: &Entry<'_>| path::parent(entry.path).is_some_and(|it| whole.binary_search(&it).is_ok());
        let mut lost = Vec::from_iter(partial.iter().copied().filter(|entry| is_torn(entry.path) && !is_kept(entry)));
        // An object whose last members go is not left empty.
        for object in path::enclosing(lost.iter().map(|entry| entry.path)).into_iter().rev().filter(|it| is_torn(it)) {
            let is_member = |it: &Entry<'_>| it.path != object && it.kind.is_field() && lost.binary_search(it).is_err();
            if !merged[entries::within(merged, object)].iter().any(is_member) {
                for entry in entries::here(self.entries, object).iter().filter(|entry| entry.kind == Kind::Object) {
                    lost.insert(lost.partition_point(|it| it < entry), *entry);
                }
            }
        }
        lost
    }

    /// Whether the other side has removed an object. `counts` can rule out the entries of other lives.
    fn is_removed(
        self,
        object: &[u8],
        other: Side<'_>,
        merged: &[Entry<'_>],
        counts: impl Fn(&Entry<'_>) -> bool,
    ) -> bool {
        let is_gone = |it: &Entry<'_>| it.kind == Kind::Object && counts(it) && merged.binary_search(it).is_err();
        entries::here(self.entries, object).iter().any(is_gone)
            || is_marked_removed(other.entries, object, |dot| !self.context.contains(dot))
    }

    /// Whether a write that the removal has not seen has made the object too, and it has lost none of its own values.
    fn stays_whole(self, object: &[u8], partial: &[Entry<'_>], merged: &[Entry<'_>]) -> bool {
        let is_made_by_another = |it: &Entry<'_>| {
            let stays = || merged.binary_search(it).is_ok();
            it.kind == Kind::Object && partial.binary_search(it).is_err() && stays()
        };
        if !entries::here(self.entries, object).iter().any(is_made_by_another) {
            return false;
        }
        let is_present = in_last_life(self.entries, merged);
        let is_own_value =
            |it: &&Entry<'_>| it.kind.is_field() && it.kind != Kind::Object && path::parent(it.path) == Some(object);
        let values = self.entries[entries::within(self.entries, object)].iter().filter(is_own_value);
        values.filter(|it| is_present(it)).all(|it| entries::has_field(merged, it.path, &is_present))
    }
}

/// Whether an unseen write has removed this object, or one around it.
pub(super) fn is_marked_removed(entries: &[Entry<'_>], object: &[u8], is_unseen: impl Fn(Dot) -> bool) -> bool {
    let mut around = path::ancestors(object).chain([object]).flat_map(|path| entries::here(entries, path));
    around.any(|entry| entry.kind == Kind::ObjectRemoved && is_unseen(entry.dot))
}

/// The entries of those unseen PUTs that have written only what their clients had changed.
pub(super) fn entries_of_partial_puts<'a>(
    entries: &[Entry<'a>],
    is_unseen: impl Fn(&Entry<'_>) -> bool,
) -> Vec<Entry<'a>> {
    let marks = entries::here(entries, &[]).iter().filter(|entry| entry.kind == Kind::PartialPut && is_unseen(entry));
    let puts: Vec<Dot> = marks.map(|mark| mark.dot).collect();
    entries.iter().copied().filter(|entry| entry.is_replaceable() && puts.binary_search(&entry.dot).is_ok()).collect()
}

/// The removed objects around the entries of `partial` PUTs that have lost a member.
pub(super) fn torn_objects<'a>(
    partial: &[Entry<'a>],
    before: &[Entry<'_>],
    after: &[Entry<'_>],
    is_removed: impl Fn(&[u8]) -> bool,
) -> Vec<&'a [u8]> {
    let (life, is_present) = (LazyCell::new(|| Life::of(before.iter().copied())), in_last_life(before, after));
    let is_lost = |entry: &Entry<'_>| life.shows(entry) && !entries::has_field(after, entry.path, &is_present);
    let mut objects = path::enclosing(partial.iter().map(|entry| entry.path));
    objects.retain(|path| is_removed(path) && before[entries::within(before, path)].iter().any(is_lost));
    if mutant("keeps fragments") { Vec::new() } else { objects }
}

/// Tells whether an entry belongs to the last life before or after a change. A field of an expired life is still stored, but
/// it does not make up for a member that an object loses.
fn in_last_life(before: &[Entry<'_>], after: &[Entry<'_>]) -> impl Fn(&Entry<'_>) -> bool {
    let lives = LazyCell::new(move || [Life::of(before.iter().copied()), Life::of(after.iter().copied())]);
    move |entry| lives.iter().any(|life| life.has(entry))
}
