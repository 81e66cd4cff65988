//! Merges the old per-instance sums of a counter into one, so that the counter does not grow for ever.
//!
//! A counter is a number in a document. Each storage instance adds its increments to a sum of its own, a *tally*. The
//! increments in one tally are a *run*, whose id (`RunId`) stays the same while the tally grows. A node that crashes
//! takes a new instance, so every crash can leave a tally behind that never changes again. Once there are too many, the
//! next increment *folds* them: it keeps the oldest, and replaces the others with one entry, the *carry*. With four
//! tallies, for brevity:
//!
//! ```text
//! before:  A = 5,  B = 2,  C = 3,  D = 1 (still in use)     counter = 11
//! after:   A = 5 with a carry of 5,  D = 1                  counter = 11
//! ```
//!
//! The carry counts only as a part of A. So if a concurrent write resets the counter, and thereby removes A, the carry
//! stops counting too.
//!
//! Only tallies that all replicas hold in their final state are folded. A replica knows that from its *stable* context:
//! the writes that it knows every replica to have seen.
//!
//! Two replicas may fold at the same time. Say n1 folds B, and n2 folds B and C, so that A has two carries after their
//! merge. Adding both would count B twice. But a partition's stable context only grows, and a replica can only lag
//! behind. So the carry with the most runs, here that of n2, includes all of the other. Only that one counts.
//!
//! A `Counter` is the decoded entries of one counter, and a `Draft` is the document while a write changes it. A *dot
//! counter* is something else: the number in a write's dot, which tells when the write was made.

use rondo_simulation::reached;

use super::{Counter, RunId, Tally};
use crate::document::draft::Draft;
use crate::document::entries::{Entry, Kind};
use crate::wire::{from_zigzag, zigzag};
use crate::{ActorId, Dot};

/// How many final tallies a counter keeps before it folds them. Folds should be rare: folded tallies can only be
/// removed together, so a client that has seen only some of them cannot reset the counter.
const ENDED_MAX: usize = 6;

/// A decoded entry of [`Kind::Carry`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Carry<'a> {
    pub(super) entry: Entry<'a>,
    /// The run of the oldest tally, to which the carry adds. A run is named by its instance (`actor`) and the dot
    /// counter of its first increment (`origin`).
    pub(super) run: RunId,
    /// How many runs were folded into it.
    runs: u64,
    /// The dot counter of the latest increment in those runs. All folded increments lie between `run.origin` and this.
    upto: u64,
    /// The sum that the carry adds to the oldest tally.
    pub(super) total: i64,
}

impl<'a> Carry<'a> {
    pub(super) fn of(entry: Entry<'a>) -> Self {
        let [actor, origin, runs, upto, total] = entry.numbers();
        Self { entry, run: RunId { actor: ActorId(actor), origin }, runs, upto, total: from_zigzag(total) }
    }
}

impl<'a> Counter<'a> {
    /// The carry that counts for a run. Concurrent folds can leave several, and the one with the most folded runs
    /// includes the others. `rank` only breaks a tie.
    pub(super) fn carry_of(&self, run: RunId) -> Option<&Carry<'a>> {
        self.carries.iter().filter(|carry| carry.run == run).max_by_key(|carry| (carry.runs, carry.entry.rank()))
    }

    /// Whether the increment with this dot counter may have been folded into a carry that still counts. A carry counts
    /// as long as the tally to which it adds is still there (`has_run`).
    ///
    /// The caller has not found the increment in any tally, and needs to know whether a reset has removed it or it was
    /// only folded. A carry records only a range of dot counters, say 10 to 50. So the result is true for 30, even if
    /// that increment was never folded.
    pub(super) fn may_carry(&self, counter: u64) -> bool {
        self.carries.iter().any(|carry| (carry.run.origin..=carry.upto).contains(&counter) && self.has_run(carry.run))
    }
}

impl<'a> Draft<'a> {
    /// The tallies whose runs have ended, the oldest first. Empty unless there are enough of them for a fold.
    pub(super) fn due_for_fold(&self, counter: &Counter<'a>) -> Vec<Tally<'a>> {
        // If the document has expired and was created again, it can still store tallies from before. They do not count,
        // and `life.has` is false for them.
        let is_foldable = |tally: &Tally<'_>| self.life.has(&tally.entry) && self.is_final(tally, counter);
        let mut ended: Vec<_> = counter.tallies.iter().copied().filter(is_foldable).collect();
        if ended.len() <= ENDED_MAX {
            return Vec::new();
        }

        ended.sort_unstable_by_key(|tally| (tally.run.origin, tally.run.actor));
        ended
    }

    /// Whether all replicas have this tally, and know that its instance will not add to it again.
    fn is_final(&self, tally: &Tally<'_>, counter: &Counter<'_>) -> bool {
        if !self.author.is_stable(&tally.entry) {
            return false;
        }
        // `author` describes what the writing node knows. `gone` lists the instances that will never write again.
        if self.author.gone.contains(&tally.run.actor) {
            return true;
        }

        // An instance that still writes can have several runs in a counter, but adds only to its latest. So the tally
        // is also final if all replicas have seen the first increment of a later run of the same instance (`follows`).
        let mut later_runs = counter.tallies.iter().map(|other| other.run).filter(|run| run.follows(tally.run));
        later_runs.any(|run| self.author.stable.contains(Dot { actor: run.actor, counter: run.origin }))
    }

    /// Folds the tallies that are due into a carry on the oldest of them.
    pub(super) fn fold(&mut self, counter: &Counter<'a>) {
        let ended = self.due_for_fold(counter);
        let Some((oldest, others)) = ended.split_first() else { return };

        // A tally does not always count in full. If a client resets the counter when it has seen 3 of a tally's 5, an
        // entry in `taken` records the 3, and the tally contributes 2. The carry sums such contributions. So all
        // replicas must have seen the `taken` entries, or they would compute different carries.
        let is_agreed = counter.taken.iter().all(|taken| self.author.is_stable(&taken.entry));
        if !is_agreed {
            return;
        }

        // The new carry is the oldest tally's carry so far, plus what the others contribute. `contribution_of` includes
        // any carry that such a tally has from an earlier fold, and leaves out resets and duplicate increments.
        let already_carried = counter.carry_of(oldest.run).map_or(0, |carry| i128::from(carry.total));
        let left_of_others: i128 = others.iter().map(|tally| counter.contribution_of(tally)).sum();
        // A sum that does not fit into one entry stays unfolded.
        let Ok(total) = i64::try_from(already_carried + left_of_others) else { return };
        reached("folded tallies");

        // The new carry replaces the other tallies, and the carries of earlier folds.
        let mut runs = others.len() as u64;
        let mut upto = 0;
        for tally in others {
            upto = tally.entry.dot.counter.max(upto);
            self.discard(&tally.entry);
        }
        for carry in ended.iter().filter_map(|tally| counter.carry_of(tally.run)) {
            runs = runs.saturating_add(carry.runs);
            upto = carry.upto.max(upto);
            self.discard(&carry.entry);
        }

        // `Carry::of` decodes these five numbers. `zigzag` encodes a signed number as an unsigned one.
        let RunId { actor, origin } = oldest.run;
        self.add_numbers(oldest.entry.path, Kind::Carry, [actor.0, origin, runs, upto, zigzag(total)]);
    }
}
