//! Tells the search for a linearizable order what the later operations need, such as whether one of them must still
//! read a certain value.
//!
//! The search follows a key's history in time, and tries the possible orders of operations that overlap. The answers
//! let it skip orders that lead nowhere, or that make no difference (the rules M3, M4 and M6 in `search.rs`). For
//! example:
//!
//! - The key holds "a", a later read has returned "a", and no operation can write "a" again. An order that replaces the
//!   value now must fail (`is_required_later`, `is_written_later`).
//! - A counter only rises, and a later read has returned 5. An order that takes it to 6 now must fail (`only_rises`,
//!   `lowest_required_later`).
//! - No later operation can see the value of a write. The search need not try each place for that write, and can put it
//!   directly before another write, which *hides* it (`is_finished_write`).
//!
//! The answers do not depend on the order that is being tried, so they are computed once, before the search starts.
//!
//! A *step* is an operation, reduced to a *guard* (the states of the key in which its response is right) and an
//! *effect* on the state. A read of "a" has the guard `Is("a")` and the effect `Keep`, which counts as no effect. A
//! step is *certain* if it must happen, unlike one that got no response. `now` is the moment that the search has
//! reached, and *later* means after `now`.

use std::collections::HashMap;
use std::iter::successors;

use crate::part::Part;
use crate::step::{Effect, Guard, Moment, State, Step};
use crate::visibility::Visibility;

/// Facts about a history that do not depend on the order of its steps.
pub(crate) struct Lookahead {
    /// For each write, until when other steps can see its value.
    visibility: Visibility,

    /// For each state, the last begin of a certain step that accepts only this state.
    last_required: HashMap<State, Moment>,

    /// For each state, the last begin of a step that writes it.
    last_written: HashMap<State, Moment>,

    /// The last begin of an addition whose sum is unknown, or 0 if there is none. Only such an addition has
    /// `Effect::Add`: one that has returned its sum counts as a write of that sum.
    last_unknown_sum: Moment,

    /// The last end of a step that can change the key in any other way than by raising its number, or 0 if there is
    /// none.
    only_rises_after: Moment,

    /// An entry for each certain step that requires a number, in the order of their begins.
    required_numbers: Vec<RequiredNumber>,
}

/// The lowest number that a certain step requires, among the steps that begin at `begin` or later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RequiredNumber {
    begin: Moment,
    lowest: i64,
}

impl Lookahead {
    /// `part` is a piece of the key's history.
    pub(crate) fn new(part: &Part) -> Self {
        let steps = &part.steps;
        let unknown_sums = steps.iter().filter(|step| matches!(step.effect, Effect::Add(_)));
        let not_raising = steps.iter().filter(|step| step.effect != Effect::Keep && !step.raises_number());

        Self {
            visibility: Visibility::new(part),
            last_required: last_begins(steps, required_state),
            last_written: last_begins(steps, Step::written_state),
            last_unknown_sum: unknown_sums.map(|step| step.begin).max().unwrap_or(0),
            only_rises_after: not_raising.map(|step| step.end).max().unwrap_or(0),
            required_numbers: required_numbers(steps),
        }
    }

    /// Returns true if this step is a certain write without a guard, and no step that begins later can depend on it.
    /// The search may then hide it behind another write. [`Visibility::finished_from`] has the exact condition.
    pub(crate) fn is_finished_write(&self, step: usize, now: Moment) -> bool {
        self.visibility.finished_from[step] <= now
    }

    /// Returns true if a step that begins later can see the state after this step.
    pub(crate) fn is_seen_later(&self, step: usize, now: Moment) -> bool {
        self.visibility.seen_until[step] > now
    }

    /// Returns a step, and then the steps with an effect that must directly follow it in every order. If only one step
    /// writes "a", and one compare-and-set has replaced "a", those two form a chain.
    pub(crate) fn chain(&self, first: usize) -> impl Iterator<Item = usize> {
        successors(Some(first), |step| self.visibility.followers[*step])
    }

    /// Returns true if a certain step that begins later accepts only this state.
    pub(crate) fn is_required_later(&self, state: State, now: Moment) -> bool {
        self.last_required.get(&state).is_some_and(|begin| *begin > now)
    }

    /// Returns true if a step that begins later could lead to this state.
    pub(crate) fn is_written_later(&self, state: State, now: Moment) -> bool {
        // An addition whose sum is unknown can lead to any number.
        if state.number().is_some() && self.last_unknown_sum > now {
            return true;
        }

        self.last_written.get(&state).is_some_and(|begin| *begin > now)
    }

    /// Returns true if every remaining step with an effect raises the key's number, so that no state comes back.
    pub(crate) fn only_rises(&self, now: Moment) -> bool {
        self.only_rises_after < now
    }

    /// Returns the lowest number required by a certain step that begins later.
    pub(crate) fn lowest_required_later(&self, now: Moment) -> Option<i64> {
        let first_later = self.required_numbers.partition_point(|required| required.begin <= now);
        self.required_numbers.get(first_later).map(|required| required.lowest)
    }
}

/// Returns the only state that a step accepts, if the step is certain.
fn required_state(step: &Step) -> Option<State> {
    match step.guard {
        Guard::Is(state) if step.is_certain => Some(state),
        _ => None,
    }
}

/// Groups the steps by `state_of`, and returns the last begin in each group.
fn last_begins(steps: &[Step], state_of: impl Fn(&Step) -> Option<State>) -> HashMap<State, Moment> {
    let mut last_begins = HashMap::new();
    for step in steps {
        let Some(state) = state_of(step) else { continue };

        let last = last_begins.entry(state).or_insert(step.begin);
        *last = step.begin.max(*last);
    }
    last_begins
}

fn required_numbers(steps: &[Step]) -> Vec<RequiredNumber> {
    let mut required = Vec::new();
    for step in steps {
        if step.is_certain
            && let Some(number) = step.guard.required_number()
        {
            required.push(RequiredNumber { begin: step.begin, lowest: number });
        }
    }
    required.sort_unstable();

    // Going backwards, each entry takes the minimum of itself and all later ones.
    for index in (1..required.len()).rev() {
        required[index - 1].lowest = required[index].lowest.min(required[index - 1].lowest);
    }
    required
}
