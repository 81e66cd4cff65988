//! Counters (D2). The number at a path is its plain value, if it has one, plus what is left of its tallies.
//!
//! - A **tally** is the sum of a run of increments by one storage instance. Each increment replaces the tally of its own
//!   instance, never that of another.
//! - A write that removes a tally notes how much it has **taken**. The instance may have counted on meanwhile, and then only
//!   the rest counts.
//! - An increment that two instances have carried out is **void** in one of the tallies (`voids.rs`).
//! - The tallies of runs that have ended are folded into a **carry** (`fold.rs`).

mod endings;
mod fold;
mod legacy;
mod voids;

use rondo_simulation::mutant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::draft::Draft;
use super::entries::{self, Entry, Kind};
use super::{Author, DocumentError};
use crate::wire::{from_zigzag, zigzag};
use crate::{ActorId, CausalContext, Metadata, Object, Receipts};
pub(super) use endings::ended;
use fold::Carry;
use voids::Increment;
pub(super) use voids::voids;

/// With this many void increments a run ends, so that a fold can take them away.
const VOIDS_MAX: usize = 8;
/// The most notes of removed tallies in a document.
const TAKEN_MAX: usize = 1_024;

/// Whether a note of what was taken is all that is left of some run.
pub(super) fn has_removed_runs(entries: &[Entry<'_>]) -> bool {
    let mut taken = entries.iter().filter(|entry| entry.kind == Kind::Taken);
    taken.any(|entry| !Counter::of(entries::here(entries, entry.path)).has_run(Taken::of(*entry).run))
}

impl Object {
    /// Whether this is a document of cluster version 8 with increments, or with notes of removed ones.
    pub fn has_counters(&self) -> bool {
        self.as_document().entries.iter().any(|entry| matches!(entry.kind, Kind::Tally | Kind::Taken))
            && self.has_lineage()
    }

    /// Whether the receipt of an increment that came after `seen` may be gone, or may go before the next write is done.
    pub fn may_forget_increments_after(&self, seen: &CausalContext) -> bool {
        let is_later = |entry: &Entry<'_>| entry.kind == Kind::Receipt && !seen.contains(entry.dot);
        let (receipts, latest) = (self.receipts(), seen.actors().map(|(_, counter)| counter).max().unwrap_or(0));
        let later = receipts.iter().filter(|it| Metadata::is_chosen_by_client(it.id) && !seen.contains(it.dot));
        let any_key = u64::MAX;
        let has_forgotten = receipts.may_lack_after(any_key, latest);
        let is_row_nearly_full = || later.count() >= Receipts::KEPT * 3 / 4;
        let are_entries_nearly_full =
            || self.as_document().entries.iter().filter(is_later).count() >= legacy::RECEIPTS_MAX / 2;
        has_forgotten || is_row_nearly_full() || are_entries_nearly_full()
    }
}

/// The increments of an instance from the one with the counter `origin` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Run {
    actor: ActorId,
    origin: u64,
}

impl Run {
    /// Its name in a sight, and in the receipt of a takeover. No client's request has it.
    pub(super) fn id(self) -> u64 {
        xxh3_64_with_seed(&self.origin.to_le_bytes(), self.actor.0) >> 1
    }

    fn follows(self, other: Self) -> bool {
        self.actor == other.actor && self.origin > other.origin
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Tally<'a> {
    entry: Entry<'a>,
    pub(super) run: Run,
    pub(super) total: i64,
}

impl<'a> Tally<'a> {
    pub(super) fn of(entry: Entry<'a>) -> Self {
        let [age, total] = entry.numbers();
        let run = Run { actor: entry.dot.actor, origin: entry.dot.counter.saturating_sub(age) };
        Self { entry, run, total: from_zigzag(total) }
    }
}

/// How much of a tally a client has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SeenPart {
    Nothing,
    /// The tally has grown since.
    Beginning,
    All,
}

