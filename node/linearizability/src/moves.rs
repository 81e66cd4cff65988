//! Decides which operations the search for a linearizable order tries next.
//!
//! A history is linearizable if each operation can take effect (*happen*) at one moment between its begin and its end,
//! so that all responses are right. The search follows the history in time, and lets operations happen as late as
//! possible:
//!
//! ```text
//! moment     1   2   3   4   5   6
//! write a    |-------------------|
//! write b        |-----------|
//! read b             |---|
//! ```
//!
//! At 4, `read b` ends and has not happened. It is the *ending step*: it must happen now, but others may have to come
//! first. So the search calls [`successors`] with its *configuration*, which is the key's state and the operations that
//! have happened. Each *move* lets one write happen, and gives a new configuration. After `write b`, the read can
//! happen too, and the search goes on. After any move that is not enough, it calls `successors` again.
//!
//! # Terms
//!
//! - A *step* is an operation, reduced to a *guard* (the states of the key in which its response is right) and an
//!   *effect*. `write a` has no guard (`Guard::Anything`). `read a` has the guard `Is(a)`, and no effect
//!   (`Effect::Keep`). `step.apply(state)` returns the next state, or `None` if the guard rejects `state`.
//! - A *witness* of a state is a step without an effect that accepts the state, like that read.
//! - A step is *open* from its begin to its end. A *later* step has not begun yet. `Lookahead` answers questions about
//!   later steps, from tables that were computed before the search.
//! - A *certain* step must happen. An *optional* one, such as a write with an unknown outcome, need not. An *endless*
//!   step is an optional one that got no response, and so stays open.
//!
//! # Rules
//!
//! Trying every move would take exponential time. These rules skip the moves that cannot lead to anything new. (M5 is
//! about visited configurations, and does not concern this file.)
//!
//! - M1: A witness happens as soon as the key has its state, because it changes nothing for the others
//!   (`add_witnesses`).
//! - M2: Of two steps that lead from here to the same state, only the one that ends first is tried, if the other can
//!   take its place later (`comes_first`).
//! - M3: A write whose value no later step depends on gets no move of its own, unless the ending step needs it. It is
//!   hidden behind another write, as `write a` can be behind `write b` (`done_with_riders`).
//! - M4: An optional step is tried only if some step's guard accepts its result. Otherwise it makes no difference
//!   (`is_result_accepted`).
//! - M6: A move is dropped if it leaves a state that a certain step still requires, and to which no step leads back
//!   (`is_dead_end`).

use std::collections::BTreeMap;

use crate::configuration::{Configuration, EndlessKind};
use crate::lookahead::Lookahead;
use crate::slots::Slots;
use crate::step::{Effect, Guard, Moment, State, Step};

/// The steps that have begun and not ended, whether or not they have happened.
pub(crate) struct OpenSteps {
    /// The index of the step in each *slot*, a small number that identifies a step while it is open. Endless steps have
    /// no slot.
    pub(crate) by_slot: Vec<Option<usize>>,

    /// The number of endless steps of each kind. Steps of one kind have the same guard and effect.
    pub(crate) endless: BTreeMap<EndlessKind, u32>,
}

/// The point in the history at which the search makes a choice.
pub(crate) struct Position<'a> {
    pub(crate) steps: &'a [Step],
    pub(crate) lookahead: &'a Lookahead,
    pub(crate) open: &'a OpenSteps,

    /// The end of the ending step.
    pub(crate) moment: Moment,

    /// The index of the ending step.
    pub(crate) ending_step: usize,
}

/// An open step that has an end, and has not happened.
#[derive(Clone, Copy)]
struct WaitingStep<'a> {
    slot: usize,

    /// The index of the step in [`Position::steps`].
    index: usize,

    step: &'a Step,

    /// Whether it is a *finished write* (M3): a certain write without a guard, on whose value no later step can depend.
    /// It is still open: "finished" only means that all steps that could see its value have begun. Such a write can
    /// *ride along* with another write, which means to happen directly before it, in the same move.
    is_finished_write: bool,
}

