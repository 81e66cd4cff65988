//! What a history says about the time after a moment. The search uses it to leave out orders that lead nowhere.

use std::collections::HashMap;
use std::iter::successors;

use crate::lives::Lives;
use crate::part::Part;
use crate::step::{Effect, Guard, Moment, State, Step};

/// Facts about a history that do not depend on the order of its operations.
pub(crate) struct Outlook {
    lives: Lives,
    /// The last begin of a certain step that is possible only in this state.
    required: HashMap<State, Moment>,
    /// The last begin of a step that leads to this state whenever it happens.
    produced: HashMap<State, Moment>,
    /// The last begin of an addition without an answer.
    added: Moment,
    /// From here on, every step with an effect raises the number.
    rising_from: Moment,
    /// The begins of the steps that require a number, each with the lowest number required from there on.
    lowest: Vec<(Moment, i64)>,
}

impl Outlook {
    pub(crate) fn new(part: &Part) -> Self {
        let steps = &part.steps;
        let last = |of: &dyn Fn(&Step) -> Option<State>| {
            let mut last = HashMap::new();
            for (state, step) in steps.iter().filter_map(|step| Some((of(step)?, step))) {
                let begin = last.entry(state).or_insert(step.begin);
                *begin = step.begin.max(*begin);
            }
            last
        };
        let is_unclear = |step: &&Step| matches!(step.effect, Effect::Add(_));
        let is_other = |step: &&Step| step.effect != Effect::Keep && !step.raises();
        Self {
            lives: Lives::new(part),
            required: last(&|step| match step.guard {
                Guard::Is(state) if step.is_certain => Some(state),
                _ => None,
            }),
            produced: last(&Step::target),
            added: steps.iter().filter(is_unclear).map(|step| step.begin).max().unwrap_or(0),
            rising_from: steps.iter().filter(is_other).map(|step| step.end).max().unwrap_or(0),
            lowest: lowest(steps),
        }
    }

    /// Returns true if nothing that begins later has to do with this write: see [`Lives`].
    pub(crate) fn is_finished(&self, step: usize, now: Moment) -> bool {
        self.lives.finished_from[step] <= now
    }

    /// Returns true if a step that begins later can see the state after this one.
    pub(crate) fn is_seen_later(&self, step: usize, now: Moment) -> bool {
        self.lives.seen_until[step] > now
    }

    /// Returns a step with those that must follow it directly.
    pub(crate) fn chain(&self, first: usize) -> impl Iterator<Item = usize> {
        successors(Some(first), |step| self.lives.followers[*step])
    }

    /// Returns true if a certain step that begins later is possible only in this state.
    pub(crate) fn is_required_later(&self, state: State, now: Moment) -> bool {
        self.required.get(&state).is_some_and(|last| *last > now)
    }

    /// Returns true if a step that begins later could lead to this state.
    pub(crate) fn is_produced_later(&self, state: State, now: Moment) -> bool {
        let is_added = state.number().is_some() && self.added > now;
        is_added || self.produced.get(&state).is_some_and(|last| *last > now)
    }

    /// Returns true if only steps are left that raise the number, so that no state comes back.
    pub(crate) fn is_rising(&self, now: Moment) -> bool {
        self.rising_from < now
    }

    /// Returns the lowest number that a step requires that begins later.
    pub(crate) fn lowest_required_later(&self, now: Moment) -> Option<i64> {
        let next = self.lowest.partition_point(|(begin, _)| *begin <= now);
        self.lowest.get(next).map(|(_, lowest)| *lowest)
    }
}

fn lowest(steps: &[Step]) -> Vec<(Moment, i64)> {
    let certain = steps.iter().filter(|step| step.is_certain);
    let mut lowest: Vec<_> = certain.filter_map(|step| Some((step.begin, step.guard.number()?))).collect();
    lowest.sort_unstable();
    for index in (1..lowest.len()).rev() {
        lowest[index - 1].1 = lowest[index].1.min(lowest[index - 1].1);
    }
    lowest
}