/// The total that a run had reached with the counter `upto`.
#[derive(Clone, Copy, Debug)]
struct Taken<'a> {
    entry: Entry<'a>,
    run: Run,
    upto: u64,
    total: i64,
}

impl<'a> Taken<'a> {
    fn of(entry: Entry<'a>) -> Self {
        let [actor, origin, upto, total] = entry.numbers();
        Self { entry, run: Run { actor: ActorId(actor), origin }, upto, total: from_zigzag(total) }
    }
}

/// The entries of one path.
pub(super) struct Counter<'a> {
    tallies: Vec<Tally<'a>>,
    taken: Vec<Taken<'a>>,
    voids: Vec<Increment>,
    carries: Vec<Carry<'a>>,
    receipts: Vec<legacy::Receipt<'a>>,
}

impl<'a> Counter<'a> {
    pub(super) fn of(here: &[Entry<'a>]) -> Self {
        let all = |kind| here.iter().copied().filter(move |entry| entry.kind == kind);
        let (tallies, taken) = (all(Kind::Tally).map(Tally::of).collect(), all(Kind::Taken).map(Taken::of).collect());
        let mut voids: Vec<_> = all(Kind::Void).map(Increment::of_void).collect();
        voids.sort_unstable();
        voids.dedup();
        let mut counter =
            Self { tallies, taken, voids, carries: all(Kind::Carry).map(Carry::of).collect(), receipts: Vec::new() };
        counter.read_receipts(all(Kind::Receipt));
        counter
    }

    fn has_run(&self, run: Run) -> bool {
        self.tallies.iter().any(|tally| tally.run == run)
    }

    /// Whether the instance of a run is known to have begun another.
    fn is_followed(&self, run: Run) -> bool {
        let mut runs = self.tallies.iter().map(|tally| tally.run).chain(self.taken.iter().map(|taken| taken.run));
        runs.any(|next| next.follows(run))
    }

    /// Up to which counter a run was taken, and its total there.
    fn taken_of(&self, run: Run) -> (u64, i64) {
        let last =
            self.taken.iter().filter(|taken| taken.run == run).max_by_key(|taken| (taken.upto, taken.entry.rank()));
        last.map_or((0, 0), |taken| (taken.upto, taken.total))
    }

    fn void_in(&self, run: Run) -> impl Iterator<Item = i64> {
        self.voids.iter().filter(move |void| void.run == run && self.has(void)).map(|void| void.amount)
    }

    fn left_of(&self, tally: &Tally<'_>) -> i128 {
        let (upto, taken) = self.taken_of(tally.run);
        if upto >= tally.entry.dot.counter {
            return 0;
        }
        let void: i128 = self.void_in(tally.run).chain(self.void_receipts(tally.run)).map(i128::from).sum();
        let carried = self.carry_of(tally.run).map_or(0, |carry| carry.total);
        i128::from(tally.total) + i128::from(carried) - i128::from(taken) - void
    }

    /// What is left of the tallies that count.
    pub(super) fn sum(&self, counts: impl Fn(&Entry<'_>) -> bool) -> i128 {
        self.tallies.iter().filter(|tally| counts(&tally.entry)).map(|tally| self.left_of(tally)).sum()
    }

    /// Whether no tally can arrive any more that needs the note.
    fn is_needless(&self, taken: &Taken<'_>, author: &Author<'_>) -> bool {
        // Until all replicas have the note, the instance may count on in the old tally. Without the note, its next increment would
        // bring back all that a client has reset.
        let has_run_ended = author.is_stable(&taken.entry) || self.is_followed(taken.run);
        let is_still_subtracted = || self.has_run(taken.run) || self.has_void_takeover(taken.run);
        has_run_ended && !is_still_subtracted()
    }
}

impl Author<'_> {
    /// Whether this is the last tally of its run, and only this instance can go on with it.
    fn continues(&self, tally: &Tally<'_>) -> bool {
        let is_own = tally.run.actor == self.dot.actor || mutant("continues the tallies of others");
        is_own && tally.entry.dot.counter > self.knows_after
    }
}

impl<'a> Draft<'a> {
    fn counter_at(&self, path: &[u8]) -> Counter<'a> {
        Counter::of(entries::here(self.held, path))
    }

