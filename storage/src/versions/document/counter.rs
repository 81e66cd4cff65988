//! Counters (D2). The number at a path is its plain value, if it has one, plus what is left of its tallies.
//!
//! - A **tally** is the sum of a run of increments by one storage instance. Each increment replaces the tally of its own
//!   instance, never that of another.
//! - A write that removes a tally notes how much it has **taken**. The instance may have counted on meanwhile, and then only
//!   the rest counts.
//! - An increment with an `Idempotency-Key` leaves a **receipt**. If two instances have carried out the same request, one of
//!   the receipts is void, and its amount does not count.
//! - An increment takes over the tallies of runs that have ended, with a receipt, because other instances may do the same.

use rondo_simulation::{mutant, reached};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::DocumentError;
use super::draft::{Author, Draft};
use super::entries::{self, Entry, Kind};
use crate::versions::wire::{from_zigzag, zigzag};
use crate::versions::{ActorId, CausalContext, Metadata, Object};

/// A receipt stays for this time in µs, and until every owner has seen it.
const RECEIPT_US: u64 = 300_000_000;
/// The most receipts of one instance at one path. Beyond it, the oldest go early.
const RECEIPTS_MAX: usize = 256;
/// The same while they are recent, or while an owner misses writes, so that it may have carried out the same requests.
const RECEIPTS_NEEDED_MAX: usize = 4_096;
/// A client repeats a request within this time in µs, after two attempts that got no answer.
const RECENT_US: u64 = 15_000_000;
/// The most notes of removed tallies in a document.
const TAKEN_MAX: usize = 1_024;

impl Object {
    /// Whether the receipt of an increment that came after `seen` may be gone, or may go before the next write is done.
    pub fn may_forget_increments_after(&self, seen: &CausalContext) -> bool {
        let is_later = |entry: &Entry<'_>| entry.kind == Kind::Receipt && !seen.contains(entry.dot);
        self.entries().into_iter().filter(is_later).count() >= RECEIPTS_MAX / 2
    }
}

/// The increments of an instance from the one with the counter `origin` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Run {
    actor: ActorId,
    origin: u64,
}

impl Run {
    /// The id of the receipt for taking it over. No client's request has it.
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

#[derive(Clone, Copy, Debug)]
struct Receipt<'a> {
    entry: Entry<'a>,
    id: u64,
    amount: i64,
    /// The run in whose tally the amount still is.
    counted_in: Option<Run>,
    /// Whether the request counts elsewhere, or was removed.
    is_void: bool,
    /// Whether a receipt with this id is void. All of them stay until the amount of that one is taken.
    is_disputed: bool,
}

/// The entries of one path.
pub(super) struct Counter<'a> {
    tallies: Vec<Tally<'a>>,
    taken: Vec<Taken<'a>>,
    receipts: Vec<Receipt<'a>>,
}

impl<'a> Counter<'a> {
    pub(super) fn of(here: &[Entry<'a>]) -> Self {
        let all = |kind| here.iter().copied().filter(move |entry| entry.kind == kind);
        let (tallies, taken) = (all(Kind::Tally).map(Tally::of).collect(), all(Kind::Taken).map(Taken::of).collect());
        let mut counter = Self { tallies, taken, receipts: Vec::new() };
        let mut receipts: Vec<_> = all(Kind::Receipt).map(|entry| counter.receipt(entry)).collect();
        receipts.sort_unstable_by_key(|receipt| (receipt.id, receipt.counted_in.is_some(), receipt.entry.rank()));
        let removed: Vec<u64> = counter.taken.iter().map(|taken| taken.run.id()).collect();
        for same in receipts.chunk_by_mut(|one, other| one.id == other.id) {
            let valid = usize::from(!removed.contains(&same[0].id));
            same[valid..].iter_mut().for_each(|receipt| receipt.is_void = receipt.counted_in.is_some());
            let is_disputed = same.iter().any(|receipt| receipt.is_void);
            same.iter_mut().for_each(|receipt| receipt.is_disputed = is_disputed);
        }
        counter.receipts = receipts;
        counter
    }

    fn receipt(&self, entry: Entry<'a>) -> Receipt<'a> {
        let ([id, amount], counter) = (entry.numbers(), entry.dot.counter);
        let has_it = |tally: &&Tally<'_>| {
            tally.run.actor == entry.dot.actor
                && (tally.run.origin..=tally.entry.dot.counter).contains(&counter)
                && counter > self.taken_of(tally.run).0
        };
        let counted_in = self.tallies.iter().find(has_it).map(|tally| tally.run);
        Receipt { entry, id, amount: from_zigzag(amount), counted_in, is_void: false, is_disputed: false }
    }

    /// Up to which counter a run was taken, and its total there.
    fn taken_of(&self, run: Run) -> (u64, i64) {
        let last =
            self.taken.iter().filter(|taken| taken.run == run).max_by_key(|taken| (taken.upto, taken.entry.rank()));
        last.map_or((0, 0), |taken| (taken.upto, taken.total))
    }

    fn void_in(&self, run: Run) -> impl Iterator<Item = &Receipt<'a>> {
        self.receipts.iter().filter(move |receipt| receipt.is_void && receipt.counted_in == Some(run))
    }

