//! Searches for an order of the steps in which every answer is right.
//!
//! This is the search of Wing and Gong (1993) with the memory of Lowe, *Testing for linearizability* (2017): it tries
//! one order after the other, and never continues twice from the same configuration, which is the state and the steps
//! that have happened. It follows the history in time. A step happens only when it must, at its end, so that where no
//! step is open only the state is left. A long history therefore costs no more than its parts.
//!
//! There can still be exponentially many configurations. Some rules leave out most of them. For each rule: if an order
//! of the remaining steps exists from a configuration that is left out, one exists from a configuration that is kept.
//!
//! - **M1** *A step without an effect happens as soon as it can.* It changes nothing for the others, and everything
//!   that must come before it has ended.
//! - **M2** *Of two open steps that lead from this state to the same state, the one that ends first happens first.* The
//!   other one can take its place later. For that it must be possible there: both have the same condition, or the first
//!   one is possible only in this state, so that it is the state there as well.
//! - **M3** *Finished writes ride along.* Take an open write without a condition. It is finished if every step that can
//!   see its value has begun, and if no step can replace the value on a condition. Directly before another write
//!   without a condition, the finished write and its witnesses can happen at once, and the next write hides them. A
//!   later place is never needed: without them, the steps around that place notice nothing, because the next step with
//!   an effect has no condition. So a finished write happens by itself only if it ends now, or if the ending step is
//!   its witness. The same holds for a chain: a write, the only step that requires its value and replaces it, and so
//!   on.
//! - **M4** *A step that need not happen does so only if an open step with a condition accepts the new state.*
//!   Otherwise the next step with an effect has no condition, and without the first step everything stays as it is. A
//!   step with an end is also tried at its end, if a step that begins later can see its state.
//! - **M5** *Of two configurations that differ only in the steps without an end that have happened, the one with fewer
//!   is enough.* These steps can stay out for ever.
//! - **M6** *A state that is still required is not left for good.* A certain step requires it, and no step can lead
//!   back to it. On a counter that only rises, that holds for all lower numbers. Every addition returned its sum, so
//!   hardly a choice is left.
//!
//! Why M1 to M5 hold together: take an order from a configuration to the end of the history that has as few effects as
//! possible before the step that ends now, and sort it as in M2. Its first step that does not ride along is one that
//! the search tries. From there the rest of the order is possible without the riders, and needs fewer effects.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::configuration::{Configuration, Found, Spent};
use crate::moves::{Now, successors};
use crate::outlook::Outlook;
use crate::part::Part;
use crate::slots::Slots;
use crate::step::{Effect, Guard, Moment, Step};

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// There is an order.
    Possible,
    /// There is none.
    Impossible,
    /// The budget is used up.
    Undecided,
}

/// The begin or the end of a step.
#[derive(Clone, Copy)]
struct Event {
    moment: Moment,
    step: usize,
    is_end: bool,
}

