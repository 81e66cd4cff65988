//! Merges two copies of a document, for example during replication or repair.
//!
//! A document is stored as *entries*: small parts of writes, each with a path, a kind and its write's dot. A *field* is
//! an entry that contributes to the JSON, and a *mark* only records what a write has done. A copy has *seen* an entry
//! if its context covers the dot.
//!
//! The basic rule (`united`) is that an entry stays if both copies have it, or if the copy that lacks it has not seen
//! it. Nearly every merge needs no more. But in two rare cases an entry goes although the other copy has not seen it.
//! Such a loss then spreads like any other removal.
//!
//! The first case is a request that two replicas have carried out. If one copy has replaced what its attempt wrote, the
//! entries of the [duplicate](super::duplicates) attempt go too (V11).
//!
//! The second case takes most of this file. A PUT with a context is *partial*: it writes only what its client has
//! changed, and leaves a `PartialPut` mark. Say Ann changes `count` in `{"count":1,"price":3}`, while Bob deletes the
//! document at another replica:
//!
//! ```text
//! entry            dot   Ann's copy   Bob's copy          basic rule
//! / is an object   a1    has it       has removed it      goes
//! /price = 3       a1    has it       has removed it      goes
//! /count = 2       a2    has it       has not seen it     stays
//! / PartialPut     a2    has it       has not seen it     stays
//! ```
//!
//! Readers would get `{"count":2}`, which no client has written. The JSON object is *torn*, and Ann's `count` is a
//! *fragment*. An object must be whole or gone (D5), so the merge drops the fragment. `fragments` finds them:
//!
//! 1. It collects the entries of the partial PUTs that the other side has not seen.
//! 2. A JSON object around such an entry is torn if the other side has removed it, and it loses a field in the merge.
//! 3. The collected entries within a torn object are fragments.
//!
//! Steps 2 and 3 are in `fragments_in_last_life`, which is the one to read. `fragments_in_ended_lives` repeats them for
//! the rare key that has expired and was written again, and still stores entries of its expired documents.
//!
//! In this file, the type `Object` is a key's whole row. A variable named `object` is the path of a JSON object, and
//! `Kind::Object` is the entry which says that one exists. A path is a prefix of all paths below it. In a sorted list,
//! `entries::at` finds the entries at a path, and `entries::within` also those below it. `path::enclosing` returns the
//! sorted paths of all JSON objects around some paths.

use std::cell::LazyCell;

use rondo_simulation::{mutant, reached};

use super::entries::{self, Entry, Kind, Presence};
use super::head::fields_dot;
use super::life::Life;
use super::{Document, duplicates, path};
use crate::{CausalContext, Dot, Object, Receipt, Receipts};

/// One of the two copies in a merge.
#[derive(Clone, Copy)]
pub(super) struct MergeSide<'a> {
    pub(super) entries: &'a [Entry<'a>],
    pub(super) context: &'a CausalContext,
}

impl Object {
    /// The part of [`merge`](Self::merge) for two objects of the same bucket generation, of which at least one is a
    /// document. `receipts` has the receipts of both.
    ///
    /// A receipt is a row's record of a request that it has applied. Two receipts with one request id reveal
    /// duplicates.
    pub(crate) fn merge_document(&mut self, other: &Self, mut receipts: Receipts) {
        let own = self.as_document();
        let theirs = other.as_document();
        let mut merged = own.united(&self.context, theirs, &other.context);

        // A *summary* is a copy without its fields. Only there is `summarized` set, to the length of its JSON. If
        // either copy is a summary, so is the result. It has the JSON length of the newer copy. After concurrent writes
        // the length cannot be known without the fields, and the larger one is taken.
        let summarized = match (self.context.covers(&other.context), other.context.covers(&self.context)) {
            (true, false) => own.summarized.or(theirs.summarized),
            (false, true) => theirs.summarized.or(own.summarized),
            _ => own.summarized.max(theirs.summarized),
        };

        let own_entries = own.entries.to_vec();
        let their_entries = theirs.entries.to_vec();
        // The two exceptions to the basic rule. They need the fields, which a summary lacks.
        if summarized.is_none() {
            let own = MergeSide { entries: &own_entries, context: &self.context };
            let theirs = MergeSide { entries: &their_entries, context: &other.context };
            duplicates::drop_replaced(&mut merged, own, theirs, &mut receipts);

            let own_fragments = own.fragments(theirs, &merged, &receipts);
            let their_fragments = theirs.fragments(own, &merged, &receipts);
            merged.retain(|entry| !contains(&own_fragments, entry) && !contains(&their_fragments, entry));
        }

        let merged = Document { entries: merged.into_iter().collect(), summarized };
        self.context.join(&other.context);
        self.set_receipts(&receipts);
        self.set_document(merged);
    }

