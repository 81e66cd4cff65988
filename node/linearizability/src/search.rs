//! Searches for an order of the operations in which every response is right.
//!
//! Each operation on a key must seem to happen at one moment between its begin and its end. The search follows the
//! history in time, and makes a choice only when it must: at the end of an operation that has not happened yet.
//!
//! ```text
//! time       1   2   3   4   5   6   7
//! write a    |-----------|
//! write b        |---------------|
//! read → b                   |-------|
//! ```
//!
//! The first choice is at time 4, when `write a` ends. If `write b` goes before it, the key keeps `a`, and the read
//! cannot return `b`: a dead end. If `write a` goes alone, the next choice is at time 6, where `write b` and then the
//! read happen. So this history is linearizable.
//!
//! This is the search of Wing and Gong (1993), with the memoisation of Lowe, *Testing for linearizability* (2017). It
//! never continues twice from the same *configuration*: the key's state together with the operations that have
//! happened. At a moment when no operation is in progress, a configuration is little more than the state. A long
//! history therefore costs no more than the sum of its parts.
//!
//! # Terms
//!
//! - A *step* is an operation, reduced to a *guard* (the states in which its response is right) and an *effect*.
//!   `read → a` has only a guard, `write a` only an effect, and the compare-and-set `cas a → b` has both.
//! - A step is *open* from its begin to its end. A step without a response is *endless*, and stays open.
//! - A *certain* step must happen. An *optional* one need not. Every endless step is optional: a write that has timed
//!   out may take effect at any later moment, or never.
//! - A *witness* of a state is a step without an effect whose guard accepts that state, such as a read of it.
//!
//! # Rules
//!
//! There can still be exponentially many configurations. These rules skip most of them. Each rule is safe: if the
//! remaining steps have an order from a configuration that it skips, they have one from a configuration that it keeps.
//!
//! **The rest of this section can be skipped on a first reading.** This file applies only M1 and M5, and explains both
//! where it does so. The other rules specify which choices `moves::successors` returns.
//!
//! - **M1** *A step without an effect happens as soon as it can.* It changes nothing for the others, and everything
//!   that must come before it has ended.
//! - **M2** *Of two open steps that lead from this state to the same state, the one that ends first happens first.*
//!   Take two `write a` that end at times 5 and 9. An order that starts with the second stays valid if the two swap
//!   places, because the second is open for at least as long. The swap also needs its guard to hold at the later place.
//!   That is so if both have the same guard, or if the first accepts only this state, which the key then has there too.
//! - **M3** *Finished writes ride along.* Take an open `write a` whose only `read → a` has begun. When a `write b`
//!   happens, both can go directly before it, where `b` hides them from all other steps. That is *riding along*.
//!
//!   In general, an open write without a guard is *finished* if every step that can see its value has begun, and no
//!   step with a guard can replace that value. It rides along, with its witnesses, with the next write without a guard.
//!   It never needs a later place: the next effect after that place has no guard, so no step would miss it there. A
//!   finished write therefore happens on its own only if it ends now, or if the step that ends now is its witness. The
//!   same holds for a *chain* such as `write a`, `cas a → b`, `cas b → c`, in which each step is the only one that
//!   requires the previous value and replaces it.
//! - **M4** *An optional step happens only if an open step with a guard accepts the new state.* Otherwise the next step
//!   with an effect has no guard, and the optional step makes no difference. An optional step with an end is also tried
//!   at its end, if a step that begins later can see its state.
//! - **M5** *Of two configurations that differ only in the endless steps that have happened, the one with fewer is
//!   enough.* Fewer means a subset. That configuration can still use the other endless steps later, or never.
//! - **M6** *A state that is still required is not left for good.* The search does not leave a state if a certain step
//!   requires it, and no step can lead back to it. On a counter that only rises, no step leads back to any lower
//!   number. Every addition with a response returned its sum, so hardly a choice is left.
//!
//! M1 to M5 are also safe in combination. Among the orders that lead from a configuration to the end of the history,
//! take one with the fewest effects before the step that ends now, and sort it as in M2. The search tries the first
//! step of this order that does not ride along. From there, the rest of the order is possible without the steps that
//! rode along, and it needs fewer effects, so the argument repeats.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::configuration::{Configuration, EndlessCounts, EndlessKind, Visited};
use crate::lookahead::Lookahead;
use crate::moves::{self, OpenSteps};
use crate::part::Part;
use crate::slots::Slots;
use crate::step::{Effect, Guard, Moment, Step};

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The steps have a valid order.
    Possible,

    /// The steps have no valid order.
    Impossible,

    /// The budget, a limit on the number of configurations to try, is used up.
    Undecided,
}