    fn left_of(&self, tally: &Tally<'_>) -> i128 {
        let void: i128 = self.void_in(tally.run).map(|receipt| i128::from(receipt.amount)).sum();
        i128::from(tally.total) - i128::from(self.taken_of(tally.run).1) - void
    }

    /// What is left of the tallies that count.
    pub(super) fn sum(&self, counts: impl Fn(&Entry<'_>) -> bool) -> i128 {
        self.tallies.iter().filter(|tally| counts(&tally.entry)).map(|tally| self.left_of(tally)).sum()
    }

    /// Whether every owner has seen the last increment of the run.
    fn has_ended(&self, tally: &Tally<'_>, author: &Author<'_>) -> bool {
        let is_followed = |next: &Tally<'_>| next.run.follows(tally.run) && author.is_stable(&next.entry);
        author.is_stable(&tally.entry)
            && (author.gone.contains(&tally.run.actor) || self.tallies.iter().any(is_followed))
    }

    /// Whether no tally can arrive any more that needs the note.
    fn is_needless(&self, taken: &Taken<'_>, author: &Author<'_>) -> bool {
        let mut runs = self.tallies.iter().map(|tally| tally.run).chain(self.taken.iter().map(|other| other.run));
        (author.is_stable(&taken.entry) || runs.any(|run| run.follows(taken.run)))
            && !self.tallies.iter().any(|tally| tally.run == taken.run)
            && !self.receipts.iter().any(|receipt| receipt.is_void && receipt.id == taken.run.id())
    }
}

impl Author<'_> {
    /// Whether this is the last tally of its run, and only this instance can go on with it.
    fn continues(&self, tally: &Tally<'_>) -> bool {
        let is_own = tally.run.actor == self.dot.actor || mutant("continues the tallies of others");
        is_own && tally.entry.dot.counter > self.knows_after
    }

    fn may_forget(&self, receipt: &Receipt<'_>) -> bool {
        let is_old = receipt.entry.dot.counter.saturating_add(RECEIPT_US) < self.now_us;
        is_old && self.is_stable(&receipt.entry) || mutant("forgets receipts at once")
    }
}