    /// Whether `other` has replaced an entry of this document. The caller knows that `other` has seen all writes in
    /// `known`.
    pub(crate) fn has_replaced_entries(&self, known: &CausalContext, other: &Self) -> bool {
        self.as_document().replaced(known, other.as_document()).next().is_some()
    }

    /// [`drop_replaced`](Self::drop_replaced) for a document: removes the entries that `held` has replaced. Returns
    /// whether there were any.
    ///
    /// `self` is a copy that is about to be merged into `held`, a replica's row. `known` has the writes that the
    /// replica has seen, which can be more than the row's context shows, because reaping removes a row with its
    /// context. So an entry that `known` covers and `held` lacks was replaced.
    pub(crate) fn drop_replaced_entries(&mut self, known: &CausalContext, held: &Self) -> bool {
        let own = self.as_document();
        let theirs = held.as_document();
        let mut lost: Vec<_> = own.replaced(known, theirs).collect();
        if lost.is_empty() {
            return false;
        }

        let own_entries = own.entries.to_vec();
        let their_entries = theirs.entries.to_vec();
        let mut their_context = held.context.clone();
        their_context.join(known);

        // Say `self` is Ann's copy from the example at the top, and Bob's deleted row has been reaped. `lost` has
        // `price`. Her `count` must go now too, because once `price` is gone, the merge that follows could not tell
        // that the object is torn.
        if theirs.summarized.is_none() {
            let merged = own.united(&self.context, theirs, &their_context);
            let receipts = self.receipts_with(held).unwrap_or_default();
            let own = MergeSide { entries: &own_entries, context: &self.context };
            let theirs = MergeSide { entries: &their_entries, context: &their_context };
            lost.extend(own.fragments(theirs, &merged, &receipts));
            lost.sort_unstable();
        }

        let entries = own.entries.iter().filter(|entry| !contains(&lost, entry)).collect();
        self.set_document(Document { entries, summarized: own.summarized });
        true
    }
}

impl Document {
    /// Merges the entries by the basic rule: an entry goes if the copy that lacks it has seen it.
    fn united<'a>(&'a self, context: &CausalContext, other: &'a Self, other_context: &CausalContext) -> Vec<Entry<'a>> {
        let keeps_removed = mutant("unites documents");

        let mut merged = Vec::new();
        for presence in self.entries.compared_with(&other.entries) {
            match presence {
                Presence::Both(entry) => merged.push(entry),
                Presence::OnlyOwn(entry) if keeps_removed => merged.push(entry),
                Presence::OnlyOwn(entry) if !other_context.contains(entry.dot) => merged.push(entry),
                Presence::OnlyOther(entry) if !context.contains(entry.dot) => merged.push(entry),
                Presence::OnlyOwn(_) | Presence::OnlyOther(_) => {}
            }
        }
        merged
    }

