//! Cuts out a smaller or simpler *part* of a key's history, as the input of a search for a linearizable order.
//!
//! When a long history has no valid order, the checker searches parts of it, to show a person just the few operations
//! that contradict each other. For that, a part must never be stricter than its history: if the history has a valid
//! order, so must the part. A part without one then proves a violation.
//!
//! A *step* is an operation, reduced to a *guard* (the states of the key in which its response is right) and an
//! *effect*. A read of 5 has the guard `Is(5)` and the effect `Keep`. A plain write of 5 has `Anything` and `Set(5)`. A
//! *certain* step must happen between its `begin` and its `end`, and an *optional* one need not happen at all.
//!
//! ```text
//!                from                until
//!  [write 1]      |                    |        omitted, but the key can start as 1
//!           [write 2]                  |        optional: it may have happened earlier
//!                 |  [read 1] [read 2] |        certain
//!                 |                [read 3]     omitted: an optional read has no effect
//! ```
//!
//! Besides such values, a part can start as `State::Absent`, or as `State::Unseen`, which stands for all values that
//! its guards do not name.

use std::collections::HashSet;

use crate::step::{Effect, Guard, Moment, State, Step};

/// Some steps of a history, and the states that the key can have before them.
pub(crate) struct Part {
    /// The steps, in the order of their begins.
    pub(crate) steps: Vec<Step>,

    pub(crate) initial_states: Vec<State>,
}

impl Part {
    /// Returns the whole history as a part. At its beginning, the key has no value.
    pub(crate) fn whole(steps: Vec<Step>) -> Self {
        Self { steps, initial_states: vec![State::Absent] }
    }

    /// Returns this part without its *broad* guards, `Exists` and `IsNot`, which accept every state but one. That makes
    /// it much easier to search. Returns `None` if it has no such guards.
    pub(crate) fn simplified(&self) -> Option<Self> {
        if !self.steps.iter().any(Step::has_broad_guard) {
            return None;
        }

        let steps = self.steps.iter().filter_map(without_broad_guard).collect();
        Some(Self { steps, initial_states: self.initial_states.clone() })
    }

    /// Returns the part between two moments, both included.
    pub(crate) fn between(&self, from: Moment, until: Moment) -> Self {
        let begun_before = self.steps.partition_point(|step| step.begin < from);
        let begun_by_end = self.steps.partition_point(|step| step.begin <= until);

        let mut steps = Vec::new();
        for step in &self.steps[..begun_by_end] {
            if step.end < from {
                continue;
            }

            // A step that reaches beyond the part may have happened outside it, so it becomes optional. `into_optional`
            // returns `None` for a step without an effect.
            if step.begin < from || step.end > until {
                steps.extend(step.into_optional());
            } else {
                steps.push(*step);
            }
        }
        drop_unseen_optional_steps(&mut steps);

        let initial_states = if begun_before == 0 {
            self.initial_states.clone()
        } else {
            states_after(&self.steps[..begun_before], &steps)
        };
        Self { steps, initial_states }
    }
}

/// Removes a step's guard if it is broad. Returns `None` if the step was nothing but that guard.
fn without_broad_guard(step: &Step) -> Option<Step> {
    if !step.has_broad_guard() {
        return Some(*step);
    }

    match step.effect {
        Effect::Keep => None,
        Effect::Set(_) | Effect::Add(_) => Some(Step { guard: Guard::Anything, ..*step }),
    }
}