    /// Adds to the tally of the author's instance. `id` is that of a request with an `Idempotency-Key`.
    pub(super) fn increment(&mut self, path: &[u8], amount: i64, id: Option<u64>) -> Result<(), DocumentError> {
        let (counter, author) = (self.counter_at(path), self.author);
        // A tally of an ended life would bring the expired increments into the new document (D4).
        let is_own = |tally: &Tally<'_>| author.continues(tally) && self.life.has(&tally.entry);
        let has_ended = |run: Run| counter.is_followed(run) || counter.void_in(run).count() >= VOIDS_MAX;
        let goes_on = |tally: &&Tally<'_>| is_own(tally) && !has_ended(tally.run);
        let own = counter.tallies.iter().find(goes_on);
        let total = own.map_or(0, |tally| tally.total).checked_add(amount).ok_or(DocumentError::NotANumber)?;
        let age = own.map_or(0, |tally| author.dot.counter.saturating_sub(tally.run.origin));
        self.add_numbers(path, Kind::Tally, [age, zigzag(total)]);
        own.into_iter().for_each(|tally| self.discard(&tally.entry));
        self.trace.extent = age;
        if self.footing.is_exact {
            self.fold(&counter);
        } else if let Some(id) = id {
            self.add_numbers(path, Kind::Receipt, [id, zigzag(amount)]);
        }
        self.shed_receipts(path, &counter, own.map(|tally| tally.run));
        Ok(())
    }

    /// Whether the entry is a tally that has grown since the client has seen it, and still has increments from before.
    pub(super) fn has_seen_part_of(&self, entry: &Entry<'_>) -> bool {
        if entry.kind != Kind::Tally || self.has_seen(entry) {
            return false;
        }
        let run = Tally::of(*entry).run;
        let (upto, taken) = self.counter_at(entry.path).taken_of(run);
        // The counter that follows a tally is that of its head.
        let first_left = run.origin.max(upto.saturating_add(2));
        let may_have_any =
            self.seen_fields.note(run.id()).map_or(!self.seen_fields.has_all_runs(), |total| total != taken);
        // The answer to an increment may cover that one alone, in the middle of its run.
        may_have_any && self.author.seen.is_none_or(|seen| seen.has_any(first_left, entry.dot))
    }

    /// Whether the client may have seen a run that has not arrived here. Nothing tells to which counter it belongs.
    pub(super) fn lacks_runs(&self) -> bool {
        self.is_behind && (self.has_seen_other_runs() || self.seen_fields.has_further_runs())
    }

    fn has_seen_other_runs(&self) -> bool {
        let runs = || self.held.iter().filter(|entry| entry.kind == Kind::Tally).map(|entry| Tally::of(*entry).run);
        self.seen_fields.runs().any(|id| !runs().any(|run| run.id() == id))
    }

    /// Removes those increments of a tally that a client with a context has seen.
    pub(super) fn take_seen(&mut self, tally: &Tally<'_>, seen: &CausalContext) -> Result<(), DocumentError> {
        let entry = tally.entry;
        let (is_seen, total) = (self.has_seen(&entry), self.seen_fields.note(tally.run.id()));
        let part = match is_seen {
            true => SeenPart::All,
            false if self.has_seen_part_of(&entry) => SeenPart::Beginning,
            false => SeenPart::Nothing,
        };
        if self.life.has(&entry) && !self.can_take_exactly(tally, part, seen) {
            self.refuse()?;
        }
        if is_seen {
            self.discard(&entry);
        }
        // If this node is behind, the client may have seen more of the run than the tally has.
        let has_seen_more = self.footing.is_exact && self.is_behind && seen.contains(entry.dot);
        match total.filter(|_| !is_seen || has_seen_more) {
            Some(total) => self.take(tally, seen.highest(entry.dot.actor), total),
            None if is_seen => self.take(tally, entry.dot.counter, tally.total),
            None => {}
        }
        Ok(())
    }