/// A search through a part of a history.
pub(crate) struct Search<'a> {
    steps: &'a [Step],
    outlook: Outlook,
    events: Vec<Event>,
    /// For each step its slot, or its kind if it has no end.
    places: Vec<usize>,
    /// The configurations to continue from, by the event that each has reached.
    left: BTreeMap<usize, Vec<Configuration>>,
    found: Found,
    /// The last event that a configuration has reached.
    furthest: usize,
    /// Whether a configuration has reached the end.
    is_possible: bool,
    /// How many events have happened in `open` and `endless`.
    past: usize,
    /// The steps that have begun and not ended, by slot.
    open: Vec<Option<usize>>,
    /// How many steps without an end have begun, by the first step of each kind.
    endless: BTreeMap<u32, u32>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(part: &'a Part) -> Self {
        let steps = &part.steps[..];
        let events = events(steps);
        let (places, slots) = places(steps, &events);
        let mut search = Self {
            steps,
            outlook: Outlook::new(part),
            events,
            places,
            left: BTreeMap::new(),
            found: Found::default(),
            furthest: 0,
            is_possible: false,
            past: 0,
            open: vec![None; slots],
            endless: BTreeMap::new(),
        };
        for &state in &part.starts {
            search.advance(0, Configuration { state, done: Slots::default(), spent: Spent::default() });
        }
        search
    }

    /// Returns the last moment that the search has reached.
    pub(crate) fn reached(&self) -> Moment {
        self.events.get(self.furthest).map_or(0, |event| event.moment)
    }

    /// Searches on. Each configuration that is looked at costs 1 of the budget. After `Undecided`, the search can be
    /// continued.
    pub(crate) fn run(&mut self, budget: &mut u64) -> Outcome {
        while !self.is_possible {
            let Some(mut last) = self.left.last_entry() else { return Outcome::Impossible };
            if *budget == 0 {
                return Outcome::Undecided;
            }
            let event = *last.key();
            let Some(configuration) = last.get_mut().pop() else {
                last.remove();
                continue;
            };
            if self.found.insert(event, &configuration) {
                let next = self.successors(event, &configuration);
                *budget = budget.saturating_sub(1 + next.len() as u64);
                next.into_iter().for_each(|next| self.advance(event, next));
            }
        }
        Outcome::Possible
    }

    fn successors(&mut self, event: usize, configuration: &Configuration) -> Vec<Configuration> {
        self.go_to(event);
        let Event { moment, step, .. } = self.events[event];
        let now = Now { steps: self.steps, outlook: &self.outlook, moment, open: &self.open, endless: &self.endless };
        successors(&now, configuration, self.places[step])
    }

    /// Goes on to the next end of a step that has not happened.
    fn advance(&mut self, from: usize, mut configuration: Configuration) {
        for (index, event) in self.events.iter().enumerate().skip(from) {
            let (step, place) = (&self.steps[event.step], self.places[event.step]);
            if !event.is_end {
                if step.effect == Effect::Keep && step.guard.accepts(configuration.state) {
                    configuration.done.insert(place);
                }
            } else if configuration.done.contains(place) {
                configuration.done.remove(place);
            } else {
                self.furthest = index.max(self.furthest);
                self.left.entry(index).or_default().push(configuration);
                return;
            }
        }
        self.is_possible = true;
    }

    /// Makes `open` and `endless` what they are just before an event.
    fn go_to(&mut self, event: usize) {
        while self.past < event {
            let Event { step, is_end, .. } = self.events[self.past];
            self.set_open(step, !is_end);
            self.past += 1;
        }
        while self.past > event {
            self.past -= 1;
            let Event { step, is_end, .. } = self.events[self.past];
            self.set_open(step, is_end);
        }
    }

    fn set_open(&mut self, step: usize, is_open: bool) {
        let place = self.places[step];
        if !self.steps[step].is_endless() {
            self.open[place] = is_open.then_some(step);
        } else if is_open {
            *self.endless.entry(place as u32).or_default() += 1;
        } else if let Some(count) = self.endless.get_mut(&(place as u32)) {
            *count -= 1;
        }
    }
}

/// Returns the begins and ends in their order.
fn events(steps: &[Step]) -> Vec<Event> {
    let begins = steps.iter().enumerate().map(|(step, of)| Event { moment: of.begin, step, is_end: false });
    let ending = steps.iter().enumerate().filter(|(_, step)| !step.is_endless());
    let ends = ending.map(|(step, of)| Event { moment: of.end, step, is_end: true });
    let mut events: Vec<Event> = begins.chain(ends).collect();
    events.sort_unstable_by_key(|event| event.moment);
    events
}

/// Gives each step a slot that no other step has at the same time, or its kind if it has no end. Also returns the
/// number of slots.
fn places(steps: &[Step], events: &[Event]) -> (Vec<usize>, usize) {
    let (mut places, mut free, mut slots) = (vec![0; steps.len()], BTreeSet::new(), 0);
    let mut kinds: HashMap<(Guard, Effect), usize> = HashMap::new();
    for event in events {
        let step = &steps[event.step];
        if step.is_endless() {
            places[event.step] = *kinds.entry((step.guard, step.effect)).or_insert(event.step);
        } else if event.is_end {
            free.insert(places[event.step]);
        } else {
            places[event.step] = free.pop_first().unwrap_or_else(|| {
                slots += 1;
                slots - 1
            });
        }
    }
    (places, slots)
}