/// Returns the initial states of a part: those that the key can have after the `earlier` steps, as far as the part's
/// own steps (`later`) can tell them apart.
///
/// This ignores the order of the earlier steps, and takes any value that one of them writes as possible. Too many
/// states only make the part less strict.
fn states_after(earlier: &[Step], later: &[Step]) -> Vec<State> {
    let written: HashSet<State> = earlier.iter().filter_map(Step::written_state).collect();
    // `Add` is an addition whose sum is unknown. One that has returned its sum is a `Set`.
    let has_unknown_sums = earlier.iter().chain(later).any(|step| matches!(step.effect, Effect::Add(_)));

    // A value needs a state of its own only if a later guard names it. `Unseen` stands for all others.
    let mut states = vec![State::Absent, State::Unseen];
    for step in later {
        let (Guard::Is(named) | Guard::IsNot(named)) = step.guard else { continue };

        // An addition whose sum is unknown may have left any number.
        let may_be_sum = has_unknown_sums && named.number().is_some();
        if written.contains(&named) || may_be_sum {
            states.push(named);
        }
    }

    // With additions, a number can matter although no guard names it:
    //
    // 1. Before the part, 4 is written.
    // 2. In the part, a compare-and-set on 5 is refused. Its guard is `IsNot(5)`.
    // 3. Then comes `add 1` without a response, and a read of 5.
    //
    // Without step 2, the part could start at 5 and leave out the addition. With it, only a start at 4 is valid. So if
    // there are broad guards, every written number is a possible start.
    if has_unknown_sums && later.iter().any(Step::has_broad_guard) {
        states.extend(written.into_iter().filter(|state| state.number().is_some()));
    }

    states.sort_unstable();
    states.dedup();
    states
}

/// Removes the optional writes that no step can have seen, such as a write of 7 if the only guards are `Is(1)` and
/// `Is(2)`. No valid order needs them, and they would slow down the search.
fn drop_unseen_optional_steps(steps: &mut Vec<Step>) {
    let mut required_states = HashSet::new();
    let mut other_guards = HashSet::new();
    for step in steps.iter() {
        match step.guard {
            Guard::Anything => {}
            Guard::Is(state) => {
                required_states.insert(state);
            }
            guard => {
                other_guards.insert(guard);
            }
        }
    }

    let is_seen = |state| required_states.contains(&state) || other_guards.iter().any(|guard| guard.accepts(state));
    steps.retain(|step| step.is_certain || step.written_state().is_none_or(is_seen));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operation::{Action, CasAnswer, Condition, Operation};
    use crate::search::{Outcome, Search};
    use crate::support::{Dice, Load, MIXES, record};

    #[test]
    fn a_part_can_begin_with_a_number_that_nothing_names() {
        let operation = |begin, end, action| Operation { client: "c".into(), action, begin, end };
        let (condition, answer) = (Condition::Is(Some("7".into())), CasAnswer::Refused);
        let history = [
            operation(1, Some(2), Action::Write(Some("5".into()))),
            operation(3, Some(4), Action::Cas { condition, value: None, answer }),
            operation(5, None, Action::Add { amount: 2, sum: 0 }),
            operation(6, Some(7), Action::Read(Some("7".into()))),
        ];
        let part = Part::whole(crate::step::steps(&history)).between(3, 7);
        assert_eq!((part.steps.len(), Search::new(&part).run(&mut 1_000)), (3, Outcome::Possible));
    }

    /// Otherwise a contradiction in a part would not be one of the history.
    #[test]
    fn every_part_of_a_possible_history_is_possible() {
        for seed in 0..20_000 {
            let mut dice = Dice::new(seed);
            let mix = MIXES[seed as usize % MIXES.len()];
            let values = dice.chance(500).then_some(3);
            let load = Load { clients: 2 + seed as usize % 6, operations: 20, values, mix, lost: dice.below(3) * 100 };
            let whole = Part::whole(crate::step::steps(&record(load, &mut dice)));
            let from = dice.below(30) as Moment;
            let until = from + dice.below(20) as Moment;
            for version in [whole.simplified().as_ref(), Some(&whole)].into_iter().flatten() {
                let outcome = Search::new(&version.between(from, until)).run(&mut 100_000);
                assert_eq!(outcome, Outcome::Possible, "seed {seed}, {from} to {until}: {:#?}", whole.steps);
            }
        }
    }
}
