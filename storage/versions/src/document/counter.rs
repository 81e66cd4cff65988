//! Computes the value of a counter: a field of a document whose concurrent increments add up.
//!
//! Every increment counts once, until a write that has seen it sets or removes the counter (D2). Each storage instance
//! keeps the sum of its own increments in a **tally**, and the increments in one tally are a **run**. A write that
//! removes a tally leaves a **note** of how much it has **taken**, because the instance may have added more in the
//! meantime:
//!
//! 1. Node n1 adds 10, so its tally is 10.
//! 2. Ann reads 10, and sets the counter to 0 at n2. Her write removes the tally, and notes that it has taken 10.
//! 3. Concurrently, n1 adds 1, so its tally is 11.
//! 4. After the merge, readers get her 0, plus what is left of the tally: 11 - 10 = 1.
//!
//! Two more things adjust a tally:
//!
//! - A retried increment can be carried out by two instances. It is then **void** in one of the two tallies, and is
//!   subtracted from it.
//! - Every crash can leave another tally behind. So the tallies of ended runs are *folded*: the oldest stays, and the
//!   others are replaced by their sum, a **carry** that is added to it.
//!
//! ```text
//! what is left of a tally = its total + its carry - what was taken - its void increments
//! ```
//!
//! Tallies, notes, void increments and carries are stored as *entries* of the document, each with a path, a `Kind`, a
//! dot and a few numbers. This file decodes them, sums them (`Counter::sum`), and tells when one is no longer needed
//! (`is_needless`, `is_spent`). `counter/updates.rs` changes them.
//!
//! A *dot counter* is something else: the number in a dot, which tells when an increment was made. The fields
//! `counter`, `origin` and `upto` hold such numbers. If n1 has added the 10 under the dot n1:5, and the 1 under n1:9,
//! the merged document has:
//!
//! ```text
//! Tally   run (n1, origin 5)   dot n1:9   total 11
//! Taken   run (n1, origin 5)   upto 5     total 10
//! ```

mod endings;
mod fold;
mod legacy;
mod updates;
mod voids;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Author;
use super::entries::{self, Entry, Kind};
use crate::wire::from_zigzag;
use crate::{ActorId, CausalContext, Metadata, Object, Receipts};
pub(super) use endings::taken_by_expiry;
use fold::Carry;
use voids::Increment;
pub(super) use voids::voids;

/// Whether a write has removed some run completely: the run has a note of what was taken, but no tally.
pub(super) fn has_removed_runs(entries: &[Entry<'_>]) -> bool {
    let mut notes = entries.iter().filter(|entry| entry.kind == Kind::Taken);
    notes.any(|note| {
        let counter = Counter::of(entries::at(entries, note.path));
        !counter.has_run(Taken::of(*note).run)
    })
}

impl Object {
    /// Whether this document has a counter: a tally, or a note of what was taken from one. Always false for a document
    /// that has only been written in the format from before cluster version 8.
    pub fn has_counters(&self) -> bool {
        // `has_lineage` is the test for the format.
        let entries = &self.as_document().entries;
        entries.iter().any(|entry| matches!(entry.kind, Kind::Tally | Kind::Taken)) && self.has_lineage()
    }

    /// Whether the retry of an increment must be refused, because it could count twice.
    ///
    /// `seen` is the context that the client had before its first attempt, so that attempt has a later dot. The retry
    /// is recognised by the attempt's *receipt*, the row's record of the request. This returns true if a receipt with a
    /// later dot may be gone, or may go before the retry is written.
    pub fn may_forget_increments_after(&self, seen: &CausalContext) -> bool {
        let receipts = self.receipts();
        let latest_seen = seen.actors().map(|(_, counter)| counter).max().unwrap_or(0);
        // The row tracks forgotten receipts separately for requests with an `Idempotency-Key`. Their ids have the top
        // bit set, so this id stands for any of them.
        let any_key = u64::MAX;
        // The row has forgotten a receipt with a dot counter above all that the client has seen.
        if receipts.may_lack_after(any_key, latest_seen) {
            return true;
        }

        // The row is sure to keep only its last `KEPT` receipts. If the later ones nearly reach that number, the first
        // attempt's receipt could be pushed out before the retry is written.
        let later =
            receipts.iter().filter(|receipt| Metadata::is_chosen_by_client(receipt.id) && !seen.contains(receipt.dot));
        if later.count() >= Receipts::KEPT * 3 / 4 {
            return true;
        }

        // Before cluster version 8, receipts are entries, which have a limit of their own.
        let entries = &self.as_document().entries;
        let later = entries.iter().filter(|entry| entry.kind == Kind::Receipt && !seen.contains(entry.dot));
        later.count() >= legacy::RECEIPTS_MAX / 2
    }
}

/// Identifies a run: the increments that one instance has added to one tally, from the dot counter `origin` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RunId {
    actor: ActorId,
    origin: u64,
}

