//! What a write does to the counters of a document: it increments them, resets them, and removes spent bookkeeping.
//!
//! Each storage instance adds its increments to a *tally* of its own, and the increments in one tally are a *run*. A
//! write that sets or removes a counter *takes* the increments that its client has seen, and no others (D2). It leaves
//! a note of how much it took, because the instance may have added more to the same tally in the meantime.
//! [`counter`](super) has an example.
//!
//! These are methods of `Draft`, a document while a write changes it. `held` has its entries from before the write, and
//! `author` is the instance that writes. `seen_fields` comes with the client's context: `note(id)` returns the total
//! that the client has read of a run, and `runs()` lists the runs that have such a total. Space is limited, so
//! `has_all_runs()` says whether that list is complete.

use rondo_simulation::mutant;

use super::{Counter, RunId, Tally};
use crate::CausalContext;
use crate::document::draft::Draft;
use crate::document::entries::{self, Entry, Kind};
use crate::document::{Author, DocumentError};
use crate::wire::zigzag;

/// A run ends once it has this many *void* increments, which do not count because another instance has carried out the
/// same request. Each needs an entry, and those entries can go only after the run has ended.
const VOIDS_MAX: usize = 8;
/// How many notes a document keeps about counters that have no tally left.
const TAKEN_MAX: usize = 1_024;

/// How much of a tally a client has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SeenPart {
    Nothing,
    /// The tally has grown since.
    Beginning,
    All,
}

impl Author<'_> {
    /// Whether the author is the instance that adds to this tally, and is sure to hold its latest state.
    pub(super) fn continues(&self, tally: &Tally<'_>) -> bool {
        // The row has all writes of this instance above `knows_after`. A fallback may have removed earlier ones.
        let is_latest = tally.entry.dot.counter > self.knows_after;
        if mutant("continues the tallies of others") {
            return is_latest;
        }
        tally.run.actor == self.dot.actor && is_latest
    }
}