/// Returns the configuration after each move that could lead to the ending step.
///
/// A configuration has the key's `state`, the slots of the open steps that have happened (`done`), and the number of
/// endless steps of each kind that have happened (`used_endless`).
pub(crate) fn successors(position: &Position<'_>, from: &Configuration) -> Vec<Configuration> {
    let moves = Moves::new(position, from);
    let mut successors = Vec::new();

    // The moves of steps that got no response. Such a step is never a finished write, hence the `None` for `apply`.
    for (kind, step) in moves.unused_endless_steps() {
        // M4: an optional step happens only if another step can use its state.
        if moves.is_result_accepted(step)
            && let Some(mut next) = moves.apply(step, None)
        {
            next.used_endless.add(kind);
            if !moves.is_dead_end(&next, from.state) {
                successors.push(next);
            }
        }
    }

    // The main case: the moves of the other open steps.
    for waiting in &moves.waiting {
        if !moves.is_worth_trying(waiting) {
            continue;
        }

        // In a move, the finished writes happen directly before the move's own step (M3). If that step is a finished
        // write itself, it must be left out of them.
        let not_riding = waiting.is_finished_write.then_some(waiting.index);
        if let Some(mut next) = moves.apply(waiting.step, not_riding) {
            next.done.insert(waiting.slot);
            if !moves.is_dead_end(&next, from.state) {
                successors.push(next);
            }
        }
    }

    successors.extend(moves.skip_ending_step());
    successors
}

/// What the moves from one configuration have in common.
struct Moves<'a> {
    position: &'a Position<'a>,
    from: &'a Configuration,
    /// The open steps that have not happened in `from`, without the endless ones.
    waiting: Vec<WaitingStep<'a>>,

    /// The slots of the steps that are done once all finished writes have ridden along. Most moves need this same set.
    done_with_all_riders: Slots,
}

impl<'a> Moves<'a> {
    fn new(position: &'a Position<'a>, from: &'a Configuration) -> Self {
        let mut waiting = Vec::new();
        for (slot, index) in position.open.by_slot.iter().enumerate() {
            if let Some(index) = *index
                && !from.done.contains(slot)
            {
                let is_finished_write = position.lookahead.is_finished_write(index, position.moment);
                waiting.push(WaitingStep { slot, index, step: &position.steps[index], is_finished_write });
            }
        }

        let mut moves = Self { position, from, waiting, done_with_all_riders: Slots::default() };
        moves.done_with_all_riders = moves.done_with_riders(None);
        moves
    }

    /// Returns the steps that are done once the finished writes, except `not_riding`, have ridden along (M3).
    ///
    /// A finished write *rides along* with a write that has no guard: it happens directly before that write, which
    /// hides its value. Say `write a`, `read a` and `write b` are open, and no later step reads a. The single move
    /// `write b` then stands for the order `write a`, `read a`, `write b`. All three are done, and the state is b.
    ///
    /// A rider can be more than one step. If only `write a` writes a, and only `compare-and-set a to c` replaces a, the
    /// second must directly follow the first in every order. Such steps form a *chain*, which rides as a whole, with
    /// the witnesses of a and of c. Usually a chain is just the write.
    fn done_with_riders(&self, not_riding: Option<usize>) -> Slots {
        let mut done = self.from.done.clone();

        for write in &self.waiting {
            if !write.is_finished_write || Some(write.index) == not_riding {
                continue;
            }

            for rider in self.position.lookahead.chain(write.index) {
                if let Some(waiting) = self.waiting_step(rider) {
                    done.insert(waiting.slot);
                }
                if let Some(state) = self.position.steps[rider].written_state() {
                    self.add_witnesses(&mut done, state);
                }
            }
        }

        done
    }

    /// Lets the waiting witnesses of a state happen (M1).
    fn add_witnesses(&self, done: &mut Slots, state: State) {
        for waiting in &self.waiting {
            if waiting.step.is_witness_of(state) {
                done.insert(waiting.slot);
            }
        }
    }