impl RunId {
    /// A hash that identifies the run in a client's context, and in the old receipts of `legacy.rs`. Its top bit is
    /// clear, so it never equals the id of a request with an `Idempotency-Key`.
    pub(super) fn id(self) -> u64 {
        xxh3_64_with_seed(&self.origin.to_le_bytes(), self.actor.0) >> 1
    }

    /// Whether the same instance has begun this run after the other one.
    fn follows(self, other: Self) -> bool {
        self.actor == other.actor && self.origin > other.origin
    }
}

/// A decoded entry of [`Kind::Tally`]. Its dot is that of the latest increment in the run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tally<'a> {
    entry: Entry<'a>,
    pub(super) run: RunId,
    pub(super) total: i64,
}

impl<'a> Tally<'a> {
    pub(super) fn of(entry: Entry<'a>) -> Self {
        // `age` is the distance between the dot counters of the run's first and latest increments.
        let [age, total] = entry.numbers();
        let run = RunId { actor: entry.dot.actor, origin: entry.dot.counter.saturating_sub(age) };
        Self { entry, run, total: from_zigzag(total) }
    }
}

/// A decoded entry of [`Kind::Taken`]: a write has removed a run up to the dot counter `upto`, where it had this total.
#[derive(Clone, Copy, Debug)]
struct Taken<'a> {
    entry: Entry<'a>,
    run: RunId,
    upto: u64,
    total: i64,
}

impl<'a> Taken<'a> {
    fn of(entry: Entry<'a>) -> Self {
        let [actor, origin, upto, total] = entry.numbers();
        Self { entry, run: RunId { actor: ActorId(actor), origin }, upto, total: from_zigzag(total) }
    }
}

/// How much of a run has been removed: its increments up to the dot counter `upto`, which add up to `total`.
#[derive(Clone, Copy, Default)]
struct TakenPart {
    upto: u64,
    total: i64,
}

/// The decoded counter entries of one path.
pub(super) struct Counter<'a> {
    tallies: Vec<Tally<'a>>,
    taken: Vec<Taken<'a>>,
    /// The increments that must not count, because another instance has carried out the same request.
    voids: Vec<Increment>,
    carries: Vec<Carry<'a>>,
    /// The receipts from before cluster version 8.
    receipts: Vec<legacy::Receipt<'a>>,
}