    /// The entries here that `other` lacks although `known` covers them.
    fn replaced<'a>(&'a self, known: &'a CausalContext, other: &'a Self) -> impl Iterator<Item = Entry<'a>> {
        let only_here = self.entries.compared_with(&other.entries).filter_map(|presence| match presence {
            Presence::OnlyOwn(entry) => Some(entry),
            Presence::OnlyOther(_) | Presence::Both(_) => None,
        });

        // A summary lacks all fields, whether they were replaced or not. So there only the kinds of entries that a
        // summary keeps (`is_summarized`) can count as replaced.
        let other_would_have = |entry: &Entry<'_>| entry.kind.is_summarized() || other.summarized.is_none();
        only_here.filter(move |entry| known.contains(entry.dot) && other_would_have(entry))
    }
}

impl<'a> MergeSide<'a> {
    /// The entries that partial PUTs on this side have written in objects that the other side has removed, sorted.
    /// `merged` has the entries that remain after the basic rule and the removal of duplicates.
    fn fragments(self, other: MergeSide<'_>, merged: &[Entry<'_>], receipts: &Receipts) -> Vec<Entry<'a>> {
        // If the other side has seen a PUT, its removal came afterwards, and the basic rule already covers that PUT's
        // entries.
        let partial = entries_of_partial_puts(self.entries, |mark| !other.has_seen_request(mark.dot, receipts));
        if partial.is_empty() {
            return Vec::new();
        }

        let mut lost = self.fragments_in_last_life(other, &partial, merged);
        lost.extend(self.fragments_in_ended_lives(other, &partial, merged));
        lost.sort_unstable();
        lost
    }

    /// Whether this side has seen the write with this dot, or another attempt of the same request.
    fn has_seen_request(self, dot: Dot, receipts: &Receipts) -> bool {
        if self.context.contains(dot) {
            return true;
        }

        // `duplicates` yields the receipts of each request that has several attempts. A receipt has the dot of its
        // write's *head*, the entry that stands for the whole write. `fields_dot` gives the dot of that write's other
        // entries.
        let is_its_request = |attempts: &&[Receipt]| attempts.iter().any(|attempt| fields_dot(attempt.dot) == dot);
        let mut attempts = receipts.duplicates().filter(is_its_request).flatten();
        attempts.any(|attempt| self.context.contains(attempt.dot))
    }

    /// Rare: the fragments among the entries of earlier, expired documents under this key.
    ///
    /// A key can expire and be written again. The writes from one creation to the next expiry are a *life*. Readers get
    /// only the last life, and the others have *ended*. But a renewal from another replica may yet make an ended life
    /// current again, and no later merge could tell that it is torn.
    fn fragments_in_ended_lives(
        self,
        other: MergeSide<'_>,
        partial: &[Entry<'a>],
        merged: &[Entry<'_>],
    ) -> Vec<Entry<'a>> {
        let life = Life::of(self.entries.iter().copied());
        let mut fragments = Vec::new();

        for ended in &life.ended {
            // `life.has` is true for an entry of the last life. A head is an entry that stands for a whole write, and
            // it `claims` the dots of all writes in its life.
            let belongs = |entry: &Entry<'_>| !life.has(entry) && ended.heads.iter().any(|head| head.claims(entry.dot));
            let is_lost_field = |entry: &Entry<'_>| {
                entry.kind.is_field() && belongs(entry) && !entries::has_field(merged, entry.path, belongs)
            };
            let partial = partial.iter().copied().filter(belongs);

            // An object around a partial PUT's entry is torn if it was removed, and has lost a field in the merge.
            let mut torn = path::enclosing(partial.clone().map(|entry| entry.path));
            torn.retain(|object| {
                self.is_removed(object, other, merged, belongs)
                    && entries::within(self.entries, object).iter().any(is_lost_field)
            });

            fragments.extend(partial.filter(|entry| is_within_any(entry.path, &torn)));
        }
        fragments
    }

    /// The fragments in the document that readers get. `partial` has the entries of the unseen partial PUTs.
    ///
    /// If the key has expired and was written again, only the writes since then count: its *last life*. Their entries
    /// are *current*. In a key that has never expired, all entries are.
    fn fragments_in_last_life(
        self,
        other: MergeSide<'_>,
        partial: &[Entry<'a>],
        merged: &[Entry<'_>],
    ) -> Vec<Entry<'a>> {
        let is_current = in_last_life(self.entries, merged);
        // Step 2. An object counts as removed if the other side has explicitly removed it (`self.is_removed`, where
        // `|_| true` considers the entries of all lives), or has no current field in it.
        let is_removed = |path: &[u8]| {
            self.is_removed(path, other, merged, |_| true) || !entries::has_field(other.entries, path, &is_current)
        };

        let torn = torn_objects(partial, self.entries, merged, is_removed);
        if torn.is_empty() {
            return Vec::new();
        }
        reached("dropped fragments");

        // Rare: an object in `torn`, or within one, may still be whole. Two concurrent writes have then created it, and
        // the other side has removed only what one of them wrote (`stays_whole` has an example).
        let mut whole = path::enclosing(partial.iter().map(|entry| entry.path));
        whole.retain(|object| self.stays_whole(object, partial, merged));
        let is_in_whole_object =
            |path: &[u8]| path::parent(path).is_some_and(|parent| whole.binary_search(&parent).is_ok());

        // Step 3, which spares the direct members of such a whole object.
        let is_fragment = |entry: &Entry<'_>| is_within_any(entry.path, &torn) && !is_in_whole_object(entry.path);
        let mut fragments = Vec::from_iter(partial.iter().copied().filter(is_fragment));

        self.add_emptied_objects(&mut fragments, &torn, merged);
        fragments
    }

    /// Adds the `Kind::Object` entry of each object whose last members are among the sorted `fragments`. Otherwise
    /// readers would get an empty `{}` in its place.
    ///
    /// For example, if `/line/count` is a fragment and `/line` has no other member, `/line` goes too, provided that it
    /// is torn or lies in a torn object.
    fn add_emptied_objects(self, fragments: &mut Vec<Entry<'a>>, torn: &[&[u8]], merged: &[Entry<'_>]) {
        let objects = path::enclosing(fragments.iter().map(|entry| entry.path));

        // Inner objects come first, because each may be the last member of the one around it.
        for object in objects.into_iter().rev().filter(|object| is_within_any(object, torn)) {
            let is_remaining_member =
                |entry: &Entry<'_>| entry.path != object && entry.kind.is_field() && !contains(fragments, entry);
            if entries::within(merged, object).iter().any(is_remaining_member) {
                continue;
            }

            for entry in entries::at(self.entries, object).iter().filter(|entry| entry.kind == Kind::Object) {
                let index = fragments.partition_point(|fragment| fragment < entry);
                fragments.insert(index, *entry);
            }
        }
    }

    /// Whether the other side has removed the JSON object at this path.
    ///
    /// Either of two signs is enough:
    ///
    /// - This side has a `Kind::Object` entry there, and the merge drops it. Only entries for which `counts` holds are
    ///   considered, which lets a caller look at one life.
    /// - The other side has an `ObjectRemoved` mark there or further out, which this side has not seen.
    fn is_removed(
        self,
        object: &[u8],
        other: MergeSide<'_>,
        merged: &[Entry<'_>],
        counts: impl Fn(&Entry<'_>) -> bool,
    ) -> bool {
        let is_gone = |entry: &Entry<'_>| entry.kind == Kind::Object && counts(entry) && !contains(merged, entry);
        if entries::at(self.entries, object).iter().any(is_gone) {
            return true;
        }
        is_marked_removed(other.entries, object, |dot| !self.context.contains(dot))
    }

    /// Whether a JSON object survives whole. That takes two things: a write other than the partial PUTs has created it
    /// and survives the merge, and none of the plain values directly in it is lost.
    ///
    /// For example:
    ///
    /// 1. Ann creates `{"count":1,"price":3}`, and concurrently Bob creates `{"price":4}`.
    /// 2. A partial PUT follows on this side.
    /// 3. The other side has seen only Bob's write, and deletes the document.
    ///
    /// The merge removes Bob's entries. Ann's object is still there with both members, so the partial PUT stays too.
    fn stays_whole(self, object: &[u8], partial: &[Entry<'_>], merged: &[Entry<'_>]) -> bool {
        let is_made_by_another =
            |entry: &Entry<'_>| entry.kind == Kind::Object && !contains(partial, entry) && contains(merged, entry);
        if !entries::at(self.entries, object).iter().any(is_made_by_another) {
            return false;
        }

        let is_current = in_last_life(self.entries, merged);
        let is_own_value = |entry: &&Entry<'_>| {
            entry.kind.is_field() && entry.kind != Kind::Object && path::parent(entry.path) == Some(object)
        };

        let values = entries::within(self.entries, object).iter().filter(is_own_value);
        values.filter(|value| is_current(value)).all(|value| entries::has_field(merged, value.path, &is_current))
    }
}