    /// Whether the write can remove the increments of a tally that its client has seen, and no others (D2).
    fn can_take_exactly(&self, tally: &Tally<'_>, part: SeenPart, seen: &CausalContext) -> bool {
        // Ann resets the counter with the context of her last increment, which has no totals, and Bob has added to the same tally.
        // Either his increments would be lost, or hers would stay.
        if part == SeenPart::Beginning && self.seen_fields.note(tally.run.id()).is_none() {
            return false;
        }
        // Ann has seen a run that a node of release 0.2 has since added to a tally of its own. That part would outlast her reset.
        let counter = self.counter_at(tally.entry.path);
        if part != SeenPart::All && self.seen_fields.runs().any(|id| counter.has_receipt(id)) {
            return false;
        }
        // Folded tallies can only go together, and another replica may be folding those that are due. If Ann has seen only some of
        // them, her reset would take too much or too little.
        let due = self.due_for_fold(&counter).into_iter().map(|it| it.entry);
        let has_seen_whole_fold = due.chain(counter.carries.iter().map(|it| it.entry)).all(|it| self.has_seen(&it));
        let may_have_seen_folded =
            || if self.seen_fields.has_all_runs() { self.has_seen_other_runs() } else { !seen.is_empty() };
        has_seen_whole_fold || part == SeenPart::Nothing && !may_have_seen_folded()
    }

    /// Notes that the write removes a tally's increments up to this counter, at which it had this total.
    pub(super) fn take(&mut self, tally: &Tally<'_>, upto: u64, total: i64) {
        let counter = self.counter_at(tally.entry.path);
        // An instance that removes its own tally begins a new run, so the old total cannot come back.
        let ends_run = self.author.continues(tally) && !self.keeps(&tally.entry);
        let is_noted = || upto <= counter.taken_of(tally.run).0;
        if !ends_run && !is_noted() && !mutant("notes nothing taken") {
            self.note_taken(tally.entry.path, &counter, tally.run, upto, total);
        }
    }

    fn note_taken(&mut self, path: &[u8], counter: &Counter<'a>, run: Run, upto: u64, total: i64) {
        counter.taken.iter().filter(|taken| taken.run == run).for_each(|taken| self.discard(&taken.entry));
        self.add_numbers(path, Kind::Taken, [run.actor.0, run.origin, upto, zigzag(total)]);
    }

    /// Removes the notes and receipts of all counters that have served their purpose.
    pub(super) fn tidy_counters(&mut self) {
        let (author, mut orphans) = (self.author, Vec::new());
        let paths = self.held.chunk_by(|one, other| one.path == other.path);
        for here in paths.filter(|here| here[here.len() - 1].kind > Kind::Tally) {
            let counter = Counter::of(here);
            self.forget_receipts(&counter);
            let is_spent = |entry: &&Entry<'_>| match entry.kind {
                // The tally can come back as long as the note of its removal is there.
                Kind::Void => {
                    let void = Increment::of_void(**entry);
                    !counter.has(&void) && !(1..void.counter).contains(&counter.taken_of(void.run).0)
                }
                Kind::Carry => {
                    let run = Carry::of(**entry).run;
                    !counter.has_run(run) || counter.carry_of(run).is_some_and(|best| best.entry != **entry)
                }
                _ => false,
            };
            here.iter().filter(is_spent).for_each(|entry| self.discard(entry));
            for taken in &counter.taken {
                if counter.is_needless(taken, author) {
                    self.discard(&taken.entry);
                } else if counter.tallies.is_empty() {
                    orphans.push(taken.entry);
                }
            }
        }
        orphans.sort_unstable_by_key(Entry::rank);
        orphans.iter().rev().skip(TAKEN_MAX).for_each(|entry| self.discard(entry));
    }
}