impl<'a> Counter<'a> {
    pub(super) fn of(at_path: &[Entry<'a>]) -> Self {
        let of_kind = |kind| at_path.iter().copied().filter(move |entry| entry.kind == kind);
        let tallies = of_kind(Kind::Tally).map(Tally::of).collect();
        let taken = of_kind(Kind::Taken).map(Taken::of).collect();
        let carries = of_kind(Kind::Carry).map(Carry::of).collect();

        // Concurrent writes can each have stored the same void increment.
        let mut voids: Vec<_> = of_kind(Kind::Void).map(Increment::of_void).collect();
        voids.sort_unstable();
        voids.dedup();

        let mut counter = Self { tallies, taken, voids, carries, receipts: Vec::new() };
        counter.read_receipts(of_kind(Kind::Receipt));
        counter
    }

    /// Whether the run has a tally here.
    fn has_run(&self, run: RunId) -> bool {
        self.tallies.iter().any(|tally| tally.run == run)
    }

    /// Whether the instance of a run is known to have begun another run since.
    fn is_followed(&self, run: RunId) -> bool {
        self.tallies.iter().any(|tally| tally.run.follows(run)) || self.taken.iter().any(|taken| taken.run.follows(run))
    }

    /// How much of a run has been removed. Of several notes, the one that reaches furthest counts.
    fn taken_of(&self, run: RunId) -> TakenPart {
        let notes = self.taken.iter().filter(|taken| taken.run == run);
        match notes.max_by_key(|taken| (taken.upto, taken.entry.rank())) {
            Some(furthest) => TakenPart { upto: furthest.upto, total: furthest.total },
            None => TakenPart::default(),
        }
    }

    /// The amounts to subtract for the void increments of a run. `is_in_tally` holds if the run has a tally here, and
    /// the increment is later than what was taken. An earlier one is already subtracted as a part of the note.
    fn void_amounts(&self, run: RunId) -> impl Iterator<Item = i64> {
        self.voids.iter().filter(move |void| void.run == run && self.is_in_tally(void)).map(|void| void.amount)
    }

    /// What a tally contributes to the counter.
    fn contribution_of(&self, tally: &Tally<'_>) -> i128 {
        let taken = self.taken_of(tally.run);
        // A write has taken even the latest increment of this tally.
        if taken.upto >= tally.entry.dot.counter {
            return 0;
        }

        // Void increments are recorded in entries of their own, or in the old receipts.
        let void: i128 = self.void_amounts(tally.run).chain(self.void_receipts(tally.run)).map(i128::from).sum();
        let carried = self.carry_of(tally.run).map_or(0, |carry| carry.total);
        i128::from(tally.total) + i128::from(carried) - i128::from(taken.total) - void
    }

    /// The sum of what is left of the tallies. `counts` selects them by their entries.
    pub(super) fn sum(&self, counts: impl Fn(&Entry<'_>) -> bool) -> i128 {
        self.tallies.iter().filter(|tally| counts(&tally.entry)).map(|tally| self.contribution_of(tally)).sum()
    }

    /// Whether a note of what was taken can go, because no tally that needs it is here or can still arrive. `author` is
    /// the storage instance that is writing.
    fn is_needless(&self, taken: &Taken<'_>, author: &Author<'_>) -> bool {
        // The note is needed until its run has ended. Before that, the instance may go on adding to the old tally. In
        // the example at the top, n1's tally of 11 would arrive without the note, and bring back the 10 that Ann has
        // reset.
        //
        // A run has ended if all replicas have the note (`is_stable`), or its instance has begun another run.
        let has_run_ended = author.is_stable(&taken.entry) || self.is_followed(taken.run);
        if !has_run_ended {
            return false;
        }

        // The note is needed while its tally is here.
        //
        // `has_void_takeover` is only for data of release 0.2, in which an instance could *take over* a run by moving
        // its total into its own tally. If a write has also removed that run, the moved total must be subtracted again,
        // and only the note shows that.
        let is_still_subtracted = self.has_run(taken.run) || self.has_void_takeover(taken.run);
        !is_still_subtracted
    }

    /// Whether the entry can go: it is a void increment or a carry, and has no effect on the counter any more.
    fn is_spent(&self, entry: &Entry<'_>) -> bool {
        match entry.kind {
            Kind::Void => {
                let void = Increment::of_void(*entry);
                // The increment is still in a tally, so it must still be subtracted.
                if self.is_in_tally(&void) {
                    return false;
                }

                // The tally is gone, but it may come back with the void increment in it:
                //
                // 1. A write removes the tally at the dot counter 20, and leaves a note with `upto` = 20.
                // 2. The tally's instance has meanwhile made the void increment, at 30. Its newer tally can still
                //    arrive.
                // 3. The note would subtract only the increments up to 20, so this entry is still needed.
                //
                // An `upto` of 0 means that there is no note.
                let may_come_back = (1..void.counter).contains(&self.taken_of(void.run).upto);
                !may_come_back
            }
            Kind::Carry => {
                let run = Carry::of(*entry).run;
                // Concurrent folds can leave several carries for one run. Only the one that includes the most runs
                // counts.
                let is_superseded = self.carry_of(run).is_some_and(|best| best.entry != *entry);
                !self.has_run(run) || is_superseded
            }
            _ => false,
        }
    }
}