impl<'a> Draft<'a> {
    fn counter_at(&self, path: &[u8]) -> Counter<'a> {
        Counter::of(&self.held[entries::at(self.held, path)])
    }

    /// Whether the increment with this id was carried out before.
    pub(super) fn has_receipt(&self, id: u64) -> Result<bool, DocumentError> {
        let ids = self.held.iter().filter(|entry| entry.kind == Kind::Receipt).map(|entry| entry.numbers::<1>()[0]);
        match ids.filter(|other| Metadata::is_same_request(id, *other)).min_by_key(|other| *other != id) {
            Some(other) if other != id => Err(DocumentError::KeyReused),
            found => Ok(found.is_some()),
        }
    }

    /// Adds to the tally of the author's instance. `id` is that of a request with an `Idempotency-Key`.
    pub(super) fn increment(&mut self, path: &[u8], amount: i64, id: Option<u64>) -> Result<(), DocumentError> {
        let (counter, author) = (self.counter_at(path), self.author);
        let kept: Vec<_> = counter.tallies.iter().filter(|tally| self.keeps(&tally.entry)).collect();
        let own = kept.iter().find(|tally| author.continues(tally));
        let mut total = i128::from(amount) + own.map_or(0, |tally| i128::from(tally.total));
        let ended = kept.iter().filter(|tally| !author.continues(tally) && counter.has_ended(tally, author));
        for tally in ended {
            reached("tallies taken over");
            let left = i64::try_from(counter.left_of(tally)).map_err(|_| DocumentError::NotANumber)?;
            total += i128::from(left);
            self.discard(&tally.entry);
            self.discard_taken(&counter, tally.run);
            counter.void_in(tally.run).for_each(|receipt| self.discard(&receipt.entry));
            self.add_numbers(path, Kind::Receipt, [tally.run.id(), zigzag(left)]);
        }
        let total = i64::try_from(total).map_err(|_| DocumentError::NotANumber)?;
        let age = own.map_or(0, |tally| author.dot.counter.saturating_sub(tally.run.origin));
        self.add_numbers(path, Kind::Tally, [age, zigzag(total)]);
        id.into_iter().for_each(|id| self.add_numbers(path, Kind::Receipt, [id, zigzag(amount)]));
        own.into_iter().for_each(|tally| self.discard(&tally.entry));
        self.shed_receipts(path, &counter, own.map(|tally| tally.run));
        Ok(())
    }

    /// Removes the author's void receipts once they are old, and its oldest ones if it has too many. The amounts of void ones
    /// count as taken from then on.
    fn shed_receipts(&mut self, path: &[u8], counter: &Counter<'a>, run: Option<Run>) {
        let author = self.author;
        let mut own: Vec<_> = counter.receipts.iter().filter(|it| it.entry.dot.actor == author.dot.actor).collect();
        // One more than an increment adds: after a partition, the receipts of both sides must have time to meet.
        let count = own.len() + 1;
        let beyond = |most: usize| count.saturating_sub(most).min(2);
        let excess = |it: &Receipt<'_>| {
            let is_recent = it.entry.dot.counter.saturating_add(RECENT_US) >= author.now_us;
            beyond(if author.is_apart || is_recent { RECEIPTS_NEEDED_MAX } else { RECEIPTS_MAX })
        };
        own.retain(|it| !it.is_disputed || it.is_void && it.counted_in == run);
        own.sort_unstable_by_key(|receipt| receipt.entry.dot);
        let is_due = |(place, it): &(usize, &Receipt<'_>)| *place < excess(it) || it.is_void && author.may_forget(it);
        let mut void = 0_i64;
        for (_, receipt) in own.into_iter().enumerate().filter(is_due) {
            void = void.wrapping_add(if receipt.is_void { receipt.amount } else { 0 });
            self.discard(&receipt.entry);
        }
        if let Some(run) = run.filter(|_| void != 0) {
            let (upto, total) = counter.taken_of(run);
            self.note_taken(path, counter, run, upto, total.wrapping_add(void));
        }
    }

    /// Notes that the write removes a tally's increments up to this counter, at which it had this total.
    pub(super) fn take(&mut self, tally: &Tally<'_>, upto: u64, total: i64) {
        let counter = self.counter_at(tally.entry.path);
        let ends_run = self.author.continues(tally) && !self.keeps(&tally.entry);
        if !ends_run && upto > counter.taken_of(tally.run).0 && !mutant("notes nothing taken") {
            self.note_taken(tally.entry.path, &counter, tally.run, upto, total);
        }
    }

    fn note_taken(&mut self, path: &[u8], counter: &Counter<'a>, run: Run, upto: u64, total: i64) {
        self.discard_taken(counter, run);
        self.add_numbers(path, Kind::Taken, [run.actor.0, run.origin, upto, zigzag(total)]);
    }

    fn discard_taken(&mut self, counter: &Counter<'a>, run: Run) {
        counter.taken.iter().filter(|taken| taken.run == run).for_each(|taken| self.discard(&taken.entry));
    }

    /// Removes the notes and receipts of all counters that have served their purpose.
    pub(super) fn tidy_counters(&mut self) {
        let (author, mut orphans) = (self.author, Vec::new());
        let paths = self.held.chunk_by(|one, other| one.path == other.path);
        for counter in paths.filter(|here| here[here.len() - 1].kind > Kind::Tally).map(Counter::of) {
            let forgotten =
                counter.receipts.iter().filter(|receipt| !receipt.is_disputed && author.may_forget(receipt));
            forgotten.for_each(|receipt| self.discard(&receipt.entry));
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
