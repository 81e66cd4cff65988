//! Folds the tallies of runs that have ended, so that crashes do not grow a counter for ever.
//!
//! Only tallies that all replicas hold in their final state are folded. The oldest one stays, and a **carry** adds the others to it.
//! So a concurrent write that removes the counter also ends the carry. Replicas that fold at the same time go by agreements of which
//! one includes the other, so the carry with the most runs has all that the others have.

use rondo_simulation::reached;

use super::{Counter, Run, Tally};
use crate::document::draft::Draft;
use crate::document::entries::{Entry, Kind};
use crate::wire::{from_zigzag, zigzag};
use crate::{ActorId, Dot};

/// How many tallies of ended runs a counter keeps. A context from before a fold cannot set the counter, so folds are rare.
const ENDED_MAX: usize = 6;

#[derive(Clone, Copy, Debug)]
pub(super) struct Carry<'a> {
    pub(super) entry: Entry<'a>,
    /// The run to which it adds.
    pub(super) run: Run,
    /// How many runs it stands for, and their last counter.
    runs: u64,
    upto: u64,
    pub(super) total: i64,
}

impl<'a> Carry<'a> {
    pub(super) fn of(entry: Entry<'a>) -> Self {
        let [actor, origin, runs, upto, total] = entry.numbers();
        Self { entry, run: Run { actor: ActorId(actor), origin }, runs, upto, total: from_zigzag(total) }
    }
}

impl<'a> Counter<'a> {
    pub(super) fn carry_of(&self, run: Run) -> Option<&Carry<'a>> {
        self.carries.iter().filter(|carry| carry.run == run).max_by_key(|carry| (carry.runs, carry.entry.rank()))
    }

    /// Whether the increment with this counter may have been folded.
    pub(super) fn may_carry(&self, counter: u64) -> bool {
        self.carries.iter().any(|carry| (carry.run.origin..=carry.upto).contains(&counter) && self.has_run(carry.run))
    }
}

impl<'a> Draft<'a> {
    /// The tallies of the runs that all replicas know to have ended, the oldest first, if there are too many.
    pub(super) fn due_for_fold(&self, counter: &Counter<'a>) -> Vec<Tally<'a>> {
        let has_ended = |tally: &Tally<'_>| {
            let mut later = counter.tallies.iter().map(|next| next.run).filter(|next| next.follows(tally.run));
            let is_followed =
                later.any(|next| self.author.stable.contains(Dot { actor: next.actor, counter: next.origin }));
            self.author.is_stable(&tally.entry) && (is_followed || self.author.gone.contains(&tally.run.actor))
        };
        let mut ended: Vec<_> =
            counter.tallies.iter().copied().filter(|it| self.life.has(&it.entry) && has_ended(it)).collect();
        ended.sort_unstable_by_key(|tally| (tally.run.origin, tally.run.actor));
        if ended.len() > ENDED_MAX { ended } else { Vec::new() }
    }

    pub(super) fn fold(&mut self, counter: &Counter<'a>) {
        let ended = self.due_for_fold(counter);
        let Some((oldest, others)) = ended.split_first() else { return };
        let carries = || ended.iter().filter_map(|tally| counter.carry_of(tally.run));
        let carried = counter.carry_of(oldest.run).map_or(0, |carry| i128::from(carry.total));
        let total = i64::try_from(others.iter().fold(carried, |total, tally| total + counter.left_of(tally)));
        let is_agreed = counter.taken.iter().all(|taken| self.author.is_stable(&taken.entry));
        let Some(total) = total.ok().filter(|_| is_agreed) else { return };
        reached("folded tallies");
        let runs = carries().fold(others.len() as u64, |runs, carry| runs.saturating_add(carry.runs));
        let upto = others.iter().map(|tally| tally.entry.dot.counter).chain(carries().map(|carry| carry.upto)).max();
        others
            .iter()
            .map(|tally| tally.entry)
            .chain(carries().map(|carry| carry.entry))
            .for_each(|it| self.discard(&it));
        let Run { actor, origin } = oldest.run;
        self.add_numbers(oldest.entry.path, Kind::Carry, [actor.0, origin, runs, upto.unwrap_or(0), zigzag(total)]);
    }
}