impl<'a> Draft<'a> {
    /// The counter at a path, as it was before the write.
    pub(super) fn counter_at(&self, path: &[u8]) -> Counter<'a> {
        Counter::of(entries::at(self.held, path))
    }

    /// Adds to the tally of the author's instance, or begins a new run. `id` is the id of a request that has an
    /// `Idempotency-Key`.
    pub(in crate::document) fn increment(
        &mut self,
        path: &[u8],
        amount: i64,
        id: Option<u64>,
    ) -> Result<(), DocumentError> {
        let counter = self.counter_at(path);
        let own = counter.tallies.iter().find(|tally| self.may_add_to(tally, &counter));

        // A tally stores the start of its run as the distance from its own dot.
        let mut total = amount;
        let mut age = 0;
        if let Some(own) = own {
            total = own.total.checked_add(amount).ok_or(DocumentError::NotANumber)?;
            age = self.author.dot.counter.saturating_sub(own.run.origin);
            self.discard(&own.entry);
        }
        self.add_numbers(path, Kind::Tally, [age, zigzag(total)]);
        // `trace` goes into the request's receipt. If the increment turns out to be a duplicate, `age` identifies its
        // run.
        self.trace.extent = age;

        // From cluster version 8 on (`is_exact`), an increment *folds* the tallies of ended runs into one sum, the
        // *carry*. Before that version, it stores its receipt among the entries.
        if self.footing.is_exact {
            self.fold(&counter);
        } else if let Some(id) = id {
            self.add_numbers(path, Kind::Receipt, [id, zigzag(amount)]);
        }
        // Removes old receipts of the kind that is stored among the entries.
        self.shed_receipts(path, &counter, own.map(|tally| tally.run));
        Ok(())
    }

    /// Whether an increment by the author continues this tally.
    fn may_add_to(&self, tally: &Tally<'_>, counter: &Counter<'_>) -> bool {
        if !self.author.continues(tally) {
            return false;
        }

        // An expired tally would bring its increments into the new document (D4).
        if !self.life.has(&tally.entry) {
            return false;
        }

        // `is_followed` means that the instance has begun a later run.
        let has_run_ended = counter.is_followed(tally.run) || counter.void_amounts(tally.run).count() >= VOIDS_MAX;
        !has_run_ended
    }

    /// Whether the entry is a tally that has grown since the client saw it, and still has increments from before.
    pub(in crate::document) fn has_seen_part_of(&self, entry: &Entry<'_>) -> bool {
        if entry.kind != Kind::Tally || self.has_seen(entry) {
            return false;
        }

        let run = Tally::of(*entry).run;
        let taken = self.counter_at(entry.path).taken_of(run);

        // If the client has read exactly the total that was taken, all increments that it has seen are gone already.
        let may_have_seen_untaken = match self.seen_fields.note(run.id()) {
            Some(seen_total) => seen_total != taken.total,
            None => !self.seen_fields.has_all_runs(),
        };
        if !may_have_seen_untaken {
            return false;
        }

        // The client's context must cover some increment that is not yet taken. That need not be the first one, because
        // the response to an increment may cover that increment alone. A write uses two dots, so the next increment is
        // at least two counters after `taken.upto`.
        let first_untaken = run.origin.max(taken.upto.saturating_add(2));
        self.author.seen.is_none_or(|seen| seen.has_any(first_untaken, entry.dot))
    }

    /// Whether the client may have seen a run that has not arrived here. Nothing tells at which path that run is.
    pub(in crate::document) fn may_lack_seen_increments(&self) -> bool {
        // `is_behind`: the client has seen writes that have not arrived here. `has_further_runs`: its context may cover
        // increments beyond the totals that came with it.
        self.is_behind && (self.has_seen_absent_run() || self.seen_fields.has_further_runs())
    }

    /// Whether the client has seen the total of a run that has no tally here.
    fn has_seen_absent_run(&self) -> bool {
        let is_held =
            |id: u64| self.held.iter().any(|entry| entry.kind == Kind::Tally && Tally::of(*entry).run.id() == id);
        self.seen_fields.runs().any(|id| !is_held(id))
    }

    /// Removes those increments of a tally that a client with the context `seen` has seen.
    pub(in crate::document) fn take_seen(
        &mut self,
        tally: &Tally<'_>,
        seen: &CausalContext,
    ) -> Result<(), DocumentError> {
        let entry = tally.entry;
        let part = if self.has_seen(&entry) {
            SeenPart::All
        } else if self.has_seen_part_of(&entry) {
            SeenPart::Beginning
        } else {
            SeenPart::Nothing
        };

        // If an unexpired tally cannot be reset correctly, the write is refused. Before cluster version 8, it goes on
        // with a best guess.
        if self.life.has(&entry) && !self.can_take_exactly(tally, part, seen) {
            self.refuse_if_exact()?;
        }

        let has_seen_all = part == SeenPart::All;
        if has_seen_all {
            self.discard(&entry);
        }

        // Take the total that the client has read if it can differ from the stored total: either the tally has grown
        // since, or this node is behind and the client has seen more of the run than the tally has.
        let may_have_seen_more = self.footing.is_exact && self.is_behind && seen.contains(entry.dot);
        if (!has_seen_all || may_have_seen_more)
            && let Some(seen_total) = self.seen_fields.note(tally.run.id())
        {
            self.take(tally, seen.highest(entry.dot.actor), seen_total);
        } else if has_seen_all {
            self.take(tally, entry.dot.counter, tally.total);
        }
        Ok(())
    }

    /// Whether the write can remove the increments of a tally that its client has seen, and no others (D2).
    fn can_take_exactly(&self, tally: &Tally<'_>, part: SeenPart, seen: &CausalContext) -> bool {
        // Ann resets the counter with the context of her last increment, which has no totals, and Bob has added to the
        // same tally. Either his increments would be lost, or hers would stay.
        if part == SeenPart::Beginning && self.seen_fields.note(tally.run.id()).is_none() {
            return false;
        }

        // Ann has seen a run that a node of release 0.2 has since added to a tally of its own. That part would outlast
        // her reset.
        let counter = self.counter_at(tally.entry.path);
        if part != SeenPart::All && self.seen_fields.runs().any(|id| counter.has_receipt(id)) {
            return false;
        }

        // Tallies that were folded into a carry can only be removed together. The same holds for those that are due for
        // a fold, because another replica may be folding them. If Ann has seen only some of them, her reset would take
        // too much or too little. So she must have seen all, or none.
        let has_seen_whole_fold = self.due_for_fold(&counter).iter().all(|due| self.has_seen(&due.entry))
            && counter.carries.iter().all(|carry| self.has_seen(&carry.entry));
        if has_seen_whole_fold {
            return true;
        }
        if part != SeenPart::Nothing {
            return false;
        }

        // She has seen nothing of this tally, but a run that she has seen and that is absent here may be in the carry.
        let may_have_seen_folded =
            if self.seen_fields.has_all_runs() { self.has_seen_absent_run() } else { !seen.is_empty() };
        !may_have_seen_folded
    }

    /// Notes that the write removes a tally's increments up to the dot counter `upto`, at which it had this total.
    pub(in crate::document) fn take(&mut self, tally: &Tally<'_>, upto: u64, total: i64) {
        // An instance that removes its own tally begins a new run, so the old total cannot come back.
        let ends_run = self.author.continues(tally) && !self.keeps(&tally.entry);
        if ends_run {
            return;
        }

        let counter = self.counter_at(tally.entry.path);
        let is_noted = upto <= counter.taken_of(tally.run).upto;
        if is_noted {
            return;
        }

        if mutant("notes nothing taken") {
            return;
        }
        self.note_taken(tally.entry.path, &counter, tally.run, upto, total);
    }

    /// Replaces the notes of how much of a run was taken with a new one.
    pub(super) fn note_taken(&mut self, path: &[u8], counter: &Counter<'a>, run: RunId, upto: u64, total: i64) {
        for earlier in counter.taken.iter().filter(|taken| taken.run == run) {
            self.discard(&earlier.entry);
        }
        self.add_numbers(path, Kind::Taken, [run.actor.0, run.origin, upto, zigzag(total)]);
    }

    /// Removes the bookkeeping entries of all counters that have served their purpose.
    pub(in crate::document) fn tidy_counters(&mut self) {
        let mut notes_without_tally = Vec::new();

        for at_path in self.held.chunk_by(|one, other| one.path == other.path) {
            // The bookkeeping of a counter sorts after its tallies.
            let may_have_bookkeeping = at_path[at_path.len() - 1].kind > Kind::Tally;
            if !may_have_bookkeeping {
                continue;
            }

            let counter = Counter::of(at_path);
            self.forget_receipts(&counter);
            for entry in at_path.iter().filter(|entry| counter.is_spent(entry)) {
                self.discard(entry);
            }

            for taken in &counter.taken {
                if counter.is_needless(taken, self.author) {
                    self.discard(&taken.entry);
                } else if counter.tallies.is_empty() {
                    notes_without_tally.push(taken.entry);
                }
            }
        }

        // Beyond the limit, the oldest notes go.
        notes_without_tally.sort_unstable_by_key(Entry::rank);
        for note in notes_without_tally.iter().rev().skip(TAKEN_MAX) {
            self.discard(note);
        }
    }
}