    /// Returns the configuration after a step, its riders (M3) and its witnesses (M1). Returns `None` if the step's
    /// guard rejects the present state, or if another step comes first (M2).
    ///
    /// `not_riding` is the step's own index if it is a finished write. The caller still has to record that the step
    /// itself has happened.
    fn apply(&self, step: &Step, not_riding: Option<usize>) -> Option<Configuration> {
        let state = step.apply(self.from.state)?;
        if self.waiting.iter().any(|other| self.comes_first(other, step)) {
            return None;
        }

        // Riders change the state directly before the step. So only a step without a guard can take them.
        let mut done = match (step.guard, not_riding) {
            (Guard::Anything, None) => self.done_with_all_riders.clone(),
            (Guard::Anything, Some(_)) => self.done_with_riders(not_riding),
            _ => self.from.done.clone(),
        };
        self.add_witnesses(&mut done, state);

        Some(Configuration { state, done, used_endless: self.from.used_endless.clone() })
    }

    /// Returns true if `other` should happen now instead of `step`, which can take its place later (M2).
    ///
    /// Say two steps `write a` are open, and end at the moments 5 and 9. Any order that has the second now and the
    /// first later also works with the two swapped. So only the first is tried now.
    fn comes_first(&self, other: &WaitingStep<'_>, step: &Step) -> bool {
        // A finished write falls under M3 instead.
        if other.is_finished_write {
            return false;
        }

        // Only a step that ends earlier comes first. If `other` ends later, it has more time to wait than `step`.
        if other.step.end >= step.end {
            return false;
        }

        // The two would swap places, but an optional `other` may never happen, which would leave no place for `step`.
        if step.is_certain && !other.step.is_certain {
            return false;
        }

        // Equal steps are interchangeable, like the two `write a` above.
        if other.step.guard == step.guard && other.step.effect == step.effect {
            return true;
        }

        // If `other` accepts only the current state, the key must have that state wherever `other` would happen later.
        // So `step` can happen there instead, provided that both lead to the same state. For example, in the state a,
        // `compare-and-set a to b` comes before a `write b` that ends later.
        let state = self.from.state;
        other.step.guard == Guard::Is(state) && other.step.apply(state) == step.apply(state)
    }

    /// Returns true if a waiting step may make a move of its own.
    fn is_worth_trying(&self, waiting: &WaitingStep<'_>) -> bool {
        let Position { lookahead, moment, ending_step, .. } = *self.position;

        // M1: a step without an effect happens together with the move that makes it possible.
        if waiting.step.effect == Effect::Keep {
            return false;
        }

        // M4: an optional step is tried if an open step can use its state. If only a later step can (`is_seen_later`),
        // it is put off until its own end, which is its last chance to happen.
        if !waiting.step.is_certain {
            let is_last_chance = waiting.index == ending_step;
            if is_last_chance && lookahead.is_seen_later(waiting.index, moment) {
                return true;
            }
            return self.is_result_accepted(waiting.step);
        }

        // M3: a finished write waits to ride along. It makes a move of its own only if the ending step is in its chain
        // (the write and the steps that must directly follow it), or is a witness of a state of that chain.
        if waiting.is_finished_write {
            return lookahead.chain(waiting.index).any(|index| self.completes_ending_step(index));
        }

        true
    }

    /// Returns true if the step with this index is the ending step, or if the ending step is a witness of its state.
    fn completes_ending_step(&self, index: usize) -> bool {
        let Position { steps, ending_step, .. } = *self.position;
        if index == ending_step {
            return true;
        }

        steps[index].written_state().is_some_and(|state| steps[ending_step].is_witness_of(state))
    }

    /// Returns true if the state after this step is accepted by the guard of an open step that has not happened. A step
    /// without a guard does not count, because it does not need that state.
    fn is_result_accepted(&self, step: &Step) -> bool {
        let Some(state) = step.apply(self.from.state) else { return false };

        let waiting = self.waiting.iter().map(|waiting| waiting.step);
        let endless = self.unused_endless_steps().map(|(_, step)| step);
        waiting.chain(endless).any(|other| other.guard != Guard::Anything && other.guard.accepts(state))
    }