/// Whether an unseen write has left a removal mark on this object, or on one around it.
pub(super) fn is_marked_removed(entries: &[Entry<'_>], object: &[u8], is_unseen: impl Fn(Dot) -> bool) -> bool {
    let mut around = path::ancestors_and_self(object).flat_map(|path| entries::at(entries, path));
    around.any(|entry| entry.kind == Kind::ObjectRemoved && is_unseen(entry.dot))
}

/// The fields and metadata that unseen partial PUTs have written. `is_unseen` gets the mark that each such PUT leaves.
pub(super) fn entries_of_partial_puts<'a>(
    entries: &[Entry<'a>],
    is_unseen: impl Fn(&Entry<'_>) -> bool,
) -> Vec<Entry<'a>> {
    // The marks are at the empty path, which is that of the whole document.
    let marks = entries::at(entries, &[]).iter().filter(|entry| entry.kind == Kind::PartialPut && is_unseen(entry));
    let puts: Vec<Dot> = marks.map(|mark| mark.dot).collect();

    entries.iter().copied().filter(|entry| entry.is_replaceable() && puts.binary_search(&entry.dot).is_ok()).collect()
}

/// The paths of the JSON objects that a write or a merge tears, given the entries `before` and `after` it. Such an
/// object encloses an entry of a `partial` PUT, is removed, and loses a field.
pub(super) fn torn_objects<'a>(
    partial: &[Entry<'a>],
    before: &[Entry<'_>],
    after: &[Entry<'_>],
    is_removed: impl Fn(&[u8]) -> bool,
) -> Vec<&'a [u8]> {
    if mutant("keeps fragments") {
        return Vec::new();
    }

    let life = LazyCell::new(|| Life::of(before.iter().copied()));
    let is_current = in_last_life(before, after);
    // A field is lost if readers got it before (`shows`), and afterwards there is no unexpired field at or below its
    // path.
    let is_lost = |entry: &Entry<'_>| life.shows(entry) && !entries::has_field(after, entry.path, &is_current);

    let mut objects = path::enclosing(partial.iter().map(|entry| entry.path));
    objects.retain(|object| is_removed(object) && entries::within(before, object).iter().any(is_lost));
    objects
}

/// Returns a test of whether an entry was written since the key's last expiry, judging by either `before` or `after`.
/// An expired field is still stored, but it does not make up for a member that an object loses.
fn in_last_life(before: &[Entry<'_>], after: &[Entry<'_>]) -> impl Fn(&Entry<'_>) -> bool {
    let lives = LazyCell::new(move || [Life::of(before.iter().copied()), Life::of(after.iter().copied())]);
    move |entry| lives.iter().any(|life| life.has(entry))
}

fn contains(sorted: &[Entry<'_>], entry: &Entry<'_>) -> bool {
    sorted.binary_search(entry).is_ok()
}

fn is_within_any(path: &[u8], objects: &[&[u8]]) -> bool {
    objects.iter().any(|object| path.starts_with(object))
}