/// The begin or the end of a step.
#[derive(Clone, Copy)]
struct Event {
    moment: Moment,

    /// The index of the step.
    step: usize,

    is_end: bool,
}

/// How configurations record that a step has happened.
#[derive(Clone, Copy)]
enum Tracking {
    /// A step with an end has a *slot*, a small number that no other step has while this one is open.
    /// [`Configuration::done`] is the set of the slots whose steps have happened. In the example above, `write a` has
    /// slot 0 and `write b` slot 1. The read begins after `write a` has ended, and reuses slot 0.
    Slot(usize),

    /// An endless step (one without a response) is counted with the others of its *kind*, which have the same guard and
    /// effect and so are interchangeable. A kind is named by the index of its first step.
    Endless(EndlessKind),
}

/// A depth-first search through a history, or a part of one.
pub(crate) struct Search<'a> {
    steps: &'a [Step],

    /// Facts about the steps that begin after any given moment. Only `moves::successors` uses them.
    lookahead: Lookahead,

    /// The begins and ends of the steps, in the order of time.
    events: Vec<Event>,

    /// The tracking of each step.
    tracking: Vec<Tracking>,

    /// The configurations to continue from, by the index of the event that each has reached.
    pending: BTreeMap<usize, Vec<Configuration>>,

    visited: Visited,

    /// The index of the latest event that a configuration has reached.
    furthest_event: usize,

    /// Whether a configuration has passed the last event.
    is_possible: bool,

    /// The steps that are open just before the event at `cursor`.
    open: OpenSteps,

    /// An index in `events`. It moves back when the search backtracks.
    cursor: usize,
}

impl<'a> Search<'a> {
    /// Prepares a search of `part`: the steps of a history or of an excerpt, and the states that the key can start in.
    pub(crate) fn new(part: &'a Part) -> Self {
        let steps = &part.steps[..];
        let events = events(steps);
        let (tracking, slot_count) = assign_tracking(steps, &events);

        let mut search = Self {
            steps,
            lookahead: Lookahead::new(part),
            events,
            tracking,
            pending: BTreeMap::new(),
            visited: Visited::default(),
            furthest_event: 0,
            is_possible: false,
            open: OpenSteps { by_slot: vec![None; slot_count], endless: BTreeMap::new() },
            cursor: 0,
        };

        for &state in &part.initial_states {
            let initial = Configuration { state, done: Slots::default(), used_endless: EndlessCounts::default() };
            search.advance(0, initial);
        }
        search
    }

    /// Returns the latest moment that the search has reached.
    pub(crate) fn furthest_moment(&self) -> Moment {
        self.events.get(self.furthest_event).map_or(0, |event| event.moment)
    }

    /// Runs the search until it is decided or the budget is used up. After `Undecided`, another call continues it.
    ///
    /// Each configuration that the search continues from costs 1 of the budget, and so does each of its successors.
    pub(crate) fn run(&mut self, budget: &mut u64) -> Outcome {
        while !self.is_possible {
            // Continue with a configuration that has got furthest.
            let Some(mut furthest) = self.pending.last_entry() else { return Outcome::Impossible };
            if *budget == 0 {
                return Outcome::Undecided;
            }

            let event = *furthest.key();
            let Some(configuration) = furthest.get_mut().pop() else {
                furthest.remove();
                continue;
            };

            // Skip a configuration that was already tried at this event. M5: also skip it if one was tried that differs
            // only in having used a subset of its endless steps. That one could still use the others, so it had every
            // option that this one has.
            let is_new = self.visited.insert(event, &configuration);
            if !is_new {
                continue;
            }

            let successors = self.successors(event, &configuration);
            *budget = budget.saturating_sub(1 + successors.len() as u64);
            // A successor starts at the same event. If the step that ends there has still not happened, the successor
            // becomes pending there again, for a further choice.
            for successor in successors {
                self.advance(event, successor);
            }
        }

        Outcome::Possible
    }