    /// If the ending step is optional, returns the configuration in which it never happens. It counts as done there, so
    /// that the search passes its end.
    fn skip_ending_step(&self) -> Option<Configuration> {
        let ending = self.waiting_step(self.position.ending_step)?;
        if ending.step.is_certain {
            return None;
        }

        let mut next = self.from.clone();
        next.done.insert(ending.slot);

        // M6: a certain step may require the state that only the skipped step could have written.
        if let Some(state) = ending.step.written_state()
            && self.is_dead_end(&next, state)
        {
            return None;
        }

        Some(next)
    }

    /// Returns true if a certain step requires a state that cannot come back after `next` (M6). `abandoned` is the
    /// state that the move leaves, or that a skipped step would have written.
    ///
    /// For example, the key has a, a later read has returned a, and no remaining step writes a. Then `write b` is a
    /// dead end.
    fn is_dead_end(&self, next: &Configuration, abandoned: State) -> bool {
        let Position { lookahead, moment, .. } = *self.position;

        // A special case for counters: if every remaining effect raises the number, no lower number can come back.
        if lookahead.only_rises(moment) {
            return self.has_passed_required_number(next);
        }

        if next.state == abandoned {
            return false;
        }

        self.is_required(abandoned, next) && !self.can_come_back(abandoned, next)
    }

    /// Returns true if a certain step that has not happened in `next` requires a lower number than `next` has.
    fn has_passed_required_number(&self, next: &Configuration) -> bool {
        let Some(number) = next.state.number() else { return false };

        let certain = self.still_waiting(next).filter(|step| step.is_certain);
        let required_now = certain.filter_map(|step| step.guard.required_number());
        let required_later = self.position.lookahead.lowest_required_later(self.position.moment);
        required_now.chain(required_later).any(|required| required < number)
    }

    /// Returns true if a certain step that has not happened in `next` accepts only this state.
    fn is_required(&self, state: State, next: &Configuration) -> bool {
        if self.position.lookahead.is_required_later(state, self.position.moment) {
            return true;
        }

        self.still_waiting(next).any(|step| step.is_certain && step.guard == Guard::Is(state))
    }

    /// Returns true if a step that can still happen after `next` could lead to this state.
    fn can_come_back(&self, state: State, next: &Configuration) -> bool {
        if self.position.lookahead.is_written_later(state, self.position.moment) {
            return true;
        }

        let endless = self.unused_endless_steps().map(|(_, step)| step);
        self.still_waiting(next).chain(endless).any(|step| can_lead_to(step, state))
    }

    /// Returns the step with this index, if it is waiting.
    fn waiting_step(&self, index: usize) -> Option<&WaitingStep<'a>> {
        self.waiting.iter().find(|waiting| waiting.index == index)
    }

    /// Returns the waiting steps that have not happened in `next` either.
    fn still_waiting(&self, next: &Configuration) -> impl Iterator<Item = &'a Step> {
        self.waiting.iter().filter(|waiting| !next.done.contains(waiting.slot)).map(|waiting| waiting.step)
    }

    /// Returns one endless step (a step without a response) of each kind of which more have begun than have happened.
    ///
    /// Steps of one kind are interchangeable, so a configuration only counts them, in `used_endless`. An `EndlessKind`
    /// is the index in `steps` of the first step of that kind.
    fn unused_endless_steps(&self) -> impl Iterator<Item = (EndlessKind, &'a Step)> {
        let begun = self.position.open.endless.iter();
        let unused = begun.filter(|&(&kind, &count)| self.from.used_endless.of(kind) < count);
        unused.map(|(&kind, _)| (kind, &self.position.steps[kind as usize]))
    }
}

/// Returns true if a step's effect could change the key to this state.
fn can_lead_to(step: &Step, state: State) -> bool {
    match step.effect {
        Effect::Keep => false,
        Effect::Set(written) => written == state,
        Effect::Add(_) => state.number().is_some(),
    }
}
