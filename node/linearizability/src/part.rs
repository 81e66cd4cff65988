//! A part of a history, cut out at two moments.

use std::collections::HashSet;

use crate::step::{Effect, Guard, Moment, State, Step};

/// Steps, and the states in which they can begin.
pub(crate) struct Part {
    /// In the order of their begins.
    pub(crate) steps: Vec<Step>,
    pub(crate) starts: Vec<State>,
}

impl Part {
    /// Returns everything. At the beginning, the key has no value.
    pub(crate) fn whole(steps: Vec<Step>) -> Self {
        Self { steps, starts: vec![State::Absent] }
    }

    /// Returns the same part without conditions that many states fulfil, or `None` if there are none. If the part is
    /// possible, so is the result, and it is much easier to search.
    pub(crate) fn simplified(&self) -> Option<Self> {
        let simplify = |step: &Step| match step.effect {
            _ if !step.is_vague() => Some(*step),
            Effect::Keep => None,
            _ => Some(Step { guard: Guard::Anything, ..*step }),
        };
        let steps = self.steps.iter().any(Step::is_vague).then(|| self.steps.iter().filter_map(simplify).collect())?;
        Some(Self { steps, starts: self.starts.clone() })
    }

    /// Cuts out the time between two moments. If the history is possible, so is the part: it can begin in every state
    /// that the history can have then, and what began before it or ends after it need not happen in it.
    pub(crate) fn between(&self, from: Moment, until: Moment) -> Self {
        let before = self.steps.partition_point(|step| step.begin < from);
        let after = self.steps.partition_point(|step| step.begin <= until);
        let cut = |step: &Step| match step {
            step if step.end < from => None,
            step if step.begin < from || step.end > until => step.doubted(),
            step => Some(*step),
        };
        let mut steps: Vec<Step> = self.steps[..after].iter().filter_map(cut).collect();
        drop_unseen(&mut steps);
        let starts = if before == 0 { self.starts.clone() } else { starts(&self.steps[..before], &steps) };
        Self { steps, starts }
    }
}

/// Returns the states that can be there after some steps, as far as later steps can tell them apart.
fn starts(before: &[Step], steps: &[Step]) -> Vec<State> {
    let is_counted = before.iter().chain(steps).any(|step| matches!(step.effect, Effect::Add(_)));
    let left: HashSet<State> = before.iter().filter_map(Step::target).collect();
    let named = steps.iter().filter_map(|step| match step.guard {
        Guard::Is(state) | Guard::IsNot(state) => Some(state),
        _ => None,
    });
    let named = named.filter(|state| left.contains(state) || (is_counted && state.number().is_some()));
    let mut starts: Vec<State> = [State::Absent, State::Unseen].into_iter().chain(named).collect();
    // An addition without an answer leads from a number that no step names to one that a step names. It may as well
    // have happened before, unless the first number has witnesses.
    if is_counted && steps.iter().any(Step::is_vague) {
        starts.extend(left.into_iter().filter(|state| state.number().is_some()));
    }
    starts.sort_unstable();
    starts.dedup();
    starts
}

/// Removes steps that need not happen, and whose state no other step can see.
fn drop_unseen(steps: &mut Vec<Step>) {
    let guards: HashSet<Guard> = steps.iter().map(|step| step.guard).collect();
    let (exact, others): (HashSet<Guard>, HashSet<Guard>) =
        guards.into_iter().filter(|guard| *guard != Guard::Anything).partition(|guard| matches!(guard, Guard::Is(_)));
    let is_seen = |state| exact.contains(&Guard::Is(state)) || others.iter().any(|guard| guard.accepts(state));
    steps.retain(|step| step.is_certain || step.target().is_none_or(is_seen));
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