    /// Makes the choice at `event`, the end of a step that has not happened. Returns the configurations that can
    /// follow. In the example at the top, the candidates at time 4 are "`write a` happens" and "`write b` happens".
    fn successors(&mut self, event: usize, configuration: &Configuration) -> Vec<Configuration> {
        self.move_cursor(event);

        let Event { moment, step, .. } = self.events[event];
        let position = moves::Position {
            steps: self.steps,
            lookahead: &self.lookahead,
            open: &self.open,
            moment,
            ending_step: step,
        };
        moves::successors(&position, configuration)
    }

    /// Takes a configuration through the events from `first_event` on, for as long as they need no choice. It becomes
    /// pending at the first end of a step that has not happened. If there is no such end, the search has succeeded.
    fn advance(&mut self, first_event: usize, mut configuration: Configuration) {
        for (index, event) in self.events.iter().enumerate().skip(first_event) {
            // An endless step has no end, and always has an effect, so its begin changes nothing here.
            let Tracking::Slot(slot) = self.tracking[event.step] else { continue };

            if !event.is_end {
                // M1: a step that only reads the current state (a witness) happens as soon as it begins.
                if self.steps[event.step].is_witness_of(configuration.state) {
                    configuration.done.insert(slot);
                }
            } else if configuration.done.contains(slot) {
                // The step has happened in time, and frees its slot.
                configuration.done.remove(slot);
            } else {
                // The step ends and has not happened, so a choice is needed.
                self.furthest_event = index.max(self.furthest_event);
                self.pending.entry(index).or_default().push(configuration);
                return;
            }
        }

        self.is_possible = true;
    }

    /// Replays or undoes events until `open` has the steps that are open just before this event.
    fn move_cursor(&mut self, event: usize) {
        while self.cursor < event {
            let Event { step, is_end, .. } = self.events[self.cursor];
            if is_end {
                self.close_step(step);
            } else {
                self.open_step(step);
            }
            self.cursor += 1;
        }

        while self.cursor > event {
            self.cursor -= 1;
            let Event { step, is_end, .. } = self.events[self.cursor];
            if is_end {
                self.open_step(step);
            } else {
                self.close_step(step);
            }
        }
    }

    fn open_step(&mut self, step: usize) {
        match self.tracking[step] {
            Tracking::Slot(slot) => self.open.by_slot[slot] = Some(step),
            Tracking::Endless(kind) => *self.open.endless.entry(kind).or_default() += 1,
        }
    }

    /// Takes a step out of `open`. For an endless step, this only happens when the cursor moves back over its begin.
    fn close_step(&mut self, step: usize) {
        match self.tracking[step] {
            Tracking::Slot(slot) => self.open.by_slot[slot] = None,
            Tracking::Endless(kind) => {
                if let Some(count) = self.open.endless.get_mut(&kind) {
                    *count -= 1;
                }
            }
        }
    }
}

/// Returns the begins and ends of the steps in the order of time.
fn events(steps: &[Step]) -> Vec<Event> {
    let mut events = Vec::with_capacity(2 * steps.len());
    for (index, step) in steps.iter().enumerate() {
        events.push(Event { moment: step.begin, step: index, is_end: false });
        if !step.is_endless() {
            events.push(Event { moment: step.end, step: index, is_end: true });
        }
    }

    events.sort_unstable_by_key(|event| event.moment);
    events
}

/// Gives each step the lowest slot that is free at its begin, or its kind if it is endless. Also returns the number of
/// slots.
fn assign_tracking(steps: &[Step], events: &[Event]) -> (Vec<Tracking>, usize) {
    let mut tracking = vec![Tracking::Slot(0); steps.len()];
    let mut kinds: HashMap<(Guard, Effect), EndlessKind> = HashMap::new();
    let mut free_slots = BTreeSet::new();
    let mut slot_count = 0;

    for event in events {
        let step = &steps[event.step];

        if step.is_endless() {
            let kind = kinds.entry((step.guard, step.effect)).or_insert(event.step as EndlessKind);
            tracking[event.step] = Tracking::Endless(*kind);
        } else if event.is_end {
            if let Tracking::Slot(slot) = tracking[event.step] {
                free_slots.insert(slot);
            }
        } else if let Some(slot) = free_slots.pop_first() {
            tracking[event.step] = Tracking::Slot(slot);
        } else {
            tracking[event.step] = Tracking::Slot(slot_count);
            slot_count += 1;
        }
    }

    (tracking, slot_count)
}
