//! What a write does to the counters of a document: it increments them, resets them, and removes spent bookkeeping.
//!
//! Each storage instance adds its increments to a *tally* of its own, so concurrent increments never conflict. The
//! increments in one tally are a *run*, which is identified by the instance and by its `origin`, the dot counter of its
//! first increment. The tally has the dot of its last:
//!
//! ```text
//! write         tally of n1 afterwards
//! n1:20  +4     total 4,   dot n1:20,  origin 20
//! n1:26  +6     total 10,  dot n1:26,  origin 20
//! ```
//!
//! A *reset*, a write that sets or removes the counter, must *take* the increments that its client has seen, and no
//! others (D2). But a tally stores only a sum. So a read puts the total of each run into the client's context. The
//! reset stores that total in a *note* (`Kind::Taken`), which readers subtract: "10 of this run are taken, `upto` the
//! dot counter 26". Say Ann has read that tally of 10, and resets:
//!
//! ```text
//! the tally here is    Ann has seen     her reset                                    left of the tally
//! still 10             all of it        removes the tally, and notes 10 as taken     0
//! 11 by now            its beginning    keeps the tally, and notes 10 as taken       1
//! of a later run       nothing          leaves it alone                              all
//! ```
//!
//! The note is needed in the first case too: the tally's instance may be adding 1 concurrently, and its 11 would bring
//! the 10 back. A reset that cannot tell how much to take is refused (`can_take_exactly`).
//!
//! Two more things appear below, and are rare:
//!
//! - If two instances carry out the same retried request, one of the two increments is *void*, and readers subtract it.
//! - If a counter has many ended runs, a write *folds* them: it replaces all their tallies but the oldest with one sum,
//!   the *carry*.
//!
//! These are methods of `Draft`, a document while a write changes it. They use:
//!
//! - `held`: the entries from before the write. `life.has` is false for those that have expired. `discard` removes an
//!   entry, `keeps` is true until then, and `add_numbers` adds one. `Counter` is the decoded entries at one path.
//! - `author`: the instance that writes, with its dot and its client's context (`seen`). `has_seen` tests an entry
//!   against that context. A client without a context counts as having seen everything here.
//! - `seen_fields`: the totals that came with the context. `runs()` lists the ids of their runs, and `note(id)` is the
//!   total of one, which is unrelated to the stored notes. Space is limited, so `has_all_runs()` says whether the list
//!   is complete. The context in the response to a write has no totals.
//! - `footing.is_exact`: whether the cluster version is 8 or later. Before that, `refuse_if_exact` returns `Ok`.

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
        // The row has all writes of this instance above the dot counter `knows_after`. That is 0 on a replica. It is
        // higher on a fallback, which removes its writes once they are delivered, so an older tally may have a later
        // state that is not here.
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

        // The new tally replaces the old one. It stores the run's `origin` as `age`, the distance from its own dot
        // counter: with the origin 20 and the dot 26, that is 6. A new run has the age 0. `zigzag` encodes a signed
        // number.
        let mut total = amount;
        let mut age = 0;
        if let Some(own) = own {
            total = own.total.checked_add(amount).ok_or(DocumentError::NotANumber)?;
            age = self.author.dot.counter.saturating_sub(own.run.origin);
            self.discard(&own.entry);
        }
        self.add_numbers(path, Kind::Tally, [age, zigzag(total)]);
        // `trace` goes into the row's receipt for this request. If the increment turns out to be void, `age` tells from
        // which run to subtract it.
        self.trace.extent = age;

        // `fold` does nothing unless the counter has many ended runs.
        if self.footing.is_exact {
            self.fold(&counter);
        } else if let Some(id) = id {
            // Before cluster version 8, rows have no receipts. A retry is recognised by an entry of `Kind::Receipt`.
            self.add_numbers(path, Kind::Receipt, [id, zigzag(amount)]);
        }
        // Removes old entries of `Kind::Receipt`.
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

        // A run has ended if its instance has begun a later one (`is_followed`), or, rarely, if too many of its
        // increments are void.
        let has_run_ended = counter.is_followed(tally.run) || counter.void_amounts(tally.run).count() >= VOIDS_MAX;
        !has_run_ended
    }

    /// Whether the entry is a tally of which the client has seen only the beginning, and no earlier reset has taken all
    /// of that beginning. An example is a tally of 11 of which Ann has read 10. If in doubt, this returns true.
    pub(in crate::document) fn has_seen_part_of(&self, entry: &Entry<'_>) -> bool {
        if entry.kind != Kind::Tally || self.has_seen(entry) {
            return false;
        }

        // `taken` is what earlier resets have removed of the run: its `total`, and the dot counter `upto` which it
        // reaches. Both are 0 if there was no reset.
        let run = Tally::of(*entry).run;
        let taken = self.counter_at(entry.path).taken_of(run);

        // If the client has read 10 and an earlier reset has taken 10, nothing that it has seen is left. Without a
        // total, it has not seen the run at all, unless its list of totals is incomplete.
        let may_have_seen_untaken = match self.seen_fields.note(run.id()) {
            Some(seen_total) => seen_total != taken.total,
            None => !self.seen_fields.has_all_runs(),
        };
        if !may_have_seen_untaken {
            return false;
        }

        // The client's context must also cover an increment that is not yet taken. Say the run has increments with the
        // dot counters 20, 26 and 30, and is taken up to 20. The 26 is not stored, so `has_any` looks for any dot of
        // the instance from 22 to 30. It is 22 because every write uses two consecutive dot counters.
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

    /// Resets one tally: takes those of its increments that a client with the context `seen` has seen. Fails if it
    /// cannot tell which those are.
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

        // Rare: the client has seen writes that have not arrived here (`is_behind`), so the tally here may be less than
        // it has read.
        let may_have_seen_more = self.footing.is_exact && self.is_behind && seen.contains(entry.dot);
        // Choose the total for the note. `seen.highest` is the latest dot counter of the instance that Ann has seen.
        //
        // ```text
        // Ann has read          the tally here   taken
        // 10                    11               10, from her context
        // 12                    10               12, from her context
        // all of it             10               10, from the tally
        // nothing of this run   any              nothing
        // ```
        if (!has_seen_all || may_have_seen_more)
            && let Some(seen_total) = self.seen_fields.note(tally.run.id())
        {
            self.note_reset(tally, seen.highest(entry.dot.actor), seen_total);
        } else if has_seen_all {
            self.note_reset(tally, entry.dot.counter, tally.total);
        }
        Ok(())
    }

    /// Whether the write can remove the increments of a tally that its client has seen, and no others (D2).
    ///
    /// It usually can. The function tests for three rare exceptions.
    fn can_take_exactly(&self, tally: &Tally<'_>, part: SeenPart, seen: &CausalContext) -> bool {
        // Ann adds 1, and Bob adds 5 to the same tally. She resets the counter with the context from her increment,
        // which has no totals. Nothing tells how much of the 6 is hers.
        if part == SeenPart::Beginning && self.seen_fields.note(tally.run.id()).is_none() {
            return false;
        }

        // Only for data of release 0.2: an instance could move the total of another run into its own tally, and left an
        // entry of `Kind::Receipt` with the id of that run. If Ann has seen that run, but not all of this tally, the
        // moved total would outlast her reset.
        let counter = self.counter_at(tally.entry.path);
        if part != SeenPart::All && self.seen_fields.runs().any(|id| counter.has_receipt(id)) {
            return false;
        }

        // A counter with many ended runs is *folded*: their tallies are replaced with one sum, the *carry*, from which
        // no single run can be taken. Say runs of 3 and 4 are folded into 7, and Ann has seen only the 3: her reset
        // could take 0 or 7, but not 3. Tallies that are due for a fold count too, because another replica may be
        // folding them.
        //
        // So she must have seen either all of the fold or none of it. The first test also passes if there is no fold,
        // which is the usual case.
        let has_seen_whole_fold = self.due_for_fold(&counter).iter().all(|due| self.has_seen(&due.entry))
            && counter.carries.iter().all(|carry| self.has_seen(&carry.entry));
        if has_seen_whole_fold {
            return true;
        }
        // There is a fold that she has not seen whole. If she has seen any of this tally, she may have seen a part of
        // the fold.
        if part != SeenPart::Nothing {
            return false;
        }

        // She has seen nothing of this tally. But if she has seen a run that has no tally here, that run may be in the
        // carry. If her list of runs is incomplete, any context that is not empty may cover such a run.
        let may_have_seen_folded =
            if self.seen_fields.has_all_runs() { self.has_seen_absent_run() } else { !seen.is_empty() };
        !may_have_seen_folded
    }

    /// Stores a note that the write takes a run's increments up to the dot counter `upto`, which add up to `total`,
    /// unless no note is needed. The tally itself is left to the caller.
    pub(in crate::document) fn note_reset(&mut self, tally: &Tally<'_>, upto: u64, total: i64) {
        // No note is needed if the author has removed its own tally: it begins a new run, so the old total cannot come
        // back.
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
            // The entries at a path are sorted by kind, and notes, receipts, void increments and carries come after
            // tallies. So the last entry tells whether there are any.
            let may_have_bookkeeping = at_path[at_path.len() - 1].kind > Kind::Tally;
            if !may_have_bookkeeping {
                continue;
            }

            let counter = Counter::of(at_path);
            // Drop old receipts, and the void increments and carries that have no effect on the sum any more
            // (`is_spent`).
            self.forget_receipts(&counter);
            for entry in at_path.iter().filter(|entry| counter.is_spent(entry)) {
                self.discard(entry);
            }

            for taken in &counter.taken {
                // A note is needless once the tally from which it subtracts is gone, and cannot come back.
                if counter.is_needless(taken, self.author) {
                    self.discard(&taken.entry);
                } else if counter.tallies.is_empty() {
                    notes_without_tally.push(taken.entry);
                }
            }
        }

        // These notes are kept only in case their tally comes back. Beyond the limit, the oldest (by `rank`) go.
        notes_without_tally.sort_unstable_by_key(Entry::rank);
        for note in notes_without_tally.iter().rev().skip(TAKEN_MAX) {
            self.discard(note);
        }
    }
}
