//! How long a written value can be there, and which steps can see it in that time.

use std::collections::HashMap;

use crate::part::Part;
use crate::step::{Effect, Guard, Moment, State, Step};

/// What follows the certain writes without a condition.
pub(crate) struct Lives {
    /// The moment from which on a write is finished: every step that can see its value has begun, and none can replace
    /// it on a condition, except for the follower. The same is true of the follower. `Moment::MAX` for all other steps.
    pub(crate) finished_from: Vec<Moment>,
    /// The step that must directly follow in any order, apart from those without an effect. It requires the value,
    /// which no other step leads to.
    pub(crate) followers: Vec<Option<usize>>,
    /// The last begin of a step that can see the state after this one, or 0 if none can.
    pub(crate) seen_until: Vec<Moment>,
}

impl Lives {
    pub(crate) fn new(part: &Part) -> Self {
        let steps = &part.steps;
        let audience = Audience::new(part);
        let mut lives = Self {
            finished_from: vec![Moment::MAX; steps.len()],
            followers: vec![None; steps.len()],
            seen_until: steps.iter().map(|step| audience.seen_until(step)).collect(),
        };
        let is_write = |step: &Step| step.guard == Guard::Anything && step.is_certain;
        for first in (0..steps.len()).filter(|&index| is_write(&steps[index])) {
            lives.follow(first, steps, &audience);
        }
        lives
    }

    /// Follows a write to the last step of its chain.
    fn follow(&mut self, first: usize, steps: &[Step], audience: &Audience) {
        let (mut finished_from, mut last) = (0, first);
        while let Some(state) = steps[last].target() {
            finished_from = self.seen_until[last].max(finished_from);
            let next = audience.only_replacing(state);
            if audience.is_replaced(&steps[last], next.is_some()) {
                return;
            }
            let Some(next) = next else { break };
            finished_from = steps[next].begin.max(finished_from);
            self.followers[last] = Some(next);
            last = next;
        }
        self.finished_from[first] = finished_from;
    }
}

/// The times of some steps.
#[derive(Default)]
struct Times(Vec<(Moment, Moment)>);

impl Times {
    /// Steps must be added in the order of their begins. The last end up to there is stored with each.
    fn add(&mut self, step: &Step) {
        let last_end = self.0.last().map_or(0, |(_, end)| *end);
        self.0.push((step.begin, last_end.max(step.end)));
    }

    /// Returns the last begin among those that begin up to `until`, unless all of them have ended before `from`.
    fn last_between(&self, from: Moment, until: Moment) -> Option<Moment> {
        let count = self.0.partition_point(|(begin, _)| *begin <= until);
        let (begin, end) = self.0[..count].last()?;
        (*end > from).then_some(*begin)
    }
}

/// The steps that can see a value.
struct Audience {
    /// Those without an effect that require exactly this state.
    keeping: HashMap<State, Times>,
    /// Those that require exactly this state and replace it.
    replacing: HashMap<State, (Times, Vec<usize>)>,
    /// All others with a condition.
    others_keeping: Times,
    others_replacing: Times,
    /// In how many ways a state can come about: by a step, or as the one at the start.
    produced: HashMap<State, usize>,
    /// The begins of all certain steps with an effect, each with the first end of those that begin there or later.
    ends: Vec<(Moment, Moment)>,
    certain: Vec<bool>,
}

impl Audience {
    fn new(Part { steps, starts }: &Part) -> Self {
        let mut audience = Self {
            keeping: HashMap::new(),
            replacing: HashMap::new(),
            others_keeping: Times::default(),
            others_replacing: Times::default(),
            produced: starts.iter().map(|start| (*start, 1)).collect(),
            ends: first_ends(steps),
            certain: steps.iter().map(|step| step.is_certain).collect(),
        };
        for (index, step) in steps.iter().enumerate() {
            match (step.guard, step.effect) {
                (Guard::Anything | Guard::Impossible, _) => {}
                (Guard::Is(state), Effect::Keep) => audience.keeping.entry(state).or_default().add(step),
                (Guard::Is(state), _) => {
                    let (times, all) = audience.replacing.entry(state).or_default();
                    times.add(step);
                    all.push(index);
                }
                (_, Effect::Keep) => audience.others_keeping.add(step),
                (_, _) => audience.others_replacing.add(step),
            }
            if let Some(state) = step.target() {
                *audience.produced.entry(state).or_default() += 1;
            }
        }
        audience
    }

    /// Returns the last moment at which the state after a step can be there, unless it comes about again. A certain
    /// step that begins after this one has ended replaces the state at the latest when it ends.
    fn end_of_life(&self, step: &Step) -> Moment {
        let next = self.ends.partition_point(|(begin, _)| *begin < step.end);
        self.ends.get(next).map_or(Moment::MAX, |(_, end)| *end)
    }

    /// Returns the last begin of a step that can see the state after this one, or 0 if none can.
    fn seen_until(&self, step: &Step) -> Moment {
        let Some(state) = step.target() else { return Moment::MAX };
        let until = self.end_of_life(step);
        let exact = [self.keeping.get(&state), self.replacing.get(&state).map(|(times, _)| times)];
        let all = exact.into_iter().flatten().chain([&self.others_keeping, &self.others_replacing]);
        all.filter_map(|times| times.last_between(step.begin, until)).max().unwrap_or(0)
    }

    /// Returns true if a step can replace the state after this one on a condition. The follower does not count.
    fn is_replaced(&self, step: &Step, has_follower: bool) -> bool {
        let Some(state) = step.target() else { return true };
        let until = self.end_of_life(step);
        let exact = self.replacing.get(&state).filter(|_| !has_follower).map(|(times, _)| times);
        exact.into_iter().chain([&self.others_replacing]).any(|times| times.last_between(step.begin, until).is_some())
    }

    /// Returns the certain step that requires this state and replaces it, if it is the only one, and if only one step
    /// leads to the state.
    fn only_replacing(&self, state: State) -> Option<usize> {
        let is_unique = self.produced.get(&state) == Some(&1);
        match self.replacing.get(&state)?.1[..] {
            [only] if is_unique && self.certain[only] => Some(only),
            _ => None,
        }
    }
}

fn first_ends(steps: &[Step]) -> Vec<(Moment, Moment)> {
    let certain = steps.iter().filter(|step| step.is_certain && step.effect != Effect::Keep);
    let mut ends: Vec<_> = certain.map(|step| (step.begin, step.end)).collect();
    for index in (1..ends.len()).rev() {
        ends[index - 1].1 = ends[index].1.min(ends[index - 1].1);
    }
    ends
}
